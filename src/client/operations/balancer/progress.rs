//! The state of the balancer, for people and for metrics.
//!
//! A *driver* runs the balancer in *steps*. A step observes the cluster and plans; one that also
//! executes the plan is a *round*. The *built-in driver* runs in one of Ottla's brokers, and other
//! drivers only observe while it exists, unless they stop the balancer. A *directive* is a dynamic
//! broker config that stores a request of an operator or other state of the balancer. An *obstacle*
//! is a reason why work waits.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_activity::{BalancerActivity, Obstacle};
use ottla_balancer::{Blocked, Broker, BrokerState, Cluster, Reason, RunningMove, Status};
use ottla_client::repairs::RemoteWait;
use ottla_client::{count, join};
use ottla_config::balancer::{Directive, is_key};
use serde::{Serialize, Serializer};

use super::Observation;

/// The result of a step of a [`Driver`](super::Driver).
#[derive(Serialize)]
pub struct Progress {
    /// The broker that runs the built-in driver; see [`Observation::driver`].
    pub driver: Option<i32>,
    /// Why the last round of the built-in driver failed.
    pub driver_error: Option<String>,
    pub is_paused: bool,
    /// The kinds of work that start without a command.
    pub automation: Vec<&'static str>,
    /// The requests that are not complete, such as `decommission broker 4`.
    pub requests: Vec<String>,
    /// Obstacles that only the built-in driver knows.
    #[serde(serialize_with = "serialize_as_lines")]
    pub driver_obstacles: Vec<Obstacle>,
    /// The throttle of each broker that has one, in bytes per second.
    pub throttles: BTreeMap<i32, u64>,
    /// Unfenced brokers whose figures are missing, with the error.
    pub unresponsive: BTreeMap<i32, String>,
    /// The work of tiered storage that waits for the object store or for an open transaction.
    pub remote_waits: Vec<RemoteWait>,
    #[serde(flatten)]
    pub status: Status,
    #[serde(skip)]
    pub observation: Observation,
    /// Whether the role of the driver has allowed the step to execute actions.
    #[serde(skip)]
    pub is_driving: bool,
    /// Whether a round was due and the step has planned no actions. Otherwise, the next step should
    /// follow soon.
    #[serde(skip)]
    pub is_settled: bool,
    #[serde(skip)]
    pub planning_time: Duration,
}

impl Progress {
    /// Creates the result of a step. The driver sets `is_settled` and `planning_time` afterwards.
    pub(super) fn new(observation: Observation, mut status: Status, is_driving: bool) -> Self {
        // Only the driver that executes the rounds knows the obstacles that depend on earlier
        // rounds. Any other driver replaces its own with those that the built-in driver reports.
        let reported = if is_driving {
            None
        } else {
            observation.activity.clone()
        };
        if reported.is_some() {
            status
                .plan
                .blocked
                .retain(|blocked| !needs_history(blocked));
        }
        let activity = reported.unwrap_or_default();

        let cluster = &observation.cluster;
        let automation = cluster.settings.auto.iter().map(|kind| kind.name());
        let throttles = cluster
            .brokers
            .iter()
            .filter_map(|(id, broker)| Some((*id, throttled_rate(broker)?)));

        Self {
            driver: observation.driver(),
            driver_error: activity.error,
            is_paused: cluster.directives.contains(&Directive::Paused),
            automation: automation.collect(),
            requests: observation.open_requests(),
            driver_obstacles: activity.obstacles,
            throttles: throttles.collect(),
            unresponsive: observation.unresponsive.clone(),
            remote_waits: observation.remote_waits.clone(),
            status,
            observation,
            is_driving,
            is_settled: true,
            planning_time: Duration::ZERO,
        }
    }

    /// Returns the running moves that the balancer has started.
    pub(super) fn own_running_moves(&self) -> impl Iterator<Item = &RunningMove> {
        self.status.running.iter().filter(|running| running.is_own)
    }

    /// Returns the number of running and planned moves of the balancer.
    pub fn remaining_moves(&self) -> usize {
        self.own_running_moves().count() + self.status.plan.moves.len()
    }

    /// Returns the bytes that these moves still have to copy.
    pub fn remaining_bytes(&self) -> u64 {
        let planned_bytes = self.status.plan.copied_bytes;
        self.own_running_moves()
            .map(|running| running.total_bytes.saturating_sub(running.copied_bytes))
            .fold(planned_bytes, u64::saturating_add)
    }

    /// Returns everything that delays the work.
    pub fn obstacles(&self) -> Vec<Obstacle> {
        let mut obstacles: Vec<_> = self.status.plan.blocked.iter().map(to_obstacle).collect();
        obstacles.extend_from_slice(&self.driver_obstacles);

        let mut add = |message| obstacles.push(Obstacle::without_reason(message));
        // A new replica of a tiered topic copies nothing before it has read from the store.
        for wait in self.remote_waits.iter().filter(|wait| is_of_follower(wait)) {
            add(wait.message.clone());
        }
        for (id, error) in &self.unresponsive {
            add(format!("broker {id} does not respond: {error}"));
        }
        if let Some(error) = &self.driver_error {
            add(format!("the last round of the balancer failed: {error}"));
        }

        obstacles
    }

    /// Describes the waits of tiered storage that are not among the `obstacles`. They delay no
    /// move, but they keep records on the local disks, which a move then has to copy.
    pub fn remote_warnings(&self) -> impl Iterator<Item = &String> {
        self.remote_waits
            .iter()
            .filter(|wait| !is_of_follower(wait))
            .map(|wait| &wait.message)
    }

