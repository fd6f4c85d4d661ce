"""Replicas at the ends of their logs: truncations, new log start offsets, moves between disks, and
requests that wait meanwhile.
"""
# The functions that loops define are called in the same iteration.
# ruff: noqa: B023

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest

from compat.lib import batches, text_batches
from compat.lib.cluster.production import ProductionCluster
from compat.lib.cluster.requests import (
    NOT_LEADER_OR_FOLLOWER,
    UNKNOWN_TOPIC_OR_PARTITION,
    TransactionalProducer,
    first_partition,
    ottla,
    stays,
    succeeded,
)
from compat.lib.harness import eventually, expect
from compat.lib.text_batches import numbered

OFFSET_NOT_AVAILABLE, UNKNOWN_TOPIC_ID, INCONSISTENT_TOPIC_ID = 78, 100, 103
LATEST, EARLIEST, MAX_TIMESTAMP = -1, -2, -3
MIB, HOUR_MS = 1 << 20, 3_600_000
# Transactions without a coordinator: the scenario writes the markers.
UNVERIFIED = {"transaction.partition.verification.enable": "false"}
# Paused brokers stay in the ISR.
LONG_TIMEOUTS = {"replica.lag.time.max.ms": 120_000, "broker.session.timeout.ms": 120_000}
COMPACTED = {
    "cleanup_policy": "compact",
    "segment_ms": 100,
    "min_cleanable_dirty_ratio": 0,
    "delete_retention_ms": 0,
}


def fill(cluster, count):
    """Writes batches of almost 1 MiB."""
    batch = text_batches.encode([("filler", "x" * 900_000)])
    for _ in range(count):
        cluster.append("t", batch)


def contents(directory):
    """Returns the bytes of the segments."""
    data = b""
    for segment in sorted(directory.glob("*.log")):
        with suppress(FileNotFoundError):
            data += segment.read_bytes()
    return data


class DiskMove:
    """A move of t-0 to the other disk of a broker, which is throttled until finish() is called."""

    def __init__(self, broker, bytes_per_s=1):
        self.broker = broker
        self.destination = next(
            log_dir for log_dir in broker.log_dirs if log_dir != broker.replica_dir("t").parent
        )
        self.throttle(bytes_per_s)
        directories = [
            {"Path": str(self.destination), "Topics": [{"Name": "t", "Partitions": [0]}]}
        ]
        succeeded(
            broker.call("AlterReplicaLogDirs", Dirs=directories)["Results"][0]["Partitions"][0]
        )
        eventually(self.copied, "the copy has records", 30)

    def throttle(self, bytes_per_s):
        self.broker.cluster.alter(
            self.broker.id, replica_alter_log_dirs_io_max_bytes_per_second=bytes_per_s
        )

    def copied(self):
        return b"".join(contents(directory) for directory in self.destination.glob("t-0.*-future"))

    def is_complete(self):
        return (self.destination / "t-0").is_dir()

    def finish(self):
        expect(not self.is_complete(), "the throttled move is already complete")
        self.throttle(1 << 30)
        eventually(self.is_complete, "the move is complete", 40)


def delete_records(cluster, offset):
    topics = [{"Name": "t", "Partitions": [{"Offset": offset}]}]
    succeeded(
        first_partition(cluster.leader("t").call("DeleteRecords", Topics=topics, TimeoutMs=20000))
    )


def list_offset(broker, timestamp):
    return first_partition(
        broker.call(
            "ListOffsets",
            ReplicaId=-1,
            Topics=[{"Name": "t", "Partitions": [{"Timestamp": timestamp}]}],
        )
    )


def write_in_transaction(cluster, producer_id, value, sequence=0):
    return cluster.append(
        "t",
        text_batches.encode([value], (producer_id, 0), sequence, is_transactional=True),
        TransactionalId=f"txn-{producer_id}",
    )


def write_marker(cluster, producer_id, commit):
    marker = {
        "ProducerId": producer_id,
        "TransactionResult": commit,
        "Topics": [{"Name": "t", "PartitionIndexes": [0]}],
    }
    eventually(
        lambda: succeeded(
            first_partition(
                cluster.leader("t").call("WriteTxnMarkers", Markers=[marker])["Markers"][0]
            )
        ),
        "the marker is written",
    )


