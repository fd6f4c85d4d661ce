//! The planner's targets on random clusters: few copied bytes, an even result, and the cost of a
//! large plan.
//!
//! The checks compute the shares and the lower bound themselves. Each partition has one replica in
//! each of three racks.

use std::collections::BTreeMap;

use campaign_size::campaign_size;
use fastrand::Rng;
use ottla_config::balancer::Directive;

use crate::test_clusters::{MIB, for_each_seed};
use crate::{Cluster, Partition, plan};

/// Returns a balanced cluster of three racks.
pub(crate) fn balanced(random: &mut Rng, brokers: usize, partitions: usize, sigma: f64) -> Cluster {
    let mut cluster = Cluster::with_racks(&racks(0, brokers), 0);
    cluster.add_workload(random, partitions, sigma);
    cluster.directives.insert(Directive::Balance);
    cluster.apply(&plan(&cluster));
    cluster.directives.clear();
    cluster
}

pub(crate) fn grow(cluster: &mut Cluster, added: usize) {
    let dir_bytes = cluster.brokers[&1].dirs[0].total_bytes;
    cluster.add_brokers(&racks(cluster.brokers.len(), added), dir_bytes);
}

fn racks(first: usize, count: usize) -> String {
    "abc".chars().cycle().skip(first).take(count).collect()
}

/// Returns the sum of a figure for each broker, grouped by rack or not, and the largest figure of a
/// partition.
fn loads(
    cluster: &Cluster,
    of_leaders: bool,
    figure: fn(&Partition) -> u64,
) -> (Vec<Vec<f64>>, f64) {
    let mut loads: BTreeMap<i32, f64> = cluster.brokers.keys().map(|id| (*id, 0.0)).collect();
    for partition in cluster.partitions() {
        let brokers = partition.brokers().into_iter();
        for broker in brokers.filter(|broker| !of_leaders || partition.leader == Some(*broker)) {
            *loads.get_mut(&broker).unwrap() += figure(partition) as f64;
        }
    }

    let mut groups: BTreeMap<_, Vec<f64>> = BTreeMap::new();
    for (id, load) in loads {
        let rack = cluster.brokers[&id].rack.clone().filter(|_| !of_leaders);
        groups.entry(rack).or_default().push(load);
    }

    let largest = cluster.partitions().map(figure).max().unwrap_or(0);
    (groups.into_values().collect(), largest as f64)
}

fn mean(loads: &[f64]) -> f64 {
    loads.iter().sum::<f64>() / loads.len() as f64
}

pub(crate) fn lower_bound_bytes(cluster: &Cluster) -> f64 {
    let (racks, _) = loads(cluster, false, Partition::size_bytes);
    racks
        .iter()
        .map(|loads| rack_lower_bound_bytes(loads))
        .sum()
}

/// Returns the bytes that have to be copied to bring each broker of a rack within 5 % of the mean.
fn rack_lower_bound_bytes(loads: &[f64]) -> f64 {
    let mean = mean(loads);
    let missing = loads.iter().map(|load| (0.95 * mean - load).max(0.0));
    let surplus = loads.iter().map(|load| (load - 1.05 * mean).max(0.0));
    missing.sum::<f64>().max(surplus.sum())
}

/// Returns the largest deviation from the mean in any goal, as a multiple of the target: 5 %, the
/// largest partition or 1 MiB/s.
pub(crate) fn unevenness(cluster: &Cluster) -> f64 {
    type Figure = fn(&Partition) -> u64;
    let client: Figure = |partition| {
        partition
            .traffic
            .map_or(0, |it| it.produced_bytes_per_s + it.consumed_bytes_per_s)
    };
    let written: Figure = |partition| partition.traffic.map_or(0, |it| it.produced_bytes_per_s);
    // Each goal has: whether only leaders count, the figure, and a negligible deviation.
    let goals: [(bool, Figure, u64); 5] = [
        (false, Partition::size_bytes, 0),
        (false, written, MIB),
        (false, |_| 1, 0),
        (true, client, MIB),
        (true, |_| 1, 0),
    ];

    let mut worst = 0.0_f64;
    for (of_leaders, figure, negligible) in goals {
        let (groups, largest) = loads(cluster, of_leaders, figure);
        for loads in groups {
            let mean = mean(&loads);
            let target = largest.max(0.050_001 * mean).max(negligible as f64);
            worst = loads
                .iter()
                .map(|load| (load - mean).abs() / target)
                .fold(worst, f64::max);
        }
    }
    worst
}

