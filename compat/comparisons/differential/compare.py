"""Finds the differences between two answers, and decides which of them are documented.

A step is one request of a sequence. The answer to a step has the responses that it has caused, by
the number of their own step. A response is a decoded message, or a word such as "timeout".

`differences` compares two answers field by field. Each Difference has a name that identifies its
kind. It is accepted if a rule in `ACCEPTED`, at the end of this file, matches the name and the
circumstances. Each rule quotes the entry of docs/using/differences.md that gives the reason.
"""

import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

from compat.comparisons.differential.codes import ConfigResource, Error, Timestamp
from compat.comparisons.differential.session import READ_ONLY

# The words that take the place of a response.
OUTCOMES = ("closed", "timeout", "waiting")
# The fields that identify a topic or a resource in a list.
IDENTIFYING_FIELDS = ("Name", "Topic", "TopicName", "TopicId", "ResourceType", "ResourceName")


@dataclass
class Difference:
    """A field with different values in the responses of Apache Kafka and Ottla."""

    config: dict  # of both clusters
    steps: list  # of the sequence
    step: dict  # the one to which the responses belong
    response: object  # the whole response of Ottla
    path: str  # such as `Produce.Responses.PartitionResponses.ErrorCode`
    kafka: object
    ottla: object

    @property
    def name(self):
        """Identifies the kind of difference as PATH_KAFKA_OTTLA, such as `Heartbeat.ErrorCode_0_27`
        or `Produce_timeout_value`.
        """
        return f"{self.path}_{self._classify(self.kafka)}_{self._classify(self.ottla)}"

    def _classify(self, value):
        if self.path.endswith("ErrorCode") or value in OUTCOMES:
            return str(value)
        if value is None:
            return "null"
        if value in ("", []):
            return "empty"
        return "value"

    @property
    def is_message(self):
        return self.path.endswith(("ErrorMessage", "StatusDetail"))

    @property
    def may_change_state(self):
        """Whether the two clusters may have different states after this difference."""
        if self.is_message or has_other_shape(self.kafka, self.ottla):
            return False
        return not READ_ONLY.fullmatch(self.step["api"])

    @property
    def is_harmful(self):
        """Whether only Ottla accepts a change, or does not respond."""
        is_accepted = self.path.endswith("ErrorCode") and self.ottla == Error.NONE
        # An internal error of Apache Kafka is no refusal of a well-formed request.
        is_refusal = self.step.get("is_malformed") or self.kafka != Error.UNKNOWN_SERVER_ERROR
        return (is_accepted and is_refusal and self.may_change_state) or self.ottla == "timeout"

    @property
    def entry(self):
        """The quote from docs/using/differences.md that describes this difference, or None."""
        for rule in ACCEPTED:
            if re.fullmatch(rule.name, self.name) and rule.condition(self):
                return rule.quote
        return None

    def __str__(self):
        kafka = self.kafka
        ottla = self.ottla
        if are_lists(kafka, ottla):
            kafka = summarize(self.kafka, other=self.ottla)
            ottla = summarize(self.ottla, other=self.kafka)
        return (
            f"step {self.step['n']}, {self.path}: Apache Kafka has {kafka!r:.400}, Ottla"
            f" {ottla!r:.400}"
        )


def summarize(entries, other):
    """Describes a list by its length and by the entries that the other list lacks."""
    return f"{len(entries)} entries, with {[entry for entry in entries if entry not in other]}"


def differences(config, steps, kafka, ottla):
    """Compares the answers to one of `steps`."""
    found = []
    for step in steps:
        number = str(step["n"])
        if number not in kafka and number not in ottla:
            continue

        kafka_response = kafka.get(number, "waiting")
        ottla_response = ottla.get(number, "waiting")
        for path, in_kafka, in_ottla in _compare(step["api"], kafka_response, ottla_response):
            found.append(
                Difference(config, steps, step, ottla.get(number), path, in_kafka, in_ottla)
            )
    return found


