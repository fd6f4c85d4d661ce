//! Scrubs one log: reads its segments from the disk in order, and verifies their batches and
//! indexes.
//!
//! A *finding* is a problem in one segment. Findings go to the *repair*, a background task that
//! rewrites segments, if necessary with the batches of other replicas. A *damaged range* is a part
//! of a segment that the log itself has recorded as corrupt or missing. An *extent* is a snapshot
//! of the offsets and the size of a segment, which also shows whether the segment has been replaced
//! or truncated since.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use ottla_storage::log::SegmentExtent;
use ottla_storage::names::FileKind;
use ottla_storage::{Blocking, Log};

use super::indexes::Transactions;
use super::reader::Throttle;
use super::{Finding, FindingKind, segment};

/// The scrub of the records that a log contains when the scrub begins, including those in the
/// active segment.
pub(super) struct LogScrub {
    log: Arc<Log>,
    next_offset: i64,
    end_offset: i64,

    /// The open transactions, which are needed to verify the transaction index of later segments.
    transactions: Transactions,
    /// The segment up to which `transactions` is complete.
    previous: Option<SegmentExtent>,
    /// Starts of the first and the last offset gap. The repair gets them at the end, so that it
    /// searches the log only once.
    gaps: Option<(i64, i64)>,
}

/// What has happened to a segment since its extent was taken.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SegmentState {
    /// At most, records were appended.
    Unchanged,
    /// Compaction, truncation or a repair has changed it.
    Changed,
    Deleted,
}

impl SegmentState {
    fn of(log: &Log, extent: &SegmentExtent) -> Self {
        if is_deleted(log, extent) {
            Self::Deleted
        } else if is_unchanged(log, extent) {
            Self::Unchanged
        } else {
            Self::Changed
        }
    }
}

impl LogScrub {
    /// Begins with the segment that contains `offset`.
    pub fn new(log: Arc<Log>, offset: i64) -> Self {
        Self {
            next_offset: offset.max(log.local_start_offset()),
            end_offset: log.log_end_offset(),
            log,
            transactions: Transactions::default(),
            previous: None,
            gaps: None,
        }
    }

    /// Omits the active segment if its file is younger than `age`. The scrub reads with `O_DIRECT`,
    /// which delays appends to the same file. Little is lost: a busy partition closes the segment
    /// before the next periodic scrub, which then reads it.
    pub fn without_recent_segment(mut self, age: Duration) -> Self {
        // The highest offset selects the last segment.
        let base = self.log.extent_at(i64::MAX).offsets.start;
        let path = self.log.path().join(FileKind::Log.file_name(base));

        if let Ok(created) = path.metadata().and_then(|metadata| metadata.created())
            && let Ok(elapsed) = created.elapsed()
            && elapsed < age
        {
            self.end_offset = self.end_offset.min(base);
        }
        self
    }

    /// Returns the offset at which the scrub continues, or `None` if it is complete.
    pub fn next_offset(&self) -> Option<i64> {
        let is_available = !self.log.is_closed() && !self.log.is_offline();
        // The log may have been truncated since the scrub began.
        let end_offset = self.end_offset.min(self.log.log_end_offset());
        (is_available && self.next_offset < end_offset).then_some(self.next_offset)
    }

    /// Scrubs the next segment. After an error, which means that the scrub was cancelled or
    /// resources are exhausted, the next call repeats the segment. Blocks.
    ///
    /// The log is not locked during the read. Retention may delete the segment meanwhile, and
    /// compaction, truncation or a repair may change it. The findings in a deleted segment are
    /// discarded. A changed segment with findings is read again.
    pub fn scrub_segment(&mut self, throttle: Throttle<'_>) -> io::Result<Vec<Finding>> {
        let extent = self.log.extent_at(self.next_offset);
        self.prepare_transactions();
        let verified = self.verify(&extent, throttle);

        let state = SegmentState::of(&self.log, &extent);
        let mut by_kind = match state {
            SegmentState::Deleted => segment::Findings::new(),
            SegmentState::Unchanged | SegmentState::Changed => verified?,
        };
        // The change may have caused the findings, so the next call repeats the segment.
        if state == SegmentState::Changed && !by_kind.is_empty() {
            return Ok(Vec::new());
        }

        // Advance by at least one offset, so that the scrub ends even if the extent is empty.
        self.next_offset = extent.offsets.end.max(self.next_offset + 1);

        remove_false_epoch_finding(&self.log, &mut by_kind);
        let mut findings: Vec<Finding> = by_kind
            .into_iter()
            .map(|(kind, offsets)| self.finding(kind, offsets))
            .collect();

        let hiding_segment = self.transactions.hiding_segment.take();
        if state == SegmentState::Unchanged {
            if let Some(base) = hiding_segment {
                self.add_hiding_segment(base, &mut findings);
            }
            // A segment with findings may lack records or markers, so its open transactions are
            // unreliable. Without `previous`, the next call discards them.
            if findings.is_empty() {
                self.previous = Some(extent.clone());
            }
        }

        request_repair(&self.log, &extent, &mut findings);
        self.report_gaps(&findings);
        Ok(findings)
    }

