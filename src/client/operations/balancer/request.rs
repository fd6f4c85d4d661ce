//! Requests to the balancer: their preview, their submission and their completion.
//!
//! The cluster stores a request as *directives*, which are dynamic broker configs. A *driver*
//! executes them: the *built-in driver* in one of Ottla's brokers, or else the command itself.
//! Further directives record the moves, throttles and cordons (`cordoned.log.dirs`) that the driver
//! has to clean up.
//!
//! Each planned move has a `Cause`, such as the *drain* that empties a broker, and causes are
//! ordered by priority. Work that cannot proceed is an *obstacle* (`Blocked`). A *refusal* is an
//! obstacle that waiting does not remove.
//!
//! [`Request::preview`] plans as if the directives of the request were already stored.
//! [`Preview::submit`] stores them, and [`Request::stage`] derives the progress from later
//! observations.

use std::collections::BTreeMap;

use ottla_balancer::{Blocked, Broker, Cause, Cluster, LogDir, Plan, Topic};
use ottla_client::{Client, join};
use ottla_config::balancer::Directive;
use ottla_config::nearest_key;
use ottla_tasks::spawn_blocking;

use super::execute::{alter_defaults, delete, set};
use super::{Progress, describe_blocked, planner_failed};
use crate::OperationError;

/// A state of the cluster that the balancer can establish.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Goal {
    /// The brokers have even replicas and leaders.
    Balance,
    BalanceLeaders,
    /// The broker has its share of the replicas.
    Fill(i32),
    /// The broker has no replicas, and is unregistered if it has stopped.
    Drain(i32),
    /// The log directory of a broker has no replicas.
    DrainDir(i32, String),
    ReplicationFactor {
        topic: String,
        factor: usize,
    },
}

/// The goals of one command, with its options.
#[derive(Clone, Debug, Default)]
pub struct Request {
    pub goals: Vec<Goal>,
    /// Allows the replicas that leave a drained broker to share a rack with other replicas.
    pub relaxes_racks: bool,
    /// Replaces the maximum rate of the moves until all requests are complete.
    pub rate_bytes_per_s: Option<u64>,
}

/// The effect of a request, together with that of the unfinished requests of the cluster.
#[derive(Debug)]
pub struct Preview {
    pub plan: Plan,
    /// The reasons why the request is impossible.
    pub refusals: Vec<Blocked>,
    /// Whether the goals are already reached, and nothing is left to clean up.
    pub is_needless: bool,
    /// The directives that [`Self::submit`] writes.
    pub added: Vec<Directive>,
    /// The directives that [`Self::submit`] deletes, because they contradict those in `added`.
    replaced: Vec<Directive>,
}

/// How far a submitted request is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stage {
    Running,
    /// Its goals are reached, and the throttles of its moves are removed.
    Complete,
    /// Nothing moves, and waiting does not help. The field describes the obstacles.
    Blocked(String),
    /// Its directives were deleted before its goals were reached.
    Cancelled,
}

impl Request {
    pub fn new(goals: impl IntoIterator<Item = Goal>) -> Self {
        Self {
            goals: goals.into_iter().collect(),
            ..Self::default()
        }
    }

    /// Plans the request without changing anything. Fails if it names a broker, log directory or
    /// topic that does not exist.
    pub async fn preview(&self, cluster: &Cluster) -> Result<Preview, OperationError> {
        let added = self.directives(cluster)?;
        let is_replaced = |old: &&Directive| added.iter().any(|new| replaces(new, old));
        let replaced = cluster
            .directives
            .iter()
            .filter(is_replaced)
            .cloned()
            .collect();

        let request = self.clone();
        let cluster = cluster.clone();
        let preview = spawn_blocking(move || request.plan(cluster, added, replaced));
        Ok(preview.await.map_err(planner_failed)?)
    }

    /// Checks the goals, and returns the directives that represent the request.
    fn directives(&self, cluster: &Cluster) -> Result<Vec<Directive>, OperationError> {
        let mut directives = Vec::new();
        for goal in &self.goals {
            goal.check(cluster)?;
            directives.extend(goal.directive(cluster));
            if self.relaxes_racks
                && let Goal::Drain(id) | Goal::DrainDir(id, _) = goal
            {
                directives.push(Directive::RelaxRacks(*id));
            }
        }

        directives.extend(self.rate_bytes_per_s.map(Directive::Limit));
        Ok(directives)
    }

