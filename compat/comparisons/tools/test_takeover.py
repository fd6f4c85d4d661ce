"""Switches between the brokers: Apache Kafka is stopped, Ottla starts with the same
server.properties on the same directories, and back.

compat/lib/TakeoverData.java collects the compared data. With --peer, both brokers are Apache Kafka.
"""

import itertools
import json
import re
import shutil
import time

import pytest

from compat.lib.harness import eventually, expect, expect_eq, expect_match
from compat.lib.jvm import java_command
from compat.lib.toolchains import older_kafka

# Write metadata snapshots within seconds and checkpoint log start offsets at once: with the
# defaults, kill -9 can undo a DeleteRecords request.
SETTINGS = {
    "broker.session.timeout.ms": 2000,
    "metadata.log.max.record.bytes.between.snapshots": 12000,
    "log.initial.task.delay.ms": 300,
    "log.flush.start.offset.checkpoint.interval.ms": 300,
}
AUTHORIZER = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:ANONYMOUS",
}


class Swap:
    """A set of directories that several brokers use in turn. Values that may only increase are
    checked at every switch.
    """

    def __init__(self, ctx, broker, with_defaults=True):
        self.ctx, self.broker, self.with_defaults = ctx, broker, with_defaults
        self.facts = []
        self.heights = {}
        ctx.tools.classes["takeover-data"] = "TakeoverData"

    def data(self, command, *args):
        return self.ctx.tools.call(
            "takeover-data", [command, self.broker.bootstrap, *args], b"", 90
        )

    def write(self, command, *args):
        result = self.data(command, *args)
        expect(result.rc == 0, f"{command} on {self.broker.kind} failed", result)

    def see(self):
        result = self.data("show")
        expect(result.rc == 0, f"what {self.broker.kind} serves cannot be read", result)
        return [
            line
            for line in result.lines
            if self.with_defaults or not line.endswith(" DEFAULT_CONFIG")
        ]

    def remember(self):
        """Saves the current data for the comparison after the next start."""
        self.facts = self.see()

    def still_there(self):
        expect_eq(
            self.see(), self.facts, f"what {self.broker.kind} serves of what {self.last_kind} left"
        )

    def change(self, kind, kill=False, overrides=None):
        """Stops the running broker, and starts one of `kind` in its place."""
        self.last_kind = self.broker.kind
        if kill:
            eventually(self.starts_are_kept, "the logs' starts are in their checkpoints")
        self.broker.kill9() if kill else self.broker.stop()
        for folder in self.broker.log_dirs:
            expect_eq(
                (folder / ".kafka_cleanshutdown").exists(),
                not kill,
                f"clean-shutdown marker in {folder.name} after {self.last_kind}",
            )
        self.only_up()
        self.broker.hand_over(kind).start(overrides)
        expect(
            not [path for folder in self.broker.log_dirs for path in folder.glob("*-stray")],
            f"{kind} set partitions aside",
        )
        return self

    def starts_are_kept(self):
        """Whether the log start offsets are persisted, so that a kill cannot undo DeleteRecords."""
        result = self.ctx.tool(
            "kafka-get-offsets", "--topic", "cut", "--time", "earliest", broker=self.broker
        )
        for partition, start in re.findall(r"^cut:(\d+):(\d+)$", result.out, re.MULTILINE):
            folder = self.broker.partition_dir("cut", int(partition))
            checkpoint = (folder.parent / "log-start-offset-checkpoint").read_text()
            first = min(int(path.stem) for path in folder.glob("*.log"))
            expect(
                first == int(start)
                or re.search(rf"^cut {partition} {start}$", checkpoint, re.MULTILINE),
                f"cut-{partition} starts at {start}, in {checkpoint}",
            )
        return True

    def only_up(self):
        """Leader epochs, broker epochs, producer ids and the quorum epoch never decrease, and
        increase with every switch.
        """
        quorum = json.loads(
            (self.broker.data_dir / "__cluster_metadata-0" / "quorum-state").read_text()
        )
        self.rises("quorum epoch", quorum["leaderEpoch"])
        for folder in self.broker.log_dirs:
            for path in folder.glob("*/leader-epoch-checkpoint"):
                lines = [
                    tuple(map(int, line.split())) for line in path.read_text().splitlines()[2:]
                ]
                expect_eq(lines, sorted(set(lines)), f"epochs of {path.parent.name} grow")
                if lines and "." not in path.parent.name:
                    last = self.heights.get(path.parent.name, -1)
                    expect(
                        lines[-1][0] >= last,
                        f"leader epoch of {path.parent.name}: {lines[-1][0]} after {last}",
                    )
                    self.heights[path.parent.name] = lines[-1][0]
        files = sorted((self.broker.data_dir / "__cluster_metadata-0").glob("*.log"))
        result = self.ctx.tool(
            "kafka-dump-log", "--cluster-metadata-decoder", "--files", ",".join(map(str, files))
        )
        records = [
            json.loads(line.split("payload: ", 1)[1])
            for line in result.lines
            if line.startswith("| ") and "payload: {" in line
        ]
        for kind, field in (
            ("REGISTER_BROKER_RECORD", "brokerEpoch"),
            ("PRODUCER_IDS_RECORD", "nextProducerId"),
        ):
            data = [record["data"] for record in records if record["type"] == kind]
            # If an Apache Kafka node waits too long for the response, it registers again with the
            # same incarnation id and epoch.
            values = [*{one.get("incarnationId", one[field]): one[field] for one in data}.values()]
            expect_eq(values, sorted(set(values)), f"{field} in the metadata log grows")
            if values:
                self.rises(field, values[-1])
        offsets = [
            int(offset) for offset in re.findall(r"^baseOffset: (\d+) ", result.out, re.MULTILINE)
        ]
        expect_eq(offsets, sorted(set(offsets)), "offsets of the metadata log")

    def rises(self, what, value):
        expect(
            value > self.heights.get(what, -1),
            f"{what} after {self.broker.kind}: {value}, before {self.heights.get(what)}",
        )
        self.heights[what] = value


