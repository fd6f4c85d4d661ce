//! The changes of partitions in the committed metadata log.
//!
//! The rules of a transition apply to each record. The rules that relate a partition to its brokers
//! apply at the end of each batch, because one batch both fences a broker and moves its partitions.

use anyhow::Result;
use ottla_base::ids::{DIRECTORY_LOST, TopicIdPartition};
use ottla_kraft::metadata_log::batches::Entry;
use ottla_metadata::image::topics::{NO_LEADER, NO_LEADER_CHANGE, RECOVERING};
use ottla_metadata::image::{ConfigResource, Partition};
use ottla_metadata::records::PartitionChangeRecord;
use ottla_metadata::{Image, Record};

use super::Replication;
use super::brokers::{Brokers, MIN_ISR, min_isr, setting};
use super::commits::eligible_replicas;
use super::history::{History, State};
use crate::guarantees::require;
use crate::guarantees::tolerances::{DELETED_OFFSETS_ARE_ASSIGNED_AGAIN, LOSS_IN_UNCLEAN_ELECTION};
use crate::observer::{Commit, Loss, World};

impl Replication {
    pub(super) fn check_metadata(&mut self, world: &World<'_>, commit: &Commit) -> Result<()> {
        let mut has_changes = false;
        for (offset, entry) in (commit.batch.header.base_offset..).zip(&commit.entries) {
            if let Entry::Record(record) = entry
                && !matches!(record, Record::NoOp(_))
            {
                self.check_record(world, commit, record, offset)?;
                has_changes = true;
            }
        }
        if !has_changes {
            return Ok(());
        }

        if commit.before.configs != commit.after.configs {
            self.brokers.settings_changed(commit.after.clone());
        }
        check_uniform_min_isr(&commit.after)?;

        for history in self.partitions.values_mut() {
            let topic = ConfigResource::topic(&*history.topic);
            let policy = commit.after.configs.value(&topic, "cleanup.policy");
            history.is_compacted |= policy.is_some_and(|policy| policy.contains("compact"));

            check_members(&self.brokers, commit, history)?;
            check_leader(commit, history)?;
            check_elr_is_cleared(world, &commit.after, history)?;
            history.check_eligible_replicas(world, &self.brokers)?;
        }
        Ok(())
    }

    /// Applies a record to the histories, and checks its transitions.
    fn check_record(
        &mut self,
        world: &World<'_>,
        commit: &Commit,
        record: &Record,
        offset: i64,
    ) -> Result<()> {
        let image = self.replay.image().clone();
        let epoch = commit.batch.header.leader_epoch;
        self.replay.apply(record, offset, epoch)?;

        let delta = self.replay.take_delta();
        self.partitions
            .retain(|id, _| !delta.deleted_topics.contains_key(&id.topic_id));

        for (topic_id, changed) in &delta.topics {
            let Some(topic) = self.replay.image().topics.by_id(*topic_id) else {
                continue;
            };
            let partitions = topic.partitions.iter();
            for (index, after) in partitions.filter(|(it, _)| changed.partitions.contains(*it)) {
                let id = TopicIdPartition {
                    topic_id: *topic_id,
                    partition: *index,
                };
                let state = State {
                    partition: after.clone(),
                    offset,
                    committed_at: world.now,
                };
                let Some(history) = self.partitions.get_mut(&id) else {
                    let history = History::new(id, topic.name.clone(), state);
                    self.partitions.insert(id, history);
                    continue;
                };

                let before = history.latest().clone();
                history.states.push(state);
                let transition = Transition {
                    commit,
                    image: &image,
                    before: &before,
                    after,
                };
                transition.check_epochs(history)?;
                if let Record::PartitionChange(change) = record {
                    transition.check_replay(history, change)?;
                    transition.check(world, &self.brokers, history)?;
                }
            }
        }
        Ok(())
    }
}

/// The change of a partition by one record.
struct Transition<'a> {
    commit: &'a Commit,
    /// The image before the record.
    image: &'a Image,
    before: &'a Partition,
    after: &'a Partition,
}

