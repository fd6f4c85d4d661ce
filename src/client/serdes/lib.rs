//! Decodes and encodes keys and values with a schema registry, in the format of Confluent's
//! serializers.
//!
//! ```text
//! record -> id of the schema, in front of the data or in a header -> registry (cached)
//!        -> avro, protobuf or JSON -> JSON text in place of the key or value
//! ```
//!
//! A serializer puts the schema id either in front of the data, or in the record header
//! `__key_schema_id` or `__value_schema_id`:
//!
//! ```text
//! id in front:     data   = magic byte, id, message indexes, payload
//! id in a header:  header = magic byte, id, message indexes
//!                  data   = payload
//! ```
//!
//! Only Protobuf has message indexes. A schema can define many messages, and the indexes select
//! one: `[1, 0]` is the first nested message of the second top-level message.
//!
//! [`SchemaDecoder`] serves one command, and stops if the registry is unavailable. [`Decoder`]
//! serves all requests of a server, and also decodes formats without a registry. [`Encoder`]
//! converts JSON back to the wire format.
//!
//! Schemas and records are not trusted: their sizes, their nesting and the number of references are
//! limited.

mod avro;
mod cache;
mod decoder;
mod encoder;
mod input;
mod json;
mod json_input;
mod json_line;
mod message_pack;
mod protobuf;
mod registry;
mod subject_changes;
mod subjects;
#[cfg(test)]
mod test_registry;

use std::ops::Deref;

use bytes::Bytes;
use ottla_client::ConsumedRecord;
use ottla_tasks::spawn_blocking;
use serde::de::IgnoredAny;

use avro::AvroSchema;
use cache::{Lookup, SchemaCache};
pub use decoder::{Content, DecodeOptions, Decoded, Decoder, Encoding, Payload, UsedSchema};
pub use encoder::{Encoder, SchemaSelector, as_json};
use input::Input;
pub use input::Invalid;
pub use json_input::EncodeError;
use protobuf::ProtobufSchema;
pub use protobuf::{DescriptorSet, ProtobufMessage};
use registry::SchemaText;
pub use registry::{
    OpenError, Reference, Registry, RegistryError, RegistryUnavailable, SchemaId, StoredSchema,
};
pub use subject_changes::SubjectChange;
pub use subjects::{Compatibility, SubjectVersion};

/// First byte of a schema id that is a 32-bit number.
const NUMBER_MAGIC: u8 = 0;
/// First byte of a schema id that is a GUID. Such an id is only recognized in a record header.
const GUID_MAGIC: u8 = 1;
/// Maximum number of message indexes, which is the nesting depth of the Protobuf message
/// definition.
const INDEXES_MAX: i64 = 100;

/// Which keys or values are decoded.
///
/// Data without a schema id stays unchanged in every mode. `Always` reports it as a failure.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mode {
    #[default]
    Never,
    /// Only data that has a schema id, as a prefix or in a record header.
    IfEncoded,
    Always,
}

/// The decoding modes for the key and for the value of a record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Parts {
    pub key: Mode,
    pub value: Mode,
}

/// Whether a key or value has been decoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decoding {
    /// Decoding was not attempted; the bytes are unchanged.
    None,
    Json,
    Failed(Invalid),
}

/// A record in which decoded keys and values are replaced by JSON text.
pub struct DecodedRecord {
    record: ConsumedRecord,
    pub key: Decoding,
    pub value: Decoding,
}

impl Deref for DecodedRecord {
    type Target = ConsumedRecord;

    fn deref(&self) -> &ConsumedRecord {
        &self.record
    }
}

impl From<ConsumedRecord> for DecodedRecord {
    fn from(record: ConsumedRecord) -> Self {
        Self {
            record,
            key: Decoding::None,
            value: Decoding::None,
        }
    }
}

impl DecodedRecord {
    /// Describes why the key or the value could not be decoded.
    pub fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        for (name, decoding) in [("key", &self.key), ("value", &self.value)] {
            if let Decoding::Failed(Invalid(reason)) = decoding {
                let partition = &self.partition;
                let offset = self.record.record.offset;
                problems.push(format!(
                    "the {name} of {partition} at offset {offset} is printed undecoded: {reason}"
                ));
            }
        }
        problems
    }
}

