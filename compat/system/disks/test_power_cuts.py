"""Cuts the power of a single node while clients write. In durable mode, everything that was
acknowledged must survive.

$POWER_CUTS sets the number of cuts under load, $DISK_SEED selects other random choices. See
docs/developing/evidence/disks.md.
"""

import contextlib
import os
import random
import shutil
import threading
import time
from collections import Counter
from typing import ClassVar

import pytest

from compat.lib.batches import HEADER, batch, keyed_batch
from compat.lib.disks import Disk
from compat.lib.harness import CheckFailed, expect
from compat.system.disks.raw_client import (
    CHECKED_FROM,
    LATEST,
    WAIT_S,
    Client,
    Disconnected,
    launch,
    new_seed,
    now_ms,
)

pytestmark = pytest.mark.ottla

CUTS = int(os.environ.get("POWER_CUTS", "8"))
# All data is read after every cut, so a long run starts again with an empty disk.
CUTS_PER_DISK = 20
# The power is cut after a random number of writes. About 40 of them complete during one
# transaction.
WRITES_PER_CUT = (5, 100)
# Probability of a further cut during the next start.
DURING_RECOVERY = 0.25
DURABLE = {"log.flush.interval.messages": 1}
# Segment rolls, compaction, checkpoints and metadata snapshots happen in the short time between two
# cuts.
SETTINGS = {
    "log.roll.ms": 60,
    "log.index.interval.bytes": 1024,
    "log.cleaner.backoff.ms": 20,
    "log.cleaner.dedupe.buffer.size": 2 << 20,
    "log.cleaner.min.cleanable.ratio": 0.01,
    "log.segment.delete.delay.ms": 20,
    "log.initial.task.delay.ms": 0,
    "log.flush.offset.checkpoint.interval.ms": 70,
    "replica.high.watermark.checkpoint.interval.ms": 70,
    "metadata.log.max.record.bytes.between.snapshots": 4096,
    "offsets.topic.num.partitions": 1,
    "transaction.state.log.num.partitions": 1,
}


class Lost(CheckFailed):
    """Acknowledged data is missing or has changed."""


def expect_batches(client, partition, acknowledged):
    """`acknowledged` contains the bytes of batches by offset. Returns all batches of the
    partition.
    """
    batches = client.read(partition)
    stored = {found.offset: found.content for found in batches}
    lost = [
        offset for offset, data in acknowledged.items() if stored.get(offset) != data[CHECKED_FROM:]
    ]
    if lost:
        raise Lost(
            f"{partition}: {len(lost)} of {len(acknowledged)} acknowledged batches are missing or"
            f" changed, the first at offset {min(lost)}"
        )
    return batches


class Workload:
    """A client with its record of acknowledgements. write() runs in a loop until the cut, and
    verify() after the restart.
    """

    topics: ClassVar = {}

    def __init__(self, chance):
        self.chance = random.Random(chance.random())
        self.acknowledged = {}

    def values(self):
        # Some batches span several pages, so that a cut can tear them.
        return [
            self.chance.randbytes(self.chance.choice([16, 100, 100, 700, 3000]))
            for _ in range(self.chance.randint(1, 3))
        ]

    def produce(self, client, partition, data, acknowledged, **options):
        offset = client.produce(partition, data, **options)
        if acknowledged.setdefault(offset, data) != data:
            raise Lost(f"{partition}: offset {offset} was acknowledged for two batches")


class PlainWrites(Workload):
    topics: ClassVar = {"plain": {}}

    def write(self, client):
        self.produce(
            client,
            ("plain", 0),
            batch(self.values(), timestamp=now_ms()),
            self.acknowledged,
            acks=self.chance.choice([1, -1]),
        )

    def verify(self, client):
        expect_batches(client, ("plain", 0), self.acknowledged)


class Reads(Workload):
    """A consumer at the end of the log. A batch that it has received must survive, even if the
    producer has no acknowledgement.
    """

    def write(self, client):
        fetched = client.fetch(("plain", 0), client.offset_at(("plain", 0), LATEST), wait_ms=50)
        self.acknowledged.update({found.offset: found.data for found in fetched.batches})

    def verify(self, client):
        expect_batches(client, ("plain", 0), self.acknowledged)


class IdempotentWrites(Workload):
    """Keeps its producer id across cuts and retries its last batch, which must be stored exactly
    once.
    """

    topics: ClassVar = {"idempotent": {}}
    producer, sequence, last = None, 0, None

    def write(self, client):
        self.producer = self.producer or client.init_producer()
        values = self.values()
        self.last = batch(values, *self.producer, self.sequence, timestamp=now_ms())
        self.sequence += len(values)
        self.produce(client, ("idempotent", 0), self.last, self.acknowledged)

    def verify(self, client):
        expect_batches(client, ("idempotent", 0), self.acknowledged)
        self.produce(client, ("idempotent", 0), self.last, self.acknowledged)
        stored = expect_batches(client, ("idempotent", 0), self.acknowledged)
        expect(
            len(stored) == len({found.content for found in stored}) == len(self.acknowledged),
            "an idempotent batch is stored twice",
        )


