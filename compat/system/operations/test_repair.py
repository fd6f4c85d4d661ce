"""Replicas repair each other without an operator."""

import shutil

import pytest

from compat.lib.cluster.production import ProductionCluster
from compat.lib.cluster.requests import TransactionalProducer, ottla, stays, succeeded
from compat.lib.harness import eventually, expect_eq
from compat.lib.text_batches import decode, numbered

pytestmark = pytest.mark.ottla
CORRUPT_MESSAGE, TOPIC_AUTHORIZATION_FAILED, ELECTION_NOT_NEEDED = 2, 29, 84
CLUSTER, LITERAL, CLUSTER_ACTION, ALLOW = 4, 3, 9, 3
REPAIR = -3
RECOVERY_TIMEOUT = "ottla.unclean.recovery.timeout.ms"


def restart_damaged(cluster, node_id, *offsets, topic="t", is_killed=False):
    node = cluster[node_id]
    node.kill9() if is_killed else node.stop()
    for offset in offsets:
        node.flip_bit(topic, offset)
    node.start()
    cluster.wait_for(topic, isr=sorted(cluster.state(topic).replicas))


def cut_power(node):
    """Kills the node, and removes its proof that the page cache has survived."""
    node.kill9()
    for log_dir in node.log_dirs:
        (log_dir / ".lock").unlink()


def log_bytes(node, topic="t"):
    return b"".join(segment.read_bytes() for segment in node.segments(topic))


def expect_repaired(node, values, original):
    eventually(
        lambda: expect_eq(node.read("t"), (values, 0), "values and error code") or True,
        f"broker {node.id} serves all records",
    )
    assert log_bytes(node) == original, (
        f"the files of broker {node.id} differ from the original ones"
    )


def expect_repaired_as_leader(cluster, values, original):
    """Starts the damaged broker 1 before its follower, so that it is elected."""
    cluster[1].start()
    cluster.wait_for("t", leader=1)
    cluster[2].start()
    cluster.wait_for("t", isr=[1, 2])
    for node_id in (1, 2):
        expect_repaired(cluster[node_id], values, original)


@pytest.mark.ci
def test_all_replicas_damaged(ctx):
    """Three replicas are damaged at different offsets, including transaction markers."""
    cluster = ProductionCluster(ctx, 4)
    cluster.create("t", [1, 2, 3], min_insync_replicas=2)
    producer = TransactionalProducer(cluster)
    for value, commit in (("aborted", False), ("committed", True)):
        producer.write("t", value)
        producer.end(commit)
        eventually(
            lambda commit=commit: cluster.offsets("t")[1] == 2 + 2 * commit, "the marker is written"
        )
    cluster.write("t", *numbered(6))
    original = log_bytes(cluster[1])
    for node_id, offsets in ((1, (1, 3, 5)), (2, (0, 5, 9)), (3, (1, 2, 9))):
        restart_damaged(cluster, node_id, *offsets)
    for node_id in (1, 2, 3):
        expect_repaired(cluster[node_id], ["committed", *numbered(6)], original)


@pytest.mark.ci
def test_leader_without_its_segment_file(ctx):
    """The last leader loses a segment file while the cluster is stopped. Its follower keeps the
    records, and the leader fetches them.
    """
    cluster = ProductionCluster(ctx, 3)
    cluster.create("t", [1, 2])
    cluster.write("t", *numbered(5))
    original = log_bytes(cluster[1])
    cluster[2].stop()
    cluster[1].stop()
    cluster[1].segments("t")[0].unlink()
    expect_repaired_as_leader(cluster, numbered(5), original)


@pytest.mark.ci
def test_segment_file_deleted_by_hand(ctx):
    """The only replica reports the records of a deleted `.log` file as lost. After the operator has
    accepted that, consumers continue.
    """
    cluster = ProductionCluster(ctx, 2)
    cluster.create("t", [1], segment_bytes=1 << 20)
    large = [letter * 600_000 for letter in "abc"]
    cluster.write("t", *large)
    cluster[1].stop()
    cluster[1].segments("t")[0].unlink()
    cluster[1].start()
    eventually(lambda: cluster[1].read("t") == ([], CORRUPT_MESSAGE), "consumers receive an error")
    eventually(
        lambda: ottla("repair", "t", "--accept-loss", "--yes", "-b", cluster.any.bootstrap)[0] == 0,
        "the loss is accepted",
    )
    cluster.expect_values("t", large[1:])


