//! InitProducerId, versions 0-5: assigns a producer id.
//!
//! An idempotent producer sends the id with each batch, so that the broker detects retries and
//! appends them only once. A transactional producer gets an id and an epoch, which fence previous
//! producers with the same transactional id. From version 3 on, producers can send their current id
//! and epoch to recover from an error (KIP-360).
//!
//! Idempotent producers need IDEMPOTENT_WRITE on the cluster or WRITE on any topic.
//!
//! Version 6 (two-phase commit) has a schema but is not stable in Kafka 4.4.0.

use kafka_protocol::messages::{InitProducerIdRequest, InitProducerIdResponse, ProducerId};
use ottla_base::ErrorCode;
use ottla_coordinator::transaction::command::InitProducerId;
use ottla_security::acls::CLUSTER;

use super::common::fenced_as;
use crate::authorizer::{Operation, Resource};
use crate::{Ctx, MaybeReady};

const NONE: i64 = -1;

/// First version that supports PRODUCER_FENCED.
const KNOWS_FENCED: i16 = 4;

pub fn handle(ctx: &Ctx, request: InitProducerIdRequest) -> MaybeReady<InitProducerIdResponse> {
    if let Err(error) = authorize(ctx, request.transactional_id.as_ref().map(|id| id.as_str())) {
        return MaybeReady::Now(failed(error));
    }
    // To increase its epoch, a producer must send both id and epoch.
    if (request.producer_id.0 == NONE) != (i64::from(request.producer_epoch) == NONE) {
        return MaybeReady::Now(failed(ErrorCode::InvalidRequest));
    }
    if let Some(counters) = ctx.counters() {
        counters.record_producer_id();
    }
    let node = ctx.node.clone();
    let Some(transactional_id) = request.transactional_id else {
        return MaybeReady::later(async move {
            match node.producer_ids.next().await {
                Ok(producer_id) => initialized(producer_id, 0),
                Err(error) => failed(error),
            }
        });
    };
    let init = InitProducerId {
        transactional_id: transactional_id.as_str().to_owned(),
        timeout_ms: request.transaction_timeout_ms,
        expected: (request.producer_id.0 != NONE)
            .then_some((request.producer_id.0, request.producer_epoch)),
        ..InitProducerId::default()
    };
    let version = ctx.api_version;
    MaybeReady::later(async move {
        match node.transactions.init_producer_id(init).await {
            Ok((producer_id, producer_epoch)) => initialized(producer_id, producer_epoch),
            Err(error) => failed(fenced_as(error, version, KNOWS_FENCED)),
        }
    })
}

fn authorize(ctx: &Ctx, transactional_id: Option<&str>) -> Result<(), ErrorCode> {
    let (is_allowed, refusal) = match transactional_id {
        Some(id) => (
            ctx.authorize(Operation::Write, Resource::TransactionalId, id),
            ErrorCode::TransactionalIdAuthorizationFailed,
        ),
        None => (
            ctx.allows_on_cluster(Operation::IdempotentWrite) || ctx.allows_write_to_any_topic(),
            ErrorCode::ClusterAuthorizationFailed,
        ),
    };
    if !is_allowed && transactional_id.is_none() {
        // The producer stops here, before a Produce request names its topic. Kafka does not log
        // this denial.
        ctx.record_denial(Operation::IdempotentWrite, Resource::Cluster, CLUSTER);
    }
    is_allowed.then_some(()).ok_or(refusal)
}

fn initialized(producer_id: i64, producer_epoch: i16) -> InitProducerIdResponse {
    InitProducerIdResponse::default()
        .with_producer_id(ProducerId(producer_id))
        .with_producer_epoch(producer_epoch)
}

fn failed(error: ErrorCode) -> InitProducerIdResponse {
    InitProducerIdResponse::default()
        .with_error_code(error.code())
        .with_producer_id(ProducerId(NONE))
        .with_producer_epoch(-1)
}
