//! Schedule for resolving the regular expressions of a group, and processing of the results.
//!
//! A *resolution* matches all expressions of one group against the topic names:
//!
//! 1. A heartbeat finds that a resolution is due, and queues it. There is no timer.
//! 2. The runtime keeps a `NextResolutions` command pending. [`Resolutions`] answers it with the
//!    queued resolutions, which the runtime runs on a blocking thread.
//! 3. The runtime submits the result, and `regexes_resolved` writes it.
//!
//! The group keeps two results per expression. `details.regexes` has the topics that members are
//! assigned from; it is filtered by permissions and stored in records. `details.matches` has all
//! matching names and is kept in memory, so that the next resolution only matches new topics.
//!
//! The *runtime* is the async code that drives the coordinator's state machine, which must not
//! block. A *version* of the topic metadata is an offset in the metadata log. The *metadata hash*
//! covers the topics that the group subscribes to; a change of it requires a new group epoch.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use super::group::ConsumerGroup;
use super::regex::{Matches, RegexResolution, ResolutionResult, StoredRegex};
use crate::command::{ConsumerHeartbeat, Response};
use crate::machine::{Now, Outcome, Token};
use crate::modern_group::GroupOutcome;
use crate::modern_group::metadata_hash;
use crate::modern_group::topics::Topics;
use crate::records::Record;
use crate::shard::GroupShard;

/// Minimum interval between two resolutions of the same expressions; a constant in Kafka.
const INTERVAL_MIN_MS: i64 = 10_000;

/// Resolutions that are queued for the runtime or in progress.
#[derive(Debug, Default)]
pub(crate) struct Resolutions {
    /// Groups with a queued or running resolution. Each group has at most one.
    running: HashSet<Arc<str>>,
    /// Resolutions that the runtime has not received yet.
    ready: Vec<RegexResolution>,
    /// Pending request of the runtime for the next resolutions.
    worker: Option<Token>,
}

impl Resolutions {
    /// Stores the runtime's request for the next resolutions.
    pub fn wait(&mut self, worker: Token) {
        self.worker = Some(worker);
    }

    /// Sends the queued regular expressions to the runtime for resolution, if it is waiting for
    /// them.
    pub fn deliver(&mut self, outcome: &mut Outcome<GroupShard>) {
        if !self.ready.is_empty()
            && let Some(worker) = self.worker.take()
        {
            let ready = std::mem::take(&mut self.ready);
            let response = Response::ResolveRegexes(ready);
            outcome.responses.push((worker, response));
        }
    }

    /// Takes the pending request of the runtime, which the caller must answer.
    pub fn unloaded(&mut self) -> Option<Token> {
        self.worker.take()
    }
}

impl GroupShard {
    /// Starts a resolution of the group's expressions if the heartbeat shows that one is due.
    pub(super) fn refresh_regexes(&mut self, id: &Arc<str>, request: &ConsumerHeartbeat, now: Now) {
        // One resolution per group at a time. A later heartbeat catches up on what the running one
        // misses.
        if self.resolutions.running.contains(id) {
            return;
        }

        // The heartbeat's records are not replayed yet, so the request takes precedence over the
        // stored member.
        let group = self.consumer.groups.get(id);
        let member = group.and_then(|group| group.member(&request.member_id));
        let stored_regex = member.and_then(|member| member.details.regex.as_deref());
        let regex = request.topic_regex.as_deref().or(stored_regex);
        let member_regex = regex.filter(|regex| !regex.is_empty());

        let mut regexes = BTreeMap::new();
        if let Some(group) = group {
            let refresh_interval_ms = self.managed_config(id).consumer.regex_refresh_interval_ms;
            let schedule = Schedule {
                group,
                topics: &self.topics,
                refresh_interval_ms: refresh_interval_ms.into(),
                now_ms: now.wall_ms,
            };
            if schedule.is_due(member_regex) {
                regexes = schedule.expressions(member_regex);
            }
        } else if let Some(regex) = member_regex {
            // This heartbeat creates the group, so there are no previous matches.
            regexes.insert(regex.to_owned(), None);
        }
        if regexes.is_empty() {
            return;
        }

        let resolution = RegexResolution {
            group_id: id.clone(),
            regexes,
            topics: self.topics.clone(),
            visible: request.visible_topics.clone(),
            timestamp_ms: now.wall_ms,
        };
        self.resolutions.running.insert(id.clone());
        self.resolutions.ready.push(resolution);
    }

