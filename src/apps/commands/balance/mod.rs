//! `ottla balance`: plans, starts, shows and stops the work of the balancer.
//!
//! The *balancer* is Ottla's component that moves replicas and leaders between brokers. It works on
//! *requests*, which are stored in the cluster and consist of *goals*: even out all brokers, *fill*
//! a broker up to its share of the replicas, or *drain* it of all replicas. *Automation* is the
//! work that it starts without a request.
//!
//! A *driver* runs the balancer in steps, normally on an Ottla broker. A command has a driver too,
//! whose *role* says whether it only observes, executes the moves while no broker does, or stops
//! all work.
//!
//! `follow` submits a request and waits for it, `progress_bar` shows the moves meanwhile, and
//! `view` formats plans and the status. Other commands that move replicas use `follow` too.

mod follow;
mod progress_bar;
mod view;

use std::collections::BTreeSet;
use std::time::Duration;

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand};
use ottla_client::{Client, join};
use ottla_client_operations::balancer::{
    self, Automation, Driver, Goal, Observation, PERMISSIONS, Request, Role, Stage,
};
use ottla_client_operations::groups::duration_text;
use serde_json::json;

use super::connection::Verbs;
use super::output::Output;
use super::{CommandError, Confirm};
pub use follow::{MoveOptions, follow, parse_rate};
use view::PlanDocument;

/// Limit of `--add-brokers`.
const NEW_BROKERS_MAX: usize = 1000;

pub const EXAMPLES: &str = "\
Examples:
  ottla balance plan                        what 'run' would move
  ottla balance run                         even out the brokers, for example after adding one
  ottla balance run --to 7,8 --rate 100MiB  move replicas only to these brokers
  ottla balance status --watch
  ottla balance enable                      from now on, fill new brokers and replace dead ones

To remove a broker or a log directory, use 'ottla broker decommission'.";

#[derive(Subcommand)]
pub enum Verb {
    /// Show what 'run' would move, and each broker before and after. Changes nothing.
    #[command(after_help = "\
Examples:
  ottla balance plan --add-brokers 1:a,1:b,1:c   with three more brokers in the racks a, b and c
  ottla balance plan --without 4                 would the other brokers have room?
  ottla balance plan -o json                     all moves; kafka-reassign-partitions accepts this \
                            file

'ottla balance status --help' explains the columns. The planned leaders are the preferred ones. \
                            After a drain, they may
wait for auto.leader.rebalance.enable or 'ottla balance run --leaders-only'.")]
    Plan(PlanOptions),
    /// Even out disk usage, traffic, replicas and leaders, with as few copies as possible.
    ///
    /// The moves are throttled, and the command waits for them. An Ottla broker executes them, so
    /// they continue after Ctrl-C. In a cluster without one, this command executes them; run it
    /// again after an interruption.
    Run {
        #[command(flatten)]
        scope: Scope,
        #[command(flatten)]
        moves: MoveOptions,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Show the load of each broker, the moves, and why work is blocked. This is the default.
    #[command(after_help = view::COLUMNS)]
    Status {
        /// Show a progress bar until the balancer is idle.
        #[arg(short, long, visible_alias = "wait")]
        watch: bool,
    },
    /// Let the balancer start moves without a command. Requires an Ottla broker.
    #[command(after_help = "\
The limits are settings, for example:
  ottla config set broker/default ottla.balancer.repair.delay.ms=10m
  ottla config set broker/default ottla.balancer.disk.max.percent=80")]
    Enable {
        /// Kinds of work to add. Default: all except load.
        #[arg(value_name = "KIND", value_delimiter = ',', value_parser = automation_parser())]
        kinds: Vec<Automation>,
    },
    /// Start no more moves without a command. Running moves and requests continue.
    Disable {
        /// Kinds of work to remove. Default: all.
        #[arg(value_name = "KIND", value_delimiter = ',', value_parser = automation_parser())]
        kinds: Vec<Automation>,
    },
    /// Start no moves until 'resume'. Running moves continue.
    Pause,
    /// Continue after 'pause'.
    Resume,
    /// Show and approve the requests and settings that Apache Kafka's controller has stored.
    ///
    /// That controller does not check that their author has Alter on the cluster. In a cluster with
    /// an authorizer, no broker executes them without this command. 'stop --purge' deletes them
    /// instead.
    #[command(name = "confirm")]
    Approve {
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Cancel all requests and moves of the balancer, remove its throttles, and disable it.
    ///
    /// This includes decommissions. Moves and throttles of other tools stay as they are.
    #[command(alias = "cancel")]
    Stop {
        /// Also delete the settings of the balancer and any maintenance, for example before a
        /// switch to Apache Kafka.
        #[arg(long)]
        purge: bool,
        #[command(flatten)]
        confirm: Confirm,
    },
}

#[derive(Args)]
pub struct Scope {
    /// Only change leaders, which copies no data.
    #[arg(long, conflicts_with = "to")]
    leaders_only: bool,
    /// Move replicas only to these brokers.
    #[arg(long, value_name = "ID,...", value_delimiter = ',')]
    to: Vec<i32>,
}

#[derive(Args)]
pub struct PlanOptions {
    #[command(flatten)]
    scope: Scope,
    /// Plan as if the cluster had this many additional brokers, optionally in a rack.
    #[arg(
        long,
        value_name = "COUNT[:RACK],...",
        value_delimiter = ',',
        value_parser = parse_new_brokers
    )]
    add_brokers: Vec<(usize, Option<String>)>,
    /// Plan the decommission of these brokers.
    #[arg(long, value_name = "ID,...", value_delimiter = ',')]
    without: Vec<i32>,
}

