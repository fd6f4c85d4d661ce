//! Connections to the other brokers: one per broker, created on first use and replaced when the
//! broker's address or registration changes.
//!
//! A `Peer` is the client for one broker. It connects when it sends its first request.

use std::collections::HashMap;
use std::sync::Arc;

use ottla_config::Address;
use parking_lot::Mutex;

use super::{Memory, Peer, PeerSettings, Transport};

const UNKNOWN_BROKER_EPOCH: i64 = -1;

/// How requests reach the brokers.
#[derive(Clone)]
pub enum Connector {
    /// Each [`Peer`] opens a connection with these settings.
    Network(PeerSettings),
    /// The requests are passed to this transport, and no connection is opened.
    Transport(Arc<dyn Transport>),
}

impl From<PeerSettings> for Connector {
    fn from(settings: PeerSettings) -> Self {
        Self::Network(settings)
    }
}

/// The clients for the brokers of a cluster.
pub struct BrokerPeers {
    connector: Connector,
    memory: Memory,
    /// Broker epoch and client by broker id.
    peers: Mutex<HashMap<i32, (i64, Arc<Peer>)>>,
}

impl BrokerPeers {
    pub fn new(connector: impl Into<Connector>) -> Self {
        Self {
            connector: connector.into(),
            memory: Memory::default(),
            peers: Mutex::default(),
        }
    }

    /// Reserves each large response in `memory` before it is read. If that fails, its connection is
    /// closed.
    pub fn limited_by(mut self, memory: Memory) -> Self {
        self.memory = memory;
        self
    }

    /// Returns the client for a broker whose broker epoch is unknown.
    pub fn at(&self, broker_id: i32, address: Address) -> Arc<Peer> {
        self.registered(broker_id, UNKNOWN_BROKER_EPOCH, address)
    }

    /// Returns the client for a broker with this broker epoch. A new epoch gets a new connection,
    /// because the machine of the previous broker process may be gone, and requests on the old
    /// connection would then time out.
    pub fn registered(&self, broker_id: i32, broker_epoch: i64, address: Address) -> Arc<Peer> {
        let mut peers = self.peers.lock();
        if let Some((epoch, peer)) = peers.get(&broker_id)
            && (*epoch, peer.address()) == (broker_epoch, &address)
        {
            return peer.clone();
        }

        let peer = match &self.connector {
            Connector::Network(settings) => {
                Peer::new(address, settings.clone()).limited_by(self.memory.clone())
            }
            Connector::Transport(transport) => Peer::through(transport.clone(), broker_id, address),
        };

        let peer = Arc::new(peer);
        peers.insert(broker_id, (broker_epoch, peer.clone()));
        peer
    }
}
