//! The finalized feature levels.

use imbl::OrdMap;

use super::{ConfigKind, ImageError};
use crate::delta::Delta;
use crate::features::{
    self, ELR_VERSION, GROUP_VERSION, KRAFT_VERSION, METADATA_VERSION, MetadataVersion,
    SHARE_VERSION, STREAMS_VERSION,
};
use crate::records::FeatureLevelRecord;

/// The cluster's finalized features.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Features {
    levels: OrdMap<String, i16>,
    /// Set by a control record, not by a metadata record.
    pub kraft_version: i16,
}

impl Features {
    /// Returns the finalized level of a feature; 0 if it is not finalized.
    pub fn level(&self, name: &str) -> i16 {
        if name == KRAFT_VERSION {
            return self.kraft_version;
        }
        self.levels.get(name).copied().unwrap_or(0)
    }

    /// Returns the metadata version; the minimum until the log contains one.
    pub fn metadata_version(&self) -> MetadataVersion {
        match self.levels.get(METADATA_VERSION) {
            Some(level) => MetadataVersion(*level),
            None => MetadataVersion::MIN,
        }
    }

    /// Returns the oldest release of Apache Kafka that supports all levels in production, such as
    /// `3.9`.
    pub fn oldest_release(&self) -> String {
        let mut required = self.metadata_version();
        for feature in features::SUPPORTED {
            if let Some(since) = feature.supported_since(self.level(feature.name)) {
                required = required.max(since);
            }
        }
        required.release()
    }

    /// Returns whether all nodes know the configs of this type. Older releases damage them in their
    /// snapshots.
    pub fn has_configs_of(&self, kind: ConfigKind) -> bool {
        match kind {
            ConfigKind::Topic | ConfigKind::Broker => true,
            ConfigKind::ClientMetrics => self.metadata_version().has_client_metrics(),
            ConfigKind::Group => {
                // Apache Kafka 4.0 has introduced group configs. These features need at least that
                // release too, so an enabled one shows that no node is older, even with an old
                // metadata version.
                let group_features = [GROUP_VERSION, SHARE_VERSION, STREAMS_VERSION];
                let is_enabled = |name: &str| self.level(name) > 0;
                !self.metadata_version().is_of_release_3()
                    || group_features.into_iter().any(is_enabled)
            }
        }
    }

    pub fn is_elr_enabled(&self) -> bool {
        self.level(ELR_VERSION) > 0 && self.metadata_version().has_elr()
    }

    /// Returns all features with a level above zero, sorted by name. `kraft.version` is not
    /// included.
    pub fn iter(&self) -> impl Iterator<Item = (&str, i16)> {
        self.levels
            .iter()
            .map(|(name, level)| (name.as_str(), *level))
    }

    pub fn is_empty(&self) -> bool {
        self.levels.is_empty()
    }

    /// Sets or removes a level. Fails if this build does not support it.
    pub(super) fn apply(
        &mut self,
        record: &FeatureLevelRecord,
        delta: &mut Delta,
    ) -> Result<(), ImageError> {
        if record.name == KRAFT_VERSION {
            // Ignore `kraft.version` in metadata records, as Apache Kafka does. Version 4.0 could
            // write it (KAFKA-18979), but the valid level is in a control record.
            return Ok(());
        }

        let level = record.feature_level;
        delta.features = true;
        // Level 0 disables a feature, which is possible even if this build does not know it.
        if level == 0 {
            self.levels.remove(&record.name);
            return Ok(());
        }

        if record.name == METADATA_VERSION && level < MetadataVersion::MIN.0 {
            return Err(ImageError::BeforeRelease33);
        }
        let feature = features::find(&record.name);
        let is_supported =
            feature.is_some_and(|feature| (feature.min..=feature.max).contains(&level));
        if !is_supported {
            let name = record.name.clone();
            return Err(ImageError::UnsupportedFeature { name, level });
        }

        self.levels.insert(record.name.clone(), level);
        Ok(())
    }
}
