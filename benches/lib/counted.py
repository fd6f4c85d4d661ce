"""A broker whose instructions are counted by callgrind."""

import shutil
import subprocess
import time
from contextlib import suppress
from pathlib import Path

from benches.lib.side_by_side import Broker
from compat.lib.toolchains import install_if_missing

VGDB_TIMEOUT_S = 60
IDLE_TIMEOUT_S = 60


class CountedBroker(Broker):
    """Ottla under callgrind."""

    # Additional options of valgrind.
    OPTIONS = ()
    # Callgrind writes each dump to a new file, numbered from 1.
    _dumps = 0

    def _command(self):
        return [
            "valgrind",
            "--tool=callgrind",
            f"--callgrind-out-file={self.counts}",
            "--quiet",
            *self.OPTIONS,
            *super()._command(),
        ]

    @property
    def counts(self):
        return self.work_dir / "callgrind.out"

    def discard_instructions(self):
        """Starts a new count."""
        self.instructions()

    def instructions(self):
        """Returns the number of instructions since the last call, and the file with the profile."""
        self._tell("dump")
        self._dumps += 1

        path = self.work_dir / f"callgrind.out.{self._dumps}"
        for line in path.read_text(errors="replace").splitlines():
            if line.startswith("totals:"):
                return int(line.split()[1]), path
        raise SystemExit(f"{path} has no total")

    def wait_until_idle(self):
        """Waits until all threads sleep. A request on loopback wakes a thread before `send`
        returns, so the broker has then processed it.
        """
        deadline = time.monotonic() + IDLE_TIMEOUT_S
        # A single scan can miss a thread that another one wakes meanwhile.
        while self._has_running_thread() or self._has_running_thread():
            if time.monotonic() > deadline:
                raise SystemExit(f"the broker is not idle after {IDLE_TIMEOUT_S} s")

    def _has_running_thread(self):
        for thread in Path(f"/proc/{self.pid}/task").iterdir():
            # The thread may have ended. Its state follows its name, which is in parentheses.
            with suppress(OSError):
                if (thread / "stat").read_text().rsplit(") ", 1)[1].startswith("R"):
                    return True
        return False

    def _tell(self, command):
        """Sends a monitor command to the running callgrind."""
        done = subprocess.run(
            ["vgdb", f"--pid={self.pid}", command],
            capture_output=True,
            text=True,
            timeout=VGDB_TIMEOUT_S,
            check=False,
        )
        if done.returncode != 0:
            raise SystemExit(f"vgdb {command} failed\n{done.stdout}{done.stderr}")


def require_valgrind():
    install_if_missing("valgrind", lambda: shutil.which("valgrind"))
    missing = [name for name in ("valgrind", "vgdb") if shutil.which(name) is None]
    if missing:
        raise SystemExit(
            f"{' and '.join(missing)} not found: this needs valgrind (Debian, Ubuntu: apt-get"
            " install valgrind)"
        )
