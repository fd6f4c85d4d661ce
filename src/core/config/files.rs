//! Reads files whose paths a client can choose with a dynamic setting.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;

/// Keeps a client from exhausting the memory by naming a huge file. Enough for a certificate
/// revocation list with 300,000 entries.
pub(super) const FILE_BYTES_MAX: u64 = 16 << 20;

/// Reads a regular file of at most 16 MiB. Blocks on disk I/O.
pub fn read_bounded(path: &Path) -> io::Result<Vec<u8>> {
    // Opening a named pipe would block, so the type is checked first.
    let metadata = fs::metadata(path)?;
    if !metadata.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    if metadata.len() > FILE_BYTES_MAX {
        let why = format!("the file is larger than {} MiB", FILE_BYTES_MAX >> 20);
        return Err(io::Error::other(why));
    }

    // Read no more than the reported size. Some files in /proc report 0, but never end.
    let mut bytes = Vec::new();
    File::open(path)?
        .take(metadata.len())
        .read_to_end(&mut bytes)?;
    Ok(bytes)
}
