"""Background work that yields its core (decision 50)."""

import gzip
import os
import subprocess
from contextlib import contextmanager, suppress

import pytest

from compat.lib.batches import record, with_header
from compat.lib.cluster.production import ProductionCluster
from compat.lib.harness import eventually
from compat.system.tiered import stores
from compat.system.tiered.tiered import LATEST_TIERED, TIERED, offset, tiered_cluster

pytestmark = [pytest.mark.ottla, pytest.mark.slow]
RECORDS = 200_000
GZIP = 1


@contextmanager
def saturated_core(*nodes):
    """Moves the nodes to one core, which they share with a process that never sleeps."""
    with subprocess.Popen(["sh", "-c", "while :; do :; done"]) as busy:
        try:
            for process in (busy, *nodes):
                for thread in os.listdir(f"/proc/{process.pid}/task"):
                    with suppress(ProcessLookupError):
                        os.sched_setaffinity(int(thread), {min(os.sched_getaffinity(0))})
            yield
        finally:
            busy.kill()


def large_batch():
    """Returns a gzip batch with four records of 1 MiB."""
    return with_header(
        gzip.compress(b"".join(record(delta, bytes(1 << 20)) for delta in range(4))),
        4,
        GZIP,
        1_000,
        1_000,
    )


def test_compaction_on_a_saturated_core(ctx):
    """Each replica is compacted."""
    cluster = ProductionCluster(ctx, settings={"log.cleaner.backoff.ms": 100})
    cluster.create(
        "t", [1, 2, 3], cleanup_policy="compact", min_cleanable_dirty_ratio=1, segment_bytes=1 << 20
    )
    lines = "".join(f"{number % 1000}:{os.urandom(20).hex()}\n" for number in range(RECORDS))
    subprocess.run(
        [
            os.environ["OTTLA_BIN"],
            "produce",
            "t",
            "-K",
            ":",
            "-z",
            "zstd",
            "-b",
            cluster[1].bootstrap,
        ],
        input=lines,
        text=True,
        check=True,
    )
    replicas = [cluster[node_id] for node_id in (1, 2, 3)]
    with saturated_core(*replicas):
        cluster.alter("t", min_cleanable_dirty_ratio=0.01)
        for node in replicas:
            checkpoint = node.partition_dir("t").parent / "cleaner-offset-checkpoint"
            eventually(
                lambda path=checkpoint: path.exists() and "t 0 " in path.read_text(),
                "the replica is compacted",
                120,
            )


def test_upload_on_a_saturated_core(ctx):
    """A segment of 12 MiB, which needs a multipart upload, is copied to S3."""
    cluster = tiered_cluster(ctx, store=stores.s3_settings(stores.s3(ctx).port))
    cluster.create(
        "t", [1], compression_type="uncompressed", max_message_bytes=8 << 20, retention_ms=-1
    )
    for _ in range(3):
        cluster.append("t", large_batch())
    with saturated_core(cluster[1]):
        cluster.alter("t", **TIERED)
        eventually(lambda: offset(cluster, "t", LATEST_TIERED) == 11, "the segment is copied", 120)


def test_large_compressed_batches_on_a_saturated_core(ctx):
    """The broker validates large batches, and recompresses them with each other codec."""
    cluster = ProductionCluster(ctx, brokers=1, controllers=0)
    with saturated_core(cluster[1]):
        for codec in ("producer", "snappy", "lz4", "zstd"):
            cluster.create(codec, [1], compression_type=codec)
            assert [cluster.append(codec, large_batch(), wait_s=120) for _ in range(2)] == [0, 4]
