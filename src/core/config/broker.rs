//! Startup configuration of a node. It is read from `server.properties` or from Ottla's defaults, with command line
//! overrides. References are resolved, all values are validated, and the settings that are needed at startup are
//! parsed.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::check;
use super::compound_values::{Voter, parse_voter, split_host_port};
use super::console;
use super::def::{ConfigDef, Default};
use super::defs::{self, Scope};
use super::error::SettingError;
pub use super::error::StartError;
use super::java_options::JavaOptions;
use super::jmx;
use super::keys;
use super::listeners::{self, ListenerSettings, Listeners};
use super::peer_connections;
use super::properties;
use super::providers::{Environment, Providers};
use super::sasl;
use super::settings::{Settings, value_or_default};
use super::startup_warnings::{self, StartupWarnings};
use super::synonyms::{listener_base, mechanism_key};
use super::tls;
use super::value::{self, Value, parse_value};

/// Sources of the startup configuration.
pub struct Source<'a> {
    /// Path of a `server.properties`. If there is none, or if it does not define the role, id or quorum of the node,
    /// Ottla's own defaults apply; see [`NO_FILE`].
    pub file: Option<&'a Path>,
    /// `--override key=value`. If a key is repeated, the last value applies.
    pub overrides: &'a [(String, String)],
    pub environment: Environment<'a>,
}

/// Settings of a container image, in addition to the file and the command line.
#[derive(Debug, Default)]
pub struct ContainerSettings {
    /// Defaults that replace Kafka's, for keys that are not set elsewhere.
    pub defaults: Vec<(String, String)>,
    /// Changes to [`NO_FILE`], which applies unless the file or the variables define the role, id or quorum.
    pub single_node_defaults: Vec<(String, String)>,
    /// Environment variable, key and value. These take precedence over the file.
    pub variables: Vec<(String, String, String)>,
}

/// Defaults of a node without a configuration file: broker and controller in one process, for clients on the same
/// machine.
///
/// The replication factors are 1 because there is only one node. The initial rebalance delay of groups is 0, as in
/// Apache Kafka's sample file, because on a developer's machine no other members are expected to join.
pub const NO_FILE: &[(&str, &str)] = &[
    ("process.roles", "broker,controller"),
    ("node.id", "1"),
    (
        "listeners",
        "PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093",
    ),
    ("controller.listener.names", "CONTROLLER"),
    ("controller.quorum.bootstrap.servers", "localhost:9093"),
    ("log.dirs", "./ottla-data"),
    ("offsets.topic.replication.factor", "1"),
    ("transaction.state.log.replication.factor", "1"),
    ("transaction.state.log.min.isr", "1"),
    ("share.coordinator.state.topic.replication.factor", "1"),
    ("share.coordinator.state.topic.min.isr", "1"),
    ("group.initial.rebalance.delay.ms", "0"),
    ("ottla.auto.create.topics.wait.enable", "true"),
    ("ottla.console.listeners", "localhost:9644"),
];

/// UTF-8 byte order mark at the start of a file.
const UTF8_MARK: &[u8] = b"\xEF\xBB\xBF";
const UTF16_MARK: &[u8] = b"\xFF\xFE";

/// The validated startup configuration of a node. Values are read through [`Settings`].
#[derive(Clone, Debug)]
pub struct BrokerConfig {
    originals: BTreeMap<String, OriginalValue>,
    pub node_id: i32,
    pub is_broker: bool,
    pub is_controller: bool,
    pub rack: Option<String>,
    pub listeners: Listeners,
    pub log_dirs: Vec<PathBuf>,
    pub metadata_log_dir: PathBuf,
    /// `controller.quorum.voters`. Empty if the voters are stored in the metadata log.
    pub voters: Vec<Voter>,
    /// `controller.quorum.bootstrap.servers` as host and port.
    pub bootstrap_controllers: Vec<(String, u16)>,
    pub(super) java: JavaOptions,
    /// The configuration without the dynamic values that apply at the start, if there are any.
    pub(super) without_dynamic: Option<Arc<Self>>,
    notices: StartupWarnings,
}

