"""Streams groups (KIP-1071) with scripted members. Responses, records and the output of the console
tools are the same as with Apache Kafka.
"""
# The functions that loops define are called in the same iteration.
# ruff: noqa: B023

import re

import pytest

from compat.comparisons.protocol.pair import Pair
from compat.lib.harness import eventually, expect_eq
from compat.lib.jvm import own_tools

OPTIONS = {
    "group.initial.rebalance.delay.ms": 0,
    "offsets.topic.num.partitions": 1,
    "group.streams.initial.rebalance.delay.ms": 0,
    "group.streams.assignment.interval.ms": 0,
    "group.streams.session.timeout.ms": 600_000,
    "group.streams.max.session.timeout.ms": 600_000,
}
GROUP_RESOURCE = 32
GROUP_CONFIGS = [
    ("roles", "streams.num.standby.replicas", "1"),
    ("settings", "streams.rack.aware.assignment.tags", "zone,rack"),
    ("settings", "streams.task.offset.interval.ms", "20000"),
    ("settings", "streams.acceptable.recovery.lag", "7"),
    ("settings", "streams.assignor.name", "sticky"),
]
CHANGELOG = {
    "Name": "app-c",
    "Partitions": 0,
    "ReplicationFactor": 0,
    "TopicConfigs": [{"Key": "cleanup.policy", "Value": "compact"}],
}
REPARTITION = {
    "Name": "app-r",
    "Partitions": 0,
    "ReplicationFactor": 1,
    "TopicConfigs": [
        {"Key": "cleanup.policy", "Value": "delete"},
        {"Key": "retention.ms", "Value": "-1"},
    ],
}


def subtopology(name, sources, sinks=(), repartitioned=(), changelogs=(), together=()):
    return {
        "SubtopologyId": name,
        "SourceTopics": list(sources),
        "SourceTopicRegex": [],
        "StateChangelogTopics": list(changelogs),
        "RepartitionSinkTopics": list(sinks),
        "RepartitionSourceTopics": list(repartitioned),
        "CopartitionGroups": list(together),
    }


def topology(*subtopologies, epoch=0):
    return {"Epoch": epoch, "Subtopologies": list(subtopologies)}


# A topology that reads `in`, repartitions by another key, and stores the counts.
COUNTS = topology(
    subtopology("0", ["in"], sinks=["app-r"]),
    subtopology("1", [], repartitioned=[REPARTITION], changelogs=[CHANGELOG]),
)
# A stateful topology with two tasks whose changelog topic exists from the start.
STATEFUL = topology(subtopology("0", ["in"], changelogs=[{**CHANGELOG, "Name": "state"}]))


def offsets(*pairs):
    return [
        {"SubtopologyId": "0", "Partition": partition, "Offset": offset}
        for partition, offset in pairs
    ]


