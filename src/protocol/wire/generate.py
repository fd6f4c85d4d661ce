#!/usr/bin/env python3
"""Generates the protocol code that supplements the crate kafka-protocol, from the message schemas
in Kafka's clients jar.

    src/protocol/wire/generate.py kafka-clients-4.4.0.jar
    src/protocol/wire/generate.py --check kafka-clients-4.4.0.jar
        changes nothing, and fails if the output is not current

The jar is on Maven Central; `compat/lib/kafka-home.sh` downloads it to
`compat/target/kafka-home/libs`. The output is:

- schema/tables/: the structure of all requests and responses, for the validation of untrusted bytes
- messages/generated/: the messages that kafka-protocol lacks or has only in older versions, and the
  list of versions that are encoded like an older one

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

HERE = pathlib.Path(__file__).resolve().parent
TABLES = "schema/tables"
MESSAGES = "messages/generated"

KEYS_PER_TABLE = 20
MAX = 32767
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
RUST = {
    "bool": "bool",
    "float64": "f64",
    "uuid": "Uuid",
    "string": "String",
    "bytes": "Bytes",
    "records": "Bytes",
}
RUST |= {name: name.replace("int", "i").replace("ui", "u") for name in WIDTHS if "int" in name}

# The APIs of the share coordinator have common code, so all of them are generated, even if
# kafka-protocol has some.
ALWAYS = re.compile("ShareGroupState")
# Structs that are the same in several messages, with the module and name of the type that is used
# for all of them.
SHARED = {
    "StateBatch": ("ottla_base::share", "StateBatch"),
    "AcknowledgeTopic": ("super::share_fetch", "FetchTopic"),
    "TaskIds": ("super::streams_group_heartbeat", "TaskIds"),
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
            if (
                subprocess.run(
                    ["diff", "-ru", HERE / folder, f"{root}/{folder}"], check=False
                ).returncode
                != 0
            ):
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
    schemas = sorted((s for s in schemas if s.versions), key=lambda s: (s.key, s.kind))
    # A response has the versions of its request, but only the request tells which one is unstable.
    unstable = {s.key for s in schemas if s.has_unstable_version}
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
        text = re.sub(r"^\s*//.*$", "", text, flags=re.MULTILINE)
        schema = json.loads(
            re.sub(r'(?<=[,\[\{\]\}"0-9a-z])\s+//.*$', "", text, flags=re.MULTILINE)
        )
        self.name, self.key, self.kind = schema["name"], schema["apiKey"], schema["type"]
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
        return None if element in RUST else field.get("fields") or self.structs[element]

    def tagged_fields(self, fields):
        """Returns the names of all tagged fields, including those of nested structs."""
        names = {
            snake_case(field["name"]) for field in fields if self.range(field, "taggedVersions")
        }
        return names.union(*(self.tagged_fields(self.fields_of(field) or []) for field in fields))

    def encoding(self, version, fields=None):
        """Returns a value that is the same for versions with the same fields and encoding."""
        present = [f for f in fields or self.fields if version in versions(f["versions"])]
        return version in self.flexible, [
            (
                field["name"],
                field["type"],
                version in versions(field.get("nullableVersions")),
                version in versions(field.get("taggedVersions")),
                self.fields_of(field) and self.encoding(version, self.fields_of(field)),
            )
            for field in present
        ]


def versions(text):
    """Parses a version range: `3+`, `0-7`, `2`, or `none`."""
    if text in (None, "none"):
        return range(0)
    first, _, last = text.removesuffix("+").partition("-")
    return range(int(first), (MAX if text.endswith("+") else int(last or first)) + 1)


def snake_case(name):
    return re.sub(r"(?<=[a-z0-9])(?=[A-Z])", "_", name).lower()


def write(path, text):
    path.write_text(text, encoding="utf-8")


# Tables


def write_tables(folder, schemas, release):
    names = {"request": [], "response": []}
    for kind, tables in names.items():
        of_kind = [s for s in schemas if s.kind == kind]
        for first in range(0, of_kind[-1].key + 1, KEYS_PER_TABLE):
            tables.append(f"{kind}s_{first:02}")
            text = "\n".join(
                table_row(s) for s in of_kind if first <= s.key < first + KEYS_PER_TABLE
            )
            kinds = ", ".join(used(["Blob", "Code", "Fixed", "List", "Text"], text))
            makers = ", ".join(used(["MAX", "field", "new_message", "record", "rows"], text))
            write(
                folder / f"{tables[-1]}.rs",
                f"//! Structure of the {kind}s with API keys {first}-{first + KEYS_PER_TABLE - 1}."
                f" Written by `generate.py`.\n\nuse crate::schema::Kind::{{{kinds}}};\nuse"
                f" crate::schema::{{Message, {makers}}};\n\npub const MESSAGES: &[Message] ="
                f" &[\n{text}\n];\n",
            )
    write(
        folder / "mod.rs",
        f"//! Structure of all requests and responses of Apache Kafka {release}. Written by"
        " `generate.py`.\n\n"
        + "".join(f"mod {name};\n" for tables in names.values() for name in tables)
        + "\nuse super::Message;\n"
        + "".join(
            f"\npub const {kind.upper()}S: &[&[Message]] ="
            f" &[{', '.join(f'{name}::MESSAGES' for name in tables)}];\n"
            for kind, tables in names.items()
        ),
    )


def used(words, text):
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
    crate, known = kafka_protocol()
    generated, aliases = [], {"request": [], "response": []}
    for schema in schemas:
        last_known, known_fields = known.get(schema.name, (-1, set()))
        last = schema.versions[-1] - (schema.key in unstable)
        later = range(last_known + 1, last + 1)
        same = last_known >= 0 and all(
            schema.encoding(v) == schema.encoding(last_known) for v in later
        )
        # Kafka can add a tagged field without a new version.
        same = same and schema.tagged_fields(schema.fields) <= known_fields
        if not same or ALWAYS.search(schema.name):
            generated.append(schema)
        else:
            aliases[schema.kind] += [
                f"({schema.key}, {v}) => {last_known}, // {schema.api}" for v in later
            ]
    modules = sorted({schema.module for schema in generated})
    for module in modules:
        write_module(folder, module, [schema for schema in generated if schema.module == module])
    names = {schema.name for schema in generated}
    write(
        folder / "mod.rs",
        f"//! Messages of Apache Kafka {release} that kafka-protocol {crate} lacks or has only in"
        " older versions. Written by\n//! `generate.py`.\n\n"
        + "".join(f"pub mod {module};\n" for module in modules)
        + "\ngenerated_requests! {\n"
        + "".join(
            f"    {s.key} {s.module} {s.name} => {response_of(s, names)};\n"
            for s in generated
            if s.kind == "request"
        )
        + "}\n\ngenerated_responses! {\n"
        + "".join(f"    {s.key} {s.module} {s.name};\n" for s in generated if s.kind == "response")
        + "}\n"
        + "".join(
            f"\n/// Returns the latest version in kafka-protocol that has the same {kind} encoding"
            f" as `version`.\npub const fn {name}(key: i16, version: i16) -> i16 {{\n    match"
            f" (key, version) {{\n{chr(10).join(aliases[kind])}\n_ => version,\n}}\n}}\n"
            for kind, name in (
                ("request", "request_encoded_as"),
                ("response", "response_encoded_as"),
            )
        ),
    )


def kafka_protocol():
    """Returns the version of the crate, and for each message the last version that it supports and
    its fields.
    """
    command = ["cargo", "metadata", "--format-version", "1", "--manifest-path", HERE / "Cargo.toml"]
    packages = json.loads(subprocess.run(command, check=True, capture_output=True).stdout)[
        "packages"
    ]
    crate = next(package for package in packages if package["name"] == "kafka-protocol")
    known = {}
    for path in pathlib.Path(crate["manifest_path"]).parent.glob("src/messages/*.rs"):
        text = path.read_text("utf-8")
        found = re.findall(r"impl Message for (\w+) \{\s*const VERSIONS.*max: (-?\d+) \}", text)
        fields = set(re.findall(r"^    pub (\w+):", text, flags=re.MULTILINE))
        known |= {name: (int(last), fields) for name, last in found}
    return crate["version"], known


def response_of(request, generated):
    name = f"{request.api}Response"
    return f"{request.module}::{name}" if name in generated else f"kafka_protocol::messages::{name}"


def write_module(folder, module, schemas):
    structs = {}
    for schema in schemas:
        add_struct(
            schema, schema.name, schema.fields + PRIVATE_FIELDS.get(schema.name, []), structs
        )
    text = "\n".join(structs.values())
    shared = [
        (path, name)
        for path, name in SHARED.values()
        if last_part(path) != module and used([name], text)
    ]
    imports = "".join(f"use {path}::{name};\n" for path, name in shared)
    first, last = schemas[0].versions[0], schemas[0].versions[-1]
    span = f"version {first}" if first == last else f"versions {first}-{last}"
    write(
        folder / f"{module}.rs",
        f"//! {schemas[0].api}, {span}. Written by `generate.py`.\n\n"
        + ("use bytes::Bytes;\n" if used(["Bytes"], text) else "")
        + f"use ottla_base::{{{', '.join(used(['Uuid'], text) + ['record_schema'])}}};\n"
        + imports
        + f"\nrecord_schema! {{\n{text}}}\n",
    )


def last_part(path):
    return path.rpartition("::")[2]


def add_struct(schema, name, fields, structs):
    """Adds the declaration of a struct to `structs`, followed by those of the structs that it
    contains.
    """
    first, last = schema.versions[0], schema.versions[-1]
    head = name
    if name == schema.name:
        head += f": versions {first}..={last}"
        head += f", flexible {schema.flexible.start}.." if schema.flexible else ""
    fields = [field for field in fields if schema.range(field)]
    lines = "".join(f"        {declaration(schema, field)};\n" for field in fields)
    text = f"    pub struct {head} {{\n{lines}    }}\n"
    assert structs.setdefault(name, text) == text, (
        f"{schema.name} has another struct {name} than the request"
    )
    for field in fields:
        inner, element = schema.fields_of(field), field["type"].removeprefix("[]")
        if inner and last_part(SHARED.get(element, (schema.module,))[0]) == schema.module:
            add_struct(schema, element, inner, structs)


def declaration(schema, field):
    name, type_name = snake_case(field["name"]), field["type"].removeprefix("[]")
    out = RUST.get(type_name) or SHARED.get(type_name, (None, type_name))[1]
    out = f"Vec<{out}>" if field["type"].startswith("[]") else out
    first, last = schema.range(field)[0], schema.range(field)[-1]
    nullable = schema.range(field, "nullableVersions")
    default = str(field.get("default", "")).lower()
    if nullable:
        # A nullable struct has an additional byte, so it must be nullable in all versions.
        assert (
            type_name in RUST
            or field["type"].startswith("[]")
            or max(first, schema.versions[0]) in nullable
        ), field
        out = f"Option<{out}>"
        default = "" if default == "null" else "Some(Default::default())"
    out = f"{name}: {out}"
    if default not in ("", "0", "false"):
        out += f" = {default}"
    first = first if first > schema.versions[0] else ""
    last = f"={last}" if last < schema.versions[-1] else ""
    if first or last:
        out += f", versions {first}..{last}"
    return out + (f", tag {field['tag']}" if "tag" in field else "")


main()
