"""Metrics that clients push (KIP-714), requested on the page of an application."""

import pytest

from compat.system.console.deployment import Program
from compat.system.console.visitor import expect, route

pytestmark = [pytest.mark.ottla, pytest.mark.slow, pytest.mark.alone, pytest.mark.timeout(1800)]

# The first push comes after up to one and a half intervals of the subscription.
PUSH_MS = 180_000


def start_librdkafka(ctx, deployment, client_id, topic):
    return Program(ctx, client_id, deployment.application("checkout", client_id, "write", topic))


def start_java(ctx, deployment, client_id, topic):
    config = ctx.work_dir / "producer.properties"
    config.write_text(
        "".join(
            f"{key}={value}\n"
            for key, value in {**deployment.java_login("checkout"), "client.id": client_id}.items()
        )
    )
    return ctx.tool_start(
        "kafka-verifiable-producer",
        "--bootstrap-server",
        deployment.brokers[1].clients,
        "--command-config",
        config,
        "--topic",
        topic,
        "--throughput",
        2,
    )


@pytest.mark.parametrize(
    ("start", "software"),
    [(start_librdkafka, "confluent-kafka-python"), (start_java, "apache-kafka-java")],
    ids=["librdkafka", "java"],
)
def test_collect(ctx, deployment, visit, start, software):
    client_id = f"measured-{software}"
    # Apache Kafka receives no telemetry without a plugin, so the client must have no reason to
    # connect to it.
    topic = deployment.place_topic(ctx.unique("measured"), "1:2:3")
    client = start(ctx, deployment, client_id, topic)
    visitor = visit().log_in("admin")
    visitor.open(route("topics", topic, "producers"))
    expect(visitor.row(client_id)).to_contain_text(software)
    visitor.link(client_id).click()
    visitor.button("Collect for 15 minutes").click()
    visitor.apply("Collect telemetry")
    # A running client would request its subscription again only after five minutes.
    client.stop()
    start(ctx, deployment, client_id, topic)
    expect(visitor.main).to_contain_text("Time in the queue", timeout=PUSH_MS)
    expect(visitor.main).to_contain_text("Request latency")
    assert visitor.faults() == []
    visitor.button("Stop collecting").click()
    visitor.apply("Stop collecting")
    expect(visitor.button("Collect for 15 minutes")).to_be_visible()
