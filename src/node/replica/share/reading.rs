//! Log reads for share groups. Only the batch headers are read; the records stay in the file until
//! they are sent to the socket.
//!
//! A fetch has two steps. `SharePartition::read` finds the batches without locking the delivery
//! state. `UnacquiredBatches::acquire` then acquires those of their records that are still
//! available, and trims the data to the batches that contain them.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use ottla_base::{ErrorCode, FileSlice};
use ottla_storage::batch::{AnyBatch, BatchError};
use ottla_storage::batch_iter::{BatchIter, BatchIterError, PositionedBatch, headers_in};
use ottla_storage::{
    AbortedRange, Blocking, ReadBound, ReadError, ReadOptions, ReadResult, StorageError,
};

use super::acquire::{AcquireRequest, AcquiredRecords, LogBatch};
use super::partition::SharePartition;
use super::settings::ShareSettings;
use crate::error::ReplicaError;
use crate::partition::{Partition, ReadRequest};
use crate::remote::RemoteReader;

/// Limits of a read.
#[derive(Clone, Copy, Debug)]
pub struct ShareRead {
    pub max_bytes: usize,
    /// Return the first batch completely, regardless of its size.
    pub min_one_batch: bool,
    /// Number of records that the member requested.
    pub records_max: i64,
    /// Size of the records that the response already has from other partitions.
    pub response_bytes: usize,
    pub blocking: Blocking,
}

/// Batches in a segment file, or from remote storage.
#[derive(Debug)]
pub enum Batches {
    File(FileSlice),
    Downloaded(Bytes),
}

impl Batches {
    /// Returns their positions in the file or the buffer.
    fn positions(&self) -> Range<u64> {
        match self {
            Self::File(slice) => slice.position..slice.position + slice.len as u64,
            Self::Downloaded(bytes) => 0..bytes.len() as u64,
        }
    }

    pub fn len_bytes(&self) -> usize {
        let positions = self.positions();
        (positions.end - positions.start) as usize
    }

    /// Returns the batches at `positions`, which must be within [`Self::positions`].
    fn part(self, positions: Range<u64>) -> Option<Self> {
        let len = usize::try_from(positions.end.checked_sub(positions.start)?).ok()?;
        Some(match self {
            Self::File(slice) => Self::File(FileSlice {
                position: positions.start,
                len,
                ..slice
            }),
            Self::Downloaded(bytes) => {
                Self::Downloaded(bytes.slice(positions.start as usize..positions.end as usize))
            }
        })
    }

    fn headers(
        &self,
        blocking: Blocking,
    ) -> Box<dyn Iterator<Item = Result<PositionedBatch, BatchIterError>> + '_> {
        match self {
            Self::File(slice) => {
                let end = self.positions().end;
                let mut walk =
                    BatchIter::headers(&slice.file, slice.position, end).with_blocking(blocking);
                Box::new(std::iter::from_fn(move || walk.next_header()))
            }
            Self::Downloaded(bytes) => Box::new(headers_in(bytes)),
        }
    }
}

/// Batches that were read but not acquired yet.
#[derive(Debug)]
pub struct UnacquiredBatches {
    /// Requested offset.
    from: i64,
    slice: Batches,
    /// Batches that can be used. The slice may contain more.
    pub(super) batches: Vec<LogBatch>,
    /// End position of each batch.
    ends: Vec<u64>,
    /// More data is available in later segments, so the request need not wait for new records.
    pub has_more: bool,
}

/// Records that a member has acquired, with their batches.
#[derive(Debug)]
pub struct AcquiredData {
    pub acquired: Vec<AcquiredRecords>,
    pub slice: Batches,
}

impl SharePartition {
    /// Reads from the log, starting at offset `from`. Returns `None` if there are no records yet.
    pub fn read(
        &self,
        from: i64,
        read: ShareRead,
        settings: &ShareSettings,
    ) -> Result<Option<UnacquiredBatches>, ReplicaError> {
        let bound = if settings.reads_committed {
            ReadBound::LastStable
        } else {
            ReadBound::HighWatermark
        };
        let request = ReadRequest::new(ReadOptions {
            min_one_batch: read.min_one_batch,
            blocking: read.blocking,
            ..ReadOptions::new(from, read.max_bytes, bound)
        });

        let partition = self.led_partition().map_err(|_| ReplicaError::NotLeader)?;
        let reader = RemoteReader {
            records_max: Some(read.records_max),
            response_bytes: read.response_bytes,
            ..RemoteReader::default()
        };
        let Some(result) = read_local_or_remote(&partition, &request, reader)? else {
            return Ok(None);
        };

        // `reach` is the number of offsets that are worth parsing. The member needs `records_max`
        // records, and up to `record_locks_max` offsets among them may already be acquired by other
        // members.
        let reach = settings.record_locks_max.saturating_add(read.records_max);
        UnacquiredBatches::of(from, reach, result, read.blocking)
    }
}

