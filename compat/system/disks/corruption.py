"""Test data for the corruption checks, the choice of a file to damage, and the comparison of
responses with the data.
"""

import itertools
import re
from collections import Counter, defaultdict
from dataclasses import dataclass
from pathlib import Path

from compat.lib.batches import batch, keyed_batch
from compat.lib.disks import MUTATORS, damage
from compat.lib.harness import expect
from compat.system.disks.raw_client import (
    CORRUPT_MESSAGE,
    EARLIEST,
    LATEST,
    Rejected,
    now_ms,
    split,
)

PLAIN, TRANSACTIONAL, COMPACTED = PARTITIONS = ("plain", 0), ("transactional", 0), ("compacted", 0)
METADATA_DIR = "__cluster_metadata-0"
# Segments roll by the timestamps of their records, which increase by one second per batch.
BATCHES_PER_SEGMENT = 12
SETTINGS = {
    "log.index.interval.bytes": 1024,
    "log.cleaner.backoff.ms": 20,
    "log.cleaner.dedupe.buffer.size": 2 << 20,
    "log.initial.task.delay.ms": 0,
    "log.flush.offset.checkpoint.interval.ms": 50,
    "log.flush.start.offset.checkpoint.interval.ms": 50,
    "log.retention.check.interval.ms": 50,
    "replica.high.watermark.checkpoint.interval.ms": 50,
    "metadata.log.max.record.bytes.between.snapshots": 2048,
    "offsets.topic.num.partitions": 1,
    "transaction.state.log.num.partitions": 1,
}


class Writer:
    """Writes idempotent, transactional and keyed batches, and remembers the last idempotent one."""

    def __init__(self, client, chance):
        self.chance = chance
        self.timestamp = now_ms() - 3_600_000
        for topic, _ in PARTITIONS:
            policy = "compact" if topic == COMPACTED[0] else "delete"
            client.create_topic(
                topic, {"segment.ms": BATCHES_PER_SEGMENT * 1000, "cleanup.policy": policy}
            )
        self.producer, self.sequence = client.init_producer(), 0

    def values(self):
        return [
            self.chance.randbytes(self.chance.choice([10, 100, 800]))
            for _ in range(self.chance.randint(1, 3))
        ]

    def write(self, client, rounds):
        client.find_coordinator("writer", transactional=True)
        producer = client.init_producer("writer")
        for _ in range(rounds):
            self.timestamp += 1000
            values = self.values()
            self.last = batch(values, *self.producer, self.sequence, timestamp=self.timestamp)
            self.last_offset = client.produce(PLAIN, self.last)
            self.sequence += len(values)
            client.produce(
                COMPACTED, keyed_batch(b"%d" % self.chance.randrange(20), values[0], self.timestamp)
            )
            client.produce(
                TRANSACTIONAL,
                batch(self.values(), *producer, 0, transactional=True, timestamp=self.timestamp),
                transactional_id="writer",
            )
            producer = client.end_transaction("writer", producer, self.chance.random() < 0.6)
        # Waits for the markers of the last transaction.
        client.init_producer("writer")


