//! Script tests of the share coordinator with `testdata/share_state.txt`; see `crate::script_tests`
//! for the format.
//!
//! `g/1/0` means partition 0 of topic 1 in group g. `5-7:2/1` means offsets 5 to 7 in state 2 after
//! one delivery.

use std::collections::HashMap;

use ottla_base::{ErrorCode, Uuid};

use super::command::{Command, PartitionCommand, Response, StateChange, StateOperation};
use super::{ShareStateConfig, ShareStateShard};
use crate::records::Encoded;
use crate::records::share_state::{ShareStateKey, ShareStateRecord, StateBatch};
use crate::script_tests::args::Args;
use crate::script_tests::{Stage, later, run};
use crate::{AfterCommit, Machine, Now, Outcome, Token};

#[test]
fn share_states() {
    run::<ScriptedCoordinator>("share_state.txt");
}

struct ScriptedCoordinator {
    shard: ShareStateShard,
    now: Now,
    log: Vec<Encoded>,
    waiting: HashMap<Token, String>,
    tokens: u64,
    /// Uncommitted outcomes while commits are suspended.
    held: Option<Vec<Outcome<ShareStateShard>>>,
    /// Whether appends fail. The script command `release` ends the failures.
    fails: bool,
    /// Results of the current script line.
    happened: Vec<String>,
}

fn shard() -> ShareStateShard {
    ShareStateShard::new(ShareStateConfig {
        updates_per_snapshot: 3,
        refresh_interval_ms: 60_000,
    })
}

impl Stage for ScriptedCoordinator {
    fn new() -> Self {
        Self {
            shard: shard(),
            now: Now {
                wall_ms: 1_000_000,
                uptime_ms: 0,
            },
            log: Vec::new(),
            waiting: HashMap::new(),
            tokens: 0,
            held: None,
            fails: false,
            happened: Vec::new(),
        }
    }

    fn run(&mut self, line: &str) -> Vec<String> {
        let args = Args::parse(line);
        match args.verb {
            "wait" => self.now = later(self.now, args.name().parse().expect("milliseconds")),
            "hold" => self.held = Some(Vec::new()),
            "fail" => self.fails = true,
            "release" => {
                self.fails = false;
                for outcome in self.held.take().into_iter().flatten() {
                    self.commit(outcome);
                }
            }
            "restart" => self.restart(),
            _ => {
                let command = command(&args);
                self.tokens += 1;
                let token = Token(self.tokens);
                self.waiting.insert(token, args.name().to_owned());
                let outcome = self.shard.handle(command, token, self.now);
                self.settle(outcome);
            }
        }

        while let Some(outcome) = self.shard.expire(self.now) {
            self.settle(outcome);
        }
        std::mem::take(&mut self.happened)
    }
}

fn command(args: &Args<'_>) -> Command {
    let ids = || {
        args.names
            .iter()
            .map(|id| Uuid::from_u128(id.parse().expect("a number")))
    };

    let operation = match args.verb {
        "topics-gone" => return Command::TopicsDeleted(ids().collect()),
        "refresh" => return Command::RefreshOld,
        "first-needed" => return Command::FindFirstNeeded,
        "init" => StateOperation::Initialize {
            state_epoch: args.number("epoch", 0),
            start_offset: args.number("start", -1),
        },
        "read" => StateOperation::Read {
            leader_epoch: args.number("leader", -1),
        },
        "write" => StateOperation::Write(StateChange {
            state_epoch: args.number("epoch", 0),
            leader_epoch: args.number("leader", 0),
            start_offset: args.number("start", -1),
            delivery_complete_count: args.number("done", 0),
            batches: args
                .names
                .iter()
                .filter(|text| text.contains(':'))
                .map(|text| batch(text))
                .collect(),
        }),
        "delete" => StateOperation::Delete,
        "summary" => StateOperation::Summarize,
        verb => panic!("no such command: {verb}"),
    };

    let parts: Vec<&str> = args.name().split('/').collect();
    Command::OfPartition(PartitionCommand {
        key: ShareStateKey {
            group_id: parts[0].into(),
            topic_id: Uuid::from_u128(parts[1].parse().expect("a number")),
            partition: parts[2].parse().expect("a number"),
        },
        exists: !args.names.contains(&"unknown"),
        operation,
    })
}

fn batch(text: &str) -> StateBatch {
    let numbers: Vec<i64> = text
        .split(['-', ':', '/'])
        .map(|number| number.parse().expect("first-last:state/deliveries"))
        .collect();
    StateBatch {
        first_offset: numbers[0],
        last_offset: numbers[1],
        delivery_state: i8::try_from(numbers[2]).expect("a state"),
        delivery_count: i16::try_from(numbers[3]).expect("a count"),
    }
}

