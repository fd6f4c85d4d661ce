//! Produce, versions 3-13: appends batches to logs.
//!
//! A request takes these steps, and `produce_partition` has the state of each partition meanwhile:
//!
//! 1. `Produce::prepare` looks up the partitions, and checks the permissions and the batch headers.
//! 2. `Produce::verify_and_append` verifies the transaction, if the request has one.
//! 3. `Produce::append` validates and appends the batches.
//! 4. `produce_completion` waits for fsync and replication, and `produce_response` encodes the
//!    results.
//!
//! Requests of a connection are appended to each partition in order. Unlike in Kafka, a request
//! without a producer id does not delay the next one while it waits for replicas, or for the fsync
//! that `flush.messages` requires.
//!
//! After a request with a producer id, the next one starts only when the response has been written
//! (decision 3). Otherwise this could happen:
//!
//! 1. Two batches of a producer are appended, and the connection fails before either response.
//! 2. The leader loads its producer state from a snapshot, which has only the last batch of each
//!    producer.
//! 3. The producer retries the first batch. The leader does not recognize it as a duplicate, and
//!    rejects it.
//!
//! With acks=0 there is no response. A failure then closes the connection, because that is the only
//! way to report it.
//!
//! The first batch of a transaction in a partition is appended after the transaction coordinator
//! has confirmed that the transaction is open (KIP-890). Such a request is handled alone, so that
//! no later request is appended before it.
//!
//! Validating a batch can take long if it decompresses to a large size. Beyond a *budget* of bytes,
//! it needs one of the node's CPU *permits*, which limit how many long computations run at once.
//!
//! Version 7 adds zstd, 8 errors for individual records, 10 the current leader (KIP-951), 11
//! TRANSACTION_ABORTABLE. From version 12 on, the request adds its partitions to the transaction.
//! Version 13 adds topic ids (KIP-516).

use std::collections::BTreeMap;

use bytes::Bytes;
use ottla_activity::ClientFlags;
use ottla_base::ErrorCode;
use ottla_base::ids::is_internal_topic;
use ottla_metadata::Image;
use ottla_metadata::image::Topic;
use ottla_replica::{Acks, NO_EPOCH};
use ottla_storage::AppendOrigin;
use ottla_storage::batch::{
    BatchHeader, Codec, LongWork, ValidationError, WorkBudget, only_batch, validate,
};
use ottla_wire::TopicKey;
use ottla_wire::messages::ProduceRequest;
use ottla_wire::messages::produce::PartitionRecords;
use smallvec::SmallVec;

use super::partition_lookup;
use super::produce_partition::{BatchSummary, Failure, PendingBatch, ProducePartition, State};
use crate::authorizer::{Operation, Resource};
use crate::cpu_permits::{Pool, Step};
use crate::event_counts::InvalidRecords;
use crate::txn::verification::{Support, Target, Verification, Verified};
use crate::{Ctx, MaybeReady, Response};

pub(super) const ACKS_NONE: i16 = 0;
const ACKS_LEADER: i16 = 1;
pub(super) const ACKS_ALL: i16 = -1;

/// First version that may contain batches with zstd compression.
const ZSTD_FROM: i16 = 7;
/// Maximum number of invalid records that a response describes. A compressed batch of a few hundred
/// bytes can contain this many. Beyond the limit, each batch reports only its first invalid record.
const RECORD_ERRORS_MAX: usize = 10_000;
/// Log start offset in the result of a batch that was rejected before it reached its partition.
const UNKNOWN_LOG_START: i64 = -1;
/// Client id of Kafka's admin client, which may write to internal topics.
const ADMIN_CLIENT_ID: &str = "__admin_client";

pub fn handle(ctx: &Ctx, mut request: ProduceRequest) -> MaybeReady<Response> {
    let transactional_id = request.transactional_id.take();
    let transactional_id = transactional_id.as_deref();
    let produce = Produce::prepare(ctx, request, transactional_id);

    match transactional_id {
        None => produce.append(ctx),
        Some(id) => produce.verify_and_append(ctx, id),
    }
}

