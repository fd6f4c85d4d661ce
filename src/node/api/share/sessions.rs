//! Share sessions: a member sends its full list of partitions once and then only the changes. The
//! epoch increases with each request, so that client and broker notice when a request or response
//! is lost.
//!
//! A session ends with epoch −1 or when its connection closes. The records that the member has
//! acquired are then released to other members.
//!
//! Sessions are stored by member, for the whole node. The connection that opened a session holds a
//! `SessionHandle`, which ends the session when it is dropped. A member that opens a new session
//! replaces its old one. The old handle then has no effect, because its session id no longer
//! matches.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use ottla_base::{ErrorCode, TopicIdPartition};
use ottla_config::{BrokerConfig, Settings, keys};
use ottla_replica::share::SharePartitions;
use ottla_wire::service::ConnectionInfo;
use parking_lot::Mutex;
use tokio::runtime::Handle;

/// Epoch of a request that opens a session.
pub const INITIAL_EPOCH: i32 = 0;
/// Epoch of a request that closes its session.
pub const FINAL_EPOCH: i32 = -1;

/// State shared by the share fetches and acknowledgements of all members.
pub struct ShareFetchState {
    pub partitions: Arc<SharePartitions>,
    sessions: Mutex<Sessions>,
    runtime: Handle,
}

/// A member of a share group.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Member {
    pub group_id: String,
    pub member_id: Arc<str>,
}

struct Sessions {
    by_member: HashMap<Member, Session>,
    /// `group.share.max.share.sessions`
    max: usize,
    next_id: u64,
}

struct Session {
    /// Distinguishes the session from later ones of the same member.
    id: u64,
    /// Expected epoch of the next request; the final epoch after the member has closed the session.
    epoch: i32,
    partitions: BTreeMap<TopicIdPartition, SessionPartition>,
}

/// State of a partition in a session.
struct SessionPartition {
    /// Whether the next response must include the partition even without data.
    must_include: bool,
}

/// Session fields of a request.
pub struct SessionRequest {
    pub epoch: i32,
    /// Partitions to add to the session.
    pub added: Vec<TopicIdPartition>,
    /// Partitions to remove from the session.
    pub forgotten: Vec<TopicIdPartition>,
    pub has_acknowledgements: bool,
}

/// The part of a partition's response data that determines whether the response includes the
/// partition.
#[derive(Clone, Copy, Debug)]
pub struct PartitionResult {
    pub has_records: bool,
    pub is_error: bool,
}

impl ShareFetchState {
    /// Must be called within the Tokio runtime that runs the tasks of the sessions.
    pub fn new(config: &BrokerConfig, partitions: Arc<SharePartitions>) -> Arc<Self> {
        let max = config.get(keys::GROUP_SHARE_MAX_SHARE_SESSIONS);
        Arc::new(Self {
            partitions,
            sessions: Mutex::new(Sessions {
                by_member: HashMap::new(),
                max: usize::try_from(max).unwrap_or(0),
                next_id: 0,
            }),
            runtime: Handle::current(),
        })
    }

    /// Applies the session fields of a ShareFetch request and returns the partitions to fetch.
    pub fn fetch(
        self: &Arc<Self>,
        connection: &ConnectionInfo,
        member: &Member,
        request: SessionRequest,
    ) -> Result<Vec<TopicIdPartition>, ErrorCode> {
        match request.epoch {
            // Acknowledgements refer to records of earlier responses, which a new session does not
            // have.
            INITIAL_EPOCH if request.has_acknowledgements => Err(ErrorCode::InvalidRequest),
            INITIAL_EPOCH => self.open(connection, member, request.added),
            FINAL_EPOCH => {
                self.accept_epoch(member, FINAL_EPOCH)?;
                Ok(Vec::new())
            }
            epoch => {
                let mut sessions = self.sessions.lock();
                let session = sessions.advance(member, epoch)?;
                session.update_partitions(request.added, &request.forgotten);
                Ok(session.partitions.keys().copied().collect())
            }
        }
    }

    /// Checks the session and epoch of a request that changes no partitions, and advances the
    /// epoch. The final epoch only marks the session; `close` removes it after the acknowledgements
    /// of the request are complete.
    pub fn accept_epoch(&self, member: &Member, epoch: i32) -> Result<(), ErrorCode> {
        let mut sessions = self.sessions.lock();
        match epoch {
            // A request without partitions to fetch, such as ShareAcknowledge, opens no session.
            INITIAL_EPOCH => return Err(ErrorCode::InvalidShareSessionEpoch),
            FINAL_EPOCH => sessions.get_mut(member)?.epoch = FINAL_EPOCH,
            epoch => {
                sessions.advance(member, epoch)?;
            }
        }
        Ok(())
    }