def _compare(path, kafka, ottla):
    """Yields the path and both values of each innermost field that differs."""
    if kafka == ottla:
        return

    if isinstance(kafka, dict) and isinstance(ottla, dict) and kafka.keys() == ottla.keys():
        # Another error code explains the differences in the other fields.
        has_other_error = kafka.get("ErrorCode") != ottla.get("ErrorCode")
        names = ["ErrorCode"] if has_other_error else kafka.keys()
        for name in names:
            yield from _compare(f"{path}.{name}", kafka[name], ottla[name])
    elif are_lists(kafka, ottla):
        yield from _compare_lists(path, kafka, ottla)
    else:
        yield path, kafka, ottla


def _compare_lists(path, kafka, ottla):
    if len(kafka) == len(ottla) and not has_other_shape(kafka, ottla):
        for kafka_entry, ottla_entry in zip(kafka, ottla, strict=True):
            yield from _compare(path, kafka_entry, ottla_entry)
        return

    # If only Apache Kafka repeats entries, the repetition is one difference, and the remaining
    # entries can still be compared.
    without_repeats = distinct(kafka)
    if len(kafka) > len(ottla) and len(without_repeats) == len(ottla):
        yield path, kafka, without_repeats
        yield from _compare(path, without_repeats, ottla)
    else:
        yield path, kafka, ottla


def are_lists(kafka, ottla):
    return isinstance(kafka, list) and isinstance(ottla, list)


def distinct(entries):
    return [entry for index, entry in enumerate(entries) if entry not in entries[:index]]


def has_other_shape(kafka, ottla):
    """Returns whether two lists have the same results in a different number of structs.

    For example, one lists a topic twice with one partition each, and the other lists it once with
    both partitions.
    """
    return (
        isinstance(kafka, list)
        and count_structs(kafka) != count_structs(ottla)
        and flatten(kafka) == flatten(ottla)
    )


def count_structs(value):
    """Counts the structs at any depth. Each begins with `{'` in the printed value."""
    return str(value).count("{'")


def flatten(value, parents=()):
    """Returns the set of innermost entries of a response. Each is a tuple with the printed fields
    of the enclosing structs, followed by its own. Error messages are left out.
    """
    if isinstance(value, list):
        return {leaf for entry in value for leaf in flatten(entry, parents)}
    if not isinstance(value, dict):
        return {(*parents, repr(value))}

    list_name = nested_list_name(value)
    own_fields = {
        name: inner for name, inner in value.items() if name != list_name and "Message" not in name
    }
    lineage = (*parents, repr(own_fields))
    if list_name is None:
        return {lineage}

    # A struct with an empty list is a result only if it has more fields than a name and that list.
    if not value[list_name] and len(value) > 2:
        return {lineage}
    return flatten(value[list_name], lineage)


def nested_list_name(struct):
    """Returns the name of the first field that lists topics or partitions, or None."""
    for name, value in struct.items():
        if re.search("Partition|Topic", name) and isinstance(value, list):
            return name
    return None


def is_refused(response):
    """Returns whether a response has an error for the whole request, or for each of its parts."""
    if not isinstance(response, dict):
        return response == "closed"

    parts = {name: value for name, value in response.items() if name != "ErrorCode"}
    codes = re.findall(r"'ErrorCode': (-?\d+)", str(parts))
    return bool(response.get("ErrorCode")) or (bool(codes) and "0" not in codes)


def is_placement(difference):
    """Returns whether the coordinators have divided the work differently among several members,
    which depends on the hashes of ids.
    """
    if difference.path in ("JoinGroup.Leader", "JoinGroup.Members"):
        apis = ("LeaveGroup", "ConsumerGroupHeartbeat")
        return any(step["api"] in apis for step in difference.steps)

    if difference.path == "ConsumerGroupHeartbeat.Assignment":
        return depends_on_generated_id(difference)

    assignment = r"Assignment\.(Topic|Assigned)Partitions|(Active|Standby)(Tasks|Partitions)"
    return has_several_members(difference.steps) and bool(re.search(assignment, difference.path))


