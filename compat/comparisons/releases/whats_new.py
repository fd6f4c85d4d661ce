"""Prints what a release of Apache Kafka changes in comparison with the reference release, which
Ottla implements: APIs, fields, records, error codes, configuration keys and features. Changes of
behaviour are not visible here; `compat/run` finds those.

Needs Maven and a JDK. The jars are stored in compat/target/releases/.
"""

import argparse
import re
import subprocess
import sys
import zipfile
from pathlib import Path

from compat.comparisons.releases import describe_configs
from compat.lib.kafka_codec import parse_schema
from compat.lib.paths import LIB, ROOT, TARGET

TESTDATA = ROOT / "src/core/config/testdata"
POM = """<project><modelVersion>4.0.0</modelVersion><groupId>ottla.compat</groupId>\
<artifactId>release</artifactId><version>1</version>
<dependencies><dependency><groupId>org.apache.kafka</groupId>\
<artifactId>kafka_2.13</artifactId><version>{}</version></dependency></dependencies>
</project>
"""
SECTIONS = (
    "APIs",
    "Fields of requests and responses",
    "Error codes",
    "Features",
    "Records",
    "Configuration",
)
APIS, FIELDS, ERRORS, FEATURES, RECORDS, CONFIGURATION = SECTIONS
# Sections of the rows of Definitions.java, and the names of their columns. All other rows define
# configuration keys.
ROWS = {
    "error": (ERRORS, ("name", "retry", "message")),
    "metadata.version": (FEATURES, ("name", "state", "metadata")),
    "feature": (FEATURES, ("state", "default from", "requires")),
    "topic-synonym": (CONFIGURATION, ("broker key",)),
    "group-synonym": (CONFIGURATION, ("broker key",)),
}
KEY_ROW = (CONFIGURATION, ("type", "default", "valid", "importance", "internal", "update mode"))


def reference():
    """Returns the version of the release that Ottla implements."""
    return re.search(
        r"<kafka.version>(.+)</kafka.version>", (LIB / "kafka-home.pom.xml").read_text()
    )[1]


def run(what, *command):
    try:
        done = subprocess.run([*map(str, command)], capture_output=True, text=True, check=False)
    except FileNotFoundError:
        sys.exit(f"failed to {what}: {command[0]} is not installed")
    if done.returncode != 0:
        sys.exit(f"failed to {what}:\n{(done.stdout + done.stderr)[-3000:]}")
    return done.stdout


def fetch(version):
    """Returns the directory with the jars of a broker of this release, and downloads them if it
    does not exist.
    """
    home = TARGET / "releases" / version
    if not (home / "libs").exists():
        home.mkdir(parents=True, exist_ok=True)
        (home / "pom.xml").write_text(POM.format(version))
        run(
            f"download Apache Kafka {version}",
            "mvn",
            "-q",
            "-B",
            "-f",
            home / "pom.xml",
            "dependency:copy-dependencies",
            f"-DoutputDirectory={home}/libs.part",
            "-DincludeScope=runtime",
        )
        (home / "libs.part").rename(home / "libs")
    return home / "libs"


