//! Replica placement: round robin over the racks and over the brokers of each rack, from a random
//! start.
//!
//! Brokers that are shutting down or being decommissioned, or whose log directories are all
//! cordoned, are excluded. Each partition starts one broker later than the previous one, so that
//! leaders are distributed evenly. Fenced brokers come last in their rack and are never the first
//! replica.
//!
//! Brokers with an [`Impairment`], and those that would exceed their replica limit, get replicas
//! only if the replication factor or the racks need them. They are then treated like fenced
//! brokers.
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

const DRAIN_DIRECTIVE_PREFIX: &str = "ottla.balancer.drain.";

/// Returns the log directory recorded for a new replica until the broker reports the actual one.
pub fn directory_for(image: &Image, broker_id: i32) -> Uuid {
    image
        .brokers
        .get(&broker_id)
        .map_or(DIRECTORY_MIGRATING, |broker| {
            broker.directory_for_new_replica()
        })
}

/// Whether a broker would exceed its replica limit, and the impairment of a new replica on it.
/// Lower is better.
type Rank = (bool, Option<Impairment>);

impl Controller {
    /// Returns the replicas of `count` new partitions, with the preferred leader first. A broker
    /// gets an even share or, if that exceeds its limit and enough other brokers remain, none.
    pub(super) fn place(
        &mut self,
        image: &Image,
        count: usize,
        replication_factor: usize,
    ) -> Result<Vec<Vec<i32>>, Problem> {
        let states = self.replica_states();
        let mut at_limit = BTreeSet::new();
        loop {
            let rank = |id| (at_limit.contains(&id), states.impairment(image, id, None));
            let placed = place(image, count, replication_factor, rank, &mut self.random)?;
            let known = at_limit.len();
            at_limit.extend(
                self.exceeded_limits(image, &placed)
                    .map(|exceeded| exceeded.broker_id),
            );
            if at_limit.len() == known {
                return Ok(placed);
            }
        }
    }
}

fn place(
    image: &Image,
    count: usize,
    replication_factor: usize,
    rank: impl Fn(i32) -> Rank,
    random: &mut Random,
) -> Result<Vec<Vec<i32>>, Problem> {
    let directives = image
        .configs
        .with_prefix(&ConfigResource::cluster_default(), DRAIN_DIRECTIVE_PREFIX);
    let directives = Vec::from_iter(directives.filter_map(|(name, _)| Directive::parse(name)));
    // A broker is fenced when its controlled shutdown ends, but keeps the flag until it registers
    // again.
    let (draining, usable): (Vec<_>, Vec<_>) = image
        .brokers
        .values()
        .filter(|broker| (broker.fenced || !broker.in_controlled_shutdown) && !broker.is_cordoned())
        .partition(|broker| directives.contains(&Directive::Drain(broker.id)));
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
    let mut usable = ranked(usable, rank);
    let unfenced = usable.iter().filter(|(_, broker)| !broker.fenced);
    let Some(best) = unfenced.map(|(rank, _)| *rank).min() else {
        return Err(refuse(format!(
            "Unable to replicate the partition {replication_factor} time(s): All brokers are \
             currently fenced or in controlled shutdown."
        )));
    };
    let worst = worst_needed(&usable, replication_factor).max(best);
    usable.retain(|(rank, _)| *rank <= worst);
    let mut racks: BTreeMap<Option<&str>, Rack> = BTreeMap::new();
    for (rank, broker) in usable {
        let rack = racks.entry(broker.rack.as_deref()).or_default();
        let list = if broker.fenced || rank > best {
            &mut rack.fenced
        } else {
            &mut rack.unfenced
        };
        list.push(broker.id);
    }
    let unfenced: usize = racks.values().map(|rack| rack.unfenced.len()).sum();
    let mut placer = Placer {
        racks: racks.into_values().collect(),
        next_rack: 0,
    };
    let placed = (0..count).map(|index| {
        if index % unfenced == 0 {
            placer.shuffle(random);
        }
        placer.next(replication_factor)
    });
    Ok(placed.collect())
}

