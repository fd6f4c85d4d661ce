//! Simulations of single operations, and of the known failures of other balancers.
//!
//! A string such as `"abcb"` describes the brokers 1, 2, … of a cluster: each letter is the rack of
//! one broker, and `-` is a broker without a rack. The argument of `step` and `run_until_quiet` is
//! the number of seconds that pass after each round.

use std::collections::BTreeSet;

use campaign_size::campaign_size;
use fastrand::Rng;
use ottla_base::{TopicIdPartition, TopicPartition};
use ottla_config::balancer::{Directive, MoveDirective, PREFIX};

use super::Simulation;
use super::world::{CORDONED, FOLLOWER_RATE, World};
use crate::planner::target_tests::{balanced, check_targets, grow, lower_bound_bytes, unevenness};
use crate::test_clusters::{GIB, MIB, TIB, broker, for_each_seed, partition};
use crate::{Action, Balancer, Broker, Cause, Cluster, ConfigChange, Reason, Round};

const HOUR_S: u64 = 3600;
const ALL_AUTOMATIONS: &str = "new-brokers,dead-brokers,disks,racks,leaders,load";

/// Standard deviations of the logarithm of the topics' write rates in a random workload.
const MODERATE_SKEW: f64 = 1.5;
const HIGH_SKEW: f64 = 2.0;

impl Simulation {
    /// Sets `ottla.balancer.auto`.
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

    fn broker_mut(&mut self, id: i32) -> &mut Broker {
        self.world.cluster.brokers.get_mut(&id).unwrap()
    }

    fn usage_percent(&self, broker: i32, dir: usize) -> u64 {
        let dir = &self.world.cluster.brokers[&broker].dirs[dir];
        100 - 100 * dir.usable_bytes / dir.total_bytes
    }
}

/// Returns the reasons of the obstacles that a round reports.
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

/// Each round plans again, with fewer partitions to choose from. The moves of all rounds together
/// must still meet the targets for a single plan.
#[test]
fn executed_plans_copy_few_bytes() {
    let results = for_each_seed(campaign_size(1, 3), |seed| {
        let (initial_brokers, added_brokers) = [(3, 6), (6, 1), (6, 3)][seed as usize % 3];
        let skew = [MODERATE_SKEW, HIGH_SKEW][seed as usize % 2];
        let partitions = 600;
        let mut cluster = balanced(&mut Rng::with_seed(seed), initial_brokers, partitions, skew);
        grow(&mut cluster, added_brokers);
        let necessary_bytes = lower_bound_bytes(&cluster);

        let mut simulation = Simulation::with_fast_copies(cluster);
        simulation.request(&Directive::Balance);
        assert!(simulation.run_until_quiet(HOUR_S).status.is_idle);
        assert!(simulation.world.cluster.directives.is_empty());

        let copied_ratio = simulation.world.copied_bytes as f64 / necessary_bytes;
        (copied_ratio, unevenness(&simulation.world.cluster))
    });

    // The search is greedy, so one run in 20 may end slightly uneven.
    let misses_max = results.len() / 20;
    check_targets(&results, misses_max);
}

