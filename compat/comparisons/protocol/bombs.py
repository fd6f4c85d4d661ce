"""Decompression bombs: batches within `max.message.bytes` whose records are as large as the codec
permits.

The compressed data is assembled from repeated parts, because compressing a gigabyte would take
longer than the check. The value of each record consists of zeros, so each codec needs only two
encodings: a literal block for the few bytes before a value, and compressed blocks for the zeros.
"""

import struct
import zlib
from dataclasses import dataclass

from compat.lib.batches import record_start, with_header

TIMESTAMP = 1_700_000_000_000
MIB = 1 << 20

NO_ERROR = 0
MESSAGE_TOO_LARGE = 10

# The ids of the codecs in the attributes of a batch.
GZIP, SNAPPY, LZ4, ZSTD = 1, 2, 3, 4

# A record ends with the number of its headers.
NO_HEADERS = b"\0"


@dataclass
class Bomb:
    codec: str
    batch: bytes
    # The size of the values after decompression.
    megabytes: int
    # The expected error code of the Produce response.
    error: int
    # The most memory that the broker may use for the batch.
    growth_max_mb: int


def gzip():
    """A gzip member (RFC 1952) with blocks of DEFLATE (RFC 1951)."""
    count = 128
    value_bytes = 8 * MIB

    # The magic number and the method DEFLATE; no flags and no time; an unknown operating system.
    header = b"\x1f\x8b\x08" + bytes(6) + b"\xff"
    # An empty final block, and zeros in place of the checksum and the size.
    trailer = b"\x03\0" + bytes(8)

    def stored_block(data):
        # The block type, the length, and the complement of the length.
        return b"\0" + struct.pack("<HH", len(data), 0xFFFF - len(data)) + data

    # A negative `wbits` omits the header. After a full flush, the data refers to nothing before it,
    # and the next part starts at a byte boundary.
    compressor = zlib.compressobj(9, wbits=-15)
    zeros = compressor.compress(bytes(value_bytes) + NO_HEADERS)
    zeros += compressor.flush(zlib.Z_FULL_FLUSH)

    records = _records(count, value_bytes, stored_block, zeros)
    batch = _batch(GZIP, count, header + records + trailer)
    megabytes = count * value_bytes // MIB
    return Bomb("gzip", batch, megabytes, error=MESSAGE_TOO_LARGE, growth_max_mb=8)


def snappy():
    """Snappy blocks in the framing of snappy-java."""
    count = 20
    block_bytes = 32 << 10

    # The magic number, the version, and the oldest compatible version.
    header = b"\x82SNAPPY\0" + struct.pack(">ii", 1, 1)

    def block(size, elements):
        # A block starts with its uncompressed size, here always as a varint of three bytes.
        varint = bytes([(size & 0x7F) | 0x80, ((size >> 7) & 0x7F) | 0x80, size >> 14])
        return struct.pack(">i", len(varint + elements)) + varint + elements

    def literal_element(data):
        tag = (len(data) - 1) << 2
        return bytes([tag]) + data

    def literal_block(data):
        return block(len(data), literal_element(data))

    # One literal zero, and copies from the distance 1. An element can copy at most 64 bytes.
    copy_64_bytes = b"\xfe\x01\0"
    copy_63_bytes = b"\xfa\x01\0"
    elements = literal_element(b"\0") + copy_64_bytes * (block_bytes // 64 - 1) + copy_63_bytes
    zeros = block(block_bytes, elements) * (MIB // block_bytes) + literal_block(NO_HEADERS)

    batch = _batch(SNAPPY, count, header + _records(count, MIB, literal_block, zeros))
    return Bomb("snappy", batch, megabytes=count, error=NO_ERROR, growth_max_mb=8)


def lz4():
    """An LZ4 frame."""
    count = 238
    block_bytes = 64 << 10

    # The magic number; independent blocks; blocks of up to 64 KiB; the checksum of the header.
    header = b"\x04\x22\x4d\x18" + b"\x60" + b"\x40" + b"\x82"
    end_mark = bytes(4)

    def literal_block(data):
        uncompressed_flag = 1 << 31
        return struct.pack("<I", len(data) | uncompressed_flag) + data

    # A block has one literal zero, a match that repeats it, and the five literals with which every
    # block must end.
    match_bytes = block_bytes - 1 - 5
    # The token 0x1f announces the literal and a match of at least 19 bytes. The distance 1 follows
    # the literal, and the rest of the length is the sum of the bytes after that.
    full_bytes, last_byte = divmod(match_bytes - 19, 255)
    first_sequence = b"\x1f" + b"\0" + b"\x01\0" + b"\xff" * full_bytes + bytes([last_byte])
    last_sequence = b"\x50" + bytes(5)
    sequences = first_sequence + last_sequence
    zero_block = struct.pack("<I", len(sequences)) + sequences
    zeros = zero_block * (MIB // block_bytes) + literal_block(NO_HEADERS)

    batch = _batch(LZ4, count, header + _records(count, MIB, literal_block, zeros) + end_mark)
    return Bomb("lz4", batch, megabytes=count, error=NO_ERROR, growth_max_mb=8)


def zstd(window_log=23, growth_max_mb=16):
    """A Zstandard frame (RFC 8878) with a window of 2 ** `window_log` bytes."""
    count = 1024
    block_bytes = 128 << 10
    raw_type, run_length_type = 0, 1

    # The magic number, a descriptor without optional fields, and the exponent of the window.
    header = b"\x28\xb5\x2f\xfd" + b"\0" + bytes([(window_log - 10) << 3])
    empty_last_block = b"\x01\0\0"

    def block(block_type, size, data):
        # The header has three bytes: one bit marks the last block, two the type, and 21 the size.
        return struct.pack("<I", (block_type << 1) | (size << 3))[:3] + data

    def literal_block(data):
        return block(raw_type, len(data), data)

    zero_block = block(run_length_type, block_bytes, b"\0")
    zeros = zero_block * (MIB // block_bytes) + literal_block(NO_HEADERS)

    records = _records(count, MIB, literal_block, zeros)
    batch = _batch(ZSTD, count, header + records + empty_last_block)
    name = f"zstd, window of {2**window_log // MIB} MiB,"
    return Bomb(name, batch, megabytes=count, error=MESSAGE_TOO_LARGE, growth_max_mb=growth_max_mb)


def zstd_with_largest_window():
    """The decoder needs the window of the frame. Kafka's clients accept up to 128 MiB."""
    return zstd(window_log=27, growth_max_mb=144)


def _records(count, value_bytes, literal_block, zeros):
    """Returns the blocks of `count` records. `literal_block` encodes the start of a record, and
    `zeros` is the encoding of the rest: its value and NO_HEADERS.
    """
    return b"".join(
        literal_block(record_start(delta, value_bytes)) + zeros for delta in range(count)
    )


def _batch(codec, count, compressed_records):
    return with_header(compressed_records, count, codec, TIMESTAMP, TIMESTAMP)


BOMBS = (gzip, snappy, lz4, zstd, zstd_with_largest_window)
