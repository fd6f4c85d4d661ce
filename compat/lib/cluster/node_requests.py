"""Test access to one node of a ProductionCluster: sends requests, and reads or damages the files of
its replicas.

Requests and responses are dicts with the field names of Kafka's message schemas. Failures raise
CheckFailed, which the polling function eventually() retries.
"""

import ssl
from contextlib import closing
from itertools import takewhile

from compat.lib import text_batches
from compat.lib.cluster import inter_node
from compat.lib.harness import CheckFailed, expect
from compat.lib.kafka_codec import Connection, Schemas
from compat.lib.paths import KAFKA_HOME

CORRUPT_MESSAGE = 2
# The default version of each request. These versions identify topics by name, not by id.
VERSIONS = {
    "AlterShareGroupOffsets": 0,
    "ConsumerGroupHeartbeat": 1,
    "CreateDelegationToken": 3,
    "DescribeDelegationToken": 3,
    "DescribeProducers": 0,
    "DescribeUserScramCredentials": 0,
    "ListGroups": 5,
    "ShareGroupHeartbeat": 1,
    "StreamsGroupHeartbeat": 0,
    "WriteTxnMarkers": 1,
    "AddOffsetsToTxn": 3,
    "AddPartitionsToTxn": 3,
    "AddRaftVoter": 0,
    "AlterClientQuotas": 1,
    "AlterPartitionReassignments": 0,
    "AlterReplicaLogDirs": 2,
    "CreateAcls": 3,
    "CreatePartitions": 3,
    "CreateTopics": 7,
    "DeleteAcls": 3,
    "DeleteRecords": 2,
    "DeleteTopics": 5,
    "DescribeAcls": 3,
    "DescribeClientQuotas": 1,
    "DescribeConfigs": 4,
    "DescribeLogDirs": 4,
    "DescribeQuorum": 2,
    "DescribeTopicPartitions": 0,
    "ElectLeaders": 2,
    "EndTxn": 3,
    "Fetch": 12,
    "FindCoordinator": 3,
    "Heartbeat": 4,
    "IncrementalAlterConfigs": 1,
    "InitProducerId": 4,
    "JoinGroup": 7,
    "ListOffsets": 7,
    "ListPartitionReassignments": 0,
    "Metadata": 12,
    "OffsetCommit": 8,
    "OffsetFetch": 7,
    "Produce": 11,
    "RemoveRaftVoter": 0,
    "SyncGroup": 5,
    "AlterConfigs": 2,
    "TxnOffsetCommit": 3,
    "UnregisterBroker": 0,
    "UpdateFeatures": 1,
}


