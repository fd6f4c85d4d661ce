//! The remote segments of a partition, as a state machine over the records of
//! `__remote_log_metadata`, and the decisions that depend on them.
//!
//! Segments can overlap, because each leader copies its own files. After an unclean election, they
//! can also contain records that the log no longer has. A record with the same offset and leader
//! epoch is the same record, so the [`Lineage`] of a log shows which segments belong to it.
//!
//! A *lineage* is the leader epochs of a log with its end offset. A segment is *finished*, or
//! readable, from its CopyFinished record until its deletion starts. The *local start offset* is
//! the first offset on the disk. *Total retention* is `retention.ms` and `retention.bytes`, which
//! cover both tiers.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::Arc;

use ottla_base::{TopicPartition, Uuid};
use ottla_storage::{EpochStart, Log};

use crate::format::records::{MetadataRecord, SegmentRecord, State, UpdateRecord};
use crate::ranges::merged;

/// The broker id in the metadata of a segment that `ottla tier restore` has copied.
pub const RESTORED_BROKER_ID: i32 = -1;

/// The metadata of a segment in remote storage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteSegment {
    pub id: Uuid,
    pub offsets: Range<i64>,
    pub max_timestamp_ms: i64,
    /// Start time of the copy.
    pub copied_ms: i64,
    pub size_bytes: u32,
    /// The leader epochs of its records.
    pub epochs: Box<[EpochStart]>,
    /// Opaque data of the uploader (KIP-917), which can name another key prefix for the objects.
    pub custom_metadata: Option<Box<[u8]>>,
    /// False if the transaction index is known to be empty (KIP-1058).
    pub may_have_aborts: bool,
    /// Whether `ottla tier restore` has copied the segment.
    pub is_restored: bool,
}

impl From<SegmentRecord> for RemoteSegment {
    fn from(record: SegmentRecord) -> Self {
        let mut epochs: Box<[_]> = record
            .epochs
            .iter()
            .map(|entry| EpochStart {
                epoch: entry.epoch,
                start_offset: entry.start_offset,
            })
            .collect();
        epochs.sort_unstable_by_key(|entry| entry.epoch);

        Self {
            id: record.id.id,
            offsets: record.start_offset..record.end_offset.saturating_add(1),
            max_timestamp_ms: record.max_timestamp_ms,
            copied_ms: record.event_timestamp_ms,
            size_bytes: record.size_bytes.max(0).unsigned_abs(),
            epochs,
            custom_metadata: record.custom_metadata.as_deref().map(Box::from),
            may_have_aborts: !record.is_txn_index_empty,
            is_restored: record.broker_id == RESTORED_BROKER_ID,
        }
    }
}

impl RemoteSegment {
    /// Returns whether only a successor of the leader in `leader_epoch` can have copied the
    /// segment.
    pub fn is_after_epoch(&self, leader_epoch: i32) -> bool {
        self.epochs
            .last()
            .is_some_and(|last| last.epoch > leader_epoch)
    }
}

/// The leader epochs of a log, and its end offset.
pub struct Lineage {
    pub epochs: Vec<EpochStart>,
    pub end_offset: i64,
}

impl Lineage {
    pub fn of(log: &Log) -> Self {
        // The end offset is read first, so that the epochs cover it.
        let end_offset = log.log_end_offset();
        Self {
            epochs: log.epoch_entries(),
            end_offset,
        }
    }

    /// Returns the offset up to which the records of a segment are those of this log.
    ///
    /// The records before the first known epoch cannot be compared. They are accepted, so that the
    /// loss of the leader epoch checkpoint does not lose the remote records.
    pub fn common_end(&self, segment: &RemoteSegment) -> i64 {
        // Each epoch of the segment ends where the next one starts.
        let next_starts = segment.epochs.iter().skip(1).map(|next| next.start_offset);
        let ends = next_starts.chain([segment.offsets.end]);

        // Logs that share a record also share all earlier ones, so the last shared epoch decides.
        // Without one, the common range is empty.
        let end = segment
            .epochs
            .iter()
            .zip(ends)
            .filter_map(|(entry, end)| self.common_end_of_epoch(entry, end))
            .max()
            .unwrap_or(segment.offsets.start);

        // An epoch can be listed with a start beyond the last record of the segment or of the log.
        end.min(segment.offsets.end).min(self.end_offset)
    }

