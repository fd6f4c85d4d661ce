"""Registration, start and stop of a node, and the broker settings that affect a cluster."""

import re
import signal
import time
from contextlib import suppress

import pytest

from compat.lib import build
from compat.lib.cluster.base import BROKER
from compat.lib.cluster.inter_node import DOMAIN, PASSWORD, PLAIN, USER
from compat.lib.cluster.production import ProductionCluster
from compat.lib.cluster.requests import (
    BROKER_RESOURCE,
    TOPIC_RESOURCE,
    TransactionalProducer,
    stays,
    succeeded,
)
from compat.lib.harness import CheckFailed, eventually, expect
from compat.lib.text_batches import numbered

CLUSTER_RESOURCE, LITERAL, ALLOW, CREATE, CLUSTER_ACTION = 4, 3, 3, 5, 9


def two_brokers(ctx, settings=None, start=True, **options):
    """Returns a cluster of the combined node 1 and the broker 2."""
    cluster = ProductionCluster(ctx, 1, 0, settings, start=False, **options)
    cluster.add(BROKER, 2)
    if start:
        cluster.start()
    return cluster


def set_config(call, name, key, value, kind=BROKER_RESOURCE):
    """Returns the result for the resource. `call` is Node.call or Node.call_controller."""
    resource = {
        "ResourceType": kind,
        "ResourceName": str(name),
        "Configs": [{"Name": key, "ConfigOperation": 0, "Value": str(value)}],
    }
    return call("IncrementalAlterConfigs", Resources=[resource])["Responses"][0]


def expect_replication(cluster, topic="t"):
    cluster.create(topic, [1, 2], min_insync_replicas=2)
    cluster.write(topic, "v")


def expect_clean_stop(node):
    eventually(lambda: not node.running(), f"node {node.id} stops", 30)
    expect((node.data_dir / ".kafka_cleanshutdown").exists(), "the shutdown is not clean")


def metadata_bytes(node):
    return sum(segment.stat().st_size for segment in node.segments("__cluster_metadata"))


def with_default_signals(ctx):
    """Returns a cluster of one node that inherits no ignored signal, even if the suite runs with
    nohup or in the background.
    """
    cluster = ProductionCluster(ctx, 1, 0, start=False)
    command = cluster[1]._command
    cluster[1]._command = lambda: ["env", "--default-signal", *command()]
    cluster.start()
    cluster.create("t", [1])
    cluster.write("t", "v")
    return cluster


# Registration


@pytest.mark.slow
def test_refused_registration(ctx):
    """A broker with the directory id of its predecessor waits until that broker is unregistered."""
    cluster = ProductionCluster(ctx, 1)
    cluster[1].stop()
    successor = cluster.add(BROKER, 2).format()
    old, new = (node.data_dir / "meta.properties" for node in cluster.brokers)
    new.write_text(re.sub(r"node\.id=1", "node.id=2", old.read_text()))
    successor.launch()
    eventually(lambda: metadata_bytes(successor), "the broker fetches metadata", 40)
    stays(successor.running, "the broker waits", 6)
    succeeded(cluster[101].call_controller("UnregisterBroker", BrokerId=1))
    cluster.wait_for_brokers([2])


@pytest.mark.ottla
def test_stopped_before_registration(ctx):
    """A broker that is stopped while it waits for its registration needs no log recovery."""
    # Apache Kafka has removed its clean-shutdown marker by then.
    cluster = two_brokers(ctx)
    cluster.create("t", [2])
    cluster.write("t", "v")
    old = cluster[2]
    old.stop()
    cluster.add(BROKER, 2).format().start()
    before = metadata_bytes(old)
    old.launch()
    eventually(lambda: metadata_bytes(old) > before, "the broker fetches metadata", 40)
    stays(old.running, "the broker waits", 3)
    old.process.send_signal(signal.SIGTERM)
    expect_clean_stop(old)


@pytest.mark.ci
@pytest.mark.slow
def test_old_volume(ctx):
    """An unregistered broker returns with its old volume after its topics were deleted."""
    cluster = two_brokers(ctx)
    cluster.create("old", [2])
    cluster.write("old", "v")
    cluster[2].stop()
    cluster.delete("old")
    succeeded(cluster[1].call("UnregisterBroker", BrokerId=2))
    cluster[2].start()
    cluster.wait_for_brokers([1, 2])
    expect_replication(cluster)


