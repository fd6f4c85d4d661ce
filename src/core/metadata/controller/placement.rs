//! Replica placement: round robin over the racks and over the brokers of each rack, from a random
//! start.
//!
//! A placement has three steps:
//!
//! 1. Exclude the brokers that are shutting down or being decommissioned, or whose log directories
//!    are all cordoned.
//! 2. Rank the others. A broker ranks worse if it has an *impairment*, such as a full disk or an
//!    announced stop (*maintenance*), or if it would exceed its *replica limit*,
//!    `ottla.broker.max.replicas`. Such a broker is used only if the replication factor or the
//!    racks need it.
//! 3. Assign the replicas. Only the unfenced brokers with the best rank lead, and the others come
//!    last in their rack. Each partition starts one broker later than the previous one, so that
//!    leaders are distributed evenly.
//!
//! The order is shuffled again after as many partitions as there are unfenced brokers. With a fixed
//! order, all partitions of a leader would have the same followers, and with several racks only
//! some brokers would lead.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_base::ids::DIRECTORY_MIGRATING;
use ottla_base::{ErrorCode, Uuid};
use ottla_config::balancer::Directive;

use super::{Controller, Impairment, Problem, Random};
use crate::image::{Broker, ConfigResource, Image};

/// Prefix of the cluster-wide configs (directives) that mark a broker as being decommissioned, or
/// drained. The broker id follows.
const DRAIN_DIRECTIVE_PREFIX: &str = "ottla.balancer.drain.";

/// Severity with which a fenced broker is ranked against impaired brokers. A fenced broker may
/// never return, so it is a worse choice than a broker in maintenance.
const FENCED_SEVERITY: Impairment = Impairment::DiskFull;

/// Returns the log directory recorded for a new replica until the broker reports the actual one.
pub fn directory_for(image: &Image, broker_id: i32) -> Uuid {
    match image.brokers.get(&broker_id) {
        Some(broker) => broker.directory_for_new_replica(),
        None => DIRECTORY_MIGRATING,
    }
}

/// How suitable a broker is for a new replica. Lower is better, and the default is the best.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// Whether the broker would exceed its replica limit. This outweighs any impairment.
    exceeds_limit: bool,
    impairment: Option<Impairment>,
}

/// A broker that can receive new replicas.
struct Candidate<'a> {
    broker: &'a Broker,
    rank: Rank,
}

impl Controller {
    /// Returns the replicas of `count` new partitions, with the preferred leader first.
    ///
    /// The replicas are spread evenly. If its share would take a broker over its replica limit, the
    /// broker gets no replicas at all, provided that enough other brokers remain.
    pub(super) fn place(
        &mut self,
        image: &Image,
        count: usize,
        replication_factor: usize,
    ) -> Result<Vec<Vec<i32>>, Problem> {
        let states = self.replica_states();

        // Each round avoids the brokers that an earlier round has overloaded. The set only grows,
        // so the loop ends.
        let mut at_limit = BTreeSet::new();
        loop {
            let rank_of = |id| Rank {
                exceeds_limit: at_limit.contains(&id),
                impairment: states.impairment(image, id, None),
            };
            let placed =
                place_by_rank(image, count, replication_factor, rank_of, &mut self.random)?;

            let avoided_count = at_limit.len();
            for exceeded in self.exceeded_limits(image, &placed) {
                at_limit.insert(exceeded.broker_id);
            }
            if at_limit.len() == avoided_count {
                return Ok(placed);
            }
        }
    }
}

