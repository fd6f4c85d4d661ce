//! The batches of each replica, as the page cache of its machine has them.
//!
//! The observer reads the segments again after each file call that changes them. It shares only the
//! format of a batch with the node. A replica is a directory such as `stream-0` or, during a move
//! between log directories, `stream-0.ID-future`. Deleted and stray directories do not count.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use anyhow::Result;
use bytes::Bytes;
use ottla_base::Uuid;
use ottla_base::ids::{METADATA_TOPIC, METADATA_TOPIC_ID, TopicIdPartition, uuid_from_string};
use ottla_storage::batch::control::{EndTxn, end_txn_of};
use ottla_storage::batch::header::MAGIC_AT;
use ottla_storage::batch::{BatchHeader, Record, crc_is_valid, records_shared};

use super::is_scenario;
use crate::kernel::{Changes, Inode, InodeId, Kernel, ROOT_INODE, SECTOR_BYTES, Volume, VolumeId};

/// A limit for the decompressed size of a batch that never applies.
const RECORDS_BYTES_MAX: usize = 1 << 30;

/// A volume and the inode of a replica's directory. It stays the same if the directory is renamed.
pub type LogId = (VolumeId, InodeId);

/// A record batch with a valid checksum.
#[derive(Clone)]
pub struct Batch {
    pub header: BatchHeader,
    /// The whole batch, with its header.
    pub bytes: Bytes,
}

impl Batch {
    /// Returns a value that is equal for copies of a batch, and differs after a compaction has
    /// rewritten it. The checksum does not cover the offset and the epoch.
    pub fn identity(&self) -> (i64, i32, u32) {
        let header = &self.header;
        (header.base_offset, header.leader_epoch, header.crc)
    }

    pub fn records(&self) -> Result<Vec<Record>> {
        let records = records_shared(&self.bytes, RECORDS_BYTES_MAX)?;
        Ok(records.collect::<Result<_, _>>()?)
    }

    /// Returns the outcome and the coordinator epoch of a transaction marker.
    pub fn marker(&self) -> Option<(EndTxn, i32)> {
        end_txn_of(&self.header, &self.bytes).ok().flatten()
    }
}

impl fmt::Display for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let header = &self.header;
        write!(
            f,
            "offsets {} to {} of epoch {}",
            header.base_offset,
            header.last_offset(),
            header.leader_epoch
        )
    }
}

/// Returns the batches at the start of `bytes`, up to the first incomplete or damaged one.
pub fn parse_batches(mut bytes: &[u8]) -> Vec<Batch> {
    let mut batches = Vec::new();
    while let Ok(header) = BatchHeader::parse(bytes)
        && let Some((batch, rest)) = bytes.split_at_checked(header.size_bytes())
        && crc_is_valid(batch)
    {
        batches.push(Batch {
            header,
            bytes: Bytes::copy_from_slice(batch),
        });
        bytes = rest;
    }
    batches
}

/// A segment file.
#[derive(Clone)]
pub struct Segment {
    pub base_offset: i64,
    /// `None` if the file is gone, and the segment that replaces it has no final name yet.
    pub inode: Option<InodeId>,
    pub batches: Vec<Batch>,
    /// The size of `batches`.
    pub size_bytes: usize,
    /// Whether an incomplete or damaged batch follows `batches`.
    pub has_invalid_tail: bool,
    /// The position at which the next append starts, even if it follows damage.
    append_position: usize,
    /// The [`generation`](crate::kernel::File::generation) of the file when it was read.
    generation: u64,
}

/// One replica of a partition, or of the metadata log.
#[derive(Clone)]
pub struct Log {
    pub id: LogId,
    pub node: i32,
    pub topic: String,
    pub partition: i32,
    /// `None` while the directory has no valid `partition.metadata`.
    pub topic_id: Option<Uuid>,
    /// Whether this is the target of a move between log directories.
    pub is_future: bool,
    /// In the order of their base offsets.
    pub segments: Vec<Segment>,
    /// The files of merged segments that a power loss has brought back. Startup removes them.
    merged_files: BTreeSet<InodeId>,
}

