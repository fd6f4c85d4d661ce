"""Test data for the corruption checks, the choice of a file to damage, and the comparison of
responses with the data.

A check fills three partitions with a Writer, and saves their Content. It then damages a file, and
compares what the broker serves with that content. Each kind of difference is a finding, and
`findings` maps its name to the details of one occurrence. A Tally counts the findings, and fails
the check for those that are not known gaps.
"""

import re
import time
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

# A partition is a pair of topic and index.
PLAIN = ("plain", 0)
TRANSACTIONAL = ("transactional", 0)
COMPACTED = ("compacted", 0)
PARTITIONS = (PLAIN, TRANSACTIONAL, COMPACTED)

# Positions in a batch. The checksum does not cover the bytes before it.
BASE_OFFSET_END = 8
LEADER_EPOCH_START = 12
LEADER_EPOCH_END = 16
CHECKSUM_START = 17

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
        for partition in PARTITIONS:
            topic, _ = partition
            policy = "compact" if partition == COMPACTED else "delete"
            client.create_topic(
                topic, {"segment.ms": BATCHES_PER_SEGMENT * 1000, "cleanup.policy": policy}
            )
        self.producer = client.init_producer()
        self.sequence = 0

    def values(self):
        return [
            self.chance.randbytes(self.chance.choice([10, 100, 800]))
            for _ in range(self.chance.randint(1, 3))
        ]

    def write(self, client, rounds):
        """Writes one batch to each partition per round."""
        client.find_coordinator("writer", transactional=True)
        transactional_producer = client.init_producer("writer")
        for _ in range(rounds):
            self.timestamp += 1000

            values = self.values()
            self.last = batch(values, *self.producer, self.sequence, timestamp=self.timestamp)
            self.last_offset = client.produce(PLAIN, self.last)
            self.sequence += len(values)

            key = b"%d" % self.chance.randrange(20)
            client.produce(COMPACTED, keyed_batch(key, values[0], self.timestamp))

            # Each transaction has a new producer epoch, so its sequence starts at 0.
            data = batch(
                self.values(),
                *transactional_producer,
                sequence=0,
                transactional=True,
                timestamp=self.timestamp,
            )
            client.produce(TRANSACTIONAL, data, transactional_id="writer")
            commit = self.chance.random() < 0.6
            transactional_producer = client.end_transaction(
                "writer", transactional_producer, commit
            )

        # Waits for the markers of the last transaction.
        client.init_producer("writer")