#[derive(Clone)]
pub(super) struct OriginalValue {
    pub value: String,
    pub location: ValueLocation,
}

/// Omits the value, which may be a password.
impl fmt::Debug for OriginalValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.location.fmt(f)
    }
}

/// Source of a value, for error messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ValueLocation {
    File {
        path: Arc<Path>,
        line: usize,
    },
    Override,
    /// An environment variable, by name.
    Variable(String),
    BuiltIn,
    /// Changed dynamically after the file was loaded.
    Changed,
}

impl fmt::Display for ValueLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File { path, line } => write!(f, "{}:{line}", path.display()),
            Self::Override => f.write_str("--override"),
            Self::Variable(name) => f.write_str(name),
            Self::BuiltIn => f.write_str("built-in"),
            Self::Changed => f.write_str("kafka-configs"),
        }
    }
}

struct StartFindings {
    problems: Vec<SettingError>,
    /// Log messages, one sentence each.
    notices: Vec<String>,
}

impl BrokerConfig {
    /// Loads and validates the configuration. The error lists all problems, not only the first one.
    pub fn load(source: &Source<'_>) -> Result<Self, StartError> {
        Self::load_with(source, &ContainerSettings::default())
    }

    /// Like [`Self::load`], with the settings of a container image.
    pub fn load_with(source: &Source<'_>, container: &ContainerSettings) -> Result<Self, StartError> {
        let mut config = Self::read(source, container)?;
        let start = config.check_start();
        let problems = config.problems(check::rules(&config).into_iter().chain(start.problems));
        if !problems.is_empty() {
            return Err(StartError { problems });
        }
        config.notices.add_security(start.notices);
        config.notices.warnings.extend(jmx::warnings(source.environment));
        Ok(config)
    }

    /// Reads the configuration for a tool that does not start the node, with the checks that `kafka-storage.sh` makes.
    /// Also returns the problems that prevent a start but do not affect the tool: invalid logins or key stores, and
    /// settings that Ottla rejects. They may depend on the environment of the service, such as `KAFKA_OPTS`.
    pub fn load_for_tool(source: &Source<'_>) -> Result<(Self, StartError), StartError> {
        let mut config = Self::read(source, &ContainerSettings::default())?;
        let problems = config.problems(check::rules(&config));
        if !problems.is_empty() {
            return Err(StartError { problems });
        }
        let start = config.check_start();
        config.notices.add_security(start.notices);
        let problems = config.problems(start.problems);
        Ok((config, StartError { problems }))
    }

    /// Reads all values and validates each one on its own.
    fn read(source: &Source<'_>, container: &ContainerSettings) -> Result<Self, StartError> {
        let mut originals = read_sources(source, container)?;
        resolve_references(&mut originals, source.environment)?;
        let deprecation = startup_warnings::of_broker_id(&originals);
        copy_node_id(&mut originals);
        jmx::add_defaults(&mut originals, source.environment);
        let tiering = keys::REMOTE_LOG_STORAGE_SYSTEM_ENABLE.name();
        if originals.contains_key(keys::OTTLA_TIERED_URL.name()) && !originals.contains_key(tiering) {
            insert(&mut originals, tiering, "true", ValueLocation::BuiltIn);
        }
        let problems = check_values(&originals, source.file);
        if !problems.is_empty() {
            return Err(StartError { problems });
        }
        let mut config = Self::assemble(originals, JavaOptions::of(source.environment))?;
        config.notices.warnings.extend(deprecation);
        Ok(config)
    }

    /// Runs the startup checks that Kafka's configuration class does not contain.
    fn check_start(&self) -> StartFindings {
        let (sasl, tls, console) = (sasl::check(self), tls::check(self), console::check(self));
        let notices = sasl.notices.into_iter().chain(tls.notices);
        StartFindings {
            problems: check::refusals(self)
                .into_iter()
                .chain(sasl.problems)
                .chain(tls.problems)
                .chain(peer_connections::problems(self))
                .chain(console.problems)
                .collect(),
            notices: notices.map(|notice| self.locate(notice).to_string()).collect(),
        }
    }

