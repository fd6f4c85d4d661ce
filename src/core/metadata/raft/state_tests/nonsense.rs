//! The state machine must handle any input: random values, in every state, in any order.

use super::*;
use crate::controller::Random;

/// A pause that exceeds every timeout.
const LONG_PAUSE_MS: i64 = 1 << 40;

// The values from which the inputs are chosen: extreme ones, and those near the state of the node.
const EPOCHS: [i32; 9] = [
    i32::MIN,
    -1,
    0,
    EPOCH - 1,
    EPOCH,
    EPOCH + 1,
    EPOCH + 2,
    i32::MAX - 1,
    i32::MAX,
];
const OFFSETS: [i64; 7] = [i64::MIN, -1, 0, END, END + 1, i64::MAX - 1, i64::MAX];
const IDS: [i32; 7] = [i32::MIN, -1, 1, 2, 3, 9, i32::MAX];

/// A kind of input of the state machine.
#[derive(Clone, Copy)]
enum Input {
    Vote,
    BeginQuorumEpoch,
    EndQuorumEpoch,
    FetchResponse,
    FetchRequest,
    CompletedFetch,
    RefusedConnection,
    UpdateRaftVoter,
    CallResponse,
}

/// Vote requests and the responses to calls are listed twice, so that they occur more often.
const INPUTS: [Input; 11] = [
    Input::Vote,
    Input::Vote,
    Input::BeginQuorumEpoch,
    Input::EndQuorumEpoch,
    Input::FetchResponse,
    Input::FetchRequest,
    Input::CompletedFetch,
    Input::RefusedConnection,
    Input::UpdateRaftVoter,
    Input::CallResponse,
    Input::CallResponse,
];

fn any<T: Copy>(random: &mut Random, choices: &[T]) -> T {
    choices[random.next_u64() as usize % choices.len()]
}

fn any_response(random: &mut Random) -> PartitionResponse {
    let errors = [
        ErrorCode::None,
        ErrorCode::FencedLeaderEpoch,
        ErrorCode::UnknownLeaderEpoch,
        ErrorCode::NotLeaderOrFollower,
        ErrorCode::InvalidVoterKey,
    ];
    // Most responses name no leader. The others name voter 2 or an invalid id.
    let leader_ids = [Some(i32::MIN), None, None, Some(2), None, None, None];

    PartitionResponse {
        error: any(random, &errors),
        epoch: any(random, &EPOCHS),
        leader_id: any(random, &leader_ids),
        address: None,
        vote_granted: random.next_u64().is_multiple_of(2),
    }
}

fn any_claim(random: &mut Random) -> LeaderAnnouncement {
    claim(any(random, &EPOCHS), any(random, &IDS))
}

/// Sends a random request, or a response to an earlier one.
fn disturb(node: &mut Node, random: &mut Random) {
    let now = node.now;
    let id = any(random, &IDS);
    let quorum = &mut node.quorum;

    let actions = match any(random, &INPUTS) {
        Input::Vote => {
            let request = VoteRequest {
                candidate: key(id),
                last_epoch: any(random, &EPOCHS),
                end_offset: any(random, &OFFSETS),
                pre_vote: random.next_u64().is_multiple_of(2),
                ..vote(any(random, &EPOCHS))
            };
            quorum.vote(now, &request).1
        }
        Input::BeginQuorumEpoch => quorum.begin_quorum_epoch(now, &any_claim(random)).1,
        Input::EndQuorumEpoch => {
            let preferred = [key(id), key(1), key(id)];
            quorum
                .end_quorum_epoch(now, &any_claim(random), &preferred)
                .1
        }
        Input::FetchResponse => quorum.update_leader(now, &any_response(random)).1,
        Input::FetchRequest => quorum.follower_fetched(now, key(id), any(random, &OFFSETS)),
        Input::CompletedFetch => quorum.fetched(now, Some(any(random, &OFFSETS))),
        Input::RefusedConnection => quorum.leader_refused(now),
        Input::UpdateRaftVoter => match quorum.update_voter(now, voter(id)) {
            Ok((_, actions)) => actions,
            Err(_) => Vec::new(),
        },
        Input::CallResponse => match node.first_call() {
            Some(call) => {
                let response = Response::Partition(any_response(random));
                node.quorum.call_completed(now, &call, response)
            }
            None => Vec::new(),
        },
    };

    node.actions = actions;
}

#[test]
fn arbitrary_inputs_cause_no_panic_and_no_endless_timer() {
    let states = [
        Node::unattached,
        Node::follower,
        Node::leader,
        Node::resigned,
    ];

    for seed in 0..2000 {
        let mut random = Random::new(seed);
        let mut node = any(&mut random, &states)();
        for _ in 0..30 {
            let epoch = node.quorum.leader().0;
            disturb(&mut node, &mut random);

            if random.next_u64().is_multiple_of(3) {
                let ms = any(&mut random, &[1, ELECTION_MS, FETCH_MS, LONG_PAUSE_MS]);
                node.pass(ms);

                let next_due_ms = node.quorum.next_due_ms();
                assert!(
                    next_due_ms.is_none_or(|due_ms| due_ms > node.now.ms),
                    "seed {seed}: a timer is still due after a tick: {:?}",
                    node.quorum.state
                );
            }

            assert!(
                epoch <= node.quorum.leader().0,
                "seed {seed}: the epoch has decreased"
            );
            let high_watermark = node.quorum.high_watermark();
            assert!(
                high_watermark <= Some(END),
                "seed {seed}: {high_watermark:?}"
            );
        }
    }
}