    /// Keeps the open transactions of the previous segment only if it is unchanged.
    ///
    /// Compaction removes the records of an aborted transaction, and later its index entry. If the
    /// scrub still remembered the records, it would report that entry as missing.
    fn prepare_transactions(&mut self) {
        let previous = self.previous.take();
        if !previous.is_some_and(|previous| is_unchanged(&self.log, &previous)) {
            self.transactions = Transactions::default();
        }
        self.transactions.log_start_offset = self.log.local_start_offset();
    }

    /// Reads a segment and its indexes. Blocks.
    fn verify(
        &mut self,
        extent: &SegmentExtent,
        throttle: Throttle<'_>,
    ) -> io::Result<segment::Findings> {
        let log = &*self.log;

        // Cancel the read when the segment is deleted, because the open file keeps its disk space
        // in use.
        let while_needed = |bytes| throttle(bytes) && !is_deleted(log, extent);
        let appended_to = || log.extent_at(extent.offsets.start).offsets.end;
        segment::verify(
            log,
            extent,
            &mut self.transactions,
            &while_needed,
            appended_to,
        )
    }

    /// Adds a finding for the transaction index of the segment with base offset `base`.
    ///
    /// A marker has revealed that one of its entries has too high a last stable offset. Fetches end
    /// their search at that entry, so it hides later ones.
    fn add_hiding_segment(&self, base: i64, findings: &mut Vec<Finding>) {
        let offsets = self.log.extent_at(base).offsets;
        let finding = self.finding(FindingKind::TransactionIndex, offsets);
        if !findings.contains(&finding) {
            findings.push(finding);
        }
    }

    fn finding(&self, kind: FindingKind, offsets: Range<i64>) -> Finding {
        Finding {
            partition: self.log.topic_partition().clone(),
            kind,
            offsets,
        }
    }

    /// Notes the offset gap among the findings of a segment. After the last segment, passes the
    /// first and the last gap of the log to the repair.
    fn report_gaps(&mut self, findings: &[Finding]) {
        let gap = findings
            .iter()
            .find(|finding| finding.kind == FindingKind::OffsetGap);
        if let Some(gap) = gap {
            let first = self.gaps.map_or(gap.offsets.start, |(first, _)| first);
            self.gaps = Some((first, gap.offsets.start));
        }

        if self.next_offset().is_none()
            && let Some((first, last)) = self.gaps.take()
        {
            self.log.suspect_offset_gap(first);
            self.log.suspect_offset_gap(last);
        }
    }
}

fn is_deleted(log: &Log, extent: &SegmentExtent) -> bool {
    log.is_closed() || log.local_start_offset() >= extent.offsets.end
}

fn is_unchanged(log: &Log, extent: &SegmentExtent) -> bool {
    log.extent_at(extent.offsets.start).continues(extent)
}

/// Removes the leader epoch finding if it is a false alarm. Blocks.
///
/// In an epoch reset, the leader epochs in the log start again from a lower value. The leader epoch
/// cache says nothing about the batches before a reset, but a follower of Apache Kafka can keep
/// entries for them. `verify_epochs` removes these entries. If the offset has no entry afterwards,
/// nothing contradicts its batch.
fn remove_false_epoch_finding(log: &Log, findings: &mut segment::Findings) {
    const ALL_EPOCHS: i32 = i32::MIN;

    let Some(offsets) = findings.get(&FindingKind::LeaderEpoch) else {
        return;
    };

    let verified = log.verify_epochs(ALL_EPOCHS, Blocking::Allowed);
    if verified.is_ok() && log.epoch_of(offsets.start).is_none() {
        findings.remove(&FindingKind::LeaderEpoch);
    }
}

/// Passes the findings of a segment to the repair, except for offset gaps, which `report_gaps`
/// handles. If the log's own scan finds damaged ranges, a single finding for them replaces all
/// others.
fn request_repair(log: &Log, extent: &SegmentExtent, findings: &mut Vec<Finding>) {
    let base = extent.offsets.start;

    // An index may be the only evidence of lost batches, so the log must scan the segment before
    // that index is rebuilt.
    let needs_scan = findings
        .iter()
        .any(|finding| finding.kind != FindingKind::OffsetGap);
    if needs_scan && let Err(error) = log.rescan(base) {
        tracing::warn!(
            partition = %log.topic_partition(),
            %error,
            "failed to scan a segment for damaged ranges"
        );
    }

    // The log has already reported the damaged ranges from its scan to the repair. Replace the
    // findings with a single one that spans these ranges.
    let damaged_ranges = log.damaged_ranges();
    let mut damaged = damaged_ranges
        .iter()
        .filter(|range| range.segment_base == base);
    if let Some(first) = damaged.next()
        && let Some(finding) = findings.first_mut()
    {
        let last = damaged.next_back().unwrap_or(first);
        finding.offsets = first.first_offset..last.next_offset;
        if finding.kind != FindingKind::ReadError {
            finding.kind = FindingKind::DamagedBatch;
        }
        findings.truncate(1);
        return;
    }

    for finding in findings {
        match finding.kind {
            FindingKind::OffsetGap => {}
            // The checksum does not cover the leader epoch, so take these batches from another
            // replica.
            FindingKind::LeaderEpoch => log.request_rewrite(finding.offsets.clone()),
            FindingKind::TransactionIndex => log.reject_txn_index(finding.offsets.start),
            // The empty range rewrites the segment and its indexes from the local batches. This
            // also repairs damage on the disk: the scan has found none, so the page cache still has
            // the intact batches.
            _ => log.request_rewrite(base..base),
        }
    }
}
