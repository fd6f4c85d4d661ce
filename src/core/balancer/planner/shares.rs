//! The share of the load that each broker should have, and the band around it in which the broker
//! counts as balanced.
//!
//! A *goal* is a quantity to even out: the size, the writes, the number of replicas, the client
//! traffic or the number of leaders. A `Vector` has one figure for each, in this order. A *node* is
//! a broker; it is *active* if it takes replicas. The *rack rule* spreads the replicas of each
//! partition evenly over the racks.
//!
//! The load of a goal is divided among the racks first, and then among the brokers of each rack.
//! Both steps divide in proportion to the *weights* of the brokers: usually their disk capacities
//! for the size, and 1 for the other goals.
//!
//! The rack rule bounds the first step. With three racks and a replication factor of 3, each rack
//! has one replica of every partition. Each rack then carries a third of the size, even if it has
//! fewer brokers than the others.

use super::model::{ALL_GOALS, LEADER_GOALS, Model, Node, REPLICAS, SIZE, Vector};

const MIB: f64 = (1 << 20) as f64;
/// Smaller deviations are ignored. A count is balanced if it is the share, rounded up or down.
const NEGLIGIBLE: Vector = [1024.0 * MIB, MIB, 0.99, MIB, 0.99];

/// Number of steps of the bisection in [`distribute`].
const BISECTION_STEPS: usize = 128;

/// The target load of each node, and the permitted deviation from it.
pub(crate) struct Shares {
    /// The share of each node; 0 for those that are not active.
    pub by_node: Vec<Vector>,
    /// Permitted deviation of each node.
    pub bands: Vec<Vector>,
    /// The band of an average broker, which makes the goals comparable.
    pub unit: Vector,
    /// The largest figures of a single partition. A smaller deviation may be out of reach.
    pub largest: Vector,
    /// Whether the rack rule leaves no choice of the rack for any replica.
    pub are_racks_fixed: bool,
}

/// Bounds of the load of one rack, if the replicas of each partition are spread evenly over the
/// racks.
#[derive(Default)]
struct RackBounds {
    least: Vector,
    most: Vector,
    /// The load of a broker that has a replica of every partition.
    per_broker_most: Vector,
}

/// The claim of one rack on the load of one goal.
struct RackClaim {
    /// Sum of the weights of its brokers.
    weight: f64,
    least: f64,
    most: f64,
}

impl Shares {
    pub fn of(model: &Model<'_>) -> Self {
        let racks = active_nodes_by_rack(model);
        let (bounds, largest) = rack_bounds(model, racks.len().max(1));
        let has_capacities = model
            .active()
            .all(|node| model.nodes[node].capacity_bytes().is_some());
        let active_count = model.active().count().max(1);
        let tolerance = model.cluster.settings.tolerance_percent as f64 / 100.0;

        let mut by_node = vec![Vector::default(); model.nodes.len()];
        let mut unit = NEGLIGIBLE;
        for goal in ALL_GOALS {
            let weight_of = |node: &usize| weight(&model.nodes[*node], goal, has_capacities);
            let total: f64 = model
                .active()
                .map(|node| model.nodes[node].load[goal])
                .sum();
            unit[goal] = unit[goal].max(tolerance * total / active_count as f64);

            for (node, share) in node_shares(goal, total, &racks, &bounds, weight_of) {
                by_node[node][goal] = share;
            }
        }

        let band = |share: &Vector| {
            std::array::from_fn(|goal| NEGLIGIBLE[goal].max(tolerance * share[goal]))
        };
        Self {
            bands: by_node.iter().map(band).collect(),
            by_node,
            unit,
            largest,
            are_racks_fixed: bounds.least[REPLICAS] == bounds.most[REPLICAS],
        }
    }

    /// Returns the deviation of a load from the node's share, in bands.
    pub fn deviation(&self, node: usize, goal: usize, load: f64) -> f64 {
        (load - self.by_node[node][goal]) / self.bands[node][goal]
    }

    /// Returns the goal with the largest deviation, and that deviation in percent of the share,
    /// with its sign.
    pub fn largest_deviation(&self, node: usize, load: &Vector) -> Option<(usize, f64)> {
        let share = &self.by_node[node];
        let is_notable = |goal: &usize| {
            share[*goal] > 0.0 && (load[*goal] - share[*goal]).abs() > NEGLIGIBLE[*goal]
        };

        ALL_GOALS
            .filter(is_notable)
            .map(|goal| (goal, 100.0 * (load[goal] / share[goal] - 1.0)))
            .max_by(|(_, a), (_, b)| a.abs().total_cmp(&b.abs()))
    }

