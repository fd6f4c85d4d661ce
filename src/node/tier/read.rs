//! Reads of consumers, and lookups by timestamp.
//!
//! A read never waits for the store. It queues the downloads that it needs, and the request waits
//! like one at the log end. A reader that continues through several extents starts the download of
//! the following ones.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use ottla_replica::remote::{RemoteReader, RemoteTier, RemoteWait, WaitKind};
use ottla_replica::{FetchPosition, Partition, ReplicaError};
use ottla_storage::batch_iter::PositionedBatch;
use ottla_storage::{
    AbortedRange, FoundTimestamp, LogPrefix, ReadBound, ReadError, ReadOptions, ReadResult,
};
use ottla_tasks::spawn_blocking;
use tokio::sync::OwnedSemaphorePermit;

use crate::Tier;
use crate::cache::{Entry, Weighted};
use crate::error::{Result, TierError};
use crate::extent::Extent;
use crate::format::indexes::time_entries;
use crate::format::manifest::IndexKind;
use crate::layout::Layout;
use crate::schedule::Lookup;
use crate::segments::{Lineage, Located, RemoteSegment};
use crate::store::LOG;

/// Limits for the number of extents that are read ahead for one reader.
const WINDOW_MIN: usize = 2;
const WINDOW_MAX: usize = 64;
/// Size of a response while the memory for responses is used up, unless its first batch is larger.
const SMALL_RESPONSE_BYTES: usize = 256 << 10;

/// The first batch of a read.
struct Found {
    layout: Arc<Layout>,
    number: usize,
    extent: Arc<Extent>,
    first: PositionedBatch,
}

/// Records that count towards the memory for responses until they are sent.
struct Counted {
    records: Bytes,
    _memory: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.records
    }
}

impl RemoteTier for Tier {
    fn read(
        self: Arc<Self>,
        partition: &Arc<Partition>,
        options: &ReadOptions<'_>,
        reader: RemoteReader,
    ) -> Result<ReadResult, ReplicaError> {
        let log = partition.log();
        let (empty, lineage) = (log.empty_result(options), Lineage::of(&log));
        let bound = match options.bound {
            ReadBound::LastStable => empty.last_stable_offset,
            ReadBound::HighWatermark | ReadBound::LogEnd => empty.high_watermark,
        };
        let (mut offset, is_loaded) = (options.offset, self.metadata.is_loaded(partition.id()));
        while offset < log.local_start_offset() {
            if offset >= bound || (options.max_bytes == 0 && !options.min_one_batch) {
                return Ok(empty);
            }
            let Some((segment, end)) = self
                .metadata
                .with(partition.id(), |segments| segments.find(offset, &lineage))
            else {
                // A repair needs a definite response. It would otherwise wait for this replica
                // forever.
                if options.bound == ReadBound::LogEnd && is_loaded {
                    return Err(self.missing_from(partition, offset, &lineage).into());
                }
                ready(self.look_up_again(partition, offset))?;
                return Err(ReplicaError::RemotePending);
            };
            match self.first_batch(partition, &segment, offset)? {
                Some(found) if found.first.batch.last_offset() < end => {
                    return self.result(partition, &found, end.min(bound), options, reader, empty);
                }
                // The topic was compacted before it was tiered.
                _ => offset = end,
            }
        }
        match log.read(&ReadOptions { offset, ..*options }) {
            Err(ReadError::Tiered | ReadError::RemoteUnknown) => Err(ReplicaError::RemotePending),
            read => Ok(read?),
        }
    }

    fn offset_for_timestamp(
        self: Arc<Self>,
        partition: Arc<Partition>,
        offsets: Range<i64>,
        timestamp: i64,
    ) -> BoxFuture<'static, Result<Option<FoundTimestamp>, ReplicaError>> {
        async move { Ok(self.search(&partition, offsets, timestamp).await?) }.boxed()
    }

    fn follower_start(
        self: Arc<Self>,
        partition: Arc<Partition>,
        leader: i32,
        position: FetchPosition,
    ) -> BoxFuture<'static, Result<LogPrefix, ReplicaError>> {
        let wait = self.waits.begin(&partition, WaitKind::Follower);
        let prefix = wait
            .during(async move { self.prefix_for_follower(&partition, leader, position).await });
        prefix
            .map(|prefix| prefix.map_err(|error| ReplicaError::Remote(error.to_string())))
            .boxed()
    }

    fn waits(&self) -> Vec<RemoteWait> {
        self.waits.reported()
    }
}

