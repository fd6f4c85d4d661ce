"""Runs Apache Kafka nodes in JVMs that have already run other nodes (NodeRunner.java). A start in a reused JVM needs a sixth of the CPU
time.

A JVM runs only one node at a time, so SIGKILL and SIGSTOP have their usual effect. All nodes have the same heap size and working directory.
"""

import select
import signal
import subprocess
from contextlib import suppress

from jvm import KAFKA_HOME, TARGET, java_command

HEAP = "-Xmx512m"
DISCARD_TIMEOUT_S = 10


class JvmPool:
    """Pool of idle JVMs."""

    def __init__(self):
        self._idle = []

    def take(self):
        """Returns an idle JVM, or starts one."""
        while self._idle:
            if (jvm := self._idle.pop()).poll() is None:
                return jvm
        command = java_command(HEAP, "-Dkafka.loglevel=INFO", "-cp", f"{KAFKA_HOME}/libs/*:{KAFKA_HOME}/classes", "NodeRunner")
        with open(TARGET / "node-jvm.log", "ab") as log:
            return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, bufsize=0)

    def release(self, jvm):
        self._idle.append(jvm)

    def close(self):
        for jvm in self._idle:
            jvm.kill()
            jvm.wait()


class PooledNode:
    """A running node, with the methods of subprocess.Popen that the checks use. Its exit code after a shutdown is 0."""

    def __init__(self, pool, properties_path, log_path):
        self._pool, self._jvm = pool, pool.take()
        self._is_stopping = False
        self.pid = self._jvm.pid
        self.returncode = None
        self._send(properties_path, log_path)

    def send_signal(self, number):
        if self.poll() is not None:
            return
        if number == signal.SIGTERM:
            self._stop("stop")
            return
        self._jvm.send_signal(number)
        if number == signal.SIGKILL:
            self.returncode = self._jvm.wait()

    def kill(self):
        self.send_signal(signal.SIGKILL)

    def discard(self):
        """Stops the node without a controlled shutdown. Kills its JVM after a timeout."""
        self._stop("discard")
        if self._wait_for_exit(DISCARD_TIMEOUT_S) is None:
            self.kill()

    def poll(self):
        return self._wait_for_exit(0)

    def wait(self, timeout=None):
        if self._wait_for_exit(timeout) is None:
            raise subprocess.TimeoutExpired(self._jvm.args, timeout)
        return self.returncode

    def _stop(self, command):
        if not self._is_stopping:
            self._is_stopping = True
            self._send(command)

    def _wait_for_exit(self, timeout_s):
        if self.returncode is None and select.select([self._jvm.stdout], [], [], timeout_s)[0]:
            if self._jvm.stdout.readline() == b"stopped\n":
                self.returncode = 0
                self._pool.release(self._jvm)
            else:
                self._jvm.kill()
                self.returncode = self._jvm.wait()
        return self.returncode

    def _send(self, *lines):
        # poll() reports a JVM that has ended.
        with suppress(BrokenPipeError):
            self._jvm.stdin.write("".join(f"{line}\n" for line in lines).encode())
