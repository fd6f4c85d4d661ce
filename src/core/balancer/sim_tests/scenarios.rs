//! Simulations of single operations, and of the known failures of other balancers.

use std::collections::BTreeSet;

use campaign_size::campaign_size;
use fastrand::Rng;
use ottla_base::{TopicIdPartition, TopicPartition};
use ottla_config::balancer::{Directive, MoveDirective, PREFIX};

use super::Simulation;
use super::world::{CORDONED, FOLLOWER_RATE, World};
use crate::planner::target_tests::{balanced, check_targets, grow, lower_bound_bytes, unevenness};
use crate::test_clusters::{GIB, MIB, TIB, broker, for_each_seed};
use crate::{Action, Balancer, Cause, Cluster, ConfigChange, Reason, Round};

const HOUR_S: u64 = 3600;
const ALL: &str = "new-brokers,dead-brokers,disks,racks,leaders,load";

impl Simulation {
    fn enable(&mut self, kinds: &str) {
        self.checks.has_command = true;
        self.world.set_default(format!("{PREFIX}auto"), kinds);
    }

    fn request(&mut self, directive: &Directive) {
        self.checks.has_command = true;
        self.world.request(directive);
    }

    /// Makes terabytes move within a few rounds.
    fn with_fast_copies(cluster: Cluster) -> Self {
        let mut simulation = Self::new(cluster);
        simulation
            .world
            .set_default(format!("{PREFIX}rate"), 100 * GIB);
        simulation
    }

    fn usage_percent(&self, broker: i32, dir: usize) -> u64 {
        let dir = &self.world.cluster.brokers[&broker].dirs[dir];
        100 - 100 * dir.usable_bytes / dir.total_bytes
    }
}

fn reasons(round: &Round) -> Vec<Reason> {
    round
        .status
        .plan
        .blocked
        .iter()
        .map(|blocked| blocked.reason)
        .collect()
}

/// Returns brokers of 1 TiB with twelve partitions of 10 GiB on the first three.
fn small_cluster(racks: &str) -> Simulation {
    let mut cluster = Cluster::with_racks(racks, TIB);
    cluster.add_assignment(
        &[&[1, 2, 3][..], &[2, 3, 1], &[3, 1, 2]].repeat(4),
        10 * GIB,
    );
    Simulation::new(cluster)
}

/// Returns a small cluster with a request to drain the first of two log directories of broker 1.
fn draining_directory() -> Simulation {
    let mut simulation = small_cluster("---");
    let brokers = &mut simulation.world.cluster.brokers;
    brokers.insert(1, broker(None, &[TIB, TIB]));
    simulation.request(&Directive::DrainDir(1, "/data/0".to_owned()));
    simulation
}

/// Each round plans again, with fewer partitions to choose from.
#[test]
fn executed_plans_copy_few_bytes() {
    let results = for_each_seed(campaign_size(1, 3), |seed| {
        let (brokers, added) = [(3, 6), (6, 1), (6, 3)][seed as usize % 3];
        let mut cluster = balanced(
            &mut Rng::with_seed(seed),
            brokers,
            600,
            [1.5, 2.0][seed as usize % 2],
        );
        grow(&mut cluster, added);
        let bound = lower_bound_bytes(&cluster);

        let mut simulation = Simulation::with_fast_copies(cluster);
        simulation.request(&Directive::Balance);
        assert!(simulation.run_until_quiet(HOUR_S, false).status.is_idle);
        assert!(simulation.world.cluster.directives.is_empty());

        (
            simulation.world.copied_bytes as f64 / bound,
            unevenness(&simulation.world.cluster),
        )
    });
    check_targets(&results, results.len() / 20);
}