class Transactions(Workload):
    """Each transaction writes to two topics. It is visible in both or in none."""

    topics: ClassVar = {"left": {}, "right": {}}
    producer = None

    def __init__(self, chance):
        super().__init__(chance)
        self.acknowledged = {topic: {} for topic in self.topics}
        self.committed = []
        self.in_doubt = None

    def write(self, client):
        if not self.producer:
            client.find_coordinator("writer", transactional=True)
            self.producer = client.init_producer("writer")
        batches = {
            topic: batch(self.values(), *self.producer, 0, transactional=True, timestamp=now_ms())
            for topic in self.topics
        }
        for topic, data in batches.items():
            self.produce(
                client, (topic, 0), data, self.acknowledged[topic], transactional_id="writer"
            )
        commit = self.chance.random() < 0.7
        self.in_doubt = batches if commit else None
        self.producer = client.end_transaction("writer", self.producer, commit)
        self.committed += [batches] if commit else []
        self.in_doubt = None

    def verify(self, client):
        for topic in self.topics:
            expect_batches(client, (topic, 0), self.acknowledged[topic])
        # Ends the open transaction.
        self.producer = client.init_producer("writer")
        visible = {
            topic: [found.content for found in client.read((topic, 0), committed=True)]
            for topic in self.topics
        }
        if self.in_doubt and self.in_doubt["left"][CHECKED_FROM:] in visible["left"]:
            self.committed.append(self.in_doubt)
        self.in_doubt = None
        for topic in self.topics:
            if visible[topic] != [batches[topic][CHECKED_FROM:] for batches in self.committed]:
                raise Lost(
                    f"{topic}: {len(self.committed)} transactions were committed, but"
                    f" read_committed returns {len(visible[topic])} or others"
                )


class OffsetCommits(Workload):
    sent = committed = -1

    def write(self, client):
        if self.sent < 0:
            client.find_coordinator("group")
        self.sent += 1
        client.commit_offset("group", ("plain", 0), self.sent)
        self.committed = self.sent

    def verify(self, client):
        stored = client.committed_offset("group", ("plain", 0))
        if stored not in (self.committed, self.sent):
            raise Lost(f"offset {self.committed} was committed, but the group has {stored}")
        self.committed = stored


class CompactedWrites(Workload):
    """The last acknowledged record of a key must exist, unless a later record has replaced it."""

    topics: ClassVar = {"compacted": {"cleanup.policy": "compact"}}

    def __init__(self, chance):
        super().__init__(chance)
        self.keys = {}  # by record
        self.latest = {}  # offset by key

    def write(self, client):
        # Some keys are rare, so that their records are compacted many times.
        key = b"%d" % self.chance.randrange(self.chance.choice([5, 5, 200]))
        data = keyed_batch(key, self.values()[0], now_ms())
        self.keys[data[HEADER.size :]] = key
        self.produce(client, ("compacted", 0), data, self.acknowledged)
        self.latest[key] = max(self.acknowledged)

    def verify(self, client):
        stored = {}
        for found in client.read(("compacted", 0)):
            record = found.data[HEADER.size :]
            if (
                record not in self.keys
                or self.acknowledged.get(found.offset, found.data)[HEADER.size :] != record
            ):
                raise Lost(f"compacted: the record at offset {found.offset} has changed")
            stored[self.keys[record]] = found.offset
        if lost := [offset for key, offset in self.latest.items() if stored.get(key, -1) < offset]:
            raise Lost(
                f"compacted: the last records of {len(lost)} keys are missing, the first at offset"
                f" {min(lost)}"
            )


class TopicChanges(Workload):
    """Creates topics, writes to them immediately, and deletes old ones."""

    created = 0

    def __init__(self, chance):
        super().__init__(chance)
        self.deleted = set()

    def write(self, client):
        self.created += 1
        name = f"topic-{self.created}"
        client.create_topic(name)
        self.acknowledged[name] = {}
        self.produce(
            client, (name, 0), batch(self.values(), timestamp=now_ms()), self.acknowledged[name]
        )
        if len(self.acknowledged) > 8:
            oldest = next(iter(self.acknowledged))
            del self.acknowledged[oldest]
            client.delete_topic(oldest)
            self.deleted.add(oldest)

    def verify(self, client):
        existing = set(client.topics())
        if wrong := (set(self.acknowledged) - existing) | (self.deleted & existing):
            raise Lost(f"the creation or deletion of {sorted(wrong)} was undone")
        for name, acknowledged in self.acknowledged.items():
            expect_batches(client, (name, 0), acknowledged)


WORKLOADS = (
    PlainWrites,
    Reads,
    IdempotentWrites,
    Transactions,
    OffsetCommits,
    CompactedWrites,
    TopicChanges,
)


