//! Reads of remote records by consumers, and lookups by timestamp.
//!
//! An *extent* is a run of whole batches of a remote segment, and the unit of download. The
//! *layout* of a segment lists its extents. A *catch-up* applies the new records of the metadata
//! topic to this broker's list of segments. The *lineage* of a log, its leader epochs, selects the
//! segments that belong to it.
//!
//! A read never waits for the store. It queues the downloads that it needs and returns
//! `RemotePending`, and the request waits like one at the log end. A reader that continues through
//! several extents starts the download of the following ones, whose number is the *window*.
//!
//! A read takes three steps: it finds the segment in the metadata, the extent in the layout of the
//! segment, and the first batch in the extent. Its result never spans more than one extent.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt as _, TryFutureExt as _};
use ottla_replica::remote::{RemoteReader, RemoteTier, RemoteWait, WaitKind};
use ottla_replica::{FetchPosition, Partition, ReplicaError};
use ottla_storage::batch_iter::PositionedBatch;
use ottla_storage::txn_index::AbortedTxn;
use ottla_storage::{
    AbortedRange, FoundTimestamp, Log, LogPrefix, ReadBound, ReadError, ReadOptions, ReadResult,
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
use crate::schedule::{Lookup, ReadProgress};
use crate::segments::{Lineage, Located, RemoteSegment};
use crate::store::LOG;

/// Size of a response while the memory for responses is used up, unless its first batch is larger.
const SMALL_RESPONSE_BYTES: usize = 256 << 10;

/// The batch at which a read starts, and the extent that contains it.
struct ReadStart {
    layout: Arc<Layout>,
    /// The number of `extent` in `layout`.
    number: usize,
    extent: Arc<Extent>,
    first: PositionedBatch,
}

impl ReadStart {
    /// Returns how far a read of `len` bytes from this batch on advances in the extent.
    fn progress_after(&self, len: usize, fetch_offset: i64, reader: RemoteReader) -> ReadProgress {
        let extent_bytes = self.extent.batches.len();
        let read_end = self.first.position as usize + len;

        if read_end == extent_bytes && uses_all(reader, fetch_offset..self.extent.offsets.end) {
            ReadProgress::End
        } else if 2 * read_end >= extent_bytes {
            ReadProgress::SecondHalf
        } else {
            ReadProgress::FirstHalf
        }
    }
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
        let is_proof = |txn: &AbortedTxn| {
            let is_plausible = txn.last_stable_offset <= txn.last_offset + 1;
            is_plausible && txn.last_stable_offset >= offset
        };

        self.is_last || self.transactions().any(is_proof)
    }
}

/// Records that count towards the memory for responses until they are sent.
struct CountedRecords {
    records: Bytes,
    _memory: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for CountedRecords {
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
        let empty = log.empty_result(options);
        let lineage = Lineage::of(&log);
        let bound = match options.bound {
            ReadBound::LastStable => empty.last_stable_offset,
            ReadBound::HighWatermark | ReadBound::LogEnd => empty.high_watermark,
        };
        let wants_no_records = options.max_bytes == 0 && !options.min_one_batch;

        // Only after the first catch-up does a missing segment mean a loss. The flag is read before
        // the segments. In the other order, that catch-up could finish between a failed lookup and
        // the flag, and a segment that exists would be reported as lost.
        let is_loaded = self.metadata.is_loaded(partition.id());

        let mut offset = options.offset;
        while offset < log.local_start_offset() {
            if offset >= bound || wants_no_records {
                return Ok(empty);
            }

            let Some((segment, end)) = self.find_segment(partition, offset, &lineage) else {
                // A read up to the log end comes from a replica that repairs its log. It must learn
                // that the records are lost, or it would wait for this replica forever.
                if options.bound == ReadBound::LogEnd && is_loaded {
                    return Err(self.missing_from(partition, offset, &lineage).into());
                }

                // The view of the metadata may be outdated, so the request waits for a catch-up.
                ready(self.look_up_again(partition, offset))?;
                return Err(ReplicaError::RemotePending);
            };

            // From `end` on, the segment has only records that an unclean election has discarded.
            if let Some(start) = self.seek(partition, &segment, offset)?
                && start.first.batch.last_offset() < end
            {
                return self.read_extent(partition, &start, end.min(bound), options, reader, empty);
            }

            // The segment has no further record, because the topic was compacted before it was
            // tiered.
            offset = end;
        }

        // The offset has reached the local log. The request reads again later if local retention
        // has just deleted it, or if it is in an offset gap that remote storage may fill.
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
        let prefix = async move { self.prefix_for_follower(&partition, leader, position).await };

        wait.during(prefix)
            .map_err(|error| ReplicaError::Remote(error.to_string()))
            .boxed()
    }

