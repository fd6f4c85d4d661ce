"""Replicas of tiered topics whose local segments were removed or brought back while their broker
was stopped (`docs/developing/repair.md`).
"""

import shutil
import time

import pytest

from compat.lib import text_batches
from compat.lib.cluster.requests import TransactionalProducer, ottla, stays
from compat.lib.harness import eventually, expect, expect_eq
from compat.system.tiered.tiered import (
    LATEST,
    LATEST_TIERED,
    TIERED,
    expect_values,
    offset,
    three_segments,
    tier,
    tiered_cluster,
    wait_until_remote,
    write_segments,
)

pytestmark = [pytest.mark.ottla, pytest.mark.ci]
# Each batch gets a segment, which stays on the disk and is not copied.
DELAYED = {
    "remote_storage_enable": "true",
    "segment_ms": 1,
    "remote_copy_lag_ms": 3_600_000,
    "local_retention_ms": -2,
}


def write_local_segments(cluster, count=4):
    values = text_batches.numbered(count, "local")
    for value in values:
        time.sleep(0.01)
        cluster.write("t", value)
    return values


def remove_segments(node, *base_offsets):
    for base_offset in base_offsets:
        for suffix in ("log", "index", "timeindex"):
            (node.replica_dir("t") / f"{base_offset:020}.{suffix}").unlink()


def restart_without(cluster, removed):
    """Stops the replicas, removes the segments that `removed` lists for each, and starts them.
    Broker 1 is the only eligible leader.
    """
    for node_id in sorted(removed, reverse=True):
        cluster[node_id].stop()
        remove_segments(cluster[node_id], *removed[node_id])
    for node_id in sorted(removed):
        cluster[node_id].start()


def copy_all(cluster):
    cluster.alter("t", remote_copy_lag_ms=0, local_retention_ms=1)
    wait_until_remote(cluster, "t")


def health(cluster):
    return ottla("cluster", "health", "-b", cluster.any.bootstrap)


@pytest.mark.parametrize("copied", [0, 2])
def test_first_segments_are_removed_before_their_copy(ctx, copied):
    """The leader hands over to the replica that has the records, and returns to the ISR when they
    are in the store.
    """
    cluster = tiered_cluster(ctx, 3)
    cluster.create("t", [1, 2], **TIERED)
    values = write_segments(
        cluster, "t", *([value] for value in text_batches.numbered(copied, "remote"))
    )
    cluster.alter("t", **DELAYED)
    values += write_local_segments(cluster)
    restart_without(cluster, {1: [copied, copied + 1], 2: []})
    cluster.wait_for("t", leader=2, isr=[2])
    eventually(
        lambda: f"offsets {copied} to {copied + 1} are neither" in health(cluster)[1],
        "the health check has the cause",
    )
    expect_values(cluster, "t", values)
    copy_all(cluster)
    cluster.move("t", [1, 2])
    expect_values(cluster, "t", values)
    eventually(lambda: health(cluster)[0] == 0, "the cluster is healthy")


def test_first_segments_are_removed_from_all_replicas(ctx):
    """The replica with the most records leads. Records that no replica has are reported, and do not
    shrink the ISR.
    """
    cluster = tiered_cluster(ctx, 3)
    cluster.create("t", [1, 2], **DELAYED)
    values = write_local_segments(cluster)
    restart_without(cluster, {1: [0, 1], 2: [0]})
    cluster.wait_for("t", leader=2, isr=[2])
    copy_all(cluster)
    cluster.move("t", [1, 2])
    expect_values(cluster, "t", values[1:], start=1)
    eventually(
        lambda: "has no segment with offset 0" in health(cluster)[1],
        "the health check has the loss",
    )
    expect_eq(sorted(cluster.state("t").isr), [1, 2])


def test_all_segments_are_removed(ctx):
    """The last leader has an empty log after a clean shutdown. The controller elects the replica
    that has the records.
    """
    cluster = tiered_cluster(ctx, 3)
    cluster.create("t", [1, 2], **TIERED)
    values = write_segments(cluster, "t", ["remote"])
    cluster.alter("t", **DELAYED)
    values += write_local_segments(cluster)
    restart_without(cluster, {1: [int(path.stem) for path in cluster[1].segments("t")], 2: []})
    cluster.wait_for("t", isr=[1, 2])
    cluster.move("t", [1, 2])
    expect_values(cluster, "t", values)


def test_empty_leader_waits_for_a_stopped_replica(ctx):
    """Apache Kafka would elect the empty replica at once. The partition has no leader until the
    other one returns.
    """
    cluster = tiered_cluster(ctx, 4)
    cluster.create("t", [1, 2], **DELAYED)
    values = write_local_segments(cluster)
    cluster[2].stop()
    restart_without(cluster, {1: [int(path.stem) for path in cluster[1].segments("t")]})
    cluster.wait_for_brokers([1, 3, 4])
    cluster.wait_for("t", leader=-1)
    stays(lambda: cluster.state("t").leader == -1, "the partition has no leader", 2)
    cluster[2].start()
    cluster.wait_for("t", isr=[1, 2])
    expect_values(cluster, "t", values)


