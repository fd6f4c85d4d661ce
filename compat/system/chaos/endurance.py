"""Runs real clients with TLS beside the history checker, and looks for a drift of the latency, and
of the resources of the nodes that are never restarted.

The run has periods of faults. After each, the cluster recovers and is measured: librdkafka writes
and reads records at a fixed rate. The Java clients run all the time, and must see no error.
"""

import re
import statistics
import subprocess
import time
from contextlib import suppress
from pathlib import Path

from compat.comparisons.cluster.load import KEPT, Load
from compat.lib import toolchains
from compat.system.chaos.cluster import CLEANED_PREFIX, MEASURED_TOPIC, REPLICAS
from compat.system.chaos.network import Host

PERIODS = 12
MEASUREMENT_S = 20
# The number of the clients' network namespace. The limit of the checker's bandwidth does not apply
# there.
CLIENT_HOST = 200
# A figure drifts if its median in the last third of the run exceeds that in the first third by this
# factor. The latency depends on the other processes of the machine.
GROWTH_MAX = {"memory": 1.25, "descriptors": 1.25, "p99": 2}
# The descriptors may also grow by this number, because a controller has about 20 more connections
# while it is active.
DESCRIPTORS_BY_ROLE = 24
SEGMENT_FILE = re.compile(r"/\d{20}\.(log|index|timeindex|txnindex)$")

# The topics of the Java clients, with their configs.
LOAD_TOPICS = {"written": {}, "copied": {}, f"{CLEANED_PREFIX}kept": KEPT}
SHORT_RETENTION = {"retention.ms": 60_000, "segment.ms": 10_000}


def run(schedule, checker, end):
    """Injects faults until the time `end`, and adds the measurements to the schedule's report."""
    cluster = schedule.cluster
    load_topics = [_new_topic(name, configs) for name, configs in LOAD_TOPICS.items()]
    cluster.create_topics([*load_topics, _measured_topic(cluster)])

    clients = RealClients(cluster)
    pids = {node_id: cluster[node_id].process.pid for node_id in cluster.plan.observed}
    period_s = (end - time.monotonic()) / PERIODS

    for remaining in reversed(range(PERIODS)):
        schedule.run(checker, end - remaining * period_s - MEASUREMENT_S)
        schedule.recover()
        clients.load.step("period", set(cluster.plan.kinds))

        # A leader change during the measurement would determine its p99.
        cluster.wait_for_preferred_leaders(MEASURED_TOPIC)
        sample = {"p99 in ms": clients.p99_ms()}
        for node_id, pid in pids.items():
            assert cluster[node_id].process.pid == pid, f"node {node_id} was restarted"
            sample[f"memory of node {node_id} in MiB"] = _anonymous_memory_mib(pid)
            sample[f"descriptors of node {node_id}"] = _descriptors(pid)
        print(sample, flush=True)
        schedule.report.samples.append(sample)

    clients.load.end()


def drifts(samples):
    """Returns a finding for each figure that has grown too much."""
    third = len(samples) // 3
    findings = []

    for name in samples[0] if samples else ():
        values = [sample[name] for sample in samples]
        early = statistics.median(values[:third])
        late = statistics.median(values[-third:])

        kind = name.split()[0]
        margin = DESCRIPTORS_BY_ROLE if kind == "descriptors" else 0
        if late > max(early * GROWTH_MAX[kind], early + margin):
            findings.append(f"the {name} has grown from {early:g} to {late:g}")

    return findings


class RealClients:
    """The clients that use the TLS listeners."""

    def __init__(self, cluster):
        self.prefix = Host(CLIENT_HOST).enter.split()
        self.addresses = [node.tls_address for node in cluster.brokers]
        self.trust_store = cluster.authority.trust_store

        settings = {
            "security.protocol": "SSL",
            "ssl.truststore.type": "PEM",
            "ssl.truststore.location": self.trust_store,
            # Exceeds the clock skew between nodes, which counts towards it after a failover.
            "transaction.timeout.ms": 600_000,
        }
        self.load = Load(
            cluster.directory, self.addresses, LOAD_TOPICS, settings=settings, prefix=self.prefix
        )

    def p99_ms(self):
        """Measures the end-to-end latency."""
        program = toolchains.python_module("compat.system.chaos.latency")
        arguments = [",".join(self.addresses), self.trust_store, MEASURED_TOPIC, MEASUREMENT_S]
        command = [str(word) for word in (*self.prefix, *program, *arguments)]

        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert done.returncode == 0, f"the measurement failed: {done.stderr[-3000:]}"
        return float(done.stdout)


def _new_topic(name, configs):
    return {
        "Name": name,
        "NumPartitions": 3,
        "ReplicationFactor": REPLICAS,
        "Configs": [{"Name": key, "Value": str(value)} for key, value in configs.items()],
    }


def _measured_topic(cluster):
    """Returns a topic whose latency depends on the broker that is never restarted.

    That broker leads all partitions. Each has one follower, because the checker keeps reassigning
    partitions with three replicas. No follower is a JVM, whose speed depends on its last start.
    """
    brokers = [node.id for node in cluster.brokers if node.kind == "ottla"]
    (leader,) = set(brokers) & set(cluster.plan.observed)
    followers = [broker for broker in brokers if broker != leader]

    assignments = [
        {"PartitionIndex": index, "BrokerIds": [leader, follower]}
        for index, follower in enumerate(followers)
    ]
    placement = {"NumPartitions": -1, "ReplicationFactor": -1, "Assignments": assignments}
    return _new_topic(MEASURED_TOPIC, SHORT_RETENTION) | placement


def _descriptors(pid):
    """Counts the descriptors, except one for each file of an existing segment. The number of
    segments grows in the topics without retention.
    """
    targets = []
    for link in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(FileNotFoundError):
            targets.append(str(link.readlink()))

    # The target of a deleted file has a suffix, and does not match.
    segment_files = {target for target in targets if SEGMENT_FILE.search(target)}
    return len(targets) - len(segment_files)


def _anonymous_memory_mib(pid):
    """Returns the resident memory without mapped files, which the kernel can reclaim."""
    status = Path(f"/proc/{pid}/status").read_text()
    kib = int(status.partition("RssAnon:")[2].split()[0])
    return round(kib / 1024, 1)
