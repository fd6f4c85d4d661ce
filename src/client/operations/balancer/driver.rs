//! Runs the rounds of the balancer.
//!
//! A *driver* runs the balancer, either in a command or, as the *built-in driver*, in the unfenced
//! Ottla broker with the lowest id. Each `Driver::step` observes the cluster and plans. If the
//! `Role` of the driver allows it and the time has come, the step also executes the planned
//! actions, which is a *round*.
//!
//! Drivers share their state through *directives*, which are dynamic broker configs. A directive
//! records either a *request* of an operator, such as the decommission of a broker, or a move whose
//! throttles must be removed later. *Automation* is work that starts without a request, such as the
//! *repair* that replaces the replicas of a broker after it has been offline for a delay.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ottla_balancer::{
    Action, Balancer, Broker, Cause, Cluster, Move, Reason, Round, Status, Topic,
};
use ottla_base::{ErrorCode, TopicPartition, Uuid};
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

/// Whether rounds wait for the start of a move whose directive exists.
#[derive(Clone, Copy)]
enum MoveStart {
    /// Another process may be about to start the move. The field is the time at which this driver
    /// first saw the directive.
    AwaitedSince(Instant),
    /// This driver has written the directive, the move has started, or it is too late for its
    /// start.
    NotAwaited,
}

/// What a step computes.
#[derive(Clone, Copy)]
enum Planning {
    /// Only the status, without actions.
    StatusOnly,
    /// The actions of a normal round.
    Round,
    /// The actions that delete all requests and cancel the moves.
    Stop,
}

