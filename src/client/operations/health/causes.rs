//! Attribution of missing replicas and voters to the node that causes them, so that one failure is
//! one problem.

use std::collections::BTreeMap;

use super::{Problem, ProblemKind, State};

/// Returns the kind of problem that explains the missing replicas of each node.
pub(super) fn by_node(state: &State, problems: &[Problem]) -> BTreeMap<i32, ProblemKind> {
    let mut causes: BTreeMap<_, _> = state
        .in_maintenance()
        .map(|id| (id, ProblemKind::Restarting))
        .collect();
    for problem in problems.iter().rev() {
        if is_down(problem.kind)
            || matches!(
                problem.kind,
                ProblemKind::UnwritableDir | ProblemKind::HangingDir
            )
        {
            causes.extend(problem.nodes.iter().map(|id| (*id, problem.kind)));
        }
    }
    causes
}

fn is_down(kind: ProblemKind) -> bool {
    matches!(kind, ProblemKind::Fenced | ProblemKind::Unresponsive)
}

/// Adds a problem to the effects of its cause, or to the list if it has none.
pub(super) fn attach(
    problems: &mut Vec<Problem>,
    effect: Problem,
    cause: Option<(i32, ProblemKind)>,
) {
    let is_cause = |problem: &&mut Problem| {
        cause.is_some_and(|(id, kind)| problem.kind == kind && problem.nodes == [id])
    };
    match problems.iter_mut().find(is_cause) {
        Some(cause) => cause.effects.push(effect),
        None => problems.push(effect),
    }
}

/// Returns the cause of a problem of the quorum: the broker in the same process is down.
pub(super) fn of_voter(
    problem: &Problem,
    causes: &BTreeMap<i32, ProblemKind>,
) -> Option<(i32, ProblemKind)> {
    let id = *problem.nodes.first()?;
    Some((id, *causes.get(&id)?)).filter(|(_, kind)| is_down(*kind))
}

/// Removes the problems that the restart of a node in maintenance is expected to cause, and returns
/// a warning for each such node. Unavailable partitions are never expected.
pub(super) fn take_restarts(state: &State, problems: &mut Vec<Problem>) -> Vec<Problem> {
    let is_expected = |problem: &Problem| {
        (is_down(problem.kind)
            || matches!(
                problem.kind,
                ProblemKind::Controller | ProblemKind::UnderReplicated
            ))
            && problem
                .nodes
                .iter()
                .all(|node| state.in_maintenance().any(|id| id == *node))
    };
    let mut restarts = Vec::new();
    for id in state.in_maintenance() {
        let before = problems.len();
        problems.retain(|problem| {
            !(problem.nodes.contains(&id)
                && is_expected(problem)
                && problem.effects.iter().all(is_expected))
        });
        if problems.len() < before {
            let message = format!(
                "Node {id} is in maintenance, and is stopped or catching up. Show when the \
                 maintenance ends: ottla broker maintenance list"
            );
            restarts.push(Problem::new(ProblemKind::Restarting, Some(id), message));
        }
    }
    restarts
}
