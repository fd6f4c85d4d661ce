//! TxnOffsetCommit, versions 0-6: commits offsets of a group as part of a transaction. They take
//! effect when the transaction commits.
//!
//! Version 2 adds leader epochs, 3 the group member on whose behalf the producer commits (KIP-447),
//! 4 TRANSACTION_ABORTABLE. From version 5 on, the request itself adds the group to the transaction
//! (KIP-890). The `__consumer_offsets` partition is part of the transaction and is verified like
//! any other. Version 6 has topic ids instead of names, and the errors GROUP_ID_NOT_FOUND and
//! STALE_MEMBER_EPOCH (KIP-1319).

use ottla_base::ErrorCode;
use ottla_coordinator::command::{CommitOffsets, CommitPartition, CommitTopic, TopicErrors};
use ottla_coordinator_runtime::InTransaction;
use ottla_coordinator_runtime::group_coordinator::internal_topics::CONSUMER_OFFSETS;
use ottla_wire::messages::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestTopic, TxnOffsetCommitResponse,
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};

use super::verification::{Support, Target, Verification};
use crate::authorizer::{Operation, Resource};
use crate::groups::commit_topics::CommitResults;
use crate::{Ctx, MaybeReady};

/// First version whose clients handle COORDINATOR_LOAD_IN_PROGRESS.
const LOAD_IN_PROGRESS_FROM: i16 = 2;
/// First version with KIP-1319.
const TOPIC_IDS_FROM: i16 = 6;
const NO_PRODUCER_ID: i64 = -1;
const NO_PRODUCER_EPOCH: i16 = -1;
/// Offset commits have no sequence numbers.
const NO_SEQUENCE: i32 = -1;
/// Retention time that selects the broker's setting.
const DEFAULT_RETENTION_MS: i64 = -1;

pub fn handle(
    ctx: &Ctx,
    mut request: TxnOffsetCommitRequest,
) -> MaybeReady<TxnOffsetCommitResponse> {
    let version = ctx.api_version;
    let refusal = authorization_error(ctx, &request);
    let requested_topics = std::mem::take(&mut request.topics)
        .into_iter()
        .map(commit_topic);
    let has_topic_ids = version >= TOPIC_IDS_FROM;

    // `results` keeps the errors of the partitions that fail the checks. After a refusal of the
    // whole request, all of them fail.
    let (results, valid_topics) =
        CommitResults::check(ctx, requested_topics, has_topic_ids, refusal);
    if valid_topics.is_empty() {
        return MaybeReady::Now(response(results.into_errors(), version));
    }
    if request.group_id.is_empty() {
        return MaybeReady::Now(response(results.fail(ErrorCode::InvalidGroupId), version));
    }

    let ctx = ctx.clone();
    MaybeReady::later(async move {
        let committed = verify_and_commit(&ctx, request, valid_topics).await;
        response(results.complete(committed), version)
    })
}

/// Verifies the transaction, and sends the valid partitions to the group coordinator.
async fn verify_and_commit(
    ctx: &Ctx,
    request: TxnOffsetCommitRequest,
    topics: Vec<CommitTopic>,
) -> Result<Vec<TopicErrors>, ErrorCode> {
    let transaction = verify(ctx, &request).await.map_err(coordinator_error)?;

    // A producer must send both id and epoch, or neither. If the verification is disabled, no
    // coordinator has checked these fields yet.
    let has_id = request.producer_id != NO_PRODUCER_ID;
    let has_epoch = request.producer_epoch != NO_PRODUCER_EPOCH;
    if has_id != has_epoch {
        return Err(ErrorCode::InvalidRequest);
    }

    let commit = CommitOffsets {
        group_id: request.group_id.clone(),
        member_id: request.member_id,
        group_instance_id: request.group_instance_id,
        generation_id: request.generation_id_or_member_epoch,
        supports_epoch_errors: ctx.api_version >= TOPIC_IDS_FROM,
        retention_ms: DEFAULT_RETENTION_MS,
        is_transactional: true,
        topics,
    };
    let groups = &ctx.node.groups;
    groups
        .submit_in(&request.group_id, transaction, commit)
        .await
}

