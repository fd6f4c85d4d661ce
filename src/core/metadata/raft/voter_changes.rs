//! Changes of the voters (KIP-853): the rules of AddRaftVoter, RemoveRaftVoter and UpdateRaftVoter,
//! and of the upgrade from static voters (`controller.quorum.voters`) to voters in the log. The
//! functions return the new set of voters, which the leader has to append as a record. A request
//! completes when that record is committed.
//!
//! The majorities before and after a change must have a voter in common. Therefore only one voter
//! changes at a time, after the previous change is committed. A new leader must first commit a
//! record of its own epoch.

use ottla_base::ErrorCode;

use super::states::State;
use super::voters::is_same;
use super::{Action, Now, Quorum, ReplicaKey};
use crate::Problem;
use crate::image::Voter;

/// As in Kafka, a replica can become a voter if it has caught up at some time and has fetched
/// within the last hour.
const FOLLOWED_WITHIN_MS: i64 = 3_600_000;
/// First `kraft.version` that stores the voters in the log.
pub const VOTERS_IN_LOG: i16 = 1;

impl Quorum {
    /// AddRaftVoter (80): validates the new voter before its supported levels of `kraft.version`
    /// are requested from it.
    pub fn check_new_voter(&self, voter: &Voter) -> Result<(), Problem> {
        self.check_is_leader()?;
        self.check_key_and_endpoint(voter, "Add")?;
        self.check_voters_may_change("adding")?;

        if self.voters().iter().any(|other| other.id == voter.id) {
            let key = ReplicaKey::of(voter);
            let voters = self.format_voters();
            let message =
                format!("The voter id for {key} is already part of the set of voters [{voters}].");
            return Err(Problem::new(ErrorCode::DuplicateVoter, message));
        }
        Ok(())
    }

    /// AddRaftVoter (80): returns the voters including the new one.
    pub fn add_voter(&self, now: Now, voter: Voter) -> Result<Vec<Voter>, Problem> {
        self.check_new_voter(&voter)?;
        self.check_levels(&voter)?;

        let key = ReplicaKey::of(&voter);
        if !self.has_caught_up(&key, now.ms) {
            let message =
                format!("Aborted add voter operation for {key} since it is lagging behind");
            return Err(retriable(&message));
        }

        let mut voters = self.voters().to_vec();
        voters.push(voter);
        Ok(voters)
    }

    /// RemoveRaftVoter (81): returns the voters without this one. A leader that removes itself
    /// remains leader until the change is committed, and then resigns.
    pub fn remove_voter(&self, key: ReplicaKey) -> Result<Vec<Voter>, Problem> {
        self.check_is_leader()?;
        if !is_valid_key(&key) {
            return Err(invalid_voter("Remove"));
        }
        self.check_voters_may_change("removing")?;

        let mut voters = self.voters().to_vec();
        voters.retain(|voter| ReplicaKey::of(voter) != key);

        // The last voter cannot be removed.
        let is_unknown = voters.len() == self.voters().len();
        if is_unknown || voters.is_empty() {
            let message = format!(
                "Cannot remove voter {key} from the set of voters [{}]",
                self.format_voters()
            );
            return Err(Problem::new(ErrorCode::VoterNotFound, message));
        }
        Ok(voters)
    }

    /// UpdateRaftVoter (82): changes the addresses or supported levels of a voter. Returns the new
    /// voters to append to the log, or `None` if there is nothing to append, and the actions for
    /// the caller.
    ///
    /// Static voters (`kraft.version` 0) are not stored in the log. Each of them sends
    /// UpdateRaftVoter to the leader, which keeps the data in memory for [`Quorum::upgrade`].
    pub fn update_voter(
        &mut self,
        now: Now,
        voter: Voter,
    ) -> Result<(Option<Vec<Voter>>, Vec<Action>), Problem> {
        self.set_now(now);

        let current = self.check_update(&voter)?.clone();

        // Like a fetch, the request shows that the voter is alive and follows this leader.
        self.mark_voter_alive(Some(ReplicaKey::of(&current)));

        let has_static_voters = self.kraft_version() < VOTERS_IN_LOG;
        if has_static_voters && let State::Leader(leading) = &mut self.state {
            replace(&mut leading.announced_voters, &voter);
            return Ok((None, self.report()));
        }

        let has_changed = !is_same(&current, &voter);
        let voters_to_append = has_changed.then(|| self.voters_with(&voter));
        Ok((voters_to_append, self.report()))
    }

    /// Validates an UpdateRaftVoter request, and returns the current entry of the voter.
    fn check_update(&self, voter: &Voter) -> Result<&Voter, Problem> {
        self.check_is_leader()?;
        self.check_key_and_endpoint(voter, "Update")?;

        if self.kraft_version() < VOTERS_IN_LOG {
            // Static voters have no previous change to wait for. The leader only must have
            // committed a record of its epoch.
            self.established_high_watermark()?;
        } else {
            self.check_voters_may_change("updating")?;
        }
        self.check_levels(voter)?;

        self.history.voter(&ReplicaKey::of(voter)).ok_or_else(|| {
            let message = format!("Node {} with this directory is not a voter.", voter.id);
            Problem::new(ErrorCode::VoterNotFound, message)
        })
    }

