"""Groups and transactions while their coordinators and the leaders of their partitions move."""
# The functions that loops define are called in the same iteration.
# ruff: noqa: B023

from contextlib import closing

import pytest

from compat.lib import text_batches
from compat.lib.cluster.broker import new_id
from compat.lib.cluster.production import ProductionCluster
from compat.lib.cluster.requests import (
    GROUP,
    RETRIED_AT_COORDINATOR,
    TransactionalProducer,
    first_partition,
    stays,
    succeeded,
)
from compat.lib.harness import eventually, expect, expect_eq
from compat.lib.text_batches import numbered

OFFSETS, TRANSACTIONS, SHARE_STATES = (
    "__consumer_offsets",
    "__transaction_state",
    "__share_group_state",
)
INVALID_PRODUCER_EPOCH, UNSTABLE_OFFSET_COMMIT = 47, 88
ACCEPT, RELEASE = 1, 2
GROUP_SETTINGS = {
    "group.consumer.assignment.interval.ms": 0,
    "group.share.assignment.interval.ms": 0,
    "group.streams.assignment.interval.ms": 0,
    "group.streams.initial.rebalance.delay.ms": 0,
    "share.coordinator.state.topic.num.partitions": 1,
    "share.coordinator.state.topic.replication.factor": 1,
    "share.coordinator.state.topic.min.isr": 1,
    **{
        f"group.{kind}.{bound}session.timeout.ms": 300_000
        for kind in ("consumer", "share", "streams")
        for bound in ("", "max.")
    },
}


class Member:
    """A member of a consumer group, which accepts each assignment at once."""

    API = "ConsumerGroupHeartbeat"

    def __init__(self, cluster, group, **subscription):
        self.cluster, self.assigned = cluster, []
        self.identity = {"GroupId": group, "MemberId": new_id(), "MemberEpoch": 0}
        self.send(**self.joining(), **subscription)

    def joining(self):
        return {"RebalanceTimeoutMs": 300_000, **self.owned()}

    def owned(self):
        return {"TopicPartitions": self.assigned}

    def assignment(self, response):
        return response["Assignment"] and response["Assignment"]["TopicPartitions"]

    def send(self, **fields):
        response = succeeded(
            self.cluster.coordinate(
                GROUP, self.identity["GroupId"], self.API, **self.identity, **fields
            )
        )
        self.identity["MemberEpoch"] = response["MemberEpoch"]
        if (assigned := self.assignment(response)) is not None:
            self.assigned = assigned

    def heartbeat(self):
        """Returns the number of assigned partitions."""
        self.send(**self.owned())
        return sum(len(topic["Partitions"]) for topic in self.assigned)

    def leave(self):
        self.identity["MemberEpoch"] = -1
        self.send()

    def commit(self, topic, *offsets):
        topics = [
            {"Name": topic, "Partitions": [{"CommittedOffset": offset} for offset in offsets]}
        ]
        request = {
            "GroupId": self.identity["GroupId"],
            "MemberId": self.identity["MemberId"],
            "GenerationIdOrMemberEpoch": self.identity["MemberEpoch"],
        }
        succeeded(
            first_partition(
                call(self.cluster.leader(OFFSETS), "OffsetCommit", 9, Topics=topics, **request)
            )
        )


class ShareMember(Member):
    API = "ShareGroupHeartbeat"

    def joining(self):
        return {}

    def owned(self):
        return {}

    def consume(self, topic, partition=0, released=()):
        """Acquires records in a new session, and accepts those that are not `released`. Returns the
        delivery count by offset.
        """
        member = {key: self.identity[key] for key in ("GroupId", "MemberId")}
        topic_id = self.cluster.any.call("Metadata", Topics=[{"Name": topic}])["Topics"][0][
            "TopicId"
        ]
        with closing(self.cluster.leader(topic, partition).connect()) as connection:
            epochs = iter(range(10_000))

            def send(api, batches, **fields):
                topics = [
                    {
                        "TopicId": topic_id,
                        "Partitions": [
                            {"PartitionIndex": partition, "AcknowledgementBatches": batches}
                        ],
                    }
                ]
                response = succeeded(
                    connection.call(api, 1, {**member, "Topics": topics, **fields})
                )
                return [
                    succeeded(result)
                    for topic in response["Responses"]
                    for result in topic["Partitions"]
                ]

            def acquire():
                results = send(
                    "ShareFetch",
                    [],
                    ShareSessionEpoch=next(epochs),
                    MaxWaitMs=500,
                    MinBytes=1,
                    MaxRecords=500,
                    BatchSize=500,
                )
                return [batch for result in results for batch in result["AcquiredRecords"]]

            acquired = eventually(
                acquire, f"the member acquires records of {topic}-{partition}", 30
            )
            counts = {
                offset: batch["DeliveryCount"]
                for batch in acquired
                for offset in range(batch["FirstOffset"], batch["LastOffset"] + 1)
            }
            for offset in counts:
                batch = {
                    "FirstOffset": offset,
                    "LastOffset": offset,
                    "AcknowledgeTypes": [RELEASE if offset in released else ACCEPT],
                }
                send("ShareAcknowledge", [batch], ShareSessionEpoch=next(epochs))
            send("ShareAcknowledge", [], ShareSessionEpoch=-1)
        return counts


