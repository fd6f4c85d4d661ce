"""Sends the steps of one sequence to one cluster.

Steps and answers are JSON, and contain symbols instead of the values that differ between runs:
    $name             a name with the prefix of this run, so that many sequences can use one cluster
    <id $name>        the id of a topic
    <ProducerId 7>    an id that first appeared in the answer to step 7
    join7-<1>         the first member id that the coordinator has generated with this prefix
    <now+24h>         a time of the broker's clock
    0x00ff            bytes

A step has its number `n`, an `api`, a `version` and a `request`, and optionally the `node` and the
`user` of its connection. A session resolves the symbols of a request before it sends it, and
abstracts the response: it replaces such values with symbols, and sorts lists that have no order.
The answers of two clusters can then be compared for equality.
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
# A member id of the protocols in which it is a UUID in base64.
UUID_MEMBER = re.compile(r"[\w-]{22}")
IDENTIFYING_FIELD = re.compile("(Name|Id|Index|Key|Topic|Partition|Entity|User|Type)$")
# The effects of these requests reach other brokers through replication.
REPLICATED = (
    "CreateTopics",
    "CreatePartitions",
    "AlterPartitionReassignments",
    "ElectLeaders",
    "EndTxn",
    "InitProducerId",
)
CREATES_TOPICS = ("CreateTopics", "Metadata", "StreamsGroupHeartbeat")
# The values that mean "none". They are never replaced with symbols.
ABSENT = (None, -1, "", b"", NIL)
# A time field counts as a timestamp if it is this close to the current time.
TIMESTAMP_DISTANCE_MAX_H = 10_000

TOPIC_AUTHORIZATION_FAILED = 29
DELETE_CONFIG = 1
# In each field of an ACL filter, 1 means ANY.
ALL_ACLS = {"ResourceTypeFilter": 1, "PatternTypeFilter": 1, "Operation": 1, "PermissionType": 1}

_runs = itertools.count()


def new_prefix():
    return f"run{next(_runs):07}-"


class Session:
    """The connections and the symbols of one sequence. All its names begin with `prefix`."""

    def __init__(self, cluster, prefix):
        self.cluster = cluster
        self.prefix = prefix
        self.admin = cluster.connect()
        # The connections that the steps share, by node and user.
        self.connections = {}
        # The delayed steps that have no response yet, each paired with its connection.
        self.waiting = []
        self.sent = []

        # The symbols that stand for a whole field: the value of each symbol, and the symbol of each
        # pair of field name and value.
        self.values = {}
        self.symbols = {}
        # The symbols that stand for a part of a string, by that part.
        self.text_symbols = {prefix: "$"}

        for node in cluster.brokers:
            self.text_symbols[str(node.data_dir)] = f"<dir {node.id}>"
            for name in "port", "sasl_port", "controller_port":
                port = getattr(node, name)
                self._bind("Port", port, f"<{name} {node.id}>")
                self.text_symbols[f":{port}"] = f":<{name} {node.id}>"
        self._refresh_topics()

    def run(self, step, expected=()):
        """Returns the responses that this step causes, by the number of their step. Waits for those
        in `expected`.
        """
        self.sent.append(step)
        route = (step.get("node", 1), step.get("user"))

        responses = []
        if step["api"] in DELAYED:
            self._send_delayed(step, route)
        else:
            responses.append((step, self._call(step, route)))

        if not SYNCHRONOUS.fullmatch(step["api"]):
            self._wait_for_effects(step["api"])
        responses += self._receive_delayed(expected)

        return {
            str(origin["n"]): self._abstract(response, "", origin) for origin, response in responses
        }

    def close(self):
        """Removes the state that later sequences would notice in spite of their prefix."""
        topics = [topic["Name"] for topic in self._refresh_topics() if not topic["IsInternal"]]
        self.admin.call("DeleteTopics", 5, {"TopicNames": topics, "TimeoutMs": 30_000})
        # The empty group id has no prefix.
        self.admin.call("DeleteGroups", 2, {"GroupsNames": [""]})
        for step in self.sent:
            self._undo(step["api"], step["request"])

        self.admin.close()
        for connection in self.connections.values():
            connection.close()
        for _, connection in self.waiting:
            connection.close()
        self.cluster.wait_until_idle()

    def _undo(self, api, request):
        """Deletes the ACLs, quotas or configs that a request may have set."""
        if api == "CreateAcls":
            self.admin.call("DeleteAcls", 3, {"Filters": [ALL_ACLS]})
        elif api == "AlterClientQuotas":
            for entry in request["Entries"]:
                removals = [operation | {"Remove": True} for operation in entry["Ops"]]
                undone = self._resolve(entry) | {"Ops": removals}
                self.admin.call(api, 1, {"Entries": [undone]})
        elif api.endswith("AlterConfigs"):
            for resource in request["Resources"]:
                names = {config["Name"] for config in resource["Configs"]}
                deletions = [{"Name": name, "ConfigOperation": DELETE_CONFIG} for name in names]
                undone = self._resolve(resource) | {"Configs": deletions}
                self.admin.call("IncrementalAlterConfigs", 1, {"Resources": [undone]})

    # Sending and receiving

    def _call(self, step, route):
        """Sends the request on the shared connection of the route, and returns the response."""
        if route not in self.connections:
            self.connections[route] = self.cluster.connect(*route)
        connection = self.connections[route]

        self._send(step, connection)
        response = self._receive(step, connection)
        if response in ("closed", "timeout"):
            self.connections.pop(route).close()
        return response

    def _send_delayed(self, step, route):
        """Sends the request on a new connection, because it would block the shared one."""
        connection = self.cluster.connect(*route)
        connection.client_id = f"join{step['n']}".encode()
        self.waiting.append((step, connection))
        self._send(step, connection)

    def _receive_delayed(self, expected):
        """Returns the delayed responses that are expected or have arrived, each with its step."""
        responses = []
        for step, connection in list(self.waiting):
            if str(step["n"]) in expected or _is_readable(connection):
                self.waiting.remove((step, connection))
                with closing(connection):
                    responses.append((step, self._receive(step, connection)))
        return responses

    def _send(self, step, connection):
        request = self._resolve(step["request"])
        connection.socket.sendall(connection.frame(step["api"], step["version"], request))

    def _receive(self, step, connection):
        """Returns the response, or "no response", "closed" or "timeout"."""
        try:
            # With acks=0, a broker reports an error by closing the connection. Another request
            # shows whether it has done so.
            if step["request"].get("Acks") == 0:
                self.cluster.wait_until_idle()
                return "no response" if connection.call("ApiVersions", 0, {}) else "closed"
            return connection.receive(step["api"], step["version"]) or "closed"
        except ConnectionError:
            return "closed"
        except TimeoutError:
            return "timeout"

    def _wait_for_effects(self, api):
        self.cluster.wait_until_idle()
        if len(self.cluster.brokers) > 1 and api in REPLICATED:
            # Only after replica.fetch.wait.max.ms do followers add a partition to their requests,
            # or get the end of a transaction from Kafka.
            for _ in range(3):
                time.sleep(0.1)
                self.cluster.wait_until_idle()
        if api in CREATES_TOPICS:
            self._refresh_topics()

    # Symbols

    def _refresh_topics(self):
        """Binds the symbols of all topic ids, and returns the topics of the Metadata response."""
        response = self.admin.call("Metadata", 12, {})
        assert response, f"{self.cluster.kind} has closed the connection"

        for topic in response["Topics"]:
            name = topic["Name"].replace(self.prefix, "$")
            # A topic that was deleted and created again has a new id.
            previous_id = self.values.get(f"<id {name}>")
            if previous_id not in (None, topic["TopicId"]):
                self._bind("TopicId", previous_id, f"<old id {name}>")
            self._bind("TopicId", topic["TopicId"], f"<id {name}>")
        return response["Topics"]

    def _bind(self, key, value, symbol):
        self.values[symbol] = value
        self.symbols[key, value] = symbol

    def _resolve(self, value, key=""):
        """Replaces the symbols of a request. `key` is the name of the field that has the value."""
        if isinstance(value, dict):
            return {name: self._resolve(inner, name) for name, inner in value.items()}
        if isinstance(value, list):
            items = [self._resolve(inner) for inner in value]
            if key == "Records":
                return b"".join(encode_batch(**description) for description in items)
            return items
        if isinstance(value, str):
            return self._resolve_text(value)
        return value

    def _resolve_text(self, text):
        if text in self.values:
            return self.values[text]
        if text.startswith("0x"):
            return bytes.fromhex(text.removeprefix("0x").replace("$", self.prefix.encode().hex()))

        # A topic that does not exist gets an id that is derived from its symbol.
        if text.startswith(("<id ", "<old id ")):
            unknown_id = hashlib.sha256((self.prefix + text).encode()).digest()[:16]
            self.symbols["TopicId", unknown_id] = "<unknown " + text.removeprefix("<")
            return unknown_id
        # Any other id that no response has bound gets its fallback value.
        if text.startswith("<"):
            key = text.removeprefix("<").split()[0]
            if key in IDS:
                return IDS[key]

        for part, symbol in self.text_symbols.items():
            text = text.replace(symbol, part)
        return text

    def _abstract(self, value, key, step):
        """Replaces the ids and times of a response with symbols, and removes the groups and other
        entries of earlier sequences. `key` is the name of the field that has the value.
        """
        if key == "Records" and isinstance(value, bytes):
            value = decode_batches(value)
        if key.endswith("Assignment") and isinstance(value, bytes):
            value = decode_assignment(value)

        if isinstance(value, dict):
            return {name: self._abstract(inner, name, step) for name, inner in value.items()}
        if isinstance(value, list):
            items = []
            for inner in value:
                if not self._is_foreign(inner, step):
                    items.append(self._abstract(inner, key, step))
            return _in_comparable_order(items, step["api"], key)
        return self._abstract_scalar(value, key, step)

    def _abstract_scalar(self, value, key, step):
        if value in ABSENT:
            return "0x" + value.hex() if isinstance(value, bytes) else value
        if _varies(key, step):
            return "<any>"

        if self._is_new_id(key, value):
            self._bind(key, value, f"<{key} {step['n']}>")
        if (key, value) in self.symbols:
            return self.symbols[key, value]

        if isinstance(value, bytes):
            return "0x" + value.hex().replace(self.prefix.encode().hex(), "$")
        if isinstance(value, str):
            return self._abstract_text(value)
        if "Time" in key:
            hours_from_now = round((value / 1000 - time.time()) / 3600)
            if abs(hours_from_now) < TIMESTAMP_DISTANCE_MAX_H:
                return f"<now{hours_from_now:+}h>"
        return value

    def _is_new_id(self, key, value):
        """Returns whether the value is an id that the cluster has chosen and that has no symbol."""
        if key not in IDS or (key, value) in self.symbols:
            return False
        if value in (0, IDS[key]):
            return False
        # _abstract_text() handles the member ids that the coordinator generates with a prefix.
        if key == "MemberId":
            return UUID_MEMBER.fullmatch(value) is not None
        return True

    def _abstract_text(self, text):
        member = GENERATED_MEMBER.fullmatch(text)
        if member and text not in self.text_symbols:
            start = f"{member[1]}-<"
            earlier = [symbol for symbol in self.text_symbols.values() if symbol.startswith(start)]
            self.text_symbols[text] = f"{start}{len(earlier) + 1}>"

        for part, symbol in self.text_symbols.items():
            text = text.replace(part, symbol)
        return text

    def _is_foreign(self, entry, step):
        """Returns whether this entry of a list belongs to an earlier sequence."""
        if not isinstance(entry, dict):
            return False
        if "TokenId" in entry:
            return ("TokenId", entry["TokenId"]) not in self.symbols

        names = [value for value in entry.values() if isinstance(value, str)]
        for name in names:
            if ANY_PREFIX.match(name) and self.prefix not in name:
                return True
            # The sizes of the internal topics include the records of earlier sequences.
            if step["api"] == "DescribeLogDirs" and name.startswith("__"):
                return True
        return False


def _is_readable(connection):
    readable, _, _ = select.select([connection.socket], [], [], 0)
    return bool(readable)


def _varies(key, step):
    """Returns whether only the presence of this field is compared."""
    if key in VARYING.get(step["api"], ()):
        return True
    # A topic that was only validated has an id that nothing else refers to.
    return key == "TopicId" and step["request"].get("validateOnly")


def _in_comparable_order(items, api, key):
    if api == "DescribeTopicPartitions" and key == "Topics":
        return sorted(items, key=_unauthorized_last)
    if key in ORDERED or f"{api}.{key}" in ORDERED:
        return items
    return sorted(items, key=identity)


def _unauthorized_last(topic):
    """The sort key of a described topic. Unauthorized topics follow the others in any order, so
    only they are sorted by name.
    """
    return topic["Name"] if topic["ErrorCode"] == TOPIC_AUTHORIZATION_FAILED else ""


def identity(entry):
    """The sort key of an entry: first the fields that identify it, so that a difference in the
    others does not change the order.
    """
    fields = entry.items() if isinstance(entry, dict) else ()
    identifying = [value for name, value in fields if IDENTIFYING_FIELD.search(name)]
    return repr(identifying), repr(entry)