/// Returns the parser for kinds of automatic work, with the help text of each.
fn automation_parser() -> impl TypedValueParser<Value = Automation> {
    let values = Automation::ALL.map(|kind| {
        PossibleValue::new(kind.name()).help(match kind {
            Automation::NewBrokers => "Fill a broker 5 minutes after it has joined",
            Automation::DeadBrokers => {
                "Replace the replicas of a broker or log directory that is offline for 30 minutes"
            }
            Automation::Disks => "Move replicas off a disk that is 85 % full",
            Automation::Racks => "Spread the replicas of each partition over the racks",
            Automation::Leaders => "Even out the leaders",
            Automation::Load => "Even out disk usage, traffic and replicas",
        })
    });

    PossibleValuesParser::new(values).try_map(|name| {
        let kind = Automation::ALL.into_iter().find(|kind| kind.name() == name);
        kind.ok_or("unknown kind")
    })
}

/// Parses `COUNT[:RACK]`.
fn parse_new_brokers(text: &str) -> Result<(usize, Option<String>), String> {
    let (count, rack) = text.split_once(':').unwrap_or((text, ""));
    let Ok(count @ 1..=NEW_BROKERS_MAX) = count.parse() else {
        return Err(format!(
            "expected 1 to {NEW_BROKERS_MAX} brokers, as in 3 or 3:rack-a"
        ));
    };

    let rack = (!rack.is_empty()).then(|| rack.to_owned());
    Ok((count, rack))
}

impl Verb {
    /// Describes the ACLs that the verb requires.
    pub fn permissions(&self) -> &'static str {
        match self {
            Self::Plan(_) | Self::Status { .. } => {
                "describe and describe-configs on cluster and on all topics"
            }
            Self::Pause | Self::Resume => "alter and alter-configs on cluster",
            _ => PERMISSIONS,
        }
    }
}

