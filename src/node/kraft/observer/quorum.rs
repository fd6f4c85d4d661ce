//! Finds the leader of the quorum from the responses of controllers.
//!
//! Epochs only increase, and each epoch has one leader. A controller that is not the leader names
//! the leader in its response, if there is one.
//!
//! The observer fetches from the leader while the leader responds. Otherwise it searches: it asks
//! the *candidates*, which are all controllers that it knows, one after the other.

use ottla_config::Address;
use ottla_metadata::image::Voter;
use ottla_peers::active_controller::Leader;

/// The leader and the epoch as an observer knows them, and the controller to fetch from.
pub(super) struct Quorum {
    epoch: i32,
    leader: Option<Leader>,

    /// Addresses to try if there is no leader or the leader does not respond.
    bootstrap: Vec<Address>,
    /// Addresses of the voters in the metadata log. They are tried after `bootstrap`, whose
    /// controllers may all have been replaced (KIP-853).
    voters: Vec<Address>,
    /// Position of the current candidate in `bootstrap` followed by `voters`. It wraps around.
    candidate_position: usize,
    target: Target,
}

/// The recipient of the next Fetch request.
enum Target {
    Leader(Address),
    /// The leader is unknown, or the last request has failed. The request goes to the current
    /// candidate, which may know a new leader.
    Candidate,
}

/// Effect of a controller's response on the known leader and epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ResponseEffect {
    /// From a controller with an older epoch; the response is ignored.
    Older,
    /// The leader and the epoch were already known.
    Known,
    /// The response has a newer epoch, or names the leader of the current one for the first time.
    Changed,
}

impl Quorum {
    pub fn new(epoch: i32, bootstrap: Vec<Address>) -> Self {
        Self {
            epoch,
            leader: None,
            bootstrap,
            voters: Vec::new(),
            candidate_position: 0,
            target: Target::Candidate,
        }
    }

    pub fn epoch(&self) -> i32 {
        self.epoch
    }

    pub fn leader(&self) -> Option<&Leader> {
        self.leader.as_ref()
    }

    /// Returns the address for the next Fetch request; `None` if no controller is known.
    pub fn fetch_target(&self) -> Option<&Address> {
        match &self.target {
            Target::Leader(address) => Some(address),
            Target::Candidate => self.current_candidate(),
        }
    }

    fn current_candidate(&self) -> Option<&Address> {
        let candidate_count = self.bootstrap.len() + self.voters.len();
        if candidate_count == 0 {
            return None;
        }

        let index = self.candidate_position % candidate_count;
        self.bootstrap.iter().chain(&self.voters).nth(index)
    }

    /// Sets the voters, with the name of the listener on which this node reaches them.
    pub fn set_voters(&mut self, voters: &[Voter], listener: &str) {
        self.voters = voters
            .iter()
            .filter_map(|voter| voter.address(listener))
            .filter(|address| !self.bootstrap.contains(address))
            .collect();
    }

    /// Keeps fetching from an address at which the leader has responded. The address that the
    /// leader announces may be unreachable from this node.
    pub fn keep_controller(&mut self, sender: &Address) {
        self.target = Target::Leader(sender.clone());
    }

    /// Switches to the next controller, because the one at `failed` did not provide metadata.
    pub fn switch_controller(&mut self, failed: &Address) {
        self.target = Target::Candidate;
        self.candidate_position = self.candidate_position.wrapping_add(1);
        if Some(failed) == self.current_candidate() {
            // The next address is the one that has just failed, so skip it. Another attempt there
            // could take the whole request timeout, while the session of this broker runs out.
            self.candidate_position = self.candidate_position.wrapping_add(1);
        }
    }

    /// Processes the leader and the epoch that the node at `sender` has returned, and the leader's
    /// address, if given.
    pub fn update_leader(
        &mut self,
        leader_id: Option<i32>,
        epoch: i32,
        leader_address: Option<Address>,
        sender: &Address,
    ) -> ResponseEffect {
        if epoch < self.epoch {
            return ResponseEffect::Older;
        }

        let names_first_leader = self.leader.is_none() && leader_id.is_some();
        let effect = if epoch > self.epoch || names_first_leader {
            // If the response has no address, try the sender, which may be the leader itself.
            let address = leader_address.unwrap_or_else(|| sender.clone());
            self.epoch = epoch;
            self.leader = leader_id.map(|id| Leader { id, epoch, address });
            ResponseEffect::Changed
        } else {
            if let (Some(id), Some(address)) = (leader_id, leader_address) {
                self.correct_leader_address(id, address);
            }
            ResponseEffect::Known
        };

        // Retry the leader even if the previous request to it failed.
        self.target = match &self.leader {
            Some(leader) => Target::Leader(leader.address.clone()),
            None => Target::Candidate,
        };
        effect
    }

