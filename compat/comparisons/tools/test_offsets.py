"""kafka-get-offsets, kafka-delete-records and kafka-log-dirs."""

import json
import time

import pytest

from compat.lib.harness import expect_eq, expect_in

pytestmark = [pytest.mark.ci, pytest.mark.ottla_tools]

KEYED = ("--reader-property", "parse.key=true", "--reader-property", "key.separator=:")


def get_offsets(ctx, *args):
    return ctx.tool("kafka-get-offsets", *args).lines


def write_json(ctx, name, value):
    path = ctx.work_dir / name
    path.write_text(json.dumps(value))
    return path


def test_time_specs(ctx):
    """get-offsets: every time spec."""
    topic = ctx.topic(partitions=2)
    ctx.produce(topic, [f"same:{n}" for n in range(6)], *KEYED)
    ctx.produce(topic, ["same:the latest timestamp"], *KEYED)
    full = 0 if f"{topic}:0:7" in get_offsets(ctx, "--topic", topic) else 1
    both = {full: 7, 1 - full: 0}
    latest = [f"{topic}:{p}:{both[p]}" for p in (0, 1)]
    earliest = [f"{topic}:{p}:0" for p in (0, 1)]

    for spec in ("-1", "latest"):
        assert get_offsets(ctx, "--topic", topic, "--time", spec) == latest, spec
    for spec in ("-2", "earliest", "-4", "earliest-local"):
        assert get_offsets(ctx, "--topic", topic, "--time", spec) == earliest, spec
    # Partitions without records have no offset for these timestamps, and neither have topics
    # without tiered storage.
    for spec in ("-3", "max-timestamp"):
        assert get_offsets(ctx, "--topic", topic, "--time", spec) == [f"{topic}:{full}:6"], spec
    for spec in ("-5", "latest-tiered", "-6", "earliest-pending-upload"):
        assert get_offsets(ctx, "--topic", topic, "--time", spec) == [], spec
    assert get_offsets(ctx, "--topic", topic) == latest, "without a time"


def test_by_timestamp(ctx):
    """get-offsets: by timestamp."""
    topic = ctx.topic()
    marks = []
    for n in range(3):
        marks.append(int(time.time() * 1000))
        ctx.produce(topic, [f"{n}a", f"{n}b"])
        time.sleep(0.05)
    for n, mark in enumerate(marks):
        assert get_offsets(ctx, "--topic", topic, "--time", mark) == [f"{topic}:0:{2 * n}"], (
            f"the first record at or after mark {n}"
        )
    assert get_offsets(ctx, "--topic", topic, "--time", 0) == [f"{topic}:0:0"], "time 0"
    assert get_offsets(ctx, "--topic", topic, "--time", int(time.time() * 1000) + 100000) == [], (
        "a time to come"
    )
    # The exact timestamp of a record returns that record, not the next one.
    stamps = [
        int(line.split("\t")[0].split(":")[1])
        for line in ctx.consume(topic, 6, "--formatter-property", "print.timestamp=true")
    ]
    assert get_offsets(ctx, "--topic", topic, "--time", stamps[4]) == [
        f"{topic}:0:{stamps.index(stamps[4])}"
    ], "the timestamp of record 4"


def test_by_timestamp_deep(ctx):
    """get-offsets: by timestamp inside compressed batches and over many index entries."""
    topic = ctx.topic(index_interval_bytes=100)
    for codec in ("none", "gzip", "zstd"):
        ctx.produce(
            topic,
            [f"{codec} {n} {'x' * 50}" for n in range(200)],
            "--compression-codec",
            codec,
            "--batch-size",
            1000,
        )
    lines = ctx.consume(topic, 600, "--formatter-property", "print.timestamp=true")
    stamps = [int(line.split("\t")[0].split(":")[1]) for line in lines]
    for wanted in sorted(
        {stamps[0], stamps[150], stamps[250], stamps[399], stamps[400], stamps[599]}
    ):
        first = next(offset for offset, stamp in enumerate(stamps) if stamp >= wanted)
        assert get_offsets(ctx, "--topic", topic, "--time", wanted) == [f"{topic}:0:{first}"], (
            f"time {wanted}"
        )


def test_selections(ctx):
    """get-offsets: selections of topics and partitions."""
    prefix = ctx.unique("pick")
    for suffix, partitions in (("a", 1), ("b", 3)):
        ctx.tool(
            "kafka-topics", "--create", "--topic", f"{prefix}-{suffix}", "--partitions", partitions
        )
    every = [f"{prefix}-a:0:0", *(f"{prefix}-b:{p}:0" for p in range(3))]
    assert get_offsets(ctx, "--topic", f"{prefix}-.*") == every, "by pattern"
    assert get_offsets(ctx, "--topic-partitions", f"{prefix}-a,{prefix}-b:1-3") == [
        every[0],
        every[2],
        every[3],
    ], "by partition range"
    assert get_offsets(ctx, "--topic-partitions", f"{prefix}-b:2") == [every[3]], "by partition"
    assert get_offsets(ctx, "--topic", f"{prefix}-b", "--partitions", "0,2") == [
        every[1],
        every[3],
    ], "--partitions"
    listed = get_offsets(ctx, "--exclude-internal-topics")
    assert set(every) <= set(listed) and not any(line.startswith("__") for line in listed), (
        f"all but internal topics: {listed}"
    )
    result = ctx.tool("kafka-get-offsets", "--topic", ctx.unique("absent"), rc=1)
    expect_in("Could not match any topic-partitions with the specified filters", result.err, result)


