"""The repair of a damaged batch, and the cost of the scrubber. Apache Kafka has neither.

    benches/run repair              a partition of 10 GB, three rounds; needs 25 GB of disk space
    benches/run repair --smoke      a partition of 100 MB, one round; fails if a target is missed
                                    several times over

Three combined nodes on loopback. The large partition has two replicas, and batches of 16 KB.

Repair: the leader is stopped, one bit in the middle of a closed segment is flipped, and the leader
starts again. The time is measured from the start of a consumer at that offset, which makes the
leader find the damage, until the consumer has the record and the leader has replaced the segment.
Bytes written are those of the leader's process.

Scrubber: the cluster restarts without the scrubber, with its default settings, and with the highest
rate that the default settings allow, which applies to log directories of 14 TiB and more.
Meanwhile, a producer writes 1,000 records per second with `acks=all` to another partition of the
same leader. CPU is what the leader uses at rest beyond its use without the scrubber. Latencies are
not reliable on a busy machine.
"""

import argparse
import re
import shutil
import signal
import struct
import subprocess
import sys
import tempfile
import time
import urllib.request
import zlib
from contextlib import closing, contextmanager
from os import environ
from pathlib import Path

from benches.lib import report, rows
from benches.lib.cluster import BenchCluster, run_with_librdkafka, wait_until
from benches.lib.side_by_side import Figures, build, drive, in_turn
from compat.lib.paths import TARGET
from compat.lib.ports import free_ports

LARGE = "large"
LIVE = "live"
BATCHES = {"acks": -1, "record_bytes": 1024, "batch_records": 15, "in_flight": 5}
RECORDS_PER_S = 1000
LIVE_TRAFFIC = {
    "acks": -1,
    "record_bytes": 100,
    "batch_records": 1,
    "in_flight": 1000,
    "rate": RECORDS_PER_S,
}
WEEK_MS = 7 * 24 * 3600 * 1000
# The highest rate of the scrubber with its default settings.
BYTES_PER_S_MAX = 50 << 20
INDEX_ENTRY_BYTES = 8
# A position within the records of a batch, behind its header.
DAMAGED_BYTE = 100

OFF = "without the scrubber"
DEFAULT = "scrubber with default settings"
FASTEST = "scrubber at its highest default rate"
NO_SCRUBBER = {"ottla.scrub.enable": "false"}

REPAIRED = (
    rows.Figure("seconds", "s", rows.at_most(5), name="from discovery to repair"),
    rows.Figure("fetched", "segments", rows.at_most(1), name="fetched", smoke=1),
    rows.Figure("fetched_kb", "KB", name="fetched"),
    rows.Figure("written", "segments", rows.at_most(1.01), name="written, with indexes", smoke=1.1),
)
SCRUBBED = (
    rows.Figure("cpu_percent", "% of a core", rows.at_most(2), name="CPU"),
    rows.Figure(
        "times_p99",
        "x",
        rows.at_most(1.1),
        name="p99 of Produce compared with no scrubber",
        smoke=rows.NOISY,
    ),
)


def metric(leader, name):
    url = f"http://{leader.overrides['ottla.metrics.listeners']}/metrics"
    with urllib.request.urlopen(url, timeout=30) as response:
        page = response.read().decode()
    return float(re.search(rf"^{name} (\S+)$", page, re.MULTILINE)[1])


def written_bytes(node):
    counters = Path(f"/proc/{node.pid}/io").read_text()
    return int(re.search(r"^write_bytes: (\d+)", counters, re.MULTILINE)[1])


@contextmanager
def stopped(cluster, node, settings):
    """Stops a node for the duration of the block, and starts it with these settings."""
    node.stop()
    # Without its checkpoint, the scrubber begins a new pass.
    (node.data_dir / "scrub-checkpoint").unlink(missing_ok=True)
    yield
    node.start(settings)
    cluster.settle(LARGE)
    cluster.settle(LIVE)


