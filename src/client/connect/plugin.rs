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

    /// Removes the default of a password, and masks the secrets in any other default.
    pub(crate) fn mask(mut self, secrets: &Secrets) -> Self {
        self.default_value = match &self.default_value {
            Some(value) if !self.is_password() => Some(secrets.mask(value)),
            _ => None,
        };
        self
    }
}

/// Returns the classes of the plugins that a connector uses, by the prefix of their settings. The
/// prefix of the connector itself is empty, and so is its class if the setting is missing.
pub(crate) fn classes_by_prefix(settings: &Settings) -> BTreeMap<String, &str> {
    let setting = |key: &str| settings.get(key).map(|value| value.trim());

    let mut classes = BTreeMap::new();
    classes.insert(String::new(), setting(CLASS).unwrap_or_default());

    for converter in ["key.converter", "value.converter", "header.converter"] {
        if let Some(class) = setting(converter) {
            classes.insert(format!("{converter}."), class);
        }
    }

    // `transforms=a,b` lists aliases, and `transforms.a.type` is the class of the alias `a`.
    for list in ["transforms", "predicates"] {
        let listed = setting(list).unwrap_or_default().split(',');
        // The settings of an alias can remain after it has been removed from the list.
        let configured = settings
            .keys()
            .filter_map(|key| key.strip_prefix(list)?.split('.').nth(1));

        for alias in listed.chain(configured) {
            let prefix = format!("{list}.{}.", alias.trim());
            if let Some(class) = setting(&format!("{prefix}type")) {
                classes.insert(prefix, class);
            }
        }
    }

    classes
}
