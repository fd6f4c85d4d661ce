"""Damages one file of a stopped node, starts the node, and compares its responses with the data that was written.

$CORRUPTIONS sets the number of corruptions of a single node, $REPLICA_CORRUPTIONS that of one node in a cluster of three. $DISK_SEED
selects other random choices. See docs/disk-failures.md.
"""
# The functions that loops define are called in the same iteration.
# ruff: noqa: B023

import os
import random
import re
import shutil

import pytest
from _corruption import METADATA_DIR, PARTITIONS, PLAIN, SETTINGS, Content, Tally, Writer, damage_a_file
from _raw_client import LATEST, Client, launch, new_seed

import replicas
from batches import batch
from cluster import BOTH, Cluster
from harness import CheckFailed, eventually, expect

pytestmark = pytest.mark.ottla

CORRUPTIONS = int(os.environ.get("CORRUPTIONS", "30"))
REPLICA_CORRUPTIONS = int(os.environ.get("REPLICA_CORRUPTIONS", "3"))
CORRUPTIONS_PER_DATA_SET = 200
CORRUPTIONS_PER_CLUSTER = 20
GROUP_OFFSET = 17
COORDINATOR_DIRS = ("__consumer_offsets-0", "__transaction_state-0")


class SingleNode:
    """A node with data from three leader epochs, and copies of its directory after a clean shutdown and after a kill."""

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
            eventually(lambda: checkpoint.exists() and checkpoint.read_text(), "a checkpoint of the cleaner", interval_s=0.02)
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

    def examine(self, damaged, findings):
        """Starts the node and returns the outcome."""
        if not launch(self.broker):
            return refusal(self.broker, damaged, findings)
        if damaged.offsets and damaged.path.parent.name in COORDINATOR_DIRS and not self.has_loaded(damaged.path.parent.name):
            self.remove_damaged_ranges(damaged.path)
            expect(self.has_loaded(damaged.path.parent.name), "the coordinator does not load without the damaged ranges")
        with Client(self.broker) as client:
            client.wait_s = 3
            if missing := {topic for topic, _ in PARTITIONS} - set(client.topics()):
                findings["topic is missing"] = str(missing)
                return None
            for content in self.contents:
                content.compare(client, findings, damaged.offsets_in(content.partition), self.broker.log_text)
            if client.committed_offset("group", PLAIN) != GROUP_OFFSET and not damaged.offsets_in(("__consumer_offsets", 0)):
                findings["committed offset has changed"] = ""
            if not findings and not damaged.offsets_in(PLAIN) and (offset := client.produce(PLAIN, self.writer.last)) != self.writer.last_offset:
                findings["retried batch is stored twice"] = f"at offset {offset}"
            end = client.offset_at(PLAIN, LATEST)
            if client.produce(PLAIN, batch([b"new"], timestamp=self.writer.timestamp)) != end or len(client.fetch(PLAIN, end).batches) != 1:
                findings["new batch is not readable"] = f"at offset {end}"
            client.init_producer("writer")
        return "damaged batches are lost" if damaged.offsets and damaged.path.parent.name != METADATA_DIR else "no effect"

    def has_loaded(self, partition):
        """Waits until a coordinator has loaded the partition or has failed to."""
        if not any(segment.stat().st_size for segment in (self.broker.data_dir / partition).glob("*.log")):
            return True
        pattern = rf"(coordinator loaded|records cannot be loaded).*{partition}"
        return eventually(lambda: re.search(pattern, self.broker.log_text()), f"the load of {partition}", interval_s=0.02)[1] == "coordinator loaded"

    def remove_damaged_ranges(self, segment):
        """Follows the procedure for a compacted topic without an intact replica in docs/disk-failures.md."""
        self.broker.stop()
        data = bytearray(segment.read_bytes())
        logged = re.findall(rf"{segment.parent.name}/{segment.name}.* positions=(\d+)\.\.(\d+)", self.broker.log_text())
        for start, end in sorted({(int(start), int(end)) for start, end in logged}, reverse=True):
            del data[start:end]
        segment.write_bytes(data)
        segment.with_suffix(".index").unlink(missing_ok=True)
        (segment.parent / "damaged-segments").unlink()
        expect("panicked" not in self.broker.log_text(), "the node has panicked")
        self.broker.log_path.unlink()
        expect(launch(self.broker), "the node does not start without the damaged ranges")


def refusal(broker, damaged, findings):
    last_line = [line for line in broker.log_text().splitlines() if line and " INFO " not in line][-1]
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


