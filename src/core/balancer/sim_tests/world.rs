//! A model of a Kafka cluster: its controller, replication and disks. It knows what an operator has
//! set, and what the balancer has.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::TopicPartition;
use ottla_config::balancer::{BalancerSettings, Directive};

use crate::test_clusters::MIB;
use crate::{
    Action, Cluster, ConfigChange, ConfigOperation, DirChange, Log, Partition, Reassignment,
    Replica, Topic,
};

pub const CORDONED: &str = "cordoned.log.dirs";
pub const LEADER_RATE: &str = "leader.replication.throttled.rate";
pub const FOLLOWER_RATE: &str = "follower.replication.throttled.rate";
/// `file.delete.delay.ms`
const DELETE_DELAY_MS: u64 = 60_000;
const UNTHROTTLED_BYTES_PER_S: u64 = 1000 * MIB;
/// The durations in the scenarios assume 200 MiB/s.
const RATE: (&str, &str) = ("ottla.balancer.rate", "209715200");

pub struct World {
    /// The true state, including what fenced brokers would report.
    pub cluster: Cluster,
    pub now_ms: u64,
    /// Partitions whose running reassignment the balancer has requested.
    pub own: BTreeSet<TopicPartition>,
    pub copied_bytes: u64,
    /// An unfenced broker that answers no request.
    pub unresponsive: Option<i32>,
    /// Whether the logs grow. Otherwise retention deletes as much as is written.
    pub grows: bool,
    /// Directories that AlterReplicaLogDirs has named for replicas that do not exist yet.
    preferred_dirs: BTreeMap<(TopicPartition, i32), usize>,
    /// Removed logs with their brokers, and when their space returns.
    deleted: Vec<(i32, Log, u64)>,
}

impl World {
    pub fn new(mut cluster: Cluster) -> Self {
        cluster.settings.set(RATE.0, RATE.1).unwrap();
        Self {
            cluster,
            now_ms: 0,
            own: BTreeSet::new(),
            copied_bytes: 0,
            unresponsive: None,
            grows: false,
            preferred_dirs: BTreeMap::new(),
            deleted: Vec::new(),
        }
    }

    /// Returns the cluster as the Admin API shows it.
    pub fn observe(&self) -> Cluster {
        let mut cluster = self.cluster.clone();

        for (&id, broker) in &mut cluster.brokers {
            if broker.is_fenced || Some(id) == self.unresponsive {
                broker.dirs = Vec::new();
                broker.configs = None;
            }
        }

        for partition in cluster.partitions_mut() {
            for replica in &mut partition.replicas {
                if replica.is_offline || Some(replica.broker) == self.unresponsive {
                    replica.log = None;
                    replica.future_log = None;
                }
            }
        }

        cluster
    }

    pub fn topic(&self, name: &str) -> Option<&Topic> {
        self.cluster.topics.iter().find(|topic| topic.name == name)
    }

    pub fn partition(&self, name: &TopicPartition) -> Option<&Partition> {
        self.topic(&name.topic)?
            .partitions
            .get(name.partition as usize)
    }

    fn partition_mut(&mut self, name: &TopicPartition) -> Option<&mut Partition> {
        let topic = self
            .cluster
            .topics
            .iter_mut()
            .find(|topic| *topic.name == *name.topic)?;
        topic.partitions.get_mut(name.partition as usize)
    }

    pub fn set_default(&mut self, name: impl ToString, value: impl ToString) {
        self.execute(&Action::AlterDefaults(vec![ConfigChange::set(name, value)]));
    }

    pub fn request(&mut self, directive: &Directive) {
        self.set_default(directive, Directive::VALUE);
    }

    pub fn withdraw(&mut self, directive: &Directive) {
        self.execute(&Action::AlterDefaults(vec![ConfigChange::delete(
            directive,
        )]));
    }

    pub fn set_fenced(&mut self, broker: i32, is_fenced: bool) {
        self.cluster
            .brokers
            .entry(broker)
            .and_modify(|broker| broker.is_fenced = is_fenced);
        self.settle();
    }

