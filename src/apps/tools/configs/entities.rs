//! The entities that the options of `kafka-configs` select.

use std::net::ToSocketAddrs as _;

use ottla_client::configs::ResourceKind;
use ottla_client::join;
use ottla_client::quotas::QuotaEntityKind;

use crate::{Options, Stop, bail};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntityType {
    Topic,
    Client,
    User,
    Broker,
    BrokerLogger,
    Ip,
    ClientMetrics,
    Group,
}

use EntityType::{Broker, BrokerLogger, Client, ClientMetrics, Group, Ip, Topic, User};

/// For each entity type: its `--entity-type` value, the option that selects one entity, and the
/// option that selects the default entity.
const TYPES: [(EntityType, &str, &str, Option<&str>); 8] = [
    (Topic, "topics", "topic", None),
    (Client, "clients", "client", Some("client-defaults")),
    (User, "users", "user", Some("user-defaults")),
    (Broker, "brokers", "broker", Some("broker-defaults")),
    (BrokerLogger, "broker-loggers", "broker-logger", None),
    (Ip, "ips", "ip", Some("ip-defaults")),
    (ClientMetrics, "client-metrics", "client-metrics", None),
    (Group, "groups", "group", None),
];

/// Types and names, in the order in which Kafka's tool uses them. There can be fewer names than
/// types, and the default entity has an empty name.
#[derive(Debug, PartialEq, Eq)]
pub struct Entities {
    pub types: Vec<EntityType>,
    pub names: Vec<String>,
}

impl EntityType {
    /// Name in the plural, as on the command line.
    pub fn plural(self) -> &'static str {
        let row = TYPES.iter().find(|(kind, ..)| *kind == self);
        row.map_or("", |(_, name, ..)| name)
    }

    pub fn singular(self) -> &'static str {
        let plural = self.plural();
        plural.strip_suffix('s').unwrap_or(plural)
    }

    pub fn resource_kind(self) -> Option<ResourceKind> {
        match self {
            Topic => Some(ResourceKind::Topic),
            Broker => Some(ResourceKind::Broker),
            BrokerLogger => Some(ResourceKind::BrokerLogger),
            ClientMetrics => Some(ResourceKind::ClientMetrics),
            Group => Some(ResourceKind::Group),
            Client | User | Ip => None,
        }
    }

    pub fn quota_kind(self) -> Option<QuotaEntityKind> {
        match self {
            User => Some(QuotaEntityKind::User),
            Client => Some(QuotaEntityKind::ClientId),
            Ip => Some(QuotaEntityKind::Ip),
            _ => None,
        }
    }
}

impl Entities {
    pub fn new(options: &Options) -> Result<Self, Stop> {
        let mut types = Vec::new();
        for value in options.values("entity-type") {
            let row = TYPES.iter().find(|(_, name, ..)| *name == value);
            let names = || TYPES.map(|(_, name, ..)| name).join(", ");
            let unknown = || {
                Stop::Failed(format!(
                    "Invalid entity type {value}: must be one of {}",
                    names()
                ))
            };
            types.push(row.ok_or_else(unknown)?.0);
        }
        let names = options.given().filter_map(|(option, value)| match option {
            "entity-name" => value,
            "entity-default" => Some(""),
            _ => None,
        });
        let mut names: Vec<String> = names.map(str::to_owned).collect();
        let is_generic = !types.is_empty() || !names.is_empty();
        let before = types.len();
        for (kind, _, option, _) in TYPES {
            types.extend(options.has(option).then_some(kind));
            names.extend(options.value(option).map(str::to_owned));
        }
        for (kind, _, _, option) in TYPES {
            if option.is_some_and(|option| options.has(option)) {
                types.push(kind);
                names.push(String::new());
            }
        }
        if is_generic && types.len() > before {
            bail!(
                "--entity-type, --entity-name and --entity-default cannot be combined with \
                 options such as --topic"
            );
        }
        let entities = Self { types, names };
        entities.check()?;
        Ok(entities)
    }

    /// Checks the combination of types, and the form of the names.
    fn check(&self) -> Result<(), Stop> {
        match self.types.as_slice() {
            [] => bail!("At least one entity type must be specified"),
            [_] | [User, Client] | [Client, User] => {}
            _ => {
                bail!("Only 'users' and 'clients' can be specified together");
            }
        }
        for name in self.names.iter().filter(|name| !name.is_empty()) {
            if (self.has_type(Broker) || self.has_type(BrokerLogger))
                && name.parse::<i32>().is_err()
            {
                bail!("The id of a broker must be a number: {name}");
            }
            if self.has_type(Ip) && (name.as_str(), 0).to_socket_addrs().is_err() {
                bail!("{name} is not an IP address or the name of a host");
            }
        }
        Ok(())
    }

    pub fn check_describe(&self, has_entity_default: bool) -> Result<(), Stop> {
        if has_entity_default && !self.can_have_default() {
            bail!("There are no defaults for {}", self.plurals());
        }
        if self.has_type(BrokerLogger) && !self.has_name() {
            bail!("Specify the id of the broker with --entity-name");
        }
        Ok(())
    }

    pub fn check_alter(&self) -> Result<(), Stop> {
        if self.names.len() != self.types.len() || (!self.can_have_default() && !self.has_name()) {
            bail!("Specify which {} to alter", self.plurals());
        }
        Ok(())
    }

    pub fn has_type(&self, kind: EntityType) -> bool {
        self.types.contains(&kind)
    }

    fn has_name(&self) -> bool {
        self.names.iter().any(|name| !name.is_empty())
    }

    fn can_have_default(&self) -> bool {
        [User, Client, Broker, Ip]
            .iter()
            .any(|kind| self.has_type(*kind))
    }

    pub fn plurals(&self) -> String {
        join(self.types.iter().map(|kind| kind.plural()), " and ")
    }
}
