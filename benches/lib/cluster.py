"""A cluster of three combined nodes and any number of additional brokers, with default timeouts, of
Ottla or Apache Kafka.

A combined node is both a broker and a controller. The driver is the load generator benches/driver.
"""

import json
import os
import subprocess
import sys
import time
from pathlib import Path

from benches.lib.side_by_side import KINDS, PRODUCTION_SETTINGS, BenchBroker, Unfinished
from compat.lib import toolchains
from compat.lib.cluster.base import BROKER, COMBINED, Cluster, Node
from compat.lib.cluster.broker import BASE_PROPERTIES
from compat.lib.ports import free_ports

# The time limit of wait_until().
SETTLE_S = 120
VOTERS = 3
# The kind of a cluster in which the nodes with odd ids are Ottla, and the others Apache Kafka.
MIXED_KIND = "mixed"
REPLICATED = {
    "min.insync.replicas": 2,
    "offsets.topic.replication.factor": 3,
    "transaction.state.log.replication.factor": 3,
    "transaction.state.log.min.isr": 2,
}


class BenchNode(Node, BenchBroker):
    """A node with the measurements and the JVM flags of BenchBroker."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.tls_bootstrap = f"127.0.0.1:{free_ports(1)[0]}"

        # The setting is the same for the whole cluster, but each node needs its own directory.
        if shared := self.cluster.settings.get("metadata.log.dir"):
            self.overrides["metadata.log.dir"] = f"{shared}/node-{self.id}"

    def client_listeners(self):
        listeners = super().client_listeners()
        if self.cluster.has_tls:
            listeners["SSL"] = self.tls_bootstrap
        return listeners


class BenchCluster(Cluster):
    """A running cluster. With a key store in `settings`, each node also has a listener named
    SSL.
    """

    node_class = BenchNode
    heap = "-Xmx512m"

    def __init__(self, kind, directory, tools, settings=None, nodes=VOTERS, heap_mb=None):
        super().__init__(
            kind,
            directory,
            tools,
            {**BASE_PROPERTIES, **PRODUCTION_SETTINGS, **REPLICATED, **(settings or {})},
        )
        self.has_tls = "ssl.keystore.location" in self.settings
        if self.has_tls:
            self.settings["listener.security.protocol.map"] += ",SSL:SSL"

        for node_id in range(1, nodes + 1):
            node_kind = KINDS[node_id % 2] if kind == MIXED_KIND else kind
            if node_id <= VOTERS:
                node = self.add_voter(COMBINED, node_id, node_kind)
            else:
                node = self.add(BROKER, node_id, node_kind)
            node.heap_mb = heap_mb or node.heap_mb

        try:
            self.start()
            self._connect()
        except BaseException:
            self.close()
            raise

    def _connect(self):
        # Imported late: the package only exists after run_with_librdkafka().
        from confluent_kafka.admin import AdminClient

        self.bootstrap = ",".join(node.bootstrap for node in self.brokers)
        self.admin = AdminClient({"bootstrap.servers": self.bootstrap, "log_level": 0})
        wait_until(lambda: len(self.admin.list_topics(timeout=10).brokers) == len(self.nodes))

    def assignment(self, partition):
        """Returns the replicas of a partition. The first partition is led by the first node, the
        second one by the second, and so on.
        """
        ids = [node.id for node in self.brokers]
        first = partition % len(ids)
        return ids[first:] + ids[:first]

    def create_topic(self, name, partitions, replication_factor=3, configs=None):
        from confluent_kafka.admin import NewTopic

        replicas = [
            self.assignment(partition)[:replication_factor] for partition in range(partitions)
        ]
        topic = NewTopic(name, partitions, replica_assignment=replicas, config=configs or {})
        self.admin.create_topics([topic])[name].result()

    def reassign(self, topic, partition, replicas):
        """Starts a reassignment, and waits until the partition has exactly these replicas."""
        plan = self.directory / "reassignment.json"
        move = {"topic": topic, "partition": partition, "replicas": replicas}
        plan.write_text(json.dumps({"version": 1, "partitions": [move]}))

        self.tool(
            "kafka-reassign-partitions",
            "--execute",
            "--additional",
            "--reassignment-json-file",
            plan,
        )
        wait_until(lambda: self.partitions(topic)[partition].replicas == replicas)

    def elect_preferred_leaders(self):
        self.tool("kafka-leader-election", "--election-type", "preferred", "--all-topic-partitions")

    def tool(self, *arguments):
        """Runs one of Apache Kafka's tools from the Ottla binary, which works with both brokers.

        Returns its stdout and ignores a failure: an election, for example, may fail while a node
        restarts, and settle() repeats it.
        """
        command = [
            os.environ["OTTLA_BIN"],
            arguments[0],
            "--bootstrap-server",
            self.bootstrap,
            *arguments[1:],
        ]
        return subprocess.run(
            command, capture_output=True, text=True, timeout=60, check=False
        ).stdout

    def partitions(self, topic):
        return self.admin.list_topics(topic, timeout=60).topics[topic].partitions

    def leaders(self, topic):
        """Returns the leader of each partition. Returns None if the topic has no partitions yet, a
        replica is out of sync, or a partition is not led by its preferred leader.
        """
        partitions = self.partitions(topic)
        is_settled = partitions and all(
            len(partition.isrs) == len(partition.replicas)
            and partition.leader == partition.replicas[0]
            for partition in partitions.values()
        )
        if not is_settled:
            return None
        return {number: partition.leader for number, partition in partitions.items()}

    def settle(self, topic):
        """Waits until all nodes are back and lead their partitions."""

        def is_settled():
            self.elect_preferred_leaders()
            return self.leaders(topic)

        return wait_until(is_settled)

    def controller(self):
        """Returns the id of the active controller."""
        return self.quorum_status("LeaderId")

    def quorum_status(self, name):
        """Returns the number with this name in the output of `kafka-metadata-quorum`."""
        status = self.tool("kafka-metadata-quorum", "describe", "--status")
        return next(int(line.split()[-1]) for line in status.splitlines() if line.startswith(name))

    def cpu_s(self):
        """Returns the CPU time of all running nodes."""
        return sum(sum(node.cpu()) for node in self.brokers if node.running())

    def cpu_at_rest(self, seconds):
        """Waits, and returns the CPU time of all nodes in seconds per second."""
        start = time.monotonic()
        before_s = self.cpu_s()
        time.sleep(seconds)
        return (self.cpu_s() - before_s) / (time.monotonic() - start)

    def first_leader(self):
        """Returns the driver's options for sending to node 1, which leads partition 0 of each
        topic, and for measuring the CPU time of all running nodes.
        """
        return {
            "pid": ",".join(str(node.pid) for node in self.brokers if node.running()),
            "bootstrap": self[1].bootstrap,
        }

    def close(self):
        self.kill()


def wait_until(condition):
    """Returns the first true value of `condition()`, or raises Unfinished after SETTLE_S."""
    deadline = time.monotonic() + SETTLE_S
    while time.monotonic() < deadline:
        if found := condition():
            return found
        time.sleep(0.1)
    raise Unfinished("the cluster did not settle")


def run_with_librdkafka():
    """Restarts the benchmark in the virtual environment with librdkafka, unless it already runs
    there.
    """
    python = toolchains.python_interpreter()
    # The interpreter of a virtual environment is `bin/python` below its prefix.
    if Path(sys.prefix) != Path(python).parent.parent:
        os.execv(python, [python, *sys.orig_argv[1:]])
