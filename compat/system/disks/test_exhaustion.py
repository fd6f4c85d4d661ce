"""A node without disk space or file descriptors does not stall its cluster, and takes part again
without a restart.

The disks are ext4 file systems on loop devices, and the limit of open files is lowered for the
running process. See decisions 11, 19 and 25.
"""

import contextlib
import json
import os
import resource
import subprocess
import time
from pathlib import Path

import pytest

from compat.lib.batches import batch
from compat.lib.cluster.base import COMBINED
from compat.lib.cluster.mixed import MixedCluster
from compat.lib.disks import Disk
from compat.lib.harness import eventually, expect, expect_eq
from compat.system.chaos.limits import file_descriptors
from compat.system.disks.raw_client import Client, Rejected, now_ms

pytestmark = [pytest.mark.ottla, pytest.mark.timeout(900)]

NEVER_MS = 3_600_000
# No follower leaves an ISR because of its lag, and no broker is fenced, within the time limit of a
# check.
NO_TIMEOUTS = {"replica.lag.time.max.ms": NEVER_MS, "broker.session.timeout.ms": NEVER_MS}
# A broker closes its connection to a controller that responds late, and cannot open another one
# without file descriptors. The timeout of a heartbeat depends on its interval.
PATIENT_BROKER = NO_TIMEOUTS | {
    "broker.heartbeat.interval.ms": 30_000,
    "controller.quorum.request.timeout.ms": 30_000,
}
MIN_ISR = {"min.insync.replicas": 2}
# A controller reacts to a lack of file descriptors within this time. Checks that expect no reaction
# wait this long.
REACTION_S = 15
STORAGE_ERROR = 56
METADATA = "__cluster_metadata-0"


def state(client, topic, index=0):
    """Returns the leader and the ISR."""
    partitions = client.topics().get(topic)
    return partitions and (partitions[index]["LeaderId"], sorted(partitions[index]["IsrNodes"]))


def wait_for(broker, topic, leader, isr, index=0):
    def is_reached():
        with Client(broker) as client:
            expect_eq(
                state(client, topic, index), (leader, isr), f"leader and ISR of {topic}-{index}"
            )
        return True

    eventually(is_reached, "the partition has changed", timeout_s=60)


def create(broker, topic, *replicas):
    with Client(broker) as client:
        client.create_topic(topic, MIN_ISR, replicas)
    for index, ids in enumerate(replicas):
        wait_for(broker, topic, ids[0], sorted(ids), index)


def record(size_bytes=10):
    return batch([bytes(size_bytes)], timestamp=now_ms())


def write(broker, topic, index=0):
    """Writes a record with acks=all on a new connection, and returns its offset."""
    with Client(broker) as client:
        return client.produce((topic, index), record())


def quorum_leader(node):
    """Returns the id and the epoch of the active controller that a node knows. DescribeQuorum could
    require a new connection.
    """
    stored = json.loads((node.data_dir / METADATA / "quorum-state").read_text())
    return stored["leaderId"], stored["leaderEpoch"]


def active(cluster, node):
    return eventually(
        lambda: next(
            (voter for voter in cluster.controllers if voter.id == quorum_leader(node)[0]), None
        ),
        "an active controller",
        timeout_s=60,
    )


def metadata_log(node):
    return b"".join(path.read_bytes() for path in (node.data_dir / METADATA).glob("*.log"))


