"""Connections between nodes: addresses, DNS, proxies, firewalls and certificates."""

import time

import pytest

from compat.lib import text_batches
from compat.lib.cluster.base import BROKER
from compat.lib.cluster.inter_node import DOMAIN, Authority
from compat.lib.cluster.production import SESSION_TIMEOUT_S, ProductionCluster
from compat.lib.cluster.proxy import Link, unresponsive
from compat.lib.cluster.requests import TransactionalProducer, stays, succeeded
from compat.lib.harness import eventually, expect_eq
from compat.lib.ports import free_ports


def test_proxy_restart(ctx):
    """The restart of a proxy causes no unclean election."""
    cluster = ProductionCluster(
        ctx, 2, is_proxied=True, settings={"broker.session.timeout.ms": 20000}
    )
    cluster.create("t", [1, 2], unclean_leader_election_enable="true")
    cluster.write("t", "old")
    (replication,) = cluster.links(2, 1)
    replication.drop()
    cluster.write("t", "new")
    cluster.wait_for("t", isr=[1])
    proxies = cluster.links(target=1)
    for link in proxies:
        link.close()
    cluster.links(1, 101)[0].reset()
    time.sleep(0.3)
    replication.heal()
    for link in proxies:
        link.listen()
    cluster.wait_for("t", isr=[1, 2])
    cluster.expect_values("t", ["old", "new"])


@pytest.mark.slow
def test_stale_dns(ctx):
    """A broker stays active after stale DNS has led it to a standby controller."""
    cluster = ProductionCluster(
        ctx, 2, 2, is_proxied=True, settings={"broker.session.timeout.ms": 9000}
    )
    cluster.create("t", [2])
    epoch, active = cluster.state("t").epoch, cluster.active_controller()
    (standby,) = (voter for voter in cluster.voters if voter is not active)
    (link,) = cluster.links(2, active.id)
    target, link.target = link.target, (standby.address, standby.controller_port)
    link.reset()
    time.sleep(2)
    link.target = target
    # Broker 1 reports the state, because a broker of Apache Kafka keeps fetching the metadata log
    # from the standby.
    stays(
        lambda: cluster.state("t", via=cluster[1]).epoch == epoch,
        "broker 2 leads in the same epoch",
        12,
    )
    cluster.write("t", "v")


@pytest.mark.ci
def test_listener_without_host(ctx):
    """Static voters form a quorum if their controller listener has no host."""
    cluster = ProductionCluster(ctx, 3, 0, is_advertised=True, start=False)
    for node in cluster.brokers:
        settings = node.properties()
        node.overrides["listeners"] = settings["listeners"].replace(
            f"CONTROLLER://{node.address}", "CONTROLLER://"
        )
        node.overrides["advertised.listeners"] = settings["advertised.listeners"].removesuffix(
            f",CONTROLLER://{node.controller}"
        )
    cluster.start()
    cluster.create("t", [1, 2])
    cluster.write("t", "v")


def test_simultaneous_start(ctx):
    """All brokers join new clusters whose nodes start at the same time."""
    # The brokers race with the registration of the active controller.
    for _ in range(1 if ctx.peer else 5):
        for node in ProductionCluster(ctx, 3, 3).nodes.values():
            node.kill9()


def rotate_certificates(ctx):
    """Returns a cluster whose brokers have moved to a new certificate authority with dynamic
    settings.
    """
    cluster = ProductionCluster(ctx, 2, is_proxied=True)
    cluster.create("t", [1, 2], min_insync_replicas=2)
    cluster.write("t", "before")
    new, both = Authority(ctx.work_dir, "new"), ctx.work_dir / "both.pem"
    both.write_text(cluster.authority.trust_store.read_text() + new.trust_store.read_text())
    for store, path in (
        ("truststore", both),
        ("keystore", new.key_store),
        ("truststore", new.trust_store),
    ):
        for broker in cluster.brokers:
            cluster.alter(broker.id, **{f"listener.name.internal.ssl.{store}.location": path})
    cluster.links(2, 1)[0].reset()
    cluster.write("t", "rotated")
    return cluster


