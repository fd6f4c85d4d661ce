//! Record filters: plain text, and expressions in a subset of the Common Expression Language (CEL).
//! No I/O.
//!
//! ```text
//! content of a search box -> Filter::parse -> TextSearch
//!                                          -> Expression: lexer -> parser -> evaluate
//!                                                         -> value, json, number
//! ```
//!
//! Filters and records are not trusted. An expression has no loops, its size and depth are limited,
//! and its evaluation takes linear time in the size of the record. The caller decodes keys and
//! values to JSON or text first.

mod evaluate;
mod json;
mod lexer;
mod number;
mod parser;
mod text;
mod value;

use std::str::FromStr;
use std::sync::LazyLock;

use ottla_storage::batch::Record;
use regex::bytes::RegexSet;
use serde::Serialize;
use thiserror::Error;

use evaluate::Scope;
use parser::Node;
pub use text::TextSearch;

/// Maximum size of an expression or a search text.
pub const FILTER_BYTES_MAX: usize = 4096;

/// Converts the value of a header to text. Returns `None` if the value needs no conversion, or has
/// no text.
pub type DecodeHeader = fn(&[u8]) -> Option<String>;

/// Patterns of input that is meant as an expression, even if it is not a valid one.
static EXPRESSION_SIGNS: LazyLock<RegexSet> = LazyLock::new(|| {
    let signs = [
        // Most patterns begin with `^[\s(!]*`, which skips spaces, parentheses and negations.
        //
        // A variable with a field or an operator: `value.id = 17`
        concat!(
            r"^[\s(!]*(?i:key|value|headers?|partition|offset|timestamp)",
            r"(\.\w|\.$|\[",    // a field or an index,
            r"|\s*([=<>]|!=)",  // or a comparison,
            r"|\s+in\s*[\[(])", // or `in` with a list
        ),
        // A function: `has(value.id`
        r"^[\s(!]*(has|size|int)\(",
        // A method outside of quotes and JSON: `name.contains(`
        r#"^[^"{][^\s]*\.(?i:contains|startsWith|endsWith|matches)\("#,
        // A comparison with a misspelled name: `ofset > 5`. Base64 text can end with `==`, so an
        // operand must follow.
        concat!(
            r"^[\s(!]*[\w.]+(\[[^\]]*\][\w.]*)*", // a name with fields and indexes, and then
            r#"(\s*[=!<>]=\s*[\w"'-]"#,           // `==`, `!=`, `<=` or `>=` and an operand,
            r#"|\s+[=<>]\s+[\d"'-]"#,             // or `=`, `<` or `>` in spaces and a literal,
            r"|\s+in\s+\[)",                      // or `in` with a list
        ),
        // A membership test: `"source" in header`
        r#"^[\s(!]*("[^"]*"|'[^']*')\s+in\s+\w"#,
        // A logical operator outside of quotes and JSON: `paid && shipped`
        r#"^[^{"]*\s(&&|\|\|)(\s|$)"#,
    ];

    // `(?-u)` restricts classes such as `\w` and `\s` to ASCII. The patterns are constants, so the
    // empty set is never used.
    RegexSet::new(signs.map(|sign| format!("(?-u){sign}"))).unwrap_or_default()
});

/// Reason why a filter is invalid.
#[derive(Clone, Debug, Error, PartialEq, Eq, Serialize)]
#[error("column {column}: {message}")]
pub struct FilterError {
    /// Position of the mistake in characters, starting at 1.
    pub column: usize,
    pub message: String,
}

impl FilterError {
    /// Creates the error for a mistake at a byte position of `source`.
    fn new(source: &str, at_bytes: usize, message: impl Into<String>) -> Self {
        let before = source.char_indices().take_while(|(at, _)| *at < at_bytes);
        Self {
            column: before.count() + 1,
            message: message.into(),
        }
    }
}

fn check_size(source: &str) -> Result<(), FilterError> {
    if source.len() > FILTER_BYTES_MAX {
        let message = format!("a filter can have at most {FILTER_BYTES_MAX} bytes");
        return Err(FilterError::new(source, FILTER_BYTES_MAX, message));
    }
    Ok(())
}

