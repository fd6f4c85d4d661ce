//! Requests that move replicas or leaders. The console stores them in the cluster, and the built-in
//! driver executes them.
//!
//! The *balancer* moves replicas and leaders between brokers. Its *driver* is the loop on one
//! broker that plans and executes the moves in rounds. An *observation* is the state of the whole
//! cluster from which the balancer plans. To *drain* a broker or log directory is to move all
//! replicas off it. An *obstacle* is a reason why a move cannot be made.
//!
//! A `Change` has two steps. `preview` validates the request, describes its effect to the user and
//! returns a plan, which `apply` then executes. If the preview sets `confirm`, the user must first
//! type that text. `FOLLOWS_TRAFFIC` marks a change whose preview varies with the traffic, so it
//! may differ from the one that the user has seen.

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_api::authorizer::Operation::Describe;
use ottla_api::authorizer::Resource;
use ottla_client::{count, join};
use ottla_client_operations::balancer::{
    self, Blocked, Cluster, Drain, Goal, Load, Observation, Plan, Request,
};
use ottla_client_operations::groups::duration_text;
use ottla_client_operations::sizes::bytes_text;
use ottla_config::balancer::Directive;
use ottla_metadata::image::Topic;
use serde::Deserialize;

use super::{OBSERVE, may_control, may_observe, require_driver, shortened, with_all_topics};
use crate::api::topics::find;
use crate::error::{Code, Error};
use crate::json::Long;
use crate::router::{Access, Call, Change, Difference, Preview, command};

/// Maximum number of brokers that a preview and its audit line list.
const BROKERS_MAX: usize = 200;
/// Maximum number of obstacles that a preview lists.
const MESSAGES_MAX: usize = 5;

/// A request with its plan.
pub struct Planned {
    proposal: balancer::Preview,
    observation: Observation,
}

impl Planned {
    /// Observes the cluster and plans the request. Fails with the reasons if the request is
    /// impossible.
    async fn new(call: &Call, mut request: Request, rate: Option<Long>) -> Result<Self, Error> {
        if let Some(Long(..=0)) = rate {
            return Err(Error::invalid(
                "The rate must be at least 1 byte per second.",
            ));
        }
        request.rate_bytes_per_s = rate.map(|Long(rate)| rate.unsigned_abs());

        let plan = |client| async move {
            let observation = Observation::read(&client).await?;
            require_driver(&observation)?;
            let proposal = request.preview(&observation.cluster).await?;
            Ok(Self {
                proposal,
                observation,
            })
        };
        let planned = with_all_topics(call, OBSERVE, plan).await?;

        let refusals = &planned.proposal.refusals;
        if !refusals.is_empty() {
            let reasons = shortened(refusals.iter().map(obstacle_text).collect(), MESSAGES_MAX);
            let why = format!("This request is impossible.\n{}", reasons.join("\n"));
            return Err(Error::invalid(why));
        }
        Ok(planned)
    }

    /// Returns the preview of the plan: the load of each changed broker, the cost, and the
    /// obstacles.
    fn describe(&self, summary: String, command: String) -> Preview {
        let plan = &self.proposal.plan;
        let cluster = &self.observation.cluster;

        let changed = plan
            .brokers
            .iter()
            .filter(|broker| broker.before != broker.after);
        let differences = changed.take(BROKERS_MAX).map(|broker| Difference {
            name: format!("broker {}", broker.broker),
            old: Some(load_text(&broker.before)),
            new: Some(load_text(&broker.after)),
        });

        let mut consequences = vec![cost_text(plan)];
        let blocked = plan
            .blocked
            .iter()
            .map(|blocked| format!("Blocked: {}", obstacle_text(blocked)));
        consequences.extend(shortened(blocked.collect(), MESSAGES_MAX));
        if !self.observation.unresponsive.is_empty() {
            let ids = join(self.observation.unresponsive.keys(), ", ");
            consequences.push(format!(
                "The plan lacks the figures of brokers that do not respond: {ids}."
            ));
        }
        consequences.extend(plan.warnings.iter().cloned());
        if cluster.directives.contains(&Directive::Paused) {
            consequences
                .push("The balancer is paused, so nothing moves until it is resumed.".to_owned());
        }

        Preview {
            summary,
            differences: differences.collect(),
            consequences,
            command,
            confirm: None,
        }
    }

