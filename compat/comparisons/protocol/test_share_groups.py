"""Share groups (KIP-932) with scripted members and partition leaders. Responses, records and the
output of the console tools equal those of Apache Kafka.
"""
# The functions that loops define are called in the same iteration.
# ruff: noqa: B023

import re
from base64 import urlsafe_b64encode

import pytest

from compat.comparisons.protocol.pair import Pair
from compat.lib.harness import eventually, expect_eq
from compat.lib.jvm import own_tools

pytestmark = pytest.mark.timeout(900)

OPTIONS = {
    "group.initial.rebalance.delay.ms": 0,
    "offsets.topic.num.partitions": 1,
    "share.coordinator.state.topic.num.partitions": 1,
    "group.share.assignment.interval.ms": 0,
    "group.share.session.timeout.ms": 600_000,
    "group.share.max.session.timeout.ms": 600_000,
    # By default, Apache Kafka may put the records of two operations into one batch, and `records`
    # would sort them together.
    "group.coordinator.append.linger.ms": 0,
}


class Members:
    """Members of groups. Both brokers get the same requests."""

    def __init__(self, pair):
        self.pair = pair

    def join(self, member, *topics, note="", group="app", **says):
        self.beat(
            member,
            f"{member} joins {note}",
            group=group,
            **{"SubscribedTopicNames": list(topics or ["in"]), **says},
        )

    def beat(self, member, note="", epoch=0, group="app", **says):
        self.pair.ask(
            "ShareGroupHeartbeat",
            {"GroupId": group, "MemberId": member, "MemberEpoch": epoch, **says},
            note=note,
        )

    def describe(self, note, *groups):
        self.pair.ask(
            "ShareGroupDescribe",
            {"GroupIds": list(groups or ["app"]), "IncludeAuthorizedOperations": True},
            note=note,
        )

    def ready(self, member, epoch, group="app"):
        """Sends heartbeats until the states of the group's partitions are initialized and the
        member has received them in the next epoch.
        """
        for side in (0, 1):

            def is_given():
                message = {"GroupId": group, "MemberId": member, "MemberEpoch": epoch}
                return (
                    self.pair.settled(side, "ShareGroupHeartbeat", 1, message)["MemberEpoch"]
                    > epoch
                )

            eventually(is_given, f"partitions of {member} on broker {side}")
        self.describe("ready", group)


def scene(ctx, partitions=2, **options):
    brokers = [
        ctx.new_broker({**OPTIONS, **options}, kind="kafka", name="kafka"),
        ctx.new_broker({**OPTIONS, **options}, name="tested"),
    ]
    # Which partitions a member gives up depends on the topic id, so only their number is compared.
    pair = Pair([broker.bootstrap for broker in brokers], counted=("Partitions",))
    pair.create("in", partitions)
    pair.create("other")
    pair.ask("FindCoordinator", {"CoordinatorKeys": ["app"], "KeyType": 0}, [6])
    return brokers, pair, Members(pair)


def test_answers(ctx):
    """All APIs respond like Apache Kafka."""
    _, pair, members = scene(ctx)
    refused(members)
    members.join("a")
    members.ready("a", epoch=2)
    members.join("b")
    for epoch in (4, 3, 2, 1, 5):
        members.beat("a", f"in epoch {epoch}", epoch=epoch)
    members.beat("b", "takes the rest", epoch=4)
    members.beat("x", "unknown", epoch=4)
    members.beat(
        "b", "reads something else", epoch=4, SubscribedTopicNames=["other"], RackId="rack"
    )
    members.describe("two members")
    others(pair)
    offsets(pair, "live")
    members.beat("a", "leaves", epoch=-1)
    members.beat("b", "leaves", epoch=-1)
    members.describe("empty")
    pair.ask("ListGroups", {}, [5], "empty")
    offsets(pair, "empty")
    pair.ask("DeleteGroups", {"GroupsNames": ["app"]}, [2])
    members.describe("deleted")
    offsets(pair, "deleted")
    pair.disable_feature("share.version")
    members.join("a", note="without share.version")
    members.describe("without share.version")
    offsets(pair, "without share.version")
    # Missing error messages are accepted, because clients then use their own.
    pair.differences = [
        found
        for found in pair.differences
        if not found.endswith(".ErrorMessage is None, with Apache Kafka words")
    ]
    pair.expect_no_differences()


