//! The rounds of the balancer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ottla_balancer::{Action, Balancer, Cause, Cluster, Move, Reason, Round, Status};
use ottla_base::{ErrorCode, TopicPartition};
use ottla_client::{Client, ClientError, join};
use ottla_config::balancer::{Directive, MoveDirective};
use ottla_tasks::spawn_blocking;
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::{info, warn};

use super::execute::{START_WAIT_MAX, execute, is_about_move};
use super::progress::describe_request;
use super::trust::Enforcement;
use super::{Observation, Progress, describe_blocked, failure, planner_failed};

/// Minimum time between two changes of broker configs if the cluster has Apache Kafka's brokers,
/// which log about 900 lines for each.
const JAVA_CONFIG_INTERVAL: Duration = Duration::from_secs(10);

/// Determines when a [`Driver`] executes actions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Never.
    Observer,
    /// While there is no built-in driver.
    Command,
    /// While this broker is the unfenced Ottla broker with the lowest id.
    Broker(i32),
    /// Always, to delete all requests and cancel the moves of the balancer.
    Stop,
}

/// Runs the balancer. Its memory only improves the decisions: a new driver continues the work of
/// the previous one.
pub struct Driver {
    role: Role,
    /// The directives that the user of a command has seen.
    confirmed: BTreeSet<Directive>,
    balancer: Arc<Mutex<Balancer>>,
    start: Instant,
    /// Whether each broker was an Ottla broker when it last responded.
    is_ottla: BTreeMap<i32, bool>,
    /// The time at which this driver first saw each directive of a move; `None` if it has written
    /// the directive.
    move_directives: BTreeMap<MoveDirective, Option<Instant>>,
    next_round: Instant,
    logged: BTreeSet<(Cause, Reason)>,
}

impl Driver {
    pub fn new(role: Role) -> Self {
        Self {
            role,
            confirmed: BTreeSet::new(),
            balancer: Arc::default(),
            start: Instant::now(),
            is_ottla: BTreeMap::new(),
            move_directives: BTreeMap::new(),
            next_round: Instant::now(),
            logged: BTreeSet::new(),
        }
    }

    /// Returns the driver of a command whose user has confirmed the requests of `observation` and
    /// those of the command. If requests may lack authorization, it executes no others.
    pub fn for_command(observation: &Observation, added: &[Directive]) -> Self {
        Self {
            confirmed: observation
                .cluster
                .directives
                .iter()
                .chain(added)
                .cloned()
                .collect(),
            ..Self::new(Role::Command)
        }
    }

    pub fn role(&self) -> Role {
        self.role
    }

    /// Observes the cluster and, if the role allows it, executes a round. Returns the state before
    /// that round.
    ///
    /// It does not retry. After an error, or if the future is dropped, the next step completes or
    /// reverts the partial changes.
    pub async fn step(&mut self, client: &Client) -> Result<Progress, ClientError> {
        let mut observation = Observation::read_once(client).await?;
        self.identify(&mut observation);
        let is_driving = match self.role {
            Role::Observer => false,
            Role::Command => observation.driver().is_none() && observation.unidentified.is_empty(),
            Role::Broker(id) => observation.first_ottla_broker() == Some(id),
            Role::Stop => true,
        };
        if is_driving {
            self.check_authorization(&mut observation)?;
        }
        if !is_driving && observation.has_no_delays() {
            // The built-in driver has seen the offline brokers for longer than this one.
            Arc::make_mut(&mut observation.cluster)
                .settings
                .repair_delay_ms = 0;
        }
        let is_due =
            !self.is_move_starting(&observation.cluster) && Instant::now() >= self.next_round;
        let planning_start = Instant::now();
        let mut round = self.plan(&observation, is_driving && is_due).await?;
        let planning_time = planning_start.elapsed();
        if is_driving {
            self.log_blocked(&round.status);
        }
        let is_settled = is_due && round.actions.is_empty();
        if self.role == Role::Stop
            && observation
                .activity
                .as_ref()
                .is_some_and(|one| one.error.is_none())
        {
            round.actions.retain_mut(without_cleanup);
        }
        self.prepare(&observation.cluster, &round.actions);
        let rejected = execute(&observation, &round.actions).await;
        let rejected = rejected.inspect_err(|_| self.balancer.lock().round_failed())?;
        for started in &round.started {
            if !rejected.contains_key(&TopicPartition::new(
                started.topic.as_str(),
                started.partition,
            )) {
                log_start(started);
            }
        }
        let mut progress = Progress::new(observation, round.status, is_driving);
        progress.planning_time = planning_time;
        progress.is_settled = is_settled;
        Ok(progress)
    }

    /// Returns the time before which a step only observes.
    pub fn next_round(&self) -> Instant {
        self.next_round
    }

    /// Fails if the round might use the principal of this driver for a request of a principal
    /// without the permission.
    fn check_authorization(&self, observation: &mut Observation) -> Result<(), ClientError> {
        if matches!(self.role, Role::Observer | Role::Stop) {
            return Ok(());
        }
        if observation.enforcement == Enforcement::Unknown {
            let why = "the principal may not change the configs of the balancer";
            return Err(failure(ErrorCode::ClusterAuthorizationFailed, why));
        }
        let Some(why) = observation.distrust() else {
            return Ok(());
        };
        let refuse = |what: &str| {
            Err(failure(
                ErrorCode::PolicyViolation,
                &format!("{what}, because {why}"),
            ))
        };
        if self.role != Role::Command {
            return refuse("only commands execute moves");
        }
        let cluster = Arc::make_mut(&mut observation.cluster);
        cluster.settings.auto.clear();
        let mut added = cluster.directives.difference(&self.confirmed);
        match added.find_map(|directive| describe_request(cluster, directive)) {
            Some(request) => refuse(&format!(
                "the new request \"{request}\" needs a confirmation"
            )),
            None => Ok(()),
        }
    }

