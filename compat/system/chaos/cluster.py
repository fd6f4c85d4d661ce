"""A cluster in which each node has its own network namespace, file system and clock.

A Plan (plan.py) describes its nodes. A realistic plan has dedicated controllers, host names, TLS
and SASL between the nodes, and an authorizer. Otherwise all nodes are brokers without security.
"""

import os
import re
import shutil
import subprocess
import time
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

from compat.lib import build, history, toolchains
from compat.lib.cluster import inter_node
from compat.lib.cluster.base import BROKER, COMBINED, CONTROLLER, Cluster, Node
from compat.lib.cluster.broker import BASE_PROPERTIES
from compat.lib.disks import Disk, DiskError
from compat.lib.harness import CheckFailed, eventually, expect
from compat.lib.jvm import ToolJvm
from compat.lib.kafka_codec import Connection, Schemas
from compat.lib.paths import KAFKA_HOME
from compat.system.chaos.network import BROKER_PORT, CONTROLLER_PORT, INTERNAL_PORT, TLS_PORT, Host

CONTROLLERS = 3
REPLICAS = 3
# The directory of a topic in the store ends with a dash and its id.
TOPIC_ID_SUFFIX_LENGTH = 23
# Topics with compaction or a short retention have names with this prefix.
CLEANED_PREFIX = "cleaned-"
# The topic in which endurance.py measures the latency. It has a short retention.
MEASURED_TOPIC = f"{CLEANED_PREFIX}measured"
METADATA_DIRECTORY = "__cluster_metadata-0"
SETTINGS = {
    **history.SETTINGS,
    "min.insync.replicas": "2",
    "offsets.topic.replication.factor": "3",
    "transaction.state.log.replication.factor": "3",
    "transaction.state.log.min.isr": "2",
    # Short timeouts, so that leadership moves soon after a failure and returns soon after the
    # recovery.
    "broker.session.timeout.ms": "2000",
    "broker.heartbeat.interval.ms": "300",
    "leader.imbalance.check.interval.seconds": "5",
    "replica.lag.time.max.ms": "3000",
    # Frequent snapshots, so that `metadata_damage` finds some.
    "metadata.log.max.record.bytes.between.snapshots": "32768",
}
# The prefixes of the settings that all nodes of a realistic cluster omit, as operators may.
OPTIONAL_KEYS = (
    "advertised.",
    "offsets.topic.replication",
    "transaction.state.log.replication",
    "transaction.state.log.min",
    "share.coordinator.",
)
# The prefixes of the settings that its dedicated controllers omit in addition.
BROKER_KEYS = (
    "inter.broker.",
    "sasl.mechanism.inter.",
    "listener.name.internal.",
    "group.",
    "offsets.",
    "transaction.",
    "replica.",
)
TIERED_SETTINGS = {
    "rsm.config.key.prefix": "tier/",
    "remote.log.manager.task.interval.ms": "500",
    "rlmm.config.remote.log.metadata.topic.num.partitions": "3",
    "log.retention.check.interval.ms": "1000",
    "log.initial.task.delay.ms": "0",
    "log.segment.delete.delay.ms": "1000",
}
# A JVM on a busy machine misses the short timeouts even without a fault.
WITH_JAVA = {
    "broker.session.timeout.ms": "5000",
    "broker.heartbeat.interval.ms": "1000",
    "replica.lag.time.max.ms": "6000",
}
RECOVERY_TIMEOUT_S = 60
RECOVERY_WITH_JAVA_TIMEOUT_S = 200
# Further in the future than the clock faults set any clock.
CLOCK_AFTER_ALL_RECORDS_S = 600
# Panics of the standard library and of tokio that the fault `no_memory` causes. The node must still
# recover or exit.
NO_MEMORY_FOR_THREAD = (
    "failed to allocate an alternative stack|failed to spawn thread|can't spawn worker thread"
)


