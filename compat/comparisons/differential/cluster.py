"""Starts clusters of Ottla or Apache Kafka from a configuration, and detects when they are idle.

A configuration is a dict with the optional keys "nodes" (their number), "settings" (of each node)
and "format" (options for formatting the log directories).

Each node of Ottla is a process. The nodes of Apache Kafka share one JVM, which runs KafkaNodes.java
and is reused for the next configuration.
"""

import os
import shutil
import subprocess
import time
from contextlib import closing
from pathlib import Path

from compat.comparisons.differential.settings import BASE, INTERNAL_TOPICS
from compat.lib.cluster.base import BROKER, COMBINED, Cluster, Node
from compat.lib.cluster.broker import BrokerError, serves
from compat.lib.harness import eventually
from compat.lib.jvm import java_command
from compat.lib.kafka_codec import Connection, Schemas
from compat.lib.paths import KAFKA_HOME
from compat.lib.ports import free_ports

CLUSTER_ID = "ZGlmZmVyZW50aWFsLXRlcw"
IDLE_TIMEOUT_S = 60
# The key type with which FindCoordinator asks for the coordinator of each internal topic.
KEY_TYPES = {"__consumer_offsets": 0, "__transaction_state": 1, "__share_group_state": 2}
INTERNAL_PARTITIONS_DEFAULT = 50


def schemas():
    return Schemas(KAFKA_HOME / "libs")


