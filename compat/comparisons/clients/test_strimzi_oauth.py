"""The options of Strimzi's OAuth library: Ottla accepts the same tokens as Apache Kafka with that
library, with the same principals.
"""

import time
from contextlib import closing
from pathlib import Path

import pytest

from compat.lib import build
from compat.lib.cluster.broker import Broker
from compat.lib.harness import eventually, expect_eq
from compat.lib.kafka_codec import Connection, Schemas
from compat.lib.paths import KAFKA_HOME
from compat.lib.ports import free_ports
from compat.lib.provider import MODULE, Provider

pytestmark = [pytest.mark.ottla, pytest.mark.timeout(900)]
LIBRARY, OWN = "io.strimzi.kafka.oauth.server", "listener.name.sasl_plaintext.oauthbearer"
ISSUER = {"valid.issuer.uri": "https://provider"}
OPTIONS = {
    "defaults": ISSUER,
    "claims": {
        **ISSUER,
        "username.claim": "name",
        "username.prefix": "user-",
        "fallback.username.claim": "client",
        "fallback.username.prefix": "service-",
        "check.audience": "true",
        "client.id": "kafka",
        "client.secret": "secret",
    },
    "lenient": {
        "check.issuer": "false",
        "check.access.token.type": "false",
        "username.claim": "name",
    },
}


class Listener:
    """A broker whose ACLs permit only a few principals."""

    def __init__(self, ctx, kind, provider, options):
        self.schemas, self.address = Schemas(KAFKA_HOME / "libs"), f"127.0.0.1:{free_ports(1)[0]}"
        self.broker = broker = ctx.register_broker(Broker(kind, ctx.work_dir / kind, ctx.tools))
        pom = Path(__file__).with_name("strimzi-oauth.pom.xml")
        broker.jars = f"{broker.jars}/*:{build.maven_jars('strimzi-oauth', pom)}"
        options = {
            "jwks.endpoint.uri": provider.url("keys"),
            "ssl.truststore.type": "PEM",
            "ssl.truststore.location": provider.certificate,
            **options,
        }
        text = " ".join(f'oauth.{name}="{value}"' for name, value in options.items())
        # The tool that formats the directory lacks the library.
        broker.format()
        broker.start(
            {
                "listeners": f"PLAINTEXT://{broker.bootstrap},SASL_PLAINTEXT://{self.address},CONTROLLER://{broker.controller}",
                "listener.security.protocol.map": (
                    "PLAINTEXT:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT"
                ),
                "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
                "super.users": "User:ANONYMOUS;User:alice;User:user-bob;User:service-app;User:42",
                "sasl.enabled.mechanisms": "OAUTHBEARER",
                "principal.builder.class": f"{LIBRARY}.OAuthKafkaPrincipalBuilder",
                f"{OWN}.sasl.server.callback.handler.class": (
                    f"{LIBRARY}.JaasServerOauthValidatorCallbackHandler"
                ),
                f"{OWN}.sasl.jaas.config": (
                    f'{MODULE} required unsecuredLoginStringClaim_sub="unused" {text};'
                ),
            }
        )

    def outcome(self, token):
        with closing(Connection(self.schemas, self.address)) as connection:
            connection.call("SaslHandshake", 1, {"Mechanism": "OAUTHBEARER"})
            response = connection.call(
                "SaslAuthenticate", 2, {"AuthBytes": f"n,,\1auth=Bearer {token}\1\1".encode()}
            )
            if not response or response["ErrorCode"] or response["AuthBytes"]:
                return "rejected"
            described = connection.call(
                "DescribeAcls",
                2,
                {
                    "ResourceTypeFilter": 1,
                    "PatternTypeFilter": 1,
                    "Operation": 1,
                    "PermissionType": 1,
                },
            )
            return "denied" if described["ErrorCode"] else "allowed"


@pytest.mark.parametrize("options", OPTIONS)
def test_same_outcome(ctx, options):
    provider = Provider(ctx)
    provider.credentials = b"kafka:secret" if "client.secret" in OPTIONS[options] else None
    kafka, ottla = (Listener(ctx, kind, provider, OPTIONS[options]) for kind in ("kafka", "ottla"))
    changes = [
        {},
        {"sub": "eve", "name": "eve"},
        {"name": "alice"},
        {"name": " bob"},
        {"name": ""},
        {"name": 42},
        {"name": ["alice"]},
        {"name": "", "client": ""},
        {"typ": "ID"},
        {"typ": "bearer"},
        {"typ": None, "token_type": "Bearer"},
        {"iss": "https://other"},
        {"iss": None},
        {"aud": "other"},
        {"aud": "other kafka"},
        {"aud": ["other", "kafka"]},
        {"aud": None},
        {"exp": int(time.time()) - 1},
        {"exp": None},
        {"nbf": int(time.time()) + 300},
        {"key": "unknown"},
    ]
    tokens = {
        str(change): provider.token(
            "alice", **{"typ": "Bearer", "name": "bob", "client": "app", **change}
        )
        for change in changes
    }
    tokens |= {
        "no type": provider.token("alice", name="alice"),
        "token_type": provider.token("alice", token_type="Bearer", client="app"),
    }
    outcomes = {name: ottla.outcome(token) for name, token in tokens.items()}
    assert outcomes == {name: kafka.outcome(token) for name, token in tokens.items()}
    expect_eq(set(outcomes.values()), {"rejected", "denied", "allowed"})


def test_keys_expire(ctx):
    """Tokens are rejected once the keys could not be refreshed for `oauth.jwks.expiry.seconds`, and
    accepted again afterwards.
    """
    provider = Provider(ctx)
    ottla = Listener(
        ctx, "ottla", provider, {**ISSUER, "jwks.refresh.seconds": 1, "jwks.expiry.seconds": 3}
    )
    token, keys = provider.token("alice", typ="Bearer"), provider.keys
    for provider.keys, expected in ((keys, "allowed"), (None, "rejected"), (keys, "allowed")):
        eventually(
            lambda expected=expected: ottla.outcome(token) == expected,
            f"the token is {expected}",
            60,
        )
