//! Masks the texts of a connector: names of topics that the user may not describe, and records that
//! the user may not read.

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_api::authorizer::{Operation, Resource};
use ottla_api::hidden_topics::mask_names;
use ottla_client_connect::{Cause, Connector, ConnectorType, MASK, names_topics};
use ottla_metadata::image::Image;

use crate::router::Call;

const WITHHELD: &str =
    "The message can quote records, so it needs the permission Read on the connector's topics.";

pub struct HiddenTopics<'a> {
    call: &'a Call,
    image: Arc<Image>,
    /// The topics of the connector, including deleted ones.
    pub of_connector: BTreeSet<&'a str>,
    /// Whether an exception can quote a record of any topic, because the connector's topics are
    /// unknown.
    may_use_any: bool,
}

impl<'a> HiddenTopics<'a> {
    pub fn of(call: &'a Call) -> Self {
        Self {
            call,
            image: call.ctx.image(),
            of_connector: BTreeSet::new(),
            may_use_any: true,
        }
    }

    /// Adds the topics in the settings of a connector, and `used_topics`, which Connect has
    /// tracked.
    pub fn with(mut self, connector: &'a Connector, used_topics: &'a [String]) -> Self {
        self.of_connector.extend(connector.configured_topics());
        // A sink with `topics.regex` can fail at a record before Connect tracks its topic.
        let has_pattern = self.of_connector.is_empty() && connector.kind != ConnectorType::Source;
        self.of_connector
            .extend(used_topics.iter().map(String::as_str));
        self.may_use_any = has_pattern || self.of_connector.is_empty();
        self
    }

    pub fn is_visible(&self, topic: &str) -> bool {
        self.call
            .allows(Operation::Describe, Resource::Topic, topic)
    }

    /// Masks each word that is the name of a hidden topic. Saving a value with the mask is refused,
    /// as for a secret.
    pub fn mask(&self, text: &str) -> String {
        mask_names(text, MASK, |name| {
            let is_topic =
                self.of_connector.contains(name) || self.image.topics.by_name(name).is_some();
            is_topic && !self.is_visible(name)
        })
    }

    /// In a setting that lists topics, also masks those that do not exist.
    pub fn mask_setting(&self, key: &str, value: &str) -> String {
        if !names_topics(key) {
            return self.mask(value);
        }
        let is_shown = |name: &str| name.is_empty() || self.is_visible(name);
        let names = value.split(',');
        let masked: Vec<&str> = names
            .map(|name| if is_shown(name.trim()) { name } else { MASK })
            .collect();
        masked.join(",")
    }

    fn may_read_all(&self) -> bool {
        let may_read = |topic: &str| self.call.allows(Operation::Read, Resource::Topic, topic);
        self.of_connector.iter().all(|topic| may_read(topic))
            && (!self.may_use_any || self.image.topics.iter().all(|topic| may_read(&topic.name)))
    }

    pub fn mask_cause(&self, cause: &Cause) -> Cause {
        if !self.may_read_all() {
            let mut withheld = cause.clone();
            withheld.remove_messages();
            withheld.message = Some(WITHHELD.to_owned());
            return withheld;
        }
        Cause {
            exception: cause.exception.clone(),
            message: cause.message.as_deref().map(|message| self.mask(message)),
            frames: self.mask(&cause.frames),
        }
    }
}
