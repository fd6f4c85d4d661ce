//! Options that select the schema registry, and the keys and values that are decoded with it.
//!
//! The *parts* of a record are its key and its value. Each has a mode, from the weakest to the
//! strongest: never decoded, decoded if it has a schema id, or always decoded.

use clap::Args;
use ottla_client_serdes::{Mode, OpenError, Parts, Registry, RegistryUnavailable, SchemaDecoder};
use ottla_config::ClientConfig;

use super::CommandError;

/// Selects keys and values, each only if it is encoded with a schema registry.
const ENCODED: Parts = Parts {
    key: Mode::IfEncoded,
    value: Mode::IfEncoded,
};

#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Schema registry")]
pub struct SchemaOptions {
    /// Decode keys or values with the schema registry, and print them as JSON: Avro, Protobuf and
    /// JSON Schema. Without a value, both are decoded if they were written with a schema registry.
    #[arg(
        long,
        value_name = "key,value",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "auto",
        value_parser = parse_parts
    )]
    use_schema_registry: Option<Parts>,
    /// The same with kcat's option, such as -s value=avro.
    #[arg(
        short = 's',
        long = "decode",
        value_name = "[key=|value=]avro",
        value_parser = parse_kcat_parts
    )]
    kcat_parts: Vec<Parts>,
    /// URL of the schema registry. Default: the setting schema.registry.url.
    #[arg(long, value_name = "URL")]
    schema_registry: Option<String>,
}

/// Combines two selections. For keys and for values, the stronger mode applies.
fn union(one: Parts, other: Parts) -> Parts {
    Parts {
        key: one.key.max(other.key),
        value: one.value.max(other.value),
    }
}

fn single_part(name: &str) -> Option<Parts> {
    let mut parts = Parts::default();
    match name {
        "key" => parts.key = Mode::Always,
        "value" => parts.value = Mode::Always,
        _ => return None,
    }
    Some(parts)
}

/// Parses the value of `--use-schema-registry`: `auto`, or a list of `key` and `value`.
pub fn parse_parts(text: &str) -> Result<Parts, String> {
    if text == "auto" {
        return Ok(ENCODED);
    }

    let mut parts = Parts::default();
    for name in text.split(',') {
        let part = single_part(name).ok_or("expected key, value, or key,value")?;
        parts = union(parts, part);
    }
    Ok(parts)
}

/// Parses the value of kcat's `-s`, such as `avro` or `value=avro`.
pub fn parse_kcat_parts(text: &str) -> Result<Parts, String> {
    let (parts, format) = match text.split_once('=') {
        Some((part, format)) => (single_part(part), format),
        None => (Some(ENCODED), text),
    };

    // The format name is only validated. The schema type in the registry decides how the data is
    // decoded.
    match (parts, format) {
        (Some(parts), "avro" | "protobuf" | "json") => Ok(parts),
        _ => Err(
            "expected avro, protobuf or json, after key= or value= if only one is decoded"
                .to_owned(),
        ),
    }
}

/// Combines `--use-schema-registry`, `-s` and `--schema-registry`. Returns `None` if none of them
/// is given.
pub fn selected_parts(
    parts: Option<Parts>,
    kcat_parts: &[Parts],
    url: Option<&str>,
) -> Option<Parts> {
    let selected = parts.iter().chain(kcat_parts).copied().reduce(union);
    match selected {
        // A URL alone is enough to turn decoding on.
        None if url.is_some() => Some(ENCODED),
        selected => selected,
    }
}

impl SchemaOptions {
    /// Returns the decoder that the options select. Without any of them, it decodes nothing.
    pub fn decoder(&self, config: &ClientConfig) -> Result<SchemaDecoder, CommandError> {
        let url = self.schema_registry.as_deref();
        let Some(parts) = selected_parts(self.use_schema_registry, &self.kcat_parts, url) else {
            return Ok(SchemaDecoder::default());
        };

        let registry = Registry::open(url, config)?;
        Ok(SchemaDecoder::new(registry, parts))
    }
}

impl From<OpenError> for CommandError {
    fn from(error: OpenError) -> Self {
        match error {
            OpenError::MissingUrl => Self::Usage(
                "select the schema registry with --schema-registry URL or the setting \
                 schema.registry.url"
                    .to_owned(),
            ),
            OpenError::InvalidUrl => Self::Usage(error.to_string()),
            OpenError::Settings(error) => error.into(),
        }
    }
}

impl From<RegistryUnavailable> for CommandError {
    fn from(error: RegistryUnavailable) -> Self {
        Self::Failed(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_of_rpk_and_kcat_are_parsed() {
        let only = |key, value| Ok(Parts { key, value });
        assert_eq!(parse_parts("value"), only(Mode::Never, Mode::Always));
        assert_eq!(parse_parts("key,value"), only(Mode::Always, Mode::Always));
        assert_eq!(
            parse_kcat_parts("key=avro"),
            only(Mode::Always, Mode::Never)
        );
        assert_eq!(parse_kcat_parts("avro"), Ok(ENCODED));
        assert!(parse_parts("key,").is_err() && parse_kcat_parts("value=i").is_err());
    }
}
