//! Second half of Produce: waits for fsync and replication of the appended batches, and sends the response.

use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::protocol::StrBytes;
use ottla_base::ErrorCode;
use ottla_replica::{Partition, Queued, ReplicaError, SubmittedJob};
use ottla_storage::batch::RecordError;
use ottla_storage::{AppendError, AppendInfo};
use ottla_wire::TopicKey;
use smallvec::SmallVec;
use tokio::time::Instant;

use super::{partition_lookup, produce_response};
use crate::{Ctx, Reply, Response};

const LEADER_HINT_FROM: i16 = 10;
const ACKS_NONE: i16 = 0;
const ACKS_LEADER: i16 = 1;
const ACKS_ALL: i16 = -1;

/// A produce request whose batches have been appended or queued.
pub(super) struct Started {
    pub acks: i16,
    pub timeout_ms: i32,
    pub partitions: SmallVec<[StartedPartition; 1]>,
}

pub(super) struct StartedPartition {
    pub topic: TopicKey,
    pub index: i32,
    pub outcome: Outcome,
}

pub(super) enum Outcome {
    /// The append is queued for the thread of the log directory.
    Queued(Arc<Partition>, Queued<Result<AppendInfo, ReplicaError>>),
    Appended(Arc<Partition>, AppendInfo),
    Failed(Failure),
}

impl Outcome {
    pub fn of(partition: Arc<Partition>, appended: SubmittedJob<Result<AppendInfo, ReplicaError>>) -> Self {
        match appended {
            SubmittedJob::Done(appended) => Self::done(partition, appended),
            SubmittedJob::Queued(queued) => Self::Queued(partition, queued),
        }
    }

    fn done(partition: Arc<Partition>, appended: Result<AppendInfo, ReplicaError>) -> Self {
        match appended {
            Ok(info) => Self::Appended(partition, info),
            Err(error) => Self::Failed(not_appended(&error, partition.log().log_start_offset())),
        }
    }

    fn appended(&self) -> Option<(&Arc<Partition>, &AppendInfo)> {
        match self {
            Self::Appended(partition, info) => Some((partition, info)),
            Self::Queued(..) | Self::Failed(_) => None,
        }
    }
}

/// Reason why a batch was not appended or not acknowledged.
pub(super) struct Failure {
    pub code: ErrorCode,
    pub log_start_offset: i64,
    pub record_errors: Vec<RecordError>,
    pub message: Option<String>,
    /// Leader id and leader epoch, if the request was sent to the wrong broker.
    pub current_leader: Option<(i32, i32)>,
}

impl From<ErrorCode> for Failure {
    fn from(code: ErrorCode) -> Self {
        Self {
            code,
            log_start_offset: -1,
            record_errors: Vec::new(),
            message: None,
            current_leader: None,
        }
    }
}

impl From<ReplicaError> for Failure {
    fn from(error: ReplicaError) -> Self {
        error.code().into()
    }
}

impl Started {
    /// Returns the response, immediately if there is nothing to wait for.
    pub fn answer(mut self, ctx: &Ctx) -> Reply<Response> {
        let (acks, needs_disk) = (self.acks, self.needs_disk());
        match acks {
            ACKS_NONE if needs_disk => Reply::later(self.complete_without_response(ctx.clone())),
            ACKS_NONE => Reply::Now(self.no_response(ctx)),
            _ if needs_disk || (acks != ACKS_LEADER && self.is_waiting()) => {
                Reply::later(self.complete(ctx.clone()))
            }
            // Respond without yielding to the tasks that wait for the new records, because a yield makes the runtime
            // wake another thread.
            _ => Reply::Now(self.response(ctx)),
        }
    }

    /// Returns the response when the requirements of acks are met.
    pub async fn answered(self, ctx: Ctx) -> Response {
        match self.acks {
            ACKS_NONE => self.complete_without_response(ctx).await,
            _ => self.complete(ctx).await,
        }
    }

    async fn complete_without_response(mut self, ctx: Ctx) -> Response {
        self.wait_appended().await;
        self.sync().await;
        self.no_response(&ctx)
    }

    async fn complete(mut self, ctx: Ctx) -> Response {
        self.wait_appended().await;
        let deadline = Instant::now() + Duration::from_millis(u64::try_from(self.timeout_ms).unwrap_or(0));
        self.sync().await;
        if self.acks == ACKS_ALL && self.is_waiting() {
            self.copy_topic_names();
            self.wait_committed(deadline).await;
        }
        self.response(&ctx)
    }

    fn no_response(&self, ctx: &Ctx) -> Response {
        let mut response = Response::none();
        for partition in &self.partitions {
            if let Outcome::Failed(failure) = &partition.outcome {
                ctx.node.meters.failures.record_error(ctx.api_key, failure.code);
                response = Response::close("a produce request with acks=0 failed");
            }
        }
        response
    }

