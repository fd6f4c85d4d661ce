"""Requests for a topic with many partitions, as the Java clients send them with keyed records."""

import struct
import time
from functools import cache

from compat.lib import batches, build
from compat.lib.kafka_codec import Connection, Schemas
from compat.lib.paths import KAFKA_HOME, LIB

# The versions that the Java clients of Apache Kafka 4.4 use.
PRODUCE_VERSION = 13
FETCH_VERSION = 18
KEY = struct.pack(">q", 1)
VALUE = bytes(1024)
NO_SESSION = 0
# The session epoch of a full fetch that opens no session.
FINAL_EPOCH = -1
CREATION_TIMEOUT_S = 120


class Client:
    """An idempotent producer and a consumer of a new topic on a `CountedBroker`."""

    def __init__(self, broker, topic, partitions):
        self.broker = broker
        self.connection = Connection(schemas(), broker.bootstrap)
        self.consumer = Connection(schemas(), broker.bootstrap)
        self.partitions = partitions
        # Also the fetch offsets of the consumer, and the sequence numbers of the producer.
        self.end_offsets = [0] * partitions
        self.next_partition = 0

        self.topic_id = self._create(topic)
        self.producer_id = self._init_producer_id()
        self.session_id = NO_SESSION
        self.session_epoch = 0
        # The partitions whose fetch offset the session does not have yet.
        self.advanced = range(partitions)

    def produce(self, batch_count):
        """Sends one record for each of the next partitions, and returns their indexes."""
        partitions = [(self.next_partition + n) % self.partitions for n in range(batch_count)]
        self.next_partition += batch_count

        data = [{"Index": partition, "Records": self._batch(partition)} for partition in partitions]
        request = {
            "TransactionalId": None,
            "Acks": -1,
            "TimeoutMs": 30_000,
            "TopicData": [{"TopicId": self.topic_id, "PartitionData": data}],
        }
        (topic,) = self.connection.call("Produce", PRODUCE_VERSION, request)["Responses"]

        for result in topic["PartitionResponses"]:
            require(result["ErrorCode"] == 0, "Produce", result)
            self.end_offsets[result["Index"]] += 1
        return partitions

    def start_fetching(self, uses_session):
        """Sends a full fetch at the end of all partitions. librdkafka uses no session."""
        if not uses_session:
            self.session_epoch = FINAL_EPOCH
        self._send_fetch(wait_ms=0)
        self._receive_fetch(expected=[])

    def fetch_next_batch(self):
        """Sends a fetch, and then the record for which it waits."""
        self._send_fetch(wait_ms=10_000)
        self._receive_fetch(expected=self.produce_when_idle())

    def produce_when_idle(self):
        """Like `produce(1)`, after the broker has processed the requests of all connections."""
        self.broker.wait_until_idle()
        return self.produce(1)

    def close(self):
        self.connection.close()
        self.consumer.close()

    def _send_fetch(self, wait_ms):
        updates = [
            {
                "Partition": partition,
                "CurrentLeaderEpoch": 0,
                "FetchOffset": self.end_offsets[partition],
                "PartitionMaxBytes": 1 << 20,
            }
            for partition in self.advanced
        ]
        request = {
            "MaxWaitMs": wait_ms,
            "MinBytes": 1,
            "MaxBytes": 50 << 20,
            "SessionId": self.session_id,
            "SessionEpoch": self.session_epoch,
            "Topics": [{"TopicId": self.topic_id, "Partitions": updates}] if updates else [],
        }
        self.consumer.socket.sendall(self.consumer.frame("Fetch", FETCH_VERSION, request))

    def _receive_fetch(self, expected):
        """Requires a response with records of the `expected` partitions, and of no others."""
        response = self.consumer.receive("Fetch", FETCH_VERSION)
        results = [result for topic in response["Responses"] for result in topic["Partitions"]]
        returned = [result["PartitionIndex"] for result in results if result["Records"]]
        require(returned == expected, "Fetch", response)
        if self.session_epoch == FINAL_EPOCH:
            return

        require(response["SessionId"] != NO_SESSION, "Fetch", response)
        self.session_id = response["SessionId"]
        self.session_epoch += 1
        self.advanced = returned

    def _batch(self, partition):
        return batches.keyed_batch(
            KEY,
            VALUE,
            timestamp=int(time.time() * 1000),
            producer_id=self.producer_id,
            epoch=0,
            sequence=self.end_offsets[partition],
        )

    def _create(self, name):
        """Creates the topic, waits until the broker leads its partitions, and returns its id."""
        topic = {"Name": name, "NumPartitions": self.partitions, "ReplicationFactor": 1}
        request = {"Topics": [topic], "timeoutMs": 25_000}
        (result,) = self.connection.call("CreateTopics", 7, request)["Topics"]
        require(result["ErrorCode"] == 0, "CreateTopics", result)

        latest = [{"PartitionIndex": n, "Timestamp": -1} for n in range(self.partitions)]
        request = {"ReplicaId": -1, "Topics": [{"Name": name, "Partitions": latest}]}
        self._call_until(
            "ListOffsets",
            8,
            request,
            lambda response: not any(p["ErrorCode"] for p in response["Topics"][0]["Partitions"]),
        )
        return result["TopicId"]

    def _init_producer_id(self):
        request = {"TransactionalId": None}
        response = self._call_until("InitProducerId", 5, request, lambda r: r["ErrorCode"] == 0)
        return response["ProducerId"]

    def _call_until(self, api, version, request, is_successful):
        deadline_s = time.monotonic() + CREATION_TIMEOUT_S
        while not is_successful(response := self.connection.call(api, version, request)):
            require(time.monotonic() < deadline_s, api, response)
            time.sleep(0.2)
        return response


@cache
def schemas():
    """Installs Apache Kafka, and returns the schemas in its jars."""
    build.run([LIB / "kafka-home.sh"])
    return Schemas(KAFKA_HOME / "libs")


def require(condition, api, response):
    if not condition:
        raise SystemExit(f"unexpected response to {api}: {str(response)[:1000]}")