/// The balancer fills two new brokers while the traffic fluctuates. It must finish its copies on
/// the first day, and never return a replica to a broker that the replica has left.
#[test]
fn noise_and_daily_cycles_cause_no_oscillation() {
    for_each_seed(1, |seed| {
        let mut random = Rng::with_seed(seed);
        let mut cluster = Cluster::with_racks("abcabc", 0);
        cluster.add_workload(&mut random, 400, MODERATE_SKEW);
        grow(&mut cluster, 2);
        // Each topic has its daily peak at some time in the first six hours.
        let peak_hours: Vec<f64> = cluster.topics.iter().map(|_| 6.0 * random.f64()).collect();
        let mut simulation = Simulation::with_fast_copies(cluster);
        simulation.enable(ALL_AUTOMATIONS);

        let end_ms = campaign_size(2, 7) * 24 * HOUR_S * 1000;
        let mut previous_round_s = 0;
        let mut removed_replicas = BTreeSet::new();
        while simulation.world.now_ms < end_ms {
            // The balancer sees the traffic as it was at the time of the previous round.
            let hour = previous_round_s as f64 / HOUR_S as f64;
            let mut observed = simulation.world.observe();
            vary_traffic(&mut observed, &peak_hours, hour, &mut random);

            let round = simulation.plan(&observed);
            simulation.execute(&observed, &round);

            for change in &round.started {
                if change.copied_bytes > 0 {
                    assert!(hour < 24.0, "seed {seed}: a copy after {hour} hours");
                }

                let replica_on = |broker: i32| (change.topic.clone(), change.partition, broker);
                let returns = change
                    .added()
                    .any(|id| removed_replicas.contains(&replica_on(id)));
                assert!(!returns, "seed {seed}: {change:?} returns");

                for &id in change.from.iter().filter(|id| !change.to.contains(id)) {
                    removed_replicas.insert(replica_on(id));
                }
            }

            previous_round_s = simulation.world.now_ms / 1000;
            let interval_s = if round.status.is_idle { 1200 } else { 60 };
            simulation.world.advance(interval_s);
        }

        assert!(
            removed_replicas.len() > 100,
            "the new brokers have not been filled"
        );
    });
}

/// Scales the traffic of each partition by a daily cycle of ±50 % and by noise of ±20 %.
/// `peak_hours` has the time of the daily peak for each topic.
fn vary_traffic(cluster: &mut Cluster, peak_hours: &[f64], hour: f64, random: &mut Rng) {
    for (topic, peak_hour) in cluster.topics.iter_mut().zip(peak_hours) {
        let days_since_peak = (hour - peak_hour) / 24.0;
        let cycle = 1.0 + 0.5 * (days_since_peak * std::f64::consts::TAU).cos();

        for partition in &mut topic.partitions {
            if let Some(traffic) = &mut partition.traffic {
                let noise = 0.8 + 0.4 * random.f64();
                let scale = |bytes_per_s: u64| (bytes_per_s as f64 * (cycle * noise)) as u64;
                traffic.produced_bytes_per_s = scale(traffic.produced_bytes_per_s);
                traffic.consumed_bytes_per_s = scale(traffic.consumed_bytes_per_s);
            }
        }
    }
}

#[test]
fn a_repair_waits_and_copies_only_the_lost_bytes() {
    let (brokers, partitions) = (9, 300);
    let cluster = balanced(&mut Rng::with_seed(1), brokers, partitions, MODERATE_SKEW);
    let mut simulation = Simulation::with_fast_copies(cluster);
    simulation.enable("new-brokers,dead-brokers,disks,racks,leaders");
    let lost_bytes = simulation.world.cluster.bytes_on(5);

    // The repair starts only after the broker has been fenced for 30 minutes.
    simulation.world.set_fenced(5, true);
    for _ in 0..30 {
        let round = simulation.step(60);
        assert_eq!(reasons(&round), [Reason::Waiting]);
        assert!(round.actions.is_empty());
    }

    assert!(simulation.run_until_quiet(600).status.is_idle);
    let world = &simulation.world;
    assert_eq!(world.copied_bytes, lost_bytes);
    assert_eq!(world.cluster.bytes_on(5), 0);
    assert!(
        world.cluster.brokers.contains_key(&5),
        "only a decommission unregisters"
    );
}

/// `ottla reassign apply --throttle` starts any number of moves with the directives of the
/// balancer.
#[test]
fn other_moves_do_not_delay_a_repair() {
    // The two counts reach the limits of concurrent moves for one broker, and for the cluster.
    for count in [4, 500] {
        let mut cluster = Cluster::with_racks("---", 10 * TIB);
        cluster.add_assignment(&[&[1, 3]], GIB);
        add_running_copies(&mut cluster, count);

        // The repair of the replica on broker 3 also has to copy from broker 1 to broker 2.
        cluster.directives.insert(Directive::Drain(3));
        let mut world = World::new(cluster);
        world.set_fenced(3, true);

        let started = Balancer::default().round(&world.observe(), 0).started;
        let first_cause = started.first().map(|change| change.cause);
        assert_eq!(first_cause, Some(Cause::Repair), "{count}");
    }
}

