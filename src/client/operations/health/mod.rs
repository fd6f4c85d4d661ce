//! Cluster health check: finds problems, and the nodes that cannot be stopped safely.
//!
//! [`State::read`] sends the requests, and [`Health::of`] derives the result without further I/O.
//! This file checks the brokers, the partitions and the quorum. `repairs` and `replica_states`
//! check damaged replicas and log directories, and `causes` groups the problems by node.
//!
//! Some inputs are specific to Ottla. A *directive* is a cluster-wide broker config that announces
//! the decommission of a broker, or the *maintenance* of a node, during which it may stop at any
//! time. A *scrub* is a broker's verification of its logs, which finds damaged records.

mod causes;
mod repairs;
mod replica_states;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use ottla_base::{ErrorCode, TopicPartition};
use ottla_client::quorum::{Quorum, QuorumReplica};
use ottla_client::repairs::Status;
use ottla_client::{Client, ClientError, Partition, Reassignment, Topic, count, join};
use ottla_config::balancer::Directive;
use serde::{Serialize, Serializer};
use tokio::time::{sleep, timeout};

use self::causes::Cause;
pub use self::repairs::RepairSummary;
use super::balancer::read_directives;
use super::controller_addresses;

const MIN_INSYNC: &str = "min.insync.replicas";
/// A voter is lagging if its last caught-up time is more than this far behind the leader's.
const LAG_MAX_MS: i64 = 10_000;
/// Maximum time to wait for the next Fetch request of a voter.
const FETCH_TIMEOUT: Duration = Duration::from_secs(3);
/// Time between two DescribeQuorum requests during that wait.
const FETCH_CHECK_INTERVAL: Duration = Duration::from_millis(100);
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
    pub message: String,
    /// The nodes that cause the problem. For partitions, these are the brokers of the missing
    /// replicas.
    pub nodes: Vec<i32>,
    pub partitions: Vec<TopicPartition>,
    /// The problems that this one causes.
    pub effects: Vec<Problem>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum ProblemKind {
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
}