    /// Returns the offset up to which this log shares an epoch of a segment, or `None` if it has
    /// none of its records. In the segment, the epoch lasts from `entry` to `end_in_segment`.
    fn common_end_of_epoch(&self, entry: &EpochStart, end_in_segment: i64) -> Option<i64> {
        let split = self
            .epochs
            .partition_point(|known| known.epoch <= entry.epoch);
        let (up_to_epoch, later_epochs) = self.epochs.split_at(split);

        // The log has skipped the epoch. This cannot be known for one before its first epoch.
        if up_to_epoch
            .last()
            .is_some_and(|last| last.epoch != entry.epoch)
        {
            return None;
        }

        let end_in_log = match later_epochs.first() {
            Some(next) => next.start_offset,
            None => self.end_offset,
        };
        if entry.start_offset >= end_in_log {
            return None;
        }

        Some(end_in_segment.min(end_in_log))
    }
}

/// A segment that has records of a log.
pub struct Located {
    pub segment: Arc<RemoteSegment>,
    /// The end of the records that belong to the log. It is below the end of the segment if the log
    /// lacks the later ones, as after an unclean election.
    pub end_offset: i64,
}

/// The limits of total retention, where −1 means none.
pub struct Retention {
    pub oldest_timestamp_ms: i64,
    pub bytes: i64,
    /// Size of the records that are only on the disk.
    pub local_bytes: u64,
}

/// The remote segments of a partition, of all lineages.
#[derive(Debug)]
pub struct PartitionSegments {
    pub name: TopicPartition,
    /// The readable segments, by start offset.
    finished: BTreeMap<(i64, Uuid), Arc<RemoteSegment>>,
    /// The start offsets of `finished`.
    starts: HashMap<Uuid, i64>,
    /// The segments that are being copied or deleted.
    unfinished: HashMap<Uuid, (State, Arc<RemoteSegment>)>,
    /// The largest end offset of the readable segments that were deleted, or 0 if none were.
    deleted_end: i64,
}

impl PartitionSegments {
    pub fn new(name: TopicPartition) -> Self {
        Self {
            name,
            finished: BTreeMap::new(),
            starts: HashMap::new(),
            unfinished: HashMap::new(),
            deleted_end: 0,
        }
    }

    /// Applies a record. Like Apache Kafka, ignores transitions that are not valid.
    pub fn apply(&mut self, record: MetadataRecord) {
        match record {
            MetadataRecord::Segment(record) => self.add(record),
            MetadataRecord::Update(record) => self.update(&record),
        }
    }

    fn add(&mut self, record: SegmentRecord) {
        let id = record.id.id;
        let has_valid_offsets = (0..=record.end_offset).contains(&record.start_offset);
        let starts_copy = record.state == State::CopyStarted as i8;

        if has_valid_offsets && starts_copy && self.state(id).is_none() {
            let segment = Arc::new(RemoteSegment::from(record));
            self.unfinished.insert(id, (State::CopyStarted, segment));
        }
    }

    /// Changes the state of a segment. Does nothing if the segment or the new state is unknown.
    fn update(&mut self, record: &UpdateRecord) {
        let id = record.id.id;
        let Some(old_state) = self.state(id) else {
            return;
        };
        let Some(new_state) = State::of(record.state) else {
            return;
        };

        match (old_state, new_state) {
            (State::CopyStarted, State::CopyFinished) => {
                self.make_readable(id, record.custom_metadata.as_deref());
            }
            (State::CopyStarted, State::DeleteStarted) => {
                if let Some((state, _)) = self.unfinished.get_mut(&id) {
                    *state = State::DeleteStarted;
                }
            }
            (State::CopyFinished, State::DeleteStarted) => self.make_unreadable(id),
            (State::DeleteStarted, State::DeleteFinished) => {
                self.unfinished.remove(&id);
            }
            _ => {}
        }
    }

