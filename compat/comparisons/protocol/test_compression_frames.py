"""Batches with unusual lz4 and zstd frames. With --peer, these checks confirm the responses of
Apache Kafka.
"""

import struct
from contextlib import closing

import pytest

from compat.lib.batches import record, with_header
from compat.lib.kafka_codec import Connection, Schemas
from compat.lib.paths import KAFKA_HOME

LZ4, ZSTD = 3, 4
UNKNOWN_SERVER_ERROR, NO_ERROR, INVALID_RECORD = -1, 0, 87
FIRST, SECOND = record(0, b"a"), record(1, b"b")
# Frame descriptors of lz4, with their checksums.
INDEPENDENT_BLOCKS, LINKED_BLOCKS, CONTENT_CHECKSUM = (
    b"\x60\x40\x82",
    b"\x40\x40\xc0",
    b"\x64\x40\xa7",
)


def lz4_frame(data, descriptor=INDEPENDENT_BLOCKS):
    return (
        b"\x04\x22\x4d\x18" + descriptor + struct.pack("<I", len(data) | 1 << 31) + data + bytes(4)
    )


def lz4_frame_that_ends_with_a_match():
    """The last byte of the second record, its number of headers, and three zeros before it are
    copied from the first of these zeros.
    """
    literals = (FIRST + record(1, bytes(4)))[:-4]
    block = bytes([0xF0, len(literals) - 15]) + literals + b"\x01\0\0"
    return (
        b"\x04\x22\x4d\x18" + INDEPENDENT_BLOCKS + struct.pack("<I", len(block)) + block + bytes(4)
    )


def legacy_lz4_frame(data):
    """`data` must have 15 to 269 bytes."""
    return b"\x02\x21\x4c\x18" + struct.pack("<IBB", len(data) + 2, 0xF0, len(data) - 15) + data


def zstd_frame(data):
    return b"\x28\xb5\x2f\xfd\0\0" + struct.pack("<I", len(data) << 3 | 1)[:3] + data


def produce(ctx, codec, frames):
    """Sends a batch of two records to a new topic. Returns the error code, and the values that the
    Java consumer then reads.
    """
    topic = ctx.topic(retention_ms=-1)
    # The consumer waits until the partition has a leader.
    ctx.read(topic)
    data = [
        {
            "Name": topic,
            "PartitionData": [{"Index": 0, "Records": with_header(frames, 2, codec, 1_000, 1_000)}],
        }
    ]
    with closing(Connection(Schemas(KAFKA_HOME / "libs"), ctx.broker.bootstrap)) as connection:
        response = connection.call(
            "Produce", 11, {"Acks": -1, "TimeoutMs": 30_000, "TopicData": data}
        )
    return response["Responses"][0]["PartitionResponses"][0]["ErrorCode"], [
        value for _, value in ctx.read(topic)
    ]


def test_two_lz4_frames(ctx):
    """The broker rejects a batch whose records continue in a second lz4 frame."""
    assert produce(ctx, LZ4, lz4_frame(FIRST + SECOND)) == (NO_ERROR, ["a", "b"])
    assert produce(ctx, LZ4, lz4_frame(FIRST) + lz4_frame(SECOND)) == (INVALID_RECORD, [])


def test_two_zstd_frames(ctx):
    """The records of a batch may continue in a second zstd frame."""
    assert produce(ctx, ZSTD, zstd_frame(FIRST) + zstd_frame(SECOND)) == (NO_ERROR, ["a", "b"])


@pytest.mark.ci
@pytest.mark.parametrize(
    "frame",
    [
        pytest.param(lz4_frame(FIRST + SECOND, LINKED_BLOCKS), id="linked-blocks"),
        pytest.param(lz4_frame(FIRST + SECOND)[:-4], id="no-end-mark"),
        pytest.param(legacy_lz4_frame(FIRST + SECOND), id="legacy-format"),
        pytest.param(
            lz4_frame(FIRST + SECOND, CONTENT_CHECKSUM)[:-1] + b"\x80", id="no-content-checksum"
        ),
        pytest.param(lz4_frame_that_ends_with_a_match(), id="no-last-literals"),
    ],
)
def test_unreadable_lz4_frame(ctx, frame):
    """The broker rejects a frame that the Java consumer cannot read."""
    assert produce(ctx, LZ4, frame) == (UNKNOWN_SERVER_ERROR if ctx.peer else INVALID_RECORD, [])
