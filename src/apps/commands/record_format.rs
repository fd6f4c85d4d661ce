//! Format strings for records, with kcat's format specifiers and rpk's additions.
//!
//! A format string is parsed once into a list of parts, which are then written for each record.

use std::fmt::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use jiff::Timestamp;
use ottla_client::ConsumedRecord;
use ottla_client_serdes::{DecodedRecord, Decoding};
use ottla_storage::batch::{AnyBatch, RecordHeader};

/// Description for the help text.
pub const HELP: &str = "\
Format strings (-f):
  %t topic   %p partition   %o offset    %k key   %s or %v value   %h headers
  %T timestamp in milliseconds           %d the same as a date     %i number of the record, from 1
  %K length of the key      %S or %V length of the value           %H number of headers
  %e leader epoch           %x producer id                         %y producer epoch
  %k{hex}, %v{base64}, %v{json}          other encodings of keys and values
  %o{big64}, %V{little32}, %p{hex}       binary and hexadecimal numbers
  %h{%k=%v;}                             a format for each header
  %% %{ %} \\n \\t \\r \\\\ \\x1f            characters";

/// A parsed format string.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordFormat {
    parts: Vec<Part>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Part {
    Text(Vec<u8>),
    /// A specifier such as `%k{hex}`.
    Field(Field, Encoding),
    /// `%h{...}`, with the format that is written for each header.
    EachHeader(RecordFormat),
}

/// The property of a record or a header that a specifier prints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Field {
    Topic,
    Partition,
    Offset,
    Key,
    KeyLength,
    Value,
    ValueLength,
    Headers,
    HeaderCount,
    Timestamp,
    Date,
    RecordNumber,
    LeaderEpoch,
    ProducerId,
    ProducerEpoch,
}

impl Field {
    /// Returns the field of a letter that follows `%` in the format of a record.
    fn of_record(letter: char) -> Option<Self> {
        match letter {
            't' => Some(Self::Topic),
            'p' => Some(Self::Partition),
            'o' => Some(Self::Offset),
            'k' => Some(Self::Key),
            'K' => Some(Self::KeyLength),
            's' | 'v' => Some(Self::Value),
            'S' | 'V' => Some(Self::ValueLength),
            'h' => Some(Self::Headers),
            'H' => Some(Self::HeaderCount),
            'T' => Some(Self::Timestamp),
            'd' => Some(Self::Date),
            'i' => Some(Self::RecordNumber),
            'e' => Some(Self::LeaderEpoch),
            'x' => Some(Self::ProducerId),
            'y' => Some(Self::ProducerEpoch),
            _ => None,
        }
    }

