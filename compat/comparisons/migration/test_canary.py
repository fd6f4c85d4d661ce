"""The stages of docs/operating/canary.md, under load in a cluster of Apache Kafka with dedicated
controllers, TLS, SASL and an authorizer. The applications must not see errors.
"""

import json
import os
import re
import socket
import struct
import subprocess
from pathlib import Path

import pytest

from compat.comparisons.cluster.test_rolling import SETTINGS, Rolling
from compat.lib.batches import crc32c
from compat.lib.build import maven_jars
from compat.lib.cluster.base import BROKER, CONTROLLER
from compat.lib.harness import eventually
from compat.lib.ports import free_ports

pytestmark = [pytest.mark.ottla, pytest.mark.slow, pytest.mark.timeout(1800)]

HERE = Path(__file__).resolve().parent
CANARY = 4


class Trial:
    """The cluster with a canary. It and broker 1 have the option of the JMX exporter."""

    def __init__(self, ctx, release):
        self.ctx = ctx
        self.rolling = Rolling(ctx, role=CONTROLLER, release=release)
        self.broker = self.rolling.brokers[0]
        self.metrics = []

        self.add_exporter(self.broker)
        self.rolling.change([self.broker], "kafka")

        self.ottla("topic", "create", "quiet", "--replication-factor", 3)
        ctx.produce("quiet", ["original"], broker=self.broker)
        self.topics = [*self.rolling.topics, "quiet"]
        self.fingerprint = ctx.work_dir / "before.json"
        self.fingerprint.write_text(self.ottla("cluster", "fingerprint").out)

        self.canary = self.broker.cluster.add(BROKER, CANARY, "ottla")
        self.add_exporter(self.canary)
        self.canary.start(SETTINGS)
        self.broker.cluster.wait_for_broker_count(4)

    def add_exporter(self, node):
        (jar,) = maven_jars("jmx-agent", HERE / "agent.pom.xml").glob("*.jar")
        (port,) = free_ports(1)
        node.env["KAFKA_OPTS"] = f"-javaagent:{jar}=127.0.0.1:{port}:{HERE / 'exporter.yml'}"
        self.metrics += ["--metrics", f"{node.id}=http://127.0.0.1:{port}/metrics"]

    def ottla(self, *arguments, rc=0):
        env = {"OTTLA_BROKERS": self.broker.bootstrap}
        return self.ctx.sh(os.environ["OTTLA_BIN"], *arguments, rc=rc, env=env, timeout=180)

    def stage(self, verb, *options):
        self.ottla("canary", verb, CANARY, *self.topics, "--yes", *options)
        self.rolling.load.step(verb, {"kafka", "ottla"})

    def report(self, *options, broker=CANARY, rc=0):
        return json.loads(self.ottla("canary", "report", broker, *options, "-o", "json", rc=rc).out)

    def is_unregistered(self):
        decommission = self.ottla("broker", "decommission", CANARY, "--yes", "-o", "json")
        return json.loads(decommission.out)[0]["state"] == "unregistered"

    def differences(self):
        """Returns the differences to the fingerprint, apart from the defaults of a release."""
        compare = ("cluster", "fingerprint", "--compare", self.fingerprint, "-o", "json")
        comparison = json.loads(self.ottla(*compare, rc=None).out)
        assert comparison["is_complete"] and comparison["advanced"] > 0, comparison
        return [row for row in comparison["differences"] if row["kind"] != "topic_defaults"]


