//! Share groups (KIP-932): members share partitions, and each record is acquired by one member at a
//! time.
//!
//! The coordinator assigns partitions to members; several members may read the same partition. Only
//! the partition leader knows which member has acquired which records. The share coordinator
//! persists the state that must survive a leader change: see [`crate::share_state`]. A partition is
//! assigned after this state has been initialized.
//!
//! - [`member`], [`states`], [`group`]: what share groups have in addition to other [modern
//!   groups](crate::modern_group).
//! - `assignor`: the target assignment.
//! - `heartbeat`: member requests; `offsets`: administrator requests.
//! - `shard`: the entry point for heartbeats; `replay`: applies committed records; `admin`:
//!   describes groups and removes members.

mod admin;
mod assignor;
pub(crate) mod group;
mod heartbeat;
mod member;
mod offsets;
mod replay;
mod shard;
mod states;

pub(crate) use admin::removal;
pub(crate) use group::Share;
