//! Verdicts during an hour of a simulated workload. The topic has one partition, and gets a record
//! each second.

use ottla_activity::{Application, Commit, Position, Progress, Reads, Refetch};

use super::*;
use crate::clients::{ApplicationWithHints, BrokerActivity, ClusterActivity};

/// Offsets at one time. The log end offset is the time in seconds.
#[derive(Clone, Copy, Default)]
struct State {
    committed: i64,
    /// `None` if the consumer does not fetch.
    fetched: Option<i64>,
    /// First offset of an open transaction.
    open: Option<i64>,
    refetching_since: Option<i64>,
    shares_client_id: bool,
}

/// Returns the description of the group when the log end offset is `end`.
fn view(state: State, end: i64) -> GroupView {
    let transaction = state
        .open
        .filter(|offset| *offset == state.committed)
        .map(|first_offset| OpenTransaction {
            first_offset,
            is_ongoing: Some(true),
            ..OpenTransaction::default()
        });
    let partition = PartitionView {
        topic: "t".to_owned(),
        offset: Some(state.committed),
        first_unread: Some(state.committed),
        end: Some(end),
        lag: Some(end - state.committed),
        time_lag_ms: Some((end - state.committed) * 1000),
        open_transaction: transaction,
        ..PartitionView::default()
    };

    GroupView {
        group: "g".to_owned(),
        state: "Stable",
        time_ms: end * 1000,
        members: vec![MemberView::default()],
        partitions: vec![partition],
        ..GroupView::default()
    }
}

/// Returns the activity that the brokers report when the log end offset is `end`.
fn observations(state: State, end: i64, progress: &Progress) -> Observations {
    let refetch = Refetch {
        offset: state.fetched.unwrap_or(0),
        first_ms: state.refetching_since.unwrap_or(0) * 1000,
        last_ms: end * 1000,
        ..Refetch::default()
    };
    let reads = Reads {
        topic: Some("t".to_owned()),
        last_seen_ms: end * 1000,
        lag_max: state.fetched.map(|offset| end.abs_diff(offset)),
        refetches: Vec::from_iter(state.refetching_since.map(|_| refetch)),
        ..Reads::default()
    };

    let application = Application {
        client_id: Some(String::new()),
        groups: ["g", if state.shares_client_id { "other" } else { "g" }]
            .map(str::to_owned)
            .into(),
        reads: vec![reads],
        ..Application::default()
    };

    let coordinator = BrokerActivity {
        broker: 0,
        version: String::new(),
        started_ms: 0,
        is_truncated: false,
        has_overflowed: false,
        series: Vec::new(),
    };
    Observations::from(ClusterActivity {
        applications: vec![ApplicationWithHints {
            application,
            hints: Vec::new(),
        }],
        progress: progress.latest(None),
        brokers: vec![coordinator],
        ..ClusterActivity::default()
    })
}

/// Returns the first verdict that is a problem, and its time in minutes. The coordinator changes
/// after 40 minutes.
fn first_problem(workload: impl Fn(i64) -> State) -> Option<(&'static str, i64)> {
    let mut progress = Progress::default();
    (0..3600).find_map(|end| {
        let state = workload(end);
        if end == 2400 {
            progress = Progress::default();
        }

        // The coordinator samples the offsets every ten seconds.
        if end % 10 == 3 {
            let position = Position {
                topic: "t",
                partition: 0,
                offset: state.committed,
                end,
                stable: state.open,
            };
            progress.record("g", &[position], end * 1000);
        }

        let name = observations(state, end, &progress)
            .diagnose(&mut view(state, end), &[])
            .verdict
            .name();
        let is_harmless =
            ["current", "reading", "waiting", "behind", "catching up"].contains(&name);
        (!is_harmless).then_some((name, end / 60))
    })
}

fn state(committed: i64, fetched: Option<i64>) -> State {
    State {
        committed,
        fetched,
        ..State::default()
    }
}

#[test]
fn rare_commits_are_no_problem() {
    for interval in [5, 27, 45, 64, 180, 185, 840] {
        assert_eq!(
            first_problem(|end| state(end - end % interval, Some(end))),
            None,
            "{interval} s"
        );
    }
    // The consumer does not fetch while it processes a batch.
    assert_eq!(first_problem(|end| state(end - end % 240, None)), None);
}

#[test]
fn a_long_transaction_is_no_problem_even_just_after_its_end() {
    let workload = |end| State {
        open: (300..900).contains(&end).then_some(300),
        ..state(if (300..905).contains(&end) { 300 } else { end }, Some(end))
    };
    assert_eq!(first_problem(workload), None);
}

