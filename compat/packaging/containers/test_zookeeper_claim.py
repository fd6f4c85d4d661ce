"""Containers with KAFKA_ZOOKEEPER_CONNECT (decision 48). `ottla --container` runs without Docker,
against a real ZooKeeper.
"""

import os
import shutil
import signal
import subprocess

import pytest

from compat.comparisons.migration.zookeeper import Node, ZooKeeper, program, start
from compat.lib.beside import Beside
from compat.lib.harness import eventually
from compat.lib.ports import free_ports

pytestmark = [pytest.mark.ottla, pytest.mark.slow]
RELEASE = "3.9"
CLAIMED, RUNNING, REFUSED_BEFORE = (
    "has claimed this ZooKeeper",
    "another broker is running",
    "an earlier start found another broker",
)


class Container(Beside):
    """A process with its own port and volume, which starts at once."""

    def __init__(self, ctx, zookeeper, broker_id, settings=None):
        self.ctx, self.volume, self.address = (
            ctx,
            ctx.work_dir / ctx.unique("volume"),
            f"localhost:{free_ports(1)[0]}",
        )
        self.log_path = self.volume.with_suffix(".log")
        self.settings = {
            **zookeeper.settings,
            "opts": " ".join(zookeeper.options),
            "broker.id": broker_id,
            "log.dirs": self.volume,
            "listeners": f"PLAINTEXT://{self.address}",
            **(settings or {}),
        }
        ctx.processes.append(self)
        self.start()

    def start(self):
        env = {
            f"KAFKA_{key.upper().replace('.', '_')}": str(value)
            for key, value in self.settings.items()
        }
        with open(self.log_path, "wb") as log:
            self.process = subprocess.Popen(
                [os.environ["OTTLA_BIN"], "--container"], env=env, stdout=log, stderr=log
            )
        return self

    def log(self):
        return self.log_path.read_text()

    def wait_for(self, text):
        eventually(lambda: text in self.log(), f"{self.log_path} contains {text!r}", timeout_s=30)

    def serves(self):
        eventually(
            lambda: "is ready" in self.log() or self.process.poll() is not None,
            "the node starts or exits",
            timeout_s=30,
        )
        return self.process.poll() is None

    def exits(self, reason):
        assert self.process.wait(120) == 1, self.log()
        for text in (reason, "KAFKA_PROCESS_ROLES", "ottla zookeeper import"):
            assert text in self.log()

    def refuses(self, reason):
        self.exits(reason)
        assert not (self.volume / "meta.properties").exists()

    def ottla(self, *arguments):
        assert self.serves(), self.log()
        return self.ctx.sh(os.environ["OTTLA_BIN"], "-b", self.address, *arguments)


@pytest.fixture
def zookeeper(ctx):
    return ZooKeeper(ctx, RELEASE)


@pytest.mark.parametrize(
    ("ids", "reason"),
    [((1, 2, 3), CLAIMED), ((-1, -1, -1), CLAIMED), ((1, 1, 1), RUNNING)],
    ids=["ids", "no-ids", "same-id"],
)
def test_simultaneous_starts(ctx, zookeeper, ids, reason):
    """One of three brokers that wait for ZooKeeper starts. The others do not, even without it and
    with an empty ZooKeeper.
    """
    zookeeper.stop()
    brokers = [Container(ctx, zookeeper, broker_id) for broker_id in ids]
    for broker in brokers:
        broker.wait_for("ZooKeeper is unavailable")
        assert not broker.volume.exists()
    zookeeper.start()
    (winner,) = (broker for broker in brokers if broker.serves())
    brokers.remove(winner)
    winner.stop()
    zookeeper.stop()
    shutil.rmtree(zookeeper.data_dir)
    zookeeper.start()
    for broker in brokers:
        broker.refuses(reason)
        broker.start().refuses(REFUSED_BEFORE)
    assert winner.start().serves()


def test_staggered_starts(ctx, zookeeper):
    """The claim lasts while its broker is stopped, and applies to one chroot."""
    first = Container(ctx, zookeeper, 1)
    assert first.serves()
    Container(ctx, zookeeper, 2).refuses(f"broker 1 {CLAIMED}")
    first.stop()
    Container(ctx, zookeeper, 3).refuses(f"broker 1 {CLAIMED}")
    for broker_id, chroot in ((4, ""), (5, "/kafka/other")):
        assert Container(
            ctx,
            zookeeper,
            broker_id,
            {"zookeeper.connect": f"localhost:1,{zookeeper.address}{chroot}"},
        ).serves()


