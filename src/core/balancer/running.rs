//! The moves that are in progress: their progress, and the cancellation of those that cannot
//! complete.
//!
//! A *move* is a reassignment of a partition (`Part`), or a move between log directories. The
//! balancer *owns* the moves that it has recorded in a *directive*, which is a dynamic config.
//! Those of other tools are *foreign*, and it never cancels them. A *destination* is a broker or
//! directory that receives a copy. An *obstacle* tells the operator why a move is stuck.

use crate::automation::Triggers;
use crate::ownership::Ownership;
use crate::planner::model::{Model, Part};
use crate::planner::obstacles::{self, Obstacle};
use crate::planner::{DiskLimits, Planner};
use crate::{BrokerState, Cause, DirChange, Log, Reason, Reassignment, Replica, RunningMove};

/// A move waits this long for a destination that is fenced or whose disk hangs. For a destination
/// in maintenance, it waits without a limit.
const DESTINATION_TIMEOUT_MS: u64 = 60_000;

/// The reassignments and the moves between log directories that are in progress.
pub(crate) struct Running {
    /// Indexes of the partitions that the balancer is moving.
    pub owned: Vec<usize>,
    pub has_foreign_reassignments: bool,
    /// The progress of all moves, including those of other tools.
    pub moves: Vec<RunningMove>,
}

/// Selects which of the balancer's moves are cancelled.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cancel {
    All,
    /// Only the moves that cannot complete, for example because the destination is full.
    Failed,
}

/// The changes that cancel running moves.
#[derive(Default)]
pub(crate) struct Cancellations {
    pub reassignments: Vec<Reassignment>,
    pub dir_moves: Vec<DirChange>,
}

impl Running {
    pub fn of(model: &Model<'_>, ownership: &Ownership<'_>) -> Self {
        let mut running = Self {
            owned: Vec::new(),
            has_foreign_reassignments: false,
            moves: Vec::new(),
        };

        for (index, part) in model.parts.iter().enumerate() {
            if !part.is_moving() {
                continue;
            }

            let owns_reassignment = ownership.owns_reassignment(part);
            if part.current.is_reassigning() && !owns_reassignment {
                running.has_foreign_reassignments = true;
            }

            // An own reassignment counts even if another tool also moves a replica between
            // directories. The second test covers partitions that only move between directories.
            let is_own = owns_reassignment || ownership.owns_all_moves(part);
            if is_own {
                running.owned.push(index);
            }
            running.moves.push(describe(part, is_own));
        }

        running
    }

    /// Returns the partitions that the balancer is moving.
    pub fn owned_parts<'m, 'a>(&self, model: &'m Model<'a>) -> impl Iterator<Item = &'m Part<'a>> {
        self.owned.iter().map(|index| &model.parts[*index])
    }

    /// Returns the changes that cancel the selected moves, and reports the moves that are stuck.
    pub fn cancel(
        &self,
        planner: &mut Planner<'_>,
        ownership: &Ownership<'_>,
        triggers: &Triggers,
        selection: Cancel,
    ) -> Cancellations {
        let model = &planner.model;
        let mut cancellations = Cancellations::default();

        for part in self.owned_parts(model) {
            for change in dir_cancellations(model, ownership, part, selection) {
                // A move is cancelled by naming the current directory, which must not be cordoned.
                planner.uncordoned.insert(change.broker);
                cancellations.dir_moves.push(change);
            }

            if !ownership.owns_reassignment(part) {
                continue;
            }
            match review_reassignment(model, triggers, part, selection) {
                Verdict::Continue => {}
                Verdict::Cancel => cancellations.reassignments.push(Reassignment {
                    partition: part.name(),
                    expected: part.current.brokers(),
                    target: None,
                }),
                Verdict::Blocked(obstacle) => {
                    let cause = likely_cause(model, part);
                    planner.obstacles.add(cause, obstacle, Some(part));
                }
            }
        }

        cancellations
    }
}

/// The decision about a running reassignment.
enum Verdict {
    Continue,
    Cancel,
    /// It makes no progress or should be cancelled, but has to keep running.
    Blocked(Obstacle),
}

/// Decides whether one of the balancer's reassignments continues. After a cancellation, a later
/// round can plan the move again with another destination.
fn review_reassignment(
    model: &Model<'_>,
    triggers: &Triggers,
    part: &Part<'_>,
    selection: Cancel,
) -> Verdict {
    // Nothing is copied without a leader, so the reassignment waits, even if it should be
    // cancelled.
    if part.current.leader.is_none() {
        return Verdict::Blocked(obstacles::no_leader());
    }

    let has_failed_destination = part
        .adding()
        .any(|replica| has_failed(model, triggers, replica));
    let should_cancel =
        selection == Cancel::All || is_stuck_shrinking(part) || has_failed_destination;
    if !should_cancel {
        let Some(offline) = part.adding().find(|replica| replica.is_offline) else {
            return Verdict::Continue;
        };
        let message = format!("Broker {}, the destination, is offline.", offline.broker);
        return Verdict::Blocked((Reason::Waiting, message));
    }

    // A cancellation removes the new replicas, also from the ISR.
    let remaining_isr = part.originals().filter(|replica| replica.is_in_sync);
    if !part.tolerates_isr(remaining_isr.count()) {
        let message =
            "The move cannot be cancelled, because too few of the original replicas are in sync.";
        return Verdict::Blocked((Reason::Waiting, message.to_owned()));
    }

    Verdict::Cancel
}