/// Places `count` partitions on the best brokers that suffice for the replication factor.
fn place_by_rank(
    image: &Image,
    count: usize,
    replication_factor: usize,
    rank_of: impl Fn(i32) -> Rank,
    random: &mut Random,
) -> Result<Vec<Vec<i32>>, Problem> {
    let (draining, usable) = split_draining(image);

    let refuse = |mut message: String| {
        if let Some(broker) = draining.first() {
            message += &format!(" Broker {} is being decommissioned.", broker.id);
        }
        Problem::new(ErrorCode::InvalidReplicationFactor, message)
    };
    if usable.len() < replication_factor {
        return Err(refuse(format!(
            "Unable to replicate the partition {replication_factor} time(s): The target \
             replication factor of {replication_factor} cannot be reached because only {} \
             broker(s) are registered or some brokers have all their log directories cordoned.",
            usable.len()
        )));
    }

    // Only the unfenced brokers with the best rank lead the new partitions.
    let mut candidates = rank_brokers(&usable, rank_of);
    let best_unfenced_rank = candidates
        .iter()
        .filter(|candidate| !candidate.broker.fenced)
        .map(|candidate| candidate.rank)
        .min();
    let Some(leader_rank) = best_unfenced_rank else {
        return Err(refuse(format!(
            "Unable to replicate the partition {replication_factor} time(s): All brokers are \
             currently fenced or in controlled shutdown."
        )));
    };

    // Keep the brokers that can lead, and those that are needed as followers.
    let follower_rank = worst_needed_rank(&candidates, replication_factor);
    candidates.retain(|candidate| candidate.rank <= leader_rank || candidate.rank <= follower_rank);

    let placer = Placer::new(&candidates, leader_rank);
    Ok(placer.assign(count, replication_factor, random))
}

/// Splits the brokers that accept replicas into those that are being decommissioned and the others.
fn split_draining(image: &Image) -> (Vec<&Arc<Broker>>, Vec<&Arc<Broker>>) {
    let drains: Vec<Directive> = image
        .configs
        .with_prefix(&ConfigResource::cluster_default(), DRAIN_DIRECTIVE_PREFIX)
        .filter_map(|(name, _)| Directive::parse(name))
        .collect();

    image
        .brokers
        .values()
        .filter(|broker| accepts_replicas(broker))
        .partition(|broker| drains.contains(&Directive::Drain(broker.id)))
}

/// Returns whether the broker is neither shutting down nor cordoned.
fn accepts_replicas(broker: &Broker) -> bool {
    // A broker is fenced when its controlled shutdown ends, but keeps the flag until it registers
    // again.
    let is_shutting_down = broker.in_controlled_shutdown && !broker.fenced;
    !is_shutting_down && !broker.is_cordoned()
}

/// Returns each broker with its rank.
fn rank_brokers<'a>(
    brokers: &[&'a Arc<Broker>],
    rank_of: impl Fn(i32) -> Rank,
) -> Vec<Candidate<'a>> {
    let mut candidates = Vec::with_capacity(brokers.len());
    for &broker in brokers {
        candidates.push(Candidate {
            broker: broker.as_ref(),
            rank: rank_of(broker.id),
        });
    }

    // If no broker has to be avoided, fenced brokers get their share of the followers.
    let all_have_best_rank = candidates
        .iter()
        .all(|candidate| candidate.rank == Rank::default());
    if all_have_best_rank {
        return candidates;
    }

    // Otherwise, a fenced broker must not be preferred to a running one with a minor impairment.
    for candidate in &mut candidates {
        if candidate.broker.fenced && candidate.rank.impairment.is_none() {
            candidate.rank.impairment = Some(FENCED_SEVERITY);
        }
    }
    candidates
}