def is_connected(node, port):
    """Returns whether the node has an established connection to this port."""
    sockets = set()
    for descriptor in Path(f"/proc/{node.pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            sockets.add(os.readlink(descriptor))
    rows = (
        line.split()
        for table in ("tcp", "tcp6")
        if (path := Path("/proc/net", table)).exists()
        for line in path.read_text().splitlines()
    )
    return any(
        row[2].endswith(f":{port:04X}") and row[3] == "01" and f"socket:[{row[9]}]" in sockets
        for row in rows
    )


def fill_metadata_log(cluster):
    """Writes metadata until all nodes have opened the indexes of the metadata log, as in a cluster
    that has run for a minute.
    """
    broker = cluster.brokers[-1]
    with Client(broker) as client:
        client.create_topic("filler", replicas=[(broker.id,)] * 100)
        client.delete_topic("filler")
    nodes = [node for node in cluster.brokers + cluster.controllers if node.running()]
    eventually(
        lambda: all(any((node.data_dir / METADATA).glob("*.timeindex")) for node in nodes),
        "the indexes",
        timeout_s=60,
    )


@contextlib.contextmanager
def without_descriptors(*nodes):
    with contextlib.ExitStack() as stack:
        for node in nodes:
            stack.enter_context(file_descriptors(node.pid))
        yield
    expect(all(node.running() for node in nodes), "a node has exited")


@contextlib.contextmanager
def on_own_disk(ctx, node, index=0):
    """Restarts a node with one of its log directories on a small disk."""
    with Disk(ctx.work_dir / ctx.unique("disk"), size_mib=64) as disk:
        node.stop()
        ctx.sh("mv", node.log_dirs[index], disk.path / "data")
        node.log_dirs[index] = disk.path / "data"
        try:
            node.start()
            yield disk
        finally:
            node.kill9()


@pytest.mark.parametrize("controller", ["ottla", "kafka"])
def test_broker_without_descriptors(ctx, controller):
    """The broker leaves its ISRs, although no request reaches it."""
    cluster = MixedCluster(ctx, kind=controller, settings=NO_TIMEOUTS)
    sick, second, third, _ = (
        cluster.broker("ottla", node_id, settings=PATIENT_BROKER) for node_id in (1, 2, 3, 4)
    )
    fill_metadata_log(cluster)
    create(second, "orders", (1, 2, 3), (3, 1, 4))
    create(second, "single", (1,))
    expect_eq(
        [write(sick, "orders"), write(third, "orders", 1), write(sick, "single")],
        [0, 0, 0],
        "offsets",
    )
    with without_descriptors(sick):
        wait_for(second, "orders", 2, [2, 3])
        wait_for(second, "orders", 3, [3, 4], index=1)
        expect_eq([write(second, "orders"), write(third, "orders", 1)], [1, 1], "offsets")
        with Client(second) as client:
            client.create_topic("new", MIN_ISR, [(1, 2, 3)])
        wait_for(second, "new", 2, [2, 3])
        wait_for(second, "single", 1, [1])
    wait_for(second, "orders", 2, [1, 2, 3])
    wait_for(second, "orders", 3, [1, 3, 4], index=1)
    wait_for(second, "new", 2, [1, 2, 3])
    expect_eq(write(sick, "single"), 1, "offset")


@pytest.mark.ci
def test_idle_segments_are_closed_for_connections(ctx):
    broker = ctx.new_broker(
        {
            "log.initial.task.delay.ms": NEVER_MS,
            "replica.high.watermark.checkpoint.interval.ms": NEVER_MS,
        }
    )
    create(broker, "orders", *[(1,)] * 50)
    with Client(broker) as client:
        for index in range(50):
            client.produce(("orders", index), record())
        # New descriptors get the lowest free number, and this limit is below all free ones.
        used = {int(name) for name in os.listdir(f"/proc/{broker.pid}/fd")}
        hard = resource.prlimit(broker.pid, resource.RLIMIT_NOFILE)[1]
        resource.prlimit(
            broker.pid, resource.RLIMIT_NOFILE, (min(set(range(len(used) + 1)) - used), hard)
        )
        expect_eq(write(broker, "orders"), 1, "offset")


@pytest.mark.ci
def test_follower_cannot_connect(ctx):
    """A restarted follower returns to the ISR, although the leader cannot accept its connection."""
    cluster = MixedCluster(ctx, kind="ottla", settings=NO_TIMEOUTS)
    sick, second, third = (
        cluster.broker("ottla", node_id, settings=PATIENT_BROKER) for node_id in (1, 2, 3)
    )
    fill_metadata_log(cluster)
    create(second, "orders", (1, 2, 3))
    write(sick, "orders")
    third.stop()
    with without_descriptors(sick):
        third.start()
        wait_for(second, "orders", 2, [2, 3])
        expect_eq(write(second, "orders"), 1, "offset")
    wait_for(second, "orders", 2, [1, 2, 3])


def test_all_brokers_without_descriptors(ctx):
    """Each partition keeps a leader with all records, and gets its ISR back."""
    cluster = MixedCluster(ctx, kind="ottla", settings=NO_TIMEOUTS)
    brokers = [cluster.broker("ottla", node_id, settings=PATIENT_BROKER) for node_id in (1, 2, 3)]
    fill_metadata_log(cluster)
    create(brokers[0], "orders", (1, 2, 3), (2, 3, 1), (3, 1, 2))
    for index, broker in enumerate(brokers):
        write(broker, "orders", index)
    with Client(brokers[0]) as client:

        def has_isrs_of(size):
            states = [state(client, "orders", index) for index in range(3)]
            assert all(leader >= 0 for leader, _ in states), states
            return all(len(isr) == size for _, isr in states)

        has_isrs_of(3)
        with without_descriptors(*brokers):
            eventually(lambda: has_isrs_of(1), "all but one replica have left", timeout_s=60)
        eventually(lambda: has_isrs_of(3), "complete ISRs", timeout_s=60)
        expect_eq(
            [
                write(brokers[state(client, "orders", index)[0] - 1], "orders", index)
                for index in range(3)
            ],
            [1, 1, 1],
            "offsets",
        )


@pytest.mark.parametrize("role", ["controller", COMBINED])
def test_controller_without_descriptors(ctx, role):
    """Another controller takes over, also after idle connections have expired. New brokers can then
    register.
    """
    cluster = MixedCluster(
        ctx, controllers=3, kind="ottla", role=role, settings={"connections.max.idle.ms": 12_000}
    )
    broker = cluster.broker("ottla", 11)
    fill_metadata_log(cluster)
    sick = active(cluster, broker)
    time.sleep(13)
    with without_descriptors(sick):
        eventually(
            lambda: active(cluster, broker) is not sick, "another active controller", timeout_s=60
        )
        new = cluster.broker("ottla", 12)
        create(broker, "orders", (12, 11))
        write(new, "orders")
    # The remaining controller needs the vote of the one that has recovered.
    successor = active(cluster, broker)
    successor.stop()
    eventually(
        lambda: active(cluster, broker) is not successor, "another active controller", timeout_s=60
    )


def test_controllers_of_kafka_take_over(ctx):
    cluster = MixedCluster(ctx, controllers=["ottla", "kafka", "kafka"])
    broker, sick = cluster.broker("ottla", 1), cluster.controllers[0]
    fill_metadata_log(cluster)
    while (leader := active(cluster, broker)) is not sick:
        leader.restart()
    # A restarted voter and the leader need a connection in each direction.
    for voter in cluster.controllers[1:]:
        eventually(
            lambda voter=voter: is_connected(sick, voter.controller_port),
            "a connection to the voter",
            timeout_s=60,
        )
    create(broker, "orders", (1,))
    eventually(
        lambda: all(b"orders" in metadata_log(voter) for voter in cluster.controllers),
        "all voters fetch",
        timeout_s=60,
    )
    with without_descriptors(sick):
        eventually(
            lambda: active(cluster, broker) is not sick, "another active controller", timeout_s=60
        )
        cluster.broker("ottla", 2)


@pytest.mark.parametrize(("voters", "sick"), [(1, 1), (3, 2), (3, 3)])
def test_no_healthy_majority(ctx, voters, sick):
    """The active controller stays, and serves the brokers that are connected."""
    cluster = MixedCluster(
        ctx,
        controllers=voters,
        kind="ottla",
        settings={"controller.quorum.fetch.timeout.ms": 10_000},
    )
    broker = cluster.broker("ottla", 1)
    fill_metadata_log(cluster)
    leader = active(cluster, broker)
    before = quorum_leader(broker)
    with without_descriptors(
        *sorted(cluster.controllers, key=lambda node: node is not leader)[:sick]
    ):
        time.sleep(REACTION_S)
        create(broker, "orders", (1,))
        expect_eq(quorum_leader(broker), before, "leader and epoch")


def test_full_disk(ctx):
    """A leader hands over at its first failed write. When the reserve of the metadata log is used
    up, its node also stops being the active controller and the leader of partitions without writes.
    """
    cluster = MixedCluster(ctx, controllers=3, kind="ottla", role=COMBINED)
    sick, second, third = cluster.brokers
    cluster.wait_for_broker_count(3)
    with on_own_disk(ctx, sick) as disk:
        while (leader := active(cluster, sick)) is not sick:
            leader.restart()
        cluster.wait_for_broker_count(3)
        create(second, "orders", (1, 2, 3), (1, 3, 2))
        reserve = sick.data_dir / METADATA / "disk-reserve"
        eventually(reserve.exists, "the reserve")
        disk.fill()
        with Client(sick) as client, pytest.raises(Rejected, match=f"error {STORAGE_ERROR}"):
            client.produce(("orders", 0), record(100_000))
        wait_for(second, "orders", 2, [2, 3])
        expect_eq(write(second, "orders"), 0, "offset")

        # Take the space of the reserve, and fill the last block of the metadata log.
        reserve.rename(disk.path / "taken")
        disk.fill()
        with Client(second) as client, contextlib.suppress(Rejected):
            client.create_topic("large", replicas=[(2,)] * 100)
        wait_for(second, "orders", 3, [2, 3], index=1)
        expect(active(cluster, second) is not sick, "the node is still the active controller")
        expect_eq(write(third, "orders", 1), 0, "offset")

        disk.unfill()
        wait_for(sick, "orders", 2, [1, 2, 3])
        wait_for(sick, "orders", 3, [1, 2, 3], index=1)
        expect(sick.running(), "the node has exited")


@contextlib.contextmanager
def replicated_segment(ctx, replicas, batch_bytes):
    """Writes 20 batches to a partition on two of three brokers. Yields these brokers, and the disk
    and the segment of the first one.
    """
    cluster = MixedCluster(ctx, controllers=1, kind="ottla")
    sick, healthy, _ = brokers = [cluster.broker("ottla", node_id) for node_id in (1, 2, 3)]
    cluster.wait_for_broker_count(3)
    with on_own_disk(ctx, sick) as disk:
        create(healthy, "orders", replicas)
        with Client(brokers[replicas[0] - 1]) as client:
            for _ in range(20):
                client.produce(("orders", 0), record(batch_bytes))
        (segment,) = sick.partition_dir("orders", 0).glob("*.log")
        yield sick, healthy, disk, segment


def test_repair_waits_for_space(ctx):
    """Without room for a copy of the segment, the damaged replica keeps its files, and replicates
    with the remaining space.
    """
    with replicated_segment(ctx, (2, 1), 500_000) as (sick, leader, disk, segment):
        original = segment.read_bytes()
        damaged = original[:100] + b"\xff" + original[101:]
        sick.stop()
        segment.write_bytes(damaged)
        disk.fill()
        filler = disk.path / "filler"
        os.truncate(filler, filler.stat().st_size - len(original) // 2)
        (sick.data_dir / ".kafka_cleanshutdown").unlink()
        (sick.data_dir / "recovery-point-offset-checkpoint").unlink()
        sick.start()
        eventually(
            lambda: "failed to rewrite a damaged segment" in sick.log_text(),
            "the repair has failed",
        )
        wait_for(leader, "orders", 2, [1, 2])
        expect_eq(write(leader, "orders"), 20, "offset")
        expect(segment.read_bytes() == damaged, "the segment has changed")
        disk.unfill()
        eventually(
            lambda: segment.exists() and segment.read_bytes() == original,
            "the segment is repaired",
            timeout_s=90,
        )


@pytest.mark.ci
@pytest.mark.parametrize("finder", ["consumer", "recovery", "scrubber"])
def test_unreadable_sector(ctx, finder):
    """A replica replaces a segment with a sector that fails with EIO, and its log directory stays
    online.
    """
    with replicated_segment(ctx, (1, 2), 50_000) as (sick, follower, disk, segment):
        original = segment.read_bytes()
        {"consumer": sick.stop, "recovery": sick.kill9}.get(finder, lambda: None)()
        disk.make_unreadable(segment, len(original) // 2)
        with pytest.raises(OSError, match="Input/output error"):
            segment.read_bytes()
        if not sick.running():
            sick.start()
        wait_for(follower, "orders", 1 if finder == "scrubber" else 2, [1, 2])
        if finder == "scrubber":
            subprocess.run(
                [os.environ["OTTLA_BIN"], "scrub", "-b", sick.bootstrap],
                capture_output=True,
                timeout=60,
                check=False,
            )

        def is_repaired():
            with Client(sick) as client, contextlib.suppress(OSError):
                # A fetch would find the damage itself, so the other cases first wait for the new
                # file.
                if finder == "consumer" or segment.read_bytes() == original:
                    return (
                        len(client.fetch(("orders", 0), 0).batches) == 20
                        and segment.read_bytes() == original
                    )

        eventually(is_repaired, "the segment is repaired")


@pytest.mark.ci
def test_new_replicas_avoid_a_full_directory(ctx):
    broker = ctx.new_broker(log_dirs=2)
    with on_own_disk(ctx, broker, index=1) as disk:
        disk.fill()
        # Leave room for the directories of new logs.
        filler = disk.path / "filler"
        os.truncate(filler, filler.stat().st_size - (256 << 10))
        create(broker, "orders", *[(1,)] * 6)
        expect_eq(list(broker.log_dirs[1].glob("orders-*")), [], "replicas in the full directory")
        disk.unfill()
        create(broker, "later", (1,))
        expect((broker.log_dirs[1] / "later-0").exists(), "the directory is used again")
