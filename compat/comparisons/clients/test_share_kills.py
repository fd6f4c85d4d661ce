"""Share consumers while their broker is killed repeatedly. They log the records that they receive
and the results of their acknowledgements. No record is lost, and acknowledged records are not
delivered again.
"""

import json
from collections import Counter

import pytest

from compat.lib.harness import eventually
from compat.lib.jvm import table

PROMPT = {
    "group.share.min.heartbeat.interval.ms": 100,
    "group.share.heartbeat.interval.ms": 200,
    "group.share.min.session.timeout.ms": 1000,
    "group.share.session.timeout.ms": 6000,
    "group.share.assignment.interval.ms": 100,
    "group.share.min.record.lock.duration.ms": 1000,
}
READERS, KILLS, STEP = 3, 3, 400


def offsets(reader, name):
    """Returns the offsets by partition that the consumer has printed under this name, without
    failures.
    """
    for line in reader.out.splitlines():
        said = json.loads(line) if line.startswith("{") and line.endswith("}") else {}
        if said.get("name") == name and said.get("success", True):
            for partition in said["partitions"]:
                yield from ((partition["partition"], offset) for offset in partition["offsets"])


@pytest.mark.timeout(1200)
def test_killed_under_load(ctx):
    """Share groups: kill -9 under load loses no record and no acknowledgement."""
    broker = ctx.new_broker(PROMPT)
    topic, group = ctx.topic("load", partitions=2, broker=broker), ctx.unique("share")
    settings = "share.auto.offset.reset=earliest,share.record.lock.duration.ms=5000"
    ctx.tool(
        "kafka-configs",
        "--alter",
        "--entity-type",
        "groups",
        "--entity-name",
        group,
        "--add-config",
        settings,
        broker=broker,
    )
    options = ("--topic", topic, "--group-id", group, "--acknowledgement-mode", "sync")
    readers = [
        ctx.tool_start("kafka-verifiable-share-consumer", *options, broker=broker)
        for _ in range(READERS)
    ]
    # Records have keys, so that both partitions get some: a partition that never had a record shows
    # no lag.
    limits = ("--throughput", 300, "--acks", "-1", "--repeating-keys", 10)
    writer = ctx.tool_start("kafka-verifiable-producer", "--topic", topic, *limits, broker=broker)

    def acknowledged():
        return Counter(
            offset for reader in readers for offset in offsets(reader, "offsets_acknowledged")
        )

    def go_on():
        before = len(acknowledged())
        eventually(
            lambda: len(acknowledged()) > before + STEP,
            f"{STEP} more records are acknowledged",
            timeout_s=60,
        )

    for _ in range(KILLS):
        go_on()
        broker.kill9()
        broker.start()
    go_on()
    writer.stop()

    def nothing_is_left():
        shown = ctx.tool(
            "kafka-share-groups", "--describe", "--offsets", "--group", group, broker=broker
        ).out
        return [row["LAG"] for row in table(shown, "GROUP")] == ["0", "0"]

    eventually(nothing_is_left, "all records are acknowledged", timeout_s=60)
    for reader in readers:
        reader.stop()
    ends = ctx.tool("kafka-get-offsets", "--topic", topic, broker=broker).lines
    written = {
        (int(partition), offset)
        for _, partition, end in (line.rsplit(":", 2) for line in ends)
        for offset in range(int(end))
    }
    given = {offset for reader in readers for offset in offsets(reader, "records_consumed")}
    assert written == given, (
        f"{len(written - given)} of {len(written)} records were not delivered:"
        f" {sorted(written - given)[:10]}"
    )
    twice = sorted(offset for offset, times in acknowledged().items() if times > 1)
    assert not twice, (
        f"{len(twice)} records were delivered again after their acknowledgement was confirmed:"
        f" {twice[:10]}"
    )
