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
    pub hosts: Hosts,
    pub allows: Operations,
    pub denies: Operations,
}

impl Rule {
    /// Returns a rule that only records that its pattern exists.
    pub fn without_operations(is_prefix: bool) -> Self {
        Self {
            is_prefix,
            hosts: Hosts::All,
            allows: 0,
            denies: 0,
        }
    }

    /// Returns whether the hosts of the rule include the address of the client.
    pub fn applies_to(&self, client: Client<'_>) -> bool {
        match self.hosts {
            Hosts::All => true,
            Hosts::Range(range) => range.contains(client.host),
        }
    }

    pub fn allows_any(&self, operations: Operations) -> bool {
        self.allows & operations != 0
    }

    pub fn denies_any(&self, operations: Operations) -> bool {
        self.denies & operations != 0
    }
}

/// The client addresses to which an ACL applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Hosts {
    All,
    Range(AddressRange),
}

impl Hosts {
    /// Parses the host of an ACL. Returns `None` if it matches no client.
    ///
    /// Kafka compares a single address as text with the address of the client as Java prints it.
    /// Any other spelling of the same address therefore matches no client.
    pub fn parse(text: &str) -> Option<Self> {
        if text == ANY_HOST {
            return Some(Self::All);
        }
        if text.contains('/') {
            return text.parse().ok().map(Self::Range);
        }

        let address: IpAddr = text.parse().ok()?;
        if java_text(address) != text {
            return None;
        }
        Some(Self::Range(AddressRange::single(address)))
    }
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

    fn has_prefix_rules(&self) -> bool {
        self.rules.iter().any(|rule| rule.is_prefix)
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
                entry.rule.hosts,
            )
        });

        let mut patterns = Self::default();
        for same_name in entries.chunk_by(|a, b| a.resource == b.resource && a.name == b.name) {
            let Some(&Entry { resource, name, .. }) = same_name.first() else {
                continue;
            };

            let pattern = Pattern {
                resource,
                name: name.into(),
                parent: patterns.parent_of_next(resource, name),
                rules: merged(same_name.iter().map(|entry| entry.rule)),
            };
            patterns.0.push(pattern);
        }

        patterns.0.shrink_to_fit();
        patterns
    }

    /// Returns the index of the parent for a name that sorts after all patterns so far.
    ///
    /// As in a lookup, only the last pattern and its parents can be prefixes of the name.
    fn parent_of_next(&self, resource: Resource, name: &str) -> Option<u32> {
        let mut index = u32::try_from(self.0.len().checked_sub(1)?).ok()?;
        loop {
            let pattern = self.0.get(index as usize)?;
            if pattern.is_prefix_of(resource, name) && pattern.has_prefix_rules() {
                return Some(index);
            }
            index = pattern.parent?;
        }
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
            Some(last) if last.is_prefix == rule.is_prefix && last.hosts == rule.hosts => {
                last.allows |= rule.allows;
                last.denies |= rule.denies;
            }
            _ => merged.push(rule),
        }
    }

    merged.into()
}
