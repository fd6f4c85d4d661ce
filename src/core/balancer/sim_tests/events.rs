//! Random clusters, and the random events that happen to them between the balancer's rounds.
//!
//! There are four kinds of events: failures, recoveries, changes that an operator makes without the
//! balancer, and commands to the balancer. Tables of weights determine how often each one occurs.
//!
//! A *directive* is a dynamic config with a request to the balancer, or with a record of one of its
//! moves.

use fastrand::Rng;
use ottla_base::{TopicPartition, Uuid};
use ottla_config::balancer::{Automation, Directive, PREFIX};

use super::Simulation;
use super::world::{CORDONED, FOLLOWER_RATE, LEADER_RATE, World};
use crate::test_clusters::{GIB, MIB, broker, partition};
use crate::{Action, Cluster, ConfigChange, Reassignment, Round};

const RACKS: [&str; 3] = ["a", "b", "c"];
/// The choices for a new topic, which most often gets three replicas.
const REPLICATION_FACTORS: [usize; 5] = [1, 2, 3, 3, 3];
/// Operators add brokers up to this number, and delete topics down to this number.
const BROKERS_MAX: usize = 10;
const TOPICS_MIN: usize = 2;
/// The log directory that every broker has.
const FIRST_DIR: &str = "/data/0";

/// An operator's throttle rate that is below the writes of most partitions.
const SLOW_RATE_BYTES_PER_S: u64 = 1000;
/// An operator's throttle rate that lets moves finish. The additional byte distinguishes it from
/// the balancer's round limits, because the balancer owns a rate whose value a directive records.
const FAST_RATE_BYTES_PER_S: u64 = 50 * MIB + 1;

#[derive(Clone, Copy)]
enum Event {
    Failure,
    OperatorChange,
    Command,
    Recovery,
    Nothing,
}

const EVENTS: [(Event, u8); 5] = [
    (Event::Failure, 1),
    (Event::OperatorChange, 1),
    (Event::Command, 1),
    (Event::Recovery, 1),
    (Event::Nothing, 6),
];

#[derive(Clone, Copy)]
enum Failure {
    OfflineDir,
    DamagedReplicas,
    FencedBroker,
    UnresponsiveBroker,
    Nothing,
}

const FAILURES: [(Failure, u8); 5] = [
    (Failure::OfflineDir, 1),
    (Failure::DamagedReplicas, 1),
    (Failure::FencedBroker, 3),
    (Failure::UnresponsiveBroker, 1),
    (Failure::Nothing, 2),
];

/// A change that an operator or another tool makes without the balancer.
#[derive(Clone, Copy)]
enum OperatorChange {
    AddBroker,
    AddTopic,
    DeleteTopic,
    SetRate,
    Cordon,
    ListThrottledReplicas,
    Reassign,
    Nothing,
}

const OPERATOR_CHANGES: [(OperatorChange, u8); 8] = [
    (OperatorChange::AddBroker, 2),
    (OperatorChange::AddTopic, 1),
    (OperatorChange::DeleteTopic, 1),
    (OperatorChange::SetRate, 1),
    (OperatorChange::Cordon, 1),
    (OperatorChange::ListThrottledReplicas, 1),
    (OperatorChange::Reassign, 1),
    (OperatorChange::Nothing, 1),
];

/// An operator's command to the balancer.
#[derive(Clone, Copy)]
enum Command {
    Drain,
    DrainDir,
    RelaxRacks,
    SetReplicationFactor,
    Balance,
    BalanceLeaders,
    Fill,
    LimitRate,
    Pause,
    StartMaintenance,
    SetAutomations,
    WithdrawRequest,
}

const COMMANDS: [(Command, u8); 12] = [
    (Command::Drain, 1),
    (Command::DrainDir, 1),
    (Command::RelaxRacks, 1),
    (Command::SetReplicationFactor, 1),
    (Command::Balance, 1),
    (Command::BalanceLeaders, 1),
    (Command::Fill, 1),
    (Command::LimitRate, 1),
    (Command::Pause, 1),
    (Command::StartMaintenance, 1),
    (Command::SetAutomations, 2),
    (Command::WithdrawRequest, 2),
];

/// The rounds up to this one have no commands, so that they test the default settings.
const LAST_ROUND_WITHOUT_COMMANDS: usize = 20;

/// Returns a small cluster with random brokers, racks and topics.
pub fn random_cluster(random: &mut Rng) -> Cluster {
    let mut cluster = Cluster {
        supports_cordon: !one_in(random, 4),
        ..Cluster::default()
    };

    let rack_count = random.usize(..=RACKS.len());
    for _ in 0..random.usize(3..=8) {
        add_broker(&mut cluster, rack_count, random);
    }
    for _ in 0..random.usize(2..=6) {
        add_topic(&mut cluster, random);
    }
    cluster
}

