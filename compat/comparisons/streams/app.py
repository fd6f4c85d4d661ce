"""The process of the Streams application, and its input and output topics."""

import re
import subprocess
import time
from collections import Counter, defaultdict

from compat.lib.beside import PATIENCE, Beside
from compat.lib.build import java_classes, maven_jars
from compat.lib.harness import CheckFailed, eventually, expect, expect_eq
from compat.lib.jvm import clip, java_command
from compat.lib.paths import COMPARISONS

PARTITIONS = 4
STEP_MS = 10
# Partitions, cleanup policy and other configs of the most common internal topics.
REPARTITION = f"{PARTITIONS} delete retention.ms=-1 segment.bytes=52428800"
CHANGELOG = f"{PARTITIONS} compact"
# Short enough to detect a killed instance soon. A session that expires on a busy machine makes the
# application repeat records.
SESSION_MS = 15_000
CONFIG = {
    "num.stream.threads": 2,
    "commit.interval.ms": 200,
    "poll.ms": 50,
    "session.timeout.ms": SESSION_MS,
    "heartbeat.interval.ms": 300,
    "repartition.purge.interval.ms": 500,
}


STREAMS = COMPARISONS / "streams"
# The most wrong results that a failure shows.
SHOWN_MAX = 20
# One entry in the configs that kafka-topics prints. A value may contain commas.
CONFIG_ENTRY = re.compile(r"([a-z.]+)=(\S+?)(?=,[a-z.]+=|$)")


def current():
    """Returns the class path of the application with the Streams version of the tools."""
    return java_classes("streams-app", STREAMS / "java")


def older():
    """Returns the same application with an older Streams version, because applications are often
    older than their broker.
    """
    return java_classes(
        "streams-app-3.5", STREAMS / "java", maven_jars("kafka-3.5", STREAMS / "kafka-3.5.pom.xml")
    )


class App(Beside):
    """An instance of the application. Instances with the same prefix belong together. Each has a
    state directory that survives its process.
    """

    def __init__(self, ctx, broker, prefix, instance="a", class_path=current, **config):
        self.state_dir = ctx.work_dir / f"state-{instance}"
        self.state_dir.mkdir(exist_ok=True)
        self.log = ctx.work_dir / f"app-{instance}-{len(ctx.processes)}.log"
        settings = [f"{key}={value}" for key, value in {**CONFIG, **config}.items()]
        # RocksDB unpacks its native library into java.io.tmpdir, and a killed JVM does not delete
        # it.
        command = java_command(
            "-Xmx256m", f"-Djava.io.tmpdir={ctx.tools.temporary}", "-cp", class_path(), "StreamsApp"
        )
        with open(self.log, "wb") as log:
            self.process = subprocess.Popen(
                [*command, broker.bootstrap, prefix, prefix, self.state_dir, *settings],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
            )
        ctx.processes.append(self)

    def told(self, word):
        """Returns the application's reports of one kind. A report is a line of its output that
        starts with `word`, such as "records 12", and the result has the rest of each line.
        """
        return re.findall(rf"^{word} (.+)$", self.log.read_text(errors="replace"), re.MULTILINE)

    def records(self):
        """Returns the number of records, as last reported."""
        reports = self.told("records")
        return int(reports[-1]) if reports else 0

    def tasks(self):
        """Active and standby tasks, as last reported."""
        reports = self.told("tasks")
        if not reports:
            return 0, 0
        active, standby = reports[-1].split()
        return int(active), int(standby)

    def restored(self):
        """Returns the number of records that each store has restored from its changelog."""
        total = Counter()
        for store, count in map(str.split, self.told("restored")):
            total[store] += int(count)
        return total

    def reaches(self, what, condition, timeout_s=60):
        """Waits for the condition. Fails if the application ends."""
        try:
            eventually(
                lambda: self.process.poll() is not None or condition(self),
                what,
                timeout_s,
                interval_s=0.05,
            )
        except CheckFailed as failed:
            raise CheckFailed(f"{failed}\n{self}") from None
        expect(
            self.process.poll() is None,
            f"the application ended with {self.process.returncode}\n{self}",
        )

    def leave(self):
        """Stops the application cleanly. Fails if it has logged errors."""
        self.stop()
        expect(
            "\nclosed\n" in self.log.read_text(errors="replace"),
            f"the application did not close\n{self}",
        )
        expect_eq(self.told("failed"), [], "failures")

    def __str__(self):
        return f"--- {self.log}\n{clip(self.log.read_text(errors='replace'))}"


