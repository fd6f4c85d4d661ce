"""Runs MirrorMaker 2 of Apache Kafka 4.3 in dedicated mode, and compares two clusters."""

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
MIRROR_MAKER = {
    **{f"{what}.interval.seconds": 1 for what in EVERY_SECOND},
    **{
        f"{what}.replication.factor": 1
        for what in (
            "offset-syncs.topic",
            "heartbeats.topic",
            "checkpoints.topic",
            "config.storage",
            "offset.storage",
            "status.storage",
        )
    },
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
    """A MirrorMaker process. `flows` contains pairs of cluster aliases: source and target."""

    def __init__(self, ctx, clusters, flows, name="mm2", **settings):
        enabled = {
            f"{source}->{target}.{what}": str((source, target) in flows).lower()
            for source in clusters
            for target in clusters
            if source != target
            for what in ("enabled", "emit.heartbeats.enabled")
        }
        of_clusters = {
            f"{alias}.{key}": value
            for alias, broker in clusters.items()
            for key, value in {"bootstrap.servers": broker.bootstrap, **WORKER}.items()
        }
        self.ctx, self.path = ctx, ctx.work_dir / f"{name}.properties"
        all_settings = {
            "clusters": ",".join(clusters),
            **of_clusters,
            **enabled,
            **MIRROR_MAKER,
            **settings,
        }
        self.path.write_text("".join(f"{key}={value}\n" for key, value in all_settings.items()))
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
    rows = (
        f"n:{n},origin:{topic}\tkey"
        f" {n % 17}\t{'NULL' if n % 10 == 9 else f'value {n} ' + 'x' * (n % 97)}"
        for n in numbers
    )
    ctx.produce(
        topic,
        rows,
        "--reader-property",
        "parse.headers=true",
        "--reader-property",
        "parse.key=true",
        "--reader-property",
        "null.marker=NULL",
        *args,
        broker=broker,
    )


def end_offsets(ctx, broker, topic):
    """Returns the end offset of each partition; empty if the topic does not exist."""
    result = ctx.tool("kafka-get-offsets", "--topic", topic, broker=broker, rc=None)
    return {
        int(partition): int(offset)
        for partition, offset in re.findall(r":(\d+):(\d+)$", result.out, re.MULTILINE)
    }


def printed(*parts):
    return [arg for what in parts for arg in ("--formatter-property", f"print.{what}=true")] + [
        "--formatter-property",
        "null.literal=NULL",
    ]


def committed_records(ctx, broker, topic, count):
    """Waits for `count` committed records, and returns them sorted and without offsets, which
    transaction markers shift.
    """
    parts = printed("partition", "timestamp", "headers", "key", "value")

    def there():
        lines = ctx.tool(
            "kafka-console-consumer",
            "--topic",
            topic,
            "--from-beginning",
            "--isolation-level",
            "read_committed",
            "--timeout-ms",
            3000,
            *parts,
            broker=broker,
            rc=None,
        ).out.splitlines()
        expect(len(lines) >= count, f"{len(lines)} committed records of {count}")
        return sorted(lines)

    return eventually(there, f"{count} committed records in {topic}", timeout_s=60)


def records(ctx, broker, topic):
    """Returns all records with partition, offset, timestamp, headers, key and value."""
    count = sum(end_offsets(ctx, broker, topic).values())
    lines = ctx.consume(
        topic,
        count,
        *printed("partition", "offset", "timestamp", "headers", "key", "value"),
        broker=broker,
    )
    return sorted(
        lines, key=lambda line: [int(part.split(":")[1]) for part in line.split("\t")[1:3]]
    )


def expect_mirrored(ctx, source, topic, target, mirrored_as, timeout_s=40):
    ends = end_offsets(ctx, source, topic)
    eventually(
        lambda: (
            expect_eq(end_offsets(ctx, target, mirrored_as), ends, f"end offsets of {mirrored_as}")
            or True
        ),
        f"{topic} is mirrored as {mirrored_as}",
        timeout_s,
    )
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
    return {
        (topic, int(partition)): int(offset)
        for topic, partition, offset in re.findall(
            rf"^{re.escape(group)} +(\S+) +(\d+) +(\d+) ", out, re.MULTILINE
        )
    }
