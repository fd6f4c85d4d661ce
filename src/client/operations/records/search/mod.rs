//! Resumable search over partitions, whose matches are merged by timestamp.
//!
//! ```text
//! next: partition with the lowest rank
//!       -> has a match: return it
//!       -> otherwise: fetch for it and the following partitions, scan, repeat
//! ```
//!
//! The rank of a partition is the timestamp of its next match, or of the last record that was read
//! in it. All partitions therefore advance through time together, and a match is returned as soon
//! as the others have passed its timestamp. Records of one partition always stay in the order of
//! their offsets, even if their timestamps do not.
//!
//! Each partition buffers the matches of one *window*, a range of offsets next to its position (see
//! `partition`). When memory is short, a window is discarded and read again later.
//!
//! A search has no tasks of its own. It only runs during [`Search::next`], and dropping it cancels
//! it.

mod cursor;
mod fetch;
mod partition;

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use ottla_base::TopicPartition;
use ottla_client::{Client, ClientError, FetchedBatches, Position};
use serde::{Deserialize, Serialize};
use tokio::task::yield_now;
use tokio::time::Instant;

use super::{Bound, FoundRecord, Missing, RecordMatcher, ScanOptions};
use crate::OperationError;
pub use cursor::{Coverage, Cursor, PartitionCoverage, SearchOffsets};
use fetch::Fetcher;
use partition::{PartitionSearch, Rank, WindowLimits};

/// Limit for the matches that wait for their turn. Above it, the partitions that are needed last
/// discard theirs.
const BUFFERED_BYTES_MAX: usize = 32 << 20;
/// The matches and the responses each take at most this fraction of the available memory. The rest
/// is for a decompressed batch, and for other searches.
const MEMORY_DIVISOR: usize = 4;
/// Number of full windows that fit in the buffer.
const WINDOWS_PER_BUFFER: usize = 8;
/// Maximum number of concurrent Fetch requests.
const FETCHES_MAX: usize = 8;
/// Size limits of a response. With many partitions, smaller responses keep the cost of the first
/// page low.
const FETCH_BYTES_MIN: usize = 64 << 10;
const FETCH_BYTES_MAX: usize = 1 << 20;
/// Minimum time between two progress events.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Order {
    #[default]
    NewestFirst,
    OldestFirst,
}

/// One page of a search.
#[derive(Clone, Debug)]
pub struct SearchRequest {
    pub partitions: Vec<TopicPartition>,
    /// Bounds of the range. They are resolved to offsets for the first page, and the cursor keeps
    /// those.
    pub from: Bound,
    pub until: Bound,
    pub order: Order,
    /// Maximum number of matches.
    pub limit: usize,
    /// Cursor of a previous page with the same partitions.
    pub cursor: Option<Cursor>,
    pub options: ScanOptions,
}

impl SearchRequest {
    /// Returns a request for the newest committed matches in the whole of the partitions.
    pub fn new(partitions: Vec<TopicPartition>, limit: usize) -> Self {
        Self {
            partitions,
            from: Bound::At(Position::Earliest),
            until: Bound::At(Position::Latest),
            order: Order::default(),
            limit,
            cursor: None,
            options: ScanOptions::default(),
        }
    }
}

#[derive(Debug)]
pub enum SearchEvent {
    Match(FoundRecord),
    /// The first event, and then up to five per second. Its cursor is after all matches so far.
    Progress(Coverage),
    /// The last event: the page is full, or all partitions are searched or missing.
    Done(Coverage),
}

/// A running search. Besides 32 MiB of matches, it holds at most eight responses and one
/// decompressed batch. It uses less if [`ScanOptions::memory`] is scarce.
pub struct Search {
    client: Arc<Client>,
    options: ScanOptions,
    partitions: Vec<PartitionSearch>,
    /// Number of matches that still fit in the page.
    remaining: usize,
    /// Time at which the next progress event is due.
    progress_at: Instant,
    /// Size of the largest response so far. A response has at least one batch, so it can exceed the
    /// requested size.
    response_bytes_max: Option<usize>,
}

