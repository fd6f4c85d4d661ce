"""Passwords, keys and tokens do not appear in the log of the broker, whatever its level is."""

import base64
import hashlib

import pytest

from compat.lib.kafka_codec import Connection, Schemas
from compat.lib.paths import KAFKA_HOME
from compat.lib.ports import free_ports

PLAIN_MODULE = "org.apache.kafka.common.security.plain.PlainLoginModule"
SCRAM_MODULE = "org.apache.kafka.common.security.scram.ScramLoginModule"
SALT, SALTED_PASSWORD = b"salt-of-dave", hashlib.sha256(b"password-of-dave").digest()
BROKER = 4
PASSWORDS = (
    "password of alice",
    "wrong password",
    "key for tokens",
    "new password of bob",
    "password of a store",
    "password of a key",
)


def _log_in(schemas, address, user, password):
    """Returns the connection and the error code of the login."""
    connection = Connection(schemas, address)
    connection.call("SaslHandshake", 1, {"Mechanism": "PLAIN"})
    answer = connection.call("SaslAuthenticate", 2, {"AuthBytes": f"\0{user}\0{password}".encode()})
    return connection, answer["ErrorCode"]


def _forms(secret):
    """The secret as text, and in the encodings in which a log line could contain it."""
    raw = secret if isinstance(secret, bytes) else secret.encode()
    as_list = ", ".join(map(str, raw))
    printed = repr(raw)[2:-1]
    return {base64.b64encode(raw).decode().rstrip("="), raw.hex(), as_list, printed}


@pytest.mark.ci
@pytest.mark.ottla
def test_secrets_in_the_log(ctx):
    """The log contains no secrets, even at level TRACE."""
    (port,) = free_ports(1)
    secrets = {name: f"{name.replace(' ', '-')}-8f3a1c" for name in PASSWORDS}
    broker = ctx.new_broker(start=False)
    # The request logger has a level of its own.
    broker.env["OTTLA_LOG"] = "trace,kafka::request::logger=trace"
    own = "listener.name.sasl_plaintext"
    broker.start(
        {
            "listeners": f"PLAINTEXT://{broker.bootstrap},SASL_PLAINTEXT://127.0.0.1:{port},CONTROLLER://{broker.controller}",
            "listener.security.protocol.map": (
                "PLAINTEXT:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT"
            ),
            "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256",
            f"{own}.plain.sasl.jaas.config": (
                f'{PLAIN_MODULE} required user_alice="{secrets["password of alice"]}";'
            ),
            f"{own}.scram-sha-256.sasl.jaas.config": f"{SCRAM_MODULE} required;",
            "delegation.token.secret.key": secrets["key for tokens"],
            "ssl.key.password": secrets["password of a key"],
        }
    )
    schemas = Schemas(KAFKA_HOME / "libs")
    _, code = _log_in(schemas, f"127.0.0.1:{port}", "alice", secrets["wrong password"])
    assert code != 0, "a wrong password was accepted"
    alice, code = _log_in(schemas, f"127.0.0.1:{port}", "alice", secrets["password of alice"])
    assert code == 0, f"the login failed with {code}"
    token = alice.call(
        "CreateDelegationToken",
        3,
        {
            "OwnerPrincipalType": None,
            "OwnerPrincipalName": None,
            "Renewers": [],
            "MaxLifetimeMs": -1,
        },
    )
    assert token["ErrorCode"] == 0, f"no token was created: {token}"
    secrets["token"] = token["Hmac"]
    dave = {
        "Name": "dave",
        "Mechanism": 1,
        "Iterations": 4096,
        "Salt": SALT,
        "SaltedPassword": SALTED_PASSWORD,
    }
    answer = alice.call("AlterUserScramCredentials", 0, {"Deletions": [], "Upsertions": [dave]})
    assert answer["Results"][0]["ErrorCode"] == 0, f"the user was not created: {answer}"
    secrets["salted password of dave"] = SALTED_PASSWORD
    changes = {
        f"{own}.plain.sasl.jaas.config": (
            f'{PLAIN_MODULE} required user_bob="{secrets["new password of bob"]}";'
        ),
        f"{own}.ssl.keystore.password": secrets["password of a store"],
    }
    for key, value in changes.items():
        change = {"Name": key, "ConfigOperation": 0, "Value": value}
        resource = {"ResourceType": BROKER, "ResourceName": "1", "Configs": [change]}
        # The broker may reject the change, and must not print its value then either.
        alice.call("IncrementalAlterConfigs", 1, {"Resources": [resource], "ValidateOnly": False})
    broker.stop()
    log = broker.log_text()
    assert "TRACE" in log and "SaslAuthenticate" in log, "the log has no lines of level TRACE"
    found = [
        name for name, secret in secrets.items() if any(form in log for form in _forms(secret))
    ]
    assert not found, f"the log contains: {', '.join(found)}"
