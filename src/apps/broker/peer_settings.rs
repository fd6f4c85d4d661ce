//! Connection settings for requests to the controllers and the other brokers, with their key stores
//! and trust stores loaded.

use std::sync::Arc;

use ottla_config::{
    BrokerConfig, Credentials, EffectiveConfig, PeerConnectionSettings, SettingError,
};
use ottla_peers::{PeerSettings, Security};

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
) -> Result<PeerSettingsResult, SettingError> {
    needed_by_others(config, open(config, config.controller_link()))
}

/// Returns the connection settings for brokers, or the reason why there are none. Without them,
/// other brokers cannot join the cluster. Blocks on disk I/O.
pub(super) fn to_brokers(config: &Arc<BrokerConfig>) -> Result<PeerSettingsResult, SettingError> {
    if config.is_broker {
        needed_by_others(config, open(config, config.broker_link()))
    } else {
        Ok(Err(SettingError::new(
            "process.roles",
            "this node is not a broker",
        )))
    }
}

/// Turns unusable connection settings into a startup error, unless this node is a controller. A
/// controller may be the only node, and then needs neither a trust store nor credentials.
fn needed_by_others(
    config: &BrokerConfig,
    link: PeerSettingsResult,
) -> Result<PeerSettingsResult, SettingError> {
    if config.is_controller {
        Ok(link)
    } else {
        link.map(Ok)
    }
}

fn open(
    config: &Arc<BrokerConfig>,
    link: Result<PeerConnectionSettings, SettingError>,
) -> PeerSettingsResult {
    let link = link.map_err(|error| config.locate(error))?;
    let listener = link.listener.clone();
    if let Some(warning) = missing_identity(&link) {
        tracing::warn!("{warning}");
    }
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
    tokens.lacks_identity().then(|| {
        format!(
            "this broker cannot connect to other brokers, because the login module of listener {} \
             has no options; set unsecuredLoginStringClaim_sub, or a token provider with \
             sasl.login.callback.handler.class",
            link.listener.name
        )
    })
}
