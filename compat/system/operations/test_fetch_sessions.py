"""Idle partitions of fetch sessions (KIP-227), in a cluster with more brokers than replicas.

A partition is idle if the client has all its records. Ottla skips it until it reports a change, or
until the next periodic read of all partitions (decision 53). That read happens only at the start of
a fetch, so a check that uses a single waiting fetch fails if the partition reports nothing.
"""

import time
from contextlib import closing, contextmanager

import pytest

from compat.lib import text_batches
from compat.lib.cluster.production import ProductionCluster
from compat.lib.cluster.requests import (
    NOT_LEADER_OR_FOLLOWER,
    TOPIC_RESOURCE,
    UNKNOWN_TOPIC_OR_PARTITION,
    TransactionalProducer,
    first_partition,
    stays,
    succeeded,
)
from compat.lib.harness import eventually, expect

TOPIC_AUTHORIZATION_FAILED, KAFKA_STORAGE_ERROR, FENCED_LEADER_EPOCH = 29, 56, 74
UNKNOWN_TOPIC_ID, INCONSISTENT_TOPIC_ID = 100, 103
READ_COMMITTED = 1
# The pattern type, operation and permission types of ACLs.
LITERAL, READ, DENY, ALLOW = 3, 3, 2, 3
# The first version whose errors name the current leader (KIP-951).
FETCH_VERSION = 16
LAG_MAX_S = 10
# Only the lag can remove a paused broker from the ISR.
SETTINGS = {"replica.lag.time.max.ms": LAG_MAX_S * 1000, "broker.session.timeout.ms": 120_000}


class Session:
    """A consumer's fetch session with partition 0 of a topic, which is idle at `offset`."""

    def __init__(self, connection, topic_id, offset, leader_epoch, fields):
        self.connection = connection
        self.fields = {"MinBytes": 1, "SessionId": 0, "SessionEpoch": 0, **fields}
        connection.socket.settimeout(60)

        result = self.fetch(Topics=requested(topic_id, offset, leader_epoch))
        assert self.fields["SessionId"], "the broker created no session"
        assert not succeeded(result)["Records"], "the consumer is not at the end"

    def send(self, **fields):
        request = self.connection.frame("Fetch", FETCH_VERSION, self.fields | fields)
        self.connection.socket.sendall(request)

    def receive(self):
        """Returns the result of the only partition, or None if the response omits it."""
        response = self.connection.receive("Fetch", FETCH_VERSION)
        assert response and not response["ErrorCode"], f"the session has ended: {response}"
        self.fields["SessionId"] = response["SessionId"]
        self.fields["SessionEpoch"] += 1

        results = [result for topic in response["Responses"] for result in topic["Partitions"]]
        assert len(results) <= 1, f"more than one partition: {results}"
        return results[0] if results else None

    def fetch(self, **fields):
        self.send(MaxWaitMs=0, **fields)
        return self.receive()

    def wait_during(self, change):
        """Returns the result of a waiting fetch. The socket times out unless `change` ends it."""
        self.send(MaxWaitMs=300_000)
        change()
        return self.receive()

    def next_result(self):
        """Repeats the fetch until a response contains the partition."""
        return eventually(self.fetch, "a response contains the idle partition")


def requested(topic_id, offset, leader_epoch=-1):
    partition = {
        "FetchOffset": offset,
        "CurrentLeaderEpoch": leader_epoch,
        "PartitionMaxBytes": 1 << 20,
    }
    return [{"TopicId": topic_id, "Partitions": [partition]}]


def id_of(broker, topic):
    return succeeded(broker.call("Metadata", Topics=[{"Name": topic}])["Topics"][0])["TopicId"]


@contextmanager
def idle_session(broker, topic, offset=1, leader_epoch=-1, user=None, **fields):
    def has_offset():
        return succeeded(broker.fetch(topic, offset))["HighWatermark"] >= offset

    # A follower learns the high watermark later than the producer gets its response.
    eventually(has_offset, f"broker {broker.id} has the committed records")

    with closing(broker.connect(user)) as connection:
        yield Session(connection, id_of(broker, topic), offset, leader_epoch, fields)


def values(result):
    batches = text_batches.decode(succeeded(result)["Records"])
    records = text_batches.visible(batches, result["AbortedTransactions"] or [])
    return [record.value.decode() for record in records]


def create_topic(cluster, replicas):
    """Returns the name of a new topic with one record."""
    topic = cluster.ctx.unique("idle")
    cluster.create(topic, replicas)
    cluster.write(topic, "first")
    return topic


@pytest.fixture(scope="module")
def cluster(module_ctx):
    return ProductionCluster(module_ctx, settings=SETTINGS)


@pytest.fixture
def topic(cluster):
    """A topic with one record. Broker 1 is its leader, and broker 4 has no replica."""
    return create_topic(cluster, [1, 2, 3])


on_leader_and_follower = pytest.mark.parametrize("broker_id", [1, 2], ids=["leader", "follower"])


@on_leader_and_follower
def test_leader_change(cluster, topic, broker_id):
    """A waiting consumer learns the new leader."""
    epoch = cluster.state(topic).epoch
    with idle_session(cluster[broker_id], topic, leader_epoch=epoch) as session:
        result = session.wait_during(lambda: cluster.move(topic, [3, 2, 1]))

    assert result["ErrorCode"] == FENCED_LEADER_EPOCH, "error code"
    assert result["CurrentLeader"]["LeaderId"] == 3, "current leader"