/// Returns the worst rank that the placement has to accept.
fn worst_needed_rank(candidates: &[Candidate<'_>], replication_factor: usize) -> Rank {
    // Each replica of a partition needs its own broker.
    let broker_ranks = candidates.iter().map(|candidate| candidate.rank).collect();
    let needed_for_brokers = worst_of_best(broker_ranks, replication_factor);

    // Each replica also gets its own rack while there are enough racks. A rack is as suitable as
    // its best broker.
    let mut rack_ranks = BTreeMap::new();
    for candidate in candidates {
        let rack = candidate.broker.rack.as_deref();
        let rack_rank = rack_ranks.entry(rack).or_insert(candidate.rank);
        *rack_rank = candidate.rank.min(*rack_rank);
    }
    let needed_for_racks = worst_of_best(rack_ranks.into_values().collect(), replication_factor);

    needed_for_brokers.max(needed_for_racks)
}

/// Selects the `count` best ranks, and returns the worst of them.
fn worst_of_best(mut ranks: Vec<Rank>, count: usize) -> Rank {
    ranks.sort_unstable();
    ranks.truncate(count);
    ranks.last().copied().unwrap_or_default()
}

/// Round robin over the racks. Brokers without a rack count as one rack.
struct Placer {
    racks: Vec<Rack>,
    /// Index of the rack at which the search for the next leader starts.
    next_rack: usize,
}

impl Placer {
    /// Groups the brokers by rack. Those that are fenced or rank worse than `leader_rank` get only
    /// followers.
    fn new(candidates: &[Candidate<'_>], leader_rank: Rank) -> Self {
        let mut racks: BTreeMap<Option<&str>, Rack> = BTreeMap::new();
        for Candidate { broker, rank } in candidates {
            let rack = racks.entry(broker.rack.as_deref()).or_default();
            if broker.fenced || *rank > leader_rank {
                rack.followers_only.push(broker.id);
            } else {
                rack.leaders.push(broker.id);
            }
        }

        Self {
            racks: racks.into_values().collect(),
            next_rack: 0,
        }
    }

    /// Returns the replicas of `count` partitions.
    fn assign(
        mut self,
        count: usize,
        replication_factor: usize,
        random: &mut Random,
    ) -> Vec<Vec<i32>> {
        let leader_count: usize = self.racks.iter().map(|rack| rack.leaders.len()).sum();
        debug_assert!(
            leader_count > 0,
            "the best unfenced broker must remain usable"
        );

        let mut placed = Vec::with_capacity(count);
        for index in 0..count {
            // Change the order after as many partitions as there are leaders, so that the followers
            // of a leader vary.
            if index % leader_count == 0 {
                self.shuffle(random);
            }
            placed.push(self.assign_next(replication_factor));
        }
        placed
    }

    fn shuffle(&mut self, random: &mut Random) {
        for rack in &mut self.racks {
            random.shuffle(&mut rack.leaders);
            random.shuffle(&mut rack.followers_only);
        }
        random.shuffle(&mut self.racks);
    }

    /// Returns the replicas of the next partition, taking one broker from each rack in turn. The
    /// racks must have at least `replication_factor` brokers in total, or the loop would not end.
    fn assign_next(&mut self, replication_factor: usize) -> Vec<i32> {
        let leader_rack = self.next_leader_rack();

        // The n-th replica in a rack is n positions after the rack's start, so that no broker is
        // chosen twice.
        let mut replicas = Vec::with_capacity(replication_factor);
        let mut taken_by_rack = vec![0usize; self.racks.len()];
        let mut index = leader_rack;
        while replicas.len() < replication_factor {
            if let Some(rack) = self.racks.get(index)
                && let Some(taken) = taken_by_rack.get_mut(index)
                && let Some(id) = rack.broker_at(*taken)
            {
                replicas.push(id);
                *taken += 1;
            }
            index = (index + 1) % self.racks.len();
        }

        debug_assert_eq!(
            replicas.iter().collect::<BTreeSet<_>>().len(),
            replication_factor,
            "the replicas of a partition must be on different brokers"
        );
        debug_assert!(
            replicas
                .first()
                .is_none_or(|first| self.racks.iter().any(|rack| rack.leaders.contains(first))),
            "the first replica must be on a broker that can lead"
        );

        // The next partition starts one rack later, and one broker later in each rack that was
        // used.
        for (rack, taken) in self.racks.iter_mut().zip(taken_by_rack) {
            if taken > 0 {
                rack.start += 1;
            }
        }
        self.next_rack = (leader_rack + 1) % self.racks.len();

        replicas
    }

    /// Returns the next rack with a broker that can lead. `place_by_rank` has checked that there is
    /// one.
    fn next_leader_rack(&self) -> usize {
        let has_leader = |index: &usize| {
            let rack = self.racks.get(*index);
            rack.is_some_and(|rack| !rack.leaders.is_empty())
        };
        (0..self.racks.len())
            .map(|step| (self.next_rack + step) % self.racks.len())
            .find(has_leader)
            .unwrap_or(0)
    }
}

/// The usable brokers of one rack.
#[derive(Default)]
struct Rack {
    /// Brokers that can be the preferred leader of a new partition.
    leaders: Vec<i32>,
    /// Fenced brokers and those with a worse rank. They get a replica only after all `leaders`.
    followers_only: Vec<i32>,
    /// Index of the first broker for the next partition that starts in this rack.
    start: usize,
}

impl Rack {
    /// Returns the broker at a position in the rack's current order: first `leaders`, then
    /// `followers_only`, each rotated by `start`. Returns `None` if the rack has no more brokers.
    fn broker_at(&self, position: usize) -> Option<i32> {
        if position < self.leaders.len() {
            self.rotated_get(&self.leaders, position)
        } else {
            self.rotated_get(&self.followers_only, position - self.leaders.len())
        }
    }

    fn rotated_get(&self, brokers: &[i32], position: usize) -> Option<i32> {
        if position >= brokers.len() {
            return None;
        }
        brokers
            .get((self.start + position) % brokers.len())
            .copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::tests::cluster;
    use crate::delta::Delta;
    use crate::records::RegisterBrokerRecord;

    fn place(
        image: &Image,
        count: usize,
        factor: usize,
        random: &mut Random,
    ) -> Result<Vec<Vec<i32>>, Problem> {
        place_by_rank(image, count, factor, |_| Rank::default(), random)
    }

    fn placed(image: &Image, count: usize, factor: usize) -> Vec<Vec<i32>> {
        place(image, count, factor, &mut Random::new(7)).unwrap()
    }

    #[test]
    fn leaders_are_distributed_and_replicas_distinct() {
        let image = cluster(&[(1, false), (2, false), (3, false)]);
        let placed = placed(&image, 9, 2);

        let mut leads = BTreeMap::<i32, usize>::new();
        for replicas in &placed {
            *leads.entry(replicas[0]).or_default() += 1;
            assert_eq!(replicas.iter().collect::<BTreeSet<_>>().len(), 2);
        }
        assert_eq!(leads.into_values().collect::<Vec<_>>(), vec![3, 3, 3]);
    }

    fn registered(brokers: impl IntoIterator<Item = RegisterBrokerRecord>) -> Image {
        let mut image = cluster(&[]);
        for broker in brokers {
            let applied = image.apply(&broker.into(), image.offset + 1, &mut Delta::default());
            applied.unwrap();
        }
        image
    }

    #[test]
    fn every_broker_leads_with_followers_on_all_brokers_of_the_other_racks() {
        let image = registered((0..9).map(|broker_id| RegisterBrokerRecord {
            broker_id,
            rack: Some((broker_id % 3).to_string()),
            fenced: false,
            ..RegisterBrokerRecord::default()
        }));

        let pairs: BTreeSet<Vec<i32>> = placed(&image, 5000, 2).into_iter().collect();
        assert!(pairs.iter().all(|pair| pair[0] % 3 != pair[1] % 3));
        assert_eq!(pairs.len(), 9 * 6);
    }

    #[test]
    fn an_impaired_broker_gets_followers_only_if_its_rack_is_needed() {
        let image = registered([(1, "a"), (2, "a"), (3, "b"), (4, "c")].map(
            |(broker_id, rack)| RegisterBrokerRecord {
                broker_id,
                rack: Some(rack.to_owned()),
                fenced: false,
                ..RegisterBrokerRecord::default()
            },
        ));
        let rank = |id| Rank {
            exceeds_limit: false,
            impairment: (id == 4).then_some(Impairment::DiskFull),
        };
        let placed = |factor| place_by_rank(&image, 12, factor, rank, &mut Random::new(7)).unwrap();

        assert!(!placed(2).concat().contains(&4));
        assert!(placed(3).iter().all(|replicas| replicas[1..].contains(&4)));
    }

    #[test]
    fn a_broker_gets_replicas_again_after_its_controlled_shutdown_has_ended() {
        let states = [(1, false, false), (2, true, true), (3, false, true)];
        let image = registered(states.map(|(broker_id, fenced, in_controlled_shutdown)| {
            RegisterBrokerRecord {
                broker_id,
                fenced,
                in_controlled_shutdown,
                ..RegisterBrokerRecord::default()
            }
        }));

        assert_eq!(placed(&image, 3, 2), vec![vec![1, 2]; 3]);
        assert!(place(&image, 1, 3, &mut Random::new(1)).is_err());
    }

    #[test]
    fn fenced_brokers_are_not_preferred_leaders() {
        let image = cluster(&[(1, true), (2, false)]);
        assert_eq!(placed(&image, 3, 2), vec![vec![2, 1]; 3]);
        assert!(place(&cluster(&[(1, true)]), 1, 1, &mut Random::new(1)).is_err());
        assert!(place(&image, 1, 3, &mut Random::new(1)).is_err());
    }
}
