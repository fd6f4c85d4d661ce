"""An Ottla broker with a scripted controller (compat/lib/controller.py). Needs no JVM and takes a
second or two.
"""
# The functions that loops define are called in the same iteration.
# ruff: noqa: B023

import time

import pytest

from compat.lib.batches import batch
from compat.lib.controller import Controller
from compat.lib.harness import eventually, expect_eq
from compat.lib.kafka_codec import Connection, Schemas
from compat.lib.paths import KAFKA_HOME, ROOT

pytestmark = pytest.mark.ottla

BROKER, OTHER = 2, 1
NOT_LEADER = 6
GOLDEN = ROOT / "tests/golden/kafka-4.3.1-metadata/00000000000000000049-0000000001.checkpoint"
FEATURES = [
    ("FeatureLevelRecord", 0, {"Name": name, "FeatureLevel": level})
    for name, level in (("metadata.version", 30), ("group.version", 1), ("transaction.version", 2))
]


def follow(ctx, controller, node_id=BROKER):
    """Starts a broker with this controller, and returns it with a connection once it serves
    clients.
    """
    broker = ctx.new_broker({"process.roles": "broker", "node.id": node_id}, start=False)
    broker.overrides.update(
        {
            "listeners": f"PLAINTEXT://{broker.bootstrap}",
            "controller.quorum.bootstrap.servers": controller.address,
        }
    )
    broker.format_options = []
    restart(broker)
    return broker, Connection(Schemas(KAFKA_HOME / "libs"), broker.bootstrap)


def restart(broker):
    broker.start()
    eventually(lambda: "is ready" in broker.log_text(), "the node is ready", interval_s=0.05)


def topics(connection):
    """Returns the leaders of all partitions by topic."""
    answer = connection.call("Metadata", 12, {"Topics": None})
    return {
        topic["Name"]: [partition["LeaderId"] for partition in topic["Partitions"]]
        for topic in answer["Topics"]
    }


def test_asks(ctx):
    """A broker applies metadata changes and sends its requests to the controller."""
    controller = Controller()
    controller.append(*FEATURES)
    broker, connection = follow(ctx, controller)
    created = connection.call(
        "CreateTopics",
        7,
        {
            "Topics": [{"Name": "mine", "NumPartitions": 2, "ReplicationFactor": 1}],
            "timeoutMs": 1000,
        },
    )
    assert created["Topics"][0]["ErrorCode"] == 0, "the controller's answer"
    # Serialized principal and address of the client. The principal consists of the version, the
    # type, the name, the flag for token authentication, and the empty tagged fields.
    (envelope,) = controller.asked_for("Envelope")
    assert (envelope["RequestPrincipal"], envelope["ClientHostAddress"]) == (
        b"\0\0\5User\nANONYMOUS\0\0",
        b"\x7f\0\0\1",
    ), "principal and client address"
    eventually(lambda: topics(connection) == {"mine": [BROKER, BROKER]}, "the topic is known")
    other = {
        "BrokerId": OTHER,
        "EndPoints": [{"Name": "PLAINTEXT", "Host": "127.0.0.1", "Port": 9}],
        "Fenced": False,
        "LogDirs": [b"a" * 16],
    }
    controller.append(("RegisterBrokerRecord", 4, other))
    controller.topic("theirs", [OTHER])
    eventually(
        lambda: topics(connection).get("theirs") == [OTHER], "the other broker's topic is known"
    )
    produced = connection.call(
        "Produce",
        12,
        {
            "Acks": -1,
            "TimeoutMs": 5000,
            "TopicData": [
                {"Name": name, "PartitionData": [{"Index": 0, "Records": batch([b"x"])}]}
                for name in ("mine", "theirs")
            ],
        },
    )
    mine, theirs = [topic["PartitionResponses"][0] for topic in produced["Responses"]]
    assert (mine["ErrorCode"], theirs["ErrorCode"], theirs["CurrentLeader"]["LeaderId"]) == (
        0,
        NOT_LEADER,
        OTHER,
    ), "errors and leader hint of Produce"

    broker.kill9()
    restart(broker)
    connection = Connection(connection.schemas, broker.bootstrap)
    assert topics(connection)["mine"] == [BROKER, BROKER], "after a crash"
    began = time.monotonic()
    assert broker.stop() == 0, "the exit code"
    assert time.monotonic() - began < 30, "the shutdown took more than 30 s"
    assert controller.asked_for("BrokerHeartbeat")[-1]["WantShutDown"], (
        "the last heartbeat does not request the shutdown"
    )
    controller.close()


def test_snapshot(ctx):
    """A new broker starts from the leader's snapshot."""
    controller = Controller((GOLDEN.read_bytes(), 49, 1))
    controller.append(("NoOpRecord", 0, {}))
    broker, connection = follow(ctx, controller)
    assert len(controller.asked_for("FetchSnapshot")) > 1, (
        "the snapshot was fetched with a single request"
    )
    assert sorted(topics(connection)) == ["fix-a", "fix-b"], "topics of the snapshot"
    assert broker.stop() == 0, "the exit code"
    files = {path.name for path in (broker.data_dir / "__cluster_metadata-0").iterdir()}
    assert GOLDEN.name in files and "00000000000000000049.log" in files, (
        f"the snapshot, and the log behind it: {files}"
    )
    restart(broker)
    assert sorted(topics(Connection(connection.schemas, broker.bootstrap))) == ["fix-a", "fix-b"], (
        "after a restart"
    )
    controller.close()


