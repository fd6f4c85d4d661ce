"""Partitions with three replicas on two brokers of Apache Kafka and one of Ottla. Each broker
leads, follows, is killed and restarted.
"""
# The functions that loops define are called in the same iteration.
# ruff: noqa: B023

import pytest

from compat.lib.cluster.mixed import MixedCluster
from compat.lib.harness import eventually, expect_eq
from compat.lib.replicas import BROKERS, expect_same_bytes, replicated, send, states, wait_in_sync

OTTLA = 2


def start(ctx):
    cluster = MixedCluster(ctx)
    for node_id in BROKERS:
        cluster.broker(ctx.suite.kind if node_id == OTTLA else "kafka", node_id)
    cluster.wait_for_broker_count(len(BROKERS))
    return {node.id: node for node in cluster.brokers}, replicated(ctx, cluster.brokers[0])


@pytest.mark.timeout(3600)
def test_killed_in_turn(ctx):
    """Three replicas on brokers of both kinds, each killed in turn."""
    brokers, topic = start(ctx)
    ottla = brokers[OTTLA]
    wait_in_sync(ctx, topic, ottla)
    sent = []
    send(ctx, topic, brokers[1], sent)
    for victim in (ottla, brokers[1], brokers[3]):
        others = [broker for broker in brokers.values() if broker is not victim]
        victim.kill9()
        wait_in_sync(ctx, topic, others[0], [broker.id for broker in others])
        send(ctx, topic, others[0], sent)
        victim.start()
        wait_in_sync(ctx, topic, others[1])
        send(ctx, topic, victim, sent)
        assert sorted(ctx.consume(topic, len(sent), broker=victim)) == sorted(sent), (
            f"read through broker {victim.id}"
        )
    wait_in_sync(ctx, topic, ottla)

    result = ctx.tool(
        "kafka-leader-election",
        "--election-type",
        "preferred",
        "--all-topic-partitions",
        broker=ottla,
    )
    eventually(
        lambda: [leader for leader, _ in states(ctx, topic, ottla)] == ["1", "2", "3"],
        "preferred leaders",
        timeout_s=30,
    )
    send(ctx, topic, ottla, sent)
    expect_eq(
        sorted(ctx.consume(topic, len(sent), broker=ottla)), sorted(sent), "at the end", result
    )
    expect_same_bytes(brokers.values(), topic)


@pytest.mark.timeout(2700)
def test_reassigned(ctx):
    """Replicas move from a broker of Apache Kafka to Ottla and back."""
    brokers, _ = start(ctx)
    topic = ctx.unique("moving")
    ctx.tool(
        "kafka-topics", "--create", "--topic", topic, "--replica-assignment", "1", broker=brokers[1]
    )
    sent = []
    send(ctx, topic, brokers[1], sent)
    plan = ctx.work_dir / "plan.json"
    for to in (OTTLA, 3):
        plan.write_text(
            f'{{"version":1,"partitions":[{{"topic":"{topic}","partition":0,"replicas":[{to}]}}]}}'
        )
        ctx.tool(
            "kafka-reassign-partitions",
            "--execute",
            "--reassignment-json-file",
            plan,
            broker=brokers[1],
        )
        eventually(
            lambda: states(ctx, topic, brokers[1]) == [(str(to), [to])],
            f"broker {to} has it alone",
            timeout_s=60,
        )
        send(ctx, topic, brokers[OTTLA], sent)
        assert sorted(ctx.consume(topic, len(sent), broker=brokers[OTTLA])) == sorted(sent), (
            f"on broker {to}"
        )
