//! Selects the planned moves that start now.

use std::collections::BTreeMap;

use crate::history::History;
use crate::ownership::Ownership;
use crate::planner::Planner;
use crate::planner::model::Part;
use crate::running::{Running, likely_cause};
use crate::{Cause, Move, Reason};

/// Number of copies that a broker sends at once, and that it receives.
const COPIES_MAX: usize = 4;
/// The same for copies that together are smaller than [`SMALL_BYTES`], and for elections in one
/// round.
const SMALL_MOVES_MAX: usize = 50;
const SMALL_BYTES: u64 = 256 << 20;
/// Keeps the lists of throttled replicas below Kafka's limit of 32,767 characters for a value.
const MOVES_MAX: usize = 500;
/// Number of repairs that may run even if other moves have reached [`MOVES_MAX`].
const RESERVED_REPAIRS: usize = 100;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    Source,
    Destination,
    NewLeader,
    /// A coordinator is unavailable while it loads, so a broker gets one at a time.
    NewCoordinator,
}

/// Number and bytes of the moves in which each broker has a role.
#[derive(Default)]
struct Slots(BTreeMap<(i32, Role), (usize, u64)>);

/// Returns the moves to start, out of `moves` in the order of their priority.
pub(crate) fn admit(
    planner: &mut Planner<'_>,
    moves: &[(usize, Move)],
    running: &Running,
    ownership: &Ownership<'_>,
    history: &History,
) -> Vec<(usize, Move)> {
    let Planner {
        model, obstacles, ..
    } = planner;
    // Repairs compete only with each other, because other moves may be numerous and slow.
    let (mut slots, mut repair_slots, mut repairs) = (Slots::default(), Slots::default(), 0);
    for part in running.own.iter().map(|part| &model.parts[*part]) {
        let copies = part
            .current
            .replicas
            .iter()
            .filter(|replica| replica.is_adding || replica.future_log.is_some());
        let roles = copy_roles(part, copies.map(|replica| replica.broker));
        slots.take(&roles, part.size_bytes);
        if likely_cause(model, part) == Cause::Repair {
            repair_slots.take(&roles, part.size_bytes);
            repairs += 1;
        }
    }
    // Copies change leaders too, so elections come last.
    let is_copying = !running.own.is_empty()
        || moves
            .iter()
            .any(|(_, change)| change.cause < Cause::Leaders);
    let mut started = Vec::new();
    for (index, change) in moves {
        let part = &model.parts[*index];
        let is_repair = change.cause == Cause::Repair;
        let is_reserved = is_repair && repairs < RESERVED_REPAIRS;
        let is_full = running.own.len() + started.len() >= MOVES_MAX && !is_reserved;
        if is_full || (change.cause == Cause::Leaders && is_copying) {
            break;
        }
        let competing = if is_repair { &repair_slots } else { &slots };
        let roles = roles(part, change);
        let is_unresponsive = |id: &i32| {
            model
                .cluster
                .brokers
                .get(id)
                .is_none_or(|broker| broker.configs.is_none())
        };
        if history.is_rejected(part.id()) {
            let message = "The move has been requested repeatedly without effect. The log of the \
                           balancer has the error.";
            obstacles.add(
                change.cause,
                (Reason::Rejected, message.to_owned()),
                Some(part),
            );
        } else if let Some(id) = roles.iter().map(|role| role.0).find(is_unresponsive) {
            let message = format!("Broker {id} does not respond.");
            obstacles.add(change.cause, (Reason::Waiting, message), Some(part));
        } else if !ownership.awaits_cleanup(part) && competing.has_room(&roles, part.size_bytes) {
            slots.take(&roles, part.size_bytes);
            if is_repair {
                repair_slots.take(&roles, part.size_bytes);
                repairs += 1;
            }
            started.push((*index, change.clone()));
        }
    }
    started
}

fn roles(part: &Part<'_>, change: &Move) -> Vec<(i32, Role)> {
    if change.cause == Cause::Leaders {
        let is_coordinator = ottla_base::ids::is_internal_topic(&change.topic);
        let role = if is_coordinator {
            Role::NewCoordinator
        } else {
            Role::NewLeader
        };
        return change
            .to
            .iter()
            .take(1)
            .map(|leader| (*leader, role))
            .collect();
    }
    copy_roles(part, change.added().chain(change.dir_moves()))
}

fn copy_roles(part: &Part<'_>, destinations: impl Iterator<Item = i32>) -> Vec<(i32, Role)> {
    let mut roles = Vec::new();
    for destination in destinations {
        let is_local = part
            .replica(destination)
            .is_some_and(|replica| !replica.is_adding);
        roles.extend(
            part.current
                .leader
                .filter(|_| !is_local)
                .map(|leader| (leader, Role::Source)),
        );
        roles.push((destination, Role::Destination));
    }
    roles
}

impl Slots {
    fn has_room(&self, roles: &[(i32, Role)], size_bytes: u64) -> bool {
        roles.iter().all(|role| {
            let (count, bytes) = self.0.get(role).copied().unwrap_or_default();
            match role.1 {
                Role::NewCoordinator => count == 0,
                Role::NewLeader => count < SMALL_MOVES_MAX,
                Role::Source | Role::Destination => {
                    count < COPIES_MAX
                        || (count < SMALL_MOVES_MAX && bytes + size_bytes < SMALL_BYTES)
                }
            }
        })
    }

    fn take(&mut self, roles: &[(i32, Role)], size_bytes: u64) {
        for role in roles {
            let (count, bytes) = self.0.entry(*role).or_default();
            *count += 1;
            *bytes += size_bytes;
        }
    }
}
