//! Reads the records whose keys and values are copied to a dead-letter queue. One local batch or
//! one download is in memory at a time.
//!
//! With tiered storage, the records may exist only in remote storage, from which `download` fetches
//! them first. A record that cannot be read is not an error: its entry in the queue, the *dead
//! letter*, is written without key and value.

use std::error::Error;
use std::iter::Peekable;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use ottla_base::limits::DECOMPRESSED_BATCH_BYTES_MAX;
use ottla_base::log_limit::LogLimit;
use ottla_replica::ReplicaError;
use ottla_replica::remote::RemoteReader;
use ottla_replica::share::dead_letters::DeadLetters;
use ottla_storage::batch::{AnyBatch, Record, Records, records};
use ottla_storage::batch_iter::{BatchIter, headers_in};
use ottla_storage::{Blocking, Log, ReadBound, ReadError, ReadOptions};
use tokio::sync::Notify;
use tracing::warn;

static LOG_LIMIT: LazyLock<LogLimit> = LazyLock::new(LogLimit::default);

/// Records are copied only from batches up to this decompressed size. If the `max.message.bytes` of
/// the queue is larger, that is the limit, as it always is in Kafka.
pub(super) const DECOMPRESSED_BYTES_MAX: usize = 16 << 20;

/// Size of a read from remote storage.
const DOWNLOAD_BYTES: usize = 1 << 20;
/// Interval between remote reads. Tiered storage can postpone a download, and then does not wake
/// the reader.
const DOWNLOAD_RETRY: Duration = Duration::from_millis(500);

/// Returns the batches from the first record that still exists, if it is only in remote storage.
/// The result is empty if it is local, or if no download succeeds within `wait_max`.
pub(super) async fn download(letters: &DeadLetters, wait_max: Duration) -> Bytes {
    let source = &letters.source;
    let deadline = tokio::time::Instant::now() + wait_max;
    let changed = Arc::new(Notify::new());
    let _registration = source.register(&changed);

    // A remote read does not wait for its download, so it is repeated until the data is there.
    // Failed downloads are retried too. Retention may delete records meanwhile, so the offset is
    // determined again each time.
    while let Some(offset) = first_remote_offset(letters) {
        let options = ReadOptions {
            blocking: Blocking::Forbidden,
            ..ReadOptions::new(offset, DOWNLOAD_BYTES, ReadBound::HighWatermark)
        };
        let error = match source.read_remote(&options, RemoteReader::default()) {
            Ok(read) => return read.downloaded.unwrap_or_default(),
            Err(error) => error,
        };

        let is_retriable = matches!(error, ReplicaError::RemotePending | ReplicaError::Remote(_));
        if !is_retriable || tokio::time::Instant::now() >= deadline {
            log_failure(&source.log(), offset, &error);
            break;
        }
        let _ = tokio::time::timeout(DOWNLOAD_RETRY, changed.notified()).await;
    }

    Bytes::new()
}

/// Returns the first offset of the records that is not deleted, if it is only in remote storage.
fn first_remote_offset(letters: &DeadLetters) -> Option<i64> {
    let log = letters.source.log();
    let start = log.log_start_offset();
    let range = letters
        .ranges
        .iter()
        .find(|range| range.last_offset >= start)?;

    // Retention may have deleted the beginning of this range.
    let offset = range.first_offset.max(start);
    (offset < log.local_start_offset()).then_some(offset)
}

fn log_failure(log: &Log, offset: i64, error: &dyn Error) {
    if let Some(suppressed) = LOG_LIMIT.admit(Instant::now()) {
        let partition = log.topic_partition();
        warn!(
            %partition,
            offset,
            %error,
            suppressed,
            "failed to read records; their dead letters have no key and value"
        );
    }
}

/// A cursor over the records of the source partition: first the downloaded ones, then the local
/// log.
pub(super) struct Originals<'a> {
    log: &'a Log,
    /// Remote batches that have not been read yet.
    downloaded: Bytes,
    decompressed_bytes_max: usize,
    /// Remaining records of the current batch; `None` if it has none to copy.
    records: Option<Peekable<Records>>,
    next_batch: NextBatch,
}

