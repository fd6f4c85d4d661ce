//! LZ4 frames. Kafka's clients only read independent blocks, so the encoder writes 64 KB blocks
//! without checksums. Kafka's levels select a high-compression encoder that the library lacks; they
//! are accepted without effect.
//!
//! ```text
//! magic | flags | maximum block size | [content size] | header checksum
//! { u32 block size | block | [block checksum] } | u32 end mark = 0 | [content checksum]
//! ```

use std::io::{self, BufRead};

use lz4_flex::frame::{BlockMode, BlockSize, FrameDecoder, FrameEncoder, FrameInfo};

use super::copy::{BUFFER_BYTES, copy_into};

const MAGIC: [u8; 4] = [0x04, 0x22, 0x4d, 0x18];
/// Size of the frame descriptor without its optional content size and its checksum.
const DESCRIPTOR_BYTES: usize = 2;
const CONTENT_SIZE_BYTES: usize = 8;
const CHECKSUM_BYTES: usize = 4;

// The flags of the frame descriptor.
const CONTENT_CHECKSUM_FLAG: u8 = 0x04;
const CONTENT_SIZE_FLAG: u8 = 0x08;
const BLOCK_CHECKSUM_FLAG: u8 = 0x10;
const INDEPENDENT_BLOCKS_FLAG: u8 = 0x20;

/// Flag in the block size that marks an uncompressed block.
const UNCOMPRESSED: u32 = 1 << 31;

/// Size of the offset with which a match refers to earlier data.
const OFFSET_BYTES: usize = 2;
const MATCH_BYTES_MIN: usize = 4;
/// Minimum number of literals at the end of a block that has a match.
const LAST_LITERALS: usize = 5;
/// Minimum distance of the start of a match from the maximum size of a block.
const LAST_MATCH_BYTES: usize = 12;

/// Rejects the frames that [`decoder`] accepts and the Java consumer cannot read. Like Kafka, it
/// ignores the bytes after the end mark.
pub(crate) fn check_frame(blob: &[u8]) -> Result<(), &'static str> {
    let Some(&[flags, block_descriptor, ..]) = blob.strip_prefix(&MAGIC) else {
        return Err("the records are not in the lz4 frame format");
    };
    if flags & INDEPENDENT_BLOCKS_FLAG == 0 {
        return Err("the blocks of the lz4 frame are not independent");
    }

    let checksum_bytes = if flags & BLOCK_CHECKSUM_FLAG == 0 {
        0
    } else {
        CHECKSUM_BYTES
    };
    // The codes 4 to 7 stand for 64 KiB, 256 KiB, 1 MiB and 4 MiB.
    let block_size_code = (block_descriptor >> 4) & 0x07;
    let block_bytes_max = 1 << (8 + 2 * block_size_code);

    // The blocks start after the one-byte header checksum. `None` means that the frame is
    // truncated.
    let mut blocks = blob.get(descriptor_end(flags) + 1..);
    while let Some((size, rest)) = blocks.and_then(<[u8]>::split_first_chunk) {
        let size = u32::from_le_bytes(*size);
        let len = (size & !UNCOMPRESSED) as usize;
        if len == 0 {
            // This is the end mark. If it has the flag `UNCOMPRESSED`, the decoder treats it as an
            // empty block and does not notice a missing content checksum.
            let lacks_checksum = flags & CONTENT_CHECKSUM_FLAG != 0 && rest.len() < CHECKSUM_BYTES;
            return if lacks_checksum {
                Err("the lz4 frame has no content checksum")
            } else {
                Ok(())
            };
        }

        if size & UNCOMPRESSED == 0
            && let Some(block) = rest.get(..len)
        {
            check_block(block, block_bytes_max)
                .ok_or("a block of the lz4 frame is empty or has an invalid end")?;
        }
        blocks = rest.get(len + checksum_bytes..);
    }
    Err("the lz4 frame has no end mark")
}

