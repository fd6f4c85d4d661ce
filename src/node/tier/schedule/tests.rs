//! Tests of the schedule with simulated readers. A key is a reader and the number of an extent.

use super::*;

type Key = (usize, usize);

const MIB: u64 = 1 << 20;
const COST: Cost = Cost {
    stored_bytes: MIB,
    peak_bytes: MIB,
    kept_bytes: MIB,
};
const STEP: Duration = Duration::from_millis(100);
const READS_PER_EXTENT: usize = 4;

/// A schedule whose downloads take one step.
struct Simulation {
    schedule: Schedule<Key, Key, ()>,
    now: Instant,
    downloads: usize,
}

impl Simulation {
    fn new(extents: u64) -> Self {
        Self {
            schedule: Schedule::new(extents * MIB),
            now: Instant::now(),
            downloads: 0,
        }
    }

    fn is_ready(&mut self, key: Key) -> bool {
        matches!(
            self.schedule.request(key, COST, self.now, || key),
            Lookup::Ready(())
        )
    }

    /// Tries the read with this number, and returns whether it has succeeded.
    fn read(&mut self, reader: usize, number: usize) -> bool {
        let (key, is_at_end) = (
            (reader, number / READS_PER_EXTENT),
            (number + 1).is_multiple_of(READS_PER_EXTENT),
        );
        let is_ready = self.is_ready(key);
        if is_ready {
            self.schedule.record_read(key, is_at_end, is_at_end);
        }
        is_ready
    }

    fn step(&mut self) {
        let admitted = self.schedule.admit(self.now);
        assert!(self.schedule.used_bytes <= self.schedule.capacity_bytes);
        self.now += STEP;
        for key in admitted {
            self.downloads += 1;
            self.schedule.finish(key, Ok(((), STEP)), self.now);
        }
    }
}

#[test]
fn more_readers_than_memory_download_each_extent_once() {
    const READS: usize = 3 * READS_PER_EXTENT;
    let (mut simulation, mut positions) = (Simulation::new(4), [0; 50]);
    for _ in 0..1000 {
        for (reader, position) in positions.iter_mut().enumerate() {
            if *position < READS && simulation.read(reader, *position) {
                *position += 1;
            }
        }
        simulation.step();
    }
    assert_eq!((positions, simulation.downloads), ([READS; 50], 3 * 50));
}

#[test]
fn a_reader_that_polls_rarely_makes_progress_beside_busy_ones() {
    let (mut simulation, mut positions, mut rare) = (Simulation::new(4), [0; 20], 0);
    for step in 0..1000_usize {
        for (reader, position) in positions.iter_mut().enumerate() {
            *position += usize::from(simulation.read(reader, *position));
        }
        if step.is_multiple_of(100) {
            rare += usize::from(simulation.read(99, rare));
        }
        simulation.step();
    }
    assert!(rare >= 3, "{rare}");
}

#[test]
fn readers_that_leave_block_others_only_for_a_lease() {
    let (mut simulation, mut steps) = (Simulation::new(4), 0);
    for reader in 0..1000 {
        simulation.read(reader, 0);
    }
    while !simulation.read(1000, 0) {
        simulation.step();
        steps += 1;
        assert!(steps * STEP <= LEASE + 2 * STEP);
    }
    assert_eq!(simulation.downloads, 5);
    simulation.now += LONG_LEASE;
    simulation.step();
    // Only the unread extents remain.
    assert_eq!(
        (simulation.schedule.used_bytes, simulation.schedule.slots.len()),
        (3 * MIB, 3)
    );
}

#[test]
fn an_awaited_extent_stays_while_other_memory_can_be_used() {
    let (mut simulation, mut position) = (Simulation::new(8), 0);
    assert!(!simulation.read(0, 0));
    for step in 0..1000_usize {
        if step.is_multiple_of(2) {
            position += usize::from(simulation.read(1, position));
        }
        simulation.step();
    }
    assert!(position > 8 * READS_PER_EXTENT);
    assert!(simulation.read(0, 0));
}

#[test]
fn downloads_that_hang_do_not_block_others() {
    let mut simulation = Simulation::new(100);
    for reader in 0..9 {
        simulation.is_ready((reader, 0));
    }
    let (mut schedule, now) = (simulation.schedule, simulation.now);
    assert_eq!(schedule.admit(now).len(), 8);
    schedule.record_silence((0, 0));
    assert_eq!(schedule.admit(now), [(8, 0)]);
    schedule.finish((0, 0), Err(TierError::Busy), now);
    assert!(!schedule.in_flight.has_room());
}

