//! EndTxn, versions 0-5: commits or aborts a transaction. The response is sent when the decision is
//! persisted; the markers are written afterwards.
//!
//! From version 5 on (`transaction.version` 2, KIP-890), the producer epoch is increased with each
//! transaction, and the response contains producer id and epoch for the next one.

use kafka_protocol::messages::{EndTxnRequest, EndTxnResponse, ProducerId};
use ottla_base::ErrorCode;
use ottla_coordinator::transaction::command::EndTransaction;
use ottla_coordinator::transaction::state::EPOCH_BUMP_VERSION;
use ottla_coordinator_runtime::group_coordinator::internal_topics::TRANSACTION_STATE;

use super::common::downgrade_fenced;
use crate::authorizer::{Operation, Resource};
use crate::{Ctx, MaybeReady, Node};

/// First version that supports PRODUCER_FENCED.
const PRODUCER_FENCED_FROM: i16 = 2;
/// First version for clients with `transaction.version` 2.
const EPOCH_BUMP_FROM: i16 = 5;

pub fn handle(ctx: &Ctx, request: EndTxnRequest) -> MaybeReady<EndTxnResponse> {
    let version = ctx.api_version;
    let id = &request.transactional_id;
    if !ctx.authorize(Operation::Write, Resource::TransactionalId, id) {
        return MaybeReady::Now(failed(ErrorCode::TransactionalIdAuthorizationFailed));
    }

    // The `transaction.version` of the client: 2 or 0.
    let client_version = if version >= EPOCH_BUMP_FROM {
        EPOCH_BUMP_VERSION
    } else {
        0
    };
    let end = EndTransaction {
        transactional_id: request.transactional_id.as_str().to_owned(),
        producer_id: request.producer_id.0,
        producer_epoch: request.producer_epoch,
        committed: request.committed,
        client_version,
        // The coordinator allocates a new producer id only if it needs one.
        fresh_producer_id: None,
    };

    let node = ctx.node.clone();
    MaybeReady::later(async move {
        match end_transaction(&node, end).await {
            Ok((producer_id, producer_epoch)) => EndTxnResponse::default()
                .with_producer_id(ProducerId(producer_id))
                .with_producer_epoch(producer_epoch),
            Err(error) => failed(downgrade_fenced(error, version, PRODUCER_FENCED_FROM)),
        }
    })
}

/// Ends the transaction, and returns the producer id and epoch for the next one.
///
/// An abort without an epoch bump is synced to disk if the coordinator has no other replica.
/// Otherwise this could happen:
///
/// 1. The producer aborts a transaction, and continues with the same epoch.
/// 2. A power failure removes the abort from the coordinator's log, so the transaction is open
///    again.
/// 3. The producer commits its next transaction. The coordinator cannot distinguish the two
///    transactions, so the commit includes the aborted records.
async fn end_transaction(node: &Node, end: EndTransaction) -> Result<(i64, i16), ErrorCode> {
    if end.committed || end.client_version >= EPOCH_BUMP_VERSION {
        return node.transactions.end_transaction(end).await;
    }

    let index = node.transactions.partition_for(&end.transactional_id);
    let producer = node.transactions.end_transaction(end).await?;

    let partition = node
        .replicas
        .by_name(TRANSACTION_STATE, index)
        .ok_or(ErrorCode::NotCoordinator)?;
    match partition.sync_if_only_replica().await {
        Ok(()) => Ok(producer),
        Err(_) => Err(ErrorCode::CoordinatorNotAvailable),
    }
}

fn failed(error: ErrorCode) -> EndTxnResponse {
    EndTxnResponse::default()
        .with_error_code(error.code())
        .with_producer_id(ProducerId(-1))
        .with_producer_epoch(-1)
}
