"""The workloads of the benchmark `steady`, and their rows in the result table.

Each workload is a variation of BASE. Some have a lower rate, so that Apache Kafka and the clients
do not saturate two cores.
"""

from dataclasses import dataclass, replace

from benches.lib import rows

RECORD_BYTES = 1024
PERCENTILES = (50, 75, 90, 95, 99, 99.5, 99.9)
# The limit for the p99 in the search for the highest rate.
P99_MAX_MS = 100
# The additional values of each row.
ALSO = (
    "records_per_s",
    "clients_percent",
    "idle_percent",
    "disk_mb",
    "warm_up_s",
    "rss_mb",
)


@dataclass(frozen=True)
class Layout:
    """A cluster. All its workloads use the same processes, so a JVM warms up only once."""

    nodes: int
    replicas: int
    is_mixed: bool = False


ONE_NODE = Layout(nodes=1, replicas=1)
THREE_NODES = Layout(nodes=3, replicas=3)
# The nodes alternate between Ottla and Apache Kafka, so each leader has one follower of each kind.
MIXED = Layout(nodes=4, replicas=3, is_mixed=True)


@dataclass(frozen=True)
class Workload:
    """Producers that write to one topic at a fixed rate, and a consumer group that reads it."""

    name: str
    layout: Layout = ONE_NODE
    client: str = "java"
    partitions: int = 100
    clients: int = 4  # the number of producers, and of consumers
    records_per_s: int = 5000  # of all producers together
    has_keys: bool = True
    has_tls: bool = False
    is_at_retention_limit: bool = False
    # "fixed rate", "backlog" or "highest rate": see measurements.py.
    measurement: str = "fixed rate"
    rss_max_mb: int | None = None


BASE = Workload("100 partitions")
# The plot of the cost against the number of partitions shows these. At the rate of BASE, Apache
# Kafka and the clients would saturate two cores with 1,000 partitions.
BY_PARTITIONS = tuple(
    Workload(f"{partitions:,} partitions at a low rate", partitions=partitions, records_per_s=1000)
    for partitions in (12, 100, 1000)
)
MANY_CLIENTS = Workload("50 producers and 50 consumers", clients=50, records_per_s=2000)
REPLICATED = Workload("three replicas", THREE_NODES, records_per_s=1000)

WORKLOADS = (
    BASE,
    Workload("12 partitions", partitions=12),
    *BY_PARTITIONS,
    Workload("no keys", has_keys=False),
    MANY_CLIENTS,
    # At the rate of MANY_CLIENTS, the clients alone would need both cores.
    Workload(
        "100 clients, 1,000 partitions",
        partitions=1000,
        clients=50,
        records_per_s=500,
        rss_max_mb=150,
    ),
    Workload("librdkafka", client="librdkafka", records_per_s=2000),
    Workload("12 partitions at the retention limit", partitions=12, is_at_retention_limit=True),
    Workload("beside a backlog", measurement="backlog"),
    Workload("highest rate", measurement="highest rate"),
    # The last one on its node, because the JVM would keep the code for TLS in later workloads.
    Workload("TLS", has_tls=True),
    REPLICATED,
    replace(REPLICATED, name="mixed cluster", layout=MIXED),
)


def row_of(workload):
    return rows.Row(
        part="steady",
        key=workload.name,
        name=workload.name,
        figures=figures_of(workload),
        guarantees=rows.REPLICATED if workload.layout.replicas > 1 else "acks=all, page cache",
        clients="Java" if workload.client == "java" else workload.client,
        also=ALSO,
    )


def figures_of(workload):
    def figure(key, unit, name, target=None, **options):
        return rows.Figure(key, unit, target, name, **{"smoke": rows.NOISY, **options})

    cpu_target = rows.at_most(0.15 if workload.layout.is_mixed else 0.2, "kafka")
    cpu = figure("cpu_percent", "% of a core", "CPU", cpu_target, smoke=rows.STEADY)
    p50 = figure("p50_ms", "ms", "p50")
    p99 = figure("p99_ms", "ms", "p99", rows.at_most(1, "kafka"))

    if workload.measurement == "highest rate":
        name = f"with a p99 below {P99_MAX_MS} ms"
        return (figure("highest_per_s", "records/s", name, more_is_better=True),)
    if workload.measurement == "backlog":
        return (
            p50,
            p99,
            figure("mb_per_s", "MB/s", "read rate of the backlog", more_is_better=True),
        )
    # Each record passes brokers of both kinds, so its latency belongs to neither.
    if workload.layout.is_mixed:
        return (cpu,)
    if workload.rss_max_mb:
        return (cpu, p50, p99, figure("rss_mb", "MB", "memory", rows.at_most(workload.rss_max_mb)))
    return (cpu, p50, p99)
