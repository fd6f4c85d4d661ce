//! CreateAcls (30), versions 1-3: creates ACLs. Each one succeeds or fails independently. ACLs that
//! already exist are left unchanged.

use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::create_acls_response::AclCreationResult;
use kafka_protocol::messages::{CreateAclsRequest, CreateAclsResponse};
use ottla_base::ErrorCode;
use ottla_metadata::Problem;
use ottla_metadata::image::Acl;

use super::{UNKNOWN, UNREADABLE, check};
use crate::authorizer::Operation;
use crate::conversions::message;
use crate::{Ctx, MaybeReady, Response};

/// Codes that are only valid in filters: ANY of each enum, and the pattern type MATCH.
const ANY: i8 = 1;
const MATCH: i8 = 2;

pub fn handle(ctx: &Ctx, request: CreateAclsRequest) -> MaybeReady<Response<CreateAclsResponse>> {
    let has_unknown_code = |acl: &AclCreation| codes(acl).contains(&UNKNOWN);
    if request.creations.iter().any(has_unknown_code) {
        return MaybeReady::Now(Response::close(UNREADABLE));
    }

    let count = request.creations.len();
    if let Err(problem) = check(ctx, Operation::Alter) {
        return MaybeReady::Now(response(vec![Err(problem); count]));
    }

    // As in Kafka, a filter among the ACLs fails the whole request, with an error that gives no
    // details.
    let is_filter =
        |acl: &AclCreation| codes(acl).contains(&ANY) || acl.resource_pattern_type == MATCH;
    if request.creations.iter().any(is_filter) {
        let problem = Problem::new(ErrorCode::UnknownServerError, "");
        return MaybeReady::Now(response(vec![Err(problem); count]));
    }

    let acls: Vec<Acl> = request.creations.iter().map(acl).collect();
    let ctx = ctx.clone();
    MaybeReady::later(async move {
        let controller = &ctx.node.controller;
        let written = controller.write(move |c, image, _now_ms| c.create_acls(image, &acls));
        let refused = |error| vec![Err(Problem::new(error, "")); count];
        response(written.await.unwrap_or_else(refused))
    })
}

fn codes(acl: &AclCreation) -> [i8; 4] {
    [
        acl.resource_type,
        acl.resource_pattern_type,
        acl.operation,
        acl.permission_type,
    ]
}

fn acl(acl: &AclCreation) -> Acl {
    Acl {
        resource_type: acl.resource_type,
        resource_name: acl.resource_name.to_string(),
        pattern_type: acl.resource_pattern_type,
        principal: acl.principal.to_string(),
        host: acl.host.to_string(),
        operation: acl.operation,
        permission_type: acl.permission_type,
    }
}

fn response(results: Vec<Result<(), Problem>>) -> Response<CreateAclsResponse> {
    let result = |result: Result<(), Problem>| match result {
        Ok(()) => AclCreationResult::default(),
        Err(problem) => AclCreationResult::default()
            .with_error_code(problem.code.code())
            .with_error_message(message(&problem.message)),
    };

    let results = results.into_iter().map(result).collect();
    CreateAclsResponse::default().with_results(results).into()
}