    fn waits(&self) -> Vec<RemoteWait> {
        self.waits.reported()
    }
}

/// Returns the size limit of a read: that of the request, or the room that other partitions have
/// left in the response. With `min_one_batch`, it is raised to the size of the first batch. Without
/// it, the result is `None` if that batch does not fit.
fn read_bytes_max(
    options: &ReadOptions<'_>,
    reader: RemoteReader,
    first_bytes: usize,
    response_bytes_max: usize,
) -> Option<usize> {
    let response_room_bytes = response_bytes_max.saturating_sub(reader.response_bytes);
    let bytes_max = options.max_bytes.min(response_room_bytes);
    if first_bytes > bytes_max && !options.min_one_batch {
        return None;
    }

    Some(bytes_max.max(first_bytes))
}

/// Returns whether the request uses all records at `offsets`, so that it does not read them again.
/// A share fetch may acquire only some of them.
fn uses_all(reader: RemoteReader, offsets: Range<i64>) -> bool {
    reader
        .records_max
        .is_none_or(|records| offsets.end - offsets.start <= records)
}

/// Returns a cached value, or the error that makes the request wait for its download.
fn ready<V: Weighted>(entry: Entry<V>) -> Result<Arc<V>, ReplicaError> {
    entry.now()?.ok_or(ReplicaError::RemotePending)
}

impl Tier {
    /// Returns the segment with `offset`, if the replayed metadata has one.
    fn find_segment(
        &self,
        partition: &Partition,
        offset: i64,
        lineage: &Lineage,
    ) -> Option<Located> {
        self.metadata
            .with_segments(partition.id(), |segments| segments.find(offset, lineage))
    }

    /// Returns the segment with `offset`. Reads the metadata topic if there is none.
    async fn locate(&self, partition: &Partition, offset: i64) -> Result<Located> {
        let find = || self.find_segment(partition, offset, &Lineage::of(&partition.log()));
        if let Some(located) = find() {
            return Ok(located);
        }

        // Even a failed catch-up may have applied the record of the segment.
        let caught_up = self.metadata.catch_up_for(partition.id()).await;
        if let Some(located) = find() {
            return Ok(located);
        }

        caught_up?;
        Err(TierError::NoSegment(offset))
    }