def isolate(cluster, node_id):
    cluster[node_id].pause()
    cluster.wait_for_brokers([3 - node_id])


def diverge(cluster, write_lost, write_new):
    """Makes broker 1 truncate the records of `write_lost`, and replace them with those of
    `write_new`.
    """
    isolate(cluster, 2)
    write_lost()
    cluster[1].pause()
    cluster[2].resume()
    cluster.wait_for_brokers([2])
    eventually(lambda: cluster.elect("t", is_unclean=True) == 0, "broker 2 is elected")
    cluster.wait_for("t", leader=2)
    write_new()
    cluster[1].resume()
    for broker in (2, 1):
        cluster.wait_for("t", via=cluster[broker], leader=2, isr=[1, 2])


def with_racks(ctx, **settings):
    """Returns a cluster that has not started yet. The rack of each broker is its id."""
    cluster = ProductionCluster(
        ctx,
        2,
        start=False,
        settings={
            "replica.selector.class": "org.apache.kafka.common.replica.RackAwareReplicaSelector",
            **settings,
        },
    )
    for broker in cluster.brokers:
        broker.overrides["broker.rack"] = broker.id
    return cluster


def preferred_replica(cluster, offset, **options):
    return succeeded(cluster[1].fetch("t", offset, RackId="2", **options))["PreferredReadReplica"]


def in_background(function, *arguments, **options):
    """Returns the future of a request that has had time to arrive."""
    pool = ThreadPoolExecutor(1)
    future = pool.submit(function, *arguments, **options)
    pool.shutdown(wait=False)
    stays(lambda: not future.done(), "the request waits", 1)
    return future


def waiting_fetch(broker, offset, **fields):
    return in_background(
        broker.fetch, "t", offset, MaxWaitMs=100_000, MinBytes=1, wait_s=90, **fields
    )


def test_settings_during_move(ctx):
    """A retention limit that is removed during a move between disks does not apply on the new
    disk.
    """
    cluster = ProductionCluster(ctx, 1, 0, log_dirs=2)
    cluster.create("t", [1], segment_bytes=MIB, retention_bytes=6 * MIB)
    fill(cluster, 6)
    move = DiskMove(cluster[1])
    cluster.alter("t", retention_bytes=None)
    move.finish()
    fill(cluster, 4)
    stays(lambda: cluster.offsets("t") == (0, 10), "the partition has all records", 2)


def test_compaction_during_move(ctx):
    """A key that is deleted during a move between disks stays deleted."""
    cluster = ProductionCluster(ctx, 1, 0, log_dirs=2)
    cluster.create("t", [1], segment_bytes=MIB, **COMPACTED)
    cluster.write("t", ("deleted", "deleted value"), *[(key, "x" * 900_000) for key in numbered(6)])
    move = DiskMove(cluster[1])
    cluster.write("t", ("deleted", None))
    # The cleaner has time to remove the record, and then the tombstone.
    for _ in range(20):
        cluster.write("t", ("other", "v"))
        time.sleep(0.3)
    move.finish()
    eventually(
        lambda: (
            cluster.write("t", ("other", "v"))
            or b"deleted value" not in contents(cluster[1].replica_dir("t"))
        ),
        "compaction removes the record",
        20,
    )


@pytest.mark.slow
def test_deletion_during_move(ctx):
    """A move between disks continues, and stays throttled when the start of the log is deleted."""
    cluster = ProductionCluster(ctx, 1, 0, log_dirs=2)
    cluster.create("t", [1], segment_bytes=MIB)
    fill(cluster, 30)
    move = DiskMove(cluster[1], 500_000)
    eventually(lambda: len(move.copied()) > 8 * MIB, "a part of the log is copied", 40)
    move.throttle(1)
    # Apache Kafka responds only when the copy has the new log start offset, too.
    cluster[1].call(
        "DeleteRecords", Topics=[{"Name": "t", "Partitions": [{"Offset": 23}]}], TimeoutMs=100
    )
    eventually(lambda: cluster.offsets("t") == (23, 30), "the records are deleted")
    # Each segment has one record.
    stays(
        lambda: all(int(segment.stem) < 27 for segment in move.destination.glob("t-0*/*.log")),
        "the remaining records are throttled",
        8,
    )
    move.finish()
    assert cluster.offsets("t") == (23, 30), "offsets"


