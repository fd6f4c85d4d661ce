"""Codec for the Kafka protocol, based on the JSON message schemas in Kafka's clients jar.

Messages are dicts by field name. Missing fields have their default, or null if the schema has no
default but allows null.

A flexible version (KIP-482) encodes lengths as unsigned varints, and ends each struct with tagged
fields, which are optional and identified by a number.
"""

import json
import re
import socket
import struct
import zipfile
from functools import cache

# The `struct` format of each numeric type.
NUMBERS = {
    "int8": "b",
    "int16": "h",
    "int32": "i",
    "int64": "q",
    "uint16": "H",
    "uint32": "I",
    "float64": "d",
}
# The types that are encoded as a length and that many bytes.
BYTE_STRINGS = ("string", "bytes", "records")
# The first byte of a nullable struct: -1 for null, and 1 otherwise.
NULL_STRUCT = b"\xff"
PRESENT_STRUCT = b"\1"
NIL = bytes(16)  # the zero UUID
PATIENCE_S = 30  # socket timeout


class Schemas:
    """The schemas of all requests and responses, or other schemas in Kafka's jars."""

    def __init__(
        self, libs, jar="kafka-clients", files=r"common/message/\w+(Request|Response)\.json"
    ):
        self._by_name = _read_schemas(next(libs.glob(f"{jar}-[0-9]*.jar")), files)

    def __getitem__(self, name):
        return self._by_name[name]

    def api(self, key):
        """Returns the name of the API with this key."""
        name = next(name for name, schema in self._by_name.items() if schema.get("apiKey") == key)
        return name.removesuffix("Request").removesuffix("Response")

    def versions(self, api):
        """Returns the first and last version of a request."""
        return _version_range(self[api + "Request"]["validVersions"])

    def encode(self, name, version, message):
        schema = self[name]
        return _encode_fields(schema["fields"], message, Layout(schema, version))

    def decode(self, name, version, data):
        schema = self[name]
        reader = Reader(data)
        message = _decode_fields(schema["fields"], reader, Layout(schema, version))
        assert reader.at == len(data), f"{len(data) - reader.at} bytes follow {name} {version}"
        return message


class Connection:
    """A connection to a broker that sends one request at a time."""

    def __init__(self, schemas, address, client_id="compat", source=None):
        self.schemas = schemas
        self.client_id = client_id.encode()
        self.correlation_id = 0

        host, port = address.rsplit(":", 1)
        source_address = (source, 0) if source else None
        self.socket = socket.create_connection((host, int(port)), PATIENCE_S, source_address)

    def call(self, api, version, message):
        """Sends a request and returns the response as a dict, or None if the broker closed the
        connection.
        """
        self.socket.sendall(self.frame(api, version, message))
        return self.receive(api, version)

    def receive(self, api, version):
        """Returns the response to the last request, or None if the broker closed the connection."""
        flexible = Layout(self.schemas[api + "Request"], version).flexible
        answer = self.receive_frame()
        if answer is None:
            return None

        assert answer[:4] == struct.pack(">i", self.correlation_id), "an answer to another request"
        # The response header is the correlation id, and in flexible versions an empty list of
        # tagged fields. ApiVersions never has that list, so that any client can parse its response.
        has_tags = flexible and api != "ApiVersions"
        assert not has_tags or answer[4:5] == b"\0", "tagged fields in a header that has none"
        return self.schemas.decode(api + "Response", version, answer[5 if has_tags else 4 :])

    def receive_frame(self):
        """Returns the bytes of the next response, or None if the broker closed the connection."""
        size = self._receive(4)
        if size is None:
            return None
        return self._receive(struct.unpack(">i", size)[0])

    def frame(self, api, version, message):
        """Returns the bytes of a new request."""
        request = self.schemas[api + "Request"]
        self.correlation_id += 1

        header = struct.pack(
            ">hhih", request["apiKey"], version, self.correlation_id, len(self.client_id)
        )
        tags = b"\0" if Layout(request, version).flexible else b""
        body = self.schemas.encode(api + "Request", version, message)

        frame = header + self.client_id + tags + body
        return struct.pack(">i", len(frame)) + frame

    def close(self):
        self.socket.close()

    def _receive(self, size):
        data = bytearray()
        while len(data) < size:
            try:
                part = self.socket.recv(size - len(data))
            except ConnectionResetError:
                return None
            if not part:
                return None
            data += part
        return bytes(data)


