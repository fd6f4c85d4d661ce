//! `ottla broker decommission`: moves all replicas off brokers or out of a log directory.

use clap::Args;
use ottla_base::ids::uuid_to_string;
use ottla_client::Client;
use ottla_client::quorum::Quorum;
use ottla_client_operations::balancer::{self, Driver, Goal, Observation, Progress, Request, Stage};
use serde::Serialize;

use crate::balance::{MoveOptions, follow};
use crate::output::Output;
use crate::{CommandError, Confirm};

#[derive(Args)]
#[command(after_help = "\
Examples:
  ottla broker decommission 4 --dry-run
  ottla broker decommission 4,5
  ottla broker decommission 4 --log-dir /data/2
  ottla broker decommission 4 --cancel

The command returns when the brokers are empty. A broker is unregistered as soon as it is empty and stopped. A broker
that has failed is removed in the same way; its replicas are copied from the other brokers. If a broker is also a
controller, remove it from the quorum before you stop it; the command prints how.

An Ottla broker executes the moves, so they continue after Ctrl-C. In a cluster without one, this command executes
them; run it again after an interruption, and after you have stopped the brokers.")]
pub struct Decommission {
    /// Ids of the brokers.
    #[arg(
        id = "broker_ids",
        required = true,
        value_name = "ID,...",
        value_delimiter = ','
    )]
    brokers: Vec<i32>,
    /// Empty only this log directory, and keep the broker. 'ottla log-dirs' lists the paths.
    #[arg(long, value_name = "PATH")]
    log_dir: Option<String>,
    /// Put replicas of a partition into the same rack if no other rack has room.
    #[arg(long)]
    relax_racks: bool,
    /// End the decommission, and allow new replicas again. Replicas that have moved do not return.
    #[arg(long, conflicts_with_all = ["relax_racks", "rate", "no_wait"])]
    cancel: bool,
    #[command(flatten)]
    moves: MoveOptions,
    #[command(flatten)]
    confirm: Confirm,
}

#[derive(Serialize)]
struct Outcome<'a> {
    broker: i32,
    log_dir: Option<&'a str>,
    /// `drained` or `unregistered`.
    state: &'static str,
    /// The tasks that remain for the operator.
    steps: Vec<String>,
}

impl Decommission {
    pub async fn run(mut self, client: &Client, output: Output) -> Result<(), CommandError> {
        self.brokers.sort_unstable();
        self.brokers.dedup();
        let goals = self.brokers.iter().map(|id| match self.path() {
            Some(path) => Goal::DrainDir(*id, path.to_owned()),
            None => Goal::Drain(*id),
        });
        let request = Request {
            relaxes_racks: self.relax_racks,
            ..Request::new(goals)
        };
        if self.cancel {
            return self.cancel(client, output, &request.goals).await;
        }
        // Afterwards, the broker to which the client is connected may be gone.
        let quorum = client.describe_quorum().await?;
        let warnings = self
            .brokers
            .iter()
            .filter(|_| self.log_dir.is_none())
            .filter_map(|id| {
                Some(format!(
                    "Before you stop broker {id}: {}",
                    voter_step(*id, &quorum)?
                ))
            });
        let run = self
            .moves
            .run(client, output, self.confirm, request, warnings.collect());
        let Some(progress) = run.await? else {
            return Ok(());
        };
        let outcomes: Vec<Outcome> = self
            .brokers
            .iter()
            .map(|id| self.outcome(*id, &progress, &quorum))
            .collect();
        output.print(&outcomes, || {
            for outcome in &outcomes {
                let heading = if outcome.steps.is_empty() {
                    ""
                } else {
                    " Remaining steps:"
                };
                let name = self.name(outcome.broker);
                let (first, rest) = name.split_at(1);
                println!("{}{rest} is {}.{heading}", first.to_uppercase(), outcome.state);
                (1..)
                    .zip(&outcome.steps)
                    .for_each(|(number, step)| println!("  {number}. {step}"));
            }
        })
    }

    fn path(&self) -> Option<&str> {
        let path = self.log_dir.as_deref()?;
        Some(
            path.strip_suffix('/')
                .filter(|rest| !rest.is_empty())
                .unwrap_or(path),
        )
    }

    fn name(&self, broker: i32) -> String {
        match self.path() {
            Some(path) => format!("log directory {path} of broker {broker}"),
            None => format!("broker {broker}"),
        }
    }

    fn outcome(&self, broker: i32, progress: &Progress, quorum: &Quorum) -> Outcome<'_> {
        let is_registered = progress.observation.cluster.brokers.contains_key(&broker);
        let mut steps = Vec::new();
        if let Some(path) = self.path() {
            steps.extend(log_dir_steps(broker, path));
        } else {
            steps.extend(voter_step(broker, quorum));
            steps.extend(is_registered.then(|| match progress.driver {
                Some(driver) if driver != broker => "Stop the broker. The cluster then unregisters it.".to_owned(),
                _ => "Stop the broker. If no Ottla broker remains, run this command again to unregister it.".to_owned(),
            }));
        }
        Outcome {
            broker,
            log_dir: self.path(),
            state: if is_registered { "drained" } else { "unregistered" },
            steps,
        }
    }

    async fn cancel(&self, client: &Client, output: Output, goals: &[Goal]) -> Result<(), CommandError> {
        let observation = Observation::read(client).await?;
        let mut changes = Vec::new();
        for (id, goal) in self.brokers.iter().zip(goals) {
            if !goal.is_requested(&observation.cluster) {
                let name = self.name(*id);
                let why = format!(
                    "{name} is not being decommissioned. Show the requests with: ottla balance status"
                );
                return Err(CommandError::Failed(why));
            }
            changes.push(format!("cancel the decommission of {}", self.name(*id)));
        }
        let warning = observation
            .request_warning()
            .map(|warning| format!("Warning: {warning}"));
        let lines: Vec<String> = changes.iter().cloned().chain(warning).collect();
        if !self.confirm.ask(client, output, &changes, &lines)? {
            return Ok(());
        }
        balancer::cancel_drain(client, &observation.cluster, goals).await?;
        let stage = |progress: &Progress| {
            if goals
                .iter()
                .any(|goal| goal.has_cordon(&progress.observation.cluster))
            {
                return Stage::Running;
            }
            Request::default().stage(progress)
        };
        follow(client, Driver::for_command(&observation, &[]), stage).await?;
        output.print(&changes, || {
            println!("Cancelled. To even out the brokers again, use: ottla balance run")
        })
    }
}

fn log_dir_steps(broker: i32, path: &str) -> [String; 3] {
    [
        format!("Stop broker {broker}."),
        format!(
            "Uncordon the directory: kafka-configs --bootstrap-controller HOST:PORT --alter --broker {broker} \
             --delete-config cordoned.log.dirs"
        ),
        format!("Remove {path} from log.dirs, and start the broker."),
    ]
}

fn voter_step(node: i32, quorum: &Quorum) -> Option<String> {
    let voter = quorum.voters.iter().find(|voter| voter.id == node)?;
    Some(if quorum.voters.len() == 1 {
        "The node is the only controller. Add another one before you stop it, or keep it with process.roles=controller.".to_owned()
    } else if voter.directory.is_nil() {
        "The node is a voter of a static quorum (controller.quorum.voters). Keep it with process.roles=controller.".to_owned()
    } else {
        format!(
            "The node is a voter. Remove it from the quorum: kafka-metadata-quorum --bootstrap-server HOST:PORT \
             remove-controller --controller-id {node} --controller-directory-id {}",
            uuid_to_string(voter.directory)
        )
    })
}