/// Returns whether a reassignment to fewer replicas keeps an offline one. The reassignment would
/// wait for that replica, and prevent its replacement.
fn is_stuck_shrinking(part: &Part<'_>) -> bool {
    let is_shrinking = part.adding().count() < part.removing().count();
    let keeps_offline_replica = part
        .current
        .replicas
        .iter()
        .any(|replica| replica.is_offline && !replica.is_removing);
    is_shrinking && keeps_offline_replica
}

/// Returns the changes that cancel the balancer's moves of a partition between log directories: all
/// of them, or those whose destination is full.
fn dir_cancellations(
    model: &Model<'_>,
    ownership: &Ownership<'_>,
    part: &Part<'_>,
    selection: Cancel,
) -> Vec<DirChange> {
    let mut changes = Vec::new();

    for replica in &part.current.replicas {
        let broker = replica.broker;
        if replica.future_log.is_none() || !ownership.owns_dir_move(part, broker) {
            continue;
        }

        let must_cancel = selection == Cancel::All || is_full(model, broker, replica.future_log);
        if must_cancel
            && let Some(log) = replica.log
            && let Some(node) = model.node(broker)
        {
            changes.push(DirChange {
                partition: part.name(),
                broker,
                path: node.path(log.dir).to_owned(),
            });
        }
    }

    changes
}

/// Returns whether a new replica should be replaced by one on another broker.
fn has_failed(model: &Model<'_>, triggers: &Triggers, replica: &Replica) -> bool {
    // The broker is unknown, so the copy cannot complete.
    let Some(node) = model.node(replica.broker) else {
        return true;
    };

    match node.state {
        // The replica would have to leave the broker again.
        BrokerState::Draining => true,
        // The operator has announced that the broker returns.
        BrokerState::Maintenance => false,
        BrokerState::Fenced => triggers.fenced_ms(node.id) >= DESTINATION_TIMEOUT_MS,
        BrokerState::Hanging => triggers.hanging_ms(node.id) >= DESTINATION_TIMEOUT_MS,
        BrokerState::Active | BrokerState::Cordoned => {
            replica.is_offline || is_full(model, node.id, replica.log)
        }
    }
}

/// Returns whether the directory of a log is so full that moves to it are cancelled.
fn is_full(model: &Model<'_>, broker: i32, log: Option<Log>) -> bool {
    // A directory that the broker has not reported is no reason to cancel.
    let Some(dir) = log.and_then(|log| model.node(broker)?.dirs.get(log.dir)) else {
        return false;
    };

    let limits = DiskLimits::of(model.cluster);
    dir.is_full || !dir.is_below(limits.cancel, 0)
}

/// Derives the cause of a running reassignment, which its directive does not record.
pub(crate) fn likely_cause(model: &Model<'_>, part: &Part<'_>) -> Cause {
    let cause_of_removal = |replica: &Replica| {
        if replica.is_offline {
            return Cause::Repair;
        }
        match model.node(replica.broker) {
            Some(node) if node.state == BrokerState::Draining => Cause::Drain,
            _ => Cause::Load,
        }
    };

    // A reassignment that removes no replica raises the replication factor.
    let most_urgent = part.removing().map(cause_of_removal).min();
    most_urgent.unwrap_or(Cause::ReplicationFactor)
}

/// Returns the progress of a move. Each new replica and each future log is one copy of the whole
/// partition.
fn describe(part: &Part<'_>, is_own: bool) -> RunningMove {
    let new_logs = part
        .adding()
        .map(|replica| replica.log.map_or(0, |log| log.size_bytes));
    let future_logs = part
        .current
        .replicas
        .iter()
        .filter_map(|replica| replica.future_log)
        .map(|log| log.size_bytes);

    let mut total_bytes = 0;
    let mut copied_bytes = 0;
    for size_bytes in new_logs.chain(future_logs) {
        total_bytes += part.size_bytes;
        // The size of the partition ignores future logs, so such a copy may be larger than it.
        copied_bytes += size_bytes.min(part.size_bytes);
    }

    RunningMove {
        topic: part.topic.name.clone(),
        partition: part.current.index,
        from: part.originals().map(|replica| replica.broker).collect(),
        to: part.current.target_replicas(),
        is_own,
        total_bytes,
        copied_bytes,
    }
}
