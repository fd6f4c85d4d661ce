//! Clients with which a broker uses its own cluster. They have the inter-broker credentials of the
//! node, so the ACLs of that principal apply.

use std::time::Duration;

use ottla_api::Node;
use ottla_client::ClientSettings;
use ottla_config::{Address, SettingError};
use ottla_metadata::Image;
use ottla_peers::PeerSettings;
use ottla_peers::brokers::Connector;

/// Returns the settings of a client that starts at the inter-broker listener of this node, or the
/// reason why there are none. The client does not retry, because its caller works in rounds.
pub(super) fn settings(
    node: &Node,
    image: &Image,
    peers: &Result<PeerSettings, SettingError>,
    client_id: &str,
    request_timeout: Duration,
) -> Result<ClientSettings, String> {
    let node_id = node.config.node_id;
    let listener = &node.config.listeners.inter_broker;
    let failure = |why: &dyn ToString| {
        let why = why.to_string();
        format!("the broker cannot connect to listener {listener}: {why}")
    };

    let peers = PeerSettings {
        client_id: client_id.to_owned(),
        ..peers.clone().map_err(|error| failure(&error))?
    };
    let endpoint = image
        .brokers
        .get(&node_id)
        .and_then(|broker| broker.endpoint(listener))
        .ok_or_else(|| failure(&"it is not advertised"))?;
    let address = Address {
        host: endpoint.host.clone(),
        port: endpoint.port,
    };

    let api_timeout = Duration::ZERO;
    Ok(ClientSettings::inside_broker(
        node_id,
        address,
        Connector::Network(peers),
        request_timeout,
        api_timeout,
    ))
}