impl ScriptedCoordinator {
    /// Sends the immediate responses of an outcome. Its records then fail, are held, or are
    /// committed.
    fn settle(&mut self, mut outcome: Outcome<ShareStateShard>) {
        self.respond(std::mem::take(&mut outcome.responses));
        if outcome.records.is_empty() {
            return;
        }

        if self.fails {
            let error = ErrorCode::CoordinatorNotAvailable;
            let failed = outcome
                .delayed_responses
                .into_iter()
                .map(|(token, _)| (token, Response::Failed(error)))
                .collect();
            self.respond(failed);
            if let AfterCommit::Resume(record) = outcome.then {
                let outcome = self.shard.resume(record, Err(error), self.now);
                self.settle(outcome);
            }
            return;
        }

        match &mut self.held {
            Some(held) => held.push(outcome),
            None => self.commit(outcome),
        }
    }

    fn commit(&mut self, outcome: Outcome<ShareStateShard>) {
        let first_offset = self.end_offset();
        for (offset, record) in (first_offset..).zip(outcome.records) {
            self.happened.push(format!("{offset} {}", shown(&record)));
            self.log.push(record.encode().expect("encodes"));
            if matches!(outcome.then, AfterCommit::Replay) {
                self.shard.replay(offset, -1, record, self.now);
            }
        }

        if let AfterCommit::Resume(record) = outcome.then {
            let outcome = self.shard.resume(record, Ok(first_offset), self.now);
            self.settle(outcome);
        }
        self.respond(outcome.delayed_responses);
    }

    fn end_offset(&self) -> i64 {
        i64::try_from(self.log.len()).expect("a short log")
    }

    fn restart(&mut self) {
        self.shard = shard();
        for (offset, encoded) in (0..).zip(&self.log) {
            let record =
                ShareStateShard::decode(&encoded.key, encoded.value.as_deref()).expect("decodes");
            self.shard.replay(offset, -1, record, self.now);
        }
    }

    fn respond(&mut self, responses: Vec<(Token, Response)>) {
        for (token, response) in responses {
            let name = self
                .waiting
                .remove(&token)
                .expect("each request has one response");

            let result = match response {
                Response::Done => "done".to_owned(),
                Response::State(state) => format!(
                    "epoch {} start {} {}",
                    state.state_epoch,
                    state.start_offset,
                    batches(&state.batches)
                ),
                Response::Summary(state) => format!(
                    "epoch {} leader {} start {} done {}",
                    state.state_epoch,
                    state.leader_epoch,
                    state.start_offset,
                    state.delivery_complete_count
                ),
                Response::FirstNeeded(offset) => format!("{offset:?}"),
                Response::Failed(error) => format!("failed {error}"),
            };
            self.happened.push(format!("{name}: {result}"));
        }
    }
}

fn shown(record: &ShareStateRecord) -> String {
    let (ShareStateRecord::Snapshot(key, _) | ShareStateRecord::Update(key, _)) = record;
    let key = format!(
        "{}/{}/{}",
        key.group_id,
        key.topic_id.as_u128(),
        key.partition
    );

    match record {
        ShareStateRecord::Snapshot(_, Some(value)) => format!(
            "snapshot {key} #{} epoch {} leader {} start {} done {} created {} written {} {}",
            value.snapshot_epoch,
            value.state_epoch,
            value.leader_epoch,
            value.start_offset,
            value.delivery_complete_count,
            value.create_timestamp,
            value.write_timestamp,
            batches(&value.state_batches)
        ),
        ShareStateRecord::Update(_, Some(value)) => format!(
            "update {key} #{} leader {} start {} done {} {}",
            value.snapshot_epoch,
            value.leader_epoch,
            value.start_offset,
            value.delivery_complete_count,
            batches(&value.state_batches)
        ),
        ShareStateRecord::Snapshot(_, None) | ShareStateRecord::Update(_, None) => {
            format!("- {key}")
        }
    }
}

fn batches(batches: &[StateBatch]) -> String {
    let one = |batch: &StateBatch| {
        format!(
            "{}-{}:{}/{}",
            batch.first_offset, batch.last_offset, batch.delivery_state, batch.delivery_count
        )
    };
    format!(
        "[{}]",
        batches.iter().map(one).collect::<Vec<_>>().join(" ")
    )
}
