//! The invariants, checked against the true state of the world and without the balancer's own
//! calculations.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::TopicPartition;
use ottla_config::balancer::{Automation, Directive};

use super::world::{CORDONED, FOLLOWER_RATE, LEADER_RATE, World, in_sync};
use crate::{Action, Cause, Cluster, Move, Partition, Reason, Reassignment, Replica, Round, Topic};

/// The history that the invariants depend on.
pub struct Checks {
    /// Whether an operator has made a request or enabled an automation.
    pub has_command: bool,
    /// Configs of brokers that an operator has set.
    pub foreign_configs: BTreeMap<(i32, String), String>,
    /// An operator's value of both lists of throttled replicas, by topic.
    pub foreign_lists: BTreeMap<String, String>,
    fenced_since_ms: BTreeMap<i32, u64>,
    /// Load moves of the current round, and when earlier ones were accepted.
    load_moves: BTreeSet<TopicPartition>,
    copied_ms: BTreeMap<TopicPartition, u64>,
    /// Names of the requests to copy replicas that the previous round has observed, and of the
    /// configs that it has changed.
    known_requests: BTreeSet<String>,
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

    pub fn forget_copies(&mut self) {
        self.copied_ms.clear();
    }

    /// A new request of an operator ends the cooldown of invariant 6.
    fn forget_copies_after_command(&mut self, observed: &Cluster, round: &Round) {
        let copies =
            |directive: &&Directive| matches!(directive, Directive::Balance | Directive::Fill(_));
        let requests = observed.directives.iter().filter(copies);
        let mut requests: BTreeSet<_> = requests.map(Directive::to_string).collect();
        if !requests.is_subset(&self.known_requests) {
            self.forget_copies();
        }

        for action in &round.actions {
            if let Action::AlterDefaults(changes) = action {
                requests.extend(changes.iter().map(|change| change.name.clone()));
            }
        }
        self.known_requests = requests;
    }

    pub fn foreign_rates(&self) -> Vec<(i32, String)> {
        self.foreign_configs
            .keys()
            .filter(|key| key.1 != CORDONED)
            .cloned()
            .collect()
    }

    /// Checks a planned round before its actions are executed.
    pub fn round(&mut self, world: &World, observed: &Cluster, round: &Round, stops: bool) {
        assert!(
            self.has_command || round.actions.is_empty(),
            "invariant 1: {round:#?}"
        );

        let fenced = world
            .cluster
            .brokers
            .iter()
            .filter(|(_, broker)| broker.is_fenced);
        let since = |id: &i32| {
            self.fenced_since_ms
                .get(id)
                .copied()
                .unwrap_or(world.now_ms)
        };
        self.fenced_since_ms = fenced.map(|(id, _)| (*id, since(id))).collect();

        self.load_moves.clear();
        self.forget_copies_after_command(observed, round);

        let mut incoming = BTreeMap::new();
        for change in &round.started {
            let name = TopicPartition::new(change.topic.as_str(), change.partition);
            let partition = world.partition(&name).unwrap();
            assert!(partition.leader.is_some(), "invariant 2: {change:?}");
            check_racks(world, change);
            check_space(world, partition, change, &mut incoming);
            self.check_cause(world, partition, change);
            if change.cause == Cause::Load {
                self.load_moves.insert(name);
            }
        }

        check_full_destinations(world, round);
        if !stops {
            check_progress(observed, round);
        }
    }

