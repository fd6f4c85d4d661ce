//! Subscriptions by regular expression.
//!
//! A heartbeat only checks that a new expression is valid. Matching it against the names of all
//! topics may take seconds, so this happens outside the state machine, as in Kafka: the state
//! machine returns a [`RegexResolution`], the runtime runs it on a blocking thread, and the result
//! is returned with [`Command::RegexesResolved`](crate::Command::RegexesResolved). Until then, the
//! expression matches no topics.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use ottla_pattern::Re2Pattern;

use crate::modern_group::topics::Topics;
use crate::records::{ConsumerGroupRegularExpressionValue, Record, RegularExpressionKey};

/// Topics that a member is authorized to see; a regular expression matches only these. Without an
/// authorizer, all topics are visible.
#[derive(Clone, Default)]
pub struct VisibleTopics(Option<Arc<IsVisible>>);

impl VisibleTopics {
    pub fn filtered(are_visible: impl Fn(&str) -> bool + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(are_visible)))
    }

    pub fn contain(&self, topic: &str) -> bool {
        self.0.as_ref().is_none_or(|is_visible| is_visible(topic))
    }
}

impl PartialEq for VisibleTopics {
    fn eq(&self, other: &Self) -> bool {
        match (&self.0, &other.0) {
            (Some(one), Some(other)) => Arc::ptr_eq(one, other),
            (one, other) => one.is_none() && other.is_none(),
        }
    }
}

impl fmt::Debug for VisibleTopics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_some() { "Some" } else { "All" })
    }
}

type IsVisible = dyn Fn(&str) -> bool + Send + Sync;

/// Topics that match an expression, as stored in its record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResolvedRegex {
    pub topics: BTreeSet<String>,
    /// Version of the topic metadata against which the expression was resolved.
    pub version: i64,
    pub timestamp_ms: i64,
}

impl ResolvedRegex {
    pub fn from_record(value: ConsumerGroupRegularExpressionValue) -> Self {
        Self {
            topics: value.topics.into_iter().collect(),
            version: value.version,
            timestamp_ms: value.timestamp,
        }
    }

    pub fn record(&self, group: &str, regex: &str) -> Record {
        let value = ConsumerGroupRegularExpressionValue {
            topics: self.topics.iter().cloned().collect(),
            version: self.version,
            timestamp: self.timestamp_ms,
        };
        Record::ConsumerGroupRegularExpression(regex_key(group, regex), Some(value))
    }
}

pub fn regex_key(group: &str, regex: &str) -> RegularExpressionKey {
    RegularExpressionKey {
        group: group.to_owned(),
        regular_expression: regex.to_owned(),
    }
}

/// Result of matching an expression against the names of all topics, regardless of permissions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Matches {
    /// The matching names, and the version of the topic metadata that was used.
    Names(Arc<BTreeSet<Arc<str>>>, i64),
    Failed(MatchError),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MatchError {
    /// Invalid on this broker, although another broker accepted the expression.
    Invalid,
    OutOfTime,
}

impl fmt::Display for MatchError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Invalid => "it is invalid or too large",
            Self::OutOfTime => "matching it against all topics takes too long",
        })
    }
}

/// The expressions of a group, to be matched against the names of all topics.
#[derive(Clone, Debug, PartialEq)]
pub struct RegexResolution {
    pub group_id: Arc<str>,
    /// Each expression with its previous result, so that only new topic names must be matched.
    pub(super) regexes: BTreeMap<String, Option<Matches>>,
    pub(super) topics: Arc<Topics>,
    /// Topics that the member whose heartbeat started the resolution is authorized to describe.
    pub(super) visible: VisibleTopics,
    pub(super) timestamp_ms: i64,
}

/// The result of a [`RegexResolution`].
#[derive(Clone, Debug)]
pub struct ResolvedRegexes {
    pub group_id: Arc<str>,
    pub regexes: BTreeMap<String, Resolved>,
    pub version: i64,
    pub timestamp_ms: i64,
}

#[derive(Clone, Debug)]
pub struct Resolved {
    pub matches: Matches,
    /// Matching failed in this resolution, not in an earlier one.
    pub has_just_failed: bool,
    /// The matching topics that the member is authorized to describe; `None` if matching failed.
    pub topics: Option<BTreeSet<String>>,
}

