//! AlterUserScramCredentials (51), version 0: sets and deletes SCRAM credentials. The request
//! contains the salted password. It is converted to the stored and server keys here, so that the
//! metadata log contains nothing that could be used to log in.

use std::collections::BTreeSet;

use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
use kafka_protocol::messages::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse,
    alter_user_scram_credentials_response,
};
use ottla_base::ErrorCode;
use ottla_metadata::controller::{Problem, ScramChange};
use ottla_metadata::records::UserScramCredentialRecord;
use ottla_security::scram::{Credential, Mechanism};

use crate::authorizer::Operation;
use crate::conversions::{message, text};
use crate::{Ctx, MaybeReady};

type UserResult = alter_user_scram_credentials_response::AlterUserScramCredentialsResult;

pub fn handle(
    ctx: &Ctx,
    request: AlterUserScramCredentialsRequest,
) -> MaybeReady<AlterUserScramCredentialsResponse> {
    if let Err(problem) = ctx.check_cluster(Operation::Alter) {
        return MaybeReady::Now(refused(user_names(&request), &problem));
    }

    let changes = changes(&request);
    let users = user_names(&request);

    let ctx = ctx.clone();
    MaybeReady::later(async move {
        let written = ctx
            .node
            .controller
            .write(move |controller, image, _now_ms| {
                controller.alter_scram_credentials(image, changes)
            });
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

fn user_names(request: &AlterUserScramCredentialsRequest) -> BTreeSet<String> {
    let deleted = request.deletions.iter().map(|deletion| &deletion.name);
    let upserted = request.upsertions.iter().map(|upsertion| &upsertion.name);
    deleted
        .chain(upserted)
        .map(|name| name.to_string())
        .collect()
}

fn changes(request: &AlterUserScramCredentialsRequest) -> Vec<ScramChange> {
    let deletions = request
        .deletions
        .iter()
        .map(|deletion| ScramChange::Remove {
            user: deletion.name.to_string(),
            mechanism: deletion.mechanism,
        });
    let upsertions = request
        .upsertions
        .iter()
        .map(|upsertion| ScramChange::Set(record(upsertion)));

    deletions.chain(upsertions).collect()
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

    let salted = &upsertion.salted_password;
    let (stored_key, server_key) = match mechanism {
        Some(mechanism) if !salted.is_empty() => {
            // The keys depend only on the mechanism and the salted password, so the user name, the
            // salt and the iterations are placeholders.
            let credential = Credential::derive(String::new(), mechanism, salted, Vec::new(), 0);
            (credential.stored_key, credential.server_key)
        }
        _ => (Vec::new(), Vec::new()),
    };

    UserScramCredentialRecord {
        name: upsertion.name.to_string(),
        mechanism: upsertion.mechanism,
        salt: upsertion.salt.clone(),
        stored_key: stored_key.into(),
        server_key: server_key.into(),
        iterations: upsertion.iterations,
    }
}

fn user_result(user: String, result: Result<(), Problem>) -> UserResult {
    let (code, error_message) = match result {
        Ok(()) => (ErrorCode::None, None),
        Err(problem) => (problem.code, message(&problem.message)),
    };

    UserResult::default()
        .with_user(text(user))
        .with_error_code(code.code())
        .with_error_message(error_message)
}