    /// Returns one sentence for each problem, without duplicates. A problem can be found twice, because a listener and
    /// the connections to other nodes share many keys.
    fn problems(&self, errors: impl IntoIterator<Item = SettingError>) -> Vec<String> {
        let mut seen = BTreeSet::new();
        let sentences = errors.into_iter().map(|error| self.locate(error).to_string());
        sentences.filter(|problem| seen.insert(problem.clone())).collect()
    }

    /// Startup warnings for settings that have no effect, one line each.
    pub fn notices(&self) -> &[String] {
        &self.notices.warnings
    }

    /// The [`Self::notices`] about authentication and encryption.
    pub fn security_warnings(&self) -> &[String] {
        &self.notices.security
    }

    /// The unknown settings, each with its location and a similar key if there is one.
    pub fn unknown_settings(&self) -> &[String] {
        &self.notices.unknown
    }

    /// Returns the errors for the settings of other distributions that hold data or enforce a rule.
    pub fn vendor_refusals(&self) -> impl Iterator<Item = SettingError> {
        self.raw_values()
            .filter(|(key, _)| !startup_warnings::is_undefined_but_read(key, &self.originals))
            .filter_map(|(key, value)| Some(SettingError::new(key, super::vendors::refusal(key, value)?)))
    }

    /// Returns a line that lists the settings of components that only Apache Kafka has.
    pub fn ignored_settings_note(&self) -> Option<&str> {
        self.notices.remark.as_deref()
    }

    /// Returns whether the Java options in the environment disable IPv6.
    pub fn prefers_ipv4_stack(&self) -> bool {
        self.java.property("java.net.preferIPv4Stack") == Some("true")
    }

    /// Returns the unparsed value if the key is set.
    pub fn raw_value(&self, key: &str) -> Option<&str> {
        self.originals.get(key).map(|original| original.value.as_str())
    }

    /// Returns whether the key is set in the file, on the command line or by a variable, and not only by Ottla's own
    /// defaults.
    pub fn is_set(&self, key: &str) -> bool {
        self.originals
            .get(key)
            .is_some_and(|original| original.location != ValueLocation::BuiltIn)
    }

    /// All keys that are set, including unknown ones.
    pub fn raw_values(&self) -> impl Iterator<Item = (&str, &str)> {
        self.originals
            .iter()
            .map(|(key, original)| (key.as_str(), original.value.as_str()))
    }

    /// Returns a copy with the given values replaced. Settings that were already parsed when the file was loaded, such
    /// as the listeners, do not change.
    pub(super) fn with(&self, values: &[(&str, &str)]) -> Self {
        let mut config = self.clone();
        for (key, value) in values {
            let (value, location) = ((*value).to_owned(), ValueLocation::Changed);
            config
                .originals
                .insert((*key).to_owned(), OriginalValue { value, location });
        }
        config
    }