/// The figures are one round old and have 20 % of noise, and the topics have their daily peaks at
/// different hours.
#[test]
fn noise_and_daily_cycles_cause_no_oscillation() {
    for_each_seed(1, |seed| {
        let mut random = Rng::with_seed(seed);
        let mut cluster = Cluster::with_racks("abcabc", 0);
        cluster.add_workload(&mut random, 400, 1.5);
        grow(&mut cluster, 2);
        let peaks: Vec<f64> = cluster.topics.iter().map(|_| 6.0 * random.f64()).collect();
        let mut simulation = Simulation::with_fast_copies(cluster);
        simulation.enable(ALL);

        let mut departures = BTreeSet::new();
        let mut seconds = 0;
        let days = campaign_size(2, 7);
        while simulation.world.now_ms < days * 24 * HOUR_S * 1000 {
            // Scale the observed traffic by the daily cycle and by noise.
            let mut observed = simulation.world.observe();
            let hour = (simulation.world.now_ms / 1000 - seconds) as f64 / HOUR_S as f64;
            for (topic, peak) in observed.topics.iter_mut().zip(&peaks) {
                for traffic in topic
                    .partitions
                    .iter_mut()
                    .filter_map(|partition| partition.traffic.as_mut())
                {
                    let cycle = 1.0 + 0.5 * ((hour - peak) / 24.0 * std::f64::consts::TAU).cos();
                    let factor = cycle * (0.8 + 0.4 * random.f64());
                    traffic.produced_bytes_per_s =
                        (traffic.produced_bytes_per_s as f64 * factor) as u64;
                    traffic.consumed_bytes_per_s =
                        (traffic.consumed_bytes_per_s as f64 * factor) as u64;
                }
            }

            let round = simulation.plan(&observed, false);
            simulation.execute(&observed, &round, usize::MAX);

            for change in &round.started {
                let replica = |broker: i32| (change.topic.clone(), change.partition, broker);
                assert!(
                    change.copied_bytes == 0 || hour < 24.0,
                    "seed {seed}: a copy after {hour} hours"
                );
                assert!(
                    change.added().all(|id| !departures.contains(&replica(id))),
                    "seed {seed}: {change:?} returns"
                );
                departures.extend(
                    change
                        .from
                        .iter()
                        .filter(|id| !change.to.contains(id))
                        .map(|id| replica(*id)),
                );
            }

            seconds = if round.status.is_idle { 1200 } else { 60 };
            simulation.world.advance(seconds);
        }

        assert!(
            departures.len() > 100,
            "the new brokers have not been filled"
        );
    });
}

#[test]
fn a_repair_waits_and_copies_only_the_lost_bytes() {
    let mut simulation =
        Simulation::with_fast_copies(balanced(&mut Rng::with_seed(1), 9, 300, 1.5));
    simulation.enable("new-brokers,dead-brokers,disks,racks,leaders");
    let lost_bytes = simulation.world.cluster.bytes_on(5);

    simulation.world.set_fenced(5, true);
    // The repair starts after 30 minutes.
    for _ in 0..30 {
        let round = simulation.step(60, false);
        assert_eq!(
            (reasons(&round), round.actions),
            (vec![Reason::Waiting], vec![])
        );
    }

    assert!(simulation.run_until_quiet(600, false).status.is_idle);
    assert_eq!(
        (
            simulation.world.copied_bytes,
            simulation.world.cluster.bytes_on(5)
        ),
        (lost_bytes, 0)
    );
    assert!(
        simulation.world.cluster.brokers.contains_key(&5),
        "only a decommission unregisters"
    );
}

/// `ottla reassign apply --throttle` starts any number of moves with the directives of the
/// balancer.
#[test]
fn other_moves_do_not_delay_a_repair() {
    for count in [4, 500] {
        let mut cluster = Cluster::with_racks("---", 10 * TIB);
        cluster.add_assignment(&[&[1, 3]], GIB);
        let topic = cluster.add_assignment(&[&[2, 1][..]].repeat(count), GIB);
        let topic_id = topic.id;
        let mut directives = vec![Directive::Drain(3)];
        for moving in &mut topic.partitions {
            moving.leader = Some(1);
            moving.replicas[0].is_adding = true;
            moving.replicas[0].is_in_sync = false;
            directives.push(Directive::Move(MoveDirective {
                partition: TopicIdPartition {
                    topic_id,
                    partition: moving.index,
                },
                target: vec![2, 1],
                throttled_leaders: Vec::new(),
                throttled_followers: Vec::new(),
            }));
        }
        cluster.directives.extend(directives);

        let mut world = World::new(cluster);
        world.set_fenced(3, true);
        let started = Balancer::default().round(&world.observe(), 0).started;
        assert_eq!(
            started.first().map(|one| one.cause),
            Some(Cause::Repair),
            "{count}"
        );
    }
}

