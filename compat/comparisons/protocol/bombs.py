"""Decompression bombs: batches within `max.message.bytes` whose records are as large as the codec
permits.

The compressed data is assembled from repeated parts, because compressing a gigabyte would take
longer than the check.
"""

import struct
import zlib
from dataclasses import dataclass

from compat.lib.batches import record_start, with_header

TIMESTAMP = 1_700_000_000_000
NO_ERROR, MESSAGE_TOO_LARGE = 0, 10
MIB = 1 << 20


@dataclass
class Bomb:
    codec: str
    batch: bytes
    megabytes: int
    # Expected error code of the Produce response.
    error: int
    growth_max_mb: int


def _assemble(attributes, count, value_bytes, start, literal, zeros, end):
    """Returns a batch of `count` records whose values are zeros. `literal` encodes a few bytes, and
    `zeros` is the encoding of the value and of the number of record headers, which is zero as well.
    """
    records = (literal(record_start(delta, value_bytes)) + zeros for delta in range(count))
    return with_header(start + b"".join(records) + end, count, attributes, TIMESTAMP, TIMESTAMP)


def gzip():
    value_bytes, count = 8 * MIB, 128
    compressor = zlib.compressobj(9, wbits=-15)
    # After a full flush, the data refers to nothing before it, and the next part starts at a byte
    # boundary.
    zeros = compressor.compress(bytes(value_bytes + 1)) + compressor.flush(zlib.Z_FULL_FLUSH)

    def stored(data):
        return b"\0" + struct.pack("<HH", len(data), 0xFFFF - len(data)) + data

    start, end = b"\x1f\x8b\x08" + bytes(6) + b"\xff", b"\x03\0" + bytes(8)
    batch = _assemble(1, count, value_bytes, start, stored, zeros, end)
    return Bomb("gzip", batch, count * value_bytes // MIB, MESSAGE_TOO_LARGE, 8)


def snappy():
    count, block_bytes = 20, 32 << 10

    def block(size, elements):
        length = bytes([size & 0x7F | 0x80, size >> 7 & 0x7F | 0x80, size >> 14])
        return struct.pack(">i", len(length + elements)) + length + elements

    def literal(data):
        return block(len(data), bytes([len(data) - 1 << 2]) + data)

    # One literal zero, copied in steps of 64 bytes, which is the most that an element can copy.
    copies = b"\xfe\x01\0" * (block_bytes // 64 - 1) + b"\xfa\x01\0"
    zeros = block(block_bytes, b"\0\0" + copies) * (MIB // block_bytes) + literal(b"\0")
    batch = _assemble(
        2, count, MIB, b"\x82SNAPPY\0" + struct.pack(">ii", 1, 1), literal, zeros, b""
    )
    return Bomb("snappy", batch, count, NO_ERROR, 8)


def lz4():
    count, block_bytes = 238, 64 << 10

    def literal(data):
        return struct.pack("<I", len(data) | 1 << 31) + data

    # One literal zero, a match that repeats it, and the five literals with which a block must end.
    more = block_bytes - 1 - 5 - 4 - 15
    block = b"\x1f\0\x01\0" + b"\xff" * (more // 255) + bytes([more % 255]) + b"\x50" + bytes(5)
    zeros = (struct.pack("<I", len(block)) + block) * (MIB // block_bytes) + literal(b"\0")
    batch = _assemble(3, count, MIB, b"\x04\x22\x4d\x18\x60\x40\x82", literal, zeros, bytes(4))
    return Bomb("lz4", batch, count, NO_ERROR, 8)


def zstd(window_log=23, growth_max_mb=16):
    count, block_bytes = 1024, 128 << 10
    raw, repeated = 0, 1

    def block(kind, size, data):
        return struct.pack("<I", kind << 1 | size << 3)[:3] + data

    def literal(data):
        return block(raw, len(data), data)

    zeros = block(repeated, block_bytes, b"\0") * (MIB // block_bytes) + literal(b"\0")
    start = b"\x28\xb5\x2f\xfd\0" + bytes([window_log - 10 << 3])
    batch = _assemble(4, count, MIB, start, literal, zeros, b"\x01\0\0")
    return Bomb(
        f"zstd, window of {1 << window_log - 20} MiB,",
        batch,
        count,
        MESSAGE_TOO_LARGE,
        growth_max_mb,
    )


def zstd_with_largest_window():
    """The decoder needs the window of the frame. Kafka's clients accept up to 128 MiB."""
    return zstd(27, 144)


BOMBS = (gzip, snappy, lz4, zstd, zstd_with_largest_window)
