//! Compression codecs of record batches, as streams. Buffers are never allocated from sizes that
//! the compressed data claims.
//!
//! Any valid stream is accepted, whatever its level or flags. Output has the framing of Kafka's own
//! clients. The decompressed size is limited.

#![deny(clippy::indexing_slicing)]

mod copy;
mod gzip;
mod limit;
mod lz4;
mod snappy;
mod zstd;

use std::io::{self, BufRead};

use super::{BatchError, Codec};
use copy::copy_into;
use limit::Limited;

pub use self::zstd::reject_legacy_frames;
pub(crate) use lz4::{check_frame as check_lz4_frame, repair_descriptor as repair_lz4_descriptor};

/// A codec with its level; `None` for the default level.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Compression {
    pub codec: Codec,
    pub level: Option<i32>,
}

impl Compression {
    pub const fn of(codec: Codec) -> Self {
        Self { codec, level: None }
    }
}

/// `compression.type` of a topic: the producer's codec or a fixed one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CompressionType {
    #[default]
    Producer,
    Fixed(Compression),
}

impl CompressionType {
    /// Codec for storing a batch that was sent with `source`.
    pub fn stored_as(self, source: Codec) -> Compression {
        match self {
            Self::Producer => Compression::of(source),
            Self::Fixed(compression) => compression,
        }
    }
}

/// Returns a reader of the decompressed data. Reading more than `bytes_max` is an error.
pub(crate) fn decoder(
    codec: Codec,
    blob: &[u8],
    bytes_max: usize,
) -> io::Result<Box<dyn BufRead + '_>> {
    Ok(match codec {
        Codec::None => Box::new(Limited::new(blob, bytes_max)),
        Codec::Gzip => Box::new(Limited::new(gzip::decoder(blob), bytes_max)),
        Codec::Snappy => Box::new(Limited::new(snappy::Decoder::new(blob), bytes_max)),
        Codec::Lz4 => Box::new(Limited::new(lz4::decoder(blob), bytes_max)),
        Codec::Zstd => Box::new(Limited::new(zstd::decoder(blob)?, bytes_max)),
    })
}

/// Decompresses all of `blob`.
pub fn decompress(codec: Codec, blob: &[u8], bytes_max: usize) -> Result<Vec<u8>, BatchError> {
    let mut stream = decoder(codec, blob, bytes_max).map_err(|error| stream_error(&error))?;
    // The piece size is unlimited, because `stream` itself limits the size and yields the core.
    copy_into(&mut stream, Vec::new(), usize::MAX).map_err(|error| stream_error(&error))
}

/// Compresses everything in `from`.
pub fn compress(to: Compression, from: &mut dyn BufRead) -> Result<Vec<u8>, BatchError> {
    let compressed = match to.codec {
        Codec::None => copy_into(from, Vec::new(), usize::MAX),
        Codec::Gzip => gzip::encode(to.level, from),
        Codec::Snappy => snappy::encode(from),
        Codec::Lz4 => lz4::encode(from),
        Codec::Zstd => zstd::encode(to.level, from),
    };
    compressed.map_err(|error| stream_error(&error))
}

/// Converts an error of a decompressing stream.
pub(crate) fn stream_error(error: &io::Error) -> BatchError {
    match limit::bytes_max(error) {
        Some(bytes_max) => BatchError::DecompressedTooLarge(bytes_max),
        None if error.kind() == io::ErrorKind::UnexpectedEof => BatchError::Truncated,
        None => BatchError::Decompress(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::tests::CODECS;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn every_codec_round_trips(
            seed in proptest::collection::vec(any::<u8>(), 0..2000),
            repeat in 1usize..120,
        ) {
            let plain = seed.repeat(repeat);
            for codec in CODECS {
                let packed = compress(Compression::of(codec), &mut plain.as_slice()).unwrap();
                prop_assert_eq!(&decompress(codec, &packed, plain.len()).unwrap(), &plain);
            }
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
            for codec in CODECS {
                let _ = decompress(codec, &bytes, 1 << 20);
            }
        }

        #[test]
        fn damaged_streams_never_panic(at in 0usize..200, flip in 1u8.., cut in 0usize..200) {
            let plain = b"some records ".repeat(40);
            for codec in CODECS {
                let mut packed = compress(Compression::of(codec), &mut plain.as_slice()).unwrap();
                let len = packed.len();
                packed[at % len] ^= flip;
                packed.truncate(len - cut % len);

                let _ = decompress(codec, &packed, 1 << 20);
            }
        }
    }

    #[test]
    fn a_bomb_stops_at_the_limit() {
        let zeros = vec![0; 4 << 20];
        for codec in CODECS {
            let packed = compress(Compression::of(codec), &mut zeros.as_slice()).unwrap();
            assert_eq!(
                decompress(codec, &packed, 1 << 20),
                Err(BatchError::DecompressedTooLarge(1 << 20))
            );
        }
    }

    #[test]
    fn compression_levels_are_applied() {
        let text = b"level ".repeat(2000);
        for (codec, level) in [
            (Codec::Gzip, 1),
            (Codec::Gzip, 9),
            (Codec::Zstd, -5),
            (Codec::Zstd, 19),
            (Codec::Lz4, 17),
        ] {
            let target = Compression {
                codec,
                level: Some(level),
            };
            let packed = compress(target, &mut text.as_slice()).unwrap();
            assert_eq!(decompress(codec, &packed, text.len()).unwrap(), text);
        }
    }
}
