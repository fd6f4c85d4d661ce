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
    /// Loads the built-in rules of `names`, or else the configured ones, unless they are loaded and
    /// up to date. Blocks on disk I/O.
    ///
    /// Until the configured file has been loaded once, requests for built-in rules fail too. The
    /// file may be refused because it demands authentication, which is not supported. Serving the
    /// metrics under other names would then expose them without the protection that the operator
    /// expects.
    pub fn load(&mut self, config: &BrokerConfig, names: Option<Names>) -> Result<&mut Exporter> {
        let configured = match &mut self.configured {
            Some(configured) => {
                configured.reload_if_changed(config);
                configured
            }
            unloaded @ None => unloaded.insert(Configured::load(config)?),
        };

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

impl Configured {
    fn load(config: &BrokerConfig) -> Result<Self> {
        let contents = read_rule_file(config);
        let exporter = Exporter::configured(config)?;
        Ok(Self { exporter, contents })
    }

    fn reload_if_changed(&mut self, config: &BrokerConfig) {
        let contents = read_rule_file(config);
        if contents == self.contents {
            return;
        }

        match Exporter::configured(config) {
            Ok(exporter) => self.exporter = exporter,
            Err(error) => tracing::warn!(%error, "keeping the previous rules for metrics"),
        }
        // The contents are remembered even if they are invalid, so that each version of the file is
        // parsed and reported only once.
        self.contents = contents;
    }
}

/// Returns `None` if no file is configured or it cannot be read.
fn read_rule_file(config: &BrokerConfig) -> Option<Vec<u8>> {
    std::fs::read(config.get(keys::OTTLA_METRICS_EXPORTER_FILE)).ok()
}
