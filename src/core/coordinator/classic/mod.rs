//! Groups of the classic protocol: members join, the leader computes the assignment, all members
//! sync.
//!
//! ```text
//!                   Empty ◄──────────────────────┐
//!                     │ a member joins           │ no members are left
//!                     ▼                          │
//!   ┌───────► PreparingRebalance ────────────────┘
//!   │                 │ all members have joined, or the rebalance timeout expires
//!   │                 ▼
//!   ├──────── CompletingRebalance
//!   │                 │ the leader's assignment is committed
//!   │                 ▼
//!   └───────────── Stable
//!   a member joins, leaves or fails
//! ```
//!
//! [`group`] contains the state and its invariants. [`transitions`] contains the transitions
//! between the phases. Each request type has its own file.

mod describe;
pub(crate) mod group;
mod heartbeat;
mod join;
mod leave;
mod member;
mod record;
pub(crate) mod replace;
pub(crate) mod sync;
pub(crate) mod transitions;

pub(crate) use group::{ClassicGroup, State};
pub(crate) use member::Member as ClassicMember;
