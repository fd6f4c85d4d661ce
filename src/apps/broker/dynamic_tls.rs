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

use super::peer_settings::{self, PeerSettingsResult};

/// Updates the TLS settings for connections through one listener when the settings of this node
/// change.
pub(super) struct DynamicTls {
    static_config: EffectiveConfig,
    /// The configuration that the node started with. An update takes only the TLS settings from the
    /// metadata, and all other settings from here.
    startup_config: OnceLock<Arc<BrokerConfig>>,
    /// Selects the connection settings for the controllers, or those for the brokers.
    link: fn(&BrokerConfig) -> Result<PeerConnectionSettings, SettingError>,
    /// `None` if this node cannot connect to other nodes.
    security: Option<Arc<Security>>,
    has_applied_image: bool,
}

impl DynamicTls {
    pub fn to_controllers(config: &Arc<BrokerConfig>, settings: &PeerSettingsResult) -> Self {
        Self {
            static_config: EffectiveConfig::of_file(config.clone()),
            startup_config: OnceLock::from(config.clone()),
            link: BrokerConfig::controller_link,
            security: settings
                .as_ref()
                .ok()
                .map(|settings| settings.security.clone()),
            has_applied_image: false,
        }
    }

    pub fn to_brokers(config: &Arc<BrokerConfig>, settings: &PeerSettingsResult) -> Self {
        Self {
            // Connections to brokers also use the dynamic login settings, which take effect only at
            // a start. The first call of `update` reads them from its image and fills this in.
            startup_config: OnceLock::new(),
            link: BrokerConfig::broker_link,
            ..Self::to_controllers(config, settings)
        }
    }

    /// Makes new connections use the settings in `image`.
    pub fn update(&self, image: &Image) {
        let Some(security) = self.security.as_ref().filter(|security| security.has_tls()) else {
            return;
        };

        let dynamic = effective(&self.static_config, image);
        // `of_logins` returns the configuration of the file with the dynamic SASL settings. If
        // those are invalid, the file alone applies.
        let startup_config = self.startup_config.get_or_init(|| {
            dynamic
                .of_logins()
                .unwrap_or_else(|_| self.static_config.node().clone())
        });
        let link = startup_config
            .with_dynamic_tls(&dynamic)
            .and_then(|config| (self.link)(&config));

        match link {
            Ok(link) => {
                if let Some(tls) = link.tls {
                    security.update_tls(tls);
                }
            }
            Err(why) => error!(
                listener = security.listener,
                "keeping the previous key and trust stores for connections to other nodes: {why}"
            ),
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
) -> Result<PeerSettingsResult, SettingError> {
    let with_dynamic_stores = config
        .with_dynamic_tls(dynamic)
        .and_then(|config| peer_settings::to_brokers(&Arc::new(config)));
    // `Ok(Ok(_))` means that the settings are usable. The outer error would prevent the start. With
    // the inner one, the node would start but could not connect to other brokers.
    if matches!(with_dynamic_stores, Ok(Ok(_))) {
        return with_dynamic_stores;
    }

    // If both attempts fail, report the error of the dynamic stores.
    match peer_settings::to_brokers(config) {
        Ok(Ok(settings)) => Ok(Ok(settings)),
        _ => with_dynamic_stores,
    }
}
