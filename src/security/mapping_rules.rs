//! Mapping rules with Java's regular expressions, for `ssl.principal.mapping.rules` and
//! `sasl.kerberos.principal.to.local.rules`.

use regex_lite::{Captures, Regex};
use thiserror::Error;

/// An invalid rule.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{rule}: {problem}")]
pub struct RuleError {
    rule: String,
    problem: RuleProblem,
}

#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RuleProblem {
    #[error("expected {0}")]
    Syntax(&'static str),
    #[error("unsupported pattern: {0}")]
    Pattern(#[from] regex_lite::Error),
}

impl RuleProblem {
    pub fn in_rule(self, rule: &str) -> RuleError {
        RuleError {
            rule: rule.to_owned(),
            problem: self,
        }
    }
}

/// A pattern and its replacement.
#[derive(Clone, Debug)]
pub struct Replacement {
    pattern: Regex,
    parts: Vec<Part>,
}

#[derive(Clone, Debug)]
enum Part {
    Text(char),
    Group(usize),
}

#[derive(Clone, Copy, Debug)]
pub enum Case {
    Lower,
    Upper,
}

impl Case {
    /// Parses the optional case flag at the end of a rule, and returns the rest.
    pub fn strip(text: &str) -> (Option<Self>, &str) {
        match (text.strip_prefix('L'), text.strip_prefix('U')) {
            (Some(rest), _) => (Some(Self::Lower), rest),
            (_, Some(rest)) => (Some(Self::Upper), rest),
            _ => (None, text),
        }
    }

    pub fn of(case: Option<Self>, name: String) -> String {
        match case {
            None => name,
            Some(Self::Lower) => name.to_lowercase(),
            Some(Self::Upper) => name.to_uppercase(),
        }
    }
}

/// Compiles a pattern that must match the whole text.
pub fn compile_full_match(pattern: &str) -> Result<Regex, RuleProblem> {
    Ok(Regex::new(&format!(r"\A(?:{pattern})\z"))?)
}

impl Replacement {
    pub fn new(pattern: &str, replacement: &str) -> Result<Self, RuleProblem> {
        let pattern = Regex::new(pattern)?;
        let groups = pattern.captures_len().saturating_sub(1);
        let parts = parts(replacement, groups)?;
        Ok(Self { pattern, parts })
    }

    /// Behaves like Java's `replaceAll`, which also matches the empty string after a match, so `.*` is replaced twice.
    /// With a limit of one it behaves like `replaceFirst`.
    pub fn replace(&self, name: &str, replacements_max: usize) -> String {
        let mut out = String::with_capacity(name.len());
        let (mut copied, mut from) = (0, 0);
        for _ in 0..replacements_max {
            let captures = name
                .get(from..)
                .and_then(|_| self.pattern.captures_at(name, from));
            let Some(captures) = captures else { break };
            let Some(matched) = captures.get(0) else { break };
            out.push_str(name.get(copied..matched.start()).unwrap_or_default());
            self.put(&captures, &mut out);
            copied = matched.end();
            let next = name.get(copied..).and_then(|rest| rest.chars().next());
            from = if matched.is_empty() {
                copied + next.map_or(1, char::len_utf8)
            } else {
                copied
            };
        }
        out.push_str(name.get(copied..).unwrap_or_default());
        out
    }

    fn put(&self, captures: &Captures<'_>, out: &mut String) {
        for part in &self.parts {
            match part {
                Part::Text(c) => out.push(*c),
                Part::Group(index) => out.push_str(captures.get(*index).map_or("", |group| group.as_str())),
            }
        }
    }
}

/// Parses a replacement. `$1` refers to a group; further digits belong to the group number as long as a group with that
/// number exists. A reference to a missing group is literal text.
fn parts(replacement: &str, groups: usize) -> Result<Vec<Part>, RuleProblem> {
    let mut parts = Vec::new();
    let mut chars = replacement.chars().peekable();
    while let Some(c) = chars.next() {
        let digit = |c: Option<&char>| c.and_then(|c| c.to_digit(10)).map(|digit| digit as usize);
        match c {
            '\\' => parts.extend(chars.next().map(Part::Text)),
            '$' => match digit(chars.peek()) {
                Some(first) if first <= groups => {
                    chars.next();
                    let mut group = first;
                    while let Some(next) = digit(chars.peek()).map(|next| group * 10 + next) {
                        if next > groups {
                            break;
                        }
                        chars.next();
                        group = next;
                    }
                    parts.push(Part::Group(group));
                }
                Some(_) if groups > 0 => parts.push(Part::Text('$')),
                _ => return Err(RuleProblem::Syntax("the number of a group after $")),
            },
            c => parts.push(Part::Text(c)),
        }
    }
    Ok(parts)
}
