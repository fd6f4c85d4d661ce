//! The cluster as it will be after the running and the planned moves, with the load of each broker
//! and log directory.
//!
//! A [`Node`] models a broker, a [`Dir`] a log directory, and a [`Part`] a partition. The planner
//! refers to them by index: a `node`, `dir` or `part` of type `usize` is a position in the
//! corresponding list, and an `i32` is a broker id.
//!
//! A *goal* is a quantity that the balancer evens out. It is an index in a [`Vector`].
//!
//! A *directive* is a dynamic config with a request of the operator, such as a *drain*, which moves
//! all replicas off a broker or a log directory. A directory that is filling up *sheds* replicas:
//! the planner moves them elsewhere.

use std::collections::BTreeSet;
use std::ops::Range;

use ottla_base::{TopicIdPartition, TopicPartition};
use ottla_config::balancer::Directive;
use smallvec::SmallVec;

use crate::{Broker, BrokerState, Cluster, Log, LogDir, Partition, Replica, Topic, Traffic};

/// One figure for each goal.
pub(crate) type Vector = [f64; 5];

/// Bytes on disk.
pub(crate) const SIZE: usize = 0;
/// Produced bytes per second, which each replica writes.
pub(crate) const WRITTEN: usize = 1;
/// Number of replicas.
pub(crate) const REPLICAS: usize = 2;
/// Produced and consumed bytes per second, which the leader serves.
pub(crate) const CLIENT: usize = 3;
/// Number of leaders.
pub(crate) const LEADERS: usize = 4;

pub(crate) const GOAL_NAMES: [&str; LEADERS + 1] =
    ["size", "writes", "replicas", "clients", "leaders"];
pub(crate) const ALL_GOALS: Range<usize> = SIZE..LEADERS + 1;
/// The goals to which each replica of a partition contributes.
pub(crate) const REPLICA_GOALS: Range<usize> = SIZE..CLIENT;
/// The goals to which only the leader contributes.
pub(crate) const LEADER_GOALS: Range<usize> = CLIENT..LEADERS + 1;

/// Time for which a log directory must be able to take the writes of its partitions.
const GROWTH_HORIZON_S: u64 = 3600;

/// A directory is exempt from the limits on its usage while its logs are smaller than its free
/// space divided by this number. On a developer's machine, for example, other files may fill 95 %
/// of the disk while the logs are tiny.
const EXEMPTION_DIVISOR: u64 = 10;
/// A directory starts to shed replicas only if its logs have reached its free space divided by this
/// number. That is twice the exemption, so that filling and shedding do not alternate.
const SHEDDING_DIVISOR: u64 = 5;

/// Indexes in [`Model::nodes`].
pub(crate) type Nodes = SmallVec<usize, 3>;

/// An observed cluster, with the planned changes applied.
pub(crate) struct Model<'a> {
    pub cluster: &'a Cluster,
    /// The registered brokers and those that partitions list, in the order of their ids.
    pub nodes: Vec<Node<'a>>,
    pub parts: Vec<Part<'a>>,
    pub rack_count: usize,
}

/// A broker with its load.
pub(crate) struct Node<'a> {
    pub id: i32,
    /// `None` if it is not registered.
    pub broker: Option<&'a Broker>,
    /// Brokers without a rack share one.
    pub rack: usize,
    pub state: BrokerState,
    pub dirs: Vec<Dir>,

    /// Whether a partition lists it now.
    pub has_replicas: bool,
    pub has_offline_replicas: bool,
    /// Number of replicas that it can take before it reaches its limit. Those that are leaving
    /// count until they are gone.
    pub spare_replicas: usize,

    /// The load without the running moves, and with the current leaders.
    pub before: Vector,
    /// The load after the running and the planned moves, with the preferred leaders.
    pub load: Vector,
}

