//! Tests of the leader: high watermark, resignation, and changes of the voters.

use super::*;
use crate::Problem;

impl Node {
    /// Node `from` has all records before `offset`.
    fn fetched_by(&mut self, from: ReplicaKey, offset: i64) -> Option<i64> {
        self.actions = self.quorum.follower_fetched(self.now, from, offset);
        self.quorum.high_watermark()
    }

    fn appends(&mut self, records: i64) {
        self.now.end_offset += records;
        self.now.last_epoch = self.quorum.leader().0;
    }

    fn syncs(&mut self) -> Option<i64> {
        self.actions = self.quorum.synced(self.now, self.now.end_offset);
        self.quorum.high_watermark()
    }

    /// A leader whose first record is committed.
    fn established() -> Self {
        let mut node = Self::leader();
        node.appends(1);
        node.syncs();
        assert_eq!(node.fetched_by(key(2), END + 1), Some(END + 1));
        node
    }
}

#[test]
fn the_high_watermark_needs_a_majority_and_a_record_of_the_epoch() {
    let mut node = Node::leader();
    node.appends(1);
    assert_eq!(node.fetched_by(key(2), END), None);
    assert_eq!(node.fetched_by(key(3), END), None, "all of an older epoch");
    assert_eq!(
        node.fetched_by(key(2), END + 1),
        None,
        "not on the leader's own disk yet"
    );

    assert_eq!(node.syncs(), Some(END + 1));
    assert!(node.actions.contains(&Action::HighWatermark(END + 1)));

    node.appends(5);
    assert_eq!(node.syncs(), Some(END + 1));
    assert_eq!(
        node.fetched_by(key(9), END + 6),
        Some(END + 1),
        "an observer does not count"
    );
    assert_eq!(node.fetched_by(key(3), END + 4), Some(END + 4));
    assert_eq!(
        node.fetched_by(key(3), END + 2),
        Some(END + 4),
        "never back"
    );

    let new_disk = ReplicaKey { id: 2, ..key(8) };
    assert_eq!(
        node.fetched_by(new_disk, END + 6),
        Some(END + 4),
        "another replica than the voter"
    );
}

#[test]
fn followers_can_commit_records_that_the_leader_has_not_synced() {
    let mut node = Node::leader();
    node.appends(3);
    node.fetched_by(key(2), END + 3);
    assert_eq!(node.fetched_by(key(3), END + 3), Some(END + 3));

    // The followers claim more records than the leader has.
    node.fetched_by(key(2), i64::MAX);
    assert_eq!(
        node.fetched_by(key(3), i64::MAX),
        Some(END + 3),
        "no more than there is"
    );
}

#[test]
fn leaders_start_with_control_records() {
    let start = |node: &Node| match &node.actions[..] {
        [Action::Save(saved), Action::Lead(start), ..] => {
            assert_eq!((saved.leader_id, saved.voted), (Some(1), None));
            start.clone()
        }
        other => panic!("{other:?}"),
    };

    let epoch_start = start(&Node::leader());
    assert_eq!(
        (epoch_start.epoch, epoch_start.quorum),
        (EPOCH, None),
        "the voters stand in the log"
    );
    assert_eq!(epoch_start.voters, [key(1), key(2), key(3)]);
    assert_eq!(epoch_start.granted_by, [key(1), key(3)]);

    // The first leader of a cluster writes the voters from the formatting, and a leader with a new
    // address writes its new entry.
    let formatted = QuorumHistory::new(0, 1, voters(&[1]));
    let epoch_start = start(&Node::start_with(settings(), saved(None, None), formatted));
    assert_eq!(epoch_start.quorum, Some((1, voters(&[1]))));

    let mut moved = settings();
    moved.me.endpoints[0].1 = "elsewhere".to_owned();
    let history = QuorumHistory::new(1, 1, voters(&[1]));
    let epoch_start = start(&Node::start_with(moved.clone(), saved(None, None), history));
    assert_eq!(epoch_start.quorum, Some((1, vec![moved.me])));
}

