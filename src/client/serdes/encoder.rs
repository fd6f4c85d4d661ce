//! Encodes JSON text with a schema of the registry, in the wire format of Confluent's serializers.
//!
//! The output consists of a magic byte, the schema id in four bytes, and the payload. A Protobuf
//! schema can define many messages, so its payload is preceded by *message indexes* that select
//! one: `[1, 0]` is the first nested message of the second top-level message.

use std::borrow::Cow;

use prost_reflect::MessageDescriptor;
use serde::de::IgnoredAny;

use crate::avro::AvroSchema;
use crate::input::{Invalid, write_zigzag};
use crate::json::compact;
use crate::json_input::EncodeError;
use crate::protobuf::ProtobufSchema;
use crate::registry::{Registry, RegistryError, SchemaId, SchemaText};
use crate::{NUMBER_MAGIC, parse_in_background};

/// Maximum size of the JSON text.
const JSON_BYTES_MAX: usize = 8 << 20;

/// Selects a schema in the registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SchemaSelector {
    /// A version of a subject. `None` selects the latest version.
    Subject {
        subject: String,
        version: Option<i32>,
    },
    Id(u32),
}

/// The parsed schema of an [`Encoder`].
enum Format {
    Avro(AvroSchema),
    Protobuf(ProtobufSchema, MessageDescriptor),
    /// The text must be well-formed JSON. It is not validated against the JSON Schema.
    Json,
}

/// Encodes keys or values with one Avro, Protobuf or JSON Schema. It accepts the JSON that the
/// decoders print.
pub struct Encoder {
    schema_id: u32,
    /// Magic byte, schema id and, for Protobuf, the message indexes.
    prefix: Vec<u8>,
    format: Format,
}

impl Encoder {
    /// Reads a schema and its references from the registry. `message` is the name of a Protobuf
    /// message, with or without its package; the default is the first message of the schema.
    ///
    /// Fails with [`RegistryError::NotFound`] if the registry does not have the schema, and with
    /// [`RegistryError::Schema`] if the schema is invalid or lacks the message.
    pub async fn load(
        registry: &Registry,
        selector: &SchemaSelector,
        message: Option<&str>,
    ) -> Result<Self, RegistryError> {
        let (id, schema) = match selector {
            SchemaSelector::Id(id) => (*id, registry.schema(&SchemaId::Number(*id)).await?),
            SchemaSelector::Subject { subject, version } => {
                let registered = registry.version(subject, *version).await?;
                (registered.id, registered.schema)
            }
        };
        let text = registry
            .with_references(&SchemaId::Number(id), schema)
            .await?;

        let message = message.map(str::to_owned);
        let encoder = parse_in_background(move || Self::new(id, &text, message.as_deref())).await;
        encoder.map_err(|reason| RegistryError::Schema(format!("schema {id}: {reason}").into()))
    }

    fn new(schema_id: u32, schema: &SchemaText, message: Option<&str>) -> Result<Self, Invalid> {
        let mut prefix = vec![NUMBER_MAGIC];
        prefix.extend(schema_id.to_be_bytes());

        let format = match schema.kind.as_str() {
            "PROTOBUF" => {
                let schema = ProtobufSchema::parse(&schema.text, &schema.references)?;
                let message = match message {
                    Some(name) => schema.own_message(name)?,
                    None => schema.message_at(&[0])?,
                };
                write_message_indexes(&message, &mut prefix);
                Format::Protobuf(schema, message)
            }
            _ if message.is_some() => return Err("only Protobuf schemas have messages".into()),
            "AVRO" => Format::Avro(AvroSchema::parse(&schema.text, &schema.references)?),
            "JSON" => Format::Json,
            kind => return Err(format!("unknown type {kind}").into()),
        };

        Ok(Self {
            schema_id,
            prefix,
            format,
        })
    }

    pub fn schema_id(&self) -> u32 {
        self.schema_id
    }