    /// Plans without and with the new directives, and compares the results. This is the
    /// CPU-intensive part of [`Self::preview`].
    fn plan(
        &self,
        mut cluster: Cluster,
        added: Vec<Directive>,
        replaced: Vec<Directive>,
    ) -> Preview {
        let has_unplanned_work = !replaced.is_empty() || self.has_unplanned_work(&cluster);
        let refused_before = refused_partitions(&ottla_balancer::plan(&cluster));

        cluster
            .directives
            .retain(|directive| !replaced.contains(directive));
        cluster.directives.extend(added.iter().cloned());
        let mut plan = ottla_balancer::plan(&cluster);

        let goal_warnings = self.goals.iter().filter_map(|goal| goal.warning(&cluster));
        plan.warnings.extend(goal_warnings);
        if let Some(rate) = self.rate_bytes_per_s {
            let warnings = rate_warnings(cluster, &replaced, &plan, rate);
            plan.warnings.extend(warnings);
        }

        let has_planned_work = !plan.moves.is_empty() || !plan.blocked.is_empty();
        Preview {
            refusals: self.refusals(&plan, &refused_before),
            is_needless: !has_planned_work && !has_unplanned_work,
            plan,
            added,
            replaced,
        }
    }

    /// Returns whether there is work that a plan does not show, such as the removal of throttles.
    fn has_unplanned_work(&self, cluster: &Cluster) -> bool {
        has_move_directives(cluster)
            || self
                .goals
                .iter()
                .any(|goal| goal.has_unplanned_work(cluster))
    }

    /// Returns the obstacles that the request adds and that make it impossible. `refused_before` is
    /// the result of [`refused_partitions`] without the request.
    fn refusals(&self, plan: &Plan, refused_before: &BTreeMap<Cause, usize>) -> Vec<Blocked> {
        let refused_after = refused_partitions(plan);

        let mut refusals = Vec::new();
        for blocked in plan.refusals() {
            // An obstacle that other requests already had is no reason to refuse this one.
            let count_before = refused_before.get(&blocked.cause).copied().unwrap_or(0);
            let count_after = refused_after.get(&blocked.cause).copied().unwrap_or(0);
            if count_after > count_before && self.is_prevented_by(blocked, plan) {
                refusals.push(blocked.clone());
            }
        }
        refusals
    }

    /// Returns whether a refusal in `plan` makes the request impossible.
    fn is_prevented_by(&self, blocked: &Blocked, plan: &Plan) -> bool {
        // Balancing is useful even if it cannot move some partitions, so it is only impossible if
        // nothing can move.
        let is_only_balancing = self.goals.iter().all(|goal| goal.cause().is_none());
        if is_only_balancing {
            return plan.moves.is_empty();
        }

        self.goals
            .iter()
            .filter_map(Goal::cause)
            .any(|cause| holds_up(blocked, cause))
    }

    /// Returns the stage of the request after its submission.
    pub fn stage(&self, progress: &Progress) -> Stage {
        let cluster = &*progress.observation.cluster;
        let plan = &progress.status.plan;
        let open_goals: Vec<&Goal> = self
            .goals
            .iter()
            .filter(|goal| !goal.is_reached(progress))
            .collect();
        let has_planned_moves = !plan.moves.is_empty();
        let is_busy = has_planned_moves || has_move_directives(cluster);

        if open_goals.is_empty() {
            // The goals are reached, so any planned moves belong to other work. A built-in driver
            // continues that work after the command has exited. Without one, the command is the
            // driver and has to keep running.
            let is_left_to_driver = has_planned_moves && progress.driver.is_some();
            return if is_busy && !is_left_to_driver {
                Stage::Running
            } else {
                Stage::Complete
            };
        }
        if is_busy {
            return Stage::Running;
        }

        // Goals are open, but nothing moves. The request is cancelled, blocked or waiting.
        if open_goals.iter().any(|goal| !goal.is_requested(cluster)) {
            return Stage::Cancelled;
        }

        let obstacles: Vec<String> = plan
            .refusals()
            .filter(|blocked| open_goals.iter().any(|goal| goal.is_blocked_by(blocked)))
            .map(describe_blocked)
            .collect();
        if obstacles.is_empty() {
            Stage::Running
        } else {
            Stage::Blocked(obstacles.join("\n"))
        }
    }
}

