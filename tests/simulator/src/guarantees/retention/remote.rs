//! Checks of tiered storage, which follow the records of `__remote_log_metadata` and the objects.
//!
//! A broker writes a record only after it has made its decision, so the checks run at the first
//! append of the record, even if that is never committed.

use std::collections::BTreeMap;
use std::ops::Range;

use anyhow::Result;
use ottla_base::Uuid;
use ottla_base::ids::{TopicIdPartition, uuid_to_string};
use ottla_storage::batch::BatchHeader;
use ottla_storage::batch::control::EndTxn;
use ottla_tier::format::records::{SegmentRecord, UpdateRecord};

use super::history::{Entry, History, Outcome, Witness, batch_with_base, is_replicated};
use super::limits::Clocks;
use super::log_start::LogStarts;
use crate::guarantees::require;
use crate::kernel::{Changes, InodeId, ROOT_INODE, Volume};
use crate::observer::{World, parse_batches};

pub const STORE_VOLUME: &str = "store";
const OBJECT_SUFFIXES: [&str; 3] = [".log", ".indexes", ".rsm-manifest"];

/// A remote segment whose deletion has not started.
struct Copy {
    started: SegmentRecord,
    /// The batches of the metadata topic that have declared it finished.
    finished_by: Vec<(TopicIdPartition, BatchHeader)>,
    /// The directory of its objects in the store, and their names. The first has the records.
    directory: String,
    objects: [String; 3],
}

impl Copy {
    fn new(started: SegmentRecord) -> Self {
        let partition = &started.id.partition;
        let topic_id = uuid_to_string(partition.topic_id);
        let id = uuid_to_string(started.id.id);
        let name = |suffix| format!("{:020}-{id}{suffix}", started.start_offset);

        Self {
            directory: format!(
                "objects/{}-{topic_id}/{}",
                partition.topic, partition.partition
            ),
            objects: OBJECT_SUFFIXES.map(name),
            finished_by: Vec::new(),
            started,
        }
    }

    fn offsets(&self) -> Range<i64> {
        self.started.start_offset..self.started.end_offset + 1
    }

    fn is_finished(&self) -> bool {
        !self.finished_by.is_empty()
    }

    /// Checks that the objects exist in a directory of the store.
    fn check_objects_exist(&self, store: &Volume, directory: InodeId) -> Result<()> {
        let entries = &store.inode(directory).entries;
        let missing = self
            .objects
            .iter()
            .find(|name| !entries.contains_key(*name));
        require!(
            REMOTE_SEGMENTS_ARE_COMPLETE,
            missing.is_none(),
            "{} lacks the object {missing:?} of a readable segment",
            self.directory
        );
        Ok(())
    }
}

/// The remote segments of each partition, by their ids.
#[derive(Default)]
pub struct RemoteSegments(BTreeMap<TopicIdPartition, BTreeMap<Uuid, Copy>>);

impl RemoteSegments {
    /// Checks the start of a copy.
    pub fn start_copy(
        &mut self,
        world: &World<'_>,
        history: &mut History,
        started: SegmentRecord,
    ) -> Result<()> {
        let end = started.end_offset + 1;
        if let Some(witness) = Witness::on_node(world, started.broker_id, history.id) {
            let outcome = history.commit_until(witness, |it| it.is_stable_before(end))?;
            require!(
                ONLY_STABLE_RECORDS_ARE_UPLOADED,
                outcome != Outcome::Exhausted,
                "{} uploads the records before offset {end}, which is above the last stable offset",
                witness.log
            );
        }

        let copies = self.0.entry(history.id).or_default();
        copies.entry(started.id.id).or_insert(Copy::new(started));
        Ok(())
    }

