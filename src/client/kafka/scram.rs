//! Users that log in with SCRAM.
//!
//! Clusters never receive passwords: the client sends keys derived from them.

use bytes::Bytes;
use kafka_protocol::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use kafka_protocol::messages::describe_user_scram_credentials_request::UserName;
use kafka_protocol::messages::describe_user_scram_credentials_response as describe_response;
use kafka_protocol::messages::{
    AlterUserScramCredentialsRequest, DescribeUserScramCredentialsRequest,
};
use ottla_base::{ErrorCode, Uuid};
use ottla_security::scram::Mechanism;
use ottla_tasks::spawn_blocking;

use crate::{ApiError, Client, ClientError, check, text};

/// Mechanisms and iterations of a user's credentials.
pub type ScramCredentials = Vec<(Mechanism, i32)>;

/// A change of the credential that a user has for one mechanism.
pub enum ScramChange {
    Set {
        mechanism: Mechanism,
        iterations: u32,
        password: String,
    },
    Delete(Mechanism),
}

impl Client {
    /// Returns the given users with their credentials, or all users if there are no names. Unknown
    /// users are left out.
    pub async fn scram_users(
        &self,
        names: &[&str],
    ) -> Result<Vec<(String, Result<ScramCredentials, ApiError>)>, ClientError> {
        let users: Vec<UserName> = names
            .iter()
            .map(|name| UserName::default().with_name(text(*name)))
            .collect();
        // A null list selects all users.
        let users = if users.is_empty() { None } else { Some(users) };
        let request = DescribeUserScramCredentialsRequest::default().with_users(users);

        let response = self.retry(|| self.any(&request)).await?;
        check(response.error_code, response.error_message.as_ref())?;

        let mut users = Vec::new();
        for result in response.results {
            match credentials(&result) {
                Err(error) if error.code == ErrorCode::ResourceNotFound => {}
                credentials => users.push((result.user.to_string(), credentials)),
            }
        }
        Ok(users)
    }

    /// Changes the credentials of a user. Kafka rejects several changes of the same user in one
    /// request.
    pub async fn alter_scram_user(
        &self,
        user: &str,
        changes: &[ScramChange],
    ) -> Result<(), ClientError> {
        let mut request = AlterUserScramCredentialsRequest::default();
        for change in changes {
            match change {
                ScramChange::Set {
                    mechanism,
                    iterations,
                    password,
                } => {
                    let upsertion = upsertion(user, *mechanism, *iterations, password).await?;
                    request.upsertions.push(upsertion);
                }
                ScramChange::Delete(mechanism) => {
                    let deletion = ScramCredentialDeletion::default()
                        .with_name(text(user))
                        .with_mechanism(mechanism.code());
                    request.deletions.push(deletion);
                }
            }
        }

        self.retry(|| async {
            for result in self.controller(&request).await?.results {
                check(result.error_code, result.error_message.as_ref())?;
            }
            Ok(())
        })
        .await
    }
}

/// Returns the credentials of one user in a response. Omits mechanisms that this client does not
/// know.
fn credentials(
    result: &describe_response::DescribeUserScramCredentialsResult,
) -> Result<ScramCredentials, ApiError> {
    check(result.error_code, result.error_message.as_ref())?;

    let credentials = result.credential_infos.iter().filter_map(|info| {
        let mechanism = Mechanism::from_code(info.mechanism)?;
        Some((mechanism, info.iterations))
    });
    Ok(credentials.collect())
}

/// Derives a credential from the password and a random salt.
async fn upsertion(
    user: &str,
    mechanism: Mechanism,
    iterations: u32,
    password: &str,
) -> Result<ScramCredentialUpsertion, ApiError> {
    if password.is_empty() {
        let message = "Password must not be empty";
        return Err(ApiError::new(
            ErrorCode::UnacceptableCredential,
            Some(message),
        ));
    }

    // The UUID only serves as a source of random bytes.
    let salt = Uuid::new_v4().into_bytes();
    let salted = salted_password(mechanism, password.to_owned(), salt, iterations).await?;

    Ok(ScramCredentialUpsertion::default()
        .with_name(text(user))
        .with_mechanism(mechanism.code())
        .with_iterations(i32::try_from(iterations).unwrap_or(i32::MAX))
        .with_salt(Bytes::copy_from_slice(&salt))
        .with_salted_password(salted.into()))
}

/// Hashes a password on a thread that may block, because this takes milliseconds.
async fn salted_password(
    mechanism: Mechanism,
    password: String,
    salt: [u8; 16],
    iterations: u32,
) -> Result<Vec<u8>, ApiError> {
    let hash = move || mechanism.salted_password(password.as_bytes(), &salt, iterations);
    spawn_blocking(hash).await.map_err(|_| {
        let message = "Failed to hash the password.";
        ApiError::new(ErrorCode::UnknownServerError, Some(message))
    })
}
