//! AlterUserScramCredentials (51), version 0: sets and deletes SCRAM credentials. The request
//! contains the salted password. It is converted to the stored and server keys here, so that the
//! metadata log contains nothing that could be used to log in.

use std::collections::BTreeSet;

use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
use kafka_protocol::messages::alter_user_scram_credentials_response::AlterUserScramCredentialsResult;
use kafka_protocol::messages::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse,
};
use ottla_base::ErrorCode;
use ottla_metadata::controller::{Problem, ScramChange};
use ottla_metadata::records::UserScramCredentialRecord;
use ottla_security::scram::{Credential, Mechanism};

use crate::authorizer::Operation;
use crate::conversions::{message, text};
use crate::{Ctx, MaybeReady};

pub fn handle(
    ctx: &Ctx,
    request: AlterUserScramCredentialsRequest,
) -> MaybeReady<AlterUserScramCredentialsResponse> {
    if let Err(problem) = ctx.check_cluster(Operation::Alter) {
        let deleted = request
            .deletions
            .iter()
            .map(|deletion| deletion.name.to_string());
        let set = request
            .upsertions
            .iter()
            .map(|upsertion| upsertion.name.to_string());
        return MaybeReady::Now(refused(deleted.chain(set).collect(), &problem));
    }
    let removals = request
        .deletions
        .iter()
        .map(|deletion| ScramChange::Remove {
            user: deletion.name.to_string(),
            mechanism: deletion.mechanism,
        });
    let settings = request
        .upsertions
        .iter()
        .map(|upsertion| ScramChange::Set(record(upsertion)));
    let changes: Vec<ScramChange> = removals.chain(settings).collect();
    let users: BTreeSet<String> = changes
        .iter()
        .map(|change| change.user().to_owned())
        .collect();
    let ctx = ctx.clone();
    MaybeReady::later(async move {
        let controller = &ctx.node.controller;
        let written =
            controller.write(move |c, image, _now_ms| c.alter_scram_credentials(image, changes));
        match written.await {
            Ok(results) => {
                let results = results
                    .into_iter()
                    .map(|(user, result)| user_result(user, result));
                AlterUserScramCredentialsResponse::default().with_results(results.collect())
            }
            Err(code) => refused(users, &Problem::new(code, code.name())),
        }
    })
}

/// Returns the same error for every user, without duplicates.
fn refused(users: BTreeSet<String>, problem: &Problem) -> AlterUserScramCredentialsResponse {
    let results = users
        .into_iter()
        .map(|user| user_result(user, Err(problem.clone())));
    AlterUserScramCredentialsResponse::default().with_results(results.collect())
}

/// If the mechanism is unknown or the salted password is empty, the record has no keys, and the
/// controller rejects it.
fn record(upsertion: &ScramCredentialUpsertion) -> UserScramCredentialRecord {
    let mechanism = [Mechanism::Sha256, Mechanism::Sha512]
        .into_iter()
        .find(|mechanism| mechanism.code() == upsertion.mechanism);
    let keys = mechanism
        .filter(|_| !upsertion.salted_password.is_empty())
        .map(|mechanism| {
            let salted = &upsertion.salted_password;
            Credential::derive(String::new(), mechanism, salted, Vec::new(), 0)
        });
    let (stored_key, server_key) = keys
        .map(|keys| (keys.stored_key, keys.server_key))
        .unwrap_or_default();
    UserScramCredentialRecord {
        name: upsertion.name.to_string(),
        mechanism: upsertion.mechanism,
        salt: upsertion.salt.clone(),
        stored_key: stored_key.into(),
        server_key: server_key.into(),
        iterations: upsertion.iterations,
    }
}

fn user_result(user: String, result: Result<(), Problem>) -> AlterUserScramCredentialsResult {
    let (code, why) = match result {
        Ok(()) => (ErrorCode::None, None),
        Err(problem) => (problem.code, message(&problem.message)),
    };
    AlterUserScramCredentialsResult::default()
        .with_user(text(user))
        .with_error_code(code.code())
        .with_error_message(why)
}
