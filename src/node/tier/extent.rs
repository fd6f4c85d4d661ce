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

/// The unit in which remote segments are downloaded and kept in memory.
pub struct Extent {
    pub batches: Bytes,
    pub offsets: Range<i64>,
    pub has_transactions: bool,
    /// A sparse index, so that a read does not parse all batches before its offset.
    marks: Vec<Mark>,
}

/// The boundary between two batches of an extent.
struct Mark {
    /// The end offset of the batch before the boundary.
    offset: i64,
    position: u64,
}

impl Extent {
    /// Verifies the checksums and the offsets of the batches. The checksum does not cover the base
    /// offset, so the offsets must ascend and lie within `limits`, those of the segment. Blocks.
    pub fn verified(batches: Bytes, limits: Range<i64>) -> Result<Self, String> {
        let mut offsets = limits.start..limits.start;
        let mut has_transactions = false;
        let mut marks = Vec::new();
        let mut marked_position = 0;

        for positioned in headers_in(&batches) {
            let positioned = positioned.map_err(|error| error.to_string())?;
            let bytes = bytes_of(&batches, &positioned);
            let PositionedBatch {
                batch, position, ..
            } = positioned;

            if !batch.crc_is_valid(bytes) {
                return Err(format!("the batch at byte {position} has a wrong checksum"));
            }
            let first_offset = batch.first_offset(bytes);
            if first_offset < offsets.end || batch.next_offset() > limits.end {
                return Err(format!(
                    "the batch with offset {first_offset} is out of order"
                ));
            }

            if position == 0 {
                offsets.start = first_offset;
            } else if position - marked_position >= MARK_INTERVAL_BYTES {
                marks.push(Mark {
                    offset: offsets.end,
                    position,
                });
                marked_position = position;
                background::yield_if_due();
            }

            offsets.end = batch.next_offset();
            has_transactions |=
                matches!(batch, AnyBatch::Current(header) if header.is_transactional());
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
        let start = self.position_before(offset);
        let rest = self.batches.get(start as usize..).unwrap_or_default();

        headers_in(rest)
            .map_while(Result::ok)
            .skip_while(move |positioned| positioned.batch.last_offset() < offset)
            .map(move |positioned| PositionedBatch {
                position: start + positioned.position,
                ..positioned
            })
    }

    /// Returns the position of the last mark at or before `offset`, or 0 if there is none.
    fn position_before(&self, offset: i64) -> u64 {
        let after = self.marks.partition_point(|mark| mark.offset <= offset);
        let mark = after.checked_sub(1).and_then(|index| self.marks.get(index));
        mark.map_or(0, |mark| mark.position)
    }

    /// Returns `len` bytes from `position` on. A slice keeps the whole extent in memory, so a part
    /// of less than half is copied. A response then holds at most twice its size.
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
        let candidates = self
            .batches_from(offsets.start)
            .filter(|positioned| positioned.batch.max_timestamp() >= timestamp);

        for positioned in candidates {
            let bytes = bytes_of(&self.batches, &positioned);
            let record = find_record(bytes, DECOMPRESSED_BATCH_BYTES_MAX, is_wanted)
                .map_err(|error| error.to_string())?;
            if let Some((offset, timestamp)) = record {
                return Ok(Some(FoundTimestamp {
                    offset,
                    timestamp,
                    leader_epoch: positioned.batch.leader_epoch(),
                }));
            }
        }

        Ok(None)
    }
}

fn bytes_of<'a>(batches: &'a [u8], batch: &PositionedBatch) -> &'a [u8] {
    batches
        .get(batch.position as usize..batch.end() as usize)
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
        let mut flipped = batches();
        *flipped.last_mut().unwrap() ^= 1;
        let mut truncated = batches();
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
