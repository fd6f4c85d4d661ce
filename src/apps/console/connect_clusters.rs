//! The Kafka Connect clusters of the configuration, each with its latest list of connectors.
//!
//! Several pages need that list. A background task reads it on demand, so that a worker that hangs
//! delays none of them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use ottla_client_connect::{Connect, ConnectError, Connector};
use ottla_config::{ConnectCluster, ConsoleSettings};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use crate::error::{Code, Error, sentence};

/// A list up to this age is served without a new read.
const CURRENT_AGE_MAX: Duration = Duration::from_secs(2);
/// A list up to this age is served if the read of a newer one is late.
const FALLBACK_AGE_MAX: Duration = Duration::from_secs(60);
/// The topics need one request for each connector, so they are read less often than the states.
const TOPICS_AGE_MAX: Duration = Duration::from_secs(30);

/// A Kafka Connect cluster, with its REST client.
pub struct Cluster {
    pub name: String,
    pub settings: ConnectCluster,
    /// `None` if the URL or the TLS stores are invalid.
    client: Option<Connect>,
    /// The latest read of the list. All requests share it.
    refresh: Mutex<Option<Refresh>>,
}

/// The connectors of a cluster. Their secrets are masked, but the names of topics are not filtered.
pub struct Listing {
    pub connectors: Vec<Connector>,
    /// The topics that each connector has used.
    pub topics: Result<BTreeMap<String, Vec<String>>, Error>,
    topics_read_at: Instant,
}

type Outcome = Result<Arc<Listing>, Error>;

/// A running or finished read of the list.
#[derive(Clone)]
struct Refresh {
    started_at: Instant,
    outcome: Shared<BoxFuture<'static, Outcome>>,
    /// The outcome of the read before this one, unless it was too old when this one started.
    previous: Option<Outcome>,
}

/// Returns the clusters by name, without connecting to them.
pub fn open(settings: &ConsoleSettings) -> BTreeMap<String, Arc<Cluster>> {
    settings
        .connect
        .iter()
        .map(|(name, settings)| (name.clone(), Arc::new(Cluster::open(name, settings))))
        .collect()
}

/// Returns the name of a setting of a cluster.
fn key(cluster: &str, suffix: &str) -> String {
    format!("ottla.console.connect.{cluster}.{suffix}")
}

impl Cluster {
    fn open(name: &str, settings: &ConnectCluster) -> Self {
        let service = &settings.service;
        let password = service.password.as_deref().unwrap_or_default();
        let authorization = service.username.as_ref().map(|user| {
            let credentials = BASE64.encode(format!("{user}:{password}"));
            format!("Basic {credentials}")
        });

        let client = Connect::open(&key(name, "url"), service.location.clone(), authorization);
        if let Err(error) = &client {
            tracing::warn!(%error, "the console cannot use a Kafka Connect cluster");
        }

        Self {
            name: name.to_owned(),
            settings: settings.clone(),
            client: client.ok(),
            refresh: Mutex::default(),
        }
    }

    /// Returns the REST client. Fails if the settings of the cluster are invalid.
    pub fn client(&self) -> Result<&Connect, Error> {
        self.client.as_ref().ok_or_else(|| {
            let name = &self.name;
            let why = format!(
                "The settings of Connect cluster {name} are invalid. See the log of this node."
            );
            Error::new(Code::Unavailable, why)
        })
    }

    /// Fails unless the configuration allows requests that contain connector settings.
    pub fn check_editing(&self) -> Result<(), Error> {
        if self.settings.allows_editing {
            return Ok(());
        }

        let why = format!(
            "Creating and editing connectors is switched off, because their settings can run code \
             on the workers. Set {}=true.",
            key(&self.name, "edit")
        );
        Err(Error::new(Code::Disabled, why))
    }