class Release:
    """The definitions of a release. `items` maps (section, name) to the attributes of an API,
    field, key and so on.
    """

    def __init__(self, version):
        self.version = version
        self.libs = fetch(version)
        self.items = {}

        # Definitions.java prints everything that has no JSON schema, as "kind|name|value|...".
        self.rows = run(
            f"list the definitions of Apache Kafka {version}",
            *describe_configs.JAVA,
            f"{self.libs}/*",
            Path(__file__).with_name("Definitions.java"),
        ).splitlines()
        for row in self.rows:
            self._add_row(row)
        self._add_schemas()

    def _add_row(self, row):
        kind, name, *values = row.split("|")
        section, columns = ROWS.get(kind, KEY_ROW)
        # A column that does not apply has the value "-".
        self.items[section, f"{kind} {name}"] = {
            column: value for column, value in zip(columns, values, strict=True) if value != "-"
        }

    def _add_schemas(self):
        for jar in sorted(self.libs.glob("kafka*.jar")):
            with zipfile.ZipFile(jar) as archive:
                for name in archive.namelist():
                    if re.fullmatch(r"(common/)?(message|metadata)/\w+\.json", name):
                        self._add_schema(parse_schema(archive.read(name).decode()))

    def _add_schema(self, schema):
        is_api = schema["type"] in ("request", "response", "header")
        message_section = APIS if is_api else RECORDS
        field_section = FIELDS if is_api else RECORDS
        name = schema["name"]

        self.items[message_section, name] = _attributes(schema)
        self._add_fields(field_section, name, schema.get("fields", []))
        for struct in schema.get("commonStructs", []):
            self._add_fields(field_section, f"{name}.{struct['name']}", struct.get("fields", []))

    def _add_fields(self, section, path, fields):
        for field in fields:
            self.items[section, f"{path}.{field['name']}"] = _attributes(field)
            self._add_fields(section, f"{path}.{field['name']}", field.get("fields", []))

    def write_testdata(self):
        head = [
            (
                f"# Every configuration key of Apache Kafka {self.version}, written by"
                f" `compat/whats-new {self.version} --write`:"
            ),
            (
                "# scope|name|type|default (~ is null)|valid values (- is"
                " any)|importance|internal|update mode"
            ),
        ]
        keys = [row for row in self.rows if _section_of(row) == CONFIGURATION]
        described = describe_configs.record(self.libs, TESTDATA / "kafka-describe.properties")
        for name, lines in (("kafka-configs.txt", head + keys), ("kafka-describe.txt", described)):
            (TESTDATA / name).write_text("".join(f"{line}\n" for line in lines))
            print(f"Wrote {(TESTDATA / name).relative_to(ROOT)}")


def _section_of(row):
    kind = row.split("|")[0]
    section, _columns = ROWS.get(kind, KEY_ROW)
    return section


def _attributes(definition):
    """Returns the attributes of a schema or field, without its documentation and its inner
    fields.
    """
    omitted = ("name", "about", "fields", "commonStructs", "entityType")
    return {key: _as_text(value) for key, value in definition.items() if key not in omitted}


def _as_text(value):
    if isinstance(value, str):
        return value
    if isinstance(value, list):
        return ",".join(value)
    return str(value).lower()


def changes(old, new, section):
    """Yields one line for each item that was added (+), changed (~) or removed (-)."""
    all_items = {**new.items, **old.items}
    names = [name for item_section, name in all_items if item_section == section]

    # The sort is stable, so the fields of a message stay in the order of its schema.
    for name in sorted(names, key=_first_word):
        before = old.items.get((section, name))
        after = new.items.get((section, name))
        if before is None:
            attributes = ", ".join(f"{key}={value}" for key, value in after.items())
            yield f"+ {name}: {attributes or '(none)'}"
        elif after is None:
            yield f"- {name}"
        elif before != after:
            yield f"~ {name}: {', '.join(_changed_attributes(before, after))}"


def _first_word(name):
    """Returns the message of a name like "FetchRequest.Topics", or the kind of "error 3"."""
    return re.split("[. ]", name)[0]


def _changed_attributes(before, after):
    for key in {**before, **after}:
        if before.get(key) != after.get(key):
            yield f"{key} {before.get(key, '(none)')} -> {after.get(key, '(none)')}"


def version(text):
    """Validates a version on the command line."""
    if not re.fullmatch(r"\d+\.\d+\.\d+[\w.-]*", text):
        raise argparse.ArgumentTypeError(f"expected a version such as {reference()}")
    return text


def main():
    parser = argparse.ArgumentParser(
        prog="compat/whats-new",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("version", type=version, help="release on Maven Central")
    parser.add_argument(
        "--since",
        type=version,
        default=reference(),
        help="release to compare with (default: %(default)s)",
    )
    parser.add_argument(
        "--write",
        action="store_true",
        help="also rewrite src/core/config/testdata for this release; starts a broker",
    )
    arguments = parser.parse_args()

    new = Release(arguments.version)
    old = new if arguments.since == arguments.version else Release(arguments.since)
    print(f"Apache Kafka {old.version} -> {new.version}: + added, ~ changed, - removed")
    for section in SECTIONS:
        print(f"\n{section}")
        lines = list(changes(old, new, section))
        for line in lines or ["no changes"]:
            print(f"  {line}")

    if arguments.write:
        new.write_testdata()


if __name__ == "__main__":
    main()