    /// Like [`Self::of_record`], within `%h{...}`. A header has only a key and a value.
    fn of_header(letter: char) -> Option<Self> {
        Self::of_record(letter).filter(|field| {
            matches!(
                field,
                Self::Key | Self::KeyLength | Self::Value | Self::ValueLength
            )
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Encoding {
    /// Bytes as they are, numbers in decimal.
    Plain,
    Hex,
    Base64,
    Json,
    /// Binary numbers with this number of bytes.
    Big(usize),
    Little(usize),
}

impl Encoding {
    fn parse(name: &str) -> Option<Self> {
        let size_bytes = |bits: &str| match bits {
            "8" => Some(1),
            "16" => Some(2),
            "32" => Some(4),
            "64" => Some(8),
            _ => None,
        };

        match name {
            "ascii" => Some(Self::Plain),
            "hex" => Some(Self::Hex),
            "base64" => Some(Self::Base64),
            "json" => Some(Self::Json),
            "byte" => Some(Self::Big(1)),
            _ => match name.strip_prefix("big") {
                Some(bits) => size_bytes(bits).map(Self::Big),
                None => size_bytes(name.strip_prefix("little")?).map(Self::Little),
            },
        }
    }

    /// Returns the encoding to use for a key or value. Data that was decoded to JSON is not
    /// JSON-encoded a second time.
    fn for_decoded(self, decoding: &Decoding) -> Self {
        match (self, decoding) {
            (Self::Json, Decoding::Json) => Self::Plain,
            _ => self,
        }
    }

    fn write_number(self, number: i64, out: &mut Vec<u8>) {
        let big = number.to_be_bytes();
        match self {
            // JSON and Base64 only affect bytes, so numbers stay decimal.
            Self::Plain | Self::Json | Self::Base64 => out.extend(number.to_string().bytes()),
            Self::Hex => out.extend(format!("{number:x}").bytes()),
            // Both byte orders keep the `size` least significant bytes.
            Self::Big(size) => out.extend(big.iter().skip(big.len() - size)),
            Self::Little(size) => out.extend(number.to_le_bytes().iter().take(size)),
        }
    }

    fn write_bytes(self, bytes: Option<&[u8]>, out: &mut Vec<u8>) {
        match (self, bytes) {
            (Self::Json, None) => out.extend(b"null"),
            (_, None) => {}
            (Self::Hex, Some(bytes)) => {
                let mut text = String::with_capacity(2 * bytes.len());
                for byte in bytes {
                    let _ = write!(text, "{byte:02x}");
                }
                out.extend(text.bytes());
            }
            (Self::Base64, Some(bytes)) => out.extend(BASE64.encode(bytes).bytes()),
            (Self::Json, Some(bytes)) => {
                let text = serde_json::Value::from(String::from_utf8_lossy(bytes));
                out.extend(text.to_string().bytes());
            }
            // The byte orders only affect numbers, so the bytes stay as they are.
            (_, Some(bytes)) => out.extend(bytes),
        }
    }
}

impl std::str::FromStr for RecordFormat {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        parse(text, Field::of_record)
    }
}

/// Parses a format string. `field_of` returns the field of each letter that may follow `%`.
fn parse(text: &str, field_of: fn(char) -> Option<Field>) -> Result<RecordFormat, String> {
    let mut parts = Vec::new();
    let mut literal = Vec::new();
    let mut rest = text;

    while let Some(c) = take_char(&mut rest) {
        match c {
            '\\' => literal.push(take_escape(&mut rest)?),
            '%' => match take_char(&mut rest) {
                Some(escaped @ ('%' | '{' | '}')) => literal.push(escaped as u8),
                Some(letter) => {
                    let Some(field) = field_of(letter) else {
                        return Err(format!("unknown field %{letter}; --help lists the fields"));
                    };
                    let options = take_braces(&mut rest)?;
                    end_literal(&mut literal, &mut parts);
                    parts.push(parse_specifier(letter, field, options)?);
                }
                None => {
                    let message = "the format ends with a single %; write %% for a percent sign";
                    return Err(message.to_owned());
                }
            },
            c => literal.extend(c.encode_utf8(&mut [0; 4]).bytes()),
        }
    }

    end_literal(&mut literal, &mut parts);
    Ok(RecordFormat { parts })
}

/// Moves the text that has accumulated in `literal`, if any, to the end of `parts`.
fn end_literal(literal: &mut Vec<u8>, parts: &mut Vec<Part>) {
    if !literal.is_empty() {
        parts.push(Part::Text(std::mem::take(literal)));
    }
}

/// Removes the first character from `text` and returns it.
fn take_char(text: &mut &str) -> Option<char> {
    let mut chars = text.chars();
    let first = chars.next()?;
    *text = chars.as_str();
    Some(first)
}

/// Parses a specifier. `options` is the text in the braces after its letter.
fn parse_specifier(letter: char, field: Field, options: Option<&str>) -> Result<Part, String> {
    let Some(options) = options else {
        return Ok(Part::Field(field, Encoding::Plain));
    };
    if field == Field::Headers {
        return Ok(Part::EachHeader(parse(options, Field::of_header)?));
    }

    match Encoding::parse(options) {
        Some(encoding) => Ok(Part::Field(field, encoding)),
        None => Err(format!("unknown encoding %{letter}{{{options}}}")),
    }
}

/// Replaces the escape sequences that format strings have, such as `\t`.
pub fn unescape(text: &str) -> Result<String, String> {
    let mut bytes = Vec::new();
    let mut rest = text;
    while let Some((plain, sequence)) = rest.split_once('\\') {
        bytes.extend(plain.bytes());
        rest = sequence;
        bytes.push(take_escape(&mut rest)?);
    }
    bytes.extend(rest.bytes());

    String::from_utf8(bytes).map_err(|_| "the escape sequences are not UTF-8".to_owned())
}

/// Removes an escape sequence from `text`, which starts after the backslash, and returns its byte.
fn take_escape(text: &mut &str) -> Result<u8, String> {
    match take_char(text) {
        Some('n') => Ok(b'\n'),
        Some('t') => Ok(b'\t'),
        Some('r') => Ok(b'\r'),
        Some('0') => Ok(0),
        Some('\\') => Ok(b'\\'),
        Some('x') => take_hex_byte(text)
            .ok_or_else(|| "expected two hexadecimal digits after \\x".to_owned()),
        _ => Err("unknown escape sequence; known are \\n \\t \\r \\0 \\\\ \\x1f".to_owned()),
    }
}

/// Removes two hexadecimal digits from the start of `text`, and returns their value.
fn take_hex_byte(text: &mut &str) -> Option<u8> {
    let (digits, rest) = text.split_at_checked(2)?;
    *text = rest;
    u8::from_str_radix(digits, 16).ok()
}

/// If `text` starts with a brace, removes everything up to the matching brace, and returns the text
/// between the two.
fn take_braces<'a>(text: &mut &'a str) -> Result<Option<&'a str>, String> {
    let Some(inner) = text.strip_prefix('{') else {
        return Ok(None);
    };
    let Some(end) = closing_brace(inner) else {
        return Err(format!("missing }} after {text}"));
    };

    *text = inner.get(end + 1..).unwrap_or_default();
    Ok(inner.get(..end))
}

/// Returns the index of the brace that closes the one before `text`. Braces can be nested, and
/// escaped as `%{` and `%}`.
fn closing_brace(text: &str) -> Option<usize> {
    let mut depth = 1;
    let mut chars = text.char_indices();
    while let Some((index, c)) = chars.next() {
        match c {
            // Skip the character after `%`, which may be an escaped brace or another `%`.
            '%' => {
                chars.next();
            }
            '{' => depth += 1,
            '}' if depth == 1 => return Some(index),
            '}' => depth -= 1,
            _ => {}
        }
    }
    None
}

impl RecordFormat {
    /// Appends the formatted record to `out`. `number` is the value of `%i`.
    pub fn write(&self, consumed: &DecodedRecord, number: u64, out: &mut Vec<u8>) {
        for part in &self.parts {
            match part {
                Part::Text(text) => out.extend(text),
                Part::Field(field, encoding) => {
                    write_field(*field, *encoding, consumed, number, out)
                }
                Part::EachHeader(format) => {
                    for header in consumed.record.headers.iter() {
                        format.write_header(&header, out);
                    }
                }
            }
        }
    }

