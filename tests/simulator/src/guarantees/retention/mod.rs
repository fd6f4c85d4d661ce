//! Checks of retention, compaction and tiered storage: nothing goes too early, and nothing returns.
//!
//! `history` keeps all committed records of each partition. Each record that a log, the object
//! store or a response lacks must then have a reason:
//!
//! - `log_start`: it has expired, or DeleteRecords has deleted it. `limits` has the settings.
//! - `compaction`: it is replaced or aborted, or is an expired tombstone or marker.
//! - `remote`: it is only in the other tier.
//!
//! `responses` compares what the nodes send with the histories. Truncations at the end of a log
//! belong to the checks of replication.

mod compaction;
mod history;
mod limits;
mod log_start;
mod remote;
mod responses;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use kafka_protocol::messages::ApiKey;
use ottla_base::Uuid;
use ottla_base::ids::{REMOTE_LOG_METADATA_TOPIC, TopicIdPartition};
use ottla_kraft::metadata_log::batches::Entry;
use ottla_metadata::Record;
use ottla_metadata::image::{ConfigResource, Topic};
use ottla_tier::format::records::{MetadataRecord, State};

use self::compaction::Compactions;
use self::history::{History, Witness};
use self::limits::{Clocks, Limits};
use self::log_start::LogStarts;
use self::remote::{RemoteSegments, STORE_VOLUME};
use super::require;
use super::table::LOCAL_DELETION_NEEDS_REMOTE_COPY;
use super::tolerances::{DAMAGED_REPLICA_IS_NOT_CHECKED, RETENTION_IS_NOT_CHECKED_AFTER_LOSS};
use crate::kernel::{Changes, VolumeId};
use crate::observer::{
    Batch, Cause, Check, Commit, Exchange, Log, LogChange, LogId, Request, World, elects_outsider,
};

pub fn checks() -> Vec<Box<dyn Check>> {
    vec![Box::new(Retention::default())]
}

#[derive(Default)]
struct Retention {
    histories: BTreeMap<TopicIdPartition, History>,
    clocks: Clocks,
    starts: LogStarts,
    compactions: Compactions,
    remote: RemoteSegments,

    /// The nodes that a reassignment has removed from each partition.
    former_replicas: BTreeSet<(TopicIdPartition, i32)>,
    /// The topic for which each log has received its records.
    owners: BTreeMap<LogId, Uuid>,
}

impl Check for Retention {
    fn request_received(&mut self, world: &World<'_>, request: &Request) -> Result<()> {
        self.clocks.update(world);
        if request.is(ApiKey::DeleteRecords) {
            self.starts.deletion_received(world, request)?;
        } else if request.is(ApiKey::Fetch) && request.sender.node.is_some() {
            self.starts.fetch_received(world, request)?;
        }
        Ok(())
    }

    fn response_sent(&mut self, world: &World<'_>, exchange: &Exchange) -> Result<()> {
        self.clocks.update(world);
        match ApiKey::try_from(exchange.request.header.api_key) {
            Ok(ApiKey::Produce) => self.check_produce(world, exchange),
            Ok(ApiKey::ListOffsets) => self.check_list_offsets(world, exchange),
            Ok(ApiKey::DeleteRecords) => {
                let histories = &mut self.histories;
                self.starts
                    .deletion_answered(world, histories, &self.clocks, exchange)
            }
            _ => {
                let mut partitions = exchange.fetched.iter();
                partitions.try_for_each(|fetched| self.check_fetch(world, exchange, fetched))
            }
        }
    }

    fn log_changed(&mut self, world: &World<'_>, change: &LogChange) -> Result<()> {
        let log = change.log.as_ref();
        let Some(id) = log.partition_id().filter(|_| !log.is_future) else {
            return Ok(());
        };
        self.clocks.update(world);

        let has_other_copy = world.logs.on_node(log.node, id).any(|it| it.id != log.id);
        let is_moved = change.is_gone && has_other_copy;
        if log.end_offset() == 0 && !is_moved {
            self.starts.forget((id, log.node));
        }
        if change.cause != Cause::Node {
            self.owners.remove(&log.id);
            return Ok(());
        }

        self.check_owner(world, log, id)?;
        if !change.is_gone {
            self.check_removals(world, change, id)?;
            self.detect_replacements(world, change, id)?;
            return self.record_appends(world, change, id);
        }

        let exists = world.metadata.partition(id).is_some();
        let is_needed = exists && !self.former_replicas.contains(&(id, log.node));
        require!(
            ASSIGNED_REPLICAS_ARE_KEPT,
            !is_needed
                || is_moved
                || change.removed.is_empty()
                || is_excused_by_loss(world, log.node),
            "{log} was deleted, although it is assigned to that node"
        );
        Ok(())
    }

