"""Large buffers of a broker: it reuses them while it needs them, and then frees them."""

import mmap
from contextlib import closing
from pathlib import Path

import pytest

from compat.lib import batches, text_batches, toolchains
from compat.lib.cluster.production import ProductionCluster
from compat.lib.harness import eventually
from compat.lib.kafka_codec import Connection, Schemas
from compat.lib.paths import KAFKA_HOME

pytestmark = [pytest.mark.ci, pytest.mark.ottla]

MIB = 1 << 20
# Each check writes this number of batches, with one record each.
BATCHES = 100
VALUE = "x" * 900_000
WRITTEN_PAGES = BATCHES * len(VALUE) // mmap.PAGESIZE

LZ4 = 3
# The magic number, independent blocks, a maximum block size of 4 MiB, and the header checksum.
LZ4_FRAME_HEADER = bytes.fromhex("04224d18 60 70 73")
LZ4_END_MARK = bytes(4)


def anonymous_memory_bytes(node):
    status = Path(f"/proc/{node.pid}/status").read_text()
    return int(status.partition("RssAnon:")[2].split()[0]) << 10


def page_faults(node):
    """Returns the field minflt, which is the eighth after the name of the program."""
    stat = Path(f"/proc/{node.pid}/stat").read_text()
    return int(stat.rpartition(")")[2].split()[7])


def test_follower_catches_up(ctx):
    """A new replica receives responses of 9 MiB."""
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
    limit_bytes = memory_bytes + 5 * MIB
    eventually(lambda: anonymous_memory_bytes(follower) < limit_bytes, "the memory is returned", 30)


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


def test_declared_block_size_of_lz4(ctx):
    """A buffer of the declared size would cause 1,024 page faults for each batch."""
    broker = ctx.new_broker()
    # The allocator must not reuse the memory, because that would hide the buffer.
    broker.env["_RJEM_MALLOC_CONF"] = "dirty_decay_ms:0"
    broker.restart()
    topic = ctx.topic(broker=broker)

    # The block is one sequence: a token with the number of literals, and the literals.
    record = batches.record(0, b"v")
    block = bytes([len(record) << 4]) + record
    frame = LZ4_FRAME_HEADER + len(block).to_bytes(4, "little") + block + LZ4_END_MARK
    partition = {"Index": 0, "Records": batches.with_header(frame, 1, LZ4, 1000, 1000, -1, -1, -1)}
    request = {"Acks": 1, "TopicData": [{"Name": topic, "PartitionData": [partition]}]}

    faults = page_faults(broker)
    with closing(Connection(Schemas(KAFKA_HOME / "libs"), broker.bootstrap)) as connection:
        for _ in range(BATCHES):
            response = connection.call("Produce", 7, request)
            assert response["Responses"][0]["PartitionResponses"][0]["ErrorCode"] == 0

    assert page_faults(broker) - faults < BATCHES * 100
