//! Tests of the health check, on invented states.

use ottla_base::Uuid;
use ottla_client::quorum::{Quorum, QuorumReplica};
use ottla_client::repairs::Status;
use ottla_client::{Partition, Reassignment, Topic};
use ottla_config::balancer::Directive;

use super::*;

fn topic(name: &str, leader: Option<i32>, replicas: &[i32], isr: &[i32]) -> Topic {
    let partition = Partition {
        index: 0,
        leader,
        leader_epoch: 0,
        replicas: replicas.to_vec(),
        isr: isr.to_vec(),
        offline: Vec::new(),
        elr: None,
        last_known_elr: None,
    };
    Topic {
        name: name.to_owned(),
        id: Uuid::nil(),
        is_internal: false,
        partitions: vec![partition],
        authorized_operations: i32::MIN,
    }
}

/// Returns a quorum with the leader 1, whose voters last caught up at these times.
fn quorum(caught_up_ms: &[i64]) -> Quorum {
    let voter = |(index, caught_up_ms): (usize, &i64)| QuorumReplica {
        id: index as i32 + 1,
        directory: Uuid::nil(),
        log_end_offset: *caught_up_ms,
        last_fetch_ms: None,
        last_caught_up_ms: Some(*caught_up_ms),
    };
    Quorum {
        leader: 1,
        voters: caught_up_ms.iter().enumerate().map(voter).collect(),
        ..Quorum::default()
    }
}

#[test]
fn single_copies_are_no_problem_but_their_broker_is_required() {
    let health = Health::of(&State {
        topics: vec![
            topic("a", Some(1), &[1], &[1]),
            topic("b", Some(1), &[1, 2, 3], &[1, 2, 3]),
        ],
        brokers: vec![1, 2, 3],
        quorum: Some(quorum(&[90_000, 90_000, 90_000])),
        ..State::default()
    });

    assert!(health.healthy, "{:?}", health.problems);
    let reason = "1 partition would become unavailable: a-0".to_owned();
    assert_eq!(health.required_nodes, [RequiredNode { id: 1, reason }]);
}

fn required(health: &Health) -> Vec<i32> {
    health.required_nodes.iter().map(|node| node.id).collect()
}

#[test]
fn the_minimum_is_limited_to_the_number_of_replicas() {
    let health = Health::of(&State {
        topics: vec![
            topic("a", Some(1), &[1], &[1]),
            topic("b", Some(2), &[2, 3], &[2, 3]),
        ],
        min_insync: BTreeMap::from([("a".to_owned(), 2), ("b".to_owned(), 3)]),
        brokers: vec![1, 2, 3, 4],
        ..State::default()
    });
    assert!(health.healthy && health.unchecked.is_empty(), "{health:?}");
    assert_eq!(required(&health), [1, 2, 3]);
}

#[test]
fn the_last_replica_of_a_partition_without_writes_is_required() {
    let health = Health::of(&State {
        topics: vec![topic("a", Some(1), &[1, 2], &[1])],
        min_insync: BTreeMap::from([("a".to_owned(), 2)]),
        ..State::default()
    });
    assert_eq!(required(&health), [1]);
}

#[test]
fn replicas_that_a_reassignment_adds_are_not_missing() {
    let is_healthy = |isr: &[i32]| {
        let change = Reassignment {
            replicas: vec![1, 2, 3],
            adding: vec![3],
            removing: vec![2],
        };
        let state = State {
            topics: vec![topic("a", Some(1), &[1, 2, 3], isr)],
            reassignments: BTreeMap::from([(TopicPartition::new("a", 0), change)]),
            ..State::default()
        };
        Health::of(&state).healthy
    };

    assert_eq!(
        [&[1, 2][..], &[1], &[1, 3]].map(is_healthy),
        [true, false, false]
    );
}

#[test]
fn a_voter_that_has_just_stopped_does_not_count_for_the_majority() {
    let health = Health::of(&State {
        quorum: Some(quorum(&[90_000, 90_000, 90_000])),
        silent_voters: BTreeSet::from([2]),
        ..State::default()
    });
    assert!(!health.healthy);
    assert_eq!(required(&health), [1, 3]);
}

