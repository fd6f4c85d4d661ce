//! Online migration of groups between the classic and the consumer protocol.
//!
//! ```text
//!                  a member of the consumer protocol joins
//!   classic group ──────────────────────────────────────────────► consumer group, in which
//!                 ◄────────────────────────────────────────────── some members are still classic
//!                  only members of the classic protocol are left
//! ```
//!
//! The conversion is one batch of records: tombstones of the old group, followed by the new group.
//! Generations and epochs continue from the previous value, so members only see a rebalance. A
//! group with members of both protocols is a consumer group, and this module handles its classic
//! members: heartbeat responses request a rejoin, JoinGroup corresponds to a heartbeat of the
//! consumer protocol, and SyncGroup returns the resulting assignment.

mod downgrade;
mod join;
mod requests;
mod upgrade;

pub(crate) use downgrade::Downgraded;
pub(super) use downgrade::{can_downgrade_without, downgrade};
pub(super) use upgrade::upgrade;

/// `group.consumer.migration.policy`: allowed conversions of groups with members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MigrationPolicy {
    Disabled,
    Upgrade,
    Downgrade,
    #[default]
    Bidirectional,
}

impl MigrationPolicy {
    /// Parses the value of the setting; case-insensitive.
    pub fn by_name(name: &str) -> Option<Self> {
        let policies = [
            ("disabled", Self::Disabled),
            ("upgrade", Self::Upgrade),
            ("downgrade", Self::Downgrade),
            ("bidirectional", Self::Bidirectional),
        ];
        policies
            .into_iter()
            .find(|(policy_name, _)| policy_name.eq_ignore_ascii_case(name))
            .map(|(_, policy)| policy)
    }

    /// Returns whether a classic group with members may become a consumer group.
    pub fn allows_upgrade(self) -> bool {
        matches!(self, Self::Upgrade | Self::Bidirectional)
    }

    /// Returns whether a consumer group with members may become a classic group.
    pub fn allows_downgrade(self) -> bool {
        matches!(self, Self::Downgrade | Self::Bidirectional)
    }
}
