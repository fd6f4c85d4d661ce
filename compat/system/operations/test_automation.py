"""Settings, certificates, names and signals as Kubernetes operators and other automation use
them.
"""

import shutil
import signal
import socket
import time

import pytest

from compat.lib import build
from compat.lib.cluster.base import BROKER
from compat.lib.cluster.inter_node import DOMAIN, Authority
from compat.lib.cluster.production import ProductionCluster
from compat.lib.cluster.requests import (
    BROKER_RESOURCE,
    TOPIC_RESOURCE,
    TransactionalProducer,
    stays,
    succeeded,
)
from compat.lib.harness import eventually, expect_eq
from compat.lib.text_batches import numbered

LOGGER_RESOURCE = 8
SET, DELETE, APPEND, SUBTRACT = range(4)
LISTENER_NOT_FOUND = 72
PROVIDERS = {
    "config.providers": "dir,env",
    "config.providers.dir.class": "org.apache.kafka.common.config.provider.DirectoryConfigProvider",
    "config.providers.env.class": "org.apache.kafka.common.config.provider.EnvVarConfigProvider",
}


def alter(call, kind, name, configs, operation=SET):
    """Returns the result for the resource. `call` is Node.call or Node.call_controller."""
    changes = [
        {
            "Name": key,
            "ConfigOperation": operation,
            "Value": None if operation == DELETE else str(value),
        }
        for key, value in configs.items()
    ]
    return call(
        "IncrementalAlterConfigs",
        Resources=[{"ResourceType": kind, "ResourceName": str(name), "Configs": changes}],
    )["Responses"][0]


def wait_for_value(call, kind, name, key, value):
    def has_value():
        result = succeeded(
            call(
                "DescribeConfigs",
                Resources=[
                    {"ResourceType": kind, "ResourceName": str(name), "ConfigurationKeys": None}
                ],
            )["Results"][0]
        )
        expect_eq(
            {config["Name"]: config["Value"] for config in result["Configs"]}.get(key), value, key
        )
        return True

    eventually(has_value, f"{name} describes {key}")


def openssl(*arguments):
    build.run(["openssl", *arguments])


def issue(authority, subject, names):
    """Replaces the key store of the authority. Returns the paths of the key and of the
    certificate.
    """
    key, certificate = (
        authority.key_store.with_suffix(".key"),
        authority.key_store.with_suffix(".crt"),
    )
    openssl(
        "req",
        "-x509",
        "-key",
        key,
        "-subj",
        subject,
        "-addext",
        f"subjectAltName={names}",
        "-addext",
        "basicConstraints=CA:false",
        "-CA",
        authority.trust_store,
        "-CAkey",
        authority.trust_store.with_suffix(".key"),
        "-out",
        certificate,
    )
    authority.key_store.write_text(key.read_text() + certificate.read_text())
    return key, certificate


def expect_replication(cluster, topic="new"):
    cluster.create(topic, [1, 2], min_insync_replicas=2)
    cluster.write(topic, "v")


@pytest.mark.ci
def test_controller_settings(ctx):
    """Settings and log levels of a dedicated controller are changed through its listener
    (KIP-919).
    """
    cluster = ProductionCluster(ctx, 1)
    call = cluster[101].call_controller
    succeeded(alter(call, LOGGER_RESOURCE, 101, {"root": "WARN"}))
    wait_for_value(call, LOGGER_RESOURCE, 101, "root", "WARN")
    succeeded(alter(call, BROKER_RESOURCE, 101, {"max.connections.per.ip": 500}))
    wait_for_value(call, BROKER_RESOURCE, 101, "max.connections.per.ip", "500")


@pytest.mark.ci
def test_invalid_settings(ctx):
    """A broker ignores invalid dynamic settings that were sent to the controller directly."""
    cluster = ProductionCluster(ctx, 1)
    cluster.create("t", [1])
    cluster.write("t", "v")
    # The controller may refuse or store them.
    for configs in ({"log.retention.ms": 0}, {"max.connections.per.ip": 0}):
        alter(cluster[101].call_controller, BROKER_RESOURCE, 1, configs)
        stays(
            lambda: cluster[1].read("t") == (["v"], 0),
            f"the broker serves the record after {configs}",
            2,
        )