/// Checks and prints the copied bytes relative to the lower bound, and the [`unevenness`], of
/// several runs.
///
/// The search is greedy. In a few clusters it ends slightly outside the target for the deviation
/// (docs/developing/evidence/balancer.md).
pub(crate) fn check_targets(results: &[(f64, f64)], misses_max: usize) {
    let ratio = results.iter().map(|result| result.0).fold(0.0, f64::max);
    let worst = results.iter().map(|result| result.1).fold(0.0, f64::max);
    let runs = results.len();
    let uneven = results.iter().filter(|result| result.1 > 1.0).count();

    println!(
        "at most {ratio:.3} times the lower bound; {uneven} of {runs} miss the deviation, by a \
         factor of {worst:.2} at most"
    );
    assert!(ratio <= 1.10 && worst < 1.5 && uneven <= misses_max);
}

#[test]
fn new_brokers_are_filled_with_few_bytes() {
    let results = for_each_seed(campaign_size(8, 24), |seed| {
        // Numbers of existing brokers, added brokers and partitions.
        let shapes = [
            (3, 1, 600),
            (3, 6, 900),
            (6, 1, 1200),
            (6, 3, 1200),
            (12, 3, 3000),
            (30, 2, 6000),
        ];
        let (brokers, added, partitions) = shapes[seed as usize / 2 % shapes.len()];
        let mut cluster = balanced(
            &mut Rng::with_seed(seed),
            brokers,
            partitions,
            [1.5, 2.0][seed as usize % 2],
        );
        let before = unevenness(&cluster);

        grow(&mut cluster, added);
        cluster.directives.insert(Directive::Balance);
        let plan = plan(&cluster);

        let bound = lower_bound_bytes(&cluster);
        assert!(
            (plan.lower_bound_bytes as f64 / bound.min(plan.copied_bytes as f64) - 1.0).abs()
                < 1e-6
        );

        cluster.apply(&plan);
        (
            plan.copied_bytes as f64 / bound,
            before.max(unevenness(&cluster)),
        )
    });
    check_targets(&results, results.len().div_ceil(100));
}

#[test]
fn a_drain_copies_only_the_replicas_of_its_broker() {
    for_each_seed(6, |seed| {
        let mut cluster = balanced(&mut Rng::with_seed(seed), 9, 1800, 1.5);
        cluster.directives.insert(Directive::Drain(4));
        let plan = plan(&cluster);
        assert_eq!(plan.copied_bytes, cluster.bytes_on(4), "seed {seed}");
        cluster.apply(&plan);
        assert_eq!(cluster.bytes_on(4), 0);
    });
}

/// Prints the cost of planning for 200,000 partitions: `cargo test --release -p ottla-balancer
/// large_cluster -- --ignored --nocapture`
#[test]
#[ignore = "measures time and memory; run it alone in a release build"]
fn cost_of_a_large_cluster() {
    let field = |file: &str, prefix: &str| -> f64 {
        let text = std::fs::read_to_string(file).unwrap();
        let line = text
            .lines()
            .find_map(|line| line.strip_prefix(prefix))
            .unwrap();
        line.split_whitespace().next().unwrap().parse().unwrap()
    };

    // The CPU time of this thread does not depend on other processes.
    let cpu_s = || {
        std::thread::yield_now();
        field("/proc/thread-self/schedstat", "") / 1e9
    };

    let mut cluster = balanced(&mut Rng::with_seed(1), 180, 200_000, 2.0);
    cluster
        .settings
        .auto
        .extend(ottla_config::balancer::Automation::ALL);

    let start_s = cpu_s();
    assert!(crate::Balancer::default().round(&cluster, 0).status.is_idle);
    println!("round without work: {:.0} ms", 1000.0 * (cpu_s() - start_s));

    grow(&mut cluster, 20);
    cluster.directives.insert(Directive::Balance);
    let start_s = cpu_s();
    let plan = plan(&cluster);
    let time_s = cpu_s() - start_s;

    let ratio = plan.copied_bytes as f64 / lower_bound_bytes(&cluster);
    println!(
        "180 to 200 brokers: {} moves, {ratio:.3} times the lower bound, {time_s:.2} s",
        plan.moves.len()
    );
    println!(
        "peak memory, with the input: {:.0} MB",
        field("/proc/self/status", "VmHWM:") / 1000.0
    );

    cluster.apply(&plan);
    assert!(unevenness(&cluster) <= 1.0);
}
