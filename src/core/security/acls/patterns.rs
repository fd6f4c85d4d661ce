//! Resource patterns, ordered so that all patterns matching a name are found quickly.
//!
//! The pattern of an ACL is either *literal*, and matches one name or with `*` all names, or a
//! *prefix*. A `Pattern` here is one such name with the `Rule`s that its ACLs result in.
//!
//! The patterns are sorted by name. Each pattern links to its *parent*: the longest prefix pattern
//! with which its own name starts. A lookup finds the last pattern that does not sort after the
//! resource name, and follows the parents from there. For example, with these prefix patterns:
//!
//! ```text
//! pattern   app   app-eu   app-eu-logs   billing
//! parent    -     app      app-eu        -
//! ```
//!
//! 1. The binary search for the topic `app-eu-orders` ends at `app-eu-logs`, which does not match.
//! 2. Its parent `app-eu` matches, and so does the next parent, `app`.
//!
//! This finds every matching prefix. A prefix sorts before the resource name, and all patterns
//! between the two start with that prefix, including the pattern at which the search ends.

use std::iter::successors;
use std::net::IpAddr;

use ottla_base::address::{AddressRange, java_text};

use super::{Client, Operations, Resource};

/// Name of the literal pattern that matches all resource names.
pub(super) const ANY_NAME: &str = "*";
const ANY_HOST: &str = "*";

/// Operations that the ACLs of a principal and host allow and deny for a pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Rule {
    /// True for a prefix pattern, false for a literal one.
    pub is_prefix: bool,
    /// `None` for all hosts.
    pub host: Option<AddressRange>,
    pub allows: Operations,
    pub denies: Operations,
}

impl Rule {
    /// Returns a rule that only records that its pattern exists.
    pub fn without_operations(is_prefix: bool) -> Self {
        Self {
            is_prefix,
            host: None,
            allows: 0,
            denies: 0,
        }
    }

    /// Returns whether the host of the rule matches the address of the client.
    pub fn applies_to(&self, client: Client<'_>) -> bool {
        self.host.is_none_or(|host| host.contains(client.host))
    }

    pub fn allows_any(&self, operations: Operations) -> bool {
        self.allows & operations != 0
    }

    pub fn denies_any(&self, operations: Operations) -> bool {
        self.denies & operations != 0
    }
}

/// Parses the host of an ACL. Returns `Some(None)` for all hosts, and `None` if the host matches no
/// client.
///
/// Kafka compares a single address as text with the address of the client as Java prints it. Any
/// other spelling of the same address therefore matches no client.
pub(super) fn parse_host(text: &str) -> Option<Option<AddressRange>> {
    if text == ANY_HOST {
        return Some(None);
    }

    if text.contains('/') {
        let range = text.parse().ok()?;
        return Some(Some(range));
    }

    let address: IpAddr = text.parse().ok()?;
    if java_text(address) != text {
        return None;
    }
    Some(Some(AddressRange::single(address)))
}

/// One ACL, as input for [`Patterns::new`].
pub(super) struct Entry<'a> {
    pub resource: Resource,
    pub name: &'a str,
    pub rule: Rule,
}

/// Patterns of a principal, sorted by resource type and name.
#[derive(Default)]
pub(super) struct Patterns(Vec<Pattern>);

/// A resource name with all its rules, both literal and prefix ones.
struct Pattern {
    resource: Resource,
    name: Box<str>,
    /// Index of the longest other pattern that has prefix rules and with which this name starts.
    parent: Option<u32>,
    rules: Box<[Rule]>,
}

impl Pattern {
    fn key(&self) -> (Resource, &str) {
        (self.resource, &self.name)
    }

    fn is_prefix_of(&self, resource: Resource, name: &str) -> bool {
        self.resource == resource && name.starts_with(&*self.name)
    }
}

