//! Producer ids and transactions.
//!
//! [`Transactions`] holds the state of the current transaction. [`Core`] is the state that all
//! tasks of a producer share; its methods in this file send the requests to the transaction
//! coordinator.
//!
//! There are two protocols. In the *explicit* one, the producer sends AddPartitionsToTxn before it
//! writes to a partition. In the *implicit* one (KIP-890), the leader adds the partition, and the
//! coordinator bumps the producer epoch after each transaction.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, EndTxnRequest, InitProducerIdRequest,
    ProducerId, TopicName, TransactionalId,
};
use ottla_base::ErrorCode;
use ottla_storage::batch::control::EndTxn;
use ottla_wire::PeerRequest;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Core;
use crate::{ApiError, ClientError, CoordinatorKind, check, text};

/// Feature that selects the transaction protocol. With level 2 (KIP-890), partitions are added to a
/// transaction implicitly, and each transaction has its own producer epoch.
const FEATURE: &str = "transaction.version";
const IMPLICIT_LEVEL: i16 = 2;
/// Highest AddPartitionsToTxn version for clients. Later versions are only for brokers.
const ADD_PARTITIONS_VERSION_MAX: i16 = 3;
/// Highest EndTxn versions with and without KIP-890. From version 5 on, the coordinator bumps the
/// producer epoch and returns it.
const END_TXN_VERSION_MAX_IMPLICIT: i16 = 5;
const END_TXN_VERSION_MAX_EXPLICIT: i16 = 4;

/// Producer id and epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ProducerIdentity {
    pub id: i64,
    pub epoch: i16,
}

impl ProducerIdentity {
    /// The protocol's values for a producer that has no id.
    pub const NONE: Self = Self { id: -1, epoch: -1 };
}

/// Transactions of a producer. Without a transactional id, only the producer id is used.
pub(super) struct Transactions {
    timeout_ms: i32,
    /// Whether the cluster uses the protocol of KIP-890, in which a Produce request implicitly adds
    /// its partitions to the transaction. Set once, when the producer is opened.
    is_implicit: AtomicBool,
    state: Mutex<State>,
}

struct State {
    producer: ProducerIdentity,
    /// Number of transactions that have begun.
    number: u64,
    is_open: bool,
    /// Time at which the first batch was sent. While this is `None`, the coordinator has no
    /// transaction to end.
    started: Option<Instant>,
    /// First error in the transaction. After an error, the transaction can only be aborted.
    error: Option<ApiError>,
}

impl Transactions {
    pub fn new(timeout_ms: i32) -> Self {
        Self {
            timeout_ms,
            is_implicit: AtomicBool::new(false),
            state: Mutex::new(State {
                producer: ProducerIdentity::NONE,
                number: 0,
                is_open: false,
                started: None,
                error: None,
            }),
        }
    }

    pub fn identity(&self) -> ProducerIdentity {
        self.state.lock().producer
    }

    /// Returns the number of the latest transaction. The first one has the number 1.
    pub fn number(&self) -> u64 {
        self.state.lock().number
    }

    /// Returns whether brokers add partitions to transactions implicitly.
    pub fn is_implicit(&self) -> bool {
        self.is_implicit.load(Ordering::Relaxed)
    }

    /// Records that the current transaction sends a batch, and returns the producer id and epoch
    /// for that batch. Fails if no transaction is open, or if the transaction has failed.
    pub fn register_batch(&self) -> Result<ProducerIdentity, ApiError> {
        let mut state = self.state.lock();
        if !state.is_open {
            return Err(invalid("no transaction has begun"));
        }
        if let Some(error) = &state.error {
            return Err(error.clone());
        }

        state.started.get_or_insert_with(Instant::now);
        Ok(state.producer)
    }

    /// Marks the transaction as failed. Only the first error is kept.
    pub fn fail(&self, error: &ClientError) {
        let mut state = self.state.lock();
        if state.error.is_none() {
            // Errors without a code, such as connection failures, only require an abort.
            let code = error.code().unwrap_or(ErrorCode::TransactionAbortable);
            state.error = Some(ApiError::new(code, Some(&error.to_string())));
        }
    }

    /// Returns whether the error means that the coordinator has aborted the transaction because of
    /// its timeout. Such an abort bumps the epoch, as a new producer with the same transactional id
    /// does. The errors are the same, so only the age of the transaction distinguishes the two
    /// cases.
    fn has_timed_out(&self, error: &ClientError) -> bool {
        let is_fenced = matches!(
            error.code(),
            Some(
                ErrorCode::InvalidProducerEpoch
                    | ErrorCode::ProducerFenced
                    | ErrorCode::InvalidTxnState
            )
        );

        let timeout = Duration::from_millis(self.timeout_ms.unsigned_abs().into());
        let started = self.state.lock().started;
        is_fenced && started.is_some_and(|started| started.elapsed() >= timeout)
    }