#[test]
fn a_voter_with_a_new_disk_is_not_reported_as_down() {
    for (observer_ms, expected) in [(90_000, "has a new disk"), (5_000, "is down")] {
        let mut quorum = quorum(&[90_000, 90_000, 10_000]);
        quorum.voters[2].last_fetch_ms = Some(10_000);
        quorum.observers.push(quorum.voters[2].clone());
        quorum.observers[0].last_fetch_ms = Some(observer_ms);

        let problems = voters::problems(&quorum, &State::default());
        assert!(problems[0].message.contains(expected), "{problems:?}");
    }
}

#[test]
fn missing_permissions_are_reported() {
    let health = Health::of(&State {
        topics: vec![topic("a", Some(1), &[1, 2], &[1, 2])],
        is_quorum_denied: true,
        ..State::default()
    });
    assert_eq!(health.unchecked.len(), 2, "{health:?}");
}

#[test]
fn a_broker_that_does_not_report_its_damage_is_not_checked() {
    let health = Health::of(&State {
        repair_status_failures: vec![1, 2],
        unresponsive: vec![1],
        ..State::default()
    });
    assert_eq!(health.unchecked, ["broker 2 for damaged replicas"]);
}

#[test]
fn everything_that_is_wrong_is_reported() {
    let health = Health::of(&State {
        topics: vec![
            topic("a", None, &[3], &[3]),
            topic("b", Some(1), &[1, 2, 3], &[1, 2]),
            topic("c", Some(1), &[1, 3], &[1]),
        ],
        min_insync: BTreeMap::from([("b".to_owned(), 2), ("c".to_owned(), 2)]),
        brokers: vec![1, 2],
        fenced: vec![3],
        repairs: BTreeMap::new(),
        unwritable_dirs: vec![(2, "/data".to_owned())],
        quorum: Some(quorum(&[90_000, 90_000, 10_000])),
        ..State::default()
    });

    assert!(!health.healthy);
    assert_eq!(
        kinds(&health.problems),
        [ProblemKind::Fenced, ProblemKind::UnwritableDir]
    );
    assert_eq!(
        Vec::from_iter(health.problems[0].text().lines().map(str::trim)),
        [
            "Broker 3 is fenced: the controller receives no heartbeats from it.",
            "1 partition offline (no reads and writes): a-0",
            "1 partition with fewer in-sync replicas than min.insync.replicas (no writes with \
             acks=all): c-0",
            "1 partition under-replicated: b-0",
            "Controller 3 is down or lags behind the active controller 1.",
        ]
    );
    assert_eq!(required(&health), [1, 2]);
}

#[test]
fn damage_is_a_problem_and_an_overdue_scrub_is_a_warning() {
    use ottla_client::repairs::{Damage, DamageState, Offsets};

    let damage = |first_offset, state| Damage {
        offsets: Offsets {
            topic: "t".to_owned(),
            partition: 0,
            first_offset,
            last_offset: first_offset,
        },
        state,
    };

    let mut state = State::default();
    let overdue = Status {
        pass_age_ms: Some(15 * 86_400_000),
        is_pass_overdue: true,
        ..Status::default()
    };
    state.repairs.insert(1, overdue);

    let health = Health::of(&state);
    assert!(health.healthy && health.warnings[0].message.contains("for 15 d"));
    assert_eq!(health.repairs.scrub_age_ms, None);

    state.repairs.entry(2).or_default().damage = vec![
        damage(3, DamageState::Waiting),
        damage(7, DamageState::Lost),
    ];

    let health = Health::of(&state);
    let [problem] = health.problems.as_slice() else {
        panic!("{health:?}")
    };
    assert_eq!(
        (problem.kind, problem.nodes.as_slice()),
        (ProblemKind::LostRecords, &[2][..])
    );
    assert!(problem.message.contains("offset 7"));
}

/// Returns a healthy cluster in which the brokers 1 and 2 share a partition.
fn pair() -> State {
    State {
        topics: vec![topic("t", Some(1), &[1, 2], &[1, 2])],
        brokers: vec![1, 2],
        ..State::default()
    }
}

fn kinds(problems: &[Problem]) -> Vec<ProblemKind> {
    problems.iter().map(|problem| problem.kind).collect()
}

