//! Log directories for tests.

// Test code, which other crates compile without `cfg(test)`.
#![allow(clippy::unwrap_used, clippy::panic)]

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ottla_base::Uuid;
use ottla_storage::LogDirs;
use ottla_storage::dirs::{ClusterIdentity, LoadOptions, MetaProperties};
use ottla_storage::disk::Disk;

/// Opens one formatted directory without logs.
pub fn open(path: &Path) -> Arc<LogDirs> {
    open_on(&[path], |path| Disk::new(path))
}

/// Opens formatted directories without logs, on disks that the test provides. All but the first may
/// fail without stopping the process.
pub fn open_on(paths: &[&Path], disk: impl Fn(&Path) -> Disk) -> Arc<LogDirs> {
    // The directory ids start at 1000, because Kafka reserves the lowest ones (KIP-858).
    for (path, id) in paths.iter().zip(1000..) {
        let identity = ClusterIdentity {
            cluster_id: "c".to_owned(),
            node_id: 1,
        };
        let meta = MetaProperties {
            identity,
            directory_id: Uuid::from_u128(id),
        };
        meta.write(&Disk::new(*path)).unwrap();
    }

    let paths: Vec<_> = paths.iter().map(|path| path.to_path_buf()).collect();
    let first = paths.first().map(PathBuf::as_path);
    let dirs = LogDirs::open_available(&paths, first, |path| disk(path)).unwrap();
    load(&dirs);
    Arc::new(dirs)
}

/// Loads every log with the default configuration, and treats none as a stray.
pub fn load(dirs: &LogDirs) {
    dirs.load_all(&LoadOptions {
        threads_per_dir: 1,
        now_ms: 0,
        config_of: &|_| Arc::default(),
        is_stray: &|_, _| false,
        assignment: &|_, _| None,
        file_delete_delay_ms: 0,
    })
    .unwrap();
}

/// Waits for a condition that other threads establish. The time limit is generous, because these
/// threads may get little CPU time on a busy machine.
pub async fn until(what: &str, done: impl Fn() -> bool) {
    for _ in 0..6000 {
        if done() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("not done in a minute: {what}");
}