def seeded(ctx, security=False):
    broker = ctx.new_broker(
        {**SETTINGS, **(AUTHORIZER if security else {})}, kind="kafka", log_dirs=2, name="node"
    )
    swap = Swap(ctx, broker)
    swap.write("seed")
    if security:
        swap.write("seed-security")
    swap.remember()
    return swap


def there_and_back(ctx, kill):
    swap = seeded(ctx, security=not kill)
    other = ctx.suite.kind
    for turn in range(2):
        swap.change(other, kill)
        swap.still_there()
        swap.write("more", turn * 2)
        swap.remember()
        swap.change("kafka", kill)
        swap.still_there()
        swap.write("more", turn * 2 + 1)
        swap.remember()
    finish_transaction(swap)
    no_complaints(swap.broker)


def finish_transaction(swap):
    """Aborts the transaction that was open across all switches, by starting a new producer with the
    same transactional id.
    """

    def committed():
        return next(line for line in swap.see() if line.startswith("data open-0 read_committed "))

    expect_match(r"^data open-0 read_committed 5 records to 5 ", committed())
    swap.write("finish")
    # Five records, the aborted record, five more records, the marker, and one more record with its
    # marker.
    expect_match(r"^data open-0 read_committed 11 records to 14 ", committed())


# Harmless errors of Apache Kafka. After a kill, it starts to load the partitions it led, learns
# that its old registration has lost them, and loads them again. When it starts fast, it registers
# its controller before that has become active, and retries. The last two messages appear on a busy
# machine.
PASSING = re.compile(
    r".*(because the partition is not online or is no longer the leader"
    r"|request RequestHeader\(apiKey=CONTROLLER_REGISTRATION,.*\n.*NotControllerException"
    r"|Exceptionally slow controller event"
    r"|controller event queue overloaded)"
)


def no_complaints(broker):
    # An exception is on the line after the message.
    errors = re.findall(r"^.*\] (?:ERROR|FATAL) .*(?:\n(?!\[).*)?", broker.log_text(), re.MULTILINE)
    bad = [error for error in errors if not PASSING.match(error)]
    expect(not bad, f"{broker.log_path} complains:\n" + "\n".join(bad[:10]))


@pytest.mark.ci
@pytest.mark.timeout(900)
def test_clean_stops(ctx):
    """Kafka, Ottla, Kafka, Ottla, Kafka with clean stops."""
    there_and_back(ctx, kill=False)


@pytest.mark.ci
@pytest.mark.timeout(900)
def test_kills(ctx):
    """Kafka, Ottla, Kafka, Ottla, Kafka with kill -9."""
    there_and_back(ctx, kill=True)


