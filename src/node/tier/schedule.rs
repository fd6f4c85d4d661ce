//! Decides which extents are downloaded, and which stay in memory. An *extent* is a run of whole
//! batches of a remote segment, typically 1 MiB. The *link* is the network path to the object
//! store. Pure bookkeeping: the caller passes the time, and runs the downloads.
//!
//! A cache that evicts for each new download would, with more readers than memory, evict extents
//! before they are read. So a download waits in a queue instead, until the link has room and its
//! memory is free. Each extent has a slot, which passes through three stages:
//!
//! ```text
//! request --> Queued --admit--> Loading --finish--> Ready --> evicted or expired
//!                                  ^
//! try_admit_ahead -----------------'
//! ```
//!
//! A *read-ahead* downloads an extent that no reader has requested yet. It skips the queue, but
//! uses only spare memory and bandwidth. Its *window* is the number of extents that are downloaded
//! ahead of one reader.
//!
//! Readers do not report that they have left, so a slot is protected only by a *lease*. Each
//! request renews the lease, and it ends soon after the last batch is read. A slot is removed for
//! one of three reasons:
//!
//! | Reason                              | Rule                               |
//! |-------------------------------------|------------------------------------|
//! | A queued download needs its memory. | `Slot::is_evictable_by_queue`      |
//! | A read-ahead needs its memory.      | `Slot::is_evictable_by_read_ahead` |
//! | It is no longer requested.          | `Slot::has_expired`                |

use std::collections::{HashMap, VecDeque};
use std::hash::Hash;
use std::mem;
use std::num::NonZero;
use std::time::Duration;

use lru::LruCache;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use crate::error::{Result, TierError};
use crate::limits::{Budget, InFlight};

/// Time for which an extent or a queued download is kept after a request for it.
pub const LEASE: Duration = Duration::from_secs(2);
/// Lease after the last batch is read. It is not zero, because a fetch reads the extent again if
/// another of its partitions needs the disk.
const FINAL_LEASE: Duration = Duration::from_millis(250);
/// Lease of an extent whose previous download was evicted before its reader returned.
const LONG_LEASE: Duration = Duration::from_secs(30);
/// Time after its download at which the lease of an extent ends, however often it is renewed.
const LEASE_TOTAL_MAX: Duration = LONG_LEASE;
/// Time after its last request at which an extent is evicted even for a read-ahead.
const ABANDONED_AFTER: Duration = Duration::from_secs(10);
/// Time after its last request at which an extent is dropped even if its memory is not needed.
const EXPIRED_AFTER: Duration = LONG_LEASE;
/// Time after which a failed download is repeated.
pub const RETRY_BACKOFF: Duration = Duration::from_secs(1);
/// Maximum number of queued downloads, and of extents in memory.
const SLOTS_MAX: NonZero<usize> = NonZero::new(4096).unwrap();
/// Limits for the number of extents that are read ahead for one reader.
const WINDOW_MIN: usize = 2;
const WINDOW_MAX: usize = 64;
/// The initial and the lowest limit for the bytes in flight. See [`InFlight`].
const IN_FLIGHT_BYTES_FIRST: u64 = 8 << 20;
const IN_FLIGHT_BYTES_MIN: u64 = 2 << 20;

/// The downloads and the extents in memory. `K` identifies an extent, `J` describes its download,
/// and `V` is the downloaded extent.
pub struct Schedule<K, J, V> {
    capacity_bytes: u64,
    /// Memory of the running downloads and of the downloaded extents.
    used_bytes: u64,
    in_flight: InFlight,

    slots: HashMap<K, Slot<J, V>>,
    /// The slots in [`Stage::Queued`], in the order of their first request.
    queue: VecDeque<K>,
    /// Time of the last request for any download in `queue`.
    queue_requested_at: Option<Instant>,

    /// The extents that were requested, and were dropped before any read.
    dropped_unread: LruCache<K, ()>,
    /// Limits the memory of the extents that have a [`LONG_LEASE`].
    long_leases: Budget,
    /// The extents whose last download has failed.
    failures: LruCache<K, Failure>,
}