#[test]
fn a_broker_is_required_while_the_other_replica_has_a_fault() {
    use ottla_client::repairs::{Damage, DamageState, Offsets};

    let damage = |state| Damage {
        offsets: Offsets {
            topic: "t".to_owned(),
            partition: 0,
            first_offset: 0,
            last_offset: 0,
        },
        state,
    };
    let check = |kind, impair: &dyn Fn(&mut State)| {
        let mut state = pair();
        impair(&mut state);
        let health = Health::of(&state);
        assert_eq!(
            (kinds(&health.problems), required(&health)),
            (vec![kind], vec![1])
        );
    };

    assert_eq!(required(&Health::of(&pair())), [0; 0]);
    check(ProblemKind::Unresponsive, &|state| {
        state.unresponsive.push(2)
    });
    check(ProblemKind::HangingDir, &|state| {
        state
            .repairs
            .entry(2)
            .or_default()
            .hanging_dirs
            .push("/data".to_owned())
    });
    check(ProblemKind::UnwritableDir, &|state| {
        state.unwritable_dirs.push((2, "/data".to_owned()));
        state
            .unwritable_replicas
            .insert((2, TopicPartition::new("t", 0)));
    });

    for repair in [DamageState::Repairing, DamageState::Waiting] {
        check(ProblemKind::DamagedReplica, &|state| {
            state
                .repairs
                .entry(2)
                .or_default()
                .damage
                .push(damage(repair))
        });
    }
}

#[test]
fn a_node_in_maintenance_is_a_warning_and_replaces_no_other() {
    let health = Health::of(&State {
        directives: [Directive::Maintenance(2)].into(),
        quorum: Some(quorum(&[90_000, 90_000, 90_000])),
        ..pair()
    });

    assert!(health.healthy);
    assert_eq!(
        (kinds(&health.warnings), required(&health)),
        (vec![ProblemKind::Maintenance], vec![1, 3])
    );
    assert!(health.required_nodes[0].reason.starts_with("1 partition"));
}

#[test]
fn a_decommission_and_a_replica_limit_are_warnings() {
    let mut state = pair();
    state.directives.insert(Directive::Drain(1));
    for (id, replicas_max) in [(1, 2), (2, 1)] {
        let status = state.repairs.entry(id).or_default();
        status.replicas = 1;
        status.replicas_max = Some(replicas_max);
    }

    let health = Health::of(&state);
    assert!(health.healthy && health.required_nodes.is_empty());
    assert_eq!(
        kinds(&health.warnings),
        [ProblemKind::Decommissioning, ProblemKind::ReplicaLimit]
    );
}

#[test]
fn a_wait_of_tiered_storage_is_a_warning_until_an_attempt_fails() {
    use ottla_client::repairs::{RemoteTopic, RemoteWait};

    for (error, expected) in [(None, (0, 1)), (Some("t-0 waits".to_owned()), (1, 0))] {
        let wait = RemoteWait {
            kind: "follower".to_owned(),
            partitions: 2,
            message: "t-0 waits".to_owned(),
        };
        let mut state = State::default();
        state
            .repairs
            .entry(1)
            .or_default()
            .remote_topics
            .push(RemoteTopic {
                error,
                waits: vec![wait],
                ..RemoteTopic::default()
            });

        let health = Health::of(&state);
        assert_eq!((health.problems.len(), health.warnings.len()), expected);
        let mut all = health.problems.iter().chain(&health.warnings);
        assert!(all.all(|found| found.nodes == [1] && found.message.ends_with("t-0 waits")));
    }
}

#[test]
fn a_restart_in_maintenance_hides_no_other_problem() {
    let with = |other: Topic| {
        let health = Health::of(&State {
            topics: vec![topic("a", Some(1), &[1, 2, 3], &[1, 2]), other],
            fenced: vec![3],
            directives: [Directive::Maintenance(3)].into(),
            quorum: Some(quorum(&[90_000, 90_000, 10_000])),
            ..State::default()
        });
        (kinds(&health.problems), health.restarting_node())
    };

    assert_eq!(with(topic("b", Some(1), &[1], &[1])), (vec![], Some(3)));
    assert_eq!(
        with(topic("b", Some(1), &[1, 2, 3], &[1])),
        (vec![ProblemKind::UnderReplicated], Some(3))
    );
    assert_eq!(
        with(topic("b", None, &[3], &[3])),
        (vec![ProblemKind::Fenced], None)
    );
}
