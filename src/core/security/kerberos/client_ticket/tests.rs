//! Tests of the Kerberos client, with a simulated key distribution center and this crate's server code.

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
    TicketRequest::start_request(client, &service, &own_keytab(), NOW_MS + 250, NONCE, &[1; 16]).unwrap()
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
    let (context, reply) = Context::accept(&token, &service, &fresh).unwrap_or_else(|why| panic!("{why}"));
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
    assert_eq!(read(&as_reply(&aes256([9; 32]), NONCE)), Some(TicketError::Key));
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
    let refused = read(&Application::<30, _>(error).to_der().unwrap()).map(|doubt| doubt.to_string());
    assert!(refused.is_some_and(|why| why.contains("unknown service principal (error 7)")));
}
