//! State, settings and offsets of a connector, and their conversion from Connect's JSON.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};

use crate::secrets::{PasswordKeys, Secrets};
use crate::trace::{Cause, causes};
use crate::{Patch, Settings};

pub(crate) const CLASS: &str = "connector.class";
pub(crate) const GROUP: &str = "consumer.override.group.id";
pub(crate) const DEAD_LETTER_TOPIC: &str = "errors.deadletterqueue.topic.name";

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
    /// Consumer group of a sink. A `consumer.group.id` in the settings of the worker is not visible to the API.
    pub consumer_group: Option<String>,
    /// Dead-letter topic of a sink, if it has one.
    pub dead_letter_topic: Option<String>,
}

/// Direction in which a connector copies records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ConnectorType {
    Source,
    Sink,
    /// The worker cannot load the class of the connector.
    #[default]
    #[serde(other)]
    Unknown,
}

/// State of a connector or task, with Connect's names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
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
    /// Effective state: `Failed` if any task has failed, although Connect then reports the connector as running.
    pub state: State,
    pub connector: Instance,
    /// Tasks by id.
    pub tasks: BTreeMap<u32, Instance>,
}

/// A connector instance or a task on a worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Instance {
    pub state: State,
    /// `HOST:PORT` of the worker.
    pub worker: Option<String>,
    /// Stack trace of a failure, with the root cause first.
    pub causes: Vec<Cause>,
}

/// Position of a connector in one partition.
///
/// For a sink, `partition` contains `kafka_topic` and `kafka_partition`, and `offset` contains `kafka_offset`. A source
/// connector defines its own fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offset {
    pub partition: Option<Map<String, Value>>,
    /// In a change, `None` resets the offset of the partition.
    pub offset: Option<Map<String, Value>>,
}

/// Unmasked description of a connector, as in the response to `GET /connectors?expand=status&expand=info`.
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
    Ok(settings.filter_map(|(key, value)| Some((key, value?))).collect())
}

impl Status {
    pub(crate) fn new(connector: Instance) -> Self {
        Self {
            state: connector.state,
            connector,
            tasks: BTreeMap::new(),
        }
    }

    pub(crate) fn add_task(&mut self, id: u32, task: Instance) {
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
        let instance = |raw: RawInstance| Instance {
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
            consumer_group: is_sink.then(|| get(GROUP).unwrap_or_else(|| format!("connect-{name}"))),
            dead_letter_topic: get(DEAD_LETTER_TOPIC).filter(|_| is_sink),
            name,
            kind,
            status,
            settings,
        }
    }
}
