//! Test of `ottla demo`: a visitor logs in, finds the problems of the shop and fixes them.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::Browser;
use crate::cluster::until;
use crate::program;

/// A running demo, killed if the test ends early.
struct Demo {
    child: Child,
    banner: Vec<String>,
}

fn demo_command(dir: &Path, console_port: u16) -> Command {
    let mut command = program::ottla();
    command.env("TMPDIR", dir);
    command.args([
        "demo",
        "--port=0",
        &format!("--console-port={console_port}"),
    ]);
    command
}

impl Demo {
    fn start(dir: &Path) -> Self {
        let mut command = demo_command(dir, 0);
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();

        let lines = BufReader::new(child.stdout.take().unwrap())
            .lines()
            .map(Result::unwrap);
        let banner = lines
            .take_while(|line| !line.starts_with("  stop"))
            .collect();
        Self { child, banner }
    }

    /// Returns the address in a line of the banner.
    fn address(&self, label: &str) -> SocketAddr {
        let line = self
            .banner
            .iter()
            .find(|line| line.trim_start().starts_with(label));
        let mut words = line.expect("the demo has started").split([' ', ',', '/']);
        words.find_map(|word| word.parse().ok()).unwrap()
    }

    /// Runs a command against the demo. Returns its output if it succeeds.
    fn run(&self, arguments: &str) -> Option<String> {
        let mut command = program::ottla();
        command.env("OTTLA_BROKERS", self.address("clients").to_string());
        let output = command.args(arguments.split(' ')).output().unwrap();
        output
            .status
            .success()
            .then(|| String::from_utf8(output.stdout).unwrap())
    }

    fn wait_for(&self, arguments: &str, part: &str) {
        until(part, || {
            self.run(arguments).is_some_and(|out| out.contains(part))
        });
    }

    /// Returns the committed offset of the group `accounting`.
    fn refunds_offset(&self) -> Option<i64> {
        let table = self.run("group describe accounting")?;
        let row = table.lines().find(|line| line.starts_with("refunds"))?;
        row.split_whitespace().nth(2)?.parse().ok()
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn a_visitor_fixes_the_problems_of_the_demo() {
    let dir = tempfile::tempdir().unwrap();
    let mut demo = Demo::start(dir.path());
    assert!(
        demo.address("console").ip().is_loopback() && demo.address("clients").ip().is_loopback()
    );

    let mut browser = Browser::at(demo.address("console"));
    assert_eq!(browser.get("topics").status, 401);
    let session = browser.log_in("demo", "demo").json();
    assert!(session["read_only_reason"].is_null(), "{session}");
    until("the refused client is listed first", || {
        let first = &browser.get("clients?sort=problems&order=desc").json()["items"][0];
        first["client_id"] == "review-service" && first["is_refused"] == true
    });

    assert_eq!(session["node"]["cluster_name"], "Demo shop");

    demo.wait_for("client refusals", "Write on Topic reviews");
    assert_eq!(demo.run("consume reviews --exit").unwrap(), "");
    demo.run("acl allow review-service write topic:reviews")
        .unwrap();
    demo.wait_for("consume reviews --exit", "stars");

    let refunds = demo.run("consume refunds --exit").unwrap();
    let malformed = refunds.lines().position(|line| !line.starts_with('{'));
    let malformed = malformed.map(|offset| offset as i64);
    assert!(malformed.is_some());
    until("accounting is stuck", || demo.refunds_offset() == malformed);
    demo.wait_for(
        "group describe accounting",
        "stuck (error). A consumer fetches offset",
    );

    writeln!(demo.child.stdin.as_ref().unwrap()).unwrap();
    demo.wait_for("group seek accounting --to=+1 --yes", "");
    until("accounting continues", || {
        demo.refunds_offset() > malformed.map(|offset| offset + 1)
    });

    demo.wait_for("consume shipments --exit", "tracking_number");

    kill(Pid::from_raw(demo.child.id() as i32), Signal::SIGINT).unwrap();
    assert!(demo.child.wait().unwrap().success());
    assert_eq!(
        dir.path().read_dir().unwrap().count(),
        0,
        "the data is deleted"
    );
}

#[test]
fn the_demo_fails_if_a_requested_port_is_in_use() {
    let dir = tempfile::tempdir().unwrap();
    let other = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = other.local_addr().unwrap();

    let output = demo_command(dir.path(), address.port()).output().unwrap();
    let error = String::from_utf8(output.stderr).unwrap();

    // A warning comes first if the limit on open files is low.
    let mut lines = error
        .lines()
        .filter(|line| !line.contains("open file limit"));
    let first_line = lines.next().unwrap_or_default();
    assert!(
        first_line.starts_with(&format!("failed to listen on {address}")),
        "{error}"
    );
    assert_eq!(output.status.code(), Some(1));
    assert_eq!(dir.path().read_dir().unwrap().count(), 0);
}
