//! AP exchange (RFC 4120, section 3.2): the client presents the ticket, encrypted with the key of
//! the service, and an authenticator, encrypted with the session key inside the ticket. The checks
//! and their order match RFC 4120 and Java.
//!
//! The terms are those of Kerberos:
//!
//! - The *AP-REQ* is the message of the client. The optional *AP-REP* proves the identity of the
//!   service in return, which is called mutual authentication.
//! - The *keytab* contains the keys of the service, which the key distribution center also has.
//! - The *session key* is chosen by that center for one ticket. Either side may replace it with a
//!   *subkey* for further messages.
//! - The *authenticator* contains the name of the client and its current time.
//! - A *key usage number* enters the encryption, so that one kind of message cannot pass as
//!   another.

use std::ops::Range;

use der::asn1::{GeneralizedTime, OctetStringRef};
use der::{Decode, Encode};
use ring::digest::{SHA256, digest};

use super::cipher::{self, BLOCK_BYTES, Cipher, Key};
use super::keytab::Keytab;
use super::messages::{
    self, ApReply, ApRequest, Application, Authenticator, EncApRepPart, EncTicketPart,
    EncryptedData, PrincipalName, TaggedApReply, TaggedApRequest, TaggedAuthenticator,
    TaggedEncApRepPart, TaggedEncTicketPart, Text, Ticket, Typed,
};
use super::{AcceptError, Principal};

/// Key usage numbers of the encrypted parts (RFC 4120, section 7.5.1).
const KEY_USAGE_TICKET: u32 = 2;
pub(super) const KEY_USAGE_AUTHENTICATOR: u32 = 11;
pub(super) const KEY_USAGE_AP_REP: u32 = 12;

/// Message type of an AP-REQ.
pub(super) const KRB_AP_REQ: i32 = 14;
/// Request option: the ticket is encrypted with the session key of another ticket.
const OPTION_USE_SESSION_KEY: usize = 1;
/// Ticket flag: postdated and not validated yet.
const FLAG_INVALID: usize = 7;

/// Type of the GSS-API checksum, which contains the client's flags (RFC 4121, section 4.1.1).
pub(super) const GSS_CHECKSUM_TYPE: i32 = 0x8003;
/// Position of the flags in the GSS-API checksum. They follow a length and 16 bytes for channel
/// bindings, and are in little-endian order.
pub(super) const GSS_CHECKSUM_FLAGS: Range<usize> = 20..24;
/// GSS-API flag that requests mutual authentication.
pub(super) const GSS_C_MUTUAL_FLAG: u8 = 2;

/// Truncated hash of an encrypted authenticator, by which the replay cache recognizes it.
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
    /// Initial sequence number of the client.
    pub sequence: u32,

    /// Time of the authenticator, which the AP-REP repeats together with `microseconds`.
    time: GeneralizedTime,
    microseconds: i32,

    pub(super) fingerprint: Fingerprint,
    /// After this time the authenticator fails the check of the clock skew, so the replay cache can
    /// drop it.
    pub(super) authenticator_expiry_ms: i64,
}

/// Random values for the AP-REP that the service sends.
pub struct ApReplyRandom {
    /// The subkey of the service. Encryption types with shorter keys use the first bytes.
    pub key: [u8; 32],
    /// The block that is put before the plaintext, so that equal plaintexts are encrypted
    /// differently.
    pub confounder: [u8; BLOCK_BYTES],
    /// Initial sequence number of the service.
    pub sequence: u32,
}

/// Returns a function that converts a DER error in this part of a message.
fn malformed(what: &'static str) -> impl Fn(der::Error) -> AcceptError {
    move |_| AcceptError::Message(what)
}

