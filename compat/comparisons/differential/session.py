"""Sends the steps of one sequence to one cluster.

Steps and answers are JSON, and contain symbols instead of the values that differ between runs:
    $name             a name with the prefix of this run, so that many sequences can use one cluster
    <id $name>        the id of a topic
    <ProducerId 7>    an id that first appeared in the answer to step 7
    join7-<1>         the first member id that the coordinator has generated with this prefix
    <now+24h>         a time of the broker's clock
    0x00ff            bytes
"""

import hashlib
import itertools
import re
import select
import time
from contextlib import closing

from compat.comparisons.differential.record_batches import (
    decode_assignment,
    decode_batches,
    encode_batch,
)
from compat.lib.kafka_codec import NIL

READ_ONLY = re.compile(
    r"\w*Describe\w*|List\w+|OffsetFetch|OffsetForLeaderEpoch|ApiVersions|FindCoordinator|ReadShareGroupStateSummary"
)
# These have had all their effects when they are answered.
SYNCHRONOUS = re.compile(
    rf"{READ_ONLY.pattern}|Fetch|Heartbeat|\w*OffsetCommit|OffsetDelete|Add\w+ToTxn|\w+ShareGroupState|Sasl\w+|UpdateFeatures"
)
# The responses to these may wait for the requests of other members.
DELAYED = ("JoinGroup", "SyncGroup")
# Ids that the cluster chooses, with the value for a symbol whose step was removed or has failed.
IDS = {
    "ProducerId": 999_999,
    "SessionId": 999_999,
    "SubscriptionId": 999_999,
    "ClientInstanceId": b"\7" * 16,
    "Hmac": b"\7",
    "TokenId": "",
    "ReplicaDirectoryId": b"\7" * 16,
    "MemberId": "unknown",
}
# Of these values, only the presence is compared: disk space, a random broker, and offsets and
# epochs of the metadata log.
VARYING = {
    "DescribeLogDirs": {"TotalBytes", "UsableBytes"},
    "Metadata": {"ControllerId"},
    "DescribeCluster": {"ControllerId"},
    "ApiVersions": {"FinalizedFeaturesEpoch"},
    "DescribeQuorum": {"HighWatermark", "LogEndOffset", "LeaderEpoch", "ReplicaDirectoryId"},
}
# Clients read these lists by position. All others are compared without their order.
ORDERED = {
    "CreateAcls.Results",
    "DeleteAcls.FilterResults",
    "DescribeTopicPartitions.Partitions",
    "Synonyms",
    "Records",
    "AcquiredRecords",
    "StateBatches",
    "ReplicaNodes",
    "Replicas",
    "AcceptedCompressionTypes",
}
GENERATED_MEMBER = re.compile(r"([\w$]*)-[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}")
ANY_PREFIX = re.compile(r"run\d{7}-")
_runs = itertools.count()


def new_prefix():
    return f"run{next(_runs):07}-"


