//! Attribution of missing replicas and voters to the node that causes them, so that one failure is
//! one problem.
//!
//! If a broker is down, for example, its under-replicated partitions are listed as *effects* of
//! that problem. A node is *in maintenance* if an operator has announced its restart. The problems
//! that a restart normally causes are then only a warning.

use std::collections::BTreeMap;

use super::{Problem, ProblemKind, State};

/// The problem of a node that explains other problems.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Cause {
    node: i32,
    kind: ProblemKind,
}

/// Returns the kind of problem that explains the missing replicas of each node.
pub(super) fn by_node(state: &State, problems: &[Problem]) -> BTreeMap<i32, ProblemKind> {
    let mut causes: BTreeMap<_, _> = state
        .in_maintenance()
        .map(|id| (id, ProblemKind::Restarting))
        .collect();

    // Later insertions replace earlier ones, so the first problem of a node takes precedence.
    for problem in problems.iter().rev() {
        let is_disk_fault = matches!(
            problem.kind,
            ProblemKind::UnwritableDir | ProblemKind::HangingDir
        );
        if is_down(problem.kind) || is_disk_fault {
            causes.extend(problem.nodes.iter().map(|id| (*id, problem.kind)));
        }
    }

    causes
}

fn is_down(kind: ProblemKind) -> bool {
    matches!(kind, ProblemKind::Fenced | ProblemKind::Unresponsive)
}

/// Adds a problem to the effects of its cause, or to the list if it has none.
pub(super) fn attach(problems: &mut Vec<Problem>, effect: Problem, cause: Option<Cause>) {
    if let Some(Cause { node, kind }) = cause
        && let Some(parent) = problems
            .iter_mut()
            .find(|problem| problem.kind == kind && problem.nodes == [node])
    {
        parent.effects.push(effect);
    } else {
        problems.push(effect);
    }
}

/// Returns the cause to which the missing replicas of a partition are attributed. Of several nodes,
/// one that is not in maintenance is preferred, because its absence is the unexpected one.
pub(super) fn of_replicas(
    state: &State,
    missing: &[i32],
    causes: &BTreeMap<i32, ProblemKind>,
) -> Option<Cause> {
    let mut candidates = Vec::new();
    for &node in missing {
        // A missing replica without a cause is a problem of its own.
        let kind = *causes.get(&node)?;
        candidates.push(Cause { node, kind });
    }

    candidates
        .into_iter()
        .min_by_key(|cause| (state.is_in_maintenance(cause.node), cause.node))
}

/// Returns the cause of a problem of the quorum: the broker in the same process is down.
pub(super) fn of_voter(problem: &Problem, causes: &BTreeMap<i32, ProblemKind>) -> Option<Cause> {
    let node = *problem.nodes.first()?;
    let kind = *causes.get(&node)?;
    is_down(kind).then_some(Cause { node, kind })
}

/// Removes the problems that the restart of a node in maintenance is expected to cause, and returns
/// a warning for each such node.
pub(super) fn take_restarts(state: &State, problems: &mut Vec<Problem>) -> Vec<Problem> {
    let mut restarts = Vec::new();
    for id in state.in_maintenance() {
        let is_due_to_restart = |problem: &Problem| {
            problem.nodes.contains(&id)
                && is_expected(state, problem)
                && problem
                    .effects
                    .iter()
                    .all(|effect| is_expected(state, effect))
        };
        let count_before = problems.len();
        problems.retain(|problem| !is_due_to_restart(problem));

        if problems.len() < count_before {
            let message = format!(
                "Node {id} is in maintenance, and is stopped or catching up. Show when the \
                 maintenance ends: ottla broker maintenance list"
            );
            restarts.push(Problem::new(ProblemKind::Restarting, Some(id), message));
        }
    }
    restarts
}

/// Returns whether the restart of nodes in maintenance explains a problem. Unavailable partitions
/// are never expected.
fn is_expected(state: &State, problem: &Problem) -> bool {
    let is_normal_in_restart = is_down(problem.kind)
        || matches!(
            problem.kind,
            ProblemKind::Controller | ProblemKind::UnderReplicated
        );
    is_normal_in_restart && problem.nodes.iter().all(|id| state.is_in_maintenance(*id))
}