impl Log {
    pub fn partition_id(&self) -> Option<TopicIdPartition> {
        Some(TopicIdPartition {
            topic_id: self.topic_id?,
            partition: self.partition,
        })
    }

    pub fn is_metadata(&self) -> bool {
        self.topic == METADATA_TOPIC
    }

    pub fn batches(&self) -> impl DoubleEndedIterator<Item = &Batch> + Clone {
        self.segments.iter().flat_map(|segment| &segment.batches)
    }

    /// Returns the batches that end at or after `offset`.
    pub fn batches_from(&self, offset: i64) -> impl Iterator<Item = &Batch> + Clone {
        self.segments.iter().flat_map(move |segment| {
            let batches = &segment.batches;
            &batches[batches.partition_point(|batch| batch.header.last_offset() < offset)..]
        })
    }

    /// Returns the batch whose range of offsets contains `offset`.
    pub fn batch_at(&self, offset: i64) -> Option<&Batch> {
        let next = self.batches_from(offset).next()?;
        (next.header.base_offset <= offset).then_some(next)
    }

    /// Returns the base offset of the first segment, or 0 if there is none. The log start offset
    /// may be higher, or lower with tiered storage.
    pub fn local_start_offset(&self) -> i64 {
        self.segments.first().map_or(0, |first| first.base_offset)
    }

    pub fn end_offset(&self) -> i64 {
        let Some(active) = self.segments.last() else {
            return 0;
        };
        let last = active.batches.last();
        last.map_or(active.base_offset, |batch| batch.header.next_offset())
    }

    /// Returns whether the leader epochs start at the end of the log. If segments were lost or are
    /// in remote storage, the first epoch starts earlier.
    pub fn has_deleted_all_records(&self, kernel: &Kernel) -> bool {
        let checkpoint = self.file(kernel, "leader-epoch-checkpoint");
        let text = String::from_utf8_lossy(checkpoint.unwrap_or_default());

        // The entries follow the lines with the version and the count.
        let first = text.lines().nth(2).and_then(|line| line.split_once(' '));
        first.is_some_and(|(_, start)| start.parse() == Ok(self.end_offset()))
    }

    /// Returns the offset up to which the log is certain to survive a power loss. This requires
    /// syncs of its segments and of their directory.
    pub fn synced_end_offset(&self, kernel: &Kernel) -> i64 {
        self.synced_end_offset_from(kernel, 0)
    }

    /// Like [`Self::synced_end_offset`], but ignores the segments before the index `first`.
    pub fn synced_end_offset_from(&self, kernel: &Kernel, first: usize) -> i64 {
        let volume = &kernel.volumes[self.id.0];
        let synced_files: BTreeSet<_> = self.directory(kernel).synced_entries.values().collect();

        for segment in self.segments.iter().skip(first) {
            // The segment that replaces a detached one is already synced.
            let Some(inode) = segment.inode else { continue };
            let synced_bytes = if synced_files.contains(&inode) {
                let file = &volume.inode(inode).file;
                file.first_unsynced_byte().unwrap_or(usize::MAX)
            } else {
                0
            };
            if synced_bytes >= segment.size_bytes {
                continue;
            }

            let mut end = 0;
            for batch in &segment.batches {
                end += batch.bytes.len();
                if end > synced_bytes {
                    return batch.header.base_offset;
                }
            }
        }
        self.end_offset()
    }