@pytest.mark.ci
def test_unregistered_while_running(ctx):
    """A broker that is unregistered before it is stopped does not return to the cluster."""
    cluster = two_brokers(ctx)
    succeeded(cluster[1].call("UnregisterBroker", BrokerId=2))
    cluster.wait_for_brokers([1])
    stays(lambda: cluster[1].live_brokers() == [1], "the broker stays unregistered", 3)


@pytest.mark.ci
@pytest.mark.slow
def test_least_privilege(ctx):
    """Brokers that are no super users replicate transactions with ClusterAction and Create."""
    cluster = ProductionCluster(ctx, 2, start=False)
    login = "listener.name.controller.plain.sasl.jaas.config"
    cluster[101].overrides[login] = (
        f'{PLAIN} username="{USER}" password="{PASSWORD}" user_{USER}="{PASSWORD}"'
        ' user_broker="broker";'
    )
    for node in cluster.brokers:
        node.overrides |= {
            login: f'{PLAIN} username="broker" password="broker";',
            "super.users": "User:ANONYMOUS",
        }
    cluster[101].format().start()
    # Brokers create the internal topics with their own permissions.
    acls = [
        {
            "ResourceType": CLUSTER_RESOURCE,
            "ResourceName": "kafka-cluster",
            "ResourcePatternType": LITERAL,
            "Principal": f"User:{user}",
            "Host": "*",
            "Operation": operation,
            "PermissionType": ALLOW,
        }
        for user, operation in (
            ("broker", CREATE),
            (USER, CLUSTER_ACTION),
            ("broker", CLUSTER_ACTION),
        )
    ]
    eventually(
        lambda: all(
            map(succeeded, cluster[101].call_controller("CreateAcls", Creations=acls)["Results"])
        ),
        "the ACLs are created",
    )
    for node in cluster.brokers:
        node.format().launch()
    for node in cluster.brokers:
        cluster.wait_for_brokers([1, 2], node)
    producer = TransactionalProducer(cluster)
    for topic, replicas in (("a", [1, 2]), ("b", [2, 1])):
        cluster.create(topic, replicas, min_insync_replicas=2)
        producer.write(topic, "v")
    producer.send_offset("group", "a", 1)
    producer.end(commit=True)
    for topic in "ab":
        cluster.expect_values(topic, ["v"])
    assert cluster.committed("group", "a") == 1, "committed offset"


# Start


@pytest.mark.slow
def test_slow_catch_up(ctx):
    """A new broker needs longer for the metadata log than
    initial.broker.registration.timeout.ms.
    """
    settings = {
        "metadata.max.idle.interval.ms": 0,
        "broker.heartbeat.interval.ms": 3000,
        "broker.session.timeout.ms": 18000,
    }
    cluster = ProductionCluster(ctx, 1, 0, settings, is_proxied=True)
    cluster.create("t", [1])
    for number in range(200):
        succeeded(
            set_config(cluster[1].call, "t", "retention.bytes", 1000000 + number, TOPIC_RESOURCE)
        )
    node = cluster.add(BROKER, 2)
    # With one batch per Fetch response, the download takes as long as that of a large log.
    node.overrides |= {
        "controller.quorum.fetch.max.bytes": 1,
        "initial.broker.registration.timeout.ms": 15000,
    }
    cluster.update_dns()
    for link in cluster.links(2, 1):
        link.delay_s = 0.05
    node.format().start()


@pytest.mark.ci
@pytest.mark.slow
def test_startup_limit(ctx):
    """A broker without a controller gives up after server.max.startup.time.ms."""
    cluster = ProductionCluster(
        ctx,
        1,
        settings={
            "server.max.startup.time.ms": 3000,
            "initial.broker.registration.timeout.ms": 600000,
        },
        start=False,
    )
    node = cluster[1].format().launch()
    eventually(lambda: not node.running(), "the broker exits", 20)
    assert node.process.returncode == 1, "exit code"


