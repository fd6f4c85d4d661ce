"""Starts a run in its own mount, network and PID namespaces, so that it cannot affect the machine
or other runs.

The run is the first process of its PID namespace. When it ends, the kernel ends its processes and
removes its mounts and network devices. A frozen file system and a control group would remain, so
the run is never killed. It cleans up and ends when its standard input is closed, which also happens
if the caller is killed.
"""

import os
import signal
import subprocess
import sys
import threading

from compat.lib import build, toolchains
from compat.lib.paths import ROOT
from compat.system.chaos.plan import Report


class Sandbox:
    """A run that writes its files to `directory`."""

    def __init__(self, plan, directory):
        assert os.geteuid() == 0, (
            "fault injection requires root, to create namespaces and to mount file systems"
        )
        # The run has no access to the package registries.
        toolchains.fault_injection()
        if plan.observed:
            toolchains.python_interpreter()

        self.directory = directory
        directory.mkdir(parents=True)
        plan.save(directory / "plan.json")
        command = [
            "unshare",
            "--mount",
            "--net",
            "--pid",
            "--fork",
            "--mount-proc",
            sys.executable,
            "-B",
            "-m",
            "compat.system.chaos.run",
            directory,
        ]
        with open(directory / "run.log", "wb") as log:
            self.process = subprocess.Popen(
                command,
                cwd=ROOT,
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )

    def report(self):
        """Waits for the end of the run and returns its report."""
        self.process.wait()
        self.stop()
        if (self.directory / "report.json").exists():
            return Report.load(self.directory / "report.json")
        return Report(
            findings=[
                "the run ended without a report:"  # noqa: ISC004
                f" {(self.directory / 'run.log').read_text()[-3000:]}"
            ]
        )

    def stop(self):
        self.process.stdin.close()
        self.process.wait()


def enter():
    """Prepares the namespaces. The run calls this first."""
    assert os.getpid() == 1, "a run must be started by Sandbox"
    # These directories contain files that are named after network namespaces and process ids, which
    # are the same in all runs.
    for directory in ("/run", "/dev/shm"):
        build.run(["mount", "-t", "tmpfs", "tmpfs", directory])
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    threading.Thread(target=_exit_at_end_of_input, daemon=True).start()


def _exit_at_end_of_input():
    os.read(sys.stdin.fileno(), 1)
    signal.pthread_kill(threading.main_thread().ident, signal.SIGTERM)
