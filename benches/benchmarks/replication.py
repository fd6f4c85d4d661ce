"""The cost of replication, compared with Apache Kafka 4.4.0 and with the floor.

All are measured in the same run: same machine, same settings, same clients, alternating runs,
medians.

    benches/run replication                     every row, three rounds
    benches/run replication --smoke             under a minute, without Apache Kafka; fails on large
                                                regressions of broker CPU
    benches/run replication --only latency      rows whose names contain the text; may be repeated
    benches/run replication --broker ottla      without Apache Kafka

Three combined nodes on loopback with default timeouts, replication factor 3,
`min.insync.replicas=2`, and producers with `acks=all`. The clients write to one partition. Batches
have the default `batch.size` of librdkafka (1 MB) or of the Java producer (16 KB), with five
requests in flight. At a fixed rate, every request has one record, and latencies are measured from
the time when the request was due.

CPU is that of all three nodes (user + system). Their use at rest is subtracted, because it would
count more on a busy machine, where a run takes longer. On such a machine, times are not reliable,
and the CPU per request at a fixed rate is lower, because nodes handle late requests together.

The floor is three processes without a protocol (benches/driver/src/floor/replicated.rs). The leader
appends each request to a file, sends it to two followers that do the same, and answers when both
have responded.

For the catch-up, a follower is stopped, and starts again after records were written. The figures
describe the time from its first fetched record to its last one. Meanwhile, a producer writes 1,000
records per second to another partition of the same leader.

The rows with TLS and with 4,000 partitions are described in benches/lib/replicated_tls.py and
replicated_partitions.py.
"""

import argparse
import itertools
import shutil
import signal
import sys
import tempfile
from contextlib import closing
from pathlib import Path

from benches.lib import plot, replicated_partitions, replicated_tls, report, rows
from benches.lib.cluster import BenchCluster, run_with_librdkafka, wait_until
from benches.lib.hot import touch_memory
from benches.lib.side_by_side import KINDS, Figures, build, cpu, drive, in_turn
from compat.lib.jvm import ToolJvm
from compat.lib.paths import TARGET

REPLICAS = 3

# Options of the load generator benches/driver.
FULL_SPEED = {"acks": -1, "in_flight": 5}
LARGE_BATCHES = {**FULL_SPEED, "record_bytes": 1024, "batch_records": 950}
MEDIUM_BATCHES = {**FULL_SPEED, "record_bytes": 1024, "batch_records": 15}
SMALL_RECORDS = {**FULL_SPEED, "record_bytes": 100, "batch_records": 150}
SINGLE_RECORDS = {"acks": -1, "record_bytes": 100, "batch_records": 1, "in_flight": 1000}
LIVE = {**SINGLE_RECORDS, "rate": 1000}

# The keys of the two rows that have no `Row.work`.
REST = "rest"
CATCH_UP = "catch-up"

FLOOR = "recv, crc32c, pwritev in three processes"
# Three JVMs on two cores take minutes to compile their hot code.
WARM_UPS = {"kafka": 8, "ottla": 1}

CPU = rows.Figure("cpu", rows.CPU, rows.at_most(1.5, "floor"), smoke=rows.STEADY)
LATENCIES = tuple(
    rows.Figure(f"{key}_ms", "ms", name=key, smoke=rows.NOISY) for key in ("p50", "p99", "max")
)
TIMES_SINGLE = rows.Figure(
    "times_single", "x", rows.at_most(3), name="p99 compared with one replica", smoke=rows.NOISY
)
CPU_PER_REQUEST = rows.Figure(
    "us_per_request", rows.US_PER_RECORD, rows.at_most(1.5, "floor"), name="CPU", smoke=rows.STEADY
)


def table_row(key, name, figures, **options):
    return rows.Row("replication", key, name, figures, guarantees=rows.REPLICATED, **options)


def full_speed_row(key, name, batches, share=1, in_smoke=True):
    return table_row(
        key,
        name,
        (CPU,),
        floor=FLOOR,
        also=("user", "system", "mb_per_s"),
        work=rows.Work("produce", share, options=batches),
        in_smoke=in_smoke,
    )


def fixed_rate_row(records_per_s):
    return table_row(
        f"rate-{records_per_s}",
        f"latency of {records_per_s:,} requests/s of one record of 100 B",
        (CPU_PER_REQUEST, *LATENCIES, TIMES_SINGLE),
        floor=FLOOR,
        work=rows.Work("produce", records_per_s=records_per_s, options=SINGLE_RECORDS),
    )


