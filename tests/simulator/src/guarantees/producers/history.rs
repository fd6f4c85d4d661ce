//! All batches that leaders have ever appended, independent of retention and compaction.
//!
//! The batches of a partition form a tree. The parent of a batch is its predecessor in the log of
//! the leader that has appended it, so a batch that is later truncated ends a dead branch. The log
//! of each replica is a part of one path, which determines the producer state that it must have.

use std::collections::BTreeMap;
use std::fmt;
use std::iter::successors;
use std::ops::Index;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::ids::TopicIdPartition;
use ottla_metadata::Image;
use ottla_metadata::image::Partition;
use ottla_storage::batch::BatchHeader;
use ottla_storage::batch::control::EndTxn;

use crate::kernel::{ProcessId, VolumeId};
use crate::observer::{Batch, Cause, Exchange, Log, LogChange, World};

/// Numbers the entries of all partitions in the order of their appends.
pub type EntryId = usize;

/// The start offset that DescribeProducers reports for a producer without an open transaction.
const NO_TRANSACTION: i64 = -1;

/// A batch as its leader has appended it.
pub struct Entry {
    pub id: EntryId,
    pub partition: TopicIdPartition,
    pub header: BatchHeader,
    /// The outcome and the coordinator epoch, if the batch is a transaction marker.
    pub marker: Option<(EndTxn, i32)>,
    pub appended_at: Duration,

    pub parent: Option<EntryId>,
    /// The nearest ancestor with the same producer id.
    pub previous_of_producer: Option<EntryId>,
    /// The first batch of each transaction that is open after this batch, by producer id.
    pub open_transactions: BTreeMap<i64, EntryId>,
    /// The copies on each node that has ever had the batch.
    copies: BTreeMap<i32, Copies>,
}

/// A node can lose a batch and fetch it again.
struct Copies {
    first_stored_at: Duration,
    /// The process that has stored the first copy.
    process: Option<ProcessId>,
    last_appended_at: Duration,
}

impl Entry {
    /// Returns whether all members of an ISR have stored the batch. A leader may act on any ISR
    /// that the partition has had since the append, and on the last one of its own epoch.
    pub fn is_replicated(&self, world: &World<'_>) -> bool {
        let is_stored = |state: &Partition| {
            !state.isr.is_empty() && state.isr.iter().all(|id| self.copies.contains_key(id))
        };

        let recent = world.metadata.images_since(self.appended_at).rev();
        let mut recent = recent.filter_map(|image| state_in(image, self.partition));
        recent.any(is_stored)
            || last_state_in_epoch(world, self.partition, self.header.leader_epoch)
                .is_some_and(is_stored)
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let header = &self.header;
        match self.marker {
            Some((outcome, _)) => write!(f, "the {outcome:?} marker")?,
            None => write!(f, "the batch with sequence {}", header.base_sequence)?,
        }
        write!(
            f,
            " of producer {} with epoch {} at offset {}",
            header.producer_id, header.producer_epoch, header.base_offset
        )
    }
}

/// The trees of all partitions.
#[derive(Default)]
pub struct History {
    entries: Vec<Entry>,
    /// The entries by partition, last offset and leader epoch. A compaction changes none of these.
    positions: BTreeMap<(TopicIdPartition, i64, i32), EntryId>,
    /// When a node has last truncated or replaced its replica, and so has rebuilt its state.
    rebuilt_at: BTreeMap<(i32, TopicIdPartition), Duration>,
    /// The producers whose markers a replica may have known only from a snapshot, and has truncated
    /// since its last append. It rebuilds its producer state only after it has synced the files.
    truncated_markers: BTreeMap<(i32, TopicIdPartition), Vec<i64>>,
    /// The last time at which a node had a loss, during which it may rebuild any replica.
    damaged_at: BTreeMap<i32, Duration>,
    /// The last time at which a node has lost the page cache of a volume, as in a power loss.
    remounted_at: BTreeMap<i32, Duration>,
    /// The highest log start offset of each partition in a Fetch response.
    log_starts: BTreeMap<TopicIdPartition, i64>,
    /// The highest log start offset that each node has sent in a Fetch request for a partition.
    follower_log_starts: BTreeMap<(i32, TopicIdPartition), i64>,
}

impl Index<EntryId> for History {
    type Output = Entry;

    fn index(&self, id: EntryId) -> &Entry {
        &self.entries[id]
    }
}

