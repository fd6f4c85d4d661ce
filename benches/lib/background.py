"""The p99 of Produce at 1,000 requests per second, without and with expensive work in the broker.

The load generator benches/driver (the driver) sends the measured traffic and causes the work. Each
function in `WORKS` runs one kind of work, and returns its Outcome. `kind` is "kafka" or "ottla".

The clients that cause the work run at idle priority. They can still delay other threads, so the
replay has a control, in the column "floor": the p99 while `cat` reads the same files at idle
priority. It is not a lower bound.

benches/run tiered, benches/run console and benches/run repair measure the same for tiered storage,
console searches and the background verification of logs.
"""

import os
import shlex
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

from benches.lib.side_by_side import create_topic, drive, driver_command

KINDS = SMOKE_KINDS = ("kafka", "ottla")
IDLE = ("chrt", "--idle", "0")
# The measured traffic. The high limit of requests in flight keeps the rate during a stall.
LIVE = {"topic": "live", "record_bytes": 100, "batch_records": 1, "in_flight": 1000, "rate": 1000}
CONSUMERS = 8
PRODUCERS = 4
# The driver's default record size.
RECORD_BYTES = 1024


class Outcome(NamedTuple):
    """The result of one kind of work."""

    megabytes: float  # the data that the work covers
    figures: dict  # the measured values, including the duration in "seconds"


def beside(broker, *commands, quiet_s=3):
    """Measures the latency for `quiet_s` seconds, and again while the commands run concurrently.

    `times_quiet` in the result is the second p99 divided by the first.
    """
    # Keep the writeback of earlier steps out of the measurement.
    subprocess.run(["sync"], check=True)

    # The driver checks once per second whether the command has ended, so end it between two checks.
    quiet = produce_during(broker, f"sleep {quiet_s - 0.5}")
    busy = produce_during(broker, concurrent_script(commands))
    return {
        "times_quiet": busy["p99_ms"] / quiet["p99_ms"],
        "p99_ms": busy["p99_ms"],
        "seconds": busy["seconds"],
    }


def produce_during(broker, script):
    """Sends the measured traffic until the shell script ends, and returns the measurements."""
    return drive("produce-during", broker, exec=script, **LIVE)["produce-during"]


def concurrent_script(commands):
    """Returns a shell script that starts all commands at idle priority, waits for each, and fails
    if one of them fails.
    """
    starts = "".join(f'{shlex.join([*IDLE, *command])} & all="$all $!"; ' for command in commands)
    return starts + "for one in $all; do wait $one || exit; done"


def measure(bench, kind):
    with bench.broker(kind, {"log.cleaner.backoff.ms": 100}) as broker:
        broker.start()
        drive("produce-small", broker, topic="warm", requests=200_000)
        for row in bench.wanted("background"):
            outcome = WORKS[row.key](broker, bench.sizes)
            mb_per_s = outcome.megabytes / outcome.figures["seconds"]
            bench.add("background", row.key, kind, mb_per_s=mb_per_s, **outcome.figures)

            # The floor does not depend on the broker, so it is measured once per round.
            if row.floor and kind == "ottla":
                segments = evict_segments(broker)
                readers = [["cat", str(path)] for path in segments]
                bench.add("background", row.key, "floor", **beside(broker, *readers))


def evict_segments(broker):
    """Drops the segments of the topic `old` from the page cache, and returns their paths."""
    paths = list(broker.partition_dir("old").glob("*.log"))
    for path in paths:
        with path.open() as file:
            # The kernel only drops clean pages.
            os.fsync(file.fileno())
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    return paths


def replay(broker, sizes):
    """Consumers read separate, equal parts of a topic that is not in the page cache."""
    size_bytes = 2 * CONSUMERS * sizes.megabytes * 1_000_000
    consumer_bytes = size_bytes // CONSUMERS

    # One segment per consumer, up to Kafka's default segment size of 1 GiB.
    create_topic(broker, "old", 1, segment_bytes=min(consumer_bytes, 1 << 30))
    drive("produce", broker, topic="old", bytes=size_bytes)
    evict_segments(broker)

    command = driver_command(
        "consume",
        broker,
        topic="old",
        consumers=CONSUMERS,
        bytes=consumer_bytes,
        # The distance between the start offsets of the consumers.
        spacing=consumer_bytes // RECORD_BYTES,
    )
    return Outcome(size_bytes / 1e6, beside(broker, command))


def gzip(broker, sizes):
    """Producers send uncompressed batches, which the broker has to compress. Together they send
    half of `sizes.megabytes`.
    """
    create_topic(broker, "gzip", 1, compression_type="gzip")
    command = driver_command(
        "produce",
        broker,
        topic="gzip",
        bytes=sizes.megabytes * 500_000 // PRODUCERS,
        batch_records=100,
    )
    producers = [command] * PRODUCERS
    return Outcome(sizes.megabytes / 2, beside(broker, *producers))


def fill_dirty_topic(broker, topic, sizes):
    """Fills a topic, and returns the driver's options that compact it.

    The dirty ratio of 1 prevents compaction until the driver's command `clean` lowers it.
    """
    create_topic(
        broker,
        topic,
        1,
        cleanup_policy="compact",
        min_cleanable_dirty_ratio=1,
        # About 100 segments, because the active one is not compacted. Kafka's minimum is 1 MiB.
        segment_bytes=max(sizes.cold_megabytes * 10_000, 1 << 20),
    )

    drive("fill-keys", broker, topic=topic, megabytes=sizes.cold_megabytes, codec="zstd")
    return {"topic": topic, "checkpoint": broker.data_dir / "cleaner-offset-checkpoint"}


def compaction(broker, sizes):
    options = fill_dirty_topic(broker, "compacted", sizes)
    command = driver_command("clean", broker, **options)
    return Outcome(sizes.cold_megabytes, beside(broker, command))


def progress(broker, sizes):
    """Measures the duration of a compaction while producers saturate the cores."""
    options = fill_dirty_topic(broker, "busy", sizes)
    producer_count = 2 * os.cpu_count()
    is_over = threading.Event()

    def saturate(number):
        while not is_over.is_set():
            drive("produce-small", broker, topic=f"load-{number}", requests=50_000)

    with ThreadPoolExecutor(producer_count) as pool:
        producers = pool.map(saturate, range(producer_count))
        try:
            seconds = drive("clean", broker, **options)["clean"]["seconds"]
        finally:
            is_over.set()
        # Raises the exception of a producer that has failed.
        list(producers)
    return Outcome(sizes.cold_megabytes, {"seconds": seconds})


WORKS = {work.__name__: work for work in (replay, gzip, compaction, progress)}