def test_producers_continue_with_incomplete_followers(ctx):
    """An operator frees space on all brokers. The leader hands over, but the ISR does not stay
    below its minimum.
    """
    cluster = tiered_cluster(ctx, 4)
    cluster.create("t", [1, 2, 3], min_insync_replicas=2, **DELAYED)
    values = write_local_segments(cluster)
    restart_without(cluster, {1: [0, 1], 2: [0, 1], 3: []})
    cluster.wait_for("t", leader=3, isr=[1, 2, 3])
    cluster.write("t", "new")
    expect_values(cluster, "t", [*values, "new"])


def test_follower_keeps_records_that_the_leader_has_lost(ctx):
    """The leader has copied the later records while the follower was stopped. The follower's first
    segments are the only copy.
    """
    cluster = tiered_cluster(ctx, 4)
    cluster.create("t", [1, 2], **DELAYED)
    values = write_local_segments(cluster)
    cluster[2].stop()
    write_local_segments(cluster)
    restart_without(cluster, {1: [0, 1]})
    copy_all(cluster)
    cluster[2].start()
    cluster.wait_for("t", isr=[1, 2])
    kept = b"".join(
        path.read_bytes()
        for path in cluster[2].log_dirs[0].glob("__quarantine*/**/*")
        if path.is_file()
    )
    expect(all(value.encode() in kept for value in values[:2]), "the quarantine lacks the records")


def test_gap_is_not_copied_while_a_replica_may_have_it(ctx):
    cluster = tiered_cluster(ctx, 4)
    cluster.create("t", [1, 2], **DELAYED)
    values = write_local_segments(cluster)
    cluster[2].stop()
    restart_without(cluster, {1: [1]})
    cluster.alter("t", remote_copy_lag_ms=0)
    eventually(
        lambda: "has a gap at offset 1" in health(cluster)[1], "the health check has the cause"
    )
    stays(lambda: offset(cluster, "t", LATEST_TIERED) == -1, "nothing is copied", 1)
    cluster[2].start()
    copy_all(cluster)
    expect_values(cluster, "t", values)


def test_gap_inside_a_segment_is_filled_before_its_copy(ctx):
    """No start finds such a gap, which a follower can fetch from a leader with a loss."""
    cluster = tiered_cluster(ctx, 3)
    cluster.create("t", [1, 2], **DELAYED | {"segment_ms": 3_600_000})
    values = write_local_segments(cluster, 3)

    for node_id in (2, 1):
        cluster[node_id].stop()
    (segment,) = cluster[1].segments("t")
    data = segment.read_bytes()
    _, second, third = text_batches.decode(data)
    segment.write_bytes(data[: second.position] + data[third.position :])
    for node_id in (1, 2):
        cluster[node_id].start()

    cluster.wait_for("t", isr=[1, 2])
    copy_all(cluster)
    expect_values(cluster, "t", values)


@pytest.mark.parametrize("replicas", [[1], [1, 2]], ids=["one", "two"])
def test_gap_of_all_replicas(ctx, replicas):
    """A gap that earlier compaction may have left stops neither consumers nor copies."""
    cluster = tiered_cluster(ctx, 3)
    cluster.create("t", replicas, **DELAYED)
    values = write_local_segments(cluster)
    restart_without(cluster, {replica: [1] for replica in replicas})
    del values[1]
    expect_values(cluster, "t", values)
    copy_all(cluster)
    expect_values(cluster, "t", values)
    expect("offset gap between two segments" in cluster[1].log_text(), "the gap is not logged")


@pytest.mark.parametrize(
    ("first", "second"), [([1, 2], [2]), ([1, 2], [1]), ([1, 3], [3]), ([1], [0, 1])], ids=str
)
def test_replicas_lack_different_segments(ctx, first, second):
    """Each record that one of the replicas has reaches the store."""
    cluster = tiered_cluster(ctx, 3)
    cluster.create("t", [1, 2], **DELAYED)
    values = write_local_segments(cluster, 5)
    restart_without(cluster, {1: first, 2: second})
    copy_all(cluster)
    cluster.move("t", [1, 2])
    expect_values(
        cluster,
        "t",
        [value for index, value in enumerate(values) if index not in set(first) & set(second)],
    )


