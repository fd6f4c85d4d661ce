//! Produce, versions 3-13: appends batches to logs.
//!
//! Requests of a connection are appended to each partition in order. Waiting for replicas, or for the fsync that `flush.messages`
//! requires, does not delay the next request. With acks=0 there is no response. A failure then closes the connection,
//! because that is the only way to report it.
//!
//! The first batch of a transaction in a partition is appended after the transaction coordinator has confirmed that the
//! transaction is open (KIP-890). Such a request is handled alone, so that no later request is appended before it.
//!
//! Version 7 adds zstd, 8 errors for individual records, 10 the current leader (KIP-951), 11 TRANSACTION_ABORTABLE.
//! From version 12 on, the request adds its partitions to the transaction. Version 13 adds topic ids (KIP-516).

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kafka_protocol::protocol::StrBytes;
use ottla_base::ErrorCode;
use ottla_base::ids::is_internal_topic;
use ottla_metadata::Image;
use ottla_metadata::image::Topic;
use ottla_replica::{Acks, NO_EPOCH, Partition};
use ottla_storage::AppendOrigin;
use ottla_storage::batch::{
    AtOnce, BatchHeader, Codec, LongWork, ValidBatch, ValidationError, WorkBudget, validate,
};
use ottla_wire::TopicKey;
use ottla_wire::messages::ProduceRequest;
use smallvec::SmallVec;

use super::partition_lookup;
use super::produce_completion::{Failure, Outcome, Started, StartedPartition};
use crate::authorizer::{Operation, Resource};
use crate::txn::verification::{Support, Target, Verification, Verified};
use crate::{Ctx, Reply, Response};

const ZSTD_FROM: i16 = 7;
/// Maximum time for the appends of a request on a reactor thread. An append takes microseconds, but creating a segment
/// takes almost a millisecond.
const QUICK_APPENDS_MAX: Duration = Duration::from_millis(1);
/// Client id of Kafka's admin client, which may write to internal topics.
const ADMIN_CLIENT_ID: &str = "__admin_client";

pub fn handle(ctx: &Ctx, request: ProduceRequest) -> Reply<Response> {
    let mut produce = Produce::prepare(ctx, request);
    if !produce.may_write_transactions(ctx) {
        produce.fail_all(ErrorCode::TransactionalIdAuthorizationFailed);
        return Appending::of(produce).answer(ctx);
    }
    let verification = match produce.verification(ctx) {
        Ok(verification) => verification,
        Err(code) => {
            produce.fail_all(code);
            None
        }
    };
    let Some(verification) = verification else {
        return Appending::of(produce).answer(ctx);
    };
    let begun = match verification.check_locally().into_final_results() {
        Ok(verified) => {
            produce.verified(verified, verification.support);
            return Appending::of(produce).answer(ctx);
        }
        Err(begun) => begun,
    };
    let ctx = ctx.clone();
    Reply::exclusive(async move {
        let verified = verification.complete(begun).await;
        produce.verified(verified, verification.support);
        Appending::of(produce).answered(ctx).await
    })
}

/// A produce request before its batches are appended.
struct Produce {
    acks: i16,
    timeout_ms: i32,
    transactional_id: Option<StrBytes>,
    has_transactional: bool,
    partitions: SmallVec<[PreparedPartition; 1]>,
}

struct PreparedPartition {
    topic: TopicKey,
    index: i32,
    outcome: Result<Prepared, Failure>,
}

/// A batch and its target partition.
struct Prepared {
    partition: Arc<Partition>,
    batch: Bytes,
    /// Header of the batch, if it is transactional.
    transactional: Option<BatchHeader>,
    origin: AppendOrigin,
}