impl Transition<'_> {
    fn check(&self, world: &World<'_>, brokers: &Brokers, history: &mut History) -> Result<()> {
        self.check_reassignment(history)?;
        self.check_last_member(history)?;

        let eligible = eligible_replicas(self.image, self.before);
        let is_unclean = self.after.leader_recovery == RECOVERING
            && !self.after.isr.is_empty()
            && self.after.isr.iter().all(|id| !eligible.contains(id));
        if is_unclean {
            return self.check_unclean_election(world, brokers, history, &eligible);
        }

        self.check_new_members(history, &eligible)?;
        self.check_elr(world, brokers, history)
    }

    fn describe(&self, history: &History) -> String {
        let Self { before, after, .. } = self;
        format!("{history} has changed from {before:?} to {after:?}")
    }

    fn has_removed_replica(&self) -> bool {
        let mut replicas = self.before.replicas.iter();
        replicas.any(|id| !self.after.replicas.contains(id))
    }

    /// Checks the new state against its record. The observer builds its images with the code of
    /// the node, so no comparison of images would show a wrong replay.
    fn check_replay(&self, history: &History, record: &PartitionChangeRecord) -> Result<()> {
        let Self { before, after, .. } = self;
        let lists = [
            (&record.isr, &before.isr, &after.isr),
            (&record.replicas, &before.replicas, &after.replicas),
            (&record.adding_replicas, &before.adding, &after.adding),
            (&record.removing_replicas, &before.removing, &after.removing),
            (&record.eligible_leader_replicas, &before.elr, &after.elr),
            (
                &record.last_known_elr,
                &before.last_known_elr,
                &after.last_known_elr,
            ),
        ];
        let has_lists = lists
            .iter()
            .all(|(change, old, new)| change.as_ref().unwrap_or(old) == *new);
        let has_directories = record.directories.iter().all(|it| *it == after.directories);
        let leadership = match record.leader {
            NO_LEADER_CHANGE => (before.leader, before.leader_epoch),
            leader => (leader, before.leader_epoch + 1),
        };

        require!(
            PARTITION_FOLLOWS_ITS_RECORDS,
            has_lists && has_directories && leadership == (after.leader, after.leader_epoch),
            "{} by {record:?}",
            self.describe(history)
        );
        Ok(())
    }

    fn check_epochs(&self, history: &History) -> Result<()> {
        let Self { before, after, .. } = self;
        let needs_new_epoch = after.leader != before.leader || self.has_removed_replica();
        require!(
            EPOCHS_INCREASE,
            after.partition_epoch > before.partition_epoch
                && after.leader_epoch >= before.leader_epoch + i32::from(needs_new_epoch),
            "{}",
            self.describe(history)
        );
        Ok(())
    }

    /// Checks that a reassignment ends only if the new replicas that remain are in sync.
    fn check_reassignment(&self, history: &History) -> Result<()> {
        let Self { before, after, .. } = self;
        let is_new = |id: &&i32| !before.replicas.contains(id) || before.adding.contains(id);
        let mut added = after.replicas.iter().filter(is_new);
        // A reassignment that replaces another one can remove the replicas that this was adding.
        let is_pending = |id: &i32| after.adding.contains(id) || after.removing.contains(id);

        require!(
            REASSIGNMENT_AWAITS_NEW_REPLICAS,
            added.all(|id| is_pending(id) || after.isr.contains(id))
                && (after.adding.is_empty() || !self.has_removed_replica()),
            "{}",
            self.describe(history)
        );
        Ok(())
    }

    /// Checks that the partition does not lose track of its last in-sync replica.
    fn check_last_member(&self, history: &History) -> Result<()> {
        let Self { before, after, .. } = self;
        let is_forgotten =
            !self.image.features.is_elr_enabled() && !before.isr.is_empty() && after.isr.is_empty();

        let is_lost = |state: &Partition, id| state.directory_of(id) == Some(DIRECTORY_LOST);
        let has_handed_over = match before.isr[..] {
            [last] => is_lost(after, last) && !is_lost(before, last),
            _ => false,
        };

        require!(
            LAST_ISR_MEMBER_STAYS,
            !is_forgotten && !has_handed_over,
            "{}",
            self.describe(history)
        );
        Ok(())
    }

    /// Checks that replicas enter the ISR only through its leader, or by their election from the
    /// ELR. The proposal of a leader can complete a reassignment that replaces it.
    fn check_new_members(&self, history: &History, eligible: &[i32]) -> Result<()> {
        let Self { before, after, .. } = self;
        let keeps_leader = after.leader == before.leader || self.has_removed_replica();
        let is_proposed = before.has_leader() && keeps_leader;

        for id in after.isr.iter().filter(|id| !before.isr.contains(id)) {
            let is_elected = after.leader == *id && after.isr == [*id] && eligible.contains(id);
            require!(
                ELECTIONS_ARE_CLEAN,
                is_proposed || is_elected,
                "{}",
                self.describe(history)
            );
        }
        Ok(())
    }

    /// Checks an election from outside the ISR and the ELR.
    fn check_unclean_election(
        &self,
        world: &World<'_>,
        brokers: &Brokers,
        history: &mut History,
        eligible: &[i32],
    ) -> Result<()> {
        let Self { before, after, .. } = self;
        let leader = after.isr[0];
        let remaining = || eligible.iter().filter(|id| after.replicas.contains(id));

        let could_lead = |id: &i32| {
            let images = [self.image, &*self.commit.after];
            *id != before.leader && images.iter().all(|image| is_online(image, after, *id))
        };
        let key = "unclean.leader.election.enable";
        let is_enabled = setting(self.image, &history.topic, NO_LEADER, key) == Some("true");
        // If no eligible replica is left, the last known leader or a longer log takes over. That
        // must lose no committed record (`docs/developing/repair.md`), so the committed log stays
        // as it is.
        let is_recovery = !before.last_known_elr.is_empty()
            && remaining().all(|id| brokers.has_ended_uncleanly(self.commit, *id) != Some(false));

        require!(
            ELECTIONS_ARE_CLEAN,
            (is_enabled || is_recovery)
                && !remaining().any(could_lead)
                && after.isr.len() == 1
                && after.elr.is_empty(),
            "{}",
            self.describe(history)
        );

        if is_enabled {
            LOSS_IN_UNCLEAN_ELECTION.excuses(history.accept_unclean_election(world, after));
            return Ok(());
        }

        let metadata = world.metadata;
        if metadata.reuses_deleted_offsets(history.id, after.leader_epoch) {
            let has_removed_batches = history.accept_unclean_election(world, after);
            DELETED_OFFSETS_ARE_ASSIGNED_AGAIN.excuses(has_removed_batches);
        }
        self.check_longest_log(world, history, leader)
    }

    /// Checks that no log extends that of the leader which the recovery elects after a blackout.
    ///
    /// The blackout has shortened the committed log, so no other check misses these records. No
    /// fault follows a blackout, so each broker reports its log before the controller's timeout.
    fn check_longest_log(&self, world: &World<'_>, history: &History, leader: i32) -> Result<()> {
        let replicas = &self.after.replicas;
        let has_lost_power = |id: &i32| world.loss(*id) == Some(Loss::UnsyncedData);
        if !replicas.iter().all(has_lost_power) {
            return Ok(());
        }

        // The files of a log with a hole do not show the end and the epochs that it has reported.
        let log_with_last_batch = |id: i32| {
            let log = history.served_log(world, id)?;
            let last = log.batches().next_back()?.header;
            let is_whole = !world.is_damaged(log) && last.next_offset() == log.end_offset();
            is_whole.then_some((log, last))
        };
        let Some((elected, last)) = log_with_last_batch(leader) else {
            return Ok(());
        };

        let others = replicas.iter().copied().filter(|id| *id != leader);
        let awaited = others.filter(|id| self.awaits_report(*id));
        for (other, _) in awaited.filter_map(log_with_last_batch) {
            let copy = other.batch_at(last.base_offset);
            let is_extension = copy.is_some_and(|it| it.header.leader_epoch == last.leader_epoch)
                && other.end_offset() > elected.end_offset().max(history.log_start_max);
            require!(
                RECOVERY_ELECTS_LONGEST_LOG,
                !is_extension,
                "{other} continues the elected log from offset {} to {}, but {}",
                elected.end_offset(),
                other.end_offset(),
                self.describe(history)
            );
        }
        Ok(())
    }

    /// Returns whether the recovery needs the report of a replica. It omits a replica whose log
    /// directory is offline, or whose broker this batch fences.
    fn awaits_report(&self, id: i32) -> bool {
        let Commit { before, after, .. } = self.commit;
        let is_active = |image: &Image| image.active_broker(id).is_some();
        if is_active(before) {
            is_online(before, self.before, id) && is_online(after, self.after, id)
        } else {
            !is_active(after) || is_online(after, self.before, id)
        }
    }

    /// Checks that the ELR has exactly the replicas that have left an ISR below its minimum.
    fn check_elr(&self, world: &World<'_>, brokers: &Brokers, history: &History) -> Result<()> {
        let Self { before, after, .. } = self;
        let was_eligible =
            |state: &Partition, id: &i32| state.isr.contains(id) || state.elr.contains(id);

        // After a ClearElrRecord, the same batch restores the ELR of an offline partition.
        let before_batch = partition_in(&self.commit.before, history.id);
        for id in &after.elr {
            let is_restored =
                !after.has_leader() && before_batch.is_some_and(|state| was_eligible(state, id));
            require!(
                ELR_FOLLOWS_THE_ISR,
                was_eligible(before, id) || is_restored,
                "{}",
                self.describe(history)
            );
        }

        let min_isr = min_isr(world, self.image, &history.topic, NO_LEADER);
        let is_below_minimum = after.isr.len() < min_isr.min(before.replicas.len());
        if !self.image.features.is_elr_enabled() || !is_below_minimum {
            return Ok(());
        }

        for id in after.replicas.iter().filter(|id| was_eligible(before, id)) {
            let may_have_lost_data = brokers.has_ended_uncleanly(self.commit, *id) != Some(false);
            require!(
                ELR_FOLLOWS_THE_ISR,
                was_eligible(after, id) || may_have_lost_data,
                "{}",
                self.describe(history)
            );
        }
        Ok(())
    }
}