@pytest.mark.slow
def test_dynamic_provider(ctx):
    """A dynamic key store refers to its secrets through a config provider (KIP-421)."""
    cluster = ProductionCluster(ctx, 2, settings=PROVIDERS)
    key, certificate = issue(cluster.authority, "/CN=node", f"DNS:*.{DOMAIN},DNS:localhost")
    prefix = "listener.name.internal.ssl.keystore"
    encrypted = ctx.work_dir / "encrypted.p12"
    openssl(
        "pkcs12",
        "-export",
        "-inkey",
        key,
        "-in",
        certificate,
        "-passout",
        "pass:store-secret",
        "-name",
        "kafka",
        "-out",
        encrypted,
    )
    (ctx.work_dir / "password").write_text("store-secret")
    configs = {
        f"{prefix}.type": "PKCS12",
        f"{prefix}.location": encrypted,
        f"{prefix}.password": f"${{dir:{ctx.work_dir}:password}}",
    }
    succeeded(alter(cluster[1].call, BROKER_RESOURCE, 1, {**PROVIDERS, **configs}))
    wait_for_value(cluster[1].call, BROKER_RESOURCE, 1, f"{prefix}.type", "PKCS12")
    expect_replication(cluster)
    cluster.create("followed", [2, 1], min_insync_replicas=2)
    cluster.write("followed", "v")


@pytest.mark.ci
@pytest.mark.slow
def test_generated_settings(ctx):
    """Nodes use client certificates, mapping rules, config providers and listener names with
    ports.
    """
    cluster = ProductionCluster(ctx, 2, start=False)
    key, certificate = issue(cluster.authority, "/O=example, inc/CN=My-Cluster", f"DNS:*.{DOMAIN}")
    names = {"INTERNAL": "REPLICATION-9091", "CONTROLLER": "CONTROLPLANE-9090"}
    cluster.settings = {
        key: value
        for key, value in cluster.settings.items()
        if not key.startswith(("ssl.", "listener.name.internal", "listener.name.controller"))
    }
    cluster.settings |= {
        **PROVIDERS,
        "controller.listener.names": names["CONTROLLER"],
        "inter.broker.listener.name": names["INTERNAL"],
        "listener.security.protocol.map": (
            "PLAINTEXT:PLAINTEXT,APPS:SASL_PLAINTEXT,"
            + ",".join(f"{name}:SSL" for name in names.values())
        ),
        "super.users": "User:CN=My-Cluster,O=example\\\\, inc;User:my-cluster;User:ANONYMOUS",
        "broker.rack": "${env:ZONE}",
        "listener.name.replication-9091.ssl.principal.mapping.rules": (
            "RULE:^CN=(.*?),O=.*$/$1/L,DEFAULT"
        ),
    }
    files = {
        "keystore.key": key,
        "keystore.certificate.chain": certificate,
        "truststore.certificates": cluster.authority.trust_store,
    }
    stores = {
        "keystore.type": "PEM",
        "truststore.type": "PEM",
        "client.auth": "required",
        **{name: f"${{dir:{path.parent}:{path.name}}}" for name, path in files.items()},
    }
    cluster.settings |= {
        f"listener.name.{name.lower()}.ssl.{setting}": value
        for name in names.values()
        for setting, value in stores.items()
    }
    for node in cluster.nodes.values():
        node.env["ZONE"] = f"zone-{node.id}"
        node.overrides["listeners"] = (
            node.properties()["listeners"]
            .replace("INTERNAL", names["INTERNAL"])
            .replace("CONTROLLER", names["CONTROLLER"])
        )
    cluster.start()
    expect_replication(cluster)
    producer = TransactionalProducer(cluster)
    producer.write("new", "committed")
    producer.end(commit=True)
    cluster.expect_values("new", ["v", "committed"])
    assert sorted(
        broker["Rack"] for broker in cluster.any.call("Metadata", Topics=[])["Brokers"]
    ) == ["zone-1", "zone-2"], "racks"


@pytest.mark.ci
@pytest.mark.slow
def test_wildcard_with_ipv6(ctx):
    """Listeners on 0.0.0.0 are reachable if the host names only have IPv6 addresses."""
    cluster = ProductionCluster(ctx, 2, is_advertised=True, start=False)
    for node in cluster.nodes.values():
        node.overrides["listeners"] = node.properties()["listeners"].replace(
            node.address, "0.0.0.0"
        )
        node.address = "::1"
    cluster.start()
    expect_replication(cluster)


