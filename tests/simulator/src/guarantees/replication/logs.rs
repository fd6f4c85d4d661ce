//! Appends and truncations.
//!
//! Log matching is checked by induction, as in the Raft paper: each batch is first written by the
//! leader of its epoch, and every copy follows a batch of the same epoch as the original does.
//! Removals at the start of a log and by compaction belong to the checks of retention.

use std::collections::BTreeSet;

use anyhow::Result;
use ottla_storage::batch::BatchHeader;
use ottla_storage::batch::control::EndTxn;

use super::brokers::Brokers;
use super::commits::eligible_replicas;
use super::history::{History, Written, batch_before};
use crate::checks::durability::checkpointed_log_start;
use crate::guarantees::tolerances::{DAMAGED_REPLICA_IS_NOT_CHECKED, RECOVERY_APPENDS_MARKERS};
use crate::guarantees::{loss_excuses, require};
use crate::observer::{Batch, Cause, Log, LogChange, Loss, World};

impl History {
    pub fn check_log_change(
        &mut self,
        world: &World<'_>,
        brokers: &Brokers,
        change: &LogChange,
    ) -> Result<()> {
        self.log_ids.insert(change.log.id);

        if change.cause == Cause::Node {
            // A node must undo an incomplete write before its next append.
            for batch in &change.after_damage {
                require!(
                    LOGS_MATCH,
                    DAMAGED_REPLICA_IS_NOT_CHECKED.excuses(self.awaits_repair(change.log.node)),
                    "{} has appended {batch} after invalid bytes",
                    change.log
                );
            }
            for batch in change.added.iter().chain(&change.after_damage) {
                self.check_added(world, brokers, change, batch)?;
            }
        }
        if change.is_append() {
            return Ok(());
        }

        let end = change.log.end_offset();
        let mut removed = change.removed.iter();
        if let Some(first) = removed.find(|batch| batch.header.base_offset >= end)
            && !change.log.is_future
        {
            self.truncated_at.insert(change.log.node, world.now);
            self.check_truncation(world, change, first)?;
        }

        self.check_eligible_replicas(world, brokers)
    }

    /// Checks a batch that a node has appended, or has written during a compaction or a repair.
    fn check_added(
        &mut self,
        world: &World<'_>,
        brokers: &Brokers,
        change: &LogChange,
        batch: &Batch,
    ) -> Result<()> {
        let log = &*change.log;
        let header = &batch.header;
        let key = (header.leader_epoch, header.base_offset);

        let original = self.written.get(&key);
        if original.is_some_and(|original| self.is_copy(header, &original.header)) {
            if change.is_append() {
                self.check_predecessor(log, batch)?;
            }
            if let Some(written) = self.written.get_mut(&key) {
                written.copies.insert(log.node);
            }
            return Ok(());
        }

        let leader = self.leader_of(header.leader_epoch);
        let is_empty = header.record_count == 0;
        let is_append = change.is_append() || !change.after_damage.is_empty();
        // A follower also fetches the abort markers that its leader has put into a dropped range.
        let may_be_repair = if is_append {
            self.is_dropped(header) && header.leader_epoch < self.latest().leader_epoch
        } else {
            self.may_be_affected(log.node, header)
        };
        if leader == Some(log.node) && !log.is_future && !is_empty && !may_be_repair {
            return self.check_leader_append(world, brokers, log, batch);
        }
        if self.is_dropped(header) {
            // Offsets that were dropped before their commit are committed with their replacement.
            if let Some(written) = self.written.get_mut(&key) {
                written.copies.insert(log.node);
            }
            return Ok(());
        }

        let mut sources = leader.into_iter().chain([log.node]);
        let follows_damage = sources.any(|node| self.may_be_affected(node, header));
        require!(
            LOGS_MATCH,
            DAMAGED_REPLICA_IS_NOT_CHECKED.excuses(follows_damage),
            "{log} has received {batch}, which the leader {leader:?} of that epoch has not written"
        );

        // A repair replaces lost records by empty batches and markers. Other unknown batches are
        // appends of their leader that a hole has hidden.
        let is_replacement = is_empty || (header.is_control() && !is_append);
        if is_replacement {
            require!(
                ONLY_UNCOMMITTED_RECORDS_ARE_DROPPED,
                !self.overlaps_retained_records(header) || self.is_unchanged_marker(header),
                "{log} has replaced committed records by {batch}"
            );
            self.dropped.push(header.base_offset..header.next_offset());
        }
        Ok(())
    }

    /// Returns whether a batch shares an offset with committed records that no replica has deleted.
    /// A repair can run before its replica has adopted the log start offset of the others.
    fn overlaps_retained_records(&self, batch: &BatchHeader) -> bool {
        self.committed_at(batch).is_some_and(|committed| {
            committed.next_offset().min(batch.next_offset()) > self.log_start_max
        })
    }

    fn is_unchanged_marker(&self, batch: &BatchHeader) -> bool {
        batch.is_control() && self.committed.get(&batch.base_offset) == Some(batch)
    }

    /// Returns whether a batch is the `original`, or what a compaction has left of it.
    fn is_copy(&self, batch: &BatchHeader, original: &BatchHeader) -> bool {
        let is_compacted = self.is_compacted
            && batch.next_offset() == original.next_offset()
            && batch.producer_id == original.producer_id;
        batch.crc == original.crc || is_compacted
    }