impl Produce {
    fn prepare(ctx: &Ctx, request: ProduceRequest) -> Self {
        let mut produce = Self {
            acks: request.acks,
            timeout_ms: request.timeout_ms,
            transactional_id: request.transactional_id,
            has_transactional: false,
            partitions: SmallVec::with_capacity(request.partitions.len()),
        };
        let image = ctx.node.image.load();
        let mut topic = Err(ErrorCode::UnknownTopicOrPartition);
        for data in request.partitions {
            let before = produce.partitions.last();
            if before.is_none_or(|before| before.topic != data.topic) {
                topic = writable(ctx, &image, &data.topic);
            }
            // Treat a batch that cannot be parsed as not transactional. Its validation reports the error later.
            let header = BatchHeader::parse(&data.records).ok();
            produce.has_transactional |= header.is_some_and(|header| header.is_transactional());
            let outcome = match topic {
                Ok(topic) => produce.partition(ctx, topic, data.index, data.records, header),
                Err(code) => Err(code.into()),
            };
            produce.partitions.push(PreparedPartition {
                topic: data.topic,
                index: data.index,
                outcome,
            });
        }
        produce
    }

    fn partition(
        &self,
        ctx: &Ctx,
        topic: &Topic,
        index: i32,
        batch: Bytes,
        header: Option<BatchHeader>,
    ) -> Result<Prepared, Failure> {
        self.acks()?;
        if is_internal_topic(&topic.name) && ctx.client_id() != ADMIN_CLIENT_ID {
            return Err(ErrorCode::InvalidTopicException.into());
        }
        let partition = partition_lookup::of_topic(ctx, topic, index)?;
        partition.check_leader(NO_EPOCH)?;
        let codec = header.map(|header| header.codec());
        if codec == Some(Ok(Codec::Zstd)) && ctx.api_version < ZSTD_FROM {
            return Err(ErrorCode::UnsupportedCompressionType.into());
        }
        Ok(Prepared {
            partition,
            batch,
            transactional: header.filter(is_of_transaction),
            origin: AppendOrigin::Client,
        })
    }

    /// Returns whether the client may write transactional batches. The batch header determines whether a batch is
    /// transactional, not the request.
    fn may_write_transactions(&self, ctx: &Ctx) -> bool {
        let id = self.transactional_id.as_deref();
        !self.has_transactional
            || id.is_some_and(|id| ctx.authorize(Operation::Write, Resource::TransactionalId, id))
    }

    fn acks(&self) -> Result<Acks, ErrorCode> {
        match self.acks {
            -1 => Ok(Acks::All),
            0 | 1 => Ok(Acks::Leader),
            _ => Err(ErrorCode::InvalidRequiredAcks),
        }
    }

    /// Returns the transaction verification that is required before the append; `None` without transactional batches.
    fn verification(&self, ctx: &Ctx) -> Result<Option<Verification>, ErrorCode> {
        let mut producer = None;
        let mut targets = Vec::new();
        for prepared in self.transactional() {
            let Some(header) = prepared.transactional else {
                continue;
            };
            let found = (header.producer_id, header.producer_epoch);
            if *producer.get_or_insert(found) != found {
                return Err(ErrorCode::InvalidProducerIdMapping);
            }
            targets.push(Target {
                partition: prepared.partition.clone(),
                base_sequence: header.base_sequence,
            });
        }
        let (Some((producer_id, producer_epoch)), Some(id)) = (producer, &self.transactional_id) else {
            return Ok(None);
        };
        Ok(Some(Verification {
            node: ctx.node.clone(),
            transactional_id: id.to_string(),
            producer_id,
            producer_epoch,
            support: Support::of_produce(ctx.api_version),
            targets,
        }))
    }

    /// Returns the transactional batches in request order.
    fn transactional(&self) -> impl Iterator<Item = &Prepared> {
        let prepared = self.partitions.iter().filter_map(|it| it.outcome.as_ref().ok());
        prepared.filter(|prepared| prepared.transactional.is_some())
    }

