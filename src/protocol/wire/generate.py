#!/usr/bin/env python3
"""Generates the protocol code that supplements the crate kafka-protocol, from the message schemas
in Kafka's clients jar.

    src/protocol/wire/generate.py kafka-clients-4.4.0.jar
    src/protocol/wire/generate.py --check kafka-clients-4.4.0.jar
        changes nothing, and fails if the output is not current

The jar is on Maven Central; `compat/lib/kafka-home.sh` downloads it to
`compat/target/kafka-home/libs`. The output is:

- schema/tables/: the structure of all requests and responses, for the validation of untrusted bytes
- messages/generated/: the messages that kafka-protocol lacks or has only in older versions, and
  those of ALWAYS_GENERATED

Only facts are taken: field names, types, defaults, and the versions that have them.
"""

import argparse
import json
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile
import zipfile
from typing import NamedTuple

HERE = pathlib.Path(__file__).resolve().parent
TABLES = "schema/tables"
MESSAGES = "messages/generated"

KEYS_PER_TABLE = 20
# The last version of an open range such as "3+", which is the largest int16.
MAX = 32767
# The size in bytes of each type of the schemas that has a fixed size.
WIDTHS = {
    "bool": 1,
    "int8": 1,
    "int16": 2,
    "uint16": 2,
    "int32": 4,
    "uint32": 4,
    "int64": 8,
    "float64": 8,
    "uuid": 16,
}
# The Rust type for each primitive type of the schemas.
RUST = {
    "bool": "bool",
    "int8": "i8",
    "int16": "i16",
    "uint16": "u16",
    "int32": "i32",
    "uint32": "u32",
    "int64": "i64",
    "float64": "f64",
    "uuid": "Uuid",
    "string": "String",
    "bytes": "Bytes",
    "records": "Bytes",
}

# The handlers use the generated types of these messages, even if kafka-protocol has them too. Some
# have a private field, and others share structs with each other and with the coordinators.
ALWAYS_GENERATED = re.compile(
    r"ShareGroupState|^StreamsGroup|^ShareAcknowledge|^TxnOffsetCommit|^UnregisterController"
    r"|^(AddRaftVoter|ApiVersions|BrokerHeartbeat|OffsetCommit|OffsetFetch)Request"
    r"|^(ShareFetch|WriteTxnMarkers)Request"
    r"|^(DeleteGroups|DescribeLogDirs|DescribeShareGroupOffsets)Response"
)


class SharedType(NamedTuple):
    """A Rust type that several messages use."""

    path: str
    name: str

    @property
    def module(self):
        return self.path.rpartition("::")[2]


class CrateMessage(NamedTuple):
    """What the crate kafka-protocol supports of a message."""

    last_version: int
    field_names: set


# Structs that are the same in several messages, by their name in the schemas.
SHARED = {
    "StateBatch": SharedType("ottla_base::share", "StateBatch"),
    "AcknowledgeTopic": SharedType("super::share_fetch", "FetchTopic"),
    "TaskIds": SharedType("super::streams_group_heartbeat", "TaskIds"),
}
# Tagged fields that only Ottla knows. Apache Kafka ignores them. The tag is `activity::TAG`.
PRIVATE_FIELDS = {
    "BrokerHeartbeatRequest": [
        {
            "name": "OttlaReplicaReport",
            "type": "bytes",
            "versions": "0+",
            "nullableVersions": "0+",
            "default": "null",
            "taggedVersions": "0+",
            "tag": 0x4F54,
        }
    ],
}


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--check", action="store_true")
    parser.add_argument("jar", type=zipfile.ZipFile)
    arguments = parser.parse_args()
    if not arguments.check:
        generate(arguments.jar, HERE)
        return
    with tempfile.TemporaryDirectory() as root:
        generate(arguments.jar, pathlib.Path(root))
        for folder in (TABLES, MESSAGES):
            diff = subprocess.run(["diff", "-ru", HERE / folder, f"{root}/{folder}"], check=False)
            if diff.returncode != 0:
                sys.exit(
                    f"src/protocol/wire/{folder} is not current; run this script without --check"
                )


