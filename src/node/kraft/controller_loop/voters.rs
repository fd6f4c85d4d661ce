//! Changes of the voter set: a change that the consensus module allows is written to the log and
//! takes effect at once.
//!
//! A change has up to three steps:
//!
//! 1. Before a voter is added, the leader requests the `kraft.version` levels that it supports.
//! 2. The leader writes the new voter set to the log.
//! 3. The leader responds when that record is committed.
//!
//! Between the steps, the change is stored as a `PendingChange`. Only one change can be pending,
//! and no longer than the timeout of a request to another controller.
//!
//! The *consensus module* (`self.quorum`) is the Raft state machine. It validates a change and
//! returns the new voter set; `perform` carries out its other actions.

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

type ResponseSender = oneshot::Sender<Result<(), Problem>>;

/// A voter change with a pending response.
pub(super) struct PendingChange {
    awaited: Awaited,
    deadline: Instant,
    response_sender: ResponseSender,
}

/// What a pending change waits for.
enum Awaited {
    /// The response of the new voter with its supported levels.
    Levels(NewVoter),
    /// The commit of the voters record at this offset.
    Commit { offset: i64 },
}

/// The contents of a [`VoterChange::Add`].
struct NewVoter {
    voter: Voter,
    waits_for_commit: bool,
}

/// State of a change after a successful step.
enum Progress {
    Complete,
    Waiting(Awaited),
}

/// Reason why a step of a change has failed.
enum ChangeError {
    /// The request gets this error, and the controller continues.
    Rejected(Problem),
    /// The controller stops.
    Fatal(OpenError),
}

impl From<Problem> for ChangeError {
    fn from(problem: Problem) -> Self {
        Self::Rejected(problem)
    }
}

impl From<OpenError> for ChangeError {
    fn from(error: OpenError) -> Self {
        Self::Fatal(error)
    }
}

impl PendingChange {
    /// Returns the time until the change times out.
    pub fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    fn awaits_levels_of(&self, key: ReplicaKey) -> bool {
        match &self.awaited {
            Awaited::Levels(new_voter) => ReplicaKey::of(&new_voter.voter) == key,
            Awaited::Commit { .. } => false,
        }
    }

    fn is_committed(&self, high_watermark: Option<i64>) -> bool {
        match (&self.awaited, high_watermark) {
            (Awaited::Commit { offset }, Some(high_watermark)) => *offset < high_watermark,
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
        let progress = self.start_change(voter_change);
        let deadline = Instant::now() + voter_connections::request_timeout(&self.options);
        self.respond_or_wait(progress, deadline, response_sender)
    }

    /// Validates a change and runs its first step.
    fn start_change(&mut self, voter_change: VoterChange) -> Result<Progress, ChangeError> {
        match voter_change {
            VoterChange::Add {
                voter,
                waits_for_commit,
            } => {
                self.request_voter_levels(&voter)?;
                let new_voter = NewVoter {
                    voter,
                    waits_for_commit,
                };
                Ok(Progress::Waiting(Awaited::Levels(new_voter)))
            }
            VoterChange::Remove(key) => {
                self.check_no_change()?;
                let voters = self.quorum.remove_voter(key)?;
                let offset = self.write_voters(None, voters)?;
                Ok(Progress::Waiting(Awaited::Commit { offset }))
            }
            VoterChange::Upgrade {
                validate_only: true,
            } => {
                self.quorum.upgrade()?;
                Ok(Progress::Complete)
            }
            VoterChange::Upgrade {
                validate_only: false,
            } => {
                self.check_no_change()?;
                let voters = self.quorum.upgrade()?;
                let offset = self.write_voters(Some(VOTERS_IN_LOG), voters)?;
                Ok(Progress::Waiting(Awaited::Commit { offset }))
            }
        }
    }

    /// Continues the addition of a voter with the levels that it has reported.
    pub(super) fn handle_levels(
        &mut self,
        key: ReplicaKey,
        levels: Levels,
    ) -> Result<(), OpenError> {
        let change = self
            .pending_change
            .take_if(|change| change.awaits_levels_of(key));
        let Some(PendingChange {
            awaited: Awaited::Levels(new_voter),
            deadline,
            response_sender,
        }) = change
        else {
            // The addition has ended meanwhile, for example with a timeout.
            return Ok(());
        };

        let progress = self.write_new_voter(new_voter, levels);
        self.respond_or_wait(progress, deadline, response_sender)
    }

    /// Writes the voter set with the new voter, if the consensus module accepts it with `levels`.
    fn write_new_voter(
        &mut self,
        new_voter: NewVoter,
        levels: Levels,
    ) -> Result<Progress, ChangeError> {
        let voter = Voter {
            kraft_versions: levels?,
            ..new_voter.voter
        };
        let voters = self.quorum.add_voter(self.now(), voter)?;
        let offset = self.write_voters(None, voters)?;

        if new_voter.waits_for_commit {
            Ok(Progress::Waiting(Awaited::Commit { offset }))
        } else {
            Ok(Progress::Complete)
        }
    }

    /// Handles the result of a step: sends the response, or stores the change as pending.
    fn respond_or_wait(
        &mut self,
        progress: Result<Progress, ChangeError>,
        deadline: Instant,
        response_sender: ResponseSender,
    ) -> Result<(), OpenError> {
        match progress {
            Ok(Progress::Waiting(awaited)) => {
                self.pending_change = Some(PendingChange {
                    awaited,
                    deadline,
                    response_sender,
                });
                // If only one voter remains, the change is already committed.
                self.complete_change();
            }
            Ok(Progress::Complete) => respond(response_sender, Ok(())),
            Err(ChangeError::Rejected(problem)) => respond(response_sender, Err(problem)),
            Err(ChangeError::Fatal(error)) => return Err(error),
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
            respond(change.response_sender, result);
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

        let Some(voters) = voters_to_write else {
            return Ok(self.quorum.partition_response_to(id, ErrorCode::None));
        };
        let error = match self.write_voters(None, voters) {
            Ok(_offset) => ErrorCode::None,
            Err(ChangeError::Rejected(problem)) => problem.code,
            Err(ChangeError::Fatal(error)) => return Err(error),
        };
        Ok(self.quorum.partition_response_to(id, error))
    }

    /// Writes the voters, preceded by the `kraft.version` if it changes. Returns the offset of the
    /// voters record.
    fn write_voters(
        &mut self,
        kraft_version: Option<i16>,
        voters: Vec<Voter>,
    ) -> Result<i64, ChangeError> {
        let Some(active) = &mut self.active else {
            return Err(ChangeError::Rejected(not_leader()));
        };

        let mut records = Vec::new();
        if let Some(version) = kraft_version {
            records.push(ControlRecord::KRaftVersion(version));
        }
        records.push(ControlRecord::KRaftVoters(control_voters(&voters)));
        let mut offset = active
            .append_control(&records, self.options.clock.now_ms())
            .map_err(OpenError::Log)?;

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

        self.announce_leader();
        Ok(offset)
    }
}

fn respond(response_sender: ResponseSender, result: Result<(), Problem>) {
    // The caller may have stopped waiting.
    let _ = response_sender.send(result);
}

pub(super) fn voter_ids(voters: &[Voter]) -> Vec<i32> {
    voters.iter().map(|voter| voter.id).collect()
}

/// Like Apache Kafka, returns only the error code, without a message.
pub(super) fn not_leader() -> Problem {
    Problem::new(ErrorCode::NotLeaderOrFollower, "")
}
