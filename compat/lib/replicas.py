"""A topic with three partitions of three replicas, and functions that write to it, verify its
replicas and simulate a power failure. `ctx` is the context of the test, which runs Kafka's tools.
"""
# The functions that loops define are called in the same iteration.
# ruff: noqa: B023

import os
import random
import re

from compat.lib.batches import HEADER, Header
from compat.lib.harness import eventually, expect, expect_in

BROKERS = (1, 2, 3)
# Partition 0 is led by broker 1, partition 1 by broker 2, and partition 2 by broker 3.
ASSIGNMENT = "1:2:3,2:3:1,3:1:2"
# The number of records per call of send().
PER_ROUND = 300
# A broker may reject the first request of a new producer because it is not the leader yet, and
# accept the second. The first one then fails with OUT_OF_ORDER_SEQUENCE_NUMBER.
ONE_IN_FLIGHT = ("--producer-property", "max.in.flight.requests.per.connection=1")


def replicated(ctx, broker):
    """Creates a topic with `min.insync.replicas=2` and returns its name."""
    topic = ctx.unique("replicated")
    result = ctx.tool(
        "kafka-topics",
        "--create",
        "--topic",
        topic,
        "--replica-assignment",
        ASSIGNMENT,
        "--config",
        "min.insync.replicas=2",
        broker=broker,
    )
    expect_in(f"Created topic {topic}.", result.out, result)
    return topic


def states(ctx, topic, broker):
    """Returns the leader and the ISR of each partition."""
    result = ctx.tool("kafka-topics", "--describe", "--topic", topic, broker=broker)
    rows = re.findall(r"Leader: (-?\d+|none)\s.*?Isr: ([\d,]*)", result.out)
    return [
        (leader, sorted(int(member) for member in isr.split(",") if member)) for leader, isr in rows
    ]


def wait_in_sync(ctx, topic, broker, members=BROKERS):
    wanted = sorted(members)

    def is_in_sync():
        partitions = states(ctx, topic, broker)
        return len(partitions) == 3 and all(isr == wanted for _, isr in partitions)

    eventually(is_in_sync, f"the ISR {wanted}", timeout_s=60)


def batches(broker, topic, partition):
    """Returns the bytes of the log, independent of its segments."""
    files = sorted(broker.partition_dir(topic, partition).glob("*.log"))
    return b"".join(file.read_bytes() for file in files)


def send(ctx, topic, broker, sent):
    """Writes PER_ROUND numbered lines with acks=all, and appends them to the list `sent`. Fails if
    the producer fails.
    """
    lines = [f"line {number}" for number in range(len(sent), len(sent) + PER_ROUND)]
    # By default, the tool gives up after three attempts, which take less time than some leaders
    # need for a new topic.
    options = (
        "--message-send-max-retries",
        "100",
        "--producer-property",
        "acks=all",
        "--producer-property",
        "batch.size=500",
    )
    result = ctx.produce(topic, lines, *options, *ONE_IN_FLIGHT, broker=broker)
    # The console producer logs a failed send, but still exits with 0.
    expect("ERROR" not in result.out + result.err, "not everything was acknowledged", result)
    sent += lines


def expect_same_bytes(brokers, topic):
    for partition in range(len(BROKERS)):
        eventually(
            lambda: len({batches(broker, topic, partition) for broker in brokers}) == 1,
            f"the replicas of partition {partition} are the same bytes",
        )
        # Empty logs would be equal too.
        expect(all(batches(broker, topic, partition) for broker in brokers), "there are records")


def power_cut(node):
    """Kills the node, and removes some of the last batches after the recovery point of each log, as
    a power failure may do.
    """
    node.kill9()

    for log_dir in node.log_dirs:
        recovery_points = _read_checkpoint(log_dir / "recovery-point-offset-checkpoint")
        for partition_dir in filter(_is_data_partition, log_dir.iterdir()):
            _truncate_at_random(partition_dir, recovery_points.get(partition_dir.name, 0))


def _truncate_at_random(partition_dir, recovery_point):
    # There may be no segment if the cleaner was interrupted before renaming its result.
    last_segment = max(partition_dir.glob("*.log"), default=None)
    if last_segment:
        sizes = _truncation_sizes(last_segment, recovery_point)
        os.truncate(last_segment, random.choice(sizes))


def _is_data_partition(path):
    """Returns whether this is the directory of a partition other than the metadata log, whose
    records are synced and so survive a power failure.
    """
    return re.fullmatch(r".+-\d+", path.name) and not path.name.startswith("__cluster_metadata")


def _read_checkpoint(checkpoint):
    """Returns the offsets of a checkpoint by partition."""
    if not checkpoint.exists():
        return {}

    # The first two lines are the version and the number of entries.
    rows = (line.rsplit(" ", 2) for line in checkpoint.read_text().splitlines()[2:])
    return {f"{topic}-{partition}": int(offset) for topic, partition, offset in rows}


def _truncation_sizes(path, first_offset):
    """Returns the sizes to which the segment can be truncated without losing a record before
    `first_offset`: the position of each batch from that offset on, and the full size.
    """
    data = path.read_bytes()
    position = 0
    sizes = []
    while position + HEADER.size <= len(data):
        header = Header.decode(data, position)
        if header.base_offset >= first_offset:
            sizes.append(position)
        position += header.batch_bytes
    return [*sizes, len(data)]
