"""SASL/OAUTHBEARER: tokens of a provider with Java's clients and librdkafka, rejected tokens,
expiring tokens, new keys, unsigned tokens.
"""

import pytest

from compat.lib import toolchains
from compat.lib.harness import eventually, expect, expect_in
from compat.lib.jvm import java_command
from compat.lib.paths import KAFKA_HOME
from compat.lib.ports import free_ports
from compat.lib.provider import CLASSES, MODULE, Provider

pytestmark = pytest.mark.timeout(900)

AUTHORIZER = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
INVALID = '{"status":"invalid_token"}'
REFUSED = "org.apache.kafka.common.errors.SaslAuthenticationException: "
OWN = "listener.name.sasl_plaintext.oauthbearer"


class Safe:
    """A broker with two listeners: one without authentication for the administrator, and one with
    OAUTHBEARER. ACLs permit only alice.
    """

    def __init__(self, ctx, login, more=None, java=""):
        self.ctx = ctx
        (port,) = free_ports(1)
        self.bootstrap = f"127.0.0.1:{port}"
        self.broker = ctx.new_broker(start=False)
        self.broker.env["KAFKA_OPTS"] = java
        self.broker.start(
            {
                "listeners": f"PLAINTEXT://{self.broker.bootstrap},SASL_PLAINTEXT://{self.bootstrap},CONTROLLER://{self.broker.controller}",
                "listener.security.protocol.map": (
                    "PLAINTEXT:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT"
                ),
                "authorizer.class.name": AUTHORIZER,
                "super.users": "User:ANONYMOUS;User:alice",
                "sasl.enabled.mechanisms": "OAUTHBEARER",
                # Apache Kafka requires a principal name for its own login, too.
                f"{OWN}.sasl.jaas.config": (
                    f'{MODULE} required unsecuredLoginStringClaim_sub="broker" {login};'
                ),
                **(more or {}),
            }
        )

    def client(self, login, **more):
        """Writes a client configuration, and returns its path."""
        settings = {
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "OAUTHBEARER",
            "sasl.jaas.config": f"{MODULE} required {login};",
            **more,
        }
        path = self.ctx.work_dir / f"{self.ctx.unique('client')}.properties"
        path.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
        return path


class Provided(Safe):
    """Like `Safe`, but clients get their tokens from an OAuth provider."""

    def __init__(self, ctx):
        self.provider = Provider(ctx)
        self.provider.tokens |= {
            name: lambda name=name: self.provider.token(name) for name in ("alice", "bob")
        }
        super().__init__(
            ctx,
            self.provider.trust,
            java=self.provider.allow("keys"),
            more={
                f"{OWN}.sasl.server.callback.handler.class": (
                    f"{CLASSES}.OAuthBearerValidatorCallbackHandler"
                ),
                "sasl.oauthbearer.jwks.endpoint.url": self.provider.url("keys"),
                "sasl.oauthbearer.expected.audience": "kafka,others",
                "sasl.oauthbearer.expected.issuer": "https://provider",
            },
        )

    def tool(self, name, token, *args, rc=0, input=None, **more):
        """Runs a Java tool with the token of this name, in a separate JVM that may contact the
        provider.
        """
        config = self.client(
            self.provider.trust,
            **{
                "sasl.oauthbearer.client.credentials.client.id": token,
                "sasl.oauthbearer.client.credentials.client.secret": "secret",
                "sasl.login.callback.handler.class": f"{CLASSES}.OAuthBearerLoginCallbackHandler",
                "sasl.oauthbearer.token.endpoint.url": self.provider.url(f"token/{token}"),
                **more,
            },
        )
        command = java_command(
            "-Xmx128m",
            self.provider.allow(f"token/{token}"),
            "-cp",
            f"{KAFKA_HOME}/libs/*",
            self.ctx.tools.classes[name],
        )
        return self.ctx.sh(
            *command,
            "--bootstrap-server",
            self.bootstrap,
            "--command-config",
            config,
            *args,
            rc=rc,
            input=input,
        )

    def confluent(self, topic, token, count=20, seconds=0):
        program = toolchains.python("confluent_sasl.py")
        url, trust = (
            self.provider.url(f"token/{token}"),
            {"SSL_CERT_FILE": str(self.provider.certificate)},
        )
        return self.ctx.sh(
            *program,
            self.bootstrap,
            topic,
            "OAUTHBEARER",
            "",
            url,
            count,
            seconds,
            timeout=120,
            env=trust,
        ).out.strip()


