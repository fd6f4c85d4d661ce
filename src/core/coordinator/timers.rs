//! Timers as data, with one deadline per key. Scheduling a key again replaces its deadline.
//!
//! Nearly every member request extends a session, and very few sessions expire. An extended
//! deadline is therefore only noted in the timer. The sorted queue is updated when the previous
//! deadline is reached.

use std::collections::{BTreeMap, HashMap};
use std::hash::Hash;

/// Timers by key `K`, each with an action `A` that is returned when it expires.
#[derive(Debug)]
pub struct Timers<K, A> {
    timers: HashMap<K, Timer<A>>,
    /// Timers sorted by their current deadline or an earlier one.
    order: BTreeMap<Deadline, K>,
    /// Sequence number of the latest deadline.
    last_sequence: u64,
}

#[derive(Debug)]
struct Timer<A> {
    deadline: Deadline,
    /// Key in `order`; never later than the deadline.
    queued_at: Deadline,
    action: A,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Deadline {
    at_ms: i64,
    /// Timers with the same time expire in the order in which they were scheduled.
    sequence: u64,
}

impl<K: Clone + Eq + Hash, A> Timers<K, A> {
    pub fn new() -> Self {
        Self {
            timers: HashMap::new(),
            order: BTreeMap::new(),
            last_sequence: 0,
        }
    }

    /// Starts a timer, or replaces the deadline and the action of a running one.
    pub fn schedule(&mut self, key: K, at_ms: i64, action: A) {
        self.last_sequence += 1;
        let deadline = Deadline {
            at_ms,
            sequence: self.last_sequence,
        };

        // An extended timer keeps its place in the queue until `pop_due` reaches it.
        if let Some(timer) = self.timers.get_mut(&key)
            && timer.queued_at <= deadline
        {
            timer.deadline = deadline;
            timer.action = action;
            return;
        }

        self.cancel(&key);
        self.order.insert(deadline, key.clone());
        let timer = Timer {
            deadline,
            queued_at: deadline,
            action,
        };
        self.timers.insert(key, timer);
        debug_assert_eq!(
            self.timers.len(),
            self.order.len(),
            "each timer is queued once"
        );
    }

    pub fn cancel(&mut self, key: &K) {
        if let Some(timer) = self.timers.remove(key) {
            self.order.remove(&timer.queued_at);
        }
    }

    pub fn is_scheduled(&self, key: &K) -> bool {
        self.timers.contains_key(key)
    }

    /// Returns a lower bound for the next deadline. It is possible that no timer expires at that
    /// time.
    pub fn next_deadline_ms(&self) -> Option<i64> {
        self.order
            .first_key_value()
            .map(|(deadline, _)| deadline.at_ms)
    }

    /// Removes and returns the expired timer with the earliest deadline.
    pub fn pop_due(&mut self, now_ms: i64) -> Option<(K, A)> {
        loop {
            let first = self.order.first_entry()?;
            if first.key().at_ms > now_ms {
                return None;
            }

            let (queued_at, key) = first.remove_entry();
            let timer = self.timers.get_mut(&key)?;
            if timer.deadline == queued_at {
                let timer = self.timers.remove(&key)?;
                return Some((key, timer.action));
            }

            // The timer was extended after it was queued.
            timer.queued_at = timer.deadline;
            self.order.insert(timer.deadline, key);
        }
    }
}

impl<K: Clone + Eq + Hash, A> Default for Timers<K, A> {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timers_expire_in_order_and_once() {
        let mut timers = Timers::new();
        timers.schedule("b", 20, 1);
        timers.schedule("a", 10, 2);
        timers.schedule("c", 20, 3);

        assert_eq!(timers.next_deadline_ms(), Some(10));
        assert_eq!(timers.pop_due(9), None);
        assert_eq!(timers.pop_due(20), Some(("a", 2)));
        assert_eq!(timers.pop_due(20), Some(("b", 1)));
        assert_eq!(timers.pop_due(20), Some(("c", 3)));
        assert_eq!(timers.pop_due(20), None);
    }

    #[test]
    fn a_key_has_one_deadline() {
        let mut timers = Timers::new();
        timers.schedule("a", 10, 1);
        timers.schedule("a", 30, 2);

        assert_eq!(timers.pop_due(20), None);
        assert_eq!(timers.next_deadline_ms(), Some(30));
        assert_eq!(timers.pop_due(29), None);

        timers.cancel(&"a");
        assert_eq!(timers.next_deadline_ms(), None);
        assert_eq!(timers.pop_due(99), None);
    }

    #[test]
    fn deadlines_that_moved_are_due_in_their_order() {
        let mut timers = Timers::new();
        for (key, at_ms) in [
            ("a", 10),
            ("b", 20),
            ("a", 40),
            ("c", 30),
            ("b", 30),
            ("c", 5),
            ("c", 30),
        ] {
            timers.schedule(key, at_ms, ());
        }

        let due: Vec<&str> = std::iter::from_fn(|| timers.pop_due(40))
            .map(|(key, ())| key)
            .collect();
        assert_eq!(due, ["b", "c", "a"]);
    }
}