    /// Appends one header. `self` is the format within `%h{...}`.
    fn write_header(&self, (key, value): &RecordHeader, out: &mut Vec<u8>) {
        for part in &self.parts {
            match part {
                Part::Text(text) => out.extend(text),
                Part::Field(Field::Key, encoding) => encoding.write_bytes(Some(key), out),
                Part::Field(Field::KeyLength, encoding) => {
                    encoding.write_number(length(Some(key)), out);
                }
                Part::Field(Field::Value, encoding) => encoding.write_bytes(value.as_deref(), out),
                Part::Field(Field::ValueLength, encoding) => {
                    encoding.write_number(length(value.as_deref()), out);
                }
                // The parser allows no other specifiers in the format of a header.
                Part::Field(..) | Part::EachHeader(_) => {}
            }
        }
    }
}

/// Appends the value of one specifier.
fn write_field(
    field: Field,
    encoding: Encoding,
    consumed: &DecodedRecord,
    number: u64,
    out: &mut Vec<u8>,
) {
    let record = &consumed.record;
    let key = record.key.as_deref();
    let value = record.value.as_deref();
    // The message formats before v2 have neither a leader epoch nor a producer.
    let (leader_epoch, producer_id, producer_epoch) = match &consumed.batch {
        AnyBatch::Current(header) => (
            header.leader_epoch,
            header.producer_id,
            header.producer_epoch,
        ),
        AnyBatch::Legacy(_) => (-1, -1, -1),
    };

    match field {
        Field::Topic => encoding.write_bytes(Some(consumed.partition.topic.as_bytes()), out),
        Field::Key => encoding.for_decoded(&consumed.key).write_bytes(key, out),
        Field::Value => encoding
            .for_decoded(&consumed.value)
            .write_bytes(value, out),
        Field::Headers => write_header_list(consumed, out),
        Field::Date => out.extend(format_timestamp(record.timestamp).bytes()),

        Field::Partition => encoding.write_number(i64::from(consumed.partition.partition), out),
        Field::Offset => encoding.write_number(record.offset, out),
        Field::KeyLength => encoding.write_number(length(key), out),
        Field::ValueLength => encoding.write_number(length(value), out),
        Field::HeaderCount => encoding.write_number(record.headers.iter().count() as i64, out),
        Field::Timestamp => encoding.write_number(record.timestamp, out),
        Field::LeaderEpoch => encoding.write_number(i64::from(leader_epoch), out),
        Field::ProducerId => encoding.write_number(producer_id, out),
        Field::ProducerEpoch => encoding.write_number(i64::from(producer_epoch), out),
        Field::RecordNumber => encoding.write_number(number as i64, out),
    }
}

/// Length in bytes, or −1 for null.
fn length(bytes: Option<&[u8]>) -> i64 {
    bytes.map_or(-1, |bytes| bytes.len() as i64)
}

/// Writes all headers as `key=value,key=value`, for a `%h` without a format.
fn write_header_list(consumed: &ConsumedRecord, out: &mut Vec<u8>) {
    for (index, (key, value)) in consumed.record.headers.iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        out.extend(&key);
        out.push(b'=');
        out.extend(value.as_deref().unwrap_or(b"NULL"));
    }
}

