"""Produce and fetch with Apache Kafka's own performance tools as clients, as a cross-check of the
results with benches/driver.

The tools need more CPU than either broker, so the throughput mostly shows the limit of the tools.
The broker's CPU time per GB is the meaningful result.
"""

import time
from dataclasses import dataclass, field

from benches.lib.hot import touch_memory
from benches.lib.side_by_side import create_topic

KINDS = SMOKE_KINDS = ("kafka", "ottla")
WARM_UP_BYTES = 40_000_000
TIMEOUT_S = 900
# The default settings of the producers, which let them fill large batches.
LINGERING = {"acks": 1, "enable.idempotence": "false", "linger.ms": 5, "batch.size": 262144}

# The topic that the consumer reads.
READ_TOPIC = "read"
UNLIMITED_THROUGHPUT = -1
CONSUMER_TIMEOUT_MS = 60000


@dataclass(frozen=True)
class Produce:
    """A workload of kafka-producer-perf-test."""

    record_bytes: int
    share: float = 1  # fraction of the bytes of a run
    settings: dict = field(default_factory=dict)  # replace those of LINGERING

    def run(self, broker, topic, size_bytes):
        """Produces about `size_bytes` to a new topic, and returns the exact number of bytes."""
        properties = {"bootstrap.servers": broker.bootstrap, **LINGERING, **self.settings}
        records = size_bytes // self.record_bytes

        create_topic(broker, topic, partitions=1)
        run_tool(
            broker,
            "kafka-producer-perf-test",
            "--topic",
            topic,
            "--num-records",
            records,
            "--record-size",
            self.record_bytes,
            "--throughput",
            UNLIMITED_THROUGHPUT,
            "--producer-props",
            *(f"{key}={value}" for key, value in properties.items()),
        )
        return records * self.record_bytes


@dataclass(frozen=True)
class Consume:
    """A workload of kafka-consumer-perf-test."""

    record_bytes: int
    share: float = 1  # fraction of the bytes of a run

    def run(self, broker, _topic, size_bytes):
        """Consumes about `size_bytes` of READ_TOPIC, and returns the exact number of bytes."""
        records = size_bytes // self.record_bytes
        run_tool(
            broker,
            "kafka-consumer-perf-test",
            "--bootstrap-server",
            broker.bootstrap,
            "--topic",
            READ_TOPIC,
            "--messages",
            records,
            "--timeout",
            CONSUMER_TIMEOUT_MS,
        )
        return records * self.record_bytes


# The workload of each row, by its key.
WORKS = {
    "produce-1024": Produce(record_bytes=1024),
    "produce-acks-all": Produce(
        record_bytes=1024, settings={"acks": "all", "enable.idempotence": "true"}
    ),
    "produce-lz4": Produce(record_bytes=1024, share=0.5, settings={"compression.type": "lz4"}),
    "produce-100": Produce(record_bytes=100, share=0.25),
    "consume-1024": Consume(record_bytes=1024),
}
# Warms up the JVMs of the tools and of Apache Kafka.
WARM_UP = Produce(record_bytes=1024, settings={"compression.type": "snappy"})


def measure(bench, kind):
    size_bytes = bench.sizes.megabytes * 1_000_000
    with bench.broker(kind) as broker:
        broker.start()
        WARM_UP.run(broker, "warm", WARM_UP_BYTES)

        # Fill the topic for the consumer. If its row is not selected, this is only a second
        # warm-up.
        read_bytes = size_bytes if bench.wants("perf_tools", "consume-1024") else WARM_UP_BYTES
        Produce(record_bytes=1024).run(broker, READ_TOPIC, read_bytes)

        for row in bench.wanted("perf_tools"):
            work = WORKS[row.key]
            measure_row(bench, row, broker, work, int(size_bytes * work.share))


def measure_row(bench, row, broker, work, size_bytes):
    """Measures one run of a tool, and adds the result to the row of the table."""
    # Memory that the machine has never used is more expensive, so use it once before the run.
    touch_memory(bench.part_dir, size_bytes)

    user_before, system_before = broker.cpu()
    begun = time.monotonic()
    done_bytes = work.run(broker, row.key, size_bytes)
    elapsed_s = time.monotonic() - begun
    user_after, system_after = broker.cpu()

    user = user_after - user_before
    system = system_after - system_before
    gigabytes = done_bytes / 1e9
    bench.add(
        "perf_tools",
        row.key,
        broker.kind,
        cpu=(user + system) / gigabytes,
        user=user / gigabytes,
        system=system / gigabytes,
        mb_per_s=done_bytes / 1e6 / elapsed_s,
        rss_mb=broker.rss_mb(),
    )


def run_tool(broker, tool, *arguments):
    result = broker.tools.call(tool, arguments, b"", TIMEOUT_S)
    if result.rc != 0:
        raise SystemExit(f"{tool} failed\n{result}")