/// Adds a topic with `count` partitions that the balancer is copying from broker 1 to broker 2.
fn add_running_copies(cluster: &mut Cluster, count: usize) {
    let topic = cluster.add_assignment(&[&[2, 1][..]].repeat(count), GIB);
    let topic_id = topic.id;

    let mut directives = Vec::new();
    for partition in &mut topic.partitions {
        partition.leader = Some(1);
        let new_replica = &mut partition.replicas[0];
        new_replica.is_adding = true;
        new_replica.is_in_sync = false;

        directives.push(Directive::Move(MoveDirective {
            partition: TopicIdPartition {
                topic_id,
                partition: partition.index,
            },
            target: vec![2, 1],
            throttled_leaders: Vec::new(),
            throttled_followers: Vec::new(),
        }));
    }
    cluster.directives.extend(directives);
}

#[test]
fn a_repair_needs_no_figures() {
    let mut simulation = small_cluster("----");
    simulation.request(&Directive::Drain(3));
    simulation.world.set_fenced(3, true);

    let mut observed = simulation.world.observe();
    for broker in observed.brokers.values_mut() {
        broker.dirs.clear();
    }
    for partition in observed.partitions_mut() {
        partition.traffic = None;
        for replica in &mut partition.replicas {
            replica.log = None;
        }
    }

    let round = simulation.balancer.round(&observed, 0);
    assert_eq!(round.started.len(), 12);
    assert_eq!(round.started[0].cause, Cause::Repair);
}

#[test]
fn an_outage_of_a_zone_moves_no_bytes() {
    for (brokers, expected_reason) in [
        (3, Reason::TooFewBrokers),
        (4, Reason::Racks),
        (9, Reason::TooManyFailures),
    ] {
        let cluster = balanced(&mut Rng::with_seed(1), brokers, 100, MODERATE_SKEW);
        let mut simulation = Simulation::new(cluster);
        simulation.enable(ALL_AUTOMATIONS);

        // The brokers 2, 5 and 8 form the second of three racks.
        for id in (2..=brokers as i32).step_by(3) {
            simulation.world.set_fenced(id, true);
        }

        // The rounds cover two hours, which is well beyond the delay of a repair.
        let rounds: Vec<Round> = (0..24).map(|_| simulation.step(300)).collect();
        assert_eq!(reasons(rounds.last().unwrap()), [expected_reason]);
        assert!(rounds.iter().all(|round| round.actions.is_empty()));
    }
}

#[test]
fn a_drained_broker_is_unregistered_after_it_has_stopped() {
    let mut simulation = small_cluster("-----");
    for id in [1, 2] {
        simulation.request(&Directive::Drain(id));
    }

    let last = simulation.run_until_quiet(60);
    assert_eq!(last.status.drained_brokers, [1, 2]);
    assert_eq!(simulation.world.copied_bytes, 2 * 12 * 10 * GIB);
    assert!(!simulation.world.takes_replicas(1), "cordoned");

    let configs = simulation.world.cluster.brokers[&1].configs.clone();
    simulation.world.set_fenced(1, true);
    simulation.run_until_quiet(60);
    assert_eq!(
        simulation.world.cluster.directives,
        BTreeSet::from([Directive::Drain(2)])
    );
    assert!(!simulation.world.cluster.brokers.contains_key(&1));

    // Apache Kafka keeps the configs of an unregistered broker, so a new one with its id starts
    // cordoned.
    let new_broker = Broker {
        configs,
        ..broker(None, &[TIB])
    };
    simulation.world.cluster.brokers.insert(1, new_broker);

    // The balancer removes its old cordon, and gives the broker a quarter of the 360 GiB.
    simulation.enable("new-brokers");
    for _ in 0..10 {
        simulation.step(60);
    }
    simulation.run_until_quiet(60);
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

    let first = simulation.step(1).started.remove(0);
    let dead = first.added().next().unwrap();
    simulation.world.set_fenced(dead, true);
    let name = TopicPartition::new(first.topic, first.partition);

    // The balancer waits one minute for the destination, so two minutes are enough.
    for _ in 0..12 {
        simulation.step(10);
    }
    let replicas = simulation.world.partition(&name).unwrap().brokers();
    assert!(!replicas.contains(&dead));
    assert_eq!(simulation.run_until_quiet(60).status.drained_brokers, [3]);
}