@pytest.mark.ci
@pytest.mark.parametrize("damage", ["empty file", "last batch"])
def test_all_replicas_crash(ctx, damage):
    """The first broker that returns has lost synced records, and is elected. Its follower keeps
    these records.
    """
    intervals = {
        "log.flush.offset.checkpoint.interval.ms": 100,
        "replica.high.watermark.checkpoint.interval.ms": 100,
        "log.initial.task.delay.ms": 0,
    }
    cluster = ProductionCluster(ctx, 3, settings={**intervals, RECOVERY_TIMEOUT: 0})
    cluster.create("t", [1, 2], flush_messages=1)
    cluster.write("t", *numbered(5))
    original, log_dir = log_bytes(cluster[1]), cluster[1].log_dirs[0]
    for name, entry in (
        ("recovery-point-offset-checkpoint", "t 0 4"),
        ("replication-offset-checkpoint", "t 0 5"),
    ):
        eventually(
            lambda name=name, entry=entry: entry in (log_dir / name).read_text(),
            f"{name} is written",
        )
    cluster[2].kill9()
    cluster.wait_for("t", isr=[1])
    cluster[1].kill9()
    cluster[1].flip_bit("t", 4) if damage == "last batch" else cluster[1].segments("t")[
        0
    ].write_bytes(b"")
    expect_repaired_as_leader(cluster, numbered(5), original)


@pytest.mark.ci
@pytest.mark.parametrize("checkpoint", ["current", "outdated"])
def test_lost_tail_with_a_new_epoch(ctx, checkpoint):
    """The last leader crashes and loses synced records, together with the unsynced ones of its last
    epoch. Its follower is outside the ISR. If the leader does not know that epoch, the follower
    keeps its copy.
    """
    cluster = ProductionCluster(
        ctx,
        3,
        settings={
            "replica.high.watermark.checkpoint.interval.ms": 100,
            "log.initial.task.delay.ms": 0,
            RECOVERY_TIMEOUT: 0,
        },
    )
    cluster.create("t", [1, 2])
    cluster.write("t", "synced", "synced")
    cluster[1].restart()
    cluster.wait_for("t", isr=[1, 2])
    path = cluster[1].replica_dir("t") / "leader-epoch-checkpoint"
    outdated = path.read_text()
    # The second checkpoint starts after the first record of the epoch is committed.
    for entry in ("t 0 3", "t 0 4"):
        cluster.write("t", "new epoch")
        eventually(
            lambda entry=entry: (
                entry in (cluster[1].log_dirs[0] / "replication-offset-checkpoint").read_text()
            ),
            "the checkpoint is written",
        )
    original = log_bytes(cluster[1])
    cluster[2].stop()
    cluster.wait_for("t", isr=[1])
    cluster[1].kill9()
    cluster[1].segments("t")[0].write_bytes(b"")
    if checkpoint == "outdated":
        path.write_text(outdated)
        cluster[1].start()
        cluster.wait_for("t", leader=1)
        cluster[2].start()
        eventually(
            lambda: cluster[1].read("t") == ([], CORRUPT_MESSAGE), "consumers receive an error"
        )
        stays(lambda: log_bytes(cluster[2]) == original, "the follower keeps its copy", 3)
        cluster[2].stop()
        cluster[1].stop()
        shutil.copy(cluster[2].replica_dir("t") / path.name, path)
    expect_repaired_as_leader(cluster, ["synced", "synced", "new epoch", "new epoch"], original)


