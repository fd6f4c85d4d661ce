"""A client that sends and receives record batches as bytes, so that checks can compare every
byte.
"""

import functools
import os
import socket
import struct
import time
from dataclasses import dataclass

from compat.lib.batches import CONTROL, HEADER, TRANSACTIONAL, crc32c
from compat.lib.beside import PATIENCE
from compat.lib.cluster.broker import serves
from compat.lib.harness import CheckFailed
from compat.lib.kafka_codec import Connection, Schemas
from compat.lib.paths import KAFKA_HOME

OFFSET_OUT_OF_RANGE, CORRUPT_MESSAGE, UNKNOWN_TOPIC_OR_PARTITION = 1, 2, 3
# Errors while a leader or a coordinator starts, or while the previous transaction ends.
NOT_READY = {UNKNOWN_TOPIC_OR_PARTITION, 5, 6, 14, 15, 16, 51, 78}
EARLIEST, LATEST = -2, -1
WAIT_S = 10 * PATIENCE
# The checksum covers a batch from this position on. The base offset, length, leader epoch and magic
# byte come before it.
CHECKED_FROM = 21


@functools.cache
def schemas():
    return Schemas(KAFKA_HOME / "libs")


def new_seed():
    """Returns $DISK_SEED. The default is fixed, so that a short run does not find a rare case that
    is unrelated to the change under test.
    """
    return int(os.environ.get("DISK_SEED", "2"))


def now_ms():
    return int(time.time() * 1000)


class Disconnected(CheckFailed):
    """The broker closed the connection."""


class Rejected(CheckFailed):
    """A response contains an error code."""

    def __init__(self, api, code):
        super().__init__(f"{api} failed with error {code}")
        self.code = code


@dataclass(frozen=True)
class Batch:
    """A record batch as the broker stores it."""

    data: bytes

    def __post_init__(self):
        first, _, epoch, _, _, attributes, delta, _, timestamp, producer_id, *_ = (
            HEADER.unpack_from(self.data)
        )
        self.__dict__.update(
            offset=first,
            next_offset=first + delta + 1,
            leader_epoch=epoch,
            timestamp=timestamp,
            producer_id=producer_id,
            is_marker=bool(attributes & CONTROL),
            is_transactional=bool(attributes & TRANSACTIONAL),
        )

    @property
    def content(self):
        return self.data[CHECKED_FROM:]

    @property
    def has_valid_crc(self):
        return self.data[16] == 2 and self.data[17:CHECKED_FROM] == struct.pack(
            ">I", _checksum(self.content)
        )


# The checks read the same batches again and again.
_checksum = functools.lru_cache(maxsize=100_000)(crc32c)


def split(data):
    """Returns the complete batches at the start of `data`."""
    found, at = [], 0
    while at + HEADER.size <= len(data):
        end = at + 12 + struct.unpack_from(">i", data, at + 8)[0]
        if not at + HEADER.size <= end <= len(data):
            break
        found.append(Batch(data[at:end]))
        at = end
    return found


@dataclass
class Fetched:
    batches: list
    # Base offsets of the batches that a consumer with read_committed discards.
    aborted: set
    high_watermark: int
    last_stable_offset: int


