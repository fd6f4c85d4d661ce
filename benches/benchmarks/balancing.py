"""The effect of the balancer's moves on producers, and the rate of the moves.

    benches/run balancing           15 GB of old records, five rounds; needs 30 GB of disk space and
                                    over an hour
    benches/run balancing --smoke   300 MB, one round; fails if a move does not end, or if its rate
                                    without clients is far too low

Each run starts three combined nodes on loopback. Nodes 1 and 2 have twelve partitions whose files
are not in the page cache, and `ottla balance run` moves a third of them to node 3. Meanwhile, a
producer writes batches of 16 KB with `acks=all` to a partition on all three nodes, at 30 % of the
highest rate that the cluster accepts.

The baseline is the p99 of that producer before the moves. The limit is 1.5 times the baseline, or 2
ms above it if that is more. The run without a throttle must exceed the limit; otherwise, the moves
cannot delay producers on this machine, and the other runs prove nothing. Copy rates refer to the
whole duration of the command. Latencies are not reliable on a busy machine.

The run without clients measures the copy rate from 5 to 10 seconds after the first byte. Its rate
is low enough for the moves to last that long.
"""

import argparse
import os
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path

from benches.lib import report, rows
from benches.lib.cluster import BenchCluster, run_with_librdkafka, wait_until
from benches.lib.side_by_side import Figures, build, drive, in_turn
from compat.lib.paths import TARGET

LIVE = "live"
OLD_TOPICS = 12
BATCHES = {"acks": -1, "record_bytes": 1024, "batch_records": 15}
LOAD_SHARE = 0.3
# Retention keeps the live partition from filling the disk.
SETTINGS = {
    "ottla.scrub.enable": "false",
    "log.initial.task.delay.ms": 0,
    "log.retention.check.interval.ms": 1000,
}
LIVE_CONFIG = {"retention.bytes": 1 << 29, "segment.bytes": 1 << 27, "file.delete.delay.ms": 0}
UNTHROTTLED = "no throttle"
IDLE = "fixed rate without clients"
FIXED_MB_PER_S = (12, 25, 50, 100, 200)
SMOKE_FIXED_MB_PER_S = (25,)

TIMES_LIMIT = rows.Figure("times_limit", "x", name="p99 compared with the limit", smoke=rows.NOISY)
MEASURED = (
    rows.Figure("baseline_ms", "ms", name="baseline"),
    rows.Figure("p99_ms", "ms", name="p99"),
    rows.Figure("mb_per_s", "MB/s", name="copy rate"),
)
FIGURES = {
    UNTHROTTLED: (*MEASURED, replace(TIMES_LIMIT, target=rows.Target(1, at_least=True))),
    IDLE: (
        rows.Figure(
            "percent",
            "% of the setting",
            rows.Target(90, at_least=True),
            name="copy rate after 5 s",
            smoke=rows.STEADY,
        ),
    ),
}


def create_topic(cluster, name, replicas, config):
    from confluent_kafka.admin import NewTopic

    topic = NewTopic(
        name,
        1,
        replica_assignment=[replicas],
        config={key: str(value) for key, value in config.items()},
    )
    cluster.admin.create_topics([topic])[name].result()
    wait_until(lambda: cluster.leaders(name))


@contextmanager
def new_cluster(run_dir):
    work_dir = Path(tempfile.mkdtemp(dir=run_dir))
    with closing(BenchCluster("ottla", work_dir, None, SETTINGS)) as cluster:
        create_topic(cluster, LIVE, [1, 2, 3], LIVE_CONFIG)
        yield cluster
    shutil.rmtree(work_dir)


def old_files(node):
    return node.data_dir.glob("old-*/*.log")


