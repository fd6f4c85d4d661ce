"""Runs Kafka's console tools for the checks, which are the tests in compat/.

A tool runs either in a long-lived JVM (ToolRunner.java), which saves a JVM start per call, or in a
separate process. If $OTTLA_TOOLS names a program, such as `ottla`, its implementations run instead.
They are called own tools here, and have to behave like the originals.

Timeouts are multiplied by PATIENCE, to allow for a busy machine.
"""

import base64
import json
import os
import shlex
import subprocess
import threading
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from compat.lib.beside import PATIENCE, Beside
from compat.lib.paths import KAFKA_HOME, LIB, TARGET

TOOL_HEAP = "-Xmx512m"
KEYTOOL_PACKAGE = "sun.security.tools.keytool"
# The JVMs of the checks run for seconds or minutes. These options reduce their CPU time, at the
# cost of peak throughput. The lower compile threshold requires a larger code cache.
LOW_CPU_OPTIONS = (
    "-XX:+UseSerialGC",
    "-XX:TieredStopAtLevel=1",
    "-Xmn32m",
    "-XX:-UsePerfData",
    "-XX:CompileThresholdScaling=0.3",
    "-XX:ReservedCodeCacheSize=128m",
    "-XX:+UnlockDiagnosticVMOptions",
    "-XX:-BytecodeVerificationRemote",
)
SYSTEM_PROPERTIES = (
    # Kafka's tools print times and numbers in the locale and time zone of the JVM.
    "-Duser.language=en",
    "-Duser.country=US",
    "-Duser.timezone=UTC",
    f"-Dlog4j2.configurationFile={KAFKA_HOME}/config/log4j2.properties",
)


@dataclass
class Result:
    """Result of a tool call."""

    command: str
    out: str
    err: str
    rc: int
    raw: bytes = b""  # stdout as bytes

    @classmethod
    def from_bytes(cls, command, out, err, rc):
        return cls(command, out.decode(errors="replace"), err.decode(errors="replace"), rc, raw=out)

    @property
    def lines(self):
        return [line for line in self.out.splitlines() if line.strip()]

    @property
    def all(self):
        """stdout and stderr, for messages that tools print on either of them."""
        return self.out + self.err

    def __str__(self):
        return (
            f"$ {self.command}\nrc={self.rc}\n--- stdout\n{clip(self.out)}\n---"
            f" stderr\n{clip(self.err)}"
        )


class ToolTimeout(AssertionError):
    """A tool did not end in time. Its JVM was killed."""


