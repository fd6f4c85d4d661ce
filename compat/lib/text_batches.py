"""Record batches with text keys and values. A record is a value, or a pair of key and value."""

import time
from collections import namedtuple

from compat.lib.batches import (
    CONTROL,
    CRC_START,
    HEADER,
    TRANSACTIONAL,
    Header,
    crc32c,
    varint,
    with_header,
)
from compat.lib.kafka_codec import Reader

Record = namedtuple("Record", "offset key value")
# `position` and `size` are in bytes, `first` and `last` are offsets, and `is_intact` means that the
# CRC matches.
Batch = namedtuple("Batch", "position size first last attributes producer_id is_intact records")
# The key of the control record that aborts a transaction: version 0 and type 0.
ABORT = b"\0\0\0\0"


def numbered(count, prefix="v"):
    return [f"{prefix}{number}" for number in range(count)]


def encode(records, producer=(-1, -1), sequence=-1, is_transactional=False, timestamp=None):
    """Returns one uncompressed batch of ASCII records. `producer` is the producer id and epoch. The
    defaults of -1 are those of a producer that is not idempotent.
    """

    now_ms = timestamp or int(time.time() * 1000)
    body = b"".join(_encode_record(delta, record) for delta, record in enumerate(records))
    attributes = TRANSACTIONAL if is_transactional else 0
    return with_header(body, len(records), attributes, now_ms, now_ms, *producer, sequence)


def decode(data):
    """Yields the complete, uncompressed batches of a response or a segment. Damaged batches have no
    records.
    """
    position = 0
    while position + HEADER.size <= len(data):
        header = Header.decode(data, position)
        end = position + header.batch_bytes
        # Stop at a zeroed or damaged length, and at a batch that is cut off.
        if header.length <= 0 or end > len(data):
            return

        is_intact = header.crc == crc32c(data[position + CRC_START : end])
        records = []
        if is_intact:
            reader = Reader(data[position + HEADER.size : end])
            records = [_read_record(reader, header.base_offset) for _ in range(header.record_count)]

        yield Batch(
            position=position,
            size=header.batch_bytes,
            first=header.base_offset,
            last=header.last_offset,
            attributes=header.attributes,
            producer_id=header.producer_id,
            is_intact=is_intact,
            records=records,
        )
        position = end


def visible(batches, aborted_transactions):
    """Yields the records that a read_committed consumer returns: neither control records nor those
    of aborted transactions. `aborted_transactions` is the list in the Fetch response.
    """
    upcoming = sorted(aborted_transactions, key=lambda transaction: transaction["FirstOffset"])
    # The producers that are inside an aborted transaction at the current batch. A producer enters
    # at the first offset of the transaction, and leaves at its abort marker.
    aborting_producers = set()
    for batch in batches:
        while upcoming and upcoming[0]["FirstOffset"] <= batch.last:
            transaction = upcoming.pop(0)
            aborting_producers.add(transaction["ProducerId"])

        if batch.attributes & CONTROL:
            if batch.records and batch.records[0].key == ABORT:
                aborting_producers.discard(batch.producer_id)
            continue

        is_aborted = batch.attributes & TRANSACTIONAL and batch.producer_id in aborting_producers
        if not is_aborted:
            yield from batch.records


def _encode_record(offset_delta, record):
    key, value = record if isinstance(record, tuple) else (None, record)
    fields = (
        b"\0"  # attributes
        + varint(0)  # timestamp delta
        + varint(offset_delta)
        + _encode_text(key)
        + _encode_text(value)
        + varint(0)  # header count
    )
    return varint(len(fields)) + fields


def _encode_text(text):
    """Encodes a key or a value with its length, which is -1 for null."""
    return varint(-1) if text is None else varint(len(text)) + text.encode()


def _read_record(reader, base_offset):
    length = _read_varint(reader)
    end = reader.at + length

    reader.take(1)  # attributes
    _read_varint(reader)  # timestamp delta
    offset_delta = _read_varint(reader)
    key = _read_bytes(reader)
    value = _read_bytes(reader)

    reader.at = end  # skips the headers
    return Record(base_offset + offset_delta, key, value)


def _read_varint(reader):
    """Reads a signed number in zigzag encoding."""
    zigzag = reader.uvarint()
    return (zigzag >> 1) ^ -(zigzag & 1)


def _read_bytes(reader):
    """Reads a key or a value. Returns None for null."""
    size = _read_varint(reader)
    return None if size < 0 else reader.take(size)
