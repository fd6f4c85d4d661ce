//! Cluster health check: finds problems, and the nodes that cannot be stopped safely.
//!
//! [`State::read`] sends the requests, and [`Health::of`] derives the result without further I/O.
//! This file checks the brokers and the partitions. `voters` checks the quorum, `repairs` and
//! `replica_states` check damaged replicas and log directories, and `causes` groups the problems by
//! node.
//!
//! [`Health::add_other_problems`] completes the list with the problems that do not delay a restart:
//! those of `applications`, and of `resources` that will run out. The console and the metric
//! `ottla_problems` use the same functions (decision 54).
//!
//! Some inputs are specific to Ottla. A *directive* is a cluster-wide broker config that announces
//! the decommission of a broker, or the *maintenance* of a node, during which it may stop at any
//! time. A *scrub* is a broker's verification of its logs, which finds damaged records.

mod applications;
mod causes;
mod majority;
mod repairs;
mod replica_states;
mod resources;
mod state;
#[cfg(test)]
mod tests;
mod voters;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_base::TopicPartition;
use ottla_client::time::now_ms;
use ottla_client::{Client, count, join};
use serde::{Serialize, Serializer};

pub use self::applications::{group_problems, refusal_problems, unchecked_groups};
use self::causes::Cause;
pub use self::repairs::RepairSummary;
use self::resources::Resources;
pub use self::resources::{certificate_problems, disk_problems};
pub use self::state::State;
use crate::groups::{RecordReader, Scope, Survey};

/// Timeout for the responses of the active controller and of each broker.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of partitions that a message lists by name.
const NAMED_MAX: usize = 3;

/// Result of a health check.
#[derive(Debug, Default, Serialize)]
pub struct Health {
    pub healthy: bool,
    pub brokers: usize,
    pub partitions: usize,
    pub controller: Option<i32>,
    #[serde(serialize_with = "messages")]
    pub problems: Vec<Problem>,
    /// Conditions that need attention, but do not make the cluster unhealthy.
    #[serde(serialize_with = "messages")]
    pub warnings: Vec<Problem>,
    #[serde(flatten)]
    pub repairs: RepairSummary,
    pub required_nodes: Vec<RequiredNode>,
    /// Parts of the cluster that could not be checked. If there are any, `required_nodes` may be
    /// incomplete.
    pub unchecked: Vec<String>,
}

/// One finding of a health check, which is either a problem or a warning.
#[derive(Debug)]
pub struct Problem {
    pub kind: ProblemKind,
    pub severity: Severity,
    /// A summary without a full stop, unless the message starts with one.
    pub title: Option<String>,
    pub message: String,
    /// The group, the client, or the partition of a hanging transaction.
    pub subject: Option<String>,
    /// The nodes that cause the problem. For partitions, these are the brokers of the missing
    /// replicas.
    pub nodes: Vec<i32>,
    pub partitions: Vec<TopicPartition>,
    /// The problems that this one causes.
    pub effects: Vec<Problem>,
}

/// The more severe value sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Records do not flow, or are about to stop.
    Error,
    Warning,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum ProblemKind {
    /// Too few controllers are reachable to elect an active one.
    NoMajority,
    NoController,
    /// A voter is down, lags or has a new disk.
    Controller,
    Offline,
    UnderMinIsr,
    UnderReplicated,
    Fenced,
    Unresponsive,
    UnwritableDir,
    /// A write to a log directory does not return.
    HangingDir,
    Maintenance,
    /// A node in maintenance is stopped or catching up, and its partitions are available.
    Restarting,
    /// A broker or one of its log directories is being decommissioned.
    Decommissioning,
    ReplicaLimit,
    /// A replica is being repaired, or waits for another one.
    DamagedReplica,
    /// No replica has an intact copy of some records.
    LostRecords,
    /// A follower repeatedly fails to copy the same records.
    StalledReplica,
    ScrubOverdue,
    /// A leader cannot copy, read or delete remote segments.
    RemoteStorage,
    /// Work of tiered storage waits for the object store or for an open transaction.
    RemoteWait,
    LowDisk,
    /// The certificate of a listener has expired, or will soon.
    Certificate,
    /// A group does not keep up with its topics.
    Group,
    /// A hanging transaction blocks groups.
    HangingTransaction,
    RefusedClient,
}

impl Severity {
    pub fn name(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Warning => "warning",
        }
    }
}

impl ProblemKind {
    /// Returns the severity of a problem of this kind, unless the problem has its own.
    fn severity(self) -> Severity {
        match self {
            Self::Controller
            | Self::UnderReplicated
            | Self::Maintenance
            | Self::Restarting
            | Self::Decommissioning
            | Self::ReplicaLimit
            | Self::ScrubOverdue
            | Self::RemoteWait => Severity::Warning,
            _ => Severity::Error,
        }
    }
}

