//! HTTP probes on `ottla.probe.listeners`, which need no authentication, and the endpoint of
//! Strimzi's Kafka Agent.
//!
//! An orchestrator such as Kubernetes polls the *probes* `/live`, `/started` and `/ready`. Strimzi,
//! a Kubernetes operator for Kafka, also asks each broker for its state before a restart. In Apache
//! Kafka, a Java agent of Strimzi answers that request.
//!
//! The servers run for the whole life of the process, also during log recovery and without a
//! quorum.

use std::io;
use std::sync::Arc;

use axum::Router;
use axum::http::{StatusCode, Uri};
use ottla_config::Address;
use ottla_http::{Site, Tls, listen};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio_rustls::rustls::ServerConfig;

/// The values of Kafka's BrokerState that a node reports.
const STARTING: u8 = 1;
const RECOVERY: u8 = 2;
const RUNNING: u8 = 3;
const SHUTTING_DOWN: u8 = 7;

/// The phases of a node from its start to its shutdown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NodeState {
    #[default]
    LoadingMetadata,
    LoadingLogs,
    /// A broker waits until it is unfenced, and a controller until it has caught up.
    Fenced,
    /// The broker serves clients, but this number of its replicas has not been in the ISR since its
    /// start.
    Lagging(usize),
    Ready,
    ShuttingDown,
}

/// The current state of a node. Clones share it.
#[derive(Clone, Default)]
pub struct NodeStatus(Arc<Mutex<NodeState>>);

impl NodeStatus {
    pub fn set(&self, state: NodeState) {
        *self.0.lock() = state;
    }

    /// Reports log recovery while `load` runs, and then `Fenced`, the next phase of a start.
    pub async fn during_recovery<T>(&self, load: impl Future<Output = T>) -> T {
        self.set(NodeState::LoadingLogs);
        let loaded = load.await;
        self.set(NodeState::Fenced);
        loaded
    }

    /// Responds to `/live`, to `/started` (the node serves requests) and to `/ready` (the next node
    /// can be restarted).
    fn probe(&self, path: &str) -> (StatusCode, String) {
        let state = *self.0.lock();

        let passes = match path {
            "/live" => true,
            "/started" => matches!(state, NodeState::Lagging(_) | NodeState::Ready),
            "/ready" => state == NodeState::Ready,
            _ => {
                let text = "Not found. This port serves only /live, /started and /ready.\n";
                return (StatusCode::NOT_FOUND, text.to_owned());
            }
        };

        let text = match state {
            NodeState::LoadingMetadata => "loading the metadata, which needs a quorum",
            NodeState::LoadingLogs => "loading the logs",
            NodeState::Fenced => "waiting for the active controller",
            NodeState::Lagging(count) => &format!("replicas outside the ISR: {count}"),
            NodeState::Ready => "ready",
            NodeState::ShuttingDown => "shutting down",
        };
        let status = if passes {
            StatusCode::OK
        } else {
            StatusCode::SERVICE_UNAVAILABLE
        };
        (status, format!("{text}\n"))
    }

    /// Responds with Kafka's BrokerState. Strimzi's operator does not restart a broker in the state
    /// RECOVERY.
    fn broker_state(&self, path: &str) -> (StatusCode, String) {
        let code = match *self.0.lock() {
            NodeState::LoadingMetadata | NodeState::Fenced => STARTING,
            NodeState::LoadingLogs => RECOVERY,
            NodeState::Lagging(_) | NodeState::Ready => RUNNING,
            NodeState::ShuttingDown => SHUTTING_DOWN,
        };

        match path.trim_end_matches('/') {
            "/v1/broker-state" => (StatusCode::OK, format!(r#"{{"brokerState":{code}}}"#)),
            _ => (StatusCode::NOT_FOUND, String::new()),
        }
    }
}

/// The servers of the probes. Dropping the value stops them.
#[derive(Default)]
pub struct Probes {
    pub status: NodeStatus,
    tasks: JoinSet<()>,
}

impl Probes {
    /// Serves the probes. The error has the address that cannot be bound.
    pub async fn serve(&mut self, listeners: &[Address]) -> io::Result<()> {
        self.listen(listeners, NodeStatus::probe, None).await
    }

    /// Serves the endpoint of the Kafka Agent over TLS.
    pub async fn serve_agent(
        &mut self,
        listener: Address,
        tls: Arc<ServerConfig>,
    ) -> io::Result<()> {
        self.listen(&[listener], NodeStatus::broker_state, Some(Tls::Fixed(tls)))
            .await
    }

    /// Answers all requests on these addresses with `respond`, which receives the path.
    async fn listen(
        &mut self,
        listeners: &[Address],
        respond: fn(&NodeStatus, &str) -> (StatusCode, String),
        tls: Option<Tls>,
    ) -> io::Result<()> {
        let status = self.status.clone();
        let router =
            Router::new().fallback(move |uri: Uri| async move { respond(&status, uri.path()) });
        let site = Site {
            router,
            tls,
            ..Site::default()
        };

        let (_, mut failures) = listen(listeners, &site, &mut self.tasks).await;
        if let Some((address, error)) = failures.pop() {
            let message = format!("cannot listen on {address}: {error}");
            return Err(io::Error::new(error.kind(), message));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_in_recovery_is_live_and_must_not_be_restarted() {
        let status = NodeStatus::default();
        let passed =
            || ["/live", "/started", "/ready"].map(|path| status.probe(path).0.is_success());

        status.set(NodeState::LoadingLogs);
        assert_eq!(passed(), [true, false, false]);
        assert_eq!(
            status.broker_state("/v1/broker-state/").1,
            r#"{"brokerState":2}"#
        );

        status.set(NodeState::Lagging(1));
        assert_eq!(passed(), [true, true, false]);
    }
}