    /// Returns the largest deviation of an active broker from its share, without its sign.
    pub fn deviation_percent(&self) -> f64 {
        self.status
            .plan
            .brokers
            .iter()
            .filter(|broker| broker.state == BrokerState::Active)
            .map(|broker| broker.before.deviation_percent.abs())
            .fold(0.0, f64::max)
    }

    /// Returns whether a built-in driver has work.
    pub fn is_driver_active(&self) -> bool {
        self.observation.activity.is_some()
    }

    /// Describes the changes that [`Role::Stop`](super::Role::Stop) would make, each in the
    /// imperative.
    pub fn effects_of_stop(&self) -> Vec<String> {
        let mut effects = Vec::new();
        for request in &self.requests {
            effects.push(format!("cancel the request: {request}"));
        }

        let moves = self.own_running_moves().count();
        if moves > 0 {
            effects.push(format!("cancel {}", count(moves, "running move")));
        }

        for kind in &self.automation {
            effects.push(format!("disable {kind}"));
        }
        effects
    }

    /// Describes the work that [`confirm`](super::confirm) would approve, each in the imperative.
    pub fn effects_of_confirmation(&self) -> Vec<String> {
        let mut effects = self.requests.clone();

        let moves = self.own_running_moves().count();
        if moves > 0 {
            effects.push(format!("supervise {}", count(moves, "running move")));
        }

        for (name, value) in &self.observation.cluster.defaults {
            if is_balancer_setting(name) {
                effects.push(format!("apply {name}={value}"));
            }
        }
        effects
    }

    /// Returns whether a driver with [`Role::Stop`](super::Role::Stop) is done.
    pub fn is_stopped(&self) -> bool {
        // A built-in driver may be in the middle of a round that starts more moves.
        self.status.is_idle && self.is_settled && !self.is_driver_active()
    }

    /// Returns the part of the state that a built-in driver has to report, because other observers
    /// cannot derive it.
    pub fn activity(&self) -> BalancerActivity {
        let blocked = self.status.plan.blocked.iter();
        BalancerActivity {
            error: None,
            obstacles: blocked
                .filter(|blocked| needs_history(blocked))
                .map(to_obstacle)
                .collect(),
        }
    }
}

/// Returns whether a broker config influences the later work of the balancer without being a
/// request.
fn is_balancer_setting(name: &str) -> bool {
    if !is_key(name) {
        return false;
    }
    match Directive::parse(name) {
        // A config of the balancer that is not a directive is a plain setting.
        None => true,
        // A rate limit, and the mark that drains a decommissioned broker again if it returns.
        Some(Directive::Limit(_) | Directive::Decommissioned(_)) => true,
        Some(_) => false,
    }
}

/// Returns the larger of a broker's two replication throttles, in bytes per second.
fn throttled_rate(broker: &Broker) -> Option<u64> {
    let configs = broker.configs.as_ref()?;
    let rate = |side: &str| -> Option<u64> {
        let value = configs.get(&format!("{side}.replication.throttled.rate"))?;
        value.parse().ok()
    };
    rate("leader").max(rate("follower"))
}

/// Returns whether a follower waits for the object store.
fn is_of_follower(wait: &RemoteWait) -> bool {
    wait.kind == "follower"
}

/// Returns whether only a driver that remembers its earlier rounds can report the obstacle
/// correctly. A new driver would, for example, know of no rejected move, and start each delay anew.
fn needs_history(blocked: &Blocked) -> bool {
    matches!(
        blocked.reason,
        Reason::WriteRate | Reason::Rejected | Reason::Waiting
    )
}

/// Formats an obstacle as one line that starts with its reason.
pub fn describe_blocked(blocked: &Blocked) -> String {
    to_obstacle(blocked).to_string()
}

/// Converts blocked work to an obstacle whose message names the affected partitions.
fn to_obstacle(blocked: &Blocked) -> Obstacle {
    let partitions = count(blocked.partitions, "partition");
    let examples = join(&blocked.examples, ", ");
    let message = match blocked.partitions {
        0 => blocked.message.clone(),
        all if all == blocked.examples.len() => format!("{} ({examples})", blocked.message),
        _ => format!("{} ({partitions}, such as {examples})", blocked.message),
    };

    Obstacle {
        reason: Some(blocked.reason.to_string()),
        message,
    }
}

fn serialize_as_lines<S: Serializer>(
    obstacles: &[Obstacle],
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(obstacles.iter().map(Obstacle::to_string))
}

/// Describes a request in the imperative. Returns `None` if the directive is not a request, or if
/// its topic does not exist.
pub(super) fn describe_request(cluster: &Cluster, directive: &Directive) -> Option<String> {
    Some(match directive {
        Directive::Balance => "even out the brokers".to_owned(),
        Directive::BalanceLeaders => "even out the leaders".to_owned(),
        Directive::Fill(id) => format!("fill broker {id}"),
        Directive::Drain(id) => format!("decommission broker {id}"),
        Directive::DrainDir(id, path) => format!("decommission {path} of broker {id}"),
        Directive::RelaxRacks(id) => format!("let the replicas of broker {id} share racks"),
        Directive::Replicas(id, factor) => {
            let topic = cluster.topics.iter().find(|topic| topic.id == *id)?;
            format!(
                "change the replication factor of {} to {factor}",
                topic.name
            )
        }
        _ => return None,
    })
}
