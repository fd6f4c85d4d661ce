//! Feature levels of the cluster: the features that exist, the levels supported by this build, and
//! the capabilities of each metadata version.
//!
//! `metadata.version` determines the versions of the records, so that nodes with older software can
//! still read the log. A level that this build does not support must never be finalized.

use std::fmt;
use std::ops::RangeInclusive;

pub const METADATA_VERSION: &str = "metadata.version";
pub const KRAFT_VERSION: &str = "kraft.version";
pub const GROUP_VERSION: &str = "group.version";
pub const TRANSACTION_VERSION: &str = "transaction.version";
pub const ELR_VERSION: &str = "eligible.leader.replicas.version";
pub const SHARE_VERSION: &str = "share.version";
pub const STREAMS_VERSION: &str = "streams.version";

// The levels of `metadata.version` that this file refers to, with their names in Kafka.
const IBP_3_3_IV3: i16 = 7;
const IBP_3_4_IV0: i16 = 8;
const IBP_3_5_IV0: i16 = 9;
const IBP_3_5_IV1: i16 = 10;
const IBP_3_5_IV2: i16 = 11;
const IBP_3_6_IV0: i16 = 12;
const IBP_3_6_IV1: i16 = 13;
const IBP_3_6_IV2: i16 = 14;
const IBP_3_7_IV0: i16 = 15;
const IBP_3_7_IV2: i16 = 17;
const IBP_3_7_IV4: i16 = 19;
const IBP_3_9_IV0: i16 = 21;
const IBP_4_0_IV0: i16 = 22;
const IBP_4_0_IV1: i16 = 23;
const IBP_4_0_IV2: i16 = 24;
const IBP_4_1_IV0: i16 = 26;
const IBP_4_1_IV1: i16 = 27;
const IBP_4_2_IV0: i16 = 28;
const IBP_4_2_IV1: i16 = 29;
const IBP_4_3_IV0: i16 = 30;
const IBP_4_4_IV0: i16 = 31;
const IBP_4_4_IV1: i16 = 32;
const IBP_4_4_IV2: i16 = 33;

/// A feature and its levels supported by this build.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SupportedFeature {
    pub name: &'static str,
    pub min: i16,
    pub max: i16,
    /// Pairs of a metadata version and the level that a new cluster gets from that version on, in
    /// ascending order.
    defaults: &'static [(i16, i16)],
}

impl SupportedFeature {
    /// Returns the first metadata version whose release supports `level` in production, if any.
    pub fn supported_since(&self, level: i16) -> Option<MetadataVersion> {
        // Level 0 disables the feature, so it requires no particular release.
        if level < 1 {
            return None;
        }

        // A release supports all levels up to its default.
        let (since, _) = self
            .defaults
            .iter()
            .find(|(_, default_level)| level <= *default_level)?;
        Some(MetadataVersion(*since))
    }

    /// Returns the level in a new cluster with `metadata_version`.
    pub fn default_level(&self, metadata_version: MetadataVersion) -> i16 {
        if self.name == METADATA_VERSION {
            return metadata_version.0;
        }

        let latest = self
            .defaults
            .iter()
            .rfind(|(since, _)| *since <= metadata_version.0);
        latest.map_or(0, |(_, level)| *level)
    }
}

/// Features of Apache Kafka 4.4, in the order in which it writes the levels. `kraft.version` is
/// stored in control records.
pub const SUPPORTED: &[SupportedFeature] = &[
    // Name, lowest level, highest level, and the default levels by metadata version.
    supported(
        METADATA_VERSION,
        MetadataVersion::MIN.0,
        MetadataVersion::LATEST.0,
        &[],
    ),
    supported(ELR_VERSION, 0, 1, &[(IBP_4_1_IV0, 1)]),
    supported(GROUP_VERSION, 0, 1, &[(IBP_4_0_IV0, 1)]),
    supported(SHARE_VERSION, 0, 2, &[(IBP_4_2_IV0, 1), (IBP_4_4_IV0, 2)]),
    supported(STREAMS_VERSION, 0, 1, &[(IBP_4_2_IV1, 1)]),
    supported(TRANSACTION_VERSION, 0, 2, &[(IBP_4_0_IV2, 2)]),
    supported(KRAFT_VERSION, 0, 1, &[(IBP_3_9_IV0, 1)]),
];