    /// Upgrades `kraft.version` from 0 to 1: returns the voters to write after the KRaftVersion
    /// record. All voters must have sent UpdateRaftVoter before.
    pub fn upgrade(&self) -> Result<Vec<Voter>, Problem> {
        self.established_high_watermark()?;
        let State::Leader(leading) = &self.state else {
            return Err(not_leader());
        };
        if self.kraft_version() >= VOTERS_IN_LOG {
            let message = "kraft.version is 1 already.";
            return Err(Problem::new(ErrorCode::InvalidUpdateVersion, message));
        }

        for voter in &leading.announced_voters {
            // A static voter has no directory id until it has sent UpdateRaftVoter.
            if voter.directory_id.is_nil() || !supports(voter, VOTERS_IN_LOG) {
                let message = format!(
                    "Invalid upgrade of kraft.version to 1 because not all of the voters support \
                     it: {} has not reported its versions",
                    ReplicaKey::of(voter)
                );
                return Err(Problem::new(ErrorCode::InvalidUpdateVersion, message));
            }
        }
        Ok(leading.announced_voters.clone())
    }

    /// Returns the `kraft.version` and the voters for the first batch of a new leader, if they are
    /// missing in the log or this node's entry is outdated.
    pub(super) fn quorum_to_write(&self) -> Option<(i16, Vec<Voter>)> {
        let version = self.kraft_version();
        if version < VOTERS_IN_LOG {
            return None;
        }

        let me = &self.settings.me;
        let entry = self.history.voter(&self.me);
        let is_outdated = entry.is_some_and(|entry| !is_same(entry, me));
        let is_in_log = self.history.voters_offset().is_some();
        if is_in_log && !is_outdated {
            return None;
        }

        Some((version, self.voters_with(me)))
    }

    /// Returns the voters with this one replaced.
    pub(super) fn voters_with(&self, voter: &Voter) -> Vec<Voter> {
        let mut voters = self.voters().to_vec();
        replace(&mut voters, voter);
        voters
    }

    /// Checks that the voters are in the log, and that their previous change is committed. `doing`
    /// is the verb for the error message.
    fn check_voters_may_change(&self, doing: &str) -> Result<(), Problem> {
        let high_watermark = self.established_high_watermark()?;

        let kraft_version = self.kraft_version();
        if kraft_version < VOTERS_IN_LOG {
            let message = format!(
                "Cluster doesn't support {doing} voter because the kraft.version feature is \
                 {kraft_version}"
            );
            return Err(Problem::new(ErrorCode::UnsupportedVersion, message));
        }

        // Voters without an offset come from formatting. The leader's first batch writes them to
        // the log, so they count as an uncommitted change too.
        match self.history.voters_offset() {
            Some(offset) if offset < high_watermark => Ok(()),
            _ => Err(retriable(
                "Request timed out waiting for voters to commit the latest voter change",
            )),
        }
    }

    /// Returns the high watermark, if this leader has established one in its epoch.
    fn established_high_watermark(&self) -> Result<i64, Problem> {
        let State::Leader(leading) = &self.state else {
            return Err(not_leader());
        };

        let message = "Request timed out waiting for leader to establish HWM and fence previous \
                       voter changes";
        leading.high_watermark.ok_or_else(|| retriable(message))
    }

    fn check_is_leader(&self) -> Result<(), Problem> {
        if !self.is_leader() {
            return Err(not_leader());
        }
        Ok(())
    }

    /// Checks that the voter has a node id, a directory id, and an endpoint for the listener that
    /// the controllers use. `request` is the name for the error message.
    fn check_key_and_endpoint(&self, voter: &Voter, request: &str) -> Result<(), Problem> {
        if !is_valid_key(&ReplicaKey::of(voter)) {
            return Err(invalid_voter(request));
        }

        if self.listener_of(voter).is_none() {
            let listener = &self.settings.listener;
            let message = format!(
                "{request} voter request didn't include the endpoint for the default listener \
                 {listener}"
            );
            return Err(Problem::new(ErrorCode::InvalidRequest, message));
        }
        Ok(())
    }

    /// Checks that the voter supports the finalized `kraft.version`.
    fn check_levels(&self, voter: &Voter) -> Result<(), Problem> {
        let finalized = self.kraft_version();
        if supports(voter, finalized) {
            return Ok(());
        }

        let (min, max) = voter.kraft_versions;
        let message = format!(
            "{} supports kraft.version {min} to {max}, and {finalized} is the finalized version",
            ReplicaKey::of(voter)
        );
        Err(Problem::new(ErrorCode::InvalidRequest, message))
    }

    fn format_voters(&self) -> String {
        let names: Vec<String> = self.history.keys().map(|key| key.to_string()).collect();
        names.join(", ")
    }

    /// Returns whether the replica has caught up at some time, and has fetched recently.
    fn has_caught_up(&self, key: &ReplicaKey, now_ms: i64) -> bool {
        let State::Leader(leading) = &self.state else {
            return false;
        };

        let progress = leading.followers.get(key);
        let Some(progress) = progress else {
            return false;
        };
        progress.last_caught_up_ms.is_some() && now_ms - progress.last_fetch_ms < FOLLOWED_WITHIN_MS
    }
}

fn supports(voter: &Voter, kraft_version: i16) -> bool {
    let (min, max) = voter.kraft_versions;
    (min..=max).contains(&kraft_version)
}

/// Replaces the entry that has the id of `voter`, if there is one.
fn replace(voters: &mut [Voter], voter: &Voter) {
    if let Some(current) = voters.iter_mut().find(|current| current.id == voter.id) {
        current.clone_from(voter);
    }
}

/// With `kraft.version` 1 a voter is identified by its node id and directory id.
fn is_valid_key(key: &ReplicaKey) -> bool {
    key.id >= 0 && !key.directory_id.is_nil()
}

fn invalid_voter(request: &str) -> Problem {
    let message = format!("{request} voter request didn't include a valid voter");
    Problem::new(ErrorCode::InvalidRequest, message)
}

/// Returns REQUEST_TIMED_OUT, after which the client can send the request again.
fn retriable(message: &str) -> Problem {
    Problem::new(ErrorCode::RequestTimedOut, message)
}

fn not_leader() -> Problem {
    Problem::new(ErrorCode::NotLeaderOrFollower, "")
}