    async fn plan(
        &mut self,
        observation: &Observation,
        is_round: bool,
    ) -> Result<Round, ClientError> {
        let (balancer, cluster, role) = (
            self.balancer.clone(),
            observation.cluster.clone(),
            self.role,
        );
        let now_ms = u64::try_from(self.start.elapsed().as_millis()).unwrap_or(u64::MAX);
        spawn_blocking(move || match (is_round, role) {
            (true, Role::Stop) => balancer.lock().stop(&cluster, now_ms),
            (true, _) => balancer.lock().round(&cluster, now_ms),
            (false, _) => Round {
                status: balancer.lock().status(&cluster, now_ms),
                ..Round::default()
            },
        })
        .await
        .map_err(planner_failed)
        // The state may be inconsistent after a panic.
        .inspect_err(|_| self.balancer = Arc::default())
    }

    /// Assumes that a broker that does not respond runs the same software as before.
    fn identify(&mut self, observation: &mut Observation) {
        for (id, broker) in &mut Arc::make_mut(&mut observation.cluster).brokers {
            if broker.is_fenced {
                // It may return with other software.
                self.is_ottla.remove(id);
            } else if !observation.unidentified.contains(id) {
                self.is_ottla.insert(*id, broker.is_ottla);
            } else if let Some(is_ottla) = self.is_ottla.get(id) {
                broker.is_ottla = *is_ottla;
                observation.unidentified.remove(id);
            }
        }
    }

    /// Returns whether another process, such as the previous driver, may be between the directive
    /// of a move and its reassignment. A round would then delete the directive, and the move would
    /// have neither an owner nor a throttle.
    fn is_move_starting(&mut self, cluster: &Cluster) -> bool {
        let directives = cluster
            .directives
            .iter()
            .filter_map(|directive| match directive {
                Directive::Move(directive) => Some(directive),
                _ => None,
            });
        let first_seen = |directive| {
            self.move_directives
                .get(directive)
                .copied()
                .unwrap_or(Some(Instant::now()))
        };
        self.move_directives = directives
            .map(|directive| (directive.clone(), first_seen(directive)))
            .collect();
        let topics: BTreeMap<_, _> = cluster
            .topics
            .iter()
            .map(|topic| (topic.id, topic))
            .collect();
        let mut is_starting = false;
        for (directive, first_seen) in &mut self.move_directives {
            let index = usize::try_from(directive.partition.partition).unwrap_or(0);
            let partition = (topics.get(&directive.partition.topic_id))
                .and_then(|topic| topic.partitions.get(index));
            let has_started =
                partition.is_none_or(|partition| partition.target_replicas() == directive.target);
            *first_seen = first_seen.filter(|time| !has_started && time.elapsed() < START_WAIT_MAX);
            is_starting |= first_seen.is_some();
        }
        is_starting
    }

    /// Records the effects of actions before they are executed, because they may fail halfway.
    fn prepare(&mut self, cluster: &Cluster, actions: &[Action]) {
        let is_java =
            |id: &i32| (cluster.brokers.get(id)).is_some_and(|one| !one.is_ottla && !one.is_fenced);
        for action in actions {
            let affects_java = match action {
                Action::AlterDefaults(changes) => {
                    for change in changes {
                        if let Some(Directive::Move(directive)) = Directive::parse(&change.name) {
                            self.move_directives.insert(directive, None);
                        }
                    }
                    cluster.brokers.keys().any(is_java)
                }
                Action::AlterBroker(id, _) => is_java(id),
                _ => false,
            };
            if affects_java && self.role != Role::Stop {
                self.next_round = Instant::now() + JAVA_CONFIG_INTERVAL;
            }
        }
    }

    /// Logs each obstacle once, when it appears.
    fn log_blocked(&mut self, status: &Status) {
        let previous = std::mem::take(&mut self.logged);
        for blocked in &status.plan.blocked {
            let key = (blocked.cause, blocked.reason);
            if self.logged.insert(key) && !previous.contains(&key) {
                warn!(cause = %blocked.cause, "balancer is blocked: {}", describe_blocked(blocked));
            }
        }
    }
}

/// Reduces an action to cancellations and the deletion of requests, and returns whether anything is
/// left.
///
/// A working built-in driver does the cleanup itself. Otherwise it could restore throttled replicas
/// whose directive is already deleted.
fn without_cleanup(action: &mut Action) -> bool {
    match action {
        Action::Reassign(_) | Action::MoveToDirs(_) => true,
        Action::AlterDefaults(changes) => {
            changes.retain(|change| !is_about_move(change));
            !changes.is_empty()
        }
        _ => false,
    }
}

fn log_start(started: &Move) {
    info!(
        topic = started.topic,
        partition = started.partition,
        cause = %started.cause,
        from = join(&started.from, ","),
        to = join(&started.to, ","),
        bytes = started.copied_bytes,
        "balancer started a move"
    );
}
