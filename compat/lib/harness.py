"""The context of a check, and its assertions. ../conftest.py has the fixtures.

A check is a pytest test in compat/. It runs against Ottla, or against Apache Kafka with `--peer`;
the `kind` of a broker is "ottla" or "kafka". With `--record`, checks write their files of expected
output instead of comparing them.

Kafka's console tools run in the warm JVM: one long-lived process that saves a JVM start per call.
Most timeouts are multiplied by PATIENCE, to allow for a busy machine.
"""

import difflib
import itertools
import os
import re
import subprocess
import time
import uuid
from pathlib import Path

from compat.lib.beside import PATIENCE
from compat.lib.cluster.broker import Broker, BrokerError
from compat.lib.jvm import Result, ToolJvm, ToolProcess, ToolTimeout, clip

# Tools that read files, or that use another option for the server.
_NO_BOOTSTRAP = {
    "keytool",
    "kafka-metadata-shell",
    "kafka-dump-log",
    "kafka-storage",
    "connect-distributed",
    "connect-standalone",
    "connect-mirror-maker",
    "kafka-replica-verification",
}
# Tools that cannot run in the warm JVM: the producer sends its last records and prints its summary
# only when the JVM exits, and the shell would wait forever for the end of a snapshot.
_OWN_PROCESS = {"kafka-verifiable-producer", "kafka-metadata-shell"}
# By default, the console producer has a request timeout of 1.5 s and retries three times, which is
# not enough on a busy machine.
PATIENT_PRODUCER = ("--request-timeout-ms", "60000")

# A failure shows lists up to this length in full, and longer ones as a diff.
_SHORT_LIST_MAX = 6
_DIFF_HEADER_LINES = 2
# The most lines of a diff with a file of expected output that a failure shows.
_DIFF_LINES_MAX = 60


class CheckFailed(AssertionError):
    """A failure that `eventually` retries, unlike that of a plain `assert`."""


class Suite:
    """State that the checks of one process share: a broker, the JVM of the tools, and the directory
    for all files.
    """

    def __init__(self, kind, run_dir, record=False):
        self.kind = kind
        self.run_dir = run_dir
        self.record = record
        self.tools = ToolJvm(run_dir)
        self._shared = None
        self._starts = itertools.count()

    def shared_broker(self):
        if self._shared is None:
            self._shared = Broker(
                self.kind, self.run_dir / f"shared-{next(self._starts)}", self.tools
            )
            self._shared.start()
        return self._shared

    def verify_shared_broker(self):
        """Fails if the shared broker has died. The next check then gets a new one."""
        if self._shared is not None and not self._shared.running():
            dead = self._shared
            self._shared = None
            raise BrokerError(f"the shared broker died; see {dead.log_path}")

    def close(self):
        try:
            if self._shared is not None:
                self._shared.stop()
        finally:
            self.tools.close()