@on_leader_and_follower
def test_reassignment(cluster, topic, broker_id):
    """A waiting consumer learns that the broker no longer has a replica."""
    with idle_session(cluster[broker_id], topic) as session:
        result = session.wait_during(lambda: cluster.move(topic, [3, 4]))

    assert result["ErrorCode"] == NOT_LEADER_OR_FOLLOWER, "error code"


def test_deleted_topic(cluster, topic):
    """A waiting consumer can tell a deleted topic from a partition that has moved."""
    with idle_session(cluster[1], topic) as session:
        result = session.wait_during(lambda: cluster.delete(topic))

    assert result["ErrorCode"] in (UNKNOWN_TOPIC_OR_PARTITION, UNKNOWN_TOPIC_ID), "error code"


def test_recreated_topic(cluster, topic):
    """A session reads a new topic with the same name only by its new id (KIP-516)."""
    old = [{"TopicId": id_of(cluster[1], topic), "Partitions": [0]}]
    with idle_session(cluster[1], topic) as session:
        cluster.delete(topic)
        cluster.wait_for_metadata()
        cluster.create(topic, [1, 3, 4])
        cluster.write(topic, "new", "newer")

        stale = session.fetch()
        assert stale and stale["ErrorCode"] in (UNKNOWN_TOPIC_ID, INCONSISTENT_TOPIC_ID), "old id"

        new = requested(id_of(cluster[1], topic), 0)
        assert values(session.fetch(Topics=new, ForgottenTopicsData=old)) == ["new", "newer"]


def test_revoked_acl(cluster, topic):
    """The first fetch after the revocation fails, although the partition has not changed."""

    def set_permission(permission):
        acl = {"Principal": "User:alice", "Host": "*", "Operation": READ, "ResourceName": topic}
        acl |= {"ResourceType": TOPIC_RESOURCE, "ResourcePatternType": LITERAL}
        response = cluster.any.call("CreateAcls", Creations=[acl | {"PermissionType": permission}])
        succeeded(response["Results"][0])
        cluster.wait_for_metadata()

    set_permission(ALLOW)
    with idle_session(cluster[1], topic, user="alice") as session:
        set_permission(DENY)

        result = session.fetch()
        assert result and result["ErrorCode"] == TOPIC_AUTHORIZATION_FAILED, "error code"


@on_leader_and_follower
def test_last_stable_offset(cluster, topic, broker_id):
    """A commit ends the wait of a consumer that an open transaction has blocked."""
    producer = TransactionalProducer(cluster, topic)
    producer.write(topic, "committed")

    with idle_session(cluster[broker_id], topic, IsolationLevel=READ_COMMITTED) as session:
        result = session.wait_during(lambda: producer.end(commit=True))

    assert (values(result), result["LastStableOffset"]) == (["committed"], 3)


@on_leader_and_follower
def test_retention(cluster, topic, broker_id):
    """A consumer learns a log start offset that retention has raised."""
    with idle_session(cluster[broker_id], topic) as session:
        cluster.alter(topic, retention_ms=1)
        result = succeeded(session.next_result())

    assert (result["LogStartOffset"], result["HighWatermark"]) == (1, 1)


@on_leader_and_follower
def test_delete_records(cluster, topic, broker_id):
    """DeleteRecords completes although the followers are idle, and a consumer learns its result."""
    topics = [{"Name": topic, "Partitions": [{"Offset": 1}]}]
    with idle_session(cluster[broker_id], topic) as session:
        response = cluster[1].call("DeleteRecords", Topics=topics, TimeoutMs=25_000)
        assert succeeded(first_partition(response))["LowWatermark"] == 1, "low watermark"

        result = session.fetch()
        assert result and result["LogStartOffset"] == 1, "log start offset"


def test_failed_log_directory(ctx):
    """A consumer gets an error from a broker whose log directory has failed."""
    settings = {"replica.high.watermark.checkpoint.interval.ms": 500}
    cluster = ProductionCluster(ctx, 3, log_dirs=2, settings=SETTINGS | settings)
    broker = cluster[1]

    # A broker stops if the directory with its metadata log fails, which is the first one.
    log_dir = broker.log_dirs[1]
    topics = [create_topic(cluster, [1, 2]) for _ in range(4)]
    idle, written, *_ = [name for name in topics if broker.replica_dir(name).parent == log_dir]

    with idle_session(broker, idle) as session:
        # With a file in place of the directory, the checkpoint of a new high watermark fails.
        log_dir.rename(log_dir.with_suffix(".failed"))
        log_dir.touch()
        broker.produce(written, text_batches.encode(["second"]), acks=1)

        assert session.next_result()["ErrorCode"] in (KAFKA_STORAGE_ERROR, NOT_LEADER_OR_FOLLOWER)


def test_idle_follower_stays_in_isr(ctx):
    """The lag of a follower starts when it stops fetching, not when its partition becomes idle."""
    cluster = ProductionCluster(ctx, settings=SETTINGS)
    topic = create_topic(cluster, [1, 2, 3])
    stays(lambda: cluster.state(topic).isr == [1, 2, 3], "the ISR is complete", LAG_MAX_S * 1.2)

    # A follower at the log end is never removed, so only an append shows its recorded lag.
    paused_at = time.monotonic()
    cluster[2].pause()
    succeeded(cluster[1].produce(topic, text_batches.encode(["second"]), acks=1))
    cluster.wait_for(topic, isr=[1, 3])

    # The leader checks the ISR twice per lag time. Its next check would remove a follower whose lag
    # includes the idle time.
    elapsed_s = time.monotonic() - paused_at
    expect(elapsed_s > LAG_MAX_S * 0.6, f"the follower left the ISR after {elapsed_s:.1f} s")