class Content:
    """The batches of a partition before the damage."""

    def __init__(self, client, partition):
        self.partition = partition
        self.start = client.offset_at(partition, EARLIEST)
        self.end = client.offset_at(partition, LATEST)
        # All batches by their base offset, and the base offsets of those with committed records.
        self.batches = {stored.offset: stored for stored in client.read(partition)}
        self.committed = {stored.offset for stored in client.read(partition, committed=True)}

    def compare(self, client, findings, damaged=frozenset(), log=lambda: ""):
        """Adds the differences to `findings`, and returns the offsets at which a fetch fails.

        Batches at the offsets in `damaged` may be missing if the broker reports the loss, either
        with a failed fetch or in its log, whose text `log()` returns.
        """
        start = client.offset_at(self.partition, EARLIEST)
        end = client.offset_at(self.partition, LATEST)
        if start > self.start:
            findings["log start offset increased"] = (
                f"{self.partition} starts at {start} instead of {self.start}"
            )

        received, rejected = self._fetch_each_batch(client, findings, start, end, damaged)

        topic, _ = self.partition
        missing = [offset for offset in sorted(set(self.batches) - received) if offset >= start]
        for offset in missing:
            if offset not in damaged:
                findings.setdefault("undamaged batch is not readable", self._place(offset))
            elif offset not in rejected and not re.search(rf"(WARN|ERROR).*{topic}-0", log()):
                findings.setdefault("loss is not reported", self._place(offset))

        if not findings and received == set(self.batches):
            self._look_up_timestamps(client, findings)
        return rejected

    def _fetch_each_batch(self, client, findings, start, end, damaged):
        """Fetches from the offset of every batch, which uses every index entry. Returns the
        received and the rejected offsets.
        """
        received = set()
        rejected = set()
        for offset, expected in self.batches.items():
            if expected.next_offset <= start or offset >= end:
                continue

            fetch_offset = max(offset, start)
            try:
                fetched = self._fetch_committed(client, fetch_offset, offset in damaged)
            except Rejected as error:
                rejected.add(offset)
                if error.code != CORRUPT_MESSAGE:
                    findings.setdefault(
                        "fetch fails with another error than CORRUPT_MESSAGE",
                        f"{self._place(offset)}: {error}",
                    )
                # A transaction whose marker is damaged may be readable only with read_uncommitted.
                has_lost_marker = _has_damaged_marker(expected, damaged)
                if has_lost_marker and expected in self._fetch_uncommitted(client, offset):
                    received.add(offset)
                continue

            if fetched.last_stable_offset < fetched.high_watermark:
                findings.setdefault(
                    "transaction stays open", self._place(fetched.last_stable_offset)
                )
                # The open transaction hides this batch from read_committed.
                if offset >= fetched.last_stable_offset:
                    fetched.batches += self._fetch_uncommitted(client, fetch_offset)

            self._compare_batches(fetched, offset, findings)
            if fetched.batches and fetched.batches[0].offset <= offset:
                received.add(offset)
        return received, rejected

    def _fetch_committed(self, client, offset, is_damaged):
        """Repeats the request while its response is empty, as it is during the rebuild of a
        transaction index.
        """
        deadline = time.monotonic() + client.wait_s
        while True:
            fetched = client.fetch(self.partition, offset, committed=True, max_bytes=4096)
            is_pending = not fetched.batches and offset < fetched.last_stable_offset
            if is_damaged or not is_pending or time.monotonic() > deadline:
                return fetched
            time.sleep(0.01)

    def _fetch_uncommitted(self, client, offset):
        """Returns a list with only the batch at this offset."""
        return client.fetch(self.partition, offset, max_bytes=1).batches

    def _compare_batches(self, fetched, offset, findings):
        for served in fetched.batches:
            if difference := self._difference(served, fetched):
                findings.setdefault(
                    difference, f"{self._place(served.offset)}, fetched from {offset}"
                )

    def _difference(self, served, fetched):
        """Returns the name of the finding for a batch of the response `fetched`, or None."""
        expected = self.batches.get(served.offset)
        if served != expected:
            if not served.has_valid_crc:
                return "batch with an invalid checksum is served"
            if expected and served.content == expected.content:
                return "batch is served with a wrong leader epoch"
            # A damaged log start offset may uncover deleted batches.
            was_deleted = served.next_offset <= self.start
            return None if was_deleted else "batch is served at a wrong offset"

        is_stable = served.offset < fetched.last_stable_offset
        is_visible = not served.is_marker and served.offset not in fetched.aborted
        was_visible = served.offset in self.committed
        if is_stable and is_visible != was_visible:
            return "outcome of a transaction has changed"
        return None

    def _look_up_timestamps(self, client, findings):
        """Checks the result of ListOffsets for every third timestamp."""
        batches = self.batches.values()
        timestamps = sorted({stored.timestamp for stored in batches})
        for timestamp in timestamps[::3]:
            expected = min(stored.offset for stored in batches if stored.timestamp >= timestamp)
            try:
                answer = client.offset_at(self.partition, timestamp)
            except Rejected as error:
                answer = error

            if answer != expected and expected >= self.start:
                findings.setdefault(
                    "wrong offset for a timestamp",
                    f"{self.partition}: {answer} instead of {expected}",
                )

    def _place(self, offset):
        return f"{self.partition} at offset {offset}"


def _has_damaged_marker(stored, damaged):
    """Returns whether this is an intact batch of a transaction whose marker is damaged. The Writer
    puts one batch in each transaction, so the marker is the next batch.
    """
    is_in_transaction = stored.is_transactional and not stored.is_marker
    return is_in_transaction and stored.offset not in damaged and stored.next_offset in damaged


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
        topic, index = partition
        return self.offsets if self.path.parent.name == f"{topic}-{index}" else frozenset()

    def is_named_in(self, log):
        return self.path.name in log and (
            self.path.parent.name in log or self.path.name == "meta.properties"
        )


def flip_header_bit(data, chance):
    """Flips a bit in the part of a batch that its checksum does not cover. Random flips rarely hit
    these 17 bytes.
    """
    batches = split(data)
    earlier_batches = batches[: chance.randrange(len(batches))]
    batch_start = sum(len(earlier.data) for earlier in earlier_batches)
    position = batch_start + chance.randrange(CHECKSUM_START)

    damaged = bytearray(data)
    damaged[position] ^= 1 << chance.randrange(8)
    return bytes(damaged)


