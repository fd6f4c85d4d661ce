"""Apache Kafka gets the retries of a producer whose batches Ottla has appended, and has only a
producer snapshot (decision 3).
"""

import pytest

from compat.lib import text_batches
from compat.lib.cluster.mixed import MixedCluster
from compat.lib.harness import eventually, expect_eq
from compat.lib.kafka_codec import Connection, Schemas
from compat.lib.paths import KAFKA_HOME

PRODUCER = (7, 0)
IN_FLIGHT = range(1, 5)
NEVER_MS = 600_000
NOT_LEADER_OR_FOLLOWER = 6


def _connect(broker):
    return Connection(Schemas(KAFKA_HOME / "libs"), broker.bootstrap)


def _request(topic, sequence):
    batch = text_batches.encode([f"v{sequence}"], PRODUCER, sequence)
    return {
        "Acks": -1,
        "TimeoutMs": 30_000,
        "TopicData": [{"Name": topic, "PartitionData": [{"Index": 0, "Records": batch}]}],
    }


def _write(broker, topic, sequence):
    """Returns the error code and the offset, as soon as the broker leads the partition."""

    def result():
        partition = _connect(broker).call("Produce", 9, _request(topic, sequence))["Responses"][0][
            "PartitionResponses"
        ][0]
        return partition["ErrorCode"] != NOT_LEADER_OR_FOLLOWER and (
            partition["ErrorCode"],
            partition["BaseOffset"],
        )

    return eventually(result, "the broker leads the partition", 30)


def _high_watermark(broker, topic):
    request = {
        "ReplicaId": -1,
        "Topics": [{"Name": topic, "Partitions": [{"PartitionIndex": 0, "Timestamp": -1}]}],
    }
    return _connect(broker).call("ListOffsets", 7, request)["Topics"][0]["Partitions"][0]["Offset"]


def _leave_batches_unanswered(broker, topic):
    """Writes one batch, and sends more behind a Fetch that delays their responses. Returns the open
    connection.
    """
    expect_eq(_write(broker, topic, 0), (0, 0), "the first batch")
    connection = _connect(broker)
    partitions = [{"Partition": 0, "FetchOffset": 1, "PartitionMaxBytes": 1 << 20}]
    fetch = {
        "MaxWaitMs": NEVER_MS,
        "MinBytes": 1 << 20,
        "Topics": [{"Topic": topic, "Partitions": partitions}],
    }

    frames = [
        connection.frame("Fetch", 12, fetch),
        *(connection.frame("Produce", 9, _request(topic, sequence)) for sequence in IN_FLIGHT),
    ]
    connection.socket.sendall(b"".join(frames))
    eventually(lambda: _high_watermark(broker, topic) > 1, "a batch is committed")
    return connection


def _expect_retries_succeed(broker, topic):
    results = [_write(broker, topic, sequence) for sequence in IN_FLIGHT]
    expect_eq(
        results, [(0, sequence) for sequence in IN_FLIGHT], "error codes and offsets of the retries"
    )


# Apache Kafka starts no Produce request behind a waiting Fetch.
@pytest.mark.ottla
@pytest.mark.ci
def test_retries_after_the_way_back(ctx):
    """Apache Kafka detects the retries after it has replaced Ottla on the same directories."""
    broker = ctx.new_broker()
    topic = ctx.topic(broker=broker)
    unanswered = _leave_batches_unanswered(broker, topic)

    broker.stop()
    unanswered.close()
    broker.hand_over("kafka").start()

    _expect_retries_succeed(broker, topic)


@pytest.mark.ottla
@pytest.mark.timeout(900)
def test_retries_at_a_restarted_follower(ctx):
    """A follower of Apache Kafka detects the retries after it was restarted and elected."""
    cluster = MixedCluster(ctx, kind="ottla")
    leader = cluster.broker("ottla", 1)
    follower = cluster.broker("kafka", 2)
    cluster.wait_for_broker_count(2)
    topic = ctx.unique("replicated")
    ctx.tool(
        "kafka-topics", "--create", "--topic", topic, "--replica-assignment", "1:2", broker=leader
    )
    unanswered = _leave_batches_unanswered(leader, topic)

    follower.restart()
    eventually(
        lambda: (
            "Isr: 1,2"
            in ctx.tool("kafka-topics", "--describe", "--topic", topic, broker=leader).out
        ),
        "the follower is in sync",
        60,
    )
    leader.stop()
    unanswered.close()

    _expect_retries_succeed(follower, topic)
