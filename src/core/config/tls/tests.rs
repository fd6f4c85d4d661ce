//! Tests of the TLS settings of listeners.

use std::sync::Arc;

use super::super::broker::Source;
use super::*;

const STORE: [(&str, &str); 2] = [
    ("ssl.keystore.location", "/k.p12"),
    ("ssl.keystore.password", "secret"),
];

fn load(protocol: &str, properties: &[(&str, &str)]) -> Result<EffectiveConfig, String> {
    let map = format!("PLAINTEXT:PLAINTEXT,SAFE:{protocol},CONTROLLER:PLAINTEXT");
    let own = [
        (
            "listeners",
            "PLAINTEXT://:9092,SAFE://:9094,CONTROLLER://:9093",
        ),
        ("listener.security.protocol.map", &map),
        ("sasl.enabled.mechanisms", "SCRAM-SHA-256"),
    ];
    let overrides: Vec<_> = own
        .iter()
        .chain(properties)
        .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
        .collect();

    let source = Source {
        file: None,
        overrides: &overrides,
        environment: &|_| None,
    };
    match BrokerConfig::load(&source) {
        Ok(config) => Ok(EffectiveConfig::of_file(Arc::new(config))),
        Err(error) => Err(error.to_string()),
    }
}

fn settings(protocol: &str, properties: &[(&str, &str)]) -> TlsSettings {
    let effective = load(protocol, &[&STORE, properties].concat()).expect("a good file");
    let listener = effective
        .node()
        .listeners
        .by_name("SAFE")
        .expect("the listener");

    match effective.tls(listener) {
        Ok(settings) => settings,
        Err(error) => panic!("{error}"),
    }
}

#[test]
fn a_listener_has_its_own_settings_before_the_general_ones() {
    let own = [
        ("listener.name.safe.ssl.keystore.location", "/safe.jks"),
        ("listener.name.safe.ssl.enabled.protocols", "TLSv1.3"),
        (
            "ssl.cipher.suites",
            "TLS_AES_128_GCM_SHA256,TLS_RSA_WITH_AES_128_CBC_SHA",
        ),
    ];
    let settings = settings("SSL", &own);

    assert_eq!(settings.keystore.path(), Some(Path::new("/safe.jks")));
    assert_eq!(settings.versions, [TlsVersion::Tls13]);
    assert_eq!(settings.cipher_suites, ["TLS_AES_128_GCM_SHA256"]);
    assert!(settings.client_auth == ClientAuth::None && settings.truststore.is_none());
    assert_eq!(settings.principal_rules, "DEFAULT");
}

#[test]
fn sasl_listeners_require_certificates_only_with_an_own_setting() {
    let trust = ("ssl.truststore.location", "/t.jks");
    let general = ("ssl.client.auth", "required");
    let own = ("listener.name.safe.ssl.client.auth", "requested");

    assert!(settings("SSL", &[trust, general]).client_auth == ClientAuth::Required);
    assert!(settings("SASL_SSL", &[trust, general]).client_auth == ClientAuth::None);
    assert!(settings("SASL_SSL", &[trust, general, own]).client_auth == ClientAuth::Requested);
}

#[test]
fn pem_stores_can_be_inline() {
    let properties = [
        ("ssl.keystore.type", "PEM"),
        ("ssl.keystore.key", "k"),
        ("ssl.keystore.certificate.chain", "c"),
    ];

    let effective = load("SSL", &properties).expect("a good file");
    let listener = effective
        .node()
        .listeners
        .by_name("SAFE")
        .expect("the listener");
    let keystore = effective.tls(listener).map(|settings| settings.keystore);

    let text = StoreLocation::Text {
        certificates: "c".to_owned(),
        key: "k".to_owned(),
    };
    assert!(keystore.is_ok_and(|location| location == text));
}

#[test]
fn errors_name_the_invalid_key() {
    let cases: &[(&[(&str, &str)], &str)] = &[
        (
            &[],
            "ssl.keystore.location: listener SAFE requires a key store",
        ),
        (&STORE[..1], "ssl.keystore.password: "),
        (
            &STORE[1..],
            "ssl.keystore.password: the password is set, but not ssl.keystore.location",
        ),
        (
            &[STORE[0], STORE[1], ("ssl.keystore.type", "PEM")],
            "ssl.keystore.password: PEM stores have no password",
        ),
        (
            &[STORE[0], STORE[1], ("ssl.keystore.type", "JCEKS")],
            "unsupported store type JCEKS",
        ),
        (
            &[STORE[0], STORE[1], ("ssl.keystore.key", "k")],
            "certificate.chain",
        ),
        (
            &[STORE[0], STORE[1], ("ssl.enabled.protocols", "TLSv1.1")],
            "unsupported TLS version TLSv1.1",
        ),
        (
            &[STORE[0], STORE[1], ("ssl.enabled.protocols", "TLSv2")],
            "unknown TLS version TLSv2",
        ),
        (
            &[
                STORE[0],
                STORE[1],
                ("ssl.cipher.suites", "TLS_RSA_WITH_AES_128_CBC_SHA"),
            ],
            "no supported cipher suite",
        ),
        (
            &[
                STORE[0],
                STORE[1],
                ("ssl.engine.factory.class", "my.Engine"),
            ],
            "my.Engine",
        ),
        (
            &[STORE[0], STORE[1], ("ssl.protocol", "QUIC")],
            "ssl.protocol",
        ),
    ];

    for (properties, part) in cases {
        let refusal = load("SSL", properties).err().unwrap_or_default();
        assert!(
            refusal.contains(part) && !refusal.contains("secret"),
            "{properties:?}: {refusal}"
        );
    }
}

#[test]
fn unsupported_tls_settings_are_reported() {
    let properties = [
        ("ssl.enabled.protocols", "TLSv1.2,TLSv1.1"),
        ("ssl.client.auth", "required"),
    ];
    let effective = load("SASL_SSL", &[&STORE[..], &properties].concat()).expect("a good file");

    let notices = effective.node().notices().join("\n");
    assert!(
        notices.contains("does not offer TLSv1.1")
            && notices.contains("only if ssl.client.auth is set for this listener"),
        "{notices}"
    );
}

#[test]
fn without_a_trust_store_that_of_the_jvm_or_of_the_system_applies() {
    let own = [
        ("listeners", "SSL://:9092,CONTROLLER://:9093"),
        (
            "listener.security.protocol.map",
            "SSL:SSL,CONTROLLER:PLAINTEXT",
        ),
        ("security.inter.broker.protocol", "SSL"),
        ("ssl.client.auth", "required"),
    ];
    let load = |java| Arc::new(crate::test_config::load(&own, &STORE, java).expect("a good file"));

    let warnings = load(None).security_warnings().concat();
    assert!(
        warnings.contains("every certificate authority"),
        "{warnings}"
    );

    let config = load(Some("-Djavax.net.ssl.trustStore=/t.jks"));
    assert!(config.security_warnings().is_empty());

    let link = config.broker_link().expect("settings");
    let server = EffectiveConfig::of_file(config).tls(&link.listener);
    let stores = [
        server.expect("settings").truststore,
        link.tls.expect("TLS").truststore,
    ];
    for store in stores {
        assert_eq!(store.expect("a store").path(), Some(Path::new("/t.jks")));
    }
}