def generate(jar, root):
    release = re.search(r"version=(\S+)", jar.read("kafka/kafka-version.properties").decode())[1]
    schemas = [
        Schema(jar.read(name).decode())
        for name in jar.namelist()
        if re.search("(Request|Response).json$", name)
    ]
    # The schemas of removed APIs have no versions.
    schemas = [schema for schema in schemas if schema.versions]
    schemas.sort(key=lambda schema: (schema.key, schema.kind))
    # A response has the versions of its request, but only the request tells which one is unstable.
    unstable = {schema.key for schema in schemas if schema.has_unstable_version}

    tables, messages = root / TABLES, root / MESSAGES
    for folder in (tables, messages):
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir(parents=True)
    write_tables(tables, schemas, release)
    write_messages(messages, schemas, release, unstable)
    subprocess.run(
        [
            "rustfmt",
            "--edition",
            "2024",
            "--config-path",
            HERE.parents[2],
            tables / "mod.rs",
            messages / "mod.rs",
        ],
        check=True,
    )


class Schema:
    """The schema of a request or a response."""

    def __init__(self, text):
        # Remove whole comment lines, and then comments that follow a JSON token and white space.
        text = re.sub(r"^\s*//.*$", "", text, flags=re.MULTILINE)
        text = re.sub(r'(?<=[,\[\{\]\}"0-9a-z])\s+//.*$', "", text, flags=re.MULTILINE)
        schema = json.loads(text)

        self.name = schema["name"]
        self.key = schema["apiKey"]
        self.kind = schema["type"]  # "request" or "response"
        self.api = self.name.removesuffix("Request").removesuffix("Response")
        self.module = snake_case(self.api)
        self.versions = versions(schema["validVersions"])
        self.flexible = versions(schema.get("flexibleVersions"))
        self.has_unstable_version = schema.get("latestVersionUnstable", False)
        self.fields = schema.get("fields")
        self.structs = {
            struct["name"]: struct["fields"] for struct in schema.get("commonStructs", [])
        }

    def range(self, field, name="versions"):
        """Returns a version range of a field, which is empty if it contains none of the versions of
        the message.
        """
        of_field = versions(field.get(name))
        return of_field if any(version in of_field for version in self.versions) else range(0)

    def fields_of(self, field):
        """Returns the fields of a struct or of the elements of an array, and None for other
        types.
        """
        element = field["type"].removeprefix("[]")
        if element in RUST:
            return None
        return field.get("fields") or self.structs[element]

    def tagged_fields(self, fields):
        """Returns the names of all tagged fields, including those of nested structs."""
        names = set()
        for field in fields:
            if self.range(field, "taggedVersions"):
                names.add(snake_case(field["name"]))
            names |= self.tagged_fields(self.fields_of(field) or [])
        return names


def versions(text):
    """Parses a version range: `3+`, `0-7`, `2`, or `none`."""
    if text in (None, "none"):
        return range(0)
    first, _, last = text.removesuffix("+").partition("-")
    if text.endswith("+"):
        return range(int(first), MAX + 1)
    return range(int(first), int(last or first) + 1)


def snake_case(name):
    return re.sub(r"(?<=[a-z0-9])(?=[A-Z])", "_", name).lower()


def write(path, text):
    path.write_text(text, encoding="utf-8")


# Tables


def write_tables(folder, schemas, release):
    """Writes one module for each kind and each range of API keys, and the list of all modules."""
    modules_by_kind = {"request": [], "response": []}
    for kind, modules in modules_by_kind.items():
        of_kind = [schema for schema in schemas if schema.kind == kind]
        for first_key in range(0, of_kind[-1].key + 1, KEYS_PER_TABLE):
            module = f"{kind}s_{first_key:02}"
            keys = range(first_key, first_key + KEYS_PER_TABLE)
            write(folder / f"{module}.rs", table_module(kind, keys, of_kind))
            modules.append(module)

    write(folder / "mod.rs", tables_index(modules_by_kind, release))


def table_module(kind, keys, schemas):
    rows = "\n".join(table_row(schema) for schema in schemas if schema.key in keys)
    kinds = ", ".join(used(["Blob", "Code", "Fixed", "List", "Text"], rows))
    makers = ", ".join(used(["MAX", "field", "new_message", "record", "rows"], rows))
    return f"""\
//! Structure of the {kind}s with API keys {keys[0]}-{keys[-1]}. Written by `generate.py`.

use crate::schema::Kind::{{{kinds}}};
use crate::schema::{{Message, {makers}}};

pub const MESSAGES: &[Message] = &[
{rows}
];
"""


