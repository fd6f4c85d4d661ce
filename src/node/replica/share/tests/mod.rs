//! Tests of the delivery state of share partitions. `model`: random operations against a simple
//! model; `memory`: an in-memory coordinator; `threads`: with a log and a coordinator;
//! `dead_letters`: groups with a dead-letter queue.

mod dead_letters;
pub mod memory;
mod model;
mod threads;

use std::sync::Arc;

use ottla_config::ShareOffsetReset;

use super::acknowledge::Acknowledgement::{Accept, Gap, Reject, Release, Renew};
use super::acknowledge::{AcknowledgedBatch, Acknowledgement, InvalidAcknowledgement};
use super::acquire::{AcquireRequest, AcquiredRecords, LogBatch};
use super::records::Records;
use super::settings::ShareSettings;
use super::states::{ShareState, StateBatch};

pub const LOCK_MS: i64 = 30_000;

pub fn settings() -> ShareSettings {
    ShareSettings {
        record_locks_max: 100,
        delivery_count_max: 5,
        lock_duration_ms: 30_000,
        may_renew: true,
        reads_committed: false,
        offset_reset: ShareOffsetReset::Earliest,
        has_dead_letter_queue: false,
    }
}

fn acquire_request(member: &str, records_max: i64) -> AcquireRequest {
    AcquireRequest {
        member: Arc::from(member),
        records_max,
        batch_size: 500,
        counts_records: false,
        now_ms: 0,
    }
}

fn log(batches: &[(i64, i64)]) -> Vec<LogBatch> {
    let batches = batches.iter().map(|(first, last)| LogBatch {
        first: *first,
        last: *last,
        is_aborted: false,
    });
    batches.collect()
}

fn acknowledged(
    first_offset: i64,
    last_offset: i64,
    types: &[Acknowledgement],
) -> AcknowledgedBatch {
    AcknowledgedBatch {
        first_offset,
        last_offset,
        acknowledgements: types.to_vec(),
    }
}

/// Returns the first offset, the last offset and the delivery count of each range.
fn shown(acquired: &[AcquiredRecords]) -> Vec<(i64, i64, i16)> {
    acquired
        .iter()
        .map(|records| {
            (
                records.first_offset,
                records.last_offset,
                records.delivery_count,
            )
        })
        .collect()
}

/// A share partition with the settings of [`settings`], and its test operations.
struct Bench {
    records: Records,
    settings: ShareSettings,
}

impl Bench {
    fn new() -> Self {
        Self {
            records: Records::new(0),
            settings: settings(),
        }
    }

    /// Acquires records from a log with the batches `found`, each with its first and last offset.
    fn take(&mut self, request: &AcquireRequest, found: &[(i64, i64)]) -> Vec<(i64, i64, i16)> {
        let Some(from) = self.records.next_read_offset(&self.settings) else {
            return Vec::new();
        };

        let found = log(found);
        let acquired = self.records.acquire(request, &self.settings, from, &found);
        self.records.check();
        shown(&acquired)
    }

    fn acknowledge(
        &mut self,
        member: &str,
        batches: &[AcknowledgedBatch],
    ) -> Result<Option<u64>, InvalidAcknowledgement> {
        let result = self.records.acknowledge(member, batches, &self.settings, 0);
        self.records.check();
        result
    }

    /// Completes the next write and returns its batches: first offset, last offset, delivery state
    /// and delivery count. The states are 0 (available), 2 (acknowledged), 3 (archiving) and 4
    /// (archived).
    fn write(&mut self, is_done: bool) -> Vec<(i64, i64, i8, i16)> {
        let Some(write) = self.records.take_write() else {
            return Vec::new();
        };
        self.records.written(write.number, is_done);
        self.records.check();

        let batches = write.batches.iter().map(|batch| {
            let StateBatch {
                first_offset,
                last_offset,
                delivery_state,
                delivery_count,
            } = *batch;
            (first_offset, last_offset, delivery_state, delivery_count)
        });
        batches.collect()
    }

    fn bounds(&self) -> (i64, i64) {
        (self.records.start(), self.records.next())
    }
}

