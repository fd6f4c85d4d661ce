"""Brokers whose disks fail, are replaced, are restored, or are rearranged by hand."""
# The functions that loops define are called in the same iteration.
# ruff: noqa: B023

import shutil

import pytest

from compat.lib import text_batches
from compat.lib.cluster.production import ProductionCluster
from compat.lib.cluster.requests import TransactionalProducer, stays, succeeded
from compat.lib.harness import eventually, expect
from compat.lib.text_batches import numbered

pytestmark = pytest.mark.slow

PARTITIONS = range(4)


def with_records(ctx, **options):
    """Returns a cluster whose broker 1 leads the partitions of `t`. Both of its log directories
    have some of them.
    """
    cluster = ProductionCluster(ctx, 3, log_dirs=2, **options)
    cluster.create("t", *([1, 2] for _ in PARTITIONS))
    for partition in PARTITIONS:
        cluster.write("t", f"v{partition}", partition=partition)
    expect(
        all(on_disk(cluster[1], log_dir) for log_dir in cluster[1].log_dirs),
        "a log directory has no partition",
    )
    return cluster


def on_disk(broker, log_dir):
    return [partition for partition in PARTITIONS if (log_dir / f"t-{partition}").is_dir()]


def expect_broker_1_serves(cluster):
    for partition in PARTITIONS:
        cluster.move("t", [1, 2], partition)
        eventually(
            lambda: cluster[1].read("t", partition)[0][:1] == [f"v{partition}"],
            f"broker 1 serves partition {partition}",
        )


def fail(log_dir):
    """Replaces the directory with a file, so that the next checkpoint fails."""
    log_dir.rename(log_dir.with_suffix(".failed"))
    log_dir.touch()


def alter_log_dir(broker, topic, log_dir):
    """Returns the response for the partition."""
    directories = [{"Path": str(log_dir), "Topics": [{"Name": topic, "Partitions": [0]}]}]
    return broker.call("AlterReplicaLogDirs", Dirs=directories)["Results"][0]["Partitions"][0]


def other_log_dir(broker, topic):
    return next(
        log_dir for log_dir in broker.log_dirs if log_dir != broker.replica_dir(topic).parent
    )


def test_failed_disk(ctx):
    """The leaders of a failed disk move, and its replacement is filled again."""
    cluster = with_records(ctx, settings={"replica.high.watermark.checkpoint.interval.ms": 500})
    broker, log_dir = cluster[1], cluster[1].log_dirs[1]
    lost = on_disk(broker, log_dir)
    fail(log_dir)
    # The checkpoint of the new high watermark fails.
    broker.produce("t", text_batches.encode(["extra"]), lost[0])
    for partition in lost:
        cluster.wait_for("t", partition, leader=2, isr=[2], offline=[1])
    for partition in on_disk(broker, broker.log_dirs[0]):
        cluster.wait_for("t", partition, leader=1)
    cluster.create("new", [1], [1])
    cluster.write("new", "v", partition=1)
    broker.stop()
    log_dir.unlink()
    broker.format().start()
    expect_broker_1_serves(cluster)


def test_start_with_failed_disk(ctx):
    """A broker that starts with a failed disk does not create its partitions on another disk."""
    cluster = with_records(ctx)
    broker, log_dir = cluster[1], cluster[1].log_dirs[1]
    cluster.create("single", [1], [1])
    partition = next(
        index
        for index in range(2)
        if cluster.write("single", "v", partition=index) or (log_dir / f"single-{index}").is_dir()
    )
    broker.stop()
    fail(log_dir)
    broker.start()
    stays(
        lambda: not broker.replica_dir("single", partition),
        "the partition of the failed disk is not created",
        3,
    )
    cluster.wait_for("single", partition, leader=-1)
    broker.stop()
    log_dir.unlink()
    log_dir.with_suffix(".failed").rename(log_dir)
    broker.start()
    cluster.expect_values("single", ["v"], partition)
    expect_broker_1_serves(cluster)


def test_removed_dir(ctx):
    """The replicas of a directory that was removed from log.dirs are created on the remaining
    one.
    """
    cluster = with_records(ctx)
    cluster[1].stop()
    cluster[1].log_dirs.pop()
    cluster[1].start()
    expect_broker_1_serves(cluster)


def test_rearranged(ctx):
    """Partitions are moved between disks by hand, and the disks are mounted at other paths."""
    cluster = with_records(ctx)
    broker = cluster[1]
    broker.stop()
    first, second = broker.log_dirs
    for partition in on_disk(broker, second):
        (second / f"t-{partition}").rename(first / f"t-{partition}")
    broker.log_dirs = [
        first.rename(first.with_name("disk-a")),
        second.rename(second.with_name("disk-b")),
    ]
    broker.start()
    expect_broker_1_serves(cluster)
    # The controller must know the new directories, or it would take the partitions offline with
    # their old one.
    fail(broker.log_dirs[1])
    broker.restart()
    expect_broker_1_serves(cluster)


@pytest.mark.ci
def test_without_metadata_log(ctx):
    """A broker keeps its partitions if its metadata log is deleted, or if log.dirs is reordered."""
    cluster = with_records(ctx)
    broker = cluster[1]
    cluster.create("single", [1])
    cluster.write("single", "v")
    broker.stop()
    shutil.rmtree(broker.data_dir / "__cluster_metadata-0")
    broker.log_dirs.reverse()
    broker.start()
    cluster.expect_values("single", ["v"])
    expect_broker_1_serves(cluster)


