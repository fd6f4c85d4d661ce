//! LZ4 frames. Kafka's clients only read independent blocks, so the encoder writes 64 KB blocks
//! without checksums. Kafka's levels select a high-compression encoder that the library lacks; they
//! are accepted without effect.
//!
//! ```text
//! magic | flags | maximum block size | [content size] | header checksum
//! { u32 block size | block | [block checksum] } | u32 end mark = 0 | [content checksum]
//! ```
//!
//! A compressed block is a series of *sequences*. Each one has *literals*, which are output
//! unchanged, and a *match*, which repeats earlier output. The last sequence has no match.
//!
//! ```text
//! token | [more literal length] | literals | u16 offset of the match | [more match length]
//! ```
//!
//! The high four bits of the token start the length of the literals, and the low four bits start
//! that of the match.
//!
//! The decoder of the library accepts some frames that the Java consumer cannot read.
//! [`check_frame`] rejects them before they reach the log.

use std::io::{self, BufRead, Cursor, Read, Write};

use lz4_flex::frame::{BlockMode, BlockSize, FrameDecoder, FrameEncoder, FrameInfo};

use super::copy::{BUFFER_BYTES, copy_into};

const MAGIC: [u8; 4] = [0x04, 0x22, 0x4d, 0x18];
/// Size of the frame descriptor without its optional content size and its checksum.
const DESCRIPTOR_BYTES: usize = 2;
const CONTENT_SIZE_BYTES: usize = 8;
const HEADER_CHECKSUM_BYTES: usize = 1;
/// Size of a block checksum.
const CHECKSUM_BYTES: usize = 4;

// The flags of the frame descriptor.
const CONTENT_SIZE_FLAG: u8 = 0x08;
const BLOCK_CHECKSUM_FLAG: u8 = 0x10;
const INDEPENDENT_BLOCKS_FLAG: u8 = 0x20;

/// Position of the *block descriptor*, the byte with the code of the maximum block size.
const BLOCK_DESCRIPTOR_AT: usize = MAGIC.len() + 1;
const SIZE_CODE_MASK: u8 = 0x70;
/// The codes for 64 KiB, 256 KiB, 1 MiB and 4 MiB.
const SIZE_CODES: [u8; 4] = [0x40, 0x50, 0x60, 0x70];

/// Flag in the block size that marks an uncompressed block.
const UNCOMPRESSED: u32 = 1 << 31;

const TOKEN_BYTES: usize = 1;
/// Size of the offset with which a match refers to earlier data.
const OFFSET_BYTES: usize = 2;
/// Size of the shortest match. The length of a match is stored as the difference to it.
const MATCH_BYTES_MIN: usize = 4;
/// Minimum number of literals at the end of a block that has a match.
const LAST_LITERALS_MIN: usize = 5;
/// A match must start at least this many bytes before the maximum decompressed size of its block.
const MATCH_MARGIN_BYTES: usize = 12;

const NO_END_MARK: &str = "the lz4 frame has no end mark";

/// Rejects the frames that [`decoder`] accepts and the Java consumer cannot read. Like Kafka, it
/// ignores the bytes after the end mark.
pub(crate) fn check_frame(blob: &[u8]) -> Result<(), &'static str> {
    largest_block_bytes(blob).map(drop)
}

/// Checks a frame, and returns the size of its largest block, before or after decompression.
fn largest_block_bytes(blob: &[u8]) -> Result<usize, &'static str> {
    let Some(&[flags, block_descriptor, ..]) = blob.strip_prefix(&MAGIC) else {
        return Err("the records are not in the lz4 frame format");
    };
    if flags & INDEPENDENT_BLOCKS_FLAG == 0 {
        return Err("the blocks of the lz4 frame are not independent");
    }

    let header_bytes = descriptor_end(flags) + HEADER_CHECKSUM_BYTES;
    let blocks = blob.get(header_bytes..).ok_or(NO_END_MARK)?;
    check_blocks(blocks, flags, plain_block_bytes_max(block_descriptor))
}

/// Returns the maximum decompressed size of a block, which the frame header declares.
fn plain_block_bytes_max(block_descriptor: u8) -> usize {
    let size_code = (block_descriptor & SIZE_CODE_MASK) >> 4;
    1 << (8 + 2 * size_code)
}

