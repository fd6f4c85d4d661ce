//! In-memory model of a correct broker with clients that lose requests and responses, and the
//! resulting history. The tests can give the broker one fault.
//!
//! Each choice advances one client by one step: it sends a request, the broker executes it, or the
//! client receives the response. A request that was lost on the way may arrive after its client has
//! given up.
//!
//! A history lists the clients' operations with their outcomes and logical times (ticks). Some
//! clients write unique values to the input partitions. The others copy these to the output
//! partitions in transactions. Each InitProducerId request starts a new incarnation of a producer,
//! and a zombie is a fenced incarnation.
//!
//! `roll` is the random number of a step. `roll.is_multiple_of(n)` holds in about one of `n` steps,
//! and shifts select other bits for further decisions.

use std::collections::{BTreeMap, VecDeque};

use crate::history::{
    Action, History, Isolation, Operation, Outcome, Partition, Poll, Producer, Send, TxnId, Value,
};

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
        world.step(scramble(*choice));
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

/// Number of input partitions, and of the clients that copy them.
const INPUTS: u32 = 2;
const PARTITIONS: u32 = 4;
const CLIENTS: u32 = 4;
const BATCH_RECORDS_MAX: u64 = 3;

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

struct Client {
    /// The input partition that this client copies; `None` for clients that write to the inputs.
    input: Option<Partition>,
    producer: Producer,
    /// Offset of the next input record to copy.
    position: i64,
    /// The remaining requests of the open transaction.
    plan: VecDeque<Action>,
    must_init: bool,
    pending: Option<Pending>,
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
        let client = |id: u32| Client {
            input: (id < INPUTS).then_some(id),
            producer: Producer { id, incarnation: 0 },
            position: 0,
            plan: VecDeque::new(),
            must_init: id < INPUTS,
            pending: None,
        };

