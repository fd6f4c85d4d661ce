//! Changes of the voter set: a change that the consensus module allows is written to the log and
//! takes effect at once.
//!
//! The request waits until the change is committed, but no longer than the timeout of a request to
//! another controller. Before a voter is added, the leader requests the `kraft.version` levels that
//! it supports. Only one change can be in progress.
//!
//! The *consensus module* (`self.quorum`) is the Raft state machine. It validates a change and
//! returns the new voter set; `perform` carries out its other actions. A `Problem` rejects one
//! request, whereas an `OpenError` stops the controller.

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

/// A requested change of the voter set.
pub(super) enum VoterChange {
    /// Add this voter. Without `waits_for_commit`, the response is sent as soon as the change is in
    /// the log.
    Add {
        voter: Voter,
        waits_for_commit: bool,
    },
    Remove(ReplicaKey),
    /// Write the voters from the settings to the log.
    Upgrade {
        validate_only: bool,
    },
}

/// A voter change with a pending response.
pub(super) struct PendingChange {
    step: Step,
    deadline: Instant,
    response_sender: oneshot::Sender<Result<(), Problem>>,
}

enum Step {
    /// Waiting for the new voter to return its supported versions.
    AwaitingVersions {
        voter: Voter,
        waits_for_commit: bool,
    },
    /// The new voters have been written to the log at this offset.
    Written(i64),
}

impl PendingChange {
    /// Returns the time until the change times out.
    pub fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    fn awaits_versions_of(&self, key: ReplicaKey) -> bool {
        match &self.step {
            Step::AwaitingVersions { voter, .. } => ReplicaKey::of(voter) == key,
            Step::Written(_) => false,
        }
    }

    fn is_committed(&self, high_watermark: Option<i64>) -> bool {
        match (&self.step, high_watermark) {
            (Step::Written(offset), Some(high_watermark)) => *offset < high_watermark,
            _ => false,
        }
    }
}

impl QuorumMember {
    /// Handles AddRaftVoter, RemoveRaftVoter and the upgrade of `kraft.version`.
    pub(super) fn change_voters(
        &mut self,
        voter_change: VoterChange,
        response_sender: oneshot::Sender<Result<(), Problem>>,
    ) -> Result<(), OpenError> {
        let first_step = match voter_change {
            VoterChange::Add {
                voter,
                waits_for_commit,
            } => {
                let requested = self.request_voter_levels(&voter);
                requested.map(|()| Step::AwaitingVersions {
                    voter,
                    waits_for_commit,
                })
            }
            VoterChange::Remove(key) => {
                let voters = self.quorum.remove_voter(key);
                self.write_change(None, voters)?.map(Step::Written)
            }
            VoterChange::Upgrade { validate_only } => {
                let voters = self.quorum.upgrade();
                if validate_only {
                    let _ = response_sender.send(voters.map(drop));
                    return Ok(());
                }
                self.write_change(Some(VOTERS_IN_LOG), voters)?
                    .map(Step::Written)
            }
        };

        match first_step {
            Ok(step) => self.start_change(step, response_sender),
            // The caller may have stopped waiting.
            Err(problem) => drop(response_sender.send(Err(problem))),
        }
        Ok(())
    }

    /// Like [`Self::write_voters`], unless another change is pending or the consensus module has
    /// rejected this one.
    fn write_change(
        &mut self,
        kraft_version: Option<i16>,
        voters: Result<Vec<Voter>, Problem>,
    ) -> Result<Result<i64, Problem>, OpenError> {
        match self.check_no_change().and(voters) {
            Ok(voters) => self.write_voters(kraft_version, voters),
            Err(problem) => Ok(Err(problem)),
        }
    }

    fn start_change(&mut self, step: Step, response_sender: oneshot::Sender<Result<(), Problem>>) {
        let deadline = Instant::now() + voter_connections::request_timeout(&self.options);
        self.pending_change = Some(PendingChange {
            step,
            deadline,
            response_sender,
        });

        // If only one voter remains, the change is already committed.
        self.complete_change();
    }

    /// Handles the response of the prospective voter, or its failure.
    pub(super) fn handle_levels(
        &mut self,
        key: ReplicaKey,
        levels: Levels,
    ) -> Result<(), OpenError> {
        // The change may have timed out, and another one may have begun.
        let awaiting = self
            .pending_change
            .take_if(|change| change.awaits_versions_of(key));
        let Some(mut change) = awaiting else {
            return Ok(());
        };
        let Step::AwaitingVersions {
            voter,
            waits_for_commit,
        } = change.step
        else {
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
            Ok(offset) if waits_for_commit => {
                change.step = Step::Written(offset);
                self.pending_change = Some(change);
                self.complete_change();
            }
            // The caller may have stopped waiting.
            result => drop(change.response_sender.send(result.map(drop))),
        }
        Ok(())
    }