def clip(text, limit=6000):
    """Shortens a long text by omitting its middle."""
    if len(text) <= limit:
        return text

    head = text[: limit // 2]
    tail = text[-limit // 2 :]
    return f"{head}\n[... {len(text) - limit} characters ...]\n{tail}"


def tool_classes():
    """Returns the main class of each tool, by its name."""
    lines = (LIB / "kafka-tools.txt").read_text().splitlines()
    rows = (line.split() for line in lines if not line.startswith("#"))
    return {
        "together": "Together",
        "topic-data": "TopicData",
        "keytool": f"{KEYTOOL_PACKAGE}.Main",
        **dict(row for row in rows if row),
    }


@cache
def own_tools():
    """Names of the tools that $OTTLA_TOOLS runs. Empty without it."""
    program = os.environ.get("OTTLA_TOOLS")
    if not program:
        return frozenset()

    listed = subprocess.run(
        [program, "install-tools", "--list"], capture_output=True, text=True, check=True
    )
    return frozenset(listed.stdout.split())


def own_command(name, args):
    return [os.environ["OTTLA_TOOLS"], name, *map(str, args)]


def java_command(heap, *rest):
    # A class data sharing archive shortens the start. It applies if the class path starts with
    # Kafka's jars. Otherwise, or without the file, the JVM ignores it, and the log options keep its
    # warnings out of the tool's output.
    archive = [
        f"-XX:SharedArchiveFile={KAFKA_HOME}/classes.jsa",
        "-Xlog:disable",
        "-Xlog:all=error:stderr",
    ]
    return [
        "java",
        heap,
        *LOW_CPU_OPTIONS,
        *archive,
        # The JVM would print a warning when a codec loads its library. With --enable-native-access,
        # it prints an error about the archive instead.
        "--illegal-native-access=allow",
        *SYSTEM_PROPERTIES,
        *rest,
    ]


class ToolJvm:
    """A JVM that runs one tool after another. Files and native libraries that the tools create are
    in `work_dir`.
    """

    def __init__(self, work_dir):
        self.temporary = Path(work_dir) / "tmp"
        self.temporary.mkdir(parents=True, exist_ok=True)
        self.classes = tool_classes()
        self.process = None
        self.lock = threading.Lock()

    def call(self, name, args, input_bytes, timeout_s, original=False):
        """Runs a tool. With `original`, it is Apache Kafka's even if $OTTLA_TOOLS has it."""
        args = [str(arg) for arg in args]
        command = shlex.join([name, *args])
        if name in own_tools() and not original:
            return self._call_own(name, args, input_bytes, timeout_s)

        request = {
            "class": self.classes[name],
            "args": args,
            "input": base64.b64encode(input_bytes).decode(),
        }

        with self.lock:
            if self.process is None or self.process.poll() is not None:
                self.process = self._start()
            response = self._exchange_within(request, PATIENCE * timeout_s, command)

        out = base64.b64decode(response["out"])
        err = base64.b64decode(response["err"])
        return Result.from_bytes(command, out, err, response["rc"])

    def _exchange_within(self, request, timeout_s, command):
        """Returns the JVM's response. Kills the JVM after the timeout or an interruption."""
        # The read of the response has no timeout. Killing the JVM ends it with an EOFError.
        watchdog = threading.Timer(timeout_s, self.process.kill)
        watchdog.start()
        try:
            return json.loads(self._exchange(json.dumps(request).encode()))
        except EOFError:
            self.process.wait()
            raise ToolTimeout(f"no end after {timeout_s} s (or the JVM died): {command}") from None
        except BaseException:
            # The call was interrupted because the check timed out. Stop the JVM, so that late
            # output is not taken for the response to the next call.
            self.process.kill()
            self.process.wait()
            raise
        finally:
            watchdog.cancel()

    def _call_own(self, name, args, input_bytes, timeout_s):
        command = shlex.join([name, *args])
        try:
            done = subprocess.run(
                own_command(name, args),
                input=input_bytes,
                capture_output=True,
                timeout=PATIENCE * timeout_s,
                cwd=self.temporary,
                check=False,
            )
        except subprocess.TimeoutExpired:
            raise ToolTimeout(f"no end after {PATIENCE * timeout_s} s: {command}") from None

        result = Result.from_bytes(command, done.stdout, done.stderr, done.returncode)

        # Most checks ignore the error messages of own tools, so one that expects a failure would
        # also pass after a crash. Detect that here.
        has_failed_silently = result.rc != 0 and not result.all.strip()
        if "panicked at" in result.err or has_failed_silently:
            raise AssertionError(f"a tool panicked, or failed without a message\n{result}")
        return result

    def close_if_clients_remain(self):
        """Stops the JVM if threads of Kafka clients remain. Some tools do not close their clients,
        which then reconnect continuously. The next call starts a new JVM.
        """
        if self.process is None:
            return

        # For example, kafka-admin-client-thread and kafka-producer-network-thread.
        if any(name.startswith("kafka-") for name in _thread_names(self.process.pid)):
            self.close()

    def close(self):
        if self.process is not None and self.process.poll() is None:
            # ToolRunner exits at the end of its input.
            self.process.stdin.close()
            try:
                self.process.wait(5)
            except subprocess.TimeoutExpired:
                self.process.kill()
                self.process.wait()

    def _start(self):
        class_path = f"{KAFKA_HOME}/libs/*:{KAFKA_HOME}/classes"
        log = open(TARGET / "tool-jvm.log", "ab")  # noqa: SIM115
        options = [
            f"-Djava.io.tmpdir={self.temporary}",
            f"--add-exports=java.base/{KEYTOOL_PACKAGE}=ALL-UNNAMED",
        ]
        return subprocess.Popen(
            java_command(TOOL_HEAP, *options, "-cp", class_path, "ToolRunner"),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=log,
        )

    def _exchange(self, request):
        """Sends a request to the JVM and returns its response. Each is preceded by its size."""
        try:
            self.process.stdin.write(len(request).to_bytes(4, "big") + request)
            self.process.stdin.flush()
        except BrokenPipeError:
            raise EOFError from None

        size = int.from_bytes(self._read(4), "big")
        return self._read(size)

    def _read(self, size):
        data = self.process.stdout.read(size)
        if len(data) != size:
            raise EOFError
        return data


def _thread_names(pid):
    # The process, or any of its threads, may end during the listing.
    with suppress(OSError):
        for thread in os.listdir(f"/proc/{pid}/task"):
            with suppress(OSError):
                yield Path(f"/proc/{pid}/task/{thread}/comm").read_text()


class ToolProcess(Beside):
    """A tool that runs in parallel with the check, such as a waiting consumer. Its output goes to
    files.
    """

    def __init__(
        self, name, args, work_dir, stdin=False, heap="-Xmx128m", log_level="WARN", class_path=None
    ):
        self.command = shlex.join([name, *map(str, args)])
        self.out_path = work_dir / f"{name}.out"
        self.err_path = work_dir / f"{name}.err"

        if name in own_tools():
            command = own_command(name, args)
        else:
            command = java_command(
                heap,
                f"-Dkafka.loglevel={log_level}",
                "-cp",
                class_path or f"{KAFKA_HOME}/libs/*",
                tool_classes()[name],
                *map(str, args),
            )

        self.process = subprocess.Popen(
            command,
            stdin=subprocess.PIPE if stdin else subprocess.DEVNULL,
            stdout=open(self.out_path, "wb"),  # noqa: SIM115
            stderr=open(self.err_path, "wb"),  # noqa: SIM115
        )

    @property
    def out(self):
        return self.out_path.read_text(errors="replace")

    @property
    def err(self):
        return self.err_path.read_text(errors="replace")

    def wait(self, timeout_s=60):
        try:
            rc = self.process.wait(PATIENCE * timeout_s)
        except subprocess.TimeoutExpired:
            self.stop()
            raise ToolTimeout(
                f"no end after {PATIENCE * timeout_s} s: {self.command}\n{clip(self.out)}"
            ) from None
        return Result(self.command, self.out, self.err, rc, self.out_path.read_bytes())

    def stop(self):
        super().stop()
        return Result(
            self.command, self.out, self.err, self.process.returncode, self.out_path.read_bytes()
        )


def table(text, first_column):
    """Parses the table whose heading starts with `first_column`, with one dict per row. Cells must
    not contain spaces.
    """
    rows = []
    heading = None
    for cells in map(str.split, text.splitlines()):
        if cells and cells[0] == first_column:
            heading = cells
        elif heading and cells:
            rows.append(dict(zip(heading, cells, strict=False)))
    return rows