/// The header of the batch of an entry, or the reason why the entry is not exactly one batch.
type ParsedHeader = Result<BatchHeader, ValidationError>;

/// A batch that can make all partitions of the request fail. As in Kafka, only the first such batch
/// counts.
enum DecisiveBatch {
    /// The request fails.
    UnknownMagic,
    /// The client needs the permission for its transactional id. The batch header, not the
    /// request, determines whether a batch is transactional.
    Transactional,
}

impl DecisiveBatch {
    fn of(header: &ParsedHeader) -> Option<Self> {
        match header {
            Ok(header) if header.is_transactional() => Some(Self::Transactional),
            // Only the header has been parsed so far, so `Corrupt` means an unknown magic byte.
            Err(ValidationError::Corrupt) => Some(Self::UnknownMagic),
            _ => None,
        }
    }
}

/// The transactional batches of a request differ in their producer id or producer epoch.
struct SeveralProducers;

/// A produce request in progress.
pub(super) struct Produce {
    pub acks: i16,
    pub timeout_ms: i32,
    /// Whether a batch has a producer id.
    pub is_idempotent: bool,

    pub partitions: SmallVec<ProducePartition, 1>,
    /// Only for requests that list a partition several times: the errors of malformed entries, by
    /// the position of the partition in `partitions`. As in Kafka, the response reports such an
    /// error even if another entry of the partition was appended. See `produce_repetitions`.
    pub malformed_repetitions: BTreeMap<usize, Failure>,
    /// Position of the next partition to append to.
    pub next: usize,
    /// Number of invalid records that the response may still describe.
    pub record_errors_left: usize,
}

impl Produce {
    /// Authorizes the request and looks up its partitions.
    fn prepare(ctx: &Ctx, request: ProduceRequest, transactional_id: Option<&str>) -> Self {
        let mut produce = Self {
            acks: request.acks,
            timeout_ms: request.timeout_ms,
            is_idempotent: false,
            partitions: SmallVec::with_capacity(request.partitions.len()),
            malformed_repetitions: BTreeMap::new(),
            next: 0,
            record_errors_left: RECORD_ERRORS_MAX,
        };
        let image = ctx.node.image.load();

        let decisive_batch = produce.add_partitions(ctx, &image, request.partitions);
        produce.merge_repetitions();

        match decisive_batch {
            None => {}
            Some(DecisiveBatch::UnknownMagic) => {
                produce.fail_all(
                    ErrorCode::CorruptMessage,
                    Some("Invalid magic found in record"),
                );
            }
            Some(DecisiveBatch::Transactional) => {
                produce.authorize_transaction(ctx, transactional_id)
            }
        }

        produce
    }

    /// Adds all entries of the request to `partitions`. Returns the first decisive batch.
    fn add_partitions(
        &mut self,
        ctx: &Ctx,
        image: &Image,
        entries: impl IntoIterator<Item = PartitionRecords>,
    ) -> Option<DecisiveBatch> {
        let mut decisive_batch = None;
        let mut previous_lookup = None;

        for mut entry in entries {
            // Adjacent partitions of a topic share its lookup and its authorization.
            let previous_topic = self.partitions.last().map(|previous| &previous.topic);
            let topic = match previous_lookup {
                Some(lookup) if previous_topic == Some(&entry.topic) => lookup,
                _ => writable_topic(ctx, image, &entry.topic),
            };
            previous_lookup = Some(topic);

            let header = only_batch(&mut entry.records);
            if decisive_batch.is_none() {
                decisive_batch = DecisiveBatch::of(&header);
            }

            self.add_partition(ctx, topic, entry, header);
        }

        decisive_batch
    }

