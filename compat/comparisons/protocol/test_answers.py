"""Compares the responses of Ottla and Apache Kafka field by field, in every version, including
errors.

Both brokers are new and get the same requests. Values that must differ (ids, ports, times, paths)
are replaced by their kind. Of error messages, only the presence is compared.
"""
# The functions that loops define are called in the same iteration.
# ruff: noqa: B023

import gzip
import struct
import time

import pytest

from compat.comparisons.protocol.pair import Pair
from compat.lib.batches import record, with_header
from compat.lib.harness import eventually
from compat.lib.kafka_codec import NIL, Connection, uvarint

OTHER_ID = bytes(range(16))
OPTIONS = {
    "group.initial.rebalance.delay.ms": 0,
    "offsets.topic.num.partitions": 3,
    "group.consumer.assignment.interval.ms": 0,
}


def _compare(ctx, ask_all, **options):
    options = {**OPTIONS, **options}
    brokers = [
        ctx.new_broker(options, kind="kafka", name="kafka"),
        ctx.new_broker(options, name="tested"),
    ]
    pair = Pair([broker.bootstrap for broker in brokers])
    ask_all(pair)
    pair.expect_no_differences()


@pytest.mark.ci
def test_topics(ctx):
    """Topic and configuration APIs respond like Apache Kafka, in every version."""
    _compare(ctx, lambda pair: (_expected_ids(pair), _topics(pair)))


@pytest.mark.ci
def test_groups(ctx):
    """Group and offset APIs respond like Apache Kafka, in every version."""
    _compare(ctx, _groups)


def test_consumer_groups(ctx):
    """Consumer group APIs respond like Apache Kafka, in every version."""
    _compare(ctx, _consumer_groups)


def test_no_consumer_groups(ctx):
    """Disabled consumer protocol requests are rejected as by Apache Kafka."""
    _compare(ctx, _no_consumer_groups, **{"group.coordinator.rebalance.protocols": "classic"})


def _expected_ids(pair):
    """ApiVersions with the ids of the cluster and the node that the client expects (KIP-1242)."""
    for side in (0, 1):
        pair.ids[side]["cluster"] = pair.settled(side, "DescribeCluster", 0, {})["ClusterId"]
    software = {"ClientSoftwareName": "compat", "ClientSoftwareVersion": "1"}
    for cluster in (None, "cluster", "other"):
        for node_id in (-1, 1, 2):
            pair.ask(
                "ApiVersions",
                lambda ids: {**software, "ClusterId": ids.get(cluster, cluster), "NodeId": node_id},
                [5],
                f"{cluster} {node_id}",
            )


