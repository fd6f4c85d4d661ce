"""The commands in the README and the guides, run in the order of each page.

Each page has its own directory and namespaces, so that the commands can use their default ports and
host names. Invisible comments in the Markdown source control the run:

    <!-- test: file NAME -->         the next block is the content of this file; `append NAME`
                                     appends it
    <!-- test: run COMMANDS -->      commands that the page leaves to the reader; `start` and `stop`
                                     control the broker
    <!-- test: skip REASON -->       the next block is not run

The function `clients` uses a broker or a cluster with librdkafka and the Java client. Each page
with a complete configuration file calls it.
"""

import os
import re
import shlex
from pathlib import Path

import pytest

from compat.lib import toolchains
from compat.lib.harness import expect, expect_in
from compat.lib.paths import KAFKA_HOME, ROOT

PAGES = [ROOT / "README.md", ROOT / "CONTRIBUTING.md", *sorted((ROOT / "docs").rglob("*.md"))]

# Sets the loopback interface of the new namespace to IFF_UP, without a program that may not be
# installed.
LOOPBACK_UP = """
import fcntl, os, socket, struct, sys
fcntl.ioctl(socket.socket(), 0x8914, struct.pack("16sh14x", b"lo", 1))
os.execvp("bash", ["bash", *sys.argv[1:]])
"""
HOSTS = [
    "node-1",
    "node-2",
    "node-3",
    "broker-4",
    "broker-5",
    "broker-6",
    "controller-1",
    "controller-2",
    "controller-3",
]
PREAMBLE = """
set -eu
stop() { kill "$broker"; wait "$broker" || true; }
start() {
  ottla "$@" 2>>broker.log & broker=$!
  until ottla ready ${1:+--config "$1"} 2>/dev/null; \
do kill -0 "$broker" || { cat broker.log; exit 1; }; sleep 0.1; done
}
# node HOST CLUSTER_ID [FORMAT OPTIONS] formats and starts HOST.properties on a machine \
with that name and its own /var/lib/kafka.
node() {
  mkdir -p "$1/kafka"
  unshare --mount --uts sh -ec 'host=$1 id=$2; shift 2; \
mount --bind "$host" /var/lib; hostname "$host"
    ottla format --config "$host.properties" --cluster-id="$id" "$@"; \
exec ottla "$host.properties"' sh "$@" >"$1.log" 2>&1 &
}
# clients BOOTSTRAP_SERVERS [CLIENT_PROPERTIES]
clients() {
  "$CLIENT_PYTHON" "$GUIDES/librdkafka_clients.py" "$@"
  local java=(--bootstrap-server "$1" --topic java --command-config "${2:-/dev/null}")
  seq 1000 | command kafka-console-producer.sh "${java[@]}"
  command kafka-console-consumer.sh "${java[@]}" --group java --from-beginning \
--max-messages 1000 --timeout-ms 60000 | cmp - <(seq 1000)
}
mount --bind hosts /etc/hosts
# Interactive tools: the producer reads one line, and the consumer ends after one record.
kafka-console-producer.sh() { command kafka-console-producer.sh "$@" <<<hello; }
kafka-console-consumer.sh() { command kafka-console-consumer.sh "$@" --max-messages 1; }
trap 'kill $(jobs -p) 2>/dev/null || true; wait' EXIT
"""


def steps(page):
    """Yields the parts of the page's script. Every shell block is run, unless a directive skips
    it.
    """
    text = page.read_text()
    directive = None
    for comment, language, block in re.findall(
        r"^<!-- test: (.+?) -->$|^```(\w*)\n(.*?)^```$", text, re.MULTILINE | re.DOTALL
    ):
        if comment:
            verb, _, rest = comment.partition(" ")
            if verb == "run":
                yield rest
            else:
                expect(
                    verb in ("file", "append", "skip") and rest,
                    f"{page.name}: unknown directive: {comment}",
                )
                directive = (verb, rest)
            continue
        verb, rest = directive or (None, None)
        directive = None
        if verb in ("file", "append"):
            yield f"printf %s {shlex.quote(block)} {'>' if verb == 'file' else '>>'}{rest}"
        elif language == "sh" and verb != "skip":
            yield block


def run_page(ctx, page):
    script = "\n".join(steps(page))
    if not script:
        return None
    directory = ctx.work_dir / page.stem
    (directory / "bin").mkdir(parents=True)
    (directory / "bin" / "ottla").symlink_to(os.environ["OTTLA_BIN"])
    (directory / "hosts").write_text(
        Path("/etc/hosts").read_text()
        + "".join(f"\n127.0.2.{index} {host}" for index, host in enumerate(HOSTS, 1))
    )
    # Use the page's directory in place of /etc/kafka.
    (directory / "page.sh").write_text(PREAMBLE + script.replace("/etc/kafka/", f"{directory}/"))
    path = f"{directory / 'bin'}:{KAFKA_HOME / 'bin'}:{os.environ['PATH']}"
    # Only root may create a network namespace directly. In a chroot, user namespaces are not
    # permitted.
    namespace = (
        ["--net", "--mount"] if os.geteuid() == 0 else ["--map-root-user", "--net", "--mount"]
    )
    env = {
        "PATH": path,
        "KAFKA_HEAP_OPTS": "-Xmx128m",
        "CLIENT_PYTHON": toolchains.python_interpreter(),
        "GUIDES": str(Path(__file__).parent),
    }
    if "$APICURIO" in script:
        env["APICURIO"] = str(Path(toolchains.apicurio()[-1]).parent)
    return ctx.sh(
        "unshare",
        *namespace,
        "python3",
        "-c",
        LOOPBACK_UP,
        "-x",
        "page.sh",
        cwd=directory,
        env=env,
        timeout=240,
    )


@pytest.mark.ci
@pytest.mark.ottla
def test_complete_files_are_used():
    """Each complete configuration file is written by a step of its page, which then calls
    `clients`.
    """
    for page in PAGES:
        script = "\n".join(steps(page))
        files = len(re.findall("^process.roles=", page.read_text(), re.MULTILINE))
        expect(
            len(re.findall("process.roles=", script)) >= files,
            f"{page.name} has a configuration file that is not tested",
        )
        expect(
            not files or re.search(r"\bclients \S+:\d+", script),
            f"{page.name} does not call `clients`",
        )


@pytest.mark.ci
@pytest.mark.ottla
@pytest.mark.timeout(2700)
def test_commands(ctx):
    """The commands of the README and the guides work as printed."""
    toolchains.kcat()
    done = {str(page.relative_to(ROOT)): run_page(ctx, page) for page in PAGES}

    for page, expected in (
        ("README.md", "hello"),
        ("docs/using/quick-start.md", "hello"),
        ("docs/operating/secured-cluster.md", "hello"),
        ("docs/operating/tiered-storage.md", "first\nsecond"),
    ):
        expect_in(expected, done[page].out, done[page])
