//! The file `compaction-end`, which passes the extent of an unfinished compaction on to the next
//! start.
//!
//! A compaction replaces one segment after the other, but advances `cleaner-offset-checkpoint` only
//! at its end. After a shutdown or a crash in between, its last offset gap would look like a lost
//! segment.

use super::Log;
use crate::error::Result;
use crate::reads::read_if_exists;

/// File in the partition directory with one offset. Apache Kafka ignores it.
const FILE_NAME: &str = "compaction-end";

impl Log {
    /// Records durably that a compaction is about to remove records below `end`. Blocks.
    pub(crate) fn record_compaction_end(&self, end: i64) -> Result<()> {
        // A deletion or a move closes the log before it renames the directory.
        let _writer = self.lock_writer();
        if self.is_closed() {
            return Ok(());
        }

        let path = self.path().join(FILE_NAME);
        self.disk().replace(&path, format!("{end}\n").as_bytes())
    }

    /// Removes the file, once the cleaner's checkpoint covers the compaction. Blocks.
    pub(crate) fn forget_compaction_end(&self) -> Result<()> {
        self.disk().remove(&self.path().join(FILE_NAME))
    }

    /// Returns whether the cleaner of this replica may have removed the record at `offset`. Blocks.
    pub(super) fn may_have_compacted(&self, offset: i64) -> bool {
        self.cleaned_to() > Some(offset) || self.unfinished_compaction_end() > Some(offset)
    }

    /// Returns `None` for an unreadable or invalid file too. That can only cause a needless repair.
    fn unfinished_compaction_end(&self) -> Option<i64> {
        let bytes = read_if_exists(&self.path().join(FILE_NAME)).ok()??;
        let end = str::from_utf8(&bytes).ok()?.trim_end().parse().ok()?;
        (end <= self.log_end_offset()).then_some(end)
    }
}
