//! The planner: finds the moves for a [`Scope`], class by class in the order of [`Cause`].
//!
//! Reading order: [`model`], [`shares`], `replacement` (repairs, drains, replication factors and
//! racks), `disks`, `balance`, [`obstacles`]. The result depends only on the input.

mod balance;
mod disks;
pub(crate) mod model;
pub(crate) mod obstacles;
mod replacement;
pub(crate) mod shares;
#[cfg(test)]
pub(crate) mod target_tests;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashSet};

use ottla_base::TopicIdPartition;
use ottla_config::balancer::Directive;
use ottla_pattern::{JavaPattern, Limits};

use self::model::{CLIENT, GOAL_NAMES, LEADERS, Model, Nodes, REPLICAS, SIZE, Vector, WRITTEN};
use self::obstacles::Obstacles;
use self::shares::Shares;
use crate::ownership::Ownership;
use crate::{BrokerBalance, Cause, Cluster, Load, Move, Plan, throttles};

/// The work to plan, in addition to the drains and replication factors in the directives.
#[derive(Clone, Default)]
pub(crate) struct Scope {
    /// Brokers whose offline replicas are replaced.
    pub lost: BTreeSet<i32>,
    /// Node and index of the log directories that shed replicas, with their used bytes.
    pub shedding: Vec<(usize, usize, u64)>,
    pub repairs_racks: bool,
    /// Brokers that may receive replicas to even out the load.
    pub replica_destinations: BTreeSet<i32>,
    /// The same for leaders.
    pub leader_destinations: BTreeSet<i32>,
    /// Partitions that must not be copied to even out the load.
    pub copied: HashSet<TopicIdPartition>,
    /// Partitions whose preferred leader must stay.
    pub reordered: HashSet<TopicIdPartition>,
}

impl Scope {
    /// Adds the work that a directive requests.
    pub fn add(&mut self, cluster: &Cluster, directive: &Directive) {
        match directive {
            Directive::Balance => {
                self.repairs_racks = true;
                self.replica_destinations.extend(cluster.brokers.keys());
                self.leader_destinations.extend(cluster.brokers.keys());
            }
            Directive::BalanceLeaders => self.leader_destinations.extend(cluster.brokers.keys()),
            Directive::Fill(broker) => {
                self.replica_destinations.insert(*broker);
                self.leader_destinations.insert(*broker);
            }
            _ => {}
        }
    }

    pub fn requested(cluster: &Cluster) -> Self {
        let mut scope = Self::default();
        for directive in &cluster.directives {
            scope.add(cluster, directive);
        }
        scope
    }

    /// Returns whether it includes work that can wait for a healthy cluster.
    pub fn has_optional_work(&self) -> bool {
        self.repairs_racks
            || !self.replica_destinations.is_empty()
            || !self.leader_destinations.is_empty()
    }
}

/// Usage of a log directory, in percent, at which the balancer acts.
#[derive(Clone, Copy)]
pub(crate) struct DiskLimits {
    /// Shedding ends here.
    pub shed_to: u64,
    /// A move must leave its destination below this.
    pub moves: u64,
    /// Shedding starts here.
    pub shed_from: u64,
    pub repairs: u64,
    /// Moves to the directory are cancelled.
    pub cancel: u64,
}

impl DiskLimits {
    pub fn of(cluster: &Cluster) -> Self {
        let max = cluster.settings.disk_max_percent;
        Self {
            shed_to: max.saturating_sub(10),
            moves: max.saturating_sub(5),
            shed_from: max,
            repairs: max + 5,
            cancel: (max + 10).min(98),
        }
    }
}

pub(crate) struct Planner<'a> {
    pub model: Model<'a>,
    pub shares: Shares,
    pub obstacles: Obstacles,
    /// Draining brokers whose cordon would make the controller or the broker reject more urgent
    /// work.
    pub uncordoned: BTreeSet<i32>,
    ownership: &'a Ownership<'a>,
    limits: DiskLimits,
    /// For each partition of the model, its position in `changes`.
    change_of: Vec<Option<usize>>,
    /// In the order in which they were found.
    changes: Vec<Change>,
    /// For each topic, whether `exclude.topics` matches it.
    excluded: Vec<bool>,
    /// For each topic, its number of replicas on each node. Empty for topics with one partition.
    spread: Vec<Vec<u16>>,
    lower_bound_bytes: u64,
    warnings: Vec<String>,
}