fn partition_in(image: &Image, id: TopicIdPartition) -> Option<&Partition> {
    let topic = image.topics.by_id(id.topic_id)?;
    topic.partitions.get(&id.partition).map(|state| &**state)
}

/// Returns whether a replica is on an active broker, and in an online log directory.
fn is_online(image: &Image, partition: &Partition, id: i32) -> bool {
    let directory = partition.directory_of(id);
    image.active_broker(id).is_some_and(|broker| {
        directory.is_none_or(|directory| broker.has_online_directory(directory))
    })
}

/// Checks the members of the ISR and of the ELR at the end of a batch.
fn check_members(brokers: &Brokers, commit: &Commit, history: &History) -> Result<()> {
    let state = history.latest();
    let members = || state.isr.iter().chain(&state.elr);
    let is_unique = |id: &i32| members().filter(|other| *other == id).count() == 1;
    require!(
        MEMBERS_ARE_REPLICAS,
        members().all(|id| state.replicas.contains(id) && is_unique(id))
            && (!state.has_leader() || state.isr.contains(&state.leader)),
        "{history} is {state:?}"
    );

    // Without ELR, the last member stays in the ISR of an offline partition.
    let is_placeholder = !state.has_leader() && state.isr.len() == 1;
    let before = partition_in(&commit.before, history.id);
    for &id in state.isr.iter().filter(|_| !is_placeholder) {
        // The controller does not check the directories in a proposal, so only those that fail
        // while their replica is a member count.
        let was_online_member =
            before.is_some_and(|it| it.isr.contains(&id) && is_online(&commit.before, it, id));
        let needs_directory = was_online_member || id == state.leader;
        require!(
            ISR_MEMBERS_ARE_ACTIVE,
            commit.after.active_broker(id).is_some()
                && (!needs_directory || is_online(&commit.after, state, id)),
            "{history} is {state:?}, but broker {id} is {:?}",
            commit.after.brokers.get(&id)
        );
    }

    for &id in &state.elr {
        require!(
            UNCLEAN_SHUTDOWN_ENDS_ELIGIBILITY,
            brokers.has_ended_uncleanly(commit, id) != Some(true),
            "broker {id} has not shut down cleanly, but {history} is {state:?}"
        );
    }
    Ok(())
}

