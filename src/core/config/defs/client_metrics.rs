//! Keys of client-metrics subscriptions (KIP-714).
//!
//! A test in [`super`] compares names, types, defaults and ranges with Apache Kafka 4.4.0.

use crate::def::config_defs;

config_defs! { CLIENT_METRICS for ClientMetrics:
    INTERVAL_MS
        "interval.ms" Int = "300000",
        Any, Medium ClusterWide Used,
        "Interval at which matching clients push their metrics, from 100 ms to one hour.";

    MATCH
        "match" List = "",
        Distinct, Medium ClusterWide Used,
        "Clients that the subscription applies to, as `property=pattern` pairs that must all \
         match. Empty matches all clients.";

    METRICS
        "metrics" List = "",
        Distinct, Medium ClusterWide Used,
        "Prefixes of the requested metric names. `*` requests all metrics, an empty list none.";
}
