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
    /// The lz4 decoder reports an end after each frame, and then continues. All readers must see
    /// the same records, so the first end is final.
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

        // The stream has more data, so nothing is allowed only if the limit is used up. A stream of
        // exactly `bytes_max` bytes has ended above, without an error.
        let allowed_bytes = available.len().min(self.remaining_bytes);
        match available.get(..allowed_bytes) {
            Some(allowed) if !allowed.is_empty() => Ok(allowed),
            _ => Err(io::Error::other(OverLimit(self.bytes_max))),
        }
    }

    fn consume(&mut self, read: usize) {
        // `remaining_bytes` counts down, and serves as the counter for the interval, too.
        let crosses_interval = read > self.remaining_bytes % YIELD_INTERVAL_BYTES;
        if crosses_interval {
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