#[test]
fn prefetching_hides_no_problem() {
    let with = |committed: fn(i64) -> i64| first_problem(|end| state(committed(end), Some(end)));
    assert_eq!(with(|end| end.min(300)), Some(("stuck", 6)));
    assert_eq!(with(|end| (end - end % 180).min(900)), Some(("stuck", 24)));
    assert_eq!(with(|_| 0), Some(("not committing", 15)));
    assert_eq!(with(|end| end / 2), Some(("falling behind", 2)));
    assert_eq!(
        with(|end| (end - end % 180) / 2),
        Some(("falling behind", 6))
    );
}

#[test]
fn a_consumer_without_a_known_commit_interval_can_be_stuck() {
    assert_eq!(first_problem(|_| state(0, None)), Some(("stuck", 5)));
    assert_eq!(
        first_problem(|_| State {
            refetching_since: Some(0),
            ..state(0, Some(0))
        }),
        Some(("stuck", 0))
    );
}

#[test]
fn a_short_retry_and_the_retries_of_another_group_are_no_problem() {
    for (retries, shares_client_id) in [(100..110, false), (100..170, true)] {
        let workload = |end| State {
            refetching_since: retries.contains(&end).then_some(100),
            shares_client_id,
            ..state(
                end - end % 180,
                Some(if retries.contains(&end) { 0 } else { end }),
            )
        };
        assert_eq!(first_problem(workload), None);
    }
}

#[test]
fn a_long_transaction_does_not_hide_the_next_stall() {
    let workload = |end: i64| State {
        open: (300..900).contains(&end).then_some(300),
        ..state(
            if (300..900).contains(&end) {
                300
            } else {
                end.min(910)
            },
            Some(end),
        )
    };
    assert_eq!(first_problem(workload), Some(("stuck", 16)));
}

#[test]
fn a_single_long_stall_is_no_commit_interval() {
    for (waits_ms, interval_ms) in [
        ([10_000, 7_200_000], 300_000),
        ([3_600_000, 3_610_000], 3_600_000),
    ] {
        let commits = waits_ms.map(|waited_ms| Commit {
            waited_ms,
            ..Commit::default()
        });
        let facts = BrokerFacts {
            commits: Some(commits.into()),
            ..BrokerFacts::default()
        };
        assert_eq!(facts.commit_interval_ms(), interval_ms);
    }
}

#[test]
fn a_topic_without_a_reader_is_named() {
    let mut group = view(state(0, None), 3600);
    group.partitions.push(PartitionView {
        topic: "read".to_owned(),
        member: Some("m".to_owned()),
        lag: Some(0),
        ..PartitionView::default()
    });

    let diagnosis = diagnose(&group, &[], &BrokerFacts::default());
    assert_eq!(diagnosis.verdict, Verdict::Behind);
    assert!(diagnosis.explanation.contains("No member reads t,"));
}

#[test]
fn an_unlisted_transaction_hangs_only_for_a_user_with_observations() {
    let mut group = view(state(0, None), 3600);
    group.partitions[0].open_transaction = Some(OpenTransaction {
        is_ongoing: Some(false),
        ..OpenTransaction::default()
    });
    let mut facts = BrokerFacts::default();

    assert_eq!(diagnose(&group, &[], &facts).verdict.name(), "waiting");
    group.members.clear();
    assert_eq!(diagnose(&group, &[], &facts).verdict.name(), "no members");

    facts.commits = Some(Vec::new());
    assert_eq!(diagnose(&group, &[], &facts).verdict.name(), "blocked");
}

#[test]
fn a_retried_record_is_found_after_the_committed_offset_and_without_one() {
    let state = State {
        refetching_since: Some(20),
        ..state(10, Some(13))
    };
    for committed in [Some(10), None] {
        let mut group = view(state, 90);
        group.partitions[0].offset = committed;
        group.partitions[0].first_unread = committed;

        let diagnosis = observations(state, 90, &Progress::default()).diagnose(&mut group, &[]);
        assert!(matches!(
            diagnosis.verdict,
            Verdict::Stuck { offset: 13, .. }
        ));
    }
}

#[test]
fn retries_for_the_usual_commit_interval_are_no_problem() {
    let workload = |end: i64| {
        let committed = end - end % 45;
        State {
            refetching_since: (90..900).contains(&end).then_some(committed),
            ..state(committed, Some(committed))
        }
    };
    assert_eq!(first_problem(workload), None);
}
