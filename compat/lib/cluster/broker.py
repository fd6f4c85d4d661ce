"""Starts, stops and kills the broker under test, Ottla or Apache Kafka, with the same
server.properties.
"""

import base64
import os
import shutil
import signal
import socket
import struct
import subprocess
import time
import uuid
from pathlib import Path

from compat.lib import build
from compat.lib.beside import PATIENCE
from compat.lib.jvm import java_command
from compat.lib.paths import KAFKA_HOME
from compat.lib.ports import free_ports

START_TIMEOUT_S = 60 * PATIENCE
STOP_TIMEOUT_S = 60 * PATIENCE
# The number of characters at the end of a broker's log that an error message includes.
LOG_TAIL_CHARS = 3000
METADATA_API_KEY = 3

# Settings for a cluster of one node that starts quickly: internal topics have one replica and few
# partitions.
BASE_PROPERTIES = {
    "controller.listener.names": "CONTROLLER",
    "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT",
    "offsets.topic.replication.factor": "1",
    "offsets.topic.num.partitions": "4",
    "transaction.state.log.replication.factor": "1",
    "transaction.state.log.min.isr": "1",
    "transaction.state.log.num.partitions": "4",
    "share.coordinator.state.topic.replication.factor": "1",
    "share.coordinator.state.topic.min.isr": "1",
    "share.coordinator.state.topic.num.partitions": "4",
    "group.initial.rebalance.delay.ms": "0",
    # A broker killed with SIGKILL can only register again after its old session has expired. The
    # default of 9 s would slow down the checks.
    "broker.session.timeout.ms": "4000",
    "broker.heartbeat.interval.ms": "500",
    # Apache Kafka clears this buffer when it starts and before each cleaning. The default is 128
    # MiB.
    "log.cleaner.dedupe.buffer.size": str(8 << 20),
}


class BrokerError(AssertionError):
    """The broker did not start, stop or respond as expected."""


def new_id():
    """Returns a cluster or directory id. It has no dash, which tools would parse as an option."""
    return base64.urlsafe_b64encode(uuid.uuid4().bytes).decode().rstrip("=").replace("-", "A")


