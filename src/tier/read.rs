//! Reads of consumers, and lookups by timestamp.
//!
//! A read never waits for the store. It starts the downloads that it needs, and the request waits like one at the log end. A reader
//! that continues through an extent starts the download of the following ones, in a window that doubles each time.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use ottla_base::FileSlice;
use ottla_base::limits::DECOMPRESSED_BATCH_BYTES_MAX;
use ottla_replica::remote::RemoteTier;
use ottla_replica::{FetchPosition, Partition, ReplicaError};
use ottla_storage::batch::find_record;
use ottla_storage::batch_iter::{BatchIter, BatchIterError, PositionedBatch};
use ottla_storage::{
    AbortedRange, Blocking, FoundTimestamp, LogPrefix, ReadBound, ReadError, ReadOptions, ReadResult,
    StorageError,
};

use crate::cache::{Entry, Weighted};
use crate::download::{EXTENT_BYTES, Extent, Layout};
use crate::error::{Result, TierError};
use crate::format::indexes::time_entries;
use crate::format::manifest::IndexKind;
use crate::segments::{Lineage, Located, RemoteSegment};
use crate::store::LOG;
use crate::{Tier, blocking};

/// Maximum number of extents that are read ahead for one reader.
const WINDOW_MAX: usize = 16;

/// The first batch of a read.
struct Found {
    layout: Arc<Layout>,
    number: usize,
    extent: Arc<Extent>,
    first: PositionedBatch,
}

