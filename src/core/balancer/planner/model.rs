//! The cluster as it will be after the running and the planned moves, with the load of each broker
//! and log directory.

use std::collections::BTreeSet;
use std::ops::Range;

use ottla_base::{TopicIdPartition, TopicPartition};
use ottla_config::balancer::Directive;
use smallvec::SmallVec;

use crate::{Broker, BrokerState, Cluster, Partition, Replica, Topic, Traffic};

/// One figure for each goal.
pub(crate) type Vector = [f64; 5];

pub(crate) const SIZE: usize = 0;
pub(crate) const WRITTEN: usize = 1;
pub(crate) const REPLICAS: usize = 2;
pub(crate) const CLIENT: usize = 3;
pub(crate) const LEADERS: usize = 4;
pub(crate) const GOAL_NAMES: [&str; LEADERS + 1] =
    ["size", "writes", "replicas", "clients", "leaders"];
/// The goals to which each replica of a partition contributes.
pub(crate) const REPLICA_GOALS: Range<usize> = SIZE..CLIENT;
/// The goals to which only the leader contributes.
pub(crate) const LEADER_GOALS: Range<usize> = CLIENT..LEADERS + 1;

/// Time for which a log directory must be able to take the writes of its partitions.
const GROWTH_HORIZON_S: u64 = 3600;

/// Indexes in [`Model::nodes`].
pub(crate) type Nodes = SmallVec<[usize; 3]>;

pub(crate) struct Model<'a> {
    pub cluster: &'a Cluster,
    /// The registered brokers and those that partitions list, in the order of their ids.
    pub nodes: Vec<Node<'a>>,
    pub parts: Vec<Part<'a>>,
    pub rack_count: usize,
}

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
    /// Without the running moves, and with the current leaders.
    pub before: Vector,
    pub load: Vector,
}

#[derive(Clone, Default)]
pub(crate) struct Dir {
    pub total_bytes: u64,
    /// Of the whole file system.
    pub used_bytes: u64,
    pub log_bytes: u64,
    /// Expected growth of its logs.
    pub growth_bytes: u64,
    /// Bytes that running and planned moves will add, including their expected growth.
    pub incoming_bytes: u64,
    pub outgoing_bytes: u64,
    pub takes_replicas: bool,
    pub is_full: bool,
    pub is_draining: bool,
    pub is_shedding: bool,
}

pub(crate) struct Part<'a> {
    pub topic: &'a Topic,
    /// Index in [`Cluster::topics`].
    pub topic_index: usize,
    pub current: &'a Partition,
    pub replicas: Nodes,
    pub size_bytes: u64,
    pub traffic: Traffic,
}

impl<'a> Model<'a> {
    /// `estimate` returns the traffic of partitions for which the leader reports none.
    pub fn new(cluster: &'a Cluster, estimate: impl Fn(TopicIdPartition) -> Traffic) -> Self {
        let (nodes, rack_count) = nodes(cluster);
        let count = cluster
            .topics
            .iter()
            .map(|topic| topic.partitions.len())
            .sum();
        let mut model = Self {
            cluster,
            nodes,
            parts: Vec::with_capacity(count),
            rack_count,
        };
        let ids: Vec<i32> = model.nodes.iter().map(|node| node.id).collect();
        for (topic_index, topic) in cluster.topics.iter().enumerate() {
            for current in &topic.partitions {
                let mut part = Part {
                    topic,
                    topic_index,
                    current,
                    replicas: Nodes::new(),
                    size_bytes: current.size_bytes(),
                    traffic: Traffic::default(),
                };
                part.traffic = current.traffic.unwrap_or_else(|| estimate(part.id()));
                for replica in &current.replicas {
                    let node = ids.partition_point(|id| *id < replica.broker);
                    model.nodes[node].add_current(&part, replica);
                    part.replicas.extend((!replica.is_removing).then_some(node));
                }
                model.parts.push(part);
                model.account(model.parts.len() - 1, 1.0);
            }
        }
        model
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
        let mut brokers = self.cluster.brokers.values();
        brokers.clone().any(|broker| broker.rack.is_some())
            && brokers.any(|broker| broker.rack.is_none())
    }

    /// Returns how many of `nodes` are in the rack of `node`.
    pub fn in_rack_of(&self, node: usize, nodes: &[usize]) -> usize {
        let rack = self.nodes[node].rack;
        nodes
            .iter()
            .filter(|node| self.nodes[**node].rack == rack)
            .count()
    }

    pub fn set_replicas(&mut self, part: usize, replicas: Nodes) {
        self.account(part, -1.0);
        self.parts[part].replicas = replicas;
        self.account(part, 1.0);
    }

