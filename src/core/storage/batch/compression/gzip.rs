//! gzip (RFC 1952). Like the JDK, it writes one member and reads any number.

use std::io::{self, BufRead, BufReader};

use flate2::bufread::MultiGzDecoder;
use flate2::write::GzEncoder;

use super::copy::{BUFFER_BYTES, copy_into};

/// Amount of input after which the encoder may yield its core. Compressing it takes about 20
/// microseconds.
const PIECE_BYTES: usize = 512;

pub(super) fn decoder(blob: &[u8]) -> impl BufRead + '_ {
    BufReader::with_capacity(BUFFER_BYTES, MultiGzDecoder::new(blob))
}

/// Compresses `from`. A level outside 1 to 9 selects the default level.
pub(super) fn encode(level: Option<i32>, from: &mut dyn BufRead) -> io::Result<Vec<u8>> {
    let level = match level.and_then(|level| u32::try_from(level).ok()) {
        Some(level @ 1..=9) => flate2::Compression::new(level),
        _ => flate2::Compression::default(),
    };

    let encoder = GzEncoder::new(Vec::new(), level);
    copy_into(from, encoder, PIECE_BYTES)?.finish()
}
