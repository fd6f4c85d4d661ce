//! The share of the load that each broker should have, and the band around it in which the broker
//! counts as balanced.

use super::model::{LEADER_GOALS, Model, REPLICA_GOALS, REPLICAS, SIZE, Vector};

const MIB: f64 = (1 << 20) as f64;
/// Smaller deviations are ignored. A count is balanced if it is the share, rounded up or down.
const NEGLIGIBLE: Vector = [1024.0 * MIB, MIB, 0.99, MIB, 0.99];

pub(crate) struct Shares {
    /// For each node; 0 for those that are not active.
    pub shares: Vec<Vector>,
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

impl Shares {
    pub fn of(model: &Model<'_>) -> Self {
        let mut racks = vec![Vec::new(); model.rack_count];
        for node in model.active() {
            racks[model.nodes[node].rack].push(node);
        }
        racks.retain(|nodes| !nodes.is_empty());
        let (bounds, largest) = rack_bounds(model, racks.len().max(1));
        let has_capacities = model
            .active()
            .all(|node| model.nodes[node].capacity_bytes().is_some());
        let tolerance = model.cluster.settings.tolerance_percent as f64 / 100.0;
        let mut shares = vec![Vector::default(); model.nodes.len()];
        let mut unit = NEGLIGIBLE;
        for goal in SIZE..LEADER_GOALS.end {
            let weight = |node: &usize| match &model.nodes[*node] {
                node if goal == SIZE && has_capacities => node.capacity_bytes().unwrap_or(1) as f64,
                node if LEADER_GOALS.contains(&goal) && node.load[REPLICAS] < 1.0 => 0.0,
                _ => 1.0,
            };
            let weights: Vec<f64> = racks
                .iter()
                .map(|nodes| nodes.iter().map(weight).sum())
                .collect();
            let limits = racks.iter().map(|nodes| {
                if REPLICA_GOALS.contains(&goal) {
                    let most =
                        bounds.most[goal].min(bounds.per_broker_most[goal] * nodes.len() as f64);
                    (bounds.least[goal].min(most), most)
                } else {
                    (0.0, f64::MAX)
                }
            });
            let total: f64 = model
                .active()
                .map(|node| model.nodes[node].load[goal])
                .sum();
            let of_racks = distribute(total, &weights, &limits.collect::<Vec<_>>());
            for (rack, nodes) in racks
                .iter()
                .enumerate()
                .filter(|(rack, _)| weights[*rack] > 0.0)
            {
                for node in nodes {
                    shares[*node][goal] = of_racks[rack] * weight(node) / weights[rack];
                }
            }
            unit[goal] = unit[goal].max(tolerance * total / model.active().count().max(1) as f64);
        }
        let band = |share: &Vector| {
            std::array::from_fn(|goal| NEGLIGIBLE[goal].max(tolerance * share[goal]))
        };
        Self {
            bands: shares.iter().map(band).collect(),
            shares,
            unit,
            largest,
            are_racks_fixed: bounds.least[REPLICAS] == bounds.most[REPLICAS],
        }
    }

    /// Returns the deviation of a load from the node's share, in bands.
    pub fn deviation(&self, node: usize, goal: usize, load: f64) -> f64 {
        (load - self.shares[node][goal]) / self.bands[node][goal]
    }

    /// Returns the goal with the largest deviation, and that deviation in percent of the share,
    /// with its sign.
    pub fn largest_deviation(&self, node: usize, load: &Vector) -> Option<(usize, f64)> {
        let share = &self.shares[node];
        let is_notable = |goal: &usize| {
            share[*goal] > 0.0 && (load[*goal] - share[*goal]).abs() > NEGLIGIBLE[*goal]
        };
        let percents = (SIZE..LEADER_GOALS.end).filter(is_notable);
        let percents = percents.map(|goal| (goal, 100.0 * (load[goal] / share[goal] - 1.0)));
        percents.max_by(|a, b| a.1.abs().total_cmp(&b.1.abs()))
    }

    /// Returns the number of bytes that any plan has to copy to bring all sizes into their bands.
    pub fn lower_bound_bytes(&self, model: &Model<'_>) -> u64 {
        let mut groups = vec![(0.0, 0.0); model.rack_count];
        for node in model.active() {
            let group = if self.are_racks_fixed {
                model.nodes[node].rack
            } else {
                0
            };
            let difference = model.nodes[node].load[SIZE] - self.shares[node][SIZE];
            let (missing, surplus) = &mut groups[group];
            *missing += (-difference - self.bands[node][SIZE]).max(0.0);
            *surplus += (difference - self.bands[node][SIZE]).max(0.0);
        }
        let bounds = groups
            .into_iter()
            .map(|(missing, surplus): (f64, f64)| missing.max(surplus));
        bounds.sum::<f64>() as u64
    }
}

/// Also returns the largest figures of a single partition.
fn rack_bounds(model: &Model<'_>, racks: usize) -> (RackBounds, Vector) {
    let (mut bounds, mut largest) = (RackBounds::default(), Vector::default());
    for part in &model.parts {
        let replicas = part
            .replicas
            .iter()
            .filter(|node| model.nodes[**node].is_active());
        let replicas = replicas.count();
        let (least, most) = ((replicas / racks) as f64, replicas.div_ceil(racks) as f64);
        for (goal, figure) in part.vector().into_iter().enumerate() {
            bounds.least[goal] += figure * least;
            bounds.most[goal] += figure * most;
            bounds.per_broker_most[goal] += figure;
            largest[goal] = largest[goal].max(figure);
        }
    }
    (bounds, largest)
}

/// Divides `total` in proportion to the weights, as far as the lower and upper limits permit.
fn distribute(total: f64, weights: &[f64], limits: &[(f64, f64)]) -> Vec<f64> {
    let at = |level: f64| {
        let parts = weights.iter().zip(limits);
        parts.map(move |(weight, (least, most))| (level * weight).max(*least).min(*most))
    };
    // A weight is 0 or at least 1, so the level is at most the total.
    let (mut low, mut high) = (0.0, total);
    for _ in 0..128 {
        let level = f64::midpoint(low, high);
        if at(level).sum::<f64>() < total {
            low = level;
        } else {
            high = level;
        }
    }
    // The sum is too small if small racks cannot take their part of the replicas.
    let sum: f64 = at(high).sum();
    let scale = if sum > 0.0 { total / sum } else { 0.0 };
    at(high).map(|part| part * scale).collect()
}
