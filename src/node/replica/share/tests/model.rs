//! Random tests of the share partition state machine against a simple model: fetches,
//! acknowledgements, late members, failed writes, logs that lose records at the start or in the
//! middle, and leader crashes.
//!
//! Invariants: no record is acquired by two members at once, no record is delivered again after its
//! acknowledgement was confirmed, no record is lost, and the memory is bounded by the number of
//! records in flight. A record that is stored as archiving keeps that state until it is in the
//! dead-letter queue.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use campaign_size::campaign_size;
use proptest::prelude::*;

use super::memory::Remembered;
use super::*;
use crate::share::offset_ranges::DeadLetterRange;
use crate::share::records::Write;
use crate::share::states::ShareStateChange;

const MEMBERS: [&str; 3] = ["a", "b", "c"];
const LOG_END: i64 = 600;
const ARCHIVING: i8 = 3;

#[derive(Clone, Debug)]
enum Step {
    Fetch {
        member: usize,
        records_max: i64,
        counts_records: bool,
        batches_max: usize,
    },
    /// Acknowledges `len` of the records that the member has acquired, starting at index `from`.
    Acknowledge {
        member: usize,
        from: usize,
        len: usize,
        types: Vec<Acknowledgement>,
    },
    Leave {
        member: usize,
    },
    Wait {
        ms: i64,
    },
    BeginWrite,
    EndWrite {
        is_done: bool,
    },
    LogStart {
        by: i64,
    },
    Compact {
        batch: prop::sample::Index,
    },
    Crash,
    /// Enables or disables the dead-letter queue.
    ToggleQueue,
    BeginDeadLetters,
    EndDeadLetters,
}

fn step() -> impl Strategy<Value = Step> {
    let member = || 0..MEMBERS.len();
    let acknowledgement = prop::sample::select(vec![Accept, Release, Reject, Gap, Renew]);
    prop_oneof![
        6 => (member(), 1..60_i64, any::<bool>(), 1..8_usize).prop_map(
            |(member, records_max, counts_records, batches_max)| Step::Fetch {
                member,
                records_max,
                counts_records,
                batches_max,
            }
        ),
        8 => (member(), 0..50_usize, 1..30_usize, prop::collection::vec(acknowledgement, 1..3))
            .prop_map(|(member, from, len, types)| Step::Acknowledge { member, from, len, types }),
        1 => member().prop_map(|member| Step::Leave { member }),
        2 => (1..LOCK_MS).prop_map(|ms| Step::Wait { ms }),
        5 => Just(Step::BeginWrite),
        6 => prop::bool::weighted(0.8).prop_map(|is_done| Step::EndWrite { is_done }),
        1 => (0..15_i64).prop_map(|by| Step::LogStart { by }),
        1 => any::<prop::sample::Index>().prop_map(|batch| Step::Compact { batch }),
        1 => Just(Step::Crash),
        1 => Just(Step::ToggleQueue),
        2 => Just(Step::BeginDeadLetters),
        2 => Just(Step::EndDeadLetters),
    ]
}

/// The acquisition lock of a record.
#[derive(Debug, PartialEq)]
struct Lock {
    member: usize,
    expiry_ms: i64,
    /// Whether an acknowledgement of the record waits for its write.
    is_acknowledged: bool,
}

/// An acknowledgement of one record that waits for its write.
struct Pending {
    write_number: u64,
    offset: i64,
    acknowledgement: Acknowledgement,
}

/// The state machine under test, its environment, and the state that the test expects.
struct Model {
    records: Records,
    settings: ShareSettings,
    log: Vec<LogBatch>,
    log_start: i64,
    now_ms: i64,
    write_in_flight: Option<Write>,
    coordinator: Remembered,

    /// Acquired records, by offset.
    held: BTreeMap<i64, Lock>,
    /// Offsets whose acknowledgement was confirmed, and all delivered offsets.
    done: BTreeSet<i64>,
    delivered: BTreeSet<i64>,
    pending: Vec<Pending>,

    /// Offsets that were stored as archiving, and offsets in the dead-letter queue.
    archiving: BTreeSet<i64>,
    dead_letters: BTreeSet<i64>,
    dead_letters_in_flight: Option<Vec<DeadLetterRange>>,
}

impl Model {
    fn new(sizes: &[i64]) -> Self {
        let mut log = Vec::new();
        let mut first = 0;
        for size in sizes.iter().cycle() {
            let last = first + size - 1;
            if last >= LOG_END {
                break;
            }
            log.push(LogBatch {
                first,
                last,
                is_aborted: false,
            });
            first = last + 1;
        }

        Self {
            records: Records::new(0),
            settings: settings(),
            log,
            log_start: 0,
            now_ms: 0,
            write_in_flight: None,
            coordinator: Remembered::default(),
            held: BTreeMap::new(),
            done: BTreeSet::new(),
            delivered: BTreeSet::new(),
            pending: Vec::new(),
            archiving: BTreeSet::new(),
            dead_letters: BTreeSet::new(),
            dead_letters_in_flight: None,
        }
    }

