//! The balancer's recent moves: which partitions must not move again yet, and which moves the
//! cluster does not execute.
//!
//! A started move is an [`Attempt`] until an observation shows that the placement of its partition
//! has changed. After several attempts without effect, the move counts as *rejected* and pauses.
//!
//! A partition that was copied to even out the load begins its *cooldown*: it is not copied for
//! that purpose again for `ottla.balancer.cooldown.ms`.
//!
//! A *directive* is a dynamic config that holds state of the balancer. A *request* is a directive
//! that asks for balancing, such as `Directive::Balance`. An operator or the *automation*
//! (`ottla.balancer.auto`) writes it, and it is *open* until the balancer deletes it.

use std::collections::{HashMap, HashSet};

use ottla_base::TopicIdPartition;
use ottla_config::balancer::Directive;

use crate::Cause;
use crate::planner::model::{Model, Part};

/// Number of attempts without effect after which a move pauses.
const ATTEMPTS_MAX: u32 = 3;
/// An attempt is forgotten after this time, so a paused move starts again.
const RETRY_DELAY_MS: u64 = 60_000;

#[derive(Debug, Default)]
pub(crate) struct History {
    attempts: HashMap<TopicIdPartition, Attempt>,
    /// When partitions were copied to even out the load.
    copied_ms: HashMap<TopicIdPartition, u64>,
    /// Partitions whose leader has been changed for the open request. Each leader changes at most
    /// once for a request, which ensures that the request ends.
    reordered: HashSet<TopicIdPartition>,

    /// When the open request to even out the load was first seen.
    requested_ms: Option<u64>,
    /// The requests that the previous round has observed or that its automation has added. Any
    /// other request to copy replicas must be a new request of an operator.
    known_requests: Vec<Directive>,
}

/// A move whose effect has not been observed yet.
#[derive(Debug)]
struct Attempt {
    cause: Cause,
    before: Placement,
    count: u32,
    last_ms: u64,
}

/// The state of a partition that a move is expected to change.
#[derive(Debug, PartialEq, Eq)]
struct Placement {
    replicas: Vec<ReplicaPlacement>,
    /// `None` unless the purpose of the move is a new leader.
    leader: Option<i32>,
}

#[derive(Debug, PartialEq, Eq)]
struct ReplicaPlacement {
    broker: i32,
    dir: Option<usize>,
    future_dir: Option<usize>,
}

impl History {
    /// Updates the history from a new observation. `has_request` is true while a request to even
    /// out the load is open.
    pub fn observe(&mut self, model: &Model<'_>, has_request: bool, now_ms: u64) {
        self.complete_attempts(model, now_ms);
        self.attempts
            .retain(|_, attempt| now_ms < attempt.last_ms + RETRY_DELAY_MS);

        if has_request {
            self.requested_ms.get_or_insert(now_ms);
        } else {
            self.requested_ms = None;
            self.reordered.clear();
        }
        self.observe_requests(model);

        // A request copies each partition at most once, even if it takes longer than the cooldown.
        let cooldown_ms = model.cluster.settings.cooldown_ms;
        let requested_ms = self.requested_ms;
        self.copied_ms.retain(|_, at_ms| {
            let is_cooling_down = now_ms < *at_ms + cooldown_ms;
            let is_from_open_request = requested_ms.is_some_and(|since_ms| *at_ms >= since_ms);
            is_cooling_down || is_from_open_request
        });
    }

    /// Removes the attempts that have had an effect, and records their partitions as moved.
    fn complete_attempts(&mut self, model: &Model<'_>, now_ms: u64) {
        if self.attempts.is_empty() {
            return;
        }

        for part in &model.parts {
            let id = part.id();
            let Some(attempt) = self.attempts.get(&id) else {
                continue;
            };
            if attempt.before == Placement::of(part, attempt.cause) {
                continue;
            }

            if attempt.cause == Cause::Load {
                self.copied_ms.insert(id, now_ms);
            } else if attempt.cause == Cause::Leaders {
                self.reordered.insert(id);
            }
            self.attempts.remove(&id);
        }
    }

    /// Ends the cooldown if an operator has added a request. The cooldown only keeps the automation
    /// from copying back and forth.
    fn observe_requests(&mut self, model: &Model<'_>) {
        let requests: Vec<_> = model
            .cluster
            .directives
            .iter()
            .filter(|directive| matches!(directive, Directive::Balance | Directive::Fill(_)))
            .cloned()
            .collect();

        let is_new = |request: &Directive| !self.known_requests.contains(request);
        if requests.iter().any(is_new) {
            self.copied_ms.clear();
        }

        self.known_requests = requests;
    }

    /// Records the requests of the automation, so that they do not end the cooldown.
    pub fn record_automatic(&mut self, requests: &[Directive]) {
        self.known_requests.extend_from_slice(requests);
    }

    /// Records an attempt to move a partition.
    pub fn record(&mut self, part: &Part<'_>, cause: Cause, now_ms: u64) {
        let earlier = self.attempts.get(&part.id());
        let earlier_count = earlier.map_or(0, |attempt| attempt.count);

        let attempt = Attempt {
            cause,
            before: Placement::of(part, cause),
            count: earlier_count + 1,
            last_ms: now_ms,
        };
        self.attempts.insert(part.id(), attempt);
    }

    /// Resets the counts after an Admin request has failed, which does not show that the cluster
    /// rejects a move. It keeps the attempts, because they may still have an effect.
    pub fn reset_attempts(&mut self) {
        for attempt in self.attempts.values_mut() {
            attempt.count = 0;
        }
    }

    /// Returns whether the move of a partition pauses, because its attempts had no effect.
    pub fn is_rejected(&self, partition: TopicIdPartition) -> bool {
        self.attempts
            .get(&partition)
            .is_some_and(|attempt| attempt.count >= ATTEMPTS_MAX)
    }

    /// Returns the partitions that are cooling down, or that the open request has copied.
    pub fn copied(&self) -> HashSet<TopicIdPartition> {
        self.copied_ms.keys().copied().collect()
    }

    /// Returns the partitions that the open request has copied.
    pub fn copied_by_request(&self) -> HashSet<TopicIdPartition> {
        let Some(requested_ms) = self.requested_ms else {
            return HashSet::new();
        };

        self.copied_ms
            .iter()
            .filter(|(_, at_ms)| **at_ms >= requested_ms)
            .map(|(partition, _)| *partition)
            .collect()
    }

    /// Returns the partitions whose leader the open request has changed.
    pub fn reordered(&self) -> HashSet<TopicIdPartition> {
        self.reordered.clone()
    }
}

impl Placement {
    fn of(part: &Part<'_>, cause: Cause) -> Self {
        let replicas = part
            .current
            .replicas
            .iter()
            .map(|replica| ReplicaPlacement {
                broker: replica.broker,
                dir: replica.log.map(|log| log.dir),
                future_dir: replica.future_log.map(|log| log.dir),
            })
            .collect();
        // For a copy, an unrelated leader change must not look like the effect of the move.
        let leader = match cause {
            Cause::Leaders => part.current.leader,
            _ => None,
        };

        Self { replicas, leader }
    }
}
