//! LZ4 frames. Kafka's clients only read independent blocks, so the encoder writes 64 KB blocks without checksums.
//! Kafka's levels select a high-compression encoder that the library lacks; they are accepted without effect.

use std::io::{self, BufRead};

use lz4_flex::frame::{BlockMode, BlockSize, FrameDecoder, FrameEncoder, FrameInfo};

const MAGIC: [u8; 4] = [0x04, 0x22, 0x4d, 0x18];
/// Size of the frame descriptor without its optional content size and its checksum.
const DESCRIPTOR_BYTES: usize = 2;
const CONTENT_SIZE_BYTES: usize = 8;
const BLOCK_CHECKSUM_BYTES: usize = 4;
const CONTENT_SIZE_FLAG: u8 = 0x08;
const BLOCK_CHECKSUM_FLAG: u8 = 0x10;
const INDEPENDENT_BLOCKS_FLAG: u8 = 0x20;
/// Flag in the block size that marks an uncompressed block.
const UNCOMPRESSED: u32 = 1 << 31;

/// Rejects the frames that [`decoder`] accepts and the Java consumer cannot read. Like Kafka, it ignores the bytes after the end mark.
pub(crate) fn check_frame(blob: &[u8]) -> Result<(), &'static str> {
    let Some(&[flags, ..]) = blob.strip_prefix(&MAGIC) else {
        return Err("the records are not in the lz4 frame format");
    };
    if flags & INDEPENDENT_BLOCKS_FLAG == 0 {
        return Err("the blocks of the lz4 frame are not independent");
    }
    let checksum_bytes = if flags & BLOCK_CHECKSUM_FLAG == 0 {
        0
    } else {
        BLOCK_CHECKSUM_BYTES
    };
    let mut blocks = blob.get(descriptor_end(flags) + 1..);
    while let Some((size, rest)) = blocks.and_then(<[u8]>::split_first_chunk) {
        blocks = match u32::from_le_bytes(*size) {
            0 | UNCOMPRESSED => return Ok(()),
            size => rest.get((size & !UNCOMPRESSED) as usize + checksum_bytes..),
        };
    }
    Err("the lz4 frame has no end mark")
}

/// Returns the position of the header checksum.
fn descriptor_end(flags: u8) -> usize {
    MAGIC.len()
        + DESCRIPTOR_BYTES
        + if flags & CONTENT_SIZE_FLAG == 0 {
            0
        } else {
            CONTENT_SIZE_BYTES
        }
}

pub(super) fn decoder(blob: &[u8]) -> impl BufRead + '_ {
    FrameDecoder::new(blob)
}

pub(super) fn encode(from: &mut dyn BufRead) -> io::Result<Vec<u8>> {
    let frame = FrameInfo::new()
        .block_size(BlockSize::Max64KB)
        .block_mode(BlockMode::Independent);
    let encoder = FrameEncoder::with_frame_info(frame, Vec::new());
    super::copy_into(from, encoder, super::BUFFER_BYTES)?
        .finish()
        .map_err(io::Error::other)
}

/// Corrects the header checksum of a frame. Clients before Kafka 0.10 included the magic number in it, and message sets
/// of magic 0 still contain it.
pub(crate) fn repair_descriptor(blob: &[u8]) -> Vec<u8> {
    let mut repaired = blob.to_vec();
    let end = descriptor_end(blob.get(MAGIC.len()).copied().unwrap_or_default());
    if let (Some(descriptor), Some(checksum)) = (blob.get(MAGIC.len()..end), repaired.get_mut(end)) {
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
            assert!((0..packed.len() - 4).all(|len| check_frame(&packed[..len]).is_err()));
        }
    }
}
