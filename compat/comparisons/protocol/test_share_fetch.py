"""Fetching and acknowledging records of share groups (KIP-932) with scripted members. Responses and
deliveries are the same as with Apache Kafka.
"""
# The functions that loops define are called in the same iteration.
# ruff: noqa: B023

import pytest

from compat.comparisons.protocol.pair import Pair
from compat.lib.batches import batch, whole_batches
from compat.lib.harness import eventually

pytestmark = pytest.mark.timeout(900)

OPTIONS = {
    "offsets.topic.num.partitions": 1,
    "share.coordinator.state.topic.num.partitions": 1,
    "share.coordinator.state.topic.replication.factor": 1,
    "share.coordinator.state.topic.min.isr": 1,
    "group.share.assignment.interval.ms": 0,
    "group.share.min.record.lock.duration.ms": 1_000,
    "transaction.partition.verification.enable": "false",
    "log.retention.ms": -1,
    "group.share.max.share.sessions": 4,
    "group.share.max.size": 4,
}
GAP, ACCEPT, RELEASE, REJECT, RENEW = range(5)
GROUP_RESOURCE = 32


class Hearing(Pair):
    """Keeps the last response, and decodes its batches. Markers contain timestamps, which
    differ.
    """

    def settled(self, *asked):
        self.heard = super().settled(*asked)
        for topic in self.heard.get("Responses", []) if asked[1] == "ShareFetch" else []:
            for partition in topic["Partitions"]:
                partition["Records"] = partition["Records"] and [
                    str(found) for found in whole_batches(partition["Records"])
                ]
        return self.heard

    def connect_anew(self):
        for side, connection in enumerate(self.connections):
            connection.close()
            self.connections[side] = self._connect(side)


class Members:
    """Members of a share group that reads partition 0 of `t`. Both brokers get the same
    requests.
    """

    def __init__(self, pair):
        self.pair, self.epochs = pair, {}

    def join(self, *members, group="g"):
        for member in members:
            beat = {
                "GroupId": group,
                "MemberId": member,
                "MemberEpoch": 0,
                "SubscribedTopicNames": ["t"],
            }
            for side in (0, 1):

                def has_partitions():
                    answer = self.pair.settled(side, "ShareGroupHeartbeat", 1, beat)
                    beat["MemberEpoch"] = answer["MemberEpoch"]
                    return (
                        answer["ErrorCode"] == 0
                        and answer["Assignment"]
                        and answer["Assignment"]["TopicPartitions"]
                    )

                beat["MemberEpoch"] = 0
                eventually(has_partitions, f"partitions for {member} on broker {side}")

    def fetch(
        self,
        member,
        note,
        said=(),
        version=2,
        epoch=None,
        group="g",
        topic="t",
        partition=0,
        **says,
    ):
        """Fetches records. `said` contains acknowledgements for earlier records as (first, last,
        *types).
        """
        limits = {
            "MaxWaitMs": 5_000,
            "MinBytes": 1,
            "MaxBytes": 1 << 20,
            "MaxRecords": 500,
            "BatchSize": 500,
        }
        self._ask(
            "ShareFetch",
            member,
            note,
            said,
            version,
            epoch,
            group,
            topic,
            partition,
            {**limits, **says},
        )

    def fetch_none(self, member, note, **says):
        """Fetches when no records are available, with a short wait time."""
        self.fetch(member, note, MaxWaitMs=200, **says)

    def say(
        self, member, note, *said, version=2, epoch=None, group="g", topic="t", partition=0, **says
    ):
        self._ask(
            "ShareAcknowledge", member, note, said, version, epoch, group, topic, partition, says
        )

    def _ask(self, api, member, note, said, version, epoch, group, topic, partition, says):
        epoch = self.epochs.get(member, 0) if epoch is None else epoch
        batches = [
            {"FirstOffset": first, "LastOffset": last, "AcknowledgeTypes": list(words)}
            for first, last, *words in said
        ]

        def message(ids):
            asked = [{"PartitionIndex": partition, "AcknowledgementBatches": batches}]
            topics = [{"TopicId": ids.get(topic, b"\7" * 16), "Partitions": asked}] if topic else []
            return {
                "GroupId": group,
                "MemberId": member,
                "ShareSessionEpoch": epoch,
                "Topics": topics,
                **says,
            }

        self.pair.ask(api, message, [version], f"{member} {note}")
        if self.pair.heard["ErrorCode"] == 0:
            self.epochs[member] = epoch + 1


