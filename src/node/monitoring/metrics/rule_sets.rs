//! The loaded sets of rules that give the metrics their names for Prometheus.
//!
//! The configured set is either built in, or comes from a file for Prometheus' JMX exporter. Like
//! that exporter, the node reloads the file after a change, and keeps the previous rules if that
//! fails. A request can also select one of the built-in sets by its name.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use anyhow::Result;
use ottla_config::{BrokerConfig, Settings as _, keys};

use super::exporter::{Exporter, Names};

/// The configured rules, and the built-in ones that scrapes have requested.
#[derive(Default)]
pub struct RuleSets {
    configured: Option<Configured>,
    built_in: HashMap<Names, Exporter>,
}

struct Configured {
    exporter: Exporter,
    /// The contents of the rule file at the last attempt to load it.
    contents: Option<Vec<u8>>,
}

impl RuleSets {
    /// Returns the built-in rules of `names`, or else the configured ones. Blocks on disk I/O.
    ///
    /// Until the configured file has been loaded once, requests for built-in rules fail too. The
    /// file may be refused because it demands authentication, which is not supported. Serving the
    /// metrics under other names would then expose them without the protection that the operator
    /// expects.
    pub fn get(&mut self, config: &BrokerConfig, names: Option<Names>) -> Result<&mut Exporter> {
        // `None` if no file is configured or it cannot be read. The contents are remembered even if
        // they are invalid, so that each version of the file is parsed and reported only once.
        let contents = std::fs::read(config.get(keys::OTTLA_METRICS_EXPORTER_FILE)).ok();
        let exporter = match self.configured.take() {
            None => Exporter::configured(config)?,
            Some(previous) if previous.contents == contents => previous.exporter,
            Some(previous) => Exporter::configured(config).unwrap_or_else(|error| {
                tracing::warn!(%error, "keeping the previous rules for metrics");
                previous.exporter
            }),
        };
        let configured = self.configured.insert(Configured { exporter, contents });

        let Some(names) = names else {
            return Ok(&mut configured.exporter);
        };
        let built_in = match self.built_in.entry(names) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(Exporter::built_in(names)?),
        };
        Ok(built_in)
    }
}