@pytest.mark.ci
def test_tokens(ctx):
    """Java's clients and librdkafka have the principal of their tokens."""
    safe = Provided(ctx)
    topic = ctx.unique("by-token")
    safe.tool("kafka-topics", "alice", "--create", "--topic", topic)
    lines = [f"{n}" for n in range(20)]
    safe.tool(
        "kafka-console-producer",
        "alice",
        "--topic",
        topic,
        input="".join(f"{line}\n" for line in lines),
    )
    assert ctx.consume(topic, 20, broker=safe.broker) == lines, "records"
    refused = safe.tool("kafka-topics", "bob", "--create", "--topic", ctx.unique("by-token"), rc=1)
    expect_in("AuthorizationException", refused.all, refused)
    assert safe.confluent(ctx.topic(broker=safe.broker), "alice") == "ok", "librdkafka"


def test_refusals(ctx):
    """All invalid tokens are rejected with the same error."""
    safe = Provided(ctx)
    sign = safe.provider.token
    safe.provider.tokens |= {
        "expired": lambda: sign("alice", -60),
        "for-others": lambda: sign("alice", aud="somebody"),
        "of-others": lambda: sign("alice", iss="https://somebody"),
        "wrong-key": lambda: sign("alice", key="unknown"),
        "without-subject": lambda: sign(None),
        "changed": lambda: sign("bob").replace(".", ".e", 1),
        "rubbish": lambda: "rubbish",
    }
    topic = ctx.topic(broker=safe.broker)
    for name in safe.provider.tokens.keys() - {"alice", "bob"}:
        said = safe.confluent(topic, name)
        assert said.startswith("refused ") and INVALID in said, f"{name}: {said}"
    for name in ("for-others", "wrong-key"):
        refused = safe.tool("kafka-topics", name, "--list", rc=1)
        expect_in(REFUSED + INVALID, refused.all, refused)


def test_renewal(ctx):
    """Clients renew an expiring token and continue."""
    safe = Provided(ctx)
    # Brokers reject a second re-authentication within a second, which librdkafka would attempt with
    # a shorter lifetime.
    safe.provider.lifetime_s = 10
    topic = ctx.topic(broker=safe.broker)
    soon = {"sasl.login.refresh.min.period.seconds": 0, "sasl.login.refresh.buffer.seconds": 0}
    result = safe.tool(
        "kafka-producer-perf-test",
        "alice",
        "--topic",
        topic,
        "--num-records",
        750,
        "--throughput",
        50,
        "--record-size",
        100,
        **soon,
    )
    expect_in("750 records sent", result.out, result)
    expect("WARN" not in result.all and "rror" not in result.all, "no complaints", result)
    assert safe.confluent(ctx.topic(broker=safe.broker), "alice", 50, 12) == "ok", "librdkafka"


def test_new_key(ctx):
    """A new key of the provider is loaded."""
    safe = Provided(ctx)
    topic = ctx.topic(broker=safe.broker)
    assert safe.confluent(topic, "alice") == "ok", "with the first key"
    safe.provider.use_key("second")
    eventually(
        lambda: not safe.confluent(ctx.topic(broker=safe.broker), "alice").startswith("refused"),
        "a token of the second key is taken",
        timeout_s=60,
        interval_s=2,
    )


def test_unsigned(ctx):
    """Without a provider, unsigned tokens with the required scope are accepted."""
    safe = Safe(ctx, 'unsecuredValidatorRequiredScope="write"')
    tool = lambda login, *args, **options: ctx.tool(
        "kafka-topics",
        "--bootstrap-server",
        safe.bootstrap,
        "--command-config",
        safe.client(login),
        *args,
        **options,
    )
    name = 'unsecuredLoginStringClaim_sub="alice"'
    topic = ctx.unique("unsigned")
    tool(
        f'{name} unsecuredLoginListClaim_scope=",read,write" unsecuredLoginExtension_trace="x"',
        "--create",
        "--topic",
        topic,
    )
    refused = tool(name, "--list", rc=1)
    expect_in(REFUSED + '{"status":"insufficient_scope", "scope":"[write]"}', refused.all, refused)
