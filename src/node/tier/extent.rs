//! An extent: the whole batches between two entries of the offset index of a remote segment,
//! verified and in memory.

use std::ops::Range;

use bytes::Bytes;
use ottla_base::background;
use ottla_base::limits::DECOMPRESSED_BATCH_BYTES_MAX;
use ottla_storage::FoundTimestamp;
use ottla_storage::batch::{AnyBatch, find_record};
use ottla_storage::batch_iter::{PositionedBatch, headers_in};

/// Distance between the batches whose positions an extent keeps.
const MARK_INTERVAL_BYTES: u64 = 4 << 10;

pub struct Extent {
    pub batches: Bytes,
    pub offsets: Range<i64>,
    pub has_transactions: bool,
    /// Positions of some batches, each with the end offset of the batch before it.
    marks: Vec<(i64, u64)>,
}

impl Extent {
    /// Verifies the batches, which must be within `limits`. The checksum does not cover their
    /// offsets. Blocks.
    pub fn verified(batches: Bytes, limits: Range<i64>) -> Result<Self, String> {
        let (mut offsets, mut marks, mut has_transactions) =
            (limits.start..limits.start, Vec::new(), false);
        let mut marked_position = 0;
        for found in headers_in(&batches) {
            let found = found.map_err(|error| error.to_string())?;
            let bytes = bytes_of(&batches, &found);
            if !found.batch.crc_is_valid(bytes) {
                return Err(format!(
                    "the batch at byte {} has a wrong checksum",
                    found.position
                ));
            }
            let first_offset = found.batch.first_offset(bytes);
            if first_offset < offsets.end || found.batch.next_offset() > limits.end {
                return Err(format!(
                    "the batch with offset {first_offset} is out of order"
                ));
            }
            if found.position == 0 {
                offsets.start = first_offset;
            } else if found.position - marked_position >= MARK_INTERVAL_BYTES {
                marks.push((offsets.end, found.position));
                marked_position = found.position;
                background::yield_if_due();
            }
            offsets.end = found.batch.next_offset();
            has_transactions |=
                matches!(found.batch, AnyBatch::Current(header) if header.is_transactional());
        }
        Ok(Self {
            batches,
            offsets,
            has_transactions,
            marks,
        })
    }

    /// Returns the batches that end at or after `offset`.
    pub fn batches_from(&self, offset: i64) -> impl Iterator<Item = PositionedBatch> {
        let before = self
            .marks
            .partition_point(|(end, _)| *end <= offset)
            .checked_sub(1);
        let start = before
            .and_then(|mark| self.marks.get(mark))
            .map_or(0, |(_, position)| *position);
        let batches = headers_in(self.batches.get(start as usize..).unwrap_or_default())
            .map_while(Result::ok);
        batches
            .skip_while(move |found| found.batch.last_offset() < offset)
            .map(move |found| PositionedBatch {
                position: start + found.position,
                ..found
            })
    }

    /// Returns `len` bytes from `position` on. A small part is copied, so that a response holds at
    /// most twice its size.
    pub fn part(&self, position: usize, len: usize) -> Bytes {
        let part = self.batches.slice(position..position + len);
        if 2 * len < self.batches.len() {
            return Bytes::copy_from_slice(&part);
        }
        part
    }

    /// Returns the first record at `offsets` whose timestamp is at least `timestamp`. Blocks.
    pub fn search(
        &self,
        offsets: Range<i64>,
        timestamp: i64,
    ) -> Result<Option<FoundTimestamp>, String> {
        let is_wanted = |offset, time| time >= timestamp && offsets.contains(&offset);
        for found in self
            .batches_from(offsets.start)
            .filter(|found| found.batch.max_timestamp() >= timestamp)
        {
            let record = find_record(
                bytes_of(&self.batches, &found),
                DECOMPRESSED_BATCH_BYTES_MAX,
                is_wanted,
            );
            if let Some((offset, timestamp)) = record.map_err(|error| error.to_string())? {
                return Ok(Some(FoundTimestamp {
                    offset,
                    timestamp,
                    leader_epoch: found.batch.leader_epoch(),
                }));
            }
        }
        Ok(None)
    }
}

fn bytes_of<'a>(batches: &'a [u8], found: &PositionedBatch) -> &'a [u8] {
    batches
        .get(found.position as usize..found.end() as usize)
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use ottla_storage::batch::{BatchBuilder, BatchOptions};

    use super::*;

    /// Returns ten batches of one record, whose offsets and timestamps count from 5.
    fn batches() -> Vec<u8> {
        let batch = |offset: i64| {
            let mut builder = BatchBuilder::new(BatchOptions::default());
            builder.append(offset, None, Some(&[0; 1500]), &[]);
            [&offset.to_be_bytes(), builder.build().get(8..).unwrap()].concat()
        };
        (5..15).flat_map(batch).collect()
    }

    #[test]
    fn batches_are_found_by_offset_and_by_time() {
        let extent = Extent::verified(batches().into(), 0..20).unwrap();
        assert_eq!(extent.offsets, 5..15);
        let batch_bytes = extent.batches.len() as u64 / 10;
        for offset in 5..15 {
            let found = extent.batches_from(offset).next().unwrap();
            assert_eq!(
                (found.first_offset(), found.position),
                (offset, (offset as u64 - 5) * batch_bytes)
            );
            assert_eq!(
                extent.search(0..20, offset).unwrap().unwrap().offset,
                offset
            );
        }
        assert!(extent.batches_from(15).next().is_none());
    }

    #[test]
    fn damaged_batches_are_refused() {
        let (mut flipped, mut truncated) = (batches(), batches());
        *flipped.last_mut().unwrap() ^= 1;
        truncated.pop();
        for (batches, limits) in [
            (flipped, 0..20),
            (truncated, 0..20),
            (batches(), 6..20),
            (batches(), 0..14),
        ] {
            assert!(Extent::verified(batches.into(), limits).is_err());
        }
    }
}
