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
    if let Err(problem) = ctx.check_cluster(Operation::Describe) {
        let code = problem.code.code();
        let result = DescribeUserScramCredentialsResult::default();
        let result = result.with_error_code(code).with_error_message(None);
        let refused = DescribeUserScramCredentialsResponse::default().with_results(vec![
            result;
            request
                .users
                .unwrap_or_default()
                .len()
        ]);
        return MaybeReady::Now(refused.with_error_code(code).with_error_message(None));
    }
    let image = ctx.image();
    // Number of times that the request contains each user, to detect duplicates. A request without
    // names selects all users.
    let mut users = BTreeMap::<String, usize>::new();
    for user in request.users.unwrap_or_default() {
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
        .map(|(user, times)| describe(&image.scram, user, times));
    MaybeReady::Now(DescribeUserScramCredentialsResponse::default().with_results(results.collect()))
}

fn describe(scram: &Scram, user: String, times: usize) -> DescribeUserScramCredentialsResult {
    let info = |mechanism: ScramMechanism| {
        let credential = scram.get(mechanism, &user)?;
        let info = CredentialInfo::default().with_mechanism(mechanism.code());
        Some(info.with_iterations(credential.iterations))
    };
    let infos: Vec<CredentialInfo> = [ScramMechanism::Sha256, ScramMechanism::Sha512]
        .into_iter()
        .filter_map(info)
        .collect();
    let (code, why) = if times > 1 {
        let why = format!(
            "Cannot describe SCRAM credentials for the same user twice in a single request: {user}"
        );
        (ErrorCode::DuplicateResource, why)
    } else if infos.is_empty() {
        let why = format!("Attempt to describe a user credential that does not exist: {user}");
        (ErrorCode::ResourceNotFound, why)
    } else {
        (ErrorCode::None, String::new())
    };
    DescribeUserScramCredentialsResult::default()
        .with_user(text(user))
        .with_error_code(code.code())
        .with_error_message(Some(text(why)))
        .with_credential_infos(if code == ErrorCode::None {
            infos
        } else {
            Vec::new()
        })
}
