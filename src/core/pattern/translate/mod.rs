//! Translates expressions of `java.util.regex` and RE2/J to the syntax of the crates `fancy-regex`
//! and `regex`.
//!
//! The same text often has a different meaning there: `\w` and `(?i)` cover all of Unicode, `.`
//! matches `\r`, `\<` is a word boundary, and `[[:alpha:]]` and `[a~~b]` are special. Such a
//! difference could map a certificate to the wrong principal. The translation therefore copies
//! nothing: it parses the expression, applies the flags itself, and writes explicit characters and
//! ranges. Constructs without a translation are rejected.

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

pub(crate) struct Translation {
    pub expression: String,
    /// Names of the capturing groups, from group 1 on. In the expression, all groups are unnamed.
    pub group_names: Vec<Option<String>>,
}

#[derive(Clone, Copy, Default)]
struct Flags {
    ignores_case: bool,
    /// Whether `ignores_case` also applies to letters outside ASCII.
    unicode_case: bool,
    unicode_classes: bool,
    multiline: bool,
    dot_all: bool,
    /// Whether `\n` is the only line terminator.
    unix_lines: bool,
    comments: bool,
}

/// Kind of the previous element, which determines whether a quantifier may follow.
#[derive(Clone, Copy)]
enum Previous {
    Nothing,
    Atom,
    Quantifier,
}

struct Translator<'a> {
    rest: &'a str,
    is_java: bool,
    extent: Extent,
    flags: Flags,
    /// Flags to restore at the end of each open group.
    outer_flags: Vec<Flags>,
    group_names: Vec<Option<String>>,
    /// Estimated work so far, in code points.
    work: u32,
    out: String,
}

pub(crate) fn translate(
    text: &str,
    dialect: Dialect,
    extent: Extent,
) -> Result<Translation, PatternError> {
    let is_java = dialect == Dialect::Java;
    let mut translator = Translator {
        rest: &escapes::expand_quotes(text),
        is_java,
        extent,
        flags: Flags {
            unicode_case: dialect == Dialect::Re2 { is_unicode: true },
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
    Ok(Translation {
        expression: match extent {
            Extent::Whole => format!(r"\A(?:{})\z", translator.out),
            Extent::Anywhere => translator.out,
        },
        group_names: translator.group_names,
    })
}

impl<'a> Translator<'a> {
    fn next(&mut self) -> Option<char> {
        let mut chars = self.rest.chars();
        let next = chars.next();
        self.rest = chars.as_str();
        next
    }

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

    fn eat(&mut self, prefix: &str) -> bool {
        let rest = self.rest.strip_prefix(prefix);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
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
            '(' => return self.open_group().map(|()| Previous::Nothing),
            ')' => {
                self.flags = self.outer_flags.pop().ok_or(Syntax("unexpected )"))?;
                ")".to_owned()
            }
            '*' | '+' | '?' => return self.quantifier(&first.to_string(), previous),
            '{' => match self.counts()? {
                Some(counts) => return self.quantifier(&counts, previous),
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
            '$' => self.line_end(self.flags.multiline),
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

    /// Parses `n}`, `n,}` or `n,m}`. Consumes nothing if the text has another form.
    fn counts(&mut self) -> Result<Option<String>, PatternError> {
        let after = self
            .rest
            .trim_start_matches(|c: char| c.is_ascii_digit() || c == ',');
        let counts = self.rest.strip_suffix(after).unwrap_or_default();
        let (min, max) = counts.split_once(',').unwrap_or((counts, counts));
        let Some(after) = after
            .strip_prefix('}')
            .filter(|_| !min.is_empty() && !max.contains(','))
        else {
            return Ok(None);
        };
        self.rest = after;
        let count_max = if self.is_java {
            i32::MAX.unsigned_abs()
        } else {
            RE2_COUNT_MAX
        };
        let count = |text: &str| {
            text.parse()
                .ok()
                .filter(|count| *count <= count_max)
                .ok_or(BAD_COUNT)
        };
        let min: u32 = count(min)?;
        match max {
            "" => Ok(Some(format!("{{{min},}}"))),
            max if count(max)? >= min => Ok(Some(format!("{{{min},{}}}", count(max)?))),
            _ => Err(BAD_COUNT),
        }
    }

    /// Translates the start of a group, or flags such as `(?i)`, after the parenthesis.
    fn open_group(&mut self) -> Result<(), PatternError> {
        let outer = self.flags;
        let special = ["?=", "?!", "?<=", "?<!", "?>"];
        if let Some(kind) = special.into_iter().find(|kind| self.eat(kind)) {
            if !self.is_java {
                return Err(BAD_GROUP);
            }
            self.out.extend(["(", kind]);
        } else if self.eat("?<") || (!self.is_java && self.eat("?P<")) {
            let name = self.until('>').ok_or(BAD_NAME)?;
            let is_valid =
                !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
            if !is_valid || self.group_names.iter().flatten().any(|known| known == name) {
                return Err(BAD_NAME);
            }
            self.group_names.push(Some(name.to_owned()));
            self.out.push('(');
        } else if self.eat("?") {
            if self.set_flags()? == ')' {
                return Ok(());
            }
            self.out.push_str("(?:");
        } else {
            self.group_names.push(None);
            self.out.push('(');
        }
        self.outer_flags.push(outer);
        Ok(())
    }

    /// Applies flags such as `i-s`, and returns the `:` or `)` after them.
    fn set_flags(&mut self) -> Result<char, PatternError> {
        let mut is_on = true;
        loop {
            match (self.next().ok_or(BAD_GROUP)?, self.is_java) {
                (end @ (':' | ')'), _) => return Ok(end),
                ('-', _) if is_on => is_on = false,
                ('i', _) => self.flags.ignores_case = is_on,
                ('m', _) => self.flags.multiline = is_on,
                ('s', _) => self.flags.dot_all = is_on,
                ('d', true) => self.flags.unix_lines = is_on,
                ('u', true) => self.flags.unicode_case = is_on,
                ('x', true) => self.flags.comments = is_on,
                ('U', true) => {
                    (self.flags.unicode_classes, self.flags.unicode_case) = (is_on, is_on)
                }
                // In RE2/J, `U` makes quantifiers lazy. This does not change whether a whole name
                // matches.
                ('U', false) => {}
                _ => return Err(BAD_GROUP),
            }
        }
    }

    fn line_start(&self) -> String {
        match (self.flags.multiline, self.is_java, self.flags.unix_lines) {
            (false, ..) => r"\A".to_owned(),
            (true, false, _) => "(?m:^)".to_owned(),
            // In Java, no line starts at the end of the text.
            (true, true, true) => r"(?:(?m:^)(?!\z))".to_owned(),
            (true, true, false) => format!(r"(?:(?<![^{LINE_TERMINATORS}]){OUTSIDE_CRLF}(?!\z))"),
        }
    }

    /// Translates `$`. In Java, it also matches before a line terminator at the end of the text.
    fn line_end(&self, is_multiline: bool) -> String {
        match (is_multiline, self.is_java, self.flags.unix_lines) {
            (true, _, true) => "(?m:$)".to_owned(),
            (true, _, false) => format!("(?:(?![^{LINE_TERMINATORS}]){OUTSIDE_CRLF})"),
            (false, false, _) => r"\z".to_owned(),
            (false, true, true) => r"(?=\n?\z)".to_owned(),
            (false, true, false) => {
                format!(r"(?:(?=(?:\r\n|[{LINE_TERMINATORS}])?\z){OUTSIDE_CRLF})")
            }
        }
    }
}
