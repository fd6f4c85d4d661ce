//! Handshakes with the certificate chains of `tests/golden/tls/chains`, compared with the verdicts
//! of Java 17.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ottla_config::tls::{ClientAuth, StoreLocation, TlsSettings, TlsVersion};
use ottla_config::{SettingError, TlsClientSettings};
use rustls::pki_types::{ServerName, UnixTime};
use rustls::time_provider::TimeProvider;
use rustls::{ClientConnection, Connection, ServerConnection};

use super::legacy_rsa::ShortKey;
use super::profile::Side;
use super::store::Store;
use super::trust::Trust;
use super::{Identity, client, legacy_rsa};

/// A time at which only the certificates with "expired" in their name have expired.
const NOW: UnixTime = UnixTime::since_unix_epoch(Duration::from_secs(2_000_000_000));

#[derive(Debug)]
struct FixedTime;

impl TimeProvider for FixedTime {
    fn current_time(&self) -> Option<UnixTime> {
        Some(NOW)
    }
}

fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../../tests/golden/tls/chains")
        .join(name)
}

fn text(name: &str) -> String {
    fs::read_to_string(path(name)).expect(name)
}

fn keystore(name: &str) -> StoreLocation {
    StoreLocation::Text {
        certificates: text(&format!("{name}.pem")),
        key: fs::read_to_string(path(&format!("{name}.key"))).unwrap_or_else(|_| text("leaf.key")),
    }
}

fn identity(keystore: StoreLocation, version: TlsVersion) -> Result<Identity, SettingError> {
    let settings = TlsSettings {
        keystore,
        key_password: None,
        revocation_lists: None,
        truststore: Some(StoreLocation::Pem(path("roots.pem"))),
        client_auth: ClientAuth::Required,
        versions: vec![version],
        cipher_suites: Vec::new(),
        principal_rules: "DEFAULT".to_owned(),
        allows_dn_changes: false,
        allows_san_changes: false,
    };
    Identity::load(&settings, &|path| fs::read(path))
}

/// Connects a client and a server that have these chains.
fn handshake(
    client: &str,
    server: &str,
    host: &'static str,
    version: TlsVersion,
) -> Result<(), String> {
    let settings = TlsClientSettings {
        keystore: Some(keystore(client)),
        key_password: None,
        revocation_lists: None,
        truststore: Some(StoreLocation::Pem(path("roots.pem"))),
        versions: vec![version],
        cipher_suites: Vec::new(),
        checks_names: true,
    };
    let loaded = client::ClientIdentity::load(&settings, &|path| fs::read(path));
    let mut client = Arc::unwrap_or_clone(loaded.map_err(|error| error.to_string())?.config());

    let server = identity(keystore(server), version).map_err(|error| error.to_string())?;
    let mut server = rustls::ServerConfig::clone(server.server());
    client.time_provider = Arc::new(FixedTime);
    server.time_provider = Arc::new(FixedTime);

    let host = ServerName::try_from(host).expect("a name");
    let mut from =
        Connection::from(ClientConnection::new(Arc::new(client), host).expect("a client"));
    let mut to = Connection::from(ServerConnection::new(Arc::new(server)).expect("a server"));

    // The two sides take turns until one of them has nothing to send.
    while from.wants_write() {
        let mut bytes = Vec::new();
        while from.write_tls(&mut bytes).expect("written") > 0 {}
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            to.read_tls(&mut rest).expect("read");
            to.process_new_packets()
                .map_err(|error| error.to_string())?;
        }
        std::mem::swap(&mut from, &mut to);
    }

    assert!(!from.is_handshaking() && !to.is_handshaking());
    Ok(())
}

#[test]
fn chains_are_accepted_exactly_if_java_accepts_them() {
    let verdicts = text("verdicts.txt");
    assert!(verdicts.lines().count() > 30);

    for line in verdicts.lines() {
        let words: Vec<&str> = line.split(' ').collect();
        for version in [TlsVersion::Tls12, TlsVersion::Tls13] {
            for (side, client, server) in [("client", words[0], "v3"), ("server", "v3", words[0])] {
                let result = handshake(client, server, "localhost", version);
                assert_eq!(
                    result.is_ok(),
                    words.contains(&side),
                    "{line}: {side}, {version:?}: {result:?}"
                );
            }
        }
    }
}

