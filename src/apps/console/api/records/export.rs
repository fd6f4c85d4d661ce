//! Export of search results. The stream has the lines of the file, and the page saves them.
//!
//! A *scan* is a task that reads and decodes records on one of a few threads that all users share.
//! The *budget* is the console's memory limit. A request reserves its buffers from it through its
//! `Account`.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use jiff::Timestamp;
use ottla_base::TopicPartition;
use ottla_client::ConsumedRecord;
use ottla_client_operations::records::FoundRecord;
use ottla_client_serdes::{Content, Decoded, DecodedRecord, Decoding, Encoding, Payload};
use ottla_config::keys;
use ottla_peers::Reservation;
use serde::Deserialize;

use super::matcher::{Encodings, decode};
use super::search::{Chunk, Format, Query, StartedSearch};
use super::start_reading;
use super::view::decode_header;
use crate::audit::{Attempt, Outcome};
use crate::error::{Code, Error};
use crate::router::{Call, Items};

const RECORDS_MAX: usize = 100_000;
/// Limit for a line, and for the estimate of its size before the conversion.
const LINE_BYTES_MAX: usize = 16 << 20;
/// Memory that the conversion needs for a header, even for an empty one.
const HEADER_BYTES: usize = 128;

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Export {
    pub search: Query,
    format: FileFormat,
}

#[derive(Clone, Copy, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
enum FileFormat {
    /// The lines of `ottla consume -o json`, with the original bytes.
    Json,
    /// The same, with JSON in place of data that has a schema.
    DecodedJson,
    /// Partition, offset, time, key, value and headers.
    Csv,
}

/// Starts an export. Its audit line is written before the first record is sent.
pub async fn export(call: Call, export: Export) -> Result<Items<Chunk<String>>, Error> {
    let search = match start(&call, &export).await {
        Ok(search) => search,
        Err(error) => {
            let outcome = if error.is_denial() {
                Outcome::Refused(&error)
            } else {
                Outcome::Failed(&error)
            };
            log_failure(&attempt(&call, outcome), &export);
            return Err(error);
        }
    };

    let Query { topic, filter, .. } = &export.search;
    attempt(&call, Outcome::Succeeded).log_export(topic, filter, &search.describe_range());
    Ok(search.stream(call, export.format))
}

/// Describes an authorized request for the audit log.
pub fn attempt<'a>(call: &'a Call, outcome: Outcome<'a>) -> Attempt<'a> {
    Attempt {
        refusals: &call.state.refusals,
        owner: call.account.owner(),
        principal: &call.ctx.connection.principal,
        address: call.ctx.connection.peer_addr.ip(),
        outcome,
    }
}

/// Writes the audit line of an export that has not started, and so has no range.
pub fn log_failure(attempt: &Attempt<'_>, export: &Export) {
    attempt.log_export(&export.search.topic, &export.search.filter, "");
}

async fn start(call: &Call, export: &Export) -> Result<StartedSearch, Error> {
    start_exporting(call).await?;
    export.search.start(call, RECORDS_MAX).await
}

/// Like [`start_reading`], and also fails if export is switched off.
pub async fn start_exporting(call: &Call) -> Result<(), Error> {
    start_reading(call).await?;

    if !call.state.settings.allows_export {
        let key = keys::OTTLA_CONSOLE_EXPORT_ENABLE;
        let why = format!("Export is switched off by {key}.");
        return Err(Error::new(Code::Disabled, why));
    }
    Ok(())
}

impl Format for FileFormat {
    type Record = String;

    async fn convert(
        &self,
        call: &Call,
        found: FoundRecord,
        encodings: &Encodings,
    ) -> Result<(String, usize), Error> {
        let consumed = found.consumed;
        let limit = LineLimit {
            partition: consumed.partition.clone(),
            offset: consumed.record.offset,
        };

        // The estimate refuses a large record before its conversion needs the memory.
        limit.check(estimated_line_bytes(&consumed))?;

        let line = match self {
            Self::Json => DecodedRecord::from(consumed).to_json(),
            Self::DecodedJson => {
                let parts = decode_parts(call, &consumed, encodings, &limit).await?;
                decoded_json_line(&consumed, parts.key, parts.value)
            }
            Self::Csv => {
                let parts = decode_parts(call, &consumed, encodings, &limit).await?;
                csv_line(&consumed, parts.key, parts.value)
            }
        };

        let line_bytes = line.len();
        limit.check(line_bytes)?;
        Ok((line, line_bytes))
    }
}

/// Applies [`LINE_BYTES_MAX`] to one record, whose position appears in the error.
struct LineLimit {
    partition: TopicPartition,
    offset: i64,
}

impl LineLimit {
    fn check(&self, bytes: usize) -> Result<(), Error> {
        if bytes <= LINE_BYTES_MAX {
            return Ok(());
        }

        let Self { partition, offset } = self;
        Err(Error::invalid(format!(
            "The record at offset {offset} of {partition} is too large for an export. Download \
             its value, or use ottla consume."
        )))
    }
}

/// The decoded key and value of a record.
struct DecodedParts<'a> {
    key: Option<Decoded<'a>>,
    value: Option<Decoded<'a>>,
    _key_reservation: Reservation,
}

