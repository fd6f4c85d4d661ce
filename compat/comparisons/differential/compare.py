"""Finds the differences between two answers, and decides which of them are documented."""

import re
from dataclasses import dataclass

from compat.comparisons.differential.session import READ_ONLY

NAMES = ("Name", "Topic", "TopicName", "TopicId", "ResourceType", "ResourceName")


@dataclass
class Difference:
    config: dict
    steps: list
    step: dict
    # The whole response of Ottla.
    response: object
    path: str
    kafka: object
    ottla: object

    @property
    def name(self):
        """Identifies the kind of difference: the field, and the values if they are error codes or
        have different types.
        """

        def kind(value):
            is_outcome = self.path.endswith("ErrorCode") or value in (
                "closed",
                "timeout",
                "waiting",
            )
            return (
                str(value)
                if is_outcome
                else "null"
                if value is None
                else "empty"
                if value in ("", [])
                else "value"
            )

        return f"{self.path}_{kind(self.kafka)}_{kind(self.ottla)}"

    @property
    def is_message(self):
        return self.path.endswith(("ErrorMessage", "StatusDetail"))

    @property
    def may_change_state(self):
        return (
            not self.is_message
            and not has_other_shape(self.kafka, self.ottla)
            and not READ_ONLY.fullmatch(self.step["api"])
        )

    @property
    def entry(self):
        """The words of the entry in docs/using/differences.md that describes this difference, or
        None.
        """
        return next(
            (
                words
                for words, name, applies in ACCEPTED
                if re.fullmatch(name, self.name) and applies(self)
            ),
            None,
        )

    def __str__(self):
        kafka, ottla = self.kafka, self.ottla
        if isinstance(kafka, list) and isinstance(ottla, list):
            kafka, ottla = (
                f"{len(own)} entries, with {[item for item in own if item not in other]}"
                for own, other in ((kafka, ottla), (ottla, kafka))
            )
        return (
            f"step {self.step['n']}, {self.path}: Apache Kafka has {kafka!r:.400}, Ottla"
            f" {ottla!r:.400}"
        )


def differences(config, steps, kafka, ottla):
    """Compares the answers to one of `steps`."""
    return [
        Difference(config, steps, step, ottla.get(number), *found)
        for step in steps
        if (number := str(step["n"])) in kafka | ottla
        for found in _compare(
            step["api"], kafka.get(number, "waiting"), ottla.get(number, "waiting")
        )
    ]


def _compare(path, kafka, ottla):
    if kafka == ottla:
        return
    if isinstance(kafka, dict) and isinstance(ottla, dict) and kafka.keys() == ottla.keys():
        # Another error code explains the differences in the other fields.
        for key in ["ErrorCode"] if kafka.get("ErrorCode") != ottla.get("ErrorCode") else kafka:
            yield from _compare(f"{path}.{key}", kafka[key], ottla[key])
    elif (
        isinstance(kafka, list)
        and isinstance(ottla, list)
        and len(kafka) == len(ottla)
        and not has_other_shape(kafka, ottla)
    ):
        for pair in zip(kafka, ottla, strict=True):
            yield from _compare(path, *pair)
    elif (
        isinstance(kafka, list)
        and isinstance(ottla, list)
        and len(kafka) > len(ottla) == len(once := distinct(kafka))
    ):
        yield path, kafka, once
        yield from _compare(path, once, ottla)
    else:
        yield path, kafka, ottla


def is_placement(difference):
    """Returns whether the coordinators have divided the work differently among several members,
    which depends on the hashes of ids.
    """
    steps = difference.steps
    if difference.path in ("JoinGroup.Leader", "JoinGroup.Members"):
        return any(
            step["api"] == "LeaveGroup" or step["api"] == "ConsumerGroupHeartbeat" for step in steps
        )
    return has_several_members(steps) and bool(
        re.search(
            r"Assignment\.(Topic|Assigned)Partitions|(Active|Standby)(Tasks|Partitions)",
            difference.path,
        )
    )