/// Runs the balancer. Its memory only improves the decisions: a new driver continues the work of
/// the previous one.
pub struct Driver {
    role: Role,
    /// The directives that the user of a command has seen.
    confirmed: BTreeSet<Directive>,
    /// Shared with the blocking task that plans.
    balancer: Arc<Mutex<Balancer>>,
    /// The origin of the balancer's clock.
    start: Instant,
    /// Whether each broker was an Ottla broker when it last responded.
    is_ottla: BTreeMap<i32, bool>,
    /// The directives of moves that this driver knows; see `is_move_starting`.
    move_directives: BTreeMap<MoveDirective, MoveStart>,
    next_round: Instant,
    /// The obstacles of the previous step, which are not logged again.
    logged_obstacles: BTreeSet<(Cause, Reason)>,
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
            logged_obstacles: BTreeSet::new(),
        }
    }

    /// Returns the driver of a command whose user has confirmed the requests of `observation` and
    /// those of the command. If requests may lack authorization, it executes no others.
    pub fn for_command(observation: &Observation, added: &[Directive]) -> Self {
        let existing = &observation.cluster.directives;
        Self {
            confirmed: existing.iter().chain(added).cloned().collect(),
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
        self.identify_brokers(&mut observation);

        let is_driving = self.is_driving(&observation);
        if is_driving {
            self.check_authorized(&observation)?;
            self.disable_untrusted_automation(&mut observation);
        } else {
            skip_elapsed_repair_delay(&mut observation);
        }

        // A round is due unless it has been postponed, or could interfere with another driver.
        self.track_move_directives(&observation.cluster);
        let is_due = !self.is_move_starting() && Instant::now() >= self.next_round;
        let planning = if !is_driving || !is_due {
            Planning::StatusOnly
        } else if self.role == Role::Stop {
            Planning::Stop
        } else {
            Planning::Round
        };

        let planning_start = Instant::now();
        let mut round = self.plan(&observation, planning).await?;
        let planning_time = planning_start.elapsed();
        let is_settled = is_due && round.actions.is_empty();
        if is_driving {
            self.log_blocked(&round.status);
        }

        self.leave_cleanup_to_built_in_driver(&observation, &mut round);
        self.execute_round(&observation, &round).await?;

        let mut progress = Progress::new(observation, round.status, is_driving);
        progress.planning_time = planning_time;
        progress.is_settled = is_settled;
        Ok(progress)
    }

    /// Returns the time before which a step only observes.
    pub fn next_round(&self) -> Instant {
        self.next_round
    }

    /// Returns whether the role lets this driver execute actions in the observed cluster.
    fn is_driving(&self, observation: &Observation) -> bool {
        match self.role {
            Role::Observer => false,
            // An unidentified broker may be running the built-in driver.
            Role::Command => observation.driver().is_none() && observation.unidentified.is_empty(),
            Role::Broker(id) => observation.first_ottla_broker() == Some(id),
            Role::Stop => true,
        }
    }

    /// Fails if the round might execute a request whose author lacked the permission for it. The
    /// driver acts with its own principal, so the author would borrow the driver's permissions.
    ///
    /// A command may continue with the requests that its user has confirmed.
    fn check_authorized(&self, observation: &Observation) -> Result<(), ClientError> {
        // These roles execute no requests.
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
            let message = format!("{what}, because {why}");
            Err(failure(ErrorCode::PolicyViolation, &message))
        };
        if self.role != Role::Command {
            return refuse("only commands execute moves");
        }

        let cluster = &observation.cluster;
        for unconfirmed in cluster.directives.difference(&self.confirmed) {
            if let Some(request) = describe_request(cluster, unconfirmed) {
                return refuse(&format!(
                    "the new request \"{request}\" needs a confirmation"
                ));
            }
        }
        Ok(())
    }

    /// Removes the automation from the observation of a command if the stored configs may lack
    /// authorization. The user of a command only confirms requests.
    fn disable_untrusted_automation(&self, observation: &mut Observation) {
        if self.role == Role::Command && observation.distrust().is_some() {
            let cluster = Arc::make_mut(&mut observation.cluster);
            cluster.settings.auto.clear();
        }
    }

    /// Reduces a round that stops the balancer to its cancellations if a built-in driver is
    /// working, because that driver removes the throttles.
    fn leave_cleanup_to_built_in_driver(&self, observation: &Observation, round: &mut Round) {
        if self.role == Role::Stop && observation.has_working_driver() {
            let actions = std::mem::take(&mut round.actions);
            round.actions = actions.into_iter().filter_map(without_cleanup).collect();
        }
    }

    /// Runs the balancer on a blocking thread.
    async fn plan(
        &mut self,
        observation: &Observation,
        planning: Planning,
    ) -> Result<Round, ClientError> {
        let balancer = self.balancer.clone();
        let cluster = observation.cluster.clone();
        let now_ms = u64::try_from(self.start.elapsed().as_millis()).unwrap_or(u64::MAX);

        let planned = spawn_blocking(move || match planning {
            Planning::Stop => balancer.lock().stop(&cluster, now_ms),
            Planning::Round => balancer.lock().round(&cluster, now_ms),
            Planning::StatusOnly => Round {
                status: balancer.lock().status(&cluster, now_ms),
                ..Round::default()
            },
        })
        .await;

        if planned.is_err() {
            // The state may be inconsistent after a panic.
            self.balancer = Arc::default();
        }
        planned.map_err(planner_failed)
    }

    /// Executes the actions of a round, and logs the moves that the cluster has accepted.
    async fn execute_round(
        &mut self,
        observation: &Observation,
        round: &Round,
    ) -> Result<(), ClientError> {
        self.record_own_directives(&round.actions);
        self.postpone_next_round(&observation.cluster, &round.actions);

        let rejected = match execute(observation, &round.actions).await {
            Ok(rejected) => rejected,
            Err(error) => {
                self.balancer.lock().round_failed();
                return Err(error);
            }
        };

        for started in &round.started {
            let partition = TopicPartition::new(started.topic.as_str(), started.partition);
            if !rejected.contains_key(&partition) {
                log_start(started);
            }
        }
        Ok(())
    }

    /// Sets `is_ottla` of the brokers that do not respond, on the assumption that they run the same
    /// software as in their last response. Remembers the software of the brokers that do respond.
    fn identify_brokers(&mut self, observation: &mut Observation) {
        for (id, broker) in &mut Arc::make_mut(&mut observation.cluster).brokers {
            if broker.is_fenced {
                // It may return with other software.
                self.is_ottla.remove(id);
                continue;
            }

            let has_responded = !observation.unidentified.contains(id);
            if has_responded {
                self.is_ottla.insert(*id, broker.is_ottla);
            } else if let Some(was_ottla) = self.is_ottla.get(id) {
                broker.is_ottla = *was_ottla;
                observation.unidentified.remove(id);
            }
        }
    }

    /// Updates `move_directives` from the observed cluster. The start of a move is awaited from the
    /// first observation of its directive, until the move starts or `START_WAIT_MAX` is over.
    fn track_move_directives(&mut self, cluster: &Cluster) {
        let topics: BTreeMap<_, _> = cluster
            .topics
            .iter()
            .map(|topic| (topic.id, topic))
            .collect();

        let previous = std::mem::take(&mut self.move_directives);
        for directive in &cluster.directives {
            let Directive::Move(directive) = directive else {
                continue;
            };

            let mut start = match previous.get(directive) {
                Some(known) => *known,
                None => MoveStart::AwaitedSince(Instant::now()),
            };
            if let MoveStart::AwaitedSince(first_seen) = start {
                let is_too_late = first_seen.elapsed() >= START_WAIT_MAX;
                if is_too_late || has_started(directive, &topics) {
                    start = MoveStart::NotAwaited;
                }
            }
            self.move_directives.insert(directive.clone(), start);
        }
    }

    /// Returns whether another process, such as the previous driver, may be about to start a move.
    /// The round must then wait, to avoid this race:
    ///
    /// 1. The other process writes the directive of the move.
    /// 2. This driver finds a directive without a reassignment, and deletes it as a leftover.
    /// 3. The other process starts the reassignment, which no driver then supervises or throttles.
    fn is_move_starting(&self) -> bool {
        self.move_directives
            .values()
            .any(|start| matches!(start, MoveStart::AwaitedSince(_)))
    }

    /// Records the directives of moves that this driver changes, so that no round waits for them.
    /// Call this before the actions are executed, because they may fail halfway.
    fn record_own_directives(&mut self, actions: &[Action]) {
        for action in actions {
            let Action::AlterDefaults(changes) = action else {
                continue;
            };
            for change in changes {
                if let Some(Directive::Move(directive)) = Directive::parse(&change.name) {
                    self.move_directives
                        .insert(directive, MoveStart::NotAwaited);
                }
            }
        }
    }

    /// Postpones the next round if the actions change the configs of Apache Kafka's brokers. The
    /// pause only spares their logs, so it does not delay a stop.
    fn postpone_next_round(&mut self, cluster: &Cluster, actions: &[Action]) {
        let affects_java = actions
            .iter()
            .any(|action| changes_java_configs(cluster, action));
        if affects_java && self.role != Role::Stop {
            self.next_round = Instant::now() + JAVA_CONFIG_INTERVAL;
        }
    }

    /// Logs each obstacle once, when it appears.
    fn log_blocked(&mut self, status: &Status) {
        let previous = std::mem::take(&mut self.logged_obstacles);
        for blocked in &status.plan.blocked {
            let key = (blocked.cause, blocked.reason);
            let is_first_of_kind = self.logged_obstacles.insert(key);
            if is_first_of_kind && !previous.contains(&key) {
                warn!(cause = %blocked.cause, "balancer is blocked: {}", describe_blocked(blocked));
            }
        }
    }
}