    /// Stores the results of the verification, which are in the order of its targets.
    fn verified(&mut self, verified: Vec<Verified>, support: Support) {
        let targets = self.partitions.iter_mut().filter(
            |partition| matches!(&partition.outcome, Ok(prepared) if prepared.transactional.is_some()),
        );
        for (target, verified) in targets.zip(verified) {
            match verified {
                Ok(None) => {}
                Ok(Some(guard)) => {
                    if let Ok(prepared) = &mut target.outcome {
                        prepared.origin = AppendOrigin::VerifiedClient(guard);
                    }
                }
                Err(code) => target.outcome = Err(unverified(code, support)),
            }
        }
    }

    fn fail_all(&mut self, code: ErrorCode) {
        for partition in &mut self.partitions {
            partition.outcome = Err(code.into());
        }
    }
}

#[derive(PartialEq, Eq)]
enum Progress {
    Done,
    /// The validation of the next batch takes long, and no permit for it is available.
    Postponed,
    /// The appends have reached the time limit.
    Slow,
}

/// A produce request while its batches are appended one by one.
struct Appending {
    acks: Acks,
    /// Batch whose validation was postponed. It is appended before the others.
    postponed: Option<PreparedPartition>,
    others: smallvec::IntoIter<[PreparedPartition; 1]>,
    started: Started,
}

impl Appending {
    fn of(produce: Produce) -> Self {
        Self {
            // If the acks value is invalid, no batch is appended, so the default has no effect.
            acks: produce.acks().unwrap_or(Acks::Leader),
            started: Started {
                acks: produce.acks,
                timeout_ms: produce.timeout_ms,
                partitions: SmallVec::with_capacity(produce.partitions.len()),
            },
            postponed: None,
            others: produce.partitions.into_iter(),
        }
    }

    fn answer(mut self, ctx: &Ctx) -> Reply<Response> {
        if self.append(ctx) {
            return self.started.answer(ctx);
        }
        Reply::exclusive(self.append_with_permit(ctx.clone()))
    }

    async fn answered(mut self, ctx: Ctx) -> Response {
        if self.append(&ctx) {
            self.started.answered(ctx).await
        } else {
            self.append_with_permit(ctx).await
        }
    }

    /// Appends all batches, on this thread. Returns false if the remaining ones have to wait for a permit for long-running
    /// work.
    fn append(&mut self, ctx: &Ctx) -> bool {
        let (permits, now_ms) = (&ctx.node.cpu_permits, ctx.now_ms());
        let mut budget = permits.pace();
        match self.append_within_budget(&mut budget, now_ms, QUICK_APPENDS_MAX) {
            Progress::Done => true,
            Progress::Postponed => false,
            Progress::Slow => {
                let rest = || self.append_within_budget(&mut budget, now_ms, Duration::MAX);
                permits.run_now(rest) == Progress::Done
            }
        }
    }

    /// Appends the remaining batches when a permit for long-running work is available, then completes the request.
    async fn append_with_permit(mut self, ctx: Ctx) -> Response {
        let now_ms = ctx.now_ms();
        let appended = ctx.node.cpu_permits.run(move || {
            self.append_within_budget(&mut WorkBudget::new(usize::MAX, AtOnce), now_ms, Duration::MAX);
            self.started
        });
        match appended.await {
            Some(started) => started.answered(ctx).await,
            None => Response::close("produce request was cancelled"),
        }
    }

    /// Appends batches in order until one of the limits is reached.
    fn append_within_budget(
        &mut self,
        pace: &mut WorkBudget<impl LongWork>,
        now_ms: i64,
        time_max: Duration,
    ) -> Progress {
        // Read the clock only if there are several batches. A single batch is appended regardless of the time limit.
        let mut second_at = None;
        while let Some(partition) = self.postponed.take().or_else(|| self.others.next()) {
            let outcome = match partition.outcome {
                Ok(prepared) => match prepared.check(pace, now_ms) {
                    Err(ValidationError::Postponed) => {
                        let outcome = Ok(prepared);
                        self.postponed = Some(PreparedPartition { outcome, ..partition });
                        return Progress::Postponed;
                    }
                    checked => prepared.append(checked, self.acks, now_ms),
                },
                Err(failure) => Outcome::Failed(failure),
            };
            self.started.partitions.push(StartedPartition {
                topic: partition.topic,
                index: partition.index,
                outcome,
            });
            let has_more = self.others.len() > 0;
            if has_more && second_at.get_or_insert_with(Instant::now).elapsed() >= time_max {
                return Progress::Slow;
            }
        }
        Progress::Done
    }
}

