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

    /// Formats a key or a value. A number of the wrong length is shown in hexadecimal.
    fn format(self, bytes: &[u8]) -> String {
        match self {
            Self::Text => String::from_utf8_lossy(bytes).into_owned(),
            Self::Integer => match bytes.try_into() {
                Ok(array) => i32::from_be_bytes(array).to_string(),
                Err(_) => hexadecimal(bytes),
            },
            Self::Long => match bytes.try_into() {
                Ok(array) => i64::from_be_bytes(array).to_string(),
                Err(_) => hexadecimal(bytes),
            },
            Self::Bytes => hexadecimal(bytes),
        }
    }
}

fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The key of a coordinator record as JSON, and its value unless the record is a tombstone.
type JsonRecord = (String, Option<String>);

impl Dump<'_> {
    /// Returns the formatted key and value. Each is `None` if it is not to be printed.
    pub(super) fn contents(&self, record: &Record) -> (Option<String>, Option<String>) {
        let options = self.options;
        if options.offsets_decoder {
            return coordinator_record(record, group_record_to_json);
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

        let format = |decoder: Option<Option<Decoder>>, bytes: &Option<Bytes>| {
            // Text is the default both without the option, and if the option names no class.
            let decoder = decoder.flatten().unwrap_or_default();
            bytes.as_deref().map(|bytes| decoder.format(bytes))
        };
        let key = format(options.key_decoder_class, &record.key);
        let value = format(options.value_decoder_class, &record.value);
        (key, value)
    }
}

/// Formats a record of a coordinator topic. If it cannot be parsed, an error message replaces the
/// key, and the record is skipped. `to_json` receives key, value and the version of the value.
fn coordinator_record(
    record: &Record,
    to_json: impl FnOnce(&[u8], Option<&[u8]>, i16) -> Result<JsonRecord, RecordError>,
) -> (Option<String>, Option<String>) {
    let decode = || {
        let key = record.key.as_deref().ok_or(RecordError::NoKey)?;
        let value = record.value.as_deref();
        let version = match value {
            Some(value) => group_records::value_version(value)?,
            // A tombstone has no value, so its version is not used.
            None => 0,
        };
        to_json(key, value, version)
    };

    let offset = record.offset;
    match decode() {
        Ok((key, value)) => {
            let value = value.unwrap_or_else(|| "<DELETE>".to_owned());
            (Some(key), Some(value))
        }
        Err(RecordError::UnknownType(kind)) => {
            let message = format!("Unknown record type {kind} at offset {offset}, skipping.");
            (Some(message), None)
        }
        Err(error) => {
            let message = format!("Error at offset {offset}, skipping. {error}");
            (Some(message), None)
        }
    }
}

/// Decodes a record of `__consumer_offsets`, including the member data of a classic group.
fn group_record_to_json(
    key: &[u8],
    value: Option<&[u8]>,
    version: i16,
) -> Result<JsonRecord, RecordError> {
    let record = group_records::Record::decode(key, value)?;
    let (key, mut value) = record.to_json(version);

    if let group_records::Record::GroupMetadata(_, Some(group)) = record {
        value = value.map(|json| consumer_protocol::explain(&group, json));
    }
    Ok((key, value))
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
