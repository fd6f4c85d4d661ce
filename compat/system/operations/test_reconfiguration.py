"""Changes of settings, credentials and listeners in a running cluster."""

import os
import signal
import subprocess
from contextlib import ExitStack, closing

import pytest

from compat.lib import text_batches
from compat.lib.cluster.base import BROKER
from compat.lib.cluster.inter_node import SCRAM
from compat.lib.cluster.production import ProductionCluster
from compat.lib.cluster.requests import (
    NOT_ENOUGH_REPLICAS,
    TOPIC_RESOURCE,
    TransactionalProducer,
    stays,
    succeeded,
)
from compat.lib.harness import eventually, expect_eq
from compat.lib.paths import KAFKA_HOME
from compat.lib.ports import free_ports
from compat.lib.text_batches import numbered

pytestmark = pytest.mark.slow

TOPIC_AUTHORIZATION_FAILED, ALL, ALLOW, DENY = 29, 2, 3, 2


def create_acl(cluster, user, topic, host="*", permission=ALLOW):
    acl = {
        "ResourceType": 2,
        "ResourceName": topic,
        "ResourcePatternType": 3,
        "Principal": f"User:{user}",
        "Host": host,
        "Operation": ALL,
        "PermissionType": permission,
    }
    succeeded(cluster.any.call("CreateAcls", Creations=[acl])["Results"][0])
    cluster.wait_for_metadata()


def lagging_follower(cluster):
    """Leaves the partition of `t` offline, with a running replica that lacks the record "lost"."""
    cluster.create("t", [1, 2])
    cluster.write("t", "kept")
    cluster[2].stop()
    cluster.write("t", "lost")
    cluster[1].stop()
    cluster[2].start()
    cluster.wait_for("t", leader=-1)


@pytest.mark.ci
def test_min_isr(ctx):
    """A new cluster-wide min.insync.replicas applies to existing topics."""
    cluster = ProductionCluster(ctx, 3)
    cluster.create("t", [1, 2])
    cluster[2].stop()
    cluster.write("t", "before")
    cluster.alter(None, min_insync_replicas=2)
    assert (
        cluster[1].produce("t", text_batches.encode(["refused"]))["ErrorCode"]
        == NOT_ENOUGH_REPLICAS
    ), "error code"
    succeeded(cluster[1].produce("t", text_batches.encode(["uncommitted"]), acks=1))
    assert cluster.offsets("t") == (0, 1), "offsets below the minimum"
    cluster.alter(None, min_insync_replicas=1)
    cluster.write("t", "after")
    cluster.expect_values("t", ["before", "uncommitted", "after"])


def test_unclean_default(ctx):
    """Enabling unclean elections for the whole cluster brings an offline partition back."""
    cluster = ProductionCluster(ctx, 3, settings={"unclean.leader.election.interval.ms": 1000})
    lagging_follower(cluster)
    cluster.alter(None, unclean_leader_election_enable="true")
    cluster.write("t", "new")
    cluster[1].start()
    cluster.move("t", [1, 2])
    cluster.expect_values("t", ["kept", "new"])


def test_unclean_below_start(ctx):
    """After an unclean election, the former leader truncates below its log start offset."""
    cluster = ProductionCluster(ctx, 3)
    cluster.create("t", [1, 2])
    cluster.write("t", "kept")
    cluster[2].stop()
    cluster.write("t", *numbered(5))
    succeeded(
        cluster[1].call(
            "DeleteRecords", Topics=[{"Name": "t", "Partitions": [{"Offset": 4}]}], TimeoutMs=20000
        )["Topics"][0]["Partitions"][0]
    )
    cluster[1].stop()
    cluster[2].start()
    assert cluster.elect("t", is_unclean=True) == 0, "error code of the election"
    cluster.write("t", "new")
    cluster[1].start()
    cluster.wait_for("t", isr=[1, 2])
    cluster.write("t", "newer")
    cluster.move("t", [1, 2])
    cluster.expect_values("t", ["new", "newer"], offset=1)


