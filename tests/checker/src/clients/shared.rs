//! State that the workers of a run share: the tick counter, the history, unique numbers and the
//! random generator.
//!
//! The workers are the concurrent clients of the checker. The history lists their operations, each
//! with the ticks of a logical clock at its start and its end. When the run is over, the workers
//! stop, and final reads fetch each partition to its end.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use kafka_protocol::messages::{GroupId, TopicName};
use kafka_protocol::protocol::StrBytes;
use tokio::time::Instant;

use crate::history::{Action, History, Operation, Outcome, Partition};

use super::run::Options;

/// Number of input partitions. They come first in the history's numbering of partitions.
pub const INPUTS: Partition = 3;
/// Number of output partitions, to which the inputs are copied.
pub const OUTPUTS: Partition = 3;

/// Handle to the state of a run.
#[derive(Clone)]
pub struct Shared(Rc<Inner>);

struct Inner {
    bootstrap: Vec<String>,
    replicas: i16,
    temporary_damage: bool,
    old_transactions: bool,
    pause: Duration,
    /// Name of the run, which distinguishes its topics from those of other runs.
    name: String,

    /// When the workers stop. It moves earlier if the stop file appears.
    stop_at: Cell<Instant>,
    stop_file: Option<PathBuf>,
    /// Time from `stop_at` to the final deadline.
    patience: Duration,

    ticks: Cell<u64>,
    numbers: Cell<u64>,
    random_state: Cell<u64>,

    history: RefCell<History>,
    /// The newest leader epoch seen by any worker, by partition.
    epochs: RefCell<BTreeMap<Partition, i32>>,
    errors: RefCell<Errors>,
}

/// Number of responses by API key and error code.
pub type Errors = BTreeMap<(i16, i16), usize>;

impl Shared {
    pub fn new(options: &Options) -> Self {
        let stop_at = Instant::now() + Duration::from_secs(options.seconds);
        Self(Rc::new(Inner {
            bootstrap: options.bootstrap.split(',').map(str::to_owned).collect(),
            replicas: options.replicas,
            temporary_damage: options.temporary_damage,
            old_transactions: options.old_transactions,
            pause: Duration::from_millis(options.pause_ms),
            name: options.name.clone(),
            stop_at: Cell::new(stop_at),
            stop_file: options.stop_file.clone(),
            patience: Duration::from_secs(options.patience),
            ticks: Cell::new(0),
            numbers: Cell::new(0),
            random_state: Cell::new(options.seed),
            history: RefCell::default(),
            epochs: RefCell::default(),
            errors: RefCell::default(),
        }))
    }

    /// Returns the address of a random bootstrap server.
    pub fn any_bootstrap(&self) -> &str {
        match self.0.bootstrap.as_slice() {
            [only] => only,
            addresses => self.random_item(addresses).map_or("", String::as_str),
        }
    }

    pub fn replicas(&self) -> i16 {
        self.0.replicas
    }

    /// Returns whether a consumer may find a damaged batch.
    pub fn expects_damage(&self) -> bool {
        self.0.temporary_damage
    }

    /// Returns whether there are several nodes, so that leaders and coordinators can move.
    pub fn is_cluster(&self) -> bool {
        self.0.replicas > 1 || self.0.bootstrap.len() > 1
    }

    /// Returns whether the cluster supports only the transaction protocol from before KIP-890.
    pub fn has_old_transactions(&self) -> bool {
        self.0.old_transactions
    }

    /// Returns the time between two requests of a worker.
    pub fn pause(&self) -> Duration {
        self.0.pause
    }

    /// Records a leader epoch, and returns the newest one that any worker has seen for the
    /// partition.
    pub fn record_leader_epoch(&self, partition: Partition, leader_epoch: i32) -> i32 {
        let mut epochs = self.0.epochs.borrow_mut();
        let newest = epochs.entry(partition).or_insert(leader_epoch);
        *newest = leader_epoch.max(*newest);
        *newest
    }

