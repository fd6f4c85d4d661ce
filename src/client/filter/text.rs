//! Case-insensitive search for plain text.

use ottla_storage::batch::Record;
use regex::bytes::{Regex, RegexBuilder};

use crate::{DecodeHeader, FILTER_BYTES_MAX, FilterError, check_size};

/// Memory limit of the regex engine's lazy DFA, an automaton whose states are built on demand. The
/// states of the longest text fit, so the search never falls back to a slower engine.
const DFA_BYTES_MAX: usize = 32 << 20;

/// Finds a text in the key, the value, and the names and values of headers, ignoring case.
///
/// It also finds the text in JSON strings that escape its characters, such as `M\u00fcller`. JSON
/// is not parsed, and nothing is allocated for a record.
#[derive(Clone, Debug)]
pub struct TextSearch {
    regex: Regex,
}

impl TextSearch {
    /// Fails if the text is longer than [`FILTER_BYTES_MAX`](crate::FILTER_BYTES_MAX).
    pub fn new(text: &str) -> Result<Self, FilterError> {
        check_size(text)?;

        let pattern: String = text.chars().map(spellings).collect();
        let regex = RegexBuilder::new(&pattern)
            .case_insensitive(true)
            .dfa_size_limit(DFA_BYTES_MAX)
            .build()
            .map_err(|error| FilterError::new(text, 0, error.to_string()))?;
        Ok(Self { regex })
    }

    /// Estimates the memory that the DFA can reach. It is taken to grow in proportion to the
    /// pattern, up to `DFA_BYTES_MAX` for `FILTER_BYTES_MAX` bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        // The escape sequences can make the pattern longer than the longest text, but the DFA
        // cannot exceed its limit.
        let pattern_bytes = self.regex.as_str().len().min(FILTER_BYTES_MAX);
        pattern_bytes * (DFA_BYTES_MAX / FILTER_BYTES_MAX)
    }

    /// Searches the texts to which `decode` converts the values of the headers.
    pub(crate) fn matches_headers(&self, record: &Record, decode: DecodeHeader) -> bool {
        record
            .headers
            .slices()
            .filter_map(|(_, value)| decode(value?))
            .any(|text| self.regex.is_match(text.as_bytes()))
    }

    /// Searches the bytes of the value, the key and the headers.
    pub fn matches(&self, record: &Record) -> bool {
        if self.occurs_in(record.value.as_deref()) || self.occurs_in(record.key.as_deref()) {
            return true;
        }

        let mut headers = record.headers.slices();
        headers.any(|(name, value)| self.occurs_in(Some(name)) || self.occurs_in(value))
    }

    fn occurs_in(&self, bytes: Option<&[u8]>) -> bool {
        bytes.is_some_and(|bytes| self.regex.is_match(bytes))
    }
}

/// Returns a pattern for a character, and for the escape sequences that common JSON encoders write
/// for it.
fn spellings(character: char) -> String {
    let literal = regex::escape(character.encode_utf8(&mut [0; 4]));
    match character {
        // JSON writes these with a backslash in front, which is optional for the slash.
        '"' | '\\' | '/' => format!(r"\\?{literal}"),
        // Go and Gson escape the characters that are special in HTML.
        '<' | '>' | '&' | '=' | '\'' | '\u{80}'.. => {
            // The regex ignores the case of the literal, but cannot know that `\u00fc` and `\u00dc`
            // are the two cases of one letter. The escape sequences of both cases are therefore
            // listed.
            let lower = unicode_escapes(character.to_lowercase().collect());
            let upper = unicode_escapes(character.to_uppercase().collect());
            format!("(?:{literal}|{lower}|{upper})")
        }
        _ => literal,
    }
}

/// Returns a pattern for the `\uXXXX` escape sequences of a text.
fn unicode_escapes(text: String) -> String {
    let escapes: Vec<String> = text
        .encode_utf16()
        .map(|unit| format!(r"\\u{unit:04x}"))
        .collect();
    escapes.concat()
}
