"""The cost of many partitions, nodes and connections, beside Apache Kafka 4.4.0.

Each part has three sizes. Apache Kafka runs wherever it fits on the machine.

    benches/run large_cluster                                   all parts
    benches/run large_cluster --part node --size large --broker ottla
    benches/run large_cluster --smoke                           the small sizes with Ottla; fails if
                                                                a target is missed several times
                                                                over

    node         one node: creation of partitions, cost at rest with one record in each, and the
                 start after kill -9
    cluster      three combined nodes and further brokers: creation of partitions with three
                 replicas, cost at rest, and deletion
    sessions     three combined nodes with short broker sessions, while producers with acks=all
                 saturate the cores and the disk
    connections  idle connections to one node with a limit of 20,000 open files
    controller   Ottla's controller with simulated brokers

Topics have 100 partitions. All nodes share the cores and the disk of this machine. The time at rest
includes each periodic job except for retention and the expiration of producers. benches/run
replication measures the cost of replicated writes.
"""

import argparse
import os
import re
import resource
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

from benches.lib import plot, report
from benches.lib.cluster import BenchCluster, run_with_librdkafka, wait_until
from benches.lib.rows import NOISY, Figure, Row, at_most
from benches.lib.side_by_side import (
    KINDS,
    BenchBroker,
    Figures,
    build,
    cpu,
    drive,
    optional_for_kafka,
)
from compat.lib.jvm import ToolJvm
from compat.lib.paths import TARGET

PER_TOPIC = 100
# Apache Kafka allows 10,000 metadata records per request, and needs one for each topic and each
# partition.
TOPICS_PER_REQUEST = 99
OPEN_FILES = 20_000
SIZES = ("small", "medium", "large")
FAILED_HEARTBEAT = re.compile(
    r"heartbeat failed|did not accept the heartbeat|Unable to send a heartbeat"
)
FENCING = re.compile("fencing broker", re.IGNORECASE)

# The load in the part `sessions`, with one producer for each partition.
LOAD_TOPIC = "load"
LOAD_PARTITIONS = 3
LOAD_RECORD_BYTES = 100_000
QUEUED_RECORDS_MAX = 50


@dataclass
class Run:
    """The measurement of one size of a part, with one kind of broker."""

    kind: str  # "kafka" or "ottla"
    title: str  # of the row in the result table
    work_dir: Path
    tools: ToolJvm
    options: argparse.Namespace
    figures: Figures

    @property
    def overrides(self):
        return dict(self.options.override)

    def add(self, **values):
        self.figures.add(self.title, self.kind, **values)

    def add_floor(self, **values):
        """Adds the cost of the same work without a broker."""
        self.figures.add(self.title, "floor", **values)


def prepare_machine(run):
    """Removes two effects of earlier measurements on the next one."""
    if run.options.smoke:
        return

    # Without a journal, ext4 skips inodes that were freed in the last 5 s.
    os.sync()
    time.sleep(6)

    # In a virtual machine, the first use of memory that was free for some seconds costs 1 to 2
    # CPU-s/GB. This allocation pays that cost for 2 GiB in advance.
    _touched = b"x" * (2 << 30)


@contextmanager
def running_broker(run):
    broker = BenchBroker(run.kind, run.work_dir, run.tools, run.overrides)
    try:
        broker.start()
        yield broker
    finally:
        broker.kill9()


def measure_node(run, partitions):
    topics = partitions // PER_TOPIC
    seconds = run.options.seconds
    with running_broker(run) as broker:
        prepare_machine(run)
        create_cpu_s = create_filled_topics(broker, topics)

        # The pause keeps the aftermath of the creation out of the time at rest.
        os.sync()
        time.sleep(seconds / 10)
        before_s = sum(broker.cpu())
        time.sleep(seconds)
        idle_percent = 100 * (sum(broker.cpu()) - before_s) / seconds
        run.add(create_cpu_s=create_cpu_s, idle_percent=idle_percent, rss_mb=broker.rss_mb())

        broker.kill9()
        prepare_machine(run)
        # The floor of the recovery is a scan of the log directory. A first scan loads the page
        # cache, for the measured one and for the broker.
        drive("floor-scan", dir=broker.data_dir)
        scan = drive("floor-scan", dir=broker.data_dir)["floor-scan"]
        run.add(recovery_s=broker.first_ack("t0-0")["seconds"])

    # The floor does not depend on the broker, so it is added once.
    if run.kind == "ottla":
        prepare_machine(run)
        phases = drive("floor-create", dir=run.work_dir, topics=topics, partitions=PER_TOPIC)
        run.add_floor(recovery_s=scan["seconds"], create_cpu_s=cpu(phases["floor-create"]))