impl History {
    /// Records a change of a log. Returns the batches that its node has appended as the leader.
    pub fn record<'a>(
        &mut self,
        world: &World<'_>,
        change: &'a LogChange,
    ) -> Vec<(EntryId, &'a Batch)> {
        let log = &*change.log;
        let Some(partition) = log.partition_id() else {
            return Vec::new();
        };

        let is_truncated = |batch: &Batch| batch.header.base_offset >= log.end_offset();
        let restarts_log = log.batches().next().is_none() && !change.old_segments.is_empty();
        if restarts_log || change.removed.iter().any(is_truncated) {
            self.record_truncated_markers(world, change, partition);
            self.rebuilt_at.insert((log.node, partition), world.now);
        } else if change.removed.is_empty() && !change.added.is_empty() {
            self.truncated_markers.remove(&(log.node, partition));
        }

        let mut originals = Vec::new();
        for batch in change.added.iter().chain(&change.after_damage) {
            let header = &batch.header;
            let position = (partition, header.last_offset(), header.leader_epoch);
            let known = self.positions.get(&position).copied();

            if self.is_original(world, change, partition, batch, known) {
                let id = self.add(world, log, partition, batch);
                self.positions.insert(position, id);
                originals.push((id, batch));
            }
            if let Some(&id) = self.positions.get(&position) {
                let copies = &mut self.entries[id].copies;
                let copies = copies.entry(log.node).or_insert_with(|| Copies {
                    first_stored_at: world.now,
                    process: world.process(log.node),
                    last_appended_at: world.now,
                });
                if change.is_append() && !log.is_future {
                    copies.last_appended_at = world.now;
                }
            }
        }
        originals
    }

    fn record_truncated_markers(
        &mut self,
        world: &World<'_>,
        change: &LogChange,
        partition: TopicIdPartition,
    ) {
        let node = change.log.node;
        let Some(process) = world.process(node) else {
            return;
        };

        for header in change.removed.iter().map(|batch| &batch.header) {
            let position = (partition, header.last_offset(), header.leader_epoch);
            let entry = self.positions.get(&position).map(|id| &self[*id]);
            if entry
                .is_some_and(|it| it.marker.is_some() && self.may_be_in_snapshot(node, process, it))
            {
                let producers = self.truncated_markers.entry((node, partition)).or_default();
                producers.push(header.producer_id);
            }
        }
    }

    /// Returns whether a node may still be truncating the marker that has ended the transaction of
    /// `batch`, and may have known that marker only from a producer snapshot.
    pub fn may_be_truncating_marker_of(&self, node: i32, batch: &Entry) -> bool {
        let producers = self.truncated_markers.get(&(node, batch.partition));
        producers.is_some_and(|producers| producers.contains(&batch.header.producer_id))
    }

    /// Records the nodes that have a loss.
    pub fn record_losses(&mut self, world: &World<'_>) {
        let losses = world.nodes_with_losses().map(|node| (node, world.now));
        self.damaged_at.extend(losses);
    }

    pub fn record_remount(&mut self, world: &World<'_>, volume: VolumeId) {
        let logs = world.logs.iter().filter(|log| log.id.0 == volume);
        self.remounted_at
            .extend(logs.map(|log| (log.node, world.now)));
    }

    pub fn record_log_starts(&mut self, exchange: &Exchange) {
        // The response to a repair can have `i64::MAX` as the log start offset, with an error.
        let fetches = exchange.fetched.iter();
        for fetched in fetches.filter(|it| it.response.log_start_offset < i64::MAX) {
            let start = self.log_starts.entry(fetched.id).or_default();
            *start = fetched.response.log_start_offset.max(*start);

            let replica = (fetched.replica_id, fetched.id);
            let start = self.follower_log_starts.entry(replica).or_default();
            *start = fetched.requested.log_start_offset.max(*start);
        }
    }

    pub fn has_lost_power_since(&self, node: i32, time: Duration) -> bool {
        self.remounted_at.get(&node) >= Some(&time)
    }

    pub fn has_had_loss(&self) -> bool {
        !self.damaged_at.is_empty()
    }

    /// Returns whether a batch is new, rather than a copy or the result of a compaction.
    fn is_original(
        &self,
        world: &World<'_>,
        change: &LogChange,
        partition: TopicIdPartition,
        batch: &Batch,
        known: Option<EntryId>,
    ) -> bool {
        let epoch = batch.header.leader_epoch;

        // A leader that undoes a failed write assigns the same offset again. No other node has the
        // first batch, so the second one cannot be its compacted copy.
        let is_new = known.map(|id| &self[id]).is_none_or(|known| {
            known.header.crc != batch.header.crc && change.is_append() && known.copies.len() == 1
        });

        is_new
            && change.cause == Cause::Node
            && !change.log.is_future
            && leader_in_epoch(world, partition, epoch) == Some(change.log.node)
    }

    fn add(
        &mut self,
        world: &World<'_>,
        log: &Log,
        partition: TopicIdPartition,
        batch: &Batch,
    ) -> EntryId {
        let id = self.entries.len();
        let header = batch.header;
        let marker = batch.marker();
        let parent = self.entry_before(log, header.base_offset);

        let inherited = parent.map(|parent| parent.open_transactions.clone());
        let mut open_transactions = inherited.unwrap_or_default();
        if marker.is_some() {
            open_transactions.remove(&header.producer_id);
        } else if header.is_transactional() {
            open_transactions.entry(header.producer_id).or_insert(id);
        }

        let previous_of_producer = parent
            .filter(|_| header.has_producer_id())
            .and_then(|parent| self.last_of_producer(parent, header.producer_id));
        let entry = Entry {
            id,
            partition,
            header,
            marker,
            appended_at: world.now,
            parent: parent.map(|parent| parent.id),
            previous_of_producer: previous_of_producer.map(|previous| previous.id),
            open_transactions,
            copies: BTreeMap::new(),
        };
        self.entries.push(entry);
        id
    }

    /// Returns the entries of all branches that end at an offset, in the order of their epochs.
    pub fn ending_at(
        &self,
        partition: TopicIdPartition,
        last_offset: i64,
    ) -> impl DoubleEndedIterator<Item = &Entry> {
        let all_epochs = (partition, last_offset, i32::MIN)..=(partition, last_offset, i32::MAX);
        self.positions.range(all_epochs).map(|(_, id)| &self[*id])
    }

    /// Returns the entry that precedes `offset` in a log.
    pub fn entry_before(&self, log: &Log, offset: i64) -> Option<&Entry> {
        let mut candidates = self.ending_at(log.partition_id()?, offset - 1);
        match log.batch_at(offset - 1) {
            Some(batch) => {
                candidates.find(|it| it.header.leader_epoch == batch.header.leader_epoch)
            }
            // The log deletes only committed batches, which have replaced those of dead branches.
            // If the node has truncated or never had this offset, the latest epoch applies.
            None => candidates.max_by_key(|it| {
                let appended_at = it.copies.get(&log.node)?.last_appended_at;
                let is_kept = !self.is_rebuilt_since(log.node, it.partition, appended_at);
                is_kept.then_some(appended_at)
            }),
        }
    }

    /// Returns the last entry of a log.
    pub fn tip(&self, log: &Log) -> Option<&Entry> {
        self.entry_before(log, log.end_offset())
    }

    /// Returns an entry and its ancestors, the newest first.
    pub fn path<'a>(&'a self, tip: &'a Entry) -> impl Iterator<Item = &'a Entry> {
        successors(Some(tip), |entry| Some(&self[entry.parent?]))
    }

    /// Returns an entry and the earlier ones of its producer, the newest first.
    pub fn producer_path<'a>(&'a self, newest: &'a Entry) -> impl Iterator<Item = &'a Entry> {
        successors(Some(newest), |entry| {
            Some(&self[entry.previous_of_producer?])
        })
    }

    pub fn last_of_producer<'a>(&'a self, tip: &'a Entry, producer_id: i64) -> Option<&'a Entry> {
        self.path(tip)
            .find(|entry| entry.header.producer_id == producer_id)
    }

    /// Returns the highest log start offset that a replica may have had. Its segments can still
    /// contain earlier batches.
    pub fn log_start_max(&self, world: &World<'_>, log: &Log) -> i64 {
        // A replica moves the start of its first leader epoch with its log start offset, before any
        // response shows it. On a full disk, only the responses do.
        let id = log.partition_id();
        let fetched = id.and_then(|id| self.log_starts.get(&id));
        // A deposed leader may have served no fetch since then, and its truncation can remove all
        // leader epochs. Its own fetch before that truncation shows the offset.
        let requested = id.and_then(|id| self.follower_log_starts.get(&(log.node, id)));

        let highest = first_epoch_start(world, log).max(fetched.max(requested).copied());
        highest.unwrap_or(0)
    }

    /// Returns the offsets that a replica may have as the start of a producer's open transaction,
    /// after the `last` batch of that producer.
    ///
    /// A replica that rebuilds its producer state may ignore the batches below its log start offset
    /// (`ProducerStateManager.truncateAndReload` in Apache Kafka). The transaction then starts with
    /// its next batch. Without one, the result includes `NO_TRANSACTION`.
    pub fn transaction_starts(&self, world: &World<'_>, log: &Log, last: &Entry) -> Vec<i64> {
        let mut starts = vec![NO_TRANSACTION];
        let Some(&first) = last.open_transactions.get(&last.header.producer_id) else {
            return starts;
        };

        let log_start = self.log_start_max(world, log);
        let newest_first = self.producer_path(last).take_while(|it| it.id >= first);
        for entry in newest_first.filter(|it| it.header.is_transactional()) {
            // The transaction cannot start after a batch that is not deleted.
            if entry.header.last_offset() >= log_start {
                starts.clear();
            }
            starts.push(entry.header.base_offset);
        }
        starts
    }

    /// Returns whether a replica must have an open transaction after a producer's `last` batch.
    pub fn must_be_in_transaction(&self, world: &World<'_>, log: &Log, last: &Entry) -> bool {
        let starts = self.transaction_starts(world, log, last);
        !starts.contains(&NO_TRANSACTION)
    }

    pub fn is_on_path(&self, tip: &Entry, entry: &Entry) -> bool {
        let offset = entry.header.base_offset;
        let found = self.path(tip).find(|it| it.header.base_offset <= offset);
        found.is_some_and(|found| found.id == entry.id)
    }

    /// Returns whether a node may have truncated or replaced its replica since `time`.
    pub fn is_rebuilt_since(&self, node: i32, partition: TopicIdPartition, time: Duration) -> bool {
        let rebuilt_at = self.rebuilt_at.get(&(node, partition));
        rebuilt_at.max(self.damaged_at.get(&node)) >= Some(&time)
    }

    /// Returns whether the responding node has had an entry during the whole exchange.
    pub fn is_settled(&self, exchange: &Exchange, entry: &Entry) -> bool {
        let node = exchange.request.receiver;
        let copy = entry.copies.get(&node);
        copy.is_some_and(|copy| copy.last_appended_at < exchange.received_at)
            && !self.is_rebuilt_since(node, entry.partition, exchange.received_at)
    }

    /// Returns whether a node may know an entry only from a producer snapshot.
    pub fn may_be_in_snapshot(&self, node: i32, process: ProcessId, entry: &Entry) -> bool {
        entry.copies.get(&node).is_none_or(|copy| {
            copy.process != Some(process)
                || self.is_rebuilt_since(node, entry.partition, copy.first_stored_at)
        })
    }
}