#[test]
fn the_host_name_is_checked_in_every_version_of_certificates() {
    for server in ["v1", "v3", "ca-flag"] {
        for host in ["example.org", "127.0.0.1"] {
            let refusal = handshake("v3", server, host, TlsVersion::Tls13).expect_err(server);
            assert!(refusal.contains("not valid for name"), "{refusal}");
        }
    }
}

#[test]
fn errors_name_the_certificate_and_the_reason() {
    for (client, expected) in [
        ("md5", r#""CN=localhost" is signed with MD5"#),
        ("rsa-512", r#""CN=localhost" has an RSA key of 512 bits"#),
        ("root-512", r#""CN=root-512" has an RSA key of 512 bits"#),
        (
            "intermediate-v1",
            r#""CN=intermediate-v1" is not that of a certificate authority"#,
        ),
    ] {
        let refusal = handshake(client, "v3", "localhost", TlsVersion::Tls13).expect_err(client);
        assert!(refusal.contains(expected), "{refusal}");
    }

    let warnings = identity(keystore("v3"), TlsVersion::Tls13)
        .expect("an identity")
        .warnings();
    assert!(
        matches!(&warnings[..], [warning] if warning.contains("root-512")),
        "{warnings:?}"
    );
}

#[test]
fn a_certificate_of_version_1_must_belong_to_the_key() {
    let store = StoreLocation::Text {
        certificates: text("v1.pem"),
        key: text("rsa-1024.key"),
    };
    let refusal = identity(store, TlsVersion::Tls13).err().expect("a refusal");
    assert!(
        refusal.problem.contains("belongs to another key"),
        "{refusal}"
    );
}

#[test]
fn no_byte_of_a_certificate_can_be_changed() {
    let store = |name| Store::trusted_from_pem(&text(name)).expect(name);
    let trust = Trust::new(&store("roots.pem"), true).expect("certificates");
    let original = store("v3.pem").trusted.remove(0).1;

    // The signature does not cover the tag and the length of the outer sequence, which have four
    // bytes.
    for at in 4..original.len() {
        let mut changed = original.to_vec();
        changed[at] ^= 1;
        let checked = trust.check_chain(&[changed.into()], Side::Client, NOW);
        assert!(checked.is_err(), "{at}");
    }
}

#[test]
fn signatures_of_short_keys_are_verified() {
    use rustls::SignatureScheme::{RSA_PKCS1_SHA256, RSA_PSS_SHA256};
    use rustls::sign::SigningKey as _;

    let entry =
        Store::from_pem(&text("rsa-1024.pem"), &text("rsa-1024.key"), None).expect("a store");
    let entry = &entry.keys[0];
    let certificate =
        super::certificate::EncodedCertificate::read(&entry.chain[0]).expect("a certificate");
    let public_key = super::profile::rsa_key(&certificate).expect("an RSA key");

    for scheme in [RSA_PSS_SHA256, RSA_PKCS1_SHA256] {
        let signer = ShortKey::read(&entry.key).and_then(|key| key.choose_scheme(&[scheme]));
        let signature = signer
            .expect("a signer")
            .sign(b"message")
            .expect("a signature");

        assert!(legacy_rsa::is_valid(
            scheme, public_key, b"message", &signature
        ));
        assert!(!legacy_rsa::is_valid(
            scheme, public_key, b"another", &signature
        ));
    }
}

#[test]
fn the_chain_of_a_client_must_fit_into_a_handshake_message_of_java() {
    let mut parameters = rcgen::CertificateParams::default();
    parameters.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let root = rcgen::CertifiedIssuer::self_signed(parameters, rcgen::KeyPair::generate().unwrap())
        .unwrap();
    let trust = Trust::new(&Store::trusted_from_pem(&root.pem()).unwrap(), true).unwrap();

    for (padding, expected) in [(32_000, true), (33_000, false)] {
        let mut parameters = rcgen::CertificateParams::default();
        parameters
            .distinguished_name
            .push(rcgen::DnType::CommonName, "client");
        parameters.custom_extensions = vec![rcgen::CustomExtension::from_oid_content(
            &[1, 2, 3, 4],
            vec![0; padding],
        )];
        let client = parameters
            .signed_by(&rcgen::KeyPair::generate().unwrap(), &root)
            .unwrap();

        let checked = trust.check_chain(std::slice::from_ref(client.der()), Side::Client, NOW);
        assert_eq!(checked.is_ok(), expected, "{padding}: {checked:?}");
    }
}
