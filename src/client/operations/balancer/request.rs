//! Requests to the balancer: their preview, their submission and their completion.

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
        let mut added = Vec::new();
        for goal in &self.goals {
            goal.check(cluster)?;
            added.extend(goal.directive(cluster));
            if let (Goal::Drain(id) | Goal::DrainDir(id, _), true) = (goal, self.relaxes_racks) {
                added.push(Directive::RelaxRacks(*id));
            }
        }
        added.extend(self.rate_bytes_per_s.map(Directive::Limit));
        let is_replaced = |old: &&Directive| added.iter().any(|new| replaces(new, old));
        let replaced: Vec<Directive> = cluster
            .directives
            .iter()
            .filter(is_replaced)
            .cloned()
            .collect();
        let warnings: Vec<String> = self
            .goals
            .iter()
            .filter_map(|goal| goal.warning(cluster))
            .collect();
        let required = self.goals.iter().filter_map(Goal::cause).max();
        // The plan counts a running reassignment as complete.
        let has_own_work = |goal: &Goal| match goal {
            Goal::Drain(_) | Goal::DrainDir(..) => true,
            Goal::ReplicationFactor { topic, factor } if !has_factor(cluster, topic, *factor) => {
                true
            }
            _ => goal.is_requested(cluster),
        };
        let is_idle = replaced.is_empty()
            && !has_move_directives(cluster)
            && !self.goals.iter().any(has_own_work);
        let (mut cluster, rate) = (cluster.clone(), self.rate_bytes_per_s);
        let preview = spawn_blocking(move || {
            let before = refused_partitions(&ottla_balancer::plan(&cluster));
            cluster
                .directives
                .retain(|directive| !replaced.contains(directive));
            cluster.directives.extend(added.iter().cloned());
            let mut plan = ottla_balancer::plan(&cluster);
            plan.warnings.extend(warnings);
            if let Some(rate) = rate {
                cluster.directives.extend(replaced.iter().cloned());
                let moves = plan.moves.iter().map(|one| (&one.from[..], &one.to[..]));
                plan.warnings
                    .extend(ottla_balancer::rate_warnings(&cluster, moves, rate));
            }
            let after = refused_partitions(&plan);
            let is_new = |one: &&Blocked| after.get(&one.cause) > before.get(&one.cause);
            // Balancing is useful even if it cannot move some partitions.
            let is_fatal =
                |one: &&Blocked| required.map_or(plan.moves.is_empty(), |cause| one.cause <= cause);
            Preview {
                refusals: (plan.refusals().filter(is_new).filter(is_fatal).cloned()).collect(),
                is_needless: is_idle && plan.moves.is_empty() && plan.blocked.is_empty(),
                plan,
                added,
                replaced,
            }
        });
        Ok(preview.await.map_err(planner_failed)?)
    }

    /// Returns the stage of the request after its submission.
    pub fn stage(&self, progress: &Progress) -> Stage {
        let (cluster, status) = (&*progress.observation.cluster, &progress.status);
        let open: Vec<&Goal> =
            (self.goals.iter().filter(|goal| !goal.is_reached(progress))).collect();
        let has_plan = !status.plan.moves.is_empty();
        // A built-in driver continues with other work, but a command has to complete it.
        if open.is_empty() && has_plan && progress.driver.is_some() {
            return Stage::Complete;
        }
        if has_plan || has_move_directives(cluster) {
            return Stage::Running;
        }
        if open.is_empty() {
            return Stage::Complete;
        }
        if open.iter().any(|goal| !goal.is_requested(cluster)) {
            return Stage::Cancelled;
        }
        let is_own = |one: &&Blocked| {
            (open.iter()).any(|goal| goal.cause().is_none_or(|own| one.cause <= own))
        };
        match join(
            status.plan.refusals().filter(is_own).map(describe_blocked),
            "\n",
        ) {
            obstacles if obstacles.is_empty() => Stage::Running,
            obstacles => Stage::Blocked(obstacles),
        }
    }
}

/// Counts the partitions of each cause that cannot move.
fn refused_partitions(plan: &Plan) -> BTreeMap<Cause, usize> {
    let mut counts = BTreeMap::new();
    for blocked in plan.refusals() {
        *counts.entry(blocked.cause).or_default() += blocked.partitions.max(1);
    }
    counts
}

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
    let configs = cluster
        .brokers
        .values()
        .filter_map(|broker| broker.configs.as_ref());
    let mut owned = configs
        .flat_map(BTreeMap::keys)
        .filter_map(|name| Directive::parse(name));
    let is_active = |directive: &Directive| match directive {
        Directive::Move(_) => true,
        // The directive of a fenced broker stays until the broker returns.
        Directive::DirMove(_, id) => cluster
            .brokers
            .get(id)
            .is_some_and(|broker| !broker.is_fenced),
        _ => false,
    };
    cluster.directives.iter().any(is_active)
        || owned.any(|directive| matches!(directive, Directive::OwnsRate(..)))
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
        changes.extend(
            self.added
                .iter()
                .map(|directive| set(directive, Directive::VALUE)),
        );
        changes.sort_by(|a, b| a.name.cmp(&b.name));
        changes.dedup();
        Ok(alter_defaults(client, &changes).await?)
    }
}

