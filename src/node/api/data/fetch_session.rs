//! Fetch sessions (KIP-227): a client sends its full list of partitions once and then only the
//! changes.
//!
//! A session stores the last request and response data of each partition. An incremental fetch
//! covers all partitions of the session, and its response contains only those with changes. Session
//! ids and epochs detect when client and broker disagree about the contents of the session. Any
//! mismatch is an error, and the client starts again with a full fetch.
//!
//! Unlike in Kafka, the session of a follower has two sets of partitions. Every fetch reads the
//! *active* partitions. Fetches skip the *idle* partitions, in which the follower has everything,
//! until they change; see [`super::fetch_session_idle`]. All partitions of a consumer are active.
//!
//! A fetch begins with `open`, which applies the request to the session, and ends with
//! `FetchContext::respond`, which stores the results. The client may start its next fetch in
//! between, for example on a new connection. That advances the epoch and *supersedes* the earlier
//! fetch, which no longer changes the session and responds with an error.
//!
//! A session never stores an *overlong* topic name, which is longer than that of any valid topic.
//! Each response would repeat the name, and each change would hash it once for each partition. A
//! request with such a name is served without a session.
//!
//! [`super::fetch_session_cache`] stores the sessions and evicts them when it is full.

use std::collections::HashSet;
use std::sync::{Arc, Weak};

use ottla_base::ErrorCode;
use ottla_base::limits::TOPIC_NAME_LENGTH_MAX;
use ottla_replica::WaitingReader;
use ottla_wire::messages::{FetchPartition, FetchRequest};
use ottla_wire::{PartitionKey, TopicKey};
use parking_lot::{Mutex, MutexGuard};

use super::fetch_read::PartitionResult;
use super::fetch_session_cache::FetchSessionCache;
use super::fetch_session_idle::{FollowerResponse, IdlePartitions, SessionPartition};
use super::fetch_session_merge::{merge, merge_with_long_names};

/// Session id of a fetch without a session.
pub const NO_SESSION: i32 = 0;
/// Epoch of a full fetch that asks for a new session.
const INITIAL_EPOCH: i32 = 0;
/// Epoch of a full fetch that wants no session. Both epochs close the session that the request
/// names.
const FINAL_EPOCH: i32 = -1;

/// Maximum number of denied or unknown partitions in a session. Every response repeats their
/// errors, so with more, a small request of a client without ACLs would cause a large response and
/// many log lines.
const INACCESSIBLE_MAX: usize = 16;

/// Session handling of one fetch, from request to response.
pub struct FetchContext {
    /// The partitions to fetch, in order.
    pub partitions: Arc<Vec<FetchPartition>>,
    session: SessionUse,
}

/// How a fetch relates to a session.
#[derive(Clone)]
enum SessionUse {
    /// A fetch without a session.
    None,
    /// A full fetch. The response may create a session.
    Create(Client),
    /// An incremental fetch.
    Continue {
        session: Arc<Mutex<FetchSession>>,
        /// Epoch of the session after this request. Any other value shows that a later fetch has
        /// superseded this one.
        epoch: i32,
        has_idle: bool,
    },
}

/// Properties of the client of a session, which its full fetch determines.
#[derive(Clone, Copy, Debug)]
struct Client {
    uses_topic_ids: bool,
    is_follower: bool,
}

/// Session fields of a response.
#[derive(Debug, PartialEq, Eq)]
pub struct SessionResponse {
    pub error: ErrorCode,
    pub session_id: i32,
}

impl SessionResponse {
    const NONE: Self = Self {
        error: ErrorCode::None,
        session_id: NO_SESSION,
    };
}

/// Begins a fetch: determines its partitions from the request and its session.
pub fn open(
    cache: &FetchSessionCache,
    request: FetchRequest,
    now_ms: i64,
) -> Result<FetchContext, ErrorCode> {
    let is_full = matches!(request.session_epoch, INITIAL_EPOCH | FINAL_EPOCH);
    if !is_full {
        return open_incremental(cache, request, now_ms);
    }

    // A full fetch closes the session that it names.
    if request.session_id != NO_SESSION {
        cache.remove(request.session_id);
    }
    Ok(open_full(request))
}

/// Returns the context of a full fetch, which lists all of its partitions. A session is created
/// only with the response.
fn open_full(request: FetchRequest) -> FetchContext {
    if contains_long_name(&request) {
        return FetchContext {
            partitions: Arc::new(merge_with_long_names(&request.partitions)),
            session: SessionUse::None,
        };
    }

    let is_sessionless = request.session_epoch == FINAL_EPOCH;
    let session = if is_sessionless {
        SessionUse::None
    } else {
        SessionUse::Create(Client {
            uses_topic_ids: request.uses_topic_ids,
            is_follower: request.is_from_follower(),
        })
    };

    let partitions = if is_sessionless && request.partitions.len() <= 1 {
        // A single partition has no duplicates, and only a session needs a copy of its name.
        request.partitions
    } else {
        let mut partitions = Vec::with_capacity(request.partitions.len());
        merge(&mut partitions, request.partitions);
        partitions
    };

    FetchContext {
        partitions: Arc::new(partitions),
        session,
    }
}

