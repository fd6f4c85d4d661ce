"""Files that operators and other programs have copied or removed, and the quarantine that keeps
what a broker replaces.
"""

import json
import shutil
from pathlib import Path

import pytest

from compat.lib.cluster.production import ProductionCluster
from compat.lib.cluster.requests import ottla
from compat.lib.harness import eventually, expect_eq
from compat.lib.text_batches import numbered

pytestmark = pytest.mark.ottla
CORRUPT_MESSAGE = 2
# Each of these fills a segment of the minimum size.
LARGE = [letter * 600_000 for letter in "abcd"]


def quarantine(cluster):
    code, output = ottla("repair", "-o", "json", "-b", cluster.any.bootstrap)
    expect_eq(code, 0, output)
    return json.loads(output)["quarantine"]


def remove_segment(path):
    for file in path.parent.glob(f"{path.stem}.*"):
        file.unlink()


def accept_a_loss(ctx):
    """Returns a cluster whose only replica has dropped the damaged record v1, and the content of
    the intact segment.
    """
    cluster = ProductionCluster(ctx, 2)
    cluster.create("t", [1])
    cluster.write("t", *numbered(3))
    original = cluster[1].segments("t")[0].read_bytes()
    cluster[1].stop()
    cluster[1].flip_bit("t", 1)
    cluster[1].start()
    eventually(
        lambda: cluster[1].read("t") == (["v0"], CORRUPT_MESSAGE), "consumers receive an error"
    )
    eventually(
        lambda: ottla("repair", "t", "--accept-loss", "--yes", "-b", cluster.any.bootstrap)[0] == 0,
        "the loss is accepted",
    )
    cluster.expect_values("t", ["v0", "v2"])
    return cluster, original


@pytest.mark.ci
def test_restore_a_segment(ctx):
    """The steps of docs/operating/lost-records.md undo an accepted loss, after the operator has
    corrected the file in the quarantine.
    """
    cluster, original = accept_a_loss(ctx)
    (row,) = quarantine(cluster)
    kept = Path(row["path"])
    assert (row["topic"], row["broker"], row["reason"]) == ("t", 1, "repair")
    assert str(kept) in ottla("repair", "-b", cluster.any.bootstrap)[1]
    assert sum(old != new for old, new in zip(original, kept.read_bytes(), strict=True)) == 1
    kept.write_bytes(original)

    cluster[1].stop()
    segment = cluster[1].replica_dir("t") / kept.name
    shutil.copy2(kept, segment)
    for suffix in (".index", ".timeindex"):
        segment.with_suffix(suffix).unlink()
    cluster[1].start()
    cluster.expect_values("t", numbered(3))
    assert ottla("scrub", "t", "-b", cluster.any.bootstrap)[0] == 0


def test_apache_kafka_starts_with_a_quarantine(ctx):
    """Apache Kafka serves a log directory with a quarantine, and keeps its files."""
    cluster, _ = accept_a_loss(ctx)
    paths = [row["path"] for row in quarantine(cluster)]
    for kind in ("kafka", "ottla"):
        cluster[1].stop()
        cluster[1].kind = kind
        cluster[1].start()
        cluster.expect_values("t", ["v0", "v2"])
    assert paths and [row["path"] for row in quarantine(cluster)] == paths


@pytest.mark.ci
def test_merged_segments_return(ctx):
    """Segments from before a compaction are copied into the directories of all replicas. No replica
    loses a key.
    """
    cluster = ProductionCluster(ctx, 3)
    cluster.create(
        "t",
        [1, 2],
        cleanup_policy="compact",
        segment_ms=1,
        min_cleanable_dirty_ratio=0,
        min_compaction_lag_ms=3_600_000,
    )
    for value in numbered(6):
        count = len(cluster[1].segments("t"))
        eventually(
            lambda value=value, count=count: (
                cluster.write("t", (value, value)) or len(cluster[1].segments("t")) > count
            ),
            "the log rolls",
        )
    old = {
        node.id: {path: path.read_bytes() for path in node.replica_dir("t").glob("0*")}
        for node in (cluster[1], cluster[2])
    }
    cluster.alter("t", min_compaction_lag_ms=0)
    eventually(
        lambda: all(len(cluster[node_id].segments("t")) == 2 for node_id in old),
        "compaction merges the segments",
    )
    for node_id, files in old.items():
        cluster[node_id].stop()
        for path in (path for path in files if not path.exists()):
            path.write_bytes(files[path])
        cluster[node_id].start()
        cluster.wait_for("t", isr=[1, 2])
    assert ottla("scrub", "t", "-b", cluster.any.bootstrap)[0] == 0
    for node_id in old:
        eventually(
            lambda node_id=node_id: set(cluster[node_id].read("t")[0]) == set(numbered(6)),
            f"broker {node_id} serves all keys",
        )
    assert {(row["broker"], row["reason"]) for row in quarantine(cluster)} == {
        (1, "overlap"),
        (2, "overlap"),
    }


@pytest.mark.ci
@pytest.mark.parametrize("is_running", [True, False])
@pytest.mark.parametrize("index", [0, 1, 3])
def test_segment_is_removed(ctx, index, is_running):
    """The first, a middle or the active segment of the leader is removed with its indexes. All
    replicas end up with all records.
    """
    cluster = ProductionCluster(ctx, 3)
    cluster.create("t", [1, 2], segment_bytes=1 << 20)
    cluster.write("t", *LARGE)
    if not is_running:
        cluster[1].stop()
    remove_segment(cluster[1].segments("t")[index])
    if not is_running:
        cluster[1].start()
    eventually(lambda: cluster[1].stored("t") == LARGE, "broker 1 has all records again")
    cluster.wait_for("t", isr=[1, 2])
    cluster.move("t", [1, 2])
    cluster.write("t", "new")
    for node_id in (1, 2):
        eventually(
            lambda node_id=node_id: cluster[node_id].read("t") == ([*LARGE, "new"], 0),
            f"broker {node_id} serves all records",
        )


@pytest.mark.ci
def test_first_segment_is_removed_from_all_replicas(ctx):
    """The operator frees space on all stopped brokers. The log starts later, as in Apache Kafka."""
    cluster = ProductionCluster(ctx, 3)
    cluster.create("t", [1, 2], segment_bytes=1 << 20)
    cluster.write("t", *LARGE)
    for node_id in (2, 1):
        cluster[node_id].stop()
        remove_segment(cluster[node_id].segments("t")[0])
    for node_id in (1, 2):
        cluster[node_id].start()
    cluster.wait_for("t", isr=[1, 2])
    eventually(lambda: cluster.offsets("t")[0] == 1, "the log start offset advances")
    cluster.expect_values("t", LARGE[1:], offset=1)
