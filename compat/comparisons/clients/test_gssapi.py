"""SASL/GSSAPI: Java's tools and librdkafka with tickets of a real key distribution center,
principal mapping, rejected logins, new keys.
"""

import shutil
import socket
import struct
import threading

import pytest

from compat.lib import toolchains
from compat.lib.harness import expect_eq, expect_in
from compat.lib.jvm import java_command
from compat.lib.kdc import REALM, Kdc
from compat.lib.paths import KAFKA_HOME
from compat.lib.ports import free_ports

pytestmark = pytest.mark.timeout(900)

AUTHORIZER = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
INVALID = (
    "Authentication failed during authentication due to invalid credentials with SASL mechanism"
    " GSSAPI"
)
REFUSED = "org.apache.kafka.common.errors.SaslAuthenticationException: "
SERVICE = "kafka/localhost"
TYPES = (
    "aes128-cts-hmac-sha1-96",
    "aes256-cts-hmac-sha1-96",
    "aes128-cts-hmac-sha256-128",
    "aes256-cts-hmac-sha384-192",
)


class Safe:
    """A broker with two listeners: one without authentication for the administrator, and one with
    GSSAPI. ACLs permit only alice and reports.
    """

    def __init__(self, ctx):
        self.ctx, self.kdc = ctx, Kdc(ctx)
        self.kdc.add(SERVICE, "http/localhost", "alice", "bob", "app/reports")
        self.keytab = self.kdc.keytab(SERVICE)
        self.keytabs = {name: self.kdc.keytab(name) for name in ("alice", "bob", "app/reports")}
        (self.port,) = free_ports(1)
        self.bootstrap = f"localhost:{self.port}"
        self.broker = ctx.new_broker(start=False)
        self.broker.env["KAFKA_OPTS"] = self.kdc.java
        self.broker.start(
            {
                "listeners": f"PLAINTEXT://{self.broker.bootstrap},SASL_PLAINTEXT://{self.bootstrap},CONTROLLER://{self.broker.controller}",
                "listener.security.protocol.map": (
                    "PLAINTEXT:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT"
                ),
                "authorizer.class.name": AUTHORIZER,
                "super.users": "User:ANONYMOUS;User:alice;User:reports",
                "sasl.enabled.mechanisms": "GSSAPI",
                "sasl.kerberos.service.name": "kafka",
                "sasl.kerberos.principal.to.local.rules": "RULE:[2:$1-$2](app-.*)s/app-//,DEFAULT",
                "listener.name.sasl_plaintext.gssapi.sasl.jaas.config": self.kdc.login(
                    SERVICE, self.keytab
                ),
            }
        )

    def tool(self, name, user, *args, rc=0, input=None, service="kafka"):
        """Runs a Java tool with the ticket of this user, in a separate JVM that has the realm's
        configuration.
        """
        config = self.ctx.work_dir / f"{self.ctx.unique('client')}.properties"
        config.write_text(
            f"security.protocol=SASL_PLAINTEXT\nsasl.mechanism=GSSAPI\nsasl.kerberos.service.name={service}\n"
            f"sasl.jaas.config={self.kdc.login(user, self.keytabs[user])}\n"
        )
        command = java_command(
            "-Xmx128m", self.kdc.java, "-cp", f"{KAFKA_HOME}/libs/*", self.ctx.tools.classes[name]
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

    def kcat(self, user, *args, rc=0, input=None, bootstrap=None, service="kafka"):
        """Runs kcat, which uses MIT's Kerberos library, with the ticket of this user."""
        settings = {
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanisms": "GSSAPI",
            "sasl.kerberos.service.name": service,
            "sasl.kerberos.keytab": self.keytabs[user],
            "sasl.kerberos.principal": f"{user}@{REALM}",
        }
        options = [part for key, value in settings.items() for part in ("-X", f"{key}={value}")]
        env = {
            **self.kdc.env,
            "KRB5CCNAME": f"FILE:{self.ctx.work_dir}/{self.ctx.unique('tickets')}",
        }
        return self.ctx.sh(
            *toolchains.kcat(),
            "-b",
            bootstrap or self.bootstrap,
            *options,
            *args,
            rc=rc,
            input=input,
            env=env,
        )


@pytest.mark.ci
def test_tickets(ctx):
    """Java's tools and librdkafka log in with tickets, and ACLs apply to their short names."""
    safe = Safe(ctx)
    topic = ctx.unique("by-ticket")
    safe.tool("kafka-topics", "alice", "--create", "--topic", topic)
    lines = [f"{n}" for n in range(20)]
    text = "".join(f"{line}\n" for line in lines)
    safe.tool("kafka-console-producer", "app/reports", "--topic", topic, input=text)
    read = safe.tool(
        "kafka-console-consumer",
        "alice",
        "--topic",
        topic,
        "--from-beginning",
        "--max-messages",
        20,
        "--timeout-ms",
        15000,
    )
    expect_eq(read.out.splitlines(), lines, "records by Java", read)
    safe.kcat("app/reports", "-P", "-t", topic, input=text)
    read = safe.kcat("alice", "-C", "-t", topic, "-e", "-o", "beginning")
    expect_eq(read.out.splitlines(), lines * 2, "records by librdkafka", read)
    refused = safe.tool("kafka-topics", "bob", "--create", "--topic", ctx.unique("by-ticket"), rc=1)
    expect_in("AuthorizationException", refused.all, refused)


def test_new_keys(ctx):
    """A replaced keytab takes effect immediately, for every key type."""
    safe = Safe(ctx)
    for kind in TYPES:
        keytab = safe.kdc.keytab(SERVICE, kind)
        refused = safe.kcat("alice", "-L", rc=1)
        expect_in(INVALID, refused.all, refused)
        shutil.copy(keytab, safe.keytab)
        assert "broker 1 at localhost" in safe.kcat("alice", "-L").out
    assert (
        "by-new-keys"
        in safe.tool("kafka-topics", "alice", "--create", "--topic", "by-new-keys").out
    )


def test_other_service(ctx):
    """A ticket for another service is rejected like any failed login."""
    safe = Safe(ctx)
    refused = safe.tool("kafka-topics", "alice", "--list", rc=1, service="http")
    expect_in(REFUSED + INVALID, refused.all, refused)
    assert INVALID in safe.kcat("alice", "-L", rc=1, service="http").all


def test_replayed(ctx):
    """A recorded login cannot be replayed."""
    safe = Safe(ctx)
    with Listener(safe.port) as listener:
        listed = safe.kcat("alice", "-L", bootstrap=f"localhost:{listener.port}")
        expect_in("broker 1 at localhost", listed.out, listed)
        assert INVALID.encode() in listener.repeat()[2]


class Listener:
    """A proxy that forwards the messages of the first client, and can send them again."""

    def __init__(self, port):
        self.target, self.heard = port, []
        self.server = socket.create_server(("127.0.0.1", 0))
        self.port = self.server.getsockname()[1]
        threading.Thread(target=self._pass_on, daemon=True).start()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.server.close()

    def repeat(self):
        """Sends the recorded messages. Returns the responses up to the one for the ticket, or None
        if the connection was closed.
        """
        answers = []
        with socket.create_connection(("127.0.0.1", self.target), timeout=30) as broker:
            for message in self.heard[:3]:
                broker.sendall(message)
                answers.append(frame(broker))
        return answers

    def _pass_on(self):
        client, _ = self.server.accept()
        with client, socket.create_connection(("127.0.0.1", self.target)) as broker:
            # Forward one message at a time, because clients do not pipeline requests before the
            # login completes.
            while message := frame(client):
                self.heard.append(message)
                broker.sendall(message)
                client.sendall(frame(broker) or b"")


def frame(sock):
    """Reads a message with its length. Returns None at the end of the connection."""
    try:
        head = sock.recv(4, socket.MSG_WAITALL)
        (size,) = struct.unpack(">i", head)
        return head + sock.recv(size, socket.MSG_WAITALL)
    except struct.error, OSError:
        return None