    /// Moves a segment whose copy has finished to the readable ones.
    fn make_readable(&mut self, id: Uuid, custom_metadata: Option<&[u8]>) {
        let Some((_, mut segment)) = self.unfinished.remove(&id) else {
            return;
        };
        Arc::make_mut(&mut segment).custom_metadata = custom_metadata.map(Box::from);

        self.starts.insert(id, segment.offsets.start);
        self.finished.insert((segment.offsets.start, id), segment);
    }

    /// Moves a readable segment to those that are being deleted.
    fn make_unreadable(&mut self, id: Uuid) {
        let Some(start_offset) = self.starts.remove(&id) else {
            return;
        };
        let Some(segment) = self.finished.remove(&(start_offset, id)) else {
            return;
        };

        self.deleted_end = self.deleted_end.max(segment.offsets.end);
        self.unfinished.insert(id, (State::DeleteStarted, segment));
    }

    /// Returns `None` for a segment that is unknown or deleted.
    pub fn state(&self, id: Uuid) -> Option<State> {
        if let Some((state, _)) = self.unfinished.get(&id) {
            return Some(*state);
        }
        self.starts.contains_key(&id).then_some(State::CopyFinished)
    }

    /// Returns the readable segments, by start offset.
    pub fn finished(&self) -> impl DoubleEndedIterator<Item = &Arc<RemoteSegment>> {
        self.finished.values()
    }

    /// Returns the restored segment with the newest records: the one with the latest leader epoch.
    ///
    /// The offsets alone do not identify it, because a segment that an unclean election has
    /// discarded can have higher ones. Returns `None` once any segment was deleted: that may have
    /// been the newest one, and a discarded segment would then take its place.
    pub fn last_restored(&self) -> Option<&Arc<RemoteSegment>> {
        if self.deleted_end != 0 {
            return None;
        }

        // The restored segments come first, because the log continues after them.
        self.finished()
            .take_while(|segment| segment.is_restored)
            .max_by_key(|segment| {
                let last_epoch = segment.epochs.last().map(|last| last.epoch);
                (last_epoch, segment.offsets.end)
            })
    }

    /// Returns the segments that are being copied, or those that are being deleted.
    pub fn unfinished(&self, state: State) -> impl Iterator<Item = &Arc<RemoteSegment>> {
        self.unfinished
            .values()
            .filter(move |(current, _)| *current == state)
            .map(|(_, segment)| segment)
    }

    /// Returns the readable segments that contain `offset`, in any lineage.
    pub fn containing(&self, offset: i64) -> impl Iterator<Item = &Arc<RemoteSegment>> {
        self.finished
            .range(..=(offset, Uuid::max()))
            .rev()
            .map(|(_, segment)| segment)
            .filter(move |segment| offset < segment.offsets.end)
    }

    /// Returns a segment that has the record of the log at `offset`.
    pub fn find(&self, offset: i64, lineage: &Lineage) -> Option<Located> {
        self.containing(offset).find_map(|segment| {
            let end_offset = lineage.common_end(segment);
            (offset < end_offset).then(|| Located {
                segment: segment.clone(),
                end_offset,
            })
        })
    }

    /// Returns the first offset from `local_start` on that has no remote copy. A segment counts
    /// only if all its records belong to the log, because a new follower continues at its end.
    pub fn tiered_end(&self, local_start: i64, lineage: &Lineage) -> i64 {
        let is_complete =
            |segment: &&Arc<RemoteSegment>| lineage.common_end(segment) == segment.offsets.end;

        let mut end = local_start;
        while let Some(segment) = self.containing(end).find(is_complete) {
            end = segment.offsets.end;
        }
        end
    }

    /// Returns the segments of the log with records at `offsets`, except those that add nothing to
    /// the previous ones.
    pub fn of_log(&self, offsets: Range<i64>, lineage: &Lineage) -> Vec<Located> {
        let candidates = self
            .finished()
            .take_while(|segment| segment.offsets.start < offsets.end);

        let mut located: Vec<Located> = Vec::new();
        for segment in candidates {
            let end = lineage.common_end(segment);
            let covered_end = located.last().map_or(offsets.start, |last| last.end_offset);

            // Skips a segment that the previous ones cover, or that shares no record with the log.
            if end <= covered_end.max(segment.offsets.start) {
                continue;
            }

            // A previous segment with the same start offset has no record that this one lacks.
            located.pop_if(|previous| previous.segment.offsets.start >= segment.offsets.start);
            located.push(Located {
                segment: segment.clone(),
                end_offset: end,
            });
        }

        located
    }

