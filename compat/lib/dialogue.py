"""Runs dialogues with the console tools: text files that contain commands and the output of Apache
Kafka.

Lines that begin with "$ " are commands. The output follows: stdout indented by two spaces, stderr
after "! ", and "? N" for an exit code other than 0. Lines that begin with "#" and empty lines are
comments. `compat/run --peer --record` runs the commands against Apache Kafka and updates the
output. Every other run compares it.

A command is one of Kafka's tools, or one of these:
    produce TOPIC KEY...       writes one record for each key, in this order; the key determines
                               the partition
    consume GROUP TOPIC COUNT  reads COUNT records as a member of the group, commits, leaves, and
                               prints nothing
    join GROUP TOPIC... [NAME=VALUE...]
                               starts a member that stays in the group, and waits until the group
                               is stable
    leave                      stops the members that `join` started, and waits until their groups
                               are empty (except for static members)
    mark NAME                  stores the current time, which is between the records before it and
                               those after it
    write FILE LINE...         writes a file
    records DIRECTORY          prints the records of a partition of __consumer_offsets, with
                               tombstones, as kafka-dump-log decodes them
    begin ID TOPIC             starts a transaction that stays open
    hang PRODUCER TOPIC        starts a transaction that no coordinator knows
    sort COMMAND...            runs a tool whose output has no fixed order, and sorts it

In arguments, `{dir}` is the directory of the files, `{data}` the log directory of the broker,
`{config}` its properties file, `{controller}` the address of its controller, and `{NAME:FORMAT}` a
time that `mark` has stored. `> FILE` after a tool writes its stdout to a file, and `< FILE` uses a
file as its stdin.
"""

import difflib
import re
import shlex
import time
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from compat.lib.batches import batch
from compat.lib.harness import as_bytes, clip, eventually, expect
from compat.lib.jvm import ToolProcess, own_tools, table
from compat.lib.kafka_codec import Connection, Schemas
from compat.lib.paths import KAFKA_HOME

