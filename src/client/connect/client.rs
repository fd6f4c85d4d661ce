//! Calls that read and operate connectors. The calls that change settings are in `edit`.
//!
//! Connect returns passwords as plain text, and its error messages can quote them. Each result is
//! therefore *masked*: the `Secrets` found in the settings of the connector are replaced by `MASK`.
//! This is why several calls first read these settings. `Secrets::default()` serves requests for
//! which no settings are known, and masks only text that looks like a secret, such as the password
//! in a URL.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use hyper::Method;
use ottla_config::SettingError;
use ottla_config::sasl::oauth::WebLocation;
use ottla_peers::http_client::{HttpClient, HttpError};
use ottla_tasks::spawn_blocking;
use serde::Deserialize;
use serde_json::json;
use tokio::time::{Instant, timeout_at};

use crate::connector::{RawConnector, RawInfo};
use crate::plugin::classes_by_prefix;
use crate::rest::{Rest, connector_path, offsets_path, plugin_config_path};
use crate::secrets::{PasswordKeys, Secrets};
use crate::{ConnectError, Connector, Definition, MASK, Offset, Plugin, Settings};

/// Time limit for reading the definitions of all plugins that one call needs.
const DEFINITIONS_TIME_MAX: Duration = Duration::from_secs(20);
/// Maximum number of concurrent requests for the topics of connectors.
const TOPIC_REQUESTS_MAX: usize = 8;

/// Client for one Kafka Connect cluster.
///
/// Each request has the time limits of the [`WebLocation`], by default 10 s to connect and 10 s for
/// the response. A response may have 8 MiB. A request is retried for about 3 s during a rebalance.
/// Redirects are not followed.
pub struct Connect {
    pub(crate) rest: Rest,
}

/// An operation on a connector. Connect applies most of them after it has responded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Action {
    Pause,
    Resume,
    /// Shuts down the tasks. Only the offsets of a stopped connector can be changed.
    Stop,
    /// Restarts the connector instance and all tasks.
    Restart,
    /// Restarts the connector instance if it has failed, and the failed tasks.
    RestartFailed,
    RestartTask(u32),
    /// Deletes the offsets of a stopped connector.
    ResetOffsets,
    Delete,
}

impl Action {
    /// Returns the method and the path of the request that applies this action to a connector.
    pub fn request(self, name: &str) -> Result<(Method, String), ConnectError> {
        let path = connector_path(name)?;
        Ok(match self {
            Self::Pause => (Method::PUT, format!("{path}/pause")),
            Self::Resume => (Method::PUT, format!("{path}/resume")),
            Self::Stop => (Method::PUT, format!("{path}/stop")),
            Self::Restart => (Method::POST, format!("{path}/restart?includeTasks=true")),
            Self::RestartFailed => (
                Method::POST,
                format!("{path}/restart?includeTasks=true&onlyFailed=true"),
            ),
            Self::RestartTask(task) => (Method::POST, format!("{path}/tasks/{task}/restart")),
            Self::ResetOffsets => (Method::DELETE, format!("{path}/offsets")),
            Self::Delete => (Method::DELETE, path),
        })
    }
}

/// Entry of one connector in the response to `GET /connectors/NAME/topics`.
#[derive(Deserialize)]
struct Topics {
    topics: Vec<String>,
}

/// Response to `GET /connectors/NAME/offsets`.
#[derive(Deserialize)]
struct Offsets {
    offsets: Vec<Offset>,
}

impl Connect {
    /// Creates a client without connecting. `key` is the setting that contains the URL, and
    /// `authorization` is the value of the `Authorization` header. Blocks on file I/O, and fails if
    /// the URL or the TLS stores are invalid.
    pub fn open(
        key: &str,
        location: WebLocation,
        authorization: Option<String>,
    ) -> Result<Self, SettingError> {
        let http = HttpClient::open(key, location)?;
        let rest = Rest {
            http,
            authorization,
        };
        Ok(Self { rest })
    }

    /// Returns all connectors, sorted by name.
    pub async fn connectors(&self) -> Result<Vec<Connector>, ConnectError> {
        let path = "connectors?expand=status&expand=info";
        let connectors: BTreeMap<String, RawConnector> =
            self.rest.get(path, &Secrets::default()).await?;

        let settings: Vec<&Settings> = connectors.values().map(|raw| &raw.info.config).collect();
        let password_keys = self.password_keys(&settings).await;

        mask_in_background(move || {
            connectors
                .into_iter()
                .map(|(name, raw)| raw.mask(name, &password_keys))
                .collect()
        })
        .await
    }

    /// Returns one connector.
    pub async fn connector(&self, name: &str) -> Result<Connector, ConnectError> {
        let path = connector_path(name)?;
        let info: RawInfo = self.rest.get(&path, &Secrets::default()).await?;

        let password_keys = self.password_keys(&[&info.config]).await;
        let secrets = Secrets::from_settings(&info.config, &password_keys);

        let status = match self.rest.get(&format!("{path}/status"), &secrets).await {
            Ok(status) => Some(status),
            // A new connector has no status until a worker has reported its first state.
            Err(ConnectError::Refused { status: 404, .. }) => None,
            Err(error) => return Err(error),
        };

        let name = name.to_owned();
        mask_in_background(move || RawConnector { info, status }.mask(name, &password_keys)).await
    }

