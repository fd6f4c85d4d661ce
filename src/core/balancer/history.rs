//! The balancer's recent moves: which partitions it must leave alone, and which moves the cluster
//! does not execute.

use std::collections::{HashMap, HashSet};

use ottla_base::TopicIdPartition;
use ottla_config::balancer::Directive;

use crate::Cause;
use crate::planner::model::{Model, Part};

/// Number of attempts without effect after which a move pauses.
const ATTEMPTS_MAX: u32 = 3;
const RETRY_DELAY_MS: u64 = 60_000;

#[derive(Debug, Default)]
pub(crate) struct History {
    attempts: HashMap<TopicIdPartition, Attempt>,
    /// When partitions were copied to even out the load.
    copied_ms: HashMap<TopicIdPartition, u64>,
    /// Partitions whose leader the open request has changed. Changing each one once ensures that
    /// the request ends.
    reordered: HashSet<TopicIdPartition>,
    /// When the open request to even out the load was first seen.
    requested_ms: Option<u64>,
    /// The requests to copy replicas that the previous round has observed, and the requests that
    /// its automation has added.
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

/// Each broker with the directories of its log and its future log, and the leader if the move
/// concerns it.
type Placement = (Vec<(i32, [Option<usize>; 2])>, Option<i32>);

impl History {
    pub fn observe(&mut self, model: &Model<'_>, has_request: bool, now_ms: u64) {
        let parts = if self.attempts.is_empty() {
            &[]
        } else {
            &model.parts[..]
        };
        for part in parts {
            let attempt = self.attempts.get(&part.id());
            let Some(attempt) =
                attempt.filter(|attempt| attempt.before != placement(part, attempt.cause))
            else {
                continue;
            };
            match attempt.cause {
                Cause::Load => drop(self.copied_ms.insert(part.id(), now_ms)),
                Cause::Leaders => drop(self.reordered.insert(part.id())),
                _ => {}
            }
            self.attempts.remove(&part.id());
        }
        self.attempts
            .retain(|_, attempt| now_ms < attempt.last_ms + RETRY_DELAY_MS);
        self.requested_ms = has_request.then(|| self.requested_ms.unwrap_or(now_ms));
        if !has_request {
            self.reordered.clear();
        }
        self.observe_requests(model);
        let cooldown_ms = model.cluster.settings.cooldown_ms;
        let kept_from_ms = self.requested_ms.unwrap_or(u64::MAX);
        self.copied_ms
            .retain(|_, at_ms| now_ms < *at_ms + cooldown_ms || *at_ms >= kept_from_ms);
    }

    /// Ends the cooldown if an operator has added a request. The cooldown only keeps the automation
    /// from copying back and forth.
    fn observe_requests(&mut self, model: &Model<'_>) {
        let copies =
            |directive: &&Directive| matches!(directive, Directive::Balance | Directive::Fill(_));
        let requests: Vec<_> = model
            .cluster
            .directives
            .iter()
            .filter(copies)
            .cloned()
            .collect();
        let is_new = |request: &Directive| !self.known_requests.contains(request);
        if requests.iter().any(is_new) {
            self.copied_ms.clear();
        }
        self.known_requests = requests;
    }

    pub fn record_automatic(&mut self, requests: &[Directive]) {
        self.known_requests.extend_from_slice(requests);
    }

    pub fn record(&mut self, part: &Part<'_>, cause: Cause, now_ms: u64) {
        let attempt = Attempt {
            cause,
            before: placement(part, cause),
            count: self
                .attempts
                .get(&part.id())
                .map_or(1, |attempt| attempt.count + 1),
            last_ms: now_ms,
        };
        self.attempts.insert(part.id(), attempt);
    }

    pub fn reset_attempts(&mut self) {
        self.attempts
            .values_mut()
            .for_each(|attempt| attempt.count = 0);
    }

    pub fn is_rejected(&self, partition: TopicIdPartition) -> bool {
        let attempt = self.attempts.get(&partition);
        attempt.is_some_and(|attempt| attempt.count >= ATTEMPTS_MAX)
    }

    /// Returns the partitions that are cooling down, or that the open request has copied.
    pub fn copied(&self) -> HashSet<TopicIdPartition> {
        self.copied_ms.keys().copied().collect()
    }

    pub fn copied_by_request(&self) -> HashSet<TopicIdPartition> {
        let is_of_request =
            |at_ms: u64| self.requested_ms.is_some_and(|since_ms| at_ms >= since_ms);
        let copied = self
            .copied_ms
            .iter()
            .filter(|(_, at_ms)| is_of_request(**at_ms));
        copied.map(|(partition, _)| *partition).collect()
    }

    pub fn reordered(&self) -> HashSet<TopicIdPartition> {
        self.reordered.clone()
    }
}

fn placement(part: &Part<'_>, cause: Cause) -> Placement {
    let replicas = part.current.replicas.iter();
    let dirs = replicas.map(|replica| {
        let logs = [replica.log, replica.future_log];
        (replica.broker, logs.map(|log| log.map(|log| log.dir)))
    });
    (
        dirs.collect(),
        part.current.leader.filter(|_| cause == Cause::Leaders),
    )
}
