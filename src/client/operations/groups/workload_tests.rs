//! Verdicts during an hour of simulated workloads. The topic has one partition, and gets a record
//! each second, so the log end offset is the time in seconds.

use ottla_activity::{Departure, DepartureCause, Membership, Position, Progress, Refetch};
use ottla_base::TopicPartition;

use super::verdict::may_be_problem;
use super::*;
use crate::health::Severity::{self, Error, Warning};

const HOUR_S: i64 = 3600;
/// The time at which the faulty consumers fail.
const FAULT_S: i64 = 600;

/// The state of the group at one time.
#[derive(Clone, Default)]
struct State {
    committed: Option<i64>,
    has_members: bool,
    /// The time and the cause of the latest departure.
    departure: Option<(i64, DepartureCause)>,
    /// First offset of an open transaction.
    open: Option<i64>,
    /// Whether the entry at the committed offset is a transaction marker.
    is_at_marker: bool,
    refetching_since_s: Option<i64>,
    log_start: i64,
}

/// The properties of a workload that do not change.
#[derive(Clone, Copy, Default)]
struct Setup {
    allowed_delay: AllowedDelay,
    rebalance_timeout_ms: Option<i32>,
    /// The age that the timestamp of a new record shows.
    timestamp_age_s: i64,
    lacks_read_permission: bool,
    coordinator_change_s: Option<i64>,
}

fn running(committed: i64) -> State {
    State {
        committed: Some(committed),
        has_members: true,
        ..State::default()
    }
}

fn departed(committed: i64, time_s: i64, cause: DepartureCause) -> State {
    State {
        has_members: false,
        departure: Some((time_s, cause)),
        ..running(committed)
    }
}

/// A consumer that keeps up, and commits at an interval.
fn committing_every(interval_s: i64) -> impl Fn(i64) -> State + Copy {
    move |now_s| running(now_s - now_s % interval_s)
}

/// A consumer that is healthy until `FAULT_S`.
fn failing(fault: impl Fn(i64) -> State + Copy) -> impl Fn(i64) -> State + Copy {
    move |now_s| match now_s {
        ..FAULT_S => committing_every(5)(now_s),
        _ => fault(now_s),
    }
}

fn sample(progress: &mut Progress, state: &State, setup: Setup, now_s: i64) {
    let since_s = setup.coordinator_change_s.filter(|time_s| *time_s <= now_s);
    let departure = state
        .departure
        .filter(|(time_s, _)| Some(*time_s) > since_s);
    let membership = Membership {
        has_members: state.has_members,
        topics: None,
        rebalance_timeout_ms: setup.rebalance_timeout_ms,
        departure: departure.map(|(time_s, cause)| Departure::new(cause, time_s * 1000)),
    };
    let position = state.committed.map(|offset| Position {
        topic: "t",
        partition: 0,
        offset,
        end: Some(now_s),
        stable: state.open,
    });
    progress.record("g", &membership, position.as_slice(), now_s * 1000);
}

/// Returns the description of the group before any record is read.
fn view(state: &State, now_s: i64) -> GroupView {
    let partition = PartitionView {
        topic: "t".to_owned(),
        offset: state.committed,
        end: Some(now_s),
        lag: state.committed.map(|offset| now_s - offset),
        ..PartitionView::default()
    };
    GroupView {
        group: "g".to_owned(),
        state: "Stable",
        time_ms: now_s * 1000,
        members: Vec::from_iter(state.has_members.then(MemberView::default)),
        partitions: vec![partition],
        ..GroupView::default()
    }
}

fn read_first_record(partition: &mut PartitionView, state: &State, setup: Setup, now_s: i64) {
    let Some(committed) = state.committed.filter(|_| !setup.lacks_read_permission) else {
        return;
    };

    let first_unread = state
        .log_start
        .max(committed + i64::from(state.is_at_marker));
    partition.first_unread = Some(first_unread);
    partition.time_lag_ms = Some((now_s - first_unread + setup.timestamp_age_s) * 1000);
    partition.deleted = Some((state.log_start - committed).max(0));

    let open = state.open.filter(|offset| *offset == first_unread);
    partition.open_transaction = open.map(|first_offset| OpenTransaction {
        first_offset,
        is_ongoing: Some(true),
        ..OpenTransaction::default()
    });
}

