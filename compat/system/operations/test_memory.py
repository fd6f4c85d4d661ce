"""Large buffers of a broker: it reuses them while it needs them, and then frees them."""

import mmap
from pathlib import Path

import pytest

from compat.lib import text_batches, toolchains
from compat.lib.cluster.production import ProductionCluster
from compat.lib.harness import eventually

pytestmark = [pytest.mark.ci, pytest.mark.ottla]

MIB = 1 << 20
# Each check writes this number of batches, with one record each.
BATCHES = 100
VALUE = "x" * 900_000
WRITTEN_PAGES = BATCHES * len(VALUE) // mmap.PAGESIZE


def anonymous_memory_bytes(node):
    status = Path(f"/proc/{node.pid}/status").read_text()
    return int(status.partition("RssAnon:")[2].split()[0]) << 10


def page_faults(node):
    """Returns the field minflt, which is the eighth after the name of the program."""
    stat = Path(f"/proc/{node.pid}/stat").read_text()
    return int(stat.rpartition(")")[2].split()[7])


def test_follower_catches_up(ctx):
    """A new replica receives responses of 9 MB."""
    cluster = ProductionCluster(ctx, brokers=2, settings={"replica.fetch.max.bytes": 9 * MIB})
    follower = cluster[2]
    cluster.create("t", [1])
    batch = text_batches.encode([("key", VALUE)])
    for _ in range(BATCHES):
        cluster.append("t", batch)

    memory_bytes = anonymous_memory_bytes(follower)
    faults = page_faults(follower)
    cluster.reassign("t", [1, 2])
    cluster.wait_for("t", isr=[1, 2])

    assert page_faults(follower) - faults < WRITTEN_PAGES / 2
    eventually(
        lambda: anonymous_memory_bytes(follower) < memory_bytes + 5 * MIB, "the buffer is freed"
    )


@pytest.mark.parametrize("codec", ["snappy", "zstd"])
def test_large_compressed_batches(ctx, codec):
    """These codecs need a buffer for the whole batch of librdkafka."""
    broker = ctx.new_broker()
    topic = ctx.topic(broker=broker)
    values = ctx.work_dir / "values"
    values.write_text(f"{VALUE}\n" * BATCHES)

    faults = page_faults(broker)
    ctx.sh(*toolchains.kcat(), "-P", "-b", broker.bootstrap, "-t", topic, "-z", codec, "-l", values)
    assert page_faults(broker) - faults < WRITTEN_PAGES / 2
