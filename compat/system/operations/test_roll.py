"""`ottla cluster roll` and `ottla broker maintenance`, and the controller's rules for the balancer
in clusters of both brokers.
"""

import copy
import itertools
import os
import struct
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest

from compat.lib import text_batches
from compat.lib.cluster.production import ProductionCluster
from compat.lib.cluster.requests import (
    BROKER_RESOURCE,
    NOT_LEADER_OR_FOLLOWER,
    UNKNOWN_TOPIC_OR_PARTITION,
    ottla,
    stays,
)
from compat.lib.harness import eventually, expect_eq

pytestmark = [pytest.mark.slow, pytest.mark.ottla, pytest.mark.timeout(1500)]

CLUSTER_AUTHORIZATION_FAILED, INVALID_CONFIG, POLICY_VIOLATION, INVALID_UPDATE_VERSION = (
    31,
    40,
    44,
    95,
)
# On a busy machine, the short timeouts of other scenarios would shrink ISRs without a restart.
PATIENT = {"broker.session.timeout.ms": 30000, "replica.lag.time.max.ms": 30000}


def start(ctx, kind, brokers, controllers):
    cluster = ProductionCluster(ctx, brokers, controllers, PATIENT, start=False)
    for node in cluster.nodes.values():
        node.hand_over(kind)
    cluster.start()
    return cluster


def roll(cluster, kind, *options):
    """Restarts nodes as this kind of broker. Returns their order, and the output of the roll."""
    requests = cluster.ctx.work_dir / cluster.ctx.unique("roll")
    requests.mkdir()
    # The command waits until this function has restarted the node and deleted the file.
    command = f"f={requests}/{{id}}; touch $f; while [ -e $f ]; do sleep 0.1; done"
    arguments = [
        os.environ["OTTLA_BIN"],
        "cluster",
        "roll",
        "-b",
        cluster.any.bootstrap,
        "--yes",
        "--timeout",
        "3m",
        "--exec",
        command,
        *options,
    ]
    order, output = [], requests.with_suffix(".out")
    with (
        open(output, "wb") as file,
        subprocess.Popen(arguments, stdout=file, stderr=file) as process,
    ):
        try:
            while process.poll() is None:
                for request in requests.iterdir():
                    node = cluster[int(request.name)]
                    node.stop()
                    node.hand_over(kind).launch()
                    order.append(node.id)
                    request.unlink()
                time.sleep(0.1)
        finally:
            process.kill()
            for request in requests.iterdir():
                request.unlink()
    assert process.returncode == 0, output.read_text()
    print(output.read_text())
    return order, output.read_text()


@contextmanager
def load(cluster, partitions):
    """Writes to the topic `t` with acks=all. Fails if an ISR has fewer than two members, or if a
    write fails or is lost.

    Like any producer, it repeats a write whose leader has moved or has closed the connection. It
    repeats no other write.
    """
    is_done, written = threading.Event(), [[] for _ in range(partitions)]

    def write(partition, value):
        states = cluster.any.call("Metadata", Topics=[{"Name": "t"}])["Topics"][0]["Partitions"]
        assert all(len(state["IsrNodes"]) >= 2 for state in states), (
            f"below min.insync.replicas: {states}"
        )
        leader = cluster.nodes.get(
            next(state["LeaderId"] for state in states if state["PartitionIndex"] == partition)
        )
        code = (
            leader.produce("t", text_batches.encode([value]), partition)["ErrorCode"]
            if leader
            else NOT_LEADER_OR_FOLLOWER
        )
        assert code in (0, NOT_LEADER_OR_FOLLOWER, UNKNOWN_TOPIC_OR_PARTITION), (
            f"a write to t-{partition} failed with error {code}"
        )
        return code == 0

    def run():
        for number in itertools.takewhile(lambda _: not is_done.wait(0.05), itertools.count()):
            eventually(
                lambda number=number: write(number % partitions, str(number)),
                "the write is acknowledged",
                interval_s=0.05,
            )
            written[number % partitions].append(str(number))

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(run)
        try:
            eventually(lambda: all(written) or writer.done(), "the writer has started")
            yield
        finally:
            is_done.set()
        writer.result()
    for partition, values in enumerate(written):
        # The writer is not idempotent, so a repeated write may be stored twice.
        eventually(
            lambda p=partition, v=values: (
                expect_eq(list(dict.fromkeys(cluster.leader("t", p).read("t", p)[0])), v, "values")
                or True
            ),
            "all records are read",
        )
    print(f"{sum(map(len, written))} acknowledged writes")