    /// Adds an entry of the request to `partitions`, as pending or as failed.
    fn add_partition(
        &mut self,
        ctx: &Ctx,
        topic: Result<&Topic, ErrorCode>,
        entry: PartitionRecords,
        header: ParsedHeader,
    ) {
        self.is_idempotent |= header.as_ref().is_ok_and(|header| header.has_producer_id());
        let summary = match &header {
            Ok(header) => BatchSummary::of(header, self.acks_flag()),
            Err(_) => BatchSummary::default(),
        };

        let state = match self.pending_batch(ctx, topic, entry.index, entry.records, header) {
            Ok(pending) => State::Pending(pending),
            Err(failure) => State::Failed(failure),
        };

        self.partitions.push(ProducePartition {
            topic: entry.topic,
            index: entry.index,
            state,
            summary,
        });
    }

    /// Fails all partitions unless the client may write with this transactional id.
    fn authorize_transaction(&mut self, ctx: &Ctx, transactional_id: Option<&str>) {
        let may_write = |id: &str| ctx.authorize(Operation::Write, Resource::TransactionalId, id);
        if !transactional_id.is_some_and(may_write) {
            self.fail_all(ErrorCode::TransactionalIdAuthorizationFailed, None);
        }
    }

    fn has_valid_acks(&self) -> bool {
        matches!(self.acks, ACKS_NONE | ACKS_LEADER | ACKS_ALL)
    }

    /// Returns `acks` as the monitoring of clients records it.
    fn acks_flag(&self) -> ClientFlags {
        match self.acks {
            ACKS_NONE => ClientFlags::ACKS_NONE,
            ACKS_LEADER => ClientFlags::ACKS_LEADER,
            _ => ClientFlags::ACKS_ALL,
        }
    }

    /// Runs the checks of a partition that need only the header of its batch.
    fn pending_batch(
        &self,
        ctx: &Ctx,
        topic: Result<&Topic, ErrorCode>,
        index: i32,
        batch: Bytes,
        header: ParsedHeader,
    ) -> Result<PendingBatch, Failure> {
        // The order of the checks decides which error the client gets. The partition must exist.
        let topic = topic?;
        let local_replica = partition_lookup::of_topic(ctx, topic, index);
        if matches!(local_replica, Err(ErrorCode::UnknownTopicOrPartition)) {
            return Err(ErrorCode::UnknownTopicOrPartition.into());
        }

        // The request must be valid. As in Kafka, an error of the transaction verification takes
        // precedence over invalid `acks`, so `set_verified` checks that for transactional batches.
        let header = header.map_err(|error| validation_failure(error, UNKNOWN_LOG_START))?;
        if !self.has_valid_acks() && !is_of_transaction(&header) {
            return Err(ErrorCode::InvalidRequiredAcks.into());
        }
        if is_internal_topic(&topic.name) && ctx.client_id() != ADMIN_CLIENT_ID {
            return Err(ErrorCode::InvalidTopicException.into());
        }

        // This broker must be the leader of the partition.
        let partition = local_replica?;
        partition
            .check_leader(NO_EPOCH)
            .map_err(|error| error.code())?;

        if header.codec() == Ok(Codec::Zstd) && ctx.api_version < ZSTD_FROM {
            return Err(ErrorCode::UnsupportedCompressionType.into());
        }

        Ok(PendingBatch {
            partition,
            batch,
            transactional: is_of_transaction(&header).then_some(header),
            origin: AppendOrigin::Client,
        })
    }

    /// Like [`Self::append`], but first verifies that the transaction is open in the partitions of
    /// the transactional batches.
    fn verify_and_append(mut self, ctx: &Ctx, transactional_id: &str) -> MaybeReady<Response> {
        let verification = match self.verification(ctx, transactional_id) {
            Ok(Some(verification)) => verification,
            Ok(None) => return self.append(ctx),
            Err(SeveralProducers) => {
                self.fail_all(
                    ErrorCode::InvalidProducerIdMapping,
                    Some("Transactional records contained more than one producer ID"),
                );
                return self.append(ctx);
            }
        };

        match verification.check_locally().into_final_results() {
            // The producer state of the partitions is usually sufficient.
            Ok(verified) => {
                self.set_verified(verified, verification.support);
                self.append(ctx)
            }
            // The results are not final: the verification has to wait for the coordinator or for a
            // log directory.
            Err(unfinished_check) => {
                let ctx = ctx.clone();
                MaybeReady::exclusive(async move {
                    let verified = verification.complete(unfinished_check).await;
                    self.set_verified(verified, verification.support);
                    self.append(&ctx).ready().await
                })
            }
        }
    }

