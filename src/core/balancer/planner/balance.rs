//! Evens out the load with a greedy search: first by copying replicas, then by changing preferred
//! leaders.
//!
//! Each step takes the broker that is furthest from its share, and makes a transfer that reduces
//! the [`Excess`] with a broker that deviates in the opposite direction.
//!
//! A random partition is good enough while the two brokers differ similarly in all goals. This
//! gives each broker large and small partitions, which the last steps and later plans need.
//! Otherwise the step samples transfers, and picks the partition whose figures are best aligned
//! with the difference. Ranking by the gain per byte would prefer small partitions, and get stuck.

use std::ops::Range;

use fastrand::Rng;

use super::model::{LEADER_GOALS, LEADERS, Part, REPLICA_GOALS, REPLICAS, SIZE, Vector};
use super::{Planner, Scope, obstacles};
use crate::{BrokerState, Cause, Reason};

/// A broker that has been outside its band continues to this fraction of it, so that it does not
/// leave the band again with the next fluctuation.
const AIM: f64 = 0.8;
/// Numbers of partners and of sampled partitions. The second search runs only if the first one
/// finds nothing.
const SEARCHES: [(usize, usize); 2] = [(4, 32), (16, 512)];
/// See [`Planner::keeps_proportions`]. Values from 0.6 to 0.8 give the best results in
/// `target_tests`.
const PROPORTION_MIN: f64 = 0.7;
/// A broker that lacks this many bands has not been filled.
const FAR_BELOW: f64 = 2.0;
const GAIN_MIN: f64 = 1e-9;

/// A replica or a leadership that goes from one node to another.
#[derive(Clone, Copy)]
struct Transfer {
    part: usize,
    from: usize,
    to: usize,
}

/// Sum of the squared deviations beyond [`AIM`] times a limit, in bands.
#[derive(Clone, Copy, Default)]
struct Excess {
    /// Beyond the band or the largest partition, whichever is more. A transfer never raises this
    /// one to lower the other.
    avoidable: f64,
    /// Beyond the band, for the size or the client traffic only. Other goals are not worth the
    /// additional copies.
    primary: f64,
}

struct Search {
    goals: Range<usize>,
    /// For each node, the partitions with a replica on it that may be transferred.
    candidates: Vec<Vec<usize>>,
    is_destination: Vec<bool>,
    /// For each node, the size that it must not exceed. Filling a node beyond its band would waste
    /// copies.
    size_max: Vec<f64>,
    random: Rng,
}