/// Decodes the key and the value. Fails if their text is too large for a line.
async fn decode_parts<'a>(
    call: &Call,
    consumed: &'a ConsumedRecord,
    encodings: &Encodings,
    limit: &LineLimit,
) -> Result<DecodedParts<'a>, Error> {
    let decoder = &call.state.decoder;
    let key = decode(decoder, Payload::key(consumed), &encodings.key).await?;
    let key_bytes = decoded_bytes(key.as_ref());

    // Decoding the value may wait for the schema registry. Other scans run meanwhile, and each of
    // them can hold a decoded key too, so the budget must cover the key.
    let key_reservation = call.account.reserve(key_bytes)?;
    let value = decode(decoder, Payload::value(consumed), &encodings.value).await?;
    limit.check(key_bytes + decoded_bytes(value.as_ref()))?;

    Ok(DecodedParts {
        key,
        value,
        _key_reservation: key_reservation,
    })
}

/// Estimates the size of the line of a record that is not decoded.
fn estimated_line_bytes(consumed: &ConsumedRecord) -> usize {
    let record = &consumed.record;
    let headers = record
        .headers
        .slices()
        .map(|(name, value)| HEADER_BYTES + escaped_bytes(name) + value.map_or(0, escaped_bytes));
    let parts = record
        .key
        .iter()
        .chain(&record.value)
        .map(|part| escaped_bytes(part));
    headers.chain(parts).sum()
}

/// Estimates the size of data in a line. A control character in a text becomes an escape sequence
/// of six bytes.
fn escaped_bytes(data: &[u8]) -> usize {
    let is_control = |byte: &u8| byte.is_ascii_control() && !byte.is_ascii_whitespace();
    let controls = str::from_utf8(data).map_or(0, |text| text.bytes().filter(is_control).count());
    // `data.len()` already includes one of the six bytes.
    data.len() + 5 * controls
}

/// Returns the size of the text that decoding has created.
fn decoded_bytes(decoded: Option<&Decoded<'_>>) -> usize {
    match decoded.map(|decoded| &decoded.content) {
        Some(Content::Json(Cow::Owned(text)) | Content::Text(Cow::Owned(text))) => text.len(),
        _ => 0,
    }
}

fn decoded_json_line(
    consumed: &ConsumedRecord,
    key: Option<Decoded<'_>>,
    value: Option<Decoded<'_>>,
) -> String {
    let mut copy = consumed.clone();
    let key_decoding = replace_with_json(&mut copy.record.key, key);
    let value_decoding = replace_with_json(&mut copy.record.value, value);

    let mut decoded = DecodedRecord::from(copy);
    decoded.key = key_decoding;
    decoded.value = value_decoding;
    decoded.to_json()
}

/// Replaces a key or value that has a schema by its JSON. Other data keeps its bytes.
fn replace_with_json(part: &mut Option<Bytes>, decoded: Option<Decoded<'_>>) -> Decoding {
    match decoded {
        Some(Decoded {
            encoding: Encoding::Registry | Encoding::Protobuf,
            content: Content::Json(json),
            ..
        }) => {
            *part = Some(json.into_owned().into());
            Decoding::Json
        }
        Some(Decoded {
            problem: Some(problem),
            ..
        }) => Decoding::Failed(problem.into()),
        _ => Decoding::None,
    }
}

fn csv_line(
    consumed: &ConsumedRecord,
    key: Option<Decoded<'_>>,
    value: Option<Decoded<'_>>,
) -> String {
    let record = &consumed.record;
    // A record without a timestamp has -1. That and a time out of range leave the cell empty.
    let time = match Timestamp::from_millisecond(record.timestamp) {
        Ok(time) if record.timestamp >= 0 => format!("{time:.3}"),
        _ => String::new(),
    };
    let headers = record.headers.slices().map(|(name, value)| {
        let value = cell_text(value.and_then(decode_header));
        format!("{}={value}", String::from_utf8_lossy(name))
    });

    let cells = [
        consumed.partition.partition.to_string(),
        record.offset.to_string(),
        time,
        csv_cell(&cell_text(key)),
        csv_cell(&cell_text(value)),
        csv_cell(&ottla_client::join(headers, ", ")),
    ];
    cells.join(",")
}

fn cell_text(decoded: Option<Decoded<'_>>) -> Cow<'_, str> {
    match decoded.map(|decoded| decoded.content) {
        None => "".into(),
        Some(Content::Json(text) | Content::Text(text)) => text,
        Some(Content::Bytes(bytes)) => format!("base64:{}", BASE64.encode(bytes)).into(),
    }
}

/// Quotes a cell and escapes its control characters.
///
/// A spreadsheet runs a cell that starts with `=`, `+`, `-` or `@` as a formula, and a producer
/// chooses the text of a record. Such a character therefore gets an apostrophe in front.
fn csv_cell(text: &str) -> String {
    let mut cell = String::from('"');
    let mut is_cell_start = true;
    for character in text.chars() {
        match character {
            '"' => cell.push_str("\"\""),
            '=' | '+' | '-' | '@' | '＝' | '＋' | '－' | '＠' if is_cell_start => {
                cell.extend(['\'', character])
            }
            _ if character.is_control() => cell.extend(character.escape_default()),
            _ => cell.push(character),
        }

        // In many locales, spreadsheets split lines at semicolons and ignore the quotes, so each
        // semicolon can start a cell. Leading quotes and spaces do not prevent a formula.
        let is_padding = character == '"' || character.is_whitespace();
        is_cell_start = character == ';' || (is_cell_start && is_padding);
    }

    cell + "\""
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_cannot_start_a_formula() {
        for (text, expected) in [
            ("=cmd()", r#""'=cmd()""#),
            (" @a-b", r#"" '@a-b""#),
            ("a;\"+1", r#""a;""'+1""#),
            ("a\r\n=1\u{1b}", r#""a\r\n=1\u{1b}""#),
        ] {
            assert_eq!(csv_cell(text), expected);
        }
    }
}
