//! Options of `ottla produce` that select schemas, and the encoding of keys and values with them.
//!
//! The *parts* of a record are its key and its value. Each has a mode: `Never` leaves it as it is,
//! `Always` requires a schema, and `IfEncoded` encodes it only if the registry has its subject. The
//! input of an encoder is JSON.

use std::borrow::Cow;

use clap::Args;
use ottla_client_serdes::{Encoder, Mode, Parts, Registry, RegistryError, SchemaSelector, as_json};
use ottla_config::ClientConfig;

use crate::CommandError;
use crate::record_input::{Bytes, InputRecord, Notation};
use crate::schema_registry::{parse_kcat_parts, parse_parts, selected_parts};

#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Schema registry")]
pub struct EncodingOptions {
    /// Encode keys or values from JSON with the schema registry: Avro, Protobuf and JSON Schema.
    /// Without a value, each is encoded if the registry has its subject, TOPIC-key or TOPIC-value.
    #[arg(
        long,
        value_name = "key,value",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "auto",
        value_parser = parse_parts
    )]
    use_schema_registry: Option<Parts>,
    /// The same in the notation of kcat, such as -s value=avro.
    #[arg(
        short = 's',
        long = "encode",
        value_name = "[key=|value=]avro",
        value_parser = parse_kcat_parts
    )]
    kcat_parts: Vec<Parts>,
    /// URL of the schema registry. Default: the setting schema.registry.url.
    #[arg(long, value_name = "URL")]
    schema_registry: Option<String>,
    /// Schema of the keys. Default: the latest version of TOPIC-key.
    #[arg(long, value_name = "ID|SUBJECT[@VERSION]", value_parser = parse_selector)]
    key_schema: Option<SchemaSelector>,
    /// Schema of the values. Default: the latest version of TOPIC-value.
    #[arg(long, value_name = "ID|SUBJECT[@VERSION]", value_parser = parse_selector)]
    value_schema: Option<SchemaSelector>,
    /// Protobuf message of the keys. Default: the first message of the schema.
    #[arg(long, value_name = "NAME")]
    key_message: Option<String>,
    /// Protobuf message of the values. Default: the first message of the schema.
    #[arg(long, value_name = "NAME")]
    value_message: Option<String>,
}

/// Parses `ID` or `SUBJECT[@VERSION]`.
fn parse_selector(text: &str) -> Result<SchemaSelector, String> {
    if let Ok(id) = text.parse() {
        return Ok(SchemaSelector::Id(id));
    }

    let (subject, version) = match text.rsplit_once('@') {
        None => (text, None),
        Some((subject, "latest")) => (subject, None),
        Some((subject, version)) => {
            let invalid = |_| "expected a version number or 'latest' after @".to_owned();
            (subject, Some(version.parse::<i32>().map_err(invalid)?))
        }
    };

    let subject = subject.to_owned();
    Ok(SchemaSelector::Subject { subject, version })
}

/// Encoders for keys and for values. The default encodes nothing.
#[derive(Default)]
pub struct Encoders {
    key: Option<Encoder>,
    value: Option<Encoder>,
}

impl EncodingOptions {
    /// Reads the selected schemas from the registry.
    pub async fn encoders(
        &self,
        topic: &str,
        config: &ClientConfig,
    ) -> Result<Encoders, CommandError> {
        let url = self.schema_registry.as_deref();
        let mut parts =
            selected_parts(self.use_schema_registry, &self.kcat_parts, url).unwrap_or_default();
        // Naming a schema or a message implies that the part must be encoded.
        if self.key_schema.is_some() || self.key_message.is_some() {
            parts.key = Mode::Always;
        }
        if self.value_schema.is_some() || self.value_message.is_some() {
            parts.value = Mode::Always;
        }
        if parts == Parts::default() {
            return Ok(Encoders::default());
        }

        let registry = Registry::open(url, config)?;
        let or_latest = |schema: &Option<SchemaSelector>, part: &str| {
            schema.clone().unwrap_or_else(|| SchemaSelector::Subject {
                subject: format!("{topic}-{part}"),
                version: None,
            })
        };

        let key_schema = or_latest(&self.key_schema, "key");
        let key_message = self.key_message.as_deref();
        let key = load(&registry, parts.key, &key_schema, key_message).await?;

        let value_schema = or_latest(&self.value_schema, "value");
        let value_message = self.value_message.as_deref();
        let value = load(&registry, parts.value, &value_schema, value_message).await?;

        // Each subject alone is optional. If neither exists, the command would write plain text
        // although the user has asked for a schema.
        if key.is_none() && value.is_none() {
            return Err(CommandError::Failed(format!(
                "the schema registry has neither {topic}-key nor {topic}-value. Select a schema \
                 with --value-schema."
            )));
        }
        Ok(Encoders { key, value })
    }
}

/// Loads the encoder for keys or for values. With [`Mode::IfEncoded`], a missing schema is not an
/// error.
async fn load(
    registry: &Registry,
    mode: Mode,
    selector: &SchemaSelector,
    message: Option<&str>,
) -> Result<Option<Encoder>, CommandError> {
    if mode == Mode::Never {
        return Ok(None);
    }

    match Encoder::load(registry, selector, message).await {
        Ok(encoder) => Ok(Some(encoder)),
        Err(RegistryError::NotFound(_)) if mode == Mode::IfEncoded => Ok(None),
        Err(error) => Err(CommandError::Failed(error.to_string())),
    }
}

impl Encoders {
    /// Replaces the key and the value by their encodings. Null and binary data are unchanged.
    pub fn encode(&self, record: &mut InputRecord<'_>) -> Result<(), String> {
        encode_part(
            "key",
            self.key.as_ref(),
            &mut record.key,
            record.key_notation,
        )?;
        encode_part(
            "value",
            self.value.as_ref(),
            &mut record.value,
            record.value_notation,
        )
    }
}

/// Encodes a key or a value in place. `name` says which of them it is, for errors.
fn encode_part(
    name: &str,
    encoder: Option<&Encoder>,
    part: &mut Option<Bytes<'_>>,
    notation: Notation<'_>,
) -> Result<(), String> {
    let Some(encoder) = encoder else {
        return Ok(());
    };
    let Some(bytes) = part.as_deref() else {
        return Ok(());
    };

    let json = match notation {
        // Binary input is taken as the final bytes.
        Notation::Binary => return Ok(()),
        Notation::Json(json) => Cow::Borrowed(json),
        Notation::Text => {
            let text = str::from_utf8(bytes).map_err(|_| format!("the {name} is not UTF-8"))?;
            as_json(text)
        }
    };

    let id = encoder.schema_id();
    let encoded = encoder
        .encode(&json)
        .map_err(|error| format!("the {name} does not match schema {id}: {error}"))?;
    *part = Some(encoded.into());
    Ok(())
}
