//! Test helper that loads a startup configuration.

use super::broker::{BrokerConfig, Source};

/// Loads a configuration from `base` and `properties` without a file. Values in `properties` take
/// precedence. `java` is the value of `KAFKA_OPTS`.
pub fn load(
    base: &[(&str, &str)],
    properties: &[(&str, &str)],
    java: Option<&str>,
) -> Result<BrokerConfig, String> {
    let overrides: Vec<_> = base
        .iter()
        .chain(properties)
        .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
        .collect();

    let loaded = BrokerConfig::load(&Source {
        file: None,
        overrides: &overrides,
        environment: &|name| java.filter(|_| name == "KAFKA_OPTS").map(str::to_owned),
    });
    loaded.map_err(|error| error.to_string())
}
