//! Handles quorum requests between simulated replicas, in place of the API and the network client.

use ottla_base::ErrorCode;
use ottla_config::Address;

use super::super::{
    Call, LeaderAnnouncement, Now, PartitionResponse, ReplicaKey, Request, Response, VoteRequest,
};
use super::Bug;
use super::simulated_quorum::{Message, Sender, SimulatedQuorum};

impl SimulatedQuorum {
    /// Handles a request at the node `to`, checks the response, and sends it back.
    pub(super) fn handle_call(&mut self, from: Sender, to: usize, call: Call) {
        let is_pre_vote = matches!(call.request, Request::Vote { pre_vote: true, .. });
        if is_pre_vote && self.legacy_nodes.contains(&to) {
            self.respond(to, from, Message::Response(call, Response::Unsupported));
            return;
        }

        let Some(response) = self.dispatch_call(from, to, &call) else {
            return;
        };

        // This error means that the receiver knows another leader of the sender's epoch.
        assert_ne!(
            response.error,
            ErrorCode::InconsistentVoterSet,
            "epoch {} has two leaders",
            response.epoch
        );

        if let Request::Vote {
            epoch, pre_vote, ..
        } = call.request
            && !pre_vote
            && response.vote_granted
        {
            self.checks
                .check_vote(self.nodes[to].key(), epoch, from.key);
        }

        self.respond(
            to,
            from,
            Message::Response(call, Response::Partition(response)),
        );
    }

    /// Passes a request to the state machine of `to`. Returns `None` if that node crashes.
    fn dispatch_call(&mut self, from: Sender, to: usize, call: &Call) -> Option<PartitionResponse> {
        let claim = |epoch| LeaderAnnouncement {
            epoch,
            leader_id: from.key.id,
            address: self.address_of(from),
            voter: Some(call.to),
        };

        match &call.request {
            Request::Vote { .. } => self.handle_vote(to, &vote_request(from.key, call)?),
            Request::BeginQuorumEpoch { epoch } => {
                let claim = claim(*epoch);
                self.call_quorum_with_result(to, |quorum, now| {
                    quorum.begin_quorum_epoch(now, &claim)
                })
            }
            Request::EndQuorumEpoch { epoch, preferred } => {
                let claim = claim(*epoch);
                self.call_quorum_with_result(to, |quorum, now| {
                    quorum.end_quorum_epoch(now, &claim, preferred)
                })
            }
            voter_change => {
                let error = self.handle_voter_change(to, voter_change)?;
                Some(self.nodes[to].quorum.as_ref()?.partition_response(error))
            }
        }
    }

    fn handle_vote(&mut self, to: usize, request: &VoteRequest) -> Option<PartitionResponse> {
        let bug = self.bug;
        self.call_quorum_with_result(to, |quorum, now| {
            // A voter that considers its own log empty accepts the log of any candidate.
            if bug == Some(Bug::AnyLogElected) {
                let with_empty_log = Now {
                    end_offset: 0,
                    last_epoch: 0,
                    ..now
                };
                return quorum.vote(with_empty_log, request);
            }
            quorum.vote(now, request)
        })
    }

    /// Returns the leader's address for the request. Returns `None` if the sender has restarted
    /// since, because its address may have changed, and for nodes with an old version, which send
    /// no address.
    fn address_of(&self, from: Sender) -> Option<Address> {
        let node = &self.nodes[from.index];
        let is_known =
            node.incarnation == from.incarnation && !self.legacy_nodes.contains(&from.index);
        is_known.then(|| Address {
            host: format!("node-{}", node.id),
            port: node.port,
        })
    }
}

/// Converts a sent Vote request to the form in which it is received; `None` for other requests.
fn vote_request(candidate: ReplicaKey, call: &Call) -> Option<VoteRequest> {
    match call.request {
        Request::Vote {
            epoch,
            last_epoch,
            end_offset,
            pre_vote,
        } => Some(VoteRequest {
            epoch,
            candidate,
            voter: Some(call.to),
            last_epoch,
            end_offset,
            pre_vote,
        }),
        _ => None,
    }
}
