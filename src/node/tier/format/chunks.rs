//! `.log`: the segment file in chunks of a fixed size. Each chunk is optionally compressed with
//! zstd, and then optionally encrypted.
//!
//! The format is that of the *plugin*, Aiven's `RemoteStorageManager` for Apache Kafka. "Plain" and
//! "original" refer to the segment file, "stored" and "transformed" to the object.
//!
//! The *manifest*, the JSON object that describes a segment, has the sizes of compressed chunks as
//! base64 of a zstd frame. `base` is the smallest size, not counting the last chunk. The frame
//! contains, in big-endian order:
//!
//! ```text
//! one chunk:   i32 1 | i32 size
//! n chunks:    i32 n | i32 base | u8 width | n-1 times (size - base) in `width` bytes
//!                    | i32 size of the last one
//! ```

use std::borrow::Cow;
use std::ops::Range;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Buf as _;
use ottla_storage::batch::compression::reject_legacy_frames;

use super::Result;
use super::encryption::{Cipher, OVERHEAD_BYTES};
use super::manifest::ChunkIndex;

const COMPRESSION_LEVEL: i32 = 3;
/// The plugin has the same limit for the list of sizes.
const SIZES_BYTES_MAX: usize = 10 << 20;
/// Size of the fixed fields of that list: the count, the base, the width and the last size.
const SIZES_OVERHEAD_BYTES: usize = 13;

/// How the chunks of a segment are stored.
pub struct Transform {
    pub is_compressed: bool,
    pub cipher: Option<Cipher>,
}

impl Transform {
    /// Returns whether the object equals the segment file.
    pub fn is_identity(&self) -> bool {
        !self.is_compressed && self.cipher.is_none()
    }

    /// Returns the number of bytes that encryption adds to each chunk.
    fn overhead_bytes(&self) -> u32 {
        if self.cipher.is_some() {
            OVERHEAD_BYTES
        } else {
            0
        }
    }
}

/// Converts a segment file to its object.
pub struct ChunkEncoder {
    pub transform: Transform,
    chunk_bytes: u32,
    /// Sizes of the stored chunks, if they are compressed.
    sizes: Vec<u32>,
}

impl ChunkEncoder {
    pub fn new(transform: Transform, chunk_bytes: u32) -> Self {
        Self {
            transform,
            chunk_bytes,
            sizes: Vec::new(),
        }
    }

    /// Encodes the next bytes of the file. They must be whole chunks, unless the file ends with
    /// them or is stored unchanged.
    pub fn encode(&mut self, plain: Vec<u8>) -> Result<Vec<u8>> {
        if self.transform.is_identity() {
            return Ok(plain);
        }

        let mut out = Vec::new();
        for chunk in plain.chunks(self.chunk_bytes as usize) {
            let start = out.len();

            let mut chunk = Cow::from(chunk);
            if self.transform.is_compressed {
                chunk = compress(&chunk)?.into();
            }
            match &self.transform.cipher {
                Some(cipher) => cipher.encrypt(&chunk, &mut out)?,
                None => out.extend_from_slice(&chunk),
            }

            if self.transform.is_compressed {
                self.sizes.push((out.len() - start) as u32);
            }
        }

        Ok(out)
    }

    /// Returns the index for a file that is encoded completely.
    pub fn index(&self, file_bytes: u32) -> Result<ChunkIndex> {
        if self.transform.is_compressed {
            return Ok(ChunkIndex::Variable {
                original_chunk_size: self.chunk_bytes,
                original_file_size: file_bytes,
                transformed_chunks: encode_sizes(&self.sizes)?,
            });
        }

        // The last chunk has the remainder, or is a full chunk if there is none.
        let last_bytes = match file_bytes {
            0 => 0,
            _ => (file_bytes - 1) % self.chunk_bytes + 1,
        };
        Ok(ChunkIndex::Fixed {
            original_chunk_size: self.chunk_bytes,
            original_file_size: file_bytes,
            transformed_chunk_size: self.chunk_bytes + self.transform.overhead_bytes(),
            final_transformed_chunk_size: last_bytes + self.transform.overhead_bytes(),
        })
    }
}

/// Maps ranges of a segment file to ranges of its object, and decodes them.
pub struct ChunkDecoder {
    pub transform: Transform,
    pub chunk_bytes: u64,
    pub file_bytes: u64,
    /// End positions of the compressed chunks in the object.
    ends: Vec<u64>,
}

