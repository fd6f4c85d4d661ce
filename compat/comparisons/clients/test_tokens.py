"""Delegation tokens, created, used, renewed and expired with Java's tools."""

# The functions that loops define are called in the same iteration.
# ruff: noqa: B023

import pytest

from compat.comparisons.clients.logins import PLAIN_MODULE, REFUSED, SaslBroker
from compat.lib.harness import eventually, expect_eq, expect_in
from compat.lib.jvm import own_tools

# Apache Kafka forwards requests for tokens to the controller over the network, and the node has to
# authenticate there.
CONTROLLER_LOGIN = f'{PLAIN_MODULE} required username="node" password="n" user_node="n";'


class WithTokens(SaslBroker):
    def __init__(self, ctx):
        super().__init__(
            ctx,
            **{
                "listener.security.protocol.map": (
                    "PLAINTEXT:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT"
                ),
                "sasl.mechanism.controller.protocol": "PLAIN",
                "listener.name.controller.sasl.enabled.mechanisms": "PLAIN",
                "listener.name.controller.plain.sasl.jaas.config": CONTROLLER_LOGIN,
                "delegation.token.secret.key": "known to all nodes",
            },
        )
        self.alice, self.bob = (
            self.client("PLAIN", "alice", "open sesame"),
            self.client("PLAIN", "bob", "b"),
        )

    def tokens(self, config, *args, rc=0):
        return self.tool("kafka-delegation-tokens", config, *args, rc=rc)

    def client(self, mechanism, user, password, is_token=False):
        path = super().client(mechanism, user, password)
        if is_token:
            path.write_text(path.read_text().replace('";', '" tokenauth="true";'))
        return path


def rows(result):
    """Returns the rows of the tool's table: id, HMAC, owner, requester, renewers."""
    lines = [line.split() for line in result.out.splitlines() if line.strip()]
    heading = next(number for number, line in enumerate(lines) if line[0] == "TOKENID")
    return [line[:5] for line in lines[heading + 1 :]]


@pytest.mark.ci
@pytest.mark.timeout(900)
def test_by_token(ctx):
    """Java's clients log in with a delegation token until it expires."""
    safe = WithTokens(ctx)
    # Ottla's tools have their own error messages.
    error = lambda java, ottla: ottla if own_tools() else java
    created = safe.tokens(
        safe.alice, "--create", "--max-life-time-period", "-1", "--renewer-principal", "User:bob"
    )
    (token,) = rows(created)
    expect_eq(
        token[2:], ["User:alice", "User:alice", "[User:bob]"], "owner, requester, renewers", created
    )
    for mechanism in ("SCRAM-SHA-256", "SCRAM-SHA-512"):
        config, topic = safe.client(mechanism, *token[:2], is_token=True), ctx.unique("token")
        # Apache Kafka's nodes learn of a new or expired token shortly after the response to the
        # client.
        eventually(
            lambda: (
                safe.tool(
                    "kafka-topics", config, "--create", "--if-not-exists", "--topic", topic, rc=None
                ).rc
                == 0
            ),
            f"a login by {mechanism}",
        )
        assert topic in safe.tool("kafka-topics", config, "--list").out
        refused = safe.tokens(config, "--create", "--max-life-time-period", "-1", rc=1)
        expect_in(
            error(
                "Delegation Token requests are not allowed on PLAINTEXT/1-way SSL channels and on"
                " delegation token authenticated channels.",
                "not by those that log in with a delegation token",
            ),
            refused.all,
            refused,
        )

    for config in (safe.alice, safe.bob):
        assert rows(safe.tokens(config, "--describe", "--owner-principal", "User:alice")) == [
            token
        ], "whom the token concerns sees it"
    by_secret = ("--hmac", token[1])
    assert (
        "Completed renew operation."
        in safe.tokens(safe.bob, "--renew", "--renew-time-period", "-1", *by_secret).out
    )
    (other,) = rows(safe.tokens(safe.bob, "--create", "--max-life-time-period", "-1"))
    of_other = ("--expire", "--expiry-time-period", "-1", "--hmac", other[1])
    eventually(
        lambda: (
            error("DelegationTokenOwnerMismatchException", "neither the owner nor a renewer")
            in safe.tokens(safe.alice, *of_other, rc=None).all
        ),
        "the token of another user stays",
    )
    assert (
        "Completed expire operation."
        in safe.tokens(safe.alice, "--expire", "--expiry-time-period", "-1", *by_secret).out
    )
    renewal = ("--renew", "--renew-time-period", "-1", *by_secret)
    eventually(
        lambda: (
            error("DelegationTokenNotFoundException", "token does not exist")
            in safe.tokens(safe.alice, *renewal, rc=None).all
        ),
        "the token is gone",
    )
    config = safe.client("SCRAM-SHA-256", *token[:2], is_token=True)
    eventually(
        lambda: REFUSED in safe.tool("kafka-topics", config, "--list", rc=None).all,
        "logins with the token are refused",
    )
