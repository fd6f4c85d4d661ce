"""A cluster with its clients, and the measurement of both over a window of time."""

import itertools
import math
import operator
import os
import re
import time
from collections import Counter
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from statistics import mean
from typing import NamedTuple

from benches.lib import cluster as clusters
from benches.lib.cluster import BenchCluster, wait_until
from benches.lib.replicated_tls import tls_settings
from benches.lib.side_by_side import Unfinished, process_cpu_s
from benches.lib.steady.clients import Clients
from benches.lib.steady.workloads import RECORD_BYTES

SETTINGS = {
    "offsets.topic.num.partitions": 50,
    # With the defaults, retention would begin after minutes, and the files of a workload would be
    # deleted during the measurement of the next one.
    "log.retention.check.interval.ms": 5000,
    "log.segment.delete.delay.ms": 1000,
}
# Each of 12 partitions rolls and deletes a segment about every 20 s. That is as often as a broker
# with the default segments does at 600 MB/s.
AT_RETENTION_LIMIT = {"segment.bytes": str(8 << 20), "retention.bytes": str(8 << 20)}
# The heap that the documentation of Apache Kafka recommends.
HEAP_MAX_MB = 6144


class Usage(NamedTuple):
    """The resources that a process has used."""

    total_s: float  # CPU time
    compiler_s: float  # the part of the CPU time that the JIT compiler of a JVM has used
    disk_read_bytes: int

    def since(self, earlier):
        return Usage(*map(operator.sub, self, earlier, strict=True))

    def plus(self, other):
        return Usage(*map(operator.add, self, other, strict=True))


class Meter:
    """Reads the `Usage` of a node."""

    def __init__(self, node):
        self.node = node
        # By thread id. A JVM ends idle compiler threads, whose time then disappears from /proc.
        self.compiler_ns = {}

    def usage(self):
        process = Path(f"/proc/{self.node.pid}")
        for thread in (process / "task").iterdir():
            # The thread may have ended.
            with suppress(OSError):
                if "CompilerThre" in (thread / "comm").read_text():
                    run_time_ns, *_ = (thread / "schedstat").read_text().split()
                    self.compiler_ns[thread.name] = int(run_time_ns)

        compiler_s = sum(self.compiler_ns.values()) / 1e9
        read_bytes = re.search(r"^read_bytes: (\d+)", (process / "io").read_text(), re.MULTILINE)
        return Usage(process_cpu_s(self.node.pid), compiler_s, int(read_bytes[1]))


@dataclass
class Window:
    """The results of a period with a running load."""

    seconds: float
    latencies_us: Counter  # the number of records by their latency
    usages: dict  # by node
    clients_cpu_s: float

    def __add__(self, other):
        return Window(
            seconds=self.seconds + other.seconds,
            latencies_us=self.latencies_us + other.latencies_us,
            usages={node: usage.plus(other.usages[node]) for node, usage in self.usages.items()},
            clients_cpu_s=self.clients_cpu_s + other.clients_cpu_s,
        )

    @property
    def idle_s(self):
        """The time of the average core that neither the brokers nor the clients have used.

        /proc/stat samples at clock ticks, so it is far off for a load with a fixed interval.
        """
        used_s = self.clients_cpu_s + sum(usage.total_s for usage in self.usages.values())
        return self.seconds - used_s / len(os.sched_getaffinity(0))

    @property
    def records_per_s(self):
        return self.latencies_us.total() / self.seconds

    def latency_ms(self, percentile):
        """Returns a percentile of the latencies, or infinity if no record has arrived."""
        rank = self.latencies_us.total() * percentile / 100
        records = 0
        for latency_us, count in sorted(self.latencies_us.items()):
            records += count
            if records >= rank:
                return latency_us / 1000
        return math.inf

    def percent(self, kind, part="total_s"):
        """Returns a part of the CPU time of the average node of a kind, in percent of a core."""
        usages = [usage for node, usage in self.usages.items() if node.kind == kind]
        return 100 * mean(getattr(usage, part) for usage in usages) / self.seconds


class Testbed:
    """A running cluster, and the processes of the clients. All are used for several workloads."""

    def __init__(self, kind, layout, directory, tools):
        self.topic_names = (f"load-{number}" for number in itertools.count())
        self.clients = {}
        # The time for which the processes have run under load, by `Load.code_path`.
        self.loaded_s = Counter()

        settings = {**SETTINGS, **replication_settings(layout)}
        if layout.nodes == 1:
            settings |= tls_settings(directory)

        self.processes = ExitStack()
        self.cluster = BenchCluster(kind, directory, tools, settings, layout.nodes, heap_mb(layout))
        self.processes.enter_context(closing(self.cluster))
        self.meters = {node: Meter(node) for node in self.cluster.brokers}

    @property
    def kinds(self):
        return sorted({node.kind for node in self.cluster.brokers})

    def close(self):
        self.processes.close()

    @contextmanager
    def load(self, workload):
        """Runs a workload on a new topic, and yields its `Load`. Fails at the end unless the
        consumers have received as many records as the brokers have acknowledged.
        """
        if workload.client not in self.clients:
            process = closing(Clients(workload.client))
            self.clients[workload.client] = self.processes.enter_context(process)
        load = Load(self, workload, next(self.topic_names))

        load.start()
        yield load
        load.stop()

    def client_settings(self, workload):
        if not workload.has_tls:
            return {"bootstrap.servers": self.cluster.bootstrap}
        return {
            "bootstrap.servers": self.cluster[1].tls_bootstrap,
            "security.protocol": "SSL",
            "ssl.truststore.type": "PEM",
            "ssl.truststore.location": str(self.cluster.settings["ssl.truststore.location"]),
        }


