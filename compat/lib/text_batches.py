"""Record batches with text keys and values. A record is a value, or a pair of key and value."""

import time
from collections import namedtuple

from compat.lib.batches import (
    CONTROL,
    HEADER,
    LOG_OVERHEAD,
    TRANSACTIONAL,
    crc32c,
    varint,
    with_header,
)
from compat.lib.kafka_codec import Reader

Record = namedtuple("Record", "offset key value")
# `position` and `size` are in bytes, `first` and `last` are offsets, and `is_intact` means that the
# CRC matches.
Batch = namedtuple("Batch", "position size first last attributes producer_id is_intact records")
# The position in a batch of the first byte that the CRC covers.
CRC_START = 21
# The key of the control record that aborts a transaction: version 0 and type 0.
ABORT = b"\0\0\0\0"


def numbered(count, prefix="v"):
    return [f"{prefix}{number}" for number in range(count)]


def encode(records, producer=(-1, -1), sequence=-1, is_transactional=False, timestamp=None):
    """Returns one uncompressed batch of ASCII records. `producer` is the producer id and epoch. The
    defaults of -1 are those of a producer that is not idempotent.
    """

    def sized(text):
        return varint(-1) if text is None else varint(len(text)) + text.encode()

    now_ms = timestamp or int(time.time() * 1000)
    body = b""
    for delta, record in enumerate(records):
        key, value = record if isinstance(record, tuple) else (None, record)
        # The zero bytes are the attributes, the timestamp delta, and at the end the header count.
        fields = b"\0\0" + varint(delta) + sized(key) + sized(value) + b"\0"
        body += varint(len(fields)) + fields

    attributes = TRANSACTIONAL if is_transactional else 0
    return with_header(body, len(records), attributes, now_ms, now_ms, *producer, sequence)


def decode(data):
    """Yields the complete, uncompressed batches of a response or a segment. Damaged batches have no
    records.
    """
    position = 0
    while position + HEADER.size <= len(data):
        first, length, _, _, crc, attributes, delta, _, _, producer_id, _, _, count = (
            HEADER.unpack_from(data, position)
        )
        end = position + LOG_OVERHEAD + length
        # Stop at a zeroed or damaged length, and at a batch that is cut off.
        if length <= 0 or end > len(data):
            return

        is_intact = crc == crc32c(data[position + CRC_START : end])
        reader = Reader(data[position + HEADER.size : end])
        records = [_record(reader, first) for _ in range(count if is_intact else 0)]
        yield Batch(
            position,
            end - position,
            first,
            first + delta,
            attributes,
            producer_id,
            is_intact,
            records,
        )
        position = end


def visible(batches, aborted_transactions):
    """Yields the records that a read_committed consumer returns: neither control records nor those
    of aborted transactions. `aborted_transactions` is the list in the Fetch response.
    """
    upcoming = sorted(
        (transaction["FirstOffset"], transaction["ProducerId"])
        for transaction in aborted_transactions
    )
    # The producers that are inside an aborted transaction at the current batch. A producer enters
    # at the first offset of the transaction, and leaves at its abort marker.
    aborted = set()
    for batch in batches:
        while upcoming and upcoming[0][0] <= batch.last:
            _, producer_id = upcoming.pop(0)
            aborted.add(producer_id)

        if batch.attributes & CONTROL:
            if batch.records and batch.records[0].key == ABORT:
                aborted.discard(batch.producer_id)
        elif not (batch.attributes & TRANSACTIONAL and batch.producer_id in aborted):
            yield from batch.records


def _record(reader, first_offset):
    def signed():
        number = reader.uvarint()
        # Zigzag decoding.
        return number >> 1 ^ -(number & 1)

    def sized():
        size = signed()
        return None if size < 0 else reader.take(size)

    length = signed()
    end = reader.at + length

    reader.take(1)  # attributes
    signed()  # timestamp delta
    offset = first_offset + signed()
    key = sized()
    value = sized()

    reader.at = end  # skips the headers
    return Record(offset, key, value)
