//! In-memory model of a correct broker with clients that lose requests and responses, and the
//! resulting history. The tests can give the broker one fault.
//!
//! Each choice advances one client by one step: it sends a request, the broker executes it, or the
//! client receives the response. A request that was lost on the way may arrive after its client has
//! given up.
//!
//! A history lists the clients' operations with their outcomes and logical times (ticks). There are
//! two kinds of clients:
//!
//! - A *writer* sends unique values to the input partitions, without transactions.
//! - A *copier* copies one input partition to the output partitions. Each of its transactions
//!   commits the input offset, sends the copies, and ends. After a failure, the copier starts a new
//!   incarnation with InitProducerId. This fences the previous one, which is then a *zombie*.

use std::collections::{BTreeMap, VecDeque};

use crate::history::{
    Action, History, Isolation, Operation, Outcome, Partition, Poll, Producer, Send, TxnId, Value,
};

/// A defect of the broker that the judge must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    None,
    LosesAcknowledged,
    WritesTwice,
    ShowsAborted,
    TearsCommits,
    LetsZombiesWrite,
    KeepsAbortedOffsets,
}

/// Runs the model for one step per choice, and returns the history with its final reads.
pub fn run(choices: &[u64], fault: Fault) -> History {
    let mut world = World::new(fault);
    for choice in choices {
        world.step(&Decisions::new(scramble(*choice)));
    }
    world.finish()
}

/// Mixes the bits of a number, so that small or consecutive numbers give unrelated choices.
pub fn scramble(number: u64) -> u64 {
    let bits = number
        .wrapping_add(0x9e37_79b9_7f4a_7c15)
        .wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits ^ (bits >> 29)
}

/// Number of input partitions, and of copiers. The inputs are numbered before the outputs.
const INPUTS: u32 = 2;
const FIRST_OUTPUT: Partition = INPUTS;
const PARTITIONS: u32 = 4;
const CLIENTS: u32 = 4;
const BATCH_RECORDS_MAX: u64 = 3;

/// The random decisions of one step. A step uses only those that apply to the state of its client.
struct Decisions {
    client_index: usize,
    /// Whether a delayed request reaches the broker first.
    delivers_delayed_request: bool,
    /// Whether the request or the response that is in flight gets lost.
    loses_message: bool,

    /// Whether an idle client polls instead of sending its next request.
    polls: bool,
    poll_partition: Partition,
    poll_isolation: Isolation,
    /// An arbitrary number, which is reduced to an offset of the polled partition.
    poll_offset_seed: u64,

    /// Size of the batch of a writer or a zombie.
    record_count: u64,
    writer_partition: Partition,
    /// Whether a copier lets its zombie send a batch instead of beginning a transaction.
    zombie_sends: bool,
    /// Whether a new transaction will be committed or aborted.
    commits: bool,
}

impl Decisions {
    /// Derives all decisions from one random number. The shifts select different parts of it.
    fn new(random: u64) -> Self {
        let bits = random >> 8;
        let one_in = |n: u64| bits.is_multiple_of(n);
        let partition_bits = (bits >> 4) as u32;
        let poll_isolation = if (bits >> 12).is_multiple_of(2) {
            Isolation::Uncommitted
        } else {
            Isolation::Committed
        };

        Self {
            client_index: (random % u64::from(CLIENTS)) as usize,
            delivers_delayed_request: one_in(7),
            loses_message: one_in(10),
            polls: one_in(5),
            poll_partition: partition_bits % PARTITIONS,
            poll_isolation,
            poll_offset_seed: bits >> 16,
            record_count: 1 + bits % BATCH_RECORDS_MAX,
            writer_partition: partition_bits % INPUTS,
            zombie_sends: one_in(6),
            commits: !one_in(4),
        }
    }
}

/// The broker, its clients, and the network between them.
struct World {
    tick: u64,
    broker: Broker,
    clients: Vec<Client>,
    /// Requests that are still on their way, although their clients have given up.
    delayed: Vec<Action>,
    history: History,

