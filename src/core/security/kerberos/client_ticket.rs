//! Tickets for connections of this node to other services. They are requested directly from the key
//! distribution center with the keytab (RFC 4120, section 3.1), without a ticket-granting ticket.
//! Only services in the same realm are supported.

use std::time::Duration;

use der::asn1::{BitStringRef, GeneralizedTime, OctetStringRef};
use der::{Decode, Encode};
use thiserror::Error;

use super::Principal;
use super::ap_exchange::{
    GSS_C_MUTUAL_FLAG, GSS_CHECKSUM_TYPE, KEY_USAGE_AP_REP, KEY_USAGE_AUTHENTICATOR, KRB_AP_REQ,
    unix_ms,
};
use super::cipher::{BLOCK_BYTES, Cipher, Key};
use super::keytab::Keytab;
use super::messages::{
    self, ApReply, ApRequest, Application, AsReply, AsRequest, AsRequestBody, Authenticator,
    EncApRepPart, EncKdcRepPart, EncryptedData, KdcError, PreAuthentication, PrincipalName, REPLY,
    REQUEST, Text, Ticket, TimeStamp, Typed, unwrap_token, wrap_token,
};

/// Key usage numbers (RFC 4120, section 7.5.1).
const KEY_USAGE_PA_ENC_TIMESTAMP: u32 = 1;
const KEY_USAGE_AS_REP: u32 = 3;
const KRB_AS_REQ: i32 = 10;
const PA_ENC_TIMESTAMP: i32 = 2;
/// Option of the AP-REQ that requests mutual authentication.
const OPTION_MUTUAL_REQUIRED: [u8; 4] = [0x20, 0, 0, 0];
/// GSS-API flag that requests integrity protection.
const GSS_C_INTEG_FLAG: u8 = 32;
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

pub struct ClientTicket {
    client: Principal,
    ticket: Vec<u8>,
    key: Key,
    pub ends_ms: i64,
}

/// A Kerberos authentication that waits for the AP-REP of the service.
pub struct PendingAuthentication {
    key: Key,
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
        let (time, microseconds) = split_time(now_ms)?;
        let stamp = TimeStamp { time, microseconds }.to_der()?;
        let stamp = key.encrypt(KEY_USAGE_PA_ENC_TIMESTAMP, confounder, &stamp);
        let enc_timestamp = EncryptedData {
            cipher: key.cipher().number(),
            key_version: None,
            message: OctetStringRef::new(&stamp)?,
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
        let message = Application::<10, _>(request).to_der()?;
        Ok((Self { client, nonce }, message))
    }

    pub fn read(self, response: &[u8], keytab: &Keytab) -> Result<ClientTicket, TicketError> {
        if let Ok(Application(error)) = Application::<30, KdcError>::from_der(response) {
            return Err(TicketError::Refused(error.describe()));
        }
        let reply = Application::<11, AsReply>::from_der(response)?.0;
        let EncryptedData {
            cipher,
            key_version,
            message,
        } = reply.enc_part;
        let cipher = Cipher::from_number(cipher).ok_or(TicketError::Key)?;
        let mut keys = keytab.keys(cipher, key_version);
        let part = keys.find_map(|key| key.decrypt(KEY_USAGE_AS_REP, message.as_bytes()));
        let part = part.ok_or(TicketError::Key)?;
        // Some key distribution centers use the tag of TGS responses (26) in AS responses.
        let part = Application::<25, EncKdcRepPart>::from_der(&part)
            .map(|part| part.0)
            .or_else(|_| Application::<26, EncKdcRepPart>::from_der(&part).map(|part| part.0))?;
        if part.nonce as u32 != self.nonce {
            return Err(TicketError::Message);
        }
        let cipher = Cipher::from_number(part.key.kind).ok_or(TicketError::Key)?;
        Ok(ClientTicket {
            client: self.client,
            ticket: reply.ticket.to_der()?,
            key: Key::new(cipher, part.key.bytes.as_bytes()).ok_or(TicketError::Message)?,
            ends_ms: unix_ms(&part.end_time),
        })
    }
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
        // No channel bindings.
        let mut checksum = [0; 24];
        checksum[0] = 16;
        checksum[20] = GSS_C_MUTUAL_FLAG | GSS_C_INTEG_FLAG;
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
        let authenticator = Application::<2, _>(authenticator).to_der()?;
        let authenticator = self
            .key
            .encrypt(KEY_USAGE_AUTHENTICATOR, confounder, &authenticator);
        let request = ApRequest {
            version: messages::VERSION,
            kind: KRB_AP_REQ,
            options: BitStringRef::from_bytes(&OPTION_MUTUAL_REQUIRED)?,
            ticket: Application::<1, Ticket>::from_der(&self.ticket)?,
            authenticator: EncryptedData {
                cipher: self.key.cipher().number(),
                key_version: None,
                message: OctetStringRef::new(&authenticator)?,
            },
        };
        let token = wrap_token(REQUEST, &Application::<14, _>(request).to_der()?)?;
        let key = self.key.clone();
        let pending = PendingAuthentication {
            key,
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
        let reply = Application::<15, ApReply>::from_der(unwrap_token(token, REPLY)?)?.0;
        let part = self
            .key
            .decrypt(KEY_USAGE_AP_REP, reply.enc_part.message.as_bytes());
        let part = part.ok_or(TicketError::Service)?;
        let part = Application::<27, EncApRepPart>::from_der(&part)?.0;
        if (part.time, part.microseconds) != (self.time, self.microseconds) {
            return Err(TicketError::Service);
        }
        let Some(subkey) = part.subkey else {
            return Ok((self.key, false));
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

    fn ask() -> (TicketRequest, Vec<u8>) {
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
        let (_, message) = ask();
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
    fn with_its_ticket_this_node_is_let_in() {
        let (request, _) = ask();
        let ticket = request
            .read(&as_reply(&aes256(OWN_KEY), NONCE), &own_keytab())
            .unwrap_or_else(|doubt| panic!("{doubt}"));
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
        let read = |response: &[u8]| ask().0.read(response, &own_keytab()).err();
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
        let refused =
            read(&Application::<30, _>(error).to_der().unwrap()).map(|doubt| doubt.to_string());
        assert!(refused.is_some_and(|why| why.contains("unknown service principal (error 7)")));
    }
}
