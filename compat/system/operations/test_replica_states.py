"""The states of docs/operating/replica-states.md in a running cluster, and the configs that store
some of them (decision 42).
"""

import json
import re
from contextlib import ExitStack, suppress

import pytest

from compat.lib import text_batches
from compat.lib.cluster.production import ProductionCluster
from compat.lib.cluster.requests import BROKER_RESOURCE, TOPIC_RESOURCE, succeeded
from compat.lib.disks import Disk
from compat.lib.harness import CheckFailed, eventually, expect_eq, expect_in
from compat.system.operations.balancing import (
    BROKER_SOURCE,
    DEFAULT_SOURCE,
    TOPIC_SOURCE,
    configs,
    create,
    hold,
    replicas,
    roll,
    run,
    running,
    start,
    wait_until_unregistered,
)

pytestmark = [pytest.mark.slow, pytest.mark.ottla]

POLICY_VIOLATION = 44


def health(cluster):
    """Returns the problems and the warnings as one text."""
    report = json.loads(run(cluster, "cluster", "health", "-o", "json", rc=None).out)
    return "\n".join(report["problems"] + report["warnings"])


def placed_brokers(cluster):
    """Returns the brokers on which the controller places a new topic with one replica."""
    topic = cluster.ctx.unique("placed")
    succeeded(
        cluster[1].call(
            "CreateTopics",
            Topics=[{"Name": topic, "NumPartitions": 6, "ReplicationFactor": 1}],
            timeoutMs=25000,
        )["Topics"][0]
    )
    cluster.wait_for(topic, 5, cluster[1])
    brokers = {cluster.state(topic, partition, cluster[1]).replicas[0] for partition in range(6)}
    cluster.delete(topic)
    return brokers


def request_lock(cluster, node_id):
    """Returns the error code of the controller's own check."""
    change = {"Name": f"ottla.balancer.maintenance.{node_id}", "Value": "9000000000000"}
    resource = {"ResourceType": BROKER_RESOURCE, "ResourceName": "", "Configs": [change]}
    return cluster[1].call("IncrementalAlterConfigs", Resources=[resource], ValidateOnly=True)[
        "Responses"
    ][0]["ErrorCode"]


@pytest.mark.ci
@pytest.mark.parametrize("fault", ["full", "hanging"])
def test_impaired_disk(ctx, fault):
    """A replica that is still in the ISR, but whose disk accepts no writes, replaces no other. Its
    broker gets no new partitions. Requires root.
    """
    cluster = ProductionCluster(ctx, 3, settings={"replica.lag.time.max.ms": 600000}, start=False)
    broker = cluster[3]
    broker.overrides["metadata.log.dir"] = broker.work_dir / "metadata"
    with ExitStack() as stack:
        disk = stack.enter_context(Disk(broker.log_dirs[0], size_mib=24))
        stack.callback(lambda: broker.running() and broker.kill9())
        stack.callback(disk.thaw)
        cluster.start()
        cluster.create("t", [3, 2], min_insync_replicas=1)
        cluster.write("t", "before")
        if fault == "full":
            disk.fill()
        else:
            disk.freeze()
            with suppress(CheckFailed):
                broker.produce("t", text_batches.encode(["blocked"]), acks=1, wait_s=1)
        eventually(
            lambda: request_lock(cluster, 2) == POLICY_VIOLATION,
            "the controller refuses the lock",
            20,
        )
        assert cluster.state("t").isr == [2, 3]
        expect_in(
            "of broker 3 is full" if fault == "full" else "of broker 3 hangs", health(cluster)
        )
        expect_in("broker 3 has a", run(cluster, "broker", "maintenance", "begin", 2, rc=1).err)
        assert placed_brokers(cluster) == {1, 2}
        run(cluster, "broker", "maintenance", "begin", 3, "--wait")
        cluster.wait_for("t", leader=2)
        disk.thaw()
        disk.unfill()
        run(cluster, "broker", "maintenance", "end", 3)
        cluster.write("t", "after")
        eventually(lambda: request_lock(cluster, 2) == 0, "the controller grants the lock", 20)