class Members:
    """Members of groups. Both brokers get the same requests. Heartbeats change the group, so each
    is sent in only one version.
    """

    def __init__(self, pair, version):
        self.pair, self.version = pair, version

    def join(self, member, note="", group="app", told=COUNTS, **says):
        joins = {
            "MemberEpoch": 0,
            "Topology": told,
            "RebalanceTimeoutMs": 30_000,
            "ProcessId": f"p{member}",
            "ActiveTasks": [],
            "StandbyTasks": [],
            "WarmupTasks": [],
        }
        self.beat(member, f"{member} joins {note}", group=group, **{**joins, **says})

    def beat(self, member, note, epoch=0, active=None, standby=(), group="app", **says):
        """A StreamsGroupHeartbeat. `active` and `standby` contain the tasks of the member as
        (subtopology, partitions).
        """

        def tasks(all_of):
            return [
                {"SubtopologyId": name, "Partitions": partitions} for name, partitions in all_of
            ]

        has = (
            {}
            if active is None
            else {"ActiveTasks": tasks(active), "StandbyTasks": tasks(standby), "WarmupTasks": []}
        )
        message = {
            "GroupId": group,
            "MemberId": member,
            "MemberEpoch": epoch,
            "EndpointInformationEpoch": 0,
            "RebalanceTimeoutMs": -1,
            **has,
            **says,
        }
        self.pair.ask("StreamsGroupHeartbeat", message, [self.version], note)

    def describe(self, note, *groups):
        request = {"GroupIds": list(groups or ["app"]), "IncludeAuthorizedOperations": True}
        self.pair.ask("StreamsGroupDescribe", request, note=note)
        self.pair.ask(
            "StreamsGroupDescribe", {**request, "IncludeTopologyDescription": True}, [1], note
        )

    def configure(self, group, key, value):
        """Sets a group config, and compares the responses including their messages."""
        resource = {"ResourceType": GROUP_RESOURCE, "ResourceName": group}
        request = {
            "Resources": [
                {**resource, "Configs": [{"Name": key, "ConfigOperation": 0, "Value": value}]}
            ]
        }
        kafka, tested = (
            self.pair.settled(side, "IncrementalAlterConfigs", 1, request)["Responses"][0]
            for side in (0, 1)
        )
        expect_eq(tested, kafka, f"response to {key}={value}")

    def ready(self, member, group="app"):
        """Sends heartbeats in epoch 2 until the group has its internal topics, which the brokers
        create asynchronously, and the member has tasks in epoch 3.
        """
        nothing = {
            "ActiveTasks": [],
            "StandbyTasks": [],
            "WarmupTasks": [],
            "RebalanceTimeoutMs": -1,
        }
        for side in (0, 1):

            def has_tasks():
                message = {
                    "GroupId": group,
                    "MemberId": member,
                    "MemberEpoch": 2,
                    "EndpointInformationEpoch": 0,
                    **nothing,
                }
                return (
                    self.pair.settled(side, "StreamsGroupHeartbeat", self.version, message)[
                        "MemberEpoch"
                    ]
                    == 3
                )

            eventually(has_tasks, f"tasks of {member} on broker {side}")
        self.describe("ready", group)


def scene(ctx, version=1, **options):
    brokers = [
        ctx.new_broker({**OPTIONS, **options}, kind="kafka", name="kafka"),
        ctx.new_broker({**OPTIONS, **options}, name="tested"),
    ]
    pair = Pair([broker.bootstrap for broker in brokers])
    pair.create("in", partitions=2)
    pair.create("three", partitions=3)
    pair.create("state", partitions=2)
    pair.ask("FindCoordinator", {"CoordinatorKeys": ["app"], "KeyType": 0}, [6])
    members = Members(pair, version)
    # Brokers apply these before the later creation of internal topics, for which `two_members`
    # waits.
    for group, key, value in GROUP_CONFIGS:
        members.configure(group, key, value)
    return brokers, pair, members


def two_members(members):
    """Adds the members a and b, each with half of the tasks of both subtopologies."""
    members.join("a")
    members.ready("a")
    members.join("b")
    members.beat("a", "is to give up", epoch=3)
    # If the member still reports all its tasks, Ottla sends the reduced assignment again, because
    # the member may have missed it. Apache Kafka does not.
    members.beat("a", "is at it", epoch=3)
    members.beat("a", "gave up", epoch=3, active=[("0", [0]), ("1", [0])])