/// Returns the warnings about a new rate limit for the moves of `plan`. `cluster` is the state
/// after the submission, which lacks the `replaced` directives.
fn rate_warnings(
    mut cluster: Cluster,
    replaced: &[Directive],
    plan: &Plan,
    rate_bytes_per_s: u64,
) -> Vec<String> {
    // The warnings compare the new limit with the current one, which is among these directives.
    cluster.directives.extend(replaced.iter().cloned());

    let moves = plan
        .moves
        .iter()
        .map(|planned| (&planned.from[..], &planned.to[..]));
    ottla_balancer::rate_warnings(&cluster, moves, rate_bytes_per_s)
}

/// Returns whether an obstacle concerns the moves of `cause`, or moves with a higher priority.
fn holds_up(blocked: &Blocked, cause: Cause) -> bool {
    // The variants of `Cause` are declared from the highest priority to the lowest.
    blocked.cause <= cause
}

/// Counts the partitions of each cause that cannot move. A refusal that names no partitions counts
/// as one, so that it still shows in a comparison of the counts.
fn refused_partitions(plan: &Plan) -> BTreeMap<Cause, usize> {
    let mut counts = BTreeMap::new();
    for blocked in plan.refusals() {
        *counts.entry(blocked.cause).or_default() += blocked.partitions.max(1);
    }
    counts
}

/// Returns whether a new directive contradicts an existing one, which must then be deleted.
fn replaces(new: &Directive, old: &Directive) -> bool {
    match (new, old) {
        (Directive::Limit(_), Directive::Limit(_)) => new != old,
        (Directive::Replicas(topic, _), Directive::Replicas(other, _)) => {
            topic == other && new != old
        }
        (Directive::Drain(broker), Directive::Fill(other)) => broker == other,
        _ => false,
    }
}

/// Returns whether moves of the balancer are running, or their directives and throttles still
/// exist.
fn has_move_directives(cluster: &Cluster) -> bool {
    let is_active_move = |directive: &Directive| match directive {
        Directive::Move(_) => true,
        // The directive of a fenced broker stays until the broker returns.
        Directive::DirMove(_, id) => cluster
            .brokers
            .get(id)
            .is_some_and(|broker| !broker.is_fenced),
        _ => false,
    };
    if cluster.directives.iter().any(is_active_move) {
        return true;
    }

    // A broker has an `OwnsRate` directive for each throttle rate that the balancer has set on it.
    cluster
        .brokers
        .values()
        .filter_map(|broker| broker.configs.as_ref())
        .flat_map(BTreeMap::keys)
        .any(|name| matches!(Directive::parse(name), Some(Directive::OwnsRate(..))))
}

impl Preview {
    /// Fails with one line for each refusal.
    pub fn check(&self) -> Result<(), OperationError> {
        if self.refusals.is_empty() {
            return Ok(());
        }

        let reasons = join(self.refusals.iter().map(describe_blocked), "\n  ");
        Err(OperationError::Failed(format!(
            "the request is impossible, and nothing was changed:\n  {reasons}"
        )))
    }

    /// Stores the request in the cluster, unless [`Self::check`] fails. A request that already
    /// exists stays the same.
    pub async fn submit(&self, client: &Client) -> Result<(), OperationError> {
        self.check()?;

        let mut changes: Vec<_> = self.replaced.iter().map(delete).collect();
        for directive in &self.added {
            changes.push(set(directive, Directive::VALUE));
        }
        changes.sort_by(|a, b| a.name.cmp(&b.name));
        changes.dedup();

        Ok(alter_defaults(client, &changes).await?)
    }
}

impl Goal {
    /// Returns the directive that requests this goal, or `None` if its topic does not exist.
    pub(super) fn directive(&self, cluster: &Cluster) -> Option<Directive> {
        Some(match self {
            Self::Balance => Directive::Balance,
            Self::BalanceLeaders => Directive::BalanceLeaders,
            Self::Fill(id) => Directive::Fill(*id),
            Self::Drain(id) => Directive::Drain(*id),
            Self::DrainDir(id, path) => Directive::DrainDir(*id, path.clone()),
            Self::ReplicationFactor { topic, factor } => {
                Directive::Replicas(find_topic(cluster, topic).ok()?.id, *factor)
            }
        })
    }

    /// Returns whether the cluster has the directive of this goal.
    pub fn is_requested(&self, cluster: &Cluster) -> bool {
        self.directive(cluster)
            .is_some_and(|directive| cluster.directives.contains(&directive))
    }

