//! Plans and the status of the balancer, Ottla's component that moves replicas, as text.
//!
//! A *plan* lists the moves and the load of each broker before and after them. The load consists of
//! several *figures*, such as replicas, leaders and size. The *deviation* of a broker is that of
//! the figure which is farthest from the broker's fair share. The *driver* is the broker that
//! executes the moves. A broker or log directory is *drained* once all replicas have been moved off
//! it on request.

use std::cmp::Reverse;
use std::time::Duration;

use ottla_client::join;
use ottla_client::partitions::reassignment_plan::Assignment;
use ottla_client_operations::balancer::{
    BrokerBalance, Load, Observation, Plan, Progress, RunningMove, describe_blocked,
};
use ottla_client_operations::sizes::size;
use serde::Serialize;

use super::duration;
use crate::output::{Table, count, ids, or_dash};

/// Number of running moves that the status lists.
const MOVES_MAX: usize = 20;

pub const COLUMNS: &str = "\
Columns:
  OF CAPACITY   the size of the replicas, relative to the file systems of the log directories
  WRITES/S      the bytes that its replicas receive, averaged over several minutes
  DEVIATION     the figure that is farthest from the broker's share, unless the difference is \
                           negligible
  THROTTLE/S    the maximum rate of the copies, plus the writes of clients to the moving \
                           partitions";

/// Explains why no broker executes moves.
pub fn no_driver(observation: &Observation) -> String {
    format!(
        "{}, so moves start only while a command executes them",
        observation.why_no_driver()
    )
}

/// A plan that is also a file for `kafka-reassign-partitions` and `ottla reassign apply`.
#[derive(Serialize)]
pub struct PlanDocument<'a> {
    /// Version of Kafka's file format for reassignments.
    version: i32,
    partitions: Vec<Assignment>,
    #[serde(flatten)]
    plan: &'a Plan,
}

impl<'a> PlanDocument<'a> {
    pub fn new(plan: &'a Plan) -> Self {
        Self {
            version: 1,
            partitions: ottla_client_operations::reassignment::assignments(plan).partitions,
            plan,
        }
    }
}

pub fn print(lines: &[String]) {
    for line in lines {
        println!("{line}");
    }
}

pub fn bytes(bytes: u64) -> String {
    size(i64::try_from(bytes).unwrap_or(i64::MAX))
}

/// Describes each broker before and after a plan, and the cost of the plan.
pub fn plan(plan: &Plan, observation: &Observation) -> Vec<String> {
    let with_plan = true;
    let mut lines = brokers(&plan.brokers, with_plan).lines();
    lines.push(String::new());
    lines.push(plan_summary(plan));

    // The bound covers only the sizes, so it is 0 for a plan that evens out other figures.
    if plan.lower_bound_bytes > 0 {
        lines.push(format!(
            "Any plan has to copy at least {}.",
            bytes(plan.lower_bound_bytes)
        ));
    }

    // A move with fewer targets than sources lowers the replication factor.
    let deleted = plan
        .moves
        .iter()
        .map(|planned| planned.from.len().saturating_sub(planned.to.len()))
        .sum();
    if deleted > 0 {
        lines.push(format!(
            "Deletes {}. To verify the remaining ones first, use: ottla scrub",
            count(deleted, "replica")
        ));
    }

    for blocked in &plan.blocked {
        lines.push(format!("Blocked: {}", describe_blocked(blocked)));
    }
    for (id, error) in &observation.unresponsive {
        lines.push(format!(
            "Warning: The figures of broker {id} are missing: {error}"
        ));
    }
    lines.extend(warnings(plan, observation));
    lines
}

/// Describes in one sentence how many partitions a plan changes, and how much data it copies.
fn plan_summary(plan: &Plan) -> String {
    let moves = count(plan.moves.len(), "partition");
    // A move copies data if it adds a broker or selects another log directory. The others only
    // reorder or remove replicas.
    let copies = plan.moves.iter().filter(|planned| {
        let has_new_broker = planned.to.iter().any(|id| !planned.from.contains(id));
        has_new_broker || !planned.dirs.is_empty()
    });

    match copies.count() {
        0 if plan.moves.is_empty() && plan.blocked.is_empty() => "Nothing to move.".to_owned(),
        0 if plan.moves.is_empty() => "No move is possible.".to_owned(),
        0 => format!("Changes {moves} without a copy."),
        copies => format!(
            "Changes {moves}, {copies} of them with a copy: {}, about {} at the maximum rate.",
            bytes(plan.copied_bytes),
            // Show at least one second, because no copy is instantaneous.
            duration(Duration::from_millis(plan.duration_ms.max(1000)))
        ),
    }
}

fn warnings(plan: &Plan, observation: &Observation) -> Vec<String> {
    let mut warnings = plan.warnings.clone();

    let hidden = observation.hidden_settings();
    if !hidden.is_empty() {
        warnings.push(format!(
            "Apache Kafka's brokers hide these settings, so their defaults apply: {}.",
            join(hidden, ", ")
        ));
    }

    warnings
        .iter()
        .map(|warning| format!("Warning: {warning}"))
        .collect()
}

