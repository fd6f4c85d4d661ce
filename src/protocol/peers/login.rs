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
use ottla_security::tls::random;
use ottla_tasks::spawn_blocking;
use ottla_wire::PeerRequest;
use tokio::time::{Instant, timeout_at};
use uuid::Uuid;

use super::kerberos_tickets::{KerberosTickets, no_random_numbers};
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
                let is_512 = mechanism == SaslMechanism::ScramSha512;
                let hash = if is_512 {
                    Mechanism::Sha512
                } else {
                    Mechanism::Sha256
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
    own: &'a PeerCredentials,
    deadline: Instant,
}

/// Logs in if the listener requires it. Returns the time at which the connection must be replaced,
/// or `None` if the session does not expire.
pub(super) async fn log_in(
    peer: &Peer,
    connected: &Connected,
    security: &Security,
) -> Result<Option<Instant>, PeerError> {
    let Some(own) = &security.login else {
        return Ok(None);
    };
    let login = Login {
        peer,
        connected,
        own,
        deadline: Instant::now() + LOGIN_WAIT_MAX,
    };
    let mechanism = own.mechanism.name();
    login.run().await.map_err(|error| match error {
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
            address: peer.address().clone(),
            listener: security.listener.clone(),
            mechanism,
            source: Box::new(error),
        },
    })
}

impl Login<'_> {
    async fn run(&self) -> Result<Option<Instant>, LoginError> {
        self.handshake().await?;
        let done = match &self.own.secret {
            PeerSecret::Plain(user) => self.send(client::plain(&user.name, &user.password)).await?,
            PeerSecret::Scram(mechanism, user) => {
                self.scram(*mechanism, user, Scram::start).await?
            }
            PeerSecret::DelegationToken(mechanism, token) => {
                self.scram(*mechanism, token, Scram::start_with_token)
                    .await?
            }
            PeerSecret::Token(token) => self.token(token).await?,
            PeerSecret::Ticket(tickets) => self.ticket(tickets).await?,
        };
        let counts_ms = u64::try_from(done.session_lifetime_ms).unwrap_or(0);
        // Renew after 80 % of the lifetime, so that requests sent before the renewal still arrive
        // before the session expires.
        let renewal = Duration::from_millis(counts_ms / 10 * 8);
        Ok((counts_ms > 0).then(|| Instant::now() + renewal))
    }

    async fn handshake(&self) -> Result<(), LoginError> {
        let name = StrBytes::from_static_str(self.own.mechanism.name());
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

    async fn scram(
        &self,
        mechanism: Mechanism,
        user: &User,
        start: fn(Mechanism, &str, &str) -> (Scram, Vec<u8>),
    ) -> Result<SaslAuthenticateResponse, LoginError> {
        let nonce = format!("{}{}", Uuid::new_v4().simple(), Uuid::new_v4().simple());
        let (client, first) = start(mechanism, &user.name, &nonce);
        let challenge = self.send(first).await?.auth_bytes;
        let password = user.password.clone();
        let proved = spawn_blocking(move || client.prove(&challenge, &password)).await;
        let (server, proof) = proved.map_err(io::Error::from)??;
        let done = self.send(proof).await?;
        server.check(&done.auth_bytes)?;
        Ok(done)
    }

    async fn token(&self, token: &OauthToken) -> Result<SaslAuthenticateResponse, LoginError> {
        let message = timeout_at(self.deadline, token.message()).await;
        let message = message.map_err(|_| timed_out("a token"))??;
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

    async fn ticket(
        &self,
        tickets: &KerberosTickets,
    ) -> Result<SaslAuthenticateResponse, LoginError> {
        let host = &self.peer.address().host;
        let ticket = timeout_at(self.deadline, tickets.ticket(host)).await;
        let ticket = ticket.map_err(|_| timed_out("a ticket"))??;
        let (sequence, confounder) = random().zip(random()).ok_or_else(no_random_numbers)?;
        // Some servers use signed sequence numbers and reject values that reach the sign bit.
        let sequence = u32::from_be_bytes(sequence) >> 2;
        let (pending, token) =
            ticket.create_ap_request(SystemClock.now_ms(), sequence, &confounder)?;
        // If the login fails, discard the ticket. The service may have new keys, which require a
        // new ticket.
        let ap_rep = self
            .send(token)
            .await
            .inspect_err(|_| tickets.discard(host))?;
        let (key, is_acceptors) = pending.check(&ap_rep.auth_bytes)?;
        let offer = self.send(Vec::new()).await?.auth_bytes;
        self.send(gssapi::choose(&key, is_acceptors, sequence, &offer)?)
            .await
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
        let response = self
            .peer
            .call_on(self.connected, version_max, request, self.deadline);
        response
            .await
            .map_err(|error| LoginError::Request(Box::new(error)))
    }
}

fn timed_out(what: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::TimedOut,
        format!("timed out waiting for {what}"),
    )
}