const fn supported(
    name: &'static str,
    min: i16,
    max: i16,
    defaults: &'static [(i16, i16)],
) -> SupportedFeature {
    SupportedFeature {
        name,
        min,
        max,
        defaults,
    }
}

/// Returns the supported feature with this name.
pub fn find(name: &str) -> Option<&'static SupportedFeature> {
    SUPPORTED.iter().find(|feature| feature.name == name)
}

/// A level of `metadata.version`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MetadataVersion(pub i16);

impl MetadataVersion {
    /// The first version for production KRaft clusters.
    pub const MIN: Self = Self(IBP_3_3_IV3);
    /// The first version whose records have eligible leader replicas.
    pub const ELR: Self = Self(IBP_4_0_IV1);
    pub const LATEST: Self = Self(IBP_4_4_IV2);
    pub const RANGE: RangeInclusive<i16> = Self::MIN.0..=Self::LATEST.0;

    /// Kafka's name for each level, from [`Self::MIN`] on.
    const NAMES: &[&str] = &[
        "3.3-IV3", "3.4-IV0", "3.5-IV0", "3.5-IV1", "3.5-IV2", "3.6-IV0", "3.6-IV1", "3.6-IV2",
        "3.7-IV0", "3.7-IV1", "3.7-IV2", "3.7-IV3", "3.7-IV4", "3.8-IV0", "3.9-IV0", "4.0-IV0",
        "4.0-IV1", "4.0-IV2", "4.0-IV3", "4.1-IV0", "4.1-IV1", "4.2-IV0", "4.2-IV1", "4.3-IV0",
        "4.4-IV0", "4.4-IV1", "4.4-IV2",
    ];

    /// Parses a version: Kafka's name (`4.3-IV0`), a release (`4.3`, `4.3.1`: the latest version of
    /// that release), or a level.
    pub fn parse(text: &str) -> Option<Self> {
        if let Ok(level) = text.parse::<i16>() {
            return Self::RANGE.contains(&level).then_some(Self(level));
        }

        let index = if text.contains('-') {
            Self::NAMES.iter().rposition(|name| *name == text)?
        } else {
            // The patch number of a release does not affect the metadata version.
            let release = text.split('.').take(2).collect::<Vec<_>>().join(".");
            let is_of_release = |name: &&str| name.split('-').next() == Some(release.as_str());
            Self::NAMES.iter().rposition(is_of_release)?
        };

        let index = i16::try_from(index).ok()?;
        Some(Self(Self::MIN.0 + index))
    }

    /// Returns the release of Apache Kafka that has introduced this version, such as `3.9`.
    pub fn release(self) -> String {
        self.to_string().split('-').take(1).collect()
    }

    /// Nodes may run Apache Kafka 3, which has the migration from ZooKeeper and the topic settings
    /// that 4.0 has removed.
    pub fn is_of_release_3(self) -> bool {
        self.0 < IBP_4_0_IV0
    }

    /// All nodes can read version 4 of committed offsets.
    pub fn has_topic_ids_in_offsets(self) -> bool {
        self.0 >= IBP_3_5_IV0
    }

    /// All nodes know the configs of client metrics (KIP-714).
    pub fn has_client_metrics(self) -> bool {
        self.0 >= IBP_3_7_IV0
    }

    /// Returns the version in which RegisterBrokerRecord is written.
    pub fn register_broker_version(self) -> i16 {
        match self.0 {
            IBP_4_3_IV0.. => 4,
            IBP_3_7_IV2.. => 3,
            IBP_3_4_IV0.. => 2,
            _ => 1,
        }
    }

    /// Returns the version in which PartitionRecord and PartitionChangeRecord are written.
    pub fn partition_version(self) -> i16 {
        match self.0 {
            IBP_4_0_IV1.. => 2,
            IBP_3_7_IV2.. => 1,
            _ => 0,
        }
    }

