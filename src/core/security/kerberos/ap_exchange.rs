//! AP exchange (RFC 4120, section 3.2): the client presents the ticket, encrypted with the key of the service, and an
//! authenticator, encrypted with the session key inside the ticket. The checks and their order match RFC 4120 and Java.

use der::Decode;
use der::asn1::{GeneralizedTime, OctetStringRef};
use ring::digest::{SHA256, digest};

use super::cipher::{self, BLOCK_BYTES, Cipher, Key};
use super::keytab::Keytab;
use super::messages::{
    self, ApReply, ApRequest, Application, Authenticator, EncApRepPart, EncTicketPart, EncryptedData,
    PrincipalName, Text, Typed,
};
use super::{AcceptError, Principal};

/// Key usage numbers of the encrypted parts (RFC 4120, section 7.5.1).
const KEY_USAGE_TICKET: u32 = 2;
pub(super) const KEY_USAGE_AUTHENTICATOR: u32 = 11;
pub(super) const KEY_USAGE_AP_REP: u32 = 12;
pub(super) const KRB_AP_REQ: i32 = 14;
/// Request option: the ticket is encrypted with the session key of another ticket.
const OPTION_USE_SESSION_KEY: usize = 1;
/// Ticket flag: postdated and not validated yet.
const FLAG_INVALID: usize = 7;
/// Type of the GSS-API checksum, which contains the client's flags (RFC 4121, section 4.1.1).
pub(super) const GSS_CHECKSUM_TYPE: i32 = 0x8003;
pub(super) const GSS_C_MUTUAL_FLAG: u8 = 2;

pub type Fingerprint = [u8; 16];

/// A client with a valid ticket and authenticator.
pub struct Login {
    pub client: Principal,
    /// Session key of the ticket.
    session_key: Key,
    /// Key chosen by the client in place of the session key.
    pub subkey: Option<Key>,
    /// The client requests mutual authentication.
    pub requires_reply: bool,
    pub sequence: u32,
    time: GeneralizedTime,
    microseconds: i32,
    pub(super) fingerprint: Fingerprint,
    pub(super) authenticator_expiry_ms: i64,
}

/// Random values for the AP-REP that the service sends.
pub struct ApReplyRandom {
    pub key: [u8; 32],
    pub confounder: [u8; BLOCK_BYTES],
    pub sequence: u32,
}

fn malformed(what: &'static str) -> impl Fn(der::Error) -> AcceptError {
    move |_| AcceptError::Message(what)
}

impl Login {
    /// Reads and validates an AP-REQ. Clocks may differ by `skew_ms`.
    pub fn read(message: &[u8], keytab: &Keytab, now_ms: i64, skew_ms: i64) -> Result<Self, AcceptError> {
        let request = Application::<14, ApRequest>::from_der(message).map_err(malformed("the request"))?;
        let ApRequest {
            version,
            kind,
            options,
            ticket: Application(ticket),
            authenticator: encrypted,
        } = request.0;
        let is_ours = [version, ticket.version] == [messages::VERSION; 2] && kind == KRB_AP_REQ;
        if !is_ours || has_bit(options.raw_bytes(), OPTION_USE_SESSION_KEY) {
            return Err(AcceptError::Message("unexpected message type"));
        }
        let service = principal(&ticket.service, &ticket.realm)?;
        let part = decrypt_ticket(&ticket.enc_part, keytab, service)?;
        let part = Application::<3, EncTicketPart>::from_der(&part)
            .map_err(malformed("the ticket"))?
            .0;
        let client = principal(&part.client, &part.realm)?;
        let session_key = key(&part.key, "the ticket's session")?;

        let authenticator = session_key.decrypt(KEY_USAGE_AUTHENTICATOR, encrypted.message.as_bytes());
        let authenticator = authenticator.ok_or_else(|| AcceptError::Owner(client.clone()))?;
        let authenticator = Application::<2, Authenticator>::from_der(&authenticator)
            .map_err(malformed("the authenticator"))?
            .0;
        if principal(&authenticator.client, &authenticator.realm)? != client {
            return Err(AcceptError::Owner(client));
        }
        let client_time_ms = unix_ms(&authenticator.time) + i64::from(authenticator.microseconds / 1000);
        check_times(&client, &part, client_time_ms, now_ms, skew_ms)?;
        if part.addresses.is_some() {
            return Err(AcceptError::Addresses(client));
        }

        let ciphers = [ticket.enc_part.cipher, part.key.kind].into_iter();
        let mut ciphers = ciphers.chain(authenticator.subkey.as_ref().map(|subkey| subkey.kind));
        if let Some(number) = ciphers.find(|number| !keytab.permits(*number)) {
            return Err(AcceptError::NotPermitted(cipher::name(number)));
        }

        let subkey = authenticator
            .subkey
            .as_ref()
            .map(|subkey| key(subkey, "the session"));
        Ok(Self {
            client,
            session_key,
            subkey: subkey.transpose()?,
            requires_reply: requires_reply(authenticator.checksum.as_ref())?,
            // Some clients encode the sequence number as a negative integer, so only its low 32 bits are used.
            sequence: authenticator.sequence.unwrap_or(0) as u32,
            time: authenticator.time,
            microseconds: authenticator.microseconds,
            fingerprint: fingerprint(encrypted.message),
            authenticator_expiry_ms: client_time_ms.saturating_add(skew_ms),
        })
    }

    /// The key for all further messages, unless the service chooses another one.
    pub fn key(&self) -> &Key {
        self.subkey.as_ref().unwrap_or(&self.session_key)
    }

