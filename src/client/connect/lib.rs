//! Client for the REST API of Kafka Connect, and parser for the status topic of a distributed
//! Connect cluster.
//!
//! Connect returns passwords as plain text. This crate replaces them with [`MASK`] in settings,
//! stack traces, offsets, validation results and error messages, and refuses to save a value that
//! contains the mask. A secret is:
//!
//! - a setting that its connector, converter, transformation or predicate defines with the type
//!   `PASSWORD`;
//! - any setting of a plugin whose definitions the worker does not return;
//! - a setting with a name such as `db.password` or `api.key`;
//! - a password in a URL, a connection string, JSON or JAAS text.
//!
//! References to config providers (`${file:/path:key}`) and the names of connectors, topics and
//! groups are not masked. Only the worker knows the value of a reference. A stack trace that
//! contains such a value is therefore masked only if the last rule applies.
//!
//! Connect has no ACLs, so the caller must authorize each call. Creating, updating and validating a
//! connector can run arbitrary code on the workers.

mod client;
mod connector;
mod edit;
mod error;
mod plugin;
mod rest;
mod secrets;
mod status_topic;
#[cfg(test)]
mod tests;
mod trace;

use std::collections::BTreeMap;

pub use client::{Action, Connect};
pub use connector::{
    Connector, ConnectorType, InstanceStatus, Offset, State, Status, names_topics,
};
pub use edit::{Change, Field, Validation};
pub use error::ConnectError;
pub use plugin::{Definition, Plugin};
pub use rest::{config_path, offsets_path};
pub use secrets::MASK;
pub use status_topic::{RecordedConnector, StatusRecordError, StatusTopic};
pub use trace::Cause;

/// Settings of a connector.
pub type Settings = BTreeMap<String, String>;
/// New values of settings. `None` removes a setting.
pub type Patch = BTreeMap<String, Option<String>>;
