//! Changes of the voter set: a change that the consensus module allows is written to the log and
//! takes effect at once.
//!
//! The request waits until the change is committed, but no longer than the timeout of a request to
//! another controller. Before a voter is added, the leader requests the `kraft.version` levels that
//! it supports. Only one change can be in progress.

use std::time::{Duration, Instant};

use ottla_base::ErrorCode;
use ottla_metadata::Problem;
use ottla_metadata::image::Voter;
use ottla_metadata::raft::{PartitionResponse, ReplicaKey, VOTERS_IN_LOG};
use ottla_storage::batch::control::ControlRecord;
use tokio::sync::oneshot;
use tracing::info;

use super::quorum_member::QuorumMember;
use super::{OpenError, voter_connections};
use crate::metadata_log::store::control_voters;

/// Lowest and highest `kraft.version` that a node supports, or the error if the node did not
/// respond.
pub(super) type Levels = Result<(i16, i16), Problem>;

pub(super) enum VoterChange {
    /// Add this voter. The flag is true if the response waits until the change is committed.
    Add(Voter, bool),
    Remove(ReplicaKey),
    /// Write the voters from the settings to the log.
    Upgrade {
        validate_only: bool,
    },
}

/// A voter change with a pending response.
pub(super) struct Change {
    step: Step,
    until: Instant,
    response_sender: oneshot::Sender<Result<(), Problem>>,
}

enum Step {
    /// Waiting for the new voter to return its supported versions.
    AwaitingVersions(Voter, bool),
    /// The new voters have been written to the log at this offset.
    Written(i64),
}

impl Change {
    /// Returns the time until the change times out.
    pub fn wait(&self) -> Duration {
        self.until.saturating_duration_since(Instant::now())
    }
}

impl QuorumMember {
    /// Handles AddRaftVoter, RemoveRaftVoter and the upgrade of `kraft.version`.
    pub(super) fn change_voters(
        &mut self,
        voter_change: VoterChange,
        response_sender: oneshot::Sender<Result<(), Problem>>,
    ) -> Result<(), OpenError> {
        let others = match voter_change {
            VoterChange::Add(voter, may_wait) => {
                let result = self.request_voter_levels(&voter);
                self.start_change(
                    result.map(|()| Step::AwaitingVersions(voter, may_wait)),
                    response_sender,
                );
                return Ok(());
            }
            VoterChange::Remove(key) => self.quorum.remove_voter(key).map(|voters| (None, voters)),
            VoterChange::Upgrade { validate_only } => {
                let voters = self.quorum.upgrade();
                if validate_only {
                    let _ = response_sender.send(voters.map(drop));
                    return Ok(());
                }
                voters.map(|voters| (Some(VOTERS_IN_LOG), voters))
            }
        };
        let written = match self.check_no_change().and(others) {
            Ok((kraft_version, voters)) => self.write_voters(kraft_version, voters)?,
            Err(problem) => Err(problem),
        };
        self.start_change(written.map(Step::Written), response_sender);
        Ok(())
    }

    fn start_change(
        &mut self,
        first_step: Result<Step, Problem>,
        response_sender: oneshot::Sender<Result<(), Problem>>,
    ) {
        match first_step {
            Ok(step) => {
                let until = Instant::now() + voter_connections::limit(&self.options);
                self.change = Some(Change {
                    step,
                    until,
                    response_sender,
                });
                // If only one voter remains, the change is already committed.
                self.complete_change();
            }
            // The caller may have stopped waiting.
            Err(problem) => drop(response_sender.send(Err(problem))),
        }
    }

    /// Handles the response of the prospective voter, or its failure.
    pub(super) fn handle_levels(
        &mut self,
        key: ReplicaKey,
        levels: Levels,
    ) -> Result<(), OpenError> {
        let is_waiting = |change: &mut Change| matches!(&change.step, Step::AwaitingVersions(voter, _) if ReplicaKey::of(voter) == key);
        let Some(mut change) = self.change.take_if(is_waiting) else {
            return Ok(());
        };
        let Step::AwaitingVersions(voter, may_wait) = change.step else {
            return Ok(());
        };
        let voters = levels.and_then(|kraft_versions| {
            let voter = Voter {
                kraft_versions,
                ..voter
            };
            self.quorum.add_voter(self.now(), voter)
        });
        let written = match voters {
            Ok(voters) => self.write_voters(None, voters)?,
            Err(problem) => Err(problem),
        };
        match written {
            Ok(offset) if may_wait => {
                change.step = Step::Written(offset);
                self.change = Some(change);
                self.complete_change();
            }
            done => drop(change.response_sender.send(done.map(drop))),
        }
        Ok(())
    }