def all_rows(missing_megabytes):
    return [
        full_speed_row(
            "produce-large", "produce 1 KiB, requests of 1 MB", LARGE_BATCHES, in_smoke=False
        ),
        full_speed_row("produce-1024", "produce 1 KiB, requests of 16 KB", MEDIUM_BATCHES),
        full_speed_row("produce-100", "produce 100 B, requests of 16 KB", SMALL_RECORDS, share=0.5),
        fixed_rate_row(500),
        fixed_rate_row(3000),
        table_row(
            REST,
            "at rest, per second",
            (rows.Figure("cpu_ms", "ms of CPU", smoke=rows.STEADY),),
            also=("rss_mb",),
        ),
        table_row(
            CATCH_UP,
            f"catch-up of a follower that lacks {rows.size(missing_megabytes)}",
            (
                rows.Figure("mb_per_s", "MB/s", smoke=rows.NOISY, more_is_better=True),
                rows.Figure("p99_ms", "ms", name="p99 of other traffic", smoke=rows.NOISY),
            ),
            floor="sendfile, recv, crc32c, pwritev",
            also=("cpu_s", "p50_ms"),
            in_smoke=False,
        ),
        *replicated_tls.ROWS,
        *replicated_partitions.ROWS,
    ]


def is_selected(row, options):
    if options.smoke and not row.in_smoke:
        return False
    return not options.only or any(text.lower() in row.name.lower() for text in options.only)


def driver_options(work, options):
    """Returns the options of the load generator for a workload, with the size of this run."""
    if work.records_per_s:
        count = int(work.records_per_s * options.seconds)
        return {
            **work.options,
            "rate": work.records_per_s,
            "bytes": count * work.options["record_bytes"],
        }
    return {**work.options, "bytes": int(options.megabytes * 1e6 * work.share)}


def measure(figures, selected, options, run_dir, tools):
    """Measures the selected rows. Each part of the table gets a cluster of its own."""
    for number, kind in in_turn(options.rounds, ("floor", *options.broker)):
        for part, part_rows in itertools.groupby(selected, key=lambda row: row.part):
            work_dir = run_dir / f"{kind}-{number}-{part}"
            match part, kind:
                case "replication", "floor":
                    measure_floor(figures, list(part_rows), options, work_dir)
                case "replication", _:
                    measure_cluster(figures, kind, list(part_rows), options, work_dir, tools)
                case "tls", "floor":
                    replicated_tls.measure_floor(figures, options, work_dir)
                case "tls", _:
                    replicated_tls.measure(figures, kind, options, work_dir, tools)
                case "partitions", "floor":
                    pass  # These rows have no floor.
                case "partitions", _:
                    replicated_partitions.measure(figures, kind, options, work_dir, tools)
            shutil.rmtree(work_dir, ignore_errors=True)


def measure_floor(figures, selected, options, work_dir):
    work_dir.mkdir()
    for row in selected:
        if row.key == CATCH_UP:
            missing_bytes = options.missing_megabytes * 1_000_000
            phases = drive(
                "floor-follower-catch-up", dir=work_dir, missing_bytes=missing_bytes, **LIVE
            )
            add_phase(figures, row, "floor", phases["floor-follower-catch-up"])
        elif row.work:
            phases = drive("floor-replicated", dir=work_dir, **driver_options(row.work, options))
            add_phase(figures, row, "floor", phases["floor-replicated"])


def measure_cluster(figures, kind, selected, options, work_dir, tools):
    with closing(BenchCluster(kind, work_dir, tools)) as cluster:
        for number in range(WARM_UPS[kind]):
            warm_up(cluster, number, options)
        idle_cores = cluster.cpu_at_rest(options.seconds)

        for row in selected:
            if row.key == REST:
                rss_mb = sum(node.rss_mb() for node in cluster.brokers)
                figures.add(row.name, kind, cpu_ms=1000 * idle_cores, rss_mb=rss_mb)
            elif row.key == CATCH_UP:
                phase = catch_up(cluster, options.missing_megabytes * 1_000_000)
                add_phase(figures, row, kind, phase, idle_cores)
            else:
                phase = run_workload(cluster, row, options, work_dir)
                add_phase(figures, row, kind, phase, idle_cores)


def warm_up(cluster, number, options):
    large_bytes = options.megabytes * 1_000_000 // 2
    produce(cluster, f"warm-large-{number}", **MEDIUM_BATCHES, bytes=large_bytes)

    small_bytes = int(LIVE["rate"] * LIVE["record_bytes"] * options.seconds)
    produce(cluster, f"warm-small-{number}", **LIVE, bytes=small_bytes)


def run_workload(cluster, row, options, work_dir):
    """Returns the measurements. A workload with a fixed rate is repeated with one replica."""
    workload = driver_options(row.work, options)
    touch_memory(work_dir, REPLICAS * workload["bytes"])
    phase = produce(cluster, row.key, **workload)

    if row.work.records_per_s:
        unreplicated = produce(cluster, f"{row.key}-single", replicas=1, **workload)
        phase["times_single"] = phase["p99_ms"] / unreplicated["p99_ms"]
    return phase