    /// Writes the result of a resolution. If the topics of an expression have changed, the group
    /// epoch is incremented.
    pub(crate) fn regexes_resolved(
        &mut self,
        mut result: ResolutionResult,
        token: Token,
        now: Now,
    ) -> Outcome<Self> {
        let id = result.group_id.clone();
        self.resolutions.running.remove(&id);

        // The group may have been deleted or converted while the resolution was running.
        let Some(group) = self.consumer.groups.get_mut(&id) else {
            return Outcome::respond(token, Response::Done);
        };

        // An aborted resolution has no results. It still counts as an attempt for the minimum
        // interval.
        group.details.regexes_tried_at_ms = Some(now.wall_ms);
        if result.regexes.is_empty() {
            return Outcome::respond(token, Response::Done);
        }

        // The last subscriber of an expression may have left while the resolution was running.
        let subscribed = subscribed_regexes(group);
        result
            .regexes
            .retain(|regex, _| subscribed.contains(regex.as_str()));

        let updated = regexes_to_store(group, &result);
        let records = resolution_records(group, &subscribed, &updated, &self.topics);

        // The next resolution continues from these matches, even if the write fails.
        group.details.matches = result
            .regexes
            .into_iter()
            .map(|(regex, expression)| (regex, expression.matches))
            .collect();

        let step = GroupOutcome {
            records,
            response: Some((token, Response::Done)),
            ..GroupOutcome::default()
        };
        self.write_outcome(id, step)
    }
}

/// Decides whether a heartbeat starts a resolution in an existing group.
///
/// An expression that is new to the group is resolved at once. Otherwise, resolutions are at least
/// `INTERVAL_MIN_MS` apart, and need one of these reasons:
///
/// - The record of the member's expression is still missing.
/// - A topic was created since the last resolution.
/// - The last resolution has *expired*: it is older than the refresh interval.
struct Schedule<'a> {
    group: &'a ConsumerGroup,
    topics: &'a Topics,
    refresh_interval_ms: i64,
    now_ms: i64,
}

impl Schedule<'_> {
    /// Returns whether a resolution is due. `member_regex` is the expression of the heartbeat's
    /// sender.
    fn is_due(&self, member_regex: Option<&str>) -> bool {
        let details = &self.group.details;

        if let Some(regex) = member_regex
            && !details.regexes.contains_key(regex)
        {
            // An expression with matches was resolved before, but its record was not written. The
            // retry waits, so that not every heartbeat starts another resolution.
            let is_new = !details.matches.contains_key(regex);
            return is_new || !self.was_tried_recently();
        }

        let Some(last) = self.last_resolution() else {
            return false;
        };
        let has_new_topic = last.version < self.topics.last_topic_added_version();
        let is_outdated = has_new_topic || self.is_expired();
        is_outdated && !self.was_tried_recently()
    }

    /// Returns the expressions of the group and of the sender, each with its previous matches.
    fn expressions(&self, member_regex: Option<&str>) -> BTreeMap<String, Option<Matches>> {
        let mut regexes = subscribed_regexes(self.group);
        regexes.extend(member_regex);

        let with_matches = |regex: &str| (regex.to_owned(), self.previous_matches(regex));
        regexes.into_iter().map(with_matches).collect()
    }

    /// Returns whether the last resolution is older than the refresh interval.
    fn is_expired(&self) -> bool {
        let last = self.last_resolution();
        last.is_some_and(|last| self.age_ms(last.timestamp_ms) > self.refresh_interval_ms)
    }

    /// Returns whether a resolution was written or attempted within the minimum interval.
    fn was_tried_recently(&self) -> bool {
        let resolved_at_ms = self.last_resolution().map(|last| last.timestamp_ms);
        let tried_at_ms = self.group.details.regexes_tried_at_ms;

        // A timestamp in the future comes from an incorrect clock and is ignored.
        let is_recent = |at_ms| (0..INTERVAL_MIN_MS).contains(&self.age_ms(at_ms));
        resolved_at_ms.is_some_and(is_recent) || tried_at_ms.is_some_and(is_recent)
    }

    /// Returns the version and time of the last resolution. The expressions are resolved together,
    /// so any of them has these values.
    fn last_resolution(&self) -> Option<&StoredRegex> {
        self.group.details.regexes.values().next()
    }

    /// Returns the matches from which the resolution of an expression continues.
    fn previous_matches(&self, regex: &str) -> Option<Matches> {
        match self.group.details.matches.get(regex)? {
            // Failed expressions are retried only after the last resolution has expired.
            Matches::Failed(_) if self.is_expired() => None,
            matches => Some(matches.clone()),
        }
    }

    fn age_ms(&self, timestamp_ms: i64) -> i64 {
        self.now_ms.saturating_sub(timestamp_ms)
    }
}