class Ctx:
    """Context of a check. Everything that it opens is closed when the check ends."""

    _serial = itertools.count(1)

    def __init__(self, suite, name):
        self.suite = suite
        self.tools = suite.tools
        self.peer = suite.kind == "kafka"
        self.work_dir = suite.run_dir / re.sub(r"[^a-z0-9]+", "-", name.lower())
        self.work_dir.mkdir(parents=True, exist_ok=True)
        self._brokers = []
        # Objects whose stop() is called when the check ends.
        self.processes = []

    @property
    def broker(self):
        """The broker that all checks share. It is started on first use."""
        return self.suite.shared_broker()

    def new_broker(self, overrides=None, log_dirs=1, start=True, kind=None, name=None):
        """Returns a new broker for this check. It is stopped, or killed, when the check ends."""
        kind = kind or self.suite.kind
        directory = self.work_dir / (name or f"{kind}-{len(self._brokers)}")
        broker = Broker(kind, directory, self.tools, overrides, log_dirs)
        self.register_broker(broker)
        return broker.start() if start else broker

    def twin(self, broker, kind=None):
        """Returns a broker with a copy of a stopped broker's directories. It is not started; see
        Broker.copy().
        """
        directory = self.work_dir / f"twin-{len(self._brokers)}"
        twin = broker.copy(kind or self.suite.kind, directory)
        return self.register_broker(twin)

    def register_broker(self, broker):
        """Adds a broker to those that are stopped when the check ends, and returns it."""
        self._brokers.append(broker)
        return broker

    def unique(self, prefix="t"):
        """Returns a name that no other check uses."""
        return f"{prefix}-{next(self._serial)}-{uuid.uuid4().hex[:6]}"

    def topic(self, prefix="t", partitions=1, broker=None, **configs):
        """Creates a topic and returns its name. Config names have underscores instead of dots, for
        example retention_ms=1000.
        """
        name = self.unique(prefix)
        args = []
        for key, value in configs.items():
            args += ["--config", f"{key.replace('_', '.')}={value}"]

        result = self.tool(
            "kafka-topics",
            "--create",
            "--topic",
            name,
            "--partitions",
            partitions,
            *args,
            broker=broker,
        )
        expect_in(f"Created topic {name}.", result.out, result)
        return name

    def tool(self, name, *args, input=None, timeout=60, rc=0, broker=None, original=False):
        """Runs one of Kafka's console tools and returns its Result.

        --bootstrap-server is added unless the tool reads files or `args` name a server. The exit
        code must be `rc`; rc=None leaves it to the check. `input` (str or bytes) is the tool's
        stdin. `original` runs Apache Kafka's tool even if $OTTLA_TOOLS selects Ottla's
        implementations.
        """
        args = self._with_server(name, [*map(str, args)], broker)
        if name in _OWN_PROCESS:
            result = self._tool_process(name, args).wait(timeout)
        else:
            result = self.tools.call(name, args, as_bytes(input), timeout, original)

        _expect_exit_code(result, rc)
        return result

    def together(self, name, *runs, broker=None, timeout=60):
        """Runs a tool concurrently for several lists of arguments in the warm JVM. Useful for tools
        that mostly wait.
        """
        first, *others = [self._with_server(name, [*map(str, args)], broker) for args in runs]
        # Together.java takes the class of the tool, and the lists of arguments separated by "--".
        args = [self.tools.classes[name], *first]
        for other in others:
            args += ["--", *other]

        result = self.tools.call("together", args, b"", timeout)
        expect(result.rc == 0, f"exit code {result.rc}", result)
        return result

    def tool_start(
        self,
        name,
        *args,
        broker=None,
        stdin=False,
        heap="-Xmx128m",
        log_level="WARN",
        class_path=None,
    ):
        """Starts a tool in a separate process, in parallel with the check. This requires a JVM
        start.
        """
        args = self._with_server(name, [*map(str, args)], broker)
        return self._tool_process(name, args, stdin, heap, log_level, class_path)

    def sh(self, *command, input=None, timeout=60, rc=0, env=None, cwd=None):
        """Runs another program, with the same rules as tool()."""
        command = [str(part) for part in command]
        try:
            done = subprocess.run(
                command,
                input=as_bytes(input),
                capture_output=True,
                timeout=PATIENCE * timeout,
                cwd=cwd or self.work_dir,
                env={**os.environ, **(env or {})},
                check=False,
            )
        except subprocess.TimeoutExpired as expired:
            out = clip((expired.stdout or b"").decode(errors="replace"))
            err = clip((expired.stderr or b"").decode(errors="replace"))
            raise ToolTimeout(
                f"no end after {PATIENCE * timeout} s: {' '.join(command)}\n{out}\n{err}"
            ) from None

        result = Result.from_bytes(" ".join(command), done.stdout, done.stderr, done.returncode)
        _expect_exit_code(result, rc)
        return result

    def product(self, subcommand, *args, rc=0, timeout=60):
        """Runs `ottla dump-log` or a storage command such as `ottla format`. With --peer, runs the
        equivalent tool of Apache Kafka.
        """
        if not self.peer:
            return self.sh(os.environ["OTTLA_BIN"], subcommand, *args, rc=rc, timeout=timeout)
        if subcommand == "dump-log":
            return self.tool("kafka-dump-log", *args, rc=rc, timeout=timeout)
        return self.tool("kafka-storage", subcommand, *args, rc=rc, timeout=timeout)

    def produce(self, topic, lines, *args, broker=None):
        """Writes lines with the console producer. With --property parse.key=true in `args`, a line
        is "key\\tvalue".
        """
        return self.tool(
            "kafka-console-producer",
            "--topic",
            topic,
            *PATIENT_PRODUCER,
            *args,
            input="".join(f"{line}\n" for line in lines),
            broker=broker,
        )

    def consume(self, topic, count, *args, broker=None, timeout=30, from_beginning=True):
        """Reads exactly `count` records with the console consumer and returns the printed lines."""
        start = ["--from-beginning"] if from_beginning else []
        result = self.tool(
            "kafka-console-consumer",
            "--topic",
            topic,
            *start,
            "--max-messages",
            count,
            "--timeout-ms",
            15000,
            *args,
            broker=broker,
            timeout=timeout,
        )

        lines = result.out.splitlines()
        if len(lines) != count:
            raise CheckFailed(f"{len(lines)} lines instead of {count}\n{result}")
        return lines

    def read(self, topic, broker=None):
        """Returns the key and value of every committed record, with "null" for a missing one.

        This uses TopicData.java, because the console consumer needs the number of records, which is
        unknown if the log has gaps or transaction markers.
        """
        result = self.tools.call(
            "topic-data", ["read", (broker or self.broker).bootstrap, topic], b"", 60
        )
        expect(result.rc == 0, f"reading {topic} failed", result)
        return [tuple(line.split("\t", 1)) for line in result.lines]

    def close(self):
        for process in self.processes:
            process.stop()
        for broker in self._brokers:
            broker.kill9()

    def _tool_process(
        self, name, args, stdin=False, heap="-Xmx128m", log_level="WARN", class_path=None
    ):
        work_dir = self.work_dir / f"process-{len(self.processes)}"
        work_dir.mkdir()
        process = ToolProcess(name, args, work_dir, stdin, heap, log_level, class_path)
        self.processes.append(process)
        return process

    def _with_server(self, name, args, broker):
        """Returns the arguments with --bootstrap-server, if the tool needs that option."""
        needs_no_server = any(
            arg.startswith(("--bootstrap-server", "--bootstrap-controller", "--help", "--version"))
            for arg in args
        )
        if name in _NO_BOOTSTRAP or needs_no_server:
            return args

        server = ["--bootstrap-server", (broker or self.broker).bootstrap]
        # kafka-cluster expects its subcommand before the options, kafka-features and
        # kafka-metadata-quorum after them.
        return [*args, *server] if name == "kafka-cluster" else [*server, *args]