def choose_mutator(chance, batches):
    """Returns a random mutator for a file with these batches. Only segments have any."""
    if not batches:
        return chance.choice(MUTATORS)
    # flip_header_bit is listed twice, which doubles its probability.
    return chance.choice([*MUTATORS, flip_header_bit, flip_header_bit])


def overlapping(batches, changed):
    """Yields the batches of a segment that have bytes in the range `changed`."""
    start = 0
    for stored in batches:
        end = start + len(stored.data)
        if start < changed.stop and changed.start < end:
            yield stored
        start = end


def damage_a_file(data_dir, chance):
    """Damages one file. All kinds of files are equally likely, except that segments of topics get a
    quarter of all damage.
    """
    files_by_kind = defaultdict(list)
    for path in sorted(data_dir.rglob("*")):
        if _is_in_use(path):
            files_by_kind[kind_of(path)].append(path)

    # A mutator may leave a file unchanged, so repeat until one has an effect.
    while True:
        kind = "*.log" if chance.random() < 0.25 else chance.choice(sorted(files_by_kind))
        path = chance.choice(files_by_kind[kind])
        before = path.read_bytes()
        batches = split(before) if path.suffix == ".log" else []

        mutator = choose_mutator(chance, batches)
        changed = damage(path, mutator, chance)
        if changed:
            offsets = frozenset(stored.offset for stored in overlapping(batches, changed))
            return Damage(path, mutator.__name__, changed, offsets, before)


def _is_in_use(path):
    """Returns whether this is a file with content that the broker reads."""
    # The content of the reserve is never read, and a single node does not use the committed offset.
    if path.name in ("disk-reserve", "committed-offset"):
        return False
    if path.suffix in (".deleted", ".tmp") or path.parent.name.endswith("-stray"):
        return False
    return path.is_file() and path.stat().st_size > 0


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
    if kind == "*.log":
        return _known_gaps_of_segment(damaged)
    return set()


def _position_in_batch(batches, position_in_segment):
    position = position_in_segment
    for stored in batches:
        if position < len(stored.data):
            break
        position -= len(stored.data)
    return position


def _known_gaps_of_segment(damaged):
    batches = split(damaged.before)
    # The range of the damage, relative to the batch in which it begins.
    start = _position_in_batch(batches, damaged.changed.start)
    end = start + len(damaged.changed)

    known = set()
    if LEADER_EPOCH_START <= start and end <= LEADER_EPOCH_END:
        known.add("batch is served with a wrong leader epoch")
    if end <= BASE_OFFSET_END and damaged.offsets_in(COMPACTED):
        known |= {
            "batch is served at a wrong offset",
            "loss is not reported",
            "undamaged batch is not readable",
        }
    if start == 0 and damaged.mutator == "truncate":
        known.add("loss is not reported")
    if any(stored.is_marker and stored.offset in damaged.offsets for stored in batches):
        known.add("transaction stays open")
    return known


class Tally:
    """Outcomes of all corruptions, by kind of file."""

    def __init__(self, seed):
        self.seed = seed
        self.outcomes = defaultdict(Counter)
        self.failures = []

    def add(self, number, damaged, outcome, findings):
        """Counts a corruption under the names of its findings, or under `outcome` if it has none.
        Returns whether the findings fail the check.
        """
        kind = kind_of(damaged.path)
        unknown = {
            name: detail for name, detail in findings.items() if name not in known_gaps(damaged)
        }
        label = " + ".join(sorted(findings)) if findings else outcome
        self.outcomes[kind][label] += 1
        self.failures += [
            f"corruption {number}, {damaged}: {name}: {detail}" for name, detail in unknown.items()
        ]
        return bool(unknown)

    def conclude(self):
        """Prints the counts, and fails if a finding is not a known gap."""
        overall = sum(self.outcomes.values(), Counter())
        rows = {"all files": overall}
        # Only a long run gets a row for each kind of file.
        if overall.total() >= 100:
            rows |= self.outcomes

        for kind, outcomes in sorted(rows.items()):
            counts = "; ".join(f"{name}: {count}" for name, count in outcomes.most_common())
            print(f"     seed {self.seed}, {kind}: {outcomes.total()} ({counts})", flush=True)
        expect(not self.failures, f"seed {self.seed}:\n" + "\n".join(self.failures))
