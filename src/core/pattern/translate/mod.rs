//! Translates expressions of `java.util.regex` and RE2/J to the syntax of the crates `fancy-regex`
//! and `regex`.
//!
//! The same text often has a different meaning there: `\w` and `(?i)` cover all of Unicode, `.`
//! matches `\r`, `\<` is a word boundary, and `[[:alpha:]]` and `[a~~b]` are special. Such a
//! difference could map a certificate to the wrong principal. The translation therefore copies
//! nothing: it parses the expression, applies the flags itself, and writes explicit characters and
//! ranges. Constructs without a translation are rejected.
//!
//! [`Translator`] works in a single pass. This file handles groups, quantifiers and anchors;
//! `classes` and `escapes` add the methods for character classes and for escape sequences.

mod classes;
mod escapes;

use crate::PatternError::{self, Syntax};
use escapes::Escape;

pub(crate) const BAD_RANGE: PatternError = Syntax("invalid character class range");
const BAD_ESCAPE: PatternError = Syntax("invalid escape sequence");
const BAD_GROUP: PatternError = Syntax("invalid or unsupported Perl syntax");
const BAD_NAME: PatternError = Syntax("invalid named capture");
const BAD_COUNT: PatternError = Syntax("invalid repeat count");
const OPEN_GROUP: PatternError = Syntax("missing closing )");

/// Maximum count of a repetition in RE2/J.
const RE2_COUNT_MAX: u32 = 1000;
/// Java's line terminators, as the content of a class.
const LINE_TERMINATORS: &str = r"\n\r\x{85}\x{2028}\x{2029}";
/// Matches everywhere except inside `\r\n`, which Java treats as one line terminator.
const OUTSIDE_CRLF: &str = r"(?!(?<=\r)\n)";

/// The syntax in which an expression is written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Dialect {
    Java,
    /// Without `is_unicode`, the translation is only valid for ASCII texts.
    Re2 {
        is_unicode: bool,
    },
}

/// Part of the text that an expression has to match.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Extent {
    Whole,
    Anywhere,
}

/// An expression in the syntax of the Rust libraries.
pub(crate) struct Translation {
    pub expression: String,
    /// Names of the capturing groups, from group 1 on. In the expression, all groups are unnamed.
    pub group_names: Vec<Option<String>>,
}

/// The inline flags, such as `(?i)`, that apply at a position of the expression.
#[derive(Clone, Copy, Default)]
struct Flags {
    /// `i`
    ignores_case: bool,
    /// `u`: `ignores_case` also applies to letters outside ASCII.
    unicode_case: bool,
    /// `U`: `\w`, `\d`, `\s` and the POSIX classes cover all of Unicode.
    unicode_classes: bool,
    /// `m`: `^` and `$` match at each line.
    multiline: bool,
    /// `s`: `.` also matches line terminators.
    dot_all: bool,
    /// `d`: `\n` is the only line terminator.
    unix_lines: bool,
    /// `x`: white space and comments from `#` to the end of the line are ignored.
    comments: bool,
}

/// Kind of the previous element, which determines whether a quantifier may follow.
#[derive(Clone, Copy)]
enum Previous {
    Nothing,
    Atom,
    Quantifier,
}

/// The construct that an opening parenthesis starts.
enum Opening<'a> {
    /// A capturing group, with its name if it has one.
    Capture(Option<&'a str>),
    /// Any other group, with the text that follows the parenthesis in the translation.
    NonCapturing(&'static str),
    /// Flags such as `(?i)`, which open no group. They apply until the enclosing group ends.
    Flags,
}

/// Parser that writes the translation while it reads the expression.
struct Translator<'a> {
    /// The part of the expression that has not been read yet.
    rest: &'a str,
    is_java: bool,
    extent: Extent,

    flags: Flags,
    /// Flags to restore at the end of each open group.
    outer_flags: Vec<Flags>,
    group_names: Vec<Option<String>>,

    /// Estimated work so far, in code points.
    work: u32,
    /// The translation so far.
    out: String,
}

/// Checks the syntax of an expression and translates it.
pub(crate) fn translate(
    text: &str,
    dialect: Dialect,
    extent: Extent,
) -> Result<Translation, PatternError> {
    let is_java = dialect == Dialect::Java;
    let unquoted = escapes::expand_quotes(text);
    let mut translator = Translator {
        rest: &unquoted,
        is_java,
        extent,
        flags: Flags {
            unicode_case: dialect == Dialect::Re2 { is_unicode: true },
            // In RE2/J, `\n` is always the only line terminator.
            unix_lines: !is_java,
            ..Flags::default()
        },
        outer_flags: Vec::new(),
        group_names: Vec::new(),
        work: 0,
        out: String::new(),
    };

    let mut previous = Previous::Nothing;
    while let Some(next) = translator.next_significant() {
        previous = translator.element(next, previous)?;
    }
    if !translator.outer_flags.is_empty() {
        return Err(OPEN_GROUP);
    }

    let expression = match extent {
        Extent::Whole => format!(r"\A(?:{})\z", translator.out),
        Extent::Anywhere => translator.out,
    };
    Ok(Translation {
        expression,
        group_names: translator.group_names,
    })
}

