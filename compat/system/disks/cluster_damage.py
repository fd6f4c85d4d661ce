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
import os
import re
from collections import defaultdict

from compat.lib.disks import MUTATORS, truncate
from compat.system.disks.corruption import METADATA_DIR, flip_header_bit, kind_of
from compat.system.disks.load import COMPACTED
from compat.system.disks.raw_client import split

# The content of the reserve is never read.
UNUSED = re.compile(r"disk-reserve|.*\.(deleted|tmp|cleaned|swap|part|damaged)")
PROTECTED = {"quorum-state": "state", "quorum-state.copy": "state", "synced-offset": "log"}


class Damager:
    def __init__(self, nodes, chance, announce):
        """Calls `announce` with the node and the path before it changes a file."""
        self.nodes, self.chance, self.announce = nodes, chance, announce
        # The damaged file of each group in which only one may be damaged.
        self.protected = {}
        self.skipped = 0

    def damage(self, count, ends):
        """Yields the kind and a description of `count` corruptions. `ends` has the offset up to
        which all replicas of a directory name are equal.
        """
        self.ends, self.offsets, self.paths = ends, defaultdict(set), set()
        files = defaultdict(list)
        for node in self.nodes:
            for path in _files(node):
                files[kind_of(path)].append((node, path))
        segments = files["*.log"] + files["coordinator *.log"]
        while count:
            if self.chance.random() < 0.35:
                name = self.chance.choice(sorted(ends))
                of_nodes = [
                    [
                        found
                        for found in segments
                        if found[0] is node and found[1].parent.name == name
                    ]
                    for node in self.nodes
                ]
                replicas = [self.chance.choice(found) for found in of_nodes if found]
                chosen = self.chance.sample(
                    replicas, min(len(replicas), count, self.chance.randint(1, 3))
                )
            else:
                chosen = [self.chance.choice(files[self.chance.choice(sorted(files))])]
            for node, path in chosen:
                # A running node may have deleted the file.
                with contextlib.suppress(FileNotFoundError):
                    if description := self._damage(node, path):
                        count -= 1
                        yield (
                            kind_of(path),
                            (
                                f"{'running' if node.running() else 'stopped'} node {node.id}:"
                                f" {description}"
                            ),
                        )

    def _damage(self, node, path):
        is_metadata = path.parent.name == METADATA_DIR
        group = "log" if is_metadata and path.suffix == ".log" else PROTECTED.get(path.name)
        protected = (node.id, node.starts, group)
        if path.name == "partition.metadata" and not is_metadata:
            group = protected = path.parent.name
        if (
            path.name == "meta.properties"
            or path in self.paths
            or (group and self.protected.get(protected, path) != path)
        ):
            return None
        with open(path, "rb") as file:
            before = file.read()
            batches = split(before) if path.suffix == ".log" else []
            mutator = self.chance.choice(
                [*MUTATORS, flip_header_bit, flip_header_bit] if batches else MUTATORS
            )
            has_indexes = all(
                path.with_suffix(suffix).exists() for suffix in (".index", ".timeindex")
            )
            if (
                batches
                and has_indexes
                and not node.running()
                and not is_metadata
                and self.chance.random() < 0.2
            ):
                mutator = removal
            # Snapshots are read-only, and the name may refer to another file by now.
            os.fchmod(file.fileno(), 0o644)
            if not before or (after := mutator(before, self.chance)) == before:
                return None
            changed = [
                at for at in range(len(before)) if at >= len(after) or before[at] != after[at]
            ]
            changed = range(changed[0], changed[-1] + 1)
            offsets = _offsets(batches, changed)
            if node.running() and not self._is_settled(path, mutator, offsets):
                return None
            if offsets & self.offsets[path.parent.name] and not is_metadata:
                return None
            if (
                batches
                and not is_metadata
                and path.parent.name.startswith((COMPACTED, "__"))
                and _has_unused_offset(path, batches, split(after))
            ):
                self.skipped += 1
                return None
            self.announce(node, path)
            with open(f"/proc/self/fd/{file.fileno()}", "r+b", buffering=0) as writable:
                if mutator is removal:
                    path.unlink()
                elif mutator is truncate:
                    writable.truncate(len(after))
                else:
                    os.pwrite(writable.fileno(), after[changed.start : changed.stop], changed.start)
        self.offsets[path.parent.name] |= offsets
        self.paths.add(path)
        self.protected[protected] = path
        at = f", offsets {min(offsets)} to {max(offsets)}" if offsets else ""
        return (
            f"{mutator.__name__} of {path.parent.name}/{path.name}, bytes {changed.start} to"
            f" {changed.stop} of {len(before)}{at}"
        )

    def _is_settled(self, path, mutator, offsets):
        """Returns whether the damage leaves the records alone that a running node is still writing,
        replicating or applying.
        """
        if (
            mutator is truncate
            and path.stem.isdigit()
            and path.stem == max(path.parent.glob("*.log"), default=path).stem
        ):
            return False
        if path.parent.name == METADATA_DIR:
            committed = re.match(rb"\d+", (path.parent / "committed-offset").read_bytes())
            return not offsets or (committed and max(offsets) < int(committed[0]) - 1)
        return not offsets or max(offsets) < self.ends.get(path.parent.name, 0)


def removal(_data, _chance):
    return b""


def _files(node):
    for directory, _, names in sorted(os.walk(node.data_dir)):
        if not directory.endswith(("-delete", "-stray")):
            yield from (
                node.data_dir / directory / name
                for name in sorted(names)
                if not UNUSED.fullmatch(name)
            )


def _has_unused_offset(path, before, after):
    """Returns whether the damage has only moved batches to offsets that fit between their
    neighbours.
    """
    bases = [int(other.stem) for other in path.parent.glob("*.log") if other.stem > path.stem]
    if [found.data[8:] for found in before] != [found.data[8:] for found in after]:
        return False
    bounds = [
        int(path.stem),
        *(offset for found in after for offset in (found.offset, found.next_offset)),
        min(bases, default=before[-1].next_offset),
    ]
    return bounds == sorted(bounds)


def _offsets(batches, changed):
    """Returns the offsets of the batches with changed bytes."""
    offsets, at = set(), 0
    for found in batches:
        if at < changed.stop and changed.start < at + len(found.data):
            offsets.update(range(found.offset, min(found.next_offset, found.offset + 1000)))
        at += len(found.data)
    return offsets