    /// Returns the directory of a log that still exists.
    pub fn directory<'a>(&self, kernel: &'a Kernel) -> &'a Inode {
        kernel.volumes[self.id.0].inode(self.id.1)
    }

    /// Returns the content of a file in the directory of a log that still exists.
    pub fn file<'a>(&self, kernel: &'a Kernel, name: &str) -> Option<&'a [u8]> {
        let inode = self.directory(kernel).entries.get(name)?;
        Some(kernel.volumes[self.id.0].inode(*inode).file.written())
    }

    /// Reads what has changed in the directory. `is_remounted` discards all that was read before.
    fn refresh(&mut self, volume: &Volume, is_remounted: bool) -> Difference {
        let directory = volume.inode(self.id.1);
        self.topic_id = self.read_topic_id(volume, directory);

        let mut vanished = std::mem::take(&mut self.segments);
        let is_swapping = directory
            .entries
            .keys()
            .any(|name| name.ends_with(".log.swap"));

        // A power loss can undo the last renames of a swap, and so bring back segments that the
        // new one has already replaced. The next start removes them again.
        let has_file = |old: &Segment| {
            directory
                .entries
                .contains_key(&format!("{:020}.log", old.base_offset))
        };
        let replaced: Vec<_> = vanished
            .iter()
            .filter(|old| is_swapping && !has_file(old))
            .filter_map(|old| Some(old.base_offset..old.batches.last()?.header.next_offset()))
            .collect();

        let mut difference = Difference::default();
        for (name, &inode) in &directory.entries {
            let Some(base_offset) = name.strip_suffix(".log").and_then(|stem| stem.parse().ok())
            else {
                continue;
            };

            if replaced.iter().any(|range| range.contains(&base_offset)) {
                continue;
            }

            // Without an ordered journal, the merged segment can also keep its final name.
            let previous = self.segments.last().and_then(|it| it.batches.last());
            let is_covered = previous.is_some_and(|it| it.header.last_offset() >= base_offset);
            let has_returned =
                is_remounted && vanished.iter().all(|old| old.base_offset != base_offset);
            if is_covered && (has_returned || self.merged_files.contains(&inode)) {
                self.merged_files.insert(inode);
                continue;
            }

            let file = &volume.inode(inode).file;
            let known = vanished.iter().position(|old| {
                !is_remounted && old.inode == Some(inode) && old.generation == file.generation
            });
            let mut segment = match known {
                Some(index) => vanished.remove(index),
                None => Segment::empty(base_offset, inode, file.generation),
            };
            segment.read_more(file.written(), &mut difference);
            self.segments.push(segment);
        }

        // A compaction or a repair removes the old segments before the new one gets its final name.
        // After a crash in between, the next start completes the swap. Until then, the old segments
        // represent the new one. No swap replaces the last segment, but a truncation can remove it.
        for old in vanished {
            let position = self
                .segments
                .binary_search_by_key(&old.base_offset, |segment| segment.base_offset);
            match position {
                Err(index) if is_swapping && index < self.segments.len() => {
                    self.segments.insert(index, old.pending_swap())
                }
                _ => difference.removed.push(old),
            }
        }
        difference
    }

    fn read_topic_id(&self, volume: &Volume, directory: &Inode) -> Option<Uuid> {
        if self.is_metadata() {
            return Some(METADATA_TOPIC_ID);
        }

        let inode = directory.entries.get("partition.metadata")?;
        let text = str::from_utf8(volume.inode(*inode).file.written()).ok()?;
        let (_, id) = text.split_once("topic_id: ")?;
        uuid_from_string(id.trim())
    }
}

impl fmt::Display for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let future = if self.is_future { " (future)" } else { "" };
        write!(
            f,
            "{}-{}{future} on node {}",
            self.topic, self.partition, self.node
        )
    }
}

impl Segment {
    fn empty(base_offset: i64, inode: InodeId, generation: u64) -> Self {
        Self {
            base_offset,
            inode: Some(inode),
            batches: Vec::new(),
            size_bytes: 0,
            has_invalid_tail: false,
            append_position: 0,
            generation,
        }
    }

    /// Adds the batches that were appended to the file, and reports them in `difference`.
    fn read_more(&mut self, content: &[u8], difference: &mut Difference) {
        let size_of = |batches: &[Batch]| batches.iter().map(|it| it.bytes.len()).sum::<usize>();
        let mut added = parse_batches(&content[self.size_bytes..]);
        added.truncate(self.count_before_torn_offset(&added));

        if added.is_empty() && self.has_invalid_tail {
            let appended = parse_batches(content.get(self.append_position..).unwrap_or_default());
            self.append_position += size_of(&appended);
            difference.after_damage.extend(appended);
        } else {
            self.append_position = content.len();
        }

        self.size_bytes += size_of(&added);
        self.has_invalid_tail = self.size_bytes < content.len();

        self.batches.extend_from_slice(&added);
        difference.added.extend(added);
    }

