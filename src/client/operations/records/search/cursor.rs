//! Cursor and coverage of a search.

use std::fmt;
use std::str::FromStr;

use ottla_client::join;
use serde::{Deserialize, Serialize};

use crate::OperationError;
use crate::records::Missing;

/// Range of a search in one partition, and the position in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct SearchOffsets {
    pub start: i64,
    /// The next page has the records before this offset if the newest come first, and otherwise
    /// those from it on.
    pub position: i64,
    pub end: i64,
}

/// Position of a search in all its partitions. With the opposite order, a cursor leads to the
/// previous page.
///
/// It is serialized as a string that needs no escaping in a URL, such as `0.0.17.100_1.5.5.80`: the
/// index, start, position and end of each partition. It names no topic, so a forged cursor cannot
/// select other data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Cursor {
    /// The index of each partition, and its offsets if they are known.
    pub(super) entries: Vec<(i32, Option<SearchOffsets>)>,
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let entries = self.entries.iter().map(|(index, offsets)| match offsets {
            Some(SearchOffsets {
                start,
                position,
                end,
            }) => format!("{index}.{start}.{position}.{end}"),
            None => index.to_string(),
        });
        f.write_str(&join(entries, "_"))
    }
}

impl FromStr for Cursor {
    type Err = OperationError;

    fn from_str(text: &str) -> Result<Self, OperationError> {
        let entries: Option<_> = text.split_terminator('_').map(parse_entry).collect();
        let Some(entries) = entries else {
            let message = "invalid cursor; start the search again";
            return Err(OperationError::Invalid(message.to_owned()));
        };
        Ok(Self { entries })
    }
}

/// Parses `index` or `index.start.position.end`. The offsets must be in order and not negative.
fn parse_entry(text: &str) -> Option<(i32, Option<SearchOffsets>)> {
    let numbers: Vec<i64> = text
        .split('.')
        .map(|number| number.parse().ok())
        .collect::<Option<_>>()?;

    let (index, offsets) = match numbers[..] {
        [index] => (index, None),
        [index, start, position, end] if [0, start, position, end].is_sorted() => {
            let offsets = SearchOffsets {
                start,
                position,
                end,
            };
            (index, Some(offsets))
        }
        _ => return None,
    };
    Some((index.try_into().ok()?, offsets))
}

impl From<Cursor> for String {
    fn from(cursor: Cursor) -> Self {
        cursor.to_string()
    }
}

impl TryFrom<String> for Cursor {
    type Error = OperationError;

    fn try_from(text: String) -> Result<Self, OperationError> {
        text.parse()
    }
}

/// Part of the range whose matches have all been returned, on this page and the previous ones.
#[derive(Clone, Debug, Serialize)]
pub struct Coverage {
    /// In the order of the request.
    pub partitions: Vec<PartitionCoverage>,
    /// Continues the search. Missing partitions are then tried again.
    pub cursor: Cursor,
}

/// Progress of a search in one partition.
#[derive(Clone, Debug, Serialize)]
pub struct PartitionCoverage {
    pub partition: i32,
    /// `None` if the leader has not returned the offsets.
    pub offsets: Option<SearchOffsets>,
    /// Whether the range ends at the last stable offset, and leaves out the records after it.
    pub ends_at_open_transaction: bool,
    /// Number of offsets that have been searched. Transaction markers and compacted records also
    /// have offsets.
    pub searched: u64,
    /// Number of searched records that could not be decoded, on this page only.
    pub undecodable: u64,
    /// Error of the first batch that is damaged or too large. Its records count as undecodable.
    pub batch_error: Option<String>,
    pub missing: Option<Missing>,
}

impl PartitionCoverage {
    /// Returns the number of offsets in the range, or `None` if it is unknown.
    pub fn total(&self) -> Option<u64> {
        self.offsets
            .map(|offsets| offsets.end.abs_diff(offsets.start))
    }
}

impl Coverage {
    /// Returns whether the whole range has been searched. Only then does a search without matches
    /// prove that there are none.
    pub fn is_complete(&self) -> bool {
        self.partitions
            .iter()
            .all(|partition| partition.total() == Some(partition.searched))
    }

    /// Returns the searched share of the range, from 0 to 1. Partitions with unknown offsets are
    /// left out.
    pub fn fraction(&self) -> f64 {
        let mut searched = 0.0;
        let mut total = 0.0;
        for partition in &self.partitions {
            searched += partition.searched as f64;
            total += partition.total().unwrap_or(0) as f64;
        }

        if total > 0.0 {
            searched / total
        } else {
            f64::from(self.is_complete())
        }
    }

    /// Returns the number of searched records that could not be decoded, on this page only.
    pub fn undecodable(&self) -> u64 {
        self.partitions
            .iter()
            .map(|partition| partition.undecodable)
            .fold(0, u64::saturating_add)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursors_are_validated() {
        let text = "0.0.17.9223372036854775807_1_2.5.5.5";
        assert_eq!(text.parse::<Cursor>().unwrap().to_string(), text);

        for text in [
            "x",
            "_",
            "0.1",
            "0.2.1.3",
            "0.1.3.2",
            "0.-1.0.0",
            "4294967296",
            "0.0.0.0.0",
        ] {
            assert!(text.parse::<Cursor>().is_err(), "{text}");
        }
    }
}