impl ChunkDecoder {
    /// Fails if the chunk index from a manifest is not valid.
    pub fn new(index: &ChunkIndex, transform: Transform) -> Result<Self> {
        let (chunk_bytes, file_bytes) = index.sizes();
        let chunk_bytes = u64::from(chunk_bytes);
        let file_bytes = u64::from(file_bytes);
        if chunk_bytes == 0 {
            return Err("the chunk size is 0".to_owned());
        }

        let sizes = match index {
            ChunkIndex::Fixed { .. } if !transform.is_compressed => Vec::new(),
            ChunkIndex::Variable {
                transformed_chunks, ..
            } if transform.is_compressed => {
                decode_sizes(transformed_chunks, file_bytes.div_ceil(chunk_bytes))?
            }
            _ => return Err("the type of the chunk index contradicts the compression".to_owned()),
        };

        let ends = sizes.into_iter().scan(0, |end, size| {
            *end += size;
            Some(*end)
        });

        Ok(Self {
            transform,
            chunk_bytes,
            file_bytes,
            ends: ends.collect(),
        })
    }

    /// Returns the range of the object that [`Self::decode`] needs for a range of the file.
    pub fn stored_range(&self, plain: &Range<u64>) -> Range<u64> {
        if self.transform.is_identity() {
            return plain.clone();
        }

        let chunks = self.chunks_of(plain);
        self.stored_start(chunks.start)..self.stored_start(chunks.end)
    }

    /// Returns the numbers of the chunks that overlap a range of the file.
    fn chunks_of(&self, plain: &Range<u64>) -> Range<u64> {
        plain.start / self.chunk_bytes..plain.end.div_ceil(self.chunk_bytes)
    }

    /// Passes the bytes of the file at `plain` to `sink`, in order. `stored` must be the bytes of
    /// the object at `stored_range(plain)`.
    pub fn decode(
        &self,
        plain: &Range<u64>,
        mut stored: &[u8],
        mut sink: impl FnMut(&[u8]),
    ) -> Result<()> {
        if self.transform.is_identity() {
            sink(stored);
            return Ok(());
        }

        for number in self.chunks_of(plain) {
            let start = number * self.chunk_bytes;
            let len = self.chunk_bytes.min(self.file_bytes.saturating_sub(start));
            let stored_len = self.stored_start(number + 1) - self.stored_start(number);
            let stored_chunk = stored
                .split_off(..stored_len as usize)
                .ok_or("a chunk is truncated")?;

            let mut chunk = Cow::from(stored_chunk);
            if let Some(cipher) = &self.transform.cipher {
                chunk = cipher.decrypt(&chunk)?.into();
            }
            if self.transform.is_compressed {
                chunk = decompress(&chunk, len as usize)?.into();
            }

            // The range can start inside the first chunk, and end inside the last one.
            let wanted_start = plain.start.saturating_sub(start) as usize;
            let wanted_end = (plain.end - start).min(len) as usize;
            match chunk.get(wanted_start..wanted_end) {
                Some(wanted) if chunk.len() as u64 == len => sink(wanted),
                _ => return Err(format!("chunk {number} has a wrong size")),
            }
        }

        Ok(())
    }

    /// Returns the position of a chunk in the object. For the number after the last chunk, returns
    /// the end of the object.
    fn stored_start(&self, number: u64) -> u64 {
        if self.transform.is_compressed {
            // A chunk starts where the previous one ends, and the first one at 0.
            let before = self.ends.iter().take(number as usize).next_back();
            return before.copied().unwrap_or(0);
        }

        // Each earlier chunk has grown by the same overhead. Only the last one can be short.
        let plain_bytes = (number * self.chunk_bytes).min(self.file_bytes);
        plain_bytes + number * u64::from(self.transform.overhead_bytes())
    }

    pub fn memory_bytes(&self) -> usize {
        size_of_val(self.ends.as_slice())
    }
}

/// Returns the size of the object that `index` describes.
pub fn stored_bytes(index: &ChunkIndex) -> Result<u64> {
    let (chunk_bytes, file_bytes) = index.sizes();

    // A damaged manifest can have a chunk size of 0, which must not cause a panic.
    let count = u64::from(file_bytes.div_ceil(chunk_bytes.max(1)));

    if count == 0 {
        return Ok(0);
    }

    match index {
        ChunkIndex::Fixed {
            transformed_chunk_size,
            final_transformed_chunk_size,
            ..
        } => {
            let full_chunks_bytes = (count - 1) * u64::from(*transformed_chunk_size);
            Ok(full_chunks_bytes + u64::from(*final_transformed_chunk_size))
        }
        ChunkIndex::Variable {
            transformed_chunks, ..
        } => Ok(decode_sizes(transformed_chunks, count)?.iter().sum()),
    }
}

