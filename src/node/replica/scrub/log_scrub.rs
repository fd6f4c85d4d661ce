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
    /// The previous segment, if `transactions` is reliable up to its end.
    transactions_valid_after: Option<SegmentExtent>,
    /// The last offset gap so far. The repair gets only this one, because a later gap would be a
    /// sign of compaction.
    last_gap: Option<Range<i64>>,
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
            transactions_valid_after: None,
            last_gap: None,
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

        let findings = match SegmentState::of(&self.log, &extent) {
            SegmentState::Unchanged => self.report_to_repair(&extent, verified?),
            SegmentState::Deleted => Vec::new(),
            SegmentState::Changed => {
                // The change may have caused the findings, so the next call repeats the segment.
                let must_repeat = !verified?.is_empty();
                if must_repeat {
                    return Ok(Vec::new());
                }
                Vec::new()
            }
        };

        // Advance by at least one offset, so that the scrub ends even if the extent is empty.
        self.next_offset = extent.offsets.end.max(self.next_offset + 1);

        let is_gap = |finding: &&Finding| finding.kind == FindingKind::OffsetGap;
        if let Some(gap) = findings.iter().rfind(is_gap) {
            self.last_gap = Some(gap.offsets.clone());
        }
        let is_complete = self.next_offset().is_none();
        if is_complete && let Some(gap) = self.last_gap.take() {
            self.log.suspect_offset_gap(gap);
        }
        Ok(findings)
    }

    /// Passes the findings of an unchanged segment to the repair. Returns them in the form in which
    /// the operator sees them. Blocks.
    fn report_to_repair(
        &mut self,
        extent: &SegmentExtent,
        mut by_kind: segment::Findings,
    ) -> Vec<Finding> {
        remove_false_epoch_finding(&self.log, &mut by_kind);
        let mut findings: Vec<Finding> = by_kind
            .into_iter()
            .map(|(kind, offsets)| self.finding(kind, offsets))
            .collect();
        if let Some(base) = self.transactions.take_hiding_segment() {
            self.add_hiding_segment(base, &mut findings);
        }

        // Only a segment without findings is known to have all its records and markers.
        let Some(first_finding) = findings.first() else {
            self.transactions_valid_after = Some(extent.clone());
            return findings;
        };

        let base = extent.offsets.start;
        rescan_if_needed(&self.log, base, &findings);

        // The log reports its damaged ranges to the repair itself, so no request is needed. A
        // single finding for these ranges replaces all others.
        if let Some(offsets) = damaged_offsets(&self.log, base) {
            let kind = match first_finding.kind {
                FindingKind::ReadError => FindingKind::ReadError,
                _ => FindingKind::DamagedBatch,
            };
            return vec![self.finding(kind, offsets)];
        }

        for finding in &findings {
            request_repair(&self.log, base, finding);
        }
        findings
    }

    /// Keeps the open transactions of the previous segment only if it had no findings and is
    /// unchanged.
    ///
    /// Compaction removes the records of an aborted transaction, and later its index entry. If the
    /// scrub still remembered the records, it would report that entry as missing.
    fn prepare_transactions(&mut self) {
        let previous = self.transactions_valid_after.take();
        let are_valid = previous.is_some_and(|previous| is_unchanged(&self.log, &previous));
        if !are_valid {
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

/// Makes the log scan the segment at `base` for damaged ranges, unless all findings are offset
/// gaps. Blocks.
///
/// An index may be the only evidence of lost batches, so the scan must precede its rebuild.
fn rescan_if_needed(log: &Log, base: i64, findings: &[Finding]) {
    let has_only_gaps = findings
        .iter()
        .all(|finding| finding.kind == FindingKind::OffsetGap);
    if has_only_gaps {
        return;
    }

    if let Err(error) = log.rescan(base) {
        tracing::warn!(
            partition = %log.topic_partition(),
            %error,
            "failed to scan a segment for damaged ranges"
        );
    }
}

/// Returns the offsets from the first to the last damaged range of the segment at `base`.
fn damaged_offsets(log: &Log, base: i64) -> Option<Range<i64>> {
    let damaged_ranges = log.damaged_ranges();
    let mut in_segment = damaged_ranges
        .iter()
        .filter(|range| range.segment_base == base);

    let first = in_segment.next()?;
    let last = in_segment.next_back().unwrap_or(first);
    Some(first.first_offset..last.next_offset)
}

/// Requests the repair of a finding in the segment at `base`, which has no damaged range.
fn request_repair(log: &Log, base: i64, finding: &Finding) {
    match finding.kind {
        // The last gap is reported after the last segment.
        FindingKind::OffsetGap => {}
        // The checksum does not cover the leader epoch, so take these batches from another replica.
        FindingKind::LeaderEpoch => log.request_rewrite(finding.offsets.clone()),
        FindingKind::TransactionIndex => log.reject_txn_index(finding.offsets.start),
        // Rewrite the segment and its indexes from the local batches. This also repairs damage on
        // the disk: the log's scan has found none, so the page cache still has the intact batches.
        FindingKind::DamagedBatch
        | FindingKind::ReadError
        | FindingKind::OffsetIndex
        | FindingKind::TimeIndex => {
            let no_offsets_to_fetch = base..base;
            log.request_rewrite(no_offsets_to_fetch);
        }
    }
}