/// Checks the rules for the end of a compressed block, which liblz4 and lz4-java enforce and
/// [`decoder`] does not. Returns `None` if the block violates them.
///
/// A block is a series of sequences: a token, literals, and except in the last sequence a match.
fn check_block(block: &[u8], bytes_max: usize) -> Option<()> {
    let mut at = 0;
    let mut plain_bytes = 0;
    loop {
        let token = *block.get(at)?;
        // The high four bits of the token start the length of the literals, and the low four bits
        // start that of the match.
        at += 1;
        let literals = read_length(token >> 4, block, &mut at)?;
        at += literals;
        plain_bytes += literals;
        if at == block.len() {
            // This was the last sequence. Reject a block without data: our decoder would stop
            // there, whereas Java continues with the next block, so consumers would see records
            // that were not validated.
            return (plain_bytes > 0).then_some(());
        }

        // A match follows. It must not start too close to the maximum size of the block.
        if plain_bytes + LAST_MATCH_BYTES > bytes_max {
            return None;
        }
        at += OFFSET_BYTES;
        plain_bytes += MATCH_BYTES_MIN + read_length(token & 0x0f, block, &mut at)?;

        // A match must be followed by a token and the last literals.
        if at + 1 + LAST_LITERALS > block.len() {
            return None;
        }
    }
}

/// Returns the length of literals or of a match, whose first four bits are in the token. If they
/// are all set, the bytes from `at` on are added, up to the first one below 255.
#[inline]
fn read_length(in_token: u8, block: &[u8], at: &mut usize) -> Option<usize> {
    let mut len = usize::from(in_token);
    let mut continues = in_token == 0x0f;
    while continues {
        let byte = *block.get(*at)?;
        *at += 1;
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
    FrameDecoder::new(blob)
}

pub(super) fn encode(from: &mut dyn BufRead) -> io::Result<Vec<u8>> {
    let frame = FrameInfo::new()
        .block_size(BlockSize::Max64KB)
        .block_mode(BlockMode::Independent);
    let encoder = FrameEncoder::with_frame_info(frame, Vec::new());

    copy_into(from, encoder, BUFFER_BYTES)?
        .finish()
        .map_err(io::Error::other)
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

    #[test]
    fn the_frame_opens_as_kafka_writes_it() {
        let packed = encode(&mut b"abc".as_slice()).unwrap();
        assert_eq!(packed[..7], [0x04, 0x22, 0x4d, 0x18, 0x60, 0x40, 0x82]);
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
            assert!((0..packed.len()).all(|len| check_frame(&packed[..len]).is_err()));
        }
    }

    /// Returns whether a frame with blocks of up to 64 KiB passes the check. The decoder must
    /// accept it in any case.
    fn is_accepted(flags: u8, blocks: &[&[u8]], end: &[u8]) -> bool {
        let mut frame = repair_descriptor(&[&MAGIC[..], &[flags, 0x40, 0]].concat());
        for block in blocks {
            frame.extend((block.len() as u32).to_le_bytes());
            frame.extend(*block);
        }
        frame.extend(end);

        io::copy(&mut decoder(&frame), &mut io::sink()).unwrap();
        check_frame(&frame).is_ok()
    }

    #[test]
    fn an_end_mark_with_a_flag_needs_the_content_checksum() {
        let mark = UNCOMPRESSED.to_le_bytes();
        assert!(is_accepted(0x60, &[b"\x10a"], &mark));
        assert!(!is_accepted(0x64, &[b"\x10a"], &mark));
        assert!(is_accepted(0x64, &[b"\x10a"], &[mark, [0; 4]].concat()));
    }

    #[test]
    fn blocks_must_end_with_five_literals() {
        let is_valid = |blocks: &[&[u8]]| is_accepted(0x60, blocks, &[0; 4]);
        assert!(is_valid(&[b"\x10a\x01\0\x50bcdef"]));
        assert!(!is_valid(&[b"\x10a\x01\0\x40bcde"]));
        assert!(!is_valid(&[b"\x10a\x01\0\0"]));
        assert!(!is_valid(&[b"\x10a", b"\0", b"\x10b"]));
    }

    #[test]
    fn no_match_may_start_in_the_last_bytes_of_a_full_block() {
        for (last_match_at, is_valid) in [(65_524, true), (65_525, false)] {
            let added: usize = last_match_at - 1 - MATCH_BYTES_MIN - 15;
            let mut block = b"\x1fa\x01\0".to_vec();
            block.extend(vec![0xff; added / 255]);
            block.push((added % 255) as u8);
            block.extend(b"\0\x01\0\x50bcdef");
            assert_eq!(is_accepted(0x60, &[&block], &[0; 4]), is_valid);
        }
    }
}