@pytest.mark.slow
def test_truncation_during_move(ctx):
    """A replica is truncated while it moves between disks."""
    cluster = ProductionCluster(ctx, 2, log_dirs=2)
    cluster.create("t", [1, 2])
    cluster.write("t", "kept")
    moves = []

    def write_lost():
        cluster.write("t", "lost")
        fill(cluster, 12)
        moves.append(DiskMove(cluster[1]))

    diverge(cluster, write_lost, lambda: cluster.write("t", "new", "newer"))
    moves[0].throttle(1 << 30)
    eventually(moves[0].is_complete, "the move is complete", 40)
    cluster.move("t", [1, 2])
    cluster.expect_values("t", ["kept", "new", "newer"])


@pytest.mark.ci
def test_follower_without_listener(ctx):
    """A consumer is not directed to a follower that lacks its listener (KIP-392)."""
    cluster = with_racks(ctx)
    cluster[2].overrides["listeners"] = ",".join(
        listener
        for listener in cluster[2].properties()["listeners"].split(",")
        if not listener.startswith("APPS")
    )
    cluster[1].overrides["super.users"] = cluster.settings["super.users"] + ";User:alice"
    cluster.start()
    cluster.create("t", [1, 2])
    cluster.write("t", "v")
    eventually(
        lambda: preferred_replica(cluster, 0) == 2,
        "the follower is preferred on the listener that it has",
    )
    assert preferred_replica(cluster, 0, user="alice") == -1, (
        "preferred replica on the other listener"
    )


@pytest.mark.slow
def test_follower_with_shorter_retention(ctx):
    """A consumer is not directed to a follower whose shorter retention has deleted its offset
    (KIP-392).
    """
    cluster = with_racks(ctx)
    cluster[2].overrides["log.retention.ms"] = HOUR_MS
    cluster.start()
    cluster.create("t", [1, 2])
    cluster.append("t", batches.batch([b"old"], timestamp=int(time.time() * 1000) - 2 * HOUR_MS))
    eventually(lambda: cluster[2].stored("t") == [], "the follower deletes the record")
    eventually(
        lambda: [preferred_replica(cluster, offset) for offset in (0, 1)] == [-1, 2],
        "only the leader serves the old record",
    )
    cluster.write("t", "new")
    cluster.expect_values("t", ["old", "new"])
    cluster.move("t", [2, 1])
    cluster.write("t", "newer")
    eventually(
        lambda: cluster[1].fetch("t", 2)["LogStartOffset"] == 1,
        "the former leader takes over the log start offset",
    )


@pytest.mark.ci
@pytest.mark.slow
def test_waiting_on_follower(ctx):
    """A consumer that waits on a follower gets only committed transactions, also after an election
    (KIP-392).
    """
    cluster = ProductionCluster(ctx, 2, settings=UNVERIFIED)
    cluster.create("t", [1, 2])
    write_in_transaction(cluster, 1, "aborted")
    write_in_transaction(cluster, 2, "committed")
    waiting = waiting_fetch(cluster[2], 0, IsolationLevel=1)
    write_marker(cluster, 1, commit=False)
    response = succeeded(waiting.result())
    assert (response["LastStableOffset"], response["AbortedTransactions"]) == (
        1,
        [{"ProducerId": 1, "FirstOffset": 0}],
    ), "state of the transactions"
    cluster.move("t", [2, 1])
    waiting = waiting_fetch(cluster[1], 1, IsolationLevel=1)
    write_marker(cluster, 2, commit=True)
    assert succeeded(waiting.result())["LastStableOffset"] == 4, "last stable offset"
    assert cluster[1].read("t") == (["committed"], 0), "values and error code"


@pytest.mark.ci
def test_waiting_on_removed_replica(ctx):
    """A waiting consumer can tell a partition that has moved from one that was deleted."""
    cluster = ProductionCluster(ctx, 2)
    cluster.create("t", [1])
    waiting = waiting_fetch(cluster[1], 0)
    cluster.move("t", [2])
    assert waiting.result()["ErrorCode"] == NOT_LEADER_OR_FOLLOWER, (
        "error code after the reassignment"
    )
    waiting = waiting_fetch(cluster[2], 0)
    cluster.delete("t")
    assert waiting.result()["ErrorCode"] == UNKNOWN_TOPIC_OR_PARTITION, (
        "error code after the deletion"
    )


