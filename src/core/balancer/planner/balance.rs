//! Evens out the load with a greedy search: first by copying replicas, then by changing preferred
//! leaders.
//!
//! The search uses these terms:
//!
//! - A *goal* is a quantity to even out, such as the size or the number of leaders. Each search has
//!   one *primary* goal: the size for replicas, and the client traffic for leaders.
//! - A broker's *share* is its target load in a goal, and its *band* is the tolerance on either
//!   side of the share. *Deviations* from the share are measured in bands, which makes the goals
//!   comparable. With a share of 100 GiB and a band of 10 GiB, a load of 80 GiB deviates by -2.
//! - A *transfer* moves one replica or one leadership between two brokers.
//! - A *node* is a broker and a *part* is a partition, both as indexes in the planner's model.
//! - A node's *pressure* is how overloaded it is with the kind of load that a partition brings.
//! - An *obstacle* tells the operator why work cannot proceed. It also keeps the request for
//!   balancing *open*, so that it is planned again later.
//!
//! Each step takes the broker that is furthest from its share, and pairs it with a *partner* that
//! deviates in the opposite direction. It then makes a transfer that reduces their [`Excess`].
//!
//! The step first tries a random partition, and accepts it if the two brokers then still differ by
//! a similar amount in all goals. Random picks give each broker both large and small partitions,
//! which the last steps and later plans need. Otherwise the step samples many transfers, and picks
//! the partition that best fits the difference: for example a large, idle partition if the brokers
//! differ in size but not in writes. Ranking by the gain per byte would prefer small partitions,
//! and get stuck.

use std::ops::Range;

use fastrand::Rng;

use super::model::{LEADER_GOALS, LEADERS, Node, Part, REPLICA_GOALS, REPLICAS, SIZE, Vector};
use super::obstacles::{self, Obstacle};
use super::{Destination, Planner, Scope};
use crate::{BrokerState, Cause, Reason};

/// The deviation at the edge of a band. Deviations are measured in bands, so it is 1.
const BAND_EDGE: f64 = 1.0;
/// A broker that has been outside its band continues to this fraction of it, so that it does not
/// leave the band again with the next fluctuation.
const AIM: f64 = 0.8;
/// A single random partition, exchanged with the best partner.
const RANDOM_PICK: Effort = Effort {
    partners: 1,
    samples: 1,
};
/// The second search runs only if the first one finds nothing.
const SEARCHES: [Effort; 2] = [
    Effort {
        partners: 4,
        samples: 32,
    },
    Effort {
        partners: 16,
        samples: 512,
    },
];
/// After a random transfer, the smallest gap between the two brokers in any goal must exceed this
/// fraction of the largest gap. Values from 0.6 to 0.8 give the best results in `target_tests`.
const PROPORTION_MIN: f64 = 0.7;
/// A broker that lacks this many bands has not been filled.
const FAR_BELOW: f64 = 2.0;
/// A smaller reduction of the [`Excess`] does not count as an improvement.
const GAIN_MIN: f64 = 1e-9;

/// How many transfers a step examines.
#[derive(Clone, Copy)]
struct Effort {
    /// Number of nodes with which the node may exchange a replica.
    partners: usize,
    /// Number of partitions for each partner.
    samples: usize,
}

/// The side of a transfer on which a node is.
#[derive(Clone, Copy)]
enum Side {
    Source,
    Destination,
}

/// A replica or a leadership that goes from one node to another.
#[derive(Clone, Copy)]
struct Transfer {
    part: usize,
    from: usize,
    to: usize,
}

/// The imbalance of a node, which the search minimizes.
///
/// Only the part of a deviation beyond a threshold counts. That part is squared, so that one large
/// deviation is worse than several small ones. With a threshold of 0.8 bands, a deviation of 2.8
/// bands has an excess of 4.
#[derive(Clone, Copy, Default)]
struct Excess {
    /// The sum over all goals. The threshold is [`AIM`] times the band or the largest partition,
    /// whichever is more, because a smaller deviation may be unavoidable.
    avoidable: f64,
    /// The excess in the primary goal alone, where the threshold is always [`AIM`]. In the other
    /// goals, this precision is not worth the additional copies.
    primary: f64,
}

