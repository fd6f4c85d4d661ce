//! Verifies a user name and a password against the PLAIN users and SCRAM credentials of listeners,
//! for the console's login.

use std::sync::Arc;

use ottla_config::SaslMechanism;
use ottla_metadata::Image;
use ottla_metadata::image::{ScramCredential, ScramMechanism};
use ottla_security::scram::{Credential, ITERATIONS_MIN, Mechanism};

use super::{ListenerMechanisms, Logins};

/// A SCRAM mechanism. Three crates have their own enum for it.
struct ScramVariant {
    in_config: SaslMechanism,
    in_metadata: ScramMechanism,
    algorithm: Mechanism,
}

const SCRAM_VARIANTS: [ScramVariant; 2] = [
    ScramVariant {
        in_config: SaslMechanism::ScramSha256,
        in_metadata: ScramMechanism::Sha256,
        algorithm: Mechanism::Sha256,
    },
    ScramVariant {
        in_config: SaslMechanism::ScramSha512,
        in_metadata: ScramMechanism::Sha512,
        algorithm: Mechanism::Sha512,
    },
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
            || SCRAM_VARIANTS
                .iter()
                .any(|scram| self.is_enabled(listeners, scram.in_config))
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

        SCRAM_VARIANTS
            .iter()
            .filter(|scram| self.is_enabled(listeners, scram.in_config))
            .find_map(|scram| self.check_scram_password(scram, image, user, password))
    }

    /// Returns the credential of the user for one SCRAM mechanism, if the password matches it.
    fn check_scram_password(
        &self,
        scram: &ScramVariant,
        image: &Image,
        user: &str,
        password: &str,
    ) -> Option<MatchedCredential> {
        let stored = image.scram.get(scram.in_metadata, user);
        let credential = stored.and_then(|stored| usable(user, scram.algorithm, stored));

        // An unknown user gets a decoy, a made-up credential, so that the password is hashed in
        // either case.
        let decoy = Credential::unknown_user_credential(user, scram.algorithm, &self.decoy_secret);
        if !credential.unwrap_or(decoy).matches(password.as_bytes()) {
            return None;
        }

        Some(MatchedCredential::Scram {
            user: user.to_owned(),
            mechanism: scram.in_metadata,
            stored: stored?.clone(),
        })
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
