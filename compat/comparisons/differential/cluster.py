"""Starts clusters of Ottla or Apache Kafka from a configuration, and detects when they are idle."""

import os
import shutil
import subprocess
import time
from contextlib import closing, suppress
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
    """One cluster at a time of the kind "ottla" or "kafka". Node 1 is also the controller. All
    nodes of Apache Kafka share one JVM.
    """

    node_class = ComparedNode

    def __init__(self, kind, directory):
        super().__init__(kind, directory, None, {}, is_dynamic=True)
        self.id = CLUSTER_ID
        self.schemas = schemas()

        self.config = None
        self.refusal = None
        self.starts = 0
        self.jvm = None
        self.thread_files = {}

    def node_directory(self, node_id):
        return self.directory / f"{self.kind}-{self.starts}" / f"node-{node_id}"

    def start_with(self, config):
        """Replaces the cluster unless it has this configuration. If a node does not start,
        `refusal` has the reason.
        """
        if config == self.config:
            return

        self._stop_ottla()
        self.starts += 1
        self.refusal = None
        self._replace_nodes(config)

        try:
            self._start_nodes()
        except BrokerError as error:
            self.refusal = str(error)
            return
        finally:
            shutil.rmtree(self.directory / f"{self.kind}-{self.starts - 1}", ignore_errors=True)

        eventually(
            lambda: all(serves(node.port, len(self.nodes)) for node in self.brokers),
            "all brokers are unfenced",
            interval_s=0.02,
        )
        self._start_coordinators()

    def connect(self, node_id=1, user=None):
        node = self[node_id]
        connection = Connection(self.schemas, f"127.0.0.1:{node.sasl_port if user else node.port}")
        if user:
            connection.call("SaslHandshake", 1, {"Mechanism": "PLAIN"})
            connection.call("SaslAuthenticate", 2, {"AuthBytes": f"\0{user}\0secret"})
        return connection

    def wait_until_idle(self):
        """Waits for a moment in which no thread can run. A request then has all effects that need
        no timer, also on a busy machine.
        """
        pids = [self.jvm.pid] if self.jvm else [node.pid for node in self.brokers]

        def cpu_times():
            # The clock ids are those that clock_getcpuclockid(3) returns on Linux.
            return [time.clock_gettime_ns(~pid << 3 | 2) for pid in pids]

        deadline = time.monotonic() + 60
        while time.monotonic() < deadline:
            before = cpu_times()
            with suppress(FileNotFoundError, ProcessLookupError):  # A thread has ended.
                if (
                    all(
                        self._sleeps(pid, thread)
                        for pid in pids
                        for thread in os.listdir(f"/proc/{pid}/task")
                    )
                    and cpu_times() == before
                ):
                    return
            time.sleep(0.002)
        raise BrokerError(f"{self.kind} does not become idle")

    def close(self):
        self._stop_ottla()
        if self.jvm:
            self.jvm.kill()
            self.jvm.wait()
        self.config = self.jvm = None

    def _sleeps(self, pid, thread):
        if thread not in self.thread_files:
            self.thread_files[thread] = os.open(f"/proc/{pid}/task/{thread}/stat", os.O_RDONLY)
        return b") S " in os.pread(self.thread_files[thread], 40, 0)

    def _stop_ottla(self):
        self.kill()
        while self.thread_files:
            os.close(self.thread_files.popitem()[1])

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
        commands = (
            ["format", "-t", CLUSTER_ID, *node.format_options, "-c", str(node.properties_path)]
            for node in self.brokers
        )
        print(";".join(map("\t".join, commands)), file=self.jvm.stdin, flush=True)
        if (answer := self.jvm.stdout.readline().strip()) != "started":
            raise BrokerError(answer or "the JVM has ended")

    def _start_coordinators(self):
        """Creates the internal topics with node 1 as their leader, and lets each broker fetch its
        first block of producer ids.
        """
        settings, node_ids = self[1].properties(), [node.id for node in self.brokers]
        with closing(self.connect()) as connection:
            for key_type, (name, prefix) in enumerate(INTERNAL_TOPICS.items()):
                if len(node_ids) > 1:
                    replicas = [
                        {"PartitionIndex": index, "BrokerIds": node_ids}
                        for index in range(int(settings.get(f"{prefix}.num.partitions", 50)))
                    ]
                    connection.call(
                        "CreateTopics",
                        4,
                        {
                            "Topics": [
                                {
                                    "Name": name,
                                    "NumPartitions": -1,
                                    "ReplicationFactor": -1,
                                    "Assignments": replicas,
                                }
                            ]
                        },
                    )
                connection.call(
                    "FindCoordinator",
                    6,
                    {"KeyType": key_type, "CoordinatorKeys": [f"group:{CLUSTER_ID}:0"]},
                )
        for node_id in node_ids:
            with closing(self.connect(node_id)) as connection:
                eventually(
                    lambda: connection.call("InitProducerId", 0, {})["ErrorCode"] == 0,
                    "the broker has producer ids",
                    interval_s=0.05,
                )
        self.wait_until_idle()
