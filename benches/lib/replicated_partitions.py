"""Part of the benchmark `replication`: a cluster with 4,000 partitions, each with a replica on
every node.

After `kill -9` of a node, librdkafka writes a record to every partition; the failover ends with the
last acknowledgement. The start of the node ends when it is in all ISRs again.

`drive` runs the load generator benches/driver, and returns its measurements by phase. `figures`
collects the results by the name of their table row, and `kind` is "kafka" or "ottla".
"""

import time
from contextlib import closing

from benches.lib import rows
from benches.lib.cluster import SETTLE_S, BenchCluster, wait_until
from benches.lib.side_by_side import Unfinished, cpu, drive, optional_for_kafka

TOPICS = [f"many-{number}" for number in range(40)]
PER_TOPIC = 100
# Requests per second to the one busy partition, each with one record of 100 bytes.
RATE = 500
RECORD_BYTES = 100


def row(key, name, *figures, also=()):
    """Returns a row of the result table. `also` names values for its last column."""
    return rows.Row(
        "partitions",
        key,
        f"4,000 partitions: {name}",
        figures,
        guarantees=rows.REPLICATED,
        also=also,
        in_smoke=False,
    )


REST = row("rest", "at rest, per second", rows.Figure("cpu_ms", "ms of CPU"), also=("rss_mb",))
ONE_BUSY = row(
    "rate",
    f"{RATE} requests/s to one of them",
    rows.Figure("us_per_request", rows.US_PER_RECORD, name="CPU"),
    rows.Figure("p50_ms", "ms", name="p50"),
    rows.Figure("p99_ms", "ms", name="p99"),
)
FAILOVER = row(
    "failover", "kill -9 of a node, until all accept records", rows.Figure("seconds", "s")
)
START = row("start", "start of that node, until it is in all ISRs", rows.Figure("seconds", "s"))
ROWS = (REST, ONE_BUSY, FAILOVER, START)


def measure(figures, kind, options, work_dir, tools):
    # Imported late: the package is only in the virtual environment of the Python clients.
    from confluent_kafka import Producer

    with (
        # Apache Kafka may time out with this many partitions. It then only lacks the remaining
        # results.
        optional_for_kafka(kind, "4,000 partitions"),
        closing(BenchCluster(kind, work_dir, tools)) as cluster,
    ):
        for topic in TOPICS:
            cluster.create_topic(topic, PER_TOPIC)
        producer = Producer(
            {"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True, "log_level": 0}
        )
        write_to_all(producer)
        wait_until(lambda: is_in_sync(cluster))

        measure_busy_partition(figures, cluster, options.seconds)
        measure_rest(figures, cluster, options.seconds)
        measure_failover(figures, cluster, producer)


def measure_busy_partition(figures, cluster, seconds):
    # The first run warms up the JVMs.
    produce_to_one_partition(cluster, seconds)
    phase = produce_to_one_partition(cluster, seconds)

    figures.add(
        ONE_BUSY.name,
        cluster.kind,
        us_per_request=1e6 * cpu(phase) / phase["operations"],
        p50_ms=phase["p50_ms"],
        p99_ms=phase["p99_ms"],
    )


def produce_to_one_partition(cluster, seconds):
    """Sends RATE requests per second with acks=all, and returns the measurements."""
    return drive(
        "produce",
        **cluster.first_leader(),
        topic=TOPICS[0],
        acks=-1,
        record_bytes=RECORD_BYTES,
        batch_records=1,
        in_flight=1000,
        rate=RATE,
        bytes=int(RECORD_BYTES * RATE * seconds),
    )["produce"]


def measure_rest(figures, cluster, seconds):
    cpu_ms = 1000 * cluster.cpu_at_rest(seconds)
    rss_mb = sum(node.rss_mb() for node in cluster.brokers)
    figures.add(REST.name, cluster.kind, cpu_ms=cpu_ms, rss_mb=rss_mb)


def measure_failover(figures, cluster, producer):
    """Kills a node and starts it again, and measures how long the cluster needs after each."""
    # Spare the active controller, so that the failover does not include an election in the quorum.
    node = next(node for node in cluster.brokers if node.id != cluster.controller())

    killed_at = time.monotonic()
    node.kill9()
    write_to_all(producer)
    figures.add(FAILOVER.name, cluster.kind, seconds=time.monotonic() - killed_at)

    launched_at = time.monotonic()
    node.launch()
    wait_until(lambda: is_in_sync(cluster))
    figures.add(START.name, cluster.kind, seconds=time.monotonic() - launched_at)


def write_to_all(producer):
    """Writes one record to every partition, and waits for all acknowledgements."""
    errors = []

    def record_error(error, _message):
        if error:
            errors.append(error)

    for topic in TOPICS:
        for partition in range(PER_TOPIC):
            producer.produce(
                topic, b"x" * RECORD_BYTES, partition=partition, on_delivery=record_error
            )

    unacknowledged = producer.flush(SETTLE_S)
    if unacknowledged:
        raise Unfinished(f"{unacknowledged} records were not acknowledged within {SETTLE_S} s")
    if errors:
        raise SystemExit(f"a record was lost: {errors[0]}")


def is_in_sync(cluster):
    topics = cluster.admin.list_topics(timeout=60).topics
    return all(
        len(partition.isrs) == len(cluster.brokers)
        for topic in TOPICS
        for partition in topics[topic].partitions.values()
    )