/// Checks the blocks of a frame, and returns the size of the largest one.
fn check_blocks(blocks: &[u8], flags: u8, plain_bytes_max: usize) -> Result<usize, &'static str> {
    let checksum_bytes = if flags & BLOCK_CHECKSUM_FLAG == 0 {
        0
    } else {
        CHECKSUM_BYTES
    };

    let mut rest = blocks;
    let mut largest_bytes = 0;
    loop {
        let (size_field, after_size) = rest.split_first_chunk::<4>().ok_or(NO_END_MARK)?;
        let size_field = u32::from_le_bytes(*size_field);
        let is_compressed = size_field & UNCOMPRESSED == 0;
        let block_bytes = (size_field & !UNCOMPRESSED) as usize;

        let is_end_mark = block_bytes == 0;
        if is_end_mark {
            return Ok(largest_bytes);
        }

        let (block, after_block) = after_size
            .split_at_checked(block_bytes)
            .ok_or(NO_END_MARK)?;
        largest_bytes = largest_bytes.max(block_bytes);
        if is_compressed {
            let plain_bytes = plain_block_bytes(block, plain_bytes_max)
                .ok_or("a block of the lz4 frame is empty or has an invalid end")?;
            largest_bytes = largest_bytes.max(plain_bytes);
        }

        rest = after_block.get(checksum_bytes..).ok_or(NO_END_MARK)?;
    }
}

/// Returns the decompressed size of a block, if it has data and follows the rules for the end of a
/// block. liblz4 and lz4-java enforce these rules, and [`decoder`] does not.
///
/// This loop runs for every sequence of every produced batch. It advances an index, because
/// shortening a slice instead needs a quarter more instructions.
fn plain_block_bytes(block: &[u8], plain_bytes_max: usize) -> Option<usize> {
    let mut position = 0;
    let mut plain_bytes = 0;

    while let Some(&token) = block.get(position) {
        position += TOKEN_BYTES;

        let literal_bytes = read_length(token >> 4, block, &mut position)?;
        position += literal_bytes;
        plain_bytes += literal_bytes;

        let is_last_sequence = position == block.len();
        if is_last_sequence {
            // If the block has no data, the decoder stops, whereas Java continues with the next
            // block. Consumers would then see records that were not validated.
            return (plain_bytes > 0).then_some(plain_bytes);
        }

        let match_starts_too_late = plain_bytes + MATCH_MARGIN_BYTES > plain_bytes_max;
        if match_starts_too_late {
            return None;
        }

        position += OFFSET_BYTES;
        let extra_match_bytes = read_length(token & 0x0f, block, &mut position)?;
        plain_bytes += MATCH_BYTES_MIN + extra_match_bytes;

        let lacks_last_literals = position + TOKEN_BYTES + LAST_LITERALS_MIN > block.len();
        if lacks_last_literals {
            return None;
        }
    }

    // The block has no token at all.
    None
}

/// Returns the length of literals or of a match, which starts with four bits of the token. If they
/// are all set, the bytes from `position` on are consumed and added, up to the first one below 255.
/// Returns `None` if the block ends before that.
#[inline]
fn read_length(token_bits: u8, block: &[u8], position: &mut usize) -> Option<usize> {
    let mut len = usize::from(token_bits);
    let mut continues = token_bits == 0x0f;
    while continues {
        let byte = *block.get(*position)?;
        *position += 1;
        len += usize::from(byte);
        continues = byte == 0xff;
    }
    Some(len)
}

/// Returns the position of the header checksum.
fn descriptor_end(flags: u8) -> usize {
    let content_size_bytes = if flags & CONTENT_SIZE_FLAG == 0 {
        0
    } else {
        CONTENT_SIZE_BYTES
    };
    MAGIC.len() + DESCRIPTOR_BYTES + content_size_bytes
}

pub(super) fn decoder(blob: &[u8]) -> impl BufRead + '_ {
    let header = header_for_actual_blocks(blob).unwrap_or_default();
    let rest = blob.get(header.len()..).unwrap_or_default();
    FrameDecoder::new(Cursor::new(header).chain(rest))
}

