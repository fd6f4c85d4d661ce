//! Message formatters of `kafka-console-consumer`, by the names of their Java classes.
//!
//! The default formatter prints the fields of any record as text. The *coordinator* formatters
//! decode the internal topics in which the group, transaction and share coordinators store their
//! state, and print JSON.

use std::io::{self, Write};

use ottla_client::ConsumedRecord;
use ottla_config::ClientConfig;
use ottla_coordinator::records::share_state::ShareStateRecord;
use ottla_coordinator::records::transaction::TransactionRecord;
use ottla_coordinator::records::{Record, RecordError, value_version};
use ottla_storage::batch::TimestampType;

use crate::records::deserializer::Deserializer;

// The key of a record in `__consumer_offsets` begins with a number for its type. Each of the three
// formatters for that topic prints one range of types.

const OFFSETS: std::ops::RangeInclusive<i16> = 0..=1;
const CLASSIC_GROUPS: std::ops::RangeInclusive<i16> = 2..=2;
const SHARE_GROUPS: std::ops::RangeInclusive<i16> = 10..=15;

pub enum Formatter {
    /// The fields of a record as text.
    Text(Box<TextFormat>),
    /// JSON for the records of an internal topic.
    Coordinator(CoordinatorFormat),
    /// Prints nothing.
    None,
}

/// The records of an internal topic that a formatter prints.
#[derive(Clone, Copy)]
pub enum CoordinatorFormat {
    Offsets,
    ClassicGroups,
    ShareGroups,
    Transactions,
    ShareState,
}

/// Why a record was not printed.
#[derive(Debug)]
pub enum FormatError {
    /// The program that reads the output has ended.
    OutputClosed,
    /// The record cannot be decoded.
    Record(String),
}

impl From<io::Error> for FormatError {
    fn from(_: io::Error) -> Self {
        Self::OutputClosed
    }
}

impl Formatter {
    /// Returns `None` if there is no such class.
    pub fn new(class: &str, properties: &ClientConfig) -> Option<Self> {
        let coordinator = |format| Some(Self::Coordinator(format));
        match class.rsplit('.').next()? {
            "DefaultMessageFormatter" | "LoggingMessageFormatter" => {
                Some(Self::Text(Box::new(TextFormat::new(properties))))
            }
            "NoOpMessageFormatter" => Some(Self::None),
            "OffsetsMessageFormatter" => coordinator(CoordinatorFormat::Offsets),
            "GroupMetadataMessageFormatter" => coordinator(CoordinatorFormat::ClassicGroups),
            "ShareGroupMessageFormatter" => coordinator(CoordinatorFormat::ShareGroups),
            "TransactionLogMessageFormatter" => coordinator(CoordinatorFormat::Transactions),
            "ShareGroupStateMessageFormatter" => coordinator(CoordinatorFormat::ShareState),
            _ => None,
        }
    }

    /// Writes a record. Only share consumers have a `delivery_count`.
    pub fn write(
        &self,
        record: &ConsumedRecord,
        delivery_count: Option<i16>,
        out: &mut impl Write,
    ) -> Result<(), FormatError> {
        match self {
            Self::Text(format) => format.write(record, delivery_count, out),
            Self::Coordinator(format) => format.write(record, out),
            Self::None => Ok(()),
        }
    }
}

/// `DefaultMessageFormatter`: prints the record fields that its properties select, with a separator
/// between them.
pub struct TextFormat {
    print_timestamp: bool,
    print_partition: bool,
    print_offset: bool,
    print_delivery: bool,
    print_epoch: bool,
    print_headers: bool,
    print_key: bool,
    print_value: bool,

    key_separator: String,
    line_separator: String,
    headers_separator: String,
    null_literal: String,

    key_deserializer: Option<Deserializer>,
    value_deserializer: Option<Deserializer>,
    headers_deserializer: Option<Deserializer>,
}

