//! Table tests of the verdict.

use super::*;

const NOW_MS: i64 = 1_000_000_000;
const HOUR_S: i64 = 3600;

/// Returns a stable group with one member. Each partition has a committed offset, an end offset,
/// and the age of its first unread record in seconds if that has been read.
fn group(partitions: &[(i64, i64, Option<i64>)]) -> GroupView {
    let mut group = GroupView {
        state: "Stable",
        time_ms: NOW_MS,
        members: vec![MemberView::default()],
        ..GroupView::default()
    };
    for (index, &(offset, end, age_s)) in (0..).zip(partitions) {
        group.partitions.push(PartitionView {
            topic: "t".to_owned(),
            partition: index,
            offset: Some(offset),
            end: Some(end),
            lag: Some((end - offset).max(0)),
            time_lag_ms: age_s.map(|age_s| age_s * 1000),
            first_unread: age_s.filter(|_| offset < end).map(|_| offset),
            ..PartitionView::default()
        });
    }
    group.update_totals();
    group
}

/// Returns a sample from `ago_s` seconds ago. Each partition has a committed offset and an end
/// offset.
fn sample(ago_s: i64, partitions: &[(i64, i64)]) -> Sample {
    let mut offsets = std::collections::BTreeMap::new();
    for (index, &(committed, end)) in (0..).zip(partitions) {
        offsets.insert(
            ottla_base::TopicPartition::new("t", index),
            Offsets { committed, end },
        );
    }
    Sample::new(NOW_MS - ago_s * 1000, offsets)
}

/// Like [`sample`], but keeps only the sums over the partitions.
fn sums(ago_s: i64, partitions: &[(i64, i64)]) -> Sample {
    let mut sample = sample(ago_s, partitions);
    sample.partitions.clear();
    sample
}

fn text(group: &GroupView, samples: &[Sample], facts: &BrokerFacts) -> String {
    let diagnosis = diagnose(group, samples, facts);
    format!("{}: {}", diagnosis.verdict.name(), diagnosis.explanation)
}

/// Checks rows of a group, its samples, and the expected start of the verdict with its explanation.
#[track_caller]
fn check(rows: &[(&GroupView, &[Sample], &str)]) {
    for (row, (group, samples, expected)) in rows.iter().enumerate() {
        let found = text(group, samples, &BrokerFacts::default());
        assert!(found.starts_with(expected), "row {row}: {found}");
    }
}

#[test]
fn without_samples_only_the_description_counts() {
    check(&[
        (
            &group(&[]),
            &[],
            "unknown: The group has no committed offsets.",
        ),
        (
            &group(&[(5, 5, Some(0))]),
            &[],
            "current: The group has no unread records.",
        ),
        (
            &group(&[(5, 900, Some(4))]),
            &[],
            "current: The group is at most 15 s behind.",
        ),
        (
            &group(&[(5, 900, Some(HOUR_S))]),
            &[],
            "behind: The group has a lag of 895 records and 60 min.",
        ),
        (
            &group(&[(5, 900, None)]),
            &[],
            "behind: The group has a lag of 895 records.",
        ),
        (
            &group(&[(0, 750, None), (0, 250, None)]),
            &[],
            "skewed: Partition t-0 has 75 % of the lag.",
        ),
        (&group(&[(0, 740, None), (0, 260, None)]), &[], "behind"),
        (&group(&[(0, 9, None), (0, 0, Some(0))]), &[], "behind"),
    ]);
}

