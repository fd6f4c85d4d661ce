//! Translates the sequences that start with a backslash, from `java.util.regex` or RE2/J to the
//! syntax of Rust's regex libraries. Where `is_java` is false, the dialect is RE2/J.

use std::ops::Range;

use super::{BAD_ESCAPE, BAD_NAME, Translator};
use crate::PatternError::{self, Syntax, Unsupported};

/// The first halves of UTF-16 surrogate pairs.
const HIGH_SURROGATES: Range<u32> = 0xd800..0xdc00;

/// An escape sequence that is valid both inside and outside a class.
pub(super) enum Escape {
    Char(char),
    /// A translated class, with its brackets.
    Class(String),
}

/// Replaces each character between `\Q` and `\E` by its hexadecimal escape sequence.
pub(super) fn expand_quotes(text: &str) -> String {
    let mut expanded = String::with_capacity(text.len());
    let mut rest = text;

    while let Some((before, after)) = rest.split_once('\\') {
        expanded.push_str(before);

        if let Some(after) = after.strip_prefix('Q') {
            // Without `\E`, the quote extends to the end of the expression.
            let (quoted, after) = after.split_once(r"\E").unwrap_or((after, ""));
            expanded.extend(quoted.chars().map(|c| format!(r"\x{{{:x}}}", u32::from(c))));
            rest = after;
        } else {
            // The escaped character is copied too, so that `\\Q` does not start a quote.
            let mut after = after.chars();
            expanded.push('\\');
            expanded.extend(after.next());
            rest = after.as_str();
        }
    }

    expanded + rest
}