#[test]
fn a_repair_needs_no_figures() {
    let mut simulation = small_cluster("----");
    simulation.request(&Directive::Drain(3));
    simulation.world.set_fenced(3, true);

    let mut observed = simulation.world.observe();
    observed
        .brokers
        .values_mut()
        .for_each(|broker| broker.dirs.clear());
    for partition in observed.partitions_mut() {
        partition.traffic = None;
        partition
            .replicas
            .iter_mut()
            .for_each(|replica| replica.log = None);
    }

    let round = simulation.balancer.round(&observed, 0);
    assert_eq!(
        (round.started.len(), round.started[0].cause),
        (12, Cause::Repair)
    );
}

#[test]
fn an_outage_of_a_zone_moves_no_bytes() {
    for brokers in [3, 4, 9] {
        let mut simulation = Simulation::new(balanced(&mut Rng::with_seed(1), brokers, 100, 1.5));
        simulation.enable(ALL);

        let zone: Vec<i32> = (2..=brokers as i32).step_by(3).collect();
        for &id in &zone {
            simulation.world.set_fenced(id, true);
        }

        let rounds: Vec<Round> = (0..24).map(|_| simulation.step(300, false)).collect();
        let expected = [
            (3, Reason::TooFewBrokers),
            (4, Reason::Racks),
            (9, Reason::TooManyFailures),
        ];
        assert!(
            expected
                .iter()
                .any(|(count, reason)| *count == brokers && reasons(&rounds[23]) == [*reason])
        );
        assert!(rounds.iter().all(|round| round.actions.is_empty()));
    }
}

#[test]
fn a_drained_broker_is_unregistered_after_it_has_stopped() {
    let mut simulation = small_cluster("-----");
    for id in [1, 2] {
        simulation.request(&Directive::Drain(id));
    }

    let last = simulation.run_until_quiet(60, false);
    assert_eq!(
        (last.status.drained_brokers, simulation.world.copied_bytes),
        (vec![1, 2], 240 * GIB)
    );
    assert!(!simulation.world.takes_replicas(1), "cordoned");

    let configs = simulation.world.cluster.brokers[&1].configs.clone();
    simulation.world.set_fenced(1, true);
    simulation.run_until_quiet(60, false);
    assert_eq!(
        simulation.world.cluster.directives,
        BTreeSet::from([Directive::Drain(2)])
    );
    assert!(!simulation.world.cluster.brokers.contains_key(&1));

    // Apache Kafka keeps the configs of an unregistered broker, so a new one with its id starts
    // cordoned.
    simulation.world.cluster.brokers.insert(
        1,
        crate::Broker {
            configs,
            ..broker(None, &[TIB])
        },
    );

    simulation.enable("new-brokers");
    for _ in 0..10 {
        simulation.step(60, false);
    }
    simulation.run_until_quiet(60, false);
    assert_eq!(simulation.world.cluster.bytes_on(1), 90 * GIB);
    assert_eq!(
        simulation.world.cluster.brokers[&1].configs,
        Some([].into())
    );
}

#[test]
fn a_move_to_a_dead_destination_gets_another_one() {
    let mut simulation = small_cluster("-----");
    simulation.request(&Directive::Drain(3));

    let first = simulation.step(1, false).started.remove(0);
    let dead = first.added().next().unwrap();
    simulation.world.set_fenced(dead, true);
    let name = TopicPartition::new(first.topic, first.partition);

    for _ in 0..12 {
        simulation.step(10, false);
    }
    assert!(
        !simulation
            .world
            .partition(&name)
            .unwrap()
            .brokers()
            .contains(&dead)
    );
    assert_eq!(
        simulation.run_until_quiet(60, false).status.drained_brokers,
        [3]
    );
}

#[test]
fn a_move_to_a_hanging_disk_gets_another_destination_after_a_minute() {
    let mut simulation = small_cluster("-----");
    simulation.request(&Directive::Drain(3));
    let first = simulation.step(1, false).started.remove(0);

    let mut cluster = simulation.world.cluster.clone();
    let mut balancer = crate::Balancer::default();
    let destination = first.added().next().unwrap();
    cluster
        .brokers
        .get_mut(&destination)
        .unwrap()
        .has_hanging_disk = true;

    let mut cancels = |now_ms| {
        let actions = balancer.round(&cluster, now_ms).actions;
        actions.iter().any(|action| {
            matches!(
                action,
                crate::Action::Reassign(changes) if changes.iter().any(|one| one.target.is_none())
            )
        })
    };
    assert_eq!([0, 59_999, 60_000].map(&mut cancels), [false, false, true]);
}

