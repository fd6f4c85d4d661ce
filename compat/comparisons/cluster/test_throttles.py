"""Replication throttles with Ottla as the leader or as the follower, and their removal by the tool
that sets them.
"""

import time

import pytest

from compat.lib.cluster.mixed import MixedCluster
from compat.lib.harness import eventually, expect, expect_in
from compat.lib.replicas import states

JAVA, OTTLA = 1, 2
BYTES, BYTES_PER_S = 8_000_000, 500_000
# The minimum duration is half of the expected one, to allow for the initial burst before the
# throttle takes effect and for other traffic.
FASTEST_S = BYTES / BYTES_PER_S / 2


def throttle(ctx, broker, topic, side, node_id):
    """Throttles one side, leader or follower."""
    alter = ("kafka-configs", "--alter")
    ctx.tool(
        *alter,
        "--entity-type",
        "brokers",
        "--entity-name",
        node_id,
        "--add-config",
        f"{side}.replication.throttled.rate={BYTES_PER_S}",
        broker=broker,
    )
    ctx.tool(
        *alter,
        "--entity-type",
        "topics",
        "--entity-name",
        topic,
        "--add-config",
        f"{side}.replication.throttled.replicas=[0:{node_id}]",
        broker=broker,
    )


def move(ctx, broker, topic, to, *options):
    """Moves the replicas. Returns the duration, and the arguments for checking the state of the
    reassignment.
    """
    plan = ctx.work_dir / f"to-{to}.json"
    plan.write_text(
        f'{{"version":1,"partitions":[{{"topic":"{topic}","partition":0,"replicas":[{to}]}}]}}'
    )
    asked = ("--reassignment-json-file", plan)
    begun = time.monotonic()
    result = ctx.tool("kafka-reassign-partitions", "--execute", *asked, *options, broker=broker)
    eventually(
        lambda: states(ctx, topic, broker) == [(str(to), [to])],
        f"broker {to} has it alone",
        timeout_s=120,
    )
    return time.monotonic() - begun, asked, result


@pytest.mark.timeout(2700)
def test_throttled(ctx):
    """Replication throttles limit the rate."""
    cluster = MixedCluster(ctx)
    java, ottla = cluster.broker("kafka", JAVA), cluster.broker(ctx.suite.kind, OTTLA)
    cluster.wait_for_broker_count(2)
    topic = ctx.unique("t")
    ctx.tool(
        "kafka-topics", "--create", "--topic", topic, "--replica-assignment", JAVA, broker=java
    )
    ctx.tool(
        "kafka-producer-perf-test",
        "--topic",
        topic,
        "--num-records",
        BYTES // 1000,
        "--record-size",
        1000,
        "--throughput",
        -1,
        broker=java,
    )

    for side, to in (("follower", OTTLA), ("leader", JAVA)):
        throttle(ctx, java, topic, side, OTTLA)
        took, _, result = move(ctx, java, topic, to)
        expect(took > FASTEST_S, f"Ottla as {side}: {BYTES} bytes took {took:.1f} s", result)

    # The tool's own throttle also applies, and is removed when the reassignment is complete.
    took, asked, result = move(ctx, java, topic, OTTLA, "--throttle", 4 * BYTES_PER_S)
    expect_in(
        f"The inter-broker throttle limit was set to {4 * BYTES_PER_S} B/s", result.out, result
    )
    expect(took > FASTEST_S / 4, f"with --throttle {BYTES} bytes took {took:.1f} s", result)
    result = ctx.tool("kafka-reassign-partitions", "--verify", *asked, broker=ottla)
    expect_in("Clearing topic-level throttles", result.out, result)
    describe = ("kafka-configs", "--describe", "--entity-type", "topics", "--entity-name", topic)
    eventually(
        lambda: "throttled" not in ctx.tool(*describe, broker=ottla).out,
        "the throttles of the topic are removed",
    )
