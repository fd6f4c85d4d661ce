"""`ottla scrub` in a cluster with brokers of Apache Kafka and Ottla."""

import json
import os
import struct

import pytest

from compat.lib.cluster.mixed import MixedCluster
from compat.lib.harness import eventually, expect_eq, expect_in
from compat.lib.replicas import BROKERS, batches, replicated, send, wait_in_sync

OTTLA = 2


def ottla(ctx, broker, *arguments, rc=0):
    return ctx.sh(os.environ["OTTLA_BIN"], *arguments, "-b", broker.bootstrap, rc=rc)


def remove_second_batch(broker, topic):
    """Leaves the gap of a follower that has skipped a damaged batch of its leader. Returns the
    first missing offset.
    """
    segment = broker.partition_dir(topic) / f"{0:020}.log"
    data = segment.read_bytes()
    start = 12 + struct.unpack_from(">i", data, 8)[0]
    offset, length = struct.unpack_from(">qi", data, start)
    segment.write_bytes(data[:start] + data[start + 12 + length :])
    segment.with_suffix(".index").unlink()
    return offset


@pytest.mark.ottla
@pytest.mark.timeout(1800)
def test_inherited_gap(ctx):
    """A comparison finds a gap on a broker of Apache Kafka. After Ottla has taken over that broker,
    a scrub fills it.
    """
    cluster = MixedCluster(ctx, kind="ottla")
    brokers = {
        node_id: cluster.broker("ottla" if node_id == OTTLA else "kafka", node_id)
        for node_id in BROKERS
    }
    cluster.wait_for_broker_count(len(BROKERS))
    topic, damaged = replicated(ctx, brokers[OTTLA]), brokers[3]
    wait_in_sync(ctx, topic, damaged)
    sent = []
    while batches(damaged, topic, 0).count(b"line ") < 100:
        send(ctx, topic, brokers[OTTLA], sent)
    ottla(ctx, damaged, "topic", "trim", topic, "--partition", 1, "--before", "end", "--yes")
    expect_in("found no difference", ottla(ctx, damaged, "scrub", topic, "--compare").out)
    expect_in("broker 1: it is not an Ottla broker", ottla(ctx, damaged, "scrub", topic).err)

    damaged.stop()
    offset = remove_second_batch(damaged, topic)
    damaged.start()
    wait_in_sync(ctx, topic, damaged)
    differences = json.loads(
        ottla(ctx, damaged, "scrub", topic, "--compare", "-o", "json", rc=1).out
    )["differences"]
    expect_eq(
        [
            (row["partition"], row["first_offset"], row["kind"], row["brokers"])
            for row in differences
        ],
        [(0, offset, "missing", [3])],
    )

    damaged.stop()
    damaged.hand_over("ottla").start()
    wait_in_sync(ctx, topic, damaged)
    findings = json.loads(ottla(ctx, damaged, "scrub", "--broker", 3, "-o", "json").out)["findings"]
    expect_eq(
        [(row["partition"], row["first_offset"], row["kind"]) for row in findings],
        [(0, offset, "offset_gap")],
    )
    eventually(
        lambda: batches(damaged, topic, 0) == batches(brokers[1], topic, 0), "the gap is filled"
    )
    ottla(ctx, damaged, "scrub", topic, "--compare")
