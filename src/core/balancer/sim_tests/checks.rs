//! Checks the invariants of the balancer against the true state of the [`World`], without the
//! balancer's own calculations.
//!
//! The simulation calls [`Checks`] at four points of each round:
//!
//! 1. [`Checks::before_round`], when the balancer has planned the round.
//! 2. [`Checks::before_action`], before the world executes an action.
//! 3. [`Checks::after_action`], after the world has executed it.
//! 4. [`Checks::after_round`], if all actions have been executed.
//!
//! A *directive* is a dynamic config with a request to the balancer, or with a record of one of its
//! moves. A config or a reassignment is *foreign* if an operator or another tool has made it. The
//! numbers in the failure messages refer to the list of invariants in the parent module.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::TopicPartition;
use ottla_config::balancer::{Automation, Directive};

use super::world::{CORDONED, FOLLOWER_RATE, LEADER_RATE, World, in_sync_count};
use crate::{Action, Cause, Cluster, Move, Partition, Reason, Reassignment, Replica, Round, Topic};

/// Default of `ottla.balancer.repair.delay.ms`.
const REPAIR_DELAY_MS: u64 = 30 * 60_000;
/// Default of `ottla.balancer.cooldown.ms`.
const COOLDOWN_MS: u64 = 6 * 3_600_000;

/// Usage that a log directory must stay below when it receives a move, or a repair.
const MOVE_USAGE_MAX_PERCENT: u64 = 80;
const REPAIR_USAGE_MAX_PERCENT: u64 = 90;
/// Usage of a log directory above which the moves to it must be cancelled.
const CANCEL_USAGE_PERCENT: u64 = 95;

/// The past events that the invariants depend on.
pub struct Checks {
    /// Whether an operator has made a request or enabled an automation.
    pub has_command: bool,
    /// Broker configs that an operator has set, by broker id and config name.
    pub foreign_configs: BTreeMap<(i32, String), String>,
    /// An operator's value of both lists of throttled replicas, by topic.
    pub foreign_lists: BTreeMap<String, String>,

    /// The fenced brokers, with the time of the first round in which each was fenced.
    fenced_since_ms: BTreeMap<i32, u64>,
    /// The partitions that the current round moves to even out the load.
    load_moves: BTreeSet<TopicPartition>,
    /// When each partition was last copied to even out the load, which starts its cooldown.
    copied_ms: BTreeMap<TopicPartition, u64>,
    /// Names of the requests that the previous round has observed, and of the configs that it has
    /// changed. Any other request is a new request of an operator.
    known_requests: BTreeSet<String>,
}

/// A log directory of a broker.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct DirId {
    broker: i32,
    index: usize,
}

/// Selects one of a topic's two lists of throttled replicas.
#[derive(Clone, Copy)]
enum ThrottleList {
    Leaders,
    Followers,
}

impl Checks {
    pub fn new(world: &World) -> Self {
        Self {
            has_command: !world.cluster.directives.is_empty(),
            foreign_configs: BTreeMap::new(),
            foreign_lists: BTreeMap::new(),
            fenced_since_ms: BTreeMap::new(),
            load_moves: BTreeSet::new(),
            copied_ms: BTreeMap::new(),
            known_requests: BTreeSet::new(),
        }
    }

