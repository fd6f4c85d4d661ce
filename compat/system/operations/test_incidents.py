"""Incidents that operators of other systems have reported: power failures, full disks and
misleading monitoring.
"""

import shutil
import urllib.request
from contextlib import ExitStack

import pytest

from compat.lib import text_batches
from compat.lib.cluster.production import ProductionCluster
from compat.lib.cluster.requests import TransactionalProducer, ottla, succeeded
from compat.lib.disks import Disk
from compat.lib.harness import eventually
from compat.lib.ports import free_ports
from compat.lib.text_batches import numbered

METADATA = "__cluster_metadata"


def lose_batch(node, topic, index):
    """Replaces a batch of the first segment with zeros, like a power failure that has not written
    its page.
    """
    segment = min(node.segments(topic))
    data = segment.read_bytes()
    batch = list(text_batches.decode(data))[index]
    segment.write_bytes(
        data[: batch.position] + bytes(batch.size) + data[batch.position + batch.size :]
    )


def with_two_eligible_replicas(cluster):
    """Stops both brokers cleanly. Broker 1 stays in the ELR of `t`, and broker 2 is its last
    leader.
    """
    cluster.create("t", [1, 2], min_insync_replicas=2)
    cluster.write("t", *numbered(5))
    cluster[1].stop()
    cluster.wait_for("t", isr=[2], elr=[1])
    cluster[2].stop()


def expect_no_loss_if_broker_1_starts_first(cluster):
    cluster[1].start()
    cluster.wait_for_metadata()
    cluster[2].start()
    cluster.wait_for("t", isr=[1, 2])
    cluster.expect_values("t", numbered(5))


@pytest.mark.ottla
def test_deleted_replica(ctx):
    """An eligible replica whose directory was deleted to free space is not elected."""
    cluster = ProductionCluster(ctx, 3)
    with_two_eligible_replicas(cluster)
    shutil.rmtree(cluster[1].replica_dir("t"))
    expect_no_loss_if_broker_1_starts_first(cluster)


@pytest.mark.ottla
@pytest.mark.slow
def test_intact_partition_waits(ctx):
    """A broker with a missing log also leaves the ELR of an intact partition, which waits for its
    other replica.
    """
    cluster = ProductionCluster(ctx, 3)
    cluster.create("intact", [1, 2], min_insync_replicas=2)
    cluster.write("intact", "v")
    with_two_eligible_replicas(cluster)
    shutil.rmtree(cluster[1].replica_dir("t"))
    cluster[1].start()
    cluster.wait_for("intact", via=cluster[1], leader=-1, elr=[2])
    cluster[2].start()
    cluster.wait_for("intact", isr=[1, 2])
    cluster.expect_values("intact", ["v"])


@pytest.mark.ottla
@pytest.mark.slow
def test_removed_disk(ctx):
    """An eligible replica whose disk was removed from log.dirs is not elected."""
    cluster = ProductionCluster(ctx, 2, log_dirs=2)
    removed = cluster[1].log_dirs[1]
    cluster[1].call(
        "AlterReplicaLogDirs",
        Dirs=[{"Path": str(removed), "Topics": [{"Name": "t", "Partitions": [0]}]}],
    )
    with_two_eligible_replicas(cluster)
    assert cluster[1].replica_dir("t").parent == removed, "log directory of the replica"
    cluster[1].log_dirs.remove(removed)
    expect_no_loss_if_broker_1_starts_first(cluster)


def test_hole_in_metadata_log(ctx):
    """A broker fetches the metadata that a power failure has lost in the middle of its log."""
    # `ottla check` runs outside the node, where its host name is unknown.
    cluster = ProductionCluster(ctx, 2, is_advertised=True)
    cluster.create("t", [1, 2])
    cluster.write("t", "v")
    cluster[2].kill9()
    lose_batch(cluster[2], METADATA, -3)
    if not ctx.peer:
        exit_code, report = ottla("check", cluster[2].properties_path)
        assert exit_code == 0, f"exit code after {report}"
    cluster[2].start()
    cluster.move("t", [2, 1])
    cluster.expect_values("t", ["v"])


def cut_power_with_holes(cluster, index):
    for node in cluster.nodes.values():
        node.kill9()
    for broker in cluster.brokers:
        lose_batch(broker, "t", index)
    cluster.launch()


@pytest.mark.ottla
@pytest.mark.ci
def test_holes_in_all_replicas(ctx):
    """A partition continues by itself after a power failure has damaged the same unsynced batch on
    all its replicas.
    """
    cluster = ProductionCluster(ctx, 2)
    cluster.create("t", [1, 2], min_insync_replicas=2)
    cluster.write("t", *numbered(20))
    cut_power_with_holes(cluster, 15)
    cluster.wait_for("t", isr=[1, 2])
    cluster.write("t", "new")
    cluster.expect_values("t", [*numbered(15), *numbered(20)[16:], "new"])


