"""Sends the same requests to two brokers and compares the responses."""

import time

from compat.lib.harness import eventually, expect
from compat.lib.kafka_codec import NIL, Connection, Schemas
from compat.lib.paths import KAFKA_HOME

# Fields whose values are specific to a node. Whether a value is missing (-1, empty, null) is still
# compared.
NODE_SPECIFIC_FIELDS = {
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
MESSAGE_FIELDS = {
    "ErrorMessage",
    "AcknowledgeErrorMessage",
    "BatchIndexErrorMessage",
    "StatusDetail",
}
# COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE and NOT_COORDINATOR.
RETRIED_ERRORS = {14, 15, 16}
# The `UpgradeType` of UpdateFeatures for a downgrade that loses no metadata.
SAFE_DOWNGRADE = 2


class Pair:
    """Two brokers, called sides: side 0 is Apache Kafka, and side 1 is the broker under test.

    ask() collects the differences between their responses, and expect_no_differences() reports
    them. The options are:

    - `source` is the local address of the connections.
    - `counted` names the list fields of which only the length is compared.
    - `text` maps an error message to the value that is compared. By default, all are equal.
    """

    def __init__(self, addresses, source=None, counted=(), text=lambda message: "words"):
        self.schemas = Schemas(KAFKA_HOME / "libs")
        self.addresses = addresses
        self.source = source
        self.counted = counted
        self.text = text

        self.connections = [self._connect(side) for side in (0, 1)]
        # For each side, the ids of its topics by name.
        self.ids = [{}, {}]

        self.compared = 0
        self.differences = []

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
            kafka, ours = map(self._comparable, answers)
            for difference in _differences("", kafka, ours):
                self.differences.append(f"{api} {version} {note}: {difference}")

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
        update = {"Feature": name, "MaxVersionLevel": 0, "UpgradeType": SAFE_DOWNGRADE}
        self.ask("UpdateFeatures", {"FeatureUpdates": [update]}, versions=[2])
        eventually(
            lambda: not any(map(is_enabled, self.connections)), f"both brokers disable {name}"
        )

    def expect_no_differences(self):
        shown = "\n".join(self.differences[:40])
        expect(
            not self.differences,
            f"{len(self.differences)} differences in {self.compared} answers:\n{shown}",
        )

    def _comparable(self, value, key=""):
        """Removes from a response what may differ between the brokers. `key` is the name of the
        field that has the value.
        """
        if isinstance(value, dict):
            return {name: self._comparable(inner, name) for name, inner in value.items()}

        if isinstance(value, list):
            has_structs = any(isinstance(inner, dict) for inner in value)
            if key in self.counted and not has_structs:
                return len(value)
            return sorted((self._comparable(inner, key) for inner in value), key=repr)

        if key in MESSAGE_FIELDS and value:
            return self.text(value)
        if key in NODE_SPECIFIC_FIELDS and value not in ABSENT:
            return f"<{key}>"
        return value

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
            if RETRIED_ERRORS.isdisjoint(_error_codes(answer)):
                return answer
            time.sleep(0.2)
        return answer


def _error_codes(value):
    """Yields the error codes at all levels of a response."""
    if isinstance(value, dict):
        for key, inner in value.items():
            if key == "ErrorCode":
                yield inner
            yield from _error_codes(inner)
    elif isinstance(value, list):
        for inner in value:
            yield from _error_codes(inner)


def _differences(path, kafka, ours):
    """Yields a description of each difference. `path` is the place of the values in a response."""
    if isinstance(kafka, dict) and isinstance(ours, dict):
        for key in kafka:
            yield from _differences(f"{path}.{key}", kafka[key], ours[key])
    elif isinstance(kafka, list) and isinstance(ours, list) and len(kafka) == len(ours):
        for index in range(len(kafka)):
            yield from _differences(f"{path}[{index}]", kafka[index], ours[index])
    elif kafka != ours:
        yield f"{path} is {str(ours)[:200]}, with Apache Kafka {str(kafka)[:200]}"