    last_value: Value,
    last_txn: TxnId,
    last_producer_id: u32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Writer,
    Copier { input: Partition },
}

struct Client {
    role: Role,
    producer: Producer,
    pending: Option<Pending>,

    // Only copiers use the remaining fields.
    /// Offset of the next input record to copy.
    position: i64,
    /// The remaining requests of the open transaction.
    plan: VecDeque<Action>,
    /// Whether the next request must be InitProducerId.
    must_init: bool,
}

impl Client {
    fn new(id: u32) -> Self {
        let role = if id < INPUTS {
            Role::Copier { input: id }
        } else {
            Role::Writer
        };

        Self {
            role,
            producer: Producer { id, incarnation: 0 },
            pending: None,
            position: 0,
            plan: VecDeque::new(),
            must_init: role != Role::Writer,
        }
    }

    /// Starts the next incarnation, and returns its InitProducerId request.
    fn start_incarnation(&mut self) -> Action {
        self.producer.incarnation += 1;
        Action::Init {
            producer: self.producer,
        }
    }
}

/// A request in flight.
struct Pending {
    called: u64,
    action: Action,
    /// `None` until the broker has executed the request.
    response: Option<Outcome>,
}

impl World {
    fn new(fault: Fault) -> Self {
        Self {
            tick: 0,
            broker: Broker::new(fault),
            clients: (0..CLIENTS).map(Client::new).collect(),
            delayed: Vec::new(),
            history: History::default(),
            last_value: 0,
            last_txn: 0,
            last_producer_id: CLIENTS - 1,
        }
    }

    /// Advances the request of one client, or lets the client start a new one.
    fn step(&mut self, decisions: &Decisions) {
        let client_index = decisions.client_index;
        self.tick += 1;

        if decisions.delivers_delayed_request {
            self.deliver_delayed_request();
        }

        match self.clients[client_index].pending.take() {
            Some(pending) if decisions.loses_message => self.lose_message(client_index, pending),
            Some(pending) => self.deliver_message(client_index, pending),
            None if decisions.polls => self.poll(decisions),
            None => self.start_request(decisions),
        }
    }

    fn deliver_delayed_request(&mut self) {
        if let Some(mut action) = self.delayed.pop() {
            self.broker.apply(&mut action);
        }
    }

    /// Lets the client give up. A request that the broker has not executed yet may arrive later.
    fn lose_message(&mut self, client_index: usize, pending: Pending) {
        if pending.response.is_none() {
            self.delayed.push(pending.action.clone());
        }
        self.complete(
            client_index,
            pending.called,
            pending.action,
            Outcome::Unknown,
        );
    }

    /// Delivers the request to the broker, or its response to the client.
    fn deliver_message(&mut self, client_index: usize, mut pending: Pending) {
        match pending.response {
            None => {
                pending.response = Some(self.broker.apply(&mut pending.action));
                self.clients[client_index].pending = Some(pending);
            }
            Some(outcome) => self.complete(client_index, pending.called, pending.action, outcome),
        }
    }

    fn start_request(&mut self, decisions: &Decisions) {
        let client_index = decisions.client_index;
        let values = self.new_values(decisions.record_count);

        let action = match self.clients[client_index].role {
            Role::Writer => {
                let producer = self.clients[client_index].producer;
                send(producer, None, decisions.writer_partition, values, vec![])
            }
            Role::Copier { input } => self.next_copier_request(decisions, input, values),
        };

        self.clients[client_index].pending = Some(Pending {
            called: self.tick,
            action,
            response: None,
        });
    }

    /// Returns `count` values that are unique in the history.
    fn new_values(&mut self, count: u64) -> Vec<Value> {
        let first = self.last_value + 1;
        self.last_value += BATCH_RECORDS_MAX;
        (first..first + count).collect()
    }

