"""Runs typical Spring and Flink applications while the broker is killed. See README.md."""

import re
import subprocess
from pathlib import Path

import pytest

from compat.comparisons.clients.steps import report
from compat.lib.beside import PATIENCE, Beside
from compat.lib.build import java_classes, maven_jars
from compat.lib.harness import CheckFailed, Result, eventually
from compat.lib.jvm import java_command

pytestmark = pytest.mark.timeout(900)

HERE = Path(__file__).resolve().parent
SHARED = {"spring": ("Check", "Steps"), "flink": ("Check", "Steps", "Kafka")}
# Flink's serializers access private fields of Java's own classes.
OPENED = [f"--add-opens=java.base/java.{package}=ALL-UNNAMED" for package in ("lang", "util")]
SPRING = (
    "topics",
    "transactions",
    "batches",
    "retry-topics",
    "dead-letters",
    "request-reply",
    "pause-and-stop",
    "close",
)


class App(Beside):
    """The process of a framework application."""

    def __init__(self, ctx, framework, main, *args, heap="-Xmx256m"):
        shared = [HERE / "java" / f"{name}.java" for name in SHARED[framework]]
        class_path = java_classes(
            f"{framework}-app",
            HERE / framework,
            maven_jars(framework, HERE / framework / "pom.xml"),
            shared,
        )
        self.command = java_command(
            heap,
            *OPENED,
            "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
            "-cp",
            class_path,
            main,
            *map(str, args),
        )
        self.log = ctx.work_dir / f"{framework}-{len(ctx.processes)}.log"
        with self.log.open("wb") as log:
            self.process = subprocess.Popen(
                self.command, stdin=subprocess.DEVNULL, stdout=log, stderr=subprocess.STDOUT
            )
        ctx.processes.append(self)

    def text(self):
        return self.log.read_text(errors="replace")

    def reaches(self, word, count):
        """Waits for an output line that contains the word and at least this number."""

        def reached():
            return self.process.poll() is not None or any(
                int(said) >= count
                for said in re.findall(rf"^{word} (\d+)$", self.text(), re.MULTILINE)
            )

        eventually(reached, f"{count} {word}", timeout_s=60, interval_s=0.02)

    def ends(self, steps, timeout_s=120):
        try:
            rc = self.process.wait(PATIENCE * timeout_s)
        except subprocess.TimeoutExpired:
            raise CheckFailed(
                f"no end after {PATIENCE * timeout_s} s\n{self.text()[-6000:]}"
            ) from None
        report(Result(" ".join(self.command), self.text(), "", rc), steps)


@pytest.mark.ci
def test_spring(ctx):
    """Spring listeners process exactly once despite kill -9 of the broker."""
    broker = ctx.new_broker()
    app = App(ctx, "spring", "SpringApp", broker.bootstrap, ctx.unique("spring"))
    killed_in_the_middle(broker, app, "orders", 500)
    app.ends(SPRING)


def test_flink(ctx):
    """The Flink sink writes exactly once despite job failures and kill -9 of the broker."""
    broker = ctx.new_broker()
    # One naming strategy uses a new transactional id after each checkpoint; the other takes ids
    # from a pool and asks the broker for open transactions.
    jobs = [
        App(
            ctx,
            "flink",
            "FlinkJob",
            broker.bootstrap,
            ctx.unique(naming),
            ctx.work_dir / naming,
            naming,
            heap="-Xmx512m",
        )
        for naming in ("INCREMENTING", "POOLING")
    ]
    killed_in_the_middle(broker, jobs[0], "copied", 3000)
    for job in jobs:
        job.ends(("job", "exactly-once"))


def killed_in_the_middle(broker, app, word, count):
    app.reaches(word, count)
    broker.kill9()
    broker.start()
