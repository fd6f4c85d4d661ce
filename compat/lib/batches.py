"""Encodes and decodes record batches (magic 2), for checks that control every byte of a request."""

import struct
from typing import NamedTuple

# Bits of the attributes of a batch.
TRANSACTIONAL = 0x10
CONTROL = 0x20

# The encoding of the fields of Header.
HEADER = struct.Struct(">qiibIhiqqqhii")
# The size of the base offset and the length, which the length of a batch does not include.
LOG_OVERHEAD = 12
# The position of the first byte that the CRC covers, which is that of the attributes.
CRC_START = 21
MAGIC = 2
NO_LEADER_EPOCH = -1


class Header(NamedTuple):
    """The fields of a batch before its records."""

    base_offset: int
    length: int
    leader_epoch: int
    magic: int
    crc: int
    attributes: int
    last_offset_delta: int
    first_timestamp: int
    max_timestamp: int
    producer_id: int
    producer_epoch: int
    base_sequence: int
    record_count: int

    @classmethod
    def decode(cls, data, position=0):
        return cls(*HEADER.unpack_from(data, position))

    def encode(self):
        return HEADER.pack(*self)

    @property
    def last_offset(self):
        return self.base_offset + self.last_offset_delta

    @property
    def batch_bytes(self):
        """The size of the whole batch."""
        return LOG_OVERHEAD + self.length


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


def keyed_batch(key, value, timestamp, producer_id=-1, epoch=-1, sequence=-1):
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
    records = varint(len(body)) + body
    return with_header(records, 1, 0, timestamp, timestamp, producer_id, epoch, sequence)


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
    header = Header(
        base_offset=0,
        length=HEADER.size - LOG_OVERHEAD + len(records),
        leader_epoch=NO_LEADER_EPOCH,
        magic=MAGIC,
        crc=0,  # computed below
        attributes=attributes,
        last_offset_delta=count - 1,
        first_timestamp=first_timestamp,
        max_timestamp=last_timestamp,
        producer_id=producer_id,
        producer_epoch=epoch,
        base_sequence=sequence,
        record_count=count,
    )
    crc = crc32c(header.encode()[CRC_START:] + records)
    return header._replace(crc=crc).encode() + records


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
        header = Header.decode(data)
        # The size limit of a Fetch response may cut off the last batch.
        if len(data) < header.batch_bytes:
            break

        batches.append(
            (
                header.base_offset,
                header.last_offset,
                header.attributes,
                header.producer_id,
                header.producer_epoch,
                header.base_sequence,
                header.record_count,
            )
        )
        data = data[header.batch_bytes :]
    return batches


def varint(number):
    """Encodes a signed 64-bit number as a zigzag varint."""
    number = ((number << 1) ^ (number >> 63)) & ((1 << 64) - 1)

    out = b""
    while number > 0x7F:
        out += bytes([number & 0x7F | 0x80])
        number >>= 7
    return out + bytes([number])