    /// Stores the results in the session, and returns for each whether the response must include
    /// the partition.
    ///
    /// The first and the last response of a session include all partitions. The others include a
    /// partition if it has records or an error, if it is new in the session, or if its previous
    /// result was an error. The client thus learns that the error is gone.
    pub fn record_results(
        &self,
        member: &Member,
        epoch: i32,
        results: &[(TopicIdPartition, PartitionResult)],
    ) -> Result<Vec<bool>, ErrorCode> {
        if epoch == INITIAL_EPOCH || epoch == FINAL_EPOCH {
            return Ok(vec![true; results.len()]);
        }

        // The session may have ended while the request waited, for example because an earlier
        // connection of the member has closed. As in Kafka, the request still succeeds. An error
        // would discard the acquired records, and each would lose a delivery attempt.
        let mut sessions = self.sessions.lock();
        let Some(session) = sessions.by_member.get_mut(member) else {
            return Ok(vec![true; results.len()]);
        };

        // `fetch` advanced the session to the next epoch when this request arrived. Any other epoch
        // means that another request has used the session while this one waited for records.
        if session.epoch != next_epoch(epoch) {
            return Err(ErrorCode::InvalidShareSessionEpoch);
        }

        let mut is_included = Vec::with_capacity(results.len());
        for (id, result) in results {
            is_included.push(session.record_result(id, *result));
        }
        Ok(is_included)
    }

    /// Called after the last request of a session: releases the member's records to other members.
    /// If the member has opened a new session in the meantime, the new session stays open.
    pub fn close(self: &Arc<Self>, member: &Member) {
        let mut sessions = self.sessions.lock();
        let session = sessions.by_member.get(member);
        if session.is_some_and(|session| session.epoch == FINAL_EPOCH) {
            sessions.by_member.remove(member);
            drop(sessions);
            self.release(member.clone());
        }
    }

    /// Opens a session that replaces the member's previous one, and returns its partitions. As in
    /// Kafka, a repeated partition is an error.
    fn open(
        self: &Arc<Self>,
        connection: &ConnectionInfo,
        member: &Member,
        added: Vec<TopicIdPartition>,
    ) -> Result<Vec<TopicIdPartition>, ErrorCode> {
        // The first response includes all partitions, so the second one need not repeat any.
        let mut partitions = BTreeMap::new();
        for partition in added {
            let state = SessionPartition {
                must_include: false,
            };
            if partitions.insert(partition, state).is_some() {
                return Err(ErrorCode::InvalidRequest);
            }
        }

        let to_fetch = partitions.keys().copied().collect();
        let id = self.sessions.lock().insert(member, partitions)?;

        let handle = SessionHandle {
            shares: Arc::clone(self),
            member: member.clone(),
            id,
        };
        self.store_handle(connection, handle);
        Ok(to_fetch)
    }

    /// Stores the handle of a new session in its connection, and drops obsolete handles.
    fn store_handle(&self, connection: &ConnectionInfo, handle: SessionHandle) {
        let obsolete_handles =
            connection
                .state
                .with(|handles: &mut HashMap<Member, SessionHandle>| {
                    let ended = self.remove_ended(handles);
                    let replaced = handles.insert(handle.member.clone(), handle);
                    (ended, replaced)
                });

        // Dropping a handle locks the sessions and may release records, so it must happen after the
        // connection state is unlocked.
        drop(obsolete_handles);
    }

    /// Removes and returns the handles of a connection whose sessions have ended. Otherwise a
    /// connection that serves one member after another would accumulate handles.
    ///
    /// To limit the cost, the handles are scanned only when their number is a power of two.
    fn remove_ended(
        &self,
        handles: &mut HashMap<Member, SessionHandle>,
    ) -> Vec<(Member, SessionHandle)> {
        if !handles.len().is_power_of_two() {
            return Vec::new();
        }

        let sessions = self.sessions.lock();
        handles
            .extract_if(|_, handle| !sessions.contains(handle))
            .collect()
    }

    /// Releases the records that the member has acquired. If the group then has no session left on
    /// this node, its share partitions are removed from memory. A *share partition* is the delivery
    /// state of one group in one partition.
    ///
    /// The records are released before this function returns; the spawned task only waits for the
    /// completion. If the task released them, the member could open a new session first and would
    /// lose the records that it acquires in that session.
    fn release(self: &Arc<Self>, member: Member) {
        // A connection may be dropped on a thread outside the runtime.
        let _runtime = self.runtime.enter();
        let Member {
            group_id,
            member_id,
        } = member;
        let released = self.partitions.release(&group_id, &member_id);

        let shares = Arc::clone(self);
        self.runtime.spawn(async move {
            released.await;

            let sessions = shares.sessions.lock();
            let has_members = sessions
                .by_member
                .keys()
                .any(|other| other.group_id == group_id);
            if !has_members {
                shares.partitions.leave(&group_id);
            }
        });
    }
}

