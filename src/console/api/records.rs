//! `/api/topics/NAME/records`: records in a readable form. Data that is not text is shown in hexadecimal.

use bytes::Bytes;
use ottla_api::Ctx;
use ottla_api::data::record_search::{Excerpt, FoundRecord, Position, SearchRequest, SearchResult};
use serde_json::{Value, json};

use super::{Problem, Query};

const RECORDS: usize = 50;
const RECORDS_MAX: usize = 200;
/// Maximum number of bytes to show per key or value in a list of records. A single record is returned completely, up to
/// `SINGLE_BYTES_MAX`.
const PART_BYTES_MAX: usize = 16 << 10;
const SINGLE_BYTES_MAX: usize = 4 << 20;
/// Maximum number of bytes of binary data to show. More would not be useful to readers.
const HEX_BYTES_MAX: usize = 512;

/// Reads records from the log. Blocks on disk I/O.
pub fn get(ctx: &Ctx, topic: &str, query: &Query) -> Result<Value, Problem> {
    let browse = parse(topic, query)?;
    Ok(response(&browse, &browse.run(ctx)?))
}

fn parse(topic: &str, query: &Query) -> Result<SearchRequest, Problem> {
    let partition = query.number("partition")?;
    let from = match (
        query.number("offset")?,
        query.number("time")?,
        query.number("before")?,
    ) {
        (Some(offset), _, _) => Position::Offset(offset),
        (None, Some(time), _) => Position::Time(time),
        (None, None, before) => Position::Newest(before),
    };
    if partition.is_none() && !matches!(from, Position::Newest(None) | Position::Time(_)) {
        let message = "offset and before require partition.";
        return Err(Problem::new(400, "InvalidRequest", message));
    }
    let records_max = query.number("limit")?.unwrap_or(RECORDS).clamp(1, RECORDS_MAX);
    Ok(SearchRequest {
        topic: topic.to_owned(),
        partition,
        from,
        text: query.text("text").map(str::to_owned),
        records_max,
        part_bytes_max: if records_max == 1 {
            SINGLE_BYTES_MAX
        } else {
            PART_BYTES_MAX
        },
    })
}

/// The newest records come first, unless the request continues from an offset.
fn response(browse: &SearchRequest, browsed: &SearchResult) -> Value {
    let mut records: Vec<Value> = browsed.records.iter().map(record).collect();
    if matches!(browse.from, Position::Newest(_)) {
        records.reverse();
    }
    let unfinished = browsed.unfinished_partitions.iter().map(
        |(partition, (from, to))| json!({ "partition": partition, "from_offset": from, "to_offset": to }),
    );
    json!({
        "records": records,
        "scanned_records": browsed.scanned_records,
        "scanned_bytes": browsed.scanned_bytes,
        "is_cut_short": browsed.is_cut_short,
        "skipped_partitions": browsed.skipped_partitions,
        "lagging_partitions": browsed.lagging_partitions,
        "unfinished_partitions": unfinished.collect::<Vec<_>>(),
        "unreadable_batches": browsed.unreadable_batches,
        "from_offset": browsed.range.map(|(from, _)| from),
        "to_offset": browsed.range.map(|(_, to)| to),
    })
}

fn record(record: &FoundRecord) -> Value {
    let headers = record.headers.iter().map(|(key, value)| {
        json!({ "key": String::from_utf8_lossy(&key.bytes), "value": value.as_ref().map(part) })
    });
    json!({
        "partition": record.partition,
        "offset": record.offset,
        "timestamp": record.timestamp,
        "key": record.key.as_ref().map(part),
        "value": record.value.as_ref().map(part),
        "headers": headers.collect::<Vec<_>>(),
    })
}

fn part(part: &Excerpt) -> Value {
    let is_whole = part.bytes.len() == part.size_bytes;
    match text(&part.bytes, is_whole) {
        Some(text) => json!({ "text": text, "size_bytes": part.size_bytes, "is_whole": is_whole }),
        None => {
            let shown = part.bytes.iter().take(HEX_BYTES_MAX);
            let hex: String = shown.map(|byte| format!("{byte:02x}")).collect();
            let is_whole = part.size_bytes <= HEX_BYTES_MAX;
            json!({ "hex": hex, "size_bytes": part.size_bytes, "is_whole": is_whole })
        }
    }
}

/// Returns the bytes as text if they are valid UTF-8. The last character of a partial value may be incomplete.
fn text(bytes: &Bytes, is_whole: bool) -> Option<&str> {
    let text = match std::str::from_utf8(bytes) {
        Ok(text) => text,
        Err(error) if !is_whole && error.error_len().is_none() => {
            std::str::from_utf8(bytes.get(..error.valid_up_to())?).ok()?
        }
        Err(_) => return None,
    };
    let is_written = |c: char| !c.is_control() || matches!(c, '\n' | '\r' | '\t');
    text.chars().all(is_written).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(bytes: &'static [u8], size_bytes: usize) -> Value {
        part(&Excerpt {
            bytes: Bytes::from_static(bytes),
            size_bytes,
        })
    }

    #[test]
    fn binary_values_are_shown_as_bytes() {
        let cases: [(&'static [u8], usize, Value); 5] = [
            (
                b"a\n\xc3\xa9",
                4,
                json!({ "text": "a\né", "size_bytes": 4, "is_whole": true }),
            ),
            (b"", 0, json!({ "text": "", "size_bytes": 0, "is_whole": true })),
            (
                b"\x00\x01",
                2,
                json!({ "hex": "0001", "size_bytes": 2, "is_whole": true }),
            ),
            // The value was truncated in the middle of a UTF-8 character.
            (
                b"a\xc3",
                9,
                json!({ "text": "a", "size_bytes": 9, "is_whole": false }),
            ),
            (
                b"a\xc3",
                2,
                json!({ "hex": "61c3", "size_bytes": 2, "is_whole": true }),
            ),
        ];
        for (bytes, size_bytes, expected) in cases {
            assert_eq!(shown(bytes, size_bytes), expected);
        }
    }

    #[test]
    fn a_position_belongs_to_a_partition() {
        let position = |query: &str| {
            let browse = parse("t", &Query::parse(query));
            browse.map(|browse| browse.from).map_err(|problem| problem.status)
        };
        assert_eq!(position(""), Ok(Position::Newest(None)));
        assert_eq!(position("time=5"), Ok(Position::Time(5)));
        assert_eq!(position("offset=5&partition=1"), Ok(Position::Offset(5)));
        assert_eq!(position("before=5&partition=1"), Ok(Position::Newest(Some(5))));
        assert_eq!((position("offset=5"), position("before=5")), (Err(400), Err(400)));
        assert_eq!(position("partition=x"), Err(400));
    }
}
