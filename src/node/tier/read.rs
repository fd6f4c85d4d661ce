//! Reads of remote records for fetch requests. This is the entry point of the read path.
//!
//! An *extent* is a run of whole batches of a remote segment, and the unit of download. The
//! *layout* of a segment lists its extents. A *catch-up* applies the new records of the metadata
//! topic to this broker's list of segments. The *lineage* of a log is its leader epochs, which show
//! which segments belong to it.
//!
//! A read takes three steps, and its result never spans more than one extent:
//!
//! 1. `find_segment` looks up the segment with the offset in the metadata.
//! 2. `seek` finds the extent in the layout of the segment, and the first batch in the extent.
//! 3. `read_extent` returns the batches, adds their aborted transactions (module `aborts`), and
//!    starts the downloads of the following extents (module `read_ahead`).
//!
//! A read never waits for the store. A step whose data is not in memory starts the download, and
//! fails with `RemotePending`. The request then waits like one at the log end. The end of the
//! download wakes it, and it repeats all steps.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt as _, TryFutureExt as _};
use ottla_replica::remote::{RemoteReader, RemoteTier, RemoteWait, WaitKind};
use ottla_replica::{FetchPosition, Partition, ReplicaError};
use ottla_storage::batch_iter::PositionedBatch;
use ottla_storage::{FoundTimestamp, LogPrefix, ReadBound, ReadError, ReadOptions, ReadResult};
use tokio::sync::OwnedSemaphorePermit;

use crate::Tier;
use crate::cache::{Entry, Weighted};
use crate::error::{Result, TierError};
use crate::extent::Extent;
use crate::layout::Layout;
use crate::schedule::{Lookup, ReadProgress};
use crate::segments::{Lineage, Located, RemoteSegment};

/// Size of a response while the memory for responses is used up, unless its first batch is larger.
const SMALL_RESPONSE_BYTES: usize = 256 << 10;

/// The batch at which a read starts, and the extent that contains it.
pub struct ReadStart {
    pub layout: Arc<Layout>,
    /// The number of `extent` in `layout`.
    pub extent_number: usize,
    pub extent: Arc<Extent>,
    first_batch: PositionedBatch,
}

impl ReadStart {
    /// Returns the size of the batches from the first one on that lie completely below
    /// `end_offset`.
    fn bytes_below(&self, end_offset: i64) -> usize {
        let end_position = match self.extent.batches_from(end_offset).next() {
            Some(batch) => batch.position as usize,
            None => self.extent.batches.len(),
        };
        end_position.saturating_sub(self.first_batch.position as usize)
    }

