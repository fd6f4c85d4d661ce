//! The states that a coordinator has had, derived from its log.
//!
//! Each batch that a leader appends creates a *version* of the states that it changes. A version
//! points to the one before it in that leader's log, so the versions of a key form a tree: a branch
//! ends where a later leader truncates it. A coordinator computes each batch from the log before
//! it. Each step in the tree must therefore be legal, whether or not it is ever committed.
//!
//! The exception is a log that has lost batches before its end. The versions still contain their
//! records, but a coordinator that loads the log does not.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;

use super::tolerances::CHECK_IS_OMITTED_AFTER_LOSS;
use super::{has_damage, may_lack_committed_records};
use crate::observer::{Batch, Cause, Exchange, Log, LogChange, World};

/// The state that the records with one key build, such as a group.
pub trait State: Clone + Default {
    const TOPIC: &str;
    type Key: Clone + Ord;
    type Record;

    /// Returns `None` for a record that belongs to no state of this type.
    fn decode(key: &[u8], value: Option<&[u8]>) -> Option<(Self::Key, Self::Record)>;

    fn apply(&mut self, offset: i64, record: Self::Record);
}

/// The end of a batch in a partition of the topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    pub partition: i32,
    pub next_offset: i64,
    pub leader_epoch: i32,
}

impl Position {
    fn after(log: &Log, batch: &Batch) -> Self {
        Self {
            partition: log.partition,
            next_offset: batch.header.next_offset(),
            leader_epoch: batch.header.leader_epoch,
        }
    }
}

/// A state after one batch.
#[derive(Default)]
pub struct Version<S> {
    pub state: S,
    /// `None` for the empty state that precedes the first record.
    pub previous: Option<Arc<Self>>,
    pub position: Position,
    pub appended_at: Duration,
}

impl<S> Version<S> {
    /// Returns this version and all earlier ones, from the newest to the oldest.
    pub fn lineage(&self) -> impl Iterator<Item = &Self> {
        std::iter::successors(Some(self), |version| version.previous.as_deref())
    }

    /// Returns the state before the batch.
    pub fn before(&self) -> &S {
        &self.previous.as_deref().unwrap_or(self).state
    }
}

/// A version with its key.
pub type Step<S> = (<S as State>::Key, Arc<Version<S>>);

/// The latest version of each key at one position.
type Heads<S> = BTreeMap<<S as State>::Key, Arc<Version<S>>>;

/// A batch that a leader has appended.
struct Appended<S: State> {
    crc: u32,
    heads: Arc<Heads<S>>,
    /// The nodes whose logs have ever had the batch.
    holders: BTreeSet<i32>,
}

/// All versions of all states in the topic of a coordinator.
pub struct CoordinatorLog<S: State> {
    batches: BTreeMap<Position, Appended<S>>,
    /// The versions on all branches, in the order of their appends.
    versions: BTreeMap<S::Key, Vec<Arc<Version<S>>>>,

    /// The batches without records that any replica has had.
    empty_batches: BTreeSet<Position>,
    /// The partitions in which a repair has replaced lost records by empty batches.
    lossy_partitions: BTreeSet<i32>,
}

impl<S: State> Default for CoordinatorLog<S> {
    fn default() -> Self {
        Self {
            batches: BTreeMap::new(),
            versions: BTreeMap::new(),
            empty_batches: BTreeSet::new(),
            lossy_partitions: BTreeSet::new(),
        }
    }
}

impl<S: State> CoordinatorLog<S> {
    /// Follows a change of any log. Returns the versions that it has created.
    pub fn follow(&mut self, world: &World<'_>, change: &LogChange) -> Result<Vec<Step<S>>> {
        let log = &change.log;
        let mut steps = Vec::new();
        if log.topic != S::TOPIC || change.cause != Cause::Node {
            return Ok(steps);
        }

        for batch in change.added.iter().chain(&change.after_damage) {
            self.detect_dropped_records(world, change, batch);
            let known = self.batches.get_mut(&Position::after(log, batch));

            // A leader uses the offsets of a failed append again. A compaction also changes the
            // checksum, but removes the original batch in the same step.
            let replaces_failed_append = |known: &Appended<S>| {
                let is_only_holder = known.holders.iter().eq([&log.node]);
                is_only_holder && known.crc != batch.header.crc && change.removed.is_empty()
            };
            match known {
                Some(known) if log.is_future || !replaces_failed_append(known) => {
                    known.holders.insert(log.node);
                }
                _ => steps.extend(self.append(world, log, batch)?),
            }
        }
        Ok(steps)
    }

    /// Marks the partition as lossy if `batch` replaces records that a repair has dropped.
    fn detect_dropped_records(&mut self, world: &World<'_>, change: &LogChange, batch: &Batch) {
        let log = &change.log;
        let position = Position::after(log, batch);

        // Only the first copy counts, because the other replicas fetch it.
        if batch.header.record_count > 0 || !self.empty_batches.insert(position) {
            return;
        }

        // A compaction also leaves empty batches, but removes their originals in the same step.
        let mut removed = change.removed.iter();
        let is_compacted = removed.any(|old| Position::after(log, old) == position);
        if !is_compacted && world.loss(log.node).is_some() {
            self.lossy_partitions.insert(log.partition);
        }
    }

    /// Returns whether the versions may contain records that the log of a node has lost.
    fn may_lack_records(&self, world: &World<'_>, node: i32, partition: i32) -> bool {
        self.lossy_partitions.contains(&partition) || may_lack_committed_records(world, node)
    }