@pytest.mark.ci
@pytest.mark.slow
def test_ipv6_literals(ctx):
    """Dynamic voters and brokers advertise IPv6 addresses, which their certificates contain."""
    cluster = ProductionCluster(ctx, 2, is_dynamic=True, is_advertised=True, start=False)
    issue(cluster.authority, "/CN=node", "IP:::1")
    for node in cluster.nodes.values():
        node.name, node.address = "[0:0:0:0:0:0:0:1]", "[::]"
    cluster.start()
    expect_replication(cluster)
    cluster[101].stop()
    cluster[101].launch()
    eventually(
        lambda: cluster.quorum()["LeaderEpoch"] > 1, "the controller is the leader again", 30
    )
    expect_replication(cluster, "later")


@pytest.mark.slow
def test_replaced_stores(ctx):
    """Running nodes stay connected after their store files were replaced with those of another
    authority.
    """
    cluster = ProductionCluster(ctx, 2, is_proxied=True)
    expect_replication(cluster, "t")
    new = Authority(ctx.work_dir, "new")
    shutil.copy(new.key_store, cluster.authority.key_store)
    shutil.copy(new.trust_store, cluster.authority.trust_store)
    # Ottla checks the files of its listeners every 10 s.
    for topic, wait_s in (("at-once", 0), ("later", 11)):
        time.sleep(wait_s)
        for link in cluster.links():
            link.reset()
        cluster.write("t", topic)
        eventually(lambda: cluster.quorum(), "the controller is reachable")
        expect_replication(cluster, topic)


@pytest.mark.slow
def test_renewed_authority(ctx):
    """An expired authority is renewed with its key, and then replaced by one with the same name."""
    cluster = ProductionCluster(ctx, 2, start=False)
    old, expired = cluster.authority, ctx.work_dir / "expired.pem"
    openssl(
        "x509",
        "-in",
        old.trust_store,
        "-signkey",
        old.trust_store.with_suffix(".key"),
        "-days",
        "-1",
        "-out",
        expired,
    )
    old.key_store.write_text(old.key_store.read_text() + expired.read_text())
    (ctx.work_dir / "next").mkdir()
    new = Authority(ctx.work_dir / "next", old.key_store.stem)
    old.trust_store.write_text(
        expired.read_text() + old.trust_store.read_text() + new.trust_store.read_text()
    )
    cluster.start()
    expect_replication(cluster)
    cluster.roll([cluster[1]], {"ssl.keystore.location": new.key_store})
    cluster.move("new", [1, 2])
    cluster.write("new", "replaced")


@pytest.mark.ci
def test_added_listener(ctx):
    """Replicas on brokers that do not have a new listener yet are offline for its clients."""
    cluster = ProductionCluster(ctx, 2, start=False)
    cluster[2].overrides["listeners"] = ",".join(
        entry
        for entry in cluster[2].properties()["listeners"].split(",")
        if not entry.startswith("APPS")
    )
    cluster.settings["super.users"] += ";User:alice"
    cluster.start()
    cluster.create("t", [1, 2], [2, 1])
    response = cluster[1].call("Metadata", "alice", Topics=[{"Name": "t"}])
    assert [broker["NodeId"] for broker in response["Brokers"]] == [1], "brokers"
    partitions = sorted(
        (p["PartitionIndex"], p["ErrorCode"], p["LeaderId"], p["OfflineReplicas"])
        for p in response["Topics"][0]["Partitions"]
    )
    assert partitions == [
        (0, 0, 1, [2]),
        (1, LISTENER_NOT_FOUND, -1, [2]),
    ], "index, error code, leader and offline replicas"


@pytest.mark.slow
def test_late_names(ctx):
    """A new cluster forms if the names of its nodes are published only after their start."""
    cluster = ProductionCluster(ctx, 2, 0, is_advertised=True, start=False)
    publish, cluster.update_dns = cluster.update_dns, lambda: None
    for node in cluster.brokers:
        node.hosts_path.write_text(f"127.0.0.1 localhost\n{node.address} pod-{node.id}\n")
        node.format().launch()

    def listens(node):
        with socket.socket() as probe:
            return probe.connect_ex((node.address, node.controller_port)) == 0

    eventually(lambda: all(map(listens, cluster.brokers)), "the controller listeners are open", 40)
    stays(lambda: all(node.running() for node in cluster.brokers), "the nodes wait", 5)
    publish()
    for node in cluster.brokers:
        cluster.wait_for_brokers([1, 2], node)
    expect_replication(cluster)


