//! Ordered offset ranges with the same delivery state: the in-memory state of a share partition.
//!
//! Memory usage depends on the number of different ranges, not on the number of records: a batch
//! that is acquired and acknowledged as a whole needs one entry, and so does a gap of a million
//! offsets after compaction.
//!
//! Such a range is called a *run*. A *write* persists changed runs in the share coordinator. Writes
//! are numbered, so that a run can name the one that it waits for.

use std::collections::BTreeMap;
use std::sync::Arc;

/// Range of records for the dead-letter queue. Both offsets are inclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeadLetterRange {
    pub first_offset: i64,
    pub last_offset: i64,
    pub delivery_count: i16,
    pub cause: Cause,
}

/// Reason why a record goes to the dead-letter queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    Rejected,
    DeliveryLimit,
}

/// Delivery state of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeliveryState {
    Available,
    /// A member has acquired the record and must acknowledge it before the lock expires.
    Acquired {
        member: Arc<str>,
        until_ms: i64,
    },
    Acknowledged,
    /// The record must be written to the dead-letter queue before it is archived.
    Archiving(Cause),
    Archived,
    /// There is no record at this offset.
    Absent,
}

/// State of a record after an acknowledgement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Available,
    Acknowledged,
    Archiving(Cause),
    Archived,
}

impl Outcome {
    /// Returns Kafka's code of the state in the coordinator's records. Code 1 is `Acquired`, which
    /// is never persisted.
    pub fn code(self) -> i8 {
        match self {
            Self::Available => 0,
            Self::Acknowledged => 2,
            Self::Archiving(_) => 3,
            Self::Archived => 4,
        }
    }

    /// Returns the state with this code. The code does not contain the `cause` of the state
    /// `Archiving`.
    pub fn of_code(code: i8, cause: Cause) -> Option<Self> {
        let all = [
            Self::Available,
            Self::Acknowledged,
            Self::Archiving(cause),
            Self::Archived,
        ];
        all.into_iter().find(|outcome| outcome.code() == code)
    }
}

impl From<Outcome> for DeliveryState {
    fn from(outcome: Outcome) -> Self {
        match outcome {
            Outcome::Available => Self::Available,
            Outcome::Acknowledged => Self::Acknowledged,
            Outcome::Archiving(cause) => Self::Archiving(cause),
            Outcome::Archived => Self::Archived,
        }
    }
}

/// A run: consecutive offsets with the same state. Its first offset is its key in [`OffsetRanges`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OffsetRange {
    pub last: i64,
    /// First and last offset of the range in which these records were first acquired.
    pub batch: (i64, i64),
    pub state: DeliveryState,
    pub delivery_count: i16,
    /// Acknowledgement of the member, and the number of the write that contains it. It takes effect
    /// after that write.
    pub acknowledgement: Option<(u64, Outcome)>,
    /// The state has changed without an acknowledgement, and the change is not written yet.
    pub is_unsaved: bool,
}

impl OffsetRange {
    /// Whether members can acquire these records.
    pub fn is_available(&self) -> bool {
        self.state == DeliveryState::Available
    }

    /// Whether the records are finished and no write can change that.
    pub fn is_final(&self) -> bool {
        let is_done = matches!(
            self.state,
            DeliveryState::Acknowledged | DeliveryState::Archived | DeliveryState::Absent
        );
        is_done && self.acknowledgement.is_none() && !self.is_unsaved
    }

    /// Whether the records are in the state `Archiving`, or enter it when a pending write succeeds.
    pub fn is_archiving(&self) -> bool {
        matches!(self.state, DeliveryState::Archiving(_))
            || matches!(self.acknowledgement, Some((_, Outcome::Archiving(_))))
    }

    /// Returns the member that has acquired the records and not acknowledged them yet, and the
    /// expiry time of its lock.
    pub fn acquired_by(&self) -> Option<(&Arc<str>, i64)> {
        match &self.state {
            DeliveryState::Acquired { member, until_ms } if self.acknowledgement.is_none() => {
                Some((member, *until_ms))
            }
            _ => None,
        }
    }

    fn has_same_state(&self, other: &Self) -> bool {
        self.batch == other.batch
            && self.state == other.state
            && self.delivery_count == other.delivery_count
            && self.acknowledgement == other.acknowledgement
            && self.is_unsaved == other.is_unsaved
    }
}

/// Ranges by first offset. They do not overlap, and adjacent ranges have different states.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OffsetRanges(BTreeMap<i64, OffsetRange>);

impl OffsetRanges {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns the ranges in order, each with its first offset.
    pub fn iter(&self) -> impl Iterator<Item = (i64, &OffsetRange)> {
        self.0.iter().map(|(first, run)| (*first, run))
    }

    pub fn first(&self) -> Option<(i64, &OffsetRange)> {
        self.iter().next()
    }

    pub fn remove_first(&mut self) {
        self.0.pop_first();
    }