/// Applies an incremental fetch to its session, and returns a context with all active partitions.
fn open_incremental(
    cache: &FetchSessionCache,
    request: FetchRequest,
    now_ms: i64,
) -> Result<FetchContext, ErrorCode> {
    if contains_long_name(&request) {
        // A session must not store this name. After this error, the client repeats the request as a
        // full fetch, which is served without a session.
        cache.remove(request.session_id);
        return Err(ErrorCode::FetchSessionIdNotFound);
    }

    let session = cache
        .get(request.session_id)
        .ok_or(ErrorCode::FetchSessionIdNotFound)?;

    let mut locked = session.lock();
    locked.apply_request(request, now_ms)?;
    let id = locked.id;
    let epoch = locked.epoch;
    let has_idle = locked.idle.len() > 0;
    let partitions = locked.partitions.clone();
    drop(locked);

    // A session ends when the client has removed its last partition.
    if partitions.is_empty() && !has_idle {
        cache.remove(id);
        return Ok(FetchContext {
            partitions,
            session: SessionUse::None,
        });
    }

    cache.touch(&session, now_ms);
    Ok(FetchContext {
        partitions,
        session: SessionUse::Continue {
            session,
            epoch,
            has_idle,
        },
    })
}

#[inline]
fn contains_long_name(request: &FetchRequest) -> bool {
    request
        .partitions
        .iter()
        .any(|partition| has_long_name(&partition.key))
}

fn has_long_name(key: &PartitionKey) -> bool {
    matches!(&key.topic, TopicKey::Name(name) if name.len() > TOPIC_NAME_LENGTH_MAX)
}

impl FetchContext {
    /// Returns whether the session has partitions that this fetch reads only if they change.
    pub fn has_idle(&self) -> bool {
        matches!(self.session, SessionUse::Continue { has_idle: true, .. })
    }

    /// Locks the session, unless there is none or a later fetch of it has begun.
    fn current_session(&self) -> Option<MutexGuard<'_, FetchSession>> {
        let SessionUse::Continue { session, epoch, .. } = &self.session else {
            return None;
        };

        let session = session.lock();
        (session.epoch == *epoch).then_some(session)
    }

    /// Registers the waiting fetch, so that the next fetch of the session and changes of idle
    /// partitions wake it.
    pub fn set_waiting_reader(&self, reader: &Arc<WaitingReader>) {
        if let Some(mut session) = self.current_session() {
            session.waiting = Arc::downgrade(reader);
            session.idle.watcher.set_reader(reader);
        }
    }

    /// Returns this context with the idle partitions that have changed added at the end, or `None`
    /// if there are none. Only the new context may be used for the response.
    pub fn with_changed(&self) -> Option<Self> {
        if !self.has_idle() {
            return None;
        }

        let mut session = self.current_session()?;
        let changed = session.idle.take_changed();
        if changed.is_empty() {
            return None;
        }

        session.activate(changed);
        Some(Self {
            partitions: session.partitions.clone(),
            session: self.session.clone(),
        })
    }

    /// Excludes the partitions that are idle after this response from later fetches. Must follow
    /// [`Self::respond`].
    pub fn exclude_idle(&self, response: FollowerResponse<'_>) {
        // A partition that has returned records cannot be idle. If all have, this saves the lock of
        // the session.
        let is_busy = |result: &PartitionResult| result.read.records_bytes() > 0;
        if response.results.iter().all(is_busy) {
            return;
        }

        if let Some(mut session) = self.current_session() {
            session.deactivate_idle(response);
        }
    }

    /// Returns whether a later fetch of the session has begun.
    pub fn is_superseded(&self) -> bool {
        match &self.session {
            SessionUse::Continue { session, epoch, .. } => session.lock().epoch != *epoch,
            SessionUse::None | SessionUse::Create(_) => false,
        }
    }

    /// Ends the fetch: creates or updates the session, and marks the results that the response
    /// omits.
    ///
    /// `results` has one element for each of the partitions, in order. For a throttled client it is
    /// empty, so that no session is created or changed.
    pub fn respond(
        &self,
        cache: &FetchSessionCache,
        results: &mut Vec<PartitionResult>,
        now_ms: i64,
    ) -> SessionResponse {
        match &self.session {
            SessionUse::None => SessionResponse::NONE,
            SessionUse::Create(client) => self.create_session(cache, *client, results, now_ms),
            SessionUse::Continue { session, epoch, .. } => {
                let mut session = session.lock();
                let response = session.store_results(*epoch, results);
                let is_kept = may_keep_session(session.client.is_follower, results);
                drop(session);

                // As after an eviction, the client continues with a full fetch.
                if !is_kept {
                    cache.remove(response.session_id);
                }
                response
            }
        }
    }

    /// Creates the session of a full fetch, if the client may have one and the cache has room.
    fn create_session(
        &self,
        cache: &FetchSessionCache,
        client: Client,
        results: &[PartitionResult],
        now_ms: i64,
    ) -> SessionResponse {
        let is_throttled = results.len() != self.partitions.len();
        if is_throttled || !may_keep_session(client.is_follower, results) {
            return SessionResponse::NONE;
        }

        // Sessions of followers evict those of consumers. Any client can send a replica id, so a
        // follower must also have passed the authorization.
        let is_privileged = client.is_follower && !results.iter().all(is_denied);
        let create = |id| FetchSession::new(id, client, self.partitions.clone(), results);
        let session_id = cache.create(is_privileged, self.partitions.len(), now_ms, create);

        SessionResponse {
            error: ErrorCode::None,
            session_id,
        }
    }
}

