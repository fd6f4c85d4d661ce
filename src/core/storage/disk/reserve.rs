//! Disk space that is reserved for the metadata log, so that topics can still be deleted on a full
//! disk.
//!
//! The reserve is a file in the directory of the metadata log, where Apache Kafka ignores it. Its
//! blocks are allocated but never written, and its length is the only state. Other log directories
//! have no reserve.

use std::fs::OpenOptions;
use std::io;
use std::path::PathBuf;

use ottla_base::platform;

use super::{Disk, DiskOp};

/// Path of the reserve in the log directory.
pub const RESERVE_FILE: &str = "__cluster_metadata-0/disk-reserve";
/// Sufficient for about 10,000 metadata records.
pub const RESERVE_BYTES: u64 = 1 << 20;
/// The reserve is released in small steps, because producers can take all released space that is
/// not used at once.
const STEP_BYTES: u64 = 16 << 10;

impl Disk {
    /// Creates the reserve, or extends it to its full size as far as there is space. Blocks. A
    /// failure does not take the directory offline.
    pub fn fill_reserve(&self) -> io::Result<()> {
        let path = self.reserve_path();
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .open(&path)?;

        let mut len = file.metadata()?.len();
        while len < RESERVE_BYTES {
            len = RESERVE_BYTES.min(len + STEP_BYTES);
            self.inject(DiskOp::Write, &path)?;
            platform::allocate(&file, len)?;
        }
        Ok(())
    }

    /// Returns a part of the reserve to the file system. Returns false if nothing is left. Blocks.
    pub fn release_reserve(&self) -> bool {
        let release = || -> io::Result<bool> {
            let file = OpenOptions::new().write(true).open(self.reserve_path())?;
            let len = file.metadata()?.len();
            file.set_len(len.saturating_sub(STEP_BYTES))?;
            Ok(len > 0)
        };
        release().unwrap_or(false)
    }

    fn reserve_path(&self) -> PathBuf {
        self.root.join(RESERVE_FILE)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::MetadataExt;
    use std::path::Path;
    use std::sync::Arc;

    use super::*;
    use crate::disk::Faults;

    /// A disk without space for a directory entry, unless a part of the reserve is released.
    struct FullDirectory(PathBuf);

    impl Faults for FullDirectory {
        fn before(&self, op: DiskOp, _: &Path) -> io::Result<()> {
            if op == DiskOp::Rename && fs::metadata(&self.0)?.len() == RESERVE_BYTES {
                return Err(io::ErrorKind::StorageFull.into());
            }
            Ok(())
        }
    }

    #[test]
    fn renames_on_a_full_disk_use_the_reserve() {
        let dir = tempfile::tempdir().unwrap();
        let [reserve, from, to] =
            [RESERVE_FILE, "t-0", "t-0.1-delete"].map(|name| dir.path().join(name));
        let disk = Disk::with_faults(dir.path(), Arc::new(FullDirectory(reserve.clone())));
        assert!(!disk.release_reserve());

        disk.create_dir(reserve.parent().unwrap()).unwrap();
        disk.create_dir(&from).unwrap();
        disk.fill_reserve().unwrap();
        assert!(fs::metadata(&reserve).unwrap().blocks() * 512 >= RESERVE_BYTES);

        disk.rename(&from, &to).unwrap();
        assert_eq!(
            fs::metadata(&reserve).unwrap().len(),
            RESERVE_BYTES - STEP_BYTES
        );

        disk.fill_reserve().unwrap();
        assert_eq!(fs::metadata(&reserve).unwrap().len(), RESERVE_BYTES);
    }
}