class ComparedNode(Node):
    """A broker with a second listener for SASL."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        (self.sasl_port,) = free_ports(1)

    def client_listeners(self):
        return {**super().client_listeners(), "SASL_PLAINTEXT": f"127.0.0.1:{self.sasl_port}"}


class ComparedCluster(Cluster):
    """One cluster at a time of the kind "ottla" or "kafka". Node 1 is also the controller."""

    node_class = ComparedNode

    def __init__(self, kind, directory):
        super().__init__(kind, directory, None, {}, is_dynamic=True)
        self.id = CLUSTER_ID
        self.schemas = schemas()

        self.config = None
        self.refusal = None
        self.starts = 0
        self.jvm = None
        # The open /proc files with the states of threads, by thread id.
        self.thread_files = {}

    def node_directory(self, node_id):
        return self.directory / f"{self.kind}-{self.starts}" / f"node-{node_id}"

    def start_with(self, config):
        """Replaces the cluster unless it has this configuration. If a node does not start,
        `refusal` has the reason.
        """
        if config == self.config:
            return

        self.kill()
        self._close_thread_files()
        self.starts += 1
        self.refusal = None
        self._replace_nodes(config)

        try:
            self._start_nodes()
        except BrokerError as error:
            self.refusal = str(error)
            return
        finally:
            # The JVM has used the previous directory until it has started the new nodes.
            shutil.rmtree(self.directory / f"{self.kind}-{self.starts - 1}", ignore_errors=True)

        eventually(
            lambda: all(serves(node.port, len(self.nodes)) for node in self.brokers),
            "all brokers are unfenced",
            interval_s=0.02,
        )
        self._start_coordinators()
        self._fetch_producer_ids()
        self.wait_until_idle()

    def connect(self, node_id=1, user=None):
        """Returns a connection to a node. With a user, it has logged in with SASL/PLAIN."""
        node = self[node_id]
        connection = Connection(self.schemas, f"127.0.0.1:{node.sasl_port if user else node.port}")
        if user:
            connection.call("SaslHandshake", 1, {"Mechanism": "PLAIN"})
            connection.call("SaslAuthenticate", 2, {"AuthBytes": f"\0{user}\0secret"})
        return connection

    def wait_until_idle(self):
        """Waits until all threads of the cluster sleep at the same time.

        Earlier requests have then had all effects that need no timer, even on a busy machine.
        """
        pids = [self.jvm.pid] if self.jvm else [node.pid for node in self.brokers]

        deadline = time.monotonic() + IDLE_TIMEOUT_S
        while time.monotonic() < deadline:
            if self._is_idle(pids):
                return
            time.sleep(0.002)
        raise BrokerError(f"{self.kind} does not become idle")

    def close(self):
        self.kill()
        self._close_thread_files()
        if self.jvm:
            self.jvm.kill()
            self.jvm.wait()
        self.config = None
        self.jvm = None

    def _is_idle(self, pids):
        before_ns = cpu_times_ns(pids)
        try:
            for pid in pids:
                for thread in os.listdir(f"/proc/{pid}/task"):
                    if not self._is_sleeping(pid, thread):
                        return False
            # The states are read one by one, so a thread may have run in the meantime.
            return cpu_times_ns(pids) == before_ns
        except FileNotFoundError, ProcessLookupError:
            # A thread has ended.
            return False

    def _is_sleeping(self, pid, thread):
        if thread not in self.thread_files:
            self.thread_files[thread] = os.open(f"/proc/{pid}/task/{thread}/stat", os.O_RDONLY)

        # The file begins with "ID (NAME) STATE", which fits into 40 bytes. The state S is sleeping.
        return b") S " in os.pread(self.thread_files[thread], 40, 0)

    def _close_thread_files(self):
        while self.thread_files:
            _, descriptor = self.thread_files.popitem()
            os.close(descriptor)

    def _replace_nodes(self, config):
        self.config = config
        self.settings = BASE | config.get("settings", {})
        self.nodes = {}
        self.voters = []

        self.add_voter(COMBINED, 1)
        for node_id in range(2, config.get("nodes", 1) + 1):
            self.add(BROKER, node_id)

        for node in self.brokers:
            node.format_options += config.get("format", [])
            node.write_properties()

    def _start_nodes(self):
        if self.kind == "ottla":
            for node in self.brokers:
                node.start_as_configured()
            return

        if not self.jvm or self.jvm.poll() is not None:
            self._launch_jvm()
        self._start_nodes_in_jvm()

    def _launch_jvm(self):
        command = java_command(
            "-Xmx2g",
            "-Dkafka.loglevel=ERROR",
            "-cp",
            f"{KAFKA_HOME}/libs/*",
            Path(__file__).with_name("KafkaNodes.java"),
        )
        with open(self.directory / "kafka.log", "ab") as log:
            self.jvm = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True
            )

    def _start_nodes_in_jvm(self):
        """Replaces the nodes in the JVM.

        The JVM reads one line with the arguments of kafka-storage for each node. Tabs separate the
        arguments, and semicolons the nodes. It answers "started", or the reason of the failure.
        """
        commands = []
        for node in self.brokers:
            properties = str(node.properties_path)
            arguments = ["format", "-t", CLUSTER_ID, *node.format_options, "-c", properties]
            commands.append("\t".join(arguments))
        print(";".join(commands), file=self.jvm.stdin, flush=True)

        answer = self.jvm.stdout.readline().strip()
        if answer != "started":
            raise BrokerError(answer or "the JVM has ended")

    def _start_coordinators(self):
        """Creates the internal topics with node 1 as the leader of all their partitions."""
        settings = self[1].properties()
        # This form of a key is valid for all key types.
        key = f"group:{CLUSTER_ID}:0"

        with closing(self.connect()) as connection:
            for topic, prefix in INTERNAL_TOPICS.items():
                # FindCoordinator also creates the topic, but would spread it over several nodes.
                if len(self.brokers) > 1:
                    partitions = settings.get(
                        f"{prefix}.num.partitions", INTERNAL_PARTITIONS_DEFAULT
                    )
                    self._create_on_node_1(connection, topic, int(partitions))

                request = {"KeyType": KEY_TYPES[topic], "CoordinatorKeys": [key]}
                connection.call("FindCoordinator", 6, request)

    def _create_on_node_1(self, connection, name, partitions):
        """Creates a topic with replicas on all nodes. The first replica is the leader."""
        node_ids = [node.id for node in self.brokers]
        topic = {
            "Name": name,
            "NumPartitions": -1,
            "ReplicationFactor": -1,
            "Assignments": [
                {"PartitionIndex": index, "BrokerIds": node_ids} for index in range(partitions)
            ],
        }
        connection.call("CreateTopics", 4, {"Topics": [topic]})

    def _fetch_producer_ids(self):
        """Makes each broker fetch its first block of producer ids from the controller."""
        for node in self.brokers:
            with closing(self.connect(node.id)) as connection:
                eventually(
                    lambda: connection.call("InitProducerId", 0, {})["ErrorCode"] == 0,
                    "the broker has producer ids",
                    interval_s=0.05,
                )


def cpu_times_ns(pids):
    """Returns the CPU time of each process."""
    # Python lacks clock_getcpuclockid, so compute the id as it does on Linux: the complement of the
    # pid, followed by three bits for the type of clock. Type 2 is the run time.
    return [time.clock_gettime_ns((~pid << 3) | 2) for pid in pids]
