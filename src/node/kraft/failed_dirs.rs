//! Failed log directories, and whether the controller knows of them. Until it does, their
//! partitions keep a leader that cannot write.

use std::sync::Arc;
use std::time::Duration;

use ottla_base::Uuid;
use ottla_storage::LogDirs;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until};

/// Watches the log directories of this broker. Heartbeats report the failed ones to the controller.
pub struct FailedDirs {
    dirs: Arc<LogDirs>,
    /// Notifies the task that reports failures to the controller.
    changed: Arc<Notify>,
    /// Failed directories that the controller has acknowledged. The channel also signals a change
    /// when another directory fails.
    acknowledged: Arc<watch::Sender<Vec<Uuid>>>,
    /// `log.dir.failure.timeout.ms`
    unacknowledged_max: Duration,
}

impl FailedDirs {
    /// Starts to watch these directories for failures. Must be called only once for the same
    /// directories.
    pub fn watch(dirs: Arc<LogDirs>, unacknowledged_max: Duration) -> Self {
        let changed = Arc::new(Notify::new());
        let acknowledged = Arc::new(watch::Sender::default());

        dirs.on_failure({
            let changed = changed.clone();
            let acknowledged = acknowledged.clone();
            move || {
                changed.notify_one();
                // The value stays the same; this only wakes `must_stop`.
                acknowledged.send_modify(|_| {});
            }
        });

        Self {
            dirs,
            changed,
            acknowledged,
            unacknowledged_max,
        }
    }

    /// Waits until a log directory fails. Returns at once if one has failed since the last call.
    pub async fn next(&self) {
        self.changed.notified().await;
    }

    /// Returns the `directory.id` of each failed directory.
    pub fn ids(&self) -> Vec<Uuid> {
        let failed = self.dirs.dirs().iter().filter(|dir| dir.is_offline());
        failed.map(|dir| dir.id()).collect()
    }

    /// Records the failures that the controller has acknowledged.
    pub fn record_acknowledged(&self, failed: Vec<Uuid>) {
        self.acknowledged.send_if_modified(|acknowledged| {
            let is_new = *acknowledged != failed;
            *acknowledged = failed;
            is_new
        });
    }

    /// Resolves, with the reason, when this broker should stop so that other brokers can take over
    /// its partitions.
    pub async fn must_stop(&self) -> &'static str {
        let mut acknowledged = self.acknowledged.subscribe();
        let mut unacknowledged_since = None;
        loop {
            if let Some(reason) = self.stop_reason() {
                return reason;
            }

            let is_acknowledged = {
                let acknowledged = acknowledged.borrow_and_update();
                self.ids().iter().all(|dir| acknowledged.contains(dir))
            };
            if is_acknowledged {
                unacknowledged_since = None;
                // This cannot fail, because `self` owns the sender.
                let _ = acknowledged.changed().await;
                continue;
            }

            // The timeout runs from the first unacknowledged failure. Further failures do not
            // restart it.
            let since = *unacknowledged_since.get_or_insert_with(Instant::now);
            tokio::select! {
                _ = acknowledged.changed() => {}
                () = sleep_until(since + self.unacknowledged_max) => {
                    return "failed to report a failed log directory to the controller within \
                            log.dir.failure.timeout.ms";
                }
            }
        }
    }

    /// Returns the reason if the failures stop the broker at once, even if the controller knows of
    /// them.
    fn stop_reason(&self) -> Option<&'static str> {
        let dirs = self.dirs.dirs();
        if dirs.iter().all(|dir| dir.is_offline()) {
            return Some("all log directories have failed");
        }

        // `is_needed` marks the directory that contains the metadata log.
        let has_lost_metadata = dirs.iter().any(|dir| dir.is_offline() && dir.is_needed());
        has_lost_metadata.then_some("the metadata log directory has failed")
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::path::Path;

    use futures::FutureExt;
    use ottla_replica::test_dirs;
    use ottla_storage::disk::{Disk, DiskOp, Faults};
    use tokio::time::timeout;

    use super::*;

    struct Broken;

    impl Faults for Broken {
        fn before(&self, op: DiskOp, _: &Path) -> io::Result<()> {
            match op {
                DiskOp::Sync => Err(io::ErrorKind::Other.into()),
                _ => Ok(()),
            }
        }
    }

    /// Creates two directories; those marked in `broken` fail at the first sync.
    fn watched(broken: [bool; 2]) -> (FailedDirs, [tempfile::TempDir; 2]) {
        let folders = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
        let paths = [folders[0].path(), folders[1].path()];
        let dirs = test_dirs::open_on(&paths, |path| {
            let is_broken = paths
                .iter()
                .zip(broken)
                .any(|(dir, broken)| broken && *dir == path);
            if is_broken {
                Disk::with_faults(path, Arc::new(Broken))
            } else {
                Disk::new(path)
            }
        });
        (FailedDirs::watch(dirs, Duration::from_secs(30)), folders)
    }

    fn sync(failures: &FailedDirs) {
        for dir in failures.dirs.dirs() {
            let _ = dir.disk().replace(&dir.path().join("file"), b"x");
        }
    }

    fn lost(failures: &FailedDirs) -> Option<&'static str> {
        failures.must_stop().now_or_never()
    }

    #[tokio::test(start_paused = true)]
    async fn failures_are_reported_immediately_and_time_out() {
        let (failures, _folders) = watched([false, true]);
        assert_eq!(lost(&failures), None);

        sync(&failures);
        failures.next().await;
        let failed = vec![failures.dirs.dirs()[1].id()];
        assert_eq!(failures.ids(), failed);

        let started = Instant::now();
        assert!(
            failures
                .must_stop()
                .await
                .contains("log.dir.failure.timeout.ms")
        );
        assert_eq!(started.elapsed().as_secs(), 30);

        // Once the controller has acknowledged the failure, the timeout no longer applies.
        failures.record_acknowledged(failed);
        assert!(
            timeout(Duration::from_secs(60), failures.must_stop())
                .await
                .is_err()
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_broker_without_any_dir_is_better_stopped() {
        let (failures, _folders) = watched([true, true]);
        let (why, ()) = tokio::join!(failures.must_stop(), async { sync(&failures) });
        assert_eq!(why, "all log directories have failed");
    }
}
