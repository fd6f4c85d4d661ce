//! State, settings and offsets of a connector, and their conversion from Connect's JSON.
//!
//! The `Raw` types mirror that JSON, which has passwords as plain text. Their `mask` methods
//! convert them to the public types, and replace each secret by asterisks.

use std::collections::BTreeMap;
use std::iter::once;

use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};

use crate::secrets::{PasswordKeys, Secrets};
use crate::trace::{Cause, causes};
use crate::{Patch, Settings};

pub(crate) const CLASS: &str = "connector.class";
pub(crate) const GROUP: &str = "consumer.override.group.id";
pub(crate) const DEAD_LETTER_TOPIC: &str = "errors.deadletterqueue.topic.name";
/// Setting that lists the topics of a sink.
const SINK_TOPIC_KEYS: &[&str] = &["topics"];
/// Settings that list the topics of a source, by convention.
const SOURCE_TOPIC_KEYS: &[&str] = &["topic", "kafka.topic"];

/// Returns whether the value of a setting is a list of topic names.
pub fn names_topics(key: &str) -> bool {
    SINK_TOPIC_KEYS.contains(&key) || SOURCE_TOPIC_KEYS.contains(&key) || key == DEAD_LETTER_TOPIC
}

/// A connector with its tasks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Connector {
    pub name: String,
    #[serde(rename = "type")]
    pub kind: ConnectorType,
    /// `None` until a worker has reported the first state of a new connector.
    pub status: Option<Status>,
    /// Settings with masked secrets.
    pub settings: Settings,
    /// Consumer group of a sink. A `consumer.group.id` in the settings of the worker is not visible
    /// to the API.
    pub consumer_group: Option<String>,
    /// Dead-letter topic of a sink, if it has one.
    pub dead_letter_topic: Option<String>,
}

/// Direction in which a connector copies records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum ConnectorType {
    Source,
    Sink,
    /// The worker cannot load the class of the connector.
    #[default]
    #[serde(other)]
    Unknown,
}

/// State of a connector or task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(
    feature = "json-schema",
    derive(schemars::JsonSchema),
    schemars(rename = "ConnectorState")
)]
#[serde(rename_all(serialize = "lowercase", deserialize = "UPPERCASE"))]
pub enum State {
    Unassigned,
    Running,
    Paused,
    Stopped,
    Restarting,
    Failed,
    #[serde(other)]
    Unknown,
}

/// States of a connector and its tasks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Status {
    /// Effective state: `Failed` if any task has failed, although Connect then reports the
    /// connector as running.
    pub state: State,
    pub connector: InstanceStatus,
    /// Tasks by id.
    pub tasks: BTreeMap<u32, InstanceStatus>,
}

/// A connector instance or a task on a worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct InstanceStatus {
    pub state: State,
    /// `HOST:PORT` of the worker.
    pub worker: Option<String>,
    /// Stack trace of a failure, with the root cause first.
    pub causes: Vec<Cause>,
}

/// Position of a connector in one partition.
///
/// For a sink, `partition` contains `kafka_topic` and `kafka_partition`, and `offset` contains
/// `kafka_offset`. A source connector defines its own fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offset {
    pub partition: Option<Map<String, Value>>,
    /// In a change, `None` resets the offset of the partition.
    pub offset: Option<Map<String, Value>>,
}

/// Unmasked description of a connector, as in the response to
/// `GET /connectors?expand=status&expand=info`.
#[derive(Deserialize)]
pub(crate) struct RawConnector {
    pub(crate) info: RawInfo,
    pub(crate) status: Option<RawStatus>,
}

#[derive(Deserialize)]
pub(crate) struct RawInfo {
    #[serde(deserialize_with = "without_nulls")]
    pub(crate) config: Settings,
    #[serde(default, rename = "type")]
    kind: ConnectorType,
}

#[derive(Deserialize)]
pub(crate) struct RawStatus {
    connector: RawInstance,
    tasks: Vec<RawInstance>,
}

#[derive(Deserialize)]
struct RawInstance {
    /// Only tasks have an id.
    #[serde(default)]
    id: u32,
    state: State,
    worker_id: Option<String>,
    trace: Option<String>,
}

/// Reads settings, and drops those whose value is null.
fn without_nulls<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Settings, D::Error> {
    let nullable = Patch::deserialize(deserializer)?;
    let settings = nullable
        .into_iter()
        .filter_map(|(key, value)| Some((key, value?)))
        .collect();
    Ok(settings)
}

impl Connector {
    pub fn class(&self) -> Option<&str> {
        self.settings.get(CLASS).map(|class| class.trim())
    }

