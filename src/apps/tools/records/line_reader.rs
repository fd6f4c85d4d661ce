//! Parses the lines of `kafka-console-producer` into records, with the properties of Kafka's
//! `LineMessageReader`.

use ottla_config::ClientConfig;
use ottla_pattern::{JavaPattern, Limits, MatchError, PatternError};
use thiserror::Error;

/// Parser for lines of the form `HEADERS<delimiter>KEY<separator>VALUE`. The headers and the key
/// are expected only if the properties enable them.
pub struct LineReader {
    parse_key: bool,
    key_separator: String,

    parse_headers: bool,
    headers_delimiter: String,
    headers_separator: String,
    /// `headers_separator` is the only separator that is a regular expression.
    headers_pattern: JavaPattern,
    headers_key_separator: String,

    /// Whether a line without an expected separator is accepted.
    ignore_error: bool,
    /// Text that stands for null.
    null_marker: Option<String>,
    line_number: u64,
}

/// The parts of a line. `None` stands for null.
#[derive(Debug, PartialEq, Eq)]
pub struct Line<'a> {
    pub key: Option<&'a str>,
    pub value: Option<&'a str>,
    pub headers: Vec<(&'a str, Option<&'a str>)>,
}

/// Invalid reader properties, or an invalid line.
#[derive(Debug, Error, PartialEq, Eq)]
pub enum LineReaderError {
    #[error("{0} and {1} may not be equal")]
    EqualProperties(&'static str, &'static str),
    #[error("headers.separator is an invalid regex: {0}")]
    InvalidPattern(#[from] PatternError),
    #[error("headers.separator: {0}")]
    Matching(#[from] MatchError),
    #[error("No {name} found on line number {line_number}: '{line}'")]
    MissingSeparator {
        name: &'static str,
        line_number: u64,
        line: String,
    },
    #[error("Header keys cannot be null, but line {line_number} has '{pair}'")]
    NullHeaderKey { line_number: u64, pair: String },
    #[error("No header key separator found in pair '{pair}' on line number {line_number}")]
    MissingHeaderKeySeparator { line_number: u64, pair: String },
}

impl LineReader {
    pub fn new(properties: &ClientConfig) -> Result<Self, LineReaderError> {
        let text = |key, default: &str| properties.get(key).unwrap_or(default).to_owned();
        let flag = |key| {
            properties
                .get(key)
                .is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
        };

        let headers_separator = text("headers.separator", ",");
        let reader = Self {
            parse_key: flag("parse.key"),
            key_separator: text("key.separator", "\t"),
            parse_headers: flag("parse.headers"),
            headers_delimiter: text("headers.delimiter", "\t"),
            headers_pattern: JavaPattern::anywhere(&headers_separator, Limits::RECORDS)?,
            headers_separator,
            headers_key_separator: text("headers.key.separator", ":"),
            ignore_error: flag("ignore.error"),
            null_marker: properties.get("null.marker").map(str::to_owned),
            line_number: 0,
        };
        reader.check()?;
        Ok(reader)
    }

    /// Fails if two separators, or a separator and the null marker, are equal and would make a line
    /// ambiguous.
    fn check(&self) -> Result<(), LineReaderError> {
        let key = ("key.separator", Some(&self.key_separator));
        let delimiter = ("headers.delimiter", Some(&self.headers_delimiter));
        let separator = ("headers.separator", Some(&self.headers_separator));
        let header_key = ("headers.key.separator", Some(&self.headers_key_separator));
        let null = ("null.marker", self.null_marker.as_ref());
        let pairs = [
            (delimiter, separator),
            (delimiter, header_key),
            (separator, header_key),
            (null, key),
            (null, separator),
            (null, delimiter),
            (null, header_key),
        ];

        for ((name, value), (other_name, other_value)) in pairs {
            if value == other_value {
                return Err(LineReaderError::EqualProperties(name, other_name));
            }
        }
        Ok(())
    }

    /// Parses the next line.
    pub fn read<'a>(&mut self, line: &'a str) -> Result<Line<'a>, LineReaderError> {
        self.line_number += 1;

        // The headers and then the key are removed from the front. The remainder is the value.
        let rest = line;
        let (headers, rest) = if self.parse_headers {
            self.split(line, rest, &self.headers_delimiter, "headers delimiter")?
        } else {
            (None, rest)
        };
        let (key, value) = if self.parse_key {
            self.split(line, rest, &self.key_separator, "key separator")?
        } else {
            (None, rest)
        };

        let headers = match headers.and_then(|headers| self.non_null(headers)) {
            Some(headers) => self.parse_header_list(headers)?,
            None => Vec::new(),
        };
        Ok(Line {
            key: key.and_then(|key| self.non_null(key)),
            value: self.non_null(value),
            headers,
        })
    }