/// Limits for one round of fetches.
struct Limits {
    /// Limit for the matches of all partitions.
    buffered_bytes: usize,
    /// Requested size of each response.
    fetch_bytes: usize,
    /// Number of concurrent Fetch requests.
    fetches: usize,
}

impl Search {
    /// Fixes the range of the search. Fails if a topic or partition does not exist, or the cursor
    /// has other partitions.
    pub async fn start(
        client: Arc<Client>,
        request: SearchRequest,
    ) -> Result<Self, OperationError> {
        if let Some(cursor) = &request.cursor {
            let requested_indexes = request.partitions.iter().map(|name| name.partition);
            let cursor_indexes = cursor.entries.iter().map(|(index, _)| *index);
            if !requested_indexes.eq(cursor_indexes) {
                let message = "the cursor belongs to other partitions; start the search again";
                return Err(OperationError::Invalid(message.to_owned()));
            }
        }

        let partitions = fetch::open(&client, &request).await?;
        Ok(Self {
            client,
            options: request.options,
            partitions,
            remaining: request.limit,
            progress_at: Instant::now(),
            response_bytes_max: None,
        })
    }

    /// Returns the next event. Fails only if the matcher fails or the memory limit is reached. This
    /// method is cancel safe.
    ///
    /// It decompresses and matches up to a response without yielding, so call it on a thread that
    /// serves no other requests.
    pub async fn next<M: RecordMatcher>(
        &mut self,
        matcher: &mut M,
    ) -> Result<SearchEvent, M::Error> {
        loop {
            if Instant::now() >= self.progress_at {
                self.progress_at = Instant::now() + PROGRESS_INTERVAL;
                return Ok(SearchEvent::Progress(self.coverage()));
            }

            let index = match self.ranks().min() {
                Some((_, index)) if self.remaining > 0 => index,
                _ => return Ok(SearchEvent::Done(self.coverage())),
            };

            if let Some(found) = self.partitions[index].pop() {
                self.remaining -= 1;
                return Ok(SearchEvent::Match(found));
            }

            self.read(matcher).await?;
        }
    }

    /// Returns the coverage of the events so far. It is also valid after an error, or if the caller
    /// stops early.
    pub fn coverage(&self) -> Coverage {
        let partitions = self
            .partitions
            .iter()
            .map(PartitionSearch::coverage)
            .collect();
        let entries = self
            .partitions
            .iter()
            .map(|partition| (partition.name.partition, partition.offsets))
            .collect();
        Coverage {
            partitions,
            cursor: Cursor { entries },
        }
    }

    /// Returns the rank and the index of each partition that may have further matches.
    fn ranks(&self) -> impl Iterator<Item = (Rank, usize)> {
        self.partitions
            .iter()
            .enumerate()
            .filter_map(|(index, partition)| Some((partition.rank(index)?, index)))
    }

    /// Returns the indexes of these partitions, in the order in which the search needs them.
    fn ranked_indexes(&self) -> Vec<usize> {
        let mut ranks: Vec<_> = self.ranks().collect();
        ranks.sort_unstable();
        ranks.into_iter().map(|(_, index)| index).collect()
    }

    fn memory_bytes(&self) -> usize {
        self.partitions
            .iter()
            .map(PartitionSearch::memory_bytes)
            .sum()
    }

    /// Divides the memory that is available now.
    fn limits(&self) -> Limits {
        let available_bytes = self.options.memory.available_bytes();
        let held_bytes = self.memory_bytes();

        // The buffer gets a share of the memory, including what its matches already occupy.
        let buffer_share_bytes = available_bytes.saturating_add(held_bytes) / MEMORY_DIVISOR;
        let buffered_bytes = BUFFERED_BYTES_MAX.min(buffer_share_bytes);

        // The responses are sized so that one of each partition fits into the buffer.
        let fetch_bytes =
            (buffered_bytes / self.partitions.len()).clamp(FETCH_BYTES_MIN, FETCH_BYTES_MAX);

        // The responses in flight get another share. Until the first one has arrived, each is
        // assumed to have the largest batch that the options allow.
        let response_bytes = self
            .response_bytes_max
            .unwrap_or(self.options.batch_bytes_max)
            .max(fetch_bytes);
        let fitting_responses = available_bytes / MEMORY_DIVISOR / response_bytes;

        // If the buffer is nearly full, matches that are read ahead would be discarded again.
        let fetches_max = if held_bytes < buffered_bytes / 2 {
            FETCHES_MAX
        } else {
            1
        };

        Limits {
            buffered_bytes,
            fetch_bytes,
            fetches: fitting_responses.clamp(1, fetches_max),
        }
    }

