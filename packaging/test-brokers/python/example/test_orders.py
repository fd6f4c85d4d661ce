"""Example tests with confluent-kafka. They need the packages ottla, pytest and confluent-kafka."""

from datetime import timedelta

import ottla
import pytest
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

TOPIC = "orders"
TIMEOUT_S = 60


def producer_for(cluster):
    return Producer(
        {
            "bootstrap.servers": cluster.bootstrap_servers,
            "enable.idempotence": True,
            "retry.backoff.ms": 10,
        }
    )


def consumer_for(cluster):
    return Consumer(
        {
            "bootstrap.servers": cluster.bootstrap_servers,
            "group.id": "billing",
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
            "fetch.wait.max.ms": 10,
        }
    )


def send(producer, value):
    """Returns the offset of the record, or raises its error."""
    reports = []
    producer.produce(
        TOPIC, value, on_delivery=lambda error, message: reports.append((error, message))
    )
    producer.flush(TIMEOUT_S)
    [(error, message)] = reports
    if error:
        raise KafkaException(error)
    return message.offset()


def receive(consumer, count):
    consumer.subscribe([TOPIC])
    return [message.value() for message in consumer.consume(count, TIMEOUT_S)]


def test_records_survive_a_crash(kafka_broker):
    producer = producer_for(kafka_broker)
    send(producer, b"first")
    kafka_broker.kill()
    kafka_broker.restart()
    send(producer, b"second")
    consumer = consumer_for(kafka_broker)
    assert receive(consumer, 2) == [b"first", b"second"]
    consumer.close()


def test_the_producer_retries_without_duplicates(kafka_broker):
    kafka_broker.inject("Produce", error="NOT_ENOUGH_REPLICAS", times=2)
    kafka_broker.inject("Produce", drop="response")
    kafka_broker.inject("Produce", delay_ms=20)
    producer = producer_for(kafka_broker)
    assert [send(producer, b"first"), send(producer, b"second")] == [0, 1]
    assert kafka_broker.pending_faults() == 0


def test_a_failed_commit_is_reported(kafka_broker):
    send(producer_for(kafka_broker), b"first")
    consumer = consumer_for(kafka_broker)
    receive(consumer, 1)
    kafka_broker.inject("OffsetCommit", error="GROUP_AUTHORIZATION_FAILED", always=True)
    with pytest.raises(KafkaException, match="GROUP_AUTHORIZATION_FAILED"):
        consumer.commit(asynchronous=False)
    kafka_broker.clear_faults()
    assert consumer.commit(asynchronous=False)[0].offset == 1
    consumer.close()


def test_records_wait_while_the_broker_hangs(kafka_broker):
    producer = producer_for(kafka_broker)
    send(producer, b"first")
    kafka_broker.pause()
    producer.produce(TOPIC, b"second")
    assert producer.flush(0.1) == 1
    kafka_broker.resume()
    assert send(producer, b"third") == 2


@pytest.mark.kafka_settings({"log.retention.hours": 1})
def test_old_records_are_deleted(kafka_broker):
    send(producer_for(kafka_broker), b"first")
    kafka_broker.advance_clock(timedelta(hours=2))
    consumer = consumer_for(kafka_broker)
    assert consumer.get_watermark_offsets(TopicPartition(TOPIC, 0), TIMEOUT_S) == (1, 1)
    consumer.close()


def test_the_producer_follows_the_leader(kafka_cluster):
    producer = producer_for(kafka_cluster)
    send(producer, b"first")
    kafka_cluster.kill(producer.list_topics(TOPIC, TIMEOUT_S).topics[TOPIC].partitions[0].leader)
    send(producer, b"second")
    consumer = consumer_for(kafka_cluster)
    assert receive(consumer, 2) == [b"first", b"second"]
    consumer.close()


def test_a_cluster_without_the_fixtures():
    with (
        ottla.Cluster(nodes=2) as cluster,
        pytest.raises(ottla.OttlaError, match="there is no broker 3"),
    ):
        cluster.kill(3)
    assert not cluster.data_dir.exists()
    with pytest.raises(ottla.OttlaError, match="exited with code 1"):
        ottla.Cluster(settings={"num.partitions": "many"})
