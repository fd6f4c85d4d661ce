//! Kills the process between any two disk operations of a transaction: data, marker, transaction
//! index, roll, producer snapshot. After recovery, the last stable offset, the aborted transactions
//! and the next sequence of each producer must match the batches in the log.

use campaign_size::campaign_size;

use super::*;
use crate::batch::control::EndTxn;
use crate::disk::Faults;
use crate::error::Result;
use crate::producer_state::{ProducerEntry, ProducerState};
use crate::txn_index::AbortedTxn;

fn config() -> Arc<LogConfig> {
    Arc::new(LogConfig {
        transaction_verification: false,
        ..small()
    })
}

pub(super) fn open_with(
    dir: &Path,
    faults: Arc<dyn Faults>,
    known: Checkpointed,
) -> Result<Arc<Log>> {
    try_open(Disk::with_faults(dir, faults), &config(), known)
}

pub(super) fn data(log: &Log, producer_id: i64, epoch: i16, sequence: i32) -> Appended {
    let options = transactional(producer_id, epoch, sequence);
    produce(log, built(options, 1000, &["0123456789", "b"]), 0)
}

pub(super) fn end(log: &Log, producer_id: i64, epoch: i16, kind: EndTxn) -> Appended {
    end_txn(log, producer_id, epoch, kind, 1000)
}

/// Writes transactions until the disk fails: in each round one per producer, which end in a
/// different order than they began, and a longer one that spans several rounds.
pub(super) fn live(log: &Log) -> Result<(), AppendError> {
    for round in 0..5i16 {
        for producer_id in 0..4i64 {
            data(log, producer_id, round, 0)?;
        }
        if round % 3 == 0 {
            data(log, 9, round / 3, 0)?;
        }
        data(log, 0, round, 2)?;

        for producer_id in [2, 0, 3, 1] {
            let kind = match (i64::from(round) + producer_id) % 2 {
                0 => EndTxn::Commit,
                _ => EndTxn::Abort,
            };
            end(log, producer_id, round + 1, kind)?;
        }
        if round % 3 == 2 {
            end(log, 9, round / 3 + 1, EndTxn::Abort)?;
        }

        log.raise_high_watermark(log.log_end_offset());
        if round % 2 == 1 {
            log.flush()?;
        }
    }

    log.close()?;
    Ok(())
}

/// Producer state and aborted transactions, determined only from the batches.
fn state_from_batches(log: &Log) -> (ProducerState, Vec<AbortedTxn>) {
    let mut state = ProducerState::default();
    let mut aborted = Vec::new();
    for segment in log.segments().iter() {
        // A log that never had records has no segment file.
        let bytes = std::fs::read(segment.log().path()).unwrap_or_default();
        let file = tempfile::tempfile().unwrap();
        std::os::unix::fs::FileExt::write_all_at(&file, &bytes, 0).unwrap();

        let mut walk = BatchIter::batches(&file, 0, bytes.len() as u64);
        while let Some(Ok((positioned, batch))) = walk.next_complete() {
            let batch::AnyBatch::Current(header) = positioned.batch else {
                unreachable!()
            };
            aborted.extend(replay::apply_batch(&mut state, &header, batch));
        }
    }

    (state, aborted)
}

pub(super) fn in_the_indexes(log: &Log) -> Vec<AbortedTxn> {
    log.segments()
        .iter()
        .flat_map(|segment| segment.txn_index().entries().unwrap())
        .collect()
}

fn summaries(state: &ProducerState) -> Vec<ProducerSummary> {
    let mut all: Vec<_> = state.entries().map(ProducerSummary::from).collect();
    all.sort_unstable_by_key(|producer| producer.producer_id);
    all
}

/// Reopens the log and compares its transaction state with the state that its batches imply.
fn check(dir: &Path, clean: bool, n: i64) {
    let known = Checkpointed {
        clean_shutdown: clean,
        ..Checkpointed::NOTHING
    };
    let log = open(dir, &config(), known);
    let end = log.log_end_offset();
    log.raise_high_watermark(end);

    let (mut expected, aborted) = state_from_batches(&log);
    expected.on_high_watermark(end);
    assert_eq!(
        log.active_producers(),
        summaries(&expected),
        "after {n} changes"
    );
    assert_eq!(in_the_indexes(&log), aborted, "after {n} changes");
    let stable = expected.first_unstable_offset().unwrap_or(end);
    assert_eq!(log.last_stable_offset(), stable, "after {n} changes");

    // When all open transactions are completed, the last stable offset must reach the log end
    // offset.
    let open: Vec<ProducerEntry> = expected.entries().cloned().collect();
    for entry in open.iter().filter(|entry| entry.txn_first_offset.is_some()) {
        self::end(&log, entry.producer_id, entry.epoch + 1, EndTxn::Abort).unwrap();
    }
    log.raise_high_watermark(log.log_end_offset());
    assert_eq!(
        log.last_stable_offset(),
        log.log_end_offset(),
        "after {n} changes"
    );
}

#[test]
fn transactions_survive_a_crash_at_any_disk_operation() {
    for n in (0..).step_by(campaign_size(7, 1)) {
        let dir = tempfile::tempdir().unwrap();
        let log = open_with(dir.path(), FailFrom::crash_after(n), Checkpointed::NOTHING);
        if log.is_ok_and(|log| live(&log).is_ok()) {
            assert!(
                n > 90,
                "the life of the log is too short to say anything: {n}"
            );
            // After a clean shutdown, the log is opened without recovery.
            return check(dir.path(), true, n);
        }

        check(dir.path(), false, n);
    }
}