class Session:
    def __init__(self, cluster, prefix):
        self.cluster, self.prefix, self.admin = cluster, prefix, cluster.connect()
        self.connections, self.waiting, self.sent = {}, [], []
        self.values, self.symbols = {}, {}
        self.texts = {prefix: "$"}
        for node in cluster.brokers:
            self.texts[str(node.data_dir)] = f"<dir {node.id}>"
            for name in "port", "sasl_port", "controller_port":
                self._bind("Port", getattr(node, name), f"<{name} {node.id}>")
                self.texts[f":{getattr(node, name)}"] = f":<{name} {node.id}>"
        self._topics()

    def run(self, step, expected=()):
        """Returns the responses that this step causes, by the number of their step. Waits for those
        in `expected`.
        """
        api, route = step["api"], (step.get("node", 1), step.get("user"))
        self.sent.append(step)
        # A delayed response would block the shared connection.
        if api in DELAYED:
            connection = self.cluster.connect(*route)
            connection.client_id = f"join{step['n']}".encode()
            self.waiting.append((step, connection))
        else:
            connection = self.connections[route] = self.connections.get(
                route
            ) or self.cluster.connect(*route)
        connection.socket.sendall(
            connection.frame(api, step["version"], self._resolve(step["request"]))
        )
        responses = [] if api in DELAYED else [(step, self._receive(step, connection))]
        if responses and responses[0][1] in ("closed", "timeout"):
            self.connections.pop(route).close()
        if not SYNCHRONOUS.fullmatch(api):
            self._settle(api)
        for earlier, connection in list(self.waiting):
            if str(earlier["n"]) in expected or select.select([connection.socket], [], [], 0)[0]:
                self.waiting.remove((earlier, connection))
                with closing(connection):
                    responses.append((earlier, self._receive(earlier, connection)))
        return {
            str(origin["n"]): self._abstract(response, "", origin) for origin, response in responses
        }

    def close(self):
        """Removes the state that later sequences would notice in spite of their prefix."""
        call = self.admin.call
        call(
            "DeleteTopics",
            5,
            {
                "TopicNames": [
                    topic["Name"] for topic in self._topics() if not topic["IsInternal"]
                ],
                "TimeoutMs": 30_000,
            },
        )
        call("DeleteGroups", 2, {"GroupsNames": [""]})
        for step in self.sent:
            request = step["request"]
            if step["api"] == "CreateAcls":
                call(
                    "DeleteAcls",
                    3,
                    {
                        "Filters": [
                            {
                                "ResourceTypeFilter": 1,
                                "PatternTypeFilter": 1,
                                "Operation": 1,
                                "PermissionType": 1,
                            }
                        ]
                    },
                )
            for entry in request["Entries"] if step["api"] == "AlterClientQuotas" else []:
                call(
                    step["api"],
                    1,
                    {
                        "Entries": [
                            self._resolve(entry)
                            | {"Ops": [op | {"Remove": True} for op in entry["Ops"]]}
                        ]
                    },
                )
            for resource in request["Resources"] if step["api"].endswith("AlterConfigs") else []:
                deletions = [
                    {"Name": name, "ConfigOperation": 1}
                    for name in {config["Name"] for config in resource["Configs"]}
                ]
                call(
                    "IncrementalAlterConfigs",
                    1,
                    {"Resources": [self._resolve(resource) | {"Configs": deletions}]},
                )
        for connection in (
            self.admin,
            *self.connections.values(),
            *(connection for _, connection in self.waiting),
        ):
            connection.close()
        self.cluster.wait_until_idle()

    def _receive(self, step, connection):
        try:
            if step["request"].get("Acks") == 0:
                self.cluster.wait_until_idle()
                return "no response" if connection.call("ApiVersions", 0, {}) else "closed"
            return connection.receive(step["api"], step["version"]) or "closed"
        except ConnectionError:
            return "closed"
        except TimeoutError:
            return "timeout"

    def _settle(self, api):
        self.cluster.wait_until_idle()
        if len(self.cluster.brokers) > 1 and api in (
            "CreateTopics",
            "CreatePartitions",
            "AlterPartitionReassignments",
            "ElectLeaders",
            "EndTxn",
            "InitProducerId",
        ):
            # Only after replica.fetch.wait.max.ms do followers add a partition to their requests,
            # or get the end of a transaction from Kafka.
            for _ in range(3):
                time.sleep(0.1)
                self.cluster.wait_until_idle()
        if api in ("CreateTopics", "Metadata", "StreamsGroupHeartbeat"):
            self._topics()

    def _topics(self):
        response = self.admin.call("Metadata", 12, {})
        assert response, f"{self.cluster.kind} has closed the connection"
        topics = response["Topics"]
        for topic in topics:
            name = topic["Name"].replace(self.prefix, "$")
            if (old := self.values.get(f"<id {name}>", topic["TopicId"])) != topic["TopicId"]:
                self._bind("TopicId", old, f"<old id {name}>")
            self._bind("TopicId", topic["TopicId"], f"<id {name}>")
        return topics

    def _bind(self, key, value, symbol):
        self.values[symbol], self.symbols[key, value] = value, symbol

    def _resolve(self, value, key=""):
        """Replaces the symbols of a request."""
        if isinstance(value, dict):
            return {name: self._resolve(inner, name) for name, inner in value.items()}
        if isinstance(value, list):
            items = [self._resolve(inner) for inner in value]
            return b"".join(encode_batch(**item) for item in items) if key == "Records" else items
        if not isinstance(value, str):
            return value
        if value in self.values:
            return self.values[value]
        if value.startswith("0x"):
            return bytes.fromhex(value[2:].replace("$", self.prefix.encode().hex()))
        if value.startswith(("<id ", "<old id ")):
            unknown = hashlib.sha256((self.prefix + value).encode()).digest()[:16]
            self.symbols["TopicId", unknown] = f"<unknown {value[1:]}"
            return unknown
        if value.startswith("<") and value[1:].split()[0] in IDS:
            return IDS[value[1:].split()[0]]
        for text, symbol in self.texts.items():
            value = value.replace(symbol, text)
        return value

    def _abstract(self, value, key, step):
        """Replaces the ids and times of a response with symbols, and removes the groups and other
        entries of earlier sequences.
        """
        if key == "Records" and isinstance(value, bytes):
            value = decode_batches(value)
        if key.endswith("Assignment") and isinstance(value, bytes):
            value = decode_assignment(value)
        if isinstance(value, dict):
            return {name: self._abstract(inner, name, step) for name, inner in value.items()}
        if isinstance(value, list):
            items = [
                self._abstract(inner, key, step)
                for inner in value
                if not self._is_foreign(inner, step)
            ]
            if (
                step["api"] == "DescribeTopicPartitions" and key == "Topics"
            ):  # Unauthorized topics follow the others in any order.
                return sorted(
                    items, key=lambda topic: topic["Name"] if topic["ErrorCode"] == 29 else ""
                )
            return (
                items
                if key in ORDERED or f"{step['api']}.{key}" in ORDERED
                else sorted(items, key=identity)
            )
        if value in (None, -1, "", b"", NIL):
            return "0x" + value.hex() if isinstance(value, bytes) else value
        if (
            key in VARYING.get(step["api"], ())
            or key == "TopicId"
            and step["request"].get("validateOnly")
        ):
            return "<any>"
        if (
            key in IDS
            and (key, value) not in self.symbols
            and value not in (0, IDS[key])
            and (key != "MemberId" or re.fullmatch(r"[\w-]{22}", value))
        ):
            self._bind(key, value, f"<{key} {step['n']}>")
        if (key, value) in self.symbols:
            return self.symbols[key, value]
        if isinstance(value, bytes):
            return "0x" + value.hex().replace(self.prefix.encode().hex(), "$")
        if isinstance(value, str):
            return self._abstract_text(value)
        if "Time" in key and abs(hours := round((value / 1000 - time.time()) / 3600)) < 10_000:
            return f"<now{hours:+}h>"
        return value

    def _abstract_text(self, value):
        if (member := GENERATED_MEMBER.fullmatch(value)) and value not in self.texts:
            earlier = sum(symbol.startswith(member[1] + "-<") for symbol in self.texts.values())
            self.texts[value] = f"{member[1]}-<{1 + earlier}>"
        for text, symbol in self.texts.items():
            value = value.replace(text, symbol)
        return value

    def _is_foreign(self, entry, step):
        names = (
            [name for name in entry.values() if isinstance(name, str)]
            if isinstance(entry, dict)
            else []
        )
        if isinstance(entry, dict) and "TokenId" in entry:
            return ("TokenId", entry["TokenId"]) not in self.symbols
        # The sizes of the internal topics include the records of earlier sequences.
        return any(
            ANY_PREFIX.match(name)
            and self.prefix not in name
            or step["api"] == "DescribeLogDirs"
            and name.startswith("__")
            for name in names
        )


def identity(entry):
    """The sort key of an entry: first the fields that identify it, so that a difference in the
    others does not change the order.
    """
    fields = entry.items() if isinstance(entry, dict) else ()
    return repr(
        [
            value
            for name, value in fields
            if re.search("(Name|Id|Index|Key|Topic|Partition|Entity|User|Type)$", name)
        ]
    ), repr(entry)
