"""Checks that Prometheus' own parser can read the metrics while Kafka's tools use the broker, and
that Apache Kafka starts with the same configuration file, which contains the keys of the console.
"""

import json

import pytest

from compat.lib import toolchains
from compat.lib.harness import eventually, expect, expect_eq
from compat.lib.ports import free_ports

LINES = 300


def scrape(ctx, port):
    """The samples of a page: (name, labels as a frozen set) -> value."""
    result = ctx.sh(*toolchains.python("scrape.py"), f"http://127.0.0.1:{port}/metrics", timeout=60)
    rows = [json.loads(line) for line in result.out.splitlines()]
    samples = {(row["name"], frozenset(row["labels"].items())): row["value"] for row in rows}
    expect_eq(len(samples), len(rows), "samples, each once")
    return samples


@pytest.mark.ci
@pytest.mark.ottla
@pytest.mark.timeout(900)
def test_metrics(ctx):
    """Prometheus' own parser reads the metrics; Apache Kafka starts with the same file."""
    [port] = free_ports(1)
    broker = ctx.new_broker({"ottla.console.listeners": f"127.0.0.1:{port}"})
    topic = ctx.topic(partitions=3, broker=broker)

    def value(samples, name, **labels):
        key = (name, frozenset({key: str(label) for key, label in labels.items()}.items()))
        expect(key in samples, f"there is no {name} {labels}")
        return samples[key]

    consumer = ctx.tool_start(
        "kafka-console-consumer",
        "--topic",
        topic,
        "--group",
        "readers",
        "--from-beginning",
        "--max-messages",
        LINES,
        broker=broker,
    )
    ctx.produce(topic, [f"line {number}" for number in range(LINES)], broker=broker)
    during = scrape(ctx, port)
    consumer.wait(60)
    ctx.tool(
        "kafka-configs",
        "--describe",
        "--entity-type",
        "topics",
        "--entity-name",
        topic,
        broker=broker,
    )

    after = scrape(ctx, port)
    assert value(after, "kafka_server_brokertopicmetrics_messagesin_total", topic=topic) == LINES, (
        "records in"
    )
    ends = [
        value(after, "kafka_log_log_logendoffset", topic=topic, partition=partition)
        for partition in range(3)
    ]
    assert sum(ends) == LINES, "the ends of the logs"
    assert value(after, "kafka_server_brokertopicmetrics_bytesout_total", topic=topic) > 0, (
        "bytes went out"
    )
    assert (
        value(after, "kafka_network_requestmetrics_totaltimems", request="Produce", quantile="0.99")
        > 0
    ), "requests take time"
    # The parser appends _total to the names of counters.
    for counter in ("rchar", "wchar", "syscr", "syscw"):
        assert value(after, f"kafka_server_kafkaserver_linux_disk_{counter}_total") > 0, (
            f"{counter} is counted"
        )
    eventually(
        lambda: (
            value(
                scrape(ctx, port),
                "kafka_consumergroup_lag_sum",
                consumergroup="readers",
                topic=topic,
            )
            == 0
        ),
        "the group has read everything",
    )
    for (name, labels), before in during.items():
        if name.endswith("_total") and (name, labels) in after:
            assert after[name, labels] >= before, (
                f"{name} {dict(labels)} went back from {before} to {after[name, labels]}"
            )

    broker.stop()
    broker.hand_over("kafka").start()
    assert len(ctx.consume(topic, LINES, broker=broker)) == LINES, "lines that Apache Kafka reads"