@pytest.mark.ci
@pytest.mark.slow
def test_same_leader_in_next_epoch(ctx):
    """A waiting producer and its transaction complete when a hanging follower is removed from their
    partitions.
    """
    cluster = ProductionCluster(ctx, 2, settings=LONG_TIMEOUTS)
    cluster.create("t", [1, 2])
    producer = TransactionalProducer(cluster)
    cluster.move("__transaction_state", [1, 2])
    producer.write("t", "first")
    cluster[2].pause()
    waiting = in_background(
        cluster[1].produce,
        "t",
        producer.batch("t", "second"),
        timeout_s=60,
        wait_s=70,
        TransactionalId=producer.id,
    )
    for topic in ("t", "__transaction_state"):
        cluster.move(topic, [1])
    succeeded(waiting.result())
    producer.end(commit=True)
    cluster.expect_values("t", ["first", "second"])
    cluster[2].resume()
    producer.write("t", "third")
    cluster.move("__transaction_state", [2])
    producer.end(commit=True)
    cluster.expect_values("t", ["first", "second", "third"])


@pytest.mark.slow
def test_truncated_transactions(ctx):
    """A truncated replica forgets the markers, aborted transactions and sequences that it has
    lost.
    """
    cluster = ProductionCluster(ctx, 2, settings=UNVERIFIED)
    cluster.create("t", [1, 2], segment_ms=100)
    write_in_transaction(cluster, 1, "open")

    def write(value, commit):
        write_in_transaction(cluster, 2, value)
        write_marker(cluster, 2, commit)

    def write_lost():
        write("aborted", commit=False)
        write_in_transaction(cluster, 1, "lost", 1)
        write_marker(cluster, 1, commit=False)

    diverge(cluster, write_lost, lambda: write("committed", commit=True))
    cluster.move("t", [1, 2])
    assert succeeded(cluster[1].fetch("t", 0, IsolationLevel=1))["LastStableOffset"] == 0, (
        "last stable offset"
    )
    assert write_in_transaction(cluster, 1, "retried", 1) == 3, "offset of the retried batch"
    write_marker(cluster, 1, commit=True)
    cluster.expect_values("t", ["open", "committed", "retried"])


@pytest.mark.slow
def test_truncated_timestamps(ctx):
    """A truncated replica finds and expires records by the timestamps that it still has."""
    cluster = ProductionCluster(ctx, 2)
    cluster.create("t", [1, 2], index_interval_bytes=1)
    now_ms = int(time.time() * 1000)

    def write(*ages_h):
        for age_h in ages_h:
            cluster.append("t", batches.batch([b"v"], timestamp=now_ms - age_h * HOUR_MS))

    write(9, 7, 8)
    diverge(cluster, lambda: write(1, 0), lambda: write(10, 5, 6))
    cluster.move("t", [1, 2])
    timestamps = (MAX_TIMESTAMP, now_ms - 8 * HOUR_MS, now_ms - 6 * HOUR_MS, now_ms - 2 * HOUR_MS)
    offsets = eventually(
        lambda: [
            succeeded(list_offset(cluster[1], timestamp))["Offset"] for timestamp in timestamps
        ],
        "the leader lists offsets",
    )
    assert offsets == [4, 1, 4, -1], "offsets"
    cluster.alter("t", retention_ms=4 * HOUR_MS)
    eventually(lambda: cluster.offsets("t") == (6, 6), "the records expire")


@pytest.mark.slow
def test_transactions_before_log_start(ctx):
    """A follower that restarts at the log start offset drops its finished transactions, and tracks
    the later ones.
    """
    cluster = ProductionCluster(ctx, 2, settings=UNVERIFIED)
    cluster.create("t", [1, 2], segment_ms=100)
    write_in_transaction(cluster, 1, "deleted")
    write_in_transaction(cluster, 2, "deleted")
    isolate(cluster, 2)
    write_marker(cluster, 1, commit=True)
    write_in_transaction(cluster, 3, "deleted")
    write_in_transaction(cluster, 2, "aborted", 1)
    write_in_transaction(cluster, 3, "open", 1)
    write_marker(cluster, 2, commit=False)
    delete_records(cluster, 4)
    cluster[2].resume()
    cluster.wait_for("t", isr=[1, 2], via=cluster[1])
    cluster[2].restart()
    cluster.move("t", [2, 1])
    cluster.expect_values("t", [], offset=4)
    assert write_in_transaction(cluster, 3, "open", 1) == 5, "offset of the retried batch"
    write_marker(cluster, 3, commit=True)
    cluster.expect_values("t", ["open"], offset=4)


