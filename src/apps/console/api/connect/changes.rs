//! Changes to connectors that leave their settings alone: pause, resume, stop, restart, offsets and
//! deletion.
//!
//! The *instances* of a connector are the connector itself and its tasks. To *mask* a secret or a
//! topic name is to replace it by a placeholder.
//!
//! A `Change` has two steps. `preview` validates the request, describes its effect to the user and
//! returns a plan, which `apply` then executes. If the preview sets `confirm`, the user must first
//! type that text.

use axum::http::Method;
use ottla_api::authorizer::{Operation, Resource};
use ottla_client::count;
use ottla_client_connect::{Action, Connector, ConnectorType, MASK, Offset, State, offsets_path};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::hidden::HiddenTopics;
use super::{failure, find_cluster, find_connector, operate};
use crate::error::{Code, Error};
use crate::router::{Access, Call, Change, Difference, Preview, curl};

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Operate {
    cluster: String,
    connector: String,
    action: Action,
}

impl Operate {
    fn summary(&self) -> String {
        let verb = match self.action {
            Action::Pause => "Pause".to_owned(),
            Action::Resume => "Resume".to_owned(),
            Action::Stop => "Stop".to_owned(),
            Action::Restart => "Restart".to_owned(),
            Action::RestartFailed => "Restart the failed tasks of".to_owned(),
            Action::RestartTask(id) => format!("Restart task {id} of"),
            Action::ResetOffsets => "Reset the offsets of".to_owned(),
            Action::Delete => "Delete".to_owned(),
        };
        format!("{verb} connector {}", self.connector)
    }

    /// Fails if the action does not apply to the connector in its current state.
    fn differences(&self, connector: &Connector) -> Result<Vec<Difference>, Error> {
        let transition_to = |new: Option<State>| {
            let old = connector.status.as_ref().map(|status| status.state);
            vec![state_difference("state".to_owned(), old, new)]
        };

        match self.action {
            Action::Pause => Ok(transition_to(Some(State::Paused))),
            Action::Resume => Ok(transition_to(Some(State::Running))),
            Action::Stop => Ok(transition_to(Some(State::Stopped))),
            Action::Delete => Ok(transition_to(None)),

            Action::Restart => self.restarts(connector, RestartScope::All),
            Action::RestartFailed => self.restarts(connector, RestartScope::Failed),
            Action::RestartTask(id) => self.restarts(connector, RestartScope::Task(id)),

            Action::ResetOffsets => {
                check_stopped(connector)?;
                Ok(vec![Difference {
                    name: "offsets".to_owned(),
                    old: Some("committed".to_owned()),
                    new: None,
                }])
            }
        }
    }

    /// Returns a difference for each instance that restarts. Fails if there is none.
    fn restarts(
        &self,
        connector: &Connector,
        scope: RestartScope,
    ) -> Result<Vec<Difference>, Error> {
        let mut differences = Vec::new();
        let instances = connector
            .status
            .iter()
            .flat_map(|status| status.instances());
        for (task, instance) in instances {
            if !scope.includes(task, instance.state) {
                continue;
            }

            let name = match task {
                Some(id) => format!("task {id}"),
                None => "connector".to_owned(),
            };
            differences.push(state_difference(
                name,
                Some(instance.state),
                Some(State::Restarting),
            ));
        }

        if differences.is_empty() {
            let name = &self.connector;
            let why = match scope {
                RestartScope::All => format!("Connector {name} has no worker yet."),
                RestartScope::Failed => format!("Connector {name} has no failed task."),
                RestartScope::Task(id) => format!("Connector {name} has no task {id}."),
            };
            return Err(Error::new(Code::Conflict, why));
        }
        Ok(differences)
    }

    fn consequence(&self, connector: &Connector) -> Option<String> {
        let tasks = connector
            .status
            .as_ref()
            .map_or(0, |status| status.tasks.len());
        let is_sink = connector.kind == ConnectorType::Sink;

        let text = match self.action {
            Action::Resume => return None,
            Action::Pause => "The tasks copy no records until the connector is resumed.",
            Action::Stop => {
                let tasks = count(tasks, "task");
                return Some(format!(
                    "Shuts down {tasks}. The settings and offsets are kept."
                ));
            }
            Action::Restart | Action::RestartFailed | Action::RestartTask(_) => {
                "A restarted task continues at its committed offsets, so it can copy records twice."
            }
            Action::ResetOffsets if is_sink => {
                "Deletes the consumer group. By default, the resumed connector reads its topics \
                 from the start."
            }
            Action::ResetOffsets => {
                "The resumed connector starts like a new one, and can write all records again."
            }
            Action::Delete => {
                "Deletes the settings, including passwords. The offsets are kept, and apply to a \
                 new connector with this name."
            }
        };
        Some(text.to_owned())
    }
}

/// The instances that a restart affects.
#[derive(Clone, Copy)]
enum RestartScope {
    All,
    Failed,
    Task(u32),
}

impl RestartScope {
    /// Returns whether an instance restarts. `task` is `None` for the connector instance.
    fn includes(self, task: Option<u32>, state: State) -> bool {
        match self {
            Self::All => true,
            Self::Failed => state == State::Failed,
            Self::Task(id) => task == Some(id),
        }
    }
}

