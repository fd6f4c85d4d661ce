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
# AlterReplicaLogDirs, ElectLeaders, IncrementalAlterConfigs, AlterPartitionReassignments,
# UnregisterBroker
WRITES = (34, 43, 44, 45, 64)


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
    """Runs `ottla cluster roll`, and returns the ids of the restarted nodes. Its command creates a
    file for the node, and waits for the restart.
    """
    requests = cluster.ctx.work_dir / cluster.ctx.unique("roll")
    requests.mkdir()
    script = (
        f'f={shlex.quote(str(requests))}/{{id}}; touch "$f"; while [ -e "$f" ]; do sleep 0.1; done'
    )
    command, restarted = (
        Command(cluster, "cluster", "roll", "--yes", *options, "--exec", script),
        [],
    )
    while command.process.poll() is None:
        for request in requests.iterdir():
            restarted.append(int(request.name))
            cluster[restarted[-1]].restart()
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
    return eventually(
        lambda: [move for move in status(cluster)["running"] if move["is_own"]],
        "moves are running",
        30,
    )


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
    run(
        cluster,
        "config",
        *(["unset", resource, name] if value is None else ["set", resource, f"{name}={value}"]),
    )


def hold(cluster, *brokers, bytes_per_s=1):
    """Sets an operator's rate at which these brokers copy. The balancer never changes it. None
    deletes it.
    """
    for broker in brokers:
        configure(cluster, f"broker/{broker}", FOLLOWER_RATE, bytes_per_s)


def configs(cluster):
    """Returns the dynamic configs of the topics, the running brokers and their default."""
    status(cluster)  # Waits until all brokers have the latest metadata.
    topics = [topic["Name"] for topic in cluster.any.call("Metadata", Topics=None)["Topics"]]
    resources = [(cluster.any, TOPIC_RESOURCE, topic, TOPIC_SOURCE) for topic in topics] + [
        (cluster.any, BROKER_RESOURCE, "", DEFAULT_SOURCE)
    ]
    resources += [
        (node, BROKER_RESOURCE, str(node.id), BROKER_SOURCE)
        for node in cluster.brokers
        if node.running()
    ]
    found = {}
    for node, kind, name, source in resources:
        found.update(
            {
                (name, config["Name"]): config["Value"]
                for config in _describe_all(node, kind, name)
                if config["ConfigSource"] == source
            }
        )
    # The controller keeps these markers after a decommission.
    return {
        key: value
        for key, value in found.items()
        if not key[1].startswith("ottla.balancer.decommissioned.")
    }


def _describe_all(node, kind, name):
    """Sends DescribeConfigs with the private field that requests the keys of the balancer."""
    try:
        with closing(node.connect()) as connection:
            schemas = connection.schemas = copy.copy(connection.schemas)
            request = copy.deepcopy(schemas["DescribeConfigsRequest"])
            request["fields"].append(
                {
                    "name": "All",
                    "type": "bool",
                    "versions": "4+",
                    "taggedVersions": "4+",
                    "tag": 20308,
                }
            )
            schemas._by_name = {**schemas._by_name, "DescribeConfigsRequest": request}
            response = connection.call(
                "DescribeConfigs",
                4,
                {
                    "Resources": [
                        {"ResourceType": kind, "ResourceName": name, "ConfigurationKeys": None}
                    ],
                    "All": True,
                },
            )
    except OSError as error:
        raise CheckFailed(f"DescribeConfigs request to node {node.id} failed: {error}") from None
    expect(response, f"node {node.id} closed the connection")
    return succeeded(response["Results"][0])["Configs"]


def expect_configs(cluster, expected):
    eventually(
        lambda: expect_eq(configs(cluster), expected, "dynamic configs") or True,
        "the balancer has cleaned up",
        20,
        interval_s=1,
    )


def log_lines(cluster, pattern):
    """Returns the matches in the logs of all starts of all nodes."""
    logs = [
        path.read_text(errors="replace")
        for node in cluster.nodes.values()
        for path in node.work_dir.glob("broker-*.log")
    ]
    return re.findall(pattern, "\n".join(logs))


def wait_until_unregistered(cluster, *brokers, timeout_s=60):
    eventually(
        lambda: expect(not replicas(cluster).keys() & set(brokers), str(status(cluster))) or True,
        f"{brokers} are unregistered",
        timeout_s,
        1,
    )


class Proxies:
    """Proxies for the clients of brokers. They kill `command` when the brokers have executed
    `remaining` changes.
    """

    def __init__(self):
        self.command, self.remaining, self.servers = None, 0, []
        # Delay of the first response on each connection.
        self.connect_delay_s = 0

    def add(self, node):
        """Makes a node that has not started advertise a new proxy."""
        server = socket.create_server(("127.0.0.1", 0))
        self.servers.append(server)
        threading.Thread(target=self._accept, args=(server, node.port), daemon=True).start()
        node.overrides["advertised.listeners"] = node.properties()["listeners"].replace(
            node.bootstrap, f"127.0.0.1:{server.getsockname()[1]}"
        )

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
                while request := _frame(client):
                    broker.sendall(request)
                    response = _frame(broker)
                    if struct.unpack_from(">h", request, 4)[0] in WRITES:
                        self.remaining -= 1
                        if self.remaining == 0:
                            self.command.kill9()
                    client.sendall(response)
        except OSError:
            pass


def _frame(connection):
    size = connection.recv(4, socket.MSG_WAITALL)
    return size and size + connection.recv(int.from_bytes(size, "big"), socket.MSG_WAITALL)
