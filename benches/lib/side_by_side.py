"""Shared code of the benchmarks that compare Ottla with Apache Kafka 4.4.0: starts either broker
with production settings, runs the load, and collects the results.

The `kind` of a broker is "kafka" or "ottla", and a round measures each kind once. The driver is the
load generator benches/driver. It prints one JSON object per phase of a workload, with the duration,
the latencies and the broker's CPU time. The measured values are called figures, and a row is the
title under which a result table shows them.
"""

import json
import os
import re
import statistics
import subprocess
import sys
import time
from contextlib import contextmanager
from pathlib import Path

from compat.lib.cluster.broker import Broker
from compat.lib.paths import KAFKA_HOME, LIB, ROOT, TARGET

KINDS = ("kafka", "ottla")
DRIVER_TIMEOUT_S = 900
# The checks in compat/ lower these settings to save time. Benchmarks use the default values.
PRODUCTION_SETTINGS = {
    "broker.session.timeout.ms": "9000",
    "broker.heartbeat.interval.ms": "2000",
    "log.cleaner.dedupe.buffer.size": str(128 << 20),
}
# From the section "Java Version" of Apache Kafka's documentation.
RECOMMENDED_JVM_OPTIONS = (
    "-XX:MetaspaceSize=96m",
    "-XX:+UseG1GC",
    "-XX:MaxGCPauseMillis=20",
    "-XX:InitiatingHeapOccupancyPercent=35",
    "-XX:G1HeapRegionSize=16M",
    "-XX:MinMetaspaceFreeRatio=50",
    "-XX:MaxMetaspaceFreeRatio=80",
    "-XX:+ExplicitGCInvokesConcurrent",
)


class Unfinished(SystemExit):
    """A broker has not completed a workload."""


@contextmanager
def optional_for_kafka(kind, name):
    """Skips the rest of the block if Apache Kafka does not finish a workload, which can be too
    large for it on this machine. The same failure of Ottla ends the benchmark.
    """
    try:
        yield
    except Unfinished as reason:
        if kind != "kafka":
            raise
        print(f"{name}: Apache Kafka did not finish: {reason}", flush=True)


class BenchBroker(Broker):
    """A broker with production settings. Apache Kafka has the JDK and the JVM options that its
    documentation recommends. Both log at their default level.
    """

    # The default of Apache Kafka's start script.
    heap_mb = 1024

    # In a smoke test, which is a short run, Apache Kafka has the low-CPU JVM flags of the tests in
    # compat/. The optimizing compiler would otherwise use half of its CPU time.
    is_smoke_test = False

    def default_properties(self):
        return {**super().default_properties(), **PRODUCTION_SETTINGS}

    def launch(self):
        # The driver measures startup times from this moment.
        self.launched_s = time.monotonic()
        return super().launch()

    def first_ack(self, topic, **options):
        """Starts the process. Returns the phase that ends with its first acknowledged record."""
        self.write_properties()
        if not (self.data_dir / "meta.properties").exists():
            self.format()
        self.launch()
        return drive("first-ack", self, since=self.launched_s, topic=topic, **options)["first-ack"]

    def timed_stop(self):
        """Stops the broker, and returns the seconds that this took."""
        begun = time.monotonic()
        self.stop()
        return time.monotonic() - begun

    def rss_mb(self):
        status = Path(f"/proc/{self.pid}/status").read_text()
        return int(re.search(r"VmRSS:\s+(\d+)", status).group(1)) / 1024

    def cpu(self):
        """Returns the user and the system time of the process in seconds.

        /proc reports both only in clock ticks, so their proportion is used to divide the exact
        total of the process's CPU clock.
        """
        # The command name ends with ")" and may contain spaces. The fields after it begin with
        # number 3 of proc(5), so `utime` (14) and `stime` (15) have the indexes 11 and 12.
        fields = Path(f"/proc/{self.pid}/stat").read_text().rsplit(")", 1)[1].split()
        user = int(fields[11])
        system = int(fields[12])

        total = process_cpu_s(self.pid)
        # A process that has just started may have no ticks yet.
        user_s = total * user / max(user + system, 1)
        return user_s, total - user_s

    def _command(self):
        if self.kind == "ottla" or self.is_smoke_test:
            return super()._command()

        log4j = KAFKA_HOME / "config" / "log4j2.properties"
        return [
            "java",
            f"-Xmx{self.heap_mb}m",
            f"-Xms{self.heap_mb}m",
            *RECOMMENDED_JVM_OPTIONS,
            "-Djava.awt.headless=true",
            "-Dkafka.loglevel=INFO",
            f"-Dlog4j2.configurationFile={log4j}",
            "-cp",
            f"{KAFKA_HOME}/libs/*",
            "kafka.Kafka",
            str(self.properties_path),
        ]


def process_cpu_s(pid):
    """Returns the CPU time of all threads of another process in seconds."""
    # Python lacks clock_getcpuclockid, so compute the id as it does on Linux: the complement of the
    # pid, followed by three bits for the type of clock. Type 2 (CPUCLOCK_SCHED) is the run time
    # that the scheduler counts in nanoseconds.
    return time.clock_gettime((~pid << 3) | 2)