class Layout:
    """Encoding of one version of a message: the version, whether it is flexible, and its common
    structs.
    """

    def __init__(self, schema, version):
        self.version = version
        self.flexible = self.includes(schema["flexibleVersions"])
        self.structs = {
            struct["name"]: struct["fields"] for struct in schema.get("commonStructs", [])
        }

    def includes(self, versions):
        """Returns whether a range of the schema, such as "3+", contains this version."""
        return _range_contains(versions, self.version)

    def fields_of(self, field, type_name):
        """Returns the fields of a struct, which the schema defines inline or as a common struct."""
        return field.get("fields") or self.structs[type_name]


class Reader:
    """A cursor in encoded data. `at` is the position of the next byte."""

    def __init__(self, data):
        self.data = data
        self.at = 0

    def take(self, size):
        assert self.at + size <= len(self.data), "the answer ends too early"
        self.at += size
        return self.data[self.at - size : self.at]

    def number(self, code):
        return struct.unpack(">" + code, self.take(struct.calcsize(code)))[0]

    def uvarint(self):
        value = shift = 0
        while True:
            byte = self.take(1)[0]
            value |= (byte & 0x7F) << shift
            if byte < 0x80:
                return value
            shift += 7


@cache
def _read_schemas(jar_path, files):
    with zipfile.ZipFile(jar_path) as archive:
        schemas = [
            parse_schema(archive.read(name).decode())
            for name in archive.namelist()
            if re.fullmatch(files, name)
        ]
    return {schema["name"]: schema for schema in schemas}


def parse_schema(text):
    """Parses a schema file, which is JSON with comments."""
    # Remove whole comment lines, and then comments that follow a JSON token and white space.
    text = re.sub(r"^\s*//.*$", "", text, flags=re.MULTILINE)
    return json.loads(re.sub(r'(?<=[,\[\{\]\}"0-9a-z])\s+//.*$', "", text, flags=re.MULTILINE))


def _version_range(versions):
    """Returns the first and last version of a range such as "3", "3-5", "3+" or "none"."""
    if versions in (None, "none"):
        # An empty range.
        return 1, 0

    first, _, last = versions.rstrip("+").partition("-")
    if versions.endswith("+"):
        # Above every version, which is an int16.
        return int(first), 1 << 15
    return int(first), int(last or first)


@cache
def _range_contains(versions, version):
    first, last = _version_range(versions)
    return first <= version <= last


def _default(field, layout):
    type_name = field["type"]
    default = field.get("default")
    nullable = layout.includes(field.get("nullableVersions"))
    if default == "null" or (default is None and nullable):
        return None

    if type_name in NUMBERS:
        # Base 0 also accepts hexadecimal defaults, such as "0x7fffffff".
        return int(default, 0) if isinstance(default, str) else default or 0
    if type_name == "bool":
        return default in ("true", True)
    if type_name == "uuid":
        return NIL
    if type_name.startswith("[]"):
        return []
    if type_name == "string":
        return default or ""
    if type_name in BYTE_STRINGS:
        return b""
    # Any other type is a struct, whose own fields then get their defaults.
    return {}


def _may_be_null(field, type_name, layout):
    """Returns whether this struct may be null. For an array of structs, nullability refers to the
    array.
    """
    return type_name == field["type"] and layout.includes(field.get("nullableVersions"))


def _is_tagged(field, layout):
    return layout.includes(field.get("taggedVersions"))


def uvarint(value):
    out = b""
    while value > 0x7F:
        out += bytes([value & 0x7F | 0x80])
        value >>= 7
    return out + bytes([value])


def _length_format(type_name):
    """Returns the `struct` format of the length of a type in a version that is not flexible."""
    return NUMBERS["int16"] if type_name == "string" else NUMBERS["int32"]


def _encode_length(value, type_name, layout):
    """Encodes the length of a byte string or an array, which is -1 for null. A flexible version
    stores it plus one.
    """
    length = -1 if value is None else len(value)
    if layout.flexible:
        return uvarint(length + 1)
    return struct.pack(">" + _length_format(type_name), length)


