"""Clusters with many nodes, partitions or connections. $CHECKER_SECONDS and $CHECKER_SEED apply to
the history checker.
"""

import os
import random
import re
import resource
import socket
import struct
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial

import pytest

from compat.lib import history
from compat.lib.cluster.production import ProductionCluster
from compat.lib.cluster.requests import succeeded
from compat.lib.harness import eventually
from compat.lib.text_batches import encode, numbered

pytestmark = [pytest.mark.slow, pytest.mark.ottla]

SECONDS = int(os.environ.get("CHECKER_SECONDS", "90"))
PER_TOPIC = 100
# The shorter intervals of the other scenarios would occupy the machine with 60,000 replicas.
DEFAULT_INTERVALS = {"log.retention.check.interval.ms": 300_000, "replica.lag.time.max.ms": 30_000}
SHORT_SESSIONS = {"broker.session.timeout.ms": 1000, "broker.heartbeat.interval.ms": 200}
POLICY_VIOLATION = 44
API_VERSIONS = struct.pack(">ihhih", 10, 18, 0, 1, -1)


def partitions(node, names):
    topics = node.call("Metadata", Topics=[{"Name": name} for name in names])["Topics"]
    return [(topic["Name"], partition) for topic in topics for partition in topic["Partitions"]]


def wait_until_in_sync(cluster, names):
    """Returns the state of all partitions."""

    def in_sync():
        found = partitions(cluster.any, names)
        return (
            sum(
                len(partition["IsrNodes"]) == len(partition["ReplicaNodes"])
                for _, partition in found
            )
            == len(names) * PER_TOPIC
            and found
        )

    return eventually(in_sync, "all replicas are in sync", 60, interval_s=2)


def create_topics(cluster, count):
    names = [f"topic-{number}" for number in range(count)]
    for first in range(0, count, 50):
        topics = [
            {"Name": name, "NumPartitions": PER_TOPIC, "ReplicationFactor": 3}
            for name in names[first : first + 50]
        ]
        for created in cluster.any.call("CreateTopics", Topics=topics, timeoutMs=25000)["Topics"]:
            succeeded(created)
    cluster.wait_for_metadata()
    return names


def write_to_all(cluster, names):
    """Writes one record to each partition with acks=all. Returns the set of their offsets."""
    batch, by_leader, offsets = encode(numbered(1)), {}, set()
    for name, partition in wait_until_in_sync(cluster, names):
        by_leader.setdefault(partition["LeaderId"], {}).setdefault(name, []).append(
            {"Index": partition["PartitionIndex"], "Records": batch}
        )
    for leader, topics in by_leader.items():
        data = [{"Name": name, "PartitionData": records} for name, records in topics.items()]
        responses = cluster[leader].call(
            "Produce", wait_s=90, Acks=-1, TimeoutMs=60_000, TopicData=data
        )["Responses"]
        offsets |= {
            succeeded(partition)["BaseOffset"]
            for topic in responses
            for partition in topic["PartitionResponses"]
        }
    return offsets


@pytest.mark.alone
@pytest.mark.timeout(3 * SECONDS + 900)
def test_history(ctx):
    """Exactly once on 20 nodes with 20,000 partitions, while brokers and the active controller are
    killed, stopped and paused.

    The checker writes to its own topics. The other partitions have one record each. They fail over
    too, and the checker reassigns some.
    """
    cluster = ProductionCluster(
        ctx,
        17,
        3,
        settings={
            **DEFAULT_INTERVALS,
            "min.insync.replicas": 2,
            "transaction.state.log.min.isr": 2,
            "offsets.topic.num.partitions": 17,
            "transaction.state.log.num.partitions": 17,
        },
    )
    names = create_topics(cluster, 200)
    assert write_to_all(cluster, names) == {0}

    def inject_faults(clients, chance, until):
        faults = 0
        while time.monotonic() < until and clients.poll() is None:
            time.sleep(chance.uniform(1, 3))
            node = (
                cluster.active_controller() if faults % 4 == 1 else chance.choice(cluster.brokers)
            )
            chance.choice([node.kill9, node.kill9, node.stop, node.pause])()
            time.sleep(chance.uniform(1, 8))
            (node.resume if node.is_paused else node.start)()
            faults += 1
        return faults

    seed = int(os.environ.get("CHECKER_SEED", random.randrange(1 << 32)))
    run = history.judged(
        cluster.brokers, ctx.work_dir / "history", SECONDS, seed, inject_faults, replicas=3
    )
    print(run.text)
    assert run.is_clean
    cluster.wait_for_metadata()
    assert write_to_all(cluster, names) == {1}


