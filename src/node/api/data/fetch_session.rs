//! Fetch sessions (KIP-227): a client sends its full list of partitions once and then only the
//! changes.
//!
//! A session stores the last request and response data of each partition. An incremental fetch
//! covers all partitions of the session, and its response contains only those with changes. Session
//! ids and epochs detect when client and broker disagree about the contents of the session. Any
//! mismatch is an error, and the client starts again with a full fetch.
//!
//! Unlike in Kafka, a fetch reads only the *active* partitions of its session. The others are
//! *idle*: the client has all their records and offsets. An idle partition becomes active:
//!
//! - When it reports a change to the watcher of the session: new records or offsets, or a new role.
//! - When a request contains it.
//! - Together with all others, when the [`Access`] of the fetches changes, and after a few seconds.
//!
//! A session keeps no replica and no permission. A fetch looks up and authorizes each partition
//! that it reads, so a missed change can delay a response, but cannot reveal records.
//!
//! A session never stores an *overlong* topic name, which is longer than that of any valid topic.
//! Each response would repeat the name, and each change would hash it once for each partition. A
//! request with such a name is served without a session.
//!
//! [`super::fetch_session_cache`] stores the sessions between their fetches.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

use ottla_base::ErrorCode;
use ottla_base::limits::TOPIC_NAME_LENGTH_MAX;
use ottla_replica::PartitionWatcher;
use ottla_replica::purgatory::Registration;
use ottla_storage::ReadBound;
use ottla_wire::messages::{FetchPartition, FetchRequest};
use ottla_wire::{PartitionKey, TopicKey};
use slab::Slab;

use super::fetch_duplicates::remove_duplicates;
use super::fetch_read::{
    FindReplica, NameCopier, PartitionRead, PartitionResult, ReadPlan, Reader,
};
use super::fetch_session_cache::{FetchSessionCache, NewSession, Removal};

/// Session id of a fetch without a session.
pub const NO_SESSION: i32 = 0;
/// Epoch of a full fetch that asks for a new session.
pub(super) const INITIAL_EPOCH: i32 = 0;
/// Epoch of a full fetch that wants no session. Both epochs close the session that the request
/// names.
const FINAL_EPOCH: i32 = -1;

/// Maximum number of denied or unknown partitions in a session. Every response repeats their
/// errors, so with more, a small request of a client without ACLs would cause a large response and
/// many log lines.
const INACCESSIBLE_MAX: usize = 16;

/// How a fetch relates to a session.
pub(super) enum SessionUse {
    /// A fetch without a session.
    None,
    /// A full fetch. The response may create a session.
    Create {
        uses_topic_ids: bool,
        start: FetchStart,
    },
    /// An incremental fetch. It owns the session until its response.
    Continue(Box<FetchSession>),
}

/// The client and the time of a fetch, which determine whether partitions stay idle.
#[derive(Clone, Copy)]
pub(super) struct FetchStart {
    /// Address of the client. Another connection may have another principal.
    pub peer_addr: SocketAddr,
    pub acl_version: u64,
    /// Monotonic time of the request.
    pub now_ms: i64,
    /// How long fetches may skip an idle partition.
    pub idle_max_ms: i64,
}

/// Everything that a read depends on, apart from the partition and its entry in the request.
struct Access {
    peer_addr: SocketAddr,
    acl_version: u64,
    reader: Reader,
    bound: ReadBound,
    leader_only: bool,
}

impl Access {
    fn of(start: &FetchStart, plan: &ReadPlan) -> Self {
        Self {
            peer_addr: start.peer_addr,
            acl_version: start.acl_version,
            reader: plan.reader.clone(),
            bound: plan.bound,
            leader_only: plan.leader_only,
        }
    }

    /// Compares without the allocations of [`Self::of`].
    fn matches(&self, start: &FetchStart, plan: &ReadPlan) -> bool {
        self.peer_addr == start.peer_addr
            && self.acl_version == start.acl_version
            && self.reader == plan.reader
            && self.bound == plan.bound
            && self.leader_only == plan.leader_only
    }
}

/// Session fields of a response.
#[derive(Debug, PartialEq, Eq)]
pub struct SessionResponse {
    pub error: ErrorCode,
    pub session_id: i32,
}

