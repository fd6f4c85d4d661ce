//! `ottla cluster roll`: runs a command for each node, as soon as the node can be stopped.
//!
//! A *roll* is a rolling restart. Before a node is stopped, it is put into *maintenance*: an
//! expiring lock that is granted only if all partitions and the quorum stay available without the
//! node and all others in maintenance. A *step* restarts one node, or several of one rack.
//!
//! [`Roll`] decides which nodes are next and holds their maintenance. This module builds the shell
//! command of each node, runs it, and cleans up if the roll stops early.

use std::collections::BTreeMap;
use std::io::stderr;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use clap::Args;
use ottla_client::signals::StopSignal;
use ottla_client::{Client, join};
use ottla_client_operations::maintenance::roll::{self, Roll, RollNode};
use ottla_client_operations::maintenance::{MaintenanceError, Terms, nodes_text};
use serde::Serialize;
use tokio::time::{sleep, timeout};

use super::broker::maintenance::{check_controller, parse_duration, waiting};
use super::error::fail_if_any;
use super::output::{Output, count};
use super::{CommandError, Confirm};

pub const HELP: &str = "\
Examples:
  ottla cluster roll --exec 'ssh {host} sudo systemctl restart ottla'
  ottla cluster roll --exec 'kubectl delete pod ottla-{id}' --by-rack --yes

For each broker and controller, the roll waits until all partitions and the quorum stay available \
                        without the
node, begins its maintenance, and runs the command. It then waits until the node has restarted and \
                        is in all
its ISRs, and returns its leaders. The active controller is last.

The roll stops if the command fails or a wait times out. To continue after that or after Ctrl-C, \
                        run it again
with the --nodes that it has printed last; without them, it restarts all nodes. Run only one roll \
                        at a time.";

const EXIT_CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// Time for the commands to end after the roll has stopped. Ctrl-C reaches them too.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Args)]
pub struct RollOptions {
    /// Shell command that restarts one node. {id}, {host} and {rack} are replaced by the values of
    /// the node.
    #[arg(long, value_name = "COMMAND")]
    exec: String,
    /// Restart only these nodes. Default: all brokers and controllers.
    #[arg(long, value_name = "ID,...", value_delimiter = ',')]
    nodes: Vec<i32>,
    /// Restart the brokers of a rack at the same time, as far as that is safe.
    #[arg(long)]
    by_rack: bool,
    /// Accept an interruption of partitions with no more replicas than min.insync.replicas, and of
    /// a quorum of 1 or 2 controllers.
    #[arg(long)]
    allow_unavailable: bool,
    /// Maximum time of each wait: until a node can be stopped, has restarted, and has caught up.
    #[arg(long, value_name = "DURATION", default_value = "30m", value_parser = parse_duration)]
    timeout: Duration,
    #[command(flatten)]
    confirm: Confirm,
}

/// A node with the shell command that restarts it.
#[derive(Serialize)]
struct Planned {
    #[serde(flatten)]
    node: RollNode,
    command: String,
}

/// A roll in progress.
struct Runner<'a> {
    client: &'a Client,
    roll: Roll,
    planned: &'a [Planned],
    timeout: Duration,
    /// The commands whose restart has not been seen yet. They are never killed, because that could
    /// leave a node stopped.
    commands: Vec<StartedCommand>,
}

/// The process of the shell command that restarts a node.
struct StartedCommand {
    node_id: i32,
    process: Child,
}

impl RollOptions {
    pub async fn run(self, client: &Client, output: Output) -> Result<(), CommandError> {
        let options = roll::RollOptions {
            nodes: self.nodes,
            by_rack: self.by_rack,
            terms: Terms {
                // The maintenance must last through two waits: for the restart, and for the node to
                // catch up.
                duration: self.timeout * 2,
                allows_unavailable: self.allow_unavailable,
            },
        };
        let roll = Roll::plan(client, options).await?;

        if self.by_rack && roll.pending.iter().all(|node| node.rack.is_none()) {
            eprintln!("warning: no node has a broker.rack, so --by-rack has no effect");
        }
        for id in &roll.skipped {
            eprintln!("warning: broker {id} is skipped, because it is fenced and has no replicas");
        }

        let planned = plan_commands(&self.exec, &roll.pending).map_err(CommandError::Usage)?;
        check_controller(client).await?;

        let lines: Vec<String> = planned
            .iter()
            .map(|planned| format!("node {}: {}", planned.node.id, planned.command))
            .collect();
        if !self.confirm.ask(client, output, &planned, &lines)? {
            return Ok(());
        }

        let mut runner = Runner {
            client,
            roll,
            planned: &planned,
            timeout: self.timeout,
            commands: Vec::new(),
        };
        let signal = StopSignal::listen(None)?;
        let result = tokio::select! {
            // Ctrl-C also reaches the shell commands and makes them fail. Check the signal
            // first, so that the interruption is reported instead of that failure.
            biased;
            code = signal.wait() => Err(CommandError::Interrupted(code)),
            result = runner.run() => result,
        };
        if let Err(error) = result {
            runner.clean_up(&error).await;
            return Err(error);
        }

        output.print(&planned, || {
            println!("restarted {}", count(planned.len(), "node"))
        })
    }
}