/// Where the cursor continues after the current batch.
#[derive(Clone, Copy)]
enum NextBatch {
    /// The records from this offset on are in a batch that has not been read yet.
    From(i64),
    /// The log has ended, or has failed in a way that would repeat for each further offset.
    Unavailable,
}

impl<'a> Originals<'a> {
    pub fn new(log: &'a Log, downloaded: Bytes, queue_bytes_max: usize) -> Self {
        Self {
            log,
            downloaded,
            // A queue that accepts large batches raises the limit, up to the broker's limit for any
            // batch.
            decompressed_bytes_max: queue_bytes_max
                .clamp(DECOMPRESSED_BYTES_MAX, DECOMPRESSED_BATCH_BYTES_MAX),
            records: None,
            next_batch: NextBatch::From(log.log_start_offset()),
        }
    }

    /// Returns the record at `offset`, or `None` if it was deleted or cannot be read. Offsets must
    /// increase from call to call. Blocks on disk I/O.
    pub fn get(&mut self, offset: i64) -> Option<Record> {
        let needs_next_batch = matches!(self.next_batch, NextBatch::From(next) if offset >= next);
        if needs_next_batch {
            let result = self.read_batch(offset);
            if let Err(error) = result {
                log_failure(self.log, offset, &*error);
            }
        }

        let records = self.records.as_mut()?;
        while let Some(Ok(record)) = records.peek()
            && record.offset < offset
        {
            records.next();
        }

        let is_wanted =
            |record: &Result<Record, _>| matches!(record, Ok(record) if record.offset == offset);
        records.next_if(is_wanted)?.ok()
    }

    /// Reads the batch that contains `offset`, or the next one if compaction has removed it.
    fn read_batch(&mut self, offset: i64) -> Result<(), Box<dyn Error>> {
        self.records = None;
        // This value stays unless a batch is found, or the log reports where it is readable again.
        self.next_batch = NextBatch::Unavailable;

        // Downloaded batches that end before `offset` are discarded.
        while let Some(first) = self.first_downloaded() {
            let bytes = self.downloaded.split_to(first.size_bytes());
            if first.last_offset() >= offset {
                return self.open(first, &bytes);
            }
        }

        self.read_local_batch(offset)
    }

    /// Like [`Self::read_batch`], for an offset after the downloaded batches.
    fn read_local_batch(&mut self, offset: i64) -> Result<(), Box<dyn Error>> {
        // A read returns at least one whole batch, so this limit selects exactly one.
        let max_bytes = 1;
        let options = ReadOptions::new(offset, max_bytes, ReadBound::LogEnd);
        let read = match self.log.read(&options) {
            Ok(read) => read,
            Err(error) => {
                self.next_batch = self.next_batch_after(&error);
                return Err(error.into());
            }
        };
        let Some(slice) = read.slice else {
            return Ok(());
        };

        let end = slice.position + slice.len as u64;
        let mut batches = BatchIter::batches(&slice.file, slice.position, end);
        let Some((positioned, bytes)) = batches.next_complete().transpose()? else {
            return Ok(());
        };
        self.open(positioned.batch, bytes)
    }

    /// Returns where the cursor continues after a failed read. The records after a damaged range or
    /// a range in remote storage are readable.
    fn next_batch_after(&self, error: &ReadError) -> NextBatch {
        match error {
            ReadError::Corrupt { next_offset, .. } => NextBatch::From(*next_offset),
            ReadError::Tiered => NextBatch::From(self.log.local_start_offset()),
            _ => NextBatch::Unavailable,
        }
    }

    /// Returns the header of the first downloaded batch that has not been read yet.
    fn first_downloaded(&self) -> Option<AnyBatch> {
        let first = headers_in(&self.downloaded).next()?.ok()?;
        Some(first.batch)
    }

    /// Makes a batch the current one. A control batch has no records to copy.
    fn open(&mut self, batch: AnyBatch, bytes: &[u8]) -> Result<(), Box<dyn Error>> {
        self.next_batch = NextBatch::From(batch.next_offset());

        let is_control = matches!(batch, AnyBatch::Current(header) if header.is_control());
        if !is_control {
            self.records = Some(records(bytes, self.decompressed_bytes_max)?.peekable());
        }
        Ok(())
    }
}