    /// Returns the ranges of the log whose segments have no abort marker, in order. Offsets without
    /// a segment are in none of them.
    pub fn without_aborts(&self, offsets: Range<i64>, lineage: &Lineage) -> Vec<Range<i64>> {
        let ranges = self
            .of_log(offsets.clone(), lineage)
            .into_iter()
            .filter(|located| !located.segment.may_have_aborts)
            .map(|located| located.segment.offsets.start..located.end_offset.min(offsets.end));
        merged(ranges)
    }

    /// Returns the first of the `offsets` of the log that no segment has.
    pub fn first_missing(&self, offsets: Range<i64>, lineage: &Lineage) -> Option<i64> {
        let mut offset = offsets.start;
        while offset < offsets.end {
            match self.find(offset, lineage) {
                Some(located) => offset = located.end_offset,
                None => return Some(offset),
            }
        }

        None
    }

    /// Returns the last range of the `offsets` of the log that no segment has.
    pub fn last_missing(&self, offsets: Range<i64>, lineage: &Lineage) -> Option<Range<i64>> {
        // From the last segment backwards, each one shortens the range until one leaves a gap.
        let mut missing = offsets.clone();
        for located in self.of_log(offsets, lineage).iter().rev() {
            if located.end_offset < missing.end {
                return Some(located.end_offset..missing.end);
            }
            missing.end = missing.end.min(located.segment.offsets.start);
        }

        (!missing.is_empty()).then_some(missing)
    }

    /// Detects a log that has lost all its remote segments, as after the loss of a log directory or
    /// an unclean election. Returns the offsets of the segments from `log_start` on, if none of
    /// them shares a record with the log.
    ///
    /// Two kinds of segments are not reported: those of a leader after `leader_epoch`, and restored
    /// ones, because the log is empty until the restore ends.
    pub fn detached(
        &self,
        log_start: i64,
        leader_epoch: i32,
        lineage: &Lineage,
    ) -> Option<Range<i64>> {
        let retained = || {
            self.finished()
                .filter(|segment| segment.offsets.end > log_start)
        };

        if retained().any(|segment| lineage.common_end(segment) > segment.offsets.start) {
            return None;
        }

        retained()
            .filter(|segment| !segment.is_restored && !segment.is_after_epoch(leader_epoch))
            .map(|segment| segment.offsets.clone())
            .reduce(|all, next| all.start..all.end.max(next.end))
    }

    /// Returns the unfinished copies that can be deleted safely, because each of their records is
    /// below `log_start` or in a finished segment.
    ///
    /// Any other unfinished copy must stay. Its CopyFinished record may exist without this broker
    /// having read it yet, and the segment may then be the only copy of its records.
    pub fn redundant_copies(
        &self,
        log_start: i64,
        lineage: &Lineage,
    ) -> impl Iterator<Item = &Arc<RemoteSegment>> {
        self.unfinished(State::CopyStarted).filter(move |segment| {
            let offsets = segment.offsets.start.max(log_start)..segment.offsets.end;
            self.first_missing(offsets, lineage).is_none()
        })
    }

    /// Returns the largest end offset of the segments whose deletion is recorded, or 0.
    pub fn deleted_end(&self) -> i64 {
        self.deleted_end
    }