/// If any broker is to be avoided, fenced ones rank like those with a full disk. They may never
/// return, so they must not replace a broker in maintenance.
fn ranked(brokers: Vec<&Arc<Broker>>, rank: impl Fn(i32) -> Rank) -> Vec<(Rank, &Arc<Broker>)> {
    let mut ranked: Vec<_> = brokers
        .into_iter()
        .map(|broker| (rank(broker.id), broker))
        .collect();
    if ranked.iter().any(|(rank, _)| *rank != Rank::default()) {
        for ((_, impairment), _) in ranked.iter_mut().filter(|(_, broker)| broker.fenced) {
            impairment.get_or_insert(Impairment::DiskFull);
        }
    }
    ranked
}

/// Returns the rank up to which brokers are needed for the replication factor, and for as many
/// racks as all brokers would offer.
fn worst_needed(brokers: &[(Rank, &Arc<Broker>)], replication_factor: usize) -> Rank {
    let mut best_of_rack = BTreeMap::new();
    for (rank, broker) in brokers {
        let best = best_of_rack.entry(&broker.rack).or_insert(*rank);
        *best = (*best).min(*rank);
    }
    let worst_of_best = |mut ranks: Vec<Rank>| {
        ranks.sort_unstable();
        ranks.into_iter().take(replication_factor).max()
    };
    let for_factor = worst_of_best(brokers.iter().map(|(rank, _)| *rank).collect());
    let for_racks = worst_of_best(best_of_rack.into_values().collect());
    for_factor.max(for_racks).unwrap_or_default()
}

#[derive(Default)]
struct Rack {
    unfenced: Vec<i32>,
    fenced: Vec<i32>,
    /// Index of the first broker for the next partition that starts in this rack.
    start: usize,
}

struct Placer {
    racks: Vec<Rack>,
    next_rack: usize,
}

impl Placer {
    fn shuffle(&mut self, random: &mut Random) {
        for rack in &mut self.racks {
            random.shuffle(&mut rack.unfenced);
            random.shuffle(&mut rack.fenced);
        }
        random.shuffle(&mut self.racks);
    }

    fn next(&mut self, replication_factor: usize) -> Vec<i32> {
        let mut replicas = Vec::with_capacity(replication_factor);
        let first = self.next_leader_rack();
        // The n-th replica in a rack is n positions after the rack's start, so that no broker is
        // chosen twice.
        let mut taken = vec![0usize; self.racks.len()];
        let mut at = first;
        while replicas.len() < replication_factor {
            if let (Some(rack), Some(taken)) = (self.racks.get(at), taken.get_mut(at))
                && let Some(id) = rack.nth(*taken)
            {
                replicas.push(id);
                *taken += 1;
            }
            at = (at + 1) % self.racks.len();
        }
        for (rack, taken) in self.racks.iter_mut().zip(taken) {
            rack.start += usize::from(taken > 0);
        }
        self.next_rack = (first + 1) % self.racks.len();
        replicas
    }

    /// Returns the next rack with a broker that can lead. `place` has checked that there is one.
    fn next_leader_rack(&self) -> usize {
        (0..self.racks.len())
            .map(|step| (self.next_rack + step) % self.racks.len())
            .find(|at| {
                self.racks
                    .get(*at)
                    .is_some_and(|rack| !rack.unfenced.is_empty())
            })
            .unwrap_or(0)
    }
}

impl Rack {
    fn nth(&self, n: usize) -> Option<i32> {
        match n.checked_sub(self.unfenced.len()) {
            None => self
                .unfenced
                .get((self.start + n) % self.unfenced.len())
                .copied(),
            Some(n) if n < self.fenced.len() => self
                .fenced
                .get((self.start + n) % self.fenced.len())
                .copied(),
            Some(_) => None,
        }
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
        let rank = |id| (false, (id == 4).then_some(Impairment::DiskFull));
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
