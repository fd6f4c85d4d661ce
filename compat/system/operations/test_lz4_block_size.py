"""The cost of small lz4 batches whose frames declare large blocks."""

from contextlib import closing
from pathlib import Path

import pytest

from compat.lib import batches
from compat.lib.kafka_codec import Connection, Schemas
from compat.lib.paths import KAFKA_HOME

pytestmark = [pytest.mark.ci, pytest.mark.ottla]

LZ4 = 3
# The magic number, independent blocks, a maximum block size of 4 MiB, and the header checksum.
FRAME_HEADER = bytes.fromhex("04224d18 60 70 73")
END_MARK = bytes(4)
BATCHES = 200


def page_faults(broker):
    """Returns the field minflt, which is the eighth after the name of the program."""
    stat = Path(f"/proc/{broker.pid}/stat").read_text()
    return int(stat.rpartition(")")[2].split()[7])


def test_declared_block_size_causes_no_page_faults(ctx):
    """A buffer of the declared size would cause 1,024 page faults for each batch."""
    broker = ctx.new_broker()
    # The broker has this threshold if it has at most 1 GiB of memory.
    broker.env["MALLOC_MMAP_THRESHOLD_"] = str(512 << 10)
    broker.restart()
    topic = ctx.topic(broker=broker)

    # The block is one sequence: a token with the number of literals, and the literals.
    record = batches.record(0, b"v")
    block = bytes([len(record) << 4]) + record
    frame = FRAME_HEADER + len(block).to_bytes(4, "little") + block + END_MARK
    partition = {"Index": 0, "Records": batches.with_header(frame, 1, LZ4, 1000, 1000, -1, -1, -1)}
    request = {"Acks": 1, "TopicData": [{"Name": topic, "PartitionData": [partition]}]}

    faults = page_faults(broker)
    with closing(Connection(Schemas(KAFKA_HOME / "libs"), broker.bootstrap)) as connection:
        for _ in range(BATCHES):
            response = connection.call("Produce", 7, request)
            assert response["Responses"][0]["PartitionResponses"][0]["ErrorCode"] == 0

    assert page_faults(broker) - faults < BATCHES * 100
