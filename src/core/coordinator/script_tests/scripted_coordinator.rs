//! Test environment for scripts: a machine, its log, and clients that remember their member ids and
//! generations. It replaces the coordinator loop and executes one command at a time.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_base::{ErrorCode, Uuid};

use super::Stage;
use super::args::Args;
use super::{consumer, goes_off, later, print};
use crate::command::*;
use crate::config::GroupConfig;
use crate::consumer::MigrationPolicy;
use crate::consumer::regex::RegexResolution;
use crate::modern_group::topics::Topics;
use crate::records::{Encoded, Record};
use crate::{AfterCommit, GroupShard, Machine, Now, Outcome, Token};

pub struct ScriptedCoordinator {
    shard: GroupShard,
    pub(super) config: GroupConfig,
    now: Now,
    /// Committed records and transaction markers. The index is the offset.
    log: Vec<Logged>,

    pub(super) clients: BTreeMap<String, Client>,
    pub(super) topics: Arc<Topics>,
    /// Names of the clients that wait for a response.
    waiting: BTreeMap<Token, String>,
    tokens: u64,
    pub(super) fresh_ids: u128,

    append: Append,
    held: Vec<UncommittedWrite>,
    resolutions: Vec<RegexResolution>,
    /// Results of the current script line.
    happened: Vec<String>,
}

/// Token of the simulated regex worker. Its responses are not part of the script results.
const RESOLVER: Token = Token(u64::MAX);

/// Records that are appended but not committed, with the responses and the action that wait for the
/// commit.
struct UncommittedWrite {
    records: Vec<Record>,
    delayed_responses: Vec<(Token, Response)>,
    then: AfterCommit<GroupShard>,
}

enum Logged {
    /// Producer id, or -1 outside a transaction, and the record.
    Record(i64, Encoded),
    /// Producer id, and whether the transaction was committed.
    Marker(i64, bool),
}

#[derive(Default, Clone)]
pub(super) struct Client {
    pub member_id: String,
    pub generation: i32,
}

enum Append {
    Commits,
    Fails(ErrorCode),
    /// Appends succeed, but are not committed before `release`.
    Holds,
}

impl Stage for ScriptedCoordinator {
    fn new() -> Self {
        let config = GroupConfig::default();
        Self {
            shard: GroupShard::new(Arc::new(config.clone())),
            config,
            now: Now {
                wall_ms: 1_000_000,
                uptime_ms: 0,
            },
            log: Vec::new(),
            clients: BTreeMap::new(),
            topics: Arc::default(),
            waiting: BTreeMap::new(),
            tokens: 0,
            fresh_ids: 0,
            append: Append::Commits,
            held: Vec::new(),
            resolutions: Vec::new(),
            happened: Vec::new(),
        }
    }

    fn run(&mut self, line: &str) -> Vec<String> {
        let args = Args::parse(line);
        let group_id = args.get("group").unwrap_or("g");

        match args.verb {
            "config" => self.configure(&args),
            "wait" => self.wait(args.name().parse().expect("milliseconds")),
            "restart" => self.restart(),
            "unload" => {
                let responses = self.shard.unloaded();
                self.respond(responses);
            }
            "append" => self.append = append_mode(args.name()),
            "release" => self.release(),
            "resolve" => self.resolve(args.name() != "late"),
            "group" => self
                .happened
                .push(print::consumer::state(&self.shard, group_id)),
            "streams-group" => self
                .happened
                .push(print::streams::state(&self.shard, group_id)),
            "state" => self.happened.push(print::state(&self.shard, group_id)),
            "txn" => self.commit_in_transaction(&args),
            "known-regex" => {
                let record = consumer::known_regex(group_id, args.name());
                self.append_record(-1, record);
            }
            "marker" => {
                let producer = args.number("pid", 1);
                let committed = args.name() == "commit";
                self.log.push(Logged::Marker(producer, committed));
                self.shard.end_transaction(producer, committed);
            }
            _ => {
                let command = self.command(&args);
                let token = self.token(args.name());
                let outcome = self.shard.handle(command, token, self.now);
                self.settle(outcome);
            }
        }

        self.run_ready();
        std::mem::take(&mut self.happened)
    }
}

