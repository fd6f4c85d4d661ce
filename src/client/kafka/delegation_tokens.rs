//! Delegation tokens (KIP-48): credentials that a user creates for other processes, and that
//! expire.

use std::fmt;
use std::str::FromStr;

use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::create_delegation_token_request::CreatableRenewers;
use kafka_protocol::messages::describe_delegation_token_request::DescribeDelegationTokenOwner;
use kafka_protocol::messages::{
    CreateDelegationTokenRequest, CreateDelegationTokenResponse, DescribeDelegationTokenRequest,
    ExpireDelegationTokenRequest, RenewDelegationTokenRequest,
};
use kafka_protocol::protocol::StrBytes;
use ottla_base::ErrorCode;
use ottla_wire::{PeerRequest, WireError};
use thiserror::Error;

use crate::versions::AtLeast;
use crate::{ApiError, Client, ClientError, check, text};

/// First version of CreateDelegationToken that names the owner.
const OWNERS_SINCE: i16 = 3;

/// A user, written as `User:alice`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Principal {
    pub kind: String,
    pub name: String,
}

/// A token as the brokers describe it. All times are milliseconds since the Unix epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DelegationToken {
    pub id: String,
    /// The token's secret, which is the password for SCRAM authentication.
    pub hmac: Bytes,
    pub owner: Principal,
    /// User that has created the token, possibly for another owner (KIP-373).
    pub requester: Principal,
    pub renewers: Vec<Principal>,
    pub issued_ms: i64,
    pub expires_ms: i64,
    /// Time until which the token can be renewed.
    pub max_ms: i64,
}

impl Principal {
    fn new(kind: &StrBytes, name: &StrBytes) -> Self {
        Self {
            kind: kind.to_string(),
            name: name.to_string(),
        }
    }
}

#[derive(Debug, Error)]
#[error("expected a principal such as User:alice instead of {0}")]
pub struct ParsePrincipalError(String);

impl FromStr for Principal {
    type Err = ParsePrincipalError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (kind, name) = text
            .split_once(':')
            .ok_or_else(|| ParsePrincipalError(text.to_owned()))?;
        Ok(Self {
            kind: kind.to_owned(),
            name: name.to_owned(),
        })
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.kind, self.name)
    }
}

impl Client {
    /// Creates a token for `owner`, or for the user of this client. If the lifetime is negative,
    /// the broker's maximum applies.
    pub async fn create_token(
        &self,
        owner: Option<&Principal>,
        renewers: &[Principal],
        lifetime_ms: i64,
    ) -> Result<DelegationToken, ClientError> {
        // An older version would drop the owner and create the token for the user of this client.
        // `AtLeast` makes the request fail instead.
        let request = AtLeast {
            version: if owner.is_some() { OWNERS_SINCE } else { 0 },
            request: CreateToken {
                owner,
                renewers,
                lifetime_ms,
            },
        };

        let response = self.retry(|| self.any(&request)).await?;
        check_token(response.error_code)?;

        Ok(DelegationToken {
            id: response.token_id.to_string(),
            hmac: response.hmac,
            requester: Principal::new(
                &response.token_requester_principal_type,
                &response.token_requester_principal_name,
            ),
            owner: Principal::new(&response.principal_type, &response.principal_name),
            renewers: renewers.to_vec(),
            issued_ms: response.issue_timestamp_ms,
            expires_ms: response.expiry_timestamp_ms,
            max_ms: response.max_timestamp_ms,
        })
    }

    /// Returns the tokens of these owners that the user may see. Without owners, returns all of
    /// them.
    pub async fn tokens(&self, owners: &[Principal]) -> Result<Vec<DelegationToken>, ClientError> {
        let owners = owners.iter().map(|owner| {
            DescribeDelegationTokenOwner::default()
                .with_principal_type(text(&owner.kind))
                .with_principal_name(text(&owner.name))
        });
        let owners: Vec<_> = owners.collect();
        // An empty list would select no tokens; null selects all.
        let owners = if owners.is_empty() {
            None
        } else {
            Some(owners)
        };
        let request = DescribeDelegationTokenRequest::default().with_owners(owners);

        let response = self.retry(|| self.any(&request)).await?;
        check_token(response.error_code)?;

        let tokens = response.tokens.into_iter().map(|token| DelegationToken {
            id: token.token_id.to_string(),
            hmac: token.hmac,
            owner: Principal::new(&token.principal_type, &token.principal_name),
            requester: Principal::new(
                &token.token_requester_principal_type,
                &token.token_requester_principal_name,
            ),
            renewers: token
                .renewers
                .iter()
                .map(|renewer| Principal::new(&renewer.principal_type, &renewer.principal_name))
                .collect(),
            issued_ms: token.issue_timestamp,
            expires_ms: token.expiry_timestamp,
            max_ms: token.max_timestamp,
        });
        Ok(tokens.collect())
    }