impl Translator<'_> {
    /// Translates the sequences that are only valid outside a class. Consumes nothing for any other
    /// sequence.
    pub(super) fn anchor_or_reference(&mut self) -> Result<Option<String>, PatternError> {
        let start = self.rest;
        let word = self.word();

        let translated = match self.next() {
            Some('A') => r"\A".to_owned(),
            Some('z') => r"\z".to_owned(),
            Some('Z') if self.is_java => self.text_end(),
            Some('R') if self.is_java => r"(?:\r\n|[\n-\r\x{85}\x{2028}\x{2029}])".to_owned(),

            // In RE2/J, only ASCII characters form words, so Unicode is switched off.
            Some(letter @ ('b' | 'B')) if !self.is_java => format!(r"(?-u:\{letter})"),
            // As in Java 19 and later, a word consists of the characters of `\w`.
            Some('b') => format!("(?:(?<=[{word}])(?![{word}])|(?<![{word}])(?=[{word}]))"),
            Some('B') => format!("(?:(?<=[{word}])(?=[{word}])|(?<![{word}])(?![{word}]))"),

            Some('k') if self.is_java => self.named_backreference()?,
            Some('1'..='9') if self.is_java => {
                // This digit is part of the group number, so it is read again.
                self.rest = start;
                self.numbered_backreference()?
            }

            _ => {
                self.rest = start;
                return Ok(None);
            }
        };

        Ok(Some(translated))
    }

    /// Translates the `<name>` after `\k`.
    fn named_backreference(&mut self) -> Result<String, PatternError> {
        let name = self
            .until('>')
            .and_then(|name| name.strip_prefix('<'))
            .ok_or(BAD_NAME)?;
        let group = self.group_number(name).ok_or(BAD_NAME)?;
        self.backreference(group)
    }

    /// Translates the digits of a backreference such as `\1`.
    fn numbered_backreference(&mut self) -> Result<String, PatternError> {
        // The first digit always belongs to the number. Further digits do as long as such a group
        // has been opened.
        let group_max = u32::try_from(self.group_names.len().max(9)).unwrap_or(u32::MAX);
        let group = self.number(10, usize::MAX, group_max).ok_or(BAD_ESCAPE)?;
        self.backreference(group as usize)
    }

    fn backreference(&self, group: usize) -> Result<String, PatternError> {
        // The translation implements the flag `i` by expanding each letter to a class of its cases.
        // That is impossible for a backreference, whose text is only known during the match.
        if self.flags.ignores_case {
            return Err(Unsupported("a backreference with the flag i".to_owned()));
        }
        // The group keeps a literal digit that follows from becoming part of the number.
        Ok(format!(r"(?:\{group})"))
    }

    /// Parses a character or a class after the backslash.
    pub(super) fn escape(&mut self) -> Result<Escape, PatternError> {
        let start = self.rest;
        let letter = self
            .next()
            .ok_or(Syntax("trailing backslash at end of expression"))?;

        if let Some(class) = self.predefined_class(letter) {
            return Ok(Escape::Class(class));
        }
        if matches!(letter, 'p' | 'P') {
            let class = self.property_class(letter == 'P')?;
            return Ok(Escape::Class(class));
        }

        let is_java = self.is_java;
        let code_point = match letter {
            'a' => Some(0x07),
            't' => Some(0x09),
            'n' => Some(0x0a),
            'v' if !is_java => Some(0x0b),
            'f' => Some(0x0c),
            'r' => Some(0x0d),
            'e' if is_java => Some(0x1b),
            // A control character, such as `\cA` for 0x01.
            'c' if is_java => self.next().map(|c| u32::from(c) ^ 0x40),

            'x' => self.hex_escape(),
            'u' if is_java => self.utf16(),
            '0' if is_java => self.octal(0o377),
            '0'..='7' if !is_java && self.starts_re2_octal(letter) => {
                // Unlike Java's leading 0, this digit is part of the number, so it is read again.
                self.rest = start;
                self.octal(0o777)
            }

            // Valid in Java, but without a translation: the end of the previous match, a character
            // by its name, and a grapheme cluster.
            'G' | 'N' | 'X' if is_java => return Err(Unsupported(format!(r"\{letter}"))),
            // Other letters and digits are reserved. Any other escaped character stands for itself.
            _ if letter.is_ascii_alphanumeric() => None,
            _ => Some(u32::from(letter)),
        };

        let c = code_point.and_then(char::from_u32).ok_or(BAD_ESCAPE)?;
        Ok(Escape::Char(c))
    }

    /// Returns whether the digit that was just read starts an octal number. In RE2/J, a single
    /// digit other than 0 would be a backreference.
    fn starts_re2_octal(&self, digit: char) -> bool {
        digit == '0' || self.rest.starts_with(|c: char| c.is_digit(8))
    }

    /// Parses one to three octal digits, as long as the number is at most `number_max`.
    fn octal(&mut self, number_max: u32) -> Option<u32> {
        let digits_max = 3;
        self.number(8, digits_max, number_max)
    }

    /// Parses the two digits or the `{digits}` after `\x`.
    fn hex_escape(&mut self) -> Option<u32> {
        if !self.eat("{") {
            return self.hex_digits(2);
        }

        let code_point = self.number(16, usize::MAX, char::MAX.into())?;
        let is_closed = self.eat("}");
        is_closed.then_some(code_point)
    }

    /// Parses the digits after `\u`, and the second sequence of a surrogate pair.
    fn utf16(&mut self) -> Option<u32> {
        let first = self.hex_digits(4)?;
        if !HIGH_SURROGATES.contains(&first) || !self.eat(r"\u") {
            return Some(first);
        }

        let second = self.hex_digits(4)?;
        let decoded = char::decode_utf16([first as u16, second as u16]).next()?;
        decoded.ok().map(u32::from)
    }

    /// Parses exactly `count` hexadecimal digits.
    fn hex_digits(&mut self, count: usize) -> Option<u32> {
        let len_before = self.rest.len();
        let number = self.number(16, count, u32::MAX)?;

        // Each digit is one byte.
        let digits_read = len_before - self.rest.len();
        (digits_read == count).then_some(number)
    }

    /// Parses at least one digit, and further ones as long as the number stays within the limits.
    fn number(&mut self, radix: u32, digits_max: usize, number_max: u32) -> Option<u32> {
        let digits = self
            .rest
            .chars()
            .take(digits_max)
            .map_while(|c| c.to_digit(radix));

        let mut number = None;
        for digit in digits {
            let longer = u64::from(number.unwrap_or(0)) * u64::from(radix) + u64::from(digit);
            match u32::try_from(longer) {
                Ok(longer) if longer <= number_max => number = Some(longer),
                _ => break,
            }
            self.next();
        }

        number
    }
}
