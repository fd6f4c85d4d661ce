//! Connections to other controllers: one to each controller for votes, and a separate one to the
//! leader for the log, because a Fetch response may wait for new records.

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
const LINES_MAX: usize = 64;

pub(super) struct VoterConnections {
    voters: HashMap<String, Arc<Peer>>,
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
        let (events, limit) = (events.clone(), limit(options));
        let Some(peer) = self.voter(options, address) else {
            // Should not happen: a controller does not start without connection settings if there
            // are other voters.
            options
                .runtime
                .spawn(async move { events.send(Event::Response(call, Response::Failed)).await });
            return;
        };
        let me = Caller {
            cluster_id: options.cluster_id.clone(),
            key: election::own_key(options),
            endpoints: election::endpoints(options),
        };
        options
            .runtime
            .spawn(critical("quorum request", async move {
                let response = peer.call_voter(&me, &call, limit).await;
                // If the controller has stopped, the result is not needed.
                let _ = events.send(Event::Response(call, response)).await;
            }));
    }

    /// Requests the `kraft.version` levels that a prospective voter supports.
    pub fn request_levels(
        &mut self,
        options: &Options,
        events: &mpsc::Sender<Event>,
        address: &Address,
        key: ReplicaKey,
    ) {
        let Some(peer) = self.voter(options, address) else {
            return;
        };
        let (events, limit) = (events.clone(), limit(options));
        options
            .runtime
            .spawn(critical("quorum request", async move {
                let levels = peer.feature_levels(KRAFT_VERSION, limit).await;
                let _ = events.send(Event::Levels(key, levels)).await;
            }));
    }

    /// Sends an ApiVersions request, so that the connection to a voter exists and is not closed as
    /// idle.
    pub fn keep_open(&mut self, options: &Options, address: &Address) {
        if let Some(peer) = self.voter(options, address) {
            let limit = limit(options);
            let request = async move { drop(peer.feature_levels(KRAFT_VERSION, limit).await) };
            options.runtime.spawn(critical("quorum request", request));
        }
    }

    fn voter(&mut self, options: &Options, address: &Address) -> Option<Arc<Peer>> {
        let key = address.to_string();
        if !self.voters.contains_key(&key) {
            if self.voters.len() >= LINES_MAX {
                self.voters.clear();
            }
            self.voters
                .insert(key.clone(), self.connect(options, address)?);
        }
        self.voters.get(&key).cloned()
    }

    /// Returns the connection for the log. It is kept as long as the address stays the same.
    pub fn log(&mut self, options: &Options, address: &Address) -> Option<Arc<Peer>> {
        if self
            .log
            .as_ref()
            .is_none_or(|peer| peer.address() != address)
        {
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

/// Request timeout.
pub(super) fn limit(options: &Options) -> Duration {
    let limit_ms = options
        .config
        .get(keys::CONTROLLER_QUORUM_REQUEST_TIMEOUT_MS);
    Duration::from_millis(u64::try_from(limit_ms).unwrap_or(0))
}