/// The space and the state of a log directory.
#[derive(Clone, Default)]
pub(crate) struct Dir {
    /// Size of the file system; 0 if it is unknown.
    pub total_bytes: u64,
    /// Used space of the file system, including files other than logs.
    pub used_bytes: u64,
    pub log_bytes: u64,
    /// Expected growth of its logs.
    pub growth_bytes: u64,
    /// Bytes that running and planned moves will add, including their expected growth.
    pub incoming_bytes: u64,
    /// Bytes that running and planned moves will remove.
    pub outgoing_bytes: u64,

    /// The directory is neither cordoned, offline nor draining.
    pub takes_replicas: bool,
    pub is_full: bool,
    pub is_draining: bool,
    pub is_shedding: bool,
}

/// A partition with its planned replicas.
pub(crate) struct Part<'a> {
    pub topic: &'a Topic,
    /// Index in [`Cluster::topics`].
    pub topic_index: usize,
    /// The partition as it was observed.
    pub current: &'a Partition,
    /// The replicas after the running and the planned moves, with the preferred leader first.
    pub replicas: Nodes,
    pub size_bytes: u64,
    pub traffic: Traffic,
}

/// Whether the load of a partition is added to its brokers or subtracted from them.
#[derive(Clone, Copy)]
enum LoadChange {
    Add,
    Subtract,
}

impl<'a> Model<'a> {
    /// `estimate` returns the traffic of partitions for which the leader reports none.
    pub fn new(cluster: &'a Cluster, estimate: impl Fn(TopicIdPartition) -> Traffic) -> Self {
        let (nodes, rack_count) = empty_nodes(cluster);
        let partition_count = cluster
            .topics
            .iter()
            .map(|topic| topic.partitions.len())
            .sum();
        let mut model = Self {
            cluster,
            nodes,
            parts: Vec::with_capacity(partition_count),
            rack_count,
        };

        for (topic_index, topic) in cluster.topics.iter().enumerate() {
            for current in &topic.partitions {
                let id = TopicIdPartition {
                    topic_id: topic.id,
                    partition: current.index,
                };
                model.add_part(Part {
                    topic,
                    topic_index,
                    current,
                    replicas: Nodes::new(),
                    size_bytes: current.size_bytes(),
                    traffic: current.traffic.unwrap_or_else(|| estimate(id)),
                });
            }
        }

        model
    }

    /// Adds an observed partition to the model and to its brokers, and fills in [`Part::replicas`].
    fn add_part(&mut self, mut part: Part<'a>) {
        let current = part.current;
        for replica in &current.replicas {
            // The broker of every replica has a node, so this is its position.
            let index = self.nodes.partition_point(|node| node.id < replica.broker);
            self.nodes[index].add_current(&part, replica);
            if !replica.is_removing {
                part.replicas.push(index);
            }
        }

        let part_index = self.parts.len();
        self.parts.push(part);
        self.update_load(part_index, LoadChange::Add);
    }

