"""Encodes and decodes record batches (magic 2), for checks that control every byte of a request."""

import struct

# Bits of the attributes of a batch.
TRANSACTIONAL = 0x10
CONTROL = 0x20

# Base offset, length, leader epoch, magic, CRC, attributes, last offset delta, first timestamp,
# maximum timestamp, producer id, producer epoch, base sequence, record count.
HEADER = struct.Struct(">qiibIhiqqqhii")
# The size of the base offset and the length, which the length of a batch does not include.
LOG_OVERHEAD = 12


def _crc32c_table():
    for byte in range(256):
        for _ in range(8):
            # The CRC-32C (Castagnoli) polynomial, with its bits reversed.
            byte = byte >> 1 ^ (0x82F63B78 if byte & 1 else 0)
        yield byte


_CRC32C = list(_crc32c_table())


def crc32c(data):
    crc = 0xFFFFFFFF
    for byte in data:
        crc = _CRC32C[(crc ^ byte) & 0xFF] ^ (crc >> 8)
    return crc ^ 0xFFFFFFFF


def batch(values, producer_id=-1, epoch=-1, sequence=-1, transactional=False, timestamp=1_000):
    """One uncompressed batch, one record per value.

    The defaults of -1 are those of a producer that is not idempotent.
    """
    records = b"".join(record(delta, value) for delta, value in enumerate(values))
    attributes = TRANSACTIONAL if transactional else 0
    return with_header(
        records, len(values), attributes, timestamp, timestamp, producer_id, epoch, sequence
    )


def keyed_batch(key, value, timestamp):
    """One uncompressed batch with one record that has a key."""
    body = (
        b"\0"  # attributes
        + varint(0)  # timestamp delta
        + varint(0)  # offset delta
        + varint(len(key))
        + key
        + varint(len(value))
        + value
        + varint(0)  # header count
    )
    return with_header(varint(len(body)) + body, 1, 0, timestamp, timestamp)


def with_header(
    records,
    count,
    attributes,
    first_timestamp,
    last_timestamp,
    producer_id=-1,
    epoch=-1,
    sequence=-1,
):
    """A batch of `count` encoded records, which are already compressed if `attributes` names a
    codec.
    """
    # The fields of HEADER that the CRC covers: from the attributes to the record count.
    checked_header = struct.pack(
        ">hiqqqhii",
        attributes,
        count - 1,
        first_timestamp,
        last_timestamp,
        producer_id,
        epoch,
        sequence,
        count,
    )
    body = checked_header + records

    # The length also covers the leader epoch, the magic and the CRC, which take 9 bytes.
    length = len(body) + 9
    # Base offset 0, the length, no leader epoch, magic 2, and the CRC.
    return struct.pack(">qiibI", 0, length, -1, 2, crc32c(body)) + body


def record(offset_delta, value, timestamp_delta=0):
    """One record without a key and headers."""
    # The last byte is the header count.
    return record_start(offset_delta, len(value), timestamp_delta) + value + varint(0)


def record_start(offset_delta, value_bytes, timestamp_delta=0):
    """Encodes a record without a key and headers, up to the first byte of its value."""
    # Attributes, timestamp delta, offset delta, a null key, and the length of the value.
    body = b"\0" + varint(timestamp_delta) + varint(offset_delta) + varint(-1) + varint(value_bytes)
    # The length of the record also covers the value and one byte for the header count.
    return varint(len(body) + value_bytes + 1) + body


def whole_batches(data):
    """Returns the complete batches of a response as (first offset, last offset, attributes,
    producer id, epoch, sequence, record count).
    """
    batches = []
    while len(data) >= HEADER.size:
        base, length, _, _, _, attributes, delta, _, _, producer_id, epoch, sequence, count = (
            HEADER.unpack_from(data)
        )
        size = LOG_OVERHEAD + length
        # The size limit of a Fetch response may cut off the last batch.
        if len(data) < size:
            break

        batches.append((base, base + delta, attributes, producer_id, epoch, sequence, count))
        data = data[size:]
    return batches


def varint(number):
    """Encodes a signed 64-bit number as a zigzag varint."""
    number = ((number << 1) ^ (number >> 63)) & ((1 << 64) - 1)

    out = b""
    while number > 0x7F:
        out += bytes([number & 0x7F | 0x80])
        number >>= 7
    return out + bytes([number])