    fn volume_changed(&mut self, world: &World<'_>, id: VolumeId, changes: &Changes) -> Result<()> {
        self.clocks.update(world);
        let volume = &world.kernel.volumes[id];

        if changes.is_remounted {
            for history in self.histories.values_mut() {
                let state = world.metadata.partition(history.id);
                let has_loss = |node: &i32| world.loss(*node).is_some();
                if state.is_some_and(|state| state.replicas.iter().all(has_loss)) {
                    RETENTION_IS_NOT_CHECKED_AFTER_LOSS.excuses(history.is_binding);
                    history.end_binding("a loss on all replicas");
                }
            }
            self.starts.record_stored(world);
        }

        if volume.name != STORE_VOLUME {
            return self
                .starts
                .check_shutdown(world, &self.histories, id, changes);
        }
        let mut binding = self.histories.values().filter(|history| history.is_binding);
        binding.try_for_each(|history| self.remote.check_store(history.id, volume, changes))
    }

    fn metadata_committed(&mut self, world: &World<'_>, commit: &Commit) -> Result<()> {
        if matches!(commit.entries[..], [Entry::Record(Record::NoOp(_))]) {
            return Ok(());
        }

        for topic in commit.after.topics.iter() {
            self.update_topic(world, commit, topic);
        }
        for history in self.histories.values_mut() {
            if commit.after.topics.by_id(history.id.topic_id).is_none() {
                history.end_binding("the deletion of its topic");
            }
        }
        Ok(())
    }

    fn tick(&mut self, world: &World<'_>) -> Result<()> {
        self.clocks.update(world);
        self.starts.end_unanswered(world, &self.histories);
        self.starts
            .check_periodic_checkpoints(world, &self.histories)
    }
}

impl Retention {
    /// Applies the settings, the assignments and the elections of a topic after a commit.
    fn update_topic(&mut self, world: &World<'_>, commit: &Commit, topic: &Topic) {
        let resource = ConfigResource::topic(topic.name.as_ref());
        let settings = commit.after.configs.get(&resource);
        let old_topic = commit.before.topics.by_id(topic.id);
        let has_new_settings = commit.before.configs.get(&resource) != settings;
        let limits = || Limits::of(world.plan, &commit.after, &topic.name);

        for (&partition, state) in &topic.partitions {
            let id = TopicIdPartition {
                topic_id: topic.id,
                partition,
            };
            let history = self.histories.entry(id);
            let history = history.or_insert_with(|| History::new(id, &topic.name, limits()));
            if has_new_settings {
                history.limits = history.limits.lowest(limits());
            }

            let Some(old) = old_topic.and_then(|old| old.partitions.get(&partition)) else {
                continue;
            };
            let removed = old
                .replicas
                .iter()
                .filter(|it| !state.replicas.contains(it));
            self.former_replicas.extend(removed.map(|node| (id, *node)));

            let unclean = settings.get("unclean.leader.election.enable");
            let may_lose_records = unclean.is_some_and(|value| value == "true")
                || world
                    .metadata
                    .reuses_deleted_offsets(id, state.leader_epoch);
            if may_lose_records && elects_outsider(old, state) {
                RETENTION_IS_NOT_CHECKED_AFTER_LOSS.excuses(history.is_binding);
                history.end_binding("an unclean election");
            }
        }
    }

    /// Checks that the records of a log never pass to another topic.
    fn check_owner(&mut self, world: &World<'_>, log: &Log, id: TopicIdPartition) -> Result<()> {
        if log.batches().next().is_none() {
            self.owners.remove(&log.id);
            return Ok(());
        }

        let owner = self.owners.insert(log.id, id.topic_id);
        require!(
            NEW_TOPICS_START_EMPTY,
            owner.is_none_or(|owner| owner == id.topic_id) || is_excused_by_loss(world, log.node),
            "{log} has the records of an earlier topic"
        );
        Ok(())
    }

    /// Checks the batches that a node has removed from a log, except at its end.
    fn check_removals(
        &mut self,
        world: &World<'_>,
        change: &LogChange,
        id: TopicIdPartition,
    ) -> Result<()> {
        let log = change.log.as_ref();
        let history = self.histories.get_mut(&id);
        let Some(history) = history.filter(|history| history.is_binding) else {
            return Ok(());
        };
        let witness = Witness {
            world,
            log,
            removed: &change.removed,
        };

        for old in &change.removed {
            let header = &old.header;
            if header.base_offset >= log.end_offset() {
                break;
            }
            if header.base_offset >= log.local_start_offset() {
                // A repair replaces batches too.
                let result = self.compactions.check_rewrite(
                    history,
                    witness,
                    &self.clocks,
                    old,
                    &change.added,
                );
                unless_damaged(world, log, result)?;
                continue;
            }

            let end = header.next_offset();
            let entry = history.entry_at(header.base_offset);
            let is_uploaded = entry.is_some_and(|entry| {
                self.remote
                    .permits_local_deletion(world, history, entry, &self.clocks)
            });
            if is_uploaded {
                LOCAL_DELETION_NEEDS_REMOTE_COPY.count();
            } else {
                self.starts.justify(history, witness, &self.clocks, end)?;
            }
        }
        Ok(())
    }

