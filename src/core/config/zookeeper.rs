//! The connection of a ZooKeeper-based broker to ZooKeeper, from its `server.properties` and
//! `KAFKA_OPTS`.

use super::client::ClientConfig;
use super::compound_values::split_host_port;
use super::jaas::LoginModule;
use super::{Address, PeerConnectionSettings, SettingError, StartError};

const CONNECT: &str = "zookeeper.connect";
const AUTHORIZER_URL: &str = "authorizer.zookeeper.url";
const DEFAULT_PORT: u16 = 2181;

pub struct ZooKeeperSettings {
    pub servers: Vec<Address>,
    /// Empty, or a path with a leading and without a trailing slash.
    pub chroot: String,
    /// A password is for DIGEST-MD5.
    pub connection: PeerConnectionSettings,
}

impl ZooKeeperSettings {
    /// `broker` has the settings of the broker.
    pub fn of(broker: &ClientConfig) -> Result<Self, StartError> {
        let invalid = |why: &str| broker.locate(SettingError::new(CONNECT, why));
        let connect = broker
            .get(CONNECT)
            .ok_or_else(|| {
                invalid("not set; use the configuration of a broker that uses ZooKeeper")
            })?
            .trim();
        if broker
            .get(AUTHORIZER_URL)
            .is_some_and(|url| url.trim() != connect)
        {
            let why = "the ACLs are in another ZooKeeper. Add them to that of zookeeper.connect \
                       with kafka-acls.sh, and remove this setting";
            return Err(broker.locate(SettingError::new(AUTHORIZER_URL, why)).into());
        }
        let (servers, chroot) = connect.split_at(connect.find('/').unwrap_or(connect.len()));
        let servers = servers
            .split(',')
            .map(str::trim)
            .filter(|server| !server.is_empty())
            .map(|server| {
                let (host, port) = split_host_port(server).unwrap_or((server, DEFAULT_PORT));
                Address {
                    host: host.to_owned(),
                    port,
                }
            });
        let servers: Vec<_> = servers.collect();
        if servers.is_empty() {
            return Err(invalid("expected HOST:PORT").into());
        }
        let mut client = ClientConfig::default();
        client.java = broker.java.clone();
        let protocol = match (set_login(&mut client)?, set_tls(broker, &mut client)?) {
            (true, true) => "SASL_SSL",
            (true, false) => "SASL_PLAINTEXT",
            (false, true) => "SSL",
            (false, false) => "PLAINTEXT",
        };
        client.set("security.protocol", protocol);
        Ok(Self {
            servers,
            chroot: chroot.trim_end_matches('/').to_owned(),
            connection: client.connection()?,
        })
    }
}

/// Translates the TLS settings (KIP-515), or else the system properties of ZooKeeper's client.
/// Returns whether TLS is enabled.
fn set_tls(broker: &ClientConfig, client: &mut ClientConfig) -> Result<bool, SettingError> {
    let java = &broker.java;
    for store in ["key", "trust"] {
        for part in ["location", "password", "type"] {
            let key = format!("ssl.{store}store.{part}");
            let property = java.property(&format!("zookeeper.ssl.{store}Store.{part}"));
            if let Some(value) = broker.get(&format!("zookeeper.{key}")).or(property) {
                client.set(&key, value);
                // Without a type, ZooKeeper's client uses the extension.
                if part == "location" && value.trim().ends_with(".pem") {
                    client.set(&format!("ssl.{store}store.type"), "PEM");
                }
            }
        }
    }
    let disabled =
        (java.property("zookeeper.ssl.hostnameVerification") == Some("false")).then_some("");
    if let Some(value) = broker
        .get("zookeeper.ssl.endpoint.identification.algorithm")
        .or(disabled)
    {
        client.set("ssl.endpoint.identification.algorithm", value);
    }
    broker.flag(
        "zookeeper.ssl.client.enable",
        java.property("zookeeper.client.secure") == Some("true"),
    )
}

/// Translates the section `Client` of the JAAS file. Returns whether there is one.
fn set_login(client: &mut ClientConfig) -> Result<bool, SettingError> {
    let java = client.java.clone();
    if java.property("zookeeper.sasl.client") == Some("false") {
        return Ok(false);
    }
    match java.first_login_module(
        java.property("zookeeper.sasl.clientconfig")
            .unwrap_or("Client"),
    )? {
        None => return Ok(false),
        Some((LoginModule::Kerberos, options)) => {
            let options: String = options
                .with_prefix("")
                .map(|(name, value)| format!(" {name}={value:?}"))
                .filter(|option| !option.starts_with(" serviceName="))
                .collect();
            client.set(
                "sasl.jaas.config",
                &format!("com.sun.security.auth.module.Krb5LoginModule required{options};"),
            );
            client.set(
                "sasl.kerberos.service.name",
                java.property("zookeeper.sasl.client.username")
                    .unwrap_or("zookeeper"),
            );
        }
        Some((_, options)) => {
            client.set("sasl.mechanism", "PLAIN");
            for name in ["username", "password"] {
                client.set(
                    &format!("sasl.{name}"),
                    options.exact(name).unwrap_or_default(),
                );
            }
        }
    }
    Ok(true)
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
