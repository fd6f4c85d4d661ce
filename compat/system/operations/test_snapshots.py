"""Voters that replace their metadata log with a snapshot of the leader."""

import shutil
import time
from contextlib import suppress

import pytest

from compat.lib.cluster.base import BROKER
from compat.lib.cluster.production import ProductionCluster
from compat.lib.cluster.requests import succeeded
from compat.lib.harness import CheckFailed, eventually
from compat.lib.text_batches import numbered

pytestmark = pytest.mark.slow

METADATA = "__cluster_metadata"
SHORT_LOG = {
    "metadata.log.max.record.bytes.between.snapshots": 2000,
    "metadata.log.segment.ms": 1000,
    "metadata.max.retention.bytes": 1,
    "metadata.max.retention.ms": 1,
}


def snapshots(node):
    """Returns the paths of the snapshots, without the bootstrap checkpoint."""
    return sorted(
        path
        for path in node.replica_dir(METADATA).glob("*.checkpoint")
        if int(path.stem.split("-")[0])
    )


def create_acls(node, names, **options):
    acl = {
        "ResourceType": 2,
        "ResourcePatternType": 3,
        "Principal": "User:alice",
        "Host": "*",
        "Operation": 2,
        "PermissionType": 3,
    }
    succeeded(
        node.call(
            "CreateAcls", Creations=[{**acl, "ResourceName": name} for name in names], **options
        )["Results"][0]
    )


def acl_names(node):
    response = succeeded(
        node.call(
            "DescribeAcls", ResourceTypeFilter=1, PatternTypeFilter=1, Operation=1, PermissionType=1
        )
    )
    return {resource["ResourceName"] for resource in response["Resources"]}


def test_leader_after_snapshot(ctx):
    """A new broker joins under a controller that has just installed a snapshot (KIP-630)."""
    cluster = ProductionCluster(ctx, 1, 3, settings=SHORT_LOG)
    cluster.create("t", [1])
    lagging = next(node for node in cluster.voters if node is not cluster.active_controller())
    eventually(
        lambda: cluster.wait_for_metadata() or snapshots(lagging),
        "the voter has a snapshot of its own",
    )
    lagging.stop()
    end = cluster.quorum()["HighWatermark"]
    others = [node for node in cluster.voters if node is not lagging]
    eventually(
        lambda: (
            cluster.wait_for_metadata()
            or all(int(node.segments(METADATA)[0].stem) > end for node in others)
        ),
        "the other voters delete the start of the metadata log",
        120,
        interval_s=1,
    )
    # With the default settings, the snapshot of the leader remains the newest one.
    lagging.restart(dict.fromkeys(SHORT_LOG))
    leader = cluster.active_controller()
    follower = next(node for node in others if node is not leader)
    follower.stop()
    cluster.wait_for_metadata()
    leader.kill9()
    follower.start()
    eventually(
        lambda: cluster.active_controller() is lagging,
        "the voter with the longer log is elected",
        30,
    )
    cluster.add(BROKER, 2).format().start()
    cluster.move("t", [2, 1])


def test_crash_after_download(ctx):
    """A voter that crashes after the download of a snapshot discards its longer, uncommitted log
    (KIP-630).
    """
    cluster = ProductionCluster(
        ctx,
        3,
        0,
        settings={
            "metadata.log.max.snapshot.interval.ms": 1000,
            "controller.quorum.fetch.timeout.ms": 8000,
        },
    )
    cluster.create("t", [1, 2, 3])
    former, epoch = cluster.active_controller(), cluster.quorum()["LeaderEpoch"]
    others = [node for node in cluster.voters if node is not former]
    for node in others:
        node.pause()
    # The Fetch requests of the paused voters expire.
    time.sleep(2)
    with suppress(CheckFailed):
        create_acls(former, numbered(1000, "uncommitted"), wait_s=1)
    eventually(
        lambda: any(
            b"uncommitted999" in segment.read_bytes() for segment in former.segments(METADATA)
        ),
        "the leader has written the records",
    )
    former.kill9()
    for node in others:
        node.resume()
    snapshot = eventually(
        lambda: next(
            (path for path in snapshots(others[0]) if int(path.stem.split("-")[1]) > epoch), None
        ),
        "a snapshot of the next epoch",
        40,
    )
    shutil.copy(snapshot, former.replica_dir(METADATA))
    committed = numbered(1500, "committed")
    for name in (committed[:750], committed[750:]):
        create_acls(others[0], name)
    former.start()
    eventually(lambda: committed[-1] in acl_names(former), "the former leader has caught up")
    assert len(acl_names(former) ^ set(committed)) == 0, "number of missing or uncommitted ACLs"
