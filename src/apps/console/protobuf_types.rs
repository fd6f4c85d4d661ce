//! Protobuf message types of the topics whose records have no schema id.
//!
//! The types come from a *descriptor set*, a file with compiled `.proto` definitions. The
//! configuration of the node names that file and assigns the types to topics; a request cannot.

use std::sync::Arc;

use ottla_client_serdes::{DescriptorSet, ProtobufMessage};
use ottla_config::{ConsoleSettings, keys};

use crate::error::{Code, Error};

/// A message type, with the descriptor set that defines it.
#[derive(Clone)]
pub struct ProtobufType {
    pub set: Arc<DescriptorSet>,
    pub message: ProtobufMessage,
}

/// The configured type of one or more topics.
struct Entry {
    /// A topic, or a prefix followed by `*`.
    pattern: String,
    /// `None` if the type could not be loaded.
    loaded: Option<ProtobufType>,
}

impl Entry {
    fn matches(&self, topic: &str) -> bool {
        match self.pattern.strip_suffix('*') {
            Some(prefix) => topic.starts_with(prefix),
            None => topic == self.pattern,
        }
    }
}

/// The configured types of keys and of values. The first entry that matches a topic applies.
pub struct ProtobufTypes {
    keys: Vec<Entry>,
    values: Vec<Entry>,
}

impl ProtobufTypes {
    /// Reads the descriptor set. Failures are logged, and affect only the configured topics.
    pub fn load(settings: &ConsoleSettings) -> Self {
        let file = DescriptorFile::open(settings.descriptor_set.as_deref());
        Self {
            keys: file.load_entries(&settings.protobuf_key_types),
            values: file.load_entries(&settings.protobuf_value_types),
        }
    }

    /// Returns the type of the keys or values of a topic. Fails if one is configured but could not
    /// be loaded.
    pub fn find(&self, topic: &str, is_key: bool) -> Result<Option<&ProtobufType>, Error> {
        let entries = if is_key { &self.keys } else { &self.values };
        let Some(entry) = entries.iter().find(|entry| entry.matches(topic)) else {
            return Ok(None);
        };

        let Some(loaded) = &entry.loaded else {
            let why = format!(
                "Failed to load the Protobuf type of topic {topic}. See the log of this node."
            );
            return Err(Error::new(Code::Unavailable, why));
        };
        Ok(Some(loaded))
    }
}

/// The configured descriptor set, with its path for the log.
struct DescriptorFile<'a> {
    path: Option<&'a str>,
    /// `None` if no file is configured, or if it could not be read.
    set: Option<Arc<DescriptorSet>>,
}

impl<'a> DescriptorFile<'a> {
    fn open(path: Option<&'a str>) -> Self {
        let Some(configured_path) = path else {
            return Self { path, set: None };
        };

        match read_descriptor_set(configured_path) {
            Ok(set) => Self {
                path,
                set: Some(set),
            },
            Err(error) => {
                warn_unusable(path, &error);
                Self { path, set: None }
            }
        }
    }

    /// Loads the type of each pair of a topic pattern and a type name.
    fn load_entries(&self, types: &[(String, String)]) -> Vec<Entry> {
        let mut entries = Vec::with_capacity(types.len());
        for (pattern, type_name) in types {
            let loaded = self.load_type(type_name);
            entries.push(Entry {
                pattern: pattern.clone(),
                loaded,
            });
        }
        entries
    }

    /// Looks up a message type, and logs a warning if that fails.
    fn load_type(&self, name: &str) -> Option<ProtobufType> {
        let set = self.set.clone()?;
        match set.message(name) {
            Ok(message) => Some(ProtobufType { set, message }),
            Err(error) => {
                warn_unusable(self.path, &error.to_string());
                None
            }
        }
    }
}

fn warn_unusable(path: Option<&str>, error: &str) {
    let key = keys::OTTLA_CONSOLE_PROTOBUF_DESCRIPTOR_SET.name();
    tracing::warn!(key, path, %error, "the console cannot use the Protobuf descriptor set");
}

fn read_descriptor_set(path: &str) -> Result<Arc<DescriptorSet>, String> {
    let bytes = std::fs::read(path).map_err(|error| error.to_string())?;
    let set = DescriptorSet::parse(&bytes).map_err(|error| error.to_string())?;
    Ok(Arc::new(set))
}