    pub fn node(&self, id: i32) -> Option<&Node<'a>> {
        self.index_of(id).map(|index| &self.nodes[index])
    }

    pub fn index_of(&self, id: i32) -> Option<usize> {
        self.nodes.binary_search_by_key(&id, |node| node.id).ok()
    }

    pub fn ids(&self, nodes: &[usize]) -> Vec<i32> {
        nodes.iter().map(|node| self.nodes[*node].id).collect()
    }

    /// Returns the brokers that take replicas, and whose load is balanced.
    pub fn active(&self) -> impl Iterator<Item = usize> + '_ {
        (0..self.nodes.len()).filter(|node| self.nodes[*node].is_active())
    }

    /// Returns whether only some brokers have a rack, for example while `broker.rack` is being
    /// rolled out.
    pub fn has_mixed_racks(&self) -> bool {
        let brokers = &self.cluster.brokers;
        brokers.values().any(|broker| broker.rack.is_some())
            && brokers.values().any(|broker| broker.rack.is_none())
    }

    /// Returns how many of `nodes` are in the rack of `node`.
    pub fn in_rack_of(&self, node: usize, nodes: &[usize]) -> usize {
        let rack = self.nodes[node].rack;
        nodes
            .iter()
            .filter(|node| self.nodes[**node].rack == rack)
            .count()
    }

    /// Replaces the replicas of a partition, and moves its load with them.
    pub fn set_replicas(&mut self, part: usize, replicas: Nodes) {
        self.update_load(part, LoadChange::Subtract);
        self.parts[part].replicas = replicas;
        self.update_load(part, LoadChange::Add);
    }

    /// Adds a partition to the load of its brokers, or subtracts it. The first replica on an
    /// unfenced broker counts as the leader.
    fn update_load(&mut self, part: usize, change: LoadChange) {
        let part = &self.parts[part];
        let vector = part.vector();

        let leader = part
            .replicas
            .iter()
            .position(|node| !self.nodes[*node].is_fenced());

        for (position, node) in part.replicas.iter().enumerate() {
            let is_leader = leader == Some(position);
            let goals = if is_leader { ALL_GOALS } else { REPLICA_GOALS };
            let load = &mut self.nodes[*node].load;
            for goal in goals {
                match change {
                    LoadChange::Add => load[goal] += vector[goal],
                    LoadChange::Subtract => load[goal] -= vector[goal],
                }
            }
        }
    }
}

/// Returns the nodes of a cluster, still without their load, and the number of racks.
fn empty_nodes(cluster: &Cluster) -> (Vec<Node<'_>>, usize) {
    let ids = broker_ids(cluster);

    // A rack is identified by its position among the sorted rack names.
    let racks: BTreeSet<_> = cluster
        .brokers
        .values()
        .map(|broker| &broker.rack)
        .collect();
    let rack_of = |broker: &Broker| racks.iter().position(|rack| **rack == broker.rack);
    let mut rack_count = racks.len();

    let mut nodes = Vec::with_capacity(ids.len());
    for id in ids {
        let broker = cluster.brokers.get(&id);
        let rack = match broker.and_then(rack_of) {
            Some(rack) => rack,
            None => {
                // The rack of a broker that is not registered is unknown, so it gets one of its
                // own.
                rack_count += 1;
                rack_count - 1
            }
        };
        nodes.push(Node::new(cluster, id, broker, rack));
    }

    (nodes, rack_count)
}

/// Returns the sorted ids of the registered brokers, and of those that only partitions list.
fn broker_ids(cluster: &Cluster) -> Vec<i32> {
    let mut ids: Vec<i32> = cluster.brokers.keys().copied().collect();

    let partitions = cluster.topics.iter().flat_map(|topic| &topic.partitions);
    for replica in partitions.flat_map(|partition| &partition.replicas) {
        if let Err(position) = ids.binary_search(&replica.broker) {
            ids.insert(position, replica.broker);
        }
    }
    ids
}

impl<'a> Node<'a> {
    fn new(cluster: &Cluster, id: i32, broker: Option<&'a Broker>, rack: usize) -> Self {
        let has_directive = |directive| cluster.directives.contains(&directive);

        let mut dirs = Vec::new();
        for dir in broker.iter().flat_map(|broker| &broker.dirs) {
            let is_draining = has_directive(Directive::DrainDir(id, dir.path.clone()));
            dirs.push(Dir {
                total_bytes: dir.total_bytes,
                used_bytes: dir.total_bytes.saturating_sub(dir.usable_bytes),
                takes_replicas: !dir.is_cordoned && !dir.is_offline && !is_draining,
                is_full: dir.is_full,
                is_draining,
                ..Dir::default()
            });
        }

        // The operator's intent takes precedence over the observed state: a broker that is stopped
        // during its drain or maintenance keeps that state.
        let state = if has_directive(Directive::Drain(id)) {
            BrokerState::Draining
        } else if has_directive(Directive::Maintenance(id)) {
            BrokerState::Maintenance
        } else if broker.is_none_or(|broker| broker.is_fenced) {
            BrokerState::Fenced
        } else if broker.is_some_and(|broker| broker.has_hanging_disk) {
            BrokerState::Hanging
        } else if !dirs.is_empty() && dirs.iter().all(|dir| !dir.takes_replicas) {
            BrokerState::Cordoned
        } else {
            BrokerState::Active
        };

        let replicas_max = broker.and_then(|broker| broker.replicas_max);
        Self {
            id,
            broker,
            rack,
            state,
            dirs,
            has_replicas: false,
            has_offline_replicas: false,
            spare_replicas: replicas_max.unwrap_or(usize::MAX),
            before: Vector::default(),
            load: Vector::default(),
        }
    }