impl ScriptedCoordinator {
    /// Executes the queued requests whose preceding records are now written. Like the coordinator
    /// loop, it does this before any other command.
    fn run_ready(&mut self) {
        while !self.shard.ready.is_empty() {
            if let Some(outcome) = self.shard.expire(self.now) {
                self.settle(outcome);
            }
        }
    }

    /// Returns the names of the clients with pending requests.
    pub fn waiting(&self) -> Vec<&str> {
        self.waiting.values().map(String::as_str).collect()
    }

    pub fn shard(&self) -> &GroupShard {
        &self.shard
    }

    fn configure(&mut self, args: &Args<'_>) {
        self.config.max_size = args.number("max_size", self.config.max_size);
        self.config.size_bytes_max = args.number("bytes", self.config.size_bytes_max);
        self.config.initial_rebalance_delay_ms =
            args.number("delay", self.config.initial_rebalance_delay_ms);
        self.config.offset_metadata_max_chars =
            args.number("metadata", self.config.offset_metadata_max_chars);
        self.config.offsets_retention_ms =
            args.number("retention", self.config.offsets_retention_ms);
        if let Some(policy) = args.get("policy") {
            self.config.consumer_migration = MigrationPolicy::by_name(policy).expect("a policy");
        }

        self.config.managed = Arc::new(consumer::config(&self.config.managed, args));
        self.shard.config = Arc::new(self.config.clone());
    }

    fn command(&mut self, args: &Args<'_>) -> Command {
        let group_id = args.text("group", "g");
        let instance = args.get("instance").map(str::to_owned);
        match args.verb {
            "join" => Command::Join(self.join(args)),
            "sync" => Command::Sync(self.sync(args)),
            "heartbeat" => Command::Heartbeat(Heartbeat {
                group_id,
                member_id: self.member_id(args),
                group_instance_id: instance,
                generation_id: self.generation(args),
            }),
            "leave" => Command::Leave(LeaveGroup {
                group_id,
                members: self.leaving(args, instance),
            }),
            "describe" => {
                Command::Describe(args.names.iter().map(|name| (*name).to_owned()).collect())
            }
            "list" => Command::List(Arc::new(ListGroups::new(
                args.list("states"),
                args.list("types"),
            ))),
            "delete" => {
                Command::DeleteGroups(args.names.iter().map(|name| (*name).to_owned()).collect())
            }
            "commit" => Command::CommitOffsets(self.commit(args)),
            "fetch" => Command::FetchOffsets(FetchOffsets {
                group_id,
                topics: args.get("topics").map(|_| {
                    let topics = args.list("topics").into_iter().map(|name| FetchTopic {
                        topic_id: topic_id(args),
                        name: name.to_owned(),
                        partitions: vec![args.number("partition", 0)],
                    });
                    topics.collect()
                }),
                require_stable: args.names.contains(&"stable"),
                member_id: args.get("member").map(str::to_owned),
                member_epoch: args.number("epoch", -1),
            }),
            "delete-offsets" => Command::DeleteOffsets(DeleteOffsets {
                group_id,
                topics: args
                    .list("topics")
                    .into_iter()
                    .map(|name| (name.to_owned(), vec![0]))
                    .collect(),
            }),
            "topic-deleted" => {
                Command::TopicsDeleted(vec![(topic_id(args), args.name().to_owned())])
            }
            "expire" => Command::ExpireOffsets,
            _ => self.consumer_command(args),
        }
    }

