"""Takes over a broker that Apache Kafka 4.3.1 has tiered with Aiven's plugin 1.1.1
(tests/golden/README.md).
"""

import re
import subprocess
import tarfile
import zlib
from contextlib import closing
from hashlib import sha256

import pytest

from compat.lib import text_batches
from compat.lib.cluster.requests import ottla
from compat.lib.harness import eventually, expect_eq, expect_in
from compat.lib.kafka_codec import Connection, Schemas
from compat.lib.paths import KAFKA_HOME, ROOT
from compat.system.tiered.stores import python
from compat.system.tiered.tiered import (
    EARLIEST,
    EARLIEST_LOCAL,
    LATEST,
    LATEST_TIERED,
    MAX_TIMESTAMP,
    METADATA_TOPIC,
    PENDING_UPLOAD,
    list_offset,
)

pytestmark = pytest.mark.ottla
SPECIAL = {
    "earliest": EARLIEST,
    "earliestLocal": EARLIEST_LOCAL,
    "latestTiered": LATEST_TIERED,
    "earliestPendingUpload": PENDING_UPLOAD,
    "latest": LATEST,
    "maxTimestamp": MAX_TIMESTAMP,
}
ABORTED = range(125, 145)


class Specimen:
    """The broker on the files of the specimen. Only the paths and the ports of its
    server.properties are replaced.
    """

    def __init__(self, ctx, *replacements):
        self.ctx, self.home, self.broker = (
            ctx,
            ctx.work_dir / "specimen",
            ctx.new_broker(start=False),
        )
        for archive in (ROOT / "tests/golden/tiered-specimen.tar.gz", self.home / "data.tar.gz"):
            with tarfile.open(archive) as files:
                files.extractall(self.home)
        text = (self.home / "server.properties").read_text()
        # The records have the default retention of a week.
        text += "\nlog.retention.ms=-1\n"
        for old, new in [
            ("GOLDEN", self.home),
            ("29792", self.broker.port),
            ("29793", self.broker.controller_port),
            *replacements,
        ]:
            text = text.replace(old, str(new))
        self.broker.properties_path.write_text(text)
        self.broker.log_dirs = [self.home / "data"]

    def call(self, api, version, **fields):
        with closing(Connection(Schemas(KAFKA_HOME / "libs"), self.broker.bootstrap)) as connection:
            return connection.call(api, version, fields)

    def wait_until_remote(self):
        eventually(
            lambda: (
                list_offset(self, "golden", EARLIEST_LOCAL)["Offset"]
                == list_offset(self, "golden", LATEST)["Offset"]
            ),
            "all records are copied",
            40,
        )

    def consume(self, count, isolation, topic="golden"):
        """Returns the lines of records.txt that Apache Kafka's console consumer reads, without the
        leader epochs.
        """
        options = [
            part
            for field in ("timestamp", "offset", "key")
            for part in ("--formatter-property", f"print.{field}=true")
        ]
        lines = self.ctx.consume(
            topic, count, "--isolation-level", isolation, *options, broker=self.broker
        )
        fields = (
            re.fullmatch(r"CreateTime:(\d+)\tOffset:(\d+)\t(.*?)\t(.*)", line).groups()
            for line in lines
        )
        return [
            f"{offset} {timestamp} {key} {zlib.crc32(value.encode()):08x}"
            for timestamp, offset, key, value in fields
        ]

    def run(self, reader, *arguments, text=None):
        done = subprocess.run(
            [python(), self.home / "check" / reader, *arguments],
            input=text,
            capture_output=True,
            text=True,
            check=False,
        )
        expect_eq(done.returncode, 0, done.stderr)
        return done.stdout


@pytest.mark.ci
def test_served(ctx):
    """Every record and every offset equals what Apache Kafka has served, and the remaining segments
    are copied.
    """
    specimen = Specimen(ctx)
    specimen.broker.start_as_configured()
    records = [
        re.sub(r" \d+", "", line, count=1)
        for line in (specimen.home / "records.txt").read_text().splitlines()
    ]
    expect_eq(specimen.consume(len(records), "read_uncommitted"), records)
    specimen.wait_until_remote()
    committed = [line for line in records if int(line.split()[0]) not in ABORTED]
    expect_eq(specimen.consume(len(committed), "read_committed"), committed)
    for line in (specimen.home / "list-offsets-after-restart.txt").read_text().splitlines():
        name, offset, timestamp, epoch = re.fullmatch(
            r"(\w+) offset=(\S+) ts=(\S+) epoch=Optional(?:\[(\d+)\]|.empty)", line
        ).groups()
        found = list_offset(specimen, "golden", SPECIAL.get(name) or int(name[2:]))
        expect_eq((found["Offset"], found["Timestamp"]), (int(offset), int(timestamp)), name)
        # The epoch after the restart depends on the controller.
        if epoch != "12":
            expect_eq(found["LeaderEpoch"], int(epoch or -1), name)
    specimen.broker.stop()
    expect_in("golden 0 0\n", (specimen.home / "data/log-start-offset-checkpoint").read_text())
    expect_in(
        "\n0 0\n2 30\n", (specimen.home / "data/golden-0/leader-epoch-checkpoint").read_text()
    )