@pytest.mark.ci
def test_consumer_after_truncation(ctx):
    """A running console consumer skips no records after an unclean election (KIP-320)."""
    cluster = ProductionCluster(ctx, 3)
    cluster.create("t", [1, 2])
    cluster.write("t", "kept")
    cluster[2].stop()
    cluster.write("t", "lost")
    arguments = [
        "--bootstrap-server",
        cluster[3].bootstrap,
        "--topic",
        "t",
        "--partition",
        "0",
        "--offset",
        "earliest",
        "--max-messages",
        "4",
    ]
    tool = (
        [KAFKA_HOME / "bin" / "kafka-console-consumer.sh"]
        if ctx.peer
        else [os.environ["OTTLA_BIN"], "kafka-console-consumer"]
    )
    output = ctx.work_dir / "consumed"
    with (
        open(output, "wb") as file,
        subprocess.Popen([*tool, *arguments], stdout=file, stderr=subprocess.DEVNULL) as consumer,
    ):
        try:
            eventually(
                lambda: "lost" in output.read_text(), "the consumer has read both records", 30
            )
            consumer.send_signal(signal.SIGSTOP)
            cluster[1].stop()
            cluster[2].start()
            expect_eq(cluster.elect("t", is_unclean=True), 0, "error code of the election")
            cluster.write("t", "new", "newer")
            consumer.send_signal(signal.SIGCONT)
            eventually(
                lambda: "newer" in output.read_text(), "the consumer has read the last record", 30
            )
        finally:
            consumer.kill()
    assert output.read_text().split()[-4:] == ["kept", "lost", "new", "newer"], "consumed values"


def test_retention_at_start(ctx):
    """The retention of one broker overrides the cluster's, also during its start."""
    cluster = ProductionCluster(
        ctx, 2, settings={"log.retention.ms": 1000, "log.initial.task.delay.ms": 30000}
    )
    cluster.alter(None, log_retention_ms=2000)
    cluster.alter(1, log_retention_ms=-1)
    cluster.create("t", [1], [2])
    cluster.create("forever", [2], retention_ms=-1)
    for topic, partition in (("t", 0), ("t", 1), ("forever", 0)):
        cluster.write(topic, "v", partition=partition)
    cluster.roll(cluster.brokers, {"log.initial.task.delay.ms": 8000})
    eventually(lambda: cluster.offsets("t", 1) == (1, 1), "the record expires on broker 2", 30)
    cluster.expect_values("t", ["v"])
    cluster.expect_values("forever", ["v"])


@pytest.mark.ci
def test_connection_limit(ctx):
    """Clients that exhaust max.connections do not keep followers from connecting."""
    cluster = ProductionCluster(ctx, 3, settings={"max.connections": 20})
    cluster.create("t", [1, 2])
    cluster[2].stop()
    cluster.write("t", "v")
    with ExitStack() as stack:
        for _ in range(30):
            stack.enter_context(closing(cluster[1].connect()))
        cluster[2].start()
        cluster.wait_for("t", via=cluster[3], isr=[1, 2])


def test_default_quotas(ctx):
    """Default quotas for clients do not throttle replication or transaction markers."""
    cluster = ProductionCluster(ctx, 3)
    cluster.create("t", [1])
    values = [value.ljust(100000) for value in numbered(30)]
    cluster.write("t", *values)
    limits = [
        {"Key": "consumer_byte_rate", "Value": 100},
        {"Key": "request_percentage", "Value": 0.001},
    ]
    entry = {"Entity": [{"EntityType": "user", "EntityName": "node"}], "Ops": limits}
    succeeded(cluster.any.call("AlterClientQuotas", Entries=[entry])["Entries"][0])
    cluster.wait_for_metadata()
    cluster.move("t", [2, 3])
    cluster.write("t", "replicated")
    assert cluster[3].stored("t") == [*values, "replicated"], "records of the follower"


def test_new_credentials(ctx):
    """The brokers switch to another user, and the old one is deleted."""
    cluster = ProductionCluster(
        ctx, 3, settings={"super.users": "User:node;User:next;User:ANONYMOUS"}
    )
    cluster.create("t", [1, 2], [2, 3], min_insync_replicas=2)
    user = ("kafka-configs", "--alter", "--entity-type", "users", "--entity-name")
    ctx.tool(
        *user, "next", "--add-config", "SCRAM-SHA-512=[password=next-secret]", broker=cluster.any
    )
    cluster.roll(
        cluster.brokers,
        {
            "listener.name.internal.scram-sha-512.sasl.jaas.config": (
                f'{SCRAM} username="next" password="next-secret";'
            )
        },
    )
    ctx.tool(*user, "node", "--delete-config", "SCRAM-SHA-512", broker=cluster.any)
    cluster.roll([cluster[2]])
    for partition in range(2):
        cluster.write("t", "v", partition=partition)


