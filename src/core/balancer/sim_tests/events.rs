//! Random clusters, and what happens to them.

use fastrand::Rng;
use ottla_base::TopicPartition;
use ottla_config::balancer::{Automation, Directive, PREFIX};

use super::Simulation;
use super::world::{CORDONED, FOLLOWER_RATE, LEADER_RATE, World};
use crate::test_clusters::{GIB, MIB, broker, partition};
use crate::{Action, Cluster, ConfigChange, Reassignment, Round};

pub fn cluster(random: &mut Rng) -> Cluster {
    let mut cluster = Cluster {
        supports_cordon: random.u8(..4) > 0,
        ..Cluster::default()
    };

    let racks = random.usize(..=3);
    for _ in 0..random.usize(3..=8) {
        add_broker(&mut cluster, racks, random);
    }
    for _ in 0..random.usize(2..=6) {
        add_topic(&mut cluster, random);
    }
    cluster
}

fn add_broker(cluster: &mut Cluster, racks: usize, random: &mut Rng) {
    let id = (1..).find(|id| !cluster.brokers.contains_key(id)).unwrap();
    let dirs: Vec<u64> = (0..random.usize(1..=2))
        .map(|_| random.u64(60..400) * GIB)
        .collect();
    let rack = (racks > 0).then(|| ["a", "b", "c"][id as usize % racks]);

    let mut broker = broker(rack, &dirs);
    broker.is_ottla = random.u8(..4) > 0;
    cluster.brokers.insert(id, broker);
}

/// Places the replicas without regard to racks.
fn add_topic(cluster: &mut Cluster, random: &mut Rng) {
    let usable = cluster
        .brokers
        .iter()
        .filter(|(_, broker)| !broker.dirs[0].is_cordoned && !broker.is_fenced);
    let mut brokers: Vec<i32> = usable.map(|(id, _)| *id).collect();

    let factor = [1, 2, 3, 3, 3][random.usize(..5)].min(brokers.len());
    let size_bytes = random.u64(..8 * GIB) >> random.u8(..6);
    let written = random.u64(..2 * MIB) >> random.u8(..6);

    let partitions = (0..random.usize(1..=12))
        .filter(|_| factor > 0)
        .map(|index| {
            random.shuffle(&mut brokers);
            partition(
                index,
                &brokers[..factor],
                size_bytes + index as u64,
                written,
            )
        });
    cluster.add_topic(partitions.collect());
}

fn any_broker(world: &World, random: &mut Rng) -> i32 {
    random
        .choice(world.cluster.brokers.keys().copied())
        .unwrap_or(1)
}

fn any_partition(world: &World, random: &mut Rng) -> Option<TopicPartition> {
    let topic = random.choice(&world.cluster.topics)?;
    Some(TopicPartition::new(
        topic.name.as_str(),
        random.choice(&topic.partitions)?.index,
    ))
}

/// May fail a directory, damage replicas, fence a broker or make it unresponsive.
pub fn failure(world: &mut World, random: &mut Rng) {
    let id = any_broker(world, random);
    match (random.u8(..8), world.cluster.brokers.get_mut(&id)) {
        (0, Some(broker)) if broker.dirs.len() > 1 => {
            broker.dirs[random.usize(..2)].is_offline = true
        }
        (1, _) => {
            for partition in world.cluster.partitions_mut() {
                for replica in &mut partition.replicas {
                    replica.is_damaged |= random.u8(..30) == 0;
                }
            }
        }
        (2..=4, _) => world.set_fenced(id, true),
        (5, _) => world.unresponsive = Some(id),
        _ => {}
    }
    world.settle();
}

