//! State of a search in one partition.
//!
//! Kafka can only fetch forwards, so a partition is searched in windows of offsets that adjoin its
//! position. The matches of a window are returned once all of it has been read. The position only
//! moves past returned matches, so a window can be discarded at any time and read again.
//!
//! ```text
//! newest first:   start ... remaining ... [ window ) position ... searched ... end
//! oldest first:   start ... searched ... position [ window ) ... remaining ... end
//! ```
//!
//! A window goes through three steps:
//!
//! 1. `scan` opens it with a Fetch response, and adds the matches of this and further responses.
//!    If they exceed the `WindowLimits`, the window shrinks at its *far edge*, which is the one
//!    away from the position.
//! 2. Once it is read, `pop` returns its matches and moves the position past each.
//! 3. Once it has no matches left, the position moves to its far edge, and the window is closed.
//!
//! The search merges the partitions by the timestamps of their next matches. While that match is
//! unknown, a partition is ranked by the timestamp that it has reached instead.

use std::collections::VecDeque;
use std::ops::Range;

use ottla_base::{TopicPartition, Uuid};
use ottla_client::{FetchedBatches, TransactionOutcome};
use ottla_peers::{Memory, Reservation};
use ottla_storage::batch::AnyBatch;
use tokio::task::yield_now;

use super::{Order, PartitionCoverage, SearchOffsets};
use crate::OperationError;
use crate::records::scan::{Scan, ScanError};
use crate::records::{FoundRecord, Missing, RecordMatcher, ScanOptions, Verdict};

/// Number of offsets in the first window if the newest records come first.
const SPAN_INITIAL: i64 = 64;
/// Maximum factor by which a window has more offsets than the previous one.
const SPAN_GROWTH_MAX: f64 = 8.0;

/// Key by which the partitions are merged. The lowest rank is next, so both fields are negated if
/// the newest records come first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    timestamp: i64,
    /// Index of the partition in the request.
    index: i64,
}

/// Limits for the matches of one window.
#[derive(Clone, Copy)]
pub(super) struct WindowLimits {
    pub matches_max: usize,
    /// A window always keeps one match, even a larger one. This is also the target for the size of
    /// the batches of a window.
    pub bytes_max: usize,
}

/// The range, the position and the current window of a search in one partition.
pub(super) struct PartitionSearch {
    pub name: TopicPartition,
    pub topic_id: Uuid,
    pub leader: Option<i32>,
    /// `None` if neither the cursor nor the leader has provided the range.
    pub offsets: Option<SearchOffsets>,
    pub ends_at_open_transaction: bool,
    pub missing: Option<Missing>,

    order: Order,
    window: Option<Window>,
    /// Timestamp at the far edge of the last closed window, or of the next match of a discarded
    /// one. `None` until a record has been read.
    reached_timestamp: Option<i64>,
    /// Number of offsets in the next window, if the newest records come first.
    span: i64,

    /// Number of undecodable records in previous windows.
    earlier_undecodable: u64,
    batch_error: Option<String>,
}

/// Consecutive offsets that are read completely before any of their matches is returned.
#[derive(Default)]
struct Window {
    offsets: Range<i64>,
    /// The first offset that has not been read yet.
    fetch_offset: i64,
    fetched_bytes: usize,

    /// In ascending order of offsets.
    matches: VecDeque<FoundRecord>,
    matches_bytes: usize,

    /// Runs of offsets whose records could not be decoded.
    undecodable: Vec<Range<i64>>,
    /// Covers the capacity of `undecodable`.
    reservation: Reservation,

    /// Timestamp of the record at the far edge, where the next window continues.
    far_edge_timestamp: Option<i64>,
}

impl Window {
    fn is_read(&self) -> bool {
        self.fetch_offset >= self.offsets.end
    }

    /// Returns the number of offsets with which a window of similar records reaches its target
    /// size.
    fn next_span(&self, target_bytes: usize) -> i64 {
        // Matches are decompressed, so they can be larger than the fetched batches. If both sizes
        // are 0, the quotient is infinite, and the maximum growth applies.
        let window_bytes = self.fetched_bytes.max(self.matches_bytes);
        let growth = (target_bytes as f64 / window_bytes as f64).min(SPAN_GROWTH_MAX);
        let span = (self.offsets.end - self.offsets.start) as f64 * growth;
        (span as i64).max(1)
    }

