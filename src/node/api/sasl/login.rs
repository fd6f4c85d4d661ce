//! Authentication state of a connection.
//!
//! [`Login`] decides which frames are allowed, passes the client's tokens to the [`Exchange`] of
//! its mechanism, and tracks the end of the session. A reauthentication (KIP-368) runs through the
//! same stages again.
//!
//! ```text
//! New --SaslHandshake--> Tokens --last token--> LoggedIn
//!                          ^                       |
//!                          +-----SaslHandshake-----+  reauthentication ("renewal")
//! ```
//!
//! A rejected token or an unsupported mechanism leads to `Failed`, which accepts no more frames. A
//! "token" is any SASL message of the client. Only `token_end_ms` refers to a credential, that is,
//! a delegation token or an OAUTHBEARER token.

use std::time::Duration;

use futures::future::BoxFuture;
use kafka_protocol::messages::ApiKey;
use ottla_activity::Cause;
use ottla_config::{Listener, SaslMechanism};
use ottla_security::sasl::Failure;
use ottla_wire::service::ConnectionInfo;
use tokio::time::Instant;
use tracing::debug;

use super::exchange::{self, Exchange, User, VerificationData};
use crate::Node;

/// Minimum interval between reauthentications.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);

/// Authentication state of a connection on a SASL listener.
#[derive(Default)]
pub struct Login {
    stage: Stage,
    /// Mechanism of the first login. A reauthentication must use the same one.
    first_mechanism: Option<SaslMechanism>,
    /// End of the session, if it is limited.
    session_end: Option<Instant>,
    /// Start of the last reauthentication.
    last_renewal: Option<Instant>,
    /// Whether the client used a delegation token.
    pub is_by_delegation: bool,
}

#[derive(Default)]
enum Stage {
    /// The client has not sent SaslHandshake yet.
    #[default]
    New,
    /// The client has selected a mechanism and sends its tokens.
    Tokens {
        mechanism: SaslMechanism,
        /// `None` if a reauthentication has selected another mechanism than the first login. The
        /// handshake still succeeds, and the login fails at the first token.
        exchange: Option<Exchange>,
        /// Whether tokens are sent without a request header (SaslHandshake version 0).
        are_bare: bool,
    },
    LoggedIn,
    Failed,
}

/// Type of a received frame.
pub enum Admission {
    Request,
    Token,
    /// The frame is not allowed in this state. The string is the reason.
    Rejected(&'static str),
    /// The session has ended, and the frame does not start a reauthentication.
    Expired,
}

/// Result of a SaslHandshake request.
pub enum Handshake {
    /// The client may now send its tokens.
    Started,
    /// The listener does not support the requested mechanism, so the login has failed.
    UnsupportedMechanism,
    /// The client is already authenticated, and a reauthentication is not allowed yet.
    LoggedIn,
    /// The client has sent a second SaslHandshake before the first token.
    Repeated,
}

/// Reply to an accepted token.
pub struct Reply {
    pub response: Vec<u8>,
    /// Session lifetime in milliseconds; 0 if it is unlimited or the login is not complete.
    pub session_ms: u64,
}

/// Reason for a failed login.
pub struct FailedLogin {
    /// Message for the client; `None` if the connection is closed without a response.
    pub message: Option<String>,
    /// Short reason for the log.
    summary: &'static str,
    /// Details for the log, if they differ from the client's message.
    details: Option<String>,
}

impl Login {
    /// Determines the type of a frame that starts with this API key. `api_key` is `None` if the
    /// frame is too short to have one.
    pub fn admit(&self, api_key: Option<i16>) -> Admission {
        let is_api_versions = api_key == Some(ApiKey::ApiVersions as i16);
        let is_handshake = api_key == Some(ApiKey::SaslHandshake as i16);
        let is_authenticate = api_key == Some(ApiKey::SaslAuthenticate as i16);

        match &self.stage {
            Stage::New if is_handshake || is_api_versions => Admission::Request,
            Stage::New => Admission::Rejected("request before authentication"),

            Stage::Tokens { are_bare: true, .. } => Admission::Token,
            // Only SaslAuthenticate is valid here. The other two are admitted so that their
            // handlers can respond with ILLEGAL_SASL_STATE before the connection closes.
            Stage::Tokens { .. } if is_handshake || is_authenticate || is_api_versions => {
                Admission::Request
            }
            Stage::Tokens { .. } => Admission::Rejected("request during authentication"),

            Stage::LoggedIn if !self.is_expired() => Admission::Request,
            Stage::LoggedIn if is_handshake && self.may_renew() => Admission::Request,
            Stage::LoggedIn => Admission::Expired,

            Stage::Failed => Admission::Rejected("request after failed authentication"),
        }
    }