def restart(cluster, node, settings):
    with stopped(cluster, node, settings):
        pass


def flip_bit(segment):
    """Damages the batch of the middle entry of the offset index. Returns its last offset."""
    index = segment.with_suffix(".index").read_bytes()
    middle_entry = len(index) // INDEX_ENTRY_BYTES // 2
    relative_offset, position = struct.unpack_from(">ii", index, middle_entry * INDEX_ENTRY_BYTES)

    with segment.open("r+b") as file:
        file.seek(position + DAMAGED_BYTE)
        byte = file.read(1)[0]
        file.seek(position + DAMAGED_BYTE)
        file.write(bytes([byte ^ 1]))

    base_offset = int(segment.stem)
    return base_offset + relative_offset


def consume_one_record(leader, offset):
    command = [environ["OTTLA_BIN"], "consume", LARGE, "-b", leader.bootstrap]
    command += ["-p", "0", "--from", str(offset), "-c", "1"]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL, timeout=300)


def measure_repair(figures, name, cluster):
    leader, follower = cluster.brokers[:2]
    closed_segments = sorted(leader.partition_dir(LARGE).glob("*.log"))[:-1]
    segment = closed_segments[len(closed_segments) // 2]
    original = checksum(segment)

    restart(cluster, follower, NO_SCRUBBER)
    with stopped(cluster, leader, NO_SCRUBBER):
        damaged_offset = flip_bit(segment)

    start = time.monotonic()
    before_bytes = written_bytes(leader)
    consume_one_record(leader, damaged_offset)
    wait_until(lambda: metric(leader, "ottla_log_repaired_segments_total"))

    seconds = time.monotonic() - start
    written = written_bytes(leader) - before_bytes
    fetched = metric(leader, "ottla_log_repair_fetched_bytes_total")
    size_bytes = segment.stat().st_size
    if checksum(segment) != original:
        raise SystemExit(f"{segment} differs from the original after the repair")

    figures.add(
        name,
        "ottla",
        seconds=seconds,
        fetched=fetched / size_bytes,
        fetched_kb=fetched / 1000,
        written=written / size_bytes,
    )


def checksum(path):
    crc = 0
    with path.open("rb") as file:
        while chunk := file.read(1 << 20):
            crc = zlib.crc32(chunk, crc)
    return crc


def measure_scrubber(cluster, settings, seconds):
    """Returns the CPU use of the leader at rest, the p99 of Produce, and the scrubber's rate."""
    leader, follower = cluster.brokers[:2]
    restart(cluster, follower, settings)
    restart(cluster, leader, settings)

    start = time.monotonic()
    before_bytes = metric(leader, "ottla_scrub_read_bytes_total")
    before_s = sum(leader.cpu())
    time.sleep(seconds)
    cpu_percent = 100 * (sum(leader.cpu()) - before_s) / (time.monotonic() - start)

    size_bytes = int(RECORDS_PER_S * seconds * LIVE_TRAFFIC["record_bytes"])
    phases = drive(
        "produce", **cluster.first_leader(), topic=LIVE, bytes=size_bytes, **LIVE_TRAFFIC
    )
    p99_ms = phases["produce"]["p99_ms"]

    scrubbed_bytes = metric(leader, "ottla_scrub_read_bytes_total") - before_bytes
    mb_per_s = scrubbed_bytes / 1e6 / (time.monotonic() - start)

    is_enabled = settings["ottla.scrub.enable"] == "true"
    has_scrubbed = scrubbed_bytes != 0
    if has_scrubbed != is_enabled:
        raise SystemExit(f"the scrubber has read {mb_per_s} MB/s with {settings}")
    return {"cpu_percent": cpu_percent, "p99_ms": p99_ms, "mb_per_s": mb_per_s}


def scrubber_settings(megabytes):
    """Returns the settings of each run by its name, for a partition of this size."""
    # The scrubber spreads a pass over half of the interval, so this one gives the highest rate.
    shortest_interval_ms = 2 * 1000 * megabytes * 1_000_000 // BYTES_PER_S_MAX
    return {
        OFF: NO_SCRUBBER,
        DEFAULT: {"ottla.scrub.enable": "true", "ottla.scrub.interval.ms": WEEK_MS},
        FASTEST: {"ottla.scrub.enable": "true", "ottla.scrub.interval.ms": shortest_interval_ms},
    }


def measure_scrubbers(figures, cluster, options):
    """Adds the figures of each run, relative to the run of its round without the scrubber."""
    settings = scrubber_settings(options.megabytes)
    runs = {}
    for round_number, name in in_turn(options.rounds, tuple(settings)):
        runs[round_number, name] = measure_scrubber(cluster, settings[name], options.seconds)

    for (round_number, name), run in runs.items():
        baseline = runs[round_number, OFF]
        relative = {
            "cpu_percent": max(run["cpu_percent"] - baseline["cpu_percent"], 0),
            "times_p99": run["p99_ms"] / baseline["p99_ms"],
        }
        figures.add(name, "ottla", **(run | relative))


def measure(figures, repair_name, options, work_dir):
    size_bytes = options.megabytes * 1_000_000
    settings = {
        "log.initial.task.delay.ms": 0,
        # Even a small partition needs closed segments.
        "log.segment.bytes": min(1 << 30, size_bytes // 4),
        **NO_SCRUBBER,
    }
    with closing(BenchCluster("ottla", work_dir, None, settings)) as cluster:
        cluster.brokers[0].overrides["ottla.metrics.listeners"] = f"127.0.0.1:{free_ports(1)[0]}"
        for topic, replicas in ((LARGE, 2), (LIVE, 3)):
            cluster.create_topic(topic, 1, replicas)
            cluster.settle(topic)
        drive("produce", **cluster.first_leader(), topic=LARGE, bytes=size_bytes, **BATCHES)

        measure_scrubbers(figures, cluster, options)
        for _ in range(options.rounds):
            measure_repair(figures, repair_name, cluster)


def table_row(name, figures, also=()):
    return rows.Row("repair", name, name, figures, guarantees=rows.REPLICATED, also=also)


def parse():
    parser = argparse.ArgumentParser(
        prog="benches/run repair",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--smoke", action="store_true")
    parser.add_argument("--rounds", type=int)
    parser.add_argument("--megabytes", type=int, help="size of the large partition")
    parser.add_argument("--seconds", type=float, help="duration of a measurement of CPU or latency")
    parser.add_argument("--write", metavar="FILE", help="write the table to this Markdown file too")
    options = parser.parse_args()

    options.rounds = options.rounds or (1 if options.smoke else 3)
    options.megabytes = options.megabytes or (100 if options.smoke else 10_000)
    options.seconds = options.seconds or (2 if options.smoke else 20)
    return options


def main():
    options = parse()
    run_with_librdkafka()
    build("ottla-bench-driver", with_kafka=False)

    repair_name = f"one damaged batch in {rows.size(options.megabytes)}"
    measured = [
        table_row(repair_name, REPAIRED),
        table_row(DEFAULT, SCRUBBED, also=("mb_per_s", "p99_ms")),
        table_row(FASTEST, SCRUBBED, also=("mb_per_s", "p99_ms")),
    ]

    figures = Figures()
    run_dir = Path(tempfile.mkdtemp(prefix="bench-", dir=TARGET))
    # On SIGTERM, stop the nodes.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped"))
    try:
        measure(figures, repair_name, options, run_dir)
    finally:
        shutil.rmtree(run_dir, ignore_errors=True)

    text = report.markdown(figures, measured)
    print(text)
    if options.write:
        Path(options.write).write_text(text + "\n")

    bad = list(report.regressions(figures, measured)) if options.smoke else []
    for line in bad:
        print(f"regression: {line}")
    return 1 if bad else 0
