//! Users that log in with SCRAM.
//!
//! Each function sends one request per mechanism, because Kafka accepts only one change per user in
//! a request.

use ottla_client::scram::ScramChange;
use ottla_client::{Client, ClientError};
use ottla_security::scram::Mechanism;

/// The mechanisms of a new user, by default.
pub const MECHANISMS: [Mechanism; 2] = [Mechanism::Sha256, Mechanism::Sha512];

/// Sets the password for each of the mechanisms. This creates the user if necessary.
pub async fn set_password(
    client: &Client,
    name: &str,
    mechanisms: &[Mechanism],
    iterations: u32,
    password: &str,
) -> Result<(), ClientError> {
    for &mechanism in mechanisms {
        let change = ScramChange::Set {
            mechanism,
            iterations,
            password: password.to_owned(),
        };
        client.alter_scram_user(name, &[change]).await?;
    }
    Ok(())
}

/// Deletes the credentials for each of the mechanisms.
pub async fn delete(
    client: &Client,
    name: &str,
    mechanisms: &[Mechanism],
) -> Result<(), ClientError> {
    for &mechanism in mechanisms {
        client
            .alter_scram_user(name, &[ScramChange::Delete(mechanism)])
            .await?;
    }
    Ok(())
}