impl RegexResolution {
    /// Matches all expressions. `has_time` is called before each name; once it returns false,
    /// expressions that are not finished fail.
    pub fn run(self, mut has_time: impl FnMut() -> bool) -> ResolvedRegexes {
        let version = self.topics.version();
        let resolve = |(regex, known): (String, Option<Matches>)| {
            let had_failed = matches!(known, Some(Matches::Failed(_)));
            let matches = match known {
                Some(Matches::Failed(error)) => Matches::Failed(error),
                Some(Matches::Names(names, since)) => {
                    self.matches(&regex, &names, since, &mut has_time)
                }
                None => self.matches(&regex, &BTreeSet::new(), i64::MIN, &mut has_time),
            };
            let topics = match &matches {
                Matches::Failed(_) => None,
                Matches::Names(names, _) => {
                    let visible = names.iter().filter(|name| self.visible.contain(name));
                    Some(visible.map(|name| name.to_string()).collect())
                }
            };
            let resolved = Resolved {
                has_just_failed: topics.is_none() && !had_failed,
                matches,
                topics,
            };
            (regex, resolved)
        };
        ResolvedRegexes {
            regexes: self.regexes.clone().into_iter().map(resolve).collect(),
            version,
            timestamp_ms: self.timestamp_ms,
            group_id: self.group_id,
        }
    }

    /// Matches the topic names that were added after version `since`. `known` contains the earlier
    /// matches.
    fn matches(
        &self,
        regex: &str,
        known: &BTreeSet<Arc<str>>,
        since: i64,
        mut has_time: impl FnMut() -> bool,
    ) -> Matches {
        let topics = &self.topics;
        let exists = |name: &&Arc<str>| topics.by_name(name).is_some();
        let mut names: BTreeSet<Arc<str>> = known.iter().filter(exists).cloned().collect();
        if topics.last_topic_added_version() > since {
            let Ok(pattern) = Re2Pattern::for_topics(regex) else {
                return Matches::Failed(MatchError::Invalid);
            };
            for name in topics.names_since(since) {
                if !has_time() {
                    return Matches::Failed(MatchError::OutOfTime);
                }
                if pattern.matches(name) {
                    names.insert(name.clone());
                }
            }
        }
        Matches::Names(Arc::new(names), topics.version())
    }
}

impl ResolvedRegexes {
    /// Returns an empty result for a resolution that was aborted. The next heartbeat starts another
    /// one.
    pub fn none(group_id: Arc<str>) -> Self {
        Self {
            group_id,
            regexes: BTreeMap::new(),
            version: 0,
            timestamp_ms: 0,
        }
    }

    /// Returns the expressions for which matching failed in this resolution.
    pub fn new_failures(&self) -> impl Iterator<Item = (&str, MatchError)> {
        let failed = self
            .regexes
            .iter()
            .filter(|(_, resolved)| resolved.has_just_failed);
        failed.filter_map(|(regex, resolved)| match resolved.matches {
            Matches::Failed(error) => Some((regex.as_str(), error)),
            Matches::Names(..) => None,
        })
    }
}

#[cfg(test)]
mod tests {
    use ottla_base::Uuid;

    use super::*;
    use crate::modern_group::topics::Topic;

    fn topic(name: &str) -> Topic {
        Topic {
            id: Uuid::from_u128(name.bytes().fold(0, |id, byte| id << 8 | u128::from(byte))),
            name: name.into(),
            partition_racks: vec![Vec::new()],
        }
    }

    fn resolution(topics: &Topics, known: Option<Matches>) -> RegexResolution {
        RegexResolution {
            group_id: "g".into(),
            regexes: BTreeMap::from([("a.*".to_owned(), known)]),
            topics: Arc::new(topics.clone()),
            visible: VisibleTopics::default(),
            timestamp_ms: 0,
        }
    }

    #[test]
    fn names_are_matched_once() {
        let topics = Topics::new(1, ["a1", "a2", "b1"].map(topic));
        let mut names = 0;
        let mut count = || {
            names += 1;
            true
        };
        let first = resolution(&topics, None).run(&mut count);
        let first = first.regexes["a.*"].matches.clone();
        let gone = topics.by_name("a1").map(|topic| topic.id);
        let topics = topics.changed(2, gone, ["a3", "b2"].map(topic));
        let second = resolution(&topics, Some(first)).run(&mut count);
        assert_eq!(names, 3 + 2);
        let expected = ["a2", "a3"].map(str::to_owned);
        assert_eq!(second.regexes["a.*"].topics, Some(BTreeSet::from(expected)));
    }

    #[test]
    fn matching_stops_at_the_time_limit() {
        let topics = Topics::new(1, ["a1", "a2", "b1"].map(topic));
        let mut names_left = 2;
        let resolved = resolution(&topics, None).run(|| {
            names_left -= 1;
            names_left >= 0
        });
        let failures: Vec<_> = resolved.new_failures().collect();
        assert_eq!(failures, [("a.*", MatchError::OutOfTime)]);
        let failed = resolved.regexes["a.*"].matches.clone();
        let again = resolution(&topics, Some(failed)).run(|| panic!("it is not tried again"));
        assert_eq!(
            (
                again.regexes["a.*"].topics.as_ref(),
                again.new_failures().count()
            ),
            (None, 0)
        );
    }
}
