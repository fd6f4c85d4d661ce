"""Reassignments and deletions, while brokers are absent or logs are in unusual states."""

import pytest

from compat.lib import text_batches
from compat.lib.cluster.base import BROKER
from compat.lib.cluster.production import ProductionCluster
from compat.lib.cluster.requests import GROUP, TRANSACTION, TransactionalProducer, stays, succeeded
from compat.lib.harness import eventually
from compat.lib.text_batches import numbered

pytestmark = pytest.mark.slow

CONCURRENT_TRANSACTIONS = 51


def delete_records(cluster, topic, offset):
    """Returns the response for the partition."""
    topics = [{"Name": topic, "Partitions": [{"PartitionIndex": 0, "Offset": offset}]}]
    return cluster.leader(topic).call("DeleteRecords", Topics=topics, TimeoutMs=20000)["Topics"][0][
        "Partitions"
    ][0]


def throttle(cluster, topic, bytes_per_s):
    """Throttles the followers of a topic that are not in sync. None removes the throttle."""
    cluster.alter(topic, follower_replication_throttled_replicas=bytes_per_s and "*")
    for broker in cluster.brokers:
        cluster.alter(broker.id, follower_replication_throttled_rate=bytes_per_s)


def test_cancelled(ctx):
    """A cancelled reassignment removes the new replicas, and can be started again."""
    cluster = ProductionCluster(ctx, settings={"replica.fetch.max.bytes": 20000})
    cluster.create("t", [1, 2])
    values = [value.ljust(10000) for value in numbered(20)]
    cluster.write("t", *values)
    throttle(cluster, "t", 100)
    cluster.reassign("t", [3, 4])
    eventually(lambda: cluster[3].stored("t"), "the new replica has records")
    cluster.reassign("t", [4, 1])
    eventually(
        lambda: not cluster[3].replica_dir("t") or 3 in cluster.state("t").replicas,
        "broker 3 follows the changed reassignment",
    )
    cluster.reassign("t", None)
    eventually(lambda: not cluster[4].replica_dir("t"), "the new replica is deleted")
    throttle(cluster, "t", None)
    cluster.move("t", [4, 3])
    cluster.expect_values("t", values)


@pytest.mark.ci
def test_recreated(ctx):
    """A stopped broker serves no old records of a topic that was deleted and created again."""
    cluster = ProductionCluster(ctx, 3, log_dirs=2)
    cluster.create("t", [1, 2], [2, 1], [2, 3])
    for partition in range(3):
        cluster.write("t", *numbered(5, "old"), partition=partition)
    cluster.commit("g", "t", 5)
    cluster[2].kill9()
    cluster.wait_for_brokers([1, 3])
    cluster.delete("t")
    cluster.create("t", [1, 2])
    cluster.write("t", "new")
    cluster[2].start()
    cluster.move("t", [2, 1])
    cluster.expect_values("t", ["new"])
    assert [cluster[2].replica_dir("t", partition) for partition in (1, 2)] == [None, None], (
        "directories of the old topic"
    )


@pytest.mark.ci
def test_offsets_of_deleted_topic(ctx):
    """The offsets of a topic are deleted with it, although the group coordinator was down."""
    cluster = ProductionCluster(ctx, 3)
    cluster.create("t", [3])
    cluster.commit("g", "t", 5)
    cluster.move("__consumer_offsets", [1, 2])
    cluster[1].stop()
    assert cluster.committed("g", "t") == 5, "committed offset"
    cluster.delete("t")
    eventually(lambda: cluster.committed("g", "t") == -1, "the offset is deleted")
    cluster.create("t", [3])
    cluster[1].start()
    cluster.move("__consumer_offsets", [1, 2])
    assert cluster.committed("g", "t") == -1, "committed offset"


def test_away_and_back(ctx):
    """A replica that was moved away and back while its broker was paused discards its uncommitted
    records.
    """
    cluster = ProductionCluster(ctx, 3, is_proxied=True)
    cluster.create("t", [1, 2])
    cluster.write("t", "committed")
    (replication,) = cluster.links(2, 1)
    replication.drop()
    succeeded(cluster[1].produce("t", text_batches.encode(["uncommitted"]), acks=1))
    cluster[1].pause()
    cluster.wait_for("t", leader=2)
    cluster.move("t", [2, 3])
    cluster.write("t", "later")
    cluster.reassign("t", [1, 2])
    replication.heal()
    cluster[1].resume()
    cluster.wait_for("t", via=cluster[2], isr=[1, 2])
    cluster.move("t", [1, 2])
    cluster.expect_values("t", ["committed", "later"])


def test_start_offset_in_batch(ctx):
    """A new replica keeps a log start offset in the middle of a batch."""
    cluster = ProductionCluster(ctx)
    cluster.create("t", [1, 2])
    values = numbered(10)
    cluster.write("t", values[:3], values[3:])
    succeeded(delete_records(cluster, "t", 5))
    for replicas in ([3, 4], [2, 1]):
        cluster.move("t", replicas)
        assert cluster.offsets("t") == (5, 10), f"offsets on {replicas}"
        cluster.expect_values("t", values[5:], offset=5)
    cluster.roll([cluster[2], cluster[1]])
    assert cluster.offsets("t") == (5, 10), "offsets after a restart"


