//! `ottla broker decommission`: moves all replicas off brokers or out of a log directory.
//!
//! The command submits a request to the *balancer*, Ottla's component that moves replicas, and
//! waits for it. The request has one *drain* for each broker or log directory to empty. The
//! balancer *cordons* each of them, so that it gets no new replicas. A *driver* runs the balancer:
//! normally an Ottla broker, and in a cluster without one, this command.

use clap::Args;
use ottla_client::Client;
use ottla_client::quorum::Quorum;
use ottla_client_operations::balancer::{
    self, Drain, Driver, Goal, Observation, Progress, Request, Stage,
};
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

The command returns when the brokers are empty. A broker is unregistered as soon as it is empty \
                        and stopped. A broker
that has failed is removed in the same way; its replicas are copied from the other brokers. If a \
                        broker is also a
controller, remove it from the quorum before you stop it; the command prints how.

An Ottla broker executes the moves, so they continue after Ctrl-C. In a cluster without one, this \
                        command executes
them; run it again after an interruption, and after you have stopped the brokers.")]
pub struct Decommission {
    /// Ids of the brokers.
    #[arg(
        id = "broker_ids",
        required_unless_present = "from_id",
        value_name = "ID,...",
        value_delimiter = ','
    )]
    brokers: Vec<i32>,
    /// Select all registered brokers with this id or a higher one. Succeeds if there is none.
    #[arg(long, value_name = "ID", conflicts_with_all = ["broker_ids", "log_dir"])]
    from_id: Option<i32>,
    /// Empty only this log directory, and keep the broker. 'ottla log-dirs' lists the paths.
    #[arg(long, value_name = "PATH")]
    log_dir: Option<String>,
    /// Put replicas of a partition into the same rack if no other rack has room.
    #[arg(long)]
    relax_racks: bool,
    /// End the decommission, cancel its moves to other brokers, and allow new replicas again.
    /// Replicas that have moved do not return.
    #[arg(long, conflicts_with_all = ["relax_racks", "rate", "no_wait"])]
    cancel: bool,
    #[command(flatten)]
    moves: MoveOptions,
    #[command(flatten)]
    confirm: Confirm,
}

/// The result for one broker or log directory.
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
        if let Some(first) = self.from_id {
            let with_fenced = true;
            let registered = client.describe_nodes(with_fenced).await?;
            self.brokers = registered
                .into_iter()
                .map(|(node, _)| node.id)
                .filter(|id| *id >= first)
                .collect();
            if self.brokers.is_empty() {
                return output.print(&self.brokers, || {
                    println!("No broker has an id from {first} on.")
                });
            }
        }
        self.brokers.sort_unstable();
        self.brokers.dedup();

        let request = Request {
            relaxes_racks: self.relax_racks,
            ..Request::new(self.drains().map(Drain::goal))
        };
        if self.cancel {
            return self.cancel(client, output, &request.goals).await;
        }

        // Describe the quorum before the moves. Afterwards, the broker to which the client is
        // connected may be gone.
        let quorum = client.describe_quorum().await?;
        let warnings = self
            .drains()
            .filter_map(|drain| drain.warning(&quorum))
            .collect();
        // There is no final state after a dry run or with `--no-wait`, which print their own
        // result.
        let Some(progress) = self
            .moves
            .run(client, output, self.confirm, request, warnings)
            .await?
        else {
            return Ok(());
        };

        // Apache Kafka lists fenced brokers only since 4.0 (KIP-1073). Before that, the balancer
        // cannot see that a stopped broker is still registered.
        let listed = &progress.observation.cluster.brokers;
        for id in self.brokers.iter().filter(|id| !listed.contains_key(id)) {
            balancer::unregister(client, *id).await?;
        }

        let outcomes: Vec<Outcome> = self
            .drains()
            .map(|drain| Outcome::new(drain, &progress.observation, &quorum))
            .collect();
        output.print(&outcomes, || {
            for (drain, outcome) in self.drains().zip(&outcomes) {
                outcome.print(drain);
            }
        })
    }

    fn drains(&self) -> impl Iterator<Item = Drain<'_>> {
        self.brokers
            .iter()
            .map(|id| Drain::new(*id, self.log_dir.as_deref()))
    }

    /// Ends the decommissions after confirmation, and waits until the balancer has removed their
    /// cordons, which keep new replicas off a broker or log directory.
    async fn cancel(
        &self,
        client: &Client,
        output: Output,
        goals: &[Goal],
    ) -> Result<(), CommandError> {
        let observation = Observation::read(client).await?;

        let mut changes = Vec::new();
        for drain in self.drains() {
            if !drain.goal().is_requested(&observation.cluster) {
                let message = format!(
                    "{drain} is not being decommissioned. Show the requests with: ottla balance \
                     status"
                );
                return Err(CommandError::Failed(message));
            }

            let moves = if drain.log_dir.is_none() {
                ", and all moves of the balancer off it"
            } else {
                ""
            };
            changes.push(format!("cancel the decommission of {drain}{moves}"));
        }

        let mut lines = changes.clone();
        if let Some(warning) = observation.request_warning() {
            lines.push(format!("Warning: {warning}"));
        }
        if !self.confirm.ask(client, output, &changes, &lines)? {
            return Ok(());
        }

        balancer::cancel_drain(client, &observation.cluster, goals).await?;
        let stage = |progress: &Progress| {
            let cluster = &progress.observation.cluster;
            if goals.iter().any(|goal| goal.has_cordon(cluster)) {
                return Stage::Running;
            }

            // An empty request is complete as soon as the command has no work left to wait for.
            Request::default().stage(progress)
        };
        follow(client, Driver::for_command(&observation, &[]), stage).await?;

        output.print(&changes, || {
            println!("Cancelled. To even out the brokers again, use: ottla balance run")
        })
    }
}

impl<'a> Outcome<'a> {
    fn new(drain: Drain<'a>, observation: &Observation, quorum: &Quorum) -> Self {
        let is_registered = observation.cluster.brokers.contains_key(&drain.broker);
        let state = if is_registered {
            "drained"
        } else {
            "unregistered"
        };

        Self {
            broker: drain.broker,
            log_dir: drain.log_dir,
            state,
            steps: drain.remaining_steps(observation, quorum),
        }
    }

    fn print(&self, drain: Drain<'_>) {
        let name = drain.to_string();
        // The name starts the sentence, so its first letter, which is ASCII, is capitalized.
        let (initial, rest) = name.split_at(1);
        let heading = if self.steps.is_empty() {
            ""
        } else {
            " Remaining steps:"
        };
        println!(
            "{}{rest} is {}.{heading}",
            initial.to_uppercase(),
            self.state
        );

        for (number, step) in (1..).zip(&self.steps) {
            println!("  {number}. {step}");
        }
    }
}