    /// Checks a planned round before its actions are executed.
    pub fn before_round(&mut self, world: &World, observed: &Cluster, round: &Round) {
        // Without a command, the balancer writes nothing.
        assert!(
            self.has_command || round.actions.is_empty(),
            "invariant 1: {round:#?}"
        );

        self.record_fenced_brokers(world);
        self.record_requests(observed, round);
        self.record_load_moves(round);

        let mut started_bytes = BTreeMap::new();
        for change in &round.started {
            let partition = world.partition(&partition_name(change)).unwrap();
            assert!(partition.leader.is_some(), "invariant 2: {change:?}");
            check_rack_rule(&world.cluster, change);

            for broker in change.added().chain(change.dir_moves()) {
                let dir = destination_dir(&world.cluster, change, broker);
                check_destination_is_usable(&world.cluster, change, dir);

                let dir_started_bytes: &mut u64 = started_bytes.entry(dir).or_default();
                *dir_started_bytes += partition.size_bytes();
                check_destination_has_space(&world.cluster, change, dir, *dir_started_bytes);
            }

            self.check_repair_delay(world, change);
            let is_paused = world.cluster.directives.contains(&Directive::Paused);
            assert!(!is_paused, "started while paused: {change:?}");
            if matches!(change.cause, Cause::Racks | Cause::Load | Cause::Leaders) {
                self.check_optional_move(world, partition, change);
            }
        }

        check_full_destinations_are_cancelled(world, round);
    }

    /// Checks that an action is safe in the current state of the world.
    pub fn before_action(&mut self, world: &World, action: &Action) {
        let cluster = &world.cluster;
        match action {
            Action::Reassign(changes) => {
                for change in changes {
                    self.before_reassignment(world, change);
                }
            }
            Action::Unregister(id) => {
                let has_replicas = brokers_with_replicas(cluster).contains(id);
                assert!(
                    cluster.brokers[id].is_fenced && !has_replicas,
                    "invariant 7: broker {id}"
                );

                // The world removes the configs together with the broker.
                self.foreign_configs.retain(|(broker, _), _| broker != id);
            }
            Action::AlterBroker(id, _) => {
                assert!(!cluster.brokers[id].is_fenced, "would time out: {action:?}");
            }
            _ => {}
        }
    }

    /// Checks that the operator's configs are intact, and that a directive records each throttled
    /// replica that the balancer has listed.
    pub fn after_action(&self, world: &World) {
        for ((id, key), value) in &self.foreign_configs {
            // The balancer may add its own entries to a list such as `cordoned.log.dirs`.
            let current = world.broker_config(*id, key);
            let is_intact = current.is_some_and(|list| list.split(',').any(|entry| entry == value));
            assert!(is_intact, "invariant 3: {key} of {id}");
        }

        for topic in &world.cluster.topics {
            self.check_throttle_list(&world.cluster, topic, ThrottleList::Leaders);
            self.check_throttle_list(&world.cluster, topic, ThrottleList::Followers);
        }
    }

    /// Checks that a round has kept the directive of a move only if its reassignment was running.
    pub fn after_round(&self, world: &World, observed: &Cluster) {
        for kept in observed.directives.intersection(&world.cluster.directives) {
            let Directive::Move(directive) = kept else {
                continue;
            };

            let id = directive.partition;
            let topic = observed.topics.iter().find(|topic| topic.id == id.topic_id);
            let was_running =
                topic.is_some_and(|topic| topic.partitions[id.partition as usize].is_reassigning());
            assert!(was_running, "invariant 5: {directive:?}");
        }
    }

    /// Checks that the balancer has removed all of its configs, and none of the operator's.
    pub fn only_foreign_configs_remain(&self, world: &World) {
        assert_eq!(world.cluster.defaults, BTreeMap::new());

        let mut remaining = BTreeMap::new();
        for (id, broker) in &world.cluster.brokers {
            for (key, value) in broker.configs.iter().flatten() {
                remaining.insert((*id, key.clone()), value.clone());
            }
        }
        assert_eq!(remaining, self.foreign_configs);

        self.after_action(world);
    }

    /// Returns the broker id and the config name of each throttle rate that an operator has set.
    pub fn foreign_rates(&self) -> Vec<(i32, String)> {
        self.foreign_configs
            .keys()
            .filter(|(_, key)| key != CORDONED)
            .cloned()
            .collect()
    }

    /// Allows all partitions to be copied again to even out the load.
    pub fn end_cooldowns(&mut self) {
        self.copied_ms.clear();
    }

    fn record_fenced_brokers(&mut self, world: &World) {
        let previous = std::mem::take(&mut self.fenced_since_ms);
        for (id, broker) in &world.cluster.brokers {
            if broker.is_fenced {
                let since_ms = previous.get(id).copied().unwrap_or(world.now_ms);
                self.fenced_since_ms.insert(*id, since_ms);
            }
        }
    }

