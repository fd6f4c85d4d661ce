//! Retries after the operating system has run out of a resource.

use std::fs::File;
use std::io;
use std::time::Duration;

use nix::errno::Errno;

const BACKOFF_MIN: Duration = Duration::from_millis(100);
/// Limits the time until a node resumes its work after the resource is available again.
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// Number of files that `has_spare_descriptors` opens at once. One is not enough, because a process
/// near its limit has a few free descriptors at times but cannot rely on them.
///
/// A replica that cannot write leaves its ISR, and the broker periodically tests whether it can
/// write again. That test must open at least as many files. Otherwise, it could pass while
/// descriptors are still short, and the replica would join and leave its ISR every second.
const SPARE_DESCRIPTORS: usize = 8;

/// Returns whether the error is a lack of disk space, file descriptors or memory, which can end
/// without a restart.
pub fn is_transient(error: &io::Error) -> bool {
    use io::ErrorKind::{OutOfMemory, QuotaExceeded, StorageFull};
    matches!(error.kind(), StorageFull | QuotaExceeded | OutOfMemory)
        || is_out_of_descriptors(error)
}

/// Returns whether the process or the system has reached its limit of file descriptors.
pub fn is_out_of_descriptors(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error().map(Errno::from_raw),
        Some(Errno::EMFILE | Errno::ENFILE)
    )
}

/// Returns whether the process can open a few more files or connections.
pub fn has_spare_descriptors() -> bool {
    match open_spare_descriptors() {
        Ok(()) => true,
        // Another failure, such as a missing `/dev/null`, is no evidence of a shortage.
        Err(error) => !is_out_of_descriptors(&error),
    }
}

/// Holds [`SPARE_DESCRIPTORS`] descriptors at the same time, and closes them again.
fn open_spare_descriptors() -> io::Result<()> {
    let file = File::open("/dev/null")?;
    let _copies: Vec<File> = (1..SPARE_DESCRIPTORS)
        .map(|_| file.try_clone())
        .collect::<io::Result<_>>()?;
    Ok(())
}

/// Exponential backoff without a limit on the number of attempts.
#[derive(Default)]
pub struct Backoff {
    delay: Duration,
}

impl Backoff {
    /// Returns the delay before the next attempt.
    pub fn next_delay(&mut self) -> Duration {
        self.delay = (self.delay * 2).clamp(BACKOFF_MIN, BACKOFF_MAX);
        self.delay
    }
}