impl TextFormat {
    fn new(properties: &ClientConfig) -> Self {
        let flag = |name, default| {
            let value = properties.get(name);
            value.map_or(default, |value| value.trim().eq_ignore_ascii_case("true"))
        };
        let text = |name, default: &str| properties.get(name).unwrap_or(default).to_owned();
        let deserializer = |name| {
            let class = properties.get(name)?;
            let deserializer = Deserializer::by_class(class);
            if deserializer.is_none() {
                eprintln!("{name}: unknown class {class}; printing the bytes as they are");
            }
            deserializer
        };

        Self {
            print_timestamp: flag("print.timestamp", false),
            print_partition: flag("print.partition", false),
            print_offset: flag("print.offset", false),
            print_delivery: flag("print.delivery", false),
            print_epoch: flag("print.epoch", false),
            print_headers: flag("print.headers", false),
            print_key: flag("print.key", false),
            print_value: flag("print.value", true),
            key_separator: text("key.separator", "\t"),
            line_separator: text("line.separator", "\n"),
            headers_separator: text("headers.separator", ","),
            null_literal: text("null.literal", "null"),
            key_deserializer: deserializer("key.deserializer"),
            value_deserializer: deserializer("value.deserializer"),
            headers_deserializer: deserializer("headers.deserializer"),
        }
    }

    fn write(
        &self,
        consumed: &ConsumedRecord,
        delivery_count: Option<i16>,
        out: &mut impl Write,
    ) -> Result<(), FormatError> {
        let record = &consumed.record;
        let mut columns = Columns {
            out,
            separator: self.key_separator.as_bytes(),
            is_empty: true,
        };

        if self.print_timestamp {
            let out = columns.next()?;
            match consumed.timestamp_type() {
                Some(TimestampType::CreateTime) => write!(out, "CreateTime:{}", record.timestamp)?,
                Some(TimestampType::LogAppendTime) => {
                    write!(out, "LogAppendTime:{}", record.timestamp)?
                }
                None => out.write_all(b"NO_TIMESTAMP")?,
            }
        }
        if self.print_partition {
            let partition = consumed.partition.partition;
            write!(columns.next()?, "Partition:{partition}")?;
        }
        if self.print_offset {
            write!(columns.next()?, "Offset:{}", record.offset)?;
        }
        if self.print_delivery {
            let out = columns.next()?;
            match delivery_count {
                Some(delivery) => write!(out, "Delivery:{delivery}")?,
                None => out.write_all(b"Delivery:NOT_PRESENT")?,
            }
        }
        if self.print_epoch {
            // Kafka's tool never prints the actual leader epoch either.
            columns.next()?.write_all(b"Epoch:NOT_PRESENT")?;
        }

        if self.print_headers {
            self.write_headers(consumed, columns.next()?)?;
        }
        if self.print_key {
            let out = columns.next()?;
            self.write_bytes(record.key.as_deref(), self.key_deserializer, out)?;
        }
        if self.print_value {
            let out = columns.next()?;
            self.write_bytes(record.value.as_deref(), self.value_deserializer, out)?;
        }

        // A record without any column is not printed as an empty line.
        if !columns.is_empty {
            columns.out.write_all(self.line_separator.as_bytes())?;
        }
        Ok(())
    }

    fn write_headers(
        &self,
        consumed: &ConsumedRecord,
        out: &mut impl Write,
    ) -> Result<(), FormatError> {
        let mut headers = Columns {
            out,
            separator: self.headers_separator.as_bytes(),
            is_empty: true,
        };
        for (key, value) in consumed.record.headers.iter() {
            let out = headers.next()?;
            out.write_all(&key)?;
            out.write_all(b":")?;
            self.write_bytes(value.as_deref(), self.headers_deserializer, out)?;
        }

        if headers.is_empty {
            headers.out.write_all(b"NO_HEADERS")?;
        }
        Ok(())
    }

