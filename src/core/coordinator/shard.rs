//! Group coordinator for one partition of `__consumer_offsets`: its groups and their committed
//! offsets.
//!
//! This file implements [`Machine`], and routes each command, timer and record to the type of group
//! that it belongs to. The other methods of [`GroupShard`] are next to the state that they change:
//! in `admin`, `offsets`, `modern_group`, `consumer`, `streams` and `share`.
//!
//! The shard performs no I/O. The *loop*, a task in `coordinator_runtime`, calls it for one *step*
//! at a time: a command, an expired timer or a completed write. The loop appends the records of the
//! returned `Outcome` and sends its responses. A `Token` identifies the request that a response
//! belongs to.
//!
//! A *modern* group is a consumer, streams or share group. It executes one step at a time: while
//! its records are being written, the requests of its members wait in `writing`. When the write
//! completes, the requests move to `ready`. The shard then reports a deadline in the past, so that
//! the loop calls `expire`, which executes one request per call.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;

use ottla_activity::Rebalances;
use ottla_base::ErrorCode;

use crate::classic::transitions::{GroupTimers, GroupTransition, TimerAction, TimerKey};
use crate::classic::{ClassicGroup, State};
use crate::command::{
    Command, Heartbeat, JoinGroup, Joined, LeaveGroup, LeavingMember, LeftMember, Protocol,
    Response, SyncGroup, Synced,
};
use crate::config::{GroupConfig, ManagedConfig};
use crate::consumer::Consumer;
use crate::consumer::regex_refresh::Resolutions;
use crate::machine::{AfterCommit, DeferredRequest, Machine, Now, Outcome, Token};
use crate::modern_group::topics::Topics;
use crate::modern_group::{MemberTimers, ModernGroups, TIMER_RETRY_MS};
use crate::offsets::OffsetStore;
use crate::records::{self, Encoded, GroupKey, GroupMetadataValue, Record, RecordError};
use crate::share::Share;
use crate::streams::Streams;

pub use crate::classic::replace::Replacement;
pub use crate::classic::sync::Assignment;
pub use crate::modern_group::pending_write::PendingWrite;

/// A deadline in the past, so queued commands are due immediately.
const PAST_DEADLINE_MS: i64 = 0;

/// Maximum number of offsets in an OffsetFetch response that does not count as long-running.
const QUICK_OFFSETS_MAX: usize = 500;

/// Continuation after the record of a group was written or the write failed.
#[derive(Debug)]
pub enum Resume {
    /// The first record of a group that was created by a join.
    Created(Arc<str>),
    /// The assignment that the leader of a classic group sent.
    Assigned(Arc<str>, Assignment),
    /// The new member id of a static member of a classic group.
    Replaced(Arc<str>, Replacement),
    /// A step of a consumer, share or streams group.
    Modern(Arc<str>, Box<PendingWrite>),
}

/// State machine of the group coordinator for one partition.
#[derive(Debug)]
pub struct GroupShard {
    pub(crate) config: Arc<GroupConfig>,
    /// Settings of individual groups.
    pub(crate) group_configs: HashMap<String, Arc<ManagedConfig>>,
    pub(crate) topics: Arc<Topics>,

    /// Classic groups, including those that only store offsets.
    pub(crate) groups: HashMap<Arc<str>, ClassicGroup>,
    pub(crate) consumer: ModernGroups<Consumer>,
    pub(crate) streams: ModernGroups<Streams>,
    pub(crate) share: ModernGroups<Share>,
    pub(crate) offsets: OffsetStore,

    /// Timers of classic groups.
    timers: GroupTimers,
    /// Timers of consumer, streams and share groups.
    pub(crate) member_timers: MemberTimers,

    /// Modern groups whose records are being written, with the requests that wait for each.
    pub(crate) writing: HashMap<Arc<str>, VecDeque<DeferredRequest<Command>>>,
    /// Queued commands that can be executed now.
    pub(crate) ready: VecDeque<(Command, Token)>,

