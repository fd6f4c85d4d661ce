//! Masks the texts of a connector: names of topics that the user may not describe, and records that
//! the user may not read.
//!
//! A topic is *hidden* if the user may not describe it. To *mask* a secret or a topic name is to
//! replace it by a placeholder. A `Cause` is one exception in the stack trace of a failed connector
//! or task.

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_api::authorizer::{Operation, Resource};
use ottla_api::hidden_topics::mask_names;
use ottla_client_connect::{Cause, Connector, ConnectorType, MASK, names_topics};
use ottla_metadata::image::Image;

use crate::router::Call;

/// Replaces the message of an exception that the user may not see.
const WITHHELD: &str =
    "The message can quote records, so it needs the permission Read on the connector's topics.";

/// Decides which topic names and messages of a connector one user may see.
pub struct HiddenTopics<'a> {
    call: &'a Call,
    image: Arc<Image>,
    /// The topics of the connector, including deleted ones.
    pub connector_topics: BTreeSet<&'a str>,
    /// Whether an exception can quote a record of any topic, because the connector's topics are
    /// unknown.
    may_use_any_topic: bool,
}

impl<'a> HiddenTopics<'a> {
    pub fn of(call: &'a Call) -> Self {
        Self {
            call,
            image: call.ctx.image(),
            connector_topics: BTreeSet::new(),
            may_use_any_topic: true,
        }
    }

    /// Adds the topics in the settings of a connector, and `used_topics`, which Connect has
    /// tracked.
    pub fn with_connector(mut self, connector: &'a Connector, used_topics: &'a [String]) -> Self {
        let has_configured_topics = connector.configured_topics().next().is_some();
        self.may_use_any_topic = if has_configured_topics {
            false
        } else if connector.kind == ConnectorType::Source {
            // The topics of this source are known only once Connect has tracked some.
            used_topics.is_empty()
        } else {
            // This sink selects its topics with `topics.regex`. It can fail at the first record of
            // a topic, before Connect tracks that topic, so `used_topics` may be incomplete.
            true
        };

        self.connector_topics.extend(connector.configured_topics());
        self.connector_topics
            .extend(used_topics.iter().map(String::as_str));
        self
    }

    pub fn is_visible(&self, topic: &str) -> bool {
        self.call
            .allows(Operation::Describe, Resource::Topic, topic)
    }

    /// Masks each word that is the name of a hidden topic.
    ///
    /// The placeholder is the same as for secrets. Changes that contain it are refused, so a user
    /// cannot save it in place of the topic name.
    pub fn mask(&self, text: &str) -> String {
        mask_names(text, MASK, |name| {
            let is_topic =
                self.connector_topics.contains(name) || self.image.topics.by_name(name).is_some();
            is_topic && !self.is_visible(name)
        })
    }

    /// Like [`Self::mask`]. In a setting that lists topics, also masks those that do not exist.
    pub fn mask_setting(&self, key: &str, value: &str) -> String {
        if !names_topics(key) {
            return self.mask(value);
        }

        let is_shown = |name: &str| name.is_empty() || self.is_visible(name);
        let masked: Vec<&str> = value
            .split(',')
            .map(|name| if is_shown(name.trim()) { name } else { MASK })
            .collect();
        masked.join(",")
    }

    /// Returns whether the user may read each topic whose records an exception could quote.
    fn may_read_all(&self) -> bool {
        let may_read = |topic: &str| self.call.allows(Operation::Read, Resource::Topic, topic);
        if !self.connector_topics.iter().all(|topic| may_read(topic)) {
            return false;
        }

        !self.may_use_any_topic || self.image.topics.iter().all(|topic| may_read(&topic.name))
    }

    /// Masks the hidden topics in an exception. Withholds its messages if they could quote a record
    /// that the user may not read.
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