def produce(cluster, topic, replicas=REPLICAS, **options):
    """Creates a topic, writes to it, and returns the measurements."""
    create(cluster, topic, replicas)
    return drive("produce", **cluster.first_leader(), topic=topic, **options)["produce"]


def create(cluster, topic, replicas=REPLICAS):
    cluster.create_topic(topic, 1, replicas)
    wait_until(lambda: cluster.leaders(topic))


def catch_up(cluster, size_bytes):
    """Returns the phase in which a restarted follower fetches the bytes that it has missed."""
    produce(cluster, "missed", **MEDIUM_BATCHES, bytes=1_000_000)
    create(cluster, "live")

    leader = cluster.brokers[0]
    follower = next(node for node in cluster.brokers[1:] if node.id != cluster.controller())
    follower.stop()
    drive("produce", **cluster.first_leader(), topic="missed", **MEDIUM_BATCHES, bytes=size_bytes)

    touch_memory(leader.work_dir, size_bytes)
    log_bytes = sum(path.stat().st_size for path in leader.partition_dir("missed").glob("*.log"))
    follower.launch()
    phase = drive(
        "follower-catch-up",
        **cluster.first_leader(),
        topic="live",
        replica_dir=follower.partition_dir("missed"),
        log_bytes=log_bytes,
        **LIVE,
    )
    return phase["follower-catch-up"]


def add_phase(figures, row, kind, phase, idle_cores=0.0):
    """Adds the figures of a phase, without the CPU time that the nodes would have used at rest."""
    idle_cpu_s = idle_cores * phase["seconds"]
    workload_fraction = max(1 - idle_cpu_s / cpu(phase), 0)
    user = workload_fraction * phase["cpu_user_s"]
    system = workload_fraction * phase["cpu_system_s"]
    gigabytes = phase["bytes"] / 1e9

    figures.add(
        row.name,
        kind,
        cpu=(user + system) / gigabytes,
        user=user / gigabytes,
        system=system / gigabytes,
        cpu_s=user + system,
        us_per_request=(user + system) * 1e6 / phase["operations"],
        mb_per_s=phase["bytes"] / 1e6 / phase["seconds"],
        p50_ms=phase["p50_ms"],
        p99_ms=phase["p99_ms"],
        max_ms=phase["max_ms"],
        times_single=phase.get("times_single"),
    )


def parse():
    parser = argparse.ArgumentParser(
        prog="benches/run replication",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--smoke", action="store_true")
    parser.add_argument("--rounds", type=int)
    parser.add_argument(
        "--broker",
        choices=KINDS,
        action="append",
        help="may be repeated; the floor is always measured",
    )
    parser.add_argument(
        "--only", action="append", metavar="TEXT", help="part of a row's name; may be repeated"
    )
    parser.add_argument("--megabytes", type=int, help="written by a run")
    parser.add_argument("--seconds", type=float, help="duration of a run at a fixed rate")
    parser.add_argument(
        "--missing-megabytes", type=int, default=500, help="fetched by the follower that was away"
    )
    parser.add_argument("--write", metavar="FILE", help="write the table to this Markdown file too")
    parser.add_argument(
        "--plot",
        type=Path,
        metavar="FILE",
        help="write the comparison with Apache Kafka to this SVG file",
    )
    options = parser.parse_args()

    options.rounds = options.rounds or (1 if options.smoke else 3)
    options.broker = options.broker or (["ottla"] if options.smoke else KINDS)
    options.megabytes = options.megabytes or (30 if options.smoke else 400)
    options.seconds = options.seconds or (2 if options.smoke else 10)
    return options


def main():
    options = parse()
    run_with_librdkafka()

    measured = [row for row in all_rows(options.missing_megabytes) if is_selected(row, options)]
    if not measured:
        sys.exit(f"no row matches --only {options.only}")

    build("ottla-bench-driver", with_kafka="kafka" in options.broker)
    run_dir = Path(tempfile.mkdtemp(prefix="bench-", dir=TARGET))
    # On SIGTERM, stop the nodes.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped"))
    figures = Figures()
    tools = ToolJvm(run_dir)
    try:
        measure(figures, measured, options, run_dir, tools)
    finally:
        tools.close()
        shutil.rmtree(run_dir, ignore_errors=True)

    text = report.markdown(figures, measured)
    print(text)
    if options.write:
        Path(options.write).write_text(text + "\n")
    if options.plot:
        options.plot.write_text(plot.svg(figures, measured))

    bad = list(report.regressions(figures, measured)) if options.smoke else []
    for line in bad:
        print(f"regression: {line}")
    return 1 if bad else 0