def scene(ctx, batches=3, settings=()):
    brokers = [
        ctx.new_broker(OPTIONS, kind="kafka", name="kafka"),
        ctx.new_broker(OPTIONS, name="tested"),
    ]
    pair = Hearing([broker.bootstrap for broker in brokers])
    pair.create("t")
    configure(pair, {"share.auto.offset.reset": "earliest", **dict(settings)})
    for _ in range(batches):
        produce(pair, 10)
    pair.ask("FindCoordinator", {"CoordinatorKeys": ["g"], "KeyType": 0}, [6])
    return pair, Members(pair)


def configure(pair, configs):
    change = {
        "ResourceType": GROUP_RESOURCE,
        "ResourceName": "g",
        "Configs": [
            {"Name": name, "ConfigOperation": 0, "Value": value} for name, value in configs.items()
        ],
    }
    pair.ask("IncrementalAlterConfigs", {"Resources": [change], "ValidateOnly": False}, [1])


def end_transaction(pair, producer_id, commit):
    marker = {
        "ProducerId": producer_id,
        "ProducerEpoch": 0,
        "TransactionResult": commit,
        "CoordinatorEpoch": 0,
        "Topics": [{"Name": "t", "PartitionIndexes": [0]}],
    }
    pair.ask("WriteTxnMarkers", {"Markers": [marker]}, [1])


def delete_before(pair, offset):
    pair.ask(
        "DeleteRecords",
        {
            "Topics": [{"Name": "t", "Partitions": [{"PartitionIndex": 0, "Offset": offset}]}],
            "TimeoutMs": 10_000,
        },
        [2],
    )


def produce(pair, count, **says):
    data = {
        "Name": "t",
        "PartitionData": [{"Index": 0, "Records": batch([b"value"] * count, **says)}],
    }
    pair.ask(
        "Produce",
        {"TransactionalId": None, "Acks": -1, "TimeoutMs": 10_000, "TopicData": [data]},
        [9],
    )


@pytest.mark.ci
def test_deliveries(ctx):
    """Records are delivered and released as by Apache Kafka."""
    pair, members = scene(ctx)
    members.join("a", "b")
    members.fetch("a", "a few", MaxRecords=5)
    members.fetch("b", "the next", MaxRecords=5)
    members.say("b", "of a's", (0, 9, ACCEPT))
    members.say("a", "one by one", (0, 6, ACCEPT, ACCEPT, ACCEPT, RELEASE, RELEASE, REJECT, GAP))
    members.say("a", "again", (0, 6, ACCEPT))
    members.say("a", "too far", (7, 99, ACCEPT))
    members.say("a", "what b has", (7, 12, ACCEPT))
    members.fetch("b", "what came back, with the rest", MaxRecords=500)
    members.fetch_none("a", "nothing is left")
    members.say("b", "all", (3, 4, ACCEPT), (10, 29, ACCEPT))
    members.fetch_none("a", "and says something", said=[(7, 9, RELEASE)])
    members.fetch("b", "which b gets", said=[])
    members.fetch_none("b", "and does", said=[(7, 9, ACCEPT)])
    produce(pair, 4)
    members.fetch("a", "new ones", version=1)
    members.say("a", "done", (30, 33, ACCEPT), version=1)
    members.say("a", "leaves", epoch=-1, topic=None)
    members.say("a", "has left", epoch=-1, topic=None)
    members.fetch("b", "leaves", epoch=-1, topic=None)
    added_partition(pair, members)
    pair.expect_no_differences()