impl Runner<'_> {
    async fn run(&mut self) -> Result<(), CommandError> {
        while !self.roll.pending.is_empty() {
            self.restart_next_nodes().await?;
        }
        Ok(())
    }

    /// Waits until the next nodes can be stopped, restarts them, and waits until they have caught
    /// up.
    async fn restart_next_nodes(&mut self) -> Result<(), CommandError> {
        let client = self.client;
        let limit = self.timeout;

        let mut step = self
            .roll
            .begin_step(client, waiting(limit))
            .await
            .map_err(wait_error)?;
        let ids = step.ids();
        eprintln!(
            "restarting {} (to continue from here: {})",
            nodes_text(&ids),
            self.continuation()
        );

        self.start_commands(&ids)?;

        // Observe the nodes while the commands run, not afterwards. A node of Apache Kafka shows
        // its restart only by being unreachable for a while, and it may be back by the time its
        // command ends.
        let commands_ended = wait_for_exits_within(limit, &mut self.commands);
        let nodes_restarted = async {
            step.restarted(client, waiting(limit))
                .await
                .map_err(wait_error)
        };
        tokio::try_join!(commands_ended, nodes_restarted)?;
        self.commands.clear();

        self.roll
            .end_step(client, step, waiting(limit))
            .await
            .map_err(wait_error)?;
        let done = self.planned.len() - self.roll.pending.len();
        eprintln!(
            "{} restarted and caught up ({done} of {})",
            nodes_text(&ids),
            self.planned.len()
        );
        Ok(())
    }

    fn start_commands(&mut self, node_ids: &[i32]) -> Result<(), CommandError> {
        for planned in self.planned {
            let node_id = planned.node.id;
            if node_ids.contains(&node_id) {
                let process = spawn(&planned.command)?;
                self.commands.push(StartedCommand { node_id, process });
            }
        }
        Ok(())
    }

    /// Cleans up after a roll that has stopped early, and prints how to continue it.
    ///
    /// If a node may still go down, its maintenance continues, so that no other node is stopped at
    /// the same time. Otherwise, the maintenance ends.
    async fn clean_up(&mut self, cause: &CommandError) {
        // Only give the commands time to end. Their exit statuses are checked below.
        let _ = timeout(EXIT_TIMEOUT, wait_for_exits(&mut self.commands)).await;

        let may_still_restart = match cause {
            // A command that Ctrl-C has ended may already have requested the restart.
            CommandError::Interrupted(_) => !self.commands.is_empty(),
            // A command that is running or has succeeded may still cause a restart.
            _ => self
                .commands
                .iter_mut()
                .any(|command| !command.has_failed()),
        };
        if may_still_restart {
            let ids = join(self.commands.iter().map(|command| command.node_id), ",");
            eprintln!(
                "warning: the restart may be incomplete, so the maintenance continues. Check that \
                 the node is running, and then end it with: ottla broker maintenance end {ids}"
            );
        } else if let Err(error) = self.roll.abandon(self.client).await {
            eprintln!("warning: failed to end the maintenance, which will expire: {error}");
        }

        eprintln!(
            "The roll has stopped. To continue, run it again with: {}",
            self.continuation()
        );
    }

    /// Returns the option with which another roll continues this one.
    fn continuation(&self) -> String {
        let pending = self.roll.pending.iter().map(|node| node.id);
        format!("--nodes {}", join(pending, ","))
    }
}

impl StartedCommand {
    async fn wait(&mut self) -> Result<ExitStatus, CommandError> {
        loop {
            if let Some(status) = self.process.try_wait()? {
                return Ok(status);
            }
            sleep(EXIT_CHECK_INTERVAL).await;
        }
    }

    /// Returns whether the process has already exited with a failure.
    fn has_failed(&mut self) -> bool {
        matches!(self.process.try_wait(), Ok(Some(status)) if !status.success())
    }
}

/// Converts the error of a wait. A condition that is still pending means that the time has expired.
fn wait_error(error: MaintenanceError) -> CommandError {
    match error {
        MaintenanceError::Pending(reason) => {
            CommandError::Failed(format!("--timeout has expired: {reason}"))
        }
        error => error.into(),
    }
}

/// Starts a shell command. Its output goes to standard error, because standard output is for the
/// result of the roll.
fn spawn(command: &str) -> Result<Child, CommandError> {
    Command::new("/bin/sh")
        .args(["-c", command])
        .stdin(Stdio::null())
        .stdout(stderr())
        .spawn()
        .map_err(|error| CommandError::Failed(format!("failed to start /bin/sh: {error}")))
}

