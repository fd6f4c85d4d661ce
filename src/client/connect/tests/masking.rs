//! Secrets appear in no result, and masks are never saved.

use std::collections::BTreeSet;
use std::fmt::Debug;

use super::*;
use crate::secrets::{PasswordKeys, Secrets};
use crate::{Action, ConnectError, MASK, Patch};

#[track_caller]
fn assert_masked(result: impl Debug) {
    let text = format!("{result:?}");
    assert!(text.contains(MASK) && !text.contains(MARKER), "{text}");
}

fn patch(settings: Settings) -> Patch {
    settings
        .into_iter()
        .map(|(key, value)| (key, Some(value)))
        .collect()
}

/// Returns the secrets of a connector whose plugin defines no passwords.
fn secrets_of(key: &str, value: &str) -> Secrets {
    let mut secrets = Secrets::default();
    let password_keys = PasswordKeys::from([(String::new(), Some(BTreeSet::new()))]);
    secrets.add_settings(&settings(&[(key, value)]), &password_keys);
    secrets
}

#[test]
fn secrets_are_masked_in_settings_and_in_messages() {
    for (key, value, masked) in [
        ("aws.secretAccessKey", "MARKER", MASK),
        ("API_KEY", " MARKER ", MASK),
        ("db.password", "MARKER${file:a:b}", MASK),
        ("basic.auth.user.info", "user:MARKER", MASK),
        ("ssl.keystore.key", "-----BEGIN\nMARKER\n-----END", MASK),
        (
            "sasl.jaas.config",
            r#"a.LoginModule required username="${env:U}" password="MARKER";"#,
            MASK,
        ),
        (
            "login",
            "a.LoginModule required password = 'MARKER';",
            "a.LoginModule required password = '********';",
        ),
        (
            "url",
            "https://u:MARKER@a,https://u:p@/ß@b",
            "https://u:********@a,https://u:********@b",
        ),
        ("url", "redis://:%4DARKER@a", "redis://:********@a"),
        (
            "url",
            "jdbc:mysql://a/b?password=MARKER&ssl=1",
            "jdbc:mysql://a/b?password=********&ssl=1",
        ),
        (
            "url",
            "jdbc:sqlserver://a;PWD={MARKER};b=c",
            "jdbc:sqlserver://a;PWD={********};b=c",
        ),
        (
            "url",
            "jdbc:oracle:thin:u/MARKER@a:1521",
            "jdbc:oracle:thin:u/********@a:1521",
        ),
        (
            "headers",
            "Authorization: Bearer MARKER",
            "Authorization: Bearer ********",
        ),
        (
            "http.headers",
            "Accept:text/plain|X-Api-Key:MARKER|A:b",
            "Accept:text/plain|X-Api-Key:********|A:b",
        ),
        (
            "http.headers",
            "Private-Token: MARKER,A:b",
            "Private-Token: ********,A:b",
        ),
        (
            "body",
            r#"{"client_secret": "MARKER"}"#,
            r#"{"client_secret": "********"}"#,
        ),
    ] {
        let secrets = secrets_of(key, value);
        assert_eq!(secrets.mask_setting(key, value), masked);
        assert_eq!(secrets.mask("é MARKER é"), "é ******** é", "{value}");
    }
}

#[test]
fn the_names_of_topics_and_subjects_are_not_masked() {
    let secrets = secrets_of("webhook.url", "https://a/orders");
    assert_eq!(
        secrets.mask("orders-key: rejected by https://a/orders"),
        "orders-key: rejected by ********"
    );
}

#[test]
fn tokens_in_the_paths_of_urls_are_masked() {
    for (url, masked) in [
        (
            "https://hooks.example/services/T1/B2/abcdef",
            "https://hooks.example/********",
        ),
        (
            "https://a/bot12:abcdefghijklmnopqrst/send",
            "https://a/********/send",
        ),
        (
            "https://hooks.example/a/${env:T}",
            "https://hooks.example/a/${env:T}",
        ),
        ("https://a/apis/ccompat/v7", "https://a/apis/ccompat/v7"),
    ] {
        assert_eq!(secrets_of("url", url).mask_setting("url", url), masked);
    }
}

#[test]
fn references_and_other_settings_are_not_masked() {
    for (key, value) in [
        ("db.password", "${file:/run/ä:password}"),
        ("db.password", ""),
        ("basic.auth.user.info", "${env:USER}:${env:PASSWORD}"),
        ("url", "mongodb://${file:/a:user}:${file:/a:password}@host"),
        (
            "sasl.jaas.config",
            r#"a.LoginModule required username="u" password="${env:P}";"#,
        ),
        ("token.endpoint.url", "https://host:8443/token"),
        ("key.converter", "StringConverter"),
    ] {
        assert_eq!(secrets_of(key, value).mask_setting(key, value), value);
    }
}