/// Returns a table with the load of each broker. With `with_plan`, each figure that the plan
/// changes is shown as `before -> after`.
fn brokers(brokers: &[BrokerBalance], with_plan: bool) -> Table<'_, BrokerBalance> {
    let change = |figure: fn(&BrokerBalance, &Load) -> String| {
        move |broker: &BrokerBalance| {
            let before = figure(broker, &broker.before);
            let after = figure(broker, &broker.after);
            if with_plan && before != after {
                format!("{before} -> {after}")
            } else {
                before
            }
        }
    };

    Table::new(brokers)
        .column("BROKER", |broker| broker.broker)
        .column("RACK", |broker| or_dash(broker.rack.as_ref()))
        .column("STATE", |broker| broker.state)
        .column("REPLICAS", change(|_, load| load.replicas.to_string()))
        .column("LEADERS", change(|_, load| load.leaders.to_string()))
        .column("SIZE", change(|_, load| bytes(load.size_bytes)))
        .column("OF CAPACITY", change(disk_usage))
        .column(
            "WRITES/S",
            change(|_, load| bytes(load.written_bytes_per_s)),
        )
        .column("DEVIATION", change(|_, load| deviation(load)))
}

/// Formats the size of the replicas as a percentage of the broker's capacity.
fn disk_usage(broker: &BrokerBalance, load: &Load) -> String {
    match broker.capacity_bytes {
        Some(capacity) if capacity > 0 => {
            format!("{:.0} %", load.size_bytes as f64 * 100.0 / capacity as f64)
        }
        _ => "-".to_owned(),
    }
}

fn deviation(load: &Load) -> String {
    let percent = format!("{:+} %", load.deviation_percent.round() as i64);
    match load.deviation_of {
        Some(figure) => format!("{percent} {figure}"),
        // No figure differs from the broker's share by more than a negligible amount.
        None => "0 %".to_owned(),
    }
}

/// Describes the state of the balancer, the load of each broker, and the running moves.
pub fn status(progress: &Progress) -> Vec<String> {
    let status = &progress.status;
    let driver = match progress.driver {
        Some(id) => format!("broker {id}"),
        None => no_driver(&progress.observation),
    };
    let mut lines = vec![
        format!("State      {}", state(progress)),
        format!("Requests   {}", or_none(join(&progress.requests, "; "))),
        format!("Automatic  {}", or_none(join(&progress.automation, ", "))),
        format!("Runs on    {driver}"),
        String::new(),
    ];

    let throttle = |broker: &BrokerBalance| {
        or_dash(progress.throttles.get(&broker.broker).copied().map(bytes))
    };
    let with_plan = false;
    let table = brokers(&status.plan.brokers, with_plan).column("THROTTLE/S", throttle);
    lines.extend(table.lines());

    if !status.running.is_empty() {
        lines.push(String::new());
        lines.extend(largest_moves(&status.running));
    }

    let notes = notes(progress);
    if !notes.is_empty() {
        lines.push(String::new());
        lines.extend(notes);
    }
    lines
}

fn state(progress: &Progress) -> String {
    match (progress.remaining_moves(), progress.is_paused) {
        (0, true) => "paused".to_owned(),
        (0, false) if progress.status.is_idle => "idle".to_owned(),
        (0, false) => "waiting".to_owned(),
        (moves, is_paused) => format!(
            "{}{} and {} left",
            if is_paused { "paused, " } else { "" },
            count(moves, "move"),
            bytes(progress.remaining_bytes())
        ),
    }
}

fn or_none(items: String) -> String {
    if items.is_empty() {
        "none".to_owned()
    } else {
        items
    }
}

/// Lists the obstacles, the completed drains and the warnings.
fn notes(progress: &Progress) -> Vec<String> {
    let status = &progress.status;
    let mut notes = Vec::new();

    for obstacle in progress.obstacles() {
        notes.push(format!("Blocked: {obstacle}"));
    }

    for id in &status.drained_brokers {
        notes.push(format!("Broker {id} is drained and can be stopped."));
    }
    for (id, path) in &status.drained_dirs {
        notes.push(format!("Log directory {path} of broker {id} is drained."));
    }

    notes.extend(warnings(&status.plan, &progress.observation));
    for warning in progress.remote_warnings() {
        notes.push(format!("Warning: {warning}"));
    }
    notes
}

/// Returns a table of the [`MOVES_MAX`] largest moves, and counts the others.
fn largest_moves(running: &[RunningMove]) -> Vec<String> {
    let mut largest: Vec<_> = running.iter().collect();
    largest.sort_by_key(|row| Reverse(row.total_bytes));
    largest.truncate(MOVES_MAX);

    let mut lines = Table::new(&largest)
        .column("PARTITION", |row| {
            format!("{}-{}", row.topic, row.partition)
        })
        .column("FROM", |row| ids(&row.from))
        .column("TO", |row| ids(&row.to))
        .column("COPIED", |row| bytes(row.copied_bytes))
        .column("SIZE", |row| bytes(row.total_bytes))
        .column("STARTED BY", |row| {
            if row.is_own {
                "balancer"
            } else {
                "another tool"
            }
        })
        .lines();

    let omitted = running.len().saturating_sub(MOVES_MAX);
    if omitted > 0 {
        lines.push(format!("and {omitted} more"));
    }
    lines
}