impl Sessions {
    /// Returns whether the session has neither ended nor been replaced.
    fn contains(&self, handle: &SessionHandle) -> bool {
        let session = self.by_member.get(&handle.member);
        session.is_some_and(|session| session.id == handle.id)
    }

    fn get_mut(&mut self, member: &Member) -> Result<&mut Session, ErrorCode> {
        self.by_member
            .get_mut(member)
            .ok_or(ErrorCode::ShareSessionNotFound)
    }

    /// Adds a session and returns its id. The member's previous session does not count toward the
    /// limit.
    fn insert(
        &mut self,
        member: &Member,
        partitions: BTreeMap<TopicIdPartition, SessionPartition>,
    ) -> Result<u64, ErrorCode> {
        self.by_member.remove(member);
        if self.by_member.len() >= self.max {
            return Err(ErrorCode::ShareSessionLimitReached);
        }

        let id = self.next_id;
        self.next_id += 1;
        let session = Session {
            id,
            epoch: next_epoch(INITIAL_EPOCH),
            partitions,
        };
        self.by_member.insert(member.clone(), session);

        Ok(id)
    }

    /// Checks that `epoch` is the expected one, and moves the member's session to the next epoch.
    fn advance(&mut self, member: &Member, epoch: i32) -> Result<&mut Session, ErrorCode> {
        let session = self.get_mut(member)?;
        if session.epoch != epoch {
            return Err(ErrorCode::InvalidShareSessionEpoch);
        }

        session.epoch = next_epoch(epoch);
        Ok(session)
    }
}

impl Session {
    /// Adds and removes partitions. The next response includes those that are new in the session.
    fn update_partitions(&mut self, added: Vec<TopicIdPartition>, forgotten: &[TopicIdPartition]) {
        for id in added {
            self.partitions
                .entry(id)
                .or_insert(SessionPartition { must_include: true });
        }
        for id in forgotten {
            self.partitions.remove(id);
        }
    }

    /// Stores the result of a partition, and returns whether the response includes it.
    fn record_result(&mut self, id: &TopicIdPartition, result: PartitionResult) -> bool {
        let has_content = result.is_error || result.has_records;
        let Some(partition) = self.partitions.get_mut(id) else {
            return has_content;
        };

        let is_included = has_content || partition.must_include;
        partition.must_include = result.is_error;
        is_included
    }
}

/// Epochs wrap around to 1, because 0 opens a session.
fn next_epoch(epoch: i32) -> i32 {
    epoch.checked_add(1).unwrap_or(1)
}

/// Stored in the connection that opened a session. Ends the session when it is dropped, unless the
/// session has already ended or been replaced.
struct SessionHandle {
    shares: Arc<ShareFetchState>,
    member: Member,
    id: u64,
}

