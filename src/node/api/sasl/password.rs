//! Verifies a user name and a password against the PLAIN users and SCRAM credentials of listeners,
//! for the console's login.

use std::sync::Arc;

use ottla_config::SaslMechanism;
use ottla_metadata::Image;
use ottla_metadata::image::{ScramCredential, ScramMechanism};
use ottla_security::scram::{Credential, ITERATIONS_MIN, Mechanism};

use super::{ListenerMechanisms, Logins};

/// The SCRAM mechanisms, each as the configuration, the security crate and the metadata log name
/// it.
const SCRAM: [(SaslMechanism, Mechanism, ScramMechanism); 2] = [
    (
        SaslMechanism::ScramSha256,
        Mechanism::Sha256,
        ScramMechanism::Sha256,
    ),
    (
        SaslMechanism::ScramSha512,
        Mechanism::Sha512,
        ScramMechanism::Sha512,
    ),
];

/// The credential that a password has matched.
#[derive(Clone)]
pub enum MatchedCredential {
    /// A user in the configuration file, which cannot change while the node runs.
    Plain,
    Scram {
        user: String,
        mechanism: ScramMechanism,
        stored: Arc<ScramCredential>,
    },
}

impl MatchedCredential {
    /// Returns false if the user has been deleted or has a new password.
    pub fn is_current(&self, image: &Image) -> bool {
        match self {
            Self::Plain => true,
            Self::Scram {
                user,
                mechanism,
                stored,
            } => image.scram.get(*mechanism, user) == Some(stored),
        }
    }
}

impl ListenerMechanisms {
    fn enables(&self, mechanism: SaslMechanism) -> bool {
        self.mechanisms
            .iter()
            .any(|(enabled, _)| *enabled == mechanism)
    }
}

impl Logins {
    /// Returns whether one of the named listeners enables PLAIN or SCRAM.
    pub fn accepts_passwords(&self, listeners: &[String]) -> bool {
        self.is_enabled(listeners, SaslMechanism::Plain)
            || SCRAM
                .iter()
                .any(|(name, ..)| self.is_enabled(listeners, *name))
    }

    /// Returns the credential with which one of the named listeners would accept the password.
    /// Takes milliseconds of CPU time, also for unknown users, so that the duration does not reveal
    /// whether a user exists.
    pub fn check_password(
        &self,
        listeners: &[String],
        image: &Image,
        user: &str,
        password: &str,
    ) -> Option<MatchedCredential> {
        // A PLAIN message (RFC 4616): an empty authorization id, the user and the password,
        // separated by NUL.
        let message = format!("\0{user}\0{password}");
        let is_plain_user = self.named_listeners(listeners).any(|sasl| {
            sasl.enables(SaslMechanism::Plain) && sasl.plain_users.check(message.as_bytes()).is_ok()
        });
        if is_plain_user {
            return Some(MatchedCredential::Plain);
        }

        for (name, hash, mechanism) in SCRAM {
            if !self.is_enabled(listeners, name) {
                continue;
            }

            // An unknown user gets a decoy, a made-up credential, so that the password is hashed in
            // either case.
            let stored = image.scram.get(mechanism, user);
            let credential = stored.and_then(|stored| usable(user, hash, stored));
            let decoy = Credential::unknown_user_credential(user, hash, &self.decoy_secret);
            let is_match = credential.unwrap_or(decoy).matches(password.as_bytes());

            if is_match && let Some(stored) = stored {
                return Some(MatchedCredential::Scram {
                    user: user.to_owned(),
                    mechanism,
                    stored: stored.clone(),
                });
            }
        }

        None
    }

    fn is_enabled(&self, listeners: &[String], mechanism: SaslMechanism) -> bool {
        self.named_listeners(listeners)
            .any(|sasl| sasl.enables(mechanism))
    }

    fn named_listeners(&self, names: &[String]) -> impl Iterator<Item = &ListenerMechanisms> {
        names.iter().filter_map(|name| self.by_listener.get(name))
    }
}

/// Converts a credential of the metadata log. Returns `None` if it has fewer iterations than
/// Kafka's minimum, which would make the password easy to guess from a stolen credential.
pub(super) fn usable(
    user: &str,
    mechanism: Mechanism,
    stored: &ScramCredential,
) -> Option<Credential> {
    let iterations = u32::try_from(stored.iterations).ok()?;
    if iterations < ITERATIONS_MIN {
        return None;
    }

    Some(Credential {
        user: user.to_owned(),
        mechanism,
        salt: stored.salt.to_vec(),
        stored_key: stored.stored_key.to_vec(),
        server_key: stored.server_key.to_vec(),
        iterations,
    })
}
