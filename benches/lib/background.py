"""The p99 of Produce at 1,000 requests per second, without and with expensive work in the broker.

The clients that cause the work run at idle priority. They can still delay other threads, so the
column "floor" of the replay has the p99 while `cat` reads the same files at idle priority. That is
a control, not a lower bound. benches/run tiered, benches/run console and benches/run repair measure
the same for transfers, searches and the scrubber.
"""

import os
import shlex
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

from benches.lib.side_by_side import create_topic, drive, driver_command

KINDS = SMOKE_KINDS = ("kafka", "ottla")
IDLE = ("chrt", "--idle", "0")
LIVE = {"topic": "live", "record_bytes": 100, "batch_records": 1, "in_flight": 1000, "rate": 1000}
CONSUMERS = 8
PRODUCERS = 4
RECORD_BYTES = 1024


def beside(broker, *commands, quiet_s=3):
    """Measures the latency while the commands run concurrently, and before that."""
    subprocess.run(["sync"], check=True)
    quiet = drive("produce-during", broker, exec=f"sleep {quiet_s - 0.5}", **LIVE)["produce-during"]

    starts = "".join(f'{shlex.join([*IDLE, *command])} & all="$all $!"; ' for command in commands)
    phase = drive(
        "produce-during",
        broker,
        exec=starts + "for one in $all; do wait $one || exit; done",
        **LIVE,
    )["produce-during"]
    return {
        "times_quiet": phase["p99_ms"] / quiet["p99_ms"],
        "p99_ms": phase["p99_ms"],
        "seconds": phase["seconds"],
    }


def measure(bench, kind):
    with bench.broker(kind, {"log.cleaner.backoff.ms": 100}) as broker:
        broker.start()
        drive("produce-small", broker, topic="warm", requests=200_000)
        for row in bench.wanted("background"):
            megabytes, result = WORKS[row.key](broker, bench.sizes)
            bench.add("background", row.key, kind, mb_per_s=megabytes / result["seconds"], **result)
            if row.floor and kind == "ottla":
                readers = (["cat", str(path)] for path in evicted_segments(broker))
                bench.add("background", row.key, "floor", **beside(broker, *readers))


def evicted_segments(broker):
    """Drops the segments of the topic `old` from the page cache, and returns their paths."""
    paths = list(broker.partition_dir("old").glob("*.log"))
    for path in paths:
        with path.open() as file:
            os.fsync(file.fileno())
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    return paths


def replay(broker, sizes):
    size_bytes = 2 * CONSUMERS * sizes.megabytes * 1_000_000
    create_topic(broker, "old", 1, segment_bytes=min(size_bytes // CONSUMERS, 1 << 30))
    drive("produce", broker, topic="old", bytes=size_bytes)
    evicted_segments(broker)

    share = size_bytes // CONSUMERS
    command = driver_command(
        "consume",
        broker,
        topic="old",
        consumers=CONSUMERS,
        bytes=share,
        spacing=share // RECORD_BYTES,
    )
    return size_bytes / 1e6, beside(broker, command)


def gzip(broker, sizes):
    create_topic(broker, "gzip", 1, compression_type="gzip")
    command = driver_command(
        "produce",
        broker,
        topic="gzip",
        bytes=sizes.megabytes * 500_000 // PRODUCERS,
        batch_records=100,
    )
    return sizes.megabytes / 2, beside(broker, *[command] * PRODUCERS)


def dirty_topic(broker, topic, sizes):
    """Fills a topic, and returns the driver's options that compact it."""
    create_topic(
        broker,
        topic,
        1,
        cleanup_policy="compact",
        min_cleanable_dirty_ratio=1,
        segment_bytes=max(sizes.cold_megabytes * 10_000, 1 << 20),
    )

    drive("fill-keys", broker, topic=topic, megabytes=sizes.cold_megabytes, codec="zstd")
    return {"topic": topic, "checkpoint": broker.data_dir / "cleaner-offset-checkpoint"}


def compaction(broker, sizes):
    command = driver_command("clean", broker, **dirty_topic(broker, "compacted", sizes))
    return sizes.cold_megabytes, beside(broker, command)


def progress(broker, sizes):
    """Measures the duration of a compaction while producers saturate the cores."""
    options = dirty_topic(broker, "busy", sizes)
    is_over = threading.Event()

    def saturate(number):
        while not is_over.is_set():
            drive("produce-small", broker, topic=f"load-{number}", requests=50_000)

    with ThreadPoolExecutor(2 * os.cpu_count()) as pool:
        producers = pool.map(saturate, range(2 * os.cpu_count()))
        try:
            seconds = drive("clean", broker, **options)["clean"]["seconds"]
        finally:
            is_over.set()
        list(producers)
    return sizes.cold_megabytes, {"seconds": seconds}


WORKS = {work.__name__: work for work in (replay, gzip, compaction, progress)}