def test_expired(ctx):
    """A partition whose records have all expired keeps its end offset on new and on returning
    replicas.
    """
    cluster = ProductionCluster(ctx)
    cluster.create("t", [1, 2])
    cluster.write("t", "first")
    cluster[2].stop()
    cluster.write("t", *numbered(9))
    cluster.alter("t", retention_ms=1)
    eventually(lambda: cluster.offsets("t") == (10, 10), "the records expire")
    cluster.alter("t", retention_ms=None)
    cluster[2].start()
    for replicas in ([2, 1], [3, 4]):
        cluster.move("t", replicas)
        assert cluster.offsets("t") == (10, 10), f"offsets on {replicas}"
    assert cluster.append("t", text_batches.encode(["next"])) == 10, "offset of the next record"


def test_replace_all_brokers(ctx):
    """An open transaction and its offsets survive the replacement of all brokers."""
    cluster = ProductionCluster(ctx, 2)
    cluster.create("t", [1, 2])
    aborted, committed = (
        TransactionalProducer(cluster, "aborted"),
        TransactionalProducer(cluster, "committed"),
    )
    cluster.commit("g", "t", 1)
    for producer, offset in ((committed, 2), (aborted, 3)):
        producer.write("t", producer.id)
        producer.send_offset("g", "t", offset)
    for node_id in (3, 4):
        cluster.add(BROKER, node_id).format().start()
    for topic in ("t", "__consumer_offsets", "__transaction_state"):
        cluster.move(topic, [3, 4])
    for node_id in (1, 2):
        cluster[node_id].stop()
        succeeded(cluster.any.call("UnregisterBroker", BrokerId=node_id))
    cluster.expect_values("t", [])
    committed.end(commit=True)
    aborted.end(commit=False)
    cluster.expect_values("t", ["committed"])
    assert cluster.committed("g", "t") == 2, "committed offset"


@pytest.mark.ci
def test_retry_after_compaction(ctx):
    """A new replica recognizes a retried batch, also after compaction has removed its records."""
    cluster = ProductionCluster(ctx, 3)
    cluster.create("t", [1], cleanup_policy="compact", segment_ms=100, min_cleanable_dirty_ratio=0)
    response = eventually(
        lambda: succeeded(cluster.any.call("InitProducerId", TransactionalId=None)), "a producer id"
    )
    producer = response["ProducerId"], response["ProducerEpoch"]
    batch = text_batches.encode([("key", "first")], producer, 0)
    cluster.append("t", batch)
    eventually(
        lambda: cluster.write("t", ("key", "later")) or "first" not in cluster[1].stored("t"),
        "the first record is compacted",
    )
    cluster.move("t", [2, 3])
    assert cluster.append("t", batch) == 0, "offset of the retried batch"
    cluster.append("t", text_batches.encode([("other", "second")], producer, 1))
    assert [value for value in cluster[2].read("t")[0] if value != "later"] == ["second"], "values"


@pytest.mark.ci
def test_deleted_while_moving(ctx):
    """A topic is deleted during its reassignment."""
    cluster = ProductionCluster(ctx)
    cluster.create("t", [1, 2])
    cluster.write("t", "old")
    cluster[4].stop()
    cluster.reassign("t", [3, 4])
    cluster.wait_for("t", isr=[1, 2, 3])
    cluster.delete("t")
    assert succeeded(cluster.any.call("ListPartitionReassignments", Topics=None))["Topics"] == [], (
        "reassignments"
    )
    cluster[4].start()
    eventually(
        lambda: not any(broker.replica_dir("t") for broker in cluster.brokers),
        "all replicas are deleted",
    )
    cluster.create("t", [4, 3])
    cluster.write("t", "new")
    cluster.expect_values("t", ["new"])


@pytest.mark.ci
def test_fewer_replicas(ctx):
    """Lowering the replication factor waits until the remaining replicas are in sync."""
    cluster = ProductionCluster(ctx, 3)
    cluster.create("t", [1, 2, 3])
    cluster[3].stop()
    cluster.write("t", "v")
    cluster.reassign("t", [3])
    stays(lambda: cluster[1].stored("t") == ["v"], "the leader keeps its records", 3)
    cluster[3].start()
    cluster.wait_for("t", replicas=[3], leader=3)
    cluster.expect_values("t", ["v"])


@pytest.mark.ci
def test_lowered_limits(ctx):
    """A follower copies batches that are larger than the current limits."""
    cluster = ProductionCluster(
        ctx, 3, settings={"replica.fetch.max.bytes": 1000, "replica.fetch.response.max.bytes": 1000}
    )
    cluster.create("t", [1], [1], max_message_bytes=3_000_000)
    for partition in range(2):
        cluster.write("t", "x" * 1_500_000, "small", partition=partition)
    cluster.alter(
        "t", max_message_bytes=1000, cleanup_policy="compact", message_timestamp_before_max_ms=1
    )
    for partition in range(2):
        cluster.move("t", [2, 3], partition)
        assert [len(value) for value in cluster[3].stored("t", partition)] == [1_500_000, 5], (
            "sizes of the records"
        )