    pub fn execute(&mut self, action: &Action) {
        match action {
            Action::AlterDefaults(changes) => {
                let cluster = &mut self.cluster;
                alter(&mut cluster.defaults, changes);
                cluster.directives = cluster
                    .defaults
                    .keys()
                    .filter_map(|name| Directive::parse(name))
                    .collect();

                let defaults = cluster
                    .defaults
                    .iter()
                    .map(|(name, value)| (name.as_str(), value.as_str()));
                cluster.settings =
                    BalancerSettings::from_configs([RATE].into_iter().chain(defaults));
            }
            Action::AlterBroker(id, changes) => {
                let broker = self.cluster.brokers.get_mut(id).unwrap();
                alter(broker.configs.as_mut().unwrap(), changes);
            }
            Action::AlterTopics(topics) => topics
                .iter()
                .for_each(|(name, changes)| self.alter_topic(name, changes)),
            Action::MoveToDirs(changes) => {
                changes.iter().for_each(|change| self.move_to_dir(change))
            }
            Action::Reassign(changes) => {
                for change in changes {
                    if self.reassign(change) {
                        self.own.insert(change.partition.clone());
                    }
                }
            }
            Action::Elect(partitions) => {
                for name in partitions {
                    if let Some(partition) = self.partition_mut(name)
                        && partition.replicas[0].is_in_sync
                    {
                        partition.leader = Some(partition.replicas[0].broker);
                    }
                }
            }
            Action::Unregister(id) => {
                self.cluster.brokers.remove(id);
                self.preferred_dirs.retain(|(_, broker), _| broker != id);
                self.deleted.retain(|(broker, ..)| broker != id);
            }
        }

        self.settle();
    }

    fn alter_topic(&mut self, name: &str, changes: &[ConfigChange]) {
        for topic in self
            .cluster
            .topics
            .iter_mut()
            .filter(|topic| topic.name == name)
        {
            for change in changes {
                let is_leaders = change.name.starts_with("leader");
                let list = if is_leaders {
                    &mut topic.throttled_leaders
                } else {
                    &mut topic.throttled_followers
                };
                let mut configs = BTreeMap::from([(change.name.clone(), list.clone())]);
                alter(&mut configs, std::slice::from_ref(change));
                *list = configs.remove(&change.name).unwrap_or_default();
                assert!(
                    list == "*" || !list.contains('*'),
                    "Kafka rejects the list {list}"
                );
            }
        }
    }

    fn move_to_dir(&mut self, change: &DirChange) {
        let dirs = &self.cluster.brokers[&change.broker].dirs;
        let dir = dirs.iter().position(|dir| dir.path == change.path).unwrap();
        if dirs[dir].is_cordoned {
            return;
        }

        let replica = self
            .partition_mut(&change.partition)
            .into_iter()
            .flat_map(|partition| &mut partition.replicas)
            .find(|replica| replica.broker == change.broker);
        match replica {
            Some(replica) => {
                let is_elsewhere = replica.log.is_some_and(|log| log.dir != dir);
                replica.future_log = is_elsewhere.then_some(Log { dir, size_bytes: 0 });
            }
            None => {
                let key = (change.partition.clone(), change.broker);
                self.preferred_dirs.insert(key, dir);
            }
        }
    }

    /// Returns whether the controller accepts the change.
    pub fn reassign(&mut self, change: &Reassignment) -> bool {
        let Some(partition) = self
            .partition(&change.partition)
            .filter(|found| found.brokers() == change.expected)
        else {
            return false;
        };

        let old = partition.replicas.clone();
        let replicas = match &change.target {
            Some(target)
                if partition.is_reassigning()
                    || !target.iter().all(|id| self.takes_replicas(*id)) =>
            {
                return false;
            }
            Some(target) => {
                let kept = |id: &i32| old.iter().find(|replica| replica.broker == *id).cloned();
                let listed = target
                    .iter()
                    .map(|id| kept(id).unwrap_or_else(|| self.new_replica(&change.partition, *id)));
                let removed = old
                    .iter()
                    .filter(|replica| !target.contains(&replica.broker));
                let removed = removed.map(|replica| Replica {
                    is_removing: true,
                    ..replica.clone()
                });
                listed.chain(removed).collect()
            }
            // A cancellation restores the original replicas.
            None => {
                self.delete(old.iter().filter(|replica| replica.is_adding));
                let original = old.into_iter().filter(|replica| !replica.is_adding);
                original
                    .map(|replica| Replica {
                        is_removing: false,
                        ..replica
                    })
                    .collect()
            }
        };

        self.partition_mut(&change.partition).unwrap().replicas = replicas;
        true
    }

