//! A model of a Kafka cluster: its controller, replication and disks.
//!
//! The [`World`] holds the true state, of which [`World::observe`] returns the part that the Admin
//! API shows. [`World::execute`] applies an Admin request, and [`World::advance`] lets time pass so
//! that replicas copy data. After each change, [`World::settle`] does the work of the controller:
//! it updates the ISRs, completes reassignments and elects leaders.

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
/// The model assumes that this many copies share a throttle rate, however many are running.
const COPIES_PER_THROTTLE: u64 = 4;
const BALANCER_RATE_KEY: &str = "ottla.balancer.rate";
/// The durations in the scenarios assume this rate of 200 MiB/s.
const BALANCER_RATE_VALUE: &str = "209715200";

pub struct World {
    /// The true state, including what fenced brokers would report.
    pub cluster: Cluster,
    pub now_ms: u64,
    /// Partitions whose running reassignment the balancer has requested.
    pub own_reassignments: BTreeSet<TopicPartition>,
    /// Total size of the replicas that completed reassignments have added.
    pub copied_bytes: u64,
    /// An unfenced broker that answers no request.
    pub unresponsive: Option<i32>,
    /// Whether the logs grow. Otherwise retention deletes as much as is written.
    pub grows: bool,
    /// Directories that AlterReplicaLogDirs has named for replicas that do not exist yet.
    preferred_dirs: BTreeMap<(TopicPartition, i32), usize>,
    removed_logs: Vec<RemovedLog>,
}

/// A log that no replica uses any more, but whose files still occupy space.
struct RemovedLog {
    broker: i32,
    log: Log,
    delete_at_ms: u64,
}

impl World {
    pub fn new(mut cluster: Cluster) -> Self {
        cluster
            .settings
            .set(BALANCER_RATE_KEY, BALANCER_RATE_VALUE)
            .unwrap();
        Self {
            cluster,
            now_ms: 0,
            own_reassignments: BTreeSet::new(),
            copied_bytes: 0,
            unresponsive: None,
            grows: false,
            preferred_dirs: BTreeMap::new(),
            removed_logs: Vec::new(),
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

    /// Returns a dynamic config of a broker, without regard to the cluster-wide default.
    pub fn broker_config(&self, broker: i32, key: &str) -> Option<&String> {
        self.cluster
            .brokers
            .get(&broker)?
            .configs
            .as_ref()?
            .get(key)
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
        if let Some(broker) = self.cluster.brokers.get_mut(&broker) {
            broker.is_fenced = is_fenced;
        }
        self.settle();
    }

    /// Applies an Admin request. The reassignments among these count as the balancer's.
    pub fn execute(&mut self, action: &Action) {
        match action {
            Action::AlterDefaults(changes) => self.alter_defaults(changes),
            Action::AlterBroker(id, changes) => {
                let broker = self.cluster.brokers.get_mut(id).unwrap();
                alter_configs(broker.configs.as_mut().unwrap(), changes);
            }
            Action::AlterTopics(topics) => {
                for (name, changes) in topics {
                    self.alter_topic(name, changes);
                }
            }
            Action::MoveToDirs(changes) => {
                for change in changes {
                    self.move_to_dir(change);
                }
            }
            Action::Reassign(changes) => {
                for change in changes {
                    let is_accepted = self.reassign(change);
                    if is_accepted {
                        self.own_reassignments.insert(change.partition.clone());
                    }
                }
            }
            Action::Elect(partitions) => {
                for name in partitions {
                    self.elect_preferred_leader(name);
                }
            }
            Action::Unregister(id) => {
                self.cluster.brokers.remove(id);
                self.preferred_dirs.retain(|(_, broker), _| broker != id);
                self.removed_logs.retain(|removed| removed.broker != *id);
            }
        }

        self.settle();
    }

    /// Changes the cluster-wide defaults, and parses the directives and the settings from them.
    fn alter_defaults(&mut self, changes: &[ConfigChange]) {
        let cluster = &mut self.cluster;
        alter_configs(&mut cluster.defaults, changes);

        cluster.directives = cluster
            .defaults
            .keys()
            .filter_map(|name| Directive::parse(name))
            .collect();

        let initial = [(BALANCER_RATE_KEY, BALANCER_RATE_VALUE)];
        let defaults = cluster
            .defaults
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_str()));
        cluster.settings = BalancerSettings::from_configs(initial.into_iter().chain(defaults));
    }

