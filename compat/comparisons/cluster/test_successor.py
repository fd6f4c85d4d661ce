"""A transaction coordinator that has lost its partition to another broker and does not know it yet.

With `transaction.version` 2, partitions inform the coordinator of a new transaction, and the
producer ends it. If the coordinator moves in between, the partitions already know the new one, but
the producer and the old coordinator may not. The old coordinator then receives EndTxn for a
transaction that it does not know.
"""

import os
import signal
import threading

import pytest

from compat.lib.batches import batch
from compat.lib.cluster.mixed import MixedCluster
from compat.lib.harness import eventually, expect_eq
from compat.lib.kafka_codec import Connection, Schemas
from compat.lib.paths import KAFKA_HOME

SETTINGS = {
    "transaction.state.log.num.partitions": "1",
    "transaction.state.log.replication.factor": "2",
}
ID = "mover"
NOT_COORDINATOR, INVALID_TXN_STATE = 16, 48


class Producer:
    """A transactional producer for one partition. It always uses the coordinator that it found
    first.
    """

    def __init__(self, schemas, brokers):
        self.schemas, self.brokers = schemas, brokers
        eventually(
            lambda: self.coordinator(brokers[0]) is not None, "there is a coordinator", timeout_s=60
        )
        self.old = self.coordinator(brokers[0])
        self.to_old = Connection(schemas, self.old.bootstrap)
        response = eventually(self.begin, "the producer gets an id", timeout_s=60)
        self.identity = {
            "ProducerId": response["ProducerId"],
            "ProducerEpoch": response["ProducerEpoch"],
        }

    def coordinator(self, through):
        """Returns the coordinator according to this broker."""
        connection = Connection(self.schemas, through.bootstrap)
        answer = connection.call("FindCoordinator", 4, {"KeyType": 1, "CoordinatorKeys": [ID]})[
            "Coordinators"
        ][0]
        connection.close()
        return next(
            (
                broker
                for broker in self.brokers
                if answer["ErrorCode"] == 0 and broker.id == answer["NodeId"]
            ),
            None,
        )

    def begin(self):
        answer = self.to_old.call(
            "InitProducerId", 5, {"TransactionalId": ID, "TransactionTimeoutMs": 60_000}
        )
        return answer if answer["ErrorCode"] == 0 else None

    def send(self, leader, topic):
        records = batch(
            [b"v"],
            self.identity["ProducerId"],
            self.identity["ProducerEpoch"],
            0,
            transactional=True,
        )
        data = {"Name": topic, "PartitionData": [{"Index": 0, "Records": records}]}
        request = {"TransactionalId": ID, "Acks": 1, "TimeoutMs": 10_000, "TopicData": [data]}
        connection = Connection(self.schemas, leader.bootstrap)
        written = lambda: (
            connection.call("Produce", 12, request)["Responses"][0]["PartitionResponses"][0][
                "ErrorCode"
            ]
            == 0
        )
        eventually(written, "the batch is written", timeout_s=30)

    def is_complete(self):
        state = self.to_old.call("DescribeTransactions", 0, {"TransactionalIds": [ID]})[
            "TransactionStates"
        ][0]
        return state["TransactionState"] == "CompleteCommit"

    def commit(self, connection):
        answer = connection.call(
            "EndTxn", 5, {"TransactionalId": ID, "Committed": True, **self.identity}
        )
        if answer["ErrorCode"] == 0:
            self.identity = {key: answer[key] for key in self.identity}
        return answer["ErrorCode"]


def commit_at_old_and_new_coordinator(ctx):
    """Returns the response of a coordinator that was suspended while another one replaced it, and
    the response of the new one.
    """
    cluster = MixedCluster(ctx, kind=ctx.suite.kind, settings=SETTINGS)
    brokers = [cluster.broker(ctx.suite.kind, node_id, settings=SETTINGS) for node_id in (1, 2)]
    cluster.wait_for_broker_count(2)
    producer = Producer(Schemas(KAFKA_HOME / "libs"), brokers)
    old, new = producer.old, next(broker for broker in brokers if broker is not producer.old)
    topic = ctx.unique("t")
    ctx.tool(
        "kafka-topics",
        "--create",
        "--topic",
        topic,
        "--replica-assignment",
        f"{new.id}",
        broker=new,
    )
    producer.send(new, topic)
    expect_eq(producer.commit(producer.to_old), 0, "commit of the first transaction")
    eventually(producer.is_complete, "the first transaction is complete")
    os.kill(old.pid, signal.SIGSTOP)
    try:
        eventually(
            lambda: producer.coordinator(new) is new, "the other broker coordinates", timeout_s=60
        )
        producer.send(new, topic)
        # The request arrives at the frozen coordinator before it can learn of its successor.
        threading.Timer(0.5, os.kill, (old.pid, signal.SIGCONT)).start()
        error = producer.commit(producer.to_old)
    finally:
        os.kill(old.pid, signal.SIGCONT)
    return error, producer.commit(Connection(producer.schemas, new.bootstrap))


@pytest.mark.timeout(900)
def test_old_coordinator(ctx):
    """Producers survive a move of their transaction coordinator."""
    old, new = commit_at_old_and_new_coordinator(ctx)
    # Producers cannot continue after INVALID_TXN_STATE. Apache Kafka 4.3.1 returns it if the
    # request arrives before the old coordinator has learned of its successor.
    assert old == NOT_COORDINATOR or ctx.peer and old == INVALID_TXN_STATE, (
        f"the old coordinator returned error {old}"
    )
    assert new == 0, "the new coordinator"
