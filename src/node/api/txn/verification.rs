//! Transaction verification before the first batch of a transaction is appended to a partition
//! (KIP-890), for Produce and TxnOffsetCommit. Without it, a delayed batch that arrives after its
//! transaction has ended would open a transaction that the coordinator never ends.
//!
//! 1. The *local check* looks at the producer state of each partition. If the transaction is
//!    already open there, the batch can be appended. Otherwise the partition returns a *guard*.
//! 2. For the partitions with a guard, the broker sends a request to the transaction coordinator.
//! 3. The caller passes the guard to the append. A marker that was written since step 1 has
//!    invalidated the guard, so the append fails if the transaction has ended in the meantime.
//!
//! Step 2 depends on the version of the request:
//!
//! | Produce  | TxnOffsetCommit | the coordinator        | error if the transaction is not open |
//! |----------|-----------------|------------------------|--------------------------------------|
//! | up to 10 | up to 3         | verifies the partition | INVALID_TXN_STATE                    |
//! | 11       | 4               | verifies the partition | TRANSACTION_ABORTABLE                |
//! | from 12  | from 5          | adds the partition     | TRANSACTION_ABORTABLE                |
//!
//! While the coordinator is still writing the markers of the previous transaction, it cannot start
//! the next one. Clients with `transaction.version` 2 often run into this, so the broker retries
//! for a short time before it returns the error. For these clients, it also retries during a
//! failover of the coordinator.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ottla_base::ErrorCode;
use ottla_config::{Key, Settings, keys};
use ottla_replica::{Partition, ReplicaError, SubmittedJob, VerifyTransaction};
use ottla_storage::{TransactionStart, VerificationGuard};
use tokio::time::{Instant, sleep};

use crate::{Node, NodeRef};

/// How long to retry after the coordinator has become unavailable. Another broker usually takes
/// over within this time, and producers would wait longer before they retry.
const TAKEOVER_WAIT_MAX: Duration = Duration::from_secs(1);
/// Initial and maximum delay of these retries.
const TAKEOVER_DELAY_MIN: Duration = Duration::from_millis(5);
const TAKEOVER_DELAY_MAX: Duration = Duration::from_millis(50);

/// Transaction features that the client supports, derived from the request version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Support {
    /// Does not know TRANSACTION_ABORTABLE.
    Old,
    /// Supports TRANSACTION_ABORTABLE.
    Abortable,
    /// Relies on the broker to add partitions to the transaction, and increases the producer epoch
    /// with each transaction (`transaction.version` 2). Also supports TRANSACTION_ABORTABLE.
    AddsPartitions,
}

impl Support {
    /// Returns whether this node verifies the requests of such a client. The setting does not apply
    /// to clients that rely on step 2 to add their partitions.
    pub fn is_verified(self, node: &Node) -> bool {
        self == Self::AddsPartitions
            || node
                .replicas
                .config()
                .get(keys::TRANSACTION_PARTITION_VERIFICATION_ENABLE)
    }

    pub fn of_produce(version: i16) -> Self {
        const ABORTABLE_FROM: i16 = 11;
        Self::for_version(version, ABORTABLE_FROM)
    }

    pub fn of_txn_offset_commit(version: i16) -> Self {
        const ABORTABLE_FROM: i16 = 4;
        Self::for_version(version, ABORTABLE_FROM)
    }

    /// In both APIs, one version adds TRANSACTION_ABORTABLE, and the next one `transaction.version`
    /// 2.
    fn for_version(version: i16, abortable_version: i16) -> Self {
        match version.cmp(&abortable_version) {
            std::cmp::Ordering::Less => Self::Old,
            std::cmp::Ordering::Equal => Self::Abortable,
            std::cmp::Ordering::Greater => Self::AddsPartitions,
        }
    }
}

/// A partition, and the sequence of the first batch to append; −1 for offset commits.
pub struct Target {
    pub partition: Arc<Partition>,
    pub base_sequence: i32,
}

/// Verification result of one partition.
///
/// - `Ok(Some(guard))`: the batch opens the transaction in the partition, and the append needs the
///   guard.
/// - `Ok(None)`: the transaction is already open, or the verification is disabled.
/// - `Err(error)`: the batch must not be appended.
pub type Verified = Result<Option<VerificationGuard>, ErrorCode>;

/// Results of the local check, one for each target in order. Some of them may have to wait for disk
/// I/O.
pub struct LocalCheck {
    jobs: Vec<SubmittedJob<Result<Option<VerificationGuard>, ReplicaError>>>,
}

impl LocalCheck {
    /// Returns the results if they are final: no check waits for a disk, and no partition has a
    /// guard. Otherwise returns `self`, which the caller passes to `Verification::complete`.
    pub fn into_final_results(self) -> Result<Vec<Verified>, Self> {
        let is_final = self
            .jobs
            .iter()
            .all(|job| matches!(job, SubmittedJob::Done(Ok(None) | Err(_))));
        if !is_final {
            return Err(self);
        }

        // Each job has either failed or needs no guard.
        let results = self.jobs.into_iter().map(|job| match job {
            SubmittedJob::Done(Err(error)) => Err(error.code()),
            _ => Ok(None),
        });
        Ok(results.collect())
    }