/// The amounts by which a transfer lowers the two fields of an [`Excess`]. They are negative if the
/// transfer raises them.
#[derive(Clone, Copy)]
struct Gain {
    avoidable: f64,
    primary: f64,
}

/// A node with which another node could exchange a replica.
struct Partner {
    node: usize,
    /// The partner with the lowest rank fits best.
    rank: f64,
}

/// The kind of transfers that a search makes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TransferKind {
    /// Moves a replica to another node.
    Copy,
    /// Makes another replica the preferred leader.
    Election,
}

/// How far a search has balanced one node.
struct Progress {
    /// The result of [`Planner::distance`].
    distance: f64,
    /// The node needs transfers while its distance is above this. It is the edge of the band until
    /// the node has been outside it, and [`AIM`] from then on.
    target: f64,
}

/// The state of one search, either for replicas or for leaders.
struct Search {
    kind: TransferKind,
    /// For each node, the partitions with a replica on it that may be transferred.
    candidates: Vec<Vec<usize>>,
    /// For each node, whether it may receive a transfer.
    is_destination: Vec<bool>,
    /// For each node, the size that it must not exceed. Filling a node beyond its band would waste
    /// copies.
    size_max: Vec<f64>,
    random: Rng,
}

impl Planner<'_> {
    /// Plans the copies that even out the sizes, the writes and the numbers of replicas.
    pub(super) fn balance_replicas(&mut self, scope: &Scope) {
        // Such a broker has reported neither the sizes of its logs nor its free space.
        let is_undescribed = |node: &&Node<'_>| node.is_active() && node.dirs.is_empty();
        if let Some(node) = self.model.nodes.iter().find(is_undescribed) {
            let message = format!("Broker {} has not described its log directories.", node.id);
            let obstacle = (Reason::Waiting, message);
            self.obstacles.add(Cause::Load, obstacle, None);
            return;
        }

        if self.model.has_mixed_racks() {
            let obstacle = (Reason::Racks, obstacles::MIXED_RACKS.to_owned());
            self.obstacles.add(Cause::Load, obstacle, None);
            return;
        }

        self.search(TransferKind::Copy, scope);
    }

    /// Plans the elections that even out the client traffic and the numbers of leaders.
    pub(super) fn balance_leaders(&mut self, scope: &Scope) {
        self.search(TransferKind::Election, scope);

        // The search counts each partition towards its preferred leader. Where another replica
        // leads, an election has to make that assumption true.
        for index in 0..self.model.parts.len() {
            let part = &self.model.parts[index];
            let Some(&preferred) = part.replicas.first() else {
                continue;
            };

            let preferred = &self.model.nodes[preferred];
            let needs_election = preferred.takes_leaders()
                && part.current.leader != Some(preferred.id)
                && scope.leader_destinations.contains(&preferred.id);
            if needs_election && self.cause_of(index).is_none() && self.is_optionally_movable(index)
            {
                self.commit(index, Cause::Leaders, part.replicas.clone(), &[]);
            }
        }
    }

    /// Reports why the cluster is uneven although no transfer has been found, so that the request
    /// stays open.
    pub(super) fn explain_imbalance(&mut self, scope: &Scope) {
        let balances_replicas = !scope.replica_destinations.is_empty();
        let is_uneven =
            self.is_uneven(&LEADER_GOALS) || (balances_replicas && self.is_uneven(&REPLICA_GOALS));
        if !is_uneven {
            return;
        }

        let unfilled: Vec<usize> = self
            .model
            .active()
            .filter(|node| self.is_unfilled(*node, scope))
            .collect();
        for part in &self.model.parts {
            if let Some(obstacle) = self.reason_to_stay(part, !unfilled.is_empty()) {
                self.obstacles.add(Cause::Load, obstacle, Some(part));
            }
        }

        // A broker that lacks room for even an average partition cannot be filled.
        let space_bytes: u64 = self.model.parts.iter().map(Part::space_bytes).sum();
        let average_bytes = space_bytes / self.model.parts.len().max(1) as u64;
        let percent = self.limits.moves;
        let is_full = |node: &usize| {
            let node = &self.model.nodes[*node];
            node.dir_with_room(average_bytes, percent, None).is_none()
        };
        if unfilled.iter().any(is_full) {
            let obstacle = obstacles::no_space(percent);
            self.obstacles.add(Cause::Load, obstacle, None);
        }
    }

    fn is_uneven(&self, goals: &Range<usize>) -> bool {
        self.model
            .active()
            .any(|node| self.distance(node, goals) > BAND_EDGE)
    }

    /// Returns whether a node that should receive replicas is far below its share.
    fn is_unfilled(&self, node: usize, scope: &Scope) -> bool {
        let id = self.model.nodes[node].id;
        let is_far_below =
            |goal| self.deviation(node, goal) < -FAR_BELOW * self.unavoidable_deviation(node, goal);
        scope.replica_destinations.contains(&id) && (is_far_below(SIZE) || is_far_below(REPLICAS))
    }

    /// Returns why the search could not move a partition, if that should keep the request open.
    fn reason_to_stay(&self, part: &Part<'_>, has_unfilled_node: bool) -> Option<Obstacle> {
        // The operator has excluded the topic on purpose, and a running move ends by itself.
        if self.excluded[part.topic_index] || part.is_moving() {
            return None;
        }

        let replicas = &part.current.replicas;
        if replicas
            .iter()
            .any(|replica| !replica.is_in_sync && !replica.is_offline)
        {
            return Some((Reason::Waiting, "Replicas are catching up.".to_owned()));
        }

        // The remaining obstacles are only reported while a broker is far below its share.
        if !has_unfilled_node {
            return None;
        }

        if replicas
            .iter()
            .any(|replica| replica.is_offline || replica.is_damaged)
        {
            let message =
                "Partitions with offline or damaged replicas do not move to even out the load.";
            return Some((Reason::Waiting, message.to_owned()));
        }

        let is_cordoned = |node: &usize| self.model.nodes[*node].state == BrokerState::Cordoned;
        if part.replicas.iter().any(is_cordoned) {
            let message = "Partitions with a replica on a cordoned broker cannot move. Uncordon \
                           or decommission it.";
            return Some((Reason::Cordoned, message.to_owned()));
        }

        None
    }

    /// Makes transfers until each node is balanced, or no transfer improves it.
    fn search(&mut self, kind: TransferKind, scope: &Scope) {
        let goals = kind.goals();
        let mut progress: Vec<Progress> = (0..self.model.nodes.len())
            .map(|node| Progress::new(self.distance(node, &goals)))
            .collect();
        if !progress.iter().any(Progress::is_outside_band) {
            return;
        }

        self.count_topic_replicas();
        let mut search = self.prepare(kind, scope);

        // Later transfers between other nodes may open up a transfer for a stuck node, so the
        // passes repeat until one changes nothing.
        loop {
            let transfer_count = self.run_pass(&mut search, &mut progress);
            if transfer_count == 0 {
                break;
            }
        }
    }

    /// Makes transfers until each node has reached its target or is *stuck*, which means that no
    /// transfer was found for it. Returns the number of transfers.
    fn run_pass(&mut self, search: &mut Search, progress: &mut [Progress]) -> usize {
        let goals = search.kind.goals();
        let mut is_stuck = vec![false; progress.len()];
        let mut transfer_count = 0;

        while let Some(node) = furthest_node(progress, &is_stuck) {
            let Some(transfer) = self.next_transfer(search, node) else {
                is_stuck[node] = true;
                continue;
            };

            match search.kind {
                TransferKind::Copy => self.commit_copy(search, transfer),
                TransferKind::Election => self.commit_election(transfer),
            }
            transfer_count += 1;
            for changed in [transfer.from, transfer.to] {
                progress[changed].update(self.distance(changed, &goals));
            }
        }

        transfer_count
    }

    /// Collects the partitions that a search may transfer, and the nodes that may receive them.
    fn prepare(&self, kind: TransferKind, scope: &Scope) -> Search {
        let (pinned, destinations) = match kind {
            TransferKind::Copy => (&scope.copied, &scope.replica_destinations),
            TransferKind::Election => (&scope.reordered, &scope.leader_destinations),
        };

        let mut candidates = vec![Vec::new(); self.model.nodes.len()];
        for (index, part) in self.model.parts.iter().enumerate() {
            // A partition has only one move. Adding a transfer to a more urgent move would delay
            // that move, or give the transfer its priority.
            let is_free = matches!(self.cause_of(index), None | Some(Cause::Load));
            if is_free && !pinned.contains(&part.id()) && self.is_optionally_movable(index) {
                for node in &part.replicas {
                    candidates[*node].push(index);
                }
            }
        }

        let mut is_destination = Vec::new();
        let mut size_max = Vec::new();
        for (index, node) in self.model.nodes.iter().enumerate() {
            let can_receive = match kind {
                TransferKind::Copy => node.is_active(),
                TransferKind::Election => node.takes_leaders(),
            };
            is_destination.push(can_receive && destinations.contains(&node.id));
            size_max.push(self.size_max(index));
        }

        Search {
            kind,
            candidates,
            is_destination,
            size_max,
            // A fixed seed makes the plan depend only on the cluster.
            random: Rng::with_seed(0),
        }
    }

    /// Returns the size up to which a node is filled. Only nodes below their band have a limit.
    fn size_max(&self, node: usize) -> f64 {
        if self.deviation(node, SIZE) < -BAND_EDGE {
            self.shares.by_node[node][SIZE] + AIM * self.shares.bands[node][SIZE]
        } else {
            f64::MAX
        }
    }

    /// Returns the largest deviation of a node, as a multiple of the permitted one. The node is
    /// balanced if the result is at most 1.
    fn distance(&self, node: usize, goals: &Range<usize>) -> f64 {
        if !self.model.nodes[node].is_active() {
            return 0.0;
        }

        let mut largest: f64 = 0.0;
        for goal in goals.clone() {
            let permitted = if goal == primary_goal(goals) {
                BAND_EDGE
            } else {
                self.unavoidable_deviation(node, goal)
            };
            largest = largest.max(self.deviation(node, goal).abs() / permitted);
        }
        largest
    }

    /// Returns the deviation, in bands, below which the search may be unable to get. It is at least
    /// 1.
    ///
    /// A partition cannot be split. If the largest partition is as large as three bands, its broker
    /// may deviate by three bands wherever the partition is placed.
    fn unavoidable_deviation(&self, node: usize, goal: usize) -> f64 {
        match goal {
            // Each partition adds exactly 1 to a count, so no partition is too large.
            REPLICAS | LEADERS => BAND_EDGE,
            _ => (self.shares.largest[goal] / self.shares.bands[node][goal]).max(BAND_EDGE),
        }
    }

    /// Returns the deviation of a node from its share, in bands.
    fn deviation(&self, node: usize, goal: usize) -> f64 {
        let load = self.model.nodes[node].load[goal];
        self.shares.deviation(node, goal, load)
    }

    /// Returns the deviation that a node would have with `added` more load.
    fn deviation_after(&self, node: usize, goal: usize, added: f64) -> f64 {
        let load = self.model.nodes[node].load[goal] + added;
        self.shares.deviation(node, goal, load)
    }

    /// Returns a transfer that improves a node: a random one if it is good enough, or else the best
    /// of a sample.
    fn next_transfer(&self, search: &mut Search, node: usize) -> Option<Transfer> {
        if let Some(transfer) = self.best_transfer(search, node, RANDOM_PICK)
            && self.keeps_proportions(transfer, &search.kind.goals())
        {
            return Some(transfer);
        }

        SEARCHES
            .into_iter()
            .find_map(|effort| self.best_transfer(search, node, effort))
    }

    /// Returns whether the two nodes still differ by about the same number of bands in all goals
    /// after a transfer.
    fn keeps_proportions(&self, transfer: Transfer, goals: &Range<usize>) -> bool {
        let vector = self.model.parts[transfer.part].vector();

        let mut smallest_gap = f64::MAX;
        let mut largest_gap = f64::MIN;
        for goal in goals.clone() {
            let source = self.deviation_after(transfer.from, goal, -vector[goal]);
            let destination = self.deviation_after(transfer.to, goal, vector[goal]);
            smallest_gap = smallest_gap.min(source - destination);
            largest_gap = largest_gap.max(source - destination);
        }

        smallest_gap > PROPORTION_MIN * largest_gap
    }

    /// Samples transfers from or to a node, and returns the improvement that relieves the most
    /// pressure.
    fn best_transfer(&self, search: &mut Search, node: usize, effort: Effort) -> Option<Transfer> {
        let goals = search.kind.goals();
        let transfers = match search.kind {
            TransferKind::Copy => self.sample_copies(search, node, effort),
            // The number is doubled because one sample serves both directions, unlike for copies.
            TransferKind::Election => self.sample_elections(search, node, 2 * effort.samples),
        };

        let mut best = None;
        let mut best_score = f64::MIN;
        for transfer in transfers {
            // The score is high if the source has too much, and the destination too little, of the
            // load that this partition brings. Both nodes are evaluated halfway through the
            // transfer: the source without half of the partition, and the destination with that
            // half.
            let Transfer { part, from, to } = transfer;
            let source = self.pressure(part, from, goals.clone(), -0.5);
            let destination = self.pressure(part, to, goals.clone(), 0.5);
            let score = source - destination;

            if score > best_score
                && self.is_improvement(transfer, node, &goals)
                && self.is_possible(search, transfer)
            {
                best = Some(transfer);
                best_score = score;
            }
        }

        best
    }

    /// Returns whether the destination can take a transfer. An election needs no space.
    fn is_possible(&self, search: &Search, transfer: Transfer) -> bool {
        if search.kind == TransferKind::Election {
            return true;
        }

        let added_bytes = self.model.parts[transfer.part].size_bytes as f64;
        let new_size = self.model.nodes[transfer.to].load[SIZE] + added_bytes;
        new_size <= search.size_max[transfer.to] && self.dir_for_copy(transfer).is_some()
    }

    /// Samples copies between a node and its best partners. A node may be above its share in one
    /// goal and below it in another, so both directions are tried.
    fn sample_copies(&self, search: &mut Search, node: usize, effort: Effort) -> Vec<Transfer> {
        let mut transfers = Vec::with_capacity(2 * effort.partners * effort.samples);

        for side in [Side::Source, Side::Destination] {
            for partner in self.best_partners(search, node, side, effort.partners) {
                let (from, to) = side.source_and_destination(node, partner.node);
                let parts = search.sample(from, effort.samples);
                transfers.extend(parts.iter().map(|&part| Transfer { part, from, to }));
            }
        }

        transfers
    }

    /// Returns the `count` nodes that deviate the most in the opposite direction of `node`, in no
    /// particular order. The result is empty if `node` gains nothing from this `side` of a copy.
    fn best_partners(
        &self,
        search: &Search,
        node: usize,
        side: Side,
        count: usize,
    ) -> Vec<Partner> {
        // A goal weighs as much as a source has to lose in it, or a destination has to gain.
        let weights: Vector =
            std::array::from_fn(|goal| (side.need(self.deviation(node, goal)) - AIM).max(0.0));
        if weights[REPLICA_GOALS].iter().all(|weight| *weight == 0.0) {
            return Vec::new();
        }

        let mut partners = Vec::new();
        for other in 0..self.model.nodes.len() {
            let (from, to) = side.source_and_destination(node, other);
            if !self.may_copy_between(search, from, to) {
                continue;
            }

            // The less the other node needs the same side of a copy, the better it fits.
            let deviation: f64 = REPLICA_GOALS
                .map(|goal| weights[goal] * self.deviation(other, goal))
                .sum();
            partners.push(Partner {
                node: other,
                rank: side.need(deviation),
            });
        }

        if partners.len() > count {
            partners.select_nth_unstable_by(count, |a, b| {
                a.rank.total_cmp(&b.rank).then(a.node.cmp(&b.node))
            });
            partners.truncate(count);
        }
        partners
    }

    /// Returns whether it is worth sampling copies from one node to another.
    fn may_copy_between(&self, search: &Search, from: usize, to: usize) -> bool {
        if from == to || !search.is_destination[to] || search.candidates[from].is_empty() {
            return false;
        }

        // The racks are fixed if an even spread determines how many replicas of each partition a
        // rack has.
        let stays_in_rack = self.model.nodes[from].rack == self.model.nodes[to].rack;
        stays_in_rack || !self.shares.are_racks_fixed
    }

    /// Samples changes of the preferred leader from or to a node.
    fn sample_elections(&self, search: &mut Search, node: usize, samples: usize) -> Vec<Transfer> {
        let mut transfers = Vec::new();

        for &part in search.sample(node, samples) {
            let Some((&from, followers)) = self.model.parts[part].replicas.split_first() else {
                continue;
            };
            for &to in followers {
                if from == node || to == node {
                    transfers.push(Transfer { part, from, to });
                }
            }
        }

        transfers.retain(|transfer| search.is_destination[transfer.to]);
        transfers
    }

    /// Returns the log directory for a copy, or `None` if the copy would break a rule.
    fn dir_for_copy(&self, transfer: Transfer) -> Option<usize> {
        let part = &self.model.parts[transfer.part];
        let source = &self.model.nodes[transfer.from];
        let destination = &self.model.nodes[transfer.to];

        let has_replica =
            part.replicas.contains(&transfer.to) || part.replica(destination.id).is_some();
        // A copy to another rack is only allowed if that rack has fewer replicas of the partition.
        let in_rack = |node| self.model.in_rack_of(node, &part.replicas);
        let breaks_rack_rule =
            source.rack != destination.rack && in_rack(transfer.to) >= in_rack(transfer.from);
        if has_replica || breaks_rack_rule || destination.spare_replicas == 0 {
            return None;
        }

        destination.dir_with_room(part.space_bytes(), self.limits.moves, None)
    }

    /// Returns whether a transfer reduces the excess of both nodes together, and that of `node`
    /// itself.
    fn is_improvement(&self, transfer: Transfer, node: usize, goals: &Range<usize>) -> bool {
        let added_load = self.model.parts[transfer.part].vector();
        let removed_load = added_load.map(|figure| -figure);
        let source = self.gain(transfer.from, goals, &removed_load);
        let destination = self.gain(transfer.to, goals, &added_load);

        let node_gain = if node == transfer.from {
            source
        } else {
            destination
        };
        let total_gain = Gain {
            avoidable: source.avoidable + destination.avoidable,
            primary: source.primary + destination.primary,
        };

        // The avoidable excess has priority. If it falls, any gain of `node` is enough.
        if total_gain.avoidable > GAIN_MIN {
            return node_gain.avoidable > 0.0 || node_gain.primary > 0.0;
        }

        // Otherwise the primary goal must improve, without raising the avoidable excess.
        let improves_primary_goal = total_gain.primary > GAIN_MIN && node_gain.primary > 0.0;
        improves_primary_goal && total_gain.avoidable >= 0.0
    }

    /// Returns by how much the excess of a node falls if `load_change` is added to its load.
    fn gain(&self, node: usize, goals: &Range<usize>, load_change: &Vector) -> Gain {
        let before = self.excess_after(node, goals, &Vector::default());
        let after = self.excess_after(node, goals, load_change);

        Gain {
            avoidable: before.avoidable - after.avoidable,
            primary: before.primary - after.primary,
        }
    }

    /// Returns the excess that a node would have with `load_change` added to its load.
    fn excess_after(&self, node: usize, goals: &Range<usize>, load_change: &Vector) -> Excess {
        let mut excess = Excess::default();

        for goal in goals.clone() {
            let deviation = self.deviation_after(node, goal, load_change[goal]).abs();
            let squared_beyond = |threshold: f64| (deviation - threshold).max(0.0).powi(2);

            excess.avoidable += squared_beyond(AIM * self.unavoidable_deviation(node, goal));
            if goal == primary_goal(goals) {
                excess.primary = squared_beyond(AIM);
            }
        }

        excess
    }

    /// Replaces the replica on the source by one on the destination.
    fn commit_copy(&mut self, search: &mut Search, transfer: Transfer) {
        let Transfer { part, from, to } = transfer;

        let mut replicas = self.model.parts[part].replicas.clone();
        for node in &mut replicas {
            if *node == from {
                *node = to;
            }
        }

        // The new replica does not become a candidate, so no byte is copied twice.
        let candidates = &mut search.candidates[from];
        if let Some(position) = candidates.iter().position(|candidate| *candidate == part) {
            candidates.swap_remove(position);
        }

        let dir = self.dir_for_copy(transfer);
        let copy = Destination { node: to, dir };
        self.commit(part, Cause::Load, replicas, &[copy]);
    }

    /// Swaps the positions of the previous and the new preferred leader among the replicas.
    fn commit_election(&mut self, transfer: Transfer) {
        let Transfer { part, from, to } = transfer;

        let mut replicas = self.model.parts[part].replicas.clone();
        for node in &mut replicas {
            if *node == from {
                *node = to;
            } else if *node == to {
                *node = from;
            }
        }

        self.commit(part, Cause::Leaders, replicas, &[]);
    }
}