#[test]
fn a_move_to_a_hanging_disk_gets_another_destination_after_a_minute() {
    let mut simulation = small_cluster("-----");
    simulation.request(&Directive::Drain(3));
    let first = simulation.step(1).started.remove(0);

    let destination = first.added().next().unwrap();
    simulation.broker_mut(destination).has_hanging_disk = true;

    let cluster = &simulation.world.cluster;
    let mut balancer = Balancer::default();
    assert!(!has_cancellation(&balancer.round(cluster, 0)));
    assert!(!has_cancellation(&balancer.round(cluster, 59_999)));
    assert!(has_cancellation(&balancer.round(cluster, 60_000)));
}

fn has_cancellation(round: &Round) -> bool {
    round.actions.iter().any(|action| match action {
        Action::Reassign(changes) => changes.iter().any(|change| change.target.is_none()),
        _ => false,
    })
}

#[test]
fn a_full_directory_sheds_to_its_neighbour_first_and_only_once() {
    // The first directory of broker 1 is 89 % full, and has to lose two replicas to reach 75 %. The
    // second directory has room for one of them.
    let mut cluster = Cluster::with_racks("----", TIB);
    cluster
        .brokers
        .insert(1, broker(None, &[135 * GIB, 15 * GIB]));
    cluster.add_assignment(&[&[1, 2, 3][..]; 12], 10 * GIB);
    let mut simulation = Simulation::new(cluster);
    simulation.enable("disks");

    let mut started = Vec::new();
    for _ in 0..100 {
        started.extend(simulation.step(10).started);
    }

    let [to_other_dir, to_other_broker] = started.as_slice() else {
        panic!("expected two moves: {started:?}");
    };
    assert_eq!(to_other_dir.to[0], 1);
    assert_eq!(to_other_dir.dirs.len(), 1);
    assert_eq!(to_other_broker.to[0], 4);
    assert!(to_other_broker.dirs.is_empty());
    assert_eq!(simulation.usage_percent(1, 0), 75);
}

#[test]
fn two_full_directories_do_not_exchange_replicas() {
    // Both brokers are 86 % full, and shedding starts at 85 %.
    let mut cluster = Cluster::with_racks("--", 100 * GIB);
    cluster.add_assignment(&[&[1][..]; 43], 2 * GIB);
    cluster.add_assignment(&[&[2][..]; 43], 2 * GIB);
    let mut simulation = Simulation::new(cluster);
    simulation.enable("disks");

    assert_eq!(reasons(&simulation.step(10)), [Reason::NoSpace; 2]);

    // Retention lowers both to 76 %, which is still above the level at which shedding ends.
    for topic in &mut simulation.world.cluster.topics {
        topic.partitions.truncate(38);
    }
    simulation.world.settle();
    assert!(simulation.step(10).status.is_idle);
}

#[test]
fn growing_partitions_do_not_fill_a_small_destination() {
    let mut cluster = Cluster::with_racks("---", 4 * TIB);
    cluster.add_brokers("-", 60 * GIB);
    cluster.add_brokers("-", 4 * TIB);
    let partitions = (0..12).map(|index| partition(index, &[1, 2, 3], 10 * GIB, 4 * MIB));
    cluster.add_topic(partitions.collect());

    let mut simulation = Simulation::new(cluster);
    simulation.world.grows = true;
    simulation.request(&Directive::Drain(3));

    assert_eq!(simulation.run_until_quiet(10).status.drained_brokers, [3]);
    // The small broker 4 has received replicas, but stays below the limit for a destination.
    assert!((1..80).contains(&simulation.usage_percent(4, 0)));
}