    /// Returns the result of the check of a write to `log`, unless the coordinator may have
    /// computed that write from another state than the previous version.
    pub fn judge_write(&self, world: &World<'_>, log: &Log, result: Result<()>) -> Result<()> {
        let is_unknown = self.may_lack_records(world, log.node, log.partition);
        let passes = result.is_ok() || CHECK_IS_OMITTED_AFTER_LOSS.excuses(is_unknown);
        if passes { Ok(()) } else { result }
    }

    fn append(&mut self, world: &World<'_>, log: &Log, batch: &Batch) -> Result<Vec<Step<S>>> {
        let position = Position::after(log, batch);
        let before = self.heads_at(log, batch.header.base_offset);
        let mut heads = before.cloned().unwrap_or_default();

        let mut changed: BTreeMap<S::Key, S> = BTreeMap::new();
        for record in batch.records()? {
            let key = record.key.as_deref().filter(|_| !batch.header.is_control());
            let decoded = key.and_then(|key| S::decode(key, record.value.as_deref()));
            if let Some((key, decoded)) = decoded {
                let state = changed.entry(key).or_insert_with_key(|key| {
                    let head = heads.get(key);
                    head.map(|head| head.state.clone()).unwrap_or_default()
                });
                state.apply(record.offset, decoded);
            }
        }

        let mut steps = Vec::new();
        for (key, state) in changed {
            let version = Arc::new(Version {
                state,
                previous: Some(heads.get(&key).cloned().unwrap_or_default()),
                position,
                appended_at: world.now,
            });
            Arc::make_mut(&mut heads).insert(key.clone(), version.clone());
            let all = self.versions.entry(key.clone()).or_default();
            all.push(version.clone());
            steps.push((key, version));
        }

        let appended = Appended {
            crc: batch.header.crc,
            heads,
            holders: BTreeSet::from([log.node]),
        };
        self.batches.insert(position, appended);
        Ok(steps)
    }

    /// Returns the versions that result from the records of a log before `next_offset`.
    fn heads_at(&self, log: &Log, next_offset: i64) -> Option<&Arc<Heads<S>>> {
        // A batch that is no longer in the log was committed, so no later epoch has replaced it.
        let last = log.batch_at(next_offset - 1);
        let latest = Position {
            partition: log.partition,
            next_offset,
            leader_epoch: last.map_or(i32::MAX, |batch| batch.header.leader_epoch),
        };

        let (found, appended) = self.batches.range(..=latest).next_back()?;
        let is_adjacent = (found.partition, found.next_offset) == (log.partition, next_offset);
        is_adjacent.then_some(&appended.heads)
    }

    /// Returns the latest versions of the server of an exchange. Returns `None` unless that node
    /// has led the partition all the time, because a former leader may act on any earlier state.
    /// Also returns `None` if its log may be damaged, or may lack records of the versions.
    pub fn heads(
        &self,
        world: &World<'_>,
        exchange: &Exchange,
        partition: i32,
    ) -> Option<&Heads<S>> {
        let node = exchange.request.receiver;
        let mut images = world.metadata.images_since(exchange.received_at);
        let is_leader = images.all(|image| {
            let state = image.partition(S::TOPIC, partition);
            state.is_some_and(|state| state.leader == node)
        });
        if !is_leader {
            return None;
        }

        let is_copy = |log: &Log| log.partition == partition && log.topic == S::TOPIC;
        let is_unknown =
            has_damage(world, node, is_copy) || self.may_lack_records(world, node, partition);
        if CHECK_IS_OMITTED_AFTER_LOSS.excuses(is_unknown) {
            return None;
        }

        // The node may keep an outdated copy in a directory that has failed.
        let copies = world
            .logs
            .iter()
            .filter(|log| log.node == node && is_copy(log));
        let log = copies.max_by_key(|log| {
            let last = log.batches().next_back();
            (
                last.map(|batch| batch.header.leader_epoch),
                log.end_offset(),
            )
        })?;
        self.heads_at(log, log.end_offset()).map(Arc::as_ref)
    }

    /// Returns the versions that the server has had between a request and its response, from the
    /// newest to the oldest. Returns `None` in the same cases as [`Self::heads`].
    pub fn during(
        &self,
        world: &World<'_>,
        exchange: &Exchange,
        key: &S::Key,
    ) -> Option<Vec<&Version<S>>> {
        let partition = self.latest(key)?.position.partition;
        let head = self.heads(world, exchange, partition)?.get(key)?;

        let is_new = |version: &&Version<S>| version.appended_at >= exchange.received_at;
        let new_count = head.lineage().take_while(is_new).count();
        Some(head.lineage().take(new_count + 1).collect())
    }

    /// Returns the version that was appended last, on any branch.
    pub fn latest(&self, key: &S::Key) -> Option<&Version<S>> {
        self.appended_since(key, Duration::ZERO).next()
    }

    /// Returns the versions on all branches that are not older than `time`, the newest first.
    pub fn appended_since(
        &self,
        key: &S::Key,
        time: Duration,
    ) -> impl Iterator<Item = &Version<S>> {
        let all = self.versions.get(key).into_iter().flatten().rev();
        all.map(Arc::as_ref)
            .take_while(move |version| version.appended_at >= time)
    }

    /// Returns whether a version has reached all members of an ISR with which its leader, or a
    /// later one, may have committed it.
    pub fn is_replicated(&self, world: &World<'_>, version: &Version<S>) -> bool {
        let Some(appended) = self.batches.get(&version.position) else {
            return version.previous.is_none();
        };

        for (committed_at, image) in world.metadata.images().iter().rev() {
            let Some(state) = image.partition(S::TOPIC, version.position.partition) else {
                break;
            };
            if state.isr.iter().all(|id| appended.holders.contains(id)) {
                return true;
            }

            let precedes_append = *committed_at <= version.appended_at
                && state.leader_epoch <= version.position.leader_epoch;
            if precedes_append {
                break;
            }
        }
        false
    }
}