/// Returns false if more than `INACCESSIBLE_MAX` partitions are denied or unknown.
///
/// Unknown partitions do not count for a follower. It often applies the creation of a topic before
/// the leader does, and would lose its session whenever a large topic is created.
fn may_keep_session(is_from_follower: bool, results: &[PartitionResult]) -> bool {
    if results.len() <= INACCESSIBLE_MAX {
        return true;
    }

    let is_unknown = |result: &PartitionResult| {
        matches!(
            result.error,
            ErrorCode::UnknownTopicOrPartition | ErrorCode::UnknownTopicId
        )
    };
    let is_inaccessible =
        |result: &&PartitionResult| is_denied(result) || (is_unknown(result) && !is_from_follower);

    results.iter().filter(is_inaccessible).count() <= INACCESSIBLE_MAX
}

fn is_denied(result: &PartitionResult) -> bool {
    result.error == ErrorCode::TopicAuthorizationFailed
}

/// A fetch session.
#[derive(Debug)]
pub struct FetchSession {
    pub id: i32,
    client: Client,
    /// Expected epoch of the next request.
    epoch: i32,

    /// Active partitions in fetch order, without duplicates. Shared with the fetches in progress,
    /// so an incremental fetch without changes does not copy them.
    partitions: Arc<Vec<FetchPartition>>,
    /// Last response of each active partition, in the order of `partitions`.
    responses: Vec<LastResponse>,
    idle: IdlePartitions,

    /// The fetch of this session that is waiting for records. Set only if the session has idle
    /// partitions, or if that fetch is *large*: it has so many partitions that its memory matters.
    ///
    /// The next fetch of the session wakes this reader, and a large fetch then ends. A client
    /// therefore cannot accumulate large waiting fetches by using one session on many connections.
    waiting: Weak<WaitingReader>,
}

impl FetchSession {
    /// Returns the session after a full fetch with these results.
    fn new(
        id: i32,
        client: Client,
        partitions: Arc<Vec<FetchPartition>>,
        results: &[PartitionResult],
    ) -> Self {
        // A full fetch does not change the order of the partitions. Its records are therefore
        // hidden from `move_busy_to_end`.
        let responses = results.iter().map(|result| LastResponse {
            has_records: false,
            ..LastResponse::of(result)
        });

        Self {
            id,
            client,
            epoch: next_epoch(INITIAL_EPOCH),
            partitions,
            responses: responses.collect(),
            idle: IdlePartitions::default(),
            waiting: Weak::new(),
        }
    }

    pub fn len(&self) -> usize {
        self.partitions.len() + self.idle.len()
    }

    /// Applies the changes of an incremental fetch, and advances the epoch.
    fn apply_request(&mut self, request: FetchRequest, now_ms: i64) -> Result<(), ErrorCode> {
        if self.epoch != request.session_epoch {
            return Err(ErrorCode::InvalidFetchSessionEpoch);
        }
        if self.client.uses_topic_ids != request.uses_topic_ids {
            return Err(ErrorCode::FetchSessionTopicIdError);
        }

        // The steps below see only active partitions, so the activation comes first.
        if self.idle.len() > 0 {
            self.activate_for(&request, now_ms);
        }
        self.move_busy_to_end();

        if !request.partitions.is_empty() {
            merge(Arc::make_mut(&mut self.partitions), request.partitions);
            // New partitions are at the end, and have had no response yet.
            self.responses
                .resize(self.partitions.len(), LastResponse::NONE);
        }
        if !request.forgotten.is_empty() {
            // The session has no overlong names, and hashing them would be expensive.
            let forgotten: HashSet<PartitionKey> = request
                .forgotten
                .into_iter()
                .filter(|key| !has_long_name(key))
                .collect();
            self.forget(&forgotten);
        }

        // The new epoch supersedes a fetch of this session that is still waiting.
        self.epoch = next_epoch(self.epoch);
        if let Some(waiting) = self.waiting.upgrade() {
            waiting.wake();
        }

        Ok(())
    }

