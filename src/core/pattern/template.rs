//! Replacement strings of `java.util.regex.Matcher`.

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
        let groups = pattern.group_count();
        let mut parts = Vec::new();
        let mut chars = replacement.chars().peekable();
        while let Some(c) = chars.next() {
            let digit =
                |c: Option<&char>| c.and_then(|c| c.to_digit(10)).map(|digit| digit as usize);
            parts.push(match c {
                '\\' => Part::Text(chars.next().ok_or("a character after \\")?),
                '$' if chars.next_if_eq(&'{').is_some() => {
                    let name: String =
                        std::iter::from_fn(|| chars.next_if(|c| *c != '}')).collect();
                    let group = chars.next().and_then(|_| pattern.group_number(&name));
                    Part::Group(group.ok_or("the name of a group in ${...}")?)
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
                    _ => return Err("the number of a group after $"),
                },
                c => Part::Text(c),
            });
        }
        Ok(Self(parts))
    }

    /// Returns the replacement for a match in `text`.
    pub fn expand(&self, text: &str, found: &Match) -> String {
        let mut out = String::new();
        for part in &self.0 {
            match part {
                Part::Text(c) => out.push(*c),
                Part::Group(number) => {
                    let range = found.groups.get(*number).cloned().flatten();
                    out.extend(range.and_then(|range| text.get(range)));
                }
            }
        }
        out
    }
}
