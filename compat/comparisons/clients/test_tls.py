"""TLS: key stores made by keytool, Java's tools and librdkafka, client certificates with mapping
rules and ACLs, SCRAM over TLS, key rotation.
"""

import shutil
import socket
import ssl

import pytest

from compat.lib import toolchains
from compat.lib.harness import eventually, expect, expect_eq, expect_in
from compat.lib.ports import free_ports

PASSWORD = "secret"
REFUSED = "SslAuthenticationException"
SCRAM_MODULE = "org.apache.kafka.common.security.scram.ScramLoginModule"
AUTHORIZER = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
NAMES = "san=dns:localhost,ip:127.0.0.1"


class Stores:
    """A certificate authority, and key stores with certificates that it has signed."""

    def __init__(self, ctx, made=None):
        self.ctx, self.dir = ctx, ctx.work_dir / "stores"
        if made:
            shutil.copytree(made.dir, self.dir)
            return
        self.dir.mkdir()
        self.keytool(
            "ca.p12",
            "-genkeypair",
            "-alias",
            "ca",
            "-keyalg",
            "EC",
            "-groupname",
            "secp256r1",
            "-dname",
            "CN=Test CA",
            "-ext",
            "bc:c",
            "-ext",
            "ku:c=keyCertSign,cRLSign",
        )
        self.keytool("ca.p12", "-exportcert", "-rfc", "-alias", "ca", "-file", self.path("ca.pem"))
        for kind in ("PKCS12", "JKS"):
            self.keytool(
                f"trust.{kind}",
                "-importcert",
                "-storetype",
                kind,
                "-alias",
                "ca",
                "-file",
                self.path("ca.pem"),
            )
        self.add("broker.p12", "CN=broker, O=Acme")
        self.add("broker.jks", "CN=broker, O=Acme", kind="JKS")
        self.add("alice.p12", "CN=Alice, OU=People, O=Acme")
        self.pem("broker.p12")

    def path(self, name):
        return self.dir / name

    def keytool(self, store, command, *args):
        # With -debug, keytool reports a failure with an exception instead of System.exit(), which
        # would end the warm JVM.
        return self.ctx.tool(
            "keytool",
            command,
            "-debug",
            "-noprompt",
            "-keystore",
            self.path(store),
            "-storepass",
            PASSWORD,
            *args,
        )

    def add(self, store, dname, names=NAMES, kind="PKCS12", keyalg=("RSA", "-keysize", "2048")):
        """Creates a key store with a new key and a signed certificate. Replaces an existing one."""
        self.path(store).unlink(missing_ok=True)
        request, signed = self.path(f"{store}.csr"), self.path(f"{store}.pem")
        self.keytool(
            store,
            "-genkeypair",
            "-storetype",
            kind,
            "-alias",
            "own",
            "-keyalg",
            *keyalg,
            "-dname",
            dname,
        )
        self.keytool(store, "-certreq", "-alias", "own", "-file", request)
        self.keytool(
            "ca.p12",
            "-gencert",
            "-rfc",
            "-alias",
            "ca",
            "-ext",
            names,
            "-infile",
            request,
            "-outfile",
            signed,
        )
        self.keytool(store, "-importcert", "-alias", "ca", "-file", self.path("ca.pem"))
        self.keytool(store, "-importcert", "-alias", "own", "-file", signed)
        return self.path(store)

    def pem(self, store):
        """Converts a key store to a PEM file with an encrypted key."""
        read = self.ctx.sh(
            "openssl",
            "pkcs12",
            "-in",
            self.path(store),
            "-passin",
            f"pass:{PASSWORD}",
            "-passout",
            f"pass:{PASSWORD}",
        )
        path = self.path(f"{store}.both.pem")
        path.write_text(read.out)
        return path


@pytest.fixture(scope="module")
def base_stores(module_ctx):
    """Each check gets a copy, because keys take long to generate."""
    return Stores(module_ctx)


def store(prefix, what, path, kind="PKCS12"):
    return {
        f"{prefix}ssl.{what}.type": kind,
        f"{prefix}ssl.{what}.location": path,
        f"{prefix}ssl.{what}.password": PASSWORD,
    }


