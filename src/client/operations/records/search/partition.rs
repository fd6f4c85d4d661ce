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
use crate::records::{FoundRecord, Missing, RecordMatcher, ScanOptions};

/// Number of offsets in the first window if the newest records come first.
const SPAN_INITIAL: i64 = 64;
/// Maximum factor by which a window has more offsets than the previous one.
const SPAN_GROWTH_MAX: f64 = 8.0;

/// Key by which the partitions are merged: the timestamp and then the index of the partition, both
/// negated if the newest records come first. The lowest rank is next.
pub(super) type Rank = (i64, i64);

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
    /// The timestamp that the search has reached in this partition. It stands in for the timestamp
    /// of the next match while that is unknown. `None` until a record has been read.
    frontier: Option<i64>,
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

    /// Frontier of the partition after the matches have been returned.
    frontier: Option<i64>,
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

    /// Sets the frontier to the timestamp at the end of the window where the search continues.
    /// `timestamps` are those of the first and the last record of a response.
    fn update_frontier(&mut self, order: Order, timestamps: Option<(i64, i64)>) {
        self.frontier = match order {
            // That end is the first record of the window's first response, unless `add_match` has
            // dropped matches and set the frontier itself.
            Order::NewestFirst => self.frontier.or(timestamps.map(|(first, _)| first)),
            Order::OldestFirst => timestamps.map(|(_, last)| last),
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

    /// Adds a match. Matches arrive in ascending order of offsets.
    ///
    /// A full window shrinks, and leaves the rest to a later window. If the oldest records come
    /// first, it ends after this match. If the newest come first, it drops its oldest matches and
    /// starts after them.
    fn add_match(
        &mut self,
        found: FoundRecord,
        order: Order,
        matches_max: usize,
        bytes_max: usize,
    ) {
        let offset = found.consumed.record.offset;
        self.matches_bytes += found.memory_bytes();
        self.matches.push_back(found);

        match order {
            Order::OldestFirst => {
                let is_full = self.matches.len() >= matches_max || self.matches_bytes > bytes_max;
                if is_full {
                    self.offsets.end = offset + 1;
                }
            }
            Order::NewestFirst => {
                // One match always stays, even if it is too large, so that the search advances.
                while self.matches.len() > 1
                    && (self.matches.len() > matches_max || self.matches_bytes > bytes_max)
                    && let Some(oldest) = self.matches.pop_front()
                {
                    self.matches_bytes -= oldest.memory_bytes();
                    self.offsets.start = oldest.consumed.record.offset + 1;
                    self.frontier = Some(oldest.consumed.record.timestamp);
                }
            }
        }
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
            frontier: None,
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
    fn head(&self) -> Option<&FoundRecord> {
        let window = self.window.as_ref().filter(|window| window.is_read())?;
        match self.order {
            Order::NewestFirst => window.matches.back(),
            Order::OldestFirst => window.matches.front(),
        }
    }

    pub fn needs_fetch(&self) -> bool {
        self.missing.is_none() && self.head().is_none() && !self.remaining().is_empty()
    }

    /// Returns `None` if the partition has nothing to return. `index` orders equal timestamps.
    pub fn rank(&self, index: usize) -> Option<Rank> {
        let timestamp = match self.head() {
            Some(head) => Some(head.consumed.record.timestamp),
            None if self.needs_fetch() => self.frontier,
            None => return None,
        };

        let index = index as i64;
        let rank = match (timestamp, self.order) {
            // No timestamp is known yet, so this partition may have the next match.
            (None, _) => (i64::MIN, i64::MIN),
            (Some(timestamp), Order::NewestFirst) => (timestamp.saturating_neg(), -index),
            (Some(timestamp), Order::OldestFirst) => (timestamp, index),
        };
        Some(rank)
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
            self.frontier = window.frontier.or(self.frontier);
            self.move_past(window.offsets.clone());
            self.discard_window();
        }
    }

    /// Frees the memory of the window. The partition keeps its rank.
    pub fn discard_window(&mut self) {
        if let Some(head) = self.head() {
            self.frontier = Some(head.consumed.record.timestamp);
        }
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
        let fetch_offset = self.fetch_offset();
        let first_header = fetched.batches.first().map(|batch| batch.header);

        let offsets = match (self.order, first_header) {
            (Order::OldestFirst, _) => remaining.start..remaining.end.min(fetched.next_offset),
            // Include all of the first batch. Otherwise, the next window would decompress it again.
            (Order::NewestFirst, Some(AnyBatch::Current(first))) => {
                first.base_offset.clamp(remaining.start, fetch_offset)..remaining.end
            }
            (Order::NewestFirst, _) => fetch_offset..remaining.end,
        };

        Window {
            fetch_offset: offsets.start,
            offsets,
            ..Window::default()
        }
    }

    /// Searches the response for [`Self::fetch_offset`], and keeps at most `matches_max` matches.
    /// If the matcher fails or the future is dropped, the window is discarded.
    ///
    /// `window_bytes` limits the matches of a window, which always keeps one. It is also the target
    /// for its fetched size.
    pub async fn scan<M: RecordMatcher>(
        &mut self,
        fetched: FetchedBatches,
        options: &ScanOptions,
        matches_max: usize,
        window_bytes: usize,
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
        for scanned in &mut scan {
            let found = match scanned {
                Ok(found) => found,
                Err(ScanError::Memory(error)) => return Err(OperationError::from(error).into()),
                Err(ScanError::Unreadable { offsets, error }) => {
                    let describe = || format!("batch at offset {}: {error}", offsets.start);
                    self.batch_error.get_or_insert_with(describe);
                    window.add_undecodable(offsets, &options.memory)?;
                    // The batch may have been a compression bomb, and the response can have
                    // hundreds of them.
                    yield_now().await;
                    continue;
                }
            };

            let offset = found.consumed.record.offset;
            let is_aborted = found.transaction == Some(TransactionOutcome::Aborted);
            let verdict = if matcher.skips_aborted() && is_aborted {
                false.into()
            } else {
                matcher.check(&found.consumed).await?
            };

            if verdict.is_undecodable {
                window.add_undecodable(offset..offset + 1, &options.memory)?;
            }
            if verdict.is_match {
                let found = found
                    .detached(&options.memory)
                    .map_err(OperationError::from)?;
                window.add_match(found, self.order, matches_max, window_bytes);
            }

            // `add_match` may have moved the end of the window.
            if offset + 1 >= window.offsets.end {
                break;
            }
        }

        window.update_frontier(self.order, scan.timestamps);
        window.fetch_offset = fetched.next_offset;
        if window.is_read() {
            self.span = window.next_span(window_bytes);
        }

        self.window = Some(window);
        self.close_finished_window();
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