class ChaosNode(Node):
    """A node in its own network namespace, where it uses the same ports as the others."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        plan = self.cluster.plan

        self.host = Host(self.id)
        self.name = (
            f"node-{self.id}.{inter_node.DOMAIN}" if plan.is_realistic else self.host.address
        )
        self.port = BROKER_PORT
        self.internal_port = INTERNAL_PORT
        self.controller_port = CONTROLLER_PORT

        # Each segment occupies at least three blocks and inodes, and nothing deletes the topics or
        # their discarded replicas.
        self.disk = Disk(self.work_dir / "disk", 256 + plan.seconds // 10, can_fail=True)
        self.log_dirs = [self.disk.path / "data"]
        self.env = {
            # The JVM's performance data is in a file that is named after the process id, which is
            # not unique among runs.
            "KAFKA_OPTS": "-XX:-UsePerfData",
            # Rust's standard library deadlocks if an allocation fails while it prints a backtrace.
            "RUST_BACKTRACE": "0",
        }

        # Until this time, the process may exit because of a fault, and is then restarted.
        self.may_exit_until = 0
        # Whether files were damaged since the last scrub.
        self.is_damaged = False
        self.set_clock(0)

    @property
    def bootstrap(self):
        return f"{self.name}:{self.port}"

    @property
    def tls_address(self):
        """Address of the listener for real clients, which exists if the plan observes nodes."""
        return f"{self.name}:{TLS_PORT}"

    def client_listeners(self):
        with_tls = {"SSL": self.tls_address} if self.cluster.plan.observed else {}
        return super().client_listeners() | with_tls

    def properties(self):
        properties = super().properties()
        if not self.cluster.plan.is_realistic:
            return properties

        omitted = OPTIONAL_KEYS if self.is_broker else OPTIONAL_KEYS + BROKER_KEYS
        return {key: value for key, value in properties.items() if not key.startswith(omitted)}

    def set_clock(self, offset_s):
        """Shifts the wall clock of an Ottla node relative to the real time, within a second. The
        monotonic clock is not affected.
        """
        new = self.work_dir / "clock.new"
        new.write_text(f"{offset_s:+}\n")
        new.replace(self.work_dir / "clock")

    def _command(self):
        clock = [
            "env",
            f"LD_PRELOAD={toolchains.libfaketime()}",
            f"FAKETIME_TIMESTAMP_FILE={self.work_dir / 'clock'}",
            "FAKETIME_CACHE_DURATION=1",
            "FAKETIME_DONT_FAKE_MONOTONIC=1",
            # Otherwise, libfaketime ends timed waits at once, and jemalloc's thread spins.
            "FAKETIME_FORCE_MONOTONIC_FIX=0",
            "NO_FAKE_STAT=1",
        ]
        return [
            *self.host.enter.split(),
            *(clock if self.kind == "ottla" else []),
            *super()._command(),
        ]


class ChaosCluster(Cluster):
    """The first three nodes are the voters. They are also brokers, unless the plan is realistic."""

    node_class = ChaosNode

    def __init__(self, plan, directory):
        super().__init__("ottla", directory, ToolJvm(directory), {**BASE_PROPERTIES, **SETTINGS})
        self.plan = plan
        self.schemas = Schemas(KAFKA_HOME / "libs")

        has_java = plan.is_rolling or "kafka" in plan.kinds
        self.settings |= {**(WITH_JAVA if has_java else {}), **plan.overrides}
        self.recovery_timeout_s = RECOVERY_WITH_JAVA_TIMEOUT_S if has_java else RECOVERY_TIMEOUT_S

        if plan.observed:
            # Nothing deletes the records of the checker, so many segments would look like a leak.
            self.settings["log.roll.ms"] = "600000"
            # As in Apache Kafka, the fetch session of a closed connection stays until the cache is
            # full. With the default of 1,000 slots, that would take many hours.
            self.settings["max.incremental.fetch.session.cache.slots"] = "64"
        if plan.is_durable:
            self.settings["log.flush.interval.messages"] = "1"
        if plan.is_tiered:
            # The nodes reach the objects through a link, which the fault `store_outage` replaces.
            (directory / "objects").mkdir()
            (directory / "store").mkdir()
            (directory / "store" / "tier").symlink_to(directory / "objects")
            self.settings |= {**TIERED_SETTINGS, "ottla.tiered.url": f"file://{directory}/store"}
        if plan.is_realistic:
            # The certificates must also be valid for a node whose clock is set back.
            yesterday = ["env", f"LD_PRELOAD={toolchains.libfaketime()}", "FAKETIME=-1d"]
            self.authority = inter_node.Authority(directory, "cluster", yesterday)
            self.settings.update(inter_node.settings(self.authority))
            self.settings["listener.security.protocol.map"] += ",SSL:SSL"

    def start(self, *format_options):
        # The nodes are created here, so that close() also releases their disks after a failure.
        for node_id, kind in enumerate(self.plan.kinds, 1):
            if node_id <= CONTROLLERS:
                self.add_voter(CONTROLLER if self.plan.is_realistic else COMBINED, node_id, kind)
            else:
                self.add(BROKER, node_id, kind)

        if self.plan.is_realistic:
            self._add_host_names()

        super().start(*format_options)
        if self.plan.is_realistic:
            self._create_small_topics()

    def _add_host_names(self):
        """Adds the nodes to /etc/hosts. The mount only affects the namespace of this run."""
        entries = "".join(f"\n{node.host.address} {node.name}" for node in self.nodes.values())
        hosts = self.directory / "hosts"
        hosts.write_text(Path("/etc/hosts").read_text() + entries + "\n")
        build.run(["mount", "--bind", hosts, "/etc/hosts"])

    def format_node(self, node, *options):
        node.format(*options)
        if node.kind == "kafka":
            # Apache Kafka does not sync bootstrap.checkpoint, and cannot start without it.
            build.run(["sync", "--file-system", node.data_dir])

    def wait_until_serving(self):
        # The JVM of the tools was only needed for formatting.
        self.tools.close()
        self.wait_in_sync()

    def kill(self):
        for node in self.nodes.values():
            # A disk is unmounted or shut down if the run was aborted during a power cut. It is not
            # frozen then.
            with suppress(DiskError, OSError):
                node.disk.thaw()
        super().kill()

    def close(self, keep_data):
        self.kill()
        for node in self.nodes.values():
            with node.disk:
                if keep_data:
                    # The disk is unreadable if the run was aborted during a power cut.
                    with suppress(OSError):
                        shutil.copytree(node.data_dir, node.work_dir / "data")

    def restart_exited(self):
        """Restarts the nodes that have exited because of a fault. Any other exit is a finding."""
        for node in self.nodes.values():
            if not node.running():
                # Not a CheckFailed, which eventually() would ignore.
                assert time.monotonic() < node.may_exit_until, (
                    f"node {node.id} exited with {node.process.returncode}:"
                    f" {node.log_text()[-3000:]}"
                )
                print(
                    f"node {node.id} exited with {node.process.returncode}; restarting", flush=True
                )
                node.launch()

    def wait_in_sync(self, with_reassignments=False):
        """Waits until the metadata of every node contains all brokers and full ISRs. A single node
        may return outdated metadata.

        While the clients run, they keep starting reassignments, whose additional replicas are
        ignored by default.
        """

        counted_replicas_max = len(self.nodes) if with_reassignments else REPLICAS

        def is_full(state):
            required = min(len(state["ReplicaNodes"]), counted_replicas_max)
            return len(state["IsrNodes"]) >= required

        def is_in_sync():
            self.restart_exited()
            for node in self.brokers:
                metadata = self._metadata(node)
                expect(
                    len(metadata["Brokers"]) == len(self.brokers),
                    f"node {node.id} lists the brokers {metadata['Brokers']}",
                )
                lagging = {
                    name: state
                    for name, state in _partitions(metadata).items()
                    if not is_full(state)
                }
                expect(not lagging, f"node {node.id} lists replicas outside the ISR: {lagging}")
            return True

        eventually(is_in_sync, "all replicas are in sync", self.recovery_timeout_s, interval_s=0.4)

    def wait_for_preferred_leaders(self, topic):
        """Waits until the first replica leads each partition of the topic."""

        def are_preferred():
            for node in self.brokers:
                for name, state in _partitions(self._metadata(node)).items():
                    is_preferred = state["LeaderId"] == state["ReplicaNodes"][0]
                    expect(is_preferred or not name.startswith(topic), f"{name} has {state}")
            return True

        eventually(are_preferred, "the leaders return", self.recovery_timeout_s, interval_s=0.4)

    def wait_until_repaired(self):
        """Scrubs the damaged nodes until they are intact, in place of the weekly pass. Later damage
        then cannot hit the last copy of a record.
        """

        for node in self.nodes.values():
            if not node.is_damaged:
                continue

            # The first scrub finds the damage. Its duration grows with the number of segments, so
            # the timeout starts after it.
            with suppress(CheckFailed):
                self._scrub_and_expect_intact(node)
            eventually(
                partial(self._scrub_and_expect_intact, node),
                f"node {node.id} is repaired",
                self.recovery_timeout_s,
                interval_s=1,
            )
            node.is_damaged = False

    def _scrub_and_expect_intact(self, node):
        """Returns True, or raises a CheckFailed while the node has damage."""
        self.restart_exited()
        lost_offset_file = node.data_dir / METADATA_DIRECTORY / "lost-offset"
        has_metadata = "is ready" in node.log_text() and not lost_offset_file.exists()
        expect(has_metadata, f"node {node.id} lacks metadata")

        if node.is_broker:
            arguments = ["scrub", "--broker", str(node.id), "-b", node.bootstrap]
            done = subprocess.run(
                [os.environ["OTTLA_BIN"], *arguments], capture_output=True, text=True, check=False
            )
            output = done.stdout + done.stderr
            print(output, end="", flush=True)
            expect(done.returncode == 0, output)
        return True

    def expect_identical_replicas(self):
        """Compares the logs byte by byte, except for the topics that each replica compacts or
        deletes at different times.
        """

        def are_identical():
            compared_bytes = 0
            for name, state in _partitions(self._metadata(self.brokers[0])).items():
                if name.startswith(("__", CLEANED_PREFIX)):
                    continue

                replicas = [self[node_id] for node_id in state["ReplicaNodes"]]
                logs = {node.id: _log_bytes(node.data_dir / name) for node in replicas}
                sizes = {node_id: len(log) for node_id, log in logs.items()}
                expect(len(set(logs.values())) == 1, f"{name} differs; sizes by node: {sizes}")
                compared_bytes += sum(sizes.values())
            expect(compared_bytes, "no replica has a segment with records")
            return True

        eventually(are_identical, "the replicas are identical", timeout_s=5, interval_s=1)

    def expect_only_remote_records(self):
        """Waits until all replicas of the tiered topics have deleted their records."""
        # The clocks may be minutes apart. Advance them all, so that every record has expired.
        for node in self.nodes.values():
            node.set_clock(CLOCK_AFTER_ALL_RECORDS_S)

        def are_empty():
            tiered = {
                path.name[:-TOPIC_ID_SUFFIX_LENGTH]
                for path in (self.directory / "objects").iterdir()
            }
            expect(tiered, "the store has no objects")
            for node in self.brokers:
                left = [
                    path.name
                    for path in node.data_dir.iterdir()
                    if path.name.rpartition("-")[0] in tiered and _log_bytes(path)
                ]
                expect(not left, f"node {node.id} has records of {left}")
            return True

        eventually(
            are_empty,
            "all records are only in remote storage",
            self.recovery_timeout_s,
            interval_s=1,
        )

    def panics(self):
        """Returns the unexpected panics in the logs of all starts of all nodes."""
        panics = []
        for node in self.nodes.values():
            for log in sorted(node.work_dir.glob("broker-*.log")):
                for panic in re.findall(r"panicked at.*\n.*", log.read_text(errors="replace")):
                    if not re.search(NO_MEMORY_FOR_THREAD, panic):
                        panics.append(f"{log}: {panic}")
        return panics

    def _create_small_topics(self):
        """Creates topics whose partitions go offline or below their minimum ISR when a single
        broker fails.
        """
        topics = [
            {
                "Name": f"replicas-{count}",
                "NumPartitions": len(self.brokers),
                "ReplicationFactor": count,
            }
            for count in range(1, REPLICAS)
        ]
        self.create_topics(topics)

    def create_topics(self, topics):
        """`topics` are the entries of a CreateTopics request."""
        with closing(Connection(self.schemas, self.brokers[0].bootstrap)) as connection:
            created = connection.call("CreateTopics", 7, {"Topics": topics})["Topics"]
        expect(
            not any(topic["ErrorCode"] for topic in created),
            f"failed to create the topics: {created}",
        )

    def _metadata(self, node):
        try:
            with closing(Connection(self.schemas, node.bootstrap)) as connection:
                metadata = connection.call("Metadata", 9, {"Topics": None})
        except OSError as error:
            raise CheckFailed(f"node {node.id} does not respond: {error}") from None
        expect(metadata, f"node {node.id} closed the connection")
        return metadata


def _partitions(metadata):
    return {
        f"{topic['Name']}-{partition['PartitionIndex']}": partition
        for topic in metadata["Topics"]
        for partition in topic["Partitions"]
    }


def _log_bytes(directory):
    try:
        return b"".join(segment.read_bytes() for segment in sorted(directory.glob("*.log")))
    except FileNotFoundError as error:
        raise CheckFailed(f"a segment was deleted: {error}") from None
