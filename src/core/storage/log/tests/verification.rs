//! Regression tests for transactions in a partition: delayed or duplicate requests and fenced
//! producers must neither open a transaction that is never completed nor write records twice. Each
//! case is based on a known bug in Kafka or Redpanda.

use super::*;
use crate::batch::control::{self, EndTxn};
use crate::producer_state::{ProducerError, TransactionStart, VerificationGuard};

const PRODUCER: i64 = 7;

/// A producer with `transaction.version` 2, which raises its epoch with every transaction, or with
/// an older version.
struct Producer {
    bench: Bench,
    raises_epoch: bool,
}

impl Producer {
    fn new(raises_epoch: bool) -> Self {
        let bench = Bench::new(small());
        Self {
            bench,
            raises_epoch,
        }
    }

    fn verify(&self, epoch: i16, sequence: i32) -> Option<VerificationGuard> {
        self.try_verify(epoch, sequence).unwrap()
    }

    fn try_verify(
        &self,
        epoch: i16,
        sequence: i32,
    ) -> Result<Option<VerificationGuard>, AppendError> {
        let start = TransactionStart {
            producer_id: PRODUCER,
            producer_epoch: epoch,
            base_sequence: sequence,
            raises_epoch: self.raises_epoch,
        };
        self.bench.log.start_verification(&start, 1000)
    }

    fn send(&self, epoch: i16, sequence: i32, guard: Option<VerificationGuard>) -> Appended {
        let batch = built(transactional(PRODUCER, epoch, sequence), 1000, &["v"]);
        let origin = guard.map_or(AppendOrigin::Client, AppendOrigin::VerifiedClient);
        self.append(batch, origin)
    }

    fn end(&self, epoch: i16, coordinator_epoch: i32) -> Appended {
        let bytes =
            control::end_txn_marker(EndTxn::Abort, PRODUCER, epoch, coordinator_epoch, 1000);
        let origin = AppendOrigin::TxnMarker {
            transaction_version: if self.raises_epoch { 2 } else { 1 },
        };
        self.append(ValidBatch::trusted(&bytes).unwrap(), origin)
    }

    fn append(&self, batch: ValidBatch, origin: AppendOrigin) -> Appended {
        committed(
            &self.bench.log,
            self.bench.log.append_as_leader(batch, 0, origin, 1000),
        )
    }

    fn is_stable(&self) -> bool {
        self.bench.log.last_stable_offset() == self.bench.log.log_end_offset()
    }
}

fn is_unverified(result: &Appended) -> bool {
    matches!(
        result,
        Err(AppendError::InvalidTxnState(
            ProducerError::Unverified { .. }
        ))
    )
}

/// KIP-890, part 1: the batch was sent before the abort and arrives after it. Without verification,
/// it would open a transaction that is never completed and would block `read_committed` consumers.
#[test]
fn kip_890_a_batch_that_is_late_by_one_transaction_opens_none() {
    let producer = Producer::new(false);
    producer.send(0, 0, producer.verify(0, 0)).unwrap();
    producer.end(0, 1).unwrap();

    assert!(is_unverified(&producer.send(0, 1, None)));
    assert!(producer.is_stable());
}

/// The coordinator confirmed an open transaction, but the marker that ended it was written before
/// the response arrived. The guard is therefore invalid.
#[test]
fn kip_890_a_response_that_was_overtaken_by_the_marker_proves_nothing() {
    let producer = Producer::new(false);
    let overtaken = producer.verify(0, 0);
    producer.end(0, 1).unwrap();
    assert!(is_unverified(&producer.send(0, 0, overtaken)));

    let fresh = producer.verify(0, 0);
    assert_ne!(fresh, overtaken);
    assert!(is_unverified(&producer.send(0, 0, overtaken)));
    producer.send(0, 0, fresh).unwrap();

    // A guard is valid for one transaction only.
    producer.end(0, 1).unwrap();
    assert!(is_unverified(&producer.send(0, 1, fresh)));
    assert!(producer.is_stable());
}

/// KIP-890, part 2: the marker raises the producer epoch, so that delayed requests of the completed
/// transaction are fenced.
#[test]
fn kip_890_markers_fence_delayed_batches() {
    let producer = Producer::new(true);
    producer.send(0, 0, producer.verify(0, 0)).unwrap();
    producer.end(1, 1).unwrap();

    let late = producer.send(0, 1, None);
    assert!(matches!(late, Err(AppendError::InvalidProducerEpoch(_))));
    assert!(matches!(
        producer.try_verify(0, 1),
        Err(AppendError::InvalidProducerEpoch(_))
    ));

    producer.send(1, 0, producer.verify(1, 0)).unwrap();
}

/// A client may start the next transaction as soon as the coordinator has decided to commit or
/// abort the previous one, before its marker arrives. This marker already has the epoch of the next
/// transaction and must not invalidate the guard of that transaction.
#[test]
fn kip_890_the_next_transaction_may_be_verified_before_the_marker_of_the_one_before() {
    let producer = Producer::new(true);
    producer.send(0, 0, producer.verify(0, 0)).unwrap();

    let next = producer.verify(1, 0);
    assert!(next.is_some());
    producer.end(1, 1).unwrap();
    producer.send(1, 0, next).unwrap();
    assert_eq!(producer.bench.log.last_stable_offset(), 2);
}

