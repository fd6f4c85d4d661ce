//! SASL authentication (KIP-43, KIP-152, KIP-368). The client selects a mechanism with
//! SaslHandshake and then sends its tokens in SaslAuthenticate requests or, if it used
//! SaslHandshake version 0, as frames without a request header.
//!
//! [`admit`] checks each frame of a SASL listener before it is handled as a request. `login` tracks
//! the state of the connection. `exchange` runs the mechanisms of `ottla_security`, with
//! `oauth_listener` for OAUTHBEARER tokens and `kerberos_listener` for Kerberos tickets.
//!
//! A *token* is a SASL message of the client, and a *bare* token is one without a request header.
//! Delegation tokens and OAUTHBEARER tokens are not messages but credentials. A *login* is one
//! authentication of a connection.
//!
//! Failed logins get their response after `connection.failed.authentication.delay.ms`, which slows
//! down guessing. Then the connection is closed.

mod exchange;
mod kerberos_listener;
mod login;
mod oauth_listener;
pub mod password;
pub mod sasl_authenticate;
pub mod sasl_handshake;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::OptionFuture;
use ottla_activity::Cause;
use ottla_config::{BrokerConfig, Listener, SaslMechanism, SettingError, Settings, keys};
use ottla_security::kerberos::replay_cache::ReplayCache;
use ottla_security::sasl::plain::Users;
use ottla_security::tokens::TokenKey;
use ottla_wire::Body;
use ottla_wire::service::ConnectionInfo;
use tokio::time::sleep;
use uuid::Uuid;

use self::kerberos_listener::KerberosListener;
use self::login::{Admission, Login};
use self::oauth_listener::OauthListener;
use super::{Ctx, MaybeReady, Node, Response};

/// SASL configuration of all listeners. Built once, from the configuration file.
pub struct Logins {
    by_listener: HashMap<String, ListenerMechanisms>,
    failure_delay: Duration,
    /// Secret from which decoy SCRAM credentials are derived. An unknown user gets a challenge with
    /// a decoy salt, so that the response does not reveal whether the user exists.
    ///
    /// The secret changes with each start, but real salts do not. An attacker who compares the
    /// salts from before and after a restart can therefore detect unknown users.
    decoy_secret: [u8; 32],
    /// `None` if delegation tokens are disabled.
    pub token_key: Option<TokenKey>,
}

/// SASL configuration of one listener.
#[derive(Default)]
struct ListenerMechanisms {
    /// Mechanisms with the maximum session lifetime in milliseconds; 0 for unlimited.
    mechanisms: Vec<(SaslMechanism, u64)>,
    plain_users: Users,
    oauth: Option<Arc<OauthListener>>,
    kerberos: Option<Arc<KerberosListener>>,
    /// Maximum frame size before authentication.
    bytes_max: usize,
}

impl ListenerMechanisms {
    fn open(
        config: &BrokerConfig,
        listener: &Listener,
        replays: &Arc<ReplayCache>,
    ) -> Result<Self, SettingError> {
        let settings = config.sasl(listener);
        let mechanisms = settings
            .mechanisms
            .iter()
            .map(|enabled| (enabled.mechanism, enabled.session_ms_max));

        let oauth = settings
            .tokens
            .map(OauthListener::open)
            .transpose()
            .map_err(|error| config.locate(error))?;
        let kerberos = settings
            .kerberos
            .map(|kerberos| KerberosListener::open(kerberos, Arc::clone(replays)))
            .transpose()
            .map_err(|error| config.locate(error))?;

        Ok(Self {
            mechanisms: mechanisms.collect(),
            plain_users: settings.plain_users.into_iter().collect(),
            oauth: oauth.map(Arc::new),
            kerberos: kerberos.map(Arc::new),
            bytes_max: settings.message_bytes_max,
        })
    }
}

impl Logins {
    /// Opens the SASL configuration of all listeners. Blocks, and must be called within a Tokio
    /// runtime.
    pub fn open(config: &BrokerConfig) -> Result<Self, SettingError> {
        let delay_ms = config.get(keys::CONNECTION_FAILED_AUTHENTICATION_DELAY_MS);
        // Two random UUIDs of 16 bytes each fill the secret.
        let mut decoy_secret = [0; 32];
        for half in decoy_secret.as_chunks_mut().0 {
            *half = Uuid::new_v4().into_bytes();
        }

        // The listeners share one cache, so that a Kerberos authenticator cannot be replayed on
        // another listener.
        let replays = Arc::default();
        let mut by_listener = HashMap::new();
        for listener in &config.listeners.all {
            let mechanisms = ListenerMechanisms::open(config, listener, &replays)?;
            by_listener.insert(listener.name.clone(), mechanisms);
        }

        Ok(Self {
            by_listener,
            failure_delay: Duration::from_millis(u64::try_from(delay_ms).unwrap_or(0)),
            decoy_secret,
            token_key: config
                .get(keys::DELEGATION_TOKEN_SECRET_KEY)
                .and_then(|key| TokenKey::new(&key)),
        })
    }

