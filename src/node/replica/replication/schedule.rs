//! Fetch schedule of a replica fetcher: which partitions the next request to a leader adds to the
//! fetch session, updates, or removes from it.
//!
//! A *position* is the fetch offset of a partition with its epochs and its log start offset. The
//! leader remembers it in the session, so it needs no update until a response contains the
//! partition. Each request examines only the *pending* partitions: those that are new, were in a
//! response, or wait outside the session. Its cost therefore does not depend on the number of
//! partitions without new records.
//!
//! A replica is *unwritable* after a write has failed, usually because its disk is full.
//!
//! This module does not block. The caller passes the time in and sends the requests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ottla_base::TopicIdPartition;
use tokio::time::Instant;

use crate::{FetchPosition, Partition};

/// Maximum delay of the next request while partitions still process the previous response.
pub(super) const BUSY_WAIT_MAX: Duration = Duration::from_millis(50);
/// Interval at which the positions of all partitions are checked. A position can change without a
/// response: retention advances the log start offset, or the replica gets another role before the
/// leader learns of that.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// Delay before an unwritable replica is examined again.
const UNWRITABLE_DELAY: Duration = Duration::from_millis(500);
/// Delay before a replica that waits for a sync is examined again.
const SYNC_DELAY: Duration = Duration::from_millis(20);

/// The partitions of a fetcher, and their state in its fetch session.
#[derive(Default)]
pub(super) struct FetchSchedule {
    partitions: BTreeMap<TopicIdPartition, PartitionState>,
    /// Partitions that are not in the session, or whose position in it may be outdated.
    pending: BTreeSet<TopicIdPartition>,
    /// Partitions that the next request removes from the session.
    removed: BTreeSet<TopicIdPartition>,

    /// When the positions of all partitions are checked next. `None` means with the next request.
    next_check: Option<Instant>,
    /// Number of offline log directories, to detect a change.
    offline_dirs: usize,
}

struct PartitionState {
    partition: Arc<Partition>,
    /// Position in the session, or `None` if the partition is not in it.
    position: Option<FetchPosition>,
    next_fetch: NextFetch,
    /// Number of consecutive responses that were followed by a backoff.
    delays: u32,
}

/// When a partition may be fetched again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NextFetch {
    Now,
    /// After a backoff.
    At(Instant),
    /// The leader has a newer leader epoch than this one. Wait until the metadata contains it.
    AfterLeaderEpoch(i32),
    /// When the previous response has been processed.
    AfterResponse,
}

/// A partition of a response, with the position that was requested.
pub(super) struct RequestedPartition {
    pub partition: Arc<Partition>,
    pub position: FetchPosition,
    /// Number of consecutive responses before this one that were followed by a backoff.
    pub delays: u32,
}

/// Changes of the fetch session for the next request.
#[derive(Debug, Default)]
pub(super) struct SessionChanges {
    pub updated: Vec<(TopicIdPartition, FetchPosition)>,
    pub removed: Vec<TopicIdPartition>,
    /// Time at which other partitions may be fetched again. The leader must not wait for records
    /// any longer, because there is only one request in flight.
    pub until: Option<Instant>,
}

/// Next step of the fetcher loop.
#[derive(Debug)]
pub(super) enum Step {
    Fetch(SessionChanges),
    /// Sleep until this time, or until the fetcher is woken.
    Sleep(Option<Instant>),
    /// No partition follows this leader.
    Stop,
}

/// What the next request does with a pending partition.
enum Decision {
    /// Fetches it from this position.
    Fetch(FetchPosition),
    /// Leaves it out until this time, or until its state changes.
    Wait(Option<Instant>),
    /// Forgets it, because it no longer follows this leader.
    Drop,
}

/// The next request, while the pending partitions are examined.
#[derive(Default)]
struct RequestDraft {
    changes: SessionChanges,
    /// Whether a partition is left out because it is still processing its previous response.
    has_busy: bool,
}