@pytest.mark.ci
def test_accepted_loss_across_epochs(ctx):
    """A follower replicates the replacement for lost records of two leader epochs, and joins the
    ISR.
    """
    cluster = ProductionCluster(ctx, 3)
    cluster.create("t", [1, 2])
    cluster.write("t", "kept")
    cluster[2].stop()
    cluster.write("t", "lost")
    cluster[1].restart()
    cluster.write("t", "lost")
    cluster[1].stop()
    cluster[1].segments("t")[0].write_bytes(log_bytes(cluster[2]))
    cluster[1].start()
    cluster[2].start()
    eventually(
        lambda: cluster[1].read("t") == (["kept"], CORRUPT_MESSAGE), "consumers receive an error"
    )
    eventually(
        lambda: ottla("repair", "t", "--accept-loss", "--yes", "-b", cluster.any.bootstrap)[0] == 0,
        "the loss is accepted",
    )
    cluster.wait_for("t", isr=[1, 2])
    cluster.write("t", "new")
    cluster.expect_values("t", ["kept", "new"])
    assert log_bytes(cluster[2]) == log_bytes(cluster[1])


def test_diverged_replica(ctx):
    """The leader has lost the first batch of its epoch and its epoch checkpoint. It does not take
    the batch of a replica that has diverged there.
    """
    cluster = ProductionCluster(ctx, 4)
    cluster.create("t", [1, 2, 3])
    cluster.write("t", "common")
    cluster[2].stop()
    cluster[3].stop()
    cluster.write("t", "discarded", "discarded")
    cluster[1].stop()
    cluster[2].start()
    eventually(
        lambda: cluster.elect("t", is_unclean=True) in (0, ELECTION_NOT_NEEDED),
        "the unclean election",
    )
    cluster[3].start()
    cluster.wait_for("t", leader=2, isr=[2, 3])
    cluster.write("t", "first", "second")
    original = log_bytes(cluster[2])
    cluster[3].stop()
    cluster[2].stop()
    cluster[2].flip_bit("t", 1)
    (cluster[2].replica_dir("t") / "leader-epoch-checkpoint").write_bytes(bytes(20))
    cluster[2].start()
    cluster.wait_for("t", leader=2)
    cluster[1].start()
    stays(
        lambda: cluster[2].read("t") == (["common"], 0),
        "consumers wait before the damaged batch",
        5,
    )
    cluster[3].start()
    for node_id in (1, 2, 3):
        expect_repaired(cluster[node_id], ["common", "first", "second"], original)


@pytest.mark.ci
def test_lagging_follower_keeps_its_copy(ctx):
    """The leader has lost the last batch of an epoch and its epoch checkpoint, and the only other
    copy is on a follower without the next epoch. The repair waits until the operator has restored
    the checkpoint.
    """
    cluster = ProductionCluster(ctx, 3)
    cluster.create("t", [1, 2])
    cluster.write("t", "kept", "damaged")
    cluster[2].stop()
    cluster[1].restart()
    cluster.write("t", "next epoch")
    cluster[1].stop()
    original, checkpoint = (
        log_bytes(cluster[1]),
        cluster[1].replica_dir("t") / "leader-epoch-checkpoint",
    )
    epochs = checkpoint.read_text()
    cluster[1].flip_bit("t", 1)
    checkpoint.write_bytes(bytes(20))

    cluster[1].start()
    cluster.wait_for("t", leader=1)
    cluster[2].start()
    eventually(
        lambda: cluster[1].read("t") == (["kept"], CORRUPT_MESSAGE), "consumers receive an error"
    )
    stays(lambda: b"damaged" in log_bytes(cluster[2]), "the follower keeps its copy", 3)

    cluster[2].stop()
    cluster[1].stop()
    checkpoint.write_text(epochs)
    expect_repaired_as_leader(cluster, ["kept", "damaged", "next epoch"], original)