    /// Converts the error of a call to this cluster.
    pub fn error(&self, error: ConnectError) -> Error {
        let name = &self.name;
        let text = sentence(&error.to_string());

        match error {
            ConnectError::InvalidName(_) => Error::invalid(text),
            ConnectError::ContainsMask(_) => Error::invalid(format!("The value of {error}.")),
            ConnectError::Refused { status, message } => match status {
                400 => Error::invalid(sentence(&message)),
                403 if message.starts_with("Topic tracking is disabled") => {
                    let why = format!(
                        "The workers of Connect cluster {name} have topic.tracking.enable=false."
                    );
                    Error::new(Code::Disabled, why)
                }
                401 | 403 => {
                    let key = key(name, "username");
                    let why = format!("{text} Check {key} and the permissions of that user.");
                    Error::new(Code::NodeForbidden, why)
                }
                404 => Error::new(Code::NotFound, sentence(&message)),
                409 => Error::new(Code::Conflict, sentence(&message)),
                _ => Error::new(Code::Unavailable, text),
            },
            ConnectError::Unavailable(error) => {
                let why = format!("Connect cluster {name} does not respond: {error}");
                Error::new(Code::Unavailable, sentence(&why))
            }
            ConnectError::InvalidResponse { .. } => Error::new(
                Code::Unavailable,
                format!("{text} Check {}.", key(name, "url")),
            ),
        }
    }

    /// Returns the outcome of the latest read of the list. If that read is still running `wait`
    /// after it has started, returns the outcome of the read before it, and fails if there is none.
    pub async fn listing(self: &Arc<Self>, wait: Duration) -> Outcome {
        let refresh = self.refresh();
        // After a failed read, the cluster is probably still down, and waiting would delay each
        // page. The earlier error is then returned at once, unless the new read has finished.
        let current = if matches!(refresh.previous, Some(Err(_))) {
            refresh.outcome.now_or_never()
        } else {
            let deadline = refresh.started_at + wait;
            timeout_at(deadline, refresh.outcome).await.ok()
        };

        let Some(outcome) = current.or(refresh.previous) else {
            let why = format!("Connect cluster {} has not responded yet.", self.name);
            return Err(Error::new(Code::Unavailable, why));
        };
        outcome
    }

    /// Starts to read the list, unless a read is running or has started recently.
    fn refresh(self: &Arc<Self>) -> Refresh {
        let mut latest = self.refresh.lock();

        let mut previous = None;
        if let Some(refresh) = latest.as_ref() {
            let age = refresh.started_at.elapsed();
            let Some(outcome) = refresh.outcome.peek() else {
                // The read is still running, so this request shares it.
                return refresh.clone();
            };
            if age <= CURRENT_AGE_MAX {
                return refresh.clone();
            }

            // The outcome is too old to be current, but can stand in while the new read is late.
            if age < FALLBACK_AGE_MAX {
                previous = Some(outcome.clone());
            }
        }

        // The task completes the read even if no request waits for it any longer.
        let previous_listing = previous.clone().and_then(Result::ok);
        let outcome = self.clone().read(previous_listing).boxed().shared();
        tokio::spawn(outcome.clone());

        let refresh = Refresh {
            started_at: Instant::now(),
            outcome,
            previous,
        };
        latest.insert(refresh).clone()
    }

    /// Reads the connectors. Reuses the topics of `previous` if they are recent and the number of
    /// connectors is unchanged.
    async fn read(self: Arc<Self>, previous: Option<Arc<Listing>>) -> Outcome {
        let client = self.client()?;
        let connectors = client
            .connectors()
            .await
            .map_err(|error| self.error(error))?;

        let reusable = previous.filter(|previous| {
            previous.topics_read_at.elapsed() < TOPICS_AGE_MAX
                && previous.connectors.len() == connectors.len()
        });
        let (topics, topics_read_at) = match reusable {
            Some(previous) => (previous.topics.clone(), previous.topics_read_at),
            None => {
                let topics = client.topics_of_all(&connectors).await;
                (topics.map_err(|error| self.error(error)), Instant::now())
            }
        };

        Ok(Arc::new(Listing {
            connectors,
            topics,
            topics_read_at,
        }))
    }
}
