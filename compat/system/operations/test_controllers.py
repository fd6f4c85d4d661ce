"""Features, eligible leader replicas, and the requests that brokers send to dedicated
controllers.
"""
# The functions that loops define are called in the same iteration.
# ruff: noqa: B023

from concurrent.futures import ThreadPoolExecutor

import pytest

from compat.lib import text_batches
from compat.lib.cluster.base import BROKER
from compat.lib.cluster.broker import new_id
from compat.lib.cluster.production import ProductionCluster
from compat.lib.cluster.requests import (
    BROKER_RESOURCE,
    NOT_ENOUGH_REPLICAS,
    UNKNOWN_TOPIC_OR_PARTITION,
    stays,
    succeeded,
)
from compat.lib.harness import eventually, expect_eq

ELR = "eligible.leader.replicas.version"
UPGRADE, DOWNGRADE = 1, 2
INVALID_UPDATE_VERSION = 95
TOPIC, GROUP, CLUSTER, GROUP_RESOURCE, CLIENT_METRICS_RESOURCE = 2, 3, 4, 32, 16
ALL, CLUSTER_ACTION = 2, 9
AUTO_CREATION = {"auto.create.topics.enable": "true"}


def update_feature(cluster, name, level, upgrade_type=UPGRADE):
    return cluster.any.call(
        "UpdateFeatures",
        FeatureUpdates=[{"Feature": name, "MaxVersionLevel": level, "UpgradeType": upgrade_type}],
    )


def allow(cluster, user, resource_type, name, operation=ALL):
    acl = {
        "ResourceType": resource_type,
        "ResourceName": name,
        "ResourcePatternType": 3,
        "Principal": f"User:{user}",
        "Host": "*",
        "Operation": operation,
        "PermissionType": 3,
    }
    succeeded(cluster.any.call("CreateAcls", Creations=[acl])["Results"][0])


def set_quota(cluster, user, key, value):
    entry = {
        "Entity": [{"EntityType": "user", "EntityName": user}],
        "Ops": [{"Key": key, "Value": value}],
    }
    succeeded(cluster.any.call("AlterClientQuotas", Entries=[entry])["Entries"][0])


def look_up(node, topic, **options):
    """Returns the metadata of a topic, which the broker may create."""
    return node.call("Metadata", Topics=[{"Name": topic}], AllowAutoTopicCreation=True, **options)[
        "Topics"
    ][0]


@pytest.mark.ci
def test_elr_and_broker_min_isr(ctx):
    """Enabling ELR removes the min.insync.replicas of single brokers (KIP-966)."""
    cluster = ProductionCluster(ctx, 2, start=False)
    cluster.start("--feature", f"{ELR}=0")
    cluster.create("t", [1, 2])
    cluster.alter(None, min_insync_replicas=2)
    cluster.alter(1, min_insync_replicas=1)
    succeeded(update_feature(cluster, ELR, 1))
    cluster.wait_for_metadata()
    cluster[2].stop()
    cluster.wait_for("t", isr=[1], elr=[2])
    # The controller would elect broker 2, which does not have this record.
    assert (
        cluster[1].produce("t", text_batches.encode(["v"]))["ErrorCode"] == NOT_ENOUGH_REPLICAS
    ), "error code"


def disable_elr_while_offline(ctx):
    """Returns a cluster in which ELR was disabled while both replicas of `t` were stopped."""
    cluster = ProductionCluster(ctx, 3)
    cluster.create("t", [2, 3], min_insync_replicas=2)
    cluster.write("t", "v")
    for broker in (3, 2):
        cluster[broker].stop()
    cluster.wait_for("t", leader=-1, isr=[], elr=[2, 3])
    succeeded(update_feature(cluster, ELR, 0, DOWNGRADE))
    return cluster


@pytest.mark.ci
@pytest.mark.slow
def test_elr_disabled(ctx):
    """An offline partition gets its eligible replica as leader after ELR was disabled (KIP-966)."""
    cluster = disable_elr_while_offline(ctx)
    cluster[3].start()
    cluster.wait_for("t", leader=3, isr=[3], elr=[])
    cluster[2].start()
    cluster.expect_values("t", ["v"])


@pytest.mark.ci
@pytest.mark.ottla
@pytest.mark.slow
def test_elr_disabled_and_new_disk(ctx):
    """A replica with a new disk leaves the ELR of an offline partition after ELR was disabled."""
    cluster = disable_elr_while_offline(ctx)
    cluster[3].wipe().format().start()
    cluster[2].start()
    cluster.wait_for("t", isr=[2, 3])
    cluster.expect_values("t", ["v"])