/// A condition on `key`, `value`, `headers`, `partition`, `offset` and `timestamp`, such as
/// `value.customer.id == 17`. docs/using/filters.md describes the language.
#[derive(Clone, Debug)]
pub struct Expression {
    root: Node,
    reads_key: bool,
    reads_value: bool,
    /// Number of regular expressions.
    regexes: usize,
}

impl Expression {
    /// Returns whether the expression is true for a record. A missing field or a type mismatch is
    /// not a match.
    pub fn matches(&self, partition: i32, record: &Record) -> bool {
        self.matches_decoded(partition, record, |_| None)
    }

    fn matches_decoded(
        &self,
        partition: i32,
        record: &Record,
        decode_header: DecodeHeader,
    ) -> bool {
        let scope = Scope {
            partition,
            record,
            decode_header,
        };
        scope.condition(&self.root) == Some(true)
    }

    /// Returns whether the expression uses the variable `key`.
    pub fn reads_key(&self) -> bool {
        self.reads_key
    }

    /// Returns whether the expression uses the variable `value`.
    pub fn reads_value(&self) -> bool {
        self.reads_value
    }
}

impl FromStr for Expression {
    type Err = FilterError;

    fn from_str(source: &str) -> Result<Self, FilterError> {
        check_size(source)?;
        parser::parse(source)
    }
}

/// Content of a search box.
#[derive(Clone, Debug)]
pub enum Filter {
    /// The input is empty, so all records match.
    All,
    Text(TextSearch),
    Expression(Expression),
}

impl Filter {
    /// Classifies the input as text or as an expression. Input in double quotes is always text.
    ///
    /// Fails if the input resembles an expression but is invalid, because a text search for it
    /// would find nothing.
    pub fn parse(input: &str) -> Result<Self, FilterError> {
        check_size(input)?;
        let text = input.trim();
        if text.is_empty() {
            return Ok(Self::All);
        }

        match parse_explicit_condition(input) {
            Ok(expression) => Ok(Self::Expression(expression)),
            Err(error) if EXPRESSION_SIGNS.is_match(text.as_bytes()) => {
                let message = format!(
                    "{}. To search for this text, put it in double quotes",
                    error.message
                );
                Err(FilterError { message, ..error })
            }
            Err(_) => TextSearch::new(unquoted(text)).map(Self::Text),
        }
    }

    /// Returns an upper estimate of the memory that the automata of the filter take after many
    /// records.
    pub fn memory_bytes(&self) -> usize {
        match self {
            Self::All => 0,
            Self::Text(text) => text.memory_bytes(),
            Self::Expression(expression) => expression.regexes * parser::REGEX_MEMORY_BYTES,
        }
    }

    pub fn matches(&self, partition: i32, record: &Record) -> bool {
        self.matches_decoded(partition, record, |_| None)
    }

    /// Like [`Self::matches`], for a caller that shows binary header values as text.
    pub fn matches_decoded(
        &self,
        partition: i32,
        record: &Record,
        decode_header: DecodeHeader,
    ) -> bool {
        match self {
            Self::All => true,
            Self::Text(text) => text.matches(record) || text.matches_headers(record, decode_header),
            Self::Expression(expression) => {
                expression.matches_decoded(partition, record, decode_header)
            }
        }
    }
}

/// Parses an expression that has an operator or a function which tests something.
fn parse_explicit_condition(input: &str) -> Result<Expression, FilterError> {
    let expression = parser::parse(input)?;

    // `key.pem` is a valid test of a boolean field, but is more likely text or an incomplete
    // comparison.
    if expression.root.is_operand() {
        let message = "expected a comparison, such as == true";
        return Err(FilterError::new(input, input.len(), message));
    }
    Ok(expression)
}

/// Removes the outer double quotes of a text, if it has them. A fragment of JSON, such as
/// `"state":"paid"`, keeps its quotes.
fn unquoted(text: &str) -> &str {
    let Some(inner) = text
        .strip_prefix('"')
        .and_then(|rest| rest.strip_suffix('"'))
    else {
        return text;
    };

    let is_json_fragment = inner.contains("\":");
    // `""` searches for the two quotes, because an empty text would match everywhere.
    if inner.is_empty() || is_json_fragment {
        text
    } else {
        inner
    }
}

#[cfg(test)]
mod tests;