/// A delayed EndTxn cannot complete a newer transaction, because its marker has an old epoch.
#[test]
fn delayed_markers_do_not_end_later_transactions() {
    let producer = Producer::new(true);
    producer.send(0, 0, producer.verify(0, 0)).unwrap();
    producer.end(1, 1).unwrap();
    producer.send(1, 0, producer.verify(1, 0)).unwrap();

    assert!(matches!(
        producer.end(1, 1),
        Err(AppendError::InvalidProducerEpoch(_))
    ));
    assert!(!producer.is_stable());

    producer.end(2, 1).unwrap();
    assert!(producer.is_stable());
}

/// KAFKA-19999: the same marker is written again, because the response was lost or the coordinator
/// restarted.
#[test]
fn kafka_19999_a_marker_that_is_written_again_is_no_error() {
    let producer = Producer::new(true);
    producer.send(0, 0, producer.verify(0, 0)).unwrap();

    producer.end(1, 1).unwrap();
    producer.end(1, 1).unwrap();
    producer.end(1, 2).unwrap();
    assert!(producer.is_stable());

    // Although the marker was written repeatedly, the index contains the aborted transaction only
    // once.
    let aborted = producer.bench.log.aborted_transactions(0, 100).unwrap();
    assert_eq!(aborted.len(), 1);

    // A marker from a coordinator with an older epoch is rejected.
    assert!(matches!(
        producer.end(1, 1),
        Err(AppendError::CoordinatorFenced(_))
    ));
}

/// KAFKA-18660, KAFKA-19367: a transaction with the last possible epoch can only be completed with
/// the same epoch.
#[test]
fn kafka_18660_a_transaction_in_the_last_epoch_can_be_ended() {
    let producer = Producer::new(true);
    producer
        .send(i16::MAX, 0, producer.verify(i16::MAX, 0))
        .unwrap();
    producer.end(i16::MAX, 1).unwrap();
    assert!(producer.is_stable());
}

/// Redpanda 3232: an older epoch of a producer id belongs to a fenced producer, whatever it sends.
#[test]
fn an_older_epoch_of_the_same_producer_is_fenced() {
    let producer = Producer::new(false);
    producer.send(3, 0, producer.verify(3, 0)).unwrap();

    for sequence in [0, 1] {
        let zombie = producer.send(2, sequence, None);
        assert!(matches!(zombie, Err(AppendError::InvalidProducerEpoch(_))));
    }
    assert!(matches!(
        producer.end(2, 9),
        Err(AppendError::InvalidProducerEpoch(_))
    ));
}

/// Redpanda 5356: a duplicate batch is answered with its original offset, also in an open
/// transaction and after its completion.
#[test]
fn a_batch_that_is_sent_again_gets_its_first_offset() {
    let producer = Producer::new(false);
    producer.send(0, 0, producer.verify(0, 0)).unwrap();
    producer.send(0, 1, None).unwrap();

    let again = producer.send(0, 0, None).unwrap();
    assert!(again.duplicate);
    assert_eq!(again.first_offset, 0);

    producer.end(0, 1).unwrap();
    let again = producer.send(0, 1, None).unwrap();
    assert_eq!((again.duplicate, again.first_offset), (true, 1));
    assert_eq!(producer.bench.log.log_end_offset(), 3);
}

/// KIP-360: after a reset, the producer has a new epoch and starts with sequence 0.
#[test]
fn kip_360_new_epochs_start_with_sequence_zero() {
    let producer = Producer::new(false);
    producer.send(0, 0, producer.verify(0, 0)).unwrap();
    producer.end(0, 1).unwrap();

    let skipped = producer.send(1, 5, producer.verify(1, 5));
    assert!(matches!(skipped, Err(AppendError::OutOfOrderSequence(_))));

    producer.send(1, 0, producer.verify(1, 0)).unwrap();
    producer.send(1, 1, None).unwrap();
}

/// The log accepts any first sequence from an unknown producer. A batch must therefore not be
/// written while an earlier one is still unverified; otherwise the earlier one would be rejected
/// forever.
#[test]
fn batches_wait_for_an_unverified_predecessor() {
    for raises_epoch in [false, true] {
        let producer = Producer::new(raises_epoch);
        let first = producer.verify(0, 0);
        let second = producer.verify(0, 1);
        assert_eq!(first, second);

        let ahead = producer.send(0, 1, second);
        assert!(matches!(ahead, Err(AppendError::OutOfOrderSequence(_))));

        producer.send(0, 0, first).unwrap();
        producer.send(0, 1, None).unwrap();
    }
}

/// With `transaction.version` 2, a producer starts with sequence 0 even if its earlier records have
/// expired.
#[test]
fn unknown_producers_start_with_sequence_zero() {
    let producer = Producer::new(true);
    let skipped = producer.send(4, 3, producer.verify(4, 3));
    assert!(matches!(skipped, Err(AppendError::OutOfOrderSequence(_))));

    let producer = Producer::new(false);
    producer.send(4, 3, producer.verify(4, 3)).unwrap();
}

#[test]
fn verification_can_be_disabled() {
    let bench = Bench::new(LogConfig {
        transaction_verification: false,
        ..small()
    });
    let producer = Producer {
        bench,
        raises_epoch: false,
    };

    producer.send(0, 0, None).unwrap();
    producer.end(0, 1).unwrap();
    assert!(producer.is_stable());
}