    /// Adds a partition to the load of its brokers, or subtracts it. The first running replica
    /// counts as the leader.
    fn account(&mut self, part: usize, sign: f64) {
        let part = &self.parts[part];
        let vector = part.vector();
        let mut goals = SIZE..LEADER_GOALS.end;
        for node in &part.replicas {
            let node = &mut self.nodes[*node];
            let leads = !node.is_fenced();
            for goal in if leads { goals.clone() } else { REPLICA_GOALS } {
                node.load[goal] += sign * vector[goal];
            }
            if leads {
                goals = REPLICA_GOALS;
            }
        }
    }
}

fn nodes(cluster: &Cluster) -> (Vec<Node<'_>>, usize) {
    let mut ids: Vec<i32> = cluster.brokers.keys().copied().collect();
    let partitions = cluster.topics.iter().flat_map(|topic| &topic.partitions);
    for replica in partitions.flat_map(|partition| &partition.replicas) {
        if let Err(position) = ids.binary_search(&replica.broker) {
            ids.insert(position, replica.broker);
        }
    }
    let racks: BTreeSet<_> = cluster
        .brokers
        .values()
        .map(|broker| &broker.rack)
        .collect();
    // The rack of a broker that is not registered is unknown, so it gets one of its own.
    let mut rack_count = racks.len();
    let nodes = ids.into_iter().map(|id| {
        let broker = cluster.brokers.get(&id);
        let known = broker.and_then(|broker| racks.iter().position(|rack| **rack == broker.rack));
        rack_count += usize::from(known.is_none());
        Node::new(cluster, id, broker, known.unwrap_or(rack_count - 1))
    });
    (nodes.collect(), rack_count)
}

impl<'a> Node<'a> {
    fn new(cluster: &Cluster, id: i32, broker: Option<&'a Broker>, rack: usize) -> Self {
        let has = |directive| cluster.directives.contains(&directive);
        let dirs = broker.iter().flat_map(|broker| &broker.dirs).map(|dir| {
            let is_draining = has(Directive::DrainDir(id, dir.path.clone()));
            Dir {
                total_bytes: dir.total_bytes,
                used_bytes: dir.total_bytes.saturating_sub(dir.usable_bytes),
                takes_replicas: !dir.is_cordoned && !dir.is_offline && !is_draining,
                is_full: dir.is_full,
                is_draining,
                ..Dir::default()
            }
        });
        let dirs: Vec<Dir> = dirs.collect();
        let state = if has(Directive::Drain(id)) {
            BrokerState::Draining
        } else if has(Directive::Maintenance(id)) {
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
        Self {
            id,
            broker,
            rack,
            state,
            dirs,
            has_replicas: false,
            has_offline_replicas: false,
            spare_replicas: broker
                .and_then(|broker| broker.replicas_max)
                .unwrap_or(usize::MAX),
            before: Vector::default(),
            load: Vector::default(),
        }
    }

    fn add_current(&mut self, part: &Part<'_>, replica: &Replica) {
        self.has_replicas = true;
        self.spare_replicas = self.spare_replicas.saturating_sub(1);
        self.has_offline_replicas |= replica.is_offline;
        let vector = part.vector();
        let leads = part.current.leader == Some(self.id);
        for goal in REPLICA_GOALS.filter(|_| !replica.is_adding) {
            self.before[goal] += vector[goal];
        }
        for goal in LEADER_GOALS.filter(|_| leads) {
            self.before[goal] += vector[goal];
        }
        let is_leaving = replica.is_removing || replica.future_log.is_some();
        for (log, is_copy) in [(replica.log, replica.is_adding), (replica.future_log, true)] {
            let Some((dir, log)) = log.and_then(|log| Some((self.dirs.get_mut(log.dir)?, log)))
            else {
                continue;
            };
            dir.log_bytes += log.size_bytes;
            if is_copy {
                dir.incoming_bytes += part.space_bytes().saturating_sub(log.size_bytes);
            } else if is_leaving {
                dir.outgoing_bytes += log.size_bytes;
            } else {
                dir.growth_bytes += part.space_bytes() - part.size_bytes;
            }
        }
        // The broker has not created the log yet, so it may be in any directory.
        if replica.is_adding && replica.log.is_none() {
            for dir in &mut self.dirs {
                dir.incoming_bytes += part.space_bytes();
            }
        }
    }

    pub fn is_active(&self) -> bool {
        self.state == BrokerState::Active
    }

    /// Returns whether it is expected to take replicas again soon.
    pub fn is_absent(&self) -> bool {
        matches!(self.state, BrokerState::Maintenance | BrokerState::Hanging)
            || (self.state == BrokerState::Fenced && self.has_replicas)
    }

    /// Returns whether it should get more leaders. The controller refuses a preferred election on a
    /// full disk.
    pub fn takes_leaders(&self) -> bool {
        self.is_active() && !self.has_disk_fault()
    }

    pub fn has_disk_fault(&self) -> bool {
        self.broker.is_some_and(|broker| {
            broker.has_hanging_disk || broker.dirs.iter().any(|dir| dir.is_full)
        })
    }

    pub fn is_hanging(&self) -> bool {
        self.broker.is_some_and(|broker| broker.has_hanging_disk)
    }

    pub fn is_draining(&self) -> bool {
        self.state == BrokerState::Draining || self.dirs.iter().any(|dir| dir.is_draining)
    }

    pub fn is_fenced(&self) -> bool {
        self.broker.is_none_or(|broker| broker.is_fenced)
    }

    /// Returns whether the controller rejects every reassignment whose target lists this broker.
    pub fn is_rejected(&self) -> bool {
        self.broker.is_none_or(|broker| {
            let mut online = broker.dirs.iter().filter(|dir| !dir.is_offline);
            !broker.dirs.is_empty() && online.all(|dir| dir.is_cordoned)
        })
    }

    pub fn path(&self, dir: usize) -> &'a str {
        let dir = self.broker.and_then(|broker| broker.dirs.get(dir));
        dir.map_or("", |dir| &dir.path)
    }