    /// Rewrites the error message if the transaction has timed out, which brokers only report as an
    /// invalid epoch or state.
    pub fn explain(&self, error: ClientError) -> ClientError {
        let Some(code) = error.code() else {
            return error;
        };
        if !self.has_timed_out(&error) {
            return error;
        }

        let reason = format!(
            "The broker has aborted the transaction, because it was open for longer than \
             transaction.timeout.ms={}. Increase this setting, or write fewer records in one \
             transaction.",
            self.timeout_ms
        );
        ApiError::new(code, Some(&reason)).into()
    }

    fn begin(&self) -> Result<(), ApiError> {
        let mut state = self.state.lock();
        if state.is_open {
            return Err(invalid("the previous transaction has not ended"));
        }

        state.number += 1;
        state.is_open = true;
        state.started = None;
        state.error = None;
        Ok(())
    }

    /// Closes the transaction. The next one uses `next_producer`.
    fn finish(&self, next_producer: ProducerIdentity) {
        let mut state = self.state.lock();
        state.producer = next_producer;
        state.is_open = false;
    }
}

fn invalid(problem: &str) -> ApiError {
    ApiError::new(ErrorCode::InvalidTxnState, Some(problem))
}

impl<T> Core<T> {
    pub fn is_transactional(&self) -> bool {
        self.settings.transactional_id.is_some()
    }

    /// Returns whether the producer must send AddPartitionsToTxn before it writes to a partition.
    pub fn adds_partitions_explicitly(&self) -> bool {
        self.is_transactional() && !self.transactions.is_implicit()
    }

    /// Obtains the producer id. With a transactional id, this fences the previous producer with the
    /// same id.
    pub async fn open(&self) -> Result<(), ClientError> {
        if self.is_transactional() {
            let levels = self.client.features(None).await?.finalized;
            let is_implicit = levels
                .get(FEATURE)
                .is_some_and(|level| *level >= IMPLICIT_LEVEL);
            self.transactions
                .is_implicit
                .store(is_implicit, Ordering::Relaxed);
        }

        if self.settings.is_idempotent {
            let producer = self.init_producer_id(ProducerIdentity::NONE).await?;
            self.transactions.state.lock().producer = producer;
        }
        Ok(())
    }

    /// Returns a new producer id, or a new epoch for `current`.
    pub async fn init_producer_id(
        &self,
        current: ProducerIdentity,
    ) -> Result<ProducerIdentity, ClientError> {
        let id = self.settings.transactional_id.as_deref();
        let request = InitProducerIdRequest::default()
            .with_transactional_id(id.map(|id| TransactionalId(text(id))))
            .with_transaction_timeout_ms(self.settings.transaction_timeout_ms)
            .with_producer_id(ProducerId(current.id))
            .with_producer_epoch(current.epoch);

        let any_version = i16::MAX;
        let response = self
            .call(any_version, &request, |response| response.error_code)
            .await?;
        Ok(ProducerIdentity {
            id: response.producer_id.0,
            epoch: response.producer_epoch,
        })
    }

    pub fn begin(&self) -> Result<(), ClientError> {
        if !self.is_transactional() {
            return Err(invalid("transactions require a transactional.id").into());
        }
        Ok(self.transactions.begin()?)
    }

    pub async fn commit(&self) -> Result<(), ClientError> {
        self.flush().await;

        let error = self.transactions.state.lock().error.clone();
        if let Some(error) = error {
            return Err(error.into());
        }

        self.end(EndTxn::Commit)
            .await
            .map_err(|error| self.transactions.explain(error))
    }

    pub async fn abort(&self) -> Result<(), ClientError> {
        let why = "the transaction was aborted";
        let aborted = ApiError::new(ErrorCode::TransactionAbortable, Some(why));

        // Mark the transaction as failed, so that the flush fails the queued batches instead of
        // sending them.
        self.transactions.fail(&aborted.into());
        self.flush().await;

        match self.end(EndTxn::Abort).await {
            // The broker has already aborted the transaction.
            Err(error) if self.transactions.has_timed_out(&error) => Ok(()),
            result => result,
        }
    }

    /// Commits or aborts the transaction. Sends no request if it has no batches.
    async fn end(&self, outcome: EndTxn) -> Result<(), ClientError> {
        let (producer, has_batches) = {
            let state = self.transactions.state.lock();
            (state.producer, state.started.is_some())
        };

        let next_producer = if has_batches {
            self.send_end_txn(producer, outcome).await?
        } else {
            producer
        };

        self.transactions.finish(next_producer);
        Ok(())
    }