@pytest.mark.parametrize("kafka", [(), (101,)], ids=["ottla", "kafka"])
def test_other_tools(ctx, kafka):
    """A lock, a decommission and its throttles survive AlterConfigs, and a tool that deletes all
    configs that it does not know.
    """
    cluster = start(ctx, 4, kafka=kafka, settings={"authorizer.class.name": None})
    create(cluster, "t", [1, 2], min_insync_replicas=1)
    create(cluster, "moving", [3])
    run(cluster, "broker", "maintenance", "begin", 1)
    hold(cluster, 2, 4)
    run(cluster, "broker", "decommission", 3, "--yes", "--no-wait")
    running(cluster)
    expect_in("Node 1 is in maintenance", health(cluster))
    run(cluster, "cluster", "health", "--can-stop", 2, rc=1)

    def keys():
        # The rate of a throttle depends on the writes, and its marker contains it.
        return {
            (resource, re.sub(r"rate\.\d+$", "rate", name)) for resource, name in configs(cluster)
        }

    before = eventually(
        lambda: ("3", "cordoned.log.dirs") in (found := keys()) and found, "broker 3 is cordoned"
    )
    assert ("", "ottla.balancer.drain.3") in before
    resources = [
        (BROKER_RESOURCE, "", DEFAULT_SOURCE, {"min.insync.replicas": "1"}),
        (BROKER_RESOURCE, "3", BROKER_SOURCE, {}),
        (TOPIC_RESOURCE, "moving", TOPIC_SOURCE, {}),
    ]
    for kind, name, source, wanted in resources:
        resource = {"ResourceType": kind, "ResourceName": name}
        succeeded(
            cluster[3].call(
                "AlterConfigs",
                Resources=[
                    {
                        **resource,
                        "Configs": [{"Name": key, "Value": value} for key, value in wanted.items()],
                    }
                ],
            )["Responses"][0]
        )
        eventually(lambda: expect_eq(keys(), before, "keys") or True, "all keys are back", 20)
        listed = succeeded(
            cluster[3].call("DescribeConfigs", Resources=[{**resource, "ConfigurationKeys": None}])[
                "Results"
            ][0]
        )["Configs"]
        unknown = [
            {"Name": config["Name"], "ConfigOperation": 1, "Value": None}
            for config in listed
            if config["ConfigSource"] == source and config["Name"] not in wanted
        ]
        succeeded(
            cluster[3].call(
                "IncrementalAlterConfigs", Resources=[{**resource, "Configs": unknown}]
            )["Responses"][0]
        )
        eventually(lambda: expect_eq(keys(), before, "keys") or True, "all keys are back", 20)
    expect_in(
        "already in maintenance: 1", run(cluster, "broker", "maintenance", "begin", 2, rc=1).err
    )


def test_drained_broker_restarts(ctx):
    """A drained broker gets no replicas after restarts, with or without an unregistration between,
    until the decommission is cancelled.
    """
    cluster = start(ctx, 3)
    create(cluster, "t", [1, 3], kilobytes=1)
    run(cluster, "broker", "decommission", 3, "--yes")
    for _ in range(2):
        cluster[3].stop()
        wait_until_unregistered(cluster, 3)
        cluster[101].restart()
        cluster[3].start()
        assert placed_brokers(cluster) == {1, 2}
    expect_in("Broker 3 is being decommissioned", health(cluster))
    cluster[3].restart()
    assert placed_brokers(cluster) == {1, 2}
    run(cluster, "broker", "decommission", 3, "--cancel", "--yes")
    eventually(lambda: placed_brokers(cluster) == {1, 2, 3}, "broker 3 gets replicas")


def test_roll_during_a_decommission(ctx):
    """A roll does not wait for the leaders of a broker that is being decommissioned."""
    cluster = start(ctx, 3)
    create(cluster, "t", [3, 2], kilobytes=1, min_insync_replicas=1)
    run(cluster, "balance", "pause")
    run(cluster, "broker", "decommission", 3, "--yes", "--no-wait")
    assert roll(cluster, "--nodes", 3, "--timeout", "60s") == [3]
    cluster.wait_for("t", leader=2, isr=[2, 3])


def test_balancer_at_the_replica_limit(ctx):
    """The balancer fills a broker up to its limit, and refuses a decommission that would exceed
    it.
    """
    cluster = ProductionCluster(ctx, 2, start=False)
    cluster[2].overrides["ottla.broker.max.replicas"] = 2
    cluster.start()
    cluster.create("t", *[[1]] * 12)
    run(cluster, "balance", "run", "--yes")
    assert replicas(cluster) == {1: 10, 2: 2}
    expect_in("replica-limit", run(cluster, "broker", "decommission", 1, "--yes", rc=1).err)
    expect_in("ottla.broker.max.replicas is 2", health(cluster))
    cluster.create("new", [1])
    expect_in("replica-limit", run(cluster, "reassign", "plan", "new", "--to", 2, rc=1).err)
