//! Kerberos tickets with which this node logs in to other nodes (GSSAPI). There is one ticket per
//! host. It is requested on first use from a key distribution center (KDC), with this node's key
//! from the keytab file, and cached until shortly before it expires.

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
const REMAINING_LIFETIME_MS_MIN: i64 = 60_000;

/// The principal of this node and its cached tickets.
pub(super) struct KerberosTickets {
    settings: KerberosClientSettings,
    client: Principal,
    by_host: Mutex<HashMap<String, Arc<ClientTicket>>>,
}

impl KerberosTickets {
    /// Validates the keytab and the principal. Blocks on file I/O.
    pub fn open(settings: KerberosClientSettings) -> Result<Self, SettingError> {
        let invalid = |reason: &dyn Display| SettingError::new("sasl.jaas.config", reason);

        let file = std::fs::read(&settings.keytab);
        parse_keytab(&settings, file).map_err(|error| invalid(&error))?;
        let client = Principal::parse(&settings.principal)
            .ok_or_else(|| invalid(&"the principal has no realm"))?;

        Ok(Self {
            client,
            settings,
            by_host: Mutex::default(),
        })
    }

    /// Returns a ticket for the service on this host.
    pub async fn ticket(&self, host: &str) -> Result<Arc<ClientTicket>, LoginError> {
        let cached = self.by_host.lock().get(host).cloned();
        let needed_until_ms = SystemClock.now_ms() + REMAINING_LIFETIME_MS_MIN;
        if let Some(cached) = cached
            && cached.ends_ms > needed_until_ms
        {
            return Ok(cached);
        }

        let ticket = Arc::new(self.request_ticket(host).await?);
        self.by_host.lock().insert(host.to_owned(), ticket.clone());
        Ok(ticket)
    }

    /// Discards the ticket for a host. Called when the service rejects it, possibly because the
    /// service has new keys.
    pub fn discard(&self, host: &str) {
        self.by_host.lock().remove(host);
    }

    /// Requests a ticket from the first KDC that responds.
    async fn request_ticket(&self, host: &str) -> Result<ClientTicket, LoginError> {
        // Read the keytab again for each ticket request. Such requests are rare, so it is not
        // cached.
        let file = tokio::fs::read(&self.settings.keytab).await;
        let keytab = parse_keytab(&self.settings, file)?;

        let service = Principal {
            parts: vec![self.settings.service.clone(), host.to_lowercase()],
            realm: self.client.realm.clone(),
        };
        // Some KDCs reject nonces in which the sign bit is set.
        let nonce = u32::from_be_bytes(random_bytes()?) >> 1;
        // Kerberos puts a random block, the confounder, before the plaintext that it encrypts.
        let confounder = random_bytes()?;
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
            let exchanged = timeout(KDC_WAIT_MAX, exchange(kdc, &message))
                .await
                .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
            let response = match exchanged {
                Ok(response) => response,
                Err(error) => {
                    failures.push((kdc.clone(), error));
                    continue;
                }
            };

            match request.read(&response, &keytab) {
                Ok(ticket) => return Ok(ticket),
                Err(error) => {
                    // Other KDCs of the realm have the same data and would give the same response.
                    failures.push((kdc.clone(), io::Error::other(error)));
                    break;
                }
            }
        }

        Err(LoginError::NoTicket { service, failures })
    }
}

/// Parses the result of reading the keytab. Both kinds of error name the file.
fn parse_keytab(
    settings: &KerberosClientSettings,
    file: io::Result<Vec<u8>>,
) -> Result<Keytab, FileError> {
    let file_error = |error: io::Error| FileError::new(&settings.keytab, error);

    let content = file.map_err(file_error)?;
    Keytab::parse(&content, &settings.principal)
        .map_err(|error| file_error(io::Error::other(error)))
}

pub(super) fn random_bytes<const N: usize>() -> io::Result<[u8; N]> {
    random().ok_or_else(|| io::Error::other("no random numbers available"))
}

/// Sends a request to a KDC and returns the response. Both are preceded by their length (RFC 4120,
/// section 7.2.2).
async fn exchange(kdc: &Address, message: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = connect_tcp(&kdc.host, kdc.port, None).await?;

    let request_bytes = u32::try_from(message.len()).map_err(io::Error::other)?;
    let frame = [&request_bytes.to_be_bytes(), message].concat();
    stream.write_all(&frame).await?;

    let response_bytes = stream.read_u32().await?;
    if response_bytes > RESPONSE_BYTES_MAX {
        return Err(io::Error::other("response too long"));
    }

    let mut response = Vec::new();
    stream
        .take(response_bytes.into())
        .read_to_end(&mut response)
        .await?;
    Ok(response)
}