def has_several_members(steps):
    return (
        len(
            {
                step["request"]["MemberId"] or step["n"]
                for step in steps
                if re.search("GroupHeartbeat|JoinGroup", step["api"])
            }
        )
        > 1
    )


def distinct(entries):
    return [entry for index, entry in enumerate(entries) if entry not in entries[:index]]


def repeats(value):
    """Returns whether a list in a request has the same entry, topic or resource twice."""
    if isinstance(value, list):
        keys = [
            [item[key] for key in NAMES if key in item] or item if isinstance(item, dict) else item
            for item in value
        ]
        return distinct(keys) != keys or any(map(repeats, value))
    return isinstance(value, dict) and any(map(repeats, value.values()))


def results(value, context=()):
    """Returns the set of innermost entries of a response, each with the other fields of the entries
    that contain it.
    """
    if isinstance(value, list):
        return {result for entry in value for result in results(entry, context)}
    key = (
        next(
            (
                key
                for key in value
                if re.search("Partition|Topic", key) and isinstance(value[key], list)
            ),
            None,
        )
        if isinstance(value, dict)
        else None
    )
    fields = repr(
        {name: inner for name, inner in value.items() if name != key and "Message" not in name}
        if isinstance(value, dict)
        else value
    )
    return (
        results(value[key], (*context, fields))
        if key and (value[key] or len(value) <= 2)
        else {(*context, fields)}
    )


def count_structs(value):
    return str(value).count("{'")


def has_other_shape(kafka, ottla):
    """Returns whether two lists have the same results in a different number of structs."""
    return (
        isinstance(kafka, list)
        and count_structs(kafka) != count_structs(ottla)
        and results(kafka) == results(ottla)
    )


def is_regrouped(found):
    is_irregular = has_repeats(found) or request_has(r"Partition\w*': \[\]")(found)
    return is_irregular and has_other_shape(found.kafka, found.ottla)


def has_repeats(found):
    return repeats(found.step["request"])


def is_superseded(found):
    sender = found.step["api"], found.step["request"]["MemberId"]
    return any(
        step["n"] > found.step["n"] and (step["api"], step["request"].get("MemberId")) == sender
        for step in found.steps
    )


def has_two_assignors(found):
    return {"range", "uniform"} <= {step["request"].get("ServerAssignor") for step in found.steps}


def is_deletion_offset(found):
    return 0 <= found.kafka < found.ottla and after(
        f"'producer'.*DeleteRecords.*'Offset': ({found.ottla}|-1)"
    )(found)


def has_reversed_batch(steps):
    return any(
        int(first) > int(last)
        for first, last in re.findall(r"'FirstOffset': (-?\d+), 'LastOffset': (-?\d+)", str(steps))
    )


def follows_rejected_commit(found):
    too_large = "text|mm" if "offset.metadata.max.bytes" in str(found.config) else "mm"
    return (
        found.kafka in (69, "Dead")
        or isinstance(found.kafka, list)
        and len(found.kafka) < len(found.ottla)
    ) and after(f"'CommittedMetadata': '({too_large})")(found)


def follows_static_downgrade(found):
    """Returns whether a classic member may have replaced a static member of a consumer group that
    has other members.
    """
    return has_several_members(found.steps) and after(
        "'InstanceId': 'static'.*'MemberId': '', 'GroupInstanceId': 'static', 'ProtocolType'"
    )(found)


def joins_without_change(found):
    request = found.step["request"]
    return request["MemberEpoch"] == 0 and (
        not request["SubscribedTopicNames"] or request["InstanceId"]
    )


def follows_unknown_join(found):
    """Returns whether a JoinGroup with a member id may have reached this consumer or streams group
    directly after its last member has left.
    """
    has_left = {}
    for step in found.steps[:-1]:
        api, request = step["api"], step["request"]
        group = request.get("GroupId")
        if api.endswith("GroupHeartbeat") and request["MemberEpoch"] == 0:
            has_left[group] = False
        elif group in has_left and (
            api == "LeaveGroup" or api.endswith("GroupHeartbeat") and request["MemberEpoch"] < 0
        ):
            has_left[group] = True
        elif (
            api == "JoinGroup"
            and request["MemberId"]
            and has_left.get(group)
            and group in f"{found.step}{found.response}"
        ):
            # Kafka can lack offsets, but Ottla must not.
            return "Committed" not in found.path or found.kafka == -1
    return False


