//! SASL login at another node. SaslHandshake selects the mechanism, SaslAuthenticate transports its
//! messages (KIP-43, KIP-152).
//!
//! Sessions can have a limited lifetime (KIP-368). Connections are not re-authenticated. Instead, a
//! new connection is opened before the session expires, and the old one is closed after its last
//! response.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
};
use kafka_protocol::protocol::StrBytes;
use ottla_base::{Clock, ErrorCode, SystemClock};
use ottla_config::{Credentials, LoginSettings, SaslMechanism, SettingError};
use ottla_security::sasl::client::{self, Scram};
use ottla_security::sasl::{bearer, gssapi};
use ottla_security::scram::Mechanism;
use ottla_tasks::spawn_blocking;
use ottla_wire::PeerRequest;
use tokio::time::{Instant, timeout_at};
use uuid::Uuid;

use super::kerberos_tickets::{KerberosTickets, random_bytes};
use super::oauth_token::OauthToken;
use super::peer::{Connected, Peer};
use super::security::Security;
use super::{LoginError, PeerError};

/// Timeout for a complete login. Servers delay the response to a failed login.
const LOGIN_WAIT_MAX: Duration = Duration::from_secs(10);
/// Version of SaslHandshake. With version 0, the SASL messages that follow would be sent without a
/// Kafka header.
const HANDSHAKE_VERSION: i16 = 1;

/// Credentials of this node.
pub(super) struct PeerCredentials {
    mechanism: SaslMechanism,
    pub secret: PeerSecret,
}

/// The secret with which this node logs in, by SASL mechanism.
pub(super) enum PeerSecret {
    Plain(User),
    Scram(Mechanism, User),
    /// SCRAM login with a delegation token. The user name is the token id.
    DelegationToken(Mechanism, User),
    Token(OauthToken),
    Ticket(KerberosTickets),
}

pub(super) struct User {
    pub name: String,
    pub password: String,
}

impl PeerCredentials {
    /// Loads the credentials. Blocks on file I/O.
    pub fn open(settings: LoginSettings) -> Result<Self, SettingError> {
        let mechanism = settings.mechanism;
        let secret = match settings.credentials {
            Credentials::Token(tokens) => PeerSecret::Token(OauthToken::open(tokens)?),
            Credentials::Ticket(tickets) => PeerSecret::Ticket(KerberosTickets::open(tickets)?),
            Credentials::DelegationToken {
                id: name,
                hmac: password,
            } => {
                let hash = match mechanism {
                    SaslMechanism::ScramSha512 => Mechanism::Sha512,
                    _ => Mechanism::Sha256,
                };
                PeerSecret::DelegationToken(hash, User { name, password })
            }
            Credentials::Password {
                user: name,
                password,
            } => {
                let user = User { name, password };
                match mechanism {
                    SaslMechanism::ScramSha256 => PeerSecret::Scram(Mechanism::Sha256, user),
                    SaslMechanism::ScramSha512 => PeerSecret::Scram(Mechanism::Sha512, user),
                    // PLAIN is the only other mechanism with a password.
                    _ => PeerSecret::Plain(user),
                }
            }
        };

        Ok(Self { mechanism, secret })
    }
}

/// A login in progress.
struct Login<'a> {
    peer: &'a Peer,
    connected: &'a Connected,
    credentials: &'a PeerCredentials,
    deadline: Instant,
}

/// Logs in if the listener requires it. Returns the time at which the connection must be replaced,
/// or `None` if the session does not expire.
pub(super) async fn log_in(
    peer: &Peer,
    connected: &Connected,
    security: &Security,
) -> Result<Option<Instant>, PeerError> {
    let Some(credentials) = &security.login else {
        return Ok(None);
    };

    let login = Login {
        peer,
        connected,
        credentials,
        deadline: Instant::now() + LOGIN_WAIT_MAX,
    };
    login
        .run()
        .await
        .map_err(|error| login.peer_error(error, &security.listener))
}