def crash_and_truncate_the_last_leader(ctx, timeout_ms, controllers=1):
    """Returns a cluster whose replicas 1, 2 and 3 have crashed. Broker 1 was the last leader, and
    has lost two of five records.
    """
    cluster = ProductionCluster(ctx, 4, controllers, {RECOVERY_TIMEOUT: timeout_ms})
    cluster.create("t", [1, 2, 3], min_insync_replicas=2)
    cluster.write("t", *numbered(5))
    for node_id in (3, 2, 1):
        cut_power(cluster[node_id])
        cluster.wait_for("t", isr=list(range(1, node_id)))
    segment = cluster[1].segments("t")[0]
    data = segment.read_bytes()
    segment.write_bytes(data[: list(decode(data))[3].position + 10])
    return cluster


def test_last_leader_has_lost_its_tail(ctx):
    """The election waits for the replica that has the records, also across a change of the active
    controller and of `min.insync.replicas`.
    """
    cluster = crash_and_truncate_the_last_leader(ctx, 600_000, controllers=3)
    cluster[2].segments("t")[0].write_bytes(b"")
    cluster[2].start()
    cluster[1].start()
    cluster.wait_for("t", leader=-1, elr=[])
    cluster.active_controller().stop()
    cluster.alter("t", min_insync_replicas=1)
    stays(lambda: cluster.state("t").leader == -1, "the election waits for broker 3", 3)
    cluster[3].start()
    cluster.wait_for("t", leader=3, isr=[1, 2, 3])
    for node_id in (1, 2, 3):
        expect_repaired(cluster[node_id], numbered(5), log_bytes(cluster[3]))


@pytest.mark.parametrize("controller", [pytest.param("ottla", marks=pytest.mark.ci), "kafka"])
def test_killed_process_stays_eligible(ctx, controller):
    """A broker whose page cache has survived is elected at once, although the other broker is
    stopped and was the last leader. Requires ext4 or XFS.
    """
    cluster = ProductionCluster(ctx, 2, settings={RECOVERY_TIMEOUT: 600_000}, start=False)
    cluster[101].kind = controller
    cluster.start()
    cluster.create("t", [1, 2], min_insync_replicas=2)
    cluster.write("t", *numbered(5))
    cluster[2].kill9()
    cluster.wait_for("t", isr=[1], elr=[2])
    cluster[1].stop()
    cluster[2].start()
    cluster.wait_for("t", leader=2)
    assert cluster[2].stored("t") == numbered(5)


@pytest.mark.ci
def test_permissions_are_set_after_a_kill(ctx):
    """The last leader is elected at once, although an init container has given its files new change
    times. Requires ext4 or XFS.
    """
    cluster = ProductionCluster(ctx, 2, settings={RECOVERY_TIMEOUT: 600_000})
    cluster.create("t", [1, 2])
    cluster.write("t", *numbered(5))
    cluster[2].stop()
    cluster.wait_for("t", isr=[1])
    cluster[1].kill9()
    for log_dir in cluster[1].log_dirs:
        for path in log_dir.rglob("*"):
            path.chmod(path.stat().st_mode)
    cluster[1].start()
    cluster.wait_for("t", leader=1)
    cluster.write("t", "next")
    assert cluster[1].stored("t") == [*numbered(5), "next"]


@pytest.mark.ci
def test_log_is_shortened_after_a_kill(ctx):
    """The page cache has survived, but the log of the last leader is not the one that it has
    written. The other replica is elected.
    """
    cluster = ProductionCluster(ctx, 3)
    cluster.create("t", [1, 2])
    cluster.write("t", *numbered(5))
    eventually(lambda: cluster[2].stored("t") == numbered(5), "the follower has the records")
    cluster[2].stop()
    cluster[1].kill9()
    data = log_bytes(cluster[1])
    cluster[1].segments("t")[0].write_bytes(data[: list(decode(data))[3].position])
    cluster[1].start()
    cluster[2].start()
    cluster.wait_for("t", leader=2, isr=[1, 2])
    cluster.expect_values("t", numbered(5))


