//! Kafka Streams groups (KIP-1071): the coordinator stores the application's topology, requests the
//! creation of its internal topics, and assigns its tasks.
//!
//! [`modern_group`](crate::modern_group) describes the epochs and contains what these groups have
//! in common with consumer and share groups. Reading order:
//!
//! - [`tasks`]: tasks and their assignment; `topology`: the topology as the application sends it.
//! - `configure`: the topology applied to the existing topics: number of tasks, and missing
//!   internal topics.
//! - `member`, `group`: the state. It is derived from records, except for `group::VolatileState`.
//! - `assignor`: the target assignment of a group; [`task_offsets`]: the local state that members
//!   report.
//! - `reconcile`: a member's next step towards its target.
//! - `heartbeat`: one step of a group on behalf of one member; `endpoints`: partitions by process,
//!   for queries.
//! - `shard`: the entry point for requests and timers; `replay`: applies committed records.
//! - `commit`: checks of offset commits and fetches; `admin`: describe.
//!
//! As in Kafka 4.4, the assignor creates no warm-up tasks, and source topics by regular expression
//! are not supported.

mod admin;
mod assignor;
mod commit;
mod configure;
mod endpoints;
pub(crate) mod group;
mod heartbeat;
pub(crate) mod member;
mod reconcile;
mod replay;
mod shard;
pub mod task_offsets;
pub mod tasks;
mod topology;

pub(crate) use admin::removal;
pub use assignor::ASSIGNOR_NAME;
pub(crate) use group::Streams;
pub(crate) use replay::group_of;
pub(crate) use topology::check as check_topology;
