"""A scripted controller for brokers that follow a metadata log. It records the requests of the
brokers, and can return responses that Apache Kafka's controllers rarely send.

The controller keeps its log in memory, and commits each record when it is appended, so the high
watermark is always the log end offset `end`. Requests and responses are dicts with the field names
of Kafka's message schemas.
"""

import socket
import struct
import threading
import uuid
from dataclasses import dataclass
from typing import NamedTuple

from compat.lib.batches import HEADER, Header, batch
from compat.lib.kafka_codec import Layout, Schemas, uvarint
from compat.lib.paths import KAFKA_HOME

NODE_ID = 101
# The leader epoch of the quorum.
EPOCH = 3

NOT_LEADER = 6
NOT_CONTROLLER = 41
FENCED_LEADER_EPOCH = 74

# Size of the chunks of a snapshot. It is not aligned to batches.
SNAPSHOT_CHUNK_BYTES = 700

# The start of a request: API key, version, correlation id, and the length of the client id.
REQUEST_HEADER = struct.Struct(">hhih")
METADATA_FRAME_VERSION = 1
# The reserved directory id 1, for the replicas of a broker that has not registered.
RESERVED_DIRECTORY = bytes(15) + b"\1"
# The value of `Fenced` in a BrokerRegistrationChangeRecord that unfences the broker.
UNFENCE = -1


class LogBatch(NamedTuple):
    base_offset: int
    data: bytes


@dataclass
class Registration:
    """The state of a registered broker."""

    epoch: int
    is_fenced: bool


