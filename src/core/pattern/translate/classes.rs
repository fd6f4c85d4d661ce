//! Literals and character classes: `[...]`, `\w` and `\p{...}`.
//!
//! These methods rewrite the syntax of `java.util.regex` and RE2/J for Rust's regex libraries. The
//! *content* of a class is the text between its brackets. The flag `i` ignores case, and Java's
//! flag `U` extends the predefined classes from ASCII to Unicode.
//!
//! Clients can send expressions, and a short one can be expensive to compile. Case-insensitive
//! Unicode ranges and Unicode properties are therefore *charged* to a budget of *work*.

use regex_syntax::hir::{ClassUnicode, ClassUnicodeRange};

use super::escapes::Escape;
use super::{BAD_RANGE, Translator};
use crate::PatternError::{self, Syntax, Unsupported};

const OPEN_CLASS: PatternError = Syntax("missing closing ]");

/// Maximum work of a translation, in code points: twice all of Unicode.
const WORK_MAX: u32 = 2 * 0x11_0000;
/// Work that is charged for a class such as `\p{L}`.
const PROPERTY_WORK: u32 = 10_000;

/// The characters of `\w` with Java's flag `U`.
const UNICODE_WORD: &str = r"\p{Alphabetic}\p{M}\p{Nd}\p{Pc}\p{Join_Control}";
/// All letters that have a case.
const CASED: &str = r"\p{Lowercase}\p{Uppercase}\p{Lt}";

/// POSIX classes: the name in Java, the ASCII characters, and the characters with Java's flag `U`.
const POSIX: &[(&str, &str, &str)] = &[
    ("ASCII", r"\x00-\x7f", r"\x00-\x7f"),
    ("Alnum", "0-9A-Za-z", r"\p{Alphabetic}\p{Nd}"),
    ("Alpha", "A-Za-z", r"\p{Alphabetic}"),
    ("Blank", r"\t\x20", r"\t\p{Zs}"),
    ("Cntrl", r"\x00-\x1f\x7f", r"\p{Cc}"),
    ("Digit", "0-9", r"\p{Nd}"),
    ("Graph", r"\x21-\x7e", r"[^\p{White_Space}\p{Cc}\p{Cn}]"),
    ("Lower", "a-z", r"\p{Lowercase}"),
    ("Print", r"\x20-\x7e", r"[^\p{Zl}\p{Zp}\p{Cc}\p{Cn}]"),
    ("Punct", r"\x21-\x2f\x3a-\x40\x5b-\x60\x7b-\x7e", r"\p{P}"),
    ("Space", r"\t-\r\x20", r"\p{White_Space}"),
    ("Upper", "A-Z", r"\p{Uppercase}"),
    ("XDigit", "0-9A-Fa-f", r"\p{Nd}\p{Hex_Digit}"),
];

/// Classes that are named after the methods of `java.lang.Character`.
const JAVA_METHODS: &[(&str, &str)] = &[
    ("javaAlphabetic", r"\p{Alphabetic}"),
    ("javaDigit", r"\p{Nd}"),
    ("javaLetter", r"\p{L}"),
    ("javaLetterOrDigit", r"\p{L}\p{Nd}"),
    ("javaLowerCase", r"\p{Lowercase}"),
    ("javaUpperCase", r"\p{Uppercase}"),
];

/// A piece of a class in brackets.
enum ClassToken {
    /// The start of a nested class: `[` or `[^`.
    Open(&'static str),
    Close,
    /// `&&`
    Intersection,
    /// The translation of a character, a range or a predefined class.
    Element(String),
}

impl Translator<'_> {
    /// Translates a character. With the flag `i`, a letter becomes the class of its cases.
    pub(super) fn literal(&self, c: char) -> String {
        let content = self.range(c, c);

        // The content is longer than the escaped character if it has other cases, or is a colon.
        let is_single_character = content == escaped(c);
        if is_single_character {
            content
        } else {
            format!("[{content}]")
        }
    }

    /// Returns a range as the content of a class, with the other cases of its letters if the flag
    /// `i` is set.
    fn range(&self, first: char, last: char) -> String {
        let mut class = ClassUnicode::new([ClassUnicodeRange::new(first, last)]);

        if self.flags.ignores_case && self.flags.unicode_case {
            class.case_fold_simple();
        } else if self.flags.ignores_case {
            // Only ASCII letters have another case here, so the scan can stop at the last of them.
            let both_cases = (first..=last.min('z'))
                .filter(char::is_ascii_alphabetic)
                .flat_map(|c| [c.to_ascii_lowercase(), c.to_ascii_uppercase()])
                .map(|c| ClassUnicodeRange::new(c, c));
            class.union(&ClassUnicode::new(both_cases));
        }

        class.iter().map(escaped_range).collect()
    }