#[test]
fn a_full_directory_sheds_to_its_neighbour_first_and_only_once() {
    let mut cluster = Cluster::with_racks("----", TIB);
    cluster
        .brokers
        .insert(1, broker(None, &[135 * GIB, 15 * GIB]));
    cluster.add_assignment(&[&[1, 2, 3][..]; 12], 10 * GIB);
    let mut simulation = Simulation::new(cluster);
    simulation.enable("disks");

    let started: Vec<_> = (0..100)
        .flat_map(|_| simulation.step(10, false).started)
        .collect();
    let destinations: Vec<_> = started
        .iter()
        .map(|change| (change.to[0], change.dirs.len()))
        .collect();
    assert_eq!(destinations, [(1, 1), (4, 0)]);
    assert_eq!(simulation.usage_percent(1, 0), 75);
}

#[test]
fn two_full_directories_do_not_exchange_replicas() {
    let mut cluster = Cluster::with_racks("--", 100 * GIB);
    cluster.add_assignment(&[&[1][..]; 43], 2 * GIB);
    cluster.add_assignment(&[&[2][..]; 43], 2 * GIB);
    let mut simulation = Simulation::new(cluster);
    simulation.enable("disks");

    assert_eq!(reasons(&simulation.step(10, false)), [Reason::NoSpace; 2]);

    // Retention frees some space while both are still shedding.
    simulation
        .world
        .cluster
        .topics
        .iter_mut()
        .for_each(|topic| topic.partitions.truncate(38));
    simulation.world.settle();
    assert!(simulation.step(10, false).status.is_idle);
}

#[test]
fn growing_partitions_do_not_fill_a_small_destination() {
    let mut cluster = Cluster::with_racks("---", 4 * TIB);
    cluster.add_brokers("-", 60 * GIB);
    cluster.add_brokers("-", 4 * TIB);
    let partitions =
        (0..12).map(|index| crate::test_clusters::partition(index, &[1, 2, 3], 10 * GIB, 4 * MIB));
    cluster.add_topic(partitions.collect());

    let mut simulation = Simulation::new(cluster);
    simulation.world.grows = true;
    simulation.request(&Directive::Drain(3));

    assert_eq!(
        simulation.run_until_quiet(10, false).status.drained_brokers,
        [3]
    );
    assert!((1..80).contains(&simulation.usage_percent(4, 0)));
}

#[test]
fn a_drained_directory_stays_cordoned_until_it_is_removed() {
    let mut simulation = draining_directory();

    let last = simulation.run_until_quiet(60, false);
    assert_eq!(last.status.drained_dirs, [(1, "/data/0".to_owned())]);

    let node = simulation.world.cluster.brokers.get_mut(&1).unwrap();
    assert_eq!(node.configs.as_ref().unwrap()[CORDONED], "/data/0");
    node.dirs[0].path = "/data/new".to_owned();
    simulation.run_until_quiet(60, false);
    simulation
        .checks
        .only_foreign_configs_remain(&simulation.world);
}

#[test]
fn the_rate_includes_the_writes_unless_an_operator_has_set_it() {
    let busy = || {
        let mut cluster = Cluster::with_racks("--", TIB);
        cluster.add_topic(vec![crate::test_clusters::partition(
            0,
            &[1],
            GIB,
            20 * MIB,
        )]);
        let mut simulation = Simulation::new(cluster);
        simulation.request(&Directive::Drain(1));
        simulation.request(&Directive::Limit(10 * MIB));
        simulation
    };

    assert_eq!(
        busy().run_until_quiet(10, false).status.drained_brokers,
        [1]
    );

    let mut simulation = busy();
    let rate = ConfigChange::set(FOLLOWER_RATE, 10 * MIB);
    simulation
        .world
        .execute(&Action::AlterBroker(2, vec![rate]));
    simulation.step(10, false);
    assert_eq!(reasons(&simulation.step(10, false)), [Reason::WriteRate]);
}

#[test]
fn a_move_without_effect_is_reported_and_retried() {
    let mut simulation = small_cluster("----");
    simulation.request(&Directive::Drain(3));
    let observed = simulation.world.observe();

    // The actions are never executed, so each round observes the same cluster.
    let mut round = |seconds: u64| simulation.balancer.round(&observed, seconds * 1000);
    let started = [0, 10, 20].map(|seconds| round(seconds).started);
    assert!(started.iter().all(|moves| *moves == started[0]));

    assert_eq!(reasons(&round(30)), [Reason::Rejected]);
    assert_eq!(round(100).started, started[0]);
}