def _topics(pair):
    def topic(name, partitions=1, factor=1, **more):
        return {"Name": name, "NumPartitions": partitions, "ReplicationFactor": factor, **more}

    pair.create("t")
    pair.create("u", partitions=2)
    wanted = [
        topic("t"),
        topic("a/b"),
        topic(".."),
        topic(""),
        topic("new"),
        topic("x1", partitions=0),
        topic("x3", factor=3),
        topic("x4", Configs=[{"Name": "retention.ms", "Value": "abc"}]),
        topic("x5", Configs=[{"Name": "nope", "Value": "1"}]),
    ]
    pair.ask("CreateTopics", {"Topics": wanted, "timeoutMs": 5000, "validateOnly": True})
    names = [{"Name": "t"}, {"Name": "nosuch"}, {"Name": "a/b"}]
    pair.ask("Metadata", {"Topics": names, "AllowAutoTopicCreation": False}, range(4, 14))
    pair.ask(
        "Metadata",
        lambda ids: {
            "Topics": [{"TopicId": ids["t"], "Name": None}, {"TopicId": OTHER_ID, "Name": None}],
            "AllowAutoTopicCreation": False,
        },
        [12, 13],
    )
    pair.ask(
        "DescribeTopicPartitions", {"Topics": [{"Name": "t"}, {"Name": "nosuch"}], "Cursor": None}
    )
    pair.ask("DescribeCluster", {"IncludeClusterAuthorizedOperations": True})
    pair.ask("DescribeCluster", {"EndpointType": 2}, [1, 2])
    acl = {"Operation": 3, "PermissionType": 3}
    acl_filter = {
        **acl,
        "ResourceTypeFilter": 2,
        "ResourceNameFilter": None,
        "PrincipalFilter": None,
        "HostFilter": None,
    }
    pair.ask("DescribeAcls", acl_filter)
    pair.ask(
        "CreateAcls",
        {
            "Creations": [
                {**acl, "ResourceType": 2, "ResourceName": name, "Principal": "User:a", "Host": "*"}
                for name in ("t", "u")
            ]
        },
    )
    pair.ask("DeleteAcls", {"Filters": [acl_filter, acl_filter]})
    configs = [{"ResourceType": 2, "ResourceName": name} for name in ("t", "nosuch", "a/b")]
    pair.ask("DescribeConfigs", {"Resources": configs, "IncludeSynonyms": True})
    change = {"Name": "retention.ms", "ConfigOperation": 0, "Value": "1000"}
    pair.ask(
        "IncrementalAlterConfigs",
        {
            "Resources": [
                {"ResourceType": 2, "ResourceName": name, "Configs": [change]}
                for name in ("u", "nosuch")
            ]
        },
    )
    value = {"Name": "retention.ms", "Value": "2000"}
    pair.ask(
        "AlterConfigs",
        {
            "Resources": [
                {"ResourceType": 2, "ResourceName": name, "Configs": [value]}
                for name in ("u", "nosuch")
            ]
        },
    )
    pair.ask("ListConfigResources", {})
    pair.ask(
        "CreatePartitions",
        {
            "Topics": [{"Name": name, "Count": 1, "Assignments": None} for name in ("u", "nosuch")],
            "TimeoutMs": 5000,
            "ValidateOnly": True,
        },
    )
    pair.ask(
        "ElectLeaders",
        {"TopicPartitions": [{"Topic": "t", "Partitions": [0, 5]}], "TimeoutMs": 5000},
    )
    moves = [
        {"PartitionIndex": 0, "Replicas": [1]},
        {"PartitionIndex": 7, "Replicas": [1]},
        {"PartitionIndex": 8, "Replicas": None},
    ]
    pair.ask("AlterPartitionReassignments", {"Topics": [{"Name": "t", "Partitions": moves}]})
    pair.ask("ListPartitionReassignments", {"Topics": None})
    pair.ask(
        "DescribeQuorum",
        {"Topics": [{"TopicName": "__cluster_metadata", "Partitions": [{"PartitionIndex": 0}]}]},
    )
    pair.ask(
        "DescribeQuorum", {"Topics": [{"TopicName": "t", "Partitions": [{"PartitionIndex": 0}]}]}
    )
    pair.ask(
        "UpdateFeatures", {"FeatureUpdates": [{"Feature": "group.version", "MaxVersionLevel": 1}]}
    )
    pair.ask(
        "UpdateFeatures",
        {"FeatureUpdates": [{"Feature": "nope", "MaxVersionLevel": 1}], "ValidateOnly": True},
        [1, 2],
    )
    pair.ask("UnregisterBroker", {"BrokerId": 77})
    for controller_id in (1, 77):
        pair.ask("UnregisterController", {"ControllerId": controller_id})
    pair.ask("DescribeLogDirs", {"Topics": [{"Topic": "t", "Partitions": [0]}]})
    pair.ask(
        "AlterReplicaLogDirs",
        {"Dirs": [{"Path": "/nosuch", "Topics": [{"Name": "t", "Partitions": [0]}]}]},
    )
    pair.ask(
        "DescribeProducers",
        {
            "Topics": [
                {"Name": "t", "PartitionIndexes": [0, 9]},
                {"Name": "nosuch", "PartitionIndexes": [0]},
            ]
        },
    )
    pair.ask(
        "DeleteRecords",
        {
            "Topics": [
                {
                    "Name": "t",
                    "Partitions": [
                        {"PartitionIndex": 0, "Offset": -1},
                        {"PartitionIndex": 4, "Offset": 0},
                    ],
                }
            ],
            "TimeoutMs": 5000,
        },
    )
    for timestamp in (-1, -2, -3, -4, -5, -6, -7, 0):
        asked = {
            "ReplicaId": -1,
            "Topics": [
                {"Name": name, "Partitions": [{"PartitionIndex": 0, "Timestamp": timestamp}]}
                for name in ("t", "nosuch")
            ],
        }
        pair.ask("ListOffsets", asked, note=str(timestamp))
    epochs = [{"Partition": index, "LeaderEpoch": 0} for index in (0, 3)]
    pair.ask(
        "OffsetForLeaderEpoch", {"ReplicaId": -1, "Topics": [{"Topic": "t", "Partitions": epochs}]}
    )
    partitions = [
        {"Partition": index, "FetchOffset": 0, "PartitionMaxBytes": 10_000} for index in (0, 6)
    ]
    for version in range(4, 19):
        replica = {"ReplicaId": -1} if version < 15 else {}
        pair.ask(
            "Fetch",
            lambda ids: {
                **replica,
                "MaxWaitMs": 10,
                "MinBytes": 1,
                "MaxBytes": 100_000,
                "SessionEpoch": -1,
                "Topics": [
                    {"TopicId": ids["t"], "Partitions": partitions}
                    if version >= 13
                    else {"Topic": "t", "Partitions": partitions}
                ],
            },
            [version],
        )
    pair.ask("GetTelemetrySubscriptions", {"ClientInstanceId": OTHER_ID})
    pair.ask("PushTelemetry", {"ClientInstanceId": NIL, "Metrics": b""})
    pair.ask("DeleteTopics", {"TopicNames": ["nosuch"], "TimeoutMs": 5000}, range(1, 6))
    pair.ask(
        "DeleteTopics",
        {"Topics": [{"Name": "nosuch"}, {"Name": None, "TopicId": OTHER_ID}], "TimeoutMs": 5000},
        [6],
    )
    for ask_more in (
        _request_limits,
        _partition_limits,
        _decompressed_limit,
        _broker_values,
        _cordoned,
    ):
        ask_more(pair)


