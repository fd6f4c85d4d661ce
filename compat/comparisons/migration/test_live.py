"""Ottla as the KRaft brokers in the live migration of Apache Kafka 3.9 (KIP-866)."""

import os
import re
import shutil

import pytest

from compat.comparisons.migration.zookeeper import (
    Application,
    Node,
    ZooKeeper,
    program,
    start,
    wait_in_sync,
    write,
)
from compat.lib.harness import eventually

pytestmark = [pytest.mark.ottla, pytest.mark.slow, pytest.mark.timeout(1200)]
ENABLE = "zookeeper.metadata.migration.enable"
STANDARD_AUTHORIZER = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
}


class Migration:
    """A cluster in which the controller writes to both ZooKeeper and the metadata log, and whose
    brokers run Ottla.
    """

    def __init__(self, ctx):
        self.ctx, self.zookeeper = ctx, ZooKeeper(ctx, "3.9")
        *self.brokers, self.controller = (
            Node(ctx, "3.9", self.zookeeper, node_id, {}) for node_id in (1, 2, 3000)
        )
        self.quorum = {
            "controller.quorum.voters": f"3000@{self.controller.controller}",
            "controller.listener.names": "CONTROLLER",
            "listener.security.protocol.map": (
                "PLAINTEXT:PLAINTEXT,INTERNAL:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT"
            ),
        }
        start(self.brokers)
        self.application = Application(ctx, self.brokers)
        self.application.run("write", "commit")

        self.controller.settings |= {
            **self.quorum,
            **STANDARD_AUTHORIZER,
            "process.roles": "controller",
            "node.id": 3000,
            "listeners": f"CONTROLLER://{self.controller.controller}",
            "log.dirs": self.controller.data_dir,
        }
        write(self.controller.config, {**self.controller.settings, ENABLE: "true"})
        cluster_id = re.search(
            r"cluster.id=(.*)", (self.brokers[0].data_dir / "meta.properties").read_text()
        )[1]
        ctx.sh(
            *program(
                "kafka.tools.StorageTool",
                "format",
                f"--cluster-id={cluster_id}",
                "-c",
                self.controller.config,
            )
        )
        self.controller.launch()
        self.roll("kafka", {**self.quorum, ENABLE: "true"})
        eventually(
            lambda: "DUAL_WRITE" in self.controller.log_text(),
            "the controller has copied the metadata",
            timeout_s=60,
        )
        self.roll(
            "ottla",
            {
                **self.quorum,
                **STANDARD_AUTHORIZER,
                "process.roles": "broker",
                "metadata.log.max.record.bytes.between.snapshots": 1000,
            },
        )
        self.topic = ctx.topic(broker=self.brokers[0])
        ctx.produce(self.topic, ["new"], broker=self.brokers[0])

    def roll(self, kind, settings):
        """Restarts each broker in the middle of a transaction."""
        for node in self.brokers:
            self.application.run("write")
            node.stop()
            if not settings:
                shutil.rmtree(node.data_dir / "__cluster_metadata-0", ignore_errors=True)
            write(node.hand_over(kind).config, {**node.settings, **settings})
            start(self.brokers)
            wait_in_sync(self.ctx, node)
            self.application.run("commit")

    def verify(self):
        self.application.run("write", "commit")
        assert self.application.read()[-1] == f"offset {30 * self.application.commits}"
        assert self.ctx.read(self.topic, broker=self.brokers[0]) == [("null", "new")]
        self.ctx.topic(broker=self.brokers[0])


def test_finalization(ctx):
    """Ottla replaces the controller only after the migration is finalized."""
    migration = Migration(ctx)
    controller = migration.controller
    controller.stop()
    for settings in ({ENABLE: "true"}, {}):
        write(controller.config, {**controller.settings, **settings})
        for command in ("check", "serve"):
            assert (
                "cannot copy changes to ZooKeeper"
                in ctx.sh(os.environ["OTTLA_BIN"], command, controller.config, rc=1).all
            )
    controller.launch()
    # An admin client repeats its request after 30 s, and would find its own topic.
    eventually(lambda: "Kafka Server started" in controller.log_text(), "the controller runs", 60)
    migration.verify()
    migration.zookeeper.stop()
    controller.stop()
    controller.hand_over("ottla").launch()
    migration.verify()


def test_rollback(ctx):
    """The cluster returns to ZooKeeper with the changes that were made on Ottla."""
    migration = Migration(ctx)
    migration.roll("kafka", {**migration.quorum, ENABLE: "true"})
    migration.controller.stop()
    for path in ("/migration", "/controller"):
        ctx.sh(
            *program(
                "org.apache.zookeeper.ZooKeeperMain",
                "-server",
                migration.zookeeper.settings["zookeeper.connect"],
                "delete",
                path,
            )
        )
    migration.roll("kafka", {})
    migration.verify()
