"""Replicas of compacted topics that miss tombstones and transaction markers (decision 26)."""

import time

import pytest

from compat.lib import text_batches
from compat.lib.cluster.production import ProductionCluster
from compat.lib.cluster.requests import TransactionalProducer
from compat.lib.harness import eventually, expect_eq

pytestmark = pytest.mark.ottla
COMPACTED = {
    "cleanup_policy": "compact",
    "delete_retention_ms": 500,
    "segment_ms": 200,
    "min_cleanable_dirty_ratio": 0,
}


def compact(cluster, is_done, what):
    """Makes the leader compact the topic `t` until `is_done` accepts the batches in its files."""

    def compacted():
        cluster.write("t", ("filler", "f"))
        time.sleep(0.3)
        try:
            return is_done(
                [
                    batch
                    for segment in cluster.leader("t").segments("t")
                    for batch in text_batches.decode(segment.read_bytes())
                ]
            )
        except FileNotFoundError:
            return False

    eventually(compacted, what, 30)


def expect_values(cluster, node_id, values):
    """Waits until the broker is in sync, makes it the leader, and reads the committed records up to
    the end of the log.
    """
    cluster.move("t", sorted(cluster.state("t").replicas, key=lambda replica: replica != node_id))
    cluster.write("t", ("end", "end"))
    eventually(
        lambda: (
            expect_eq(
                [value for value in cluster[node_id].read("t")[0] if value not in ("f", None)],
                [*values, "end"],
                "values",
            )
            or True
        ),
        "the new leader has the expected records",
        15,
    )


@pytest.mark.parametrize("leader", [pytest.param("ottla", marks=pytest.mark.ci), "kafka"])
def test_absent_follower(ctx, leader):
    """A follower that has missed a tombstone, an abort marker and a commit marker agrees with the
    leader, also after a leader change.
    """
    cluster = ProductionCluster(ctx, 4, start=False)
    cluster[2].hand_over(leader)
    cluster.start()
    cluster.create("t", [1, 2, 3], **COMPACTED)
    aborted, committed = (
        TransactionalProducer(cluster, "aborted"),
        TransactionalProducer(cluster, "committed"),
    )
    cluster.write("t", [("a", "deleted"), ("k", "kept")])
    aborted.write("t", ("b", "aborted"))
    committed.write("t", ("c", "replaced"))
    cluster[3].stop()
    aborted.end(False)
    committed.end(True)
    cluster.write("t", ("a", None))
    aborted.write("t", ("d", "committed"))
    committed.write("t", ("c", "latest"))
    aborted.end(True)
    committed.end(True)
    cluster.reassign("t", [2, 1, 3])
    cluster.elect("t")
    cluster.wait_for("t", leader=2)
    compact(
        cluster,
        lambda batches: not any(2 <= batch.first <= 6 for batch in batches),
        "the leader removes the markers and the tombstone",
    )
    cluster[3].start()
    expect_values(cluster, 3, ["kept", "committed", "latest"])


def test_compacted_segment_is_removed_from_a_stopped_broker(ctx):
    """The gap looks like compaction, but the replica fetches the records again."""
    cluster = ProductionCluster(ctx, 3)
    cluster.create("t", [1, 2], **COMPACTED)
    # The cleaner merges segments only up to `segment.bytes`.
    cluster.alter("t", segment_bytes=1 << 20)
    values = [letter * 700_000 for letter in "abc"]
    cluster.write("t", ("first", "replaced"))
    for value in values:
        cluster.write("t", (value[0], value))
    cluster.write("t", ("first", "latest"))
    compact(cluster, lambda batches: batches[0].first > 0, "the leader compacts the large records")

    cluster[1].stop()
    segment = [path for path in cluster[1].segments("t") if path.stat().st_size > 700_000][1]
    for file in segment.parent.glob(f"{segment.stem}.*"):
        file.unlink()
    cluster[1].start()
    eventually(lambda: set(values) <= set(cluster[1].stored("t")), "broker 1 has the records again")


def test_slow_new_replica(ctx):
    """A key that is deleted while a new replica copies the log is deleted there too."""
    cluster = ProductionCluster(ctx, 3, settings={"replica.fetch.max.bytes": 1000})
    large = [(f"k{index}", "x" * 5000) for index in range(10)]
    cluster.create("t", [1, 2], **COMPACTED, follower_replication_throttled_replicas="0:3")
    cluster.alter(3, follower_replication_throttled_rate=1)
    cluster.write("t", ("a", "deleted"), *large)
    cluster.reassign("t", [1, 2, 3])
    eventually(lambda: "deleted" in cluster[3].stored("t"), "the new replica has the first record")
    cluster.write("t", ("a", None))
    compact(cluster, lambda batches: batches[0].first > 0, "the leader removes the record")
    horizon = time.monotonic() + 2
    compact(cluster, lambda _: time.monotonic() > horizon, "the tombstone expires")
    cluster.alter(3, follower_replication_throttled_rate=None)
    cluster.wait_for("t", isr=[1, 2, 3])
    cluster.move("t", [3, 1, 2])
    compact(
        cluster,
        lambda batches: not any(batch.first in (0, 11) for batch in batches),
        "the new replica removes the record and its tombstone",
    )