    /// Returns how many of the `next` batches of the file precede the first one with a torn offset.
    ///
    /// The checksum does not cover the base offset. If a sector ends within the first fields of a
    /// batch, a power loss can zero the offset and keep the rest valid. At any other position, an
    /// offset that goes back stays visible to the checks, because a node may have written it.
    fn count_before_torn_offset(&self, next: &[Batch]) -> usize {
        let mut position = self.size_bytes;
        let mut previous = self.batches.last();

        for (index, batch) in next.iter().enumerate() {
            let can_be_torn = position.next_multiple_of(SECTOR_BYTES) <= position + MAGIC_AT;
            let goes_back =
                previous.is_some_and(|it| batch.header.base_offset < it.header.next_offset());
            if can_be_torn && goes_back {
                return index;
            }

            position += batch.bytes.len();
            previous = Some(batch);
        }
        next.len()
    }

    /// Detaches a segment from its file, which may no longer exist.
    fn pending_swap(self) -> Self {
        Self {
            inode: None,
            ..self
        }
    }
}

/// The result of reading a log again, in which a rewritten segment counts as removed and added.
#[derive(Default)]
struct Difference {
    added: Vec<Batch>,
    after_damage: Vec<Batch>,
    removed: Vec<Segment>,
}

/// The origin of a change of files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    Node,
    PowerLoss,
    /// An action or the simulated operator has formatted, damaged, removed or replaced files.
    Scenario,
}

/// A change of one log, which a single system call has made.
pub struct LogChange {
    /// The log after the change. If its directory is gone, it has no segments.
    pub log: Arc<Log>,
    pub cause: Cause,
    /// Whether the directory was removed or replaced, or renamed for its deletion.
    pub is_gone: bool,

    /// The new batches, in the order of their offsets. A batch that a compaction has rewritten is
    /// both added and removed; one that it has only copied is neither.
    pub added: Vec<Batch>,
    pub removed: Vec<Batch>,
    /// The batches that were appended to a segment with damage. `log` lacks them until its repair.
    pub after_damage: Vec<Batch>,
    /// The previous content of the segments that were deleted, truncated or replaced.
    pub old_segments: Vec<Segment>,
}

impl LogChange {
    fn new(log: Arc<Log>, cause: Cause, difference: Difference) -> Self {
        let mut added = difference.added;
        let old_batches = difference.removed.iter().flat_map(|old| &old.batches);
        let mut removed: Vec<_> = old_batches.cloned().collect();

        let before: BTreeSet<_> = removed.iter().map(Batch::identity).collect();
        let after: BTreeSet<_> = added.iter().map(Batch::identity).collect();
        added.retain(|batch| !before.contains(&batch.identity()));
        removed.retain(|batch| !after.contains(&batch.identity()));

        Self {
            log,
            cause,
            is_gone: false,
            added,
            removed,
            after_damage: difference.after_damage,
            old_segments: difference.removed,
        }
    }

    /// Returns whether the log has at most lost whole batches at its end.
    pub fn is_truncation(&self) -> bool {
        let end = self.log.end_offset();
        let is_readable = self.log.segments.iter().all(|it| !it.has_invalid_tail);
        let keeps_rest = self.removed.iter().all(|it| it.header.base_offset >= end);
        !self.is_gone && self.added.is_empty() && is_readable && keeps_rest
    }

    /// Returns whether the node has only added batches at the end of the log.
    pub fn is_append(&self) -> bool {
        let ends_log = self
            .added
            .last()
            .is_some_and(|last| last.header.next_offset() == self.log.end_offset());
        self.cause == Cause::Node && self.old_segments.is_empty() && ends_log
    }
}