class Controller:
    """A controller that handles each API in the method of the same name, such as `_Fetch`.

    `snapshot` contains the bytes of a snapshot before the log, its end offset and its epoch.
    """

    def __init__(self, snapshot=None):
        libs = KAFKA_HOME / "libs"
        self.api_schemas = Schemas(libs)
        self.record_schemas = Schemas(libs, "kafka-metadata", r"common/metadata/\w+\.json")

        self.node_id = NODE_ID
        self.epoch = EPOCH
        self.leader = self

        self.snapshot, self.end, self.snapshot_epoch = snapshot or (None, 0, 0)
        self.batches = []  # the log, as LogBatch objects
        self.changed = threading.Condition()

        self.registrations = {}  # by broker id
        self.first_log_dirs = {}  # by broker id
        self.received = []  # the API and the fields of each request
        self.connections = []

        self.server = socket.create_server(("127.0.0.1", 0))
        self.port = self.server.getsockname()[1]
        threading.Thread(target=self._accept, daemon=True).start()

    @property
    def address(self):
        return f"127.0.0.1:{self.port}"

    def close(self):
        for opened in (self.server, *self.connections):
            opened.close()

    def hand_over(self):
        """Makes another controller with the same log the leader. From now on, this one returns it
        as the leader.
        """
        other = Controller()
        other.node_id = self.node_id + 1
        other.epoch = self.epoch + 1
        other.batches = list(self.batches)
        other.end = self.end
        other.registrations = self.registrations
        other.first_log_dirs = self.first_log_dirs

        self.leader = other
        return other

    def append(self, *records):
        """Appends records, each given as name, version and fields. Returns the offset of the first
        one.
        """
        values = [self._encode_record(*record) for record in records]
        data = batch(values)

        with self.changed:
            base_offset = self.end
            # The checksum covers neither of these fields.
            header = Header.decode(data)._replace(base_offset=base_offset, leader_epoch=self.epoch)
            self.batches.append(LogBatch(base_offset, header.encode() + data[HEADER.size :]))
            self.end += len(values)
            self.changed.notify_all()
        return base_offset

    def _encode_record(self, name, version, fields):
        record_type = self.record_schemas[name]["apiKey"]
        frame = uvarint(METADATA_FRAME_VERSION) + uvarint(record_type) + uvarint(version)
        return frame + self.record_schemas.encode(name, version, fields)

    def topic(self, name, *partitions):
        """Creates a topic whose partitions have these replicas. The first replica is the leader."""
        topic_id = uuid.uuid4().bytes
        records = [("TopicRecord", 0, {"Name": name, "TopicId": topic_id})]
        for index, replicas in enumerate(partitions):
            directories = [
                self.first_log_dirs.get(broker, RESERVED_DIRECTORY) for broker in replicas
            ]
            partition = {
                "PartitionId": index,
                "TopicId": topic_id,
                "Replicas": replicas,
                "Isr": replicas,
                "RemovingReplicas": [],
                "AddingReplicas": [],
                "Leader": replicas[0],
                "LeaderEpoch": 0,
                "PartitionEpoch": 0,
                "Directories": directories,
            }
            records.append(("PartitionRecord", 2, partition))

        self.append(*records)
        return topic_id

    def asked_for(self, api):
        return [request for name, request in self.received if name == api]

    def _accept(self):
        while True:
            try:
                connection, _ = self.server.accept()
            except OSError:
                return
            self.connections.append(connection)
            threading.Thread(target=self._serve, args=(connection,), daemon=True).start()

    def _serve(self, connection):
        try:
            with connection, connection.makefile("rb") as reader:
                while size_prefix := reader.read(4):
                    (size,) = struct.unpack(">i", size_prefix)
                    response = self._answer(reader.read(size))
                    connection.sendall(struct.pack(">i", len(response)) + response)
        except OSError:
            pass  # closed by either side

    def _answer(self, frame):
        """Returns the response to a request. Both are without their size."""
        key, version, correlation_id, client_id_bytes = REQUEST_HEADER.unpack_from(frame)
        api = self.api_schemas.api(key)
        flexible = Layout(self.api_schemas[api + "Request"], version).flexible

        # A null client id has the length -1. A flexible header ends with one byte for its empty
        # list of tagged fields.
        header_bytes = REQUEST_HEADER.size + max(client_id_bytes, 0) + (1 if flexible else 0)
        request = self.api_schemas.decode(api + "Request", version, frame[header_bytes:])
        self.received.append((api, request))

        # A former leader still answers Fetch, because that response names the new leader.
        if self.leader is self or api in ("ApiVersions", "Fetch"):
            response = getattr(self, "_" + api)(request)
        else:
            response = {"ErrorCode": NOT_CONTROLLER}

        body = self.api_schemas.encode(api + "Response", version, response)
        # The response header of ApiVersions never has tagged fields.
        tags = b"\0" if flexible and api != "ApiVersions" else b""
        return struct.pack(">i", correlation_id) + tags + body

    def _ApiVersions(self, _request):
        # The handlers are the methods whose names have a capital letter after the underscore.
        served_apis = [name[1:] for name in dir(self) if name[1:2].isupper()]

        api_keys = []
        for api in served_apis:
            key = self.api_schemas[api + "Request"]["apiKey"]
            first, last = self.api_schemas.versions(api)
            api_keys.append({"ApiKey": key, "MinVersion": first, "MaxVersion": last})
        return {"ApiKeys": api_keys}

    def _Fetch(self, request):
        topic = request["Topics"][0]
        requested = topic["Partitions"][0]
        leader = self.leader
        partition = {
            "CurrentLeader": {"LeaderId": leader.node_id, "LeaderEpoch": leader.epoch},
            "Records": b"",
            **self._read(requested, request["MaxWaitMs"]),
        }
        return {
            "NodeEndpoints": [{"NodeId": leader.node_id, "Host": "127.0.0.1", "Port": leader.port}],
            "Responses": [{"TopicId": topic["TopicId"], "Partitions": [partition]}],
        }

    def _read(self, requested, wait_ms):
        """Returns the fields of a Fetch response for the metadata partition: an error, the id of
        the snapshot, or records.
        """
        if self.leader is not self:
            return {"ErrorCode": NOT_LEADER}
        if requested["CurrentLeaderEpoch"] < self.epoch:
            return {"ErrorCode": FENCED_LEADER_EPOCH}

        # Apache Kafka's controllers reject all other values.
        assert 0 <= requested["LastFetchedEpoch"] <= requested["CurrentLeaderEpoch"], requested
        # The snapshot replaces the start of the log, and ends where the first batch begins.
        if self.snapshot and requested["FetchOffset"] == 0:
            end_offset = self.batches[0].base_offset if self.batches else self.end
            return {
                "SnapshotId": {"EndOffset": end_offset, "Epoch": self.snapshot_epoch},
                "HighWatermark": self.end,
            }

        with self.changed:
            # Wait only if the broker has all records and already knows the high watermark.
            if requested["FetchOffset"] >= self.end and requested["HighWatermark"] >= self.end:
                self.changed.wait(wait_ms / 1000)
            records = b"".join(
                data
                for base_offset, data in self.batches
                if base_offset >= requested["FetchOffset"]
            )
            return {"Records": records, "HighWatermark": self.end}

    def _FetchSnapshot(self, request):
        requested = request["Topics"][0]["Partitions"][0]
        position = requested["Position"]
        chunk = {
            "SnapshotId": requested["SnapshotId"],
            "Size": len(self.snapshot),
            "Position": position,
            "UnalignedRecords": self.snapshot[position : position + SNAPSHOT_CHUNK_BYTES],
        }
        return {"Topics": [{"Name": "__cluster_metadata", "Partitions": [chunk]}]}

    def _BrokerRegistration(self, request):
        broker = request["BrokerId"]
        self.first_log_dirs[broker] = request["LogDirs"][0]

        # The broker epoch is the offset of the registration record.
        epoch = self.end
        record = {
            "BrokerId": broker,
            "IncarnationId": request["IncarnationId"],
            "BrokerEpoch": epoch,
            "EndPoints": request["Listeners"],
            "Features": request["Features"],
            "Rack": request["Rack"],
            "Fenced": True,
            "LogDirs": request["LogDirs"],
        }
        self.append(("RegisterBrokerRecord", 4, record))

        self.registrations[broker] = Registration(epoch, is_fenced=True)
        return {"BrokerEpoch": epoch}

    def _BrokerHeartbeat(self, request):
        broker = request["BrokerId"]
        registration = self.registrations[broker]

        # The broker has caught up when it has read its own registration.
        is_caught_up = request["CurrentMetadataOffset"] >= registration.epoch
        wants_to_serve = not request["WantFence"] and not request["WantShutDown"]
        if registration.is_fenced and is_caught_up and wants_to_serve:
            change = {"BrokerId": broker, "BrokerEpoch": registration.epoch, "Fenced": UNFENCE}
            self.append(("BrokerRegistrationChangeRecord", 3, change))
            registration.is_fenced = False

        return {
            "IsCaughtUp": is_caught_up,
            "IsFenced": registration.is_fenced,
            "ShouldShutDown": request["WantShutDown"],
        }

    def _CreateTopics(self, request):
        created = []
        for topic in request["Topics"]:
            first_broker = next(iter(self.registrations))
            # A request for the default number of partitions has -1.
            partition_count = max(topic["NumPartitions"], 1)
            assignments = [[first_broker]] * partition_count
            topic_id = self.topic(topic["Name"], *assignments)

            created.append(
                {
                    "Name": topic["Name"],
                    "TopicId": topic_id,
                    "NumPartitions": partition_count,
                    "ReplicationFactor": 1,
                }
            )
        return {"Topics": created}

    def _AlterPartition(self, request):
        """Accepts every change of an ISR without validation."""
        topics = []
        for topic in request["Topics"]:
            partitions = [
                self._change_isr(request["BrokerId"], topic["TopicId"], requested)
                for requested in topic["Partitions"]
            ]
            topics.append({"TopicId": topic["TopicId"], "Partitions": partitions})
        return {"Topics": topics}

    def _change_isr(self, leader_id, topic_id, requested):
        """Appends the new ISR of one partition to the log, and returns the response for it."""
        isr = [member["BrokerId"] for member in requested["NewIsrWithEpochs"]]
        change = {"PartitionId": requested["PartitionIndex"], "TopicId": topic_id, "Isr": isr}
        self.append(("PartitionChangeRecord", 2, change))

        return {
            "PartitionIndex": requested["PartitionIndex"],
            "LeaderId": leader_id,
            "LeaderEpoch": requested["LeaderEpoch"],
            "Isr": isr,
            "PartitionEpoch": requested["PartitionEpoch"] + 1,
        }

    def _AllocateProducerIds(self, _request):
        return {"ProducerIdStart": 5000, "ProducerIdLen": 1000}

    def _AssignReplicasToDirs(self, _request):
        return {"Directories": []}

    def _Envelope(self, request):
        """Answers a client request that a broker has forwarded."""
        return {"ResponseData": self._answer(request["RequestData"])}
