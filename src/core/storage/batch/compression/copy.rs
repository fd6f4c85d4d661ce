//! Copies a stream into an encoder, in pieces.

use std::io::{self, BufRead, Write};

use ottla_base::background;

/// Buffer size for decompressed data.
pub(super) const BUFFER_BYTES: usize = 32 << 10;

/// Writes the rest of `from` to `to`, and returns `to`.
///
/// If the thread runs low-priority background work, it may yield its CPU core after each
/// `piece_bytes`, so that a long compression does not delay requests.
pub(super) fn copy_into<W: Write>(
    from: &mut dyn BufRead,
    mut to: W,
    piece_bytes: usize,
) -> io::Result<W> {
    while let Some(piece) = from.fill_buf()?.chunks(piece_bytes).next() {
        let len = piece.len();
        to.write_all(piece)?;
        from.consume(len);
        background::yield_if_due();
    }
    Ok(to)
}
