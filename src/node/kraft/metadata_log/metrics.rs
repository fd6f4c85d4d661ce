//! Kafka's `raft-metrics` and `raft-channel-metrics` of this node's metadata log.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use ottla_peers::{Traffic, TrafficCounters};
use ottla_quota::{WindowedRate, Windows};
use parking_lot::Mutex;

/// Maximum number of uncommitted batches whose commit latency is measured.
const UNCOMMITTED_MAX: usize = 1024;

/// Rates and averages cover about the last minute, in windows of 30 seconds as with Kafka's default
/// settings.
#[derive(Clone, Copy, Debug)]
pub struct RaftMetrics {
    pub appended_records_per_second: f64,
    pub fetched_records_per_second: f64,
    /// Average time from an append of this leader to its commit; NaN if there was none.
    pub commit_latency_ms: f64,
    /// Timestamp of the last applied record; 0 if this process has applied none.
    pub applied_timestamp_ms: i64,
    /// Operations whose records could not be applied, and snapshots that could not be written.
    pub errors: u64,
    /// Epochs whose leader this node has learned. Only controllers count them.
    pub elections: u64,
    /// Time since this process has generated a snapshot, or since it has opened the log.
    pub snapshot_age_ms: i64,
    /// Requests for votes and for the log that this node has sent.
    pub traffic: Traffic,
}

/// Collects the values of [`RaftMetrics`].
pub(crate) struct RaftMeters {
    pub traffic: Arc<TrafficCounters>,
    started: Instant,
    rates: Mutex<Rates>,
}

#[derive(Default)]
struct Rates {
    appended: WindowedRate,
    fetched: WindowedRate,
    /// `commit_ms` sums the latencies of the batches that `commits` counts, so their quotient is
    /// the average.
    commits: WindowedRate,
    commit_ms: WindowedRate,
    errors: u64,
    elections: u64,
    /// The latest epoch that `elections` includes.
    counted_epoch: Option<i32>,
    /// Time of the latest snapshot, in milliseconds since [`RaftMeters::started`].
    snapshot_ms: i64,
    applied_timestamp_ms: i64,
    /// End offset and append time of each batch, oldest first.
    uncommitted: VecDeque<(i64, Instant)>,
}

impl RaftMeters {
    pub fn new() -> Self {
        Self {
            traffic: Arc::default(),
            started: Instant::now(),
            rates: Mutex::default(),
        }
    }

    /// Records a batch that this node has appended as leader.
    pub fn appended(&self, first_offset: i64, end_offset: i64) {
        let mut rates = self.rates.lock();
        self.record(&mut rates.appended, (end_offset - first_offset) as f64);
        if rates.uncommitted.len() < UNCOMMITTED_MAX {
            rates.uncommitted.push_back((end_offset, Instant::now()));
        }
    }

    /// Records the number of records that this node has appended as follower.
    pub fn fetched(&self, records: i64) {
        let mut rates = self.rates.lock();
        self.record(&mut rates.fetched, records as f64);
        // Another leader commits or truncates these batches.
        rates.uncommitted.clear();
    }

    /// Records the commit latency of the appended batches before `high_watermark`.
    pub fn committed(&self, high_watermark: i64) {
        let is_committed = |(end_offset, _): &mut (i64, Instant)| *end_offset <= high_watermark;
        let mut rates = self.rates.lock();
        while let Some((_, appended_at)) = rates.uncommitted.pop_front_if(is_committed) {
            let latency_ms = appended_at.elapsed().as_secs_f64() * 1000.0;
            self.record(&mut rates.commits, 1.0);
            self.record(&mut rates.commit_ms, latency_ms);
        }
    }

    pub fn applied(&self, timestamp_ms: i64) {
        self.rates.lock().applied_timestamp_ms = timestamp_ms;
    }

    pub fn failed(&self) {
        self.rates.lock().errors += 1;
    }

    /// Records that the leader of `epoch` is known. Each epoch counts once.
    pub fn leader_known(&self, epoch: i32) {
        let mut rates = self.rates.lock();
        if rates.counted_epoch.is_none_or(|counted| counted < epoch) {
            rates.counted_epoch = Some(epoch);
            rates.elections += 1;
        }
    }

    pub fn snapshot_written(&self) {
        self.rates.lock().snapshot_ms = self.now_ms();
    }

    pub fn read(&self) -> RaftMetrics {
        let mut rates = self.rates.lock();
        let now_ms = self.now_ms();
        let per_second = |rate: &mut WindowedRate| rate.per_second(windows(), now_ms);

        RaftMetrics {
            appended_records_per_second: per_second(&mut rates.appended),
            fetched_records_per_second: per_second(&mut rates.fetched),
            commit_latency_ms: per_second(&mut rates.commit_ms) / per_second(&mut rates.commits),
            applied_timestamp_ms: rates.applied_timestamp_ms,
            errors: rates.errors,
            elections: rates.elections,
            snapshot_age_ms: now_ms - rates.snapshot_ms,
            traffic: self.traffic.read(),
        }
    }

    fn record(&self, rate: &mut WindowedRate, amount: f64) {
        rate.record(windows(), amount, self.now_ms());
    }

    fn now_ms(&self) -> i64 {
        i64::try_from(self.started.elapsed().as_millis()).unwrap_or(i64::MAX)
    }
}

/// Returns Kafka's default of two windows of 30 seconds.
fn windows() -> Windows {
    Windows::new(2, 30)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_epoch_counts_as_one_election() {
        let meters = RaftMeters::new();
        for epoch in [1, 1, 4, 4] {
            meters.leader_known(epoch);
        }
        assert_eq!(meters.read().elections, 2);
    }
}