def added_partition(pair, members):
    """A partition that is added to a topic of the group is read from offset 0, although the group
    starts at the latest offset.
    """
    configure(pair, {"share.auto.offset.reset": "latest"})
    pair.ask(
        "CreatePartitions",
        {"Topics": [{"Name": "t", "Count": 2, "Assignments": None}], "TimeoutMs": 10_000},
        [3],
    )
    data = {"Name": "t", "PartitionData": [{"Index": 1, "Records": batch([b"early"])}]}
    beat = {"GroupId": "g", "MemberId": "c", "MemberEpoch": 0, "SubscribedTopicNames": ["t"]}
    offsets = {"Groups": [{"GroupId": "g", "Topics": [{"TopicName": "t", "Partitions": [1]}]}]}
    for side in (0, 1):

        def is_written():
            answer = pair.settled(
                side,
                "Produce",
                9,
                {"TransactionalId": None, "Acks": -1, "TimeoutMs": 10_000, "TopicData": [data]},
            )
            return answer["Responses"][0]["PartitionResponses"][0]["ErrorCode"] == 0

        def starts_at_zero():
            pair.settled(side, "ShareGroupHeartbeat", 1, beat)
            return (
                pair.settled(side, "DescribeShareGroupOffsets", 1, offsets)["Groups"][0]["Topics"][
                    0
                ]["Partitions"][0]["StartOffset"]
                == 0
            )

        eventually(is_written, f"a record in the new partition on broker {side}")
        eventually(starts_at_zero, f"start offset 0 in the new partition on broker {side}")
    members.fetch("c", "reads the new partition", partition=1)


def test_counts(ctx):
    """Repeatedly released records are delivered alone and then archived, as by Apache Kafka."""
    pair, members = scene(ctx)
    members.join("a")
    for times in range(1, 9):
        members.fetch("a", f"for the {times}. time", MaxRecords=10)
        members.say("a", f"back for the {times}. time", (0, 0, RELEASE))
        if times == 1:
            members.say("a", "with the others", (1, 9, RELEASE))
    pair.expect_no_differences()


def test_second_version(ctx):
    """Record limits and renewed locks as with Apache Kafka."""
    pair, members = scene(ctx)
    members.join("a", "b")
    members.fetch("a", "counts", MaxRecords=3, ShareAcquireMode=1)
    members.fetch("b", "counts too", MaxRecords=12, ShareAcquireMode=1)
    members.say("a", "renews without saying so", (0, 2, RENEW))
    members.say("a", "renews", (0, 2, RENEW), IsRenewAck=True)
    members.say("a", "in an old version", (0, 2, RENEW), version=1)
    nothing = {"MaxWaitMs": 0, "MinBytes": 0, "MaxBytes": 0, "MaxRecords": 0}
    members.fetch(
        "a",
        "renews with a fetch",
        said=[(0, 0, RENEW), (1, 1, RELEASE)],
        IsRenewAck=True,
        **nothing,
    )
    members.fetch("a", "renews and wants records", said=[(0, 0, RENEW)], IsRenewAck=True)
    members.fetch("b", "the one that came back", MaxRecords=1, ShareAcquireMode=1)
    pair.expect_no_differences()


def test_taken_back(ctx):
    """Expired locks, departed members and deleted records as with Apache Kafka."""
    pair, members = scene(
        ctx, settings={"share.record.lock.duration.ms": "1000", "share.delivery.count.limit": "10"}
    )
    members.join("a", "b", "c")
    members.fetch("a", "takes all and falls asleep")
    configure(pair, {"share.record.lock.duration.ms": "60000"})
    members.fetch("b", "gets it after that", MaxWaitMs=30_000)
    members.say("a", "is too late", (0, 9, ACCEPT))
    delete_before(pair, 5)
    members.say("b", "of what is gone", (0, 4, ACCEPT))
    members.say("b", "of what is partly gone", (0, 9, ACCEPT))
    members.say("b", "gives some back", (12, 14, RELEASE))
    members.fetch("b", "and gets it again")
    pair.connect_anew()
    members.epochs.clear()
    # Apache Kafka delivers the released records only after the maximum wait time, because it does
    # not notify waiting fetches.
    members.fetch("c", "gets what b had when its connection ended")
    # Delete records only when all earlier ones are acknowledged: Apache Kafka returns an additional
    # empty response when it advances the start offset.
    delete_before(pair, 30)
    members.say("c", "of what is gone", (15, 29, ACCEPT))
    members.say("c", "of what has never been", (30, 30, ACCEPT))
    produce(pair, 2)
    members.fetch("c", "goes on")
    pair.expect_no_differences()


