"""Runs MirrorMaker 2 of Apache Kafka 4.3 in dedicated mode, and compares two clusters."""

import itertools
import re

from compat.lib.harness import eventually, expect, expect_eq
from compat.lib.toolchains import older_kafka

# Run all periodic tasks of MirrorMaker every second.
EVERY_SECOND = (
    "refresh.topics",
    "refresh.groups",
    "sync.topic.configs",
    "sync.topic.acls",
    "emit.checkpoints",
    "sync.group.offsets",
    "emit.heartbeats",
)
INTERNAL_TOPICS = (
    "offset-syncs.topic",
    "heartbeats.topic",
    "checkpoints.topic",
    "config.storage",
    "offset.storage",
    "status.storage",
)
MIRROR_MAKER = {
    **{f"{task}.interval.seconds": 1 for task in EVERY_SECOND},
    **{f"{topic}.replication.factor": 1 for topic in INTERNAL_TOPICS},
    "replication.factor": 1,
    "offset.storage.partitions": 5,
    "status.storage.partitions": 2,
    "sync.group.offsets.enabled": "true",
    "offset.lag.max": 0,
    "tasks.max": 2,
    "plugin.discovery": "service_load",
}
# Settings of the internal Connect workers. They need a cluster alias as prefix; otherwise
# MirrorMaker does not pass them to its workers.
WORKER = {
    "offset.flush.interval.ms": 500,
    "session.timeout.ms": 6000,
    "heartbeat.interval.ms": 500,
    "scheduled.rebalance.max.delay.ms": 500,
    "plugin.discovery": "service_load",
}


class MirrorMaker:
    """A MirrorMaker process.

    `clusters` has a broker for each cluster alias. `flows` contains the pairs of a source and a
    target alias between which it copies.
    """

    def __init__(self, ctx, clusters, flows, name="mm2", **settings):
        self.ctx = ctx
        self.path = ctx.work_dir / f"{name}.properties"

        properties = {"clusters": ",".join(clusters)}
        for alias, broker in clusters.items():
            properties[f"{alias}.bootstrap.servers"] = broker.bootstrap
            for key, value in WORKER.items():
                properties[f"{alias}.{key}"] = value

        for source, target in itertools.permutations(clusters, 2):
            enabled = "true" if (source, target) in flows else "false"
            properties[f"{source}->{target}.enabled"] = enabled
            properties[f"{source}->{target}.emit.heartbeats.enabled"] = enabled

        properties |= MIRROR_MAKER | settings
        self.path.write_text("".join(f"{key}={value}\n" for key, value in properties.items()))
        self.start()

    def start(self):
        self.process = self.ctx.tool_start(
            "connect-mirror-maker",
            self.path,
            heap="-Xmx256m",
            log_level="INFO",
            class_path=f"{older_kafka('4.3')}/*",
        )

    def complaints(self):
        """Returns the logged errors, without stack traces."""
        return re.findall(r"^\[[^]]*\] ERROR .*$", self.process.err, re.MULTILINE)


def send(ctx, broker, topic, numbers, *args):
    """Writes records with a header, a key and a value. Every tenth record is a tombstone."""
    lines = (producer_line(topic, number) for number in numbers)
    options = []
    for setting in "parse.headers=true", "parse.key=true", "null.marker=NULL":
        options += ["--reader-property", setting]
    ctx.produce(topic, lines, *options, *args, broker=broker)


def producer_line(topic, number):
    """Returns a record in the input format of the console producer. Keys repeat, and the sizes of
    the values vary.
    """
    headers = f"n:{number},origin:{topic}"
    key = f"key {number % 17}"
    padding = "x" * (number % 97)
    value = "NULL" if number % 10 == 9 else f"value {number} {padding}"
    return f"{headers}\t{key}\t{value}"


def end_offsets(ctx, broker, topic):
    """Returns the end offset of each partition; empty if the topic does not exist."""
    result = ctx.tool("kafka-get-offsets", "--topic", topic, broker=broker, rc=None)
    return {
        int(partition): int(offset)
        for partition, offset in re.findall(r":(\d+):(\d+)$", result.out, re.MULTILINE)
    }


def print_options(*parts):
    """Returns the options with which the console consumer prints these parts of each record."""
    options = []
    for part in parts:
        options += ["--formatter-property", f"print.{part}=true"]
    return [*options, "--formatter-property", "null.literal=NULL"]


def committed_records(ctx, broker, topic, count):
    """Waits for `count` committed records, and returns them sorted and without offsets, which
    transaction markers shift.
    """
    options = print_options("partition", "timestamp", "headers", "key", "value")

    def read_all():
        lines = ctx.tool(
            "kafka-console-consumer",
            "--topic",
            topic,
            "--from-beginning",
            "--isolation-level",
            "read_committed",
            "--timeout-ms",
            3000,
            *options,
            broker=broker,
            rc=None,
        ).out.splitlines()
        expect(len(lines) >= count, f"{len(lines)} committed records of {count}")
        return sorted(lines)

    return eventually(read_all, f"{count} committed records in {topic}", timeout_s=60)


def records(ctx, broker, topic):
    """Returns all records with partition, offset, timestamp, headers, key and value."""
    count = sum(end_offsets(ctx, broker, topic).values())
    options = print_options("partition", "offset", "timestamp", "headers", "key", "value")
    lines = ctx.consume(topic, count, *options, broker=broker)
    return sorted(lines, key=partition_and_offset)


def partition_and_offset(line):
    # A line begins with fields such as "CreateTime:17", "Partition:0" and "Offset:5".
    _timestamp, partition, offset, *_ = line.split("\t")
    return int(partition.split(":")[1]), int(offset.split(":")[1])


def expect_mirrored(ctx, source, topic, target, mirrored_as, timeout_s=40):
    """Waits until the copy has the end offsets of the topic, and compares their records."""
    source_ends = end_offsets(ctx, source, topic)

    def has_caught_up():
        target_ends = end_offsets(ctx, target, mirrored_as)
        expect_eq(target_ends, source_ends, f"end offsets of {mirrored_as}")
        return True

    eventually(has_caught_up, f"{topic} is mirrored as {mirrored_as}", timeout_s)
    expect_eq(
        records(ctx, target, mirrored_as),
        records(ctx, source, topic),
        f"records of {topic} and {mirrored_as}",
    )


def topic_configs(ctx, broker, topic):
    """Returns the explicitly set configs as name=value."""
    out = ctx.tool(
        "kafka-configs",
        "--describe",
        "--entity-type",
        "topics",
        "--entity-name",
        topic,
        broker=broker,
    ).out
    return sorted(re.findall(r"^  (\S+=\S*) sensitive=", out, re.MULTILINE))


def group_offsets(ctx, broker, group):
    """Committed offsets by (topic, partition)."""
    out = ctx.tool(
        "kafka-consumer-groups", "--describe", "--group", group, broker=broker, rc=None
    ).out
    # The first columns are GROUP, TOPIC, PARTITION and CURRENT-OFFSET.
    rows = re.findall(rf"^{re.escape(group)} +(\S+) +(\d+) +(\d+) ", out, re.MULTILINE)
    return {(topic, int(partition)): int(offset) for topic, partition, offset in rows}