    fn is_expired(&self) -> bool {
        self.session_end.is_some_and(|end| end < Instant::now())
    }

    /// Returns whether the client may reauthenticate now. Only limited sessions can be renewed.
    fn may_renew(&self) -> bool {
        let is_recent = |renewal: Instant| renewal.elapsed() < RENEWAL_INTERVAL;
        self.session_end.is_some() && !self.last_renewal.is_some_and(is_recent)
    }

    /// Handles a SaslHandshake. `mechanism` is `None` if the listener does not support the
    /// requested mechanism.
    pub fn start(&mut self, mechanism: Option<SaslMechanism>, are_bare: bool) -> Handshake {
        match &self.stage {
            Stage::New => {}
            Stage::LoggedIn => {
                if !self.may_renew() {
                    return Handshake::LoggedIn;
                }
                self.last_renewal = Some(Instant::now());
            }
            Stage::Tokens { .. } | Stage::Failed => {
                self.stage = Stage::Failed;
                return Handshake::Repeated;
            }
        }

        let Some(mechanism) = mechanism else {
            self.stage = Stage::Failed;
            return Handshake::UnsupportedMechanism;
        };

        if self.first_mechanism.is_none() {
            self.first_mechanism = Some(mechanism);
        }
        let is_same_mechanism = self.first_mechanism == Some(mechanism);

        self.stage = Stage::Tokens {
            mechanism,
            exchange: is_same_mechanism.then(|| Exchange::new(mechanism)),
            are_bare,
        };
        Handshake::Started
    }

    /// Starts the slow part of verifying a token, such as checking a signature. Returns `None` if
    /// there is no such part, or if no token is expected. The caller passes the result of the
    /// future to `process`.
    pub fn start_verification(
        &self,
        message: &[u8],
        node: &Node,
        listener: &Listener,
    ) -> Option<BoxFuture<'static, Option<VerificationData>>> {
        match &self.stage {
            Stage::Tokens { exchange, .. } => exchange
                .as_ref()?
                .start_verification(message, node, listener),
            _ => None,
        }
    }

    /// Processes the next client message, with the result of [`Self::start_verification`] for it.
    /// After a failure, the connection accepts no more frames.
    pub fn process(
        &mut self,
        message: &[u8],
        verification_data: Option<VerificationData>,
        node: &Node,
        connection: &ConnectionInfo,
    ) -> Result<Reply, FailedLogin> {
        let result = self.try_process(message, verification_data, node, connection);
        if let Err(failed) = &result {
            let reason = failed.reason();
            node.record_refusal(connection.refused_client(), Cause::Sasl { reason });
            node.meters.events.record_failed_login(connection);
            self.stage = Stage::Failed;
        }
        result
    }

    fn try_process(
        &mut self,
        message: &[u8],
        verification_data: Option<VerificationData>,
        node: &Node,
        connection: &ConnectionInfo,
    ) -> Result<Reply, FailedLogin> {
        // The exchange is consumed by its step, so the stage is moved out. Success sets the next
        // stage below; after an error, `process` sets `Failed`.
        let Stage::Tokens {
            mechanism,
            exchange,
            are_bare,
        } = std::mem::take(&mut self.stage)
        else {
            return Err(FailedLogin::silent(
                "SaslAuthenticate without SaslHandshake",
            ));
        };
        let Some(exchange) = exchange else {
            return Err(FailedLogin::silent(
                "SASL mechanism changed during re-authentication",
            ));
        };

        // The connection has a principal only after a successful login.
        let is_renewal = connection.principal.is_known();
        let step = exchange
            .step(message, verification_data, node, &connection.listener)
            .map_err(|failure| FailedLogin::from_failure(failure, mechanism, is_renewal))?;

        match step {
            exchange::Step::Next(exchange, response) => {
                self.stage = Stage::Tokens {
                    mechanism,
                    exchange: Some(exchange),
                    are_bare,
                };
                Ok(Reply {
                    response,
                    session_ms: 0,
                })
            }
            exchange::Step::Done(user, response) => {
                let session_ms =
                    self.start_session(&user, mechanism, is_renewal, node, connection)?;
                Ok(Reply {
                    response,
                    session_ms,
                })
            }
        }
    }

