//! Applies the dynamic TLS settings of the listeners to connections to other nodes (KAFKA-8336).

use std::sync::{Arc, OnceLock};

use ottla_config::{BrokerConfig, EffectiveConfig, PeerConnectionSettings, SettingError};
use ottla_kraft::metadata_publisher::Subscriber;
use ottla_metadata::image::ConfigKind;
use ottla_metadata::{Delta, Image};
use ottla_peers::Security;
use ottla_replica::log_config::effective;
use tracing::error;

use super::peer_settings::{self, PeerSettingsResult};

/// Updates the TLS settings for connections through one listener when the settings of this node
/// change.
pub(super) struct DynamicTls {
    file: EffectiveConfig,
    /// The settings other than the stores, which do not change while the node runs.
    started: OnceLock<Arc<BrokerConfig>>,
    link: fn(&BrokerConfig) -> Result<PeerConnectionSettings, SettingError>,
    /// `None` if this node cannot connect to other nodes.
    security: Option<Arc<Security>>,
    has_applied: bool,
}

impl DynamicTls {
    pub fn to_controllers(config: &Arc<BrokerConfig>, settings: &PeerSettingsResult) -> Self {
        Self {
            file: EffectiveConfig::of_file(config.clone()),
            started: OnceLock::from(config.clone()),
            link: BrokerConfig::controller_link,
            security: settings
                .as_ref()
                .ok()
                .map(|settings| settings.security.clone()),
            has_applied: false,
        }
    }

    pub fn to_brokers(config: &Arc<BrokerConfig>, settings: &PeerSettingsResult) -> Self {
        Self {
            started: OnceLock::new(),
            link: BrokerConfig::broker_link,
            ..Self::to_controllers(config, settings)
        }
    }

    /// Makes new connections use the settings in `image`.
    pub fn update(&self, image: &Image) {
        let Some(security) = self.security.as_ref().filter(|security| security.has_tls()) else {
            return;
        };
        let dynamic = effective(&self.file, image);
        let at_start = || {
            dynamic
                .of_logins()
                .unwrap_or_else(|_| self.file.node().clone())
        };
        match self
            .started
            .get_or_init(at_start)
            .with_dynamic_tls(&dynamic)
            .and_then(|config| (self.link)(&config))
        {
            Ok(link) => link
                .tls
                .into_iter()
                .for_each(|tls| security.update_tls(tls)),
            Err(why) => error!(
                listener = security.listener,
                "keeping the previous key and trust stores for connections to other nodes: {why}"
            ),
        }
    }
}

impl Subscriber for DynamicTls {
    fn apply(&mut self, image: &Arc<Image>, delta: &Delta) {
        // Always apply the first image, because the settings used at startup may come from an
        // uncommitted record.
        let is_first = !std::mem::replace(&mut self.has_applied, true);
        if is_first
            || delta
                .configs
                .iter()
                .any(|resource| resource.kind == ConfigKind::Broker)
        {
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
    let with_dynamic = config.with_dynamic_tls(dynamic);
    let opened = with_dynamic.and_then(|config| peer_settings::to_brokers(&Arc::new(config)));
    if matches!(opened, Ok(Ok(_))) {
        return opened;
    }
    match peer_settings::to_brokers(config) {
        of_file @ Ok(Ok(_)) => of_file,
        _ => opened,
    }
}
