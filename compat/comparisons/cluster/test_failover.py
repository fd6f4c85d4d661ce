"""Ottla's controllers detect that a process has ended without waiting for a timeout. The timeouts
are longer than these checks.
"""

import pytest

from compat.lib.cluster.base import COMBINED
from compat.lib.cluster.mixed import MixedCluster
from compat.lib.replicas import replicated, send, wait_in_sync

pytestmark = [pytest.mark.ottla, pytest.mark.timeout(900)]

# Longer than the time limit of a check.
NEVER_MS = 3_600_000
SETTINGS = {"broker.session.timeout.ms": NEVER_MS, "controller.quorum.fetch.timeout.ms": NEVER_MS}


def test_brokers(ctx):
    """A killed broker of either kind leaves its ISRs before its session expires, also if it has a
    single replica.
    """
    cluster = MixedCluster(ctx, kind="ottla", role=COMBINED, settings=SETTINGS)
    first, java, ottla = cluster.brokers[0], cluster.broker("kafka", 2), cluster.broker("ottla", 3)
    cluster.wait_for_broker_count(3)
    topic, sent = replicated(ctx, first), []
    # Broker 3 stays the leader of this partition, so it is not fenced.
    ctx.tool(
        "kafka-topics",
        "--create",
        "--topic",
        ctx.unique("single"),
        "--replica-assignment",
        "3",
        broker=first,
    )
    wait_in_sync(ctx, topic, first)
    for victim in (java, ottla):
        victim.kill9()
        others = [broker.id for broker in cluster.brokers if broker is not victim]
        wait_in_sync(ctx, topic, first, others)
        send(ctx, topic, first, sent)
        victim.start()
        wait_in_sync(ctx, topic, first)
    assert sorted(ctx.consume(topic, len(sent), broker=ottla)) == sorted(sent), "records"


def test_controllers(ctx):
    """A killed controller is replaced before the fetch timeout of the others."""
    cluster = MixedCluster(ctx, controllers=3, kind="ottla", role=COMBINED, settings=SETTINGS)
    cluster.wait_for_broker_count(3)
    topic, sent = replicated(ctx, cluster.brokers[0]), []
    for _ in range(3):
        wait_in_sync(ctx, topic, cluster.brokers[0])
        victim = active(ctx, cluster)
        others = [node for node in cluster.brokers if node is not victim]
        victim.kill9()
        # The killed node was a broker, too. The new controller fences it.
        wait_in_sync(ctx, topic, others[0], [node.id for node in others])
        send(ctx, topic, others[0], sent)
        victim.start()
    assert sorted(ctx.consume(topic, len(sent), broker=victim)) == sorted(sent), "records"


def active(ctx, cluster):
    """Returns the node with the active controller."""
    status = ctx.tool(
        "kafka-metadata-quorum", "describe", "--status", broker=cluster.brokers[0]
    ).out
    leader_id = next(
        line.split()[-1] for line in status.splitlines() if line.startswith("LeaderId")
    )
    return next(node for node in cluster.brokers if node.id == int(leader_id))
