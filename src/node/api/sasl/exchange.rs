//! SASL mechanisms with the credentials of this node: PLAIN users from the configuration, SCRAM
//! credentials and delegation tokens from the cluster metadata, trusted issuers for OAUTHBEARER,
//! and keytabs for GSSAPI.
//!
//! Each client message is handled in two calls. `Exchange::start_verification` starts any slow
//! work, such as checking a signature or a ticket, away from the reactor threads, which serve the
//! connections. `Exchange::step` then takes the result and advances the exchange without blocking.
//! If the slow work of OAUTHBEARER or GSSAPI has no result, for example because the keys of the
//! identity provider are not loaded yet, the login fails with `Failure::Undecided`, which the
//! client may retry.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use ottla_config::{Listener, SaslMechanism};
use ottla_metadata::image::ScramMechanism;
use ottla_security::kerberos;
use ottla_security::oauth::{Bearer, BearerError};
use ottla_security::sasl::{Failure, bearer, gssapi, scram};
use ottla_security::scram::{Credential, Mechanism};
use ottla_tasks::spawn_blocking;
use uuid::Uuid;

use super::kerberos_listener::{Accepted, KerberosListener};
use super::password;
use crate::Node;

/// State of a SASL exchange that waits for the next client message.
pub enum Exchange {
    /// PLAIN: the client sends its user name and password.
    Plain,

    /// SCRAM: the client sends its first message.
    ScramFirst(Mechanism),
    /// SCRAM: the client sends its proof.
    ScramProof {
        exchange: scram::Exchange,
        /// Expiry time of the delegation token, if the client uses one.
        token_end_ms: Option<i64>,
    },

    /// OAUTHBEARER: the client sends its token.
    Bearer,
    /// OAUTHBEARER: the client has received the token error and must acknowledge it with a dummy
    /// message.
    BearerRefused(Failure),

    /// GSSAPI: the client sends its Kerberos ticket.
    Ticket,
    /// GSSAPI: the server has proved that it has the service key; the client must send an empty
    /// message to confirm.
    AwaitingConfirmation(gssapi::Context),
    /// GSSAPI: the client selects the security layer.
    SecurityLayer(gssapi::Context),
}

/// Result of a client message. Each variant contains the response for the client.
pub enum Step {
    Next(Exchange, Vec<u8>),
    Done(User, Vec<u8>),
}

/// An authenticated client.
pub struct User {
    pub name: String,
    /// Expiry time of the token, if the client used one.
    pub token_end_ms: Option<i64>,
    /// Whether the client used a delegation token.
    pub is_by_delegation: bool,
}

/// Data for verifying a client message, if obtaining it takes time.
pub enum VerificationData {
    /// SCRAM credential that was derived from the secret of a delegation token.
    Delegation(Token),
    /// Result of validating an OAUTHBEARER token.
    Bearer(Result<Bearer, BearerError>),
    /// Result of validating a Kerberos ticket.
    Ticket(Result<Accepted, kerberos::AcceptError>),
}

/// Credential for a login with a delegation token.
pub struct Token {
    credential: Credential,
    end_ms: i64,
}

impl Exchange {
    pub fn new(mechanism: SaslMechanism) -> Self {
        match mechanism {
            SaslMechanism::Plain => Self::Plain,
            SaslMechanism::ScramSha256 => Self::ScramFirst(Mechanism::Sha256),
            SaslMechanism::ScramSha512 => Self::ScramFirst(Mechanism::Sha512),
            SaslMechanism::OAuthBearer => Self::Bearer,
            SaslMechanism::Gssapi => Self::Ticket,
        }
    }