        Self {
            tick: 0,
            broker: Broker::new(fault),
            clients: (0..CLIENTS).map(client).collect(),
            delayed: Vec::new(),
            history: History::default(),
            last_value: 0,
            last_txn: 0,
            last_producer_id: CLIENTS - 1,
        }
    }

    /// Advances one client. The low bits of `choice` select the client, and the others make all
    /// random decisions of the step.
    fn step(&mut self, choice: u64) {
        let client_index = (choice % u64::from(CLIENTS)) as usize;
        let roll = choice >> 8;
        self.tick += 1;

        if roll.is_multiple_of(7)
            && let Some(mut action) = self.delayed.pop()
        {
            self.broker.apply(&mut action);
        }

        match self.clients[client_index].pending.take() {
            Some(pending) => self.advance_request(client_index, pending, roll),
            None if roll.is_multiple_of(5) => self.poll(roll),
            None => {
                let action = self.next_action(client_index, roll);
                self.clients[client_index].pending = Some(Pending {
                    called: self.tick,
                    action,
                    response: None,
                });
            }
        }
    }

    /// Delivers the request to the broker or the response to the client, or loses it.
    fn advance_request(&mut self, client_index: usize, mut pending: Pending, roll: u64) {
        let is_lost = roll.is_multiple_of(10);
        if is_lost {
            if pending.response.is_none() {
                self.delayed.push(pending.action.clone());
            }
            self.complete(
                client_index,
                pending.called,
                pending.action,
                Outcome::Unknown,
            );
        } else if let Some(outcome) = pending.response {
            self.complete(client_index, pending.called, pending.action, outcome);
        } else {
            pending.response = Some(self.broker.apply(&mut pending.action));
            self.clients[client_index].pending = Some(pending);
        }
    }

    fn next_action(&mut self, client_index: usize, roll: u64) -> Action {
        let record_count = 1 + roll % BATCH_RECORDS_MAX;
        let values: Vec<Value> = (1..=record_count).map(|n| self.last_value + n).collect();
        self.last_value += BATCH_RECORDS_MAX;

        let client = &mut self.clients[client_index];
        let producer = client.producer;
        let Some(input) = client.input else {
            let partition = (roll >> 4) as u32 % INPUTS;
            return send(producer, None, partition, values, vec![]);
        };

        if client.must_init {
            client.producer.incarnation += 1;
            return Action::Init {
                producer: client.producer,
            };
        }
        if let Some(action) = client.plan.pop_front() {
            return action;
        }

        self.last_txn += 1;
        let txn = self.last_txn;
        // Sometimes the previous incarnation sends a batch to the first output partition.
        if roll.is_multiple_of(6) && producer.incarnation > 1 {
            let zombie = Producer {
                incarnation: producer.incarnation - 1,
                ..producer
            };
            return send(zombie, Some(txn), INPUTS, values, vec![]);
        }

        let commit = !roll.is_multiple_of(4);
        self.plan_transaction(client_index, input, txn, commit)
    }

    /// Plans a transaction that copies up to two input records, each to its own output partition.
    /// Returns its first request, which commits the offset.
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
        for (output, (offset, source)) in (INPUTS..PARTITIONS).zip(records) {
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

    /// Ends a client's operation and records it.
    fn complete(&mut self, client_index: usize, called: u64, action: Action, outcome: Outcome) {
        self.update_client(client_index, &action, outcome);
        let producer = self.clients[client_index].producer;
        let is_new_incarnation = outcome == Outcome::Ok && action == Action::Init { producer };
        self.record(called, action, outcome);

        // A new incarnation continues at the group's offset.
        let client = &mut self.clients[client_index];
        if is_new_incarnation && let Some(input) = client.input {
            let offset = self.broker.committed(input);
            client.position = offset.max(0);
            self.record_now(Action::Committed {
                partition: input,
                offset,
            });
        }
    }

    fn update_client(&mut self, client_index: usize, action: &Action, outcome: Outcome) {
        let client = &mut self.clients[client_index];
        let Some(input) = client.input else {
            // A writer that does not know the outcome of a batch continues with a new producer id.
            if outcome != Outcome::Ok {
                self.last_producer_id += 1;
                client.producer.id = self.last_producer_id;
            }
            return;
        };

        // The batch of a zombie does not affect the current incarnation.
        if matches!(action, Action::Send(send) if send.producer != client.producer) {
            return;
        }

        match (action, outcome) {
            (_, Outcome::Failed | Outcome::Unknown) => {
                client.must_init = true;
                client.plan.clear();
            }
            (Action::Init { .. }, Outcome::Ok) => {
                client.must_init = false;
                client.plan.clear();
            }
            (Action::End { commit: true, .. }, Outcome::Ok) => {
                client.position = self.broker.committed(input).max(0);
            }
            (_, Outcome::Ok) => {}
        }
    }

    /// Reads a random partition from a random offset.
    fn poll(&mut self, roll: u64) {
        let partition = (roll >> 4) as u32 % PARTITIONS;
        let isolation = [Isolation::Uncommitted, Isolation::Committed][(roll >> 12) as usize % 2];
        let end = self.broker.logs[partition as usize].len() as u64;
        let from = ((roll >> 16) % (end + 1)) as i64;

        let poll = self.broker.poll(partition, isolation, from, false);
        self.record_now(Action::Poll(poll));
    }

    fn record_now(&mut self, action: Action) {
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

            if self.clients[client_index].input.is_some() {
                self.tick += 1;
                self.clients[client_index].must_init = true;
                // With `must_init`, the action is an InitProducerId request for any roll.
                let mut init = self.next_action(client_index, 0);
                let outcome = self.broker.apply(&mut init);
                self.complete(client_index, self.tick, init, outcome);
            }
        }

        for partition in 0..PARTITIONS {
            for isolation in [Isolation::Uncommitted, Isolation::Committed] {
                let poll = self.broker.poll(partition, isolation, 0, true);
                self.record_now(Action::Poll(poll));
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

struct Broker {
    fault: Fault,
    /// Number of executed requests. Some faults affect every fifth.
    applied: u64,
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
            applied: 0,
            logs: vec![Vec::new(); PARTITIONS as usize],
            incarnations: BTreeMap::new(),
            open: BTreeMap::new(),
            ended: BTreeMap::new(),
            offsets: BTreeMap::new(),
        }
    }

    /// Executes a request, and stores the offset of a batch in `action`.
    fn apply(&mut self, action: &mut Action) -> Outcome {
        self.applied += 1;

        match action {
            Action::Init { producer } => self.init(*producer),
            Action::Send(send) => self.send(send),
            Action::CommitOffset {
                producer,
                txn,
                partition,
                offset,
            } => {
                let Some(open) = self.open_txn(*producer, *txn) else {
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
                if self.open_txn(*producer, *txn).is_none() {
                    return Outcome::Failed;
                }
                self.end_txn(producer.id, *commit);
                Outcome::Ok
            }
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
        self.end_txn(producer.id, false);
        Outcome::Ok
    }

    fn send(&mut self, send: &mut Send) -> Outcome {
        if let Some(txn) = send.txn
            && self.fault != Fault::LetsZombiesWrite
            && self.open_txn(send.producer, txn).is_none()
        {
            return Outcome::Failed;
        }

        let copies = match self.fault {
            Fault::LosesAcknowledged if self.applied.is_multiple_of(5) => 0,
            Fault::WritesTwice if self.applied.is_multiple_of(5) => 2,
            _ => 1,
        };

        let log = &mut self.logs[send.partition as usize];
        send.offset = Some(log.len() as i64);
        let txn = send.txn;
        for _ in 0..copies {
            log.extend(
                send.values
                    .iter()
                    .map(|&value| Entry::Record { value, txn }),
            );
        }
        Outcome::Ok
    }

    /// Returns the open transaction of the producer, unless it is fenced. The first request opens
    /// the transaction.
    fn open_txn(&mut self, producer: Producer, txn: TxnId) -> Option<&mut OpenTxn> {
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

    fn poll(&self, partition: Partition, isolation: Isolation, from: i64, is_final: bool) -> Poll {
        Poll {
            isolation,
            partition,
            from,
            is_final,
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