/// Diagnoses the group in two steps, as a survey does.
fn survey(progress: &Progress, state: &State, setup: Setup, now_s: i64) -> Diagnosis {
    let refetch = state.refetching_since_s.map(|since_s| Refetch {
        offset: state.committed.unwrap_or(0),
        first_ms: since_s * 1000,
        last_ms: now_s * 1000,
        ..Refetch::default()
    });
    let sampled = progress.latest(None);
    let facts = Facts {
        allowed_delay: setup.allowed_delay,
        progress: sampled.first(),
        is_observed: true,
        throttle: None,
        refetches: refetch
            .map(|refetch| (TopicPartition::new("t", 0), refetch))
            .into_iter()
            .collect(),
    };

    let mut view = view(state, now_s);
    if may_be_problem(&view, &facts) {
        read_first_record(&mut view.partitions[0], state, setup, now_s);
    }
    diagnose(&mut view, &facts)
}

/// Returns each change of the problem, with the minutes since `FAULT_S`. "none" ends a problem.
fn problems(
    setup: Setup,
    workload: impl Fn(i64) -> State,
) -> Vec<(i64, &'static str, Option<Severity>)> {
    let mut progress = Progress::default();
    let mut changes = Vec::new();
    let mut previous = ("none", None);

    for now_s in 1..HOUR_S {
        let state = workload(now_s);
        if setup.coordinator_change_s == Some(now_s) {
            progress = Progress::default();
        }
        if now_s % 10 == 3 {
            sample(&mut progress, &state, setup, now_s);
        }

        let diagnosis = survey(&progress, &state, setup, now_s);
        let name = diagnosis
            .severity
            .map_or("none", |_| diagnosis.verdict.name());
        if (name, diagnosis.severity) != previous {
            previous = (name, diagnosis.severity);
            changes.push(((now_s - FAULT_S) / 60, name, diagnosis.severity));
        }
    }
    changes
}

fn by_default(workload: impl Fn(i64) -> State) -> Vec<(i64, &'static str, Option<Severity>)> {
    problems(Setup::default(), workload)
}

fn allowing(allowed_delay: AllowedDelay) -> Setup {
    Setup {
        allowed_delay,
        ..Setup::default()
    }
}

#[test]
fn rare_commits_and_deliberate_delays_are_no_problem() {
    for lacks_read_permission in [false, true] {
        let setup = Setup {
            lacks_read_permission,
            coordinator_change_s: Some(2400),
            ..Setup::default()
        };
        for interval_s in [5, 27, 64, 120, 180, 290] {
            assert_eq!(
                problems(setup, committing_every(interval_s)),
                [],
                "{interval_s} s"
            );
        }
        assert_eq!(problems(setup, |now_s| running((now_s - 240).max(0))), []);
    }
}

#[test]
fn old_timestamps_are_no_delay() {
    let setup = Setup {
        timestamp_age_s: 24 * HOUR_S,
        coordinator_change_s: Some(2400),
        ..Setup::default()
    };
    assert_eq!(problems(setup, committing_every(5)), []);

    // The samples show the delay only to within their interval.
    let stuck = problems(setup, failing(|_| running(FAULT_S)));
    assert_eq!(
        stuck[..2],
        [(4, "late", Some(Warning)), (5, "stuck", Some(Error))]
    );
}

#[test]
fn a_long_transaction_is_no_problem_even_just_after_its_end() {
    for is_at_marker in [false, true] {
        let waiting = State {
            is_at_marker,
            ..running(300 - i64::from(is_at_marker))
        };
        let workload = |now_s| match now_s {
            300..1500 => State {
                open: Some(300),
                ..waiting.clone()
            },
            1500..1560 => waiting.clone(),
            _ => running(now_s),
        };
        assert_eq!(by_default(workload), []);
    }
}

#[test]
fn a_group_without_any_commit_is_stuck_after_its_rebalance_timeout() {
    let paused = failing(|_| running(FAULT_S));
    assert_eq!(
        by_default(paused),
        [(5, "late", Some(Warning)), (5, "stuck", Some(Error))]
    );

    for lacks_read_permission in [false, true] {
        let setup = Setup {
            rebalance_timeout_ms: Some(1_200_000),
            lacks_read_permission,
            ..Setup::default()
        };
        assert_eq!(
            problems(setup, paused),
            [(5, "late", Some(Warning)), (20, "stuck", Some(Error))]
        );
    }
}

#[test]
fn a_slow_consumer_stays_late() {
    let slow = failing(|now_s| running(FAULT_S + (now_s - FAULT_S) / 2));
    assert_eq!(by_default(slow), [(10, "late", Some(Warning))]);
}