#[test]
fn leaders_resign_without_a_majority() {
    let mut node = Node::leader();
    let begin = |node: &Node| {
        node.sent()
            .iter()
            .filter(|(_, request)| matches!(request, Request::BeginQuorumEpoch { .. }))
            .map(|(to, _)| *to)
            .collect::<Vec<i32>>()
    };
    assert_eq!(begin(&node), [2, 3]);

    node.fetched_by(key(2), END);
    node.pass(FETCH_MS / 2 - 1);
    assert_eq!(begin(&node), []);

    // The leader repeats BeginQuorumEpoch only for the voter that has not fetched.
    node.fetched_by(key(2), END);
    node.pass(1);
    assert_eq!(begin(&node), [3]);

    // Node 2 has fetched recently. Together with the leader, it forms a majority of the three
    // voters, so the leader does not resign yet.
    node.pass(FETCH_MS * 3 / 2 - 2);
    assert!(node.quorum.is_leader());
    node.pass(1);
    assert!(!node.quorum.is_leader());
    assert_eq!(
        node.quorum.check_leader(EPOCH),
        Err(ErrorCode::NotLeaderOrFollower)
    );

    let preferred = vec![key(2), key(3)];
    let end = Request::EndQuorumEpoch {
        epoch: EPOCH,
        preferred,
    };
    assert_eq!(node.sent(), [(2, &end), (3, &end)]);
}

#[test]
fn snapshots_and_news_of_itself_keep_a_leader_too() {
    let mut node = Node::established();

    for _ in 0..5 {
        node.pass(FETCH_MS);
        node.quorum.follower_fetched_snapshot(node.now, key(3));
        node.pass(FETCH_MS);
        node.quorum.update_voter(node.now, voter(2)).unwrap();
        node.quorum.follower_fetched_snapshot(node.now, key(7));
    }
    assert!(node.quorum.is_leader());

    node.pass(FETCH_MS * 3 / 2);
    assert!(!node.quorum.is_leader());
}

#[test]
fn only_the_leader_of_the_epoch_serves() {
    let node = Node::established();
    assert_eq!(node.quorum.check_leader(EPOCH), Ok(()));
    assert_eq!(
        node.quorum.check_leader(EPOCH - 1),
        Err(ErrorCode::FencedLeaderEpoch)
    );
    assert_eq!(
        node.quorum.check_leader(EPOCH + 1),
        Err(ErrorCode::UnknownLeaderEpoch)
    );

    let follower = Node::follower();
    assert_eq!(
        follower.quorum.check_leader(EPOCH),
        Err(ErrorCode::NotLeaderOrFollower)
    );
}

fn code<T>(result: Result<T, Problem>) -> ErrorCode {
    result.err().map_or(ErrorCode::None, |problem| problem.code)
}

#[test]
fn voters_are_added_with_apache_kafkas_errors() {
    let add = |node: &mut Node, voter: Voter| code(node.quorum.add_voter(node.now, voter));
    assert_eq!(
        add(&mut Node::follower(), voter(4)),
        ErrorCode::NotLeaderOrFollower
    );
    assert_eq!(
        add(&mut Node::leader(), voter(4)),
        ErrorCode::RequestTimedOut,
        "nothing committed yet"
    );

    let mut node = Node::established();
    assert_eq!(
        add(&mut node, voter(4)),
        ErrorCode::RequestTimedOut,
        "it has never fetched"
    );

    node.fetched_by(key(4), 3);
    assert_eq!(
        add(&mut node, voter(4)),
        ErrorCode::RequestTimedOut,
        "far behind"
    );

    node.fetched_by(key(4), END + 1);
    assert_eq!(add(&mut node, voter(4)), ErrorCode::None);
    assert_eq!(add(&mut node, voter(3)), ErrorCode::DuplicateVoter);

    let strange: [fn(&mut Voter); 4] = [
        |voter| voter.directory_id = Uuid::nil(),
        |voter| voter.endpoints[0].0 = "OTHER".to_owned(),
        |voter| voter.kraft_versions = (0, 0),
        |voter| voter.id = -1,
    ];
    for change in strange {
        let mut voter = voter(4);
        change(&mut voter);
        assert_eq!(
            add(&mut node, voter.clone()),
            ErrorCode::InvalidRequest,
            "{voter:?}"
        );
    }
}

#[test]
fn one_change_of_the_voters_at_a_time() {
    let mut node = Node::established();
    node.fetched_by(key(4), END + 1);
    let added = node.quorum.add_voter(node.now, voter(4)).unwrap();
    node.appends(1);
    node.quorum.voters_appended(node.now, END + 1, added);

    assert_eq!(
        code(node.quorum.remove_voter(key(3))),
        ErrorCode::RequestTimedOut
    );
    assert_eq!(
        code(node.quorum.update_voter(node.now, voter(2))),
        ErrorCode::RequestTimedOut
    );

    // From now on a majority is three of four voters.
    node.syncs();
    assert_eq!(node.fetched_by(key(2), END + 2), Some(END + 1));
    assert_eq!(node.fetched_by(key(4), END + 2), Some(END + 2));

    assert_eq!(
        code(node.quorum.remove_voter(key(9))),
        ErrorCode::VoterNotFound
    );
    assert_eq!(
        code(node.quorum.remove_voter(ReplicaKey { id: 3, ..key(9) })),
        ErrorCode::VoterNotFound
    );
    assert_eq!(node.quorum.remove_voter(key(3)), Ok(voters(&[1, 2, 4])));

    let mut lone = Node::start(saved(None, None), voters(&[1]));
    lone.appends(1);
    lone.syncs();

    assert_eq!(
        code(lone.quorum.remove_voter(key(1))),
        ErrorCode::VoterNotFound,
        "the last voter cannot be removed"
    );
}

