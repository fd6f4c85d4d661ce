//! What consumer groups (KIP-848), share groups (KIP-932) and streams groups (KIP-1071) have in
//! common, like Kafka's `ModernGroup`: the coordinator assigns partitions or tasks, and members
//! receive changes with the responses to their heartbeats.
//!
//! There are three epochs. The **group epoch** is incremented when the subscriptions or the
//! subscribed topics change. The **assignment epoch** is the group epoch for which the target
//! assignment was computed. The **member epoch** is that of the assignment that a member has
//! reached. Every heartbeat updates the member, then the group epoch, then the target assignment,
//! and then moves the member towards its target. These steps are in `consumer`, `share` and
//! `streams`. Reading order:
//!
//! - `group`, `member`: the state of a group; `GroupType`: what distinguishes the three group
//!   types.
//! - `static_members`: members with an instance id, in consumer and streams groups.
//! - `groups`: the groups of one type, and the replay of their records.
//! - `timers`: session and rebalance timeouts; `pending_write`: writes the changes of a group;
//!   `shard`: settings and topics of groups.
//! - `executor`: keeps large assignments off the reactor threads.
//! - [`topics`]: topic metadata; `metadata_hash`: detects changes of the subscribed topics;
//!   [`assignment`]: sets of partitions.

pub mod assignment;
mod executor;
pub(crate) mod group;
mod groups;
pub(crate) mod member;
pub(crate) mod metadata_hash;
pub(crate) mod pending_write;
mod shard;
mod static_members;
mod timers;
pub mod topics;

pub use executor::AssignorExecutor;
pub(crate) use group::{GroupState, GroupType, ModernGroup};
pub(crate) use groups::ModernGroups;
pub(crate) use member::{JOIN_EPOCH, LEAVE_EPOCH, Member, MemberState, member_key};
pub(crate) use pending_write::GroupOutcome;
pub(crate) use static_members::LEAVE_STATIC_EPOCH;
pub(crate) use timers::{MemberTimers, TIMER_RETRY_MS, Wait};