    /// Extends the time until the token expires, and returns the new time in milliseconds. With a
    /// negative period, the broker's default applies.
    pub async fn renew_token(&self, hmac: &[u8], period_ms: i64) -> Result<i64, ClientError> {
        let request = RenewDelegationTokenRequest::default()
            .with_hmac(Bytes::copy_from_slice(hmac))
            .with_renew_period_ms(period_ms);

        let response = self.retry(|| self.any(&request)).await?;
        check_token(response.error_code)?;
        Ok(response.expiry_timestamp_ms)
    }

    /// Sets the time after which the token expires, and returns it in milliseconds. With a negative
    /// period, the token expires immediately.
    pub async fn expire_token(&self, hmac: &[u8], period_ms: i64) -> Result<i64, ClientError> {
        let request = ExpireDelegationTokenRequest::default()
            .with_hmac(Bytes::copy_from_slice(hmac))
            .with_expiry_time_period_ms(period_ms);

        let response = self.retry(|| self.any(&request)).await?;
        check_token(response.error_code)?;
        Ok(response.expiry_timestamp_ms)
    }
}

/// Like [`check`], but adds an error message, because delegation token responses only contain error
/// codes.
fn check_token(code: i16) -> Result<(), ApiError> {
    let message = match ErrorCode::from_code(code) {
        Some(ErrorCode::DelegationTokenAuthDisabled) => {
            "Delegation tokens are disabled: the brokers have no delegation.token.secret.key."
        }
        Some(ErrorCode::DelegationTokenNotFound) => "The delegation token does not exist.",
        Some(ErrorCode::DelegationTokenOwnerMismatch) => {
            "The user is neither the owner nor a renewer of the delegation token."
        }
        Some(ErrorCode::DelegationTokenRequestNotAllowed) => {
            "Delegation tokens can only be managed by users that log in with SASL or a TLS \
             certificate, and not by those that log in with a delegation token."
        }
        Some(ErrorCode::DelegationTokenAuthorizationFailed) => {
            "The user may not manage delegation tokens of this owner."
        }
        Some(ErrorCode::DelegationTokenExpired) => "The delegation token has expired.",
        // An empty message selects Kafka's default message for the code.
        _ => "",
    };

    check(code, Some(&text(message)))
}

/// CreateDelegationToken request that omits the owner in versions without that field.
struct CreateToken<'a> {
    owner: Option<&'a Principal>,
    renewers: &'a [Principal],
    lifetime_ms: i64,
}

impl PeerRequest for CreateToken<'_> {
    const KEY: i16 = <CreateDelegationTokenRequest as PeerRequest>::KEY;
    const VERSION_MAX: i16 = <CreateDelegationTokenRequest as PeerRequest>::VERSION_MAX;
    type Response = CreateDelegationTokenResponse;

    fn write_body(&self, version: i16, frame: &mut BytesMut) -> Result<(), WireError> {
        let renewer = |renewer: &Principal| {
            CreatableRenewers::default()
                .with_principal_type(text(&renewer.kind))
                .with_principal_name(text(&renewer.name))
        };
        let mut request = CreateDelegationTokenRequest::default()
            .with_renewers(self.renewers.iter().map(renewer).collect())
            .with_max_lifetime_ms(self.lifetime_ms);

        if version >= OWNERS_SINCE {
            request.owner_principal_type = self.owner.map(|owner| text(&owner.kind));
            request.owner_principal_name = self.owner.map(|owner| text(&owner.name));
        }

        request.write_body(version, frame)
    }
}
