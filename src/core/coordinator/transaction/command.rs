//! Commands and responses of the transaction coordinator.
//!
//! The coordinator is a state machine without I/O. Its *runtime* passes commands to it and sends
//! the responses. The state machine can neither write markers nor allocate producer ids, so the
//! runtime fetches such `Work` with `NextWork`, and passes each result back as a command.
//!
//! A producer id is *exhausted* when its 16-bit epoch cannot be incremented further. With
//! `transaction.version` 2 (KIP-890), the end of each transaction increments the epoch.

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_base::ErrorCode;

use super::state::Partitions;

/// A request of a client, or a message from the runtime of the coordinator.
#[derive(Clone, Debug)]
pub enum Command {
    InitProducerId(InitProducerId),
    /// The response is [`Response::Done`], or an error that applies to all partitions.
    AddPartitions(AddPartitions),
    /// Checks whether the partitions are part of the transaction; changes nothing.
    VerifyPartitions(AddPartitions),
    EndTransaction(EndTransaction),

    /// Describes the transactional id.
    Describe(String),
    /// Shared by all coordinator partitions instead of copied, because the filters may be as large
    /// as a request.
    List(Arc<ListTransactions>),

    /// Deletes transactional ids that have been idle for longer than the expiration time.
    ExpireIds,
    /// Finalized level of `transaction.version`.
    SetVersion(i16),

    /// Requests the next [`Work`]. The response is sent when there is some.
    NextWork,
    /// Result of [`Work::WriteMarkers`].
    MarkersWritten(MarkersWritten),
    /// Result of [`Work::FetchProducerId`].
    ProducerIdFetched(Arc<str>, Result<i64, ErrorCode>),
}

/// InitProducerId request of a transactional producer.
#[derive(Clone, Debug, Default)]
pub struct InitProducerId {
    pub transactional_id: String,
    pub timeout_ms: i32,
    /// Current id and epoch of the producer, if it wants to continue with them (KIP-360).
    pub expected: Option<(i64, i16)>,
    /// The producer takes part in a two-phase commit, so its transactions never time out (KIP-939).
    pub two_phase_commit: bool,
    /// An unused producer id, in case one is needed; see [`Response::NeedsProducerId`].
    pub fresh_producer_id: Option<i64>,
}

/// The part of an AddPartitionsToTxn request that belongs to one transaction.
#[derive(Clone, Debug, Default)]
pub struct AddPartitions {
    pub transactional_id: String,
    pub producer_id: i64,
    pub producer_epoch: i16,
    pub partitions: Partitions,
    /// The `transaction.version` of the client: 0 or 2.
    pub client_version: i16,
}

/// EndTxn request.
#[derive(Clone, Debug, Default)]
pub struct EndTransaction {
    pub transactional_id: String,
    pub producer_id: i64,
    pub producer_epoch: i16,
    /// `false` aborts the transaction.
    pub committed: bool,
    /// The `transaction.version` of the client: 0 or 2.
    pub client_version: i16,
    /// An unused producer id, in case the current one is exhausted. The caller sets it after
    /// `Response::NeedsProducerId`.
    pub fresh_producer_id: Option<i64>,
}

/// Filters of ListTransactions. A transaction must match all filters that are set.
#[derive(Clone, Debug)]
pub struct ListTransactions {
    pub states: BTreeSet<String>,
    pub producer_ids: BTreeSet<i64>,
    /// Selects transactions that have been running for longer than this; a negative value selects
    /// all.
    pub duration_ms: i64,
}

/// The responses of the partition leaders to [`Markers`].
#[derive(Clone, Debug)]
pub struct MarkersWritten {
    pub transactional_id: Arc<str>,
    pub producer_id: i64,
    pub producer_epoch: i16,
    /// Topic, partition and error code.
    pub results: Vec<(Arc<str>, i32, ErrorCode)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    Initialized {
        producer_id: i64,
        producer_epoch: i16,
    },
    /// The command must be repeated with an unused producer id.
    NeedsProducerId,
    /// Topic, partition and error code. TRANSACTION_ABORTABLE means that the partition is not part
    /// of the transaction.
    Verified(Vec<(Arc<str>, i32, ErrorCode)>),
    /// Producer id and epoch for the next transaction; -1 if the producer keeps its current ones.
    Ended {
        producer_id: i64,
        producer_epoch: i16,
    },
    Described(Description),
    Listed(Vec<ListedTransaction>),
    Work(Vec<Work>),
    Done,
    Failed(ErrorCode),
}

/// One transaction in a DescribeTransactions response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Description {
    pub transactional_id: String,
    pub state: &'static str,
    pub timeout_ms: i32,
    pub start_ms: i64,
    pub producer_id: i64,
    pub producer_epoch: i16,
    pub partitions: Arc<Partitions>,
}

/// One transaction in a ListTransactions response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedTransaction {
    pub transactional_id: String,
    pub producer_id: i64,
    pub state: &'static str,
}

/// Work to do outside of the state machine. Its result is passed back as a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Work {
    WriteMarkers(Markers),
    /// Get a new producer id for this transactional id. Its transaction timed out, and the epochs
    /// of the current producer id are exhausted.
    FetchProducerId(Arc<str>),
}

/// Transaction markers for the partitions that have not acknowledged the end of the transaction
/// yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Markers {
    pub transactional_id: Arc<str>,
    pub producer_id: i64,
    pub producer_epoch: i16,
    pub committed: bool,
    pub coordinator_epoch: i32,
    pub transaction_version: i16,
    pub partitions: Arc<Partitions>,
    /// Set if a power failure may have removed later transactions of the producer from the
    /// coordinator's log. A repeated commit marker could then commit one of those. A partition is
    /// therefore skipped if its last marker of this producer has at least this timestamp.
    pub written_since_ms: Option<i64>,
}
