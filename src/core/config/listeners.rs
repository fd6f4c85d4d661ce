//! Listeners: bind addresses, advertised addresses, security protocols, and which listeners are
//! used by the controller or between brokers. Parsing and validation follow Kafka.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ottla_base::listener::is_host;
pub use ottla_base::listener::{Address, Listener, SecurityProtocol};

use super::error::SettingError;
use super::value::java_trim;

/// All listeners of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listeners {
    pub all: Vec<Listener>,
    /// `controller.listener.names` in upper case. On a broker without the controller role, these
    /// listeners are not in `all`.
    pub controller_names: Vec<String>,
    /// Security protocol of the first controller listener, which brokers without the controller
    /// role connect to.
    pub controller_protocol: Option<SecurityProtocol>,
    /// Name of the inter-broker listener.
    pub inter_broker: String,
}

impl Listeners {
    /// Listeners for clients and other brokers.
    pub fn broker(&self) -> impl Iterator<Item = &Listener> {
        self.all.iter().filter(|listener| !listener.is_controller)
    }

    pub fn controller(&self) -> impl Iterator<Item = &Listener> {
        self.all.iter().filter(|listener| listener.is_controller)
    }

    pub fn by_name(&self, name: &str) -> Option<&Listener> {
        self.all.iter().find(|listener| listener.name == name)
    }
}

/// Creates a listener that this node does not bind. It only selects the settings of outgoing
/// connections.
pub(super) fn unbound_listener(name: String, protocol: SecurityProtocol) -> Listener {
    Listener {
        name,
        protocol,
        host: String::new(),
        port: 0,
        advertised: None,
        is_controller: false,
    }
}

/// Unparsed values of the keys that define the listeners.
pub(super) struct ListenerSettings {
    pub listeners: Vec<String>,
    pub advertised: Option<Vec<String>>,
    pub controller_names: Vec<String>,

    /// `listener.security.protocol.map`. `protocol_map_given` is false if this is the default
    /// value.
    pub protocol_map: String,
    pub protocol_map_given: bool,

    pub inter_broker_name: Option<String>,
    pub inter_broker_protocol: String,
    pub inter_broker_protocol_given: bool,

    pub is_broker: bool,
    pub is_controller: bool,
}

/// One entry of `listeners` or `advertised.listeners`.
struct Endpoint {
    /// Name of the listener in upper case.
    name: String,
    protocol: SecurityProtocol,
    address: Address,
}

/// Security protocols by listener name in upper case.
type Protocols = BTreeMap<String, SecurityProtocol>;

const MAP: &str = "listener.security.protocol.map";
const CONTROLLER: &str = "controller.listener.names";

/// Parses and validates the listeners. Stops at the first error.
pub(super) fn parse(settings: &ListenerSettings) -> Result<Listeners, SettingError> {
    let controller_names: Vec<String> = settings
        .controller_names
        .iter()
        .map(|name| name.to_uppercase())
        .collect();
    let mut protocols = parse_protocol_map(&settings.protocol_map)?;
    add_controller_protocols(&mut protocols, settings, &controller_names);

    let bound = endpoints("listeners", &settings.listeners, &protocols)?;
    check_ports(&bound, &settings.listeners)?;

    let advertised = match &settings.advertised {
        Some(entries) => endpoints("advertised.listeners", entries, &protocols)?,
        None => Vec::new(),
    };
    check_advertised(&advertised, &bound, &controller_names, settings.is_broker)?;

    let mut all = Vec::new();
    for Endpoint {
        name,
        protocol,
        address,
    } in bound
    {
        let advertised = advertised.iter().find(|endpoint| endpoint.name == name);
        all.push(Listener {
            advertised: advertised.map(|endpoint| endpoint.address.clone()),
            is_controller: controller_names.contains(&name),
            name,
            protocol,
            host: address.host,
            port: address.port,
        });
    }

    let inter_broker = inter_broker_name(settings, &protocols)?;
    let controller_protocol = controller_names
        .first()
        .and_then(|name| protocols.get(name))
        .copied();
    let listeners = Listeners {
        all,
        controller_names,
        controller_protocol,
        inter_broker,
    };

    check_roles(settings, &listeners, &protocols)?;
    Ok(listeners)
}

