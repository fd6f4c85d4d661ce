//! States of connectors from the `status.storage.topic` of a distributed Connect cluster.
//!
//! | key | value |
//! |-|-|
//! | `status-connector-NAME`, `status-task-NAME-ID` | JSON with `state`, `trace`, `worker_id` and `generation` |
//! | `status-topic-TOPIC:connector-NAME` | JSON that repeats the key |

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::trace::{Cause, causes};
use crate::{InstanceStatus, State, Status};

/// Estimated memory of an entry in addition to its texts.
const ENTRY_BYTES: usize = 256;

/// The latest record of each key of a status topic.
#[derive(Default)]
pub struct StatusTopic {
    entries: BTreeMap<(String, Subject), Entry>,
    size_bytes: usize,
}

/// A connector as recorded in the status topic.
///
/// Its stack traces have classes and frames, but no messages: the topic does not contain the
/// settings, which are needed to find the secrets in a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RecordedConnector {
    pub name: String,
    pub status: Status,
    /// Sorted names of the topics that the connector has used.
    pub topics: Vec<String>,
}

/// Reason why a record was skipped. Later records can still be applied.
#[derive(Debug, PartialEq, Eq, Error)]
pub enum StatusRecordError {
    #[error("the key is not that of a Kafka Connect status record")]
    InvalidKey,
    #[error("the value is not the status of a connector or task")]
    InvalidValue,
    #[error("the status records exceed {} MiB", StatusTopic::BYTES_MAX >> 20)]
    TooLarge,
}

/// A connector sorts before its tasks and topics.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Connector,
    Task(u32),
    Topic(String),
}

struct Entry {
    /// `None` for a topic.
    instance: Option<InstanceStatus>,
    generation: i32,
    size_bytes: usize,
}

#[derive(Deserialize)]
struct RawValue {
    state: State,
    trace: Option<String>,
    worker_id: Option<String>,
    generation: i32,
}

impl StatusTopic {
    /// Maximum total size of the latest records of all keys.
    pub const BYTES_MAX: usize = 32 << 20;

    /// Returns the estimated memory of the states.
    pub fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    /// Applies a record. Call it in offset order for each partition. `value` is `None` for a
    /// tombstone.
    pub fn apply(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), StatusRecordError> {
        let id = parse_key(key).ok_or(StatusRecordError::InvalidKey)?;
        let previous = self.entries.get(&id);
        let other_bytes = self.size_bytes - previous.map_or(0, |entry| entry.size_bytes);
        let Some(value) = value else {
            self.entries.remove(&id);
            self.size_bytes = other_bytes;
            return Ok(());
        };
        let mut entry = Entry {
            instance: None,
            generation: 0,
            size_bytes: ENTRY_BYTES + key.len() + value.len(),
        };
        if other_bytes + entry.size_bytes > Self::BYTES_MAX {
            return Err(StatusRecordError::TooLarge);
        }
        if !matches!(id.1, Subject::Topic(_)) {
            let raw: RawValue =
                serde_json::from_slice(value).map_err(|_| StatusRecordError::InvalidValue)?;
            if previous.is_some_and(|previous| raw.is_stale(previous)) {
                return Ok(());
            }
            entry.generation = raw.generation;
            entry.instance = Some(raw.into_instance());
        }
        self.size_bytes = other_bytes + entry.size_bytes;
        self.entries.insert(id, entry);
        Ok(())
    }

    /// Returns the connectors, sorted by name. Tasks and topics of deleted connectors are omitted.
    pub fn into_connectors(self) -> Vec<RecordedConnector> {
        let mut connectors: Vec<RecordedConnector> = Vec::new();
        for ((name, subject), entry) in self.entries {
            let current = connectors
                .last_mut()
                .filter(|connector| connector.name == name);
            match (subject, entry.instance, current) {
                (Subject::Connector, Some(instance), _) => connectors.push(RecordedConnector {
                    name,
                    status: Status::new(instance),
                    topics: Vec::new(),
                }),
                (Subject::Task(id), Some(task), Some(connector)) => {
                    connector.status.add_task(id, task)
                }
                (Subject::Topic(topic), _, Some(connector)) => connector.topics.push(topic),
                _ => {}
            }
        }
        connectors
    }
}

impl RawValue {
    /// After a rebalance, the previous worker can write `UNASSIGNED` after the new worker has
    /// written `RUNNING`.
    fn is_stale(&self, previous: &Entry) -> bool {
        let runs_elsewhere = |instance: &InstanceStatus| {
            instance.state == State::Running && instance.worker != self.worker_id
        };
        self.state == State::Unassigned
            && self.generation <= previous.generation
            && previous.instance.as_ref().is_some_and(runs_elsewhere)
    }

    fn into_instance(self) -> InstanceStatus {
        let mut causes = causes(&self.trace.unwrap_or_default());
        causes.iter_mut().for_each(Cause::remove_messages);
        InstanceStatus {
            state: self.state,
            worker: self.worker_id,
            causes,
        }
    }
}

/// Returns the name of the connector and the subject of a record.
fn parse_key(key: &[u8]) -> Option<(String, Subject)> {
    let (kind, rest) = str::from_utf8(key)
        .ok()?
        .strip_prefix("status-")?
        .split_once('-')?;
    let (name, subject) = match kind {
        "connector" => (rest, Subject::Connector),
        "task" => {
            let (name, id) = rest.rsplit_once('-')?;
            (name, Subject::Task(id.parse().ok()?))
        }
        // The name of a topic cannot contain a colon.
        "topic" => {
            let (topic, name) = rest.split_once(":connector-")?;
            (name, Subject::Topic(topic.to_owned()))
        }
        _ => return None,
    };
    Some((name.to_owned(), subject))
}
