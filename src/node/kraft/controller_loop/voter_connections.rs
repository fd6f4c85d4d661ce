//! Connections to other controllers: one to each controller for votes, and a separate one to the
//! leader for the log, because a Fetch response may wait for new records.
//!
//! Requests run in tasks, and their results return to the controller thread as an `Event`. A `Call`
//! is a request of the *consensus module*, the Raft state machine: Vote or BeginQuorumEpoch, for
//! example.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_config::{Address, Settings as _, keys};
use ottla_metadata::features::KRAFT_VERSION;
use ottla_metadata::raft::{Call, ReplicaKey, Response};
use ottla_peers::quorum::Caller;
use ottla_peers::{Peer, TrafficCounters};
use ottla_tasks::critical;
use tokio::sync::mpsc;

use super::events::Event;
use super::{Options, election};

/// Maximum number of cached connections, reached only if voters often change their address. A
/// removed connection is opened again when it is needed.
const CONNECTIONS_MAX: usize = 64;

pub(super) struct VoterConnections {
    /// Connections for the requests of the consensus module, by address.
    voters: HashMap<String, Arc<Peer>>,
    /// Connection for Fetch and FetchSnapshot requests.
    log: Option<Arc<Peer>>,
    traffic: Arc<TrafficCounters>,
}

impl VoterConnections {
    pub fn new(traffic: Arc<TrafficCounters>) -> Self {
        Self {
            voters: HashMap::new(),
            log: None,
            traffic,
        }
    }

    /// Sends a request to a voter. The result always arrives as an event.
    pub fn call(
        &mut self,
        options: &Options,
        events: &mpsc::Sender<Event>,
        address: &Address,
        call: Call,
    ) {
        let events = events.clone();
        let timeout = request_timeout(options);
        let Some(peer) = self.voter(options, address) else {
            // Should not happen: a controller does not start without connection settings if there
            // are other voters.
            let failure = async move { events.send(Event::Response(call, Response::Failed)).await };
            options.runtime.spawn(failure);
            return;
        };

        let caller = Caller {
            cluster_id: options.cluster_id.clone(),
            key: election::own_key(options),
            endpoints: election::endpoints(options),
        };
        let request = async move {
            let response = peer.call_voter(&caller, &call, timeout).await;
            // If the controller has stopped, the result is not needed.
            let _ = events.send(Event::Response(call, response)).await;
        };
        options.runtime.spawn(critical("quorum request", request));
    }

    /// Requests the `kraft.version` levels that a prospective voter supports.
    pub fn request_levels(
        &mut self,
        options: &Options,
        events: &mpsc::Sender<Event>,
        address: &Address,
        key: ReplicaKey,
    ) {
        // The caller has checked the connection settings. Without a result, the voter change times
        // out.
        let Some(peer) = self.voter(options, address) else {
            return;
        };

        let events = events.clone();
        let timeout = request_timeout(options);
        let request = async move {
            let levels = peer.feature_levels(KRAFT_VERSION, timeout).await;
            let _ = events.send(Event::Levels(key, levels)).await;
        };
        options.runtime.spawn(critical("quorum request", request));
    }

    /// Sends an ApiVersions request, so that the connection to a voter exists and is not closed as
    /// idle.
    pub fn keep_open(&mut self, options: &Options, address: &Address) {
        if let Some(peer) = self.voter(options, address) {
            let timeout = request_timeout(options);
            let request = async move { drop(peer.feature_levels(KRAFT_VERSION, timeout).await) };
            options.runtime.spawn(critical("quorum request", request));
        }
    }

    /// Returns the cached connection to a voter, or a new one. `None` if this node has no
    /// connection settings.
    fn voter(&mut self, options: &Options, address: &Address) -> Option<Arc<Peer>> {
        let key = address.to_string();
        if let Some(peer) = self.voters.get(&key) {
            return Some(peer.clone());
        }

        if self.voters.len() >= CONNECTIONS_MAX {
            self.voters.clear();
        }
        let peer = self.connect(options, address)?;
        self.voters.insert(key, peer.clone());
        Some(peer)
    }

    /// Returns the connection for the log. It is kept as long as the address stays the same.
    pub fn log(&mut self, options: &Options, address: &Address) -> Option<Arc<Peer>> {
        let is_connected = self
            .log
            .as_ref()
            .is_some_and(|peer| peer.address() == address);
        if !is_connected {
            self.log = self.connect(options, address);
        }
        self.log.clone()
    }

    fn connect(&self, options: &Options, address: &Address) -> Option<Arc<Peer>> {
        let settings = options.controllers.as_ref().ok()?.clone();
        let peer = Peer::new(address.clone(), settings);
        Some(Arc::new(peer.counted_in(self.traffic.clone())))
    }
}

/// Returns the timeout of a request to another controller.
pub(super) fn request_timeout(options: &Options) -> Duration {
    let timeout_ms = options
        .config
        .get(keys::CONTROLLER_QUORUM_REQUEST_TIMEOUT_MS);
    Duration::from_millis(u64::try_from(timeout_ms).unwrap_or(0))
}
