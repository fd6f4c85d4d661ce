//! Finds the first remote record with a timestamp, for ListOffsets.
//!
//! The largest timestamp of each segment selects the segment, and its time index selects the first
//! *extent*, the run of batches that is the unit of download. Unlike a fetch, the search waits for
//! its downloads.

use std::ops::Range;
use std::sync::Arc;

use ottla_replica::Partition;
use ottla_storage::FoundTimestamp;

use crate::Tier;
use crate::error::{Result, TierError};
use crate::format::indexes::time_entries;
use crate::format::manifest::IndexKind;
use crate::schedule::ReadProgress;
use crate::segments::{Located, RemoteSegment};
use crate::store::LOG;

impl Tier {
    /// Returns the first remote record at `offsets` whose timestamp is at least `timestamp`.
    pub(crate) async fn search_timestamp(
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
            let Located {
                segment,
                end_offset,
            } = located?;

            if segment.max_timestamp_ms >= timestamp {
                let found = self
                    .search_segment(partition, &segment, offset..end_offset, timestamp)
                    .await?;
                if found.is_some() {
                    return Ok(found);
                }
            }
            offset = end_offset;
        }

        Ok(None)
    }

    /// Like [`Self::search_timestamp`], within one segment.
    async fn search_segment(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        segment: &Arc<RemoteSegment>,
        offsets: Range<i64>,
        timestamp: i64,
    ) -> Result<Option<FoundTimestamp>> {
        let layout = self.layout(partition, segment).wait().await?;

        // The time index shows which extents have only older records.
        let mut first_candidate = offsets.start;
        if layout.extent_count() > 1 {
            let index = self.index(&layout, IndexKind::Timestamp).await?;
            let last_older = time_entries(&index, segment.offsets.start)
                .take_while(|(max_timestamp, _)| *max_timestamp < timestamp)
                .last();
            if let Some((_, offset)) = last_older {
                first_candidate = first_candidate.max(offset);
            }
        }

        for number in layout.extent_of(first_candidate)..layout.extent_count() {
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
            if let Some(found) = self.run_cpu_work(search).await? {
                return Ok(Some(found));
            }
        }

        Ok(None)
    }
}
