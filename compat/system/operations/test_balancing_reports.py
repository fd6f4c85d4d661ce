"""The situations of public bug reports about other balancers and rollers."""

import shutil
import time

import pytest

from compat.lib import text_batches
from compat.lib.cluster.base import BROKER, CONTROLLER
from compat.lib.cluster.requests import stays
from compat.lib.harness import eventually, expect_in
from compat.system.operations.balancing import (
    Command,
    configs,
    configure,
    create,
    expect_configs,
    expect_records,
    fill,
    hold,
    replicas,
    roll,
    run,
    running,
    start,
    wait_until_unregistered,
)

pytestmark = [pytest.mark.slow, pytest.mark.ottla, pytest.mark.timeout(900)]

NODES = ("--nodes", "1,2,3", "--timeout", "90s")
CHECKPOINTS = {"replica.high.watermark.checkpoint.interval.ms": 500}


def fail(log_dir):
    log_dir.rename(log_dir.with_suffix(".failed"))
    log_dir.touch()


def mend(log_dir):
    log_dir.unlink()
    log_dir.with_suffix(".failed").rename(log_dir)


def fail_second_dir(cluster, broker, topic, count):
    log_dir = cluster[broker].log_dirs[1]
    lost = [partition for partition in range(count) if (log_dir / f"{topic}-{partition}").is_dir()]
    fail(log_dir)
    fill(cluster, topic, lost[0], 1)
    for partition in lost:
        cluster.wait_for(topic, partition, offline=[broker])
    return log_dir


def write(cluster, topic, partition=0):
    return cluster.leader(topic, partition).produce(
        topic, text_batches.encode(["v"]), partition, timeout_s=3
    )["ErrorCode"]


def test_decommission_in_maintenance(ctx):
    """redpanda#5601: a broker does not return from its maintenance, and is decommissioned."""
    cluster = start(ctx, 4)
    create(cluster, "t", [4, 1, 2], [2, 3, 4], kilobytes=10, min_insync_replicas=2)
    run(cluster, "broker", "maintenance", "begin", 4, "--wait")
    cluster[4].stop()
    command = Command(cluster, "broker", "decommission", 4, "--yes")
    eventually(
        lambda: "after `ottla broker maintenance end 4`" in command.path.read_text(),
        "the command names its obstacle",
        60,
    )
    run(cluster, "broker", "maintenance", "end", 4)
    expect_in("is unregistered", command.output())


def test_roll_with_failed_dir(ctx):
    """strimzi#12725: a restart would bring back a log directory, whose partitions keep the other
    brokers from restarting.
    """
    cluster = start(ctx, 3, settings=CHECKPOINTS, log_dirs=2)
    create(cluster, "t", *[[1, 2, 3]] * 4, kilobytes=1, min_insync_replicas=2)
    mend(fail_second_dir(cluster, 3, "t", 4))
    roll(cluster, *NODES)


@pytest.mark.parametrize("leader", ["ottla", "kafka"])
def test_offline_replica_in_isr(ctx, leader):
    """strimzi#12725: the idle replicas of a failed log directory stay out of the ISR, and do not
    count when another broker is stopped.
    """
    cluster = start(
        ctx, 3, kafka=[1] if leader == "kafka" else [], settings=CHECKPOINTS, log_dirs=2
    )
    create(cluster, "t", *[[1, 2]] * 8, kilobytes=1)
    log_dir = cluster[2].log_dirs[1]
    lost = [partition for partition in range(8) if (log_dir / f"t-{partition}").is_dir()]
    fail_second_dir(cluster, 2, "t", 8)
    stays(
        lambda: all(cluster.state("t", partition).isr == [1] for partition in lost),
        "the offline replicas are not in sync",
        8,
    )
    expect_in("fewer in-sync replicas", run(cluster, "broker", "maintenance", "begin", 1, rc=1).err)
    # The replicas return on a new disk (decision 33).
    cluster[2].stop()
    log_dir.unlink()
    cluster[2].format().start()
    for partition in lost:
        cluster.wait_for("t", partition, isr=[1, 2], offline=[])