    /// Waits for the results of the local check.
    async fn results(self) -> Vec<Verified> {
        let mut results = Vec::with_capacity(self.jobs.len());
        for job in self.jobs {
            // A check that has panicked or got no thread counts as an offline partition.
            let result = job.done().await.unwrap_or(Err(ReplicaError::Offline));
            results.push(result.map_err(|error| error.code()));
        }
        results
    }
}

/// Transaction verification for one request: the transaction, and the partitions to which the
/// request writes.
pub struct Verification {
    pub node: NodeRef,
    pub transactional_id: String,
    pub producer_id: i64,
    pub producer_epoch: i16,
    pub support: Support,
    pub targets: Vec<Target>,
}

impl Verification {
    /// Starts the local check of whether the transaction is already open in each partition.
    pub fn check_locally(&self) -> LocalCheck {
        if !self.support.is_verified(&self.node) {
            let jobs = self.targets.iter().map(|_| SubmittedJob::Done(Ok(None)));
            return LocalCheck {
                jobs: jobs.collect(),
            };
        }

        let now_ms = self.node.clock.now_ms();
        let jobs = self.targets.iter().map(|target| {
            let start = TransactionStart {
                producer_id: self.producer_id,
                producer_epoch: self.producer_epoch,
                base_sequence: target.base_sequence,
                raises_epoch: self.support == Support::AddsPartitions,
            };
            target.partition.start_verification(start, now_ms)
        });
        LocalCheck {
            jobs: jobs.collect(),
        }
    }

    /// Waits for the local check, and verifies the partitions that have a guard with the
    /// coordinator. Returns one result for each target, in order.
    pub async fn complete(&self, check: LocalCheck) -> Vec<Verified> {
        let local_results = check.results().await;
        if self.support == Support::AddsPartitions {
            self.request_with_retries(local_results).await
        } else {
            self.request_verification(local_results).await
        }
    }

    /// Like `request_verification`, but repeats the verification while the coordinator is not
    /// ready.
    ///
    /// A retry repeats the local check and may get a new guard. That is safe only for clients that
    /// increase their epoch with each transaction. For older clients, this could happen:
    ///
    /// 1. The first attempt fails, and the broker waits.
    /// 2. The producer aborts the transaction and starts the next one.
    /// 3. The retry verifies the new transaction, and the aborted batch is appended to it.
    async fn request_with_retries(&self, mut local_results: Vec<Verified>) -> Vec<Verified> {
        let config = self.node.replicas.config();
        let mut retries = Retries::start(&*config);
        loop {
            let responses = self.request_verification(local_results).await;
            let Some(delay) = retries.back_off(&responses, Instant::now()) else {
                return responses;
            };

            sleep(delay).await;
            local_results = self.check_locally().results().await;
        }
    }

    /// Sends the partitions that have a guard to the coordinator, and replaces the guards of the
    /// rejected ones with the error.
    async fn request_verification(&self, mut results: Vec<Verified>) -> Vec<Verified> {
        let has_guard = |result: &Verified| matches!(result, Ok(Some(_)));
        let partitions: Vec<_> = self
            .targets
            .iter()
            .zip(&results)
            .filter(|(_, result)| has_guard(result))
            .map(|(target, _)| target.partition.name().clone())
            .collect();
        if partitions.is_empty() {
            return results;
        }

        let responses = self.node.verifier.verify(VerifyTransaction {
            transactional_id: self.transactional_id.clone(),
            producer_id: self.producer_id,
            producer_epoch: self.producer_epoch,
            partitions,
            adds_partitions: self.support == Support::AddsPartitions,
        });
        let mut responses = responses.await.into_iter();

        for result in results.iter_mut().filter(|result| has_guard(result)) {
            // There is one response for each partition that was sent, in the same order.
            let error = responses.next().unwrap_or(ErrorCode::UnknownServerError);
            if error != ErrorCode::None {
                let events = &self.node.meters.events;
                events.failed_verifications.fetch_add(1, Ordering::Relaxed);
                *result = Err(self.producer_error(error));
            }
        }
        results
    }

    /// Converts an error to one that the producer supports.
    fn producer_error(&self, error: ErrorCode) -> ErrorCode {
        match error {
            // Produce and TxnOffsetCommit report a fenced producer with the older code in all
            // versions.
            ErrorCode::ProducerFenced => ErrorCode::InvalidProducerEpoch,
            ErrorCode::TransactionAbortable if self.support == Support::Old => {
                ErrorCode::InvalidTxnState
            }
            other => other,
        }
    }
}

/// Decides when a verification is repeated. There are two reasons, each with its own backoff:
///
/// - Completion: the coordinator is still writing the markers of the previous transaction.
/// - Takeover: the coordinator is unavailable, or is moving to another broker.
struct Retries {
    /// End of all retries, after the broker's `request.timeout.ms`.
    deadline: Instant,