/// Returns the size limit of a read, or `None` if its first batch does not fit.
fn read_bytes_max(
    options: &ReadOptions<'_>,
    reader: RemoteReader,
    first_bytes: usize,
    response_bytes_max: usize,
) -> Option<usize> {
    let bytes = options
        .max_bytes
        .min(response_bytes_max.saturating_sub(reader.response_bytes));
    (options.min_one_batch || first_bytes <= bytes).then_some(bytes.max(first_bytes))
}

fn uses_all(reader: RemoteReader, offsets: Range<i64>) -> bool {
    reader
        .records_max
        .is_none_or(|records| offsets.end - offsets.start <= records)
}

fn ready<V: Weighted>(entry: Entry<V>) -> Result<Arc<V>, ReplicaError> {
    entry.now()?.ok_or(ReplicaError::RemotePending)
}

impl Tier {
    /// Returns the segment with `offset`. Reads the metadata topic if there is none.
    async fn locate(&self, partition: &Partition, offset: i64) -> Result<Located> {
        let find = || {
            let lineage = Lineage::of(&partition.log());
            self.metadata
                .with(partition.id(), |segments| segments.find(offset, &lineage))
        };
        if let Some(found) = find() {
            return Ok(found);
        }
        let is_current = self
            .metadata
            .catch_up(self.metadata.index_of(partition.id()))
            .await;
        find().ok_or_else(|| is_current.err().unwrap_or(TierError::NoSegment(offset)))
    }

    /// Returns the error for offsets that are in neither tier.
    fn missing_from(
        &self,
        partition: &Partition,
        first_offset: i64,
        lineage: &Lineage,
    ) -> ReadError {
        let local_start = partition.log().local_start_offset();
        let later = self.metadata.with(partition.id(), |segments| {
            segments.of_log(first_offset..local_start, lineage)
        });
        let next_offset = later
            .first()
            .map_or(local_start, |(segment, _)| segment.offsets.start);
        ReadError::Corrupt {
            first_offset,
            next_offset,
        }
    }

    fn look_up_again(self: &Arc<Self>, partition: &Arc<Partition>, offset: i64) -> Entry<()> {
        self.downloads
            .lookups
            .get((partition.id(), offset), partition, || {
                let (tier, partition) = (self.clone(), partition.clone());
                async move { tier.locate(&partition, offset).await.map(drop) }
            })
    }

    fn first_batch(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        segment: &Arc<RemoteSegment>,
        offset: i64,
    ) -> Result<Option<Found>, ReplicaError> {
        let layout = ready(self.layout(partition, segment))?;
        let extent = |number| match self.extent(partition, &layout, number) {
            Lookup::Ready(extent) => Ok(extent),
            Lookup::Pending(None) => Err(ReplicaError::RemotePending),
            Lookup::Pending(Some(error)) | Lookup::Failed(error) => Err(ReplicaError::from(error)),
        };
        let mut start = layout.extent_of(offset);
        if let Some(previous) = start.checked_sub(1) {
            self.downloads.release((segment.id, previous));
        }
        // The offset index has no checksum, so it may point past the batch.
        while start > 0
            && !layout.ends_before(start, offset)
            && extent(start)?.offsets.start > offset
        {
            start -= 1;
        }
        for number in start..layout.extent_count() {
            if layout.ends_before(number, offset) {
                self.downloads.release((segment.id, number));
                continue;
            }
            let extent = extent(number)?;
            let first = extent.batches_from(offset).next();
            if let Some(first) = first {
                let layout = layout.clone();
                return Ok(Some(Found {
                    layout,
                    number,
                    extent,
                    first,
                }));
            }
        }
        Ok(None)
    }