def tables_index(modules_by_kind, release):
    text = (
        f"//! Structure of all requests and responses of Apache Kafka {release}."
        " Written by `generate.py`.\n\n"
    )
    for modules in modules_by_kind.values():
        text += "".join(f"mod {module};\n" for module in modules)

    text += "\nuse super::Message;\n"
    for kind, modules in modules_by_kind.items():
        tables = ", ".join(f"{module}::MESSAGES" for module in modules)
        text += f"\npub const {kind.upper()}S: &[&[Message]] = &[{tables}];\n"
    return text


def used(words, text):
    """Returns the words that occur in the generated text, so that only those are imported."""
    return [word for word in words if re.search(rf"\b{word}\b", text)]


def table_row(schema):
    flexible = schema.flexible.start if schema.flexible else "MAX"
    first, last = schema.versions[0], schema.versions[-1]
    body = table_fields(schema, schema.fields)
    return f'new_message({schema.key}, "{schema.api}", {first}, {last}, {flexible}).of(&[{body}]),'


def table_fields(schema, fields):
    return "\n".join(table_field(schema, field) + "," for field in fields if schema.range(field))


def table_field(schema, field):
    present = schema.range(field)
    last = "MAX" if present[-1] == MAX else present[-1]
    head = f'"{field["name"]}", {present[0]}, {last}'
    inner = schema.fields_of(field)
    if inner is None:
        out = f"field({head}, {table_kind(field['type'], field['name'])})"
    else:
        maker = "rows" if field["type"].startswith("[]") else "record"
        out = f"{maker}({head}).of(&[{table_fields(schema, inner)}])"

    nullable = schema.range(field, "nullableVersions")
    if nullable:
        # A nullable field is nullable up to its last version, so the table contains only the first
        # nullable version.
        assert nullable[-1] in (MAX, present[-1]), field
        out += f".null_from({nullable[0]})"

    tagged = schema.range(field, "taggedVersions")
    if tagged:
        assert tagged == present, field
        out += f".tagged({field['tag']})"
    assert "flexibleVersions" not in field, field
    return out


def table_kind(type_name, name):
    if type_name.startswith("[]"):
        return f"List(&{table_kind(type_name[2:], name)})"
    if name == "ErrorCode":
        return "Code"
    if type_name in WIDTHS:
        return f"Fixed({WIDTHS[type_name]})"
    return "Text" if type_name == "string" else "Blob"


# Messages


def write_messages(folder, schemas, release, unstable):
    """Writes the messages of ALWAYS_GENERATED, and those that the crate kafka-protocol cannot
    encode in all stable versions.
    """
    crate_messages = kafka_protocol()
    generated = [
        schema
        for schema in schemas
        if ALWAYS_GENERATED.search(schema.name)
        or not crate_can_encode(schema, crate_messages.get(schema.name), unstable)
    ]

    modules = sorted({schema.module for schema in generated})
    for module in modules:
        write_module(folder, module, [schema for schema in generated if schema.module == module])

    text = f"//! Messages of Apache Kafka {release}. Written by `generate.py`.\n\n"
    text += "".join(f"pub mod {module};\n" for module in modules)
    text += message_lists(generated)
    write(folder / "mod.rs", text)


def crate_can_encode(schema, in_crate, unstable):
    last_stable = schema.versions[-1] - 1 if schema.key in unstable else schema.versions[-1]
    if in_crate is None or in_crate.last_version < max(last_stable, 0):
        return False

    # Kafka can add a tagged field without a new version.
    return schema.tagged_fields(schema.fields) <= in_crate.field_names


def message_lists(generated):
    """Returns the calls of the macros that list the generated requests and responses."""
    names = {schema.name for schema in generated}
    requests = ""
    responses = ""
    for schema in generated:
        entry = f"{schema.key} {schema.module} {schema.name}"
        if schema.kind == "request":
            requests += f"    {entry} => {response_of(schema, names)};\n"
        else:
            responses += f"    {entry};\n"

    return f"""
generated_requests! {{
{requests}}}

generated_responses! {{
{responses}}}
"""


def kafka_protocol():
    """Returns a CrateMessage for each name in the source code of the crate."""
    command = ["cargo", "metadata", "--format-version", "1", "--manifest-path", HERE / "Cargo.toml"]
    metadata = json.loads(subprocess.run(command, check=True, capture_output=True).stdout)
    crate = next(package for package in metadata["packages"] if package["name"] == "kafka-protocol")

    messages = {}
    for path in pathlib.Path(crate["manifest_path"]).parent.glob("src/messages/*.rs"):
        text = path.read_text("utf-8")
        field_names = set(re.findall(r"^    pub (\w+):", text, flags=re.MULTILINE))
        impls = re.findall(r"impl Message for (\w+) \{\s*const VERSIONS.*max: (-?\d+) \}", text)
        for name, last_version in impls:
            messages[name] = CrateMessage(int(last_version), field_names)
    return messages