impl RemoteTier for Tier {
    fn read(
        self: Arc<Self>,
        partition: &Arc<Partition>,
        options: &ReadOptions<'_>,
    ) -> Result<ReadResult, ReplicaError> {
        let log = partition.log();
        let (empty, lineage) = (log.empty_result(options), Lineage::of(&log));
        let bound = match options.bound {
            ReadBound::LastStable => empty.last_stable_offset,
            ReadBound::HighWatermark | ReadBound::LogEnd => empty.high_watermark,
        };
        let mut offset = options.offset;
        while offset < log.local_start_offset() {
            if offset >= bound || (options.max_bytes == 0 && !options.min_one_batch) {
                return Ok(empty);
            }
            let Some((segment, end)) = self
                .metadata
                .with(partition.id(), |segments| segments.find(offset, &lineage))
            else {
                ready(self.look_up_again(partition, offset))?;
                return Err(ReplicaError::RemotePending);
            };
            match self.first_batch(partition, &segment, offset, options.blocking)? {
                Some(found) if found.first.batch.last_offset() < end => {
                    return self.result(partition, &found, end.min(bound), options, empty);
                }
                // The topic was compacted before it was tiered.
                _ => offset = end,
            }
        }
        match log.read(&ReadOptions { offset, ..*options }) {
            Err(ReadError::Tiered) => Err(ReplicaError::RemotePending),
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
        let prefix = async move { self.prefix_for_follower(&partition, leader, position).await };
        prefix
            .map(|prefix| prefix.map_err(|error| ReplicaError::Remote(error.to_string())))
            .boxed()
    }
}

fn ready<V: Weighted>(entry: Entry<V>) -> Result<Arc<V>, ReplicaError> {
    entry.now()?.ok_or(ReplicaError::RemotePending)
}

impl Extent {
    /// Returns the first batch that ends at or after `offset`.
    fn find(&self, offset: i64, blocking: Blocking) -> Result<Option<PositionedBatch>, ReplicaError> {
        if offset >= self.offsets.end {
            return Ok(None);
        }
        let headers = BatchIter::headers(&self.file, self.position_before(offset), self.size_bytes);
        let mut headers = headers.with_blocking(blocking);
        let mut all = std::iter::from_fn(|| headers.next_header());
        let found = all.find(|found| {
            found
                .as_ref()
                .ok()
                .is_none_or(|found| found.batch.last_offset() >= offset)
        });
        found.transpose().map_err(|error| match error {
            BatchIterError::WouldBlock => StorageError::WouldBlock.into(),
            error => ReplicaError::Remote(format!("failed to read the cache: {error}")),
        })
    }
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
        blocking: Blocking,
    ) -> Result<Option<Found>, ReplicaError> {
        let layout = ready(self.layout(partition, segment))?;
        let extent = |number| ready(self.extent(partition, &layout, number, None));
        let mut start = layout.extent_of(offset);
        // The offset index has no checksum, so it may point past the batch.
        while start > 0 && extent(start)?.offsets.start > offset {
            start -= 1;
        }
        for number in start..layout.extent_count() {
            let extent = extent(number)?;
            if let Some(first) = extent.find(offset, blocking)? {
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
        mut result: ReadResult,
    ) -> Result<ReadResult, ReplicaError> {
        let Found { extent, first, .. } = found;
        let end_position = extent
            .find(end, options.blocking)?
            .map_or(extent.size_bytes, |batch| batch.position);
        let first_bytes = first.batch.size_bytes();
        result.first_batch_too_large = first_bytes > options.max_bytes && !options.min_one_batch;
        if end_position <= first.position || result.first_batch_too_large {
            return Ok(result);
        }
        if options.bound == ReadBound::LastStable && extent.has_transactions {
            // The outcome of all transactions in the extent must be known. That is only delayed on a follower or a new leader.
            if result.last_stable_offset < extent.offsets.end.min(result.log_end_offset) {
                return Err(ReplicaError::RemotePending);
            }
            let aborted = ready(self.aborted(partition, found))?;
            let overlapping = aborted
                .iter()
                .filter(|(_, marker_offset)| *marker_offset >= options.offset);
            result.aborted = Some(overlapping.map(|(range, _)| *range).collect());
        }
        let len = options
            .max_bytes
            .max(first_bytes)
            .min((end_position - first.position) as usize);
        extent.read_ahead_permit.lock().take();
        let is_sequential = extent.window > 0 || 2 * (first.position + len as u64) >= extent.size_bytes;
        if is_sequential && !extent.has_started_read_ahead.swap(true, Ordering::Relaxed) {
            self.read_ahead(partition, found);
        }
        let slice = FileSlice {
            file: extent.file.clone(),
            position: first.position,
            len,
        };
        Ok(ReadResult {
            slice: Some(slice),
            first_offset: first.first_offset(),
            has_more: true,
            ..result
        })
    }

    fn read_ahead(self: &Arc<Self>, partition: &Arc<Partition>, found: &Found) {
        let window = (2 * found.extent.window).clamp(2, WINDOW_MAX);
        let next = found.number + 1;
        self.start_extents(partition, &found.layout, next..next + window, window);
        let mut remaining = (next + window).saturating_sub(found.layout.extent_count());
        let (log, mut offset) = (partition.log(), found.layout.segment.offsets.end);
        let lineage = Lineage::of(&log);
        while remaining > 0
            && offset < log.local_start_offset()
            && let Some((segment, end)) = self
                .metadata
                .with(partition.id(), |segments| segments.find(offset, &lineage))
        {
            let (tier, partition, layout) =
                (self.clone(), partition.clone(), self.layout(partition, &segment));
            self.runtime.spawn(async move {
                if let Ok(layout) = layout.wait().await {
                    let first = layout.extent_of(offset);
                    tier.start_extents(&partition, &layout, first..first + remaining, window);
                }
            });
            remaining = remaining
                .saturating_sub(u64::from(segment.size_bytes).div_ceil(EXTENT_BYTES).max(1) as usize);
            offset = end;
        }
    }

    fn start_extents(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        layout: &Arc<Layout>,
        numbers: Range<usize>,
        window: usize,
    ) {
        for number in numbers.start..numbers.end.min(layout.extent_count()) {
            if !self.downloads.extents.has((layout.segment.id, number))
                && let Some(permit) = self.downloads.read_ahead.try_acquire(layout.weight_of(number))
            {
                self.extent(partition, layout, number, Some((window, permit)));
            }
        }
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

    /// Returns the aborted transactions with records at `offsets`, and the offsets of their markers. A marker may be in any later segment.
    async fn collect_aborted(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        offsets: Range<i64>,
    ) -> Result<Vec<(AbortedRange, i64)>> {
        let log = partition.log();
        let (mut found, mut offset) = (Vec::new(), offsets.start);
        loop {
            offset = offset.max(log.log_start_offset());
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
                    .gaps()
                    .iter()
                    .any(|gap| gap.first_undecided_offset < upper && gap.next_offset > offset)
                {
                    return Err(TierError::local(
                        "the outcome of a transaction is unknown until the damaged local records are repaired",
                    ));
                }
                let entries = blocking(move || Ok(local.aborted_entries(offset, upper)?)).await;
                if offset < log.local_start_offset() {
                    // Local retention has deleted segments in the meantime.
                    continue;
                }
                (offset..i64::MAX, Arc::new(entries?))
            };
            let mut is_complete = markers.end == i64::MAX;
            for txn in entries.iter().filter(|txn| markers.contains(&txn.last_offset)) {
                if txn.first_offset < offsets.end {
                    found.push((
                        AbortedRange {
                            producer_id: txn.producer_id,
                            first_offset: txn.first_offset,
                        },
                        txn.last_offset,
                    ));
                }
                // A last stable offset above the marker may be damaged, so it does not end the search.
                is_complete |= (offsets.end..=txn.last_offset + 1).contains(&txn.last_stable_offset);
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
            let older =
                time_entries(&index, segment.offsets.start).take_while(|(largest, _)| *largest < timestamp);
            floor = older.last().map_or(floor, |(_, offset)| offset.max(floor));
        }
        for number in layout.extent_of(floor)..layout.extent_count() {
            let extent = self.extent(partition, &layout, number, None).wait().await?;
            let (offsets, key) = (offsets.clone(), layout.name.key(LOG));
            let found = self
                .decode(move || search_extent(&extent, offsets, timestamp).map_err(TierError::damaged(&key)));
            if let Some(found) = found.await? {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }
}

/// Blocks.
fn search_extent(
    extent: &Extent,
    offsets: Range<i64>,
    timestamp: i64,
) -> Result<Option<FoundTimestamp>, String> {
    let mut batches = BatchIter::batches(
        &extent.file,
        extent.position_before(offsets.start),
        extent.size_bytes,
    );
    while let Some(next) = batches.next_complete() {
        let (PositionedBatch { batch, .. }, bytes) = next.map_err(|error| error.to_string())?;
        let is_wanted = |offset, time| time >= timestamp && offsets.contains(&offset);
        if batch.max_timestamp() >= timestamp
            && let Some((offset, timestamp)) = find_record(bytes, DECOMPRESSED_BATCH_BYTES_MAX, is_wanted)
                .map_err(|error| error.to_string())?
        {
            return Ok(Some(FoundTimestamp {
                offset,
                timestamp,
                leader_epoch: batch.leader_epoch(),
            }));
        }
    }
    Ok(None)
}
