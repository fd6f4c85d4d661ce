//! Verifies with the transaction coordinator that a partition belongs to a producer's open
//! transaction (KIP-890).
//!
//! The first batch of a transaction in a partition is appended only after the coordinator has
//! confirmed that the transaction is open and contains the partition. Without this check, a delayed
//! batch of a previous transaction would start a transaction that never ends, and consumers with
//! `read_committed` would be blocked at that offset forever.
//!
//! Partitions and the coordinator do not depend on each other. The code that starts the node
//! connects them through `TransactionVerifier`.

use std::future::Future;
use std::pin::Pin;

use ottla_base::{ErrorCode, TopicPartition};

/// Request to the transaction coordinator before the first batch is appended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifyTransaction {
    pub transactional_id: String,
    pub producer_id: i64,
    pub producer_epoch: i16,
    pub partitions: Vec<TopicPartition>,
    /// Whether missing partitions are added to the transaction, as producers with
    /// `transaction.version` 2 expect. Otherwise nothing is changed, and a missing partition is an
    /// error.
    pub adds_partitions: bool,
}

/// One error code of AddPartitionsToTxn for each partition, in the order of the request. If the
/// coordinator is unavailable, all partitions have the same code.
pub type Verifying = Pin<Box<dyn Future<Output = Vec<ErrorCode>> + Send>>;

/// Checks with the transaction coordinator that a transaction is open before records are appended
/// to it.
pub trait TransactionVerifier: Send + Sync {
    fn verify(&self, request: VerifyTransaction) -> Verifying;
}

/// [`TransactionVerifier`] of a node without a transaction coordinator. It returns
/// INVALID_TXN_STATE for every transaction, because none can be open.
pub struct NoTransactions;

impl TransactionVerifier for NoTransactions {
    fn verify(&self, request: VerifyTransaction) -> Verifying {
        let responses = vec![ErrorCode::InvalidTxnState; request.partitions.len()];
        Box::pin(std::future::ready(responses))
    }
}
