//! Consumer groups, Kafka Streams groups, and their committed offsets. One file per API.

pub(super) mod commit_topics;
pub(super) mod common;
pub mod consumer_group_describe;
pub mod consumer_group_heartbeat;
pub mod coordinated;
pub mod delete_groups;
pub mod describe_groups;
pub mod find_coordinator;
pub mod group_lag;
pub mod heartbeat;
pub mod join_group;
pub mod leave_group;
pub mod list_groups;
pub mod offset_commit;
pub mod offset_delete;
pub mod offset_fetch;
pub mod streams_group_describe;
pub mod streams_group_heartbeat;
pub mod streams_group_topology_description_update;
pub mod sync_group;
