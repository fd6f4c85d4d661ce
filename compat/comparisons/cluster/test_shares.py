"""Share groups in a cluster of Apache Kafka and Ottla. Partition leader, group coordinator and
share coordinator can each be either of them.
"""
# The functions that loops define are called in the same iteration.
# ruff: noqa: B023

import pytest

from compat.lib.cluster.mixed import MixedCluster
from compat.lib.harness import eventually
from compat.lib.jvm import table

LINES = [f"key-{number}\tline {number}" for number in range(100)]
VALUES = sorted(line.split("\t")[1] for line in LINES)


def lags(ctx, group, broker):
    result = ctx.tool(
        "kafka-share-groups", "--describe", "--offsets", "--group", group, broker=broker
    )
    return [row["LAG"] for row in table(result.out, "GROUP")]


@pytest.mark.timeout(1800)
def test_shared(ctx):
    """Share groups with a broker of each kind."""
    cluster = MixedCluster(ctx)
    java, ottla = cluster.broker("kafka", 1), cluster.broker(ctx.suite.kind, 2)
    cluster.wait_for_broker_count(2)
    topic = ctx.unique("t")
    ctx.tool(
        "kafka-topics", "--create", "--topic", topic, "--replica-assignment", "1,2,1,2", broker=java
    )
    ctx.produce(topic, LINES, "--property", "parse.key=true", broker=ottla)
    # The group's name determines the broker of its coordinator and of its share state, so try
    # several names.
    for through, other in ((java, ottla), (ottla, java)) * 2:
        group = ctx.unique("share")
        ctx.tool(
            "kafka-configs",
            "--alter",
            "--entity-type",
            "groups",
            "--entity-name",
            group,
            "--add-config",
            "share.auto.offset.reset=earliest",
            broker=other,
        )
        read = ctx.tool(
            "kafka-console-share-consumer",
            "--topic",
            topic,
            "--group",
            group,
            "--max-messages",
            len(LINES),
            "--timeout-ms",
            30_000,
            broker=through,
        )
        assert sorted(read.out.splitlines()) == VALUES, f"read through {through.kind}"
        eventually(
            lambda: lags(ctx, group, other) == ["0"] * 4,
            f"{other.kind} reports no lag",
            timeout_s=30,
        )
