//! Options that select the schema registry, and the keys and values that are decoded with it.

use clap::Args;
use ottla_client_serdes::{Mode, OpenError, Parts, Registry, RegistryUnavailable, SchemaDecoder};
use ottla_config::ClientConfig;

use super::CommandError;

const ENCODED: Parts = Parts {
    key: Mode::IfEncoded,
    value: Mode::IfEncoded,
};

#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Schema registry")]
pub struct SchemaOptions {
    /// Decode keys or values with the schema registry, and print them as JSON: Avro, Protobuf and
    /// JSON Schema. Without a value, both are decoded if they were written with a schema registry.
    #[arg(long, value_name = "key,value", num_args = 0..=1, require_equals = true, default_missing_value = "auto",
        value_parser = parts)]
    use_schema_registry: Option<Parts>,
    /// The same with kcat's option, such as -s value=avro.
    #[arg(short = 's', long = "decode", value_name = "[key=|value=]avro", value_parser = kcat_parts)]
    kcat_parts: Vec<Parts>,
    /// URL of the schema registry. Default: the setting schema.registry.url.
    #[arg(long, value_name = "URL")]
    schema_registry: Option<String>,
}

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

pub fn parts(text: &str) -> Result<Parts, String> {
    if text == "auto" {
        return Ok(ENCODED);
    }
    let parts = text.split(',').map(single_part);
    let parts = parts.reduce(|all, parts| Some(union(all?, parts?)));
    parts
        .flatten()
        .ok_or_else(|| "expected key, value, or key,value".to_owned())
}

pub fn kcat_parts(text: &str) -> Result<Parts, String> {
    let (parts, format) = match text.split_once('=') {
        Some((part, format)) => (single_part(part), format),
        None => (Some(ENCODED), text),
    };
    // The format name is only validated. The schema type in the registry decides how the data is
    // decoded.
    let parts = parts.filter(|_| ["avro", "protobuf", "json"].contains(&format));
    parts.ok_or_else(|| {
        "expected avro, protobuf or json, after key= or value= if only one is decoded".to_owned()
    })
}

/// Combines `--use-schema-registry`, `-s` and `--schema-registry`. Returns `None` if none of them
/// is given.
pub fn selected_parts(
    parts: Option<Parts>,
    kcat_parts: &[Parts],
    url: Option<&str>,
) -> Option<Parts> {
    let parts = parts.iter().chain(kcat_parts).copied().reduce(union);
    parts.or(url.map(|_| ENCODED))
}

impl SchemaOptions {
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
        assert_eq!(parts("value"), only(Mode::Never, Mode::Always));
        assert_eq!(parts("key,value"), only(Mode::Always, Mode::Always));
        assert_eq!(kcat_parts("key=avro"), only(Mode::Always, Mode::Never));
        assert_eq!(kcat_parts("avro"), Ok(ENCODED));
        assert!(parts("key,").is_err() && kcat_parts("value=i").is_err());
    }
}