def depends_on_generated_id(difference):
    """Returns whether a classic member with a random id has joined beside several other members of
    the group. That id decides whose assignment changes.
    """
    group_id = difference.step["request"]["GroupId"]
    steps = [step for step in difference.steps if step["request"].get("GroupId") == group_id]
    heartbeats = [step for step in steps if step["api"] == "ConsumerGroupHeartbeat"]
    joins = [step for step in steps if step["api"] == "JoinGroup"]

    has_generated_id = any(not join["request"]["MemberId"] for join in joins)
    return has_generated_id and has_several_members(heartbeats)


def has_several_members(steps):
    members = set()
    for step in steps:
        if re.search("GroupHeartbeat|JoinGroup", step["api"]):
            # Each request without a member id can create another member.
            members.add(step["request"]["MemberId"] or step["n"])
    return len(members) > 1


def has_repeats(value):
    """Returns whether a list in a request has the same entry, topic or resource twice."""
    if isinstance(value, dict):
        return any(map(has_repeats, value.values()))
    if not isinstance(value, list):
        return False

    identities = [identity(entry) for entry in value]
    return distinct(identities) != identities or any(map(has_repeats, value))


def identity(entry):
    """Returns the identifying fields of an entry, or the whole entry if it has none."""
    if not isinstance(entry, dict):
        return entry
    return [entry[name] for name in IDENTIFYING_FIELDS if name in entry] or entry


# The following functions build conditions, which are predicates of a Difference. A `pattern` is a
# regular expression for the printed form of a message, such as `{'MaxBytes': -1, 'Topics': []}`.


def request_has(pattern):
    return lambda difference: re.search(pattern, str(difference.step["request"]))


def response_has(pattern):
    return lambda difference: re.search(pattern, str(difference.response))


def steps_have(pattern):
    return lambda difference: re.search(pattern, str(difference.steps))


def earlier_steps_have(pattern):
    return lambda difference: re.search(pattern, print_earlier_steps(difference))


def print_earlier_steps(difference):
    return str([step for step in difference.steps if step["n"] < difference.step["n"]])


def config_has(setting):
    return lambda difference: setting in str(difference.config)


def ottla_answers(error_code):
    return lambda difference: difference.ottla["ErrorCode"] == error_code


def all_of(*conditions):
    return lambda difference: all(condition(difference) for condition in conditions)


def any_of(*conditions):
    return lambda difference: any(condition(difference) for condition in conditions)


# The following functions are conditions.


def always(_difference):
    return True


def request_has_repeats(difference):
    return has_repeats(difference.step["request"])


def has_repeated_protocol(difference):
    return any(has_repeats(step["request"].get("Protocols")) for step in difference.steps)


def is_regrouped(difference):
    """Returns whether the brokers only group the results of an irregular request differently."""
    is_irregular = any_of(request_has_repeats, request_has(r"Partition\w*': \[\]"))
    return is_irregular(difference) and has_other_shape(difference.kafka, difference.ottla)


def is_superseded(difference):
    """Returns whether the member has sent another request of the same API after this one."""
    member_id = difference.step["request"]["MemberId"]
    later_steps = [step for step in difference.steps if step["n"] > difference.step["n"]]
    return any(
        step["api"] == difference.step["api"] and step["request"].get("MemberId") == member_id
        for step in later_steps
    )


def has_two_assignors(difference):
    assignors = {step["request"].get("ServerAssignor") for step in difference.steps}
    return "range" in assignors and "uniform" in assignors


def acquires_nothing(difference):
    return "'AcquiredRecords': [{" not in str(difference.response)


def has_altered_only_unknown_partitions(difference):
    """Returns whether AlterShareGroupOffsets has named only unknown partitions of a topic. The
    topics of a sequence start with the partitions 0 and 1.
    """
    steps = [step for step in difference.steps if step["api"] == "AlterShareGroupOffsets"]
    topics = [topic for step in steps for topic in step["request"]["Topics"]]
    return any(
        all(partition["PartitionIndex"] not in (0, 1) for partition in topic["Partitions"])
        for topic in topics
    )