@pytest.mark.parametrize("compression", ["true", "false"])
@pytest.mark.parametrize("encryption", ["true", "false"])
def test_extended(ctx, compression, encryption):
    """The independent readers decode the objects and the metadata records that Ottla adds."""
    specimen = Specimen(
        ctx,
        ("compression.enabled=true", f"compression.enabled={compression}"),
        ("encryption.enabled=true", f"encryption.enabled={encryption}"),
        (
            "chunk.size=4096",
            "chunk.size=500\nrsm.config.custom.metadata.fields.include=REMOTE_SIZE,OBJECT_PREFIX",
        ),
    )
    local = {
        int(path.stem): path.read_bytes()
        for path in (specimen.home / "data/golden-0").glob("*.log")
    }
    specimen.broker.start_as_configured()
    specimen.wait_until_remote()
    specimen.consume(235, "read_uncommitted")
    specimen.broker.stop()
    for base, data in local.items():
        (manifest,) = (specimen.home / "remote").rglob(f"{base:020}-*.rsm-manifest")
        expect_in(
            f"sha256 {sha256(data).hexdigest()[:16]}",
            specimen.run(
                "read_objects.py", manifest.with_suffix(""), specimen.home / "keys/rsa-private.pem"
            ),
        )
    values = [
        (path.parent.name.rpartition("-")[2], record)
        for path in sorted((specimen.home / "data").glob(f"{METADATA_TOPIC}-*/*.log"))
        for record in text_batches.visible(text_batches.decode(path.read_bytes()), [])
    ]
    decoded = specimen.run(
        "read_metadata.py",
        "5",
        text="".join(
            f"{index} {record.offset} 0 key=null headers=0 {record.value.hex()}\n"
            for index, record in values
        ),
    )
    expect_eq(decoded.count("partition ok"), len(values))
    # The upload that Apache Kafka had started is deleted.
    expect_eq(
        [decoded.count(state) for state in ("COPY_STARTED", "COPY_FINISHED", "DELETE_FINISHED")],
        [10, 9, 1],
    )


@pytest.mark.ci
@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("system.enable=true", "system.enable=false", "tiered storage is not configured: golden"),
        (
            "topic.num.partitions=5",
            "topic.num.partitions=4",
            "has 5 partitions, but the configured number is 4",
        ),
        ("key.prefix=tier/", "key.prefix=/tier/", "rsm.config.key.prefix"),
        (
            "keys/rsa-private.pem",
            "keys/rsa-public.pem",
            "private.key.file: is not an RSA PRIVATE KEY",
        ),
    ],
)
def test_refused(ctx, old, new, message):
    """Settings that would hide the remote records prevent the start."""
    broker = Specimen(ctx, (old, new)).broker.launch()
    expect_eq(broker.process.wait(60), 1)
    expect_in(message, broker.log_text())


def test_restored(ctx):
    """The encrypted segments of the plugin are restored as another topic, which the independent
    reader decodes.
    """
    specimen = Specimen(ctx)
    specimen.broker.start_as_configured()
    specimen.wait_until_remote()
    options = ("-s", specimen.broker.properties_path, "-b", specimen.broker.bootstrap)
    for command in (("check",), ("restore", "golden", "--as", "restored")):
        code, output = ottla("tier", *command, *options)
        expect_eq(code, 0, output)
    expect_eq(
        specimen.consume(215, "read_committed", "restored"), specimen.consume(215, "read_committed")
    )
    manifests = list((specimen.home / "remote").glob("tier/restored-*/0/*.rsm-manifest"))
    expect_eq(len(manifests), 9)
    for manifest in manifests:
        specimen.run(
            "read_objects.py", manifest.with_suffix(""), specimen.home / "keys/rsa-private.pem"
        )


@pytest.mark.ci
def test_wrong_prefix(ctx):
    """With a prefix under which the segments are missing, the broker neither copies nor deletes
    anything.
    """
    specimen = Specimen(ctx, ("key.prefix=tier/", "key.prefix=other/"))
    specimen.broker.start_as_configured()
    eventually(
        lambda: "Check the bucket and the key prefix" in specimen.broker.log_text(),
        "the broker names the cause",
    )
    expect_eq([path.name for path in (specimen.home / "remote").iterdir()], ["tier"])
    expect_eq(
        [
            list_offset(specimen, "golden", timestamp)["Offset"]
            for timestamp in (EARLIEST, EARLIEST_LOCAL)
        ],
        [0, 220],
    )