def older(ctx, release, static):
    """A cluster that was formatted for an older release and whose features were not upgraded."""
    broker = ctx.new_broker(
        {
            **SETTINGS,
            "metadata.log.max.record.bytes.between.snapshots": 3000,
            "metadata.log.segment.ms": 1000,
        },
        kind="kafka",
        log_dirs=2,
        name="node",
        start=False,
    )
    broker.format_options = ["--release-version", release, *([] if static else ["--standalone"])]
    if static:
        broker.overrides.update(
            {
                "controller.quorum.voters": f"1@{broker.controller}",
                "controller.quorum.bootstrap.servers": "",
            }
        )
    broker.start()
    swap = Swap(ctx, broker)
    swap.write("seed-small")
    swap.remember()
    return swap


def features(swap):
    result = swap.ctx.tool("kafka-features", "describe", broker=swap.broker)
    return re.findall(
        r"^Feature: (\S+)\s.*FinalizedVersionLevel: (\S+)\s", result.out, re.MULTILINE
    )


def back_and_forth(swap, other):
    levels = features(swap)
    swap.change(other)
    expect_eq(features(swap), levels, "features")
    swap.still_there()
    swap.write("more", 0)
    swap.remember()
    swap.change("kafka")
    expect_eq(features(swap), levels, "features")
    swap.still_there()
    swap.write("more", 1)
    no_complaints(swap.broker)


@pytest.mark.timeout(900)
def test_previous_release(ctx):
    """Apache Kafka 4.3 and back, because Ottla does not upgrade features."""
    broker = ctx.new_broker(SETTINGS, kind="kafka", log_dirs=2, name="node", start=False)
    broker.jars = older_kafka("4.3")
    broker.write_properties()
    ctx.sh(
        *java_command("-Xmx128m", "-cp", f"{broker.jars}/*", "kafka.tools.StorageTool"),
        "format",
        "-t",
        broker.cluster_id,
        "--standalone",
        "-c",
        broker.properties_path,
    )
    # Newer releases have more configuration keys.
    swap = Swap(ctx, broker.start(), with_defaults=False)
    swap.write("seed")
    swap.remember()
    assert ("metadata.version", "4.3-IV0") in features(swap), "the metadata version of 4.3"
    back_and_forth(swap, ctx.suite.kind)
    finish_transaction(swap)


def test_static_voters(ctx):
    """Static voters, formatted for 3.9."""
    back_and_forth(older(ctx, "3.9", static=True), ctx.suite.kind)


def test_log_after_snapshot(ctx):
    """Formatted for 4.0, the metadata log starts at a snapshot."""
    swap = older(ctx, "4.0", static=False)
    folder = swap.broker.data_dir / "__cluster_metadata-0"
    time.sleep(1.5)  # The following records roll the last segment.
    swap.write("more", 9)
    swap.remember()

    def covered():
        """Returns a snapshot and the segments that it replaces."""
        snapshot = max(int(path.name[:20]) for path in folder.glob("*.checkpoint"))
        bases = sorted(int(path.stem) for path in folder.glob("*.log"))
        return [base for base, following in itertools.pairwise(bases) if following <= snapshot]

    eventually(covered, "a snapshot covers whole segments")
    swap.broker.stop()
    # Delete the old segments, as Apache Kafka's own retention does, but not within a minute.
    for base in covered():
        for path in folder.glob(f"{base:020}.*"):
            path.unlink()
    swap.broker.start()
    back_and_forth(swap, ctx.suite.kind)


def refused(ctx, stopped, spoil, *patterns):
    """Modifies the directories of a stopped node. The next start must fail with these messages."""
    twin = ctx.twin(stopped)
    spoil(twin)
    twin.write_properties()
    twin.launch()
    eventually(lambda: not twin.running(), "the broker gives up", timeout_s=30)
    expect(twin.process.returncode != 0, "the exit code")
    for pattern in patterns:
        expect_match(pattern, twin.log_text())


@pytest.fixture(scope="module")
def stopped(module_ctx):
    """A stopped node with four partitions. All records have the same key, so three partitions are
    empty.
    """
    broker = module_ctx.new_broker(SETTINGS, log_dirs=2)
    module_ctx.tool("kafka-topics", "--create", "--topic", "here", "--partitions", 4, broker=broker)
    module_ctx.produce(
        "here", [f"key\tline {n}" for n in range(40)], "--property", "parse.key=true", broker=broker
    )
    broker.stop()
    return broker


