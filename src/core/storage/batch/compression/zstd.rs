//! Zstandard: one or more frames of any level.

use std::io::{self, BufRead, BufReader};

use ::zstd::zstd_safe::{
    MAGIC_SKIPPABLE_MASK, MAGIC_SKIPPABLE_START, MAGICNUMBER, find_frame_compressed_size,
};

/// Maximum window size as a power of two: 128 MiB, the default limit of zstd and Kafka. The operating system allocates
/// the window's memory only as it is filled, so the limit of the decompressed size also limits memory use.
const WINDOW_LOG_MAX: u32 = 27;
const LEVEL_DEFAULT: i32 = 3;

pub(super) fn decoder(blob: &[u8]) -> io::Result<impl BufRead + '_> {
    reject_legacy_frames(blob)?;
    let mut decoder = ::zstd::stream::read::Decoder::with_buffer(blob)?;
    decoder.window_log_max(WINDOW_LOG_MAX)?;
    Ok(BufReader::with_capacity(super::BUFFER_BYTES, decoder))
}

/// Fails at a frame that is not in the format of RFC 8878. Many clients cannot read the earlier formats, but libzstd accepts them if
/// any crate of the build enables its feature `legacy`.
pub fn reject_legacy_frames(mut blob: &[u8]) -> io::Result<()> {
    while let Some(magic) = blob.first_chunk().copied().map(u32::from_le_bytes) {
        if magic != MAGICNUMBER && magic & MAGIC_SKIPPABLE_MASK != MAGIC_SKIPPABLE_START {
            return Err(io::Error::other("unknown format of a zstd frame"));
        }
        // The decoder reports a damaged frame.
        let rest = find_frame_compressed_size(blob)
            .ok()
            .and_then(|size| blob.get(size..));
        blob = rest.unwrap_or_default();
    }
    Ok(())
}

pub(super) fn encode(level: Option<i32>, from: &mut dyn BufRead) -> io::Result<Vec<u8>> {
    let encoder = ::zstd::stream::write::Encoder::new(Vec::new(), level.unwrap_or(LEVEL_DEFAULT))?;
    super::copy_into(from, encoder)?.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn legacy_frames_are_rejected_at_any_position() {
        let read = |frames: &[&[u8]]| decoder(&frames.concat()).and_then(io::read_to_string).ok();
        let current = encode(None, &mut &b"a"[..]).unwrap();
        let skippable = [0x53, 0x2a, 0x4d, 0x18, 1, 0, 0, 0, 7];
        // Version 0.7: the header, an uncompressed block, and the end mark.
        let legacy = [0x27, 0xb5, 0x2f, 0xfd, 0, 0, 0x40, 0, 1, b'b', 0xc0, 0, 0];
        assert_eq!(read(&[&current, &skippable, &current]).as_deref(), Some("aa"));
        assert_eq!((read(&[&legacy]), read(&[&current, &legacy])), (None, None));
    }
}
