//! ListGroups, versions 0-5: lists the groups of this coordinator, from version 4 on filtered by
//! state, from version 5 on by type. Without DESCRIBE on the cluster, clients only see groups that
//! they may describe.

use std::sync::Arc;

use futures::future::join_all;
use kafka_protocol::messages::list_groups_response::ListedGroup;
use kafka_protocol::messages::{GroupId, ListGroupsRequest, ListGroupsResponse};
use ottla_base::ErrorCode;
use ottla_base::key_hash::listing_order;
use ottla_coordinator::command::{self, ListGroups};

use crate::authorizer::{Operation, Resource};
use crate::conversions::text;
use crate::{Ctx, MaybeReady};

pub fn handle(ctx: &Ctx, request: ListGroupsRequest) -> MaybeReady<ListGroupsResponse> {
    let states = request.states_filter.iter().map(|state| state.as_str());
    let types = request.types_filter.iter().map(|kind| kind.as_str());
    let listed = list_visible(ctx, ListGroups::new(states, types));

    MaybeReady::later(async move {
        match listed.await {
            Ok(groups) => {
                ListGroupsResponse::default().with_groups(groups.into_iter().map(group).collect())
            }
            Err(error) => ListGroupsResponse::default().with_error_code(error.code()),
        }
    })
}

/// Returns the groups that match the filter and that the client may describe.
fn list_visible(
    ctx: &Ctx,
    filter: ListGroups,
) -> impl Future<Output = Result<Vec<command::ListedGroup>, ErrorCode>> + Send + use<> {
    let filter = Arc::new(filter);
    let may_describe_cluster = ctx.allows_on_cluster(Operation::Describe);

    let groups = &ctx.node.groups;
    let responses: Vec<_> = groups
        .led_partitions()
        .into_iter()
        .map(|partition| groups.submit_to(partition, filter.clone()))
        .collect();
    let by_partition = join_all(responses);

    let ctx = ctx.clone();
    async move {
        let is_visible = |group: &command::ListedGroup| {
            may_describe_cluster
                || ctx.allows(Operation::Describe, Resource::Group, &group.group_id)
        };

        let mut listed = Vec::new();
        for result in by_partition.await {
            match result {
                Ok(mut groups) => {
                    // List the groups in the order of Apache Kafka's hash table.
                    groups.sort_by_cached_key(|group| listing_order(&group.group_id));
                    listed.extend(groups.into_iter().filter(is_visible));
                }
                // The partition has moved to another broker, which lists its groups.
                Err(ErrorCode::NotCoordinator) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(listed)
    }
}

fn group(group: command::ListedGroup) -> ListedGroup {
    ListedGroup::default()
        .with_group_id(GroupId(text(group.group_id)))
        .with_protocol_type(text(group.protocol_type))
        .with_group_state(text(group.state))
        .with_group_type(text(group.group_type))
}
