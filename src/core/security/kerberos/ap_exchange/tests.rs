//! Tests with valid and invalid tickets, as a key distribution center would create them.

use der::Encode;
use der::asn1::{AnyRef, BitStringRef};
use proptest::prelude::*;

use super::*;
use crate::kerberos::keytab::tests::entry;
use crate::kerberos::messages::Ticket;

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
    GeneralizedTime::from_unix_duration(std::time::Duration::from_millis(ms as u64 / 1000 * 1000)).unwrap()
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
        let authenticator =
            aes256(self.authenticator_key).encrypt(KEY_USAGE_AUTHENTICATOR, &[2; 16], &authenticator);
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
    let login = Forged::default().read().unwrap_or_else(|why| panic!("{why}"));
    assert_eq!(login.client.to_string(), "alice@REALM");
    assert_eq!((login.sequence, login.requires_reply), (u32::MAX - 1, true));
    assert_eq!(login.key().bytes(), SESSION_KEY);
    let own = Forged {
        subkey: Some([9; 32]),
        gss_flags: 0,
        ..Forged::default()
    };
    let login = own.read().unwrap_or_else(|why| panic!("{why}"));
    assert!(!login.requires_reply);
    assert_eq!(login.key().bytes(), [9; 32]);
}

#[test]
fn ticket_errors_are_distinguished() {
    type Case = (fn(&mut Forged), &'static str);
    let cases: [Case; 14] = [
        (
            |it| it.service_key = [1; 32],
            "the keytab has no key for the ticket of kafka/host@REALM (aes256",
        ),
        (
            |it| it.ticket_cipher = 23,
            "the ticket is encrypted with arcfour-hmac",
        ),
        (
            |it| it.key_cipher = 3,
            "the ticket's session is encrypted with des",
        ),
        (|it| it.key_cipher = 17, "the length of a key"),
        (
            |it| it.authenticator_key = [1; 32],
            "does not match the session key",
        ),
        (
            |it| it.authenticator_client = "bob",
            "the authenticator for alice@REALM",
        ),
        (
            |it| it.ends_ms = NOW_MS - SKEW_MS - 1000,
            "the ticket of alice@REALM has expired",
        ),
        (|it| it.starts_ms = NOW_MS + SKEW_MS + 1000, "not valid yet"),
        (|it| it.flags = [1, 0, 0, 0], "not valid yet"),
        (
            |it| it.authenticator_ms = NOW_MS - SKEW_MS - 1000,
            "differs by 300 seconds",
        ),
        (
            |it| it.authenticator_ms = NOW_MS + SKEW_MS + 1000,
            "differs by -301 seconds",
        ),
        (|it| it.has_addresses = true, "restricted to addresses"),
        (|it| it.checksum_type = 16, "not a GSS-API authenticator"),
        (|it| it.owner = "al\nice", "authenticator for al\\nice@REALM"),
    ];
    for (spoil, part) in cases {
        let mut forged = Forged::default();
        spoil(&mut forged);
        let why = forged.read().err().map(|why| why.to_string()).unwrap_or_default();
        assert!(why.contains(part), "{part}: {why}");
    }
}

#[test]
fn the_reply_proves_that_the_ticket_could_be_read() {
    let login = Forged::default().read().unwrap_or_else(|why| panic!("{why}"));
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
        // Some unencrypted bytes are not validated, so a modified message may still be accepted, but never for another
        // client.
        if let Ok(login) = Login::read(&message, &keytab(), NOW_MS, SKEW_MS) {
            prop_assert_eq!(login.client.to_string(), "alice@REALM");
        }
    }

    #[test]
    fn any_bytes_are_refused(message in prop::collection::vec(any::<u8>(), 0..200)) {
        prop_assert!(Login::read(&message, &keytab(), NOW_MS, SKEW_MS).is_err());
    }
}
