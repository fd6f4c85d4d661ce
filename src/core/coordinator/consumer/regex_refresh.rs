//! Schedule for resolving the regular expressions of a group, and processing of the results.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use super::group::ConsumerGroup;
use super::regex::{Matches, RegexResolution, ResolvedRegex, ResolvedRegexes};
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
    ready: Vec<RegexResolution>,
    /// Pending request of the runtime for the next resolutions.
    worker: Option<Token>,
}

impl Resolutions {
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
            outcome
                .responses
                .push((worker, Response::ResolveRegexes(ready)));
        }
    }

    pub fn unloaded(&mut self) -> Option<Token> {
        self.worker.take()
    }
}

impl GroupShard {
    /// Starts a resolution of the group's expressions if the heartbeat shows that one is due.
    pub(super) fn refresh_regexes(&mut self, id: &Arc<str>, request: &ConsumerHeartbeat, now: Now) {
        if self.resolutions.running.contains(id) {
            return;
        }
        let group = self.consumer.groups.get(id);
        let member = group.and_then(|group| group.member(&request.member_id));
        let known_regex = member.and_then(|member| member.details.regex.as_deref());
        let regex = request.topic_regex.as_deref().or(known_regex);
        let schedule = Schedule {
            group,
            member_regex: regex.filter(|regex| !regex.is_empty()),
            topics: &self.topics,
            refresh_interval_ms: self
                .managed_config(id)
                .consumer
                .regex_refresh_interval_ms
                .into(),
            now_ms: now.wall_ms,
        };
        let Some(regexes) = schedule.expressions_to_resolve() else {
            return;
        };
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
        resolved: ResolvedRegexes,
        token: Token,
        now: Now,
    ) -> Outcome<Self> {
        let id = resolved.group_id.clone();
        self.resolutions.running.remove(&id);
        let Some(group) = self.consumer.groups.get_mut(&id) else {
            return Outcome::respond(token, Response::Done);
        };
        group.details.regexes_tried_at_ms = Some(now.wall_ms);
        if resolved.regexes.is_empty() {
            return Outcome::respond(token, Response::Done);
        }
        let step = GroupOutcome {
            records: store_matches(group, resolved, &self.topics),
            response: Some((token, Response::Done)),
            ..GroupOutcome::default()
        };
        self.write_outcome(id, step)
    }
}

/// Inputs for the decision whether a heartbeat starts a resolution.
struct Schedule<'a> {
    /// `None` if the group does not exist yet.
    group: Option<&'a ConsumerGroup>,
    /// The expression of the member after this heartbeat.
    member_regex: Option<&'a str>,
    topics: &'a Topics,
    refresh_interval_ms: i64,
    now_ms: i64,
}

impl Schedule<'_> {
    /// Returns all expressions of the group with their known matches if a resolution is due: the
    /// member's expression is unresolved, a topic was created, or the last resolution has expired.
    fn expressions_to_resolve(&self) -> Option<BTreeMap<String, Option<Matches>>> {
        let last = self
            .group
            .and_then(|group| group.details.regexes.values().next());
        let resolved_ms_ago = last.map(|last| self.now_ms.saturating_sub(last.timestamp_ms));
        let is_expired = resolved_ms_ago.is_some_and(|age_ms| age_ms > self.refresh_interval_ms);
        if !self.has_new_regex() {
            let tried_at_ms = self
                .group
                .and_then(|group| group.details.regexes_tried_at_ms);
            let tried_ms_ago = tried_at_ms.map(|at_ms| self.now_ms.saturating_sub(at_ms));
            // Ignores timestamps in the future, which result from a wrong clock.
            let is_recent = |age_ms: i64| (0..INTERVAL_MIN_MS).contains(&age_ms);
            let is_outdated =
                last.is_some_and(|last| last.version < self.topics.last_topic_added_version());
            let is_due = is_outdated || is_expired || self.is_unresolved();
            if !is_due
                || [resolved_ms_ago, tried_ms_ago]
                    .into_iter()
                    .flatten()
                    .any(is_recent)
            {
                return None;
            }
        }
        let regexes = self.group.map(subscribed_regexes).unwrap_or_default();
        let regexes: BTreeSet<&str> = regexes.into_iter().chain(self.member_regex).collect();
        // Failed expressions are retried only after the last resolution has expired.
        let is_kept = |known: &&Matches| !is_expired || !matches!(known, Matches::Failed(_));
        let known = |regex: &str| {
            self.group?
                .details
                .matches
                .get(regex)
                .filter(is_kept)
                .cloned()
        };
        let regexes = regexes.into_iter();
        let regexes: BTreeMap<_, _> = regexes
            .map(|regex| (regex.to_owned(), known(regex)))
            .collect();
        (!regexes.is_empty()).then_some(regexes)
    }

    fn is_unresolved(&self) -> bool {
        let is_resolved = |regex: &str| {
            self.group
                .is_some_and(|group| group.details.regexes.contains_key(regex))
        };
        self.member_regex.is_some_and(|regex| !is_resolved(regex))
    }

    /// Returns whether the member's expression has never been matched by this coordinator. An
    /// expression that was matched but has no record is not new: its record could not be written.
    fn has_new_regex(&self) -> bool {
        let is_known = |regex: &str| {
            self.group
                .is_some_and(|group| group.details.matches.contains_key(regex))
        };
        self.is_unresolved() && self.member_regex.is_some_and(|regex| !is_known(regex))
    }
}

fn subscribed_regexes(group: &ConsumerGroup) -> BTreeSet<&str> {
    group
        .members()
        .filter_map(|member| member.regex())
        .collect()
}

/// Stores the matches and returns the records of the expressions that still have subscribers.
/// Failed expressions keep their topics, because another broker may have been able to resolve them.
fn store_matches(
    group: &mut ConsumerGroup,
    resolved: ResolvedRegexes,
    topics: &Topics,
) -> Vec<Record> {
    let ResolvedRegexes {
        regexes,
        version,
        timestamp_ms,
        ..
    } = resolved;
    let subscribed = subscribed_regexes(group);
    let (mut matches, mut new) = (BTreeMap::new(), BTreeMap::new());
    let mut has_changed = false;
    for (regex, resolved) in regexes {
        if !subscribed.contains(regex.as_str()) {
            continue;
        }
        let old = group.details.regexes.get(&regex).map(|old| &old.topics);
        let topics = resolved.topics.or_else(|| old.cloned()).unwrap_or_default();
        has_changed |= old.map_or(!topics.is_empty(), |old| *old != topics);
        matches.insert(regex.clone(), resolved.matches);
        let resolved = ResolvedRegex {
            topics,
            version,
            timestamp_ms,
        };
        new.insert(regex, resolved);
    }
    let mut records: Vec<Record> = Vec::new();
    records.extend(
        new.iter()
            .map(|(regex, resolved)| resolved.record(&group.id, regex)),
    );
    if !records.is_empty() {
        let resolved = subscribed.into_iter();
        let resolved = resolved
            .filter_map(|regex| new.get(regex).or_else(|| group.details.regexes.get(regex)));
        let by_regex = resolved.flat_map(|resolved| &resolved.topics);
        let by_name = group.members().flat_map(|member| &member.topics);
        let hash = metadata_hash::of_topics(by_name.chain(by_regex).map(String::as_str), topics);
        if has_changed || hash != group.metadata_hash {
            records.push(group.epoch_record(group.epoch.saturating_add(1), hash));
        }
    }
    group.details.matches = matches;
    records
}
