//! Sequential reads of a file from the disk, for the *scrubber*, which verifies logs in the
//! background.
//!
//! The file is opened with `O_DIRECT`: an intact copy in the page cache must not hide damage on the
//! disk, and the scrubber must not evict the pages that consumers need. If the file system rejects
//! that flag, the reader uses the page cache and advises the kernel that the pages are not needed
//! again.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use ottla_base::background;
use ottla_base::platform::{OPEN_DIRECT, advise_no_reuse};
use ottla_base::retry::is_transient;

/// Size of a read. It is small, because ext4 blocks appends to a file during a direct read of that
/// file.
pub(super) const CHUNK_BYTES: usize = 256 << 10;
/// Alignment of the buffer, the position and the size of a direct read.
const ALIGNMENT_BYTES: usize = 4096;

/// Called with the size of each read. It sleeps to limit the rate, and returns false to cancel the
/// scrub.
pub(super) type Throttle<'a> = &'a dyn Fn(u64) -> bool;

/// A throttled, buffered reader that bypasses the page cache.
pub(super) struct DirectReader<'a> {
    path: PathBuf,
    file: File,
    throttle: Throttle<'a>,

    /// Contains an aligned range for one read.
    chunk: Vec<u8>,
    /// Bytes of the file up to `read_to`. The first `consumed` of them are no longer needed.
    window: Vec<u8>,
    consumed: usize,
    read_to: u64,
    /// Position in the file at which reading stops.
    end: u64,
}

impl<'a> DirectReader<'a> {
    /// Opens a file to read at most its first `end` bytes.
    pub fn open(path: &Path, end: u64, throttle: Throttle<'a>) -> io::Result<Self> {
        let mut options = File::options();
        let file = match options.read(true).custom_flags(OPEN_DIRECT).open(path) {
            Err(error) if error.kind() == ErrorKind::InvalidInput => open_buffered(path)?,
            opened => opened?,
        };

        Ok(Self {
            path: path.to_owned(),
            end: end.min(file.metadata()?.len()),
            file,
            throttle,
            chunk: Vec::new(),
            window: Vec::new(),
            consumed: 0,
            read_to: 0,
        })
    }

    /// Returns the next `len` bytes without consuming them, or fewer at the end. Fails with
    /// [`ErrorKind::Interrupted`] if the throttle cancels the scrub.
    pub fn peek(&mut self, len: usize) -> io::Result<&[u8]> {
        while self.window.len() - self.consumed < len && self.read_to < self.end {
            self.read_chunk()?;
        }

        let rest = &self.window[self.consumed..];
        Ok(&rest[..len.min(rest.len())])
    }

    /// Skips `len` bytes that [`Self::peek`] has returned.
    pub fn consume(&mut self, len: usize) {
        self.consumed = (self.consumed + len).min(self.window.len());
    }

    /// Appends the next chunk of the file to the window, and drops the consumed bytes from it.
    fn read_chunk(&mut self) -> io::Result<()> {
        let remaining = usize::try_from(self.end - self.read_to).unwrap_or(usize::MAX);
        let wanted = remaining.min(CHUNK_BYTES);
        if !(self.throttle)(wanted as u64) {
            return Err(ErrorKind::Interrupted.into());
        }
        // Let threads that serve requests use this core.
        background::yield_if_due();

        // A `Vec` has no particular alignment, so the buffer starts at the first aligned address
        // within a larger one.
        let aligned_len = wanted.next_multiple_of(ALIGNMENT_BYTES);
        self.chunk.resize(aligned_len + ALIGNMENT_BYTES, 0);
        let address = self.chunk.as_ptr().addr();
        let padding = address.next_multiple_of(ALIGNMENT_BYTES) - address;
        let buffer = &mut self.chunk[padding..][..aligned_len];

        // A direct read fails with `InvalidInput` if it is not aligned. That happens after a short
        // read, such as one that has stopped before an unreadable sector. Continue through the page
        // cache, so that the read returns the data or the actual error.
        let read = match self.file.read_at(buffer, self.read_to) {
            Err(error) if error.kind() == ErrorKind::InvalidInput => {
                self.file = open_buffered(&self.path)?;
                self.file.read_at(buffer, self.read_to)?
            }
            read => read?,
        };

        // The size was rounded up for the alignment, so the read may have passed `end`.
        let read = read.min(wanted);
        self.window.drain(..self.consumed);
        self.consumed = 0;
        self.window.extend_from_slice(&buffer[..read]);
        self.read_to += read as u64;

        // The file has been truncated since it was opened.
        if read == 0 {
            self.end = self.read_to;
        }
        Ok(())
    }
}

fn open_buffered(path: &Path) -> io::Result<File> {
    let file = File::open(path)?;
    advise_no_reuse(&file);
    Ok(file)
}

/// Returns whether an error shows that a file is unreadable, as opposed to a cancelled scrub or a
/// lack of resources.
pub(super) fn is_damage(error: &io::Error) -> bool {
    error.kind() != ErrorKind::Interrupted && !is_transient(error)
}