@pytest.mark.parametrize("end", ["timeout", "unclean election"])
def test_replica_does_not_return_after_a_crash(ctx, end):
    """The partition has no leader until the timeout or an unclean election. The longest log of the
    returned replicas is then elected.
    """
    cluster = crash_and_truncate_the_last_leader(ctx, 3000 if end == "timeout" else 600_000)
    cluster[2].start()
    cluster[1].start()
    if end == "unclean election":
        stays(lambda: cluster.state("t").leader == -1, "the election waits for broker 3", 3)
        assert cluster.elect("t", is_unclean=True) == 0
    cluster.wait_for("t", leader=2, isr=[1, 2])
    cluster.expect_values("t", numbered(5))


def test_longest_log_has_a_hole(ctx):
    """The elected replica has the only copy of the last records, and an unsynced one is damaged. It
    is dropped without an operator.
    """
    cluster = crash_and_truncate_the_last_leader(ctx, 600_000)
    cluster[2].segments("t")[0].write_bytes(b"")
    cluster[3].flip_bit("t", 3)
    for node_id in (1, 2, 3):
        cluster[node_id].start()
    cluster.wait_for("t", leader=3, isr=[1, 2, 3])
    cluster.expect_values("t", ["v0", "v1", "v2", "v4"])


@pytest.mark.ci
def test_retention_has_emptied_a_follower(ctx):
    """The empty log of a broker with a shorter retention ends after that of the last leader. It is
    not elected, because the other replicas would delete their records.
    """
    cluster = ProductionCluster(ctx, 3, settings={RECOVERY_TIMEOUT: 600_000}, start=False)
    cluster[2].configure(
        {
            "log.retention.ms": 1,
            "log.retention.check.interval.ms": 100,
            "log.initial.task.delay.ms": 0,
        }
    )
    cluster.start()
    cluster.create("t", [1, 2], min_insync_replicas=2)
    cluster.write("t", *numbered(5))
    eventually(
        lambda: [int(segment.stem) for segment in cluster[2].segments("t")] == [5],
        "the follower has deleted all records",
    )

    cut_power(cluster[2])
    cluster.wait_for("t", isr=[1])
    cut_power(cluster[1])
    data = log_bytes(cluster[1])
    cluster[1].segments("t")[0].write_bytes(data[: list(decode(data))[3].position])
    cluster[2].start()
    cluster[1].start()

    cluster.wait_for("t", leader=1, isr=[1, 2])
    cluster.expect_values("t", numbered(3))


def test_apache_kafka_does_not_report_its_log(ctx):
    """The election does not wait for the report of a running broker of Apache Kafka, which can
    follow the elected replica.
    """
    cluster = crash_and_truncate_the_last_leader(ctx, 600_000)
    cluster[3].kind = "kafka"
    for node_id in (2, 1, 3):
        cluster[node_id].start()
    cluster.wait_for("t", leader=2, isr=[1, 2, 3])
    cluster.expect_values("t", numbered(5))


@pytest.mark.ci
def test_last_leader_without_its_directory(ctx):
    """The only eligible replica has lost its directory after a clean shutdown. The replica that has
    the records is elected.
    """
    cluster = ProductionCluster(ctx, 3)
    cluster.create("t", [1, 2])
    cluster.write("t", *numbered(5))
    cluster[2].stop()
    cluster[1].stop()
    shutil.rmtree(cluster[1].replica_dir("t"))
    cluster[1].start()
    cluster[2].start()
    cluster.wait_for("t", leader=2, isr=[1, 2])
    cluster.expect_values("t", numbered(5))


@pytest.mark.ci
@pytest.mark.parametrize("broker", ["returns", "is unregistered"])
def test_reassignment_waits_for_the_repair(ctx, broker):
    """A reassignment does not remove the only intact copy, until the repair is done or its broker
    is unregistered.
    """
    cluster = ProductionCluster(ctx, 3)
    cluster.create("t", [1, 2])
    cluster.write("t", *numbered(5))
    cluster[2].stop()
    cluster[1].stop()
    cluster[1].flip_bit("t", 2)
    cluster[1].start()
    eventually(lambda: cluster[1].read("t") == (numbered(2), 0), "the leader has found the damage")
    # The second restart ensures that the damage is in the first heartbeat.
    cluster[1].restart()
    cluster.reassign("t", [1])
    stays(lambda: cluster.state("t").replicas == [1, 2], "the reassignment waits", 3)
    if broker == "returns":
        cluster[2].start()
    else:
        succeeded(cluster.any.call("UnregisterBroker", BrokerId=2))
    cluster.wait_for("t", replicas=[1])
    expected = (numbered(5), 0) if broker == "returns" else (numbered(2), CORRUPT_MESSAGE)
    eventually(
        lambda: expect_eq(cluster[1].read("t"), expected, "values and error code") or True,
        "the repair has ended",
    )


