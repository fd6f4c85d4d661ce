//! Buffer of the previous large response of a connection, which the next one can reuse.
//!
//! The allocator of a node returns large buffers to the kernel. Without reuse, a follower would
//! have a page fault for each 4 KiB that it fetches.

use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncBufRead, AsyncBufReadExt};
use tokio::time::{Instant, sleep_until};

/// Size from which a response is large.
const LARGE_BYTES: usize = 256 << 10;
/// Time without a large response after which the buffer is freed.
const RETENTION: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct SpareBuffer {
    /// The unused end of the allocation, and the time at which it is freed.
    kept: Option<(BytesMut, Instant)>,
}

impl SpareBuffer {
    /// Frees the buffer if it expires before `reader` has data. Returns after either event.
    pub async fn expire(&mut self, reader: &mut (impl AsyncBufRead + Unpin)) -> io::Result<()> {
        let Some((_, expires_at)) = self.kept else {
            return Ok(());
        };

        tokio::select! {
            biased;
            () = sleep_until(expires_at) => self.kept = None,
            received = reader.fill_buf() => drop(received?),
        }
        Ok(())
    }

    /// Returns an empty buffer for a response of `size` bytes. It has no capacity unless the
    /// response is large, fits into the spare buffer, and the previous one has been dropped.
    pub fn take(&mut self, size: usize) -> BytesMut {
        if size >= LARGE_BYTES
            && let Some((mut buffer, _)) = self.kept.take()
            && buffer.try_reclaim(size)
        {
            return buffer;
        }
        BytesMut::new()
    }

    /// Returns the response in `buffer`, and keeps its allocation if the response is large.
    pub fn keep(&mut self, mut buffer: BytesMut) -> Bytes {
        if buffer.len() < LARGE_BYTES {
            return buffer.freeze();
        }

        let response = buffer.split().freeze();
        self.kept = Some((buffer, Instant::now() + RETENTION));
        response
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{BufReader, duplex};

    use super::*;

    #[test]
    fn only_a_large_response_reuses_a_dropped_one() {
        let mut spare = SpareBuffer::default();
        let address = spare.keep(BytesMut::zeroed(LARGE_BYTES)).as_ptr();

        assert_eq!(spare.take(LARGE_BYTES - 1).capacity(), 0);
        let mut buffer = spare.take(LARGE_BYTES);
        assert_eq!((buffer.as_ptr(), buffer.len()), (address, 0));

        buffer.resize(LARGE_BYTES, 7);
        let _in_use = spare.keep(buffer);
        assert_eq!(spare.take(LARGE_BYTES).capacity(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_without_large_responses_frees_the_buffer() {
        let mut spare = SpareBuffer::default();
        let mut busy: &[u8] = b"small responses";

        spare.keep(BytesMut::zeroed(LARGE_BYTES));
        spare.expire(&mut busy).await.unwrap();
        assert!(spare.kept.is_some());

        tokio::time::sleep(RETENTION).await;
        spare.expire(&mut busy).await.unwrap();
        assert!(spare.kept.is_none());

        let (idle, _other_end) = duplex(1);
        spare.keep(BytesMut::zeroed(LARGE_BYTES));
        spare.expire(&mut BufReader::new(idle)).await.unwrap();
        assert!(spare.kept.is_none());
    }
}
