//! The entities that the options of `kafka-configs` select.
//!
//! An *entity* is an object with configs or quotas, such as a topic or a user. It has a type and a
//! name. A quota can also belong to a pair of user and client id, which has two of each.
//!
//! Users, clients, brokers and IP addresses have a *default entity*, whose values apply to all
//! entities of the type that have none of their own.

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

/// How the command line refers to an entity type.
#[derive(Clone, Copy)]
struct Syntax {
    kind: EntityType,
    /// The value of `--entity-type`.
    plural: &'static str,
    /// The option that selects one entity.
    option: &'static str,
    /// The option that selects the default entity, if the type has one.
    defaults_option: Option<&'static str>,
}

impl Syntax {
    const fn new(
        kind: EntityType,
        plural: &'static str,
        option: &'static str,
        defaults_option: Option<&'static str>,
    ) -> Self {
        Self {
            kind,
            plural,
            option,
            defaults_option,
        }
    }
}

const TYPES: [Syntax; 8] = [
    Syntax::new(Topic, "topics", "topic", None),
    Syntax::new(Client, "clients", "client", Some("client-defaults")),
    Syntax::new(User, "users", "user", Some("user-defaults")),
    Syntax::new(Broker, "brokers", "broker", Some("broker-defaults")),
    Syntax::new(BrokerLogger, "broker-loggers", "broker-logger", None),
    Syntax::new(Ip, "ips", "ip", Some("ip-defaults")),
    Syntax::new(ClientMetrics, "client-metrics", "client-metrics", None),
    Syntax::new(Group, "groups", "group", None),
];

/// The selected entities. The name at an index belongs to the type at the same index. There can be
/// fewer names than types: a type without a name selects all of its entities.
///
/// The lists are separate because the command line gives them separately, and their lengths can
/// differ. `--entity-type users --entity-type clients --entity-name alice` selects all client ids
/// of the user `alice`.
#[derive(Debug, PartialEq, Eq)]
pub struct Entities {
    pub types: Vec<EntityType>,
    pub names: Vec<EntityName>,
}

/// Selects one entity of a type.
#[derive(Debug, PartialEq, Eq)]
pub enum EntityName {
    Default,
    Named(String),
}

impl EntityName {
    /// The empty name on the command line also selects the default entity.
    fn parse(name: &str) -> Self {
        match name {
            "" => Self::Default,
            name => Self::Named(name.to_owned()),
        }
    }

    /// Returns the name, or `None` for the default entity.
    pub fn as_named(&self) -> Option<&str> {
        match self {
            Self::Default => None,
            Self::Named(name) => Some(name),
        }
    }

    /// Returns the name for the config APIs, in which the default entity has the empty name.
    pub fn resource_name(&self) -> &str {
        self.as_named().unwrap_or_default()
    }
}

impl EntityType {
    /// Parses a value of `--entity-type`.
    fn parse(value: &str) -> Result<Self, Stop> {
        let Some(syntax) = TYPES.iter().find(|syntax| syntax.plural == value) else {
            let names = TYPES.map(|syntax| syntax.plural).join(", ");
            bail!("Invalid entity type {value}: must be one of {names}");
        };
        Ok(syntax.kind)
    }