    /// Inserts a range of offsets that are not in any range yet.
    pub fn insert(&mut self, first: i64, run: OffsetRange) {
        let last = run.last;
        debug_assert!(first <= last, "an offset range must not be empty");
        debug_assert!(
            self.within(first, last).next().is_none(),
            "the offset ranges of a share partition must not overlap"
        );

        self.0.insert(first, run);
        self.join(first, last);
    }

    /// Returns the ranges that overlap the offsets from `first` to `last`, clipped to these
    /// offsets.
    pub fn within(&self, first: i64, last: i64) -> impl Iterator<Item = (i64, i64, &OffsetRange)> {
        // A range that starts before `first` may still contain it.
        let from = match self.0.range(..=first).next_back() {
            Some((run_first, run)) if run.last >= first => *run_first,
            _ => first,
        };

        // `BTreeMap::range` panics if the range is inverted.
        let runs = (first <= last).then(|| self.0.range(from..=last));
        runs.into_iter()
            .flatten()
            .map(move |(run_first, run)| (first.max(*run_first), last.min(run.last), run))
    }

    /// Changes the state of the offsets from `first` to `last`. Ranges that extend beyond them are
    /// split.
    pub fn change(&mut self, first: i64, last: i64, mut change: impl FnMut(&mut OffsetRange)) {
        if first > last {
            return;
        }

        self.split(first);
        self.split(last.saturating_add(1));

        for (_, run) in self.0.range_mut(first..=last) {
            change(run);
        }

        self.join(first, last);
    }

    pub fn change_all(&mut self, change: impl FnMut(&mut OffsetRange)) {
        self.change(i64::MIN, i64::MAX, change);
    }

    /// Removes all offsets below `offset`.
    pub fn remove_before(&mut self, offset: i64) {
        self.split(offset);
        self.0 = self.0.split_off(&offset);
    }

    /// Splits the range that contains `at`, so that a range starts there.
    fn split(&mut self, at: i64) {
        let Some((_, run)) = self.0.range_mut(..at).next_back() else {
            return;
        };
        if run.last >= at {
            let tail = run.clone();
            run.last = at - 1;
            self.0.insert(at, tail);
        }
    }

    /// Merges adjacent ranges with the same state, from the range before `first` to the one after
    /// `last`.
    fn join(&mut self, first: i64, last: i64) {
        let before = self.0.range(..first).next_back();
        let from = before.map_or(first, |(at, _)| *at);
        let candidates = self.0.range(from..=last.saturating_add(1));
        let firsts: Vec<i64> = candidates.map(|(at, _)| *at).collect();

        // Going backwards, each range absorbs its successor, so the keys still to be visited remain
        // valid.
        let mut successor = None;
        for at in firsts.into_iter().rev() {
            if let Some(next) = successor
                && self.can_merge(at, next)
                && let Some(joined) = self.0.remove(&next)
                && let Some(run) = self.0.get_mut(&at)
            {
                run.last = joined.last;
            }
            successor = Some(at);
        }
    }

    /// Whether the range at `next` directly follows the one at `first` and has the same state.
    fn can_merge(&self, first: i64, next: i64) -> bool {
        let (Some(run), Some(other)) = (self.0.get(&first), self.0.get(&next)) else {
            return false;
        };
        run.last.checked_add(1) == Some(next) && run.has_same_state(other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(last: i64, delivery_count: i16) -> OffsetRange {
        OffsetRange {
            last,
            batch: (0, 99),
            state: DeliveryState::Available,
            delivery_count,
            acknowledgement: None,
            is_unsaved: false,
        }
    }

    fn shown(runs: &OffsetRanges) -> Vec<(i64, i64, i16)> {
        runs.iter()
            .map(|(first, run)| (first, run.last, run.delivery_count))
            .collect()
    }

    #[test]
    fn ranges_are_split_and_merged() {
        let mut runs = OffsetRanges::default();
        runs.insert(0, run(99, 0));

        runs.change(10, 19, |run| run.delivery_count = 1);
        assert_eq!(shown(&runs), [(0, 9, 0), (10, 19, 1), (20, 99, 0)]);
        let within: Vec<_> = runs
            .within(5, 12)
            .map(|(first, last, _)| (first, last))
            .collect();
        assert_eq!(within, [(5, 9), (10, 12)]);

        runs.change(15, 15, |run| run.delivery_count = 2);
        assert_eq!(runs.len(), 5);

        runs.change_all(|run| run.delivery_count = 0);
        assert_eq!(shown(&runs), [(0, 99, 0)]);
    }

    #[test]
    fn ranges_can_be_removed_partially() {
        let mut runs = OffsetRanges::default();
        runs.insert(0, run(9, 0));
        runs.insert(20, run(29, 0));
        assert_eq!(runs.within(12, 15).count(), 0);
        assert_eq!(runs.within(9, 8).count(), 0);
        assert_eq!(runs.within(5, 25).count(), 2);

        runs.remove_before(25);
        assert_eq!(shown(&runs), [(25, 29, 0)]);

        runs.remove_before(40);
        assert!(runs.is_empty());
    }
}
