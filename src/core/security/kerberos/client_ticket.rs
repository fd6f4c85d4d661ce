//! Tickets for connections of this node to other services. They are requested directly from the key
//! distribution center with the keytab (RFC 4120, section 3.1), without a ticket-granting ticket.
//! Only services in the same realm are supported.
//!
//! A connection takes these steps:
//!
//! 1. `TicketRequest` asks the key distribution center for a ticket (*AS-REQ*). The response
//!    (*AS-REP*) has the ticket and its *session key*, which is encrypted with a key from the
//!    *keytab*, the file with the keys of this node.
//! 2. `ClientTicket` presents the ticket to the service (*AP-REQ*), with an *authenticator*: the
//!    name of this node and the time, encrypted with the session key.
//! 3. `PendingAuthentication` checks the response (*AP-REP*), which proves the identity of the
//!    service.
//!
//! Each encryption needs a *confounder*, a random block that is put before the plaintext.

use std::time::Duration;

use der::asn1::{BitStringRef, GeneralizedTime, OctetStringRef};
use der::{Decode, Encode};
use thiserror::Error;

use super::Principal;
use super::ap_exchange::{
    GSS_C_MUTUAL_FLAG, GSS_CHECKSUM_FLAGS, GSS_CHECKSUM_TYPE, KEY_USAGE_AP_REP,
    KEY_USAGE_AUTHENTICATOR, KRB_AP_REQ, unix_ms,
};
use super::cipher::{BLOCK_BYTES, Cipher, Key};
use super::keytab::Keytab;
use super::messages::{
    self, ApRequest, Application, AsRequest, AsRequestBody, Authenticator, EncKdcRepPart,
    EncryptedData, PreAuthentication, PrincipalName, REPLY, REQUEST, TaggedApReply,
    TaggedApRequest, TaggedAsReply, TaggedAsRequest, TaggedAuthenticator, TaggedEncApRepPart,
    TaggedEncAsRepPart, TaggedEncTgsRepPart, TaggedKdcError, Text, TimeStamp, Typed, unwrap_token,
    wrap_token,
};

/// Key usage numbers (RFC 4120, section 7.5.1).
const KEY_USAGE_PA_ENC_TIMESTAMP: u32 = 1;
const KEY_USAGE_AS_REP: u32 = 3;

/// Message type of an AS-REQ.
const KRB_AS_REQ: i32 = 10;
/// Type of the pre-authentication with an encrypted timestamp.
const PA_ENC_TIMESTAMP: i32 = 2;
/// Option of the AP-REQ that requests mutual authentication.
const OPTION_MUTUAL_REQUIRED: [u8; 4] = [0x20, 0, 0, 0];
/// GSS-API flag that requests integrity protection.
const GSS_C_INTEG_FLAG: u8 = 32;
/// Size of the channel bindings in the GSS-API checksum.
const CHANNEL_BINDINGS_BYTES: u8 = 16;

const REQUESTED_LIFETIME_MS: i64 = 24 * 3600 * 1000;

/// Reason for a failed ticket request, or for rejecting the response of a service.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum TicketError {
    #[error("invalid response from the key distribution center")]
    Message,
    #[error("the key distribution center returned an error: {0}")]
    Refused(String),
    #[error("the keytab has no key for the response of the key distribution center")]
    Key,
    #[error("the service did not prove its identity")]
    Service,
    #[error("the service requires a SASL security layer, which Kafka does not support")]
    Layer,
}

impl From<der::Error> for TicketError {
    fn from(_: der::Error) -> Self {
        Self::Message
    }
}

/// A request sent to the key distribution center.
pub struct TicketRequest {
    client: Principal,
    nonce: u32,
}

/// A ticket of this node for one service.
pub struct ClientTicket {
    client: Principal,
    /// The encoded ticket, which only the service can decrypt.
    ticket: Vec<u8>,
    session_key: Key,
    /// Expiry of the ticket in milliseconds since 1970.
    pub ends_ms: i64,
}

/// A Kerberos authentication that waits for the AP-REP of the service.
pub struct PendingAuthentication {
    session_key: Key,
    /// Time of the authenticator, which the AP-REP must repeat together with `microseconds`.
    time: GeneralizedTime,
    microseconds: i32,
}

