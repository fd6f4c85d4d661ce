//! Tests of share sessions: epochs, contents of responses, and the end of a session.

use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use ottla_base::{ManualClock, Uuid};
use ottla_config::{Listener, SecurityProtocol, Source};
use ottla_replica::share::dead_letters::{DeadLetterQueues, DeadLetters};
use ottla_replica::share::states::{SharePartitionKey, ShareState, ShareStateChange, ShareStates};

use super::*;

struct NoStates;

impl ShareStates for NoStates {
    fn read(
        self: Arc<Self>,
        _: SharePartitionKey,
        _: i32,
    ) -> BoxFuture<'static, Result<ShareState, ErrorCode>> {
        ready(Err(ErrorCode::CoordinatorNotAvailable)).boxed()
    }

    fn write(
        self: Arc<Self>,
        _: SharePartitionKey,
        _: ShareStateChange,
    ) -> BoxFuture<'static, Result<(), ErrorCode>> {
        ready(Err(ErrorCode::CoordinatorNotAvailable)).boxed()
    }
}

impl DeadLetterQueues for NoStates {
    fn write(self: Arc<Self>, _: DeadLetters) -> BoxFuture<'static, ()> {
        ready(()).boxed()
    }
}

fn shares(max: usize) -> Arc<ShareFetchState> {
    let overrides = [
        ("node.id".to_owned(), "1".to_owned()),
        ("group.share.max.share.sessions".to_owned(), max.to_string()),
    ];
    let source = Source {
        file: None,
        overrides: &overrides,
        environment: &|_| None,
    };
    let config = BrokerConfig::load(&source).unwrap();
    let partitions = SharePartitions::new(
        Arc::new(NoStates),
        Arc::new(NoStates),
        Arc::new(ManualClock::at(0)),
    );
    ShareFetchState::new(&config, partitions)
}

fn connection() -> ConnectionInfo {
    let address = "127.0.0.1:9092".parse().unwrap();
    let listener = Listener {
        name: "PLAINTEXT".into(),
        protocol: SecurityProtocol::Plaintext,
        host: String::new(),
        port: 0,
        advertised: None,
        is_controller: false,
    };
    ConnectionInfo::new(Arc::new(listener), address, address)
}

fn member(id: &str) -> Member {
    Member {
        group_id: "g".into(),
        member_id: id.into(),
    }
}

fn partition(partition: i32) -> TopicIdPartition {
    TopicIdPartition {
        topic_id: Uuid::from_u128(1),
        partition,
    }
}

fn request(epoch: i32, wants: &[i32], forgotten: &[i32]) -> SessionRequest {
    SessionRequest {
        epoch,
        wants: wants.iter().copied().map(partition).collect(),
        forgotten: forgotten.iter().copied().map(partition).collect(),
        has_acknowledgements: false,
    }
}

fn partitions(fetched: Result<Vec<TopicIdPartition>, ErrorCode>) -> Result<Vec<i32>, ErrorCode> {
    fetched.map(|fetched| fetched.iter().map(|fetched| fetched.partition).collect())
}

#[tokio::test]
async fn session_epochs_increase_by_one() {
    let (shares, connection, a) = (shares(10), connection(), member("a"));
    let fetch = |request| partitions(shares.fetch(&connection, &a, request));
    assert_eq!(fetch(request(1, &[0], &[])), Err(ErrorCode::ShareSessionNotFound));
    assert_eq!(fetch(request(-1, &[], &[])), Err(ErrorCode::ShareSessionNotFound));
    let invalid = SessionRequest {
        has_acknowledgements: true,
        ..request(0, &[0], &[])
    };
    assert_eq!(fetch(invalid), Err(ErrorCode::InvalidRequest));
    assert_eq!(fetch(request(0, &[0, 1], &[])), Ok(vec![0, 1]));
    assert_eq!(fetch(request(1, &[2], &[0])), Ok(vec![1, 2]));
    assert_eq!(
        fetch(request(1, &[], &[])),
        Err(ErrorCode::InvalidShareSessionEpoch)
    );
    assert_eq!(shares.check(&a, 2), Ok(()));
    assert_eq!(shares.check(&a, 0), Err(ErrorCode::InvalidShareSessionEpoch));
    assert_eq!(fetch(request(3, &[], &[])), Ok(vec![1, 2]));
    assert_eq!(fetch(request(-1, &[], &[])), Ok(vec![]));
    shares.close(&a);
    assert_eq!(shares.check(&a, -1), Err(ErrorCode::ShareSessionNotFound));
    assert_eq!(next_epoch(i32::MAX), 1);
}