#[test]
fn a_drained_directory_stays_cordoned_until_it_is_removed() {
    let mut simulation = draining_directory();

    let last = simulation.run_until_quiet(60);
    assert_eq!(last.status.drained_dirs, [(1, "/data/0".to_owned())]);

    let cordoned = simulation.world.broker_config(1, CORDONED).unwrap();
    assert_eq!(cordoned, "/data/0");

    // The operator replaces the directory in `log.dirs`.
    simulation.broker_mut(1).dirs[0].path = "/data/new".to_owned();
    simulation.run_until_quiet(60);
    simulation
        .checks
        .only_foreign_configs_remain(&simulation.world);
}

#[test]
fn the_rate_includes_the_writes_unless_an_operator_has_set_it() {
    // Producers write 20 MiB/s, which is twice the limit for the copy.
    let drain_busy_broker = || {
        let mut cluster = Cluster::with_racks("--", TIB);
        cluster.add_topic(vec![partition(0, &[1], GIB, 20 * MIB)]);
        let mut simulation = Simulation::new(cluster);
        simulation.request(&Directive::Drain(1));
        simulation.request(&Directive::Limit(10 * MIB));
        simulation
    };

    // The balancer adds the writes to its own rates, so the copy catches up.
    let last = drain_busy_broker().run_until_quiet(10);
    assert_eq!(last.status.drained_brokers, [1]);

    // The balancer does not raise an operator's rate, and reports that it is too low.
    let mut simulation = drain_busy_broker();
    let rate = ConfigChange::set(FOLLOWER_RATE, 10 * MIB);
    simulation
        .world
        .execute(&Action::AlterBroker(2, vec![rate]));
    simulation.step(10);
    assert_eq!(reasons(&simulation.step(10)), [Reason::WriteRate]);
}

#[test]
fn a_move_without_effect_is_reported_and_retried() {
    let mut simulation = small_cluster("----");
    simulation.request(&Directive::Drain(3));
    let observed = simulation.world.observe();

    // The actions are never executed, so each round observes the same cluster.
    let balancer = &mut simulation.balancer;
    let first_moves = balancer.round(&observed, 0).started;
    assert_eq!(balancer.round(&observed, 10_000).started, first_moves);
    assert_eq!(balancer.round(&observed, 20_000).started, first_moves);

    // After three attempts, the moves pause for a minute.
    assert_eq!(
        reasons(&balancer.round(&observed, 30_000)),
        [Reason::Rejected]
    );
    assert_eq!(balancer.round(&observed, 100_000).started, first_moves);
}

#[test]
fn failed_rounds_do_not_delay_a_move() {
    let mut simulation = small_cluster("----");
    simulation.request(&Directive::Drain(3));
    let observed = simulation.world.observe();

    for seconds in 0..5 {
        let round = simulation.balancer.round(&observed, seconds * 1000);
        assert!(!round.started.is_empty());
        simulation.balancer.round_failed();
    }
}

#[test]
fn only_automatic_requests_wait_for_the_cooldown() {
    for has_command in [false, true] {
        // The first request copies half of the partitions, which starts their cooldown.
        let mut cluster = Cluster::with_racks("--", TIB);
        cluster.add_assignment(&[&[1][..]; 12], 10 * GIB);
        let mut simulation = Simulation::new(cluster);
        simulation.request(&Directive::Balance);
        assert!(simulation.run_until_quiet(60).status.is_idle);

        // The automation cannot fill a new broker completely without copying some of them again.
        simulation.world.cluster.add_brokers("-", TIB);
        simulation.enable("new-brokers");
        simulation.run_until_quiet(60);
        simulation.world.advance(HOUR_S);
        assert_eq!(reasons(&simulation.run_until_quiet(60)), [Reason::Waiting]);

        // Either an operator's request or the end of the cooldown lets the work continue.
        if has_command {
            simulation.request(&Directive::Balance);
        } else {
            simulation.world.advance(6 * HOUR_S);
        }
        assert!(simulation.run_until_quiet(60).status.is_idle);
        assert_eq!(simulation.world.cluster.bytes_on(3), 40 * GIB);
    }
}