def build(*packages, with_kafka=True):
    """Builds Ottla and these Cargo packages in release mode, and sets OTTLA_BIN. `with_kafka` also
    installs Apache Kafka.

    If OTTLA_BIN is already set, nothing is compiled, and bench-driver must be in its directory.
    """
    if (binary := os.environ.get("OTTLA_BIN")) and not Path(binary).is_file():
        raise SystemExit(f"OTTLA_BIN: {binary} is not a file")

    if with_kafka:
        subprocess.run([LIB / "kafka-home.sh"], check=True, stdout=subprocess.DEVNULL)

    if "OTTLA_BIN" not in os.environ:
        # The packages use fat LTO.
        os.environ.setdefault("CARGO_PROFILE_RELEASE_LTO", "fat")
        packages = [option for package in ("ottla", *packages) for option in ("-p", package)]
        subprocess.run(["cargo", "build", "--release", "--bins", *packages], check=True, cwd=ROOT)
        target_dir = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
        os.environ["OTTLA_BIN"] = str(target_dir / "release" / "ottla")

    TARGET.mkdir(exist_ok=True)


def in_turn(rounds, kinds=KINDS):
    """Yields the round number and the kind of each run. Every other round has the reverse order, so
    that no kind always benefits from a warm machine.
    """
    for number in range(rounds):
        order = kinds if number % 2 == 0 else reversed(kinds)
        for kind in order:
            yield number, kind


def driver_command(command, broker=None, **options):
    """Returns a command line of benches/driver. Options have underscores for dashes; True is a
    flag.
    """
    words = [str(Path(os.environ["OTTLA_BIN"]).parent / "bench-driver"), command]
    if broker is not None:
        options = {"pid": broker.pid, "bootstrap": broker.bootstrap, **options}

    for name, value in options.items():
        words.append(f"--{name.replace('_', '-')}")
        if value is not True:
            words.append(str(value))
    return words


def drive(command, broker=None, **options):
    """Runs benches/driver; returns its phases by name."""
    words = driver_command(command, broker, **options)
    done = subprocess.run(
        words, capture_output=True, text=True, timeout=DRIVER_TIMEOUT_S, check=False
    )
    if done.returncode != 0:
        raise Unfinished(f"{' '.join(words)} failed\n{done.stdout}{done.stderr}")

    phases = [json.loads(line) for line in done.stdout.splitlines()]
    return {phase["phase"]: phase for phase in phases}


def cpu(phase):
    """Returns the measured CPU time of a phase in seconds."""
    return phase["cpu_user_s"] + phase["cpu_system_s"]


def create_topic(broker, topic, partitions, **configs):
    """Creates a topic. Underscores in the names of `configs` stand for dots."""
    arguments = ["--bootstrap-server", broker.bootstrap, "--create", "--topic", topic]
    arguments += ["--partitions", partitions]
    for key, value in configs.items():
        arguments += ["--config", f"{key.replace('_', '.')}={value}"]

    # No stdin, and a timeout of 120 s.
    result = broker.tools.call("kafka-topics", arguments, b"", 120)
    if result.rc != 0:
        raise SystemExit(f"cannot create {topic}\n{result}")


class Figures:
    """Measurements by row and broker, and their medians."""

    def __init__(self, kinds=KINDS):
        self.kinds = kinds
        # `rows[row][kind]` is a list with one dict of figures per round.
        self.rows = {}

    def add(self, row, kind, **figures):
        """Records the figures of one round, and prints them. None means not measured."""
        self.rows.setdefault(row, {}).setdefault(kind, []).append(figures)

        summary = ", ".join(
            f"{name} {value:.4g}" for name, value in figures.items() if value is not None
        )
        print(f"{row}: {kind}: {summary}", file=sys.stderr, flush=True)

    def add_all(self, earlier):
        """Adds the rows of an earlier run as additional rounds."""
        for row, by_kind in earlier.items():
            mine = self.rows.setdefault(row, {})
            for kind, runs in by_kind.items():
                mine[kind] = runs + mine.get(kind, [])

    def values(self, row, kind, name):
        return [run[name] for run in self.rows[row].get(kind, ()) if run.get(name) is not None]

    def median(self, row, kind, name):
        values = self.values(row, kind, name)
        return statistics.median(values) if values else None

    def ratios(self, row, name, over="kafka", under="ottla"):
        """Returns the figure of the kind `over` divided by that of `under`, for each round.

        Omits rounds with a divisor of zero, and the surplus rounds of a kind that has more values,
        for example after an interrupted run.
        """
        pairs = zip(self.values(row, over, name), self.values(row, under, name), strict=False)
        return [over / under for over, under in pairs if under]

    def ratio(self, row, name, over="kafka", under="ottla"):
        """Factor between the medians. None if a value is missing or too small to be measured."""
        dividend = self.median(row, over, name)
        divisor = self.median(row, under, name)
        return dividend / divisor if divisor and dividend is not None else None
