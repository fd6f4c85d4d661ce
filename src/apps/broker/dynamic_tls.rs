//! Applies the dynamic TLS settings of the listeners to connections to other nodes (KAFKA-8336).
//!
//! A node connects to other nodes with the key store and the trust store of its inter-broker or
//! controller listener. If an operator replaces them with a dynamic config, outgoing connections
//! must use the new stores too. A node has one `DynamicTls` for its connections to the controllers,
//! and one for those to the brokers.

use std::sync::{Arc, OnceLock};

use ottla_config::{BrokerConfig, EffectiveConfig, PeerConnectionSettings, SettingError};
use ottla_kraft::metadata_publisher::Subscriber;
use ottla_metadata::image::{ConfigKind, ConfigResource};
use ottla_metadata::{Delta, Image};
use ottla_peers::Security;
use ottla_replica::log_config::effective;
use tracing::error;

use super::BrokerError;
use super::peer_settings::{self, PeerSettingsResult};

/// Updates the TLS settings for connections through one listener when the settings of this node
/// change.
pub(super) struct DynamicTls {
    /// The configuration file, without any dynamic configs.
    file_config: EffectiveConfig,
    destination: Destination,
    /// The security state of the connections. `None` if this node cannot connect to other nodes.
    security: Option<Arc<Security>>,
    has_applied_image: bool,
}

/// The nodes to which the connections lead.
enum Destination {
    /// All settings except those of TLS come from the configuration file.
    Controllers,
    /// The dynamic SASL settings apply too, but only with the values that they had at startup.
    Brokers {
        /// The configuration file with these values. The first update sets it from its image.
        startup_config: OnceLock<Arc<BrokerConfig>>,
    },
}

impl DynamicTls {
    pub fn to_controllers(config: &Arc<BrokerConfig>, settings: &PeerSettingsResult) -> Self {
        Self::new(Destination::Controllers, config, settings)
    }

    pub fn to_brokers(config: &Arc<BrokerConfig>, settings: &PeerSettingsResult) -> Self {
        let startup_config = OnceLock::new();
        Self::new(Destination::Brokers { startup_config }, config, settings)
    }

    fn new(
        destination: Destination,
        config: &Arc<BrokerConfig>,
        settings: &PeerSettingsResult,
    ) -> Self {
        let settings = settings.as_ref().ok();
        Self {
            file_config: EffectiveConfig::of_file(config.clone()),
            destination,
            security: settings.map(|settings| settings.security.clone()),
            has_applied_image: false,
        }
    }

    /// Makes new connections use the TLS settings in `image`.
    pub fn update(&self, image: &Image) {
        let Some(security) = &self.security else {
            return;
        };
        if !security.has_tls() {
            return;
        }

        let dynamic = effective(&self.file_config, image);
        match self.connection_settings(&dynamic) {
            Ok(settings) => {
                if let Some(tls) = settings.tls {
                    security.update_tls(tls);
                }
            }
            Err(why) => error!(
                listener = security.listener,
                "keeping the previous key and trust stores for connections to other nodes: {why}"
            ),
        }
    }

    /// Combines the TLS settings of `dynamic` with the other settings that the node started with.
    fn connection_settings(
        &self,
        dynamic: &EffectiveConfig,
    ) -> Result<PeerConnectionSettings, SettingError> {
        let file = self.file_config.node();
        match &self.destination {
            Destination::Controllers => file.with_dynamic_tls(dynamic)?.controller_link(),
            Destination::Brokers { startup_config } => {
                // If the dynamic SASL settings are invalid, the file alone applies.
                let startup_config = startup_config.get_or_init(|| {
                    dynamic
                        .validated_start_config()
                        .unwrap_or_else(|_| file.clone())
                });
                startup_config.with_dynamic_tls(dynamic)?.broker_link()
            }
        }
    }
}

impl Subscriber for DynamicTls {
    fn apply(&mut self, image: &Arc<Image>, delta: &Delta) {
        let is_first = !self.has_applied_image;
        self.has_applied_image = true;

        // At startup, the settings came from the newest record on disk, which may be uncommitted
        // and may have been truncated since. So apply the first image even if it changes no broker
        // config.
        let is_broker_config = |resource: &ConfigResource| resource.kind == ConfigKind::Broker;
        if is_first || delta.configs.iter().any(is_broker_config) {
            self.update(image);
        }
    }
}

/// Like [`peer_settings::to_brokers`], but uses the dynamically configured key store and trust
/// store. If they are unusable, it falls back to the stores in the configuration file.
pub(super) fn open_to_brokers(
    config: &Arc<BrokerConfig>,
    dynamic: &EffectiveConfig,
) -> Result<PeerSettingsResult, BrokerError> {
    let with_dynamic_stores = match config.with_dynamic_tls(dynamic) {
        Ok(dynamic_config) => peer_settings::to_brokers(&Arc::new(dynamic_config)),
        Err(error) => Err(BrokerError::Setting(error)),
    };
    if can_connect(&with_dynamic_stores) {
        return with_dynamic_stores;
    }

    let with_file_stores = peer_settings::to_brokers(config);
    if can_connect(&with_file_stores) {
        return with_file_stores;
    }

    // Both attempts have failed. Report the error of the dynamic stores.
    with_dynamic_stores
}

/// Returns whether the node can start with these settings, and can then connect to other brokers.
fn can_connect(opened: &Result<PeerSettingsResult, BrokerError>) -> bool {
    opened.as_ref().is_ok_and(|settings| settings.is_ok())
}