    /// Returns the verification of the pending transactional batches; `None` if there are none.
    fn verification(
        &self,
        ctx: &Ctx,
        transactional_id: &str,
    ) -> Result<Option<Verification>, SeveralProducers> {
        let batches = self
            .partitions
            .iter()
            .filter_map(|partition| partition.state.transactional());
        let Some((_, first)) = batches.clone().next() else {
            return Ok(None);
        };

        let mut targets = Vec::new();
        for (pending, header) in batches {
            if header.producer_id != first.producer_id
                || header.producer_epoch != first.producer_epoch
            {
                return Err(SeveralProducers);
            }

            targets.push(Target {
                partition: pending.partition.clone(),
                base_sequence: header.base_sequence,
            });
        }

        Ok(Some(Verification {
            node: ctx.node.clone(),
            transactional_id: transactional_id.to_owned(),
            producer_id: first.producer_id,
            producer_epoch: first.producer_epoch,
            support: Support::of_produce(ctx.api_version),
            targets,
        }))
    }

    /// Stores the results of the verification, which are in the order of its targets.
    fn set_verified(&mut self, verified: Vec<Verified>, support: Support) {
        let has_valid_acks = self.has_valid_acks();
        let targets = self
            .partitions
            .iter_mut()
            .map(|partition| &mut partition.state)
            .filter(|state| state.transactional().is_some());

        for (state, verified) in targets.zip(verified) {
            match verified {
                Ok(_) if !has_valid_acks => {
                    *state = State::Failed(ErrorCode::InvalidRequiredAcks.into())
                }
                // The transaction is already open in this partition, or the verification is
                // disabled.
                Ok(None) => {}
                // The batch opens the transaction in this partition, and the append needs the guard
                // as proof of the verification.
                Ok(Some(guard)) => {
                    if let State::Pending(pending) = state {
                        pending.origin = AppendOrigin::VerifiedClient(guard);
                    }
                }
                Err(code) => *state = State::Failed(verification_failure(code, support)),
            }
        }
    }

    /// Replaces the state of all partitions with this error.
    fn fail_all(&mut self, code: ErrorCode, message: Option<&str>) {
        self.malformed_repetitions.clear();
        for partition in &mut self.partitions {
            partition.state = State::Failed(Failure {
                message: message.map(str::to_owned),
                ..code.into()
            });
        }
    }

    /// Appends all batches in order and completes the request.
    fn append(mut self, ctx: &Ctx) -> MaybeReady<Response> {
        let permits = &ctx.node.cpu_permits;
        let now_ms = ctx.now_ms();
        let is_done = permits.try_run_steps(|budget| self.append_next(budget, now_ms));
        if is_done {
            return self.complete(ctx);
        }

        // A batch needs a long validation, and no permit is free. The request waits for one. It
        // runs alone, so that no later request is appended before it.
        let ctx = ctx.clone();
        MaybeReady::exclusive(async move {
            let now_ms = ctx.now_ms();
            let appended = ctx.run_with_permit(Pool::General, move |_| {
                while self.append_next(&mut WorkBudget::unlimited(), now_ms) == Step::More {}
                self
            });

            match appended.await {
                Some(produce) => produce.complete(&ctx).ready().await,
                None => Response::close("produce request was cancelled"),
            }
        })
    }