    /// Sets the principal of the connection and starts its session. Returns the lifetime for
    /// [`Reply::session_ms`].
    fn start_session(
        &mut self,
        user: &User,
        mechanism: SaslMechanism,
        is_renewal: bool,
        node: &Node,
        connection: &ConnectionInfo,
    ) -> Result<u64, FailedLogin> {
        let principal = format!("User:{}", user.name);
        // The first login sets the principal. A reauthentication must have the same one.
        let is_same_principal = connection.principal.prove(&principal);
        if !is_same_principal {
            return Err(FailedLogin::other_principal(
                &connection.principal,
                &principal,
            ));
        }

        let session_ms = session_lifetime_ms(user, mechanism, node, &connection.listener);

        // A lifetime that is too long for `Instant` counts as unlimited.
        self.session_end =
            session_ms.and_then(|ms| Instant::now().checked_add(Duration::from_millis(ms)));
        self.is_by_delegation = user.is_by_delegation;
        self.stage = Stage::LoggedIn;

        node.meters.events.record_login(connection, |counts| {
            if is_renewal {
                counts.successful_renewals += 1;
            } else {
                counts.successful += 1;
            }
        });
        debug!(
            ?connection,
            mechanism = mechanism.name(),
            "client authenticated"
        );

        Ok(session_ms.unwrap_or(0))
    }

    /// Returns whether the next frame must be a token.
    pub fn awaits_token(&self) -> bool {
        matches!(self.stage, Stage::Tokens { .. })
    }
}

/// Returns the time until the limit of the listener or the expiry of the user's credential,
/// whichever is earlier; `None` if there is neither.
///
/// The lifetime is 0 if the credential has already expired. The response then contains no session
/// lifetime, and the next request closes the connection.
fn session_lifetime_ms(
    user: &User,
    mechanism: SaslMechanism,
    node: &Node,
    listener: &Listener,
) -> Option<u64> {
    let listener_ms = node.logins.session_ms(listener, mechanism);
    let credential_ms = user
        .token_end_ms
        .map(|end_ms| u64::try_from(end_ms - node.clock.now_ms()).unwrap_or(0));
    [listener_ms, credential_ms].into_iter().flatten().min()
}

impl FailedLogin {
    /// A failure that closes the connection without a response.
    fn silent(summary: &'static str) -> Self {
        Self {
            message: None,
            summary,
            details: None,
        }
    }

    /// Decides which part of a mechanism's failure the client receives, and which part is only
    /// logged.
    fn from_failure(failure: Failure, mechanism: SaslMechanism, is_renewal: bool) -> Self {
        let phase = if is_renewal {
            "re-authentication"
        } else {
            "authentication"
        };
        let invalid_credentials = || {
            format!(
                "Authentication failed during {phase} due to invalid credentials with SASL \
                 mechanism {}",
                mechanism.name()
            )
        };

        let (message, details) = match failure {
            // The credentials could not be checked, usually because the keys of the identity
            // provider are missing. Clients treat an authentication error as fatal, but retry after
            // a closed connection.
            Failure::Undecided => {
                return Self::silent("OAUTHBEARER signature keys are not loaded yet");
            }
            // The ticket is valid, but no rule maps its principal to a user name. Kafka maps names
            // after the authentication, and therefore sends no error response.
            Failure::Kerberos(refusal) if refusal.is_silent() => {
                return Self {
                    details: Some(refusal.to_string()),
                    ..Self::silent("authentication without a principal name")
                };
            }
            Failure::Kerberos(refusal) => (invalid_credentials(), Some(refusal.to_string())),
            Failure::Token { response, why } => (response, Some(why)),
            Failure::Scram | Failure::Bearer => (invalid_credentials(), None),
            failure => (failure.to_string(), None),
        };

        Self {
            message: Some(message),
            summary: "authentication failed",
            details,
        }
    }

    /// A reauthentication has proved another principal than the first login.
    pub fn other_principal(before: &str, now: &str) -> Self {
        // Kafka's message writes `User:alice` as `User.alice`.
        let dotted = |principal: &str| principal.replacen(':', ".", 1);
        Self {
            message: Some(format!(
                "Cannot change principals during re-authentication from {}: {}",
                dotted(before),
                dotted(now)
            )),
            summary: "principal changed during re-authentication",
            details: None,
        }
    }

    /// Returns the full reason, for the log.
    pub fn reason(&self) -> String {
        match self.details.as_ref().or(self.message.as_ref()) {
            Some(details) => format!("{}: {details}", self.summary),
            None => self.summary.to_owned(),
        }
    }
}