struct Failure {
    error: TierError,
    failed_at: Instant,
}

/// The sizes of a download.
#[derive(Clone, Copy)]
pub struct Cost {
    /// Bytes on the link. [`Schedule::record_silence`] resets them to zero.
    pub stored_bytes: u64,
    /// Memory during the download.
    pub peak_bytes: u64,
    /// Memory afterwards.
    pub kept_bytes: u64,
}

/// An extent, from its first request or its read-ahead until its eviction.
struct Slot<J, V> {
    stage: Stage<J, V>,
    cost: Cost,
    usage: Usage,
    /// Time of the last request, or of the end of the download. The lease counts from it.
    used_at: Instant,
    /// Size of the read-ahead that has started the download, in extents. `None` if a reader has
    /// queued it.
    window: Option<usize>,
    /// Whether a reader has waited for the download.
    is_awaited: bool,
    /// Whether a read of this extent has triggered the read-ahead of the following ones.
    has_started_read_ahead: bool,
    /// Set if the extent has a `LONG_LEASE`, which lasts until its first read. The permit is its
    /// share of `Schedule::long_leases`.
    long_lease: Option<OwnedSemaphorePermit>,
}

enum Stage<J, V> {
    Queued(J),
    Loading,
    Ready { extent: V, loaded_at: Instant },
}

/// How far the reader has advanced in an extent. It determines the lease.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Usage {
    Unread,
    Reading,
    /// The last batch was read.
    Finished,
    /// The reader has continued after the extent.
    Released,
}

impl Usage {
    fn has_reached_end(self) -> bool {
        matches!(self, Self::Finished | Self::Released)
    }
}

/// How far a single read has advanced in an extent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ReadProgress {
    FirstHalf,
    SecondHalf,
    /// The request uses all records up to the end of the extent.
    End,
    /// A search by timestamp has taken the extent. It does not return to it, and is no sign of a
    /// sequential reader.
    Searched,
}

/// Result of [`Schedule::request`].
pub enum Lookup<V> {
    Ready(V),
    /// A download is queued or in progress. The error is that of the previous attempt.
    Pending(Option<TierError>),
    Failed(TierError),
}

impl<K: Copy + Eq + Hash, J, V: Clone> Schedule<K, J, V> {
    pub fn new(capacity_bytes: u64) -> Self {
        Self {
            capacity_bytes,
            used_bytes: 0,
            in_flight: InFlight::new(IN_FLIGHT_BYTES_FIRST, IN_FLIGHT_BYTES_MIN),
            slots: HashMap::new(),
            queue: VecDeque::new(),
            queue_requested_at: None,
            dropped_unread: LruCache::new(SLOTS_MAX),
            long_leases: Budget::new(capacity_bytes / 4),
            failures: LruCache::new(SLOTS_MAX),
        }
    }

    /// Returns an extent and renews its lease. If the extent has no slot, queues the download that
    /// `job` returns. [`Self::admit`] must then be called to start it.
    pub fn request(
        &mut self,
        key: K,
        cost: Cost,
        now: Instant,
        job: impl FnOnce() -> J,
    ) -> Lookup<V> {
        let failure = self.failures.get(&key);
        let is_backing_off = failure.is_some_and(|failure| now < failure.failed_at + RETRY_BACKOFF);
        let error = failure.map(|failure| failure.error.clone());

        if let Some(slot) = self.slots.get_mut(&key) {
            slot.used_at = now;
            match &slot.stage {
                Stage::Ready { extent, .. } => {
                    // An extent that is requested again after its end gets the full lease back.
                    if slot.usage.has_reached_end() {
                        slot.usage = Usage::Reading;
                    }
                    return Lookup::Ready(extent.clone());
                }
                Stage::Queued(_) => self.queue_requested_at = Some(now),
                Stage::Loading => {}
            }

            slot.is_awaited = true;
            return Lookup::Pending(error);
        }

        if is_backing_off && let Some(error) = error {
            return Lookup::Failed(error);
        }

        // With a full queue, the request waits without a download, and tries again at its next
        // read.
        if self.queue.len() < SLOTS_MAX.get() {
            self.enqueue(key, cost, now, job());
        }
        Lookup::Pending(error)
    }