#[test]
fn failed_rounds_do_not_delay_a_move() {
    let mut simulation = small_cluster("----");
    simulation.request(&Directive::Drain(3));
    let observed = simulation.world.observe();
    for seconds in 0..5 {
        assert!(
            !simulation
                .balancer
                .round(&observed, seconds * 1000)
                .started
                .is_empty()
        );
        simulation.balancer.round_failed();
    }
}

#[test]
fn only_automatic_requests_wait_for_the_cooldown() {
    for has_command in [false, true] {
        let mut cluster = Cluster::with_racks("--", TIB);
        cluster.add_assignment(&[&[1][..]; 12], 10 * GIB);
        let mut simulation = Simulation::new(cluster);
        simulation.request(&Directive::Balance);
        assert!(simulation.run_until_quiet(60, false).status.is_idle);

        simulation.world.cluster.add_brokers("-", TIB);
        simulation.enable("new-brokers");
        simulation.run_until_quiet(60, false);
        simulation.world.advance(HOUR_S);
        assert_eq!(
            reasons(&simulation.run_until_quiet(60, false)),
            [Reason::Waiting]
        );

        if has_command {
            simulation.request(&Directive::Balance);
        } else {
            simulation.world.advance(6 * HOUR_S);
        }
        assert!(simulation.run_until_quiet(60, false).status.is_idle);
        assert_eq!(simulation.world.cluster.bytes_on(3), 40 * GIB);
    }
}

#[test]
fn a_fill_stays_open_while_it_is_held_up() {
    let mut simulation = small_cluster("----");
    simulation.request(&Directive::Fill(4));

    let mut observed = simulation.world.observe();
    observed
        .partitions_mut()
        .for_each(|partition| partition.replicas[1].is_in_sync = false);

    let mut outcome = |observed: &Cluster| {
        let round = simulation.balancer.round(observed, 0);
        (reasons(&round), round.actions.len())
    };
    assert_eq!(outcome(&observed), (vec![Reason::Waiting], 0));

    observed = simulation.world.observe();
    observed.brokers.get_mut(&4).unwrap().dirs[0].usable_bytes = GIB;
    assert_eq!(outcome(&observed), (vec![Reason::NoSpace], 0));

    observed = simulation.world.observe();
    observed.brokers.get_mut(&1).unwrap().dirs[0].is_cordoned = true;
    assert_eq!(outcome(&observed), (vec![Reason::Cordoned], 0));

    observed = simulation.world.observe();
    observed.brokers.get_mut(&4).unwrap().rack = Some("a".to_owned());
    assert_eq!(outcome(&observed), (vec![Reason::Racks], 0));
}

#[test]
fn the_cordon_of_a_stuck_drain_does_not_block_a_repair() {
    let mut simulation = small_cluster("abcb");
    simulation.request(&Directive::Drain(1));
    assert_eq!(
        reasons(&simulation.run_until_quiet(10, false)),
        [Reason::Racks]
    );

    simulation.request(&Directive::Drain(2));
    simulation.world.set_fenced(2, true);
    simulation.run_until_quiet(60, false);
    assert_eq!(simulation.world.cluster.bytes_on(4), 120 * GIB);
    assert!(!simulation.world.takes_replicas(1), "cordoned again");
}

#[test]
fn a_move_out_of_a_cordoned_directory_is_cancelled_when_its_destination_is_full() {
    let mut simulation = draining_directory();
    simulation.step(1, false);

    // The move remains the balancer's across a restart of its broker.
    simulation.world.set_fenced(1, true);
    assert_eq!(reasons(&simulation.step(1, false)), [Reason::Waiting]);
    simulation.world.set_fenced(1, false);

    simulation.world.cluster.brokers.get_mut(&1).unwrap().dirs[1].total_bytes = GIB;
    simulation.world.settle();
    let rounds = [0; 3].map(|seconds| simulation.step(seconds, false));
    assert_eq!(rounds.map(|round| round.status.running.len()), [4, 4, 0]);
}

#[test]
fn cleared_throttle_lists_are_restored() {
    let mut simulation = small_cluster("----");
    simulation.request(&Directive::Drain(3));
    simulation.step(1, false);

    let list = std::mem::take(&mut simulation.world.cluster.topics[0].throttled_followers);
    simulation.step(1, false);
    assert!(!list.is_empty() && list == simulation.world.cluster.topics[0].throttled_followers);
}