#[test]
fn records_are_acquired_once_and_the_start_offset_advances() {
    let mut bench = Bench::new();
    let found = [(0, 4), (5, 9), (10, 14)];

    assert_eq!(bench.take(&acquire_request("a", 7), &found), [(0, 9, 1)]);
    assert_eq!(bench.take(&acquire_request("b", 7), &found), [(10, 14, 1)]);
    assert_eq!(bench.take(&acquire_request("c", 7), &found), []);

    assert_eq!(
        bench.acknowledge("b", &[acknowledged(0, 4, &[Accept])]),
        Err(InvalidAcknowledgement::NotHeld)
    );
    assert_eq!(
        bench.acknowledge("a", &[acknowledged(0, 4, &[Accept])]),
        Ok(Some(0))
    );
    assert_eq!(
        bench.acknowledge("a", &[acknowledged(4, 5, &[Accept])]),
        Err(InvalidAcknowledgement::AlreadyAcknowledged)
    );

    assert_eq!(bench.bounds(), (0, 15));
    assert_eq!(bench.write(true), [(0, 4, 2, 1)]);
    assert_eq!(bench.bounds(), (5, 15));

    assert_eq!(
        bench.acknowledge("b", &[acknowledged(10, 14, &[Reject])]),
        Ok(Some(1))
    );
    assert_eq!(bench.write(true), [(10, 14, 4, 1)]);
    assert_eq!(bench.bounds(), (5, 15));

    assert_eq!(
        bench.acknowledge("a", &[acknowledged(5, 9, &[Gap])]),
        Ok(Some(2))
    );
    bench.write(true);
    assert_eq!(bench.bounds(), (15, 15));
    assert!(bench.records.runs.is_empty());

    // A finished record may be acknowledged again, because the first response may have been lost.
    assert_eq!(
        bench.acknowledge("a", &[acknowledged(0, 9, &[Accept])]),
        Ok(None)
    );
    assert_eq!(
        bench.acknowledge("a", &[acknowledged(15, 15, &[Accept])]),
        Err(InvalidAcknowledgement::NotHeld)
    );
}

#[test]
fn invalid_acknowledgements_change_nothing() {
    let mut bench = Bench::new();
    bench.take(&acquire_request("a", 10), &[(0, 9)]);

    let each = [Accept, Accept, Release, Release, Reject];
    let refused = bench.acknowledge(
        "a",
        &[acknowledged(0, 4, &each), acknowledged(5, 10, &[Accept])],
    );
    assert_eq!(refused, Err(InvalidAcknowledgement::NotDelivered));
    assert_eq!(bench.write(true), []);

    assert_eq!(
        bench.acknowledge("a", &[acknowledged(0, 4, &each)]),
        Ok(Some(0))
    );
    assert_eq!(
        bench.write(true),
        [(0, 1, 2, 1), (2, 3, 0, 1), (4, 4, 4, 1)]
    );
    assert_eq!(bench.bounds(), (2, 10));

    assert_eq!(
        bench.take(&acquire_request("b", 10), &[(0, 9)]),
        [(2, 3, 2)]
    );
}

#[test]
fn failed_writes_keep_the_acquisition_lock() {
    let mut bench = Bench::new();
    bench.take(&acquire_request("a", 10), &[(0, 9)]);
    bench
        .acknowledge("a", &[acknowledged(0, 9, &[Accept])])
        .unwrap();

    let write = bench.records.take_write().unwrap();
    assert_eq!(write.delivery_complete_count, 10);
    // Records with an acknowledgement in flight do not expire.
    assert!(!bench.records.expire(LOCK_MS, &bench.settings));
    assert_eq!(bench.records.next_expiry_ms(), None);

    bench.records.written(write.number, false);
    assert_eq!(bench.take(&acquire_request("b", 10), &[(0, 9)]), []);
    assert_eq!(bench.records.next_expiry_ms(), Some(LOCK_MS));
    assert!(!bench.records.expire(LOCK_MS - 1, &bench.settings));
    assert!(bench.records.expire(LOCK_MS, &bench.settings));

    assert_eq!(
        bench.take(&acquire_request("b", 10), &[(0, 9)]),
        [(0, 9, 2)]
    );
    // The write contains the first delivery, whose lock has expired, but not the second one, which
    // is still in progress.
    assert_eq!(bench.write(true), [(0, 9, 0, 1)]);
}