impl FetchSchedule {
    /// Adds a partition that has a new leader or leader epoch. Returns true if it can be fetched at
    /// once, and false if its previous response is still being processed.
    pub fn add(&mut self, partition: Arc<Partition>) -> bool {
        let id = partition.id();
        let previous = self.partitions.get(&id);
        let is_processing =
            previous.is_some_and(|state| state.next_fetch == NextFetch::AfterResponse);

        let state = PartitionState {
            // Replace the stored `Partition`: if the replica was removed from this node and
            // assigned to it again, the old object is obsolete.
            partition,
            position: previous.and_then(|state| state.position),
            next_fetch: if is_processing {
                NextFetch::AfterResponse
            } else {
                NextFetch::Now
            },
            delays: 0,
        };
        self.partitions.insert(id, state);
        self.pending.insert(id);

        !is_processing
    }

    /// Sets the number of offline log directories. After a change, the next request removes their
    /// replicas from the fetch session, so that the leader does not add them to the ISR again.
    pub fn set_offline_dirs(&mut self, count: usize) {
        if std::mem::replace(&mut self.offline_dirs, count) != count {
            self.next_check = None;
        }
    }

    /// Returns the next step. Drops partitions that no longer follow `leader`. Throttled partitions
    /// wait until `throttled_until`.
    pub fn next(&mut self, leader: i32, now: Instant, throttled_until: Option<Instant>) -> Step {
        if self.next_check.is_none_or(|at| at <= now) {
            self.next_check = Some(now + CHECK_INTERVAL);
            self.check_positions(leader);
        }

        let RequestDraft {
            mut changes,
            has_busy,
        } = self.examine_pending(leader, now, throttled_until);
        self.debug_assert_invariants();

        if self.partitions.is_empty() {
            return Step::Stop;
        }
        let all_wait = self.pending.len() == self.partitions.len();
        if all_wait {
            return Step::Sleep(changes.until);
        }

        // A partition that is still processing its response is missing from this request. Limit the
        // leader's wait, so that the partition can rejoin the session soon.
        if has_busy {
            changes.until = earliest(changes.until, Some(now + BUSY_WAIT_MAX));
        }
        changes.removed = std::mem::take(&mut self.removed).into_iter().collect();
        Step::Fetch(changes)
    }

    /// Adds the pending partitions to the session, or takes them out of it. Only those that wait
    /// remain pending.
    fn examine_pending(
        &mut self,
        leader: i32,
        now: Instant,
        throttled_until: Option<Instant>,
    ) -> RequestDraft {
        let mut draft = RequestDraft::default();

        self.pending.retain(|id| {
            let Some(state) = self.partitions.get_mut(id) else {
                return false;
            };

            match state.decide(leader, now, throttled_until) {
                Decision::Fetch(position) => {
                    state.join_session(*id, position, &mut self.removed, &mut draft.changes);
                    false
                }
                Decision::Wait(until) => {
                    // In the session, it would keep receiving records from the leader.
                    state.leave_session(*id, &mut self.removed);
                    draft.changes.until = earliest(draft.changes.until, until);
                    draft.has_busy |= state.next_fetch == NextFetch::AfterResponse;
                    true
                }
                Decision::Drop => {
                    state.leave_session(*id, &mut self.removed);
                    self.partitions.remove(id);
                    false
                }
            }
        });

        draft
    }

    /// Asserts what holds once [`Self::next`] has examined the pending partitions.
    fn debug_assert_invariants(&self) {
        let is_in_session = |id| {
            self.partitions
                .get(id)
                .is_some_and(|state| state.position.is_some())
        };

        debug_assert!(
            self.pending
                .iter()
                .all(|id| self.partitions.contains_key(id)),
            "a pending partition must be in the schedule"
        );
        debug_assert!(
            !self.pending.iter().any(is_in_session),
            "a waiting partition must not be in the fetch session"
        );
        debug_assert!(
            !self.removed.iter().any(is_in_session),
            "a request must not both fetch and remove a partition"
        );
    }

    /// Marks the partitions as pending whose position differs from the one in the session.
    fn check_positions(&mut self, leader: i32) {
        for (id, state) in &self.partitions {
            if state.partition.fetch_position(leader) != state.position {
                self.pending.insert(*id);
            }
        }
    }

    /// Returns a partition of the response, or `None` if it was not requested. It is not fetched
    /// again before [`Self::finish_response`].
    pub fn begin_response(&mut self, id: TopicIdPartition) -> Option<RequestedPartition> {
        let state = self.partitions.get_mut(&id)?;
        let position = state.position?;
        if state.next_fetch == NextFetch::AfterResponse {
            return None;
        }

        state.next_fetch = NextFetch::AfterResponse;
        self.pending.insert(id);

        Some(RequestedPartition {
            partition: state.partition.clone(),
            position,
            delays: state.delays,
        })
    }

