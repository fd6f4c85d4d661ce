//! Tests of the audit log, in the output of the binary.

use serde_json::json;

use super::{Browser, produce};
use crate::cluster::free_address;
use crate::command_line::{FREE_PORTS, Running};
use crate::records::{batch, create_topic};

#[test]
fn each_attempt_is_one_line_that_a_name_cannot_break() {
    let folder = tempfile::tempdir().unwrap();
    let address = free_address();
    let console = format!("--override=ottla.console.listeners={address}");
    let node = Running::start(
        folder.path(),
        &[&FREE_PORTS[..], &[console.as_str()]].concat(),
    );
    let mut page = Browser::at(address.parse().unwrap());

    let created = json!({"topic": "t", "settings": {"retention.ms": "1000"}});
    page.change("create-topic/preview", &created).json();
    page.change("create-topic/apply", &created).json();
    let hostile = json!({"topic": "a\r\nforged \u{1b}[2J\" result=\"applied"});
    assert_ne!(page.change("create-topic/apply", &hostile).status, 200);

    let log = node.stop_and_read_log();
    let lines: Vec<&str> = log
        .lines()
        .filter(|line| line.contains("ottla_console::audit"))
        .collect();
    let [applied, refused] = lines[..] else {
        panic!("expected two audit lines: {log}")
    };
    for field in [
        r#"change="create-topic" principal="User:ANONYMOUS" address=127.0.0.1 resource="topic/t""#,
        "retention.ms: (none) -> 1000",
        r#"result="applied""#,
    ] {
        assert!(applied.contains(field), "{field}: {applied}");
    }
    assert!(
        refused.contains(r#"resource="topic/a\r\nforged \u{1b}[2J\" result=\"applied""#),
        "{refused}"
    );
    assert!(!refused.contains(r#"result="applied""#), "{refused}");
    assert!(
        !log.contains("\nforged") && !log.contains('\u{1b}'),
        "{log}"
    );
}

#[test]
fn changes_and_exports_are_logged_at_every_log_level() {
    let folder = tempfile::tempdir().unwrap();
    let address = free_address();
    let console = format!("--override=ottla.console.listeners={address}");
    let node = Running::start(
        folder.path(),
        &[&FREE_PORTS[..], &[console.as_str()]].concat(),
    );
    let mut page = Browser::at(address.parse().unwrap());

    for logger in ["root", "ottla.console"] {
        let level = json!({"broker": 1, "logger": logger, "level": "FATAL"});
        page.change("set-log-level/apply", &level).json();
    }

    page.change("create-topic/apply", &json!({"topic": "t"}))
        .json();
    let export = json!({"search": {"topic": "t", "filter": "a\nb", "limit": 7}, "format": "csv"});
    assert_eq!(page.post("records/export", &export).status, 200);

    for _ in 0..15 {
        assert_eq!(
            page.change("delete-topic/apply", &json!({"topic": "absent"}))
                .status,
            404
        );
    }

    let log = node.stop_and_read_log();
    assert_eq!(log.matches(r#"change="set-log-level""#).count(), 2, "{log}");
    assert_eq!(log.matches(r#"change="delete-topic""#).count(), 15, "{log}");
    for line in [
        r#"change="create-topic""#,
        concat!(
            r#"principal="User:ANONYMOUS" address=127.0.0.1 resource="topic/t" "#,
            r#"filter="a\nb" result="started""#,
        ),
    ] {
        assert!(log.contains(line), "{line}: {log}");
    }
}

#[test]
fn an_export_logs_the_offsets_of_its_cursor_and_its_whole_filter() {
    let folder = tempfile::tempdir().unwrap();
    let address = free_address();
    let console = format!("--override=ottla.console.listeners={address}");
    let node = Running::start(
        folder.path(),
        &[&FREE_PORTS[..], &[console.as_str()]].concat(),
    );
    let topic = create_topic(&mut node.client(), "t");
    produce(&mut node.client(), &topic, batch(&["a", "b", "c"]));
    let mut page = Browser::at(address.parse().unwrap());

    let (_, progress) = super::records::search(&page, &json!({"topic": "t", "limit": 1}));
    let filter = format!("{}secret", "x".repeat(4000));
    // The cursor overrides `until`.
    let search = json!({
        "topic": "t",
        "partitions": vec![0; 2000],
        "until": {"offset": "0"},
        "cursor": progress["cursor"],
        "filter": filter,
    });
    let export = json!({"search": search, "format": "csv"});
    assert_eq!(page.post("records/export", &export).status, 200);

    let log = node.stop_and_read_log();
    let line = format!(r#"filter="{filter}" result="started" range="last 50 matches in [0:0..2]""#);
    assert!(log.contains(&line), "{log}");
}

#[test]
fn refused_attempts_have_a_few_short_lines_and_then_a_count() {
    let folder = tempfile::tempdir().unwrap();
    let address = free_address();
    let settings = [
        ("ottla.console.listeners", address.as_str()),
        ("ottla.console.principal", "User:guest"),
        ("super.users", "User:ANONYMOUS"),
        crate::acls::AUTHORIZER,
    ];
    let settings = settings.map(|(key, value)| format!("--override={key}={value}"));
    let arguments = [&FREE_PORTS[..], &settings.each_ref().map(String::as_str)].concat();
    let node = Running::start(folder.path(), &arguments);
    let mut page = Browser::at(address.parse().unwrap());

    let export = json!({"search": {"topic": "t"}, "format": "csv"});
    assert_eq!(
        page.post("records/export", &export).error(),
        "403 forbidden"
    );
    for _ in 0..29 {
        let change = json!({"topic": "\u{1b}".repeat(2000)});
        assert_eq!(page.change("create-topic/apply", &change).status, 403);
    }

    let log = node.stop_and_read_log();
    let lines = Vec::from_iter(
        log.lines()
            .filter(|line| line.contains("ottla_console::audit")),
    );
    assert!(
        lines[0].contains(r#"resource="topic/t" filter="" result="User:guest lacks"#),
        "{log}"
    );
    assert!(lines.iter().all(|line| line.len() < 1000), "{log}");

    // A line without a count stands for one attempt.
    let counts = lines.iter().map(|line| match line.split_once(" count=") {
        Some((_, count)) => count.parse().unwrap(),
        None => 1,
    });
    assert!(counts.sum::<usize>() == 30 && lines.len() < 30, "{log}");
}

#[test]
fn passwords_are_not_logged() {
    let folder = tempfile::tempdir().unwrap();
    let address = free_address();
    let console = format!("--override=ottla.console.listeners={address}");
    let node = Running::start(
        folder.path(),
        &[&FREE_PORTS[..], &[console.as_str()]].concat(),
    );
    let mut page = Browser::at(address.parse().unwrap());

    let login = |user: &str| json!({"user": user, "password": "marker-password"});
    page.change("create-user/apply", &login("carol")).json();
    assert_eq!(
        page.change("change-password/apply", &login("unknown"))
            .status,
        404
    );

    let log = node.stop_and_read_log();
    assert!(
        log.contains("user/carol") && log.contains("user/unknown"),
        "{log}"
    );
    assert!(!log.contains("marker-password"), "{log}");
}

#[test]
fn a_group_id_cannot_break_the_line_of_an_attempt() {
    let folder = tempfile::tempdir().unwrap();
    let address = free_address();
    let console = format!("--override=ottla.console.listeners={address}");
    let node = Running::start(
        folder.path(),
        &[&FREE_PORTS[..], &[console.as_str()]].concat(),
    );
    Browser::at(address.parse().unwrap())
        .change("delete-group/apply", &json!({"group": "a\nforged"}));

    let log = node.stop_and_read_log();
    assert!(
        log.contains(r#"resource="group/a\nforged""#) && !log.contains("\nforged"),
        "{log}"
    );
}