class ThreeNodes:
    """Three combined nodes. The first is the preferred leader of all topics, so that its replicas can be read after the damage."""

    def __init__(self, ctx, chance):
        replicated = {f"{topic}.replication.factor": 3 for topic in ("offsets.topic", "transaction.state.log")}
        fast = {"controller.quorum.fetch.timeout.ms": 1000, "controller.quorum.election.timeout.ms": 300, "replica.fetch.backoff.ms": 50,
                "replica.fetch.wait.max.ms": 50, "broker.heartbeat.interval.ms": 100}
        settings = {**SETTINGS, **replicated, **fast, "min.insync.replicas": 2, "log.cleaner.enable": "false"}
        self.nodes = Cluster(ctx, 3, "ottla", BOTH, settings).brokers
        self.victim = self.nodes[0]
        # Position in the victim's log after the last replacement of a replica.
        with Client(self.victim) as client:
            eventually(lambda: len(client.call("Metadata", 12, {"Topics": []})["Brokers"]) == 3, "three brokers", interval_s=0.02)
            writer = Writer(client, chance, replicas=(1, 2, 3))
            with Client(self.nodes[client.find_coordinator("writer", transactional=True) - 1]) as coordinator:
                writer.write(client, 26, coordinator)
            self.timestamp = writer.timestamp
            self.contents = [Content(client, partition) for partition in PARTITIONS]

    def write_without_victim(self):
        """Writes a batch in a new leader epoch, which the victim has to fetch."""
        with Client(self.nodes[1]) as client:
            leader = eventually(lambda: max(client.topics()[PLAIN[0]][0]["LeaderId"] - 1, 0), "another leader", interval_s=0.02)
        with Client(self.nodes[leader]) as client:
            self.timestamp += 1000
            client.produce(PLAIN, batch([b"written without the victim"], timestamp=self.timestamp))
            self.contents[0] = Content(client, PLAIN)

    def lead(self):
        """Waits until the victim is in sync, and makes it the leader."""
        with Client(self.victim) as client:
            def is_leader():
                partitions = [client.topics().get(topic, [{}])[0] for topic, _ in PARTITIONS]
                if any(len(partition.get("IsrNodes", ())) < 3 for partition in partitions):
                    return False
                client.call("ElectLeaders", 2, {"TopicPartitions": None, "TimeoutMs": 5000})
                return all(partition["LeaderId"] == 1 for partition in partitions)
            eventually(is_leader, "the damaged node leads again", timeout_s=10, interval_s=0.02)

    def replace_replica(self, topic):
        """Reassigns the partition without the victim, and adds it again."""
        with Client(self.nodes[1]) as client:
            for ids in ([2, 3], [1, 2, 3]):
                request = {"TimeoutMs": 30_000, "Topics": [{"Name": topic, "Partitions": [{"PartitionIndex": 0, "Replicas": ids}]}]}
                client.call("AlterPartitionReassignments", 0, request, lambda response: response["Responses"][0]["Partitions"][0])
                eventually(lambda: sorted(client.topics()[topic][0]["IsrNodes"]) == ids and (self.victim.data_dir / f"{topic}-0").exists() == (1 in ids),
                           f"the replicas of {topic} are {ids}", interval_s=0.02)

    def examine(self, damaged, findings):
        """Starts the victim and follows the procedures in docs/disk-failures.md until it serves all batches."""
        outcome = "repaired at startup or no effect"
        if not launch(self.victim):
            outcome = refusal(self.victim, damaged, findings)
            damaged.undo()
            expect(launch(self.victim), "the node does not start with the restored file")
        self.lead()
        if rejected := self.compare(damaged, findings):
            outcome = "replaced after CORRUPT_MESSAGE"
            for topic in rejected:
                self.replace_replica(topic)
            self.lead()
            expect(not self.compare(damaged, findings), "a fetch from the new replica fails")
        for topic, _ in () if findings else PARTITIONS:
            eventually(lambda: len({replicas.batches(node, topic, 0) for node in self.nodes}) == 1, f"the replicas of {topic} are equal", 2, 0.02)
        return outcome

    def compare(self, damaged, findings):
        """Returns the topics for which a fetch was rejected. No batch may be missing without an error."""
        with Client(self.victim) as client:
            return [content.partition[0] for content in self.contents if content.compare(client, findings, damaged.offsets_in(content.partition))]


@pytest.mark.timeout(180 + 30 * REPLICA_CORRUPTIONS)
def test_one_of_three(ctx):
    """Three replicas lose nothing if one is damaged."""
    seed = new_seed()
    tally, cluster = Tally(seed), None
    for number in range(REPLICA_CORRUPTIONS):
        chance = random.Random(f"{seed} {number}")
        cluster = cluster or ThreeNodes(ctx, chance)
        chance.choice([cluster.victim.stop, cluster.victim.kill9])()
        cluster.write_without_victim()
        damaged = damage_a_file(cluster.victim.data_dir, chance)
        outcome, findings = observe(cluster.examine, cluster.victim, damaged)
        tally.add(number, damaged, outcome, findings)
        if findings or (number + 1) % CORRUPTIONS_PER_CLUSTER == 0:
            ctx.close()
            # The nodes of the next cluster use the same directories.
            for node in cluster.nodes:
                node.work_dir.rename(f"{node.work_dir}-until-{number}")
            cluster = None
    tally.conclude()