class NodeRequests:
    """The methods of ProductionNode that send requests, or that read and damage the files of
    replicas.
    """

    def connect(self, user=None):
        """Connects to the listener PLAINTEXT. With `user`, connects to the SASL listener APPS
        instead, where the password of each user is its name.
        """
        port = self.apps_port if user else self.port
        connection = Connection(Schemas(KAFKA_HOME / "libs"), f"127.0.0.1:{port}")
        return _log_in(connection, user, user) if user else connection

    def call(self, api, user=None, wait_s=30, version=None, **fields):
        """Sends a request on a new connection. A network error is a CheckFailed, which eventually()
        retries.
        """
        return self._call(lambda: self.connect(user), api, fields, wait_s, version)

    def call_controller(self, api, **fields):
        """Like call(), but to the controller listener, with TLS and the login of the nodes."""

        def connect():
            connection = Connection(
                Schemas(KAFKA_HOME / "libs"), f"{self.address}:{self.controller_port}"
            )
            tls = ssl.create_default_context(cafile=self.cluster.authority.trust_store)
            connection.socket = tls.wrap_socket(connection.socket, server_hostname=self.name)
            return _log_in(connection, inter_node.USER, inter_node.PASSWORD)

        return self._call(connect, api, fields)

    def live_brokers(self):
        return sorted(broker["NodeId"] for broker in self.call("Metadata", Topics=[])["Brokers"])

    def produce(self, topic, batch, partition=0, acks=-1, timeout_s=20, **fields):
        """Returns the response for the partition."""
        data = [{"Name": topic, "PartitionData": [{"Index": partition, "Records": batch}]}]
        response = self.call(
            "Produce", Acks=acks, TimeoutMs=timeout_s * 1000, TopicData=data, **fields
        )
        return response["Responses"][0]["PartitionResponses"][0]

    def fetch(self, topic, offset, partition=0, **fields):
        """Returns the response for the partition."""
        requested = {"Partition": partition, "FetchOffset": offset, "PartitionMaxBytes": 1 << 20}
        response = self.call(
            "Fetch", Topics=[{"Topic": topic, "Partitions": [requested]}], **fields
        )
        return response["Responses"][0]["Partitions"][0]

    def read(self, topic, partition=0, offset=0):
        """Reads like a consumer of committed records. Returns the values, and the error code that
        ended the read.
        """
        values = []
        while True:
            # Isolation level 1 is read_committed.
            response = self.fetch(topic, offset, partition, IsolationLevel=1)
            batches = [
                batch
                for batch in text_batches.decode(response["Records"] or b"")
                if batch.last >= offset
            ]
            if response["ErrorCode"] or not batches:
                return values, response["ErrorCode"]

            # Like a consumer, verify the checksums and stop at the first damaged batch.
            intact = list(takewhile(lambda batch: batch.is_intact, batches))
            records = text_batches.visible(intact, response["AbortedTransactions"] or [])
            values += [
                # The value of a tombstone stays None.
                record.value and record.value.decode()
                for record in records
                # The first batch may begin before the requested offset.
                if record.offset >= offset
            ]
            if len(intact) < len(batches):
                return values, CORRUPT_MESSAGE

            offset = batches[-1].last + 1

    def replica_dir(self, topic, partition=0):
        """Returns the directory of the replica, or None."""
        for log_dir in self.log_dirs:
            path = log_dir / f"{topic}-{partition}"
            if path.is_dir():
                return path
        return None

    def segments(self, topic, partition=0):
        directory = self.replica_dir(topic, partition)
        return sorted(directory.glob("*.log")) if directory else []

    def stored(self, topic, partition=0):
        """Returns the values of the intact data batches in the files of the replica."""
        try:
            batches = [
                batch
                for segment in self.segments(topic, partition)
                for batch in text_batches.decode(segment.read_bytes())
            ]
        except FileNotFoundError as error:
            # Retention or compaction removed it after the listing, so the caller may retry.
            raise CheckFailed(f"a segment was deleted: {error}") from None
        return [
            # Latin-1 decodes any bytes. Without a list of aborted transactions, their records are
            # included.
            record.value and record.value.decode("latin-1")
            for record in text_batches.visible(batches, [])
        ]

    def flip_bit(self, topic, offset):
        """Damages the records of the batch that contains this offset."""
        for segment in self.segments(topic):
            data = bytearray(segment.read_bytes())
            for batch in text_batches.decode(data):
                if batch.first <= offset <= batch.last:
                    # The last byte is the header count of the last record, so this is the end of
                    # its value. The batch header stays valid, and only the CRC fails.
                    data[batch.position + batch.size - 2] ^= 1
                    return segment.write_bytes(data)
        raise CheckFailed(f"node {self.id} has no batch with offset {offset}")

    def _call(self, connect, api, fields, wait_s=30, version=None):
        try:
            with closing(connect()) as connection:
                connection.socket.settimeout(wait_s)
                if version is None:
                    version = VERSIONS[api]
                response = connection.call(api, version, fields)
        except OSError as error:
            raise CheckFailed(f"{api} request to node {self.id} failed: {error}") from None

        expect(response, f"node {self.id} closed the connection after a {api} request")
        return response


def _log_in(connection, user, password):
    connection.call("SaslHandshake", 1, {"Mechanism": "PLAIN"})
    response = connection.call(
        "SaslAuthenticate", 2, {"AuthBytes": f"\0{user}\0{password}".encode()}
    )
    expect(response and not response["ErrorCode"], f"authentication of {user} failed: {response}")
    return connection