    /// Ends the cooldowns if an operator has added a request since the previous round.
    fn record_requests(&mut self, observed: &Cluster, round: &Round) {
        let requests: BTreeSet<String> = observed
            .directives
            .iter()
            .filter(|directive| matches!(directive, Directive::Balance | Directive::Fill(_)))
            .map(Directive::to_string)
            .collect();
        if !requests.is_subset(&self.known_requests) {
            self.end_cooldowns();
        }

        // The next round must not attribute the requests that this round writes to an operator.
        self.known_requests = requests;
        for action in &round.actions {
            if let Action::AlterDefaults(changes) = action {
                self.known_requests
                    .extend(changes.iter().map(|change| change.name.clone()));
            }
        }
    }

    fn record_load_moves(&mut self, round: &Round) {
        self.load_moves = round
            .started
            .iter()
            .filter(|change| change.cause == Cause::Load)
            .map(partition_name)
            .collect();
    }

    /// Returns whether a broker has been fenced for less than the repair delay.
    fn is_recently_fenced(&self, world: &World, broker: i32) -> bool {
        self.fenced_since_ms
            .get(&broker)
            .is_some_and(|since_ms| world.now_ms - since_ms < REPAIR_DELAY_MS)
    }

    /// Checks that a move removes a replica from a recently fenced broker only on request.
    fn check_repair_delay(&self, world: &World, change: &Move) {
        let directives = &world.cluster.directives;
        if directives
            .iter()
            .any(|directive| matches!(directive, Directive::Replicas(..)))
        {
            // A lower replication factor may remove any replica.
            return;
        }

        for &broker in &change.from {
            let is_removed = !change.to.contains(&broker);
            if is_removed && self.is_recently_fenced(world, broker) {
                assert!(
                    has_drain(&world.cluster, broker),
                    "repaired too early: {change:?}"
                );
            }
        }
    }

    /// Checks that a move for racks, load or leaders starts only in a healthy cluster.
    fn check_optional_move(&self, world: &World, partition: &Partition, change: &Move) {
        let cluster = &world.cluster;

        let has_maintenance = cluster
            .directives
            .iter()
            .any(|directive| matches!(directive, Directive::Maintenance(_)));
        let awaits_broker = brokers_with_replicas(cluster)
            .into_iter()
            .any(|broker| self.is_recently_fenced(world, broker));
        assert!(
            !has_maintenance && !awaits_broker,
            "invariant 6: {change:?}"
        );

        let isr_size = in_sync_count(partition.replicas.iter());
        assert_eq!(
            isr_size,
            partition.replicas.len(),
            "invariant 6: {change:?}"
        );

        let reassigning = cluster
            .partitions()
            .filter(|partition| partition.is_reassigning());
        assert_eq!(
            reassigning.count(),
            world.own_reassignments.len(),
            "invariant 3: {change:?} during a foreign move"
        );
    }

    /// Checks the start or the cancellation of a reassignment. A copy that evens out the load also
    /// begins the cooldown of its partition.
    fn before_reassignment(&mut self, world: &World, change: &Reassignment) {
        let partition = world.partition(&change.partition).unwrap();
        // The controller ignores a change that is based on outdated replicas.
        if partition.brokers() != change.expected {
            return;
        }

        let Some(target) = &change.target else {
            check_cancellation(world, partition, change);
            return;
        };
        check_new_reassignment(world, partition, change, target);

        let adds_replica = target.iter().any(|id| !change.expected.contains(id));
        if adds_replica && self.load_moves.contains(&change.partition) {
            if let Some(copied_ms) = self.copied_ms.get(&change.partition) {
                let has_cooled_down = world.now_ms - copied_ms >= COOLDOWN_MS;
                assert!(has_cooled_down, "invariant 6: {change:?} of {partition:?}");
            }
            self.copied_ms
                .insert(change.partition.clone(), world.now_ms);
        }
    }