    /// Changes the lists of throttled replicas, which are the only topic configs of the model.
    fn alter_topic(&mut self, name: &str, changes: &[ConfigChange]) {
        let Some(topic) = self
            .cluster
            .topics
            .iter_mut()
            .find(|topic| topic.name == name)
        else {
            return;
        };

        for change in changes {
            let list = if change.name.starts_with("leader") {
                &mut topic.throttled_leaders
            } else {
                &mut topic.throttled_followers
            };
            *list = altered_value(list, &change.operation).unwrap_or_default();
            assert!(
                list == "*" || !list.contains('*'),
                "Kafka rejects the list {list}"
            );
        }
    }

    fn elect_preferred_leader(&mut self, name: &TopicPartition) {
        if let Some(partition) = self.partition_mut(name)
            && partition.replicas[0].is_in_sync
        {
            partition.leader = Some(partition.replicas[0].broker);
        }
    }

    /// Applies AlterReplicaLogDirs. Naming the current directory of a replica cancels its move.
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

    /// Starts or cancels a reassignment. Returns whether the controller accepts the change.
    pub fn reassign(&mut self, change: &Reassignment) -> bool {
        let Some(partition) = self.partition(&change.partition) else {
            return false;
        };
        if partition.brokers() != change.expected {
            return false;
        }

        let Some(target) = &change.target else {
            self.cancel_reassignment(&change.partition);
            return true;
        };

        let is_target_usable = target.iter().all(|id| self.takes_replicas(*id));
        if partition.is_reassigning() || !is_target_usable {
            return false;
        }
        self.start_reassignment(&change.partition, target);
        true
    }

    /// Lists the replicas of `target` first, and then those that the reassignment removes.
    fn start_reassignment(&mut self, name: &TopicPartition, target: &[i32]) {
        let current = &self.partition(name).unwrap().replicas;

        let mut replicas = Vec::new();
        for &broker in target {
            match current.iter().find(|replica| replica.broker == broker) {
                Some(existing) => replicas.push(existing.clone()),
                None => replicas.push(self.new_replica(name, broker)),
            }
        }
        for replica in current {
            if !target.contains(&replica.broker) {
                replicas.push(Replica {
                    is_removing: true,
                    ..replica.clone()
                });
            }
        }

        self.partition_mut(name).unwrap().replicas = replicas;
    }

    /// Removes the replicas that the reassignment has added, and keeps all others.
    fn cancel_reassignment(&mut self, name: &TopicPartition) {
        let current = self.partition(name).unwrap().replicas.clone();

        let mut originals = Vec::new();
        for replica in current {
            if replica.is_adding {
                self.remove_log(&replica);
            } else {
                originals.push(Replica {
                    is_removing: false,
                    ..replica
                });
            }
        }

        self.partition_mut(name).unwrap().replicas = originals;
    }

    /// Returns whether the broker is registered and has a directory that is not cordoned.
    pub fn takes_replicas(&self, broker: i32) -> bool {
        let broker = self.cluster.brokers.get(&broker);
        broker.is_some_and(|broker| broker.dirs.iter().any(|dir| !dir.is_cordoned))
    }

    /// Returns an empty replica in the directory that AlterReplicaLogDirs has named, or else in the
    /// first usable one.
    fn new_replica(&self, partition: &TopicPartition, broker: i32) -> Replica {
        let dirs = &self.cluster.brokers[&broker].dirs;
        let preferred = self.preferred_dirs.get(&(partition.clone(), broker));
        let first_usable = dirs
            .iter()
            .position(|dir| !dir.is_cordoned && !dir.is_offline);
        let dir = preferred.copied().or(first_usable).unwrap_or(0);

        Replica {
            broker,
            is_adding: true,
            log: Some(Log { dir, size_bytes: 0 }),
            ..Replica::default()
        }
    }

