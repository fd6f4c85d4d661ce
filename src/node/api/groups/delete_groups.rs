//! DeleteGroups, versions 0-3: deletes empty groups and their offsets. For share groups, the state
//! on the share coordinators is deleted first.

use std::collections::HashSet;

use futures::future::join_all;
use kafka_protocol::messages::DeleteGroupsRequest;
use ottla_base::ErrorCode;
use ottla_coordinator::request::DeleteGroups;
use ottla_wire::messages::delete_groups::{DeletableGroupResult, DeleteGroupsResponse};

use super::common::{owned, submit_by_partition};
use crate::authorizer::{Operation, Resource};
use crate::share::delete_group_states;
use crate::{Ctx, MaybeReady};

pub fn handle(ctx: &Ctx, request: DeleteGroupsRequest) -> MaybeReady<DeleteGroupsResponse> {
    let mut seen = HashSet::new();
    let (ids, unauthorized): (Vec<String>, Vec<String>) = request
        .groups_names
        .iter()
        .filter(|id| seen.insert(id.as_str()))
        .map(|id| owned(id))
        .partition(|id| ctx.authorize(Operation::Delete, Resource::Group, id));

    let ctx = ctx.clone();
    MaybeReady::later(async move {
        let mut results = Vec::new();

        // A group is deleted only if its state on the share coordinators, if any, is gone.
        let state_deletions = ids.into_iter().map(|id| async {
            let deleted = delete_group_states(&ctx.node, &id).await;
            (id, deleted)
        });
        let mut deletable = Vec::new();
        for (id, deleted) in join_all(state_deletions).await {
            match deleted {
                Ok(()) => deletable.push(id),
                Err(error) => results.push(result(id, error)),
            }
        }

        for (group_ids, deleted) in submit_by_partition(&ctx, deletable, DeleteGroups).await {
            match deleted {
                Ok(groups) => {
                    results.extend(groups.into_iter().map(|(id, error)| result(id, error)))
                }
                Err(error) => results.extend(group_ids.into_iter().map(|id| result(id, error))),
            }
        }

        for id in unauthorized {
            results.push(result(id, ErrorCode::GroupAuthorizationFailed));
        }

        DeleteGroupsResponse {
            throttle_time_ms: 0,
            results,
        }
    })
}

fn result(group_id: String, error: ErrorCode) -> DeletableGroupResult {
    DeletableGroupResult {
        group_id,
        error_code: error.code(),
        error_message: None,
    }
}