#[test]
fn a_fill_stays_open_while_it_is_held_up() {
    let mut simulation = small_cluster("----");
    simulation.request(&Directive::Fill(4));

    let mut lagging = simulation.world.observe();
    for partition in lagging.partitions_mut() {
        partition.replicas[1].is_in_sync = false;
    }
    assert_held_up(&mut simulation.balancer, &lagging, Reason::Waiting);

    let mut full = simulation.world.observe();
    full.brokers.get_mut(&4).unwrap().dirs[0].usable_bytes = GIB;
    assert_held_up(&mut simulation.balancer, &full, Reason::NoSpace);

    let mut cordoned = simulation.world.observe();
    cordoned.brokers.get_mut(&1).unwrap().dirs[0].is_cordoned = true;
    assert_held_up(&mut simulation.balancer, &cordoned, Reason::Cordoned);

    let mut mixed_racks = simulation.world.observe();
    mixed_racks.brokers.get_mut(&4).unwrap().rack = Some("a".to_owned());
    assert_held_up(&mut simulation.balancer, &mixed_racks, Reason::Racks);
}

/// Checks that a round reports `reason` and has no actions, so that it deletes no request.
#[track_caller]
fn assert_held_up(balancer: &mut Balancer, observed: &Cluster, reason: Reason) {
    let round = balancer.round(observed, 0);
    assert_eq!(reasons(&round), [reason]);
    assert!(round.actions.is_empty());
}

#[test]
fn the_cordon_of_a_stuck_drain_does_not_block_a_repair() {
    // Broker 1 is alone in its rack, so its drain cannot proceed and its cordon stays.
    let mut simulation = small_cluster("abcb");
    simulation.request(&Directive::Drain(1));
    assert_eq!(reasons(&simulation.run_until_quiet(10)), [Reason::Racks]);

    // The repair of broker 2 keeps the replicas on the cordoned broker 1.
    simulation.request(&Directive::Drain(2));
    simulation.world.set_fenced(2, true);
    simulation.run_until_quiet(60);
    assert_eq!(simulation.world.cluster.bytes_on(4), 120 * GIB);
    assert!(!simulation.world.takes_replicas(1), "cordoned again");
}

#[test]
fn a_move_out_of_a_cordoned_directory_is_cancelled_when_its_destination_is_full() {
    let mut simulation = draining_directory();
    simulation.step(1);

    // The move remains the balancer's across a restart of its broker.
    simulation.world.set_fenced(1, true);
    assert_eq!(reasons(&simulation.step(1)), [Reason::Waiting]);
    simulation.world.set_fenced(1, false);

    // The destination directory becomes full.
    simulation.broker_mut(1).dirs[1].total_bytes = GIB;
    simulation.world.settle();

    // The first round lifts the cordon of the source directory, the second cancels the four moves,
    // and the third observes that they have ended.
    assert_eq!(simulation.step(0).status.running.len(), 4);
    assert_eq!(simulation.step(0).status.running.len(), 4);
    assert_eq!(simulation.step(0).status.running.len(), 0);
}

#[test]
fn cleared_throttle_lists_are_restored() {
    let mut simulation = small_cluster("----");
    simulation.request(&Directive::Drain(3));
    simulation.step(1);

    let list = std::mem::take(&mut simulation.world.cluster.topics[0].throttled_followers);
    simulation.step(1);
    assert!(!list.is_empty());
    assert_eq!(simulation.world.cluster.topics[0].throttled_followers, list);
}