/// Returns the header of a valid frame with the smallest maximum block size that fits its blocks.
/// Returns `None` if the decoder should read the original header.
///
/// The decoder allocates and zeroes a buffer of the declared size for each frame. Some libraries
/// declare 4 MiB, however small the batch is.
fn header_for_actual_blocks(blob: &[u8]) -> Option<Vec<u8>> {
    let &[flags, block_descriptor] = blob.get(MAGIC.len()..)?.first_chunk()?;
    let declared_code = block_descriptor & SIZE_CODE_MASK;
    if declared_code <= SIZE_CODES[0] {
        return None;
    }

    let header = blob.get(..descriptor_end(flags) + HEADER_CHECKSUM_BYTES)?;
    let has_valid_checksum = repair_descriptor(header) == header;
    if !has_valid_checksum {
        return None;
    }

    let largest_bytes = largest_block_bytes(blob).ok()?;
    let fits = |code: &u8| *code < declared_code && largest_bytes <= plain_block_bytes_max(*code);
    let code = SIZE_CODES.into_iter().find(fits)?;

    let mut header = header.to_vec();
    *header.get_mut(BLOCK_DESCRIPTOR_AT)? = (block_descriptor & !SIZE_CODE_MASK) | code;
    Some(repair_descriptor(&header))
}

pub(super) fn encode(from: &mut dyn BufRead) -> io::Result<Vec<u8>> {
    let frame = FrameInfo::new()
        .block_size(BlockSize::Max64KB)
        .block_mode(BlockMode::Independent);
    let encoder = FrameEncoder::with_frame_info(frame, Vec::new());

    let mut encoder = copy_into(from, encoder, BUFFER_BYTES)?;

    // Without the flush, a frame with one block would get a content size. Kafka's frames have none.
    encoder.flush()?;
    encoder.finish().map_err(io::Error::other)
}

