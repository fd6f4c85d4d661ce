"""Damages one file of a stopped node, starts the node, and compares its responses with the data
that was written.

$CORRUPTIONS sets the number of corruptions, and $DISK_SEED selects other random choices.
test_campaign.py damages a cluster. See docs/developing/evidence/disks.md.
"""
# The functions that loops define are called in the same iteration.
# ruff: noqa: B023

import os
import random
import re
import shutil
import subprocess

import pytest

from compat.lib.batches import batch
from compat.lib.harness import CheckFailed, eventually
from compat.system.disks.corruption import (
    METADATA_DIR,
    PARTITIONS,
    PLAIN,
    SETTINGS,
    Content,
    Tally,
    Writer,
    damage_a_file,
)
from compat.system.disks.raw_client import LATEST, Client, launch, new_seed

pytestmark = pytest.mark.ottla

CORRUPTIONS = int(os.environ.get("CORRUPTIONS", "30"))
CORRUPTIONS_PER_DATA_SET = 200
GROUP_OFFSET = 17
COORDINATOR_DIRS = ("__consumer_offsets-0", "__transaction_state-0")
DROPPED_UNSYNCED = re.compile("dropp(ed|ing) unsynced records")


class SingleNode:
    """A node with data from three leader epochs, and copies of its directory after a clean shutdown
    and after a kill.
    """

    def __init__(self, ctx, chance):
        self.broker = broker = ctx.new_broker(SETTINGS)
        with Client(broker) as client:
            self.writer = Writer(client, chance)
            client.find_coordinator("group")
        for epoch in range(3):
            with Client(broker) as client:
                self.writer.write(client, 14)
                client.commit_offset("group", PLAIN, GROUP_OFFSET - 2 + epoch)
                client.delete_records(PLAIN, client.read(PLAIN)[1].offset)
            checkpoint = broker.data_dir / "cleaner-offset-checkpoint"
            eventually(
                lambda: checkpoint.exists() and checkpoint.read_text(),
                "a checkpoint of the cleaner",
                interval_s=0.02,
            )
            broker.stop()
            # Compaction would change the expected batches.
            broker.start({"log.cleaner.enable": "false"} if epoch == 1 else {})
        with Client(broker) as client:
            self.writer.write(client, 3)
            self.contents = [Content(client, partition) for partition in PARTITIONS]
        self.copies = [broker.work_dir / "killed", broker.work_dir / "stopped"]
        broker.kill9()
        shutil.copytree(broker.data_dir, self.copies[0])
        broker.start().stop()
        shutil.copytree(broker.data_dir, self.copies[1])

    def restore(self, copy):
        shutil.rmtree(self.broker.data_dir)
        shutil.copytree(copy, self.broker.data_dir)
        self.is_clean = (copy / ".kafka_cleanshutdown").exists()

    def examine(self, damaged, findings):
        """Starts the node and returns the outcome."""
        if not launch(self.broker):
            return refusal(self.broker, damaged, findings)
        if (
            damaged.offsets
            and not self.is_clean
            and DROPPED_UNSYNCED.search(self.broker.log_text())
        ):
            return "unsynced batches are dropped"
        if (
            damaged.offsets
            and damaged.path.parent.name in COORDINATOR_DIRS
            and not self.has_loaded(damaged.path.parent.name)
        ):
            self.accept_loss(damaged.path.parent.name)
        with Client(self.broker) as client:
            client.wait_s = 3
            if missing := {topic for topic, _ in PARTITIONS} - set(client.topics()):
                findings["topic is missing"] = str(missing)
                return None
            for content in self.contents:
                content.compare(
                    client, findings, damaged.offsets_in(content.partition), self.broker.log_text
                )
            if client.committed_offset("group", PLAIN) != GROUP_OFFSET and not damaged.offsets_in(
                ("__consumer_offsets", 0)
            ):
                findings["committed offset has changed"] = ""
            if (
                not findings
                and not damaged.offsets_in(PLAIN)
                and (offset := client.produce(PLAIN, self.writer.last)) != self.writer.last_offset
            ):
                findings["retried batch is stored twice"] = f"at offset {offset}"
            end = client.offset_at(PLAIN, LATEST)
            if (
                client.produce(PLAIN, batch([b"new"], timestamp=self.writer.timestamp)) != end
                or len(client.fetch(PLAIN, end).batches) != 1
            ):
                findings["new batch is not readable"] = f"at offset {end}"
            client.init_producer("writer")
        return (
            "damaged batches are lost"
            if damaged.offsets and damaged.path.parent.name != METADATA_DIR
            else "no effect"
        )

    def has_loaded(self, partition):
        """Waits until a coordinator has loaded the partition or has failed to."""
        if not any(
            segment.stat().st_size for segment in (self.broker.data_dir / partition).glob("*.log")
        ):
            return True
        pattern = rf"(coordinator loaded|failed to load coordinator).*{partition}"
        return (
            eventually(
                lambda: re.search(pattern, self.broker.log_text()),
                f"the load of {partition}",
                interval_s=0.02,
            )[1]
            == "coordinator loaded"
        )

    def accept_loss(self, partition):
        """Gives up the damaged records of a coordinator, which then loads the others."""

        def has_loaded():
            command = [
                os.environ["OTTLA_BIN"],
                "repair",
                partition.removesuffix("-0"),
                "--accept-loss",
                "--yes",
                "-b",
                self.broker.bootstrap,
            ]
            subprocess.run(command, capture_output=True, timeout=60, check=False)
            return re.search(rf"coordinator loaded.*{partition}", self.broker.log_text())

        eventually(has_loaded, f"{partition} loads without the damaged records")


def refusal(broker, damaged, findings):
    last_line = [line for line in broker.log_text().splitlines() if line and " INFO " not in line][
        -1
    ]
    if not damaged.is_named_in(last_line):
        findings["refusal does not name the file"] = last_line
    return "refuses to start"


def observe(examine, broker, damaged):
    """Returns the outcome and the findings of `examine`, including failed requests and panics."""
    outcome, findings = None, {}
    try:
        outcome = examine(damaged, findings)
    except (CheckFailed, OSError) as failure:
        findings["request fails"] = str(failure).splitlines()[0]
    if "panicked" in broker.log_text():
        findings["panic"] = str(broker.log_path)
    return outcome, findings


@pytest.mark.timeout(180 + 6 * CORRUPTIONS)
def test_single_node(ctx):
    """A single node serves no wrong record."""
    seed = new_seed()
    tally = Tally(seed)
    for number in range(CORRUPTIONS):
        chance = random.Random(f"{seed} {number}")
        if number % CORRUPTIONS_PER_DATA_SET == 0:
            node = SingleNode(ctx, chance)
        node.restore(node.copies[number % 2])
        damaged = damage_a_file(node.broker.data_dir, chance)
        outcome, findings = observe(node.examine, node.broker, damaged)
        node.broker.kill9()
        if tally.add(number, damaged, outcome, findings):
            shutil.copy(node.broker.log_path, ctx.work_dir / f"corruption-{number}.log")
        node.broker.log_path.unlink()
    tally.conclude()
