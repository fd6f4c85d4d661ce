//! The Kafka Connect clusters of the configuration, each with its latest list of connectors.
//!
//! Several pages need that list. A background task reads it on demand, so that a worker that hangs
//! delays none of them.
//!
//! All requests share the latest *read* of the list while it is running or fresh; afterwards, the
//! next request starts a new one. Each read keeps the outcome of its predecessor as a *fallback*,
//! which requests get if the read takes too long.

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
const FRESH_AGE_MAX: Duration = Duration::from_secs(2);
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
    latest_read: Mutex<Option<ListRead>>,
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
struct ListRead {
    started_at: Instant,
    outcome: Shared<BoxFuture<'static, Outcome>>,
    /// The outcome of the read before this one, unless it was too old when this one started.
    fallback: Option<Outcome>,
}

impl ListRead {
    /// Returns whether the read is still running or has started recently.
    fn is_running_or_fresh(&self) -> bool {
        let is_running = self.outcome.peek().is_none();
        is_running || self.started_at.elapsed() <= FRESH_AGE_MAX
    }

    /// Returns the outcome, if it is recent enough to be served while the next read is delayed.
    fn fallback_for_next(&self) -> Option<Outcome> {
        if self.started_at.elapsed() >= FALLBACK_AGE_MAX {
            return None;
        }
        self.outcome.peek().cloned()
    }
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
            latest_read: Mutex::default(),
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

    /// Returns the list of connectors. `wait` limits the duration of the read, measured from its
    /// start. If the read takes longer, this returns its fallback, or fails if it has none.
    pub async fn listing(self: &Arc<Self>, wait: Duration) -> Outcome {
        let read = self.join_or_start_read();

        // After a failed read, the cluster is probably still down, and waiting would delay each
        // page. The earlier error is then returned at once, unless the new read has finished.
        let has_previous_failed = matches!(read.fallback, Some(Err(_)));
        let finished = if has_previous_failed {
            read.outcome.now_or_never()
        } else {
            let deadline = read.started_at + wait;
            timeout_at(deadline, read.outcome).await.ok()
        };

        if let Some(outcome) = finished {
            return outcome;
        }
        if let Some(outcome) = read.fallback {
            return outcome;
        }
        let why = format!("Connect cluster {} has not responded yet.", self.name);
        Err(Error::new(Code::Unavailable, why))
    }

    /// Returns the latest read if it is running or fresh, and otherwise starts a new one.
    fn join_or_start_read(self: &Arc<Self>) -> ListRead {
        let mut latest = self.latest_read.lock();
        if let Some(read) = latest.as_ref()
            && read.is_running_or_fresh()
        {
            return read.clone();
        }

        let fallback = latest.as_ref().and_then(ListRead::fallback_for_next);
        let read = self.start_read(fallback);
        *latest = Some(read.clone());
        read
    }

    /// Spawns a task that reads the list. It completes even if no request waits for it any longer.
    fn start_read(self: &Arc<Self>, fallback: Option<Outcome>) -> ListRead {
        let previous = fallback.clone().and_then(Result::ok);
        let outcome = self.clone().fetch_listing(previous).boxed().shared();
        tokio::spawn(outcome.clone());

        ListRead {
            started_at: Instant::now(),
            outcome,
            fallback,
        }
    }

    /// Requests the connectors from the workers. Reuses the topics of `previous` if they are recent
    /// and the number of connectors is unchanged.
    async fn fetch_listing(self: Arc<Self>, previous: Option<Arc<Listing>>) -> Outcome {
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