    /// Returns the offset below which the records are known to be deleted. `remote` is the range
    /// from the log start offset to the local start offset.
    ///
    /// The log start offset is checkpointed and replicated with a delay. A new leader can therefore
    /// have a log start offset below segments that its predecessor has deleted. A missing segment
    /// alone does not prove a deletion, because its metadata could be lost.
    pub fn deleted_before(&self, remote: Range<i64>, lineage: &Lineage) -> i64 {
        let segments = self.of_log(remote.clone(), lineage);
        let first_readable = segments
            .first()
            .map_or(remote.end, |first| first.segment.offsets.start);
        let first_epoch_start = lineage
            .epochs
            .first()
            .map_or(remote.end, |first| first.start_offset);

        // There are two proofs: the leader epochs were truncated up to an offset, or the metadata
        // records the deletion of a segment that ends there.
        let proven_end = first_epoch_start.max(self.deleted_end);

        // The result never passes a readable segment, and never lowers the log start offset.
        let deleted_end = proven_end.min(first_readable);
        deleted_end.max(remote.start)
    }
}

impl Retention {
    /// Returns the end of the leading `segments` that exceed the limit of size or of age, or `None`
    /// if the first one is retained.
    pub fn expired_end(&self, segments: &[Located]) -> Option<i64> {
        let surplus_end = self.surplus_end(segments);

        let mut expired_end = None;
        for located in segments {
            let is_surplus = surplus_end.is_some_and(|end| located.end_offset <= end);
            let is_too_old = located.segment.max_timestamp_ms < self.oldest_timestamp_ms;
            if !is_surplus && !is_too_old {
                break;
            }
            expired_end = Some(located.end_offset);
        }

        expired_end
    }