    /// Returns the error for the offsets from `first_offset` on that are in neither tier. It names
    /// the next offset that this replica has.
    fn missing_from(
        &self,
        partition: &Partition,
        first_offset: i64,
        lineage: &Lineage,
    ) -> ReadError {
        let local_start = partition.log().local_start_offset();
        let later = self.metadata.with_segments(partition.id(), |segments| {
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

    /// Runs [`Self::locate`] in the background, and wakes the waiting requests when it ends.
    fn look_up_again(self: &Arc<Self>, partition: &Arc<Partition>, offset: i64) -> Entry<()> {
        let key = (partition.id(), offset);
        self.downloads.lookups.get(key, partition, || {
            let tier = self.clone();
            let partition = partition.clone();
            async move { tier.locate(&partition, offset).await.map(drop) }
        })
    }

    /// Moves a reader to the first batch of a segment that ends at or after `offset`, and releases
    /// the extents that it has passed. Returns `None` if there is no such batch.
    fn seek(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        segment: &Arc<RemoteSegment>,
        offset: i64,
    ) -> Result<Option<ReadStart>, ReplicaError> {
        let layout = ready(self.layout(partition, segment))?;
        let indexed = layout.extent_of(offset);
        if let Some(previous) = indexed.checked_sub(1) {
            self.downloads.release(layout.extent_key(previous));
        }

        let start = self.rewind(partition, &layout, indexed, offset)?;
        for number in start..layout.extent_count() {
            if layout.ends_before(number, offset) {
                self.downloads.release(layout.extent_key(number));
                continue;
            }

            let extent = self.require_extent(partition, &layout, number)?;
            let first = extent.batches_from(offset).next();
            if let Some(first) = first {
                return Ok(Some(ReadStart {
                    layout,
                    number,
                    extent,
                    first,
                }));
            }
        }

        Ok(None)
    }

    /// Steps back from the extent `indexed` to one that does not start after `offset`, and returns
    /// its number. The offset index has no checksum, so it may point past the batch.
    fn rewind(
        &self,
        partition: &Arc<Partition>,
        layout: &Arc<Layout>,
        indexed: usize,
        offset: i64,
    ) -> Result<usize, ReplicaError> {
        for number in (1..=indexed).rev() {
            if layout.ends_before(number, offset) {
                return Ok(number);
            }

            let extent = self.require_extent(partition, layout, number)?;
            if extent.offsets.start <= offset {
                return Ok(number);
            }
        }

        Ok(0)
    }

    /// Returns an extent, or queues its download and returns the error that makes the request wait.
    fn require_extent(
        &self,
        partition: &Arc<Partition>,
        layout: &Arc<Layout>,
        number: usize,
    ) -> Result<Arc<Extent>, ReplicaError> {
        match self.request_extent(partition, layout, number) {
            Lookup::Ready(extent) => Ok(extent),
            Lookup::Pending(None) => Err(ReplicaError::RemotePending),
            Lookup::Pending(Some(error)) | Lookup::Failed(error) => Err(error.into()),
        }
    }

    /// Adds the batches of an extent from `start` on, below the offset `end`, to the empty
    /// `result`.
    fn read_extent(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        start: &ReadStart,
        end: i64,
        options: &ReadOptions<'_>,
        reader: RemoteReader,
        mut result: ReadResult,
    ) -> Result<ReadResult, ReplicaError> {
        let ReadStart { extent, first, .. } = start;
        let position = first.position as usize;
        let end_position = match extent.batches_from(end).next() {
            Some(batch) => batch.position as usize,
            None => extent.batches.len(),
        };

        let first_bytes = first.batch.size_bytes();
        result.first_batch_too_large = first_bytes > options.max_bytes && !options.min_one_batch;
        let response_bytes_max = self.downloads.response_bytes_max;
        let Some(bytes_max) = read_bytes_max(options, reader, first_bytes, response_bytes_max)
        else {
            return Ok(result);
        };

        // The first batch is not completely below `end`, such as the last stable offset.
        if position >= end_position {
            return Ok(result);
        }

        if options.bound == ReadBound::LastStable && extent.has_transactions {
            // The aborted transactions are cached for the whole extent, so all its transactions
            // must have ended. Segments are copied only below the last stable offset, so only a
            // follower or a new leader, whose last stable offset lags, waits here.
            if result.last_stable_offset < extent.offsets.end.min(result.log_end_offset) {
                return Err(ReplicaError::RemotePending);
            }

            let aborted = ready(self.aborted(partition, start))?;
            let overlapping = aborted
                .iter()
                .filter(|(_, marker_offset)| *marker_offset >= options.offset);
            result.aborted = Some(overlapping.map(|(range, _)| *range).collect());
        }

        // The log continues after this extent, so the request need not wait for new records.
        result.has_more = true;
        let len = bytes_max.min(end_position - position);
        let Some(records) = self.take_records(start, len, options.min_one_batch) else {
            return Ok(result);
        };

        let progress = start.progress_after(records.len(), options.offset, reader);
        let key = start.layout.extent_key(start.number);
        let window = self.downloads.schedule.lock().record_read(key, progress);
        if let Some(window) = window {
            self.read_ahead(partition, start, options.offset, window);
        }

        Ok(ReadResult {
            downloaded: Some(records),
            first_offset: first.first_offset(),
            ..result
        })
    }

    /// Returns `len` bytes from `start` on. While the memory for responses is used up, returns
    /// fewer with `min_one_batch`, and none without it.
    fn take_records(&self, start: &ReadStart, len: usize, min_one_batch: bool) -> Option<Bytes> {
        let ReadStart { extent, first, .. } = start;
        let position = first.position as usize;

        match self.downloads.response_memory.try_acquire(len as u64) {
            Some(memory) => Some(Bytes::from_owner(CountedRecords {
                records: extent.part(position, len),
                _memory: memory,
            })),
            // Clients that do not read their responses must not stop the others, so each response
            // has some records.
            None if min_one_batch => {
                let bytes_max = SMALL_RESPONSE_BYTES.max(first.batch.size_bytes());
                Some(extent.part(position, len.min(bytes_max)))
            }
            None => None,
        }
    }

    /// Starts the downloads of about `window` extents after that of `start`, also in later
    /// segments.
    fn read_ahead(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        start: &ReadStart,
        fetch_offset: i64,
        window: usize,
    ) {
        let ReadStart { layout, extent, .. } = start;

        // After a gap in the offsets, the previous extent ends at the fetch offset.
        let offsets = fetch_offset.min(extent.offsets.start)..extent.offsets.end;
        let window_max = self
            .downloads
            .sequences
            .lock()
            .extend(partition.id(), &offsets);

        // `window_max` grows with the extents that this reader has read in a row, so that a short
        // read wastes no downloads.
        let window = window.min(window_max);

        let next = start.number + 1;
        let has_room = self.read_extents_ahead(partition, layout, next..next + window, window);
        if !has_room {
            return;
        }

        // The rest of the window is in the following segments.
        let mut remaining = (next + window).saturating_sub(layout.extent_count());
        let mut offset = layout.segment.offsets.end;
        let log = partition.log();
        let lineage = Lineage::of(&log);
        while remaining > 0
            && offset < log.local_start_offset()
            && let Some((segment, end)) = self.find_segment(partition, offset, &lineage)
        {
            self.read_segment_ahead(partition, &segment, offset, remaining, window);

            // The layout of that segment may not be loaded yet, so its extents are estimated.
            let extent_count = u64::from(segment.size_bytes).div_ceil(layout.extent_bytes());
            remaining = remaining.saturating_sub(extent_count.max(1) as usize);
            offset = end;
        }
    }

    /// Loads the layout of a segment in the background, and then starts the downloads of `count`
    /// extents from `offset` on.
    fn read_segment_ahead(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        segment: &Arc<RemoteSegment>,
        offset: i64,
        count: usize,
        window: usize,
    ) {
        let layout = self.layout(partition, segment);
        let tier = self.clone();
        let partition = partition.clone();

        self.runtime.spawn(async move {
            if let Ok(layout) = layout.wait().await {
                let first = layout.extent_of(offset);
                tier.read_extents_ahead(&partition, &layout, first..first + count, window);
            }
        });
    }

    /// Returns the remote offsets that are known to have no abort marker (KIP-1058), in order.
    fn without_aborts(self: &Arc<Self>, partition: &Arc<Partition>) -> Entry<Vec<Range<i64>>> {
        let id = partition.id();
        let log = partition.log();
        let remote = log.log_start_offset()..log.local_start_offset();

        let key = (id, remote.end, log.truncations());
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

    /// Returns the cached result of [`Self::collect_aborted`] for the extent of `start`.
    fn aborted(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        start: &ReadStart,
    ) -> Entry<Vec<(AbortedRange, i64)>> {
        let key = (
            start.layout.segment.id,
            start.number,
            partition.log().truncations(),
        );

        self.downloads.aborted.get(key, partition, || {
            let tier = self.clone();
            let partition = partition.clone();
            let offsets = start.extent.offsets.clone();
            async move { tier.collect_aborted(&partition, offsets).await }
        })
    }

    /// Returns the aborted transactions with records at `offsets`, and the offsets of their
    /// markers.
    ///
    /// A marker may be in any later segment. The search ends at the log end, or at a marker after
    /// which all transactions at `offsets` had ended.
    async fn collect_aborted(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        offsets: Range<i64>,
    ) -> Result<Vec<(AbortedRange, i64)>> {
        let log = partition.log();
        let without_aborts = self.without_aborts(partition).wait().await?;

        let mut aborted = Vec::new();
        let mut offset = offsets.start;
        loop {
            // With cached indexes, nothing below suspends, however many segments the search covers.
            tokio::task::yield_now().await;
            offset = skip_ranges(&without_aborts, offset.max(log.log_start_offset()));

            let index = if offset < log.local_start_offset() {
                self.remote_abort_index(partition, offset).await?
            } else if let Some(index) = local_abort_index(&log, offset, offsets.end).await? {
                index
            } else {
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
                    aborted.push((range, txn.last_offset));
                }
            }

            if index.ends_search_below(offsets.end) {
                return Ok(aborted);
            }
            offset = index.offsets.end;
        }
    }

    /// Returns the aborted transactions whose markers are in the remote segment with `offset`, from
    /// that offset on.
    async fn remote_abort_index(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        offset: i64,
    ) -> Result<AbortIndex> {
        let (segment, end) = self.locate(partition, offset).await?;
        let entries = if segment.may_have_aborts {
            self.transaction_index(partition, &segment).wait().await?
        } else {
            Arc::default()
        };

        Ok(AbortIndex {
            offsets: offset..end,
            is_last: false,
            entries,
        })
    }

    /// Returns the first remote record at `offsets` whose timestamp is at least `timestamp`.
    async fn search(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        offsets: Range<i64>,
        timestamp: i64,
    ) -> Result<Option<FoundTimestamp>> {
        let mut offset = offsets.start;
        while offset < offsets.end {
            tokio::task::coop::consume_budget().await;

            // A missing segment is no error if its records were deleted during the search.
            let located = self.locate(partition, offset).await;
            let log_start = partition.log().log_start_offset();
            if offset < log_start {
                offset = log_start;
                continue;
            }
            let (segment, end) = located?;

            if segment.max_timestamp_ms >= timestamp {
                let found = self
                    .search_segment(partition, &segment, offset..end, timestamp)
                    .await?;
                if found.is_some() {
                    return Ok(found);
                }
            }
            offset = end;
        }

        Ok(None)
    }

    /// Like [`Self::search`], within one segment.
    async fn search_segment(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        segment: &Arc<RemoteSegment>,
        offsets: Range<i64>,
        timestamp: i64,
    ) -> Result<Option<FoundTimestamp>> {
        let layout = self.layout(partition, segment).wait().await?;

        // The time index shows which extents have only older records.
        let mut floor = offsets.start;
        if layout.extent_count() > 1 {
            let index = self.index(&layout, IndexKind::Timestamp).await?;
            let last_older = time_entries(&index, segment.offsets.start)
                .take_while(|(max_timestamp, _)| *max_timestamp < timestamp)
                .last();
            if let Some((_, offset)) = last_older {
                floor = floor.max(offset);
            }
        }

        for number in layout.extent_of(floor)..layout.extent_count() {
            let extent = self.wait_for_extent(partition, &layout, number).await?;

            // The search holds its own reference to the extent, so the schedule may soon evict it.
            let extent_key = layout.extent_key(number);
            self.downloads
                .schedule
                .lock()
                .record_read(extent_key, ReadProgress::Searched);

            let offsets = offsets.clone();
            let key = layout.name.key(LOG);
            let search = move || {
                extent
                    .search(offsets, timestamp)
                    .map_err(TierError::damaged(&key))
            };
            if let Some(found) = self.decode(search).await? {
                return Ok(Some(found));
            }
        }

        Ok(None)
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
/// Fails if a damaged range may hide the abort marker of such a transaction.
async fn local_abort_index(log: &Arc<Log>, offset: i64, upper: i64) -> Result<Option<AbortIndex>> {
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