def test_restored(ctx):
    """A broker that is restored from an old backup does not replace newer records."""
    cluster = ProductionCluster(ctx, 3)
    cluster.create("t", [1, 2], min_insync_replicas=2)
    cluster.write("t", "old")
    broker, backup = cluster[1], ctx.work_dir / "backup"
    broker.stop()
    shutil.copytree(broker.data_dir, backup)
    broker.start()
    cluster.write("t", "new")
    cluster[2].stop()
    broker.stop()
    shutil.rmtree(broker.data_dir)
    backup.rename(broker.data_dir)
    broker.start()
    cluster[2].start()
    cluster.wait_for("t", isr=[1, 2])
    cluster.expect_values("t", ["old", "new"])


def test_empty_last_replica(ctx):
    """The last member of the ISR returns with an empty disk, and is not elected (KIP-966)."""
    cluster = ProductionCluster(ctx, 3)
    cluster.create("t", [1, 2], min_insync_replicas=2)
    cluster.write("t", "v")
    cluster[2].stop()
    cluster[1].stop()
    cluster[1].wipe().format().start()
    cluster[2].start()
    cluster.wait_for("t", isr=[1, 2])
    cluster.expect_values("t", ["v"])


def test_crash_during_move(ctx):
    """A move between disks continues after a crash, with an open transaction."""
    cluster = ProductionCluster(ctx, 2, log_dirs=2, settings={"replica.fetch.max.bytes": 20000})
    broker = cluster[1]
    cluster.create("t", [1])
    values = [value.ljust(10000) for value in numbered(150)]
    producer = TransactionalProducer(cluster)
    producer.write("t", "aborted")
    cluster.write("t", *values)
    cluster.alter(1, replica_alter_log_dirs_io_max_bytes_per_second=100)
    target = other_log_dir(broker, "t")
    succeeded(alter_log_dir(broker, "t", target))
    eventually(lambda: list(target.glob("t-0.*-future")), "the future replica exists")
    broker.kill9()
    broker.start()
    cluster.alter(1, replica_alter_log_dirs_io_max_bytes_per_second=None)
    eventually(lambda: (target / "t-0").is_dir(), "the replica has moved", 30)
    cluster.expect_values("t", [])
    producer.end(commit=False)
    cluster.expect_values("t", values)


@pytest.mark.ci
def test_chosen_in_advance(ctx):
    """A reassignment puts a new replica on the disk that was chosen for it in advance."""
    cluster = ProductionCluster(ctx, 2, log_dirs=3)
    for index, log_dir in enumerate([cluster[2].log_dirs[2]] * 2):
        topic = f"t{index}"
        cluster.create(topic, [1])
        alter_log_dir(cluster[2], topic, log_dir)
        cluster.move(topic, [2])
        assert cluster[2].replica_dir(topic).parent == log_dir, "log directory of the new replica"


def test_internal_topics_move(ctx):
    """Coordinators keep their state while their partitions move between disks."""
    cluster = ProductionCluster(ctx, 1, log_dirs=2)
    broker = cluster[1]
    cluster.create("t", [1])
    producer = TransactionalProducer(cluster)
    for offset, value in enumerate(numbered(2)):
        producer.write("t", value)
        producer.send_offset("g", "t", offset)
        for topic in ("__consumer_offsets", "__transaction_state", "t"):
            target = other_log_dir(broker, topic)
            succeeded(alter_log_dir(broker, topic, target))
            eventually(lambda: (target / f"{topic}-0").is_dir(), f"{topic} has moved")
        producer.end(commit=True)
        assert cluster.committed("g", "t") == offset, "committed offset"
    broker.restart()
    cluster.expect_values("t", numbered(2))
    assert cluster.committed("g", "t") == 1, "committed offset after a restart"


def test_destination_fails(ctx):
    """A move between disks is abandoned if its destination fails."""
    cluster = ProductionCluster(
        ctx,
        1,
        log_dirs=3,
        settings={
            "replica.fetch.max.bytes": 20000,
            "replica.high.watermark.checkpoint.interval.ms": 500,
        },
    )
    broker = cluster[1]
    cluster.create("t", [1])
    values = [value.ljust(10000) for value in numbered(150)]
    cluster.write("t", *values)
    cluster.alter(1, replica_alter_log_dirs_io_max_bytes_per_second=100)
    target = next(
        log_dir for log_dir in broker.log_dirs[1:] if log_dir != broker.replica_dir("t").parent
    )
    succeeded(alter_log_dir(broker, "t", target))
    eventually(lambda: list(target.glob("t-0.*-future")), "the future replica exists")
    fail(target)
    cluster.alter(1, replica_alter_log_dirs_io_max_bytes_per_second=None)
    broker.restart()
    cluster.write("t", "after")
    cluster.expect_values("t", [*values, "after"])


def test_cordoned(ctx):
    """No new partition is placed on a cordoned directory or broker (KIP-1066)."""
    cluster = ProductionCluster(ctx, 3, log_dirs=2)
    cluster.alter(1, cordoned_log_dirs=cluster[1].log_dirs[0])
    cluster.alter(3, cordoned_log_dirs="*")

    def avoids_broker_3():
        topic = ctx.unique()
        succeeded(
            cluster.any.call(
                "CreateTopics", Topics=[{"Name": topic, "NumPartitions": 4, "ReplicationFactor": 2}]
            )["Topics"][0]
        )
        return (
            all(3 not in cluster.wait_for(topic, partition).replicas for partition in PARTITIONS)
            and topic
        )

    topic = eventually(avoids_broker_3, "the controller avoids the cordoned broker")
    for partition in PARTITIONS:
        cluster.write(topic, "v", partition=partition)
        assert cluster[1].replica_dir(topic, partition).parent == cluster[1].log_dirs[1], (
            "log directory"
        )