    /// Adds an observed replica to the counts, to the load before the moves, and to its
    /// directories.
    fn add_current(&mut self, part: &Part<'_>, replica: &Replica) {
        self.has_replicas = true;
        self.spare_replicas = self.spare_replicas.saturating_sub(1);
        self.has_offline_replicas |= replica.is_offline;

        let vector = part.vector();
        if !replica.is_adding {
            for goal in REPLICA_GOALS {
                self.before[goal] += vector[goal];
            }
        }
        if part.current.leader == Some(self.id) {
            for goal in LEADER_GOALS {
                self.before[goal] += vector[goal];
            }
        }

        self.add_logs(part, replica);
    }

    /// Adds the log and the future log of an observed replica to their directories.
    fn add_logs(&mut self, part: &Part<'_>, replica: &Replica) {
        let missing_bytes = |copy: Log| part.space_bytes().saturating_sub(copy.size_bytes);

        if let Some(log) = replica.log
            && let Some(dir) = self.dirs.get_mut(log.dir)
        {
            dir.log_bytes += log.size_bytes;
            // An arriving log still needs the rest of its space, and a leaving log frees its space.
            // Only a log that stays adds to the expected growth.
            if replica.is_adding {
                dir.incoming_bytes += missing_bytes(log);
            } else if replica.is_removing || replica.future_log.is_some() {
                dir.outgoing_bytes += log.size_bytes;
            } else {
                dir.growth_bytes += part.space_bytes() - part.size_bytes;
            }
        }

        if let Some(log) = replica.future_log
            && let Some(dir) = self.dirs.get_mut(log.dir)
        {
            dir.log_bytes += log.size_bytes;
            dir.incoming_bytes += missing_bytes(log);
        }

        // The broker has not created the log yet, so its directory is unknown. The space is
        // reserved in every directory.
        if replica.is_adding && replica.log.is_none() {
            for dir in &mut self.dirs {
                dir.incoming_bytes += part.space_bytes();
            }
        }
    }

    pub fn is_active(&self) -> bool {
        self.state == BrokerState::Active
    }

    /// Returns whether the broker takes no replicas now, but is expected to take them again soon.
    ///
    /// A fenced broker without replicas does not count, because it may have been retired for good.
    pub fn is_absent(&self) -> bool {
        matches!(self.state, BrokerState::Maintenance | BrokerState::Hanging)
            || (self.state == BrokerState::Fenced && self.has_replicas)
    }

    /// Returns whether the broker may get more leaders. The controller refuses a preferred election
    /// on a full disk.
    pub fn takes_leaders(&self) -> bool {
        self.is_active() && !self.has_disk_fault()
    }

    /// Returns whether a disk of the broker hangs or is full.
    pub fn has_disk_fault(&self) -> bool {
        self.broker.is_some_and(|broker| {
            broker.has_hanging_disk || broker.dirs.iter().any(|dir| dir.is_full)
        })
    }

    pub fn is_hanging(&self) -> bool {
        self.broker.is_some_and(|broker| broker.has_hanging_disk)
    }

    /// Returns whether the broker or one of its log directories is being drained.
    pub fn is_draining(&self) -> bool {
        self.state == BrokerState::Draining || self.has_draining_dir()
    }