impl Login {
    /// Reads and validates an AP-REQ. Clocks may differ by `skew_ms`.
    pub fn read(
        message: &[u8],
        keytab: &Keytab,
        now_ms: i64,
        skew_ms: i64,
    ) -> Result<Self, AcceptError> {
        let Application(request) =
            TaggedApRequest::from_der(message).map_err(malformed("the request"))?;
        check_message_type(&request)?;
        let Application(ticket) = &request.ticket;

        // Only the key distribution center shares the key of this service, so a ticket that can be
        // decrypted is genuine.
        let service = decode_principal(&ticket.service, &ticket.realm)?;
        let ticket_plaintext = decrypt_ticket(&ticket.enc_part, keytab, service)?;
        let Application(ticket_part) =
            TaggedEncTicketPart::from_der(&ticket_plaintext).map_err(malformed("the ticket"))?;
        let client = decode_principal(&ticket_part.client, &ticket_part.realm)?;
        let session_key = decode_key(&ticket_part.key, "the ticket's session")?;

        // An eavesdropper can copy the ticket, but needs the session key to create an
        // authenticator.
        let ciphertext = request.authenticator.message;
        let plaintext = session_key
            .decrypt(KEY_USAGE_AUTHENTICATOR, ciphertext.as_bytes())
            .ok_or_else(|| AcceptError::Owner(client.clone()))?;
        let authenticator = decode_authenticator(&plaintext, &client)?;

        let client_time_ms =
            unix_ms(&authenticator.time) + i64::from(authenticator.microseconds / 1000);
        check_times(&client, &ticket_part, client_time_ms, now_ms, skew_ms)?;
        // A ticket can be restricted to certain client addresses. They are not compared with the
        // address of the connection, so accepting the ticket would ignore the restriction.
        if ticket_part.addresses.is_some() {
            return Err(AcceptError::Addresses(client));
        }
        check_ciphers(keytab, ticket, &ticket_part, &authenticator)?;

        let subkey = match &authenticator.subkey {
            Some(subkey) => Some(decode_key(subkey, "the session")?),
            None => None,
        };
        let requires_reply = requires_reply(authenticator.checksum.as_ref())?;

        Ok(Self {
            client,
            session_key,
            subkey,
            requires_reply,
            // Some clients encode the sequence number as a negative integer, so only its low 32
            // bits are used.
            sequence: authenticator.sequence.unwrap_or(0) as u32,
            time: authenticator.time,
            microseconds: authenticator.microseconds,
            fingerprint: fingerprint(ciphertext),
            authenticator_expiry_ms: client_time_ms.saturating_add(skew_ms),
        })
    }

    /// The key for all further messages, unless the service chooses another one.
    pub fn key(&self) -> &Key {
        self.subkey.as_ref().unwrap_or(&self.session_key)
    }

    /// Returns the AP-REP, which proves that this service can decrypt the ticket, and the key that
    /// the AP-REP contains.
    pub fn reply(&self, fresh: &ApReplyRandom) -> Result<(Vec<u8>, Key), AcceptError> {
        self.try_reply(fresh).map_err(malformed("the reply"))
    }

    fn try_reply(&self, fresh: &ApReplyRandom) -> der::Result<(Vec<u8>, Key)> {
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
        let part: TaggedEncApRepPart<'_> = Application(part);
        let plaintext = part.to_der()?;
        let ciphertext = self
            .session_key
            .encrypt(KEY_USAGE_AP_REP, &fresh.confounder, &plaintext);

        let reply = ApReply {
            version: messages::VERSION,
            kind: messages::KRB_AP_REP,
            enc_part: EncryptedData {
                cipher: self.session_key.cipher().number(),
                key_version: None,
                message: OctetStringRef::new(&ciphertext)?,
            },
        };
        let reply: TaggedApReply<'_> = Application(reply);

        Ok((reply.to_der()?, key))
    }
}

/// Accepts only an AP-REQ of Kerberos 5 whose ticket is encrypted with the key of a service.
fn check_message_type(request: &ApRequest<'_>) -> Result<(), AcceptError> {
    let Application(ticket) = &request.ticket;
    let is_version_5 = request.version == messages::VERSION && ticket.version == messages::VERSION;
    let is_user_to_user = has_bit(request.options.raw_bytes(), OPTION_USE_SESSION_KEY);

    if !is_version_5 || request.kind != KRB_AP_REQ || is_user_to_user {
        return Err(AcceptError::Message("unexpected message type"));
    }
    Ok(())
}

/// Tries the keys of the keytab that have the encryption type of the ticket. `service` only appears
/// in the error.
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

/// Decodes an authenticator, which must name the same client as the ticket.
fn decode_authenticator<'a>(
    plaintext: &'a [u8],
    client: &Principal,
) -> Result<Authenticator<'a>, AcceptError> {
    let Application(authenticator) =
        TaggedAuthenticator::from_der(plaintext).map_err(malformed("the authenticator"))?;

    if decode_principal(&authenticator.client, &authenticator.realm)? != *client {
        return Err(AcceptError::Owner(client.clone()));
    }
    Ok(authenticator)
}