    /// Returns the batches of an extent from the first one on, below the offset `end`.
    fn result(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        found: &Found,
        end: i64,
        options: &ReadOptions<'_>,
        reader: RemoteReader,
        mut result: ReadResult,
    ) -> Result<ReadResult, ReplicaError> {
        let Found { extent, first, .. } = found;
        let (position, size_bytes) = (first.position as usize, extent.batches.len());
        let end_position = extent
            .batches_from(end)
            .next()
            .map_or(size_bytes, |batch| batch.position as usize);
        let first_bytes = first.batch.size_bytes();
        result.first_batch_too_large = first_bytes > options.max_bytes && !options.min_one_batch;
        let bytes_max = read_bytes_max(
            options,
            reader,
            first_bytes,
            self.downloads.response_bytes_max,
        );
        let Some(bytes_max) = bytes_max.filter(|_| position < end_position) else {
            return Ok(result);
        };
        if options.bound == ReadBound::LastStable && extent.has_transactions {
            // The outcome of all transactions in the extent must be known. That is only delayed on
            // a follower or a new leader.
            if result.last_stable_offset < extent.offsets.end.min(result.log_end_offset) {
                return Err(ReplicaError::RemotePending);
            }
            let aborted = ready(self.aborted(partition, found))?;
            let overlapping = aborted
                .iter()
                .filter(|(_, marker_offset)| *marker_offset >= options.offset);
            result.aborted = Some(overlapping.map(|(range, _)| *range).collect());
        }
        result.has_more = true;
        let len = bytes_max.min(end_position - position);
        // Clients that do not read their responses must not stop the others, so each response has
        // some records.
        let records = match self.downloads.response_memory.try_acquire(len as u64) {
            Some(_memory) => Bytes::from_owner(Counted {
                records: extent.part(position, len),
                _memory,
            }),
            None if options.min_one_batch => {
                extent.part(position, len.min(SMALL_RESPONSE_BYTES.max(first_bytes)))
            }
            None => return Ok(result),
        };
        let (key, read_end) = (
            (found.layout.segment.id, found.number),
            position + records.len(),
        );
        let window = (self.downloads.schedule.lock()).record_read(
            key,
            2 * read_end >= size_bytes,
            read_end == size_bytes && uses_all(reader, options.offset..extent.offsets.end),
        );
        if let Some(window) = window {
            self.read_ahead(partition, found, options.offset, window);
        }
        Ok(ReadResult {
            downloaded: Some(records),
            first_offset: first.first_offset(),
            ..result
        })
    }

    fn read_ahead(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        found: &Found,
        fetch_offset: i64,
        window: usize,
    ) {
        // After a gap in the offsets, the previous extent ends at the fetch offset.
        let offsets = fetch_offset.min(found.extent.offsets.start)..found.extent.offsets.end;
        let window_max = (self.downloads.sequences.lock()).extend(partition.id(), &offsets);
        let (next, window) = (
            found.number + 1,
            window.clamp(WINDOW_MIN, WINDOW_MAX).min(window_max),
        );
        if !self.read_extents_ahead(partition, &found.layout, next..next + window, window) {
            return;
        }
        let mut remaining = (next + window).saturating_sub(found.layout.extent_count());
        let (log, mut offset) = (partition.log(), found.layout.segment.offsets.end);
        let lineage = Lineage::of(&log);
        while remaining > 0
            && offset < log.local_start_offset()
            && let Some((segment, end)) = self
                .metadata
                .with(partition.id(), |segments| segments.find(offset, &lineage))
        {
            let (tier, partition, layout) = (
                self.clone(),
                partition.clone(),
                self.layout(partition, &segment),
            );
            self.runtime.spawn(async move {
                if let Ok(layout) = layout.wait().await {
                    let first = layout.extent_of(offset);
                    tier.read_extents_ahead(&partition, &layout, first..first + remaining, window);
                }
            });
            let extents = u64::from(segment.size_bytes).div_ceil(found.layout.extent_bytes());
            remaining = remaining.saturating_sub(extents.max(1) as usize);
            offset = end;
        }
    }

    /// Returns the remote offsets that are known to have no abort marker (KIP-1058), in order.
    fn without_aborts(self: &Arc<Self>, partition: &Arc<Partition>) -> Entry<Vec<Range<i64>>> {
        let (id, log) = (partition.id(), partition.log());
        let remote = log.log_start_offset()..log.local_start_offset();
        self.downloads
            .without_aborts
            .get((id, remote.end, log.truncations()), partition, || {
                let (tier, partition) = (self.clone(), partition.clone());
                let find = move || {
                    let lineage = Lineage::of(&partition.log());
                    Ok(tier
                        .metadata
                        .with(id, |segments| segments.without_aborts(remote, &lineage)))
                };
                async move { spawn_blocking(find).await? }
            })
    }

    fn aborted(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        found: &Found,
    ) -> Entry<Vec<(AbortedRange, i64)>> {
        let (segment, offsets) = (&found.layout.segment, &found.extent.offsets);
        let key = (segment.id, found.number, partition.log().truncations());
        self.downloads.aborted.get(key, partition, || {
            let (tier, partition, offsets) = (self.clone(), partition.clone(), offsets.clone());
            async move { tier.collect_aborted(&partition, offsets).await }
        })
    }