    /// Returns the sorted names of the topics that the connector has used. Fails with status 403 if
    /// the worker has `topic.tracking.enable=false`.
    pub async fn topics(&self, name: &str) -> Result<Vec<String>, ConnectError> {
        let path = format!("{}/topics", connector_path(name)?);
        // The worker responds from the status topic, without using the settings of the connector.
        let response: BTreeMap<String, Topics> = self.rest.get(&path, &Secrets::default()).await?;

        let mut topics: Vec<String> = response
            .into_values()
            .flat_map(|connector| connector.topics)
            .collect();
        topics.sort();
        Ok(topics)
    }

    /// Returns the [`topics`](Self::topics) of each connector. Stops at the first failure that is
    /// not specific to one connector.
    pub async fn topics_of_all(
        &self,
        connectors: &[Connector],
    ) -> Result<BTreeMap<String, Vec<String>>, ConnectError> {
        let read_topics = |name: String| async move {
            match self.topics(&name).await {
                Ok(topics) => Ok((name, topics)),
                // The name cannot be used in a path, or the connector has been deleted since it was
                // listed. Neither should hide the topics of the other connectors.
                Err(ConnectError::InvalidName(_) | ConnectError::Refused { status: 404, .. }) => {
                    Ok((name, Vec::new()))
                }
                Err(error) => Err(error),
            }
        };

        let names: Vec<String> = connectors
            .iter()
            .map(|connector| connector.name.clone())
            .collect();
        stream::iter(names)
            .map(read_topics)
            .buffer_unordered(TOPIC_REQUESTS_MAX)
            .try_collect()
            .await
    }

    /// Returns the committed offsets of the connector.
    pub async fn offsets(&self, name: &str) -> Result<Vec<Offset>, ConnectError> {
        let path = offsets_path(name)?;
        let (_, secrets) = self.stored_settings(name).await?;
        let Offsets { mut offsets } = self.rest.get(&path, &secrets).await?;

        mask_in_background(move || {
            for offset in &mut offsets {
                offset.mask(&secrets);
            }
            offsets
        })
        .await
    }

    /// Changes the offsets of a stopped connector in the given partitions.
    pub async fn alter_offsets(&self, name: &str, offsets: &[Offset]) -> Result<(), ConnectError> {
        let path = offsets_path(name)?;
        let request = json!({ "offsets": offsets });
        // The caller may have edited the masked result of `offsets`. Saving it would replace the
        // real value by the mask.
        if request.to_string().contains(MASK) {
            return Err(ConnectError::ContainsMask("an offset".to_owned()));
        }

        let (_, secrets) = self.stored_settings(name).await?;
        self.rest
            .send(Method::PATCH, &path, Some(request), &secrets)
            .await?;
        Ok(())
    }

    /// Pauses, resumes, stops, restarts, resets or deletes a connector.
    pub async fn apply(&self, name: &str, action: Action) -> Result<(), ConnectError> {
        let (method, path) = action.request(name)?;
        // The error response can contain the message of an exception that the connector has thrown.
        let (_, secrets) = self.stored_settings(name).await?;
        self.rest.send(method, &path, None, &secrets).await?;
        Ok(())
    }

    /// Returns the installed connectors, converters, transformations and predicates.
    pub async fn plugins(&self) -> Result<Vec<Plugin>, ConnectError> {
        let path = "connector-plugins?connectorsOnly=false";
        self.rest.get(path, &Secrets::default()).await
    }

    /// Returns the definitions of the settings of a plugin.
    pub async fn definitions(&self, class: &str) -> Result<Vec<Definition>, ConnectError> {
        let path = plugin_config_path(class)?;
        let secrets = Secrets::default();
        let definitions: Vec<Definition> = self.rest.get(&path, &secrets).await?;

        Ok(definitions
            .into_iter()
            .map(|definition| definition.mask(&secrets))
            .collect())
    }

    /// Returns the unmasked settings of a connector, and the secrets in them.
    pub(crate) async fn stored_settings(
        &self,
        name: &str,
    ) -> Result<(Settings, Secrets), ConnectError> {
        let path = connector_path(name)?;
        let RawInfo { config, .. } = self.rest.get(&path, &Secrets::default()).await?;

        let password_keys = self.password_keys(&[&config]).await;
        let secrets = Secrets::from_settings(&config, &password_keys);
        Ok((config, secrets))
    }

    /// Returns the names of the `PASSWORD` settings of each plugin that the connectors use.
    ///
    /// The definitions of the plugins are read for each call, because an upgrade of a plugin can
    /// add a password.
    pub(crate) async fn password_keys(&self, connectors: &[&Settings]) -> PasswordKeys {
        // Each plugin starts with `None`, which masks all of its settings. If the request for its
        // definitions fails or the time runs out, too much is therefore masked, never too little.
        let mut password_keys = PasswordKeys::new();
        for settings in connectors {
            for class in classes_by_prefix(settings).into_values() {
                password_keys.insert(class.to_owned(), None);
            }
        }

        let deadline = Instant::now() + DEFINITIONS_TIME_MAX;
        for (class, keys) in &mut password_keys {
            let Ok(response) = timeout_at(deadline, self.definitions(class)).await else {
                break;
            };
            if let Ok(definitions) = response {
                let passwords = definitions.into_iter().filter(Definition::is_password);
                *keys = Some(passwords.map(|definition| definition.name).collect());
            }
        }

        password_keys
    }
}

/// Runs `mask` on a blocking thread, because the response can have several megabytes.
pub(crate) async fn mask_in_background<T: Send + 'static>(
    mask: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ConnectError> {
    // The message of a panic could quote the unmasked text.
    let failed = |_| HttpError::invalid("failed to mask the response").into();
    spawn_blocking(mask).await.map_err(failed)
}