    /// Schedules the deletion of a replica's log. Its space returns after [`DELETE_DELAY_MS`].
    fn remove_log(&mut self, replica: &Replica) {
        if let Some(log) = replica.log {
            self.removed_logs.push(RemovedLog {
                broker: replica.broker,
                log,
                delete_at_ms: self.now_ms + DELETE_DELAY_MS,
            });
        }
    }

    /// Lets time pass: the leaders append, and the other replicas copy.
    pub fn advance(&mut self, seconds: u64) {
        self.now_ms += seconds * 1000;

        // The topics are taken out, so that `replicate` can borrow the rest of the world.
        let mut topics = std::mem::take(&mut self.cluster.topics);
        for topic in &mut topics {
            for partition in &mut topic.partitions {
                self.replicate(partition, seconds);
            }
        }
        self.cluster.topics = topics;

        self.settle();
    }

    /// Grows the logs of a partition's online replicas towards the end of the partition.
    fn replicate(&mut self, partition: &mut Partition, seconds: u64) {
        let Some(leader) = partition.leader else {
            return;
        };

        let written_bytes_per_s = partition
            .traffic
            .map_or(0, |traffic| traffic.produced_bytes_per_s);
        let grown_bytes = if self.grows {
            written_bytes_per_s * seconds
        } else {
            0
        };
        let end_bytes = partition.size_bytes() + grown_bytes;

        for replica in &mut partition.replicas {
            if replica.is_offline {
                continue;
            }

            let catch_up_bytes_per_s = if replica.is_adding {
                // The new writes count towards the throttle, so only the rest serves to catch up.
                let leader_rate = self.throttle_rate(leader, LEADER_RATE);
                let follower_rate = self.throttle_rate(replica.broker, FOLLOWER_RATE);
                let rate = leader_rate.min(follower_rate);
                rate.saturating_sub(written_bytes_per_s) / COPIES_PER_THROTTLE
            } else {
                UNTHROTTLED_BYTES_PER_S
            };
            let fetched_bytes = grown_bytes + catch_up_bytes_per_s * seconds;

            if let Some(log) = &mut replica.log {
                log.size_bytes = end_bytes.min(log.size_bytes + fetched_bytes);
                replica.is_in_sync |= log.size_bytes == end_bytes;
            }

            // A future log replaces the current log once it has caught up.
            if let Some(future_log) = &mut replica.future_log {
                future_log.size_bytes = end_bytes.min(future_log.size_bytes + fetched_bytes);
                if future_log.size_bytes == end_bytes {
                    self.remove_log(replica);
                    replica.log = replica.future_log.take();
                }
            }
        }
    }

    /// Returns the throttle rate `key` that applies to a broker, in bytes per second.
    fn throttle_rate(&self, broker: i32, key: &str) -> u64 {
        let default = self.cluster.defaults.get(key);
        match self.broker_config(broker, key).or(default) {
            Some(rate) => rate.parse().unwrap(),
            None => UNTHROTTLED_BYTES_PER_S,
        }
    }

    /// Derives the state that follows from configs, failures and sizes.
    pub fn settle(&mut self) {
        self.update_cordons();

        // The topics are taken out, so that the calls can borrow the rest of the world.
        let mut topics = std::mem::take(&mut self.cluster.topics);
        for topic in &mut topics {
            for partition in &mut topic.partitions {
                self.update_isr(partition);
                if can_complete_reassignment(partition) {
                    self.check_isr_at_completion(partition, &topic.name, topic.min_isr);
                    self.complete_reassignment(partition);
                }
                elect_leader(partition);
            }
        }
        self.cluster.topics = topics;

        self.forget_ended_reassignments();
        self.update_usable_space();
    }

    fn forget_ended_reassignments(&mut self) {
        let mut running = std::mem::take(&mut self.own_reassignments);
        running.retain(|name| self.partition(name).is_some_and(Partition::is_reassigning));
        self.own_reassignments = running;
    }

