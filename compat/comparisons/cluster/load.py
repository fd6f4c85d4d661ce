"""Runs the Java clients of `java/Load.java`, which check every response while nodes fail or are
replaced.
"""

import re
import subprocess

from compat.lib.beside import PATIENCE, Beside
from compat.lib.build import java_classes
from compat.lib.harness import ToolTimeout, eventually, expect
from compat.lib.jvm import java_command
from compat.lib.paths import COMPARISONS

# The clients have started when none of them has a longer gap than this.
STEADY_PAUSE_MS = 1500
# Configs of a topic that is compacted all the time.
KEPT = {
    "cleanup.policy": "compact",
    "segment.ms": 2000,
    "min.cleanable.dirty.ratio": 0.01,
    "max.compaction.lag.ms": 2000,
}


class Load(Beside):
    """The process of the clients. `settings` apply to all of them, and `prefix` is a command that
    runs the JVM, for example in another network namespace.
    """

    def __init__(self, directory, addresses, topics, protocol="consumer", settings=None, prefix=()):
        self.out_path = directory / "load.out"
        command = java_command(
            "-Xmx256m",
            *(f"-Dclient.{key}={value}" for key, value in (settings or {}).items()),
            "-cp",
            java_classes("rolling", COMPARISONS / "cluster" / "java"),
            "Load",
            ",".join(addresses),
            *topics,
            protocol,
        )
        self.process = subprocess.Popen(
            [*prefix, *command],
            stdin=subprocess.PIPE,
            stdout=open(self.out_path, "wb"),  # noqa: SIM115
            stderr=open(directory / "load.err", "wb"),  # noqa: SIM115
        )
        self.steps = 0
        self.recreated = 0

    def output_matches(self, pattern):
        return re.findall(pattern, self.out_path.read_text(), re.MULTILINE)

    def faults(self):
        """Returns the errors of the clients, followed by the reasons for aborted transactions,
        which may explain them.
        """
        faults = self.output_matches("^fault .*$")[:20]
        return (
            "\n".join(faults + self.output_matches("^aborted because .*$")[-20:]) if faults else ""
        )

    def step(self, name, kinds):
        """Ends a step and reports the longest interruption of each kind of client. `kinds` are the
        kinds of the brokers during the step.
        """
        pauses = self.pauses_ms()
        print(
            f"{name}: " + ", ".join(f"{client} {ms} ms" for client, ms in sorted(pauses.items())),
            flush=True,
        )
        expect(not self.faults(), f"{name}: {self.faults()}")
        recreated = self.output_matches("^recreated producer .*$")[self.recreated :]
        self.recreated += len(recreated)
        expect("kafka" in kinds or not recreated, f"{name}: {recreated}")

    def wait_until_steady(self):
        eventually(
            lambda: max(self.pauses_ms().values()) < STEADY_PAUSE_MS,
            "all clients make progress",
            timeout_s=60,
            interval_s=2,
        )

    def pauses_ms(self):
        """Returns the longest interruption since the last call, by kind of client."""
        self._send_line("step")
        self.steps += 1
        eventually(
            lambda: len(self.output_matches("^step.*\n")) == self.steps,
            "the clients report the step",
        )
        return {
            client: int(ms)
            for client, ms in re.findall(r"(\w+)=(\d+)", self.output_matches("^step.*$")[-1])
        }

    def end(self):
        self._send_line("end")
        try:
            self.process.wait(PATIENCE * 60)
        except subprocess.TimeoutExpired:
            raise ToolTimeout(
                f"the clients do not stop\n{self.out_path.read_text()[-3000:]}"
            ) from None
        expect(
            self.process.returncode == 0 and not self.faults(),
            self.faults() or self.out_path.read_text()[-3000:],
        )
        print(f"{self.output_matches('^ended .*$')[0]}", flush=True)

    def _send_line(self, line):
        self.process.stdin.write(f"{line}\n".encode())
        self.process.stdin.flush()