# Ids that differ between runs: a UUID in hexadecimal form, and the 22 characters of Kafka's base64
# form as a member id before the host column, or as a topic id.
UUID = re.compile(
    r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|(?<= )[\w-]{22}(?= +(instance-\d+ +)?/127\.0\.0\.1"
    r" )|(?<=TopicId: )[\w-]{22}"
)
# Stack traces, and log lines about stopped brokers from clients that earlier commands left open.
NOISE = re.compile(
    r"^\s+(at .*\)( ~?\[.*\])?|\.\.\. \d+ (more|common frames"
    r" omitted))$|\(org\.apache\.kafka\.clients\.NetworkClient\)$"
)
# The lines on stderr that Ottla's own implementations of the tools have to print too. They word
# their other messages differently, and may differ in whether they print a total of 0 after an
# error.
REQUIRED_STDERR = re.compile(
    r"! (Processed a total of [1-9]\d* messages|\w+ group '.*' has no active members\.|Warning: \w+"
    r" group '.*' is rebalancing\.)$"
)
# First line of a stack trace on stdout.
EXCEPTION_LINE = re.compile(r"  (Caused by: )?(java|org\.apache)\.[\w.$]+(Exception|Error)\b")
# Lists that the tools print in arbitrary order.
UNORDERED_LIST = re.compile(
    r"((?:options|scenarios|states are|types are): |consumer groups \()([^)]*)"
)
# Configs in the description of a topic, in arbitrary order.
CONFIGS = re.compile(r"(?<=\tConfigs: ).*")
# Timestamps and ids in the records of a group.
VOLATILE_GROUP_FIELD = re.compile(
    r'("(?:\w*[tT]imestamp|topicId|TopicId|memberId|metadataHash|leader)":)("[\w-]{22}"|-?\d{5,})'
)
# A record in the output of kafka-dump-log: its key, and its value unless it is a tombstone.
RECORD = re.compile(r"^\| offset: .*? key: (.*?)(?: payload: (.*))?$")
# Values that differ between runs: for each tool, pairs of a pattern and its replacement.
VOLATILE_BY_TOOL = {
    "kafka-features": [(r"Epoch: \d+", "Epoch: N")],
    "kafka-log-dirs": [(r'(?<="size":)\d+', "N")],
    "kafka-metadata-quorum": [
        (r"(?<![\w-])[\w-]{22}(?![\w-])", "UUID"),
        (r"^((?:HighWatermark|LeaderEpoch): +)\d+", r"\1N"),
        (r"(UUID\t)\d+", r"\1N"),
        (r"\d{13}", "TIME"),
        (r"\d+ ms ago", "N ms ago"),
    ],
    "kafka-transactions": [(r"\d{13}", "TIME"), (r"(TIME\s+)\d+(?=\s+\S+-\d+$)", r"\1N")],
}
WORD = re.compile(r"[\w-]+")
# The heading of the list of options in a usage message.
USAGE = re.compile(r"^Option( \(\* = required\))? +Description")
# The timestamp of a log line, and the serial number of an admin client.
VOLATILE_LOG_FIELD = re.compile(r"^\[\d{4}-[^]]*\] |(?<=clientId=adminclient-)\d+")


def run_dialogue(ctx, broker, path):
    """Runs all commands of the file and compares their output, or writes it to the file with
    --record.
    """
    dialogue = Dialogue(ctx, broker)
    expected = path.read_text().splitlines()
    actual = []
    for line in expected:
        if line.startswith("$ "):
            actual.append(line)
            actual += dialogue.execute(line.removeprefix("$ "))
        # Keep the comments, and replace the recorded output with the actual one.
        elif not line.startswith(("  ", "! ", "? ")):
            actual.append(line)

    if ctx.suite.record:
        path.write_text("".join(f"{line}\n" for line in actual))
        return

    # With $OTTLA_TOOLS, Ottla's implementations of the tools have run instead of Apache Kafka's.
    if own_tools():
        expected = [line for line in expected if is_required(line)]
        actual = [line for line in actual if is_required(line)]

    diff = difflib.unified_diff(expected, actual, "Apache Kafka", "here", lineterm="", n=4)
    text = "\n".join(line for line in diff if not line.startswith("@@"))
    expect(not text, f"the output differs from that of Apache Kafka in {path.name}:\n{clip(text)}")


def is_required(line):
    """Returns whether Ottla's tools have to print this line too. They print no stack traces."""
    if line.startswith("! "):
        return REQUIRED_STDERR.match(line) is not None
    return not EXCEPTION_LINE.match(line)


def split_redirection(words, operator):
    """Removes a final `> FILE` or `< FILE`. Returns the other words, and the file or None."""
    if len(words) > 2 and words[-2] == operator:
        return words[:-2], words[-1]
    return words, None


def normalize_line(line):
    """Returns the line without timestamps, and with its unordered lists sorted."""

    def sorted_list(match):
        introduction, items = match.groups()
        return introduction + ", ".join(sorted(WORD.findall(items)))

    def sorted_configs(match):
        return ",".join(sorted(match[0].split(",")))

    line = VOLATILE_LOG_FIELD.sub("", line.rstrip())
    line = UNORDERED_LIST.sub(sorted_list, line)
    line = CONFIGS.sub(sorted_configs, line)
    # Column widths depend on the replaced values, so reduce all padding to two spaces.
    return re.sub(" {2,}", "  ", line)


def mask_volatile(tool, lines):
    """Replaces the values in the output of this tool that differ between runs."""
    for pattern, replacement in VOLATILE_BY_TOOL.get(tool, []):
        lines = [re.sub(pattern, replacement, line) for line in lines]
    return lines


def in_stable_order(words, lines):
    """Sorts the stdout of the command `words` if its order depends on a hash table."""
    is_acls = words[0] == "kafka-acls"
    if is_acls:
        # The first entry of a list has a different indentation.
        lines = [line.strip() for line in lines]

    if "--reset-offsets" in words:
        return sorted(lines, key=messages_then_table)
    if is_acls or "--list" in words:
        return sorted(lines, key=heading_then_rows)
    return lines


def heading_then_rows(line):
    is_row = not line.startswith("GROUP ")
    return is_row, line


def messages_then_table(line):
    is_table = not line.startswith(("Error: ", "Warn: "))
    return is_table, heading_then_rows(line)


class Member(NamedTuple):
    """A console consumer that `join` has started."""

    group: str
    process: ToolProcess

    @property
    def is_static(self):
        return "group.instance.id" in self.process.command


class Moment:
    """A recorded time. It can be formatted as milliseconds, or as a date with a time zone
    (`{m:+02:00}`, `{m:Z}`) or without one (`{m:}`).
    """

    def __init__(self):
        # The pauses keep the records before and after the mark out of its millisecond.
        time.sleep(0.02)
        self.at = datetime.now(UTC)
        time.sleep(0.02)

    def __format__(self, form):
        if form == "ms":
            return str(int(self.at.timestamp() * 1000))

        hours = int(form[:3]) if form[:1] in ("+", "-") else 0
        local = self.at + timedelta(hours=hours)
        milliseconds = self.at.microsecond // 1000
        return local.strftime("%Y-%m-%dT%H:%M:%S.") + f"{milliseconds:03}{form}"


class Dialogue:
    """Runs the commands of one file. The method `do_NAME` implements the built-in command NAME."""

    def __init__(self, ctx, broker):
        self.ctx = ctx
        self.broker = broker
        self.placeholders = {
            "dir": ctx.work_dir,
            "data": broker.data_dir,
            "config": broker.properties_path,
            "controller": broker.controller,
        }
        self.members = []

    def execute(self, command):
        """Runs a command, and returns its output as lines of the file."""
        words = [word.format_map(self.placeholders) for word in shlex.split(command)]
        built_in = getattr(self, f"do_{words[0]}", None)
        if built_in:
            return built_in(*words[1:]) or []
        return self.run_tool(words)

    def run_tool(self, words):
        """Runs a tool with its redirections. Returns its normalized output as lines of the file."""
        words, output_file = split_redirection(words, ">")
        words, input_file = split_redirection(words, "<")
        tool = words[0]

        stdin = None if input_file is None else (self.ctx.work_dir / input_file).read_bytes()
        result = self.ctx.tool(*words, broker=self.broker, rc=None, input=stdin)

        lines = []
        if output_file is None:
            stdout = mask_volatile(tool, self.normalize(result.out))
            lines += [f"  {line}" for line in in_stable_order(words, stdout)]
        else:
            (self.ctx.work_dir / output_file).write_text(result.out)

        stderr = mask_volatile(tool, self.normalize(result.err))
        lines += [f"! {line}" for line in stderr]
        if result.rc:
            lines.append(f"? {result.rc}")
        return lines

    def normalize(self, text):
        """Returns the lines without values that differ between runs. Of a usage message, only the
        error remains.
        """
        replacements = {
            self.broker.bootstrap: "SERVER",
            self.broker.controller: "CONTROLLER",
            self.broker.data_dir: "DATA",
            self.ctx.work_dir: "DIR",
        }
        for value, name in replacements.items():
            text = text.replace(str(value), name)
        text = UUID.sub("UUID", text)

        lines = []
        for line in text.splitlines():
            if USAGE.match(line):
                return [*lines, "(usage)"]
            if line.strip() and not NOISE.search(line):
                lines.append(normalize_line(line))
        return lines

    def do_records(self, directory):
        files = sorted((self.broker.data_dir / directory).glob("*.log"))
        result = self.ctx.tool(
            "kafka-dump-log", "--offsets-decoder", "--files", ",".join(map(str, files))
        )
        records = [RECORD.match(line) for line in result.lines if line.startswith("| ")]
        text = "\n".join(f"{record[1]} {record[2]}" for record in records)
        text = VOLATILE_GROUP_FIELD.sub(r"\1OWN", text)
        return [f"  {line}" for line in self.normalize(text)]

    def do_sort(self, *words):
        return sorted(self.run_tool(words))

    def do_produce(self, topic, *keys):
        self.ctx.produce(
            topic,
            [f"{key}:{n}" for n, key in enumerate(keys)],
            "--reader-property",
            "parse.key=true",
            "--reader-property",
            "key.separator=:",
            broker=self.broker,
        )

    def do_consume(self, group, topic, count):
        self.ctx.consume(topic, int(count), "--group", group, broker=self.broker)

    def do_join(self, group, *words):
        settings = []
        topics = []
        for word in words:
            if "=" in word:
                settings += ["--command-property", word]
            else:
                topics.append(word)
        # The console consumer reads either one topic or all topics that match a pattern.
        source = ["--topic", *topics] if len(topics) == 1 else ["--include", "|".join(topics)]

        ids_before = self.member_ids(group)
        consumer = self.ctx.tool_start(
            "kafka-console-consumer", *source, "--group", group, *settings, broker=self.broker
        )
        self.members.append(Member(group, consumer))
        count = sum(1 for member in self.members if member.group == group)

        # A static member may rejoin without the group leaving the Stable state, so also wait for
        # the new member id.
        eventually(
            lambda: self.member_ids(group) - ids_before, f"a new member is in {group}", timeout_s=40
        )
        self.wait_for(group, "Stable", members=count)

    def member_ids(self, group):
        result = self.ctx.tool(
            "kafka-consumer-groups", "--describe", "--group", group, "--members", broker=self.broker
        )
        return {row["CONSUMER-ID"] for row in table(result.out, "GROUP")}

    def do_leave(self):
        for member in self.members:
            member.process.stop()

        # A static member stays in its group after it stops, so that group does not become empty.
        dynamic_groups = {member.group for member in self.members if not member.is_static}
        for group in dynamic_groups:
            self.wait_for(group, "Empty", members=0)
        self.members = []

    def wait_for(self, group, state, members):
        def has_state():
            result = self.ctx.tool(
                "kafka-consumer-groups",
                "--describe",
                "--group",
                group,
                "--state",
                broker=self.broker,
                rc=None,
            )
            return re.search(
                rf"^{re.escape(group)} .* {state} +{members}$", result.out, re.MULTILINE
            )

        eventually(has_state, f"{group} is {state} with {members} members", timeout_s=40)

    def do_begin(self, transactional_id, topic):
        connection = Connection(Schemas(KAFKA_HOME / "libs"), self.broker.bootstrap)
        producer = connection.call(
            "InitProducerId",
            4,
            {"TransactionalId": transactional_id, "TransactionTimeoutMs": 600_000},
        )
        expect(producer["ErrorCode"] == 0, f"no producer id: {producer}")

        added = connection.call(
            "AddPartitionsToTxn",
            3,
            {
                "V3AndBelowTransactionalId": transactional_id,
                "V3AndBelowProducerId": producer["ProducerId"],
                "V3AndBelowProducerEpoch": producer["ProducerEpoch"],
                "V3AndBelowTopics": [{"Name": topic, "Partitions": [0]}],
            },
        )
        partition = added["ResultsByTopicV3AndBelow"][0]["ResultsByPartition"][0]
        expect(partition["PartitionErrorCode"] == 0, f"not added: {added}")

        self.produce_in_transaction(
            connection, transactional_id, topic, producer["ProducerId"], producer["ProducerEpoch"]
        )

    def do_hang(self, producer_id, topic):
        # The coordinator does not know the id "x". The broker only accepts the batch with
        # transaction.partition.verification.enable=false.
        connection = Connection(Schemas(KAFKA_HOME / "libs"), self.broker.bootstrap)
        self.produce_in_transaction(connection, "x", topic, int(producer_id), epoch=0)

    def produce_in_transaction(self, connection, transactional_id, topic, producer_id, epoch):
        now_ms = int(time.time() * 1000)
        records = batch(
            [b"open"], producer_id, epoch, sequence=0, transactional=True, timestamp=now_ms
        )
        answer = connection.call(
            "Produce",
            11,
            {
                "TransactionalId": transactional_id,
                "Acks": -1,
                "TimeoutMs": 10_000,
                "TopicData": [{"Name": topic, "PartitionData": [{"Index": 0, "Records": records}]}],
            },
        )

        partition = answer["Responses"][0]["PartitionResponses"][0]
        expect(partition["ErrorCode"] == 0, f"not written: {answer}")
        connection.close()

    def do_mark(self, name):
        self.placeholders[name] = Moment()

    def do_write(self, name, *lines):
        (self.ctx.work_dir / name).write_bytes(as_bytes("".join(f"{line}\n" for line in lines)))
