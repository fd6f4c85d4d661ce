//! The loaded rules of a node. Like the JMX exporter, it reloads the file after a change, and keeps
//! the previous rules if that fails.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use anyhow::Result;
use ottla_config::{BrokerConfig, Settings as _, keys};

use super::exporter::{Exporter, Names};

#[derive(Default)]
pub struct RuleSets {
    /// The configured rules, and the contents of their file at the last attempt to load it.
    configured: Option<(Exporter, Option<Vec<u8>>)>,
    built_in: HashMap<Names, Exporter>,
}

impl RuleSets {
    /// Returns the built-in rules of `names`, or else the configured ones. Blocks on disk I/O.
    ///
    /// Fails for all names until the configured file has been loaded, because it may require
    /// authentication.
    pub fn get(&mut self, config: &BrokerConfig, names: Option<Names>) -> Result<&mut Exporter> {
        let contents = std::fs::read(config.get(keys::OTTLA_METRICS_EXPORTER_FILE)).ok();
        let exporter = match self.configured.take() {
            None => Exporter::configured(config)?,
            Some((exporter, known)) if known == contents => exporter,
            Some((previous, _)) => Exporter::configured(config).unwrap_or_else(|error| {
                tracing::warn!(%error, "keeping the previous rules for metrics");
                previous
            }),
        };
        let (configured, _) = self.configured.insert((exporter, contents));
        let Some(names) = names else {
            return Ok(configured);
        };
        Ok(match self.built_in.entry(names) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(Exporter::built_in(names)?),
        })
    }
}