    /// Returns whether the broker is registered and has a directory that is not cordoned.
    pub fn takes_replicas(&self, broker: i32) -> bool {
        let broker = self.cluster.brokers.get(&broker);
        broker.is_some_and(|broker| broker.dirs.iter().any(|dir| !dir.is_cordoned))
    }

    fn new_replica(&self, partition: &TopicPartition, broker: i32) -> Replica {
        let mut dirs = self.cluster.brokers[&broker].dirs.iter();
        let any = dirs
            .position(|dir| !dir.is_cordoned && !dir.is_offline)
            .unwrap_or(0);
        let dir = self
            .preferred_dirs
            .get(&(partition.clone(), broker))
            .copied()
            .unwrap_or(any);
        Replica {
            broker,
            is_adding: true,
            log: Some(Log { dir, size_bytes: 0 }),
            ..Replica::default()
        }
    }

    /// Removes the logs of these replicas. Their space returns after [`DELETE_DELAY_MS`].
    fn delete<'a>(&mut self, replicas: impl Iterator<Item = &'a Replica>) {
        let until_ms = self.now_ms + DELETE_DELAY_MS;
        self.deleted
            .extend(replicas.filter_map(|replica| Some((replica.broker, replica.log?, until_ms))));
    }

    /// Lets time pass: the leaders append, and the other replicas copy.
    pub fn advance(&mut self, seconds: u64) {
        self.now_ms += seconds * 1000;

        let Cluster {
            brokers,
            topics,
            defaults,
            ..
        } = &mut self.cluster;
        let rate = |broker: i32, key: &str| {
            let own = brokers
                .get(&broker)
                .and_then(|broker| broker.configs.as_ref()?.get(key));
            own.or(defaults.get(key))
                .map_or(UNTHROTTLED_BYTES_PER_S, |rate| rate.parse().unwrap())
        };

        for partition in topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
            let Some(leader) = partition.leader else {
                continue;
            };

            let written = partition
                .traffic
                .map_or(0, |traffic| traffic.produced_bytes_per_s);
            let growth = if self.grows { written } else { 0 };
            let end = partition.size_bytes() + growth * seconds;

            for replica in partition
                .replicas
                .iter_mut()
                .filter(|replica| !replica.is_offline)
            {
                let throttled = rate(leader, LEADER_RATE).min(rate(replica.broker, FOLLOWER_RATE));
                let rate = if replica.is_adding {
                    throttled.saturating_sub(written) / 4
                } else {
                    UNTHROTTLED_BYTES_PER_S
                };

                // Returns whether the log has caught up.
                let copy = |log: &mut Log| {
                    log.size_bytes = end.min(log.size_bytes + (rate + growth) * seconds);
                    log.size_bytes == end
                };
                replica.is_in_sync |= replica.log.as_mut().is_some_and(copy);
                if replica.future_log.as_mut().is_some_and(copy) {
                    self.deleted.push((
                        replica.broker,
                        replica.log.unwrap(),
                        self.now_ms + DELETE_DELAY_MS,
                    ));
                    replica.log = replica.future_log.take();
                }
            }
        }
        self.settle();
    }

    /// Derives the state that follows from configs, failures and sizes.
    pub fn settle(&mut self) {
        self.update_cordons();

        let mut topics = std::mem::take(&mut self.cluster.topics);
        for topic in &mut topics {
            for partition in &mut topic.partitions {
                self.update_isr(partition);
                self.complete(partition, &topic.name, topic.min_isr);
                elect_leader(partition);
            }
        }
        self.cluster.topics = topics;

        let own = std::mem::take(&mut self.own).into_iter();
        self.own = own
            .filter(|name| self.partition(name).is_some_and(Partition::is_reassigning))
            .collect();

        self.cluster.update_space();
        // Removed logs occupy space until their delay has passed.
        self.deleted
            .retain(|(.., until_ms)| *until_ms > self.now_ms);
        for (broker, log, _) in &self.deleted {
            if let Some(broker) = self.cluster.brokers.get_mut(broker) {
                let dir = &mut broker.dirs[log.dir];
                dir.usable_bytes = dir.usable_bytes.saturating_sub(log.size_bytes);
            }
        }
    }

    fn update_cordons(&mut self) {
        let brokers = self.cluster.brokers.values_mut();
        for broker in brokers.filter(|broker| !broker.is_fenced) {
            let configs = broker.configs.as_ref().unwrap();
            let list = configs.get(CORDONED).map_or("", String::as_str);
            for dir in &mut broker.dirs {
                dir.is_cordoned = list.split(',').any(|path| path == "*" || path == dir.path);
            }
        }
    }

    /// Removes offline replicas from the ISR, except the last one.
    fn update_isr(&self, partition: &mut Partition) {
        for position in 0..partition.replicas.len() {
            let is_last = in_sync(partition.replicas.iter()) <= 1;
            let replica = &mut partition.replicas[position];
            let broker = self.cluster.brokers.get(&replica.broker);
            replica.is_offline = broker.is_none_or(|broker| {
                broker.is_fenced || broker.dirs[replica.log.unwrap().dir].is_offline
            });
            if replica.is_offline && !is_last {
                replica.is_in_sync = false;
            }
        }
    }

    /// Completes a reassignment when its new replicas are in sync, without regard to
    /// `min.insync.replicas`.
    fn complete(&mut self, partition: &mut Partition, topic: &str, min_isr: usize) {
        let replicas = &partition.replicas;
        let remaining = in_sync(replicas.iter().filter(|replica| !replica.is_removing));
        let is_copying = replicas
            .iter()
            .any(|replica| replica.is_adding && !replica.is_in_sync);
        if !partition.is_reassigning() || remaining == 0 || is_copying {
            return;
        }

        // A lower replication factor also waits for all remaining replicas.
        let adding = replicas.iter().filter(|replica| replica.is_adding).count();
        let removing = replicas
            .iter()
            .filter(|replica| replica.is_removing)
            .count();
        let is_lagging = replicas
            .iter()
            .any(|replica| !replica.is_removing && !replica.is_in_sync);
        if adding < removing && is_lagging {
            return;
        }

        if self
            .own
            .contains(&TopicPartition::new(topic, partition.index))
        {
            let original = in_sync(replicas.iter().filter(|replica| !replica.is_adding));
            assert!(
                remaining >= original.min(min_isr),
                "invariant 2: {topic} {partition:?}"
            );
        }

        self.copied_bytes += partition.size_bytes() * adding as u64;
        self.delete(replicas.iter().filter(|replica| replica.is_removing));
        partition.replicas.retain(|replica| !replica.is_removing);
        for replica in &mut partition.replicas {
            replica.is_adding = false;
        }
    }
}