#[test]
fn encoded_short_and_numerous_secrets_are_masked() {
    let secrets = secrets_of("password", "a\"b c/d");
    assert_eq!(
        secrets.mask(r#"a%22b%20c%2Fd, a\"b c/d"#),
        "********, ********"
    );
    assert_eq!(
        secrets_of("password", "on").mask("connect 'on'"),
        "connect '********'"
    );

    let many: Vec<String> = (0..1000).map(|i| format!("pwd=secret{i}")).collect();
    assert_eq!(
        secrets_of("url", &many.join(";")).mask("bad secret999"),
        MASK
    );
}

#[tokio::test]
async fn results_contain_no_secrets() {
    let worker = Worker::start(cluster).await;
    let connect = &worker.connect;

    assert_masked(connect.connectors().await.unwrap());
    assert_masked(connect.offsets("db").await.unwrap());
    assert_masked(connect.create("db", &stored_settings()).await.unwrap());
    let request = json!({"name": "db", "config": stored_settings()});
    assert_eq!(worker.writes(), [("POST /connectors".to_owned(), request)]);

    assert_eq!(
        connect.definitions("Jdbc").await.unwrap()[0].default_value,
        None
    );
    let shown = connect.connector("db").await.unwrap().settings;
    assert_eq!(shown["batch.size"], "10");
    assert_eq!(shown["db.password"], "${file:/secrets:db}");
}

#[tokio::test]
async fn all_settings_of_an_undescribed_plugin_are_masked() {
    let worker = Worker::start(|request| match request {
        "GET /connector-plugins/Jdbc/config" => (500, Value::Null),
        _ => cluster(request),
    });
    let connector = worker.await.connect.connector("db").await.unwrap();
    assert_eq!(connector.settings["batch.size"], MASK);
    assert_eq!(connector.settings["connector.class"], "Jdbc");
    assert_masked(connector);
}

#[tokio::test]
async fn errors_contain_no_secrets() {
    let worker = Worker::start(|request| match request {
        "GET /connectors?expand=status&expand=info" => (200, json!({"db": "typed-MARKER"})),
        _ if request.starts_with("GET ") && !request.ends_with("offsets") => cluster(request),
        _ => (
            500,
            json!({"message": "typed-MARKER, url-MARKER and transform-MARKER failed"}),
        ),
    });
    let connect = worker.await.connect;
    let new_login = patch(settings(&[("login", "new-MARKER")]));

    assert_masked(connect.apply("db", Action::Restart).await.unwrap_err());
    assert_masked(connect.offsets("db").await.unwrap_err());
    assert_masked(connect.alter_offsets("db", &[]).await.unwrap_err());
    assert_masked(connect.create("db", &stored_settings()).await.unwrap_err());
    assert_masked(connect.update("db", &new_login).await.unwrap_err());
    assert_masked(connect.validate_update("db", &new_login).await.unwrap_err());

    let error = connect.connectors().await.unwrap_err();
    assert!(matches!(error, ConnectError::InvalidResponse { .. }));
}

#[tokio::test]
async fn validation_uses_stored_secrets_and_masks_resolved_references() {
    let field = |name: &str, value: Option<&str>, error: &str| {
        json!({"value": {
            "name": name,
            "value": value,
            "errors": [error],
            "recommended_values": [value],
            "visible": true,
        }})
    };
    let response = json!({"configs": [
        field("login", Some("[hidden]"), "typed-MARKER is wrong"),
        field("db.password", Some("resolved-MARKER"), "resolved-MARKER is wrong"),
        field(
            "batch.size",
            None,
            "Invalid value env-MARKER for configuration batch.size: Not a number",
        ),
    ]});

    let worker = Worker::start(move |request| match request {
        "PUT /connector-plugins/Jdbc/config/validate" => (200, response.clone()),
        _ => cluster(request),
    })
    .await;

    let edited = patch(settings(&[("login", MASK), ("batch.size", "${env:X}")]));
    let validation = worker.connect.validate_update("db", &edited).await.unwrap();

    assert_eq!(worker.writes()[0].1["login"], "typed-MARKER");
    assert_eq!(validation.fields[0].errors, ["******** is wrong"]);
    assert_eq!((validation.fields.len(), validation.changes.len()), (3, 1));
    assert_masked(validation);
}

#[tokio::test]
async fn update_sends_only_changed_keys() {
    let worker = Worker::start(cluster).await;
    let mut form = patch(worker.connect.connector("db").await.unwrap().settings);
    assert_eq!(worker.connect.update("db", &form).await.unwrap(), []);

    form.insert("batch.size".to_owned(), None);
    form.insert("login".to_owned(), Some("new-MARKER".to_owned()));
    let changes = json!([
        {"key": "batch.size", "old": "10", "new": null},
        {"key": "login", "old": MASK, "new": MASK},
    ]);
    assert_eq!(
        json!(worker.connect.update("db", &form).await.unwrap()),
        changes
    );

    let request = json!({"batch.size": null, "login": "new-MARKER"});
    assert_eq!(
        worker.writes(),
        [("PATCH /connectors/db/config".to_owned(), request)]
    );
}

#[tokio::test]
async fn masks_are_never_saved() {
    let worker = Worker::start(cluster).await;
    let connect = &worker.connect;
    let shown = connect.connector("db").await.unwrap().settings;
    let offsets = connect.offsets("db").await.unwrap();
    let other_host = patch(settings(&[("url", "postgres://app:********@other/db")]));

    for error in [
        connect.create("copy", &shown).await.err(),
        connect.update("db", &other_host).await.err(),
        connect.alter_offsets("db", &offsets).await.err(),
    ] {
        assert!(
            matches!(error, Some(ConnectError::ContainsMask(_))),
            "{error:?}"
        );
    }
    assert_eq!(worker.writes(), []);
}