    pub fn has_draining_dir(&self) -> bool {
        self.dirs.iter().any(|dir| dir.is_draining)
    }

    /// Returns whether the broker is fenced or not registered, regardless of [`Self::state`].
    pub fn is_fenced(&self) -> bool {
        self.broker.is_none_or(|broker| broker.is_fenced)
    }

    /// Returns whether the controller rejects every reassignment whose target lists this broker.
    pub fn is_rejected(&self) -> bool {
        // The controller rejects a broker that is not registered, or that has no usable log
        // directory. An empty list of directories only means that the broker has not responded.
        let Some(broker) = self.broker else {
            return true;
        };

        let takes_no_replicas = |dir: &LogDir| dir.is_offline || dir.is_cordoned;
        !broker.dirs.is_empty() && broker.dirs.iter().all(takes_no_replicas)
    }

    /// Returns each log directory together with the broker's description of it.
    pub fn described_dirs(&self) -> impl Iterator<Item = (&Dir, &LogDir)> {
        let described = self.broker.iter().flat_map(|broker| &broker.dirs);
        self.dirs.iter().zip(described)
    }

    /// Returns the path of a log directory, or an empty string if the broker has not described it.
    pub fn path(&self, dir: usize) -> &'a str {
        let dir = self.broker.and_then(|broker| broker.dirs.get(dir));
        dir.map_or("", |dir| &dir.path)
    }

    /// Returns the total size of the directories that take replicas, or `None` if it is unknown.
    pub fn capacity_bytes(&self) -> Option<u64> {
        let dirs = self.dirs.iter().filter(|dir| dir.takes_replicas);
        let total_bytes: u64 = dirs.map(|dir| dir.total_bytes).sum();
        (total_bytes > 0).then_some(total_bytes)
    }

    /// Returns the emptiest directory that stays below `percent` with `bytes` more, other than
    /// `except`.
    pub fn dir_with_room(&self, bytes: u64, percent: u64, except: Option<usize>) -> Option<usize> {
        // `max(1)` avoids a division by 0, and ranks a directory of unknown size behind the others.
        let usage = |dir: &Dir| {
            (dir.log_bytes + dir.incoming_bytes + bytes) as f64 / dir.total_bytes.max(1) as f64
        };

        self.dirs
            .iter()
            .enumerate()
            .filter(|(index, dir)| Some(*index) != except && dir.has_room(bytes, percent))
            .min_by(|(_, a), (_, b)| usage(a).total_cmp(&usage(b)))
            .map(|(index, _)| index)
    }
}

impl Dir {
    /// Returns whether the directory stays below `percent` with `bytes` more, and would not have to
    /// shed replicas afterwards.
    ///
    /// It would have to shed them if the expected growth of its logs filled it to 100 %.
    pub fn has_room(&self, bytes: u64, percent: u64) -> bool {
        let added_bytes = self.incoming_bytes + bytes;
        self.takes_replicas
            && !self.is_full
            && !self.is_shedding
            && self.is_below(percent, added_bytes)
            && self.is_below(100, added_bytes + self.growth_bytes)
    }

    /// Returns whether the file system is less than `percent` full after `added_bytes` more, or the
    /// directory is exempt from the limit.
    pub fn is_below(&self, percent: u64, added_bytes: u64) -> bool {
        let used_bytes = self.used_bytes.saturating_add(added_bytes);
        let log_bytes = self.log_bytes.saturating_add(added_bytes);
        self.bytes_above(percent, used_bytes, log_bytes).is_none()
    }

