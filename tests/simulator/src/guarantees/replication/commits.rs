//! The committed log of a partition, and the replicas that must have it.
//!
//! The central invariant is that of KIP-966: each member of the ISR and of the ELR in the committed
//! metadata has all committed records. It is checked whenever the committed log grows, the state of
//! the partition changes, or a log loses batches. It also holds for the high watermark of a deposed
//! leader, which waits for every replica that can succeed it.

use std::time::Duration;

use anyhow::Result;
use ottla_metadata::Image;
use ottla_metadata::image::Partition;
use ottla_storage::batch::BatchHeader;

use super::brokers::{Brokers, MinIsr, min_isr};
use super::history::{History, batch_before, contiguous_end};
use crate::guarantees::require;
use crate::guarantees::tolerances::{self, DAMAGED_REPLICA_IS_NOT_CHECKED};
use crate::observer::{Log, World};

/// The statement of a broker that the records before an offset are committed.
#[derive(Clone, Copy)]
pub struct Claim {
    pub node: i32,
    pub high_watermark: i64,
    /// The broker has made it at this time or later.
    pub since: Duration,
}

/// Returns the replicas that the controller can elect cleanly, now or after further failures.
pub fn eligible_replicas(image: &Image, partition: &Partition) -> Vec<i32> {
    // If the feature is disabled, an old ELR counts only while the ISR is empty.
    let has_elr = image.features.is_elr_enabled() || partition.isr.is_empty();
    let elr = partition.elr.iter().filter(|_| has_elr);
    partition.isr.iter().chain(elr).copied().collect()
}

impl History {
    /// Adds the batches that a claim covers to the committed log, and checks their replicas.
    pub fn commit(&mut self, world: &World<'_>, brokers: &Brokers, claim: Claim) -> Result<()> {
        let Claim {
            node,
            high_watermark,
            since,
        } = claim;

        // After a truncation, the log no longer shows which batches the claim was about.
        let Some(log) = self.served_log(world, node) else {
            return Ok(());
        };
        let Some(last) = batch_before(log, high_watermark) else {
            return Ok(());
        };
        let is_outdated = last.header.leader_epoch < self.first_valid_epoch
            || last.header.base_offset < self.log_start_max
            || last.header.next_offset() <= self.first_epoch_start_max;
        if is_outdated || self.is_truncated_since(node, since) {
            return Ok(());
        }

        let old_end = self.committed_end();
        let overlap = batch_before(log, high_watermark.min(old_end));
        require!(
            COMMITTED_RECORDS_ARE_FINAL,
            overlap.is_none_or(|batch| !self.is_divergent(&batch.header)),
            "{log} has the high watermark {high_watermark}, but other records than the committed \
             ones before offset {}",
            high_watermark.min(old_end)
        );
        if last.header.next_offset() <= old_end {
            return Ok(());
        }

        // A leader can also advance its high watermark without a message.
        let has_led = self.states.iter().any(|it| it.partition.leader == node);
        require!(
            FOLLOWER_ADOPTS_HIGH_WATERMARK,
            has_led || last.header.base_offset < self.high_watermark_max,
            "{log} has the high watermark {high_watermark}, but no leader has sent more than {}",
            self.high_watermark_max
        );

        let headers = log.batches_from(old_end).map(|batch| batch.header);
        let covered = headers.take_while(|header| header.base_offset < high_watermark);
        self.committed
            .extend(covered.map(|header| (header.base_offset, header)));

        self.check_eligible_replicas(world, brokers)?;
        self.check_copies(world, brokers, &last.header)?;
        self.check_synced(world)
    }

    /// Checks that the members of the ISR and of the ELR have the committed log.
    pub fn check_eligible_replicas(&self, world: &World<'_>, brokers: &Brokers) -> Result<()> {
        let state = self.latest();
        let Some(last) = self.committed.values().next_back() else {
            return Ok(());
        };

        for node in eligible_replicas(world.metadata.image(), state) {
            // A node that has lost data stays eligible until it registers again. With a damaged
            // log, it may then join the ISR before the repair (`docs/developing/repair.md`).
            let has_records = self.has_committed_log(world, node)
                || DAMAGED_REPLICA_IS_NOT_CHECKED
                    .excuses(self.may_lack_records(world, brokers, node));
            if !has_records && state.elr.contains(&node) {
                let current = min_isr(world, world.metadata.image(), &self.topic, node);
                let of_leader = self.min_isr_since_write(world, brokers, last);
                if of_leader.is_some_and(|min_isr| min_isr.lowest < current) {
                    tolerances::ELR_AFTER_RAISED_MIN_ISR.count();
                    continue;
                }
            }

            require!(
                ELIGIBLE_REPLICAS_ARE_COMPLETE,
                has_records,
                "{self} is committed up to offset {} of epoch {}, but node {node} lacks records; \
                 its logs end at {:?}, and the partition is {state:?}",
                last.next_offset(),
                last.leader_epoch,
                Vec::from_iter(self.logs_on(world, node).map(Log::end_offset))
            );
        }
        Ok(())
    }