    /// Backoff and deadline while the coordinator completes the previous transaction.
    completion_delay: Duration,
    completion_deadline: Instant,

    /// Next backoff while another broker takes over the coordinator. It doubles with each attempt.
    takeover_delay: Duration,
    /// Counts from the first response that reports an unavailable coordinator, not from the start
    /// of the verification. If the coordinator's broker hangs, the first request alone can take
    /// longer than `TAKEOVER_WAIT_MAX`, because that broker is fenced only when its session
    /// expires.
    takeover_deadline: Option<Instant>,
}

impl Retries {
    /// Starts the deadlines now.
    fn start(config: &impl Settings) -> Self {
        let millis =
            |key: Key<i32>| Duration::from_millis(u64::try_from(config.get(key)).unwrap_or(0));
        let now = Instant::now();
        Self {
            deadline: now + millis(keys::REQUEST_TIMEOUT_MS),
            completion_delay: millis(keys::ADD_PARTITIONS_TO_TXN_RETRY_BACKOFF_MS),
            completion_deadline: now + millis(keys::ADD_PARTITIONS_TO_TXN_RETRY_BACKOFF_MAX_MS),
            takeover_delay: TAKEOVER_DELAY_MIN,
            takeover_deadline: None,
        }
    }

    /// Records an attempt. Returns the delay before the next one, or `None` if the responses are
    /// final.
    fn back_off(&mut self, responses: &[Verified], now: Instant) -> Option<Duration> {
        let (delay, deadline) = if responses.iter().any(is_takeover) {
            self.advance_takeover(now)
        } else if responses.contains(&Err(ErrorCode::ConcurrentTransactions)) {
            (self.completion_delay, self.completion_deadline)
        } else {
            return None;
        };

        // Each kind of retry ends at its own deadline or at the overall one, whichever is earlier.
        (now < deadline.min(self.deadline)).then_some(delay)
    }

    /// Returns the delay and the deadline of a retry during a takeover, and doubles the next delay.
    fn advance_takeover(&mut self, now: Instant) -> (Duration, Instant) {
        let deadline = *self
            .takeover_deadline
            .get_or_insert(now + TAKEOVER_WAIT_MAX);
        let delay = self.takeover_delay;
        self.takeover_delay = (delay * 2).min(TAKEOVER_DELAY_MAX);
        (delay, deadline)
    }
}

/// Returns whether the coordinator is unavailable or is moving to another broker.
fn is_takeover(response: &Verified) -> bool {
    matches!(
        response,
        Err(ErrorCode::CoordinatorNotAvailable
            | ErrorCode::CoordinatorLoadInProgress
            | ErrorCode::NotCoordinator)
    )
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ottla_base::ErrorCode;
    use tokio::time::Instant;

    use super::{Retries, Support, TAKEOVER_DELAY_MAX, TAKEOVER_DELAY_MIN, TAKEOVER_WAIT_MAX};

    #[test]
    fn verifications_are_repeated_while_another_broker_takes_over_the_coordinator() {
        let start = Instant::now();
        let mut retries = Retries {
            deadline: start + Duration::from_secs(30),
            completion_delay: Duration::from_millis(20),
            completion_deadline: start + Duration::from_millis(100),
            takeover_delay: TAKEOVER_DELAY_MIN,
            takeover_deadline: None,
        };

        assert_eq!(retries.back_off(&[Ok(None)], start), None);
        let ending = [Err(ErrorCode::ConcurrentTransactions)];
        assert_eq!(
            retries.back_off(&ending, start),
            Some(Duration::from_millis(20))
        );

        // The coordinator hung, and was fenced after nine seconds.
        let fenced = start + Duration::from_secs(9);
        let unavailable = [Ok(None), Err(ErrorCode::CoordinatorNotAvailable)];
        let mut delay = |now| retries.back_off(&unavailable, now);
        assert_eq!(delay(fenced), Some(TAKEOVER_DELAY_MIN));
        assert_eq!(delay(fenced), Some(2 * TAKEOVER_DELAY_MIN));

        for _ in 0..5 {
            delay(fenced);
        }
        assert_eq!(delay(fenced), Some(TAKEOVER_DELAY_MAX));
        assert_eq!(delay(fenced + TAKEOVER_WAIT_MAX), None);

        assert_eq!(retries.back_off(&ending, fenced), None);

        retries.takeover_deadline = None;
        assert_eq!(
            retries.back_off(&unavailable, start + Duration::from_secs(30)),
            None
        );
    }

    #[test]
    fn versions_determine_the_transaction_features() {
        for (version, support) in [
            (3, Support::Old),
            (10, Support::Old),
            (11, Support::Abortable),
            (12, Support::AddsPartitions),
            (13, Support::AddsPartitions),
        ] {
            assert_eq!(Support::of_produce(version), support, "{version}");
        }

        for (version, support) in [
            (0, Support::Old),
            (3, Support::Old),
            (4, Support::Abortable),
            (5, Support::AddsPartitions),
        ] {
            assert_eq!(Support::of_txn_offset_commit(version), support, "{version}");
        }
    }
}