@pytest.mark.slow
def test_certificate_rotation(ctx):
    """Brokers connect with the certificates of their dynamic settings (KAFKA-8336)."""
    rotate_certificates(ctx)


# After a restart, Apache Kafka 4.4 connects with the stores in server.properties.
@pytest.mark.ottla
def test_certificate_rotation_and_restart(ctx):
    """Brokers connect with the certificates of their dynamic settings after a restart."""
    cluster = rotate_certificates(ctx)
    cluster.roll(cluster.brokers)
    cluster.write("t", "restarted")


@pytest.mark.slow
def test_large_fetch(ctx):
    """A follower catches up with Fetch responses above 100 MiB."""
    limits = dict.fromkeys(
        ("fetch.max.bytes", "replica.fetch.max.bytes", "replica.fetch.response.max.bytes"),
        200 << 20,
    )
    cluster = ProductionCluster(ctx, 2, settings=limits, start=False)
    cluster[2].heap = "-Xmx700m"
    cluster.start()
    cluster.create("t", [1, 2])
    cluster[2].stop()
    batch = text_batches.encode(["x" * 1_000_000])
    for _ in range(110):
        cluster.append("t", batch)
    cluster[2].start()
    cluster.wait_for("t", isr=[1, 2])


@pytest.mark.slow
def test_several_addresses(ctx):
    """A broker tries the other addresses of a name if the first one does not respond (KIP-302)."""
    cluster = ProductionCluster(ctx, 1, is_dynamic=True)
    (port,) = free_ports(1)
    sockets = unresponsive(("127.0.0.2", port))
    link = Link(("127.0.0.3", port), (cluster[101].address, cluster[101].controller_port))
    cluster.more_hosts = [
        f"{address} controllers.{DOMAIN}" for address in ("127.0.0.2", "127.0.0.3")
    ]
    broker = cluster.add(BROKER, 2)
    broker.overrides["controller.quorum.bootstrap.servers"] = f"controllers.{DOMAIN}:{port}"
    broker.format().start()
    for opened in (link, *sockets):
        opened.close()


@pytest.mark.slow
def test_silent_coordinator(ctx):
    """A leader replaces a silent connection to the transaction coordinator."""
    cluster = ProductionCluster(ctx, 2, is_proxied=True, settings={"request.timeout.ms": 8000})
    producer = TransactionalProducer(cluster)
    coordinator = cluster.leader("__transaction_state")
    leader = cluster[3 - coordinator.id]
    cluster.create("t", [leader.id])
    producer.write("t", "before")
    producer.end(commit=True)
    cluster.expect_values("t", ["before"])
    cluster.links(leader.id, coordinator.id)[0].silence()
    producer.add("t")
    batch = producer.batch("t", "after")
    # The producer closes its connection before the request of the leader times out.
    eventually(
        lambda: succeeded(leader.produce("t", batch, TransactionalId=producer.id, wait_s=3)),
        "the batch is written",
        20,
    )


@pytest.mark.slow
def test_firewall_restart(ctx):
    """The cluster recovers after a firewall has forgotten all connections."""
    cluster = ProductionCluster(
        ctx,
        3,
        3,
        is_proxied=True,
        settings={"request.timeout.ms": 8000, "replica.socket.timeout.ms": 8000},
    )
    cluster.create("t", [1, 2], [2, 3], min_insync_replicas=2)
    producer = TransactionalProducer(cluster)
    producer.write("t", "before")
    for link in cluster.links():
        link.silence()
    producer.end(commit=True)
    eventually(lambda: cluster.create(ctx.unique(), [3]) or True, "a topic is created", 30)
    cluster.wait_for_brokers([1, 2, 3])
    producer.write("t", "after")
    producer.end(commit=True)
    cluster.expect_values("t", ["before", "after"])
    cluster.wait_for("t", 1, isr=[2, 3])