def _decode_length(type_name, reader, layout):
    """Reverses _encode_length(). Returns None for null."""
    length = reader.uvarint() - 1 if layout.flexible else reader.number(_length_format(type_name))
    return None if length < 0 else length


def _encode_fields(fields, message, layout):
    unknown = set(message) - {field["name"] for field in fields}
    assert not unknown, f"no such fields: {unknown}"

    out = b""
    tagged = []
    for field in fields:
        if not layout.includes(field["versions"]):
            continue

        value = message[field["name"]] if field["name"] in message else _default(field, layout)
        if not _is_tagged(field, layout):
            out += _encode(field, field["type"], value, layout)
        # A tagged field with its default value is omitted.
        elif value != _default(field, layout):
            tagged.append((field["tag"], _encode(field, field["type"], value, layout)))

    if layout.flexible:
        out += uvarint(len(tagged))
        for tag, data in sorted(tagged):
            out += uvarint(tag) + uvarint(len(data)) + data
    return out


def _encode(field, type_name, value, layout):
    if type_name in NUMBERS:
        return struct.pack(">" + NUMBERS[type_name], value)
    if type_name == "bool":
        return b"\1" if value else b"\0"
    if type_name == "uuid":
        return value
    if type_name in BYTE_STRINGS:
        data = value.encode() if isinstance(value, str) else value
        return _encode_length(data, type_name, layout) + (data or b"")
    if type_name.startswith("[]"):
        item_type = type_name.removeprefix("[]")
        items = (_encode(field, item_type, item, layout) for item in value or [])
        return _encode_length(value, type_name, layout) + b"".join(items)
    return _encode_struct(field, type_name, value, layout)


def _encode_struct(field, type_name, value, layout):
    is_nullable = _may_be_null(field, type_name, layout)
    if is_nullable and value is None:
        return NULL_STRUCT

    data = _encode_fields(layout.fields_of(field, type_name), value, layout)
    return PRESENT_STRUCT + data if is_nullable else data


def _decode_fields(fields, reader, layout):
    message = {}
    for field in fields:
        if not layout.includes(field["versions"]):
            continue
        if _is_tagged(field, layout):
            message[field["name"]] = _default(field, layout)
        else:
            message[field["name"]] = _decode(field, field["type"], reader, layout)

    # The tagged fields that are present replace their defaults.
    if layout.flexible:
        message |= _decode_tagged_fields(fields, reader, layout)
    return message


def _decode_tagged_fields(fields, reader, layout):
    """Returns the tagged fields that are present, by name. Skips unknown tags."""
    values = {}
    count = reader.uvarint()
    for _ in range(count):
        tag = reader.uvarint()
        size = reader.uvarint()
        value_reader = Reader(reader.take(size))

        for field in fields:
            if _is_tagged(field, layout) and field["tag"] == tag:
                values[field["name"]] = _decode(field, field["type"], value_reader, layout)
    return values


def _decode(field, type_name, reader, layout):
    if type_name in NUMBERS:
        return reader.number(NUMBERS[type_name])
    if type_name == "bool":
        return reader.take(1) != b"\0"
    if type_name == "uuid":
        return reader.take(16)
    if type_name in BYTE_STRINGS:
        return _decode_byte_string(type_name, reader, layout)
    if type_name.startswith("[]"):
        return _decode_array(field, type_name, reader, layout)
    return _decode_struct(field, type_name, reader, layout)


def _decode_byte_string(type_name, reader, layout):
    size = _decode_length(type_name, reader, layout)
    if size is None:
        return None

    data = reader.take(size)
    return data.decode() if type_name == "string" else data


def _decode_array(field, type_name, reader, layout):
    count = _decode_length(type_name, reader, layout)
    if count is None:
        return None

    item_type = type_name.removeprefix("[]")
    return [_decode(field, item_type, reader, layout) for _ in range(count)]


def _decode_struct(field, type_name, reader, layout):
    if _may_be_null(field, type_name, layout):
        marker = reader.number(NUMBERS["int8"])
        if marker < 0:
            return None
    return _decode_fields(layout.fields_of(field, type_name), reader, layout)