    /// Fetches and scans one response for each of the partitions that are needed first.
    async fn read<M: RecordMatcher>(&mut self, matcher: &mut M) -> Result<(), M::Error> {
        let mut indexes = self.ranked_indexes();
        indexes.retain(|index| self.partitions[*index].needs_fetch());
        let Some(&most_urgent) = indexes.first() else {
            return Ok(());
        };

        let limits = self.limits();
        self.limit_memory(most_urgent, limits.buffered_bytes);

        indexes.truncate(limits.fetches);
        for (index, result) in self.fetch_all(&indexes, limits.fetch_bytes).await {
            match result {
                Ok(Some(fetched)) => {
                    self.scan(index, fetched, &limits, matcher).await?;
                    self.limit_memory(most_urgent, limits.buffered_bytes);
                    yield_now().await;
                }
                // Records were deleted. The next round fetches from the new start of the range.
                Ok(None) => {}
                Err(error) => self.report_missing(index, &error),
            }
        }
        Ok(())
    }

    /// Fetches concurrently for the partitions at `indexes`. Returns each result with its index.
    async fn fetch_all(
        &mut self,
        indexes: &[usize],
        fetch_bytes: usize,
    ) -> Vec<(usize, Result<Option<FetchedBatches>, ClientError>)> {
        let mut fetches = Vec::new();
        for (index, partition) in self.partitions.iter_mut().enumerate() {
            if indexes.contains(&index) {
                let fetcher = Fetcher {
                    client: &self.client,
                    options: &self.options,
                    partition,
                    fetch_bytes: fetch_bytes as i32,
                };
                fetches.push(async move { (index, fetcher.fetch().await) });
            }
        }
        join_all(fetches).await
    }

    /// Searches the response for the partition at `index`.
    async fn scan<M: RecordMatcher>(
        &mut self,
        index: usize,
        fetched: FetchedBatches,
        limits: &Limits,
        matcher: &mut M,
    ) -> Result<(), M::Error> {
        let response_bytes = fetched
            .batches
            .iter()
            .map(|batch| batch.header.size_bytes())
            .sum();
        self.response_bytes_max = self.response_bytes_max.max(Some(response_bytes));

        let window_limits = WindowLimits {
            matches_max: self.remaining,
            bytes_max: (limits.buffered_bytes / WINDOWS_PER_BUFFER).max(FETCH_BYTES_MIN),
        };
        self.partitions[index]
            .scan(fetched, &self.options, window_limits, matcher)
            .await
    }

    /// Discards windows until the memory is within its limit. The partition at `exempt_index` keeps
    /// its window, so that the search advances.
    fn limit_memory(&mut self, exempt_index: usize, bytes_max: usize) {
        let mut bytes = self.memory_bytes();
        if bytes <= bytes_max {
            return;
        }

        for index in self.ranked_indexes().into_iter().rev() {
            if index != exempt_index && bytes > bytes_max {
                bytes -= self.partitions[index].memory_bytes();
                self.partitions[index].discard_window();
            }
        }
    }

    /// Stops reading a partition. If its leader does not respond, the leader's other partitions
    /// stop too, so that the search does not wait for each of them.
    fn report_missing(&mut self, failed_index: usize, error: &ClientError) {
        let leader = self.partitions[failed_index].leader;
        let is_unreachable = matches!(error, ClientError::Peer(_) | ClientError::NoBroker(_));

        for (index, partition) in self.partitions.iter_mut().enumerate() {
            let is_affected =
                is_unreachable && partition.leader == leader && partition.may_have_matches();
            if index == failed_index || is_affected {
                partition.discard_window();
                partition.missing = Some(Missing::failed(leader, error));
            }
        }
    }
}