    /// Stores the results of an incremental fetch, and marks those that have not changed since the
    /// last response. `epoch` is the epoch that the session had after the request of that fetch.
    fn store_results(&mut self, epoch: i32, results: &mut Vec<PartitionResult>) -> SessionResponse {
        let is_superseded = self.epoch != epoch;
        if is_superseded {
            results.clear();
            return SessionResponse {
                error: ErrorCode::InvalidFetchSessionEpoch,
                session_id: self.id,
            };
        }

        // No other fetch has changed the partitions of the session, because that would have
        // advanced the epoch. `responses` and `results` are therefore in the same order.
        for (last, result) in self.responses.iter_mut().zip(results) {
            result.is_unchanged = !last.must_include(result);
            *last = LastResponse::of(result);
        }

        SessionResponse {
            error: ErrorCode::None,
            session_id: self.id,
        }
    }

    /// Activates the idle partitions that have changed, that the request names, or that have been
    /// idle for too long.
    fn activate_for(&mut self, request: &FetchRequest, now_ms: i64) {
        let mut partitions = self.idle.take_changed();

        let requested = request.partitions.iter().map(|partition| &partition.key);
        for key in requested.chain(&request.forgotten) {
            if let Some(partition) = self.idle.take(key) {
                partitions.push(partition);
            }
        }

        partitions.extend(self.idle.take_expired(now_ms));
        self.activate(partitions);
    }

    /// Adds formerly idle partitions at the end of the active ones.
    fn activate(&mut self, partitions: Vec<SessionPartition>) {
        for (partition, last) in partitions {
            Arc::make_mut(&mut self.partitions).push(partition);
            self.responses.push(last);
        }
    }

    /// Moves the active partitions in which the follower has everything to the idle set. The others
    /// move to the front, and keep their order.
    fn deactivate_idle(&mut self, response: FollowerResponse<'_>) {
        let partitions = Arc::make_mut(&mut self.partitions);

        let mut kept_count = 0;
        for position in 0..partitions.len() {
            let candidate = (partitions[position].clone(), self.responses[position]);
            let has_become_idle = self.idle.add(candidate, response, position);
            if !has_become_idle {
                partitions.swap(kept_count, position);
                self.responses.swap(kept_count, position);
                kept_count += 1;
            }
        }

        partitions.truncate(kept_count);
        self.responses.truncate(kept_count);
    }

    /// Removes the partitions that the client no longer fetches, which must be active. The others
    /// move to the front, and keep their order.
    fn forget(&mut self, keys: &HashSet<PartitionKey>) {
        let partitions = Arc::make_mut(&mut self.partitions);

        let mut kept_count = 0;
        for position in 0..partitions.len() {
            if !keys.contains(&partitions[position].key) {
                partitions.swap(kept_count, position);
                self.responses.swap(kept_count, position);
                kept_count += 1;
            }
        }

        partitions.truncate(kept_count);
        self.responses.truncate(kept_count);
    }

    /// Moves partitions that returned records to the end, so that busy partitions do not starve the
    /// others.
    fn move_busy_to_end(&mut self) {
        let busy_count = self
            .responses
            .iter()
            .filter(|last| last.has_records)
            .count();
        // If no partition or every partition is busy, the order stays the same.
        if busy_count == 0 || busy_count == self.partitions.len() {
            return;
        }

        let partitions = Arc::unwrap_or_clone(std::mem::take(&mut self.partitions));
        let all = partitions.into_iter().zip(self.responses.drain(..));
        let (busy, others): (Vec<_>, Vec<_>) = all.partition(|(_, last)| last.has_records);

        let (partitions, responses) = others.into_iter().chain(busy).unzip();
        self.partitions = Arc::new(partitions);
        self.responses = responses;
    }
}

/// Epochs wrap around to 1, because 0 creates a session and negative values mean no session.
fn next_epoch(epoch: i32) -> i32 {
    epoch.checked_add(1).unwrap_or(1)
}

/// The part of a partition's last response that determines whether the next one includes the
/// partition.
#[derive(Clone, Copy, Debug)]
pub(super) struct LastResponse {
    high_watermark: i64,
    log_start_offset: i64,
    has_records: bool,
}

