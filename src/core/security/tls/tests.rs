//! Tests with stores created by keytool and openssl (`tests/golden/tls/make.sh`), Java's notation
//! of names, and replacement of key stores.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ottla_config::tls::{CIPHER_SUITES, ClientAuth, StoreLocation, TlsSettings, TlsVersion};
use rcgen::{CertificateParams, DnType, KeyPair};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};

use super::asn1::fields;
use super::certificate::{Certificate, common_name_matches, distinguished_name};
use super::cryptography;
use super::identity::{Identity, UnmappedName};
use super::loaded_stores::java_name;
use super::store::{Store, StoreError};

/// A time at which the golden certificates are valid.
const NOW: UnixTime = UnixTime::since_unix_epoch(Duration::from_secs(2_000_000_000));

fn golden(name: &str) -> Vec<u8> {
    fs::read(path(name)).expect("a golden file")
}

fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../../tests/golden/tls")
        .join(name)
}

fn text(name: &str) -> String {
    String::from_utf8(golden(name)).expect("text")
}

/// Replaces all occurrences of `from`.
fn replaced(bytes: &[u8], from: &[u8], to: &[u8]) -> Vec<u8> {
    assert_eq!(from.len(), to.len());
    let mut bytes = bytes.to_vec();
    let positions: Vec<usize> = (0..bytes.len())
        .filter(|at| bytes[*at..].starts_with(from))
        .collect();
    assert!(!positions.is_empty());

    for at in positions {
        bytes[at..at + to.len()].copy_from_slice(to);
    }
    bytes
}

/// Returns the only key of a store and the length of its certificate chain.
fn key(store: Result<Store, StoreError>) -> (Vec<u8>, usize) {
    let store = store.expect("a readable store");
    assert_eq!(store.keys.len(), 1);
    (
        store.keys[0].key.secret_der().to_vec(),
        store.keys[0].chain.len(),
    )
}

#[test]
fn every_format_holds_the_same_key() {
    let java = |name, key_password| {
        key(Store::from_java(
            &golden(name),
            Some("secret"),
            key_password,
        ))
    };
    let kafka = java("kafka.p12", None);
    assert_eq!(kafka.1, 2);

    assert!(java("legacy.p12", Some("secret")) == kafka);
    assert!(java("kafka.jks", Some("hidden")) == kafka);
    // The issuer of this certificate is in the store only as a trusted certificate.
    assert!(java("key-password.p12", Some("hidden")) == kafka);

    let pem = text("encrypted.pem");
    assert!(key(Store::from_pem(&pem, &pem, Some("secret"))) == kafka);
    for name in [
        "encrypted-des3.pem",
        "encrypted-pbes1.pem",
        "encrypted-scrypt.pem",
    ] {
        let in_one_line = text(name).replace('\n', " ");
        assert!(
            key(Store::from_pem(&pem, &in_one_line, Some("secret"))) == kafka,
            "{name}"
        );
    }
}

#[test]
fn trusted_certificates_are_found() {
    let ca = Store::trusted_from_pem(&text("ca.pem")).expect("PEM");
    for (name, password) in [
        ("trust.jks", Some("secret")),
        ("trust.jks", None),
        ("trust.p12", Some("secret")),
        ("key-password.p12", None),
    ] {
        let store = Store::from_java(&golden(name), password, None).expect(name);
        assert!(store.keys.is_empty() && store.trusted.len() == 1, "{name}");
        assert_eq!(store.trusted[0].1, ca.trusted[0].1);
    }

    let encrypted = Store::from_java(&golden("trust.p12"), None, None);
    assert_eq!(
        encrypted.expect_err("a refusal"),
        StoreError::MissingPassword
    );
}

#[test]
fn trust_stores_may_contain_keys_with_another_password() {
    for (name, certificates) in [("kafka.jks", 1), ("key-password.p12", 2)] {
        let store = Store::trusted_from_java(&golden(name), Some("secret")).expect(name);
        assert_eq!(
            (store.keys.len(), store.trusted.len()),
            (0, certificates),
            "{name}"
        );

        let refused = Store::trusted_from_java(&golden(name), Some("wrong"));
        assert_eq!(refused.expect_err(name), StoreError::Password);
    }
}