    /// Returns whether a node may have the whole committed log. By log matching, it suffices to
    /// compare the last batch.
    pub fn has_committed_log(&self, world: &World<'_>, node: i32) -> bool {
        let end = self.committed_end();
        self.logs_on(world, node).any(|log| {
            let diverges = batch_before(log, end).is_some_and(|it| self.is_divergent(&it.header));
            let is_complete = log.end_offset() >= end && !diverges;
            let has_hole = || self.awaits_repair(node) && !self.is_intact(log);
            is_complete || DAMAGED_REPLICA_IS_NOT_CHECKED.excuses(has_hole())
        })
    }

    /// Returns the minimum ISRs with which a batch can have been committed.
    fn min_isr_since_write(
        &self,
        world: &World<'_>,
        brokers: &Brokers,
        batch: &BatchHeader,
    ) -> Option<MinIsr> {
        let written = self.written.get(&(batch.leader_epoch, batch.base_offset))?;
        let leader = self.leader_of(batch.leader_epoch)?;
        Some(brokers.min_isr_since(world, &self.topic, leader, written.metadata_offset))
    }

    /// Checks that enough replicas have stored a batch that was just committed.
    fn check_copies(
        &self,
        world: &World<'_>,
        brokers: &Brokers,
        batch: &BatchHeader,
    ) -> Result<()> {
        let written = self.written.get(&(batch.leader_epoch, batch.base_offset));
        let min_isr = self.min_isr_since_write(world, brokers, batch);
        let Some((written, min_isr)) = written.zip(min_isr) else {
            return Ok(());
        };

        let replica_counts = self.states.iter().map(|it| it.partition.replicas.len());
        let required = replica_counts.fold(min_isr.lowest, usize::min);
        let may_have_hidden_copy = |node: &&i32| {
            let is_hidden =
                self.may_be_affected(**node, batch) && self.served_log(world, **node).is_none();
            is_hidden && !written.copies.contains(*node)
        };
        let replicas = self.latest().replicas.iter();
        let hidden = replicas.filter(may_have_hidden_copy).count();

        require!(
            COMMIT_NEEDS_MIN_ISR,
            written.copies.len() + hidden >= required,
            "offset {} of {self} is committed with a minimum ISR of {required}, but only the nodes \
             {:?} have stored it",
            batch.base_offset,
            written.copies
        );
        Ok(())
    }

    /// Checks that the ISR has synced the committed log, if the brokers sync each write.
    fn check_synced(&self, world: &World<'_>) -> Result<()> {
        let end = self.committed_end();
        for node in &self.latest().isr {
            self.check_synced_on(world, *node, end)?;
        }
        Ok(())
    }

    /// Checks that a node has synced its log up to `end`, if the brokers sync each write.
    pub fn check_synced_on(&self, world: &World<'_>, node: i32, end: i64) -> Result<()> {
        if !world.plan.is_durable {
            return Ok(());
        }
        let Some(log) = self.served_log(world, node) else {
            return Ok(());
        };

        // A compaction replaces closed segments, whose directory entries then appear unsynced.
        let active = log.segments.len().saturating_sub(1);
        let first = if self.is_compacted { active } else { 0 };
        let synced_end = log.synced_end_offset_from(world.kernel, first);
        require!(
            DURABLE_RECORDS_ARE_SYNCED,
            synced_end >= end,
            "{log} is synced only up to offset {synced_end} instead of {end}"
        );
        Ok(())
    }

    /// Shortens the committed log to the part that the leader of a new state has. Returns whether
    /// that has removed a batch.
    pub fn accept_unclean_election(&mut self, world: &World<'_>, state: &Partition) -> bool {
        let log = self.served_log(world, state.isr[0]);
        let mut headers = log.into_iter().flat_map(Log::batches).map(|it| &it.header);
        let last_shared = headers.rfind(|header| self.is_committed(header));
        let end = last_shared.map_or(0, BatchHeader::next_offset);

        self.first_valid_epoch = state.leader_epoch;
        !self.committed.split_off(&end).is_empty()
    }

    /// If all replicas have lost power, shortens the committed log to the part that has survived on
    /// each of them. That includes all records that they had synced.
    pub fn accept_blackout(&mut self, world: &World<'_>) {
        let state = self.latest().clone();
        if state.replicas.iter().any(|it| world.loss(*it).is_none()) {
            return;
        }

        let surviving_end = |node: i32| {
            let current = self.logs_on(world, node).filter(|log| !log.is_future);
            current.map(contiguous_end).min().unwrap_or(0)
        };
        let eligible = eligible_replicas(world.metadata.image(), &state);
        let end = eligible.into_iter().map(surviving_end).min().unwrap_or(0);

        let lost = self.committed.split_off(&end);
        if !lost.is_empty() {
            tolerances::UNSYNCED_RECORDS_IN_BLACKOUT.count();
        }
        self.first_valid_epoch = state.leader_epoch + 1;
    }
}