/// All logs on all volumes.
#[derive(Default)]
pub struct Logs {
    logs: BTreeMap<LogId, Arc<Log>>,
    /// The log of each file that was ever seen in a replica's directory.
    files: BTreeMap<(VolumeId, InodeId), LogId>,
    /// The identity of each volume when it was last read.
    mounts: BTreeMap<VolumeId, u64>,
}

/// The result of [`Logs::refresh`].
#[derive(Default)]
pub(super) struct Refreshed {
    pub changes: Vec<LogChange>,
    /// The metadata log of the volume, if one of its files was changed or synced.
    pub metadata_log: Option<LogId>,
}

impl Logs {
    pub fn get(&self, id: LogId) -> Option<&Log> {
        self.logs.get(&id).map(Arc::as_ref)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Log> {
        self.logs.values().map(Arc::as_ref)
    }

    /// Returns all copies of a partition, including the future replicas.
    pub fn of_partition(&self, id: TopicIdPartition) -> impl Iterator<Item = &Log> {
        self.iter()
            .filter(move |log| log.partition_id() == Some(id))
    }

    /// Returns the copies of a partition on one node. It has two during a move between its log
    /// directories, and may keep an outdated one in a directory that has failed.
    pub fn on_node(&self, node: i32, id: TopicIdPartition) -> impl Iterator<Item = &Log> {
        self.of_partition(id).filter(move |log| log.node == node)
    }

    pub fn metadata_log(&self, node: i32) -> Option<&Log> {
        self.iter()
            .find(|log| log.node == node && log.is_metadata())
    }

    pub(super) fn cause_of(&mut self, kernel: &Kernel, id: VolumeId, changes: &Changes) -> Cause {
        let identity = kernel.volumes[id].identity;
        let is_replaced = self.mounts.insert(id, identity) != Some(identity);

        if changes.is_remounted && !is_replaced {
            Cause::PowerLoss
        } else if is_replaced || is_scenario(kernel) {
            Cause::Scenario
        } else {
            Cause::Node
        }
    }

    /// Reads the logs of a volume that `changes` affect.
    pub(super) fn refresh(
        &mut self,
        kernel: &Kernel,
        id: VolumeId,
        changes: &Changes,
        cause: Cause,
    ) -> Refreshed {
        let volume = &kernel.volumes[id];
        let mut refreshed = Refreshed::default();
        let Some(node) = owner(volume) else {
            return refreshed;
        };

        // An empty volume that replaces this one uses the same inode numbers for other files.
        if changes.is_remounted {
            self.files.retain(|(volume, _), _| *volume != id);
        }

        let mut affected: BTreeSet<LogId> = changes
            .inodes
            .iter()
            .map(|inode| *self.files.get(&(id, *inode)).unwrap_or(&(id, *inode)))
            .collect();
        if changes.is_remounted || changes.inodes.contains(&ROOT_INODE) {
            let found = list_replicas(volume, id, node);
            refreshed.changes = self.remove_missing(id, &found, cause);
            affected.extend(self.add_new(found, changes.is_remounted));
        }

        for log_id in affected {
            let Some(log) = self.logs.get_mut(&log_id) else {
                continue;
            };
            let before = (log.topic_id, log.segments.len());
            let difference = Arc::make_mut(log).refresh(volume, changes.is_remounted);

            if changes.is_remounted || changes.inodes.contains(&log_id.1) {
                let files = volume.inode(log_id.1).entries.values();
                self.files.extend(files.map(|file| ((id, *file), log_id)));
            }
            if log.is_metadata() {
                refreshed.metadata_log = Some(log_id);
            }

            let has_changed = !difference.added.is_empty()
                || !difference.after_damage.is_empty()
                || !difference.removed.is_empty()
                || before != (log.topic_id, log.segments.len());
            if has_changed {
                let change = LogChange::new(log.clone(), cause, difference);
                refreshed.changes.push(change);
            }
        }
        refreshed
    }

    /// Removes the logs of a volume that are not among those `found`.
    fn remove_missing(&mut self, id: VolumeId, found: &[Log], cause: Cause) -> Vec<LogChange> {
        let is_found = |old: &Log| {
            found.iter().any(|new| {
                (new.id, &new.topic, new.partition) == (old.id, &old.topic, old.partition)
            })
        };
        let missing = self
            .logs
            .extract_if((id, 0)..(id + 1, 0), |_, old| !is_found(old));

        let mut changes = Vec::new();
        for (_, mut log) in missing {
            let difference = Difference {
                added: Vec::new(),
                after_damage: Vec::new(),
                removed: std::mem::take(&mut Arc::make_mut(&mut log).segments),
            };
            changes.push(LogChange {
                is_gone: true,
                ..LogChange::new(log, cause, difference)
            });
        }
        changes
    }

    /// Adds the logs that are not known yet. Returns the ids of those that must be read.
    fn add_new(&mut self, found: Vec<Log>, is_remounted: bool) -> Vec<LogId> {
        let mut unread = Vec::new();
        for log in found {
            let id = log.id;
            if is_remounted || !self.logs.contains_key(&id) {
                unread.push(id);
            }

            // A future replica becomes the current one by a rename.
            let is_future = log.is_future;
            let known = self.logs.entry(id).or_insert_with(|| Arc::new(log));
            Arc::make_mut(known).is_future = is_future;
        }
        unread
    }
}

/// Returns the id of the node that has a volume with a name such as `node-3a`.
pub(super) fn owner(volume: &Volume) -> Option<i32> {
    let id = volume.name.strip_prefix("node-")?;
    id.trim_end_matches(char::is_alphabetic).parse().ok()
}

/// Returns the replicas in a log directory, without their content.
fn list_replicas(volume: &Volume, id: VolumeId, node: i32) -> Vec<Log> {
    let parse = |(name, inode): (&String, &InodeId)| {
        let (name, is_future) = match name.split_once('.') {
            None => (name.as_str(), false),
            Some((name, suffix)) if suffix.ends_with("-future") => (name, true),
            Some(_) => return None,
        };
        let (topic, partition) = name.rsplit_once('-')?;

        Some(Log {
            id: (id, *inode),
            node,
            topic: topic.to_owned(),
            partition: partition.parse().ok()?,
            topic_id: None,
            is_future,
            segments: Vec::new(),
            merged_files: BTreeSet::new(),
        })
    };

    let entries = volume.root().entries.iter();
    entries
        .filter(|(_, inode)| volume.inode(**inode).is_directory)
        .filter_map(parse)
        .collect()
}

#[cfg(test)]
mod tests {
    use ottla_storage::batch::{BatchBuilder, BatchOptions, HEADER_BYTES};