impl Problem {
    fn new(kind: ProblemKind, node: Option<i32>, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
            nodes: Vec::from_iter(node),
            partitions: Vec::new(),
            effects: Vec::new(),
        }
    }

    /// Returns the message, followed by an indented line for each effect.
    pub fn text(&self) -> String {
        let with_effects = [self].into_iter().chain(&self.effects);
        join(with_effects.map(|problem| &problem.message), "\n    ")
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

/// State of a cluster from which its health is derived.
#[derive(Debug, Default)]
pub struct State {
    pub topics: Vec<Topic>,
    /// Whether the cluster is known to have topics that the user may not describe.
    pub has_hidden_topics: bool,
    /// `min.insync.replicas` by topic name.
    pub min_insync: BTreeMap<String, usize>,
    pub reassignments: BTreeMap<TopicPartition, Reassignment>,

    /// The brokers that are not fenced.
    pub brokers: Vec<i32>,
    pub fenced: Vec<i32>,
    /// Brokers that are not fenced, but do not respond to this client.
    pub unresponsive: Vec<i32>,
    /// Maintenance and decommissions. Empty if the user may not describe the configs of the
    /// cluster.
    pub directives: BTreeSet<Directive>,

    /// Damage and scrubs of the Ottla brokers that have responded.
    pub repairs: BTreeMap<i32, Status>,
    /// Brokers that have not responded to the request for their damage, or have rejected it.
    pub without_repairs: Vec<i32>,
    /// Broker and path of the log directories that have failed or are full.
    pub unwritable_dirs: Vec<(i32, String)>,
    /// The replicas in these directories, with their brokers.
    pub unwritable_replicas: BTreeSet<(i32, TopicPartition)>,

    /// `None` if it is unknown. ZooKeeper-based clusters have no quorum.
    pub quorum: Option<Quorum>,
    /// Whether the brokers cannot reach an active controller.
    pub has_no_controller: bool,
    /// Addresses of controllers that this client cannot connect to. Only checked if there is no
    /// active controller.
    pub unreachable_controllers: Vec<String>,
    /// Whether the user may not describe the quorum.
    pub is_quorum_denied: bool,
    /// Voters that have not fetched from the active controller during this check.
    pub silent_voters: BTreeSet<i32>,
}

impl State {
    /// Reads the state of the cluster, as far as the user may describe it.
    pub async fn read(client: &Client) -> Result<Self, ClientError> {
        let mut directives = visible_directives(client).await?;
        let topics = client.all_topics().await?;
        let min_insync = read_min_insync(client, &topics).await?;
        let mut state = Self {
            topics,
            min_insync,
            ..Self::read_nodes(client).await?
        };

        // The requests above are no snapshot. A maintenance may have begun or ended in between, so
        // a directive counts if either of the two reads has found it.
        directives.extend(visible_directives(client).await?);
        state.directives = directives;

        // A reassignment may have ended between the metadata and the list of reassignments. Its new
        // replica would then look like a missing one, so the metadata is read again.
        let is_all_in_sync = state.partitions().all(is_in_sync);
        if !is_all_in_sync {
            state.update_recovered(&client.all_topics().await?);
        }

        Ok(state)
    }

    /// Replaces the partitions that are in sync in the newer metadata.
    fn update_recovered(&mut self, newer_topics: &[Topic]) {
        let newer_topics: BTreeMap<&String, &Topic> = newer_topics
            .iter()
            .map(|topic| (&topic.name, topic))
            .collect();

        for topic in &mut self.topics {
            for partition in &mut topic.partitions {
                if let Some(newer_topic) = newer_topics.get(&topic.name)
                    && let Some(newer_partition) = newer_topic.partition(partition.index)
                    && is_in_sync(newer_partition)
                {
                    partition.clone_from(newer_partition);
                }
            }
        }
    }

    /// Reads everything except `topics`, `min_insync` and `directives`, for a caller that has the
    /// metadata.
    pub async fn read_nodes(client: &Client) -> Result<Self, ClientError> {
        let with_fenced = true;
        let nodes = client.describe_nodes(with_fenced).await?;
        let mut brokers = Vec::new();
        let mut fenced = Vec::new();
        for (node, is_fenced) in nodes {
            if is_fenced {
                fenced.push(node.id);
            } else {
                brokers.push(node.id);
            }
        }

        let mut state = Self {
            brokers,
            fenced,
            ..Self::default()
        };
        state.read_quorum(client).await;

        let brokers = &state.brokers;
        let (unresponsive, silent_voters, reassignments, dirs, repair_statuses) = tokio::join!(
            unresponsive_brokers(client, brokers),
            silent_voters(client, state.quorum.as_ref()),
            state.read_reassignments(client),
            replica_states::read_log_dirs(client, brokers),
            repairs::read(client, brokers),
        );
        state.unresponsive = unresponsive;
        state.silent_voters = silent_voters;
        state.reassignments = reassignments;
        (state.repairs, state.without_repairs) = repair_statuses;
        state.add_log_dirs(dirs);

        if state.has_no_controller
            && let Some(id) = state.responsive_broker()
        {
            state.unreachable_controllers = controller_addresses::unreachable(client, id).await;
        }
        Ok(state)
    }

    /// Sets `quorum`, or records why it is unknown.
    async fn read_quorum(&mut self, client: &Client) {
        match timeout(RESPONSE_TIMEOUT, client.describe_quorum()).await {
            Ok(Ok(quorum)) => self.quorum = Some(quorum),
            // Brokers forward this request to the active controller, and answer late or not at all
            // if there is none.
            Err(_) => self.has_no_controller = true,
            Ok(Err(error)) => {
                self.has_no_controller = matches!(
                    error,
                    ClientError::TimedOut { .. } | ClientError::NoController
                );
                self.is_quorum_denied = error.code() == Some(ErrorCode::ClusterAuthorizationFailed);
            }
        }
    }

    /// Returns the reassignments in progress, or none if they cannot be listed.
    async fn read_reassignments(&self, client: &Client) -> BTreeMap<TopicPartition, Reassignment> {
        // Brokers also forward ListPartitionReassignments to the active controller.
        if self.has_no_controller {
            return BTreeMap::new();
        }

        match timeout(RESPONSE_TIMEOUT, client.reassignments()).await {
            Ok(Ok(reassignments)) => reassignments,
            _ => BTreeMap::new(),
        }
    }

    fn responsive_broker(&self) -> Option<i32> {
        self.brokers
            .iter()
            .copied()
            .find(|id| !self.unresponsive.contains(id))
    }

    /// Returns whether the cluster has a broker or a controller with this id.
    pub fn has_node(&self, id: i32) -> bool {
        let mut quorum_replicas = self
            .quorum
            .iter()
            .flat_map(|quorum| quorum.voters.iter().chain(&quorum.observers));
        self.brokers.contains(&id)
            || self.fenced.contains(&id)
            || quorum_replicas.any(|replica| replica.id == id)
    }

    /// Returns whether a voter has fetched during this check, and does not lag behind the leader.
    pub(crate) fn is_caught_up(&self, voter: &QuorumReplica) -> bool {
        let Some(leader) = self.quorum.as_ref().and_then(Quorum::leader) else {
            return false;
        };
        !self.silent_voters.contains(&voter.id) && !is_lagging(voter, leader)
    }

    /// Returns the effective `min.insync.replicas`, which brokers cap at the number of replicas.
    fn min_isr(&self, topic: &Topic, partition: &Partition) -> usize {
        // An unknown value counts as Kafka's default of 1, and `unchecked` reports the topic.
        let configured = self.min_insync.get(&topic.name).copied().unwrap_or(1);
        configured.min(partition.replicas.len()).max(1)
    }

    /// Returns the replicas that a reassignment is adding to the partition.
    pub(crate) fn adding_replicas(&self, name: &TopicPartition) -> &[i32] {
        match self.reassignments.get(name) {
            Some(reassignment) => &reassignment.adding,
            None => &[],
        }
    }

    /// Returns the number of replicas, without those that a reassignment is still adding.
    fn replication_factor(&self, topic: &Topic, partition: &Partition) -> usize {
        let name = TopicPartition::new(topic.name.as_str(), partition.index);
        let adding = self.adding_replicas(&name);

        let is_pending = |id: &i32| adding.contains(id) && !partition.isr.contains(id);
        partition
            .replicas
            .iter()
            .filter(|id| !is_pending(id))
            .count()
    }

    /// Returns the replicas that are neither in the ISR nor being added. If the partition has no
    /// leader, all of them are missing.
    fn missing_replicas(&self, name: &TopicPartition, partition: &Partition) -> Vec<i32> {
        let mut missing = partition.replicas.clone();
        if partition.leader.is_some() {
            let adding = self.adding_replicas(name);
            missing.retain(|id| !partition.isr.contains(id) && !adding.contains(id));
        }
        missing
    }

    pub(crate) fn partitions(&self) -> impl Iterator<Item = &Partition> {
        self.topics.iter().flat_map(|topic| &topic.partitions)
    }

    pub(crate) fn has_replicas_on(&self, broker: i32) -> bool {
        self.partitions()
            .any(|partition| partition.replicas.contains(&broker))
    }

    /// Describes the parts of the cluster that could not be checked.
    fn unchecked(&self) -> Vec<String> {
        let mut unchecked = Vec::new();

        let without_min_insync: Vec<&String> = self
            .topics
            .iter()
            .map(|topic| &topic.name)
            .filter(|name| !self.min_insync.contains_key(*name))
            .collect();
        if !without_min_insync.is_empty() {
            let topics = names(&without_min_insync);
            unchecked.push(format!(
                "{MIN_INSYNC} of {topics} (requires describe-configs on the topics)"
            ));
        }

        if self.has_hidden_topics {
            unchecked.push("other topics (requires describe on the topics)".to_owned());
        }

        if self.is_quorum_denied {
            unchecked.push(
                "the controllers and log directories (requires describe on cluster)".to_owned(),
            );
        } else {
            // An unresponsive broker is already reported as a problem.
            for id in &self.without_repairs {
                if !self.unresponsive.contains(id) {
                    unchecked.push(format!("broker {id} for damaged replicas"));
                }
            }
        }

        unchecked
    }
}

fn is_in_sync(partition: &Partition) -> bool {
    partition.leader.is_some() && partition.isr.len() == partition.replicas.len()
}

/// Returns `min.insync.replicas` by topic name. Topics whose configs the user may not describe are
/// left out.
async fn read_min_insync(
    client: &Client,
    topics: &[Topic],
) -> Result<BTreeMap<String, usize>, ClientError> {
    let names: Vec<&str> = topics.iter().map(|topic| topic.name.as_str()).collect();
    let configs = client.topic_configs(&names, Some(MIN_INSYNC)).await?;

    let min_insync = configs.into_iter().filter_map(|(topic, entries)| {
        let entry = entries.ok()?.into_iter().next()?;
        let value = entry.value?.parse().ok()?;
        Some((topic, value))
    });
    Ok(min_insync.collect())
}

/// Returns the balancer directives, or none if the cluster rejects the request.
async fn visible_directives(client: &Client) -> Result<BTreeSet<Directive>, ClientError> {
    match read_directives(client).await {
        // Some hosted clusters do not describe their brokers.
        Err(ClientError::Api(_)) => Ok(BTreeSet::new()),
        directives => directives,
    }
}

/// Returns the brokers that do not answer a request. A failed broker stays in the ISR until its
/// session has expired.
async fn unresponsive_brokers(client: &Client, brokers: &[i32]) -> Vec<i32> {
    let check = |id: i32| async move {
        let response = timeout(RESPONSE_TIMEOUT, client.features(Some(id))).await;
        let is_unresponsive = match response {
            Ok(Ok(_)) => false,
            // An error code is a response too.
            Ok(Err(error)) => error.code().is_none(),
            Err(_) => true,
        };
        is_unresponsive.then_some(id)
    };

    let results = join_all(brokers.iter().copied().map(check)).await;
    results.into_iter().flatten().collect()
}

/// Waits for the next Fetch request of each voter, and returns the voters that send none. A single
/// DescribeQuorum response does not distinguish a voter that has just stopped from a running one.
async fn silent_voters(client: &Client, quorum: Option<&Quorum>) -> BTreeSet<i32> {
    let Some(quorum) = quorum else {
        return BTreeSet::new();
    };
    // The leader reports its current time as its own last fetch time. Kafka before 3.3 reports no
    // fetch times.
    let Some(start_ms) = quorum.leader().and_then(|leader| leader.last_fetch_ms) else {
        return BTreeSet::new();
    };

    let mut silent: BTreeSet<i32> = quorum
        .voters
        .iter()
        .map(|voter| voter.id)
        .filter(|id| *id != quorum.leader)
        .collect();

    let wait_for_fetches = async {
        while !silent.is_empty() {
            sleep(FETCH_CHECK_INTERVAL).await;
            let latest = client.describe_quorum().await.unwrap_or_default();
            for voter in latest.voters {
                if voter.last_fetch_ms > Some(start_ms) {
                    silent.remove(&voter.id);
                }
            }
        }
    };
    let _ = timeout(FETCH_TIMEOUT, wait_for_fetches).await;

    silent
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
        // The problems of nodes come first, because the later problems are attached to them as
        // effects.
        let mut problems = Vec::new();
        check_controllers(state, &mut problems);
        check_brokers(state, &mut problems);
        problems.extend(replica_states::hanging_dirs(state));
        let causes = causes::by_node(state, &problems);

        check_partitions(state, &causes, &mut problems);
        problems.extend(repairs::damage(&state.repairs));
        problems.extend(repairs::stalls(&state.repairs));
        problems.extend(repairs::remote_failures(&state.repairs));

        let mut required = replica_states::required_brokers(state);
        if let Some(quorum) = &state.quorum {
            let mut quorum_problems = Vec::new();
            check_quorum(quorum, state, &mut quorum_problems, &mut required);
            for problem in quorum_problems {
                let cause = causes::of_voter(&problem, &causes);
                causes::attach(&mut problems, problem, cause);
            }
        }

        let mut warnings = repairs::overdue_scrubs(&state.repairs);
        warnings.extend(repairs::remote_waits(&state.repairs));
        warnings.extend(replica_states::warnings(state));

        // The warning about a restart replaces the general warning about the node's maintenance.
        for restart in causes::take_restarts(state, &mut problems) {
            warnings.retain(|warning| {
                warning.kind != ProblemKind::Maintenance || warning.nodes != restart.nodes
            });
            warnings.push(restart);
        }

        let required_nodes = required
            .into_iter()
            .map(|(id, reason)| RequiredNode { id, reason });
        Self {
            healthy: problems.is_empty(),
            brokers: state.brokers.len(),
            partitions: state.partitions().count(),
            controller: state.quorum.as_ref().map(|quorum| quorum.leader),
            problems,
            warnings,
            repairs: RepairSummary::of(&state.repairs),
            required_nodes: required_nodes.collect(),
            unchecked: state.unchecked(),
        }
    }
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

/// Reports the voters that are down or lag, and adds the voters that the majority depends on to
/// `required`.
fn check_quorum(
    quorum: &Quorum,
    state: &State,
    problems: &mut Vec<Problem>,
    required: &mut BTreeMap<i32, String>,
) {
    let Some(leader) = quorum.leader() else {
        let message = "The controllers are electing a leader.";
        problems.push(Problem::new(ProblemKind::NoController, None, message));
        return;
    };

    let (lagging, running): (Vec<&QuorumReplica>, Vec<&QuorumReplica>) = quorum
        .voters
        .iter()
        .partition(|voter| state.silent_voters.contains(&voter.id) || is_lagging(voter, leader));

    for voter in lagging {
        problems.push(voter_problem(quorum, voter, leader));
    }

    for id in required_voters(quorum, state, &running) {
        let reason = required.entry(id).or_default();
        if !reason.is_empty() {
            reason.push_str("; ");
        }
        reason.push_str("the controllers would lose their majority");
    }
}

/// Describes a voter that does not keep up with the leader.
fn voter_problem(quorum: &Quorum, voter: &QuorumReplica, leader: &QuorumReplica) -> Problem {
    let id = voter.id;
    let message = if has_new_disk(quorum, voter) {
        format!(
            "Controller {id} has a new disk and cannot vote. See \"Replace a disk\" in \
             docs/operating/replace-disk.md."
        )
    } else {
        format!(
            "Controller {id} is down or lags behind the active controller {}.",
            leader.id
        )
    };
    Problem::new(ProblemKind::Controller, Some(id), message)
}

/// Returns the running voters without which the quorum would lose its majority.
fn required_voters(quorum: &Quorum, state: &State, running: &[&QuorumReplica]) -> Vec<i32> {
    let majority = quorum.voters.len() / 2 + 1;
    // A voter in maintenance may stop at any time, so it does not count towards the majority.
    let remaining_without = |id: i32| {
        running
            .iter()
            .filter(|other| other.id != id && !state.is_in_maintenance(other.id))
            .count()
    };

    running
        .iter()
        .map(|voter| voter.id)
        .filter(|id| remaining_without(*id) < majority)
        .collect()
}

/// Returns whether the voter has a new disk, with which it fetches as an observer under the same
/// node id.
fn has_new_disk(quorum: &Quorum, voter: &QuorumReplica) -> bool {
    // Compare the fetch times, because an observer entry with the old directory id remains after
    // the voter has been replaced.
    quorum
        .observers
        .iter()
        .any(|observer| observer.id == voter.id && observer.last_fetch_ms > voter.last_fetch_ms)
}

fn is_lagging(voter: &QuorumReplica, leader: &QuorumReplica) -> bool {
    if voter.id == leader.id || voter.log_end_offset >= leader.log_end_offset {
        return false;
    }

    match (leader.last_caught_up_ms, voter.last_caught_up_ms) {
        (Some(leader_ms), Some(voter_ms)) => leader_ms - voter_ms > LAG_MAX_MS,
        // Kafka before 3.3 reports no caught-up times.
        (None, _) => false,
        // The voter has never caught up with this leader.
        (Some(_), None) => true,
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