    /// Returns the next request of a copier, or a batch of its zombie with `zombie_values`.
    fn next_copier_request(
        &mut self,
        decisions: &Decisions,
        input: Partition,
        zombie_values: Vec<Value>,
    ) -> Action {
        let client = &mut self.clients[decisions.client_index];
        if client.must_init {
            return client.start_incarnation();
        }
        if let Some(action) = client.plan.pop_front() {
            return action;
        }

        self.last_txn += 1;
        let txn = self.last_txn;

        let has_zombie = client.producer.incarnation > 1;
        if has_zombie && decisions.zombie_sends {
            let zombie = Producer {
                incarnation: client.producer.incarnation - 1,
                ..client.producer
            };
            return send(zombie, Some(txn), FIRST_OUTPUT, zombie_values, vec![]);
        }

        self.plan_transaction(decisions.client_index, input, txn, decisions.commits)
    }

    /// Plans a transaction that copies up to two input records, each to its own output partition.
    ///
    /// The first request commits the input offset, and is returned. The batches and the EndTxn
    /// request follow it, and are queued in the plan of the client.
    fn plan_transaction(
        &mut self,
        client_index: usize,
        input: Partition,
        txn: TxnId,
        commit: bool,
    ) -> Action {
        let client = &mut self.clients[client_index];
        let producer = client.producer;
        let records = self
            .broker
            .read(input, Isolation::Committed, client.position);

        let mut next_offset = client.position;
        for (output, (offset, source)) in (FIRST_OUTPUT..PARTITIONS).zip(records) {
            self.last_value += 1;
            let copy = send(
                producer,
                Some(txn),
                output,
                vec![self.last_value],
                vec![source],
            );
            client.plan.push_back(copy);
            next_offset = offset + 1;
        }
        client.plan.push_back(Action::End {
            producer,
            txn,
            commit,
        });

        Action::CommitOffset {
            producer,
            txn,
            partition: input,
            offset: next_offset,
        }
    }

    /// Records the end of a client's operation, and lets the client react to its outcome.
    fn complete(&mut self, client_index: usize, called: u64, action: Action, outcome: Outcome) {
        self.record(called, action.clone(), outcome);

        match self.clients[client_index].role {
            Role::Writer => self.update_writer(client_index, outcome),
            Role::Copier { input } => self.update_copier(client_index, input, &action, outcome),
        }
    }

    /// A writer continues with a new producer id unless its batch was acknowledged.
    fn update_writer(&mut self, client_index: usize, outcome: Outcome) {
        if outcome != Outcome::Ok {
            self.last_producer_id += 1;
            self.clients[client_index].producer.id = self.last_producer_id;
        }
    }

    fn update_copier(
        &mut self,
        client_index: usize,
        input: Partition,
        action: &Action,
        outcome: Outcome,
    ) {
        let client = &mut self.clients[client_index];

        // The batch of a zombie does not affect the current incarnation.
        if matches!(action, Action::Send(send) if send.producer != client.producer) {
            return;
        }

        if outcome != Outcome::Ok {
            client.must_init = true;
            client.plan.clear();
            return;
        }

        // The group's offset is -1 if it has none.
        let offset = self.broker.committed(input);
        match action {
            // A new incarnation reads the group's offset and continues there.
            Action::Init { .. } => {
                client.must_init = false;
                client.plan.clear();
                client.position = offset.max(0);
                self.record_read(Action::Committed {
                    partition: input,
                    offset,
                });
            }
            Action::End { commit: true, .. } => client.position = offset.max(0),
            _ => {}
        }
    }

    /// Reads a random partition from a random offset.
    fn poll(&mut self, decisions: &Decisions) {
        let partition = decisions.poll_partition;
        let end_offset = self.broker.logs[partition as usize].len() as u64;
        let from = (decisions.poll_offset_seed % (end_offset + 1)) as i64;

        let poll = self.broker.poll(partition, decisions.poll_isolation, from);
        self.record_read(Action::Poll(poll));
    }

    /// Records a read. In the model, reads always succeed and do not overlap with each other.
    fn record_read(&mut self, action: Action) {
        self.tick += 1;
        let called = self.tick;
        self.record(called, action, Outcome::Ok);
    }

