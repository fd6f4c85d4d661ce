//! Events that other threads send to the controller thread, except for commands to the active
//! controller.
//!
//! The *consensus module* (`self.quorum`) is the Raft state machine. It does no I/O: it returns
//! *actions*, such as storing a vote or sending a request, which `perform` carries out.
//! *Subscribers* are the components of this node that act on metadata changes.

use ottla_base::ErrorCode;
use ottla_base::retry::has_spare_descriptors;
use ottla_metadata::Problem;
use ottla_metadata::image::Voter;
use ottla_metadata::raft::{
    Call, FetchFrom, LeaderAnnouncement, PartitionResponse, ReplicaKey, Response, VoteRequest,
};
use tokio::sync::oneshot;
use tracing::info;

use super::OpenError;
use super::following::FetchOutcome;
use super::quorum_member::QuorumMember;
use super::voters::{Levels, VoterChange};
use crate::metadata_log::store::MetadataLogError;
use crate::metadata_publisher::Publisher;

/// Requests from other nodes, and responses to the requests of this node.
pub(super) enum Event {
    /// A Vote request of a candidate.
    Vote(VoteRequest, oneshot::Sender<PartitionResponse>),
    /// Another voter has become leader.
    BeginQuorumEpoch(LeaderAnnouncement, oneshot::Sender<PartitionResponse>),
    /// The leader resigns and names its preferred successors.
    EndQuorumEpoch(
        LeaderAnnouncement,
        Vec<ReplicaKey>,
        oneshot::Sender<PartitionResponse>,
    ),
    /// A voter sends its endpoints and supported versions to the leader of this epoch.
    UpdateVoter {
        epoch: i32,
        voter: Voter,
        response_sender: oneshot::Sender<PartitionResponse>,
    },
    /// Request to change the voters.
    ChangeVoters(VoterChange, oneshot::Sender<Result<(), Problem>>),
    /// A follower has fetched from this node while it was the leader of `epoch`.
    Confirmed {
        epoch: i32,
        replica: ReplicaKey,
        /// The follower has all records before this offset; `None` while it fetches a snapshot.
        end_offset: Option<i64>,
    },

    /// Response of the prospective voter with its supported `kraft.version` levels.
    Levels(ReplicaKey, Levels),
    /// Response of a voter to a request of the consensus module.
    Response(Call, Response),
    /// Result of a request for the log that this node has sent as a follower.
    Followed(FetchOutcome),
    /// Result of this controller's RegisterController request.
    Registered(Result<(), Problem>),

    /// The subscribers of this node are ready to receive metadata.
    Publish(Publisher),
    /// This node is about to stop.
    Resign,
}

impl QuorumMember {
    pub(super) fn handle_event(&mut self, event: Event) -> Result<(), OpenError> {
        let now = self.now();

        // Responses are sent only after the new quorum state is durable. A failure to send is
        // ignored, because the requester may have disconnected.
        match event {
            Event::Vote(request, response_sender) => {
                let (response, actions) = self.quorum.vote(now, &request);
                info!(
                    ?request,
                    granted = response.vote_granted,
                    "answered vote request"
                );
                self.perform(actions)?;
                let _ = response_sender.send(response);
            }
            Event::BeginQuorumEpoch(announcement, response_sender) => {
                let (response, actions) = self.quorum.begin_quorum_epoch(now, &announcement);
                self.perform(actions)?;
                let _ = response_sender.send(response);
            }
            Event::EndQuorumEpoch(announcement, preferred, response_sender) => {
                let response = self.end_quorum_epoch(&announcement, &preferred)?;
                let _ = response_sender.send(response);
            }
            Event::UpdateVoter {
                epoch,
                voter,
                response_sender,
            } => {
                let response = self.update_voter(epoch, voter)?;
                let _ = response_sender.send(response);
            }
            Event::ChangeVoters(voter_change, response_sender) => {
                self.change_voters(voter_change, response_sender)?;
            }
            Event::Confirmed {
                epoch,
                replica,
                end_offset,
            } => {
                // A fetch that was served in an earlier epoch confirms nothing.
                if epoch != self.leader_epoch() {
                    return Ok(());
                }
                let actions = match end_offset {
                    Some(offset) => self.quorum.follower_fetched(now, replica, offset),
                    None => self.quorum.follower_fetched_snapshot(now, replica),
                };
                self.perform(actions)?;
            }

            Event::Levels(key, levels) => self.handle_levels(key, levels)?,
            Event::Response(call, response) => {
                self.calls_in_flight = self.calls_in_flight.saturating_sub(1);
                let actions = self.quorum.call_completed(now, &call, response);
                self.perform(actions)?;
            }
            Event::Followed(outcome) => self.handle_outcome(outcome)?,
            Event::Registered(result) => self.handle_registered(result),

            Event::Publish(publisher) => self.publish_to(publisher).map_err(|source| {
                let path = self.metadata.log.dir().to_owned();
                MetadataLogError::Io { path, source }
            })?,
            Event::Resign => {
                // The only voter has no successor, so it leads until it stops.
                if !self.is_only_voter() {
                    let actions = self.quorum.resign(now);
                    self.perform(actions)?;
                }
            }
        }
        Ok(())
    }

    /// Handles an EndQuorumEpoch request. Its sender has either resigned, or only *offers* its
    /// leadership because it has no file descriptors (see `descriptors`). An offer names no
    /// preferred successors, and its sender leads until another voter is elected.
    fn end_quorum_epoch(
        &mut self,
        announcement: &LeaderAnnouncement,
        preferred: &[ReplicaKey],
    ) -> Result<PartitionResponse, OpenError> {
        // Without file descriptors, this node could not store a vote, so it ignores an offer. If
        // the leader has in fact resigned, the fetch timeout starts an election.
        let may_be_offer = preferred.is_empty();
        if !has_spare_descriptors() && may_be_offer {
            return Ok(self.quorum.partition_response(ErrorCode::None));
        }

        let (response, actions) = self
            .quorum
            .end_quorum_epoch(self.now(), announcement, preferred);
        let has_stopped_following = self.quorum.fetch_from() == FetchFrom::Nowhere;
        if has_stopped_following {
            // Ignore the fetch in flight. After an offer, the leader still answers it, and that
            // response would cancel the pre-vote of this node.
            self.following.restart();
        }
        self.perform(actions)?;
        Ok(response)
    }
}
