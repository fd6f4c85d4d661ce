"""A client that sends and receives record batches as bytes, so that checks can compare every
byte.
"""

import functools
import os
import socket
import time
from dataclasses import dataclass
from operator import itemgetter

from compat.lib.batches import CONTROL, CRC_START, HEADER, MAGIC, TRANSACTIONAL, Header, crc32c
from compat.lib.beside import PATIENCE
from compat.lib.cluster.broker import serves
from compat.lib.harness import CheckFailed
from compat.lib.kafka_codec import Connection, Schemas
from compat.lib.paths import KAFKA_HOME

OFFSET_OUT_OF_RANGE = 1
CORRUPT_MESSAGE = 2
UNKNOWN_TOPIC_OR_PARTITION = 3
# Errors while a leader or a coordinator starts, or while the previous transaction ends.
NOT_READY = {
    UNKNOWN_TOPIC_OR_PARTITION,
    5,  # LEADER_NOT_AVAILABLE
    6,  # NOT_LEADER_OR_FOLLOWER
    14,  # COORDINATOR_LOAD_IN_PROGRESS
    15,  # COORDINATOR_NOT_AVAILABLE
    16,  # NOT_COORDINATOR
    51,  # CONCURRENT_TRANSACTIONS
    78,  # OFFSET_NOT_AVAILABLE
}

# The special timestamps of ListOffsets.
EARLIEST = -2
LATEST = -1

WAIT_S = 10 * PATIENCE

# The checksum covers a batch from this position on.
CHECKED_FROM = CRC_START
# The position of the key in a control batch. Five fields of one byte each precede it in its record:
# the length, the attributes, the two deltas, and the length of the key.
CONTROL_KEY_START = HEADER.size + 5
# The key of the control record that aborts a transaction: version 0 and type 0.
ABORT_KEY = bytes(4)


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


@dataclass(unsafe_hash=True)
class Batch:
    """A record batch as the broker stores it. Two batches are equal if their bytes are."""

    data: bytes

    def __post_init__(self):
        self.header = Header.decode(self.data)
        self.offset = self.header.base_offset
        self.next_offset = self.header.last_offset + 1
        self.leader_epoch = self.header.leader_epoch
        self.timestamp = self.header.max_timestamp
        self.producer_id = self.header.producer_id
        self.is_marker = bool(self.header.attributes & CONTROL)
        self.is_transactional = bool(self.header.attributes & TRANSACTIONAL)

    @property
    def is_abort_marker(self):
        return self.is_marker and self.data.startswith(ABORT_KEY, CONTROL_KEY_START)

    @property
    def content(self):
        """The bytes that the checksum covers. They exclude the offset and the leader epoch."""
        return self.data[CHECKED_FROM:]

    @property
    def has_valid_crc(self):
        return self.header.magic == MAGIC and self.header.crc == _checksum(self.content)


# The checks read the same batches again and again.
_checksum = functools.lru_cache(maxsize=100_000)(crc32c)


def split(data):
    """Returns the complete batches at the start of `data`."""
    batches = []
    position = 0
    while position + HEADER.size <= len(data):
        size = Header.decode(data, position).batch_bytes
        # Stop at a damaged length, and at a batch that is cut off.
        if size < HEADER.size or position + size > len(data):
            break
        batches.append(Batch(data[position : position + size]))
        position += size
    return batches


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
        # Only the members of a cluster have the attribute `id`. A single broker is node 1.
        self.node_id = getattr(broker, "id", 1)
        self.wait_s = WAIT_S

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.connection.close()

    def call(self, api, version, request, part=lambda response: response, accepted=()):
        """Sends a request. The function `part` selects the part of the response that has the error
        code, which is returned. Raises Rejected for an error that is not in `accepted`.
        """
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
        response = self.call("Metadata", 12, {"Topics": None, "AllowAutoTopicCreation": False})
        by_index = itemgetter("PartitionIndex")
        return {
            topic["Name"]: sorted(topic["Partitions"], key=by_index) for topic in response["Topics"]
        }

    def produce(self, partition, data, acks=-1, transactional_id=None):
        """Returns the base offset."""
        name, index = partition
        topic = {"Name": name, "PartitionData": [{"Index": index, "Records": data}]}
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
        name, index = partition
        requested = {"Partition": index, "FetchOffset": offset, "PartitionMaxBytes": max_bytes}
        topic = {"Topic": name, "Partitions": [requested]}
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
        offset = self.offset_at(partition, EARLIEST)
        end = self.offset_at(partition, LATEST)
        deadline = time.monotonic() + WAIT_S

        batches = []
        while offset < end:
            fetched = self.fetch(partition, offset, committed, wait_ms=100)
            for batch in fetched.batches:
                is_visible = not batch.is_marker and batch.offset not in fetched.aborted
                if is_visible or not committed:
                    batches.append(batch)
                offset = batch.next_offset

            if time.monotonic() > deadline:
                raise CheckFailed(
                    f"{partition} ends at offset {end}, but cannot be read from offset {offset}"
                )
        return batches

    def offset_at(self, partition, timestamp, replica_id=-1):
        request = {
            "ReplicaId": replica_id,
            "Topics": _one_partition(partition, Timestamp=timestamp),
        }
        return self.call("ListOffsets", 7, request, _first_partition)["Offset"]

    def delete_records(self, partition, offset):
        request = {"Topics": _one_partition(partition, Offset=offset), "TimeoutMs": 30_000}
        self.call("DeleteRecords", 2, request, _first_partition)

    def find_coordinator(self, key, transactional=False):
        """Returns the node id. The first request creates the internal topic."""
        request = {"Key": key, "KeyType": int(transactional)}
        return self.call("FindCoordinator", 3, request)["NodeId"]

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
        producer_id, epoch = producer
        result = self.call(
            "EndTxn",
            5,
            {
                "TransactionalId": transactional_id,
                "ProducerId": producer_id,
                "ProducerEpoch": epoch,
                "Committed": commit,
            },
        )
        return result["ProducerId"], result["ProducerEpoch"]

    def commit_offset(self, group, partition, offset):
        request = {"GroupId": group, "Topics": _one_partition(partition, CommittedOffset=offset)}
        self.call("OffsetCommit", 8, request, _first_partition)

    def committed_offset(self, group, partition):
        name, index = partition
        request = {"GroupId": group, "Topics": [{"Name": name, "PartitionIndexes": [index]}]}
        return _first_partition(self.call("OffsetFetch", 7, request))["CommittedOffset"]


def _one_partition(partition, **fields):
    """Returns the field `Topics` of a request for one partition."""
    name, index = partition
    return [{"Name": name, "Partitions": [{"PartitionIndex": index, **fields}]}]


def _first_partition(response):
    return response["Topics"][0]["Partitions"][0]


def _aborted(batches, transactions):
    """Returns the base offsets of the aborted batches. Applies the list of aborted transactions in
    a Fetch response as the Java consumer does.
    """
    upcoming = sorted(transactions, key=itemgetter("FirstOffset"))
    # The producers that are inside an aborted transaction at the current batch.
    aborting_producers = set()
    aborted = set()
    for batch in batches:
        while upcoming and upcoming[0]["FirstOffset"] < batch.next_offset:
            transaction = upcoming.pop(0)
            aborting_producers.add(transaction["ProducerId"])

        if batch.is_marker:
            if batch.is_abort_marker:
                aborting_producers.discard(batch.producer_id)
        elif batch.is_transactional and batch.producer_id in aborting_producers:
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
