//! Tests of the leader: high watermark, resignation, and changes of the voters.

use super::*;
use crate::Problem;
use crate::raft::EpochStart;

/// The `kraft.version` of the tests with voters in the log.
const KRAFT_VERSION: i16 = 1;
/// A leader resigns if no majority fetches within this time.
const MAJORITY_TIMEOUT_MS: i64 = FETCH_MS * 3 / 2;

/// Returns a history in which the first record of the log lists these voters.
fn logged_voters(ids: &[i32]) -> QuorumHistory {
    QuorumHistory::new(1, KRAFT_VERSION, voters(ids))
}

impl Node {
    /// Node `from` acknowledges all records before `offset`. Returns the high watermark.
    fn fetched_by(&mut self, from: ReplicaKey, offset: i64) -> Option<i64> {
        self.actions = self.quorum.follower_fetched(self.now, from, offset);
        self.quorum.high_watermark()
    }

    fn appends(&mut self, records: i64) {
        self.now.end_offset += records;
        self.now.last_epoch = self.quorum.leader().0;
    }

    /// Syncs the leader's log. Returns the high watermark.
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
    assert_eq!(
        node.fetched_by(key(3), END),
        None,
        "the majority has only records of an older epoch"
    );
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
        "the high watermark never decreases"
    );

    let new_disk = ReplicaKey { id: 2, ..key(8) };
    assert_eq!(
        node.fetched_by(new_disk, END + 6),
        Some(END + 4),
        "a voter with a new disk does not count"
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
        "the offsets are limited to the log end"
    );
}

#[test]
fn leaders_start_with_control_records() {
    let start = epoch_start(&Node::leader());

    assert_eq!(start.epoch, EPOCH);
    assert_eq!(start.quorum, None, "the voters are already in the log");
    assert_eq!(start.voters, [key(1), key(2), key(3)]);
    assert_eq!(start.granted_by, [key(1), key(3)]);
}

#[test]
fn the_first_leader_writes_the_voters_from_formatting() {
    let formatted = QuorumHistory::new(0, KRAFT_VERSION, voters(&[1]));
    let node = Node::start_with(settings(), saved(None, None), formatted);

    assert_eq!(
        epoch_start(&node).quorum,
        Some((KRAFT_VERSION, voters(&[1])))
    );
}

#[test]
fn a_leader_with_a_new_address_writes_its_new_entry() {
    let mut moved = settings();
    let (_, host, _) = &mut moved.me.endpoints[0];
    *host = "elsewhere".to_owned();
    let node = Node::start_with(moved.clone(), saved(None, None), logged_voters(&[1]));

    assert_eq!(
        epoch_start(&node).quorum,
        Some((KRAFT_VERSION, vec![moved.me]))
    );
}

/// Returns the start of the epoch of a node that has become the leader in the last step.
fn epoch_start(node: &Node) -> EpochStart {
    let [Action::Save(state), Action::Lead(start), ..] = &node.actions[..] else {
        panic!("{:?}", node.actions)
    };
    assert_eq!((state.leader_id, state.voted), (Some(1), None));
    start.clone()
}

