"""Downgrades of the features for groups while these have members."""
# The functions that loops define are called in the same iteration.
# ruff: noqa: B023

from contextlib import closing

import pytest

from compat.lib.cluster.broker import new_id
from compat.lib.cluster.production import ProductionCluster
from compat.lib.cluster.requests import GROUP, succeeded
from compat.lib.harness import eventually
from compat.lib.text_batches import numbered

pytestmark = pytest.mark.slow

UNSUPPORTED_VERSION = 35
ACCEPT = 1


def set_level(cluster, feature, level):
    update = {"Feature": feature, "MaxVersionLevel": level, "UpgradeType": 1 if level else 2}
    succeeded(cluster[1].call("UpdateFeatures", FeatureUpdates=[update]))
    cluster.wait_for_metadata()


def test_consumer_and_streams_groups(ctx):
    """Members fall back to the classic protocol with their offsets after group.version and
    streams.version were downgraded.
    """
    timeouts = {
        f"group.{kind}.{bound}{key}": value
        for kind in ("consumer", "streams")
        for bound in ("", "min.")
        for key, value in (("session.timeout.ms", 6000), ("heartbeat.interval.ms", 1000))
    }
    cluster = ProductionCluster(ctx, 1, 0, settings=timeouts)
    cluster.create("t", [1])
    joins = {
        "ConsumerGroupHeartbeat": {"SubscribedTopicNames": ["t"], "TopicPartitions": []},
        "StreamsGroupHeartbeat": {
            "Topology": {"Subtopologies": [{"SubtopologyId": "0", "SourceTopics": ["t"]}]},
            "ProcessId": "p",
            "ActiveTasks": [],
            "StandbyTasks": [],
            "WarmupTasks": [],
        },
    }

    def join(api):
        return cluster.coordinate(
            GROUP, api, api, GroupId=api, MemberId=new_id(), RebalanceTimeoutMs=5000, **joins[api]
        )

    for api in joins:
        cluster.commit(api, "t", 7)
        succeeded(join(api))
    for feature in ("group.version", "streams.version"):
        set_level(cluster, feature, 0)
    classic = {
        "GroupInstanceId": "static",
        "SessionTimeoutMs": 6000,
        "RebalanceTimeoutMs": 5000,
        "ProtocolType": "consumer",
        "Protocols": [
            {"Name": "range", "Metadata": b"\0\0" + b"\0\0\0\1" + b"\0\1t" + b"\xff" * 4}
        ],
    }
    for api in joins:
        assert join(api)["ErrorCode"] == UNSUPPORTED_VERSION, f"error code of {api}"
        eventually(
            lambda: succeeded(cluster.coordinate(GROUP, api, "JoinGroup", GroupId=api, **classic)),
            "a classic member joins",
            30,
        )
    cluster[1].restart()
    for feature in ("group.version", "streams.version"):
        set_level(cluster, feature, 1)
    for api in joins:
        eventually(lambda: succeeded(join(api)), f"a member joins with {api}", 30)
        assert cluster.committed(api, "t") == 7, "committed offset"


def test_share_group(ctx):
    """A share group gets only its unacknowledged records after share.version was downgraded and
    upgraded again (KIP-932).
    """
    state_topic = {
        f"share.coordinator.state.topic.{key}": 1
        for key in ("num.partitions", "replication.factor", "min.isr")
    }
    cluster = ProductionCluster(
        ctx,
        1,
        0,
        settings={
            **state_topic,
            "group.share.record.lock.duration.ms": 15000,
            "group.share.assignment.interval.ms": 0,
        },
    )
    cluster.create("t", [1])
    cluster.write("t", numbered(4))
    setting = {
        "ResourceType": 32,
        "ResourceName": "g",
        "Configs": [{"Name": "share.auto.offset.reset", "Value": "earliest"}],
    }
    succeeded(cluster[1].call("IncrementalAlterConfigs", Resources=[setting])["Responses"][0])
    cluster.wait_for_metadata()
    member = {"GroupId": "g", "MemberId": new_id()}
    assigned = eventually(
        lambda: (
            succeeded(
                cluster.coordinate(
                    GROUP, "g", "ShareGroupHeartbeat", SubscribedTopicNames=["t"], **member
                )
            )["Assignment"]
            or {}
        ).get("TopicPartitions"),
        "the partition is assigned",
        30,
    )

    with closing(cluster[1].connect()) as connection:

        def send(api, epoch, *batches, **fields):
            topics = [
                {
                    "TopicId": assigned[0]["TopicId"],
                    "Partitions": [{"AcknowledgementBatches": list(batches)}],
                }
            ]
            return connection.call(
                api, 1, {**member, "ShareSessionEpoch": epoch, "Topics": topics, **fields}
            )

        def acquire():
            """Starts a new session, and returns the acquired offsets."""
            topics = succeeded(
                send("ShareFetch", 0, MaxWaitMs=500, MinBytes=1, MaxRecords=500, BatchSize=500)
            )["Responses"]
            batches = [
                batch for topic in topics for batch in topic["Partitions"][0]["AcquiredRecords"]
            ]
            return [
                offset
                for batch in batches
                for offset in range(batch["FirstOffset"], batch["LastOffset"] + 1)
            ]

        assert eventually(acquire, "the member acquires records", 30) == [0, 1, 2, 3], "offsets"
        response = succeeded(
            send(
                "ShareAcknowledge",
                1,
                {"FirstOffset": 0, "LastOffset": 1, "AcknowledgeTypes": [ACCEPT]},
            )
        )
        succeeded(response["Responses"][0]["Partitions"][0])
        set_level(cluster, "share.version", 0)
        response = send(
            "ShareAcknowledge", 2, {"FirstOffset": 2, "LastOffset": 3, "AcknowledgeTypes": [ACCEPT]}
        )
        assert response["ErrorCode"] == UNSUPPORTED_VERSION, "error code"
        set_level(cluster, "share.version", 1)
        assert eventually(acquire, "the member acquires records again", 30) == [2, 3], "offsets"
