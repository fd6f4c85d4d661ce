//! Test environment for scripts: the state machine, its log, producers that remember their ids and
//! epochs, and a worker.
//!
//! A script line has a verb, names, and `key=value` arguments. Its output lists the committed
//! records, the responses and the requested work. These verbs send a command:
//!
//! - `init p [again] [2pc]`: InitProducerId of the producer `p`; `again` sends its id and epoch.
//! - `add p t-0`, `verify p t-0`: adds or verifies partitions.
//! - `commit p`, `abort p`: EndTxn.
//! - `describe p`, `list`, `expire`, `version level=1`: administration.
//!
//! `id=`, `pid=`, `epoch=` and `tv=` override the transactional id, the producer id, the epoch and
//! the `transaction.version` of a request. The other verbs control the environment:
//!
//! - `append commits|holds|fails`, `release`: the result of writes.
//! - `markers p`, `ids come`: the result of requested work.
//! - `wait 100`, `restart`, `unload`, `config`: the time and the coordinator.
//! - `producer p`, `lose-response p`, `put p`: the memory of a producer, and its stored state.
//! - `state`, `log`: prints the state or the last record.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_base::ErrorCode;

use super::print;
use crate::records::Encoded;
use crate::script_tests::args::Args;
use crate::script_tests::{Stage, advance_to_next_timer, later};
use crate::transaction::command::*;
use crate::transaction::shard::{StateRecord, TransactionConfig, TransactionShard};
use crate::transaction::state::{
    EPOCH_BUMP_VERSION, NO_PRODUCER_ID, Partitions, State, Transaction,
};
use crate::{AfterCommit, Machine, Now, Outcome, Token};

const FIRST_COORDINATOR_EPOCH: i32 = 5;
const DEFAULT_TIMEOUT_MS: i32 = 60_000;

/// Sender of [`Command::NextWork`].
const WORKER: &str = "work";
/// Sender of the commands that no producer sends. Their [`Response::Done`] is not printed.
const ANONYMOUS: &str = "";

pub struct ScriptedCoordinator {
    pub(super) shard: TransactionShard,
    config: TransactionConfig,
    /// Finalized level of `transaction.version`.
    version: i16,
    coordinator_epoch: i32,
    now: Now,
    log: Vec<Encoded>,

    /// Producers by their name in the script.
    producers: BTreeMap<String, Producer>,
    pending: BTreeMap<Token, PendingRequest>,
    last_token: u64,
    last_producer_id: i64,

    append: Append,
    held: Vec<UncommittedWrite>,
    /// Markers that the state machine has requested, by transactional id.
    requested_markers: BTreeMap<Arc<str>, Markers>,
    /// Transactional ids for which the state machine has requested a producer id.
    requested_ids: Vec<Arc<str>>,
    /// Output of the current script line.
    output: Vec<String>,
}

/// A command that has no response yet.
struct PendingRequest {
    /// The name in the script line, [`WORKER`] or [`ANONYMOUS`].
    sender: String,
    command: Command,
}

/// Records that are appended but not committed, with the responses and the action that wait for the
/// commit.
struct UncommittedWrite {
    records: Vec<StateRecord>,
    delayed_responses: Vec<(Token, Response)>,
    then: AfterCommit<TransactionShard>,
}

#[derive(Clone)]
struct Producer {
    transactional_id: String,
    id: i64,
    epoch: i16,
}

#[derive(Clone, Copy)]
enum Append {
    Commits,
    Fails(ErrorCode),
    /// Appended records are not committed until the script calls `release`.
    Holds,
}

