"""Background work that yields its core (decision 50)."""

import os
import subprocess
from contextlib import suppress

import pytest
from _cluster import Cluster

from harness import eventually

pytestmark = [pytest.mark.ottla, pytest.mark.slow]
RECORDS = 200_000


def test_compaction_on_a_saturated_core(ctx):
    """The replicas share one core with a process that never sleeps. Each of them is compacted."""
    cluster = Cluster(ctx, settings={"log.cleaner.backoff.ms": 100})
    cluster.create("t", [1, 2, 3], cleanup_policy="compact", min_cleanable_dirty_ratio=1, segment_bytes=1 << 20)
    lines = "".join(f"{number % 1000}:{os.urandom(20).hex()}\n" for number in range(RECORDS))
    subprocess.run([os.environ["OTTLA_BIN"], "produce", "t", "-K", ":", "-z", "zstd", "-b", cluster[1].bootstrap], input=lines, text=True, check=True)
    replicas = [cluster[node_id] for node_id in (1, 2, 3)]
    with subprocess.Popen(["sh", "-c", "while :; do :; done"]) as busy:
        try:
            for process in (busy, *replicas):
                for thread in os.listdir(f"/proc/{process.pid}/task"):
                    with suppress(ProcessLookupError):
                        os.sched_setaffinity(int(thread), {min(os.sched_getaffinity(0))})
            cluster.alter("t", min_cleanable_dirty_ratio=0.01)
            for node in replicas:
                checkpoint = node.partition_dir("t").parent / "cleaner-offset-checkpoint"
                eventually(lambda path=checkpoint: path.exists() and "t 0 " in path.read_text(), "the replica is compacted", 120)
        finally:
            busy.kill()
