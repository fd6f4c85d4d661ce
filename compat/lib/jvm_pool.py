"""Runs Apache Kafka nodes and Streams applications in JVMs that have run the same program before (ReusedJvm.java). A node needs a sixth of
the CPU time to start in a reused JVM.

A JVM runs only one instance at a time, so SIGKILL and SIGSTOP have their usual effect. All instances have the same working directory.
"""

import select
import signal
import subprocess
from collections import defaultdict
from contextlib import suppress

from jvm import TARGET

DISCARD_TIMEOUT_S = 10


class JvmPool:
    """Idle JVMs, by their command line."""

    def __init__(self):
        self._idle = defaultdict(list)

    def take(self, command):
        """Returns an idle JVM with this command line, or starts one."""
        idle = self._idle[tuple(command)]
        while idle:
            if (jvm := idle.pop()).poll() is None:
                return jvm
        with open(TARGET / "jvm-pool.log", "ab") as log:
            return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, bufsize=0)

    def release(self, jvm):
        self._idle[tuple(jvm.args)].append(jvm)

    def close(self):
        for idle in self._idle.values():
            for jvm in idle:
                jvm.kill()
                jvm.wait()


class PooledProcess:
    """A program in a pooled JVM, with the methods of subprocess.Popen that the checks use. Its exit code after a shutdown is 0."""

    def __init__(self, pool, command, args, log_path):
        self._pool, self._jvm = pool, pool.take(command)
        self._is_stopping = False
        self.pid = self._jvm.pid
        self.returncode = None
        self._send("\t".join(map(str, args)), log_path)

    def send_signal(self, number):
        if self.poll() is not None:
            return
        if number == signal.SIGTERM:
            self._stop("stop")
            return
        self._jvm.send_signal(number)
        if number == signal.SIGKILL:
            self.returncode = self._jvm.wait()

    def terminate(self):
        self.send_signal(signal.SIGTERM)

    def kill(self):
        self.send_signal(signal.SIGKILL)

    def discard(self):
        """Stops a node without a controlled shutdown. Kills its JVM after a timeout."""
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
