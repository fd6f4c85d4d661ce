//! State, settings and offsets of a connector, and their conversion from Connect's JSON.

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
/// Settings that list the topics of a sink and, by convention, of a source.
const TOPICS: [&str; 3] = ["topics", "topic", "kafka.topic"];

/// Returns whether the value of a setting is a list of topic names.
pub fn names_topics(key: &str) -> bool {
    TOPICS.contains(&key) || key == DEAD_LETTER_TOPIC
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

fn without_nulls<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Settings, D::Error> {
    let settings = Patch::deserialize(deserializer)?.into_iter();
    Ok(settings
        .filter_map(|(key, value)| Some((key, value?)))
        .collect())
}

impl Connector {
    pub fn class(&self) -> Option<&str> {
        self.settings.get(CLASS).map(|class| class.trim())
    }

    /// Returns the topics that the settings name. Connect tracks a topic only after the first
    /// record.
    pub fn configured_topics(&self) -> impl Iterator<Item = &str> {
        let keys = if self.kind == ConnectorType::Source {
            &TOPICS[1..]
        } else {
            &TOPICS[..1]
        };
        let lists = keys.iter().filter_map(|key| self.settings.get(*key));
        // Some connectors accept templates such as `${table}`.
        let is_name = |name: &&str| {
            !name.is_empty()
                && name
                    .chars()
                    .all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
        };
        lists
            .flat_map(|list| list.split(','))
            .map(str::trim)
            .filter(is_name)
    }
}

impl Offset {
    /// Returns the topic and the partition, if this is the offset of a sink.
    pub fn sink_partition(&self) -> Option<(&str, i32)> {
        let fields = self.partition.as_ref()?;
        let partition = integer(fields.get("kafka_partition")?)?.try_into().ok()?;
        Some((fields.get("kafka_topic")?.as_str()?, partition))
    }

    /// Returns the offset of the next record, if this is the offset of a sink.
    pub fn sink_offset(&self) -> Option<i64> {
        integer(self.offset.as_ref()?.get("kafka_offset")?)
    }
}

/// Connect also accepts numbers as strings.
fn integer(value: &Value) -> Option<i64> {
    value.as_i64().or_else(|| value.as_str()?.parse().ok())
}

impl Status {
    /// Returns the connector instance, which has no id, followed by the tasks.
    pub fn instances(&self) -> impl Iterator<Item = (Option<u32>, &InstanceStatus)> {
        let tasks = self.tasks.iter().map(|(id, task)| (Some(*id), task));
        once((None, &self.connector)).chain(tasks)
    }

    /// Returns the root cause of the first failure.
    pub fn root_cause(&self) -> Option<&Cause> {
        let mut failed = self
            .instances()
            .filter(|(_, instance)| instance.state == State::Failed);
        failed.find_map(|(_, instance)| instance.causes.first())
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
    pub(crate) fn mask(self, name: String, password_keys: &PasswordKeys) -> Connector {
        let RawInfo { config, kind } = self.info;
        let mut secrets = Secrets::default();
        secrets.add_settings(&config, password_keys);
        let instance = |raw: RawInstance| InstanceStatus {
            state: raw.state,
            worker: raw.worker_id,
            causes: causes(&secrets.mask(&raw.trace.unwrap_or_default())),
        };
        let status = self.status.map(|raw| {
            let mut status = Status::new(instance(raw.connector));
            for task in raw.tasks {
                status.add_task(task.id, instance(task));
            }
            status
        });
        let settings: Settings = config
            .iter()
            .map(|(key, value)| (key.clone(), secrets.mask_setting(key, value)))
            .collect();
        let get = |key: &str| {
            let value = settings.get(key)?.trim();
            (!value.is_empty()).then(|| value.to_owned())
        };
        let is_sink = kind == ConnectorType::Sink;
        Connector {
            consumer_group: is_sink
                .then(|| get(GROUP).unwrap_or_else(|| format!("connect-{name}"))),
            dead_letter_topic: get(DEAD_LETTER_TOPIC).filter(|_| is_sink),
            name,
            kind,
            status,
            settings,
        }
    }
}
