//! DescribeAcls (29), versions 1-3: lists the ACLs that match a filter, grouped by resource.

use std::collections::BTreeMap;

use kafka_protocol::messages::describe_acls_response::{AclDescription, DescribeAclsResource};
use kafka_protocol::messages::{DescribeAclsRequest, DescribeAclsResponse};
use ottla_metadata::image::AclFilter;

use super::{UNKNOWN, UNREADABLE, check};
use crate::authorizer::Operation;
use crate::conversions::{message, text};
use crate::{Ctx, MaybeReady, Response};

pub fn handle(
    ctx: &Ctx,
    request: DescribeAclsRequest,
) -> MaybeReady<Response<DescribeAclsResponse>> {
    let filter = filter(&request);
    if filter.codes().contains(&UNKNOWN) {
        return MaybeReady::Now(Response::close(UNREADABLE));
    }

    if let Err(problem) = check(ctx, Operation::Describe) {
        let response = DescribeAclsResponse::default()
            .with_error_code(problem.code.code())
            .with_error_message(message(&problem.message));
        return MaybeReady::Now(response.into());
    }

    let image = ctx.image();
    let mut resources: BTreeMap<(i8, &str, i8), Vec<AclDescription>> = BTreeMap::new();
    for acl in image.acls.values().filter(|acl| filter.matches(acl)) {
        let description = AclDescription::default()
            .with_principal(text(&acl.principal))
            .with_host(text(&acl.host))
            .with_operation(acl.operation)
            .with_permission_type(acl.permission_type);
        let resource = (
            acl.resource_type,
            acl.resource_name.as_str(),
            acl.pattern_type,
        );
        resources.entry(resource).or_default().push(description);
    }

    let resources = resources.into_iter().map(|((kind, name, pattern), acls)| {
        DescribeAclsResource::default()
            .with_resource_type(kind)
            .with_resource_name(text(name))
            .with_pattern_type(pattern)
            .with_acls(acls)
    });
    let response = DescribeAclsResponse::default().with_resources(resources.collect());
    MaybeReady::Now(response.into())
}

fn filter(request: &DescribeAclsRequest) -> AclFilter {
    let owned = |text: &Option<_>| text.as_ref().map(ToString::to_string);
    AclFilter {
        resource_type: request.resource_type_filter,
        resource_name: owned(&request.resource_name_filter),
        pattern_type: request.pattern_type_filter,
        principal: owned(&request.principal_filter),
        host: owned(&request.host_filter),
        operation: request.operation,
        permission_type: request.permission_type,
    }
}
