//! A reader with a size limit, to protect against decompression bombs.

use std::io::{self, BufRead, Read};

use ottla_base::background;

/// A thread that runs low-priority background work may yield its CPU core whenever this many bytes
/// have been read, so that a long decompression does not delay requests.
const YIELD_INTERVAL_BYTES: usize = 8 << 10;

/// Reads up to `bytes_max` bytes of `inner`. If `inner` contains more, reading returns an error
/// instead of the end of the stream.
pub(super) struct Limited<R> {
    inner: R,
    remaining_bytes: usize,
    bytes_max: usize,
    /// Whether `inner` has reported its end once. The lz4 decoder does that after each frame, and
    /// continues with the next frame if it is read again. Stopping at the first end ensures that
    /// all callers see the same records.
    has_ended: bool,
}

impl<R: BufRead> Limited<R> {
    pub fn new(inner: R, bytes_max: usize) -> Self {
        Self {
            inner,
            remaining_bytes: bytes_max,
            bytes_max,
            has_ended: false,
        }
    }
}

impl<R: BufRead> Read for Limited<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let mut available = self.fill_buf()?;
        let read = available.read(out)?;
        self.consume(read);
        Ok(read)
    }
}

impl<R: BufRead> BufRead for Limited<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.has_ended {
            return Ok(&[]);
        }

        let available = self.inner.fill_buf()?;
        if available.is_empty() {
            self.has_ended = true;
            return Ok(available);
        }

        if self.remaining_bytes == 0 {
            return Err(io::Error::other(OverLimit(self.bytes_max)));
        }

        let allowed_bytes = available.len().min(self.remaining_bytes);
        Ok(available.get(..allowed_bytes).unwrap_or_default())
    }

    fn consume(&mut self, read: usize) {
        // Yield whenever `remaining_bytes` falls below a multiple of the interval.
        let bytes_until_yield = self.remaining_bytes % YIELD_INTERVAL_BYTES;
        if read > bytes_until_yield {
            background::yield_if_due();
        }

        self.remaining_bytes = self.remaining_bytes.saturating_sub(read);
        self.inner.consume(read);
    }
}

#[derive(Debug, thiserror::Error)]
#[error("more than {0} bytes")]
struct OverLimit(usize);

/// Returns the size limit if `error` means that it was exceeded.
pub(super) fn bytes_max(error: &io::Error) -> Option<usize> {
    let OverLimit(bytes_max) = error.get_ref()?.downcast_ref()?;
    Some(*bytes_max)
}