#[test]
fn a_retried_record_is_found_with_and_without_a_committed_offset() {
    for committed in [Some(FAULT_S), None] {
        let retrying = |now_s| State {
            committed: committed.map(|offset| offset.min(now_s)),
            refetching_since_s: (now_s >= FAULT_S).then_some(FAULT_S),
            ..running(0)
        };
        assert_eq!(
            by_default(retrying),
            [(1, "stuck", Some(Warning)), (5, "stuck", Some(Error))]
        );
    }
}

#[test]
fn a_consumer_that_hangs_stays_an_error_after_it_has_left() {
    for cause in [DepartureCause::PollTimeout, DepartureCause::Left] {
        let left_s = FAULT_S + 300;
        let hanging = failing(|now_s| {
            if now_s < left_s {
                running(FAULT_S)
            } else {
                departed(FAULT_S, left_s, cause)
            }
        });

        let changes = by_default(hanging);
        assert_eq!(
            changes.last(),
            Some(&(5, "failed", Some(Error))),
            "{changes:?}"
        );
        assert!(changes.iter().all(|(_, _, severity)| severity.is_some()));
    }
}

#[test]
fn a_crash_is_an_error_until_the_offset_moves() {
    let expired = departed(FAULT_S, FAULT_S + 45, DepartureCause::SessionTimeout);
    let crashed = failing(|now_s| match now_s - FAULT_S {
        ..45 => running(FAULT_S),
        45..1200 => expired.clone(),
        1200..1260 => State {
            has_members: true,
            ..expired.clone()
        },
        _ => State {
            departure: expired.departure,
            ..running(now_s)
        },
    });
    assert_eq!(
        by_default(crashed),
        [(0, "failed", Some(Error)), (21, "none", None)]
    );
}

#[test]
fn a_new_coordinator_still_reports_a_crashed_group() {
    let setup = Setup {
        coordinator_change_s: Some(1800),
        ..Setup::default()
    };
    let crashed = failing(|_| departed(FAULT_S, FAULT_S, DepartureCause::SessionTimeout));
    assert_eq!(
        problems(setup, crashed),
        [
            (0, "failed", Some(Error)),
            (20, "no members", Some(Warning))
        ]
    );
}

#[test]
fn repeated_restarts_without_progress_are_a_failure() {
    // The consumer closes 3 s after each start, so no sample sees it.
    let crash_loop = failing(|now_s| departed(FAULT_S, now_s - now_s % 120, DepartureCause::Left));
    assert_eq!(by_default(crash_loop), [(2, "failed", Some(Error))]);
}

#[test]
fn the_allowed_delay_tells_a_batch_job_from_a_closed_consumer() {
    let closed = failing(|_| departed(FAULT_S, FAULT_S, DepartureCause::Left));
    let batch_job = |now_s: i64| {
        let started_s = now_s - now_s % 900;
        match now_s - started_s {
            ..20 => running((started_s - 880).max(0)),
            _ => departed(started_s + 20, started_s + 20, DepartureCause::Left),
        }
    };

    assert_eq!(by_default(closed), [(5, "no members", Some(Warning))]);
    assert!(
        by_default(batch_job)
            .iter()
            .all(|(_, _, severity)| *severity != Some(Error))
    );

    let setup = allowing(AllowedDelay::Ms(1_200_000));
    assert_eq!(problems(setup, closed), [(20, "no members", Some(Error))]);
    assert_eq!(problems(setup, batch_job), []);
}

#[test]
fn deleted_records_are_an_error_unless_the_group_is_muted() {
    let overtaken = failing(|now_s| State {
        log_start: if now_s < FAULT_S + 60 {
            0
        } else {
            FAULT_S + 42
        },
        ..departed(FAULT_S, FAULT_S, DepartureCause::Left)
    });

    let expected = [(1, "records deleted", Some(Error))];
    assert_eq!(by_default(overtaken), expected);
    assert_eq!(
        problems(allowing(AllowedDelay::Ms(86_400_000)), overtaken),
        expected
    );
    assert_eq!(problems(allowing(AllowedDelay::Muted), overtaken), []);
}

