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

use super::common::downgrade_fenced;
use crate::authorizer::{Operation, Resource};
use crate::{Ctx, MaybeReady};

const NO_PRODUCER_ID: i64 = -1;
const NO_PRODUCER_EPOCH: i16 = -1;

/// First version that supports PRODUCER_FENCED.
const PRODUCER_FENCED_FROM: i16 = 4;

pub fn handle(ctx: &Ctx, request: InitProducerIdRequest) -> MaybeReady<InitProducerIdResponse> {
    if let Err(error) = authorize(ctx, request.transactional_id.as_ref().map(|id| id.as_str())) {
        return MaybeReady::Now(failed(error));
    }

    // To increase its epoch, a producer must send both id and epoch.
    let has_id = request.producer_id.0 != NO_PRODUCER_ID;
    let has_epoch = request.producer_epoch != NO_PRODUCER_EPOCH;
    if has_id != has_epoch {
        return MaybeReady::Now(failed(ErrorCode::InvalidRequest));
    }

    if let Some(counters) = ctx.counters() {
        counters.record_producer_id();
    }

    let node = ctx.node.clone();
    let Some(transactional_id) = request.transactional_id else {
        // An idempotent producer needs no coordinator, and always gets a new id.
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
        expected: has_id.then_some((request.producer_id.0, request.producer_epoch)),
        ..InitProducerId::default()
    };

    let version = ctx.api_version;
    MaybeReady::later(async move {
        match node.transactions.init_producer_id(init).await {
            Ok((producer_id, producer_epoch)) => initialized(producer_id, producer_epoch),
            Err(error) => failed(downgrade_fenced(error, version, PRODUCER_FENCED_FROM)),
        }
    })
}

fn authorize(ctx: &Ctx, transactional_id: Option<&str>) -> Result<(), ErrorCode> {
    if let Some(id) = transactional_id {
        if !ctx.authorize(Operation::Write, Resource::TransactionalId, id) {
            return Err(ErrorCode::TransactionalIdAuthorizationFailed);
        }
        return Ok(());
    }

    let may_write =
        ctx.allows_on_cluster(Operation::IdempotentWrite) || ctx.allows_write_to_any_topic();
    if !may_write {
        // Kafka does not log this denial. It is recorded in the activity statistics, because the
        // producer sends no Produce request whose denial would show the missing permission.
        ctx.record_denial(Operation::IdempotentWrite, Resource::Cluster, CLUSTER);
        return Err(ErrorCode::ClusterAuthorizationFailed);
    }

    Ok(())
}

fn initialized(producer_id: i64, producer_epoch: i16) -> InitProducerIdResponse {
    InitProducerIdResponse::default()
        .with_producer_id(ProducerId(producer_id))
        .with_producer_epoch(producer_epoch)
}

fn failed(error: ErrorCode) -> InitProducerIdResponse {
    InitProducerIdResponse::default()
        .with_error_code(error.code())
        .with_producer_id(ProducerId(NO_PRODUCER_ID))
        .with_producer_epoch(NO_PRODUCER_EPOCH)
}