    fn commit(&self, args: &Args<'_>) -> CommitOffsets {
        let partition = CommitPartition {
            partition: args.number("partition", 0),
            offset: args.number("offset", 0),
            leader_epoch: args.number("epoch", -1),
            metadata: args.get("metadata").map(str::to_owned),
        };
        let topic = CommitTopic {
            topic_id: topic_id(args),
            name: args.text("topic", "t"),
            partitions: vec![partition],
        };

        let is_member = !args.name().is_empty();
        CommitOffsets {
            group_id: args.text("group", "g"),
            member_id: if is_member {
                self.member_id(args)
            } else {
                String::new()
            },
            group_instance_id: args.get("instance").map(str::to_owned),
            generation_id: if is_member {
                self.generation(args)
            } else {
                args.number("gen", -1)
            },
            supports_epoch_errors: args.number("v", 9) >= 9,
            retention_ms: args.number("retention", -1),
            is_transactional: false,
            topics: vec![topic],
        }
    }

    fn commit_in_transaction(&mut self, args: &Args<'_>) {
        let commit = self.commit(args);
        let producer_id = args.number("pid", 1);
        let append = self.shard.commit_offsets(commit, Token(0), self.now);
        for record in append.records {
            self.append_record(producer_id, record);
        }
    }

    fn leaving(&self, args: &Args<'_>, instance: Option<String>) -> Vec<LeavingMember> {
        let named = |name: &&str| LeavingMember {
            member_id: match args.get("member") {
                Some(_) => self.member_id(args),
                None => self.last_member_id(name),
            },
            group_instance_id: instance.clone(),
            reason: None,
        };
        args.names.iter().map(named).collect()
    }

    /// Returns the member id: none for `member=-`, otherwise the given value, or the id from the
    /// client's last response.
    pub(super) fn member_id(&self, args: &Args<'_>) -> String {
        match args.get("member") {
            Some("-") => String::new(),
            Some(short) => print::long_id(short),
            None => self.last_member_id(args.name()),
        }
    }

    /// Returns the member id from the client's last response, or an empty id before the first one.
    fn last_member_id(&self, name: &str) -> String {
        match self.clients.get(name) {
            Some(client) => client.member_id.clone(),
            None => String::new(),
        }
    }

    pub(super) fn generation(&self, args: &Args<'_>) -> i32 {
        let client = self.clients.get(args.name());
        args.number("gen", client.map_or(-1, |client| client.generation))
    }

    fn token(&mut self, name: &str) -> Token {
        self.tokens += 1;
        self.waiting.insert(Token(self.tokens), name.to_owned());
        Token(self.tokens)
    }

    /// Sends the immediate responses of an outcome, and appends its records in the current
    /// [`Append`] mode.
    fn settle(&mut self, outcome: Outcome<GroupShard>) {
        self.respond(outcome.responses);
        if outcome.records.is_empty() {
            return;
        }

        let write = UncommittedWrite {
            records: outcome.records,
            delayed_responses: outcome.delayed_responses,
            then: outcome.then,
        };
        match self.append {
            Append::Commits => self.commit_write(write),
            Append::Holds => self.held.push(write),
            Append::Fails(error) => {
                let failed = write
                    .delayed_responses
                    .into_iter()
                    .map(|(token, _)| (token, Response::Failed(error)))
                    .collect();
                self.respond(failed);
                self.resume(write.then, Err(error));
            }
        }
    }

    fn commit_write(&mut self, write: UncommittedWrite) {
        for record in write.records {
            self.happened.push(print::record(&record));
            match write.then {
                AfterCommit::Replay => self.append_record(-1, record),
                _ => self
                    .log
                    .push(Logged::Record(-1, record.encode().expect("encodes"))),
            }
        }

        self.resume(write.then, Ok(0));
        self.respond(write.delayed_responses);
    }

    fn resume(&mut self, then: AfterCommit<GroupShard>, appended: Result<i64, ErrorCode>) {
        if let AfterCommit::Resume(resume) = then {
            let outcome = self.shard.resume(resume, appended, self.now);
            self.settle(outcome);
        }
    }

    fn append_record(&mut self, producer_id: i64, record: Record) {
        let offset = self.log.len() as i64;
        let encoded = record.encode().expect("encodes");
        self.log.push(Logged::Record(producer_id, encoded));
        self.shard.replay(offset, producer_id, record, self.now);
    }