impl Problem {
    fn new(kind: ProblemKind, node: Option<i32>, message: impl Into<String>) -> Self {
        Self {
            kind,
            severity: kind.severity(),
            title: None,
            message: message.into(),
            subject: None,
            nodes: Vec::from_iter(node),
            partitions: Vec::new(),
            effects: Vec::new(),
        }
    }

    /// Returns the title with the message, and a line for each effect.
    pub fn lines(&self) -> impl Iterator<Item = String> {
        let line = |problem: &Self| match &problem.title {
            Some(title) => format!("{title}. {}", problem.message),
            None => problem.message.clone(),
        };
        [self].into_iter().chain(&self.effects).map(line)
    }

    /// Returns the lines as one text, in which those of the effects are indented.
    pub fn text(&self) -> String {
        join(self.lines(), "\n    ")
    }
}

fn messages<S: Serializer>(problems: &[Problem], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(problems.iter().map(Problem::text))
}

/// A node that cannot be stopped now without making partitions or the controller quorum
/// unavailable.
#[derive(Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
pub struct RequiredNode {
    pub id: i32,
    pub reason: String,
}

impl Health {
    /// Returns a node in maintenance that is stopped or catching up. The cluster is healthy, but
    /// lacks redundancy.
    pub fn restarting_node(&self) -> Option<i32> {
        let restart = self
            .warnings
            .iter()
            .find(|warning| warning.kind == ProblemKind::Restarting)?;
        restart.nodes.first().copied()
    }

    /// Derives the problems, the warnings and the required nodes from the state of a cluster.
    pub fn of(state: &State) -> Self {
        let mut problems = find_problems(state);
        let mut warnings = repairs::overdue_scrubs(&state.repairs);
        warnings.extend(repairs::remote_waits(&state.repairs));
        warnings.extend(replica_states::warnings(state));

        // The problems of an announced restart become one warning, which replaces the general
        // warning about the node's maintenance.
        for restart in causes::take_restarts(state, &mut problems) {
            warnings.retain(|warning| {
                warning.kind != ProblemKind::Maintenance || warning.nodes != restart.nodes
            });
            warnings.push(restart);
        }

        Self {
            healthy: problems.is_empty(),
            brokers: state.brokers.len(),
            partitions: state.partitions().count(),
            controller: state.quorum.as_ref().map(|quorum| quorum.leader),
            problems,
            warnings,
            repairs: RepairSummary::of(&state.repairs),
            required_nodes: find_required_nodes(state),
            unchecked: state.unchecked(),
        }
    }

    /// Checks the groups, the refused clients, the disks and the certificates. Errors are added to
    /// the problems, and the others to the warnings.
    pub async fn add_other_problems(&mut self, client: &Client, state: &State) {
        let survey = Survey::read(client, Scope::ALL, &RecordReader::UNRESTRICTED);
        let (survey, resources) = tokio::join!(survey, Resources::read(client, &state.brokers));

        let certificates = resources.certificates.iter();
        let certificates = certificates.map(|(broker, certificate)| (*broker, certificate));
        let mut others = disk_problems(&resources.disks);
        others.extend(certificate_problems(certificates, now_ms()));

        match survey {
            Ok(survey) => {
                let refusals = survey.observations.refusals.iter();
                others.extend(group_problems(&survey.groups));
                others.extend(refusal_problems(
                    refusals.map(|merged| &merged.refusal),
                    now_ms(),
                ));
                self.unchecked.extend(applications::unchecked(&survey));
            }
            Err(error) => self.unchecked.push(format!("groups and clients ({error})")),
        }

        for problem in others {
            match problem.severity {
                Severity::Error => self.problems.push(problem),
                Severity::Warning => self.warnings.push(problem),
            }
        }
        self.healthy = self.problems.is_empty();
    }
}

/// Returns all problems, including those that an announced restart explains.
fn find_problems(state: &State) -> Vec<Problem> {
    // The problems of nodes come first, because the later problems are attached to them as effects.
    let mut problems = Vec::new();
    check_controllers(state, &mut problems);
    check_brokers(state, &mut problems);
    problems.extend(replica_states::hanging_dirs(state));
    let causes = causes::by_node(state, &problems);

    check_partitions(state, &causes, &mut problems);
    problems.extend(repairs::damage(&state.repairs));
    problems.extend(repairs::stalls(&state.repairs));
    problems.extend(repairs::remote_failures(&state.repairs));

    if let Some(quorum) = &state.quorum {
        for problem in voters::problems(quorum, state) {
            let cause = causes::of_voter(&problem, &causes);
            causes::attach(&mut problems, problem, cause);
        }
    }

    match majority::problem(state) {
        Some(outage) => with_outage(outage, problems),
        None => problems,
    }
}

