"""`ottla zookeeper rehearse`: the steps of docs/operating/zookeeper.md, while a cluster runs."""

import json
import os
import shutil

import pytest

from compat.comparisons.migration.test_import import add_metadata
from compat.comparisons.migration.zookeeper import Application, Node, ZooKeeper, start, wait_in_sync
from compat.lib.cluster.broker import Broker
from compat.lib.harness import eventually
from compat.lib.ports import free_ports, is_free

pytestmark = [pytest.mark.ottla, pytest.mark.slow, pytest.mark.timeout(1200)]


class RehearsalNode(Broker):
    """A node with a configuration that the rehearsal has created."""

    def __init__(self, ctx, config):
        super().__init__("ottla", config.with_suffix(""), ctx.tools)
        self.config = config
        ctx.register_broker(self)

    @property
    def properties_path(self):
        return self.config


def consecutive_free_ports(count):
    """Returns the first of `count` consecutive ports."""
    while True:
        (first,) = free_ports(1)
        if first < 60000 and all(is_free(port) for port in range(first, first + count)):
            return first


def copy_log_dirs(brokers, target):
    """Copies the directories of each broker at one instant, like a snapshot of its volumes."""
    for node in brokers:
        node.pause()
        for number, log_dir in enumerate(node.log_dirs):
            shutil.copytree(log_dir, target / f"{node.id}-{number}")
        node.resume()
    return sorted(target.iterdir())


@pytest.mark.parametrize(
    ("release", "security"), [("2.4", ()), ("3.9", ("digest",))], ids=["2.4", "3.9"]
)
def test_rehearsal(ctx, release, security):
    """The copies have the state of the cluster, which continues as if nothing had happened."""
    zookeeper = ZooKeeper(ctx, release, security)
    first, *_ = brokers = [Node(ctx, release, zookeeper, node_id, {}) for node_id in (1, 2, 3)]
    start(brokers)
    application = Application(ctx, brokers)
    application.run(*["write", "commit", "write", "abort"] * 3)
    add_metadata(ctx, first, zookeeper, release)
    records = application.read()
    wait_in_sync(ctx, first)

    def ottla(address, *arguments, rc=0):
        return ctx.sh(os.environ["OTTLA_BIN"], *arguments, "--brokers", address, rc=rc)

    def compare(address):
        options = ("--compare", before, "-o", "json")
        comparison = json.loads(ottla(address, "cluster", "fingerprint", *options, rc=None).out)
        assert comparison["is_complete"] and comparison["equal"] > 50, comparison
        return comparison["differences"]

    voters = ",".join(f"{node.id}@{node.controller}" for node in brokers)
    configs = (first.old_config, first.new_config)
    first.zookeeper("check", configs[0], "--output", configs[1], "--controllers", voters)
    before = ctx.work_dir / "before.json"
    before.write_text(ottla(first.bootstrap, "cluster", "fingerprint").out)
    copies = copy_log_dirs(brokers, ctx.work_dir / "copies")

    output, port = ctx.work_dir / "rehearsal", consecutive_free_ports(4)
    rehearse = ("rehearse", *configs, "--output", output, "--port", port, "--copies")
    assert "not a copy" in first.zookeeper(*rehearse, *first.log_dirs, rc=1).err
    assert "is in use" in first.zookeeper(*rehearse, *brokers[1].log_dirs, rc=1).err
    assert "If it is a copy" in first.zookeeper(*rehearse, *copies, rc=1).err
    for copy in copies:
        (copy / "ottla-rehearsal").touch()
    print(first.zookeeper(*rehearse, *copies))

    real_config = (first.new_config, "--override", f"log.dirs={copies[0]},{copies[1]}")
    refusal = ctx.sh(os.environ["OTTLA_BIN"], "check", *real_config, rc=1, env=first.env).out
    assert "a copy for a rehearsal" in refusal

    for config in sorted(output.glob("*.properties")):
        RehearsalNode(ctx, config).launch()
    address = f"127.0.0.1:{port}"
    ottla(address, "cluster", "health", "--wait", "1m")
    assert "no damage" in ottla(address, "scrub").out
    differences = compare(address)
    print(differences)
    # Only the settings that no longer exist differ, and the defaults of later releases.
    assert {row["kind"] for row in differences} <= {"topic_configs", "topic_defaults"}
    assert all(row["after"] is None for row in differences if row["kind"] == "topic_configs")

    ottla(address, "topic", "delete", "events", "--yes")
    eventually(lambda: "events" not in ottla(address, "topic", "list").out, "the topic is deleted")
    assert compare(first.bootstrap) == []
    assert application.read() == records
    application.run("write", "commit")
