//! States of connectors from the `status.storage.topic` of a distributed Connect cluster.
//!
//! | key | value |
//! |-|-|
//! | `status-connector-NAME` | JSON with `state`, `trace`, `worker_id` and `generation` |
//! | `status-task-NAME-ID` | the same as for a connector |
//! | `status-topic-TOPIC:connector-NAME` | JSON that repeats the key |

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::trace::causes;
use crate::{InstanceStatus, State, Status};

/// Estimated memory of an entry in addition to its texts.
const ENTRY_BYTES: usize = 256;

/// The latest record of each key of a status topic.
#[derive(Default)]
pub struct StatusTopic {
    entries: BTreeMap<Key, Entry>,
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

/// The parsed key of a record. The entries of one connector are adjacent in the sort order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    connector: String,
    subject: Subject,
}

/// The part of a connector that a record describes. A connector sorts before its tasks and topics.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Connector,
    Task(u32),
    Topic(String),
}

/// The latest record of a key.
struct Entry {
    /// `None` for a topic.
    report: Option<Report>,
    size_bytes: usize,
}

/// The state of a connector or a task, as a worker has reported it.
struct Report {
    instance: InstanceStatus,
    /// Number of the rebalance after which the worker wrote the record.
    generation: i32,
}

/// The value of the record of a connector or a task.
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
        let parsed_key = Key::parse(key).ok_or(StatusRecordError::InvalidKey)?;
        let previous = self.entries.get(&parsed_key);
        let previous_bytes = previous.map_or(0, |entry| entry.size_bytes);
        let other_bytes = self.size_bytes - previous_bytes;

        let Some(value) = value else {
            self.entries.remove(&parsed_key);
            self.size_bytes = other_bytes;
            return Ok(());
        };

        let size_bytes = ENTRY_BYTES + key.len() + value.len();
        if other_bytes + size_bytes > Self::BYTES_MAX {
            return Err(StatusRecordError::TooLarge);
        }

        let report = match parsed_key.subject {
            // The value of a topic only repeats its key.
            Subject::Topic(_) => None,
            Subject::Connector | Subject::Task(_) => Some(Report::parse(value)?),
        };
        if let Some(report) = &report
            && let Some(previous_report) = previous.and_then(|entry| entry.report.as_ref())
            && report.is_stale(previous_report)
        {
            return Ok(());
        }

        self.entries
            .insert(parsed_key, Entry { report, size_bytes });
        self.size_bytes = other_bytes + size_bytes;
        Ok(())
    }

    /// Returns the connectors, sorted by name. Tasks and topics of deleted connectors are omitted.
    pub fn into_connectors(self) -> Vec<RecordedConnector> {
        let mut connectors: Vec<RecordedConnector> = Vec::new();
        for (key, entry) in self.entries {
            // Tasks and topics follow their connector, unless that has been deleted.
            if key.subject == Subject::Connector {
                if let Some(report) = entry.report {
                    connectors.push(RecordedConnector {
                        name: key.connector,
                        status: Status::new(report.instance),
                        topics: Vec::new(),
                    });
                }
            } else if let Some(connector) = connectors.last_mut()
                && connector.name == key.connector
            {
                connector.add_task_or_topic(key.subject, entry);
            }
        }
        connectors
    }
}

impl RecordedConnector {
    fn add_task_or_topic(&mut self, subject: Subject, entry: Entry) {
        if let Subject::Topic(topic) = subject {
            self.topics.push(topic);
        } else if let Subject::Task(id) = subject
            && let Some(report) = entry.report
        {
            self.status.add_task(id, report.instance);
        }
    }
}

impl Report {
    /// Parses the value of a record, and removes the messages from its stack trace.
    fn parse(value: &[u8]) -> Result<Self, StatusRecordError> {
        let raw: RawValue =
            serde_json::from_slice(value).map_err(|_| StatusRecordError::InvalidValue)?;

        let mut causes = causes(&raw.trace.unwrap_or_default());
        for cause in &mut causes {
            cause.remove_messages();
        }

        let instance = InstanceStatus {
            state: raw.state,
            worker: raw.worker_id,
            causes,
        };
        Ok(Self {
            instance,
            generation: raw.generation,
        })
    }

    /// Returns whether this is a late `UNASSIGNED` of a former worker, which must not replace the
    /// `RUNNING` of the current worker. For example:
    ///
    /// 1. A rebalance moves a task from worker A to worker B.
    /// 2. B starts the task, and writes `RUNNING`.
    /// 3. A finishes stopping the task, and writes `UNASSIGNED`.
    ///
    /// An `UNASSIGNED` with a higher generation is from a later rebalance, so it is not stale.
    fn is_stale(&self, previous: &Self) -> bool {
        let is_unassigned = self.instance.state == State::Unassigned;
        let runs_elsewhere = previous.instance.state == State::Running
            && previous.instance.worker != self.instance.worker;
        is_unassigned && runs_elsewhere && self.generation <= previous.generation
    }
}

impl Key {
    fn parse(key: &[u8]) -> Option<Self> {
        let key = str::from_utf8(key).ok()?;
        let (kind, rest) = key.strip_prefix("status-")?.split_once('-')?;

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

        Some(Self {
            connector: name.to_owned(),
            subject,
        })
    }
}
