//! The balancer's input: a cluster as the Admin API describes it.
//!
//! A *directive* is a dynamic broker config in which the balancer keeps its state, such as a
//! request to drain a broker or a note that a node is in maintenance.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::Uuid;
use ottla_config::balancer::{BalancerSettings, Directive};

/// One observation of the brokers, the topics and the balancer's configs.
#[derive(Clone, Debug, Default)]
pub struct Cluster {
    /// All registered brokers, including fenced ones. Partitions may also list brokers that are not
    /// registered.
    pub brokers: BTreeMap<i32, Broker>,
    /// All topics, including internal ones.
    pub topics: Vec<Topic>,

    /// The directives among the cluster-wide defaults, without maintenance that has expired.
    pub directives: BTreeSet<Directive>,
    pub settings: BalancerSettings,
    /// The other cluster-wide dynamic defaults. The balancer does not override a throttle rate
    /// among them.
    pub defaults: BTreeMap<String, String>,
    /// Whether `metadata.version` supports `cordoned.log.dirs` (KIP-1066).
    pub supports_cordon: bool,
}

/// A registered broker.
#[derive(Clone, Debug, Default)]
pub struct Broker {
    pub rack: Option<String>,
    pub is_fenced: bool,
    /// False for a broker of Apache Kafka. A cluster has both kinds during a migration.
    pub is_ottla: bool,
    /// A write to a log directory has not returned for several seconds.
    pub has_hanging_disk: bool,
    /// `ottla.broker.max.replicas`; `None` if it is unknown.
    pub replicas_max: Option<usize>,
    /// Empty if the broker has not responded.
    pub dirs: Vec<LogDir>,
    /// Dynamic configs of this broker, without defaults. Hidden values are empty. `None` if the
    /// broker has not responded.
    pub configs: Option<BTreeMap<String, String>>,
}

/// A log directory of a broker.
#[derive(Clone, Debug, Default)]
pub struct LogDir {
    /// The absolute path, as DescribeLogDirs reports it.
    pub path: String,
    /// The entry of `log.dirs`, if it is known.
    pub configured_path: Option<String>,
    /// Size of the file system; 0 if it is unknown.
    pub total_bytes: u64,
    pub usable_bytes: u64,
    /// The directory rejects writes. It may still have free bytes, but lack inodes or file
    /// descriptors.
    pub is_full: bool,
    pub is_cordoned: bool,
    pub is_offline: bool,
}

#[derive(Clone, Debug, Default)]
pub struct Topic {
    pub id: Uuid,
    pub name: String,
    /// `min.insync.replicas`
    pub min_isr: usize,
    /// `leader.replication.throttled.replicas`; empty if it is not set.
    pub throttled_leaders: String,
    /// `follower.replication.throttled.replicas`
    pub throttled_followers: String,
    pub partitions: Vec<Partition>,
}

/// A partition with its replicas, from the metadata and DescribeLogDirs.
#[derive(Clone, Debug, Default)]
pub struct Partition {
    pub index: i32,
    /// In the order of the metadata, including those that a reassignment adds or removes.
    pub replicas: Vec<Replica>,
    pub leader: Option<i32>,
    /// `None` if the leader does not report it. The balancer then estimates it from the growth of
    /// the log.
    pub traffic: Option<Traffic>,
}

/// Client traffic of a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    pub produced_bytes_per_s: u64,
    pub consumed_bytes_per_s: u64,
}

/// The state of a partition on one broker.
#[derive(Clone, Debug, Default)]
pub struct Replica {
    pub broker: i32,
    pub is_in_sync: bool,
    /// The broker is fenced, or the log directory of the replica has failed.
    pub is_offline: bool,
    /// The running reassignment adds this replica.
    pub is_adding: bool,
    /// The running reassignment removes this replica.
    pub is_removing: bool,
    /// The broker reports damage in this replica that it has not repaired yet.
    pub is_damaged: bool,
    /// `None` if the broker has not reported it.
    pub log: Option<Log>,
    /// The copy in another log directory of the same broker, while the replica moves there.
    pub future_log: Option<Log>,
}

/// Location and size of the log of a replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Log {
    /// Index in [`Broker::dirs`].
    pub dir: usize,
    pub size_bytes: u64,
}

impl LogDir {
    /// Returns the path for `cordoned.log.dirs`, which accepts only the spelling of `log.dirs`.
    pub fn cordon_path(&self) -> &str {
        self.configured_path.as_ref().unwrap_or(&self.path)
    }
}

impl Partition {
    pub fn is_reassigning(&self) -> bool {
        self.replicas
            .iter()
            .any(|replica| replica.is_adding || replica.is_removing)
    }

    /// Returns the brokers of all replicas, including those that are being added or removed.
    pub fn brokers(&self) -> Vec<i32> {
        self.replicas.iter().map(|replica| replica.broker).collect()
    }

    /// Returns the replicas after the running reassignment.
    pub fn target_replicas(&self) -> Vec<i32> {
        self.replicas
            .iter()
            .filter(|replica| !replica.is_removing)
            .map(|replica| replica.broker)
            .collect()
    }

    /// Returns the size of the largest replica, or 0 if none is known.
    pub fn size_bytes(&self) -> u64 {
        let logs = self.replicas.iter().filter_map(|replica| replica.log);
        logs.map(|log| log.size_bytes).max().unwrap_or(0)
    }
}