/// Corrects the header checksum of a frame. Clients before Kafka 0.10 wrongly included the LZ4
/// magic number in the checksum, and message sets of format version 0 still have that checksum.
/// A truncated header is returned unchanged, for the decoder to reject.
pub(crate) fn repair_descriptor(blob: &[u8]) -> Vec<u8> {
    let flags = blob.get(MAGIC.len()).copied().unwrap_or_default();
    let checksum_at = descriptor_end(flags);

    let mut repaired = blob.to_vec();
    if let Some(descriptor) = blob.get(MAGIC.len()..checksum_at)
        && let Some(checksum) = repaired.get_mut(checksum_at)
    {
        // The format uses the second byte of the hash.
        *checksum = (twox_hash::XxHash32::oneshot(0, descriptor) >> 8) as u8;
    }
    repaired
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Version 1 of the format with independent blocks, and no optional fields.
    const BASIC_FLAGS: u8 = 0x40 | INDEPENDENT_BLOCKS_FLAG;
    /// The block descriptor for blocks of up to 64 KiB.
    const BLOCKS_OF_64_KIB: u8 = 0x40;
    const END_MARK: [u8; 4] = [0; 4];

    /// A complete block: a token and one literal.
    const ONE_LITERAL: &[u8] = b"\x10a";
    /// A sequence with one literal, and a match of the minimum length at offset 1.
    const LITERAL_AND_MATCH: &[u8] = b"\x10a\x01\0";
    /// A sequence that may end a block after a match.
    const FIVE_LITERALS: &[u8] = b"\x50bcdef";

    #[test]
    fn the_frame_opens_as_kafka_writes_it() {
        let packed = encode(&mut b"abc".as_slice()).unwrap();
        assert_eq!(packed[..7], [0x04, 0x22, 0x4d, 0x18, 0x60, 0x40, 0x82]);
    }

    #[test]
    fn the_buffer_of_the_decoder_fits_the_actual_blocks() {
        let decode = |packed: &[u8]| {
            let mut plain = Vec::new();
            decoder(packed).read_to_end(&mut plain).map(|_| plain)
        };

        for (plain_bytes, expected_code) in [
            (1, Some(0x40)),
            (64 << 10, Some(0x40)),
            ((64 << 10) + 1, Some(0x50)),
            (1 << 20, Some(0x60)),
            ((1 << 20) + 1, None),
        ] {
            let plain = vec![7; plain_bytes];
            let frame = FrameInfo::new()
                .block_size(BlockSize::Max4MB)
                .content_checksum(true)
                .content_size(Some(plain_bytes as u64));
            let mut encoder = FrameEncoder::with_frame_info(frame, Vec::new());
            encoder.write_all(&plain).unwrap();
            let mut packed = encoder.finish().unwrap();

            let code = header_for_actual_blocks(&packed).map(|header| header[BLOCK_DESCRIPTOR_AT]);
            assert_eq!(code, expected_code);
            assert!(decode(&packed).unwrap() == plain);

            let checksum_at = descriptor_end(packed[MAGIC.len()]);
            packed[checksum_at] ^= 1;
            assert!(decode(&packed).is_err());
        }
    }

    #[test]
    fn frames_with_any_optional_fields_need_an_end_mark() {
        let plain = vec![7; (128 << 10) + 1];
        for options in 0..8 {
            let frame = FrameInfo::new()
                .block_size(BlockSize::Max64KB)
                .block_checksums(options & 1 != 0)
                .content_checksum(options & 2 != 0)
                .content_size((options & 4 != 0).then_some(plain.len() as u64));
            let mut encoder = FrameEncoder::with_frame_info(frame, Vec::new());
            io::copy(&mut plain.as_slice(), &mut encoder).unwrap();
            let packed = encoder.finish().unwrap();

            assert_eq!(check_frame(&packed), Ok(()));
            let blocks_end = packed.len() - if options & 2 != 0 { CHECKSUM_BYTES } else { 0 };
            assert!((0..blocks_end).all(|len| check_frame(&packed[..len]).is_err()));
        }
    }

    /// Returns whether a frame with blocks of up to 64 KiB passes the check. The decoder must
    /// accept it in any case.
    fn is_accepted(flags: u8, blocks: &[&[u8]], end: &[u8]) -> bool {
        let mut frame = repair_descriptor(&[&MAGIC[..], &[flags, BLOCKS_OF_64_KIB, 0]].concat());
        for block in blocks {
            frame.extend((block.len() as u32).to_le_bytes());
            frame.extend(*block);
        }
        frame.extend(end);

        io::copy(&mut decoder(&frame), &mut io::sink()).unwrap();
        check_frame(&frame).is_ok()
    }

    /// Java takes such a mark for the end of the frame, and liblz4 for an empty block.
    #[test]
    fn the_decoder_rejects_an_end_mark_with_a_flag() {
        let mut packed = encode(&mut b"abc".as_slice()).unwrap();
        *packed.last_chunk_mut().unwrap() = UNCOMPRESSED.to_le_bytes();
        assert!(io::copy(&mut decoder(&packed), &mut io::sink()).is_err());
    }

    #[test]
    fn the_decoder_requires_an_announced_content_checksum() {
        let frame = FrameInfo::new().content_checksum(true);
        let mut encoder = FrameEncoder::with_frame_info(frame, Vec::new());
        encoder.write_all(b"abc").unwrap();
        let packed = encoder.finish().unwrap();

        let without_checksum = &packed[..packed.len() - CHECKSUM_BYTES];
        assert!(io::copy(&mut decoder(without_checksum), &mut io::sink()).is_err());
    }

    #[test]
    fn blocks_must_end_with_five_literals() {
        const FOUR_LITERALS: &[u8] = b"\x40bcde";
        const NO_LITERALS: &[u8] = b"\0";

        let is_valid_end = |last_sequence: &[u8]| {
            let block = [LITERAL_AND_MATCH, last_sequence].concat();
            is_accepted(BASIC_FLAGS, &[&block], &END_MARK)
        };
        assert!(is_valid_end(FIVE_LITERALS));
        assert!(!is_valid_end(FOUR_LITERALS));
        assert!(!is_valid_end(NO_LITERALS));

        let with_empty_block = [ONE_LITERAL, NO_LITERALS, ONE_LITERAL];
        assert!(!is_accepted(BASIC_FLAGS, &with_empty_block, &END_MARK));
    }

    #[test]
    fn no_match_may_start_in_the_last_bytes_of_a_full_block() {
        for (last_match_at, is_valid) in [(65_524, true), (65_525, false)] {
            // One literal, and a match that extends to `last_match_at`. The token has 15 of its
            // length, and the bytes after the offset have the rest.
            let extra_length: usize = last_match_at - 1 - MATCH_BYTES_MIN - 15;
            let mut block = b"\x1fa\x01\0".to_vec();
            block.extend(vec![0xff; extra_length / 255]);
            block.push((extra_length % 255) as u8);

            // The last match, without literals before it.
            block.extend(b"\0\x01\0");
            block.extend(FIVE_LITERALS);

            assert_eq!(is_accepted(BASIC_FLAGS, &[&block], &END_MARK), is_valid);
        }
    }
}
