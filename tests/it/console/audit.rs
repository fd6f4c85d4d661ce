//! Tests of the audit log, in the output of the binary.

use serde_json::json;

use super::Browser;
use crate::cluster::free_address;
use crate::command_line::{FREE_PORTS, Running};

#[test]
fn each_attempt_is_one_line_that_a_name_cannot_break() {
    let (folder, address) = (tempfile::tempdir().unwrap(), free_address());
    let console = format!("--override=ottla.console.listeners={address}");
    let node = Running::start(folder.path(), &[&FREE_PORTS[..], &[console.as_str()]].concat());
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
    assert!(!log.contains("\nforged") && !log.contains('\u{1b}'), "{log}");
}

#[test]
fn changes_and_exports_are_logged_at_every_log_level() {
    let (folder, address) = (tempfile::tempdir().unwrap(), free_address());
    let console = format!("--override=ottla.console.listeners={address}");
    let node = Running::start(folder.path(), &[&FREE_PORTS[..], &[console.as_str()]].concat());
    let mut page = Browser::at(address.parse().unwrap());
    for logger in ["root", "ottla.console"] {
        let level = json!({"broker": 1, "logger": logger, "level": "FATAL"});
        page.change("set-log-level/apply", &level).json();
    }
    page.change("create-topic/apply", &json!({"topic": "t"})).json();
    let export = json!({"search": {"topic": "t", "filter": "a\nb", "limit": 7}, "format": "csv"});
    assert_eq!(page.post("records/export", &export).status, 200);

    let log = node.stop_and_read_log();
    assert_eq!(log.matches(r#"change="set-log-level""#).count(), 2, "{log}");
    for line in [
        r#"change="create-topic""#,
        r#"principal="User:ANONYMOUS" address=127.0.0.1 resource="topic/t" selection="limit 7, filter a\nb" result="started""#,
    ] {
        assert!(log.contains(line), "{line}: {log}");
    }
}

#[test]
fn passwords_are_not_logged() {
    let (folder, address) = (tempfile::tempdir().unwrap(), free_address());
    let console = format!("--override=ottla.console.listeners={address}");
    let node = Running::start(folder.path(), &[&FREE_PORTS[..], &[console.as_str()]].concat());
    let mut page = Browser::at(address.parse().unwrap());
    let login = |user: &str| json!({"user": user, "password": "marker-password"});
    page.change("create-user/apply", &login("carol")).json();
    assert_eq!(
        page.change("change-password/apply", &login("unknown")).status,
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
    let (folder, address) = (tempfile::tempdir().unwrap(), free_address());
    let console = format!("--override=ottla.console.listeners={address}");
    let node = Running::start(folder.path(), &[&FREE_PORTS[..], &[console.as_str()]].concat());
    Browser::at(address.parse().unwrap()).change("delete-group/apply", &json!({"group": "a\nforged"}));
    let log = node.stop_and_read_log();
    assert!(
        log.contains(r#"resource="group/a\nforged""#) && !log.contains("\nforged"),
        "{log}"
    );
}
