"""Corruption campaign: damages many files of a cluster under load, and checks that the cluster
repairs all of them without an operator.

Each round stops or kills some nodes, starts reassignments and elections, damages files of running
and stopped nodes, and starts the nodes again. `ottla scrub` then replaces the weekly pass.
$CLUSTER_CORRUPTIONS sets the number of corruptions, and $DISK_SEED selects other random choices.
The seed does not repeat the timing, on which the files depend. See
docs/developing/evidence/disks.md.
"""

# The functions that loops define are called in the same iteration.
# ruff: noqa: B023

import contextlib
import itertools
import os
import random
import re
import shutil
import subprocess
import time
from collections import Counter

import pytest

from compat.lib.cluster.mixed import MixedCluster
from compat.lib.harness import eventually, expect
from compat.system.disks.cluster_damage import Damager
from compat.system.disks.corruption import kind_of
from compat.system.disks.load import (
    COMPACTED,
    DELETED_BATCHES,
    PARTITIONS,
    PLAIN,
    TOPICS,
    Load,
    Router,
)
from compat.system.disks.raw_client import Client, new_seed, split

pytestmark = pytest.mark.ottla

CORRUPTIONS = int(os.environ.get("CLUSTER_CORRUPTIONS", "100"))
CORRUPTIONS_PER_ROUND, ROUNDS_PER_CLUSTER = 50, 8
BROKERS, REPLICAS = (1, 2, 3, 4), 3
RECOVERY_TIMEOUT_S = 20
DEBUGGING_REPLICA_ID = -2
# The documented cases in which a node exits, and needs nothing but another start.
RESTART_REQUESTS = (
    "Start again when another replica is the leader",
    "Start the node again to repair the log",
)
SETTINGS = {
    "min.insync.replicas": 2,
    "offsets.topic.replication.factor": REPLICAS,
    "transaction.state.log.replication.factor": REPLICAS,
    "transaction.state.log.min.isr": 2,
    "offsets.topic.num.partitions": 2,
    "transaction.state.log.num.partitions": 2,
    # Many small segments and index entries, frequent checkpoints, compactions and snapshots.
    "log.roll.ms": 4000,
    "log.index.interval.bytes": 1024,
    "log.cleaner.backoff.ms": 1000,
    "log.cleaner.dedupe.buffer.size": 2 << 20,
    "log.initial.task.delay.ms": 0,
    "log.retention.check.interval.ms": 1000,
    "log.flush.offset.checkpoint.interval.ms": 2000,
    "log.flush.start.offset.checkpoint.interval.ms": 2000,
    "replica.high.watermark.checkpoint.interval.ms": 2000,
    "metadata.log.max.record.bytes.between.snapshots": 16384,
    "replica.fetch.backoff.ms": 100,
    "replica.fetch.wait.max.ms": 200,
}


