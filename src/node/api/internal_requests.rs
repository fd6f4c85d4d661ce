//! Request context for internal callers such as the console. They have no Kafka connection but a
//! principal, whose ACLs apply.

use std::net::SocketAddr;
use std::sync::Arc;

use ottla_config::{Listener, SecurityProtocol};
use ottla_wire::service::ConnectionInfo;

use super::ctx::{Ctx, Node};

/// API key in the context of internal requests, which do not correspond to a Kafka API.
const NO_API: i16 = -1;

impl Ctx {
    /// Creates the context for an internal request from `peer`, on behalf of the authenticated
    /// `principal`. The request sees the endpoints of the inter-broker listener.
    pub fn inside(node: &Arc<Node>, principal: &str, peer: SocketAddr) -> Self {
        let listener = Listener {
            name: node.config.listeners.inter_broker.clone(),
            // As on a listener with client certificates, the principal is known without SASL.
            protocol: SecurityProtocol::Ssl,
            host: String::new(),
            port: 0,
            advertised: None,
            is_controller: false,
        };
        let connection = ConnectionInfo::new(Arc::new(listener), peer, peer).certified(principal);

        Self {
            node: node.clone().into(),
            api_key: NO_API,
            api_version: 0,
            correlation_id: 0,
            client_id: None,
            connection: Arc::new(connection),
            usage: None,
            denials: Default::default(),
        }
    }
}