    /// Returns the total size of the directories that take replicas, or `None` if it is unknown.
    pub fn capacity_bytes(&self) -> Option<u64> {
        let dirs = self.dirs.iter().filter(|dir| dir.takes_replicas);
        Some(dirs.map(|dir| dir.total_bytes).sum()).filter(|bytes| *bytes > 0)
    }

    /// Returns the emptiest directory that stays below `percent` with `bytes` more, other than
    /// `except`.
    pub fn dir_with_room(&self, bytes: u64, percent: u64, except: Option<usize>) -> Option<usize> {
        let fits =
            |(index, dir): &(usize, &Dir)| Some(*index) != except && dir.has_room(bytes, percent);
        let usage = |dir: &Dir| {
            (dir.log_bytes + dir.incoming_bytes + bytes) as f64 / dir.total_bytes.max(1) as f64
        };
        let dirs = self.dirs.iter().enumerate().filter(fits);
        dirs.min_by(|a, b| usage(a.1).total_cmp(&usage(b.1)))
            .map(|(index, _)| index)
    }
}

impl Dir {
    /// Returns whether it stays below `percent` with `bytes` more, and would not have to shed
    /// replicas afterwards.
    pub fn has_room(&self, bytes: u64, percent: u64) -> bool {
        let added_bytes = self.incoming_bytes + bytes;
        self.takes_replicas
            && !self.is_full
            && !self.is_shedding
            && self.is_below(percent, added_bytes)
            && self.is_below(100, added_bytes + self.growth_bytes)
    }

    /// Returns whether the file system is less than `percent` full after `added_bytes` more.
    ///
    /// A file system that other files have filled, as on a developer's machine, is not full while
    /// the free space is ten times the size of the logs.
    pub fn is_below(&self, percent: u64, added_bytes: u64) -> bool {
        let used_bytes = self.used_bytes.saturating_add(added_bytes);
        self.bytes_above(
            percent,
            used_bytes,
            self.log_bytes.saturating_add(added_bytes),
        ) == 0
    }

    /// Returns how many bytes would have to leave for [`Self::is_below`].
    pub fn bytes_above(&self, percent: u64, used_bytes: u64, log_bytes: u64) -> u64 {
        let above_limit = used_bytes
            .saturating_add(1)
            .saturating_sub(self.total_bytes / 100 * percent);
        let above_tenth = log_bytes
            .saturating_add(1)
            .saturating_sub(self.total_bytes.saturating_sub(used_bytes) / 10);
        if self.total_bytes == 0 {
            0
        } else {
            above_limit.min(above_tenth)
        }
    }

    /// Returns whether it should start to shed replicas. Tiny logs get a margin, so that filling
    /// and shedding do not alternate.
    pub fn is_filling_up(&self, percent: u64) -> bool {
        let is_tiny = self.log_bytes < self.total_bytes.saturating_sub(self.used_bytes) / 5;
        !is_tiny && (!self.is_below(percent, 0) || !self.is_below(100, self.growth_bytes))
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
        let mut replicas = self.current.replicas.iter();
        replicas.find(|replica| replica.broker == broker)
    }

    /// Returns whether a reassignment or a move between log directories is running.
    pub fn is_moving(&self) -> bool {
        let mut replicas = self.current.replicas.iter();
        replicas
            .any(|replica| replica.is_adding || replica.is_removing || replica.future_log.is_some())
    }

    /// Returns whether an ISR of this size is as safe as the current one.
    pub fn tolerates_isr(&self, size: usize) -> bool {
        let in_sync = self
            .current
            .replicas
            .iter()
            .filter(|replica| replica.is_in_sync);
        size >= in_sync.count().min(self.topic.min_isr).max(1)
    }
}