impl Goal {
    /// Returns `None` if the topic does not exist.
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
        (self.directive(cluster)).is_some_and(|directive| cluster.directives.contains(&directive))
    }

    /// Returns whether a running broker still has the cordon that the balancer has set for this
    /// drain.
    pub fn has_cordon(&self, cluster: &Cluster) -> bool {
        let (id, path) = match self {
            Self::Drain(id) => (id, "*"),
            Self::DrainDir(id, path) => {
                let mut dirs = cluster
                    .brokers
                    .get(id)
                    .into_iter()
                    .flat_map(|broker| &broker.dirs);
                (
                    id,
                    dirs.find(|dir| dir.path == *path)
                        .map_or(path.as_str(), LogDir::cordon_path),
                )
            }
            _ => return false,
        };
        let configs = cluster
            .brokers
            .get(id)
            .and_then(|broker| broker.configs.as_ref());
        configs.is_some_and(|configs| {
            configs.contains_key(&Directive::OwnsCordon(path.to_owned()).to_string())
        })
    }

    /// Returns the cause of the moves, if the goal is only reached when all of them are complete.
    fn cause(&self) -> Option<Cause> {
        match self {
            Self::Balance | Self::BalanceLeaders | Self::Fill(_) => None,
            Self::Drain(_) | Self::DrainDir(..) => Some(Cause::Drain),
            Self::ReplicationFactor { .. } => Some(Cause::ReplicationFactor),
        }
    }

    fn warning(&self, cluster: &Cluster) -> Option<String> {
        let Self::ReplicationFactor { topic, factor } = self else {
            return None;
        };
        (find_topic(cluster, topic).ok()?.min_isr == *factor).then(|| {
            format!(
                "With min.insync.replicas={factor}, each restart of one of its brokers interrupts \
                 the writes to {topic} with acks=all."
            )
        })
    }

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
            Self::Drain(id) => invalid(format!(
                "broker {id} is not registered and has no replicas. Registered brokers: {}",
                join(cluster.brokers.keys(), ", ")
            )),
            Self::DrainDir(id, path) => match &running_broker(cluster, *id)?.dirs[..] {
                [] => Err(OperationError::Failed(format!(
                    "broker {id} has not described its log directories"
                ))),
                dirs if dirs.iter().all(|dir| dir.path != *path) => invalid(format!(
                    "broker {id} has no log directory {path}. It has: {}",
                    join(dirs.iter().map(|dir| &dir.path), ", ")
                )),
                [_] => invalid(format!(
                    "{path} is the only log directory of broker {id}. Decommission the broker \
                     instead"
                )),
                _ => Ok(()),
            },
            Self::ReplicationFactor { factor: 0, .. } => {
                invalid("the replication factor must be at least 1".to_owned())
            }
            Self::ReplicationFactor { topic, .. } => find_topic(cluster, topic).map(drop),
        }
    }

    fn is_reached(&self, progress: &Progress) -> bool {
        let (cluster, status) = (&*progress.observation.cluster, &progress.status);
        match self {
            Self::Balance | Self::BalanceLeaders | Self::Fill(_) => !self.is_requested(cluster),
            Self::Drain(id) => match cluster.brokers.get(id) {
                None => !has_replicas(cluster, *id) && !self.is_requested(cluster),
                // A broker that does not respond will soon be fenced, and then unregistered.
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

fn has_factor(cluster: &Cluster, topic: &str, factor: usize) -> bool {
    let mut partitions = find_topic(cluster, topic)
        .into_iter()
        .flat_map(|topic| &topic.partitions);
    partitions.all(|partition| partition.replicas.len() == factor && !partition.is_reassigning())
}

fn has_replicas(cluster: &Cluster, broker: i32) -> bool {
    let partitions = cluster.topics.iter().flat_map(|topic| &topic.partitions);
    (partitions.flat_map(|partition| &partition.replicas)).any(|replica| replica.broker == broker)
}

pub(super) fn running_broker(cluster: &Cluster, id: i32) -> Result<&Broker, OperationError> {
    let running = || {
        cluster
            .brokers
            .iter()
            .filter(|(_, broker)| !broker.is_fenced)
    };
    let found = running().find_map(|(other, broker)| (*other == id).then_some(broker));
    found.ok_or_else(|| OperationError::BrokerNotRunning {
        id,
        running: running().map(|(id, _)| *id).collect(),
    })
}

pub(super) fn find_topic<'a>(
    cluster: &'a Cluster,
    name: &str,
) -> Result<&'a Topic, OperationError> {
    let found = cluster.topics.iter().find(|topic| topic.name == name);
    found.ok_or_else(|| OperationError::UnknownTopic {
        name: name.to_owned(),
        similar: nearest_key(name, cluster.topics.iter().map(|topic| topic.name.as_str()))
            .map(str::to_owned),
    })
}

/// Returns the cluster with an additional empty broker for each of `racks`. They have the next ids,
/// and the log directories of the broker with the median capacity.
pub fn with_new_brokers(cluster: &Cluster, racks: &[Option<String>]) -> Cluster {
    let mut models: Vec<&Broker> = cluster
        .brokers
        .values()
        .filter(|one| !one.dirs.is_empty())
        .collect();
    models.sort_by_key(|broker| {
        broker
            .dirs
            .iter()
            .map(|dir| u128::from(dir.total_bytes))
            .sum::<u128>()
    });
    let model = models.get(models.len() / 2);
    let dirs = model
        .into_iter()
        .flat_map(|model| &model.dirs)
        .map(|dir| LogDir {
            path: dir.path.clone(),
            total_bytes: dir.total_bytes,
            usable_bytes: dir.total_bytes,
            ..LogDir::default()
        });
    let new = Broker {
        is_ottla: model.is_some_and(|model| model.is_ottla),
        dirs: dirs.collect(),
        configs: Some(BTreeMap::new()),
        ..Broker::default()
    };
    let first_id = cluster
        .brokers
        .keys()
        .last()
        .map_or(0, |id| id.saturating_add(1));
    let mut cluster = cluster.clone();
    for (id, rack) in (first_id..i32::MAX).zip(racks.iter().cloned()) {
        cluster.brokers.insert(
            id,
            Broker {
                rack,
                ..new.clone()
            },
        );
    }
    cluster
}