def refused(members):
    """Invalid requests for a group that does not exist."""
    for wrong in (
        {"RackId": ""},
        {"SubscribedTopicNames": None},
        {"SubscribedTopicNames": []},
        {"MemberEpoch": -2},
    ):
        members.join("a", note=str(wrong)[:60], group="wrong", **wrong)
    members.join("", note="nameless", group="wrong")
    members.join("a" * 37, note="with a long name", group="wrong")
    members.join("a", note="nowhere", group="")
    for epoch in (1, -1):
        members.beat("a", f"no such group, epoch {epoch}", epoch=epoch, group="wrong")
    members.describe("none", "wrong", "")


def others(pair):
    """Sends requests of other APIs for such a group."""
    pair.ask("DescribeGroups", {"Groups": ["app"]})
    pair.ask("ConsumerGroupDescribe", {"GroupIds": ["app"], "IncludeAuthorizedOperations": True})
    for filters in (
        {},
        {"TypesFilter": ["share"]},
        {"TypesFilter": ["classic"]},
        {"StatesFilter": ["Stable"]},
        {"StatesFilter": ["empty"]},
    ):
        pair.ask("ListGroups", filters, [5], str(filters))
    pair.ask("DeleteGroups", {"GroupsNames": ["app"]})
    pair.ask(
        "OffsetDelete",
        {"GroupId": "app", "Topics": [{"Name": "in", "Partitions": [{"PartitionIndex": 0}]}]},
    )
    pair.ask("LeaveGroup", {"GroupId": "app", "Members": [{"MemberId": "a"}]}, [5])
    commit = [{"PartitionIndex": 0, "CommittedOffset": 5, "CommittedMetadata": ""}]
    of_member = {"GroupId": "app", "MemberId": "a", "GenerationIdOrMemberEpoch": 4}
    pair.ask(
        "OffsetCommit", {**of_member, "Topics": [{"Name": "in", "Partitions": commit}]}, [8, 9]
    )
    pair.ask(
        "OffsetFetch",
        {
            "Groups": [
                {
                    "GroupId": "app",
                    "MemberId": "a",
                    "MemberEpoch": 4,
                    "Topics": [{"Name": "in", "PartitionIndexes": [0]}],
                }
            ]
        },
        [9],
    )
    join = {
        "GroupId": "app",
        "SessionTimeoutMs": 10_000,
        "RebalanceTimeoutMs": 10_000,
        "MemberId": "",
        "ProtocolType": "consumer",
        "Protocols": [{"Name": "range", "Metadata": b""}],
    }
    pair.ask("JoinGroup", join, [9])
    joins = {
        "GroupId": "app",
        "MemberId": "c",
        "MemberEpoch": 0,
        "RebalanceTimeoutMs": 30_000,
        "SubscribedTopicNames": ["in"],
        "TopicPartitions": [],
    }
    pair.ask("ConsumerGroupHeartbeat", joins, [1])


def offsets(pair, note):
    """Describes and alters the offsets of the group."""

    def look(then):
        for topics in (
            None,
            [],
            [{"TopicName": "in", "Partitions": [1, 0]}, {"TopicName": "nosuch", "Partitions": [0]}],
        ):
            pair.ask(
                "DescribeShareGroupOffsets",
                {"Groups": [{"GroupId": "app", "Topics": topics}]},
                note=f"{note}, {then}: {topics}",
            )

    look("first")
    elsewhere = [
        {
            "TopicName": "in",
            "Partitions": [
                {"PartitionIndex": 1, "StartOffset": 0},
                {"PartitionIndex": 7, "StartOffset": 0},
            ],
        },
        {"TopicName": "nosuch", "Partitions": [{"PartitionIndex": 0, "StartOffset": 0}]},
    ]
    pair.ask("AlterShareGroupOffsets", {"GroupId": "app", "Topics": elsewhere}, note=note)
    look("altered")
    pair.ask(
        "DeleteShareGroupOffsets",
        {"GroupId": "app", "Topics": [{"TopicName": name} for name in ("in", "other", "nosuch")]},
        note=note,
    )
    look("forgotten")
    pair.ask(
        "AlterShareGroupOffsets", {"GroupId": "", "Topics": elsewhere}, note=f"{note}, nowhere"
    )
    pair.ask("DeleteShareGroupOffsets", {"GroupId": "", "Topics": []}, note=f"{note}, nowhere")