impl<'a> Translator<'a> {
    /// Consumes one character.
    fn next(&mut self) -> Option<char> {
        let mut chars = self.rest.chars();
        let next = chars.next();
        self.rest = chars.as_str();
        next
    }

    /// Consumes the next character that the flag `x` does not hide.
    fn next_significant(&mut self) -> Option<char> {
        self.skip_comments();
        self.next()
    }

    /// Skips white space and comments if the flag `x` is set.
    fn skip_comments(&mut self) {
        while self.flags.comments {
            self.rest = self
                .rest
                .trim_start_matches([' ', '\t', '\n', '\x0b', '\x0c', '\r']);
            if !self.eat("#") {
                break;
            }
            self.rest = self.rest.trim_start_matches(|c| c != '\n' && c != '\r');
        }
    }

    /// Consumes `prefix` if it comes next, and returns whether it did.
    fn eat(&mut self, prefix: &str) -> bool {
        let Some(rest) = self.rest.strip_prefix(prefix) else {
            return false;
        };
        self.rest = rest;
        true
    }

    /// Consumes the text up to and including `end`, and returns it without `end`.
    fn until(&mut self, end: char) -> Option<&'a str> {
        let (before, rest) = self.rest.split_once(end)?;
        self.rest = rest;
        Some(before)
    }

    /// Translates the element that starts with `first`.
    fn element(&mut self, first: char, previous: Previous) -> Result<Previous, PatternError> {
        let atom = match first {
            '|' => {
                self.out.push('|');
                return Ok(Previous::Nothing);
            }
            '(' => {
                self.open_group()?;
                return Ok(Previous::Nothing);
            }
            ')' => {
                self.flags = self.outer_flags.pop().ok_or(Syntax("unexpected )"))?;
                ")".to_owned()
            }

            '*' | '+' | '?' => return self.quantifier(&first.to_string(), previous),
            '{' => match self.counts()? {
                Some(counts) => return self.quantifier(&counts, previous),
                // A brace that starts no repetition is an error in Java, and a literal in RE2/J.
                None if self.is_java => return Err(BAD_COUNT),
                None => self.literal('{'),
            },

            '[' => self.class()?,
            '.' if self.flags.dot_all => "(?s:.)".to_owned(),
            '.' if self.flags.unix_lines => ".".to_owned(),
            '.' => format!("[^{LINE_TERMINATORS}]"),

            '^' => self.line_start(),
            // The usual `$` at the end needs no look-ahead, and therefore no backtracking.
            '$' if self.rest.is_empty() && self.extent == Extent::Whole => String::new(),
            '$' => self.line_end(),

            '\\' => match self.anchor_or_reference()? {
                Some(translated) => translated,
                None => match self.escape()? {
                    Escape::Char(c) => self.literal(c),
                    Escape::Class(class) => class,
                },
            },
            c => self.literal(c),
        };

        self.out.push_str(&atom);
        Ok(Previous::Atom)
    }

    /// Writes a quantifier, with the `?` (lazy) or `+` (possessive) that may follow it.
    fn quantifier(
        &mut self,
        quantifier: &str,
        previous: Previous,
    ) -> Result<Previous, PatternError> {
        match previous {
            Previous::Nothing => return Err(Syntax("missing argument to repetition operator")),
            Previous::Quantifier => return Err(Syntax("invalid nested repetition operator")),
            Previous::Atom => self.out.push_str(quantifier),
        }

        self.skip_comments();
        if self.eat("?") {
            self.out.push('?');
        } else if self.is_java && self.eat("+") {
            self.out.push('+');
        }

        Ok(Previous::Quantifier)
    }

    /// Translates the `n}`, `n,}` or `n,m}` after a `{`. Consumes nothing if the text has another
    /// form.
    fn counts(&mut self) -> Result<Option<String>, PatternError> {
        let after_counts = self
            .rest
            .trim_start_matches(|c: char| c.is_ascii_digit() || c == ',');
        let Some(after_brace) = after_counts.strip_prefix('}') else {
            return Ok(None);
        };

        let counts = self.rest.strip_suffix(after_counts).unwrap_or_default();
        // `{n}` means `{n,n}`. Neither `{,m}` nor a text with a second comma is a repetition.
        let (min, max) = counts.split_once(',').unwrap_or((counts, counts));
        if min.is_empty() || max.contains(',') {
            return Ok(None);
        }
        self.rest = after_brace;

        let min = self.parse_count(min)?;
        if max.is_empty() {
            return Ok(Some(format!("{{{min},}}")));
        }

        let max = self.parse_count(max)?;
        if max < min {
            return Err(BAD_COUNT);
        }
        Ok(Some(format!("{{{min},{max}}}")))
    }

    fn parse_count(&self, digits: &str) -> Result<u32, PatternError> {
        let count_max = if self.is_java {
            i32::MAX.unsigned_abs()
        } else {
            RE2_COUNT_MAX
        };

        match digits.parse() {
            Ok(count) if count <= count_max => Ok(count),
            _ => Err(BAD_COUNT),
        }
    }

    /// Translates the start of a group, or flags such as `(?i)`, after the parenthesis.
    fn open_group(&mut self) -> Result<(), PatternError> {
        let outer_flags = self.flags;

        match self.parse_opening()? {
            Opening::Capture(name) => {
                self.group_names.push(name.map(str::to_owned));
                self.out.push('(');
            }
            Opening::NonCapturing(prefix) => self.out.extend(["(", prefix]),
            Opening::Flags => return Ok(()),
        }

        self.outer_flags.push(outer_flags);
        Ok(())
    }

    /// Consumes the text that determines the meaning of a `(`, and applies any flags in it.
    fn parse_opening(&mut self) -> Result<Opening<'a>, PatternError> {
        // Only Java has look-around and atomic groups.
        for prefix in ["?=", "?!", "?<=", "?<!", "?>"] {
            if self.eat(prefix) {
                if !self.is_java {
                    return Err(BAD_GROUP);
                }
                return Ok(Opening::NonCapturing(prefix));
            }
        }

        if self.eat("?<") || (!self.is_java && self.eat("?P<")) {
            let name = self.new_group_name()?;
            return Ok(Opening::Capture(Some(name)));
        }
        if !self.eat("?") {
            return Ok(Opening::Capture(None));
        }

        match self.set_flags()? {
            ')' => Ok(Opening::Flags),
            _ => Ok(Opening::NonCapturing("?:")),
        }
    }

    /// Parses the `name>` of a named group.
    fn new_group_name(&mut self) -> Result<&'a str, PatternError> {
        let name = self.until('>').ok_or(BAD_NAME)?;

        let is_valid =
            !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        if !is_valid || self.group_number(name).is_some() {
            return Err(BAD_NAME);
        }

        Ok(name)
    }

    /// Returns the number of the group with this name, among those that have been opened.
    fn group_number(&self, name: &str) -> Option<usize> {
        let index = self
            .group_names
            .iter()
            .position(|group| group.as_deref() == Some(name))?;
        Some(index + 1)
    }

    /// Applies flags such as `i-s`, and returns the `:` or `)` after them.
    fn set_flags(&mut self) -> Result<char, PatternError> {
        let mut is_on = true;
        loop {
            match self.next().ok_or(BAD_GROUP)? {
                terminator @ (':' | ')') => return Ok(terminator),
                '-' if is_on => is_on = false,

                'i' => self.flags.ignores_case = is_on,
                'm' => self.flags.multiline = is_on,
                's' => self.flags.dot_all = is_on,

                'd' if self.is_java => self.flags.unix_lines = is_on,
                'u' if self.is_java => self.flags.unicode_case = is_on,
                'x' if self.is_java => self.flags.comments = is_on,
                'U' if self.is_java => {
                    self.flags.unicode_classes = is_on;
                    self.flags.unicode_case = is_on;
                }

                // In RE2/J, `U` makes quantifiers lazy. This does not change whether a whole name
                // matches.
                'U' => {}
                _ => return Err(BAD_GROUP),
            }
        }
    }

    /// Translates `^`.
    fn line_start(&self) -> String {
        if !self.flags.multiline {
            return r"\A".to_owned();
        }
        if !self.is_java {
            return "(?m:^)".to_owned();
        }

        // In Java, no line starts at the end of the text.
        if self.flags.unix_lines {
            r"(?:(?m:^)(?!\z))".to_owned()
        } else {
            // The double negation matches after a line terminator, and also at the start of the
            // text.
            format!(r"(?:(?<![^{LINE_TERMINATORS}]){OUTSIDE_CRLF}(?!\z))")
        }
    }

    /// Translates `$`.
    fn line_end(&self) -> String {
        if !self.flags.multiline {
            self.text_end()
        } else if self.flags.unix_lines {
            "(?m:$)".to_owned()
        } else {
            // The double negation matches before a line terminator, and also at the end of the
            // text.
            format!("(?:(?![^{LINE_TERMINATORS}]){OUTSIDE_CRLF})")
        }
    }

    /// Translates `\Z`, and `$` without the flag `m`. In Java, they also match before a line
    /// terminator at the end of the text.
    fn text_end(&self) -> String {
        if !self.is_java {
            r"\z".to_owned()
        } else if self.flags.unix_lines {
            r"(?=\n?\z)".to_owned()
        } else {
            format!(r"(?:(?=(?:\r\n|[{LINE_TERMINATORS}])?\z){OUTSIDE_CRLF})")
        }
    }
}
