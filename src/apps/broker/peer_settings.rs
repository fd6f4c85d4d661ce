//! Connection settings for requests to the controllers and the other brokers, with their key stores
//! and trust stores loaded.
//!
//! Unusable settings have one of two consequences. A node without the controller role needs other
//! nodes, so it does not start: the functions fail with a `BrokerError`. A controller may be the
//! only node, so it starts: the functions succeed, and the `PeerSettingsResult` keeps the reason
//! why it cannot connect to other nodes.

use std::sync::Arc;

use ottla_config::{
    BrokerConfig, Credentials, EffectiveConfig, PeerConnectionSettings, SettingError,
};
use ottla_peers::{PeerSettings, Security};

use super::BrokerError;

/// As in Kafka, only the protocol limits the size of responses from other nodes. The fetch settings
/// are not a hard limit, because the first batch is always returned whole, and each topic has its
/// own `max.message.bytes`.
const RESPONSE_BYTES_MAX: usize = i32::MAX as usize;

/// Settings for connections to other nodes, or the configuration error that prevents such
/// connections.
pub(super) type PeerSettingsResult = Result<PeerSettings, SettingError>;

/// Returns the connection settings for controllers, or the reason why there are none. Without them,
/// this node must be the only controller. Blocks on disk I/O.
pub(super) fn to_controllers(
    config: &Arc<BrokerConfig>,
) -> Result<PeerSettingsResult, BrokerError> {
    let settings = open(config, config.controller_link());
    require_unless_controller(config, settings)
}

/// Returns the connection settings for brokers, or the reason why there are none. Without them,
/// other brokers cannot join the cluster. Blocks on disk I/O.
pub(super) fn to_brokers(config: &Arc<BrokerConfig>) -> Result<PeerSettingsResult, BrokerError> {
    if !config.is_broker {
        let reason = SettingError::new("process.roles", "this node is not a broker");
        return Ok(Err(reason));
    }

    let settings = open(config, config.broker_link());
    require_unless_controller(config, settings)
}

/// Turns unusable connection settings into a startup error, unless this node is a controller. A
/// controller may be the only node, and then needs neither a trust store nor credentials.
fn require_unless_controller(
    config: &BrokerConfig,
    settings: PeerSettingsResult,
) -> Result<PeerSettingsResult, BrokerError> {
    match settings {
        Err(error) if !config.is_controller => Err(BrokerError::Setting(error)),
        settings => Ok(settings),
    }
}

/// Loads the key store and the trust store of a connection. Blocks on disk I/O.
fn open(
    config: &Arc<BrokerConfig>,
    link: Result<PeerConnectionSettings, SettingError>,
) -> PeerSettingsResult {
    let link = link.map_err(|error| config.locate(error))?;
    if let Some(warning) = missing_identity(&link) {
        tracing::warn!("{warning}");
    }

    let listener = link.listener.clone();
    let security = Security::open(link)
        .map_err(|error| EffectiveConfig::of_file(config.clone()).locate_tls(&listener, error))?;

    Ok(PeerSettings {
        client_id: format!("ottla-{}", config.node_id),
        security: Arc::new(security),
        response_bytes_max: RESPONSE_BYTES_MAX,
    })
}

/// Returns a warning if this broker has no OAuth identity for its connections to other brokers.
pub(super) fn missing_identity(link: &PeerConnectionSettings) -> Option<String> {
    let Credentials::Token(tokens) = &link.login.as_ref()?.credentials else {
        return None;
    };
    if !tokens.lacks_identity() {
        return None;
    }

    Some(format!(
        "this broker cannot connect to other brokers, because the login module of listener {} has \
         no options; set unsecuredLoginStringClaim_sub, or a token provider with \
         sasl.login.callback.handler.class",
        link.listener.name
    ))
}
