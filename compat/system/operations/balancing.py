"""Commands, topics and observations for the scenarios of the balancer."""

import copy
import json
import os
import re
import shlex
import socket
import struct
import subprocess
import threading
import time
from contextlib import closing

from compat.lib.beside import PATIENCE, Beside
from compat.lib.cluster.production import ProductionCluster
from compat.lib.cluster.requests import BROKER_RESOURCE, TOPIC_RESOURCE, succeeded
from compat.lib.harness import CheckFailed, eventually, expect, expect_eq

# With small fetches, a throttle takes effect although the partitions are small.
SETTINGS = {"replica.fetch.max.bytes": 20000}
FOLLOWER_RATE = "follower.replication.throttled.rate"
# DYNAMIC_TOPIC_CONFIG, DYNAMIC_BROKER_CONFIG, DYNAMIC_DEFAULT_BROKER_CONFIG
TOPIC_SOURCE, BROKER_SOURCE, DEFAULT_SOURCE = 1, 2, 3
# The API keys of the requests that change the cluster.
WRITES = (
    34,  # AlterReplicaLogDirs
    43,  # ElectLeaders
    44,  # IncrementalAlterConfigs
    45,  # AlterPartitionReassignments
    64,  # UnregisterBroker
)
# Ottla's private tagged field of DescribeConfigs, which also requests the keys of the balancer.
ALL_FIELD = {"name": "All", "type": "bool", "versions": "4+", "taggedVersions": "4+", "tag": 20308}
SIZE_PREFIX_BYTES = 4


class Command(Beside):
    """An `ottla` command that runs beside the check."""

    def __init__(self, cluster, *arguments):
        self.path = cluster.ctx.work_dir / cluster.ctx.unique("command")
        with open(self.path, "wb") as out:
            self.process = subprocess.Popen(
                command_line(cluster, *arguments),
                stdin=subprocess.DEVNULL,
                stdout=out,
                stderr=subprocess.STDOUT,
            )
        cluster.ctx.processes.append(self)

    def output(self, timeout_s=120):
        """Waits until the command has succeeded."""
        eventually(
            lambda: self.process.poll() is not None, f"the command ends; see {self.path}", timeout_s
        )
        assert self.process.returncode == 0, self.path.read_text()
        return self.path.read_text()


def start(
    ctx, brokers, controllers=1, kafka=(), racks="", settings=None, format_options=(), **options
):
    """Starts a cluster. `kafka` has the ids of Apache Kafka's nodes, and `racks` one letter for
    each broker.
    """
    cluster = ProductionCluster(
        ctx, brokers, controllers, {**SETTINGS, **(settings or {})}, start=False, **options
    )
    for node_id in kafka:
        cluster[node_id].hand_over("kafka")
    for node, rack in zip(cluster.brokers, racks, strict=False):
        node.overrides["broker.rack"] = rack
    cluster.start(*format_options)
    return cluster


def roll(cluster, *options, rc=0):
    """Runs `ottla cluster roll`, and returns the ids of the restarted nodes.

    Only this process can restart the nodes. The script that the command runs for each node
    therefore creates a file with the node's id as its name, and waits until the file is gone. This
    function restarts that node, and then deletes the file.
    """
    requests = cluster.ctx.work_dir / cluster.ctx.unique("roll")
    requests.mkdir()
    script = (
        f'f={shlex.quote(str(requests))}/{{id}}; touch "$f"; while [ -e "$f" ]; do sleep 0.1; done'
    )
    command = Command(cluster, "cluster", "roll", "--yes", *options, "--exec", script)

    restarted = []
    while command.process.poll() is None:
        for request in requests.iterdir():
            node_id = int(request.name)
            cluster[node_id].restart()
            restarted.append(node_id)
            request.unlink()
        time.sleep(0.1)
    assert command.process.returncode == rc, command.path.read_text()
    return restarted


def command_line(cluster, *arguments):
    brokers = ",".join(node.bootstrap for node in cluster.brokers if not node.is_paused)
    return [
        os.environ["OTTLA_BIN"],
        *map(str, arguments),
        "-b",
        brokers,
        "-X",
        f"default.api.timeout.ms={10000 * PATIENCE}",
    ]


def run(cluster, *arguments, rc=0, input=None):
    return cluster.ctx.sh(*command_line(cluster, *arguments), rc=rc, input=input, timeout=120)


def status(cluster):
    return json.loads(run(cluster, "balance", "status", "-o", "json").out)


def replicas(cluster):
    """Returns the number of replicas by broker."""
    return {
        broker["broker"]: broker["before"]["replicas"]
        for broker in status(cluster)["plan"]["brokers"]
    }


def running(cluster):
    """Waits until moves of the balancer are running, and returns them."""

    def own_moves():
        return [move for move in status(cluster)["running"] if move["is_own"]]

    return eventually(own_moves, "moves are running", timeout_s=30)


def create(cluster, topic, *assignments, kilobytes=200, **configs):
    cluster.create(topic, *assignments, **configs)
    for partition in range(len(assignments)):
        fill(cluster, topic, partition, kilobytes)


def fill(cluster, topic, partition=0, kilobytes=200):
    run(
        cluster,
        "produce",
        topic,
        "-p",
        partition,
        "-X",
        "batch.size=16384",
        input=("x" * 999 + "\n") * kilobytes,
    )


def expect_records(cluster, topic, count):
    expect_eq(
        run(cluster, "consume", topic, "--exit").out.count("\n"), count, f"records of {topic}"
    )


def configure(cluster, resource, name, value):
    """Sets a config, or deletes it for None. Unlike Cluster.alter, this creates no topic, so
    brokers may be cordoned.
    """
    if value is None:
        run(cluster, "config", "unset", resource, name)
    else:
        run(cluster, "config", "set", resource, f"{name}={value}")


