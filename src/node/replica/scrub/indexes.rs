//! Compares the indexes of a segment with its batches, as part of a *scrub*: a background read of a
//! log that looks for damage. The caller passes in the batches in order, and each index is read
//! alongside them.
//!
//! The checks do not rebuild an index and compare the bytes, because the entries depend on
//! `index.interval.bytes` and on the release of Apache Kafka that wrote them. They verify the
//! properties on which lookups rely.

use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::path::Path;

use ottla_storage::batch::control::EndTxn;
use ottla_storage::batch::{AnyBatch, BatchHeader};
use ottla_storage::batch_iter::PositionedBatch;
use ottla_storage::names::FileKind;
use ottla_storage::txn_index::{self, AbortedTxn};
use ottla_storage::{offset_index, time_index};

use super::reader::{DirectReader, Throttle};

/// Maximum number of producers whose last marker is remembered. At the limit, all are forgotten.
/// That can only hide a wrong entry, and never makes a correct one look wrong.
const PRODUCERS_MAX: usize = 100_000;

/// Reads the entries of an index file in order. Each has `N` bytes.
struct Entries<'a, const N: usize> {
    /// `None` if the file is missing or unreadable.
    reader: Option<DirectReader<'a>>,
    /// The next entry to verify, or `None` at the end.
    next: Option<[u8; N]>,
    /// Whether the file is unreadable or one of its entries has failed a check.
    is_wrong: bool,
}

impl<'a, const N: usize> Entries<'a, N> {
    fn open(path: &Path, is_required: bool, throttle: Throttle<'a>) -> io::Result<Self> {
        let mut entries = Self {
            reader: None,
            next: None,
            is_wrong: false,
        };

        match DirectReader::open(path, u64::MAX, throttle) {
            Ok(reader) => entries.reader = Some(reader),
            Err(error) if error.kind() == ErrorKind::NotFound && !is_required => {}
            Err(error) => entries.handle_error(error)?,
        }

        entries.advance()?;
        Ok(entries)
    }

    /// Reads the next entry. An incomplete one is ignored, because the log may be writing it.
    fn advance(&mut self) -> io::Result<()> {
        self.next = None;
        let Some(reader) = &mut self.reader else {
            return Ok(());
        };

        match reader.peek(N) {
            Ok(bytes) => {
                self.next = bytes.try_into().ok();
                reader.consume(N);
                Ok(())
            }
            Err(error) => self.handle_error(error),
        }
    }

    /// Marks the index as wrong if the error shows damage, and returns any other error.
    fn handle_error(&mut self, error: io::Error) -> io::Result<()> {
        if !super::reader::is_damage(&error) {
            return Err(error);
        }

        self.reader = None;
        self.is_wrong = true;
        Ok(())
    }
}

/// The three indexes of a segment.
pub(super) struct Indexes<'a> {
    base_offset: i64,
    offsets: Entries<'a, { offset_index::ENTRY_BYTES }>,
    times: Entries<'a, { time_index::ENTRY_BYTES }>,
    aborts: Entries<'a, { txn_index::ENTRY_BYTES }>,

    /// Offset of the last verified entry of the offset index, or -1 before the first.
    indexed_offset: i64,
    /// Timestamp of the last verified entry of the time index, or -1 before the first.
    indexed_timestamp: i64,
    /// Largest timestamp of the batches so far. As in a batch header, -1 means none.
    max_timestamp: i64,
}

impl<'a> Indexes<'a> {
    /// Opens the indexes of a segment. A closed segment must have an offset index and a time index;
    /// the transaction index is always optional.
    pub fn open(
        dir: &Path,
        base_offset: i64,
        is_closed: bool,
        throttle: Throttle<'a>,
    ) -> io::Result<Self> {
        let path = |kind: FileKind| dir.join(kind.file_name(base_offset));
        Ok(Self {
            base_offset,
            offsets: Entries::open(&path(FileKind::OffsetIndex), is_closed, throttle)?,
            times: Entries::open(&path(FileKind::TimeIndex), is_closed, throttle)?,
            aborts: Entries::open(&path(FileKind::TxnIndex), false, throttle)?,
            indexed_offset: -1,
            indexed_timestamp: -1,
            max_timestamp: -1,
        })
    }