@pytest.mark.ci
@pytest.mark.ottla
@pytest.mark.slow
def test_elr_enabled_again(ctx):
    """After ELR was enabled again, a partition waits for its leader although an earlier eligible
    replica is running.
    """
    cluster = ProductionCluster(ctx, 3)
    cluster.create("t", [2, 3], min_insync_replicas=2)
    cluster.write("t", "v")
    cluster[3].stop()
    cluster.wait_for("t", isr=[2], elr=[3])
    succeeded(update_feature(cluster, ELR, 0, DOWNGRADE))
    succeeded(update_feature(cluster, ELR, 1))
    cluster[2].stop()
    cluster[3].start()
    cluster.wait_for("t", via=cluster[3], leader=-1, elr=[2])
    cluster[2].start()
    cluster.wait_for("t", isr=[2, 3])
    cluster.expect_values("t", ["v"])


@pytest.mark.ci
@pytest.mark.slow
def test_unregistered_voter(ctx):
    """Features are not upgraded until every voter has registered (KIP-919)."""
    cluster = ProductionCluster(ctx, 1, 3, start=False)
    for node in cluster.nodes.values():
        node.format("--feature", "transaction.version=1")
    for node_id in (101, 102):
        cluster[node_id].launch()
    cluster[1].start()
    assert (
        update_feature(cluster, "transaction.version", 2)["ErrorCode"] == INVALID_UPDATE_VERSION
    ), "error code"
    cluster[103].start()
    eventually(
        lambda: succeeded(update_feature(cluster, "transaction.version", 2)),
        "the feature is upgraded",
        30,
    )


@pytest.mark.ci
def test_auto_creation_defaults(ctx):
    """Automatically created topics get the num.partitions and default.replication.factor of the
    broker (KIP-1211).
    """
    cluster = ProductionCluster(ctx, 2, settings=AUTO_CREATION, start=False)
    cluster[1].overrides.update({"num.partitions": 3, "default.replication.factor": 2})
    cluster[101].overrides["num.partitions"] = 2
    cluster.start()
    for broker, expected in ((1, [2, 2, 2]), (2, [1, 1])):
        partitions = eventually(
            lambda: look_up(cluster[broker], f"t{broker}")["Partitions"], "the topic is created"
        )
        assert [len(partition["ReplicaNodes"]) for partition in partitions] == expected, (
            f"replicas of the topic of broker {broker}"
        )


@pytest.mark.ci
@pytest.mark.slow
def test_auto_creation_as_client(ctx):
    """Topics are created automatically with the permissions and the quota of the client, not of the
    broker (KIP-590).
    """
    cluster = ProductionCluster(ctx, 1, settings={**AUTO_CREATION, "num.partitions": 20})
    cluster.create("source", [1])
    cluster.commit("g", "source", 0)
    allow(cluster, "node", CLUSTER, "kafka-cluster", CLUSTER_ACTION)
    for user in ("alice", "bob"):
        allow(cluster, user, TOPIC, "*")
    allow(cluster, "alice", GROUP, "app")
    set_quota(cluster, "bob", "controller_mutation_rate", 0.01)
    cluster[101].restart({"super.users": "User:ANONYMOUS"})
    cluster.wait_for_metadata()
    eventually(lambda: look_up(cluster[1], "t", user="alice")["Partitions"], "the topic is created")

    topology = {
        "Subtopologies": [
            {
                "SubtopologyId": "0",
                "SourceTopics": ["source"],
                "StateChangelogTopics": [{"Name": "app-changelog"}],
            }
        ]
    }
    join = {
        "GroupId": "app",
        "MemberId": new_id(),
        "RebalanceTimeoutMs": 60000,
        "ProcessId": "p",
        "Topology": topology,
        "ActiveTasks": [],
        "StandbyTasks": [],
        "WarmupTasks": [],
    }
    eventually(
        lambda: (
            succeeded(cluster[1].call("StreamsGroupHeartbeat", user="alice", **join))
            and cluster.state("app-changelog")
        ),
        "the changelog is created",
    )

    eventually(
        lambda: look_up(cluster[1], "within-quota", user="bob")["Partitions"],
        "the topic is created",
    )
    look_up(cluster[1], "above-quota", user="bob")
    stays(
        lambda: (
            "above-quota"
            not in [topic["Name"] for topic in cluster[1].call("Metadata", Topics=None)["Topics"]]
        ),
        "the quota prevents the topic",
        3,
    )


