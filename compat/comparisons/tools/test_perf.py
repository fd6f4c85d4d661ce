"""kafka-producer-perf-test, kafka-consumer-perf-test, kafka-share-consumer-perf-test,
kafka-e2e-latency, kafka-verifiable-producer and -consumer, kafka-replica-verification: they
complete with the right counts.
"""

import json
import re

import pytest

from compat.lib.harness import eventually, expect, expect_eq, expect_in, expect_match, expect_not_in
from compat.lib.jvm import table

pytestmark = pytest.mark.ottla_tools


def end_offsets(ctx, topic):
    return sum(
        int(line.rsplit(":", 1)[1])
        for line in ctx.tool("kafka-get-offsets", "--topic", topic).lines
    )


def events(result):
    found = [json.loads(line) for line in result.lines if line.startswith("{")]
    expect(found, "no event was printed", result)
    return found


def named(found, name):
    return [event for event in found if event["name"] == name]


@pytest.mark.parametrize(
    ("codec", "acks"),
    [
        ("none", "all"),
        ("none", "0"),
        ("lz4", "1"),
        ("zstd", "all"),
        ("gzip", "all"),
        ("snappy", "all"),
    ],
)
def test_producer_perf(ctx, codec, acks):
    """producer-perf-test: every record arrives."""
    topic = ctx.topic(partitions=3)
    result = ctx.tool(
        "kafka-producer-perf-test",
        "--topic",
        topic,
        "--num-records",
        20000,
        "--record-size",
        200,
        "--throughput",
        -1,
        "--command-property",
        f"compression.type={codec}",
        f"acks={acks}",
        *(["enable.idempotence=false"] if acks == "0" else []),
    )
    expect_match(
        r"^20000 records sent, [\d.]+ records/sec \([\d.]+ MB/sec\), [\d.]+ ms avg latency, [\d.]+"
        r" ms max latency, "
        r"\d+ ms 50th, \d+ ms 95th, \d+ ms 99th, \d+ ms 99.9th\.$",
        result.out,
        result,
    )
    if acks == "0":
        # The producer exits without waiting for the appends.
        eventually(lambda: end_offsets(ctx, topic) >= 20000, "all records are appended")
    expect_eq(end_offsets(ctx, topic), 20000, "records in the topic", result)


@pytest.mark.ci
def test_producer_metrics(ctx):
    """producer-perf-test: metrics of the client, payload from a file."""
    topic = ctx.topic()
    payload = ctx.work_dir / "payload.txt"
    payload.write_text("alpha\nbeta\ngamma\n")
    result = ctx.tool(
        "kafka-producer-perf-test",
        "--topic",
        topic,
        "--num-records",
        300,
        "--payload-file",
        payload,
        "--throughput",
        -1,
        "--print-metrics",
    )
    expect_match(
        r"^producer-metrics:record-send-total:\{client-id=perf-producer-client\} +: 300\.000$",
        result.out,
        result,
    )
    expect_match(
        r"^producer-metrics:record-error-total:\{client-id=perf-producer-client\} +: 0\.000$",
        result.out,
        result,
    )
    assert set(ctx.consume(topic, 300)) - {"alpha", "beta", "gamma"} == set(), "payloads"


def test_producer_keys(ctx):
    """producer-perf-test: keys in turn, and random ones from a seed."""

    def produce(topic, *args, rc=0):
        ctx.tool(
            "kafka-producer-perf-test",
            "--topic",
            topic,
            "--num-records",
            40,
            "--record-size",
            5,
            "--throughput",
            -1,
            *args,
            rc=rc,
        )

    def keys(distribution, *args):
        topic = ctx.topic(partitions=1)
        produce(topic, "--key-distribution", distribution, "--record-key-range", 3, *args)
        return [
            int(line.split()[0])
            for line in ctx.consume(topic, 40, "--formatter-property", "print.key=true")
        ]

    assert keys("range") == [n % 3 for n in range(40)], "keys in turn"
    random = keys("random")
    assert set(random) == {0, 1, 2}, "random keys"
    assert keys("random", "--random-seed", 0) == random, "keys with the default seed"
    assert keys("random", "--random-seed", 7) != random, "another seed gives the same keys"
    for mistake in (
        ["--key-distribution", "range"],
        ["--record-key-range", 3],
        ["--key-distribution", "range", "--record-key-range", 0],
    ):
        produce("unused", *mistake, rc=1)


