//! Consumer groups with the new protocol (KIP-848). [`modern_group`](crate::modern_group) describes
//! the epochs and contains what these groups have in common with share and streams groups. Reading
//! order:
//!
//! - `member`, `group`: the state that only consumer groups have, and the conversion of members to
//!   and from records.
//! - `assignor`: the target assignment of a whole group.
//! - `reconcile`: the next step of a member towards its target assignment. A partition is assigned
//!   to another member only after it was revoked.
//! - [`regex`]: subscriptions by regular expression; `regex_refresh`: schedule for resolving them.
//! - `member_update`: processing of one request of a member.
//! - `heartbeat`, `leave`: requests of members; `shard`: calls them; `replay`: loads the groups
//!   from the log.
//! - [`migration`]: members with the classic protocol in consumer groups, and conversion between
//!   classic and consumer groups.
//! - `commit`: checks for committing and fetching offsets; `admin`: describe.

mod admin;
mod assignor;
mod commit;
pub(crate) mod group;
mod heartbeat;
mod leave;
pub(crate) mod member;
mod member_update;
pub mod migration;
mod reconcile;
pub mod regex;
pub(crate) mod regex_refresh;
mod replay;
mod shard;

pub(crate) use admin::named;
pub use assignor::Assignor;
pub(crate) use commit::has_no_member;
pub(crate) use group::{Consumer, ConsumerGroup};
pub use migration::MigrationPolicy;