impl Stage for ScriptedCoordinator {
    fn new() -> Self {
        let config = TransactionConfig::default();
        let mut world = Self {
            shard: TransactionShard::new(
                Arc::new(config.clone()),
                FIRST_COORDINATOR_EPOCH,
                EPOCH_BUMP_VERSION,
            ),
            config,
            version: EPOCH_BUMP_VERSION,
            coordinator_epoch: FIRST_COORDINATOR_EPOCH,
            now: Now {
                wall_ms: 1_000_000,
                uptime_ms: 0,
            },
            log: Vec::new(),
            producers: BTreeMap::new(),
            pending: BTreeMap::new(),
            last_token: 0,
            last_producer_id: 0,
            append: Append::Commits,
            held: Vec::new(),
            requested_markers: BTreeMap::new(),
            requested_ids: Vec::new(),
            output: Vec::new(),
        };
        world.wait_for_work();
        world
    }

    fn run(&mut self, line: &str) -> Vec<String> {
        let args = Args::parse(line);
        match args.verb {
            "wait" => self.wait(args.name().parse().expect("milliseconds")),
            "restart" => self.restart(),
            "unload" => {
                let responses = self.shard.unloaded();
                self.respond(responses);
            }
            "append" => self.append = append_mode(&args),
            "release" => self.release(),
            "markers" => self.report_markers(&args),
            "ids" if args.name() == "come" => self.answer_id_requests(ErrorCode::None),
            "ids" => self.answer_id_requests(ErrorCode::CoordinatorNotAvailable),
            "state" => self.output.extend(print::state(&self.shard)),
            "log" => self.print_last_record(),
            "producer" => self.set_producer(&args),
            "put" => self.load_record(&args),
            "config" => self.configure(&args),
            "lose-response" => self.lose_response(args.name()),
            _ => {
                let command = self.command(&args);
                self.submit(args.name(), command);
            }
        }

        std::mem::take(&mut self.output)
    }
}

impl ScriptedCoordinator {
    /// Executes a line of a random script, or skips it if its precondition does not hold. Random
    /// scripts use `markers-of` and `ids-if-requested` as the conditional forms of `markers` and
    /// `ids come`.
    pub fn run_if_possible(&mut self, line: &str) -> Vec<String> {
        let args = Args::parse(line);
        let has_requested_markers = self.requested_markers.contains_key(args.name());
        let is_initialized = self.producers.contains_key(args.name());

        match args.verb {
            "markers-of" if has_requested_markers => self.report_markers(&args),
            "markers-of" => {}
            "ids-if-requested" => self.answer_id_requests(ErrorCode::None),
            // A producer cannot repeat an id and an epoch that it has never received.
            "init" if args.names.contains(&"again") && !is_initialized => {}
            _ => return self.run(line),
        }
        std::mem::take(&mut self.output)
    }

    /// Returns the names of the clients with pending requests.
    pub fn waiting(&self) -> Vec<&str> {
        let senders = self.pending.values().map(|request| request.sender.as_str());
        senders.filter(|sender| *sender != WORKER).collect()
    }

    /// Converts a script line to the command that it sends.
    fn command(&mut self, args: &Args<'_>) -> Command {
        match args.verb {
            "init" => Command::InitProducerId(self.init_request(args)),
            "add" => Command::AddPartitions(self.partitions_request(args)),
            "verify" => Command::VerifyPartitions(self.partitions_request(args)),
            "commit" => Command::EndTransaction(self.end_request(args, true)),
            "abort" => Command::EndTransaction(self.end_request(args, false)),
            "describe" => Command::Describe(args.text("id", args.name())),
            "list" => self.list_command(args),
            "expire" => Command::ExpireIds,
            "version" => {
                self.version = args.number("level", 2);
                Command::SetVersion(self.version)
            }
            other => panic!("what is {other}?"),
        }
    }

    fn list_command(&mut self, args: &Args<'_>) -> Command {
        let ids = args
            .list("pids")
            .into_iter()
            .map(|id| id.parse().expect("id"));
        let filters = ListTransactions {
            states: args.list("states").into_iter().map(str::to_owned).collect(),
            producer_ids: ids.collect(),
            duration_ms: args.number("longer", -1),
        };

        let unknown = filters
            .unknown_states()
            .map(|state| format!("no state: {state}"));
        self.output.extend(unknown);
        Command::List(Arc::new(filters))
    }

