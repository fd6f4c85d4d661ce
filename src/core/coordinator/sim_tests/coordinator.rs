//! Simulated coordinator with its log. Appends are committed immediately, held back, or fail. A
//! restart replays the log.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use ottla_base::{ErrorCode, Uuid};

use crate::classic::{ClassicGroup, State};
use crate::command::{Command, Response};
use crate::config::{ConsumerGroupConfig, GroupConfig, ManagedConfig};
use crate::modern_group::topics::{Topic, Topics};
use crate::records::{Encoded, GroupMetadataValue, Record};
use crate::transaction::state::NO_PRODUCER_ID;
use crate::{AfterCommit, GroupShard, Machine, Now, Outcome, Token};

pub const GROUP: &str = "g";
pub const TOPIC: &str = "t";

/// Token of the simulated regex worker.
const RESOLVER: Token = Token(u64::MAX);
/// Token of the commands whose response is never read. The tokens of clients start at 1.
const IGNORED: Token = Token(0);

pub struct Coordinator {
    shard: GroupShard,
    topics: Arc<Topics>,
    partition_count: usize,
    log: Vec<Encoded>,
    now: Now,
    last_token: u64,
    responses: BTreeMap<Token, Response>,

    held: VecDeque<UncommittedWrite>,
    /// Whether appends remain uncommitted until the next release.
    holds_appends: bool,
    /// Whether the next append fails.
    fails_next_append: bool,
    /// Generation or epoch at the last check, if the group had members.
    epoch: Option<i32>,
}

/// Records that are appended but not committed, with the responses and the action that wait for the
/// commit.
struct UncommittedWrite {
    records: Vec<Record>,
    delayed_responses: Vec<(Token, Response)>,
    then: AfterCommit<GroupShard>,
}

impl Coordinator {
    pub fn new() -> Self {
        let mut new = Self {
            shard: shard(),
            topics: Arc::default(),
            partition_count: 2,
            log: Vec::new(),
            now: Now {
                wall_ms: 1_000_000,
                uptime_ms: 0,
            },
            last_token: 0,
            responses: BTreeMap::new(),
            held: VecDeque::new(),
            holds_appends: false,
            fails_next_append: false,
            epoch: None,
        };
        // This adds a third partition, and announces the topic to the shard.
        new.grow();
        new
    }

    pub fn now_ms(&self) -> i64 {
        self.now.uptime_ms
    }

    /// Executes a command and all work that it makes due. Returns the token of its response.
    pub fn submit(&mut self, command: Command) -> Token {
        self.last_token += 1;
        let token = Token(self.last_token);

        let outcome = self.shard.handle(command, token, self.now);
        self.apply_outcome(outcome);
        self.run_due();
        self.resolve_regexes();
        token
    }

    /// Resolves the regular expressions that are due, as the runtime does.
    fn resolve_regexes(&mut self) {
        let outcome = self
            .shard
            .handle(Command::NextResolutions, RESOLVER, self.now);
        self.apply_outcome(outcome);

        while let Some(Response::ResolveRegexes(resolutions)) = self.responses.remove(&RESOLVER) {
            for resolution in resolutions {
                let has_time = || true;
                let resolved = Command::RegexesResolved(resolution.run(has_time));
                let outcome = self.shard.handle(resolved, IGNORED, self.now);
                self.apply_outcome(outcome);
            }
        }
    }

    pub fn take_response(&mut self, token: Token) -> Option<Response> {
        self.responses.remove(&token)
    }

    pub fn has_response(&self, token: Token) -> bool {
        self.responses.contains_key(&token)
    }

    pub fn topics(&self) -> &Topics {
        &self.topics
    }

    pub fn all_partitions(&self) -> BTreeSet<(Uuid, i32)> {
        let topic = self.topics.by_name(TOPIC).expect("is there");
        let numbers = 0..topic.partition_racks.len();
        numbers
            .map(|number| (topic.id, i32::try_from(number).expect("few")))
            .collect()
    }

    /// Adds a partition to the topic.
    pub fn grow(&mut self) {
        self.partition_count += 1;
        let topic = Topic {
            id: Uuid::from_u128(1),
            name: TOPIC.into(),
            partition_racks: vec![Vec::new(); self.partition_count],
        };

        self.topics = Arc::new(Topics::new(self.topics.version() + 1, [topic]));
        self.submit(Command::SetTopics(self.topics.clone()));
    }