@pytest.mark.ci
def test_unadvertised_listener(ctx):
    """Clients are not directed to a listener that is missing from advertised.listeners."""
    cluster = two_brokers(ctx, start=False)
    advertised = cluster[2].properties()["listeners"].split(",")
    cluster[2].overrides["advertised.listeners"] = ",".join(
        entry for entry in advertised if not entry.startswith("APPS")
    )
    cluster.start()
    assert [
        broker["NodeId"] for broker in cluster[1].call("Metadata", "alice", Topics=[])["Brokers"]
    ] == [1], "brokers"


@pytest.mark.ci
def test_ephemeral_port(ctx):
    """A listener that is advertised with port 0 is reachable at its actual port."""
    cluster = two_brokers(ctx, start=False)
    cluster[1].internal_port = 0
    cluster.start()
    expect_replication(cluster)
    cluster.wait_for("t", isr=[1, 2])


@pytest.mark.ci
@pytest.mark.slow
def test_absolute_names(ctx):
    """Nodes have host names with a trailing dot, and certificates with only a common name."""
    cluster = two_brokers(ctx, start=False)
    authority = cluster.authority
    key, certificate = (
        authority.key_store.with_suffix(".key"),
        authority.key_store.with_suffix(".crt"),
    )
    build.run(
        [
            "openssl",
            "req",
            "-x509",
            "-key",
            key,
            "-subj",
            f"/CN=*.{DOMAIN}",
            "-addext",
            "basicConstraints=CA:false",
            "-CA",
            authority.trust_store,
            "-CAkey",
            authority.trust_store.with_suffix(".key"),
            "-out",
            certificate,
        ]
    )
    authority.key_store.write_text(key.read_text() + certificate.read_text())
    for node in cluster.brokers:
        node.name += "."
    cluster.start()
    expect_replication(cluster)


# Stop


@pytest.mark.ci
@pytest.mark.slow
def test_no_controlled_shutdown(ctx):
    """A broker without controlled shutdown does not wait for a broker that hangs."""
    cluster = two_brokers(
        ctx, {"controlled.shutdown.enable": "false", "broker.session.timeout.ms": 600000}
    )
    expect_replication(cluster)
    cluster[2].pause()
    cluster[1].process.send_signal(signal.SIGTERM)
    expect_clean_stop(cluster[1])


@pytest.mark.slow
def test_repeated_sigterm(ctx):
    """A repeated SIGTERM does not interrupt the controlled shutdown."""
    cluster = two_brokers(ctx, {"broker.session.timeout.ms": 10000})
    expect_replication(cluster)
    # The shutdown waits until broker 2 is fenced.
    cluster[2].pause()
    for _ in range(2):
        cluster[1].process.send_signal(signal.SIGTERM)
        time.sleep(2)
    expect_clean_stop(cluster[1])


@pytest.mark.ci
def test_sighup(ctx):
    """SIGHUP stops a node cleanly."""
    node = with_default_signals(ctx)[1]
    node.process.send_signal(signal.SIGHUP)
    expect_clean_stop(node)


@pytest.mark.ci
def test_sigquit(ctx):
    """A node continues after SIGQUIT, with which operators request a thread dump."""
    cluster = with_default_signals(ctx)
    cluster[1].process.send_signal(signal.SIGQUIT)
    stays(cluster[1].running, "the node runs", 1)
    cluster.expect_values("t", ["v"])


# Dynamic settings


@pytest.mark.ci
def test_thread_counts(ctx):
    """A cluster-wide thread count is compared with that of the broker, not of the controller."""
    cluster = ProductionCluster(ctx, 1, start=False)
    cluster[1].overrides["num.replica.fetchers"] = 4
    cluster.start()
    cluster.alter(None, num_replica_fetchers=8)
    assert set_config(cluster[1].call, "", "num.replica.fetchers", 17)["ErrorCode"], (
        "the broker accepted more than twice its threads"
    )


@pytest.mark.ci
@pytest.mark.slow
def test_no_connections(ctx):
    """A broker ignores a max.connections of 0 that was sent to the controller directly."""
    cluster = ProductionCluster(ctx, 1)
    cluster.create("t", [1])
    cluster.write("t", "v")
    # The controller may refuse or store it.
    set_config(cluster[101].call_controller, 1, "max.connections", 0)
    stays(
        lambda: cluster[1].call("Metadata", wait_s=10, Topics=[]),
        "the broker accepts connections",
        3,
    )


