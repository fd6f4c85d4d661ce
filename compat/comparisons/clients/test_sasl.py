"""SASL with PLAIN and SCRAM: Java's tools and librdkafka, users created by kafka-configs and by
formatting, rejected and expiring logins.
"""

# The functions that loops define are called in the same iteration.
# ruff: noqa: B023

import pytest

from compat.comparisons.clients.logins import (
    MECHANISMS,
    PLAIN_MODULE,
    REFUSED,
    SCRAM_MODULE,
    SaslBroker,
)
from compat.lib.harness import eventually, expect, expect_in
from compat.lib.jvm import own_tools


@pytest.mark.ci
@pytest.mark.timeout(900)
def test_java(ctx):
    """Java's tools create topics, write and read with every mechanism."""
    safe = SaslBroker(ctx)
    safe.add_user("alice", "open sesame")
    for mechanism in MECHANISMS:
        safe.round_trip(mechanism, "alice", "open sesame")
    config = safe.round_trip("SCRAM-SHA-256", "carol", "by format")
    shown = safe.tool(
        "kafka-configs",
        config,
        "--describe",
        "--all",
        "--entity-type",
        "brokers",
        "--entity-name",
        1,
    )
    expect(
        "sasl.enabled.mechanisms" in shown.out and "open sesame" not in shown.all,
        "passwords are not shown",
        shown,
    )


@pytest.mark.ci
@pytest.mark.timeout(1800)
def test_librdkafka(ctx):
    """librdkafka writes and reads with every mechanism."""
    safe = SaslBroker(ctx)
    safe.add_user("alice", "open sesame")
    for mechanism in MECHANISMS:
        topic = ctx.topic("rd", broker=safe.broker)
        assert safe.confluent(topic, mechanism, "alice", "open sesame") == "ok", mechanism
        assert "refused " in safe.confluent(topic, mechanism, "alice", "open sesam")


@pytest.mark.timeout(900)
def test_refusals(ctx):
    """A wrong password and an unknown user get the same error."""
    safe = SaslBroker(ctx)
    safe.add_user("alice", "open sesame")
    for mechanism in MECHANISMS:
        by_scram = (
            "Authentication failed during authentication due to invalid credentials with SASL"
            f" mechanism {mechanism}"
        )
        text = (
            "Authentication failed: Invalid username or password"
            if mechanism == "PLAIN"
            else by_scram
        )
        for user in ("alice", "mallory"):
            result = safe.tool(
                "kafka-topics", safe.client(mechanism, user, "wrong"), "--list", rc=1
            )
            expect_in(REFUSED + text, result.all, result)


@pytest.mark.timeout(900)
def test_credentials(ctx):
    """kafka-configs sets, describes and removes SCRAM credentials."""
    safe = SaslBroker(ctx)
    describe = lambda *args: safe.configs("--describe", *args).lines
    done = safe.configs(
        "--alter",
        "--entity-name",
        "dave",
        "--add-config",
        "SCRAM-SHA-256=[iterations=8192,password=one]",
    )
    expect_in("Completed updating config for user dave.", done.out, done)
    safe.configs("--alter", "--entity-name", "dave", "--add-config", "SCRAM-SHA-512=[password=two]")
    heading = "SCRAM credential configs for user-principal"
    (line,) = describe("--entity-name", "dave")
    mechanisms = sorted(line.removeprefix(f"{heading} 'dave' are ").split(", "))
    assert mechanisms == [
        "SCRAM-SHA-256=iterations=8192",
        "SCRAM-SHA-512=iterations=4096",
    ], "one user"
    assert len(describe()) == 2, "all users"
    safe.round_trip("SCRAM-SHA-512", "dave", "two")
    safe.configs("--alter", "--entity-name", "dave", "--delete-config", "SCRAM-SHA-512")
    assert describe("--entity-name", "dave") == [
        f"{heading} 'dave' are SCRAM-SHA-256=iterations=8192"
    ], "what is left"
    gone = safe.tool("kafka-topics", safe.client("SCRAM-SHA-512", "dave", "two"), "--list", rc=1)
    expect_in(REFUSED, gone.all, gone)
    for change, text in (
        (
            ("--delete-config", "SCRAM-SHA-512"),
            "ResourceNotFoundException: Attempt to delete a user credential that does not exist",
        ),
        (
            ("--add-config", "SCRAM-SHA-256=[iterations=16385,password=x]"),
            "UnacceptableCredentialException: Too many iterations",
        ),
    ):
        refused = safe.configs("--alter", "--entity-name", "dave", *change, rc=1)
        # Ottla's tools print the message without the name of Java's exception.
        expect_in(text.partition(": ")[2] if own_tools() else text, refused.all, refused)