    /// Splits `rest` at the first separator. The whole `line` and the `name` of the separator are
    /// for the error message.
    fn split<'a>(
        &self,
        line: &str,
        rest: &'a str,
        separator: &str,
        name: &'static str,
    ) -> Result<(Option<&'a str>, &'a str), LineReaderError> {
        match rest.split_once(separator) {
            Some((part, rest)) => Ok((Some(part), rest)),
            None if self.ignore_error => Ok((None, rest)),
            None => Err(LineReaderError::MissingSeparator {
                name,
                line_number: self.line_number,
                line: line.to_owned(),
            }),
        }
    }

    fn parse_header_list<'a>(
        &self,
        headers: &'a str,
    ) -> Result<Vec<(&'a str, Option<&'a str>)>, LineReaderError> {
        let pairs = self.split_headers(headers)?;
        pairs
            .into_iter()
            .map(|pair| self.parse_header(pair))
            .collect()
    }

    /// Splits headers at the matches of `headers.separator`, like Java's `split`. A match of length
    /// zero at the start does not split, and empty items at the end are dropped: `a:1,b:2,,` has
    /// two headers.
    fn split_headers<'a>(&self, headers: &'a str) -> Result<Vec<&'a str>, MatchError> {
        let mut pairs = Vec::new();
        let mut start = 0;
        for separator in self.headers_pattern.find_all(headers, usize::MAX)? {
            if separator.range.end > 0 {
                pairs.extend(headers.get(start..separator.range.start));
                start = separator.range.end;
            }
        }
        pairs.extend(headers.get(start..));

        while pairs.len() > 1 && pairs.last().is_some_and(|pair| pair.is_empty()) {
            pairs.pop();
        }
        Ok(pairs)
    }

    fn parse_header<'a>(
        &self,
        pair: &'a str,
    ) -> Result<(&'a str, Option<&'a str>), LineReaderError> {
        match pair.split_once(&self.headers_key_separator) {
            Some((key, _)) if self.is_null(key) => Err(LineReaderError::NullHeaderKey {
                line_number: self.line_number,
                pair: pair.to_owned(),
            }),
            Some((key, value)) => Ok((key, self.non_null(value))),
            None if self.ignore_error => Ok((pair, None)),
            None => Err(LineReaderError::MissingHeaderKeySeparator {
                line_number: self.line_number,
                pair: pair.to_owned(),
            }),
        }
    }

    fn is_null(&self, text: &str) -> bool {
        self.null_marker.as_deref() == Some(text)
    }

    fn non_null<'a>(&self, text: &'a str) -> Option<&'a str> {
        if self.is_null(text) { None } else { Some(text) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reader(properties: &[(&str, &str)]) -> Result<LineReader, LineReaderError> {
        let own = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
        let properties: Vec<_> = properties.iter().map(own).collect();
        LineReader::new(&ClientConfig::load(None, &properties, &|_| None).expect("loaded"))
    }

    #[test]
    fn lines_have_headers_key_and_value() {
        let properties = [
            ("parse.key", "true"),
            ("parse.headers", "true"),
            ("null.marker", "NULL"),
        ];
        let mut reader = reader(&properties).expect("valid");
        let line = |headers, key, value| Line {
            key,
            value,
            headers,
        };

        let headers = vec![("a", Some("1")), ("b", None)];
        assert_eq!(
            reader.read("a:1,b:NULL,\tk\tv\tw"),
            Ok(line(headers, Some("k"), Some("v\tw")))
        );
        assert_eq!(
            reader.read("NULL\tNULL\tNULL"),
            Ok(line(vec![], None, None))
        );

        let missing = "No key separator found on line number 3: 'a:1\tk'";
        assert_eq!(
            reader.read("a:1\tk").expect_err("invalid").to_string(),
            missing
        );
    }

    #[test]
    fn errors_can_be_ignored() {
        let mut reader = reader(&[("parse.key", "true"), ("ignore.error", "true")]).expect("valid");
        let line = Line {
            key: None,
            value: Some("only a value"),
            headers: vec![],
        };
        assert_eq!(reader.read("only a value"), Ok(line));
    }

    #[test]
    fn the_header_separator_is_a_regular_expression() {
        let mut reader =
            reader(&[("parse.headers", "true"), ("headers.separator", r"[;|]\s*")]).unwrap();
        let headers = reader.read("a:1; b:2|c:3;\tvalue").unwrap().headers;
        assert_eq!(
            headers,
            [("a", Some("1")), ("b", Some("2")), ("c", Some("3"))]
        );
    }

    #[test]
    fn separators_must_differ() {
        assert!(reader(&[("headers.separator", ":")]).is_err());
        assert!(reader(&[("null.marker", "\t")]).is_err());
    }
}