    /// Checks that a list has all entries of the operator, and that a directive records each of its
    /// other entries.
    fn check_throttle_list(&self, cluster: &Cluster, topic: &Topic, list: ThrottleList) {
        let name = &topic.name;
        let mut unexplained: BTreeSet<&str> = list.value(topic).split_terminator(',').collect();

        if let Some(foreign_list) = self.foreign_lists.get(name) {
            for entry in foreign_list.split(',') {
                let was_listed = unexplained.remove(entry);
                assert!(was_listed, "invariant 3: {entry} of {name}");
            }
        }

        for directive in &cluster.directives {
            if let Directive::Move(directive) = directive
                && directive.partition.topic_id == topic.id
            {
                let brokers = match list {
                    ThrottleList::Leaders => &directive.throttled_leaders,
                    ThrottleList::Followers => &directive.throttled_followers,
                };
                for broker in brokers {
                    let entry = format!("{}:{broker}", directive.partition.partition);
                    unexplained.remove(entry.as_str());
                }
            }
        }

        assert!(
            unexplained.is_empty(),
            "invariant 5: {unexplained:?} of {name}"
        );
    }
}

impl ThrottleList {
    fn value(self, topic: &Topic) -> &str {
        match self {
            Self::Leaders => &topic.throttled_leaders,
            Self::Followers => &topic.throttled_followers,
        }
    }

    /// Returns the name of the broker config with the rate for the replicas in this list.
    fn rate_key(self) -> &'static str {
        match self {
            Self::Leaders => LEADER_RATE,
            Self::Followers => FOLLOWER_RATE,
        }
    }
}

/// Checks that the balancer cancels only its own reassignment, and keeps enough replicas in sync.
fn check_cancellation(world: &World, partition: &Partition, change: &Reassignment) {
    let originals = partition
        .replicas
        .iter()
        .filter(|replica| !replica.is_adding);
    check_remaining_isr(world, partition, change, in_sync_count(originals));

    let is_own = world.own_reassignments.contains(&change.partition);
    assert!(is_own, "invariant 3: {change:?} of {partition:?}");
}

/// Checks that a reassignment to `target` is safe, acceptable to the controller, and throttled.
fn check_new_reassignment(
    world: &World,
    partition: &Partition,
    change: &Reassignment,
    target: &[i32],
) {
    let added: Vec<i32> = target
        .iter()
        .copied()
        .filter(|id| !change.expected.contains(id))
        .collect();
    let kept = partition
        .replicas
        .iter()
        .filter(|replica| target.contains(&replica.broker));
    check_remaining_isr(world, partition, change, in_sync_count(kept) + added.len());

    assert!(
        !partition.is_reassigning(),
        "invariant 3: {change:?} of {partition:?}"
    );

    for id in target {
        if !world.takes_replicas(*id) {
            // The balancer cannot see the cordons of a broker that does not respond.
            let is_hidden = world.cluster.brokers[id].is_fenced || world.unresponsive == Some(*id);
            assert!(is_hidden, "cordoned: {change:?} of {partition:?}");
        }
    }

    let leader = partition.leader.unwrap();
    for follower in added {
        let are_both_throttled =
            is_throttled(world, &change.partition, leader, ThrottleList::Leaders)
                && is_throttled(world, &change.partition, follower, ThrottleList::Followers);
        assert!(
            are_both_throttled,
            "not throttled: {change:?} of {partition:?}"
        );
    }
}

/// Checks that the partition has a leader, and that the change leaves `min.insync.replicas` in the
/// ISR. An ISR that is smaller already must not shrink.
fn check_remaining_isr(
    world: &World,
    partition: &Partition,
    change: &Reassignment,
    remaining_isr_size: usize,
) {
    let min_isr = world.topic(&change.partition.topic).unwrap().min_isr;
    let required_size = in_sync_count(partition.replicas.iter()).min(min_isr);

    let is_safe = partition.leader.is_some() && remaining_isr_size >= required_size;
    assert!(is_safe, "invariant 2: {change:?} of {partition:?}");
}

