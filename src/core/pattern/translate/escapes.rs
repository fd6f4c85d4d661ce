//! Sequences that start with a backslash.

use super::{BAD_ESCAPE, BAD_NAME, Translator};
use crate::PatternError::{self, Syntax, Unsupported};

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
            let (quoted, after) = after.split_once(r"\E").unwrap_or((after, ""));
            expanded.extend(quoted.chars().map(|c| format!(r"\x{{{:x}}}", u32::from(c))));
            rest = after;
        } else {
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
        let (start, word) = (self.rest, self.word());
        Ok(Some(match (self.next(), self.is_java) {
            (Some('A'), _) => r"\A".to_owned(),
            (Some('z'), _) => r"\z".to_owned(),
            (Some('Z'), true) => self.line_end(false),
            (Some(letter @ ('b' | 'B')), false) => format!(r"(?-u:\{letter})"),
            // As in Java 19 and later, a word consists of the characters of `\w`.
            (Some('b'), true) => format!("(?:(?<=[{word}])(?![{word}])|(?<![{word}])(?=[{word}]))"),
            (Some('B'), true) => format!("(?:(?<=[{word}])(?=[{word}])|(?<![{word}])(?![{word}]))"),
            (Some('R'), true) => r"(?:\r\n|[\n-\r\x{85}\x{2028}\x{2029}])".to_owned(),
            (Some('k'), true) => {
                let name = self.until('>').and_then(|name| name.strip_prefix('<'));
                let mut names = self.group_names.iter();
                let index = names.position(|known| name.is_some() && known.as_deref() == name);
                self.backreference(index.ok_or(BAD_NAME)? + 1)?
            }
            (Some('1'..='9'), true) => {
                self.rest = start;
                // Further digits belong to the number as long as such a group has been opened.
                let number_max = u32::try_from(self.group_names.len().max(9)).unwrap_or(u32::MAX);
                let number = self.number(10, usize::MAX, number_max).ok_or(BAD_ESCAPE)?;
                self.backreference(number as usize)?
            }
            _ => {
                self.rest = start;
                return Ok(None);
            }
        }))
    }

    fn backreference(&self, group: usize) -> Result<String, PatternError> {
        if self.flags.ignores_case {
            return Err(Unsupported("a backreference with the flag i".to_owned()));
        }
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
        let code = match (letter, self.is_java) {
            ('p' | 'P', _) => return self.property_class(letter == 'P').map(Escape::Class),
            ('a', _) => Some(0x07),
            ('t', _) => Some(0x09),
            ('n', _) => Some(0x0a),
            ('v', false) => Some(0x0b),
            ('f', _) => Some(0x0c),
            ('r', _) => Some(0x0d),
            ('e', true) => Some(0x1b),
            ('c', true) => self.next().map(|c| u32::from(c) ^ 0x40),
            ('x', _) if self.eat("{") => self
                .number(16, usize::MAX, char::MAX.into())
                .filter(|_| self.eat("}")),
            ('x', _) => self.hex_digits(2),
            ('u', true) => self.utf16(),
            ('0', true) => self.number(8, 3, 0o377),
            // In RE2/J, a single digit other than 0 would be a backreference.
            ('0'..='7', false)
                if letter == '0' || self.rest.starts_with(|c: char| c.is_digit(8)) =>
            {
                self.rest = start;
                self.number(8, 3, 0o777)
            }
            ('G' | 'N' | 'X', true) => return Err(Unsupported(format!(r"\{letter}"))),
            _ => (!letter.is_ascii_alphanumeric()).then_some(letter.into()),
        };
        code.and_then(char::from_u32)
            .map(Escape::Char)
            .ok_or(BAD_ESCAPE)
    }

    /// Parses the digits after `\u`, and the second sequence of a surrogate pair.
    fn utf16(&mut self) -> Option<u32> {
        let first = self.hex_digits(4)?;
        if !(0xd800..0xdc00).contains(&first) || !self.eat(r"\u") {
            return Some(first);
        }
        let units = [first, self.hex_digits(4)?].map(|unit| unit as u16);
        char::decode_utf16(units).next()?.ok().map(u32::from)
    }

    fn hex_digits(&mut self, count: usize) -> Option<u32> {
        let end = self.rest.len().checked_sub(count)?;
        self.number(16, count, u32::MAX)
            .filter(|_| self.rest.len() == end)
    }

    /// Parses at least one digit, and further ones as long as the number stays within the limits.
    fn number(&mut self, radix: u32, digits_max: usize, number_max: u32) -> Option<u32> {
        let mut number = None;
        for digit in self
            .rest
            .chars()
            .take(digits_max)
            .map_while(|c| c.to_digit(radix))
        {
            let longer = u64::from(number.unwrap_or(0)) * u64::from(radix) + u64::from(digit);
            let Some(longer) = u32::try_from(longer)
                .ok()
                .filter(|longer| *longer <= number_max)
            else {
                break;
            };
            number = Some(longer);
            self.next();
        }
        number
    }
}
