//! Plugins of a worker and the definitions of their settings.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::Settings;
use crate::connector::CLASS;
use crate::secrets::Secrets;

/// A plugin that is installed on the worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
pub struct Plugin {
    pub class: String,
    /// `source`, `sink`, `converter`, `header_converter`, `transformation` or `predicate`.
    #[serde(rename = "type")]
    pub kind: String,
    pub version: Option<String>,
}

/// Definition of a setting of a plugin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(
    feature = "json-schema",
    derive(schemars::JsonSchema),
    schemars(rename = "PluginSetting")
)]
pub struct Definition {
    pub name: String,
    /// Kafka's name of the type, such as `STRING`, `INT`, `LIST` or `PASSWORD`.
    #[serde(rename = "type")]
    pub kind: String,
    #[serde(default)]
    pub required: bool,
    /// Always `None` for a password.
    pub default_value: Option<String>,
    /// `HIGH`, `MEDIUM` or `LOW`.
    pub importance: Option<String>,
    pub documentation: Option<String>,
    pub group: Option<String>,
    pub display_name: Option<String>,
}

impl Definition {
    pub(crate) fn is_password(&self) -> bool {
        self.kind == "PASSWORD"
    }

    pub(crate) fn mask(mut self, secrets: &Secrets) -> Self {
        let default_value = self.default_value.take().filter(|_| !self.is_password());
        self.default_value = default_value.map(|value| secrets.mask(&value));
        self
    }
}

/// Returns the classes of the plugins that a connector uses, by the prefix of their settings. The
/// prefix of the connector itself is empty, and so is its class if the setting is missing.
pub(crate) fn classes_by_prefix(settings: &Settings) -> BTreeMap<String, &str> {
    let get = |key: &str| settings.get(key).map(|value| value.trim());
    let mut classes = BTreeMap::from([(String::new(), get(CLASS).unwrap_or_default())]);
    for converter in ["key.converter", "value.converter", "header.converter"] {
        classes.extend(get(converter).map(|class| (format!("{converter}."), class)));
    }
    for list in ["transforms", "predicates"] {
        // The settings of an alias can remain after it has been removed from the list.
        let configured = settings
            .keys()
            .filter_map(|key| key.strip_prefix(list)?.split('.').nth(1));
        for alias in get(list).unwrap_or_default().split(',').chain(configured) {
            let prefix = format!("{list}.{}.", alias.trim());
            classes.extend(get(&format!("{prefix}type")).map(|class| (prefix, class)));
        }
    }
    classes
}