/// A parsed schema of the registry.
enum Schema {
    Avro(AvroSchema),
    Protobuf(ProtobufSchema),
    /// A JSON Schema. The data is JSON already, so decoding does not need the schema.
    Json,
}

impl Schema {
    fn parse(schema: &SchemaText) -> Result<Self, Invalid> {
        match schema.kind.as_str() {
            "AVRO" => AvroSchema::parse(&schema.text, &schema.references).map(Self::Avro),
            "PROTOBUF" => {
                ProtobufSchema::parse(&schema.text, &schema.references).map(Self::Protobuf)
            }
            "JSON" => Ok(Self::Json),
            kind => Err(format!("unknown type {kind}").into()),
        }
    }

    /// Returns the estimated size in memory, which can be a thousand times the size of the schema
    /// text.
    fn memory_bytes(&self) -> usize {
        match self {
            Self::Avro(schema) => schema.memory_bytes,
            Self::Protobuf(schema) => schema.memory_bytes,
            Self::Json => 0,
        }
    }
}

/// Parses a schema on a blocking thread, because a large one would delay the other tasks of the
/// runtime.
async fn parse_in_background<T: Send + 'static>(
    parse: impl FnOnce() -> Result<T, Invalid> + Send + 'static,
) -> Result<T, Invalid> {
    let parsed = spawn_blocking(parse).await;
    parsed.unwrap_or_else(|error| Err(format!("the parser failed: {error}").into()))
}

/// A key or value in the wire format of Confluent's serializers.
struct Encoded<'a> {
    id: SchemaId,
    /// The bytes that follow the id, in the data or in the header. For Protobuf, they begin with
    /// the message indexes.
    after_id: Input<'a>,
    /// The whole key or value, if the id is in a header.
    separate_payload: Option<&'a [u8]>,
}

impl<'a> Encoded<'a> {
    /// Reads the schema id from the header or, without a header, from the start of the data.
    /// Returns `None` if there is no id.
    fn parse(data: &'a [u8], header: Option<&'a [u8]>) -> Option<Self> {
        let mut rest = Input::new(header.unwrap_or(data));
        let [magic] = rest.array().ok()?;
        let id = match magic {
            NUMBER_MAGIC => SchemaId::Number(u32::from_be_bytes(rest.array().ok()?)),
            GUID_MAGIC if header.is_some() => SchemaId::Guid(rest.array().ok()?),
            _ => return None,
        };

        let separate_payload = if header.is_some() { Some(data) } else { None };
        Some(Self {
            id,
            after_id: rest,
            separate_payload,
        })
    }

    /// Returns the key or value without the schema id, if that is in front of it.
    fn data_without_id(&self) -> &'a [u8] {
        self.separate_payload.unwrap_or(self.after_id.remaining())
    }

    /// Returns the message indexes. The schema must be a Protobuf schema.
    fn message_indexes(&self) -> Result<Vec<i64>, Invalid> {
        let mut rest = self.after_id;
        read_message_indexes(&mut rest)
    }

    fn to_json(&self, schema: &Schema) -> Result<Vec<u8>, Invalid> {
        let mut rest = self.after_id;
        let indexes = match schema {
            Schema::Protobuf(_) => read_message_indexes(&mut rest)?,
            _ => Vec::new(),
        };
        let payload = self.separate_payload.unwrap_or(rest.remaining());

        match schema {
            Schema::Avro(schema) => schema.to_json(payload),
            Schema::Protobuf(schema) => schema.to_json(&indexes, payload),
            Schema::Json => match serde_json::from_str::<IgnoredAny>(input::text(payload)?) {
                Ok(_) => Ok(json::compact(payload)),
                Err(error) => Err(format!("the data is not JSON: {error}").into()),
            },
        }
    }

    /// Converts the data with the schema that was looked up for its id. The error names the id.
    fn decode(&self, lookup: Lookup) -> Result<Vec<u8>, Invalid> {
        let id = &self.id;
        let schema = match lookup {
            Lookup::Found(schema) => schema,
            Lookup::Unknown => {
                return Err(format!("the schema registry does not have schema {id}").into());
            }
            Lookup::Invalid(reason) => return Err(reason),
        };

        self.to_json(&schema)
            .map_err(|reason| format!("schema {id}: {reason}").into())
    }
}

