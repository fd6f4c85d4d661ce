//! DescribeUserScramCredentials (50), version 0: returns the SCRAM mechanisms and iterations of
//! users, but no keys.

use std::collections::BTreeMap;

use kafka_protocol::messages::describe_user_scram_credentials_response::{
    CredentialInfo, DescribeUserScramCredentialsResult,
};
use kafka_protocol::messages::{
    DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
};
use ottla_base::ErrorCode;
use ottla_metadata::image::{Scram, ScramMechanism};

use crate::authorizer::Operation;
use crate::conversions::text;
use crate::{Ctx, MaybeReady};

pub fn handle(
    ctx: &Ctx,
    request: DescribeUserScramCredentialsRequest,
) -> MaybeReady<DescribeUserScramCredentialsResponse> {
    let requested = request.users.unwrap_or_default();
    if let Err(problem) = ctx.check_cluster(Operation::Describe) {
        return MaybeReady::Now(refused(problem.code, requested.len()));
    }

    let image = ctx.image();

    // Number of times that the request contains each user, to detect duplicates. A request without
    // names selects all users.
    let mut users = BTreeMap::<String, usize>::new();
    for user in requested {
        *users.entry(user.name.to_string()).or_default() += 1;
    }
    if users.is_empty() {
        users = image
            .scram
            .iter()
            .map(|(_, user, _)| (user.to_owned(), 1))
            .collect();
    }

    let results = users
        .into_iter()
        .map(|(user, occurrences)| describe(&image.scram, user, occurrences));
    MaybeReady::Now(DescribeUserScramCredentialsResponse::default().with_results(results.collect()))
}

/// Returns a response with the error at the top level and once for each user of the request.
fn refused(error: ErrorCode, user_count: usize) -> DescribeUserScramCredentialsResponse {
    let result = DescribeUserScramCredentialsResult::default()
        .with_error_code(error.code())
        .with_error_message(None);

    DescribeUserScramCredentialsResponse::default()
        .with_results(vec![result; user_count])
        .with_error_code(error.code())
        .with_error_message(None)
}

fn describe(scram: &Scram, user: String, occurrences: usize) -> DescribeUserScramCredentialsResult {
    if occurrences > 1 {
        let message = format!(
            "Cannot describe SCRAM credentials for the same user twice in a single request: {user}"
        );
        return user_result(user, ErrorCode::DuplicateResource, message);
    }

    let mut infos = Vec::new();
    for mechanism in [ScramMechanism::Sha256, ScramMechanism::Sha512] {
        if let Some(credential) = scram.get(mechanism, &user) {
            let info = CredentialInfo::default()
                .with_mechanism(mechanism.code())
                .with_iterations(credential.iterations);
            infos.push(info);
        }
    }
    if infos.is_empty() {
        let message = format!("Attempt to describe a user credential that does not exist: {user}");
        return user_result(user, ErrorCode::ResourceNotFound, message);
    }

    user_result(user, ErrorCode::None, String::new()).with_credential_infos(infos)
}

fn user_result(
    user: String,
    error: ErrorCode,
    message: String,
) -> DescribeUserScramCredentialsResult {
    DescribeUserScramCredentialsResult::default()
        .with_user(text(user))
        .with_error_code(error.code())
        .with_error_message(Some(text(message)))
}