class Node:
    """A broker on its own disk, with one client per workload."""

    def __init__(self, ctx, disk, settings, chance, counts):
        self.disk, self.chance, self.counts = disk, chance, counts
        self.broker = ctx.new_broker({**SETTINGS, **settings}, start=False)
        self.broker.log_dirs = [disk.path / "data"]
        self.broker.start()
        self.start_s = 0.05
        self.workloads = [workload(chance) for workload in WORKLOADS]
        with Client(self.broker) as client:
            for workload in self.workloads:
                for topic, configs in workload.topics.items():
                    client.create_topic(topic, configs)

    def cut_under_load(self):
        """Cuts the power while the clients write. Before the first cut, every workload completes a
        write.
        """
        writes, failures, is_cut = (
            {type(workload).__name__: 0 for workload in self.workloads},
            [],
            threading.Event(),
        )
        wanted = self.chance.randint(*WRITES_PER_CUT)

        def is_time():
            return sum(writes.values()) >= wanted and (
                self.broker.starts > 1 or all(writes.values())
            )

        def run(workload, client):
            try:
                with client:
                    while True:
                        workload.write(client)
                        writes[type(workload).__name__] += 1
            except Exception as failure:  # noqa: BLE001
                if not (isinstance(failure, Disconnected) and is_cut.is_set()):
                    failures.append(failure)

        # Connect first. A thread that starts late would otherwise connect after the cut.
        threads = [
            threading.Thread(target=run, args=(workload, Client(self.broker)), daemon=True)
            for workload in self.workloads
        ]
        for thread in threads:
            thread.start()
        deadline = time.monotonic() + WAIT_S
        while not is_time() and not failures and time.monotonic() < deadline:
            time.sleep(0.005)
        is_cut.set()
        self.cut()
        for thread in threads:
            thread.join()
        if failures:
            raise failures[0]
        expect(is_time(), f"too few writes in {WAIT_S} s: {writes}")
        in_doubt = any(
            isinstance(workload, Transactions) and workload.in_doubt for workload in self.workloads
        )
        self.counts.update({"cuts under load": 1, "cuts during a commit": int(in_doubt), **writes})

    def cut(self):
        expect(self.broker.running(), f"the broker has exited:\n{self.broker.log_text()[-2000:]}")
        self.disk.power_cut(self.broker.process)
        log = self.broker.log_text()
        expect("panicked" not in log, f"the broker panicked:\n{log[-2000:]}")
        self.counts["torn tails"] += log.count("incomplete batch")
        compacted = self.broker.data_dir / "compacted-0"
        self.counts["interrupted compactions"] += any(compacted.glob("*.cleaned")) or any(
            compacted.glob("*.swap")
        )

    def restart(self):
        while self.chance.random() < DURING_RECOVERY:
            self.broker.launch()
            time.sleep(self.chance.uniform(0, self.start_s))
            self.cut()
            self.counts["cuts during startup"] += 1
        started = time.monotonic()
        expect(
            launch(self.broker),
            f"the broker does not start after a power cut:\n{self.broker.log_text()[-2000:]}",
        )
        self.start_s = time.monotonic() - started

    def verify(self):
        with Client(self.broker) as client:
            for workload in self.workloads:
                workload.verify(client)


def run_cuts(ctx, settings, cuts, seed, counts):
    chance = random.Random(seed)
    for first in range(0, cuts, CUTS_PER_DISK):
        with Disk(ctx.work_dir / "disk") as disk:
            node = Node(ctx, disk, settings, chance, counts)
            try:
                for _ in range(min(CUTS_PER_DISK, cuts - first)):
                    node.cut_under_load()
                    node.restart()
                    node.verify()
            except Exception as failure:
                node.broker.kill9()
                with contextlib.suppress(OSError):
                    shutil.copytree(node.broker.data_dir, node.broker.work_dir / "data")
                failure.args = (
                    (
                        f"seed {seed}, cut {counts['cuts under load']},"
                        f" {node.broker.work_dir.name}: {failure}"
                    ),
                )
                raise
            node.broker.kill9()


@pytest.mark.timeout(180 + 9 * CUTS)
def test_durable(ctx):
    """Nothing acknowledged is lost in durable mode."""
    seed, counts = new_seed(), Counter()
    run_cuts(ctx, DURABLE, CUTS, seed, counts)
    print(
        f"seed {seed}: " + ", ".join(f"{name}: {count}" for name, count in sorted(counts.items())),
        flush=True,
    )


def test_not_durable(ctx):
    """The check finds lost records without durable mode."""
    try:
        run_cuts(ctx, {}, CUTS_PER_DISK, new_seed(), Counter())
    except Lost as lost:
        print(f"{lost}", flush=True)
        return
    raise CheckFailed(
        f"{CUTS_PER_DISK} power cuts lost nothing without fsync, so they prove nothing about"
        " durable mode"
    )