class Safe:
    """A broker with a TLS listener for each kind of key store, and one without authentication for
    the administrator.
    """

    def __init__(self, ctx, base_stores, **settings):
        self.ctx, self.stores = ctx, Stores(ctx, base_stores)
        self.ports = dict(
            zip(("SSL", "JKS", "PEM", "MUTUAL", "SASL_SSL"), free_ports(5), strict=False)
        )
        self.broker = ctx.new_broker(start=False)
        protocols = {"PLAINTEXT": "PLAINTEXT", "CONTROLLER": "SSL"} | {
            name: "SASL_SSL" if name == "SASL_SSL" else "SSL" for name in self.ports
        }
        listeners = {"PLAINTEXT": self.broker.bootstrap, "CONTROLLER": self.broker.controller} | {
            name: self.bootstrap(name) for name in self.ports
        }
        self.broker.start(
            {
                "listeners": ",".join(f"{name}://{address}" for name, address in listeners.items()),
                "listener.security.protocol.map": ",".join(
                    f"{name}:{protocol}" for name, protocol in protocols.items()
                ),
                "authorizer.class.name": AUTHORIZER,
                "super.users": "User:ANONYMOUS;User:admin",
                "sasl.enabled.mechanisms": "SCRAM-SHA-512",
                "sasl.mechanism.inter.broker.protocol": "SCRAM-SHA-512",
                "listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config": (
                    f"{SCRAM_MODULE} required;"
                ),
                # Set the key store per listener: a key store password for all listeners would also
                # apply to the PEM listener, which must not have one.
                **{
                    key: value
                    for name in ("ssl", "mutual", "sasl_ssl", "controller")
                    for key, value in store(
                        f"listener.name.{name}.", "keystore", self.stores.path("broker.p12")
                    ).items()
                },
                **store("", "truststore", self.stores.path("trust.JKS"), "JKS"),
                **store("listener.name.jks.", "keystore", self.stores.path("broker.jks"), "JKS"),
                "listener.name.pem.ssl.keystore.type": "PEM",
                "listener.name.pem.ssl.keystore.location": self.stores.path("broker.p12.both.pem"),
                "listener.name.pem.ssl.key.password": PASSWORD,
                "listener.name.mutual.ssl.client.auth": "required",
                "ssl.principal.mapping.rules": "RULE:^CN=(.*?),OU=People.*$/$1/L, DEFAULT",
                **{key.replace("_", "."): value for key, value in settings.items()},
            }
        )

    def bootstrap(self, listener):
        return f"127.0.0.1:{self.ports[listener]}"

    def client(self, keystore=None, **more):
        """Writes the client configuration, and returns its path."""
        settings = {
            "security.protocol": "SSL",
            **store("", "truststore", self.stores.path("trust.PKCS12")),
        }
        if keystore:
            settings |= store("", "keystore", self.stores.path(keystore))
        settings |= {key.replace("_", "."): value for key, value in more.items()}
        path = self.ctx.work_dir / f"{self.ctx.unique('client')}.properties"
        path.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
        return path

    def sasl(self, user, password):
        login = f'{SCRAM_MODULE} required username="{user}" password="{password}";'
        return self.client(
            security_protocol="SASL_SSL", sasl_mechanism="SCRAM-SHA-512", sasl_jaas_config=login
        )

    def tool(self, name, listener, config, *args, **options):
        return self.ctx.tool(
            name,
            "--bootstrap-server",
            self.bootstrap(listener),
            "--command-config",
            config,
            *args,
            **options,
        )

    def round_trip(self, listener, config, topic=None):
        topic = topic or self.ctx.topic(broker=self.broker)
        lines = [f"{listener} {n}" for n in range(20)]
        self.tool(
            "kafka-console-producer",
            listener,
            config,
            "--topic",
            topic,
            input="".join(f"{line}\n" for line in lines),
        )
        read = self.tool(
            "kafka-console-consumer",
            listener,
            config,
            "--topic",
            topic,
            "--from-beginning",
            "--max-messages",
            20,
            "--timeout-ms",
            15000,
        )
        expect_eq(read.out.splitlines(), lines, f"records by {listener}", read)

    def allow(self, principal, topic):
        self.ctx.tool(
            "kafka-acls",
            "--add",
            "--allow-principal",
            principal,
            "--operation",
            "All",
            "--topic",
            topic,
            "--group",
            "*",
            broker=self.broker,
        )

    def alter(self, *settings, rc=0):
        return self.ctx.tool(
            "kafka-configs",
            "--alter",
            "--entity-type",
            "brokers",
            "--entity-name",
            1,
            "--add-config",
            ",".join(settings),
            broker=self.broker,
            rc=rc,
        )

    def certificate(self, listener="SSL"):
        """Returns the certificate that the listener currently presents."""
        context = ssl.create_default_context(cafile=str(self.stores.path("ca.pem")))
        with (
            socket.create_connection(("127.0.0.1", self.ports[listener]), 10) as plain,
            context.wrap_socket(plain, server_hostname="localhost") as tls,
        ):
            return tls.getpeercert(binary_form=True)


