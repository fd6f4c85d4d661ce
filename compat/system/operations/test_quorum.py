"""Changes and outages of the controllers, and nodes that have missed metadata."""
# The functions that loops define are called in the same iteration.
# ruff: noqa: B023

import time

import pytest

from compat.lib.cluster.base import BROKER, COMBINED, CONTROLLER
from compat.lib.cluster.broker import new_id
from compat.lib.cluster.production import SESSION_TIMEOUT_S, ProductionCluster
from compat.lib.cluster.requests import TransactionalProducer, stays, succeeded
from compat.lib.harness import eventually
from compat.system.operations.quorum import (
    METADATA,
    SHORT_METADATA_LOG,
    add_voter,
    expect_working,
    remove_voter,
)

pytestmark = pytest.mark.slow

# The value of a metadata record starts with the frame version and the type.
REGISTER_CONTROLLER_RECORD = "\x01\x1b"


def test_registrations(ctx):
    """Each controller registers once."""
    cluster = ProductionCluster(ctx, 1, 3)

    def count():
        return sum(
            value.startswith(REGISTER_CONTROLLER_RECORD) for value in cluster[101].stored(METADATA)
        )

    eventually(lambda: count() >= 3, "all controllers register")
    time.sleep(3)
    settled = count()
    stays(lambda: count() == settled, "no controller registers again", 5)


@pytest.mark.ci
def test_first_node_without_disk(ctx):
    """The first node of a grown cluster does not found another one when it starts without its
    disk.
    """
    cluster = ProductionCluster(ctx, 3, 0, is_dynamic=True, start=False)
    first = cluster[1]
    cluster.voters = [first]
    cluster.start()
    for node_id in (2, 3):
        add_voter(cluster, cluster[node_id])
    first.stop()
    first.wipe().launch()
    eventually(lambda: not first.running(), "the node refuses to start")
    assert not (first.data_dir / "meta.properties").exists(), "the node has formatted its directory"


# The brokers of Apache Kafka lose the quorum here, because they only search for its leader at their
# bootstrap addresses.
@pytest.mark.ottla
def test_replaced_controllers(ctx):
    """All controllers are replaced while the brokers only know the old ones."""
    cluster = ProductionCluster(ctx, 2, 1, is_dynamic=True)
    cluster.create("t", [1, 2])
    before = cluster.state("t")
    for old_id in (101, 102):
        new = cluster.add(CONTROLLER, old_id + 1)
        new.overrides["controller.quorum.bootstrap.servers"] = cluster[old_id].controller
        add_voter(cluster, new.format().start())
        remove_voter(cluster, old_id)
        eventually(lambda: cluster.active_controller() is new, "the new controller is active", 30)
        cluster[old_id].stop()
        expect_working(cluster, [2, 1])
    assert cluster.state("t") == before, "state of the partition"
    # A broker finds the controllers in its copy of the metadata log.
    cluster.roll([cluster[103], cluster[1]])


@pytest.mark.ci
def test_new_disk(ctx):
    """A controller gets a new disk and becomes a voter again."""
    cluster = ProductionCluster(ctx, 1, 3, is_dynamic=True)
    cluster.create("t", [1])
    node = cluster.active_controller()
    node.kill9()
    node.wipe().format().start()
    remove_voter(cluster, node.id)
    add_voter(cluster, node)
    next(voter for voter in cluster.voters if voter is not node).kill9()
    expect_working(cluster, [1])
    cluster.write("t", "v")


def test_renamed_voter(ctx):
    """A dynamic voter returns with another host name."""
    cluster = ProductionCluster(ctx, 1, 3, is_dynamic=True)
    for node in cluster.voters:
        node.stop()
        node.name = "new-" + node.name
        node.start()
        expect_working(cluster, [1])
        topics = [{"TopicName": METADATA, "Partitions": [{"PartitionIndex": 0}]}]
        eventually(
            lambda: node.name in str(cluster.any.call("DescribeQuorum", Topics=topics)["Nodes"]),
            "the quorum has the new name",
        )


def test_outage(ctx):
    """Brokers serve records and transactions during an outage of all controllers, and keep their
    partitions afterwards.
    """
    cluster = ProductionCluster(ctx, 3)
    cluster.create("t", [1, 2])
    producer, before = TransactionalProducer(cluster), cluster.state("t")
    cluster.commit("g", "t", 0)
    cluster[101].kill9()
    time.sleep(2 * SESSION_TIMEOUT_S)
    producer.write("t", "v")
    producer.send_offset("g", "t", 1)
    producer.end(commit=True)
    cluster.expect_values("t", ["v"])
    cluster[101].start()
    expect_working(cluster, [3, 1])
    assert cluster.state("t") == before, "state of the partition"