    /// Returns the number of bytes that any plan has to copy to bring all sizes into their bands.
    pub fn lower_bound_bytes(&self, model: &Model<'_>) -> u64 {
        // Replicas move within a group: a rack if the racks are fixed, or else the whole cluster.
        let mut groups: Vec<(f64, f64)> = vec![(0.0, 0.0); model.rack_count];
        for node in model.active() {
            let group = if self.are_racks_fixed {
                model.nodes[node].rack
            } else {
                0
            };
            let difference = model.nodes[node].load[SIZE] - self.by_node[node][SIZE];
            let band = self.bands[node][SIZE];

            let (missing, surplus) = &mut groups[group];
            *missing += (-difference - band).max(0.0);
            *surplus += (difference - band).max(0.0);
        }

        // One copy can reduce a surplus and a shortfall at once, so only the larger sum counts.
        let bytes: f64 = groups
            .into_iter()
            .map(|(missing, surplus)| missing.max(surplus))
            .sum();
        bytes as u64
    }
}

impl RackBounds {
    /// Returns the claim of a rack with `node_count` brokers. The rack rule does not restrict
    /// leaders.
    fn claim(&self, goal: usize, weight: f64, node_count: usize) -> RackClaim {
        if LEADER_GOALS.contains(&goal) {
            return RackClaim {
                weight,
                least: 0.0,
                most: f64::MAX,
            };
        }

        // A broker has at most one replica of a partition, so a rack with few brokers may be unable
        // to take what the rack rule allows, or even what it demands. Both bounds are lowered to
        // that capacity.
        let most = self.most[goal].min(self.per_broker_most[goal] * node_count as f64);
        RackClaim {
            weight,
            least: self.least[goal].min(most),
            most,
        }
    }
}

/// Divides the `total` load of a goal among the racks, and then among the nodes of each rack.
/// Returns the nodes with their shares, except for those of racks without any weight.
fn node_shares(
    goal: usize,
    total: f64,
    racks: &[Vec<usize>],
    bounds: &RackBounds,
    weight_of: impl Fn(&usize) -> f64,
) -> Vec<(usize, f64)> {
    let mut claims = Vec::new();
    for nodes in racks {
        let weight = nodes.iter().map(&weight_of).sum();
        claims.push(bounds.claim(goal, weight, nodes.len()));
    }
    let rack_shares = distribute(total, &claims);

    let mut shares = Vec::new();
    for (rack, claim) in claims.iter().enumerate() {
        if claim.weight > 0.0 {
            for node in &racks[rack] {
                shares.push((*node, rack_shares[rack] * weight_of(node) / claim.weight));
            }
        }
    }
    shares
}

/// Returns the active nodes of each rack that has any.
fn active_nodes_by_rack(model: &Model<'_>) -> Vec<Vec<usize>> {
    let mut racks = vec![Vec::new(); model.rack_count];
    for node in model.active() {
        racks[model.nodes[node].rack].push(node);
    }

    racks.retain(|nodes| !nodes.is_empty());
    racks
}

/// Returns the relative size of a node's share in a goal. `has_capacities` is true if the
/// capacities of all active nodes are known.
fn weight(node: &Node<'_>, goal: usize, has_capacities: bool) -> f64 {
    if goal == SIZE && has_capacities {
        node.capacity_bytes().unwrap_or(1) as f64
    } else if LEADER_GOALS.contains(&goal) && node.load[REPLICAS] < 1.0 {
        // A broker without replicas cannot lead.
        0.0
    } else {
        1.0
    }
}

/// Returns the bounds for one of `rack_count` racks, and the largest figures of a single partition.
fn rack_bounds(model: &Model<'_>, rack_count: usize) -> (RackBounds, Vector) {
    let mut bounds = RackBounds::default();
    let mut largest = Vector::default();

    for part in &model.parts {
        let replicas = part
            .replicas
            .iter()
            .filter(|node| model.nodes[**node].is_active())
            .count();
        // For example, 3 replicas in 2 racks put at least 1 and at most 2 into each.
        let least_per_rack = (replicas / rack_count) as f64;
        let most_per_rack = replicas.div_ceil(rack_count) as f64;

        for (goal, figure) in part.vector().into_iter().enumerate() {
            bounds.least[goal] += figure * least_per_rack;
            bounds.most[goal] += figure * most_per_rack;
            bounds.per_broker_most[goal] += figure;
            largest[goal] = largest[goal].max(figure);
        }
    }

    (bounds, largest)
}

/// Divides `total` among the racks in proportion to their weights, as far as their bounds permit.
///
/// A bisection finds the *level*: the load per unit of weight at which the shares add up to
/// `total`.
fn distribute(total: f64, claims: &[RackClaim]) -> Vec<f64> {
    let shares_at = |level: f64| {
        claims
            .iter()
            .map(move |claim| (level * claim.weight).max(claim.least).min(claim.most))
    };

    // A weight is 0 or at least 1, so the level is at most the total.
    let mut low = 0.0;
    let mut high = total;
    for _ in 0..BISECTION_STEPS {
        let level = f64::midpoint(low, high);
        if shares_at(level).sum::<f64>() < total {
            low = level;
        } else {
            high = level;
        }
    }

    // The shares may add up to less than `total`: a broker takes at most one replica of a
    // partition, which lowers the upper bound of a rack with few brokers. Scaling distributes the
    // remainder.
    let sum: f64 = shares_at(high).sum();
    let scale = if sum > 0.0 { total / sum } else { 0.0 };
    shares_at(high).map(|share| share * scale).collect()
}
