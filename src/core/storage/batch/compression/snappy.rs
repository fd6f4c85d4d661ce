//! Snappy in the two formats used with Kafka: the block stream of snappy-java ("xerial"), which
//! Kafka's clients write, and a single raw block, which some other clients write.
//!
//! ```text
//! xerial: 82 'SNAPPY' 00, i32 version = 1, i32 compatible = 1, then { i32 length, snappy block }
//! ```
//! Concatenated streams are valid: a new header may follow any block.

use std::io::{self, BufRead, Read};

const HEADER: &[u8; 16] = b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01";
/// First four bytes of a snappy-java stream header, which may follow a block if streams are
/// concatenated. No block has this length, because it would be negative as an `i32`.
const HEADER_MARK: u32 = 0x8253_4e41;
const MAGIC_BYTES: usize = 8;
const HEADER_BYTES: usize = 16;
/// Size of the length before each block.
const LENGTH_BYTES: usize = 4;
/// Block size of snappy-java and Kafka's clients.
const BLOCK_BYTES: usize = 32 << 10;
/// Maximum expansion of a snappy block: a copy instruction of 3 bytes produces up to 64, and 64 / 3
/// is rounded up. Blocks that claim a larger decompressed size are rejected before memory is
/// allocated.
const EXPANSION_MAX: usize = 22;

/// Decompresses one block at a time.
pub(super) struct Decoder<'a> {
    /// The compressed input after the current block.
    rest: &'a [u8],
    /// Whether the input is a snappy-java stream and not a single raw block.
    is_framed: bool,
    /// The current block, decompressed.
    block: Vec<u8>,
    /// Number of bytes of `block` that the caller has consumed.
    consumed: usize,
}

impl<'a> Decoder<'a> {
    pub fn new(blob: &'a [u8]) -> Self {
        let is_framed =
            blob.len() >= HEADER_BYTES && blob.get(..MAGIC_BYTES) == HEADER.get(..MAGIC_BYTES);
        let rest = if is_framed {
            blob.get(HEADER_BYTES..).unwrap_or_default()
        } else {
            blob
        };

        Self {
            rest,
            is_framed,
            block: Vec::new(),
            consumed: 0,
        }
    }

    /// Returns the compressed bytes of the next block.
    fn next_block(&mut self) -> io::Result<Option<&'a [u8]>> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        if !self.is_framed {
            return Ok(Some(std::mem::take(&mut self.rest)));
        }

        let mut len = self.read_length()?;
        while len == HEADER_MARK {
            // Another stream starts here, so skip the rest of its header.
            self.rest = self
                .rest
                .get(HEADER_BYTES - LENGTH_BYTES..)
                .ok_or(io::ErrorKind::UnexpectedEof)?;
            if self.rest.is_empty() {
                return Ok(None);
            }
            len = self.read_length()?;
        }

        let (block, rest) = usize::try_from(len)
            .ok()
            .and_then(|len| self.rest.split_at_checked(len))
            .ok_or(io::ErrorKind::UnexpectedEof)?;
        self.rest = rest;
        Ok(Some(block))
    }

    fn read_length(&mut self) -> io::Result<u32> {
        let (len, rest) = self
            .rest
            .split_first_chunk::<LENGTH_BYTES>()
            .ok_or(io::ErrorKind::UnexpectedEof)?;
        self.rest = rest;
        Ok(u32::from_be_bytes(*len))
    }
}

impl BufRead for Decoder<'_> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        // This is a loop because a block can be empty.
        while self.consumed >= self.block.len() {
            let Some(block) = self.next_block()? else {
                return Ok(&[]);
            };

            let len = snap::raw::decompress_len(block)?;
            if len > block.len().saturating_mul(EXPANSION_MAX) {
                return Err(io::Error::other(
                    "a snappy block announces more than it can hold",
                ));
            }

            self.block.resize(len, 0);
            let written = snap::raw::Decoder::new().decompress(block, &mut self.block)?;
            self.block.truncate(written);
            self.consumed = 0;
        }

        Ok(self.block.get(self.consumed..).unwrap_or_default())
    }

    fn consume(&mut self, read: usize) {
        self.consumed = self.consumed.saturating_add(read);
    }
}

impl Read for Decoder<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let mut available = self.fill_buf()?;
        let read = available.read(out)?;
        self.consume(read);
        Ok(read)
    }
}

/// Compresses `from` into a snappy-java stream.
pub(super) fn encode(from: &mut dyn BufRead) -> io::Result<Vec<u8>> {
    let mut out = HEADER.to_vec();
    let mut encoder = snap::raw::Encoder::new();
    let mut block = Vec::with_capacity(BLOCK_BYTES);

    loop {
        block.clear();
        Read::take(&mut *from, BLOCK_BYTES as u64).read_to_end(&mut block)?;
        if block.is_empty() {
            return Ok(out);
        }

        let packed = encoder.compress_vec(&block)?;
        out.extend_from_slice(&(packed.len() as u32).to_be_bytes());
        out.extend_from_slice(&packed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(blob: &[u8]) -> io::Result<Vec<u8>> {
        let mut out = Vec::new();
        Decoder::new(blob).read_to_end(&mut out).map(|_| out)
    }

    #[test]
    fn a_bare_block_is_read() {
        let packed = snap::raw::Encoder::new().compress_vec(b"bare").unwrap();
        assert_eq!(all(&packed).unwrap(), b"bare");
    }

    #[test]
    fn concatenated_streams_are_one() {
        let one = encode(&mut b"one".as_slice()).unwrap();
        let two = encode(&mut b"two".as_slice()).unwrap();
        assert_eq!(all(&[one, two].concat()).unwrap(), b"onetwo");
    }

    #[test]
    fn announced_sizes_allocate_no_memory() {
        // A raw block that claims a decompressed size of 2^32 − 1 bytes, but contains only one
        // byte.
        assert!(all(&[0xff, 0xff, 0xff, 0xff, 0x0f, 0x00]).is_err());
    }

    #[test]
    fn lengths_beyond_the_end_are_errors() {
        let mut packed = encode(&mut b"three".as_slice()).unwrap();
        packed.pop();
        assert_eq!(
            all(&packed).unwrap_err().kind(),
            io::ErrorKind::UnexpectedEof
        );
    }
}
