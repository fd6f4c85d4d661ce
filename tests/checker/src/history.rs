//! History of operations: which client sent which request, when, and with which outcome.
//!
//! Outcomes must be exact, because a wrong one causes false findings or hides real ones. `Failed`
//! means that the broker rejected the request or never received it. `Unknown` means that the
//! request was sent, and that there was no response or one that leaves the outcome open.
//!
//! Times are ticks: values of a logical clock that only orders the events. An incarnation of a
//! producer lasts from one InitProducerId request to the next. Some clients copy records from input
//! partitions to output partitions within transactions.

/// All operations of all clients, in any order. The times show whether one of two operations ended
/// before the other began, or whether they overlapped.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    pub operations: Vec<Operation>,
}

/// A request of a client, including its retries, and its outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// Tick before the request was sent. All clients share one tick counter.
    pub called: u64,
    /// Tick after the response arrived or the client gave up.
    pub done: u64,
    pub action: Action,
    pub outcome: Outcome,
}

/// What the client knows about the effect of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Outcome {
    Ok,
    /// The operation did not take effect and never will.
    Failed,
    /// The operation took effect, will take effect later, or never will.
    Unknown,
}

/// One incarnation of a producer. A later incarnation of the same id fences the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Producer {
    pub id: u32,
    pub incarnation: u32,
}

/// Unique in a history, so a value that is read twice was written twice.
pub type Value = u64;
/// Number of a transaction, unique in a history. It is not Kafka's transactional id.
pub type TxnId = u64;
/// Partition number that is unique in a history, across all topics.
pub type Partition = u32;

/// The `isolation.level` of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Isolation {
    Uncommitted,
    Committed,
}

/// The request of an operation, with the data that the response returned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// An InitProducerId request.
    Init {
        producer: Producer,
    },
    Send(Send),
    /// A TxnOffsetCommit request for the history's only group.
    CommitOffset {
        producer: Producer,
        txn: TxnId,
        partition: Partition,
        offset: i64,
    },
    /// An OffsetCommit request for that group, outside of transactions.
    SetOffset {
        partition: Partition,
        offset: i64,
    },
    /// An EndTxn request.
    End {
        producer: Producer,
        txn: TxnId,
        commit: bool,
    },
    Poll(Poll),
    /// A ListOffsets request for the end of a partition, sent to the leader of this epoch.
    Latest {
        partition: Partition,
        leader_epoch: i32,
        offset: i64,
    },
    /// An OffsetFetch request that waits for pending transactional offsets. The result is -1 if
    /// there is no committed offset.
    Committed {
        partition: Partition,
        offset: i64,
    },
}

/// One batch of an idempotent producer, retried with the same sequence number as long as that can
/// succeed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Send {
    pub producer: Producer,
    pub txn: Option<TxnId>,
    pub partition: Partition,
    pub values: Vec<Value>,
    /// For copied records, the input values from which they were copied, in the same order;
    /// otherwise empty.
    pub sources: Vec<Value>,
    /// Offset of the first value, if the broker returned it.
    pub offset: Option<i64>,
}

/// The records that a consumer fetched from one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Poll {
    pub isolation: Isolation,
    pub partition: Partition,
    /// The fetch offset.
    pub from: i64,
    /// Whether this is the final read of the whole partition, after all other operations.
    pub is_final: bool,
    /// Leader epoch of the partition; `None` on a single broker.
    pub leader_epoch: Option<i32>,
    pub high_watermark: i64,
    pub last_stable_offset: i64,
    /// Offset and value of each record.
    pub records: Vec<(i64, Value)>,
}