#[test]
fn a_subscribed_topic_without_an_assignment_is_judged() {
    let membership = Membership {
        has_members: true,
        topics: Some(["read".to_owned(), "t".to_owned()].into()),
        ..Membership::default()
    };
    let mut progress = Progress::default();
    for now_s in (10..=FAULT_S).step_by(10) {
        let position = Position {
            topic: "t",
            partition: 0,
            offset: 0,
            end: Some(now_s),
            stable: None,
        };
        progress.record("g", &membership, &[position], now_s * 1000);
    }

    let state = running(0);
    let mut view = view(&state, FAULT_S);
    read_first_record(&mut view.partitions[0], &state, Setup::default(), FAULT_S);
    view.partitions.push(PartitionView {
        topic: "read".to_owned(),
        member: Some("m".to_owned()),
        ..PartitionView::default()
    });

    let sampled = progress.latest(None);
    let facts = Facts {
        progress: sampled.first(),
        ..Facts::default()
    };
    assert_eq!(diagnose(&mut view, &facts).severity, Some(Error));
}

#[test]
fn a_former_topic_is_named_but_not_judged() {
    let mut progress = Progress::default();
    let membership = Membership {
        has_members: true,
        topics: Some(["new".to_owned()].into()),
        ..Membership::default()
    };
    let position = Position {
        topic: "t",
        partition: 0,
        offset: 0,
        end: Some(HOUR_S),
        stable: None,
    };
    progress.record("g", &membership, &[position], 1000);
    progress.record("g", &Membership::default(), &[position], 60_000);

    let sampled = progress.latest(None);
    let facts = Facts {
        progress: sampled.first(),
        ..Facts::default()
    };
    let state = departed(0, 0, DepartureCause::Left);
    let mut view = view(&state, HOUR_S);
    read_first_record(&mut view.partitions[0], &state, Setup::default(), HOUR_S);

    let diagnosis = diagnose(&mut view, &facts);
    assert_eq!(diagnosis.severity, None);
    assert!(diagnosis.explanation.contains("No member reads t,"));
}

#[test]
fn without_samples_only_an_allowed_delay_makes_members_late() {
    let state = running(0);
    let mut view = view(&state, HOUR_S);
    read_first_record(&mut view.partitions[0], &state, Setup::default(), HOUR_S);

    let diagnosis = diagnose(&mut view, &Facts::default());
    assert_eq!(diagnosis.status(), "behind");
    assert!(diagnosis.is_unchecked);

    let facts = Facts {
        allowed_delay: AllowedDelay::Ms(60_000),
        ..Facts::default()
    };
    assert_eq!(diagnose(&mut view, &facts).status(), "late (error)");
}

#[test]
fn an_unlisted_transaction_hangs_only_for_a_user_with_observations() {
    let state = departed(0, 0, DepartureCause::Left);
    let mut view = view(&state, HOUR_S);
    read_first_record(&mut view.partitions[0], &state, Setup::default(), HOUR_S);
    view.partitions[0].open_transaction = Some(OpenTransaction {
        is_ongoing: Some(false),
        ..OpenTransaction::default()
    });

    let mut facts = Facts::default();
    assert_eq!(diagnose(&mut view, &facts).status(), "no members");
    facts.is_observed = true;
    assert_eq!(diagnose(&mut view, &facts).status(), "blocked (error)");
}

#[test]
fn a_group_with_an_unknown_or_exceeded_end_is_not_current() {
    let mut offline = view(&running(5), 5);
    offline.partitions[0].end = None;
    offline.partitions[0].lag = None;
    let mut ahead = view(&running(1000), 5);
    ahead.partitions[0].lag = Some(0);

    for mut view in [offline, ahead] {
        assert_eq!(
            diagnose(&mut view, &Facts::default()).verdict,
            Verdict::Unknown
        );
    }
}

#[test]
fn extreme_offsets_do_not_overflow() {
    let mut progress = Progress::default();
    let state = running(i64::MAX - 1);
    let positions = [(0, i64::MAX - 1), (1, 0), (2, 0)].map(|(partition, offset)| Position {
        topic: "t",
        partition,
        offset,
        end: Some(i64::MAX),
        stable: None,
    });
    for time_ms in [10_000, 20_000, 30_000] {
        progress.record("g", &Membership::default(), &positions, time_ms);
    }

    let sampled = progress.latest(None);
    let facts = Facts {
        progress: sampled.first(),
        ..Facts::default()
    };
    let mut view = view(&state, 40);
    view.partitions[0].lag = Some(1);
    assert_eq!(diagnose(&mut view, &facts).severity, None);
}
