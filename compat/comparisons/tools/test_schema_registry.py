"""`ottla consume` with a schema registry: records of Confluent's serializers are printed as
JSON.
"""

import base64
import json
import os
import struct
from decimal import Decimal

import pytest

from compat.lib import toolchains
from compat.lib.harness import expect, expect_eq, expect_in
from compat.lib.schema_registry import Registry

pytestmark = pytest.mark.ottla

USER = "reader:se:cret"


def written(ctx, registry):
    """Writes records of all formats. Returns the topic, and the partition, key and value of each
    record.
    """
    topic = ctx.topic("schemas", partitions=3)
    result = ctx.sh(
        *toolchains.python("confluent_schemas.py"),
        ctx.broker.bootstrap,
        topic,
        f"http://127.0.0.1:{registry.port}",
        timeout=60,
    )
    as_number = lambda found: Decimal(found["decimal"]) if set(found) == {"decimal"} else found
    return topic, [
        json.loads(line, object_hook=as_number, parse_float=Decimal) for line in result.lines
    ]


def consume(ctx, topic, *args, rc=0):
    return ctx.sh(
        os.environ["OTTLA_BIN"], "consume", topic, "-b", ctx.broker.bootstrap, "-e", *args, rc=rc
    )


def printed(result):
    """Partition, key and value of each record, in the order of the partitions."""
    records = [json.loads(line, parse_float=Decimal) for line in result.lines]
    return [
        [record["partition"], record["key"], record["value"]]
        for record in sorted(records, key=lambda record: (record["partition"], record["offset"]))
    ]


def same(got, want):
    expect_eq(len(got), len(want), "records")
    for record, expected in zip(got, want, strict=False):
        expect_eq(record, expected, "partition, key and value")


@pytest.mark.ci
def test_formats(ctx):
    """Values of Confluent's serializers are printed as they were written."""
    for texts in (None, toolchains.CLIENTS / "python" / "schemas"):
        registry = Registry(ctx, texts)
        topic, records = written(ctx, registry)
        url = ("--schema-registry", f"http://127.0.0.1:{registry.port}")
        same(printed(consume(ctx, topic, *url, "-o", "json")), records)
    text = consume(ctx, topic, *url, "-p", 2, "--grep", "green tea")
    assert text.out == '{"items":[{"name":"green tea, \\"loose\\""}],"total":1.5}\n', "text"
    selected = consume(
        ctx,
        topic,
        *url,
        "-p",
        2,
        "--where",
        'value.items[0].name.startsWith("green") && value.total == 1.5',
    )
    assert selected.out == text.out, "expression"
    formatted = consume(ctx, topic, *url, "-p", 2, "-f", r"%k %v{json}\n")
    assert formatted.lines[1:] == ["plain key null"], "format string"
    assert '{"id":0} {"items":' in formatted.lines[0]


def test_security(ctx):
    """TLS and credentials, with the keys of Confluent's clients."""
    registry = Registry(ctx)
    topic, records = written(ctx, registry)
    config = ctx.work_dir / "client.properties"
    lines = [
        f"schema.registry.url=https://localhost:{registry.tls_port}",
        "schema.registry.ssl.truststore.type=PEM",
        f"schema.registry.ssl.truststore.location={registry.certificate}",
    ]
    config.write_text("\n".join(lines))
    read = ("--config", config, "--use-schema-registry=value", "-p", 0, "-o", "json")
    values = [value for partition, _, value in records if partition == 0]
    for authorization, settings in (
        (None, []),
        (
            f"Basic {base64.b64encode(USER.encode()).decode()}",
            ["-X", f"basic.auth.user.info={USER}"],
        ),
        ("Bearer token", ["-X", "bearer.auth.token=token"]),
    ):
        registry.authorization = authorization
        result = consume(ctx, topic, *read, *settings)
        same([value for _, _, value in printed(result)], values)
    refused = consume(ctx, topic, *read, rc=1)
    expect_in("401", refused.err, refused)
    assert refused.out == "", "records without credentials"


def test_undecodable(ctx):
    """Data that cannot be decoded is reported and printed as it is."""
    registry = Registry(ctx)
    topic = ctx.topic()
    known = registry.register("s", {"schema": '"int"'})["id"]
    data = [
        b"plain",
        struct.pack(">bI", 0, known) + b"\x04",
        struct.pack(">bI", 0, known) + b"\x80",
        struct.pack(">bI", 0, 99) + b"\x04",
    ]
    lines = "".join(
        json.dumps({"value_base64": base64.b64encode(value).decode()}) + "\n" for value in data
    )
    ctx.sh(
        os.environ["OTTLA_BIN"], "produce", topic, "-b", ctx.broker.bootstrap, "--json", input=lines
    )
    url = ("--schema-registry", f"http://127.0.0.1:{registry.port}")
    result = consume(ctx, topic, *url, "-s", "value=avro", "-o", "json", rc=1)
    records = [json.loads(line) for line in result.lines]
    assert records[1]["value"] == 2, "the valid value"
    assert [record.get("value_base64") for record in records] == [
        None if n == 1 else base64.b64encode(value).decode() for n, value in enumerate(data)
    ], "the others"
    for offset, reason in ((0, "id of a schema"), (2, "ends unexpectedly"), (3, "schema 99")):
        expect(
            any(
                f"{topic}-0 at offset {offset} " in line and reason in line
                for line in result.err.splitlines()
            ),
            f"no warning for offset {offset}",
            result,
        )
    # Without -s, values that no serializer has written are no problem.
    assert consume(ctx, topic, *url, "-n", 2).lines == ["plain", "2"], "text"
    down = consume(ctx, topic, "--schema-registry", "http://127.0.0.1:1", rc=1)
    expect_in("schema registry", down.err, down)