def response_has(pattern):
    return lambda found: re.search(pattern, str(found.response))


def request_has(pattern):
    return lambda found: re.search(pattern, str(found.step["request"]))


def after(pattern):
    return lambda found: re.search(
        pattern, str([step for step in found.steps if step["n"] < found.step["n"]])
    )


def both(first, second):
    return lambda found: first(found) and second(found)


def always(_):
    return True


# The accepted differences: words of the entry in docs/using/differences.md, a pattern for
# Difference.name, and a further condition.
ACCEPTED = [
    ("Produce without records", r"Produce_timeout_value", request_has("'Records': None")),
    (
        "Rejected batches always have an error message",
        r"Produce\..*\.ErrorMessage_null_value",
        always,
    ),
    ("repeats an entry, or has a topic without partitions", ".*", is_regrouped),
    (
        "Kafka never answers AlterConfigs or WriteTxnMarkers with a repeated entry",
        "(AlterConfigs|WriteTxnMarkers)_timeout_value",
        has_repeats,
    ),
    (
        "DescribeShareGroupOffsets for an unknown partition",
        "DescribeShareGroupOffsets_timeout_value",
        request_has(r"'Partitions': \[(-1|0, 9|0, 1)"),
    ),
    (
        "repeats a waiting JoinGroup or SyncGroup",
        "(Join|Sync)Group_waiting_value",
        lambda found: found.ottla["ErrorCode"] == 27 and is_superseded(found),
    ),
    (
        "leaves the group while its SyncGroup waits",
        "SyncGroup_waiting_value",
        lambda found: found.ottla["ErrorCode"] == 25 and "LeaveGroup" in str(found.steps),
    ),
    (
        "assigns the partitions without an owner",
        r"ConsumerGroupHeartbeat\.(MemberEpoch|Assignment.*)_\w+_value",
        both(after("JoinGroup"), joins_without_change),
    ),
    (
        "an acknowledgement from before the start offset",
        r"Share(Fetch|Acknowledge)\.ErrorCode_-1_0",
        response_has("ErrorCode': (121|42),"),
    ),
    (
        "ShareFetch with a negative size",
        r"ShareFetch\.Responses(_|.*Records|.*\.Error).*",
        request_has("'MaxBytes': -1"),
    ),
    (
        "A rejected upgrade leaves",
        r"JoinGroup_value_(waiting|timeout)",
        lambda found: (
            found.kafka["ErrorCode"] == 27
            and found.steps[-1]["api"] == "ConsumerGroupHeartbeat"
            and "group.consumer.max.size" in str(found.config)
        ),
    ),
    (
        "where a Fetch response ends",
        r"Fetch\..*Records_value_value",
        both(
            lambda found: found.kafka == found.ottla[: len(found.kafka)], after("WriteTxnMarkers")
        ),
    ),
    (
        "gets its assignment again",
        r"StreamsGroupHeartbeat\.\w+Tasks_null_(value|empty)",
        request_has(r"'ActiveTasks': \["),
    ),
    (
        "AlterShareGroupOffsets starts a new group epoch",
        r".*ShareGroup.*Epoch_value_value",
        after("AlterShareGroupOffsets"),
    ),
    (
        "AlterShareGroupOffsets starts a new group epoch",
        r".*ShareGroup.*_(124_0|0_124)",
        lambda found: "AlterShareGroupOffsets" in str(found.steps),
    ),
    (
        "AlterShareGroupOffsets starts a new group epoch",
        r"ReadShareGroupState\w*\.Results(\.Partitions)?_value_value",
        both(has_repeats, after("AlterShareGroupOffsets")),
    ),
    (
        "JoinGroup with the same protocol twice",
        r"(Join|Leave)Group(\.ErrorCode_(23|-1)_\d+|_value_waiting|_waiting_value)",
        lambda found: any(repeats(step["request"].get("Protocols")) for step in found.steps),
    ),
    (
        "the order of failed partitions in Fetch responses",
        "Fetch.Responses_value_value",
        lambda found: has_other_shape(found.kafka, found.ottla),
    ),
    (
        "an unauthorized DescribeUserScramCredentials for all users",
        "DescribeUserScramCredentials_timeout_value",
        request_has("'Users': None"),
    ),
    (
        "JoinGroup with an unknown member id",
        r"(\w*Group\w*|\w*Offset(Commit|Fetch|Delete))\..*",
        follows_unknown_join,
    ),
    (
        "never below the log start offset",
        r"Fetch\..*LastStableOffset_value_value",
        lambda found: (
            0 <= found.kafka < found.ottla
            and f"'LastStableOffset': {found.ottla}, 'LogStartOffset': {found.ottla},"
            in str(found.response)
        ),
    ),
    (
        "never below the log start offset",
        r"ListOffsets\..*Offset_value_value",
        both(request_has("'IsolationLevel': 1"), is_deletion_offset),
    ),
    (
        "and those without a timestamp",
        r"ListOffsets\..*_value_value",
        both(request_has("'Timestamp': -3"), after("'timestamp': -")),
    ),
    (
        "with UNKNOWN_SERVER_ERROR because of an exception",
        r"ShareFetch\.ErrorCode_\d+_42",
        request_has("'ShareAcquireMode': 2"),
    ),
    (
        "Many error messages and the documentation of settings have other words",
        r".*(ErrorMessage|StatusDetail|Documentation)_value_value",
        always,
    ),
    (
        "Many error messages and the documentation of settings have other words",
        r".*Documentation_null_value",
        request_has("throttled"),
    ),
    (
        "A fetch session returns UNKNOWN_TOPIC_ID",
        r"(Share)?Fetch\..*ErrorCode_(3|103)_100",
        after("Fetch.*DeleteTopics"),
    ),
    (
        "A denied change of a broker config has an error message",
        r"\w*AlterConfigs\..*ErrorMessage_null_value",
        lambda found: found.ottla == "Cluster authorization failed.",
    ),
    ("with UNKNOWN_SERVER_ERROR because of an exception", r".*ErrorCode_-1_[1-9]\d*", always),
    (
        "with UNKNOWN_SERVER_ERROR because of an exception",
        "DescribeTopicPartitions.NextCursor_null_value",
        request_has("'Name': ''"),
    ),
    (
        "If the request only reads",
        rf"({READ_ONLY.pattern}|Fetch|Metadata)\..*ErrorCode_-1_0",
        always,
    ),
    ("If the request only reads", r"Fetch\..*Records_value_empty", request_has("MaxBytes': -1")),
    (
        "the other resources of a config change with an unknown operation",
        r"IncrementalAlterConfigs\..*_-1_0",
        request_has("'ConfigOperation': 4"),
    ),
    (
        "a batch with a negative timestamp",
        r"Produce\..*ErrorCode_-1_0",
        request_has("'timestamp': -5"),
    ),
    (
        "Produce with offset deltas that are not consecutive",
        r"Produce\..*ErrorCode_-1_0",
        request_has("'defect': 'offsets'"),
    ),
    (
        "share requests with an unknown topic id or a repeated entry",
        r"Share(Fetch|Acknowledge)\.ErrorCode_-1_0",
        lambda found: (
            has_repeats(found)
            or "super.users" in str(found.config)
            and request_has(r"'TopicId': '(?!<id \$[ab]>)")(found)
        ),
    ),
    (
        "a streams member with an endpoint whose topics are missing",
        r"StreamsGroupHeartbeat\.ErrorCode_-1_0",
        both(
            lambda found: "'UserEndpoint': {" in str(found.steps),
            response_has("'StatusCode': [123]"),
        ),
    ),
    ("or with a repeated entry", r"StreamsGroupHeartbeat\.ErrorCode_-1_0", has_repeats),
    (
        "the other partitions of AlterShareGroupOffsets",
        r"AlterShareGroupOffsets\.ErrorCode_-1_0",
        request_has("'PartitionIndex': -1"),
    ),
    (
        "joins again with another instance id",
        r"\w+\.Groups\.GroupState_value_value",
        both(
            lambda found: (found.kafka, found.ottla) == ("Stable", "Reconciling"),
            after("'InstanceId': 'other'"),
        ),
    ),
    (
        "If the request only reads",
        r"Metadata\.(Brokers_empty|ClusterId_null|ControllerId_value)_value",
        request_has(r"'0x0{32}', 'Name': None"),
    ),
    (
        "share state with a batch that ends before its start",
        r"WriteShareGroupState\..*_-1_0",
        lambda found: has_reversed_batch(found.steps),
    ),
    (
        "Ottla validates the topology first",
        r"StreamsGroupHeartbeat\.ErrorCode_\d+_130",
        lambda found: request_has(r"'Epoch': -1|'SourceTopics': \[5")(found) or has_repeats(found),
    ),
    (
        "ShareFetch with a batch size of 0",
        r"ShareFetch\..*AcquiredRecords_value_value",
        request_has("'BatchSize': 0"),
    ),
    (
        "the group of a rejected first commit",
        r"DescribeGroups\.Groups\.(ErrorCode_69_0|GroupState_value_value)|ListGroups\.Groups_\w+_value",
        follows_rejected_commit,
    ),
    (
        "CreateTopics reports a negative default retention as -1",
        r"CreateTopics\.Topics\.Configs\.Value_.*",
        lambda found: (found.kafka, found.ottla) == ("-2", "-1"),
    ),
    (
        "ListOffsets by time continues",
        r"ListOffsets\..*_value_value",
        lambda found: found.kafka == -1 and after("DeleteRecords")(found),
    ),
    (
        "ListOffsets for the maximum timestamp ignores",
        r"ListOffsets\..*_value_value",
        both(request_has("'Timestamp': -3"), after("DeleteRecords")),
    ),
    (
        "ShareFetch can return the records that it releases",
        r"ShareFetch\.Responses.*Records.*",
        request_has(r"'AcknowledgeTypes': \[(1, )?2"),
    ),
    (
        "If `__share_group_state` cannot be created",
        r"(\w*Share\w+|DeleteGroups)_timeout_value",
        lambda found: (
            found.config.get("settings", {}).get(
                "share.coordinator.state.topic.replication.factor", 1
            )
            is None
        ),
    ),
    (
        "rebalances after the downgrade",
        r"\w+Groups\.Groups\..*",
        both(follows_static_downgrade, response_has("PreparingRebalance")),
    ),
    (
        "rebalances after the downgrade",
        r"JoinGroup_value_(waiting|timeout)|(Heartbeat|SyncGroup)\.ErrorCode_0_27",
        follows_static_downgrade,
    ),
    (
        "has the partition counts of internal topics",
        r"StreamsGroupDescribe\..*Topics\.Partitions_value_value",
        lambda found: found.kafka == 0,
    ),
    (
        "Kafka can lose the new one",
        r"DescribeUserScramCredentials\.Results(\.CredentialInfos)?_.*",
        both(after(r"'Deletions': \[\{"), lambda found: len(found.kafka) < len(found.ottla)),
    ),
    (
        "AddPartitionsToTxn without transactions",
        "AddPartitionsToTxn_timeout_value",
        request_has(r"'Transactions': \[\]"),
    ),
    (
        "Produce with offset deltas that are not consecutive",
        r".*Records\.Crc_value_value",
        after("'defect': 'offsets'"),
    ),
    (
        "With `transaction.version` 0",
        r"(Produce|\w*Txn\w*)\..*ErrorCode_35_\d+",
        lambda found: {"transaction.version=0", "3.9"} & set(found.config.get("format", ())),
    ),
    (
        "If two assignors have the same number of votes",
        r"(ConsumerGroup|JoinGroup).*(Epoch|AssignorName|GenerationId|GroupState|Assignment)_\w+",
        has_two_assignors,
    ),
    (
        "CreatePartitions uses the replication factor of partition 0",
        r"CreatePartitions.*_(0_39|39_0)",
        after("AlterPartitionReassignments"),
    ),
]