    /// Checks a copy that the batch `finished_by` of the metadata topic declares finished.
    pub fn finish_copy(
        &mut self,
        world: &World<'_>,
        history: &mut History,
        starts: &LogStarts,
        clocks: &Clocks,
        update: &UpdateRecord,
        finished_by: (TopicIdPartition, BatchHeader),
    ) -> Result<()> {
        // The next leader may already have started to delete the segment.
        let copies = self.0.entry(history.id).or_default();
        let Some(copy) = copies.get_mut(&update.id.id) else {
            return Ok(());
        };
        let mut volumes = world.kernel.volumes.iter();
        let Some(store) = volumes.find(|volume| volume.name == STORE_VOLUME) else {
            return Ok(());
        };

        let directory = store
            .find(ROOT_INODE, &copy.directory)
            .unwrap_or(ROOT_INODE);
        copy.check_objects_exist(store, directory)?;
        copy.finished_by.push(finished_by);
        if history.end() < copy.offsets().end {
            return Ok(());
        }

        let path = format!("{}/{}", copy.directory, copy.objects[0]);
        let object = store.inode(store.find(ROOT_INODE, &path)?).file.written();
        let stored = parse_batches(object);

        // A repair omits the damaged batches below the log start offset. The copy may be the first
        // sign of that offset. If it is not justified, the comparison below fails.
        let is_stored =
            |entry: &Entry| batch_with_base(&stored, entry.batch.header.base_offset).is_some();
        let mut entries = history.entries(copy.offsets()).iter();
        let last_omitted = entries.rfind(|entry| !is_stored(entry));
        let omitted_end = last_omitted.map(|entry| entry.batch.header.next_offset());
        let witness = Witness::on_node(world, update.broker_id, history.id);
        if let Some((end, witness)) = omitted_end.zip(witness) {
            drop(starts.justify(history, witness, clocks, end));
        }

        let entries = history.entries(copy.offsets());
        let committed = entries
            .iter()
            .filter(|it| is_stored(it) || it.batch.header.next_offset() > history.deleted_end)
            .map(|entry| &entry.batch);
        require!(
            REMOTE_SEGMENTS_ARE_COMPLETE,
            stored
                .iter()
                .map(|it| &it.bytes)
                .eq(committed.clone().map(|it| &it.bytes)),
            "{path} differs from the committed offsets {:?}",
            copy.offsets()
        );

        // Retention and readers rely on these fields without looking at the objects.
        let started = &copy.started;
        let newest_ms = committed.map(|batch| batch.header.max_timestamp).max();
        let aborts_records = |entry: &Entry| {
            let is_retained = entry.transaction >= Some(history.deleted_end);
            let is_abort = history.outcome(entry) == Some(EndTxn::Abort);
            entry.batch.header.is_control() && is_abort && is_retained
        };
        require!(
            REMOTE_SEGMENTS_ARE_COMPLETE,
            started.size_bytes as usize == object.len()
                && newest_ms.is_none_or(|ms| ms < 0 || ms == started.max_timestamp_ms)
                && !(started.is_txn_index_empty && entries.iter().any(aborts_records)),
            "{started:?} does not describe {path}"
        );
        Ok(())
    }

    /// Records the start of a deletion. Returns the offset before which it takes the last remote
    /// copy of records away.
    pub fn start_deletion(&mut self, id: TopicIdPartition, segment: Uuid) -> Option<i64> {
        let copies = self.0.get_mut(&id)?;
        let deleted = copies.remove(&segment).filter(Copy::is_finished)?;

        let has_copy = |offset: &i64| {
            let mut finished = copies.values().filter(|copy| copy.is_finished());
            finished.any(|copy| copy.offsets().contains(offset))
        };
        let last_lost = deleted.offsets().rfind(|offset| !has_copy(offset))?;
        Some(last_lost + 1)
    }

    /// Returns whether a batch has a committed remote copy, and exceeds the local retention.
    pub fn permits_local_deletion(
        &self,
        world: &World<'_>,
        history: &History,
        entry: &Entry,
        clocks: &Clocks,
    ) -> bool {
        let header = &entry.batch.header;
        let is_committed_copy = |copy: &Copy| {
            let mut batches = copy.finished_by.iter();
            copy.offsets().contains(&header.base_offset)
                && batches.any(|(id, batch)| is_replicated(world, *id, batch))
        };
        let copies = self.0.get(&history.id);
        let has_copy = copies.is_some_and(|copies| copies.values().any(is_committed_copy));

        // The time of the last write replaces a timestamp in the future (KAFKA-20609).
        let written_ms = clocks.earliest_ms(entry.appended_ms);
        let age_ms = clocks.age_ms(header.max_timestamp.min(written_ms));
        let local = history.limits.local;
        has_copy
            && (age_ms >= local.ms || history.has_bytes_from(header.next_offset(), local.bytes))
    }

    /// Checks that a change of the store has removed no object of a readable segment.
    pub fn check_store(
        &self,
        id: TopicIdPartition,
        store: &Volume,
        changes: &Changes,
    ) -> Result<()> {
        let copies = self.0.get(&id).into_iter().flat_map(BTreeMap::values);
        let mut finished = copies.filter(|copy| copy.is_finished()).peekable();
        let Some(first) = finished.peek() else {
            return Ok(());
        };

        // All segments of a partition share one directory.
        let directory = store
            .find(ROOT_INODE, &first.directory)
            .unwrap_or(ROOT_INODE);
        if !changes.inodes.contains(&directory) {
            return Ok(());
        }
        finished.try_for_each(|copy| copy.check_objects_exist(store, directory))
    }
}
