"""Replaces the nodes of an Apache Kafka cluster by Ottla one by one, and back, and restarts the
nodes of an Ottla cluster. The applications must not see errors.

The clients in `java/Load.java` record every response. Each step prints the longest interruption of
a partition for each kind of client. `compat/run --peer -s
compat/comparisons/cluster/test_rolling.py` shows the same for Apache Kafka. $ROLLING_ROUNDS sets
the number of rounds.
"""

import itertools
import os
import random
import re
import shutil
import time

import pytest

from compat.comparisons.cluster.load import KEPT, Load
from compat.lib import previous
from compat.lib.cluster.base import COMBINED, Node
from compat.lib.cluster.mixed import MixedCluster
from compat.lib.consumer_protocol import PROMPT
from compat.lib.harness import eventually, expect
from compat.lib.replicas import ASSIGNMENT, BROKERS, expect_same_bytes, power_cut

ROUNDS = int(os.environ.get("ROLLING_ROUNDS", "1"))
pytestmark = pytest.mark.timeout(1800 * ROUNDS)
SETTINGS = {
    "offsets.topic.replication.factor": "3",
    "transaction.state.log.replication.factor": "3",
    "transaction.state.log.min.isr": "2",
    "min.insync.replicas": "2",
    # Return leadership to the preferred leader soon after a node restarts. By default, this takes
    # minutes.
    "leader.imbalance.check.interval.seconds": "2",
    **{key: str(value) for key, value in PROMPT.items()},
}


def stop_and_clean_up(node):
    """Follows the notes of `ottla check` about the return to an old release."""
    node.stop()
    notes = node.cluster.ctx.sh(os.environ["OTTLA_BIN"], "check", node.properties_path).out
    for path in re.findall(r"move (\S+) out of the log directory", notes):
        shutil.rmtree(path)
    assert "remove directory.id" in notes
    for path in node.work_dir.glob("*/meta.properties"):
        path.write_text(re.sub("directory.id=.*\n", "", path.read_text()))


ENDS = {
    "stop": Node.stop,
    "kill9": Node.kill9,
    "power cut": power_cut,
    "stop and clean up": stop_and_clean_up,
}


class Rolling:
    """A cluster with clients, whose nodes are replaced one by one."""

    def __init__(self, ctx, kind="kafka", role=COMBINED, release=None):
        self.ctx = ctx
        cluster = MixedCluster(
            ctx, controllers=[kind] * len(BROKERS), role=role, settings=SETTINGS, release=release
        )
        if role != COMBINED:
            for node_id in BROKERS:
                cluster.broker(kind, node_id, settings=SETTINGS)
        cluster.wait_for_broker_count(len(BROKERS))
        self.brokers, self.controllers = cluster.brokers, cluster.controllers
        self.topics = [self._topic("written"), self._topic("copied"), self._topic("kept", KEPT)]
        addresses = [node.bootstrap for node in self.brokers]
        protocol = "classic" if release and release < "4.0" else "consumer"
        self.load = Load(ctx.work_dir, addresses, self.topics, protocol)
        ctx.processes.append(self.load)
        self.wait_in_sync(self.brokers[0])
        self.load.wait_until_steady()

    def change(self, nodes, kind=None, ends=("stop",), hurry=False):
        """Replaces the nodes one by one with this kind. `ends` lists the ways in which they are
        stopped, in turn.
        """
        for node, end in zip(nodes, itertools.cycle(ends)):
            self._change(node, kind or node.kind, end, hurry)

    def end(self):
        self.load.end()
        for topic in self.topics[:2]:
            expect_same_bytes(self.brokers, topic)

    def wait_in_sync(self, through, hurry=False):
        """Waits until all replicas are in sync and, unless `hurry` is set, all preferred leaders
        are elected.
        """

        def is_in_sync():
            result = self.ctx.tool("kafka-topics", "--describe", broker=through)
            rows = re.findall(
                r"Partition: \d+\s+Leader: (\S+)\s+Replicas: ([\d,]+)\s+Isr: ([\d,]*)", result.out
            )
            expect(len(rows) > 3 * len(BROKERS), "partitions", result)
            pending = [
                row
                for row in rows
                if sorted(row[1].split(",")) != sorted(row[2].split(","))
                or not (hurry or row[1].startswith(row[0]))
            ]
            expect(not pending, f"leader, replicas, ISR: {pending}")
            return True

        eventually(
            is_in_sync,
            "all replicas are in sync and the preferred leaders are elected",
            timeout_s=60,
            interval_s=0.5,
        )

    def _change(self, node, kind, end, hurry):
        was, began = node.kind, time.monotonic()
        ENDS[end](node)
        ended = time.monotonic()
        node.hand_over(kind).start()
        started = time.monotonic()
        self.wait_in_sync(next(broker for broker in self.brokers if broker is not node), hurry)
        times = (
            f"{ended - began:.1f} s to {end}, {started - ended:.1f} s to start,"
            f" {time.monotonic() - started:.1f} s until all replicas are in sync"
        )
        self.load.step(
            f"{node.role} {node.id}, {was} -> {kind}, {times}",
            {was, *(broker.kind for broker in self.brokers)},
        )

    def _topic(self, name, settings=None):
        topic = self.ctx.unique(name)
        words = [
            word
            for key, value in (settings or {}).items()
            for word in ("--config", f"{key}={value}")
        ]
        self.ctx.tool(
            "kafka-topics",
            "--create",
            "--topic",
            topic,
            "--replica-assignment",
            ASSIGNMENT,
            *words,
            broker=self.brokers[0],
        )
        return topic


