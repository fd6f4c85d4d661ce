//! Formats keys and values as text, as numbers, or as JSON for the records of internal topics.

use bytes::Bytes;
use ottla_coordinator::records::share_state::ShareStateRecord;
use ottla_coordinator::records::transaction::TransactionRecord;
use ottla_coordinator::records::{self as group_records, RecordError};
use ottla_storage::batch::Record;

use super::{Dump, consumer_protocol};

/// Format of keys or values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Decoder {
    #[default]
    Text,
    Integer,
    Long,
    /// Hexadecimal bytes.
    Bytes,
}

impl Decoder {
    /// Returns the decoder for a Java class, as Kafka's tool names them. Only the four classes that
    /// are part of Kafka are supported.
    pub(super) fn by_class(class: &str) -> Result<Self, &'static str> {
        match class.rsplit('.').next().unwrap_or(class) {
            "StringDecoder" => Ok(Self::Text),
            "IntegerDecoder" => Ok(Self::Integer),
            "LongDecoder" => Ok(Self::Long),
            "DefaultDecoder" => Ok(Self::Bytes),
            _ => Err("expected StringDecoder, IntegerDecoder, LongDecoder or DefaultDecoder"),
        }
    }

    fn print(self, bytes: &[u8]) -> String {
        let number = match self {
            Self::Integer => bytes.try_into().map(|b| i64::from(i32::from_be_bytes(b))),
            Self::Long => bytes.try_into().map(i64::from_be_bytes),
            Self::Text | Self::Bytes => return self.print_bytes(bytes),
        };
        number.map_or_else(|_| self.print_bytes(bytes), |number| number.to_string())
    }

    fn print_bytes(self, bytes: &[u8]) -> String {
        match self {
            Self::Text => String::from_utf8_lossy(bytes).into_owned(),
            _ => bytes.iter().map(|byte| format!("{byte:02x}")).collect(),
        }
    }
}

impl Dump<'_> {
    /// Returns the formatted key and value. Each is `None` if it is not to be printed.
    pub(super) fn contents(&self, record: &Record) -> (Option<String>, Option<String>) {
        let options = self.options;
        if options.offsets_decoder {
            return coordinator_record(record, |key, value, version| {
                let record = group_records::Record::decode(key, value)?;
                let (key, value) = record.to_json(version);
                match record {
                    group_records::Record::GroupMetadata(_, Some(group)) => Ok((
                        key,
                        value.map(|json| consumer_protocol::explain(&group, json)),
                    )),
                    _ => Ok((key, value)),
                }
            });
        }
        if options.transaction_log_decoder {
            return coordinator_record(record, |key, value, version| {
                Ok(TransactionRecord::decode(key, value)?.to_json(version))
            });
        }
        if options.share_group_state_decoder {
            return coordinator_record(record, |key, value, version| {
                Ok(ShareStateRecord::decode(key, value)?.to_json(version))
            });
        }
        if options.cluster_metadata_decoder {
            return (None, Some(metadata_record(record)));
        }
        let print = |decoder: Option<Option<Decoder>>, bytes: &Option<Bytes>| {
            let decoder = decoder.flatten().unwrap_or_default();
            bytes.as_deref().map(|bytes| decoder.print(bytes))
        };
        (
            print(options.key_decoder_class, &record.key),
            print(options.value_decoder_class, &record.value),
        )
    }
}

/// Formats a record of a coordinator topic. If it cannot be parsed, an error message replaces the
/// key, and the record is skipped. `to_json` receives key, value and the version of the value.
fn coordinator_record(
    record: &Record,
    to_json: impl FnOnce(&[u8], Option<&[u8]>, i16) -> Result<(String, Option<String>), RecordError>,
) -> (Option<String>, Option<String>) {
    let offset = record.offset;
    let decoded = record
        .key
        .as_deref()
        .ok_or(RecordError::NoKey)
        .and_then(|key| {
            let value = record.value.as_deref();
            let version = value.map_or(Ok(0), group_records::value_version)?;
            to_json(key, value, version)
        });
    match decoded {
        Ok((key, value)) => (
            Some(key),
            Some(value.unwrap_or_else(|| "<DELETE>".to_owned())),
        ),
        Err(RecordError::UnknownType(kind)) => (
            Some(format!(
                "Unknown record type {kind} at offset {offset}, skipping."
            )),
            None,
        ),
        Err(error) => (
            Some(format!("Error at offset {offset}, skipping. {error}")),
            None,
        ),
    }
}

fn metadata_record(record: &Record) -> String {
    let value = record.value.as_deref().unwrap_or_default();
    ottla_metadata::records::Record::value_to_json(value)
        .unwrap_or_else(|error| format!("Error at {}, skipping. {error}", record.offset))
}

/// Returns the text as a JSON string.
pub(super) fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}
