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

from compat.lib.batches import batch
from compat.lib.kafka_codec import Layout, Schemas, uvarint
from compat.lib.paths import KAFKA_HOME

NODE_ID = 101
# The leader epoch of the quorum.
EPOCH = 3

NOT_LEADER = 6
NOT_CONTROLLER = 41
FENCED_LEADER_EPOCH = 74

# Size of the chunks of a snapshot. It is not aligned to batches.
PIECE_BYTES = 700


class Controller:
    """A controller that handles each API in the method of the same name, such as `_Fetch`.

    `snapshot` contains the bytes of a snapshot before the log, its end offset and its epoch.
    """

    def __init__(self, snapshot=None):
        libs = KAFKA_HOME / "libs"
        self.requests = Schemas(libs)
        self.records = Schemas(libs, "kafka-metadata", r"common/metadata/\w+\.json")

        self.node_id = NODE_ID
        self.epoch = EPOCH
        self.leader = self

        self.snapshot, self.end, self.snapshot_epoch = snapshot or (None, 0, 0)
        self.batches = []  # the base offset and the bytes of each batch of the log
        self.changed = threading.Condition()

        self.epochs = {}  # by broker id: its epoch, and whether it is fenced
        self.dirs = {}  # by broker id: its first log directory
        self.asked = []  # the API and the fields of each request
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
        other.epochs = self.epochs
        other.dirs = self.dirs

        self.leader = other
        return other

    def append(self, *records):
        """Appends records, each given as name, version and fields. Returns the offset of the first
        one.
        """
        # A metadata record begins with the frame version 1, its type and its version.
        values = [
            uvarint(1)
            + uvarint(self.records[name]["apiKey"])
            + uvarint(version)
            + self.records.encode(name, version, fields)
            for name, version, fields in records
        ]
        data = batch(values)

        with self.changed:
            first = self.end
            # Replace the base offset (bytes 0 to 8) and the leader epoch (12 to 16), and keep the
            # length between them. The checksum covers none of these.
            prefix = struct.pack(">q", first) + data[8:12] + struct.pack(">i", self.epoch)
            self.batches.append((first, prefix + data[16:]))
            self.end += len(values)
            self.changed.notify_all()
        return first

    def topic(self, name, *partitions):
        """Creates a topic whose partitions have these replicas. The first replica is the leader."""
        topic_id = uuid.uuid4().bytes
        records = [("TopicRecord", 0, {"Name": name, "TopicId": topic_id})]
        for index, replicas in enumerate(partitions):
            # A broker that has not registered gets the reserved directory id 1.
            directories = [self.dirs.get(broker, bytes(15) + b"\1") for broker in replicas]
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
        return [request for name, request in self.asked if name == api]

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
                while size := reader.read(4):
                    answer = self._answer(reader.read(struct.unpack(">i", size)[0]))
                    connection.sendall(struct.pack(">i", len(answer)) + answer)
        except OSError:
            pass  # closed by either side

    def _answer(self, frame):
        """Returns the response to a request. Both are without their size."""
        key, version, correlation_id, client_id_bytes = struct.unpack(">hhih", frame[:10])
        api = self.requests.api(key)
        flexible = Layout(self.requests[api + "Request"], version).flexible

        # The fixed fields take 10 bytes. The client id follows, with the length -1 if it is null. A
        # flexible header ends with one byte for its empty list of tagged fields.
        header_bytes = 10 + max(client_id_bytes, 0) + (1 if flexible else 0)
        request = self.requests.decode(api + "Request", version, frame[header_bytes:])
        self.asked.append((api, request))

        # A former leader still answers Fetch, because that response names the new leader.
        if self.leader is self or api in ("ApiVersions", "Fetch"):
            response = getattr(self, "_" + api)(request)
        else:
            response = {"ErrorCode": NOT_CONTROLLER}

        body = self.requests.encode(api + "Response", version, response)
        # The response header of ApiVersions never has tagged fields.
        tags = b"\0" if flexible and api != "ApiVersions" else b""
        return struct.pack(">i", correlation_id) + tags + body

    def _ApiVersions(self, _request):
        # The handlers are the methods whose names have a capital letter after the underscore.
        served = [name[1:] for name in dir(self) if name[1:2].isupper()]
        ranges = [
            (self.requests[api + "Request"]["apiKey"], *self.requests.versions(api))
            for api in served
        ]
        return {
            "ApiKeys": [
                {"ApiKey": key, "MinVersion": first, "MaxVersion": last}
                for key, first, last in ranges
            ]
        }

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
            first = self.batches[0][0] if self.batches else self.end
            return {
                "SnapshotId": {"EndOffset": first, "Epoch": self.snapshot_epoch},
                "HighWatermark": self.end,
            }

        with self.changed:
            # Wait only if the broker has all records and already knows the high watermark.
            if requested["FetchOffset"] >= self.end and requested["HighWatermark"] >= self.end:
                self.changed.wait(wait_ms / 1000)
            records = b"".join(
                data for first, data in self.batches if first >= requested["FetchOffset"]
            )
            return {"Records": records, "HighWatermark": self.end}

    def _FetchSnapshot(self, request):
        requested = request["Topics"][0]["Partitions"][0]
        at = requested["Position"]
        piece = {
            "SnapshotId": requested["SnapshotId"],
            "Size": len(self.snapshot),
            "Position": at,
            "UnalignedRecords": self.snapshot[at : at + PIECE_BYTES],
        }
        return {"Topics": [{"Name": "__cluster_metadata", "Partitions": [piece]}]}

    def _BrokerRegistration(self, request):
        broker = request["BrokerId"]
        self.dirs[broker] = request["LogDirs"][0]

        # The broker epoch is the offset of the registration record.
        epoch = self.end
        registration = {
            "BrokerId": broker,
            "IncarnationId": request["IncarnationId"],
            "BrokerEpoch": epoch,
            "EndPoints": request["Listeners"],
            "Features": request["Features"],
            "Rack": request["Rack"],
            "Fenced": True,
            "LogDirs": request["LogDirs"],
        }
        self.append(("RegisterBrokerRecord", 4, registration))

        self.epochs[broker] = epoch, True
        return {"BrokerEpoch": epoch}

    def _BrokerHeartbeat(self, request):
        broker = request["BrokerId"]
        epoch, is_fenced = self.epochs[broker]
        # The broker has caught up when it has read its own registration.
        is_caught_up = request["CurrentMetadataOffset"] >= epoch
        if is_fenced and is_caught_up and not request["WantFence"] and not request["WantShutDown"]:
            # In this record, -1 means unfence, 0 no change, and 1 fence.
            unfence = {"BrokerId": broker, "BrokerEpoch": epoch, "Fenced": -1}
            self.append(("BrokerRegistrationChangeRecord", 3, unfence))
            is_fenced = False
            self.epochs[broker] = epoch, is_fenced

        return {
            "IsCaughtUp": is_caught_up,
            "IsFenced": is_fenced,
            "ShouldShutDown": request["WantShutDown"],
        }

    def _CreateTopics(self, request):
        created = []
        for topic in request["Topics"]:
            first_broker = next(iter(self.epochs))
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
            partitions = []
            for requested in topic["Partitions"]:
                isr = [member["BrokerId"] for member in requested["NewIsrWithEpochs"]]
                change = {
                    "PartitionId": requested["PartitionIndex"],
                    "TopicId": topic["TopicId"],
                    "Isr": isr,
                }
                self.append(("PartitionChangeRecord", 2, change))

                partitions.append(
                    {
                        "PartitionIndex": requested["PartitionIndex"],
                        "LeaderId": request["BrokerId"],
                        "LeaderEpoch": requested["LeaderEpoch"],
                        "Isr": isr,
                        "PartitionEpoch": requested["PartitionEpoch"] + 1,
                    }
                )
            topics.append({"TopicId": topic["TopicId"], "Partitions": partitions})
        return {"Topics": topics}

    def _AllocateProducerIds(self, _request):
        return {"ProducerIdStart": 5000, "ProducerIdLen": 1000}

    def _AssignReplicasToDirs(self, _request):
        return {"Directories": []}

    def _Envelope(self, request):
        """Answers a client request that a broker has forwarded."""
        return {"ResponseData": self._answer(request["RequestData"])}