@pytest.mark.slow
def test_epochs_on_new_replica(ctx):
    """A new replica knows the leader epochs from its log start offset on (KIP-320)."""
    cluster = ProductionCluster(ctx, 2)
    cluster.create("t", [1, 2])
    epochs = []
    for replicas, values in (([1, 2], ["a"]), ([2, 1], ["b", "c"]), ([1], ["d"])):
        cluster.move("t", replicas)
        epochs.append(cluster.state("t", via=cluster[replicas[0]]).epoch)
        cluster.write("t", values)

    def end_of(broker, epoch):
        with closing(broker.connect()) as connection:
            request = {
                "ReplicaId": -1,
                "Topics": [{"Topic": "t", "Partitions": [{"LeaderEpoch": epoch}]}],
            }
            response = succeeded(
                first_partition(connection.call("OffsetForLeaderEpoch", 4, request))
            )
        return response["LeaderEpoch"], response["EndOffset"]

    for start, broker, ends in ((2, cluster[2], (2, 3, 4)), (4, cluster[1], (4, 4, 4))):
        delete_records(cluster, start)
        eventually(lambda: not broker.replica_dir("t"), "the former replica is deleted")
        cluster.move("t", [broker.id])
        assert [end_of(broker, epoch) for epoch in epochs] == list(
            zip(epochs, ends, strict=False)
        ), f"ends of the epochs on broker {broker.id}"
        assert cluster.offsets("t") == (start, 4), "offsets"


@pytest.mark.slow
def test_offsets_after_election(ctx):
    """A new leader lists no end offset until its high watermark has caught up (KIP-207)."""
    cluster = ProductionCluster(ctx, 3, settings=LONG_TIMEOUTS)
    cluster.create("t", [1, 2, 3])
    cluster.append(
        "t", batches.batch([b"committed"], timestamp=(now_ms := int(time.time() * 1000)) - 1)
    )
    cluster[3].pause()
    succeeded(cluster[1].produce("t", batches.batch([b"pending"], timestamp=now_ms), acks=1))
    eventually(lambda: "pending" in cluster[2].stored("t"), "broker 2 has the record")
    cluster.move("t", [2, 1, 3])
    errors = [
        list_offset(cluster[2], timestamp)["ErrorCode"]
        for timestamp in (LATEST, now_ms, MAX_TIMESTAMP, EARLIEST)
    ]
    assert errors == [OFFSET_NOT_AVAILABLE] * 3 + [0], "error codes"
    cluster[3].resume()
    assert cluster.offsets("t") == (0, 2), "offsets"


@pytest.mark.slow
def test_formerly_compacted(ctx):
    """A new replica of a topic that is no longer compacted keeps its records across a crash."""
    cluster = ProductionCluster(ctx, 2)
    cluster.create("t", [1], **COMPACTED)
    for key in numbered(4):
        cluster.write("t", ("overwritten", "outdated"), (key, key))
    eventually(
        lambda: (
            cluster.write("t", ("overwritten", "v")) or "outdated" not in cluster[1].stored("t")
        ),
        "the log is compacted",
        30,
    )
    cluster.alter("t", cleanup_policy="delete", segment_ms=None)
    cluster.move("t", [2])
    values, _ = cluster[2].read("t")
    assert set(numbered(4)) <= set(values), f"records are missing: {values}"
    cluster[2].kill9()
    cluster[2].start()
    cluster.expect_values("t", values)
    cluster.move("t", [1])
    cluster.expect_values("t", values)