    fn init_request(&self, args: &Args<'_>) -> InitProducerId {
        let known = self.producers.get(args.name());
        let expected = args.names.contains(&"again").then(|| {
            let known = known.expect("has begun before");
            (
                args.number("pid", known.id),
                args.number("epoch", known.epoch),
            )
        });
        let id = known.map_or(args.name(), |known| &known.transactional_id);
        InitProducerId {
            transactional_id: args.text("id", id),
            timeout_ms: args.number("timeout", DEFAULT_TIMEOUT_MS),
            expected,
            two_phase_commit: args.names.contains(&"2pc"),
            fresh_producer_id: None,
        }
    }

    fn partitions_request(&self, args: &Args<'_>) -> AddPartitions {
        let mut partitions = Partitions::new();
        for name in &args.names[1..] {
            let (topic, index) = name.rsplit_once('-').expect("topic-partition");
            let index = index.parse().expect("partition");
            partitions.entry(topic.into()).or_default().insert(index);
        }

        let producer = self.producer_of(args);
        AddPartitions {
            transactional_id: args.text("id", &producer.transactional_id),
            producer_id: args.number("pid", producer.id),
            producer_epoch: args.number("epoch", producer.epoch),
            partitions,
            client_version: self.client_version(args),
        }
    }

    fn end_request(&self, args: &Args<'_>, committed: bool) -> EndTransaction {
        let producer = self.producer_of(args);
        EndTransaction {
            transactional_id: args.text("id", &producer.transactional_id),
            producer_id: args.number("pid", producer.id),
            producer_epoch: args.number("epoch", producer.epoch),
            committed,
            client_version: self.client_version(args),
            fresh_producer_id: None,
        }
    }

    /// Returns the `transaction.version` of a request. Clients send either 0 or 2.
    fn client_version(&self, args: &Args<'_>) -> i16 {
        let default = if self.version >= EPOCH_BUMP_VERSION {
            EPOCH_BUMP_VERSION
        } else {
            0
        };
        args.number("tv", default)
    }

    /// Returns the producer of a script line, or one with an arbitrary id if it is not initialized.
    fn producer_of(&self, args: &Args<'_>) -> Producer {
        let unknown = Producer {
            transactional_id: args.name().to_owned(),
            id: 77,
            epoch: 0,
        };
        self.producers.get(args.name()).cloned().unwrap_or(unknown)
    }

    /// Sets the transactional id, the producer id and the epoch that a producer uses from now on.
    fn set_producer(&mut self, args: &Args<'_>) {
        let known = self.producer_of(args);
        let producer = Producer {
            transactional_id: args.text("id", &known.transactional_id),
            id: args.number("pid", known.id),
            epoch: args.number("epoch", known.epoch),
        };
        self.producers.insert(args.name().to_owned(), producer);
    }

    /// Loads a record that another coordinator might have written.
    fn load_record(&mut self, args: &Args<'_>) {
        self.set_producer(args);
        let producer = self.producer_of(args);

        let mut transaction = Transaction::new(
            producer.id,
            args.number("timeout", DEFAULT_TIMEOUT_MS),
            self.now.wall_ms,
        );
        transaction.previous_producer_id = producer.id;
        transaction.producer_epoch = producer.epoch;
        if args.get("state") == Some("Ongoing") {
            transaction.state = State::Ongoing;
            transaction.start_ms = self.now.wall_ms;
        }

        let record = StateRecord {
            transactional_id: args.name().into(),
            transaction: Some(transaction),
            value_version: 1,
        };

        self.log
            .push(TransactionShard::encode(&record).expect("encodes"));
        self.shard.replay(0, NO_PRODUCER_ID, record, self.now);
        self.shard.watch_timeout(&args.name().into(), self.now);
    }

    fn configure(&mut self, args: &Args<'_>) {
        self.config.two_phase_commit = args.names.contains(&"2pc");
        self.config.max_timeout_ms = args.number("max_timeout", self.config.max_timeout_ms);
        self.coordinator_epoch = args.number("epoch", self.coordinator_epoch);
        self.shard.config = Arc::new(self.config.clone());
        self.shard.is_replicated = args.names.contains(&"replicated");
    }