    /// Returns the AP-REP, which proves that this service can decrypt the ticket, and the key that the AP-REP contains.
    pub fn reply(&self, fresh: &ApReplyRandom) -> Result<(Vec<u8>, Key), AcceptError> {
        self.try_reply(fresh).map_err(malformed("the reply"))
    }

    fn try_reply(&self, fresh: &ApReplyRandom) -> der::Result<(Vec<u8>, Key)> {
        use der::Encode;

        let cipher = self.key().cipher();
        let key_bytes = fresh.key.get(..cipher.key_bytes()).unwrap_or_default();
        let key = Key::new(cipher, key_bytes).ok_or(der::ErrorKind::Failed)?;
        let part = EncApRepPart {
            time: self.time,
            microseconds: self.microseconds,
            subkey: Some(Typed {
                kind: cipher.number(),
                bytes: OctetStringRef::new(key_bytes)?,
            }),
            sequence: Some(i64::from(fresh.sequence)),
        };
        let part = Application::<27, _>(part).to_der()?;
        let ciphertext = self
            .session_key
            .encrypt(KEY_USAGE_AP_REP, &fresh.confounder, &part);
        let reply = ApReply {
            version: messages::VERSION,
            kind: messages::KRB_AP_REP,
            enc_part: EncryptedData {
                cipher: self.session_key.cipher().number(),
                key_version: None,
                message: OctetStringRef::new(&ciphertext)?,
            },
        };
        Ok((Application::<15, _>(reply).to_der()?, key))
    }
}

fn decrypt_ticket(
    enc_part: &EncryptedData<'_>,
    keytab: &Keytab,
    service: Principal,
) -> Result<Vec<u8>, AcceptError> {
    let name = cipher::name(enc_part.cipher);
    let cipher = Cipher::from_number(enc_part.cipher).ok_or_else(|| AcceptError::Cipher {
        what: "the ticket",
        cipher: name.clone(),
    })?;
    let mut keys = keytab.keys(cipher, enc_part.key_version);
    let plaintext = keys.find_map(|key| key.decrypt(KEY_USAGE_TICKET, enc_part.message.as_bytes()));
    plaintext.ok_or_else(|| AcceptError::Key {
        service,
        cipher: name,
        version: enc_part.key_version.unwrap_or(0),
    })
}

fn check_times(
    client: &Principal,
    part: &EncTicketPart<'_>,
    client_time_ms: i64,
    now_ms: i64,
    skew_ms: i64,
) -> Result<(), AcceptError> {
    let clock_skew_ms = now_ms.saturating_sub(client_time_ms);
    if clock_skew_ms.saturating_abs() > skew_ms {
        return Err(AcceptError::Clock {
            client: client.clone(),
            seconds: clock_skew_ms / 1000,
        });
    }
    let starts_ms = unix_ms(part.start_time.as_ref().unwrap_or(&part.auth_time));
    if starts_ms > now_ms.saturating_add(skew_ms) || has_bit(part.flags.raw_bytes(), FLAG_INVALID) {
        return Err(AcceptError::NotYet(client.clone()));
    }
    if now_ms > unix_ms(&part.end_time).saturating_add(skew_ms) {
        return Err(AcceptError::Expired(client.clone()));
    }
    Ok(())
}

/// Returns whether the client requests mutual authentication. The GSS-API checksum consists of a length, 16 bytes for
/// channel bindings (ignored), and the flags in little-endian order.
fn requires_reply(checksum: Option<&Typed<'_>>) -> Result<bool, AcceptError> {
    let checksum = checksum.filter(|checksum| checksum.kind == GSS_CHECKSUM_TYPE);
    let flags = checksum.and_then(|checksum| checksum.bytes.as_bytes().get(20..24)?.first());
    flags
        .map(|flags| flags & GSS_C_MUTUAL_FLAG != 0)
        .ok_or(AcceptError::Message("not a GSS-API authenticator"))
}

fn principal(name: &PrincipalName<'_>, realm: &Text<'_>) -> Result<Principal, AcceptError> {
    let text = |text: &Text<'_>| str::from_utf8(text.0).ok().map(str::to_owned);
    let parts: Option<Vec<String>> = name.parts.iter().map(text).collect();
    let principal = parts
        .zip(text(realm))
        .map(|(parts, realm)| Principal { parts, realm });
    principal.ok_or(AcceptError::Message("a name that is no text"))
}

fn key(typed: &Typed<'_>, what: &'static str) -> Result<Key, AcceptError> {
    let cipher = Cipher::from_number(typed.kind).ok_or_else(|| AcceptError::Cipher {
        what,
        cipher: cipher::name(typed.kind),
    })?;
    Key::new(cipher, typed.bytes.as_bytes()).ok_or(AcceptError::Message("the length of a key"))
}

pub(super) fn unix_ms(time: &GeneralizedTime) -> i64 {
    i64::try_from(time.to_unix_duration().as_millis()).unwrap_or(i64::MAX)
}

/// Bits are numbered from the most significant bit of the first byte.
fn has_bit(bits: &[u8], index: usize) -> bool {
    bits.get(index / 8)
        .is_some_and(|byte| byte >> (7 - index % 8) & 1 == 1)
}

fn fingerprint(message: &OctetStringRef) -> Fingerprint {
    let hash = digest(&SHA256, message.as_bytes());
    let mut fingerprint = Fingerprint::default();
    fingerprint
        .iter_mut()
        .zip(hash.as_ref())
        .for_each(|(to, from)| *to = *from);
    fingerprint
}

#[cfg(test)]
pub mod tests;