    /// Groups whose last target assignment was too large for a batch, and the uptime before which
    /// no new one is computed.
    pub(crate) oversized: HashMap<Arc<str>, i64>,
    /// Regular expressions of consumer groups that are being matched against the topic names.
    pub(crate) resolutions: Resolutions,
    /// Rebalances since the last [`Command::TakeRebalances`].
    pub(crate) rebalances: Rebalances,
}

impl GroupShard {
    pub fn new(config: Arc<GroupConfig>) -> Self {
        Self {
            config,
            group_configs: HashMap::new(),
            topics: Arc::default(),
            groups: HashMap::new(),
            consumer: ModernGroups::default(),
            streams: ModernGroups::default(),
            share: ModernGroups::default(),
            offsets: OffsetStore::default(),
            timers: GroupTimers::new(),
            member_timers: MemberTimers::default(),
            writing: HashMap::new(),
            ready: VecDeque::new(),
            oversized: HashMap::new(),
            resolutions: Resolutions::default(),
            rebalances: Rebalances::default(),
        }
    }

    /// Returns whether a classic, consumer or streams group has this id. Share groups do not count,
    /// because they have no committed offsets.
    pub(crate) fn has_group(&self, id: &str) -> bool {
        self.groups.contains_key(id) || self.consumer.contains(id) || self.streams.contains(id)
    }

    /// Executes one step of a classic group and returns its outcome, or `None` if there is no
    /// classic group with this id.
    pub(crate) fn with_group(
        &mut self,
        id: &str,
        now: Now,
        step: impl FnOnce(&mut GroupTransition<'_>),
    ) -> Option<Outcome<Self>> {
        let group = self.groups.get_mut(id)?;
        let mut transition = GroupTransition {
            group,
            timers: &mut self.timers,
            rebalances: &mut self.rebalances,
            config: &self.config,
            now,
            out: Outcome::default(),
        };

        step(&mut transition);
        Some(transition.out)
    }

    /// Handles JoinGroup for a group of any type. Creates a classic group if the id is unused.
    fn join(&mut self, mut request: JoinGroup, token: Token, now: Now) -> Outcome<Self> {
        let reject = |member_id: &str, error| {
            Outcome::respond(token, Response::Joined(Joined::error(member_id, error)))
        };

        let valid_timeouts_ms =
            self.config.min_session_timeout_ms..=self.config.max_session_timeout_ms;
        if !valid_timeouts_ms.contains(&request.session_timeout_ms) {
            return reject(&request.member_id, ErrorCode::InvalidSessionTimeout);
        }
        // A share group keeps its id. An empty consumer or streams group can become a classic
        // group, which the handlers below decide.
        if self.share.contains(&request.group_id) {
            return reject("", ErrorCode::InconsistentGroupProtocol);
        }

        remove_duplicate_protocols(&mut request.protocols);

        if self.consumer.contains(&request.group_id) {
            return self.join_consumer_group(request, token, now);
        }
        if self.streams.contains(&request.group_id) {
            return self.join_streams_group(request, token, now);
        }

        self.join_classic_group(request, token, now)
    }

    /// Handles JoinGroup for a classic group, which is created if it does not exist.
    fn join_classic_group(
        &mut self,
        mut request: JoinGroup,
        token: Token,
        now: Now,
    ) -> Outcome<Self> {
        // The step below consumes the request, but does not read its group id.
        let id = std::mem::take(&mut request.group_id);
        if self.groups.contains_key(id.as_str()) {
            let outcome = self.with_group(&id, now, |transition| transition.join(request, token));
            return outcome.unwrap_or_default();
        }

        // The member id stems from a group that no longer exists. The error makes the client join
        // again without an id.
        if !request.member_id.is_empty() {
            let joined = Joined::error(&request.member_id, ErrorCode::UnknownMemberId);
            return Outcome::respond(token, Response::Joined(joined));
        }

        let group = ClassicGroup::new(id.as_str().into(), now.wall_ms);
        self.groups.insert(group.id.clone(), group);

        let outcome = self.with_group(&id, now, |transition| {
            transition.join(request, token);
            persist_new_group(transition);
        });
        outcome.unwrap_or_default()
    }

    /// Handles SyncGroup for a classic group, or for a classic member of a consumer group.
    fn sync(&mut self, request: SyncGroup, token: Token, now: Now) -> Outcome<Self> {
        if self.consumer.contains(&request.group_id) {
            return self.sync_consumer_group(request, token, now);
        }

        let id = request.group_id.clone();
        let outcome = self.with_group(&id, now, |transition| transition.sync(request, token));
        outcome.unwrap_or_else(|| {
            let synced = Synced::error(ErrorCode::UnknownMemberId);
            Outcome::respond(token, Response::Synced(synced))
        })
    }

    /// Handles Heartbeat for a classic group, or for a classic member of a consumer group.
    fn heartbeat(&mut self, request: &Heartbeat, token: Token, now: Now) -> Outcome<Self> {
        if self.consumer.contains(&request.group_id) {
            let result = self.heartbeat_consumer_group(request, now);
            return Outcome::respond(token, heartbeat_response(result));
        }

        let outcome = self.with_group(&request.group_id, now, |transition| {
            let result = transition.heartbeat(request);
            transition.respond(token, heartbeat_response(result));
        });
        outcome.unwrap_or_else(|| {
            Outcome::respond(token, Response::Heartbeat(ErrorCode::UnknownMemberId))
        })
    }

    /// Handles LeaveGroup. If the removal must be persisted, the response is sent after the write.
    fn leave(&mut self, request: LeaveGroup, token: Token, now: Now) -> Outcome<Self> {
        if self.consumer.contains(&request.group_id) {
            return self.leave_consumer_group(request, token, now);
        }
        if !self.groups.contains_key(request.group_id.as_str()) {
            let members = request.members.iter().map(unknown_member).collect();
            return Outcome::respond(token, Response::Left(members));
        }

        let step = |transition: &mut GroupTransition<'_>| {
            let members = transition.leave(request.members);

            let response = Response::Left(members);
            if transition.out.records.is_empty() {
                transition.respond(token, response);
            } else {
                transition.out.delayed_responses.push((token, response));
            }
        };
        self.with_group(&request.group_id, now, step)
            .unwrap_or_default()
    }