    /// Returns whether a running broker still has the cordon that the balancer has set for this
    /// drain.
    pub fn has_cordon(&self, cluster: &Cluster) -> bool {
        let (Self::Drain(id) | Self::DrainDir(id, _)) = self else {
            return false;
        };
        let Some(broker) = cluster.brokers.get(id) else {
            return false;
        };
        let Some(configs) = &broker.configs else {
            return false;
        };

        let cordoned_path = match self {
            Self::DrainDir(_, path) => {
                let dir = broker.dirs.iter().find(|dir| dir.path == *path);
                dir.map_or(path.as_str(), LogDir::cordon_path)
            }
            // The drain of a whole broker cordons all its directories.
            _ => "*",
        };
        configs.contains_key(&Directive::OwnsCordon(cordoned_path.to_owned()).to_string())
    }

    /// Returns the cause of the moves, if the goal is only reached when all of them are complete.
    fn cause(&self) -> Option<Cause> {
        match self {
            Self::Balance | Self::BalanceLeaders | Self::Fill(_) => None,
            Self::Drain(_) | Self::DrainDir(..) => Some(Cause::Drain),
            Self::ReplicationFactor { .. } => Some(Cause::ReplicationFactor),
        }
    }

    /// Returns whether an obstacle concerns this goal's moves, or moves with a higher priority.
    fn is_blocked_by(&self, blocked: &Blocked) -> bool {
        self.cause().is_none_or(|cause| holds_up(blocked, cause))
    }

    /// Returns whether the goal can need work even if the plan has no moves.
    fn has_unplanned_work(&self, cluster: &Cluster) -> bool {
        match self {
            // Even an empty broker or directory has to be cordoned, and a stopped broker
            // unregistered.
            Self::Drain(_) | Self::DrainDir(..) => true,
            // The plan counts a running reassignment as complete.
            Self::ReplicationFactor { topic, factor } => {
                !has_factor(cluster, topic, *factor) || self.is_requested(cluster)
            }
            // The driver still has to delete the directive.
            Self::Balance | Self::BalanceLeaders | Self::Fill(_) => self.is_requested(cluster),
        }
    }

    /// Returns a warning if the new replication factor equals `min.insync.replicas`.
    fn warning(&self, cluster: &Cluster) -> Option<String> {
        let Self::ReplicationFactor { topic, factor } = self else {
            return None;
        };
        let min_isr = find_topic(cluster, topic).ok()?.min_isr;
        if min_isr != *factor {
            return None;
        }

        Some(format!(
            "With min.insync.replicas={factor}, each restart of one of its brokers interrupts \
             the writes to {topic} with acks=all."
        ))
    }

    /// Fails if the goal is invalid in this cluster, for example because it names an unknown
    /// broker.
    fn check(&self, cluster: &Cluster) -> Result<(), OperationError> {
        let invalid = |why: String| Err(OperationError::Invalid(why));
        match self {
            Self::Balance | Self::BalanceLeaders => Ok(()),

            Self::Fill(id) if cluster.directives.contains(&Directive::Drain(*id)) => {
                invalid(format!("broker {id} is being decommissioned"))
            }
            Self::Fill(id) => running_broker(cluster, *id).map(drop),

            Self::Drain(id) if cluster.brokers.contains_key(id) || has_replicas(cluster, *id) => {
                Ok(())
            }
            // The directive remains to be deleted.
            Self::Drain(_) if self.is_requested(cluster) => Ok(()),
            Self::Drain(id) => invalid(format!(
                "broker {id} is not registered and has no replicas. Registered brokers: {}",
                join(cluster.brokers.keys(), ", ")
            )),

            Self::DrainDir(id, path) => check_log_dir(cluster, *id, path),

            Self::ReplicationFactor { factor: 0, .. } => {
                invalid("the replication factor must be at least 1".to_owned())
            }
            Self::ReplicationFactor { topic, .. } => find_topic(cluster, topic).map(drop),
        }
    }

    fn is_reached(&self, progress: &Progress) -> bool {
        let cluster = &*progress.observation.cluster;
        let status = &progress.status;

        match self {
            // The driver deletes these directives when it has nothing left to move.
            Self::Balance | Self::BalanceLeaders | Self::Fill(_) => !self.is_requested(cluster),
            Self::Drain(id) => match cluster.brokers.get(id) {
                None => !has_replicas(cluster, *id) && !self.is_requested(cluster),
                // A stopped broker is done only when it is unregistered. The same holds for one
                // that does not respond (`configs` is `None`), because it will soon be fenced.
                Some(broker) => {
                    !broker.is_fenced
                        && broker.configs.is_some()
                        && status.drained_brokers.contains(id)
                }
            },
            Self::DrainDir(id, path) => status.drained_dirs.contains(&(*id, path.clone())),
            Self::ReplicationFactor { topic, factor } => {
                has_factor(cluster, topic, *factor) && !self.is_requested(cluster)
            }
        }
    }
}

