//! Kerberos tickets with which this node logs in to other nodes (GSSAPI). There is one ticket per
//! host. It is requested on first use and cached until it expires.

use std::collections::HashMap;
use std::fmt::Display;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::{Clock, SystemClock};
use ottla_config::sasl::kerberos::KerberosClientSettings;
use ottla_config::{Address, SettingError};
use ottla_security::FileError;
use ottla_security::kerberos::Principal;
use ottla_security::kerberos::client_ticket::{ClientTicket, TicketRequest};
use ottla_security::kerberos::keytab::Keytab;
use ottla_security::tls::random;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::LoginError;
use super::connect::connect_tcp;

/// Maximum size of a KDC response. A ticket can take several kilobytes if it contains the user's
/// groups from a directory service.
const RESPONSE_BYTES_MAX: u32 = 256 << 10;
/// Timeout for a KDC, after which the next one is tried. The complete login is limited to ten
/// seconds.
const KDC_WAIT_MAX: Duration = Duration::from_secs(3);
/// Minimum remaining lifetime of a ticket. Tickets that expire sooner are not used for a login.
const REST_MS_MIN: i64 = 60_000;

pub(super) struct KerberosTickets {
    settings: KerberosClientSettings,
    client: Principal,
    by_host: Mutex<HashMap<String, Arc<ClientTicket>>>,
}

impl KerberosTickets {
    /// Validates the keytab and the principal. Blocks on file I/O.
    pub fn open(settings: KerberosClientSettings) -> Result<Self, SettingError> {
        let fail = |why: &dyn Display| SettingError::new("sasl.jaas.config", why);
        parse_keytab(&settings, std::fs::read(&settings.keytab)).map_err(|error| fail(&error))?;
        Ok(Self {
            client: Principal::parse(&settings.principal)
                .ok_or_else(|| fail(&"the principal has no realm"))?,
            settings,
            by_host: Mutex::default(),
        })
    }

    /// Returns a ticket for the service on this host.
    pub async fn ticket(&self, host: &str) -> Result<Arc<ClientTicket>, LoginError> {
        let cached = self.by_host.lock().get(host).cloned();
        let counts_ms = SystemClock.now_ms() + REST_MS_MIN;
        if let Some(cached) = cached.filter(|cached| cached.ends_ms > counts_ms) {
            return Ok(cached);
        }
        let new = Arc::new(self.request_ticket(host).await?);
        self.by_host.lock().insert(host.to_owned(), new.clone());
        Ok(new)
    }

    /// Discards the ticket for a host. Called when the service rejects it, possibly because the
    /// service has new keys.
    pub fn discard(&self, host: &str) {
        self.by_host.lock().remove(host);
    }

    async fn request_ticket(&self, host: &str) -> Result<ClientTicket, LoginError> {
        // Read the keytab again for each ticket request. Such requests are rare, so it is not
        // cached.
        let keytab = parse_keytab(&self.settings, tokio::fs::read(&self.settings.keytab).await)?;
        let service = Principal {
            parts: vec![self.settings.service.clone(), host.to_lowercase()],
            realm: self.client.realm.clone(),
        };
        let (nonce, confounder) = random().zip(random()).ok_or_else(no_random_numbers)?;
        // Some KDCs reject nonces in which the sign bit is set.
        let nonce = u32::from_be_bytes(nonce) >> 1;
        let now_ms = SystemClock.now_ms();
        let (request, message) = TicketRequest::start_request(
            self.client.clone(),
            &service,
            &keytab,
            now_ms,
            nonce,
            &confounder,
        )?;
        let mut failures = Vec::new();
        for kdc in &self.settings.kdcs {
            let response = timeout(KDC_WAIT_MAX, exchange(kdc, &message)).await;
            match response.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
                Ok(response) => match request.read(&response, &keytab) {
                    Ok(ticket) => return Ok(ticket),
                    Err(error) => {
                        // Other KDCs of the realm have the same data and would give the same
                        // response.
                        failures.push((kdc.clone(), io::Error::other(error)));
                        break;
                    }
                },
                Err(error) => failures.push((kdc.clone(), error)),
            }
        }
        Err(LoginError::NoTicket { service, failures })
    }
}

fn parse_keytab(
    settings: &KerberosClientSettings,
    file: io::Result<Vec<u8>>,
) -> Result<Keytab, FileError> {
    let keytab =
        file.and_then(|file| Keytab::parse(&file, &settings.principal).map_err(io::Error::other));
    keytab.map_err(|error| FileError::new(&settings.keytab, error))
}

pub(super) fn no_random_numbers() -> io::Error {
    io::Error::other("no random numbers available")
}

/// Sends a request to a KDC and returns the response. Both are preceded by their length (RFC 4120,
/// section 7.2.2).
async fn exchange(kdc: &Address, message: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = connect_tcp(&kdc.host, kdc.port, None).await?;
    let bytes = u32::try_from(message.len()).map_err(io::Error::other)?;
    stream
        .write_all(&[&bytes.to_be_bytes(), message].concat())
        .await?;
    let bytes = stream.read_u32().await?;
    if bytes > RESPONSE_BYTES_MAX {
        return Err(io::Error::other("response too long"));
    }
    let mut response = Vec::new();
    stream.take(bytes.into()).read_to_end(&mut response).await?;
    Ok(response)
}
