"""A clean Debian in a container of systemd-nspawn, without network access. By default, changes to
its files are discarded at the end.
"""

import os
import shutil
import signal
import subprocess
from contextlib import contextmanager

from compat.lib.build import need, once, run
from compat.lib.debian import debian_archive
from compat.lib.harness import eventually, expect
from compat.lib.paths import TARGET
from compat.lib.toolchains import install_if_missing

ENVIRONMENT = ["env", "-i", "PATH=/usr/sbin:/usr/bin:/sbin:/bin"]


def root_directory(ctx, with_systemd):
    """Returns the root file system for containers, which is unpacked once."""
    archive = debian_archive(ctx)
    root = TARGET / ("debian-systemd-rpm" if with_systemd else "debian-minimal")

    def unpack():
        shutil.rmtree(root, ignore_errors=True)
        root.mkdir()
        run(["tar", "--numeric-owner", "-xf", archive, "-C", root])
        if with_systemd:
            shutil.copy("/etc/resolv.conf", root / "etc")
            run(
                [
                    "chroot",
                    root,
                    "sh",
                    "-c",
                    "apt-get update && apt-get install --yes --no-install-recommends systemd rpm",
                ]
            )
        # Debian's installer writes this file, but debootstrap does not.
        (root / "etc/hosts").write_text("127.0.0.1 localhost\n")

    once(root.name, [], unpack)
    return root


def child_running(program, parent):
    """Returns the pid of the child of `parent` that runs `program`, or None."""
    children = subprocess.run(
        ["pgrep", "--parent", str(parent.pid), "--exact", program],
        capture_output=True,
        text=True,
        check=False,
    ).stdout
    return int(children) if children else None


class Machine:
    """A running container. `pid` is its first process, as the host sees it."""

    def __init__(self, ctx, pid):
        self.ctx = ctx
        self.pid = pid

    def command(self, script, user):
        """Returns the command that runs a Bash script in the container as this user."""
        # An outer shell runs as root and gets the script as `$0`. Like a login, it changes to the
        # user's home directory, ids and groups. It then starts the shell for the script.
        login = (
            f'export HOME=~{user}; cd "$HOME"; exec setpriv --reuid {user} --regid {user}'
            ' --init-groups bash -euo pipefail -c "$0"'
        )
        return [
            "nsenter",
            "--all",
            "--target",
            str(self.pid),
            *ENVIRONMENT,
            "bash",
            "-ec",
            login,
            script,
        ]

    def sh(self, script, user="root", rc=0):
        return self.ctx.sh(*self.command(script, user), rc=rc)

    def out(self, script, user="root"):
        return self.sh(script, user).out.strip()

    @contextmanager
    def broker(self, command_line, user):
        """Runs a broker on the default port during the block. It must then stop cleanly at
        SIGTERM.
        """
        log = self.ctx.work_dir / "broker.log"
        with log.open("a") as output:
            process = subprocess.Popen(
                self.command(f"exec {command_line}", user),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )

        def is_ready():
            assert process.poll() is None, f"the broker has ended:\n{log.read_text()}"
            # While `ottla ready` fails, this raises a CheckFailed, which eventually() retries.
            binary = command_line.split()[0]
            self.sh(f"{binary} ready", user)
            return True

        eventually(is_ready, "the broker responds")
        yield
        os.kill(child_running("ottla", process), signal.SIGTERM)
        expect(process.wait(60) == 0, "the broker did not stop cleanly", log.read_text())


@contextmanager
def machine(ctx, packages, boot=False, disk=None, shared=()):
    """Starts a container with the directory `packages` at /packages. With `boot`, its first process
    is systemd. With the root directory `disk`, changes are kept. The paths in `shared` are those of
    the host, read-only.
    """
    expect(os.geteuid() == 0, "systemd-nspawn requires root")
    install_if_missing("systemd-container", lambda: shutil.which("systemd-nspawn"))
    need("systemd-nspawn", "nsenter", "pgrep")

    root = disk or root_directory(ctx, with_systemd=boot)
    log = ctx.work_dir / "machine.log"
    command = [
        "systemd-nspawn",
        f"--directory={root}",
        f"--machine={ctx.unique('ottla')}",
        f"--bind-ro={packages}:/packages",
        *(f"--bind-ro={path}" for path in shared),
        *([] if disk else ["--volatile=overlay"]),
        "--private-network",
        "--register=no",
        "--keep-unit",
        "--console=pipe",
        *(["--boot"] if boot else ["sleep", "infinity"]),
    ]
    with log.open("w") as output:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output)

    def first_process():
        assert process.poll() is None, f"systemd-nspawn has ended:\n{log.read_text()}"
        return child_running("systemd" if boot else "sleep", process)

    pid = None
    try:
        pid = eventually(first_process, "the container starts")
        yield Machine(ctx, pid)
    finally:
        # The kernel ends all processes of a container with its first one.
        if process.poll() is None:
            os.kill(pid or process.pid, signal.SIGKILL)
        process.wait()