impl Login<'_> {
    /// Converts the reason for a failed login to the error of the request that needed the
    /// connection.
    fn peer_error(&self, error: LoginError, listener: &str) -> PeerError {
        let mechanism = self.credentials.mechanism.name();

        match error {
            // Report a network failure as such and not as a login error, because the node has not
            // rejected the credentials.
            LoginError::Request(error) if error.is_unreachable() => match *error {
                PeerError::Disconnected { address, why } => PeerError::Disconnected {
                    address,
                    why: format!(" during {mechanism} authentication{why}"),
                },
                error => error,
            },
            error => PeerError::Login {
                address: self.peer.address().clone(),
                listener: listener.to_owned(),
                mechanism,
                source: Box::new(error),
            },
        }
    }

    /// Returns the time at which the session must be renewed, if it expires.
    async fn run(&self) -> Result<Option<Instant>, LoginError> {
        self.handshake().await?;

        let final_response = match &self.credentials.secret {
            PeerSecret::Plain(user) => self.send(client::plain(&user.name, &user.password)).await?,
            PeerSecret::Scram(mechanism, user) => {
                self.scram(*mechanism, user, Scram::start).await?
            }
            PeerSecret::DelegationToken(mechanism, token) => {
                self.scram(*mechanism, token, Scram::start_with_token)
                    .await?
            }
            PeerSecret::Token(token) => self.oauth_bearer(token).await?,
            PeerSecret::Ticket(tickets) => self.gssapi(tickets).await?,
        };

        Ok(renewal_time(final_response.session_lifetime_ms))
    }

    /// Selects the mechanism.
    async fn handshake(&self) -> Result<(), LoginError> {
        let name = StrBytes::from_static_str(self.credentials.mechanism.name());
        let request = SaslHandshakeRequest::default().with_mechanism(name);
        let response = self.call(HANDSHAKE_VERSION, &request).await?;

        match ErrorCode::from_code(response.error_code) {
            Some(ErrorCode::None) => Ok(()),
            Some(ErrorCode::UnsupportedSaslMechanism) => {
                let offered: Vec<&str> = response.mechanisms.iter().map(|name| &**name).collect();
                Err(LoginError::Mechanism(offered.join(", ")))
            }
            error => Err(LoginError::Rejected {
                error,
                message: None,
            }),
        }
    }

    /// SCRAM (RFC 5802), in which the server also proves that it knows the credentials. `start`
    /// creates the first message.
    async fn scram(
        &self,
        mechanism: Mechanism,
        user: &User,
        start: fn(Mechanism, &str, &str) -> (Scram, Vec<u8>),
    ) -> Result<SaslAuthenticateResponse, LoginError> {
        let nonce = format!("{}{}", Uuid::new_v4().simple(), Uuid::new_v4().simple());
        let (client, first_message) = start(mechanism, &user.name, &nonce);
        let challenge = self.send(first_message).await?.auth_bytes;

        // The proof hashes the password thousands of times.
        let password = user.password.clone();
        let (server, proof) = spawn_blocking(move || client.prove(&challenge, &password))
            .await
            .map_err(io::Error::from)??;

        let final_response = self.send(proof).await?;
        server.check(&final_response.auth_bytes)?;
        Ok(final_response)
    }

    /// OAUTHBEARER (RFC 7628).
    async fn oauth_bearer(
        &self,
        token: &OauthToken,
    ) -> Result<SaslAuthenticateResponse, LoginError> {
        let message = timeout_at(self.deadline, token.message())
            .await
            .map_err(|_| timed_out("a token"))??;

        let response = self.send(message).await?;
        if response.auth_bytes.is_empty() {
            return Ok(response);
        }

        // A server rejects a token with a challenge instead of an error. The client must respond to
        // it, and the server then returns the error.
        token.discard();
        self.send(bearer::ERROR_ACKNOWLEDGEMENT.to_vec()).await?;
        Err(LoginError::Rejected {
            error: Some(ErrorCode::SaslAuthenticationFailed),
            message: Some(StrBytes::from_static_str("the token was rejected")),
        })
    }

    /// GSSAPI with Kerberos (RFC 4752).
    async fn gssapi(
        &self,
        tickets: &KerberosTickets,
    ) -> Result<SaslAuthenticateResponse, LoginError> {
        let host = &self.peer.address().host;
        let ticket = timeout_at(self.deadline, tickets.ticket(host))
            .await
            .map_err(|_| timed_out("a ticket"))??;

        // Some servers use signed sequence numbers and reject values that reach the sign bit.
        // Starting below 2^30 leaves room for increments.
        let sequence = u32::from_be_bytes(random_bytes()?) >> 2;

        // The AP request presents the ticket, with a timestamp that is encrypted behind a random
        // block, the confounder. With the AP reply, the server proves that it could decrypt the
        // ticket.
        let confounder = random_bytes()?;
        let (pending, ap_request) =
            ticket.create_ap_request(SystemClock.now_ms(), sequence, &confounder)?;

        let ap_reply = match self.send(ap_request).await {
            Ok(response) => response.auth_bytes,
            Err(error) => {
                // The service may have new keys, which require a new ticket.
                tickets.discard(host);
                return Err(error);
            }
        };

        // The reply may contain a key that the server has chosen for the next messages, the
        // acceptor subkey.
        let (key, is_acceptor_subkey) = pending.check(&ap_reply)?;

        // The server answers an empty message with the security layers that it offers.
        let offer = self.send(Vec::new()).await?.auth_bytes;
        let choice = gssapi::choose(&key, is_acceptor_subkey, sequence, &offer)?;
        self.send(choice).await
    }

    /// Sends a message of the SASL mechanism. Returns the response, or an error if the server
    /// rejected the message.
    async fn send(&self, message: Vec<u8>) -> Result<SaslAuthenticateResponse, LoginError> {
        let request = SaslAuthenticateRequest::default().with_auth_bytes(Bytes::from(message));
        let response = self
            .call(SaslAuthenticateRequest::VERSION_MAX, &request)
            .await?;

        match ErrorCode::from_code(response.error_code) {
            Some(ErrorCode::None) => Ok(response),
            error => Err(LoginError::Rejected {
                error,
                message: response.error_message,
            }),
        }
    }

    async fn call<C: PeerRequest>(
        &self,
        version_max: i16,
        request: &C,
    ) -> Result<C::Response, LoginError> {
        self.peer
            .call_during_login(self.connected, version_max, request, self.deadline)
            .await
            .map_err(|error| LoginError::Request(Box::new(error)))
    }
}

/// Returns when a session that starts now must be renewed, or `None` if it does not expire.
fn renewal_time(session_lifetime_ms: i64) -> Option<Instant> {
    // A lifetime of 0 means that the session does not expire. A negative one is treated alike.
    if session_lifetime_ms <= 0 {
        return None;
    }

    // Renew after 80 % of the lifetime, so that requests sent before the renewal still arrive
    // before the session expires.
    let renew_after_ms = session_lifetime_ms.unsigned_abs() / 10 * 8;
    Some(Instant::now() + Duration::from_millis(renew_after_ms))
}

fn timed_out(what: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::TimedOut,
        format!("timed out waiting for {what}"),
    )
}