#[test]
fn a_single_leader_remains_leader_when_a_voter_is_added() {
    let mut lone = Node::start(saved(None, None), voters(&[1]));
    lone.appends(1);
    lone.syncs();
    lone.pass(10 * FETCH_MS);

    lone.appends(1);
    lone.quorum
        .voters_appended(lone.now, END + 1, voters(&[1, 2]));
    assert!(lone.quorum.is_leader());

    lone.pass(10 * FETCH_MS);
    assert!(!lone.quorum.is_leader(), "the other one never came");
}

#[test]
fn a_leader_that_is_removed_leads_until_that_is_committed() {
    let mut node = Node::established();
    let others = node.quorum.remove_voter(key(1)).unwrap();
    node.appends(1);
    node.quorum.voters_appended(node.now, END + 1, others);
    node.syncs();

    // The leader no longer counts itself towards the majority, so both remaining voters must fetch
    // the record.
    assert_eq!(node.fetched_by(key(2), END + 2), Some(END + 1));
    assert!(node.quorum.is_leader());

    node.fetched_by(key(3), END + 2);
    assert!(node.actions.contains(&Action::HighWatermark(END + 2)));
    assert_eq!(
        node.quorum.check_leader(EPOCH),
        Ok(()),
        "the leader still responds to fetches"
    );

    node.pass(0);
    assert!(!node.quorum.is_leader());
    assert!(matches!(
        node.sent()[..],
        [(2, Request::EndQuorumEpoch { .. }), (3, _)]
    ));
}

#[test]
fn a_removed_leader_resigns_after_the_commit() {
    // Node 2 lacks the record and needs the vote of node 1. Node 1 has a longer log and cannot vote
    // for it.
    let mut history = QuorumHistory::new(1, 1, voters(&[1, 2]));
    history.add_voters(END - 1, voters(&[2]));
    let mut node = Node::start_with(settings(), saved(None, None), history);
    node.pass(2 * ELECTION_MS);

    let [Action::Send(call)] = &node.actions[..] else {
        panic!("{:?}", node.actions)
    };
    let call = call.clone();
    node.quorum
        .call_completed(node.now, &call, Response::Unsupported);
    assert_eq!(
        node.quorum.leader().0,
        EPOCH,
        "no new epoch without a trial"
    );

    node.hears_vote(2, true);
    node.hears_vote(2, true);
    assert!(node.quorum.is_leader() && !node.quorum.is_voter());
    let is_start =
        |action: &Action| matches!(action, Action::Lead(start) if start.quorum.is_none());
    assert!(node.actions.iter().any(is_start), "{:?}", node.actions);

    node.appends(1);
    assert_eq!(node.syncs(), None, "its own copy does not count");
    assert_eq!(node.fetched_by(key(2), END + 1), Some(END + 1));
    node.pass(0);
    assert!(!node.quorum.is_leader());

    node.pass(3 * ELECTION_MS);
    assert!(
        node.sent()
            .iter()
            .all(|(_, request)| !matches!(request, Request::Vote { .. }))
    );
    assert_eq!(
        node.quorum.next_due_ms(),
        None,
        "it leaves the elections to the others"
    );
}

#[test]
fn leaders_respond_until_they_resign() {
    let mut node = Node::leader();
    node.now.ms += 2 * FETCH_MS;

    assert_eq!(node.fetched_by(key(4), END), None);
    assert_eq!(node.quorum.check_leader(EPOCH), Ok(()));
    assert!(node.quorum.next_due_ms() <= Some(node.now.ms));

    node.pass(0);
    assert!(!node.quorum.is_leader());
}

fn static_voters() -> QuorumHistory {
    let mut voters = voters(&[1, 2, 3]);
    for voter in &mut voters {
        voter.directory_id = Uuid::nil();
    }
    QuorumHistory::new(0, 0, voters)
}