    /// Executes a command that does not have to wait for a write of its group.
    fn execute(&mut self, command: Command, token: Token, now: Now) -> Outcome<Self> {
        let respond = |response| Outcome::respond(token, response);

        match command {
            // Members that use the classic protocol.
            Command::Join(request) => self.join(request, token, now),
            Command::Sync(request) => self.sync(request, token, now),
            Command::Leave(request) => self.leave(request, token, now),
            Command::Heartbeat(request) => self.heartbeat(&request, token, now),

            // Consumer, streams and share groups.
            Command::ConsumerHeartbeat(request) => self.consumer_heartbeat(request, token, now),
            Command::StreamsHeartbeat(request) => self.streams_heartbeat(&request, token, now),
            Command::ShareHeartbeat(request) => self.share_heartbeat(&request, token, now),
            Command::ShareStates(request) => self.share_states(request, token),
            // The runtime polls for regular expressions to match. `handle` responds once there are
            // any.
            Command::NextResolutions => {
                self.resolutions.wait(token);
                Outcome::default()
            }
            Command::RegexesResolved(resolved) => self.regexes_resolved(resolved, token, now),

            // Committed offsets.
            Command::CommitOffsets(request) => self.commit_offsets(request, token, now),
            Command::FetchOffsets(request) => respond(self.fetch_offsets(request)),
            Command::DeleteOffsets(request) => self.delete_offsets(request, token),
            Command::TopicsDeleted(topics) => self.delete_offsets_of_topics(&topics, token),
            Command::ExpireOffsets => self.expire_offsets(token, now),

            // Administration and monitoring.
            Command::List(filter) => respond(Response::Listed(self.list(&filter))),
            Command::Describe(ids) => respond(Response::Described(self.describe(ids))),
            Command::DescribeConsumerGroups(ids) => {
                let default_assignor = self.config.managed.consumer.default_assignor;
                let described = self.describe_each("consumer", ids, |id| {
                    self.consumer.describe(id, &self.topics, default_assignor)
                });
                respond(Response::DescribedConsumerGroups(described))
            }
            Command::DescribeStreamsGroups(ids) => {
                let described = self.describe_each("streams", ids, |id| self.streams.describe(id));
                respond(Response::DescribedStreamsGroups(described))
            }
            Command::DescribeShareGroups(ids) => {
                let described =
                    self.describe_each("share", ids, |id| self.share.describe(id, &self.topics));
                respond(Response::DescribedShareGroups(described))
            }
            Command::DeleteGroups(ids) => self.delete_groups(ids, token),
            Command::CountOffsets => respond(Response::OffsetCount(self.offsets.count())),
            Command::DescribeMembership(id) => respond(Response::Membership(self.membership(&id))),
            Command::TakeRebalances => {
                let rebalances = self.rebalances.take();
                respond(Response::Rebalances(rebalances))
            }

            // Changes of the cluster metadata and of the settings.
            Command::SetTopics(topics) => {
                self.set_topics(topics, now);
                respond(Response::Done)
            }
            Command::SetManagedConfig(config) => {
                Arc::make_mut(&mut self.config).managed = Arc::new(config);
                respond(Response::Done)
            }
            Command::SetGroupConfig(group, config) => {
                self.set_group_config(group, config);
                respond(Response::Done)
            }
        }
    }