    pub(super) fn assemble(
        originals: BTreeMap<String, OriginalValue>,
        java: JavaOptions,
    ) -> Result<Self, StartError> {
        let values = Values(&originals);
        let roles = values.get(keys::PROCESS_ROLES);
        let is_broker = roles.iter().any(|role| role == "broker");
        let is_controller = roles.iter().any(|role| role == "controller");
        let listeners = listeners::parse(&listener_settings(&originals, is_broker, is_controller))
            .map_err(|error| StartError::new(locate(&originals, error)))?;
        let log_dirs = match values.get(keys::LOG_DIRS) {
            dirs if dirs.is_empty() => values.get(keys::LOG_DIR),
            dirs => dirs,
        };
        let log_dirs: Vec<PathBuf> = log_dirs.into_iter().map(PathBuf::from).collect();
        let metadata_log_dir = values.get(keys::METADATA_LOG_DIR).map(PathBuf::from);
        let bootstrap = values.get(keys::CONTROLLER_QUORUM_BOOTSTRAP_SERVERS);
        let split = |entry: &String| split_host_port(entry).map(|(host, port)| (host.to_owned(), port));
        Ok(Self {
            node_id: values.get(keys::NODE_ID),
            is_broker,
            is_controller,
            rack: values.get(keys::BROKER_RACK),
            listeners,
            metadata_log_dir: metadata_log_dir
                .or_else(|| log_dirs.first().cloned())
                .unwrap_or_default(),
            log_dirs,
            voters: values
                .get(keys::CONTROLLER_QUORUM_VOTERS)
                .iter()
                .filter_map(|text| parse_voter(text))
                .collect(),
            bootstrap_controllers: bootstrap.iter().filter_map(split).collect(),
            java,
            without_dynamic: None,
            notices: startup_warnings::of(&originals),
            originals,
        })
    }

    /// Adds the source of the value to an error.
    pub fn locate(&self, error: SettingError) -> SettingError {
        locate(&self.originals, error)
    }

    /// Returns the configuration file, if any setting comes from one.
    pub fn file(&self) -> Option<&Path> {
        self.originals.values().find_map(|value| match &value.location {
            ValueLocation::File { path, .. } => Some(&**path),
            _ => None,
        })
    }
}

impl Settings for BrokerConfig {
    fn value(&self, def: &ConfigDef) -> Option<Value> {
        Values(&self.originals).value(def)
    }
}

struct Values<'a>(&'a BTreeMap<String, OriginalValue>);

impl Settings for Values<'_> {
    fn value(&self, def: &ConfigDef) -> Option<Value> {
        value_or_default(def, self.0.get(def.name).map(|original| original.value.as_str()))
    }
}

fn read_sources(
    source: &Source<'_>,
    container: &ContainerSettings,
) -> Result<BTreeMap<String, OriginalValue>, StartError> {
    let mut originals = BTreeMap::new();
    let file = source.file.map(read_file).transpose()?.unwrap_or_default();
    let variable_keys = container.variables.iter().map(|(_, key, _)| key);
    let is_configured = file.keys().chain(variable_keys).any(|key| names_a_node(key));
    for (key, value) in NO_FILE.iter().filter(|_| !is_configured) {
        insert(&mut originals, key, value, ValueLocation::BuiltIn);
    }
    let single_node = container.single_node_defaults.iter().filter(|_| !is_configured);
    for (key, value) in single_node.chain(&container.defaults) {
        insert(&mut originals, key, value, ValueLocation::BuiltIn);
    }
    originals.extend(file);
    for (variable, key, value) in &container.variables {
        insert(
            &mut originals,
            key,
            &unescaped(key, value),
            ValueLocation::Variable(variable.clone()),
        );
    }
    for (key, value) in source.overrides {
        insert(&mut originals, key, value, ValueLocation::Override);
    }
    let is_built_in = |original: &OriginalValue| original.location == ValueLocation::BuiltIn;
    if originals.contains_key("log.dir") && originals.get("log.dirs").is_some_and(is_built_in) {
        originals.remove("log.dirs");
    }
    if !is_configured {
        add_controller_listener(&mut originals);
        super::console::restrict_default_listener(&mut originals);
    }
    Ok(originals)
}

/// Returns whether the key defines the node's role, id or quorum. Without such a key, a file or the variables of a
/// container only override individual values of [`NO_FILE`].
fn names_a_node(key: &str) -> bool {
    const KEYS: &[&str] = &["process.roles", "node.id", "broker.id", "zookeeper.connect"];
    KEYS.contains(&key) || key.starts_with("controller.quorum.")
}

pub(super) fn insert(
    originals: &mut BTreeMap<String, OriginalValue>,
    key: &str,
    value: &str,
    location: ValueLocation,
) {
    let value = value.to_owned();
    originals.insert(key.to_owned(), OriginalValue { value, location });
}