    /// Verifies the entries up to this batch. `marker` is its outcome if it is a transaction
    /// marker.
    pub fn check(
        &mut self,
        positioned: &PositionedBatch,
        marker: Option<EndTxn>,
        transactions: &mut Transactions,
    ) -> io::Result<()> {
        self.check_offset_entry(positioned)?;
        self.check_time_entry(&positioned.batch)?;

        match &positioned.batch {
            AnyBatch::Current(header) if header.is_transactional() || header.is_control() => {
                self.check_abort_entry(header, marker, transactions)
            }
            _ => Ok(()),
        }
    }

    /// Checks the entries of the offset index whose position is within this batch.
    ///
    /// The position must be the start of the batch. The offset may belong to this batch or to a
    /// later one before the next entry, because older releases of Apache Kafka write one entry for
    /// all batches of an append.
    fn check_offset_entry(&mut self, positioned: &PositionedBatch) -> io::Result<()> {
        while let Some((offset, position)) = self.next_offset_entry()
            && position < positioned.end()
        {
            let first_offset = positioned.first_offset();
            // The header of a compressed message set of magic 0 or 1 has only its last offset.
            let is_legacy = matches!(positioned.batch, AnyBatch::Legacy(_));

            let points_to_batch = position == positioned.position;
            let follows_previous_entry =
                self.indexed_offset < first_offset && self.indexed_offset < offset;
            let reaches_batch = offset >= first_offset || is_legacy;
            let is_valid = points_to_batch && follows_previous_entry && reaches_batch;
            self.offsets.is_wrong |= !is_valid;

            self.indexed_offset = offset;
            self.offsets.advance()?;
        }
        Ok(())
    }

    /// Checks the entries of the time index up to this batch. The timestamp of an entry must be the
    /// maximum timestamp of its batch, and larger than all earlier timestamps in the segment.
    fn check_time_entry(&mut self, batch: &AnyBatch) -> io::Result<()> {
        while let Some((timestamp, offset)) = self.next_time_entry()
            && offset <= batch.last_offset()
        {
            let is_new_maximum = timestamp > self.max_timestamp.max(self.indexed_timestamp);
            self.times.is_wrong |= timestamp != batch.max_timestamp() || !is_new_maximum;

            self.indexed_timestamp = timestamp;
            self.times.advance()?;
        }

        self.max_timestamp = self.max_timestamp.max(batch.max_timestamp());
        Ok(())
    }

    /// Checks the entries of the transaction index up to this batch. Each entry must refer to an
    /// abort marker of its producer.
    fn check_abort_entry(
        &mut self,
        header: &BatchHeader,
        marker: Option<EndTxn>,
        transactions: &mut Transactions,
    ) -> io::Result<()> {
        let mut entry = None;
        while let Some(bytes) = self.aborts.next {
            match AbortedTxn::decode(&bytes) {
                Ok(txn) if txn.last_offset > header.last_offset() => break,
                Ok(txn) if is_entry_for(&txn, header, marker) => entry = Some(txn),
                _ => self.aborts.is_wrong = true,
            }
            self.aborts.advance()?;
        }

        let is_valid = transactions.add_batch(header, marker, entry, self.base_offset);
        self.aborts.is_wrong |= !is_valid;
        Ok(())
    }

