"""The Docker daemon, the images under test, and containers that are removed when their check
ends.
"""

import os
import shutil
import subprocess
from pathlib import Path

from compat.lib.build import need
from compat.lib.debian import debian_archive
from compat.lib.harness import CheckFailed, eventually, expect
from compat.lib.paths import ROOT
from compat.lib.toolchains import install_if_missing

BASE = "ottla-compat-base"
# The tags of two targets of docker/Dockerfile: the default image, and the one with the tools.
SCRATCH = "ottla-compat:latest"
TOOLS = "ottla-compat:tools"
# Testcontainers for Node and Python parse the tag as a version of Confluent's image.
TOOLS_VERSIONED = "ottla-compat:8.0.0"


def responds():
    done = subprocess.run(["docker", "version"], capture_output=True, timeout=60, check=False)
    return done.returncode == 0


class Daemon:
    """A dockerd that the checks have started. It has the interface of the entries of
    Ctx.processes.
    """

    def __init__(self, log_path):
        # By default, dockerd changes the firewall to drop forwarded packets, including those
        # between the network namespaces of other checks. Without its rules, published ports work
        # through its proxy, but containers cannot reach other hosts.
        command = ["dockerd", "--iptables=false", "--ip-forward=false"]
        with open(log_path, "wb") as log:
            self.process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def stop(self):
        self.process.terminate()
        self.process.wait(60)


def start_daemon(ctx):
    """Starts dockerd unless one responds already. It stops when `ctx` is closed."""
    if shutil.which("docker") and responds():
        return

    install_if_missing("docker.io", lambda: shutil.which("dockerd"))
    need("docker", "dockerd")
    # The installation starts the daemon on machines with systemd.
    if responds():
        return

    expect(os.geteuid() == 0, "no Docker daemon responds, and only root can start one")
    log_path = ctx.work_dir / "dockerd.log"
    daemon = Daemon(log_path)
    ctx.processes.append(daemon)

    def has_exited():
        return daemon.process.poll() is not None

    eventually(lambda: has_exited() or responds(), f"dockerd responds; see {log_path}")
    expect(not has_exited(), f"dockerd failed to start:\n{log_path.read_text()[-1500:]}")


def import_base(ctx):
    """Creates a Debian base image with debootstrap, so that the checks need no image registry."""
    if ctx.sh("docker", "image", "inspect", BASE, rc=None).rc != 0:
        ctx.sh("docker", "import", debian_archive(ctx), BASE)


def build(ctx, scratch, tools=None, strimzi=None, client="docker", buildkit=False, binary=None):
    """Builds images of docker/Dockerfile from `binary` or $OTTLA_BIN.

    `scratch`, `tools` and `strimzi` are the tags for its three targets. A target whose tag is None
    is not built. `client` is the docker program.
    """
    context = ctx.work_dir / "context"
    shutil.copytree(ROOT / "docker", context / "docker")
    shutil.copy(ROOT / ".dockerignore", context)
    shutil.copy(ROOT / "LICENSE", context)
    shutil.copy(binary or os.environ["OTTLA_BIN"], context / "ottla")

    # The host's network may be the only one that reaches Debian's packages.
    options = (
        "--network=host",
        "--force-rm",
        "-f",
        "docker/Dockerfile",
        "--build-arg",
        f"BASE={BASE}",
        "--build-arg",
        "BINARY=ottla",
    )

    def build_image(tag, *target_option):
        command = [client, "build", *options, "-t", tag, *target_option, "."]
        ctx.sh(*command, cwd=context, env={"DOCKER_BUILDKIT": str(int(buildkit))}, timeout=200)

    if tools:
        build_image(tools, "--target=tools")
    if strimzi:
        build_image(strimzi, "--target=strimzi")
    if scratch:
        build_image(scratch)
    shutil.rmtree(context)


def buildkit_client():
    """Returns a docker program that supports BuildKit. Since version 23, this requires the buildx
    plugin.
    """
    for client in (Path(directory) / "docker" for directory in os.get_exec_path()):
        if client.is_file():
            usage = subprocess.run(
                [client, "build", "--help"],
                capture_output=True,
                text=True,
                env={**os.environ, "DOCKER_BUILDKIT": "1"},
                check=False,
            )
            # Only BuildKit has this option.
            if "--secret" in usage.stdout:
                return client
    raise CheckFailed("no docker program in PATH supports BuildKit; install the buildx plugin")


def compose_program():
    """Returns the command of Docker Compose: the plugin, or else the separate program."""
    plugin = subprocess.run(["docker", "compose", "version"], capture_output=True, check=False)
    if plugin.returncode == 0:
        return ["docker", "compose"]

    install_if_missing("docker-compose", lambda: shutil.which("docker-compose"))
    need("docker-compose")
    return ["docker-compose"]


def prepare(ctx):
    start_daemon(ctx)
    import_base(ctx)
    build(ctx, SCRATCH, TOOLS)
    ctx.sh("docker", "tag", TOOLS, TOOLS_VERSIONED)


def remove_containers(ctx):
    """Saves the logs of the remaining containers of the images in the check's directory, and
    removes them and the volumes of volume().
    """
    filters = ["--filter", f"ancestor={SCRATCH}", "--filter", f"ancestor={TOOLS}"]
    for name in ctx.sh("docker", "ps", "-aq", *filters).lines:
        (ctx.work_dir / f"{name}.log").write_text(logs(ctx, name))
        ctx.sh("docker", "rm", "--force", "--volumes", name, rc=None)
    for name in ctx.sh("docker", "volume", "ls", "-q", "--filter", "name=ottla-compat-").lines:
        ctx.sh("docker", "volume", "rm", name)


def volume(ctx):
    """Returns the name of a new volume."""
    return ctx.unique("ottla-compat")


def logs(ctx, container):
    result = ctx.sh("docker", "logs", container, rc=None)
    return result.out + result.err


def variables(settings):
    return [f"--env={name}={value}" for name, value in settings.items()]
