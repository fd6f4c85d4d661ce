//! The planner: finds the moves for a [`Scope`].
//!
//! It plans one *class* of work after the other, from repairs to leader changes. Each class
//! corresponds to a [`Cause`], and applies its changes to the model of the cluster, so that later
//! classes see their effect. The result depends only on the input.
//!
//! Terms:
//!
//! - A *node* is a broker and a *part* is a partition. As a `usize`, each is an index in the model.
//! - A *directive* is a dynamic config that requests work, such as a *drain*, which moves all
//!   replicas off a broker or a log directory. A *repair* replaces an offline replica.
//! - A log directory that is filling up *sheds* replicas: they move elsewhere.
//! - A *goal* is a quantity to even out, such as the size. A node's *share* is its target load in a
//!   goal, and its *band* is the tolerance on either side of the share.
//! - An *obstacle* tells the operator why work cannot proceed.
//!
//! Reading order: [`model`], [`shares`], `replacement` (repairs, drains, replication factors and
//! racks), `disks`, `balance`, [`obstacles`]. `replacement`, `disks` and `balance` add the methods
//! of their classes to [`Planner`].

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
use std::ops::Range;

use ottla_base::TopicIdPartition;
use ottla_config::balancer::Directive;
use ottla_pattern::{JavaPattern, Limits};

use self::model::{CLIENT, GOAL_NAMES, LEADERS, Model, Nodes, REPLICAS, SIZE, Vector, WRITTEN};
use self::obstacles::Obstacles;
use self::shares::Shares;
use crate::ownership::Ownership;
use crate::{BrokerBalance, Cause, Cluster, Load, Move, Plan, Replica, throttles};

/// A move, with the index of its partition in [`Model::parts`].
pub(crate) type PlannedMove = (usize, Move);

/// The work to plan, in addition to the drains and replication factors in the directives.
#[derive(Clone, Default)]
pub(crate) struct Scope {
    /// Brokers whose offline replicas are replaced.
    pub lost: BTreeSet<i32>,
    pub shedding: Vec<SheddingDir>,
    pub repairs_racks: bool,

    /// Brokers that may receive replicas to even out the load.
    pub replica_destinations: BTreeSet<i32>,
    /// Brokers that may become preferred leaders to even out the load.
    pub leader_destinations: BTreeSet<i32>,

    /// Partitions that must not be copied to even out the load.
    pub copied: HashSet<TopicIdPartition>,
    /// Partitions whose preferred leader must stay.
    pub reordered: HashSet<TopicIdPartition>,
}

/// A log directory that is filling up, so that replicas have to leave it.
#[derive(Clone, Copy)]
pub(crate) struct SheddingDir {
    pub node: usize,
    /// Index in [`model::Node::dirs`].
    pub dir: usize,
    /// Used space of the file system, without removed logs that await their deletion.
    pub used_bytes: u64,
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

    /// Returns the work that the directives of a cluster request.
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
    /// Replaces `moves` for the replacement of an offline replica.
    pub repairs: u64,
    /// Moves to the directory are cancelled.
    pub cancel: u64,
}

impl DiskLimits {
    /// Derives the limits from `ottla.balancer.disk.max.percent`. The gaps between them keep one
    /// action from triggering another: a move does not make its destination shed, and a repair is
    /// not cancelled as soon as it has used its allowance.
    pub fn of(cluster: &Cluster) -> Self {
        let max = cluster.settings.disk_max_percent;
        Self {
            shed_to: max.saturating_sub(10),
            moves: max.saturating_sub(5),
            shed_from: max,
            repairs: max + 5,
            // Even with a high setting, moves are cancelled before the disk is completely full.
            cancel: (max + 10).min(98),
        }
    }
}

/// The state of one planning run: the model, the changes made to it, and the obstacles found.
pub(crate) struct Planner<'a> {
    pub model: Model<'a>,
    pub shares: Shares,
    pub obstacles: Obstacles,
    /// Brokers on which this round removes the balancer's cordons, although their drain continues.
    /// The controller rejects a reassignment that keeps a replica on a cordoned broker, and a
    /// broker rejects a move to a cordoned directory. A cordon could therefore block a repair or a
    /// cancellation.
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
    topic_replicas: Vec<Vec<u16>>,

    lower_bound_bytes: u64,
    warnings: Vec<String>,
}

