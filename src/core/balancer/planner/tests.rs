//! Plans for small clusters.

use std::collections::BTreeMap;

use ottla_config::balancer::Directive;

use crate::test_clusters::{GIB, MIB, TIB, broker};
use crate::{Cause, Cluster, Plan, Reason, plan};

const STRIPED: [&[i32]; 3] = [&[1, 2, 3], &[2, 3, 1], &[3, 1, 2]];

/// Returns brokers of 1 TiB, and a topic with these replicas of 10 GiB.
fn cluster(racks: &str, replicas: &[&[i32]]) -> Cluster {
    let mut cluster = Cluster::with_racks(racks, TIB);
    cluster.add_assignment(replicas, 10 * GIB);
    cluster
}

fn planned(cluster: &Cluster, directives: impl IntoIterator<Item = Directive>) -> Plan {
    let mut cluster = cluster.clone();
    cluster.directives.extend(directives);
    plan(&cluster)
}

fn targets(plan: &Plan) -> Vec<Vec<i32>> {
    plan.moves.iter().map(|change| change.to.clone()).collect()
}

fn reasons(plan: &Plan) -> Vec<Reason> {
    plan.blocked.iter().map(|blocked| blocked.reason).collect()
}

fn replicas_after(plan: &Plan) -> Vec<u64> {
    plan.brokers
        .iter()
        .map(|broker| broker.after.replicas)
        .collect()
}

#[test]
fn an_even_cluster_has_an_empty_plan() {
    let plan = planned(&cluster("abc", &STRIPED.repeat(5)), [Directive::Balance]);
    assert_eq!((plan.moves, plan.blocked), (vec![], vec![]));
    assert!(
        planned(&Cluster::default(), [Directive::Balance])
            .moves
            .is_empty()
    );
}

#[test]
fn a_seventh_broker_gets_a_seventh_of_each_topic() {
    let mut cluster = Cluster::with_racks("-------", TIB);
    let replicas: Vec<Vec<i32>> = (0..42)
        .map(|first| (first..first + 3).map(|n| n % 6 + 1).collect())
        .collect();
    for _ in 0..5 {
        cluster.add_assignment(&replicas.iter().map(Vec::as_slice).collect::<Vec<_>>(), 0);
    }

    let plan = planned(&cluster, [Directive::Balance]);
    let mut copies: BTreeMap<&str, usize> = BTreeMap::new();
    for change in &plan.moves {
        assert!(change.added().all(|broker| broker == 7));
        *copies.entry(&change.topic).or_default() += change.added().count();
    }

    assert!(
        (86..=90).contains(&copies.values().sum::<usize>()),
        "{copies:?}"
    );
    assert!(
        copies.values().all(|count| (14..=21).contains(count)),
        "{copies:?}"
    );
    assert!((29..=31).contains(&plan.brokers[6].after.leaders));
}

#[test]
fn sizes_follow_the_capacities() {
    let mut cluster = Cluster::with_racks("-", TIB);
    cluster.add_brokers("-", 3 * TIB);
    cluster.add_assignment(&[&[1][..]; 40], 10 * GIB);
    cluster.add_assignment(&[&[2][..]; 40], MIB);

    let plan = planned(&cluster, [Directive::Balance]);
    assert_eq!(plan.brokers[0].after.size_bytes / GIB, 100);
    assert!((38..=42).contains(&plan.brokers[0].after.replicas));
}

#[test]
fn a_fill_moves_only_to_its_brokers() {
    let plan = planned(&cluster("-----", &STRIPED.repeat(10)), [Directive::Fill(5)]);
    assert_eq!(replicas_after(&plan)[3], 0);
    assert!(replicas_after(&plan)[4] >= 18);
}

#[test]
fn excluded_topics_move_only_for_drains() {
    let mut cluster = cluster("----", &STRIPED.repeat(4));
    cluster.settings.exclude_topics = "t\\d".to_owned();
    assert!(planned(&cluster, [Directive::Balance]).moves.is_empty());
    assert_eq!(planned(&cluster, [Directive::Drain(1)]).moves.len(), 12);

    cluster.settings.exclude_topics = "(".to_owned();
    let plan = planned(&cluster, [Directive::Balance]);
    assert!(plan.moves.is_empty() && plan.warnings[0].contains("exclude.topics is invalid"));
}

#[test]
fn leaders_change_without_copies() {
    let plan = planned(
        &cluster("---", &[&[1, 2, 3][..]; 3]),
        [Directive::BalanceLeaders],
    );
    let leaders: Vec<u64> = plan
        .brokers
        .iter()
        .map(|broker| broker.after.leaders)
        .collect();
    assert_eq!(
        (leaders, plan.moves.len(), plan.copied_bytes),
        (vec![1, 1, 1], 2, 0)
    );

    let mut restarted = cluster("---", &STRIPED);
    restarted.topics[0].partitions[0].leader = Some(2);
    assert_eq!(
        targets(&planned(&restarted, [Directive::BalanceLeaders])),
        [[1, 2, 3]]
    );
}

