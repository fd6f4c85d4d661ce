"""A broker whose instructions are counted by callgrind."""

import shutil
import subprocess

from benches.lib.side_by_side import Broker
from compat.lib.toolchains import install_if_missing

VGDB_TIMEOUT_S = 60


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