#[test]
fn acquisition_locks_can_be_renewed() {
    let mut bench = Bench::new();
    bench.take(&acquire_request("a", 10), &[(0, 9)]);

    let renew = [acknowledged(0, 9, &[Renew])];
    let later = LOCK_MS - 1;
    let renewed = bench
        .records
        .acknowledge("a", &renew, &bench.settings, later);
    assert_eq!(renewed, Ok(None));
    assert_eq!(bench.records.next_expiry_ms(), Some(later + LOCK_MS));

    bench.settings.may_renew = false;
    assert_eq!(
        bench.acknowledge("a", &renew),
        Err(InvalidAcknowledgement::NotRenewable)
    );
}

#[test]
fn leaving_members_release_their_records() {
    let mut bench = Bench::new();
    bench.take(&acquire_request("a", 5), &[(0, 4)]);
    bench.take(&acquire_request("b", 5), &[(5, 9)]);

    assert_eq!(bench.records.release("c", &bench.settings), None);
    assert_eq!(bench.records.release("a", &bench.settings), Some(0));
    assert_eq!(bench.write(true), [(0, 4, 0, 1)]);
    assert_eq!(
        bench.take(&acquire_request("b", 50), &[(0, 4), (5, 9)]),
        [(0, 4, 2)]
    );
}

#[test]
fn records_in_flight_are_limited() {
    let mut bench = Bench::new();
    bench.settings.record_locks_max = 20;

    assert_eq!(
        bench.take(&acquire_request("a", 15), &[(0, 14)]),
        [(0, 14, 1)]
    );

    // Batches are not split.
    assert_eq!(
        bench.take(&acquire_request("a", 15), &[(15, 29)]),
        [(15, 29, 1)]
    );
    assert_eq!(bench.records.next_read_offset(&bench.settings), None);

    bench
        .acknowledge("a", &[acknowledged(10, 12, &[Release])])
        .unwrap();
    bench.write(true);
    assert_eq!(bench.records.next_read_offset(&bench.settings), Some(10));

    let again = bench.take(&acquire_request("b", 500), &[(0, 14), (15, 29), (30, 44)]);
    assert_eq!(again, [(10, 12, 2)]);
    assert_eq!(bench.bounds(), (0, 30));
}

#[test]
fn the_record_limit_is_strict_in_record_limit_mode() {
    let mut bench = Bench::new();
    let counting = |member, records_max| AcquireRequest {
        counts_records: true,
        ..acquire_request(member, records_max)
    };
    let found = [(0, 9), (10, 19)];

    assert_eq!(bench.take(&counting("a", 3), &found), [(0, 2, 1)]);
    // The rest of a split batch is returned as a separate range.
    assert_eq!(
        bench.take(&counting("b", 10), &found),
        [(3, 9, 1), (10, 12, 1)]
    );

    bench
        .acknowledge("b", &[acknowledged(3, 12, &[Release])])
        .unwrap();
    bench.write(true);
    assert_eq!(bench.take(&counting("c", 4), &found), [(3, 6, 2)]);
}

#[test]
fn small_batches_are_given_out_in_stretches() {
    let mut bench = Bench::new();
    let small = AcquireRequest {
        batch_size: 4,
        ..acquire_request("a", 500)
    };

    let found = [(0, 1), (2, 4), (5, 5), (6, 20), (21, 21)];
    let stretches = [(0, 4, 1), (5, 20, 1), (21, 21, 1)];
    assert_eq!(bench.take(&small, &found), stretches);
}