def response_of(request, generated):
    name = f"{request.api}Response"
    return f"{request.module}::{name}" if name in generated else f"kafka_protocol::messages::{name}"


def write_module(folder, module, schemas):
    """Writes the structs of one API. `schemas` has its request, its response, or both."""
    structs = {}
    for schema in schemas:
        fields = schema.fields + PRIVATE_FIELDS.get(schema.name, [])
        add_struct(schema, schema.name, fields, structs)
    body = "\n".join(structs.values())

    api = schemas[0].api
    first, last = schemas[0].versions[0], schemas[0].versions[-1]
    span = f"version {first}" if first == last else f"versions {first}-{last}"

    text = f"//! {api}, {span}. Written by `generate.py`.\n\n"
    text += imports(module, body)
    text += f"\nrecord_schema! {{\n{body}}}\n"
    write(folder / f"{module}.rs", text)


def imports(module, body):
    text = "use bytes::Bytes;\n" if used(["Bytes"], body) else ""
    base_names = ", ".join([*used(["Uuid"], body), "record_schema"])
    text += f"use ottla_base::{{{base_names}}};\n"
    for shared in SHARED.values():
        if shared.module != module and used([shared.name], body):
            text += f"use {shared.path}::{shared.name};\n"
    return text


def add_struct(schema, name, fields, structs):
    """Adds the declaration of a struct to `structs`, followed by those of the structs that it
    contains.
    """
    head = name
    if name == schema.name:
        head += f": versions {schema.versions[0]}..={schema.versions[-1]}"
        if schema.flexible:
            head += f", flexible {schema.flexible.start}.."

    fields = [field for field in fields if schema.range(field)]
    lines = "".join(f"        {declaration(schema, field)};\n" for field in fields)
    text = f"    pub struct {head} {{\n{lines}    }}\n"

    # A request and its response share a module, so structs with the same name must be the same.
    if name in structs:
        assert structs[name] == text, f"{schema.name} has another struct {name} than the request"
    structs[name] = text

    for field in fields:
        inner_fields = schema.fields_of(field)
        element = field["type"].removeprefix("[]")
        is_imported = element in SHARED and SHARED[element].module != schema.module
        if inner_fields and not is_imported:
            add_struct(schema, element, inner_fields, structs)


def declaration(schema, field):
    """Returns a field in the syntax of `record_schema!`, in which the parts after the type are
    optional: `name: Type = default, versions 1.., tag 0`.
    """
    text = f"{snake_case(field['name'])}: {rust_type(schema, field)}"
    if default := rust_default(schema, field):
        text += f" = {default}"

    # A bound is omitted if it is that of the whole message.
    present = schema.range(field)
    lower_bound = str(present[0]) if present[0] > schema.versions[0] else ""
    upper_bound = f"={present[-1]}" if present[-1] < schema.versions[-1] else ""
    if lower_bound or upper_bound:
        text += f", versions {lower_bound}..{upper_bound}"

    if "tag" in field:
        text += f", tag {field['tag']}"
    return text


def rust_type(schema, field):
    is_array = field["type"].startswith("[]")
    element = field["type"].removeprefix("[]")
    if element in RUST:
        name = RUST[element]
    elif element in SHARED:
        name = SHARED[element].name
    else:
        name = element
    if is_array:
        name = f"Vec<{name}>"

    nullable = schema.range(field, "nullableVersions")
    if not nullable:
        return name

    is_struct = not is_array and element not in RUST
    if is_struct:
        # A nullable struct has an additional byte, so it must be nullable in all versions.
        first_version = max(schema.range(field)[0], schema.versions[0])
        assert first_version in nullable, field
    return f"Option<{name}>"


def rust_default(schema, field):
    """Returns the default value of a field, or None if it is the default of its Rust type."""
    default = str(field.get("default", "")).lower()
    if schema.range(field, "nullableVersions"):
        return None if default == "null" else "Some(Default::default())"
    return None if default in ("", "0", "false") else default


main()