impl LastResponse {
    /// The state before the first response. No successful read has these offsets, so that response
    /// includes the partition.
    const NONE: Self = Self {
        high_watermark: -1,
        log_start_offset: -1,
        has_records: false,
    };

    /// Returns the state after a response with this result.
    fn of(result: &PartitionResult) -> Self {
        // The first successful read after an error must count as a change.
        let high_watermark = if result.error == ErrorCode::None {
            result.read.high_watermark
        } else {
            Self::NONE.high_watermark
        };

        Self {
            high_watermark,
            log_start_offset: result.read.log_start_offset,
            has_records: result.read.records_bytes() > 0,
        }
    }

    /// Returns whether the next response must include this result of the partition. A change of
    /// only the last stable offset does not count.
    fn must_include(self, result: &PartitionResult) -> bool {
        let has_new_offsets = self.high_watermark != result.read.high_watermark
            || self.log_start_offset != result.read.log_start_offset;
        let is_error = result.error != ErrorCode::None;
        let has_records = result.read.records_bytes() > 0;
        let has_diverged = result.read.diverging_epoch.is_some();
        let is_redirected = result.preferred_replica.is_some();

        has_new_offsets || is_error || has_records || has_diverged || is_redirected
    }
}

#[cfg(test)]
mod tests {
    //! Tests of fetch sessions. Each step is a request and the resulting session response.

    use bytes::Bytes;
    use futures::FutureExt;
    use kafka_protocol::protocol::StrBytes;
    use ottla_base::{FileSlice, Uuid};
    use ottla_replica::test_node::{NODE_ID, TOPIC_ID, TestNode, batch, partition};
    use ottla_replica::{Acks, ReadRequest};
    use ottla_storage::{AppendOrigin, Blocking, ReadBound, ReadOptions, ReadResult};

    use super::super::fetch_read::{ReadPlan, Reader};
    use super::super::fetch_session_merge::SEARCHED_MAX;
    use super::*;

    fn key(index: i32) -> PartitionKey {
        PartitionKey {
            topic: TopicKey::Id(Uuid::from_u128(1)),
            index,
        }
    }

    fn request(session_id: i32, session_epoch: i32, partitions: &[(i32, i64)]) -> FetchRequest {
        let partitions = partitions
            .iter()
            .map(|(index, offset)| FetchPartition::new(key(*index), *offset, 1 << 20))
            .collect();
        FetchRequest {
            session_id,
            session_epoch,
            uses_topic_ids: true,
            partitions,
            ..FetchRequest::default()
        }
    }

    fn result(high_watermark: i64, has_records: bool) -> PartitionResult {
        PartitionResult::new(ReadResult {
            high_watermark,
            log_start_offset: 0,
            slice: has_records.then(|| FileSlice {
                file: Arc::new(tempfile::tempfile().unwrap()),
                position: 0,
                len: 1,
            }),
            ..ReadResult::empty()
        })
    }

    fn fetched(context: &FetchContext) -> Vec<(i32, i64)> {
        context
            .partitions
            .iter()
            .map(|partition| (partition.key.index, partition.fetch_offset))
            .collect()
    }

    /// Returns the session response, and for each partition whether the response includes it.
    fn respond(
        context: &FetchContext,
        cache: &FetchSessionCache,
        results: &[PartitionResult],
        now_ms: i64,
    ) -> (SessionResponse, Vec<bool>) {
        let mut results = results.to_vec();
        let response = context.respond(cache, &mut results, now_ms);
        (
            response,
            results.iter().map(|result| !result.is_unchanged).collect(),
        )
    }

    /// Creates a session with partitions 0 and 1, both with high watermark 5 and without records.
    fn opened(cache: &FetchSessionCache) -> i32 {
        let context = open(cache, request(0, 0, &[(0, 5), (1, 5)]), 0).unwrap();
        let (response, included) =
            respond(&context, cache, &[result(5, false), result(5, false)], 0);
        assert_eq!(included, [true, true]);
        assert_ne!(response.session_id, NO_SESSION);
        response.session_id
    }

