//! Decodes keys and values for a long-running server, with a given or a detected encoding.
//!
//! Confluent's serializers mark data with the *schema id* of a schema registry: a magic byte 0 and
//! a 32-bit id in front of the data, or an id in a record header.
//!
//! `Decoder::decode_with_schema` converts data that has a schema id, with its schema from the
//! registry. All other data goes to `decode_without_schema`, which detects the encoding unless one
//! is given.

#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use ottla_client::ConsumedRecord;
use ottla_coordinator::records::{Record, RecordError, value_version};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use uuid::{Uuid, Variant};

use crate::cache::{Lookup, SchemaCache};
use crate::input::{Invalid, text};
use crate::protobuf::ProtobufMessage;
use crate::registry::{Registry, SchemaId};
use crate::{Encoded, Schema, message_pack, schema_id_header};

const CONSUMER_OFFSETS: &str = "__consumer_offsets";
/// Limit for a Protobuf message. Its decoded form can take over a hundred times as much memory.
const PROTOBUF_BYTES_MAX: usize = 1 << 20;

/// Format of a key or value. It is serialized in snake case, such as `message_pack`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Encoding {
    /// Avro, Protobuf or JSON Schema with the id of a schema, as a prefix or in a record header.
    Registry,
    Json,
    /// UTF-8.
    Text,
    /// ISO 8859-1.
    Latin1,
    MessagePack,
    /// Big-endian and signed, as Kafka's `IntegerSerializer` writes it.
    Int32,
    /// Big-endian and signed, as Kafka's `LongSerializer` writes it.
    Int64,
    /// 16 bytes.
    Uuid,
    /// A message of the type [`DecodeOptions::message`], without a prefix. It is never detected.
    Protobuf,
    /// A record of `__consumer_offsets`, in the JSON of `kafka-dump-log`.
    ConsumerOffsets,
    Bytes,
}

/// How a key or value is decoded. The default detects the encoding.
#[derive(Clone, Debug, Default)]
pub struct DecodeOptions {
    pub encoding: Option<Encoding>,
    /// Message type for [`Encoding::Protobuf`].
    pub message: Option<ProtobufMessage>,
}

/// A key or value that is not null, with the parts of its record that decoding needs.
#[derive(Clone, Debug)]
pub struct Payload<'a> {
    pub topic: &'a str,
    pub data: &'a [u8],
    pub is_key: bool,
    /// Key of the record. In `__consumer_offsets`, it determines the type of the value.
    pub key: Option<&'a [u8]>,
    /// Value of the header `__key_schema_id` or `__value_schema_id`.
    pub schema_header: Option<Bytes>,
}

impl<'a> Payload<'a> {
    /// Returns the key of a record, or `None` if it is null.
    pub fn key(record: &'a ConsumedRecord) -> Option<Self> {
        let is_key = true;
        Some(Self::new(record, record.record.key.as_deref()?, is_key))
    }

    /// Returns the value of a record, or `None` for a tombstone.
    pub fn value(record: &'a ConsumedRecord) -> Option<Self> {
        let is_key = false;
        Some(Self::new(record, record.record.value.as_deref()?, is_key))
    }

    fn new(record: &'a ConsumedRecord, data: &'a [u8], is_key: bool) -> Self {
        Self {
            topic: &record.partition.topic,
            data,
            is_key,
            key: record.record.key.as_deref(),
            schema_header: schema_id_header(record, is_key),
        }
    }

    /// Returns true if decoding certainly succeeds and leaves the data unchanged. A search can then
    /// match the raw bytes without decoding them, which saves the validation of JSON.
    pub fn is_verbatim(&self, options: &DecodeOptions) -> bool {
        if let Some(encoding) = options.encoding {
            return encoding == Encoding::Bytes;
        }

        // Without a given encoding, the data must be certain to be detected as JSON or text.
        if self.schema_header.is_some() || self.topic == CONSUMER_OFFSETS {
            return false;
        }

        // A schema id begins with the byte 0, and a MessagePack collection with 0x80 or above.
        let has_text_start = matches!(self.data.first(), Some(1..0x80));
        let may_be_integer_or_uuid = detect_by_length(self.data).is_some();
        has_text_start && !may_be_integer_or_uuid && str::from_utf8(self.data).is_ok()
    }

    /// Returns the integer or UUID encoding that fits data with a schema id, if that id is only a
    /// guess. Any binary data can begin with the magic byte 0, so a prefix alone does not prove the
    /// format.
    fn alternative_to_schema(&self, options: &DecodeOptions) -> Option<Encoding> {
        let is_guess = options.encoding.is_none() && self.schema_header.is_none();
        if !is_guess {
            return None;
        }
        detect_by_length(self.data)
    }

