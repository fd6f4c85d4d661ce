//! Error for a file with keys or credentials.

use std::io;
use std::path::{Path, PathBuf};

use thiserror::Error;

/// The file cannot be read, or its contents are invalid.
#[derive(Debug, Error)]
#[error("cannot read {}: {source}", .path.display())]
pub struct FileError {
    path: PathBuf,
    source: io::Error,
}

impl FileError {
    pub fn new(path: &Path, source: io::Error) -> Self {
        Self {
            path: path.to_owned(),
            source,
        }
    }
}
