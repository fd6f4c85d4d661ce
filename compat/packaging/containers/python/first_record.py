"""Starts an image with Testcontainers, and writes and reads a record. Arguments: image, "default"
or "kraft", value.
"""

import sys
import time

from kafka import KafkaConsumer, KafkaProducer
from testcontainers.community.kafka import KafkaContainer

image, mode, value = sys.argv[1:]
container = KafkaContainer(image).with_kraft() if mode == "kraft" else KafkaContainer(image)
start = time.monotonic()
with container:
    print(f"started {(time.monotonic() - start) * 1000:.0f}")
    servers = container.get_bootstrap_server()
    producer = KafkaProducer(bootstrap_servers=servers)
    producer.send("first", value.encode()).get(60)
    producer.close()
    consumer = KafkaConsumer(
        "first",
        bootstrap_servers=servers,
        group_id="first",
        auto_offset_reset="earliest",
        consumer_timeout_ms=60000,
    )
    record = next(consumer)
    print(f"read {(time.monotonic() - start) * 1000:.0f} {record.value.decode()}")
    consumer.close()
