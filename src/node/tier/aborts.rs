//! Finds the aborted transactions for a read of remote records with `read_committed`.
//!
//! A transaction index lists a transaction in the segment that has its abort *marker*, which can be
//! much later than its records. The search therefore starts at the records, and walks through the
//! indexes of the remote segments and then of the local log, until all transactions of these
//! records have ended.
//!
//! The result is cached for each *extent*, the run of batches that is the unit of download.

use std::ops::Range;
use std::sync::Arc;

use ottla_base::{TopicIdPartition, Uuid};
use ottla_replica::{Partition, ReplicaError};
use ottla_storage::txn_index::AbortedTxn;
use ottla_storage::{AbortedRange, Log, ReadResult};
use ottla_tasks::spawn_blocking;

use crate::Tier;
use crate::cache::Entry;
use crate::error::{Result, TierError};
use crate::read::{ReadStart, value_or_pending};
use crate::segments::{Lineage, Located};

/// An aborted transaction that overlaps an extent.
pub struct ExtentAbort {
    range: AbortedRange,
    marker_offset: i64,
}

/// The cache key for the aborted transactions of an extent.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct ExtentAbortsKey {
    segment_id: Uuid,
    extent_number: usize,
    /// The number of truncations of the log. A truncation can remove markers.
    truncations: u64,
}

/// The cache key for the remote offsets of a partition that have no abort marker.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct WithoutAbortsKey {
    partition: TopicIdPartition,
    local_start_offset: i64,
    truncations: u64,
}

/// The aborted transactions whose markers are in one part of the log.
struct AbortIndex {
    /// The offsets of that part.
    offsets: Range<i64>,
    /// Whether the part is the local log, which no other part follows.
    is_last: bool,
    /// May also have entries whose markers are outside of `offsets`.
    entries: Arc<Vec<AbortedTxn>>,
}

impl AbortIndex {
    /// Returns the transactions whose markers are in this part.
    fn transactions(&self) -> impl Iterator<Item = &AbortedTxn> {
        self.entries
            .iter()
            .filter(|txn| self.offsets.contains(&txn.last_offset))
    }

    /// Returns whether no later part can have the marker of a transaction that starts before
    /// `offset`.
    fn ends_search_below(&self, offset: i64) -> bool {
        // Each entry has the last stable offset at the time of its marker. If that has reached
        // `offset`, all transactions with earlier records had ended. A value beyond the marker
        // itself may be damaged, so it proves nothing.
        let proves_all_ended = |txn: &AbortedTxn| {
            let is_plausible = txn.last_stable_offset <= txn.last_offset + 1;
            is_plausible && txn.last_stable_offset >= offset
        };

        self.is_last || self.transactions().any(proves_all_ended)
    }
}

impl Tier {
    /// Returns the aborted transactions for a read from `fetch_offset`, or the error that makes the
    /// request wait for them. `result` has the offsets of the log.
    pub(crate) fn aborted_for_read(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        start: &ReadStart,
        fetch_offset: i64,
        result: &ReadResult,
    ) -> Result<Vec<AbortedRange>, ReplicaError> {
        // The list is cached for the whole extent, so all its transactions must have ended.
        // Segments are copied only below the last stable offset, so only a follower or a new
        // leader, whose last stable offset lags, waits here.
        let extent_end = start.extent.offsets.end.min(result.log_end_offset);
        if result.last_stable_offset < extent_end {
            return Err(ReplicaError::RemotePending);
        }

        let aborts = value_or_pending(self.extent_aborts(partition, start))?;
        let ranges = aborts
            .iter()
            .filter(|abort| abort.marker_offset >= fetch_offset)
            .map(|abort| abort.range)
            .collect();
        Ok(ranges)
    }

    /// Returns the cached result of [`Self::collect_aborted`] for the extent of `start`.
    fn extent_aborts(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        start: &ReadStart,
    ) -> Entry<Vec<ExtentAbort>> {
        let key = ExtentAbortsKey {
            segment_id: start.layout.segment.id,
            extent_number: start.extent_number,
            truncations: partition.log().truncations(),
        };

        self.downloads.aborted.get(key, partition, || {
            let tier = self.clone();
            let partition = partition.clone();
            let offsets = start.extent.offsets.clone();
            async move { tier.collect_aborted(&partition, offsets).await }
        })
    }

