//! AddOffsetsToTxn, versions 0-4: adds the `__consumer_offsets` partition of a group to a
//! transaction, so that offsets can be committed with it. Clients with `transaction.version` 2 do
//! not send it, because TxnOffsetCommit adds the partition.

use kafka_protocol::messages::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};
use ottla_base::ErrorCode;
use ottla_coordinator::transaction::command::AddPartitions;
use ottla_coordinator::transaction::state::Partitions;
use ottla_coordinator_runtime::group_coordinator::internal_topics::CONSUMER_OFFSETS;

use super::common::downgrade_fenced;
use crate::authorizer::{Operation, Resource};
use crate::{Ctx, MaybeReady};

/// First version that supports PRODUCER_FENCED.
const PRODUCER_FENCED_FROM: i16 = 2;

pub fn handle(ctx: &Ctx, request: AddOffsetsToTxnRequest) -> MaybeReady<AddOffsetsToTxnResponse> {
    let id = &request.transactional_id;
    if !ctx.authorize(Operation::Write, Resource::TransactionalId, id) {
        return MaybeReady::Now(response(ErrorCode::TransactionalIdAuthorizationFailed));
    }
    if !ctx.authorize(Operation::Read, Resource::Group, &request.group_id) {
        return MaybeReady::Now(response(ErrorCode::GroupAuthorizationFailed));
    }

    let partition = ctx.node.groups.partition_for(&request.group_id);
    let partitions = Partitions::from([(CONSUMER_OFFSETS.into(), [partition].into())]);
    let add = AddPartitions {
        transactional_id: id.as_str().to_owned(),
        producer_id: request.producer_id.0,
        producer_epoch: request.producer_epoch,
        partitions,
        // The `transaction.version` of the client; clients with version 2 do not send this request.
        client_version: 0,
    };
    let result = ctx.node.transactions.submit(id, add);

    let version = ctx.api_version;
    MaybeReady::later(async move {
        let error = match result.await {
            Ok(()) => ErrorCode::None,
            Err(error) => downgrade_fenced(error, version, PRODUCER_FENCED_FROM),
        };
        response(error)
    })
}

fn response(error: ErrorCode) -> AddOffsetsToTxnResponse {
    AddOffsetsToTxnResponse::default().with_error_code(error.code())
}