def test_restarts_of_the_broker(ctx, zookeeper):
    """A broker without an id starts again with a new volume, after a crash, and with a new
    address.
    """
    broker = Container(ctx, zookeeper, -1, {"create.topics": "first:3:1:compact,large:1:2"})
    assert broker.serves()
    assert "ZooKeeper is unused" in broker.log()
    assert "failed to create an initial topic" in broker.log()
    broker.stop()
    shutil.rmtree(broker.volume)
    assert "compact" in broker.start().ottla("topic", "describe", "first").out
    broker.ottla("produce", "--create", "second", "kept")
    broker.kill9()
    broker.settings["advertised.listeners"] = (
        f"PLAINTEXT://{broker.address.replace('localhost', '127.0.0.1')}"
    )
    assert broker.start().ottla("consume", "second", "--exit").lines == ["kept"]


@pytest.mark.parametrize("loses_data", [False, True])
def test_restart_of_zookeeper(ctx, zookeeper, loses_data):
    """The broker serves clients without ZooKeeper, and then renews its claim."""
    broker = Container(ctx, zookeeper, 1)
    assert broker.serves()
    reconnections = broker.log().count("ZooKeeper is available")
    zookeeper.kill9()
    broker.ottla("produce", "--create", "first", "value")
    if loses_data:
        shutil.rmtree(zookeeper.data_dir)
    zookeeper.start()
    eventually(
        lambda: broker.log().count("ZooKeeper is available") > reconnections,
        "the broker reconnects",
    )
    Container(ctx, zookeeper, 2).refuses(CLAIMED)
    assert broker.serves()


def test_expired_session(ctx, zookeeper):
    """Only a broker with the same id replaces a paused one, which then stops."""
    paused = Container(ctx, zookeeper, 1)
    assert paused.serves()
    paused.process.send_signal(signal.SIGSTOP)
    successor = Container(ctx, zookeeper, 1)
    assert successor.serves()
    Container(ctx, zookeeper, 2).refuses(CLAIMED)
    paused.process.send_signal(signal.SIGCONT)
    paused.exits(RUNNING)
    assert successor.serves()


def test_apache_kafka(ctx, zookeeper):
    """Apache Kafka starts despite the claim, and the node stops. Its registration, its topics and
    its volume each prevent a start.
    """
    earlier = Container(ctx, zookeeper, 1)
    assert earlier.serves()
    kafka = Node(ctx, RELEASE, zookeeper, 2, {})
    start([kafka])
    earlier.exits("a broker of Apache Kafka is registered")
    Container(ctx, zookeeper, 1).refuses("a broker of Apache Kafka is registered")
    ctx.sh(os.environ["OTTLA_BIN"], "-b", kafka.bootstrap, "produce", "--create", "first", "value")
    kafka.stop()
    Container(ctx, zookeeper, 1).refuses("this ZooKeeper has topics")

    def files():
        return {
            path: path.stat().st_mtime_ns
            for directory in kafka.log_dirs
            for path in directory.rglob("*")
        }

    before = files()
    Container(
        ctx,
        zookeeper,
        2,
        {"log.dirs": kafka.settings["log.dirs"], "zookeeper.connect": f"{zookeeper.address}/empty"},
    ).exits("is not empty")
    assert files() == before


@pytest.mark.parametrize("pattern", ["literal", "prefixed"])
def test_acls_in_zookeeper(ctx, zookeeper, pattern):
    """ACLs that a tool writes to ZooKeeper stop the node, and prevent a start."""
    broker = Container(ctx, zookeeper, 1)
    assert broker.serves()
    ctx.sh(
        *program(
            "kafka.admin.AclCommand",
            "--authorizer-properties",
            f"zookeeper.connect={zookeeper.settings['zookeeper.connect']}",
            "--add",
            "--deny-principal",
            "User:*",
            "--topic",
            "secret",
            "--resource-pattern-type",
            pattern,
        )
    )
    broker.exits("has ACLs")
    Container(ctx, zookeeper, 1).refuses("has ACLs")


def test_replicas(ctx, zookeeper):
    Container(ctx, zookeeper, 1, {"offsets.topic.replication.factor": 3}).refuses(
        "requires several brokers"
    )


def test_security(ctx):
    """ZooKeeper has TLS and a login, and the broker has the old authorizer."""
    settings = {
        "authorizer.class.name": "kafka.security.authorizer.AclAuthorizer",
        "create.topics": "hidden:1:1",
    }
    broker = Container(ctx, ZooKeeper(ctx, RELEASE, ("tls", "digest")), 1, settings)
    assert "hidden" not in broker.ottla("topic", "list").out
    broker.stop()
    broker.settings |= {"super.users": "User:ANONYMOUS", "create.topics": ""}
    assert "hidden" in broker.start().ottla("topic", "list").out
