"""Writes records with the serializers of confluent-kafka, and prints for each one the partition,
the key and the value that a consumer must print.

BOOTSTRAP TOPIC REGISTRY. Protobuf itself converts its messages to JSON. If the registry has GUIDs,
some records have the id of the schema in a header.
"""

import importlib
import json
import sys
import tempfile
import uuid
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from pathlib import Path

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
# Where serializers write the id of the schema.
PLACES = [{}, {"schema.id.serializer": header_schema_id_serializer}]
WHEN = datetime(2026, 12, 1, 10, 30, 0, 123000, timezone.utc)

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


def avro_records(client):
    if (
        client.register_schema_full_response("customer", Schema(json.dumps(CUSTOMER), "AVRO")).guid
        is None
    ):
        PLACES.pop()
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
    printed = order | {
        "price": Decimal("-12345678901234567890.10"),
        "created": "2026-12-01T10:30:00.123Z",
        "paid": "2026-12-01T10:30:00.123007Z",
        "due": "1969-12-31",
        "uuid": "00000000-0000-0000-0000-000000000007",
        "signature": "AP8=",
    }
    other = order | {
        "customer": {"name": "", "friend": None},
        "paid": None,
        "previous": None,
        "lines": [],
        "stock": {},
        "price": Decimal(0),
        "tax": Decimal("-1.000"),
    }
    other_printed = printed | {
        key: other[key]
        for key in ("customer", "paid", "previous", "lines", "stock", "price", "tax")
    }
    for conf in PLACES:
        serializer = AvroSerializer(client, schema, conf=conf)
        yield from ((serializer, order, printed), (serializer, other, other_printed))
    yield AvroSerializer(client, '"string"'), "text", "text"
    yield AvroSerializer(client, '["null", "long"]'), 5, 5


def protobuf_records(client):
    with tempfile.TemporaryDirectory() as out:
        include = Path(protoc.__file__).parent / "_proto"
        assert (
            protoc.main(
                [
                    "",
                    f"-I{SCHEMAS}",
                    f"-I{include}",
                    f"--python_out={out}",
                    "customer.proto",
                    "order.proto",
                ]
            )
            == 0
        )
        sys.path.insert(0, out)
        shop = importlib.import_module("order_pb2")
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
    for conf in PLACES:
        for message in (order, shop.Order(), line, shop.Payment(amount=float("inf"))):
            yield (
                ProtobufSerializer(type(message), client, {"use.deprecated.format": False} | conf),
                message,
                json_format.MessageToDict(message),
            )


def json_records(client):
    client.register_schema("item", Schema(json.dumps(ITEM), "JSON"))
    schema = Schema(json.dumps(BASKET), "JSON", [SchemaReference("item.json", "item", 1)])
    basket = {"items": [{"name": 'green tea, "loose"'}], "total": 1.5}
    yield JSONSerializer(schema, client), basket, basket


def main(bootstrap, topic, registry):
    client = SchemaRegistryClient({"url": registry})
    producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True})
    key_serializer = AvroSerializer(
        client, '{"type": "record", "name": "Key", "fields": [{"name": "id", "type": "int"}]}'
    )
    # Each format has its own subject.
    for partition, records in enumerate((avro_records, protobuf_records, json_records)):
        for number, (serializer, value, printed) in enumerate(records(client)):
            headers = []
            data = serializer(
                value,
                SerializationContext(f"{topic}-{partition}-{number}", MessageField.VALUE, headers),
            )
            key = key_serializer({"id": number}, SerializationContext(topic, MessageField.KEY))
            producer.produce(topic, data, key, partition, headers=headers)
            print(
                json.dumps(
                    [partition, {"id": number}, printed],
                    default=lambda number: {"decimal": str(number)},
                )
            )
    producer.produce(topic, None, "plain key", 2)
    print(json.dumps([2, "plain key", None]))
    assert producer.flush(60) == 0


main(*sys.argv[1:])
