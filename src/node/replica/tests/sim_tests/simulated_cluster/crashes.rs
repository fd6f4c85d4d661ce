//! Crashes of all replicas, after which the last leader may lack the end of its log
//! (`docs/developing/repair.md`).

use super::*;
use crate::{Damage, DamageState};

impl SimulatedCluster {
    /// Returns a cluster with ELR in which all brokers crash from time to time.
    pub fn with_crashes(seed: u64) -> Self {
        let mut world = Self::new(seed);
        world.write(vec![level(ELR_VERSION, 1)]);
        world.has_crashes = true;
        world
    }

    /// Kills all brokers, replaces the active controller, and restarts some brokers after their
    /// sessions have expired.
    pub fn crash_all(&mut self) {
        (1..=BROKERS).for_each(|id| self.kill(id));
        self.controller.activate(&self.image, self.now_ms);
        self.advance_time(SILENCE_MS, None);

        for _ in 0..2 * BROKERS {
            let id = self.any_broker();
            self.start(id);
        }
    }

    /// Truncates the log of a stopped broker, if another replica has all committed records.
    pub(super) fn lose_end_of_log(&mut self, id: i32) {
        let state = self.image.partition("t", 0).cloned();
        let others = state.iter().flat_map(|state| &state.replicas);
        let has_copy = others
            .filter(|other| **other != id)
            .any(|other| self.has_all_committed(*other));

        if has_copy && self.below(2) == 0 {
            let at = self.random.next_u64();
            let is_damaged = self.broker(id).node.damage_log(0, at);
            let is_last_leader = state.is_some_and(|state| state.last_known_elr == [id]);
            self.counts.damaged += u32::from(is_damaged && is_last_leader);
        }
    }

    /// Acts as the operator if a replica was elected for its longer log, and the only copy of an
    /// uncommitted record in it is damaged.
    pub(super) fn accept_loss_of_uncommitted_records(&self) {
        let state = self.image.partition("t", 0);
        let recovering =
            state.filter(|state| state.has_leader() && state.leader_recovery == topics::RECOVERING);
        let Some(leader) =
            recovering.and_then(|state| self.brokers[state.leader as usize - 1].partition())
        else {
            return;
        };

        for Damage { offsets, state } in leader.damage() {
            let is_uncommitted = self.committed.range(offsets.start..).next().is_none();
            if state == DamageState::Lost && is_uncommitted {
                leader.accept_loss(offsets);
            }
        }
    }

    fn has_all_committed(&self, id: i32) -> bool {
        let broker = &self.brokers[id as usize - 1];
        // A broker that has not applied all metadata may be about to delete its log.
        let replicas = |image: &Image| image.partition("t", 0).map(|state| state.replicas.clone());
        let is_current = replicas(&broker.node.image) == replicas(&self.image);
        let Some(partition) = broker.node.manager.by_name("t", 0).filter(|_| is_current) else {
            return false;
        };

        let log = partition.log();
        // An empty log without a leader epoch cannot prove that the offsets before its start were
        // committed and deleted.
        if log.log_start_offset() > 0 && log.latest_epoch().is_none() {
            return false;
        }

        let batches = batches(&log, log.log_start_offset(), ReadBound::LogEnd);
        let mut committed = self.committed.range(log.log_start_offset()..);
        committed.all(|(last_offset, crc)| {
            batches
                .iter()
                .any(|batch| (batch.last_offset(), batch.crc) == (*last_offset, *crc))
        })
    }
}
