"""`ottla consume` with a schema registry: records of Confluent's serializers are printed as JSON."""

import base64
import json
import os
import ssl
import struct
import threading
import uuid
from decimal import Decimal
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import unquote, urlsplit

import pytest

import toolchains
from harness import expect, expect_eq, expect_in

pytestmark = pytest.mark.ottla

USER = "reader:se:cret"


class Registry:
    """The part of the registry's API that serializers and consumers use. With `texts`, Protobuf schemas are returned as text, like Confluent's
    registry does, and not as the serialized descriptors that the serializer registers."""

    def __init__(self, ctx, texts=None):
        self.texts, self.schemas, self.subjects, self.lock = texts, [], {}, threading.Lock()
        self.authorization = None
        self.port = self.serve(None)
        self.certificate, key = ctx.work_dir / "registry.pem", ctx.work_dir / "registry.key"
        ctx.sh("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", 10, "-subj", "/CN=localhost", "-addext", "subjectAltName=DNS:localhost", "-keyout", key, "-out", self.certificate)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.certificate, key)
        self.tls_port = self.serve(context)

    def serve(self, tls):
        server = ThreadingHTTPServer(("127.0.0.1", 0), self._handler())
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        return server.server_port

    def answer(self, method, path, body):
        match [unquote(part) for part in path.strip("/").split("/")]:
            case ["schemas", "ids" | "guids", wanted]:
                return next((schema for schema in self.schemas if wanted in (str(schema["id"]), schema["guid"])), None)
            case ["subjects", subject, "versions"] if method == "POST":
                return self.register(subject, body)
            case ["subjects", subject] if method == "POST":
                return next((schema for schema in self.subjects.get(subject, []) if schema["sent"] == body), None)
            case ["subjects", subject, "versions", version]:
                return next((schema for schema in self.subjects.get(subject, []) if schema["version"] == int(version)), None)

    def register(self, subject, body):
        versions = self.subjects.setdefault(subject, [])
        text = body["schema"]
        if self.texts and body.get("schemaType") == "PROTOBUF":
            # The descriptor begins with the name of the file.
            descriptor = base64.b64decode(text)
            text = (self.texts / descriptor[2:2 + descriptor[1]].decode()).read_text()
        schema = body | {"schema": text, "sent": body, "subject": subject, "version": len(versions) + 1, "id": len(self.schemas) + 1, "guid": str(uuid.uuid4())}
        versions.append(schema)
        self.schemas.append(schema)
        return schema

    def _handler(registry):
        class Handler(BaseHTTPRequestHandler):
            def respond(self):
                body = json.loads(self.rfile.read(int(self.headers.get("Content-Length") or 0)) or "null")
                status, found = 401, None
                if registry.authorization in (None, self.headers.get("Authorization")):
                    with registry.lock:
                        found = registry.answer(self.command, urlsplit(self.path).path, body)
                    status = 200 if found else 404
                found = json.dumps(found or {"error_code": 40403, "message": "not found"}).encode()
                self.send_response(status)
                self.send_header("Content-Type", "application/vnd.schemaregistry.v1+json")
                self.send_header("Content-Length", str(len(found)))
                self.end_headers()
                self.wfile.write(found)

            do_GET = do_POST = respond

            def log_message(self, *_):
                pass
        return Handler


def written(ctx, registry):
    """Writes records of all formats. Returns the topic, and the partition, key and value of each record."""
    topic = ctx.topic("schemas", partitions=3)
    result = ctx.sh(*toolchains.python("confluent_schemas.py"), ctx.broker.bootstrap, topic, f"http://127.0.0.1:{registry.port}", timeout=60)
    as_number = lambda found: Decimal(found["decimal"]) if set(found) == {"decimal"} else found
    return topic, [json.loads(line, object_hook=as_number, parse_float=Decimal) for line in result.lines]


def consume(ctx, topic, *args, rc=0):
    return ctx.sh(os.environ["OTTLA_BIN"], "consume", topic, "-b", ctx.broker.bootstrap, "-e", *args, rc=rc)


def printed(result):
    """Partition, key and value of each record, in the order of the partitions."""
    records = [json.loads(line, parse_float=Decimal) for line in result.lines]
    return [[record["partition"], record["key"], record["value"]] for record in sorted(records, key=lambda record: (record["partition"], record["offset"]))]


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
    selected = consume(ctx, topic, *url, "-p", 2, "--where", 'value.items[0].name.startsWith("green") && value.total == 1.5')
    assert selected.out == text.out, "expression"
    formatted = consume(ctx, topic, *url, "-p", 2, "-f", r"%k %v{json}\n")
    assert formatted.lines[1:] == ["plain key null"], "format string"
    assert '{"id":0} {"items":' in formatted.lines[0]


def test_security(ctx):
    """TLS and credentials, with the keys of Confluent's clients."""
    registry = Registry(ctx)
    topic, records = written(ctx, registry)
    config = ctx.work_dir / "client.properties"
    lines = [f"schema.registry.url=https://localhost:{registry.tls_port}", "schema.registry.ssl.truststore.type=PEM", f"schema.registry.ssl.truststore.location={registry.certificate}"]
    config.write_text("\n".join(lines))
    read = ("--config", config, "--use-schema-registry=value", "-p", 0, "-o", "json")
    values = [value for partition, _, value in records if partition == 0]
    for authorization, settings in (
        (None, []),
        (f"Basic {base64.b64encode(USER.encode()).decode()}", ["-X", f"basic.auth.user.info={USER}"]),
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
    data = [b"plain", struct.pack(">bI", 0, known) + b"\x04", struct.pack(">bI", 0, known) + b"\x80", struct.pack(">bI", 0, 99) + b"\x04"]
    lines = "".join(json.dumps({"value_base64": base64.b64encode(value).decode()}) + "\n" for value in data)
    ctx.sh(os.environ["OTTLA_BIN"], "produce", topic, "-b", ctx.broker.bootstrap, "--json", input=lines)
    url = ("--schema-registry", f"http://127.0.0.1:{registry.port}")
    result = consume(ctx, topic, *url, "-s", "value=avro", "-o", "json", rc=1)
    records = [json.loads(line) for line in result.lines]
    assert records[1]["value"] == 2, "the valid value"
    assert [record.get("value_base64") for record in records] == [None if n == 1 else base64.b64encode(value).decode() for n, value in enumerate(data)], "the others"
    for offset, reason in ((0, "id of a schema"), (2, "ends unexpectedly"), (3, "schema 99")):
        expect(any(f"{topic}-0 at offset {offset} " in line and reason in line for line in result.err.splitlines()), f"no warning for offset {offset}", result)
    # Without -s, values that no serializer has written are no problem.
    assert consume(ctx, topic, *url, "-n", 2).lines == ["plain", "2"], "text"
    down = consume(ctx, topic, "--schema-registry", "http://127.0.0.1:1", rc=1)
    expect_in("schema registry", down.err, down)