/// Keeps the leader if it is online and in sync, and otherwise elects the first such replica.
fn elect_leader(partition: &mut Partition) {
    let mut eligible = partition
        .replicas
        .iter()
        .filter(|replica| replica.is_in_sync && !replica.is_offline)
        .map(|replica| replica.broker);

    let is_leader_eligible = eligible.clone().any(|id| Some(id) == partition.leader);
    if !is_leader_eligible {
        partition.leader = eligible.next();
    }
}

pub fn in_sync<'a>(replicas: impl Iterator<Item = &'a Replica>) -> usize {
    replicas.filter(|replica| replica.is_in_sync).count()
}

/// Applies the changes like IncrementalAlterConfigs.
fn alter(configs: &mut BTreeMap<String, String>, changes: &[ConfigChange]) {
    let names: BTreeSet<&str> = changes.iter().map(|change| change.name.as_str()).collect();
    assert_eq!(
        names.len(),
        changes.len(),
        "Kafka rejects duplicate keys: {changes:?}"
    );

    for change in changes {
        let old = configs.remove(&change.name).unwrap_or_default();
        let mut list: Vec<&str> = old.split(',').filter(|entry| !entry.is_empty()).collect();
        match &change.operation {
            ConfigOperation::Set(value) => list = vec![value],
            ConfigOperation::Delete => continue,
            ConfigOperation::Append(value) => list.extend(
                value
                    .split(',')
                    .filter(|new| !old.split(',').any(|it| it == *new)),
            ),
            ConfigOperation::Subtract(value) => {
                list.retain(|entry| !value.split(',').any(|removed| removed == *entry))
            }
        }
        configs.insert(change.name.clone(), list.join(","));
    }
}