impl TicketRequest {
    /// Creates the request for a ticket of `client` for `service`.
    pub fn start_request(
        client: Principal,
        service: &Principal,
        keytab: &Keytab,
        now_ms: i64,
        nonce: u32,
        confounder: &[u8; BLOCK_BYTES],
    ) -> Result<(Self, Vec<u8>), TicketError> {
        let keys = keytab.newest();
        let key = *keys.first().ok_or(TicketError::Key)?;

        // Pre-authentication: the encrypted current time proves that this node has the key.
        let (time, microseconds) = split_time(now_ms)?;
        let timestamp = TimeStamp { time, microseconds }.to_der()?;
        let ciphertext = key.encrypt(KEY_USAGE_PA_ENC_TIMESTAMP, confounder, &timestamp);
        let enc_timestamp = EncryptedData {
            cipher: key.cipher().number(),
            key_version: None,
            message: OctetStringRef::new(&ciphertext)?,
        };
        let enc_timestamp = enc_timestamp.to_der()?;

        let request = AsRequest {
            version: messages::VERSION,
            kind: KRB_AS_REQ,
            padata: vec![PreAuthentication {
                kind: PA_ENC_TIMESTAMP,
                value: OctetStringRef::new(&enc_timestamp)?,
            }],
            body: AsRequestBody {
                options: BitStringRef::from_bytes(&[0; 4])?,
                client: PrincipalName::of(&client),
                realm: Text(client.realm.as_bytes()),
                service: PrincipalName::of(service),
                till: time_of(now_ms.saturating_add(REQUESTED_LIFETIME_MS))?,
                nonce,
                ciphers: keys.iter().map(|key| key.cipher().number()).collect(),
            },
        };
        let request: TaggedAsRequest<'_> = Application(request);
        let message = request.to_der()?;

        Ok((Self { client, nonce }, message))
    }

    /// Reads the response of the key distribution center to this request.
    pub fn read(self, response: &[u8], keytab: &Keytab) -> Result<ClientTicket, TicketError> {
        if let Ok(Application(error)) = TaggedKdcError::from_der(response) {
            return Err(TicketError::Refused(error.describe()));
        }
        let Application(reply) = TaggedAsReply::from_der(response)?;

        let encrypted = reply.enc_part;
        let cipher = Cipher::from_number(encrypted.cipher).ok_or(TicketError::Key)?;
        let plaintext = keytab
            .keys(cipher, encrypted.key_version)
            .find_map(|key| key.decrypt(KEY_USAGE_AS_REP, encrypted.message.as_bytes()))
            .ok_or(TicketError::Key)?;

        // The nonce shows that the response is not a replay of an earlier one. Only its 32 bits are
        // compared, so that it does not matter whether the response encodes them as a signed
        // number.
        let part = decode_reply_part(&plaintext)?;
        if part.nonce as u32 != self.nonce {
            return Err(TicketError::Message);
        }

        let session_cipher = Cipher::from_number(part.key.kind).ok_or(TicketError::Key)?;
        let session_key =
            Key::new(session_cipher, part.key.bytes.as_bytes()).ok_or(TicketError::Message)?;

        Ok(ClientTicket {
            client: self.client,
            ticket: reply.ticket.to_der()?,
            session_key,
            ends_ms: unix_ms(&part.end_time),
        })
    }
}

/// Decodes the decrypted part of an AS-REP. Some key distribution centers give it the tag that
/// belongs to responses of the ticket-granting service (TGS), which have the same fields.
fn decode_reply_part(plaintext: &[u8]) -> der::Result<EncKdcRepPart<'_>> {
    if let Ok(Application(part)) = TaggedEncAsRepPart::from_der(plaintext) {
        return Ok(part);
    }

    let Application(part) = TaggedEncTgsRepPart::from_der(plaintext)?;
    Ok(part)
}