fn subscribed_regexes(group: &ConsumerGroup) -> BTreeSet<&str> {
    group
        .members()
        .filter_map(|member| member.regex())
        .collect()
}

/// Returns the new value to store for each expression of a resolution.
fn regexes_to_store(
    group: &ConsumerGroup,
    result: &ResolutionResult,
) -> BTreeMap<String, StoredRegex> {
    let mut updated = BTreeMap::new();
    for (regex, expression) in &result.regexes {
        // If matching failed, the expression keeps its stored topics, so that its subscribers keep
        // their partitions. A previous coordinator may have resolved an expression that fails on
        // this broker.
        let old_topics = group.details.regexes.get(regex).map(|old| &old.topics);
        let topics = expression.topics.as_ref().or(old_topics);

        let value = StoredRegex {
            topics: topics.cloned().unwrap_or_default(),
            version: result.version,
            timestamp_ms: result.timestamp_ms,
        };
        updated.insert(regex.clone(), value);
    }
    updated
}

/// Returns the records of the `updated` expressions, followed by a new group epoch if the group
/// needs a new assignment.
fn resolution_records(
    group: &ConsumerGroup,
    subscribed_regexes: &BTreeSet<&str>,
    updated: &BTreeMap<String, StoredRegex>,
    topics: &Topics,
) -> Vec<Record> {
    if updated.is_empty() {
        return Vec::new();
    }

    let mut records: Vec<Record> = updated
        .iter()
        .map(|(regex, resolved)| resolved.record(&group.id, regex))
        .collect();

    let has_new_topics = updated
        .iter()
        .any(|(regex, resolved)| changes_topics(group, regex, resolved));
    let hash = updated_metadata_hash(group, subscribed_regexes, updated, topics);
    if has_new_topics || hash != group.metadata_hash {
        records.push(group.epoch_record(group.epoch.saturating_add(1), hash));
    }
    records
}

/// Returns whether `resolved` has other topics than the group has stored for the expression.
fn changes_topics(group: &ConsumerGroup, regex: &str, resolved: &StoredRegex) -> bool {
    match group.details.regexes.get(regex) {
        Some(stored) => stored.topics != resolved.topics,
        // An unresolved expression matches no topics, so a first result without topics is no
        // change.
        None => !resolved.topics.is_empty(),
    }
}

/// Returns the metadata hash that the group has once the `updated` expressions replace the stored
/// ones.
fn updated_metadata_hash(
    group: &ConsumerGroup,
    subscribed_regexes: &BTreeSet<&str>,
    updated: &BTreeMap<String, StoredRegex>,
    topics: &Topics,
) -> i64 {
    let stored = &group.details.regexes;
    let by_name = group.members().flat_map(|member| &member.topics);
    let by_regex = subscribed_regexes
        .iter()
        .filter_map(|&regex| updated.get(regex).or_else(|| stored.get(regex)))
        .flat_map(|resolved| &resolved.topics);

    metadata_hash::of_topics(by_name.chain(by_regex).map(String::as_str), topics)
}