    /// Starts the slow part of verifying a client message, which must not run on a reactor thread.
    /// Returns `None` if there is no such part. The caller passes the result to [`Self::step`].
    pub fn start_verification(
        &self,
        message: &[u8],
        node: &Node,
        listener: &Listener,
    ) -> Option<BoxFuture<'static, Option<VerificationData>>> {
        match self {
            Self::ScramFirst(mechanism) => {
                let compute_credential = delegation_token(message, *mechanism, node)?;
                let task = spawn_blocking(compute_credential);
                let data = task.map(|token| token.ok().map(VerificationData::Delegation));
                Some(data.boxed())
            }
            Self::Bearer => {
                // A malformed message needs no slow work: `step` parses it again and reports the
                // error.
                let token = bearer::ClientFirst::read(message).ok()?.token.to_owned();
                let oauth = node.logins.for_listener(listener)?.oauth.clone()?;
                let now_ms = node.clock.now_ms();

                let data = async move {
                    let result = oauth.check_token(token, now_ms).await?;
                    Some(VerificationData::Bearer(result))
                };
                Some(data.boxed())
            }
            Self::Ticket => {
                let kerberos = kerberos_listener(node, listener)?;
                let token = message.to_vec();
                let now_ms = node.clock.now_ms();

                let task = spawn_blocking(move || kerberos.accept(&token, now_ms));
                let data = task.map(|result| result.ok()?.map(VerificationData::Ticket));
                Some(data.boxed())
            }
            _ => None,
        }
    }

    /// Processes a client message, with the result of [`Self::start_verification`] for it.
    pub fn step(
        self,
        message: &[u8],
        verification_data: Option<VerificationData>,
        node: &Node,
        listener: &Listener,
    ) -> Result<Step, Failure> {
        match self {
            Self::Plain => {
                let sasl = node
                    .logins
                    .for_listener(listener)
                    .ok_or(Failure::Password)?;
                let name = sasl.plain_users.check(message)?;
                Ok(Step::Done(User::named(name), Vec::new()))
            }

            Self::ScramFirst(mechanism) => {
                let first = scram::ClientFirst::read(message)?;
                Ok(scram_challenge(node, first, mechanism, verification_data))
            }
            Self::ScramProof {
                exchange,
                token_end_ms,
            } => {
                let name = exchange.user().to_owned();
                let response = exchange.finish(message)?;
                let user = User {
                    name,
                    token_end_ms,
                    is_by_delegation: token_end_ms.is_some(),
                };
                Ok(Step::Done(user, response))
            }

            Self::Bearer => {
                let first = bearer::ClientFirst::read(message)?;
                match verification_data {
                    Some(VerificationData::Bearer(result)) => bearer_step(&first, result),
                    _ => Err(Failure::Undecided),
                }
            }
            Self::BearerRefused(failure) => Err(failure),

            Self::Ticket => {
                let Some(VerificationData::Ticket(result)) = verification_data else {
                    return Err(Failure::Undecided);
                };
                Ok(ticket_step(result?))
            }
            Self::AwaitingConfirmation(context) if message.is_empty() => {
                Ok(offer_security_layer(context))
            }
            Self::AwaitingConfirmation(_) => {
                Err(kerberos::AcceptError::Message("unexpected SASL response").into())
            }
            Self::SecurityLayer(context) => {
                let principal = context.finish(message)?;
                let kerberos = kerberos_listener(node, listener).ok_or(Failure::Undecided)?;
                let name = kerberos.rules.short_name(&principal)?;
                Ok(Step::Done(User::named(name), Vec::new()))
            }
        }
    }
}

impl User {
    /// Returns a user without a delegation token. Only the configuration of the listener limits the
    /// session.
    fn named(name: String) -> Self {
        Self {
            name,
            token_end_ms: None,
            is_by_delegation: false,
        }
    }
}

fn kerberos_listener(node: &Node, listener: &Listener) -> Option<Arc<KerberosListener>> {
    node.logins.for_listener(listener)?.kerberos.clone()
}

/// Continues after a valid ticket. If the client expects a response token, it must confirm that
/// first.
fn ticket_step((context, response): Accepted) -> Step {
    match response {
        Some(response) => Step::Next(Exchange::AwaitingConfirmation(context), response),
        None => offer_security_layer(context),
    }
}