def is_prefix_in_kafka(difference):
    return difference.kafka == difference.ottla[: len(difference.kafka)]


def is_subset_in_ottla(difference):
    return set(difference.ottla) < set(difference.kafka)


def is_log_start_offset(difference):
    """Returns whether Ottla has raised the last stable offset to the log start offset."""
    offset = difference.ottla
    both_offsets = f"'LastStableOffset': {offset}, 'LogStartOffset': {offset},"
    return 0 <= difference.kafka < offset and both_offsets in str(difference.response)


def is_deletion_offset(difference):
    """Returns whether Ottla has raised an offset to that of a DeleteRecords request, which followed
    a batch with a producer id. The offset -1 deletes up to the high watermark.
    """
    deletion = f"'producer'.*DeleteRecords.*'Offset': ({difference.ottla}|-1)"
    is_raised = 0 <= difference.kafka < difference.ottla
    return is_raised and re.search(deletion, print_earlier_steps(difference))


def is_compressed_size(difference):
    """Returns whether the brokers may have compressed batches, to sizes within a tenth."""
    codec = r"compression\.type'[^{}]{0,40}'(gzip|snappy|lz4|zstd)'"
    is_close = abs(difference.kafka - difference.ottla) <= difference.kafka / 10
    return is_close and re.search(codec, f"{difference.config}{difference.steps}")


def has_transaction_version_0(difference):
    format_options = difference.config.get("format", ())
    return "transaction.version=0" in format_options or "3.9" in format_options


def lacks_share_state_topic(difference):
    """Returns whether the replication factor of the topic is unset, and so has its default."""
    settings = difference.config.get("settings", {})
    return settings.get("share.coordinator.state.topic.replication.factor", 1) is None


def is_rejected_upgrade(difference):
    """Returns whether the size limit may have stopped the upgrade of a classic group."""
    return (
        difference.kafka["ErrorCode"] == Error.REBALANCE_IN_PROGRESS
        and difference.steps[-1]["api"] == "ConsumerGroupHeartbeat"
        and "group.consumer.max.size" in str(difference.config)
    )


def follows_rejected_commit(difference):
    """Returns whether only Ottla has a group, after a commit whose metadata was too large."""
    kafka = difference.kafka
    is_unknown = kafka in (Error.GROUP_ID_NOT_FOUND, "Dead")
    if not is_unknown:
        is_unlisted = isinstance(kafka, list) and len(kafka) < len(difference.ottla)
        if not is_unlisted:
            return False

    # The metadata in fields.py is "text", or a run of "m" that exceeds the default limit.
    has_own_limit = "offset.metadata.max.bytes" in str(difference.config)
    too_large = "text|mm" if has_own_limit else "mm"
    return re.search(f"'CommittedMetadata': '({too_large})", print_earlier_steps(difference))


def follows_static_downgrade(difference):
    """Returns whether a classic member may have replaced a static member of a consumer group that
    has other members.
    """
    static_heartbeat = "'InstanceId': 'static'"
    classic_join = "'GroupInstanceId': 'static', 'ProtocolType'"
    is_replaced = earlier_steps_have(f"{static_heartbeat}.*{classic_join}")
    return has_several_members(difference.steps) and is_replaced(difference)


def joins_without_change(difference):
    """Returns whether the request is the join of a static member, or of one without topics."""
    request = difference.step["request"]
    is_join = request["MemberEpoch"] == 0
    return is_join and (not request["SubscribedTopicNames"] or request["InstanceId"])


