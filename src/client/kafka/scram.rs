//! Users that log in with SCRAM.
//!
//! Clusters never receive passwords: the client sends keys derived from them.

use bytes::Bytes;
use kafka_protocol::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use kafka_protocol::messages::describe_user_scram_credentials_request::UserName;
use kafka_protocol::messages::{
    AlterUserScramCredentialsRequest, DescribeUserScramCredentialsRequest,
};
use ottla_base::{ErrorCode, Uuid};
use ottla_security::scram::Mechanism;
use ottla_tasks::spawn_blocking;

use crate::{ApiError, Client, ClientError, check, text};

/// Mechanisms and iterations of a user's credentials.
pub type ScramCredentials = Vec<(Mechanism, i32)>;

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
        let users = names
            .iter()
            .map(|name| UserName::default().with_name(text(*name)));
        let users: Vec<UserName> = users.collect();
        let request = DescribeUserScramCredentialsRequest::default()
            .with_users(Some(users).filter(|users| !users.is_empty()));
        let response = self.retry(|| self.any(&request)).await?;
        check(response.error_code, response.error_message.as_ref())?;
        let users = response.results.into_iter().map(|user| {
            let credentials = check(user.error_code, user.error_message.as_ref()).map(|()| {
                let known = user.credential_infos.iter();
                known
                    .filter_map(|info| {
                        Some((Mechanism::from_code(info.mechanism)?, info.iterations))
                    })
                    .collect()
            });
            (user.user.to_string(), credentials)
        });
        Ok(users
            .filter(|(_, user)| !matches!(user, Err(error) if error.code == ErrorCode::ResourceNotFound))
            .collect())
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
                ScramChange::Set { password, .. } if password.is_empty() => {
                    let message = "Password must not be empty";
                    return Err(
                        ApiError::new(ErrorCode::UnacceptableCredential, Some(message)).into(),
                    );
                }
                ScramChange::Set {
                    mechanism,
                    iterations,
                    password,
                } => {
                    let salt = Uuid::new_v4().into_bytes();
                    let salted =
                        salted_password(*mechanism, password.clone(), salt, *iterations).await?;
                    request.upsertions.push(
                        ScramCredentialUpsertion::default()
                            .with_name(text(user))
                            .with_mechanism(mechanism.code())
                            .with_iterations(i32::try_from(*iterations).unwrap_or(i32::MAX))
                            .with_salt(Bytes::copy_from_slice(&salt))
                            .with_salted_password(salted.into()),
                    );
                }
                ScramChange::Delete(mechanism) => request.deletions.push(
                    ScramCredentialDeletion::default()
                        .with_name(text(user))
                        .with_mechanism(mechanism.code()),
                ),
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

/// Hashes a password on a thread that may block, because this takes milliseconds.
async fn salted_password(
    mechanism: Mechanism,
    password: String,
    salt: [u8; 16],
    iterations: u32,
) -> Result<Vec<u8>, ApiError> {
    let hash = move || mechanism.salted_password(password.as_bytes(), &salt, iterations);
    let failed = |_| {
        ApiError::new(
            ErrorCode::UnknownServerError,
            Some("Failed to hash the password."),
        )
    };
    spawn_blocking(hash).await.map_err(failed)
}