/// Applies at most one random event before the round with this index.
pub fn random_event(simulation: &mut Simulation, round_index: usize, random: &mut Rng) {
    match choose_weighted(random, &EVENTS) {
        Event::Failure => inject_failure(&mut simulation.world, random),
        Event::OperatorChange => make_operator_change(simulation, random),
        Event::Command if round_index <= LAST_ROUND_WITHOUT_COMMANDS => {}
        Event::Command => give_command(simulation, random),
        Event::Recovery => recover(&mut simulation.world, random),
        Event::Nothing => {}
    }
}

/// Lets another tool reassign one of the partitions that a round is about to move.
pub fn competing_reassignment(world: &mut World, round: &Round, random: &mut Rng) {
    let Some(change) = random.choice(&round.started) else {
        return;
    };

    // With the same target, the balancer could not tell the reassignment from its own.
    let id = any_broker(world, random);
    if !change.to.contains(&id) {
        let partition = TopicPartition::new(change.topic.as_str(), change.partition);
        replace_last_replica(world, partition, id);
    }
}

/// Removes what could keep the balancer from finishing: failures, maintenance, the pause, and slow
/// throttle rates.
pub fn heal(simulation: &mut Simulation) {
    let world = &mut simulation.world;
    let ids: Vec<i32> = world.cluster.brokers.keys().copied().collect();
    for id in ids {
        world.withdraw(&Directive::Maintenance(id));
        let broker = world.cluster.brokers.get_mut(&id).unwrap();
        broker.is_fenced = false;
        for dir in &mut broker.dirs {
            dir.is_offline = false;
        }
    }

    for partition in world.cluster.partitions_mut() {
        for replica in &mut partition.replicas {
            replica.is_damaged = false;
        }
    }
    world.withdraw(&Directive::Paused);
    world.unresponsive = None;

    for (id, key) in simulation.checks.foreign_rates() {
        set_foreign_config(simulation, id, &key, FAST_RATE_BYTES_PER_S.to_string());
    }
}

/// Adds a broker with the lowest free id. It has no rack if `rack_count` is 0.
fn add_broker(cluster: &mut Cluster, rack_count: usize, random: &mut Rng) {
    let id = (1..).find(|id| !cluster.brokers.contains_key(id)).unwrap();
    let dir_count = random.usize(1..=2);
    let dir_bytes: Vec<u64> = (0..dir_count).map(|_| random.u64(60..400) * GIB).collect();
    let rack = (rack_count > 0).then(|| RACKS[id as usize % rack_count]);

    let mut broker = broker(rack, &dir_bytes);
    broker.is_ottla = !one_in(random, 4);
    cluster.brokers.insert(id, broker);
}

/// Adds a topic whose replicas are placed without regard to racks.
fn add_topic(cluster: &mut Cluster, random: &mut Rng) {
    let mut usable_brokers: Vec<i32> = cluster
        .brokers
        .iter()
        .filter(|(_, broker)| !broker.dirs[0].is_cordoned && !broker.is_fenced)
        .map(|(id, _)| *id)
        .collect();

    let factor = choose(random, &REPLICATION_FACTORS).min(usable_brokers.len());
    let base_size_bytes = mostly_small(random, 8 * GIB);
    let written_bytes_per_s = mostly_small(random, 2 * MIB);
    let partition_count = random.usize(1..=12);

    // Without a usable broker, the topic gets no partitions.
    let mut partitions = Vec::new();
    if !usable_brokers.is_empty() {
        for index in 0..partition_count {
            random.shuffle(&mut usable_brokers);
            let replicas = &usable_brokers[..factor];
            // Adding the index gives each partition a different size.
            let size_bytes = base_size_bytes + index as u64;
            partitions.push(partition(index, replicas, size_bytes, written_bytes_per_s));
        }
    }
    cluster.add_topic(partitions);
}

fn inject_failure(world: &mut World, random: &mut Rng) {
    let id = any_broker(world, random);

    match choose_weighted(random, &FAILURES) {
        Failure::OfflineDir => {
            if let Some(broker) = world.cluster.brokers.get_mut(&id)
                && broker.dirs.len() > 1
            {
                let dir = random.usize(..broker.dirs.len());
                broker.dirs[dir].is_offline = true;
            }
        }
        Failure::DamagedReplicas => {
            for partition in world.cluster.partitions_mut() {
                for replica in &mut partition.replicas {
                    replica.is_damaged |= one_in(random, 30);
                }
            }
        }
        Failure::FencedBroker => world.set_fenced(id, true),
        Failure::UnresponsiveBroker => world.unresponsive = Some(id),
        Failure::Nothing => {}
    }

    world.settle();
}

