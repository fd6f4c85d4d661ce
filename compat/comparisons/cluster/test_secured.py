"""Secured clusters: a broker of each kind with a controller of either kind, all with TLS and
SASL.
"""

# The functions that loops define are called in the same iteration.
# ruff: noqa: B023

import pytest

from compat.lib.cluster.base import BROKER
from compat.lib.cluster.inter_node import PASSWORD, PLAIN, SCRAM, USER
from compat.lib.cluster.mixed import MixedCluster
from compat.lib.harness import eventually, expect_eq, expect_in
from compat.lib.kdc import Kdc
from compat.lib.provider import CLASSES, MODULE, Provider

pytestmark = pytest.mark.timeout(900)

JAVA, OTTLA, STRANGER = 1, 2, 3
COUNT = 200
SASL_WITHOUT_TLS = {
    "listener.security.protocol.map": (
        "PLAINTEXT:PLAINTEXT,INTERNAL:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT"
    ),
    "inter.broker.listener.name": "INTERNAL",
}


class SecuredCluster(MixedCluster):
    """The default security, with a PKCS12 key store, client certificates at the controllers,
    delegation tokens and expiring sessions.
    """

    def security(self):
        key_store = self.authority.key_store.with_suffix(".p12")
        if not key_store.exists():
            self.ctx.sh(
                "openssl",
                "pkcs12",
                "-export",
                "-name",
                "own",
                "-in",
                self.authority.key_store,
                "-certfile",
                self.authority.trust_store,
                "-out",
                key_store,
                "-passout",
                f"pass:{PASSWORD}",
            )
        return {
            **super().security(),
            "ssl.keystore.type": "PKCS12",
            "ssl.keystore.location": key_store,
            "ssl.keystore.password": PASSWORD,
            "listener.name.controller.ssl.client.auth": "required",
            "delegation.token.secret.key": "known to all nodes",
            # Short sessions, so that clients have to re-authenticate during the check.
            "connections.max.reauth.ms": "4000",
        }

    def client(self, user, password, more=""):
        """Writes the configuration of a client that logs in like a node, and returns its path."""
        settings = {key: value for key, value in self.security().items() if key.startswith("ssl.")}
        login = f'{SCRAM} username="{user}" password="{password}"{more};'
        settings |= {
            "security.protocol": "SASL_SSL",
            "sasl.mechanism": "SCRAM-SHA-512",
            "sasl.jaas.config": login,
        }
        path = self.ctx.work_dir / f"{self.ctx.unique('client')}.properties"
        path.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
        return path


class TokenCluster(MixedCluster):
    """Nodes authenticate each other with OAuth tokens. Controllers get theirs from the provider
    with a client secret, brokers read theirs from a file.
    """

    def __init__(self, ctx, kind="kafka"):
        self.provider = Provider(ctx)
        self.provider.tokens[USER] = lambda: self.provider.token(USER)
        self.file = self.provider.dir / "token"
        self.file.write_text(self.provider.token(USER, 3600))
        super().__init__(ctx, kind=kind)

    def prepare(self, node):
        super().prepare(node)
        node.env["KAFKA_OPTS"] = f"{self.provider.allow('keys', f'token/{USER}')},file:{self.file}"

    def security(self):
        of_listener = {
            "sasl.jaas.config": f"{MODULE} required {self.provider.trust};",
            "sasl.server.callback.handler.class": f"{CLASSES}.OAuthBearerValidatorCallbackHandler",
            "sasl.login.callback.handler.class": f"{CLASSES}.OAuthBearerLoginCallbackHandler",
        }
        return {
            **SASL_WITHOUT_TLS,
            "sasl.enabled.mechanisms": "OAUTHBEARER",
            "sasl.mechanism.inter.broker.protocol": "OAUTHBEARER",
            "sasl.mechanism.controller.protocol": "OAUTHBEARER",
            **{
                f"listener.name.{name}.oauthbearer.{key}": value
                for name in ("internal", "controller")
                for key, value in of_listener.items()
            },
            "sasl.oauthbearer.jwks.endpoint.url": self.provider.url("keys"),
            "sasl.oauthbearer.expected.audience": "kafka",
            "sasl.oauthbearer.expected.issuer": "https://provider",
            "sasl.oauthbearer.token.endpoint.url": self.provider.url(f"token/{USER}"),
            "sasl.oauthbearer.client.credentials.client.id": USER,
            "sasl.oauthbearer.client.credentials.client.secret": PASSWORD,
            "listener.name.internal.oauthbearer.sasl.oauthbearer.token.endpoint.url": (
                f"file:{self.file}"
            ),
        }


