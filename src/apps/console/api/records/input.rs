//! Converts the text that a user has entered for a key or a value to the bytes of a record.
//!
//! The user selects an encoding, or leaves the choice to the console. The result also describes how
//! `ottla produce` writes the same bytes, because the preview shows that command.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use ottla_client_operations::records::BinaryForm;
use ottla_client_serdes::{Encoder, Registry, RegistryError, SchemaSelector, as_json};
use serde::Deserialize;
use serde_json::Value;

use crate::error::{Code, Error, sentence};
use crate::protobuf_types::ProtobufType;
use crate::router::Call;

/// A key or value as the user has entered it.
#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Input {
    text: String,
    #[serde(default)]
    encoding: InputEncoding,
    /// By default, the latest version of the topic's subject.
    schema_id: Option<u32>,
    /// Protobuf message. By default, the first of the schema.
    message: Option<String>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
enum InputEncoding {
    /// `Schema` if the input names a schema or a message, or if the registry has the topic's
    /// subject. Otherwise `Text`.
    #[default]
    Auto,
    Text,
    Base64,
    Int32,
    Int64,
    Uuid,
    Schema,
}

/// The part of a record for which an [`Input`] is meant.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum RecordPart {
    Key,
    Value,
}

impl RecordPart {
    /// Returns the name of the part in messages, subjects, options and JSON fields.
    fn name(self) -> &'static str {
        match self {
            Self::Key => "key",
            Self::Value => "value",
        }
    }
}

/// A key or value in its final form.
pub struct Encoded {
    pub bytes: Bytes,
    /// Name of the encoding in the preview.
    pub format: String,
    pub command: CommandInput,
}

/// The input with which `ottla produce --json` writes the same key or value.
pub struct CommandInput {
    /// The field in the line of JSON, such as `"key":"a"`.
    pub json_field: String,
    /// The options that select the schema, if there is one.
    pub options: Vec<String>,
}

impl Input {
    pub async fn encode(
        &self,
        call: &Call,
        topic: &str,
        part: RecordPart,
    ) -> Result<Encoded, Error> {
        match self.encoding {
            InputEncoding::Auto => self.encode_automatically(call, topic, part).await,
            InputEncoding::Schema => self.encode_with_registry(call, topic, part).await,
            InputEncoding::Text => Ok(self.encode_text(part)),
            InputEncoding::Base64 => {
                let bytes = from_base64(&self.text, part.name())?;
                Ok(Encoded::binary(part, bytes, "binary"))
            }
            InputEncoding::Int32 => self.encode_binary(BinaryForm::Int32, part),
            InputEncoding::Int64 => self.encode_binary(BinaryForm::Int64, part),
            InputEncoding::Uuid => self.encode_binary(BinaryForm::Uuid, part),
        }
    }

    /// Selects the first encoding that applies:
    ///
    /// 1. The Protobuf type that is configured for the topic, unless the input has a schema id.
    /// 2. The schema or the message that the input names.
    /// 3. The latest schema of the topic's subject, if the registry has that subject.
    /// 4. Plain text.
    async fn encode_automatically(
        &self,
        call: &Call,
        topic: &str,
        part: RecordPart,
    ) -> Result<Encoded, Error> {
        let is_key = part == RecordPart::Key;
        if self.schema_id.is_none()
            && let Some(configured) = call.state.protobuf_types.find(topic, is_key)?
        {
            return self.encode_protobuf(call, configured.clone(), part).await;
        }

        let names_schema = self.schema_id.is_some() || self.message.is_some();
        if names_schema {
            return self.encode_with_registry(call, topic, part).await;
        }

        if call.state.settings.schema_registry.is_none() {
            return Ok(self.encode_text(part));
        }
        let registry = call.state.registry.clone()?;
        let encoder = match self.load_encoder(&registry, topic, part).await {
            Ok(encoder) => encoder,
            Err(RegistryError::NotFound(_)) => return Ok(self.encode_text(part)),
            Err(error) => return Err(loading_error(&error)),
        };
        self.encode_with_schema(call, encoder, part).await
    }

    /// Encodes with a schema of the registry. Fails if the registry does not have that schema.
    async fn encode_with_registry(
        &self,
        call: &Call,
        topic: &str,
        part: RecordPart,
    ) -> Result<Encoded, Error> {
        let registry = call.state.registry.clone()?;
        let encoder = self
            .load_encoder(&registry, topic, part)
            .await
            .map_err(|error| loading_error(&error))?;
        self.encode_with_schema(call, encoder, part).await
    }

