//! A file that is read again when it changes. While its contents are invalid, the previous valid
//! contents stay in use.

use std::error::Error;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use ottla_security::FileError;
use parking_lot::Mutex;
use tracing::warn;

pub struct WatchedFile<T> {
    path: PathBuf,
    /// Description of the file in log messages.
    what: &'static str,
    parse: Parse<T>,
    read: Mutex<(Stamp, Arc<T>)>,
}

type Parse<T> = Box<dyn Fn(&[u8]) -> io::Result<T> + Send + Sync>;

/// Modification time and size.
type Stamp = Option<(SystemTime, u64)>;

impl<T> WatchedFile<T> {
    /// Blocks.
    pub fn open<E: Error + Send + Sync + 'static>(
        path: PathBuf,
        what: &'static str,
        parse: impl Fn(&[u8]) -> Result<T, E> + Send + Sync + 'static,
    ) -> Result<Self, FileError> {
        let parse = move |contents: &[u8]| parse(contents).map_err(io::Error::other);
        // The file metadata is read before the contents, so a change in between is detected by the
        // next check.
        let stamp = stamp(&path);
        let first = read(&path, &parse)?;
        Ok(Self {
            path,
            what,
            parse: Box::new(parse),
            read: Mutex::new((stamp, Arc::new(first))),
        })
    }

    /// Blocks.
    pub fn current(&self) -> Arc<T> {
        let stamp = stamp(&self.path);
        let mut last = self.read.lock();
        if last.0 != stamp {
            last.0 = stamp;
            match read(&self.path, &self.parse) {
                Ok(new) => last.1 = Arc::new(new),
                Err(why) => warn!("keeping the previous {}: {why}", self.what),
            }
        }
        last.1.clone()
    }
}

fn stamp(path: &Path) -> Stamp {
    let metadata = fs::metadata(path).ok()?;
    Some((metadata.modified().ok()?, metadata.len()))
}

fn read<T>(path: &Path, parse: &impl Fn(&[u8]) -> io::Result<T>) -> Result<T, FileError> {
    let parsed = fs::read(path).and_then(|bytes| parse(&bytes));
    parsed.map_err(|error| FileError::new(path, error))
}