@pytest.mark.ci
def test_consumer_perf(ctx):
    """consumer-perf-test: counts the records of the topic."""
    topic = ctx.topic(partitions=2)
    ctx.tool(
        "kafka-producer-perf-test",
        "--topic",
        topic,
        "--num-records",
        30000,
        "--record-size",
        100,
        "--throughput",
        -1,
    )
    result = ctx.tool(
        "kafka-consumer-perf-test", "--topic", topic, "--num-records", 30000, "--timeout", 20000
    )
    expect_eq(
        result.lines[0].split(", ")[:5],
        ["start.time", "end.time", "data.consumed.in.MB", "MB.sec", "data.consumed.in.nMsg"],
        "heading",
        result,
    )
    cells = result.lines[1].split(", ")
    expect_eq(
        (cells[2], cells[4]),
        (f"{30000 * 100 / 1024 / 1024:.4f}", "30000"),
        "megabytes and records",
        result,
    )
    result = ctx.tool(
        "kafka-consumer-perf-test",
        "--topic",
        topic,
        "--num-records",
        30000,
        "--timeout",
        20000,
        "--show-detailed-stats",
        "--reporting-interval",
        1,
    )
    expect_in("time, threadId, data.consumed.in.MB", result.lines[0], result)


def test_consumer_perf_group(ctx):
    """consumer-perf-test: a group resumes at its committed offset, topics by pattern."""
    prefix, group = ctx.unique("measured"), ctx.unique("perf")
    for suffix in ("a", "b"):
        ctx.tool("kafka-topics", "--create", "--topic", f"{prefix}-{suffix}")
        ctx.tool(
            "kafka-producer-perf-test",
            "--topic",
            f"{prefix}-{suffix}",
            "--num-records",
            3000,
            "--record-size",
            50,
            "--throughput",
            -1,
        )

    def consumed(*args):
        result = ctx.tool(
            "kafka-consumer-perf-test",
            "--include",
            f"{prefix}-.*",
            "--group",
            group,
            "--hide-header",
            *args,
        )
        return int(result.lines[-1].split(", ")[4])

    assert consumed("--num-records", 6000, "--timeout", 20000) == 6000, "records of both topics"
    assert lag(ctx, group) == 0, "lag"
    ctx.produce(f"{prefix}-a", ["one more", "and another"])
    assert consumed("--num-records", 2, "--timeout", 20000) == 2, "what is new"


@pytest.mark.ci
def test_share_consumer_perf(ctx):
    """share-consumer-perf-test: two consumers read and acknowledge the records of the topic."""
    topic, group = ctx.topic(partitions=2), ctx.unique("perf")
    ctx.tool(
        "kafka-configs",
        "--alter",
        "--entity-type",
        "groups",
        "--entity-name",
        group,
        "--add-config",
        "share.auto.offset.reset=earliest",
    )
    ctx.tool(
        "kafka-producer-perf-test",
        "--topic",
        topic,
        "--num-records",
        3000,
        "--record-size",
        100,
        "--throughput",
        -1,
    )
    result = ctx.tool(
        "kafka-share-consumer-perf-test",
        "--topic",
        topic,
        "--group",
        group,
        "--num-records",
        3000,
        "--timeout",
        20000,
        "--threads",
        2,
        "--show-consumer-stats",
        "--show-detailed-stats",
        "--reporting-interval",
        1,
    )
    heading, *progress, first, second, total = result.lines
    expect_eq(
        heading,
        "start.time, end.time, data.consumed.in.MB, MB.sec, nMsg.sec, data.consumed.in.nMsg,"
        " fetch.time.ms",
        "heading",
        result,
    )
    numbers = r"([\d :-]+, ){2}(\d+\.\d{4}, ){3}\d+, \d+"
    # Apache Kafka's tool prints the line break separately, so the lines of two threads may be
    # joined.
    expect_match(rf"^({numbers} for share consumer [12])+$", "".join(progress), result)
    for number, line in enumerate((first, second), 1):
        expect_match(
            rf"^Share consumer {number} having client id perf-share-consumer-client-{number}"
            rf" consumption metrics- {numbers}$",
            line,
            result,
        )
    expect_match(rf"^{numbers}$", total, result)
    cells = total.split(", ")
    expect_eq(
        (cells[2], cells[5]),
        (f"{3000 * 100 / 1024 / 1024:.4f}", "3000"),
        "megabytes and records",
        result,
    )
    expect_eq(
        sum(int(line.split(", ")[5]) for line in (first, second)),
        3000,
        "records of both consumers",
        result,
    )

    def lags():
        return [
            row["LAG"]
            for row in table(
                ctx.tool("kafka-share-groups", "--describe", "--group", group).out, "GROUP"
            )
        ]

    eventually(lambda: lags() == ["0", "0"], "all records are acknowledged")