    /// Returns the maximum frame size before authentication.
    pub fn bytes_max(&self, listener: &Listener) -> usize {
        self.for_listener(listener).map_or(0, |sasl| sasl.bytes_max)
    }

    /// Returns whether the listener supports GSSAPI. Clients then need the host name of the broker.
    pub fn supports_gssapi(&self, listener: &Listener) -> bool {
        self.for_listener(listener)
            .is_some_and(|sasl| sasl.kerberos.is_some())
    }

    fn for_listener(&self, listener: &Listener) -> Option<&ListenerMechanisms> {
        self.by_listener.get(&listener.name)
    }

    /// Returns the mechanisms that the listener enables; none if it does not use SASL.
    fn enabled_mechanisms(&self, listener: &Listener) -> Vec<SaslMechanism> {
        match self.for_listener(listener) {
            Some(sasl) => sasl
                .mechanisms
                .iter()
                .map(|(mechanism, _)| *mechanism)
                .collect(),
            None => Vec::new(),
        }
    }

    /// Returns the session lifetime for this mechanism in milliseconds; `None` if it is unlimited.
    fn session_ms(&self, listener: &Listener, mechanism: SaslMechanism) -> Option<u64> {
        let mechanisms = &self.for_listener(listener)?.mechanisms;
        let &(_, session_ms) = mechanisms
            .iter()
            .find(|(enabled, _)| *enabled == mechanism)?;
        (session_ms > 0).then_some(session_ms)
    }
}

/// Returns whether the client authenticated with a delegation token.
pub fn is_by_token(connection: &ConnectionInfo) -> bool {
    connection
        .state
        .with(|login: &mut Login| login.is_by_delegation)
}

/// Records whether the client of a forwarded request has authenticated with a delegation token.
pub fn set_token_authenticated(connection: &ConnectionInfo, is_by_token: bool) {
    connection
        .state
        .with(|login: &mut Login| login.is_by_delegation = is_by_token);
}

/// Checks a frame of a SASL listener. Returns `None` if it is a request that may be handled now.
pub fn admit(
    node: &Arc<Node>,
    connection: &Arc<ConnectionInfo>,
    frame: &Bytes,
) -> Option<MaybeReady<Response>> {
    // A request starts with its API key. For a bare token, these two bytes have no meaning, and
    // `Login::admit` ignores them.
    let api_key = frame.first_chunk().map(|key| i16::from_be_bytes(*key));
    let admission = connection
        .state
        .with(|login: &mut Login| login.admit(api_key));

    let response = match admission {
        Admission::Request => return None,
        Admission::Token => {
            let response = respond_bare(node.clone(), connection.clone(), frame.clone());
            MaybeReady::exclusive(response)
        }
        Admission::Rejected(reason) => close(node, connection, reason),
        Admission::Expired => {
            node.meters
                .events
                .record_login(connection, |counts| counts.expired += 1);
            let reason = "authentication session expired (connections.max.reauth.ms)";
            close(node, connection, reason)
        }
    };
    Some(response)
}

/// Records the refusal of a frame, and closes the connection without a response.
fn close(node: &Node, connection: &ConnectionInfo, reason: &'static str) -> MaybeReady<Response> {
    let cause = Cause::Sasl {
        reason: reason.to_owned(),
    };
    node.record_refusal(connection.refused_client(), cause);
    MaybeReady::Now(Response::close(reason))
}

/// Returns whether the client has sent SaslHandshake and has not completed the authentication.
pub(crate) fn awaits_token(ctx: &Ctx) -> bool {
    ctx.connection.listener.protocol.has_sasl()
        && ctx
            .connection
            .state
            .with(|login: &mut Login| login.awaits_token())
}

/// Ends the authentication with an error response, and closes the connection.
pub(crate) fn refuse<R: Send + 'static>(
    ctx: &Ctx,
    response: R,
    reason: &'static str,
) -> MaybeReady<Response<R>> {
    ctx.node.meters.events.record_failed_login(&ctx.connection);
    ctx.record_refusal(Cause::Sasl {
        reason: reason.to_owned(),
    });

    let delay = ctx.node.logins.failure_delay;
    MaybeReady::exclusive(async move {
        sleep(delay).await;
        Response::from(response).and_close(reason)
    })
}

/// Handles a token without a request header. The response has no header either.
async fn respond_bare(node: Arc<Node>, connection: Arc<ConnectionInfo>, token: Bytes) -> Response {
    let state = &connection.state;
    // Slow work, such as checking a signature, runs between the two accesses to the login, so that
    // the connection state is not locked meanwhile.
    let pending = state
        .with(|login: &mut Login| login.start_verification(&token, &node, &connection.listener));
    let verification_data = OptionFuture::from(pending).await.flatten();

    let result = state
        .with(|login: &mut Login| login.process(&token, verification_data, &node, &connection));
    match result {
        Ok(reply) => Body::from(Bytes::from(reply.response)).into(),
        // A bare response has no field for an error, so the connection is just closed.
        Err(refusal) => {
            sleep(node.logins.failure_delay).await;
            Response::close(refusal.reason())
        }
    }
}