class Client:
    """One connection. A partition is a pair of topic and index. Requests are repeated while the
    broker is not ready.
    """

    def __init__(self, broker):
        self.connection = Connection(schemas(), broker.bootstrap)
        self.connection.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.node_id, self.wait_s = getattr(broker, "id", 1), WAIT_S

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.connection.close()

    def call(self, api, version, request, part=lambda response: response, accepted=()):
        """Returns the `part` of the response that has the error code."""
        deadline = time.monotonic() + self.wait_s
        while True:
            try:
                response = self.connection.call(api, version, request)
            except ConnectionError:
                response = None
            if response is None:
                raise Disconnected(f"the connection was closed during {api}")
            result = part(response)
            code = result.get("ErrorCode", 0)
            if code == 0 or code in accepted:
                return result
            if code not in NOT_READY or time.monotonic() > deadline:
                raise Rejected(api, code)
            time.sleep(0.005)

    def create_topic(self, name, configs=None, replicas=((1,),)):
        topic = {
            "Name": name,
            "NumPartitions": -1,
            "ReplicationFactor": -1,
            "Assignments": [
                {"PartitionIndex": index, "BrokerIds": list(ids)}
                for index, ids in enumerate(replicas)
            ],
            "Configs": [
                {"Name": key, "Value": str(value)} for key, value in (configs or {}).items()
            ],
        }
        self.call(
            "CreateTopics",
            7,
            {"Topics": [topic], "timeoutMs": 30_000},
            lambda response: response["Topics"][0],
        )

    def delete_topic(self, name):
        self.call(
            "DeleteTopics",
            5,
            {"TopicNames": [name], "TimeoutMs": 30_000},
            lambda response: response["Responses"][0],
        )

    def topics(self):
        """Returns the partitions of the Metadata response by topic name."""
        topics = self.call("Metadata", 12, {"Topics": None, "AllowAutoTopicCreation": False})[
            "Topics"
        ]
        return {
            topic["Name"]: sorted(
                topic["Partitions"], key=lambda partition: partition["PartitionIndex"]
            )
            for topic in topics
        }

    def produce(self, partition, data, acks=-1, transactional_id=None):
        """Returns the base offset."""
        topic = {"Name": partition[0], "PartitionData": [{"Index": partition[1], "Records": data}]}
        request = {
            "TransactionalId": transactional_id,
            "Acks": acks,
            "TimeoutMs": 30_000,
            "TopicData": [topic],
        }
        return self.call(
            "Produce",
            12,
            request,
            lambda response: response["Responses"][0]["PartitionResponses"][0],
        )["BaseOffset"]

    def fetch(self, partition, offset, committed=False, max_bytes=1 << 20, wait_ms=0):
        topic = {
            "Topic": partition[0],
            "Partitions": [
                {"Partition": partition[1], "FetchOffset": offset, "PartitionMaxBytes": max_bytes}
            ],
        }
        request = {
            "MaxWaitMs": wait_ms,
            "MinBytes": 1,
            "IsolationLevel": int(committed),
            "Topics": [topic],
        }
        result = self.call(
            "Fetch", 12, request, lambda response: response["Responses"][0]["Partitions"][0]
        )
        batches = split(result["Records"] or b"")
        return Fetched(
            batches,
            _aborted(batches, result["AbortedTransactions"] or []),
            result["HighWatermark"],
            result["LastStableOffset"],
        )

    def read(self, partition, committed=False):
        """Returns all batches of a partition. With `committed`, waits for open transactions and
        omits aborted batches and markers.
        """
        offset, end, found = (
            self.offset_at(partition, EARLIEST),
            self.offset_at(partition, LATEST),
            [],
        )
        deadline = time.monotonic() + WAIT_S
        while offset < end:
            fetched = self.fetch(partition, offset, committed, wait_ms=100)
            found += [
                batch
                for batch in fetched.batches
                if not committed or not (batch.is_marker or batch.offset in fetched.aborted)
            ]
            offset = fetched.batches[-1].next_offset if fetched.batches else offset
            if time.monotonic() > deadline:
                raise CheckFailed(
                    f"{partition} ends at offset {end}, but cannot be read from offset {offset}"
                )
        return found

    def offset_at(self, partition, timestamp, replica_id=-1):
        topic = {
            "Name": partition[0],
            "Partitions": [{"PartitionIndex": partition[1], "Timestamp": timestamp}],
        }
        return self.call(
            "ListOffsets",
            7,
            {"ReplicaId": replica_id, "Topics": [topic]},
            lambda response: response["Topics"][0]["Partitions"][0],
        )["Offset"]

    def delete_records(self, partition, offset):
        topic = {
            "Name": partition[0],
            "Partitions": [{"PartitionIndex": partition[1], "Offset": offset}],
        }
        self.call(
            "DeleteRecords",
            2,
            {"Topics": [topic], "TimeoutMs": 30_000},
            lambda response: response["Topics"][0]["Partitions"][0],
        )

    def find_coordinator(self, key, transactional=False):
        """Returns the node id. The first request creates the internal topic."""
        return self.call("FindCoordinator", 3, {"Key": key, "KeyType": int(transactional)})[
            "NodeId"
        ]

    def init_producer(self, transactional_id=None):
        """Returns the producer id and epoch."""
        result = self.call(
            "InitProducerId",
            5,
            {"TransactionalId": transactional_id, "TransactionTimeoutMs": 600_000},
        )
        return result["ProducerId"], result["ProducerEpoch"]

    def end_transaction(self, transactional_id, producer, commit):
        """Returns the producer id and epoch for the next transaction."""
        result = self.call(
            "EndTxn",
            5,
            {
                "TransactionalId": transactional_id,
                "ProducerId": producer[0],
                "ProducerEpoch": producer[1],
                "Committed": commit,
            },
        )
        return result["ProducerId"], result["ProducerEpoch"]

    def commit_offset(self, group, partition, offset):
        topic = {
            "Name": partition[0],
            "Partitions": [{"PartitionIndex": partition[1], "CommittedOffset": offset}],
        }
        self.call(
            "OffsetCommit",
            8,
            {"GroupId": group, "Topics": [topic]},
            lambda response: response["Topics"][0]["Partitions"][0],
        )

    def committed_offset(self, group, partition):
        result = self.call(
            "OffsetFetch",
            7,
            {
                "GroupId": group,
                "Topics": [{"Name": partition[0], "PartitionIndexes": [partition[1]]}],
            },
        )
        return result["Topics"][0]["Partitions"][0]["CommittedOffset"]


def _aborted(batches, transactions):
    """Applies the list of aborted transactions as the Java consumer does."""
    pending, producers, aborted = (
        sorted((txn["FirstOffset"], txn["ProducerId"]) for txn in transactions),
        set(),
        set(),
    )
    for batch in batches:
        while pending and pending[0][0] < batch.next_offset:
            producers.add(pending.pop(0)[1])
        if batch.is_marker:
            # The key of the control record is a version and a type, which is 0 for an abort.
            if batch.data[HEADER.size + 5 : HEADER.size + 9] == bytes(4):
                producers.discard(batch.producer_id)
        elif batch.is_transactional and batch.producer_id in producers:
            aborted.add(batch.offset)
    return aborted


def launch(broker):
    """Starts a formatted broker. Returns True when it serves clients, and False if the process ends
    first. A node that the quorum rejects keeps retrying, so it is killed.
    """
    broker.launch()
    deadline = time.monotonic() + WAIT_S
    while broker.running():
        if serves(broker.port):
            return True
        if "INCONSISTENT_CLUSTER_ID" in broker.log_text():
            broker.kill9()
        if time.monotonic() > deadline:
            raise CheckFailed(f"the broker neither serves clients nor exits after {WAIT_S} s")
        time.sleep(0.005)
    return False
