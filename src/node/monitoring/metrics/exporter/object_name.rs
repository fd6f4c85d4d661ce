//! Names of MBeans and patterns for them, as in `javax.management.ObjectName`.
//!
//! Apache Kafka publishes each metric as an *MBean*, a Java object with a name such as
//! `kafka.log:type=Log,name=Size,topic=orders`: a *domain*, followed by *properties*. Properties
//! like the topic are the *tags* of the metric. The configuration of Prometheus' JMX exporter
//! selects and renames metrics by these names, so they must be spelled exactly as in Kafka.

use std::borrow::Cow;
use std::fmt;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;

/// Characters that Kafka encodes in the user of a quota.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

/// The name of an MBean. Its properties keep the order in which Kafka registers them.
#[derive(Clone)]
pub struct ObjectName<'a> {
    pub domain: &'a str,
    pub properties: Vec<(&'a str, Cow<'a, str>)>,
}

impl<'a> ObjectName<'a> {
    /// Parses `domain:key=value,key=value`.
    pub fn parse(text: &'a str) -> Option<Self> {
        let (domain, list) = text.split_once(':')?;
        let pairs = list.split(',').filter_map(|pair| pair.split_once('='));
        Some(Self {
            domain,
            properties: pairs.map(|(key, value)| (key, value.into())).collect(),
        })
    }

    /// Adds the tag of a metric. Kafka omits empty values, and quotes those with special
    /// characters.
    pub fn add_tag(&mut self, key: &'a str, value: &'a str) {
        if value.is_empty() {
            return;
        }

        let is_plain = |c: char| c.is_ascii_alphanumeric() || "_-%. \t".contains(c);
        let value = if key == "user" {
            utf8_percent_encode(value, ENCODED).into()
        } else if value.chars().all(is_plain) {
            value.into()
        } else {
            let escaped = super::escape(value).replace('*', "\\*").replace('?', "\\?");
            format!("\"{escaped}\"").into()
        };
        self.properties.push((key, value));
    }
}

/// The form that rules match: `domain<key=value, key=value>`.
impl fmt::Display for ObjectName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.domain)?;
        for (index, (key, value)) in self.properties.iter().enumerate() {
            let separator = if index == 0 { "<" } else { ", " };
            write!(f, "{separator}{key}={value}")?;
        }
        f.write_str(">")
    }
}

/// An object name with wildcards. The property `*` permits further keys.
#[derive(Deserialize, PartialEq, Eq, PartialOrd, Ord)]
#[serde(try_from = "String")]
pub struct ObjectNamePattern(String);

impl TryFrom<String> for ObjectNamePattern {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        if text.is_empty() || text.contains(':') {
            Ok(Self(text))
        } else {
            Err(format!(
                "the object name {text} has no colon after its domain"
            ))
        }
    }
}

impl ObjectNamePattern {
    /// Compares without wildcards, as the exporter does for its lists of attributes.
    pub fn equals(&self, name: &ObjectName<'_>) -> bool {
        !self.0.contains(['*', '?']) && self.matches(name)
    }

    pub fn matches(&self, name: &ObjectName<'_>) -> bool {
        // The empty pattern equals `*:*`.
        let Some(pattern) = ObjectName::parse(&self.0) else {
            return true;
        };

        // `ObjectName::parse` drops the property `*`, which has no `=`, so look for it in the text
        // after the domain.
        let permits_others = self
            .0
            .split([':', ','])
            .skip(1)
            .any(|property| property == "*");
        let has_property = |key: &str, value_pattern: &str| {
            name.properties.iter().any(|(name_key, value)| {
                *name_key == key && matches_wildcards(value_pattern, value)
            })
        };

        matches_wildcards(pattern.domain, name.domain)
            && (permits_others || pattern.properties.len() == name.properties.len())
            && pattern
                .properties
                .iter()
                .all(|(key, value)| has_property(key, value))
    }
}

/// Matches a pattern in which `*` stands for any text, and `?` for one byte.
pub fn matches_wildcards(pattern: &str, text: &str) -> bool {
    let mut pattern = pattern.as_bytes();
    let mut text = text.as_bytes();
    // The remaining pattern and text after the last `*`.
    let mut after_star: Option<(&[u8], &[u8])> = None;

    loop {
        match (pattern, text) {
            ([], []) => return true,

            // A `*` first matches the empty text.
            ([b'*', pattern_rest @ ..], _) => {
                pattern = pattern_rest;
                after_star = Some((pattern, text));
            }

            ([expected, pattern_rest @ ..], [byte, text_rest @ ..])
                if expected == byte || *expected == b'?' =>
            {
                pattern = pattern_rest;
                text = text_rest;
            }

            // After a mismatch, the last `*` matches one more byte.
            _ => {
                let Some((star_pattern, [_, text_rest @ ..])) = after_star else {
                    return false;
                };
                pattern = star_pattern;
                text = text_rest;
                after_star = Some((pattern, text));
            }
        }
    }
}
