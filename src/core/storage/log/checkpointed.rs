//! The entries of a log in the checkpoint files, from which loading and recovery start.

use crate::config::LogConfig;

/// Checkpointed state of a log.
#[derive(Clone, Copy, Debug)]
pub struct Checkpointed {
    /// Whether the log directory was closed cleanly, so that its files need no recovery.
    pub clean_shutdown: bool,
    pub recovery_point: i64,
    pub log_start: i64,
    pub high_watermark: i64,
    /// Offset up to which the log was compacted, if it ever was. The topic may no longer be
    /// compacted.
    pub cleaned_to: Option<i64>,
    /// Hash of the segment list at the last clean shutdown. If it still matches, loading need not
    /// search the segments for overlaps and gaps.
    pub segments_hash: Option<i64>,
}

impl Checkpointed {
    /// State of a log that has no checkpoint entries.
    pub const NOTHING: Self = Self {
        clean_shutdown: false,
        recovery_point: 0,
        log_start: 0,
        high_watermark: 0,
        cleaned_to: None,
        segments_hash: None,
    };

    /// Returns the recovery point of a log that was loaded with this end offset. A clean shutdown
    /// has synced all records. After a crash, the checkpoint applies, but the log may now end
    /// before it.
    pub(super) fn recovery_point_at(&self, end_offset: i64) -> i64 {
        if self.clean_shutdown {
            end_offset
        } else {
            self.recovery_point.min(end_offset)
        }
    }

    /// Returns whether the topic is not compacted and this replica never was, so that an offset gap
    /// in it may be damage.
    pub(super) fn is_uncompacted(&self, config: &LogConfig) -> bool {
        !config.cleanup_compact && self.cleaned_to.is_none()
    }
}