    /// Deletes the removed logs that are due, and subtracts all other logs from the free space.
    fn update_usable_space(&mut self) {
        self.removed_logs
            .retain(|removed| removed.delete_at_ms > self.now_ms);

        self.cluster.update_space();
        for removed in &self.removed_logs {
            if let Some(broker) = self.cluster.brokers.get_mut(&removed.broker) {
                let dir = &mut broker.dirs[removed.log.dir];
                dir.usable_bytes = dir.usable_bytes.saturating_sub(removed.log.size_bytes);
            }
        }
    }

    /// Applies `cordoned.log.dirs` to the directories of the running brokers.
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

    /// Determines which replicas are offline, and removes them from the ISR. The last member of the
    /// ISR stays in it.
    fn update_isr(&self, partition: &mut Partition) {
        for position in 0..partition.replicas.len() {
            let is_last = in_sync_count(partition.replicas.iter()) <= 1;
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

    /// Checks that a reassignment of the balancer leaves `min.insync.replicas` members in the ISR,
    /// or as many as the original replicas have. The controller of the model does not ensure that.
    fn check_isr_at_completion(&self, partition: &Partition, topic: &str, min_isr: usize) {
        let name = TopicPartition::new(topic, partition.index);
        if !self.own_reassignments.contains(&name) {
            return;
        }

        let replicas = &partition.replicas;
        let size_before = in_sync_count(replicas.iter().filter(|replica| !replica.is_adding));
        let size_after = in_sync_count(replicas.iter().filter(|replica| !replica.is_removing));
        assert!(
            size_after >= size_before.min(min_isr),
            "invariant 2: {topic} {partition:?}"
        );
    }

    fn complete_reassignment(&mut self, partition: &mut Partition) {
        let size_bytes = partition.size_bytes();

        for replica in &mut partition.replicas {
            if replica.is_adding {
                self.copied_bytes += size_bytes;
                replica.is_adding = false;
            }
            if replica.is_removing {
                self.remove_log(replica);
            }
        }
        partition.replicas.retain(|replica| !replica.is_removing);
    }
}

/// Returns whether a reassignment is running, and the replicas that it waits for are in sync.
fn can_complete_reassignment(partition: &Partition) -> bool {
    let replicas = &partition.replicas;
    let mut adding = replicas.iter().filter(|replica| replica.is_adding);
    let removing = replicas.iter().filter(|replica| replica.is_removing);
    let mut target = replicas.iter().filter(|replica| !replica.is_removing);

    if !partition.is_reassigning() || in_sync_count(target.clone()) == 0 {
        return false;
    }

    let lowers_factor = adding.clone().count() < removing.count();
    if lowers_factor {
        target.all(|replica| replica.is_in_sync)
    } else {
        adding.all(|replica| replica.is_in_sync)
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

pub fn in_sync_count<'a>(replicas: impl Iterator<Item = &'a Replica>) -> usize {
    replicas.filter(|replica| replica.is_in_sync).count()
}

/// Applies the changes like IncrementalAlterConfigs.
fn alter_configs(configs: &mut BTreeMap<String, String>, changes: &[ConfigChange]) {
    let names: BTreeSet<&str> = changes.iter().map(|change| change.name.as_str()).collect();
    assert_eq!(
        names.len(),
        changes.len(),
        "Kafka rejects duplicate keys: {changes:?}"
    );

    for change in changes {
        let old = configs.remove(&change.name).unwrap_or_default();
        if let Some(new) = altered_value(&old, &change.operation) {
            configs.insert(change.name.clone(), new);
        }
    }
}

/// Returns the value of a config after an operation, or `None` if the operation deletes it.
fn altered_value(old: &str, operation: &ConfigOperation) -> Option<String> {
    let contains = |list: &str, wanted: &str| list.split(',').any(|entry| entry == wanted);
    let mut entries: Vec<&str> = old.split(',').filter(|entry| !entry.is_empty()).collect();

    match operation {
        ConfigOperation::Set(value) => Some(value.clone()),
        ConfigOperation::Delete => None,
        ConfigOperation::Append(added) => {
            entries.extend(added.split(',').filter(|&entry| !contains(old, entry)));
            Some(entries.join(","))
        }
        ConfigOperation::Subtract(removed) => {
            entries.retain(|&entry| !contains(removed, entry));
            Some(entries.join(","))
        }
    }
}
