"""An Ottla broker in a cluster with controllers and another broker of Apache Kafka."""
# The functions that loops define are called in the same iteration.
# ruff: noqa: B023

import re

import pytest

from compat.lib.cluster.mixed import MixedCluster
from compat.lib.harness import eventually, expect, expect_eq, expect_in, expect_match
from compat.lib.jvm import table
from compat.lib.replicas import states

pytestmark = pytest.mark.timeout(2700)

JAVA, OTTLA = 1, 2
COPIER = "org.apache.kafka.tools.TransactionalMessageCopier"
LINES = [f"key-{number}\tline {number}" for number in range(200)]
KEYED = ("--property", "parse.key=true")


def start(ctx, controllers=1):
    cluster = MixedCluster(ctx, controllers)
    java, ottla = cluster.broker("kafka", JAVA), cluster.broker(ctx.suite.kind, OTTLA)
    cluster.wait_for_broker_count(2)
    return cluster, java, ottla


def create(ctx, broker, prefix="t"):
    """Creates a topic with four partitions, which the two brokers lead alternately."""
    name = ctx.unique(prefix)
    result = ctx.tool(
        "kafka-topics",
        "--create",
        "--topic",
        name,
        "--replica-assignment",
        "1,2,1,2",
        broker=broker,
    )
    expect_in(f"Created topic {name}.", result.out, result)
    return name


def leaders(ctx, topic, broker):
    result = ctx.tool("kafka-topics", "--describe", "--topic", topic, broker=broker)
    return [
        int(leader)
        for leader in re.findall(r"Leader: (-?\d+|none)", result.out)
        if leader != "none"
    ]


def values(lines):
    return sorted(line.split("\t")[1] for line in lines)


def copy(ctx, broker, source, sink):
    """Copies a partition in transactions that include the group's offsets."""
    ctx.tools.classes["transactional-copier"] = COPIER
    arguments = [
        "--broker-list",
        broker.bootstrap,
        "--transactional-id",
        f"{sink}-copier",
        "--consumer-group",
        f"{sink}-group",
        "--input-topic",
        source,
        "--input-partition",
        "0",
        "--output-topic",
        sink,
        "--max-messages",
        "-1",
        "--transaction-size",
        "10",
        "--use-group-metadata",
    ]
    return ctx.tools.call("transactional-copier", arguments, b"", 120)


def test_together(ctx):
    """Topics, records, groups, transactions and settings with a broker of each kind."""
    _cluster, java, ottla = start(ctx)
    topic = create(ctx, ottla)
    for broker in (java, ottla):
        eventually(lambda: leaders(ctx, topic, broker) == [JAVA, OTTLA, JAVA, OTTLA], "the leaders")
    ctx.produce(topic, LINES, *KEYED, broker=ottla)
    for broker in (java, ottla):
        assert sorted(
            ctx.consume(topic, len(LINES), "--group", f"group-{broker.id}", broker=broker)
        ) == values(LINES), f"read through {broker.id}"
        result = ctx.tool(
            "kafka-consumer-groups", "--describe", "--group", f"group-{broker.id}", broker=ottla
        )
        rows = table(result.out, "GROUP")
        expect_eq(
            sum(int(row["CURRENT-OFFSET"]) for row in rows), len(LINES), "committed offsets", result
        )

    sink = create(ctx, java, "sink")
    result = copy(ctx, ottla, topic, sink)
    expect(result.rc == 0, "the copier failed", result)
    ends = ctx.tool("kafka-get-offsets", "--topic", topic, broker=java)
    count = int(expect_match(rf"^{topic}:0:(\d+)$", ends.out, ends).group(1))
    source = sorted(
        ctx.consume(
            topic,
            count,
            "--partition",
            0,
            "--offset",
            "earliest",
            broker=java,
            from_beginning=False,
        )
    )
    # The markers of the last transaction are written after the copier has received the response to
    # its commit.
    eventually(
        lambda: (
            expect_eq(
                sorted(value for _, value in ctx.read(sink, broker=ottla)), source, "copied records"
            )
            or True
        ),
        "all records are copied",
    )

    ctx.tool(
        "kafka-configs",
        "--alter",
        "--topic",
        topic,
        "--add-config",
        "retention.ms=123456",
        broker=ottla,
    )
    eventually(
        lambda: (
            "retention.ms=123456"
            in ctx.tool("kafka-configs", "--describe", "--topic", topic, broker=java).out
        ),
        "the other broker has retention.ms",
    )
    status = ctx.tool("kafka-metadata-quorum", "describe", "--status", broker=ottla)
    expect_match(r"^LeaderId: +101$", status.out, status)
    expect_match(r"^CurrentObservers: .*\"id\": 2", status.out, status)

    ottla.stop()
    eventually(
        lambda: leaders(ctx, topic, java) == [JAVA, JAVA],
        "the partitions of a broker that has left have no leader",
    )
    segments = sorted((ottla.data_dir / "__cluster_metadata-0").glob("*.log"))
    dump = ctx.tool("kafka-dump-log", "--cluster-metadata-decoder", "--files", segments[-1])
    expect_in("REGISTER_BROKER_RECORD", dump.out, dump)