def maintenance(cluster, *arguments):
    return ottla("broker", "maintenance", *arguments, "-b", cluster.any.bootstrap)


def set_key(node, name, value, user=None):
    """Changes a key of the balancer with a plain request, and returns the error code."""
    change = {
        "Name": f"ottla.balancer.{name}",
        "ConfigOperation": int(value is None),
        "Value": value,
    }
    return node.call(
        "IncrementalAlterConfigs",
        user,
        Resources=[{"ResourceType": BROKER_RESOURCE, "ResourceName": "", "Configs": [change]}],
    )["Responses"][0]["ErrorCode"]


def expect_preferred_leaders(cluster, assignments):
    for partition, replicas in enumerate(assignments):
        cluster.wait_for(
            "t", partition, replicas=replicas, leader=replicas[0], isr=sorted(replicas)
        )


def test_roll_under_load(ctx):
    """A roll restarts each broker and dedicated controller once. Of two conflicting requests for
    maintenance, one fails.
    """
    cluster = start(ctx, "ottla", 4, 3)
    assignments = [[1, 2, 3], [2, 3, 4], [3, 4, 1], [4, 1, 2]]
    cluster.create("t", *assignments, min_insync_replicas=2)
    with load(cluster, len(assignments)), ThreadPoolExecutor(2) as pool:
        for pair in ((1, 2), (101, 102)):
            results = list(pool.map(lambda node_id: maintenance(cluster, "begin", node_id), pair))
            assert sorted(code for code, _ in results) == [0, 1], results
            assert maintenance(cluster, "end", *pair, "--wait")[0] == 0
            # Without the check of the command, only the controller can refuse.
            expiry_ms = str(int(time.time() + 600) * 1000)
            codes = pool.map(
                lambda via, node_id, value=expiry_ms: set_key(
                    cluster[via], f"maintenance.{node_id}", value
                ),
                (3, 4),
                pair,
            )
            assert sorted(codes) == [0, POLICY_VIOLATION]
            assert maintenance(cluster, "end", *pair, "--wait")[0] == 0
        cluster.wait_for_metadata()
        active = cluster.active_controller().id
        order, _ = roll(cluster, "ottla")
    assert sorted(order) == sorted(cluster.nodes) and order[-1] == active, order
    expect_preferred_leaders(cluster, assignments)
    eventually(lambda: "No node" in maintenance(cluster, "list")[1], "the maintenance has ended")


def test_switch_from_apache_kafka(ctx):
    """A roll replaces all nodes of Apache Kafka by Ottla, and another one switches a node back."""
    cluster = start(ctx, "kafka", 3, 0)
    assignments = [[1, 2, 3], [2, 3, 1], [3, 1, 2]]
    cluster.create("t", *assignments, min_insync_replicas=2)
    with load(cluster, len(assignments)):
        order, output = roll(cluster, "ottla")
        assert sorted(order) == [1, 2, 3] and "the active controller is Apache Kafka" in output
        expect_preferred_leaders(cluster, assignments)
        assert roll(cluster, "kafka", "--nodes", "2")[0] == [2]
    expect_preferred_leaders(cluster, assignments)