    /// Translates a class after its `[`. Only Java has nested classes and intersections.
    pub(super) fn class(&mut self) -> Result<String, PatternError> {
        let mut out = self.open_class().to_owned();
        let mut depth = 1;
        // Whether the current class, or the current operand of `&&`, has no element yet.
        let mut is_empty = true;

        while depth > 0 {
            let token = self.class_token(is_empty)?;
            is_empty = matches!(token, ClassToken::Open(_) | ClassToken::Intersection);

            match token {
                ClassToken::Open(start) => {
                    out.push_str(start);
                    depth += 1;
                }
                ClassToken::Close => {
                    out.push(']');
                    depth -= 1;
                }
                ClassToken::Intersection => out.push_str("&&"),
                ClassToken::Element(content) => out.push_str(&content),
            }
        }

        Ok(out)
    }

    /// Consumes the next token of a class. `is_first` is true at the start of a class and after
    /// `&&`.
    fn class_token(&mut self, is_first: bool) -> Result<ClassToken, PatternError> {
        match self.next_significant().ok_or(OPEN_CLASS)? {
            '[' if self.is_java => Ok(ClassToken::Open(self.open_class())),
            '[' if self.is_at_re2_posix_class() => self.re2_posix_class().map(ClassToken::Element),
            // A `]` in the first position is a literal.
            ']' if !is_first => Ok(ClassToken::Close),
            '&' if self.is_java && self.rest.starts_with('&') => {
                self.next();
                if is_first || self.rest.starts_with([']', '&']) {
                    return Err(Unsupported("&& without two operands".to_owned()));
                }
                Ok(ClassToken::Intersection)
            }
            first => self.class_element(first).map(ClassToken::Element),
        }
    }