    /// Stores the request in the cluster, unless there is nothing to do.
    async fn submit(self, call: &Call) -> Result<(), Error> {
        if !self.proposal.is_needless {
            self.proposal.submit(&call.client().await?).await?;
        }
        Ok(())
    }
}

/// Returns the message of an obstacle, with the partitions that it concerns.
fn obstacle_text(blocked: &Blocked) -> String {
    // A preview is plain text, so it has no backticks.
    let message = blocked.message.replace('`', "");
    let examples = blocked.examples.join(", ");

    match blocked.partitions {
        0 => message,
        total if total == blocked.examples.len() => format!("{message} This concerns {examples}."),
        total => format!("{message} This concerns {total} partitions, such as {examples}."),
    }
}

fn load_text(load: &Load) -> String {
    let to_usize = |number| usize::try_from(number).unwrap_or(usize::MAX);
    let replicas = count(to_usize(load.replicas), "replica");
    let leaders = count(to_usize(load.leaders), "leader");
    let size = bytes_text(load.size_bytes);
    format!("{replicas}, {size}, {leaders}")
}

fn cost_text(plan: &Plan) -> String {
    let partitions = count(plan.moves.len(), "partition");
    match plan.copied_bytes {
        0 if plan.moves.is_empty() => "Nothing has to move.".to_owned(),
        0 => format!("Changes {partitions}, and copies no records."),
        bytes => {
            // A short copy is shown as one second instead of as zero.
            let duration_ms = i64::try_from(plan.duration_ms.max(1000)).unwrap_or(i64::MAX);
            format!(
                "Changes {partitions}, and copies {} in about {} at the maximum rate.",
                bytes_text(bytes),
                duration_text(duration_ms)
            )
        }
    }
}