    /// Returns whether the request must wait for a disk, because of queued appends or a required fsync.
    fn needs_disk(&self) -> bool {
        self.partitions.iter().any(|partition| match &partition.outcome {
            Outcome::Queued(..) => true,
            Outcome::Appended(_, info) => info.flush_due,
            Outcome::Failed(_) => false,
        })
    }

    /// Waits for queued appends. They run in request order, regardless of the order of waiting.
    async fn wait_appended(&mut self) {
        for started in &mut self.partitions {
            if let Outcome::Queued(partition, queued) = &mut started.outcome {
                let appended = queued.await.unwrap_or(Err(ReplicaError::Offline));
                started.outcome = Outcome::done(partition.clone(), appended);
            }
        }
    }

    /// Runs the required fsyncs of all partitions in parallel. If a disk fails, its partitions get an error.
    async fn sync(&mut self) {
        let settle = |started: &mut StartedPartition| {
            let (partition, info) = started.outcome.appended()?;
            Some(partition.sync_if_required(info))
        };
        let settling: Vec<_> = self.partitions.iter_mut().map(settle).collect();
        for (started, settling) in self.partitions.iter_mut().zip(settling) {
            if let Some(settling) = settling
                && let Err(error) = settling.await
            {
                started.outcome = Outcome::Failed(error.into());
            }
        }
    }

    /// Stores the results that are already available. Returns true if any partition still waits for its replicas.
    fn is_waiting(&mut self) -> bool {
        let mut waiting = false;
        for started in &mut self.partitions {
            let Some((partition, info)) = started.outcome.appended() else {
                continue;
            };
            match partition.is_committed(info) {
                Ok(committed) => waiting |= !committed,
                Err(code) => started.outcome = Outcome::Failed(code.into()),
            }
        }
        waiting
    }

    /// Copies the topic names. They reference the request, which would stay in memory with its records until the
    /// batches are replicated.
    fn copy_topic_names(&mut self) {
        for started in &mut self.partitions {
            if let TopicKey::Name(name) = &mut started.topic {
                *name = StrBytes::from_string(name.to_string());
            }
        }
    }

    /// All partitions share one deadline, so waiting for them in sequence takes no longer than waiting for the slowest.
    async fn wait_committed(&mut self, deadline: Instant) {
        for started in &mut self.partitions {
            let Some((partition, info)) = started.outcome.appended() else {
                continue;
            };
            if let Err(code) = partition.wait_committed(info, deadline).await {
                started.outcome = Outcome::Failed(code.into());
            }
        }
    }

    fn response(mut self, ctx: &Ctx) -> Response {
        let mut endpoints = Vec::new();
        for partition in &mut self.partitions {
            let Outcome::Failed(failure) = &mut partition.outcome else {
                continue;
            };
            ctx.node.meters.failures.record_error(ctx.api_key, failure.code);
            if failure.code == ErrorCode::NotLeaderOrFollower
                && ctx.api_version >= LEADER_HINT_FROM
                && let Some(hint) = partition_lookup::leader_hint(ctx, &partition.topic, partition.index)
            {
                failure.current_leader = Some((hint.leader_id, hint.leader_epoch));
                partition_lookup::add_endpoint(&mut endpoints, hint.endpoint);
            }
        }
        produce_response::encode(&self.partitions, &endpoints, ctx.api_version).into()
    }
}

/// After a sequence error, the response contains the log start offset, because the producer's missing batches may have
/// been deleted.
fn not_appended(error: &ReplicaError, log_start_offset: i64) -> Failure {
    tracing::debug!(%error, "produce failed");
    let is_producers = matches!(
        error,
        ReplicaError::Append(AppendError::InvalidProducerEpoch(_) | AppendError::OutOfOrderSequence(_))
    );
    Failure {
        log_start_offset: if is_producers { log_start_offset } else { -1 },
        ..error.code().into()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn waiting_requests_release_their_buffer() {
        let request = Bytes::from(vec![b'a'; 100]);
        let name = StrBytes::try_from(request.slice(3..10)).expect("text");
        let mut started = Started {
            acks: ACKS_ALL,
            timeout_ms: 1,
            partitions: SmallVec::new(),
        };
        started.partitions.push(StartedPartition {
            topic: TopicKey::Name(name),
            index: 0,
            outcome: Outcome::Failed(ErrorCode::NotEnoughReplicas.into()),
        });
        assert!(!request.is_unique());
        started.copy_topic_names();
        assert!(request.is_unique());
        assert!(matches!(&started.partitions[0].topic, TopicKey::Name(name) if name.as_str() == "aaaaaaa"));
    }
}
