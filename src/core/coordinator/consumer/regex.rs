//! Subscriptions by regular expression.
//!
//! A heartbeat only checks that a new expression is valid. Matching it against the names of all
//! topics may take seconds, so this happens outside the state machine, as in Kafka: the state
//! machine returns a [`RegexResolution`], the runtime runs it on a blocking thread, and the result
//! is returned with [`Command::RegexesResolved`](crate::Command::RegexesResolved). Until then, the
//! expression matches no topics.
//!
//! The [`ResolutionResult`] has one [`ExpressionResult`] per expression. From each, the group keeps
//! all matching names in memory ([`Matches`]), and writes the authorized ones to the log
//! ([`StoredRegex`]).
//!
//! The *state machine* is the group coordinator, which must not block; the *runtime* is the async
//! code that drives it. A *version* of the topic metadata is an offset in the metadata log. Each
//! topic name carries the version that added it, so a repeated resolution only matches newer names.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use ottla_pattern::Re2Pattern;

use crate::modern_group::topics::Topics;
use crate::records::{ConsumerGroupRegularExpressionValue, Record, RegularExpressionKey};

/// A version of the topic metadata that precedes all topics, so that every name counts as new.
const BEFORE_ALL_TOPICS: i64 = i64::MIN;

/// Topics that a member is authorized to see; a regular expression matches only these. Without an
/// authorizer, all topics are visible.
#[derive(Clone, Default)]
pub struct VisibleTopics(Option<Arc<IsVisible>>);

impl VisibleTopics {
    pub fn filtered(is_visible: impl Fn(&str) -> bool + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(is_visible)))
    }

    pub fn contains(&self, topic: &str) -> bool {
        self.0.as_ref().is_none_or(|is_visible| is_visible(topic))
    }
}

