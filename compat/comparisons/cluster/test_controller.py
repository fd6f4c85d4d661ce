"""Brokers of Apache Kafka with an Ottla controller, in a combined node and in a dedicated one."""

import re

import pytest

from compat.lib.cluster.base import COMBINED
from compat.lib.cluster.mixed import MixedCluster
from compat.lib.harness import eventually, expect_eq, expect_in, expect_match
from compat.lib.jvm import table
from compat.lib.replicas import BROKERS, expect_same_bytes, replicated, send, states, wait_in_sync

JAVA, OTTLA = 2, 3


def observers(ctx, broker):
    """Returns the ids of the observers in the order of the tool, with their lag."""
    result = ctx.tool("kafka-metadata-quorum", "describe", "--replication", broker=broker)
    return {
        int(row["NodeId"]): int(row["Lag"])
        for row in table(result.out, "NodeId")
        if row["Status"] == "Observer"
    }


def snapshots(node):
    """Snapshots of the metadata log, without the bootstrap snapshot that formatting creates."""
    files = (node.data_dir / "__cluster_metadata-0").glob("*.checkpoint")
    return [file for file in files if not file.name.startswith("0" * 20)]


@pytest.mark.timeout(3600)
def test_joined(ctx):
    """Brokers of both kinds join an Ottla node, and each of the three is killed in turn."""
    cluster = MixedCluster(ctx, kind=ctx.suite.kind, role=COMBINED)
    first, java, ottla = (
        cluster.brokers[0],
        cluster.broker("kafka", JAVA),
        cluster.broker(ctx.suite.kind, OTTLA),
    )
    cluster.wait_for_broker_count(len(BROKERS))
    topic, sent = replicated(ctx, java), []
    wait_in_sync(ctx, topic, first)
    send(ctx, topic, java, sent)
    status = ctx.tool("kafka-metadata-quorum", "describe", "--status", broker=java)
    expect_match(r"^LeaderId: +1$", status.out, status)
    eventually(
        lambda: sorted(observers(ctx, java)) == [JAVA, OTTLA], "observers of the metadata log"
    )
    eventually(lambda: max(observers(ctx, ottla).values()) < 10, "the observers have caught up")

    for victim in (java, ottla, first):
        others = [broker for broker in cluster.brokers if broker is not victim]
        victim.kill9()
        if (
            victim is not first
        ):  # This node has the only controller, so no leader is elected without it.
            wait_in_sync(ctx, topic, others[0], [broker.id for broker in others])
            send(ctx, topic, others[0], sent)
        victim.start()
        wait_in_sync(ctx, topic, others[1])
        send(ctx, topic, victim, sent)
        group = f"group-{victim.id}"
        assert sorted(ctx.consume(topic, len(sent), "--group", group, broker=victim)) == sorted(
            sent
        ), f"read through broker {victim.id}"
        described = ctx.tool(
            "kafka-consumer-groups", "--describe", "--group", group, broker=others[0]
        )
        expect_eq(
            sum(int(row["CURRENT-OFFSET"]) for row in table(described.out, "GROUP")),
            len(sent),
            "committed offsets",
            described,
        )

    wait_in_sync(ctx, topic, java)
    expect_same_bytes(cluster.brokers, topic)
    assert java.running(), "the Apache Kafka broker has exited"
    java.stop()
    eventually(
        lambda: all(
            leader in ("1", "3") and isr == [1, 3] for leader, isr in states(ctx, topic, first)
        ),
        "the partitions of the stopped broker have other leaders",
    )


@pytest.mark.timeout(2700)
def test_alone(ctx):
    """Two brokers of Apache Kafka with a dedicated Ottla controller."""
    # Small enough that nodes that join later start with a snapshot.
    cluster = MixedCluster(
        ctx,
        kind=ctx.suite.kind,
        settings={"metadata.log.max.record.bytes.between.snapshots": "2000"},
    )
    controller, one = cluster.controllers[0], cluster.broker("kafka", 1)
    topic, lines = ctx.unique("t"), [f"line {number}" for number in range(200)]
    ctx.tool("kafka-topics", "--create", "--topic", topic, "--partitions", 20, broker=one)
    eventually(lambda: snapshots(controller), "a snapshot")
    two = cluster.broker("kafka", 2)
    cluster.wait_for_broker_count(2)
    assert snapshots(two), "the second broker began with the snapshot"

    ctx.produce(topic, lines, broker=two)
    assert sorted(ctx.consume(topic, len(lines), broker=one)) == sorted(lines), (
        "read by a first group"
    )
    controller.kill9()
    assert sorted(ctx.consume(topic, len(lines), broker=two)) == sorted(lines), (
        "while there is no controller"
    )
    controller.start()
    after = ctx.unique("after")
    ctx.tool(
        "kafka-topics", "--create", "--topic", after, "--replica-assignment", "2:1", broker=one
    )
    eventually(lambda: states(ctx, after, two) == [("2", [1, 2])], "the replicas are in sync")
    ctx.produce(after, lines, "--producer-property", "acks=all", broker=one)

    # Requests that administrators can send to the controller directly.
    direct = cluster.controller_options(controller)
    result = ctx.tool("kafka-metadata-quorum", *direct, "describe", "--status")
    expect_match(r"^LeaderId: +101$", result.out, result)
    expect_match(r'^CurrentObservers: .*"id": 1.*"id": 2', result.out, result)
    result = ctx.tool("kafka-features", *direct, "describe")
    expect_in("metadata.version", result.out, result)
    result = ctx.tool("kafka-cluster", "cluster-id", *direct)
    expect_in(cluster.id, result.out, result)
    ctx.tool(
        "kafka-configs",
        *direct,
        "--alter",
        "--entity-type",
        "brokers",
        "--entity-name",
        2,
        "--add-config",
        "log.cleaner.threads=2",
    )
    describe = ("kafka-configs", "--describe", "--entity-type", "brokers", "--entity-name", 2)
    eventually(
        lambda: "log.cleaner.threads=2" in ctx.tool(*describe, broker=two).out,
        "broker 2 has log.cleaner.threads=2",
    )

    one.stop()
    ctx.tool("kafka-cluster", "unregister", "--id", 1, broker=two)
    eventually(
        lambda: states(ctx, after, two) == [("2", [2])], "the unregistered broker has left the ISR"
    )
    fenced = ctx.tool("kafka-broker-api-versions", broker=two)
    expect_eq(len(re.findall(r"\(id: \d+", fenced.out)), 1, "brokers", fenced)


@pytest.mark.timeout(1800)
def test_named(ctx):
    """With an Ottla controller in controller.quorum.voters."""
    cluster = MixedCluster(ctx, kind=ctx.suite.kind, is_static=True)
    java, ottla = cluster.broker("kafka", 1), cluster.broker(ctx.suite.kind, 2)
    cluster.wait_for_broker_count(2)
    topic, lines = ctx.unique("t"), [f"line {number}" for number in range(200)]
    ctx.tool(
        "kafka-topics",
        "--create",
        "--topic",
        topic,
        "--replica-assignment",
        "1:2,2:1",
        "--config",
        "min.insync.replicas=2",
        broker=ottla,
    )
    eventually(
        lambda: states(ctx, topic, java) == [("1", [1, 2]), ("2", [1, 2])],
        "the replicas are in sync",
    )
    ctx.produce(topic, lines, "--producer-property", "acks=all", broker=java)
    assert sorted(ctx.consume(topic, len(lines), broker=ottla)) == sorted(lines), "read"
    assert sorted(observers(ctx, java)) == [1, 2], "observers of the metadata log"