/// A planned change of a partition. The model has its new replicas.
struct Change {
    part: usize,
    cause: Cause,
    /// Node and log directory of each copy. The directory is `None` if the node has not described
    /// its directories.
    copies: Vec<(usize, Option<usize>)>,
}

impl<'a> Planner<'a> {
    pub fn new(model: Model<'a>, ownership: &'a Ownership<'a>) -> Self {
        Self {
            shares: Shares::of(&model),
            obstacles: Obstacles::default(),
            uncordoned: BTreeSet::new(),
            ownership,
            limits: DiskLimits::of(model.cluster),
            change_of: vec![None; model.parts.len()],
            changes: Vec::new(),
            excluded: Vec::new(),
            spread: Vec::new(),
            lower_bound_bytes: 0,
            warnings: Vec::new(),
            model,
        }
    }

    pub fn run(&mut self, scope: &Scope) {
        self.replace_replicas(scope);
        self.shed_replicas(scope);
        if scope.has_optional_work() {
            self.find_excluded_topics();
        }
        if scope.repairs_racks {
            self.repair_racks();
        }
        self.lower_bound_bytes = self
            .changes
            .iter()
            .map(|change| self.copied_bytes(change))
            .sum();
        if !self.changes.is_empty() {
            self.shares = Shares::of(&self.model);
        }
        if !scope.replica_destinations.is_empty() {
            self.lower_bound_bytes += self.shares.lower_bound_bytes(&self.model);
            self.balance_replicas(scope);
            self.balance_dirs(scope);
            self.shares = Shares::of(&self.model);
        }
        if !scope.leader_destinations.is_empty() {
            self.balance_leaders(scope);
        }
        if self.changes.is_empty()
            && !self.obstacles.blocks_this_or_lower(Cause::Load)
            && !scope.leader_destinations.is_empty()
        {
            self.explain_imbalance(scope);
        }
    }

    /// Returns the moves in the order of their priority, each with the index of its partition in
    /// the model.
    pub fn moves(&self) -> Vec<(usize, Move)> {
        let moves = self
            .changes
            .iter()
            .map(|change| (change.part, self.describe(change)));
        let mut moves: Vec<_> = moves.collect();
        // The search may have restored the original leader.
        moves.retain(|(part, change)| {
            let is_led = change.to.first() == self.model.parts[*part].current.leader.as_ref();
            change.cause != Cause::Leaders || change.from.first() != change.to.first() || !is_led
        });
        moves.sort_by_key(|(_, change)| change.cause);
        moves
    }

    pub fn into_plan(mut self, moves: Vec<(usize, Move)>) -> Plan {
        let copied_bytes = moves.iter().map(|(_, change)| change.copied_bytes).sum();
        if copied_bytes > 0 || self.ownership.has_moves() {
            self.warnings.extend(throttles::warning(self.model.cluster));
        }
        self.warnings.extend(self.min_isr_warning(&moves));
        Plan {
            brokers: (0..self.model.nodes.len())
                .map(|node| self.broker_balance(node))
                .collect(),
            copied_bytes,
            // The bound may be out of reach for a plan that leaves a broker outside its band.
            lower_bound_bytes: self.lower_bound_bytes.min(copied_bytes),
            duration_ms: self.duration_ms(),
            moves: moves.into_iter().map(|(_, change)| change).collect(),
            blocked: self.obstacles.into_list(),
            warnings: self.warnings,
        }
    }