#[test]
fn stuck_needs_unread_records_and_no_commit_for_a_minute() {
    let old = group(&[(5, 50, Some(HOUR_S))]);
    let unread = group(&[(5, 50, None)]);
    let one_of_two = group(&[(5, 50, Some(HOUR_S)), (9000, 9000, Some(0))]);
    let stuck = "stuck: The group has been at offset 5 of t-0 for at least 60 s.";

    check(&[
        (&old, &[sample(60, &[(5, 50)])], stuck),
        (&old, &[sums(60, &[(5, 50)])], stuck),
        (&unread, &[sample(60, &[(5, 50)])], stuck),
        (&unread, &[sums(60, &[(5, 50)])], stuck),
        (&old, &[sample(59, &[(5, 50)])], "behind"),
        (
            &old,
            &[sample(90, &[(4, 50)]), sample(10, &[(5, 50)])],
            "catching up",
        ),
        (&one_of_two, &[sample(60, &[(5, 50), (0, 0)])], stuck),
        (&one_of_two, &[sums(60, &[(5, 50), (0, 0)])], "behind"),
        // The topic was idle, and the records are new.
        (
            &old,
            &[sample(60, &[(5, 5)]), sample(10, &[(5, 5)])],
            "current",
        ),
        (
            &group(&[(5, 50, Some(2))]),
            &[sums(60, &[(5, 6)])],
            "current",
        ),
        // One offset of lag may be a transaction marker.
        (&group(&[(5, 6, None)]), &[sample(60, &[(5, 6)])], "behind"),
        (
            &group(&[(5, 6, Some(HOUR_S))]),
            &[sample(60, &[(5, 6)])],
            stuck,
        ),
    ]);
}

#[test]
fn the_rates_need_comparable_samples() {
    let behind = group(&[(1000, 4000, Some(HOUR_S))]);
    let falling_behind = "falling behind: The group reads 10 records/s while 50 are written.";
    let catching_up = "catching up: The group reads 50 records/s while 0 are written, and catches \
                       up in about 60 s.";

    check(&[
        (&behind, &[sums(20, &[(800, 3000)])], falling_behind),
        (&behind, &[sums(20, &[(0, 4000)])], catching_up),
        (&behind, &[sums(20, &[(800, 3800)])], "behind"),
        (&behind, &[sums(14, &[(800, 3000)])], "behind"),
        // Only the last minute counts.
        (
            &behind,
            &[sums(600, &[(0, 4000)]), sums(60, &[(400, 1000)])],
            falling_behind,
        ),
        // The offsets have been reset, the partitions have changed, or the sample is later than the
        // description.
        (&behind, &[sums(20, &[(2000, 3000)])], "behind"),
        (&behind, &[sums(20, &[(400, 1500), (400, 1500)])], "behind"),
        (&behind, &[sums(-20, &[(800, 3000)])], "behind"),
        // The group has read everything that existed 10 s ago.
        (&behind, &[sample(10, &[(900, 1000)])], "current"),
        (
            &group(&[(1000, 1100, None)]),
            &[sums(10, &[(900, 1000)])],
            "current",
        ),
    ]);

    let diagnosis = diagnose(&behind, &[sums(20, &[(0, 4000)])], &BrokerFacts::default());
    assert_eq!(diagnosis.catch_up_ms, Some(60_000));
    assert_eq!(
        diagnosis.trend.map(|trend| trend.lag_change_per_second),
        Some(-50.0)
    );
}

fn transaction() -> Option<OpenTransaction> {
    Some(OpenTransaction {
        first_offset: 5,
        producer_id: Some(7),
        transactional_id: Some("billing-1".to_owned()),
        is_ongoing: Some(false),
    })
}

#[test]
fn the_first_verdict_that_applies_wins() {
    let mut group = group(&[(5, 900, Some(HOUR_S)), (0, 0, Some(0))]);
    let samples = [sample(90, &[(5, 100), (0, 0)])];
    let mut facts = BrokerFacts::default();

    assert!(text(&group, &samples[..0], &facts).starts_with("skewed"));
    assert!(text(&group, &samples, &facts).starts_with("stuck"));

    facts.throttle = Some(Throttle {
        entity: "user alice".to_owned(),
    });
    assert!(
        text(&group, &samples, &facts)
            .starts_with("throttled: The quota for fetches of user alice")
    );

    group.partitions[0].open_transaction = transaction();
    let blocked = "blocked: The group waits at offset 5 of t-0 for the open transaction of \
                   billing-1, which is not ongoing for any transactional id that you may describe.";
    assert_eq!(text(&group, &samples, &facts), blocked);

    group.partitions[0].open_transaction = None;
    facts.throttle = None;
    for (count, expected) in [
        (2, "stuck"),
        (3, "rebalancing: The group has had 3 rebalances in 5 min."),
    ] {
        facts.rebalances = Some(Rebalances {
            count,
            period_ms: 300_000,
            ..Rebalances::default()
        });
        assert!(text(&group, &samples, &facts).starts_with(expected));
    }

    facts.rebalances = None;
    group.state = "Reconciling";
    assert!(text(&group, &samples, &facts).starts_with("stuck"));
    group.partitions.remove(0);
    assert!(text(&group, &samples, &facts).starts_with("rebalancing"));

    group.members.clear();
    assert!(text(&group, &samples, &facts).starts_with("no members"));
}

