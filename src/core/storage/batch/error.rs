//! Errors of parsing and decompressing batches.

/// Reason why bytes are not a valid batch.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    // Batches and their headers.
    #[error("batch is truncated")]
    Truncated,
    #[error("invalid batch length {0}")]
    BadLength(i32),
    #[error("unsupported magic {0}")]
    UnsupportedMagic(i8),
    #[error("checksum mismatch")]
    BadCrc,
    #[error("the offsets of the batches are out of order")]
    OffsetsOutOfOrder,
    #[error("unknown compression codec {0}")]
    UnknownCodec(i16),

    // Records.
    #[error("varint is too long for its type")]
    OverlongVarint,
    #[error("negative length")]
    NegativeLength,
    #[error("record size mismatch")]
    RecordSize,
    #[error("record header has no key")]
    NullHeaderKey,
    #[error("invalid element count")]
    BadCount,
    #[error("unexpected bytes after the last record")]
    TrailingBytes,

    // Decompression.
    #[error("failed to decompress records: {0}")]
    Decompress(String),
    #[error("decompressed records exceed {0} bytes")]
    DecompressedTooLarge(usize),
    #[error(
        "a record has {size_bytes} bytes when decompressed; the topic accepts at most {max_bytes} \
         (max.decompressed.message.bytes)"
    )]
    RecordTooLarge { size_bytes: usize, max_bytes: usize },

    #[error("malformed control record: {0}")]
    ControlRecord(&'static str),
}