class TicketCluster(MixedCluster):
    """Nodes log in with Kerberos tickets."""

    SERVICE = "kafka/localhost"

    def __init__(self, ctx, kind="kafka"):
        self.kdc = Kdc(ctx)
        self.kdc.add(self.SERVICE)
        self.keytab = self.kdc.keytab(self.SERVICE)
        super().__init__(ctx, kind=kind)

    def prepare(self, node):
        super().prepare(node)
        node.env["KAFKA_OPTS"] = self.kdc.java

    def security(self):
        login = self.kdc.login(self.SERVICE, self.keytab)
        return {
            **SASL_WITHOUT_TLS,
            "sasl.enabled.mechanisms": "GSSAPI",
            "sasl.kerberos.service.name": "kafka",
            **{
                f"listener.name.{name}.gssapi.sasl.jaas.config": login
                for name in ("internal", "controller")
            },
        }


def test_secured(ctx):
    """Nodes connect with TLS and SASL, with PLAIN and with SCRAM."""
    cluster = SecuredCluster(ctx)
    exchange(ctx, cluster)
    if not ctx.peer:
        refused(ctx, cluster)


@pytest.mark.ci
def test_under_ottla(ctx):
    """TLS and SASL with an Ottla controller."""
    exchange(ctx, SecuredCluster(ctx, ctx.suite.kind))


def test_tokens(ctx):
    """Nodes connect with OAUTHBEARER tokens."""
    replicate(ctx, TokenCluster(ctx))


def test_tokens_under_ottla(ctx):
    """OAUTHBEARER tokens with an Ottla controller."""
    replicate(ctx, TokenCluster(ctx, ctx.suite.kind))


def test_tickets(ctx):
    """Nodes connect with Kerberos tickets."""
    replicate(ctx, TicketCluster(ctx))


def test_tickets_under_ottla(ctx):
    """Kerberos tickets with an Ottla controller."""
    replicate(ctx, TicketCluster(ctx, ctx.suite.kind))


def exchange(ctx, cluster):
    topic, brokers = replicate(ctx, cluster)
    for maker, other in (brokers, brokers[::-1]):
        by_token(ctx, cluster, topic, maker, other)


def replicate(ctx, cluster):
    """Creates a topic with replicas on a broker of each kind, and writes records that both must
    replicate.
    """
    brokers = [cluster.broker("kafka", JAVA), cluster.broker(ctx.suite.kind, OTTLA)]
    cluster.wait_for_broker_count(2)
    topic = ctx.unique("secured")
    # Each broker leads one partition and follows the other. With `min.insync.replicas=2`, every
    # record needs both.
    created = ctx.tool(
        "kafka-topics",
        "--create",
        "--topic",
        topic,
        "--replica-assignment",
        "1:2,2:1",
        "--config",
        "min.insync.replicas=2",
        broker=brokers[1],
    )
    expect_in(f"Created topic {topic}.", created.out, created)
    sent = []
    for broker in brokers:
        lines = [f"through {broker.id}: {number}" for number in range(COUNT)]
        # Without keys, the producer may leave a partition empty.
        keyed = [f"key-{number}\t{line}" for number, line in enumerate(lines)]
        options = (
            "--property",
            "parse.key=true",
            "--producer-property",
            "acks=all",
            "--producer-property",
            "batch.size=500",
        )
        produced = ctx.produce(topic, keyed, *options, broker=broker)
        expect_eq("ERROR" in produced.all, False, "errors of the producer", produced)
        sent += lines
        expect_eq(
            sorted(ctx.consume(topic, len(sent), "--group", ctx.unique("group"), broker=broker)),
            sorted(sent),
            f"read through {broker.id}",
        )
    for partition in range(2):
        copies = lambda: {
            b"".join(
                file.read_bytes()
                for file in sorted(broker.partition_dir(topic, partition).glob("*.log"))
            )
            for broker in brokers
        }
        eventually(
            lambda: len(found := copies()) == 1 and found != {b""},
            f"both have the same bytes of partition {partition}",
        )
    return topic, brokers


def by_token(ctx, cluster, topic, maker, other):
    """Logs in at one broker with a delegation token that another one has created."""
    tool = lambda name, broker, config, *args, **options: ctx.tool(
        name, "--bootstrap-server", broker.internal, "--command-config", config, *args, **options
    )
    made = tool(
        "kafka-delegation-tokens",
        maker,
        cluster.client(USER, PASSWORD),
        "--create",
        "--max-life-time-period",
        "-1",
    )
    token_id, secret = made.out.strip().splitlines()[-1].split()[:2]
    config = cluster.client(token_id, secret, ' tokenauth="true"')
    eventually(
        lambda: topic in tool("kafka-topics", other, config, "--list", rc=None).out,
        f"{other.kind} accepts a token that was created through {maker.kind}",
    )


def refused(ctx, cluster):
    """A node with a wrong password logs the error with the address of the other node."""
    node = cluster.add(BROKER, STRANGER, kind="ottla")
    node.overrides["listener.name.controller.plain.sasl.jaas.config"] = (
        f'{PLAIN} username="{USER}" password="a guess";'
    )
    node.write_properties()
    node.format()
    node.launch()
    message = "rejected PLAIN authentication (listener CONTROLLER): SASL_AUTHENTICATION_FAILED"
    eventually(lambda: message in node.log_text(), "the authentication failure is logged")
    node.kill9()