def test_delete_records(ctx):
    """delete-records: the log start offset advances, and the records are deleted."""
    topic = ctx.topic(partitions=2)
    ctx.produce(topic, [f"same:{n}" for n in range(10)], *KEYED)
    partition = 0 if f"{topic}:0:10" in get_offsets(ctx, "--topic", topic) else 1

    def delete(offset, rc=0):
        path = write_json(
            ctx,
            f"delete-{offset}.json",
            {
                "partitions": [{"topic": topic, "partition": partition, "offset": offset}],
                "version": 1,
            },
        )
        return ctx.tool("kafka-delete-records", "--offset-json-file", path, rc=rc)

    result = delete(4)
    expect_eq(
        result.lines,
        [
            "Executing records delete operation",
            "Records delete operation completed:",
            f"partition: {topic}-{partition}\tlow_watermark: 4",
        ],
        "lines",
        result,
    )
    assert get_offsets(ctx, "--topic-partitions", f"{topic}:{partition}", "--time", "-2") == [
        f"{topic}:{partition}:4"
    ], "log start"
    assert ctx.consume(topic, 6) == [str(n) for n in range(4, 10)], "what is left"

    result = delete(100)
    expect_in(
        f"partition: {topic}-{partition}\terror:"
        " org.apache.kafka.common.errors.OffsetOutOfRangeException",
        result.out,
        result,
    )
    # -1 means the high watermark.
    assert f"partition: {topic}-{partition}\tlow_watermark: 10" in delete(-1).out
    assert get_offsets(ctx, "--topic-partitions", f"{topic}:{partition}", "--time", "-2") == [
        f"{topic}:{partition}:10"
    ], "log start at the end"
    ctx.produce(topic, ["same:next"], *KEYED)
    assert ctx.consume(topic, 1) == ["next"], "the offset after the deleted ones"
    # The offset is below the log start offset, so the consumer resets its position.
    lines = ctx.consume(
        topic,
        1,
        "--partition",
        partition,
        "--offset",
        2,
        "--command-property",
        "auto.offset.reset=earliest",
        "--formatter-property",
        "print.offset=true",
        from_beginning=False,
    )
    assert lines == ["Offset:10\tnext"], "after a reset"


def test_delete_records_compacted(ctx):
    """delete-records: rejected for a compacted topic."""
    topic = ctx.topic(cleanup_policy="compact")
    ctx.produce(topic, ["k:v"], *KEYED)
    path = write_json(
        ctx,
        "compacted.json",
        {"partitions": [{"topic": topic, "partition": 0, "offset": 1}], "version": 1},
    )
    result = ctx.tool("kafka-delete-records", "--offset-json-file", path)
    expect_in("error: org.apache.kafka.common.errors.PolicyViolationException", result.out, result)


def log_dirs(ctx, *args):
    result = ctx.tool("kafka-log-dirs", "--describe", *args)
    expect_eq(
        result.lines[:2],
        [
            "Querying brokers for log directories information",
            "Received log directory information from brokers 1",
        ],
        "heading",
        result,
    )
    report = json.loads(result.lines[2])
    expect_eq(
        (report["version"], [broker["broker"] for broker in report["brokers"]]),
        (1, [1]),
        "version and brokers",
        result,
    )
    return report["brokers"][0]["logDirs"]


def test_sizes(ctx):
    """log-dirs: sizes equal the file sizes."""
    topic = ctx.topic(partitions=2)
    ctx.produce(topic, ["some bytes " * 10] * 20)
    (directory,) = log_dirs(ctx, "--topic-list", topic)
    assert (directory["error"], directory["logDir"]) == (None, str(ctx.broker.data_dir)), (
        "the directory"
    )
    seen = {}
    for replica in directory["partitions"]:
        seen[replica["partition"]] = replica["size"]
        assert (replica["offsetLag"], replica["isFuture"]) == (0, False), "lag and future"
    on_disk = {
        f"{topic}-{p}": sum(
            log.stat().st_size for log in ctx.broker.partition_dir(topic, p).glob("*.log")
        )
        for p in (0, 1)
    }
    assert seen == on_disk, "size by partition"
    everything = {replica["partition"] for replica in log_dirs(ctx)[0]["partitions"]}
    assert set(seen) <= everything, f"{set(seen)} in the list without --topic-list"
    result = ctx.tool("kafka-log-dirs", "--describe", "--broker-list", "7", rc=1)
    expect_in("The given brokers do not exist from --broker-list: 7", result.all, result)
