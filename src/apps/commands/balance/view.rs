//! Plans and the status of the balancer as text.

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
  DEVIATION     the figure that is farthest from the broker's share, unless the difference is negligible
  THROTTLE/S    the maximum rate of the copies, plus the writes of clients to the moving partitions";

pub fn no_driver(observation: &Observation) -> String {
    format!(
        "{}, so moves start only while a command executes them",
        observation.why_no_driver()
    )
}

/// A plan that is also a file for `kafka-reassign-partitions` and `ottla reassign apply`.
#[derive(Serialize)]
pub struct PlanDocument<'a> {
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
    lines.iter().for_each(|line| println!("{line}"));
}

pub fn bytes(bytes: u64) -> String {
    size(i64::try_from(bytes).unwrap_or(i64::MAX))
}

/// Describes each broker before and after a plan, and the cost of the plan.
pub fn plan(plan: &Plan, observation: &Observation) -> Vec<String> {
    let mut lines = brokers(&plan.brokers, true).lines();
    lines.push(String::new());
    let copies = plan
        .moves
        .iter()
        .filter(|one| !one.dirs.is_empty() || one.to.iter().any(|id| !one.from.contains(id)));
    let moves = count(plan.moves.len(), "partition");
    lines.push(match copies.count() {
        0 if plan.moves.is_empty() && plan.blocked.is_empty() => "Nothing to move.".to_owned(),
        0 if plan.moves.is_empty() => "No move is possible.".to_owned(),
        0 => format!("Changes {moves} without a copy."),
        copies => format!(
            "Changes {moves}, {copies} of them with a copy: {}, about {} at the maximum rate.",
            bytes(plan.copied_bytes),
            duration(Duration::from_millis(plan.duration_ms.max(1000)))
        ),
    });
    // The bound covers only the sizes, so it is 0 for a plan that evens out other figures.
    if plan.lower_bound_bytes > 0 {
        lines.push(format!(
            "Any plan has to copy at least {}.",
            bytes(plan.lower_bound_bytes)
        ));
    }
    let deleted = plan
        .moves
        .iter()
        .map(|one| one.from.len().saturating_sub(one.to.len()))
        .sum();
    if deleted > 0 {
        lines.push(format!(
            "Deletes {}. To verify the remaining ones first, use: ottla scrub",
            count(deleted, "replica")
        ));
    }
    lines.extend(
        plan.blocked
            .iter()
            .map(|blocked| format!("Blocked: {}", describe_blocked(blocked))),
    );
    let unresponsive = observation.unresponsive.iter();
    lines
        .extend(unresponsive.map(|(id, error)| {
            format!("Warning: The figures of broker {id} are missing: {error}")
        }));
    lines.extend(warnings(plan, observation));
    lines
}

fn warnings(plan: &Plan, observation: &Observation) -> Vec<String> {
    let hidden = observation.hidden_settings();
    let hidden = (!hidden.is_empty()).then(|| {
        format!(
            "Apache Kafka's brokers hide these settings, so their defaults apply: {}.",
            join(hidden, ", ")
        )
    });
    let all = plan.warnings.iter().chain(&hidden);
    all.map(|warning| format!("Warning: {warning}")).collect()
}

fn brokers(brokers: &[BrokerBalance], with_plan: bool) -> Table<'_, BrokerBalance> {
    let change = |figure: fn(&BrokerBalance, &Load) -> String| {
        move |broker: &BrokerBalance| match [&broker.before, &broker.after]
            .map(|load| figure(broker, load))
        {
            [before, after] if with_plan && before != after => format!("{before} -> {after}"),
            [before, _] => before,
        }
    };
    let disk =
        |broker: &BrokerBalance, load: &Load| {
            let capacity = broker.capacity_bytes.filter(|capacity| *capacity > 0);
            or_dash(capacity.map(|capacity| {
                format!("{:.0} %", load.size_bytes as f64 * 100.0 / capacity as f64)
            }))
        };
    Table::new(brokers)
        .column("BROKER", |broker| broker.broker)
        .column("RACK", |broker| or_dash(broker.rack.as_ref()))
        .column("STATE", |broker| broker.state)
        .column("REPLICAS", change(|_, load| load.replicas.to_string()))
        .column("LEADERS", change(|_, load| load.leaders.to_string()))
        .column("SIZE", change(|_, load| bytes(load.size_bytes)))
        .column("OF CAPACITY", change(disk))
        .column(
            "WRITES/S",
            change(|_, load| bytes(load.written_bytes_per_s)),
        )
        .column("DEVIATION", change(|_, load| deviation(load)))
}