def log_bytes(partition_dir):
    return sum(path.stat().st_size for path in partition_dir.glob("*.log"))


def partitions_by_size(broker):
    return sorted(
        (path for folder in broker.log_dirs for path in folder.glob("here-*")), key=log_bytes
    )


def rewrite(path, old, new):
    text = path.read_text()
    expect(re.search(old, text, re.MULTILINE), f"no {old} in {path}")
    path.write_text(re.sub(old, new, text, flags=re.MULTILINE))


def test_foreign_meta(ctx, stopped):
    """Directories of another node or cluster are rejected."""
    refused(
        ctx,
        stopped,
        lambda twin: [
            rewrite(folder / "meta.properties", "^node.id=1$", "node.id=7")
            for folder in twin.log_dirs
        ],
        r"node\.?\s?id.*\b7\b",
    )
    refused(
        ctx,
        stopped,
        lambda twin: rewrite(
            twin.log_dirs[1] / "meta.properties",
            "^cluster.id=.*$",
            "cluster.id=4L6g3nShT-eMCtK--X86sw",
        ),
        r"4L6g3nShT-eMCtK--X86sw",
    )
    refused(ctx, stopped, lambda twin: (twin.log_dirs[1] / "meta.properties").unlink(), r"data-1")
    refused(
        ctx,
        stopped,
        lambda twin: [
            rewrite(folder / "meta.properties", "^version=1$", "version=9")
            for folder in twin.log_dirs
        ],
        r"(?i)meta\.properties.*version|version.*meta\.properties",
    )


def test_foreign_directory(ctx, stopped):
    """A foreign directory among the partitions is rejected."""
    refused(
        ctx,
        stopped,
        lambda twin: (twin.log_dirs[1] / "backup").mkdir(),
        r"backup'? is not in the form of topic-partition",
    )
    refused(
        ctx,
        stopped,
        lambda twin: (twin.log_dirs[1] / "__cluster_metadata-0").mkdir(),
        r"__cluster_metadata-0",
    )

    def twice(twin):
        first = next(twin.log_dirs[0].glob("here-*"))
        shutil.copytree(first, twin.log_dirs[1] / first.name)

    refused(ctx, stopped, twice, r"here-\d")


@pytest.mark.ottla
def test_lost_topic_id(ctx, stopped):
    """The only replica is not replaced if it has records but no topic id."""
    refused(
        ctx,
        stopped,
        lambda twin: (partitions_by_size(twin)[-1] / "partition.metadata").unlink(),
        r"here-\d/partition.metadata is damaged",
    )


def test_strays(ctx, stopped):
    """Stray partitions are renamed."""
    twin = ctx.twin(stopped)
    nameless, *_, wrong = partitions_by_size(twin)
    other = twin.log_dirs[0] / "other-0"
    shutil.copytree(wrong, other)
    rewrite(other / "partition.metadata", "^topic_id: .*$", "topic_id: 4L6g3nShT-eMCtK--X86sw")
    # The topic has the same name but another id: the new log is empty, and the old data is set
    # aside.
    rewrite(wrong / "partition.metadata", "^topic_id: .*$", "topic_id: 4L6g3nShT-eMCtK--X86sw")
    before = log_bytes(wrong)
    # A crash during the creation of a partition leaves an empty log without a topic id.
    (nameless / "partition.metadata").unlink()
    twin.start()
    for path in (other, wrong, nameless):
        (aside,) = path.parent.glob(f"{path.name}.*-stray")
        expect_match(rf"(?i){path.name}", twin.log_text())
        if path is wrong:
            assert log_bytes(aside) == before, "bytes set aside"
    assert not other.exists(), "other-0 is not served"
    seen = dict(
        re.findall(
            r"^here:(\d):(\d+)$",
            ctx.tool("kafka-get-offsets", "--topic", "here", broker=twin).out,
            re.MULTILINE,
        )
    )
    for path in (wrong, nameless):
        assert seen[path.name[-1]] == "0", f"the end of {path.name}"
    twin.restart()
    assert len([path for folder in twin.log_dirs for path in folder.glob("*-stray")]) == 3, (
        "set aside, once"
    )