    /// Name in the plural, as on the command line.
    pub fn plural(self) -> &'static str {
        let syntax = TYPES.iter().find(|syntax| syntax.kind == self);
        syntax.map_or("", |syntax| syntax.plural)
    }

    pub fn singular(self) -> &'static str {
        let plural = self.plural();
        plural.strip_suffix('s').unwrap_or(plural)
    }

    /// Returns the resource type for DescribeConfigs, or `None` for an entity that has quotas.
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
    /// Reads either the generic options, such as `--entity-type`, or shorthands such as `--topic`.
    pub fn new(options: &Options) -> Result<Self, Stop> {
        let generic = Self::from_generic_options(options)?;
        let shorthand = Self::from_shorthand_options(options);

        let has_generic = !generic.types.is_empty() || !generic.names.is_empty();
        if has_generic && !shorthand.types.is_empty() {
            bail!(
                "--entity-type, --entity-name and --entity-default cannot be combined with \
                 options such as --topic"
            );
        }

        let entities = if has_generic { generic } else { shorthand };
        entities.check()?;
        Ok(entities)
    }

    /// Reads `--entity-type`, `--entity-name` and `--entity-default` in the order of the command
    /// line.
    fn from_generic_options(options: &Options) -> Result<Self, Stop> {
        let types = options
            .values("entity-type")
            .map(EntityType::parse)
            .collect::<Result<_, _>>()?;
        let names = options
            .given()
            .filter_map(|(option, value)| match option {
                "entity-name" => value.map(EntityName::parse),
                "entity-default" => Some(EntityName::Default),
                _ => None,
            })
            .collect();
        Ok(Self { types, names })
    }

    /// Reads options such as `--user` and `--client-defaults`. As in Kafka's tool, named entities
    /// come before default entities, regardless of their order on the command line.
    fn from_shorthand_options(options: &Options) -> Self {
        let mut types = Vec::new();
        let mut names = Vec::new();
        for syntax in TYPES {
            if let Some(name) = options.value(syntax.option) {
                types.push(syntax.kind);
                names.push(EntityName::parse(name));
            }
        }

        for syntax in TYPES {
            if let Some(option) = syntax.defaults_option
                && options.has(option)
            {
                types.push(syntax.kind);
                names.push(EntityName::Default);
            }
        }
        Self { types, names }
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

        let is_broker = self.has_type(Broker) || self.has_type(BrokerLogger);
        for name in self.explicit_names() {
            if is_broker && name.parse::<i32>().is_err() {
                bail!("The id of a broker must be a number: {name}");
            }
            // The port 0 is a placeholder: the call only checks that the name resolves.
            if self.has_type(Ip) && (name, 0).to_socket_addrs().is_err() {
                bail!("{name} is not an IP address or the name of a host");
            }
        }
        Ok(())
    }

    /// Fails if `--entity-default` is given for a type without a default entity, or if broker
    /// loggers are selected without a broker.
    pub fn check_describe(&self, has_entity_default: bool) -> Result<(), Stop> {
        if has_entity_default && !self.can_have_default() {
            bail!("There are no defaults for {}", self.plurals());
        }
        if self.has_type(BrokerLogger) && !self.has_name() {
            bail!("Specify the id of the broker with --entity-name");
        }
        Ok(())
    }

    /// Fails unless the options select exactly one entity of each type. That can be the default
    /// entity only for a type that has one.
    pub fn check_alter(&self) -> Result<(), Stop> {
        let has_one_name_per_type = self.names.len() == self.types.len();
        let selects_unsupported_default = self.has_default() && !self.can_have_default();
        if !has_one_name_per_type || selects_unsupported_default {
            bail!("Specify which {} to alter", self.plurals());
        }
        Ok(())
    }

    pub fn has_type(&self, kind: EntityType) -> bool {
        self.types.contains(&kind)
    }

    /// Returns whether one of the entities is the default entity of its type.
    pub fn has_default(&self) -> bool {
        self.names.contains(&EntityName::Default)
    }

    /// Returns the names of the entities other than default entities.
    pub fn explicit_names(&self) -> impl Iterator<Item = &str> {
        self.names.iter().filter_map(EntityName::as_named)
    }

    fn has_name(&self) -> bool {
        self.explicit_names().next().is_some()
    }

    /// Returns whether one of the selected types has a default entity.
    fn can_have_default(&self) -> bool {
        TYPES
            .iter()
            .any(|syntax| self.has_type(syntax.kind) && syntax.defaults_option.is_some())
    }

    /// Names the types for a message, such as `users and clients`.
    pub fn plurals(&self) -> String {
        join(self.types.iter().map(|kind| kind.plural()), " and ")
    }
}