def test_other_listener(ctx):
    """Replication moves to another listener in a rolling restart."""
    cluster = ProductionCluster(ctx, 3)
    cluster.create("t", [1, 2], [2, 3], min_insync_replicas=2)
    producer = TransactionalProducer(cluster)
    producer.write("t", "before")
    cluster.roll(cluster.brokers, {"inter.broker.listener.name": "PLAINTEXT"})
    for broker in cluster.brokers:
        cluster.roll(
            [broker], {"listeners": f"PLAINTEXT://{broker.bootstrap}", "advertised.listeners": None}
        )
    producer.write("t", "after")
    producer.end(commit=True)
    cluster.expect_values("t", ["before", "after"])


def test_other_controller_listener(ctx):
    """The controllers move to another listener in rolling restarts."""
    protocols = (
        "PLAINTEXT:PLAINTEXT,APPS:SASL_PLAINTEXT,INTERNAL:SASL_SSL,CONTROLLER:SASL_SSL,NEXT:SSL"
    )
    cluster = ProductionCluster(
        ctx, 1, 3, is_dynamic=True, settings={"listener.security.protocol.map": protocols}
    )
    ports = dict(zip(cluster.voters, free_ports(3), strict=False))
    for names in ("CONTROLLER,NEXT", "NEXT,CONTROLLER"):
        if names.startswith("NEXT"):
            cluster.settings["controller.quorum.bootstrap.servers"] = ",".join(
                f"{node.name}:{port}" for node, port in ports.items()
            )
        for node, port in ports.items():
            listeners = {
                key: f"CONTROLLER://{host}:{node.controller_port},NEXT://{host}:{port}"
                for key, host in (("listeners", node.address), ("advertised.listeners", node.name))
            }
            node.restart({**listeners, "controller.listener.names": names})
            eventually(lambda: cluster.wait_for_metadata() or True, "the quorum works", 30)
    cluster[1].restart({"controller.listener.names": "NEXT"})
    cluster.create("t", [1])


@pytest.mark.ci
def test_enable_authorizer(ctx):
    """An authorizer is enabled in a rolling restart."""
    cluster = ProductionCluster(ctx, 3, settings={"authorizer.class.name": None})
    cluster.create("t", [1, 2])
    authorizer = {
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
    }
    cluster.roll([cluster[101], *cluster.brokers], authorizer)
    create_acl(cluster, "alice", "t")
    cluster.append("t", text_batches.encode(["v"]), user="alice")
    assert (
        cluster.leader("t").produce("t", text_batches.encode(["v"]), user="bob")["ErrorCode"]
        == TOPIC_AUTHORIZATION_FAILED
    ), "error code"


@pytest.mark.ci
def test_forwarded(ctx):
    """The controller authorizes forwarded requests with the user and the address of the client."""
    cluster = ProductionCluster(ctx, 2)
    create_acl(cluster, "alice", "allowed", host="127.0.0.1")
    create_acl(cluster, "alice", "elsewhere", host="127.0.0.9")
    create_acl(cluster, "bob", "*")
    create_acl(cluster, "bob", "denied", permission=DENY)
    for user, topic, code in (
        ("alice", "allowed", 0),
        ("alice", "elsewhere", 29),
        ("alice", "other", 29),
        ("bob", "denied", 29),
        ("bob", "other", 0),
    ):
        response = cluster[2].call(
            "CreateTopics",
            user=user,
            Topics=[{"Name": topic, "NumPartitions": 1, "ReplicationFactor": 1}],
        )
        assert response["Topics"][0]["ErrorCode"] == code, f"error code for {user} and {topic}"


@pytest.mark.ci
def test_acls_at_start(ctx):
    """A restarted broker applies the ACLs before it accepts clients."""
    cluster = ProductionCluster(ctx, 2, settings={"allow.everyone.if.no.acl.found": "true"})
    cluster.create("t", [1])
    cluster[2].stop()
    create_acl(cluster, "alice", "t")
    cluster[2].launch()
    response = eventually(
        lambda: cluster[2].call("Metadata", user="bob", Topics=[{"Name": "t"}]),
        "the broker responds",
        40,
        interval_s=0.005,
    )
    assert response["Topics"][0]["ErrorCode"] == TOPIC_AUTHORIZATION_FAILED, "error code"


