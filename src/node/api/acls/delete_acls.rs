//! DeleteAcls (31), versions 1-3: deletes the ACLs that match the filters. The response lists the
//! deleted ACLs of each filter.

use std::sync::Arc;

use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::delete_acls_response::{
    DeleteAclsFilterResult, DeleteAclsMatchingAcl,
};
use kafka_protocol::messages::{DeleteAclsRequest, DeleteAclsResponse};
use ottla_metadata::Problem;
use ottla_metadata::image::{Acl, AclFilter};

use super::{UNKNOWN, UNREADABLE, check};
use crate::authorizer::Operation;
use crate::conversions::{message, text};
use crate::{Ctx, MaybeReady, Response};

pub fn handle(ctx: &Ctx, request: DeleteAclsRequest) -> MaybeReady<Response<DeleteAclsResponse>> {
    let filters: Vec<AclFilter> = request.filters.iter().map(filter).collect();
    let has_unknown_code = |filter: &AclFilter| filter.codes().contains(&UNKNOWN);
    if filters.iter().any(has_unknown_code) {
        return MaybeReady::Now(Response::close(UNREADABLE));
    }

    let count = filters.len();
    if let Err(problem) = check(ctx, Operation::Alter) {
        return MaybeReady::Now(response(vec![Err(problem); count]));
    }

    let ctx = ctx.clone();
    MaybeReady::later(async move {
        let controller = &ctx.node.controller;
        let written = controller.write(move |c, image, _now_ms| c.delete_acls(image, &filters));
        let refused = |error| vec![Err(Problem::new(error, "")); count];
        response(written.await.unwrap_or_else(refused))
    })
}

fn filter(filter: &DeleteAclsFilter) -> AclFilter {
    let owned = |text: &Option<_>| text.as_ref().map(ToString::to_string);
    AclFilter {
        resource_type: filter.resource_type_filter,
        resource_name: owned(&filter.resource_name_filter),
        pattern_type: filter.pattern_type_filter,
        principal: owned(&filter.principal_filter),
        host: owned(&filter.host_filter),
        operation: filter.operation,
        permission_type: filter.permission_type,
    }
}

fn response(results: Vec<Result<Vec<Arc<Acl>>, Problem>>) -> Response<DeleteAclsResponse> {
    let result = |result: Result<Vec<Arc<Acl>>, Problem>| match result {
        Ok(acls) => DeleteAclsFilterResult::default()
            .with_error_message(None)
            .with_matching_acls(acls.iter().map(|acl| matching(acl)).collect()),
        Err(problem) => DeleteAclsFilterResult::default()
            .with_error_code(problem.code.code())
            .with_error_message(message(&problem.message)),
    };

    let results = results.into_iter().map(result).collect();
    DeleteAclsResponse::default()
        .with_filter_results(results)
        .into()
}

fn matching(acl: &Acl) -> DeleteAclsMatchingAcl {
    DeleteAclsMatchingAcl::default()
        .with_error_message(None)
        .with_resource_type(acl.resource_type)
        .with_resource_name(text(&acl.resource_name))
        .with_pattern_type(acl.pattern_type)
        .with_principal(text(&acl.principal))
        .with_host(text(&acl.host))
        .with_operation(acl.operation)
        .with_permission_type(acl.permission_type)
}