    use super::*;

    /// Returns a batch of [`HEADER_BYTES`] for each offset.
    fn batches(offsets: impl IntoIterator<Item = i64>) -> Vec<u8> {
        let batch = |base_offset| {
            let options = BatchOptions {
                base_offset,
                ..BatchOptions::default()
            };
            BatchBuilder::empty(options, 0)
        };
        offsets.into_iter().flat_map(batch).collect()
    }

    #[test]
    fn a_batch_with_a_torn_offset_starts_the_invalid_tail() {
        // The third sector ends 11 bytes after the start of the batch with offset 25.
        let mut content = batches(0..27);
        content[25 * HEADER_BYTES..3 * SECTOR_BYTES].fill(0);
        assert_eq!(parse_batches(&content).len(), 27);

        let mut segment = Segment::empty(0, ROOT_INODE, 0);
        segment.read_more(&content, &mut Difference::default());
        assert_eq!(segment.batches.len(), 25);
        assert!(segment.has_invalid_tail);

        content.extend(batches([27]));
        let mut difference = Difference::default();
        segment.read_more(&content, &mut difference);
        assert!(difference.added.is_empty());
        assert_eq!(difference.after_damage.len(), 1);
    }

    #[test]
    fn an_offset_that_goes_back_inside_a_sector_stays_visible() {
        let mut segment = Segment::empty(0, ROOT_INODE, 0);
        segment.read_more(&batches([0, 1, 0]), &mut Difference::default());
        assert_eq!(segment.batches.len(), 3);
    }
}