    /// Returns the topics that the settings name. Connect tracks a topic only after the first
    /// record.
    pub fn configured_topics(&self) -> impl Iterator<Item = &str> {
        let keys = match self.kind {
            ConnectorType::Source => SOURCE_TOPIC_KEYS,
            ConnectorType::Sink | ConnectorType::Unknown => SINK_TOPIC_KEYS,
        };

        keys.iter()
            .filter_map(|key| self.settings.get(*key))
            .flat_map(|list| list.split(','))
            .map(str::trim)
            .filter(|name| is_topic_name(name))
    }
}

/// Distinguishes the name of a topic from a template such as `${table}`, which some connectors
/// accept.
fn is_topic_name(name: &str) -> bool {
    let is_legal = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    !name.is_empty() && name.chars().all(is_legal)
}

impl Offset {
    /// Returns the topic and the partition, if this is the offset of a sink.
    pub fn sink_partition(&self) -> Option<(&str, i32)> {
        let fields = self.partition.as_ref()?;
        let partition = integer(fields.get("kafka_partition")?)?;
        let topic = fields.get("kafka_topic")?.as_str()?;
        Some((topic, partition.try_into().ok()?))
    }

    /// Returns the offset of the next record, if this is the offset of a sink.
    pub fn sink_offset(&self) -> Option<i64> {
        integer(self.offset.as_ref()?.get("kafka_offset")?)
    }

    /// Masks the secrets in the fields of the partition and of the offset.
    pub(crate) fn mask(&mut self, secrets: &Secrets) {
        for fields in [&mut self.partition, &mut self.offset]
            .into_iter()
            .flatten()
        {
            for value in fields.values_mut() {
                secrets.mask_json(value);
            }
        }
    }
}

/// Reads an integer. Connect also accepts numbers as strings.
fn integer(value: &Value) -> Option<i64> {
    match value {
        Value::String(text) => text.parse().ok(),
        _ => value.as_i64(),
    }
}

impl Status {
    /// Returns the connector instance, which has no id, followed by the tasks.
    pub fn instances(&self) -> impl Iterator<Item = (Option<u32>, &InstanceStatus)> {
        let tasks = self.tasks.iter().map(|(id, task)| (Some(*id), task));
        once((None, &self.connector)).chain(tasks)
    }

    /// Returns the root cause of the first failure.
    pub fn root_cause(&self) -> Option<&Cause> {
        self.instances()
            .filter(|(_, instance)| instance.state == State::Failed)
            .find_map(|(_, instance)| instance.causes.first())
    }

    pub(crate) fn new(connector: InstanceStatus) -> Self {
        Self {
            state: connector.state,
            connector,
            tasks: BTreeMap::new(),
        }
    }

    pub(crate) fn add_task(&mut self, id: u32, task: InstanceStatus) {
        if task.state == State::Failed {
            self.state = State::Failed;
        }
        self.tasks.insert(id, task);
    }
}

impl RawConnector {
    /// Converts the response, and masks the secrets in the settings and the stack traces.
    pub(crate) fn mask(self, name: String, password_keys: &PasswordKeys) -> Connector {
        let RawInfo { config, kind } = self.info;
        let secrets = Secrets::from_settings(&config, password_keys);

        let status = self.status.map(|status| status.mask(&secrets));
        let settings: Settings = config
            .iter()
            .map(|(key, value)| (key.clone(), secrets.mask_setting(key, value)))
            .collect();

        let mut consumer_group = None;
        let mut dead_letter_topic = None;
        if kind == ConnectorType::Sink {
            // Unless it is overridden, Connect names the group of a sink after the connector.
            let group =
                non_empty_setting(&settings, GROUP).unwrap_or_else(|| format!("connect-{name}"));
            consumer_group = Some(group);
            dead_letter_topic = non_empty_setting(&settings, DEAD_LETTER_TOPIC);
        }

        Connector {
            name,
            kind,
            status,
            settings,
            consumer_group,
            dead_letter_topic,
        }
    }
}

impl RawStatus {
    fn mask(self, secrets: &Secrets) -> Status {
        let mut status = Status::new(self.connector.mask(secrets));
        for task in self.tasks {
            status.add_task(task.id, task.mask(secrets));
        }
        status
    }
}

impl RawInstance {
    fn mask(self, secrets: &Secrets) -> InstanceStatus {
        let trace = secrets.mask(&self.trace.unwrap_or_default());
        InstanceStatus {
            state: self.state,
            worker: self.worker_id,
            causes: causes(&trace),
        }
    }
}

/// Returns the trimmed value of a setting, unless it is missing or blank.
fn non_empty_setting(settings: &Settings, key: &str) -> Option<String> {
    let value = settings.get(key)?.trim();
    if value.is_empty() {
        return None;
    }
    Some(value.to_owned())
}
