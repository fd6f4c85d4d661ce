//! Hands over the leadership of the quorum if this node has no file descriptors, and therefore
//! cannot accept the connections of brokers (decision 25).
//!
//! The leader does not resign, because a voter without file descriptors cannot store a vote. If the
//! other voters were at their limit too, the quorum would have no leader at all.
//!
//! Instead, the leader *offers* the leadership: it sends EndQuorumEpoch, but continues to lead.
//! Only voters with spare file descriptors then start or grant a pre-vote, so the leader changes
//! only if they are a majority.

use std::time::{Duration, Instant};

use ottla_base::retry::has_spare_descriptors;
use tracing::warn;

use super::OpenError;
use super::quorum_member::QuorumMember;

/// Interval between checks, and therefore between offers. A voter does not fetch during a pre-vote,
/// so the interval must leave it time to fetch again after a failed one.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Result of the last check for spare file descriptors.
#[derive(Default)]
pub(super) struct DescriptorCheck {
    checked_at: Option<Instant>,
    has_failed: bool,
}

impl QuorumMember {
    /// Offers the leadership to the other voters if two consecutive checks find no spare file
    /// descriptors.
    pub(super) fn check_descriptors_if_due(&mut self) -> Result<(), OpenError> {
        // Only a leader with other voters can hand over. The reset keeps a failed check from
        // counting in a later leadership.
        if self.active.is_none() || self.is_only_voter() {
            self.descriptors = DescriptorCheck::default();
            return Ok(());
        }
        if let Some(checked_at) = self.descriptors.checked_at
            && checked_at.elapsed() < CHECK_INTERVAL
        {
            return Ok(());
        }

        let had_failed = self.descriptors.has_failed;
        self.descriptors = DescriptorCheck {
            checked_at: Some(Instant::now()),
            has_failed: !has_spare_descriptors(),
        };

        // The offer waits for the second failed check, so that the broker of this node has time to
        // hand over its partitions first.
        if had_failed && self.descriptors.has_failed {
            warn!("too many open files; asking the other voters to elect a new quorum leader");
            let actions = self.quorum.offer_leadership(self.now());
            return self.perform(actions);
        }

        // An offer is sent when no file descriptor is left for a new connection, so the connections
        // to the voters must be open in advance.
        for address in self.other_voter_addresses() {
            self.connections.keep_open(&self.options, &address);
        }
        Ok(())
    }
}