/// Parses a list of `NAME:PROTOCOL` entries.
fn parse_protocol_map(text: &str) -> Result<Protocols, SettingError> {
    let entries = text
        .split(',')
        .map(java_trim)
        .filter(|entry| !entry.is_empty());

    // As in Apache Kafka, a repeated name replaces the earlier entry only if it has the same
    // spelling. `a:SSL,a:PLAINTEXT` selects PLAINTEXT, whereas `a:SSL,A:PLAINTEXT` is rejected
    // below.
    let mut by_spelling = BTreeMap::new();
    for entry in entries {
        let Some((name, protocol_name)) = entry.rsplit_once(':') else {
            let why = format!("'{entry}' is not of the form NAME:PROTOCOL");
            return Err(SettingError::new(MAP, why));
        };
        let protocol_name = java_trim(protocol_name);
        let Some(protocol) = SecurityProtocol::from_name(protocol_name) else {
            let why = format!("Invalid security protocol `{protocol_name}` defined in {MAP}");
            return Err(SettingError::new(MAP, why));
        };
        by_spelling.insert(java_trim(name), protocol);
    }

    let mut protocols = Protocols::new();
    for (name, protocol) in by_spelling {
        let name = name.to_uppercase();
        let previous = protocols.insert(name.clone(), protocol);
        if previous.is_some_and(|previous| previous != protocol) {
            let why = format!("listener {name} has two security protocols; remove one");
            return Err(SettingError::new(MAP, why));
        }
    }

    Ok(protocols)
}

/// Extends the default protocol map, so that a controller listener with a custom name uses
/// PLAINTEXT. If any listener uses another protocol, the user must map the controller listener
/// explicitly.
fn add_controller_protocols(
    protocols: &mut Protocols,
    settings: &ListenerSettings,
    controller_names: &[String],
) {
    // The default map contains only the names of the protocols, so a name identifies its protocol.
    let is_secure = |name: &str| {
        SecurityProtocol::from_name(name)
            .is_some_and(|protocol| protocol != SecurityProtocol::Plaintext)
    };
    let has_secure_listener = settings
        .listeners
        .iter()
        .map(|entry| entry.split(':').next().unwrap_or_default().to_uppercase())
        .chain(controller_names.iter().cloned())
        .any(|name| is_secure(&name));
    if settings.protocol_map_given || has_secure_listener {
        return;
    }

    for name in controller_names {
        protocols
            .entry(name.clone())
            .or_insert(SecurityProtocol::Plaintext);
    }
}

/// Parses the entries of `key`. Each one needs a security protocol and a unique name.
fn endpoints(
    key: &'static str,
    entries: &[String],
    protocols: &Protocols,
) -> Result<Vec<Endpoint>, SettingError> {
    let mut endpoints: Vec<Endpoint> = Vec::with_capacity(entries.len());
    for entry in entries {
        let Some((name, address)) = split_endpoint(entry) else {
            let why =
                format!("Unable to parse {entry} to a broker endpoint (allowed: NAME://host:port)");
            return Err(SettingError::new(key, why));
        };
        let Some(&protocol) = protocols.get(&name) else {
            let why = format!("No security protocol defined for listener {name} in {MAP}");
            return Err(SettingError::new(key, why));
        };
        if endpoints.iter().any(|endpoint| endpoint.name == name) {
            let why = format!(
                "Each listener must have a different name, listeners: {}",
                entries.join(",")
            );
            return Err(SettingError::new(key, why));
        }

        endpoints.push(Endpoint {
            name,
            protocol,
            address,
        });
    }

    Ok(endpoints)
}

/// Splits `NAME://host:port` into the name in upper case and the address.
fn split_endpoint(entry: &str) -> Option<(String, Address)> {
    let (name, address) = entry.rsplit_once("://")?;
    let (host, port) = address.rsplit_once(':')?;
    let host = host.strip_prefix('[').unwrap_or(host);
    let host = host.strip_suffix(']').unwrap_or(host);
    if !is_host(host) {
        return None;
    }

    let address = Address {
        host: host.to_owned(),
        port: port.parse().ok()?,
    };
    Some((name.to_uppercase(), address))
}

fn check_ports(bound: &[Endpoint], entries: &[String]) -> Result<(), SettingError> {
    for (index, endpoint) in bound.iter().enumerate() {
        let mut later = bound.iter().skip(index + 1);
        if later.any(|other| ports_conflict(&endpoint.address, &other.address)) {
            let why = format!(
                "Each listener must have a different port unless exactly one listener has an IPv4 \
                 address and the other IPv6 address, listeners: {}, port: {}",
                entries.join(","),
                endpoint.address.port
            );
            return Err(SettingError::new("listeners", why));
        }
    }

    Ok(())
}

/// Two listeners can only share a port if one has an IPv4 address and the other an IPv6 address.
/// Port 0 never conflicts, because the operating system chooses a free port.
fn ports_conflict(one: &Address, other: &Address) -> bool {
    if one.port != other.port || one.port == 0 {
        return false;
    }

    match (one.host.parse::<IpAddr>(), other.host.parse::<IpAddr>()) {
        (Ok(one), Ok(other)) => one.is_ipv4() == other.is_ipv4(),
        // A host name or an empty host can stand for either address family.
        _ => true,
    }
}

