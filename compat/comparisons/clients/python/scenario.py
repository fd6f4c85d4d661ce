"""The scenario that every Python client runs.

Each `*_client.py` passes an adapter for its library to `run`, which runs the steps and prints
`ok STEP` or `FAIL STEP reason` for each. The programs in other languages have the same steps and
records, which ../README.md describes. Some steps depend on the topics and groups of earlier ones.
"""

import os
import sys
import time
from collections import namedtuple
from functools import partial

from steps import run as run_steps

CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
# The size of a filled topic.
RECORD_COUNT = 200
PARTITIONS = 2
READ_BEFORE_RESTART = 120
WRITTEN_AFTER_RESTART = 100
WAIT_S = 90

Record = namedtuple("Record", "partition key value headers timestamp_ms")
Stored = namedtuple("Stored", "offset record")


def records(count, partitions, base_ms, first=0):
    """Record i goes to partition i % partitions, one millisecond after record i - 1; sizes vary,
    one key in ten is null.
    """
    for i in range(first, first + count):
        yield Record(
            partition=i % partitions,
            key=None if i % 10 == 9 else b"key-%d" % i,
            value=b"value-%d " % i + b"compressible text, " * (i % 20),
            headers=[("n", b"%d" % i), ("bytes", bytes([0, 255, i & 255]))],
            timestamp_ms=base_ms + i,
        )


def record_number(value):
    """Returns the number of the record with this value."""
    return int(value.split()[0].removeprefix(b"value-"))


def run(adapter, argv):
    """`argv`: BOOTSTRAP PREFIX scenario|before|after. Exits 1 if any step failed."""
    bootstrap, prefix, part = argv[1:4]
    scenario = Scenario(adapter(bootstrap), prefix)
    steps = {
        "scenario": scenario.steps(),
        "before": [("before", scenario.before)],
        "after": [("after", scenario.after)],
    }
    code = run_steps(steps[part])
    sys.stdout.flush()
    # Some clients have threads that keep running after a failed step. The result is already
    # printed, so exit at once.
    os._exit(code)