def lag(ctx, group):
    """Returns the total lag of the group. Partitions without a committed offset count with all
    their records.
    """
    rows = table(ctx.tool("kafka-consumer-groups", "--describe", "--group", group).out, "GROUP")
    return sum(int(row["LOG-END-OFFSET"] if row["LAG"] == "-" else row["LAG"]) for row in rows)


@pytest.mark.ci
def test_e2e_latency(ctx):
    """e2e-latency: one record at a time."""
    topic = ctx.topic()
    for acks in ("1", "all"):
        parts = (
            (
                "--record-key-size",
                20,
                "--num-headers",
                2,
                "--record-header-key-size",
                5,
                "--record-header-size",
                10,
            )
            if acks == "all"
            else ()
        )
        result = ctx.tool(
            "kafka-e2e-latency",
            "--topic",
            topic,
            "--num-records",
            100,
            "--producer-acks",
            acks,
            "--record-size",
            100,
            *parts,
        )
        latency = float(expect_match(r"^Avg latency: ([\d.]+) ms$", result.out, result).group(1))
        expect_match(r"^Percentiles: 50th = \d+, 99th = \d+, 99.9th = \d+$", result.out, result)
        # The limit allows for a busy machine, but detects a record or fetch that completes only
        # after a timeout.
        expect(latency < 500, f"{latency} ms on average", result)


@pytest.mark.ci
def test_verifiable(ctx):
    """verifiable-producer and -consumer: all acknowledged records are consumed."""
    topic, group = ctx.topic(partitions=2), ctx.unique("verify")
    result = ctx.tool(
        "kafka-verifiable-producer",
        "--topic",
        topic,
        "--max-messages",
        500,
        "--acks",
        "-1",
        "--value-prefix",
        7,
    )
    produced = events(result)
    expect_eq(len(named(produced, "startup_complete")), 1, "startup", result)
    sent = named(produced, "producer_send_success")
    expect_eq(len(sent), 500, "successes", result)
    expect_eq(
        sorted(event["value"] for event in sent),
        sorted(f"7.{n}" for n in range(500)),
        "values",
        result,
    )
    (summary,) = named(produced, "tool_data")
    expect_eq((summary["sent"], summary["acked"]), (500, 500), "sent and acked", result)

    result = ctx.tool(
        "kafka-verifiable-consumer",
        "--topic",
        topic,
        "--group-id",
        group,
        "--max-messages",
        500,
        "--reset-policy",
        "earliest",
        "--verbose",
        "--close-timeout",
        20000,
    )
    consumed = events(result)
    records = named(consumed, "record_data")
    key = ("value", "partition", "offset")
    expect_eq(
        sorted(tuple(event[k] for k in key) for event in records),
        sorted(tuple(event[k] for k in key) for event in sent),
        "records",
        result,
    )
    (assigned,) = named(consumed, "partitions_assigned")
    expect_eq(sorted(p["partition"] for p in assigned["partitions"]), [0, 1], "assignment", result)
    commits = named(consumed, "offsets_committed")
    expect(commits and all(event["success"] for event in commits), "every commit succeeds", result)
    last = {p["partition"]: p["offset"] for event in commits for p in event["offsets"]}
    expect_eq(sum(last.values()), 500, "committed offsets", result)
    expect_eq(len(named(consumed, "shutdown_complete")), 1, "shutdown", result)
    row = ctx.tool("kafka-consumer-groups", "--describe", "--group", group).out
    assert f"{group}" in row


