//! State of a search in one partition.
//!
//! Kafka can only fetch forwards, so a partition is searched in windows of offsets that adjoin its
//! position. The matches of a window are returned once all of it has been read. The position only
//! moves past returned matches, so a window can be discarded at any time and read again.

use std::collections::VecDeque;
use std::ops::Range;

use ottla_base::{TopicPartition, Uuid};
use ottla_client::FetchedBatches;
use ottla_client::TransactionOutcome;
use ottla_peers::{Memory, Reservation};
use ottla_storage::batch::AnyBatch;
use tokio::task::yield_now;

use super::{Order, PartitionCoverage, SearchOffsets};
use crate::OperationError;
use crate::records::scan::{Scan, ScanError};
use crate::records::{FoundRecord, Missing, RecordMatcher, ScanOptions};

/// Number of offsets in the first window if the newest records come first, and its maximum growth
/// for each further one.
const SPAN_INITIAL: i64 = 64;
const SPAN_GROWTH_MAX: f64 = 8.0;

pub(super) struct PartitionSearch {
    pub name: TopicPartition,
    pub topic_id: Uuid,
    pub leader: Option<i32>,
    pub offsets: Option<SearchOffsets>,
    pub ends_at_open_transaction: bool,
    pub missing: Option<Missing>,
    order: Order,
    window: Option<Window>,
    /// Timestamp that the remaining records are not expected to precede in the order of the search.
    frontier: Option<i64>,
    /// Number of offsets in the next window, if the newest records come first.
    span: i64,
    /// Undecodable records in previous windows.
    undecodable: u64,
    batch_error: Option<String>,
}

#[derive(Default)]
struct Window {
    offsets: Range<i64>,
    fetch_offset: i64,
    fetched_bytes: usize,
    /// In ascending order of offsets.
    matches: VecDeque<FoundRecord>,
    matches_bytes: usize,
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
        let growth = target_bytes as f64 / self.fetched_bytes.max(self.matches_bytes) as f64;
        let span = (self.offsets.end - self.offsets.start) as f64 * growth.min(SPAN_GROWTH_MAX);
        (span as i64).max(1)
    }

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

    /// Adds a match. If the window is full, it shrinks at the end that the search reaches last.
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
            Order::OldestFirst
                if self.matches.len() >= matches_max || self.matches_bytes > bytes_max =>
            {
                self.offsets.end = offset + 1;
            }
            Order::OldestFirst => {}
            Order::NewestFirst => {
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
            undecodable: 0,
            batch_error: None,
        }
    }

    /// Returns the offsets that have not been searched yet.
    fn remaining(&self) -> Range<i64> {
        self.offsets.map_or(0..0, |offsets| match self.order {
            Order::NewestFirst => offsets.start..offsets.position,
            Order::OldestFirst => offsets.position..offsets.end,
        })
    }

    /// Returns the match that is next in this partition, if it is known.
    fn head(&self) -> Option<&FoundRecord> {
        let matches = &self
            .window
            .as_ref()
            .filter(|window| window.is_read())?
            .matches;
        match self.order {
            Order::NewestFirst => matches.back(),
            Order::OldestFirst => matches.front(),
        }
    }

    pub fn needs_fetch(&self) -> bool {
        self.missing.is_none() && self.head().is_none() && !self.remaining().is_empty()
    }

    /// Returns the key of the merge, in which the lowest comes first, or `None` if the partition
    /// has nothing to return. `index` orders equal timestamps.
    pub fn rank(&self, index: usize) -> Option<(i64, i64)> {
        let timestamp = match self.head() {
            Some(head) => Some(head.consumed.record.timestamp),
            None if self.needs_fetch() => self.frontier,
            None => return None,
        };
        Some(match (timestamp, self.order) {
            (None, _) => (i64::MIN, i64::MIN),
            (Some(timestamp), Order::NewestFirst) => (timestamp.saturating_neg(), -(index as i64)),
            (Some(timestamp), Order::OldestFirst) => (timestamp, index as i64),
        })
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
        self.frontier = self
            .head()
            .map(|head| head.consumed.record.timestamp)
            .or(self.frontier);
        self.undecodable = self.undecodable();
        self.window = None;
    }

    pub fn memory_bytes(&self) -> usize {
        let bytes = |window: &Window| window.matches_bytes + size_of_val(&window.undecodable[..]);
        self.window.as_ref().map_or(0, bytes)
    }

    /// Removes the offsets before the log start offset from the range. Returns false if the next
    /// fetch is unaffected.
    pub fn skip_deleted(&mut self, log_start_offset: i64) -> bool {
        if log_start_offset <= self.fetch_offset() {
            return false;
        }
        self.discard_window();
        if let Some(offsets) = &mut self.offsets {
            offsets.start = log_start_offset.clamp(offsets.start, offsets.end);
            offsets.position = offsets.position.max(offsets.start);
        }
        true
    }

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
        let (remaining, fetch_offset) = (self.remaining(), self.fetch_offset());
        let offsets = match (
            self.order,
            fetched.batches.first().map(|batch| batch.header),
        ) {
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
        let mut window = self
            .window
            .take()
            .unwrap_or_else(|| self.new_window(&fetched));
        for batch in &fetched.batches {
            if batch.header.last_offset() < window.offsets.end {
                window.fetched_bytes += batch.header.size_bytes();
            }
        }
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
            let is_skipped =
                matcher.skips_aborted() && found.transaction == Some(TransactionOutcome::Aborted);
            let verdict = if is_skipped {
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
            if offset + 1 >= window.offsets.end {
                break;
            }
        }
        window.frontier = match self.order {
            Order::NewestFirst => window.frontier.or(scan.timestamps.map(|(first, _)| first)),
            Order::OldestFirst => scan.timestamps.map(|(_, last)| last),
        };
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
    fn undecodable(&self) -> u64 {
        let Some((window, offsets)) = self.window.as_ref().zip(self.offsets) else {
            return self.undecodable;
        };
        let passed = match self.order {
            Order::NewestFirst => offsets.position..window.offsets.end,
            Order::OldestFirst => window.offsets.start..offsets.position,
        };
        let overlap = |run: &Range<i64>| {
            run.end
                .min(passed.end)
                .saturating_sub(run.start.max(passed.start))
        };
        let counts = window
            .undecodable
            .iter()
            .map(|run| u64::try_from(overlap(run)).unwrap_or(0));
        counts.fold(self.undecodable, u64::saturating_add)
    }

    pub fn coverage(&self) -> PartitionCoverage {
        let searched = self.offsets.map_or(0, |offsets| match self.order {
            Order::NewestFirst => offsets.end.abs_diff(offsets.position),
            Order::OldestFirst => offsets.position.abs_diff(offsets.start),
        });
        PartitionCoverage {
            partition: self.name.partition,
            offsets: self.offsets,
            ends_at_open_transaction: self.ends_at_open_transaction,
            searched,
            undecodable: self.undecodable(),
            batch_error: self.batch_error.clone(),
            missing: self.missing.clone(),
        }
    }
}
