//! Second half of Produce: waits for fsync and replication of the appended batches, and sends the
//! response.
//!
//! After a request with a producer id (`is_idempotent`), the next request of the connection starts
//! only when the response has been written. A producer snapshot has only the last batch of each
//! producer, so a leader that has loaded one could not recognize the retry of an earlier batch.

use std::time::Duration;

use kafka_protocol::protocol::StrBytes;
use ottla_base::ErrorCode;
use ottla_replica::{ReplicaError, SubmittedJob};
use ottla_wire::{Next, TopicKey};
use tokio::time::Instant;

use super::produce::{ACKS_ALL, ACKS_NONE, Produce};
use super::produce_partition::{BatchSummary, ProducePartition, State};
use super::{partition_lookup, produce_response};
use crate::endpoints::Endpoint;
use crate::{Ctx, MaybeReady, Response};

/// First version that tells clients the current leader after an error (KIP-951).
const LEADER_HINT_FROM: i16 = 10;

/// Whether a request still waits for the replicas of its batches.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Replication {
    Done,
    Pending,
}

impl Produce {
    /// Returns the response when the requirements of `acks` are met. All batches must be appended
    /// or queued.
    pub fn complete(mut self, ctx: &Ctx) -> MaybeReady<Response> {
        if self.needs_disk() {
            return self.complete_later(ctx);
        }

        match self.poll_replication() {
            // Respond without yielding to the tasks that wait for the new records, because a yield
            // makes the runtime wake another thread.
            Replication::Done => MaybeReady::Now(self.response(ctx)),
            Replication::Pending => self.complete_later(ctx),
        }
    }

    /// Waits for the appends, the fsyncs and the replicas, in this order, and then responds.
    fn complete_later(mut self, ctx: &Ctx) -> MaybeReady<Response> {
        let ctx = ctx.clone();
        let is_exclusive = self.is_idempotent;
        let future = Box::pin(async move {
            self.wait_appended().await;

            // The timeout of the request starts after the appends. It ends only the wait for the
            // replicas, not that for the fsync.
            let timeout = Duration::from_millis(u64::try_from(self.timeout_ms).unwrap_or(0));
            let deadline = Instant::now() + timeout;
            self.sync().await;

            let replication = self.poll_replication();
            if replication == Replication::Pending {
                self.copy_topic_names();
                self.wait_committed(deadline).await;
            }

            self.response(&ctx)
        });

        MaybeReady::Later {
            future,
            is_exclusive,
        }
    }

    /// Completes a request with acks=0. A failure closes the connection.
    fn no_response(&self, ctx: &Ctx) -> Response {
        let mut response = Response::none();
        for partition in &self.partitions {
            if let State::Failed(failure) = &partition.state {
                failure.record(ctx);
                response = Response::close("a produce request with acks=0 failed");
            }
        }
        response
    }

    /// Returns whether the request must wait for a disk: an append is queued for the thread of its
    /// log directory, or has reached `flush.messages` and needs an fsync.
    fn needs_disk(&self) -> bool {
        self.partitions
            .iter()
            .any(|partition| match &partition.state {
                State::Queued(..) => true,
                State::Appended(_, info) => info.flush_due,
                State::Pending(_) | State::Failed(_) => false,
            })
    }

    /// Waits for queued appends. They run in request order, regardless of the order of waiting.
    async fn wait_appended(&mut self) {
        for entry in &mut self.partitions {
            if let State::Queued(partition, queued) = &mut entry.state {
                let appended = queued.await.unwrap_or(Err(ReplicaError::Offline));
                entry.state = State::submitted(partition.clone(), SubmittedJob::Done(appended));
            }
        }
    }

    /// Runs the required fsyncs of all partitions in parallel. If a disk fails, its partitions get
    /// an error.
    async fn sync(&mut self) {
        // All fsyncs are started before the first one is awaited.
        let start_sync = |entry: &mut ProducePartition| {
            let (partition, info) = entry.state.appended()?;
            Some(partition.sync_if_required(info))
        };
        let syncs: Vec<_> = self.partitions.iter_mut().map(start_sync).collect();

        for (entry, sync) in self.partitions.iter_mut().zip(syncs) {
            if let Some(sync) = sync
                && let Err(error) = sync.await
            {
                entry.state = State::Failed(error.code().into());
            }
        }
    }

    /// With `acks=all`, checks the replication of each appended batch, and fails the partitions
    /// that report an error.
    fn poll_replication(&mut self) -> Replication {
        if self.acks != ACKS_ALL {
            return Replication::Done;
        }

        let mut replication = Replication::Done;
        for entry in &mut self.partitions {
            let Some((partition, info)) = entry.state.appended() else {
                continue;
            };
            match partition.is_committed(info) {
                Ok(true) => {}
                Ok(false) => replication = Replication::Pending,
                Err(code) => entry.state = State::Failed(code.into()),
            }
        }
        replication
    }