    /// Returns batches, starting with the one that contains this offset or follows it.
    fn read(&self, from: i64, batches_max: usize) -> Vec<LogBatch> {
        let batches = self.log.iter().filter(|batch| batch.last >= from);
        batches.take(batches_max).copied().collect()
    }

    fn run(&mut self, step: &Step) {
        match step {
            Step::Fetch {
                member,
                records_max,
                counts_records,
                batches_max,
            } => self.fetch(*member, *records_max, *counts_records, *batches_max),
            Step::Acknowledge {
                member,
                from,
                len,
                types,
            } => self.acknowledge(*member, *from, *len, types),
            Step::Leave { member } => self.leave(*member),
            Step::Wait { ms } => {
                self.now_ms += ms;
                self.records.expire(self.now_ms, &self.settings);
                let now_ms = self.now_ms;
                self.held
                    .retain(|_, lock| lock.is_acknowledged || lock.expiry_ms > now_ms);
            }
            Step::BeginWrite => {
                if let Some(write) = self.records.take_write() {
                    self.write_in_flight = Some(write);
                }
            }
            Step::EndWrite { is_done } => self.end_write(*is_done),
            Step::LogStart { by } => self.raise_log_start(*by),
            Step::Compact { batch } => {
                let at = batch.index(self.log.len());
                if self.log.len() > 2 {
                    self.log.remove(at);
                }
            }
            Step::Crash => self.crash(),
            Step::ToggleQueue => self.settings.has_dead_letter_queue ^= true,
            Step::BeginDeadLetters => {
                if let Some(ranges) = self.records.take_dead_letters() {
                    assert_eq!(self.dead_letters_in_flight.replace(ranges), None);
                }
            }
            Step::EndDeadLetters => self.end_dead_letters(),
        }

        self.records.check();
        let bound = 3 * usize::try_from(self.records.in_flight()).unwrap() + 1;
        assert!(self.records.runs.len() <= bound, "{:?}", self.records);
    }

    fn fetch(&mut self, member: usize, records_max: i64, counts_records: bool, batches_max: usize) {
        self.raise_log_start(0);
        let from = self.records.next_read_offset(&self.settings);
        let Some(from) = from.filter(|from| *from >= self.log_start) else {
            return;
        };

        let found = self.read(from, batches_max);
        let request = AcquireRequest {
            member: Arc::from(MEMBERS[member]),
            records_max,
            batch_size: 20,
            counts_records,
            now_ms: self.now_ms,
        };
        let acquired = self.records.acquire(&request, &self.settings, from, &found);

        let mut count = 0;
        for records in &acquired {
            for offset in records.first_offset..=records.last_offset {
                let lock = Lock {
                    member,
                    expiry_ms: self.now_ms + LOCK_MS,
                    is_acknowledged: false,
                };
                let before = self.held.insert(offset, lock);
                assert_eq!(before, None, "{offset} is with two members");
                assert!(!self.done.contains(&offset), "{offset} was done with");
                assert!(
                    !self.archiving.contains(&offset),
                    "{offset} is a dead letter"
                );
                self.delivered.insert(offset);
                count += 1;
            }
        }
        assert!(!counts_records || count <= records_max);
    }

    fn acknowledge(&mut self, member: usize, from: usize, len: usize, types: &[Acknowledgement]) {
        let offsets: Vec<i64> = self
            .held
            .iter()
            .filter(|(_, lock)| lock.member == member && !lock.is_acknowledged)
            .map(|(offset, _)| *offset)
            .skip(from)
            .take(len)
            .collect();
        let Some(stretch) = offsets.chunk_by(|one, next| one + 1 == *next).next() else {
            return;
        };

        let batch = AcknowledgedBatch {
            first_offset: stretch[0],
            last_offset: stretch[stretch.len() - 1],
            acknowledgements: match types {
                [all] => vec![*all],
                each => each.iter().copied().cycle().take(stretch.len()).collect(),
            },
        };

        // Another member cannot acknowledge these records.
        let others = (member + 1) % MEMBERS.len();
        let stranger = self.records.clone().acknowledge(
            MEMBERS[others],
            std::slice::from_ref(&batch),
            &self.settings,
            self.now_ms,
        );
        assert!(stranger.is_err());

        let write = self
            .records
            .acknowledge(
                MEMBERS[member],
                std::slice::from_ref(&batch),
                &self.settings,
                self.now_ms,
            )
            .unwrap();

        for (at, offset) in stretch.iter().enumerate() {
            let acknowledgement = *batch
                .acknowledgements
                .get(at)
                .unwrap_or(&batch.acknowledgements[0]);
            let lock = self.held.get_mut(offset).unwrap();
            if acknowledgement == Renew {
                lock.expiry_ms = self.now_ms + LOCK_MS;
            } else {
                lock.is_acknowledged = true;
                self.pending.push(Pending {
                    write_number: write.unwrap(),
                    offset: *offset,
                    acknowledgement,
                });
            }
        }
    }