    /// Adds the size of a response. Batches past the window must not count for the next span.
    fn count_fetched_bytes(&mut self, fetched: &FetchedBatches) {
        for batch in &fetched.batches {
            if batch.header.last_offset() < self.offsets.end {
                self.fetched_bytes += batch.header.size_bytes();
            }
        }
    }

    /// Updates the timestamp at the far edge after `scan` has read a response.
    fn update_far_edge(&mut self, order: Order, scan: &Scan<'_>) {
        let first_timestamp = scan.timestamps.map(|(first, _)| first);
        let last_timestamp = scan.timestamps.map(|(_, last)| last);

        self.far_edge_timestamp = match order {
            // The far edge is the start of the window, so later responses do not change it.
            Order::NewestFirst => self.far_edge_timestamp.or(first_timestamp),
            Order::OldestFirst => last_timestamp,
        };
    }

    /// Records undecodable offsets. Fails if the memory limit is reached.
    fn add_undecodable(
        &mut self,
        offsets: Range<i64>,
        memory: &Memory,
    ) -> Result<(), OperationError> {
        match self.undecodable.last_mut() {
            Some(last) if last.end == offsets.start => last.end = offsets.end,
            _ => self.undecodable.push(offsets),
        }

        let bytes = self.undecodable.capacity() * size_of::<Range<i64>>();
        if bytes > self.reservation.bytes() {
            self.reservation = memory.reserve(bytes)?;
        }
        Ok(())
    }

    /// Adds a match. Matches arrive in ascending order of offsets. A full window shrinks at its far
    /// edge, and leaves the rest to a later window.
    fn add_match(&mut self, found: FoundRecord, order: Order, limits: WindowLimits) {
        let offset = found.consumed.record.offset;
        self.matches_bytes += found.memory_bytes();
        self.matches.push_back(found);

        match order {
            Order::OldestFirst => {
                let is_full = self.matches.len() >= limits.matches_max
                    || self.matches_bytes > limits.bytes_max;
                if is_full {
                    self.offsets.end = offset + 1;
                }
            }
            Order::NewestFirst => {
                // One match always stays, even if it is too large, so that the search advances.
                while self.matches.len() > 1 && self.exceeds(limits) {
                    self.drop_oldest_match();
                }
            }
        }
    }

    fn exceeds(&self, limits: WindowLimits) -> bool {
        self.matches.len() > limits.matches_max || self.matches_bytes > limits.bytes_max
    }

    /// Moves the start of the window past its oldest match.
    fn drop_oldest_match(&mut self) {
        let Some(oldest) = self.matches.pop_front() else {
            return;
        };
        self.matches_bytes -= oldest.memory_bytes();
        self.offsets.start = oldest.consumed.record.offset + 1;
        self.far_edge_timestamp = Some(oldest.consumed.record.timestamp);
    }
}

impl PartitionSearch {
    pub fn new(name: TopicPartition, topic_id: Uuid, leader: Option<i32>, order: Order) -> Self {
        Self {
            name,
            topic_id,
            leader,
            offsets: None,
            ends_at_open_transaction: false,
            missing: None,
            order,
            window: None,
            reached_timestamp: None,
            span: SPAN_INITIAL,
            earlier_undecodable: 0,
            batch_error: None,
        }
    }

    /// Returns the offsets that have not been searched yet.
    fn remaining(&self) -> Range<i64> {
        let Some(offsets) = self.offsets else {
            return 0..0;
        };
        match self.order {
            Order::NewestFirst => offsets.start..offsets.position,
            Order::OldestFirst => offsets.position..offsets.end,
        }
    }

    /// Returns the match that is next in this partition, if it is known.
    fn next_match(&self) -> Option<&FoundRecord> {
        let window = self.window.as_ref().filter(|window| window.is_read())?;
        match self.order {
            Order::NewestFirst => window.matches.back(),
            Order::OldestFirst => window.matches.front(),
        }
    }

    pub fn needs_fetch(&self) -> bool {
        self.missing.is_none() && self.next_match().is_none() && !self.remaining().is_empty()
    }

    pub fn may_have_matches(&self) -> bool {
        self.next_match().is_some() || self.needs_fetch()
    }

