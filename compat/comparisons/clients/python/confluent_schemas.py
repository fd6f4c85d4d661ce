"""Writes records with the serializers of confluent-kafka, and prints for each one the partition,
the key and the value that a consumer must print.

Arguments: BOOTSTRAP TOPIC REGISTRY. Partition 0 gets Avro, partition 1 Protobuf, and partition 2
JSON Schema. If the registry has GUIDs, some records have the id of the schema in a header.
"""

import importlib
import json
import sys
import tempfile
import uuid
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import NamedTuple

from confluent_kafka import Producer
from confluent_kafka.schema_registry import (
    Schema,
    SchemaReference,
    SchemaRegistryClient,
    header_schema_id_serializer,
)
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import json_format
from grpc_tools import protoc

SCHEMAS = Path(__file__).parent / "schemas"
# The settings of a serializer that determine where it writes the id of the schema.
ID_IN_PREFIX = {}
ID_IN_HEADER = {"schema.id.serializer": header_schema_id_serializer}
WHEN = datetime(2026, 12, 1, 10, 30, 0, 123000, UTC)

CUSTOMER = {
    "type": "record",
    "name": "Customer",
    "namespace": "shop",
    "fields": [
        {"name": "name", "type": "string"},
        {"name": "friend", "type": ["null", "Customer"], "default": None},
    ],
}
ORDER = {
    "type": "record",
    "name": "Order",
    "namespace": "shop",
    "fields": [
        {"name": "id", "type": "long"},
        {"name": "customer", "type": "shop.Customer"},
        {
            "name": "price",
            "type": {"type": "bytes", "logicalType": "decimal", "precision": 30, "scale": 2},
        },
        {
            "name": "tax",
            "type": {
                "type": "fixed",
                "name": "Tax",
                "size": 4,
                "logicalType": "decimal",
                "precision": 8,
                "scale": 3,
            },
        },
        {"name": "created", "type": {"type": "long", "logicalType": "timestamp-millis"}},
        {"name": "paid", "type": ["null", {"type": "long", "logicalType": "timestamp-micros"}]},
        {"name": "due", "type": {"type": "int", "logicalType": "date"}},
        {"name": "uuid", "type": {"type": "string", "logicalType": "uuid"}},
        {"name": "state", "type": {"type": "enum", "name": "State", "symbols": ["NEW", "PAID"]}},
        {"name": "previous", "type": ["null", "State"]},
        {
            "name": "lines",
            "type": {
                "type": "array",
                "items": {
                    "type": "record",
                    "name": "Line",
                    "fields": [
                        {"name": "item", "type": "string"},
                        {"name": "count", "type": "int"},
                    ],
                },
            },
        },
        {"name": "stock", "type": {"type": "map", "values": ["null", "int", "string"]}},
        {"name": "signature", "type": "bytes"},
        {"name": "ratio", "type": "double"},
        {"name": "urgent", "type": "boolean"},
    ],
}
ITEM = {"$id": "item.json", "type": "object", "properties": {"name": {"type": "string"}}}
BASKET = {
    "type": "object",
    "title": "Basket",
    "properties": {
        "items": {"type": "array", "items": {"$ref": "item.json"}},
        "total": {"type": "number"},
    },
}


class Example(NamedTuple):
    serializer: object
    value: object
    printed: object  # the JSON value that a consumer must print


def avro_examples(client, id_settings):
    schema = Schema(json.dumps(ORDER), "AVRO", [SchemaReference("shop.Customer", "customer", 1)])
    order = {
        "id": 2**53 + 1,
        "customer": {"name": 'Åsa "A"\n', "friend": {"name": "Bo", "friend": None}},
        "price": Decimal("-12345678901234567890.10"),
        "tax": Decimal("0.125"),
        "created": WHEN,
        "paid": WHEN + timedelta(microseconds=7),
        "due": date(1969, 12, 31),
        "uuid": uuid.UUID(int=7),
        "state": "PAID",
        "previous": "NEW",
        "lines": [{"item": "tea", "count": 2}, {"item": "", "count": -1}],
        "stock": {"a": 1, "b": None, "c": "many"},
        "signature": b"\0\xff",
        "ratio": 0.1,
        "urgent": True,
    }
    printed_order = order | {
        "created": "2026-12-01T10:30:00.123Z",
        "paid": "2026-12-01T10:30:00.123007Z",
        "due": "1969-12-31",
        "uuid": "00000000-0000-0000-0000-000000000007",
        "signature": "AP8=",
    }

    # These values are printed as they are.
    edge_cases = {
        "customer": {"name": "", "friend": None},
        "paid": None,
        "previous": None,
        "lines": [],
        "stock": {},
        "price": Decimal(0),
        "tax": Decimal("-1.000"),
    }

    for settings in id_settings:
        serializer = AvroSerializer(client, schema, conf=settings)
        yield Example(serializer, order, printed_order)
        yield Example(serializer, order | edge_cases, printed_order | edge_cases)
    yield Example(AvroSerializer(client, '"string"'), "text", "text")
    yield Example(AvroSerializer(client, '["null", "long"]'), 5, 5)