    fn leave(&mut self, member: usize) {
        let write = self.records.release(MEMBERS[member], &self.settings);
        for (offset, lock) in &mut self.held {
            if lock.member == member && !lock.is_acknowledged {
                lock.is_acknowledged = true;
                self.pending.push(Pending {
                    write_number: write.unwrap(),
                    offset: *offset,
                    acknowledgement: Release,
                });
            }
        }
    }

    fn end_write(&mut self, is_done: bool) {
        let Some(write) = self.write_in_flight.take() else {
            return;
        };

        if is_done {
            self.coordinator.change(&change_of(&write));
            self.check_archiving();
        }
        self.records.written(write.number, is_done);
        self.settle(write.number, is_done);
        self.records.expire(self.now_ms, &self.settings);
    }

    /// Asserts that a record leaves the archiving state only after it is in the dead-letter queue.
    fn check_archiving(&mut self) {
        let stored: BTreeSet<i64> = self
            .coordinator
            .offsets
            .iter()
            .filter(|(_, (state, _))| *state == ARCHIVING)
            .map(|(offset, _)| *offset)
            .collect();
        for offset in self.archiving.difference(&stored) {
            assert!(
                self.dead_letters.contains(offset),
                "{offset} is not in the queue"
            );
        }
        self.archiving.extend(stored);
    }

    fn end_dead_letters(&mut self) {
        let Some(ranges) = self.dead_letters_in_flight.take() else {
            return;
        };
        for offset in ranges
            .iter()
            .flat_map(|range| range.first_offset..=range.last_offset)
        {
            assert!(self.delivered.contains(&offset) && !self.held.contains_key(&offset));
            self.dead_letters.insert(offset);
        }
        self.records.dead_letters_written();
    }

    /// Confirms or rejects the acknowledgements of a write. Members whose locks have expired lose
    /// their records.
    fn settle(&mut self, number: u64, is_done: bool) {
        for entry in self
            .pending
            .extract_if(.., |entry| entry.write_number == number)
        {
            if is_done && entry.acknowledgement != Release {
                self.done.insert(entry.offset);
            }
        }

        // Query the state machine for the holder of a record. The model only knows that no other
        // member may hold it.
        let holds = |offset: i64| {
            let mut runs = self.records.runs.within(offset, offset);
            runs.next().is_some_and(|(_, _, run)| {
                matches!(
                    run.state,
                    super::super::offset_ranges::DeliveryState::Acquired { .. }
                )
            })
        };
        let pending: BTreeSet<i64> = self.pending.iter().map(|entry| entry.offset).collect();
        let now_ms = self.now_ms;
        self.held.retain(|offset, lock| {
            let is_pending = pending.contains(offset);
            if !is_pending {
                lock.is_acknowledged = false;
            }
            holds(*offset) && (is_pending || lock.expiry_ms > now_ms)
        });
    }

    fn raise_log_start(&mut self, by: i64) {
        self.log_start += by;
        let log_start = self.log_start;
        self.log.retain(|batch| batch.last >= log_start);
        self.records.log_starts_at(log_start);

        let start = self.records.start().min(log_start);
        self.held.retain(|offset, _| *offset >= start);
        self.pending.retain(|entry| entry.offset >= start);
    }

    fn crash(&mut self) {
        self.write_in_flight = None;
        self.dead_letters_in_flight = None;
        self.held.clear();
        self.pending.clear();

        let start = self.coordinator.start_offset;
        self.records = Records::load(start, &self.coordinator.state(), &self.settings).unwrap();
        self.records.log_starts_at(self.log_start);
    }

    /// All members leave, and one member processes all remaining records.
    fn finish(&mut self) {
        for step in [
            Step::Crash,
            Step::BeginDeadLetters,
            Step::EndDeadLetters,
            Step::BeginWrite,
            Step::EndWrite { is_done: true },
        ] {
            self.run(&step);
        }
        assert!(self.archiving.is_subset(&self.dead_letters));

        for _ in 0..2000 {
            self.fetch(0, 500, false, 100);
            if self.held.is_empty() {
                break;
            }
            let len = self.held.len();
            self.run(&Step::Acknowledge {
                member: 0,
                from: 0,
                len,
                types: vec![Accept],
            });
            self.run(&Step::BeginWrite);
            self.run(&Step::EndWrite { is_done: true });
        }

        for batch in &self.log {
            for offset in batch.first.max(self.log_start)..=batch.last {
                assert!(
                    self.delivered.contains(&offset),
                    "{offset} was never delivered"
                );
            }
        }
        assert!(self.records.runs.is_empty(), "{:?}", self.records);
    }
}

fn change_of(write: &Write) -> ShareStateChange {
    ShareStateChange {
        state_epoch: 0,
        leader_epoch: 0,
        start_offset: write.start_offset,
        delivery_complete_count: write.delivery_complete_count,
        batches: write.batches.clone(),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(campaign_size(48, 256)))]

    #[test]
    fn no_record_is_lost_or_with_two_members(
        sizes in prop::collection::vec(1..25_i64, 1..10),
        steps in prop::collection::vec(step(), 1..150),
    ) {
        let mut world = Model::new(&sizes);
        for step in &steps {
            world.run(step);
        }
        world.finish();
    }
}