    /// Brokers limit `min.insync.replicas` to the number of replicas, which includes those that a
    /// move is adding.
    fn min_isr_warning(&self, moves: &[(usize, Move)]) -> Option<String> {
        let (_, change) = moves.iter().find(|(part, change)| {
            change.added().next().is_some()
                && change.from.len() < self.model.parts[*part].topic.min_isr
        })?;
        Some(format!(
            "Partitions with fewer replicas than min.insync.replicas, such as {}-{}, reject \
             writes with acks=all while they are copied. To avoid that, lower min.insync.replicas \
             first.",
            change.topic, change.partition
        ))
    }

    /// Records a change of a partition. `copies` are the new replicas, and replicas that change
    /// their log directory.
    fn commit(
        &mut self,
        part: usize,
        cause: Cause,
        replicas: Nodes,
        copies: &[(usize, Option<usize>)],
    ) {
        let Model { nodes, parts, .. } = &mut self.model;
        let changed = &parts[part];
        for node in &changed.replicas {
            let is_leaving = !replicas.contains(node) || copies.iter().any(|copy| copy.0 == *node);
            let node = &mut nodes[*node];
            let log = changed.replica(node.id).and_then(|replica| replica.log);
            if let Some(log) = log.filter(|log| is_leaving && log.dir < node.dirs.len()) {
                node.dirs[log.dir].outgoing_bytes += log.size_bytes;
            }
        }
        for (node, dir) in copies {
            if !changed.replicas.contains(node) {
                nodes[*node].spare_replicas = nodes[*node].spare_replicas.saturating_sub(1);
            }
            if let Some(dir) = dir {
                nodes[*node].dirs[*dir].incoming_bytes += changed.space_bytes();
            }
        }
        if let Some(counts) = self
            .spread
            .get_mut(changed.topic_index)
            .filter(|row| !row.is_empty())
        {
            for node in &changed.replicas {
                counts[*node] = counts[*node].saturating_sub(1);
            }
            for node in &replicas {
                counts[*node] = counts[*node].saturating_add(1);
            }
        }
        self.model.set_replicas(part, replicas);
        let position = *self.change_of[part].get_or_insert(self.changes.len());
        if position == self.changes.len() {
            let copies = Vec::new();
            self.changes.push(Change {
                part,
                cause,
                copies,
            });
        }
        self.changes[position].copies.extend(copies);
    }

    fn cause_of(&self, part: usize) -> Option<Cause> {
        self.change_of[part].map(|position| self.changes[position].cause)
    }

    /// Returns whether the classes that can wait may change a partition.
    fn is_optionally_movable(&self, part: usize) -> bool {
        let part = &self.model.parts[part];
        let mut replicas = part.current.replicas.iter();
        !self.excluded[part.topic_index]
            && part.current.leader.is_some()
            && !part.is_moving()
            && replicas
                .all(|replica| replica.is_in_sync && !replica.is_offline && !replica.is_damaged)
            && part
                .replicas
                .iter()
                .all(|node| self.model.nodes[*node].is_active())
    }

    fn find_excluded_topics(&mut self) {
        let Cluster {
            topics, settings, ..
        } = self.model.cluster;
        self.excluded = match JavaPattern::whole(&settings.exclude_topics, Limits::NAMES) {
            Ok(_) if settings.exclude_topics.is_empty() => vec![false; topics.len()],
            Ok(pattern) => {
                let matches = topics.iter().map(|topic| pattern.is_match(&topic.name));
                matches.map(|is_match| is_match.unwrap_or(true)).collect()
            }
            Err(error) => {
                let warning = format!(
                    "ottla.balancer.exclude.topics is invalid ({error}), so it excludes all \
                     topics."
                );
                self.warnings.push(warning);
                vec![true; topics.len()]
            }
        };
    }

    /// Fills [`Self::spread`]. A round without work does not need it.
    fn count_topic_replicas(&mut self) {
        if !self.spread.is_empty() {
            return;
        }
        let row = |partitions| {
            vec![
                0;
                if partitions > 1 {
                    self.model.nodes.len()
                } else {
                    0
                }
            ]
        };
        let topics = self.model.cluster.topics.iter();
        self.spread = topics.map(|topic| row(topic.partitions.len())).collect();
        for part in &self.model.parts {
            for node in &part.replicas {
                if let Some(count) = self.spread[part.topic_index].get_mut(*node) {
                    *count = count.saturating_add(1);
                }
            }
        }
    }

