//! Control characters that clients choose do not reach a terminal.

use std::fs::File;
use std::io::Read as _;
use std::process::{Command, Stdio};

use nix::pty::openpty;

use super::{Commands, Running, start, wait_until};
use crate::program;

const GROUP: &str = "g\x1b]0;title\x07\u{9b}\nforged";
const ESCAPED_GROUP: &str = r"g\u001b]0;title\u0007\u009b\nforged";

fn command(arguments: &str) -> Command {
    let mut command = program::ottla();
    command.args(arguments.split(' ')).stdin(Stdio::null());
    command
}

/// Returns what a command prints to a terminal, without the sequences for the headings of tables.
fn on_terminal(arguments: &str) -> String {
    let terminal = openpty(None, None).expect("a terminal");
    let mut command = command(arguments);
    command
        .stdout(terminal.slave.try_clone().expect("a copy"))
        .stderr(terminal.slave);
    let _running = Running(command.spawn().expect("the binary runs"));
    // The command holds the slave side open, which would keep the read from ending.
    drop(command);

    let mut bytes = Vec::new();
    // A terminal reports its end as an error.
    let _ = File::from(terminal.master).read_to_end(&mut bytes);
    let text = String::from_utf8(bytes)
        .expect("text")
        .replace("\r\n", "\n");
    text.replace("\x1b[1m", "").replace("\x1b[0m", "")
}

fn consume_as_group(ottla: &Commands) {
    let consumer = command(&format!("consume t -e -g {GROUP} -b {}", ottla.0))
        .stdout(Stdio::null())
        .spawn();
    let mut consumer = Running(consumer.expect("the binary runs"));
    wait_until(|| consumer.has_ended());
    assert!(consumer.0.wait().expect("a status").success());
}

#[test]
fn commands_and_tools_escape_names_and_records() {
    let (node, ottla) = start();
    ottla.create("");
    ottla.produce_json("", "{\"value\":\"a\\u001b[2J\\u009b\"}\n");
    consume_as_group(&ottla);

    let server = format!("--bootstrap-server {}", ottla.0);
    let segment = node.data().join("t-0/00000000000000000000.log");
    let record = r"a\u001b[2J\u009b";
    for (arguments, expected) in [
        (format!("group list {server}"), ESCAPED_GROUP),
        (format!("group list -o json {server}"), ESCAPED_GROUP),
        (format!("group describe {GROUP} {server}"), ESCAPED_GROUP),
        (format!("group delete {GROUP} {server}"), ESCAPED_GROUP),
        (
            format!("group describe {GROUP}2 {server}"),
            r"g\u001b]0;title",
        ),
        (format!("top {server}"), ESCAPED_GROUP),
        (format!("kafka-groups --list {server}"), ESCAPED_GROUP),
        (
            format!("kafka-consumer-groups --list {server}"),
            ESCAPED_GROUP,
        ),
        (
            format!("kafka-consumer-groups --describe --all-groups {server}"),
            ESCAPED_GROUP,
        ),
        (format!("consume t -e {server}"), record),
        (format!("consume t -e -o json {server}"), record),
        (
            format!("kafka-console-consumer --topic t --from-beginning --max-messages 1 {server}"),
            record,
        ),
        (
            format!("dump-log --print-data-log --files {}", segment.display()),
            record,
        ),
    ] {
        let text = on_terminal(&arguments);
        let has_control = text.contains(|c: char| c.is_control() && !matches!(c, '\n' | '\t'));
        assert!(
            text.contains(expected) && !has_control,
            "{arguments:?}: {text:?}"
        );
    }

    // Pipes get the exact bytes of records, and the exact output of Kafka's tools.
    assert_eq!(ottla.ok("consume t -e"), "a\x1b[2J\u{9b}\n");
    assert_eq!(ottla.ok("group list").lines().count(), 2);
    let listed = command(&format!("kafka-consumer-groups --list {server}")).output();
    assert_eq!(
        listed.expect("the binary runs").stdout,
        format!("{GROUP}\n").as_bytes()
    );
}
