//! Tests of the settings of the console.

use super::super::broker::Source;
use super::*;

fn load(settings: &[(&str, &str)]) -> Result<ConsoleSettings, String> {
    let overrides: Vec<_> = settings
        .iter()
        .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
        .collect();
    let config = BrokerConfig::load(&Source {
        file: None,
        overrides: &overrides,
        environment: &|_| None,
    });
    let config = config.map_err(|error| error.to_string())?;
    Ok(ConsoleSettings::of(&config))
}

#[test]
fn without_a_file_there_is_one_for_this_machine() {
    let settings = load(&[]).expect("the defaults");
    let [listener] = settings.listeners.as_slice() else {
        panic!("one listener: {settings:?}")
    };
    assert_eq!(listener.to_string(), "localhost:9644");
    assert_eq!(settings.principal.as_deref(), Some(ANONYMOUS));
    let off = load(&[("ottla.console.listeners", "")]).expect("no console");
    assert!(off.listeners.is_empty());
}

#[test]
fn the_console_shows_no_data_of_secured_clusters_by_default() {
    const AUTHORIZER: (&str, &str) = (
        "authorizer.class.name",
        "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    );
    let scram = [
        (
            "listeners",
            "PLAINTEXT://localhost:9092,SASL_PLAINTEXT://localhost:9094,CONTROLLER://localhost:9093",
        ),
        (
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
        ),
        ("sasl.enabled.mechanisms", "SCRAM-SHA-256"),
    ];
    let named = ("ottla.console.principal", "User:console");
    let principal = |settings: &[(&str, &str)]| load(settings).expect("a good file").principal;
    assert_eq!(principal(&[AUTHORIZER]), None);
    assert_eq!(principal(&scram), None);
    assert_eq!(principal(&[AUTHORIZER, named]).as_deref(), Some("User:console"));
    assert_eq!(
        principal(&[&scram[..], &[named]].concat()).as_deref(),
        Some("User:console")
    );
}

#[test]
fn each_connect_cluster_has_its_own_keys() {
    let settings = load(&[
        ("ottla.console.connect.a.url", "https://a:8083"),
        ("ottla.console.connect.a.password", "hush"),
        ("ottla.console.connect.a.ssl.truststore.location", "/a.p12"),
        ("ottla.console.connect.b.url", "http://b:8083"),
        ("ottla.console.connect.b.edit", "true"),
    ]);
    let settings = settings.expect("two clusters");
    let (a, b) = (&settings.connect["a"], &settings.connect["b"]);
    assert!(!a.allows_editing && b.allows_editing);
    assert_eq!(
        (a.service.password.as_deref(), b.service.password.as_deref()),
        (Some("hush"), None)
    );
    let has_truststore = |cluster: &ConnectCluster| {
        let tls = cluster.service.location.tls.as_ref();
        tls.is_some_and(|tls| tls.truststore.is_some())
    };
    assert!(has_truststore(a) && !has_truststore(b));
    assert!(!format!("{settings:?}").contains("hush"));
}

#[test]
fn invalid_values_prevent_the_start() {
    for (key, value, named) in [
        ("connect.a.edit", "perhaps", "connect.a.edit"),
        ("connect.a.username", "u", "connect.a.url"),
        (
            "schema.registry.url",
            "http://u:hush@registry",
            "schema.registry.url",
        ),
        ("oidc.issuer.url", "https://provider", "oidc.client.id"),
        ("protobuf.value.types", "orders", "protobuf.value.types"),
        ("protobuf.key.types", "orders:shop.Id", "protobuf.descriptor.set"),
        ("tls.listener", "PLAINTEXT", "tls.listener"),
        ("login.listeners", "NONE", "login.listeners"),
        ("trusted.proxies", "proxy", "trusted.proxies"),
    ] {
        let error = load(&[(&format!("ottla.console.{key}"), value)]).expect_err(key);
        assert!(error.contains(&format!("ottla.console.{named}: ")), "{error}");
        assert!(!error.contains("hush"), "{error}");
    }
}

#[test]
fn errors_contain_the_key() {
    let principal = load(&[("ottla.console.principal", "console")]).expect_err("no type");
    assert!(
        principal.contains("ottla.console.principal: expected type:name"),
        "{principal}"
    );
    let listener = load(&[("ottla.console.listeners", "9644")]).expect_err("no host");
    assert!(listener.contains("ottla.console.listeners"), "{listener}");
}