#[test]
fn a_short_transaction_does_not_block() {
    let waiting = |age_s| {
        let mut group = group(&[(5, 9, age_s)]);
        group.partitions[0].open_transaction = transaction();
        group
    };

    check(&[
        (&waiting(Some(1)), &[], "current"),
        (&waiting(Some(16)), &[], "waiting"),
        (&waiting(Some(HOUR_S)), &[sample(20, &[(5, 9)])], "blocked"),
        (&waiting(None), &[], "behind"),
        (&waiting(None), &[sample(20, &[(5, 9)])], "waiting"),
    ]);
}

#[test]
fn a_group_with_an_unknown_end_is_not_current() {
    let with_offline = |end| {
        let mut group = group(&[(5, end, None), (5, 5, None)]);
        let offline = &mut group.partitions[1];
        offline.end = None;
        offline.lag = None;
        offline.lag_error = Some("the partition has no leader".to_owned());
        group
    };

    check(&[
        (
            &with_offline(5),
            &[],
            "unknown: The lag of t-1 is unknown: the partition has no leader.",
        ),
        (
            &with_offline(500),
            &[],
            "behind: The group has a lag of 495 records in 1 of 2 partitions.",
        ),
    ]);
}

#[test]
fn extreme_offsets_do_not_overflow() {
    let max = i64::MAX;
    let group = group(&[(max, 0, None), (0, max, None), (0, max, None)]);
    let samples = [
        sample(60, &[(max, max), (max, max), (0, 0)]),
        sums(30, &[(0, 0); 3]),
    ];
    assert_eq!(
        diagnose(&group, &samples, &BrokerFacts::default()).known_lag,
        Some(max)
    );
}

#[test]
fn a_member_that_works_through_another_partition_is_slow_but_not_stuck() {
    let earlier = [sample(70, &[(5, 500), (5, 500)])];
    check(&[
        (
            &group(&[(5, 900, Some(200)), (300, 900, Some(120))]),
            &earlier,
            "falling behind",
        ),
        (
            &group(&[(5, 900, Some(200)), (700, 900, Some(5))]),
            &earlier,
            "stuck",
        ),
        // The other partition has old timestamps, but hardly any lag.
        (
            &group(&[(5, 900, Some(200)), (890, 900, Some(HOUR_S))]),
            &earlier,
            "stuck",
        ),
    ]);
}

#[test]
fn a_former_topic_and_harmless_rebalances_are_no_problem() {
    let mut group = group(&[(5, 900, Some(HOUR_S)), (7, 7, Some(0))]);
    group.partitions[1].topic = "new".to_owned();
    group.partitions[1].member = Some(String::new());
    let facts = BrokerFacts {
        rebalances: Some(Rebalances {
            count: 9,
            ..Rebalances::default()
        }),
        ..BrokerFacts::default()
    };

    assert!(text(&group, &[sample(90, &[(5, 100)])], &facts).starts_with("behind"));
}

#[test]
fn a_few_records_with_old_timestamps_are_no_backlog() {
    check(&[(
        &group(&[(55, 65, Some(HOUR_S))]),
        &[sums(60, &[(5, 5)])],
        "behind",
    )]);
}

#[test]
fn an_offset_after_the_log_end_is_not_current() {
    check(&[(&group(&[(1000, 5, None)]), &[], "unknown")]);
}