    /// Consumes the `^` of a negated class, and returns the start of the translated class.
    fn open_class(&mut self) -> &'static str {
        if self.eat("^") { "[^" } else { "[" }
    }

    /// Translates a character, a range or a predefined class. A hyphen that cannot form a range is
    /// a literal, as in `[\w-.]`.
    fn class_element(&mut self, first: char) -> Result<String, PatternError> {
        let first = match self.char_or_escape(first)? {
            Escape::Char(first) => first,
            Escape::Class(class) => return Ok(class),
        };

        self.skip_comments();
        let is_hyphen_literal =
            self.rest.starts_with("-]") || (self.is_java && self.rest.starts_with("-["));
        if is_hyphen_literal || !self.eat("-") {
            return Ok(self.range(first, first));
        }

        let last = self.next_significant().ok_or(OPEN_CLASS)?;
        match self.char_or_escape(last)? {
            Escape::Char(last) if first <= last => {
                if self.flags.ignores_case && self.flags.unicode_case {
                    self.charge(u32::from(last) - u32::from(first))?;
                }
                Ok(self.range(first, last))
            }
            _ => Err(BAD_RANGE),
        }
    }

    /// Limits the work of a translation. Case folding visits each code point of a range.
    fn charge(&mut self, code_points: u32) -> Result<(), PatternError> {
        self.work = self.work.saturating_add(code_points);
        if self.work > WORK_MAX {
            Err(PatternError::TooLarge)
        } else {
            Ok(())
        }
    }

    fn char_or_escape(&mut self, first: char) -> Result<Escape, PatternError> {
        match first {
            '\\' => self.escape(),
            c => Ok(Escape::Char(c)),
        }
    }

    /// Returns whether `:name:]` or `:^name:]` comes next.
    fn is_at_re2_posix_class(&self) -> bool {
        let Some(rest) = self.rest.strip_prefix(':') else {
            return false;
        };
        let after_name = rest.trim_start_matches(|c: char| c == '^' || c.is_ascii_alphabetic());
        after_name.starts_with(":]")
    }

    /// Translates `[:alpha:]` or `[:^alpha:]` after its `[`.
    fn re2_posix_class(&mut self) -> Result<String, PatternError> {
        // `is_at_re2_posix_class` has seen the colon.
        self.eat(":");
        let is_negated = self.eat("^");
        let name = self
            .until(']')
            .and_then(|name| name.strip_suffix(':'))
            .ok_or(BAD_RANGE)?;

        let posix = POSIX
            .iter()
            .find(|(java_name, ..)| java_name.to_ascii_lowercase() == name);
        let content = match posix {
            Some((_, ascii, _)) => self.with_other_case(ascii),
            None if name == "word" => self.word(),
            None => return Err(BAD_RANGE),
        };

        Ok(bracketed(content, is_negated))
    }

    /// Returns the characters of `\w`.
    pub(super) fn word(&self) -> &'static str {
        if self.flags.unicode_classes {
            UNICODE_WORD
        } else {
            "0-9A-Z_a-z"
        }
    }

    /// Translates `\d`, `\s`, `\w`, `\h`, `\v` and their negations.
    pub(super) fn predefined_class(&self, letter: char) -> Option<String> {
        let is_unicode = self.flags.unicode_classes;
        let content = match letter.to_ascii_lowercase() {
            'd' if is_unicode => r"\p{Nd}",
            'd' => "0-9",
            's' if is_unicode => r"\p{White_Space}",
            // Java's `\s` includes the vertical tab; that of RE2/J does not.
            's' if self.is_java => r"\t-\r\x20",
            's' => r"\t\n\x0c\r\x20",
            'w' => self.word(),
            'h' if self.is_java => r"\t\p{Zs}\x{180e}",
            'v' if self.is_java => r"\n-\r\x{85}\x{2028}\x{2029}",
            _ => return None,
        };

        Some(bracketed(content, letter.is_ascii_uppercase()))
    }

    /// Translates the `L` or `{name}` after `\p` or `\P`.
    pub(super) fn property_class(&mut self, mut is_negated: bool) -> Result<String, PatternError> {
        self.charge(PROPERTY_WORK)?;

        let name = match self.next().ok_or(BAD_RANGE)? {
            '{' => {
                // RE2/J also negates with `\p{^name}`.
                if !self.is_java && self.eat("^") {
                    is_negated = !is_negated;
                }
                self.until('}').ok_or(BAD_RANGE)?.to_owned()
            }
            letter => letter.to_string(),
        };

        // The name is copied to the translation, so it must not contain any syntax.
        let is_name_char = |c: char| c.is_ascii_alphanumeric() || "_=".contains(c);
        if name.is_empty() || !name.chars().all(is_name_char) {
            return Err(BAD_RANGE);
        }

        let content = match name.as_str() {
            // General categories, such as `L` and `Lu`, have one or two letters. In RE2/J, a longer
            // name is `Any` or a script.
            category if category.len() <= 2 => format!(r"\p{{{category}}}"),
            name if self.is_java => self.java_property(name)?,
            "Any" => r"\p{Any}".to_owned(),
            script => format!(r"\p{{sc={script}}}"),
        };
        Ok(bracketed(self.with_other_case(&content), is_negated))
    }

    /// Returns the content of Java's `\p{name}`: a POSIX class, a method of `Character`, a script,
    /// a category or a binary property.
    fn java_property(&self, name: &str) -> Result<String, PatternError> {
        // The prefix `Is` selects the Unicode version of a POSIX class, as the flag `U` does.
        let has_is_prefix = name.starts_with("Is");
        let bare_name = name.strip_prefix("Is").unwrap_or(name);
        let posix = POSIX.iter().find(|(java_name, ..)| *java_name == bare_name);
        if let Some(&(_, ascii, unicode)) = posix {
            let is_unicode = self.flags.unicode_classes || has_is_prefix;
            let content = if is_unicode { unicode } else { ascii };
            return Ok(content.to_owned());
        }

        if let Some(&(_, content)) = JAVA_METHODS.iter().find(|(method, _)| *method == name) {
            return Ok(content.to_owned());
        }

        match name.split_once('=') {
            Some(("sc" | "script", script)) => Ok(format!(r"\p{{sc={script}}}")),
            Some(("gc" | "general_category", category)) => Ok(format!(r"\p{{{category}}}")),
            // Names such as `IsLatin` have no prefix in Rust's libraries.
            None if has_is_prefix => Ok(format!(r"\p{{{bare_name}}}")),
            _ => Err(Unsupported(format!(r"\p{{{name}}}"))),
        }
    }

    /// With the flag `i`, a class of the letters of one case contains the other cases, too.
    fn with_other_case<'c>(&self, content: &'c str) -> &'c str {
        if !self.flags.ignores_case {
            return content;
        }

        match content {
            "a-z" | "A-Z" => "A-Za-z",
            r"\p{Ll}" | r"\p{Lu}" | r"\p{Lt}" => r"\p{Ll}\p{Lu}\p{Lt}",
            r"\p{Lowercase}" | r"\p{Uppercase}" | r"\p{Titlecase}" => CASED,
            _ => content,
        }
    }
}

/// Returns the class with this content.
fn bracketed(content: &str, is_negated: bool) -> String {
    format!("[{}{content}]", if is_negated { "^" } else { "" })
}

/// Returns a range as the content of a class.
fn escaped_range(range: &ClassUnicodeRange) -> String {
    let first = range.start();
    let last = range.end();

    // A single colon is written as the range from `:` to `:`. Escaping it is not enough, because
    // `fancy-regex` removes the escape. At the start of a class, the result would begin with `[:`,
    // which is the syntax of a POSIX class.
    if first == last && first != ':' {
        escaped(first)
    } else {
        format!("{}-{}", escaped(first), escaped(last))
    }
}

/// Returns a character in a form that has no special meaning, neither inside nor outside a class.
fn escaped(c: char) -> String {
    if c.is_ascii_alphanumeric() {
        c.to_string()
    } else {
        format!(r"\x{{{:x}}}", u32::from(c))
    }
}