@pytest.mark.ci
@pytest.mark.timeout(1800)
def test_java(ctx, base_stores):
    """Java's tools write and read through every kind of key store, and with SCRAM."""
    safe = Safe(ctx, base_stores)
    for listener in ("SSL", "JKS", "PEM"):
        safe.round_trip(listener, safe.client())
    safe.round_trip("SSL", safe.client(ssl_enabled_protocols="TLSv1.2"))
    ctx.tool(
        "kafka-configs",
        "--alter",
        "--entity-type",
        "users",
        "--entity-name",
        "admin",
        "--add-config",
        "SCRAM-SHA-512=[password=x]",
        broker=safe.broker,
    )
    safe.round_trip("SASL_SSL", safe.sasl("admin", "x"))
    wrong = safe.tool("kafka-topics", "SASL_SSL", safe.sasl("admin", "y"), "--list", rc=1)
    expect_in("SaslAuthenticationException", wrong.all, wrong)
    status = ctx.tool(
        "kafka-metadata-quorum",
        "--bootstrap-controller",
        safe.broker.controller,
        "--command-config",
        safe.client(),
        "describe",
        "--status",
    )
    expect_in("LeaderId:", status.out, status)


@pytest.mark.ci
@pytest.mark.timeout(1800)
def test_mutual(ctx, base_stores):
    """ACLs apply to the principal of a client certificate."""
    safe = Safe(ctx, base_stores)
    safe.stores.add("robot.p12", 'CN=robot, O="Acme, Inc."')
    alice, robot, topic = (
        safe.client("alice.p12"),
        safe.client("robot.p12"),
        ctx.topic("mutual", broker=safe.broker),
    )
    denied = safe.tool(
        "kafka-console-producer", "MUTUAL", alice, "--topic", topic, input="x\n", rc=None
    )
    expect_in("TopicAuthorizationException", denied.all, denied)
    safe.allow("User:alice", topic)
    safe.round_trip("MUTUAL", alice, topic)
    assert topic in safe.tool("kafka-topics", "MUTUAL", alice, "--list").out
    # The mapping rule does not match, so the principal is the whole distinguished name in Java's
    # format.
    assert safe.tool("kafka-topics", "MUTUAL", robot, "--list").out.strip() == "", (
        "topics of the robot"
    )
    safe.allow("User:CN=robot,O=Acme\\, Inc.", topic)
    assert topic in safe.tool("kafka-topics", "MUTUAL", robot, "--list").out


@pytest.mark.timeout(900)
def test_refusals(ctx, base_stores):
    """Clients without a certificate, or with a self-signed one, are rejected as by Apache Kafka."""
    safe = Safe(ctx, base_stores)
    safe.stores.keytool(
        "stranger.p12",
        "-genkeypair",
        "-alias",
        "own",
        "-keyalg",
        "EC",
        "-groupname",
        "secp256r1",
        "-dname",
        "CN=stranger",
    )
    for versions in ("TLSv1.3", "TLSv1.2"):
        for keystore in (None, "stranger.p12"):
            config = safe.client(keystore, ssl_enabled_protocols=versions)
            result = safe.tool("kafka-topics", "MUTUAL", config, "--list", rc=1)
            expect_in(REFUSED, result.all, result)
    plain = ctx.work_dir / "plain.properties"
    plain.write_text("default.api.timeout.ms=3000\nrequest.timeout.ms=2000\n")
    safe.tool("kafka-topics", "SSL", plain, "--list", rc=1)
    by_tls = ctx.tool(
        "kafka-topics",
        "--bootstrap-server",
        safe.broker.bootstrap,
        "--command-config",
        safe.client(default_api_timeout_ms=3000),
        "--list",
        rc=1,
    )
    expect("Exception" in by_tls.all, "TLS on a plain port fails", by_tls)
    safe.round_trip("SSL", safe.client())


