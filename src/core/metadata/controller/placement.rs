//! Replica placement: round robin over the racks and over the brokers of each rack, from a random
//! start.
//!
//! Brokers that are shutting down or being decommissioned, or whose log directories are all
//! cordoned, are excluded. Each partition starts one broker later than the previous one, so that
//! leaders are distributed evenly. Fenced brokers come last in their rack and are never the first
//! replica.
//!
//! A broker is avoided if it has an *impairment*, such as a full disk or an announced stop
//! (*maintenance*), or if it would exceed its *replica limit*, `ottla.broker.max.replicas`. It gets
//! replicas only if the replication factor or the racks need it, and is then treated like a fenced
//! broker.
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
            let rank = |id| Rank {
                exceeds_limit: at_limit.contains(&id),
                impairment: states.impairment(image, id, None),
            };
            let placed = place(image, count, replication_factor, rank, &mut self.random)?;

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

/// Places `count` partitions on the best brokers by `rank` that suffice for the replication factor.
fn place(
    image: &Image,
    count: usize,
    replication_factor: usize,
    rank: impl Fn(i32) -> Rank,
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
    let mut usable = ranked(usable, rank);
    let unfenced = usable.iter().filter(|(_, broker)| !broker.fenced);
    let Some(leader_rank) = unfenced.map(|(rank, _)| *rank).min() else {
        return Err(refuse(format!(
            "Unable to replicate the partition {replication_factor} time(s): All brokers are \
             currently fenced or in controlled shutdown."
        )));
    };

    // Drop the brokers that are worse than necessary. Fenced brokers with a better rank may suffice
    // for the replication factor, but cannot lead, so the leaders' rank is always kept.
    let worst_rank = worst_needed(&usable, replication_factor).max(leader_rank);
    usable.retain(|(rank, _)| *rank <= worst_rank);

    let placer = Placer::new(&usable, leader_rank);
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
///
/// If any broker has a worse rank than the default, fenced brokers are ranked down too, to the
/// level of a full disk. A fenced broker may never return. With the best rank, it would get the
/// replicas that a broker in maintenance does not get, although that broker is the better choice.
fn ranked(brokers: Vec<&Arc<Broker>>, rank: impl Fn(i32) -> Rank) -> Vec<(Rank, &Arc<Broker>)> {
    let mut ranked: Vec<_> = brokers
        .into_iter()
        .map(|broker| (rank(broker.id), broker))
        .collect();

    let avoids_any = ranked.iter().any(|(rank, _)| *rank != Rank::default());
    if avoids_any {
        for (rank, _) in ranked.iter_mut().filter(|(_, broker)| broker.fenced) {
            rank.impairment.get_or_insert(Impairment::DiskFull);
        }
    }
    ranked
}

/// Returns the worst rank that the placement has to accept.
///
/// The brokers up to that rank must be enough for the replication factor. They must also cover as
/// many racks as a partition would span if no broker were avoided.
fn worst_needed(brokers: &[(Rank, &Arc<Broker>)], replication_factor: usize) -> Rank {
    let mut best_of_rack = BTreeMap::new();
    for (rank, broker) in brokers {
        let best = best_of_rack.entry(&broker.rack).or_insert(*rank);
        *best = (*best).min(*rank);
    }

    let worst_chosen = |mut ranks: Vec<Rank>| {
        ranks.sort_unstable();
        ranks.into_iter().take(replication_factor).max()
    };
    let for_factor = worst_chosen(brokers.iter().map(|(rank, _)| *rank).collect());
    let for_racks = worst_chosen(best_of_rack.into_values().collect());
    for_factor.max(for_racks).unwrap_or_default()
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
    fn new(brokers: &[(Rank, &Arc<Broker>)], leader_rank: Rank) -> Self {
        let mut racks: BTreeMap<Option<&str>, Rack> = BTreeMap::new();
        for (rank, broker) in brokers {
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
                && let Some(id) = rack.nth(*taken)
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

    /// Returns the next rack with a broker that can lead. `place` has checked that there is one.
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
    /// Returns the broker for the `n`-th replica of a partition in this rack, if there are that
    /// many.
    fn nth(&self, n: usize) -> Option<i32> {
        let (brokers, n) = match n.checked_sub(self.leaders.len()) {
            None => (&self.leaders, n),
            Some(n) => (&self.followers_only, n),
        };
        if n >= brokers.len() {
            return None;
        }

        brokers.get((self.start + n) % brokers.len()).copied()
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
        super::place(image, count, factor, |_| Rank::default(), random)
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
        let placed = |factor| super::place(&image, 12, factor, rank, &mut Random::new(7)).unwrap();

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