class Scenario:
    def __init__(self, client, prefix):
        self.client = client
        self.prefix = prefix
        self.base_ms = int(time.time() * 1000) - 3_600_000
        # The values that the step `group` has read and committed, for the step `resume`.
        self.committed_values = None

    def steps(self):
        return [
            ("create", self.create),
            *((f"codec-{codec}", partial(self.codec, codec)) for codec in CODECS),
            ("group", self.group),
            ("resume", self.resume),
            ("rebalance", self.rebalance),
            ("groups", self.groups),
            ("timestamps", self.timestamps),
            ("delete", self.delete),
        ]

    def create(self):
        topic = f"{self.prefix}-create"
        self.client.create_topic(topic, 3, {"retention.ms": "86400000"})
        wait_until(lambda: self.client.partition_count(topic) == 3, "3 partitions")
        equal(self.client.topic_config(topic, "retention.ms"), "86400000", "retention.ms")

    def codec(self, codec):
        self._fill_and_verify(f"{self.prefix}-{codec}", codec)

    def group(self):
        topic = f"{self.prefix}-group"
        self._fill_and_verify(topic)
        self.committed_values = self._consume_and_commit(topic, f"{self.prefix}-g", 80)

    def resume(self):
        """A second consumer of the group continues exactly at the committed offsets."""
        topic = f"{self.prefix}-group"
        remaining = RECORD_COUNT - len(self.committed_values)
        rest = self._consume_and_commit(topic, f"{self.prefix}-g", remaining, to_end=True)

        want = sorted(record.value for record in records(RECORD_COUNT, PARTITIONS, self.base_ms))
        equal(sorted(self.committed_values + rest), want, "values before and after the commit")

    def rebalance(self):
        """A second member takes half of the partitions, and the first one takes them back."""
        topic = f"{self.prefix}-rebalance"
        group = f"{self.prefix}-rg"
        all_partitions = {0, 1, 2, 3}
        self._create(topic, 4)

        first = self.client.member(topic, group)
        poll_until(
            [first], lambda: len(first.assignment()) == 4, "one member owns all 4 partitions"
        )

        second = self.client.member(topic, group)
        poll_until(
            [first, second],
            lambda: len(first.assignment()) == 2 and len(second.assignment()) == 2,
            "2 partitions each",
        )
        equal(
            first.assignment() | second.assignment(), all_partitions, "partitions of both members"
        )
        state, members = self.client.describe_group(group)
        equal((state.lower(), members), ("stable", 2), "described group")

        second.close()
        poll_until(
            [first], lambda: first.assignment() == all_partitions, "the one that stays takes over"
        )

        sent = list(records(40, 4, self.base_ms))
        self.client.produce(topic, sent, "none")
        got = []
        poll_until(
            [first], lambda: len(got) >= 40, "40 records after the take-over", on_values=got.extend
        )
        equal(sorted(got), sorted(record.value for record in sent), "records after the take-over")
        first.close()

    def groups(self):
        """The group of the step `rebalance` remains listed without members."""
        group = f"{self.prefix}-rg"
        if group not in self.client.list_groups():
            raise AssertionError(f"{group} is not listed")
        state, members = self.client.describe_group(group)
        equal((state.lower(), members), ("empty", 0), "group after both members left")

    def timestamps(self):
        topic = f"{self.prefix}-times"
        self._fill_and_verify(topic)

        def expect_offset(partition, after_ms, want):
            offset = self.client.offset_at(topic, partition, self.base_ms + after_ms)
            equal(offset, want, f"offset at +{after_ms} ms")

        # Partition 0 contains the records 0, 2, 4, ...: the first one at or after +41 ms is record
        # 42, at offset 21.
        expect_offset(partition=0, after_ms=41, want=21)
        expect_offset(partition=1, after_ms=41, want=20)
        expect_offset(partition=0, after_ms=0, want=0)
        expect_offset(partition=1, after_ms=199, want=99)

        past_end = self.client.offset_at(topic, 0, self.base_ms + 10_000)
        equal(past_end, None, "offset after the last record")
        equal(self.client.bounds(topic, 0), (0, RECORD_COUNT // PARTITIONS), "beginning and end")

    def delete(self):
        topic = f"{self.prefix}-create"
        self.client.delete_topic(topic)
        wait_until(lambda: self.client.partition_count(topic) == 0, "topic gone")

    def before(self):
        """The part of the scenario before the broker restarts; `after` is the second part."""
        topic = f"{self.prefix}-restart"
        self._fill_and_verify(topic)
        self._consume_and_commit(topic, f"{topic}-g", READ_BEFORE_RESTART)

    def after(self):
        """The group continues at its committed offsets, and reads the old and the new records."""
        topic = f"{self.prefix}-restart"
        group = f"{topic}-g"
        new_records = records(WRITTEN_AFTER_RESTART, PARTITIONS, self.base_ms, first=RECORD_COUNT)
        self.client.produce(topic, list(new_records), "none")

        state, members = self.client.describe_group(group)
        equal((state.lower(), members), ("empty", 0), "group after the restart")

        total = RECORD_COUNT + WRITTEN_AFTER_RESTART
        unread = total - READ_BEFORE_RESTART
        values = self._consume_and_commit(topic, group, unread, to_end=True)
        numbers = sorted(map(record_number, values))
        equal(len(set(numbers)), unread, "distinct records after the restart")

        new_numbers = [number for number in numbers if number >= RECORD_COUNT]
        equal(new_numbers, list(range(RECORD_COUNT, total)), "records produced after the restart")

    def _create(self, topic, partitions):
        self.client.create_topic(topic, partitions, {})
        wait_until(
            lambda: self.client.partition_count(topic) == partitions,
            f"{partitions} partitions of {topic}",
        )

    def _fill_and_verify(self, topic, codec="none"):
        """Creates and fills a topic. The acknowledged offsets of each partition must have no gaps,
        and every record must come back unchanged.
        """
        self._create(topic, PARTITIONS)
        sent = list(records(RECORD_COUNT, PARTITIONS, self.base_ms))
        acknowledged = self.client.produce(topic, sent, codec)

        all_offsets = list(range(RECORD_COUNT // PARTITIONS))
        for index in range(PARTITIONS):
            offsets = [offset for partition, offset in acknowledged if partition == index]
            equal(offsets, all_offsets, f"acknowledged offsets of partition {index}")

        for index in range(PARTITIONS):
            in_partition = [record for record in sent if record.partition == index]
            want = [Stored(offset, record) for offset, record in enumerate(in_partition)]
            equal(self.client.read(topic, index, len(want)), want, f"records of partition {index}")

    def _consume_and_commit(self, topic, group, count, to_end=False):
        """Returns the next `count` values of the group. With `to_end`, no others may follow."""
        member = self.client.member(topic, group)
        got = []
        # Read at most `count` records, because records that are not returned must not be committed
        # either.
        deadline = time.time() + WAIT_S
        while len(got) < count:
            if time.time() > deadline:
                raise AssertionError(f"{len(got)} of {count} records in {WAIT_S} s")
            got += member.poll(count - len(got))
        member.commit()

        if to_end:
            surplus = []
            for _ in range(3):
                surplus += member.poll(10)
            equal(surplus, [], "records after the last one")
        member.close()
        return got


def equal(got, want, what):
    if got != want:
        raise AssertionError(f"{what}: got {shorten(got)}, want {shorten(want)}")


def shorten(value):
    text = repr(value)
    return text if len(text) < 300 else text[:300] + "..."


def wait_until(condition, what):
    deadline = time.time() + WAIT_S
    while not condition():
        if time.time() > deadline:
            raise AssertionError(f"not within {WAIT_S} s: {what}")
        time.sleep(0.05)


def poll_until(members, condition, what, on_values=lambda values: None):
    """Polls all members in turn until the condition holds. Consumers only take part in a rebalance
    while they poll.
    """
    deadline = time.time() + WAIT_S
    while not condition():
        if time.time() > deadline:
            owned = [sorted(m.assignment()) for m in members]
            raise AssertionError(f"not within {WAIT_S} s: {what}; assignments {owned}")
        for member in members:
            on_values(member.poll(100))