@pytest.mark.ci
def test_delete_records_without_follower(ctx):
    """DeleteRecords succeeds while a follower is down, and the follower applies it when it
    returns.
    """
    cluster = ProductionCluster(ctx, 3)
    cluster.create("t", [1, 2])
    cluster.write("t", *numbered(3))
    cluster[2].stop()
    cluster.write("t", *numbered(3, "w"))
    assert succeeded(delete_records(cluster, "t", 4))["LowWatermark"] == 4, "low watermark"
    cluster[2].start()
    cluster.wait_for("t", isr=[1, 2])
    cluster[1].kill9()
    cluster.wait_for("t", leader=2)
    assert cluster.offsets("t") == (4, 6), "offsets"


@pytest.mark.ci
def test_moving_coordinator(ctx):
    """A member of a group stays in it while its coordinator moves to other brokers."""
    cluster = ProductionCluster(ctx)
    join = {
        "GroupId": "g",
        "GroupInstanceId": "static",
        "SessionTimeoutMs": 120000,
        "RebalanceTimeoutMs": 10000,
        "ProtocolType": "test",
        "Protocols": [{"Name": "p", "Metadata": b""}],
    }
    joined = succeeded(cluster.coordinate(GROUP, "g", "JoinGroup", **join))
    member = {
        "GroupId": "g",
        "GroupInstanceId": "static",
        "MemberId": joined["MemberId"],
        "GenerationId": joined["GenerationId"],
    }
    assignments = [{"MemberId": joined["MemberId"], "Assignment": b"a"}]
    succeeded(
        cluster.coordinate(
            GROUP,
            "g",
            "SyncGroup",
            ProtocolType="test",
            ProtocolName="p",
            Assignments=assignments,
            **member,
        )
    )
    for replicas in ([1], [2], [1], [3, 4], [1, 2]):
        cluster.move("__consumer_offsets", replicas)
        succeeded(cluster.coordinate(GROUP, "g", "Heartbeat", **member))


def start_transaction(cluster, topic, replicas):
    """Returns a producer that has written to `topic` and to `t`."""
    producer = TransactionalProducer(cluster)
    cluster.move("__transaction_state", [1, 2])
    for name, assignment in ((topic, replicas), ("t", [1, 2])):
        cluster.create(name, assignment)
        producer.write(name, "first")
    return producer


def expect_next_transaction(cluster, producer):
    producer.write("t", "second")
    producer.end(commit=True)
    cluster.expect_values("t", ["first", "second"])


@pytest.mark.ci
def test_markers_without_partition(ctx):
    """A transaction completes if one of its topics is deleted."""
    cluster = ProductionCluster(ctx, 2)
    producer = start_transaction(cluster, "deleted", [2])
    cluster.delete("deleted")
    producer.end(commit=True)
    cluster.move("__transaction_state", [2, 1])
    expect_next_transaction(cluster, producer)


@pytest.mark.ci
# Apache Kafka 4.4.0 treats a partition without a leader as deleted and skips its marker, so the
# transaction stays open there.
@pytest.mark.ottla
def test_markers_without_leader(ctx):
    """A transaction completes when one of its partitions has a leader again."""
    cluster = ProductionCluster(ctx, 3)
    producer = start_transaction(cluster, "offline", [3])
    cluster[3].stop()
    producer.end(commit=True)
    cluster.expect_values("t", ["first"])
    # The producer cannot start its next transaction while a marker is pending.
    response = cluster.leader("__transaction_state").call(
        "AddOffsetsToTxn", GroupId="g", **producer.identity
    )
    assert response["ErrorCode"] == CONCURRENT_TRANSACTIONS, "error code"
    cluster.move("__transaction_state", [2, 1])
    cluster[3].start()
    expect_next_transaction(cluster, producer)
    cluster.expect_values("offline", ["first"])


def test_timeout_after_move(ctx):
    """The new coordinator aborts a transaction that has timed out, on replicas that have moved
    since.
    """
    cluster = ProductionCluster(
        ctx, settings={"transaction.abort.timed.out.transaction.cleanup.interval.ms": 500}
    )
    cluster.create("t", [1, 2])
    producer = TransactionalProducer(cluster, timeout_s=10)
    producer.write("t", "aborted")
    cluster.write("t", "plain")
    cluster.leader("__transaction_state").kill9()
    cluster.move("t", [broker.id for broker in cluster.brokers if broker.running()][-2:])
    cluster.expect_values("t", ["plain"])
    assert cluster.coordinate(
        TRANSACTION, producer.id, "EndTxn", Committed=True, **producer.identity
    )["ErrorCode"], "the commit succeeded"
