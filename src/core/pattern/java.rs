//! Expressions of `java.util.regex`, which operators write in settings and on the command line.
//!
//! Look-around, backreferences, atomic groups and possessive quantifiers need backtracking, which
//! has a limit. All other expressions match in linear time.

use std::ops::Range;
use std::sync::Arc;

use fancy_regex::{CompileError, Error, Regex, RegexBuilder};

use crate::translate::{Dialect, Extent, translate};
use crate::{MatchError, PatternError};

/// Share of [`Limits::program_bytes`] for each instruction of the backtracking engine. An
/// instruction may contain an automaton, so their number is limited, too.
const INSTRUCTION_BYTES: usize = 1 << 10;

/// Limits for the memory of an expression and for the work of one match.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum size of a compiled automaton.
    pub program_bytes: usize,
    /// Maximum number of backtracking steps. A search takes at least one for each position in the
    /// text.
    pub backtracks: usize,
}

impl Limits {
    /// For names of topics and principals: thousands of alternatives, and a few milliseconds of
    /// backtracking.
    pub const NAMES: Self = Self {
        program_bytes: 10 << 20,
        backtracks: 100_000,
    };
    /// For the contents of records, which may have several megabytes.
    pub const RECORDS: Self = Self {
        backtracks: 20_000_000,
        ..Self::NAMES
    };
}

/// A compiled expression. Clones share the program.
#[derive(Clone, Debug)]
pub struct JavaPattern {
    regex: Arc<Regex>,
    group_names: Arc<[Option<String>]>,
}

/// Byte ranges of a match and of its capturing groups.
#[derive(Clone, Debug)]
pub struct Match {
    /// Range of the whole match.
    pub range: Range<usize>,
    /// Ranges by group number; 0 is the whole match. `None` for a group that is not part of the
    /// match.
    pub groups: Vec<Option<Range<usize>>>,
}

impl JavaPattern {
    /// Compiles an expression that must match the whole text, as in Java's `Matcher.matches`.
    pub fn whole(text: &str, limits: Limits) -> Result<Self, PatternError> {
        Self::compile(text, Extent::Whole, limits)
    }

    /// Compiles an expression that may match any part of the text, as in Java's `Matcher.find`.
    pub fn anywhere(text: &str, limits: Limits) -> Result<Self, PatternError> {
        Self::compile(text, Extent::Anywhere, limits)
    }

    fn compile(text: &str, extent: Extent, limits: Limits) -> Result<Self, PatternError> {
        let translation = translate(text, Dialect::Java, extent)?;
        let regex = RegexBuilder::new(&translation.expression)
            .backtrack_limit(limits.backtracks)
            .delegate_size_limit(limits.program_bytes)
            .max_prog_size(limits.program_bytes / INSTRUCTION_BYTES)
            .build()
            .map_err(compile_error)?;

        Ok(Self {
            regex: Arc::new(regex),
            group_names: translation.group_names.into(),
        })
    }

    /// Returns whether the text matches.
    pub fn is_match(&self, text: &str) -> Result<bool, MatchError> {
        self.regex.is_match(text).map_err(|_| MatchError)
    }

    /// Returns the first `count_max` matches. As in Java, an empty match may directly follow
    /// another match, so `.*` matches twice.
    pub fn find_all(&self, text: &str, count_max: usize) -> Result<Vec<Match>, MatchError> {
        let mut matches = Vec::new();
        let mut position = 0;

        // A position beyond the end of the text is no boundary, which ends the search.
        while matches.len() < count_max && text.is_char_boundary(position) {
            let Some(found) = self.find_from(text, position)? else {
                break;
            };

            // After an empty match, the search skips a character, or it would find the same match
            // again.
            position = found.range.end;
            if found.range.is_empty() {
                let next = text.get(position..).and_then(|rest| rest.chars().next());
                position += next.map_or(1, char::len_utf8);
            }
            matches.push(found);
        }

        Ok(matches)
    }

    /// Returns the first match that starts at or after the byte offset `position`.
    fn find_from(&self, text: &str, position: usize) -> Result<Option<Match>, MatchError> {
        let captures = self.regex.captures_from_pos(text, position);
        let Some(captures) = captures.map_err(|_| MatchError)? else {
            return Ok(None);
        };

        let groups: Vec<_> = captures
            .iter()
            .map(|group| group.map(|group| group.range()))
            .collect();
        // Group 0 is the whole match and always exists. The error only avoids a panic.
        let range = groups.first().cloned().flatten().ok_or(MatchError)?;
        Ok(Some(Match { range, groups }))
    }

    /// Returns the number of capturing groups, without group 0.
    pub fn group_count(&self) -> usize {
        self.group_names.len()
    }

    /// Returns the number of the group `(?<name>...)`.
    pub fn group_number(&self, name: &str) -> Option<usize> {
        let index = self
            .group_names
            .iter()
            .position(|group| group.as_deref() == Some(name))?;
        Some(index + 1)
    }
}

/// Converts an error of `fancy-regex`. The translation has checked the syntax already, so the
/// expression is either too large or not supported.
fn compile_error(error: Error) -> PatternError {
    match &error {
        Error::CompileError(error) => match &**error {
            CompileError::InnerError(inner) if inner.size_limit().is_some() => {
                PatternError::TooLarge
            }
            // The names of Unicode classes are the only part that the translation copies unchecked.
            CompileError::InnerError(_) => {
                PatternError::Unsupported("a Unicode class of this name".to_owned())
            }
            CompileError::PatternTooComplex => PatternError::TooLarge,
            other => PatternError::Unsupported(format!("this construct ({other})")),
        },
        // The position refers to the translation, so it is omitted.
        Error::ParseError(_, kind) => PatternError::Unsupported(format!("this construct ({kind})")),
        other => PatternError::Unsupported(format!("this construct ({other})")),
    }
}
