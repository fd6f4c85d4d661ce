//! Ticket validation of a listener for GSSAPI: the keytab of the service, which is reloaded when it
//! changes, and the mapping of Kerberos principals to names. Tickets are not validated on reactor
//! threads, because each validation checks the keytab file for changes.

use std::sync::Arc;

use ottla_config::SettingError;
use ottla_config::sasl::kerberos::KerberosSettings;
use ottla_credentials::WatchedFile;
use ottla_security::kerberos::AcceptError;
use ottla_security::kerberos::ap_exchange::ApReplyRandom;
use ottla_security::kerberos::keytab::Keytab;
use ottla_security::kerberos::replay_cache::ReplayCache;
use ottla_security::kerberos::rules::Rules;
use ottla_security::sasl::gssapi::{Context, Service};
use ottla_security::tls::random;

/// Validates the Kerberos tickets of one listener.
pub struct KerberosListener {
    keytab: WatchedFile<Keytab>,
    /// Maps Kerberos principals to user names.
    pub rules: Rules,
    clock_skew_ms: i64,
    replays: Arc<ReplayCache>,
}

/// Context of a client with a valid ticket, and the response token if the client expects one before
/// the next step.
pub type Accepted = (Context, Option<Vec<u8>>);

impl KerberosListener {
    /// Loads the credentials. Blocks on file I/O.
    pub fn open(
        settings: KerberosSettings,
        replays: Arc<ReplayCache>,
    ) -> Result<Self, SettingError> {
        let KerberosSettings {
            key,
            principal,
            permitted_ciphers,
            ..
        } = settings;

        let parse = move |file: &[u8]| {
            Keytab::parse(file, &principal)
                .map(|keytab| keytab.permitting(permitted_ciphers.clone()))
        };
        let keytab = WatchedFile::open(settings.keytab, "GSSAPI keytab", parse)
            .map_err(|error| SettingError::new(key, error))?;

        let (rules_key, rules) = settings.rules;
        let rules = Rules::parse(&rules, settings.default_realm)
            .map_err(|error| SettingError::new(rules_key, error))?;

        Ok(Self {
            keytab,
            rules,
            clock_skew_ms: settings.clock_skew_ms,
            replays,
        })
    }

    /// Validates a ticket. Returns `None` if no random numbers are available. Blocks.
    pub fn accept(&self, token: &[u8], now_ms: i64) -> Option<Result<Accepted, AcceptError>> {
        let keytab = self.keytab.current();
        let service = Service {
            keytab: &keytab,
            replays: &self.replays,
            now_ms,
            skew_ms: self.clock_skew_ms,
        };

        let random = reply_random()?;
        Some(Context::accept(token, &service, &random))
    }
}

/// Generates the random values of an AP-REP message, with which the server proves its identity to
/// the client.
fn reply_random() -> Option<ApReplyRandom> {
    Some(ApReplyRandom {
        key: random()?,
        confounder: random()?,
        // Some clients use signed sequence numbers and reject large initial values. The shift keeps
        // the value below 2^30.
        sequence: u32::from_be_bytes(random()?) >> 2,
    })
}