impl Planner<'_> {
    pub(super) fn balance_replicas(&mut self, scope: &Scope) {
        if let Some(node) = self
            .model
            .active()
            .find(|node| self.model.nodes[*node].dirs.is_empty())
        {
            let message = format!(
                "Broker {} has not described its log directories.",
                self.model.nodes[node].id
            );
            return self
                .obstacles
                .add(Cause::Load, (Reason::Waiting, message), None);
        }
        if self.model.has_mixed_racks() {
            let obstacle = (Reason::Racks, obstacles::MIXED_RACKS.to_owned());
            return self.obstacles.add(Cause::Load, obstacle, None);
        }
        self.search(REPLICA_GOALS, scope);
    }

    pub(super) fn balance_leaders(&mut self, scope: &Scope) {
        self.search(LEADER_GOALS, scope);
        // The search assumes that the preferred replicas lead.
        for index in 0..self.model.parts.len() {
            let part = &self.model.parts[index];
            let preferred = part.replicas.first().map(|node| &self.model.nodes[*node]);
            let preferred = preferred
                .filter(|node| node.takes_leaders())
                .map(|node| node.id);
            let is_due = preferred.is_some_and(|id| {
                part.current.leader != Some(id) && scope.leader_destinations.contains(&id)
            });
            if is_due && self.cause_of(index).is_none() && self.is_optionally_movable(index) {
                self.commit(index, Cause::Leaders, part.replicas.clone(), &[]);
            }
        }
    }

    /// Reports why the cluster is uneven although no transfer has been found, so that the request
    /// stays open.
    pub(super) fn explain_imbalance(&mut self, scope: &Scope) {
        let is_far_below = |node: &usize| {
            let is_short =
                |goal| self.deviation(*node, goal) < -FAR_BELOW * self.reachable(*node, goal);
            scope
                .replica_destinations
                .contains(&self.model.nodes[*node].id)
                && (is_short(SIZE) || is_short(REPLICAS))
        };
        let unfilled: Vec<usize> = self.model.active().filter(is_far_below).collect();
        let is_uneven = |goals| {
            self.model
                .active()
                .any(|node| self.distance(node, &goals) > 1.0)
        };
        if !is_uneven(LEADER_GOALS)
            && (scope.replica_destinations.is_empty() || !is_uneven(REPLICA_GOALS))
        {
            return;
        }
        for part in self
            .model
            .parts
            .iter()
            .filter(|part| !self.excluded[part.topic_index] && !part.is_moving())
        {
            let mut replicas = part.current.replicas.iter();
            let mut states = part
                .replicas
                .iter()
                .map(|node| self.model.nodes[*node].state);
            let (reason, message) = if replicas
                .clone()
                .any(|replica| !replica.is_in_sync && !replica.is_offline)
            {
                (Reason::Waiting, "Replicas are catching up.")
            } else if unfilled.is_empty() {
                continue;
            } else if replicas.any(|replica| replica.is_offline || replica.is_damaged) {
                (
                    Reason::Waiting,
                    "Partitions with offline or damaged replicas do not move to even out the load.",
                )
            } else if states.any(|state| state == BrokerState::Cordoned) {
                (
                    Reason::Cordoned,
                    "Partitions with a replica on a cordoned broker cannot move. Uncordon or \
                     decommission it.",
                )
            } else {
                continue;
            };
            self.obstacles
                .add(Cause::Load, (reason, message.to_owned()), Some(part));
        }
        let space_bytes: u64 = self.model.parts.iter().map(Part::space_bytes).sum();
        let average_bytes = space_bytes / self.model.parts.len().max(1) as u64;
        let is_full = |node: &usize| {
            self.model.nodes[*node]
                .dir_with_room(average_bytes, self.limits.moves, None)
                .is_none()
        };
        if unfilled.iter().any(is_full) {
            self.obstacles
                .add(Cause::Load, obstacles::no_space(self.limits.moves), None);
        }
    }

    fn search(&mut self, goals: Range<usize>, scope: &Scope) {
        let mut distances: Vec<f64> = (0..self.model.nodes.len())
            .map(|node| self.distance(node, &goals))
            .collect();
        // Distance down to which each node is balanced.
        let mut limits: Vec<f64> = distances
            .iter()
            .map(|distance| if *distance > 1.0 { AIM } else { 1.0 })
            .collect();
        if !limits.contains(&AIM) {
            return;
        }
        self.count_topic_replicas();
        let mut search = self.prepare(goals, scope);
        // A node for which no transfer exists gets another try after the others have changed.
        let mut is_stuck = vec![false; distances.len()];
        let mut has_changed = false;
        loop {
            let open = (0..distances.len())
                .filter(|node| distances[*node] > limits[*node] && !is_stuck[*node]);
            let Some(node) = open.max_by(|a, b| distances[*a].total_cmp(&distances[*b])) else {
                if !std::mem::take(&mut has_changed) {
                    return;
                }
                is_stuck.fill(false);
                continue;
            };
            let Some(transfer) = self.next_transfer(&mut search, node) else {
                is_stuck[node] = true;
                continue;
            };
            self.apply(&mut search, transfer);
            has_changed = true;
            for node in [transfer.from, transfer.to] {
                distances[node] = self.distance(node, &search.goals);
                if distances[node] > 1.0 {
                    limits[node] = AIM;
                }
            }
        }
    }

    fn prepare(&self, goals: Range<usize>, scope: &Scope) -> Search {
        let is_copy = goals == REPLICA_GOALS;
        let mut candidates = vec![Vec::new(); self.model.nodes.len()];
        for (index, part) in self.model.parts.iter().enumerate() {
            let is_pinned = if is_copy {
                &scope.copied
            } else {
                &scope.reordered
            }
            .contains(&part.id());
            // A change with a higher priority must not wait for, or carry, one with a lower
            // priority.
            let is_free = self
                .cause_of(index)
                .is_none_or(|cause| cause == Cause::Load);
            if !is_pinned && is_free && self.is_optionally_movable(index) {
                for node in &part.replicas {
                    candidates[*node].push(index);
                }
            }
        }
        let destinations = if is_copy {
            &scope.replica_destinations
        } else {
            &scope.leader_destinations
        };
        let nodes = self.model.nodes.iter();
        let size_max = |node: usize| {
            let (share, band) = (
                self.shares.shares[node][SIZE],
                self.shares.bands[node][SIZE],
            );
            if self.deviation(node, SIZE) < -1.0 {
                share + AIM * band
            } else {
                f64::MAX
            }
        };
        Search {
            size_max: (0..nodes.len()).map(size_max).collect(),
            goals,
            candidates,
            is_destination: nodes
                .map(|node| {
                    node.is_active()
                        && (is_copy || node.takes_leaders())
                        && destinations.contains(&node.id)
                })
                .collect(),
            random: Rng::with_seed(0),
        }
    }

    /// Returns the largest deviation of a node, as a multiple of the permitted one.
    fn distance(&self, node: usize, goals: &Range<usize>) -> f64 {
        let distances = goals.clone().map(|goal| {
            let permitted = if goal == goals.start {
                1.0
            } else {
                self.reachable(node, goal)
            };
            self.deviation(node, goal).abs() / permitted
        });
        if self.model.nodes[node].is_active() {
            distances.fold(0.0, f64::max)
        } else {
            0.0
        }
    }

    /// Returns the deviation, in bands, that the largest partition may cause.
    fn reachable(&self, node: usize, goal: usize) -> f64 {
        match goal {
            REPLICAS | LEADERS => 1.0,
            _ => (self.shares.largest[goal] / self.shares.bands[node][goal]).max(1.0),
        }
    }

    fn next_transfer(&self, search: &mut Search, node: usize) -> Option<Transfer> {
        let random = self.best_transfer(search, node, (1, 1));
        let random = random.filter(|transfer| self.keeps_proportions(*transfer, &search.goals));
        random.or_else(|| {
            SEARCHES
                .into_iter()
                .find_map(|size| self.best_transfer(search, node, size))
        })
    }

    /// Returns whether the two nodes still differ by about the same number of bands in all goals
    /// after a transfer.
    fn keeps_proportions(
        &self,
        Transfer { part, from, to }: Transfer,
        goals: &Range<usize>,
    ) -> bool {
        let vector = self.model.parts[part].vector();
        let after = |node: usize, goal: usize, added: f64| {
            self.shares
                .deviation(node, goal, self.model.nodes[node].load[goal] + added)
        };
        let gaps = goals
            .clone()
            .map(|goal| after(from, goal, -vector[goal]) - after(to, goal, vector[goal]));
        gaps.clone().fold(f64::MAX, f64::min) > PROPORTION_MIN * gaps.fold(f64::MIN, f64::max)
    }

    fn deviation(&self, node: usize, goal: usize) -> f64 {
        self.shares
            .deviation(node, goal, self.model.nodes[node].load[goal])
    }

    fn best_transfer(
        &self,
        search: &mut Search,
        node: usize,
        (partners, samples): (usize, usize),
    ) -> Option<Transfer> {
        let transfers = if search.goals == REPLICA_GOALS {
            self.copies(search, node, partners, samples)
        } else {
            self.elections(search, node, 2 * samples)
        };
        let mut best = (f64::MIN, None);
        for transfer in transfers {
            let Transfer { part, from, to } = transfer;
            let pressure =
                |node, fraction| self.pressure(part, node, search.goals.clone(), fraction);
            let score = pressure(from, -0.5) - pressure(to, 0.5);
            let size = self.model.nodes[to].load[SIZE] + self.model.parts[part].size_bytes as f64;
            let can_copy = || size <= search.size_max[to] && self.dir_for_copy(transfer).is_some();
            let is_possible = || search.goals == LEADER_GOALS || can_copy();
            if score > best.0 && self.is_improvement(transfer, node, &search.goals) && is_possible()
            {
                best = (score, Some(transfer));
            }
        }
        best.1
    }

    /// Samples copies between a node and its best partners.
    fn copies(
        &self,
        search: &mut Search,
        node: usize,
        partners: usize,
        samples: usize,
    ) -> Vec<Transfer> {
        let mut transfers = Vec::with_capacity(2 * partners * samples);
        let deviations: Vector = std::array::from_fn(|goal| self.deviation(node, goal));
        for sign in [1.0, -1.0] {
            // With a positive sign, the node is the source.
            let weights = deviations.map(|deviation| (sign * deviation - AIM).max(0.0));
            if weights[REPLICA_GOALS].iter().all(|weight| *weight == 0.0) {
                continue;
            }
            let ends = |partner: usize| {
                if sign > 0.0 {
                    (node, partner)
                } else {
                    (partner, node)
                }
            };
            let is_partner = |partner: &usize| {
                let (from, to) = ends(*partner);
                let is_same_rack = self.model.nodes[from].rack == self.model.nodes[to].rack;
                from != to
                    && search.is_destination[to]
                    && !search.candidates[from].is_empty()
                    && (is_same_rack || !self.shares.are_racks_fixed)
            };
            let rank = |partner| {
                sign * REPLICA_GOALS
                    .map(|goal| weights[goal] * self.deviation(partner, goal))
                    .sum::<f64>()
            };
            let nodes = (0..self.model.nodes.len()).filter(is_partner);
            let mut ranked: Vec<(f64, usize)> =
                nodes.map(|partner| (rank(partner), partner)).collect();
            if ranked.len() > partners {
                ranked.select_nth_unstable_by(partners, |a, b| {
                    a.0.total_cmp(&b.0).then(a.1.cmp(&b.1))
                });
                ranked.truncate(partners);
            }
            for (_, partner) in ranked {
                let (from, to) = ends(partner);
                transfers.extend(search.sample(from, samples).iter().map(|&part| Transfer {
                    part,
                    from,
                    to,
                }));
            }
        }
        transfers
    }

    /// Samples changes of the preferred leader from or to a node.
    fn elections(&self, search: &mut Search, node: usize, samples: usize) -> Vec<Transfer> {
        let mut transfers = Vec::new();
        for &part in search.sample(node, samples) {
            if let [from, ref followers @ ..] = self.model.parts[part].replicas[..] {
                let followers = followers.iter().filter(|to| from == node || **to == node);
                transfers.extend(followers.map(|&to| Transfer { part, from, to }));
            }
        }
        transfers.retain(|transfer| search.is_destination[transfer.to]);
        transfers
    }

    /// Returns the log directory for a copy, or `None` if the copy would break a rule.
    fn dir_for_copy(&self, Transfer { part, from, to }: Transfer) -> Option<usize> {
        let (part, nodes) = (&self.model.parts[part], &self.model.nodes);
        let is_listed = part.replicas.contains(&to) || part.replica(nodes[to].id).is_some();
        let crowd = |node| self.model.in_rack_of(node, &part.replicas);
        let crowds_rack = nodes[from].rack != nodes[to].rack && crowd(to) >= crowd(from);
        if is_listed || crowds_rack || nodes[to].spare_replicas == 0 {
            return None;
        }
        nodes[to].dir_with_room(part.space_bytes(), self.limits.moves, None)
    }

    /// Returns whether a transfer reduces the excess of both nodes together, and that of `node`
    /// itself.
    fn is_improvement(&self, transfer: Transfer, node: usize, goals: &Range<usize>) -> bool {
        let vector = self.model.parts[transfer.part].vector();
        let gain = |node, sign| {
            let [before, after] = [0.0, sign].map(|sign| self.excess(node, goals, &vector, sign));
            Excess {
                avoidable: before.avoidable - after.avoidable,
                primary: before.primary - after.primary,
            }
        };
        let (source, destination) = (gain(transfer.from, -1.0), gain(transfer.to, 1.0));
        let own = if node == transfer.from {
            source
        } else {
            destination
        };
        let avoidable = source.avoidable + destination.avoidable;
        if avoidable > GAIN_MIN {
            own.avoidable > 0.0 || own.primary > 0.0
        } else {
            avoidable >= 0.0 && own.primary > 0.0 && source.primary + destination.primary > GAIN_MIN
        }
    }

    /// Returns the excess of a node after a partition has been added `sign` times.
    fn excess(&self, node: usize, goals: &Range<usize>, vector: &Vector, sign: f64) -> Excess {
        let mut excess = Excess::default();
        for goal in goals.clone() {
            let load = self.model.nodes[node].load[goal] + sign * vector[goal];
            let distance = self.shares.deviation(node, goal, load).abs();
            excess.avoidable += (distance - AIM * self.reachable(node, goal))
                .max(0.0)
                .powi(2);
            if goal == goals.start {
                excess.primary = (distance - AIM).max(0.0).powi(2);
            }
        }
        excess
    }

    fn apply(&mut self, search: &mut Search, transfer: Transfer) {
        let Transfer { part, from, to } = transfer;
        let mut replicas = self.model.parts[part].replicas.clone();
        for node in &mut replicas {
            if *node == from {
                *node = to;
            } else if *node == to {
                *node = from;
            }
        }
        if search.goals == LEADER_GOALS {
            return self.commit(part, Cause::Leaders, replicas, &[]);
        }
        // The new replica does not become a candidate, so no byte is copied twice.
        let candidates = &mut search.candidates[from];
        if let Some(position) = candidates.iter().position(|candidate| *candidate == part) {
            candidates.swap_remove(position);
        }
        self.commit(
            part,
            Cause::Load,
            replicas,
            &[(to, self.dir_for_copy(transfer))],
        );
    }
}

impl Search {
    /// Returns up to `count` random candidates of a node, after moving them to the front of its
    /// list.
    fn sample(&mut self, node: usize, count: usize) -> &[usize] {
        let candidates = &mut self.candidates[node];
        let count = count.min(candidates.len());
        for position in 0..count {
            let other = self.random.usize(position..candidates.len());
            candidates.swap(position, other);
        }
        &candidates[..count]
    }
}
