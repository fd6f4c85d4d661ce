"""Replicas with damaged batches."""

import pytest

from compat.lib.cluster.production import ProductionCluster
from compat.lib.cluster.requests import TransactionalProducer, stays
from compat.lib.harness import eventually
from compat.lib.text_batches import numbered


def damage(cluster, node_id, offset):
    """Damages a batch of the topic `t`, which the broker does not notice when it starts, and makes
    the broker its leader.
    """
    replicas = cluster.state("t").replicas
    cluster[node_id].stop()
    cluster[node_id].flip_bit("t", offset)
    cluster[node_id].start()
    cluster.move("t", sorted(replicas, key=lambda replica: replica != node_id))


@pytest.mark.ci
def test_reassignment(ctx):
    """A reassignment does not delete the only intact copy of a batch."""
    cluster = ProductionCluster(ctx, 3)
    cluster.create("t", [1, 2])
    cluster.write("t", *numbered(5))
    damage(cluster, 1, offset=2)
    cluster.reassign("t", [3, 1])
    eventually(lambda: cluster[3].replica_dir("t"), "the new replica exists")
    stays(
        lambda: 3 not in cluster.state("t").isr or "v2" in cluster[3].stored("t"),
        "the new replica is only in sync if it has all records",
        5,
    )
    assert any("v2" in broker.stored("t") for broker in cluster.brokers), (
        "no replica has the acknowledged record"
    )


@pytest.mark.slow
def test_abort_marker(ctx):
    """A damaged abort marker does not make aborted records visible on a new replica."""
    cluster = ProductionCluster(ctx, 3)
    cluster.create("t", [1, 2])
    producer = TransactionalProducer(cluster)
    for value, commit in (("aborted", False), ("committed", True)):
        producer.write("t", value)
        producer.end(commit)
    cluster.expect_values("t", ["committed"])
    damage(cluster, 1, offset=1)
    cluster.reassign("t", [3, 1])
    eventually(lambda: cluster[3].replica_dir("t"), "the new replica exists")
    stays(
        lambda: "aborted" not in cluster[3].read("t")[0],
        "the new replica hides the aborted record",
        5,
    )


def test_eligible_replica(ctx):
    """An eligible replica keeps the records after a damaged batch."""
    cluster = ProductionCluster(ctx, 2)
    cluster.create("t", [1, 2], min_insync_replicas=2)
    cluster.write("t", *numbered(20))
    damage(cluster, 2, offset=1)
    cluster[2].read("t")
    cluster[1].pause()
    cluster[2].restart()
    cluster.wait_for("t", leader=2)
    cluster[1].kill9()
    cluster[1].start()
    cluster.wait_for("t", isr=[1, 2])
    assert [
        value
        for value in numbered(20)
        if all(value not in broker.stored("t") for broker in cluster.brokers)
    ] == [], "lost records"