    /// Runs an expired timer of a classic group.
    fn on_classic_timer(&mut self, key: TimerKey, action: TimerAction, now: Now) -> Outcome<Self> {
        // The records in flight may convert the group to another type, so the timer waits for them.
        let id = key.group().clone();
        if self.is_writing(&id) {
            let retry_at_ms = now.uptime_ms + TIMER_RETRY_MS;
            self.timers.schedule(key, retry_at_ms, action);
            return Outcome::default();
        }

        let outcome = self.with_group(&id, now, |transition| transition.on_timer(key, action));
        outcome.unwrap_or_default()
    }

    /// Removes a group whose first record could not be written, and fails its pending requests.
    fn undo_creation(&mut self, id: &str, error: ErrorCode, now: Now) -> Outcome<Self> {
        let outcome = self.with_group(id, now, |transition| {
            // A client must not keep the member id that it has in this group.
            for member_id in transition.group.member_ids() {
                if let Some(token) = transition.group.take_awaiting_join(&member_id) {
                    transition.respond_joined(token, Joined::error("", error));
                }
            }
            transition.fail_all_requests(error);
        });

        self.remove_classic(id);
        outcome.unwrap_or_default()
    }

    /// Removes a classic group that was deleted or replaced by a group of another type, including
    /// its timers.
    pub(crate) fn remove_classic(&mut self, id: &str) {
        if let Some(group) = self.groups.remove(id) {
            for key in TimerKey::all_of(&group) {
                self.timers.cancel(&key);
            }
        }
    }

    /// Applies the record of a classic group, which contains its whole persistent state.
    pub(crate) fn replay_group(
        &mut self,
        key: GroupKey,
        value: Option<GroupMetadataValue>,
        now: Now,
    ) {
        let id: Arc<str> = key.group.into();
        match value {
            Some(value) => {
                let group = ClassicGroup::from_record(id.clone(), value, now.wall_ms);
                self.groups.insert(id, group);
            }
            None => self.remove_classic(&id),
        }
    }

    /// Returns the number of committed offsets of a group.
    fn group_offset_count(&self, id: &str) -> usize {
        let Some(topics) = self.offsets.of_group(id) else {
            return 0;
        };
        topics.values().map(|partitions| partitions.len()).sum()
    }
}

impl Machine for GroupShard {
    type Command = Command;
    type Response = Response;
    type Record = Record;
    type Resume = Resume;

    fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Record, RecordError> {
        Record::decode(key, value)
    }

    fn encode(record: &Record) -> Result<Encoded, RecordError> {
        record.encode()
    }

    fn failure(error: ErrorCode) -> Response {
        Response::Failed(error)
    }

    fn is_exclusive(command: &Command) -> bool {
        match command {
            Command::DeleteGroups(_)
            | Command::DeleteOffsets(_)
            | Command::TopicsDeleted(_)
            | Command::ExpireOffsets => true,
            // Offsets only become visible here when their records are committed. A stable fetch
            // must not miss a commit that is still being written.
            Command::FetchOffsets(fetch) => fetch.require_stable,
            _ => false,
        }
    }