    /// Replaces the address of the known leader, but only during a search. The leader may then have
    /// been unreachable because the controller that first named it had an outdated address.
    fn correct_leader_address(&mut self, id: i32, address: Address) {
        let is_searching = matches!(self.target, Target::Candidate);
        if is_searching
            && let Some(leader) = &mut self.leader
            && leader.id == id
        {
            leader.address = address;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(port: u16) -> Address {
        Address {
            host: "c".to_owned(),
            port,
        }
    }

    fn fail(quorum: &mut Quorum) {
        let failed = quorum.fetch_target().cloned().unwrap();
        quorum.switch_controller(&failed);
    }

    #[test]
    fn the_leader_is_asked_again_after_the_other_controllers_have_named_it() {
        let mut quorum = Quorum::new(3, vec![at(1), at(2), at(3)]);
        quorum.keep_controller(&at(1));
        fail(&mut quorum);

        for follower in [at(2), at(3)] {
            assert_eq!(quorum.fetch_target(), Some(&follower));
            quorum.update_leader(Some(1), 3, Some(at(1)), &follower);
            quorum.switch_controller(&follower);
        }

        assert_eq!(quorum.fetch_target(), Some(&at(1)));
    }

    #[test]
    fn another_controller_is_asked_after_the_leader_has_failed() {
        let mut quorum = Quorum::new(3, vec![at(1), at(2)]);
        quorum.keep_controller(&at(2));
        fail(&mut quorum);
        assert_eq!(quorum.fetch_target(), Some(&at(1)));
    }

    #[test]
    fn the_leader_is_found_and_lost_and_found() {
        let mut quorum = Quorum::new(3, vec![at(1), at(2)]);
        assert_eq!(quorum.fetch_target(), Some(&at(1)));
        fail(&mut quorum);
        assert_eq!(quorum.fetch_target(), Some(&at(2)));

        assert_eq!(
            quorum.update_leader(Some(9), 2, Some(at(9)), &at(2)),
            ResponseEffect::Older
        );

        assert_eq!(
            quorum.update_leader(None, 4, None, &at(2)),
            ResponseEffect::Changed
        );
        assert_eq!((quorum.epoch(), quorum.leader()), (4, None));

        assert_eq!(
            quorum.update_leader(Some(1), 4, Some(at(1)), &at(2)),
            ResponseEffect::Changed
        );
        assert_eq!(quorum.fetch_target(), Some(&at(1)));
        assert_eq!(
            quorum.update_leader(Some(1), 4, Some(at(1)), &at(1)),
            ResponseEffect::Known
        );

        // The leader does not respond, but the other controller still reports it as the leader.
        fail(&mut quorum);
        let sender = quorum.fetch_target().unwrap().clone();
        assert_eq!(
            quorum.update_leader(Some(1), 4, Some(at(1)), &sender),
            ResponseEffect::Known
        );

        assert_eq!(
            quorum.update_leader(Some(2), 5, Some(at(2)), &sender),
            ResponseEffect::Changed
        );
        assert_eq!(quorum.fetch_target(), Some(&at(2)));
    }

    #[test]
    fn a_new_address_of_the_same_leader_is_used() {
        let mut quorum = Quorum::new(0, vec![at(1)]);
        quorum.update_leader(Some(1), 1, Some(at(8)), &at(1));
        fail(&mut quorum);
        quorum.update_leader(Some(1), 1, Some(at(9)), &at(1));
        assert_eq!(quorum.leader().map(|leader| &leader.address), Some(&at(9)));
        assert_eq!(quorum.fetch_target(), Some(&at(9)));
    }

    #[test]
    fn voters_are_tried_if_the_bootstrap_addresses_do_not_respond() {
        let voter = |port: u16| Voter {
            id: port.into(),
            directory_id: ottla_base::Uuid::nil(),
            endpoints: vec![
                ("OTHER".into(), "c".into(), 9),
                ("CONTROLLER".into(), "c".into(), port),
            ],
            kraft_versions: (0, 1),
        };

        let mut quorum = Quorum::new(0, vec![at(1)]);
        quorum.set_voters(&[voter(1), voter(2)], "CONTROLLER");
        for port in [1, 2, 1] {
            assert_eq!(quorum.fetch_target(), Some(&at(port)));
            fail(&mut quorum);
        }
    }

    #[test]
    fn a_recovered_leader_is_used_again() {
        let mut quorum = Quorum::new(0, vec![at(1), at(2)]);
        quorum.update_leader(Some(1), 1, Some(at(1)), &at(1));
        fail(&mut quorum);
        fail(&mut quorum);
        assert_eq!(quorum.fetch_target(), Some(&at(1)));
        quorum.update_leader(Some(1), 1, Some(at(1)), &at(1));
        quorum.candidate_position = 1;
        assert_eq!(quorum.fetch_target(), Some(&at(1)));
    }
}
