"""The switch of docs/operating/migration.md: an existing kafka.service starts Ottla, also after a
reboot, and then Apache Kafka again. Requires root.
"""

import os
import re
import shutil
from contextlib import contextmanager
from pathlib import Path

import pytest

from compat.lib.build import run
from compat.lib.harness import eventually
from compat.lib.paths import KAFKA_HOME, ROOT
from compat.packaging.packages.machine import machine, root_directory

pytestmark = [pytest.mark.containers, pytest.mark.ottla, pytest.mark.timeout(1200)]

GUIDE = ROOT / "docs/operating/migration.md"
# Like many public units, this one starts a daemon, and has a stop script that finds only a JVM.
UNIT = """
[Service]
Type=forking
User=kafka
Environment=LOG_DIR=/var/log/kafka
RuntimeDirectory=kafka
PIDFile=/run/kafka/pid
ExecStart=/bin/false
ExecStop=/opt/kafka/stop
SuccessExitStatus=143

[Install]
WantedBy=multi-user.target
"""
# `systemctl edit` and cp-ansible write this drop-in file.
OVERRIDE = """
[Service]
ExecStart=
ExecStart=/opt/kafka/start -daemon /etc/kafka/server.properties
"""
START = """#!/bin/sh
{java} -Xmx256m -XX:TieredStopAtLevel=1 -cp '/opt/kafka/libs/*' kafka.Kafka "$2" &
echo $! >/run/kafka/pid
"""
STOP = """#!/bin/sh
grep -q kafka.Kafka "/proc/$MAINPID/cmdline" && kill "$MAINPID"
"""
PROPERTIES = """
process.roles=broker,controller
node.id=1
listeners=PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093
controller.listener.names=CONTROLLER
controller.quorum.voters=1@localhost:9093
log.dirs=/var/lib/kafka
offsets.topic.replication.factor=1
offsets.topic.num.partitions=1
"""


def block(heading, language):
    """Returns the first code block after a heading of the guide."""
    section = GUIDE.read_text().split(f"\n## {heading}\n")[1]
    return re.search(rf"```{language}\n(.*?)```", section, re.DOTALL)[1]


def install(ctx, java):
    """Returns the root directory of a machine with Apache Kafka, Ottla and the drop-in file."""
    disk = ctx.work_dir / "disk"
    run(["cp", "--archive", root_directory(ctx, with_systemd=True), disk])
    shutil.copytree(KAFKA_HOME / "libs", disk / "opt/kafka/libs")
    shutil.copy(os.environ["OTTLA_BIN"], disk / "usr/bin/ottla")

    for name, text in {
        "etc/systemd/system/kafka.service": UNIT,
        "etc/kafka/server.properties": PROPERTIES,
        "opt/kafka/start": START.format(java=java),
        "opt/kafka/stop": STOP,
        "etc/systemd/system/kafka.service.d/override.conf": OVERRIDE,
        "root/zz-ottla.conf": block("Replace a node", "ini"),
    }.items():
        (disk / name).parent.mkdir(exist_ok=True)
        (disk / name).write_text(text)
    return disk


def program(debian):
    """Returns the name of the program that serves clients."""
    eventually(lambda: debian.sh("ottla ready"), "the broker responds", timeout_s=90)
    pid = debian.out("systemctl show kafka --value --property MainPID")
    return Path(debian.out(f"readlink /proc/{pid}/exe")).name


def test_switch_reboot_and_switch_back(ctx):
    java = Path(shutil.which("java")).resolve()
    disk = install(ctx, java)
    shared = [java.parents[1], *Path("/etc").glob("java-*")]

    @contextmanager
    def booted():
        with machine(ctx, ctx.work_dir / "disk/opt", boot=True, disk=disk, shared=shared) as debian:
            eventually(
                lambda: debian.sh("systemctl is-active multi-user.target"), "systemd has started"
            )
            yield debian
            debian.sh("systemctl reboot", rc=None)
            eventually(lambda: not Path(f"/proc/{debian.pid}").exists(), "the shutdown", 60)

    with booted() as debian:
        debian.sh(
            "useradd --system kafka; install -d -o kafka /var/lib/kafka /var/log/kafka;"
            " chmod +x /opt/kafka/start /opt/kafka/stop"
        )
        debian.sh(
            "ottla format --config /etc/kafka/server.properties --cluster-id $(ottla random-uuid);"
            " chown -R kafka /var/lib/kafka; systemctl enable --now kafka"
        )
        assert program(debian) == "java"
        debian.sh("ottla topic create t; ottla produce t one")
        debian.sh("ottla cluster fingerprint >before.json")

        debian.sh(block("Replace a node", "sh"))
        assert program(debian) == "ottla"
        debian.sh("ottla produce t two")

    assert (disk / "var/lib/kafka/.kafka_cleanshutdown").exists()
    assert "] INFO " in (disk / "var/log/kafka/server.log").read_text()

    with booted() as debian:
        assert program(debian) == "ottla"
        debian.sh(block("Switch back", "sh"))
        assert program(debian) == "java"
        assert debian.out("ottla consume t --exit").split() == ["one", "two"]