/// Returns the value of the header that holds the schema id of the record's key or value.
fn schema_id_header(record: &ConsumedRecord, is_key: bool) -> Option<Bytes> {
    let name: &[u8] = if is_key {
        b"__key_schema_id"
    } else {
        b"__value_schema_id"
    };
    let (_, value) = record
        .record
        .headers
        .iter()
        .find(|(key, _)| **key == *name)?;
    value
}

/// Reads the message indexes that select a Protobuf message in its schema. An empty list is short
/// for `[0]`.
fn read_message_indexes(input: &mut Input<'_>) -> Result<Vec<i64>, Invalid> {
    match input.zigzag()? {
        0 => Ok(vec![0]),
        count @ 1..=INDEXES_MAX => (0..count).map(|_| input.zigzag()).collect(),
        count => Err(format!("{count} is no valid number of message indexes").into()),
    }
}

/// Decodes records, and caches their schemas. The default decodes nothing.
#[derive(Default)]
pub struct SchemaDecoder {
    registry: Option<Registry>,
    parts: Parts,
    schemas: SchemaCache,
}

impl SchemaDecoder {
    pub fn new(registry: Registry, parts: Parts) -> Self {
        Self {
            registry: Some(registry),
            parts,
            ..Self::default()
        }
    }

    /// Decodes the key and the value. Fails only if the registry is unavailable, because later
    /// records would then fail too.
    pub async fn decode(
        &mut self,
        record: ConsumedRecord,
    ) -> Result<DecodedRecord, RegistryUnavailable> {
        let mut decoded = DecodedRecord::from(record);
        if self.registry.is_none() {
            return Ok(decoded);
        }

        let record = &mut decoded.record;

        let is_key = true;
        let header = schema_id_header(record, is_key);
        decoded.key = self
            .decode_part(self.parts.key, is_key, &mut record.record.key, header)
            .await?;

        let is_key = false;
        let header = schema_id_header(record, is_key);
        decoded.value = self
            .decode_part(self.parts.value, is_key, &mut record.record.value, header)
            .await?;
        Ok(decoded)
    }

    /// Replaces a key or value by its JSON text. Null remains null.
    async fn decode_part(
        &mut self,
        mode: Mode,
        is_key: bool,
        part: &mut Option<Bytes>,
        header: Option<Bytes>,
    ) -> Result<Decoding, RegistryUnavailable> {
        if mode == Mode::Never {
            return Ok(Decoding::None);
        }
        let Some(data) = part.as_deref() else {
            return Ok(Decoding::None);
        };

        let Some(encoded) = Encoded::parse(data, header.as_deref()) else {
            if mode == Mode::Always {
                let reason = "it does not begin with the id of a schema";
                return Ok(Decoding::Failed(reason.into()));
            }
            return Ok(Decoding::None);
        };

        // A big-endian integer, a common key type, can also begin with the magic byte 0. Unless the
        // mode or a header confirms the format, the id is therefore only a guess.
        let is_guess = mode == Mode::IfEncoded && header.is_none();

        // Small integers read as the id 0, which no schema has.
        if is_guess && encoded.id == SchemaId::Number(0) {
            return Ok(Decoding::None);
        }

        let lookup = self.load_schema(&encoded.id).await?;
        let is_unknown_id = matches!(lookup, Lookup::Unknown);
        let reason = match encoded.decode(lookup) {
            Ok(json) => {
                *part = Some(json.into());
                return Ok(Decoding::Json);
            }
            Err(reason) => reason,
        };

        // Larger integers read as real ids: the `long` 2^24 is `00 00 00 00 01 00 00 00`, which is
        // the magic byte and the id 1. A key that looks like such a number is no failure.
        let looks_like_number = is_unknown_id || data.len() == size_of::<i64>();
        if is_guess && is_key && looks_like_number {
            return Ok(Decoding::None);
        }
        Ok(Decoding::Failed(reason))
    }