def test_connections_leave_files_for_segments(ctx):
    """A broker whose clients use all connections leads and follows more replicas than it has file
    descriptors left (decision 38).
    """
    open_files = 4096
    cluster = ProductionCluster(ctx, settings=DEFAULT_INTERVALS, start=False)
    crowded = cluster[1]
    crowded.wrapper = ["prlimit", f"--nofile={open_files}"]
    cluster.start()
    names = create_topics(cluster, 20)
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    with ExitStack() as cleanup:

        def responds(client):
            client.sendall(API_VERSIONS)
            return bool(client.recv(1 << 16))

        clients = []
        for _ in range(open_files + 100):
            clients.append(
                cleanup.enter_context(socket.create_connection(("127.0.0.1", crowded.port), 30))
            )
            assert responds(clients[-1])
        assert clients[0].recv(1) == b"", "the longest-idle connection is closed"
        for offset in range(3):
            assert write_to_all(cluster, names) == {offset}
        assert all(map(responds, clients[-3000:]))
    assert (
        re.findall(
            "replica cannot write|metadata log is blocked|failed to sync", crowded.log_text()
        )
        == []
    )


def test_replica_limit(ctx):
    """A broker at its limit gets no new partitions, also after a controller failover. It still
    serves and accepts reassignments (decision 39).
    """
    cluster = ProductionCluster(ctx, 4, 3, start=False)
    cluster[1].overrides["ottla.broker.max.replicas"] = str(PER_TOPIC)
    cluster.start()
    assert "limits new partitions limit=100" in cluster[1].log_text()

    def create(name, replicas, count=1, **options):
        assignments = [{"PartitionIndex": index, "BrokerIds": replicas} for index in range(count)]
        topic = {
            "Name": name,
            "NumPartitions": -1,
            "ReplicationFactor": -1,
            "Assignments": assignments,
        }
        return cluster.any.call("CreateTopics", Topics=[topic], timeoutMs=25000, **options)[
            "Topics"
        ][0]

    succeeded(create("full", [1, 2, 3], PER_TOPIC))
    refused = create("more", [3, 2, 1])
    assert refused["ErrorCode"] == POLICY_VIOLATION
    assert "Broker 1 would have 101 replicas, but its limit is 100." in refused["ErrorMessage"]
    eventually(
        lambda: all(partitions(node, ["full"]) for node in cluster.brokers),
        "all brokers know the topic",
    )
    assert write_to_all(cluster, ["full"]) == {0}

    def create_placed(factor):
        return cluster.any.call(
            "CreateTopics",
            Topics=[{"Name": "placed", "NumPartitions": 4, "ReplicationFactor": factor}],
            timeoutMs=25000,
        )["Topics"][0]["ErrorCode"]

    assert [create_placed(factor) for factor in (4, 3)] == [POLICY_VIOLATION, 0]

    succeeded(create("moved", [2, 3, 4]))
    cluster.any.call(
        "AlterPartitionReassignments",
        Topics=[{"Name": "moved", "Partitions": [{"PartitionIndex": 0, "Replicas": [1, 2, 3]}]}],
    )
    eventually(
        lambda: (
            [sorted(state["IsrNodes"]) for _, state in partitions(cluster.any, ["moved"])]
            == [[1, 2, 3]]
        ),
        "the reassignment is complete",
    )

    cluster.active_controller().kill9()
    eventually(
        lambda: create("more", [1], validateOnly=True)["ErrorCode"] == POLICY_VIOLATION,
        "the new controller knows the limit",
    )
    succeeded(
        cluster.any.call("DeleteTopics", TopicNames=["full"], TimeoutMs=25000)["Responses"][0]
    )
    succeeded(create("more", [3, 2, 1]))


