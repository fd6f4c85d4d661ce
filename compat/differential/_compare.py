"""Finds the differences between two answers, and decides which of them are documented."""

import re
from dataclasses import dataclass

from _session import READ_ONLY

NAMES = ("Name", "Topic", "TopicName", "TopicId", "ResourceType", "ResourceName")


@dataclass
class Difference:
    steps: list
    step: dict
    path: str
    kafka: object
    ottla: object

    @property
    def name(self):
        """Identifies the kind of difference: the field, and the values if they are error codes or have different types."""
        def kind(value):
            is_outcome = self.path.endswith("ErrorCode") or value in ("closed", "timeout", "waiting")
            return str(value) if is_outcome else "null" if value is None else "empty" if value in ("", []) else "value"
        return f"{self.path}_{kind(self.kafka)}_{kind(self.ottla)}"

    @property
    def is_message(self):
        return self.path.endswith(("ErrorMessage", "StatusDetail"))

    @property
    def may_change_state(self):
        return not self.is_message and not has_other_shape(self.kafka, self.ottla) and not READ_ONLY.fullmatch(self.step["api"])

    @property
    def entry(self):
        """The words of the entry in docs/using/differences.md that describes this difference, or None."""
        return next((words for words, name, applies in ACCEPTED if re.fullmatch(name, self.name) and applies(self)), None)

    def __str__(self):
        kafka, ottla = self.kafka, self.ottla
        if isinstance(kafka, list) and isinstance(ottla, list):
            kafka, ottla = (f"{len(own)} entries, with {[item for item in own if item not in other]}" for own, other in ((kafka, ottla), (ottla, kafka)))
        return f"step {self.step['n']}, {self.path}: Apache Kafka has {kafka!r:.400}, Ottla {ottla!r:.400}"


def differences(steps, kafka, ottla):
    """Compares the answers to one of `steps`."""
    return [Difference(steps, step, *found) for step in steps if (number := str(step["n"])) in kafka | ottla
            for found in _compare(step["api"], kafka.get(number, "waiting"), ottla.get(number, "waiting"))]


def _compare(path, kafka, ottla):
    if kafka == ottla:
        return
    if isinstance(kafka, dict) and isinstance(ottla, dict) and kafka.keys() == ottla.keys():
        # Another error code explains the differences in the other fields.
        for key in ["ErrorCode"] if kafka.get("ErrorCode") != ottla.get("ErrorCode") else kafka:
            yield from _compare(f"{path}.{key}", kafka[key], ottla[key])
    elif isinstance(kafka, list) and isinstance(ottla, list) and len(kafka) == len(ottla) and not has_other_shape(kafka, ottla):
        for pair in zip(kafka, ottla, strict=True):
            yield from _compare(path, *pair)
    elif isinstance(kafka, list) and isinstance(ottla, list) and len(kafka) > len(ottla) == len(once := distinct(kafka)):
        yield path, kafka, once
        yield from _compare(path, once, ottla)
    else:
        yield path, kafka, ottla


def is_placement(difference, steps):
    """Returns whether the coordinators have divided the work differently among several members, which depends on the hashes of ids."""
    if difference.path in ("JoinGroup.Leader", "JoinGroup.Members"):
        return any(step["api"] == "LeaveGroup" or step["api"] == "ConsumerGroupHeartbeat" for step in steps)
    members = {step["request"]["MemberId"] or step["n"] for step in steps if re.search("GroupHeartbeat|JoinGroup", step["api"])}
    return len(members) > 1 and bool(re.search(r"Assignment\.(Topic|Assigned)Partitions|(Active|Standby)(Tasks|Partitions)", difference.path))


def distinct(entries):
    return [entry for index, entry in enumerate(entries) if entry not in entries[:index]]


def repeats(value):
    """Returns whether a list in a request has the same entry, topic or resource twice."""
    if isinstance(value, list):
        keys = [[item[key] for key in NAMES if key in item] or item if isinstance(item, dict) else item for item in value]
        return distinct(keys) != keys or any(map(repeats, value))
    return isinstance(value, dict) and any(map(repeats, value.values()))


def results(value, context=()):
    """Returns the set of innermost entries of a response, each with the other fields of the entries that contain it."""
    if isinstance(value, list):
        return {result for entry in value for result in results(entry, context)}
    key = next((key for key in value if re.search("Partition|Topic", key) and isinstance(value[key], list)), None) if isinstance(value, dict) else None
    fields = repr({name: inner for name, inner in value.items() if name != key and "Message" not in name} if isinstance(value, dict) else value)
    return results(value[key], (*context, fields)) if key and (value[key] or len(value) <= 2) else {(*context, fields)}


def count_structs(value):
    return str(value).count("{'")


def has_other_shape(kafka, ottla):
    """Returns whether two lists have the same results in a different number of structs."""
    return isinstance(kafka, list) and count_structs(kafka) != count_structs(ottla) and results(kafka) == results(ottla)


def is_regrouped(found):
    is_irregular = has_repeats(found) or request_has(r"Partition\w*': \[\]")(found)
    return is_irregular and has_other_shape(found.kafka, found.ottla)


def has_repeats(found):
    return repeats(found.step["request"])


def is_superseded(found):
    sender = found.step["api"], found.step["request"]["MemberId"]
    return any(step["n"] > found.step["n"] and (step["api"], step["request"].get("MemberId")) == sender for step in found.steps)


