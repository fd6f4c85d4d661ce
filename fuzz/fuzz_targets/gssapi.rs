//! Fuzzes GSSAPI tokens from clients: without a ticket, with an invalidly encrypted ticket, and with a valid session
//! key.
#![no_main]

use der::Encode;
use der::asn1::{BitStringRef, OctetStringRef};
use libfuzzer_sys::fuzz_target;
use ottla_security::kerberos::ap_exchange::ApReplyRandom;
use ottla_security::kerberos::cipher::{Cipher, Key};
use ottla_security::kerberos::keytab::Keytab;
use ottla_security::kerberos::messages::{
    ApRequest, Application, EncryptedData, PrincipalName, REQUEST, Text, Ticket, wrap_token,
};
use ottla_security::kerberos::replay_cache::ReplayCache;
use ottla_security::sasl::gssapi::{Context, Service};

const RANDOM: ApReplyRandom = ApReplyRandom {
    key: [5; 32],
    confounder: [6; 16],
    sequence: 7,
};

/// Returns a keytab with one key for k@R.
fn keytab() -> Vec<u8> {
    let mut entry = b"\0\x01\0\x01R\0\x01k\0\0\0\x01\0\0\0\0\x01\0\x12\0\x20".to_vec();
    entry.extend([7; 32]);
    [&b"\x05\x02"[..], &(entry.len() as i32).to_be_bytes(), &entry].concat()
}

/// Returns an AP-REQ whose ticket and authenticator have these contents.
fn request(ticket: &[u8], authenticator: &[u8]) -> der::Result<Vec<u8>> {
    let key = Key::new(Cipher::Aes256Sha1, &[7; 32]).ok_or(der::ErrorKind::Failed)?;
    let [ticket, authenticator] =
        [(2, ticket), (11, authenticator)].map(|(usage, text)| key.encrypt(usage, &[1; 16], text));
    let encrypted = |message| {
        Ok::<_, der::Error>(EncryptedData {
            cipher: 18,
            key_version: None,
            message: OctetStringRef::new(message)?,
        })
    };
    let ticket = Ticket {
        version: 5,
        realm: Text(b"R"),
        service: PrincipalName {
            kind: 1,
            parts: vec![Text(b"k")],
        },
        enc_part: encrypted(&ticket)?,
    };
    let request = ApRequest {
        version: 5,
        kind: 14,
        options: BitStringRef::from_bytes(&[0; 4])?,
        ticket: Application(ticket),
        authenticator: encrypted(&authenticator)?,
    };
    wrap_token(REQUEST, &Application::<14, _>(request).to_der()?)
}

fuzz_target!(|data: &[u8]| {
    let _ = Keytab::parse(data, "k@R");
    let Ok(keytab) = Keytab::parse(&keytab(), "k@R") else {
        panic!("the keytab is good");
    };
    let service = Service {
        keytab: &keytab,
        replays: &ReplayCache::default(),
        now_ms: 1_800_000_000_000,
        skew_ms: 300_000,
    };
    assert!(Context::accept(data, &service, &RANDOM).is_err());
    let (ticket, authenticator) = data.split_at(data.len() / 2);
    let Ok(token) = request(ticket, authenticator) else {
        panic!("the request is well formed for any ciphertext");
    };
    if let Ok((context, _)) = Context::accept(&token, &service, &RANDOM) {
        let _ = context.offer();
        let _ = context.finish(data);
    }
});