    /// Returns by how many bytes the directory would exceed `percent` with this usage.
    ///
    /// Returns `None` if it would be below the limit, or exempt from it. A directory is exempt if
    /// its size is unknown, or if its logs are tiny (see [`EXEMPTION_DIVISOR`]).
    pub fn bytes_above(&self, percent: u64, used_bytes: u64, log_bytes: u64) -> Option<u64> {
        if self.total_bytes == 0 {
            return None;
        }

        let limit_bytes = self.total_bytes / 100 * percent;
        let exempt_bytes = self.total_bytes.saturating_sub(used_bytes) / EXEMPTION_DIVISOR;
        if used_bytes < limit_bytes || log_bytes < exempt_bytes {
            return None;
        }

        // It is enough to return to either of the two thresholds.
        Some((used_bytes - limit_bytes).min(log_bytes - exempt_bytes))
    }

    /// Returns whether the directory should start to shed replicas: it has reached `percent`, or
    /// the expected growth of its logs would fill it completely.
    pub fn is_filling_up(&self, percent: u64) -> bool {
        let free_bytes = self.total_bytes.saturating_sub(self.used_bytes);
        if self.log_bytes < free_bytes / SHEDDING_DIVISOR {
            return false;
        }

        !self.is_below(percent, 0) || !self.is_below(100, self.growth_bytes)
    }
}

impl Part<'_> {
    pub fn id(&self) -> TopicIdPartition {
        TopicIdPartition {
            topic_id: self.topic.id,
            partition: self.current.index,
        }
    }

    pub fn name(&self) -> TopicPartition {
        TopicPartition::new(self.topic.name.as_str(), self.current.index)
    }

    /// Returns the load that the partition puts on its leader. A follower gets only the
    /// [`REPLICA_GOALS`].
    pub fn vector(&self) -> Vector {
        let produced = self.traffic.produced_bytes_per_s as f64;
        let client = produced + self.traffic.consumed_bytes_per_s as f64;
        [self.size_bytes as f64, produced, 1.0, client, 1.0]
    }

    /// Returns the size with the expected growth. Retention limits the growth, so it is at most the
    /// current size.
    pub fn space_bytes(&self) -> u64 {
        let written_bytes = self
            .traffic
            .produced_bytes_per_s
            .saturating_mul(GROWTH_HORIZON_S);
        self.size_bytes + written_bytes.min(self.size_bytes)
    }

    /// Returns the current replica on a broker.
    pub fn replica(&self, broker: i32) -> Option<&Replica> {
        self.current
            .replicas
            .iter()
            .find(|replica| replica.broker == broker)
    }

    /// Returns the log of the current replica on a broker, if the broker has reported it.
    pub fn log(&self, broker: i32) -> Option<Log> {
        self.replica(broker)?.log
    }

    /// Returns the replicas that the running reassignment adds.
    pub fn adding(&self) -> impl Iterator<Item = &Replica> {
        self.current
            .replicas
            .iter()
            .filter(|replica| replica.is_adding)
    }

    /// Returns the replicas that the running reassignment removes.
    pub fn removing(&self) -> impl Iterator<Item = &Replica> {
        self.current
            .replicas
            .iter()
            .filter(|replica| replica.is_removing)
    }

    /// Returns the replicas from before the running reassignment, or all if there is none.
    pub fn originals(&self) -> impl Iterator<Item = &Replica> {
        self.current
            .replicas
            .iter()
            .filter(|replica| !replica.is_adding)
    }

    /// Returns whether a reassignment or a move between log directories is running.
    pub fn is_moving(&self) -> bool {
        self.current
            .replicas
            .iter()
            .any(|replica| replica.is_adding || replica.is_removing || replica.future_log.is_some())
    }

    pub fn isr_size(&self) -> usize {
        self.current
            .replicas
            .iter()
            .filter(|replica| replica.is_in_sync)
            .count()
    }

    /// Returns whether a change may leave the partition with an ISR of this size. The ISR must keep
    /// `min.insync.replicas` members. If it has fewer already, it must not shrink. It must never be
    /// empty.
    pub fn tolerates_isr(&self, size: usize) -> bool {
        let required = self.isr_size().min(self.topic.min_isr).max(1);
        size >= required
    }
}