def test_paused_controller(ctx):
    """A controller that was paused for longer than the session timeout elects no new leaders
    uncleanly.
    """
    cluster = ProductionCluster(ctx, 3)
    cluster.create("t", [1, 2], min_insync_replicas=2)
    cluster.write("t", "before")
    cluster[101].pause()
    time.sleep(2 * SESSION_TIMEOUT_S)
    cluster.write("t", "during")
    cluster[101].resume()
    cluster.wait_for_brokers([1, 2, 3])
    expect_working(cluster, [3, 1])
    cluster.wait_for("t", isr=[1, 2])
    cluster.expect_values("t", ["before", "during"])


def test_snapshot(ctx):
    """A running broker that has missed part of the metadata log applies the deletions in the
    snapshot.
    """
    cluster = ProductionCluster(
        ctx, 2, is_proxied=True, settings={**SHORT_METADATA_LOG, "request.timeout.ms": 8000}
    )
    broker = cluster[2]
    for topic in ("deleted", "recreated", "moved", "limited"):
        cluster.create(topic, [1, 2], max_message_bytes=200)
        cluster.write(topic, "old")
    acl = {
        "ResourceType": 2,
        "ResourceName": "limited",
        "Principal": "User:alice",
        "Host": "*",
        "Operation": 2,
        "PermissionType": 3,
    }
    succeeded(
        cluster.any.call("CreateAcls", Creations=[{**acl, "ResourcePatternType": 3}])["Results"][0]
    )
    cluster.alter(None, message_max_bytes=200)

    def error_for_alice():
        return broker.call("Metadata", user="alice", Topics=[{"Name": "limited"}])["Topics"][0][
            "ErrorCode"
        ]

    assert error_for_alice() == 0, "error code with the ACL"
    (link,) = cluster.links(2, 101)
    link.drop()
    cluster.wait_for_brokers([1])
    for topic in ("deleted", "recreated"):
        cluster.delete(topic)
    cluster.create("recreated", [1, 2])
    cluster.write("recreated", "new")
    cluster.move("moved", [1])
    cluster.alter("limited", max_message_bytes=None)
    cluster.alter(None, message_max_bytes=None)
    succeeded(
        cluster.any.call(
            "DeleteAcls",
            Filters=[
                {
                    "ResourceTypeFilter": 1,
                    "PatternTypeFilter": 1,
                    "Operation": 1,
                    "PermissionType": 1,
                }
            ],
        )["FilterResults"][0]
    )
    missed = cluster.quorum()["HighWatermark"]
    eventually(
        lambda: (
            cluster.wait_for_metadata() or int(cluster[101].segments(METADATA)[0].stem) > missed
        ),
        "the controller deletes the segments",
        60,
        1,
    )
    link.heal()
    for topic in ("recreated", "limited"):
        cluster.move(topic, [2, 1])
    cluster.write("limited", "x" * 1000)
    cluster.expect_values("recreated", ["new"])
    assert error_for_alice() == 29, "error code without the ACL"
    # Apache Kafka keeps the directory of the moved replica.
    for topic in ("deleted",) if ctx.peer else ("deleted", "moved"):
        assert broker.replica_dir(topic) is None, f"directory of {topic}"


# In Apache Kafka 4.4, the second process assigns the replicas to its own directory, which takes
# them offline.
@pytest.mark.ottla
def test_duplicate_id(ctx):
    """A second process with the id of a running broker does not disturb it."""
    cluster = ProductionCluster(ctx, 2)
    cluster.create("t", [1, 2])
    cluster.write("t", "before")
    before, original = cluster.state("t"), cluster[1]
    twin = cluster.add(BROKER, 1)
    twin.format().launch()
    cluster.nodes[1] = original
    stays(
        lambda: cluster.state("t") == before,
        "the leader and the ISR are unchanged",
        SESSION_TIMEOUT_S + 2,
    )
    twin.kill9()
    cluster.write("t", "after")
    stays(lambda: cluster.state("t") == before, "the leader and the ISR are unchanged", 2)
    cluster.expect_values("t", ["before", "after"])


def test_wrong_cluster_id(ctx):
    """A voter that was formatted for another cluster does not disturb the quorum."""
    cluster = ProductionCluster(ctx, 1, 3)
    node = next(voter for voter in cluster.voters if voter is not cluster.active_controller())
    node.stop()
    epoch = cluster.quorum()["LeaderEpoch"]
    node.cluster_id = new_id()
    node.wipe().format().launch()
    stays(lambda: cluster.quorum()["LeaderEpoch"] == epoch, "the quorum keeps its leader", 10)
    expect_working(cluster, [1])
    node.kill9()
    node.cluster_id = cluster.id
    node.wipe().format().start()
    eventually(lambda: node.stored(METADATA), "the voter replicates the log")