    #[test]
    fn incremental_fetches_return_only_changes() {
        let cache = FetchSessionCache::new(1000);
        let id = opened(&cache);

        // For each request: the partition data, and whether the response includes each partition.
        let mut failed = result(-1, false);
        failed.error = ErrorCode::NotLeaderOrFollower;
        let mut trimmed = result(7, false);
        trimmed.read.log_start_offset = 3;
        let steps: &[([PartitionResult; 2], [bool; 2])] = &[
            ([result(5, false), result(5, false)], [false, false]),
            ([result(6, false), result(5, false)], [true, false]),
            ([result(6, true), result(5, false)], [true, false]),
            // The partition with records moved to the end, so the order is now 1, 0.
            ([result(5, false), failed], [false, true]),
            ([result(5, false), result(6, false)], [false, true]),
            ([trimmed, result(6, false)], [true, false]),
        ];

        for (epoch, (results, expected)) in (1..).zip(steps) {
            let context = open(&cache, request(id, epoch, &[]), 0).unwrap();
            let (response, included) = respond(&context, &cache, results, 0);
            assert_eq!((response.error, response.session_id), (ErrorCode::None, id));
            assert_eq!(included, expected, "epoch {epoch}");
        }
    }

    #[test]
    fn partitions_are_added_changed_and_removed() {
        let cache = FetchSessionCache::new(1000);
        let id = opened(&cache);
        let mut change = request(id, 1, &[(2, 9), (0, 6)]);
        change.forgotten = vec![key(1), key(77)];
        let context = open(&cache, change, 0).unwrap();
        assert_eq!(fetched(&context), [(0, 6), (2, 9)]);

        let mut leave = request(id, 2, &[]);
        leave.forgotten = vec![key(0), key(2)];
        assert!(open(&cache, leave, 0).unwrap().partitions.is_empty());
        assert_eq!(cache.stats().sessions, 0);
    }

    #[test]
    fn many_changes_in_one_request_keep_the_order() {
        let cache = FetchSessionCache::new(1000);
        let id = opened(&cache);
        let changes: Vec<_> = (0..SEARCHED_MAX as i32 + 4)
            .rev()
            .map(|index| (index, 9))
            .collect();

        let context = open(&cache, request(id, 1, &changes), 0).unwrap();
        let (added, known) = changes.split_at(changes.len() - 2);
        let expected: Vec<_> = known.iter().rev().chain(added).copied().collect();
        assert_eq!(fetched(&context), expected);
    }

    #[test]
    fn a_fetch_without_changes_does_not_copy_the_partitions() {
        let cache = FetchSessionCache::new(1000);
        let id = opened(&cache);

        let first = open(&cache, request(id, 1, &[]), 0).unwrap();
        respond(&first, &cache, &[result(6, false), result(5, false)], 0);
        let second = open(&cache, request(id, 2, &[]), 0).unwrap();
        assert!(Arc::ptr_eq(&first.partitions, &second.partitions));
    }

    #[test]
    fn mismatches_are_errors_that_leave_the_session_alone() {
        let cache = FetchSessionCache::new(1000);
        let id = opened(&cache);
        let error = |request| open(&cache, request, 0).err();

        assert_eq!(
            error(request(id + 1, 1, &[])),
            Some(ErrorCode::FetchSessionIdNotFound)
        );
        assert_eq!(
            error(request(-4, 1, &[])),
            Some(ErrorCode::FetchSessionIdNotFound)
        );
        assert_eq!(
            error(request(id, 2, &[])),
            Some(ErrorCode::InvalidFetchSessionEpoch)
        );

        let by_name = FetchRequest {
            uses_topic_ids: false,
            ..request(id, 1, &[])
        };
        assert_eq!(error(by_name), Some(ErrorCode::FetchSessionTopicIdError));
        assert!(error(request(id, 1, &[])).is_none());
    }

    #[test]
    fn a_duplicate_request_gets_an_error() {
        let cache = FetchSessionCache::new(1000);
        let id = opened(&cache);
        let slow = open(&cache, request(id, 1, &[]), 0).unwrap();
        let _next = open(&cache, request(id, 2, &[]), 0).unwrap();

        let (response, included) = respond(&slow, &cache, &[result(9, true), result(9, true)], 0);
        assert_eq!(response.error, ErrorCode::InvalidFetchSessionEpoch);
        assert!(included.is_empty());
    }

    #[test]
    fn a_full_fetch_closes_the_session_it_names() {
        let cache = FetchSessionCache::new(1000);
        let id = opened(&cache);

        let closed = open(&cache, request(id, FINAL_EPOCH, &[(0, 5), (0, 6)]), 0).unwrap();
        assert_eq!(fetched(&closed), [(0, 6)]);

        let (response, _) = respond(&closed, &cache, &[result(5, false)], 0);
        assert_eq!(response.session_id, NO_SESSION);
        assert_eq!(cache.stats().sessions, 0);
    }

    #[test]
    fn epochs_wrap_around_without_reserved_values() {
        assert_eq!(next_epoch(i32::MAX), 1);
        assert_eq!(next_epoch(1), 2);
    }