def test_copy_brings_back_old_segments(ctx):
    """After a copy in two passes, consumers get the records between the old and the new segments
    from the store.
    """
    cluster = tiered_cluster(ctx)
    node, first_pass = cluster[1], ctx.work_dir / "first-pass"
    cluster.create("t", [1], **DELAYED)
    values = write_local_segments(cluster, 2)
    shutil.copytree(node.replica_dir("t"), first_pass)
    values += write_local_segments(cluster)
    copy_all(cluster)
    cluster.alter("t", **DELAYED)
    values += write_local_segments(cluster, 1)
    node.stop()
    for file in first_pass.iterdir():
        if not (node.replica_dir("t") / file.name).exists():
            shutil.copy2(file, node.replica_dir("t"))
    node.start()
    expect_values(cluster, "t", values)
    eventually(lambda: health(cluster)[0] == 0, "the cluster is healthy")


def test_transaction_ends_in_a_gap_that_recovery_replays(ctx):
    """Without a recovery point, the producer state is rebuilt from the local segments. The gap has
    the commit marker, so it is fetched from the store.
    """
    cluster = tiered_cluster(ctx)
    node, first_pass = cluster[1], ctx.work_dir / "first-pass"
    cluster.create("t", [1], **DELAYED)
    producer = TransactionalProducer(cluster)
    producer.write("t", "committed")
    shutil.copytree(node.replica_dir("t"), first_pass)
    producer.end(True)
    eventually(lambda: offset(cluster, "t", LATEST) == 2, "the marker is written")

    values = ["committed", *write_local_segments(cluster)]
    copy_all(cluster)
    cluster.alter("t", **DELAYED)
    values += write_local_segments(cluster, 1)

    node.kill9()
    directory = node.replica_dir("t")
    for file in first_pass.glob("*.log"):
        shutil.copy2(file, directory)
    for file in [*directory.glob("*.snapshot"), *directory.parent.glob("recovery-point-*")]:
        file.unlink()

    # The node compares its transactions with their coordinator before the repair can succeed.
    unavailable = cluster.root.rename(ctx.work_dir / "unavailable")
    node.start()
    end = offset(cluster, "t", LATEST)
    expect(not node.fetch("t", 0, IsolationLevel=1)["Records"], "the outcome is still unknown")
    shutil.rmtree(cluster.root, ignore_errors=True)
    unavailable.rename(cluster.root)

    eventually(
        lambda: node.fetch("t", end, IsolationLevel=1)["LastStableOffset"] == end,
        "the transaction has ended",
    )
    expect_values(cluster, "t", values)
    eventually(lambda: health(cluster)[0] == 0, "the cluster is healthy")


def test_replayed_gap_that_the_store_has_too(ctx):
    """The gap looks like a loss, and needs an operator. Until then, `read_committed` cannot read
    the earlier records either, although the log has no transactions.
    """
    cluster = tiered_cluster(ctx, 3)
    node, first_pass = cluster[1], ctx.work_dir / "first-pass"
    cluster.create("t", [1], **DELAYED)
    values = write_local_segments(cluster)
    restart_without(cluster, {1: [1]})
    del values[1]
    expect_values(cluster, "t", values)
    shutil.copytree(node.replica_dir("t"), first_pass)
    copy_all(cluster)
    cluster.alter("t", **DELAYED)

    node.stop()
    directory = node.replica_dir("t")
    for file in first_pass.glob("*.log"):
        shutil.copy2(file, directory)
    for file in directory.glob("*.snapshot"):
        file.unlink()
    node.start()

    report = ("repair", "t", "-b", node.bootstrap)
    eventually(lambda: "--accept-loss" in ottla(*report)[1], "the report names the option")
    expect(health(cluster)[0] != 0, "the health check fails")
    eventually(lambda: node.fetch("t", 0)["Records"], "read_uncommitted gets the first record")
    expect(not node.fetch("t", 0, IsolationLevel=1)["Records"], "read_committed gets no record")

    code, output = ottla(*report, "--accept-loss", "--yes")
    expect_eq(code, 0, output)
    eventually(lambda: health(cluster)[0] == 0, "the cluster is healthy")
    expect(node.fetch("t", 0, IsolationLevel=1)["Records"], "read_committed gets the first record")
    expect_values(cluster, "t", values)


def test_only_replica_is_lost(ctx):
    """The partition starts again at offset 0, as in Apache Kafka. The health check names the
    command that recovers the remote records.
    """
    cluster, values = three_segments(ctx, 1, [1])
    cluster.alter("t", **DELAYED)
    cluster[1].stop()
    shutil.rmtree(cluster[1].replica_dir("t"))
    cluster[1].start()
    cluster.write("t", "new")
    eventually(
        lambda: "offsets 0 to 8 of an earlier log" in health(cluster)[1],
        "the health check has the loss",
    )
    expect_eq(tier(cluster, "restore", "t", "--as", "recovered")[0], 0)
    expect_values(cluster, "recovered", values)
    expect_values(cluster, "t", ["new"])