    /// Returns the version of Fetch requests between brokers.
    pub fn fetch_version(self) -> i16 {
        match self.0 {
            IBP_4_1_IV1.. => 18,
            IBP_3_9_IV0.. => 17,
            IBP_3_7_IV4.. => 16,
            IBP_3_5_IV1.. => 15,
            IBP_3_5_IV0 => 14,
            _ => 13,
        }
    }

    /// Returns whether a downgrade from `self` to `to` loses metadata, because `to` does not
    /// support some of the records in the log.
    pub fn downgrade_loses_metadata(self, to: Self) -> bool {
        // The versions that have changed the records in a way that earlier ones cannot represent.
        const CHANGED_METADATA: &[i16] = &[
            IBP_3_4_IV0,
            IBP_3_5_IV2,
            IBP_3_6_IV1,
            IBP_3_6_IV2,
            IBP_3_7_IV0,
            IBP_3_7_IV2,
            IBP_4_0_IV1,
            IBP_4_3_IV0,
            IBP_4_4_IV1,
            IBP_4_4_IV2,
        ];

        let is_reverted = |level: &i16| to.0 < *level && *level <= self.0;
        CHANGED_METADATA.iter().any(is_reverted)
    }

    /// Partition records contain the log directories of the replicas (KIP-858).
    pub fn has_directories(self) -> bool {
        self.0 >= IBP_3_7_IV2
    }

    /// Partitions can have eligible leader replicas (KIP-966).
    pub fn has_elr(self) -> bool {
        self >= Self::ELR
    }

    /// Brokers report their cordoned log directories.
    pub fn has_cordoned_dirs(self) -> bool {
        self.0 >= IBP_4_3_IV0
    }

    /// The host of an ACL can be an address range (KIP-1276).
    pub fn has_acl_address_ranges(self) -> bool {
        self.0 >= IBP_4_4_IV1
    }

    /// Controllers can be unregistered (KIP-1312).
    pub fn has_controller_unregistration(self) -> bool {
        self.0 >= IBP_4_4_IV2
    }

    /// Shrinking the ISR starts a new leader epoch.
    pub fn isr_shrink_bumps_leader_epoch(self) -> bool {
        self.0 < IBP_3_6_IV0
    }

    /// Controllers write a registration record.
    pub fn has_controller_registration(self) -> bool {
        self.0 >= IBP_3_7_IV0
    }

    /// Several batches can form one metadata transaction.
    pub fn has_transactions(self) -> bool {
        self.0 >= IBP_3_6_IV2
    }

    pub fn has_delegation_tokens(self) -> bool {
        self.0 >= IBP_3_6_IV2
    }

    pub fn has_scram(self) -> bool {
        self.0 >= IBP_3_5_IV2
    }
}

impl fmt::Display for MetadataVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let index = usize::try_from(self.0 - Self::MIN.0).ok();
        match index.and_then(|index| Self::NAMES.get(index)) {
            Some(name) => f.write_str(name),
            None => write!(f, "{}", self.0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_have_kafkas_names() {
        assert_eq!(MetadataVersion::LATEST.to_string(), "4.4-IV2");
        assert_eq!(MetadataVersion(17).to_string(), "3.7-IV2");

        for level in MetadataVersion::RANGE {
            let version = MetadataVersion(level);
            assert_eq!(MetadataVersion::parse(&version.to_string()), Some(version));
            assert_eq!(MetadataVersion::parse(&level.to_string()), Some(version));
        }

        assert_eq!(MetadataVersion::parse("4.2.1"), Some(MetadataVersion(29)));
        assert_eq!(MetadataVersion::parse("3.9"), Some(MetadataVersion(21)));
        assert_eq!(MetadataVersion::parse("2.8"), None);
        assert_eq!(MetadataVersion::parse("34"), None);
    }

    #[test]
    fn the_default_share_version_depends_on_the_metadata_version() {
        let levels = [27, 28, 30, 31, 33].map(|level| {
            find(SHARE_VERSION)
                .unwrap()
                .default_level(MetadataVersion(level))
        });
        assert_eq!(levels, [0, 1, 1, 2, 2]);
    }
}