    /// Replaces the topic names with copies. A name points into the buffer of the request, so it
    /// would keep all records of the request in memory until the batches are replicated.
    fn copy_topic_names(&mut self) {
        let is_same_topic =
            |one: &ProducePartition, next: &ProducePartition| one.topic == next.topic;
        for entries in self.partitions.chunk_by_mut(is_same_topic) {
            let TopicKey::Name(name) = &entries[0].topic else {
                continue;
            };

            let copy = TopicKey::Name(StrBytes::from_string(name.to_string()));
            for entry in entries {
                entry.topic = copy.clone();
            }
        }
    }

    /// All partitions share one deadline, so waiting for them in sequence takes no longer than
    /// waiting for the slowest.
    async fn wait_committed(&mut self, deadline: Instant) {
        for entry in &mut self.partitions {
            let Some((partition, info)) = entry.state.appended() else {
                continue;
            };
            if let Err(code) = partition.wait_committed(info, deadline).await {
                entry.state = State::Failed(code.into());
            }
        }
    }

    /// Counts the results in the counters of the connection.
    fn update_client_counters(&self, ctx: &Ctx) {
        let Some(counters) = ctx.counters() else {
            return;
        };

        for entry in &self.partitions {
            match &entry.state {
                State::Appended(partition, info) if info.duplicate => {
                    counters.record_duplicate(partition.id().topic_id);
                }
                State::Appended(partition, info) => {
                    let topic_id = partition.id().topic_id;
                    let records = (info.last_offset - info.first_offset + 1) as u64;
                    let BatchSummary { bytes, settings } = entry.summary;
                    counters.record_write(topic_id, u64::from(bytes), records, settings);
                }
                State::Failed(failure) => ctx.record_write_error(&entry.topic, failure.code),
                State::Pending(_) | State::Queued(..) => {}
            }
        }
    }

    /// Builds the response from the final states of the partitions, and updates the metrics.
    fn response(&mut self, ctx: &Ctx) -> Response {
        self.update_client_counters(ctx);
        self.report_malformed_repetitions();
        if self.acks == ACKS_NONE {
            return self.no_response(ctx);
        }

        let endpoints = self.handle_failures(ctx);
        let body = produce_response::encode(&self.partitions, &endpoints, ctx.api_version);

        // After an idempotent request, the next one starts only when this response has been
        // written. Muting the connection for 0 ms has that effect, without a throttle time.
        let then = if self.is_idempotent {
            Next::Mute(0)
        } else {
            Next::Continue
        };
        Response {
            body: Some(body),
            then,
        }
    }

    /// Counts the failures in the metrics. If another broker leads a failed partition, adds that
    /// leader to the failure. Returns the endpoints of these leaders.
    fn handle_failures(&mut self, ctx: &Ctx) -> Vec<Endpoint> {
        let mut endpoints = Vec::new();
        for partition in &mut self.partitions {
            let State::Failed(failure) = &mut partition.state else {
                continue;
            };

            failure.record(ctx);
            if failure.code == ErrorCode::NotLeaderOrFollower
                && ctx.api_version >= LEADER_HINT_FROM
                && let Some(hint) =
                    partition_lookup::leader_hint(ctx, &partition.topic, partition.index)
            {
                failure.current_leader = Some((hint.leader_id, hint.leader_epoch));
                partition_lookup::add_endpoint(&mut endpoints, hint.endpoint);
            }
        }
        endpoints
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;
    use smallvec::SmallVec;

    use super::*;

    #[test]
    fn waiting_requests_release_their_buffer() {
        let request = Bytes::from(vec![b'a'; 100]);
        let name = StrBytes::try_from(request.slice(3..10)).expect("text");
        let mut produce = Produce {
            acks: ACKS_ALL,
            timeout_ms: 1,
            is_idempotent: false,
            partitions: SmallVec::new(),
            malformed_repetitions: BTreeMap::new(),
            next: 0,
            record_errors_left: 0,
        };
        produce.partitions.push(ProducePartition {
            topic: TopicKey::Name(name),
            index: 0,
            state: State::Failed(ErrorCode::NotEnoughReplicas.into()),
            summary: BatchSummary::default(),
        });
        assert!(!request.is_unique());

        produce.copy_topic_names();

        assert!(request.is_unique());
        let topic = &produce.partitions[0].topic;
        assert!(matches!(topic, TopicKey::Name(name) if name.as_str() == "aaaaaaa"));
    }
}