def _configure(pair, kind, name, key, value):
    """Sets a value, and waits until both brokers describe it."""
    resource = {"ResourceType": kind, "ResourceName": name}
    pair.ask(
        "IncrementalAlterConfigs",
        {
            "Resources": [
                {**resource, "Configs": [{"Name": key, "ConfigOperation": 0, "Value": value}]}
            ]
        },
        [1],
        key,
    )
    for side in (0, 1):
        described = lambda: pair.settled(
            side, "DescribeConfigs", 4, {"Resources": [{**resource, "ConfigurationKeys": [key]}]}
        )
        eventually(
            lambda: [config["Value"] for config in described()["Results"][0]["Configs"]] == [value],
            f"{key} is described",
        )


def _request_limits(pair):
    """Requests at and above the limits for array elements and tagged fields. The broker either
    responds or closes the connection.
    """

    def compare(what, api, version, body, header_tags=b""):
        request = (
            struct.pack(">hhih", pair.schemas[api + "Request"]["apiKey"], version, 1, 0)
            + header_tags
            + body
        )
        responded = []
        for address in pair.addresses:
            connection = Connection(pair.schemas, address)
            connection.socket.sendall(struct.pack(">i", len(request)) + request)
            responded.append(connection.receive_frame() is not None)
            connection.close()
        if responded[0] != responded[1]:
            pair.differences.append(
                f"{api} with {what}: responded is {responded[1]}, with Apache Kafka {responded[0]}"
            )

    produce = struct.pack(">hi", 1, 1000)
    for count in (1_000_000, 1_000_001):
        length = struct.pack(">i", count)
        compare(
            f"{count} partitions",
            "DescribeLogDirs",
            1,
            struct.pack(">ih", 1, 0) + length + bytes(4 * count),
        )
        compare(f"{count} bytes", "SaslAuthenticate", 1, length + bytes(count))
    topics = struct.pack(">i", 1_000_001) + bytes(6 * 1_000_001)
    compare("too many topics", "Produce", 3, b"\xff\xff" + produce + topics)
    compare("too many topics", "Fetch", 4, b"\xff" * 4 + bytes(13) + topics)
    for count in (10_000, 10_001):
        tags = uvarint(count) + b"".join(uvarint(100 + tag) + b"\0" for tag in range(count))
        compare(f"{count} tagged fields in the header", "ListGroups", 3, b"\0", tags)
        compare(f"{count} tagged fields", "ListGroups", 3, tags, b"\0")
        compare(f"{count} tagged fields", "Produce", 9, b"\0" + produce + b"\1" + tags, b"\0")
        compare(
            f"{count} tagged fields",
            "Fetch",
            12,
            b"\xff" * 4 + bytes(17) + b"\xff" * 4 + b"\1\1\1" + tags,
            b"\0",
        )