    fn record(&mut self, called: u64, action: Action, outcome: Outcome) {
        self.tick += 1;
        self.history.operations.push(Operation {
            called,
            done: self.tick,
            action,
            outcome,
        });
    }

    /// Gives up the requests in flight, aborts the open transactions, and adds the final reads.
    fn finish(mut self) -> History {
        for client_index in 0..self.clients.len() {
            if let Some(pending) = self.clients[client_index].pending.take() {
                self.complete(
                    client_index,
                    pending.called,
                    pending.action,
                    Outcome::Unknown,
                );
            }

            // A new incarnation of a copier aborts the open transaction of the previous one.
            if self.clients[client_index].role != Role::Writer {
                self.tick += 1;
                let mut init = self.clients[client_index].start_incarnation();
                let outcome = self.broker.apply(&mut init);
                self.complete(client_index, self.tick, init, outcome);
            }
        }

        for partition in 0..PARTITIONS {
            for isolation in [Isolation::Uncommitted, Isolation::Committed] {
                let mut poll = self.broker.poll(partition, isolation, 0);
                poll.is_final = true;
                self.record_read(Action::Poll(poll));
            }
        }
        self.history
    }
}

fn send(
    producer: Producer,
    txn: Option<TxnId>,
    partition: Partition,
    values: Vec<Value>,
    sources: Vec<Value>,
) -> Action {
    Action::Send(Send {
        producer,
        txn,
        partition,
        values,
        sources,
        offset: None,
    })
}

/// A single node that is the leader of all partitions and the coordinator of all clients.
struct Broker {
    fault: Fault,
    /// Number of executed requests. Some faults affect every fifth.
    request_count: u64,
    /// Contents of each partition.
    logs: Vec<Vec<Entry>>,
    /// Current incarnation by producer id.
    incarnations: BTreeMap<u32, u32>,
    /// Open transaction by producer id.
    open: BTreeMap<u32, OpenTxn>,
    /// Ended transactions, and whether they are committed.
    ended: BTreeMap<TxnId, bool>,
    /// The group's committed offsets.
    offsets: BTreeMap<Partition, i64>,
}

#[derive(Clone, Copy)]
enum Entry {
    Record { value: Value, txn: Option<TxnId> },
    Marker,
}

impl Entry {
    fn txn(self) -> Option<TxnId> {
        match self {
            Self::Record { txn, .. } => txn,
            Self::Marker => None,
        }
    }
}

struct OpenTxn {
    txn: TxnId,
    offsets: Vec<(Partition, i64)>,
}

impl Broker {
    fn new(fault: Fault) -> Self {
        Self {
            fault,
            request_count: 0,
            logs: vec![Vec::new(); PARTITIONS as usize],
            incarnations: BTreeMap::new(),
            open: BTreeMap::new(),
            ended: BTreeMap::new(),
            offsets: BTreeMap::new(),
        }
    }

    /// Executes a request, and stores the offset of a batch in `action`.
    fn apply(&mut self, action: &mut Action) -> Outcome {
        self.request_count += 1;

        match action {
            Action::Init { producer } => self.init(*producer),
            Action::Send(send) => self.send(send),
            Action::CommitOffset {
                producer,
                txn,
                partition,
                offset,
            } => {
                let Some(open) = self.join_txn(*producer, *txn) else {
                    return Outcome::Failed;
                };
                open.offsets.push((*partition, *offset));
                Outcome::Ok
            }
            Action::End {
                producer,
                txn,
                commit,
            } => {
                let open = self.join_txn(*producer, *txn);
                if open.is_none() {
                    return Outcome::Failed;
                }
                self.end_txn(producer.id, *commit);
                Outcome::Ok
            }
            // The clients of the model do not send these as requests.
            Action::Poll(_)
            | Action::Latest { .. }
            | Action::Committed { .. }
            | Action::SetOffset { .. } => Outcome::Failed,
        }
    }