def as_bytes(text):
    return text.encode() if isinstance(text, str) else (text or b"")


def expect(condition, message, result=None):
    if not condition:
        raise CheckFailed(message if result is None else f"{message}\n{result}")


def _expect_exit_code(result, rc):
    """Fails unless the exit code is `rc`. None accepts any."""
    if rc is not None and result.rc != rc:
        raise CheckFailed(f"exit code {result.rc}, expected {rc}\n{result}")


def expect_eq(actual, expected, what="value", result=None):
    """Fails unless the values are equal. Long lists are shown as a diff."""
    if actual == expected:
        return

    are_lists = isinstance(actual, list) and isinstance(expected, list)
    if are_lists and max(len(actual), len(expected)) > _SHORT_LIST_MAX:
        diff = _diff([*map(str, expected)], [*map(str, actual)], "expected", "got")
        details = clip("\n".join(diff))
    else:
        details = f"  expected {clip(repr(expected))}\n  got      {clip(repr(actual))}"
    expect(False, f"{what}:\n{details}", result)


def _diff(expected, actual, expected_name, actual_name):
    """Returns the lines that differ, after a header with one line for each name."""
    lines = difflib.unified_diff(expected, actual, expected_name, actual_name, lineterm="", n=0)
    return [line for line in lines if not line.startswith("@@")]


def expect_in(part, text, result=None):
    expect(part in text, f"{part!r} is not in the output", _shown(text, result))


def expect_not_in(part, text, result=None):
    expect(part not in text, f"{part!r} must not be in the output", _shown(text, result))


def expect_match(pattern, text, result=None):
    """Searches the pattern in multi-line mode, and returns the match."""
    match = re.search(pattern, text, re.MULTILINE)
    expect(match is not None, f"nothing matches /{pattern}/", _shown(text, result))
    return match


def _shown(text, result):
    """Returns the output for the message of a failure: the result, or else the searched text."""
    return result if result is not None else Result("", str(text), "", 0)


def eventually(condition, what, timeout_s=15, interval_s=0.2, patience=PATIENCE):
    """Waits until `condition()` is true and returns its value. Set `patience` to 1 if a longer wait
    would be pointless.

    A CheckFailed counts as false. So does a FileNotFoundError, because a running broker may rename
    or delete a file between the listing of its directory and the access to it.
    """
    timeout_s *= patience
    deadline = time.monotonic() + timeout_s
    while True:
        try:
            value = condition()
            reason = "condition is false"
        except (CheckFailed, FileNotFoundError) as failed:
            value = None
            reason = str(failed)

        if value:
            return value
        if time.monotonic() > deadline:
            raise CheckFailed(f"not within {timeout_s} s: {what}\nlast: {reason}")
        time.sleep(interval_s)


def data_file(name, module_file):
    """Returns the path of a file in the data/ directory next to the check module."""
    return Path(module_file).resolve().parent / "data" / name


def expect_golden(ctx, path, lines):
    """The lines must equal the data file, which `compat/run --peer --record` writes from the
    responses of Apache Kafka.
    """
    lines = list(lines)
    if ctx.suite.record:
        path.parent.mkdir(exist_ok=True)
        path.write_text("".join(f"{line}\n" for line in lines))
        return

    expected = path.read_text().splitlines()
    diff = _diff(expected, lines, "Apache Kafka", "here")
    if diff:
        changed_lines = len(diff) - _DIFF_HEADER_LINES
        summary = f"not what Apache Kafka answers ({path.name}), {changed_lines} lines differ:"
        raise CheckFailed("\n".join([summary, *diff[:_DIFF_LINES_MAX]]))
