//! The temporary directory of a test cluster. It does not use the `tempfile` crate, which would
//! lengthen the first build of the program.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use ottla_base::Uuid;
use ottla_base::platform::disk_space;
use tracing::warn;

use crate::{Error, Result};

const IN_MEMORY: &str = "/dev/shm";
/// Free space that `/dev/shm` must have to be used. Containers have only 64 MiB there by default,
/// which a test could fill.
const IN_MEMORY_FREE_BYTES_MIN: u64 = 1 << 30;

/// A directory that only this user can read. It is removed on drop.
pub(crate) struct DataDir(PathBuf);

impl DataDir {
    /// Creates the directory in memory if possible, otherwise in the system's temporary directory.
    pub fn create() -> Result<Self> {
        let has_space = disk_space(Path::new(IN_MEMORY))
            .is_ok_and(|space| space.usable_bytes >= IN_MEMORY_FREE_BYTES_MIN);
        if has_space && let Ok(dir) = Self::create_in(Path::new(IN_MEMORY)) {
            return Ok(dir);
        }

        Self::create_in(&std::env::temp_dir())
    }

    fn create_in(parent: &Path) -> Result<Self> {
        let path = parent.join(format!("ottla-test-{}", Uuid::new_v4().simple()));
        let created = DirBuilder::new().mode(0o700).create(&path);
        created.map_err(Error::failed_to(format!("create {}", path.display())))?;
        Ok(Self(path))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for DataDir {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            warn!(path = %self.0.display(), %error, "failed to remove the data of a test cluster");
        }
    }
}