    /// Returns `None` if the partition has nothing to return. `index` orders equal timestamps.
    pub fn rank(&self, index: usize) -> Option<Rank> {
        if !self.may_have_matches() {
            return None;
        }

        let Some(timestamp) = self.next_timestamp() else {
            // No record has been read yet, so this partition may have the next match.
            return Some(Rank {
                timestamp: i64::MIN,
                index: i64::MIN,
            });
        };

        let index = index as i64;
        Some(match self.order {
            Order::NewestFirst => Rank {
                timestamp: timestamp.saturating_neg(),
                index: -index,
            },
            Order::OldestFirst => Rank { timestamp, index },
        })
    }

    /// Returns the timestamp of the next match, or else the one that the search has reached.
    fn next_timestamp(&self) -> Option<i64> {
        match self.next_match() {
            Some(found) => Some(found.consumed.record.timestamp),
            None => self.reached_timestamp,
        }
    }

    /// Returns the next match if it is known, and moves the position past it.
    pub fn pop(&mut self) -> Option<FoundRecord> {
        let window = self.window.as_mut().filter(|window| window.is_read())?;
        let found = match self.order {
            Order::NewestFirst => window.matches.pop_back()?,
            Order::OldestFirst => window.matches.pop_front()?,
        };
        window.matches_bytes -= found.memory_bytes();

        let offset = found.consumed.record.offset;
        self.move_past(offset..offset + 1);
        self.close_finished_window();
        Some(found)
    }

    fn move_past(&mut self, searched: Range<i64>) {
        if let Some(offsets) = &mut self.offsets {
            offsets.position = match self.order {
                Order::NewestFirst => searched.start,
                Order::OldestFirst => searched.end,
            };
        }
    }

    /// Moves the position past the window once it is read and all its matches have been returned.
    fn close_finished_window(&mut self) {
        if let Some(window) = &self.window
            && window.is_read()
            && window.matches.is_empty()
        {
            self.reached_timestamp = window.far_edge_timestamp.or(self.reached_timestamp);
            self.move_past(window.offsets.clone());
            self.remove_window();
        }
    }

    /// Frees the memory of the window, whose rest is read again later. The partition keeps its
    /// rank.
    pub fn discard_window(&mut self) {
        self.reached_timestamp = self.next_timestamp();
        self.remove_window();
    }

    fn remove_window(&mut self) {
        self.earlier_undecodable = self.count_undecodable();
        self.window = None;
    }

    pub fn memory_bytes(&self) -> usize {
        match &self.window {
            Some(window) => window.matches_bytes + size_of_val(&window.undecodable[..]),
            None => 0,
        }
    }

    /// Removes the offsets before the log start offset from the range.
    pub fn skip_deleted(&mut self, log_start_offset: i64) {
        self.discard_window();
        if let Some(offsets) = &mut self.offsets {
            // The range only shrinks, and is empty if all of it was deleted. The position stays
            // within it.
            offsets.start = log_start_offset.clamp(offsets.start, offsets.end);
            offsets.position = offsets.position.max(offsets.start);
        }
    }

    /// Returns the offset of the next fetch, which continues the window or starts a new one.
    pub fn fetch_offset(&self) -> i64 {
        let remaining = self.remaining();
        match (&self.window, self.order) {
            (Some(window), _) => window.fetch_offset,
            (None, Order::NewestFirst) => {
                remaining.end.saturating_sub(self.span).max(remaining.start)
            }
            (None, Order::OldestFirst) => remaining.start,
        }
    }

    /// Starts a window with the first response for it.
    fn new_window(&self, fetched: &FetchedBatches) -> Window {
        let remaining = self.remaining();
        let offsets = match self.order {
            Order::OldestFirst => remaining.start..remaining.end.min(fetched.next_offset),
            Order::NewestFirst => self.extended_window_start(fetched)..remaining.end,
        };

        Window {
            fetch_offset: offsets.start,
            offsets,
            ..Window::default()
        }
    }

    /// Returns the start of a new window if the newest records come first. The first batch of a
    /// response can begin before the fetch offset. The window includes all of that batch that is in
    /// the range, because the next window would otherwise decompress it again.
    fn extended_window_start(&self, fetched: &FetchedBatches) -> i64 {
        let fetch_offset = self.fetch_offset();
        match fetched.batches.first().map(|batch| batch.header) {
            Some(AnyBatch::Current(header)) => header
                .base_offset
                .clamp(self.remaining().start, fetch_offset),
            // The header of magic 0 and 1 has no base offset.
            Some(AnyBatch::Legacy(_)) | None => fetch_offset,
        }
    }