    fn is_listing(command: &Command) -> bool {
        matches!(command, Command::List(_))
    }

    fn is_long_running(&self, command: &Command) -> bool {
        match command {
            Command::FetchOffsets(fetch) if fetch.topics.is_none() => {
                self.group_offset_count(&fetch.group_id) > QUICK_OFFSETS_MAX
            }
            _ => false,
        }
    }

    fn handle(&mut self, command: Command, token: Token, now: Now) -> Outcome<Self> {
        if let Some(queue) = self.write_queue(&command) {
            queue.push_back(DeferredRequest {
                command,
                token,
                since_ms: now.uptime_ms,
            });
            return Outcome::default();
        }

        // A heartbeat may queue regular expressions for matching. They are passed to the runtime's
        // pending poll in the same outcome.
        let mut outcome = self.execute(command, token, now);
        self.resolutions.deliver(&mut outcome);
        outcome
    }

    fn replaces_earlier(key: &[u8], _value: &[u8]) -> bool {
        records::is_offset_or_classic_group(key)
    }

    fn next_deadline_ms(&self) -> Option<i64> {
        if !self.ready.is_empty() {
            return Some(PAST_DEADLINE_MS);
        }

        let classic_ms = self.timers.next_deadline_ms();
        let modern_ms = self.member_timers.next_deadline_ms();
        [classic_ms, modern_ms].into_iter().flatten().min()
    }

    fn run_ready(&mut self, now: Now) -> Option<Outcome<Self>> {
        let (command, token) = self.ready.pop_front()?;
        Some(self.handle(command, token, now))
    }

    /// Executes a queued command if there is one, otherwise an expired timer of a classic group,
    /// otherwise one of a modern group.
    fn expire(&mut self, now: Now) -> Option<Outcome<Self>> {
        if let Some(outcome) = self.run_ready(now) {
            return Some(outcome);
        }

        if let Some((key, action)) = self.timers.pop_due(now.uptime_ms) {
            return Some(self.on_classic_timer(key, action, now));
        }

        self.expire_member(now)
    }

    fn replay(&mut self, offset: i64, producer_id: i64, record: Record, now: Now) {
        match record {
            Record::OffsetCommit(key, value) => {
                self.replay_offset(offset, producer_id, key, value, now)
            }
            Record::LegacyOffsetCommit(key, value) => {
                self.replay_offset(offset, producer_id, key, value.map(Into::into), now);
            }
            Record::GroupMetadata(key, value) => self.replay_group(key, value, now),
            other => self.replay_modern(other, now),
        }
    }

    fn end_transaction(&mut self, producer_id: i64, committed: bool) {
        self.offsets.end_transaction(producer_id, committed);
    }

    /// Members of a classic group wait for these records. If replication exceeds the commit
    /// timeout, their requests fail and they retry, as in Kafka.
    fn continues_after_timeout(resume: &Resume) -> bool {
        matches!(resume, Resume::Assigned(..) | Resume::Replaced(..))
    }

    fn resume(
        &mut self,
        resume: Resume,
        appended: Result<i64, ErrorCode>,
        now: Now,
    ) -> Outcome<Self> {
        let appended = appended.map(|_| ());

        match resume {
            Resume::Modern(id, write) => self.write_completed(&id, *write, appended, now),
            Resume::Created(id) => match appended {
                Ok(()) => Outcome::default(),
                Err(error) => self.undo_creation(&id, error, now),
            },
            Resume::Assigned(id, assignment) => {
                let outcome = self.with_group(&id, now, |transition| {
                    transition.complete_assignment(assignment, appended);
                });
                outcome.unwrap_or_default()
            }
            Resume::Replaced(id, replacement) => {
                let outcome = self.with_group(&id, now, |transition| {
                    transition.complete_replacement(replacement, appended);
                });
                outcome.unwrap_or_default()
            }
        }
    }

