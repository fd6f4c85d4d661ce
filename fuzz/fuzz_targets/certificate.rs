//! Fuzzes the certificate chains of unauthenticated peers: a changed certificate is never accepted,
//! and nothing panics.
#![no_main]

use std::fs;
use std::path::Path;
use std::sync::LazyLock;
use std::time::Duration;

use libfuzzer_sys::fuzz_target;
use ottla_security::tls::certificate::{Certificate, common_name_matches, subject};
use ottla_security::tls::principals::Rules;
use ottla_security::tls::store::Store;
use ottla_security::tls::{Trust, check_name};
use rustls::DigitallySignedStruct;
use rustls::internal::msgs::codec::Codec;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;

#[path = "../changes.rs"]
mod changes;

const NOW: UnixTime = UnixTime::since_unix_epoch(Duration::from_secs(2_000_000_000));
/// RSA with PKCS #1 and PSS, ECDSA, and Ed25519.
const SIGNATURE_SCHEMES: [u16; 6] = [0x0201, 0x0401, 0x0804, 0x0806, 0x0403, 0x0807];

struct Fixture {
    trust: Trust,
    rules: Rules,
    /// The chains of the unit tests, with each kind of extension and key. Some are valid.
    chains: Vec<Vec<CertificateDer<'static>>>,
}

static FIXTURE: LazyLock<Fixture> = LazyLock::new(|| {
    // The tests compile this file as a part of the package above `fuzz`.
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut folders = package
        .ancestors()
        .map(|root| root.join("tests/golden/tls/chains"));
    let folder = folders.find(|folder| folder.exists()).unwrap();
    let read = |name: &str| fs::read_to_string(folder.join(name)).unwrap();

    let verdicts = read("verdicts.txt");
    let names = verdicts.lines().filter_map(|line| line.split(' ').next());
    let chains = names.map(|name| {
        let pem = read(&format!("{name}.pem"));
        CertificateDer::pem_slice_iter(pem.as_bytes())
            .map(Result::unwrap)
            .collect()
    });

    Fixture {
        trust: Trust::new(&Store::trusted_from_pem(&read("roots.pem")).unwrap(), true).unwrap(),
        rules: Rules::parse("RULE:^CN=(.*?),(.*)$/$1@$2/L,RULE:^CN=(.)(.*)$/$2$1/U,DEFAULT")
            .unwrap(),
        chains: chains.collect(),
    }
});

fuzz_target!(|data: &[u8]| {
    let [chain, position, form, input @ ..] = data else {
        return;
    };
    let original = &FIXTURE.chains[usize::from(*chain) % FIXTURE.chains.len()];
    let position = usize::from(*position) % original.len();
    let der = match form % 8 {
        0 => input.to_vec(),
        1 => changes::changed(&original[position], input),
        _ => changes::changed_der(&original[position], input),
    };
    let mut chain = original.clone();
    chain[position] = der.into();

    read_names(&chain[position]);
    check_handshake_signature(&chain[position], *form / 8);
    if FIXTURE
        .trust
        .verify_client_cert(&chain[0], &chain[1..], NOW)
        .is_ok()
    {
        // The signature does not cover the outer tags, or bytes after the certificate.
        assert_eq!(
            Certificate::read(&chain[0]),
            Certificate::read(&original[0])
        );
        assert!(
            FIXTURE
                .trust
                .verify_client_cert(&original[0], &original[1..], NOW)
                .is_ok(),
            "a change has made an invalid chain valid"
        );
    }
});

fn read_names(certificate: &CertificateDer<'_>) {
    let _ = Certificate::read(certificate);
    if let Ok(subject) = subject(certificate) {
        let _ = FIXTURE.rules.name(&subject);
    }

    for host in ["localhost", "127.0.0.1"] {
        let host = ServerName::try_from(host).unwrap();
        let _ = check_name(certificate, &host);
        let _ = common_name_matches(certificate, &host);
    }
}

fn check_handshake_signature(certificate: &CertificateDer<'_>, choice: u8) {
    let scheme = SIGNATURE_SCHEMES[usize::from(choice / 2) % SIGNATURE_SCHEMES.len()];
    // The sizes of signatures with keys of 1,024 and 2,048 bits.
    let len: u16 = 128 << (choice & 1);
    let encoded = [
        &scheme.to_be_bytes()[..],
        &len.to_be_bytes(),
        &vec![1; len.into()],
    ]
    .concat();
    let signature = DigitallySignedStruct::read_bytes(&encoded).unwrap();

    let trust = &FIXTURE.trust;
    assert!(
        trust
            .verify_tls12_signature(b"message", certificate, &signature)
            .is_err()
    );
    assert!(
        trust
            .verify_tls13_signature(b"message", certificate, &signature)
            .is_err()
    );
}
