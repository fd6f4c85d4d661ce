"""Chooses and applies the damage of one round of the corruption campaign.

Any file of any node can be damaged, as long as each record keeps an intact copy:

- The replicas of a partition are damaged at different offsets.
- A running node is damaged in place, and only in records that all replicas had when the round
  began. Its active segments are not truncated.
- Only a stopped node loses a complete `.log` file, and only if the indexes remain. Without them,
  the segment counts as deleted by an operator.
- In a compacted log, no batch gets another offset that is unused. This is a known gap, which only
  `ottla scrub --compare` finds. `skipped` counts it.
- Only one replica of a partition loses its `partition.metadata`, because a broker may then discard
  the whole replica.
- Of a KRaft file and the file that protects it, only one is damaged between two starts of a node.
- `meta.properties` is not damaged, because an operator must restore it.
"""

import contextlib
import math
import os
import re
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from compat.lib.cluster.base import Node
from compat.lib.disks import truncate
from compat.system.disks.corruption import METADATA_DIR, choose_mutator, kind_of, overlapping
from compat.system.disks.load import COMPACTED
from compat.system.disks.raw_client import split

# The content of the reserve is never read.
UNUSED = re.compile(r"disk-reserve|.*\.(deleted|tmp|cleaned|swap|part|damaged)")
# The KRaft files that protect each other form a group. The segments belong to the group "log".
KRAFT_GROUPS = {"quorum-state": "state", "quorum-state.copy": "state", "synced-offset": "log"}
# The size of the base offset, which is the first field of a batch.
BASE_OFFSET_BYTES = 8
# Earlier damage can make a batch claim a huge range of offsets, of which only this many count.
OFFSETS_PER_BATCH_MAX = 1000


class Target(NamedTuple):
    """A file of a node."""

    node: Node
    path: Path

    @property
    def is_metadata(self):
        return self.path.parent.name == METADATA_DIR

    def exclusive_group(self):
        """Returns the key of the group of files of which only one may be damaged, or None."""
        if self.path.name == "partition.metadata" and not self.is_metadata:
            return self.path.parent.name

        if self.is_metadata and self.path.suffix == ".log":
            group = "log"
        else:
            group = KRAFT_GROUPS.get(self.path.name)
        return (self.node.id, self.node.starts, group) if group else None


@dataclass
class Change:
    """The planned damage of one file."""

    mutator: Callable
    before: bytes
    after: bytes
    # The batches in `before`. Only segments have any.
    batches: list
    # The positions from the first to the last changed byte.
    changed: range
    # The offsets of the records in the batches with changed bytes.
    offsets: set

    def describe(self, path):
        text = (
            f"{self.mutator.__name__} of {path.parent.name}/{path.name},"
            f" bytes {self.changed.start} to {self.changed.stop} of {len(self.before)}"
        )
        if self.offsets:
            text += f", offsets {min(self.offsets)} to {max(self.offsets)}"
        return text


