"""Quorums of several controllers, all of Ottla or with one of Apache Kafka. Each is killed in turn
while topics are created and records written.
"""

import re

import pytest

from compat.lib.cluster.base import FIRST_CONTROLLER
from compat.lib.cluster.mixed import MixedCluster
from compat.lib.harness import eventually, expect, expect_eq
from compat.lib.jvm import table
from compat.lib.replicas import states

VOTERS = [FIRST_CONTROLLER + index for index in range(3)]
PER_ROUND = 200


def leader(ctx, broker):
    """Id and epoch of the active controller, requested through any broker."""
    status = ctx.tool("kafka-metadata-quorum", "describe", "--status", broker=broker)
    fields = dict(re.findall(r"^(\w+): +(.*)$", status.out, re.MULTILINE))
    return int(fields["LeaderId"]), int(fields["LeaderEpoch"])


def lags(ctx, broker):
    """Returns the lag of each replica of the metadata log, and whether it is a voter."""
    result = ctx.tool("kafka-metadata-quorum", "describe", "--replication", broker=broker)
    return {
        int(row["NodeId"]): (row["Status"], int(row["Lag"])) for row in table(result.out, "NodeId")
    }


def wait_for_voters(ctx, broker):
    def have_caught_up():
        rows = lags(ctx, broker)
        return sorted(rows)[-3:] == VOTERS and all(
            rows[voter][0] != "Observer" and rows[voter][1] < 10 for voter in VOTERS
        )

    eventually(have_caught_up, "all voters have the log", timeout_s=60)


def metadata(node):
    files = sorted((node.data_dir / "__cluster_metadata-0").glob("*.log"))
    return b"".join(file.read_bytes() for file in files)


def expect_same_metadata(nodes, last_topic):
    """Compares the metadata logs up to the end of the shortest one, because they are still being
    written.
    """
    logs = [metadata(node) for node in nodes]
    shared = min(map(len, logs))
    expect(
        len({log[:shared] for log in logs}) == 1,
        f"the metadata logs differ: {[len(log) for log in logs]} bytes",
    )
    expect(last_topic.encode() in logs[0][:shared], "the last topic is in all of them")


def outlives_each(ctx, kinds):
    cluster = MixedCluster(ctx, controllers=kinds)
    one, two = cluster.broker(ctx.suite.kind, 1), cluster.broker("kafka", 2)
    cluster.wait_for_broker_count(2)
    wait_for_voters(ctx, one)
    topic, sent, made = ctx.unique("t"), [], []
    ctx.tool(
        "kafka-topics",
        "--create",
        "--topic",
        topic,
        "--replica-assignment",
        "1:2,2:1",
        "--config",
        "min.insync.replicas=2",
        broker=one,
    )

    def work(broker):
        lines = [f"line {number}" for number in range(len(sent), len(sent) + PER_ROUND)]
        ctx.produce(topic, lines, "--producer-property", "acks=all", broker=broker)
        sent.extend(lines)
        made.append(ctx.unique("made"))
        ctx.tool(
            "kafka-topics",
            "--create",
            "--topic",
            made[-1],
            "--partitions",
            3,
            "--replication-factor",
            2,
            broker=broker,
        )

    work(one)
    epochs = [leader(ctx, one)[1]]
    left = set(VOTERS)
    while left:
        # Kill the current leader, which forces an election, unless that controller was already
        # killed in an earlier round.
        leading, _ = leader(ctx, two)
        victim = leading if leading in left else min(left)
        left.discard(victim)
        node = cluster.controllers[victim - FIRST_CONTROLLER]
        node.kill9()
        work(two)
        now, epoch = leader(ctx, one)
        expect(now != victim, f"{victim} is still the leader after it was killed")
        epochs.append(epoch)
        node.start()
        work(one)
        wait_for_voters(ctx, two)
    expect(epochs == sorted(epochs) and epochs[-1] > epochs[0], f"leader epochs {epochs}")

    eventually(
        lambda: [isr for _, isr in states(ctx, topic, one)] == [[1, 2], [1, 2]],
        "the replicas are in sync",
    )
    expect_eq(
        sorted(ctx.consume(topic, len(sent), broker=two)),
        sorted(sent),
        "everything that was acknowledged",
    )
    listed = ctx.tool("kafka-topics", "--list", broker=one).out.split()
    expect_eq(sorted(set(made) - set(listed)), [], "created topics that are missing")
    exited = [node.id for node in (*cluster.brokers, *cluster.controllers) if not node.running()]
    expect_eq(exited, [], "nodes that have exited")
    for node in (*cluster.brokers, *cluster.controllers):
        node.stop()
    expect_same_metadata([*cluster.controllers, *cluster.brokers], made[-1])


@pytest.mark.ci
@pytest.mark.timeout(3600)
def test_of_ottla(ctx):
    """Three Ottla controllers, each killed in turn."""
    outlives_each(ctx, [ctx.suite.kind] * 3)


@pytest.mark.timeout(3600)
def test_mixed(ctx):
    """Two Ottla controllers and one of Apache Kafka, each killed in turn."""
    outlives_each(ctx, [ctx.suite.kind, ctx.suite.kind, "kafka"])


@pytest.mark.timeout(1800)
def test_wrote_alone(ctx):
    """Uncommitted records of an isolated controller are truncated."""
    cluster = MixedCluster(ctx, controllers=[ctx.suite.kind] * 3)
    broker = cluster.broker(ctx.suite.kind, 1)
    cluster.wait_for_broker_count(1)
    wait_for_voters(ctx, broker)
    alone = cluster.controllers[leader(ctx, broker)[0] - FIRST_CONTROLLER]
    others = [node for node in cluster.controllers if node is not alone]
    for node in others:
        node.kill9()
    size = len(metadata(alone))
    # The leader appends a no-op record every half second, until it detects that it has lost its
    # followers.
    eventually(
        lambda: len(metadata(alone)) > size,
        "the isolated leader appends a record",
        timeout_s=3,
        patience=1,
    )
    alone.kill9()
    for node in others:
        node.start()
    topic = ctx.unique("t")
    ctx.tool(
        "kafka-topics",
        "--create",
        "--topic",
        topic,
        "--partitions",
        1,
        "--replication-factor",
        1,
        broker=broker,
    )
    alone.start()
    wait_for_voters(ctx, broker)
    assert "truncated uncommitted metadata" in alone.log_text(), (
        "the isolated leader did not truncate its log"
    )
    for node in (broker, *cluster.controllers):
        node.stop()
    expect_same_metadata([*cluster.controllers, broker], topic)
