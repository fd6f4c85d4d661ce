//! Tests of the commands for clusters, such as `ottla consume`, against a broker in the test
//! process.

mod administration;
mod balancing;
mod bundle;
mod canary;
mod epoch_reset;
mod expressions;
mod fingerprint;
mod hints;
mod maintenance;
mod metadata;
mod partitioners;
pub mod schemas;
mod scrub;
mod terminal;

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::SocketAddr;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use ottla_testing::Cluster;

use crate::cluster::until;
use crate::node::Node;
use crate::program;

const SETTINGS: [(&str, &str); 6] = [
    (
        "authorizer.class.name",
        "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    ),
    ("allow.everyone.if.no.acl.found", "true"),
    ("group.initial.rebalance.delay.ms", "0"),
    ("offsets.topic.num.partitions", "1"),
    ("transaction.state.log.num.partitions", "1"),
    ("num.partitions", "1"),
];

/// Runs commands against one listener. Their arguments are separated by spaces.
struct Commands(SocketAddr);

/// A running command, killed if a test ends early.
struct Running(Child);

fn start() -> (Node, Commands) {
    let node = Node::start_with(&SETTINGS);
    let commands = Commands(node.address());
    (node, commands)
}

fn wait_until(mut is_done: impl FnMut() -> bool) {
    let deadline = Instant::now() + test_client::TIMEOUT;
    while !is_done() {
        assert!(Instant::now() < deadline, "timed out");
        std::thread::sleep(Duration::from_millis(10));
    }
}

impl Commands {
    fn spawn(&self, arguments: &str) -> Running {
        let mut command = program::ottla();
        command.args(arguments.split_whitespace());
        command.args(["-b", &self.0.to_string()]);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        Running(command.spawn().expect("the binary runs"))
    }

    /// Returns the standard output of a command that succeeds.
    #[track_caller]
    fn ok(&self, arguments: &str) -> String {
        let (code, out, error) = self.spawn(arguments).finish();
        assert_eq!(code, Some(0), "{arguments}: {error}");
        out
    }

    /// Checks the exit code and a part of standard error, and returns all of it.
    #[track_caller]
    fn fails(&self, arguments: &str, expected: i32, part: &str) -> String {
        let (code, _, error) = self.spawn(arguments).finish();
        assert!(
            code == Some(expected) && error.contains(part),
            "{arguments}: {code:?} {error}"
        );
        error
    }

    fn succeeds(&self, arguments: &str) -> bool {
        self.spawn(arguments).finish().0 == Some(0)
    }

    /// Creates the topic `t`, and waits until the broker has it.
    fn create(&self, options: &str) {
        self.ok(&format!("topic create t {options}"));
        wait_until(|| self.succeeds("consume t -e"));
    }

    #[track_caller]
    fn produce_json(&self, options: &str, lines: &str) {
        let mut producer = self.spawn(&format!("produce t --json {options}"));
        producer.write(lines);
        let (code, _, error) = producer.finish();
        assert_eq!(code, Some(0), "{error}");
    }
}

impl Running {
    fn write(&mut self, text: &str) {
        let input = self.0.stdin.as_mut().expect("a pipe");
        input.write_all(text.as_bytes()).expect("written");
    }

    fn read_line(&mut self) -> String {
        let mut line = String::new();
        let mut out = BufReader::with_capacity(1, self.0.stdout.as_mut().expect("a pipe"));
        out.read_line(&mut line).expect("a line");
        line
    }

    fn signal(&self, signal: Signal) {
        let pid = Pid::from_raw(i32::try_from(self.0.id()).expect("a pid"));
        kill(pid, signal).expect("the process exists");
    }

    fn has_ended(&mut self) -> bool {
        self.0.try_wait().expect("a status").is_some()
    }

    /// Closes the input, and returns the exit code, standard output and standard error.
    fn finish(mut self) -> (Option<i32>, String, String) {
        self.0.stdin = None;
        wait_until(|| self.has_ended());

        let mut out = String::new();
        let mut error = String::new();
        let mut stdout = self.0.stdout.take().expect("a pipe");
        stdout.read_to_string(&mut out).expect("text");
        let mut stderr = self.0.stderr.take().expect("a pipe");
        stderr.read_to_string(&mut error).expect("text");

        (self.0.wait().expect("a status").code(), out, error)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn the_last_records_are_found_before_markers_and_aborted_records() {
    let (_node, ottla) = start();
    ottla.create("-p 2 -c retention.ms=-1");
    let records = |times: [i32; 2]| {
        times
            .map(|time| format!("{{\"value\":{time},\"timestamp\":{time}}}\n"))
            .concat()
    };

    ottla.produce_json("-p 0", &records([1, 2]));
    ottla.produce_json("-p 1 --transactional", &records([3, 4]));

    // The invalid line makes the producer abort its transaction.
    let mut aborted = ottla.spawn("produce t --json -p 1 --transactional");
    aborted.write(&(records([5, 6]) + "invalid\n"));
    assert_eq!(aborted.finish().0, Some(1));
    wait_until(|| ottla.ok("consume t -p 1 -e") == "3\n4\n");

    assert_eq!(ottla.ok("consume t --last 1"), "4\n");
    assert_eq!(ottla.ok("consume t --last 3"), "2\n3\n4\n");
    assert_eq!(ottla.ok("consume t --last 9 --grep [13]"), "1\n3\n");
}

#[test]
fn a_topic_with_an_offline_partition_is_not_described_as_empty() {
    let cluster = Cluster::start(2).unwrap();
    let ottla = Commands(cluster.address(1).unwrap());
    ottla.create("--partitions 2 --replication-factor 1");
    cluster.kill(2).unwrap();

    assert_eq!(
        ottla.ok("topic delete t --dry-run"),
        "delete t: 2 partitions, an unknown number of records\n"
    );
}

#[test]
fn mistakes_do_not_delete_records() {
    let (_node, ottla) = start();
    ottla.create("-p 1");
    ottla.ok("produce t a b");

    ottla.fails(
        "topic trim t -y --before 1798126020",
        2,
        "use @1798126020000",
    );
    ottla.fails("topic trim t -y --before 3", 2, "end before offset 3");

    ottla.ok("topic trim t -y --before @-1");
    let seek = ottla.ok("group seek g -t t --to @-1 --dry-run -o json");
    assert!(seek.contains("\"new_offset\": 0"));

    ottla.fails(
        "config set topic/t retention.ms=1s",
        2,
        "can delete records",
    );
    ottla.fails(
        "topic alter t -c cleanup.policy=compact",
        2,
        "can delete records",
    );
    ottla.fails(
        "config unset topic/t retention.mss",
        1,
        "no config retention.mss",
    );
    ottla.fails(
        "topic alter t --reset retention.mss",
        1,
        "no config retention.mss",
    );

    ottla.ok("config set topic:t retention.ms=30d");
    ottla.ok("topic elect-leaders --dry-run");
    assert_eq!(ottla.ok("consume t -e"), "a\nb\n");

    ottla.ok("topic delete none --if-exists");
    let output = ottla.ok("topic delete t none --if-exists -y");
    assert!(output.contains("deleted t"));
}

#[test]
fn errors_name_the_reason() {
    let (_node, ottla) = start();
    ottla.create("-c cleanup.policy=compact");
    ottla.fails("produce t a", 1, "without key");

    let error = ottla.fails(
        "consume t -r http://user:SECRET@host",
        2,
        "--schema-registry",
    );
    assert!(!error.contains("SECRET"), "{error}");

    ottla.ok("acl allow ANONYMOUS describe topic/t");
    wait_until(|| !ottla.succeeds("config get topic/t"));
    ottla.fails("produce t -k k a", 1, "write on topic:t");
    ottla.fails("consume t", 1, "read on topic:t");
    assert!(ottla.ok("topic describe t").contains("PARTITION"));
}

#[test]
fn a_consumer_stops_at_damaged_records() {
    let (mut node, ottla) = start();
    ottla.create("");
    for value in ["a", "b", "c"] {
        ottla.ok(&format!("produce t {value}"));
    }

    node.restart_after(|data| {
        let segment = data.join("t-0/00000000000000000000.log");
        let mut bytes = std::fs::read(&segment).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        std::fs::write(segment, bytes).unwrap();
    });

    let ottla = Commands(node.address());
    let (code, out, error) = ottla.spawn("consume t --exit").finish();
    assert_eq!((code, out.as_str()), (Some(1), "a\n"), "{error}");
    assert!(error.contains("t-0 is damaged at offset 1"), "{error}");
    assert_eq!(ottla.ok("consume t --exit --from 2"), "c\n");

    wait_until(|| ottla.ok("repair").contains("lost"));
    let (code, out, _) = ottla.spawn("cluster health").finish();
    assert_eq!(code, Some(1));
    assert!(
        out.contains("t-0 on broker 1 is damaged at offset 1"),
        "{out}"
    );
    assert!(out.contains("ottla repair"), "{out}");
}

#[test]
fn a_consumer_names_the_broker_that_has_sent_an_invalid_batch() {
    let (node, ottla) = start();
    ottla.create("");
    ottla.ok("produce t a");

    let segment = node.data().join("t-0/00000000000000000000.log");
    let file = std::fs::File::options().write(true).open(segment).unwrap();
    let first_record = ottla_storage::batch::HEADER_BYTES as u64;
    std::os::unix::fs::FileExt::write_all_at(&file, b"x", first_record + 6).unwrap();

    let error = ottla.fails(
        "consume t --exit",
        1,
        "t-0 at offset 0 from broker 1: checksum",
    );
    assert!(error.contains("ottla scrub"), "{error}");
}

#[test]
fn tools_name_the_likely_cause_of_a_closed_connection_at_once() {
    let node = crate::sasl::start(&[]);
    let mut command = program::ottla();
    let address = node.address_of("SAFE").to_string();
    command.args([
        "kafka-cluster",
        "cluster-id",
        "--bootstrap-server",
        &address,
    ]);
    let mut tool = Running(command.stderr(Stdio::piped()).spawn().unwrap());

    let mut lines = BufReader::new(tool.0.stderr.as_mut().unwrap()).lines();
    let warning = lines.next().unwrap().unwrap();
    assert!(
        warning.contains("retrying. If this port requires TLS or SASL"),
        "{warning}"
    );
}

#[test]
fn failed_logins_are_explained() {
    let node = crate::sasl::start(&[("connection.failed.authentication.delay.ms", "0")]);
    let ottla = Commands(node.address_of("SAFE"));
    let list = "topic list -X security.protocol=SASL_PLAINTEXT -X sasl.mechanisms=PLAIN -X \
                sasl.username=alice";
    ottla.ok(&format!("{list} -X sasl.password=secret"));

    let error = ottla.fails(
        &format!("{list} -X sasl.password=wrong"),
        1,
        "Check the credentials",
    );
    assert!(!error.contains("CLIENT"), "{error}");

    ottla.fails("topic list", 3, "SASL or TLS");
}

#[test]
fn a_signal_before_the_end_of_the_input_aborts_the_transaction() {
    let (_node, ottla) = start();
    ottla.create("-p 1");

    // Without the flag of the signal handler, the end of the input only wins some of the races.
    for round in 0..5 {
        let mut producer = ottla.spawn("produce t --transactional");
        producer.write(&format!("{round}\n"));
        ottla.ok(&format!(
            "consume t -n 1 --value {round} -X isolation.level=read_uncommitted"
        ));
        producer.signal(Signal::SIGINT);
        assert_eq!(producer.finish().0, Some(130));
    }

    assert_eq!(ottla.ok("consume t -e"), "");
}

#[test]
fn one_signal_ends_a_producer_whose_broker_is_unreachable() {
    let (mut node, ottla) = start();
    ottla.create("-p 1");
    let mut producer = ottla.spawn("produce t");
    producer.write("first\n");
    ottla.ok("consume t -n 1");

    node.kill();
    producer.write("second\n");
    let mut warning = String::new();
    let mut errors = BufReader::with_capacity(1, producer.0.stderr.as_mut().expect("a pipe"));
    errors.read_line(&mut warning).expect("a line");
    assert!(warning.contains("Retrying to write"), "{warning}");

    producer.signal(Signal::SIGTERM);
    let (code, _, error) = producer.finish();
    assert!(
        code == Some(143) && error.contains("not written: the broker has not acknowledged"),
        "{code:?} {error}"
    );
}

#[test]
fn an_unreachable_advertised_address_is_explained() {
    let node = Node::start_with(&[("advertised.listeners", "PLAINTEXT://127.0.0.1:1")]);
    let create = "topic create t -X default.api.timeout.ms=2000";
    Commands(node.address()).fails(create, 3, "advertised.listeners");
    Commands(([127, 0, 0, 1], 1).into()).fails("topic list", 3, "Is the broker running?");
}

#[test]
fn signals_end_a_consumer_whose_output_is_blocked() {
    let (_node, ottla) = start();
    ottla.create("-p 1");
    // The record is larger than the buffer of a pipe, and the test reads only its first line.
    ottla.produce_json(
        "",
        &format!("{{\"value\":\"first\\n{}\"}}\n", "x".repeat(300_000)),
    );

    for arguments in ["consume t", "consume t -g g"] {
        let mut consumer = ottla.spawn(arguments);
        assert_eq!(consumer.read_line(), "first\n");
        wait_until(|| {
            consumer.signal(Signal::SIGINT);
            consumer.has_ended()
        });
    }
}

#[test]
fn a_member_without_partitions_exits() {
    let (_node, ottla) = start();
    ottla.create("-p 1");
    ottla.ok("produce t a");

    ottla.fails("consume none -g g -e", 1, "does not exist");
    ottla.fails("consume -r none.* -g g -e", 2, "no topic matches");

    let mut first = ottla.spawn("consume t -g g -X group.protocol=consumer");
    assert_eq!(first.read_line(), "a\n");
    ottla.fails(
        "consume t -g g -X group.protocol=consumer -e",
        0,
        "other members",
    );
}

#[test]
fn a_group_is_described_with_its_time_lag_and_verdict() {
    let (_node, ottla) = start();
    ottla.create("-p 1 --topic-config retention.ms=-1");
    ottla.produce_json("", "{\"value\":\"a\",\"timestamp\":1000}\n");
    ottla.ok("group seek g --to start --topic t -y");

    let text = ottla.ok("group describe g --observe 100ms");
    let verdict = "no members (warning). The group has no members, and a lag of 1 record and ";
    assert!(
        text.contains(verdict) && text.contains(" d\nStatus"),
        "{text}"
    );

    let groups: serde_json::Value =
        serde_json::from_str(&ottla.ok("group describe g -o json")).expect("JSON");
    let group = &groups[0];
    assert_eq!(
        group["time_lag_ms"].as_i64(),
        group["time_ms"].as_i64().map(|now_ms| now_ms - 1000)
    );
    assert_eq!(group["partitions"][0]["expiry"], "no_time_limit");
    assert_eq!(group["diagnosis"]["verdict"], "no_members");
}

#[test]
fn the_allowed_delay_decides_whether_a_group_is_a_problem() {
    let (_node, ottla) = start();
    ottla.create("-p 1 --topic-config retention.ms=-1");
    ottla.produce_json("", "{\"value\":\"a\",\"timestamp\":1000}\n");
    ottla.ok("group seek g --to start --topic t -y");
    let wait_for_status = |status: &str| {
        until(status, || {
            ottla.ok("group list").trim_end().ends_with(status)
        });
    };

    assert!(
        ottla
            .ok("health")
            .contains("Warning: Group g has unread records.")
    );

    ottla.ok("group allow-delay g 1h");
    wait_for_status("no members (error)");
    let (code, report, _) = ottla.spawn("health").finish();
    assert!(
        code == Some(1) && report.contains("Group g has unread records."),
        "{report}"
    );
    ottla.ok("health --cluster-only");
    ottla.ok("health --wait 1s");

    ottla.ok("group mute g");
    wait_for_status("no members (muted)");
    assert!(!ottla.ok("health").contains("Group g"));

    ottla.ok("group allow-delay g default");
    wait_for_status("no members (warning)");

    let invalid = "config set broker/default ottla.group.allowed.delay.ms.g=soon";
    let (code, _, error) = ottla.spawn(invalid).finish();
    assert!(
        code == Some(1) && error.contains("positive number"),
        "{error}"
    );
}

#[test]
fn a_failed_final_commit_is_an_error() {
    let (_node, ottla) = start();
    ottla.create("-p 1");
    ottla.ok("produce t a");
    let mut consumer = ottla.spawn("consume t -g g -X auto.commit.interval.ms=600000");
    assert_eq!(consumer.read_line(), "a\n");

    ottla.ok("acl deny ANONYMOUS all group:g");
    wait_until(|| !ottla.succeeds("group describe g"));

    consumer.signal(Signal::SIGTERM);
    let (code, _, error) = consumer.finish();
    assert!(
        code == Some(1) && error.contains("failed to commit"),
        "{code:?} {error}"
    );
}

#[test]
fn a_group_continues_at_the_record_that_needs_the_registry() {
    let (_node, ottla) = start();
    ottla.create("-p 1");
    ottla.produce_json("", "{\"value\":\"a\"}\n{\"value_base64\":\"AAAAAAEC\"}\n");

    ottla.fails(
        "consume t -g g -e --schema-registry 127.0.0.1:1",
        1,
        "schema registry",
    );
    assert_eq!(ottla.ok("consume t -g g -e -f %o,"), "1,");

    ottla.ok("group delete g --topic t -y");
    assert_eq!(ottla.ok("consume t -g g -e -f %o,"), "0,1,");
}