    /// Returns the indexes that are wrong, after all batches before `end_offset` were checked.
    ///
    /// An active segment may have grown to `appended_to` during the scrub, so a remaining entry
    /// between these two offsets is valid. Any other remaining entry is *stray*: it has no batch.
    pub fn finish(self, end_offset: i64, appended_to: i64, is_closed: bool) -> Vec<FileKind> {
        let is_stray = |offset: i64| !(end_offset..appended_to).contains(&offset);
        // An entry that cannot be decoded counts as stray.
        let is_stray_abort =
            |bytes| AbortedTxn::decode(&bytes).map_or(true, |txn| is_stray(txn.last_offset));

        // `check_offset_entry` permits an entry to name the offset of a later batch. For the last
        // entry, that batch must still be within the segment.
        let last_entry_exceeds_segment = self.indexed_offset >= end_offset;
        let offsets_are_wrong = self.offsets.is_wrong
            || last_entry_exceeds_segment
            || self
                .next_offset_entry()
                .is_some_and(|(offset, _)| is_stray(offset));

        // Retention uses the last entry of a closed segment as its maximum timestamp.
        let lacks_max_timestamp = is_closed && self.indexed_timestamp != self.max_timestamp;
        let times_are_wrong = self.times.is_wrong
            || lacks_max_timestamp
            || self
                .next_time_entry()
                .is_some_and(|(_, offset)| is_stray(offset));

        let aborts_are_wrong = self.aborts.is_wrong || self.aborts.next.is_some_and(is_stray_abort);

        let results = [
            (FileKind::OffsetIndex, offsets_are_wrong),
            (FileKind::TimeIndex, times_are_wrong),
            (FileKind::TxnIndex, aborts_are_wrong),
        ];
        results
            .into_iter()
            .filter(|(_, is_wrong)| *is_wrong)
            .map(|(kind, _)| kind)
            .collect()
    }

    /// Decodes the next entry of the offset index, a relative offset and a position of 4 bytes
    /// each. Returns the offset in the log and the position.
    fn next_offset_entry(&self) -> Option<(i64, u64)> {
        let [delta @ .., a, b, c, d] = self.offsets.next?;
        let position = u32::from_be_bytes([a, b, c, d]);
        Some((self.absolute(delta), position.into()))
    }

    /// Decodes the next entry of the time index, a timestamp of 8 bytes and a relative offset of 4.
    /// Returns the timestamp and the offset in the log.
    fn next_time_entry(&self) -> Option<(i64, i64)> {
        let [timestamp @ .., a, b, c, d] = self.times.next?;
        Some((i64::from_be_bytes(timestamp), self.absolute([a, b, c, d])))
    }

    /// Converts the relative offset of an index entry to an offset in the log.
    fn absolute(&self, delta: [u8; 4]) -> i64 {
        self.base_offset
            .saturating_add(u32::from_be_bytes(delta).into())
    }
}

/// Returns whether a batch is the abort marker to which an entry of the transaction index refers.
pub(super) fn is_entry_for(
    entry: &AbortedTxn,
    header: &BatchHeader,
    marker: Option<EndTxn>,
) -> bool {
    marker == Some(EndTxn::Abort)
        && entry.last_offset == header.last_offset()
        && entry.producer_id == header.producer_id
}

/// The transactions in consecutive segments. The scrub may start after the first records of a
/// transaction, and compaction and retention remove records, so an entry may also describe records
/// that the scrub has not read.
#[derive(Default)]
pub(super) struct Transactions {
    /// Records below this offset are deleted, and need no entry.
    pub log_start_offset: i64,

    /// First offset with a record of each open transaction, by producer id.
    open: HashMap<i64, i64>,
    /// Offset of the latest marker, by producer id.
    last_markers: HashMap<i64, i64>,

    /// The highest last stable offset among the entries so far.
    highest_stable: Option<StableOffset>,
    /// Base offset of a segment with an entry whose last stable offset is too high, so that it
    /// hides a later entry from fetches. See the example at `detect_hiding_entry`.
    hiding_segment: Option<i64>,
}

/// The last stable offset of an index entry. Ordered by that offset.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct StableOffset {
    offset: i64,
    /// Base offset of the segment with the entry.
    segment_base: i64,
}