class Broker:
    """One node. `kind` is "ottla" or "kafka"; both use the same files and options.

    `tools` is the JVM that runs Kafka's console tools. `overrides` are settings that replace the
    defaults, and `log_dirs` is the number of log directories.
    """

    program = None  # path of another Ottla binary than $OTTLA_BIN

    def __init__(self, kind, work_dir, tools, overrides=None, log_dirs=1, heap="-Xmx512m"):
        self.kind = kind
        self.work_dir = Path(work_dir)
        self.work_dir.mkdir(parents=True, exist_ok=True)
        self.tools = tools
        self.heap = heap

        self.port, self.controller_port = free_ports(2)
        self.log_dirs = [self.work_dir / f"data-{i}" for i in range(log_dirs)]
        self.overrides = {}
        self.configure(overrides)
        self.cluster_id = new_id()

        self.env = {}  # additional environment variables of the process
        self.jars = KAFKA_HOME / "libs"  # another directory is that of an older Apache Kafka
        self.format_options = ["--standalone"]

        self.process = None
        self.starts = 0
        self.is_paused = False

    @property
    def bootstrap(self):
        return f"127.0.0.1:{self.port}"

    @property
    def controller(self):
        return f"127.0.0.1:{self.controller_port}"

    @property
    def data_dir(self):
        """The first log dir, which also holds the metadata log."""
        return self.log_dirs[0]

    @property
    def pid(self):
        return self.process.pid

    @property
    def properties_path(self):
        return self.work_dir / "server.properties"

    @property
    def log_path(self):
        """Path of the output of the latest start."""
        return self.work_dir / f"broker-{self.starts}.log"

    def properties(self):
        """Returns the content of server.properties."""
        merged = {**self.default_properties(), **self.overrides}
        return {key: value for key, value in merged.items() if value is not None}

    def default_properties(self):
        """Returns the settings without the overrides. They are those of a cluster with one combined
        node.
        """
        return {
            "process.roles": "broker,controller",
            "node.id": "1",
            **BASE_PROPERTIES,
            "listeners": f"PLAINTEXT://{self.bootstrap},CONTROLLER://{self.controller}",
            "controller.quorum.bootstrap.servers": self.controller,
            "log.dirs": ",".join(map(str, self.log_dirs)),
        }

    def configure(self, overrides):
        """Adds to the overrides of all later starts. The value None removes a key from
        server.properties.
        """
        for key, value in (overrides or {}).items():
            # Moves the key to the end, so that new keys are written in the order of their last
            # change.
            self.overrides.pop(key, None)
            self.overrides[key] = None if value is None else str(value)

    def start(self, overrides=None):
        """Starts the broker with these additional overrides, and waits until it serves clients."""
        self.configure(overrides)
        self.write_properties()
        return self.start_as_configured()

    def start_as_configured(self):
        """Starts with the existing server.properties."""
        if not (self.data_dir / "meta.properties").exists():
            self.format()
        self.launch()
        self.wait_until_serving()
        return self

    def format(self, *options):
        """Formats the log directories, with these options in addition to `format_options`."""
        # Use a separate file: a test may have edited server.properties, which must be kept, and its
        # additions may require the environment of the running broker.
        path = self.work_dir / "format.properties"
        self.write_properties(path)
        arguments = [
            "format",
            "-t",
            self.cluster_id,
            *self.format_options,
            *options,
            "-c",
            str(path),
        ]

        if self.kind == "ottla":
            self._format_with_ottla(arguments)
        else:
            self._format_with_kafka(arguments)
        return self

    def _format_with_ottla(self, arguments):
        done = subprocess.run(
            [os.environ["OTTLA_BIN"], *arguments],
            capture_output=True,
            text=True,
            timeout=60,
            env={**os.environ, **self.env},
            check=False,
        )
        if done.returncode != 0:
            raise BrokerError(f"ottla format failed\n{done.stdout}{done.stderr}")

    def _format_with_kafka(self, arguments):
        # The JVM of the tools has the current release, so an older one needs its own process.
        if self.jars != KAFKA_HOME / "libs":
            storage_tool = ["-cp", f"{self.jars}/*", "kafka.tools.StorageTool"]
            build.run(java_command(self.heap, *storage_tool, *arguments))
            return

        result = self.tools.call("kafka-storage", arguments, b"", 60)
        if result.rc != 0:
            raise BrokerError(f"kafka-storage format failed\n{result}")

    def launch(self):
        """Starts the process with the files that start() has written, without waiting."""
        self.starts += 1
        self.is_paused = False

        with open(self.log_path, "wb") as log:
            self.process = subprocess.Popen(
                self._command(),
                stdout=log,
                stderr=subprocess.STDOUT,
                stdin=subprocess.DEVNULL,
                cwd=self.work_dir,
                env={**os.environ, **self.env},
            )
        return self

    def wait_until_serving(self):
        deadline = time.monotonic() + START_TIMEOUT_S
        while time.monotonic() < deadline:
            if self.process.poll() is not None:
                raise self._error_with_log(f"ended with {self.process.returncode} at start")
            if self.is_serving():
                return
            time.sleep(0.05)

        self.kill9()
        raise self._error_with_log(f"does not serve after {START_TIMEOUT_S} s")

    def is_serving(self):
        return serves(self.port)

    def write_properties(self, path=None):
        lines = (f"{key}={value}\n" for key, value in self.properties().items())
        (path or self.properties_path).write_text("".join(lines))

    def stop(self):
        """Stops the broker with SIGTERM. Returns the exit code: 0, or 143 for Apache Kafka."""
        return self._signal(signal.SIGTERM)

    def kill9(self):
        return self._signal(signal.SIGKILL)

    def pause(self):
        """Freezes the process with SIGSTOP, and returns when it has stopped."""
        self.process.send_signal(signal.SIGSTOP)
        # Other threads keep running until one of them has handled the signal, so wait for the stop.
        # WEXITED covers a process that dies instead, and WNOWAIT leaves its exit code to Popen.
        os.waitid(os.P_PID, self.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        self.is_paused = True

    def resume(self):
        self.process.send_signal(signal.SIGCONT)
        self.is_paused = False

    def wipe(self):
        """Empties the log directories, like new disks."""
        for log_dir in self.log_dirs:
            shutil.rmtree(log_dir)
            log_dir.mkdir()
        return self

    def copy(self, kind, work_dir):
        """Copies a stopped broker's directories for a broker of any kind with the same ports and
        settings. Does not start it.
        """
        twin = type(self)(kind, work_dir, self.tools, self.overrides, len(self.log_dirs), self.heap)
        twin.port = self.port
        twin.controller_port = self.controller_port
        twin.cluster_id = self.cluster_id

        for source, target in zip(self.log_dirs, twin.log_dirs, strict=False):
            shutil.copytree(source, target)
        return twin

    def hand_over(self, kind):
        """Lets a broker of this kind use the same directories from the next start on. The broker
        must be stopped.
        """
        if self.running():
            raise BrokerError(f"{self.kind} still runs")
        self.kind = kind
        return self

    def restart(self, overrides=None):
        self.stop()
        return self.start(overrides)

    def running(self):
        return self.process is not None and self.process.poll() is None

    def log_text(self):
        return self.log_path.read_text(errors="replace") if self.log_path.exists() else ""

    def partition_dir(self, topic, partition=0):
        """Returns the directory of the partition. Waits for it, because a running broker may
        respond before the directory exists.
        """
        deadline = time.monotonic() + (5 * PATIENCE if self.running() else 0)
        while True:
            for log_dir in self.log_dirs:
                directory = log_dir / f"{topic}-{partition}"
                if directory.is_dir():
                    return directory
            if time.monotonic() >= deadline:
                break
            time.sleep(0.05)
        raise BrokerError(f"no directory {topic}-{partition} in {[str(d) for d in self.log_dirs]}")

    def _command(self):
        if self.kind == "kafka":
            is_old = any(Path(self.jars).glob("kafka-clients-[23].*.jar"))
            command = build.old_java_command if is_old else java_command
            return command(
                self.heap,
                *self.env.get("KAFKA_OPTS", "").split(),
                "-cp",
                f"{self.jars}/*",
                "-Dkafka.loglevel=INFO",
                "kafka.Kafka",
                str(self.properties_path),
            )
        return [str(self.program or os.environ["OTTLA_BIN"]), "serve", str(self.properties_path)]

    def _signal(self, number):
        """Sends the signal, waits for the end of the process, and returns its exit code."""
        # The process has already ended, or was never started.
        if not self.running():
            return self.process.returncode if self.process else None

        self.process.send_signal(number)
        try:
            return self.process.wait(STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()
            raise self._error_with_log(f"did not stop within {STOP_TIMEOUT_S} s") from None

    def _error_with_log(self, problem):
        log_tail = self.log_text()[-LOG_TAIL_CHARS:]
        return BrokerError(f"{self.kind} {problem}; the end of {self.log_path}:\n{log_tail}")


def serves(port, brokers=1):
    """Returns whether a Metadata response contains at least this number of brokers, which are then
    registered and unfenced.
    """
    request = _metadata_request()
    try:
        with socket.create_connection(("127.0.0.1", port), timeout=1) as sock:
            sock.settimeout(2)
            sock.sendall(struct.pack(">i", len(request)) + request)

            _size, _correlation_id, broker_count = struct.unpack(">iii", _receive(sock, 12))
            return broker_count >= brokers
    except OSError, EOFError:
        return False


def _metadata_request():
    """Returns a Metadata request for no topics, without its size."""
    version = 1
    correlation_id = 7
    client_id = b"compat"
    header = struct.pack(">hhih", METADATA_API_KEY, version, correlation_id, len(client_id))

    topic_count = 0
    return header + client_id + struct.pack(">i", topic_count)


def _receive(sock, size):
    data = b""
    while len(data) < size:
        chunk = sock.recv(size - len(data))
        if not chunk:
            raise EOFError
        data += chunk
    return data