/// Returns a frame that states its content size, which the plugin requires.
fn compress(plain: &[u8]) -> Result<Vec<u8>> {
    zstd::bulk::compress(plain, COMPRESSION_LEVEL).map_err(|error| error.to_string())
}

fn decompress(frame: &[u8], bytes_max: usize) -> Result<Vec<u8>> {
    reject_legacy_frames(frame)
        .and_then(|()| zstd::bulk::decompress(frame, bytes_max))
        .map_err(|error| format!("decompression failed: {error}"))
}

/// Encodes the sizes of compressed chunks for the manifest, in the format at the top of this file.
fn encode_sizes(sizes: &[u32]) -> Result<String> {
    let (last, others) = sizes
        .split_last()
        .ok_or("an empty segment cannot be compressed")?;
    let mut bytes = (sizes.len() as u32).to_be_bytes().to_vec();

    if let Some(base) = others.iter().min()
        && let Some(largest) = others.iter().max()
    {
        // `width` is the number of bytes that the largest difference needs, and at least one.
        let bits = u32::BITS - (largest - base).leading_zeros();
        let width = bits.div_ceil(8).max(1) as usize;

        bytes.extend(base.to_be_bytes());
        bytes.push(width as u8);
        for size in others {
            bytes.extend((size - base).to_be_bytes().into_iter().skip(4 - width));
        }
    }

    bytes.extend(last.to_be_bytes());
    Ok(STANDARD.encode(compress(&bytes)?))
}

/// Reverses [`encode_sizes`]. Fails unless the list has `count` sizes.
fn decode_sizes(text: &str, count: u64) -> Result<Vec<u64>> {
    let frame = STANDARD.decode(text).map_err(|error| error.to_string())?;

    // A size takes at most 4 bytes. The limit keeps a damaged frame from exhausting the memory.
    let bytes_max = (4 * count as usize + SIZES_OVERHEAD_BYTES).min(SIZES_BYTES_MAX);
    let bytes = decompress(&frame, bytes_max)?;

    let mut rest = bytes.as_slice();
    let mut next = |width| {
        rest.try_get_uint(width)
            .map_err(|_| "the chunk sizes are truncated")
    };

    if next(4)? != count {
        return Err("the number of chunks contradicts the size of the segment".to_owned());
    }

    let mut sizes = Vec::new();
    if count > 1 {
        let base = next(4)?;
        let width = next(1)?;
        if !(1..=4).contains(&width) {
            return Err("the chunk sizes have an invalid width".to_owned());
        }

        for _ in 1..count {
            sizes.push(base + next(width as usize)?);
        }
    }
    if count > 0 {
        sizes.push(next(4)?);
    }

    Ok(sizes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_the_encoding_of_the_plugin() {
        assert_eq!(decode_sizes("KLUv/SAIQQAAAAAAAQAAASQ=", 1), Ok(vec![292]));

        for sizes in [&[7][..], &[7, 7], &[300, 44, 1], &[1, 1 << 30, 70_000, 2]] {
            let decoded = decode_sizes(&encode_sizes(sizes).unwrap(), sizes.len() as u64).unwrap();
            assert!(
                decoded
                    .into_iter()
                    .eq(sizes.iter().map(|size| u64::from(*size)))
            );
            assert!(decode_sizes(&encode_sizes(sizes).unwrap(), 5).is_err());
        }
    }

    #[test]
    fn each_range_of_a_file_can_be_decoded() {
        let file: Vec<u8> = (0..25).collect();
        for (is_compressed, chunk_bytes) in [(false, 10), (true, 10), (true, 5), (true, 100)] {
            let transform = || Transform {
                is_compressed,
                cipher: None,
            };
            let mut encoder = ChunkEncoder::new(transform(), chunk_bytes);
            let object = encoder.encode(file.clone()).unwrap();
            let decoder = ChunkDecoder::new(&encoder.index(25).unwrap(), transform()).unwrap();

            for plain in (0..25).flat_map(|start| (start + 1..=25).map(move |end| start..end)) {
                let stored = decoder.stored_range(&plain);
                let stored = &object[stored.start as usize..stored.end as usize];

                let mut found = Vec::new();
                decoder
                    .decode(&plain, stored, |bytes| found.extend_from_slice(bytes))
                    .unwrap();
                assert_eq!(found, file[plain.start as usize..plain.end as usize]);
            }
        }
    }
}
