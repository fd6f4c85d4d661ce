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
        if matches!(call.request, Request::Vote { pre_vote: true, .. }) && self.old.contains(&to) {
            let message = Message::Response(call, Response::Unsupported);
            return self.respond(to, from, message);
        }

        let Some(response) = self.ask(from, to, &call) else {
            return;
        };

        let is_possible = response.error != ErrorCode::InconsistentVoterSet;
        assert!(is_possible, "two lead in epoch {}", response.epoch);

        if let Request::Vote {
            epoch, pre_vote, ..
        } = call.request
            && !pre_vote
            && response.vote_granted
        {
            self.checks.votes(self.nodes[to].key(), epoch, from.key);
        }

        self.respond(
            to,
            from,
            Message::Response(call, Response::Partition(response)),
        );
    }

    /// Returns `None` if the replica crashes while it handles the request.
    fn ask(&mut self, from: Sender, to: usize, call: &Call) -> Option<PartitionResponse> {
        let claim = |epoch| LeaderAnnouncement {
            epoch,
            leader_id: from.key.id,
            address: self.address_of(from),
            voter: Some(call.to),
        };

        match &call.request {
            Request::Vote { .. } => self.ask_for_vote(to, &vote_request(from.key, call)?),
            Request::BeginQuorumEpoch { epoch } => {
                let claim = claim(*epoch);
                self.act_with_result(to, |quorum, now| quorum.begin_quorum_epoch(now, &claim))
            }
            Request::EndQuorumEpoch { epoch, preferred } => {
                let claim = claim(*epoch);
                self.act_with_result(to, |quorum, now| {
                    quorum.end_quorum_epoch(now, &claim, preferred)
                })
            }
            voter_change => {
                let error = self.change(to, voter_change)?;
                Some(self.nodes[to].quorum.as_ref()?.partition_response(error))
            }
        }
    }

    fn ask_for_vote(&mut self, to: usize, request: &VoteRequest) -> Option<PartitionResponse> {
        let is_blind = self.bug == Some(Bug::AnyLogElected);
        self.act_with_result(to, |quorum, now| {
            let blind = Now {
                end_offset: 0,
                last_epoch: 0,
                ..now
            };
            quorum.vote(if is_blind { blind } else { now }, request)
        })
    }

    /// Returns the leader's address for the request. Returns `None` if the sender has restarted
    /// since, because its address may have changed, and for nodes with an old version, which send
    /// no address.
    fn address_of(&self, from: Sender) -> Option<Address> {
        let node = &self.nodes[from.index];
        let is_known = node.life == from.life && !self.old.contains(&from.index);
        is_known.then(|| Address {
            host: format!("node-{}", node.id),
            port: node.port,
        })
    }
}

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