@pytest.mark.ci
@pytest.mark.slow
def test_session_of_recreated_topic(ctx):
    """A fetch session does not continue in a topic that was deleted and created again (KIP-516)."""
    cluster = ProductionCluster(ctx, 2)

    def create(*values):
        cluster.create("t", [1, 2])
        cluster.write("t", *values)
        return cluster[1].call("Metadata", Topics=[{"Name": "t"}])["Topics"][0]["TopicId"]

    def wanted(topic_id, offset):
        return [
            {"TopicId": topic_id, "Partitions": [{"FetchOffset": offset, "PartitionMaxBytes": MIB}]}
        ]

    old_id = create("old")
    with closing(cluster[1].connect()) as connection:

        def fetch(epoch, **fields):
            response = succeeded(connection.call("Fetch", 16, {"SessionEpoch": epoch, **fields}))
            return response["SessionId"], {
                topic["TopicId"]: topic["Partitions"][0] for topic in response["Responses"]
            }

        session, _ = fetch(0, Topics=wanted(old_id, 1))
        cluster.delete("t")
        new_id = create("new", "newer")
        stale = fetch(1, SessionId=session)[1][old_id]
        assert (
            stale["ErrorCode"] in (UNKNOWN_TOPIC_ID, INCONSISTENT_TOPIC_ID) and not stale["Records"]
        ), f"the old topic is served: {stale}"
        _, topics = fetch(
            2,
            SessionId=session,
            Topics=wanted(new_id, 0),
            ForgottenTopicsData=[{"TopicId": old_id, "Partitions": [0]}],
        )
    assert list(topics) == [new_id], "topics"
    assert [
        record.value
        for record in text_batches.visible(text_batches.decode(topics[new_id]["Records"]), [])
    ] == [b"new", b"newer"], "values"
    assert cluster[2].stored("t") == ["new", "newer"], "records of the follower"


def test_deletion_after_the_death_of_a_follower(ctx):
    """DeleteRecords completes when a follower that has already left the ISR is fenced."""
    cluster = ProductionCluster(ctx, 3)
    cluster.create("t", [1, 2])
    cluster.create("single", [2])
    cluster.write("t", "a", "b")
    cluster[2].kill9()
    cluster.wait_for("t", isr=[1])
    response = cluster[1].call(
        "DeleteRecords",
        wait_s=90,
        Topics=[{"Name": "t", "Partitions": [{"Offset": 1}]}],
        TimeoutMs=60000,
    )
    assert succeeded(first_partition(response))["LowWatermark"] == 1, "low watermark"


@pytest.mark.ci
@pytest.mark.slow
def test_two_deaths_with_unclean_elections(ctx):
    """No write is acknowledged without a dead follower before it is fenced, because an unclean
    election can choose that follower.
    """
    cluster = ProductionCluster(
        ctx, 3, settings={"broker.session.timeout.ms": 60000, "replica.lag.time.max.ms": 60000}
    )
    cluster.create("t", [1, 2], unclean_leader_election_enable="true")
    cluster.create("clean", [1, 2])
    cluster[2].kill9()
    if ctx.suite.kind == "ottla":
        cluster.wait_for("clean", isr=[1])
    assert cluster[1].produce("t", text_batches.encode(["v"]), timeout_s=2)["ErrorCode"] == 7, (
        "REQUEST_TIMED_OUT"
    )


@pytest.mark.ottla
@pytest.mark.parametrize("min_isr", [2, pytest.param(1, marks=pytest.mark.slow)])
def test_minimum_isr_is_set_during_an_outage(ctx, min_isr):
    """An offline partition returns with its last leader. An unchanged value, which the Helm chart
    sets, keeps all ELRs.
    """
    cluster = ProductionCluster(ctx, 4, settings={"min.insync.replicas": 2})
    cluster.create("offline", [1, 2, 3])
    cluster.create("online", [4, 3])
    cluster.write("offline", "v")
    for node_id in (1, 2, 3):
        cluster[node_id].stop()
    cluster.wait_for("offline", leader=-1, elr=[2, 3])
    code, output = ottla(
        "config",
        "set",
        "broker/default",
        f"min.insync.replicas={min_isr}",
        "--yes",
        "-b",
        cluster[4].bootstrap,
    )
    assert code == 0, output
    cluster.wait_for_metadata()
    assert cluster.state("online").elr == ([3] if min_isr == 2 else []), (
        "ELR of the partition that has a leader"
    )
    cluster[3].start()
    cluster.wait_for("offline", leader=3)
    cluster[1].start()
    cluster.expect_values("offline", ["v"])
