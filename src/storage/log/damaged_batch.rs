//! Determines where a damaged or torn batch ends, so that recovery does not search its records for the next batch.
//! Producers choose the content of records, so a record may contain a batch with a valid checksum and any offset.

#![deny(clippy::indexing_slicing)]

use std::fs::File;

use crc_fast::{CrcAlgorithm, Digest};
use ottla_base::limits::DECOMPRESSED_BATCH_BYTES_MAX;

use crate::batch::{self, AnyBatch, BatchHeader, HEADER_BYTES, header::CRC_FROM};
use crate::batch_iter::{BatchIter, BatchIterError, PositionedBatch};
use crate::reads::{Blocking, read_up_to};

/// Maximum size of a damaged batch that is skipped: eight times the default of `max.message.bytes`. It limits the loss
/// if both the length and the records of a batch are damaged.
const SKIPPED_BYTES_MAX: usize = 8 << 20;

/// Start of the search for the next valid batch.
#[derive(Clone, Copy)]
pub(super) struct SearchStart {
    pub position: u64,
    /// Lowest offset that the next batch can have.
    pub offset: i64,
    /// Position of `offset`. The number of records between this position and the next batch is unknown.
    pub offset_position: u64,
}

/// Returns where to search after the invalid batch at `damage`, which should start with the offset `expected`.
pub(super) fn search_start(
    file: &File,
    damage: u64,
    size: u64,
    expected: i64,
) -> Result<SearchStart, BatchIterError> {
    let unknown_offsets = |position| SearchStart {
        position,
        offset: expected,
        offset_position: damage,
    };
    if let Some(positioned) = valid_at(file, damage, size)? {
        // Only the offset is wrong.
        return Ok(unknown_offsets(positioned.end()));
    }
    Ok(search_start_from_header(file, damage, size, expected)?.unwrap_or(unknown_offsets(damage + 1)))
}

/// Returns the position and the offset after the invalid batch at `damage`. Corrects a damaged length. Returns `None` if the
/// rest of the header looks damaged, or if the batch exceeds [`SKIPPED_BYTES_MAX`].
pub(super) fn search_start_from_header(
    file: &File,
    damage: u64,
    size: u64,
    expected: i64,
) -> Result<Option<SearchStart>, BatchIterError> {
    let available = usize::try_from(size.saturating_sub(damage)).unwrap_or(usize::MAX);
    let mut bytes = vec![0; available.min(SKIPPED_BYTES_MAX)];
    let filled = read_up_to(file, &mut bytes, damage, Blocking::Allowed);
    bytes.truncate(filled.map_err(|source| BatchIterError::Io {
        position: damage,
        source,
    })?);
    let header = BatchHeader::parse(&bytes).ok();
    let Some(header) = header.filter(|header| looks_intact(header, expected)) else {
        return Ok(None);
    };
    let size_bytes = size_by_checksum(&header, &bytes).unwrap_or(header.size_bytes());
    let end = damage + size_bytes as u64;
    Ok((size_bytes <= SKIPPED_BYTES_MAX).then_some(SearchStart {
        position: end,
        offset: header.next_offset(),
        offset_position: end,
    }))
}

/// Returns whether the header has the expected offset, and its two fields for the number of records agree.
fn looks_intact(header: &BatchHeader, expected: i64) -> bool {
    header.base_offset == expected
        && header.record_count > 0
        && header.last_offset_delta == header.record_count - 1
}

/// Returns the actual size of the batch at the start of `bytes` if only its length is damaged. The batch ends where the
/// checksum matches and a later offset follows. In a compacted log, that need not be the next offset.
fn size_by_checksum(header: &BatchHeader, bytes: &[u8]) -> Option<usize> {
    let later_offsets = header.next_offset()..=header.base_offset.saturating_add(i32::MAX.into());
    let is_later_offset = |window: &[u8]| {
        window
            .try_into()
            .is_ok_and(|offset| later_offsets.contains(&i64::from_be_bytes(offset)))
    };
    let windows = bytes.windows(size_of::<i64>()).enumerate().skip(HEADER_BYTES);
    let (mut digest, mut digested) = (Digest::new(CrcAlgorithm::Crc32Iscsi), CRC_FROM);
    for (end, _) in windows.filter(|(_, window)| is_later_offset(window)) {
        digest.update(bytes.get(digested..end)?);
        digested = end;
        if digest.finalize() == u64::from(header.crc) {
            // A producer can make the checksum match in the middle of a record.
            return has_all_records(*header, bytes.get(HEADER_BYTES..end)?).then_some(end);
        }
    }
    None
}

fn has_all_records(mut header: BatchHeader, body: &[u8]) -> bool {
    header.set_body_bytes(body.len());
    let whole = [header.encode().as_slice(), body].concat();
    batch::records(&whole, DECOMPRESSED_BATCH_BYTES_MAX)
        .is_ok_and(|mut records| records.all(|record| record.is_ok()))
}

/// Returns the valid batch directly after a damaged message of magic 0 or 1. Recovery does not search for such messages,
/// because a compressed message set may contain its inner messages verbatim.
pub(super) fn after_legacy_message(
    file: &File,
    damage: u64,
    size: u64,
) -> Result<Option<PositionedBatch>, BatchIterError> {
    match header_at(file, damage, size)? {
        Some(damaged) if matches!(damaged.batch, AnyBatch::Legacy(_)) => valid_at(file, damaged.end(), size),
        _ => Ok(None),
    }
}

/// Returns the offset of the first record of a valid batch. The header of a compressed message set of magic 0 or 1
/// contains only the last offset.
pub(crate) fn first_record_offset(file: &File, positioned: &PositionedBatch) -> Result<i64, BatchIterError> {
    if let AnyBatch::Current(header) = positioned.batch {
        return Ok(header.base_offset);
    }
    let mut walk = BatchIter::one(file, positioned.position, positioned.end());
    let complete = none_if_invalid(walk.next_complete())?;
    Ok(complete.map_or(positioned.first_offset(), |(found, bytes)| {
        found.batch.first_offset(bytes)
    }))
}

/// Returns the batch at `position` if it is complete and its checksum is valid.
pub(super) fn valid_at(
    file: &File,
    position: u64,
    end: u64,
) -> Result<Option<PositionedBatch>, BatchIterError> {
    let mut walk = BatchIter::one(file, position, end);
    Ok(none_if_invalid(walk.next_complete())?.map(|(positioned, _)| positioned))
}

/// Returns the header at `position` if its batch ends at or before `end`. Does not verify the checksum.
pub(super) fn header_at(
    file: &File,
    position: u64,
    end: u64,
) -> Result<Option<PositionedBatch>, BatchIterError> {
    none_if_invalid(BatchIter::one(file, position, end).next_header())
}

/// Converts an invalid batch to `None`. A read error remains an error, because the bytes on disk may be intact.
pub(super) fn none_if_invalid<T>(
    next: Option<Result<T, BatchIterError>>,
) -> Result<Option<T>, BatchIterError> {
    match next {
        Some(Err(BatchIterError::Batch { .. })) => Ok(None),
        next => next.transpose(),
    }
}