    fn enqueue(&mut self, key: K, cost: Cost, now: Instant, job: J) {
        let mut slot = self.new_slot(Stage::Queued(job), cost, now);
        slot.is_awaited = true;

        // If the previous download was dropped unread, its reader fetches rarely. With the normal
        // lease, it would miss this download too.
        let was_dropped_unread = self.dropped_unread.pop(&key).is_some();
        if was_dropped_unread {
            slot.long_lease = self.long_leases.try_acquire(slot.cost.kept_bytes);
        }

        self.slots.insert(key, slot);
        self.queue.push_back(key);
        self.queue_requested_at = Some(now);
    }

    /// Returns whether an extent is in memory, or its download is queued or in progress.
    pub fn contains(&self, key: K) -> bool {
        self.slots.contains_key(&key)
    }

    /// Admits the download of an extent that no reader needs yet, if there is room. If it returns
    /// true, the caller must start the download.
    ///
    /// A read-ahead leaves half of the limit for the bytes in flight, and a quarter of the memory,
    /// to other downloads.
    pub fn try_admit_ahead(&mut self, key: K, cost: Cost, window: usize, now: Instant) -> bool {
        // A failed download is repeated only for a reader that needs it.
        let is_known = self.contains(key) || self.failures.contains(&key);
        let is_busy = self.has_queue() || !self.in_flight.has_spare_room();
        if is_known || is_busy {
            return false;
        }

        let mut slot = self.new_slot(Stage::Loading, cost, now);
        slot.window = Some(window);

        let usable_bytes = self.capacity_bytes / 4 * 3;
        let Some(others_bytes_max) = usable_bytes.checked_sub(slot.cost.peak_bytes) else {
            return false;
        };
        self.evict_to(others_bytes_max, |other| {
            other.is_evictable_by_read_ahead(now)
        });
        if self.used_bytes > others_bytes_max {
            return false;
        }

        self.reserve(slot.cost);
        self.slots.insert(key, slot);
        true
    }

    /// Returns the queued downloads that the caller must start now. Drops the downloads and the
    /// extents that are no longer requested.
    pub fn admit(&mut self, now: Instant) -> Vec<J> {
        self.drop_expired(now);

        let requested_at = self.queue_requested_at;
        let is_evictable = |slot: &Slot<J, V>| slot.is_evictable_by_queue(requested_at, now);

        // Downloads start in order, so the first one that does not fit blocks the others.
        let mut admitted = Vec::new();
        while self.in_flight.has_room()
            && let Some(key) = self.queue.front().copied()
            && let Some(cost) = self.slots.get(&key).map(|slot| slot.cost)
        {
            // An extent that exceeds the capacity starts once all others are evicted.
            let others_bytes_max = self.capacity_bytes.saturating_sub(cost.peak_bytes);
            self.evict_to(others_bytes_max, is_evictable);
            if self.used_bytes > others_bytes_max {
                break;
            }

            self.queue.pop_front();
            self.reserve(cost);
            admitted.extend(self.start_loading(key));
        }

        admitted
    }

    /// Moves a queued slot to [`Stage::Loading`], and returns its download.
    fn start_loading(&mut self, key: K) -> Option<J> {
        let slot = self.slots.get_mut(&key)?;
        match mem::replace(&mut slot.stage, Stage::Loading) {
            Stage::Queued(job) => Some(job),
            Stage::Loading | Stage::Ready { .. } => None,
        }
    }

