//! The connection of a ZooKeeper-based broker to ZooKeeper, from its `server.properties` and
//! `KAFKA_OPTS`. `ottla zookeeper` uses it to migrate the cluster to KRaft.
//!
//! The TLS and login settings are translated to those of a Kafka client, so that the same code
//! parses both.

use super::client::ClientConfig;
use super::compound_values::split_host_port;
use super::jaas::{LoginModule, Options};
use super::java_options::JavaOptions;
use super::{Address, PeerConnectionSettings, SettingError, StartError};

const CONNECT: &str = "zookeeper.connect";
const AUTHORIZER_URL: &str = "authorizer.zookeeper.url";
const DEFAULT_PORT: u16 = 2181;

/// The servers of a ZooKeeper ensemble, and how to connect to them.
pub struct ZooKeeperSettings {
    pub servers: Vec<Address>,
    /// Empty, or a path with a leading and without a trailing slash.
    pub chroot: String,
    /// TLS and login. Credentials with a password are used with DIGEST-MD5.
    pub connection: PeerConnectionSettings,
}

impl ZooKeeperSettings {
    /// Reads the settings from the `server.properties` of a broker.
    pub fn of(broker: &ClientConfig) -> Result<Self, StartError> {
        let invalid = |why: &str| broker.locate(SettingError::new(CONNECT, why));
        let Some(connect) = broker.get(CONNECT).map(str::trim) else {
            let why = "not set; use the configuration of a broker that uses ZooKeeper";
            return Err(invalid(why).into());
        };

        if let Some(url) = broker.get(AUTHORIZER_URL)
            && url.trim() != connect
        {
            let why = "the ACLs are in another ZooKeeper. Add them to that of zookeeper.connect \
                       with kafka-acls.sh, and remove this setting";
            return Err(broker.locate(SettingError::new(AUTHORIZER_URL, why)).into());
        }

        let chroot_start = connect.find('/').unwrap_or(connect.len());
        let (servers, chroot) = connect.split_at(chroot_start);
        let servers = parse_servers(servers);
        if servers.is_empty() {
            return Err(invalid("expected HOST:PORT").into());
        }

        let client = client_config(broker)?;

        Ok(Self {
            servers,
            chroot: chroot.trim_end_matches('/').to_owned(),
            connection: client.connection()?,
        })
    }
}

/// Translates the broker's login and TLS settings for ZooKeeper to the configuration of a Kafka
/// client.
fn client_config(broker: &ClientConfig) -> Result<ClientConfig, SettingError> {
    let java = &broker.java;
    let mut client = ClientConfig::default();
    client.java = java.clone();

    let login = login_module(java)?;
    match login {
        Some((LoginModule::Kerberos, options)) => set_kerberos_login(&mut client, options, java),
        Some((_, options)) => set_password_login(&mut client, options),
        None => {}
    }
    set_tls(&mut client, broker);

    let is_secure = java.property("zookeeper.client.secure") == Some("true");
    let has_tls = broker.flag("zookeeper.ssl.client.enable", is_secure)?;
    let protocol = match (login.is_some(), has_tls) {
        (true, true) => "SASL_SSL",
        (true, false) => "SASL_PLAINTEXT",
        (false, true) => "SSL",
        (false, false) => "PLAINTEXT",
    };
    client.set("security.protocol", protocol);

    Ok(client)
}

/// Parses a list of `HOST[:PORT]` entries.
fn parse_servers(list: &str) -> Vec<Address> {
    list.split(',')
        .map(str::trim)
        .filter(|server| !server.is_empty())
        .map(|server| split_host_port(server).unwrap_or((server, DEFAULT_PORT)))
        .map(|(host, port)| Address {
            host: host.to_owned(),
            port,
        })
        .collect()
}

