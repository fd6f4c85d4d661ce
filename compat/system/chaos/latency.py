"""Prints the p99 of the end-to-end latency in milliseconds, with librdkafka and TLS. Fails if a
record is missing or repeated.

Arguments: BOOTSTRAP TRUST_STORE TOPIC SECONDS.
"""

import statistics
import sys
import threading
import time

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition

RECORDS_PER_S = 200
# The first records wait for connections and for a producer id.
WARM_UP_S = 3
TIMEOUT_S = 60
LEADER_CHANGES = (
    KafkaError.NOT_LEADER_FOR_PARTITION,
    KafkaError.LEADER_NOT_AVAILABLE,
    KafkaError.OFFSET_NOT_AVAILABLE,
)


def produce(settings, topic, count):
    """Sends records at a fixed rate. The value of each is its intended send time."""
    producer = Producer(settings | {"enable.idempotence": True, "linger.ms": 0})
    start = time.monotonic()

    for number in range(count):
        intended = start + number / RECORDS_PER_S
        time.sleep(max(0, intended - time.monotonic()))
        producer.produce(topic, key=str(number), value=str(intended))
    producer.flush(TIMEOUT_S)


def end_offset(consumer, partition):
    """Leaders still move after a recovery, and librdkafka does not retry this request."""
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        try:
            return consumer.get_watermark_offsets(partition, TIMEOUT_S)[1]
        except KafkaException as error:
            if error.args[0].code() not in LEADER_CHANGES or time.monotonic() > deadline:
                raise
            time.sleep(0.1)


def consumer_at_end(settings, topic):
    consumer = Consumer(settings | {"group.id": "latency", "enable.auto.commit": False})
    indexes = consumer.list_topics(topic, TIMEOUT_S).topics[topic].partitions

    partitions = [TopicPartition(topic, index) for index in indexes]
    for partition in partitions:
        partition.offset = end_offset(consumer, partition)
    consumer.assign(partitions)
    return consumer


def main(bootstrap, trust_store, topic, seconds):
    settings = {
        "bootstrap.servers": bootstrap,
        "security.protocol": "SSL",
        "ssl.ca.location": trust_store,
    }
    count = int(seconds) * RECORDS_PER_S
    consumer = consumer_at_end(settings, topic)
    threading.Thread(target=produce, args=(settings, topic, count), daemon=True).start()

    latencies_ms = {}
    while len(latencies_ms) < count:
        record = consumer.poll(TIMEOUT_S)
        assert record is not None, f"only {len(latencies_ms)} of {count} records have arrived"
        assert not record.error(), record.error()

        number = int(record.key())
        assert number not in latencies_ms, f"record {number} is repeated"
        latencies_ms[number] = 1000 * (time.monotonic() - float(record.value()))
    consumer.close()

    measured = [latencies_ms[number] for number in range(WARM_UP_S * RECORDS_PER_S, count)]
    print(round(statistics.quantiles(measured, n=100)[-1], 1))


if __name__ == "__main__":
    main(*sys.argv[1:])