    pub fn has_queue(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Returns the queued downloads that are dropped within half a lease unless their readers
    /// repeat the request.
    pub fn expiring(&self, now: Instant) -> impl Iterator<Item = &J> {
        let horizon = now + LEASE / 2;
        self.slots
            .values()
            .filter_map(move |slot| match &slot.stage {
                Stage::Queued(job) if slot.has_expired(horizon) => Some(job),
                _ => None,
            })
    }

    /// Stops counting a download that receives nothing as bytes in flight, so that objects that
    /// hang do not block the others.
    pub fn record_silence(&mut self, key: K) {
        if let Some(slot) = self.slots.get_mut(&key) {
            let stored_bytes = mem::take(&mut slot.cost.stored_bytes);
            self.in_flight.finish(stored_bytes, None);
        }
    }

    /// Stores the result of a download, with the duration of its transfer. Returns whether the
    /// previous attempt had failed.
    pub fn finish(&mut self, key: K, result: Result<(V, Duration)>, now: Instant) -> bool {
        let is_retry = self.failures.pop(&key).is_some();
        let Some(mut slot) = self.slots.remove(&key) else {
            return is_retry;
        };

        self.used_bytes -= slot.cost.peak_bytes;
        // A failure may concern only this object, so it does not lower the limit.
        let duration = result.as_ref().ok().map(|(_, duration)| *duration);
        self.in_flight.finish(slot.cost.stored_bytes, duration);

        match result {
            Ok((extent, _)) => {
                self.used_bytes += slot.cost.kept_bytes;
                slot.stage = Stage::Ready {
                    extent,
                    loaded_at: now,
                };
                slot.used_at = now;
                self.slots.insert(key, slot);
            }
            Err(error) => {
                let failed_at = now;
                self.failures.put(key, Failure { error, failed_at });
            }
        }

        is_retry
    }

    /// Records a read of a requested extent. Returns the number of extents to read ahead, at most
    /// once for each extent, and only for a sequential reader.
    pub fn record_read(&mut self, key: K, progress: ReadProgress) -> Option<usize> {
        let slot = self.slots.get_mut(&key)?;
        slot.usage = match progress {
            ReadProgress::FirstHalf | ReadProgress::SecondHalf => Usage::Reading,
            ReadProgress::End | ReadProgress::Searched => Usage::Finished,
        };
        slot.long_lease = None;

        // A reader counts as sequential if it has passed the middle of the extent, or has reached
        // one that was read ahead.
        let is_past_middle = matches!(progress, ReadProgress::SecondHalf | ReadProgress::End);
        let is_sequential = is_past_middle || slot.window.is_some();
        if !is_sequential || slot.has_started_read_ahead {
            return None;
        }
        slot.has_started_read_ahead = true;

        let window = match slot.window {
            None => WINDOW_MIN,
            // The reader had to wait despite the read-ahead, so the window was too small.
            Some(window) if slot.is_awaited => 2 * window,
            Some(window) => window,
        };
        Some(window.clamp(WINDOW_MIN, WINDOW_MAX))
    }

    /// Ends the lease of an extent whose last batch was read. Returns whether there was one.
    pub fn release(&mut self, key: K) -> bool {
        match self.slots.get_mut(&key) {
            Some(slot) if slot.usage == Usage::Finished => {
                slot.usage = Usage::Released;
                true
            }
            _ => false,
        }
    }

    fn new_slot(&self, stage: Stage<J, V>, cost: Cost, now: Instant) -> Slot<J, V> {
        // With a minimum size, the capacity also limits the number of extents in memory.
        let bytes_min = self.capacity_bytes / SLOTS_MAX.get() as u64;

        Slot {
            stage,
            cost: Cost {
                peak_bytes: cost.peak_bytes.max(bytes_min),
                kept_bytes: cost.kept_bytes.max(bytes_min),
                ..cost
            },
            usage: Usage::Unread,
            used_at: now,
            window: None,
            is_awaited: false,
            has_started_read_ahead: false,
            long_lease: None,
        }
    }

    /// Reserves the memory and the link for a download.
    fn reserve(&mut self, cost: Cost) {
        self.used_bytes += cost.peak_bytes;
        self.in_flight.start(cost.stored_bytes);
    }

    /// Evicts extents until at most `bytes_max` are used. Evicts none if that is impossible.
    ///
    /// Extents are evicted in the order in which their leases end, except that those which await
    /// their first read come last.
    fn evict_to(&mut self, bytes_max: u64, is_evictable: impl Fn(&Slot<J, V>) -> bool) {
        if self.used_bytes <= bytes_max {
            return;
        }

        let mut candidates = Vec::new();
        let mut evictable_bytes = 0;
        for (key, slot) in &self.slots {
            if let Some(lease_end) = slot.lease_end()
                && is_evictable(slot)
            {
                let order = (slot.awaits_first_read(), lease_end);
                candidates.push((order, *key));
                evictable_bytes += slot.cost.kept_bytes;
            }
        }
        if self.used_bytes - evictable_bytes > bytes_max {
            return;
        }

        candidates.sort_unstable_by_key(|(order, _)| *order);
        for (_, key) in candidates {
            if self.used_bytes > bytes_max {
                self.remove(key);
            }
        }
    }

    fn drop_expired(&mut self, now: Instant) {
        let expired: Vec<K> = self
            .slots
            .iter()
            .filter(|(_, slot)| slot.has_expired(now))
            .map(|(key, _)| *key)
            .collect();
        for key in expired {
            self.remove(key);
        }

        self.queue.retain(|key| self.slots.contains_key(key));
    }

    fn remove(&mut self, key: K) {
        let Some(slot) = self.slots.remove(&key) else {
            return;
        };

        if matches!(slot.stage, Stage::Ready { .. }) {
            self.used_bytes -= slot.cost.kept_bytes;
        }
        if slot.awaits_first_read() {
            self.dropped_unread.put(key, ());
        }
    }
}

impl<J, V> Slot<J, V> {
    /// Returns whether a queued download may take the memory of this extent: its reader has
    /// finished it, or its lease has ended.
    ///
    /// The lease is compared with the last request for a queued download, and not with `now`.
    /// Otherwise, the leases of a reader that pauses would end, and its own queued downloads would
    /// evict the extents that it has not read yet.
    fn is_evictable_by_queue(&self, queue_requested_at: Option<Instant>, now: Instant) -> bool {
        if self.is_consumed(now) {
            return true;
        }

        match (self.lease_end(), queue_requested_at) {
            (Some(lease_end), Some(requested_at)) => lease_end <= requested_at,
            _ => false,
        }
    }

