//! Tests for TLS: requests work as without it, client certificates determine the principal, and key
//! stores can be replaced while the node runs.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{
    DescribeAclsRequest, DescribeClusterRequest, IncrementalAlterConfigsRequest, MetadataRequest,
    SaslHandshakeRequest,
};
use kafka_protocol::protocol::StrBytes;
use ottla_base::ErrorCode;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::{ClientConfig, RootCertStore};
use test_client::{Client, TIMEOUT};

use crate::cluster::until;
use crate::node::Node;
use crate::program;
use crate::records::{batch, create_topic, fetch_request, produce_request};

const LISTENERS: &str =
    "PLAINTEXT://127.0.0.1:0,SSL://localhost:0,SASL_SSL://127.0.0.1:0,CONTROLLER://127.0.0.1:0";
const MAP: &str = "PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_SSL:SASL_SSL,CONTROLLER:SSL";
const AUTHORIZER: &str = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";

/// Certificate authority for the broker and the clients of a test.
pub struct Authority(CertifiedIssuer<'static, KeyPair>);

/// A signed certificate with its private key.
pub struct Owned {
    certificate: CertificateDer<'static>,
    key: KeyPair,
    /// Private key and certificate.
    pub pem: String,
}

impl Authority {
    pub fn new() -> Self {
        let mut parameters = CertificateParams::new(Vec::new()).unwrap();
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        parameters
            .distinguished_name
            .push(DnType::CommonName, "test authority");
        Self(CertifiedIssuer::self_signed(parameters, KeyPair::generate().unwrap()).unwrap())
    }

    pub fn pem(&self) -> String {
        self.0.pem()
    }

    pub fn sign(&self, owner: &str) -> Owned {
        let mut parameters = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        parameters.distinguished_name = rcgen::DistinguishedName::new();
        parameters
            .distinguished_name
            .push(DnType::CommonName, owner);
        parameters.serial_number = Some(serial_number(owner));

        let key = KeyPair::generate().unwrap();
        let certificate = parameters.signed_by(&key, &self.0).unwrap();
        Owned {
            certificate: certificate.der().clone(),
            pem: format!("{}{}", key.serialize_pem(), certificate.pem()),
            key,
        }
    }

    /// Returns a revocation list in PEM with the certificates of these owners.
    pub fn revoke(&self, owners: &[&str]) -> String {
        self.revoke_until(owners, 3000)
    }

    fn revoke_until(&self, owners: &[&str], year: i32) -> String {
        let entry = |owner: &&str| rcgen::RevokedCertParams {
            serial_number: serial_number(owner),
            revocation_time: rcgen::date_time_ymd(2020, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let list = rcgen::CertificateRevocationListParams {
            this_update: rcgen::date_time_ymd(2020, 1, 1),
            next_update: rcgen::date_time_ymd(year, 1, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: owners.iter().map(entry).collect(),
            key_identifier_method: rcgen::KeyIdMethod::Sha256,
        };
        list.signed_by(&self.0).unwrap().pem().unwrap()
    }

    /// Returns the configuration of a client that trusts only this authority and has an optional
    /// client certificate.
    pub fn client(&self, own: Option<&Owned>) -> Arc<ClientConfig> {
        let mut roots = RootCertStore::empty();
        roots.add(self.0.der().clone()).unwrap();
        let provider = Arc::new(ottla_security::tls::cryptography());
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots);

        Arc::new(match own {
            None => config.with_no_client_auth(),
            Some(own) => {
                let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(own.key.serialize_der()));
                config
                    .with_client_auth_cert(vec![own.certificate.clone()], key)
                    .unwrap()
            }
        })
    }

    /// Starts a node with this key store that requests client certificates on its SSL listener.
    pub fn node(&self, keystore: &Path, more: &[(&str, &str)]) -> Node {
        let location = keystore.to_string_lossy().into_owned();
        let trusted = self.pem();
        let settings = [
            ("listeners", LISTENERS),
            ("listener.security.protocol.map", MAP),
            ("sasl.enabled.mechanisms", "SCRAM-SHA-256"),
            ("ssl.keystore.type", "PEM"),
            ("ssl.keystore.location", &location),
            ("ssl.truststore.type", "PEM"),
            ("ssl.truststore.certificates", &trusted),
            ("listener.name.ssl.ssl.client.auth", "requested"),
        ];
        Node::start_with(&[&settings, more].concat())
    }
}

fn serial_number(owner: &str) -> rcgen::SerialNumber {
    rcgen::SerialNumber::from_slice(owner.as_bytes())
}

fn connect(node: &Node, listener: &str, config: Arc<ClientConfig>) -> Client {
    Client::connect_by_tls(node.address_of(listener), config)
}

#[test]
fn requests_get_responses_on_every_listener_with_tls() {
    let authority = Authority::new();
    let folder = tempfile::tempdir().unwrap();
    let keystore = folder.path().join("broker.pem");
    fs::write(&keystore, authority.sign("broker").pem).unwrap();
    let node = authority.node(&keystore, &[]);

    let mut client = connect(&node, "SSL", authority.client(None));
    let topic = create_topic(&mut client, "safe");
    let value = "x".repeat(300_000);
    for _ in 0..3 {
        client.call(12, &produce_request(&topic, 12, -1, batch(&[&value])));
    }
    let fetched = client.call(16, &fetch_request(&topic, 16, 0, 0));
    let records = fetched.responses[0].partitions[0]
        .records
        .clone()
        .unwrap_or_default();
    assert!(records.len() > 900_000, "{} bytes", records.len());

    // Clients compare the certificate with the host name, so the advertised listener must contain
    // the host name and not an IP address.
    let metadata = client.call(12, &MetadataRequest::default());
    assert_eq!(&*metadata.brokers[0].host, "localhost");
    assert_eq!(
        metadata.brokers[0].port,
        i32::from(node.address_of("SSL").port())
    );

    let mut login = connect(&node, "SASL_SSL", authority.client(None));
    let mechanism = StrBytes::from_static_str("SCRAM-SHA-256");
    let handshake = login.call(
        1,
        &SaslHandshakeRequest::default().with_mechanism(mechanism),
    );
    assert_eq!(handshake.error_code, 0);

    let mut controller = connect(&node, "CONTROLLER", authority.client(None));
    let request = DescribeClusterRequest::default().with_endpoint_type(2);
    assert_eq!(controller.call(1, &request).error_code, 0);
}

#[test]
fn a_client_certificate_makes_the_principal() {
    let authority = Authority::new();
    let folder = tempfile::tempdir().unwrap();
    let keystore = folder.path().join("broker.pem");
    fs::write(&keystore, authority.sign("broker").pem).unwrap();
    let rules = [
        ("authorizer.class.name", AUTHORIZER),
        ("super.users", "User:ADMIN"),
        (
            "ssl.principal.mapping.rules",
            "RULE:^CN=(a.*)$/$1/U,RULE:^CN=b.*$/b/",
        ),
    ];
    let node = authority.node(&keystore, &rules);

    let sees_acls = |own: Option<&Owned>| {
        const ANY: i8 = 1;
        let request = DescribeAclsRequest::default()
            .with_resource_type_filter(ANY)
            .with_resource_name_filter(None)
            .with_pattern_type_filter(ANY)
            .with_principal_filter(None)
            .with_host_filter(None)
            .with_operation(ANY)
            .with_permission_type(ANY);
        let mut client = connect(&node, "SSL", authority.client(own));
        client.call(3, &request).error_code
    };

    let refused = ErrorCode::ClusterAuthorizationFailed.code();
    assert_eq!(sees_acls(Some(&authority.sign("admin"))), 0);
    assert_eq!(sees_acls(Some(&authority.sign("bob"))), refused);
    assert_eq!(sees_acls(None), refused);
}

#[test]
fn a_key_store_is_exchanged_while_clients_are_served() {
    let authority = Authority::new();
    let folder = tempfile::tempdir().unwrap();
    let keystore = folder.path().join("broker.pem");
    fs::write(&keystore, authority.sign("broker").pem).unwrap();
    let node = authority.node(&keystore, &[]);
    let mut before = connect(&node, "SSL", authority.client(None));
    let is_served =
        |client: &mut Client| client.call(12, &MetadataRequest::default()).brokers.len() == 1;
    assert!(is_served(&mut before));

    let alter = |location: &Path| set_key_store(&node, location);
    let other = folder.path().join("other.pem");
    fs::write(&other, authority.sign("somebody else").pem).unwrap();
    let (code, message) = alter(&other);
    assert_eq!(code, ErrorCode::InvalidRequest.code());
    assert!(
        message.contains("CN=broker") && message.contains("CN=somebody else"),
        "{message}"
    );
    let (_, message) = alter(&folder.path().join("none.pem"));
    assert!(message.contains("cannot read"));

    // Replace the file with a certificate from another CA. The CA that a client has to trust shows
    // which certificate is in use.
    let successor = Authority::new();
    fs::write(&keystore, successor.sign("broker").pem).unwrap();
    assert_eq!(alter(&keystore).0, 0);
    let end = Instant::now() + TIMEOUT;
    while !is_believed(node.address_of("SSL"), &successor) {
        assert!(Instant::now() < end, "the new certificate is never shown");
        std::thread::sleep(Duration::from_millis(20));
    }

    assert!(is_served(&mut before), "connections outlive it");
}

#[test]
fn a_revoked_certificate_is_refused_after_the_list_is_replaced() {
    let authority = Authority::new();
    let folder = tempfile::tempdir().unwrap();
    let [keystore, list] = ["broker.pem", "revoked.pem"].map(|name| folder.path().join(name));
    fs::write(&keystore, authority.sign("broker").pem).unwrap();
    fs::write(&list, authority.revoke(&["bob"])).unwrap();
    let node = authority.node(
        &keystore,
        &[("ottla.ssl.crl.location", list.to_str().unwrap())],
    );

    // The clients keep their session tickets, which must not outlast the list.
    let [alice, bob] = ["alice", "bob"].map(|owner| authority.client(Some(&authority.sign(owner))));
    let is_served = |config: &Arc<ClientConfig>| {
        const API_VERSIONS: &[u8] = b"\0\0\0\x0a\0\x12\0\0\0\0\0\x01\0\0";
        let session =
            rustls::ClientConnection::new(config.clone(), "localhost".try_into().unwrap());
        let socket = TcpStream::connect(node.address_of("SSL")).unwrap();
        let mut stream = rustls::StreamOwned::new(session.unwrap(), socket);
        stream.write_all(API_VERSIONS).is_ok() && stream.read_exact(&mut [0; 4]).is_ok()
    };
    assert!(is_served(&alice) && !is_served(&bob));

    // Any change of the dynamic settings makes the node check its files at once.
    fs::write(&list, authority.revoke(&["alice", "carol"])).unwrap();
    assert_eq!(set_key_store(&node, &keystore).0, 0);
    until("the list is reloaded", || is_served(&bob));
    assert!(!is_served(&alice));
}

#[test]
fn ottla_check_warns_about_an_expired_revocation_list() {
    let authority = Authority::new();
    let folder = tempfile::tempdir().unwrap();
    fs::write(
        folder.path().join("broker.pem"),
        authority.sign("broker").pem,
    )
    .unwrap();
    fs::write(folder.path().join("trusted.pem"), authority.pem()).unwrap();
    let settings = [
        "log.dirs=data",
        "listeners=SSL://localhost:0",
        "listener.security.protocol.map=SSL:SSL,CONTROLLER:PLAINTEXT",
        "inter.broker.listener.name=SSL",
        "ssl.client.auth=required",
        "ssl.keystore.type=PEM",
        "ssl.keystore.location=broker.pem",
        "ssl.truststore.type=PEM",
        "ssl.truststore.location=trusted.pem",
        "ottla.ssl.crl.location=revoked.pem",
    ];

    for (year, is_expired) in [(3000, false), (2021, true)] {
        fs::write(
            folder.path().join("revoked.pem"),
            authority.revoke_until(&[], year),
        )
        .unwrap();
        let output = program::ottla()
            .current_dir(folder.path())
            .arg("check")
            .args(settings.iter().flat_map(|setting| ["--override", *setting]))
            .output();

        let report = String::from_utf8(output.unwrap().stdout).unwrap();
        let warning =
            "warning  listener SSL: a revocation list of \"CN=test authority\" has expired";
        assert_eq!(report.contains(warning), is_expired, "{report}");
    }
}

#[test]
fn ottla_check_warns_about_dynamic_settings_without_effect() {
    const RULES: &str = "listener.name.plaintext.ssl.principal.mapping.rules";
    const LIMIT: &str = "listener.name.plaintext.max.connections";
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().to_str().unwrap();
    let mut node = Node::start_with(&[("log.dirs", data)]);
    for (key, value) in [(RULES, "RULE:^.+$/admin/"), (LIMIT, "100")] {
        assert_eq!(set_dynamic(&node, key, value).0, 0);
    }
    node.close();

    let output = program::ottla()
        .args(["check", "--override", "listeners=PLAINTEXT://127.0.0.1:0"])
        .args(["--override", &format!("log.dirs={data}")])
        .output();
    let report = String::from_utf8(output.unwrap().stdout).unwrap();
    assert!(report.contains(&format!("warning  {RULES}: ")), "{report}");
    assert!(!report.contains(LIMIT), "{report}");
}

/// Makes the SSL listener load this key store. Returns the error code and the message.
pub fn set_key_store(node: &Node, location: &Path) -> (i16, String) {
    set_dynamic(
        node,
        "listener.name.ssl.ssl.keystore.location",
        &location.to_string_lossy(),
    )
}

/// Sets a dynamic value of node 1. Returns the error code and the message.
fn set_dynamic(node: &Node, key: &'static str, value: &str) -> (i16, String) {
    let config = AlterableConfig::default()
        .with_name(StrBytes::from_static_str(key))
        .with_value(Some(StrBytes::from_string(value.to_owned())));
    let resource = AlterConfigsResource::default()
        .with_resource_type(4)
        .with_resource_name(StrBytes::from_static_str("1"))
        .with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);

    let response = node.client().call(1, &request).responses.remove(0);
    (
        response.error_code,
        response.error_message.unwrap_or_default().to_string(),
    )
}

/// Returns whether the listener presents a certificate that this authority has signed.
pub fn is_believed(address: SocketAddr, authority: &Authority) -> bool {
    let name = rustls::pki_types::ServerName::try_from("localhost").unwrap();
    let mut session = rustls::ClientConnection::new(authority.client(None), name).unwrap();
    let mut socket = std::net::TcpStream::connect(address).unwrap();
    session.complete_io(&mut socket).is_ok()
}

#[test]
fn without_a_trust_store_the_authorities_of_the_system_are_trusted() {
    let authority = Authority::new();
    let folder = tempfile::tempdir().unwrap();
    let keystore = folder.path().join("key.pem");
    let roots = folder.path().join("roots.pem");
    std::fs::write(&keystore, authority.sign("broker").pem).unwrap();
    let node = authority.node(&keystore, &[("ssl.client.auth", "none")]);
    let brokers = format!("localhost:{}", node.address_of("SSL").port());

    for (installed, is_trusted) in [(authority.pem(), true), (Authority::new().pem(), false)] {
        std::fs::write(&roots, installed).unwrap();
        let mut command = program::ottla();
        command.args([
            "topic",
            "list",
            "--brokers",
            &brokers,
            "-X",
            "security.protocol=SSL",
        ]);
        let output = command.env("SSL_CERT_FILE", &roots).output().unwrap();
        assert_eq!(output.status.success(), is_trusted, "{output:?}");
    }
}