def test_factor_below_min_isr(ctx):
    """strimzi#2964: a topic with one replica and min.insync.replicas=2."""
    cluster = start(ctx, 3, settings={"min.insync.replicas": 2})
    create(cluster, "t", [1], [2], kilobytes=1)
    roll(cluster, *NODES, rc=1)
    roll(cluster, *NODES, "--allow-unavailable")
    expect_in(
        "reject writes with acks=all while they are copied",
        run(cluster, "topic", "alter", "t", "-r", 3, "--yes").out,
    )
    roll(cluster, *NODES)


def test_lower_factor_in_maintenance(ctx):
    """strimzi/proposals#103: a reassignment would remove a replica on which the check for a restart
    has relied.
    """
    cluster = start(ctx, 3, racks="aab")
    create(cluster, "t", [1, 2, 3], [2, 3, 1], [3, 1, 2], kilobytes=1, min_insync_replicas=2)
    run(cluster, "broker", "maintenance", "begin", 3, "--wait")
    command = Command(cluster, "topic", "alter", "t", "-r", 2, "--yes")
    eventually(
        lambda: "are on brokers that are in maintenance" in command.path.read_text(),
        "the command names its obstacle",
        30,
    )
    stays(lambda: replicas(cluster) == {1: 3, 2: 3, 3: 3}, "no replica is removed", 5)
    run(cluster, "broker", "maintenance", "end", 3)
    command.output()
    assert [write(cluster, "t", partition) for partition in range(3)] == [0] * 3


@pytest.mark.parametrize("failing", [1, 2], ids=["source", "destination"])
def test_disk_fails_during_move(ctx, failing):
    """strimzi#9015: a log directory goes offline during moves between disks."""
    cluster = start(ctx, 3, settings=CHECKPOINTS, log_dirs=3)
    create(cluster, "t", *[[1, 2]] * 6, kilobytes=3000)
    broker, rate = cluster[2], "replica.alter.log.dirs.io.max.bytes.per.second"
    configure(cluster, "broker/2", rate, 100)
    command = Command(
        cluster, "broker", "decommission", 2, "--log-dir", broker.log_dirs[1], "--yes"
    )
    eventually(lambda: list(broker.log_dirs[2].glob("t-*-future")), "a future replica exists", 30)
    fail(broker.log_dirs[failing])
    for partition in range(6):
        fill(cluster, "t", partition, 1)
    eventually(
        lambda: any(cluster.state("t", partition).offline for partition in range(6)),
        "the directory is offline",
    )
    configure(cluster, "broker/2", rate, None)
    command.output()
    run(cluster, "balance", "stop", "--yes")
    expect_records(cluster, "t", 6 * 3001)


@pytest.mark.parametrize(
    ("brokers", "controllers"),
    [(1, 1), (1, 0), (3, 0)],
    ids=["broker", "only-voter", "dynamic-voter"],
)
def test_remove_dir_with_metadata(ctx, brokers, controllers):
    """strimzi#13153: the removed log directory has the metadata log. The operator follows the
    printed steps.
    """
    cluster = start(ctx, brokers, controllers, log_dirs=2, is_dynamic=brokers > 1)
    create(cluster, "t", *[[1]] * 4, kilobytes=10)
    node, before = cluster[1], configs(cluster)
    steps = run(cluster, "broker", "decommission", 1, "--log-dir", node.log_dirs[0], "--yes").out
    assert ("metadata.log.dir" in steps, "Uncordon" in steps) == (controllers == 0, False), steps
    node.stop()
    removed = node.log_dirs.pop(0)
    if controllers == 0:
        node.overrides["metadata.log.dir"] = copy = node.work_dir / "metadata"
        shutil.copytree(removed / "__cluster_metadata-0", copy / "__cluster_metadata-0")
        shutil.copy(removed / "meta.properties", copy)
    node.start()
    expect_records(cluster, "t", 40)
    expect_configs(cluster, before)
    if brokers > 1:
        # This needs node 1 as a voter.
        run(cluster, "broker", "maintenance", "begin", 2, "--wait")