    /// Validates and appends the batch of the next partition. If the validation exceeds `budget`,
    /// the partition stays pending, and the next call starts it again.
    fn append_next(&mut self, budget: &mut WorkBudget<impl LongWork>, now_ms: i64) -> Step {
        let Some(ProducePartition { state, .. }) = self.partitions.get_mut(self.next) else {
            return Step::Done;
        };

        if let State::Pending(pending) = &*state {
            let partition = &pending.partition;
            let validated = validate(
                pending.batch.clone(),
                &partition.client_rules(),
                now_ms,
                budget,
            );

            *state = match validated {
                Ok(batch) => {
                    let acks = if self.acks == ACKS_ALL {
                        Acks::All
                    } else {
                        Acks::Leader
                    };
                    let job = partition.append(batch, pending.origin, acks, now_ms);
                    State::submitted(partition.clone(), job)
                }
                Err(ValidationError::Postponed) => return Step::NeedsPermit,
                Err(error) => {
                    let mut failure = validation_failure(error, partition.log().log_start_offset());
                    failure.limit_record_errors(&mut self.record_errors_left);
                    let batch_bytes = pending.batch.len();
                    partition.traffic().refused(batch_bytes, failure.code);
                    State::Failed(failure)
                }
            };
        }

        self.next += 1;
        if self.next < self.partitions.len() {
            Step::More
        } else {
            Step::Done
        }
    }
}

/// Returns the topic if it exists and the client may write to it.
fn writable_topic<'a>(ctx: &Ctx, image: &'a Image, key: &TopicKey) -> Result<&'a Topic, ErrorCode> {
    let (topic, name) = match key {
        TopicKey::Name(name) => (image.topics.by_name(name), name.as_str()),
        TopicKey::Id(id) => {
            let topic = image.topics.by_id(*id).ok_or(ErrorCode::UnknownTopicId)?;
            (Some(topic), &*topic.name)
        }
    };

    // The permission is checked first, so that the error does not reveal whether a name exists.
    if !ctx.authorize(Operation::Write, Resource::Topic, name) {
        return Err(ErrorCode::TopicAuthorizationFailed);
    }

    match topic {
        Some(topic) => Ok(topic),
        None => Err(ErrorCode::UnknownTopicOrPartition),
    }
}

/// Converts the error of a transaction verification to the result of its partition.
///
/// Producers do not handle coordinator errors in Produce responses. They get NOT_ENOUGH_REPLICAS
/// instead, which makes them retry without refreshing metadata.
fn verification_failure(code: ErrorCode, support: Support) -> Failure {
    let client_code = match code {
        ErrorCode::NetworkException
        | ErrorCode::CoordinatorLoadInProgress
        | ErrorCode::CoordinatorNotAvailable
        | ErrorCode::NotCoordinator => ErrorCode::NotEnoughReplicas,
        // Only producers that leave it to the broker to add partitions to the transaction (version
        // 12 and newer) expect this error from Produce.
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

/// Converts the error of a batch's validation to the result of its partition.
fn validation_failure(error: ValidationError, log_start_offset: i64) -> Failure {
    match error {
        ValidationError::InvalidRecord { errors, message } => Failure {
            log_start_offset,
            record_errors: errors,
            message: Some(message),
            ..ErrorCode::InvalidRecord.into()
        },
        ValidationError::InvalidTimestamp { errors, message } => Failure {
            log_start_offset,
            record_errors: errors,
            message: Some(message),
            ..ErrorCode::InvalidTimestamp.into()
        },
        ValidationError::InvalidHeader(message) => Failure {
            log_start_offset,
            message: Some(message),
            invalid: Some(InvalidRecords::OffsetOrSequence),
            ..ErrorCode::InvalidRecord.into()
        },
        ValidationError::Corrupt => Failure {
            invalid: Some(InvalidRecords::Checksum),
            ..ErrorCode::CorruptMessage.into()
        },
        // After MESSAGE_TOO_LARGE, producers split the batch and send both parts.
        ValidationError::TooLarge { .. } => ErrorCode::MessageTooLarge.into(),
        ValidationError::DecompressedTooLarge(_) => Failure {
            message: Some(error.to_string()),
            ..ErrorCode::MessageTooLarge.into()
        },
        ValidationError::UnsupportedCompression => ErrorCode::UnsupportedCompressionType.into(),
        // Validation was postponed and has not run.
        ValidationError::Postponed => ErrorCode::RequestTimedOut.into(),
    }
}
