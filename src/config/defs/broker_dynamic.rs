//! Broker keys that can only be set dynamically: the replication throttles.
//!
//! A test in [`super`] compares names, types, defaults and ranges with Apache Kafka 4.4.0.

use crate::def::config_defs;

config_defs! { DYNAMIC_ONLY:
    "follower.replication.throttled.rate" Long = "9223372036854775807",
        AtLeast(0), Medium ClusterWide Used,
        "Maximum replication traffic of this broker as a follower of throttled replicas, in bytes per second.";
    "leader.replication.throttled.rate" Long = "9223372036854775807", AtLeast(0), Medium ClusterWide Used,
        "Maximum replication traffic of this broker as the leader of throttled replicas, in bytes per second.";
    "replica.alter.log.dirs.io.max.bytes.per.second" Long = "9223372036854775807",
        AtLeast(0), Medium ClusterWide Used,
        "Maximum bytes per second for moving replicas between log directories.";
}