def compile_protobuf_schemas():
    """Returns the generated module of order.proto."""
    well_known_types = Path(protoc.__file__).parent / "_proto"
    with tempfile.TemporaryDirectory() as out:
        options = [f"-I{SCHEMAS}", f"-I{well_known_types}", f"--python_out={out}"]
        # The first argument is the name of the program.
        exit_code = protoc.main(["", *options, "customer.proto", "order.proto"])
        assert exit_code == 0

        sys.path.insert(0, out)
        return importlib.import_module("order_pb2")


def protobuf_examples(client, id_settings):
    shop = compile_protobuf_schemas()
    order = shop.Order(
        id=-5,
        customer={"name": "Åsa", "address": {"city": "Lund", "floor": -2}},
        lines=[{"item_name": "tea", "count": 2}, {}],
        stock={"a": 1, "b": 0},
        lines_by_id={7: {"count": 1}, 8: {}},
        state="PAID",
        phone=2**64 - 1,
        signature=b"\0\xff",
        numbers=[1, -1],
        urgent=False,
        ratio=0.1,
        history=["NEW", "PAID", 9],
    )
    order.created.FromDatetime(WHEN)
    order.took.FromTimedelta(timedelta(seconds=-1, microseconds=-500000))
    order.extra.update({"list": [1.5, None, {"x": True}], "text": "t"})
    order.note.value = ""
    order.payment.Pack(shop.Payment(amount=1.5))
    line = shop.Order.Line(item_name="tea", count=2**32 - 1)

    for settings in id_settings:
        conf = {"use.deprecated.format": False} | settings
        for message in (order, shop.Order(), line, shop.Payment(amount=float("inf"))):
            serializer = ProtobufSerializer(type(message), client, conf)
            # The Protobuf library defines the JSON form of a message.
            yield Example(serializer, message, json_format.MessageToDict(message))


def json_examples(client):
    client.register_schema("item", Schema(json.dumps(ITEM), "JSON"))
    schema = Schema(json.dumps(BASKET), "JSON", [SchemaReference("item.json", "item", 1)])
    basket = {"items": [{"name": 'green tea, "loose"'}], "total": 1.5}
    yield Example(JSONSerializer(schema, client), basket, basket)


def print_expected(partition, key, value):
    # JSON has no exact decimals, so they are printed as tagged strings.
    print(json.dumps([partition, key, value], default=lambda decimal: {"decimal": str(decimal)}))


def main(bootstrap, topic, registry):
    client = SchemaRegistryClient({"url": registry})
    producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True})
    key_serializer = AvroSerializer(
        client, '{"type": "record", "name": "Key", "fields": [{"name": "id", "type": "int"}]}'
    )

    # ORDER refers to this schema. The response also shows whether the registry has GUIDs.
    customer = client.register_schema_full_response(
        "customer", Schema(json.dumps(CUSTOMER), "AVRO")
    )
    id_settings = [ID_IN_PREFIX] if customer.guid is None else [ID_IN_PREFIX, ID_IN_HEADER]

    examples_by_partition = [
        avro_examples(client, id_settings),
        protobuf_examples(client, id_settings),
        json_examples(client),
    ]
    for partition, examples in enumerate(examples_by_partition):
        for number, example in enumerate(examples):
            # The serializer derives the subject from this name, so each example has its own. It
            # may also add a header.
            headers = []
            context = SerializationContext(
                f"{topic}-{partition}-{number}", MessageField.VALUE, headers
            )
            value = example.serializer(example.value, context)
            key = key_serializer({"id": number}, SerializationContext(topic, MessageField.KEY))

            producer.produce(topic, value, key, partition, headers=headers)
            print_expected(partition, {"id": number}, example.printed)

    # A tombstone whose key has no schema.
    producer.produce(topic, None, "plain key", 2)
    print_expected(2, "plain key", None)
    assert producer.flush(60) == 0


main(*sys.argv[1:])