class StreamsMember(Member):
    API = "StreamsGroupHeartbeat"

    def joining(self):
        return {"RebalanceTimeoutMs": 300_000, "ProcessId": new_id(), **self.owned()}

    def owned(self):
        return {"ActiveTasks": self.assigned, "StandbyTasks": [], "WarmupTasks": []}

    def assignment(self, response):
        return response["ActiveTasks"]


def call(node, api, version, **fields):
    with closing(node.connect()) as connection:
        return connection.call(api, version, fields)


def settle(members, *counts):
    """Sends heartbeats until the members have these numbers of partitions, in any order."""
    eventually(
        lambda: (
            expect_eq(
                sorted(member.heartbeat() for member in members),
                sorted(counts),
                "assigned partitions",
            )
            or True
        ),
        "the group is stable",
        40,
    )


def expect_unchanged(members):
    """Checks that a heartbeat changes neither the epoch nor the assignment of a member."""

    def state(member):
        return member.identity["MemberEpoch"], sorted(
            (str(topic.get("TopicId")), sorted(topic["Partitions"])) for topic in member.assigned
        )

    for member in members:
        before = state(member)
        member.heartbeat()
        expect_eq(state(member), before, "epoch and assignment")


def add_partitions(cluster, topic, count, *assignments):
    request = {
        "Name": topic,
        "Count": count,
        "Assignments": [{"BrokerIds": replicas} for replicas in assignments],
    }
    succeeded(cluster.any.call("CreatePartitions", Topics=[request], TimeoutMs=25000)["Results"][0])
    cluster.wait_for_metadata()


def compact_offsets(cluster):
    """Waits until the leader has compacted the current records of the offsets topic."""
    leader, end = cluster.leader(OFFSETS), cluster.offsets(OFFSETS)[1]
    cluster.alter(OFFSETS, segment_ms=100, min_cleanable_dirty_ratio=0)
    checkpoint = leader.data_dir / "cleaner-offset-checkpoint"

    def is_compacted():
        cluster.commit("other", "t", 0)
        lines = checkpoint.read_text().splitlines() if checkpoint.exists() else []
        return any(line.startswith(OFFSETS) and int(line.split()[2]) >= end for line in lines)

    eventually(is_compacted, "the offsets topic is compacted", 30)


def other_broker(cluster, topic):
    return next(node.id for node in cluster.brokers if node.id not in cluster.state(topic).replicas)


def groups(node):
    return {
        group["GroupId"]: group["GroupType"].lower()
        for group in succeeded(node.call("ListGroups"))["Groups"]
    }


@pytest.mark.ci
def test_more_internal_partitions(ctx):
    """Running brokers keep their groups and transactions when partitions are added to the internal
    topics.
    """
    cluster = ProductionCluster(ctx, 2)
    cluster.create("t", [1])
    # With two partitions, this name belongs to the second one.
    producer = TransactionalProducer(cluster, "a")
    producer.write("t", "v")
    cluster.commit("a", "t", 7)
    for topic in (OFFSETS, TRANSACTIONS):
        add_partitions(cluster, topic, 2, [other_broker(cluster, topic)])
    assert cluster.committed("a", "t") == 7, "committed offset"
    producer.send_offset("a", "t", 8)
    producer.end(commit=True)
    cluster.expect_values("t", ["v"])
    assert cluster.committed("a", "t") == 8, "committed offset"