#[test]
fn replicas_leave_a_shared_rack() {
    let plan = planned(&cluster("aaabc", &[&[1, 2, 3]]), [Directive::Balance]);
    assert_eq!(
        (plan.moves[0].cause, plan.moves[0].to[0]),
        (Cause::Racks, 1)
    );
    assert_eq!(replicas_after(&plan), [1, 0, 0, 1, 1]);
}

#[test]
fn impossible_drains_are_refused() {
    let refusals = |cluster: &Cluster| -> Vec<Reason> {
        let plan = planned(cluster, [Directive::Drain(3)]);
        assert!(plan.moves.is_empty());
        plan.refusals().map(|blocked| blocked.reason).collect()
    };
    assert_eq!(refusals(&cluster("abc", &STRIPED)), [Reason::TooFewBrokers]);
    assert_eq!(refusals(&cluster("abca", &STRIPED)), [Reason::Racks]);

    let mut small = cluster("abc", &STRIPED);
    small.add_brokers("c", 12 * GIB);
    assert_eq!(refusals(&small), [Reason::NoSpace]);

    let mut cordoned = cluster("abcc", &STRIPED);
    cordoned.brokers.get_mut(&1).unwrap().dirs[0].is_cordoned = true;
    assert_eq!(refusals(&cordoned), [Reason::Cordoned]);

    let relaxed = planned(
        &cluster("abca", &STRIPED),
        [Directive::Drain(3), Directive::RelaxRacks(3)],
    );
    assert_eq!(replicas_after(&relaxed), [3, 3, 0, 3]);
}

#[test]
fn a_file_system_that_is_full_of_other_files_takes_small_logs() {
    let mut cluster = cluster("----", &[&[1, 2, 3]]);
    cluster.brokers.get_mut(&4).unwrap().dirs[0].usable_bytes = TIB / 8;
    assert_eq!(
        targets(&planned(&cluster, [Directive::Drain(3)])),
        [[1, 2, 4]]
    );

    cluster.brokers.get_mut(&4).unwrap().dirs[0].usable_bytes = TIB / 10;
    assert_eq!(
        reasons(&planned(&cluster, [Directive::Drain(3)])),
        [Reason::NoSpace]
    );
}

#[test]
fn the_replication_factor_changes_with_as_few_copies_as_possible() {
    let resized = |cluster: &Cluster, factor| {
        planned(cluster, [Directive::Replicas(cluster.topics[0].id, factor)])
    };

    assert_eq!(targets(&resized(&cluster("aab", &[&[1]]), 2)), [[1, 3]]);
    assert_eq!(
        reasons(&resized(&cluster("aab", &[&[1]]), 4)),
        [Reason::TooFewBrokers]
    );

    let mut three = cluster("aba", &[&[1, 2, 3]]);
    assert_eq!(targets(&resized(&three, 2)), [[1, 2]]);
    assert_eq!(reasons(&resized(&three, 1)), [Reason::MinIsr]);
    three.topics[0].partitions[0].replicas[1].is_in_sync = false;
    assert_eq!(targets(&resized(&three, 2)), [[1, 3]]);
}

#[test]
fn no_copy_is_removed_while_a_replica_is_damaged() {
    let mut cluster = cluster("----", &[&[1, 2, 3]]);
    cluster.topics[0].partitions[0].replicas[0].is_damaged = true;

    for directive in [
        Directive::Drain(3),
        Directive::Replicas(cluster.topics[0].id, 2),
    ] {
        let plan = planned(&cluster, [directive]);
        assert_eq!(
            (reasons(&plan), plan.moves),
            (vec![Reason::Waiting], vec![])
        );
    }
}

#[test]
fn the_replicas_of_an_unregistered_broker_can_be_replaced() {
    let plan = planned(&cluster("abc", &[&[1, 9, 3]]), [Directive::Drain(9)]);
    assert_eq!(targets(&plan), [[1, 2, 3]]);
}

#[test]
fn the_directories_of_a_broker_are_evened_out() {
    let mut cluster = cluster("-", &[&[1][..]; 12]);
    cluster.brokers.insert(1, broker(None, &[TIB, 2 * TIB]));
    cluster.update_space();
    let plan = planned(&cluster, [Directive::Balance]);
    assert_eq!(
        (plan.moves.len(), &plan.moves[0].dirs[..]),
        (8, &[(1, "/data/1".to_owned())][..])
    );
}

