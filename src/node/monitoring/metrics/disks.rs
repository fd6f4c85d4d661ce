//! Metrics of the file systems that contain the log directories and the metadata log.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use ottla_base::platform::disk_space;
use ottla_config::BrokerConfig;
use ottla_http::{BlockingPermits, Owner};
use tokio::time::timeout;

use super::Page;
use super::families::*;

/// A scrape omits these metrics if a file system does not respond within this time.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// Reads the size and the free space of the file systems.
pub struct Disks {
    dirs: BTreeSet<PathBuf>,
    /// One permit, so that a file system that hangs occupies at most one thread.
    permits: BlockingPermits,
}

/// The size and the free space of the file system of one directory.
pub(super) struct Space {
    dir: String,
    total_bytes: u64,
    usable_bytes: u64,
}

impl Disks {
    pub fn of(config: &BrokerConfig) -> Self {
        let dirs = config.log_dirs.iter().chain([&config.metadata_log_dir]);
        Self {
            dirs: dirs
                .map(|dir| std::path::absolute(dir).unwrap_or_else(|_| dir.clone()))
                .collect(),
            permits: BlockingPermits::new(1),
        }
    }

    /// Returns the space of each directory that can be read, or nothing if a file system hangs.
    ///
    /// `client` is the sender of the scrape. Clients that wait for the permit take turns.
    pub(super) async fn read(&self, client: &Owner) -> Vec<Space> {
        let dirs = self.dirs.clone();
        let read_spaces = move || dirs.into_iter().filter_map(space).collect::<Vec<_>>();
        let read = async {
            let permit = self.permits.acquire(client).await;
            permit.run(read_spaces).await
        };

        match timeout(WAIT_MAX, read).await {
            Ok(Some(spaces)) => spaces,
            // The thread panicked or could not be started, or the time is up.
            Ok(None) | Err(_) => Vec::new(),
        }
    }
}

fn space(dir: PathBuf) -> Option<Space> {
    let volume = disk_space(&dir).ok()?;
    Some(Space {
        dir: dir.display().to_string(),
        total_bytes: volume.total_bytes,
        usable_bytes: volume.usable_bytes,
    })
}

pub(super) fn write(page: &mut Page<'_>, spaces: &[Space]) {
    let mut samples = page.family(&DISK_TOTAL);
    for space in spaces {
        samples.with(&[&space.dir], space.total_bytes);
    }

    let mut samples = page.family(&DISK_USABLE);
    for space in spaces {
        samples.with(&[&space.dir], space.usable_bytes);
    }
}