impl Drop for SessionHandle {
    fn drop(&mut self) {
        let mut sessions = self.shares.sessions.lock();
        if sessions.contains(self) {
            sessions.by_member.remove(&self.member);
            drop(sessions);
            self.shares.release(self.member.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    //! Tests of share sessions: epochs, contents of responses, and the end of a session.

    use futures::FutureExt;
    use futures::future::{BoxFuture, ready};
    use ottla_base::{ManualClock, Uuid};
    use ottla_config::{Listener, SecurityProtocol, Source};
    use ottla_replica::share::dead_letters::{DeadLetterQueues, DeadLetters};
    use ottla_replica::share::states::{
        SharePartitionKey, ShareState, ShareStateChange, ShareStates,
    };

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
            ("group.share.max.size".to_owned(), "1".to_owned()),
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

    fn request(epoch: i32, added: &[i32], forgotten: &[i32]) -> SessionRequest {
        SessionRequest {
            epoch,
            added: added.iter().copied().map(partition).collect(),
            forgotten: forgotten.iter().copied().map(partition).collect(),
            has_acknowledgements: false,
        }
    }

    fn partitions(
        fetched: Result<Vec<TopicIdPartition>, ErrorCode>,
    ) -> Result<Vec<i32>, ErrorCode> {
        fetched.map(|fetched| fetched.iter().map(|fetched| fetched.partition).collect())
    }

    #[tokio::test]
    async fn session_epochs_increase_by_one() {
        let shares = shares(10);
        let connection = connection();
        let a = member("a");
        let fetch = |request| partitions(shares.fetch(&connection, &a, request));

        assert_eq!(
            fetch(request(1, &[0], &[])),
            Err(ErrorCode::ShareSessionNotFound)
        );
        assert_eq!(
            fetch(request(-1, &[], &[])),
            Err(ErrorCode::ShareSessionNotFound)
        );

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

        assert_eq!(shares.accept_epoch(&a, 2), Ok(()));
        assert_eq!(
            shares.accept_epoch(&a, 0),
            Err(ErrorCode::InvalidShareSessionEpoch)
        );
        assert_eq!(fetch(request(3, &[], &[])), Ok(vec![1, 2]));

        assert_eq!(fetch(request(-1, &[], &[])), Ok(vec![]));
        shares.close(&a);
        assert_eq!(
            shares.accept_epoch(&a, -1),
            Err(ErrorCode::ShareSessionNotFound)
        );

        assert_eq!(next_epoch(i32::MAX), 1);
    }

    #[tokio::test]
    async fn members_receive_only_changes() {
        let shares = shares(10);
        let connection = connection();
        let a = member("a");
        let included = |epoch, has_records, is_error| {
            let result = PartitionResult {
                has_records,
                is_error,
            };
            shares.record_results(&a, epoch, &[(partition(0), result), (partition(1), result)])
        };
        let next = |epoch, added: &[i32]| {
            shares
                .fetch(&connection, &a, request(epoch, added, &[]))
                .unwrap()
        };

        next(0, &[0]);
        assert_eq!(included(0, false, false), Ok(vec![true, true]));

        next(1, &[1]);
        // The request adds the second partition to the session, so the response includes it even
        // without data.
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

        assert_eq!(
            included(4, true, false),
            Err(ErrorCode::InvalidShareSessionEpoch)
        );
    }

    #[tokio::test]
    async fn sessions_are_limited_and_end_with_their_connection() {
        let shares = shares(1);
        let first = connection();
        let second = connection();
        let open = |connection: &ConnectionInfo, id| {
            let opened = shares.fetch(connection, &member(id), request(0, &[0], &[]));
            partitions(opened)
        };

        assert_eq!(open(&first, "a"), Ok(vec![0]));
        assert_eq!(open(&second, "b"), Err(ErrorCode::ShareSessionLimitReached));

        // The member can open a new session, also on another connection. Closing the first
        // connection then does not end the new session.
        assert_eq!(open(&first, "a"), Ok(vec![0]));
        assert_eq!(open(&second, "a"), Ok(vec![0]));
        drop(first);
        assert_eq!(shares.accept_epoch(&member("a"), 1), Ok(()));

        drop(second);
        assert_eq!(
            shares.accept_epoch(&member("a"), 2),
            Err(ErrorCode::ShareSessionNotFound)
        );
        assert_eq!(open(&connection(), "b"), Ok(vec![0]));
    }

    #[tokio::test]
    async fn a_waiting_fetch_succeeds_after_its_session_has_ended() {
        let shares = shares(10);
        let first = connection();
        let second = connection();
        let a = member("a");

        // The member continues its session on a new connection before the old one closes.
        shares.fetch(&first, &a, request(0, &[0], &[])).unwrap();
        shares.fetch(&second, &a, request(1, &[], &[])).unwrap();
        drop(first);

        let result = PartitionResult {
            has_records: true,
            is_error: false,
        };
        assert_eq!(
            shares.record_results(&a, 1, &[(partition(0), result)]),
            Ok(vec![true])
        );
        assert_eq!(
            shares.accept_epoch(&a, 2),
            Err(ErrorCode::ShareSessionNotFound)
        );
    }

    #[tokio::test]
    async fn a_connection_forgets_the_sessions_that_were_closed() {
        let shares = shares(10);
        let connection = connection();

        for id in 0..100 {
            let member = member(&id.to_string());
            shares
                .fetch(&connection, &member, request(0, &[0], &[]))
                .unwrap();
            assert_eq!(shares.accept_epoch(&member, FINAL_EPOCH), Ok(()));
            shares.close(&member);
        }

        let known = connection
            .state
            .with(|open: &mut HashMap<Member, SessionHandle>| open.len());
        assert!(known <= 2, "{known}");
    }

    #[tokio::test]
    async fn closing_a_connection_keeps_newer_sessions() {
        let shares = shares(10);
        let connection = connection();
        let a = member("a");
        let fetch = |epoch| partitions(shares.fetch(&connection, &a, request(epoch, &[0], &[])));

        assert_eq!(fetch(0), Ok(vec![0]));
        assert_eq!(fetch(FINAL_EPOCH), Ok(vec![]));
        assert_eq!(fetch(1), Err(ErrorCode::InvalidShareSessionEpoch));

        assert_eq!(fetch(0), Ok(vec![0]));
        // The first session is only closed now, after its last acknowledgements have been
        // persisted. This must not close the new session.
        shares.close(&a);
        assert_eq!(fetch(1), Ok(vec![0]));
    }
}