/// Removes the repair delay from the observation of a driver that does not execute, if the built-in
/// driver reports that it waits for nothing.
///
/// Each driver counts the delay from the time at which it first sees a broker offline. The built-in
/// driver has been watching for longer, so the status would otherwise show a delay that is over.
fn skip_elapsed_repair_delay(observation: &mut Observation) {
    if observation.has_unblocked_driver() {
        let cluster = Arc::make_mut(&mut observation.cluster);
        cluster.settings.repair_delay_ms = 0;
    }
}

/// Returns whether the move of a directive is running or complete. This is also true if its
/// partition no longer exists, because there is then no move to wait for.
fn has_started(directive: &MoveDirective, topics: &BTreeMap<Uuid, &Topic>) -> bool {
    let index = usize::try_from(directive.partition.partition).unwrap_or(0);
    let topic = topics.get(&directive.partition.topic_id);
    match topic.and_then(|topic| topic.partitions.get(index)) {
        Some(partition) => partition.target_replicas() == directive.target,
        None => true,
    }
}

/// Returns whether an action changes the configs of a running broker of Apache Kafka.
fn changes_java_configs(cluster: &Cluster, action: &Action) -> bool {
    let is_java = |broker: &Broker| !broker.is_ottla && !broker.is_fenced;
    match action {
        Action::AlterDefaults(_) => cluster.brokers.values().any(is_java),
        Action::AlterBroker(id, _) => cluster.brokers.get(id).is_some_and(is_java),
        _ => false,
    }
}

/// Reduces an action to cancellations and the deletion of requests. Returns `None` if nothing is
/// left.
///
/// A working built-in driver removes the throttles and the directives of the moves itself. If this
/// driver did so too, a concurrent round of the built-in one could list replicas as throttled again
/// after their directive is deleted, and those entries would remain.
fn without_cleanup(action: Action) -> Option<Action> {
    match action {
        Action::Reassign(_) | Action::MoveToDirs(_) => Some(action),
        Action::AlterDefaults(mut changes) => {
            changes.retain(|change| !is_about_move(change));
            (!changes.is_empty()).then_some(Action::AlterDefaults(changes))
        }
        _ => None,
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
