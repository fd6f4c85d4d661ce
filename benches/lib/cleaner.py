"""Log compaction of the same closed segments by each broker.

A compacted topic is filled once, with compaction disabled (`min.cleanable.dirty.ratio` is 1). Half
of its records repeat an earlier key. Each broker starts with a copy of the directory and becomes
idle. Then the ratio is lowered. Time and CPU are measured from this moment until
`cleaner-offset-checkpoint` contains the topic. The cleaner has its default settings, except for a
lower `log.cleaner.backoff.ms`, which would add up to 15 s. The floor of a compressed topic is the
codec alone: two decompressions of each batch, and one compression of each changed batch.

`drive` runs the load generator benches/driver, and returns its measurements by phase. A floor is
the cost of the same work without a broker.
"""

import shutil
import time

from benches.lib.side_by_side import BenchBroker, cpu, create_topic, drive, in_turn

SETTINGS = {"log.cleaner.backoff.ms": 100}
CODECS = ("none", "lz4", "zstd")
TOPIC = "compacted"
# Seconds until a broker that has just started is idle.
REST_S = 3


def run(figures, megabytes, rounds, run_dir, tools, codecs=CODECS):
    for codec in codecs:
        source = BenchBroker("kafka", run_dir / f"cleaner-{codec}", tools, SETTINGS)
        fill_topic(source, megabytes, codec)

        title = f"cleaning {megabytes:,} MB, {codec}, per GB"
        for number, kind in in_turn(rounds):
            work_dir = run_dir / f"cleaner-{codec}-{kind}-{number}"
            measure_compaction(figures, source, kind, work_dir, title, codec)


def fill_topic(broker, megabytes, codec):
    """Starts the broker, writes the topic with compaction disabled, and stops the broker."""
    broker.start()
    try:
        # About ten segments, because the active one is not compacted. Kafka's minimum is 1 MiB.
        segment_bytes = max(megabytes * 100_000, 1 << 20)
        create_topic(
            broker,
            TOPIC,
            partitions=1,
            cleanup_policy="compact",
            min_cleanable_dirty_ratio=1,
            segment_bytes=segment_bytes,
        )
        drive("fill-keys", broker, topic=TOPIC, megabytes=megabytes, codec=codec)
    finally:
        broker.stop()


def closed_segment_bytes(broker):
    """Returns the size of all segments but the active one."""
    segments = list(broker.partition_dir(TOPIC).glob("*.log"))
    # Segment names are zero-padded base offsets, so the greatest one is the active segment.
    return sum(segment.stat().st_size for segment in segments) - max(segments).stat().st_size


def measure_compaction(figures, source, kind, work_dir, title, codec):
    """Measures the compaction of a copy of the stopped broker `source` by a broker of this kind,
    and adds the result to the row with this title.
    """
    before_bytes = closed_segment_bytes(source)
    broker = source.copy(kind, work_dir)
    broker.start()
    try:
        time.sleep(REST_S)
        checkpoint = broker.data_dir / "cleaner-offset-checkpoint"
        phase = drive("clean", broker, topic=TOPIC, checkpoint=checkpoint)["clean"]

        after_bytes = closed_segment_bytes(broker)
        figures.add(
            title,
            kind,
            cpu_us=cpu_us_per_gb(phase, before_bytes),
            seconds=phase["seconds"],
            rss_mb=phase["rss_mb"],
            mb_per_s=before_bytes / 1e6 / phase["seconds"],
            left_percent=100 * after_bytes / before_bytes,
        )

        # The floor compares the log before and after a compaction to find the changed batches. It
        # is measured once per round, and only where there is a codec.
        if kind == "ottla" and codec != "none":
            floor = drive(
                "floor-clean", before=source.partition_dir(TOPIC), after=broker.partition_dir(TOPIC)
            )["floor-clean"]
            figures.add(title, "floor", cpu_us=cpu_us_per_gb(floor, before_bytes))
    finally:
        broker.stop()
        shutil.rmtree(work_dir)


def cpu_us_per_gb(phase, size_bytes):
    return cpu(phase) * 1e6 * 1e9 / size_bytes
