//! SASL authentication (KIP-43, KIP-152, KIP-368). The client selects a mechanism with
//! SaslHandshake and then sends its tokens in SaslAuthenticate requests or, if it used
//! SaslHandshake version 0, as frames without a request header.
//!
//! [`admit`] checks each frame of a SASL listener before it is handled as a request. `login` tracks
//! the state of the connection. `exchange` runs the mechanisms of `ottla_security`, with
//! `oauth_listener` for OAUTHBEARER tokens and `kerberos_listener` for Kerberos tickets.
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
    /// Secret for the decoy credentials of unknown users. It changes with each start, so an
    /// attacker who compares the salts from before and after a restart can detect unknown users.
    decoy_secret: [u8; 32],
    /// `None` if delegation tokens are disabled.
    pub token_key: Option<TokenKey>,
}

#[derive(Default)]
struct ListenerMechanisms {
    /// Mechanisms with the maximum session lifetime in milliseconds; 0 for unlimited.
    mechanisms: Vec<(SaslMechanism, u64)>,
    plain_users: Users,
    bearers: Option<Arc<OauthListener>>,
    tickets: Option<Arc<KerberosListener>>,
    bytes_max: usize,
}

impl Logins {
    /// Opens the SASL configuration of all listeners. Blocks, and must be called within a Tokio
    /// runtime.
    pub fn open(config: &BrokerConfig) -> Result<Self, SettingError> {
        let replays = Arc::default();
        let offer = |listener: &Listener| -> Result<ListenerMechanisms, SettingError> {
            let settings = config.sasl(listener);
            let mechanisms = settings.mechanisms.iter();
            let bearers = settings.tokens.map(OauthListener::open).transpose();
            let bearers = bearers.map_err(|error| config.locate(error))?;
            let tickets = settings
                .kerberos
                .map(|kerberos| KerberosListener::open(kerberos, Arc::clone(&replays)));
            let tickets = tickets.transpose().map_err(|error| config.locate(error))?;
            Ok(ListenerMechanisms {
                mechanisms: mechanisms
                    .map(|offer| (offer.mechanism, offer.session_ms_max))
                    .collect(),
                plain_users: settings.plain_users.into_iter().collect(),
                bearers: bearers.map(Arc::new),
                tickets: tickets.map(Arc::new),
                bytes_max: settings.message_bytes_max,
            })
        };
        let listeners = config.listeners.all.iter();
        let delay_ms = config.get(keys::CONNECTION_FAILED_AUTHENTICATION_DELAY_MS);
        let mut decoy_secret = [0; 32];
        for half in decoy_secret.chunks_exact_mut(16) {
            half.copy_from_slice(Uuid::new_v4().as_bytes());
        }
        Ok(Self {
            by_listener: listeners
                .map(|listener| Ok((listener.name.clone(), offer(listener)?)))
                .collect::<Result<_, SettingError>>()?,
            failure_delay: Duration::from_millis(u64::try_from(delay_ms).unwrap_or(0)),
            decoy_secret,
            token_key: config
                .get(keys::DELEGATION_TOKEN_SECRET_KEY)
                .and_then(|key| TokenKey::new(&key)),
        })
    }

    /// Returns the maximum frame size before authentication.
    pub fn bytes_max(&self, listener: &Listener) -> usize {
        self.offer(listener).map_or(0, |offer| offer.bytes_max)
    }

    /// Returns whether the listener supports GSSAPI. Clients then need the host name of the broker.
    pub fn supports_gssapi(&self, listener: &Listener) -> bool {
        self.offer(listener)
            .is_some_and(|offer| offer.tickets.is_some())
    }

    fn offer(&self, listener: &Listener) -> Option<&ListenerMechanisms> {
        self.by_listener.get(&listener.name)
    }

    /// Returns the session lifetime for this mechanism in milliseconds; 0 for unlimited.
    fn session_ms(&self, listener: &Listener, mechanism: SaslMechanism) -> u64 {
        let offered = self
            .offer(listener)
            .into_iter()
            .flat_map(|offer| &offer.mechanisms);
        let mut sessions = offered.filter(|(offered, _)| *offered == mechanism);
        sessions.next().map_or(0, |(_, session_ms)| *session_ms)
    }
}

/// Returns whether the client authenticated with a delegation token.
pub fn is_by_token(connection: &ConnectionInfo) -> bool {
    connection.state.with(|login: &mut Login| login.is_by_token)
}

/// Records whether the client of a forwarded request has authenticated with a delegation token.
pub fn set_token_authenticated(connection: &ConnectionInfo, is_by_token: bool) {
    connection
        .state
        .with(|login: &mut Login| login.is_by_token = is_by_token);
}

/// Checks a frame of a SASL listener. Returns `None` if it is a request that may be handled now.
pub fn admit(
    node: &Arc<Node>,
    connection: &Arc<ConnectionInfo>,
    frame: &Bytes,
) -> Option<MaybeReady<Response>> {
    let key = frame.first_chunk().map(|key| i16::from_be_bytes(*key));
    let close = |reason: &'static str| {
        let cause = Cause::Sasl {
            reason: reason.to_owned(),
        };
        node.record_refusal(connection.refused_client(), cause);
        Some(MaybeReady::Now(Response::close(reason)))
    };
    match connection.state.with(|login: &mut Login| login.admit(key)) {
        Admission::Request => None,
        Admission::Never(reason) => close(reason),
        Admission::Expired => {
            node.meters
                .events
                .record_login(connection, |counts| counts.expired += 1);
            close("authentication session expired (connections.max.reauth.ms)")
        }
        Admission::Token => {
            let response = respond_bare(node.clone(), connection.clone(), frame.clone());
            Some(MaybeReady::exclusive(response))
        }
    }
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
    let verification_data = state
        .with(|login: &mut Login| login.verification_data(&token, &node, &connection.listener));
    let verification_data = OptionFuture::from(verification_data).await.flatten();
    match state
        .with(|login: &mut Login| login.process(&token, verification_data, &node, &connection))
    {
        Ok(step) => Body::from(Bytes::from(step.response)).into(),
        Err(refusal) => {
            sleep(node.logins.failure_delay).await;
            Response::close(refusal.reason())
        }
    }
}