    /// Returns the schema id with the data that follows it, if the options allow the registry's
    /// format.
    fn parse_schema_id(&self, options: &DecodeOptions) -> Option<Encoded<'_>> {
        let encoded = Encoded::parse(self.data, self.schema_header.as_deref())?;
        let is_selected = match options.encoding {
            Some(encoding) => encoding == Encoding::Registry,
            // No schema has the id 0, but small 64-bit integers begin like that. Records of
            // `__consumer_offsets` also begin with a zero byte, the high byte of their type or
            // version.
            None => encoded.id != SchemaId::Number(0) && self.topic != CONSUMER_OFFSETS,
        };
        is_selected.then_some(encoded)
    }
}

/// A decoded key or value. JSON and text borrow the data if it already has that form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content<'a> {
    /// Valid JSON. Its numbers can exceed the precision of a 64-bit float.
    Json(Cow<'a, str>),
    Text(Cow<'a, str>),
    Bytes(&'a [u8]),
}

/// The registry's schema with which data was decoded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
pub struct UsedSchema {
    #[cfg_attr(feature = "json-schema", schemars(with = "String"))]
    pub id: SchemaId,
    /// `AVRO`, `PROTOBUF` or `JSON`.
    pub kind: &'static str,
    /// Full name of the Protobuf message.
    pub message: Option<String>,
}

/// Result of decoding a key or value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decoded<'a> {
    pub content: Content<'a>,
    /// The encoding that was used. It is [`Encoding::Bytes`] after a failure.
    pub encoding: Encoding,
    pub schema: Option<UsedSchema>,
    /// Another encoding that fits the data, if detection was ambiguous. The caller must show it: a
    /// binary key can look exactly like Avro with a schema id.
    pub alternative: Option<Encoding>,
    /// Why decoding failed. The content is then the unchanged bytes.
    pub problem: Option<String>,
}

impl<'a> Decoded<'a> {
    fn new(encoding: Encoding, content: Content<'a>) -> Self {
        Self {
            content,
            encoding,
            schema: None,
            alternative: None,
            problem: None,
        }
    }

    fn failed(data: &'a [u8], problem: impl std::fmt::Display) -> Self {
        Self {
            problem: Some(problem.to_string()),
            ..Self::new(Encoding::Bytes, Content::Bytes(data))
        }
    }
}

/// Decodes keys and values. All requests and threads of a server share one decoder, and thus its
/// cache of at most 1,000 schemas and 256 MiB.
///
/// Detection tries, in this order: `__consumer_offsets` by the name of the topic, a schema id, a
/// JSON object or array, text, a MessagePack map or array, an integer or UUID by its length, text
/// with a few control characters or in Latin-1, and bytes.
#[derive(Default)]
pub struct Decoder {
    registry: Option<Arc<Registry>>,
    schemas: SchemaCache,
}

impl Decoder {
    pub fn new(registry: Option<Arc<Registry>>) -> Self {
        Self {
            registry,
            schemas: SchemaCache::default(),
        }
    }

    /// Decodes without I/O. Returns `None` if the data needs a schema that is not cached;
    /// [`Self::decode`] loads it.
    pub fn decode_cached<'a>(
        &self,
        payload: &Payload<'a>,
        options: &DecodeOptions,
    ) -> Option<Decoded<'a>> {
        let Some(encoded) = payload.parse_schema_id(options) else {
            return Some(decode_without_schema(payload, options));
        };

        let lookup = match &self.registry {
            Some(_) => self.schemas.get(&encoded.id)?,
            None => Lookup::Unknown,
        };
        Some(self.decode_with_schema(payload, options, &encoded, lookup))
    }

    /// Decodes, and loads the schema from the registry if necessary. If the registry is
    /// unavailable, the result has the bytes and the reason. The conversion itself runs on the
    /// calling thread.
    pub async fn decode<'a>(&self, payload: &Payload<'a>, options: &DecodeOptions) -> Decoded<'a> {
        let Some(encoded) = payload.parse_schema_id(options) else {
            return decode_without_schema(payload, options);
        };

        let Some(registry) = &self.registry else {
            return self.decode_with_schema(payload, options, &encoded, Lookup::Unknown);
        };

        match self.schemas.load(registry, &encoded.id).await {
            Ok(lookup) => self.decode_with_schema(payload, options, &encoded, lookup),
            Err(unavailable) => Decoded::failed(payload.data, unavailable),
        }
    }

    /// Decodes data that has a schema id, given the result of looking up that id.
    ///
    /// If the id is only a guess, the data may instead be an integer or a UUID that begins with a
    /// zero byte. The schema is tried first. Whichever reading is not used is reported as
    /// `Decoded::alternative`.
    fn decode_with_schema<'a>(
        &self,
        payload: &Payload<'a>,
        options: &DecodeOptions,
        encoded: &Encoded<'_>,
        lookup: Lookup,
    ) -> Decoded<'a> {
        let id = &encoded.id;
        let converted = match lookup {
            Lookup::Found(schema) => {
                convert(encoded, &schema).map_err(|reason| format!("schema {id}: {reason}"))
            }
            Lookup::Unknown if self.registry.is_none() => Err(format!(
                "the data may have schema {id}, but no schema registry is configured"
            )),
            Lookup::Unknown => Err(format!("the schema registry does not have schema {id}")),
            Lookup::Invalid(reason) => Err(reason.to_string()),
        };

        let alternative = payload.alternative_to_schema(options);
        match converted {
            Ok(decoded) => Decoded {
                alternative,
                ..decoded
            },
            // The data also fits a type of fixed length, so the prefix may be a coincidence.
            Err(_) if alternative.is_some() => Decoded {
                alternative: Some(Encoding::Registry),
                ..decode_without_schema(payload, options)
            },
            Err(problem) => Decoded::failed(payload.data, problem),
        }
    }
}