    /// Searches the response to a fetch at [`Self::fetch_offset`]. If the matcher fails or the
    /// future is dropped, the window is discarded.
    pub async fn scan<M: RecordMatcher>(
        &mut self,
        fetched: FetchedBatches,
        options: &ScanOptions,
        limits: WindowLimits,
        matcher: &mut M,
    ) -> Result<(), M::Error> {
        // The window is put back only at the end, so that an error or a cancellation discards it.
        let mut window = self
            .window
            .take()
            .unwrap_or_else(|| self.new_window(&fetched));
        window.count_fetched_bytes(&fetched);

        let unread = window.fetch_offset..window.offsets.end;
        let mut scan = Scan::new(self.name.clone(), unread, options, fetched.batches);
        self.collect_matches(&mut scan, &mut window, limits, &options.memory, matcher)
            .await?;

        window.update_far_edge(self.order, &scan);
        window.fetch_offset = fetched.next_offset;
        if window.is_read() {
            self.span = window.next_span(limits.bytes_max);
        }

        self.window = Some(window);
        self.close_finished_window();
        Ok(())
    }

    /// Adds the matches and the undecodable records of `scan` to the window, up to its end.
    async fn collect_matches<M: RecordMatcher>(
        &mut self,
        scan: &mut Scan<'_>,
        window: &mut Window,
        limits: WindowLimits,
        memory: &Memory,
        matcher: &mut M,
    ) -> Result<(), M::Error> {
        for scanned in scan {
            let found = match scanned {
                Ok(found) => found,
                Err(ScanError::Memory(error)) => return Err(OperationError::from(error).into()),
                Err(ScanError::Unreadable { offsets, error }) => {
                    let describe = || format!("batch at offset {}: {error}", offsets.start);
                    self.batch_error.get_or_insert_with(describe);
                    window.add_undecodable(offsets, memory)?;
                    // The batch may have been a compression bomb, and the response can have
                    // hundreds of them.
                    yield_now().await;
                    continue;
                }
            };

            let offset = found.consumed.record.offset;
            let is_aborted = found.transaction == Some(TransactionOutcome::Aborted);
            let verdict = if matcher.skips_aborted() && is_aborted {
                Verdict {
                    is_match: false,
                    is_undecodable: false,
                }
            } else {
                matcher.check(&found.consumed).await?
            };

            if verdict.is_undecodable {
                window.add_undecodable(offset..offset + 1, memory)?;
            }
            if verdict.is_match {
                let found = found.detached(memory).map_err(OperationError::from)?;
                window.add_match(found, self.order, limits);
            }

            // A window that has just become full ends earlier than the scan.
            let is_last_of_window = offset + 1 >= window.offsets.end;
            if is_last_of_window {
                break;
            }
        }
        Ok(())
    }

    /// Counts the undecodable records that the position has passed, so that no record counts on two
    /// pages.
    fn count_undecodable(&self) -> u64 {
        let (Some(window), Some(offsets)) = (&self.window, self.offsets) else {
            return self.earlier_undecodable;
        };

        let passed = match self.order {
            Order::NewestFirst => offsets.position..window.offsets.end,
            Order::OldestFirst => window.offsets.start..offsets.position,
        };

        let mut count = self.earlier_undecodable;
        for run in &window.undecodable {
            let start = run.start.max(passed.start);
            let end = run.end.min(passed.end);
            let overlap = u64::try_from(end.saturating_sub(start)).unwrap_or(0);
            count = count.saturating_add(overlap);
        }
        count
    }

    pub fn coverage(&self) -> PartitionCoverage {
        let searched = match (self.offsets, self.order) {
            (Some(offsets), Order::NewestFirst) => offsets.end.abs_diff(offsets.position),
            (Some(offsets), Order::OldestFirst) => offsets.position.abs_diff(offsets.start),
            (None, _) => 0,
        };

        PartitionCoverage {
            partition: self.name.partition,
            offsets: self.offsets,
            ends_at_open_transaction: self.ends_at_open_transaction,
            searched,
            undecodable: self.count_undecodable(),
            batch_error: self.batch_error.clone(),
            missing: self.missing.clone(),
        }
    }
}