def _partition_limits(pair):
    # Topic t has one partition and topic u has two.
    for counts in ((5001, 5002, 50_000), (5001, 5003, 1), (2**31 - 1, 2**31 - 1, 1)):
        topics = [
            {"Name": name, "Count": count, "Assignments": None}
            for name, count in zip(("t", "u", "nosuch"), counts, strict=False)
        ]
        pair.ask(
            "CreatePartitions",
            {"Topics": topics, "TimeoutMs": 5000, "ValidateOnly": True},
            [3],
            str(counts),
        )
    for counts in ((1, 10_000), (2**31 - 1, 2**31 - 1)):
        topics = [
            {"Name": f"large-{index}", "NumPartitions": count, "ReplicationFactor": 1}
            for index, count in enumerate(counts)
        ]
        pair.ask(
            "CreateTopics",
            {"Topics": topics, "timeoutMs": 5000, "validateOnly": True},
            [7],
            str(counts),
        )


def _decompressed_limit(pair):
    def produce(value_bytes, codec):
        """The record has seven more bytes than its value."""
        records, now = record(0, bytes(value_bytes)), int(time.time() * 1000)
        data = [
            {
                "Index": 0,
                "Records": with_header(
                    gzip.compress(records) if codec else records, 1, codec, now, now
                ),
            }
        ]
        return {"Acks": -1, "TimeoutMs": 5000, "TopicData": [{"Name": "t", "PartitionData": data}]}

    def partition(side, request):
        return pair.settled(side, "Produce", 12, request)["Responses"][0]["PartitionResponses"][0]

    _configure(pair, 2, "t", "max.decompressed.message.bytes", "1007")
    for side in (0, 1):
        eventually(
            lambda: partition(side, produce(5000, 1))["ErrorCode"] == 87, "the limit applies"
        )
    for size, codec in ((1000, 1), (1001, 1), (5000, 0)):
        # Ottla adds an error message that names the limit.
        kafka, ours = (
            [partition(side, produce(size, codec))[key] for key in ("ErrorCode", "RecordErrors")]
            for side in (0, 1)
        )
        if kafka != ours:
            pair.differences.append(
                f"Produce of {size} bytes with codec {codec}: {ours}, with Apache Kafka {kafka}"
            )


def _broker_values(pair):
    for key, value in (
        ("log.remote.copy.lag.ms", "604800000"),
        ("log.remote.copy.lag.ms", "604800001"),
        ("log.remote.copy.lag.bytes", "1"),
        ("log.retention.ms", "${env:PATH}"),
    ):
        resource = {
            "ResourceType": 4,
            "ResourceName": "1",
            "Configs": [{"Name": key, "ConfigOperation": 0, "Value": value}],
        }
        pair.ask(
            "IncrementalAlterConfigs",
            {"Resources": [resource], "ValidateOnly": True},
            [1],
            f"{key}={value}",
        )


def _cordoned(pair):
    """Manual assignments to a broker whose log directories are all cordoned."""
    _configure(pair, 4, "1", "cordoned.log.dirs", "*")
    topic = {
        "Name": "manual",
        "NumPartitions": -1,
        "ReplicationFactor": -1,
        "Assignments": [{"PartitionIndex": 0, "BrokerIds": [1]}],
    }
    create = {"Topics": [topic], "timeoutMs": 5000, "validateOnly": True}
    for side in (0, 1):
        eventually(
            lambda: pair.settled(side, "CreateTopics", 7, create)["Topics"][0]["ErrorCode"],
            "a heartbeat reports the cordoned directory",
        )
    pair.ask("CreateTopics", create, [7], "cordoned")
    pair.ask(
        "CreatePartitions",
        {
            "Topics": [{"Name": "t", "Count": 2, "Assignments": [{"BrokerIds": [1]}]}],
            "TimeoutMs": 5000,
        },
        [3],
        "cordoned",
    )
    pair.ask(
        "AlterPartitionReassignments",
        {"Topics": [{"Name": "t", "Partitions": [{"PartitionIndex": 0, "Replicas": [1]}]}]},
        [1],
        "cordoned",
    )


