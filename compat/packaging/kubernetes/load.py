"""Writes 50 records per second until standard input closes, reads them, and prints the result as
JSON.

Arguments: topic, and the settings of librdkafka as JSON. `gap_s` is the longest time until a record
was acknowledged.
"""

import json
import select
import sys
import uuid
from collections import Counter

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition

WRITE_INTERVAL_S = 0.02


def main():
    topic = sys.argv[1]
    settings = {"log_level": 0, **json.loads(sys.argv[2])}
    # The id distinguishes the records of this run from those that the topic already has.
    run_id = uuid.uuid4().hex

    writer = Writer(topic, settings)
    writer.warm_up()
    print("started", flush=True)
    writer.write_until_input_closes(run_id)

    occurrences = count_values(topic, writer.partitions, {**settings, "group.id": run_id})
    result = {
        "sent": writer.sent,
        "failed": writer.sent - len(writer.acknowledged),
        "lost": len(writer.acknowledged - set(occurrences)),
        "duplicated": sum(occurrences[value] > 1 for value in writer.acknowledged),
        "gap_s": round(writer.latency_max_s, 2),
    }
    print(json.dumps(result))


class Writer:
    """An idempotent producer that remembers the values of its acknowledged records."""

    def __init__(self, topic, settings):
        self.topic = topic
        self.producer = Producer(
            {**settings, "enable.idempotence": True, "acks": "all", "linger.ms": 0}
        )
        self.partitions = list(self.producer.list_topics(topic, 30).topics[topic].partitions)

        self.sent = 0
        self.acknowledged = set()
        self.latency_max_s = 0

    def warm_up(self):
        """Writes to each partition once, so that the latencies exclude the start of the client."""
        for partition in self.partitions:
            self.producer.produce(self.topic, "first", partition=partition)
        self.producer.flush()

    def write_until_input_closes(self, run_id):
        while not input_closes_within(WRITE_INTERVAL_S):
            self.producer.produce(
                self.topic,
                f"{run_id} {self.sent}",
                partition=self.partitions[self.sent % len(self.partitions)],
                on_delivery=self._on_delivery,
            )
            self.producer.poll(0)
            self.sent += 1
        self.producer.flush(60)

    def _on_delivery(self, error, record):
        if not error:
            self.acknowledged.add(record.value())
            self.latency_max_s = max(self.latency_max_s, record.latency())


def input_closes_within(timeout_s):
    # The caller writes nothing, so the input only becomes readable at its end.
    readable, _, _ = select.select([sys.stdin], [], [], timeout_s)
    return bool(readable)


def count_values(topic, partitions, settings):
    """Reads the partitions to their ends, and returns how often each value occurs."""
    consumer = Consumer({**settings, "enable.partition.eof": True, "enable.auto.commit": False})
    consumer.assign(
        [TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in partitions]
    )

    occurrences = Counter()
    unfinished = set(partitions)
    while unfinished:
        record = consumer.poll(60)
        if record is None:
            break
        if not record.error():
            occurrences[record.value()] += 1
        elif record.error().code() == KafkaError._PARTITION_EOF:
            unfinished.discard(record.partition())
    return occurrences


main()