/// Converts data with a schema of the registry.
fn convert(encoded: &Encoded<'_>, schema: &Schema) -> Result<Decoded<'static>, Invalid> {
    if let Schema::Protobuf(_) = schema {
        check_protobuf_size(encoded.data_without_id())?;
    }
    let content = json_content(encoded.to_json(schema)?)?;

    let (kind, message) = match schema {
        Schema::Avro(_) => ("AVRO", None),
        Schema::Json => ("JSON", None),
        Schema::Protobuf(schema) => {
            let indexes = encoded.message_indexes()?;
            let message = schema.message_at(&indexes)?;
            ("PROTOBUF", Some(message.full_name().to_owned()))
        }
    };

    let id = encoded.id.clone();
    Ok(Decoded {
        schema: Some(UsedSchema { id, kind, message }),
        ..Decoded::new(Encoding::Registry, content)
    })
}

/// Decodes data without the registry: with the encoding of the options or of the topic, or else
/// with a detected one.
fn decode_without_schema<'a>(payload: &Payload<'a>, options: &DecodeOptions) -> Decoded<'a> {
    let encoding = match options.encoding {
        Some(encoding) => encoding,
        None if payload.topic == CONSUMER_OFFSETS => Encoding::ConsumerOffsets,
        None => return detect(payload, options),
    };

    match decode_as(encoding, payload, options) {
        Ok(content) => Decoded::new(encoding, content),
        Err(reason) => Decoded::failed(payload.data, reason),
    }
}

/// Returns the encoding that the data looks like, if any. Decoding can still fail.
type Detector = fn(&[u8]) -> Option<Encoding>;

/// The detectors in the order in which they are tried.
const DETECTORS: [Detector; 5] = [
    detect_json,
    detect_text,
    detect_message_pack,
    detect_by_length,
    detect_unusual_text,
];

/// Decodes with the first detected encoding that succeeds, or else returns the bytes.
fn detect<'a>(payload: &Payload<'a>, options: &DecodeOptions) -> Decoded<'a> {
    for detector in DETECTORS {
        if let Some(encoding) = detector(payload.data)
            && let Ok(content) = decode_as(encoding, payload, options)
        {
            return Decoded::new(encoding, content);
        }
    }

    Decoded::new(Encoding::Bytes, Content::Bytes(payload.data))
}

/// Detects a JSON object or array.
fn detect_json(data: &[u8]) -> Option<Encoding> {
    match without_byte_order_mark(data).trim_ascii_start().first() {
        Some(b'{' | b'[') => Some(Encoding::Json),
        _ => None,
    }
}

/// Detects text that has no control characters other than white space.
fn detect_text(data: &[u8]) -> Option<Encoding> {
    let is_control = |byte: &u8| byte.is_ascii_control() && !byte.is_ascii_whitespace();
    if data.iter().any(is_control) {
        return None;
    }
    Some(Encoding::Text)
}

fn detect_message_pack(data: &[u8]) -> Option<Encoding> {
    message_pack::is_collection(data).then_some(Encoding::MessagePack)
}

/// Returns the encoding of fixed length that fits the data.
fn detect_by_length(data: &[u8]) -> Option<Encoding> {
    match data.len() {
        4 => Some(Encoding::Int32),
        8 => Some(Encoding::Int64),
        16 if is_standard_uuid(data) => Some(Encoding::Uuid),
        _ => None,
    }
}