fn deviation(load: &Load) -> String {
    let percent = format!("{:+} %", load.deviation_percent.round() as i64);
    load.deviation_of
        .map_or("0 %".to_owned(), |figure| format!("{percent} {figure}"))
}

pub fn status(progress: &Progress) -> Vec<String> {
    let (status, plan) = (&progress.status, &progress.status.plan);
    let list = |items: String| {
        if items.is_empty() {
            "none".to_owned()
        } else {
            items
        }
    };
    let state = match (progress.remaining_moves(), progress.is_paused) {
        (0, true) => "paused".to_owned(),
        (0, false) if status.is_idle => "idle".to_owned(),
        (0, false) => "waiting".to_owned(),
        (moves, is_paused) => format!(
            "{}{} and {} left",
            if is_paused { "paused, " } else { "" },
            count(moves, "move"),
            bytes(progress.remaining_bytes())
        ),
    };
    let driver = (progress.driver).map_or_else(
        || no_driver(&progress.observation),
        |id| format!("broker {id}"),
    );
    let mut lines = vec![
        format!("State      {state}"),
        format!("Requests   {}", list(join(&progress.requests, "; "))),
        format!("Automatic  {}", list(join(&progress.automation, ", "))),
        format!("Runs on    {driver}"),
        String::new(),
    ];
    let throttle = |broker: &BrokerBalance| {
        or_dash(progress.throttles.get(&broker.broker).copied().map(bytes))
    };
    lines.extend(
        brokers(&plan.brokers, false)
            .column("THROTTLE/S", throttle)
            .lines(),
    );
    if !status.running.is_empty() {
        lines.push(String::new());
        lines.extend(largest_moves(&status.running));
    }
    let mut notes: Vec<String> = progress
        .obstacles()
        .iter()
        .map(|one| format!("Blocked: {one}"))
        .collect();
    notes.extend(
        status
            .drained_brokers
            .iter()
            .map(|id| format!("Broker {id} is drained and can be stopped.")),
    );
    let dirs = status.drained_dirs.iter();
    notes.extend(dirs.map(|(id, path)| format!("Log directory {path} of broker {id} is drained.")));
    notes.extend(warnings(plan, &progress.observation));
    notes.extend(
        progress
            .remote_warnings()
            .map(|wait| format!("Warning: {wait}")),
    );
    lines.extend((!notes.is_empty()).then(String::new));
    lines.extend(notes);
    lines
}

fn largest_moves(running: &[RunningMove]) -> Vec<String> {
    let mut largest: Vec<_> = running.iter().collect();
    largest.sort_by_key(|one| Reverse(one.total_bytes));
    largest.truncate(MOVES_MAX);
    let moves = Table::new(&largest)
        .column("PARTITION", |one| {
            format!("{}-{}", one.topic, one.partition)
        })
        .column("FROM", |one| ids(&one.from))
        .column("TO", |one| ids(&one.to))
        .column("COPIED", |one| bytes(one.copied_bytes))
        .column("SIZE", |one| bytes(one.total_bytes))
        .column("STARTED BY", |one| {
            if one.is_own {
                "balancer"
            } else {
                "another tool"
            }
        });

    let mut lines = moves.lines();
    let omitted = running.len().saturating_sub(MOVES_MAX);
    lines.extend((omitted > 0).then(|| format!("and {omitted} more")));
    lines
}