/// Reads from the local log or from remote storage. Returns `None` if the fetch must wait.
fn read_local_or_remote(
    partition: &Arc<Partition>,
    request: &ReadRequest<'_>,
    reader: RemoteReader,
) -> Result<Option<ReadResult>, ReplicaError> {
    match partition.read(request) {
        Ok(result) => Ok(Some(result)),
        Err(ReplicaError::Read(ReadError::Tiered)) => {
            match partition.read_remote(&request.options, reader) {
                // The fetch waits, usually for a download, which wakes it when it ends.
                Err(ReplicaError::RemotePending) => Ok(None),
                result => result.map(Some),
            }
        }
        // Either the log start offset has advanced, which is taken into account before the next
        // read, or the log was truncated and will reach this offset again.
        Err(error) if error.code() == ErrorCode::OffsetOutOfRange => Ok(None),
        // The batches are damaged or missing here, but are expected to arrive from another
        // replica or from remote storage. The fetch waits instead of failing.
        Err(error) if partition.awaits_repair(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

impl AcquiredData {
    /// Returns the number of acquired offsets.
    pub fn count(&self) -> i64 {
        self.acquired
            .iter()
            .map(|records| records.last_offset - records.first_offset + 1)
            .sum()
    }
}

impl UnacquiredBatches {
    /// Parses the batches up to `reach` offsets after `from`. The slice may contain many more
    /// batches.
    fn of(
        from: i64,
        reach: i64,
        read: ReadResult,
        blocking: Blocking,
    ) -> Result<Option<Self>, ReplicaError> {
        let slice = match (read.slice, read.downloaded) {
            (Some(slice), _) => Batches::File(slice),
            (None, Some(bytes)) => Batches::Downloaded(bytes),
            (None, None) => return Ok(None),
        };

        let mut aborted = Aborted::new(read.aborted.unwrap_or_default());
        let mut batches: Vec<LogBatch> = Vec::new();
        let mut ends = Vec::new();
        for next in slice.headers(blocking) {
            let positioned = match next {
                Ok(positioned) => positioned,
                // The size limit of the read may have cut off the last batch. That is an error only
                // if there is no complete one.
                Err(BatchIterError::Batch {
                    source: BatchError::Truncated,
                    ..
                }) if !ends.is_empty() => break,
                Err(BatchIterError::Batch { .. }) => return Err(ReplicaError::NothingUsable),
                Err(BatchIterError::WouldBlock) => return Err(StorageError::WouldBlock.into()),
                Err(BatchIterError::Io { .. }) => return Err(ReplicaError::Offline),
            };

            let batch = &positioned.batch;
            let last = batch.last_offset();
            aborted.advance(batch);
            batches.push(LogBatch {
                first: first_offset_of(batch, batches.last(), from),
                last,
                is_aborted: aborted.contains(batch),
            });
            ends.push(positioned.end());

            if last.saturating_sub(from) >= reach {
                break;
            }
        }

        Ok(Some(Self {
            from,
            slice,
            batches,
            ends,
            has_more: read.has_more,
        }))
    }

    pub fn len_bytes(&self) -> usize {
        self.slice.len_bytes()
    }

    /// Acquires records for a member. Returns `None` if other members have acquired all of them
    /// first.
    pub fn acquire(
        self,
        share: &Arc<SharePartition>,
        request: &AcquireRequest,
        settings: &ShareSettings,
    ) -> Option<AcquiredData> {
        let acquired = share.acquire(request, settings, self.from, &self.batches);
        let first = acquired.first()?.first_offset;
        let last = acquired.last()?.last_offset;

        // Send the batches from the one that contains the first record to the one that contains the
        // last.
        let skipped = self.batches.partition_point(|batch| batch.last < first);
        let started = self.batches.partition_point(|batch| batch.first <= last);
        let start_position = match self.ends[..skipped].last() {
            Some(end) => *end,
            None => self.slice.positions().start,
        };
        let end_position = *self.ends[..started].last()?;
        let slice = self.slice.part(start_position..end_position)?;

        if let Ok(partition) = share.led_partition() {
            partition.traffic().consumed(slice.len_bytes());
        }
        Some(AcquiredData { acquired, slice })
    }
}

/// Returns the first offset of a batch in a read that starts at offset `from`.
fn first_offset_of(batch: &AnyBatch, previous: Option<&LogBatch>, from: i64) -> i64 {
    match batch {
        AnyBatch::Current(header) => header.base_offset,
        // The first field of a legacy batch contains the offset of its last record. Its
        // first record is assumed to follow the previous batch, or to be the requested one.
        AnyBatch::Legacy(_) => {
            let expected = previous.map_or(from, |previous| previous.last + 1);
            expected.min(batch.last_offset())
        }
    }
}

/// Tracks the producers with an aborted transaction during a scan of the log.
struct Aborted {
    /// Aborted transactions that start later in the log, in reverse order.
    upcoming: Vec<AbortedRange>,
    producers: HashSet<i64>,
}

impl Aborted {
    fn new(mut upcoming: Vec<AbortedRange>) -> Self {
        upcoming.sort_unstable_by_key(|range| Reverse(range.first_offset));
        Self {
            upcoming,
            producers: HashSet::new(),
        }
    }

    /// Moves on to the next batch: opens the transactions that have started, and ends that of a
    /// marker.
    fn advance(&mut self, batch: &AnyBatch) {
        let AnyBatch::Current(header) = batch else {
            return;
        };

        let has_started = |range: &mut AbortedRange| range.first_offset <= header.last_offset();
        while let Some(range) = self.upcoming.pop_if(has_started) {
            self.producers.insert(range.producer_id);
        }

        if header.is_control() {
            self.producers.remove(&header.producer_id);
        }
    }

    /// Whether the batch of the last [`Self::advance`] belongs to an aborted transaction. A marker
    /// does not, because it has ended the transaction.
    fn contains(&self, batch: &AnyBatch) -> bool {
        let AnyBatch::Current(header) = batch else {
            return false;
        };
        header.is_transactional() && self.producers.contains(&header.producer_id)
    }
}