#[test]
fn the_plan_names_topics_with_foreign_throttles_and_its_duration() {
    let mut cluster = cluster("----", &STRIPED);
    cluster.topics[0].throttled_leaders = "*".to_owned();
    let plan = planned(&cluster, [Directive::Drain(3), Directive::Limit(GIB)]);
    assert!(
        plan.warnings[0].contains("throttled replicas of t0."),
        "{:?}",
        plan.warnings
    );
    assert_eq!(
        (plan.copied_bytes, plan.lower_bound_bytes, plan.duration_ms),
        (30 * GIB, 30 * GIB, 30_000)
    );
}

#[test]
fn changes_wait_for_a_broker_that_is_restarting() {
    let mut cluster = cluster("abac", &[&[1, 2]]);
    let factor = Directive::Replicas(cluster.topics[0].id, 3);
    assert_eq!(
        reasons(&planned(&cluster, [factor, Directive::Maintenance(4)])),
        [Reason::Waiting]
    );

    cluster.brokers.get_mut(&3).unwrap().dirs.clear();
    assert_eq!(
        reasons(&planned(
            &cluster,
            [Directive::Drain(1), Directive::Drain(4)]
        )),
        [Reason::Waiting]
    );
}

#[test]
fn a_lower_factor_waits_until_the_remaining_replicas_are_in_sync() {
    let mut cluster = cluster("----", &[&[1, 2, 3, 4]]);
    cluster.topics[0].min_isr = 2;
    cluster.topics[0].partitions[0].replicas[2..]
        .iter_mut()
        .for_each(|replica| replica.is_in_sync = false);

    assert_eq!(
        reasons(&planned(
            &cluster,
            [Directive::Replicas(cluster.topics[0].id, 3)]
        )),
        [Reason::Waiting]
    );
}

#[test]
fn no_move_exceeds_a_replica_limit() {
    let mut cluster = cluster("-----", &STRIPED.repeat(10));
    cluster.brokers.get_mut(&4).unwrap().replicas_max = Some(3);
    for directive in [Directive::Drain(1), Directive::Balance, Directive::Fill(4)] {
        let plan = planned(&cluster, [directive]);
        assert_eq!((replicas_after(&plan)[3], reasons(&plan)), (3, vec![]));
    }

    cluster.brokers.get_mut(&5).unwrap().replicas_max = Some(26);
    for directive in [
        Directive::Drain(1),
        Directive::Replicas(cluster.topics[0].id, 4),
    ] {
        let plan = planned(&cluster, [directive]);
        assert_eq!(replicas_after(&plan)[3..], [3, 26]);
        assert_eq!(
            (reasons(&plan), plan.refusals().count()),
            (vec![Reason::ReplicaLimit], 1)
        );
    }
}

#[test]
fn a_broker_with_a_hanging_disk_gets_no_replica_and_replaces_none() {
    let mut idle = cluster("-----", &STRIPED.repeat(4));
    idle.brokers.get_mut(&4).unwrap().has_hanging_disk = true;
    assert_eq!(
        replicas_after(&planned(&idle, [Directive::Drain(1)]))[3..],
        [0, 12]
    );

    let mut pair = cluster("--", &[&[1, 2]]);
    pair.brokers.get_mut(&2).unwrap().has_hanging_disk = true;
    let plan = planned(
        &pair,
        [
            Directive::Drain(1),
            Directive::Replicas(pair.topics[0].id, 1),
        ],
    );
    assert_eq!(
        (targets(&plan), reasons(&plan)),
        (vec![], vec![Reason::Waiting])
    );
}

#[test]
fn a_directory_that_rejects_writes_gets_no_replica() {
    let mut idle = cluster("-----", &STRIPED.repeat(4));
    idle.brokers.get_mut(&4).unwrap().dirs[0].is_full = true;
    assert_eq!(
        replicas_after(&planned(&idle, [Directive::Drain(1)]))[3..],
        [0, 12]
    );
}

#[test]
fn a_broker_with_a_full_disk_gets_no_leader() {
    let mut cluster = cluster("---", &[&[1, 2, 3][..]; 12]);
    let leaders = |cluster: &Cluster| {
        planned(cluster, [Directive::BalanceLeaders]).brokers[2]
            .after
            .leaders
    };

    assert_eq!(leaders(&cluster), 4);
    cluster.brokers.get_mut(&3).unwrap().dirs[0].is_full = true;
    assert_eq!(leaders(&cluster), 0);
}

#[test]
fn a_lower_factor_keeps_the_replica_whose_disk_is_not_full() {
    let mut pair = cluster("--", &[&[1, 2]]);
    pair.brokers.get_mut(&1).unwrap().dirs[0].is_full = true;
    let single = Directive::Replicas(pair.topics[0].id, 1);

    assert_eq!(targets(&planned(&pair, [single.clone()])), [[2]]);
    assert_eq!(
        reasons(&planned(&pair, [single, Directive::Drain(2)])),
        [Reason::Waiting]
    );
}