    /// Returns the aborted transactions with records at `offsets`, and the offsets of their
    /// markers. A marker may be in any later segment.
    async fn collect_aborted(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        offsets: Range<i64>,
    ) -> Result<Vec<(AbortedRange, i64)>> {
        let log = partition.log();
        let without_aborts = self.without_aborts(partition).wait().await?;
        let (mut found, mut offset) = (Vec::new(), offsets.start);
        loop {
            tokio::task::yield_now().await;
            offset = offset.max(log.log_start_offset());
            let next =
                without_aborts.get(without_aborts.partition_point(|range| range.end <= offset));
            offset = next
                .filter(|range| range.start <= offset)
                .map_or(offset, |range| range.end);
            let (markers, entries) = if offset < log.local_start_offset() {
                let (segment, end) = self.locate(partition, offset).await?;
                let mut entries = Arc::default();
                if segment.may_have_aborts {
                    entries = self.transaction_index(partition, &segment).wait().await?;
                }
                (offset..end, entries)
            } else {
                let (local, upper) = (log.clone(), offsets.end);
                if log
                    .damaged_ranges()
                    .iter()
                    .any(|range| range.first_undecided_offset < upper && range.next_offset > offset)
                {
                    return Err(TierError::local(
                        "the outcome of a transaction is unknown until the damaged local records \
                         are repaired",
                    ));
                }
                let entries = spawn_blocking(move || local.aborted_entries(offset, upper)).await?;
                if offset < log.local_start_offset() {
                    // Local retention has deleted segments in the meantime.
                    continue;
                }
                (offset..i64::MAX, Arc::new(entries?))
            };
            let mut is_complete = markers.end == i64::MAX;
            for txn in entries
                .iter()
                .filter(|txn| markers.contains(&txn.last_offset))
            {
                if txn.first_offset < offsets.end {
                    found.push((
                        AbortedRange {
                            producer_id: txn.producer_id,
                            first_offset: txn.first_offset,
                        },
                        txn.last_offset,
                    ));
                }
                // A last stable offset above the marker may be damaged, so it does not end the
                // search.
                is_complete |=
                    (offsets.end..=txn.last_offset + 1).contains(&txn.last_stable_offset);
            }
            if is_complete {
                return Ok(found);
            }
            offset = markers.end;
        }
    }

    async fn search(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        offsets: Range<i64>,
        timestamp: i64,
    ) -> Result<Option<FoundTimestamp>> {
        let mut offset = offsets.start;
        while offset < offsets.end {
            tokio::task::coop::consume_budget().await;
            let located = self.locate(partition, offset).await;
            let log_start = partition.log().log_start_offset();
            if offset < log_start {
                offset = log_start;
                continue;
            }
            let (segment, end) = located?;
            if segment.max_timestamp_ms >= timestamp
                && let Some(found) = self
                    .search_segment(partition, &segment, offset..end, timestamp)
                    .await?
            {
                return Ok(Some(found));
            }
            offset = end;
        }
        Ok(None)
    }

    async fn search_segment(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        segment: &Arc<RemoteSegment>,
        offsets: Range<i64>,
        timestamp: i64,
    ) -> Result<Option<FoundTimestamp>> {
        let layout = self.layout(partition, segment).wait().await?;
        let mut floor = offsets.start;
        if layout.extent_count() > 1 {
            let index = self.index(&layout, IndexKind::Timestamp).await?;
            let older = time_entries(&index, segment.offsets.start)
                .take_while(|(largest, _)| *largest < timestamp);
            floor = older.last().map_or(floor, |(_, offset)| offset.max(floor));
        }
        for number in layout.extent_of(floor)..layout.extent_count() {
            let extent = self.wait_for_extent(partition, &layout, number).await?;
            let (offsets, key) = (offsets.clone(), layout.name.key(LOG));
            // The search has its own reference, so the extent stays in memory only until another
            // download needs the space.
            self.downloads
                .schedule
                .lock()
                .record_read((segment.id, number), false, true);
            let found = self.decode(move || {
                extent
                    .search(offsets, timestamp)
                    .map_err(TierError::damaged(&key))
            });
            if let Some(found) = found.await? {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_gets_only_its_share_of_the_memory() {
        for (response_bytes, first_bytes, expected) in [
            (0, 10, Some(60)),
            (0, 200, Some(200)),
            (60, 10, Some(40)),
            (95, 10, None),
            (200, 10, None),
        ] {
            let options = ReadOptions {
                min_one_batch: response_bytes == 0,
                ..ReadOptions::new(0, 60, ReadBound::HighWatermark)
            };
            let reader = RemoteReader {
                response_bytes,
                records_max: None,
            };
            assert_eq!(read_bytes_max(&options, reader, first_bytes, 100), expected);
        }
    }

    #[test]
    fn a_share_fetch_finishes_an_extent_only_with_its_last_records() {
        let reader = RemoteReader {
            records_max: Some(500),
            ..RemoteReader::default()
        };
        assert!(!uses_all(reader, 9_499..10_000));
        assert!(uses_all(reader, 9_500..10_000));
        assert!(uses_all(RemoteReader::default(), 0..10_000));
    }
}