class Topics:
    """The topics of an application with their own prefix, and the expected results.

    `sources` names the input topics. `counts` and `joins` name the output topics of aggregations
    and of joins. The attributes with these two names hold the expected value of each key by topic,
    which a check fills in as it writes the input.
    """

    def __init__(self, ctx, broker, sources, counts, joins):
        self.ctx = ctx
        self.broker = broker
        self.prefix = ctx.unique("streams")
        self.sources = sources
        # The timestamp of time step 0: an hour ago, rounded down to a multiple of 10 s.
        hour_ago_s = int(time.time() - 3600)
        self.first_ms = (hour_ago_s - hour_ago_s % 10) * 1000
        self.counts = {name: Counter() for name in counts}
        self.joins = {name: {} for name in joins}
        self.create(*sources, *counts, *joins)

    def topic(self, name):
        return f"{self.prefix}-{name}"

    def call(self, command, *args, input=b"", timeout_s=120):
        """Runs a command of TopicData.java, which must succeed."""
        result = self.ctx.tools.call(
            "topic-data", [command, self.broker.bootstrap, *args], input, timeout_s
        )
        expect(result.rc == 0, f"{command} failed", result)
        return result

    def create(self, *names):
        self.call("create", *(f"{self.topic(name)}:{PARTITIONS}" for name in names))

    def put(self, rows):
        """Writes rows of (topic, partition or None, time step, key, value). Without a partition,
        the key determines it.
        """
        lines = []
        for name, partition_number, step, key, value in rows:
            partition = "" if partition_number is None else partition_number % PARTITIONS
            timestamp_ms = self.first_ms + step * STEP_MS
            lines.append(f"{self.topic(name)}\t{partition}\t{timestamp_ms}\t{key}\t{value}\n")
        self.call("send", input="".join(lines).encode())

    def settled(self, timeout_s=120):
        """Waits until the application has processed and committed all records, including its
        internal topics.
        """
        self.call(
            "settled",
            self.prefix,
            str(PATIENCE * timeout_s),
            *map(self.topic, self.sources),
            timeout_s=timeout_s + 30,
        )

    def results(self, name):
        """Returns the values of each key in order."""
        values = defaultdict(list)
        for key, value in self.ctx.read(self.topic(name), self.broker):
            values[key].append(value)
        return values

    def internal(self):
        """Partitions, cleanup policy and other configs of each internal topic of the
        application.
        """
        text = self.ctx.tool("kafka-topics", "--describe", broker=self.broker).out
        heading = rf"^Topic: {self.prefix}-(\S+)\s.*PartitionCount: (\d+)\s.*Configs: (\S*)$"

        summaries = {}
        for name, partitions, configs in re.findall(heading, text, re.MULTILINE):
            if name.endswith(("-repartition", "-changelog", "-topic")):
                summaries[name] = _summarize(name, partitions, configs)
        return summaries

    def last(self, name):
        """Returns the last value of each key as a number, without deleted keys."""
        return {
            key: int(values[-1])
            for key, values in self.results(name).items()
            if values[-1] != "null"
        }

    def exact(self, times=1):
        """Checks that every count is exact, and that every join result occurs `times` times."""
        for name, wanted in self.counts.items():
            expect_eq(difference(self.last(name), wanted), [], f"{name} (key, got, expected)")
        for name, wanted in self.joins.items():
            repeated = {key: [value] * times for key, value in wanted.items()}
            wrong = difference(self.results(name), repeated)
            expect_eq(wrong, [], f"{name} (key, got, expected)")

    def none_lost(self):
        """At-least-once results: counts may be up to twice as high, and join results may be
        repeated.
        """
        for name, wanted in self.counts.items():
            got = self.last(name)
            wrong = [
                (key, got.get(key), count)
                for key, count in wanted.items()
                if not count <= got.get(key, 0) <= 2 * count
            ]
            expect_eq(wrong[:SHOWN_MAX], [], f"{name} (key, got, expected)")

        for name, wanted in self.joins.items():
            distinct = {key: sorted(set(values)) for key, values in self.results(name).items()}
            once = {key: [value] for key, value in wanted.items()}
            expect_eq(difference(distinct, once), [], f"{name} (key, got, expected)")


def _summarize(topic, partitions, configs):
    """Describes an internal topic in the format of REPARTITION and CHANGELOG."""
    settings = dict(CONFIG_ENTRY.findall(configs))

    # All internal topics have these two configs, so the summary omits them.
    timestamp_type = settings.pop("message.timestamp.type")
    expect_eq(timestamp_type, "CreateTime", f"timestamps of {topic}")
    del settings["min.insync.replicas"]

    policy = settings.pop("cleanup.policy")
    others = [f"{key}={value}" for key, value in sorted(settings.items())]
    return " ".join([partitions, policy, *others])


def difference(got, wanted):
    """Returns the first keys whose values differ, each with both values."""
    keys = sorted(got.keys() | wanted.keys())
    wrong_keys = [key for key in keys if got.get(key) != wanted.get(key)]
    return [(key, got.get(key), wanted.get(key)) for key in wrong_keys[:SHOWN_MAX]]