def hold(cluster, *brokers, bytes_per_s=1):
    """Holds back the moves to these brokers with a follower throttle. The balancer never changes a
    throttle that an operator has set. The rate None deletes it.
    """
    for broker in brokers:
        configure(cluster, f"broker/{broker}", FOLLOWER_RATE, bytes_per_s)


def configs(cluster):
    """Returns the dynamic configs of the topics, the running brokers and their default. Each key is
    a pair of resource name and config name.
    """
    status(cluster)  # Waits until all brokers have the latest metadata.

    values = {}
    for topic in cluster.any.call("Metadata", Topics=None)["Topics"]:
        values |= _configs_from(TOPIC_SOURCE, cluster.any, TOPIC_RESOURCE, topic["Name"])
    values |= _configs_from(DEFAULT_SOURCE, cluster.any, BROKER_RESOURCE, "")
    for node in [node for node in cluster.brokers if node.running()]:
        values |= _configs_from(BROKER_SOURCE, node, BROKER_RESOURCE, str(node.id))
    return values


def _configs_from(source, node, resource_type, resource_name):
    """Returns the configs of one resource that have this source, in the format of configs()."""
    values = {}
    for config in _describe_all(node, resource_type, resource_name):
        # The controller keeps these markers after a decommission.
        is_marker = config["Name"].startswith("ottla.balancer.decommissioned.")
        if config["ConfigSource"] == source and not is_marker:
            values[resource_name, config["Name"]] = config["Value"]
    return values


def _with_all_field(schemas):
    """Returns a copy of Kafka's schemas in which DescribeConfigs has ALL_FIELD. The original is
    cached and shared, so it must not change.
    """
    request = schemas["DescribeConfigsRequest"]
    extended_request = {**request, "fields": [*request["fields"], ALL_FIELD]}

    extended = copy.copy(schemas)
    extended._by_name = {**schemas._by_name, "DescribeConfigsRequest": extended_request}
    return extended


def _describe_all(node, resource_type, resource_name):
    """Returns the configs of a resource, including the keys of the balancer."""
    resource = {
        "ResourceType": resource_type,
        "ResourceName": resource_name,
        "ConfigurationKeys": None,
    }
    try:
        with closing(node.connect()) as connection:
            connection.schemas = _with_all_field(connection.schemas)
            response = connection.call("DescribeConfigs", 4, {"Resources": [resource], "All": True})
    except OSError as error:
        raise CheckFailed(f"DescribeConfigs request to node {node.id} failed: {error}") from None
    expect(response, f"node {node.id} closed the connection")
    return succeeded(response["Results"][0])["Configs"]


def expect_configs(cluster, expected):
    def has_expected_configs():
        expect_eq(configs(cluster), expected, "dynamic configs")
        return True

    eventually(has_expected_configs, "the balancer has cleaned up", timeout_s=20, interval_s=1)


def log_lines(cluster, pattern):
    """Returns the matches in the logs of all starts of all nodes."""
    logs = [
        path.read_text(errors="replace")
        for node in cluster.nodes.values()
        for path in node.work_dir.glob("broker-*.log")
    ]
    return re.findall(pattern, "\n".join(logs))


def wait_until_unregistered(cluster, *brokers, timeout_s=60):
    def are_unregistered():
        registered = replicas(cluster).keys()
        expect(registered.isdisjoint(brokers), str(status(cluster)))
        return True

    eventually(are_unregistered, f"{brokers} are unregistered", timeout_s, interval_s=1)


class Proxies:
    """Proxies between clients and brokers, which interrupt a command at a chosen point.

    A check sets `command` to a running Command, and `remaining` to a number of WRITES. When the
    brokers have executed that many, the command is killed before it gets the last response.
    """

    def __init__(self):
        self.command = None
        self.remaining = 0
        self.servers = []
        # Delay of the first response on each connection.
        self.connect_delay_s = 0

    def add(self, node):
        """Makes a node that has not started advertise a new proxy."""
        server = socket.create_server(("127.0.0.1", 0))
        self.servers.append(server)
        threading.Thread(target=self._accept, args=(server, node.port), daemon=True).start()

        _, proxy_port = server.getsockname()
        listeners = node.properties()["listeners"]
        advertised = listeners.replace(node.bootstrap, f"127.0.0.1:{proxy_port}")
        node.overrides["advertised.listeners"] = advertised

    def stop(self):
        for server in self.servers:
            server.close()

    def _accept(self, server, port):
        while True:
            try:
                client, _ = server.accept()
            except OSError:
                return
            threading.Thread(target=self._serve, args=(client, port), daemon=True).start()

    def _serve(self, client, port):
        try:
            with client, socket.create_connection(("127.0.0.1", port)) as broker:
                time.sleep(self.connect_delay_s)
                while request := _read_frame(client):
                    broker.sendall(request)
                    response = _read_frame(broker)
                    self._count_executed(request)
                    client.sendall(response)
        except OSError:
            pass  # closed by either side

    def _count_executed(self, request):
        (api_key,) = struct.unpack_from(">h", request, SIZE_PREFIX_BYTES)
        if api_key in WRITES:
            self.remaining -= 1
            if self.remaining == 0:
                self.command.kill9()


def _read_frame(connection):
    """Returns a request or a response with its size prefix, or no bytes at the end of the input."""
    prefix = connection.recv(SIZE_PREFIX_BYTES, socket.MSG_WAITALL)
    if not prefix:
        return b""
    return prefix + connection.recv(int.from_bytes(prefix, "big"), socket.MSG_WAITALL)