@pytest.mark.ci
def test_failover_after_the_end(ctx):
    """If the active controller changes between the end of a maintenance and the return of the
    broker, its leaders need an election.
    """
    cluster = start(ctx, "ottla", 3, 1)
    cluster.create("t", [1, 2, 3], min_insync_replicas=2)
    assert maintenance(cluster, "begin", 1)[0] == 0
    cluster[1].stop()
    assert maintenance(cluster, "end", 1)[0] == 0
    cluster[101].restart()
    cluster[1].start()
    cluster.wait_for("t", leader=2, isr=[1, 2, 3])
    stays(lambda: cluster.state("t").leader == 2, "the leader stays away", 3)
    assert maintenance(cluster, "end", 1, "--wait")[0] == 0
    cluster.wait_for("t", leader=1)


def reassign_if(node, expected, target):
    """Sends a reassignment of t-0 with the private field for the expected replicas, and returns the
    error code.
    """
    with closing(node.connect()) as connection:
        schemas = connection.schemas = copy.copy(connection.schemas)
        name = "AlterPartitionReassignmentsRequest"
        schemas._by_name = {**schemas._by_name, name: copy.deepcopy(schemas[name])}
        fields = schemas[name]["fields"][-1]["fields"][-1]["fields"]
        # Two replicas have the same bytes as one number.
        fields.append(
            {
                "name": "Expected",
                "type": "int64",
                "versions": "0+",
                "taggedVersions": "0+",
                "tag": 20308,
            }
        )
        partition = {
            "PartitionIndex": 0,
            "Replicas": target,
            "Expected": struct.unpack(">q", struct.pack(">ii", *expected))[0],
        }
        response = connection.call(
            "AlterPartitionReassignments", 0, {"Topics": [{"Name": "t", "Partitions": [partition]}]}
        )
    return response["Responses"][0]["Partitions"][0]["ErrorCode"]


def test_controller_of_apache_kafka(ctx):
    """Apache Kafka's controller ignores expected replicas and maintenance, and stores invalid keys.
    Ottla's enforces the rules afterwards.
    """
    cluster = start(ctx, "kafka", 2, 1)
    cluster.create("t", [1, 2], min_insync_replicas=1)
    assert reassign_if(cluster[1], [7, 8], [2, 1]) == 0
    cluster.wait_for("t", replicas=[2, 1])
    for name, value in (("rate", "fast"), ("unknown", "x"), ("maintenance.1", "1")):
        assert set_key(cluster[1], name, value) == 0
    cluster.wait_for_metadata()
    # No broker shows that the directive has expired.
    code, output = maintenance(cluster, "begin", 2)
    assert code == 1 and "already in maintenance: 1" in output, output
    assert roll(cluster, "kafka", "--nodes", "1")[0] == [1]
    assert roll(cluster, "kafka", "--nodes", "101", "--allow-unavailable")[0] == [101]
    assert roll(cluster, "ottla", "--nodes", "2")[0] == [2]

    acl = {
        "ResourceType": 4,
        "ResourceName": "kafka-cluster",
        "ResourcePatternType": 3,
        "Principal": "User:alice",
        "Host": "*",
        "Operation": 11,
        "PermissionType": 3,
    }
    assert cluster[1].call("CreateAcls", Creations=[acl])["Results"][0]["ErrorCode"] == 0
    cluster.wait_for_metadata()
    assert [set_key(cluster[via], "rate", "5", "alice") for via in (1, 2)] == [
        0,
        CLUSTER_AUTHORIZATION_FAILED,
    ]
    assert [set_key(cluster[2], "rate", value) for value in ("slow", "6")] == [INVALID_CONFIG, 0]
    cluster.alter(None, log_retention_ms=1_000_000)

    assert roll(cluster, "ottla", "--nodes", "101", "--allow-unavailable")[0] == [101]
    assert set_key(cluster[1], "rate", "7", "alice") == CLUSTER_AUTHORIZATION_FAILED
    assert [set_key(cluster[1], "rate", value) for value in ("slow", "8")] == [INVALID_CONFIG, 0]
    assert set_key(cluster[1], "unknown", None) == 0
    assert [reassign_if(cluster[1], expected, [1, 2]) for expected in ([7, 8], [2, 1])] == [
        INVALID_UPDATE_VERSION,
        0,
    ]
