//! Table-driven tests of the rules for producer batches, and tests of the snapshot format.

use super::*;
use crate::batch::{BatchOptions, control};
use crate::tests::{built, idempotent};

const CLIENT: AppendOrigin = AppendOrigin::Client;
const TV2: AppendOrigin = AppendOrigin::TxnMarker {
    transaction_version: 2,
};
const TV1: AppendOrigin = AppendOrigin::TxnMarker {
    transaction_version: 1,
};

fn data(
    base_offset: i64,
    id: i64,
    epoch: i16,
    sequence: i32,
    count: usize,
    transactional: bool,
) -> BatchHeader {
    let options = BatchOptions {
        base_offset,
        transactional,
        ..idempotent(id, epoch, sequence)
    };
    built(options, 1000, &vec!["v"; count]).header
}

fn end(
    offset: i64,
    producer_id: i64,
    epoch: i16,
    kind: EndTxn,
    coordinator_epoch: i32,
) -> (BatchHeader, Option<Marker>) {
    let bytes = control::end_txn_marker(kind, producer_id, epoch, coordinator_epoch, 2000);
    let mut header = BatchHeader::parse(&bytes).unwrap();
    header.base_offset = offset;

    let marker = Marker {
        kind,
        coordinator_epoch,
    };
    (header, Some(marker))
}

#[test]
fn the_last_five_batches_are_recognised() {
    let mut state = ProducerState::default();
    for i in 0..7 {
        state.apply(&data(i * 2, 1, 0, i as i32 * 2, 2, false), None);
    }
    let check =
        |sequence, count| state.check(&data(99, 1, 0, sequence, count, false), None, CLIENT, true);

    assert_eq!(check(12, 2).unwrap().unwrap().first_offset(), 12);
    assert_eq!(check(4, 2).unwrap().unwrap().first_offset(), 4);
    assert_eq!(check(14, 1), Ok(None));

    // As in Kafka, the sixth batch back is out of order. A client with five requests in flight
    // never retries it.
    for (sequence, count) in [(12, 1), (15, 1), (2, 2)] {
        assert!(matches!(
            check(sequence, count),
            Err(ProducerError::OutOfOrderSequence { last: 13, .. })
        ));
    }
}

/// Five batches are in flight when the leader changes. Their requests fail one after the other, and
/// meanwhile the client sends new batches to the new leader. The retries must be recognized as
/// duplicates; otherwise a Java producer retries for two minutes and fails.
#[test]
fn duplicates_of_requests_to_the_previous_leader_are_detected() {
    let mut state = ProducerState::default();
    let mut write = |offset: i32, leader_epoch| {
        let mut header = data(offset.into(), 1, 0, offset, 1, false);
        header.leader_epoch = leader_epoch;
        state.apply(&header, None);
    };
    (0..7).for_each(|offset| write(offset, 3));
    (7..20).for_each(|offset| write(offset, 4));

    let known = |state: &ProducerState| {
        let is_known = |sequence: &i32| {
            state
                .check(&data(99, 1, 0, *sequence, 1, false), None, CLIENT, true)
                .is_ok()
        };
        (0..20).filter(is_known).collect::<Vec<_>>()
    };
    assert_eq!(known(&state), [2, 3, 4, 5, 6, 15, 16, 17, 18, 19]);
}

#[test]
fn new_epochs_fence_and_start_with_sequence_zero() {
    let mut state = ProducerState::default();
    state.apply(&data(0, 1, 3, 7, 1, false), None);
    let check =
        |epoch, sequence| state.check(&data(1, 1, epoch, sequence, 1, false), None, CLIENT, true);

    assert!(matches!(
        check(2, 8),
        Err(ProducerError::InvalidEpoch { current: 3, .. })
    ));
    assert!(matches!(
        check(4, 8),
        Err(ProducerError::OutOfOrderSequence { .. })
    ));
    assert_eq!(check(4, 0), Ok(None));
    assert_eq!(check(3, 8), Ok(None));

    // An unknown producer may start with any sequence, because its records may have been deleted.
    assert_eq!(
        state.check(&data(1, 2, 5, 77, 1, false), None, CLIENT, true),
        Ok(None)
    );
}

#[test]
fn sequences_wrap_and_are_still_recognised() {
    let mut state = ProducerState::default();
    state.apply(&data(0, 1, 0, i32::MAX - 1, 3, false), None);

    let retry = state
        .check(&data(9, 1, 0, i32::MAX - 1, 3, false), None, CLIENT, true)
        .unwrap();
    assert_eq!(retry.unwrap().first_sequence(), i32::MAX - 1);
    assert_eq!(
        state.check(&data(3, 1, 0, 1, 1, false), None, CLIENT, true),
        Ok(None)
    );
}