class DamagedCluster:
    """Three dedicated controllers and four brokers, with clients that run until it is closed."""

    def __init__(self, ctx, chance, counts):
        self.chance, self.counts = chance, counts
        cluster = MixedCluster(ctx, 3, "ottla", settings=SETTINGS)
        self.controllers = cluster.controllers
        self.brokers = [cluster.broker("ottla", node_id, settings=SETTINGS) for node_id in BROKERS]
        self.nodes = self.controllers + self.brokers
        cluster.wait_for_broker_count(len(BROKERS))
        with Client(self.brokers[0]) as client:
            for topic, count in PARTITIONS.items():
                configs = (
                    {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": 0.2}
                    if topic == COMPACTED
                    else {}
                )
                client.create_topic(
                    topic, configs, [chance.sample(BROKERS, REPLICAS) for _ in range(count)]
                )
        self.load = Load(self.brokers, chance)
        self.router = Router(self.brokers, self.load.cancelled)
        self.damager = Damager(self.nodes, chance, self.record_damage)
        self.journal = ctx.work_dir / "journal.txt"
        self.note("started")

    def close(self):
        for node in self.nodes:
            node.kill9()
        self.load.close()
        self.router.close()
        self.counts.update(self.load.counts)
        self.counts["known gap, not injected: unused offset in a compacted log"] += (
            self.damager.skipped
        )

    def note(self, text):
        """Writes the journal, which shows the events that led to a finding."""
        with self.journal.open("a") as journal:
            print(
                f"{time.strftime('%H:%M:%S', time.gmtime())}.{int(time.time() % 1 * 1000):03}"
                f" {text}",
                file=journal,
            )

    def record_damage(self, node, path):
        topic, _, index = path.parent.name.rpartition("-")
        if topic in TOPICS:
            self.load.models[topic, int(index)].unscrubbed.add(
                f"{'running' if node.running() else 'stopped'} {kind_of(path)}"
            )

    def wait(self, condition, what):
        def is_met():
            self.load.check()
            for node in self.nodes:
                if not node.running() and any(text in node.log_text() for text in RESTART_REQUESTS):
                    self.counts["starts that were repeated, as by a service manager"] += 1
                    node.launch()
                assert node.running(), (
                    f"node {node.id} has exited: {node.log_text().splitlines()[-1:]}"
                )
            return condition()

        return eventually(is_met, what, RECOVERY_TIMEOUT_S, interval_s=0.1)

    def prepare(self):
        self.wait(
            lambda: min(len(model.acknowledged) for model in self.load.models.values()) >= 10,
            "records in all partitions",
        )
        for model in self.load.of(PLAIN)[::2]:
            model.start = model.acknowledged[DELETED_BATCHES].offset
            self.router.to_leader(
                model.partition, lambda client: client.delete_records(model.partition, model.start)
            )
        self.verify()

    def run_round(self, corruptions):
        chance = self.chance
        down = chance.sample(self.brokers, chance.choice([0, 1, 1, 2, 2])) + chance.sample(
            self.controllers, chance.randrange(2)
        )
        self.move_replicas()
        for node in down:
            end = chance.choice([node.stop, node.kill9])
            self.note(f"{end.__name__} of node {node.id}, which ran with {node.log_path.name}")
            self.counts[end.__name__] += 1
            end()
        for kind, description in self.damager.damage(corruptions, self.ends):
            self.note(description)
            self.counts["corruptions"] += 1
            self.counts[f"corruptions of {kind}"] += 1
        for node in down:
            node.launch()
        self.move_replicas()
        self.wait(self.in_sync_replicas, "all replicas are in sync")
        self.note("in sync")
        self.scrub()
        self.verify()

    def move_replicas(self):
        """Replaces a replica of some partitions, changes the order of others, and elects the
        preferred leaders.
        """
        states = self.states()
        for partition in self.chance.sample(sorted(states), self.chance.randrange(4)):
            replicas = self.chance.sample(BROKERS, REPLICAS)
            self.note(
                f"reassignment of {partition} from {states[partition]['ReplicaNodes']} to"
                f" {replicas}"
            )
            request = {
                "TimeoutMs": 30_000,
                "Topics": [
                    {
                        "Name": partition[0],
                        "Partitions": [{"PartitionIndex": partition[1], "Replicas": replicas}],
                    }
                ],
            }
            self.router.to_any(
                lambda client: client.call("AlterPartitionReassignments", 0, request)
            )
            self.counts["reassignments"] += 1
        self.router.to_any(
            lambda client: client.call(
                "ElectLeaders", 2, {"TopicPartitions": None, "TimeoutMs": 30_000}
            )
        )

    def states(self, node_id=None):
        topics = (
            self.router.to_broker(node_id, Client.topics)
            if node_id
            else self.router.to_any(Client.topics)
        )
        return {
            (topic, state["PartitionIndex"]): state
            for topic, states in topics.items()
            for state in states
        }

    def in_sync_replicas(self):
        """Returns the replicas by partition, once all brokers agree that they are in sync and that
        no reassignment is left.
        """
        views = [
            {
                partition: (state["ReplicaNodes"], sorted(state["IsrNodes"]))
                for partition, state in self.states(node_id).items()
            }
            for node_id in BROKERS
        ]
        lagging = {
            partition: state
            for partition, state in views[0].items()
            if len(state[0]) != REPLICAS or sorted(state[0]) != state[1]
        }
        expect(not lagging, f"replicas and ISR: {lagging}")
        expect(all(view == views[0] for view in views), "the brokers have different metadata")
        expect(
            not any(
                (node.data_dir / "__cluster_metadata-0/lost-offset").exists()
                for node in self.controllers
            ),
            "a controller lacks records",
        )
        return {partition: state[0] for partition, state in views[0].items()}

    def scrub(self):
        """Scrubs until nothing is found."""

        def is_clean():
            done = subprocess.run(
                [os.environ["OTTLA_BIN"], "scrub", "-b", self.brokers[0].bootstrap],
                capture_output=True,
                text=True,
                timeout=300,
                check=False,
            )
            self.note(f"ottla scrub\n{done.stdout}{done.stderr}")
            expect(done.returncode == 0, done.stdout + done.stderr)
            return True

        self.wait(is_clean, "a scrub finds no damage")

    def verify(self):
        with self.load.paused():
            replicas = self.wait(self.in_sync_replicas, "all replicas are in sync")
            self.ends = {}
            for model in self.load.models.values():
                model.unscrubbed.clear()
            for partition, ids in replicas.items():
                batches = self.wait(
                    lambda: self.compare_files(partition, ids),
                    f"the replicas of {partition} are equal",
                )
                self.ends[f"{partition[0]}-{partition[1]}"] = (
                    batches[-1].next_offset if batches[1:] else 0
                )
                if partition[0] in TOPICS:
                    self.read_replicas(self.load.models[partition], ids, batches)
            for (group, partition), offset in self.load.committed_offsets.items():
                found = self.router.to_coordinator(
                    group, lambda client: client.committed_offset(group, partition)
                )
                expect(
                    found == offset,
                    f"{group} has committed offset {offset} for {partition}, but gets {found}",
                )
        self.note("verified")

    def compare_files(self, partition, ids):
        """Compares the segments of the replicas, and returns the batches of one. Compaction removes
        other batches on each replica.
        """
        model = self.load.models.get(partition)
        logs = {
            node_id: stored_batches(
                self.brokers[node_id - 1], partition, model.start if model else 0
            )
            for node_id in ids
        }
        by_offset = {}
        for node_id, batches in logs.items():
            for found in batches:
                other = by_offset.setdefault(found.offset, found)
                # The cleaner rewrites batches.
                is_same = (
                    found.leader_epoch == other.leader_epoch
                    if partition[0] == COMPACTED or not model
                    else found == other
                )
                expect(is_same, f"the batch at offset {found.offset} differs on broker {node_id}")
            if model:
                model.check_batches(batches, model.start, 1 << 62)
        extents = {
            node_id: (
                len(batches) if model and partition[0] != COMPACTED else None,
                batches[-1].next_offset if batches else 0,
            )
            for node_id, batches in logs.items()
        }
        expect(
            len(set(extents.values())) == 1, f"numbers of batches and log end offsets: {extents}"
        )
        return logs[ids[0]] or [None]

    def read_replicas(self, model, ids, batches):
        """Reads each replica as a consumer, in small steps that use its indexes."""
        partition = model.partition
        timestamps = (
            [found.timestamp for found in self.chance.sample(batches, 4)]
            if partition[0] == PLAIN
            else []
        )
        for node_id in ids:
            offset = model.start

            def reaches_end():
                nonlocal offset
                while offset < batches[-1].next_offset:
                    fetched = self.router.to_broker(
                        node_id, lambda client: client.fetch(partition, offset, True, 16384)
                    )
                    with final(f"broker {node_id}"):
                        start, (offset, is_damaged) = offset, model.check_fetch(offset, fetched)
                        expect(
                            not is_damaged,
                            f"{partition}: a batch after offset {start} has an invalid checksum",
                        )
                    expect(
                        offset > start,
                        f"no records at offset {offset}; the last stable offset is"
                        f" {fetched.last_stable_offset}",
                    )
                return True

            self.wait(reaches_end, f"a consumer reads {partition} on broker {node_id}")
            for timestamp in timestamps:
                expected = min(found.offset for found in batches if found.timestamp >= timestamp)
                (found,) = self.wait(
                    lambda: [
                        self.router.to_broker(
                            node_id,
                            lambda client: client.offset_at(
                                partition, timestamp, DEBUGGING_REPLICA_ID
                            ),
                        )
                    ],
                    "ListOffsets",
                )
                expect(
                    found == expected,
                    f"{partition} on broker {node_id}: offset {found} instead of {expected} for"
                    f" timestamp {timestamp}",
                )


@contextlib.contextmanager
def final(where):
    """Turns a failed check into a failure that eventually() does not retry."""
    try:
        yield
    except AssertionError as failure:
        raise AssertionError(f"{where}: {failure}") from None


def stored_batches(node, partition, start):
    """Returns the batches of a replica from the offset `start` on. All of them must be intact."""
    found = []
    for path in sorted(node.partition_dir(*partition).glob("*.log")):
        data = b""
        with contextlib.suppress(FileNotFoundError):
            data = path.read_bytes()
        # Nothing reads or repairs the deleted records at the start of a segment.
        if int(path.stem) < start:
            data = data[max(data.find(start.to_bytes(8, "big") + b"\0\0"), 0) :]
        batches = split(data)
        expect(
            sum(len(batch.data) for batch in batches) == len(data)
            and all(batch.has_valid_crc for batch in batches),
            f"{path} is damaged",
        )
        found += [batch for batch in batches if batch.offset >= start]
    expect(
        all(first.next_offset <= second.offset for first, second in itertools.pairwise(found)),
        f"the offsets of {partition} decrease on node {node.id}",
    )
    return found


@pytest.mark.timeout(600 + 6 * CORRUPTIONS)
def test_campaign(ctx):
    """No acknowledged record is lost, no aborted record is visible, no gap comes without an error,
    and all replicas end up equal.
    """
    seed, counts, findings, started = new_seed(), Counter(), [], time.monotonic()
    for number in range(CORRUPTIONS):
        cluster, finding = DamagedCluster(ctx, random.Random(f"{seed} {number}"), counts), None
        try:
            cluster.prepare()
            for _ in range(ROUNDS_PER_CLUSTER):
                if counts["corruptions"] < CORRUPTIONS:
                    cluster.run_round(
                        min(CORRUPTIONS_PER_ROUND, CORRUPTIONS - counts["corruptions"])
                    )
        except AssertionError as failure:
            finding = str(failure)
        finally:
            cluster.close()
        logs = (
            log.read_text(errors="replace")
            for node in cluster.nodes
            for log in node.work_dir.glob("broker-*.log")
        )
        finding = next(
            (panic[0] for log in logs if (panic := re.search(r"panicked at.*\n.*", log))), finding
        )
        # The nodes of the next cluster use the same directories.
        evidence = ctx.work_dir / f"cluster-{number}"
        evidence.mkdir()
        for path in [cluster.journal, *(node.work_dir for node in cluster.nodes)]:
            path.rename(evidence / path.name)
        if finding:
            findings.append(f"{evidence}: {finding}")
            print(
                f"     seed {seed}, after {counts['corruptions']} corruptions: {findings[-1]}",
                flush=True,
            )
        else:
            shutil.rmtree(evidence)
        if counts["corruptions"] >= CORRUPTIONS or not counts["corruptions"]:
            break
    print(
        f"     seed {seed}, {time.monotonic() - started:.0f} s: "
        + "; ".join(f"{name}: {count}" for name, count in sorted(counts.items())),
        flush=True,
    )
    expect(not findings, f"seed {seed}:\n" + "\n".join(findings))