@pytest.mark.ci
def test_lower_factor_with_dead_broker(ctx):
    """kafkactl#256: the factor is lowered while a broker is down."""
    cluster = start(ctx, 3)
    create(cluster, "t", [1, 2], [2, 3], [3, 1], kilobytes=10)
    before = configs(cluster)
    cluster[3].kill9()
    run(cluster, "topic", "alter", "t", "-r", 1, "--yes")
    expect_records(cluster, "t", 30)
    cluster[3].start()
    expect_configs(cluster, before)


@pytest.mark.ci
def test_drain_beside_dead_broker(ctx):
    """kafka#21114: a replica that neither leaves nor joins is offline."""
    cluster = start(ctx, 4)
    create(cluster, "t", [1, 2, 3], [3, 2, 1], [2, 3, 1], min_insync_replicas=2)
    cluster[2].kill9()
    cluster.wait_for_brokers([1, 3, 4])
    run(cluster, "broker", "decommission", 3, "--yes")
    run(cluster, "topic", "alter", "t", "-r", 2, "--yes")
    expect_records(cluster, "t", 600)


def test_stop_keeps_factor(ctx):
    """cruise-control#1226: moves are started and stopped repeatedly."""
    cluster = start(ctx, 4)
    create(cluster, "t", *[[3, 4], [4, 3], [1, 3]] * 2, kilobytes=500)
    before = configs(cluster)
    hold(cluster, 2)
    for _ in range(3):
        run(cluster, "broker", "decommission", "3,4", "--yes", "--no-wait")
        running(cluster)
        time.sleep(3)
        run(cluster, "balance", "stop", "--yes")
        assert [len(cluster.state("t", partition).replicas) for partition in range(6)] == [2] * 6
    hold(cluster, 2, bytes_per_s=None)
    expect_configs(cluster, before)
    expect_records(cluster, "t", 3000)


def test_broker_role_removed(ctx):
    """strimzi#11477: a combined node is drained, and becomes a dedicated controller."""
    cluster = start(ctx, 3, 0)
    create(cluster, "t", [3, 1], [2, 3], kilobytes=10)
    run(cluster, "broker", "decommission", 3, "--yes")
    cluster[3].stop()
    cluster[3].role = CONTROLLER
    cluster[3].start()
    wait_until_unregistered(cluster, 3)
    roll(cluster, "--timeout", "90s")


def test_one_broker_in_a_rack(ctx):
    """redpanda#6058: one of three racks gets a second broker."""
    cluster = start(ctx, 3, racks="abc")
    cluster.create("t", *[[1, 2, 3], [2, 3, 1], [3, 1, 2]] * 12)
    node = cluster.add(BROKER, 4)
    node.overrides["broker.rack"] = "a"
    node.format().start()
    run(cluster, "balance", "run", "--yes")
    counts = replicas(cluster)
    assert counts[2] == counts[3] == 36 and counts[4] >= 16, counts


def test_bad_disk_repair(ctx):
    """cruise-control#1822: a disk fails while all brokers have all partitions. Then a broker is
    added.
    """
    cluster = start(ctx, 3, settings=CHECKPOINTS, log_dirs=3)
    create(cluster, "t", *[[1, 2, 3]] * 6, kilobytes=1, min_insync_replicas=2)
    log_dir = fail_second_dir(cluster, 3, "t", 6)
    run(cluster, "broker", "decommission", 3, "--log-dir", log_dir, "--yes", rc=1)
    run(cluster, "balance", "run", "--leaders-only", "--yes")
    cluster.add(BROKER, 4).format().start()
    run(cluster, "broker", "decommission", 3, "--log-dir", log_dir, "--yes")
    assert all(len(cluster.state("t", partition).isr) == 3 for partition in range(6))