    /// Returns a schema from the cache, or else from the registry.
    async fn load_schema(&self, id: &SchemaId) -> Result<Lookup, RegistryUnavailable> {
        match &self.registry {
            Some(registry) => self.schemas.load(registry, id).await,
            None => Ok(Lookup::Invalid("there is no schema registry".into())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Changes bytes of valid schemas and data. The seed is fixed, so a failure can be repeated.
    #[test]
    fn damaged_schemas_and_data_do_not_panic() {
        let avro = r#"{"type":"record","name":"R","fields":[
            {"name":"a","type":["null","R",{"type":"map","values":"int"}]},
            {"name":"b","type":{"type":"array","items":
                {"type":"bytes","logicalType":"decimal","precision":9,"scale":3}}},
            {"name":"c","type":{"type":"long","logicalType":"timestamp-micros"}}]}"#;
        let protobuf = r#"syntax = "proto3"; message M {
            M m = 1; map<int64, M> x = 2; repeated sint32 n = 3 [packed = true];
            google.protobuf.Any any = 4; google.protobuf.Timestamp t = 5;
            enum E { A = 0; } optional E e = 6; }"#;
        let data = [
            0, 0, 0, 0, 1, 0, 2, 4, 2, 2, 65, 2, 0, 2, 2, 5, 0, 8, 10, 4, 26, 2, 1, 2, 18, 2, 8, 1,
            42, 2, 8, 1,
        ];

        let mut seed = 1_u64;
        let mut random = |bound: usize| {
            seed ^= seed << 13;
            seed ^= seed >> 7;
            seed ^= seed << 17;
            (seed % bound as u64) as usize
        };

        for round in 0..3000 {
            let kind = ["AVRO", "PROTOBUF", "JSON"][round % 3];
            let valid_text = if kind == "AVRO" { avro } else { protobuf };
            let mut text = valid_text.as_bytes().to_vec();
            for _ in 0..random(3) {
                let at = random(text.len());
                text[at] = text[random(text.len())];
            }

            // The magic byte and the schema id remain intact.
            let mut data = data.to_vec();
            for _ in 0..random(6) {
                let at = 5 + random(data.len() - 5);
                data[at] = random(256) as u8;
            }

            let schema = SchemaText {
                kind: kind.to_owned(),
                text: String::from_utf8_lossy(&text).into_owned(),
                references: Vec::new(),
            };
            if let Ok(schema) = Schema::parse(&schema) {
                let encoded = Encoded::parse(&data, None).expect("an id");
                if let Ok(json) = encoded.to_json(&schema) {
                    serde_json::from_slice::<IgnoredAny>(&json).expect("JSON");
                }
            }
        }
    }

    #[test]
    fn decoding_can_run_on_any_thread() {
        fn assert_send<F: Future + Send>(_: impl FnOnce(SchemaDecoder, ConsumedRecord) -> F) {}
        assert_send(|mut decoder, record| async move { decoder.decode(record).await });
    }

    #[test]
    fn json_has_to_be_utf8() {
        let encoded = Encoded::parse(b"\0\0\0\0\x01\"\xff\"", None).expect("an id");
        assert!(encoded.to_json(&Schema::Json).is_err());
    }

    #[tokio::test]
    async fn numbers_are_not_taken_for_encoded_data() {
        let registry = Registry::open(Some("127.0.0.1:1"), &ottla_config::ClientConfig::default());
        let mut decoder = SchemaDecoder::new(registry.expect("a valid URL"), Parts::default());
        let json = std::sync::Arc::new(Schema::Json);
        // `Mode::Always` looks up every id, even 0.
        decoder
            .schemas
            .insert(SchemaId::Number(0), Lookup::Unknown, 0);
        decoder
            .schemas
            .insert(SchemaId::Number(1), Lookup::Found(json), 0);
        decoder
            .schemas
            .insert(SchemaId::Number(2), Lookup::Unknown, 0);

        let mut is_plain = async |mode, is_key, data: &[u8]| {
            let mut part = Some(Bytes::copy_from_slice(data));
            let decoding = decoder.decode_part(mode, is_key, &mut part, None).await;
            decoding.expect("cached") == Decoding::None
        };

        for number in [7_i64, 1 << 24, 2 << 24] {
            assert!(is_plain(Mode::IfEncoded, true, &number.to_be_bytes()).await);
            assert!(!is_plain(Mode::Always, true, &number.to_be_bytes()).await);
            assert_eq!(
                is_plain(Mode::IfEncoded, false, &number.to_be_bytes()).await,
                number == 7
            );
        }

        assert!(is_plain(Mode::IfEncoded, true, b"\0\0\0\0\x02x").await);
        assert!(!is_plain(Mode::IfEncoded, true, b"\0\0\0\0\x01x").await);
    }
}
