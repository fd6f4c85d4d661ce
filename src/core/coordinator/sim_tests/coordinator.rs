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
use crate::{AfterCommit, GroupShard, Machine, Now, Outcome, Token};

pub const GROUP: &str = "g";
pub const TOPIC: &str = "t";

/// Token of the simulated regex worker.
const RESOLVER: Token = Token(u64::MAX);

pub struct Coordinator {
    shard: GroupShard,
    topics: Arc<Topics>,
    partitions: usize,
    log: Vec<Encoded>,
    now: Now,
    tokens: u64,
    responses: BTreeMap<Token, Response>,

    held: VecDeque<Held>,
    /// Whether appends remain uncommitted until the next release.
    holds: bool,
    /// Whether the next append fails.
    fails: bool,
    /// Generation or epoch at the last check, if the group had members.
    epoch: Option<i32>,
}

/// Records that are appended but not committed, with the responses and the action that wait for the
/// commit.
struct Held {
    records: Vec<Record>,
    delayed_responses: Vec<(Token, Response)>,
    then: AfterCommit<GroupShard>,
}

impl Coordinator {
    pub fn new() -> Self {
        let mut new = Self {
            shard: shard(),
            topics: Arc::default(),
            partitions: 2,
            log: Vec::new(),
            now: Now {
                wall_ms: 1_000_000,
                uptime_ms: 0,
            },
            tokens: 0,
            responses: BTreeMap::new(),
            held: VecDeque::new(),
            holds: false,
            fails: false,
            epoch: None,
        };
        new.grow();
        new
    }

    pub fn now_ms(&self) -> i64 {
        self.now.uptime_ms
    }

    pub fn ask(&mut self, command: Command) -> Token {
        self.tokens += 1;
        let token = Token(self.tokens);

        let outcome = self.shard.handle(command, token, self.now);
        self.settle(outcome);
        self.run_due();
        self.resolve_regexes();
        token
    }

    /// Resolves the regular expressions that are due, as the runtime does.
    fn resolve_regexes(&mut self) {
        let outcome = self
            .shard
            .handle(Command::NextResolutions, RESOLVER, self.now);
        self.settle(outcome);

        while let Some(Response::ResolveRegexes(resolutions)) = self.responses.remove(&RESOLVER) {
            for resolution in resolutions {
                let resolved = Command::RegexesResolved(resolution.run(|| true));
                let outcome = self.shard.handle(resolved, Token(0), self.now);
                self.settle(outcome);
            }
        }
    }

    pub fn response(&mut self, token: Token) -> Option<Response> {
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
        self.partitions += 1;
        let topic = Topic {
            id: Uuid::from_u128(1),
            name: TOPIC.into(),
            partition_racks: vec![Vec::new(); self.partitions],
        };

        self.topics = Arc::new(Topics::new(self.topics.version() + 1, [topic]));
        self.ask(Command::SetTopics(self.topics.clone()));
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
        self.fails = true;
    }

    pub fn hold(&mut self) {
        self.holds = true;
    }

    pub fn release(&mut self) {
        self.holds = false;
        while let Some(held) = self.held.pop_front() {
            self.commit(held);
        }
        self.run_due();
    }

    /// Pending requests fail, and their clients look up the coordinator again.
    pub fn restart(&mut self) {
        let responses = self.shard.unloaded();
        self.responses.extend(responses);
        for held in std::mem::take(&mut self.held) {
            let failed = held.delayed_responses.into_iter().map(|(token, _)| token);
            self.responses
                .extend(failed.map(|token| (token, Response::Failed(ErrorCode::NotCoordinator))));
        }
        self.holds = false;

        self.shard = self.replayed(&self.log);
        // A classic generation without an assignment is not persisted and is lost.
        if !self.shard.consumer.contains(GROUP) {
            self.epoch = None;
        }

        let outcome = self.shard.loaded(self.now);
        self.settle(outcome);
        self.ask(Command::SetTopics(self.topics.clone()));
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
        let is_settled = |group: &ClassicGroup| group.is_in(State::Stable);
        let with_classic =
            self.held.is_empty() && self.shard.groups.get(GROUP).is_none_or(is_settled);
        let snapshot = |shard: &GroupShard| snapshot(shard, with_classic);

        let expected = snapshot(&self.shard);
        assert_eq!(snapshot(&self.replayed(&self.log)), expected, "a replay");

        let compacted = compact(&self.log);
        assert_eq!(snapshot(&self.replayed(&compacted)), expected, "compacted");

        let without_tombstones: Vec<Encoded> = compacted
            .into_iter()
            .filter(|r| r.value.is_some())
            .collect();
        assert_eq!(
            snapshot(&self.replayed(&without_tombstones)),
            expected,
            "without tombstones"
        );
    }

    fn replayed(&self, log: &[Encoded]) -> GroupShard {
        let mut shard = shard();
        for (offset, record) in (0..).zip(log) {
            let record = GroupShard::decode(&record.key, record.value.as_deref()).expect("decodes");
            shard.replay(offset, -1, record, self.now);
        }
        shard
    }

    /// Delivers the immediate responses of an outcome. Its records then fail, are held, or are
    /// committed.
    fn settle(&mut self, outcome: Outcome<GroupShard>) {
        self.check_epoch();
        self.responses.extend(outcome.responses);
        if outcome.records.is_empty() {
            return;
        }

        let held = Held {
            records: outcome.records,
            delayed_responses: outcome.delayed_responses,
            then: outcome.then,
        };

        if std::mem::take(&mut self.fails) {
            return self.fail(held, ErrorCode::CoordinatorNotAvailable);
        }
        if self.holds {
            self.held.push_back(held)
        } else {
            self.commit(held)
        }
    }

    fn commit(&mut self, held: Held) {
        for record in &held.records {
            self.log.push(record.encode().expect("encodes"));
        }

        match held.then {
            AfterCommit::Nothing => {}
            AfterCommit::Replay => {
                for record in held.records {
                    self.shard.replay(0, -1, record, self.now);
                }
            }
            AfterCommit::Resume(resume) => {
                let outcome = self.shard.resume(resume, Ok(0), self.now);
                self.settle(outcome);
            }
        }

        self.responses.extend(held.delayed_responses);
        self.check_epoch();
    }

    fn fail(&mut self, held: Held, error: ErrorCode) {
        let failed = held
            .delayed_responses
            .into_iter()
            .map(|(token, _)| (token, Response::Failed(error)));
        self.responses.extend(failed);
        if let AfterCommit::Resume(resume) = held.then {
            let outcome = self.shard.resume(resume, Err(error), self.now);
            self.settle(outcome);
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
            self.settle(outcome);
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

/// Returns the records that describe the complete state of the group.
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
