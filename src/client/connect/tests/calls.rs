//! Requests, results, retries and limits.

use ottla_peers::http_client::HttpError;

use super::*;
use crate::rest::{BACKOFFS_MS, RESPONSE_BYTES_MAX};
use crate::{Action, ConnectError, Patch, State};

#[tokio::test]
async fn connector_with_failed_task_is_failed_and_shows_root_cause_first() {
    let connect = Worker::start(cluster).await.connect;
    let connector = connect.connector("db").await.unwrap();
    assert_eq!(
        connect.connectors().await.unwrap(),
        std::slice::from_ref(&connector)
    );
    assert_eq!(connector.consumer_group.as_deref(), Some("connect-db"));
    assert_eq!(connector.dead_letter_topic.as_deref(), Some("dead"));

    let status = connector.status.unwrap();
    assert_eq!(
        (status.state, status.connector.state),
        (State::Failed, State::Running)
    );
    assert!(status.tasks[&0].causes.is_empty());

    let causes = &status.tasks[&1].causes;
    let root = json!({
        "exception": "java.sql.SQLException",
        "message": "login with ******** failed\nfor ********",
        "frames": "at a.Driver.login(Driver.java:92)\n... 10 more",
    });
    assert_eq!((causes.len(), json!(causes[0])), (2, root));

    assert_eq!(connect.topics("db").await.unwrap(), ["a", "b"]);
    assert_eq!(connect.plugins().await.unwrap()[0].class, "Jdbc");
}

#[tokio::test]
async fn only_sinks_have_a_group_and_new_connectors_have_no_status() {
    for (kind, group) in [("sink", Some("own")), ("source", None), ("other", None)] {
        let info =
            json!({"type": kind, "config": {"consumer.override.group.id": "own", "unset": null}});
        let worker = Worker::start(move |request| match request {
            "GET /connectors/new" => (200, info.clone()),
            _ => cluster(request),
        });

        let connector = worker.await.connect.connector("new").await.unwrap();
        assert_eq!(connector.consumer_group.as_deref(), group);
        assert_eq!(
            (connector.status, connector.dead_letter_topic),
            (None, None)
        );
    }
}

#[tokio::test]
async fn actions_use_their_paths() {
    for (action, request) in [
        (Action::Pause, "PUT /connectors/db/pause"),
        (Action::Resume, "PUT /connectors/db/resume"),
        (Action::Stop, "PUT /connectors/db/stop"),
        (
            Action::Restart,
            "POST /connectors/db/restart?includeTasks=true",
        ),
        (
            Action::RestartFailed,
            "POST /connectors/db/restart?includeTasks=true&onlyFailed=true",
        ),
        (
            Action::RestartTask(1),
            "POST /connectors/db/tasks/1/restart",
        ),
        (Action::ResetOffsets, "DELETE /connectors/db/offsets"),
        (Action::Delete, "DELETE /connectors/db"),
    ] {
        let worker = Worker::start(cluster).await;
        worker.connect.apply("db", action).await.unwrap();
        assert_eq!(worker.writes(), [(request.to_owned(), Value::Null)]);
    }
}

#[tokio::test]
async fn names_reach_only_their_own_path() {
    let worker = Worker::start(cluster).await;
    let connect = &worker.connect;
    for name in [
        "",
        ".",
        "..",
        " .. ",
        "../admin/loggers",
        "%2e%2e",
        "..;",
        "a\\b",
        "a\r\nb",
    ] {
        for error in [
            connect.connector(name).await.err(),
            connect.topics(name).await.err(),
            connect.offsets(name).await.err(),
            connect.apply(name, Action::Delete).await.err(),
            connect.definitions(name).await.err(),
            connect.create(name, &Settings::new()).await.err(),
            connect.update(name, &Patch::new()).await.err(),
            connect
                .validate_create("a", &settings(&[("connector.class", name)]))
                .await
                .err(),
        ] {
            assert!(
                matches!(error, Some(ConnectError::InvalidName(_))),
                "{name}: {error:?}"
            );
        }
    }
    assert_eq!(worker.requests(), []);

    for (name, encoded) in [
        ("a?b", "a%3Fb"),
        ("a#b", "a%23b"),
        ("ä +.", "%C3%A4%20%2B."),
    ] {
        connect.topics(name).await.unwrap_err();
        assert_eq!(
            worker.requests().pop().unwrap().0,
            format!("GET /connectors/{encoded}/topics")
        );
    }
}

#[tokio::test]
async fn only_rebalances_are_retried_and_redirects_are_not_followed() {
    let mut statuses = [409, 409, 200].into_iter();
    let worker = Worker::start(move |_| (statuses.next().unwrap(), json!([]))).await;
    worker.connect.plugins().await.unwrap();

    for (status, message, requests) in [
        (409, "rebalance is expected", 1 + BACKOFFS_MS.len()),
        (409, "Connector db already exists", 1),
        (500, "Request timed out", 1),
        (307, "moved", 1),
    ] {
        let worker = Worker::start(move |_| (status, json!({"message": message}))).await;
        let error = worker.connect.plugins().await.unwrap_err();
        assert_eq!(
            error.to_string(),
            format!("Kafka Connect returned status {status}: {message}")
        );
        assert_eq!(worker.requests().len(), requests);
    }
}

#[tokio::test]
async fn responses_are_limited_in_size_and_time() {
    let worker = Worker::start(|_| (200, json!("x".repeat(RESPONSE_BYTES_MAX)))).await;
    let error = worker.connect.plugins().await.unwrap_err();
    assert!(matches!(
        error,
        ConnectError::Unavailable(HttpError::Invalid(_))
    ));

    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let error = open(&silent, 10).connectors().await.unwrap_err();
    assert!(matches!(
        error,
        ConnectError::Unavailable(HttpError::TimedOut(_))
    ));
}

#[tokio::test]
async fn futures_are_send() {
    fn assert_send(_: impl Send) {}
    let connect = Worker::start(cluster).await.connect;
    assert_send(connect.connectors());
    assert_send(connect.connector("db"));
    assert_send(connect.topics("db"));
    assert_send(connect.offsets("db"));
    assert_send(connect.alter_offsets("db", &[]));
    assert_send(connect.apply("db", Action::Stop));
    assert_send(connect.create("db", &Settings::new()));
    assert_send(connect.update("db", &Patch::new()));
    assert_send(connect.validate_create("db", &Settings::new()));
    assert_send(connect.validate_update("db", &Patch::new()));
}