    /// Returns how far a read of `len` bytes from this batch on advances in the extent.
    fn progress_after(&self, len: usize, fetch_offset: i64, reader: RemoteReader) -> ReadProgress {
        let extent_bytes = self.extent.batches.len();
        let read_end = self.first_batch.position as usize + len;
        let remaining_offsets = fetch_offset..self.extent.offsets.end;

        if read_end == extent_bytes && uses_all(reader, remaining_offsets) {
            ReadProgress::End
        } else if 2 * read_end >= extent_bytes {
            ReadProgress::SecondHalf
        } else {
            ReadProgress::FirstHalf
        }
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
        let visible_end = match options.bound {
            ReadBound::LastStable => empty.last_stable_offset,
            ReadBound::HighWatermark | ReadBound::LogEnd => empty.high_watermark,
        };
        let wants_no_records = options.max_bytes == 0 && !options.min_one_batch;

        // A missing segment means a loss only after the first catch-up. This flag must be read
        // before the segments. Otherwise, that catch-up could finish after a failed lookup, and a
        // segment that exists would be reported as lost.
        let is_loaded = self.metadata.is_loaded(partition.id());

        let is_remote = |offset| {
            offset < log.local_start_offset()
                || (reader.replaces_local_records && offset < log.tiered_end())
        };
        let mut offset = options.offset;
        while is_remote(offset) {
            if offset >= visible_end || wants_no_records {
                return Ok(empty);
            }

            let Some(located) = self.find_segment(partition, offset, &lineage) else {
                // A read up to the log end comes from a replica that repairs its log. It must learn
                // that the records are lost, or it would wait for this replica forever.
                if options.bound == ReadBound::LogEnd && is_loaded {
                    return Err(self.lost_records_error(partition, offset, &lineage).into());
                }

                // The view of the metadata may be outdated.
                return Err(self.locate_in_background(partition, offset));
            };

            // A batch beyond `located.end_offset` was discarded by an unclean election.
            let start = self.seek(partition, &located.segment, offset)?;
            if let Some(start) = start
                && start.first_batch.batch.last_offset() < located.end_offset
            {
                let end_offset = located.end_offset.min(visible_end);
                return self.read_extent(partition, &start, end_offset, options, reader, empty);
            }

            // The segment has no further record, because the topic was compacted before it was
            // tiered. The read continues with the next segment.
            offset = located.end_offset;
        }

        if reader.replaces_local_records {
            return Err(ReplicaError::Read(ReadError::Corrupt {
                first_offset: options.offset,
                next_offset: offset,
            }));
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
        async move {
            Ok(self
                .search_timestamp(&partition, offsets, timestamp)
                .await?)
        }
        .boxed()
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

impl Tier {
    /// Returns the segment with `offset`, if the replayed metadata has one.
    pub(crate) fn find_segment(
        &self,
        partition: &Partition,
        offset: i64,
        lineage: &Lineage,
    ) -> Option<Located> {
        self.metadata
            .with_segments(partition.id(), |segments| segments.find(offset, lineage))
    }

    /// Returns the segment with `offset`. Reads the metadata topic if there is none.
    pub(crate) async fn locate(&self, partition: &Partition, offset: i64) -> Result<Located> {
        let find = || self.find_segment(partition, offset, &Lineage::of(&partition.log()));
        if let Some(located) = find() {
            return Ok(located);
        }

        // Even a failed catch-up may have applied the record of the segment.
        let catch_up_result = self.metadata.catch_up_for(partition.id()).await;
        if let Some(located) = find() {
            return Ok(located);
        }

        catch_up_result?;
        Err(TierError::NoSegment(offset))
    }

    /// Returns the error for the offsets from `first_offset` on that are in neither tier. It names
    /// the next offset that this replica has.
    fn lost_records_error(
        &self,
        partition: &Partition,
        first_offset: i64,
        lineage: &Lineage,
    ) -> ReadError {
        let local_start = partition.log().local_start_offset();
        let later_segments = self.metadata.with_segments(partition.id(), |segments| {
            segments.of_log(first_offset..local_start, lineage)
        });

        let next_offset = later_segments
            .first()
            .map_or(local_start, |next| next.segment.offsets.start);
        ReadError::Corrupt {
            first_offset,
            next_offset,
        }
    }

    /// Runs [`Self::locate`] in the background, which wakes the waiting requests when it ends.
    /// Returns the error for the current read: `RemotePending`, unless the lookup cannot start or
    /// has failed before.
    fn locate_in_background(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        offset: i64,
    ) -> ReplicaError {
        let key = (partition.id(), offset);
        let lookup = self.downloads.lookups.get(key, partition, || {
            let tier = self.clone();
            let partition = partition.clone();
            async move { tier.locate(&partition, offset).await.map(drop) }
        });

        match lookup.now() {
            Ok(_) => ReplicaError::RemotePending,
            Err(error) => error.into(),
        }
    }

    /// Returns the first batch of a segment that ends at or after `offset`, or `None` if there is
    /// none. Also releases the extents that the reader has passed, so that their memory is reused.
    fn seek(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        segment: &Arc<RemoteSegment>,
        offset: i64,
    ) -> Result<Option<ReadStart>, ReplicaError> {
        let layout = value_or_pending(self.layout(partition, segment))?;

        let number_in_index = layout.extent_of(offset);
        if number_in_index > 0 {
            self.downloads
                .release(layout.extent_key(number_in_index - 1));
        }
        let first_number = self.rewind(partition, &layout, number_in_index, offset)?;

        // The offset index is sparse, so the batch can also be in a later extent.
        for extent_number in first_number..layout.extent_count() {
            if layout.ends_before(extent_number, offset) {
                self.downloads.release(layout.extent_key(extent_number));
                continue;
            }

            let extent = self.extent_or_pending(partition, &layout, extent_number)?;
            let first_batch = extent.batches_from(offset).next();
            if let Some(first_batch) = first_batch {
                return Ok(Some(ReadStart {
                    layout,
                    extent_number,
                    extent,
                    first_batch,
                }));
            }
        }

        Ok(None)
    }

    /// Returns the last extent up to `number_in_index` that does not start after `offset`.
    ///
    /// This is normally `number_in_index` itself. The offset index has no checksum, however, and a
    /// damaged entry can point past the batch.
    fn rewind(
        &self,
        partition: &Arc<Partition>,
        layout: &Arc<Layout>,
        number_in_index: usize,
        offset: i64,
    ) -> Result<usize, ReplicaError> {
        for number in (1..=number_in_index).rev() {
            // An extent that is known to end before the offset need not be downloaded.
            if layout.ends_before(number, offset) {
                return Ok(number);
            }

            let extent = self.extent_or_pending(partition, layout, number)?;
            if extent.offsets.start <= offset {
                return Ok(number);
            }
        }

        Ok(0)
    }

    /// Returns an extent, or queues its download and returns the error that makes the request wait.
    fn extent_or_pending(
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

    /// Adds the batches of an extent from `start` on, below `end_offset`, to the empty `result`.
    /// The result stays without records if the limits of the request or the memory allow none.
    fn read_extent(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        start: &ReadStart,
        end_offset: i64,
        options: &ReadOptions<'_>,
        reader: RemoteReader,
        mut result: ReadResult,
    ) -> Result<ReadResult, ReplicaError> {
        // The first batch must fit into the response.
        let first_bytes = start.first_batch.batch.size_bytes();
        result.first_batch_too_large = first_bytes > options.max_bytes && !options.min_one_batch;
        let response_bytes_max = self.downloads.response_bytes_max;
        let Some(bytes_max) = read_bytes_max(options, reader, first_bytes, response_bytes_max)
        else {
            return Ok(result);
        };

        // It must also lie completely below `end_offset`, such as the last stable offset.
        let visible_bytes = start.bytes_below(end_offset);
        if visible_bytes == 0 {
            return Ok(result);
        }

        if options.bound == ReadBound::LastStable && start.extent.has_transactions {
            let aborted = self.aborted_for_read(partition, start, options.offset, &result)?;
            result.aborted = Some(aborted);
        }

        // The log continues after this extent, so the request need not wait for new records.
        result.has_more = true;

        let len = bytes_max.min(visible_bytes);
        if let Some(records) = self.take_records(start, len, options.min_one_batch) {
            let progress = start.progress_after(records.len(), options.offset, reader);
            self.record_read(partition, start, options.offset, progress);

            result.downloaded = Some(records);
            result.first_offset = start.first_batch.first_offset();
        }

        Ok(result)
    }

    /// Returns `len` bytes from `start` on. While the memory for responses is used up, returns
    /// fewer with `min_one_batch`, and none without it.
    fn take_records(&self, start: &ReadStart, len: usize, min_one_batch: bool) -> Option<Bytes> {
        let extent = &start.extent;
        let position = start.first_batch.position as usize;

        match self.downloads.response_memory.try_acquire(len as u64) {
            Some(memory) => Some(Bytes::from_owner(CountedRecords {
                records: extent.part(position, len),
                _memory: memory,
            })),
            // Clients that do not read their responses must not stop the others, so each response
            // has some records.
            None if min_one_batch => {
                let bytes_max = SMALL_RESPONSE_BYTES.max(start.first_batch.batch.size_bytes());
                Some(extent.part(position, len.min(bytes_max)))
            }
            None => None,
        }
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
pub fn value_or_pending<V: Weighted>(entry: Entry<V>) -> Result<Arc<V>, ReplicaError> {
    entry.now()?.ok_or(ReplicaError::RemotePending)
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
                ..RemoteReader::default()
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
