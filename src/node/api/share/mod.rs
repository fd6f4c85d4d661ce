//! Share groups (KIP-932): members, offsets, fetching and acknowledging records, and the
//! share-partition state that brokers store for each other. One file per API.

pub mod acknowledgements;
pub mod alter_share_group_offsets;
mod common;
pub mod delete_share_group_offsets;
pub mod delete_share_group_state;
pub mod describe_share_group_offsets;
pub mod initialize_share_group_state;
pub mod member;
pub mod read_share_group_state;
pub mod read_share_group_state_summary;
pub mod sessions;
pub mod share_acknowledge;
pub mod share_fetch;
mod share_fetch_read;
mod share_fetch_response;
pub mod share_group_describe;
pub mod share_group_heartbeat;
mod states;
pub mod write_share_group_state;

pub(super) use common::delete_group_states;
pub use sessions::ShareFetchState;