    /// Completes the pending voter change if it is committed.
    pub(super) fn complete_change(&mut self) {
        let high_watermark = self.quorum.high_watermark();
        if let Some(change) = &self.pending_change
            && change.is_committed(high_watermark)
        {
            self.end_change(Ok(()));
        }
    }

    /// Fails the pending voter change if its deadline has passed.
    pub(super) fn time_out_change(&mut self) {
        if let Some(change) = &self.pending_change
            && change.time_left().is_zero()
        {
            self.end_change(Err(Problem::new(ErrorCode::RequestTimedOut, "")));
        }
    }

    /// Sends the response to the pending voter change, if there is one.
    pub(super) fn end_change(&mut self, result: Result<(), Problem>) {
        if let Some(change) = self.pending_change.take() {
            // The caller may have stopped waiting.
            let _ = change.response_sender.send(result);
        }
    }

    fn check_no_change(&self) -> Result<(), Problem> {
        match &self.pending_change {
            None => Ok(()),
            Some(_) => Err(Problem::new(
                ErrorCode::RequestTimedOut,
                "Request timed out waiting for leader to handle previous voter change request",
            )),
        }
    }

    /// Checks that the voter can be added, and requests its `kraft.version` levels.
    /// [`Self::handle_levels`] continues the change.
    fn request_voter_levels(&mut self, voter: &Voter) -> Result<(), Problem> {
        self.quorum.check_new_voter(voter)?;
        self.check_no_change()?;
        if let Err(why) = &self.options.controllers {
            let message = format!("Failed to connect to the controller: {why}");
            return Err(Problem::new(ErrorCode::InvalidRequest, message));
        }

        // `check_new_voter` has verified that the voter has an endpoint for the controller
        // listener.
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

        let update = self
            .check_no_change()
            .and_then(|()| self.quorum.update_voter(self.now(), voter));
        let (voters_to_write, actions) = match update {
            Ok(update) => update,
            Err(Problem { code, message }) => {
                info!(id, message, "voter update rejected");
                return Ok(self.quorum.partition_response_to(id, code));
            }
        };
        self.perform(actions)?;

        let mut error = ErrorCode::None;
        if let Some(voters) = voters_to_write
            && let Err(problem) = self.write_voters(None, voters)?
        {
            error = problem.code;
        }
        Ok(self.quorum.partition_response_to(id, error))
    }

    /// Writes the voters, preceded by the `kraft.version` if it changes. Returns the offset of the
    /// voters record. The inner error is the response to the request; the outer one stops the
    /// controller.
    fn write_voters(
        &mut self,
        kraft_version: Option<i16>,
        voters: Vec<Voter>,
    ) -> Result<Result<i64, Problem>, OpenError> {
        let Some(active) = &mut self.active else {
            return Ok(Err(not_leader()));
        };

        let mut records = Vec::new();
        if let Some(version) = kraft_version {
            records.push(ControlRecord::KRaftVersion(version));
        }
        records.push(ControlRecord::KRaftVoters(control_voters(&voters)));
        let mut offset = active.append_control(&records, self.options.clock.now_ms())?;

        if let Some(version) = kraft_version {
            self.quorum.kraft_version_appended(offset, version);
            // The voters record follows the version record.
            offset += 1;
        }
        info!(offset, voters = ?voter_ids(&voters), "voter set changed");
        // Queue the records, so that this node applies them once they are committed. No responses
        // are attached, because `pending_change` holds the response.
        active.propose(Vec::new(), Vec::new());

        // The consensus module gets the new voters before the sync, because their majority commits
        // the change.
        let actions = self.quorum.voters_appended(self.now(), offset, voters);
        self.perform(actions)?;
        let actions = self.sync()?;
        self.perform(actions)?;

        self.publish_leader();
        Ok(Ok(offset))
    }
}

pub(super) fn voter_ids(voters: &[Voter]) -> Vec<i32> {
    voters.iter().map(|voter| voter.id).collect()
}

/// Like Apache Kafka, returns only the error code, without a message.
pub(super) fn not_leader() -> Problem {
    Problem::new(ErrorCode::NotLeaderOrFollower, "")
}