/// Returns the authorization error of the whole request, if there is one.
fn authorization_error(ctx: &Ctx, request: &TxnOffsetCommitRequest) -> Option<ErrorCode> {
    let id = &request.transactional_id;
    if !ctx.authorize(Operation::Write, Resource::TransactionalId, id) {
        return Some(ErrorCode::TransactionalIdAuthorizationFailed);
    }
    if !ctx.authorize_member(&request.group_id) {
        return Some(ErrorCode::GroupAuthorizationFailed);
    }
    None
}

/// Verifies that the group's partition is part of the transaction, and returns the transaction for
/// the append.
///
/// If this commit opens the transaction in the partition, the result contains a *guard*. A
/// transaction marker invalidates the guard, so the append fails if the transaction ends between
/// the verification and the append.
async fn verify(ctx: &Ctx, request: &TxnOffsetCommitRequest) -> Result<InTransaction, ErrorCode> {
    let index = ctx.node.groups.partition_for(&request.group_id);
    let support = Support::of_txn_offset_commit(ctx.api_version);
    let Some(partition) = ctx.node.replicas.by_name(CONSUMER_OFFSETS, index) else {
        return Err(missing_replica_error(ctx, index, support));
    };

    let verification = Verification {
        node: ctx.node.clone(),
        transactional_id: request.transactional_id.clone(),
        producer_id: request.producer_id,
        producer_epoch: request.producer_epoch,
        support,
        targets: vec![Target {
            partition,
            base_sequence: NO_SEQUENCE,
        }],
    };
    let local_check = verification.check_locally();
    let mut results = verification.complete(local_check).await;
    // There is one target, and therefore one result.
    let guard = results.pop().unwrap_or(Ok(None))?;

    Ok(InTransaction {
        producer_id: request.producer_id,
        producer_epoch: request.producer_epoch,
        guard,
    })
}

/// Returns the error for a group whose `__consumer_offsets` partition has no local replica.
///
/// The error is NOT_COORDINATOR, with one exception: Kafka's verification returns
/// COORDINATOR_NOT_AVAILABLE for a partition that does not exist in the cluster.
fn missing_replica_error(ctx: &Ctx, index: i32, support: Support) -> ErrorCode {
    if !support.is_verified(&ctx.node) {
        return ErrorCode::NotCoordinator;
    }

    match ctx.image().partition(CONSUMER_OFFSETS, index) {
        Some(_) => ErrorCode::NotCoordinator,
        None => ErrorCode::CoordinatorNotAvailable,
    }
}

/// Converts a verification error to the corresponding error of a group coordinator.
fn coordinator_error(error: ErrorCode) -> ErrorCode {
    match error {
        // With this error, clients retry without looking up the coordinator again.
        ErrorCode::NetworkException => ErrorCode::CoordinatorLoadInProgress,
        ErrorCode::UnknownTopicOrPartition => ErrorCode::CoordinatorNotAvailable,
        ErrorCode::NotLeaderOrFollower | ErrorCode::KafkaStorageError => ErrorCode::NotCoordinator,
        other => other,
    }
}

/// Converts an error to one that clients of this version handle.
fn client_code(error: ErrorCode, version: i16) -> ErrorCode {
    match error {
        ErrorCode::CoordinatorLoadInProgress if version < LOAD_IN_PROGRESS_FROM => {
            ErrorCode::CoordinatorNotAvailable
        }
        other => other,
    }
}

fn commit_topic(topic: TxnOffsetCommitRequestTopic) -> CommitTopic {
    let partitions = topic
        .partitions
        .into_iter()
        .map(|partition| CommitPartition {
            partition: partition.partition_index,
            offset: partition.committed_offset,
            leader_epoch: partition.committed_leader_epoch,
            metadata: partition.committed_metadata,
        });

    CommitTopic {
        topic_id: topic.topic_id,
        name: topic.name,
        partitions: partitions.collect(),
    }
}

fn response(results: Vec<TopicErrors>, version: i16) -> TxnOffsetCommitResponse {
    let partition = |(partition_index, error)| TxnOffsetCommitResponsePartition {
        partition_index,
        error_code: client_code(error, version).code(),
    };
    let topics = results
        .into_iter()
        .map(|topic| TxnOffsetCommitResponseTopic {
            name: topic.name,
            topic_id: topic.topic_id,
            partitions: topic.partitions.into_iter().map(partition).collect(),
        });

    TxnOffsetCommitResponse {
        throttle_time_ms: 0,
        topics: topics.collect(),
    }
}