def test_states(ctx):
    """Share coordinators: responses and records equal Apache Kafka's."""
    brokers, pair, _ = scene(ctx, **{"share.coordinator.snapshot.update.records.per.snapshot": 3})

    def ask(api, note="", versions=None, group="g", topic="in", **partition):
        pair.ask(
            api,
            lambda ids: {
                "GroupId": group,
                "Topics": [
                    {"TopicId": ids.get(topic, bytes(15) + b"\x11"), "Partitions": [partition]}
                ],
            },
            versions,
            note,
        )

    def write(leader, state, start, *batches, done=0, **where):
        told = [
            dict(
                zip(
                    ("FirstOffset", "LastOffset", "DeliveryState", "DeliveryCount"),
                    batch,
                    strict=False,
                )
            )
            for batch in batches
        ]
        ask(
            "WriteShareGroupState",
            f"{leader} {state} {start} {batches}",
            [1],
            Partition=0,
            StateEpoch=state,
            LeaderEpoch=leader,
            StartOffset=start,
            DeliveryCompleteCount=done,
            StateBatches=told,
            **where,
        )

    for side in (0, 1):
        topic_id = urlsafe_b64encode(pair.ids[side]["in"]).decode().rstrip("=")
        pair.settled(
            side, "FindCoordinator", 6, {"CoordinatorKeys": [f"g:{topic_id}:0"], "KeyType": 2}
        )
    ask("ReadShareGroupState", "unknown", Partition=0, LeaderEpoch=0)
    ask("ReadShareGroupStateSummary", "unknown", Partition=0, LeaderEpoch=0)
    ask("DeleteShareGroupState", "unknown", Partition=0)
    write(0, 0, 0)
    ask("InitializeShareGroupState", Partition=0, StateEpoch=2, StartOffset=-1)
    ask("ReadShareGroupState", "new", Partition=0, LeaderEpoch=3)
    write(3, 2, 10, (12, 14, 2, 1), (15, 15, 0, 1), done=3)
    ask("ReadShareGroupState", "written", Partition=0, LeaderEpoch=3)
    ask("ReadShareGroupStateSummary", "written", Partition=0, LeaderEpoch=3)
    write(2, 2, 11)
    write(3, 1, 11)
    write(3, 2, -1, (15, 15, 0, 2), (16, 20, 4, 5), done=8)
    write(3, 2, 13, (15, 17, 2, 3), (14, 14, 2, 1), done=8)
    ask("ReadShareGroupState", "overlapping", Partition=0, LeaderEpoch=4)
    write(4, 2, 21)
    ask("ReadShareGroupState", "all done", Partition=0, LeaderEpoch=4)
    write(4, 2, 21, (22, 23, 2, 1), (24, 24, 3, 1), done=2)
    for start, done in ((21, 1), (19, 5)):
        write(4, 2, start, (19, 21, 0, 1), done=done)
        ask(
            "ReadShareGroupStateSummary",
            f"after a late write at {start}",
            Partition=0,
            LeaderEpoch=4,
        )
    write(-1, 2, 22)
    write(4, -1, 22)
    ask("ReadShareGroupState", "negative epoch", Partition=0, LeaderEpoch=-1)
    ask("InitializeShareGroupState", "negative epoch", Partition=0, StateEpoch=-1, StartOffset=5)
    ask("ReadShareGroupState", "late", Partition=0, LeaderEpoch=3)
    ask("InitializeShareGroupState", "late", Partition=0, StateEpoch=1, StartOffset=5)
    ask("InitializeShareGroupState", "again", Partition=0, StateEpoch=3, StartOffset=5)
    ask("ReadShareGroupStateSummary", "again", Partition=0, LeaderEpoch=3)
    for wrong in ({"Partition": -1}, {"Partition": 7}, {"Partition": 0, "group": ""}):
        ask("InitializeShareGroupState", str(wrong), **{"StateEpoch": 0, "StartOffset": 0, **wrong})
        ask("ReadShareGroupStateSummary", str(wrong), **{"LeaderEpoch": 0, **wrong})
    ask("DeleteShareGroupState", Partition=0)
    ask("ReadShareGroupStateSummary", "deleted", Partition=0, LeaderEpoch=3)
    for api in (
        "InitializeShareGroupState",
        "ReadShareGroupState",
        "WriteShareGroupState",
        "DeleteShareGroupState",
        "ReadShareGroupStateSummary",
    ):
        pair.ask(api, {"GroupId": "g", "Topics": []}, note="of nothing")
    for broker in brokers:
        broker.stop()
    kafka, tested = (
        records(ctx, broker, "__share_group_state", "--share-group-state-decoder")
        for broker in brokers
    )
    assert len(kafka) >= 8, "states were written"
    assert tested == kafka, "records of the states"
    pair.expect_no_differences()