def test_committed(ctx):
    """Groups with read_committed get the same records as from Apache Kafka."""
    pair, members = scene(ctx, batches=1, settings={"share.isolation.level": "read_committed"})
    members.join("a", "b")
    produce(pair, 3, producer_id=7, epoch=0, sequence=0, transactional=True)
    produce(pair, 2)
    produce(pair, 3, producer_id=8, epoch=0, sequence=0, transactional=True)
    members.fetch("a", "up to the first transaction")
    members.fetch_none("a", "no further")
    end_transaction(pair, 7, commit=False)
    members.fetch("a", "up to the second one")
    end_transaction(pair, 8, commit=True)
    produce(pair, 3, producer_id=7, epoch=0, sequence=3, transactional=True)
    end_transaction(pair, 7, commit=False)
    produce(pair, 1)
    members.fetch("b", "the rest")
    members.say("a", "of what it was not given", (10, 12, ACCEPT))
    members.say("a", "of what it was given", (0, 9, ACCEPT), (13, 14, ACCEPT))
    members.say("b", "all at once", (15, 25, ACCEPT))
    pair.expect_no_differences()


def test_room(ctx):
    """The number of records in flight is limited as with Apache Kafka."""
    pair, members = scene(ctx, batches=14, settings={"share.partition.max.record.locks": "100"})
    members.join("a", "b")
    members.fetch("a", "nearly all", MaxRecords=85, BatchSize=25)
    members.fetch("b", "the last ones", MaxRecords=50)
    members.fetch_none("a", "there is no more room")
    members.say("b", "gives some back", (93, 95, RELEASE))
    members.fetch("a", "gets them all the same")
    members.say("a", "makes no room in the middle", (50, 59, ACCEPT))
    members.fetch_none("b", "as it finds")
    members.say("a", "makes room", (0, 29, ACCEPT))
    members.fetch("b", "and b has it", MaxRecords=20)
    pair.expect_no_differences()


def test_refused(ctx):
    """Invalid requests are rejected as by Apache Kafka."""
    pair, members = scene(ctx)
    members.join("a")
    members.fetch("a", "no session", epoch=1)
    members.fetch("a", "no session to end", epoch=-1)
    members.say("a", "no session", epoch=1)
    members.say("a", "no session to end", epoch=-1)
    members.say("a", "cannot open one", epoch=0)
    for wrong in ({"GroupId": None}, {"MemberId": None}, {"MemberId": ""}, {"MemberId": "m" * 37}):
        members.fetch("a", str(wrong), epoch=0, **wrong)
        members.say("a", str(wrong), epoch=1, **wrong)
    members.fetch("a", "says something at once", epoch=0, said=[(0, 1, ACCEPT)])
    members.fetch("a", "no records", epoch=0, MaxRecords=0)
    members.fetch("a", "no bytes", epoch=0, MaxBytes=0)
    members.fetch("a", "a partition that there is not", epoch=0, partition=7)
    members.fetch("a", "begins", epoch=0, MaxRecords=10)
    members.fetch("a", "too early", epoch=2)
    for said in (
        [(5, 4, ACCEPT)],
        [(0, 1, ACCEPT), (0, 1, ACCEPT)],
        [(2, 3, ACCEPT), (0, 1, ACCEPT)],
        [(0, 1)],
        [(0, 3, ACCEPT, ACCEPT)],
        [(0, 1, 5)],
        [(0, 1, -1)],
        [(0, 1, RENEW)],
        [(-5, 1, ACCEPT)],
        [(0, 4, ACCEPT), (4, 5, ACCEPT)],
        [(40, 41, ACCEPT)],
        [],
    ):
        members.say("a", str(said), *said)
    members.say("a", "of a topic that there is not", (0, 1, ACCEPT), topic="nosuch")
    members.say("a", "of a partition that there is not", (0, 1, ACCEPT), partition=7)
    members.fetch_none("b", "of an unknown topic id", topic="nosuch")
    members.fetch("b", "closes its session", epoch=-1, topic=None)
    for member in ("b", "c", "d"):
        members.fetch_none(member, "opens a session", epoch=0)
    members.fetch_none("e", "one too many")
    pair.expect_no_differences()
