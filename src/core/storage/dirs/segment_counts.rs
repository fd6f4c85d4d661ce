//! Finds compacted logs from which segments were removed while the broker was stopped.
//!
//! Compaction leaves offset gaps too, so the remaining files do not show such a loss. As a leader,
//! the replica would pass it on to each follower that reconciles its log (decision 26).

use ottla_base::TopicPartition;

use super::{LogDir, LogDirs};
use crate::checkpoints::{self, Offsets};

/// Smaller logs need no count, because startup detects the loss of a first or last segment anyway.
const SEGMENTS_MIN: usize = 3;

impl LogDirs {
    /// Writes the counts during a clean shutdown. A failure is only logged.
    pub(super) fn write_segment_counts(&self, dir: &LogDir, broker_epoch: i64) {
        let mut counts = Offsets::new();
        for log in self.logs_in(dir) {
            // One extra segment makes the next start detect an unrepaired loss again.
            let has_loss = log.lacks_compacted_segments();
            let count = log.segments().len() + usize::from(has_loss);
            if has_loss || (!log.is_uncompacted() && count >= SEGMENTS_MIN) {
                counts.insert(log.topic_partition().clone(), count as i64);
            }
        }

        let path = dir.path().join(checkpoints::SEGMENT_COUNTS);
        if counts.is_empty() && !path.exists() {
            return;
        }

        counts.insert(broker_epoch_key(), broker_epoch);
        if let Err(error) = checkpoints::write_offsets(dir.disk(), &path, &counts) {
            tracing::warn!(%error, "failed to write the numbers of segments");
        }
    }

    /// Marks the loaded logs that have fewer segments than at the shutdown. The repair replaces
    /// such a log by that of an in-sync replica.
    pub(super) fn check_segment_counts(&self, dir: &LogDir) {
        let path = dir.path().join(checkpoints::SEGMENT_COUNTS);
        let counts = checkpoints::read_offsets(&path).unwrap_or_default();

        // A later process, such as Apache Kafka, may have merged segments.
        let is_current = dir.was_clean_shutdown()
            && counts.get(&broker_epoch_key()) == Some(&dir.broker_epoch());
        if !is_current {
            return;
        }

        for log in self.logs_in(dir) {
            let count = log.segments().len() as i64;
            let expected = counts.get(log.topic_partition()).copied().unwrap_or(0);
            if count >= expected || log.has_lost_its_end() {
                continue;
            }

            tracing::warn!(
                partition = %log.topic_partition(),
                count,
                expected,
                "segments were removed from a compacted log; fetching it from another replica"
            );
            log.set_lacks_compacted_segments(true);
        }
    }
}

/// Returns the key of the entry with the broker epoch. No topic can have this name.
fn broker_epoch_key() -> TopicPartition {
    TopicPartition::new("broker:epoch", 0)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::clean_shutdown;
    use super::super::tests::{Node, append, create};
    use crate::LogConfig;
    use crate::names::FileKind;

    #[test]
    fn a_removed_segment_is_a_loss_unless_another_broker_process_has_run() {
        for (last_epoch, is_loss) in [(7, true), (8, false)] {
            let node = Node::new(1);
            let dirs = node.start();
            let log = create(&dirs, 0);
            for _ in 0..3 {
                append(&log, 1);
                log.roll_now(0).unwrap();
            }
            log.set_config(Arc::new(LogConfig {
                cleanup_compact: true,
                ..LogConfig::default()
            }));
            dirs.close_cleanly(7).unwrap();

            for kind in FileKind::ALL {
                drop(std::fs::remove_file(log.path().join(kind.file_name(1))));
            }
            clean_shutdown::write(log.disk(), last_epoch).unwrap();

            for broker_epoch in [9, 10] {
                let dirs = node.start();
                assert_eq!(dirs.logs()[0].lacks_compacted_segments(), is_loss);
                dirs.close_cleanly(broker_epoch).unwrap();
            }
        }
    }
}