    /// Checks that the state of the cluster allows a move with this cause to start.
    fn check_cause(&self, world: &World, partition: &Partition, change: &Move) {
        let cluster = &world.cluster;
        let has_waited = |id: &i32| {
            self.fenced_since_ms
                .get(id)
                .is_none_or(|since| world.now_ms - since >= 30 * 60_000)
        };

        let is_draining = |id: i32| {
            cluster.directives.iter().any(|directive| match directive {
                Directive::Drain(broker) | Directive::DrainDir(broker, _) => *broker == id,
                _ => false,
            })
        };
        let has_factor = cluster
            .directives
            .iter()
            .any(|directive| matches!(directive, Directive::Replicas(..)));
        let mut removed = change.from.iter().filter(|id| !change.to.contains(id));
        assert!(
            has_factor || removed.all(|id| has_waited(id) || is_draining(*id)),
            "repaired too early: {change:?}"
        );

        assert!(
            !cluster.directives.contains(&Directive::Paused),
            "started while paused: {change:?}"
        );

        if change.cause >= Cause::Racks {
            let listed: BTreeSet<i32> = cluster.partitions().flat_map(Partition::brokers).collect();
            let in_maintenance = cluster
                .directives
                .iter()
                .any(|directive| matches!(directive, Directive::Maintenance(_)));
            let reassignments = cluster
                .partitions()
                .filter(|partition| partition.is_reassigning());

            assert!(
                !in_maintenance && listed.iter().all(has_waited),
                "invariant 6: {change:?}"
            );
            assert_eq!(
                in_sync(partition.replicas.iter()),
                partition.replicas.len(),
                "invariant 6: {change:?}"
            );
            assert_eq!(
                reassignments.count(),
                world.own.len(),
                "invariant 3: {change:?} during a foreign move"
            );
        }
    }

    pub fn before_action(&mut self, world: &World, action: &Action) {
        match action {
            Action::Reassign(changes) => changes
                .iter()
                .for_each(|change| self.check_reassignment(world, change)),
            Action::Unregister(id) => {
                let is_listed = world
                    .cluster
                    .partitions()
                    .any(|partition| partition.brokers().contains(id));
                assert!(
                    world.cluster.brokers[id].is_fenced && !is_listed,
                    "invariant 7: broker {id}"
                );
                self.foreign_configs.retain(|key, _| key.0 != *id);
            }
            Action::AlterBroker(id, _) => {
                assert!(
                    !world.cluster.brokers[id].is_fenced,
                    "would time out: {action:?}"
                )
            }
            _ => {}
        }
    }

    fn check_reassignment(&mut self, world: &World, change: &Reassignment) {
        let partition = world.partition(&change.partition).unwrap();
        // The world ignores a change that is based on outdated replicas.
        if partition.brokers() != change.expected {
            return;
        }

        let context = format!("{change:?} of {partition:?}");
        let target = change.target.as_ref();
        let replicas = partition.replicas.iter();
        let stays = |replica: &&Replica| {
            target.map_or(!replica.is_adding, |to| to.contains(&replica.broker))
        };
        let added: Vec<i32> = target
            .into_iter()
            .flatten()
            .copied()
            .filter(|id| !change.expected.contains(id))
            .collect();

        let min_isr = world.topic(&change.partition.topic).unwrap().min_isr;
        let required_isr = in_sync(replicas.clone()).min(min_isr);
        let future_isr = in_sync(replicas.filter(stays)) + added.len();
        let is_safe = partition.leader.is_some() && future_isr >= required_isr;
        assert!(is_safe, "invariant 2: {context}");

        let is_allowed = match target {
            Some(_) => !partition.is_reassigning(),
            // A change without a target is a cancellation.
            None => world.own.contains(&change.partition),
        };
        assert!(is_allowed, "invariant 3: {context}");

        // The Admin API does not show the cordons of a broker that does not respond.
        let is_accepted = |id: &i32| {
            world.takes_replicas(*id)
                || world.cluster.brokers[id].is_fenced
                || world.unresponsive == Some(*id)
        };
        assert!(
            target.into_iter().flatten().all(is_accepted),
            "cordoned: {context}"
        );

        for &id in &added {
            assert!(is_throttled(world, change, id), "not throttled: {context}");
        }

        if self.load_moves.contains(&change.partition) && !added.is_empty() {
            let last_ms = self
                .copied_ms
                .insert(change.partition.clone(), world.now_ms);
            let has_cooled = last_ms.is_none_or(|last_ms| world.now_ms - last_ms >= 6 * 3_600_000);
            assert!(has_cooled, "invariant 6: {context}");
        }
    }

