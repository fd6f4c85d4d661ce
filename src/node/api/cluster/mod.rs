//! Cluster APIs for clients: versions, brokers, quorum and features. One file per API.

pub mod api_versions;
pub mod describe_cluster;
pub mod describe_quorum;
pub mod unregister_broker;
pub mod unregister_controller;
pub mod update_features;