fn check_advertised(
    advertised: &[Endpoint],
    bound: &[Endpoint],
    controller_names: &[String],
    is_broker: bool,
) -> Result<(), SettingError> {
    const KEY: &str = "advertised.listeners";

    for Endpoint { name, address, .. } in advertised {
        if address.host == "0.0.0.0" {
            let why = format!(
                "{KEY} cannot use the nonroutable meta-address 0.0.0.0. Use a routable IP address."
            );
            return Err(SettingError::new(KEY, why));
        }

        // A broker can advertise only the listeners that it binds. Controller listeners are exempt.
        let is_bound = bound.iter().any(|endpoint| endpoint.name == *name);
        if is_broker && !is_bound && !controller_names.contains(name) {
            let names: Vec<&str> = bound
                .iter()
                .map(|endpoint| endpoint.name.as_str())
                .collect();
            let why = format!(
                "{KEY} listener names must be equal to or a subset of the ones defined in \
                 listeners. Found {name}. The valid options based on the current configuration \
                 are {}",
                names.join(",")
            );
            return Err(SettingError::new(KEY, why));
        }
    }

    Ok(())
}

/// Returns the name of the inter-broker listener. By default, it is the name of the inter-broker
/// protocol.
fn inter_broker_name(
    settings: &ListenerSettings,
    protocols: &Protocols,
) -> Result<String, SettingError> {
    const KEY: &str = "inter.broker.listener.name";

    let Some(name) = &settings.inter_broker_name else {
        return Ok(settings.inter_broker_protocol.to_uppercase());
    };

    if settings.inter_broker_protocol_given {
        let why = format!("Only one of {KEY} and security.inter.broker.protocol should be set.");
        return Err(SettingError::new(KEY, why));
    }
    if !protocols.contains_key(&name.to_uppercase()) {
        let why = format!("Listener with name {name} defined in {KEY} not found in {MAP}.");
        return Err(SettingError::new(KEY, why));
    }

    Ok(name.to_uppercase())
}

/// Checks that the listeners match `process.roles`.
fn check_roles(
    settings: &ListenerSettings,
    listeners: &Listeners,
    protocols: &Protocols,
) -> Result<(), SettingError> {
    if settings.is_controller {
        check_controller_listeners(settings, listeners)?;
    } else {
        check_remote_controller_listeners(listeners, protocols)?;
    }

    if settings.is_broker {
        check_broker_listeners(settings, listeners)?;
    }

    Ok(())
}

/// A controller must bind all controller listeners, and no others unless it is also a broker.
fn check_controller_listeners(
    settings: &ListenerSettings,
    listeners: &Listeners,
) -> Result<(), SettingError> {
    if listeners.controller_names.is_empty() {
        let why =
            format!("{CONTROLLER} must contain at least one of the listeners on a controller");
        return Err(SettingError::new(CONTROLLER, why));
    }

    for name in &listeners.controller_names {
        if listeners.by_name(name).is_none() {
            let why = format!(
                "{CONTROLLER} must only contain values appearing in listeners; {name} does not"
            );
            return Err(SettingError::new(CONTROLLER, why));
        }
    }

    if !settings.is_broker && listeners.broker().next().is_some() {
        let why = format!(
            "listeners must only contain listeners of {CONTROLLER} when process.roles=controller"
        );
        return Err(SettingError::new("listeners", why));
    }

    Ok(())
}

/// A node without the controller role binds no controller listener, but needs their security
/// protocols to connect to them.
fn check_remote_controller_listeners(
    listeners: &Listeners,
    protocols: &Protocols,
) -> Result<(), SettingError> {
    if listeners.controller().next().is_some() {
        let why =
            format!("{CONTROLLER} must not contain a value of listeners when process.roles=broker");
        return Err(SettingError::new(CONTROLLER, why));
    }

    for name in &listeners.controller_names {
        if !protocols.contains_key(name) {
            let why = format!("Controller listener with name {name} not found in {MAP}");
            return Err(SettingError::new(CONTROLLER, why));
        }
    }

    Ok(())
}