#[test]
fn leaders_resign_without_a_majority() {
    let mut node = Node::leader();
    let announced_to = |node: &Node| {
        node.sent()
            .iter()
            .filter(|(_, request)| matches!(request, Request::BeginQuorumEpoch { .. }))
            .map(|(to, _)| *to)
            .collect::<Vec<i32>>()
    };
    assert_eq!(announced_to(&node), [2, 3]);

    node.fetched_by(key(2), END);
    node.pass(FETCH_MS / 2 - 1);
    assert_eq!(announced_to(&node), []);

    // The leader repeats BeginQuorumEpoch only for the voter that has not fetched.
    node.fetched_by(key(2), END);
    node.pass(1);
    assert_eq!(announced_to(&node), [3]);

    // Node 2 has fetched 1 ms ago. Together with the leader, it forms a majority of the three
    // voters, so the leader resigns only when the timeout has passed since that fetch.
    node.pass(MAJORITY_TIMEOUT_MS - 2);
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
fn snapshot_fetches_and_voter_updates_prevent_a_resignation() {
    let mut node = Node::established();

    // Two fetch timeouts exceed the leader's timeout, so both kinds of request must count. Node 7
    // is an observer, whose request has no effect.
    for _ in 0..5 {
        node.pass(FETCH_MS);
        node.quorum.follower_fetched_snapshot(node.now, key(3));
        node.pass(FETCH_MS);
        node.quorum.update_voter(node.now, voter(2)).unwrap();
        node.quorum.follower_fetched_snapshot(node.now, key(7));
    }
    assert!(node.quorum.is_leader());

    node.pass(MAJORITY_TIMEOUT_MS);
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

fn error_code<T>(result: Result<T, Problem>) -> ErrorCode {
    result.err().map_or(ErrorCode::None, |problem| problem.code)
}

#[test]
fn voters_are_added_with_apache_kafkas_errors() {
    let add = |node: &mut Node, voter: Voter| error_code(node.quorum.add_voter(node.now, voter));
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

    let invalid_changes: [fn(&mut Voter); 4] = [
        |voter| voter.directory_id = Uuid::nil(),
        |voter| voter.endpoints[0].0 = "OTHER".to_owned(),
        |voter| voter.kraft_versions = (0, 0),
        |voter| voter.id = -1,
    ];
    for change in invalid_changes {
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
        error_code(node.quorum.remove_voter(key(3))),
        ErrorCode::RequestTimedOut
    );
    assert_eq!(
        error_code(node.quorum.update_voter(node.now, voter(2))),
        ErrorCode::RequestTimedOut
    );

    // From now on a majority is three of four voters.
    node.syncs();
    assert_eq!(node.fetched_by(key(2), END + 2), Some(END + 1));
    assert_eq!(node.fetched_by(key(4), END + 2), Some(END + 2));

    assert_eq!(
        error_code(node.quorum.remove_voter(key(9))),
        ErrorCode::VoterNotFound
    );
    assert_eq!(
        error_code(node.quorum.remove_voter(ReplicaKey { id: 3, ..key(9) })),
        ErrorCode::VoterNotFound
    );
    assert_eq!(node.quorum.remove_voter(key(3)), Ok(voters(&[1, 2, 4])));
}

#[test]
fn the_last_voter_cannot_be_removed() {
    let mut sole_voter = Node::start(saved(None, None), voters(&[1]));
    sole_voter.appends(1);
    sole_voter.syncs();

    assert_eq!(
        error_code(sole_voter.quorum.remove_voter(key(1))),
        ErrorCode::VoterNotFound
    );
}

#[test]
fn a_single_leader_remains_leader_when_a_voter_is_added() {
    let mut sole_voter = Node::start(saved(None, None), voters(&[1]));
    sole_voter.appends(1);
    sole_voter.syncs();
    sole_voter.pass(10 * FETCH_MS);

    sole_voter.appends(1);
    sole_voter
        .quorum
        .voters_appended(sole_voter.now, END + 1, voters(&[1, 2]));
    assert!(sole_voter.quorum.is_leader());

    sole_voter.pass(10 * FETCH_MS);
    assert!(
        !sole_voter.quorum.is_leader(),
        "the new voter has never fetched"
    );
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
fn a_removed_voter_is_elected_to_commit_its_removal_and_then_resigns() {
    // Only node 1 has the record that removes it. Node 2 still needs the vote of node 1, but cannot
    // get it with its shorter log. Node 1 therefore has to run for leader itself.
    let mut history = logged_voters(&[1, 2]);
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
        "a removed voter must not skip the pre-vote"
    );

    // Node 2 grants the pre-vote, and then the vote.
    node.hears_vote(2, true);
    node.hears_vote(2, true);
    assert!(node.quorum.is_leader() && !node.quorum.is_voter());
    let is_start =
        |action: &Action| matches!(action, Action::Lead(start) if start.quorum.is_none());
    assert!(node.actions.iter().any(is_start), "{:?}", node.actions);

    // The first record of the new epoch also commits the removal, so the leader resigns.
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

/// Returns three voters from `controller.quorum.voters`, which have no directory ids.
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
        error_code(node.quorum.remove_voter(key(2))),
        ErrorCode::UnsupportedVersion
    );

    for (id, upgrade_error) in [(2, ErrorCode::InvalidUpdateVersion), (3, ErrorCode::None)] {
        let (appended, _) = node.quorum.update_voter(node.now, voter(id)).unwrap();
        assert_eq!(appended, None, "static voters are kept only in memory");
        assert_eq!(error_code(node.quorum.upgrade()), upgrade_error);
    }
    assert_eq!(node.quorum.upgrade(), Ok(voters(&[1, 2, 3])));

    assert_eq!(
        error_code(node.quorum.update_voter(node.now, voter(4))),
        ErrorCode::VoterNotFound
    );
}

/// Returns a follower of node 2 at the time when it sends its first update to the leader: one fetch
/// timeout after its start.
fn follower_with_due_update(settings: Settings, history: QuorumHistory) -> Node {
    let mut node = Node::start_with(settings, saved(Some(2), None), history);
    assert_eq!(node.sent(), []);

    // A fetch just before the timeout keeps the node from starting a pre-vote.
    node.pass(FETCH_MS - 1);
    node.quorum.fetched(node.now, None);
    node.pass(1);
    node
}

fn auto_join_settings() -> Settings {
    Settings {
        auto_join: true,
        ..settings()
    }
}

#[test]
fn a_voter_sends_its_endpoints_to_the_leader_only_if_they_have_changed() {
    let node = follower_with_due_update(settings(), logged_voters(&[1, 2, 3]));
    assert_eq!(node.sent(), []);

    let mut moved = settings();
    let (_, _, port) = &mut moved.me.endpoints[0];
    *port = 9094;
    let node = follower_with_due_update(moved.clone(), logged_voters(&[1, 2, 3]));
    let update = Request::UpdateRaftVoter {
        epoch: EPOCH,
        voter: moved.me,
    };
    assert_eq!(node.sent(), [(2, &update)]);
}

/// The leader keeps the data of static voters only in memory, so each new leader needs it.
#[test]
fn a_static_voter_sends_its_endpoints_once_to_each_leader() {
    let mut node = follower_with_due_update(settings(), static_voters());
    let update = Request::UpdateRaftVoter {
        epoch: EPOCH,
        voter: voter(1),
    };
    assert_eq!(node.sent(), [(2, &update)]);

    let call = node.first_call().unwrap();
    let response = Response::Partition(node.response(ErrorCode::None));
    node.quorum.call_completed(node.now, &call, response);
    node.pass(FETCH_MS - 1);
    assert_eq!(node.sent(), []);
}

#[test]
fn an_observer_asks_to_become_a_voter_only_with_auto_join() {
    let node = follower_with_due_update(settings(), logged_voters(&[2, 3]));
    assert_eq!(node.sent(), []);

    let node = follower_with_due_update(auto_join_settings(), logged_voters(&[2, 3]));
    let add = Request::AddRaftVoter { voter: voter(1) };
    assert_eq!(node.sent(), [(2, &add)]);
}

#[test]
fn a_node_with_a_new_disk_removes_its_old_entry_before_it_joins() {
    let mut with_old_disk = voters(&[1, 2, 3]);
    with_old_disk[0].directory_id = key(9).directory_id;
    let remove = Request::RemoveRaftVoter {
        voter: ReplicaKey::of(&with_old_disk[0]),
    };

    let history = QuorumHistory::new(1, KRAFT_VERSION, with_old_disk);
    let node = follower_with_due_update(auto_join_settings(), history);
    assert_eq!(node.sent(), [(2, &remove)]);
}

#[test]
fn a_removed_voter_joins_again_only_if_the_removal_preceded_its_start() {
    // The record at offset `END` removes node 1. If the first high watermark that the node receives
    // already includes it, the node has not been a voter since its start.
    for (first_high_watermark, joins_again) in [(END, false), (END + 1, true)] {
        let history = logged_voters(&[1, 2, 3]);
        let mut node = Node::start_with(auto_join_settings(), saved(Some(2), None), history);
        node.pass(FETCH_MS - 1);
        node.quorum.fetched(node.now, Some(first_high_watermark));

        // The node fetches the record of its removal.
        node.now.end_offset += 1;
        node.quorum.voters_appended(node.now, END, voters(&[2, 3]));
        node.quorum.fetched(node.now, Some(END + 1));
        node.pass(1);

        let add = Request::AddRaftVoter { voter: voter(1) };
        assert_eq!(node.sent().contains(&(2, &add)), joins_again);
    }
}