class Content:
    """The batches of a partition before the damage."""

    def __init__(self, client, partition):
        self.partition = partition
        self.start, self.end = (
            client.offset_at(partition, EARLIEST),
            client.offset_at(partition, LATEST),
        )
        self.batches = {found.offset: found for found in client.read(partition)}
        self.committed = {found.offset for found in client.read(partition, committed=True)}

    def compare(self, client, findings, damaged=frozenset(), log=lambda: ""):
        """Adds the differences to `findings`. Batches at the offsets in `damaged` may be missing,
        if a fetch fails or `log()` reports it.
        """
        start, end = (
            client.offset_at(self.partition, EARLIEST),
            client.offset_at(self.partition, LATEST),
        )
        if start > self.start:
            findings["log start offset increased"] = (
                f"{self.partition} starts at {start} instead of {self.start}"
            )
        received, rejected = self._consume(client, findings, start, end, damaged)
        for offset in sorted(set(self.batches) - received):
            if offset < start:
                continue
            if offset not in damaged:
                findings.setdefault(
                    "undamaged batch is not readable", f"{self.partition} at offset {offset}"
                )
            elif offset not in rejected and not re.search(
                rf"(WARN|ERROR).*{self.partition[0]}-0", log()
            ):
                findings.setdefault("loss is not reported", f"{self.partition} at offset {offset}")
        if not findings and received == set(self.batches):
            self._look_up_timestamps(client, findings)
        return rejected

    def _consume(self, client, findings, start, end, damaged):
        """Fetches from the offset of every batch, which uses every index entry. Returns the
        received and the rejected offsets.
        """
        received, rejected = set(), set()
        for offset, expected in self.batches.items():
            if expected.next_offset <= start or offset >= end:
                continue
            try:
                fetched = client.fetch(
                    self.partition, max(offset, start), committed=True, max_bytes=4096
                )
            except Rejected as error:
                rejected.add(offset)
                if error.code != CORRUPT_MESSAGE:
                    findings.setdefault(
                        "fetch fails with another error than CORRUPT_MESSAGE",
                        f"{self.partition} at offset {offset}: {error}",
                    )
                # A transaction whose marker is damaged may be readable only with read_uncommitted.
                if (
                    expected.is_transactional
                    and not expected.is_marker
                    and offset not in damaged
                    and expected.next_offset in damaged
                ):
                    received |= {
                        found.offset
                        for found in client.fetch(self.partition, offset, max_bytes=1).batches
                        if found == expected
                    }
                continue
            if fetched.last_stable_offset < fetched.high_watermark:
                findings.setdefault(
                    "transaction stays open",
                    f"{self.partition} at offset {fetched.last_stable_offset}",
                )
                fetched.batches += (
                    client.fetch(self.partition, max(offset, start), max_bytes=1).batches
                    if offset >= fetched.last_stable_offset
                    else []
                )
            for found in fetched.batches:
                if difference := self._difference(found, fetched):
                    findings.setdefault(
                        difference,
                        f"{self.partition} at offset {found.offset}, fetched from {offset}",
                    )
            if fetched.batches and fetched.batches[0].offset <= offset:
                received.add(offset)
        return received, rejected

    def _difference(self, found, fetched):
        expected = self.batches.get(found.offset)
        if found != expected:
            if not found.has_valid_crc:
                return "batch with an invalid checksum is served"
            if expected and found.content == expected.content:
                return "batch is served with a wrong leader epoch"
            # A damaged log start offset may uncover deleted batches.
            return None if found.next_offset <= self.start else "batch is served at a wrong offset"
        is_visible = not found.is_marker and found.offset not in fetched.aborted
        if found.offset < fetched.last_stable_offset and is_visible != (
            found.offset in self.committed
        ):
            return "outcome of a transaction has changed"
        return None

    def _look_up_timestamps(self, client, findings):
        for timestamp in sorted({found.timestamp for found in self.batches.values()})[::3]:
            expected = min(
                found.offset for found in self.batches.values() if found.timestamp >= timestamp
            )
            try:
                offset = client.offset_at(self.partition, timestamp)
            except Rejected as error:
                offset = error
            if offset != expected and (expected >= self.start):
                findings.setdefault(
                    "wrong offset for a timestamp",
                    f"{self.partition}: {offset} instead of {expected}",
                )


def kind_of(path):
    """Returns the name of a file without its offset, and with a prefix in internal topics."""
    name = re.sub(r"^\d{20}(-\d{10})?", "*", path.name)
    if path.parent.name == METADATA_DIR:
        return f"metadata {name}"
    return f"coordinator {name}" if path.parent.name.startswith("__") and name == "*.log" else name


@dataclass
class Damage:
    path: Path
    mutator: str
    changed: range
    # Base offsets of the batches in `changed`, if the file is a segment.
    offsets: frozenset
    before: bytes

    def __str__(self):
        return (
            f"{self.mutator} of {self.path.parent.name}/{self.path.name}, bytes"
            f" {self.changed.start} to {self.changed.stop}"
        )

    def offsets_in(self, partition):
        return (
            self.offsets
            if self.path.parent.name == f"{partition[0]}-{partition[1]}"
            else frozenset()
        )

    def is_named_in(self, log):
        return self.path.name in log and (
            self.path.parent.name in log or self.path.name == "meta.properties"
        )