def write_old_records(cluster, megabytes):
    """Fills topics on nodes 1 and 2, and drops their files from the page cache."""
    for number in range(OLD_TOPICS):
        node = cluster.brokers[number % 2]
        topic = f"old-{number}"
        create_topic(cluster, topic, [node.id], {"min.insync.replicas": 1})
        drive("produce", node, topic=topic, bytes=megabytes * 1_000_000 // OLD_TOPICS)

    for node in cluster.brokers:
        for path in old_files(node):
            with path.open("rb") as file:
                os.fsync(file.fileno())
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def fill_command(cluster, rate):
    """Applies the rate in bytes per second. Returns the command that fills node 3."""
    settings = {"exclude.topics": LIVE, "rate": rate}
    configs = ",".join(f"ottla.balancer.{key}={value}" for key, value in settings.items())
    output = cluster.tool(
        "kafka-configs",
        "--alter",
        "--entity-type",
        "brokers",
        "--entity-default",
        "--add-config",
        configs,
    )
    if "Completed" not in output:
        raise SystemExit(f"cannot set {configs}")

    arguments = ["balance", "run", "--to", "3", "--yes", "-b", cluster.bootstrap]
    return [os.environ["OTTLA_BIN"], *arguments]


def copied_bytes(cluster):
    return sum(path.stat().st_size for path in old_files(cluster.brokers[2]))


def records_per_s_max(cluster, megabytes):
    """Returns the highest rate of the cluster, measured with a fifth of this size."""
    phase = drive(
        "produce",
        **cluster.first_leader(),
        topic=LIVE,
        bytes=megabytes * 1_000_000 // 5,
        in_flight=5,
        **BATCHES,
    )["produce"]
    return phase["bytes"] / BATCHES["record_bytes"] / phase["seconds"]


def measure_with_clients(cluster, rate, records_per_s, seconds):
    def produce_during(command):
        return drive(
            "produce-during",
            **cluster.first_leader(),
            topic=LIVE,
            rate=records_per_s,
            in_flight=1000,
            exec=command,
            **BATCHES,
        )["produce-during"]

    command = shlex.join(fill_command(cluster, rate))
    baseline_ms = produce_during(f"sleep {seconds}")["p99_ms"]
    phase = produce_during(command)

    if not copied_bytes(cluster):
        raise SystemExit(f"{command} has moved nothing")

    limit_ms = max(1.5 * baseline_ms, baseline_ms + 2)
    return {
        "baseline_ms": baseline_ms,
        "p99_ms": phase["p99_ms"],
        "times_limit": phase["p99_ms"] / limit_ms,
        "mb_per_s": copied_bytes(cluster) / 1e6 / phase["seconds"],
    }


def measure_without_clients(cluster, megabytes):
    # Node 3 receives a third of the records.
    moved_bytes = megabytes * 1_000_000 // 3
    duration_s = 25
    rate = moved_bytes // duration_s

    with subprocess.Popen(
        fill_command(cluster, rate), stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True
    ) as command:
        try:
            wait_until(lambda: copied_bytes(cluster))
            time.sleep(5)

            start = time.monotonic()
            before_bytes = copied_bytes(cluster)
            time.sleep(5)
            bytes_per_s = (copied_bytes(cluster) - before_bytes) / (time.monotonic() - start)

            _, errors = command.communicate(timeout=300)
            if command.returncode:
                raise SystemExit(f"{shlex.join(command.args)} failed\n{errors}")
        finally:
            command.kill()
    return {"percent": 100 * bytes_per_s / rate}


def measure(figures, fixed, options, run_dir):
    with new_cluster(run_dir) as cluster:
        records_per_s = LOAD_SHARE * records_per_s_max(cluster, options.megabytes)

    rates = {UNTHROTTLED: 1 << 40, **fixed}
    for _, name in in_turn(options.rounds, (*rates, IDLE)):
        with new_cluster(run_dir) as cluster:
            write_old_records(cluster, options.megabytes)
            if name == IDLE:
                result = measure_without_clients(cluster, options.megabytes)
            else:
                result = measure_with_clients(cluster, rates[name], records_per_s, options.seconds)
            figures.add(name, "ottla", **result)


def parse():
    parser = argparse.ArgumentParser(
        prog="benches/run balancing",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--smoke", action="store_true")
    parser.add_argument("--rounds", type=int)
    parser.add_argument("--megabytes", type=int, help="size of the old records")
    parser.add_argument("--seconds", type=float, help="duration of the measurement of the baseline")
    parser.add_argument("--write", metavar="FILE", help="write the table to this Markdown file too")
    options = parser.parse_args()

    options.rounds = options.rounds or (1 if options.smoke else 5)
    options.megabytes = options.megabytes or (300 if options.smoke else 15_000)
    options.seconds = options.seconds or (2 if options.smoke else 20)
    return options


def main():
    options = parse()

    run_with_librdkafka()
    build("ottla-bench-driver", with_kafka=False)
    fixed = {
        f"fixed rate of {rate} MB/s": rate * 1_000_000
        for rate in (SMOKE_FIXED_MB_PER_S if options.smoke else FIXED_MB_PER_S)
    }

    table = FIGURES | {name: (*MEASURED, TIMES_LIMIT) for name in fixed}
    measured = [
        rows.Row("balancing", name, name, figures, guarantees=rows.REPLICATED)
        for name, figures in table.items()
    ]

    figures = Figures()
    run_dir = Path(tempfile.mkdtemp(prefix="bench-", dir=TARGET))
    # On SIGTERM, stop the nodes.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped"))
    try:
        measure(figures, fixed, options, run_dir)
    finally:
        shutil.rmtree(run_dir, ignore_errors=True)

    text = report.markdown(figures, measured)
    if figures.median(UNTHROTTLED, "ottla", "times_limit") <= 1:
        text += (
            "\nThe run without a throttle stays within the limit, so the latencies prove nothing."
        )
    print(text)
    if options.write:
        Path(options.write).write_text(text + "\n")

    bad = list(report.regressions(figures, measured)) if options.smoke else []
    for line in bad:
        print(f"regression: {line}")
    return 1 if bad else 0