    #[test]
    fn a_full_cache_prefers_the_old_the_large_and_the_followers() {
        const LATER: i64 = 120_001;
        // The only slot is in one of eight shards, so only every eighth new session can use it.
        let cache = FetchSessionCache::new(1);

        let create = |is_follower, partitions: i64, now_ms| {
            let wants: Vec<_> = (0..partitions as i32)
                .map(|partition| (partition, 0))
                .collect();
            let results = vec![result(0, false); wants.len()];

            let mut id = NO_SESSION;
            for _ in 0..8 {
                let full = FetchRequest {
                    replica_id: if is_follower { 1 } else { -1 },
                    ..request(0, 0, &wants)
                };
                let context = open(&cache, full, now_ms).unwrap();
                id = id.max(respond(&context, &cache, &results, now_ms).0.session_id);
            }
            id
        };

        let first = create(false, 3, 0);
        assert_ne!(first, NO_SESSION);
        assert_eq!(
            create(false, 9, 1),
            NO_SESSION,
            "a young session is not replaced by one of the same kind"
        );

        let use_it = open(&cache, request(first, 1, &[]), LATER).unwrap();
        assert_eq!(fetched(&use_it).len(), 3);
        assert_eq!(
            create(false, 2, LATER),
            NO_SESSION,
            "a smaller session replaces none"
        );

        let second = create(false, 4, LATER);
        assert_ne!(second, NO_SESSION, "a larger session replaces an old one");
        let follower = create(true, 1, LATER + 1);
        assert_ne!(follower, NO_SESSION, "a follower replaces any consumer");

        assert_eq!(create(false, 50, LATER + 2), NO_SESSION);
        assert_ne!(
            create(false, 1, LATER + 2 + LATER),
            NO_SESSION,
            "an unused session is evicted first"
        );
        assert_eq!(cache.stats().sessions, 1);
    }

    #[test]
    fn a_session_keeps_nothing_of_its_requests() {
        let frame = Bytes::from(b"a topic, and megabytes of something else".to_vec());
        let named = |id, epoch, index| {
            let name = StrBytes::from_utf8(frame.slice(..7)).unwrap();
            let topic = TopicKey::Name(name);
            FetchRequest {
                uses_topic_ids: false,
                partitions: vec![FetchPartition::new(
                    PartitionKey { topic, index },
                    0,
                    1 << 20,
                )],
                ..request(id, epoch, &[])
            }
        };

        let cache = FetchSessionCache::new(8);
        let opened = open(&cache, named(0, 0, 0), 0).unwrap();
        let id = respond(&opened, &cache, &[result(0, false)], 0)
            .0
            .session_id;

        let added = open(&cache, named(id, 1, 1), 0).unwrap();
        assert_eq!(fetched(&added).len(), 2);

        drop((opened, added));
        assert!(cache.stats().sessions == 1 && frame.is_unique());
    }

    #[test]
    fn the_partitions_of_all_sessions_are_limited() {
        const MANY: i32 = 40_000;
        let cache = FetchSessionCache::new(1000);
        let wants: Vec<_> = (0..MANY).map(|partition| (partition, 0)).collect();
        let results = vec![result(0, false); wants.len()];

        let ids = (0..20).map(|_| {
            let context = open(&cache, request(0, 0, &wants), 0).unwrap();
            respond(&context, &cache, &results, 0).0.session_id
        });
        let ids: Vec<i32> = ids.filter(|id| *id != NO_SESSION).collect();
        assert!((1..=10).contains(&ids.len()), "{}", ids.len());

        // If a session grows beyond the partition limit, it is removed, and its client must create
        // a new one.
        let more: Vec<_> = (MANY..2 * MANY).map(|partition| (partition, 0)).collect();
        open(&cache, request(ids[0], 1, &more), 0).unwrap();
        assert_eq!(cache.stats().sessions, ids.len() - 1);

        // The removed session has freed a slot for a new one.
        assert_ne!(opened(&cache), NO_SESSION);
    }

    /// A leader with three empty partitions, and the session of follower 2, which is in the ISR of
    /// the first two.
    struct Follower {
        node: TestNode,
        cache: FetchSessionCache,
        session_id: i32,
        epoch: i32,
        now_ms: i64,
    }

    impl Follower {
        const IDLE_MAX_MS: i64 = 3000;

        fn new() -> Self {
            let mut node = TestNode::new(1);
            let replicated = |isr: &[i32]| partition(&[NODE_ID, 2], isr);
            let in_sync = replicated(&[NODE_ID, 2]);
            node.create_topic(
                "t",
                TOPIC_ID,
                vec![in_sync.clone(), in_sync, replicated(&[NODE_ID])],
            );

            let mut follower = Self {
                node,
                cache: FetchSessionCache::new(1000),
                session_id: NO_SESSION,
                epoch: INITIAL_EPOCH,
                now_ms: 0,
            };

            assert_eq!(follower.fetch(&[(0, 0), (1, 0), (2, 0)]), [0, 1, 2]);
            assert_eq!(follower.fetch(&[]), [0, 1, 2]);
            follower
        }