@pytest.mark.timeout(900)
def test_answers(ctx):
    """All APIs respond like Apache Kafka."""
    _, pair, members = scene(ctx, **{"group.streams.max.size": 3})
    refused(members)
    two_members(members)
    members.describe("b waits")
    members.beat("b", "takes the rest", epoch=4, active=[])
    members.describe("both have what they are to have")
    for epoch in (5, 4, 3, 2, 1):
        members.beat("a", f"in epoch {epoch}", epoch=epoch, active=[("0", [0]), ("1", [0])])
    members.beat("a", "a task that there is not", epoch=4, active=[("0", [7])])
    members.beat("x", "unknown", epoch=4)
    commits(pair)
    others(pair)
    members.beat(
        "b",
        "can be asked",
        epoch=4,
        UserEndpoint={"Host": "h", "Port": 50_000},
        ClientTags=[{"Key": "zone", "Value": "z"}],
        RackId="rack",
    )
    members.describe("with an endpoint")
    members.beat("a", "hears of it", epoch=4, EndpointInformationEpoch=7)
    members.beat("b", "wants all to stop", epoch=5, ShutdownApplication=True)
    members.beat("a", "hears of it", epoch=5)
    members.beat("b", "leaves", epoch=-1)
    members.beat("a", "takes over", epoch=5, active=[("0", [0]), ("1", [0])])
    members.describe("one is left")
    members.beat("a", "leaves", epoch=-1)
    members.describe("empty")
    pair.ask("ListGroups", {}, [5], "empty")
    pair.ask("DeleteGroups", {"GroupsNames": ["app"]}, [2])
    members.describe("deleted")
    topics(pair, members)
    for scenario in SCENARIOS:
        scenario(members)
    full_group(members)
    invalid_configs(members)
    pair.disable_feature("streams.version")
    members.join("a", "without streams.version")
    members.describe("without streams.version")
    pair.expect_no_differences()


def refused(members):
    """Invalid requests for a group that does not exist."""
    bad_changelog = topology(subtopology("0", ["in"], changelogs=[{**CHANGELOG, "Partitions": 3}]))
    by_regex = topology({**subtopology("0", []), "SourceTopicRegex": ["i.*"]})
    one = [{"SubtopologyId": "0", "Partitions": [0]}]
    for wrong in (
        {"RackId": ""},
        {"RebalanceTimeoutMs": -1},
        {"ActiveTasks": one},
        {"StandbyTasks": one},
        {"WarmupTasks": one},
        {"ActiveTasks": None},
        {"Topology": None},
        {"Topology": bad_changelog},
        {"Topology": by_regex},
        {"InstanceId": ""},
        {"ActiveTasks": None, "StandbyTasks": None, "WarmupTasks": None},
        {"TaskOffsets": offsets((0, 1), (0, 2))},
        {"Topology": topology(subtopology("0", ["__consumer_offsets"]))},
        {"Topology": topology(subtopology("0", ["a/b"]))},
        {"MemberEpoch": -3},
    ):
        members.join("a", str(wrong)[:60], group="wrong", **wrong)
    members.join("", "nameless", group="wrong")
    members.join("a", "nowhere", group="")
    for epoch in (1, -1, -2):
        members.beat("a", f"no such group, epoch {epoch}", epoch=epoch, group="wrong")
    members.beat("a", "a topology at the wrong time", epoch=1, group="wrong", Topology=COUNTS)
    members.describe("none", "wrong", "")


def static_members(members):
    group = {"group": "static"}
    instance = {**group, "InstanceId": "i"}
    joins = {**instance, "told": STATEFUL, "ProcessId": "p"}
    members.join("s1", **joins, UserEndpoint={"Host": "old", "Port": 1})
    members.join("s2", "while s1 is present", **joins)
    for epoch in (2, -1, -2):
        members.beat("s2", f"with the instance id of s1, epoch {epoch}", epoch=epoch, **instance)
        members.beat(
            "s1",
            f"with an unknown instance id, epoch {epoch}",
            epoch=epoch,
            **group,
            InstanceId="j",
        )
    members.beat("s1", "leaves temporarily", epoch=-2, **instance)
    members.beat("s1", "sends a heartbeat while absent", epoch=2, **instance)
    members.describe("s1 is absent", "static")
    members.join("s2", "with another endpoint", **joins, UserEndpoint={"Host": "new", "Port": 1})
    members.beat("s1", "is fenced", epoch=2, **instance)
    members.describe("no rebalance", "static")
    members.beat("s2", "leaves temporarily", epoch=-2, **instance)
    members.join("s3", "in another rack, without an endpoint", **joins, RackId="rack")
    members.beat("s3", "leaves temporarily", epoch=-2, **instance)
    members.join("s3", "with the same member id", **joins)
    members.join("s3", "with another instance id", **{**joins, "InstanceId": "j"})
    members.beat("s3", "has released its first instance id", epoch=3, **instance)
    members.describe("one rebalance", "static")
    members.beat("s3", "leaves permanently", epoch=-1, **group, InstanceId="j")
    members.describe("empty", "static")