/// A broker must advertise the inter-broker listener.
fn check_broker_listeners(
    settings: &ListenerSettings,
    listeners: &Listeners,
) -> Result<(), SettingError> {
    // Without `advertised.listeners`, all listeners are advertised.
    let is_offered =
        |listener: &&Listener| settings.advertised.is_none() || listener.advertised.is_some();
    let offered: Vec<&str> = listeners
        .broker()
        .filter(is_offered)
        .map(|listener| listener.name.as_str())
        .collect();

    if offered.is_empty() {
        let why = "There must be at least one broker advertised listener. Perhaps all listeners \
                   appear in controller.listener.names?";
        return Err(SettingError::new("listeners", why));
    }

    if !offered.contains(&listeners.inter_broker.as_str()) {
        let why = format!(
            "inter.broker.listener.name must be a listener name defined in advertised.listeners; \
             it is {}. The valid options based on currently configured listeners are {}",
            listeners.inter_broker,
            offered.join(",")
        );
        return Err(SettingError::new("inter.broker.listener.name", why));
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::value::split_list;
    use super::*;

    const DEFAULT_MAP: &str =
        "SASL_SSL:SASL_SSL,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT";

    fn settings(listeners: &str, advertised: Option<&str>) -> ListenerSettings {
        ListenerSettings {
            listeners: split_list(listeners),
            advertised: advertised.map(split_list),
            controller_names: vec!["CONTROLLER".to_owned()],
            protocol_map: DEFAULT_MAP.to_owned(),
            protocol_map_given: false,
            inter_broker_name: None,
            inter_broker_protocol: "PLAINTEXT".to_owned(),
            inter_broker_protocol_given: false,
            is_broker: true,
            is_controller: true,
        }
    }

    #[test]
    fn a_combined_node() {
        let found = parse(&settings(
            "PLAINTEXT://:9092,CONTROLLER://[::1]:9093",
            Some("plaintext://broker.example:19092"),
        ))
        .expect("good listeners");

        let client = found.by_name("PLAINTEXT").expect("the client listener");
        assert_eq!((client.host.as_str(), client.port), ("", 9092));
        assert_eq!(
            client
                .advertised
                .as_ref()
                .map(ToString::to_string)
                .as_deref(),
            Some("broker.example:19092")
        );

        let controller = found
            .by_name("CONTROLLER")
            .expect("the controller listener");
        assert!(controller.is_controller && controller.protocol == SecurityProtocol::Plaintext);
        assert_eq!((controller.host.as_str(), controller.port), ("::1", 9093));

        assert_eq!(found.inter_broker, "PLAINTEXT");
        assert_eq!(found.broker().count(), 1);
    }

    #[test]
    fn invalid_values_are_rejected_as_in_kafka() {
        let refuse = |listeners: &str, advertised: Option<&str>| {
            parse(&settings(listeners, advertised)).expect_err("refusal")
        };
        let good = "PLAINTEXT://:9092,CONTROLLER://:9093";

        assert_eq!(
            refuse("PLAINTEXT:9092,CONTROLLER://:9093", None).key,
            "listeners"
        );
        assert_eq!(
            refuse("PLAINTEXT://:9092,CONTROLLER://:9092", None).key,
            "listeners"
        );
        assert_eq!(
            refuse("PLAINTEXT://:9092,plaintext://:9093", None).key,
            "listeners"
        );
        assert_eq!(
            refuse("PLAINTEXT://:99999,CONTROLLER://:9093", None).key,
            "listeners"
        );
        assert_eq!(
            refuse("EXTERNAL://:9092,CONTROLLER://:9093", None).key,
            "listeners"
        );
        assert_eq!(refuse("CONTROLLER://:9093", None).key, "listeners");
        assert_eq!(
            refuse("PLAINTEXT://:9092", None).key,
            "controller.listener.names"
        );
        assert_eq!(
            refuse(good, Some("PLAINTEXT://0.0.0.0:9092")).key,
            "advertised.listeners"
        );
        assert_eq!(
            refuse(good, Some("SSL://h:9092")).key,
            "advertised.listeners"
        );

        let mut both = settings(good, None);
        both.inter_broker_name = Some("PLAINTEXT".to_owned());
        both.inter_broker_protocol_given = true;
        assert_eq!(
            parse(&both).expect_err("refusal").key,
            "inter.broker.listener.name"
        );

        let mut secure = settings("SSL://:9092,CONTROLLER://:9093", None);
        secure.inter_broker_protocol = "SSL".to_owned();
        assert_eq!(
            parse(&secure)
                .expect_err("the controller needs a protocol of its own")
                .key,
            "listeners"
        );
    }

    #[test]
    fn both_ip_families_may_share_a_port() {
        let found = parse(&settings(
            "PLAINTEXT://127.0.0.1:9092,SSL://[::1]:9092,CONTROLLER://:9093",
            None,
        ));
        // The default protocol map does not apply to the controller listener if another listener
        // uses SSL.
        assert_eq!(found.expect_err("refusal").key, "listeners");

        let mut mapped = settings("A://127.0.0.1:9092,B://[::1]:9092,CONTROLLER://:9093", None);
        mapped.protocol_map = "A:PLAINTEXT,B:PLAINTEXT,CONTROLLER:PLAINTEXT".to_owned();
        mapped.protocol_map_given = true;
        mapped.inter_broker_name = Some("a".to_owned());
        assert_eq!(parse(&mapped).expect("good listeners").all.len(), 3);
    }
}