    /// The operator's configs are intact, and a directive records each entry of the balancer.
    pub fn after_action(&self, world: &World) {
        for ((id, key), value) in &self.foreign_configs {
            let found = world.cluster.brokers[id].configs.as_ref().unwrap().get(key);
            assert!(
                found.is_some_and(|found| found.split(',').any(|entry| entry == value)),
                "invariant 3: {key} of {id}"
            );
        }

        for topic in &world.cluster.topics {
            self.check_throttle_list(world, topic, true);
            self.check_throttle_list(world, topic, false);
        }
    }

    /// Each entry in a topic's list of throttled leaders or followers belongs to the operator or to
    /// a move.
    fn check_throttle_list(&self, world: &World, topic: &Topic, is_leaders: bool) {
        let list = if is_leaders {
            &topic.throttled_leaders
        } else {
            &topic.throttled_followers
        };
        let mut entries: BTreeSet<&str> = list.split_terminator(',').collect();

        if let Some(foreign_list) = self.foreign_lists.get(&topic.name) {
            for foreign in foreign_list.split(',') {
                assert!(
                    entries.remove(foreign),
                    "invariant 3: {foreign} of {}",
                    topic.name
                );
            }
        }

        for directive in &world.cluster.directives {
            let Directive::Move(directive) = directive else {
                continue;
            };
            if directive.partition.topic_id != topic.id {
                continue;
            }

            let brokers = if is_leaders {
                &directive.throttled_leaders
            } else {
                &directive.throttled_followers
            };
            for broker in brokers {
                entries.remove(format!("{}:{broker}", directive.partition.partition).as_str());
            }
        }

        assert!(
            entries.is_empty(),
            "invariant 5: {entries:?} of {}",
            topic.name
        );
    }

    /// A move directive survives a complete round only if its reassignment was running.
    pub fn after_round(&self, world: &World, observed: &Cluster) {
        for directive in observed.directives.intersection(&world.cluster.directives) {
            if let Directive::Move(directive) = directive {
                let topic = observed
                    .topics
                    .iter()
                    .find(|topic| topic.id == directive.partition.topic_id);
                let partition =
                    topic.map(|topic| &topic.partitions[directive.partition.partition as usize]);
                assert!(
                    partition.is_some_and(Partition::is_reassigning),
                    "invariant 5: {directive:?}"
                );
            }
        }
    }

    pub fn only_foreign_configs_remain(&self, world: &World) {
        assert_eq!(world.cluster.defaults, BTreeMap::new());
        let configs = world.cluster.brokers.iter().flat_map(|(id, broker)| {
            let configs = broker.configs.iter().flatten();
            configs.map(|(key, value)| ((*id, key.clone()), value.clone()))
        });
        assert_eq!(configs.collect::<BTreeMap<_, _>>(), self.foreign_configs);
        self.after_action(world);
    }
}

/// Returns whether both the leader and the added replica have a throttle entry and a rate.
fn is_throttled(world: &World, change: &Reassignment, added: i32) -> bool {
    let topic = world.topic(&change.partition.topic).unwrap();
    let partition = world.partition(&change.partition).unwrap();
    let leader = partition.leader.unwrap();

    let has_throttle = |list: &str, id: i32, rate: &str| {
        let own_entry = format!("{}:{id}", partition.index);
        let is_listed = list
            .split(',')
            .any(|entry| entry == "*" || entry == own_entry);
        is_listed
            && world.cluster.brokers[&id]
                .configs
                .as_ref()
                .unwrap()
                .contains_key(rate)
    };
    has_throttle(&topic.throttled_leaders, leader, LEADER_RATE)
        && has_throttle(&topic.throttled_followers, added, FOLLOWER_RATE)
}

