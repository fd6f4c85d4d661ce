//! Tests of `server.log` and `kafka-authorizer.log`.

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use regex::Regex;

use crate::cluster::{free_address, until};
use crate::program;

/// A node that is killed at the end of the test.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns a command for a node with `LOG_DIR`, whose authorizer denies everything.
fn command(name: &str, directory: &Path, address: &str) -> Command {
    let settings = format!(
        "listeners=PLAINTEXT://{address}\n\
         ottla.console.listeners=\n\
         authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n"
    );
    fs::write(directory.join("server.properties"), settings).unwrap();

    let mut command = program::ottla();
    command.args([name, "server.properties"]);
    command.current_dir(directory).env("LOG_DIR", "logs");
    command
}

#[test]
fn under_the_name_of_kafkas_script_a_node_writes_kafkas_log_files() {
    let directory = tempfile::tempdir().unwrap();
    let address = free_address();
    let mut node = command("kafka-server-start", directory.path(), &address);
    let _node = Process(
        node.stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap(),
    );

    let read = |name| fs::read_to_string(directory.path().join("logs").join(name));
    until("the denial is logged", || {
        let mut client = program::ottla();
        client.args(["topic", "create", "t", "-b", &address]);
        assert!(!client.output().unwrap().status.success());
        read("kafka-authorizer.log").is_ok_and(|text| text.contains("authorization"))
    });

    let server_log = read("server.log").unwrap();
    let layout = r"^\[\d{4}-\d\d-\d\d \d\d:\d\d:\d\d,\d{3}\] [A-Z]+ .+ \(ottla[\w.]*\)$";
    let layout = Regex::new(layout).unwrap();
    assert!(
        layout.is_match(server_log.lines().next().unwrap()),
        "{server_log}"
    );
    assert!(!server_log.contains("authorizer)"), "{server_log}");
}

#[test]
fn the_reason_of_a_failed_start_is_in_the_log_file() {
    let directory = tempfile::tempdir().unwrap();
    let logs = directory.path().join("logs");
    let fail = |name| {
        let output = command(name, directory.path(), "no-port").output().unwrap();
        assert_eq!(output.status.code(), Some(1));
        String::from_utf8(output.stderr).unwrap()
    };

    fail("serve");
    assert!(!logs.exists());

    fs::write(&logs, "").unwrap();
    assert!(fail("kafka-server-start").contains("failed to open the log file logs/server.log"));

    fs::remove_file(&logs).unwrap();
    fail("kafka-server-start");
    let server_log = fs::read_to_string(logs.join("server.log")).unwrap();
    assert!(
        server_log.contains("] ERROR ") && server_log.contains("no-port"),
        "{server_log}"
    );
}

#[test]
fn the_check_says_what_replaces_log4j() {
    let directory = tempfile::tempdir().unwrap();
    let mut check = command("check", directory.path(), &free_address());
    let output = String::from_utf8(check.output().unwrap().stdout).unwrap();

    for part in ["the log4j settings have no effect", "to logs (LOG_DIR)"] {
        assert!(output.contains(part), "{output}");
    }
}
