"""Runs the scenario in README.md with each client library, and all of them across a restart of the
broker.
"""

import struct
from pathlib import Path

import pytest

from compat.comparisons.clients.steps import report
from compat.lib import toolchains
from compat.lib.harness import expect_eq

CODECS = ("none", "gzip", "snappy", "lz4", "zstd")
BASIC = ("group", "resume", "rebalance", "timestamps")
COMMON = ("create", *BASIC, "groups", "delete")
JAVA = (
    *BASIC,
    "idempotence",
    "acks",
    "seek",
    "pause",
    "rebalance-cooperative",
    "static-membership",
    "commit-metadata",
)
JAVA_ADMIN = (
    "create-topics",
    "topic-configs",
    "create-partitions",
    "delete-records",
    "list-offsets",
    "log-dirs",
    "elect-leaders",
    "reassignments",
    "delete-topics",
    "list-and-describe-groups",
    "group-offsets",
    "remove-members",
    "delete-groups",
    "describe-cluster",
    "features",
    "quorum",
    "broker-configs",
)

CLIENTS = {
    "rdkafka": toolchains.rust,
    "confluent-kafka": lambda: toolchains.python("confluent_client.py"),
    "kafka-python": lambda: toolchains.python("kafka_python_client.py"),
    "aiokafka": lambda: toolchains.python("aiokafka_client.py"),
    "kafkajs": toolchains.kafkajs,
    "franz-go": toolchains.go,
    "sarama": lambda: toolchains.go("sarama"),
    "java": toolchains.java,
}


@pytest.mark.timeout(4500)
def test_install(ctx):
    """Install."""
    failures = []
    for name, command in {
        **CLIENTS,
        "java of 2.1": toolchains.java_oldest,
        "kcat": toolchains.kcat,
    }.items():
        try:
            command()
        except AssertionError as error:
            failures.append(f"{name}: {error}")
    assert not failures, "\n".join(failures)


@pytest.mark.timeout(1800)
def test_rdkafka(ctx):
    """rdkafka."""
    life(ctx, "rdkafka", COMMON, CODECS)


@pytest.mark.ci
@pytest.mark.timeout(1800)
def test_confluent_kafka(ctx):
    """confluent-kafka."""
    life(ctx, "confluent-kafka", COMMON, CODECS)


@pytest.mark.ci
@pytest.mark.timeout(1800)
def test_kafka_python(ctx):
    """kafka-python."""
    life(ctx, "kafka-python", COMMON, CODECS)


@pytest.mark.ci
@pytest.mark.timeout(1800)
def test_aiokafka(ctx):
    """aiokafka."""
    life(ctx, "aiokafka", COMMON, CODECS)


@pytest.mark.ci
@pytest.mark.timeout(1800)
def test_kafkajs(ctx):
    """kafkajs."""
    life(ctx, "kafkajs", COMMON, ("none", "gzip", "snappy"))


@pytest.mark.ci
@pytest.mark.timeout(1800)
def test_kafkajs_subscribes_to_a_new_topic(ctx):
    """KafkaJS does not retry the error of a KRaft broker for a topic that is being created, so it
    needs Ottla's wait.
    """
    node, client = toolchains.kafkajs()

    def subscribe(broker):
        return ctx.sh(
            node, Path(client).with_name("subscribe.js"), broker.bootstrap, ctx.unique("new")
        ).lines

    assert subscribe(ctx.broker) == ["UNKNOWN_TOPIC_OR_PARTITION"]
    if not ctx.peer:
        assert subscribe(ctx.new_broker({"ottla.auto.create.topics.wait.enable": "true"})) == [
            "subscribed"
        ]


@pytest.mark.ci
@pytest.mark.timeout(1800)
def test_franz_go(ctx):
    """franz-go."""
    life(ctx, "franz-go", COMMON, CODECS)


@pytest.mark.timeout(1800)
def test_sarama(ctx):
    """sarama."""
    life(ctx, "sarama", COMMON, CODECS)


@pytest.mark.ci
@pytest.mark.timeout(1800)
def test_java(ctx):
    """Java."""
    life(ctx, "java", JAVA, CODECS)


@pytest.mark.ci
@pytest.mark.timeout(900)
def test_java_oldest(ctx):
    """Java 2.1, the oldest version that Apache Kafka 4 supports."""
    older_java(ctx)


@pytest.mark.timeout(900)
def test_java_3_9(ctx):
    """Java 3.9."""
    older_java(ctx, "3.9")


@pytest.mark.timeout(1800)
def test_java_4_3(ctx):
    """Java 4.3."""
    report(
        ctx.sh(
            *toolchains.java("4.3"),
            ctx.broker.bootstrap,
            ctx.unique("java-previous"),
            "scenario",
            timeout=300,
            rc=None,
        ),
        (*JAVA, *(f"codec-{codec}" for codec in CODECS)),
    )


def older_java(ctx, release=None):
    steps = (*(f"codec-{codec}" for codec in CODECS), "group", "transactions", "fenced", "admin")
    report(
        ctx.sh(
            *toolchains.java_oldest(release),
            ctx.broker.bootstrap,
            ctx.unique("java-oldest"),
            timeout=120,
            rc=None,
        ),
        steps,
    )


@pytest.mark.ci
@pytest.mark.timeout(1800)
def test_java_admin(ctx):
    """Java admin."""
    run_steps(ctx, "java", ctx.broker, ctx.unique("java-admin"), "admin", JAVA_ADMIN)


@pytest.mark.timeout(1800)
def test_restart(ctx):
    """All clients continue after a restart of the broker."""
    broker = ctx.new_broker()
    prefixes = {name: ctx.unique(name) for name in CLIENTS}
    failures = []
    for part in ("before", "after"):
        for name, prefix in prefixes.items():
            try:
                run_steps(ctx, name, broker, prefix, part, (part,))
            except AssertionError as error:
                failures.append(f"{name}, {part} the restart: {error}")
        if part == "before":
            broker.restart()
    assert not failures, "\n".join(failures)


def life(ctx, client, steps, codecs):
    prefix = ctx.unique(client)
    run_steps(
        ctx,
        client,
        ctx.broker,
        prefix,
        "scenario",
        (*steps, *(f"codec-{codec}" for codec in codecs)),
    )
    for codec in codecs:
        for partition in (0, 1):
            log = (
                ctx.broker.partition_dir(f"{prefix}-{codec}", partition)
                / "00000000000000000000.log"
            )
            expect_eq(stored_codecs(log.read_bytes()), {codec}, f"codec of the batches in {log}")


def run_steps(ctx, client, broker, prefix, part, steps):
    report(ctx.sh(*CLIENTS[client](), broker.bootstrap, prefix, part, timeout=300, rc=None), steps)


def stored_codecs(log):
    """Returns the codecs in the batch attributes of a segment, which contains the batches as the
    producer sent them.
    """
    found, at = set(), 0
    while at < len(log):
        size, magic, attributes = (
            *struct.unpack_from(">i", log, at + 8),
            log[at + 16],
            *struct.unpack_from(">h", log, at + 21),
        )
        expect_eq(magic, 2, f"magic of the batch at {at}")
        found.add(CODECS[attributes & 7])
        at += 12 + size
    return found