    /// Fences the earlier incarnations and aborts their open transaction.
    fn init(&mut self, producer: Producer) -> Outcome {
        let current = self.incarnations.entry(producer.id).or_default();
        if *current >= producer.incarnation {
            return Outcome::Failed;
        }

        *current = producer.incarnation;
        let commit = false;
        self.end_txn(producer.id, commit);
        Outcome::Ok
    }

    fn send(&mut self, send: &mut Send) -> Outcome {
        let checks_transactions = self.fault != Fault::LetsZombiesWrite;
        if checks_transactions && let Some(txn) = send.txn {
            let open = self.join_txn(send.producer, txn);
            if open.is_none() {
                return Outcome::Failed;
            }
        }

        let is_fifth_request = self.request_count.is_multiple_of(5);
        let append_count = match self.fault {
            Fault::LosesAcknowledged if is_fifth_request => 0,
            Fault::WritesTwice if is_fifth_request => 2,
            _ => 1,
        };

        let log = &mut self.logs[send.partition as usize];
        send.offset = Some(log.len() as i64);
        let txn = send.txn;
        for _ in 0..append_count {
            log.extend(
                send.values
                    .iter()
                    .map(|&value| Entry::Record { value, txn }),
            );
        }
        Outcome::Ok
    }

    /// Returns the transaction of a request, and opens it if this is its first request. Returns
    /// `None` if the producer is fenced, has ended the transaction, or has another one open.
    fn join_txn(&mut self, producer: Producer, txn: TxnId) -> Option<&mut OpenTxn> {
        let is_fenced = self.incarnations.get(&producer.id) != Some(&producer.incarnation);
        if is_fenced || self.ended.contains_key(&txn) {
            return None;
        }

        let open = self.open.entry(producer.id).or_insert(OpenTxn {
            txn,
            offsets: vec![],
        });
        (open.txn == txn).then_some(open)
    }

    fn end_txn(&mut self, producer_id: u32, commit: bool) {
        let Some(open) = self.open.remove(&producer_id) else {
            return;
        };

        for log in &mut self.logs {
            if log.iter().any(|entry| entry.txn() == Some(open.txn)) {
                log.push(Entry::Marker);
            }
        }
        self.ended.insert(open.txn, commit);

        if commit || self.fault == Fault::KeepsAbortedOffsets {
            self.offsets.extend(open.offsets);
        }
    }

    fn committed(&self, partition: Partition) -> i64 {
        self.offsets.get(&partition).copied().unwrap_or(-1)
    }

    fn poll(&self, partition: Partition, isolation: Isolation, from: i64) -> Poll {
        Poll {
            isolation,
            partition,
            from,
            is_final: false,
            leader_epoch: None,
            high_watermark: self.logs[partition as usize].len() as i64,
            last_stable_offset: self.last_stable_offset(partition),
            records: self.read(partition, isolation, from),
        }
    }

    fn last_stable_offset(&self, partition: Partition) -> i64 {
        let log = &self.logs[partition as usize];
        let is_open = |entry: &Entry| {
            entry
                .txn()
                .is_some_and(|txn| !self.ended.contains_key(&txn))
        };
        log.iter().position(is_open).unwrap_or(log.len()) as i64
    }

    fn read(&self, partition: Partition, isolation: Isolation, from: i64) -> Vec<(i64, Value)> {
        let log = &self.logs[partition as usize];
        let end = match isolation {
            Isolation::Committed => self.last_stable_offset(partition),
            Isolation::Uncommitted => log.len() as i64,
        };

        let mut records = Vec::new();
        for offset in from..end {
            let Entry::Record { value, txn } = log[offset as usize] else {
                continue;
            };
            if isolation == Isolation::Uncommitted || self.appears_committed(partition, txn) {
                records.push((offset, value));
            }
        }
        records
    }

    /// Returns whether read_committed shows a record of this transaction.
    fn appears_committed(&self, partition: Partition, txn: Option<TxnId>) -> bool {
        let Some(txn) = txn else { return true };
        match self.fault {
            Fault::ShowsAborted => true,
            Fault::TearsCommits if partition == PARTITIONS - 1 => false,
            _ => self.ended.get(&txn) == Some(&true),
        }
    }
}