impl Patterns {
    pub fn new(mut entries: Vec<Entry<'_>>) -> Self {
        // Sorting also by pattern type and host puts the rules that `merged` combines side by side.
        entries.sort_by_key(|entry| {
            (
                entry.resource,
                entry.name,
                entry.rule.is_prefix,
                entry.rule.host,
            )
        });

        let mut patterns: Vec<Pattern> = Vec::new();
        // Stack of the candidates for the next parent, as indexes into `patterns`: the prefix
        // patterns that match the previous name, with the longest on top.
        let mut prefixes: Vec<u32> = Vec::new();

        for same_name in entries.chunk_by(|a, b| a.resource == b.resource && a.name == b.name) {
            let Some(&Entry { resource, name, .. }) = same_name.first() else {
                continue;
            };

            // The names are sorted, so a prefix that does not match this name matches no later one.
            while let Some(&index) = prefixes.last() {
                match patterns.get(index as usize) {
                    Some(prefix) if prefix.is_prefix_of(resource, name) => break,
                    _ => prefixes.pop(),
                };
            }
            let parent = prefixes.last().copied();

            let rules = merged(same_name.iter().map(|entry| entry.rule));
            if rules.iter().any(|rule| rule.is_prefix)
                && let Ok(index) = u32::try_from(patterns.len())
            {
                prefixes.push(index);
            }

            patterns.push(Pattern {
                resource,
                name: name.into(),
                parent,
                rules,
            });
        }

        patterns.shrink_to_fit();
        Self(patterns)
    }

    /// Returns the rules that match a resource name: those for this literal name, for `*`, and for
    /// each prefix of the name.
    pub fn matching(&self, resource: Resource, name: &str) -> impl Iterator<Item = &Rule> {
        let nearest = self.last_up_to(resource, name);
        let nearest_to_wildcard = self.last_up_to(resource, ANY_NAME);

        let literal_rules = rules_of(nearest, (resource, name))
            .iter()
            .chain(rules_of(nearest_to_wildcard, (resource, ANY_NAME)))
            .filter(|rule| !rule.is_prefix);

        // Once a pattern is a prefix of the name, all its parents are prefixes too.
        let prefix_rules = successors(nearest, |pattern| self.0.get(pattern.parent? as usize))
            .skip_while(move |pattern| !pattern.is_prefix_of(resource, name))
            .flat_map(|pattern| pattern.rules.iter().filter(|rule| rule.is_prefix));

        literal_rules.chain(prefix_rules)
    }

    /// Returns all rules of a resource type with their pattern names.
    pub fn of_type(&self, resource: Resource) -> impl Iterator<Item = (&str, &Rule)> {
        let start = self
            .0
            .partition_point(|pattern| pattern.resource < resource);

        self.0
            .iter()
            .skip(start)
            .take_while(move |pattern| pattern.resource == resource)
            .flat_map(|pattern| pattern.rules.iter().map(|rule| (&*pattern.name, rule)))
    }

    /// Returns the last pattern that does not sort after this resource name.
    fn last_up_to(&self, resource: Resource, name: &str) -> Option<&Pattern> {
        let end = self
            .0
            .partition_point(|pattern| pattern.key() <= (resource, name));
        self.0.get(end.checked_sub(1)?)
    }
}

/// Returns the rules of the pattern if it matches the key.
fn rules_of<'a>(pattern: Option<&'a Pattern>, key: (Resource, &str)) -> &'a [Rule] {
    match pattern {
        Some(pattern) if pattern.key() == key => &pattern.rules,
        _ => &[],
    }
}

/// Combines rules with the same host and pattern type. The input is sorted by both.
fn merged(rules: impl Iterator<Item = Rule>) -> Box<[Rule]> {
    let mut merged: Vec<Rule> = Vec::new();
    for rule in rules {
        match merged.last_mut() {
            Some(last) if last.is_prefix == rule.is_prefix && last.host == rule.host => {
                last.allows |= rule.allows;
                last.denies |= rule.denies;
            }
            _ => merged.push(rule),
        }
    }

    merged.into()
}
