//! Dumps indexes and producer snapshots, and checks the indexes against the log.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::Buf as _;
use ottla_base::limits::DECOMPRESSED_BATCH_BYTES_MAX;
use ottla_storage::batch_iter::{BatchIter, PositionedBatch};
use ottla_storage::names::FileKind;
use ottla_storage::producer_state::{ProducerEntry, decode_snapshot};
use ottla_storage::txn_index::AbortedTxn;
use ottla_storage::{batch, offset_index, time_index, txn_index};

use super::Dump;

/// Shown in place of the offset of a batch that the log does not contain.
const NO_OFFSET: i64 = -1;
/// Kafka's value for a missing timestamp, which is lower than all real ones.
const NO_TIMESTAMP: i64 = -1;

/// Maps the last offset of a batch to the position of the batch in the log.
struct OffsetEntry {
    offset: i64,
    position: u64,
}

/// Maps the largest timestamp so far to the last offset of the batch that contains it.
struct TimeEntry {
    timestamp: i64,
    offset: i64,
}

impl Dump<'_> {
    /// Prints an offset index, and checks that each entry points to a batch that ends at its
    /// offset.
    pub(super) fn offset_index(&mut self, path: &Path, base_offset: i64) -> io::Result<()> {
        let entries = read_offset_index(path, base_offset)?;
        let Some(last) = entries.last() else {
            return writeln!(self.out, "{} is empty.", path.display());
        };
        if self.options.index_sanity_check {
            // The first batch of a segment is never indexed, so each real entry is above the base
            // offset.
            let is_last_plausible = last.offset > base_offset;
            return self.sanity_check(path, offset_index::ENTRY_BYTES, is_last_plausible);
        }

        let log = File::open(path.with_file_name(FileKind::Log.file_name(base_offset)))?;
        let log_bytes = log.metadata()?.len();
        for (index, &OffsetEntry { offset, position }) in entries.iter().enumerate() {
            // The preallocated index of an active segment can end with zeros that are not entries.
            if offset == base_offset && index > 0 {
                break;
            }

            // As in Kafka's tool, the batch must end within `--max-message-size` bytes of the
            // indexed position. A larger or unreadable batch counts as a mismatch.
            let end = position
                .saturating_add(self.options.max_message_size)
                .min(log_bytes);
            let log_offset = match BatchIter::headers(&log, position, end).next_header() {
                Some(Ok(positioned)) => positioned.batch.last_offset(),
                _ => NO_OFFSET,
            };
            if log_offset != offset {
                self.problems.index_mismatch(path, offset, log_offset);
            }

            if !self.options.verify_index_only {
                writeln!(self.out, "offset: {offset} position: {position}")?;
            }
        }

        Ok(())
    }

    /// Prints a time index, and checks each entry against the log.
    pub(super) fn time_index(&mut self, path: &Path, base_offset: i64) -> io::Result<()> {
        let entries = read_time_index(path, base_offset)?;
        let Some(last) = entries.last() else {
            return writeln!(self.out, "{} is empty.", path.display());
        };
        if self.options.index_sanity_check {
            // Timestamps only increase in this index. Unlike the offset index, it can have an entry
            // for the first batch of the segment.
            let is_last_plausible =
                last.offset >= base_offset && last.timestamp >= entries[0].timestamp;
            return self.sanity_check(path, time_index::ENTRY_BYTES, is_last_plausible);
        }

        let log = File::open(path.with_file_name(FileKind::Log.file_name(base_offset)))?;
        let offset_index_path = path.with_file_name(FileKind::OffsetIndex.file_name(base_offset));
        let offset_entries = if offset_index_path.exists() {
            read_offset_index(&offset_index_path, base_offset)?
        } else {
            Vec::new()
        };

        let mut previous_timestamp = NO_TIMESTAMP;
        for entry in &entries {
            let start = search_start(&offset_entries, entry.offset);
            self.check_time_entry(path, &log, start, entry, previous_timestamp)?;
            previous_timestamp = entry.timestamp;

            if !self.options.verify_index_only {
                let TimeEntry { timestamp, offset } = entry;
                writeln!(self.out, "timestamp: {timestamp} offset: {offset}")?;
            }
        }

        Ok(())
    }

    /// Checks that the log contains the batch of a time index entry, that the timestamps match, and
    /// that the entry is later than the previous one. The search in the log begins at the byte
    /// position `start`.
    fn check_time_entry(
        &mut self,
        path: &Path,
        log: &File,
        start: u64,
        entry: &TimeEntry,
        previous_timestamp: i64,
    ) -> io::Result<()> {
        let TimeEntry { timestamp, offset } = *entry;
        let Some(positioned) = find_batch(log, start, offset)? else {
            self.problems.offset_not_found(path, offset, NO_OFFSET);
            return Ok(());
        };
        let log_offset = positioned.batch.last_offset();
        if log_offset != offset {
            self.problems.offset_not_found(path, offset, log_offset);
            return Ok(());
        }

        let log_timestamp = max_record_timestamp(log, &positioned)?;
        if log_timestamp != timestamp {
            self.problems.time_mismatch(path, timestamp, log_timestamp);
        }
        if previous_timestamp >= timestamp {
            self.problems
                .time_out_of_order(path, timestamp, previous_timestamp);
        }
        Ok(())
    }

    /// Runs Kafka's sanity check for indexes: the file contains only complete entries, and the last
    /// one is plausible.
    fn sanity_check(
        &mut self,
        path: &Path,
        entry_bytes: usize,
        is_last_plausible: bool,
    ) -> io::Result<()> {
        let has_partial_entry = std::fs::metadata(path)?.len() % entry_bytes as u64 != 0;
        if has_partial_entry || !is_last_plausible {
            return Err(io::Error::other(
                "the index is corrupt: it will be rebuilt at the next start",
            ));
        }

        writeln!(self.out, "{} passed sanity check.", path.display())
    }

    /// Prints the aborted transactions of a segment.
    pub(super) fn txn_index(&mut self, path: &Path) -> io::Result<()> {
        let bytes = std::fs::read(path)?;
        let (entries, rest) = bytes.as_chunks::<{ txn_index::ENTRY_BYTES }>();

        for entry in entries {
            let txn = AbortedTxn::decode(entry).map_err(io::Error::other)?;
            writeln!(
                self.out,
                "version: 0 producerId: {} firstOffset: {} lastOffset: {} lastStableOffset: {}",
                txn.producer_id, txn.first_offset, txn.last_offset, txn.last_stable_offset
            )?;
        }

        if !rest.is_empty() {
            return Err(io::Error::other(format!(
                "{} bytes are not an entry",
                rest.len()
            )));
        }
        Ok(())
    }

    pub(super) fn producer_snapshot(&mut self, path: &Path) -> io::Result<()> {
        let entries = decode_snapshot(&std::fs::read(path)?).map_err(io::Error::other)?;
        for entry in &entries {
            writeln!(self.out, "{}", producer_line(entry))?;
        }
        Ok(())
    }
}