#[tokio::test]
async fn members_receive_only_changes() {
    let (shares, connection, a) = (shares(10), connection(), member("a"));
    let included = |epoch, has_records, is_error| {
        let result = PartitionResult {
            has_records,
            is_error,
        };
        shares.included_partitions(&a, epoch, &[(partition(0), result), (partition(1), result)])
    };
    let next = |epoch, wants: &[i32]| shares.fetch(&connection, &a, request(epoch, wants, &[])).unwrap();
    next(0, &[0]);
    assert_eq!(included(0, false, false), Ok(vec![true, true]));
    next(1, &[1]);
    // The request adds the second partition to the session, so the response includes it even without data.
    assert_eq!(included(1, false, false), Ok(vec![false, true]));
    next(2, &[]);
    assert_eq!(included(2, false, false), Ok(vec![false, false]));
    next(3, &[]);
    assert_eq!(included(3, true, false), Ok(vec![true, true]));
    next(4, &[]);
    assert_eq!(included(4, false, true), Ok(vec![true, true]));
    next(5, &[]);
    // The error is gone.
    assert_eq!(included(5, false, false), Ok(vec![true, true]));
    assert_eq!(included(4, true, false), Err(ErrorCode::InvalidShareSessionEpoch));
}

#[tokio::test]
async fn sessions_are_limited_and_end_with_their_connection() {
    let shares = shares(1);
    let (first, second) = (connection(), connection());
    let open = |connection: &ConnectionInfo, id| {
        let opened = shares.fetch(connection, &member(id), request(0, &[0], &[]));
        partitions(opened)
    };
    assert_eq!(open(&first, "a"), Ok(vec![0]));
    assert_eq!(open(&second, "b"), Err(ErrorCode::ShareSessionLimitReached));
    // The member can open a new session, also on another connection. Closing the first connection then does not end the
    // new session.
    assert_eq!(open(&first, "a"), Ok(vec![0]));
    assert_eq!(open(&second, "a"), Ok(vec![0]));
    drop(first);
    assert_eq!(shares.check(&member("a"), 1), Ok(()));
    drop(second);
    assert_eq!(
        shares.check(&member("a"), 2),
        Err(ErrorCode::ShareSessionNotFound)
    );
    assert_eq!(open(&connection(), "b"), Ok(vec![0]));
}

#[tokio::test]
async fn a_connection_forgets_the_sessions_that_were_closed() {
    let (shares, connection) = (shares(10), connection());
    for id in 0..100 {
        let member = member(&id.to_string());
        shares.fetch(&connection, &member, request(0, &[0], &[])).unwrap();
        assert_eq!(shares.check(&member, FINAL_EPOCH), Ok(()));
        shares.close(&member);
    }
    let known = connection
        .state
        .with(|open: &mut HashMap<Member, OpenSession>| open.len());
    assert!(known <= 2, "{known}");
}

#[tokio::test]
async fn closing_a_connection_keeps_newer_sessions() {
    let (shares, connection, a) = (shares(10), connection(), member("a"));
    let fetch = |epoch| partitions(shares.fetch(&connection, &a, request(epoch, &[0], &[])));
    assert_eq!(fetch(0), Ok(vec![0]));
    assert_eq!(fetch(FINAL_EPOCH), Ok(vec![]));
    assert_eq!(fetch(1), Err(ErrorCode::InvalidShareSessionEpoch));
    assert_eq!(fetch(0), Ok(vec![0]));
    // The first session is only closed now, after its last acknowledgements have been persisted. This must not close
    // the new session.
    shares.close(&a);
    assert_eq!(fetch(1), Ok(vec![0]));
}