/// Returns whether the replica on a broker is in the list, and the broker has the rate for it.
fn is_throttled(world: &World, name: &TopicPartition, broker: i32, list: ThrottleList) -> bool {
    let topic = world.topic(&name.topic).unwrap();
    let wanted = format!("{}:{broker}", name.partition);

    let is_listed = list
        .value(topic)
        .split(',')
        .any(|entry| entry == "*" || entry == wanted);
    is_listed && world.broker_config(broker, list.rate_key()).is_some()
}

/// Checks that a move does not make more replicas share a rack. The rule does not apply to a change
/// of the replication factor, or if the operator has relaxed it.
fn check_rack_rule(cluster: &Cluster, change: &Move) {
    let is_relaxed = change
        .from
        .iter()
        .any(|id| cluster.directives.contains(&Directive::RelaxRacks(*id)));
    let changes_factor = change.to.len() != change.from.len();
    if is_relaxed || changes_factor {
        return;
    }

    let pairs_before = pairs_in_same_rack(cluster, &change.from);
    let pairs_after = pairs_in_same_rack(cluster, &change.to);
    assert!(
        pairs_after <= pairs_before,
        "breaks the rack rule: {change:?}"
    );
}

fn pairs_in_same_rack(cluster: &Cluster, brokers: &[i32]) -> usize {
    let mut pairs = 0;
    for (position, first) in brokers.iter().enumerate() {
        for second in &brokers[position + 1..] {
            if cluster.brokers[first].rack == cluster.brokers[second].rack {
                pairs += 1;
            }
        }
    }
    pairs
}

/// Returns the log directory in which a broker receives the copy of a move.
fn destination_dir(cluster: &Cluster, change: &Move, broker: i32) -> DirId {
    // A move names no path for a broker with a single log directory.
    let path = match change.dirs.iter().find(|(id, _)| *id == broker) {
        Some((_, path)) => path.as_str(),
        None => "/data/0",
    };

    let dirs = &cluster.brokers[&broker].dirs;
    let index = dirs.iter().position(|dir| dir.path == path).unwrap();
    DirId { broker, index }
}

/// Checks that a destination is online, and that the operator has not excluded it.
fn check_destination_is_usable(cluster: &Cluster, change: &Move, id: DirId) {
    let broker = &cluster.brokers[&id.broker];
    let dir = &broker.dirs[id.index];

    let is_online = !broker.is_fenced && !dir.is_offline;
    let is_excluded = dir.is_cordoned
        || cluster.directives.contains(&Directive::Drain(id.broker))
        || cluster
            .directives
            .contains(&Directive::DrainDir(id.broker, dir.path.clone()))
        || cluster
            .directives
            .contains(&Directive::Maintenance(id.broker));
    assert!(is_online && !is_excluded, "bad destination: {change:?}");
}

/// Checks that a destination stays below its limit when all copies to it are complete.
/// `started_bytes` is the size of the copies that this round has started there, including `change`.
fn check_destination_has_space(cluster: &Cluster, change: &Move, id: DirId, started_bytes: u64) {
    let dir = &cluster.brokers[&id.broker].dirs[id.index];
    let incoming_bytes = bytes_left_to_copy(cluster, id) + started_bytes;
    let used_bytes = dir.total_bytes - dir.usable_bytes + incoming_bytes;

    let max_percent = match change.cause {
        Cause::Repair => REPAIR_USAGE_MAX_PERCENT,
        _ => MOVE_USAGE_MAX_PERCENT,
    };
    let is_below_limit = used_bytes * 100 < dir.total_bytes * max_percent;

    // The limit does not apply while the logs are smaller than a tenth of the free space. Other
    // files then fill the directory; in the simulation, these are logs that await their deletion.
    let free_bytes = dir.total_bytes.saturating_sub(used_bytes);
    let are_logs_tiny = 10 * (log_bytes(cluster, id) + started_bytes) < free_bytes;

    assert!(
        is_below_limit || are_logs_tiny,
        "invariant 4: {change:?} into {dir:?}"
    );
}