    /// Loads the schema with the id of the input, or else the latest one of the topic's subject.
    async fn load_encoder(
        &self,
        registry: &Registry,
        topic: &str,
        part: RecordPart,
    ) -> Result<Encoder, RegistryError> {
        let selector = match self.schema_id {
            Some(id) => SchemaSelector::Id(id),
            None => SchemaSelector::Subject {
                subject: format!("{topic}-{}", part.name()),
                version: None,
            },
        };
        Encoder::load(registry, &selector, self.message.as_deref()).await
    }

    async fn encode_with_schema(
        &self,
        call: &Call,
        encoder: Encoder,
        part: RecordPart,
    ) -> Result<Encoded, Error> {
        let name = part.name();
        let id = encoder.schema_id();
        let json = as_json(&self.text).into_owned();
        // The command reads one line. Valid JSON has line breaks only between its tokens, so spaces
        // can replace them.
        let json_field = format!("\"{name}\":{}", json.replace(['\r', '\n'], " "));

        let encoded = call.blocking(move |_| encoder.encode(&json)).await?;
        let bytes = encoded.map_err(|error| {
            let why = format!("the {name} does not match schema {id}: {error}");
            Error::invalid(sentence(&why))
        })?;

        let mut options = vec![format!("--{name}-schema={id}")];
        if let Some(message) = &self.message {
            options.push(format!("--{name}-message={message}"));
        }

        Ok(Encoded {
            bytes: bytes.into(),
            format: format!("schema {id}"),
            command: CommandInput {
                json_field,
                options,
            },
        })
    }

    /// Encodes with the configured Protobuf type. `ottla produce` reads no descriptor sets, so its
    /// command gets the encoded bytes.
    async fn encode_protobuf(
        &self,
        call: &Call,
        configured: ProtobufType,
        part: RecordPart,
    ) -> Result<Encoded, Error> {
        let name = part.name();
        let json = as_json(&self.text).into_owned();
        let encode = move |_: &Call| configured.set.encode(&configured.message, &json);
        let bytes = call.blocking(encode).await?.map_err(|error| {
            let why = format!("the {name} does not match the Protobuf type of the topic: {error}");
            Error::invalid(sentence(&why))
        })?;
        Ok(Encoded::binary(part, bytes.into(), "Protobuf"))
    }

    fn encode_text(&self, part: RecordPart) -> Encoded {
        let json = Value::from(self.text.as_str());
        Encoded {
            bytes: self.text.clone().into(),
            format: "text".to_owned(),
            command: CommandInput {
                json_field: format!("\"{}\":{json}", part.name()),
                options: Vec::new(),
            },
        }
    }

    fn encode_binary(&self, form: BinaryForm, part: RecordPart) -> Result<Encoded, Error> {
        let Some(bytes) = form.encode(self.text.trim().as_bytes()) else {
            let why = format!("The {} cannot be written as a {form}.", part.name());
            return Err(Error::invalid(why));
        };
        Ok(Encoded::binary(part, bytes, form))
    }
}

impl Encoded {
    /// Wraps bytes that the command receives in base64.
    fn binary(part: RecordPart, bytes: Bytes, format: impl ToString) -> Self {
        let command = CommandInput {
            json_field: format!("\"{}_base64\":\"{}\"", part.name(), BASE64.encode(&bytes)),
            options: Vec::new(),
        };
        Self {
            bytes,
            format: format.to_string(),
            command,
        }
    }
}

/// Decodes base64. `name` identifies the text in the error message.
pub fn from_base64(text: &str, name: &str) -> Result<Bytes, Error> {
    let invalid = |error| Error::invalid(sentence(&format!("the {name} is not base64: {error}")));
    Ok(BASE64.decode(text.trim()).map_err(invalid)?.into())
}

/// Converts a failure to load a schema. Unless the registry is unavailable, the input is at fault.
fn loading_error(error: &RegistryError) -> Error {
    let code = match error {
        RegistryError::Unavailable(_) => Code::Unavailable,
        _ => Code::InvalidRequest,
    };
    Error::new(code, sentence(&error.to_string()))
}