@pytest.mark.slow
def test_load_below_min_isr(ctx):
    """A new coordinator lists its groups while the offsets topic is below min.insync.replicas."""
    cluster = ProductionCluster(
        ctx, 2, settings={"offsets.topic.replication.factor": 2, "min.insync.replicas": 2}
    )
    cluster.create("t", [1])
    cluster.commit("g", "t", 1)
    cluster.move(OFFSETS, [1, 2])
    cluster.commit("g", "t", 2)
    cluster[2].pause()
    response = cluster[1].call(
        "OffsetCommit",
        GroupId="uncommitted",
        Topics=[{"Name": "t", "Partitions": [{"CommittedOffset": 3}]}],
    )
    assert first_partition(response)["ErrorCode"], "the commit succeeded without the follower"
    cluster.wait_for(OFFSETS, isr=[1])
    cluster.wait_for_brokers([1])
    cluster[1].restart()
    eventually(
        lambda: expect_eq(groups(cluster[1]), {"g": "classic"}, "groups") or True,
        "the coordinator lists the committed groups",
    )
    cluster[2].resume()
    eventually(
        lambda: cluster.committed("uncommitted", "t") == 3,
        "the last record takes effect when the follower has it",
        30,
    )


@pytest.mark.ci
@pytest.mark.slow
def test_compacted_consumer_group(ctx):
    """Members of a consumer group keep their partitions when a compacted offsets partition moves
    (KAFKA-19857).
    """
    cluster = ProductionCluster(ctx, 2, settings=GROUP_SETTINGS)
    cluster.create("t", *[[1]] * 6)
    cluster.create("u", [1])
    cluster.commit("g", "u", 5)
    members = []
    for counts in ((6,), (3, 3), (2, 2, 2)):
        members.append(Member(cluster, "g", SubscribedTopicNames=["t"]))
        settle(members, *counts)
    members.pop(0).leave()
    settle(members, 3, 3)
    members[0].commit("t", *range(1200))
    compact_offsets(cluster)
    cluster.move(OFFSETS, [other_broker(cluster, OFFSETS)])
    expect_unchanged(members)
    assert [cluster.committed("g", topic) for topic in "tu"] == [1199, 5], "committed offsets"
    members.pop(0).leave()
    settle(members, 6)


@pytest.mark.ci
@pytest.mark.slow
def test_compacted_streams_group(ctx):
    """A streams group that has replaced a consumer group is loaded from a compacted offsets
    partition (KIP-1071).
    """
    cluster = ProductionCluster(ctx, 2, settings=GROUP_SETTINGS)
    cluster.create("t", *[[1]] * 4)
    cluster.commit("g", "t", 5)
    topology = {
        "Subtopologies": [
            {
                "SubtopologyId": "0",
                "SourceTopics": ["t"],
                "StateChangelogTopics": [{"Name": "g-changelog"}],
            }
        ]
    }
    members = []
    for counts in ((4,), (2, 2), (1, 1, 2)):
        members.append(StreamsMember(cluster, "g", Topology=topology))
        settle(members, *counts)
    members.pop(0).leave()
    settle(members, 2, 2)
    compact_offsets(cluster)
    cluster.move(OFFSETS, [other_broker(cluster, OFFSETS)])
    settle(members, 2, 2)
    assert groups(cluster.leader(OFFSETS)) == {"g": "streams", "other": "classic"}, "groups"
    assert cluster.committed("g", "t") == 5, "committed offset"
    members.pop(0).leave()
    settle(members, 4)


@pytest.mark.slow
def test_regex_without_coordinator(ctx):
    """A regex subscription follows the topics that changed while its coordinator was down
    (KIP-848).
    """
    cluster = ProductionCluster(ctx, 2, settings=GROUP_SETTINGS)
    for topic in ("t-grown", "t-deleted", "t-recreated"):
        cluster.create(topic, [1])
    member = Member(cluster, "g", SubscribedTopicRegex="t-.*")
    cluster.move(OFFSETS, [2])
    settle([member], 1 + 1 + 1)
    cluster[2].stop()
    add_partitions(cluster, "t-grown", 2, [1])
    for topic in ("t-deleted", "t-recreated"):
        cluster.delete(topic)
    cluster.create("t-recreated", *[[1]] * 4)
    cluster.create("t-new", *[[1]] * 8)
    cluster[2].start()
    cluster.move(OFFSETS, [1])
    settle([member], 2 + 4 + 8)