    /// Schedules the next fetch of a partition after its response was processed.
    pub fn finish_response(&mut self, id: TopicIdPartition, next_fetch: NextFetch) {
        if let Some(state) = self.partitions.get_mut(&id) {
            state.next_fetch = next_fetch;
            state.delays = match next_fetch {
                NextFetch::At(_) => state.delays.saturating_add(1),
                _ => 0,
            };
            self.pending.insert(id);
        }
    }

    /// Handles a failed request, after which the session is empty. Its partitions are added again
    /// at `next_fetch`.
    pub fn reset_session(&mut self, next_fetch: NextFetch) {
        self.removed.clear();
        for (id, state) in &mut self.partitions {
            if state.position.take().is_some() {
                state.next_fetch = next_fetch;
                self.pending.insert(*id);
            }
        }
    }

    /// Removes a partition. Returns whether the schedule contained it.
    pub fn remove(&mut self, id: TopicIdPartition) -> bool {
        self.pending.remove(&id);
        let Some(state) = self.partitions.remove(&id) else {
            return false;
        };

        if state.position.is_some() {
            self.removed.insert(id);
        }
        true
    }

    /// Removes and returns all partitions.
    pub fn take_all(&mut self) -> Vec<Arc<Partition>> {
        let partitions = std::mem::take(&mut self.partitions);
        self.pending.clear();
        self.removed.extend(partitions.keys());

        partitions
            .into_values()
            .map(|state| state.partition)
            .collect()
    }

    /// Returns the partitions that are not fetched because they cannot write.
    pub fn unwritable(&self) -> Vec<Arc<Partition>> {
        self.pending
            .iter()
            .filter_map(|id| self.partitions.get(id))
            .filter(|state| state.partition.is_unwritable())
            .map(|state| state.partition.clone())
            .collect()
    }

    pub fn is_empty(&self) -> bool {
        self.partitions.is_empty()
    }
}

impl PartitionState {
    /// Makes the next request fetch the partition from `position`.
    fn join_session(
        &mut self,
        id: TopicIdPartition,
        position: FetchPosition,
        removed: &mut BTreeSet<TopicIdPartition>,
        changes: &mut SessionChanges,
    ) {
        self.next_fetch = NextFetch::Now;

        // The session already has an unchanged position, so it need not be sent.
        if self.position != Some(position) {
            self.position = Some(position);
            removed.remove(&id);
            changes.updated.push((id, position));
        }
    }

    /// Makes the next request remove the partition from the session, if it is in it.
    fn leave_session(&mut self, id: TopicIdPartition, removed: &mut BTreeSet<TopicIdPartition>) {
        if self.position.is_some() {
            self.position = None;
            removed.insert(id);
        }
    }

    fn decide(&self, leader: i32, now: Instant, throttled_until: Option<Instant>) -> Decision {
        // The position is not final while an append may be running. `finish_response` ends this
        // wait.
        if self.next_fetch == NextFetch::AfterResponse {
            return Decision::Wait(None);
        }
        let Some(position) = self.partition.fetch_position(leader) else {
            return Decision::Drop;
        };

        match self.next_fetch {
            NextFetch::At(at) if at > now => Decision::Wait(Some(at)),
            NextFetch::AfterLeaderEpoch(epoch) if position.leader_epoch <= epoch => {
                Decision::Wait(None)
            }
            // A fetch at the log end would make the leader add the replica to the ISR again.
            _ if self.partition.is_unwritable() => Decision::Wait(Some(now + UNWRITABLE_DELAY)),
            _ if throttled_until.is_some() && self.partition.is_throttled() => {
                Decision::Wait(throttled_until)
            }
            // A fetch confirms all records below its offset, so `flush.messages` applies first. A
            // crash, a failed sync or the previous fetcher may have left them unsynced.
            _ if self.partition.log().replicated_end() < position.offset => {
                self.partition.start_sync();
                Decision::Wait(Some(now + SYNC_DELAY))
            }
            _ => Decision::Fetch(position),
        }
    }
}

/// Returns the earlier of two optional deadlines.
fn earliest(a: Option<Instant>, b: Option<Instant>) -> Option<Instant> {
    a.into_iter().chain(b).min()
}
