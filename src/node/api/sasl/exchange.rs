//! SASL mechanisms with the credentials of this node: PLAIN users from the configuration, SCRAM
//! credentials and delegation tokens from the cluster metadata, trusted issuers for OAUTHBEARER,
//! and keytabs for GSSAPI.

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
    Plain,
    Scram(Mechanism),
    /// The client must send its SCRAM proof. The second value is the expiry time of the delegation
    /// token, if the client uses one.
    ScramProof(scram::Exchange, Option<i64>),
    Bearer,
    Ticket,
    /// The server has proved that it has the service key; the client must send an empty message to
    /// confirm.
    AwaitingConfirmation(gssapi::Context),
    /// The client selects the security layer.
    Layer(gssapi::Context),
    /// The client has received the token error and must acknowledge it with a dummy message.
    Refused(Failure),
}

/// Each variant contains the message for the client.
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
            SaslMechanism::ScramSha256 => Self::Scram(Mechanism::Sha256),
            SaslMechanism::ScramSha512 => Self::Scram(Mechanism::Sha512),
            SaslMechanism::OAuthBearer => Self::Bearer,
            SaslMechanism::Gssapi => Self::Ticket,
        }
    }

    /// Obtains the data for verifying a client message if that cannot be done immediately.
    pub fn verification_data(
        &self,
        message: &[u8],
        node: &Node,
        listener: &Listener,
    ) -> Option<BoxFuture<'static, Option<VerificationData>>> {
        match self {
            Self::Scram(mechanism) => {
                let token = delegation(message, *mechanism, node)?;
                let made =
                    spawn_blocking(token).map(|token| token.ok().map(VerificationData::Delegation));
                Some(made.boxed())
            }
            Self::Bearer => {
                let token = bearer::ClientFirst::read(message).ok()?.token.to_owned();
                let bearers = node.logins.offer(listener)?.bearers.clone()?;
                let now_ms = node.clock.now_ms();
                let verification_data = async move {
                    bearers
                        .check_token(token, now_ms)
                        .await
                        .map(VerificationData::Bearer)
                };
                Some(verification_data.boxed())
            }
            Self::Ticket => {
                let (tickets, token) = (tickets(node, listener)?, message.to_vec());
                let now_ms = node.clock.now_ms();
                let task = spawn_blocking(move || tickets.accept(&token, now_ms));
                Some(
                    task.map(|result| result.ok()?.map(VerificationData::Ticket))
                        .boxed(),
                )
            }
            _ => None,
        }
    }

    /// Processes a client message with its evidence.
    pub fn step(
        self,
        message: &[u8],
        verification_data: Option<VerificationData>,
        node: &Node,
        listener: &Listener,
    ) -> Result<Step, Failure> {
        match self {
            Self::Plain => {
                let offer = node.logins.offer(listener).ok_or(Failure::Password)?;
                let name = offer.plain_users.check(message)?;
                Ok(Step::Done(User::named(name), Vec::new()))
            }
            Self::Scram(mechanism) => {
                let first = scram::ClientFirst::read(message)?;
                let (credential, token_end_ms) = match verification_data {
                    Some(VerificationData::Delegation(token)) => {
                        (token.credential, Some(token.end_ms))
                    }
                    _ => (credential(node, &first, mechanism), None),
                };
                let nonce = format!("{}{}", Uuid::new_v4().simple(), Uuid::new_v4().simple());
                let (exchange, response) = first.challenge(credential, &nonce);
                Ok(Step::Next(
                    Self::ScramProof(exchange, token_end_ms),
                    response,
                ))
            }
            Self::ScramProof(exchange, token_end_ms) => {
                let name = exchange.user().to_owned();
                let response = exchange.finish(message)?;
                let user = User {
                    token_end_ms,
                    is_by_delegation: token_end_ms.is_some(),
                    ..User::named(name)
                };
                Ok(Step::Done(user, response))
            }
            Self::Bearer => {
                let first = bearer::ClientFirst::read(message)?;
                match verification_data {
                    Some(VerificationData::Bearer(result)) => by_bearer(&first, result),
                    _ => Err(Failure::Undecided),
                }
            }
            Self::Ticket => {
                let Some(VerificationData::Ticket(result)) = verification_data else {
                    return Err(Failure::Undecided);
                };
                Ok(match result? {
                    (context, Some(response)) => {
                        Step::Next(Self::AwaitingConfirmation(context), response)
                    }
                    (context, None) => offer(context),
                })
            }
            Self::AwaitingConfirmation(context) if message.is_empty() => Ok(offer(context)),
            Self::AwaitingConfirmation(_) => {
                Err(kerberos::AcceptError::Message("unexpected SASL response").into())
            }
            Self::Layer(context) => {
                let principal = context.finish(message)?;
                let tickets = tickets(node, listener).ok_or(Failure::Undecided)?;
                let name = tickets.rules.short_name(&principal)?;
                Ok(Step::Done(User::named(name), Vec::new()))
            }
            Self::Refused(failure) => Err(failure),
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

fn tickets(node: &Node, listener: &Listener) -> Option<Arc<KerberosListener>> {
    node.logins.offer(listener)?.tickets.clone()
}

fn offer(context: gssapi::Context) -> Step {
    let offer = context.offer();
    Step::Next(Exchange::Layer(context), offer)
}

/// Looks up the delegation token that the client message refers to, if any. The returned closure
/// computes its credential, which takes milliseconds.
fn delegation(
    message: &[u8],
    mechanism: Mechanism,
    node: &Node,
) -> Option<impl FnOnce() -> Token + Send + use<>> {
    let first = scram::ClientFirst::read(message).ok()?;
    let key = node.logins.token_key.clone()?;
    let image = node.image.load();
    let token = image
        .delegation_tokens
        .get(first.user())
        .filter(|_| first.is_token())?;
    let token = token.clone();
    Some(move || {
        let owner = token.owner.split_once(':').map_or("", |(_, name)| name);
        let salt = Uuid::new_v4().simple().to_string().into_bytes();
        Token {
            credential: key.credential(&token.token_id, owner.to_owned(), mechanism, salt),
            end_ms: token.expiration_timestamp,
        }
    })
}

fn by_bearer(
    first: &bearer::ClientFirst<'_>,
    result: Result<Bearer, BearerError>,
) -> Result<Step, Failure> {
    match result {
        Ok(bearer) => {
            first.check_is(&bearer.principal)?;
            let user = User {
                token_end_ms: Some(bearer.ends_ms),
                ..User::named(bearer.principal)
            };
            Ok(Step::Done(user, Vec::new()))
        }
        Err(refusal) => {
            let (response, why) = (refusal.error_response(), refusal.to_string());
            let bytes = response.clone().into_bytes();
            Ok(Step::Next(
                Exchange::Refused(Failure::Token { response, why }),
                bytes,
            ))
        }
    }
}

/// Returns the SCRAM credential of the user, or a decoy for unknown users. Both are always
/// computed, so that the duration does not reveal whether the user exists.
fn credential(node: &Node, first: &scram::ClientFirst, mechanism: Mechanism) -> Credential {
    let user = first.user();
    let decoy = Credential::unknown_user_credential(user, mechanism, &node.logins.decoy_secret);
    let image = node.image.load();
    let stored = match mechanism {
        Mechanism::Sha256 => image.scram.get(ScramMechanism::Sha256, user),
        Mechanism::Sha512 => image.scram.get(ScramMechanism::Sha512, user),
    };
    // An unknown token id must not match a user with the same name.
    let stored = stored.filter(|_| !first.is_token());
    let stored = stored.and_then(|stored| password::usable(user, mechanism, stored));
    stored.unwrap_or(decoy)
}