    /// Returns how unattractive a node is for a partition: its load in the partition's own goals,
    /// with `fraction` of the partition added. Among equal nodes, the one with fewer replicas of
    /// the topic is better.
    fn pressure(
        &self,
        part: usize,
        node: usize,
        goals: std::ops::Range<usize>,
        fraction: f64,
    ) -> f64 {
        const TIE_BREAK: f64 = 1e-4;
        let part = &self.model.parts[part];
        let (vector, load) = (part.vector(), &self.model.nodes[node].load);
        let (mut sum, mut square) = (0.0, 0.0);
        for goal in goals {
            let weight = vector[goal] / self.shares.unit[goal];
            sum += weight
                * self
                    .shares
                    .deviation(node, goal, load[goal] + fraction * vector[goal]);
            square += weight * weight;
        }
        let of_topic = self
            .spread
            .get(part.topic_index)
            .and_then(|row| row.get(node));
        sum / square.sqrt() + TIE_BREAK * f64::from(of_topic.copied().unwrap_or(0))
    }

    fn copied_bytes(&self, change: &Change) -> u64 {
        self.model.parts[change.part].size_bytes * change.copies.len() as u64
    }

    fn describe(&self, change: &Change) -> Move {
        let part = &self.model.parts[change.part];
        let dirs = change.copies.iter().filter_map(|(node, dir)| {
            let node = &self.model.nodes[*node];
            Some((
                node.id,
                node.path(dir.filter(|_| node.dirs.len() > 1)?).to_owned(),
            ))
        });
        Move {
            topic: part.topic.name.clone(),
            partition: part.current.index,
            cause: change.cause,
            from: part.current.brokers(),
            to: self.model.ids(&part.replicas),
            dirs: dirs.collect(),
            copied_bytes: self.copied_bytes(change),
        }
    }

    /// Returns the time that the busiest broker needs to send or to receive its copies.
    fn duration_ms(&self) -> u64 {
        let mut bytes: BTreeMap<(i32, bool), u64> = BTreeMap::new();
        for change in &self.changes {
            let part = &self.model.parts[change.part];
            for (node, _) in &change.copies {
                let destination = self.model.nodes[*node].id;
                let source = part
                    .current
                    .leader
                    .filter(|_| part.replica(destination).is_none());
                for end in source
                    .map(|id| (id, false))
                    .into_iter()
                    .chain([(destination, true)])
                {
                    *bytes.entry(end).or_default() += part.size_bytes;
                }
            }
        }
        let bytes_max = bytes.into_values().max().unwrap_or(0);
        (bytes_max as f64 / throttles::ceiling_bytes_per_s(self.model.cluster) as f64 * 1000.0)
            as u64
    }

    fn broker_balance(&self, index: usize) -> BrokerBalance {
        let node = &self.model.nodes[index];
        let load = |vector: &Vector| {
            let deviation = self.shares.largest_deviation(index, vector);
            Load {
                replicas: vector[REPLICAS].round() as u64,
                leaders: vector[LEADERS].round() as u64,
                size_bytes: vector[SIZE].round() as u64,
                written_bytes_per_s: vector[WRITTEN].round() as u64,
                client_bytes_per_s: vector[CLIENT].round() as u64,
                deviation_percent: deviation.map_or(0.0, |(_, percent)| percent),
                deviation_of: deviation.map(|(goal, _)| GOAL_NAMES[goal]),
            }
        };
        let capacity_bytes = node.dirs.iter().map(|dir| dir.total_bytes).sum();
        BrokerBalance {
            broker: node.id,
            rack: node.broker.and_then(|broker| broker.rack.clone()),
            state: node.state,
            capacity_bytes: Some(capacity_bytes).filter(|bytes| *bytes > 0),
            before: load(&node.before),
            after: load(&node.load),
        }
    }
}
