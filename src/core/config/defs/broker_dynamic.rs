//! Broker keys that can only be set dynamically: the replication throttles.
//!
//! A test in [`super`] compares names, types, defaults and ranges with Apache Kafka 4.4.0.

use crate::def::config_defs;

config_defs! { DYNAMIC_ONLY for Broker:
    FOLLOWER_REPLICATION_THROTTLED_RATE
        "follower.replication.throttled.rate" Long = "9223372036854775807",
        AtLeast(0), Medium ClusterWide Used,
        "Maximum replication traffic of this broker as a follower of throttled replicas, in bytes \
         per second.";

    LEADER_REPLICATION_THROTTLED_RATE
        "leader.replication.throttled.rate" Long = "9223372036854775807",
        AtLeast(0), Medium ClusterWide Used,
        "Maximum replication traffic of this broker as the leader of throttled replicas, in bytes \
         per second.";

    REPLICA_ALTER_LOG_DIRS_IO_MAX_BYTES_PER_SECOND
        "replica.alter.log.dirs.io.max.bytes.per.second" Long = "9223372036854775807",
        AtLeast(0), Medium ClusterWide Used,
        "Maximum bytes per second for moving replicas between log directories.";
}