def role_changes(members):
    """Task 1 moves from a to b. Each member then has the standby of the other task, until a
    leaves.
    """
    group = {"group": "roles"}
    members.join("a", told=STATEFUL, **group)
    members.join("b", told=STATEFUL, **group)
    members.beat("a", "demotes task 1", epoch=2, **group)
    members.describe("demoted", "roles")
    members.beat("a", "confirms", epoch=2, active=[("0", [0])], standby=[("0", [1])], **group)
    members.beat("b", "receives task 1", epoch=3, active=[], standby=[("0", [0])], **group)
    members.beat("a", "leaves", epoch=-1, **group)
    members.beat(
        "b", "promotes task 0", epoch=3, active=[("0", [1])], standby=[("0", [0])], **group
    )
    members.describe("promoted", "roles")


def local_state(members):
    """The task that a has to revoke goes to the member with the highest offset."""
    group = {"group": "offsets"}
    members.join("a", told=STATEFUL, **group)
    members.join(
        "b",
        told=STATEFUL,
        **group,
        TaskOffsets=offsets((1, 5), (7, 1)),
        TaskEndOffsets=offsets((1, 20)),
    )
    members.describe("b has offsets", "offsets")
    members.beat("b", "replaces its offsets", epoch=3, **group, TaskOffsets=offsets((1, 6)))
    members.beat(
        "b", "reports a task twice", epoch=3, **group, TaskEndOffsets=offsets((1, 6), (1, 6))
    )
    members.join("c", told=STATEFUL, **group, TaskOffsets=offsets((1, 9)))
    members.describe("c has the highest offset", "offsets")


def settings(members):
    members.join(
        "a",
        "without a tag",
        group="settings",
        told=STATEFUL,
        ClientTags=[{"Key": "zone", "Value": "z"}],
    )
    members.beat(
        "a",
        "has all tags",
        epoch=2,
        group="settings",
        ClientTags=[{"Key": key, "Value": "z"} for key in ("rack", "zone")],
    )


SCENARIOS = (static_members, role_changes, local_state, settings)


def full_group(members):
    """Requires group.streams.max.size=3. Responses to a join contain no tasks here, because the
    source topic does not exist.
    """
    joins = {"group": "full", "told": topology(subtopology("0", ["nosuch"]))}
    for member in "abcd":
        members.join(member, InstanceId=member, **joins)
    members.beat("a", "leaves temporarily", epoch=-2, group="full", InstanceId="a")
    members.join("e", "replaces a in a full group", InstanceId="a", **joins)
    members.join("b", "again in a full group", **joins)


def invalid_configs(members):
    for key, value in (
        ("streams.session.timeout.ms", "1"),
        ("share.delivery.count.limit", "11"),
        ("streams.num.standby.replicas", "3"),
        ("streams.task.offset.interval.ms", "1"),
        ("streams.num.warmup.replicas", "21"),
        ("streams.assignor.name", "other"),
        ("streams.rack.aware.assignment.tags", "zone, zone"),
        ("streams.rack.aware.assignment.tags", "zone,"),
    ):
        members.configure("invalid", key, value)