@pytest.mark.slow
def test_requests_without_controller(ctx):
    """Clients get responses during an outage of the controller, although they need a new topic or
    producer id.
    """
    cluster = ProductionCluster(ctx, 1, settings=AUTO_CREATION)
    broker = cluster[1]
    cluster[101].stop()
    # Later requests of the connection, such as Produce requests for other topics, wait for these
    # responses.
    assert look_up(broker, "t", wait_s=10)["ErrorCode"] == UNKNOWN_TOPIC_OR_PARTITION, (
        "error code of Metadata"
    )
    assert broker.call("FindCoordinator", Key="g", wait_s=10)["ErrorCode"], "a coordinator exists"
    broker.call("InitProducerId", wait_s=10)
    cluster[101].start()
    eventually(lambda: look_up(broker, "t")["Partitions"], "the topic is created", 30)
    cluster.commit("g", "t", 0)
    eventually(lambda: succeeded(broker.call("InitProducerId")), "the producer gets an id", 30)


@pytest.mark.slow
def test_forwarding_during_failover(ctx):
    """Forwarded requests complete at the next controller if the active one hangs (KIP-590)."""
    cluster = ProductionCluster(
        ctx, 1, 3, settings={"controller.socket.timeout.ms": 5000, "request.timeout.ms": 5000}
    )
    cluster.create("t", [1])
    former = cluster.active_controller()
    former.pause()

    def create(topic):
        request = {"Name": topic, "NumPartitions": 1, "ReplicationFactor": 1}
        return cluster[1].call("CreateTopics", wait_s=70, Topics=[request], timeoutMs=60000)[
            "Topics"
        ][0]["ErrorCode"]

    topics = text_batches.numbered(5, "t")
    with ThreadPoolExecutor(len(topics)) as pool:
        assert list(pool.map(create, topics)) == [0] * len(topics), "error codes"
    for topic in topics:
        cluster.delete(topic)
    former.resume()
    cluster.write("t", "v")
    stays(
        lambda: (
            [topic["Name"] for topic in cluster[1].call("Metadata", Topics=None)["Topics"]] == ["t"]
        ),
        "the former controller creates no topic",
        3,
    )


@pytest.mark.slow
def test_complete_snapshot(ctx):
    """A restarted controller and a new broker get every kind of metadata from a snapshot
    (KIP-630).
    """
    cluster = ProductionCluster(
        ctx,
        2,
        settings={
            "metadata.log.max.record.bytes.between.snapshots": 2000,
            "metadata.log.segment.ms": 1000,
            "metadata.max.retention.bytes": 1,
            "metadata.max.retention.ms": 1,
            "delegation.token.secret.key": "secret",
        },
    )
    cluster.create("eligible", [1, 2], min_insync_replicas=2)
    cluster.create("offline", [2])
    cluster.create("moving", [1])
    allow(cluster, "alice", TOPIC, "eligible")
    set_quota(cluster, None, "producer_byte_rate", 1e6)
    succeeded(
        cluster[1].call(
            "CreateDelegationToken",
            user="alice",
            Renewers=[{"PrincipalType": "User", "PrincipalName": "bob"}],
            MaxLifetimeMs=-1,
        )
    )
    settings = [
        (GROUP_RESOURCE, "g", "consumer.session.timeout.ms", "50000"),
        (CLIENT_METRICS_RESOURCE, "m", "interval.ms", "9000"),
        (BROKER_RESOURCE, "", "log.retention.ms", "999999999"),
    ]
    for kind, name, key, value in settings:
        resource = {
            "ResourceType": kind,
            "ResourceName": name,
            "Configs": [{"Name": key, "Value": value}],
        }
        succeeded(cluster[1].call("IncrementalAlterConfigs", Resources=[resource])["Responses"][0])
    first_id = eventually(
        lambda: succeeded(cluster[1].call("InitProducerId")), "the producer gets an id"
    )["ProducerId"]
    cluster[2].stop()
    cluster.reassign("moving", [2])
    cluster.wait_for_metadata()

    def described(node):
        resources = [
            {"ResourceType": kind, "ResourceName": name, "ConfigurationKeys": [key]}
            for kind, name, key, _ in settings
        ]
        return [
            node.call(
                "DescribeTopicPartitions",
                Topics=[{"Name": name} for name in ("eligible", "moving", "offline")],
            )["Topics"],
            node.call(
                "DescribeAcls",
                ResourceTypeFilter=1,
                PatternTypeFilter=1,
                Operation=1,
                PermissionType=1,
            )["Resources"],
            node.call("DescribeClientQuotas")["Entries"],
            node.call("DescribeDelegationToken", user="alice")["Tokens"],
            node.call("DescribeUserScramCredentials")["Results"],
            node.call("ListPartitionReassignments")["Topics"],
            sorted(
                str(result)
                for result in node.call("DescribeConfigs", Resources=resources)["Results"]
            ),
        ]

    expected = described(cluster[1])
    assert all(expected), f"metadata is missing: {expected}"
    end, directory = (
        cluster.quorum()["HighWatermark"],
        cluster[101].data_dir / "__cluster_metadata-0",
    )

    def is_in_snapshot():
        cluster.wait_for_metadata()
        return min(int(segment.stem) for segment in directory.glob("*.log")) >= end

    eventually(
        is_in_snapshot, "the controller deletes the start of the metadata log", 90, interval_s=1
    )
    cluster[101].restart()
    added = cluster.add(BROKER, 3).format().start()
    assert described(added) == expected, "metadata of the new broker"
    assert (
        eventually(lambda: succeeded(added.call("InitProducerId")), "the producer gets an id")[
            "ProducerId"
        ]
        > first_id
    ), "a producer id is reused"

    def has_snapshot_of_new_epoch():
        cluster.wait_for_metadata()
        return (
            int(max(directory.glob("*.checkpoint")).stem.split("-")[1])
            == cluster.quorum()["LeaderEpoch"]
        )

    # The log of broker 2 ends in an earlier epoch than the snapshot that replaces it.
    eventually(has_snapshot_of_new_epoch, "the restarted controller writes a snapshot", 30)
    cluster[2].start()
    for topic in ("offline", "moving"):
        cluster.wait_for(topic, leader=2, replicas=[2])


