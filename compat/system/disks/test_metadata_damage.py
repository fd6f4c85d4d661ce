"""Damaged KRaft files in clusters with nodes of Apache Kafka (`docs/developing/repair.md`)."""

import pytest

from compat.lib.cluster.mixed import MixedCluster
from compat.lib.harness import eventually, expect_in
from compat.system.disks.corruption import METADATA_DIR
from compat.system.disks.raw_client import Client

pytestmark = pytest.mark.ottla

SEGMENT = "00000000000000000000.log"


def flip(path, text):
    """Flips a bit in the first occurrence of `text`."""
    position = path.read_bytes().index(text)
    path.chmod(0o600)
    with path.open("r+b") as file:
        file.seek(position)
        file.write(bytes([text[0] ^ 1]))


def has(node, text):
    return any(
        text in segment.read_bytes() for segment in (node.data_dir / METADATA_DIR).glob("*.log")
    )


def test_controller_is_repaired_by_kafka(ctx):
    """A controller fetches its damaged records from a leader of Apache Kafka, which can then take
    over the repaired directory.
    """
    cluster = MixedCluster(ctx, ["kafka", "kafka", "ottla"])
    victim, broker = cluster.controllers[2], cluster.broker("ottla", 1)
    directory = victim.data_dir / METADATA_DIR
    with Client(broker) as client:
        client.create_topic("before-the-damage")
        eventually(lambda: has(victim, b"before-the-damage"), "the controller has the topic")
        victim.stop()
        flip(directory / SEGMENT, b"before-the-damage")
        flip(directory / "quorum-state", b"leaderEpoch")
        victim.start()
        eventually(
            lambda: (
                "metadata log repaired" in victim.log_text() and has(victim, b"before-the-damage")
            ),
            "the repair",
            timeout_s=60,
        )
        victim.stop()
        victim.hand_over("kafka").start()
        client.create_topic("after-the-damage")
        eventually(
            lambda: has(victim, b"after-the-damage"),
            "Apache Kafka follows the leader",
            timeout_s=60,
        )


def test_kafka_joins_a_damaged_leader(ctx):
    """A new broker of Apache Kafka gets a snapshot instead of the damaged records of the active
    controller.
    """
    cluster = MixedCluster(ctx, 1, "ottla")
    controller = cluster.controllers[0]
    with Client(cluster.broker("ottla", 1)) as client:
        client.create_topic("before-the-damage")
    flip(controller.data_dir / METADATA_DIR / SEGMENT, b"before-the-damage")
    with Client(cluster.broker("kafka", 2)) as client:
        expect_in("before-the-damage", client.topics())
    expect_in("replaced damaged metadata with a new snapshot", controller.log_text())
