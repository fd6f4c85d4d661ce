//! Detects a follower that repeats the same step without getting closer to its leader.
//!
//! A *setback* is a Fetch response that makes the follower truncate, or that has a batch with a
//! later leader epoch than the partition. A single setback is normal after a leader change. If the
//! same setback repeats within one leader epoch, the follower is *stalled*.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use super::{FetchPosition, Partition, Role};

/// The step that a follower repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StallCause {
    /// The leader sends batches, and then reports that they diverge from this offset on.
    Truncation { offset: i64 },
    /// The next batch has a later leader epoch than the partition, so the follower must not append
    /// it.
    LaterEpoch { offset: i64, epoch: i32 },
}

/// The latest setback of a follower, until the follower has got past it.
#[derive(Default)]
pub(crate) struct Stall {
    latest: Mutex<Option<Box<Setback>>>,
    /// Whether the last Fetch response could not be applied to the log. Only metrics read it.
    is_failing: AtomicBool,
}

/// A fetch whose response did not bring the follower closer to its leader.
struct Setback {
    cause: StallCause,
    position: FetchPosition,
    /// Number of directly preceding setbacks with the same cause in the same leader epoch.
    repetitions: u32,
}

impl Setback {
    fn matches(&self, position: &FetchPosition, cause: StallCause) -> bool {
        self.cause == cause && self.position.leader_epoch == position.leader_epoch
    }
}

impl Stall {
    /// Returns whether the previous setback had the same cause in the same leader epoch.
    pub(super) fn is_repeated(&self, position: &FetchPosition, cause: StallCause) -> bool {
        let latest = self.latest.lock();
        latest
            .as_ref()
            .is_some_and(|previous| previous.matches(position, cause))
    }

    /// Records that the response to a fetch from `position` was of no use.
    pub(super) fn record(&self, position: &FetchPosition, cause: StallCause) {
        let mut latest = self.latest.lock();
        let previous = latest
            .take()
            .filter(|previous| previous.matches(position, cause));

        let repetitions = previous.map_or(0, |previous| previous.repetitions.saturating_add(1));
        *latest = Some(Box::new(Setback {
            cause,
            position: *position,
            repetitions,
        }));
    }

    /// Records that the leader has accepted a fetch from `position`. Forgets the setback if the
    /// follower has got past it: it has reached the offset from which it had to truncate, or has
    /// appended the batch with the later epoch.
    pub fn record_accepted(&self, position: &FetchPosition) {
        let mut latest = self.latest.lock();
        latest.take_if(|setback| match setback.cause {
            StallCause::Truncation { .. } => position.offset >= setback.position.offset,
            StallCause::LaterEpoch { offset, .. } => position.offset > offset,
        });
    }

    /// Records whether the follower has failed to apply a Fetch response to its log.
    pub fn set_failing(&self, is_failing: bool) {
        self.is_failing.store(is_failing, Ordering::Relaxed);
    }

    /// Returns how often the latest setback has been repeated.
    pub fn repetitions(&self) -> u32 {
        let latest = self.latest.lock();
        latest.as_ref().map_or(0, |setback| setback.repetitions)
    }
}

impl Partition {
    /// Returns why this follower does not catch up, if it has repeated a step in the current leader
    /// epoch.
    pub fn stall(&self) -> Option<StallCause> {
        let Role::Follower { epoch, .. } = *self.role.read_briefly() else {
            return None;
        };

        let latest = self.stall.latest.lock();
        let setback = latest.as_ref()?;
        let is_stalled = setback.repetitions > 0 && setback.position.leader_epoch == epoch;
        is_stalled.then_some(setback.cause)
    }

    /// Returns whether a local failure or a stall keeps this replica from following its leader. The
    /// result has no meaning on a leader.
    pub fn has_replication_failure(&self) -> bool {
        if self.stall.is_failing.load(Ordering::Relaxed) || self.is_unwritable() {
            return true;
        }

        // The first condition usually avoids the role lock, whose holder may wait for a disk.
        self.stall.repetitions() > 0 && self.stall().is_some()
    }
}