    pub fn count_error(&self, api_key: i16, error: i16) {
        if error != 0 {
            let mut errors = self.0.errors.borrow_mut();
            *errors.entry((api_key, error)).or_default() += 1;
        }
    }

    /// Looks for the stop file, which ends the time of the workers and so moves the final deadline
    /// earlier. Returns whether that time is up; workers then start nothing new.
    pub fn poll_stop(&self) -> bool {
        let now = Instant::now();
        if now < self.0.stop_at.get() && self.stop_file_exists() {
            self.0.stop_at.set(now);
        }
        now >= self.0.stop_at.get()
    }

    fn stop_file_exists(&self) -> bool {
        self.0.stop_file.as_ref().is_some_and(|file| file.exists())
    }

    /// Time by which the broker, which is no longer killed, must have completed and answered
    /// everything.
    pub fn final_deadline(&self) -> Instant {
        self.0.stop_at.get() + self.0.patience
    }

    /// Advances the logical clock that orders the operations, and returns its time.
    pub fn tick(&self) -> u64 {
        next(&self.0.ticks)
    }

    /// Returns a number that is unique in the run, for values, transactions and producers.
    pub fn number(&self) -> u64 {
        next(&self.0.numbers)
    }

    /// Returns a reproducible pseudorandom number below `limit` (splitmix64).
    pub fn random_below(&self, limit: u64) -> u64 {
        let state = self
            .0
            .random_state
            .get()
            .wrapping_add(0x9e37_79b9_7f4a_7c15);
        self.0.random_state.set(state);

        let bits = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (bits ^ (bits >> 31)) % limit.max(1)
    }

    /// Returns `true` with a probability of `1 / n`.
    pub fn one_in(&self, n: u64) -> bool {
        self.random_below(n) == 0
    }

    pub fn random_index(&self, len: usize) -> usize {
        self.random_below(len as u64) as usize
    }

    pub fn random_item<'a, T>(&self, items: &'a [T]) -> Option<&'a T> {
        items.get(self.random_index(items.len()))
    }

    pub fn random_partition(&self) -> Partition {
        self.random_below(u64::from(INPUTS + OUTPUTS)) as Partition
    }

    pub fn random_input(&self) -> Partition {
        self.random_below(u64::from(INPUTS)) as Partition
    }

    pub fn random_output(&self) -> Partition {
        INPUTS + self.random_below(u64::from(OUTPUTS)) as Partition
    }

    /// Adds an operation that ends now to the history.
    pub fn record(&self, called: u64, action: Action, outcome: Outcome) {
        let operation = self.complete(called, action, outcome);
        self.add_to_history([operation]);
    }

    /// Returns an operation that ends now, without adding it to the history. The caller decides
    /// later whether to add it.
    pub fn complete(&self, called: u64, action: Action, outcome: Outcome) -> Operation {
        Operation {
            called,
            done: self.tick(),
            action,
            outcome,
        }
    }

    pub fn add_to_history(&self, operations: impl IntoIterator<Item = Operation>) {
        self.0.history.borrow_mut().operations.extend(operations);
    }

    pub fn into_history(self) -> (History, Errors) {
        (self.0.history.take(), self.0.errors.take())
    }

    pub fn group(&self) -> GroupId {
        GroupId(self.prefixed("group"))
    }

    /// Returns the name of a topic, group or transactional id, prefixed with the name of the run.
    pub fn prefixed(&self, suffix: &str) -> StrBytes {
        StrBytes::from_string(format!("{}-{suffix}", self.0.name))
    }

    /// Returns the topic of a partition and its index in that topic.
    pub fn topic_partition(&self, partition: Partition) -> (TopicName, i32) {
        let (topic, index) = if partition < INPUTS {
            ("in", partition)
        } else {
            ("out", partition - INPUTS)
        };
        (TopicName(self.prefixed(topic)), index.cast_signed())
    }
}

fn next(counter: &Cell<u64>) -> u64 {
    counter.set(counter.get() + 1);
    counter.get()
}