    pub fn wait(&mut self, ms: i64) {
        let until_ms = self.now.uptime_ms + ms;
        while let Some(at_ms) = self
            .shard
            .next_deadline_ms()
            .filter(|at_ms| *at_ms <= until_ms)
        {
            self.advance((at_ms - self.now.uptime_ms).max(0));
            self.expire();
        }
        self.advance(until_ms - self.now.uptime_ms);
    }

    pub fn fail_next(&mut self) {
        self.fails_next_append = true;
    }

    pub fn hold(&mut self) {
        self.holds_appends = true;
    }

    pub fn release(&mut self) {
        self.holds_appends = false;
        while let Some(write) = self.held.pop_front() {
            self.commit(write);
        }
        self.run_due();
    }

    /// Pending requests fail, and their clients look up the coordinator again.
    pub fn restart(&mut self) {
        let responses = self.shard.unloaded();
        self.responses.extend(responses);
        for write in std::mem::take(&mut self.held) {
            let failed = write.delayed_responses.into_iter().map(|(token, _)| token);
            self.responses
                .extend(failed.map(|token| (token, Response::Failed(ErrorCode::NotCoordinator))));
        }
        self.holds_appends = false;

        self.shard = self.replayed(&self.log);
        // A classic generation without an assignment is not persisted and is lost.
        if !self.shard.consumer.contains(GROUP) {
            self.epoch = None;
        }

        let outcome = self.shard.loaded(self.now);
        self.apply_outcome(outcome);
        self.submit(Command::SetTopics(self.topics.clone()));
    }

    pub fn state(&self) -> &'static str {
        match (
            self.shard.groups.get(GROUP),
            self.shard.consumer.groups.get(GROUP),
        ) {
            (Some(group), None) => group.state().name(),
            (None, Some(group)) => group.state().name(),
            (None, None) => "Dead",
            (Some(_), Some(_)) => "both",
        }
    }

    /// Checks that the generation or epoch of the group never decreases while the group has
    /// members.
    fn check_epoch(&mut self) {
        let epoch = self.epoch_with_members();
        if let (Some(before), Some(now)) = (self.epoch, epoch) {
            assert!(now >= before, "epoch {now} after {before}");
        }
        self.epoch = epoch;
    }

    fn epoch_with_members(&self) -> Option<i32> {
        let classic = self
            .shard
            .groups
            .get(GROUP)
            .filter(|group| group.members().len() > 0)
            .map(|group| group.generation);
        let consumer = self
            .shard
            .consumer
            .groups
            .get(GROUP)
            .filter(|group| group.members().len() > 0)
            .map(|group| group.epoch);
        classic.or(consumer)
    }

    /// Checks that replaying the log restores the state in memory, with and without compaction.
    pub fn check_log(&self) {
        // The state of a classic group between two generations is kept in memory only. The same
        // applies to a rejoined static member until its record is committed or the replacement is
        // undone.
        let is_stable = |group: &ClassicGroup| group.is_in(State::Stable);
        let is_classic_persisted =
            self.held.is_empty() && self.shard.groups.get(GROUP).is_none_or(is_stable);

        let in_memory = snapshot(&self.shard, is_classic_persisted);
        let after_replay = |log: &[Encoded]| snapshot(&self.replayed(log), is_classic_persisted);
        assert_eq!(after_replay(&self.log), in_memory, "a replay");

        let mut compacted = compact(&self.log);
        assert_eq!(after_replay(&compacted), in_memory, "compacted");

        compacted.retain(|record| record.value.is_some());
        assert_eq!(after_replay(&compacted), in_memory, "without tombstones");
    }

    fn replayed(&self, log: &[Encoded]) -> GroupShard {
        let mut shard = shard();
        for (offset, record) in (0..).zip(log) {
            let record = GroupShard::decode(&record.key, record.value.as_deref()).expect("decodes");
            shard.replay(offset, NO_PRODUCER_ID, record, self.now);
        }
        shard
    }

    /// Delivers the immediate responses of an outcome. Its records then fail, are held, or are
    /// committed.
    fn apply_outcome(&mut self, outcome: Outcome<GroupShard>) {
        self.check_epoch();
        self.responses.extend(outcome.responses);
        if outcome.records.is_empty() {
            return;
        }

        let write = UncommittedWrite {
            records: outcome.records,
            delayed_responses: outcome.delayed_responses,
            then: outcome.then,
        };

        if std::mem::take(&mut self.fails_next_append) {
            return self.fail(write, ErrorCode::CoordinatorNotAvailable);
        }
        if self.holds_appends {
            self.held.push_back(write)
        } else {
            self.commit(write)
        }
    }

    fn commit(&mut self, write: UncommittedWrite) {
        for record in &write.records {
            self.log.push(record.encode().expect("encodes"));
        }

        match write.then {
            AfterCommit::Nothing => {}
            AfterCommit::Replay => {
                for record in write.records {
                    self.shard.replay(0, NO_PRODUCER_ID, record, self.now);
                }
            }
            AfterCommit::Resume(resume) => {
                let outcome = self.shard.resume(resume, Ok(0), self.now);
                self.apply_outcome(outcome);
            }
        }

        self.responses.extend(write.delayed_responses);
        self.check_epoch();
    }

    fn fail(&mut self, write: UncommittedWrite, error: ErrorCode) {
        let failed = write
            .delayed_responses
            .into_iter()
            .map(|(token, _)| (token, Response::Failed(error)));
        self.responses.extend(failed);
        if let AfterCommit::Resume(resume) = write.then {
            let outcome = self.shard.resume(resume, Err(error), self.now);
            self.apply_outcome(outcome);
        }
    }

    fn run_due(&mut self) {
        while self
            .shard
            .next_deadline_ms()
            .is_some_and(|at_ms| at_ms <= self.now.uptime_ms)
        {
            self.expire();
        }
    }

    fn expire(&mut self) {
        if let Some(outcome) = self.shard.expire(self.now) {
            self.apply_outcome(outcome);
        }
    }

    fn advance(&mut self, ms: i64) {
        self.now.wall_ms += ms;
        self.now.uptime_ms += ms;
    }
}

