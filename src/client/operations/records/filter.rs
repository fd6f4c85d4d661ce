//! Filters for the keys, values and headers of records.

use bytes::Bytes;
use ottla_client::ConsumedRecord;
use ottla_client_filter::{Expression, Filter};
use ottla_pattern::JavaPattern;
use ottla_storage::batch::Record;

use crate::OperationError;

/// Selects records in a search. An implementation can decode them first.
pub trait RecordMatcher {
    type Error: From<OperationError>;

    /// Returns whether a search of uncommitted records leaves out those of aborted transactions.
    fn skips_aborted(&self) -> bool {
        false
    }

    /// Tests a record, possibly more than once. An error, such as an unavailable schema registry,
    /// ends the search.
    fn check(
        &mut self,
        record: &ConsumedRecord,
    ) -> impl Future<Output = Result<Verdict, Self::Error>>;
}

/// Result of a [`RecordMatcher`] for one record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Verdict {
    pub is_match: bool,
    /// Whether the key or the value could not be decoded. A search counts these records, whether
    /// they match or not.
    pub is_undecodable: bool,
}

impl From<bool> for Verdict {
    fn from(is_match: bool) -> Self {
        Self {
            is_match,
            is_undecodable: false,
        }
    }
}

/// Matches records without decoding them.
impl RecordMatcher for Filter {
    type Error = OperationError;

    async fn check(&mut self, consumed: &ConsumedRecord) -> Result<Verdict, OperationError> {
        let is_match = self.matches(consumed.partition.partition, &consumed.record);
        Ok(is_match.into())
    }
}

/// Conditions that a record must all meet.
#[derive(Clone, Debug, Default)]
pub struct RecordFilter {
    /// Pattern for the key, the value, or the name or value of a header.
    pub anywhere: Option<JavaPattern>,
    pub key: Option<JavaPattern>,
    pub value: Option<JavaPattern>,
    pub headers: Vec<HeaderFilter>,
    pub expression: Option<Expression>,
}

/// A header that a record must have, optionally with a pattern for its value.
#[derive(Clone, Debug)]
pub struct HeaderFilter {
    pub name: String,
    pub value: Option<JavaPattern>,
}

/// Whether the key or the value of a record could not be decoded.
#[derive(Clone, Copy, Debug, Default)]
pub struct Undecodable {
    pub key: bool,
    pub value: bool,
}

impl RecordFilter {
    /// Returns whether the record meets all conditions. A key or value that cannot be decoded meets
    /// every condition on it, so that the filter does not hide the record.
    pub fn matches(&self, consumed: &ConsumedRecord, undecodable: Undecodable) -> bool {
        let record = &consumed.record;
        let matches_key = |pattern| undecodable.key || may_match_nullable(pattern, &record.key);
        let matches_value =
            |pattern| undecodable.value || may_match_nullable(pattern, &record.value);
        let matches_anywhere = |pattern| {
            matches_key(pattern) || matches_value(pattern) || may_match_any_header(pattern, record)
        };
        let matches_expression = |expression: &Expression| {
            (undecodable.key && expression.reads_key())
                || (undecodable.value && expression.reads_value())
                || expression.matches(consumed.partition.partition, record)
        };

        self.key.as_ref().is_none_or(matches_key)
            && self.value.as_ref().is_none_or(matches_value)
            && self.headers.iter().all(|header| header.matches(record))
            && self.expression.as_ref().is_none_or(matches_expression)
            && self.anywhere.as_ref().is_none_or(matches_anywhere)
    }
}

impl HeaderFilter {
    fn matches(&self, record: &Record) -> bool {
        record
            .headers
            .iter()
            .filter(|(name, _)| **name == *self.name.as_bytes())
            .any(|(_, value)| match &self.value {
                Some(pattern) => may_match_nullable(pattern, &value),
                None => true,
            })
    }
}

impl RecordMatcher for RecordFilter {
    type Error = OperationError;

    async fn check(&mut self, record: &ConsumedRecord) -> Result<Verdict, OperationError> {
        Ok(self.matches(record, Undecodable::default()).into())
    }
}

fn may_match_any_header(pattern: &JavaPattern, record: &Record) -> bool {
    record
        .headers
        .iter()
        .any(|(name, value)| may_match(pattern, &name) || may_match_nullable(pattern, &value))
}

/// Like [`may_match`], for a field that can be null. Null matches no pattern.
fn may_match_nullable(pattern: &JavaPattern, bytes: &Option<Bytes>) -> bool {
    bytes
        .as_ref()
        .is_some_and(|bytes| may_match(pattern, bytes))
}

/// Returns whether the pattern matches. A match that exceeds the regex limits counts as a match, so
/// that no record is hidden.
fn may_match(pattern: &JavaPattern, bytes: &[u8]) -> bool {
    pattern.is_match(&String::from_utf8_lossy(bytes)) != Ok(false)
}