#[test]
fn static_voters_are_written_after_all_have_sent_their_endpoints() {
    let before = PersistedState {
        epoch: EPOCH - 1,
        ..saved(None, None)
    };
    let mut node = Node::start_with(settings(), before, static_voters());
    node.pass(2 * ELECTION_MS);

    // Win the pre-vote, and then the election.
    for _ in 0..2 {
        let Some(call) = node.first_call() else {
            panic!("{:?}", node.actions)
        };
        let response = PartitionResponse {
            vote_granted: true,
            ..node.response(ErrorCode::None)
        };
        node.actions = node
            .quorum
            .call_completed(node.now, &call, Response::Partition(response));
    }

    node.appends(1);
    node.syncs();
    assert_eq!(node.fetched_by(key(2), END + 1), Some(END + 1));
    assert_eq!(
        code(node.quorum.remove_voter(key(2))),
        ErrorCode::UnsupportedVersion
    );

    for (id, after) in [(2, ErrorCode::InvalidUpdateVersion), (3, ErrorCode::None)] {
        let (appended, _) = node.quorum.update_voter(node.now, voter(id)).unwrap();
        assert_eq!(appended, None, "only the leader knows");
        assert_eq!(code(node.quorum.upgrade()), after);
    }
    assert_eq!(node.quorum.upgrade(), Ok(voters(&[1, 2, 3])));

    assert_eq!(
        code(node.quorum.update_voter(node.now, voter(4))),
        ErrorCode::VoterNotFound
    );
}

#[test]
fn followers_send_their_endpoints_to_the_leader() {
    let requests_of = |settings: Settings, history: QuorumHistory| {
        let mut node = Node::start_with(settings, saved(Some(2), None), history);
        assert_eq!(node.sent(), []);

        node.pass(FETCH_MS - 1);
        node.quorum.fetched(node.now, None);
        node.pass(1);

        let sent = node.sent();
        assert!(sent.iter().all(|(to, _)| *to == 2));
        let requests: Vec<Request> = sent
            .into_iter()
            .map(|(_, request)| request.clone())
            .collect();
        (requests, node)
    };
    let in_log = |ids: &[i32]| QuorumHistory::new(1, 1, voters(ids));
    let update = |voter| Request::UpdateRaftVoter {
        epoch: EPOCH,
        voter,
    };

    assert_eq!(
        requests_of(settings(), in_log(&[1, 2, 3])).0,
        [],
        "all as it is known"
    );

    let mut moved = settings();
    moved.me.endpoints[0].2 = 9094;
    assert_eq!(
        requests_of(moved.clone(), in_log(&[1, 2, 3])).0,
        [update(moved.me)]
    );

    // With static voters, the leader keeps this node's data only in memory, so the data is sent
    // once per leader epoch.
    let (requests, mut node) = requests_of(settings(), static_voters());
    assert_eq!(requests, [update(voter(1))]);

    let Some(Action::Send(call)) = node.actions.pop() else {
        panic!("{requests:?}")
    };
    let response = Response::Partition(node.response(ErrorCode::None));
    node.quorum.call_completed(node.now, &call, response);
    node.pass(FETCH_MS - 1);
    assert_eq!(node.sent(), []);

    let joins = Settings {
        auto_join: true,
        ..settings()
    };
    assert_eq!(requests_of(settings(), in_log(&[2, 3])).0, []);

    let add = Request::AddRaftVoter { voter: voter(1) };
    assert_eq!(requests_of(joins.clone(), in_log(&[2, 3])).0, [add]);

    // The voters contain this node with the ID of another directory, which must be removed first.
    let mut before = voters(&[1, 2, 3]);
    before[0].directory_id = key(9).directory_id;
    let remove = Request::RemoveRaftVoter {
        voter: ReplicaKey::of(&before[0]),
    };
    assert_eq!(
        requests_of(joins, QuorumHistory::new(1, 1, before)).0,
        [remove]
    );
}

#[test]
fn a_removed_voter_joins_again_only_if_the_removal_preceded_its_start() {
    for (high_watermark, joins) in [(END, false), (END + 1, true)] {
        let settings = Settings {
            auto_join: true,
            ..settings()
        };
        let history = QuorumHistory::new(1, 1, voters(&[1, 2, 3]));
        let mut node = Node::start_with(settings, saved(Some(2), None), history);
        node.pass(FETCH_MS - 1);
        node.quorum.fetched(node.now, Some(high_watermark));

        node.now.end_offset += 1;
        node.quorum.voters_appended(node.now, END, voters(&[2, 3]));
        node.quorum.fetched(node.now, Some(END + 1));
        node.pass(1);

        let add = Request::AddRaftVoter { voter: voter(1) };
        assert_eq!(node.sent().contains(&(2, &add)), joins);
    }
}
