//! The loss of the majority of the controllers. It is one problem, with the others as its effects.

use ottla_client::{Partition, count, join};

use super::{Problem, ProblemKind, State};

/// Returns the problem if so many controllers are unreachable that the others cannot elect a
/// leader.
pub(super) fn problem(state: &State) -> Option<Problem> {
    let unreachable = &state.unreachable_controllers;
    let majority = state.controller_count / 2 + 1;
    let reachable = state.controller_count.saturating_sub(unreachable.len());
    if !state.has_no_controller || unreachable.is_empty() || reachable >= majority {
        return None;
    }

    // The entries of a static quorum have the form `ID@HOST:PORT`.
    let ids = unreachable
        .iter()
        .map(|entry| entry.split_once('@')?.0.parse().ok());
    let nodes: Vec<i32> = ids.collect::<Option<_>>().unwrap_or_default();
    let down = match (&nodes[..], &unreachable[..]) {
        ([id], _) => format!("Node {id} is"),
        ([], [address]) => format!("The controller at {address} is"),
        ([], addresses) => format!("The controllers at {} are", with_and(addresses)),
        (ids, _) => format!("Nodes {} are", with_and(ids)),
    };

    let remedy = match majority - reachable {
        needed if needed == unreachable.len() && needed == 1 => "Start it".to_owned(),
        needed if needed == unreachable.len() => "Start them".to_owned(),
        1 => "Start one of them".to_owned(),
        needed => format!("Start {needed} of them"),
    };
    let message = format!(
        "{down} down, or cannot be reached from this machine. {} {remedy}.",
        consequence(state)
    );

    Some(Problem {
        title: Some("The controllers have lost their majority".to_owned()),
        nodes,
        ..Problem::new(ProblemKind::NoMajority, None, message)
    })
}

/// Says which writes fail. Without a controller, a broker that is down stays in its ISRs.
fn consequence(state: &State) -> String {
    let rejects_writes = |partition: &&Partition| {
        let is_down = |id: &i32| state.unresponsive.contains(id);
        partition.leader.is_none() || partition.isr.iter().any(is_down)
    };

    match state.partitions().filter(rejects_writes).count() {
        0 => "No leader can be elected, so writes fail as soon as a broker stops.".to_owned(),
        failing if failing == state.partitions().count() => {
            "No partition accepts writes with acks=all.".to_owned()
        }
        failing => format!(
            "Writes with acks=all fail in {}.",
            count(failing, "partition")
        ),
    }
}

/// Returns a list such as `1, 2 and 3`.
fn with_and(items: &[impl std::fmt::Display]) -> String {
    match items {
        [others @ .., last] if !others.is_empty() => format!("{} and {last}", join(others, ", ")),
        _ => join(items, ""),
    }
}