class Damager:
    """Damages the files of `nodes`. Calls `announce` with the node and the path before a change."""

    def __init__(self, nodes, chance, announce):
        self.nodes = nodes
        self.chance = chance
        self.announce = announce
        # The damaged file of each exclusive group.
        self.damaged_in_group = {}
        self.skipped = 0

        # The state of the current round. The keys are the names of partition directories.
        self.ends = {}
        self.damaged_offsets = defaultdict(set)
        self.damaged_paths = set()

    def damage(self, count, ends):
        """Runs a round, and yields the kind and a description of `count` corruptions. `ends` has
        the offset up to which all replicas are equal, by the name of their directory.
        """
        self.ends = ends
        self.damaged_offsets = defaultdict(set)
        self.damaged_paths = set()

        targets_by_kind = defaultdict(list)
        for node in self.nodes:
            for path in _files(node):
                targets_by_kind[kind_of(path)].append(Target(node, path))
        segments = targets_by_kind["*.log"] + targets_by_kind["coordinator *.log"]

        remaining = count
        while remaining:
            if self.chance.random() < 0.35:
                targets = self._choose_in_one_partition(segments, remaining)
            else:
                kind = self.chance.choice(sorted(targets_by_kind))
                targets = [self.chance.choice(targets_by_kind[kind])]

            for target in targets:
                # A running node may have deleted the file.
                with contextlib.suppress(FileNotFoundError):
                    description = self._try_to_damage(target)
                    if description:
                        remaining -= 1
                        state = "running" if target.node.running() else "stopped"
                        yield kind_of(target.path), f"{state} node {target.node.id}: {description}"

    def _choose_in_one_partition(self, segments, count_max):
        """Returns one segment from each of up to three replicas of the same partition."""
        name = self.chance.choice(sorted(self.ends))
        of_partition = [segment for segment in segments if segment.path.parent.name == name]

        one_per_replica = []
        for node in self.nodes:
            of_replica = [segment for segment in of_partition if segment.node is node]
            if of_replica:
                one_per_replica.append(self.chance.choice(of_replica))

        count = min(len(one_per_replica), count_max, self.chance.randint(1, 3))
        return self.chance.sample(one_per_replica, count)

    def _try_to_damage(self, target):
        """Returns a description of the damage, or None if the rules do not permit it."""
        node, path = target
        if path.name == "meta.properties" or path in self.damaged_paths:
            return None
        group = target.exclusive_group()
        if group in self.damaged_in_group and self.damaged_in_group[group] != path:
            return None

        with open(path, "rb") as file:
            change = self._plan(target, file)
            if change is None or not self._keeps_intact_copy(target, change):
                return None
            if _is_known_gap(target, change):
                self.skipped += 1
                return None

            self.announce(node, path)
            _apply(change, path, file)

        self.damaged_offsets[path.parent.name] |= change.offsets
        self.damaged_paths.add(path)
        if group:
            self.damaged_in_group[group] = path
        return change.describe(path)

    def _plan(self, target, file):
        """Makes the open file writable, and returns a random Change for it. Returns None if the
        chosen mutator changes nothing.
        """
        before = file.read()
        batches = split(before) if target.path.suffix == ".log" else []
        mutator = choose_mutator(self.chance, batches)
        if batches and _may_be_removed(target) and self.chance.random() < 0.2:
            mutator = removal

        # Snapshots are read-only, and the name may refer to another file by now.
        os.fchmod(file.fileno(), 0o644)
        if not before:
            return None
        after = mutator(before, self.chance)
        if after == before:
            return None

        changed = _changed_range(before, after)
        return Change(mutator, before, after, batches, changed, _offsets(batches, changed))

    def _keeps_intact_copy(self, target, change):
        if target.node.running() and not self._is_safe_while_running(target, change):
            return False
        # The offsets must not be damaged in another replica already.
        damaged_elsewhere = self.damaged_offsets[target.path.parent.name]
        return target.is_metadata or change.offsets.isdisjoint(damaged_elsewhere)

    def _is_safe_while_running(self, target, change):
        """Returns whether the change leaves the records alone that a running node is still writing,
        replicating or applying.
        """
        if change.mutator is truncate and _belongs_to_active_segment(target.path):
            return False

        directory = target.path.parent
        if target.is_metadata:
            committed = re.match(rb"\d+", (directory / "committed-offset").read_bytes())
            # The file itself may be damaged. No offset is safe then.
            safe_end = int(committed[0]) - 1 if committed else -math.inf
        else:
            safe_end = self.ends.get(directory.name, 0)
        return all(offset < safe_end for offset in change.offsets)


def removal(_data, _chance):
    """The mutator that stands for the deletion of a file."""
    return b""


def _files(node):
    for directory, _, names in sorted(os.walk(node.data_dir)):
        if directory.endswith(("-delete", "-stray")):
            continue
        for name in sorted(names):
            if not UNUSED.fullmatch(name):
                yield node.data_dir / directory / name


def _may_be_removed(segment):
    indexes = [segment.path.with_suffix(suffix) for suffix in (".index", ".timeindex")]
    has_indexes = all(index.exists() for index in indexes)
    return has_indexes and not segment.node.running() and not segment.is_metadata


def _belongs_to_active_segment(path):
    active_segment = max(path.parent.glob("*.log"), default=path)
    return path.stem.isdigit() and path.stem == active_segment.stem


def _is_known_gap(target, change):
    """Returns whether the change only moves batches of a compacted log to unused offsets."""
    path = target.path
    is_compacted = path.parent.name.startswith((COMPACTED, "__")) and not target.is_metadata
    if not is_compacted or not change.batches:
        return False

    moved_batches = split(change.after)
    if _without_base_offsets(moved_batches) != _without_base_offsets(change.batches):
        return False

    # The offsets are unused if the batches are still in order, and within their segment.
    later_bases = [int(other.stem) for other in path.parent.glob("*.log") if other.stem > path.stem]
    segment_end = min(later_bases, default=change.batches[-1].next_offset)
    bounds = [int(path.stem)]
    for batch in moved_batches:
        bounds += [batch.offset, batch.next_offset]
    bounds.append(segment_end)
    return bounds == sorted(bounds)


def _without_base_offsets(batches):
    return [batch.data[BASE_OFFSET_BYTES:] for batch in batches]


def _apply(change, path, file):
    # The path in /proc opens the same file for writing, even if the node has replaced it.
    with open(f"/proc/self/fd/{file.fileno()}", "r+b", buffering=0) as writable:
        if change.mutator is removal:
            path.unlink()
        elif change.mutator is truncate:
            writable.truncate(len(change.after))
        else:
            start, stop = change.changed.start, change.changed.stop
            os.pwrite(writable.fileno(), change.after[start:stop], start)


def _changed_range(before, after):
    """Returns the positions from the first to the last changed or removed byte."""
    positions = [at for at in range(len(before)) if at >= len(after) or before[at] != after[at]]
    return range(positions[0], positions[-1] + 1)


def _offsets(batches, changed):
    """Returns the offsets of the records in the batches with changed bytes."""
    offsets = set()
    for batch in overlapping(batches, changed):
        end = min(batch.next_offset, batch.offset + OFFSETS_PER_BATCH_MAX)
        offsets.update(range(batch.offset, end))
    return offsets