/// Puts the loss of the majority first. It replaces the problems of the controllers, and has the
/// brokers that are down as its effects.
fn with_outage(mut outage: Problem, problems: Vec<Problem>) -> Vec<Problem> {
    let mut others = Vec::new();
    for problem in problems {
        match problem.kind {
            ProblemKind::NoController | ProblemKind::Controller => {}
            ProblemKind::Unresponsive => outage.effects.push(problem),
            _ => others.push(problem),
        }
    }

    others.insert(0, outage);
    others
}

/// Returns the nodes that partitions or the quorum depend on. A node can have both reasons.
fn find_required_nodes(state: &State) -> Vec<RequiredNode> {
    let mut reasons = replica_states::required_brokers(state);

    if let Some(quorum) = &state.quorum {
        for id in voters::required(quorum, state) {
            let reason = reasons.entry(id).or_default();
            if !reason.is_empty() {
                reason.push_str("; ");
            }
            reason.push_str("the controllers would lose their majority");
        }
    }

    // Without a controller, a broker that is down stays in its ISRs.
    reasons.retain(|id, _| !(state.has_no_controller && state.unresponsive.contains(id)));
    reasons
        .into_iter()
        .map(|(id, reason)| RequiredNode { id, reason })
        .collect()
}

fn check_controllers(state: &State, problems: &mut Vec<Problem>) {
    if state.has_no_controller {
        let message = "There is no active controller, or the broker that answered this check \
                       cannot reach it.";
        problems.push(Problem::new(ProblemKind::NoController, None, message));
    }

    for address in &state.unreachable_controllers {
        let message =
            format!("Controller {address} is down or cannot be reached from this machine.");
        problems.push(Problem::new(ProblemKind::Controller, None, message));
    }
}

fn check_brokers(state: &State, problems: &mut Vec<Problem>) {
    for id in &state.fenced {
        let message = if state.has_replicas_on(*id) {
            format!("Broker {id} is fenced: the controller receives no heartbeats from it.")
        } else {
            format!(
                "Broker {id} is fenced and has no replicas. If it was removed, unregister it: \
                 ottla cluster unregister {id}"
            )
        };
        problems.push(Problem::new(ProblemKind::Fenced, Some(*id), message));
    }

    for id in &state.unresponsive {
        let message = format!("Broker {id} does not respond at its advertised address.");
        problems.push(Problem::new(ProblemKind::Unresponsive, Some(*id), message));
    }

    for (id, path) in &state.unwritable_dirs {
        let message = format!("The log directory {path} of broker {id} is full or has failed.");
        problems.push(Problem::new(ProblemKind::UnwritableDir, Some(*id), message));
    }
}

/// Reports the partitions that lack replicas. Those with the same kind of problem and the same
/// cause are reported together.
fn check_partitions(
    state: &State,
    causes: &BTreeMap<i32, ProblemKind>,
    problems: &mut Vec<Problem>,
) {
    let mut by_kind_and_cause: BTreeMap<(ProblemKind, Option<Cause>), Affected> = BTreeMap::new();
    for topic in &state.topics {
        for partition in &topic.partitions {
            let kind = if partition.leader.is_none() {
                ProblemKind::Offline
            } else if partition.isr.len() < state.min_isr(topic, partition) {
                ProblemKind::UnderMinIsr
            } else if partition.isr.len() < state.replication_factor(topic, partition) {
                ProblemKind::UnderReplicated
            } else {
                continue;
            };

            let name = TopicPartition::new(topic.name.as_str(), partition.index);
            let missing = state.missing_replicas(&name, partition);
            let cause = causes::of_replicas(state, &missing, causes);

            let affected = by_kind_and_cause.entry((kind, cause)).or_default();
            affected.partitions.push(name);
            affected.brokers.extend(missing);
        }
    }

    for ((kind, cause), affected) in by_kind_and_cause {
        causes::attach(problems, affected.into_problem(kind), cause);
    }
}

/// Partitions with the same problem.
#[derive(Default)]
struct Affected {
    partitions: Vec<TopicPartition>,
    /// Brokers of the missing replicas.
    brokers: BTreeSet<i32>,
}

impl Affected {
    fn into_problem(self, kind: ProblemKind) -> Problem {
        let condition = match kind {
            ProblemKind::Offline => "offline (no reads and writes)",
            ProblemKind::UnderMinIsr => {
                "with fewer in-sync replicas than min.insync.replicas (no writes with acks=all)"
            }
            _ => "under-replicated",
        };
        let number = count(self.partitions.len(), "partition");
        let names = names(&self.partitions);

        Problem {
            nodes: Vec::from_iter(self.brokers),
            partitions: self.partitions,
            ..Problem::new(kind, None, format!("{number} {condition}: {names}"))
        }
    }
}

/// Lists the first names and counts the others, as in `a, b, c and 2 more`.
pub(crate) fn names(names: &[impl ToString]) -> String {
    let shown = join(names.iter().take(NAMED_MAX).map(ToString::to_string), ", ");
    match names.len().saturating_sub(NAMED_MAX) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}
