//! The state machine must handle any input: random values, in every state, in any order.

use super::*;
use crate::controller::Random;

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
    PartitionResponse {
        error: any(random, &errors),
        epoch: any(random, &EPOCHS),
        leader_id: Some(any(random, &IDS)).filter(|id| id % 2 == 0),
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

    let actions = match random.next_u64() % 11 {
        0 | 1 => {
            let request = VoteRequest {
                candidate: key(id),
                last_epoch: any(random, &EPOCHS),
                end_offset: any(random, &OFFSETS),
                pre_vote: random.next_u64().is_multiple_of(2),
                ..vote(any(random, &EPOCHS))
            };
            quorum.vote(now, &request).1
        }
        2 => quorum.begin_quorum_epoch(now, &any_claim(random)).1,
        3 => {
            let preferred = [key(id), key(1), key(id)];
            quorum
                .end_quorum_epoch(now, &any_claim(random), &preferred)
                .1
        }
        4 => quorum.update_leader(now, &any_response(random)).1,
        5 => quorum.follower_fetched(now, key(id), any(random, &OFFSETS)),
        6 => quorum.fetched(now, Some(any(random, &OFFSETS))),
        7 => quorum.leader_refused(now),
        8 => match quorum.update_voter(now, voter(id)) {
            Ok((_, actions)) => actions,
            Err(_) => Vec::new(),
        },
        _ => match node.first_call() {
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
fn no_number_stops_the_machine() {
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
                let ms = any(&mut random, &[1, ELECTION_MS, FETCH_MS, 1 << 40]);
                node.pass(ms);
                assert!(
                    node.quorum.next_due_ms() > Some(node.now.ms)
                        || node.quorum.next_due_ms().is_none(),
                    "seed {seed}: it has more to do at once, for ever: {:?}",
                    node.quorum.state
                );
            }

            assert!(
                epoch <= node.quorum.leader().0,
                "seed {seed}: back to an old epoch"
            );
            let high_watermark = node.quorum.high_watermark();
            assert!(
                high_watermark <= Some(END),
                "seed {seed}: {high_watermark:?}"
            );
        }
    }
}
