//! Fuzzes GSSAPI tokens from clients: without a ticket, with an invalidly encrypted ticket, and
//! with a valid session key.
#![no_main]

use std::sync::LazyLock;

use der::Encode;
use der::asn1::{BitStringRef, OctetStringRef};
use libfuzzer_sys::fuzz_target;
use ottla_security::kerberos::Principal;
use ottla_security::kerberos::ap_exchange::ApReplyRandom;
use ottla_security::kerberos::cipher::{Cipher, Key};
use ottla_security::kerberos::keytab::Keytab;
use ottla_security::kerberos::messages::{
    ApRequest, Application, EncryptedData, PrincipalName, REQUEST, Text, Ticket, unwrap_token,
    wrap_token,
};
use ottla_security::kerberos::replay_cache::ReplayCache;
use ottla_security::kerberos::rules::Rules;
use ottla_security::sasl::gssapi::{Context, Service};

#[path = "../changes.rs"]
mod changes;

use changes::{changed, changed_der, element};

/// The time of the service.
const NOW: &[u8] = b"\x18\x0f20270115080000Z";
const SEQUENCE: u8 = 0x30;
/// A token with the choice of a security layer, and a signature of the right length.
const CHOICE: &[u8] = b"\x05\x04\x04\xff\0\x0c\0\0\0\0\0\0\0\0\0\x07\x01\0\0\0signature123";

const RANDOM: ApReplyRandom = ApReplyRandom {
    key: [5; 32],
    confounder: [6; 16],
    sequence: 7,
};

static RULES: LazyLock<Rules> = LazyLock::new(|| {
    let rules = ["RULE:[2:$1/$2@$0](a.*@R)s/(.)@.*/$1/g/L", "DEFAULT"].map(str::to_owned);
    Rules::parse(&rules, "R".to_owned()).unwrap()
});

/// Returns a keytab with one key for k@R.
fn keytab() -> Vec<u8> {
    let mut entry = b"\0\x01\0\x01R\0\x01k\0\0\0\x01\0\0\0\0\x01\0\x12\0\x20".to_vec();
    entry.extend([7; 32]);
    [
        &b"\x05\x02"[..],
        &(entry.len() as i32).to_be_bytes(),
        &entry,
    ]
    .concat()
}

/// Encodes a sequence whose fields have these context tags.
fn fields(fields: &[(u8, &[u8])]) -> Vec<u8> {
    let fields = fields
        .iter()
        .flat_map(|(tag, value)| element(0xa0 | tag, &[value]));
    element(SEQUENCE, &[&Vec::from_iter(fields)])
}

/// Returns the contents of a valid ticket and of its authenticator, for the client a/h@R.
fn valid_contents() -> [Vec<u8>; 2] {
    let realm = b"\x1b\x01R";
    let client = fields(&[(0, b"\x02\x01\x01"), (1, b"\x30\x06\x1b\x01a\x1b\x01h")]);
    let key = fields(&[(0, b"\x02\x01\x12"), (1, &element(0x04, &[&[7; 32]]))]);
    let ticket = fields(&[
        (0, b"\x03\x05\0\0\0\0\0"),
        (1, &key),
        (2, realm),
        (3, &client),
        (4, b"\x30\0"),
        (5, NOW),
        (6, NOW),
        (7, b"\x18\x0f20270116080000Z"),
    ]);

    // The size of the channel bindings, the bindings, and the flag for mutual authentication.
    let flags = element(0x04, &[&[16, 0, 0, 0], &[0; 16], &[2, 0, 0, 0]]);
    let checksum = fields(&[(0, b"\x02\x03\0\x80\x03"), (1, &flags)]);
    let authenticator = fields(&[
        (0, b"\x02\x01\x05"),
        (1, realm),
        (2, &client),
        (3, &checksum),
        (4, b"\x02\x01\x01"),
        (5, NOW),
        (6, &key),
        (7, b"\x02\x01\x07"),
    ]);
    [element(0x63, &[&ticket]), element(0x62, &[&authenticator])]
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

    let [form, input @ ..] = data else { return };
    let [ticket, authenticator] = valid_contents();
    let token = match form % 4 {
        0 => request(&changed_der(&ticket, input), &authenticator),
        1 => request(&ticket, &changed_der(&authenticator, input)),
        2 => {
            let valid = request(&ticket, &authenticator).unwrap();
            wrap_token(
                REQUEST,
                &changed_der(unwrap_token(&valid, REQUEST).unwrap(), input),
            )
        }
        _ => request(&ticket, &authenticator),
    };

    match Context::accept(&token.unwrap(), &service, &RANDOM) {
        Ok((context, _)) => {
            let _ = context.offer();
            assert!(context.finish(&changed(CHOICE, input)).is_err());
        }
        Err(error) => assert!(form % 4 != 3, "the unchanged token is rejected: {error}"),
    }
    map_name(input);
});

fn map_name(input: &[u8]) {
    let text = |name: &[u8]| String::from_utf8_lossy(&changed(name, input)).into_owned();
    let principal = Principal {
        parts: vec![text(b"alice"), text(b"host")],
        realm: "R".to_owned(),
    };
    let _ = RULES.short_name(&principal);
}
