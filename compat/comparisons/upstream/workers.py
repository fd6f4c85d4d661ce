"""Runs tests in parallel JVMs (adapter/Runner.java)."""

import json
import os
import queue
import shutil
import signal
import subprocess
import tempfile
import threading
from contextlib import suppress
from itertools import groupby

from compat.comparisons.upstream.releases import HERE
from compat.lib.jvm import LOW_CPU_OPTIONS
from compat.lib.paths import TARGET

# The tests of a batch share the setup of their class. Large classes are split, so that all JVMs
# have work until the end.
BATCH_TESTS = 12
# A JVM is killed after this time without an event.
SILENCE_MAX_S = 660


class Jvm:
    """A JVM in its own network namespace, because some tests use fixed ports or bind all
    addresses.
    """

    def __init__(self, release, peer, out):
        self.release = release
        self.scratch = tempfile.mkdtemp(
            prefix="upstream-", dir=os.environ.get("TMPDIR", "/dev/shm")
        )

        # The loopback interface of a new namespace is down. `$@` is the command of the JVM.
        namespace = [
            "unshare",
            "--net",
            *(["--map-root-user"] if os.getuid() else []),
            "sh",
            "-c",
            'ip link set lo up && exec "$@"',
            "-",
        ]
        java = [
            "java",
            "-Xms512m",
            "-Xmx1g",
            *LOW_CPU_OPTIONS,
            "-Xmn192m",
            "-XX:+DisplayVMOutputToStderr",
            "-Xlog:disable",
            "-Duser.language=en",
            "-Duser.country=US",
            f"-Djava.io.tmpdir={self.scratch}",
            f"-Dlog4j2.configurationFile={HERE / 'log4j2.properties'}",
            f"-Dupstream.keys={TARGET / 'upstream-keys'}",
            "--add-exports=java.security.jgss/sun.security.krb5=ALL-UNNAMED",
            *(
                f"--add-opens=java.base/java.{package}=ALL-UNNAMED"
                for package in ("lang", "util", "time")
            ),
        ]
        runner = ["-cp", release.class_path(peer), "upstream.Runner", out / "failures"]

        with open(out / "jvm.log", "a") as log:
            self.process = subprocess.Popen(
                [*namespace, *java, *runner],
                cwd=self.scratch,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
                start_new_session=True,
            )

    def events(self, batch):
        """Runs the tests, and yields the events of Runner.java until the JVM ends."""
        with suppress(BrokenPipeError):
            print(*(test.name for test in batch), file=self.process.stdin, flush=True)
        while True:
            watchdog = threading.Timer(SILENCE_MAX_S, self.kill)
            watchdog.start()
            line = self.process.stdout.readline()
            watchdog.cancel()
            if not line:
                return
            yield json.loads(line)

    def kill(self):
        """Kills the JVM and the nodes that it has started, which are in its process group."""
        if self.process.returncode is None:
            with suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()
        shutil.rmtree(self.scratch, ignore_errors=True)


class Worker(threading.Thread):
    """Takes batches from a shared queue. Adds (name, runs) to `results` for each test, and None at
    its end.
    """

    def __init__(self, batches, results, start_jvm):
        super().__init__(daemon=True)
        self.batches = batches
        self.results = results
        self.start_jvm = start_jvm
        self.jvm = None
        self.stopped = False

    def run(self):
        try:
            with suppress(queue.Empty):
                while True:
                    batch = self.batches.get_nowait()
                    while batch and not self.stopped:
                        batch = self.run_batch(batch)
        finally:
            self.kill_jvm()
            self.results.put(None)

    def run_batch(self, batch):
        """Returns the tests that have not run, because the JVM has ended."""
        if not self.jvm or self.jvm.release is not batch[0].release:
            self.kill_jvm()
            self.jvm = self.start_jvm(batch[0].release)

        remaining = {test.name: test for test in batch}
        running = batch[0].name
        for event in self.jvm.events(batch):
            match event:
                case {"started": name}:
                    running = name
                case {"finished": name, "runs": runs}:
                    remaining.pop(name, None)
                    self.results.put((name, runs))
                case {"end": "batch"}:
                    return []
                case {"end": "jvm"}:
                    self.kill_jvm()
                    return list(remaining.values())

        # The JVM has ended without announcing it, which counts as a failure of the running test.
        remaining.pop(running, None)
        self.results.put((running, [_run_of_lost_jvm()]))
        self.kill_jvm()
        return list(remaining.values())

    def kill_jvm(self):
        jvm, self.jvm = self.jvm, None
        if jvm:
            jvm.kill()


def _run_of_lost_jvm():
    return {
        "name": "JVM",
        "status": "failed",
        "message": f"The JVM has ended, or was silent for {SILENCE_MAX_S} s: see jvm.log",
        "seconds": 0,
        "hasNodes": True,
    }


def run_tests(tests, jvm_count, peer, out):
    """Yields (name, runs) for each test. A test is reported again if the teardown of its class
    fails.
    """
    batches = queue.SimpleQueue()
    for batch in _split_into_batches(tests):
        batches.put(batch)

    results = queue.SimpleQueue()
    workers = [
        Worker(batches, results, lambda release: Jvm(release, peer, out)) for _ in range(jvm_count)
    ]
    try:
        for worker in workers:
            worker.start()

        active_workers = len(workers)
        while active_workers:
            result = results.get()
            if result is None:
                active_workers -= 1
            else:
                yield result
    finally:
        for worker in workers:
            worker.stopped = True
            worker.kill_jvm()


def _split_into_batches(tests):
    for class_name, group in groupby(tests, lambda test: test.class_name):
        of_class = list(group)
        # This class keeps its stopped clusters in a static field, so a second batch in the same JVM
        # would fail.
        if class_name.endswith(".ConnectorRestartApiIntegrationTest"):
            yield of_class
            continue

        for start in range(0, len(of_class), BATCH_TESTS):
            yield of_class[start : start + BATCH_TESTS]