@pytest.mark.timeout(1800)
def test_librdkafka(ctx, base_stores):
    """librdkafka writes and reads with certificates and with SCRAM."""
    safe = Safe(ctx, base_stores)
    keystore = safe.stores.add("admin.p12", "CN=ADMIN, OU=People")
    ctx.tool(
        "kafka-configs",
        "--alter",
        "--entity-type",
        "users",
        "--entity-name",
        "admin",
        "--add-config",
        "SCRAM-SHA-512=[password=x]",
        broker=safe.broker,
    )
    trust = f"ssl.ca.location={safe.stores.path('ca.pem')}"
    login = (
        "security.protocol=SASL_SSL",
        "sasl.mechanism=SCRAM-SHA-512",
        "sasl.username=admin",
        "sasl.password=x",
    )
    certificate = (
        "security.protocol=SSL",
        f"ssl.keystore.location={keystore}",
        f"ssl.keystore.password={PASSWORD}",
    )
    for listener, settings in (
        ("SSL", ["security.protocol=SSL"]),
        ("MUTUAL", certificate),
        ("SASL_SSL", login),
    ):
        topic = ctx.topic("rd", broker=safe.broker)
        program = toolchains.python("confluent_tls.py")
        result = ctx.sh(
            *program, safe.bootstrap(listener), topic, 500, trust, *settings, timeout=120
        )
        expect_eq(result.out.strip(), "ok", listener, result)


@pytest.mark.timeout(900)
def test_exchange(ctx, base_stores):
    """A changed key store is reloaded without a restart, or rejected."""
    safe = Safe(ctx, base_stores)
    location, before = (
        f"listener.name.ssl.ssl.keystore.location={safe.stores.path('broker.p12')}",
        safe.certificate(),
    )
    safe.alter(location)
    assert safe.certificate() == before, "the same store, the same certificate"
    safe.stores.add("broker.p12", "CN=broker, O=Acme")
    safe.alter(location)
    eventually(lambda: safe.certificate() != before, "the new certificate is shown")
    now = safe.certificate()
    safe.stores.add("other.p12", "CN=somebody else")
    refused = safe.alter(location.replace("broker.p12", "other.p12"), rc=1)
    expect_in("InvalidRequestException", refused.all, refused)
    refused = safe.alter(location.replace("broker.p12", "none.p12"), rc=1)
    expect_in("InvalidRequestException", refused.all, refused)
    assert safe.certificate() == now, "the store before it stays"
    safe.round_trip("SSL", safe.client())


@pytest.mark.timeout(1800)
def test_swap(ctx, base_stores):
    """Both brokers start with the same file and map certificates to the same principals."""
    # Java 17 cannot read the key in the PEM file, because OpenSSL 3 encrypts it with PBES2.
    safe = Safe(
        ctx,
        base_stores,
        **store("listener.name.pem.", "keystore", ctx.work_dir / "stores" / "broker.p12"),
    )
    topic = ctx.topic("swapped", broker=safe.broker)
    safe.allow("User:alice", topic)
    later_store = safe.stores.add("later.p12", "CN=broker, O=Acme")
    location = f"listener.name.ssl.ssl.keystore.location={later_store}"
    safe.alter(location)
    eventually(
        lambda: safe.certificate() != safe.certificate("MUTUAL"), "the later store is in force"
    )
    for kind in ("kafka", ctx.suite.kind):
        safe.broker.stop()
        safe.broker.hand_over(kind).start()
        assert safe.certificate() != safe.certificate("MUTUAL"), (
            "the later store is in force after a start"
        )
        assert topic in safe.tool("kafka-topics", "MUTUAL", safe.client("alice.p12"), "--list").out
        safe.round_trip("SSL", safe.client())