def stable_offset(connection, partition):
    """Returns the last stable offset."""
    asked = {"Partition": partition, "FetchOffset": 0, "PartitionMaxBytes": 1000}
    answer = connection.call(
        "Fetch",
        11,
        {
            "ReplicaId": -1,
            "IsolationLevel": 1,
            "SessionEpoch": -1,
            "Topics": [{"Topic": "t", "Partitions": [asked]}],
        },
    )
    return answer["Responses"][0]["Partitions"][0]["LastStableOffset"]


def test_transaction(ctx):
    """A transaction with partitions on two brokers."""
    controller = Controller()
    controller.append(*FEATURES)
    brokers = [follow(ctx, controller, node_id) for node_id in (OTHER, BROKER)]
    connections = [connection for _, connection in brokers]
    controller.topic("__transaction_state", [OTHER])
    controller.topic("t", [OTHER], [BROKER])
    eventually(
        lambda: all(topics(connection).get("t") == [OTHER, BROKER] for connection in connections),
        "both know the topic",
    )
    start = {
        "TransactionalId": "x",
        "TransactionTimeoutMs": 60000,
        "ProducerId": -1,
        "ProducerEpoch": -1,
    }
    ours = eventually(
        lambda: answered(connections[0].call("InitProducerId", 4, start)),
        "the coordinator is there",
    )
    for index, connection in enumerate(connections):
        records = batch([b"x"], ours["ProducerId"], ours["ProducerEpoch"], 0, transactional=True)
        topic = {"Name": "t", "PartitionData": [{"Index": index, "Records": records}]}
        produced = connection.call(
            "Produce",
            12,
            {"TransactionalId": "x", "Acks": -1, "TimeoutMs": 5000, "TopicData": [topic]},
        )
        assert produced["Responses"][0]["PartitionResponses"][0]["ErrorCode"] == 0, (
            f"error of Produce on broker {index}"
        )
        assert stable_offset(connection, index) == 0, "nothing is committed yet"
    end = {
        "TransactionalId": "x",
        "ProducerId": ours["ProducerId"],
        "ProducerEpoch": ours["ProducerEpoch"],
        "Committed": True,
    }
    assert connections[0].call("EndTxn", 5, end)["ErrorCode"] == 0, "the end"
    # The record and the transaction marker after it.
    for index, connection in enumerate(connections):
        eventually(
            lambda: stable_offset(connection, index) == 2,
            f"the marker is written to broker {index}",
        )
    controller.close()


def answered(answer):
    return answer if answer["ErrorCode"] == 0 else None


def test_another_controller(ctx):
    """A broker follows a new controller after the old one is removed."""
    first = Controller()
    first.append(*FEATURES)
    broker, connection = follow(ctx, first)
    second = first.hand_over()
    for name in ("one", "two"):
        created = connection.call(
            "CreateTopics",
            7,
            {
                "Topics": [{"Name": name, "NumPartitions": 1, "ReplicationFactor": 1}],
                "timeoutMs": 1000,
            },
        )
        assert created["Topics"][0]["ErrorCode"] == 0, "the answer of the controller that leads"
        eventually(lambda: name in topics(connection), "the topic of the new controller is known")
        first.close()
    eventually(lambda: second.asked_for("BrokerHeartbeat"), "heartbeats go to it")
    assert broker.stop() == 0, "the exit code"
    second.close()


def test_replicas(ctx):
    """Two brokers replicate from each other, and a restarted one catches up."""
    controller = Controller()
    controller.append(*FEATURES)
    brokers = [follow(ctx, controller, node_id) for node_id in (OTHER, BROKER)]
    controller.topic("r", [OTHER, BROKER], [BROKER, OTHER])
    connections = [connection for _, connection in brokers]
    eventually(
        lambda: all(topics(connection).get("r") == [OTHER, BROKER] for connection in connections),
        "both know the topic",
    )

    def produce(index, connection):
        topic = {"Name": "r", "PartitionData": [{"Index": index, "Records": batch([b"x"])}]}
        answer = connection.call(
            "Produce", 12, {"Acks": -1, "TimeoutMs": 10000, "TopicData": [topic]}
        )
        expect_eq(
            answer["Responses"][0]["PartitionResponses"][0]["ErrorCode"],
            0,
            f"acks=all of partition {index}",
        )

    def is_same(index):
        first, second = [
            broker.partition_dir("r", index) / "00000000000000000000.log" for broker, _ in brokers
        ]
        return first.read_bytes() == second.read_bytes() != b""

    for index, connection in enumerate(connections):
        produce(index, connection)
        eventually(lambda: is_same(index), "the follower has the leader's bytes")
    brokers[1][0].kill9()
    restart(brokers[1][0])
    produce(0, connections[0])
    eventually(lambda: is_same(0), "it has caught up")
    controller.close()
