//! Traffic of the partitions, for the metrics and the balancer.

pub(crate) mod topic_metrics;
pub(crate) mod traffic_average;