fn producer_line(entry: &ProducerEntry) -> String {
    let txn_first_offset = match entry.txn_first_offset {
        Some(offset) => format!("OptionalLong[{offset}]"),
        None => "OptionalLong.empty".to_owned(),
    };
    let mut line = format!(
        "producerId: {} producerEpoch: {} coordinatorEpoch: {} currentTxnFirstOffset: \
         {txn_first_offset} lastTimestamp: {} ",
        entry.producer_id, entry.epoch, entry.coordinator_epoch, entry.last_timestamp_ms
    );

    if let Some(batch) = entry.last_batch() {
        line.push_str(&format!(
            "firstSequence: {} lastSequence: {} lastOffset: {} offsetDelta: {} timestamp: {}",
            batch.first_sequence(),
            batch.last_sequence,
            batch.last_offset,
            batch.offset_delta,
            batch.timestamp_ms
        ));
    }
    line
}

/// Returns the position of the last entry at or before `offset`, or the start of the log.
fn search_start(entries: &[OffsetEntry], offset: i64) -> u64 {
    let preceding = entries.partition_point(|entry| entry.offset <= offset);
    match entries[..preceding].last() {
        Some(entry) => entry.position,
        None => 0,
    }
}

/// Returns the first batch from the position `start` on that ends at or after `offset`.
fn find_batch(log: &File, start: u64, offset: i64) -> io::Result<Option<PositionedBatch>> {
    let mut batches = BatchIter::headers(log, start, log.metadata()?.len());
    while let Some(Ok(positioned)) = batches.next_header() {
        if positioned.batch.last_offset() >= offset {
            return Ok(Some(positioned));
        }
    }
    Ok(None)
}

/// Reads a batch, and returns the largest timestamp of its records.
fn max_record_timestamp(log: &File, positioned: &PositionedBatch) -> io::Result<i64> {
    let mut bytes = vec![0; positioned.batch.size_bytes()];
    log.read_exact_at(&mut bytes, positioned.position)?;
    let records = batch::records(&bytes, DECOMPRESSED_BATCH_BYTES_MAX).map_err(io::Error::other)?;

    let mut max_timestamp = NO_TIMESTAMP;
    for record in records {
        let record = record.map_err(io::Error::other)?;
        max_timestamp = max_timestamp.max(record.timestamp);
    }
    Ok(max_timestamp)
}

/// Reads the complete entries of an offset index. Each has a relative offset and a position of 4
/// bytes each.
fn read_offset_index(path: &Path, base_offset: i64) -> io::Result<Vec<OffsetEntry>> {
    let bytes = std::fs::read(path)?;
    let (entries, _) = bytes.as_chunks::<{ offset_index::ENTRY_BYTES }>();

    let decode = |entry: &[u8; offset_index::ENTRY_BYTES]| {
        let mut fields = entry.as_slice();
        let offset = base_offset + i64::from(fields.get_i32());
        let position = u64::from(fields.get_u32());
        OffsetEntry { offset, position }
    };
    Ok(entries.iter().map(decode).collect())
}

/// Reads the complete entries of a time index. Each has a timestamp of 8 bytes and a relative
/// offset of 4 bytes.
fn read_time_index(path: &Path, base_offset: i64) -> io::Result<Vec<TimeEntry>> {
    let bytes = std::fs::read(path)?;
    let (entries, _) = bytes.as_chunks::<{ time_index::ENTRY_BYTES }>();

    let decode = |entry: &[u8; time_index::ENTRY_BYTES]| {
        let mut fields = entry.as_slice();
        let timestamp = fields.get_i64();
        let offset = base_offset + i64::from(fields.get_i32());
        TimeEntry { timestamp, offset }
    };
    Ok(entries.iter().map(decode).collect())
}
