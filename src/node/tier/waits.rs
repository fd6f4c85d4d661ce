//! Tracks how long the work of tiered storage has waited for the object store or for an open
//! transaction. The status commands, the health check and the metrics report long waits.
//!
//! A wait spans all *attempts* of one kind of work on a partition, such as a copy and its retries.
//! Its duration counts from the first attempt or the last progress, so retries that fail quickly
//! still add up to a long wait.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::{TopicIdPartition, TopicPartition};
use ottla_replica::Partition;
use ottla_replica::remote::{RemoteWait, WaitKind};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::error::Result;

/// Shorter waits are normal, and are not reported.
const REPORTED_MIN: Duration = Duration::from_secs(5);
/// Time for which failed work counts as waiting. The next attempt, if there is one, starts within
/// this time.
const FAILURE_TTL: Duration = Duration::from_secs(60);

type Key = (TopicIdPartition, WaitKind);

/// The waiting work of a broker, with one entry for each partition and kind of work.
#[derive(Clone, Default)]
pub struct Waits {
    entries: Arc<Mutex<HashMap<Key, Entry>>>,
}

struct Entry {
    name: TopicPartition,
    /// The start of the first attempt, or the last progress.
    since: Instant,
    /// Number of attempts in progress.
    attempts: usize,
    /// The last error since the last progress, and its time.
    failure: Option<(String, Instant)>,
}

/// An attempt in progress. It ends without a result if it is dropped.
pub struct Wait {
    waits: Waits,
    key: Key,
}

impl Entry {
    fn new(name: TopicPartition, now: Instant) -> Self {
        Self {
            name,
            since: now,
            attempts: 0,
            failure: None,
        }
    }

    /// Returns the time up to which the work is known to have waited, or `None` if it no longer
    /// does.
    fn waited_until(&self, now: Instant) -> Option<Instant> {
        if self.attempts > 0 {
            return Some(now);
        }

        match self.failure {
            Some((_, failed_at)) if now < failed_at + FAILURE_TTL => Some(failed_at),
            _ => None,
        }
    }

    /// Returns `None` unless the work has waited long enough to be reported.
    fn report(&self, kind: WaitKind, now: Instant) -> Option<RemoteWait> {
        let waited_until = self.waited_until(now)?;
        let duration = waited_until.saturating_duration_since(self.since);
        if duration < REPORTED_MIN {
            return None;
        }

        Some(RemoteWait {
            partition: self.name.clone(),
            kind,
            duration,
            error: self.failure.as_ref().map(|(error, _)| error.clone()),
        })
    }
}

impl Waits {
    /// Starts an attempt. The work counts as waiting until the attempt ends.
    pub fn begin(&self, partition: &Partition, kind: WaitKind) -> Wait {
        self.begin_by_id(partition.id(), partition.name(), kind)
    }

    /// Like [`Self::begin`], for a partition that need not exist on this broker.
    pub fn begin_by_id(&self, id: TopicIdPartition, name: &TopicPartition, kind: WaitKind) -> Wait {
        let key = (id, kind);
        let now = Instant::now();
        let mut entries = self.entries.lock();

        // A retry continues the earlier wait, so that the reported duration includes the failed
        // attempts.
        let ongoing = entries
            .remove(&key)
            .filter(|entry| entry.waited_until(now).is_some());
        let mut entry = ongoing.unwrap_or_else(|| Entry::new(name.clone(), now));
        entry.attempts += 1;
        entries.insert(key, entry);

        Wait {
            waits: self.clone(),
            key,
        }
    }

    /// Starts the wait again, or ends it if no attempt is in progress.
    pub fn record_progress(&self, id: TopicIdPartition, kind: WaitKind) {
        if let Some(entry) = self.entries.lock().get_mut(&(id, kind)) {
            entry.since = Instant::now();
            entry.failure = None;
        }
    }

    /// Removes the entries of work that has ended.
    pub fn expire(&self) {
        let now = Instant::now();
        self.entries
            .lock()
            .retain(|_, entry| entry.waited_until(now).is_some());
    }

    /// Returns the work that has waited for at least [`REPORTED_MIN`].
    pub fn reported(&self) -> Vec<RemoteWait> {
        let now = Instant::now();
        let entries = self.entries.lock();

        entries
            .iter()
            .filter_map(|((_, kind), entry)| entry.report(*kind, now))
            .collect()
    }
}

impl Wait {
    /// Ends the attempt. A success counts as progress, and after a failure the work still waits.
    pub fn end<T>(self, result: &Result<T>) {
        let (id, kind) = self.key;

        match result {
            Ok(_) => self.waits.record_progress(id, kind),
            Err(error) => {
                if let Some(entry) = self.waits.entries.lock().get_mut(&self.key) {
                    entry.failure = Some((error.to_string(), Instant::now()));
                }
            }
        }
    }

    /// Runs `work`, and ends the attempt with its result.
    pub async fn during<T>(self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let result = work.await;
        self.end(&result);
        result
    }
}

impl Drop for Wait {
    fn drop(&mut self) {
        if let Some(entry) = self.waits.entries.lock().get_mut(&self.key) {
            entry.attempts -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use ottla_base::Uuid;
    use tokio::time::sleep;

    use super::*;
    use crate::TierError;

    fn begin(waits: &Waits) -> Wait {
        let id = TopicIdPartition {
            topic_id: Uuid::nil(),
            partition: 0,
        };
        waits.begin_by_id(id, &TopicPartition::new("t", 0), WaitKind::Follower)
    }

    fn reported(waits: &Waits) -> Vec<(Duration, Option<String>)> {
        waits
            .reported()
            .into_iter()
            .map(|wait| (wait.duration, wait.error))
            .collect()
    }

    #[tokio::test(start_paused = true)]
    async fn an_attempt_that_hangs_is_reported_until_it_is_cancelled() {
        let waits = Waits::default();
        let wait = begin(&waits);
        assert_eq!(reported(&waits), []);

        sleep(REPORTED_MIN).await;
        assert_eq!(reported(&waits), [(REPORTED_MIN, None)]);

        drop(wait);
        assert_eq!(reported(&waits), []);
    }

    #[tokio::test(start_paused = true)]
    async fn repeated_failures_are_one_wait_until_a_success_or_the_end_of_the_attempts() {
        for has_success in [true, false] {
            let waits = Waits::default();
            let failure = Err::<(), _>(TierError::local("denied"));

            begin(&waits).end(&failure);
            sleep(2 * REPORTED_MIN).await;
            assert_eq!(reported(&waits), []);

            begin(&waits).end(&failure);
            assert_eq!(
                reported(&waits),
                [(2 * REPORTED_MIN, Some("denied".to_owned()))]
            );

            if has_success {
                begin(&waits).end(&Ok(()));
            } else {
                sleep(FAILURE_TTL).await;
            }
            assert_eq!(reported(&waits), []);

            waits.expire();
            assert!(waits.entries.lock().is_empty());
        }
    }
}