def flip_header_bit(data, chance):
    """Flips a bit in the part of a batch that its checksum does not cover. Random flips rarely hit
    these 17 bytes.
    """
    batches = split(data)
    at = sum(
        len(found.data) for found in batches[: chance.randrange(len(batches))]
    ) + chance.randrange(17)
    return data[:at] + bytes([data[at] ^ 1 << chance.randrange(8)]) + data[at + 1 :]


def damage_a_file(data_dir, chance):
    """Damages one file. All kinds of files are equally likely, except that segments of topics get a
    quarter of all damage.
    """
    files = defaultdict(list)
    for path in sorted(data_dir.rglob("*")):
        # The content of the reserve is never read, and a single node does not use the committed
        # offset.
        if (
            path.name not in ("disk-reserve", "committed-offset")
            and path.is_file()
            and path.stat().st_size
            and path.suffix not in (".deleted", ".tmp")
            and not path.parent.name.endswith("-stray")
        ):
            files[kind_of(path)].append(path)
    while True:
        path = chance.choice(
            files["*.log" if chance.random() < 0.25 else chance.choice(sorted(files))]
        )
        before = path.read_bytes()
        batches = split(before) if path.suffix == ".log" else []
        mutator = chance.choice(
            [*MUTATORS, flip_header_bit, flip_header_bit] if batches else MUTATORS
        )
        if changed := damage(path, mutator, chance):
            break
    offsets, at = set(), 0
    for found in batches:
        if at < changed.stop and changed.start < at + len(found.data):
            offsets.add(found.offset)
        at += len(found.data)
    return Damage(path, mutator.__name__, changed, frozenset(offsets), before)


def known_gaps(damaged):
    """Returns the findings that docs/developing/repair-limits.md lists for this damage. They are
    counted, but do not fail the check.
    """
    kind = kind_of(damaged.path)
    if kind == "*.timeindex":
        return {"wrong offset for a timestamp"}
    if kind == "*.txnindex":
        return {"outcome of a transaction has changed"}
    if kind == "log-start-offset-checkpoint":
        return {"log start offset increased"}
    if kind != "*.log":
        return set()
    known = set()
    starts = list(
        itertools.accumulate((len(found.data) for found in split(damaged.before)), initial=0)
    )
    # Position of the damage in its batch. The base offset has the bytes 0 to 7, and the leader
    # epoch 12 to 15.
    position = damaged.changed.start - max(
        start for start in starts if start <= damaged.changed.start
    )
    if 12 <= position and position + len(damaged.changed) <= 16:
        known.add("batch is served with a wrong leader epoch")
    if position + len(damaged.changed) <= 8 and damaged.offsets_in(COMPACTED):
        known |= {
            "batch is served at a wrong offset",
            "loss is not reported",
            "undamaged batch is not readable",
        }
    if position == 0 and damaged.mutator == "truncate":
        known.add("loss is not reported")
    if any(found.is_marker and found.offset in damaged.offsets for found in split(damaged.before)):
        known.add("transaction stays open")
    return known


class Tally:
    """Outcomes of all corruptions, by kind of file."""

    def __init__(self, seed):
        self.seed = seed
        self.outcomes = defaultdict(Counter)
        self.failures = []

    def add(self, number, damaged, outcome, findings):
        """Returns whether the findings fail the check."""
        kind = kind_of(damaged.path)
        unknown = {
            name: detail for name, detail in findings.items() if name not in known_gaps(damaged)
        }
        self.outcomes[kind][" + ".join(sorted(findings)) or outcome] += 1
        self.failures += [
            f"corruption {number}, {damaged}: {name}: {detail}" for name, detail in unknown.items()
        ]
        return bool(unknown)

    def conclude(self):
        total = sum(self.outcomes.values(), Counter())
        rows = {"all files": total, **(self.outcomes if total.total() >= 100 else {})}
        for kind, outcomes in sorted(rows.items()):
            print(
                f"     seed {self.seed}, {kind}: {outcomes.total()} ("
                + "; ".join(f"{name}: {count}" for name, count in outcomes.most_common())
                + ")",
                flush=True,
            )
        expect(not self.failures, f"seed {self.seed}:\n" + "\n".join(self.failures))