/// Responds to the first SCRAM message with a challenge for the delegation token or the user.
fn scram_challenge(
    node: &Node,
    first: scram::ClientFirst,
    mechanism: Mechanism,
    verification_data: Option<VerificationData>,
) -> Step {
    let (credential, token_end_ms) = match verification_data {
        Some(VerificationData::Delegation(token)) => (token.credential, Some(token.end_ms)),
        _ => (scram_credential(node, &first, mechanism), None),
    };

    let nonce = format!("{}{}", Uuid::new_v4().simple(), Uuid::new_v4().simple());
    let (exchange, response) = first.challenge(credential, &nonce);
    Step::Next(
        Exchange::ScramProof {
            exchange,
            token_end_ms,
        },
        response,
    )
}

fn offer_security_layer(context: gssapi::Context) -> Step {
    let offer = context.offer();
    Step::Next(Exchange::SecurityLayer(context), offer)
}

/// Looks up the delegation token that the client message refers to, if any. The returned closure
/// computes its credential, which takes milliseconds.
fn delegation_token(
    message: &[u8],
    mechanism: Mechanism,
    node: &Node,
) -> Option<impl FnOnce() -> Token + Send + use<>> {
    let first = scram::ClientFirst::read(message).ok()?;
    if !first.is_token() {
        return None;
    }

    let key = node.logins.token_key.clone()?;
    let image = node.image.load();
    let token = image.delegation_tokens.get(first.user())?.clone();

    Some(move || {
        // The client logs in as the owner of the token, which is stored as `User:name`.
        let owner = token.owner.split_once(':').map_or("", |(_, name)| name);
        let salt = Uuid::new_v4().simple().to_string().into_bytes();
        Token {
            credential: key.credential(&token.token_id, owner.to_owned(), mechanism, salt),
            end_ms: token.expiration_timestamp,
        }
    })
}

/// Completes an OAUTHBEARER login. If the token is invalid, the client first receives the error as
/// a challenge (RFC 7628).
fn bearer_step(
    first: &bearer::ClientFirst<'_>,
    result: Result<Bearer, BearerError>,
) -> Result<Step, Failure> {
    match result {
        Ok(bearer) => {
            // If the client has sent an authorization id, it must be the principal of the token.
            first.check_is(&bearer.principal)?;
            let user = User {
                token_end_ms: Some(bearer.ends_ms),
                ..User::named(bearer.principal)
            };
            Ok(Step::Done(user, Vec::new()))
        }
        Err(refusal) => {
            let response = refusal.error_response();
            let why = refusal.to_string();
            let challenge = response.clone().into_bytes();

            let next = Exchange::BearerRefused(Failure::Token { response, why });
            Ok(Step::Next(next, challenge))
        }
    }
}

/// Returns the SCRAM credential of the user, or a decoy for unknown users. With the decoy, the
/// client gets a normal challenge and fails only at its proof, as with a wrong password. The decoy
/// is also computed for known users, so that the duration does not reveal whether the user exists.
fn scram_credential(node: &Node, first: &scram::ClientFirst, mechanism: Mechanism) -> Credential {
    let user = first.user();
    let decoy = Credential::unknown_user_credential(user, mechanism, &node.logins.decoy_secret);

    let image = node.image.load();
    let stored = match mechanism {
        Mechanism::Sha256 => image.scram.get(ScramMechanism::Sha256, user),
        Mechanism::Sha512 => image.scram.get(ScramMechanism::Sha512, user),
    };

    // A login with a delegation token gets here only if its token was not found. It sends the token
    // id as the user name, which must not match a SCRAM user of that name.
    match stored {
        Some(stored) if !first.is_token() => {
            password::usable(user, mechanism, stored).unwrap_or(decoy)
        }
        _ => decoy,
    }
}
