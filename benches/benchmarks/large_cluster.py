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
from collections import namedtuple
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from functools import partial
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

Run = namedtuple("Run", "kind work_dir tools options add")


def prepare_machine(run):
    """Removes two effects of earlier measurements. Without a journal, ext4 skips inodes that were
    freed in the last 5 s. In a virtual machine, the first use of memory that was free for some
    seconds costs 1 to 2 CPU-s/GB.
    """
    if run.options.smoke:
        return
    os.sync()
    time.sleep(6)
    _touched = b"x" * (2 << 30)


def measure_node(run, partitions):
    topics = partitions // PER_TOPIC
    with ExitStack() as cleanup:
        broker = BenchBroker(run.kind, run.work_dir, run.tools, dict(run.options.override))
        cleanup.callback(broker.kill9)
        broker.start()

        prepare_machine(run)
        phases = [
            drive(
                "create",
                broker,
                prefix=f"t{first}",
                topics=min(TOPICS_PER_REQUEST, topics - first),
                partitions=PER_TOPIC,
                fill=True,
            )["create"]
            for first in range(0, topics, TOPICS_PER_REQUEST)
        ]

        os.sync()
        time.sleep(run.options.seconds / 10)
        before_s = sum(broker.cpu())
        time.sleep(run.options.seconds)
        run.add(
            run.kind,
            create_cpu_s=sum(map(cpu, phases)),
            idle_percent=100 * (sum(broker.cpu()) - before_s) / run.options.seconds,
            rss_mb=broker.rss_mb(),
        )

        broker.kill9()
        prepare_machine(run)
        # The first scan loads the page cache, for the second one and for the broker.
        scans = [drive("floor-scan", dir=broker.data_dir)["floor-scan"] for _ in range(2)]
        run.add(run.kind, recovery_s=broker.first_ack("t0-0")["seconds"])

    if run.kind == "ottla":
        prepare_machine(run)
        phases = drive("floor-create", dir=run.work_dir, topics=topics, partitions=PER_TOPIC)
        run.add("floor", recovery_s=scans[-1]["seconds"], create_cpu_s=cpu(phases["floor-create"]))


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
    run.add(run.kind, **{name: count - before[name] for name, count in counts().items()})