@pytest.mark.ci
def test_there_and_back(ctx):
    """Three nodes of Apache Kafka are replaced by Ottla and back under load."""
    rolling, kind = Rolling(ctx), ctx.suite.kind
    if ROUNDS > 1:
        # Restart an Apache Kafka node as Apache Kafka, as a baseline for the comparison.
        rolling.change(rolling.brokers[:1], "kafka")
    for _ in range(ROUNDS):
        rolling.change(rolling.brokers, kind)
        rolling.change(rolling.brokers, "kafka")
    rolling.end()


@pytest.mark.slow
@pytest.mark.ottla
@pytest.mark.parametrize(
    "release", ["3.3", "3.4", "3.5", "3.6", "3.7", "3.8", "3.9", "4.0", "4.1", "4.2", "4.3"]
)
def test_older_release(ctx, release):
    """Three nodes of an older release are replaced by Ottla under load, and return to that
    release.
    """
    rolling = Rolling(ctx, release=release)
    check = ctx.sh(os.environ["OTTLA_BIN"], "check", rolling.brokers[0].properties_path).out
    assert f"Apache Kafka {release} or later can start" in check
    assert ("log.message.timestamp.after.max.ms=" in check) == (release < "4.0")
    for node in rolling.brokers:
        node.overrides["metadata.log.max.record.bytes.between.snapshots"] = "5000"
    rolling.change(rolling.brokers, "ottla")
    rolling.change(
        rolling.brokers, "kafka", ends=["stop and clean up" if release < "3.6" else "stop"]
    )
    rolling.end()


def test_apart(ctx):
    """Three controllers and then three brokers of Apache Kafka are replaced by Ottla under load."""
    rolling, kind = Rolling(ctx, role="controller"), ctx.suite.kind
    rolling.change(rolling.controllers, kind)
    rolling.change(rolling.brokers, kind)
    for _ in range(1, ROUNDS):
        rolling.change([*rolling.controllers, *rolling.brokers], ends=("stop", "kill9"))
        rolling.change([*rolling.brokers, *rolling.controllers], "kafka")
        rolling.change([*rolling.controllers, *rolling.brokers], kind)
    rolling.end()


@pytest.mark.ottla
@pytest.mark.slow
@pytest.mark.parametrize("role", [COMBINED, "controller"])
def test_previous_version(ctx, monkeypatch, role):
    """A cluster that the previous version of Ottla has created is upgraded and downgraded under
    load, also after crashes.
    """
    with monkeypatch.context() as patched:
        patched.setenv("OTTLA_BIN", previous.binary())
        rolling = Rolling(ctx, "ottla", role)
    nodes = list(dict.fromkeys([*rolling.controllers, *rolling.brokers]))
    for program in (os.environ["OTTLA_BIN"], previous.binary()):
        monkeypatch.setenv("OTTLA_BIN", program)
        rolling.change(nodes, ends=("stop", "kill9"))
        expect(
            all(os.path.samefile(f"/proc/{node.pid}/exe", program) for node in nodes),
            f"a node does not run {program}",
        )
    rolling.end()


def test_again_and_again(ctx):
    """Three nodes are restarted repeatedly under load."""
    seed = int(os.environ.get("ROLLING_SEED", random.randrange(1 << 32)))
    print(f"seed {seed}", flush=True)
    random.seed(seed)
    rolling = Rolling(ctx, ctx.suite.kind)
    for _ in range(6 * ROUNDS):
        rolling.change(
            [random.choice(rolling.brokers)],
            ends=[random.choice(["stop", "stop", "kill9", "power cut"])],
            hurry=random.random() < 0.7,
        )
    rolling.end()