impl PartialEq for VisibleTopics {
    fn eq(&self, other: &Self) -> bool {
        // Functions cannot be compared, so filters are only equal to their own clones.
        match (&self.0, &other.0) {
            (Some(left), Some(right)) => Arc::ptr_eq(left, right),
            (None, None) => true,
            _ => false,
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
pub struct StoredRegex {
    pub topics: BTreeSet<String>,
    /// Version of the topic metadata against which the expression was resolved.
    pub version: i64,
    pub timestamp_ms: i64,
}

impl StoredRegex {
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

/// Returns the record that deletes an expression without subscribers.
pub(super) fn regex_tombstone(group: &str, regex: &str) -> Record {
    Record::ConsumerGroupRegularExpression(regex_key(group, regex), None)
}

fn regex_key(group: &str, regex: &str) -> RegularExpressionKey {
    RegularExpressionKey {
        group: group.to_owned(),
        regular_expression: regex.to_owned(),
    }
}

/// Result of matching an expression against the names of all topics, regardless of permissions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Matches {
    Names {
        names: Arc<BTreeSet<Arc<str>>>,
        /// Version of the topic metadata that was used.
        version: i64,
    },
    Failed(MatchError),
}

/// Reason why an expression could not be matched.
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
pub struct ResolutionResult {
    pub group_id: Arc<str>,
    pub regexes: BTreeMap<String, ExpressionResult>,
    /// Version of the topic metadata against which the expressions were resolved.
    pub version: i64,
    pub timestamp_ms: i64,
}

/// The result for one expression.
#[derive(Clone, Debug)]
pub struct ExpressionResult {
    pub matches: Matches,
    /// Matching failed in this resolution, not in an earlier one.
    pub has_just_failed: bool,
    /// The matching topics that the member is authorized to describe; `None` if matching failed.
    pub topics: Option<BTreeSet<String>>,
}

impl RegexResolution {
    /// Matches all expressions. `has_time` is called before each name; once it returns false,
    /// expressions that are not finished fail.
    pub fn run(self, mut has_time: impl FnMut() -> bool) -> ResolutionResult {
        let mut regexes = BTreeMap::new();
        for (regex, previous) in &self.regexes {
            let resolved = self.resolve(regex, previous.as_ref(), &mut has_time);
            regexes.insert(regex.clone(), resolved);
        }

        ResolutionResult {
            group_id: self.group_id,
            regexes,
            version: self.topics.version(),
            timestamp_ms: self.timestamp_ms,
        }
    }

    /// Updates the previous matches of one expression. An expression that has failed before is not
    /// matched again.
    fn resolve(
        &self,
        regex: &str,
        previous: Option<&Matches>,
        has_time: impl FnMut() -> bool,
    ) -> ExpressionResult {
        let matches = match previous {
            None => self.match_new_names(regex, &BTreeSet::new(), BEFORE_ALL_TOPICS, has_time),
            Some(Matches::Names { names, version }) => {
                self.match_new_names(regex, names, *version, has_time)
            }
            Some(Matches::Failed(error)) => {
                return ExpressionResult {
                    matches: Matches::Failed(*error),
                    has_just_failed: false,
                    topics: None,
                };
            }
        };

        ExpressionResult {
            has_just_failed: matches!(matches, Matches::Failed(_)),
            topics: self.visible_matches(&matches),
            matches,
        }
    }

    /// Returns the matching topics that the member may describe, or `None` if matching failed.
    fn visible_matches(&self, matches: &Matches) -> Option<BTreeSet<String>> {
        let Matches::Names { names, .. } = matches else {
            return None;
        };

        let visible = names.iter().filter(|name| self.visible.contains(name));
        Some(visible.map(|name| name.to_string()).collect())
    }

    /// Matches the topic names that were added after `since_version`, and adds the `previous`
    /// matches that still exist.
    fn match_new_names(
        &self,
        regex: &str,
        previous: &BTreeSet<Arc<str>>,
        since_version: i64,
        mut has_time: impl FnMut() -> bool,
    ) -> Matches {
        let topics = &self.topics;
        let mut names: BTreeSet<Arc<str>> = previous
            .iter()
            .filter(|name| topics.by_name(name).is_some())
            .cloned()
            .collect();

        // The expression is only compiled if there are new names.
        if topics.last_topic_added_version() > since_version {
            let Ok(pattern) = Re2Pattern::for_topics(regex) else {
                return Matches::Failed(MatchError::Invalid);
            };

            for name in topics.names_since(since_version) {
                if !has_time() {
                    return Matches::Failed(MatchError::OutOfTime);
                }
                if pattern.matches(name) {
                    names.insert(name.clone());
                }
            }
        }

        Matches::Names {
            names: Arc::new(names),
            version: topics.version(),
        }
    }
}

impl ResolutionResult {
    /// Returns an empty result for a resolution that was aborted. Its version and timestamp are
    /// placeholders that are never stored. A later heartbeat starts another resolution.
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
        self.regexes
            .iter()
            .filter_map(|(regex, resolved)| match resolved.matches {
                Matches::Failed(error) if resolved.has_just_failed => Some((regex.as_str(), error)),
                _ => None,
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

    fn resolution(topics: &Topics, previous: Option<Matches>) -> RegexResolution {
        RegexResolution {
            group_id: "g".into(),
            regexes: BTreeMap::from([("a.*".to_owned(), previous)]),
            topics: Arc::new(topics.clone()),
            visible: VisibleTopics::default(),
            timestamp_ms: 0,
        }
    }

    #[test]
    fn names_are_matched_once() {
        let topics = Topics::new(1, ["a1", "a2", "b1"].map(topic));
        let mut names_tested = 0;
        let mut count_name = || {
            names_tested += 1;
            true
        };

        let first = resolution(&topics, None).run(&mut count_name);
        let first_matches = first.regexes["a.*"].matches.clone();

        let deleted = topics.by_name("a1").map(|topic| topic.id);
        let topics = topics.changed(2, deleted, ["a3", "b2"].map(topic));
        let second = resolution(&topics, Some(first_matches)).run(&mut count_name);

        // The second resolution only tests the two new names.
        assert_eq!(names_tested, 3 + 2);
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
        assert_eq!(again.regexes["a.*"].topics, None);
        assert_eq!(again.new_failures().count(), 0);
    }
}
