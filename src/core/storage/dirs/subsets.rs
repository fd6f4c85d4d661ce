//! Cached lists of the logs that periodic jobs apply to. A broker may have 100,000 logs, but these
//! lists are usually short.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::LogDirs;
use crate::log::Log;

#[derive(Default)]
pub(super) struct Subsets {
    compacted: Mutex<Subset>,
    flushed_by_time: Mutex<Subset>,
    damaged: Mutex<Subset>,
}

#[derive(Default)]
struct Subset {
    /// Sum of the revisions of all directories before the logs were selected.
    revision: u64,
    logs: Vec<Weak<Log>>,
}

impl LogDirs {
    /// Returns the logs whose `cleanup.policy` contains `compact`.
    pub fn compacted_logs(&self) -> Vec<Arc<Log>> {
        self.select(&self.subsets.compacted, |log| log.config().cleanup_compact)
    }

    /// Returns the logs for which `flush.ms` is set.
    pub fn logs_flushed_by_time(&self) -> Vec<Arc<Log>> {
        self.select(&self.subsets.flushed_by_time, |log| {
            log.config().flush_ms < i64::MAX
        })
    }

    /// Returns the logs with damaged ranges, which may be below the log start offset.
    pub fn damaged_logs(&self) -> Vec<Arc<Log>> {
        self.select(&self.subsets.damaged, |log| {
            !log.damaged_ranges().is_empty()
        })
    }

    /// `is_member` must depend only on state whose changes increment the revision of the log
    /// directory.
    fn select(&self, subset: &Mutex<Subset>, is_member: impl Fn(&Log) -> bool) -> Vec<Arc<Log>> {
        let mut subset = subset.lock();
        let revision = self
            .dirs
            .iter()
            .map(|dir| dir.disk().log_changes.revision())
            .sum();
        if subset.revision != revision {
            let all = self.logs.read();
            let logs = all
                .values()
                .filter(|log| is_member(log))
                .map(Arc::downgrade)
                .collect();
            *subset = Subset { revision, logs };
        }
        subset.logs.iter().filter_map(Weak::upgrade).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{Node, append, create};
    use super::*;
    use crate::LogConfig;

    #[test]
    fn subsets_follow_configurations_and_deletions() {
        let node = Node::new(2);
        let dirs = node.start();
        let logs = [0, 1].map(|n| create(&dirs, n));
        let counts = || {
            (
                dirs.compacted_logs().len(),
                dirs.logs_flushed_by_time().len(),
            )
        };
        assert_eq!(counts(), (0, 0));
        for (count, log) in (1..).zip(&logs) {
            log.set_config(Arc::new(LogConfig {
                cleanup_compact: true,
                flush_ms: 1,
                ..LogConfig::default()
            }));
            assert_eq!(counts(), (count, count));
        }
        dirs.delete_logs(&logs[..1], 0).unwrap();
        assert_eq!(counts(), (1, 1));
        logs[1].set_config(Arc::default());
        assert_eq!(counts(), (0, 0));
    }

    #[test]
    fn only_a_new_revision_causes_a_scan() {
        let node = Node::new(1);
        let (dirs, subset) = (node.start(), Mutex::default());
        let log = create(&dirs, 0);
        assert_eq!(dirs.select(&subset, |_| true).len(), 1);
        append(&log, 1);
        assert_eq!(dirs.select(&subset, |_| panic!("scanned again")).len(), 1);
        create(&dirs, 1);
        assert_eq!(dirs.select(&subset, |_| true).len(), 2);
    }
}