def test_killed(ctx):
    """Either broker is killed and comes back."""
    _cluster, java, ottla = start(ctx)
    topic = create(ctx, ottla)
    ctx.produce(topic, LINES, *KEYED, broker=java)
    for victim, other in ((ottla, java), (java, ottla)):
        victim.kill9()
        eventually(
            lambda: len(leaders(ctx, topic, other)) == 2,
            "a killed broker leads nothing",
            timeout_s=30,
        )
        victim.start()
        eventually(
            lambda: leaders(ctx, topic, other) == [JAVA, OTTLA, JAVA, OTTLA],
            "it leads again",
            timeout_s=30,
        )
        assert sorted(ctx.consume(topic, len(LINES), broker=other)) == values(LINES), (
            f"after {victim.kind} was killed"
        )


def test_failover(ctx):
    """The active controller is killed, and another one takes over."""
    cluster, java, ottla = start(ctx, controllers=3)
    before = create(ctx, ottla)
    status = ctx.tool("kafka-metadata-quorum", "describe", "--status", broker=ottla)
    active = int(expect_match(r"^LeaderId: +(\d+)$", status.out, status).group(1))
    next(node for node in cluster.controllers if node.id == active).kill9()
    after = create(ctx, ottla)
    for topic in (before, after):
        ctx.produce(topic, LINES, *KEYED, broker=ottla)
        assert sorted(ctx.consume(topic, len(LINES), broker=java)) == values(LINES), (
            "after the change of the controller"
        )
    status = ctx.tool("kafka-metadata-quorum", "describe", "--status", broker=ottla)
    expect(
        int(expect_match(r"^LeaderId: +(\d+)$", status.out, status).group(1)) != active,
        "another leader",
        status,
    )


@pytest.mark.ottla
def test_unwritable(ctx):
    """Apache Kafka's controller replaces a leader that cannot write."""
    _cluster, java, ottla = start(ctx)
    topic = ctx.unique("t")
    # A file in place of the partition's directory prevents the creation of the log.
    trap = ottla.data_dir / f"{topic}-0"
    trap.touch()
    ctx.tool(
        "kafka-topics",
        "--create",
        "--topic",
        topic,
        "--replica-assignment",
        f"{OTTLA}:{JAVA}",
        broker=ottla,
    )
    eventually(
        lambda: states(ctx, topic, java) == [(str(JAVA), [JAVA])],
        "the other broker leads",
        timeout_s=60,
    )
    ctx.produce(topic, LINES, *KEYED, "--producer-property", "acks=all", broker=java)
    ottla.stop()
    trap.unlink()
    ottla.start()
    eventually(
        lambda: all(isr == [JAVA, OTTLA] for _, isr in states(ctx, topic, java)),
        "the broker rejoins the ISR",
        timeout_s=60,
    )
    ctx.tool(
        "kafka-leader-election",
        "--election-type",
        "preferred",
        "--topic",
        topic,
        "--partition",
        0,
        broker=java,
    )
    eventually(
        lambda: leaders(ctx, topic, java) == [OTTLA], "the replica can lead again", timeout_s=60
    )


def test_lost_dir(ctx):
    """After a log directory fails, other brokers lead its partitions only."""
    cluster = MixedCluster(ctx)
    java, ottla = cluster.broker("kafka", JAVA), cluster.broker(ctx.suite.kind, OTTLA, log_dirs=2)
    cluster.wait_for_broker_count(2)
    topic = ctx.unique("t")
    ctx.tool(
        "kafka-topics",
        "--create",
        "--topic",
        topic,
        "--replica-assignment",
        ",".join([f"{OTTLA}:{JAVA}"] * 4),
        broker=java,
    )
    ctx.produce(topic, LINES, *KEYED, "--producer-property", "acks=all", broker=ottla)
    assert leaders(ctx, topic, java) == [OTTLA] * 4, "before"
    lost = ottla.log_dirs[1]
    is_in_lost_dir = [
        ottla.partition_dir(topic, partition).parent == lost for partition in range(4)
    ]
    assert True in is_in_lost_dir and False in is_in_lost_dir, (
        "all partitions are in the same log directory"
    )

    # The next checkpoint fails, because /dev/null cannot be synced.
    trap = lost / "replication-offset-checkpoint.tmp"
    trap.symlink_to("/dev/null")
    ctx.produce(topic, LINES, *KEYED, "--producer-property", "acks=all", broker=java)
    wanted = [JAVA if is_lost else OTTLA for is_lost in is_in_lost_dir]
    eventually(
        lambda: leaders(ctx, topic, java) == wanted,
        "the other broker leads the partitions of the failed directory",
        timeout_s=30,
    )
    ctx.produce(topic, LINES, *KEYED, "--producer-property", "acks=all", broker=ottla)
    assert sorted(ctx.consume(topic, 3 * len(LINES), broker=ottla)) == sorted(3 * values(LINES)), (
        "nothing is lost"
    )

    ottla.stop()
    trap.unlink(missing_ok=True)
    ottla.start()
    eventually(
        lambda: all(isr == [JAVA, OTTLA] for _, isr in states(ctx, topic, java)),
        "the broker rejoins the ISRs after the repair",
        timeout_s=60,
    )