def has_two_assignors(found):
    return {"range", "uniform"} <= {step["request"].get("ServerAssignor") for step in found.steps}


def request_has(pattern):
    return lambda found: re.search(pattern, str(found.step["request"]))


def after(pattern):
    return lambda found: re.search(pattern, str([step for step in found.steps if step["n"] < found.step["n"]]))


def both(first, second):
    return lambda found: first(found) and second(found)


def always(_):
    return True


# The accepted differences: words of the entry in docs/using/differences.md, a pattern for Difference.name, and a further condition.
ACCEPTED = [
    ("Produce with two entries for one partition", r"Produce\..*", has_repeats),
    ("Produce without records", r"Produce_timeout_value", request_has("'Records': None")),
    ("Rejected batches always have an error message", r"Produce\..*\.ErrorMessage_null_value", always),
    ("repeats an entry, or has a topic without partitions", ".*", is_regrouped),
    ("Kafka never answers AlterConfigs or WriteTxnMarkers with a repeated entry", "(AlterConfigs|WriteTxnMarkers)_timeout_value", has_repeats),
    ("DescribeShareGroupOffsets for an unknown partition", "DescribeShareGroupOffsets_timeout_value", request_has(r"'Partitions': \[(-1|0, 9|0, 1)")),
    ("repeats a waiting JoinGroup or SyncGroup", "(Join|Sync)Group_waiting_value", lambda found: found.ottla["ErrorCode"] == 27 and is_superseded(found)),
    ("gets its assignment again", r"StreamsGroupHeartbeat\.\w+Tasks_null_(value|empty)", request_has(r"'ActiveTasks': \[")),
    ("AlterShareGroupOffsets starts a new group epoch", r".*ShareGroup.*Epoch_value_value", after("AlterShareGroupOffsets")),
    ("AlterShareGroupOffsets starts a new group epoch", r".*ShareGroup.*_(124_0|0_124)", lambda found: "AlterShareGroupOffsets" in str(found.steps)),
    ("JoinGroup with the same protocol twice", "JoinGroup.*", lambda found: any(repeats(step["request"].get("Protocols")) for step in found.steps)),
    ("the order of failed partitions in Fetch responses", "Fetch.Responses_value_value", lambda found: has_other_shape(found.kafka, found.ottla)),
    ("an unauthorized DescribeUserScramCredentials for all users", "DescribeUserScramCredentials_timeout_value", request_has("'Users': None")),
    ("JoinGroup with an unknown member id", r"(Consumer|Streams)GroupHeartbeat\.MemberEpoch_value_value",
     both(lambda found: found.kafka == 2 < found.ottla, after(r"GroupHeartbeat.*(LeaveGroup|'MemberEpoch': -1).*JoinGroup[^}]*'MemberId': '\w"))),
    ("Many error messages and the documentation of settings have other words", r".*(ErrorMessage|StatusDetail|Documentation)_value_value", always),
    ("A denied change of a broker config has an error message", r"\w*AlterConfigs\..*ErrorMessage_null_value",
     lambda found: found.ottla == "Cluster authorization failed."),
    ("with UNKNOWN_SERVER_ERROR because of an exception", r".*ErrorCode_-1_\d+", always),
    ("with UNKNOWN_SERVER_ERROR because of an exception", "DescribeTopicPartitions.NextCursor_null_value", request_has("'Name': ''")),
    ("for example with a negative size", r"Fetch\..*Records_value_empty", request_has("MaxBytes': -1")),
    ("ListOffsets by time continues", r"ListOffsets\..*_value_value", lambda found: found.kafka == -1 and after("DeleteRecords")(found)),
    ("ListOffsets for the maximum timestamp ignores", r"ListOffsets\..*_value_value", both(request_has("'Timestamp': -3"), after("DeleteRecords"))),
    ("ShareFetch can return the records that it releases", r"ShareFetch\.Responses.*Records.*", request_has(r"'AcknowledgeTypes': \[(1, )?2")),
    ("If `__share_group_state` cannot be created", r"\w+_timeout_value", lambda found: "'ErrorCode': 38" in str(found.ottla)),
    ("has the partition counts of internal topics", r"StreamsGroupDescribe\..*Topics\.Partitions_value_value", lambda found: found.kafka == 0),
    ("Kafka can lose the new one", r"DescribeUserScramCredentials\.Results(\.CredentialInfos)?_.*",
     both(after(r"'Deletions': \[\{"), lambda found: len(found.kafka) < len(found.ottla))),
    ("AddPartitionsToTxn without transactions", "AddPartitionsToTxn_timeout_value", request_has(r"'Transactions': \[\]")),
    ("Produce with offset deltas that are not consecutive", r".*Records\.Crc_value_value", after("'defect': 'offsets'")),
    ("With `transaction.version` 0", r"(Produce|\w*Txn\w*)\..*ErrorCode_35_0", always),
    ("If two assignors have the same number of votes", r"(ConsumerGroup|JoinGroup).*(Epoch|AssignorName|GenerationId|GroupState)_value_value", has_two_assignors),
    ("CreatePartitions uses the replication factor of partition 0", r"CreatePartitions.*_(0_39|39_0)", after("AlterPartitionReassignments")),
]
