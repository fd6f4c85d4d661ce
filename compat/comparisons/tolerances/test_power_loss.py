"""Tolerances that Apache Kafka shows after all replicas have crashed."""

import shutil

import pytest

from compat.comparisons.tolerances.kafka import kafka_cluster
from compat.lib import text_batches
from compat.lib.cluster.requests import first_partition, succeeded

pytestmark = pytest.mark.slow


def test_deleted_offsets_are_assigned_again(ctx, tmp_path):
    """The last leader has lost its last records and their deletion. It is elected, although the
    empty log of its follower ends later.
    """
    cluster = kafka_cluster(ctx, 2, 1, {"broker.session.timeout.ms": 20_000})
    cluster.start()
    leader, follower = cluster[1], cluster[2]
    cluster.create("t", [1, 2], min_insync_replicas=2)
    cluster.write("t", *text_batches.numbered(3))
    synced = shutil.copytree(leader.replica_dir("t"), tmp_path / "synced")

    cluster.write("t", "v3", "v4")
    topics = [{"Name": "t", "Partitions": [{"Offset": 5}]}]
    succeeded(first_partition(leader.call("DeleteRecords", Topics=topics, TimeoutMs=20_000)))
    follower.kill9()
    cluster.wait_for("t", isr=[1])
    leader.kill9()

    directory = leader.replica_dir("t")
    shutil.rmtree(directory)
    shutil.copytree(synced, directory)
    (directory.parent / "log-start-offset-checkpoint").unlink(missing_ok=True)
    follower.start()
    leader.start()

    cluster.wait_for("t", leader=1, isr=[1, 2])
    assert cluster.append("t", text_batches.encode(["next"])) == 3