def create_filled_topics(broker, topics):
    """Creates topics with a record in each partition. Returns the CPU seconds of the creation."""
    cpu_s = 0
    for first in range(0, topics, TOPICS_PER_REQUEST):
        count = min(TOPICS_PER_REQUEST, topics - first)
        phases = drive(
            "create", broker, prefix=f"t{first}", topics=count, partitions=PER_TOPIC, fill=True
        )
        cpu_s += cpu(phases["create"])
    return cpu_s


@contextmanager
def counting_incidents(run, cluster):
    """Adds the failed heartbeats, fenced brokers and elections that occur within the context."""

    def counts():
        logs = "".join(node.log_text() for node in cluster.brokers)
        return {
            "failed_heartbeats": len(FAILED_HEARTBEAT.findall(logs)),
            "fenced": len(FENCING.findall(logs)),
            "elections": cluster.quorum_status("LeaderEpoch"),
        }

    before = counts()
    yield
    run.add(**{name: count - before[name] for name, count in counts().items()})


def measure_cluster(run, nodes, partitions):
    # Imported late: the package only exists after run_with_librdkafka().
    from confluent_kafka.admin import NewTopic

    names = [f"topic-{number}" for number in range(partitions // PER_TOPIC)]
    new_topics = [NewTopic(name, PER_TOPIC, 3) for name in names]

    with closing(BenchCluster(run.kind, run.work_dir, run.tools, run.overrides, nodes)) as cluster:
        admin = cluster.admin
        prepare_machine(run)
        with counting_incidents(run, cluster):
            create_s = time_change(
                cluster, admin.create_topics, new_topics, replicas=3 * partitions
            )

            # The pause keeps the aftermath of the creation out of the time at rest.
            time.sleep(run.options.seconds / 6)
            idle_percent = 100 * cluster.cpu_at_rest(run.options.seconds / 2)
            rss_mb = sum(node.rss_mb() for node in cluster.brokers) / nodes
            run.add(create_s=create_s, idle_percent=idle_percent, rss_mb=rss_mb)

            delete_s = time_change(cluster, admin.delete_topics, names, replicas=0)
            run.add(delete_s=delete_s)


def time_change(cluster, admin_method, topics, replicas):
    """Creates or deletes topics. Returns the seconds until the log directories contain this number
    of replicas.
    """
    start = time.monotonic()
    for first in range(0, len(topics), TOPICS_PER_REQUEST):
        futures = admin_method(topics[first : first + TOPICS_PER_REQUEST])
        for future in futures.values():
            future.result()

    def is_complete():
        # Frequent listings of the directories would compete with the nodes.
        time.sleep(0.4)
        return count_replicas(cluster) == replicas

    wait_until(is_complete)
    return time.monotonic() - start


def count_replicas(cluster):
    return sum(
        name.startswith("topic-") and not name.endswith("-delete")
        for node in cluster.brokers
        for name in os.listdir(node.data_dir)
    )


def measure_sessions(run, session_ms, heartbeat_ms):
    settings = {
        "broker.session.timeout.ms": session_ms,
        "broker.heartbeat.interval.ms": heartbeat_ms,
        # Segments are rolled, synced and deleted continuously.
        "log.segment.bytes": 128 << 20,
        "log.retention.bytes": 256 << 20,
        "log.retention.check.interval.ms": 1000,
        "log.initial.task.delay.ms": 0,
        "log.segment.delete.delay.ms": 1000,
    }

    metadata_parent = run.options.metadata_dir or run.options.dir
    with tempfile.TemporaryDirectory(prefix="bench-", dir=metadata_parent) as metadata_dir:
        settings["metadata.log.dir"] = metadata_dir
        settings |= run.overrides
        with closing(BenchCluster(run.kind, run.work_dir, run.tools, settings)) as cluster:
            measure_under_load(run, cluster, metadata_dir)

    # The logs of three sizes can fill the disk. The other parts keep theirs, because ext4 is slow
    # to reuse many inodes that were just freed.
    shutil.rmtree(run.work_dir)


def measure_under_load(run, cluster, metadata_dir):
    seconds = run.options.seconds
    cluster.create_topic(LOAD_TOPIC, LOAD_PARTITIONS)
    cluster.settle(LOAD_TOPIC)

    before_bytes = shutil.disk_usage(run.work_dir).used
    with counting_incidents(run, cluster), ThreadPoolExecutor(LOAD_PARTITIONS + 1) as pool:
        syncs = pool.submit(longest_sync_s, metadata_dir, seconds)
        producers = [
            pool.submit(saturate, cluster, partition, seconds)
            for partition in range(LOAD_PARTITIONS)
        ]
        run.add(
            mb_per_s=sum(producer.result() for producer in producers) / 1e6,
            sync_s=syncs.result(),
            disk_gb=(shutil.disk_usage(run.work_dir).used - before_bytes) / 1e9,
        )


def saturate(cluster, partition, seconds):
    """Writes to a partition at full speed, and returns the acknowledged bytes per second."""
    from confluent_kafka import Producer

    producer = Producer(
        {"bootstrap.servers": cluster.bootstrap, "acks": "all", "linger.ms": 0, "log_level": 0}
    )
    value = bytes(LOAD_RECORD_BYTES)
    acknowledged = 0

    def count(error, _message):
        nonlocal acknowledged
        if error is None:
            acknowledged += 1

    end = time.monotonic() + seconds
    while time.monotonic() < end:
        if len(producer) < QUEUED_RECORDS_MAX:
            producer.produce(LOAD_TOPIC, value, partition=partition, on_delivery=count)
        else:
            producer.poll(0.1)
    return acknowledged * LOAD_RECORD_BYTES / seconds


def longest_sync_s(directory, seconds):
    """Appends to a file and syncs it repeatedly, as a controller does."""
    longest_s = 0
    end = time.monotonic() + seconds
    with Path(directory, "synced").open("wb", buffering=0) as file:
        while (start := time.monotonic()) < end:
            file.write(bytes(100))
            os.fdatasync(file)
            longest_s = max(longest_s, time.monotonic() - start)
            time.sleep(0.1)
    return longest_s


def measure_connections(run, count):
    with running_broker(run) as broker:
        prepare_machine(run)
        phases = drive("connections", broker, count=count)
        run.add(
            kept=phases["kept"]["operations"],
            cpu_us=1e6 * cpu(phases["connections"]) / count,
            rss_mb=phases["connections"]["rss_mb"],
        )


def measure_controller(run, brokers, partitions):
    options = {"dir": run.work_dir, "brokers": brokers, "partitions": partitions}
    prepare_machine(run)
    phases = drive("controller", **options)

    # A second process loads the snapshot that the first one has written.
    prepare_machine(run)
    phases |= drive("controller", **options, load=True)

    snapshot = max(run.work_dir.glob("*/*.checkpoint"))
    run.add(
        **{name: phase["seconds"] for name, phase in phases.items()},
        rss_mb=phases["load"]["rss_mb"],
        snapshot_mb=snapshot.stat().st_size / (1 << 20),
    )


@dataclass
class Part:
    measure: Callable  # called with a Run and the numbers of one size
    title: str  # formatted with the numbers of one size
    sizes: list  # the numbers for each of SIZES
    # Apache Kafka runs only this many of the sizes. It needs an open file and two memory maps for
    # each replica, and 1 GiB of heap for each node.
    kafka_sizes: int
    figures: tuple


PARTS = {
    "node": Part(
        measure_node,
        title="one node, {:,} partitions",
        sizes=[(2000,), (10_000,), (100_000,)],
        kafka_sizes=2,
        figures=(
            Figure("create_cpu_s", "CPU-s", at_most(1.5, "floor"), "creation", NOISY),
            Figure("idle_percent", "% of a core", at_most(0.5), "at rest"),
            Figure("rss_mb", "MB", at_most(150), "memory"),
            Figure(
                "recovery_s", "s", at_most(2, "floor"), "first acknowledgement after kill -9", NOISY
            ),
        ),
    ),
    "cluster": Part(
        measure_cluster,
        title="{} nodes, {:,} partitions",
        sizes=[(4, 2000), (12, 20_000), (40, 20_000)],
        kafka_sizes=1,
        figures=(
            Figure("create_s", "s", name="creation"),
            Figure("delete_s", "s", name="deletion"),
            Figure("failed_heartbeats", "", at_most(0), "failed heartbeats"),
            Figure("elections", "", at_most(0), "elections of a controller"),
            Figure("idle_percent", "% of a core", at_most(20), "all nodes at rest"),
            Figure("rss_mb", "MB", name="memory of a node"),
        ),
    ),
    "sessions": Part(
        measure_sessions,
        title="session of {:,} ms, heartbeat every {} ms",
        sizes=[(250, 50), (500, 100), (1000, 200)],
        kafka_sizes=0,
        figures=(
            Figure("mb_per_s", "MB/s", name="produced", more_is_better=True),
            Figure("disk_gb", "GB", name="disk space at the end"),
            Figure("sync_s", "s", name="longest fsync on the disk of the metadata logs"),
            Figure("failed_heartbeats", "", name="failed heartbeats"),
            Figure("fenced", "", at_most(0), "healthy brokers fenced", NOISY),
            Figure("elections", "", at_most(0), "elections of a controller", NOISY),
        ),
    ),
    "connections": Part(
        measure_connections,
        title="{:,} connections",
        sizes=[(5000,), (15_000,), (19_000,)],
        kafka_sizes=3,
        figures=(
            Figure("kept", "", name="kept", more_is_better=True),
            Figure("cpu_us", "µs of CPU", name="each new one"),
            Figure("rss_mb", "MB", name="memory"),
        ),
    ),
    "controller": Part(
        measure_controller,
        title="controller of {:,} brokers, {:,} partitions",
        sizes=[(100, 200_000), (300, 600_000), (1000, 2_000_000)],
        kafka_sizes=0,
        figures=(
            Figure("create", "s", name="creation"),
            Figure("heartbeats", "s", name="one heartbeat of each broker"),
            Figure("failover", "s", at_most(0.05), name="the same after an election"),
            Figure("fence", "s", name="fencing of a broker"),
            Figure("return", "s", name="its return to ISRs and leaderships"),
            Figure("fence-tenth", "s", name="fencing of a tenth of the brokers"),
            Figure("snapshot", "s", name="writing a snapshot"),
            Figure("snapshot_mb", "MB", name="its size"),
            Figure("load", "s", name="start from it"),
            Figure("rss_mb", "MB", name="memory"),
        ),
    ),
}


def measure(options, figures, run_dir, tools):
    """Yields the rows that it has measured."""
    for name in options.part or PARTS:
        part = PARTS[name]
        for index in map(SIZES.index, options.size or SIZES):
            title = part.title.format(*part.sizes[index])
            for kind in options.broker or KINDS:
                if kind != "ottla" and index >= part.kafka_sizes:
                    continue

                work_dir = run_dir / f"{name}-{index}-{kind}"
                run = Run(kind, title, work_dir, tools, options, figures)
                with optional_for_kafka(kind, title):
                    part.measure(run, *part.sizes[index])

            if title in figures.rows:
                yield Row(name, title, title, part.figures)


def parse_options():
    parser = argparse.ArgumentParser(
        prog="benches/run large_cluster",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--smoke", action="store_true")
    parser.add_argument("--part", choices=PARTS, action="append")
    parser.add_argument("--size", choices=SIZES, action="append")
    parser.add_argument("--broker", choices=KINDS, action="append")
    parser.add_argument(
        "--seconds",
        type=float,
        default=120,
        help="duration of the load, and time at rest of a node; a cluster rests half as long",
    )
    parser.add_argument(
        "--dir",
        type=Path,
        default=TARGET,
        help="parent of the log directories; a tmpfs shows the share of the disk",
    )
    parser.add_argument(
        "--metadata-dir",
        type=Path,
        help="parent of the metadata logs in the part `sessions`; by default --dir",
    )
    parser.add_argument(
        "--plot",
        type=Path,
        metavar="FILE",
        help="write the comparison with Apache Kafka to this SVG file",
    )
    parser.add_argument(
        "--override",
        metavar="KEY=VALUE",
        type=lambda text: text.split("=", 1),
        action="append",
        default=[],
        help="setting of the nodes",
    )

    options = parser.parse_args()
    if options.smoke:
        options.size = ["small"]
        options.broker = ["ottla"]
        options.seconds = 6
    return options


def main():
    options = parse_options()
    run_with_librdkafka()
    build("ottla-bench-driver")
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (OPEN_FILES, OPEN_FILES))
    except ValueError:
        sys.exit(f"the hard limit on open files must be at least {OPEN_FILES} (ulimit -Hn)")

    # On SIGTERM, stop the nodes.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped"))
    figures = Figures()
    with (
        tempfile.TemporaryDirectory(prefix="bench-", dir=options.dir) as run_dir,
        closing(ToolJvm(run_dir)) as tools,
    ):
        measured = list(measure(options, figures, Path(run_dir), tools))
        print(report.brief(figures, measured), flush=True)
        if options.plot:
            options.plot.write_text(plot.svg(figures, measured))

    if options.smoke and (regressions := list(report.regressions(figures, measured))):
        sys.exit("\n".join(f"regression: {line}" for line in regressions))