impl ClientTicket {
    /// Returns the first token of an authentication, which contains the ticket.
    pub fn create_ap_request(
        &self,
        now_ms: i64,
        sequence: u32,
        confounder: &[u8; BLOCK_BYTES],
    ) -> Result<(PendingAuthentication, Vec<u8>), TicketError> {
        let (time, microseconds) = split_time(now_ms)?;

        // GSS-API uses the checksum field for data: the length of the channel bindings (4 bytes),
        // the bindings (16), and the flags (4). The numbers are little-endian and fit into their
        // first byte. The bindings stay zero, which means that there are none.
        let mut checksum = [0; GSS_CHECKSUM_FLAGS.end];
        checksum[0] = CHANNEL_BINDINGS_BYTES;
        checksum[GSS_CHECKSUM_FLAGS.start] = GSS_C_MUTUAL_FLAG | GSS_C_INTEG_FLAG;

        let authenticator = Authenticator {
            version: messages::VERSION,
            realm: Text(self.client.realm.as_bytes()),
            client: PrincipalName::of(&self.client),
            checksum: Some(Typed {
                kind: GSS_CHECKSUM_TYPE,
                bytes: OctetStringRef::new(&checksum)?,
            }),
            microseconds,
            time,
            subkey: None,
            sequence: Some(i64::from(sequence)),
            authorization: None,
        };
        let authenticator: TaggedAuthenticator<'_> = Application(authenticator);
        let plaintext = authenticator.to_der()?;
        let ciphertext = self
            .session_key
            .encrypt(KEY_USAGE_AUTHENTICATOR, confounder, &plaintext);

        let request: TaggedApRequest<'_> = Application(ApRequest {
            version: messages::VERSION,
            kind: KRB_AP_REQ,
            options: BitStringRef::from_bytes(&OPTION_MUTUAL_REQUIRED)?,
            ticket: Application::from_der(&self.ticket)?,
            authenticator: EncryptedData {
                cipher: self.session_key.cipher().number(),
                key_version: None,
                message: OctetStringRef::new(&ciphertext)?,
            },
        });
        let token = wrap_token(REQUEST, &request.to_der()?)?;

        let pending = PendingAuthentication {
            session_key: self.session_key.clone(),
            time,
            microseconds,
        };
        Ok((pending, token))
    }
}

impl PendingAuthentication {
    /// Checks the AP-REP. Returns the key for further messages, and whether the service chose this
    /// key.
    pub fn check(self, token: &[u8]) -> Result<(Key, bool), TicketError> {
        let message = unwrap_token(token, REPLY)?;
        let Application(reply) = TaggedApReply::from_der(message)?;

        // Only the real service can take the session key from the ticket and encrypt the time of
        // the authenticator with it.
        let plaintext = self
            .session_key
            .decrypt(KEY_USAGE_AP_REP, reply.enc_part.message.as_bytes())
            .ok_or(TicketError::Service)?;
        let Application(part) = TaggedEncApRepPart::from_der(&plaintext)?;
        if part.time != self.time || part.microseconds != self.microseconds {
            return Err(TicketError::Service);
        }

        let Some(subkey) = part.subkey else {
            return Ok((self.session_key, false));
        };
        let cipher = Cipher::from_number(subkey.kind).ok_or(TicketError::Message)?;
        let key = Key::new(cipher, subkey.bytes.as_bytes()).ok_or(TicketError::Message)?;
        Ok((key, true))
    }
}

/// Splits the time into seconds and microseconds.
fn split_time(now_ms: i64) -> der::Result<(GeneralizedTime, i32)> {
    let microseconds = i32::try_from(now_ms.rem_euclid(1000) * 1000).unwrap_or(0);
    Ok((time_of(now_ms)?, microseconds))
}

/// Converts a time to whole seconds, because Kerberos allows no fractions in this type.
fn time_of(ms: i64) -> der::Result<GeneralizedTime> {
    let seconds = u64::try_from(ms / 1000).unwrap_or(0);
    GeneralizedTime::from_unix_duration(Duration::from_secs(seconds))
}

#[cfg(test)]
mod tests {
    //! Tests of the Kerberos client, with a simulated key distribution center and this crate's
    //! server code.

    use der::asn1::AnyRef;

    use super::*;
    use crate::kerberos::ap_exchange::ApReplyRandom;
    use crate::kerberos::ap_exchange::tests::{
        Forged, NOW_MS, SESSION_KEY, SKEW_MS, aes256, keytab, name, octets, text, time,
    };
    use crate::kerberos::keytab::tests::entry;
    use crate::kerberos::messages::{AsReply, KdcError};
    use crate::kerberos::replay_cache::ReplayCache;
    use crate::sasl::gssapi::{Context, Service, choose};

    const OWN_KEY: [u8; 32] = [3; 32];
    const NONCE: u32 = 0x7000_0000;

    fn own_keytab() -> Keytab {
        let entries = [
            (1, 18, vec![0; 32]),
            (2, 18, OWN_KEY.to_vec()),
            (2, 17, vec![4; 16]),
        ];
        let entries = entries.map(|(version, kind, key)| entry("alice@REALM", version, kind, &key));
        Keytab::parse(&[&[5, 2], &entries.concat()[..]].concat(), "alice@REALM").unwrap()
    }

    fn start_request() -> (TicketRequest, Vec<u8>) {
        let client = Principal::parse("alice@REALM").unwrap();
        let service = Principal::parse("kafka/host@REALM").unwrap();
        TicketRequest::start_request(
            client,
            &service,
            &own_keytab(),
            NOW_MS + 250,
            NONCE,
            &[1; 16],
        )
        .unwrap()
    }