    /// Passes a command to the state machine. It stays pending until its response arrives.
    fn submit(&mut self, sender: &str, command: Command) {
        self.last_token += 1;
        let token = Token(self.last_token);
        let request = PendingRequest {
            sender: sender.to_owned(),
            command: command.clone(),
        };
        self.pending.insert(token, request);

        let outcome = self.shard.handle(command, token, self.now);
        self.apply_outcome(outcome);
    }

    /// Reports the results of the markers: `error=` applies to the named partitions, or to all.
    fn report_markers(&mut self, args: &Args<'_>) {
        let markers = self
            .requested_markers
            .remove(args.name())
            .expect("the state machine has requested markers");
        let error = args.get("error").map_or(ErrorCode::None, named_error);
        let named_partitions = &args.names[1..];

        let mut results = Vec::new();
        for (topic, indexes) in markers.partitions.iter() {
            for index in indexes {
                let name = format!("{topic}-{index}");
                let has_error =
                    named_partitions.is_empty() || named_partitions.contains(&name.as_str());
                let result = if has_error { error } else { ErrorCode::None };
                results.push((topic.clone(), *index, result));
            }
        }

        let written = MarkersWritten {
            transactional_id: markers.transactional_id,
            producer_id: markers.producer_id,
            producer_epoch: markers.producer_epoch,
            results,
        };
        self.submit(ANONYMOUS, Command::MarkersWritten(written));
    }

    /// Responds to the requests for producer ids of timed-out transactions, with an id or an error.
    fn answer_id_requests(&mut self, error: ErrorCode) {
        for id in std::mem::take(&mut self.requested_ids) {
            let producer_id = self.allocate_producer_id();
            let fetched = match error {
                ErrorCode::None => Ok(producer_id),
                error => Err(error),
            };
            self.submit(ANONYMOUS, Command::ProducerIdFetched(id, fetched));
        }
    }

    fn allocate_producer_id(&mut self) -> i64 {
        self.last_producer_id += 1;
        self.last_producer_id
    }

    fn wait_for_work(&mut self) {
        self.submit(WORKER, Command::NextWork);
    }

    /// Sends the immediate responses of an outcome, and appends its records in the current
    /// [`Append`] mode.
    fn apply_outcome(&mut self, outcome: Outcome<TransactionShard>) {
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
            self.output.push(print::record(&record));
            self.log
                .push(TransactionShard::encode(&record).expect("encodes"));
            if matches!(write.then, AfterCommit::Replay) {
                self.shard.replay(0, NO_PRODUCER_ID, record, self.now);
            }
        }

