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

topic, settings, run = sys.argv[1], {"log_level": 0, **json.loads(sys.argv[2])}, uuid.uuid4().hex
producer = Producer({**settings, "enable.idempotence": True, "acks": "all", "linger.ms": 0})
partitions = list(producer.list_topics(topic, 30).topics[topic].partitions)
for partition in partitions:
    producer.produce(topic, "first", partition=partition)
producer.flush()
print("started", flush=True)

acknowledged, latencies, sent = set(), [0], 0


def on_delivery(error, record):
    if not error:
        acknowledged.add(record.value())
        latencies.append(record.latency())


while not select.select([sys.stdin], [], [], 0.02)[0]:
    producer.produce(
        topic,
        f"{run} {sent}",
        partition=partitions[sent % len(partitions)],
        on_delivery=on_delivery,
    )
    producer.poll(0)
    sent += 1
producer.flush(60)

consumer, found, remaining = (
    Consumer(
        {**settings, "group.id": run, "enable.partition.eof": True, "enable.auto.commit": False}
    ),
    Counter(),
    set(partitions),
)
consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in partitions])
while remaining and (record := consumer.poll(60)) is not None:
    if not record.error():
        found[record.value()] += 1
    elif record.error().code() == KafkaError._PARTITION_EOF:
        remaining.discard(record.partition())
print(
    json.dumps(
        {
            "sent": sent,
            "failed": sent - len(acknowledged),
            "lost": len(acknowledged - set(found)),
            "duplicated": sum(found[value] > 1 for value in acknowledged),
            "gap_s": round(max(latencies), 2),
        }
    )
)