    /// Completes the pending voter change if it is committed.
    pub(super) fn complete_change(&mut self) {
        let high_watermark = self.quorum.high_watermark();
        let is_committed = |change: &Change| matches!(change.step, Step::Written(offset) if Some(offset) < high_watermark);
        if self.change.as_ref().is_some_and(is_committed) {
            self.end_change(Ok(()));
        }
    }

    pub(super) fn time_out_change(&mut self) {
        if self
            .change
            .as_ref()
            .is_some_and(|change| change.wait().is_zero())
        {
            self.end_change(Err(Problem::new(ErrorCode::RequestTimedOut, "")));
        }
    }

    pub(super) fn end_change(&mut self, result: Result<(), Problem>) {
        if let Some(change) = self.change.take() {
            // The caller may have stopped waiting.
            let _ = change.response_sender.send(result);
        }
    }

    fn check_no_change(&self) -> Result<(), Problem> {
        match &self.change {
            None => Ok(()),
            Some(_) => Err(Problem::new(
                ErrorCode::RequestTimedOut,
                "Request timed out waiting for leader to handle previous voter change request",
            )),
        }
    }

    fn request_voter_levels(&mut self, voter: &Voter) -> Result<(), Problem> {
        self.quorum.check_new_voter(voter)?;
        self.check_no_change()?;
        if let Err(why) = &self.options.controllers {
            let message = format!("Failed to connect to the controller: {why}");
            return Err(Problem::new(ErrorCode::InvalidRequest, message));
        }
        if let Some(address) = self.quorum.listener_of(voter) {
            let key = ReplicaKey::of(voter);
            self.connections
                .request_levels(&self.options, &self.events, &address, key);
        }
        Ok(())
    }

    /// Updates the endpoints and supported versions that a voter has sent to the leader of `epoch`.
    pub(super) fn update_voter(
        &mut self,
        epoch: i32,
        voter: Voter,
    ) -> Result<PartitionResponse, OpenError> {
        let id = voter.id;
        if let Err(error) = self.quorum.check_leader(epoch) {
            return Ok(self.quorum.partition_response_to(id, error));
        }
        let updated = self.check_no_change();
        let error = match updated.and_then(|()| self.quorum.update_voter(self.now(), voter)) {
            Ok((voters, actions)) => {
                self.perform(actions)?;
                match voters
                    .map(|voters| self.write_voters(None, voters))
                    .transpose()?
                {
                    None | Some(Ok(_)) => ErrorCode::None,
                    Some(Err(problem)) => problem.code,
                }
            }
            Err(Problem { code, message }) => {
                info!(id, message, "voter update rejected");
                code
            }
        };
        Ok(self.quorum.partition_response_to(id, error))
    }

    /// Writes the voters, preceded by the `kraft.version` if it changes. Returns the offset of the
    /// voters record.
    fn write_voters(
        &mut self,
        kraft_version: Option<i16>,
        voters: Vec<Voter>,
    ) -> Result<Result<i64, Problem>, OpenError> {
        let Some(active) = &mut self.active else {
            return Ok(Err(not_leader()));
        };
        let ids: Vec<i32> = voters.iter().map(|voter| voter.id).collect();
        let version = kraft_version.map(ControlRecord::KRaftVersion);
        let record = ControlRecord::KRaftVoters(control_voters(&voters));
        let records: Vec<_> = version.into_iter().chain([record]).collect();
        let mut offset = active.append_control(&records, self.options.clock.now_ms())?;
        if let Some(version) = kraft_version {
            self.quorum.kraft_version_appended(offset, version);
            offset += 1;
        }
        info!(offset, voters = ?ids, "voter set changed");
        active.propose(Vec::new(), Vec::new());
        let actions = self.quorum.voters_appended(self.now(), offset, voters);
        self.perform(actions)?;
        let actions = self.sync()?;
        self.perform(actions)?;
        self.publish_leader();
        Ok(Ok(offset))
    }
}

/// Like Apache Kafka, returns only the error code, without a message.
pub(super) fn not_leader() -> Problem {
    Problem::new(ErrorCode::NotLeaderOrFollower, "")
}