@pytest.mark.slow
def test_new_addresses(ctx):
    """Every node gets a new address in a rolling restart."""
    cluster = ProductionCluster(ctx, 3, 3)
    cluster.create("t", [1, 2], [2, 3], [3, 1])
    producer = TransactionalProducer(cluster)
    for node in cluster.nodes.values():
        producer.write("t", f"before {node.id}")
        node.stop()
        node.address = f"127.0.2.{node.id}"
        cluster.roll([node])
        producer.end(commit=True)
    cluster.expect_values("t", [f"before {node_id}" for node_id in cluster.nodes])


@pytest.mark.slow
def test_swapped_addresses(ctx):
    """Two brokers swap their addresses while DNS still has the old ones."""
    cluster = ProductionCluster(ctx, 3, is_proxied=True)
    cluster.create("t", [1, 3], min_insync_replicas=2)
    cluster.create("single", [1])
    cluster.write("t", "before")
    producer = TransactionalProducer(cluster)
    cluster.move("__transaction_state", [3])
    producer.write("single", "committed")
    (link,) = cluster.links(3, 1)
    target, link.target = link.target, (cluster[2].address, cluster[2].internal_port)
    link.reset()
    producer.end(commit=True)
    succeeded(cluster[1].produce("t", text_batches.encode(["after"]), acks=1))
    cluster.wait_for("t", isr=[1])
    link.target = target
    # Broker 2 accepts the connections, and answers NOT_LEADER_OR_FOLLOWER until they are closed.
    link.reset()
    cluster.wait_for("t", isr=[1, 3])
    cluster.expect_values("single", ["committed"])


@pytest.mark.slow
def test_new_advertised_address(ctx):
    """A broker returns with another host name and port."""
    cluster = ProductionCluster(ctx, 3)
    cluster.create("t", [1, 2], min_insync_replicas=2)
    producer = TransactionalProducer(cluster)
    producer.write("t", "before")
    cluster[1].kill9()
    cluster[1].name, (cluster[1].internal_port,) = f"renamed.{DOMAIN}", free_ports(1)
    cluster[1].start()
    cluster.move("t", [1, 2])
    producer.write("t", "after")
    producer.end(commit=True)
    cluster.expect_values("t", ["before", "after"])


@pytest.mark.slow
def test_isolated_leader(ctx):
    """An isolated leader acknowledges nothing with acks=all, and truncates its log when it
    returns.
    """
    cluster = ProductionCluster(ctx, 3, is_proxied=True)
    cluster.create("t", [1, 2])
    cluster.write("t", "before")
    cut = cluster.links(source=1) + cluster.links(target=1)
    for link in cut:
        link.drop()
    expect_eq(
        cluster[1].produce("t", text_batches.encode(["lost"]), timeout_s=SESSION_TIMEOUT_S + 4)[
            "ErrorCode"
        ]
        != 0,
        True,
        "the write failed",
    )
    cluster.wait_for("t", via=cluster[2], leader=2)
    succeeded(cluster[2].produce("t", text_batches.encode(["after"])))
    for link in cut:
        link.heal()
    cluster.wait_for("t", isr=[1, 2], leader=2)
    assert cluster[1].stored("t") == ["before", "after"], "records of the former leader"


@pytest.mark.slow
def test_idle_connections(ctx):
    """Idle connections and expiring SASL sessions do not disturb the cluster."""
    cluster = ProductionCluster(
        ctx, 3, settings={"connections.max.idle.ms": 3000, "connections.max.reauth.ms": 2500}
    )
    cluster.create("t", [1, 2], min_insync_replicas=2)
    producer, before = TransactionalProducer(cluster), cluster.state("t")
    for value in text_batches.numbered(3):
        producer.write("t", value)
        stays(lambda: cluster.state("t") == before, "the leader and the ISR are unchanged", 4)
        producer.end(commit=True)
        cluster.wait_for_metadata()
    cluster.expect_values("t", text_batches.numbered(3))