    /// Checks that an appended copy continues its log as the original has.
    fn check_predecessor(&self, log: &Log, batch: &Batch) -> Result<()> {
        let header = &batch.header;
        let Some(previous) = batch_before(log, header.base_offset) else {
            return Ok(());
        };
        // The leader cannot compare the records before its log start offset.
        if header.base_offset <= self.log_start_max || self.is_dropped(&previous.header) {
            return Ok(());
        }

        if previous.header.next_offset() != header.base_offset {
            let mut victims = self.damage.keys();
            let follows_damage = victims.any(|node| self.may_be_affected(*node, &previous.header));
            require!(
                LOGS_MATCH,
                self.is_compacted || DAMAGED_REPLICA_IS_NOT_CHECKED.excuses(follows_damage),
                "{log} has appended {batch} after {previous}"
            );
            return Ok(());
        }

        let written = self.written.get(&(header.leader_epoch, header.base_offset));
        let expected = written.and_then(|written| written.previous_epoch);
        require!(
            LOGS_MATCH,
            expected.is_none_or(|epoch| epoch == previous.header.leader_epoch)
                || self.excuses_divergence(&previous.header),
            "{log} has appended {batch} after {previous}, but its leader after epoch {expected:?}"
        );
        Ok(())
    }

    /// Checks and records a new batch of a leader.
    fn check_leader_append(
        &mut self,
        world: &World<'_>,
        brokers: &Brokers,
        log: &Log,
        batch: &Batch,
    ) -> Result<()> {
        let header = batch.header;
        let epoch = header.leader_epoch;
        let key = (epoch, header.base_offset);
        let process = world.kernel.caller_id();

        let is_recovery = self.is_marker_of_recovery(world, log, batch);
        let writer = *self.writers.entry(epoch).or_insert(process);
        let known = &self.states_of(brokers, process, world.now)[0].partition;
        require!(
            ONLY_THE_LEADER_APPENDS,
            (writer == process && epoch >= known.leader_epoch)
                || RECOVERY_APPENDS_MARKERS.excuses(is_recovery),
            "{log} has appended {batch} after a restart, or although it knows epoch {}",
            known.leader_epoch
        );

        // A leader undoes an append that has failed, and then assigns its offsets again.
        let previous = batch_before(log, header.base_offset);
        let is_replicated =
            !is_recovery && self.written.get(&key).is_some_and(|it| it.copies.len() > 1);
        require!(
            LOGS_MATCH,
            !is_replicated && previous.is_none_or(|it| it.header.leader_epoch <= epoch),
            "{log} has appended {batch} for the second time, or after a later epoch"
        );

        // A deposed leader may lack records that its successors have committed.
        require!(
            COMMITTED_RECORDS_ARE_FINAL,
            epoch < self.latest().leader_epoch || header.base_offset >= self.committed_end(),
            "{log} has appended {batch}, but the log is committed up to offset {}",
            self.committed_end()
        );

        let adjacent = previous.filter(|it| it.header.next_offset() == header.base_offset);
        let written = Written {
            header,
            previous_epoch: adjacent.map(|it| it.header.leader_epoch),
            metadata_offset: brokers.applied_offset(process, world.now),
            copies: BTreeSet::from([log.node]),
        };
        self.written.insert(key, written);
        self.record_known_epoch(process, epoch, world.now);
        Ok(())
    }

    /// Returns whether an only replica aborts a transaction whose end a power loss may have
    /// destroyed. It does so in the last epoch of its log, before it leads again.
    fn is_marker_of_recovery(&self, world: &World<'_>, log: &Log, batch: &Batch) -> bool {
        let state = self.latest();
        let process = world.kernel.caller_id();
        world.loss(log.node) == Some(Loss::UnsyncedData)
            && state.replicas == [log.node]
            && self.writers.get(&state.leader_epoch) != Some(&process)
            && matches!(batch.marker(), Some((EndTxn::Abort, _)))
    }

    /// Checks the removal of the batches from `first` on.
    fn check_truncation(&self, world: &World<'_>, change: &LogChange, first: &Batch) -> Result<()> {
        let log = &change.log;
        let state = self.latest();
        if change.cause != Cause::Node {
            return Ok(());
        }

        // Unlike `check_eligible_replicas`, this covers the nodes that have lost power.
        let is_eligible = eligible_replicas(world.metadata.image(), state).contains(&log.node);
        let loses_committed_records =
            self.is_committed(&first.header) && !self.has_committed_log(world, log.node);

        // After a power loss, a log can end before its start offset, and is then emptied. The power
        // loss, not this removal, has destroyed the committed records from that offset on.
        let volume = &world.kernel.volumes[log.id.0];
        let start = checkpointed_log_start(volume, &format!("{}-{}", log.topic, log.partition));
        let removed = change.removed.iter().map(|batch| &batch.header);
        let are_all_deleted = removed
            .filter(|header| self.is_committed(header))
            .all(|header| start >= Some(header.next_offset()));

        let has_damaged_files = world.loss(log.node) == Some(Loss::Files);
        require!(
            ELIGIBLE_REPLICAS_ARE_COMPLETE,
            !is_eligible
                || !loses_committed_records
                || are_all_deleted
                || DAMAGED_REPLICA_IS_NOT_CHECKED.excuses(has_damaged_files),
            "{log} has removed the committed {first}, and the partition is {state:?}"
        );

        // A move between log directories removes the whole old log.
        let header = &first.header;
        let is_own_epoch = state.leader == log.node && header.leader_epoch == state.leader_epoch;
        if is_own_epoch && !change.is_gone {
            let written = self.written.get(&(header.leader_epoch, header.base_offset));
            require!(
                LEADER_NEVER_TRUNCATES,
                written.is_none_or(|written| written.copies.len() == 1)
                    || loss_excuses(world, log.node),
                "the leader {log} has removed {first}, which a follower has copied"
            );
        }
        Ok(())
    }
}