/// Returns the total size of the logs in a directory, without future logs.
fn log_bytes(cluster: &Cluster, dir: DirId) -> u64 {
    cluster
        .partitions()
        .filter_map(|partition| replica_on(partition, dir.broker)?.log)
        .filter(|log| log.dir == dir.index)
        .map(|log| log.size_bytes)
        .sum()
}

/// Returns the bytes that the running moves have yet to copy into a directory.
fn bytes_left_to_copy(cluster: &Cluster, dir: DirId) -> u64 {
    let mut missing_bytes = 0;

    for partition in cluster.partitions() {
        let Some(replica) = replica_on(partition, dir.broker) else {
            continue;
        };

        let new_log = if replica.is_adding { replica.log } else { None };
        for copy in [new_log, replica.future_log].into_iter().flatten() {
            if copy.dir == dir.index {
                missing_bytes += online_size_bytes(partition).saturating_sub(copy.size_bytes);
            }
        }
    }

    missing_bytes
}

/// Returns the size of the largest replica that is online.
fn online_size_bytes(partition: &Partition) -> u64 {
    partition
        .replicas
        .iter()
        .filter(|replica| !replica.is_offline)
        .map(|replica| replica.log.unwrap().size_bytes)
        .max()
        .unwrap_or(0)
}

/// Checks that the round cancels each of the balancer's reassignments whose destination is full.
fn check_full_destinations_are_cancelled(world: &World, round: &Round) {
    // The ISR takes precedence, so the balancer may report that a cancellation would be unsafe.
    let reports_unsafe_cancellation = round.status.plan.blocked.iter().any(|blocked| {
        blocked.reason == Reason::NoLeader || blocked.message.contains("cannot be cancelled")
    });
    if reports_unsafe_cancellation {
        return;
    }

    for name in &world.own_reassignments {
        let partition = world.partition(name).unwrap();
        if has_full_destination(&world.cluster, partition) {
            assert!(cancels(round, name), "invariant 4: {name} continues");
        }
    }
}

fn has_full_destination(cluster: &Cluster, partition: &Partition) -> bool {
    partition
        .replicas
        .iter()
        .filter(|replica| replica.is_adding && !replica.is_offline)
        .map(|replica| &cluster.brokers[&replica.broker].dirs[replica.log.unwrap().dir])
        .any(|dir| dir.usable_bytes * 100 < dir.total_bytes * (100 - CANCEL_USAGE_PERCENT))
}

/// Returns whether a round cancels the reassignment of a partition.
fn cancels(round: &Round, partition: &TopicPartition) -> bool {
    let is_cancellation =
        |change: &Reassignment| change.partition == *partition && change.target.is_none();

    round.actions.iter().any(|action| match action {
        Action::Reassign(changes) => changes.iter().any(is_cancellation),
        _ => false,
    })
}

/// Checks that unfinished work either proceeds or has an obstacle in the status.
pub fn check_progress(observed: &Cluster, round: &Round) {
    let status = &round.status;
    if !status.plan.moves.is_empty() {
        let proceeds = !round.actions.is_empty() || !status.running.is_empty();
        let is_blocked = !status.plan.blocked.is_empty();
        assert!(
            proceeds || is_blocked,
            "invariant 8: nothing starts: {round:#?}"
        );
    }

    // An obstacle names only a few of its partitions, so the check compares the numbers.
    let blocked_count = partitions_blocked_from_mandatory_work(round);
    let mut waiting_count = 0;
    let repairs_are_due = are_repairs_due(observed, round);

    for topic in &observed.topics {
        for partition in &topic.partitions {
            let must_move = needs_other_factor(observed, topic, partition)
                || needs_drain(observed, partition)
                || (repairs_are_due && needs_repair(observed, partition));
            if must_move && !is_planned_or_running(round, topic, partition) {
                waiting_count += 1;
                assert!(
                    waiting_count <= blocked_count,
                    "invariant 8: {} {partition:?}",
                    topic.name
                );
            }
        }
    }
}

