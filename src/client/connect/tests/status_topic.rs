//! Replay of a status topic.

use super::*;
use crate::{State, StatusRecordError, StatusTopic};

fn write(topic: &mut StatusTopic, key: &str, state: &str, worker: &str, generation: i32) {
    let trace = (state == "FAILED").then_some(TRACE);
    let value =
        json!({"state": state, "trace": trace, "worker_id": worker, "generation": generation});
    topic
        .apply(key.as_bytes(), Some(value.to_string().as_bytes()))
        .unwrap();
}

#[test]
fn latest_records_give_states_and_topics() {
    let mut topic = StatusTopic::default();
    write(&mut topic, "status-task-a-1-0", "FAILED", "w1", 1);
    write(&mut topic, "status-connector-a-1", "RUNNING", "w1", 1);
    write(&mut topic, "status-task-a-1-1", "RUNNING", "w2", 2);
    // A late record of the previous worker does not replace the state of a newer generation.
    write(&mut topic, "status-task-a-1-1", "UNASSIGNED", "w1", 1);
    write(&mut topic, "status-task-a-1-2", "RUNNING", "w1", 1);
    write(&mut topic, "status-task-a-1-2", "UNASSIGNED", "w1", 1);
    write(&mut topic, "status-connector-deleted", "RUNNING", "w1", 1);
    write(&mut topic, "status-task-deleted-7", "RUNNING", "w1", 1);
    topic.apply(b"status-connector-deleted", None).unwrap();
    topic
        .apply(b"status-topic-t-1:connector-a-1", Some(b"{}"))
        .unwrap();

    let [connector] = &topic.into_connectors()[..] else {
        panic!("expected one connector");
    };
    assert_eq!(
        (connector.name.as_str(), connector.status.state),
        ("a-1", State::Failed)
    );
    assert_eq!(connector.topics, ["t-1"]);

    let states: Vec<State> = connector
        .status
        .tasks
        .values()
        .map(|task| task.state)
        .collect();
    assert_eq!(states, [State::Failed, State::Running, State::Unassigned]);

    let root = &connector.status.tasks[&0].causes[0];
    assert_eq!(root.exception.as_deref(), Some("java.sql.SQLException"));
    assert!(!format!("{connector:?}").contains(MARKER));
}

#[test]
fn invalid_and_excessive_records_are_skipped() {
    let mut topic = StatusTopic::default();
    for key in [
        &b""[..],
        b"\xff",
        b"status-task-a",
        b"status-task-a-99999999999",
        b"status-topic-t",
    ] {
        assert_eq!(topic.apply(key, None), Err(StatusRecordError::InvalidKey));
    }

    let nested = "[".repeat(100_000);
    let result = topic.apply(b"status-connector-a", Some(nested.as_bytes()));
    assert_eq!(result, Err(StatusRecordError::InvalidValue));

    let large = vec![b' '; 20 << 20];
    let first = b"status-topic-1:connector-a";
    let second = b"status-topic-2:connector-a";

    // A record that replaces another one does not count twice towards the size limit.
    topic.apply(first, Some(&large)).unwrap();
    topic.apply(first, Some(&large)).unwrap();
    assert_eq!(
        topic.apply(second, Some(&large)),
        Err(StatusRecordError::TooLarge)
    );

    topic.apply(first, None).unwrap();
    topic.apply(second, Some(&large)).unwrap();
}