    /// Writes a key or value. As in Kafka's tool, null is replaced by the null literal before the
    /// deserializer runs.
    fn write_bytes(
        &self,
        bytes: Option<&[u8]>,
        deserializer: Option<Deserializer>,
        out: &mut impl Write,
    ) -> Result<(), FormatError> {
        let bytes = bytes.unwrap_or(self.null_literal.as_bytes());
        match deserializer {
            None => out.write_all(bytes)?,
            Some(deserializer) => {
                let text = deserializer
                    .to_text(bytes)
                    .map_err(|error| FormatError::Record(error.to_string()))?;
                out.write_all(text.as_bytes())?;
            }
        }
        Ok(())
    }
}

/// Writes a separator before each column but the first.
struct Columns<'a, W> {
    out: &'a mut W,
    separator: &'a [u8],
    /// Whether no column has been started yet.
    is_empty: bool,
}

impl<W: Write> Columns<'_, W> {
    /// Starts a column, and returns the writer for its content.
    fn next(&mut self) -> io::Result<&mut W> {
        if !self.is_empty {
            self.out.write_all(self.separator)?;
        }
        self.is_empty = false;
        Ok(self.out)
    }
}

impl CoordinatorFormat {
    /// Skips records of other types, and those without a key.
    fn write(self, consumed: &ConsumedRecord, out: &mut impl Write) -> Result<(), FormatError> {
        let record = &consumed.record;
        let Some(key) = record.key.as_deref() else {
            return Ok(());
        };

        match self.to_json(key, record.value.as_deref()) {
            Ok(Some(json)) => Ok(out.write_all(json.as_bytes())?),
            Ok(None) | Err(RecordError::UnknownType(_)) => Ok(()),
            Err(error) => {
                let offset = record.offset;
                let why = format!("Could not read record at offset {offset} due to: {error}");
                Err(FormatError::Record(why))
            }
        }
    }

    /// Returns `None` for a record of a type that this format does not print.
    fn to_json(self, key: &[u8], value: Option<&[u8]>) -> Result<Option<String>, RecordError> {
        // A tombstone has no value and thus no version. The 0 is never printed.
        let version = value.map_or(Ok(0), value_version)?;

        let (key_json, value_json) = match self {
            Self::Transactions => TransactionRecord::decode(key, value)?.to_json(version),
            Self::ShareState => ShareStateRecord::decode(key, value)?.to_json(version),
            Self::Offsets | Self::ClassicGroups | Self::ShareGroups => {
                let record = Record::decode(key, value)?;
                if !self.prints_type(record.type_number()) {
                    return Ok(None);
                }
                record.to_json(version)
            }
        };
        Ok(Some(record_json(key_json, value_json)))
    }

    /// Returns whether this format prints the records of `__consumer_offsets` that have this type.
    fn prints_type(self, type_number: i16) -> bool {
        match self {
            Self::Offsets => OFFSETS.contains(&type_number),
            Self::ClassicGroups => CLASSIC_GROUPS.contains(&type_number),
            Self::ShareGroups => SHARE_GROUPS.contains(&type_number),
            Self::Transactions | Self::ShareState => false,
        }
    }
}

/// Combines key and value into one JSON object. Unquotes their type and version, which
/// `kafka-dump-log` prints as strings and the console consumer as numbers.
fn record_json(key: String, value: Option<String>) -> String {
    let key = unquote_first_value(key);
    let value = value.map_or_else(|| "null".to_owned(), unquote_first_value);
    format!("{{\"key\":{key},\"value\":{value}}}")
}

/// Turns `{"type":"1",...` into `{"type":1,...`.
fn unquote_first_value(json: String) -> String {
    // The first four quotes enclose the name and the value of the first field.
    let parts: Vec<&str> = json.splitn(5, '"').collect();
    match parts[..] {
        [begin, name, colon, number, rest] => format!("{begin}\"{name}\"{colon}{number}{rest}"),
        _ => json,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn types_and_versions_are_numbers() {
        let key = r#"{"type":"1","data":{"group":"g"}}"#.to_owned();
        let value = r#"{"version":"4","data":{"offset":2}}"#.to_owned();
        assert_eq!(
            record_json(key, Some(value)),
            r#"{"key":{"type":1,"data":{"group":"g"}},"value":{"version":4,"data":{"offset":2}}}"#
        );
    }
}