def fenced_brokers(cluster):
    return [
        int(found)
        for node in cluster.voters
        for found in re.findall(r"session expired; fencing broker broker_id=(\d+)", node.log_text())
    ]


@pytest.mark.alone
def test_short_sessions_with_a_hanging_controller(ctx):
    """The next controller fences a broker that hangs too, but none of those that still wait for its
    predecessor (decision 40).
    """
    # The election begins shortly after the brokers have repeated their first request to the hanging
    # controller.
    cluster = ProductionCluster(
        ctx, 4, 3, settings={**SHORT_SESSIONS, "controller.quorum.fetch.timeout.ms": 3000}
    )
    cluster.create("orders", [4, 1, 2])
    cluster.write("orders", *numbered(1))
    cluster.active_controller().pause()
    cluster[4].pause()
    cluster.wait_for("orders", isr=[1, 2])
    assert fenced_brokers(cluster) == [4]
    assert cluster.offsets("orders") == (0, 1)


@pytest.mark.alone
def test_flood_of_admin_requests(ctx):
    """Slow admin requests neither end the sessions of healthy brokers nor prevent a failover, and
    each one gets a response (decision 40).
    """
    cluster = ProductionCluster(ctx, 4, 3, settings={"broker.session.timeout.ms": 2000})
    cluster.create("orders", [4, 1, 2])
    controller, epoch = cluster.active_controller(), cluster.quorum()["LeaderEpoch"]
    acl = {
        "ResourceType": 2,
        "ResourcePatternType": 3,
        "Principal": "User:alice",
        "Host": "*",
        "Operation": 3,
        "PermissionType": 3,
    }
    for first in range(0, 100_000, 10_000):
        created = controller.call_controller(
            "CreateAcls",
            Creations=[
                {**acl, "ResourceName": f"topic-{first + number}"} for number in range(10_000)
            ],
        )
        succeeded(created["Results"][0])
    # The controller compares each of these filters with all ACLs, which is the most that it allows
    # for one request.
    filters = [
        {
            "ResourceTypeFilter": 1,
            "ResourceNameFilter": None,
            "PatternTypeFilter": 1,
            "PrincipalFilter": None,
            "HostFilter": f"10.0.0.{number}",
            "Operation": 1,
            "PermissionType": 1,
        }
        for number in range(200)
    ]

    def flood(call):
        """Returns the longest response time in seconds."""
        longest_s = 0
        while (start := time.monotonic()) < until:
            succeeded(call("DeleteAcls", Filters=filters)["FilterResults"][0])
            longest_s = max(longest_s, time.monotonic() - start)
        return longest_s

    until = time.monotonic() + 15
    with ThreadPoolExecutor(42) as pool:
        times_s = pool.map(flood, [controller.call_controller] * 40)
        forwarded_times_s = pool.map(flood, [partial(cluster[2].call, wait_s=90)] * 2)
        time.sleep(5)
        # The broker requests its first block of producer ids from the controller, while it forwards
        # admin requests.
        start = time.monotonic()
        eventually(
            lambda: cluster[2].call("InitProducerId", TransactionalId=None)["ErrorCode"] == 0,
            "the broker has producer ids",
            60,
        )
        broker_s = time.monotonic() - start
        cluster[4].pause()
        cluster.wait_for("orders", leader=1)
        assert time.monotonic() < until, "the failover does not wait for the end of the flood"
    admin_s = max(times_s)
    print(
        f"request of a broker: {broker_s:.2f} s; 40 concurrent admin requests: {admin_s:.1f} s at"
        f" most, forwarded ones {max(forwarded_times_s):.1f} s"
    )
    assert broker_s < admin_s / 3
    assert (fenced_brokers(cluster), cluster.quorum()["LeaderEpoch"]) == ([4], epoch)
