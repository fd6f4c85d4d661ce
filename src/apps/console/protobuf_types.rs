//! Protobuf message types of the topics whose records have no schema id. Only the configuration
//! names the file and the types.

use std::sync::Arc;

use ottla_client_serdes::{DescriptorSet, ProtobufMessage};
use ottla_config::{ConsoleSettings, keys};

use crate::error::{Code, Error};

#[derive(Clone)]
pub struct ProtobufType {
    pub set: Arc<DescriptorSet>,
    pub message: ProtobufMessage,
}

/// A topic, or a prefix and `*`, with its type. The type is `None` if it could not be loaded.
type Entry = (String, Option<ProtobufType>);

pub struct ProtobufTypes {
    keys: Vec<Entry>,
    values: Vec<Entry>,
}

impl ProtobufTypes {
    /// Reads the descriptor set. Failures are logged, and affect only the configured topics.
    pub fn load(settings: &ConsoleSettings) -> Self {
        let path = settings.descriptor_set.as_deref();
        let warn = |error: String| {
            let key = keys::OTTLA_CONSOLE_PROTOBUF_DESCRIPTOR_SET.name();
            tracing::warn!(key, path, %error, "the console cannot use the Protobuf descriptor set");
        };
        let set = path.and_then(|path| read(path).map_err(warn).ok());
        let load = |(topic, name): &(String, String)| {
            let found = set.clone().and_then(|set| {
                let message = set
                    .message(name)
                    .map_err(|error| warn(error.to_string()))
                    .ok()?;
                Some(ProtobufType { set, message })
            });
            (topic.clone(), found)
        };
        Self {
            keys: settings.protobuf_key_types.iter().map(load).collect(),
            values: settings.protobuf_value_types.iter().map(load).collect(),
        }
    }

    /// Returns the type of the keys or values of a topic. Fails if one is configured but could not
    /// be loaded.
    pub fn find(&self, topic: &str, is_key: bool) -> Result<Option<&ProtobufType>, Error> {
        let entries = if is_key { &self.keys } else { &self.values };
        let matches = |pattern: &str| match pattern.strip_suffix('*') {
            Some(prefix) => topic.starts_with(prefix),
            None => topic == pattern,
        };
        match entries.iter().find(|(pattern, _)| matches(pattern)) {
            Some((_, None)) => {
                let why = format!(
                    "Failed to load the Protobuf type of topic {topic}. See the log of this node."
                );
                Err(Error::new(Code::Unavailable, why))
            }
            entry => Ok(entry.and_then(|(_, found)| found.as_ref())),
        }
    }
}

fn read(path: &str) -> Result<Arc<DescriptorSet>, String> {
    let bytes = std::fs::read(path).map_err(|error| error.to_string())?;
    let set = DescriptorSet::parse(&bytes).map_err(|error| error.to_string())?;
    Ok(Arc::new(set))
}
