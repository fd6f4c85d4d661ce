//! HTTP probes for Kubernetes and load balancers: `/live` and `/ready` on `ottla.probe.listeners`. They need no authentication.

use std::io;
use std::sync::Arc;

use axum::http::StatusCode;
use ottla_config::Address;
use parking_lot::Mutex;
use tokio::task::JoinSet;

use crate::server::{Site, listen};

/// The server of the probes. It runs for the whole life of the process, also during log recovery and without a quorum.
pub struct Probes {
    readiness: Arc<Readiness>,
    /// Dropping the set aborts the tasks.
    _tasks: JoinSet<()>,
}

/// The reason why the node is not ready.
pub(crate) struct Readiness(Mutex<Option<String>>);

impl Probes {
    /// Starts the server. The node is not ready at first. The error has the address that cannot be bound.
    pub async fn open(listeners: &[Address], reason: &str) -> Result<Self, (Address, io::Error)> {
        let (readiness, mut tasks) = (
            Arc::new(Readiness(Mutex::new(Some(reason.to_owned())))),
            JoinSet::new(),
        );
        let (_, failures) = listen(listeners, &Site::Probes(readiness.clone()), &mut tasks).await;
        failures.into_iter().next().map_or(
            Ok(Self {
                readiness,
                _tasks: tasks,
            }),
            Err,
        )
    }

    pub fn set_ready(&self) {
        self.readiness.0.lock().take();
    }

    pub fn set_not_ready(&self, reason: impl Into<String>) {
        *self.readiness.0.lock() = Some(reason.into());
    }
}

impl Readiness {
    pub fn respond(&self, path: &str) -> (StatusCode, String) {
        match (path, &*self.0.lock()) {
            ("/live", _) => (StatusCode::OK, "live\n".to_owned()),
            ("/ready", None) => (StatusCode::OK, "ready\n".to_owned()),
            ("/ready", Some(reason)) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
            _ => (
                StatusCode::NOT_FOUND,
                "Not found. This port serves only /live and /ready.\n".to_owned(),
            ),
        }
    }
}
