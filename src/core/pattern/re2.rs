//! Expressions of RE2/J, which clients send to the broker. They have no look-around and no
//! backreferences.
//!
//! Matching takes time linear in the length of the name, but also in the size of the compiled
//! program, so a single name may take milliseconds. Run it outside the reactor threads, and check
//! the time limit between names.

use regex::bytes::{Regex, RegexBuilder};

use crate::PatternError;
use crate::translate::{BAD_RANGE, Dialect, Extent, translate};

/// Maximum size of a compiled expression. This is sufficient for about 300 topic names as
/// alternatives.
pub const RE2_PROGRAM_BYTES_MAX: usize = 256 << 10;

/// A compiled expression that matches whole names only.
#[derive(Clone, Debug)]
pub struct Re2Pattern(Regex);

/// The characters that the matched names may contain.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Charset {
    Ascii,
    Unicode,
}

impl Re2Pattern {
    /// Compiles an expression for topic names. They are ASCII, which allows a smaller program,
    /// unless the expression contains a Unicode class.
    pub fn for_topics(text: &str) -> Result<Self, PatternError> {
        match Self::compile(text, Charset::Ascii) {
            // A Unicode class is a syntax error in an ASCII program. Any other syntax error occurs
            // again.
            Err(PatternError::Syntax(_)) => Self::compile(text, Charset::Unicode),
            compiled => compiled,
        }
    }

    /// Compiles an expression for names with arbitrary characters.
    pub fn for_text(text: &str) -> Result<Self, PatternError> {
        Self::compile(text, Charset::Unicode)
    }

    /// Returns whether the whole name matches.
    pub fn matches(&self, name: &str) -> bool {
        self.0.is_match(name.as_bytes())
    }

    fn compile(text: &str, charset: Charset) -> Result<Self, PatternError> {
        let is_unicode = charset == Charset::Unicode;
        let translation = translate(text, Dialect::Re2 { is_unicode }, Extent::Whole)?;
        let compiled = RegexBuilder::new(&translation.expression)
            .size_limit(RE2_PROGRAM_BYTES_MAX)
            .unicode(is_unicode)
            .build();

        match compiled {
            Ok(regex) => Ok(Self(regex)),
            // The translation has checked the syntax, except for the names of Unicode classes.
            Err(regex::Error::Syntax(reason)) if reason.contains("Unicode") => Err(BAD_RANGE),
            Err(_) => Err(PatternError::TooLarge),
        }
    }
}