/// Fails unless `path` is one of several log directories of a running broker.
fn check_log_dir(cluster: &Cluster, id: i32, path: &str) -> Result<(), OperationError> {
    let dirs = &running_broker(cluster, id)?.dirs;
    if dirs.is_empty() {
        return Err(OperationError::Failed(format!(
            "broker {id} has not described its log directories"
        )));
    }

    if dirs.iter().all(|dir| dir.path != path) {
        let paths = join(dirs.iter().map(|dir| &dir.path), ", ");
        return Err(OperationError::Invalid(format!(
            "broker {id} has no log directory {path}. It has: {paths}"
        )));
    }

    if dirs.len() == 1 {
        return Err(OperationError::Invalid(format!(
            "{path} is the only log directory of broker {id}. Decommission the broker instead"
        )));
    }
    Ok(())
}

/// Returns whether all partitions of a topic have `factor` replicas and no reassignment. This is
/// also true for a topic that does not exist.
fn has_factor(cluster: &Cluster, topic: &str, factor: usize) -> bool {
    let Ok(topic) = find_topic(cluster, topic) else {
        return true;
    };
    topic
        .partitions
        .iter()
        .all(|partition| partition.replicas.len() == factor && !partition.is_reassigning())
}

fn has_replicas(cluster: &Cluster, broker: i32) -> bool {
    cluster
        .topics
        .iter()
        .flat_map(|topic| &topic.partitions)
        .flat_map(|partition| &partition.replicas)
        .any(|replica| replica.broker == broker)
}

/// Returns an unfenced broker, or an error that lists the unfenced brokers.
pub(super) fn running_broker(cluster: &Cluster, id: i32) -> Result<&Broker, OperationError> {
    if let Some(broker) = cluster.brokers.get(&id)
        && !broker.is_fenced
    {
        return Ok(broker);
    }

    let running = cluster
        .brokers
        .iter()
        .filter(|(_, broker)| !broker.is_fenced)
        .map(|(id, _)| *id)
        .collect();
    Err(OperationError::BrokerNotRunning { id, running })
}

/// Returns a topic, or an error that suggests a similar name.
pub(super) fn find_topic<'a>(
    cluster: &'a Cluster,
    name: &str,
) -> Result<&'a Topic, OperationError> {
    if let Some(topic) = cluster.topics.iter().find(|topic| topic.name == name) {
        return Ok(topic);
    }

    let names = cluster.topics.iter().map(|topic| topic.name.as_str());
    Err(OperationError::UnknownTopic {
        name: name.to_owned(),
        similar: nearest_key(name, names).map(str::to_owned),
    })
}

/// Returns the cluster with an additional empty broker for each of `racks`. They have the next ids,
/// and the log directories of the broker with the median capacity.
pub fn with_new_brokers(cluster: &Cluster, racks: &[Option<String>]) -> Cluster {
    let model = median_broker(cluster);
    let dirs = model
        .into_iter()
        .flat_map(|model| &model.dirs)
        .map(|dir| LogDir {
            path: dir.path.clone(),
            total_bytes: dir.total_bytes,
            usable_bytes: dir.total_bytes,
            ..LogDir::default()
        });
    let template = Broker {
        is_ottla: model.is_some_and(|model| model.is_ottla),
        dirs: dirs.collect(),
        configs: Some(BTreeMap::new()),
        ..Broker::default()
    };

    let first_id = match cluster.brokers.keys().last() {
        Some(last_id) => last_id.saturating_add(1),
        None => 0,
    };
    let mut cluster = cluster.clone();
    for (id, rack) in (first_id..i32::MAX).zip(racks.iter().cloned()) {
        let broker = Broker {
            rack,
            ..template.clone()
        };
        cluster.brokers.insert(id, broker);
    }
    cluster
}

/// Returns the broker with the median capacity, among those whose log directories are known.
fn median_broker(cluster: &Cluster) -> Option<&Broker> {
    let capacity_bytes = |broker: &Broker| -> u128 {
        broker
            .dirs
            .iter()
            .map(|dir| u128::from(dir.total_bytes))
            .sum()
    };

    let mut brokers: Vec<&Broker> = cluster
        .brokers
        .values()
        .filter(|broker| !broker.dirs.is_empty())
        .collect();
    brokers.sort_by_key(|broker| capacity_bytes(broker));
    brokers.get(brokers.len() / 2).copied()
}
