//! The invariants, checked against the true state of the world and without the balancer's own
//! calculations.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::TopicPartition;
use ottla_config::balancer::{Automation, Directive};

use super::world::{CORDONED, FOLLOWER_RATE, LEADER_RATE, World, in_sync};
use crate::{Action, Cause, Cluster, Move, Partition, Reason, Reassignment, Replica, Round};

pub struct Checks {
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
            self.load_moves
                .extend((change.cause == Cause::Load).then_some(name));
        }
        check_full_destinations(world, round);
        if !stops {
            check_progress(observed, round);
        }
    }

    fn check_cause(&self, world: &World, partition: &Partition, change: &Move) {
        let cluster = &world.cluster;
        let has_waited = |id: &i32| {
            self.fenced_since_ms
                .get(id)
                .is_none_or(|since| world.now_ms - since >= 30 * 60_000)
        };
        let is_draining = |id: i32| {
            cluster.directives.iter().any(
                |it| matches!(it, Directive::Drain(of) | Directive::DrainDir(of, _) if *of == id),
            )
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
        if partition.brokers() != change.expected {
            return;
        }
        let context = format!("{change:?} of {partition:?}");
        let target = change.target.as_ref();
        let replicas = partition.replicas.iter();
        let stays = |replica: &&Replica| {
            target.map_or(!replica.is_adding, |to| to.contains(&replica.broker))
        };
        let added = target
            .into_iter()
            .flatten()
            .filter(|id| !change.expected.contains(id))
            .count();
        let least =
            in_sync(replicas.clone()).min(world.topic(&change.partition.topic).unwrap().min_isr);
        let is_safe =
            partition.leader.is_some() && in_sync(replicas.filter(stays)) + added >= least;
        assert!(is_safe, "invariant 2: {context}");
        let is_running = partition.is_reassigning();
        let is_own = world.own.contains(&change.partition);
        assert!(
            if target.is_some() {
                !is_running
            } else {
                is_own
            },
            "invariant 3: {context}"
        );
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
        for added in target
            .into_iter()
            .flatten()
            .filter(|id| !change.expected.contains(id))
        {
            assert!(
                is_throttled(world, change, *added),
                "not throttled: {context}"
            );
        }
        if self.load_moves.contains(&change.partition) && added > 0 {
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
                found.is_some_and(|found| found.split(',').any(|it| it == value)),
                "invariant 3: {key} of {id}"
            );
        }
        for topic in &world.cluster.topics {
            for (is_leaders, list) in [
                (true, &topic.throttled_leaders),
                (false, &topic.throttled_followers),
            ] {
                let mut entries: BTreeSet<&str> = list.split_terminator(',').collect();
                for foreign in self
                    .foreign_lists
                    .get(&topic.name)
                    .into_iter()
                    .flat_map(|list| list.split(','))
                {
                    assert!(
                        entries.remove(foreign),
                        "invariant 3: {foreign} of {}",
                        topic.name
                    );
                }
                for directive in &world.cluster.directives {
                    let Directive::Move(directive) = directive else {
                        continue;
                    };
                    let brokers = if is_leaders {
                        &directive.throttled_leaders
                    } else {
                        &directive.throttled_followers
                    };
                    for broker in brokers
                        .iter()
                        .filter(|_| directive.partition.topic_id == topic.id)
                    {
                        entries
                            .remove(format!("{}:{broker}", directive.partition.partition).as_str());
                    }
                }
                assert!(
                    entries.is_empty(),
                    "invariant 5: {entries:?} of {}",
                    topic.name
                );
            }
        }
    }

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

fn is_throttled(world: &World, change: &Reassignment, added: i32) -> bool {
    let topic = world.topic(&change.partition.topic).unwrap();
    let partition = world.partition(&change.partition).unwrap();
    let source = (
        &topic.throttled_leaders,
        partition.leader.unwrap(),
        LEADER_RATE,
    );
    [source, (&topic.throttled_followers, added, FOLLOWER_RATE)]
        .into_iter()
        .all(|(list, id, rate)| {
            let is_listed = list
                .split(',')
                .any(|entry| entry == "*" || entry == format!("{}:{id}", partition.index));
            is_listed
                && world.cluster.brokers[&id]
                    .configs
                    .as_ref()
                    .unwrap()
                    .contains_key(rate)
        })
}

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
        let running = world.cluster.partitions().flat_map(|moving| {
            let replicas = moving
                .replicas
                .iter()
                .filter(|replica| replica.broker == id);
            let copies = replicas.flat_map(|replica| {
                [
                    replica.log.filter(|_| replica.is_adding),
                    replica.future_log,
                ]
            });
            let online = moving.replicas.iter().filter(|replica| !replica.is_offline);
            let size_bytes = online
                .map(|replica| replica.log.unwrap().size_bytes)
                .max()
                .unwrap_or(0);
            copies
                .flatten()
                .filter(|log| log.dir == index)
                .map(move |log| size_bytes.saturating_sub(log.size_bytes))
        });
        let started = incoming.entry((id, index)).or_default();
        *started += partition.size_bytes();
        let used_bytes = dir.total_bytes - dir.usable_bytes + running.sum::<u64>() + *started;
        let percent = if change.cause == Cause::Repair {
            90
        } else {
            80
        };
        // Other files, here the removed logs, do not make a directory full whose logs are tiny
        // (decision 30).
        let replicas = world
            .cluster
            .partitions()
            .flat_map(|partition| &partition.replicas);
        let logs = replicas
            .filter(|replica| replica.broker == id)
            .filter_map(|replica| replica.log);
        let log_bytes: u64 = logs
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
        let mut blocked = round.status.plan.blocked.iter();
        let is_unsafe = blocked
            .any(|it| it.reason == Reason::NoLeader || it.message.contains("cannot be cancelled"));
        assert!(
            !is_full || is_cancelled || is_unsafe,
            "invariant 4: {name} continues"
        );
    }
}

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
