//! Mapping rules with Java's regular expressions, for `ssl.principal.mapping.rules` and
//! `sasl.kerberos.principal.to.local.rules`.

use ottla_pattern::{JavaPattern, Limits, MatchError, PatternError};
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
    #[error("invalid pattern: {0}")]
    Pattern(#[from] PatternError),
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
    pattern: JavaPattern,
    parts: Vec<Part>,
}

#[derive(Clone, Debug)]
enum Part {
    Text(char),
    Group(usize),
}

/// Treatment of a reference to a group that the pattern does not have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MissingGroup {
    /// The reference is literal text if the pattern has any group, as in `ssl.principal.mapping.rules`.
    Literal,
    /// The replacement is invalid.
    Invalid,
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
pub fn compile_full_match(pattern: &str) -> Result<JavaPattern, RuleProblem> {
    Ok(JavaPattern::whole(pattern, Limits::NAMES)?)
}

impl Replacement {
    pub fn new(pattern: &str, replacement: &str, missing: MissingGroup) -> Result<Self, RuleProblem> {
        let pattern = JavaPattern::anywhere(pattern, Limits::NAMES)?;
        let parts = parts(replacement, &pattern, missing)?;
        Ok(Self { pattern, parts })
    }

    /// Behaves like Java's `replaceAll`, which also matches the empty string after a match, so `.*` is replaced twice.
    /// With a limit of one it behaves like `replaceFirst`.
    pub fn replace(&self, name: &str, replacements_max: usize) -> Result<String, MatchError> {
        let mut out = String::with_capacity(name.len());
        let mut copied = 0;
        for found in self.pattern.find_all(name, replacements_max)? {
            out.push_str(name.get(copied..found.range.start).unwrap_or_default());
            for part in &self.parts {
                match part {
                    Part::Text(c) => out.push(*c),
                    Part::Group(number) => {
                        let range = found.groups.get(*number).cloned().flatten();
                        out.extend(range.and_then(|range| name.get(range)));
                    }
                }
            }
            copied = found.range.end;
        }
        out.push_str(name.get(copied..).unwrap_or_default());
        Ok(out)
    }
}

/// Parses a replacement. `${name}` and `$1` refer to a group; further digits belong to the group number as long as a group
/// with that number exists.
fn parts(replacement: &str, pattern: &JavaPattern, missing: MissingGroup) -> Result<Vec<Part>, RuleProblem> {
    let groups = pattern.group_count();
    let mut parts = Vec::new();
    let mut chars = replacement.chars().peekable();
    while let Some(c) = chars.next() {
        let digit = |c: Option<&char>| c.and_then(|c| c.to_digit(10)).map(|digit| digit as usize);
        parts.push(match c {
            '\\' => Part::Text(chars.next().ok_or(RuleProblem::Syntax("a character after \\"))?),
            '$' if chars.next_if_eq(&'{').is_some() => {
                let name: String = std::iter::from_fn(|| chars.next_if(|c| *c != '}')).collect();
                let group = chars.next().and_then(|_| pattern.group_number(&name));
                Part::Group(group.ok_or(RuleProblem::Syntax("the name of a group in ${...}"))?)
            }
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
                    Part::Group(group)
                }
                Some(_) if groups > 0 && missing == MissingGroup::Literal => Part::Text('$'),
                _ => return Err(RuleProblem::Syntax("the number of a group after $")),
            },
            c => Part::Text(c),
        });
    }
    Ok(parts)
}