@pytest.mark.ottla
@pytest.mark.ci
def test_retry_of_batch_in_hole(ctx):
    """The retry of a batch that a power failure has lost is stored, although the producer snapshot
    of the next segment lists that batch.
    """
    # A checkpoint of the recovery point would show that the first segment was synced.
    cluster = ProductionCluster(ctx, 2, settings={"log.initial.task.delay.ms": 3_600_000})
    # The first segment has room for two batches.
    cluster.create("t", [1, 2], min_insync_replicas=2, internal_segment_bytes=180)
    batch = text_batches.encode(["retried"], (7, 0), 0)
    cluster.write("t", "first")
    cluster.append("t", batch)
    cluster.write("t", "last")
    assert [len(broker.segments("t")) for broker in cluster.brokers] == [2, 2]

    cut_power_with_holes(cluster, 1)
    cluster.wait_for("t", isr=[1, 2])
    cluster.expect_values("t", ["first", "last"])

    assert cluster.append("t", batch) == 3
    cluster.expect_values("t", ["first", "last", "retried"])


@pytest.mark.ottla
def test_holes_in_all_replicas_with_transactions(ctx):
    """The hole has replaced an abort marker. The partition continues, and the next marker does not
    commit the aborted record.
    """
    cluster = ProductionCluster(ctx, 2)
    cluster.create("t", [1, 2], min_insync_replicas=2)
    producer = TransactionalProducer(cluster)
    for value, commit in (("aborted", False), ("committed", True)):
        producer.write("t", value)
        producer.end(commit)
    cluster.expect_values("t", ["committed"])
    cut_power_with_holes(cluster, 1)
    cluster.wait_for("t", isr=[1, 2])
    cluster.write("t", "new")
    cluster.expect_values("t", ["committed", "new"])

    # The other replica takes the marker from the first one.
    cluster.move("t", [2, 1] if cluster.leader("t") is cluster[1] else [1, 2])
    cluster.expect_values("t", ["committed", "new"])


@pytest.mark.ottla
@pytest.mark.slow
def test_full_disks(ctx):
    """DeleteRecords frees space on all replicas after their disks have run full."""
    cluster = ProductionCluster(ctx, 2, start=False)
    with ExitStack() as stack:
        for broker in cluster.brokers:
            stack.enter_context(Disk(broker.log_dirs[0], size_mib=24))
            stack.callback(lambda broker=broker: broker.running() and broker.kill9())
        cluster.start()
        cluster.create("t", [1, 2], segment_bytes=1 << 20, min_insync_replicas=2)
        batch = text_batches.encode(["x" * 200_000])
        while not cluster.leader("t").produce("t", batch)["ErrorCode"]:
            pass
        eventually(lambda: len(cluster.state("t").isr) == 1, "a replica has left the ISR")

        def delete():
            topics = [{"Name": "t", "Partitions": [{"PartitionIndex": 0, "Offset": 30}]}]
            return succeeded(
                cluster.leader("t").call("DeleteRecords", Topics=topics, TimeoutMs=5000)["Topics"][
                    0
                ]["Partitions"][0]
            )

        eventually(delete, "the records are deleted")
        cluster.wait_for("t", isr=[1, 2])
        cluster.write("t", "after")


@pytest.mark.ci
@pytest.mark.ottla
@pytest.mark.slow
def test_negative_offset(ctx):
    """A committed offset of -1 causes no lag in the metrics."""
    (port,) = free_ports(1)
    cluster = ProductionCluster(ctx, 1, start=False)
    cluster[1].overrides["ottla.metrics.listeners"] = f"127.0.0.1:{port}"
    cluster.start()
    cluster.create("t", [1])
    cluster.write("t", *numbered(5))
    cluster.commit("reset", "t", -1)
    cluster.commit("reader", "t", 2)

    def metrics():
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics") as response:
            return response.read().decode()

    eventually(
        lambda: 'kafka_consumergroup_lag_sum{consumergroup="reader",topic="t"} 3' in metrics(),
        "the metrics have the lag",
    )
    assert 'kafka_consumergroup_lag_sum{consumergroup="reset"' not in metrics()


@pytest.mark.ottla
@pytest.mark.ci
def test_health_through_isolated_broker(ctx):
    """The health check names the cause if its broker is cut off from the controller."""
    cluster = ProductionCluster(ctx, 3, is_proxied=True)
    cluster.create("t", [1, 2, 3], min_insync_replicas=2)
    for link in cluster.links(3, 101):
        link.drop()
    cluster.wait_for("t", isr=[1, 2])
    exit_code, report = ottla("cluster", "health", "--can-stop", 2, "-b", cluster[3].bootstrap)
    assert exit_code, f"the check has passed with outdated metadata: {report}"
    assert "cannot reach" in report
    assert "lost their majority" not in report
    assert "does not respond" not in report