@pytest.mark.ci
def test_inherited_gap(ctx):
    """A replica lacks the batch of an aborted transaction, whose marker is in a later segment. The
    batch is still aborted after its repair.
    """
    cluster = ProductionCluster(ctx, 3)
    cluster.create("t", [1, 2], segment_bytes=1 << 20)
    large, producer = [letter * 600_000 for letter in "ab"], TransactionalProducer(cluster)
    cluster.write("t", "first")
    producer.write("t", "aborted")
    cluster.write("t", *large)
    producer.end(False)
    eventually(lambda: cluster.offsets("t")[1] == 5, "the marker is written")
    cluster.write("t", "last")
    original = log_bytes(cluster[1])
    cluster[2].kill9()
    segment = cluster[2].segments("t")[0]
    data = segment.read_bytes()
    batch = list(decode(data))[1]
    segment.write_bytes(data[: batch.position] + data[batch.position + batch.size :])
    for path in segment.parent.iterdir():
        if path.suffix in (".index", ".timeindex", ".txnindex", ".snapshot"):
            path.unlink()
    cluster[2].start()
    cluster.wait_for("t", isr=[1, 2])
    ottla("scrub", "t", "-b", cluster.any.bootstrap)
    eventually(lambda: log_bytes(cluster[2]) == original, "the gap is filled")
    expect_repaired(cluster[2], ["first", *large, "last"], original)


def test_apache_kafka_has_the_copy(ctx):
    """The intact copies are on a leader and a follower of Apache Kafka, which also serve damaged
    batches. It can load the repaired files.
    """
    cluster = ProductionCluster(ctx, 3, start=False)
    cluster[1].kind = cluster[2].kind = "kafka"
    cluster.start()
    cluster.create("t", [1, 2, 3])
    cluster.write("t", *numbered(10))
    original = log_bytes(cluster[3])
    cluster[1].flip_bit("t", 2)
    cluster[2].flip_bit("t", 7)
    restart_damaged(cluster, 3, 2, 7, is_killed=True)
    expect_repaired(cluster[3], numbered(10), original)
    cluster[3].stop()
    cluster[3].kind = "kafka"
    cluster[3].start()
    expect_repaired(cluster[3], numbered(10), original)


@pytest.mark.parametrize("leader", [pytest.param("ottla", marks=pytest.mark.ci), "kafka"])
def test_compacted_replica_is_fetched_again(ctx, leader):
    """The damaged batch of a follower is a tombstone that the leader has removed, together with the
    value of its key. The follower replaces its log, so the key stays deleted.
    """
    cluster = ProductionCluster(ctx, 3, start=False)
    cluster[1].kind = leader
    cluster.start()
    cluster.create(
        "t",
        [1, 2],
        cleanup_policy="compact",
        segment_ms=1,
        delete_retention_ms=0,
        min_cleanable_dirty_ratio=0,
        min_compaction_lag_ms=3_600_000,
    )
    cluster.write("t", ("deleted", "old"), ("deleted", None), ("kept", "value"))
    cluster[2].stop()
    cluster[2].flip_bit("t", 1)

    cluster.alter("t", min_compaction_lag_ms=0)
    eventually(
        lambda: cluster.write("t", ("other", "new")) or cluster[1].read("t")[0][:1] == ["value"],
        "the leader removes the tombstone",
    )
    cluster[2].start()
    cluster.wait_for("t", isr=[1, 2])
    eventually(lambda: set(cluster[2].read("t")[0]) == {"value", "new"}, "the follower is repaired")
    assert "replaced a damaged compacted log" in cluster[2].log_text()


