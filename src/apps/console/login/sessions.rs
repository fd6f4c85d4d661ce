//! Sessions of logged-in users. They exist only in the memory of this node, and the cookie contains
//! only a random id.

use std::collections::HashMap;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use ottla_api::sasl::password::MatchedCredential;
use ottla_metadata::Image;
use ottla_security::scram::Mechanism;
use ottla_security::tls::random;
use parking_lot::Mutex;

use super::{LoginMethod, User};
use crate::error::Error;

const IDLE_MS_MAX: i64 = 30 * 60 * 1000;
const AGE_MS_MAX: i64 = 12 * 60 * 60 * 1000;
/// At these limits, a new session replaces the least recently used one.
const SESSIONS_MAX: usize = 10_000;
const SESSIONS_PER_PRINCIPAL_MAX: usize = 100;

/// The sessions of this node, and the secret from which it derives tokens.
pub struct Sessions {
    cookie_name: String,
    /// Key of [`Self::derive`]. It changes with each start.
    secret: [u8; 32],
    /// The key is derived from the id, so that the duration of a lookup reveals nothing about valid
    /// ids.
    by_key: Mutex<HashMap<String, Session>>,
}

struct Session {
    principal: String,
    /// `None` after an OpenID Connect login.
    credential: Option<MatchedCredential>,
    started_ms: i64,
    /// Time of the login or of the last [`Sessions::keep_alive`].
    used_ms: i64,
}

impl Session {
    fn has_expired(&self, now_ms: i64) -> bool {
        now_ms - self.used_ms >= IDLE_MS_MAX || now_ms - self.started_ms >= AGE_MS_MAX
    }

    fn user(&self, id: &str) -> User {
        let method = match self.credential {
            Some(_) => LoginMethod::Password,
            None => LoginMethod::Oidc,
        };
        User {
            principal: self.principal.clone(),
            method,
            session: Some(id.to_owned()),
        }
    }
}

/// Removes the least recently used session if a limit is reached. A principal at its own limit
/// loses one of its own sessions.
fn evict_if_full(sessions: &mut HashMap<String, Session>, principal: &str) {
    let principal_count = sessions
        .values()
        .filter(|session| session.principal == principal)
        .count();
    let is_principal_full = principal_count >= SESSIONS_PER_PRINCIPAL_MAX;
    if !is_principal_full && sessions.len() < SESSIONS_MAX {
        return;
    }

    let oldest = sessions
        .iter()
        .filter(|(_, session)| !is_principal_full || session.principal == principal)
        .min_by_key(|(_, session)| session.used_ms)
        .map(|(key, _)| key.clone());
    if let Some(key) = oldest {
        sessions.remove(&key);
    }
}

/// Returns 256 random bits as base64url.
pub(super) fn random_id() -> Result<String, Error> {
    random::<32>()
        .map(|bytes| BASE64.encode(bytes))
        .ok_or_else(Error::internal)
}

impl Sessions {
    /// Returns `None` if the operating system provides no random numbers.
    pub fn new(node_id: i32) -> Option<Self> {
        Some(Self {
            // Cookies ignore the port, so the consoles of several nodes on one host need different
            // names.
            cookie_name: format!("ottla_session_{node_id}"),
            secret: random()?,
            by_key: Mutex::default(),
        })
    }

    pub fn cookie_name(&self) -> &str {
        &self.cookie_name
    }

    /// Returns the token that the POST requests of this user must carry.
    pub fn csrf_token(&self, user: Option<&User>) -> String {
        let identity = match user {
            Some(user) => user.session.as_deref().unwrap_or(&user.principal),
            None => "",
        };
        self.derive("csrf", identity)
    }

    /// Returns a value that only this process can compute from `seed`, as 43 characters of
    /// base64url.
    pub(super) fn derive(&self, purpose: &str, seed: &str) -> String {
        let message = format!("{purpose} {seed}");
        BASE64.encode(Mechanism::Sha256.hmac(&self.secret, message.as_bytes()))
    }

    /// Starts a session after a successful login. `credential` is `None` for OpenID Connect.
    pub fn start(
        &self,
        principal: String,
        credential: Option<MatchedCredential>,
        now_ms: i64,
    ) -> Result<User, Error> {
        let id = random_id()?;

        let mut sessions = self.by_key.lock();
        sessions.retain(|_, session| !session.has_expired(now_ms));
        evict_if_full(&mut sessions, &principal);

        let session = Session {
            principal,
            credential,
            started_ms: now_ms,
            used_ms: now_ms,
        };
        let user = session.user(&id);
        sessions.insert(self.derive("session", &id), session);
        Ok(user)
    }

    /// Returns the user of a session. Ends the session if it has expired, or if the user has been
    /// deleted or has a new password.
    pub(super) fn resume(&self, id: &str, image: &Image, now_ms: i64) -> Option<User> {
        let key = self.derive("session", id);
        let mut sessions = self.by_key.lock();
        let session = sessions.get(&key)?;

        let is_revoked = session
            .credential
            .as_ref()
            .is_some_and(|credential| !credential.is_current(image));
        if is_revoked || session.has_expired(now_ms) {
            sessions.remove(&key);
            return None;
        }

        Some(session.user(id))
    }

    /// Restarts the idle time. [`Self::resume`] does not, because an unattended page still polls
    /// and streams.
    pub fn keep_alive(&self, id: &str, now_ms: i64) {
        let key = self.derive("session", id);
        if let Some(session) = self.by_key.lock().get_mut(&key) {
            session.used_ms = now_ms;
        }
    }

    pub fn end(&self, id: &str) {
        let key = self.derive("session", id);
        self.by_key.lock().remove(&key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start(sessions: &Sessions, principal: &str, now_ms: i64) -> String {
        let user = sessions.start(principal.to_owned(), None, now_ms).unwrap();
        user.session.unwrap()
    }

    #[test]
    fn sessions_end_when_idle_or_old() {
        let sessions = Sessions::new(1).unwrap();
        let image = Image::empty();
        let idle = start(&sessions, "User:a", 0);
        let busy = start(&sessions, "User:a", 0);

        assert!(sessions.resume(&idle, &image, IDLE_MS_MAX - 1).is_some());
        assert!(sessions.resume(&idle, &image, IDLE_MS_MAX).is_none());

        for now_ms in (0..AGE_MS_MAX).step_by(1_000_000) {
            assert!(sessions.resume(&busy, &image, now_ms).is_some());
            sessions.keep_alive(&busy, now_ms);
        }
        assert!(sessions.resume(&busy, &image, AGE_MS_MAX).is_none());
    }

    #[test]
    fn a_user_with_many_sessions_loses_only_its_own() {
        let sessions = Sessions::new(1).unwrap();
        let image = Image::empty();
        let other = start(&sessions, "User:b", 0);
        let first = start(&sessions, "User:a", 1);

        for _ in 0..SESSIONS_PER_PRINCIPAL_MAX {
            start(&sessions, "User:a", 2);
        }

        assert!(sessions.resume(&first, &image, 3).is_none());
        assert!(sessions.resume(&other, &image, 3).is_some());
    }
}
