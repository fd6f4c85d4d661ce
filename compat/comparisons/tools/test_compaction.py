"""Compaction: a topic written with Kafka's tools shrinks on disk, remains readable with
kafka-dump-log, and is loaded by Apache Kafka.
"""

import re

import pytest

from compat.lib.harness import eventually, expect, expect_eq, expect_in

FAST_CLEANER = {
    "log.cleaner.backoff.ms": 200,
    "log.retention.check.interval.ms": 500,
    "log.initial.task.delay.ms": 500,
    "log.segment.delete.delay.ms": 1000,
}
COMPACTED = {
    "cleanup_policy": "compact",
    "segment_bytes": 1048576,
    "min_cleanable_dirty_ratio": 0.01,
    "delete_retention_ms": 0,
}
KEYS = 200
ROUNDS = 40
CODECS = ("none", "lz4", "zstd", "gzip", "snappy")
TESTER_MESSAGES = 60000


def segments(folder):
    return sorted(int(log.stem) for log in folder.glob("*.log"))


def size(folder):
    return sum(log.stat().st_size for log in folder.glob("*.log"))


def keyed(ctx, broker, topic, lines, *args):
    ctx.produce(
        topic,
        lines,
        "--reader-property",
        "parse.key=true",
        "--reader-property",
        "key.separator=|",
        "--reader-property",
        "null.marker=NULL",
        *args,
        broker=broker,
    )


def table(ctx, broker, topic):
    """Returns the last value of each key, and the number of records."""
    records = ctx.read(topic, broker)
    return {key: value for key, value in dict(records).items() if value != "null"}, len(records)


def fill(ctx, broker, topic):
    """Writes every key repeatedly and deletes some, then writes enough to roll the last segment.
    Returns the last values.
    """
    padding = "x" * 200
    expected = {}
    for codec in CODECS:
        lines = []
        for n in range(ROUNDS):
            for key in range(KEYS):
                expected[f"k{key}"] = f"{codec} {n} {padding}"
                lines.append(f"k{key}|{expected[f'k{key}']}")
        keyed(ctx, broker, topic, lines, "--compression-codec", codec)
    gone = [f"k{key}" for key in range(0, KEYS, 4)]
    keyed(ctx, broker, topic, [f"{key}|NULL" for key in gone])
    for key in gone:
        del expected[key]
    return expected


def roll(ctx, broker, topic, expected):
    lines = [f"filler{n}|{'y' * 4000}" for n in range(300)]
    keyed(ctx, broker, topic, lines)
    expected.update(line.split("|", 1) for line in lines)


def deep_dump_is_clean(ctx, folder):
    for log in sorted(folder.glob("*.log")):
        result = ctx.tool("kafka-dump-log", "--deep-iteration", "--files", log)
        expect(
            "isvalid: false" not in result.out.replace("isValid", "isvalid"),
            f"{log.name} has batches that are not valid",
            result,
        )
        index = log.with_suffix(".index")
        if index.exists() and index.stat().st_size and index.stat().st_size < 1 << 20:
            expect_in(
                "passed sanity check",
                ctx.tool("kafka-dump-log", "--index-sanity-check", "--files", index).out,
            )


@pytest.mark.ci
@pytest.mark.timeout(900)
def test_compaction(ctx):
    """Only the last value of each key remains, and Apache Kafka reads the log."""
    broker = ctx.new_broker(FAST_CLEANER)
    topic = ctx.topic("compacted", broker=broker, **COMPACTED)
    folder = broker.partition_dir(topic)
    expected = fill(ctx, broker, topic)
    roll(ctx, broker, topic, expected)
    end = ctx.tool("kafka-get-offsets", "--topic", topic, broker=broker).lines
    written = 5 * ROUNDS * KEYS
    # Small segments are merged into one; the last records remain unchanged.
    eventually(lambda: len(segments(folder)) <= 4, "the old segments are merged", timeout_s=60)
    eventually(
        lambda: table(ctx, broker, topic)[1] < written // 10,
        f"most of {written} records are gone",
        timeout_s=60,
    )
    assert table(ctx, broker, topic)[0] == expected, "the last values"
    assert ctx.tool("kafka-get-offsets", "--topic", topic, broker=broker).lines == end, "end offset"
    checkpoint = (broker.data_dir / "cleaner-offset-checkpoint").read_text()
    assert re.search(rf"^{re.escape(topic)} 0 [1-9]\d*$", checkpoint, re.MULTILINE), (
        f"cleaner-offset-checkpoint names the topic: {checkpoint}"
    )

    # Tombstones older than delete.retention.ms are removed by the next cleaning.
    roll(ctx, broker, topic, expected)
    eventually(
        lambda: all(value != "null" for _, value in ctx.read(topic, broker)),
        "tombstones are gone",
        timeout_s=60,
        interval_s=0.5,
    )
    broker.kill9()
    broker.start()
    assert table(ctx, broker, topic)[0] == expected, "the last values after kill -9"
    broker.stop()
    deep_dump_is_clean(ctx, folder)
    for kind in (ctx.suite.kind, "kafka"):
        other = ctx.twin(broker, kind=kind)
        other.start()
        assert table(ctx, other, topic)[0] == expected, f"the last values in {kind}"
        keyed(ctx, other, topic, ["after|1"])
        assert table(ctx, other, topic)[0] == {**expected, "after": "1"}, f"{kind} goes on"
        other.stop()


def test_compact_and_delete(ctx):
    """compact,delete also removes old segments."""
    broker = ctx.new_broker(FAST_CLEANER)
    topic = ctx.topic(
        "both",
        broker=broker,
        **{**COMPACTED, "cleanup_policy": "compact,delete", "retention_ms": 5000},
    )
    folder = broker.partition_dir(topic)
    keyed(ctx, broker, topic, [f"k{n}|{'x' * 2000}" for n in range(1500)])
    assert len(segments(folder)) >= 3, f"segments of 1 MiB: {segments(folder)}"
    eventually(lambda: segments(folder)[0] > 0, "the first segments go", timeout_s=40)
    eventually(lambda: size(folder) < 1048576, "all that is old goes", timeout_s=40)


def test_log_compaction_tester(ctx):
    """Kafka's LogCompactionTester, every codec."""
    # Use very short segments, which are rolled only by an append, and clean them while the tester
    # still writes. Tombstones are removed as soon as possible.
    broker = ctx.new_broker(
        {
            **FAST_CLEANER,
            "log.roll.ms": 20,
            "log.cleaner.min.cleanable.ratio": 0.01,
            "log.cleaner.delete.retention.ms": 0,
        }
    )
    options = (
        "--messages",
        TESTER_MESSAGES,
        "--duplicates",
        20,
        "--percent-deletes",
        30,
        "--sleep",
        3,
    )
    result = ctx.together(
        "kafka-log-compaction-tester",
        *((*options, "--compression-type", codec) for codec in CODECS),
        broker=broker,
        timeout=150,
    )
    expect_eq(
        result.lines.count("Data verification is completed"),
        len(CODECS),
        "testers that are content",
        result,
    )
    reductions = [
        float(share)
        for share in re.findall(
            rf"^{TESTER_MESSAGES} rows of data produced, \d+ rows of data consumed \(([\d.]+)%"
            r" reduction\)",
            result.out,
            re.MULTILINE,
        )
    ]
    # How much of each log is cleaned before the tester reads it depends on the machine.
    expect(
        len(reductions) == len(CODECS) and max(reductions) > 30,
        f"what the cleaner took away: {reductions}",
        result,
    )