def test_nearest_replica(ctx):
    """A consumer is directed to the follower in its rack, but only while that is in sync
    (KIP-392).
    """
    cluster = ProductionCluster(
        ctx,
        3,
        is_proxied=True,
        start=False,
        settings={
            "replica.selector.class": "org.apache.kafka.common.replica.RackAwareReplicaSelector"
        },
    )
    for broker in cluster.brokers:
        broker.overrides["broker.rack"] = f"rack-{broker.id}"
    cluster.start()
    cluster.create("t", [1, 2])
    cluster.write("t", "v")

    def preferred(rack):
        return succeeded(cluster[1].fetch("t", 0, RackId=rack))["PreferredReadReplica"]

    eventually(lambda: preferred("rack-2") == 2, "the follower is preferred")
    assert preferred("rack-3") == -1, "preferred replica in a rack without one"
    eventually(lambda: cluster[2].read("t") == (["v"], 0), "the follower serves the record")
    cluster.links(2, 1)[0].drop()
    cluster.write("t", "w")
    assert preferred("rack-2") == -1, "preferred replica outside the ISR"


@pytest.mark.ci
def test_too_few_brokers(ctx):
    """The offsets topic is not created with fewer replicas than configured."""
    cluster = ProductionCluster(ctx, 3, settings={"offsets.topic.replication.factor": 4})
    stays(
        lambda: cluster.any.call("FindCoordinator", Key="g")["ErrorCode"],
        "there is no coordinator",
        2,
    )
    cluster.create("t", [1])
    cluster.add(BROKER, 4).format().start()
    cluster.commit("g", "t", 1)
    assert len(cluster.state("__consumer_offsets").replicas) == 4, "replicas"


@pytest.mark.ci
def test_default_policy(ctx):
    """Compaction resumes when log.cleaner.threads and the default cleanup policy change."""
    cluster = ProductionCluster(ctx, 2)
    cluster.create("t", [1, 2], segment_ms=100, min_cleanable_dirty_ratio=0)
    cluster.write("t", ("key", "first"))
    cluster.alter(None, log_cleaner_threads=2, log_cleanup_policy="compact")
    eventually(
        lambda: (
            cluster.write("t", ("key", "later"))
            or not any("first" in broker.stored("t") for broker in cluster.brokers)
        ),
        "both replicas are compacted",
    )


def test_preferred_leader(ctx):
    """Leadership returns to the preferred replica, but not before it is in sync."""
    cluster = ProductionCluster(
        ctx,
        3,
        is_proxied=True,
        settings={
            "auto.leader.rebalance.enable": "true",
            "leader.imbalance.check.interval.seconds": 1,
        },
    )
    cluster.create("t", [1, 2])
    cluster[1].stop()
    cluster.write("t", "v")
    (link,) = cluster.links(1, 2)
    link.drop()
    cluster[1].start()
    stays(lambda: cluster.state("t").leader == 2, "broker 2 is the leader", 4)
    link.heal()
    cluster.wait_for("t", leader=1)
    cluster.expect_values("t", ["v"])


@pytest.mark.ci
def test_min_isr_of_the_controller_overrides_that_of_a_broker(ctx):
    """min.insync.replicas in the file of a broker has no effect under a dedicated controller. Ottla
    logs a warning.
    """
    cluster = ProductionCluster(ctx, 2, start=False)
    cluster[1].overrides["min.insync.replicas"] = "2"
    cluster.start()
    cluster.create("t", [1, 2])
    resource = {
        "ResourceType": TOPIC_RESOURCE,
        "ResourceName": "t",
        "ConfigurationKeys": ["min.insync.replicas"],
    }
    assert (
        cluster[1].call("DescribeConfigs", Resources=[resource])["Results"][0]["Configs"][0][
            "Value"
        ]
        == "1"
    )
    assert ["lowers min.insync.replicas" in node.log_text() for node in cluster.brokers] == [
        cluster[1].kind == "ottla",
        False,
    ]
