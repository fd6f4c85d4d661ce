//! gzip (RFC 1952). Like the JDK, it writes one member and reads any number.

use std::io::{self, BufRead, BufReader};

use flate2::bufread::MultiGzDecoder;
use flate2::write::GzEncoder;

use super::copy::{BUFFER_BYTES, copy_into};

/// Compressing this many bytes takes about 20 microseconds.
const PIECE_BYTES: usize = 512;

pub(super) fn decoder(blob: &[u8]) -> impl BufRead + '_ {
    BufReader::with_capacity(BUFFER_BYTES, MultiGzDecoder::new(blob))
}

pub(super) fn encode(level: Option<i32>, from: &mut dyn BufRead) -> io::Result<Vec<u8>> {
    let level = match level.and_then(|level| u32::try_from(level).ok()) {
        Some(level @ 1..=9) => flate2::Compression::new(level),
        _ => flate2::Compression::default(),
    };
    copy_into(from, GzEncoder::new(Vec::new(), level), PIECE_BYTES)?.finish()
}