/// Makes the unresponsive broker respond again, and may unfence a broker.
fn recover(world: &mut World, random: &mut Rng) {
    world.unresponsive = None;

    let fenced: Vec<i32> = world
        .cluster
        .brokers
        .iter()
        .filter(|(_, broker)| broker.is_fenced)
        .map(|(id, _)| *id)
        .collect();
    let Some(id) = random.choice(fenced) else {
        return;
    };

    if random.bool() {
        world.withdraw(&Directive::Maintenance(id));
        world.set_fenced(id, false);
    }
}

fn make_operator_change(simulation: &mut Simulation, random: &mut Rng) {
    let world = &mut simulation.world;
    let id = any_broker(world, random);
    let Some(broker) = world.cluster.brokers.get(&id) else {
        return;
    };
    if broker.is_fenced {
        return;
    }

    match choose_weighted(random, &OPERATOR_CHANGES) {
        OperatorChange::AddBroker => {
            // The new broker gets a rack if the existing one has a rack.
            let rack_count = if broker.rack.is_some() {
                RACKS.len()
            } else {
                0
            };
            if world.cluster.brokers.len() < BROKERS_MAX {
                add_broker(&mut world.cluster, rack_count, random);
            }
        }
        OperatorChange::AddTopic => add_topic(&mut world.cluster, random),
        OperatorChange::DeleteTopic => delete_oldest_topic(&mut world.cluster),
        OperatorChange::SetRate => {
            let rate = choose(random, &[SLOW_RATE_BYTES_PER_S, FAST_RATE_BYTES_PER_S]);
            let key = choose(random, &[LEADER_RATE, FOLLOWER_RATE]);
            set_foreign_config(simulation, id, key, rate.to_string());
        }
        OperatorChange::Cordon => maybe_cordon(simulation, id, random),
        OperatorChange::ListThrottledReplicas => list_throttled_replicas(simulation, id, random),
        OperatorChange::Reassign => {
            if let Some(partition) = any_partition(world, random) {
                replace_last_replica(world, partition, id);
            }
        }
        OperatorChange::Nothing => {}
    }

    simulation.world.settle();
}

fn delete_oldest_topic(cluster: &mut Cluster) {
    if cluster.topics.len() > TOPICS_MIN {
        cluster.topics.remove(0);
    }
}

/// In half of the calls, cordons a broker or its first directory, unless it has a cordon already.
fn maybe_cordon(simulation: &mut Simulation, id: i32, random: &mut Rng) {
    let cluster = &simulation.world.cluster;
    let has_cordon = cluster.brokers[&id].dirs.iter().any(|dir| dir.is_cordoned);
    if !cluster.supports_cordon || has_cordon {
        return;
    }

    if random.bool() {
        let dirs = choose(random, &["*", FIRST_DIR]);
        set_foreign_config(simulation, id, CORDONED, dirs.to_owned());
    }
}

/// Sets both lists of throttled replicas of a random topic: to all replicas, or to those of its
/// first two partitions on the broker `id`.
fn list_throttled_replicas(simulation: &mut Simulation, id: i32, random: &mut Rng) {
    let cluster = &mut simulation.world.cluster;
    let topic = random.choice(&mut cluster.topics).unwrap();

    // If the balancer had added the same entry, it would take the operator's entry for its own.
    let is_moving_topic = cluster.directives.iter().any(|directive| match directive {
        Directive::Move(directive) => directive.partition.topic_id == topic.id,
        _ => false,
    });
    if is_moving_topic {
        return;
    }

    let list = if random.bool() {
        "*".to_owned()
    } else {
        format!("0:{id},1:{id}")
    };
    topic.throttled_leaders = list.clone();
    topic.throttled_followers = list.clone();
    simulation
        .checks
        .foreign_lists
        .insert(topic.name.clone(), list);
}

/// Sets a broker config as the operator, and records that the balancer must not change it.
fn set_foreign_config(simulation: &mut Simulation, id: i32, key: &str, value: String) {
    let foreign_configs = &mut simulation.checks.foreign_configs;
    foreign_configs.insert((id, key.to_owned()), value.clone());

    let action = Action::AlterBroker(id, vec![ConfigChange::set(key, value)]);
    simulation.world.execute(&action);
}

/// Starts a reassignment of another tool, which moves the last replica of a partition to `broker`.
fn replace_last_replica(world: &mut World, partition: TopicPartition, broker: i32) {
    let expected = world.partition(&partition).unwrap().brokers();
    let mut target = expected.clone();
    *target.last_mut().unwrap() = broker;

    // The balancer would take a reassignment with the target of a directive for its own.
    let is_target_of_balancer = world
        .cluster
        .directives
        .iter()
        .any(|directive| match directive {
            Directive::Move(directive) => directive.target == target,
            _ => false,
        });
    if expected.contains(&broker) || is_target_of_balancer {
        return;
    }

    world.reassign(&Reassignment {
        partition,
        expected,
        target: Some(target),
    });
    world.settle();
}