/// Formats a timestamp in UTC, such as `2026-12-01T10:00:00.000Z`. An out-of-range timestamp is
/// printed as a number.
pub fn format_timestamp(timestamp_ms: i64) -> String {
    match Timestamp::from_millisecond(timestamp_ms) {
        Ok(time) => format!("{time:.3}"),
        Err(_) => timestamp_ms.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use ottla_base::TopicPartition;
    use ottla_storage::batch::{BatchBuilder, BatchOptions, records};

    use super::*;

    fn format(format: &str) -> Result<String, String> {
        let mut builder = BatchBuilder::new(BatchOptions {
            base_offset: 7,
            ..BatchOptions::default()
        });
        let headers: [(&[u8], Option<&[u8]>); 2] = [(b"a", Some(b"1")), (b"b", None)];
        builder.append(1_796_119_200_000, Some(b"key"), Some(b"va\"lue"), &headers);
        let batch = builder.build();

        let record = records(&batch, batch.len())
            .expect("a batch")
            .next()
            .expect("a record");
        let consumed = ConsumedRecord {
            partition: TopicPartition::new("orders", 3),
            record: record.expect("valid"),
            batch: AnyBatch::parse(&batch).expect("a header"),
        };

        let mut out = Vec::new();
        format
            .parse::<RecordFormat>()?
            .write(&consumed.into(), 1, &mut out);
        Ok(String::from_utf8_lossy(&out).into_owned())
    }

    #[test]
    fn escape_sequences_are_replaced() {
        assert_eq!(unescape(r"a\t\x1f\\t").as_deref(), Ok("a\t\x1f\\t"));
        assert!(unescape(r"\xff").is_err());
    }

    #[test]
    fn records_are_formatted() {
        for (text, expected) in [
            (r"%t %p %o %k %s\n", "orders 3 7 key va\"lue\n"),
            (
                r"%T %d\t%K %S",
                "1796119200000 2026-12-01T10:00:00.000Z\t3 6",
            ),
            ("%h|%H|%h{%k:%v;}", "a=1,b=NULL|2|a:1;b:;"),
            ("%k{hex} %k{base64} %v{json}", r#"6b6579 a2V5 "va\"lue""#),
            ("%o{big16}%%%{%}%i", "\0\u{7}%{}1"),
        ] {
            assert_eq!(format(text).as_deref(), Ok(expected), "{text}");
        }

        for text in ["%", "%z", "%k{no}", "%k{hex", r"\q"] {
            assert!(format(text).is_err(), "{text}");
        }
    }
}