@pytest.mark.slow
def test_expiry_after_move(ctx):
    """After a move of the coordinator, only the offsets without a subscriber expire (KIP-211)."""
    cluster = ProductionCluster(
        ctx,
        2,
        settings={
            **GROUP_SETTINGS,
            "offsets.retention.minutes": 1,
            "offsets.retention.check.interval.ms": 500,
        },
    )
    for topic in "tu":
        cluster.create(topic, [1])
    members = {
        "named": Member(cluster, "named", SubscribedTopicNames=["t"]),
        "regex": Member(cluster, "regex", SubscribedTopicRegex="t.*"),
        "left": Member(cluster, "left", SubscribedTopicNames=["t"]),
    }
    for member in members.values():
        settle([member], 1)
        for topic in "tu":
            member.commit(topic, 1)
    members["left"].leave()
    cluster.commit("pending", "t", 1)
    producer = TransactionalProducer(cluster)
    producer.send_offset("pending", "t", 2)
    cluster.commit("simple", "t", 1)
    cluster.move(OFFSETS, [other_broker(cluster, OFFSETS)])
    eventually(
        lambda: cluster.committed("simple", "t") == -1, "the last offset expires", 90, interval_s=1
    )
    eventually(
        lambda: set(groups(cluster.leader(OFFSETS))) == {"named", "regex", "pending"},
        "the empty groups are deleted",
    )
    producer.end(commit=False)
    assert [cluster.committed(group, topic) for group in ("named", "regex") for topic in "tu"] == [
        1,
        -1,
        1,
        -1,
    ], "committed offsets"


def start_share_group(cluster, topic, offset):
    topics = [{"TopicName": topic, "Partitions": [{"StartOffset": offset}]}]
    eventually(
        lambda: succeeded(
            cluster.coordinate(
                GROUP,
                "g",
                "AlterShareGroupOffsets",
                lambda response: response["Responses"][0]["Partitions"][0],
                GroupId="g",
                Topics=topics,
            )
        ),
        "the start offset is set",
        30,
    )


@pytest.mark.slow
def test_pruned_share_state(ctx):
    """A share group keeps its delivery counts when its pruned state, its coordinator and its leader
    move (KIP-932).
    """
    settings = {
        "share.coordinator.state.topic.prune.interval.ms": 500,
        "share.coordinator.snapshot.update.records.per.snapshot": 3,
    }
    cluster = ProductionCluster(ctx, 3, settings={**GROUP_SETTINGS, **settings})
    cluster.create("t", [1])
    member = ShareMember(cluster, "g", SubscribedTopicNames=["t"])
    settle([member], 1)
    member.leave()
    start_share_group(cluster, "t", 0)
    cluster.write("t", numbered(10))
    member = ShareMember(cluster, "g", SubscribedTopicNames=["t"])
    settle([member], 1)
    assert member.consume("t", released=(2, 7)) == dict.fromkeys(range(10), 1), "delivery counts"
    eventually(lambda: cluster.offsets(SHARE_STATES)[0] > 0, "the state topic is pruned")
    for topic in (SHARE_STATES, OFFSETS, "t"):
        cluster.move(topic, [other_broker(cluster, topic)])
    settle([member], 1)
    assert member.consume("t", released=(7,)) == {2: 2, 7: 2}, "delivery counts"
    cluster.move("t", [1])
    assert member.consume("t") == {7: 3}, "delivery counts"


@pytest.mark.slow
def test_share_state_offline(ctx):
    """A share group reads a partition that was added while its state was offline, and is reset
    after moves (KIP-932).
    """
    cluster = ProductionCluster(ctx, 2, settings=GROUP_SETTINGS)
    cluster.create("t", [1])
    cluster.write("t", numbered(3))
    member = ShareMember(cluster, "g", SubscribedTopicNames=["t"])
    settle([member], 1)
    cluster.move(OFFSETS, [1])
    cluster.move(SHARE_STATES, [2])
    cluster[2].stop()
    add_partitions(cluster, "t", 2, [1])
    cluster.write("t", numbered(2), partition=1)
    stays(lambda: member.heartbeat() == 1, "the partition without a state is not assigned", 2)
    cluster[2].start()
    cluster.move(OFFSETS, [2])
    eventually(lambda: member.heartbeat() == 2, "the new partition is assigned", 60)
    assert member.consume("t", 1) == {0: 1, 1: 1}, "delivery counts"
    for offset, leader in ((1, 2), (0, 1)):
        member.leave()
        start_share_group(cluster, "t", offset)
        cluster.move("t", [leader])
        member = ShareMember(cluster, "g", SubscribedTopicNames=["t"])
        settle([member], 2)
        assert member.consume("t") == dict.fromkeys(range(offset, 3), 1), "delivery counts"


