"""The applications of a small shop, with librdkafka and Confluent's serializers. Each logs in with
SCRAM over TLS.

BOOTSTRAP CA_FILE USER CLIENT_ID COMMAND [ARGUMENT...]. The commands are the functions in COMMANDS.
"""

import itertools
import json
import sys
import time
from contextlib import suppress

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.schema_registry import Schema, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

from compat.system.console.shop import FIRST_ORDER, PASSWORD, POISON_OFFSET, RECORDS, payload

ORDER = {
    "type": "record",
    "name": "Order",
    "fields": [{"name": "number", "type": "long"}, {"name": "item", "type": "string"}],
}
NOTE = {
    "type": "record",
    "name": "Note",
    "doc": payload("schema"),
    "fields": [{"name": "text", "type": "string", "doc": payload("field")}],
}
ITEMS = ("tea", "coffee", "cocoa")
THREE_DAYS_MS = 3 * 24 * 3600 * 1000


def order_formats(registry):
    """Returns the serializer of orders for each topic."""
    to_avro = AvroSerializer(registry, json.dumps(ORDER))
    context = SerializationContext("orders-avro", MessageField.VALUE)
    return {"orders": json.dumps, "orders-avro": lambda order: to_avro(order, context)}


def produce_order(producer, formats, index, timestamp_ms):
    order = {"number": FIRST_ORDER + index, "item": ITEMS[index % len(ITEMS)]}
    for topic, serialize in formats.items():
        producer.produce(topic, serialize(order), f"customer-{index % 997}", timestamp=timestamp_ms)


def fill(settings, registry_url):
    """Writes the orders of three days as JSON and as Avro, payments, and HTML in each part of a
    record.
    """
    producer = Producer(
        {
            **settings,
            "enable.idempotence": True,
            "linger.ms": 100,
            "compression.type": "lz4",
            "queue.buffering.max.messages": 0,
        }
    )
    registry = SchemaRegistryClient({"url": registry_url})
    write_past_orders(producer, registry)

    for offset in range(50):
        amount = "not a number" if offset == POISON_OFFSET else offset
        producer.produce("payments", json.dumps({"amount": amount}))
        producer.produce("cache", f"entry {offset}", partition=offset % 4)

    write_html(producer, registry)
    assert producer.flush(600) == 0


def write_past_orders(producer, registry):
    formats = order_formats(registry)
    start_ms = int(time.time() * 1000) - THREE_DAYS_MS
    for index in range(RECORDS):
        produce_order(producer, formats, index, start_ms + index * THREE_DAYS_MS // RECORDS)

    # Give the subject a second version.
    coupon = {"name": "coupon", "type": "string", "default": ""}
    with_coupon = {**ORDER, "fields": [*ORDER["fields"], coupon]}
    registry.register_schema("orders-avro-value", Schema(json.dumps(with_coupon), "AVRO"))


def write_html(producer, registry):
    """Puts HTML from payload() in every text that the console shows, which must not execute it."""
    to_avro = AvroSerializer(registry, json.dumps(NOTE))
    context = SerializationContext("hostile", MessageField.VALUE)
    values = [
        to_avro({"text": payload("avro")}, context),
        json.dumps({payload("name"): payload("json")}),
        payload("value"),
    ]
    headers = {payload("header"): payload("header value")}
    for value in values:
        producer.produce("hostile", value, payload("key"), headers=headers)

    registry.register_schema(payload("subject"), Schema(json.dumps(NOTE), "AVRO"))


def sell(settings, registry_url):
    """Writes an order and a cart every two seconds. Every third cart is too large for its topic."""
    producer = Producer(settings)
    formats = order_formats(SchemaRegistryClient({"url": registry_url}))
    for index in itertools.count(RECORDS):
        produce_order(producer, formats, index, int(time.time() * 1000))
        note = "x" * (5000 if index % 3 == 0 else 5)
        producer.produce("carts", json.dumps({"cart": index, "note": note}), str(index))
        producer.flush(10)
        time.sleep(2)


def write(settings, topic):
    """Writes a record each second, also after errors."""
    producer = Producer(
        {**settings, "message.timeout.ms": 5000, "topic.metadata.refresh.interval.ms": 2000}
    )
    while True:
        # The client refuses records while the metadata of the topic has an error.
        with suppress(KafkaException):
            producer.produce(topic, "report")
        producer.flush(10)
        time.sleep(1)


def stall(settings, group, topic, offset):
    """Commits `offset`, and then stays in the group without making progress."""
    consumer = Consumer(
        {
            **settings,
            "group.id": group,
            "enable.auto.commit": False,
            "auto.offset.reset": "earliest",
        }
    )
    consumer.subscribe([topic])

    # The first record shows that the consumer has joined its group.
    record = None
    while record is None or record.error():
        record = consumer.poll(1)

    consumer.commit(offsets=[TopicPartition(topic, 0, int(offset))], asynchronous=False)
    consumer.pause(consumer.assignment())
    while True:
        consumer.poll(5)


COMMANDS = {command.__name__: command for command in (fill, sell, write, stall)}


def main(bootstrap, ca_file, user, client_id, command, *arguments):
    login = {
        "security.protocol": "SASL_SSL",
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.username": user,
        "sasl.password": PASSWORD,
    }
    COMMANDS[command](
        {
            "bootstrap.servers": bootstrap,
            "ssl.ca.location": ca_file,
            "client.id": client_id,
            **login,
        },
        *arguments,
    )


main(*sys.argv[1:])
