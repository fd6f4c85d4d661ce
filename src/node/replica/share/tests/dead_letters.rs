//! Tests of the state machine for groups with a dead-letter queue.

use super::*;
use crate::share::offset_ranges::Cause::{self, DeliveryLimit, Rejected};

/// Returns a share partition in which member "a" has acquired offsets 0 to 9.
fn acquired() -> Bench {
    let mut bench = Bench::new();
    bench.settings.has_dead_letter_queue = true;
    bench.settings.delivery_count_max = 2;
    assert_eq!(
        bench.take(&acquire_request("a", 10), &[(0, 9)]),
        [(0, 9, 1)]
    );
    bench
}

impl Bench {
    fn dead_letters(&mut self) -> Vec<(i64, i64, i16, Cause)> {
        let ranges = self.records.take_dead_letters().unwrap_or_default();
        ranges
            .iter()
            .map(|range| {
                (
                    range.first_offset,
                    range.last_offset,
                    range.delivery_count,
                    range.cause,
                )
            })
            .collect()
    }

    /// Returns the `delivery_complete_count` of the next write, without starting it.
    fn next_complete_count(&self) -> i32 {
        let write = self.records.clone().take_write().unwrap();
        write.delivery_complete_count
    }

    fn acknowledge_all(&mut self, first: i64, last: i64, acknowledgement: Acknowledgement) {
        let batch = acknowledged(first, last, &[acknowledgement]);
        self.acknowledge("a", &[batch]).unwrap();
    }
}

#[test]
fn rejected_records_are_archived_in_three_steps() {
    let mut bench = acquired();
    let batch = acknowledged(0, 3, &[Reject, Reject, Gap, Accept]);
    bench.acknowledge("a", &[batch]).unwrap();
    assert_eq!(bench.dead_letters(), []);
    assert_eq!(bench.next_complete_count(), 2);
    assert_eq!(
        bench.write(true),
        [(0, 1, 3, 1), (2, 2, 4, 1), (3, 3, 2, 1)]
    );
    assert_eq!(bench.bounds(), (0, 10));

    assert_eq!(bench.dead_letters(), [(0, 1, 1, Rejected)]);
    assert!(!bench.records.has_no_pending_writes());
    assert_eq!(bench.take(&acquire_request("b", 10), &[(0, 9)]), []);
    let again = bench.acknowledge("a", &[acknowledged(0, 0, &[Accept])]);
    assert_eq!(again, Err(InvalidAcknowledgement::NotHeld));

    bench.records.dead_letters_written();
    assert_eq!(bench.next_complete_count(), 4);
    assert_eq!(bench.write(true), [(0, 1, 4, 1)]);
    assert_eq!(bench.bounds(), (4, 10));
    assert!(bench.records.has_no_pending_writes());
}

#[test]
fn a_rejection_that_is_not_persisted_writes_no_dead_letter() {
    let mut bench = acquired();
    bench.acknowledge_all(0, 9, Reject);
    bench.write(false);
    assert_eq!(bench.dead_letters(), []);
    bench.acknowledge_all(0, 9, Accept);
}

#[test]
fn releases_and_expired_locks_at_the_delivery_limit_write_dead_letters() {
    let mut bench = acquired();
    bench.acknowledge_all(0, 9, Release);
    assert_eq!(bench.write(true), [(0, 9, 0, 1)]);

    assert_eq!(
        bench.take(&acquire_request("a", 10), &[(0, 9)]),
        [(0, 9, 2)]
    );

    bench.acknowledge_all(0, 2, Release);
    bench.records.expire(LOCK_MS, &bench.settings);
    assert_eq!(bench.dead_letters(), []);
    assert_eq!(bench.write(true), [(0, 9, 3, 2)]);
    assert_eq!(bench.dead_letters(), [(0, 9, 2, DeliveryLimit)]);
}

#[test]
fn one_write_to_the_queue_is_in_flight() {
    let mut bench = acquired();
    bench.acknowledge_all(0, 1, Reject);
    bench.write(true);
    assert_eq!(bench.dead_letters(), [(0, 1, 1, Rejected)]);

    bench.acknowledge_all(2, 3, Reject);
    bench.write(true);
    assert_eq!(bench.dead_letters(), []);

    bench.records.dead_letters_written();
    assert_eq!(bench.write(true), [(0, 1, 4, 1)]);
    assert_eq!(bench.dead_letters(), [(2, 3, 1, Rejected)]);
}

#[test]
fn the_log_start_offset_does_not_drop_dead_letters() {
    let mut bench = acquired();
    bench.acknowledge_all(4, 5, Reject);
    bench.records.log_starts_at(8);
    assert_eq!(bench.bounds(), (4, 10));

    bench.write(true);
    assert_eq!(bench.dead_letters(), [(4, 5, 1, Rejected)]);

    bench.records.dead_letters_written();
    bench.records.log_starts_at(8);
    assert_eq!(bench.bounds(), (8, 10));
}

/// The group has no queue here, as after a downgrade of `share.version`.
#[test]
fn loaded_records_continue_with_the_write_to_the_queue() {
    let batches =
        [(5, 6, 1), (7, 7, 5)].map(|(first_offset, last_offset, delivery_count)| StateBatch {
            first_offset,
            last_offset,
            delivery_state: 3,
            delivery_count,
        });
    let state = ShareState {
        state_epoch: 1,
        start_offset: 5,
        batches: batches.to_vec(),
    };
    let mut bench = Bench {
        records: Records::load(5, &state, &settings()).unwrap(),
        settings: settings(),
    };

    assert_eq!(bench.records.next_read_offset(&bench.settings), Some(8));
    assert_eq!(
        bench.dead_letters(),
        [(5, 6, 1, Rejected), (7, 7, 5, DeliveryLimit)]
    );

    bench.records.dead_letters_written();
    assert_eq!(bench.write(true), [(5, 6, 4, 1), (7, 7, 4, 5)]);
    assert_eq!(bench.bounds(), (8, 8));
}