/// Like [`wait_for_exits`], but also fails if a command runs for longer than `limit`.
async fn wait_for_exits_within(
    limit: Duration,
    commands: &mut [StartedCommand],
) -> Result<(), CommandError> {
    match timeout(limit, wait_for_exits(commands)).await {
        Ok(result) => result,
        Err(_) => Err(CommandError::Failed(
            "--timeout has expired: the command has not ended".to_owned(),
        )),
    }
}

/// Waits until all commands have ended, and fails if one of them has failed.
async fn wait_for_exits(commands: &mut [StartedCommand]) -> Result<(), CommandError> {
    let mut failures = Vec::new();
    for command in commands {
        let status = command.wait().await?;
        if !status.success() {
            let id = command.node_id;
            failures.push(format!(
                "the command for node {id} has failed ({status}). Check that the node is running."
            ));
        }
    }

    fail_if_any(&failures)
}

/// Returns the command of each node. Two nodes must not have the same one, because it might stop
/// both.
fn plan_commands(template: &str, nodes: &[RollNode]) -> Result<Vec<Planned>, String> {
    let mut ids_by_command = BTreeMap::new();
    let mut planned = Vec::new();

    for node in nodes {
        let command = substitute(template, node)?;
        if let Some(other) = ids_by_command.insert(command.clone(), node.id) {
            return Err(format!(
                "--exec is the same command for the nodes {other} and {}; use {{id}} or {{host}} \
                 to select one node",
                node.id
            ));
        }

        planned.push(Planned {
            node: node.clone(),
            command,
        });
    }
    Ok(planned)
}

/// Replaces the placeholders. Other braces, and variables of the shell such as `${id}`, stay.
///
/// The values come from the network. Quotes would not make them safe, because a command such as
/// `ssh` passes its arguments to a second shell, and reads a leading `-` as an option. Values that
/// are not plain words are therefore rejected.
fn substitute(template: &str, node: &RollNode) -> Result<String, String> {
    let id = node.id.to_string();
    let values = [
        ("{id}", Some(&id)),
        ("{host}", node.host.as_ref()),
        ("{rack}", node.rack.as_ref()),
    ];

    let mut command = String::new();
    let mut rest = template;
    while let Some(brace) = rest.find('{') {
        let (before, from_brace) = rest.split_at(brace);
        command.push_str(before);

        let is_shell_variable = before.ends_with('$');
        let placeholder = values.iter().find(|(name, _)| from_brace.starts_with(name));
        if let Some(&(name, value)) = placeholder
            && !is_shell_variable
        {
            command.push_str(safe_value(name, value, node.id)?);
            rest = from_brace.strip_prefix(name).unwrap_or_default();
        } else {
            // This brace starts no placeholder, so it is copied unchanged.
            command.push('{');
            rest = from_brace.strip_prefix('{').unwrap_or_default();
        }
    }

    Ok(command + rest)
}

/// Returns the value of the placeholder `name` for a node. Fails if it is missing or not a plain
/// word.
fn safe_value<'a>(name: &str, value: Option<&'a String>, id: i32) -> Result<&'a str, String> {
    match value {
        Some(value) if is_plain_word(value) => Ok(value),
        Some(value) => Err(format!(
            "{name} of node {id} is {value:?}, which is not safe in a shell command; use \
             {{id}} instead"
        )),
        None => Err(format!(
            "--exec contains {name}, which node {id} does not have"
        )),
    }
}

fn is_plain_word(text: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_' | ':' | '/');
    !text.is_empty() && !text.starts_with('-') && text.chars().all(is_plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: i32, host: &str) -> RollNode {
        RollNode {
            id,
            host: Some(host.to_owned()),
            rack: None,
            is_broker: true,
            is_voter: false,
        }
    }

    #[test]
    fn only_placeholders_are_replaced() {
        let command = substitute(
            "ssh {host} 'f() { r {id}{id} ${id}; }' {",
            &node(4, "fd00::1"),
        );
        assert_eq!(command.unwrap(), "ssh fd00::1 'f() { r 44 ${id}; }' {");

        assert!(
            substitute("{rack}", &node(4, "a"))
                .unwrap_err()
                .contains("does not have")
        );
    }

    #[test]
    fn hosts_that_a_shell_or_ssh_would_interpret_are_rejected() {
        for host in [
            "a;reboot",
            "$(id)",
            "a b",
            "a'b",
            "-oProxyCommand",
            "{id}",
            "a\nb",
            "*",
            "",
        ] {
            assert!(substitute("ssh {host}", &node(1, host)).is_err(), "{host}");
            assert_eq!(
                substitute("restart {id}", &node(1, host)).unwrap(),
                "restart 1"
            );
        }
    }

    #[test]
    fn each_node_needs_its_own_command() {
        let nodes = [node(1, "a"), node(2, "a")];
        assert!(plan_commands("ssh {host}", &nodes).is_err());
        assert!(plan_commands("ssh {host} {id}", &nodes).is_ok());
    }
}