/// Returns the leader that a partition has had in an epoch.
pub fn leader_in_epoch(world: &World<'_>, partition: TopicIdPartition, epoch: i32) -> Option<i32> {
    last_state_in_epoch(world, partition, epoch).map(|state| state.leader)
}

fn last_state_in_epoch<'a>(
    world: &World<'a>,
    partition: TopicIdPartition,
    epoch: i32,
) -> Option<&'a Partition> {
    let images = world.metadata.images().iter().rev();
    let mut states = images.filter_map(|(_, image)| state_in(image, partition));
    states.find(|state| state.leader_epoch == epoch)
}

fn state_in(image: &Image, partition: TopicIdPartition) -> Option<&Partition> {
    let topic = image.topics.by_id(partition.topic_id)?;
    topic.partitions.get(&partition.partition).map(Arc::as_ref)
}

/// Returns the start offset of the first entry in the `leader-epoch-checkpoint` of a log.
fn first_epoch_start(world: &World<'_>, log: &Log) -> Option<i64> {
    let text = str::from_utf8(log.file(world.kernel, "leader-epoch-checkpoint")?).ok()?;
    let (_epoch, start) = text.lines().find_map(|line| line.split_once(' '))?;
    start.parse().ok()
}

/// Returns the copy of an entry in a log, which a compaction may have rewritten.
pub fn copy_in<'a>(log: &'a Log, entry: &Entry) -> Option<&'a Batch> {
    let batch = log.batch_at(entry.header.last_offset())?;
    (batch.header.leader_epoch == entry.header.leader_epoch).then_some(batch)
}

/// Returns the log from which a node serves a partition, unless it has several candidates.
pub fn served_log<'a>(
    world: &World<'a>,
    node: i32,
    partition: TopicIdPartition,
) -> Option<&'a Log> {
    let all = world.logs.on_node(node, partition);
    let mut current = all.filter(|log| !log.is_future);
    let log = current.next()?;
    current.next().is_none().then_some(log)
}
