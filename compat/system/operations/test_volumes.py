"""Volumes that were cloned, replaced or cleaned up, and missing files on one node."""
# The functions that loops define are called in the same iteration.
# ruff: noqa: B023

import re
import shutil

import pytest

from compat.lib import text_batches
from compat.lib.cluster.base import BROKER
from compat.lib.cluster.production import ProductionCluster
from compat.lib.cluster.requests import stays, succeeded
from compat.lib.harness import eventually

METADATA_LOG = "__cluster_metadata-0"


def test_missing_topic_id(ctx):
    """A broker without the partition.metadata of a replica starts before the other eligible
    replica.
    """
    cluster = ProductionCluster(ctx, 2)
    cluster.create("t", [1, 2], min_insync_replicas=2)
    cluster.create("other", [1])
    for topic in ("t", "other"):
        cluster.write(topic, "v")
    cluster[1].stop()
    cluster.wait_for("t", via=cluster[2], isr=[2], elr=[1])
    cluster[2].stop()
    if ctx.suite.kind == "kafka":
        # After a clean shutdown, Apache Kafka would elect the empty replica.
        (cluster[1].data_dir / ".kafka_cleanshutdown").unlink()
    (cluster[1].replica_dir("t") / "partition.metadata").unlink()
    cluster[1].start()
    cluster.expect_values("other", ["v"])
    cluster[2].start()
    cluster.wait_for("t", isr=[1, 2])
    cluster.expect_values("t", ["v"])


@pytest.mark.ottla
def test_missing_topic_id_of_last_leader(ctx):
    """The last leader keeps a log without partition.metadata after a crash of all replicas."""
    cluster = ProductionCluster(ctx, 3)
    cluster.create("t", [1, 2], min_insync_replicas=2)
    cluster.write("t", "v")
    cluster[2].stop()
    cluster.wait_for("t", isr=[1], elr=[2])
    cluster[1].stop()
    (cluster[2].data_dir / ".kafka_cleanshutdown").unlink()
    path = cluster[1].replica_dir("t") / "partition.metadata"
    content = path.read_text()
    path.unlink()
    cluster[1].launch()
    eventually(lambda: not cluster[1].running(), "broker 1 refuses to start")
    path.write_text(content)
    cluster[2].start()
    cluster[1].start()
    cluster.expect_values("t", ["v"])


@pytest.mark.ottla
@pytest.mark.slow
def test_disks_without_directory_ids(ctx):
    """Before metadata.version 3.7-IV2, a broker with a failed second disk continues to serve the
    first one.
    """
    cluster = ProductionCluster(ctx, 1, settings={"log.dir.failure.timeout.ms": 2000}, start=False)
    cluster.start("--release-version", "3.6-IV2")
    node = cluster.add(BROKER, 2, log_dirs=2).format("--release-version", "3.6-IV2").start()
    cluster.wait_for_brokers([1, 2])
    cluster.create("t", [2, 1], [2, 1], segment_ms=1)
    partition = next(
        index for index in (0, 1) if node.partition_dir("t", index).parent == node.log_dirs[1]
    )
    cluster.write("t", "v", partition=partition)
    node.log_dirs[1].rename(node.work_dir / "failed")
    node.log_dirs[1].touch()
    # The next segment cannot be created.
    eventually(
        lambda: node.produce("t", text_batches.encode(["w"]), partition)["ErrorCode"],
        "the disk fails",
    )
    stays(node.running, "the broker runs", 5)
    cluster.wait_for("t", 1 - partition, leader=2)
    cluster.write("t", "intact", partition=1 - partition)
    node.kill9()
    cluster.wait_for("t", partition, leader=1)


@pytest.mark.slow
def test_deleted_segments(ctx):
    """A broker and a controller recover after their metadata segments and quorum-state were
    deleted.
    """
    cluster = ProductionCluster(
        ctx, 1, 3, settings={"metadata.log.max.record.bytes.between.snapshots": 2000}
    )
    cluster.create("t", [1])
    cluster.write("t", "v")
    for node in (cluster[1], cluster.active_controller()):
        directory = node.data_dir / METADATA_LOG
        eventually(
            lambda: cluster.wait_for_metadata() or list(directory.glob("*.checkpoint")),
            f"node {node.id} writes a snapshot",
            30,
        )
        cluster.wait_for_metadata()
        node.stop()
        for path in (*directory.glob("*.log"), directory / "quorum-state"):
            path.unlink()
        node.start()
    end = cluster.quorum()["HighWatermark"]
    eventually(
        lambda: all(voter["LogEndOffset"] >= end for voter in cluster.quorum()["CurrentVoters"]),
        "all voters have caught up",
        30,
    )
    cluster.wait_for_metadata()
    cluster.expect_values("t", ["v"])


@pytest.mark.slow
def test_cloned_volume(ctx):
    """The id of a removed broker is used again in another rack, with a clone of another volume and
    its leftovers.
    """
    cluster = ProductionCluster(ctx, 2, settings={"broker.rack": "a"})
    cluster.create("t", [1, 2])
    cluster.create("not-copied", [1])
    cluster.write("t", "before")
    cluster[2].stop()
    succeeded(cluster.any.call("UnregisterBroker", BrokerId=2))
    node = cluster.add(BROKER, 2)
    cluster[1].pause()
    shutil.copytree(cluster[1].data_dir, node.work_dir / "volume")
    cluster[1].resume()
    node.data_dir.symlink_to("volume")
    meta = node.data_dir / "meta.properties"
    meta.write_text(
        re.sub("directory.id=.*\n", "", meta.read_text()).replace("node.id=1", "node.id=2")
    )
    for name in (
        "meta.properties.tmp",
        "replication-offset-checkpoint.tmp",
        "t-0/.nfs0000000000a1",
        "t-0/00000000000000000000.log.bak",
        f"{METADATA_LOG}/quorum-state.tmp",
        f"{METADATA_LOG}/00000000000000000009-0000000001123456.checkpoint.part",
    ):
        (node.data_dir / name).write_text("leftover")
    cluster.write("t", "after")
    node.overrides["broker.rack"] = "b"
    node.start()
    cluster.move("t", [2, 1])
    cluster.expect_values("t", ["before", "after"])
    assert node.replica_dir("not-copied") is None, "directory of a replica of broker 1"
    assert {
        broker["NodeId"]: broker["Rack"] for broker in node.call("Metadata", Topics=[])["Brokers"]
    } == {1: "a", 2: "b"}, "racks"


@pytest.mark.slow
def test_lost_metadata_volume(ctx):
    """A combined node loses its separate metadata volume, keeps its partitions and joins the quorum
    automatically.
    """
    cluster = ProductionCluster(
        ctx,
        3,
        0,
        settings={"controller.quorum.auto.join.enable": "true"},
        is_dynamic=True,
        start=False,
    )
    for node in cluster.brokers:
        node.overrides["metadata.log.dir"] = node.work_dir / "metadata"
    cluster.start()
    node = cluster.active_controller()
    cluster.create("t", [node.id])
    cluster.write("t", "v")

    def directory_ids():
        return [
            voter["ReplicaDirectoryId"]
            for voter in cluster.quorum()["CurrentVoters"]
            if voter["ReplicaId"] == node.id
        ]

    before = directory_ids()
    node.stop()
    shutil.rmtree(node.work_dir / "metadata")
    node.format().start()
    eventually(
        lambda: directory_ids() not in ([], before),
        "the node is a voter with its new directory",
        30,
    )
    next(other for other in cluster.brokers if other is not node).stop()
    cluster.wait_for_metadata()
    cluster.expect_values("t", ["v"])