    /// Returns the aborted transactions with records at `offsets`.
    ///
    /// A marker may be in any later segment. The search ends at the log end, or at a marker after
    /// which all transactions at `offsets` had ended.
    async fn collect_aborted(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        offsets: Range<i64>,
    ) -> Result<Vec<ExtentAbort>> {
        let log = partition.log();
        let without_aborts = self.without_aborts(partition).wait().await?;

        let mut aborted = Vec::new();
        let mut offset = offsets.start;
        loop {
            // If all indexes are cached, a search through many segments would never yield the
            // thread otherwise.
            tokio::task::yield_now().await;
            offset = skip_ranges(&without_aborts, offset.max(log.log_start_offset()));

            let index = if offset < log.local_start_offset() {
                Some(self.remote_abort_index(partition, offset).await?)
            } else {
                local_abort_index(&log, offset, offsets.end).await?
            };
            let Some(index) = index else {
                // Local retention has deleted the offset meanwhile, so the next round reads its
                // remote segment.
                continue;
            };

            for txn in index.transactions() {
                if txn.first_offset < offsets.end {
                    let range = AbortedRange {
                        producer_id: txn.producer_id,
                        first_offset: txn.first_offset,
                    };
                    aborted.push(ExtentAbort {
                        range,
                        marker_offset: txn.last_offset,
                    });
                }
            }

            if index.ends_search_below(offsets.end) {
                return Ok(aborted);
            }
            offset = index.offsets.end;
        }
    }

    /// Returns the remote offsets that are known to have no abort marker (KIP-1058), in order.
    fn without_aborts(self: &Arc<Self>, partition: &Arc<Partition>) -> Entry<Vec<Range<i64>>> {
        let id = partition.id();
        let log = partition.log();
        let remote = log.log_start_offset()..log.local_start_offset();

        let key = WithoutAbortsKey {
            partition: id,
            local_start_offset: remote.end,
            truncations: log.truncations(),
        };
        self.downloads.without_aborts.get(key, partition, || {
            let tier = self.clone();
            let partition = partition.clone();
            let find = move || {
                let lineage = Lineage::of(&partition.log());
                tier.metadata
                    .with_segments(id, |segments| segments.without_aborts(remote, &lineage))
            };

            async move { Ok(spawn_blocking(find).await?) }
        })
    }

    /// Returns the aborted transactions whose markers are in the remote segment with `offset`, from
    /// that offset on.
    async fn remote_abort_index(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        offset: i64,
    ) -> Result<AbortIndex> {
        let Located {
            segment,
            end_offset,
        } = self.locate(partition, offset).await?;
        let entries = if segment.may_have_aborts {
            self.transaction_index(partition, &segment).wait().await?
        } else {
            Arc::default()
        };

        Ok(AbortIndex {
            offsets: offset..end_offset,
            is_last: false,
            entries,
        })
    }
}

/// Returns the end of the range that contains `offset`, or `offset` if there is none. The `ranges`
/// must be sorted.
fn skip_ranges(ranges: &[Range<i64>], offset: i64) -> i64 {
    let next = ranges.partition_point(|range| range.end <= offset);
    match ranges.get(next) {
        Some(range) if range.start <= offset => range.end,
        _ => offset,
    }
}

/// Returns the aborted transactions that start before `upper`, and whose markers are in the local
/// log from `offset` on. Returns `None` if local retention has deleted that offset in the meantime.
///
/// Fails if a damaged range or an offset gap may hide the marker of such a transaction.
async fn local_abort_index(log: &Arc<Log>, offset: i64, upper: i64) -> Result<Option<AbortIndex>> {
    if log.precedes_uncompared_gap(offset) {
        return Err(TierError::Metadata(
            "an offset gap of the local log is not compared with the remote segments yet".into(),
        ));
    }

    let is_undecided = log
        .damaged_ranges()
        .iter()
        .any(|range| range.first_undecided_offset < upper && range.next_offset > offset);
    if is_undecided {
        return Err(TierError::local(
            "the outcome of a transaction is unknown until the damaged local records are repaired",
        ));
    }

    let local = log.clone();
    let entries = spawn_blocking(move || local.aborted_entries(offset, upper)).await?;
    if offset < log.local_start_offset() {
        return Ok(None);
    }

    Ok(Some(AbortIndex {
        offsets: offset..i64::MAX,
        is_last: true,
        entries: Arc::new(entries?),
    }))
}