/// Resolves backslash escapes in the value of an environment variable. Apache Kafka's images write these variables into
/// a `server.properties`, whose parser does the same.
fn unescaped(key: &str, value: &str) -> String {
    let mut entries = properties::parse(&format!("{key}={value}")).unwrap_or_default();
    match (entries.pop(), entries.is_empty()) {
        (Some(entry), true) => entry.value,
        _ => value.to_owned(),
    }
}

pub(super) fn read_file(path: &Path) -> Result<BTreeMap<String, OriginalValue>, StartError> {
    let fail = |why: &dyn fmt::Display| StartError::new(format!("{}: {why}", path.display()));
    let bytes = std::fs::read(path).map_err(|error| fail(&error))?;
    if bytes.starts_with(UTF16_MARK) {
        return Err(fail(&"the file is encoded in UTF-16; save it as UTF-8"));
    }
    // Some Windows editors start UTF-8 files with a byte order mark.
    let text = bytes.strip_prefix(UTF8_MARK).unwrap_or(&bytes);
    let entries = properties::parse(&properties::latin1(text)).map_err(|error| fail(&error))?;
    let path: Arc<Path> = Arc::from(path);
    let originals = entries.into_iter().map(|entry| {
        let location = ValueLocation::File {
            path: path.clone(),
            line: entry.line,
        };
        let value = entry.value;
        (entry.key, OriginalValue { value, location })
    });
    Ok(originals.collect())
}

/// Adds a controller listener on a free port if the user overrides `listeners` without one. Without a file, `--override
/// listeners=PLAINTEXT://:9092` is a common way to start a node, and the controller in the same process still needs a
/// listener.
fn add_controller_listener(originals: &mut BTreeMap<String, OriginalValue>) {
    let names_one = |text: &str| {
        text.split(',')
            .any(|entry| entry.trim_start().starts_with("CONTROLLER://"))
    };
    let keeps_name = originals
        .get("controller.listener.names")
        .is_some_and(|names| names.location == ValueLocation::BuiltIn);
    if let Some(listeners) = originals
        .get_mut("listeners")
        .filter(|original| keeps_name && !names_one(&original.value))
    {
        listeners.value.push_str(",CONTROLLER://localhost:0");
    }
}

pub(super) fn resolve_references(
    originals: &mut BTreeMap<String, OriginalValue>,
    environment: Environment<'_>,
) -> Result<(), StartError> {
    let texts = originals
        .iter()
        .map(|(key, original)| (key.clone(), original.value.clone()))
        .collect();
    let providers = Providers::from_settings(&texts, environment)
        .map_err(|error| StartError::new(locate(originals, error)))?;
    for (key, text) in texts
        .iter()
        .filter(|(key, _)| !key.starts_with(keys::CONFIG_PROVIDERS.name()))
    {
        let value = providers
            .resolve(text)
            .map_err(|error| StartError::new(locate(originals, SettingError::new(key, error))))?;
        if let Some(entry) = originals.get_mut(key) {
            entry.value = value;
        }
    }
    Ok(())
}

/// Copies `node.id` to `broker.id` or vice versa. `broker.id` is the old name of the same setting.
fn copy_node_id(originals: &mut BTreeMap<String, OriginalValue>) {
    let (node_id, broker_id) = (keys::NODE_ID.name(), keys::BROKER_ID.name());
    for (from, to) in [(node_id, broker_id), (broker_id, node_id)] {
        if let (Some(value), false) = (originals.get(from).cloned(), originals.contains_key(to)) {
            originals.insert(to.to_owned(), value);
        }
    }
}