#[test]
fn keys_with_the_same_name_have_their_own_certificates() {
    let store = golden("same-name.p12");
    let chains = |store: &[u8]| {
        let store = Store::from_java(store, Some("secret"), None).expect("a store");
        let keys = store.keys.into_iter().map(|key| (key.alias, key.chain));
        keys.collect::<Vec<_>>()
    };

    let expected = chains(&store);
    assert_eq!(expected.len(), 2);
    assert!(expected.iter().all(|(_, chain)| chain.len() == 1));
    assert_ne!(expected[0].1, expected[1].1);

    // Java's key IDs are times.
    let mut ids: Vec<&[u8]> = store
        .windows(18)
        .filter(|id| id.starts_with(b"Time "))
        .collect();
    ids.dedup();
    assert_ne!(ids[0], ids[1]);
    assert_eq!(chains(&replaced(&store, ids[1], ids[0])), expected);
}

#[test]
fn a_single_key_needs_no_id() {
    const FRIENDLY_NAME: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 9, 20];
    const LOCAL_KEY_ID: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 9, 21];
    const OTHER: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 9, 127];

    // Without a password, the store is not authenticated.
    let read = |store: &[u8]| key(Store::from_java(store, None, Some("hidden")));

    let store = golden("key-password.p12");
    let without_id = replaced(&store, LOCAL_KEY_ID, OTHER);
    assert!(read(&without_id) == read(&store));
    assert!(read(&replaced(&without_id, FRIENDLY_NAME, OTHER)) == read(&store));
}

#[test]
fn wrong_passwords_and_damaged_stores_are_distinguished() {
    let java = |name: &str, password, key_password| {
        Store::from_java(&golden(name), Some(password), key_password).expect_err("a refusal")
    };

    assert_eq!(java("kafka.p12", "wrong", None), StoreError::Password);
    assert_eq!(java("kafka.jks", "wrong", None), StoreError::Password);
    assert_eq!(java("kafka.jks", "secret", None), StoreError::KeyPassword);
    assert_eq!(
        java("key-password.p12", "secret", None),
        StoreError::KeyPassword
    );
    assert_eq!(
        java("key-password.p12", "secret", Some("wrong")),
        StoreError::KeyPassword
    );
    assert_eq!(
        java("key-password.p12", "wrong", Some("hidden")),
        StoreError::Password
    );
    assert_eq!(java("encrypted.pem", "secret", None), StoreError::Damaged);

    let pem = text("encrypted.pem");
    let refused =
        |key: &str, password| Store::from_pem(&pem, key, password).expect_err("a refusal");
    assert_eq!(refused(&pem, Some("wrong")), StoreError::KeyPassword);
    assert!(matches!(refused(&pem, None), StoreError::Pem(_)));
    assert!(matches!(refused(&text("ca.pem"), None), StoreError::Pem(_)));

    let damaged =
        "-----BEGIN ENCRYPTED PRIVATE KEY-----\nMAUw\n-----END ENCRYPTED PRIVATE KEY-----";
    assert!(matches!(
        refused(damaged, Some("secret")),
        StoreError::Pem(_)
    ));
}

#[test]
fn truncated_stores_are_rejected() {
    for name in ["kafka.jks", "trust.jks", "trust.p12"] {
        let bytes = golden(name);
        for len in 0..bytes.len() {
            let cut = Store::from_java(&bytes[..len], None, Some("hidden"));
            assert!(cut.is_err(), "{name}: {len}");
        }
    }
}

/// Names encoded by Java, and the text that `X500Principal.getName()` of Java 25 returns.
const NAMES: &[(&str, &str)] = &[
    (
        "305f310b3009060355040613024652310c300a06035504081303496c65310e300c06035504071305\
         506172697331133011060355040a130a41636d652c20496e632e310d300b060355040b1304446174\
         61310e300c06035504031305616c696365",
        "CN=alice,OU=Data,O=Acme\\, Inc.,L=Paris,ST=Ile,C=FR",
    ),
    (
        "303131163014060355040a0c0d613d622b633c643e653b662367311730150603550403130e6c6561\
         6420616e6420747261696c",
        "CN=lead and trail,O=a\\=b\\+c\\<d\\>e\\;f\\#g",
    ),
    (
        "3027310a3008060355040313017a31193017060355040a0c106261636b5c736c6173682271756f7465",
        "O=back\\\\slash\\\"quote,CN=z",
    ),
    (
        "305c310d300b060355040913044d61696e31133011060a0992268993f22c64011916036f72673117\
         3015060a0992268993f22c64011916076578616d706c65311d300a06035504031303626f62300f06\
         0a0992268993f22c640101130137",
        "CN=bob+UID=7,DC=example,DC=org,STREET=Main",
    ),
    (
        "3025310d300b060355040313046d61696c3114301206092a864886f70d01090116056140622e63",
        "1.2.840.113549.1.9.1=#16056140622e63,CN=mail",
    ),
    (
        "3028310f300d060355040a0c06e697a5e69cac3115301306035504030c0c4ac3b6726720c39f20e282ac",
        "CN=J\u{f6}rg \u{df} \u{20ac},O=\u{65e5}\u{672c}",
    ),
    ("300b3109300706035504031300", "CN="),
    ("300f310d300b06035504031e04004100e9", "CN=A\u{e9}"),
    ("300d310b300906035504031302e941", "CN=\u{e9}A"),
    ("300d310b300906035504031402e941", "CN=\u{e9}A"),
    ("300d310b300906035504031602e941", "CN=\u{e9}A"),
    ("300d310b300906035504031b02e941", "CN=\u{e9}A"),
    ("300f310d300b06035504031c0400000041", "CN=#1c0400000041"),
    ("300d310b300906035504030c020d41", "CN=\\\rA"),
];