/// Detects text in which up to a third of the bytes are escape characters, field separators, or
/// characters of Latin-1.
fn detect_unusual_text(data: &[u8]) -> Option<Encoding> {
    let is_utf8 = str::from_utf8(data).is_ok();
    let mut unusual_bytes = 0;
    for byte in data {
        match byte {
            b' '..=b'~' | b'\t' | b'\n' | b'\r' => {}
            0x80.. if is_utf8 => {}
            // 0x01 and 0x1c to 0x1f separate fields, 0x1b is the escape character, and the
            // printable characters that Latin-1 adds to ASCII start at 0xa0.
            0x01 | 0x1b..=0x1f | 0xa0.. => unusual_bytes += 1,
            _ => return None,
        }
    }

    if unusual_bytes * 3 > data.len() {
        return None;
    }
    if is_utf8 {
        return Some(Encoding::Text);
    }

    // Damaged UTF-8 still has valid sequences, which Latin-1 would garble.
    let is_latin1 = data.utf8_chunks().all(|chunk| chunk.valid().is_ascii());
    is_latin1.then_some(Encoding::Latin1)
}

/// Returns whether the data has the variant of a standard UUID, and one of its versions.
fn is_standard_uuid(data: &[u8]) -> bool {
    let Ok(uuid) = Uuid::from_slice(data) else {
        return false;
    };
    uuid.get_variant() == Variant::RFC4122 && (1..=8).contains(&uuid.get_version_num())
}

fn without_byte_order_mark(data: &[u8]) -> &[u8] {
    data.strip_prefix(b"\xef\xbb\xbf").unwrap_or(data)
}

/// Decodes the data with one encoding. [`Encoding::Registry`] fails, because data with a schema id
/// is handled by [`convert`].
fn decode_as<'a>(
    encoding: Encoding,
    payload: &Payload<'a>,
    options: &DecodeOptions,
) -> Result<Content<'a>, Invalid> {
    let data = payload.data;
    Ok(match encoding {
        Encoding::Registry => return Err("the data does not begin with the id of a schema".into()),
        Encoding::Json => {
            let json = text(without_byte_order_mark(data))?;
            serde_json::from_str::<IgnoredAny>(json)
                .map_err(|error| format!("the data is not JSON: {error}"))?;
            Content::Json(json.into())
        }
        Encoding::Text => Content::Text(text(data)?.into()),
        Encoding::Latin1 => Content::Text(data.iter().copied().map(char::from).collect()),
        Encoding::MessagePack => json_content(message_pack::to_json(data)?)?,
        Encoding::Int32 => Content::Json(i32::from_be_bytes(exactly(data)?).to_string().into()),
        Encoding::Int64 => Content::Json(i64::from_be_bytes(exactly(data)?).to_string().into()),
        Encoding::Uuid => Content::Text(Uuid::from_bytes(exactly(data)?).to_string().into()),
        Encoding::Protobuf => {
            let Some(message) = &options.message else {
                return Err("no Protobuf message type is configured for this topic".into());
            };
            check_protobuf_size(data)?;
            json_content(message.to_json(data)?)?
        }
        Encoding::ConsumerOffsets => {
            let json = coordinator_record(payload).map_err(|error| error.to_string())?;
            Content::Json(json.into())
        }
        Encoding::Bytes => Content::Bytes(data),
    })
}

fn check_protobuf_size(data: &[u8]) -> Result<(), Invalid> {
    if data.len() > PROTOBUF_BYTES_MAX {
        let reason = format!("the Protobuf message has more than {PROTOBUF_BYTES_MAX} bytes");
        return Err(reason.into());
    }
    Ok(())
}

fn json_content(json: Vec<u8>) -> Result<Content<'static>, Invalid> {
    let json = String::from_utf8(json).map_err(|_| "a string is not UTF-8")?;
    Ok(Content::Json(json.into()))
}

fn exactly<const N: usize>(data: &[u8]) -> Result<[u8; N], Invalid> {
    data.try_into()
        .map_err(|_| format!("expected {N} bytes, found {}", data.len()).into())
}

/// Converts a key or value of `__consumer_offsets` to JSON.
fn coordinator_record(payload: &Payload<'_>) -> Result<String, RecordError> {
    if payload.is_key {
        // The version only affects the value.
        let (key_json, _) = Record::decode(payload.data, None)?.to_json(0);
        return Ok(key_json);
    }

    let key = payload.key.ok_or(RecordError::NoKey)?;
    let record = Record::decode(key, Some(payload.data))?;
    let (_, value_json) = record.to_json(value_version(payload.data)?);
    Ok(value_json.unwrap_or_default())
}