    fn release(&mut self) {
        self.append = Append::Commits;
        for write in std::mem::take(&mut self.held) {
            self.commit_write(write);
        }
    }

    /// Advances the time, one timer at a time.
    fn wait(&mut self, by_ms: i64) {
        let until = later(self.now, by_ms);
        while goes_off(&self.shard, &mut self.now, until) {
            if let Some(outcome) = self.shard.expire(self.now) {
                self.settle(outcome);
            }
        }
        self.now = until;
    }

    fn restart(&mut self) {
        let responses = self.shard.unloaded();
        self.respond(responses);

        // Uncommitted records are lost, and the coordinator loop answers the requests that wait for
        // them.
        self.held.clear();
        self.waiting.clear();

        self.shard = GroupShard::new(Arc::new(self.config.clone()));
        self.shard.topics = self.topics.clone();
        for (offset, logged) in self.log.iter().enumerate() {
            match logged {
                Logged::Record(producer_id, encoded) => {
                    let record = GroupShard::decode(&encoded.key, encoded.value.as_deref())
                        .expect("decodes");
                    self.shard
                        .replay(offset as i64, *producer_id, record, self.now);
                }
                Logged::Marker(producer_id, committed) => {
                    self.shard.end_transaction(*producer_id, *committed)
                }
            }
        }

        let outcome = self.shard.loaded(self.now);
        self.settle(outcome);
    }

    /// Resolves the expressions that are due. With `resolve late`, matching exceeds its time limit.
    fn resolve(&mut self, has_time: bool) {
        let outcome = self
            .shard
            .handle(Command::NextResolutions, RESOLVER, self.now);
        self.settle(outcome);

        for resolution in std::mem::take(&mut self.resolutions) {
            let resolved = Command::RegexesResolved(resolution.run(|| has_time));
            let outcome = self.shard.handle(resolved, RESOLVER, self.now);
            self.settle(outcome);
        }
    }

    fn respond(&mut self, responses: Vec<(Token, Response)>) {
        for (token, response) in responses {
            if token == RESOLVER {
                if let Response::ResolveRegexes(resolutions) = response {
                    self.resolutions.extend(resolutions);
                }
                continue;
            }

            let name = self
                .waiting
                .remove(&token)
                .expect("each request has one response");
            self.learn(&name, &response);

            let name = if name.is_empty() {
                "-".to_owned()
            } else {
                name
            };
            self.happened
                .push(format!("{name}: {}", print::response(&response)));
        }
    }

    /// Remembers the member id and the generation or epoch of a response for the client's next
    /// request.
    fn learn(&mut self, name: &str, response: &Response) {
        match response {
            Response::ConsumerHeartbeat(Ok(response)) => self.learn_epoch(name, response),
            Response::StreamsHeartbeat(Ok(response)) => {
                let client = self.clients.entry(name.to_owned()).or_default();
                client.member_id = name.to_owned();
                client.generation = response.member_epoch;
            }
            Response::ShareHeartbeat(Ok(response)) => {
                let client = self.clients.entry(name.to_owned()).or_default();
                client.generation = response.member_epoch;
            }
            Response::Joined(joined) => {
                let client = self.clients.entry(name.to_owned()).or_default();
                if joined.error == ErrorCode::None {
                    *client = Client {
                        member_id: joined.member_id.clone(),
                        generation: joined.generation_id,
                    };
                } else if joined.error == ErrorCode::MemberIdRequired {
                    client.member_id.clone_from(&joined.member_id);
                }
            }
            _ => {}
        }
    }
}

fn append_mode(name: &str) -> Append {
    match name {
        "commits" => Append::Commits,
        "holds" => Append::Holds,
        // Error of the coordinator loop for records that do not fit into a batch.
        "overflows" => Append::Fails(ErrorCode::UnknownServerError),
        "fails" => Append::Fails(ErrorCode::CoordinatorNotAvailable),
        other => panic!("append {other}"),
    }
}

fn topic_id(args: &Args<'_>) -> Uuid {
    Uuid::from_u128(args.number("topic_id", 0))
}
