//! Selects the planned moves that start now.
//!
//! A move needs a slot on each broker that sends or receives a copy, or that becomes the leader.
//! The running moves occupy their slots first. The planned moves take the remaining ones in the
//! order of their priority.
//!
//! A *move* changes the replicas, a log directory or the leader of one partition (`Part`). A *slot*
//! is a unit of a broker's limit for concurrent moves in one `Role`. A *repair* is a move that
//! replaces an offline replica. An *obstacle* is a reason for a delay that the operator sees.

use std::collections::BTreeMap;

use crate::history::History;
use crate::ownership::Ownership;
use crate::planner::model::{Model, Part};
use crate::planner::obstacles::Obstacle;
use crate::planner::{PlannedMove, Planner};
use crate::running::{Running, likely_cause};
use crate::{Cause, Move, Reason};

/// Number of copies that a broker sends at once, and that it receives.
const COPIES_MAX: usize = 4;
/// Replaces [`COPIES_MAX`] for copies that together are smaller than [`SMALL_BYTES`]. It also
/// limits the number of leaders that a broker gains in one round.
const SMALL_MOVES_MAX: usize = 50;
const SMALL_BYTES: u64 = 256 << 20;
/// Keeps the lists of throttled replicas below Kafka's limit of 32,767 characters for a value.
const MOVES_MAX: usize = 500;
/// Number of repairs that may run even if other moves have reached [`MOVES_MAX`].
const RESERVED_REPAIRS: usize = 100;

/// The function of a broker in a move.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    Source,
    Destination,
    NewLeader,
    /// A coordinator is unavailable while it loads, so a broker gets one at a time.
    NewCoordinator,
}

/// The slots of the running moves and of those that have been admitted so far.
#[derive(Default)]
struct Occupancy {
    all: Slots,
    /// Repairs compete only with each other, because other moves may be numerous and slow.
    repairs: Slots,
}

/// The slots that a set of moves occupies.
#[derive(Default)]
struct Slots {
    move_count: usize,
    by_broker: BTreeMap<(i32, Role), Usage>,
}

/// Number and total size of the moves in which one broker has one role.
#[derive(Clone, Copy, Default)]
struct Usage {
    count: usize,
    size_bytes: u64,
}

/// Returns the moves to start. `moves` must be in the order of their priority.
pub(crate) fn admit(
    planner: &mut Planner<'_>,
    moves: &[PlannedMove],
    running: &Running,
    ownership: &Ownership<'_>,
    history: &History,
) -> Vec<PlannedMove> {
    let model = &planner.model;
    let mut occupancy = Occupancy::default();
    for part in running.owned_parts(model) {
        occupancy.take(
            likely_cause(model, part),
            &running_roles(part),
            part.size_bytes,
        );
    }

    // Copies change leaders too, so elections come last. `Cause` is ordered from the most urgent to
    // the least, and all causes before `Leaders` may copy data.
    let has_planned_copies = moves
        .iter()
        .any(|(_, change)| change.cause < Cause::Leaders);
    let is_copying = !running.owned.is_empty() || has_planned_copies;

    let mut started = Vec::new();
    for (index, change) in moves {
        let is_full = occupancy.is_full(change.cause);
        let waits_for_copies = change.cause == Cause::Leaders && is_copying;
        // The moves are sorted by priority, so the same condition would stop all later ones.
        if is_full || waits_for_copies {
            break;
        }

        let part = &model.parts[*index];
        let roles = planned_roles(part, change);
        if let Some(obstacle) = obstacle_to_start(model, history, part, &roles) {
            planner.obstacles.add(change.cause, obstacle, Some(part));
            continue;
        }

        // These two waits end by themselves, so they are not reported. The cleanup deletes the
        // record of the partition's previous move; only then is the observation certain to show its
        // outcome.
        if ownership.awaits_cleanup(part)
            || !occupancy.has_room(change.cause, &roles, part.size_bytes)
        {
            continue;
        }

        occupancy.take(change.cause, &roles, part.size_bytes);
        started.push((*index, change.clone()));
    }

    started
}