    /// JoinGroup and SyncGroup wait for other members, and `NextResolutions` waits until a regular
    /// expression must be resolved. None of them is timed out.
    ///
    /// This also applies while a JoinGroup request is queued behind a write. A request stays in
    /// that queue after a timeout, so it would create a member whose client has given up.
    fn may_wait_indefinitely(command: &Command) -> bool {
        matches!(
            command,
            Command::Join(_) | Command::Sync(_) | Command::NextResolutions
        )
    }

    fn deferred_before(&self, uptime_ms: i64) -> Vec<Token> {
        DeferredRequest::expired_requests(self.writing.values(), uptime_ms)
            .filter(|deferred| !Self::may_wait_indefinitely(&deferred.command))
            .map(|deferred| deferred.token)
            .collect()
    }

    /// Restarts all sessions with the full timeout, because heartbeats could not be received while
    /// there was no coordinator.
    fn loaded(&mut self, now: Now) -> Outcome<Self> {
        self.restart_member_timers(now);

        // The records belong to independent groups, so they need not form one batch. The groups
        // have already changed in memory, so nothing is replayed.
        let mut combined = Outcome {
            splittable: true,
            then: AfterCommit::Nothing,
            ..Outcome::default()
        };
        let ids: Vec<Arc<str>> = self.groups.keys().cloned().collect();
        for id in ids {
            if let Some(outcome) = self.with_group(&id, now, restart_loaded_group) {
                combined.records.extend(outcome.records);
                combined.responses.extend(outcome.responses);
            }
        }

        combined
    }

    fn unloaded(&mut self) -> Vec<(Token, Response)> {
        let deferred = self.writing.drain().flat_map(|(_, queue)| queue);
        let mut waiting: Vec<Token> = deferred.map(|request| request.token).collect();
        waiting.extend(self.resolutions.unloaded());
        waiting.extend(self.ready.drain(..).map(|(_, token)| token));

        for group in self.groups.values_mut() {
            for member_id in group.member_ids() {
                waiting.extend(group.take_awaiting_join(&member_id));
            }
            for member in group.members_mut() {
                waiting.extend(member.awaiting_sync.take());
            }
        }

        waiting
            .into_iter()
            .map(|token| (token, Response::Failed(ErrorCode::NotCoordinator)))
            .collect()
    }
}

/// Writes the first record of a new classic group, unless the join has already written one.
fn persist_new_group(transition: &mut GroupTransition<'_>) {
    if transition.out.records.is_empty() {
        let record = transition.group.creation_record();
        transition.resume_with(record, Resume::Created(transition.group.id.clone()));
    }
}

/// Starts the sessions of a classic group after loading, and a rebalance if the group cannot
/// continue with its stored assignment.
fn restart_loaded_group(transition: &mut GroupTransition<'_>) {
    transition.reset_all_sessions();

    // A group is unassigned if it was converted from a consumer group, and the previous coordinator
    // stopped before the rebalance that had to follow.
    let is_unassigned = std::mem::take(&mut transition.group.is_unassigned);
    let is_too_large = transition.group.members().len() > transition.config.max_size;
    if is_unassigned {
        transition.prepare_rebalance("the group was downgraded to the classic protocol");
    } else if is_too_large && transition.group.is_in(State::Stable) {
        transition.prepare_rebalance("the group exceeds group.max.size");
    }
}

/// Keeps the first protocol of each name. A group counts the members that support a protocol, and a
/// duplicate would count its member twice.
fn remove_duplicate_protocols(protocols: &mut Vec<Protocol>) {
    if protocols.len() > 1 {
        let mut seen = HashSet::new();
        protocols.retain(|protocol| seen.insert(protocol.name.clone()));
    }
}

fn heartbeat_response(result: Result<(), ErrorCode>) -> Response {
    Response::Heartbeat(result.err().unwrap_or(ErrorCode::None))
}

/// Returns the LeaveGroup result for a member of a group that does not exist.
fn unknown_member(member: &LeavingMember) -> LeftMember {
    LeftMember {
        member_id: member.member_id.clone(),
        group_instance_id: member.group_instance_id.clone(),
        error: ErrorCode::UnknownMemberId,
    }
}
