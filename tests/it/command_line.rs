//! Tests of the binary from an operator's view: format, start, stop and refused starts.

use std::io::{BufRead, BufReader, Read};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Output, Stdio};
use std::time::Duration;

use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{IncrementalAlterConfigsRequest, MetadataRequest};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;
use test_client::Client;

use crate::cluster::until;
use crate::program;
use crate::records::create_topic;

fn ottla(folder: &Path, arguments: &[&str]) -> Command {
    let mut command = program::ottla();
    command.current_dir(folder).args(arguments);
    command
}

fn run(folder: &Path, arguments: &[&str]) -> Output {
    ottla(folder, arguments).output().expect("the binary runs")
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// A running node process, killed if a test ends early.
pub struct Running {
    child: Child,
    stdout: BufReader<ChildStdout>,
    banner: Vec<String>,
}

impl Running {
    /// Starts a node and waits until it reports that it is ready.
    pub fn start(folder: &Path, arguments: &[&str]) -> Self {
        Self::begin(ottla(folder, arguments))
    }

    /// Runs the command and reads its banner, whose last line starts with "stop".
    fn begin(mut command: Command) -> Self {
        let child = command
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn();
        let mut child = child.expect("the binary runs");
        let stdout = BufReader::new(child.stdout.take().expect("a pipe"));
        let mut running = Self {
            child,
            stdout,
            banner: Vec::new(),
        };

        while !running
            .banner
            .last()
            .is_some_and(|line| line.trim_start().starts_with("stop"))
        {
            let mut line = String::new();
            if running.stdout.read_line(&mut line).expect("a line") == 0 {
                panic!("the node did not become ready: {}", running.complaint());
            }
            running.banner.push(line.trim_end().to_owned());
        }
        running
    }

    /// Reads standard error until the process closes it.
    fn complaint(&mut self) -> String {
        let mut why = String::new();
        let stderr = self.child.stderr.as_mut().expect("a pipe");
        stderr.read_to_string(&mut why).expect("text");
        why
    }

    pub fn stop_and_read_log(mut self) -> String {
        self.signal(Signal::SIGTERM);
        self.complaint()
    }

    /// Returns the largest resident size of the process so far.
    pub fn peak_memory_bytes(&self) -> usize {
        let status =
            std::fs::read_to_string(format!("/proc/{}/status", self.child.id())).expect("it runs");
        let peak = status
            .lines()
            .find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"));
        let peak_kib: usize = peak.expect("a peak").trim().parse().expect("a number");
        peak_kib << 10
    }

    pub fn client(&self) -> Client {
        let line = self
            .banner
            .iter()
            .find(|line| line.trim_start().starts_with("clients"))
            .expect("the clients' line");
        let address = line
            .split_whitespace()
            .find_map(|word| word.parse().ok())
            .expect("an address");
        Client::connect(address)
    }

    fn signal(&self, signal: Signal) {
        let pid = Pid::from_raw(i32::try_from(self.child.id()).expect("a pid"));
        kill(pid, signal).expect("the process is there");
    }

    /// Waits for the process to end and returns the exit code and the remaining output.
    fn wait(mut self) -> (Option<i32>, String) {
        let mut rest = String::new();
        self.stdout.read_to_string(&mut rest).expect("text");
        (self.child.wait().expect("it ends").code(), rest)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Arguments without a configuration file, with free ports so that parallel tests do not conflict.
pub const FREE_PORTS: [&str; 4] = [
    "--override",
    "listeners=PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0",
    "--override",
    "node.id=1",
];

fn folder() -> TempDir {
    tempfile::tempdir().expect("a folder")
}

#[test]
fn a_node_without_a_file_formats_itself_and_stops_cleanly() {
    let folder = folder();
    let marker = folder.path().join("ottla-data/.kafka_cleanshutdown");

    for signal in [Signal::SIGTERM, Signal::SIGINT] {
        let running = Running::start(folder.path(), &FREE_PORTS);
        assert!(
            running.banner[0].contains("is ready: node 1 of cluster"),
            "{:?}",
            running.banner
        );
        assert!(!marker.exists(), "the marker is taken away first");
        let metadata = running.client().call(12, &MetadataRequest::default());
        assert_eq!(metadata.brokers.len(), 1);

        running.signal(signal);
        assert_eq!(running.wait(), (Some(0), String::new()));
        assert!(marker.exists());
    }

    let info = run(folder.path(), &["info"]);
    assert!(info.status.success());
    assert!(
        text(&info.stdout).contains("Found metadata: {cluster.id="),
        "{}",
        text(&info.stdout)
    );
}

#[test]
fn only_a_debug_build_calls_itself_one() {
    let folder = folder();
    let running = Running::start(folder.path(), &FREE_PORTS);
    let version = text(&run(folder.path(), &["version"]).stdout);
    for output in [running.banner.join("\n"), version] {
        assert_eq!(
            output.contains("debug build"),
            cfg!(debug_assertions),
            "{output}"
        );
    }

    // The packaging scripts parse this line.
    let plain = text(&run(folder.path(), &["--version"]).stdout);
    assert_eq!(plain, format!("ottla {}\n", env!("CARGO_PKG_VERSION")));
}

#[test]
fn a_node_that_was_started_with_nohup_ignores_sighup() {
    let folder = folder();
    let mut command = Command::new("nohup");
    command.arg(program::PATH).args(FREE_PORTS);
    command.current_dir(folder.path()).env_clear();
    let mut running = Running::begin(command);

    running.signal(Signal::SIGHUP);
    running.client().call(12, &MetadataRequest::default());
    running.signal(Signal::SIGTERM);

    let log = running.complaint();
    assert!(!log.contains("SIGHUP"), "{log}");
    assert_eq!(running.wait().0, Some(0));
}

#[test]
fn duplicate_signals_are_ignored() {
    let folder = folder();
    let running = Running::start(folder.path(), &FREE_PORTS);

    // Send the signal several times: a supervisor may send it to the process and then to its
    // process group.
    for _ in 0..3 {
        running.signal(Signal::SIGTERM);
        std::thread::sleep(Duration::from_millis(5));
    }

    assert_eq!(running.wait().0, Some(0));
    assert!(
        folder
            .path()
            .join("ottla-data/.kafka_cleanshutdown")
            .exists()
    );
}

#[test]
fn a_node_starts_although_its_output_is_on_a_full_disk() {
    let folder = folder();
    let mut command = ottla(folder.path(), &FREE_PORTS);
    let full = std::fs::File::options().write(true).open("/dev/full");
    command
        .stdout(full.expect("a device"))
        .stderr(Stdio::piped());
    let mut child = command.spawn().expect("the binary runs");

    let mut log = BufReader::new(child.stderr.take().expect("a pipe")).lines();
    let is_warning = |line: std::io::Result<String>| {
        line.is_ok_and(|line| line.contains("failed to print the addresses"))
    };
    assert!(log.any(is_warning), "the node ended");

    let pid = Pid::from_raw(i32::try_from(child.id()).expect("a pid"));
    kill(pid, Signal::SIGTERM).expect("it runs");
    assert_eq!(child.wait().expect("it ends").code(), Some(0));
}

#[test]
fn the_request_logger_of_kafka_logs_requests() {
    let folder = folder();
    let mut running = Running::start(folder.path(), &FREE_PORTS);
    let mut client = running.client();
    // This request is not logged, because the logger is still off.
    client.call(12, &MetadataRequest::default());

    let level = AlterableConfig::default()
        .with_name("kafka.request.logger".into())
        .with_value(Some("DEBUG".into()));
    let logger = AlterConfigsResource::default()
        .with_resource_type(8)
        .with_resource_name("1".into())
        .with_configs(vec![level]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![logger]);
    assert_eq!(client.call(1, &request).responses[0].error_code, 0);

    client.call(11, &MetadataRequest::default());
    drop(client);
    running.signal(Signal::SIGTERM);

    let log = running.complaint();
    let requests: Vec<&str> = log
        .lines()
        .filter(|line| line.contains("completed request"))
        .collect();
    assert_eq!(requests.len(), 1, "{log}");
    for part in [
        "kafka::request::logger",
        "Metadata",
        "version=11",
        "User:ANONYMOUS",
    ] {
        assert!(requests[0].contains(part), "{requests:?}");
    }
}

#[test]
fn container_variables_configure_the_node() {
    let folder = folder();
    let data = folder.path().join("data").display().to_string();
    let mut command = ottla(folder.path(), &["--container", "--log-format", "json"]);
    command.envs([
        ("CLUSTER_ID", "told-by-a-variable"),
        ("KAFKA_NODE_ID", "7"),
        ("KAFKA_PROCESS_ROLES", "broker,controller"),
        (
            "KAFKA_LISTENERS",
            "PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0",
        ),
        ("KAFKA_CONTROLLER_LISTENER_NAMES", "CONTROLLER"),
        ("KAFKA_CONTROLLER_QUORUM_VOTERS", "7@127.0.0.1:9093"),
        ("KAFKA_LOG_DIRS", &data),
    ]);

    let running = Running::begin(command);
    assert!(
        running.banner[0].contains("node 7 of cluster told-by-a-variable"),
        "{:?}",
        running.banner
    );

    running.signal(Signal::SIGTERM);
    assert_eq!(running.wait().0, Some(0));
}

#[test]
fn the_variable_of_the_image_implies_container_unless_a_file_is_given() {
    let folder = folder();
    std::fs::write(
        folder.path().join("server.properties"),
        "num.partitions=file\n",
    )
    .expect("written");
    let in_image = |arguments: &[&str]| {
        let mut command = ottla(folder.path(), arguments);
        command.envs([
            ("OTTLA_CONTAINER", "true"),
            ("KAFKA_NUM_PARTITIONS", "variable"),
        ]);
        command.output().expect("the binary runs")
    };

    let why = text(&in_image(&["--override", "num.io.threads=none"]).stderr);
    assert!(why.contains("Invalid value variable"), "{why}");

    let why = text(&in_image(&["server.properties"]).stderr);
    assert!(why.contains("Invalid value file"), "{why}");

    assert!(in_image(&["version"]).status.success());
}

#[test]
fn a_directory_with_foreign_content_is_formatted_by_its_operator() {
    let folder = folder();
    let data = folder.path().join("data");
    let file = format!(
        "process.roles=broker,controller\nnode.id=5\ncontroller.listener.names=CONTROLLER\n\
         listeners=PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0\n\
         controller.quorum.bootstrap.servers=127.0.0.1:9093\nlog.dirs={}\n",
        data.display()
    );
    std::fs::write(folder.path().join("server.properties"), file).expect("written");

    // The directory contains unknown data, so a start must not format it.
    std::fs::create_dir_all(data.join("photographs")).expect("created");
    let refused = run(folder.path(), &["serve", "server.properties"]);
    assert_eq!(refused.status.code(), Some(1));
    assert!(
        text(&refused.stderr).contains("No `meta.properties` found in"),
        "{}",
        text(&refused.stderr)
    );

    std::fs::remove_dir(data.join("photographs")).expect("removed");
    let id = text(&run(folder.path(), &["random-uuid"]).stdout)
        .trim()
        .to_owned();
    let format = [
        "format",
        "-c",
        "server.properties",
        "-t",
        &id,
        "--standalone",
    ];
    let formatted = run(folder.path(), &format);
    assert!(text(&formatted.stdout).contains(&format!(
        "Formatting dynamic metadata voter directory {} with metadata.version 4.4-IV2.",
        data.display()
    )));

    let again = run(folder.path(), &format);
    assert_eq!(again.status.code(), Some(1));
    assert!(text(&again.stderr).contains("is already formatted. Use --ignore-formatted"));

    let running = Running::start(
        folder.path(),
        &["serve", "server.properties", "--log-format", "json"],
    );
    assert!(
        running.banner[0].contains(&format!("node 5 of cluster {id}")),
        "{:?}",
        running.banner
    );

    running.signal(Signal::SIGTERM);
    assert_eq!(running.wait().0, Some(0));
}

#[test]
fn an_invalid_file_stops_the_start_with_every_problem_and_its_line() {
    let folder = folder();
    std::fs::write(
        folder.path().join("bad.properties"),
        "process.roles=broker\nnum.partitions=none\nlog.roll.ms=0\n",
    )
    .expect("written");

    let refused = run(folder.path(), &["bad.properties"]);
    assert_eq!(refused.status.code(), Some(1));
    let why = text(&refused.stderr);
    assert!(
        why.contains("bad.properties:2: num.partitions: Invalid value none"),
        "{why}"
    );
    assert!(
        why.contains("bad.properties: required settings are missing: "),
        "{why}"
    );
}

#[test]
fn a_port_in_use_is_refused_before_anything_is_written() {
    let folder = folder();
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = taken.local_addr().expect("an address").port();
    let listeners = format!("listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:0");

    let refused = run(folder.path(), &["--override", &listeners]);
    assert_eq!(refused.status.code(), Some(1));
    let why = text(&refused.stderr);
    assert!(
        why.contains(&format!("process {} ", std::process::id())),
        "{why}"
    );
    assert!(!folder.path().join("ottla-data").exists());
}

#[test]
fn a_file_with_single_settings_starts_the_default_node() {
    let folder = folder();
    let file = "\u{feff}log.retention.hours=48\nlisteners=PLAINTEXT://127.0.0.1:0\n";
    std::fs::write(folder.path().join("server.properties"), file).expect("written");

    let mut running = Running::start(folder.path(), &["--config", "server.properties"]);
    assert!(folder.path().join("ottla-data/meta.properties").exists());

    let pid = Pid::from_raw(i32::try_from(running.child.id()).expect("a pid"));
    kill(pid, Signal::SIGTERM).expect("it runs");
    let log = running.complaint();
    let line = log
        .lines()
        .find(|line| line.contains("created the log directory"));
    assert!(line.is_some_and(|line| line.contains("INFO")), "{log}");
}

#[test]
fn a_directory_belongs_to_one_process() {
    let folder = folder();
    let running = Running::start(folder.path(), &FREE_PORTS);

    let second = run(folder.path(), &FREE_PORTS);
    assert_eq!(second.status.code(), Some(1));
    assert!(
        text(&second.stderr).contains(&format!(
            "is in use: process {} (ottla)",
            running.child.id()
        )),
        "{}",
        text(&second.stderr)
    );

    running.signal(Signal::SIGTERM);
    assert_eq!(running.wait().0, Some(0));
}

#[test]
fn nodes_can_be_stopped_during_startup() {
    let folder = folder();
    let controller = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = controller.local_addr().expect("an address");
    let file = format!(
        "process.roles=broker\nnode.id=5\ncontroller.listener.names=CONTROLLER\n\
         listeners=PLAINTEXT://127.0.0.1:0\n\
         controller.quorum.bootstrap.servers={address}\nlog.dirs=data\n"
    );
    std::fs::write(folder.path().join("server.properties"), file).expect("written");

    let format = [
        "format",
        "-c",
        "server.properties",
        "-t",
        "it-cluster-0000000000w",
    ];
    assert!(run(folder.path(), &format).status.success());

    let mut command = ottla(folder.path(), &["serve", "server.properties"]);
    let child = command
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn();
    let child = child.expect("the binary runs");

    controller.set_nonblocking(true).expect("a socket");
    until("the node connects to the controller", || {
        controller.accept().is_ok()
    });
    drop(controller);

    let pid = Pid::from_raw(i32::try_from(child.id()).expect("a pid"));
    kill(pid, Signal::SIGTERM).expect("it runs");
    let ended = child.wait_with_output().expect("it ends");

    let said = text(&ended.stderr);
    assert!(
        said.contains("received SIGTERM before the node was ready"),
        "{said}"
    );
    assert!(!said.contains("panicked"), "{said}");
}

#[test]
fn a_log_collector_that_hangs_stops_no_request() {
    let folder = folder();
    let mut command = ottla(folder.path(), &FREE_PORTS);
    command.env("OTTLA_LOG", "info,kafka::request::logger=debug");
    let mut running = Running::begin(command);

    // Nothing reads standard error yet. The lines of these requests exceed the pipe and the queue.
    let mut client = running.client();
    let long_client_id = [&10_000_i16.to_be_bytes()[..], &[b'c'; 10_000]].concat();
    let api_versions = [&[0, 18, 0, 0, 0, 0, 0, 1][..], &long_client_id].concat();
    for _ in 0..1000 {
        client.send_frame(&api_versions);
        assert!(client.receive_frame().is_some());
    }
    create_topic(&mut client, "new");

    let stderr = BufReader::new(running.child.stderr.take().expect("a pipe"));
    let mut lines = stderr.lines().map(|line| line.expect("a line"));
    assert!(lines.any(|line| line.contains("log lines were dropped")));
}

#[test]
fn a_node_stops_although_its_log_collector_hangs() {
    let folder = folder();
    let mut command = ottla(folder.path(), &FREE_PORTS);
    command.env("OTTLA_LOG", "trace,kafka::request::logger=debug");
    let running = Running::begin(command);
    let mut client = running.client();
    for _ in 0..1000 {
        client.call(12, &MetadataRequest::default());
    }

    running.signal(Signal::SIGTERM);

    assert_eq!(running.wait().0, Some(0));
}