def follows_unknown_join(difference):
    """Returns whether a JoinGroup with a member id may have reached this consumer or streams group
    directly after its last member has left.
    """
    # For each group that a member has joined by a heartbeat: whether a member has left since then.
    has_left = {}
    step_and_response = f"{difference.step}{difference.response}"

    for step in difference.steps[:-1]:
        api = step["api"]
        request = step["request"]
        group = request.get("GroupId")
        is_heartbeat = api.endswith("GroupHeartbeat")
        is_leave = api == "LeaveGroup" or (is_heartbeat and request["MemberEpoch"] < 0)
        is_join_with_id = api == "JoinGroup" and request["MemberId"]

        if is_heartbeat and request["MemberEpoch"] == 0:
            has_left[group] = False
        elif is_leave and group in has_left:
            has_left[group] = True
        elif is_join_with_id and has_left.get(group) and group in step_and_response:
            # Kafka can lack offsets, but Ottla must not.
            return "Committed" not in difference.path or difference.kafka == -1
    return False


class Rule(NamedTuple):
    """An accepted kind of difference."""

    quote: str  # words of its entry in docs/using/differences.md
    name: str  # a regular expression for Difference.name
    condition: Callable = always


# The end of a name if Apache Kafka fails with an internal error and Ottla succeeds.
ONLY_KAFKA_FAILS = f"{Error.UNKNOWN_SERVER_ERROR}_{Error.NONE}"


def only_one_returns(error_code):
    """Returns the end of a name if either broker returns this error and the other one succeeds."""
    return f"({error_code}_{Error.NONE}|{Error.NONE}_{error_code})"