@pytest.mark.ci
def test_unregistered(ctx):
    """A running broker that is unregistered by mistake returns with its records after a restart."""
    cluster = ProductionCluster(ctx, 3)
    for topic, replicas in (("t", [2, 1]), ("single", [2])):
        cluster.create(topic, replicas)
        cluster.write(topic, "v")
    succeeded(cluster[1].call("UnregisterBroker", BrokerId=2))
    cluster.wait_for("t", leader=1)
    cluster[2].kill9()
    cluster[2].start()
    cluster.wait_for("t", isr=[1, 2])
    cluster.expect_values("single", ["v"])


def test_separate_roles(ctx):
    """A combined node becomes a broker after the quorum has moved to a dedicated controller."""
    cluster = ProductionCluster(ctx, 1, 0, is_dynamic=True)
    cluster.create("t", [1])
    cluster.write("t", "v")
    controller = cluster.add(CONTROLLER, 101).format().start()
    add_voter(cluster, controller)
    # A removed voter of Apache Kafka looks for the new leader only among its bootstrap servers.
    cluster.voters.append(controller)
    cluster[1].restart()
    remove_voter(cluster, 1)
    eventually(
        lambda: cluster.active_controller() is controller, "the dedicated controller is active", 30
    )
    expect_working(cluster, [1])
    cluster.voters = [controller]
    for role in (BROKER, COMBINED):
        cluster[1].stop()
        cluster[1].role = role
        cluster[1].start()
        cluster.expect_values("t", ["v"])


def test_static_to_dynamic(ctx):
    """A static quorum becomes a dynamic one, and grows."""
    cluster = ProductionCluster(ctx, 1, 2)
    update = [{"Feature": "kraft.version", "MaxVersionLevel": 1, "UpgradeType": 1}]
    eventually(
        lambda: succeeded(cluster.any.call("UpdateFeatures", FeatureUpdates=update)),
        "kraft.version is upgraded",
    )
    cluster.is_dynamic = True
    cluster.roll(cluster.nodes.values())
    add_voter(cluster, cluster.add(CONTROLLER, 103).format().start())
    cluster[101].kill9()
    expect_working(cluster, [1])


def test_metadata_upgrade(ctx):
    """The metadata version is upgraded from 3.6 while it runs, and a disk is added."""
    cluster = ProductionCluster(ctx, 3, start=False)
    cluster.start("--release-version", "3.6-IV2")
    cluster.create("t", [1, 2])
    producer = TransactionalProducer(cluster)
    producer.write("t", "before")
    ctx.tool("kafka-features", "upgrade", "--release-version", "4.3", broker=cluster.any)
    cluster.wait_for_metadata()
    producer.write("t", "after")
    producer.end(commit=True)
    cluster[1].stop()
    cluster[1].log_dirs.append(cluster[1].work_dir / "second")
    cluster[1].format().start()
    cluster.move("t", [1, 3])
    cluster.expect_values("t", ["before", "after"])


def test_cold_restart(ctx):
    """The whole cluster stops with the controllers first, and starts with the brokers first."""
    cluster = ProductionCluster(ctx, 3)
    topics = {"one": [3], "two": [1, 2], "three": [2, 3, 1]}
    for topic, replicas in topics.items():
        cluster.create(topic, replicas, min_insync_replicas=2)
        cluster.write(topic, "v")
    cluster[101].stop()
    for broker in cluster.brokers:
        broker.kill9()
    for broker in cluster.brokers:
        broker.launch()
    time.sleep(5)
    cluster[101].start()
    for topic in topics:
        cluster.write(topic, "w")
        cluster.expect_values(topic, ["v", "w"])


@pytest.mark.ci
def test_producer_ids(ctx):
    """Producer ids are unique across restarts of brokers and failovers of the controller."""
    cluster = ProductionCluster(ctx, 2, 3)
    ids = []
    for _ in range(2):
        for broker in cluster.brokers:
            ids += [
                eventually(
                    lambda: succeeded(broker.call("InitProducerId", TransactionalId=None)),
                    "a producer id",
                    30,
                )["ProducerId"]
                for _ in range(3)
            ]
        controller = cluster.active_controller()
        controller.kill9()
        cluster[1].restart()
        controller.start()
    assert len(set(ids)) == len(ids), f"different ids in {ids}"