    /// Sends EndTxn, and returns the producer id and epoch for the next transaction.
    async fn send_end_txn(
        &self,
        producer: ProducerIdentity,
        outcome: EndTxn,
    ) -> Result<ProducerIdentity, ClientError> {
        let is_commit = outcome == EndTxn::Commit;
        let request = EndTxnRequest::default()
            .with_transactional_id(self.transactional_id())
            .with_producer_id(ProducerId(producer.id))
            .with_producer_epoch(producer.epoch)
            .with_committed(is_commit);
        let is_implicit = self.transactions.is_implicit();
        let version_max = if is_implicit {
            END_TXN_VERSION_MAX_IMPLICIT
        } else {
            END_TXN_VERSION_MAX_EXPLICIT
        };
        let response = self
            .call(version_max, &request, |response| response.error_code)
            .await?;

        if is_implicit && response.producer_id.0 >= 0 {
            // With KIP-890, the coordinator has already bumped the epoch. The id is -1 in a
            // response before version 5, which is handled like the explicit protocol.
            Ok(ProducerIdentity {
                id: response.producer_id.0,
                epoch: response.producer_epoch,
            })
        } else if is_commit {
            // In the explicit protocol, the next transaction continues with the same epoch.
            Ok(producer)
        } else {
            // Bump the producer epoch, so that the leaders reject in-flight batches of the
            // aborted transaction.
            self.init_producer_id(producer).await
        }
    }

    /// Adds a partition to the transaction. Only needed before KIP-890.
    pub async fn add_partition(&self, topic: &str, partition: i32) -> Result<(), ClientError> {
        let producer = self.transactions.identity();
        let topic = AddPartitionsToTxnTopic::default()
            .with_name(TopicName(text(topic)))
            .with_partitions(vec![partition]);

        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(self.transactional_id())
            .with_v3_and_below_producer_id(ProducerId(producer.id))
            .with_v3_and_below_producer_epoch(producer.epoch)
            .with_v3_and_below_topics(vec![topic]);

        let error_code = |response: &AddPartitionsToTxnResponse| {
            response
                .results_by_topic_v3_and_below
                .iter()
                .flat_map(|topic| &topic.results_by_partition)
                .map(|partition| partition.partition_error_code)
                .find(|code| *code != 0)
                .unwrap_or(0)
        };
        self.call(ADD_PARTITIONS_VERSION_MAX, &request, error_code)
            .await?;
        Ok(())
    }

    fn transactional_id(&self) -> TransactionalId {
        let id = self.settings.transactional_id.as_deref();
        TransactionalId(text(id.unwrap_or_default()))
    }

    /// Sends a request to the transaction coordinator, or to any broker if the producer is not
    /// transactional. Retries after retriable errors.
    async fn call<R: PeerRequest>(
        &self,
        version_max: i16,
        request: &R,
        error_code: impl Fn(&R::Response) -> i16,
    ) -> Result<R::Response, ClientError> {
        let attempt = || async {
            let response = match &self.settings.transactional_id {
                Some(id) => self.call_coordinator(id, version_max, request).await?,
                None => self.client.any(request).await?,
            };
            check(error_code(&response), None)?;
            Ok(response)
        };
        self.client.retry(attempt).await
    }

    /// Looks up the transaction coordinator, and sends a request to it once.
    async fn call_coordinator<R: PeerRequest>(
        &self,
        transactional_id: &str,
        version_max: i16,
        request: &R,
    ) -> Result<R::Response, ClientError> {
        let client = &self.client;
        let coordinator = client
            .coordinator(CoordinatorKind::Transaction, transactional_id)
            .await?;
        let peer = client.broker_peer(coordinator).await?;

        peer.call_up_to(version_max, request, client.settings().request_timeout)
            .await
            .map_err(|error| client.node_failed(error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_after_the_transaction_timeout_name_the_setting() {
        let message = |timeout_ms, code| {
            let transactions = Transactions::new(timeout_ms);
            transactions.begin().expect("no transaction is open");
            transactions
                .register_batch()
                .expect("a transaction is open");
            let error = ApiError::new(code, Some("refused"));
            transactions.explain(error.into()).to_string()
        };

        assert!(message(0, ErrorCode::InvalidProducerEpoch).contains("transaction.timeout.ms=0"));
        assert_eq!(message(60_000, ErrorCode::InvalidProducerEpoch), "refused");
        assert_eq!(message(0, ErrorCode::MessageTooLarge), "refused");
    }
}