def commits(pair):
    commit = [{"PartitionIndex": 0, "CommittedOffset": 5, "CommittedMetadata": ""}]
    for topic in ("in", "app-r", "app-c"):
        for member, epoch in (("a", 5), ("a", 4), ("a", 3), ("a", 2), ("a", 1), ("x", 4), ("", -1)):
            of_member = {"GroupId": "app", "MemberId": member, "GenerationIdOrMemberEpoch": epoch}
            pair.ask(
                "OffsetCommit",
                {**of_member, "Topics": [{"Name": topic, "Partitions": commit}]},
                [8, 9],
                f"{topic} {member} {epoch}",
            )
    for member, epoch in (("a", 4), ("a", 3), ("x", 4), ("", -1)):
        asked = {
            "GroupId": "app",
            "MemberId": member or None,
            "MemberEpoch": epoch,
            "Topics": [{"Name": "in", "PartitionIndexes": [0, 1]}],
        }
        pair.ask("OffsetFetch", {"Groups": [asked]}, [9], f"{member} {epoch}")


def others(pair):
    """Sends requests of other APIs for such a group."""
    pair.ask("DescribeGroups", {"Groups": ["app"]})
    pair.ask("ConsumerGroupDescribe", {"GroupIds": ["app"], "IncludeAuthorizedOperations": True})
    for filters in (
        {},
        {"TypesFilter": ["streams"]},
        {"TypesFilter": ["classic"]},
        {"StatesFilter": ["Stable"]},
        {"StatesFilter": ["empty"]},
    ):
        pair.ask("ListGroups", filters, [5], str(filters))
    pair.ask("DeleteGroups", {"GroupsNames": ["app"]})
    pair.ask(
        "OffsetDelete",
        {
            "GroupId": "app",
            "Topics": [
                {"Name": name, "Partitions": [{"PartitionIndex": 0}]} for name in ("in", "other")
            ],
        },
    )
    pair.ask("LeaveGroup", {"GroupId": "app", "Members": [{"MemberId": "a"}]}, [5])
    pair.ask("Heartbeat", {"GroupId": "app", "MemberId": "a", "GenerationId": 4})
    pair.ask("SyncGroup", {"GroupId": "app", "MemberId": "a", "GenerationId": 4})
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


def topics(pair, members):
    """Topologies with valid and invalid topics."""
    joined = {"SourceTopics": [0, 1], "SourceTopicRegex": [], "RepartitionSourceTopics": []}
    members.join(
        "a",
        "a source that there is not",
        group="missing",
        told=topology(subtopology("0", ["in", "nosuch"])),
    )
    members.describe("not ready", "missing")
    members.join(
        "a",
        "sources of two and three partitions",
        group="uneven",
        told=topology(subtopology("0", ["in", "three"], together=[joined])),
    )
    through = {"SourceTopics": [0], "SourceTopicRegex": [], "RepartitionSourceTopics": [0]}
    for fixed in (0, 2, 3):
        repartition = {**REPARTITION, "Name": f"r{fixed}", "Partitions": fixed}
        told = topology(
            subtopology("0", ["in"], sinks=[f"r{fixed}"]),
            subtopology("1", ["three"], repartitioned=[repartition], together=[through]),
        )
        members.join(
            "a", f"joined with a repartition topic of {fixed}", group=f"through-{fixed}", told=told
        )
    for fixed in (0, 3):
        members.ready("a", f"through-{fixed}")
    looped = topology(
        subtopology("0", [], sinks=["r9"], repartitioned=[{**REPARTITION, "Name": "r9"}])
    )
    members.join("a", "nothing feeds it", group="looped", told=looped)
    members.join("a", "reads nothing", group="looped", told=topology(subtopology("0", [])))
    members.join(
        "b", "another topology", group="through-0", told=topology(subtopology("0", ["in"]))
    )
    members.join(
        "b", "a newer one", group="through-0", told=topology(subtopology("0", ["in"]), epoch=1)
    )


def test_switched_off(ctx):
    """Disabled protocol requests are rejected as by Apache Kafka."""
    _, pair, members = scene(ctx, **{"group.coordinator.rebalance.protocols": "classic,consumer"})
    members.join("a")
    members.describe("switched off", "app", "")
    pair.expect_no_differences()