/// Makes or withdraws a request to the balancer, or changes its automations.
fn give_command(simulation: &mut Simulation, random: &mut Rng) {
    simulation.checks.has_command = true;
    let world = &mut simulation.world;
    let id = any_broker(world, random);
    let topic_id = random.choice(&world.cluster.topics).unwrap().id;

    match choose_command(&world.cluster, id, topic_id, random) {
        Command::Drain => world.request(&Directive::Drain(id)),
        Command::DrainDir => world.request(&Directive::DrainDir(id, FIRST_DIR.to_owned())),
        Command::RelaxRacks => world.request(&Directive::RelaxRacks(id)),
        Command::SetReplicationFactor => {
            world.request(&Directive::Replicas(topic_id, random.usize(1..=4)));
        }
        Command::Balance => world.request(&Directive::Balance),
        Command::BalanceLeaders => world.request(&Directive::BalanceLeaders),
        Command::Fill => world.request(&Directive::Fill(id)),
        Command::LimitRate => world.request(&Directive::Limit(random.u64(20..100) * MIB)),
        Command::Pause => world.request(&Directive::Paused),
        Command::StartMaintenance => {
            world.set_fenced(id, true);
            world.request(&Directive::Maintenance(id));
        }
        Command::SetAutomations => set_random_automations(world, random),
        Command::WithdrawRequest => withdraw_pause_or_drain(world, random),
    }
}

/// Chooses a command for a broker and a topic. One that does not apply becomes a withdrawal.
fn choose_command(cluster: &Cluster, id: i32, topic_id: Uuid, random: &mut Rng) -> Command {
    let has_factor_request = cluster.directives.iter().any(|directive| match directive {
        Directive::Replicas(requested_id, _) => *requested_id == topic_id,
        _ => false,
    });

    let command = choose_weighted(random, &COMMANDS);
    let applies = match command {
        Command::RelaxRacks => cluster.directives.contains(&Directive::Drain(id)),
        Command::SetReplicationFactor => !has_factor_request,
        // A pause keeps all moves from starting, so it occurs only half as often.
        Command::Pause => random.bool(),
        Command::StartMaintenance => cluster.brokers.contains_key(&id),
        _ => true,
    };

    if applies {
        command
    } else {
        Command::WithdrawRequest
    }
}

/// Enables about three quarters of the automations, and disables the others.
fn set_random_automations(world: &mut World, random: &mut Rng) {
    let mut names = Vec::new();
    for automation in Automation::ALL {
        if !one_in(random, 4) {
            names.push(automation.name());
        }
    }
    world.set_default(format!("{PREFIX}auto"), names.join(","));
}

fn withdraw_pause_or_drain(world: &mut World, random: &mut Rng) {
    let requests: Vec<Directive> = world
        .cluster
        .directives
        .iter()
        .filter(|directive| {
            matches!(
                directive,
                Directive::Paused | Directive::Drain(_) | Directive::DrainDir(..)
            )
        })
        .cloned()
        .collect();

    if let Some(request) = random.choice(&requests) {
        world.withdraw(request);
    }
}

/// Returns the id of a random registered broker, or 1 if there is none.
fn any_broker(world: &World, random: &mut Rng) -> i32 {
    random
        .choice(world.cluster.brokers.keys().copied())
        .unwrap_or(1)
}

fn any_partition(world: &World, random: &mut Rng) -> Option<TopicPartition> {
    let topic = random.choice(&world.cluster.topics)?;
    let partition = random.choice(&topic.partitions)?;
    Some(TopicPartition::new(topic.name.as_str(), partition.index))
}

/// Returns true with a probability of 1 in `count`.
pub fn one_in(random: &mut Rng, count: u8) -> bool {
    random.u8(..count) == 0
}

pub fn choose<T: Copy>(random: &mut Rng, choices: &[T]) -> T {
    choices[random.usize(..choices.len())]
}

/// Returns one of the choices, with a probability that is proportional to its weight.
fn choose_weighted<T: Copy>(random: &mut Rng, choices: &[(T, u8)]) -> T {
    let total: u8 = choices.iter().map(|&(_, weight)| weight).sum();

    let mut remaining = random.u8(..total);
    for &(choice, weight) in choices {
        if remaining < weight {
            return choice;
        }
        remaining -= weight;
    }
    unreachable!("the random number is below the sum of the weights")
}

/// Returns a number below `limit` that has been halved up to five times.
fn mostly_small(random: &mut Rng, limit: u64) -> u64 {
    let number = random.u64(..limit);
    let halvings = random.u8(..6);
    number >> halvings
}