    /// Returns whether a read-ahead may take the memory of this extent. No reader waits for a
    /// read-ahead, so the end of the normal lease is not enough.
    fn is_evictable_by_read_ahead(&self, now: Instant) -> bool {
        self.is_consumed(now) || self.used_at + ABANDONED_AFTER <= now
    }

    /// Returns whether the slot is dropped even if no other download needs its memory.
    fn has_expired(&self, now: Instant) -> bool {
        match self.stage {
            Stage::Queued(_) => self.used_at + self.lease() <= now,
            Stage::Loading => false,
            Stage::Ready { .. } => !self.awaits_first_read() && self.used_at + EXPIRED_AFTER <= now,
        }
    }

    /// Returns whether the extent was read to its end, and its final lease has ended.
    fn is_consumed(&self, now: Instant) -> bool {
        self.usage.has_reached_end() && self.used_at + self.lease() <= now
    }

    /// Returns whether a reader has waited for the extent, and has not read it yet.
    fn awaits_first_read(&self) -> bool {
        self.is_awaited && self.usage == Usage::Unread
    }

    /// Returns the end of the lease, or `None` unless the extent is in memory. Renewals are capped,
    /// so that a reader that never advances cannot keep the memory forever.
    fn lease_end(&self) -> Option<Instant> {
        let Stage::Ready { loaded_at, .. } = self.stage else {
            return None;
        };

        let renewed_end = self.used_at + self.lease();
        Some(renewed_end.min(loaded_at + LEASE_TOTAL_MAX))
    }