@pytest.mark.slow
def test_mixed_replication_factors(ctx):
    """A topic with one replica accepts acks=all despite a higher min.insync.replicas, and does not
    delay a controlled shutdown.
    """
    cluster = ProductionCluster(ctx, 3, settings={"min.insync.replicas": 2})
    cluster.create("single", [2])
    cluster.create("t", [2, 3])
    for topic in ("single", "t"):
        cluster.write(topic, "first")
    cluster[2].stop()
    cluster.wait_for("single", leader=-1, elr=[2])
    cluster.wait_for("t", leader=3, elr=[2])
    # Broker 2 lacks the next record, so it must not stay eligible.
    cluster.alter("t", min_insync_replicas=1)
    cluster.write("t", "second")
    cluster.alter("t", min_insync_replicas=None)
    cluster.reassign("single", [2, 1])
    cluster[3].stop()
    cluster[2].start()
    cluster.wait_for("single", leader=2, isr=[1, 2])
    cluster.write("single", "second")
    stays(lambda: cluster.state("t").leader == -1, "the outdated replica is not elected", 2)
    cluster[3].start()
    for topic in ("single", "t"):
        cluster.expect_values(topic, ["first", "second"])


@pytest.mark.slow
def test_truncated_compacted_log(ctx):
    """A former leader truncates its compacted log after an unclean election, and compacts the new
    records.
    """
    cluster = ProductionCluster(ctx, 2)
    cluster.create(
        "t", [1, 2], cleanup_policy="compact", segment_ms=100, min_cleanable_dirty_ratio=0
    )
    cluster.write("t", ("kept", "kept"))
    cluster[2].stop()

    def compact(node, prefix):
        """Overwrites a key until the node has removed its first value."""
        cluster.write("t", (prefix, f"{prefix}-first"))
        eventually(lambda: f"{prefix}-first" in node.stored("t"), "the replica has the record")
        eventually(
            lambda: (
                cluster.write("t", (prefix, prefix)) or f"{prefix}-first" not in node.stored("t")
            ),
            f"broker {node.id} compacts its log",
            30,
        )

    cluster.write("t", [("lost", "lost")] * 1000)
    compact(cluster[1], "lost")
    cluster[1].stop()
    cluster[2].start()
    eventually(lambda: cluster.elect("t", is_unclean=True) == 0, "broker 2 is elected")
    cluster.write("t", ("new", "new"))
    cluster[1].start()
    cluster.wait_for("t", isr=[1, 2])
    compact(cluster[1], "next")
    cluster.move("t", [1, 2])
    eventually(
        lambda: (
            expect_eq(sorted(set(cluster[1].read("t")[0])), ["kept", "new", "next"], "values")
            or True
        ),
        "the new leader has the records",
    )