def test_tools(ctx):
    """Records and the output of the console tools equal Apache Kafka's."""
    brokers, pair, members = scene(ctx, partitions=1)
    for broker in brokers:
        ctx.produce("in", [f"{n}" for n in range(9)], broker=broker)
    members.join("a")
    members.ready("a", epoch=2)
    members.join("b")
    members.beat("a", "shares it", epoch=3)
    compare(ctx, brokers, LIVE)
    for member in ("a", "b"):
        members.beat(member, "leaves", epoch=-1)
    compare(ctx, brokers, EMPTY)
    for broker in brokers:
        broker.stop()
    kafka, tested = (
        records(ctx, broker, "__consumer_offsets", "--offsets-decoder") for broker in brokers
    )
    assert len(kafka) > 20, "the groups have written something"
    # A reset of offsets writes a new group epoch in Apache Kafka only after 4.4.0 (KAFKA-20910).
    new_epochs = [
        record for record in tested if record.startswith(' {"type":"11"') and record not in kafka
    ]
    assert len(new_epochs) == (0 if ctx.peer else 2), f"epochs of the resets: {new_epochs}"
    assert [record for record in tested if record not in new_epochs] == kafka, (
        "records of the groups"
    )
    pair.expect_no_differences()


LIVE = [
    "kafka-groups --list",
    "kafka-groups --list --share",
    "kafka-share-groups --list",
    "kafka-share-groups --list --state",
    "kafka-share-groups --list --state Stable",
    "kafka-share-groups --list --state Empty",
    "kafka-share-groups --describe --group app",
    "kafka-share-groups --describe --group app --verbose",
    "kafka-share-groups --describe --group app --members",
    "kafka-share-groups --describe --group app --members --verbose",
    "kafka-share-groups --describe --group app --state",
    "kafka-share-groups --describe --group app --state --verbose",
    "kafka-share-groups --describe --all-groups --offsets",
    "kafka-share-groups --describe --group nosuch",
    "kafka-share-groups --delete --group app",
    "kafka-share-groups --reset-offsets --group app --topic in --to-earliest --execute",
    "kafka-share-groups --delete-offsets --group app --topic in",
]
EMPTY = [
    "kafka-share-groups --describe --group app",
    "kafka-share-groups --describe --group app --members",
    "kafka-share-groups --describe --group app --state",
    "kafka-share-groups --reset-offsets --group app --all-topics --to-earliest --dry-run",
    "kafka-share-groups --reset-offsets --group app --all-topics --to-earliest --execute",
    "kafka-share-groups --describe --group app --offsets",
    "kafka-share-groups --reset-offsets --group app --topic in:0 --to-latest --execute",
    "kafka-share-groups --describe --group app --offsets",
    "kafka-share-groups --delete-offsets --group app --topic in",
    "kafka-share-groups --describe --group app",
    "kafka-share-groups --delete --group app",
    "kafka-share-groups --delete --group app",
    "kafka-share-groups --list",
    "kafka-topics --list",
]


def compare(ctx, brokers, commands):
    for command in commands:
        name, *args = command.split()
        # Ottla's tools are compared with the originals.
        kafka, tested = (
            said(
                ctx.tool(name, *args, broker=broker, rc=None, original=broker is brokers[0]), broker
            )
            for broker in brokers
        )
        expect_eq(tested, kafka, command)


def said(result, broker):
    """Returns sorted lines with single spaces, because order and widths depend on a hash map."""
    text = (result.out if own_tools() else result.all).replace(broker.bootstrap, "BROKER")
    return result.rc, sorted(
        " ".join(line.split())
        for line in text.splitlines()
        if line.strip() and not line.startswith("\tat ")
    )


def records(ctx, broker, topic, decoder):
    """The records of the log in order, without times and ids. Records of one batch are sorted."""
    log = broker.partition_dir(topic) / f"{0:020}.log"
    text = ctx.tool("kafka-dump-log", decoder, "--files", log).out
    found, batch = [], []
    for line in text.splitlines():
        if line.startswith("baseOffset:"):
            found += sorted(batch)
            batch = []
        elif "payload:" in line:
            batch.append(
                re.sub(
                    r'("(?:\w+Timestamp|topicId|metadataHash)":)("[^"]*"|-?\d+)',
                    r"\1OWN",
                    line.partition("key:")[2],
                )
            )
    return found + sorted(batch)