    /// Returns the duration of the lease, which counts from `used_at`.
    fn lease(&self) -> Duration {
        match self.usage {
            Usage::Unread if self.long_lease.is_some() => LONG_LEASE,
            Usage::Unread | Usage::Reading => LEASE,
            Usage::Finished => FINAL_LEASE,
            Usage::Released => Duration::ZERO,
        }
    }
}

#[cfg(test)]
mod tests {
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
            let key = (reader, number / READS_PER_EXTENT);
            let is_at_end = (number + 1).is_multiple_of(READS_PER_EXTENT);
            let progress = if is_at_end {
                ReadProgress::End
            } else {
                ReadProgress::FirstHalf
            };

            let is_ready = self.is_ready(key);
            if is_ready {
                self.schedule.record_read(key, progress);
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
        let mut simulation = Simulation::new(4);
        let mut positions = [0; 50];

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
        let mut simulation = Simulation::new(4);
        let mut positions = [0; 20];
        let mut rare = 0;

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
        let mut simulation = Simulation::new(4);
        for reader in 0..1000 {
            simulation.read(reader, 0);
        }

        let mut steps = 0;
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
            (
                simulation.schedule.used_bytes,
                simulation.schedule.slots.len()
            ),
            (3 * MIB, 3)
        );
    }

    #[test]
    fn an_awaited_extent_stays_while_other_memory_can_be_used() {
        let mut simulation = Simulation::new(8);
        assert!(!simulation.read(0, 0));

        let mut position = 0;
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
        let Simulation {
            mut schedule, now, ..
        } = simulation;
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
        let started =
            (0..20).filter(|number| schedule.try_admit_ahead((0, *number), COST, 20, now));
        assert_eq!(started.count(), 4);
    }

    #[test]
    fn a_reader_that_never_advances_loses_its_extent() {
        let mut simulation = Simulation::new(1);
        let mut steps = 0;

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

        let large = Cost {
            peak_bytes: 3 * MIB,
            ..COST
        };
        let now = simulation.now;
        for (now, expected) in [(now, vec![]), (now + LEASE, vec![(1, 0)])] {
            simulation.schedule.request((1, 0), large, now, || (1, 0));
            assert_eq!(simulation.schedule.admit(now), expected);
        }
    }

    #[test]
    fn a_slow_link_gets_few_downloads_at_a_time() {
        let mut simulation = Simulation::new(100);
        let slow = Duration::from_secs(20);
        let mut rounds = Vec::new();

        for _ in 0..3 {
            for reader in 0..50 {
                simulation.is_ready((reader, 0));
            }
            let admitted = simulation.schedule.admit(simulation.now);
            rounds.push(admitted.len());
            for key in admitted {
                simulation
                    .schedule
                    .finish(key, Ok(((), slow)), simulation.now);
            }
        }

        assert_eq!(rounds, [8, 2, 2]);
    }

    #[test]
    fn read_ahead_yields_to_readers_and_grows_only_for_fast_ones() {
        let mut simulation = Simulation::new(4);
        let now = simulation.now;

        let started = [0, 1, 2, 3].map(|number| {
            simulation
                .schedule
                .try_admit_ahead((0, number), COST, 4, now)
        });
        assert_eq!(started, [true, true, true, false]);
        assert!(!simulation.is_ready((0, 0)));

        for (number, window) in [(0, 8), (1, 4)] {
            let schedule = &mut simulation.schedule;
            schedule.finish((0, number), Ok(((), STEP)), now);
            assert_eq!(
                schedule.record_read((0, number), ReadProgress::End),
                Some(window)
            );
            assert_eq!(schedule.record_read((0, number), ReadProgress::End), None);
            assert!(schedule.release((0, number)));
        }

        assert!(simulation.schedule.try_admit_ahead((0, 3), COST, 4, now));
        assert!(!simulation.is_ready((1, 0)));
        assert!(!simulation.schedule.try_admit_ahead((0, 4), COST, 4, now));
    }

    #[test]
    fn a_failed_download_is_repeated_after_a_backoff() {
        let Simulation {
            mut schedule, now, ..
        } = Simulation::new(1);
        let key = (0, 0);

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
}