#[test]
fn repeatedly_released_records_are_isolated_and_archived() {
    let mut bench = Bench::new();
    let found = [(0, 99)];
    let mut sizes = Vec::new();

    for round in 1.. {
        let taken = bench.take(&acquire_request("a", 500), &found);
        let [(0, last, delivery_count)] = taken.as_slice() else {
            break;
        };
        assert_eq!(*delivery_count, round);
        sizes.push(last + 1);
        bench.records.release("a", &bench.settings);
        bench.write(true);
    }

    // After repeated releases, the batch is halved, and then the record is delivered alone.
    assert_eq!(sizes, [100, 100, 100, 50, 1]);
    assert_eq!(bench.records.start(), 1);
    assert_eq!(bench.take(&acquire_request("a", 500), &found), [(2, 2, 5)]);
}

#[test]
fn a_coordinator_that_remembers_gaps_has_them_given_out() {
    let batch = |first_offset, last_offset, delivery_state| StateBatch {
        first_offset,
        last_offset,
        delivery_state,
        delivery_count: 1,
    };
    let state = |batches: &[StateBatch]| ShareState {
        state_epoch: 1,
        start_offset: 5,
        batches: batches.to_vec(),
    };

    let known = state(&[batch(10, 14, 2), batch(15, 19, 0), batch(30, 34, 4)]);
    let mut bench = Bench {
        records: Records::load(5, &known, &settings()).unwrap(),
        settings: settings(),
    };
    bench.records.check();
    assert_eq!(bench.records.next_read_offset(&bench.settings), Some(5));

    // These records were acquired from the previous leader, and the acquisition is lost.
    for lost in [
        acknowledged(5, 9, &[Accept]),
        acknowledged(20, 24, &[Accept]),
    ] {
        assert_eq!(
            bench.acknowledge("a", &[lost]),
            Err(InvalidAcknowledgement::NotHeld)
        );
    }

    let found = [(0, 9), (10, 19), (20, 24), (28, 39)];
    let taken = bench.take(&acquire_request("a", 500), &found);
    assert_eq!(taken, [(5, 9, 1), (15, 19, 2), (20, 29, 1), (35, 39, 1)]);
    assert_eq!(bench.bounds(), (5, 40));

    let done = Records::load(5, &state(&[batch(5, 9, 2)]), &settings()).unwrap();
    assert_eq!((done.start(), done.next()), (10, 10));

    for nonsense in [
        batch(4, 9, 0),
        batch(9, 8, 0),
        batch(5, 9, 1),
        batch(5, i64::MAX, 0),
    ] {
        assert!(
            Records::load(5, &state(&[nonsense]), &settings()).is_none(),
            "{nonsense:?}"
        );
    }
    assert!(Records::load(5, &state(&[batch(5, 9, 0), batch(9, 9, 0)]), &settings()).is_none());
}

#[test]
fn deleted_records_do_not_block_the_group() {
    let mut bench = Bench::new();
    bench.take(&acquire_request("a", 500), &[(0, 9), (10, 19)]);
    bench
        .acknowledge("a", &[acknowledged(0, 3, &[Release])])
        .unwrap();
    bench.write(true);

    // The records were compacted while members had acquired them.
    assert_eq!(
        bench.take(&acquire_request("b", 500), &[(1000, 1009)]),
        [(1000, 1009, 1)]
    );
    assert_eq!(bench.bounds(), (4, 1010));

    bench.records.log_starts_at(12);
    bench.records.check();
    assert_eq!(
        bench.acknowledge("a", &[acknowledged(4, 9, &[Accept])]),
        Ok(None)
    );
    assert_eq!(
        bench.acknowledge("a", &[acknowledged(10, 19, &[Accept])]),
        Ok(Some(1))
    );
    assert_eq!(bench.write(true), [(12, 19, 2, 1)]);
    assert_eq!(bench.bounds(), (1000, 1010));

    bench.records.log_starts_at(2000);
    assert_eq!(bench.bounds(), (2000, 2000));
}

#[test]
fn aborted_records_are_nobodys() {
    let mut records = Records::new(0);
    let mut found = log(&[(0, 4), (5, 9), (10, 14), (15, 19)]);
    found[0].is_aborted = true;
    found[2].is_aborted = true;

    let taken = records.acquire(&acquire_request("a", 500), &settings(), 0, &found);
    assert_eq!(shown(&taken), [(5, 9, 1), (15, 19, 1)]);
    records.check();
    assert_eq!((records.start(), records.next()), (5, 20));
}
