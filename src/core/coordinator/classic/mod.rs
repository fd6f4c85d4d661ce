//! Groups of the classic protocol: members join, the leader computes the assignment, all members
//! sync.
//!
//! ```text
//!                 join                      all joined, or timeout             leader syncs, committed
//!   Empty ───────────────► PreparingRebalance ──────────────► CompletingRebalance ──────────────► Stable
//!     ▲                        │        ▲                             │                              │
//!     └── no members left ─────┘        └── join, leave, failure ─────┴──────────────────────────────┘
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