pub(super) fn check_values(originals: &BTreeMap<String, OriginalValue>, file: Option<&Path>) -> Vec<String> {
    if originals.contains_key("zookeeper.connect") && !originals.contains_key("process.roles") {
        let why = "this is the configuration of a broker that uses ZooKeeper, which neither Apache Kafka 4 nor Ottla supports. Migrate \
                   the cluster to KRaft with `ottla zookeeper`, and use the file that its check creates";
        return vec![locate(originals, SettingError::new("zookeeper.connect", why)).to_string()];
    }
    let mut problems = Vec::new();
    for (key, entry) in originals {
        let Some(def) = definition(key) else { continue };
        if let Err(error) = parse_value(def, &entry.value) {
            let allowed = [def.kind.name().to_owned(), def.valid.to_string()].join(" ");
            let unit = value::unit(def).map_or(String::new(), |unit| format!(", a plain number of {unit}"));
            let why = format!("{error} (allowed: {}{unit})", allowed.trim());
            problems.push(locate(originals, SettingError::new(key, why)).to_string());
        }
    }
    let required = defs::broker().filter(|def| def.default == Default::Required);
    let missing: Vec<&str> = required
        .map(|def| def.name)
        .filter(|name| !originals.contains_key(*name))
        .collect();
    if !missing.is_empty() {
        let (location, advice) = match file {
            Some(file) => (
                file.display().to_string(),
                "To run a single node with Ottla's defaults, leave out process.roles, node.id and controller.quorum.* altogether",
            ),
            None => (
                "the variables of the container".to_owned(),
                "Set their variables as well, for example KAFKA_PROCESS_ROLES=broker,controller",
            ),
        };
        problems.push(format!(
            "{location}: required settings are missing: {}. {advice}",
            missing.join(", ")
        ));
    }
    problems
}

/// Returns the definition of a key. The key can have a listener prefix, optionally followed by a SASL mechanism.
pub(super) fn definition(key: &str) -> Option<&'static ConfigDef> {
    let fixed = |name: &str| defs::find(Scope::Broker, name).filter(|def| !is_dynamic_only(def));
    let of_mechanism = |base: &str| fixed(mechanism_key(base)?);
    // For OAUTHBEARER, every key can have the mechanism prefix, because Kafka's token validator reads all of its keys
    // with that prefix.
    let of_tokens = |base: &str| fixed(base.strip_prefix("oauthbearer.")?);
    let of_listener = || {
        let base = listener_base(key)?;
        fixed(base)
            .or_else(|| of_mechanism(base))
            .or_else(|| of_tokens(base))
    };
    let of_console = || fixed(&console::defined_name(key)?);
    fixed(key).or_else(of_listener).or_else(of_console)
}

fn is_dynamic_only(def: &ConfigDef) -> bool {
    defs::DYNAMIC_ONLY.iter().any(|dynamic| dynamic.name == def.name)
}

fn listener_settings(
    originals: &BTreeMap<String, OriginalValue>,
    is_broker: bool,
    is_controller: bool,
) -> ListenerSettings {
    let values = Values(originals);
    ListenerSettings {
        listeners: values.get(keys::LISTENERS),
        advertised: originals
            .contains_key("advertised.listeners")
            .then(|| values.get(keys::ADVERTISED_LISTENERS)),
        controller_names: values.get(keys::CONTROLLER_LISTENER_NAMES),
        protocol_map: values.get(keys::LISTENER_SECURITY_PROTOCOL_MAP),
        protocol_map_given: originals.contains_key("listener.security.protocol.map"),
        inter_broker_name: values.get(keys::INTER_BROKER_LISTENER_NAME),
        inter_broker_protocol: values.get(keys::SECURITY_INTER_BROKER_PROTOCOL),
        inter_broker_protocol_given: originals.contains_key("security.inter.broker.protocol"),
        is_broker,
        is_controller,
    }
}

pub(super) fn locate(originals: &BTreeMap<String, OriginalValue>, error: SettingError) -> SettingError {
    let location = originals
        .get(&error.key)
        .map(|original| original.location.clone());
    SettingError {
        location: location.filter(|location| *location != ValueLocation::BuiltIn),
        ..error
    }
}

#[cfg(test)]
#[path = "broker_tests.rs"]
mod tests;