impl Verbs for Verb {
    async fn run(self, client: &Client, output: Output) -> Result<(), CommandError> {
        match self {
            Self::Plan(options) => options.run(client, output).await,
            Self::Run {
                scope,
                moves,
                confirm,
            } => rebalance(client, output, &scope, moves, confirm).await,
            Self::Status { watch } => status(client, output, watch).await,
            Self::Enable { kinds } => enable(client, output, kinds).await,
            Self::Disable { kinds } => disable(client, output, kinds).await,
            Self::Pause => set_paused(client, output, true).await,
            Self::Resume => set_paused(client, output, false).await,
            Self::Approve { confirm } => approve(client, output, confirm).await,
            Self::Stop { purge, confirm } => stop(client, output, purge, confirm).await,
        }
    }
}

impl Scope {
    fn goals(&self) -> Vec<Goal> {
        match self.to[..] {
            [] if self.leaders_only => vec![Goal::BalanceLeaders],
            [] => vec![Goal::Balance],
            _ => self.to.iter().copied().map(Goal::Fill).collect(),
        }
    }
}

impl PlanOptions {
    async fn run(self, client: &Client, output: Output) -> Result<(), CommandError> {
        // One entry for each additional broker.
        let racks: Vec<Option<String>> = self
            .add_brokers
            .into_iter()
            .flat_map(|(count, rack)| vec![rack; count])
            .collect();

        // `--without` alone previews a decommission, which does not even out the other brokers.
        let mut goals = self.scope.goals();
        if !self.without.is_empty() && racks.is_empty() {
            goals.retain(|goal| *goal != Goal::Balance);
        }
        goals.extend(self.without.into_iter().map(Goal::Drain));

        let observation = Observation::read(client).await?;
        let cluster = balancer::with_new_brokers(&observation.cluster, &racks);
        let preview = Request::new(goals).preview(&cluster).await?;

        let lines = view::plan(&preview.plan, &observation);
        output.print(&PlanDocument::new(&preview.plan), || view::print(&lines))?;

        if preview.refusals.is_empty() {
            return Ok(());
        }
        Err(CommandError::Failed(
            "the plan is incomplete, so its request would be refused".to_owned(),
        ))
    }
}

/// Implements `ottla balance run`.
async fn rebalance(
    client: &Client,
    output: Output,
    scope: &Scope,
    moves: MoveOptions,
    confirm: Confirm,
) -> Result<(), CommandError> {
    let request = Request::new(scope.goals());
    let Some(progress) = moves
        .run(client, output, confirm, request, Vec::new())
        .await?
    else {
        return Ok(());
    };

    output.print(&progress, || {
        let deviation = progress.deviation_percent();
        println!(
            "No moves are left. The largest deviation of a broker from its share \
             is {deviation:.0} %."
        );
    })
}

/// Returns the current state, and retries like other commands.
pub async fn observe(client: &Client) -> Result<balancer::Progress, CommandError> {
    let step = || async { Driver::new(Role::Observer).step(client).await };
    Ok(client.retry(step).await?)
}

async fn status(client: &Client, output: Output, watch: bool) -> Result<(), CommandError> {
    let progress = if watch {
        let stage = |progress: &balancer::Progress| {
            if progress.status.is_idle {
                Stage::Complete
            } else {
                Stage::Running
            }
        };
        follow(client, Driver::new(Role::Observer), stage).await?
    } else {
        observe(client).await?
    };

    output.print(&progress, || view::print(&view::status(&progress)))
}

/// Enables kinds of automatic work. The other kinds stay as they are.
async fn enable(
    client: &Client,
    output: Output,
    mut kinds: Vec<Automation>,
) -> Result<(), CommandError> {
    // The default omits `load`, which must be named explicitly.
    if kinds.is_empty() {
        kinds.extend(Automation::ALL);
        kinds.retain(|kind| *kind != Automation::Load);
    }

    let observation = Observation::read(client).await?;
    if observation.driver().is_none() {
        let why = observation.why_no_driver();
        return Err(CommandError::Failed(format!(
            "automatic balancing needs an Ottla broker that executes the moves, but {why}. To \
             balance once, use: ottla balance run"
        )));
    }

    let mut enabled = observation.cluster.settings.auto.clone();
    enabled.extend(kinds);
    set_automation(client, output, &enabled).await
}