/// Makes the unresponsive broker respond again, and may unfence a broker.
pub fn recovery(world: &mut World, random: &mut Rng) {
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

/// Ends all failures, pauses and the operator's rates.
pub fn heal(simulation: &mut Simulation) {
    let world = &mut simulation.world;
    for id in world.cluster.brokers.keys().copied().collect::<Vec<_>>() {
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

    // An operator's rate that equals the one in a directive would count as the balancer's.
    for (id, key) in simulation.checks.foreign_rates() {
        set_broker_config(simulation, id, &key, (50 * MIB + 1).to_string());
    }
}

/// Sets a config as the operator, and records that the balancer must not change it.
fn set_broker_config(simulation: &mut Simulation, id: i32, key: &str, value: String) {
    simulation
        .checks
        .foreign_configs
        .insert((id, key.to_owned()), value.clone());
    simulation.world.execute(&Action::AlterBroker(
        id,
        vec![ConfigChange::set(key, value)],
    ));
}

/// A change by an operator or another tool, without the balancer.
pub fn operator(simulation: &mut Simulation, random: &mut Rng) {
    let world = &mut simulation.world;
    let id = any_broker(world, random);
    let Some(broker) = world
        .cluster
        .brokers
        .get(&id)
        .filter(|broker| !broker.is_fenced)
    else {
        return;
    };

    match random.u8(..9) {
        0 | 1 if world.cluster.brokers.len() < 10 => {
            let racks = if broker.rack.is_some() { 3 } else { 0 };
            add_broker(&mut world.cluster, racks, random);
        }
        2 => add_topic(&mut world.cluster, random),
        3 if world.cluster.topics.len() > 2 => drop(world.cluster.topics.remove(0)),
        4 => {
            let rate = [1000, 50 * MIB + 1][random.usize(..2)].to_string();
            let key = [LEADER_RATE, FOLLOWER_RATE][random.usize(..2)];
            set_broker_config(simulation, id, key, rate);
        }
        5 if world.cluster.supports_cordon
            && !broker.dirs.iter().any(|dir| dir.is_cordoned)
            && random.bool() =>
        {
            let dirs = ["*", "/data/0"][random.usize(..2)];
            set_broker_config(simulation, id, CORDONED, dirs.to_owned());
        }
        6 => {
            let topic = random.choice(&mut world.cluster.topics).unwrap();
            // If both add the same entry, the balancer takes it for its own.
            let is_marked = |directive: &Directive| {
                matches!(
                    directive,
                    Directive::Move(it) if it.partition.topic_id == topic.id
                )
            };
            if !world.cluster.directives.iter().any(is_marked) {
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
        }
        7 => {
            if let Some(partition) = any_partition(world, random) {
                reassign(world, partition, id);
            }
        }
        _ => {}
    }
    simulation.world.settle();
}

/// Another tool reassigns a partition between the balancer's observation and its actions.
pub fn competing_reassignment(world: &mut World, round: &Round, random: &mut Rng) {
    let Some(change) = random.choice(&round.started) else {
        return;
    };

    // With the same target, the balancer cannot tell whose reassignment it is.
    let id = any_broker(world, random);
    if !change.to.contains(&id) {
        let partition = TopicPartition::new(change.topic.as_str(), change.partition);
        reassign(world, partition, id);
    }
}

/// Replaces the last replica of a partition, unless a directive of the balancer has that target.
fn reassign(world: &mut World, partition: TopicPartition, broker: i32) {
    let expected = world.partition(&partition).unwrap().brokers();
    let target = [&expected[..expected.len() - 1], &[broker]].concat();
    let is_marked = |directive: &Directive| {
        matches!(
            directive,
            Directive::Move(directive) if directive.target == target
        )
    };

    if !expected.contains(&broker) && !world.cluster.directives.iter().any(is_marked) {
        let target = Some(target);
        world.reassign(&Reassignment {
            partition,
            expected,
            target,
        });
        world.settle();
    }
}

/// An operator makes or withdraws a request to the balancer, or changes its automations.
pub fn command(simulation: &mut Simulation, random: &mut Rng) {
    simulation.checks.has_command = true;
    let world = &mut simulation.world;
    let id = any_broker(world, random);
    let topic = random.choice(&world.cluster.topics).unwrap().id;
    let has_factor = world
        .cluster
        .directives
        .iter()
        .any(|it| matches!(it, Directive::Replicas(of, _) if *of == topic));

    let directive = match random.u8(..14) {
        0 => Directive::Drain(id),
        1 => Directive::DrainDir(id, "/data/0".to_owned()),
        2 if world.cluster.directives.contains(&Directive::Drain(id)) => Directive::RelaxRacks(id),
        3 if !has_factor => Directive::Replicas(topic, random.usize(1..=4)),
        4 => Directive::Balance,
        5 => Directive::BalanceLeaders,
        6 => Directive::Fill(id),
        7 => Directive::Limit(random.u64(20..100) * MIB),
        8 if random.bool() => Directive::Paused,
        9 if world.cluster.brokers.contains_key(&id) => {
            world.set_fenced(id, true);
            Directive::Maintenance(id)
        }
        10 | 11 => {
            let kinds = Automation::ALL.into_iter().filter(|_| random.u8(..4) > 0);
            let kinds: Vec<_> = kinds.map(Automation::name).collect();
            return world.set_default(format!("{PREFIX}auto"), kinds.join(","));
        }
        _ => {
            let is_request = |directive: &&Directive| {
                matches!(
                    directive,
                    Directive::Paused | Directive::Drain(_) | Directive::DrainDir(..)
                )
            };
            let requests: Vec<Directive> = world
                .cluster
                .directives
                .iter()
                .filter(is_request)
                .cloned()
                .collect();
            if let Some(directive) = random.choice(&requests) {
                world.withdraw(directive);
            }
            return;
        }
    };
    world.request(&directive);
}