@pytest.mark.slow
def test_long_session(ctx):
    """The replacement of an unreachable broker waits for the end of a long session."""
    cluster = ProductionCluster(ctx, 2, settings={"broker.session.timeout.ms": 20000})
    expect_replication(cluster)
    cluster[2].pause()
    replacement = cluster.add(BROKER, 2)
    replacement.format().start()
    eventually(lambda: replacement.stored("new") == ["v"], "the replacement has the record")


@pytest.mark.ci
@pytest.mark.slow
def test_uncontrolled_shutdown(ctx):
    """A broker without controlled shutdown stops cleanly within the grace period while the
    controller hangs.
    """
    cluster = ProductionCluster(ctx, 1, settings={"controlled.shutdown.enable": "false"})
    cluster.create("t", [1])
    cluster.write("t", "v")
    cluster[101].pause()
    cluster[1].process.send_signal(signal.SIGTERM)
    eventually(lambda: not cluster[1].running(), "the broker stops", 30, patience=1)
    assert (cluster[1].data_dir / ".kafka_cleanshutdown").exists(), "the shutdown is clean"


@pytest.mark.slow
def test_interrupted_start(ctx):
    """A broker that is stopped while it waits for the quorum remains an eligible leader."""
    cluster = ProductionCluster(ctx, 2)
    expect_replication(cluster, "t")
    cluster[2].stop()
    cluster.wait_for("t", isr=[1], elr=[2])
    cluster[1].kill9()
    cluster[101].stop()
    cluster[2].launch()
    stays(cluster[2].running, "the broker waits", 8)
    cluster[2].process.send_signal(signal.SIGTERM)
    time.sleep(3)
    cluster[2].kill9()
    cluster[101].start()
    cluster[2].start()
    cluster.wait_for("t", leader=2)
    assert cluster[2].stored("t") == ["v"], "records"


@pytest.mark.slow
def test_short_grace_period(ctx):
    """A broker that is killed during its controlled shutdown leads again after its restart."""
    cluster = ProductionCluster(ctx, 3)
    expect_replication(cluster, "t")
    cluster.create("alone", [1])
    cluster.write("alone", "v")
    # The shutdown waits until broker 3 knows the new leaders, or is fenced.
    cluster[3].pause()
    cluster[1].process.send_signal(signal.SIGTERM)
    cluster.wait_for("t", via=cluster[2], leader=2)
    cluster[1].kill9()
    cluster[1].start()
    cluster[3].resume()
    cluster.move("t", [1, 2])
    for topic in ("t", "alone"):
        cluster.write(topic, "w")
        cluster.expect_values(topic, ["v", "w"])


@pytest.mark.slow
def test_rebalancer_throttles(ctx):
    """A rebalancer appends throttles, reads them back, and removes them during a reassignment."""
    cluster = ProductionCluster(ctx, 2, settings={"replica.fetch.max.bytes": 50000})
    cluster.create("t", [1])
    values = [value.ljust(50000) for value in numbered(40)]
    cluster.write("t", *values)
    rates = {f"{side}.replication.throttled.rate": 1000 for side in ("leader", "follower")}
    replicas = {
        "leader.replication.throttled.replicas": "0:1",
        "follower.replication.throttled.replicas": "0:2",
    }
    succeeded(alter(cluster[1].call, TOPIC_RESOURCE, "t", replicas, APPEND))
    for node in cluster.brokers:
        succeeded(alter(node.call, BROKER_RESOURCE, node.id, rates))
        for key in rates:
            wait_for_value(node.call, BROKER_RESOURCE, node.id, key, "1000")
    cluster.reassign("t", [1, 2])
    stays(lambda: cluster.state("t").isr == [1], "the new replica is throttled", 4)
    succeeded(alter(cluster[1].call, TOPIC_RESOURCE, "t", replicas, SUBTRACT))
    for key in replicas:
        wait_for_value(cluster[1].call, TOPIC_RESOURCE, "t", key, "")
    cluster.wait_for("t", isr=[1, 2])
    assert cluster[2].stored("t") == values, "records of the new replica"