/// Translates the TLS settings (KIP-515), or else the system properties of ZooKeeper's client.
fn set_tls(client: &mut ClientConfig, broker: &ClientConfig) {
    let java = &broker.java;
    set_store(client, broker, "keystore", "keyStore");
    set_store(client, broker, "truststore", "trustStore");

    if let Some(algorithm) = broker.get("zookeeper.ssl.endpoint.identification.algorithm") {
        client.set("ssl.endpoint.identification.algorithm", algorithm);
    } else if java.property("zookeeper.ssl.hostnameVerification") == Some("false") {
        // An empty algorithm disables the verification.
        client.set("ssl.endpoint.identification.algorithm", "");
    }
}

/// Translates the settings of the key store or the trust store. Kafka's settings spell its name as
/// `store`, and ZooKeeper's system properties as `property_store`.
fn set_store(client: &mut ClientConfig, broker: &ClientConfig, store: &str, property_store: &str) {
    let configured = |part: &str| {
        let setting = broker.get(&format!("zookeeper.ssl.{store}.{part}"));
        let property_name = format!("zookeeper.ssl.{property_store}.{part}");
        setting.or(broker.java.property(&property_name))
    };

    if let Some(location) = configured("location") {
        client.set(&format!("ssl.{store}.location"), location);
        // ZooKeeper's client derives the type from the extension. An explicit type replaces this
        // default below.
        if location.trim().ends_with(".pem") {
            client.set(&format!("ssl.{store}.type"), "PEM");
        }
    }
    if let Some(password) = configured("password") {
        client.set(&format!("ssl.{store}.password"), password);
    }
    if let Some(store_type) = configured("type") {
        client.set(&format!("ssl.{store}.type"), store_type);
    }
}

/// Returns the module in the section `Client` of the JAAS file, unless SASL is disabled.
fn login_module(java: &JavaOptions) -> Result<Option<&(LoginModule, Options)>, SettingError> {
    if java.property("zookeeper.sasl.client") == Some("false") {
        return Ok(None);
    }

    let section = java
        .property("zookeeper.sasl.clientconfig")
        .unwrap_or("Client");
    java.first_login_module(section)
}

fn set_kerberos_login(client: &mut ClientConfig, options: &Options, java: &JavaOptions) {
    // The service name is that of ZooKeeper, so the one in the login module is left out.
    let all_options = options.with_prefix("");
    let options: String = all_options
        .filter(|(name, _)| *name != "serviceName")
        .map(|(name, value)| format!(" {name}={value:?}"))
        .collect();
    let jaas_config = format!("com.sun.security.auth.module.Krb5LoginModule required{options};");
    let service_name = java
        .property("zookeeper.sasl.client.username")
        .unwrap_or("zookeeper");

    client.set("sasl.jaas.config", &jaas_config);
    client.set("sasl.kerberos.service.name", service_name);
}

/// Stores the user name and the password as a PLAIN login. The connection to ZooKeeper takes only
/// the credentials from it, and authenticates with DIGEST-MD5.
fn set_password_login(client: &mut ClientConfig, options: &Options) {
    client.set("sasl.mechanism", "PLAIN");
    for name in ["username", "password"] {
        let value = options.exact(name).unwrap_or_default();
        client.set(&format!("sasl.{name}"), value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_chroot_follows_the_last_server() {
        let mut broker = ClientConfig::default();
        broker.set(CONNECT, "a, [::1]:2182/kafka/main/");
        let settings = ZooKeeperSettings::of(&broker).unwrap();
        assert_eq!(
            Vec::from_iter(settings.servers.iter().map(Address::to_string)),
            ["a:2181", "[::1]:2182"]
        );
        assert_eq!(settings.chroot, "/kafka/main");
    }

    #[test]
    fn acls_in_another_zookeeper_are_refused() {
        let mut broker = ClientConfig::default();
        broker.set(CONNECT, "a");
        broker.set(AUTHORIZER_URL, "a/acls");
        assert!(ZooKeeperSettings::of(&broker).is_err());
    }
}