/// Invalid UTF-8 and UTF-16, for which Java returns replacement characters.
const INVALID_NAMES: &[(&str, &str)] = &[
    ("300d310b300906035504030c02e941", "CN=#0c02e941"),
    ("300d310b300906035504030c02e841", "CN=#0c02e841"),
    ("300d310b300906035504031e02d800", "CN=#1e02d800"),
    ("300e310c300a06035504031e03004100", "CN=#1e03004100"),
];

#[test]
fn names_are_written_as_java_writes_them() {
    for (encoded, expected) in NAMES.iter().chain(INVALID_NAMES) {
        let digits: Vec<char> = encoded.chars().collect();
        let byte = |pair: &[char]| {
            u8::from_str_radix(&pair.iter().collect::<String>(), 16).expect("hexadecimal")
        };
        let der: Vec<u8> = digits.chunks(2).map(byte).collect();

        let written = fields(&der).and_then(|[name]| distinguished_name(name));
        assert_eq!(written.as_deref(), Ok(*expected));
    }
}

#[test]
fn damaged_certificates_do_not_panic() {
    let certificates = Store::trusted_from_pem(&text("ca.pem"))
        .expect("PEM")
        .trusted;
    let host = ServerName::try_from("localhost").expect("a name");

    for at in 0..certificates[0].1.len() {
        for byte in [0, 0x30, 0x7f, 0x80, 0x84, 0xff] {
            let mut damaged = certificates[0].1.to_vec();
            damaged[at] = byte;
            let _ = Certificate::read(&damaged);
            assert!(!common_name_matches(&damaged, &host));
        }
    }
}

#[test]
fn cipher_suites_match_the_settings() {
    let names: Vec<String> = cryptography().cipher_suites.iter().map(java_name).collect();
    assert_eq!(names, CIPHER_SUITES);
}

fn settings(keystore: StoreLocation) -> TlsSettings {
    TlsSettings {
        keystore,
        key_password: None,
        revocation_lists: None,
        truststore: Some(StoreLocation::Pem(path("ca.pem"))),
        client_auth: ClientAuth::Required,
        versions: vec![TlsVersion::Tls13],
        cipher_suites: vec!["TLS_AES_128_GCM_SHA256".to_owned()],
        principal_rules: "RULE:^CN=(.*?),O=.*$/$1/".to_owned(),
        allows_dn_changes: false,
        allows_san_changes: false,
    }
}

fn load(settings: &TlsSettings) -> Result<Identity, String> {
    let read = |path: &Path| -> io::Result<Vec<u8>> { fs::read(path) };
    Identity::load(settings, &read).map_err(|error| error.to_string())
}

/// Returns a key store with a self-signed certificate.
fn self_signed(owner: &str, names: &[&str]) -> StoreLocation {
    let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
    let mut parameters = CertificateParams::new(names).expect("names");
    parameters
        .distinguished_name
        .push(DnType::CommonName, owner);

    let key = KeyPair::generate().expect("a key");
    let certificate = parameters.self_signed(&key).expect("a certificate");
    StoreLocation::Text {
        certificates: certificate.pem(),
        key: key.serialize_pem(),
    }
}