def test_consumers_wait_for_the_copy(ctx):
    """While the only intact copy is offline, consumers receive no error and no later records, and
    producers continue.
    """
    cluster = ProductionCluster(ctx, 3)
    cluster.create("t", [1, 2])
    cluster.write("t", *numbered(5))
    cluster[2].stop()
    cluster[1].stop()
    cluster[1].flip_bit("t", 2)
    cluster[1].start()
    cluster.wait_for("t", leader=1)
    cluster.write("t", "v5")
    stays(
        lambda: cluster[1].read("t") == (numbered(2), 0),
        "consumers wait before the damaged batch",
        3,
    )
    cluster[2].start()
    cluster.expect_values("t", numbered(6))


def test_no_copy(ctx):
    """Without an intact copy, consumers receive an error, and no replica drops the batch."""
    cluster = ProductionCluster(ctx, 3)
    cluster.create("t", [1, 2])
    cluster.write("t", *numbered(5))
    for node_id in (1, 2):
        restart_damaged(cluster, node_id, 2)
    damaged = log_bytes(cluster[1])
    for node_id in (1, 2):
        eventually(
            lambda node=cluster[node_id]: node.read("t") == (numbered(2), CORRUPT_MESSAGE),
            "consumers receive an error",
        )
    stays(
        lambda: log_bytes(cluster[1]) == log_bytes(cluster[2]) == damaged,
        "the files are unchanged",
        2,
    )
    cluster.expect_values("t", numbered(5)[3:], offset=3)


@pytest.mark.ci
def test_coordinator(ctx):
    """A coordinator loads its offsets after the repair of their partition."""
    cluster = ProductionCluster(ctx, 3)
    cluster.create("t", [1, 2])
    cluster.commit("first", "t", 7)
    cluster.commit("second", "t", 9)
    damaged, intact = cluster.state("__consumer_offsets").replicas
    restart_damaged(cluster, damaged, 0, topic="__consumer_offsets")
    cluster.move("__consumer_offsets", [damaged, intact])
    assert [cluster.committed(group, "t") for group in ("first", "second")] == [7, 9]


@pytest.mark.ci
def test_move_to_another_disk(ctx):
    """A move to another log directory waits for the repair."""
    cluster = ProductionCluster(ctx, 2, log_dirs=2)
    cluster.create("t", [1, 2])
    cluster.write("t", *numbered(5))
    original, source = log_bytes(cluster[1]), cluster[1].replica_dir("t").parent
    cluster[1].flip_bit("t", 2)
    target = next(log_dir for log_dir in cluster[1].log_dirs if log_dir != source)
    response = cluster[1].call(
        "AlterReplicaLogDirs",
        Dirs=[{"Path": str(target), "Topics": [{"Name": "t", "Partitions": [0]}]}],
    )
    succeeded(response["Results"][0]["Partitions"][0])
    eventually(lambda: (target / "t-0").is_dir(), "the replica has moved")
    expect_repaired(cluster[1], numbered(5), original)


@pytest.mark.ci
def test_permission(ctx):
    """The fetch of a repair requires the permission of a follower."""
    cluster = ProductionCluster(ctx, 2)
    cluster.create("t", [1, 2])
    cluster.write("t", "secret")
    acl = {
        "ResourceType": CLUSTER,
        "ResourceName": "kafka-cluster",
        "ResourcePatternType": LITERAL,
        "Principal": "User:alice",
        "Host": "*",
        "Operation": CLUSTER_ACTION,
        "PermissionType": ALLOW,
    }
    succeeded(cluster[2].call("CreateAcls", Creations=[acl])["Results"][0])
    eventually(
        lambda: (
            b"secret"
            in (cluster[2].fetch("t", 0, user="alice", ReplicaId=REPAIR)["Records"] or b"")
        ),
        "the follower serves the batch",
    )
    assert (
        cluster[2].fetch("t", 0, user="bob", ReplicaId=REPAIR)["ErrorCode"]
        == TOPIC_AUTHORIZATION_FAILED
    )