/// A planned change of a partition. The model has its new replicas.
struct Change {
    part: usize,
    cause: Cause,
    /// The new replicas, and the replicas that change their log directory.
    copies: Vec<Destination>,
}

/// The place to which a replica is copied.
#[derive(Clone, Copy)]
struct Destination {
    node: usize,
    /// `None` if the node has not described its log directories.
    dir: Option<usize>,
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
            topic_replicas: Vec::new(),
            lower_bound_bytes: 0,
            warnings: Vec::new(),
            model,
        }
    }

    /// Plans the work of a scope. [`Self::moves`] returns the result.
    pub fn run(&mut self, scope: &Scope) {
        self.replace_replicas(scope);
        self.shed_replicas(scope);

        if scope.has_optional_work() {
            self.find_excluded_topics();
        }
        if scope.repairs_racks {
            self.repair_racks();
        }

        // The copies planned so far are mandatory, so they count towards the lower bound. They have
        // also moved load between brokers, so the shares are computed again before balancing.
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
            // A broker has a share of the leaders only once it has replicas.
            self.shares = Shares::of(&self.model);
        }

        if !scope.leader_destinations.is_empty() {
            self.balance_leaders(scope);
            // Without a move or an obstacle, the request would count as finished even if the
            // cluster is uneven.
            if self.changes.is_empty() && !self.obstacles.blocks_this_or_lower(Cause::Load) {
                self.explain_imbalance(scope);
            }
        }
    }

    /// Returns the moves in the order of their priority.
    pub fn moves(&self) -> Vec<PlannedMove> {
        let mut moves: Vec<PlannedMove> = self
            .changes
            .iter()
            .map(|change| (change.part, self.describe(change)))
            .collect();

        // The search may change the preferred leader of a partition and later change it back. Such
        // a change needs no move, unless that replica does not lead now.
        moves.retain(|(part, change)| {
            let preferred = change.to.first();
            let leader = self.model.parts[*part].current.leader;
            let changes_leader = preferred != change.from.first() || preferred != leader.as_ref();
            change.cause != Cause::Leaders || changes_leader
        });

        moves.sort_by_key(|(_, change)| change.cause);
        moves
    }

    /// Adds the totals, the obstacles and the warnings to the result of [`Self::moves`].
    pub fn into_plan(mut self, moves: Vec<PlannedMove>) -> Plan {
        let copied_bytes = moves.iter().map(|(_, change)| change.copied_bytes).sum();
        let brokers = (0..self.model.nodes.len())
            .map(|node| self.broker_balance(node))
            .collect();

        if copied_bytes > 0 || self.ownership.has_moves() {
            self.warnings.extend(throttles::warning(self.model.cluster));
        }
        self.warnings.extend(self.min_isr_warning(&moves));

        Plan {
            brokers,
            copied_bytes,
            // The bound may be out of reach for a plan that leaves a broker outside its band.
            lower_bound_bytes: self.lower_bound_bytes.min(copied_bytes),
            duration_ms: self.duration_ms(),
            moves: moves.into_iter().map(|(_, change)| change).collect(),
            blocked: self.obstacles.into_list(),
            warnings: self.warnings,
        }
    }

    /// Returns a warning if a move makes its partition reject writes.
    ///
    /// Brokers limit `min.insync.replicas` to the number of replicas, including those that a move
    /// is adding. A partition with one replica and `min.insync.replicas=2` therefore accepts
    /// writes. Once a move adds a second replica, the partition rejects `acks=all` until that
    /// replica is in sync.
    fn min_isr_warning(&self, moves: &[PlannedMove]) -> Option<String> {
        let (_, change) = moves.iter().find(|(part, change)| {
            let min_isr = self.model.parts[*part].topic.min_isr;
            change.adds_replica() && change.from.len() < min_isr
        })?;

        Some(format!(
            "Partitions with fewer replicas than min.insync.replicas, such as {}-{}, reject \
             writes with acks=all while they are copied. To avoid that, lower min.insync.replicas \
             first.",
            change.topic, change.partition
        ))
    }

    /// Applies a change of a partition to the model, and records it. `copies` are the new replicas,
    /// and the replicas that change their log directory.
    fn commit(&mut self, part: usize, cause: Cause, replicas: Nodes, copies: &[Destination]) {
        // The first two calls compare `replicas` with the previous replicas in the model, so the
        // model changes last.
        self.account_space(part, &replicas, copies);
        self.update_topic_replicas(part, &replicas);
        self.model.set_replicas(part, replicas);

        // A partition has at most one change, which keeps its first cause.
        if let Some(position) = self.change_of[part] {
            self.changes[position].copies.extend(copies);
        } else {
            self.change_of[part] = Some(self.changes.len());
            self.changes.push(Change {
                part,
                cause,
                copies: copies.to_vec(),
            });
        }
    }

    /// Records the bytes that a change moves out of and into log directories, and the replicas that
    /// it adds to nodes.
    fn account_space(&mut self, part: usize, replicas: &[usize], copies: &[Destination]) {
        let part = &self.model.parts[part];

        for &index in &part.replicas {
            let is_removed = !replicas.contains(&index);
            let changes_dir = copies.iter().any(|copy| copy.node == index);
            let node = &mut self.model.nodes[index];
            if (is_removed || changes_dir)
                && let Some(log) = part.log(node.id)
                && let Some(dir) = node.dirs.get_mut(log.dir)
            {
                dir.outgoing_bytes += log.size_bytes;
            }
        }

        for copy in copies {
            let node = &mut self.model.nodes[copy.node];
            if !part.replicas.contains(&copy.node) {
                node.spare_replicas = node.spare_replicas.saturating_sub(1);
            }
            if let Some(dir) = copy.dir {
                node.dirs[dir].incoming_bytes += part.space_bytes();
            }
        }
    }

    /// Updates [`Self::topic_replicas`] for the new `replicas` of a partition, if its topic is
    /// counted.
    fn update_topic_replicas(&mut self, part: usize, replicas: &[usize]) {
        let part = &self.model.parts[part];
        let counts = match self.topic_replicas.get_mut(part.topic_index) {
            Some(counts) if !counts.is_empty() => counts,
            _ => return,
        };

        for node in &part.replicas {
            counts[*node] = counts[*node].saturating_sub(1);
        }
        for node in replicas {
            counts[*node] = counts[*node].saturating_add(1);
        }
    }

    /// Returns the cause of the planned change of a partition, or `None` if it has none yet.
    fn cause_of(&self, part: usize) -> Option<Cause> {
        self.change_of[part].map(|position| self.changes[position].cause)
    }

    /// Returns whether the optional work (racks, load and leaders) may change a partition.
    fn is_optionally_movable(&self, part: usize) -> bool {
        let part = &self.model.parts[part];
        if self.excluded[part.topic_index] || part.current.leader.is_none() || part.is_moving() {
            return false;
        }

        let is_healthy =
            |replica: &Replica| replica.is_in_sync && !replica.is_offline && !replica.is_damaged;
        let is_active = |node: &usize| self.model.nodes[*node].is_active();
        part.current.replicas.iter().all(is_healthy) && part.replicas.iter().all(is_active)
    }

    /// Fills [`Self::excluded`]. If the pattern cannot be evaluated for a topic, the topic is
    /// excluded.
    fn find_excluded_topics(&mut self) {
        let topics = &self.model.cluster.topics;
        let expression = &self.model.cluster.settings.exclude_topics;

        self.excluded = match JavaPattern::whole(expression, Limits::NAMES) {
            Ok(_) if expression.is_empty() => vec![false; topics.len()],
            Ok(pattern) => topics
                .iter()
                .map(|topic| pattern.is_match(&topic.name).unwrap_or(true))
                .collect(),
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

    /// Fills [`Self::topic_replicas`] on the first call. A round without work does not need it.
    fn count_topic_replicas(&mut self) {
        if !self.topic_replicas.is_empty() {
            return;
        }

        for topic in &self.model.cluster.topics {
            let counts = if topic.partitions.len() > 1 {
                vec![0; self.model.nodes.len()]
            } else {
                Vec::new()
            };
            self.topic_replicas.push(counts);
        }

        for part in &self.model.parts {
            let counts = &mut self.topic_replicas[part.topic_index];
            for node in &part.replicas {
                if let Some(count) = counts.get_mut(*node) {
                    *count = count.saturating_add(1);
                }
            }
        }
    }

    /// Returns how overloaded a node is with the kind of load that a partition brings. A node with
    /// a high pressure is a good source for the partition, and a bad destination.
    ///
    /// The result is a weighted sum of the node's deviations from its shares. A goal weighs as much
    /// as the partition contributes to it: for a large, idle partition, the size counts and the
    /// writes do not. Among equal nodes, the one with fewer replicas of the topic has the lower
    /// pressure.
    ///
    /// `fraction` of the partition's load is first added to the node. Callers pass 0.5 for a
    /// destination and -0.5 for a source, which evaluates the node halfway through the move.
    fn pressure(&self, part: usize, node: usize, goals: Range<usize>, fraction: f64) -> f64 {
        // Small enough to matter only between nodes with almost equal deviations.
        const TIE_BREAK: f64 = 1e-4;

        let part = &self.model.parts[part];
        let vector = part.vector();
        let load = &self.model.nodes[node].load;

        let mut weighted_deviations = 0.0;
        let mut squared_weights = 0.0;
        for goal in goals {
            let weight = vector[goal] / self.shares.unit[goal];
            let new_load = load[goal] + fraction * vector[goal];
            weighted_deviations += weight * self.shares.deviation(node, goal, new_load);
            squared_weights += weight * weight;
        }

        let counts = self.topic_replicas.get(part.topic_index);
        let topic_replicas = counts.and_then(|counts| counts.get(node).copied());
        let tie_break = TIE_BREAK * f64::from(topic_replicas.unwrap_or(0));

        // Dividing by the length of the weight vector makes large and small partitions comparable.
        // The length is never 0, because each partition counts as one replica and one leader.
        weighted_deviations / squared_weights.sqrt() + tie_break
    }

    fn copied_bytes(&self, change: &Change) -> u64 {
        self.model.parts[change.part].size_bytes * change.copies.len() as u64
    }

    /// Translates the indexes of a change to broker ids and paths.
    fn describe(&self, change: &Change) -> Move {
        let part = &self.model.parts[change.part];

        // A broker with a single log directory has no choice, so it needs no AlterReplicaLogDirs.
        let mut dirs = Vec::new();
        for copy in &change.copies {
            let node = &self.model.nodes[copy.node];
            if node.dirs.len() > 1
                && let Some(dir) = copy.dir
            {
                dirs.push((node.id, node.path(dir).to_owned()));
            }
        }

        Move {
            topic: part.topic.name.clone(),
            partition: part.current.index,
            cause: change.cause,
            from: part.current.brokers(),
            to: self.model.ids(&part.replicas),
            dirs,
            copied_bytes: self.copied_bytes(change),
        }
    }

    /// Returns the time that the busiest broker needs to send or to receive its copies.
    fn duration_ms(&self) -> u64 {
        let mut sent: BTreeMap<i32, u64> = BTreeMap::new();
        let mut received: BTreeMap<i32, u64> = BTreeMap::new();

        for change in &self.changes {
            let part = &self.model.parts[change.part];
            for copy in &change.copies {
                let destination = self.model.nodes[copy.node].id;
                *received.entry(destination).or_default() += part.size_bytes;

                let is_local = part.replica(destination).is_some();
                if !is_local && let Some(leader) = part.current.leader {
                    *sent.entry(leader).or_default() += part.size_bytes;
                }
            }
        }

        let totals = sent.into_values().chain(received.into_values());
        let bytes_max = totals.max().unwrap_or(0);
        let bytes_per_s = throttles::ceiling_bytes_per_s(self.model.cluster);
        (bytes_max as f64 / bytes_per_s as f64 * 1000.0) as u64
    }

    fn broker_balance(&self, index: usize) -> BrokerBalance {
        let node = &self.model.nodes[index];
        let capacity_bytes: u64 = node.dirs.iter().map(|dir| dir.total_bytes).sum();

        BrokerBalance {
            broker: node.id,
            rack: node.broker.and_then(|broker| broker.rack.clone()),
            state: node.state,
            capacity_bytes: (capacity_bytes > 0).then_some(capacity_bytes),
            before: self.describe_load(index, &node.before),
            after: self.describe_load(index, &node.load),
        }
    }

    fn describe_load(&self, node: usize, load: &Vector) -> Load {
        let deviation = self.shares.largest_deviation(node, load);
        Load {
            replicas: load[REPLICAS].round() as u64,
            leaders: load[LEADERS].round() as u64,
            size_bytes: load[SIZE].round() as u64,
            written_bytes_per_s: load[WRITTEN].round() as u64,
            client_bytes_per_s: load[CLIENT].round() as u64,
            deviation_percent: deviation.map_or(0.0, |(_, percent)| percent),
            deviation_of: deviation.map(|(goal, _)| GOAL_NAMES[goal]),
        }
    }
}
