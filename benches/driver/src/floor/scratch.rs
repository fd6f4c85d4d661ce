//! Temporary files that take the place of a broker's log segments.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::Result;

/// A file that is deleted at the end of the run.
pub struct Scratch {
    pub path: PathBuf,
    pub file: File,
}

impl Scratch {
    /// Creates a scratch file. `number` distinguishes the files of one run.
    pub fn new(dir: &Path, number: usize) -> Result<Self> {
        let path = dir.join(format!("floor-{}-{number}", std::process::id()));
        let file = File::options()
            .read(true)
            .write(true)
            .create_new(true)
            .open(&path)?;
        Ok(Self { path, file })
    }

    /// Creates a scratch file of this size.
    pub fn filled(dir: &Path, bytes: u64) -> Result<Self> {
        let scratch = Self::new(dir, 0)?;

        let chunk = vec![b'.'; 1 << 20];
        let mut remaining = bytes;
        while remaining > 0 {
            let count = remaining.min(chunk.len() as u64) as usize;
            (&scratch.file).write_all(chunk.get(..count).unwrap_or_default())?;
            remaining -= count as u64;
        }
        Ok(scratch)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

/// Writes and deletes a file, so that the measurement does not pay for the first use of the memory.
pub fn warm_up_memory(dir: &Path, bytes: u64) -> Result<()> {
    Scratch::filled(dir, bytes).map(drop)
}