/// A move does not increase the number of pairs of replicas that share a rack.
fn check_racks(world: &World, change: &Move) {
    let pairs = |brokers: &[i32]| {
        let racks: Vec<_> = brokers
            .iter()
            .map(|id| &world.cluster.brokers[id].rack)
            .collect();
        racks
            .iter()
            .map(|rack| racks.iter().filter(|other| *other == rack).count())
            .sum::<usize>()
    };

    let is_relaxed = change.from.iter().any(|id| {
        world
            .cluster
            .directives
            .contains(&Directive::RelaxRacks(*id))
    });
    let is_resized = change.to.len() != change.from.len();
    assert!(
        is_relaxed || is_resized || pairs(&change.to) <= pairs(&change.from),
        "breaks the rack rule: {change:?}"
    );
}

/// Checks that each destination of a move is usable and has enough space.
///
/// `incoming` has the bytes of the earlier moves of this round, by broker and directory.
fn check_space(
    world: &World,
    partition: &Partition,
    change: &Move,
    incoming: &mut BTreeMap<(i32, usize), u64>,
) {
    for id in change.added().chain(change.dir_moves()) {
        let broker = &world.cluster.brokers[&id];
        let path = change
            .dirs
            .iter()
            .find(|dir| dir.0 == id)
            .map_or("/data/0", |dir| &dir.1);
        let (index, dir) = broker
            .dirs
            .iter()
            .enumerate()
            .find(|(_, dir)| dir.path == path)
            .unwrap();

        let directives = [
            Directive::Drain(id),
            Directive::DrainDir(id, path.to_owned()),
            Directive::Maintenance(id),
        ];
        let is_excluded = directives
            .iter()
            .any(|directive| world.cluster.directives.contains(directive));
        assert!(
            !broker.is_fenced && !dir.is_cordoned && !dir.is_offline && !is_excluded,
            "bad destination: {change:?}"
        );

        let running_bytes = bytes_to_copy(&world.cluster, id, index);
        let started = incoming.entry((id, index)).or_default();
        *started += partition.size_bytes();
        let used_bytes = dir.total_bytes - dir.usable_bytes + running_bytes + *started;
        let percent = if change.cause == Cause::Repair {
            90
        } else {
            80
        };

        // Other files, here the removed logs, do not make a directory full whose logs are tiny
        // (decision 30).
        let log_bytes: u64 = world
            .cluster
            .partitions()
            .flat_map(|partition| &partition.replicas)
            .filter(|replica| replica.broker == id)
            .filter_map(|replica| replica.log)
            .filter(|log| log.dir == index)
            .map(|log| log.size_bytes)
            .sum();
        let is_tiny = 10 * (log_bytes + *started) < dir.total_bytes.saturating_sub(used_bytes);

        assert!(
            used_bytes * 100 < dir.total_bytes * percent || is_tiny,
            "invariant 4: {change:?} into {dir:?}"
        );
    }
}

/// Returns the bytes that the running moves have yet to copy into a directory of a broker.
fn bytes_to_copy(cluster: &Cluster, broker: i32, dir: usize) -> u64 {
    let mut missing_bytes = 0;
    for partition in cluster.partitions() {
        let size_bytes = partition
            .replicas
            .iter()
            .filter(|replica| !replica.is_offline)
            .map(|replica| replica.log.unwrap().size_bytes)
            .max()
            .unwrap_or(0);

        for replica in partition
            .replicas
            .iter()
            .filter(|replica| replica.broker == broker)
        {
            let new_log = if replica.is_adding { replica.log } else { None };
            let copies = [new_log, replica.future_log].into_iter().flatten();
            for log in copies.filter(|log| log.dir == dir) {
                missing_bytes += size_bytes.saturating_sub(log.size_bytes);
            }
        }
    }
    missing_bytes
}

