//! Group coordinator for one partition of `__consumer_offsets`: its groups and their committed
//! offsets.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use ottla_activity::Rebalances;
use ottla_base::ErrorCode;

use crate::classic::transitions::{GroupTimers, GroupTransition, TimerKey};
use crate::classic::{ClassicGroup, State};
use crate::command::{
    Command, Heartbeat, JoinGroup, Joined, LeaveGroup, LeftMember, Response, SyncGroup, Synced,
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
const NOW_MS: i64 = 0;

/// Continuation after the record of a group was written or the write failed.
#[derive(Debug)]
pub enum Resume {
    /// The first record of a group that was created by a join.
    Created(Arc<str>),
    Assigned(Arc<str>, Assignment),
    Replaced(Arc<str>, Replacement),
    /// A step of a consumer, share or streams group.
    Modern(Arc<str>, Box<PendingWrite>),
}

#[derive(Debug)]
pub struct GroupShard {
    pub(crate) config: Arc<GroupConfig>,
    pub(crate) groups: HashMap<Arc<str>, ClassicGroup>,
    pub(crate) offsets: OffsetStore,
    pub(crate) consumer: ModernGroups<Consumer>,
    pub(crate) streams: ModernGroups<Streams>,
    pub(crate) share: ModernGroups<Share>,
    pub(crate) member_timers: MemberTimers,
    pub(crate) topics: Arc<Topics>,
    /// Settings of individual groups.
    pub(crate) group_configs: HashMap<String, Arc<ManagedConfig>>,
    /// Modern groups whose records are being written, with the requests that wait for each.
    pub(crate) writing: HashMap<Arc<str>, VecDeque<DeferredRequest<Command>>>,
    /// Groups whose last target assignment was too large for a batch, and the uptime before which
    /// no new one is computed.
    pub(crate) oversized: HashMap<Arc<str>, i64>,
    pub(crate) resolutions: Resolutions,
    /// Queued commands that can be executed now.
    pub(crate) ready: VecDeque<(Command, Token)>,
    /// Rebalances since the last [`Command::TakeRebalances`].
    pub(crate) rebalances: Rebalances,
    timers: GroupTimers,
}

impl GroupShard {
    pub fn new(config: Arc<GroupConfig>) -> Self {
        Self {
            config,
            groups: HashMap::new(),
            offsets: OffsetStore::default(),
            consumer: ModernGroups::default(),
            streams: ModernGroups::default(),
            share: ModernGroups::default(),
            member_timers: MemberTimers::default(),
            topics: Arc::default(),
            group_configs: HashMap::new(),
            writing: HashMap::new(),
            oversized: HashMap::new(),
            resolutions: Resolutions::default(),
            ready: VecDeque::new(),
            rebalances: Rebalances::default(),
            timers: GroupTimers::new(),
        }
    }

    /// Returns whether a group with this id exists that can have committed offsets.
    pub(crate) fn has_group(&self, id: &str) -> bool {
        self.groups.contains_key(id) || self.consumer.contains(id) || self.streams.contains(id)
    }

    /// Executes one step of a classic group and returns its outcome.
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

    fn join(&mut self, mut request: JoinGroup, token: Token, now: Now) -> Outcome<Self> {
        let fail =
            |id: &str, error| Outcome::respond(token, Response::Joined(Joined::error(id, error)));
        let timeouts = self.config.min_session_timeout_ms..=self.config.max_session_timeout_ms;
        if !timeouts.contains(&request.session_timeout_ms) {
            return fail(&request.member_id, ErrorCode::InvalidSessionTimeout);
        }
        if self.share.contains(&request.group_id) {
            return fail("", ErrorCode::InconsistentGroupProtocol);
        }
        if request.protocols.len() > 1 {
            let mut seen = std::collections::HashSet::new();
            request
                .protocols
                .retain(|protocol| seen.insert(protocol.name.clone()));
        }
        if self.consumer.contains(&request.group_id) {
            return self.join_consumer_group(request, token, now);
        }
        if self.streams.contains(&request.group_id) {
            return self.join_streams_group(request, token, now);
        }
        let is_new_group = !self.groups.contains_key(request.group_id.as_str());
        if is_new_group && !request.member_id.is_empty() {
            return fail(&request.member_id, ErrorCode::UnknownMemberId);
        }
        let id = std::mem::take(&mut request.group_id);
        if is_new_group {
            let id: Arc<str> = id.as_str().into();
            self.groups
                .insert(id.clone(), ClassicGroup::new(id, now.wall_ms));
        }
        let step = |transition: &mut GroupTransition<'_>| {
            transition.join(request, token);
            if is_new_group && transition.out.records.is_empty() {
                let record = transition.group.creation_record();
                transition.resume_with(record, Resume::Created(transition.group.id.clone()));
            }
        };
        self.with_group(&id, now, step).unwrap_or_default()
    }

    fn sync(&mut self, request: SyncGroup, token: Token, now: Now) -> Outcome<Self> {
        if self.consumer.contains(&request.group_id) {
            return self.sync_consumer_group(request, token, now);
        }
        let id = request.group_id.clone();
        let outcome = self.with_group(&id, now, |transition| transition.sync(request, token));
        outcome.unwrap_or_else(|| {
            Outcome::respond(
                token,
                Response::Synced(Synced::error(ErrorCode::UnknownMemberId)),
            )
        })
    }

    fn heartbeat(&mut self, request: &Heartbeat, token: Token, now: Now) -> Outcome<Self> {
        let mut result = Err(ErrorCode::UnknownMemberId);
        let outcome = if self.consumer.contains(&request.group_id) {
            result = self.heartbeat_consumer_group(request, now);
            None
        } else {
            self.with_group(&request.group_id, now, |transition| {
                result = transition.heartbeat(request)
            })
        };
        let mut outcome = outcome.unwrap_or_default();
        let error = result.err().unwrap_or(ErrorCode::None);
        outcome.responses.push((token, Response::Heartbeat(error)));
        outcome
    }

    /// Handles LeaveGroup. If the removal must be persisted, the response is sent after the write.
    fn leave(&mut self, request: LeaveGroup, token: Token, now: Now) -> Outcome<Self> {
        let unknown = |member: &crate::command::LeavingMember| LeftMember {
            member_id: member.member_id.clone(),
            group_instance_id: member.group_instance_id.clone(),
            error: ErrorCode::UnknownMemberId,
        };
        if self.consumer.contains(&request.group_id) {
            return self.leave_consumer_group(request, token, now);
        }
        if !self.groups.contains_key(request.group_id.as_str()) {
            return Outcome::respond(
                token,
                Response::Left(request.members.iter().map(unknown).collect()),
            );
        }
        let step = |transition: &mut GroupTransition<'_>| {
            let response = Response::Left(transition.leave(request.members));
            if transition.out.records.is_empty() {
                transition.respond(token, response)
            } else {
                transition.out.delayed_responses.push((token, response))
            }
        };
        self.with_group(&request.group_id, now, step)
            .unwrap_or_default()
    }

    fn execute(&mut self, command: Command, token: Token, now: Now) -> Outcome<Self> {
        match command {
            Command::Join(request) => self.join(request, token, now),
            Command::Sync(request) => self.sync(request, token, now),
            Command::Leave(request) => self.leave(request, token, now),
            Command::Heartbeat(request) => self.heartbeat(&request, token, now),
            Command::Describe(ids) => {
                Outcome::respond(token, Response::Described(self.describe(ids)))
            }
            Command::List(filter) => Outcome::respond(token, Response::Listed(self.list(&filter))),
            Command::CountOffsets => {
                Outcome::respond(token, Response::OffsetCount(self.offsets.count()))
            }
            Command::TakeRebalances => {
                Outcome::respond(token, Response::Rebalances(self.rebalances.take()))
            }
            Command::DeleteGroups(ids) => self.delete_groups(ids, token),
            Command::CommitOffsets(request) => self.commit_offsets(request, token, now),
            Command::FetchOffsets(request) => Outcome::respond(token, self.fetch_offsets(request)),
            Command::DeleteOffsets(request) => self.delete_offsets(request, token),
            Command::TopicsDeleted(topics) => self.delete_offsets_of_topics(&topics, token),
            Command::ExpireOffsets => self.expire_offsets(token, now),
            Command::ConsumerHeartbeat(request) => self.consumer_heartbeat(request, token, now),
            Command::DescribeConsumerGroups(ids) => {
                let default_assignor = self.config.managed.consumer.default_assignor;
                let described = self.describe_each("consumer", ids, |id| {
                    self.consumer.describe(id, &self.topics, default_assignor)
                });
                Outcome::respond(token, Response::DescribedConsumerGroups(described))
            }
            Command::StreamsHeartbeat(request) => self.streams_heartbeat(&request, token, now),
            Command::DescribeStreamsGroups(ids) => {
                let described = self.describe_each("streams", ids, |id| self.streams.describe(id));
                Outcome::respond(token, Response::DescribedStreamsGroups(described))
            }
            Command::ShareHeartbeat(request) => self.share_heartbeat(&request, token, now),
            Command::DescribeShareGroups(ids) => {
                let described =
                    self.describe_each("share", ids, |id| self.share.describe(id, &self.topics));
                Outcome::respond(token, Response::DescribedShareGroups(described))
            }
            Command::ShareStates(request) => self.share_states(request, token),
            Command::SetTopics(topics) => {
                self.set_topics(topics, now);
                Outcome::respond(token, Response::Done)
            }
            Command::SetManagedConfig(config) => {
                Arc::make_mut(&mut self.config).managed = Arc::new(config);
                Outcome::respond(token, Response::Done)
            }
            Command::SetGroupConfig(group, config) => {
                self.set_group_config(group, config);
                Outcome::respond(token, Response::Done)
            }
            Command::NextResolutions => {
                self.resolutions.wait(token);
                Outcome::default()
            }
            Command::RegexesResolved(resolved) => self.regexes_resolved(resolved, token, now),
        }
    }

    /// Removes a group whose first record could not be written. Only the clients that are waiting
    /// to join know about it.
    fn uncreate(&mut self, id: &str, error: ErrorCode) -> Outcome<Self> {
        let mut outcome = Outcome::default();
        let Some(mut group) = self.groups.remove(id) else {
            return outcome;
        };
        let ids: Vec<Arc<str>> = group.members().map(|member| member.id.clone()).collect();
        for id in ids {
            if let Some(token) = group.take_awaiting_join(&id) {
                outcome
                    .responses
                    .push((token, Response::Joined(Joined::error("", error))));
            }
        }
        outcome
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

    pub(crate) fn replay_group(
        &mut self,
        key: GroupKey,
        value: Option<GroupMetadataValue>,
        now: Now,
    ) {
        let id: Arc<str> = key.group.into();
        match value {
            Some(value) => {
                self.groups.insert(
                    id.clone(),
                    ClassicGroup::from_record(id, value, now.wall_ms),
                );
            }
            None => self.remove_classic(&id),
        }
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
            Command::FetchOffsets(fetch) => fetch.require_stable,
            _ => false,
        }
    }

    fn is_listing(command: &Command) -> bool {
        matches!(command, Command::List(_))
    }

    fn is_long_running(&self, command: &Command) -> bool {
        const QUICK_OFFSETS_MAX: usize = 500;
        match command {
            Command::FetchOffsets(fetch) if fetch.topics.is_none() => {
                let topics = self.offsets.of_group(&fetch.group_id);
                let counts = topics
                    .into_iter()
                    .flat_map(|topics| topics.values().map(|partitions| partitions.len()));
                counts.sum::<usize>() > QUICK_OFFSETS_MAX
            }
            _ => false,
        }
    }

    fn handle(&mut self, command: Command, token: Token, now: Now) -> Outcome<Self> {
        let Some((command, token)) = self.defer(command, token, now) else {
            return Outcome::default();
        };
        let mut outcome = self.execute(command, token, now);
        self.resolutions.deliver(&mut outcome);
        outcome
    }

    fn replaces_earlier(key: &[u8], _value: &[u8]) -> bool {
        records::is_offset_or_classic_group(key)
    }

    fn next_deadline_ms(&self) -> Option<i64> {
        if !self.ready.is_empty() {
            return Some(NOW_MS);
        }
        let (classic, modern) = (
            self.timers.next_deadline_ms(),
            self.member_timers.next_deadline_ms(),
        );
        [classic, modern].into_iter().flatten().min()
    }

    fn expire(&mut self, now: Now) -> Option<Outcome<Self>> {
        if let Some((command, token)) = self.ready.pop_front() {
            return Some(self.handle(command, token, now));
        }
        let Some((key, action)) = self.timers.pop_due(now.uptime_ms) else {
            return self.expire_member(now);
        };
        let id = key.group().clone();
        if self.is_writing(&id) {
            self.timers
                .schedule(key, now.uptime_ms + TIMER_RETRY_MS, action);
            return Some(Outcome::default());
        }
        Some(
            self.with_group(&id, now, |transition| transition.on_timer(key, action))
                .unwrap_or_default(),
        )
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
        let outcome = match resume {
            Resume::Modern(id, written) => Some(self.write_completed(&id, *written, appended, now)),
            Resume::Created(id) => appended.err().map(|error| self.uncreate(&id, error)),
            Resume::Assigned(id, assignment) => self.with_group(&id, now, |transition| {
                transition.assigned(assignment, appended)
            }),
            Resume::Replaced(id, replacement) => self.with_group(&id, now, |transition| {
                transition.replaced(replacement, appended)
            }),
        };
        outcome.unwrap_or_default()
    }

    /// Queued joins must not time out: they would still be executed and create members without a
    /// client. The runtime waits for regex resolutions without a time limit.
    fn may_wait_indefinitely(command: &Command) -> bool {
        matches!(
            command,
            Command::Join(_) | Command::Sync(_) | Command::NextResolutions
        )
    }

    fn deferred_before(&self, uptime_ms: i64) -> Vec<Token> {
        let late = DeferredRequest::expired_requests(self.writing.values(), uptime_ms);
        let late = late.filter(|deferred| !Self::may_wait_indefinitely(&deferred.command));
        late.map(|deferred| deferred.token).collect()
    }

    /// Restarts all sessions with the full timeout, because heartbeats could not be received while
    /// there was no coordinator.
    fn loaded(&mut self, now: Now) -> Outcome<Self> {
        let ids: Vec<Arc<str>> = self.groups.keys().cloned().collect();
        let max_size = self.config.max_size;
        self.restart_member_timers(now);
        let mut all = Outcome {
            splittable: true,
            ..Outcome::default()
        };
        for id in ids {
            let outcome = self.with_group(&id, now, |transition| {
                let members: Vec<Arc<str>> = transition
                    .group
                    .members()
                    .map(|member| member.id.clone())
                    .collect();
                members
                    .iter()
                    .for_each(|member| transition.reset_session(member));
                if std::mem::take(&mut transition.group.is_unassigned) {
                    transition
                        .prepare_rebalance("the group was downgraded to the classic protocol");
                } else if members.len() > max_size && transition.group.is_in(State::Stable) {
                    transition.prepare_rebalance("the group exceeds group.max.size");
                }
            });
            let outcome = outcome.unwrap_or_default();
            all.records.extend(outcome.records);
            all.responses.extend(outcome.responses);
        }
        all.then = AfterCommit::Nothing;
        all
    }

    fn unloaded(&mut self) -> Vec<(Token, Response)> {
        let deferred = self.writing.drain().flat_map(|(_, deferred)| deferred);
        let mut waiting: Vec<Token> = deferred.map(|request| request.token).collect();
        waiting.extend(self.resolutions.unloaded());
        waiting.extend(self.ready.drain(..).map(|(_, token)| token));
        for group in self.groups.values_mut() {
            let ids: Vec<Arc<str>> = group.members().map(|member| member.id.clone()).collect();
            let joins = ids.iter().filter_map(|id| group.take_awaiting_join(id));
            waiting.extend(joins);
            waiting.extend(
                group
                    .members_mut()
                    .filter_map(|member| member.awaiting_sync.take()),
            );
        }
        waiting
            .into_iter()
            .map(|token| (token, Response::Failed(ErrorCode::NotCoordinator)))
            .collect()
    }
}