    /// Returns the response of a key distribution center, encrypted with `key`.
    fn as_reply(key: &Key, nonce: u32) -> Vec<u8> {
        let nothing = AnyRef::from_der(&[0x30, 0]).unwrap();
        let part = EncKdcRepPart {
            key: Typed {
                kind: 18,
                bytes: octets(&SESSION_KEY),
            },
            last_requests: nothing,
            nonce: i64::from(nonce),
            key_expires: None,
            flags: BitStringRef::from_bytes(&[0; 4]).unwrap(),
            auth_time: time(NOW_MS),
            start_time: None,
            end_time: time(NOW_MS + 1000),
            renew_till: None,
            realm: text("REALM"),
            service: name("kafka/host"),
            addresses: None,
            padata: None,
        };
        let ciphertext = key.encrypt(
            KEY_USAGE_AS_REP,
            &[2; 16],
            &Application::<25, _>(part).to_der().unwrap(),
        );

        let ticket = Forged::default().ticket();
        let reply = AsReply {
            version: 5,
            kind: 11,
            padata: None,
            realm: text("REALM"),
            client: name("alice"),
            ticket: AnyRef::from_der(&ticket).unwrap(),
            enc_part: EncryptedData {
                cipher: 18,
                key_version: Some(2),
                message: octets(&ciphertext),
            },
        };
        Application::<11, _>(reply).to_der().unwrap()
    }

    #[test]
    fn the_request_contains_pre_authentication() {
        let (_, message) = start_request();
        let request = Application::<10, AsRequest>::from_der(&message).unwrap().0;
        assert_eq!(
            (request.body.nonce, &request.body.ciphers[..]),
            (NONCE, &[18, 17][..])
        );

        let enc_timestamp = EncryptedData::from_der(request.padata[0].value.as_bytes()).unwrap();
        let stamp = aes256(OWN_KEY)
            .decrypt(KEY_USAGE_PA_ENC_TIMESTAMP, enc_timestamp.message.as_bytes())
            .unwrap();
        let stamp = TimeStamp::from_der(&stamp).unwrap();
        assert_eq!((stamp.time, stamp.microseconds), (time(NOW_MS), 250_000));
    }

    /// The client authenticates to this crate's own server code ([`Context`]).
    #[test]
    fn this_node_authenticates_with_its_ticket() {
        let (request, _) = start_request();
        let ticket = request
            .read(&as_reply(&aes256(OWN_KEY), NONCE), &own_keytab())
            .unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(ticket.ends_ms, NOW_MS + 1000);

        let (pending, token) = ticket.create_ap_request(NOW_MS + 1, 9, &[3; 16]).unwrap();
        let service = Service {
            keytab: &keytab(),
            replays: &ReplayCache::default(),
            now_ms: NOW_MS,
            skew_ms: SKEW_MS,
        };
        let fresh = ApReplyRandom {
            key: [5; 32],
            confounder: [6; 16],
            sequence: 7,
        };
        let (context, reply) =
            Context::accept(&token, &service, &fresh).unwrap_or_else(|why| panic!("{why}"));

        let (key, is_acceptor_subkey) = pending.check(&reply.unwrap()).unwrap();
        assert!(is_acceptor_subkey);

        let offer = context.offer();
        assert_eq!(choose(&key, false, 9, &offer), Err(TicketError::Service));
        let choice = choose(&key, is_acceptor_subkey, 9, &offer).unwrap();
        assert_eq!(context.finish(&choice).unwrap().name(), "alice@REALM");
    }

    #[test]
    fn a_response_that_is_not_for_this_request_is_refused() {
        let read = |response: &[u8]| start_request().0.read(response, &own_keytab()).err();
        assert_eq!(
            read(&as_reply(&aes256([9; 32]), NONCE)),
            Some(TicketError::Key)
        );
        assert_eq!(
            read(&as_reply(&aes256(OWN_KEY), NONCE + 1)),
            Some(TicketError::Message)
        );
        assert_eq!(read(b"HTTP/1.1 400"), Some(TicketError::Message));

        let error = KdcError {
            version: 5,
            kind: 30,
            client_time: None,
            client_microseconds: None,
            time: time(NOW_MS),
            microseconds: 0,
            code: 7,
            client_realm: None,
            client: None,
            realm: text("REALM"),
            service: name("kafka/host"),
            text: Some(text("LOOKING_UP_SERVER")),
            data: None,
        };
        let response = Application::<30, _>(error).to_der().unwrap();
        let refused = read(&response).map(|error| error.to_string());
        assert!(refused.is_some_and(|why| why.contains("unknown service principal (error 7)")));
    }
}