# The first rule that matches applies.
ACCEPTED = [
    Rule(
        quote="Produce without records",
        name=r"Produce_timeout_value",
        condition=request_has("'Records': None"),
    ),
    Rule(
        quote="A batch that the broker compresses can have another size",
        name=r"DescribeLogDirs\..*PartitionSize_value_value",
        condition=is_compressed_size,
    ),
    Rule(
        quote="Rejected batches always have an error message",
        name=r"Produce\..*\.ErrorMessage_null_value",
    ),
    Rule(
        quote="repeats an entry, or has a topic without partitions",
        name=".*",
        condition=is_regrouped,
    ),
    Rule(
        quote="Kafka never answers AlterConfigs or WriteTxnMarkers with a repeated entry",
        name="(AlterConfigs|WriteTxnMarkers)_timeout_value",
        condition=request_has_repeats,
    ),
    Rule(
        quote="DescribeShareGroupOffsets for an unknown partition",
        name="DescribeShareGroupOffsets_timeout_value",
        condition=request_has(r"'Partitions': \[(-1|0, 9|0, 1)"),
    ),
    Rule(
        quote="repeats a waiting JoinGroup or SyncGroup",
        name="(Join|Sync)Group_waiting_value",
        condition=all_of(ottla_answers(Error.REBALANCE_IN_PROGRESS), is_superseded),
    ),
    Rule(
        quote="leaves the group while its SyncGroup waits",
        name="SyncGroup_waiting_value",
        condition=all_of(ottla_answers(Error.UNKNOWN_MEMBER_ID), steps_have("LeaveGroup")),
    ),
    Rule(
        quote="assigns the partitions without an owner",
        name=r"ConsumerGroupHeartbeat\.(MemberEpoch|Assignment.*)_\w+_value",
        condition=all_of(earlier_steps_have("JoinGroup"), joins_without_change),
    ),
    Rule(
        quote="an acknowledgement from before the start offset",
        name=r"Share(Fetch|Acknowledge)\.ErrorCode_" + ONLY_KAFKA_FAILS,
        condition=response_has(
            f"ErrorCode': ({Error.INVALID_RECORD_STATE}|{Error.INVALID_REQUEST}),"
        ),
    ),
    Rule(
        quote="ShareFetch with a negative size",
        name=r"ShareFetch\.Responses(_|.*Records|.*\.Error).*",
        condition=all_of(request_has("'MaxBytes': -1"), acquires_nothing),
    ),
    Rule(
        quote="A rejected upgrade leaves",
        name=r"JoinGroup_value_(waiting|timeout)",
        condition=is_rejected_upgrade,
    ),
    Rule(
        quote="where a Fetch response ends",
        name=r"Fetch\..*Records_value_value",
        condition=all_of(is_prefix_in_kafka, earlier_steps_have("WriteTxnMarkers")),
    ),
    Rule(
        quote="gets its assignment again",
        name=r"StreamsGroupHeartbeat\.\w+Tasks_null_(value|empty)",
        condition=request_has(r"'ActiveTasks': \["),
    ),
    Rule(
        quote="AlterShareGroupOffsets starts a new group epoch",
        name=r".*ShareGroup.*Epoch_value_value",
        condition=earlier_steps_have("AlterShareGroupOffsets"),
    ),
    Rule(
        quote="AlterShareGroupOffsets starts a new group epoch",
        name=r".*ShareGroup.*_" + only_one_returns(Error.FENCED_STATE_EPOCH),
        condition=steps_have("AlterShareGroupOffsets"),
    ),
    Rule(
        quote="AlterShareGroupOffsets starts a new group epoch",
        name=r"ReadShareGroupState\w*\.Results(\.Partitions)?_value_value",
        condition=all_of(request_has_repeats, earlier_steps_have("AlterShareGroupOffsets")),
    ),
    Rule(
        quote="JoinGroup with the same protocol twice",
        name=(
            r"(Join|Leave)Group(\.ErrorCode_"
            rf"({Error.INCONSISTENT_GROUP_PROTOCOL}|{Error.UNKNOWN_SERVER_ERROR})_\d+"
            r"|_value_(waiting|timeout)|_waiting_value)|SyncGroup_value_(waiting|timeout)"
        ),
        condition=has_repeated_protocol,
    ),
    Rule(
        quote="the order of failed partitions in Fetch responses",
        name="Fetch.Responses_value_value",
        condition=lambda difference: has_other_shape(difference.kafka, difference.ottla),
    ),
    Rule(
        quote="an unauthorized DescribeUserScramCredentials for all users",
        name="DescribeUserScramCredentials_timeout_value",
        condition=request_has("'Users': None"),
    ),
    Rule(
        quote="JoinGroup with an unknown member id",
        name=r"(\w*Group\w*|\w*Offset(Commit|Fetch|Delete))\..*",
        condition=follows_unknown_join,
    ),
    Rule(
        quote="never below the log start offset",
        name=r"Fetch\..*LastStableOffset_value_value",
        condition=is_log_start_offset,
    ),
    Rule(
        quote="never below the log start offset",
        name=r"ListOffsets\..*Offset_value_value",
        condition=all_of(request_has("'IsolationLevel': 1"), is_deletion_offset),
    ),
    Rule(
        quote="and those without a timestamp",
        name=r"ListOffsets\..*_value_value",
        condition=all_of(
            request_has(f"'Timestamp': {Timestamp.MAX}"), earlier_steps_have("'timestamp': -")
        ),
    ),
    Rule(
        quote="with UNKNOWN_SERVER_ERROR because of an exception",
        name=rf"ShareFetch\.ErrorCode_\d+_{Error.INVALID_REQUEST}",
        condition=request_has("'ShareAcquireMode': 2"),
    ),
    Rule(
        quote="Many error messages and the documentation of settings have other words",
        name=r".*(ErrorMessage|StatusDetail|Documentation)_value_value",
    ),
    Rule(
        quote="Many error messages and the documentation of settings have other words",
        name=r".*Documentation_null_value",
        condition=request_has("throttled"),
    ),
    Rule(
        quote="A fetch session returns UNKNOWN_TOPIC_ID",
        name=(
            r"(Share)?Fetch\..*ErrorCode_"
            f"({Error.UNKNOWN_TOPIC_OR_PARTITION}|{Error.INCONSISTENT_TOPIC_ID})"
            f"_{Error.UNKNOWN_TOPIC_ID}"
        ),
        condition=earlier_steps_have("Fetch.*DeleteTopics"),
    ),
    Rule(
        quote="A denied change of a broker config has an error message",
        name=r"\w*AlterConfigs\..*ErrorMessage_null_value",
        condition=lambda difference: difference.ottla == "Cluster authorization failed.",
    ),
    Rule(
        quote="with UNKNOWN_SERVER_ERROR because of an exception",
        name=rf".*ErrorCode_{Error.UNKNOWN_SERVER_ERROR}_[1-9]\d*",
    ),
    Rule(
        quote="with UNKNOWN_SERVER_ERROR because of an exception",
        name="DescribeTopicPartitions.NextCursor_null_value",
        condition=request_has("'Name': ''"),
    ),
    Rule(
        quote="If the request only reads",
        name=rf"({READ_ONLY.pattern}|Fetch|Metadata)\..*ErrorCode_" + ONLY_KAFKA_FAILS,
    ),
    Rule(
        quote="If the request only reads",
        name=r"Fetch\..*Records_value_empty",
        condition=request_has("MaxBytes': -1"),
    ),
    Rule(
        quote="share requests with an unknown topic id",
        name=r"Share(Fetch|Acknowledge)\.ErrorCode_" + ONLY_KAFKA_FAILS,
        condition=all_of(config_has("super.users"), request_has(r"'TopicId': '(?!<id \$[ab]>)")),
    ),
    Rule(
        quote="a streams member with an endpoint whose topics are missing",
        name=r"StreamsGroupHeartbeat\.ErrorCode_" + ONLY_KAFKA_FAILS,
        condition=all_of(
            steps_have(r"'UserEndpoint': \{"),
            response_has("'StatusCode': [123]"),
        ),
    ),
    Rule(
        quote="DeleteGroups deletes a share group after AlterShareGroupOffsets",
        name=r"DeleteGroups\.Results\.ErrorCode_" + ONLY_KAFKA_FAILS,
        condition=has_altered_only_unknown_partitions,
    ),
    Rule(
        quote="joins again with another instance id",
        name=r"\w+\.Groups\.GroupState_value_value",
        condition=all_of(
            lambda difference: (difference.kafka, difference.ottla) == ("Stable", "Reconciling"),
            earlier_steps_have("'InstanceId': 'other'"),
        ),
    ),
    Rule(
        quote="If the request only reads",
        name=r"Metadata\.(Brokers_empty|ClusterId_null|ControllerId_value)_value",
        condition=request_has(r"'0x0{32}', 'Name': None"),
    ),
    Rule(
        quote="Ottla validates the topology first",
        name=rf"StreamsGroupHeartbeat\.ErrorCode_\d+_{Error.STREAMS_INVALID_TOPOLOGY}",
        condition=any_of(request_has(r"'Epoch': -1|'SourceTopics': \[5"), request_has_repeats),
    ),
    Rule(
        quote="ShareFetch with a batch size of 0",
        name=r"ShareFetch\..*AcquiredRecords_value_value",
        condition=request_has("'BatchSize': 0"),
    ),
    Rule(
        quote="the group of a rejected first commit",
        name=(
            rf"DescribeGroups\.Groups\.(ErrorCode_{Error.GROUP_ID_NOT_FOUND}_{Error.NONE}"
            r"|GroupState_value_value)|ListGroups\.Groups_\w+_value"
        ),
        condition=follows_rejected_commit,
    ),
    Rule(
        quote="CreateTopics reports a negative default retention as -1",
        name=r"CreateTopics\.Topics\.Configs\.Value_.*",
        condition=lambda difference: (difference.kafka, difference.ottla) == ("-2", "-1"),
    ),
    Rule(
        quote="ListOffsets by time continues",
        name=r"ListOffsets\..*_value_value",
        condition=all_of(
            lambda difference: difference.kafka == -1, earlier_steps_have("DeleteRecords")
        ),
    ),
    Rule(
        quote="ListOffsets for the maximum timestamp ignores",
        name=r"ListOffsets\..*_value_value",
        condition=all_of(
            request_has(f"'Timestamp': {Timestamp.MAX}"), earlier_steps_have("DeleteRecords")
        ),
    ),
    Rule(
        quote="ShareFetch can return the records that it releases",
        name=r"ShareFetch\.Responses.*Records.*",
        condition=request_has(r"'AcknowledgeTypes': \[(1, )?2"),
    ),
    Rule(
        quote="whether one ShareFetch is empty after deleted records were released",
        name=r"ShareFetch\.Responses(\..*Records)?_empty_value",
        condition=all_of(
            earlier_steps_have("DeleteRecords"),
            earlier_steps_have(r"'AcknowledgeTypes': \[(1, )?2"),
        ),
    ),
    Rule(
        quote="If `__share_group_state` cannot be created",
        name=r"(\w*Share\w+|DeleteGroups)_timeout_value",
        condition=lacks_share_state_topic,
    ),
    Rule(
        quote="rebalances after the downgrade",
        name=r"\w+Groups\.Groups\..*",
        condition=all_of(follows_static_downgrade, response_has("PreparingRebalance")),
    ),
    Rule(
        quote="rebalances after the downgrade",
        name=(
            r"JoinGroup_value_(waiting|timeout)"
            rf"|(Heartbeat|SyncGroup)\.ErrorCode_{Error.NONE}_{Error.REBALANCE_IN_PROGRESS}"
        ),
        condition=follows_static_downgrade,
    ),
    Rule(
        quote="has the partition counts of internal topics",
        name=r"StreamsGroupDescribe\..*Topics\.Partitions_value_value",
        condition=lambda difference: difference.kafka == 0,
    ),
    Rule(
        quote="Kafka can lose the new one",
        name=r"DescribeUserScramCredentials\.Results(\.CredentialInfos)?_.*",
        condition=all_of(
            earlier_steps_have(r"'Deletions': \[\{"),
            lambda difference: len(difference.kafka) < len(difference.ottla),
        ),
    ),
    Rule(
        quote="AddPartitionsToTxn without transactions",
        name="AddPartitionsToTxn_timeout_value",
        condition=request_has(r"'Transactions': \[\]"),
    ),
    Rule(
        quote="an uncompressed batch whose offset deltas are not consecutive",
        name=r".*Records\.Crc_value_value",
        condition=earlier_steps_have("'defect': 'offsets'"),
    ),
    Rule(
        quote="With `transaction.version` 0",
        name=rf"(Produce|\w*Txn\w*)\..*ErrorCode_{Error.UNSUPPORTED_VERSION}_\d+",
        condition=has_transaction_version_0,
    ),
    Rule(
        quote="If two assignors have the same number of votes",
        name=r"(ConsumerGroup|JoinGroup).*(Epoch|AssignorName|GenerationId|GroupState|Assignment)_\w+",
        condition=has_two_assignors,
    ),
    Rule(
        quote="CreatePartitions uses the replication factor of partition 0",
        name=r"CreatePartitions.*_" + only_one_returns(Error.INVALID_REPLICA_ASSIGNMENT),
        condition=earlier_steps_have("AlterPartitionReassignments"),
    ),
    Rule(
        quote="delayed duplicate of that request keeps the progress of the group",
        name=r"\w+ShareGroup\w+\..*StartOffset_value_value",
        condition=all_of(
            lambda difference: difference.kafka == -1,
            earlier_steps_have("InitializeShareGroupState.*ShareGroupHeartbeat"),
        ),
    ),
    Rule(
        quote="A replica that a reassignment removes does not enter the ELR",
        name=r"DescribeTopicPartitions\..*EligibleLeaderReplicas_value_\w+",
        condition=all_of(is_subset_in_ottla, earlier_steps_have("AlterPartitionReassignments")),
    ),
    Rule(
        quote="Those of groups need 4.0, or a feature for new groups",
        name=rf"\w*AlterConfigs\..*ErrorCode_{Error.NONE}_{Error.UNSUPPORTED_VERSION}",
        condition=all_of(
            config_has("'3.9'"), request_has(f"'ResourceType': {ConfigResource.GROUP}")
        ),
    ),
]