/// Begins a fetch: adds the partitions that it must read to the empty `plan`.
pub(super) fn open(
    cache: &FetchSessionCache,
    mut request: FetchRequest,
    start: FetchStart,
    plan: &mut ReadPlan,
    replicas: &mut impl FindReplica,
) -> Result<SessionUse, ErrorCode> {
    let is_full = matches!(request.session_epoch, INITIAL_EPOCH | FINAL_EPOCH);
    if !is_full {
        return open_incremental(cache, request, start, plan, replicas);
    }

    // A full fetch closes the session that it names. A new one is created only with the response.
    if request.session_id != NO_SESSION {
        cache.remove(request.session_id);
    }
    let session = if request.session_epoch == FINAL_EPOCH || contains_long_name(&request) {
        SessionUse::None
    } else {
        SessionUse::Create {
            uses_topic_ids: request.uses_topic_ids,
            start,
        }
    };

    remove_duplicates(&mut request.partitions);
    let positions = request.partitions.into_iter().enumerate();
    let reads = positions.map(|(slot, partition)| PartitionRead::new(slot, partition, replicas));
    plan.partitions = reads.collect();
    Ok(session)
}

/// Applies an incremental fetch to its session, and adds the active partitions to `plan`.
fn open_incremental(
    cache: &FetchSessionCache,
    request: FetchRequest,
    start: FetchStart,
    plan: &mut ReadPlan,
    replicas: &mut impl FindReplica,
) -> Result<SessionUse, ErrorCode> {
    if contains_long_name(&request) {
        // A session must not store this name. After this error, the client repeats the request as a
        // full fetch, which is served without a session.
        cache.remove(request.session_id);
        return Err(ErrorCode::FetchSessionIdNotFound);
    }

    let mut session = cache.take(&request, start.now_ms)?;
    let previous_peak_len = session.peak_len;
    session.apply_request(request);

    // The limit must apply before the wait, whose duration the client chooses.
    if session.peak_len > previous_peak_len && !cache.try_grow(session.id, session.peak_len) {
        cache.remove(session.id);
        return Err(ErrorCode::FetchSessionIdNotFound);
    }

    // A session ends when the client has removed its last partition.
    if session.len() == 0 {
        cache.remove(session.id);
        return Ok(SessionUse::None);
    }

    session.start_fetch(&start, plan, replicas);
    Ok(SessionUse::Continue(session))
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

impl SessionUse {
    /// Waits until the cache has removed the session. The fetch must then end, because no limit
    /// counts the memory of its session any more. Must not be called again after it has returned.
    pub async fn removed(&mut self) {
        match self {
            Self::Continue(session) => drop((&mut session.removal).await),
            Self::None | Self::Create { .. } => std::future::pending().await,
        }
    }

    /// Makes the next pass read the partitions that have changed during the wait. Those that were
    /// idle are added at the end of `plan`.
    pub fn apply_changes(&mut self, plan: &mut ReadPlan, replicas: &mut impl FindReplica) {
        for changed in plan.watcher().take_changed() {
            let position = match self {
                Self::Continue(session) => session.position_in(plan, changed.slot, replicas),
                Self::None | Self::Create { .. } => Some(changed.slot),
            };

            if let Some(read) = position.and_then(|at| plan.partitions.get_mut(at)) {
                read.mark_changed(changed.new_batch);
            }
        }
    }

    /// Ends the fetch: creates or updates the session, and marks the results that the response
    /// omits. Returns the session id for the response.
    pub fn finish(self, cache: &FetchSessionCache, plan: &mut ReadPlan) -> i32 {
        let is_kept = || may_keep_session(&plan.reader, &plan.partitions);
        match self {
            Self::Create {
                uses_topic_ids,
                start,
            } if is_kept() => create_session(cache, uses_topic_ids, &start, plan),
            Self::None | Self::Create { .. } => NO_SESSION,

            Self::Continue(mut session) => {
                let id = session.id;
                let is_kept = is_kept();
                session.store_results(plan);

                // As after an eviction, the client then continues with a full fetch.
                if is_kept {
                    cache.put_back(session);
                } else {
                    cache.remove(id);
                }
                id
            }
        }
    }

    /// Like [`Self::finish`], for the empty response to a throttled client. No session is created,
    /// and the next fetch reads the same partitions again.
    pub fn finish_without_results(self, cache: &FetchSessionCache, plan: ReadPlan) -> i32 {
        let Self::Continue(mut session) = self else {
            return NO_SESSION;
        };

        for read in plan.partitions {
            session.partitions[read.slot].state = State::Active;
            session.active_slots.push(read.slot);
        }

        let id = session.id;
        cache.put_back(session);
        id
    }
}

/// Creates the session of a full fetch if the cache has room, and returns its id.
fn create_session(
    cache: &FetchSessionCache,
    uses_topic_ids: bool,
    start: &FetchStart,
    plan: &mut ReadPlan,
) -> i32 {
    // Sessions of followers evict those of consumers. Any client can send a replica id, so a
    // follower must also have passed the authorization.
    let is_follower = matches!(plan.reader, Reader::Follower { .. });
    let new = NewSession {
        uses_topic_ids,
        is_privileged: is_follower && !plan.partitions.iter().all(is_denied),
        partition_count: plan.partitions.len(),
    };

    let Some((id, removal)) = cache.reserve(new, start.now_ms) else {
        return NO_SESSION;
    };

    cache.put_back(Box::new(FetchSession::new(id, removal, start, plan)));
    id
}

/// Returns false if more than `INACCESSIBLE_MAX` partitions are denied or unknown.
///
/// Unknown partitions do not count for a follower. It often applies the creation of a topic before
/// the leader does, and would lose its session whenever a large topic is created.
fn may_keep_session(reader: &Reader, reads: &[PartitionRead]) -> bool {
    if reads.len() <= INACCESSIBLE_MAX {
        return true;
    }

    let is_follower = matches!(reader, Reader::Follower { .. });
    let is_unknown = |read: &PartitionRead| {
        matches!(
            read.result.error,
            ErrorCode::UnknownTopicOrPartition | ErrorCode::UnknownTopicId
        )
    };
    let is_inaccessible =
        |read: &&PartitionRead| is_denied(read) || (is_unknown(read) && !is_follower);

    reads.iter().filter(is_inaccessible).count() <= INACCESSIBLE_MAX
}

fn is_denied(read: &PartitionRead) -> bool {
    read.result.error == ErrorCode::TopicAuthorizationFailed
}

/// The partitions of a fetch session.
pub(super) struct FetchSession {
    pub id: i32,
    pub removal: Removal,

    /// The key of a partition is its *slot*, with which it reports to `watcher`.
    partitions: Slab<SessionPartition>,
    slots: HashMap<PartitionKey, usize>,
    /// The partitions in the state [`State::Active`], in any order.
    active_slots: Vec<usize>,
    next_rank: u64,
    /// Highest number of partitions so far. The session keeps the memory for them.
    peak_len: usize,

    watcher: Arc<PartitionWatcher>,
    /// The access with which the idle partitions were read.
    access: Access,
    /// Monotonic time at which all partitions become active again, even without a change.
    ///
    /// This brings the client the rare changes that a partition does not report, such as a failed
    /// log directory. It also keeps a follower in the ISR. The leader updates the time at which a
    /// follower was last caught up only when a fetch reads the partition. After a long idle time,
    /// it would remove the follower as soon as a producer appends a batch.
    expiry_ms: i64,
}

struct SessionPartition {
    request: FetchPartition,
    last_response: LastResponse,
    /// Partitions are read in the order of their ranks. One that returns records gets the highest
    /// rank, so that busy partitions do not starve the others.
    rank: u64,
    state: State,
}

enum State {
    /// The partition reports its next change until the registration is dropped.
    Idle { _registration: Registration },
    /// The next fetch reads the partition.
    Active,
    /// The current fetch has the partition at this position of its plan.
    Planned(usize),
}

impl FetchSession {
    /// Returns the session after a full fetch. The slots are the positions in its plan.
    fn new(id: i32, removal: Removal, start: &FetchStart, plan: &mut ReadPlan) -> Self {
        let count = plan.partitions.len();
        let mut session = Self {
            id,
            removal,
            partitions: Slab::with_capacity(count),
            slots: HashMap::with_capacity(count),
            active_slots: Vec::new(),
            next_rank: 0,
            peak_len: 0,
            watcher: plan.watcher().clone(),
            access: Access::of(start, plan),
            expiry_ms: start.now_ms + start.idle_max_ms,
        };

        // As in Kafka, the records of a full fetch do not change the order of the partitions.
        let mut names = NameCopier::default();
        for read in &mut plan.partitions {
            let slot = session.insert(read.request.clone(), &mut names);
            debug_assert_eq!(slot, read.slot, "the slots must be the positions");
            session.store_result(read);
        }
        session
    }

    pub fn len(&self) -> usize {
        self.partitions.len()
    }

    /// Adds, changes and removes the partitions that an incremental fetch names.
    fn apply_request(&mut self, request: FetchRequest) {
        let mut names = NameCopier::default();
        for change in request.partitions {
            let Some(&slot) = self.slots.get(&change.key) else {
                let slot = self.insert(change, &mut names);
                self.active_slots.push(slot);
                continue;
            };

            // The keys are equal, but a topic name in `change` points into the request.
            let stored = &mut self.partitions[slot].request;
            let key = stored.key.clone();
            *stored = FetchPartition { key, ..change };
            self.activate(slot);
        }

        if !request.forgotten.is_empty() {
            self.forget(&request.forgotten);
        }
    }

    /// Adds a partition with the highest rank, and returns its slot. The caller must put that into
    /// `active_slots`, or change its state.
    fn insert(&mut self, mut request: FetchPartition, names: &mut NameCopier) -> usize {
        names.replace_by_copy(&mut request.key.topic);

        let key = request.key.clone();
        let rank = self.take_rank();
        let slot = self.partitions.insert(SessionPartition {
            request,
            last_response: LastResponse::NONE,
            rank,
            state: State::Active,
        });
        self.slots.insert(key, slot);
        self.peak_len = self.peak_len.max(self.partitions.len());
        slot
    }

    fn take_rank(&mut self) -> u64 {
        self.next_rank += 1;
        self.next_rank
    }

    fn forget(&mut self, keys: &[PartitionKey]) {
        // The session has no overlong names, and hashing them would be expensive.
        for key in keys.iter().filter(|key| !has_long_name(key)) {
            if let Some(slot) = self.slots.remove(key) {
                self.partitions.remove(slot);
            }
        }

        let partitions = &self.partitions;
        self.active_slots.retain(|slot| partitions.contains(*slot));
    }

    /// Makes a partition active if it is idle. A reported slot may have been removed or reused.
    fn activate(&mut self, slot: usize) {
        if let Some(partition) = self.partitions.get_mut(slot)
            && matches!(partition.state, State::Idle { .. })
        {
            partition.state = State::Active;
            self.active_slots.push(slot);
        }
    }

    /// Moves the active partitions to `plan`, after activating those that need a read.
    fn start_fetch(
        &mut self,
        start: &FetchStart,
        plan: &mut ReadPlan,
        replicas: &mut impl FindReplica,
    ) {
        if start.now_ms >= self.expiry_ms || !self.access.matches(start, plan) {
            self.activate_all(start, plan);
        }
        for changed in self.watcher.take_changed() {
            self.activate(changed.slot);
        }

        plan.watcher = Some(self.watcher.clone());
        // The fetch will probably add a partition while it waits.
        plan.partitions.reserve(self.active_slots.len() + 1);

        let partitions = &mut self.partitions;
        self.active_slots
            .sort_unstable_by_key(|slot| partitions[*slot].rank);
        for slot in self.active_slots.drain(..) {
            partitions[slot].add_to(plan, slot, replicas);
        }
    }

    #[cold]
    fn activate_all(&mut self, start: &FetchStart, plan: &ReadPlan) {
        self.active_slots.clear();
        for (slot, partition) in &mut self.partitions {
            partition.state = State::Active;
            self.active_slots.push(slot);
        }

        self.watcher = PartitionWatcher::new(plan.bound);
        self.access = Access::of(start, plan);
        self.expiry_ms = start.now_ms + start.idle_max_ms;
    }

    /// Returns the position of a partition in the plan of the current fetch. Adds it if it is idle.
    fn position_in(
        &mut self,
        plan: &mut ReadPlan,
        slot: usize,
        replicas: &mut impl FindReplica,
    ) -> Option<usize> {
        let partition = self.partitions.get_mut(slot)?;
        match partition.state {
            State::Planned(position) => Some(position),
            State::Idle { .. } | State::Active => Some(partition.add_to(plan, slot, replicas)),
        }
    }

    /// Stores the results of an incremental fetch, and marks those that have not changed since the
    /// last response.
    fn store_results(&mut self, plan: &mut ReadPlan) {
        for read in &mut plan.partitions {
            if read.result.read.records_bytes() > 0 {
                self.partitions[read.slot].rank = self.take_rank();
            }

            let last_response = self.partitions[read.slot].last_response;
            read.result.is_unchanged = !last_response.must_include(&read.result);
            self.store_result(read);
        }
    }

    /// Stores the result of a partition, which is then idle or active.
    fn store_result(&mut self, read: &mut PartitionRead) {
        let partition = &mut self.partitions[read.slot];
        partition.last_response = LastResponse::of(&read.result);

        partition.state = match read.watch_if_idle(&self.watcher, &self.access.reader) {
            Some(registration) => State::Idle {
                _registration: registration,
            },
            None => {
                self.active_slots.push(read.slot);
                State::Active
            }
        };
    }
}

impl SessionPartition {
    /// Adds the partition at the end of `plan`, and returns its position.
    fn add_to(
        &mut self,
        plan: &mut ReadPlan,
        slot: usize,
        replicas: &mut impl FindReplica,
    ) -> usize {
        let position = plan.partitions.len();
        self.state = State::Planned(position);

        let read = PartitionRead::new(slot, self.request.clone(), replicas);
        plan.partitions.push(read);
        position
    }
}

/// The part of a partition's last response that determines whether the next one includes the
/// partition.
#[derive(Clone, Copy, Debug)]
struct LastResponse {
    high_watermark: i64,
    log_start_offset: i64,
}

impl LastResponse {
    /// The state before the first response. No successful read has these offsets, so that response
    /// includes the partition.
    const NONE: Self = Self {
        high_watermark: -1,
        log_start_offset: -1,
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