    /// Returns the complete key or value, beginning with the schema id. Integers and decimals are
    /// never rounded: a number that does not fit its type is an error.
    ///
    /// The text can have at most 8 MiB. A large text can take a second, so a server calls this on a
    /// blocking thread.
    pub fn encode(&self, json: &str) -> Result<Vec<u8>, EncodeError> {
        if json.len() > JSON_BYTES_MAX {
            let reason = format!("the JSON text has more than {JSON_BYTES_MAX} bytes");
            return Err(EncodeError::new(reason));
        }

        let payload = match &self.format {
            Format::Avro(schema) => schema.encode(json)?,
            Format::Protobuf(schema, message) => schema.encode(message, json)?,
            Format::Json => {
                serde_json::from_str::<IgnoredAny>(json)?;
                compact(json.as_bytes())
            }
        };

        Ok([self.prefix.as_slice(), payload.as_slice()].concat())
    }
}

/// Quotes text that does not look like JSON, so that the key `customer-7` works with a string
/// schema.
pub fn as_json(text: &str) -> Cow<'_, str> {
    // Such text remains unquoted even if it is malformed, so that the syntax error is reported.
    let begins_like_json = text.trim_start().starts_with(['{', '[', '"']);
    if begins_like_json || serde_json::from_str::<IgnoredAny>(text).is_ok() {
        Cow::Borrowed(text)
    } else {
        Cow::Owned(serde_json::Value::from(text).to_string())
    }
}

/// Writes the indexes that select a Protobuf message in its schema, preceded by their number.
fn write_message_indexes(message: &MessageDescriptor, out: &mut Vec<u8>) {
    // The path alternates between field numbers of the descriptor and positions in these fields.
    // `[4, 1, 3, 0]` means position 1 in `message_type` (field 4), then position 0 in `nested_type`
    // (field 3). Only the positions are written.
    let mut indexes: Vec<i32> = message.path().iter().copied().skip(1).step_by(2).collect();

    // The wire format abbreviates the first message of a schema to an empty list.
    if indexes == [0] {
        indexes.clear();
    }

    write_zigzag(indexes.len() as i64, out);
    for index in indexes {
        write_zigzag(index.into(), out);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::test_registry::TestRegistry;

    #[tokio::test]
    async fn data_begins_with_the_schema_id_and_the_message_indexes() {
        let protobuf = "syntax = 'proto3'; package p; message A {} message B { map<int32, A> m = \
                        1; message C { bool b = 1; } }";
        let protobuf = json!({"schemaType": "PROTOBUF", "schema": protobuf}).to_string();
        let latest = json!({"subject": "t-value", "version": 2, "id": 258, "schemaType": "JSON",
            "schema": r#"{"$ref":"http://example.com/n"}"#,
            "references": [{"name": "http://example.com/n", "subject": "n", "version": 1}]});
        let server = TestRegistry::start(&[
            ("/schemas/ids/1", &protobuf),
            ("/subjects/t-value/versions/latest", &latest.to_string()),
        ]);
        let registry = server.client();

        let by_id = SchemaSelector::Id(1);
        let first = Encoder::load(&registry, &by_id, None).await.unwrap();
        assert_eq!(first.encode("{}"), Ok(vec![0, 0, 0, 0, 1, 0]));

        for name in ["p.B.C", "B.C"] {
            let nested = Encoder::load(&registry, &by_id, Some(name)).await.unwrap();
            assert_eq!(
                nested.encode(r#"{"b":true}"#),
                Ok(vec![0, 0, 0, 0, 1, 4, 2, 0, 8, 1])
            );
        }

        let imported = Encoder::load(&registry, &by_id, Some("google.protobuf.Any")).await;
        assert!(imported.is_err());

        let latest = SchemaSelector::Subject {
            subject: "t-value".to_owned(),
            version: None,
        };
        let json = Encoder::load(&registry, &latest, None).await.unwrap();
        assert_eq!(json.encode(" 1.10"), Ok(b"\0\0\0\x01\x021.10".to_vec()));
        for malformed in ["", "{", "1 2"] {
            assert!(json.encode(malformed).is_err(), "{malformed}");
        }
    }

    #[test]
    fn encoders_can_be_loaded_and_used_on_any_thread() {
        fn assert_send<F: Future<Output: Send + Sync> + Send>(_: impl FnOnce(Registry) -> F) {}
        assert_send(|registry| async move {
            Encoder::load(&registry, &SchemaSelector::Id(1), None).await
        });
    }
}