#[test]
fn certificates_are_verified_for_clients_and_brokers() {
    let java = |password: &str| StoreLocation::Java {
        path: path("kafka.p12"),
        password: Some(password.to_owned()),
    };

    let kafka = load(&settings(java("secret"))).expect("an identity");
    let store = Store::from_java(&golden("kafka.p12"), Some("secret"), None).expect("a store");
    assert_eq!(kafka.user(&store.keys[0].chain[0]), Ok("kafka".to_owned()));
    assert_eq!(
        kafka.user(&store.trusted[0].1),
        Err(UnmappedName("CN=Test CA".to_owned()))
    );

    assert_eq!(kafka.check_mutual_trust(&kafka, NOW), Ok(()));
    let stranger = load(&settings(self_signed("kafka", &[]))).expect("an identity");
    assert!(stranger.check_mutual_trust(&kafka, NOW).is_err());

    let refusal = load(&settings(java("wrong"))).err().unwrap_or_default();
    assert!(
        refusal.starts_with("ssl.keystore.location: wrong password"),
        "{refusal}"
    );
}

#[test]
fn the_user_name_depends_only_on_the_subject() {
    let mut settings = settings(self_signed("a", &[]));
    settings.principal_rules = "DEFAULT".to_owned();
    let identity = load(&settings).expect("an identity");

    let store = Store::from_java(&golden("kafka.p12"), Some("secret"), None).expect("a store");
    let certificate = &store.keys[0].chain[0];
    let user = |from: &[u8], to: &[u8]| {
        let changed = CertificateDer::from(replaced(certificate, from, to));
        identity.user(&changed).ok()
    };

    let expected = Some("CN=kafka,O=Acme\\, Inc.,C=FR".to_owned());
    assert_eq!(identity.user(certificate).ok(), expected);

    // The length of an alternative name, and the year of the expiry.
    assert_eq!(user(b"\x09localhost", b"\x7flocalhost"), expected);
    assert_eq!(user(b"2126", b"212x"), expected);
    // The object identifier of the common name.
    assert_eq!(user(&[6, 3, 0x55, 4, 3], &[6, 3, 0x55, 4, 0x83]), None);
}

#[test]
fn keys_of_java_stores_match_their_certificates() {
    for name in ["ec256.p12", "ec384.p12", "same-name.p12"] {
        let location = StoreLocation::Java {
            path: path(name),
            password: Some("secret".to_owned()),
        };
        load(&settings(location)).expect(name);
    }
}

#[test]
fn another_store_must_have_the_same_owner_and_no_name_less() {
    let of = |owner: &str, names: &[&str]| {
        load(&settings(self_signed(owner, names))).expect("an identity")
    };
    let before = of("a", &["one", "two"]);
    let mut rules = settings(self_signed("a", &[]));
    let check = |next: &Identity, rules: &TlsSettings| {
        let refused = next.check_replaces(&before, rules).err();
        refused.map_or(String::new(), |error| error.to_string())
    };

    assert_eq!(check(&of("A", &["one", "two", "three"]), &rules), "");
    assert!(
        check(&of("b", &["one", "two"]), &rules).contains("distinguished name of kafka was CN=a")
    );
    assert!(check(&of("a", &["one"]), &rules).contains("alternative names"));

    rules.allows_dn_changes = true;
    assert_eq!(check(&of("b", &["one", "two"]), &rules), "");
    rules.allows_san_changes = true;
    assert_eq!(check(&of("b", &[]), &rules), "");
}

#[test]
fn the_common_name_is_used_without_alternative_names() {
    let of = |owner: &str, names: &[&str]| {
        let StoreLocation::Text { certificates, .. } = self_signed(owner, names) else {
            panic!("text");
        };
        Store::trusted_from_pem(&certificates)
            .expect("PEM")
            .trusted
            .remove(0)
            .1
    };
    let fits = |certificate: &CertificateDer<'_>, host: &str| {
        common_name_matches(certificate, &ServerName::try_from(host).expect("a name"))
    };

    let plain = of("Kafka-1", &[]);
    let wildcard = of("*.example.org", &[]);
    assert!(fits(&plain, "kafka-1") && !fits(&plain, "kafka-2"));

    assert!(fits(&wildcard, "a.example.org"));
    for other in [
        "example.org",
        "a.b.example.org",
        "a.example.com",
        "127.0.0.1",
    ] {
        assert!(!fits(&wildcard, other), "{other}");
    }

    assert!(!fits(&of("*.org", &[]), "example.org"));
    assert!(!fits(&of("kafka-1", &["kafka-2"]), "kafka-1"));
}