def measure_cluster(run, nodes, partitions):
    from confluent_kafka.admin import NewTopic

    with closing(
        BenchCluster(run.kind, run.work_dir, run.tools, dict(run.options.override), nodes)
    ) as cluster:

        def count_replicas():
            time.sleep(0.4)
            return sum(
                name.startswith("topic-") and not name.endswith("-delete")
                for node in cluster.brokers
                for name in os.listdir(node.data_dir)
            )

        def change(request, topics, replicas):
            """Returns the seconds until the log directories contain this number of replicas."""
            start = time.monotonic()
            for first in range(0, len(topics), TOPICS_PER_REQUEST):
                for response in request(topics[first : first + TOPICS_PER_REQUEST]).values():
                    response.result()
            wait_until(lambda: count_replicas() == replicas)
            return time.monotonic() - start

        names = [f"topic-{number}" for number in range(partitions // PER_TOPIC)]
        prepare_machine(run)
        with counting_incidents(run, cluster):
            create_s = change(
                cluster.admin.create_topics,
                [NewTopic(name, PER_TOPIC, 3) for name in names],
                3 * partitions,
            )
            time.sleep(run.options.seconds / 6)
            run.add(
                run.kind,
                create_s=create_s,
                idle_percent=100 * cluster.cpu_at_rest(run.options.seconds / 2),
                rss_mb=sum(node.rss_mb() for node in cluster.brokers) / nodes,
            )
            run.add(run.kind, delete_s=change(cluster.admin.delete_topics, names, 0))


def measure_sessions(run, session_ms, heartbeat_ms):
    from confluent_kafka import Producer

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
    with (
        tempfile.TemporaryDirectory(
            prefix="bench-", dir=run.options.metadata_dir or run.options.dir
        ) as metadata_dir,
        closing(
            BenchCluster(
                run.kind,
                run.work_dir,
                run.tools,
                settings | {"metadata.log.dir": metadata_dir} | dict(run.options.override),
            )
        ) as cluster,
    ):

        def produce(partition):
            """Returns the acknowledged bytes per second."""
            producer = Producer(
                {
                    "bootstrap.servers": cluster.bootstrap,
                    "acks": "all",
                    "linger.ms": 0,
                    "log_level": 0,
                }
            )
            value = bytes(100_000)
            errors = []  # one for each delivery report; None if the record was acknowledged

            end = time.monotonic() + run.options.seconds
            while time.monotonic() < end:
                if len(producer) < 50:
                    producer.produce(
                        "load",
                        value,
                        partition=partition,
                        on_delivery=lambda error, _: errors.append(error),
                    )
                else:
                    producer.poll(0.1)
            return errors.count(None) * len(value) / run.options.seconds

        cluster.create_topic("load", 3)
        cluster.settle("load")

        used_bytes = shutil.disk_usage(run.work_dir).used
        with counting_incidents(run, cluster), ThreadPoolExecutor(4) as pool:
            sync_s = pool.submit(longest_sync_s, metadata_dir, run.options.seconds)
            run.add(
                run.kind,
                mb_per_s=sum(pool.map(produce, range(3))) / 1e6,
                sync_s=sync_s.result(),
                disk_gb=(shutil.disk_usage(run.work_dir).used - used_bytes) / 1e9,
            )

    # The logs of three sizes can fill the disk. The other parts keep theirs, because ext4 is slow
    # to reuse many inodes that were just freed.
    shutil.rmtree(run.work_dir)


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
    with ExitStack() as cleanup:
        broker = BenchBroker(run.kind, run.work_dir, run.tools, dict(run.options.override))
        cleanup.callback(broker.kill9)
        broker.start()
        prepare_machine(run)
        phases = drive("connections", broker, count=count)
        run.add(
            run.kind,
            kept=phases["kept"]["operations"],
            cpu_us=1e6 * cpu(phases["connections"]) / count,
            rss_mb=phases["connections"]["rss_mb"],
        )


def measure_controller(run, brokers, partitions):
    phases = {}
    for options in ({}, {"load": True}):
        prepare_machine(run)
        phases |= drive(
            "controller", dir=run.work_dir, brokers=brokers, partitions=partitions, **options
        )

    snapshot = max(run.work_dir.glob("*/*.checkpoint"))
    run.add(
        run.kind,
        **{name: phase["seconds"] for name, phase in phases.items()},
        rss_mb=phases["load"]["rss_mb"],
        snapshot_mb=snapshot.stat().st_size / (1 << 20),
    )


# Apache Kafka runs the first `kafka_sizes` sizes. It needs an open file and two memory maps for
# each replica, and 1 GiB of heap for each node.
Part = namedtuple("Part", "measure title sizes kafka_sizes figures")
PARTS = {
    "node": Part(
        measure_node,
        "one node, {:,} partitions",
        [(2000,), (10_000,), (100_000,)],
        2,
        (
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
        "{} nodes, {:,} partitions",
        [(4, 2000), (12, 20_000), (40, 20_000)],
        1,
        (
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
        "session of {:,} ms, heartbeat every {} ms",
        [(250, 50), (500, 100), (1000, 200)],
        0,
        (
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
        "{:,} connections",
        [(5000,), (15_000,), (19_000,)],
        3,
        (
            Figure("kept", "", name="kept", more_is_better=True),
            Figure("cpu_us", "µs of CPU", name="each new one"),
            Figure("rss_mb", "MB", name="memory"),
        ),
    ),
    "controller": Part(
        measure_controller,
        "controller of {:,} brokers, {:,} partitions",
        [(100, 200_000), (300, 600_000), (1000, 2_000_000)],
        0,
        (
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
                run = Run(kind, work_dir, tools, options, partial(figures.add, title))
                with optional_for_kafka(kind, title):
                    part.measure(run, *part.sizes[index])

            if title in figures.rows:
                yield Row(name, title, title, part.figures)


def main():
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