        /// Fetches with these changed offsets. Returns the partitions that are read.
        fn fetch(&mut self, offsets: &[(i32, i64)]) -> Vec<i32> {
            let context = self.open(offsets);
            self.respond(&context)
        }

        fn open(&mut self, offsets: &[(i32, i64)]) -> FetchContext {
            let mut request = request(self.session_id, self.epoch, offsets);
            for partition in &mut request.partitions {
                partition.key.topic = TopicKey::Id(TOPIC_ID);
                partition.current_leader_epoch =
                    self.node.partition(partition.key.index).leader_epoch();
            }

            self.epoch += 1;
            open(&self.cache, request, self.now_ms).unwrap()
        }

        fn respond(&mut self, context: &FetchContext) -> Vec<i32> {
            let mut indexes: Vec<_> = fetched(context)
                .into_iter()
                .map(|(index, _)| index)
                .collect();
            let plan = ReadPlan {
                partitions: context.partitions.clone(),
                replicas: indexes
                    .iter()
                    .map(|index| Ok(self.node.partition(*index)))
                    .collect(),
                reader: Reader::Follower {
                    replica_id: 2,
                    broker_epoch: -1,
                },
                bound: ReadBound::LogEnd,
                leader_only: true,
                max_bytes: 1 << 20,
            };

            let mut read = plan.read(None, Blocking::Allowed);
            plan.record_follower_progress(&mut read, 0..indexes.len());
            let mut results = read.partitions;

            self.session_id = context
                .respond(&self.cache, &mut results, self.now_ms)
                .session_id;
            context.exclude_idle(FollowerResponse {
                replica_id: 2,
                replicas: &plan.replicas,
                results: &results,
                expiry_ms: self.now_ms + Self::IDLE_MAX_MS,
            });

            indexes.sort_unstable();
            indexes
        }

        fn append(&self, index: i32) {
            let partition = self.node.partition(index);
            let appended = partition.append_blocking(batch(10), AppendOrigin::Client, Acks::All, 0);
            appended.unwrap();
        }
    }

    #[test]
    fn followers_skip_partitions_until_they_change() {
        let mut follower = Follower::new();
        assert_eq!(follower.fetch(&[]), [2], "the follower is not in this ISR");

        follower.append(1);
        assert_eq!(follower.fetch(&[]), [1, 2]);
        assert_eq!(
            follower.fetch(&[]),
            [1, 2],
            "the follower lacks the records"
        );

        assert_eq!(follower.fetch(&[(1, 10)]), [1, 2]);
        assert_eq!(
            follower.fetch(&[]),
            [1, 2],
            "the previous fetch raised the high watermark"
        );
        assert_eq!(follower.fetch(&[]), [2]);
        assert_eq!(follower.fetch(&[(0, 0)]), [0, 2]);

        follower.node.lead_by(2);
        for _ in 0..2 {
            assert_eq!(follower.fetch(&[]), [0, 2], "errors are repeated");
        }
    }

    #[test]
    fn idle_partitions_are_read_at_intervals() {
        let mut follower = Follower::new();
        follower.now_ms = Follower::IDLE_MAX_MS - 1;
        assert_eq!(follower.fetch(&[]), [2]);

        follower.now_ms += 1;
        assert_eq!(follower.fetch(&[]), [0, 1, 2]);
        assert_eq!(follower.fetch(&[]), [2]);
    }

    #[test]
    fn an_append_to_an_idle_partition_wakes_the_waiting_fetch() {
        let mut follower = Follower::new();
        let context = follower.open(&[]);
        let reader = WaitingReader::new(ReadBound::LogEnd);
        context.set_waiting_reader(&reader);
        assert!(context.with_changed().is_none());

        follower.append(0);
        let new_batch = reader.woken().now_or_never().flatten().unwrap();
        assert_eq!(new_batch.partition.partition, 0);
        assert_eq!(follower.respond(&context.with_changed().unwrap()), [0, 2]);
    }

    #[test]
    fn a_partition_that_changes_after_its_read_is_not_idle() {
        let follower = Follower::new();
        let partition = follower.node.partition(0);
        let read = || partition.read(&ReadRequest::new(ReadOptions::new(0, 0, ReadBound::LogEnd)));
        let watch = |result| {
            partition.watch_for_follower(&Arc::default(), 2, partition.leader_epoch(), &result)
        };

        let outdated = read().unwrap();
        follower.append(0);
        assert!(watch(outdated).is_none());
        assert!(watch(read().unwrap()).is_some());
    }
}