def _groups(pair):
    pair.create("g", partitions=2)
    pair.ask("FindCoordinator", {"Key": "grp", "KeyType": 0}, range(4))
    pair.ask("FindCoordinator", {"CoordinatorKeys": ["grp", ""], "KeyType": 0}, range(4, 7))
    pair.ask("FindCoordinator", {"Key": "grp", "KeyType": 7}, [2, 3])
    pair.ask("Heartbeat", {"GroupId": "grp", "MemberId": "m", "GenerationId": 1})
    pair.ask("LeaveGroup", {"GroupId": "grp", "MemberId": "m"}, range(3))
    pair.ask(
        "LeaveGroup",
        {
            "GroupId": "grp",
            "Members": [{"MemberId": "m"}, {"MemberId": "", "GroupInstanceId": "i"}],
        },
        range(3, 6),
    )
    pair.ask("SyncGroup", {"GroupId": "grp", "MemberId": "m", "GenerationId": 1})
    join = {
        "GroupId": "grp",
        "SessionTimeoutMs": 10_000,
        "MemberId": "",
        "ProtocolType": "consumer",
        "Protocols": [{"Name": "range", "Metadata": b"meta"}],
    }
    wait = {"RebalanceTimeoutMs": 10_000}
    pair.ask("JoinGroup", {**join, "SessionTimeoutMs": 1}, [0])
    pair.ask(
        "JoinGroup", {**join, **wait, "SessionTimeoutMs": 1}, range(1, 10), "session too short"
    )
    pair.ask("JoinGroup", {**join, **wait, "GroupId": ""}, range(1, 10), "no group")
    pair.ask("JoinGroup", {**join, **wait, "MemberId": "nobody"}, range(1, 10), "unknown member")
    pair.ask("JoinGroup", {**join, **wait}, range(4, 10), "member id required")
    partitions = [
        {"PartitionIndex": 0, "CommittedOffset": 5, "CommittedMetadata": "md"},
        {"PartitionIndex": 9, "CommittedOffset": 5, "CommittedMetadata": None},
    ]
    topics = [
        {"Name": "g", "Partitions": partitions},
        {"Name": "nosuch", "Partitions": partitions[:1]},
    ]
    commit = {"GroupId": "simple", "GenerationIdOrMemberEpoch": -1, "Topics": topics}
    pair.ask("OffsetCommit", commit, range(2, 10))
    pair.ask(
        "OffsetCommit",
        {**commit, "GenerationIdOrMemberEpoch": 3, "MemberId": "nobody"},
        range(2, 10),
        "unknown member",
    )
    long = [{"PartitionIndex": 1, "CommittedOffset": 6, "CommittedMetadata": "x" * 5000}]
    pair.ask(
        "OffsetCommit",
        lambda ids: {
            **commit,
            "Topics": [
                {"TopicId": ids["g"], "Partitions": partitions[:1] + long},
                {"TopicId": OTHER_ID, "Partitions": partitions[:1]},
            ],
        },
        [10],
    )
    asked = [
        {"Name": "g", "PartitionIndexes": [0, 1, 7]},
        {"Name": "nosuch", "PartitionIndexes": [0]},
    ]
    pair.ask("OffsetFetch", {"GroupId": "simple", "Topics": asked}, range(1, 8))
    pair.ask("OffsetFetch", {"GroupId": "simple", "Topics": None}, range(2, 8))
    pair.ask(
        "OffsetFetch",
        {"Groups": [{"GroupId": "simple", "Topics": asked}, {"GroupId": "none", "Topics": None}]},
        [8, 9],
    )
    pair.ask(
        "OffsetFetch",
        lambda ids: {
            "Groups": [
                {
                    "GroupId": "simple",
                    "Topics": [
                        {"TopicId": ids["g"], "PartitionIndexes": [0, 1, 7]},
                        {"TopicId": OTHER_ID, "PartitionIndexes": [0]},
                    ],
                }
            ]
        },
        [10],
    )
    pair.ask("ListGroups", {})
    pair.ask("ListGroups", {"StatesFilter": ["Empty"]}, [4, 5])
    pair.ask("DescribeGroups", {"Groups": ["simple", "none", ""]})
    pair.ask(
        "OffsetDelete",
        {
            "GroupId": "simple",
            "Topics": [{"Name": "g", "Partitions": [{"PartitionIndex": 0}, {"PartitionIndex": 5}]}],
        },
    )
    pair.ask("OffsetDelete", {"GroupId": "none", "Topics": []})
    pair.ask("DeleteGroups", {"GroupsNames": ["simple", "none", ""]})
    pair.ask("ListGroups", {}, note="after the deletion")