/// Returns the number of partitions for which the status reports an obstacle to mandatory work.
fn partitions_blocked_from_mandatory_work(round: &Round) -> usize {
    let obstacles = round.status.plan.blocked.iter();
    obstacles
        .filter(|obstacle| !matches!(obstacle.cause, Cause::Racks | Cause::Load | Cause::Leaders))
        .map(|obstacle| obstacle.partitions)
        .sum()
}

/// Returns whether automatic repairs are enabled, and none of them is delayed.
fn are_repairs_due(cluster: &Cluster, round: &Round) -> bool {
    // The obstacle of a delayed repair concerns a whole broker, so it counts no partitions.
    let obstacles = &round.status.plan.blocked;
    let is_delayed = obstacles
        .iter()
        .any(|obstacle| obstacle.cause == Cause::Repair && obstacle.partitions == 0);

    cluster.settings.auto.contains(&Automation::DeadBrokers) && !is_delayed
}

/// Returns whether a directive requests another replication factor than the partition will have.
fn needs_other_factor(cluster: &Cluster, topic: &Topic, partition: &Partition) -> bool {
    cluster.directives.iter().any(|directive| match directive {
        Directive::Replicas(topic_id, factor) => {
            *topic_id == topic.id && *factor != partition.target_replicas().len()
        }
        _ => false,
    })
}

/// Returns whether the partition keeps a replica on a draining broker or log directory.
fn needs_drain(cluster: &Cluster, partition: &Partition) -> bool {
    for replica in kept_replicas(partition) {
        if cluster
            .directives
            .contains(&Directive::Drain(replica.broker))
        {
            return true;
        }

        if let Some(log) = replica.log
            && let Some(broker) = cluster.brokers.get(&replica.broker)
        {
            let path = broker.dirs[log.dir].path.clone();
            if cluster
                .directives
                .contains(&Directive::DrainDir(replica.broker, path))
            {
                return true;
            }
        }
    }
    false
}

/// Returns whether the partition keeps an offline replica on a broker that is not in maintenance.
fn needs_repair(cluster: &Cluster, partition: &Partition) -> bool {
    kept_replicas(partition).any(|replica| {
        replica.is_offline
            && !cluster
                .directives
                .contains(&Directive::Maintenance(replica.broker))
    })
}

/// Returns whether the balancer has planned a move of the partition, or is running one.
fn is_planned_or_running(round: &Round, topic: &Topic, partition: &Partition) -> bool {
    let status = &round.status;
    let is_planned = status
        .plan
        .moves
        .iter()
        .any(|change| change.topic == topic.name && change.partition == partition.index);
    let is_running = status.running.iter().any(|running| {
        running.is_own && running.topic == topic.name && running.partition == partition.index
    });
    is_planned || is_running
}

/// Returns the replicas that the running reassignment, if any, does not remove.
fn kept_replicas(partition: &Partition) -> impl Iterator<Item = &Replica> {
    partition
        .replicas
        .iter()
        .filter(|replica| !replica.is_removing)
}

fn replica_on(partition: &Partition, broker: i32) -> Option<&Replica> {
    partition
        .replicas
        .iter()
        .find(|replica| replica.broker == broker)
}

fn brokers_with_replicas(cluster: &Cluster) -> BTreeSet<i32> {
    cluster.partitions().flat_map(Partition::brokers).collect()
}

/// Returns whether a directive drains the broker or one of its log directories.
fn has_drain(cluster: &Cluster, broker: i32) -> bool {
    cluster.directives.iter().any(|directive| match directive {
        Directive::Drain(id) | Directive::DrainDir(id, _) => *id == broker,
        _ => false,
    })
}

fn partition_name(change: &Move) -> TopicPartition {
    TopicPartition::new(change.topic.as_str(), change.partition)
}