/// Checks the clock of the client and the validity period of the ticket, both with a tolerance of
/// `skew_ms`.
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

    // A ticket without a start time is valid from the time at which the client authenticated.
    let starts_ms = unix_ms(part.start_time.as_ref().unwrap_or(&part.auth_time));
    let awaits_validation = has_bit(part.flags.raw_bytes(), FLAG_INVALID);
    if starts_ms > now_ms.saturating_add(skew_ms) || awaits_validation {
        return Err(AcceptError::NotYet(client.clone()));
    }

    if now_ms > unix_ms(&part.end_time).saturating_add(skew_ms) {
        return Err(AcceptError::Expired(client.clone()));
    }

    Ok(())
}

/// Checks that `permitted_enctypes` contains the encryption types of the ticket, the session key
/// and the subkey.
fn check_ciphers(
    keytab: &Keytab,
    ticket: &Ticket<'_>,
    ticket_part: &EncTicketPart<'_>,
    authenticator: &Authenticator<'_>,
) -> Result<(), AcceptError> {
    let subkey_cipher = authenticator.subkey.as_ref().map(|subkey| subkey.kind);
    let mut ciphers = [ticket.enc_part.cipher, ticket_part.key.kind]
        .into_iter()
        .chain(subkey_cipher);

    match ciphers.find(|number| !keytab.permits(*number)) {
        Some(number) => Err(AcceptError::NotPermitted(cipher::name(number))),
        None => Ok(()),
    }
}

/// Returns whether the client requests mutual authentication. GSS-API uses the checksum field of
/// the authenticator to carry its flags. The channel bindings in that field are ignored.
fn requires_reply(checksum: Option<&Typed<'_>>) -> Result<bool, AcceptError> {
    if let Some(checksum) = checksum
        && checksum.kind == GSS_CHECKSUM_TYPE
        && let Some([low_flags, ..]) = checksum.bytes.as_bytes().get(GSS_CHECKSUM_FLAGS)
    {
        Ok(low_flags & GSS_C_MUTUAL_FLAG != 0)
    } else {
        Err(AcceptError::Message("not a GSS-API authenticator"))
    }
}

/// Converts a name and a realm, which must be valid UTF-8.
fn decode_principal(name: &PrincipalName<'_>, realm: &Text<'_>) -> Result<Principal, AcceptError> {
    let decode = |text: &Text<'_>| match str::from_utf8(text.0) {
        Ok(text) => Ok(text.to_owned()),
        Err(_) => Err(AcceptError::Message("a name that is no text")),
    };

    Ok(Principal {
        parts: name.parts.iter().map(decode).collect::<Result<_, _>>()?,
        realm: decode(realm)?,
    })
}

/// Converts a key of a message. `what` describes it in the error.
fn decode_key(typed: &Typed<'_>, what: &'static str) -> Result<Key, AcceptError> {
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
    let mask = 0x80 >> (index % 8);
    bits.get(index / 8).is_some_and(|byte| byte & mask != 0)
}

fn fingerprint(message: &OctetStringRef) -> Fingerprint {
    let hash = digest(&SHA256, message.as_bytes());

    let mut fingerprint = Fingerprint::default();
    for (to, from) in fingerprint.iter_mut().zip(hash.as_ref()) {
        *to = *from;
    }
    fingerprint
}

#[cfg(test)]
pub mod tests {
    //! Tests with valid and invalid tickets, as a key distribution center would create them.

    use der::asn1::{AnyRef, BitStringRef};
    use proptest::prelude::*;

    use super::*;
    use crate::kerberos::keytab::tests::entry;

    pub const NOW_MS: i64 = 1_800_000_000_000;
    pub const SKEW_MS: i64 = 300_000;
    const SERVICE: &str = "kafka/host@REALM";
    const SERVICE_KEY: [u8; 32] = [7; 32];
    pub const SESSION_KEY: [u8; 32] = [8; 32];

    pub fn keytab() -> Keytab {
        let file = [vec![5, 2], entry(SERVICE, 2, 18, &SERVICE_KEY)].concat();
        Keytab::parse(&file, SERVICE).unwrap()
    }

    pub fn aes256(bytes: [u8; 32]) -> Key {
        Key::new(Cipher::Aes256Sha1, &bytes).unwrap()
    }

    /// Ticket and authenticator of a simulated client, valid or with deliberate errors.
    #[derive(Clone)]
    pub struct Forged {
        pub owner: &'static str,
        pub authenticator_client: &'static str,
        pub service_key: [u8; 32],
        pub authenticator_key: [u8; 32],
        pub ticket_cipher: i32,
        pub key_cipher: i32,
        pub starts_ms: i64,
        pub ends_ms: i64,
        pub authenticator_ms: i64,
        pub flags: [u8; 4],
        pub has_addresses: bool,
        pub checksum_type: i32,
        pub gss_flags: u8,
        pub subkey: Option<[u8; 32]>,
    }