@pytest.mark.timeout(1800)
def test_renewal(ctx):
    """Clients renew an expiring login and continue."""
    safe = SaslBroker(ctx, connections_max_reauth_ms=2000)
    safe.add_user("alice", "open sesame")
    for mechanism in MECHANISMS:
        topic = ctx.topic("renewed", broker=safe.broker)
        config = safe.client(mechanism, "alice", "open sesame")
        result = safe.tool(
            "kafka-producer-perf-test",
            config,
            "--topic",
            topic,
            "--num-records",
            300,
            "--throughput",
            50,
            "--record-size",
            100,
        )
        expect_in("300 records sent", result.out, result)
        expect("WARN" not in result.all and "rror" not in result.all, "no complaints", result)
        topic = ctx.topic("renewed", broker=safe.broker)
        assert safe.confluent(topic, mechanism, "alice", "open sesame", 50, 5) == "ok", mechanism


@pytest.mark.timeout(900)
def test_login_file(ctx):
    """Login modules are read from the file in java.security.auth.login.config."""
    safe = SaslBroker(ctx)
    path = ctx.work_dir / "jaas.conf"
    path.write_text(
        f'KafkaServer {{\n  {SCRAM_MODULE} required;\n  {PLAIN_MODULE} required user_erin="by'
        ' file";\n};\n'
    )
    safe.broker.stop()
    safe.broker.env["KAFKA_OPTS"] = f"-Djava.security.auth.login.config={path}"
    safe.broker.start(
        {
            f"listener.name.sasl_plaintext.{mechanism.lower()}.sasl.jaas.config": None
            for mechanism in MECHANISMS
        }
    )
    safe.round_trip("PLAIN", "erin", "by file")
    safe.round_trip("SCRAM-SHA-256", "carol", "by format")


@pytest.mark.timeout(900)
def test_mechanisms(ctx):
    """Mechanisms set with kafka-configs take effect at the next start."""
    safe = SaslBroker(ctx, metadata_log_max_snapshot_interval_ms=1000)
    snapshots = lambda: {
        path.name for path in (safe.broker.data_dir / "__cluster_metadata-0").glob("*.checkpoint")
    }
    ctx.tool(
        "kafka-configs",
        "--alter",
        "--entity-type",
        "brokers",
        "--entity-name",
        1,
        "--add-config",
        "sasl.enabled.mechanisms=[SCRAM-SHA-256]",
        broker=safe.broker,
    )
    safe.round_trip("PLAIN", "bob", "b")
    # Apache Kafka reads the users from a snapshot. Only the second snapshot from now on is certain
    # to have started after the change.
    for _ in range(2):
        before = snapshots()
        safe.add_user("alice", "open sesame")
        eventually(lambda: snapshots() - before, "a snapshot")
    safe.broker.restart()
    safe.round_trip("SCRAM-SHA-256", "carol", "by format")
    refused = safe.tool("kafka-topics", safe.client("PLAIN", "bob", "b"), "--list", rc=1)
    expect_in(
        "mechanism 'PLAIN' not enabled in the server, enabled mechanisms are [SCRAM-SHA-256]",
        refused.all,
        refused,
    )


@pytest.mark.timeout(1800)
def test_swap(ctx):
    """Users survive a switch between the brokers, in both directions."""
    safe = SaslBroker(ctx)
    safe.add_user("alice", "open sesame")
    for kind in ("kafka", ctx.suite.kind):
        safe.broker.stop()
        safe.broker.hand_over(kind).start()
        safe.round_trip("SCRAM-SHA-512", "alice", "open sesame")
        safe.round_trip("SCRAM-SHA-256", "carol", "by format")
