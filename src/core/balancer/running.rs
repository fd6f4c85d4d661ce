//! The moves that are in progress: their progress, and the cancellation of those that cannot
//! complete.

use crate::automation::Triggers;
use crate::ownership::Ownership;
use crate::planner::model::{Model, Part};
use crate::planner::{DiskLimits, Planner, obstacles};
use crate::{BrokerState, Cause, DirChange, Log, Reason, Reassignment, Replica, RunningMove};

/// A move waits this long for a destination that is fenced or whose disk hangs, unless that is in
/// maintenance.
const DESTINATION_TIMEOUT_MS: u64 = 60_000;

pub(crate) struct Running {
    /// Indexes of the partitions that the balancer is moving.
    pub own: Vec<usize>,
    pub has_foreign_reassignments: bool,
    pub moves: Vec<RunningMove>,
}

#[derive(Default)]
pub(crate) struct Cancellations {
    pub reassignments: Vec<Reassignment>,
    pub dir_moves: Vec<DirChange>,
}

impl Running {
    pub fn of(model: &Model<'_>, ownership: &Ownership<'_>) -> Self {
        let mut running = Self {
            own: Vec::new(),
            has_foreign_reassignments: false,
            moves: Vec::new(),
        };
        for (index, part) in model
            .parts
            .iter()
            .enumerate()
            .filter(|(_, part)| part.is_moving())
        {
            let owns_reassignment = ownership.owns_reassignment(part);
            let is_own = owns_reassignment || ownership.owns_all_moves(part);
            running.own.extend(is_own.then_some(index));
            running.has_foreign_reassignments |=
                part.current.is_reassigning() && !owns_reassignment;
            running.moves.push(describe(part, is_own));
        }
        running
    }

    /// Cancels all of the balancer's moves, or those whose destination has failed. Reports those
    /// that are stuck.
    pub fn cancel(
        &self,
        planner: &mut Planner<'_>,
        ownership: &Ownership<'_>,
        triggers: &Triggers,
        cancels_all: bool,
    ) -> Cancellations {
        let Planner {
            model,
            obstacles,
            uncordoned,
            ..
        } = planner;
        let mut cancellations = Cancellations::default();
        for part in self.own.iter().map(|part| &model.parts[*part]) {
            for change in dir_cancellations(model, ownership, part, cancels_all) {
                // A move is cancelled by naming the current directory, which must not be cordoned.
                uncordoned.insert(change.broker);
                cancellations.dir_moves.push(change);
            }
            let replicas = &part.current.replicas;
            if !ownership.owns_reassignment(part) {
                continue;
            }
            let adding = || replicas.iter().filter(|replica| replica.is_adding);
            let in_sync = replicas
                .iter()
                .filter(|replica| replica.is_in_sync && !replica.is_adding);
            // A reassignment to fewer replicas would wait for an offline one, and keep it from
            // being replaced.
            let is_shorter = adding().count()
                < replicas
                    .iter()
                    .filter(|replica| replica.is_removing)
                    .count();
            let is_stuck = is_shorter
                && replicas
                    .iter()
                    .any(|replica| replica.is_offline && !replica.is_removing);
            let obstacle = if part.current.leader.is_none() {
                obstacles::no_leader()
            } else if !cancels_all
                && !is_stuck
                && !adding().any(|replica| has_failed(model, triggers, replica))
            {
                let Some(offline) = adding().find(|replica| replica.is_offline) else {
                    continue;
                };
                (
                    Reason::Waiting,
                    format!("Broker {}, the destination, is offline.", offline.broker),
                )
            } else if !part.tolerates_isr(in_sync.count()) {
                let message = "The move cannot be cancelled, because too few of the original \
                               replicas are in sync.";
                (Reason::Waiting, message.to_owned())
            } else {
                cancellations.reassignments.push(Reassignment {
                    partition: part.name(),
                    expected: part.current.brokers(),
                    target: None,
                });
                continue;
            };
            obstacles.add(likely_cause(model, part), obstacle, Some(part));
        }
        cancellations
    }
}

fn dir_cancellations(
    model: &Model<'_>,
    ownership: &Ownership<'_>,
    part: &Part<'_>,
    cancels_all: bool,
) -> Vec<DirChange> {
    let changes = part.current.replicas.iter().filter_map(|replica| {
        let (broker, log) = (replica.broker, replica.future_log.and(replica.log)?);
        let must_cancel = cancels_all || is_full(model, broker, replica.future_log);
        let node = model
            .node(broker)
            .filter(|_| must_cancel && ownership.owns_dir_move(part, broker))?;
        Some(DirChange {
            partition: part.name(),
            broker,
            path: node.path(log.dir).to_owned(),
        })
    });
    changes.collect()
}

/// Returns whether a new replica should be replaced by one on another broker.
fn has_failed(model: &Model<'_>, triggers: &Triggers, replica: &Replica) -> bool {
    let Some(node) = model.node(replica.broker) else {
        return true;
    };
    match node.state {
        BrokerState::Draining => true,
        BrokerState::Maintenance => false,
        BrokerState::Fenced => triggers.fenced_ms(node.id) >= DESTINATION_TIMEOUT_MS,
        BrokerState::Hanging => triggers.hanging_ms(node.id) >= DESTINATION_TIMEOUT_MS,
        BrokerState::Active | BrokerState::Cordoned => {
            replica.is_offline || is_full(model, node.id, replica.log)
        }
    }
}

fn is_full(model: &Model<'_>, broker: i32, log: Option<Log>) -> bool {
    let dir = log.and_then(|log| model.node(broker)?.dirs.get(log.dir));
    dir.is_some_and(|dir| dir.is_full || !dir.is_below(DiskLimits::of(model.cluster).cancel, 0))
}

/// Derives the cause of a running reassignment, which its directive does not record.
pub(crate) fn likely_cause(model: &Model<'_>, part: &Part<'_>) -> Cause {
    let removing = part
        .current
        .replicas
        .iter()
        .filter(|replica| replica.is_removing);
    let causes = removing.map(|replica| match model.node(replica.broker) {
        _ if replica.is_offline => Cause::Repair,
        Some(node) if node.state == BrokerState::Draining => Cause::Drain,
        _ => Cause::Load,
    });
    causes.min().unwrap_or(Cause::ReplicationFactor)
}

fn describe(part: &Part<'_>, is_own: bool) -> RunningMove {
    let replicas = &part.current.replicas;
    let adding = replicas
        .iter()
        .filter(|replica| replica.is_adding)
        .map(|replica| replica.log);
    let copies = adding.chain(
        replicas
            .iter()
            .filter_map(|replica| replica.future_log)
            .map(Some),
    );
    let original = replicas.iter().filter(|replica| !replica.is_adding);
    RunningMove {
        topic: part.topic.name.clone(),
        partition: part.current.index,
        from: original.map(|replica| replica.broker).collect(),
        to: part.current.target_replicas(),
        is_own,
        total_bytes: part.size_bytes * copies.clone().count() as u64,
        copied_bytes: copies
            .flatten()
            .map(|log| log.size_bytes.min(part.size_bytes))
            .sum(),
    }
}
