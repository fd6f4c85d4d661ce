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

/// The parsed contents of a file. There is no background task: each access checks for a change.
pub struct WatchedFile<T> {
    path: PathBuf,
    /// Description of the file in log messages.
    description: &'static str,
    parse: Parse<T>,
    cached: Mutex<Cached<T>>,
}

struct Cached<T> {
    /// Stamp of the file at the last attempt to read it.
    stamp: Stamp,
    /// The last valid contents.
    contents: Arc<T>,
}

type Parse<T> = Box<dyn Fn(&[u8]) -> io::Result<T> + Send + Sync>;

/// Modification time and size; `None` if they cannot be read.
type Stamp = Option<(SystemTime, u64)>;

impl<T> WatchedFile<T> {
    /// Reads and parses the file, which must be valid. Blocks on file I/O.
    pub fn open<E: Error + Send + Sync + 'static>(
        path: PathBuf,
        description: &'static str,
        parse: impl Fn(&[u8]) -> Result<T, E> + Send + Sync + 'static,
    ) -> Result<Self, FileError> {
        let parse = move |contents: &[u8]| parse(contents).map_err(io::Error::other);

        // The file metadata is read before the contents, so a change in between is detected by the
        // next check.
        let stamp = stamp(&path);
        let contents = Arc::new(read(&path, &parse)?);

        Ok(Self {
            path,
            description,
            parse: Box::new(parse),
            cached: Mutex::new(Cached { stamp, contents }),
        })
    }

    /// Returns the last valid contents, after reading the file again if it has changed. Blocks on
    /// file I/O.
    pub fn current(&self) -> Arc<T> {
        let stamp = stamp(&self.path);
        let mut cached = self.cached.lock();

        if cached.stamp != stamp {
            // The stamp also advances if the file is invalid, so that each change is logged once.
            cached.stamp = stamp;
            match read(&self.path, &self.parse) {
                Ok(contents) => cached.contents = Arc::new(contents),
                Err(why) => warn!("keeping the previous {}: {why}", self.description),
            }
        }

        cached.contents.clone()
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