fn rate_option(rate: Option<Long>) -> Option<String> {
    rate.map(|Long(rate)| format!("--rate={rate}"))
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct BalanceCluster {
    scope: Scope,
    rate_bytes_per_s: Option<Long>,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
enum Scope {
    All,
    Leaders,
    /// Moves replicas only to these brokers.
    Fill(Vec<i32>),
}

impl Scope {
    /// Rejects a list of brokers that is empty or repeats an id.
    fn validate(&self, call: &Call) -> Result<(), Error> {
        let Self::Fill(ids) = self else {
            return Ok(());
        };

        // A list with more ids than there are brokers must contain a repeated or an unknown id.
        let is_too_long = ids.len() > call.ctx.image().brokers.len();
        if ids.is_empty() || is_too_long || BTreeSet::from_iter(ids).len() < ids.len() {
            return Err(Error::invalid(
                "Name at least one broker, and each only once.",
            ));
        }
        Ok(())
    }

    fn goals(&self) -> Vec<Goal> {
        match self {
            Self::All => vec![Goal::Balance],
            Self::Leaders => vec![Goal::BalanceLeaders],
            Self::Fill(ids) => ids.iter().copied().map(Goal::Fill).collect(),
        }
    }

    fn summary(&self) -> String {
        match self {
            Self::All => "Even out the replicas and leaders".to_owned(),
            Self::Leaders => "Even out the leaders".to_owned(),
            Self::Fill(ids) => {
                let noun = if ids.len() == 1 { "broker" } else { "brokers" };
                format!("Fill {noun} {}", join(ids, ", "))
            }
        }
    }

    /// Returns the option of `ottla balance run` that selects this scope.
    fn command_option(&self) -> Option<String> {
        match self {
            Self::All => None,
            Self::Leaders => Some("--leaders-only".to_owned()),
            Self::Fill(ids) => Some(format!("--to={}", join(ids, ","))),
        }
    }
}

impl Change for BalanceCluster {
    const NAME: &'static str = "balance";
    const SUMMARY: &'static str = "Even out the replicas and leaders of the brokers";
    const FOLLOWS_TRAFFIC: bool = true;
    type Plan = Planned;

    fn access() -> Access<Self> {
        may_control().and(may_observe())
    }

    fn resource(&self) -> String {
        "cluster".to_owned()
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, Planned), Error> {
        self.scope.validate(call)?;
        let request = Request::new(self.scope.goals());
        let planned = Planned::new(call, request, self.rate_bytes_per_s).await?;

        let mut options = Vec::new();
        options.extend(self.scope.command_option());
        options.extend(rate_option(self.rate_bytes_per_s));

        let preview = planned.describe(self.scope.summary(), command("balance", "run", &options));
        Ok((preview, planned))
    }

    async fn apply(&self, call: &Call, planned: Planned) -> Result<(), Error> {
        planned.submit(call).await
    }
}

fn drain_command(drain: Drain<'_>, options: impl IntoIterator<Item = String>) -> String {
    let log_dir = drain.log_dir.map(|path| format!("--log-dir={path}"));
    let options: Vec<String> = log_dir.into_iter().chain(options).collect();
    command("broker decommission", &drain.broker.to_string(), &options)
}

/// Returns the first difference of a preview. It names the drained broker or directory, because the
/// audit log does not contain the summary.
fn drain_difference(drain: Drain<'_>, old: &str, new: &str) -> Difference {
    Difference {
        name: format!("state of {drain}"),
        old: Some(old.to_owned()),
        new: Some(new.to_owned()),
    }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Decommission {
    broker: i32,
    log_dir: Option<String>,
    #[serde(default)]
    relaxes_racks: bool,
    rate_bytes_per_s: Option<Long>,
}

impl Change for Decommission {
    const NAME: &'static str = "decommission";
    const SUMMARY: &'static str = "Move all replicas off a broker or out of a log directory";
    const FOLLOWS_TRAFFIC: bool = true;
    type Plan = Planned;

    fn access() -> Access<Self> {
        may_control().and(may_observe())
    }

    fn resource(&self) -> String {
        format!("broker/{}", self.broker)
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, Planned), Error> {
        let drain = Drain::new(self.broker, self.log_dir.as_deref());
        let request = Request {
            relaxes_racks: self.relaxes_racks,
            ..Request::new([drain.goal()])
        };
        let planned = Planned::new(call, request, self.rate_bytes_per_s).await?;

        let mut options = Vec::new();
        if self.relaxes_racks {
            options.push("--relax-racks".to_owned());
        }
        options.extend(rate_option(self.rate_bytes_per_s));

        let summary = format!("Decommission {drain}");
        let mut preview = planned.describe(summary, drain_command(drain, options));
        let difference = drain_difference(drain, "in use", "decommissioning");
        preview.differences.insert(0, difference);
        preview.confirm = Some(self.broker.to_string());

        let effect = if drain.log_dir.is_some() {
            "The directory accepts no new replicas. When it is empty, the page Balance lists the \
             remaining steps."
        } else {
            "The broker accepts no new replicas. When it is empty and stopped, the cluster \
             unregisters it."
        };
        preview.consequences.push(effect.to_owned());
        let quorum = call.client().await?.describe_quorum().await?;
        preview.consequences.extend(drain.warning(&quorum));

        Ok((preview, planned))
    }

    async fn apply(&self, call: &Call, planned: Planned) -> Result<(), Error> {
        planned.submit(call).await
    }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct CancelDecommission {
    broker: i32,
    log_dir: Option<String>,
}

impl Change for CancelDecommission {
    const NAME: &'static str = "cancel-decommission";
    const SUMMARY: &'static str = "End the decommission of a broker or a log directory";
    type Plan = Arc<Cluster>;

    fn access() -> Access<Self> {
        may_control().and(may_observe())
    }

    fn resource(&self) -> String {
        format!("broker/{}", self.broker)
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, Self::Plan), Error> {
        let drain = Drain::new(self.broker, self.log_dir.as_deref());
        let read = |client| async move { Ok(Observation::read(&client).await?.cluster) };
        let cluster = with_all_topics(call, OBSERVE, read).await?;
        if !drain.goal().is_requested(&cluster) {
            let why = format!("There is no decommission of {drain}.");
            return Err(Error::new(Code::NotFound, why));
        }

        let mut consequences = Vec::new();
        if drain.log_dir.is_none() {
            let effect =
                "The balancer's moves off the broker are cancelled, and their copies deleted.";
            consequences.push(effect.to_owned());
        }
        let effect = "It accepts new replicas again. Replicas that have moved do not return until \
                      the brokers are balanced.";
        consequences.push(effect.to_owned());

        let preview = Preview {
            summary: format!("Cancel the decommission of {drain}"),
            differences: vec![drain_difference(drain, "decommissioning", "in use")],
            consequences,
            command: drain_command(drain, ["--cancel".to_owned()]),
            confirm: None,
        };
        Ok((preview, cluster))
    }

    async fn apply(&self, call: &Call, cluster: Self::Plan) -> Result<(), Error> {
        let goals = [Drain::new(self.broker, self.log_dir.as_deref()).goal()];
        let cancel =
            |client| async move { Ok(balancer::cancel_drain(&client, &cluster, &goals).await?) };
        with_all_topics(call, OBSERVE, cancel).await
    }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct SetReplicationFactor {
    topic: String,
    replication_factor: u16,
    rate_bytes_per_s: Option<Long>,
}

impl Change for SetReplicationFactor {
    const NAME: &'static str = "set-replication-factor";
    const SUMMARY: &'static str = "Change the replication factor of a topic";
    const FOLLOWS_TRAFFIC: bool = true;
    type Plan = Planned;

    fn access() -> Access<Self> {
        let on_topic = Access::<Self>::requires(Describe, Resource::Topic, |change| &change.topic);
        may_control().and(may_observe()).and(on_topic)
    }

    fn resource(&self) -> String {
        format!("topic/{}", self.topic)
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, Planned), Error> {
        let factor = usize::from(self.replication_factor);
        let topic = find(&call.ctx.image(), &self.topic)?;
        let old_factor = replica_counts(&topic).max();
        let deleted_replicas: usize = replica_counts(&topic)
            .map(|replicas| replicas.saturating_sub(factor))
            .sum();

        let request = Request::new([Goal::ReplicationFactor {
            topic: self.topic.clone(),
            factor,
        }]);
        let planned = Planned::new(call, request, self.rate_bytes_per_s).await?;

        let mut options = vec![format!("--replication-factor={factor}")];
        options.extend(rate_option(self.rate_bytes_per_s));
        let summary = format!(
            "Give each partition of {} {}",
            self.topic,
            count(factor, "replica")
        );
        let mut preview = planned.describe(summary, command("topic alter", &self.topic, &options));
        let difference = Difference {
            name: "replication factor".to_owned(),
            old: old_factor.map(|old| old.to_string()),
            new: Some(factor.to_string()),
        };
        preview.differences.insert(0, difference);

        if deleted_replicas > 0 {
            preview.confirm = Some(self.topic.clone());
            preview
                .consequences
                .push(deletion_warning(deleted_replicas, factor));
        }

        Ok((preview, planned))
    }

    async fn apply(&self, call: &Call, planned: Planned) -> Result<(), Error> {
        planned.submit(call).await
    }
}

/// Returns the number of replicas of each partition, without those that a reassignment is already
/// removing.
fn replica_counts(topic: &Topic) -> impl Iterator<Item = usize> {
    topic.partitions.values().map(|partition| {
        let removing = partition.removing.len();
        partition.replicas.len().saturating_sub(removing)
    })
}

/// Describes the risk of lowering the replication factor to `factor`.
fn deletion_warning(deleted_replicas: usize, factor: usize) -> String {
    let replicas = count(deleted_replicas, "replica");
    match factor {
        1 => format!("Deletes {replicas}. If a disk then fails, its records are lost."),
        _ => format!(
            "Deletes {replicas}. The topic then survives fewer failures of brokers and disks."
        ),
    }
}