#[test]
fn read_ahead_leaves_half_of_the_link() {
    let Simulation {
        mut schedule, now, ..
    } = Simulation::new(100);
    let started = (0..20).filter(|number| schedule.read_ahead((0, *number), COST, 20, now));
    assert_eq!(started.count(), 4);
}

#[test]
fn a_reader_that_never_advances_loses_its_extent() {
    let (mut simulation, mut steps) = (Simulation::new(1), 0);
    loop {
        simulation.read(0, 0);
        if simulation.read(1, 0) {
            return;
        }
        simulation.step();
        steps += 1;
        assert!(steps * STEP <= LONG_LEASE + 3 * STEP);
    }
}

#[test]
fn an_extent_that_exceeds_the_capacity_is_downloaded_alone() {
    let mut simulation = Simulation::new(2);
    simulation.read(0, 0);
    simulation.step();
    let (large, now) = (
        Cost {
            peak_bytes: 3 * MIB,
            ..COST
        },
        simulation.now,
    );
    for (now, expected) in [(now, vec![]), (now + LEASE, vec![(1, 0)])] {
        simulation.schedule.request((1, 0), large, now, || (1, 0));
        assert_eq!(simulation.schedule.admit(now), expected);
    }
}

#[test]
fn a_slow_link_gets_few_downloads_at_a_time() {
    let (mut simulation, slow) = (Simulation::new(100), Duration::from_secs(20));
    let mut rounds = Vec::new();
    for _ in 0..3 {
        for reader in 0..50 {
            simulation.is_ready((reader, 0));
        }
        let admitted = simulation.schedule.admit(simulation.now);
        rounds.push(admitted.len());
        for key in admitted {
            simulation.schedule.finish(key, Ok(((), slow)), simulation.now);
        }
    }
    assert_eq!(rounds, [8, 2, 2]);
}

#[test]
fn read_ahead_yields_to_readers_and_grows_only_for_fast_ones() {
    let mut simulation = Simulation::new(4);
    let now = simulation.now;
    let started = [0, 1, 2, 3].map(|number| simulation.schedule.read_ahead((0, number), COST, 4, now));
    assert_eq!(started, [true, true, true, false]);
    assert!(!simulation.is_ready((0, 0)));
    for (number, window) in [(0, 8), (1, 4)] {
        let schedule = &mut simulation.schedule;
        schedule.finish((0, number), Ok(((), STEP)), now);
        assert_eq!(schedule.record_read((0, number), true, true), Some(window));
        assert_eq!(schedule.record_read((0, number), true, true), None);
        assert!(schedule.release((0, number)));
    }
    assert!(simulation.schedule.read_ahead((0, 3), COST, 4, now));
    assert!(!simulation.is_ready((1, 0)));
    assert!(!simulation.schedule.read_ahead((0, 4), COST, 4, now));
}

#[test]
fn a_failed_download_is_repeated_after_a_backoff() {
    let (
        Simulation {
            mut schedule, now, ..
        },
        key,
    ) = (Simulation::new(1), (0, 0));
    schedule.request(key, COST, now, || key);
    assert_eq!(schedule.admit(now), [key]);
    assert!(!schedule.finish(key, Err(TierError::Busy), now));
    assert!(matches!(
        schedule.request(key, COST, now, || key),
        Lookup::Failed(_)
    ));
    let now = now + RETRY_BACKOFF;
    assert!(matches!(
        schedule.request(key, COST, now, || key),
        Lookup::Pending(Some(_))
    ));
    assert_eq!(schedule.admit(now), [key]);
    assert!(schedule.finish(key, Ok(((), STEP)), now));
}

#[test]
fn the_read_ahead_grows_with_the_consecutive_reads() {
    let mut sequences = Sequences::default();
    let windows = [0, 1, 2, 3, 4, 5, 6].map(|start| sequences.extend("a", &(start..start + 1)));
    assert_eq!(windows, [0, 0, 0, 1, 1, 1, 2]);
    assert_eq!(sequences.extend("a", &(5..6)), 0, "another reader");
    assert_eq!(sequences.extend("b", &(7..8)), 0, "another partition");
    assert_eq!(sequences.extend("a", &(7..8)), 2);
}
