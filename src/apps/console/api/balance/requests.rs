//! Requests that move replicas or leaders. The console stores them in the cluster, and the built-in
//! driver executes them.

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
    preview: balancer::Preview,
    observation: Observation,
}

impl Planned {
    /// Fails with the reasons if the request is impossible.
    async fn new(call: &Call, mut request: Request, rate: Option<Long>) -> Result<Self, Error> {
        request.rate_bytes_per_s = match rate {
            Some(Long(..=0)) => {
                return Err(Error::invalid(
                    "The rate must be at least 1 byte per second.",
                ));
            }
            rate => rate.map(|rate| rate.0.unsigned_abs()),
        };
        let planned = with_all_topics(call, OBSERVE, |client| async move {
            let observation = Observation::read(&client).await?;
            require_driver(&observation)?;
            let preview = request.preview(&observation.cluster).await?;
            Ok(Self {
                preview,
                observation,
            })
        });
        let planned = planned.await?;
        if planned.preview.refusals.is_empty() {
            return Ok(planned);
        }
        let reasons = shortened(
            planned.preview.refusals.iter().map(explain).collect(),
            MESSAGES_MAX,
        );
        Err(Error::invalid(format!(
            "This request is impossible.\n{}",
            reasons.join("\n")
        )))
    }

    fn describe(&self, summary: String, command: String) -> Preview {
        let (plan, cluster) = (&self.preview.plan, &self.observation.cluster);
        let changed = plan
            .brokers
            .iter()
            .filter(|broker| broker.before != broker.after);
        let differences = changed.take(BROKERS_MAX).map(|broker| Difference {
            name: format!("broker {}", broker.broker),
            old: Some(load_text(&broker.before)),
            new: Some(load_text(&broker.after)),
        });
        let mut consequences = vec![cost(plan)];
        let blocked = plan
            .blocked
            .iter()
            .map(|one| format!("Blocked: {}", explain(one)));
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

    async fn submit(self, call: &Call) -> Result<(), Error> {
        if !self.preview.is_needless {
            self.preview.submit(&call.client().await?).await?;
        }
        Ok(())
    }
}

fn explain(blocked: &Blocked) -> String {
    // A preview is plain text.
    let (message, examples) = (
        blocked.message.replace('`', ""),
        blocked.examples.join(", "),
    );
    match blocked.partitions {
        0 => message,
        all if all == blocked.examples.len() => format!("{message} This concerns {examples}."),
        all => format!("{message} This concerns {all} partitions, such as {examples}."),
    }
}

fn load_text(load: &Load) -> String {
    let number = |number| usize::try_from(number).unwrap_or(usize::MAX);
    let (replicas, leaders) = (number(load.replicas), number(load.leaders));
    let size = bytes_text(load.size_bytes);
    format!(
        "{}, {size}, {}",
        count(replicas, "replica"),
        count(leaders, "leader")
    )
}

fn cost(plan: &Plan) -> String {
    let partitions = count(plan.moves.len(), "partition");
    match plan.copied_bytes {
        0 if plan.moves.is_empty() => "Nothing has to move.".to_owned(),
        0 => format!("Changes {partitions}, and copies no records."),
        bytes => format!(
            "Changes {partitions}, and copies {} in about {} at the maximum rate.",
            bytes_text(bytes),
            duration_text(i64::try_from(plan.duration_ms.max(1000)).unwrap_or(i64::MAX))
        ),
    }
}

fn rate_option(rate: Option<Long>) -> Option<String> {
    rate.map(|rate| format!("--rate={}", rate.0))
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
        let (goals, summary, option) = match &self.scope {
            Scope::All => (
                vec![Goal::Balance],
                "Even out the replicas and leaders".to_owned(),
                None,
            ),
            Scope::Leaders => {
                let option = Some("--leaders-only".to_owned());
                (
                    vec![Goal::BalanceLeaders],
                    "Even out the leaders".to_owned(),
                    option,
                )
            }
            Scope::Fill(ids) if ids.is_empty() || ids.len() > call.ctx.image().brokers.len() => {
                return Err(Error::invalid(
                    "Name at least one broker, and each only once.",
                ));
            }
            Scope::Fill(ids) => {
                let noun = if ids.len() == 1 { "broker" } else { "brokers" };
                let goals = ids.iter().copied().map(Goal::Fill).collect();
                let option = Some(format!("--to={}", join(ids, ",")));
                (goals, format!("Fill {noun} {}", join(ids, ", ")), option)
            }
        };
        let planned = Planned::new(call, Request::new(goals), self.rate_bytes_per_s).await?;
        let options: Vec<String> = option
            .into_iter()
            .chain(rate_option(self.rate_bytes_per_s))
            .collect();
        Ok((
            planned.describe(summary, command("balance", "run", &options)),
            planned,
        ))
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

/// The audit log does not contain the summary, so the first difference names the drained broker or
/// directory.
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
        let relax = self.relaxes_racks.then(|| "--relax-racks".to_owned());
        let command = drain_command(
            drain,
            relax.into_iter().chain(rate_option(self.rate_bytes_per_s)),
        );
        let mut preview = planned.describe(format!("Decommission {drain}"), command);
        preview
            .differences
            .insert(0, drain_difference(drain, "in use", "decommissioning"));
        preview.consequences.push(match drain.log_dir {
            Some(_) => "The directory accepts no new replicas. When it is empty, the page Balance \
                        lists the remaining steps."
                .to_owned(),
            None => "The broker accepts no new replicas. When it is empty and stopped, the \
                     cluster unregisters it."
                .to_owned(),
        });
        let quorum = call.client().await?.describe_quorum().await?;
        preview.consequences.extend(drain.warning(&quorum));
        preview.confirm = Some(self.broker.to_string());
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
        let consequence = "It accepts new replicas again. Replicas that have moved do not return \
                           until the brokers are balanced.";
        let moves = drain.log_dir.is_none().then_some(
            "The balancer's moves off the broker are cancelled, and their copies deleted.",
        );
        let preview = Preview {
            summary: format!("Cancel the decommission of {drain}"),
            differences: vec![drain_difference(drain, "decommissioning", "in use")],
            consequences: moves
                .into_iter()
                .chain([consequence])
                .map(str::to_owned)
                .collect(),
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
        let (topic, factor) = (self.topic.clone(), usize::from(self.replication_factor));
        let (mut old, mut removed) = (None, 0);
        for partition in find(&call.ctx.image(), &topic)?.partitions.values() {
            let replicas = partition
                .replicas
                .len()
                .saturating_sub(partition.removing.len());
            old = old.max(Some(replicas));
            removed += replicas.saturating_sub(factor);
        }
        let request = Request::new([Goal::ReplicationFactor { topic, factor }]);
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
            old: old.map(|old| old.to_string()),
            new: Some(factor.to_string()),
        };
        preview.differences.insert(0, difference);
        if removed > 0 {
            preview.confirm = Some(self.topic.clone());
            let replicas = count(removed, "replica");
            preview.consequences.push(match factor {
                1 => format!("Deletes {replicas}. If a disk then fails, its records are lost."),
                _ => format!(
                    "Deletes {replicas}. The topic then survives fewer failures of brokers and \
                     disks."
                ),
            });
        }
        Ok((preview, planned))
    }

    async fn apply(&self, call: &Call, planned: Planned) -> Result<(), Error> {
        planned.submit(call).await
    }
}