    impl Default for Forged {
        fn default() -> Self {
            Self {
                owner: "alice",
                authenticator_client: "alice",
                service_key: SERVICE_KEY,
                authenticator_key: SESSION_KEY,
                ticket_cipher: 18,
                key_cipher: 18,
                starts_ms: NOW_MS - 3_600_000,
                ends_ms: NOW_MS + 3_600_000,
                authenticator_ms: NOW_MS,
                flags: [0; 4],
                has_addresses: false,
                checksum_type: GSS_CHECKSUM_TYPE,
                gss_flags: GSS_C_MUTUAL_FLAG,
                subkey: None,
            }
        }
    }

    pub fn text(text: &str) -> Text<'_> {
        Text(text.as_bytes())
    }

    pub fn name(parts: &str) -> PrincipalName<'_> {
        let parts = parts.split('/').map(text).collect();
        PrincipalName { kind: 1, parts }
    }

    pub fn time(ms: i64) -> GeneralizedTime {
        GeneralizedTime::from_unix_duration(std::time::Duration::from_millis(
            ms as u64 / 1000 * 1000,
        ))
        .unwrap()
    }

    pub fn octets(bytes: &[u8]) -> &OctetStringRef {
        OctetStringRef::new(bytes).unwrap()
    }

    impl Forged {
        pub fn ticket(&self) -> Vec<u8> {
            let addresses = AnyRef::from_der(&[0x30, 0]).unwrap();
            let key = Typed {
                kind: self.key_cipher,
                bytes: octets(&SESSION_KEY),
            };
            let part = EncTicketPart {
                flags: BitStringRef::from_bytes(&self.flags).unwrap(),
                key,
                realm: text("REALM"),
                client: name(self.owner),
                transited: addresses,
                auth_time: time(self.starts_ms),
                start_time: None,
                end_time: time(self.ends_ms),
                renew_till: None,
                addresses: self.has_addresses.then_some(addresses),
                authorization: None,
            };
            let part = Application::<3, _>(part).to_der().unwrap();
            let ciphertext = aes256(self.service_key).encrypt(KEY_USAGE_TICKET, &[1; 16], &part);

            let ticket = Ticket {
                version: 5,
                realm: text("REALM"),
                service: name("kafka/host"),
                enc_part: EncryptedData {
                    cipher: self.ticket_cipher,
                    key_version: Some(2),
                    message: octets(&ciphertext),
                },
            };
            Application::<1, _>(ticket).to_der().unwrap()
        }

        /// Returns the AP-REQ message.
        pub fn message(&self) -> Vec<u8> {
            let ticket = self.ticket();
            let mut checksum = [0; 24];
            checksum[20] = self.gss_flags;

            let authenticator = Authenticator {
                version: 5,
                realm: text("REALM"),
                client: name(self.authenticator_client),
                checksum: Some(Typed {
                    kind: self.checksum_type,
                    bytes: octets(&checksum),
                }),
                microseconds: 1000,
                time: time(self.authenticator_ms),
                subkey: self.subkey.as_ref().map(|key| Typed {
                    kind: 18,
                    bytes: octets(key),
                }),
                sequence: Some(-2),
                authorization: None,
            };
            let authenticator = Application::<2, _>(authenticator).to_der().unwrap();
            let authenticator = aes256(self.authenticator_key).encrypt(
                KEY_USAGE_AUTHENTICATOR,
                &[2; 16],
                &authenticator,
            );

            let request = ApRequest {
                version: 5,
                kind: KRB_AP_REQ,
                options: BitStringRef::from_bytes(&[0; 4]).unwrap(),
                ticket: Application::<1, Ticket>::from_der(&ticket).unwrap(),
                authenticator: EncryptedData {
                    cipher: 18,
                    key_version: None,
                    message: octets(&authenticator),
                },
            };
            Application::<14, _>(request).to_der().unwrap()
        }

        fn read(&self) -> Result<Login, AcceptError> {
            Login::read(&self.message(), &keytab(), NOW_MS, SKEW_MS)
        }
    }

    #[test]
    fn only_permitted_encryption_types_are_accepted() {
        let read = |permitted: &[i32]| {
            let keytab = keytab().permitting(Some(permitted.to_vec()));
            Login::read(&Forged::default().message(), &keytab, NOW_MS, SKEW_MS).err()
        };

        assert_eq!(read(&[18]), None);
        assert!(matches!(read(&[20]), Some(AcceptError::NotPermitted(_))));
    }

    #[test]
    fn valid_tickets_identify_the_client() {
        let login = Forged::default()
            .read()
            .unwrap_or_else(|why| panic!("{why}"));
        assert_eq!(login.client.to_string(), "alice@REALM");
        assert_eq!((login.sequence, login.requires_reply), (u32::MAX - 1, true));
        assert_eq!(login.key().bytes(), SESSION_KEY);

        let with_subkey = Forged {
            subkey: Some([9; 32]),
            gss_flags: 0,
            ..Forged::default()
        };
        let login = with_subkey.read().unwrap_or_else(|why| panic!("{why}"));
        assert!(!login.requires_reply);
        assert_eq!(login.key().bytes(), [9; 32]);
    }

    #[test]
    fn ticket_errors_are_distinguished() {
        type Case = (fn(&mut Forged), &'static str);
        let cases: [Case; 14] = [
            (
                |forged| forged.service_key = [1; 32],
                "the keytab has no key for the ticket of kafka/host@REALM (aes256",
            ),
            (
                |forged| forged.ticket_cipher = 23,
                "the ticket is encrypted with arcfour-hmac",
            ),
            (
                |forged| forged.key_cipher = 3,
                "the ticket's session is encrypted with des",
            ),
            (|forged| forged.key_cipher = 17, "the length of a key"),
            (
                |forged| forged.authenticator_key = [1; 32],
                "does not match the session key",
            ),
            (
                |forged| forged.authenticator_client = "bob",
                "the authenticator for alice@REALM",
            ),
            (
                |forged| forged.ends_ms = NOW_MS - SKEW_MS - 1000,
                "the ticket of alice@REALM has expired",
            ),
            (
                |forged| forged.starts_ms = NOW_MS + SKEW_MS + 1000,
                "not valid yet",
            ),
            (|forged| forged.flags = [1, 0, 0, 0], "not valid yet"),
            (
                |forged| forged.authenticator_ms = NOW_MS - SKEW_MS - 1000,
                "differs by 300 seconds",
            ),
            (
                |forged| forged.authenticator_ms = NOW_MS + SKEW_MS + 1000,
                "differs by -301 seconds",
            ),
            (
                |forged| forged.has_addresses = true,
                "restricted to addresses",
            ),
            (
                |forged| forged.checksum_type = 16,
                "not a GSS-API authenticator",
            ),
            (
                |forged| forged.owner = "al\nice",
                "authenticator for al\\nice@REALM",
            ),
        ];

        for (spoil, part) in cases {
            let mut forged = Forged::default();
            spoil(&mut forged);

            let why = forged
                .read()
                .err()
                .map(|why| why.to_string())
                .unwrap_or_default();
            assert!(why.contains(part), "{part}: {why}");
        }
    }

    #[test]
    fn the_reply_proves_that_the_ticket_could_be_read() {
        let login = Forged::default()
            .read()
            .unwrap_or_else(|why| panic!("{why}"));

        let fresh = ApReplyRandom {
            key: [5; 32],
            confounder: [6; 16],
            sequence: 7,
        };
        let (reply, key) = login.reply(&fresh).unwrap();

        let reply = Application::<15, ApReply>::from_der(&reply).unwrap().0;
        let part = aes256(SESSION_KEY)
            .decrypt(KEY_USAGE_AP_REP, reply.enc_part.message.as_bytes())
            .unwrap();
        let part = Application::<27, EncApRepPart>::from_der(&part).unwrap().0;

        assert_eq!(
            (part.time, part.microseconds, part.sequence),
            (time(NOW_MS), 1000, Some(7))
        );
        assert_eq!(part.subkey.unwrap().bytes.as_bytes(), key.bytes());
        assert_eq!(key.bytes(), [5; 32]);
    }

    proptest! {
        #[test]
        fn modified_messages_are_rejected(index in any::<prop::sample::Index>(), with in 1u8..) {
            let mut message = Forged::default().message();
            let position = index.index(message.len());
            message[position] ^= with;
            // Some unencrypted bytes are not validated, so a modified message may still be
            // accepted, but never for another client.
            if let Ok(login) = Login::read(&message, &keytab(), NOW_MS, SKEW_MS) {
                prop_assert_eq!(login.client.to_string(), "alice@REALM");
            }
        }

        #[test]
        fn any_bytes_are_refused(message in prop::collection::vec(any::<u8>(), 0..200)) {
            prop_assert!(Login::read(&message, &keytab(), NOW_MS, SKEW_MS).is_err());
        }
    }
}
