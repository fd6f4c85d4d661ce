//! Replacement strings of `java.util.regex.Matcher`.

use std::iter::Peekable;
use std::str::Chars;

use crate::{JavaPattern, Match};

/// Text with references to the groups of a pattern.
#[derive(Clone, Debug, Default)]
pub struct Template(Vec<Part>);

#[derive(Clone, Debug)]
enum Part {
    Text(char),
    Group(usize),
}

/// Treatment of a reference to a group that the pattern does not have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MissingGroup {
    /// The reference is literal text if the pattern has any group, as in
    /// `ssl.principal.mapping.rules`.
    Literal,
    /// The replacement is invalid.
    Invalid,
}

impl Template {
    /// Parses a replacement. `${name}` and `$1` refer to a group; further digits belong to the
    /// group number as long as a group with that number exists. The error describes the expected
    /// syntax.
    pub fn parse(
        replacement: &str,
        pattern: &JavaPattern,
        missing: MissingGroup,
    ) -> Result<Self, &'static str> {
        let mut parts = Vec::new();
        let mut chars = replacement.chars().peekable();

        while let Some(c) = chars.next() {
            let part = match c {
                '\\' => Part::Text(chars.next().ok_or("a character after \\")?),
                '$' if chars.peek() == Some(&'{') => named_reference(&mut chars, pattern)?,
                '$' => numbered_reference(&mut chars, pattern.group_count(), missing)?,
                c => Part::Text(c),
            };
            parts.push(part);
        }

        Ok(Self(parts))
    }

    /// Returns the replacement for a match in `text`. A group that is not part of the match expands
    /// to nothing.
    pub fn expand(&self, text: &str, found: &Match) -> String {
        let mut expanded = String::new();

        for part in &self.0 {
            match part {
                Part::Text(c) => expanded.push(*c),
                Part::Group(number) => {
                    if let Some(Some(range)) = found.groups.get(*number) {
                        expanded.push_str(text.get(range.clone()).unwrap_or_default());
                    }
                }
            }
        }

        expanded
    }
}

/// Parses the `{name}` after a `$`.
fn named_reference(
    chars: &mut Peekable<Chars<'_>>,
    pattern: &JavaPattern,
) -> Result<Part, &'static str> {
    const EXPECTED: &str = "the name of a group in ${...}";

    let mut name = String::new();
    for c in chars.skip(1) {
        if c == '}' {
            let group = pattern.group_number(&name).ok_or(EXPECTED)?;
            return Ok(Part::Group(group));
        }
        name.push(c);
    }

    Err(EXPECTED)
}

/// Parses the digits after a `$`. Consumes nothing if the `$` is literal text.
fn numbered_reference(
    chars: &mut Peekable<Chars<'_>>,
    group_count: usize,
    missing: MissingGroup,
) -> Result<Part, &'static str> {
    const EXPECTED: &str = "the number of a group after $";

    let mut group = peek_digit(chars).ok_or(EXPECTED)?;
    if group > group_count {
        return match missing {
            MissingGroup::Literal if group_count > 0 => Ok(Part::Text('$')),
            _ => Err(EXPECTED),
        };
    }
    chars.next();

    while let Some(digit) = peek_digit(chars) {
        let longer = group * 10 + digit;
        if longer > group_count {
            break;
        }
        chars.next();
        group = longer;
    }

    Ok(Part::Group(group))
}

fn peek_digit(chars: &mut Peekable<Chars<'_>>) -> Option<usize> {
    let digit = chars.peek()?.to_digit(10)?;
    Some(digit as usize)
}
