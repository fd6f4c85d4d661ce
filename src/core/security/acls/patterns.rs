//! Resource patterns, ordered so that all patterns matching a name are found quickly.
//!
//! The patterns are sorted by name. Every prefix of a name sorts before it, and all names between
//! them have the same prefix. Starting from the last pattern that does not sort after the name, the
//! chain of longest prefixes therefore contains every matching prefix.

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
    pub fn of_nothing(is_prefix: bool) -> Self {
        Self {
            is_prefix,
            host: None,
            allows: 0,
            denies: 0,
        }
    }

    pub fn is_for(&self, client: Client<'_>) -> bool {
        self.host.is_none_or(|host| host.contains(client.host))
    }
}

/// Parses the host of an ACL; `Some(None)` means all hosts. Kafka compares single addresses as
/// text, so one that is not written as Java prints addresses matches no client.
pub(super) fn host(text: &str) -> Option<Option<AddressRange>> {
    if text == ANY_HOST {
        return Some(None);
    }
    if text.contains('/') {
        return text.parse().ok().map(Some);
    }
    let address: IpAddr = text.parse().ok()?;
    (java_text(address) == text).then_some(Some(AddressRange::single(address)))
}

/// Patterns of a principal.
#[derive(Default)]
pub(super) struct Patterns(Vec<Pattern>);

struct Pattern {
    resource: Resource,
    name: Box<str>,
    /// Index of the pattern with the longest proper prefix of this name that has prefix rules.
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
    pub fn new(mut rules: Vec<(Resource, &str, Rule)>) -> Self {
        rules.sort_by_key(|(resource, name, rule)| (*resource, *name, rule.is_prefix, rule.host));
        let of_one_name = rules.chunk_by(|a, b| (a.0, a.1) == (b.0, b.1));
        let mut patterns: Vec<Pattern> = Vec::new();
        // Prefixes of the previous name, the longest last.
        let mut open: Vec<u32> = Vec::new();
        for rules in of_one_name {
            let Some((resource, name, _)) = rules.first().copied() else {
                continue;
            };
            let is_open = |index: &u32| {
                let pattern = patterns.get(*index as usize);
                pattern.is_some_and(|pattern| pattern.is_prefix_of(resource, name))
            };
            while open.last().is_some_and(|index| !is_open(index)) {
                open.pop();
            }
            let parent = open.last().copied();
            let rules = merged(rules.iter().map(|(_, _, rule)| *rule));
            if rules.iter().any(|rule| rule.is_prefix) {
                open.extend(u32::try_from(patterns.len()));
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

    /// Returns the rules that match a resource name.
    pub fn fitting(&self, resource: Resource, name: &str) -> impl Iterator<Item = &Rule> {
        let last = self.last_up_to(resource, name);
        let chain = successors(last, |pattern| self.0.get(pattern.parent? as usize));
        let prefixes = chain.skip_while(move |pattern| !pattern.is_prefix_of(resource, name));
        let by_prefix =
            prefixes.flat_map(|pattern| pattern.rules.iter().filter(|rule| rule.is_prefix));
        let of_all = self.last_up_to(resource, ANY_NAME);
        let literal = rules_of(last, (resource, name));
        let literal = literal.iter().chain(rules_of(of_all, (resource, ANY_NAME)));
        literal.filter(|rule| !rule.is_prefix).chain(by_prefix)
    }

    /// Returns all rules of a resource type with their pattern names.
    pub fn of(&self, resource: Resource) -> impl Iterator<Item = (&str, &Rule)> {
        let start = self
            .0
            .partition_point(|pattern| pattern.resource < resource);
        let patterns = self.0.iter().skip(start);
        patterns
            .take_while(move |pattern| pattern.resource == resource)
            .flat_map(|pattern| pattern.rules.iter().map(|rule| (&*pattern.name, rule)))
    }

    fn last_up_to(&self, resource: Resource, name: &str) -> Option<&Pattern> {
        let end = self
            .0
            .partition_point(|pattern| pattern.key() <= (resource, name));
        self.0.get(end.checked_sub(1)?)
    }
}

/// Returns the rules of the pattern if it matches the key.
fn rules_of<'a>(pattern: Option<&'a Pattern>, key: (Resource, &str)) -> &'a [Rule] {
    pattern
        .filter(|pattern| pattern.key() == key)
        .map_or(&[], |pattern| &pattern.rules)
}

/// Combines rules with the same host and pattern type. The input is sorted by both.
fn merged(rules: impl Iterator<Item = Rule>) -> Box<[Rule]> {
    let mut merged: Vec<Rule> = Vec::new();
    for rule in rules {
        match merged.last_mut() {
            Some(last) if (last.is_prefix, last.host) == (rule.is_prefix, rule.host) => {
                last.allows |= rule.allows;
                last.denies |= rule.denies;
            }
            _ => merged.push(rule),
        }
    }
    merged.into()
}