def said(process):
    """Returns the events that a running tool has printed, without an incomplete last line."""
    return [
        json.loads(line)
        for line in process.out.splitlines()
        if line.startswith("{") and line.endswith("}")
    ]


def owned(process):
    """Returns the current partitions of the member. With the cooperative assignor they change one
    by one.
    """
    now = set()
    for event in said(process):
        if event["name"] == "partitions_assigned":
            now |= {part["partition"] for part in event["partitions"]}
        elif event["name"] == "partitions_revoked":
            now -= {part["partition"] for part in event["partitions"]}
    return now


def consumed(*members):
    spans = [
        part
        for process in members
        for event in named(said(process), "records_consumed")
        for part in event["partitions"]
    ]
    return sorted(
        (span["partition"], offset)
        for span in spans
        for offset in range(span["minOffset"], span["maxOffset"] + 1)
    )


def test_verifiable_group(ctx):
    """verifiable-consumer: after one of two members is killed, the other gets all partitions."""
    topic, group = ctx.topic(partitions=4), ctx.unique("verify")

    def member():
        return ctx.tool_start(
            "kafka-verifiable-consumer",
            "--topic",
            topic,
            "--group-id",
            group,
            "--session-timeout",
            6000,
            "--assignment-strategy",
            "org.apache.kafka.clients.consumer.CooperativeStickyAssignor",
        )

    def produced(count):
        result = ctx.tool("kafka-verifiable-producer", "--topic", topic, "--max-messages", count)
        return named(events(result), "tool_data")[0]["acked"]

    first = member()
    eventually(lambda: len(owned(first)) == 4, "the first has all", timeout_s=40)
    second = member()
    eventually(
        lambda: (
            (len(owned(first)), len(owned(second))) == (2, 2) and not owned(first) & owned(second)
        ),
        "two each",
        timeout_s=40,
    )
    total = produced(300)
    eventually(
        lambda: len(consumed(first, second)) == total, "all is consumed by the two", timeout_s=30
    )
    eventually(lambda: lag(ctx, group) == 0, "all is committed")
    second.process.kill()
    eventually(lambda: len(owned(first)) == 4, "the first has all again", timeout_s=30)
    total += produced(200)
    eventually(lambda: len(consumed(first, second)) == total, "all is consumed", timeout_s=30)
    assert len(set(consumed(first, second))) == total, "each record once"
    ended = first.stop()
    expect_eq(len(named(events(ended), "shutdown_complete")), 1, "shutdown", ended)
    left = ctx.tool("kafka-consumer-groups", "--describe", "--group", group, "--state")
    expect_match(rf"^{group} .* Empty +0$", left.out, left)


def test_replica_verification(ctx):
    """replica-verification: all replicas equal the leader."""
    topic = ctx.topic(partitions=2)
    for codec in ("none", "zstd"):
        ctx.produce(
            topic,
            [f"{codec} {n}" for n in range(300)],
            "--compression-codec",
            codec,
            "--batch-size",
            500,
        )
    verifier = ctx.tool_start(
        "kafka-replica-verification",
        "--broker-list",
        ctx.broker.bootstrap,
        "--topics-include",
        topic,
        "--time",
        -2,
        "--report-interval-ms",
        500,
    )

    def caught_up():
        return re.search(
            rf": max lag is 0 for partition {topic}-\d at offset [1-9]\d* among 2 partitions$",
            verifier.out,
            re.MULTILINE,
        )

    eventually(caught_up, "a report without lag", timeout_s=30)
    result = verifier.stop()
    expect_not_in("doesn't match", result.out, result)