def _consumer_groups(pair):
    pair.create("c", partitions=3)
    pair.create("d")
    pair.ask("FindCoordinator", {"CoordinatorKeys": ["consumers"], "KeyType": 0}, [6])
    first = {
        "GroupId": "consumers",
        "MemberId": "a",
        "MemberEpoch": 0,
        "RebalanceTimeoutMs": 30_000,
        "SubscribedTopicNames": ["c"],
        "TopicPartitions": [],
    }
    beats = {"RebalanceTimeoutMs": -1}

    def beat(note, versions=(0, 1), owned=None, **says):
        """A ConsumerGroupHeartbeat. `owned` contains partitions of topic c."""

        def message(ids):
            has = (
                {}
                if owned is None
                else {"TopicPartitions": [{"TopicId": ids["c"], "Partitions": owned}]}
            )
            return {**beats, **has, "GroupId": "consumers", **says}

        pair.ask("ConsumerGroupHeartbeat", message, versions, note)

    def describe(note, *groups, versions=(0, 1)):
        asked = {"GroupIds": list(groups or ["consumers"]), "IncludeAuthorizedOperations": True}
        pair.ask("ConsumerGroupDescribe", asked, versions, note)

    # Invalid requests for a group that does not exist.
    for wrong in (
        {"MemberId": ""},
        {"GroupId": ""},
        {"InstanceId": ""},
        {"RackId": ""},
        {"RebalanceTimeoutMs": -1},
        {"TopicPartitions": None},
        {"SubscribedTopicNames": None},
        {"MemberEpoch": -3},
        {"MemberEpoch": -2},
        {"MemberEpoch": 5, "MemberId": ""},
        {"MemberEpoch": -1, "MemberId": ""},
        {"ServerAssignor": "random"},
    ):
        versions = [1] if wrong == {"MemberId": ""} else None
        pair.ask(
            "ConsumerGroupHeartbeat", {**first, "GroupId": "wrong", **wrong}, versions, str(wrong)
        )
    pair.ask(
        "ConsumerGroupHeartbeat",
        lambda ids: {**first, "TopicPartitions": [{"TopicId": ids["c"], "Partitions": [0]}]},
        note="owns when it joins",
    )
    for regex in ("(", "a)|(b", "[", "*", "(a)\\1", "a\\"):
        pair.ask(
            "ConsumerGroupHeartbeat",
            {
                **first,
                "SubscribedTopicNames": None,
                "SubscribedTopicRegex": regex,
                "GroupId": "wrong",
            },
            [1],
            regex,
        )
    # A new expression is answered before its topics are known; a later heartbeat brings them.
    by_regex = {**first, "GroupId": "by-regex", "SubscribedTopicNames": []}
    pair.ask(
        "ConsumerGroupHeartbeat", {**by_regex, "SubscribedTopicRegex": "[cd]"}, [1], "an expression"
    )
    time.sleep(3)
    beat("the topics of the expression", [1], GroupId="by-regex", MemberId="a", MemberEpoch=1)
    describe("an expression", "by-regex")
    for epoch in (1, -1, -2):
        beat(
            f"no such group, epoch {epoch}",
            MemberId="a",
            MemberEpoch=epoch,
            InstanceId="i" if epoch == -2 else None,
        )
    pair.ask(
        "ConsumerGroupHeartbeat",
        {**first, "MemberId": "", "GroupId": "given-ids"},
        [0],
        "is given an id",
    )
    describe("none", "none", "", "given-ids")

    # Members join, share partitions and leave. The first epoch of a group with a subscription is 2.
    pair.ask("ConsumerGroupHeartbeat", first, [1], "a joins")
    describe("one member")
    beat("a again", MemberId="a", MemberEpoch=2, owned=[0, 1, 2])
    beat("a says nothing", MemberId="a", MemberEpoch=2)
    beat("unknown member", MemberId="x", MemberEpoch=2)
    beat("ahead", MemberId="a", MemberEpoch=9)
    beat("a never had an instance id", MemberId="a", MemberEpoch=-1, InstanceId="nobody")
    pair.ask(
        "ConsumerGroupHeartbeat",
        {**first, "MemberId": "b", "ServerAssignor": "range"},
        [1],
        "b joins",
    )
    describe("two members, one waits")
    beat("b waits", [1], MemberId="b", MemberEpoch=3, owned=[])
    beat("a is to give up", [1], MemberId="a", MemberEpoch=2)
    describe("a gives up")
    beat("a still has all", [1], MemberId="a", MemberEpoch=2, owned=[0, 1, 2])
    beat("a gave up", [1], MemberId="a", MemberEpoch=2, owned=[0, 1])
    beat("b waits no more", [1], MemberId="b", MemberEpoch=3)
    beat("b has it", [1], MemberId="b", MemberEpoch=3, owned=[2])
    describe("both have what they are to have")
    beat("a one epoch behind", [1], MemberId="a", MemberEpoch=2, owned=[0])
    beat(
        "a one epoch behind, with more than it has",
        [1],
        MemberId="a",
        MemberEpoch=2,
        owned=[0, 1, 2],
    )
    beat("a two epochs behind", [1], MemberId="a", MemberEpoch=1, owned=[0])
    full = {**beats, "RebalanceTimeoutMs": 30_000}
    beat(
        "b subscribes to more",
        [1],
        MemberId="b",
        MemberEpoch=3,
        SubscribedTopicNames=["c", "d", "not-there"],
        **full,
    )
    describe("after that")
    beat(
        "b says everything",
        [1],
        MemberId="b",
        MemberEpoch=4,
        SubscribedTopicNames=["c", "d", "not-there"],
        owned=[2],
        **full,
    )
    beat(
        "b says it again",
        [1],
        MemberId="b",
        MemberEpoch=4,
        SubscribedTopicNames=["c", "d", "not-there"],
        owned=[2],
        **full,
    )
    beat("a follows", [1], MemberId="a", MemberEpoch=3)
    beat(
        "b subscribes to less", [1], MemberId="b", MemberEpoch=4, SubscribedTopicNames=["d"], **full
    )
    describe("b gives up topic c")
    beat("b gave up topic c", [1], MemberId="b", MemberEpoch=5, owned=[])
    beat("b gave up topic c and follows", [1], MemberId="b", MemberEpoch=4, owned=[])
    describe("b has topic d")
    beat("a takes the rest", [1], MemberId="a", MemberEpoch=4, owned=[0, 1])
    describe("a has topic c")
    commit = [{"PartitionIndex": 0, "CommittedOffset": 5, "CommittedMetadata": ""}]
    for member, epoch in (("a", 5), ("a", 4), ("a", 2), ("a", 99), ("x", 2), ("", -1)):
        of_member = {"GroupId": "consumers", "MemberId": member, "GenerationIdOrMemberEpoch": epoch}
        note = f"{member} {epoch}"
        pair.ask(
            "OffsetCommit",
            lambda ids: {**of_member, "Topics": [{"TopicId": ids["c"], "Partitions": commit}]},
            [10],
            note,
        )
        pair.ask(
            "OffsetCommit",
            {**of_member, "Topics": [{"Name": "c", "Partitions": commit}]},
            range(2, 10),
            note,
        )
        asked = {
            "GroupId": "consumers",
            "MemberId": member or None,
            "MemberEpoch": epoch,
            "Topics": [{"Name": "c", "PartitionIndexes": [0, 1]}],
        }
        pair.ask("OffsetFetch", {"Groups": [asked]}, [8, 9], note)

    # Other APIs for groups with a group of the consumer protocol.
    pair.ask("DescribeGroups", {"Groups": ["consumers"]})
    for filters in (
        {},
        {"TypesFilter": ["consumer"]},
        {"TypesFilter": ["classic"]},
        {"StatesFilter": ["assigning", "reconciling", "stable"]},
    ):
        pair.ask("ListGroups", filters, [5], str(filters))
    pair.ask("DeleteGroups", {"GroupsNames": ["consumers"]})
    pair.ask(
        "OffsetDelete",
        {"GroupId": "consumers", "Topics": [{"Name": "c", "Partitions": [{"PartitionIndex": 0}]}]},
    )
    pair.ask("LeaveGroup", {"GroupId": "consumers", "Members": [{"MemberId": "x"}]}, [5])
    pair.ask("Heartbeat", {"GroupId": "consumers", "MemberId": "a", "GenerationId": 3})

    # Static members.
    static = {**first, "GroupId": "static", "InstanceId": "i"}
    pair.ask("ConsumerGroupHeartbeat", {**static, "MemberId": "s1"}, [1], "s1 joins")
    pair.ask("ConsumerGroupHeartbeat", {**static, "MemberId": "s2"}, [1], "s2 joins too early")
    of = {"GroupId": "static", "InstanceId": "i"}
    beat("another's instance id", [1], MemberId="s2", MemberEpoch=2, **of)
    beat(
        "an instance id of nobody",
        [1],
        MemberId="s2",
        MemberEpoch=2,
        GroupId="static",
        InstanceId="j",
    )
    beat("s2 leaves for s1", [1], MemberId="s2", MemberEpoch=-2, **of)
    beat("s1 leaves for a while", [1], MemberId="s1", MemberEpoch=-2, **of)
    describe("away", "static")
    pair.ask("ConsumerGroupHeartbeat", {**static, "MemberId": "s2"}, [1], "s2 takes its place")
    describe("back", "static")
    beat("s2 goes on", [1], MemberId="s2", MemberEpoch=2, **of)
    beat("s1 is nobody any more", [1], MemberId="s1", MemberEpoch=2, **of)
    beat("s2 leaves for good", [1], MemberId="s2", MemberEpoch=-1, **of)
    describe("left", "static")
    pair.ask("DeleteGroups", {"GroupsNames": ["static"]}, [2])

    # The group epoch changes with the assignor of the group.
    pair.ask(
        "ConsumerGroupHeartbeat",
        {**first, "GroupId": "assignor"},
        [1],
        "without a preferred assignor",
    )
    for assignor in ("uniform", "range"):
        beat(
            f"prefers {assignor}",
            [1],
            GroupId="assignor",
            MemberId="a",
            MemberEpoch=2,
            ServerAssignor=assignor,
        )
    unreadable = {
        "GroupId": "assignor",
        "SessionTimeoutMs": 10_000,
        "RebalanceTimeoutMs": 10_000,
        "MemberId": "",
        "ProtocolType": "consumer",
        "Protocols": [{"Name": "range", "Metadata": b"x"}],
    }
    pair.ask("JoinGroup", unreadable, [3], "unreadable metadata")

    # Members leave.
    for member in ("a", "b"):
        beat(f"{member} leaves", [1], MemberId=member, MemberEpoch=-1)
    describe("empty")
    pair.ask("OffsetFetch", {"Groups": [{"GroupId": "consumers", "Topics": None}]}, [9])
    pair.ask("DeleteGroups", {"GroupsNames": ["consumers"]}, [2])
    describe("deleted")

    # A cluster in which the feature is disabled.
    pair.disable_feature("group.version")
    pair.ask("ConsumerGroupHeartbeat", first, note="without group.version")
    describe("without group.version")


def _no_consumer_groups(pair):
    pair.ask(
        "ConsumerGroupHeartbeat",
        {
            "GroupId": "g",
            "MemberId": "a",
            "MemberEpoch": 0,
            "RebalanceTimeoutMs": 1,
            "SubscribedTopicNames": ["t"],
            "TopicPartitions": [],
        },
    )
    pair.ask("ConsumerGroupDescribe", {"GroupIds": ["g", ""], "IncludeAuthorizedOperations": True})
