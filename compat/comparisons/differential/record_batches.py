"""Converts between record batches or assignments and their descriptions in steps and answers."""

import gzip
import zlib

from compat.lib.batches import HEADER, varint, with_header
from compat.lib.kafka_codec import Schemas
from compat.lib.paths import KAFKA_HOME

GZIP, CODEC_MASK = 1, 7
DEFECTS = ["checksum", "count", "offsets", "magic", "truncated", "base offset", "max timestamp"]


def encode_batch(
    count, size, key, timestamp, attributes, producer=-1, epoch=-1, sequence=-1, defect=None
):
    records = b""
    for index in range(count):
        body = (
            b"\0"
            + varint(index)
            + varint(index + (defect == "offsets"))
            + (varint(1) + b"k" if key else varint(-1))
            + varint(size)
            + b"v" * size
            + b"\0"
        )
        records += varint(len(body)) + body
    if attributes & CODEC_MASK == GZIP:
        records = gzip.compress(records, mtime=0)
    last_timestamp = timestamp + (50 if defect == "max timestamp" else count - 1)
    batch = bytearray(
        with_header(
            records,
            count + (defect == "count"),
            attributes,
            timestamp,
            last_timestamp,
            producer,
            epoch,
            sequence,
        )
    )
    if position := {"base offset": 7, "magic": 16, "checksum": 17}.get(defect):
        batch[position] ^= 1
    return bytes(batch[:-1] if defect == "truncated" else batch)


def decode_assignment(data):
    """Decodes an assignment of the consumer protocol, in which the order of the topics depends on
    their ids. Other bytes stay unchanged.
    """
    schemas = Schemas(KAFKA_HOME / "libs", files=r".*/ConsumerProtocolAssignment\.json")
    try:
        return schemas.decode("ConsumerProtocolAssignment", 0, data[2:]) | {"Version": data[:2]}
    except AssertionError:
        return data


def decode_batches(data):
    """Describes the complete batches. Clients ignore an incomplete one at the end."""
    names = [
        "Offset",
        "Length",
        "LeaderEpoch",
        "Magic",
        "Crc",
        "Attributes",
        "LastDelta",
        "Timestamp",
        "MaxTimestamp",
        "ProducerId",
        "Epoch",
        "Sequence",
        "Count",
    ]
    batches = []
    while len(data) >= HEADER.size:
        batch = dict(zip(names, HEADER.unpack_from(data), strict=True))
        end, codec = batch.pop("Length") + 12, batch["Attributes"] & CODEC_MASK
        if len(data) < end:
            break
        records, data = data[HEADER.size : end], data[end:]
        # The checksum of the batch covers ids and times, so this one covers only the records.
        # Python lacks the other codecs.
        batches.append(
            batch
            | {
                "Crc": None
                if codec > GZIP
                else zlib.crc32(gzip.decompress(records) if codec else records)
            }
        )
    return batches