fn state_difference(name: String, old: Option<State>, new: Option<State>) -> Difference {
    let text = |state: State| format!("{state:?}").to_lowercase();
    Difference {
        name,
        old: old.map(text),
        new: new.map(text),
    }
}

/// Connect changes the offsets of a connector only while it is stopped.
fn check_stopped(connector: &Connector) -> Result<(), Error> {
    let state = connector
        .status
        .as_ref()
        .map(|status| status.connector.state);
    if state == Some(State::Stopped) {
        return Ok(());
    }

    let why = format!(
        "Stop connector {} before you change its offsets.",
        connector.name
    );
    Err(Error::new(Code::Conflict, why))
}

/// Names a connector in the audit log.
pub fn resource(cluster: &str, connector: &str) -> String {
    format!("connector/{cluster}/{connector}")
}

impl Change for Operate {
    const NAME: &'static str = "operate-connector";
    const SUMMARY: &'static str = "Pause, resume, stop, restart, reset or delete a connector";
    type Plan = ();

    fn access() -> Access<Self> {
        operate()
    }

    fn resource(&self) -> String {
        resource(&self.cluster, &self.connector)
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, ()), Error> {
        let cluster = find_cluster(call, &self.cluster)?;
        let connector = find_connector(call, cluster, &self.connector).await?;

        let request = self.action.request(&self.connector);
        let (method, path) = request.map_err(|error| cluster.error(error))?;

        let is_destructive = matches!(self.action, Action::ResetOffsets | Action::Delete);
        let preview = Preview {
            summary: self.summary(),
            differences: self.differences(&connector)?,
            consequences: self.consequence(&connector).into_iter().collect(),
            command: curl(&cluster.settings.service, &method, &path, None),
            confirm: is_destructive.then(|| self.connector.clone()),
        };
        Ok((preview, ()))
    }

    async fn apply(&self, call: &Call, _plan: ()) -> Result<(), Error> {
        let cluster = find_cluster(call, &self.cluster)?;
        let applied = cluster.client()?.apply(&self.connector, self.action).await;
        applied.map_err(|error| failure(call, cluster, error))
    }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct SetOffset {
    cluster: String,
    connector: String,
    /// JSON text, as in the list of offsets.
    partition: String,
    /// `None` resets the offset.
    offset: Option<String>,
}

impl SetOffset {
    fn parse(&self) -> Result<Offset, Error> {
        let partition = parse_object("partition", &self.partition)?;
        let offset = parse_object("offset", self.offset.as_deref().unwrap_or("null"))?;
        Ok(Offset { partition, offset })
    }
}

/// Parses a JSON object or `null`. `what` names the field in errors.
fn parse_object(what: &str, text: &str) -> Result<Option<Map<String, Value>>, Error> {
    if text.contains(MASK) {
        return Err(Error::invalid(format!(
            "The {what} contains a masked value."
        )));
    }

    serde_json::from_str(text)
        .map_err(|error| Error::invalid(format!("The {what} is not a JSON object: {error}.")))
}

impl Change for SetOffset {
    const NAME: &'static str = "set-connector-offset";
    const SUMMARY: &'static str = "Set the offset of a connector in one partition";
    type Plan = Offset;

    fn access() -> Access<Self> {
        operate()
    }

    fn resource(&self) -> String {
        resource(&self.cluster, &self.connector)
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, Offset), Error> {
        let cluster = find_cluster(call, &self.cluster)?;
        let new = self.parse()?;
        if let Some((topic, _)) = new.sink_partition() {
            call.require(Operation::Describe, Resource::Topic, topic)?;
        }

        let connector = find_connector(call, cluster, &self.connector).await?;
        check_stopped(&connector)?;

        let offsets = cluster
            .client()?
            .offsets(&self.connector)
            .await
            .map_err(|error| failure(call, cluster, error))?;
        let to_json = |fields: Map<String, Value>| Value::from(fields).to_string();
        let old = offsets
            .into_iter()
            .find(|old| old.partition == new.partition)
            .and_then(|old| old.offset)
            .map(to_json);

        let path = offsets_path(&self.connector).map_err(|error| cluster.error(error))?;
        let body = json!({ "offsets": [new] }).to_string();
        let preview = Preview {
            summary: format!("Set an offset of connector {}", self.connector),
            differences: vec![Difference {
                name: json!(new.partition).to_string(),
                old: old.map(|old| HiddenTopics::of(call).mask(&old)),
                new: new.offset.clone().map(to_json),
            }],
            consequences: vec![
                "The resumed connector skips records, or copies them again.".to_owned(),
            ],
            command: curl(
                &cluster.settings.service,
                &Method::PATCH,
                &path,
                Some(&body),
            ),
            confirm: Some(self.connector.clone()),
        };
        Ok((preview, new))
    }

    async fn apply(&self, call: &Call, offset: Offset) -> Result<(), Error> {
        let cluster = find_cluster(call, &self.cluster)?;
        cluster
            .client()?
            .alter_offsets(&self.connector, &[offset])
            .await
            .map_err(|error| failure(call, cluster, error))
    }
}
