//! Cached lists of the logs that periodic jobs apply to. A broker may have 100,000 logs, but these
//! lists are usually short.
//!
//! Each log directory has a *revision*: a counter that grows when a log is added or removed, or
//! when the configuration or the known damage of a log changes. A list is selected again only if a
//! revision has changed.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::checkpoint_file::Logs;
use super::dir::LogDir;
use crate::log::Log;

/// The logs that satisfy a condition.
#[derive(Default)]
pub(super) struct Subset {
    selection: Mutex<Selection>,
}

#[derive(Default)]
struct Selection {
    /// Sum of the revisions of all directories before the logs were selected.
    revision: u64,
    logs: Vec<Weak<Log>>,
}

impl Subset {
    /// Returns the members among `logs`. `is_member` must depend only on state whose changes
    /// increment the revision of the log directory.
    pub fn select(
        &self,
        dirs: &[Arc<LogDir>],
        logs: &Logs,
        is_member: impl Fn(&Log) -> bool,
    ) -> Vec<Arc<Log>> {
        let mut selection = self.selection.lock();
        // Revisions only grow, so any change alters the sum. It is read before the logs, so that a
        // concurrent change causes another selection in the next call.
        let revision = dirs
            .iter()
            .map(|dir| dir.disk().log_changes.revision())
            .sum();

        if selection.revision != revision {
            let all = logs.read();
            let members = all
                .values()
                .filter(|log| is_member(log))
                .map(Arc::downgrade)
                .collect();
            *selection = Selection {
                revision,
                logs: members,
            };
        }

        selection.logs.iter().filter_map(Weak::upgrade).collect()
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
        let dirs = node.start();
        let subset = Subset::default();
        let count =
            |is_member: fn(&Log) -> bool| subset.select(&dirs.dirs, &dirs.logs, is_member).len();

        let log = create(&dirs, 0);
        assert_eq!(count(|_| true), 1);
        append(&log, 1);
        assert_eq!(count(|_| panic!("scanned again")), 1);
        create(&dirs, 1);
        assert_eq!(count(|_| true), 2);
    }
}