@pytest.mark.slow
def test_epoch_per_transaction(ctx):
    """A producer switches to transaction.version 2, and its retries reach new coordinators and
    leaders (KIP-890).
    """
    cluster = ProductionCluster(ctx, 2, start=False)
    cluster.start("--feature", "transaction.version=1")
    cluster.create("t", [1])
    producer = TransactionalProducer(cluster)
    producer_id, epoch = producer.producer
    producer.write("t", "old")
    succeeded(
        cluster.any.call(
            "UpdateFeatures",
            FeatureUpdates=[
                {"Feature": "transaction.version", "MaxVersionLevel": 2, "UpgradeType": 1}
            ],
        )
    )
    cluster.wait_for_metadata()

    def end(epoch, commit):
        """Returns the next epoch."""

        def executed():
            response = call(
                cluster.leader(TRANSACTIONS),
                "EndTxn",
                5,
                TransactionalId=producer.id,
                ProducerId=producer_id,
                ProducerEpoch=epoch,
                Committed=commit,
            )
            return response["ErrorCode"] not in RETRIED_AT_COORDINATOR and response

        return succeeded(eventually(executed, "the coordinator executes EndTxn", 30))[
            "ProducerEpoch"
        ]

    def produce(epoch, sequence, value):
        data = [
            {
                "Name": "t",
                "PartitionData": [
                    {
                        "Records": text_batches.encode(
                            [value], (producer_id, epoch), sequence, is_transactional=True
                        )
                    }
                ],
            }
        ]
        response = call(
            cluster.leader("t"),
            "Produce",
            12,
            TransactionalId=producer.id,
            Acks=-1,
            TimeoutMs=20000,
            TopicData=data,
        )
        return response["Responses"][0]["PartitionResponses"][0]["ErrorCode"]

    values = ["old"]
    for commit in (True, False, True):
        assert end(epoch, commit) == epoch + 1, "epoch"
        for topic in (TRANSACTIONS, "t"):
            cluster.move(topic, [other_broker(cluster, topic)])
        assert end(epoch, commit) == epoch + 1, "epoch after the retry"
        cluster.expect_values("t", values)
        eventually(
            lambda: produce(epoch, 1, "late") == INVALID_PRODUCER_EPOCH, "a late batch is rejected"
        )
        epoch += 1
        eventually(lambda: produce(epoch, 0, f"v{epoch}") == 0, "the next transaction starts")
        values += [] if commit else [f"v{epoch}"]


@pytest.mark.slow
def test_hanging_transactions(ctx):
    """Hanging transactions of a topic and of the offsets topic are aborted on new replicas
    (KIP-664).
    """
    cluster = ProductionCluster(
        ctx, 2, settings={"transaction.partition.verification.enable": "false"}
    )
    cluster.create("t", [1])
    cluster.commit("g", "t", 1)
    producer = TransactionalProducer(cluster)
    producer.write("t", "committed")
    producer.end(commit=True)
    cluster.expect_values("t", ["committed"])
    # The coordinator does not know that these partitions are part of a transaction.
    cluster.append("t", producer.batch("t", "hanging"), TransactionalId=producer.id)
    topics = [{"Name": "t", "Partitions": [{"CommittedOffset": 2}]}]
    succeeded(
        cluster.coordinate(
            GROUP,
            "g",
            "TxnOffsetCommit",
            first_partition,
            GroupId="g",
            Topics=topics,
            **producer.identity,
        )
    )
    cluster.write("t", "plain")
    for topic in ("t", OFFSETS, TRANSACTIONS):
        cluster.move(topic, [other_broker(cluster, topic)])
    cluster.expect_values("t", ["committed"])
    fetch = {
        "GroupId": "g",
        "Topics": [{"Name": "t", "PartitionIndexes": [0]}],
        "RequireStable": True,
    }
    eventually(
        lambda: (
            first_partition(succeeded(cluster.leader(OFFSETS).call("OffsetFetch", **fetch)))[
                "ErrorCode"
            ]
            == UNSTABLE_OFFSET_COMMIT
        ),
        "the offset is pending",
    )
    for topic in ("t", OFFSETS):
        partitions = [{"Name": topic, "PartitionIndexes": [0]}]
        producers = succeeded(
            first_partition(cluster.leader(topic).call("DescribeProducers", Topics=partitions))
        )["ActiveProducers"]
        (hanging,) = [state for state in producers if state["CurrentTxnStartOffset"] >= 0]
        marker = {
            "ProducerId": hanging["ProducerId"],
            "ProducerEpoch": hanging["ProducerEpoch"],
            "CoordinatorEpoch": max(hanging["CoordinatorEpoch"], 0),
            "Topics": partitions,
        }
        expect(
            first_partition(
                cluster[other_broker(cluster, topic)].call("WriteTxnMarkers", Markers=[marker])[
                    "Markers"
                ][0]
            )["ErrorCode"],
            "the former replica accepted the marker",
        )
        succeeded(
            first_partition(
                cluster.leader(topic).call("WriteTxnMarkers", Markers=[marker])["Markers"][0]
            )
        )
    assert cluster.committed("g", "t") == 1, "committed offset"
    producer.write("t", "next")
    producer.end(commit=True)
    cluster.expect_values("t", ["committed", "plain", "next"])