@pytest.mark.parametrize("release", ["3.9", None], ids=["3.9", "4.4"])
def test_stages(ctx, release):
    """Each stage passes its check, and each way back works."""
    trial = Trial(ctx, release)
    rolling = trial.rolling

    expect_a_way_back_during_the_copy(trial)
    trial.stage("follow", "--throttle", "20MiB")
    following = trial.report()
    assert (following["replicas"], following["leaders"]) == (10, 0)
    if not release:
        expect_no_new_partitions_while_cordoned(trial)

    trial.stage("lead")
    measured = ("canary", "report", CANARY, *trial.metrics, "--duration", "3s")
    print(trial.ottla(*measured).out)
    leading = trial.report(*measured[3:], "--no-compare")
    assert leading["leaders"] == 10
    java, canary = leading["usage"]
    assert None not in [*java.values(), *canary.values()], leading
    assert canary["produced_bytes_per_s"] > 0

    trial.stage("follow")
    assert trial.report()["leaders"] == 0
    expect_faults_are_reported(trial)

    trial.stage("leave")
    trial.ottla("broker", "decommission", CANARY, "--yes")
    trial.canary.stop()
    eventually(trial.is_unregistered, "the canary is unregistered", timeout_s=30)
    # Apache Kafka 3.9 does not list fenced brokers, so only its controller can confirm that.
    again = trial.ottla("cluster", "unregister", CANARY, rc=1)
    assert re.search("not.*registered", again.err, re.IGNORECASE)
    assert "decommission" not in trial.ottla("cluster", "health", rc=None).out
    assert trial.differences() == []

    rolling.change([trial.broker], "ottla")
    trial.ottla("cluster", "health", "--wait")
    assert trial.report(broker=trial.broker.id)["leaders"] > 0
    assert trial.differences() == []

    rolling.change(rolling.controllers, "ottla")
    trial.ottla("cluster", "health", "--wait")
    assert trial.differences() == []

    rolling.change([*rolling.controllers, trial.broker], "kafka")
    assert trial.differences() == []
    rolling.end()


def expect_a_way_back_during_the_copy(trial):
    """The canary fails during a throttled copy. No reassignment and no throttle must remain."""
    create = ("--create", "--topic", "large", "--replica-assignment", "1:2:3")
    trial.ctx.tool("kafka-topics", *create, broker=trial.broker)
    trial.ctx.produce("large", [os.urandom(50_000).hex() for _ in range(100)], broker=trial.broker)

    follow = ["canary", "follow", str(CANARY), "large", "--throttle", "20KiB", "--yes"]
    command = [os.environ["OTTLA_BIN"], *follow, "--brokers", trial.broker.bootstrap]
    with subprocess.Popen(command) as process:
        try:
            eventually(lambda: "large" in trial.ottla("reassign", "status").out, "the copy starts")
        finally:
            process.kill()
    trial.canary.kill9()

    trial.ottla("canary", "leave", CANARY, "large", "--yes")
    assert "no partitions are being moved" in trial.ottla("reassign", "status").out
    assert "throttled" not in trial.ottla("topic", "describe", "large").out

    trial.ottla("topic", "delete", "large", "--yes")
    trial.canary.start()
    trial.broker.cluster.wait_for_broker_count(4)
    # A clean restart, so that the reports do not name the crash.
    trial.canary.restart()
    trial.broker.cluster.wait_for_broker_count(4)


def expect_no_new_partitions_while_cordoned(trial):
    def is_placed_on_canary():
        name = trial.ctx.unique("new")
        trial.ottla("topic", "create", name, "--partitions", 4, "--replication-factor", 3)
        describe = ("topic", "describe", name, "-o", "json")
        (topic,) = json.loads(eventually(lambda: trial.ottla(*describe), "the topic exists").out)
        trial.ottla("topic", "delete", name, "--yes")
        return any(CANARY in partition["replicas"] for partition in topic["partitions"])

    # The broker reports the setting in its next heartbeat.
    trial.ottla("config", "set", f"broker/{CANARY}", "cordoned.log.dirs=*")
    eventually(lambda: not is_placed_on_canary(), "new partitions avoid the canary")
    trial.ottla("config", "set", f"broker/{CANARY}", "cordoned.log.dirs=")
    eventually(is_placed_on_canary, "the canary gets new partitions")


def expect_faults_are_reported(trial):
    """The canary gets another record with a valid checksum, and a client that is too old."""
    trial.canary.stop()
    segment = trial.canary.partition_dir("quiet") / f"{0:020}.log"
    batch = bytearray(segment.read_bytes().replace(b"original", b"modified"))
    batch[17:21] = struct.pack(">I", crc32c(bytes(batch[21:])))
    segment.write_bytes(batch)
    trial.canary.start()
    trial.rolling.wait_in_sync(trial.broker)

    produce_v2 = struct.pack(">hhih", 0, 2, 1, 6) + b"legacy"
    with socket.create_connection(("127.0.0.1", trial.canary.port)) as connection:
        connection.sendall(struct.pack(">i", len(produce_v2)) + produce_v2)
        assert connection.recv(1) == b""

    report = trial.report("quiet", rc=1)
    (difference,) = report["comparison"]["differences"]
    assert (difference["kind"], difference["brokers"]) == ("records", [CANARY])
    assert [row["client"]["client_id"] for row in report["refusals"]] == ["legacy"]