/// The round cancels each of the balancer's moves whose destination is over 95 % full.
fn check_full_destinations(world: &World, round: &Round) {
    for name in &world.own {
        let replicas = world.partition(name).unwrap().replicas.iter();
        let is_full = replicas
            .filter(|replica| replica.is_adding && !replica.is_offline)
            .any(|replica| {
                let dir = &world.cluster.brokers[&replica.broker].dirs[replica.log.unwrap().dir];
                dir.usable_bytes * 20 < dir.total_bytes
            });

        let is_cancelled = round.actions.iter().any(|action| match action {
            Action::Reassign(changes) => changes
                .iter()
                .any(|change| change.partition == *name && change.target.is_none()),
            _ => false,
        });

        // Invariant 2 comes first.
        let is_unsafe = round.status.plan.blocked.iter().any(|blocked| {
            blocked.reason == Reason::NoLeader || blocked.message.contains("cannot be cancelled")
        });
        assert!(
            !is_full || is_cancelled || is_unsafe,
            "invariant 4: {name} continues"
        );
    }
}

/// Checks invariant 8.
fn check_progress(cluster: &Cluster, round: &Round) {
    let status = &round.status;
    let planned = status
        .plan
        .moves
        .iter()
        .map(|change| (&change.topic, change.partition));
    let own = status.running.iter().filter(|running| running.is_own);
    let moving: BTreeSet<_> = planned
        .chain(
            own.clone()
                .map(|running| (&running.topic, running.partition)),
        )
        .collect();

    let is_blocked = !status.plan.blocked.is_empty();
    assert!(
        status.plan.moves.is_empty()
            || own.count() > 0
            || !round.actions.is_empty()
            || is_blocked
            || !status.running.is_empty(),
        "invariant 8: nothing starts: {round:#?}"
    );
    check_required_work(cluster, round, &moving);
}

/// Each partition that has to change is moving, or is counted by an obstacle.
fn check_required_work(cluster: &Cluster, round: &Round, moving: &BTreeSet<(&String, i32)>) {
    let required = round
        .status
        .plan
        .blocked
        .iter()
        .filter(|blocked| blocked.cause <= Cause::ReplicationFactor);
    let mut explained: usize = required.clone().map(|blocked| blocked.partitions).sum();

    // Failed brokers that have to wait are reported without their partitions.
    let is_delayed = required
        .clone()
        .any(|blocked| blocked.cause == Cause::Repair && blocked.partitions == 0);
    let repairs = cluster.settings.auto.contains(&Automation::DeadBrokers) && !is_delayed;

    for topic in &cluster.topics {
        for partition in &topic.partitions {
            let must_leave = |replica: &&Replica| {
                let dirs = cluster
                    .brokers
                    .get(&replica.broker)
                    .map(|broker| &broker.dirs);
                let path = replica
                    .log
                    .zip(dirs)
                    .map_or(String::new(), |(log, dirs)| dirs[log.dir].path.clone());
                let has = |directive| cluster.directives.contains(&directive);
                has(Directive::Drain(replica.broker))
                    || has(Directive::DrainDir(replica.broker, path))
                    || (repairs
                        && replica.is_offline
                        && !has(Directive::Maintenance(replica.broker)))
            };

            let is_resized = |directive: &Directive| {
                matches!(
                    directive,
                    Directive::Replicas(of, n)
                        if *of == topic.id && *n != partition.target_replicas().len()
                )
            };

            let mut remaining = partition
                .replicas
                .iter()
                .filter(|replica| !replica.is_removing);
            let has_work = remaining.any(|replica| must_leave(&replica))
                || cluster.directives.iter().any(is_resized);
            let is_moving = moving.contains(&(&topic.name, partition.index));
            if has_work && !is_moving {
                assert!(explained > 0, "invariant 8: {} {partition:?}", topic.name);
                explained -= 1;
            }
        }
    }
}
