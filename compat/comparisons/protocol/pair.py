"""Sends the same requests to two brokers and compares the responses."""

import time

from compat.lib.harness import eventually, expect
from compat.lib.kafka_codec import NIL, Connection, Schemas
from compat.lib.paths import KAFKA_HOME

# Fields whose values are specific to a node. Whether a value is missing (-1, empty, null) is still
# compared.
OWN = {
    "Port",
    "ClusterId",
    "ReplicaDirectoryId",
    "LastFetchTimestamp",
    "LastCaughtUpTimestamp",
    "LogEndOffset",
    "HighWatermark",
    "FinalizedFeaturesEpoch",
    "MemberId",
    "ProducerId",
    "LogDir",
    "TotalBytes",
    "UsableBytes",
    "LeaderEpoch",
    "TopicId",
}
ABSENT = (-1, "", NIL, None)
WORDS = {"ErrorMessage", "AcknowledgeErrorMessage", "BatchIndexErrorMessage", "StatusDetail"}
RETRIED = {14, 15, 16}


class Pair:
    """Apache Kafka and the broker under test. Connections start at the address `source`, if it is
    set. Of the lists in `counted`, only the length is compared. Of error messages, the result of
    `text` is compared, by default whether there is a message.
    """

    def __init__(self, addresses, source=None, counted=(), text=lambda message: "words"):
        self.schemas, self.addresses, self.source, self.counted = (
            Schemas(KAFKA_HOME / "libs"),
            addresses,
            source,
            counted,
        )
        self.connections = [self._connect(side) for side in (0, 1)]
        self.ids = [{}, {}]
        self.compared, self.differences, self.text = 0, [], text

    def ask(self, api, message, versions=None, note=""):
        """Compares the responses in these versions, by default in all. `message` may be a function
        that receives the broker's topic ids by name.
        """
        first, last = self.schemas.versions(api)
        for version in versions or range(first, last + 1):
            answers = []
            for side in (0, 1):
                request = message(self.ids[side]) if callable(message) else message
                answers.append(self.settled(side, api, version, request))
            self.compared += 1
            self.differences += [
                f"{api} {version} {note}: {found}"
                for found in _differences("", *map(self._plain, answers))
            ]

    def create(self, name, partitions=1):
        topic = {"Name": name, "NumPartitions": partitions, "ReplicationFactor": 1}
        for side in (0, 1):
            answer = self.settled(side, "CreateTopics", 7, {"Topics": [topic], "timeoutMs": 10_000})
            assert answer["Topics"][0]["ErrorCode"] == 0, answer
            self.ids[side][name] = answer["Topics"][0]["TopicId"]

    def disable_feature(self, name):
        """Downgrades a feature to level 0. The controller responds before the broker applies the
        change, so this waits for both brokers.
        """

        def is_enabled(connection):
            features = connection.call(
                "ApiVersions", 4, {"ClientSoftwareName": "compat", "ClientSoftwareVersion": "1"}
            )["FinalizedFeatures"]
            return any(
                feature["Name"] == name and feature["MaxVersionLevel"] > 0 for feature in features
            )

        expect(all(map(is_enabled, self.connections)), f"{name} is not enabled on both brokers")
        self.ask(
            "UpdateFeatures",
            {"FeatureUpdates": [{"Feature": name, "MaxVersionLevel": 0, "UpgradeType": 2}]},
            [2],
        )
        eventually(
            lambda: not any(map(is_enabled, self.connections)), f"both brokers disable {name}"
        )

    def expect_no_differences(self):
        shown = "\n".join(self.differences[:40])
        expect(
            not self.differences,
            f"{len(self.differences)} differences in {self.compared} answers:\n{shown}",
        )

    def _plain(self, value, key=""):
        if isinstance(value, dict):
            return {name: self._plain(inner, name) for name, inner in value.items()}
        if isinstance(value, list):
            is_counted = key in self.counted and not any(isinstance(inner, dict) for inner in value)
            return (
                len(value)
                if is_counted
                else sorted((self._plain(inner, key) for inner in value), key=repr)
            )
        if key in WORDS:
            return self.text(value) if value else value
        return f"<{key}>" if key in OWN and value not in ABSENT else value

    def _connect(self, side):
        return Connection(self.schemas, self.addresses[side], source=self.source)

    def settled(self, side, api, version, request):
        """Repeats the request until it no longer returns a retriable error."""
        for _ in range(100):
            answer = self.connections[side].call(api, version, request)
            if answer is None:
                self.connections[side].close()
                self.connections[side] = self._connect(side)
                return "the connection was closed"
            if not RETRIED & set(_codes(answer)):
                return answer
            time.sleep(0.2)
        return answer


def _codes(value):
    if isinstance(value, dict):
        for key, inner in value.items():
            if key == "ErrorCode":
                yield inner
            yield from _codes(inner)
    elif isinstance(value, list):
        for inner in value:
            yield from _codes(inner)


def _differences(path, kafka, ours):
    if isinstance(kafka, dict) and isinstance(ours, dict):
        return [
            found for key in kafka for found in _differences(f"{path}.{key}", kafka[key], ours[key])
        ]
    if isinstance(kafka, list) and isinstance(ours, list) and len(kafka) == len(ours):
        return [
            found
            for i, both in enumerate(zip(kafka, ours, strict=False))
            for found in _differences(f"{path}[{i}]", *both)
        ]
    return (
        []
        if kafka == ours
        else [f"{path} is {str(ours)[:200]}, with Apache Kafka {str(kafka)[:200]}"]
    )