/// Checks that a batch leaves a partition without a leader only if it has no candidate.
fn check_leader(commit: &Commit, history: &History) -> Result<()> {
    let state = history.latest();
    let Some(before) = partition_in(&commit.before, history.id) else {
        return Ok(());
    };
    if state.has_leader() {
        return Ok(());
    }

    let candidates = if state.isr.is_empty() {
        &state.elr
    } else {
        &state.isr
    };
    for &id in candidates {
        // A record cannot say that all directories of a broker have failed. Its replicas leave
        // their ISRs, but still appear online.
        let has_resigned =
            is_online(&commit.before, before, id) && (before.leader == id || !before.has_leader());
        require!(
            ELIGIBLE_REPLICAS_ARE_ELECTED,
            has_resigned || !is_online(&commit.after, state, id),
            "broker {id} is active, but {history} is {state:?}"
        );
    }
    Ok(())
}

/// Checks that a partition that can commit records has no ELR.
fn check_elr_is_cleared(world: &World<'_>, image: &Image, history: &History) -> Result<()> {
    let state = history.latest();
    if state.elr.is_empty() || !image.features.is_elr_enabled() {
        return Ok(());
    }

    let min_isr = min_isr(world, image, &history.topic, NO_LEADER);
    require!(
        ELR_FOLLOWS_THE_ISR,
        state.isr.len() < min_isr,
        "{history} has the minimum ISR {min_isr}, but is {state:?}"
    );
    Ok(())
}

fn check_uniform_min_isr(image: &Image) -> Result<()> {
    if !image.features.is_elr_enabled() {
        return Ok(());
    }

    for id in image.brokers.keys() {
        let value = image.configs.value(&ConfigResource::broker(*id), MIN_ISR);
        require!(
            ELR_NEEDS_UNIFORM_MIN_ISR,
            value.is_none(),
            "ELR is enabled, but broker {id} has its own minimum ISR {value:?}"
        );
    }
    Ok(())
}
