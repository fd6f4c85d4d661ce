//! LZ4 frames. Kafka's clients only read independent blocks, so the encoder writes 64 KB blocks without checksums.
//! Kafka's levels select a high-compression encoder that the library lacks; they are accepted without effect.

use std::io::{self, BufRead};

use lz4_flex::frame::{BlockMode, BlockSize, FrameDecoder, FrameEncoder, FrameInfo};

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
    /// The frame descriptor: its position in the frame, its size without the optional content size field, and size and
    /// flag of that field.
    const DESCRIPTOR_AT: usize = 4;
    const DESCRIPTOR_BYTES: usize = 2;
    const CONTENT_SIZE_BYTES: usize = 8;
    const CONTENT_SIZE_FLAG: u8 = 0x08;

    let mut repaired = blob.to_vec();
    let has_size = blob
        .get(DESCRIPTOR_AT)
        .is_some_and(|flags| flags & CONTENT_SIZE_FLAG != 0);
    let end = DESCRIPTOR_AT + DESCRIPTOR_BYTES + if has_size { CONTENT_SIZE_BYTES } else { 0 };
    if let (Some(descriptor), Some(checksum)) = (blob.get(DESCRIPTOR_AT..end), repaired.get_mut(end)) {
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
}