#[test]
fn transactions_hold_the_stable_offset_until_the_high_watermark_passes_their_marker() {
    let mut state = ProducerState::default();
    state.apply(&data(0, 1, 0, 0, 5, true), None);
    state.apply(&data(5, 2, 0, 0, 5, true), None);
    assert_eq!(state.first_unstable_offset(), Some(0));
    let plain = state.check(&data(10, 1, 0, 5, 1, false), None, CLIENT, true);
    assert_eq!(
        plain,
        Err(ProducerError::InvalidTxnState { producer_id: 1 })
    );

    let (header, marker) = end(10, 1, 0, EndTxn::Abort, 4);
    let txn = state.aborted_by(&header, marker).unwrap();
    assert_eq!((txn.first_offset, txn.last_offset), (0, 10));
    assert_eq!(txn.last_stable_offset, 5);

    state.apply(&header, marker);
    assert_eq!(state.first_unstable_offset(), Some(0));
    state.on_high_watermark(10);
    assert_eq!(state.first_unstable_offset(), Some(0));
    state.on_high_watermark(11);
    assert_eq!(state.first_unstable_offset(), Some(5));

    let (header, marker) = end(11, 2, 0, EndTxn::Abort, 4);
    let txn = state.aborted_by(&header, marker).unwrap();
    assert_eq!(txn.last_stable_offset, 12);

    state.apply(&header, marker);
    state.on_high_watermark(12);
    assert_eq!(state.first_unstable_offset(), None);
}

#[test]
fn markers_are_fenced_by_epoch_and_coordinator() {
    let mut state = ProducerState::default();
    state.apply(&data(0, 1, 3, 0, 1, true), None);
    let check = |state: &ProducerState, epoch, coordinator, origin| {
        let (header, marker) = end(1, 1, epoch, EndTxn::Commit, coordinator);
        state.check(&header, marker, origin, true)
    };

    assert!(check(&state, 2, 0, TV1).is_err());
    assert!(check(&state, 3, 0, TV1).is_ok());
    assert!(check(&state, 3, 0, TV2).is_err());
    assert!(check(&state, 4, 0, TV2).is_ok());

    let (header, marker) = end(1, 1, 4, EndTxn::Commit, 7);
    state.apply(&header, marker);
    // The same marker from the same coordinator is a retry (KAFKA-19999); a marker from an older
    // coordinator is fenced.
    assert!(check(&state, 4, 7, TV2).is_ok());
    assert!(matches!(
        check(&state, 4, 6, TV2),
        Err(ProducerError::CoordinatorFenced { current: 7, .. })
    ));

    // The marker has raised the epoch, so the next transaction must start with sequence 0.
    let check_sequence =
        |sequence| state.check(&data(2, 1, 4, sequence, 1, true), None, CLIENT, true);
    assert!(check_sequence(1).is_err());
    assert!(check_sequence(0).is_ok());
}

#[test]
fn silent_producers_expire_unless_a_transaction_is_open() {
    let mut state = ProducerState::default();
    state.apply(&data(0, 1, 0, 0, 1, false), None);
    state.apply(&data(1, 2, 0, 0, 1, true), None);

    assert_eq!(state.expire(1999, 1000), 0);
    assert_eq!(state.expire(2000, 1000), 1);
    assert!(state.get(1).is_none() && state.get(2).is_some());
}

#[test]
fn the_snapshot_is_kafkas_byte_for_byte() {
    let golden = include_bytes!("../../../../tests/golden/storage/producers.snapshot");
    let state = ProducerState::from_snapshot(golden, 13).unwrap();
    assert_eq!(state.to_snapshot(), golden);

    assert_eq!(state.first_unstable_offset(), Some(12));
    let third = state.get(9).unwrap();
    assert_eq!((third.epoch, third.last_sequence()), (0, 0));
    assert_eq!(state.get(7).unwrap().last_batch(), None);
}

#[test]
fn a_damaged_snapshot_is_refused_wherever_it_is_damaged() {
    let golden = include_bytes!("../../../../tests/golden/storage/producers.snapshot");
    for at in 0..golden.len() {
        let mut bytes = golden.to_vec();
        bytes[at] ^= 1;
        assert!(decode_snapshot(&bytes).is_err(), "byte {at}");
        assert!(decode_snapshot(&golden[..at]).is_err(), "cut at {at}");
    }
}