        self.resume(write.then, Ok(0));
        self.respond(write.delayed_responses);
    }

    fn resume(&mut self, then: AfterCommit<TransactionShard>, appended: Result<i64, ErrorCode>) {
        if let AfterCommit::Resume(transition) = then {
            let outcome = self.shard.resume(transition, appended, self.now);
            self.apply_outcome(outcome);
        }
    }

    fn release(&mut self) {
        self.append = Append::Commits;
        for write in std::mem::take(&mut self.held) {
            self.commit_write(write);
        }
    }

    /// Advances the clock, and handles each timer that expires in the meantime at its deadline.
    fn wait(&mut self, by_ms: i64) {
        let until = later(self.now, by_ms);
        while advance_to_next_timer(&self.shard, &mut self.now, until) {
            while let Some(outcome) = self.shard.expire(self.now) {
                self.apply_outcome(outcome);
            }
        }
        self.now = until;
    }

    /// Restarts the coordinator. Uncommitted records and markers in flight are lost.
    fn restart(&mut self) {
        self.held.clear();
        self.pending.clear();
        self.requested_markers.clear();

        self.coordinator_epoch += 1;
        let config = Arc::new(self.config.clone());
        self.shard = TransactionShard::new(config, self.coordinator_epoch, self.version)
            .replicated(self.shard.is_replicated);
        for encoded in &self.log {
            let record =
                TransactionShard::decode(&encoded.key, encoded.value.as_deref()).expect("decodes");
            self.shard.replay(0, NO_PRODUCER_ID, record, self.now);
        }

        let outcome = self.shard.loaded(self.now);
        self.apply_outcome(outcome);
        self.wait_for_work();
        // The retries of prepared transactions are due immediately.
        self.wait(0);
    }

    /// Prints the bytes of the last record.
    fn print_last_record(&mut self) {
        let last = self.log.last().expect("something is written");
        self.output.push(print::bytes(last));
    }

    /// Delivers responses to the senders of their requests.
    fn respond(&mut self, responses: Vec<(Token, Response)>) {
        for (token, response) in responses {
            let PendingRequest { sender, command } = self
                .pending
                .remove(&token)
                .expect("each request has one response");
            match response {
                Response::NeedsProducerId => self.resubmit_with_fresh_id(&sender, command),
                Response::Work(work) => self.accept_work(work),
                Response::Done if sender == ANONYMOUS => {}
                response => {
                    self.remember_producer(&sender, &command, &response);
                    self.output
                        .push(format!("{sender}: {}", print::response(&response)));
                }
            }
        }
    }

    /// Repeats a command with an unused producer id, as the runtime does.
    fn resubmit_with_fresh_id(&mut self, sender: &str, mut command: Command) {
        let producer_id = self.allocate_producer_id();
        match &mut command {
            Command::InitProducerId(request) => request.fresh_producer_id = Some(producer_id),
            Command::EndTransaction(request) => request.fresh_producer_id = Some(producer_id),
            other => panic!("{other:?} never needs an id"),
        }
        self.submit(sender, command);
    }

    /// Stores requested work until the script reports its result, and requests more.
    fn accept_work(&mut self, requested: Vec<Work>) {
        for work in requested {
            self.output.push(format!("work: {}", print::work(&work)));
            match work {
                Work::WriteMarkers(markers) => {
                    self.requested_markers
                        .insert(markers.transactional_id.clone(), markers);
                }
                Work::FetchProducerId(id) => self.requested_ids.push(id),
            }
        }
        self.wait_for_work();
    }

    /// Remembers the producer id and epoch of a response for the producer's next request.
    fn remember_producer(&mut self, name: &str, command: &Command, response: &Response) {
        let (id, epoch) = match response {
            Response::Initialized {
                producer_id,
                producer_epoch,
            }
            | Response::Ended {
                producer_id,
                producer_epoch,
            } if *producer_id >= 0 => (*producer_id, *producer_epoch),
            _ => return,
        };

        let transactional_id = match command {
            Command::InitProducerId(request) => request.transactional_id.clone(),
            Command::EndTransaction(request) => request.transactional_id.clone(),
            _ => return,
        };

        let producer = Producer {
            transactional_id,
            id,
            epoch,
        };
        self.producers.insert(name.to_owned(), producer);
    }

    /// Simulates a lost response: the producer does not receive its new epoch.
    fn lose_response(&mut self, name: &str) {
        let producer = self.producers.get_mut(name).expect("has begun");
        producer.epoch -= 1;
    }
}

fn append_mode(args: &Args<'_>) -> Append {
    match args.name() {
        "commits" => Append::Commits,
        "holds" => Append::Holds,
        "fails" => Append::Fails(
            args.get("error")
                .map_or(ErrorCode::CoordinatorNotAvailable, named_error),
        ),
        other => panic!("append {other}"),
    }
}

/// Looks up an error by its name, in a range that covers all of Kafka's error codes.
fn named_error(name: &str) -> ErrorCode {
    (-1..200)
        .filter_map(ErrorCode::from_code)
        .find(|error| error.name() == name)
        .unwrap_or_else(|| panic!("no error is called {name}"))
}