    /// Ends a history if a repair has replaced records that another replica has deleted. Until its
    /// own log start offset passes them, the node can serve the empty batches and the markers.
    fn detect_replacements(
        &mut self,
        world: &World<'_>,
        change: &LogChange,
        id: TopicIdPartition,
    ) -> Result<()> {
        let has_loss = world.loss(change.log.node).is_some();
        let Some(history) = self.histories.get_mut(&id).filter(|_| has_loss) else {
            return Ok(());
        };

        for batch in change.added.iter().chain(&change.after_damage) {
            let header = &batch.header;
            let has_no_data = header.record_count == 0 || header.is_control();
            if has_no_data
                && header.base_offset < history.deleted_end
                && let Some(entry) = history.entry_at(header.base_offset)
                && !entry.contains(batch)?
            {
                RETENTION_IS_NOT_CHECKED_AFTER_LOSS.excuses(history.is_binding);
                history.end_binding("the replacement of deleted records");
            }
        }
        Ok(())
    }

    /// Records and checks the batches that a node has appended to a log.
    fn record_appends(
        &mut self,
        world: &World<'_>,
        change: &LogChange,
        id: TopicIdPartition,
    ) -> Result<()> {
        let log = change.log.as_ref();
        let active_base = log.segments.last().map_or(0, |active| active.base_offset);
        let is_append = change.added.first().is_some_and(|first| {
            first.header.base_offset >= active_base && change.removed.is_empty()
        });
        let Some(history) = self.histories.get_mut(&id) else {
            return Ok(());
        };

        if is_append && history.is_binding && history.limits.is_compacted {
            unless_damaged(world, log, compaction::check_skipped(history, change))?;
        }

        let mut new = if is_append {
            change.added.clone()
        } else {
            change.after_damage.clone()
        };
        new.retain(|batch| history.append(batch, &self.clocks));
        for batch in &new {
            self.check_origin(log, id, batch)?;
            self.compactions.append(id, &batch.header);
            if log.topic == REMOTE_LOG_METADATA_TOPIC {
                self.apply_remote_metadata(world, id, batch)?;
            }
        }
        Ok(())
    }

    /// Checks that a batch which is new for its partition is no copy from a later topic.
    fn check_origin(&self, log: &Log, id: TopicIdPartition, batch: &Batch) -> Result<()> {
        let mut namesakes = self.histories.values().filter(|other| {
            other.topic == log.topic && other.id.partition == id.partition && other.id != id
        });
        // A producer may retry its first batch across the replacement of the topic.
        let is_copy = batch.header.base_offset > 0
            && namesakes.any(|other| {
                let mut originals = other.appended_at(batch.header.base_offset);
                other.is_binding && originals.any(|it| it.identity() == batch.identity())
            });
        require!(
            NEW_TOPICS_START_EMPTY,
            !is_copy,
            "{log} belongs to a deleted topic, but has received {batch} of its successor"
        );
        Ok(())
    }

    /// Checks a new batch of the partition `source` of the metadata topic of tiered storage.
    fn apply_remote_metadata(
        &mut self,
        world: &World<'_>,
        source: TopicIdPartition,
        batch: &Batch,
    ) -> Result<()> {
        for record in batch.records()? {
            let Some(record) = MetadataRecord::decode(&record.value.unwrap_or_default())? else {
                continue;
            };
            let history = self.histories.get_mut(&record.partition().id());
            let Some(history) = history.filter(|history| history.is_binding) else {
                continue;
            };

            let update = match record {
                MetadataRecord::Update(update) => update,
                MetadataRecord::Segment(started) => {
                    self.remote.start_copy(world, history, started)?;
                    continue;
                }
            };
            match State::of(update.state) {
                Some(State::CopyFinished) => {
                    let finished_by = (source, batch.header);
                    self.remote.finish_copy(
                        world,
                        history,
                        &self.starts,
                        &self.clocks,
                        &update,
                        finished_by,
                    )?;
                }
                Some(State::DeleteStarted) => {
                    let lost_end = self.remote.start_deletion(history.id, update.id.id);
                    let witness = Witness::on_node(world, update.broker_id, history.id);
                    if let Some((end, witness)) = lost_end.zip(witness) {
                        self.starts.justify(history, witness, &self.clocks, end)?;
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }
}

/// Returns the result of a check of a log, unless a loss has damaged that log.
fn unless_damaged(world: &World<'_>, log: &Log, result: Result<()>) -> Result<()> {
    if result.is_err() && DAMAGED_REPLICA_IS_NOT_CHECKED.excuses(world.is_damaged(log)) {
        return Ok(());
    }
    result
}

/// Returns whether a node has lost data, for a check that has failed.
fn is_excused_by_loss(world: &World<'_>, node: i32) -> bool {
    DAMAGED_REPLICA_IS_NOT_CHECKED.excuses(world.loss(node).is_some())
}