impl Transactions {
    /// Returns the first offset of the oldest transaction without a marker.
    pub fn first_open_offset(&self) -> Option<i64> {
        self.open.values().min().copied()
    }

    /// Returns whether the transaction of `entry` starts after the latest marker of its producer.
    /// Otherwise, the entry would also abort records of a transaction that has already ended.
    pub fn follows_last_marker(&self, entry: &AbortedTxn) -> bool {
        self.last_markers
            .get(&entry.producer_id)
            .is_none_or(|marker| entry.first_offset > *marker)
    }

    /// Returns the base offset of an earlier segment whose index the batches since the previous
    /// call have shown to be wrong; see `detect_hiding_entry`.
    pub fn take_hiding_segment(&mut self) -> Option<i64> {
        self.hiding_segment.take()
    }

    /// Adds a batch: records open a transaction, and a marker ends it. Returns whether `entry`, the
    /// index entry for this batch, is present where it is required and has a valid first offset.
    pub fn add_batch(
        &mut self,
        header: &BatchHeader,
        marker: Option<EndTxn>,
        entry: Option<AbortedTxn>,
        segment_base: i64,
    ) -> bool {
        if !header.is_control() {
            self.add_records(header);
            return true;
        }

        let previous_marker = self.replace_last_marker(header);
        let first_record = self.open.remove(&header.producer_id);

        let Some(entry) = entry else {
            // An abort marker needs no entry if none of its records remain.
            let needs_entry = marker == Some(EndTxn::Abort) && first_record.is_some();
            return !needs_entry;
        };

        if let Some(first_record) = first_record {
            self.detect_hiding_entry(first_record);
        }
        self.record_stable_offset(&entry, segment_base);

        // The entry must start after the producer's previous marker, or it would abort records of
        // an earlier transaction. It must not start after the first record, or that record would
        // look committed. If no record was read, the marker itself is the bound.
        let follows_previous_marker = entry.first_offset > previous_marker.unwrap_or(-1);
        let covers_first_record = entry.first_offset <= first_record.unwrap_or(entry.last_offset);
        follows_previous_marker && covers_first_record
    }

    /// Remembers the marker of a producer, and returns the offset of its previous one.
    fn replace_last_marker(&mut self, marker: &BatchHeader) -> Option<i64> {
        if self.last_markers.len() >= PRODUCERS_MAX {
            self.last_markers.clear();
        }
        self.last_markers
            .insert(marker.producer_id, marker.base_offset)
    }

    /// Sets `hiding_segment` if an earlier entry hides the aborted transaction that starts at
    /// `first_record`.
    ///
    /// The last stable offset of an entry promises that all transactions below it have ended,
    /// and a fetch ends its search there. Suppose that an earlier entry claims 100, but this
    /// transaction started at 90. A fetch of the offsets 90 to 95 stops at the earlier entry,
    /// misses this one, and returns aborted records. The earlier entry is the wrong one.
    fn detect_hiding_entry(&mut self, first_record: i64) {
        if let Some(stable) = self.highest_stable
            && first_record < stable.offset
        {
            self.hiding_segment = Some(stable.segment_base);
        }
    }

    fn record_stable_offset(&mut self, entry: &AbortedTxn, segment_base: i64) {
        // Followers of Apache Kafka may write a last stable offset far above the marker. Fetches
        // ignore it.
        if entry.last_stable_offset > entry.last_offset.saturating_add(1) {
            return;
        }

        let stable = StableOffset {
            offset: entry.last_stable_offset,
            segment_base,
        };
        self.highest_stable = self.highest_stable.max(Some(stable));
    }

    /// Opens the producer's transaction at a data batch, unless it is open or the records are
    /// removed.
    fn add_records(&mut self, header: &BatchHeader) {
        if header.record_count > 0 && header.last_offset() >= self.log_start_offset {
            let first_offset = header.base_offset.max(self.log_start_offset);
            self.open.entry(header.producer_id).or_insert(first_offset);
        }
    }
}
