//! Verdicts during an hour of a simulated workload. The topic has one partition, and gets a record each second.

use ottla_activity::{Application, Position, Progress, Reads, Refetch};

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
    is_refetching: bool,
}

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

fn observations(state: State, end: i64, progress: &Progress) -> Observations {
    let refetch = Refetch {
        offset: state.committed,
        ..Refetch::default()
    };
    let reads = Reads {
        topic: Some("t".to_owned()),
        last_seen_ms: end * 1000,
        lag_max: state.fetched.map(|offset| end.abs_diff(offset)),
        refetches: Vec::from_iter(state.is_refetching.then_some(refetch)),
        ..Reads::default()
    };
    let application = Application {
        client_id: Some(String::new()),
        groups: ["g".to_owned()].into(),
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

/// Returns the first verdict that is a problem, and its time in minutes. The coordinator changes after 40 minutes.
fn first_problem(workload: impl Fn(i64) -> State) -> Option<(&'static str, i64)> {
    let mut progress = Progress::default();
    (0..3600).find_map(|end| {
        let state = workload(end);
        if end == 2400 {
            progress = Progress::default();
        }
        if end % 10 == 3 {
            progress.record(
                "g",
                &[Position {
                    topic: "t",
                    partition: 0,
                    offset: state.committed,
                    end,
                    stable: state.open,
                }],
                end * 1000,
            );
        }
        let name = observations(state, end, &progress)
            .diagnose(&mut view(state, end), &[])
            .verdict
            .name();
        (!["current", "reading", "waiting", "behind", "catching up"].contains(&name))
            .then_some((name, end / 60))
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
    assert_eq!(with(|end| (end - end % 180) / 2), Some(("falling behind", 6)));
}

#[test]
fn a_consumer_without_a_known_commit_interval_can_be_stuck() {
    assert_eq!(first_problem(|_| state(0, None)), Some(("stuck", 5)));
    assert_eq!(
        first_problem(|_| State {
            is_refetching: true,
            ..state(0, Some(0))
        }),
        Some(("stuck", 0))
    );
}