class Load:
    """A workload that runs on a topic."""

    def __init__(self, testbed, workload, topic):
        self.testbed = testbed
        self.cluster = testbed.cluster
        self.clients = testbed.clients[workload.client]
        self.workload = workload
        self.topic = topic
        # Another client or TLS uses code that a JVM has not compiled yet.
        self.code_path = (workload.client, workload.has_tls)

    def start(self):
        workload = self.workload
        configs = AT_RETENTION_LIMIT if workload.is_at_retention_limit else {}
        self.cluster.create_topic(
            self.topic, workload.partitions, workload.layout.replicas, configs
        )
        wait_until(lambda: self.cluster.leaders(self.topic))
        # The metadata names a leader before it has created the log. If Apache Kafka rejects the
        # first batch of a producer and accepts the second one, the first can never be written.
        wait_until(self._are_logs_created)

        settings = self.testbed.client_settings(workload)
        self.clients.call("connect", settings=settings, topic=self.topic, clients=workload.clients)
        wait_until(self._is_group_complete)

        self.clients.call(
            "start",
            records_per_s=workload.records_per_s,
            record_bytes=RECORD_BYTES,
            has_keys=workload.has_keys,
        )

    def stop(self):
        def has_received_all():
            totals = self.clients.call("sample")
            return totals["received"] >= totals["acknowledged"]

        self.clients.call("stop")
        wait_until(has_received_all)
        self.clients.call("close")

        totals = self.clients.call("sample")
        if totals["received"] != totals["acknowledged"]:
            raise Unfinished(
                f"{self.workload.name}: {totals['acknowledged']} records were acknowledged, but"
                f" {totals['received']} were received"
            )

        self.cluster.admin.delete_topics([self.topic])[self.topic].result()
        wait_until(lambda: not any(self._paths(f"{self.topic}-*")))

    def window(self, work):
        """Returns the `Window` of the time that `work()` takes."""
        self.clients.call("sample")
        start_s = time.monotonic()
        meters = self.testbed.meters
        usages = {node: meter.usage() for node, meter in meters.items()}
        clients_cpu_s = process_cpu_s(self.clients.process.pid)

        work()

        latencies_us = self.clients.call("sample")["latencies_us"]
        window = Window(
            seconds=time.monotonic() - start_s,
            latencies_us=Counter({int(latency): count for latency, count in latencies_us.items()}),
            usages={node: meter.usage().since(usages[node]) for node, meter in meters.items()},
            clients_cpu_s=process_cpu_s(self.clients.process.pid) - clients_cpu_s,
        )
        self.testbed.loaded_s[self.code_path] += window.seconds
        return window

    def window_of(self, seconds):
        return self.window(lambda: time.sleep(seconds))

    def has_deleted_segments(self):
        """Returns whether retention has deleted the first segment of each partition."""
        return not any(self._paths(f"{self.topic}-*/{0:020}.log"))

    def evict_from_page_cache(self):
        """Removes the records of the topic from the page cache, except for the latest ones."""
        kept_bytes = 64 << 10
        os.sync()
        for path in self._paths(f"{self.topic}-*/*.log"):
            with path.open("rb") as file:
                # A length of 0 would mean the whole file.
                length = max(path.stat().st_size - kept_bytes, 1)
                os.posix_fadvise(file.fileno(), 0, length, os.POSIX_FADV_DONTNEED)

    def _paths(self, pattern):
        for node in self.cluster.brokers:
            yield from node.data_dir.glob(pattern)

    def _are_logs_created(self):
        # Imported late: the package only exists after run_with_librdkafka().
        from confluent_kafka import TopicPartition
        from confluent_kafka.admin import OffsetSpec

        partitions = (TopicPartition(self.topic, n) for n in range(self.workload.partitions))
        results = self.cluster.admin.list_offsets(dict.fromkeys(partitions, OffsetSpec.latest()))
        return not any(result.exception() for result in results.values())

    def _is_group_complete(self):
        from confluent_kafka import KafkaException

        # The group or its coordinator may not exist yet.
        with suppress(KafkaException):
            group = self.cluster.admin.describe_consumer_groups([self.topic])[self.topic].result()
            assigned = [len(member.assignment.topic_partitions) for member in group.members]
            return len(assigned) == self.workload.clients and all(assigned)
        return False


def replication_settings(layout):
    """Returns the settings that replace those of a replicated cluster."""
    return dict.fromkeys(clusters.REPLICATED, 1) if layout.replicas == 1 else {}


def heap_mb(layout):
    """Returns the heap of a JVM. All of them together leave half of the memory for the rest."""
    memory_mb = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") >> 20
    return min(HEAP_MAX_MB, memory_mb // 2 // layout.nodes)