fn shard() -> GroupShard {
    let consumer = ConsumerGroupConfig {
        assignment_interval_ms: 1_000,
        ..ConsumerGroupConfig::default()
    };
    GroupShard::new(Arc::new(GroupConfig {
        initial_rebalance_delay_ms: 0,
        managed: Arc::new(ManagedConfig {
            consumer,
            ..ManagedConfig::default()
        }),
        ..GroupConfig::default()
    }))
}

/// Returns the last record of each key, in the order of the log.
fn compact(log: &[Encoded]) -> Vec<Encoded> {
    let mut last_indexes: BTreeMap<&[u8], usize> = BTreeMap::new();
    for (index, record) in log.iter().enumerate() {
        last_indexes.insert(&record.key, index);
    }

    log.iter()
        .enumerate()
        .filter(|(index, record)| last_indexes.get(&record.key[..]) == Some(index))
        .map(|(_, record)| record.clone())
        .collect()
}

/// Returns the records that describe the complete state of the group. A classic group is only
/// included if `with_classic` is set.
fn snapshot(shard: &GroupShard, with_classic: bool) -> Vec<Record> {
    let mut records = Vec::new();
    if let Some(group) = shard.consumer.groups.get(GROUP) {
        records.extend(group.creation_records());
        let regexes = group
            .details
            .regexes
            .iter()
            .map(|(regex, resolved)| resolved.record(GROUP, regex));
        records.extend(regexes);
    }

    let classic = shard
        .groups
        .get(GROUP)
        .filter(|group| group.members().len() > 0);
    if with_classic && let Some(group) = classic {
        let record = group.metadata_record(|member| member.assignment.clone());
        if let Record::GroupMetadata(key, Some(value)) = record {
            // The log contains the time when the group started to wait for the assignment, not the
            // time when it became stable.
            let value = GroupMetadataValue {
                current_state_timestamp: 0,
                ..value
            };
            records.push(Record::GroupMetadata(key, Some(value)));
        }
    }
    records
}
