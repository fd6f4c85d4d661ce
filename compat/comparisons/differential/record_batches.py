"""Converts between record batches or assignments and their descriptions in steps and answers."""

import gzip
import zlib

from compat.lib.batches import HEADER, Header, varint, with_header
from compat.lib.kafka_codec import Schemas
from compat.lib.paths import KAFKA_HOME

# The lowest bits of the attributes of a batch name its codec.
CODEC_MASK = 0b111
UNCOMPRESSED = 0
GZIP = 1

# The ways in which encode_batch() can make a batch invalid.
DEFECTS = ["checksum", "count", "offsets", "magic", "truncated", "base offset", "max timestamp"]
# The defects that flip a bit of the header, with the position of a byte of the affected field.
FLIPPED_BYTE = {"base offset": 7, "magic": 16, "checksum": 17}


def encode_batch(
    count, size, key, timestamp, attributes, producer=-1, epoch=-1, sequence=-1, defect=None
):
    """Returns a batch of `count` records that are one millisecond apart. Each has a value of `size`
    bytes, and a key if `key` is true. `defect` is one of DEFECTS, or None for a valid batch.
    """
    first_offset_delta = 1 if defect == "offsets" else 0
    records = b"".join(
        _encode_record(index, first_offset_delta + index, key, size) for index in range(count)
    )
    if attributes & CODEC_MASK == GZIP:
        records = gzip.compress(records, mtime=0)

    declared_count = count + 1 if defect == "count" else count
    last_timestamp = timestamp + (50 if defect == "max timestamp" else count - 1)
    batch = with_header(
        records, declared_count, attributes, timestamp, last_timestamp, producer, epoch, sequence
    )

    if defect == "truncated":
        return batch[:-1]
    if defect in FLIPPED_BYTE:
        damaged = bytearray(batch)
        damaged[FLIPPED_BYTE[defect]] ^= 1
        return bytes(damaged)
    return batch


def _encode_record(timestamp_delta, offset_delta, has_key, value_bytes):
    key = varint(1) + b"k" if has_key else varint(-1)
    value = varint(value_bytes) + b"v" * value_bytes
    body = (
        b"\0"  # attributes
        + varint(timestamp_delta)
        + varint(offset_delta)
        + key
        + value
        + varint(0)  # header count
    )
    return varint(len(body)) + body


def decode_assignment(data):
    """Decodes an assignment of the consumer protocol. Its bytes cannot be compared, because the
    order of its topics depends on their ids. Returns `data` if it is not such an assignment.
    """
    schemas = Schemas(KAFKA_HOME / "libs", files=r".*/ConsumerProtocolAssignment\.json")
    # The message follows its version, which is an int16.
    version, message = data[:2], data[2:]
    try:
        return schemas.decode("ConsumerProtocolAssignment", 0, message) | {"Version": version}
    except AssertionError:
        return data


def decode_batches(data):
    """Describes the complete batches. Clients ignore an incomplete one at the end."""
    batches = []
    while len(data) >= HEADER.size:
        header = Header.decode(data)
        if len(data) < header.batch_bytes:
            break

        records = data[HEADER.size : header.batch_bytes]
        batches.append(
            {
                "Offset": header.base_offset,
                "LeaderEpoch": header.leader_epoch,
                "Magic": header.magic,
                "Crc": _records_checksum(records, header.attributes & CODEC_MASK),
                "Attributes": header.attributes,
                "LastDelta": header.last_offset_delta,
                "Timestamp": header.first_timestamp,
                "MaxTimestamp": header.max_timestamp,
                "ProducerId": header.producer_id,
                "Epoch": header.producer_epoch,
                "Sequence": header.base_sequence,
                "Count": header.record_count,
            }
        )
        data = data[header.batch_bytes :]
    return batches


def _records_checksum(records, codec):
    """Returns a checksum of the uncompressed records. That of the batch cannot be compared, because
    it also covers ids and times.
    """
    if codec == UNCOMPRESSED:
        return zlib.crc32(records)
    if codec == GZIP:
        return zlib.crc32(gzip.decompress(records))
    # Python lacks the other codecs.
    return None