/// Returns why a move cannot start, even if its slots are free.
fn obstacle_to_start(
    model: &Model<'_>,
    history: &History,
    part: &Part<'_>,
    roles: &[(i32, Role)],
) -> Option<Obstacle> {
    if history.is_rejected(part.id()) {
        let message = "The move has been requested repeatedly without effect. The log of the \
                       balancer has the error.";
        return Some((Reason::Rejected, message.to_owned()));
    }

    // Without the configs of a broker, the balancer cannot set its throttle rates.
    for (id, _) in roles {
        let broker = model.cluster.brokers.get(id);
        let has_responded = broker.is_some_and(|broker| broker.configs.is_some());
        if !has_responded {
            return Some((Reason::Waiting, format!("Broker {id} does not respond.")));
        }
    }

    None
}

/// Returns the brokers of the move that is running for a partition, with their roles.
fn running_roles(part: &Part<'_>) -> Vec<(i32, Role)> {
    let destinations = part
        .current
        .replicas
        .iter()
        .filter(|replica| replica.is_adding || replica.future_log.is_some())
        .map(|replica| replica.broker);
    copy_roles(part, destinations)
}

/// Returns the brokers of a planned move, with their roles.
fn planned_roles(part: &Part<'_>, change: &Move) -> Vec<(i32, Role)> {
    if change.cause != Cause::Leaders {
        return copy_roles(part, change.added().chain(change.dir_moves()));
    }

    // The leader of a partition of an internal topic is a coordinator, which has to load its state.
    let role = if ottla_base::ids::is_internal_topic(&change.topic) {
        Role::NewCoordinator
    } else {
        Role::NewLeader
    };
    match change.to.first() {
        Some(leader) => vec![(*leader, role)],
        None => Vec::new(),
    }
}

fn copy_roles(part: &Part<'_>, destinations: impl Iterator<Item = i32>) -> Vec<(i32, Role)> {
    let mut roles = Vec::new();
    for destination in destinations {
        // A move between log directories reads the local log, so the leader sends nothing.
        let is_local = part
            .replica(destination)
            .is_some_and(|replica| !replica.is_adding);
        if !is_local && let Some(leader) = part.current.leader {
            roles.push((leader, Role::Source));
        }
        roles.push((destination, Role::Destination));
    }
    roles
}

impl Occupancy {
    /// Returns whether the limit for the whole cluster admits no further move with this cause.
    fn is_full(&self, cause: Cause) -> bool {
        let is_reserved = cause == Cause::Repair && self.repairs.move_count < RESERVED_REPAIRS;
        self.all.move_count >= MOVES_MAX && !is_reserved
    }

    /// Returns whether the moves with which a move competes leave it a slot on each of its brokers.
    fn has_room(&self, cause: Cause, roles: &[(i32, Role)], size_bytes: u64) -> bool {
        let competing = match cause {
            Cause::Repair => &self.repairs,
            _ => &self.all,
        };
        competing.has_room(roles, size_bytes)
    }

    fn take(&mut self, cause: Cause, roles: &[(i32, Role)], size_bytes: u64) {
        self.all.take(roles, size_bytes);
        if cause == Cause::Repair {
            self.repairs.take(roles, size_bytes);
        }
    }
}

impl Slots {
    /// Returns whether each broker of a move has a free slot for its role.
    fn has_room(&self, roles: &[(i32, Role)], size_bytes: u64) -> bool {
        roles.iter().all(|&(broker, role)| {
            let usage = self.by_broker.get(&(broker, role));
            usage
                .copied()
                .unwrap_or_default()
                .has_room(role, size_bytes)
        })
    }

    /// Occupies the slots of one move.
    fn take(&mut self, roles: &[(i32, Role)], size_bytes: u64) {
        self.move_count += 1;

        for role in roles {
            let usage = self.by_broker.entry(*role).or_default();
            usage.count += 1;
            usage.size_bytes += size_bytes;
        }
    }
}

impl Usage {
    fn has_room(self, role: Role, size_bytes: u64) -> bool {
        match role {
            Role::NewCoordinator => self.count == 0,
            Role::NewLeader => self.count < SMALL_MOVES_MAX,
            Role::Source | Role::Destination if self.count < COPIES_MAX => true,
            Role::Source | Role::Destination => {
                self.count < SMALL_MOVES_MAX && self.size_bytes + size_bytes < SMALL_BYTES
            }
        }
    }
}