    /// Returns the offset below which the segments exceed `retention.bytes`, if any do.
    ///
    /// The sizes are added from the newest segment backwards until they reach the limit. All older
    /// segments are surplus. A segment counts only with its whole size, so one that overlaps a
    /// newer segment, or belongs to the log only partly, does not count.
    fn surplus_end(&self, segments: &[Located]) -> Option<i64> {
        let limit_bytes = u64::try_from(self.bytes).ok()?;
        let mut kept_bytes = self.local_bytes;

        // The start of the oldest segment that is counted so far. The loop runs from new to old.
        let mut kept_start: Option<i64> = None;

        for Located {
            segment,
            end_offset,
        } in segments.iter().rev()
        {
            let overlaps_kept = kept_start.is_some_and(|kept_start| *end_offset > kept_start);
            if overlaps_kept {
                continue;
            }

            if kept_bytes >= limit_bytes {
                return Some(*end_offset);
            }

            let is_complete = *end_offset == segment.offsets.end;
            if is_complete {
                kept_bytes += u64::from(segment.size_bytes);
                kept_start = Some(segment.offsets.start);
            }
        }

        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::records::{SegmentEpoch, SegmentId};

    fn lineage(epochs: &[(i32, i64)], end_offset: i64) -> Lineage {
        let epochs = epochs.iter().map(|&(epoch, start_offset)| EpochStart {
            epoch,
            start_offset,
        });
        Lineage {
            epochs: epochs.collect(),
            end_offset,
        }
    }

    fn id(number: u128) -> SegmentId {
        SegmentId {
            id: Uuid::from_u128(number),
            ..SegmentId::default()
        }
    }

    fn update(segments: &mut PartitionSegments, number: u128, state: State) {
        segments.apply(MetadataRecord::Update(UpdateRecord {
            id: id(number),
            state: state as i8,
            ..UpdateRecord::default()
        }));
    }

    /// Returns finished segments with these epochs and end offsets. The ids count from 0, and the
    /// timestamps are the end offsets.
    fn finished(list: &[(&[(i32, i64)], i64)]) -> PartitionSegments {
        let mut segments = PartitionSegments::new(TopicPartition::new("t", 0));
        for (number, (epochs, end)) in (0..).zip(list) {
            let entries = epochs.iter().map(|&(epoch, start_offset)| SegmentEpoch {
                epoch,
                start_offset,
            });
            segments.apply(MetadataRecord::Segment(SegmentRecord {
                id: id(number),
                start_offset: epochs[0].1,
                end_offset: end - 1,
                max_timestamp_ms: *end,
                epochs: entries.collect(),
                size_bytes: 100,
                ..SegmentRecord::default()
            }));
            update(&mut segments, number, State::CopyFinished);
        }

        segments
    }

    fn numbers(located: impl IntoIterator<Item = Located>) -> Vec<(u128, i64)> {
        located
            .into_iter()
            .map(|located| (located.segment.id.as_u128(), located.end_offset))
            .collect()
    }

    #[test]
    fn the_last_missing_offsets_are_found_before_between_and_after_the_segments() {
        let segments = finished(&[(&[(0, 5)], 10), (&[(0, 8)], 20), (&[(0, 30)], 40)]);
        let missing = |offsets| segments.last_missing(offsets, &lineage(&[(0, 0)], 100));

        assert_eq!(
            [0..50, 0..35, 0..25, 0..20, 5..20, 22..40, 30..40, 50..50].map(missing),
            [
                Some(40..50),
                Some(20..30),
                Some(20..25),
                Some(0..5),
                None,
                Some(22..30),
                None,
                None
            ]
        );
    }

    #[test]
    fn segments_are_detached_only_if_the_log_has_none_of_them() {
        let segments = finished(&[(&[(1, 0)], 10), (&[(1, 10)], 20)]);

        assert_eq!(
            segments.detached(0, 2, &lineage(&[(2, 0)], 30)),
            Some(0..20)
        );
        assert_eq!(segments.detached(0, 2, &lineage(&[], 0)), Some(0..20));
        assert_eq!(
            segments.detached(0, 2, &lineage(&[(1, 0), (2, 5)], 30)),
            None
        );
        assert_eq!(segments.detached(20, 2, &lineage(&[(2, 20)], 30)), None);

        // An outdated leader sees the segments of its successor.
        assert_eq!(segments.detached(0, 0, &lineage(&[(0, 0)], 0)), None);
    }

    #[test]
    fn diverged_records_are_not_read_and_not_counted_as_copied() {
        let segments = finished(&[(&[(0, 0)], 10), (&[(0, 10), (1, 15)], 20), (&[(1, 20)], 30)]);
        // The new leader had the records up to offset 17.
        let log = lineage(&[(0, 0), (1, 15), (2, 17)], 40);

        assert_eq!(numbers(segments.find(16, &log)), [(1, 17)]);
        assert!(segments.find(17, &log).is_none() && segments.find(25, &log).is_none());
        assert_eq!(segments.tiered_end(0, &log), 10);
        assert_eq!(numbers(segments.of_log(0..40, &log)), [(0, 10), (1, 17)]);
    }

    #[test]
    fn a_follower_counts_only_segments_that_it_has_completely() {
        let segments = finished(&[(&[(0, 0)], 10), (&[(0, 10)], 20)]);
        assert_eq!(segments.tiered_end(0, &lineage(&[(0, 0)], 19)), 10);
        assert_eq!(segments.tiered_end(0, &lineage(&[(0, 0)], 20)), 20);
    }

    #[test]
    fn records_before_a_hole_are_not_counted_as_copied() {
        let segments = finished(&[(&[(0, 10)], 20)]);
        let log = lineage(&[(0, 0)], 30);

        assert_eq!(segments.tiered_end(5, &log), 5);
        assert_eq!(segments.tiered_end(12, &log), 20);
    }

    #[test]
    fn overlapping_segments_are_counted_once() {
        let segments = finished(&[
            (&[(0, 0)], 10),
            (&[(0, 0)], 12),
            (&[(0, 2)], 11),
            (&[(0, 8)], 20),
        ]);

        assert_eq!(
            numbers(segments.of_log(0..20, &lineage(&[(0, 0)], 30))),
            [(1, 12), (3, 20)]
        );
    }

    #[test]
    fn the_search_for_aborts_skips_neither_segments_with_aborts_nor_holes() {
        let mut segments = finished(&[
            (&[(0, 0)], 10),
            (&[(0, 10)], 20),
            (&[(0, 20)], 30),
            (&[(0, 30)], 40),
            (&[(0, 50)], 60),
        ]);
        for segment in segments.finished.values_mut() {
            Arc::make_mut(segment).may_have_aborts = segment.offsets.start == 20;
        }

        let log = lineage(&[(0, 0), (1, 55)], 70);
        assert_eq!(
            segments.without_aborts(0..70, &log),
            [0..20, 30..40, 50..55]
        );
    }

    #[test]
    fn segments_survive_the_loss_of_their_leader_epochs() {
        let segments = finished(&[(&[(0, 0), (1, 5)], 10)]);
        let log = lineage(&[(3, 10)], 20);

        assert_eq!(numbers(segments.find(2, &log)), [(0, 10)]);
        assert_eq!(segments.deleted_before(0..10, &log), 0);
    }

    #[test]
    fn the_log_start_advances_only_over_records_that_were_deleted() {
        let mut segments = finished(&[(&[(0, 10)], 20), (&[(0, 20)], 30)]);
        let log = lineage(&[(0, 0)], 40);

        assert_eq!(segments.deleted_before(0..30, &log), 0);
        assert_eq!(segments.deleted_before(0..30, &lineage(&[(0, 10)], 40)), 10);

        update(&mut segments, 0, State::DeleteStarted);
        assert_eq!(segments.deleted_before(0..30, &log), 20);
    }

    #[test]
    fn a_segment_that_is_being_deleted_does_not_become_readable() {
        let mut segments = finished(&[(&[(0, 0)], 10)]);
        update(&mut segments, 0, State::DeleteFinished);
        assert_eq!(segments.finished().count(), 1);

        for state in [
            State::DeleteStarted,
            State::CopyFinished,
            State::DeleteStarted,
        ] {
            update(&mut segments, 0, state);
            assert_eq!(segments.state(Uuid::nil()), Some(State::DeleteStarted));
        }

        update(&mut segments, 0, State::DeleteFinished);
        assert_eq!(segments.state(Uuid::nil()), None);
    }

    #[test]
    fn an_unfinished_copy_is_kept_until_other_segments_have_its_records() {
        let mut segments = finished(&[(&[(0, 0)], 10), (&[(0, 15)], 20)]);
        let log = lineage(&[(0, 0)], 30);
        segments.apply(MetadataRecord::Segment(SegmentRecord {
            id: id(9),
            start_offset: 10,
            end_offset: 19,
            ..SegmentRecord::default()
        }));

        assert_eq!(
            [0, 14, 15, 20].map(|log_start| segments.redundant_copies(log_start, &log).count()),
            [0, 0, 1, 1]
        );
    }

    #[test]
    fn discarded_records_never_end_a_restored_log() {
        let mut segments = finished(&[(&[(0, 0)], 20), (&[(0, 5), (1, 8)], 10)]);
        segments
            .finished
            .values_mut()
            .for_each(|segment| Arc::make_mut(segment).is_restored = true);
        assert_eq!(segments.last_restored().unwrap().offsets.end, 10);

        update(&mut segments, 1, State::DeleteStarted);
        assert_eq!(segments.last_restored(), None);
    }

    #[test]
    fn retention_does_not_count_an_overlap_twice() {
        let segments = finished(&[(&[(0, 0)], 10), (&[(0, 10)], 20), (&[(0, 11)], 21)]);
        let located = segments.of_log(0..21, &lineage(&[(0, 0)], 21));

        for (bytes, end) in [(200, None), (100, Some(10))] {
            let retention = Retention {
                oldest_timestamp_ms: -1,
                bytes,
                local_bytes: 0,
            };
            assert_eq!(retention.expired_end(&located), end, "{bytes}");
        }
    }

    #[test]
    fn retention_deletes_whole_segments_from_the_start() {
        let segments = finished(&[(&[(0, 0)], 10), (&[(0, 10)], 20), (&[(0, 20)], 30)]);
        let located = segments.of_log(0..30, &lineage(&[(0, 0)], 40));

        for (oldest_timestamp_ms, bytes, end) in [
            (-1, -1, None),
            (20, -1, Some(10)),
            (21, -1, Some(20)),
            (-1, 251, None),
            (-1, 250, Some(10)),
            (-1, 0, Some(30)),
        ] {
            let retention = Retention {
                oldest_timestamp_ms,
                bytes,
                local_bytes: 50,
            };
            assert_eq!(
                retention.expired_end(&located),
                end,
                "{oldest_timestamp_ms} {bytes}"
            );
        }
    }
}