/// Disables kinds of automatic work, by default all. The other kinds stay as they are.
async fn disable(
    client: &Client,
    output: Output,
    mut kinds: Vec<Automation>,
) -> Result<(), CommandError> {
    if kinds.is_empty() {
        kinds.extend(Automation::ALL);
    }

    let observation = Observation::read(client).await?;
    let mut enabled = observation.cluster.settings.auto.clone();
    enabled.retain(|kind| !kinds.contains(kind));
    set_automation(client, output, &enabled).await
}

async fn set_automation(
    client: &Client,
    output: Output,
    enabled: &BTreeSet<Automation>,
) -> Result<(), CommandError> {
    balancer::set_automation(client, enabled).await?;

    let names: Vec<&str> = enabled.iter().map(|kind| kind.name()).collect();
    output.print(&json!({ "automation": names }), || match names[..] {
        [] => println!("Nothing moves without a command."),
        _ => println!(
            "Automatic: {}. Show the moves with: ottla balance status",
            join(&names, ", ")
        ),
    })
}

async fn set_paused(client: &Client, output: Output, is_paused: bool) -> Result<(), CommandError> {
    balancer::set_paused(client, is_paused).await?;
    output.print(&json!({ "is_paused": is_paused }), || {
        if is_paused {
            println!("Paused. Running moves continue. Resume with: ottla balance resume");
        } else {
            println!("Resumed.");
        }
    })
}

/// Implements `ottla balance confirm`. Apache Kafka's controller stores requests without checking
/// that their author has Alter on the cluster. With an authorizer, brokers execute them only after
/// this confirmation.
async fn approve(client: &Client, output: Output, confirm: Confirm) -> Result<(), CommandError> {
    let progress = observe(client).await?;
    if !balancer::is_unconfirmed(&progress.observation.cluster) {
        let no_changes: [&str; 0] = [];
        return output.print(&no_changes, || println!("Nothing needs a confirmation."));
    }

    let changes = progress.effects_of_confirmation();
    if !confirm.ask(client, output, &changes, &changes)? {
        return Ok(());
    }

    // While the prompt was open, Apache Kafka's controller may have become active again and stored
    // further requests without checking their author. Confirm only the requests that the user has
    // seen.
    if observe(client).await?.effects_of_confirmation() != changes {
        return Err(CommandError::Failed(
            "the requests have changed, so nothing was confirmed. Run the command again".to_owned(),
        ));
    }

    balancer::confirm(client).await?;
    output.print(&changes, || {
        println!("Confirmed. Show the progress with: ottla balance status")
    })
}

async fn stop(
    client: &Client,
    output: Output,
    purge: bool,
    confirm: Confirm,
) -> Result<(), CommandError> {
    let mut changes = observe(client).await?.effects_of_stop();
    if purge {
        changes.push("delete all settings of the balancer, and end any maintenance".to_owned());
    }

    // A dry run goes through `ask` even without changes, because `ask` prints its result.
    let must_ask = confirm.is_dry_run() || !changes.is_empty();
    if must_ask && !confirm.ask(client, output, &changes, &changes)? {
        return Ok(());
    }

    let stage = |progress: &balancer::Progress| {
        if progress.is_stopped() {
            Stage::Complete
        } else {
            Stage::Running
        }
    };
    let progress = follow(client, Driver::new(Role::Stop), stage).await?;
    if purge {
        balancer::purge(client, &progress.observation).await?;
    }

    output.print(&changes, || println!("The balancer is stopped."))
}

/// Formats a duration such as `12 min`.
fn duration(duration: Duration) -> String {
    let duration_ms = i64::try_from(duration.as_millis()).unwrap_or(i64::MAX);
    duration_text(duration_ms)
}