/// Returns the primary goal of a search, which is the first of its goals.
fn primary_goal(goals: &Range<usize>) -> usize {
    goals.start
}

/// Returns the node with the largest distance, among those that are above their target and not
/// stuck. The slices are indexed by node.
fn furthest_node(progress: &[Progress], is_stuck: &[bool]) -> Option<usize> {
    (0..progress.len())
        .filter(|node| progress[*node].needs_transfers() && !is_stuck[*node])
        .max_by(|a, b| progress[*a].distance.total_cmp(&progress[*b].distance))
}

impl TransferKind {
    /// Returns the goals that these transfers even out. The first is the primary goal.
    fn goals(self) -> Range<usize> {
        match self {
            Self::Copy => REPLICA_GOALS,
            Self::Election => LEADER_GOALS,
        }
    }
}

impl Progress {
    fn new(distance: f64) -> Self {
        let target = if distance > BAND_EDGE { AIM } else { BAND_EDGE };
        Self { distance, target }
    }

    fn update(&mut self, distance: f64) {
        self.distance = distance;
        if self.is_outside_band() {
            self.target = AIM;
        }
    }

    fn is_outside_band(&self) -> bool {
        self.distance > BAND_EDGE
    }

    fn needs_transfers(&self) -> bool {
        self.distance > self.target
    }
}

impl Side {
    /// Returns how much a node with this deviation needs to be on this side: the surplus for a
    /// source, and the shortfall for a destination.
    fn need(self, deviation: f64) -> f64 {
        match self {
            Self::Source => deviation,
            Self::Destination => -deviation,
        }
    }

    /// Returns the ends of a transfer that has `node` on this side.
    fn source_and_destination(self, node: usize, partner: usize) -> (usize, usize) {
        match self {
            Self::Source => (node, partner),
            Self::Destination => (partner, node),
        }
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