impl Prepared {
    fn check(
        &self,
        pace: &mut WorkBudget<impl LongWork>,
        now_ms: i64,
    ) -> Result<ValidBatch, ValidationError> {
        validate(self.batch.clone(), &self.partition.client_rules(), now_ms, pace)
    }

    fn append(self, checked: Result<ValidBatch, ValidationError>, acks: Acks, now_ms: i64) -> Outcome {
        match checked {
            Ok(batch) => {
                let appended = self.partition.append(batch, self.origin, acks, now_ms);
                Outcome::of(self.partition, appended)
            }
            Err(error) => {
                let failure = refused(error, self.partition.log().log_start_offset());
                self.partition.traffic().refused(failure.code);
                Outcome::Failed(failure)
            }
        }
    }
}

/// Returns the topic if it exists and the client may write to it.
fn writable<'a>(ctx: &Ctx, image: &'a Image, key: &TopicKey) -> Result<&'a Topic, ErrorCode> {
    let (topic, name) = match key {
        TopicKey::Name(name) => (image.topics.by_name(name), name.as_str()),
        TopicKey::Id(id) => {
            let topic = image.topics.by_id(*id).ok_or(ErrorCode::UnknownTopicId)?;
            (Some(topic), &*topic.name)
        }
    };
    if !ctx.authorize(Operation::Write, Resource::Topic, name) {
        return Err(ErrorCode::TopicAuthorizationFailed);
    }
    topic
        .map(|topic| &**topic)
        .ok_or(ErrorCode::UnknownTopicOrPartition)
}

/// Producers do not handle coordinator errors in Produce responses. They get an error that makes them retry without
/// refreshing metadata.
fn unverified(code: ErrorCode, support: Support) -> Failure {
    let client_code = match code {
        ErrorCode::NetworkException
        | ErrorCode::CoordinatorLoadInProgress
        | ErrorCode::CoordinatorNotAvailable
        | ErrorCode::NotCoordinator => ErrorCode::NotEnoughReplicas,
        ErrorCode::ConcurrentTransactions if support != Support::AddsPartitions => {
            ErrorCode::NotEnoughReplicas
        }
        other => other,
    };
    Failure {
        message: Some(format!("transaction verification failed: {code:?}")),
        ..client_code.into()
    }
}

fn is_of_transaction(header: &BatchHeader) -> bool {
    header.is_transactional() && header.has_producer_id()
}

fn refused(error: ValidationError, log_start_offset: i64) -> Failure {
    let code = match &error {
        ValidationError::Corrupt => ErrorCode::CorruptMessage,
        // Producers split a batch that is too large, and send both parts.
        ValidationError::TooLarge { .. } | ValidationError::DecompressedTooLarge(_) => {
            ErrorCode::MessageTooLarge
        }
        ValidationError::InvalidRecord { .. } => ErrorCode::InvalidRecord,
        ValidationError::InvalidTimestamp { .. } => ErrorCode::InvalidTimestamp,
        ValidationError::UnsupportedCompression => ErrorCode::UnsupportedCompressionType,
        // Validation was postponed and has not run.
        ValidationError::Postponed => ErrorCode::RequestTimedOut,
    };
    match error {
        ValidationError::InvalidRecord { errors, message }
        | ValidationError::InvalidTimestamp { errors, message } => Failure {
            code,
            log_start_offset,
            record_errors: errors,
            message: Some(message),
            current_leader: None,
        },
        ValidationError::DecompressedTooLarge(_) => Failure {
            message: Some(error.to_string()),
            ..code.into()
        },
        _ => code.into(),
    }
}