@pytest.mark.timeout(900)
def test_tools(ctx):
    """Records and the output of the console tools equal Apache Kafka's."""
    brokers, pair, members = scene(ctx, version=0)
    two_members(members)
    members.beat("b", "takes the rest", epoch=4, active=[])
    for side, broker in enumerate(brokers):
        ctx.produce(
            "in",
            [f"key-{n}\t{n}" for n in range(9)],
            "--reader-property",
            "parse.key=true",
            broker=broker,
        )
        of_member = {"GroupId": "app", "MemberId": "a", "GenerationIdOrMemberEpoch": 4}
        commit = [{"PartitionIndex": 0, "CommittedOffset": 1, "CommittedMetadata": ""}]
        pair.settled(
            side, "OffsetCommit", 9, {**of_member, "Topics": [{"Name": "in", "Partitions": commit}]}
        )
    compare(ctx, brokers, LIVE)
    for member in ("a", "b"):
        members.beat(member, "leaves", epoch=-1)
    compare(ctx, brokers, EMPTY)
    for scenario in SCENARIOS:
        scenario(members)
    for broker in brokers:
        broker.stop()
    kafka, tested = (records(ctx, broker) for broker in brokers)
    assert len(kafka) > 20, "the groups have written something"
    assert tested == kafka, "records of the groups"
    pair.expect_no_differences()


LIVE = [
    "kafka-groups --list",
    "kafka-groups --list --streams",
    "kafka-streams-groups --list",
    "kafka-streams-groups --list --state",
    "kafka-streams-groups --list --state Stable",
    "kafka-streams-groups --list --state Empty",
    "kafka-streams-groups --describe --group app",
    "kafka-streams-groups --describe --group app --verbose",
    "kafka-streams-groups --describe --group app --members",
    "kafka-streams-groups --describe --group app --members --verbose",
    "kafka-streams-groups --describe --group app --state",
    "kafka-streams-groups --describe --group app --state --verbose",
    "kafka-streams-groups --describe --group app --offsets --verbose",
    "kafka-streams-groups --describe --all-groups --state",
    "kafka-streams-groups --describe --group nosuch",
    "kafka-streams-groups --delete --group app",
    "kafka-streams-groups --reset-offsets --group app --all-input-topics --to-earliest --dry-run",
    "kafka-streams-groups --delete-offsets --group app --input-topic in",
    "kafka-streams-groups --describe --group app --topology",
]
EMPTY = [
    "kafka-streams-groups --describe --group app",
    "kafka-streams-groups --describe --group app --members",
    "kafka-streams-groups --describe --group app --state",
    "kafka-streams-groups --reset-offsets --group app --all-input-topics --to-latest --dry-run",
    "kafka-streams-groups --reset-offsets --group app --input-topic in --to-offset 1 --execute",
    "kafka-streams-groups --reset-offsets --group app --input-topic in --shift-by 1 --execute",
    "kafka-streams-groups --delete-offsets --group app --input-topic in",
    "kafka-streams-groups --delete --group app --delete-all-internal-topics",
    "kafka-streams-groups --list",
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


def records(ctx, broker):
    """The records of __consumer_offsets in order, without times. Records of one batch are
    sorted.
    """
    log = broker.partition_dir("__consumer_offsets") / f"{0:020}.log"
    text = ctx.tool("kafka-dump-log", "--offsets-decoder", "--files", log).out
    found, batch = [], []
    for line in text.splitlines():
        if line.startswith("baseOffset:"):
            found += sorted(batch)
            batch = []
        elif "payload:" in line:
            batch.append(
                re.sub(
                    r'("(?:commitTimestamp|assignmentTimestamp|topicId|metadataHash)":)("[^"]*"|-?\d+)',
                    r"\1OWN",
                    line.partition("key:")[2],
                )
            )
    return found + sorted(batch)