@pytest.mark.ci
@pytest.mark.ottla
def test_invalid_default(ctx):
    """The controller does not replace a default of the cluster with an invalid value."""
    cluster = ProductionCluster(ctx, 1)
    for key, value in (("min.insync.replicas", 0), ("log.retention.ms", "7d")):
        assert set_config(cluster[101].call_controller, "", key, value)["ErrorCode"], (
            f"the controller accepted {key}={value}"
        )


@pytest.mark.ci
def test_cordoning_at_controller(ctx):
    """The controller uncordons directories of a stopped broker, but cordons none (KIP-1066)."""
    cluster = ProductionCluster(ctx, 1, log_dirs=3)
    first, second, third = cluster[1].log_dirs
    cluster.alter(1, cordoned_log_dirs=f"{first},{second}")
    cluster[1].stop()
    for value in (f"{first},{third}", "/misspelled", "*"):
        assert set_config(cluster[101].call_controller, 1, "cordoned.log.dirs", value)[
            "ErrorCode"
        ], f"the controller accepted {value}"
    for value in (second, ""):
        succeeded(set_config(cluster[101].call_controller, 1, "cordoned.log.dirs", value))


@pytest.mark.ci
@pytest.mark.slow
def test_dynamic_users(ctx):
    """A SASL listener keeps the users of the file if a dynamic login module is stored."""
    cluster = ProductionCluster(ctx, 1, 0, {"metadata.log.max.snapshot.interval.ms": 1000})
    node = cluster[1]
    succeeded(
        set_config(
            node.call,
            1,
            "listener.name.apps.plain.sasl.jaas.config",
            f'{PLAIN} user_alice="alice" user_carol="carol";',
        )
    )

    def is_in_snapshot():
        cluster.wait_for_metadata()
        return any(
            b"user_carol" in path.read_bytes()
            for path in node.replica_dir("__cluster_metadata").glob("*.checkpoint")
        )

    # Apache Kafka reads dynamic settings from the latest snapshot before it opens its listeners.
    eventually(is_in_snapshot, "a snapshot has the setting")
    node.restart()
    node.call("Metadata", "bob", Topics=[])
    with suppress(CheckFailed):
        node.call("Metadata", "carol", Topics=[])
        raise AssertionError("the dynamic user can log in")


@pytest.mark.slow
def test_controller_election_settings(ctx):
    """Unclean elections can be enabled for the id of the controller, but min.insync.replicas cannot
    be set for it.
    """
    cluster = ProductionCluster(ctx, 2)
    assert set_config(cluster[101].call_controller, 101, "min.insync.replicas", 2)["ErrorCode"], (
        "the controller accepted min.insync.replicas"
    )
    succeeded(
        set_config(cluster[101].call_controller, 101, "unclean.leader.election.enable", "true")
    )
    cluster.create("t", [1, 2])
    cluster.write("t", "v")
    cluster[2].pause()
    cluster.wait_for_brokers([1])
    cluster.wait_for("t", isr=[1])
    cluster[1].stop()
    cluster[2].resume()
    cluster.wait_for("t", leader=2)
    cluster.expect_values("t", ["v"])


@pytest.mark.slow
def test_minimal_fetches(ctx):
    """Followers replicate without fetch sessions and with minimal fetch sizes while
    num.replica.fetchers changes.
    """
    cluster = two_brokers(
        ctx,
        {
            "max.incremental.fetch.session.cache.slots": 0,
            "replica.fetch.max.bytes": 1,
            "replica.fetch.response.max.bytes": 1,
        },
    )
    cluster.create("t", *[[1, 2]] * 4, min_insync_replicas=2)
    values = numbered(4)
    for value, fetchers in zip(values, (2, 4, 2, 1), strict=False):
        cluster.alter(None, num_replica_fetchers=fetchers)
        for partition in range(4):
            cluster.write("t", value, partition=partition)
    for partition in range(4):
        assert cluster[2].stored("t", partition) == values, "records of the follower"
