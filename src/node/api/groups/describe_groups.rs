//! DescribeGroups, versions 0-6: state and members of classic groups. An unknown group has the
//! state "Dead" up to version 5 and is an error from version 6 on.

use std::collections::HashMap;

use kafka_protocol::messages::describe_groups_response::{DescribedGroup, DescribedGroupMember};
use kafka_protocol::messages::{DescribeGroupsRequest, DescribeGroupsResponse, GroupId};
use ottla_base::ErrorCode;
use ottla_coordinator::command::{self, DescribedMember};
use ottla_coordinator::request::DescribeGroups;

use super::common::{owned, submit_by_partition};
use crate::authorizer::{Operation, Resource};
use crate::conversions::text;
use crate::{Ctx, MaybeReady, operations};

pub fn handle(ctx: &Ctx, request: DescribeGroupsRequest) -> MaybeReady<DescribeGroupsResponse> {
    let version = ctx.api_version;
    let with_operations = request.include_authorized_operations;
    let ids: Vec<String> = request.groups.iter().map(|id| owned(id)).collect();

    let (allowed, unauthorized): (Vec<String>, Vec<String>) = ids
        .iter()
        .cloned()
        .partition(|id| ctx.authorize(Operation::Describe, Resource::Group, id));
    let mut by_id: HashMap<String, DescribedGroup> = unauthorized
        .into_iter()
        .map(|id| (id.clone(), failed(id, ErrorCode::GroupAuthorizationFailed)))
        .collect();

    let by_partition = submit_by_partition(ctx, allowed, DescribeGroups);
    let ctx = ctx.clone();

    MaybeReady::later(async move {
        for (group_ids, result) in by_partition.await {
            match result {
                Ok(groups) => {
                    for described in groups {
                        let id = described.group_id.clone();
                        let operations = operations::group_operations(&ctx, with_operations, &id);
                        by_id.insert(id, group(described, version, operations));
                    }
                }
                Err(error) => {
                    for id in group_ids {
                        by_id.insert(id.clone(), failed(id, error));
                    }
                }
            }
        }

        // The response is in request order. Duplicate ids are described once.
        let groups = ids.iter().filter_map(|id| by_id.remove(id)).collect();
        DescribeGroupsResponse::default().with_groups(groups)
    })
}

fn group(group: command::DescribedGroup, version: i16, operations: i32) -> DescribedGroup {
    let error = match group.error {
        ErrorCode::GroupIdNotFound if version < 6 => ErrorCode::None,
        error => error,
    };
    let message = if version >= 6 {
        group.message.map(text)
    } else {
        None
    };
    let operations = if error == ErrorCode::None {
        operations
    } else {
        operations::NOT_REQUESTED
    };

    DescribedGroup::default()
        .with_error_code(error.code())
        .with_error_message(message)
        .with_group_id(GroupId(text(group.group_id)))
        .with_group_state(text(group.state))
        .with_protocol_type(text(group.protocol_type))
        .with_protocol_data(text(group.protocol_data))
        .with_members(group.members.into_iter().map(member).collect())
        .with_authorized_operations(operations)
}

fn member(member: DescribedMember) -> DescribedGroupMember {
    DescribedGroupMember::default()
        .with_member_id(text(member.member_id))
        .with_group_instance_id(member.group_instance_id.map(text))
        .with_client_id(text(member.client_id))
        .with_client_host(text(member.client_host))
        .with_member_metadata(member.metadata)
        .with_member_assignment(member.assignment)
}

fn failed(group_id: String, error: ErrorCode) -> DescribedGroup {
    DescribedGroup::default()
        .with_group_id(GroupId(text(group_id)))
        .with_error_code(error.code())
}
