//! Startup configuration of a node.
//!
//! [`BrokerConfig::load`] works in four steps:
//!
//! 1. Merge Ottla's defaults, `server.properties`, the variables of a container and the command
//!    line overrides.
//! 2. Resolve references to config providers, and validate each value on its own.
//! 3. Parse the settings that are needed at startup, such as the listeners.
//! 4. Check the rules that involve several keys.
//!
//! Each value keeps its location, so that an error can name the file and the line.
//!
//! A problem prevents the start. A refusal is a problem with a setting that Apache Kafka accepts,
//! but that Ottla can neither apply nor safely ignore. A warning, also called a notice, is only
//! logged.

use std::collections::BTreeMap;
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
    /// Path of a `server.properties`. If there is none, or if it does not define the role, id or
    /// quorum of the node, Ottla's own defaults apply; see [`NO_FILE`].
    pub file: Option<&'a Path>,
    /// `--override key=value`. If a key is repeated, the last value applies.
    pub overrides: &'a [(String, String)],
    pub environment: Environment<'a>,
}

/// Settings of a container image, in addition to the file and the command line.
#[derive(Debug, Default)]
pub struct ContainerSettings {
    /// Defaults that replace Kafka's on every node.
    pub defaults: Vec<(String, String)>,
    /// Defaults that replace those of [`NO_FILE`]. Like them, they apply only if neither the file
    /// nor the variables define the role, id or quorum of the node.
    pub single_node_defaults: Vec<(String, String)>,
    /// Environment variable, key and value. These take precedence over the file.
    pub variables: Vec<(String, String, String)>,
}

/// Defaults of a node without a configuration file: broker and controller in one process, for
/// clients on the same machine.
///
/// The replication factors are 1 because there is only one node. The initial rebalance delay of
/// groups is 0, as in Apache Kafka's sample file, because on a developer's machine no other members
/// are expected to join.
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
/// Byte order mark of little-endian UTF-16.
const UTF16_MARK: &[u8] = b"\xFF\xFE";

/// The validated startup configuration of a node. Values are read through [`Settings`].
#[derive(Clone, Debug)]
pub struct BrokerConfig {
    originals: Originals,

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

    /// JVM options from variables such as `KAFKA_OPTS`, which can name a JAAS file or a trust
    /// store.
    pub(super) java: JavaOptions,
    /// Whether these are the settings of a client, converted to the keys of a node. Errors then
    /// name no listener, because the user has configured none.
    pub(super) is_client: bool,
    /// `sasl::changed` adds dynamic TLS and SASL values to a copy of the file's configuration. In
    /// such a copy, this field is the original, which controller listeners continue to use.
    pub(super) file_config: Option<Arc<Self>>,
    startup_warnings: StartupWarnings,
}

/// The unparsed values by key, including unknown keys. Kafka's `AbstractConfig` uses the same name.
pub(super) type Originals = BTreeMap<String, OriginalValue>;

/// An unparsed value and its source.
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
    /// One of Ottla's own defaults. Error messages omit this location.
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

/// Result of [`BrokerConfig::check_start`].
struct StartFindings {
    problems: Vec<SettingError>,
    /// Warnings about authentication and encryption, one sentence each.
    security_warnings: Vec<String>,
}

impl BrokerConfig {
    /// Loads and validates the configuration. The error lists all problems, not only the first one.
    pub fn load(source: &Source<'_>) -> Result<Self, StartError> {
        Self::load_with(source, &ContainerSettings::default())
    }

    /// Like [`Self::load`], with the settings of a container image.
    pub fn load_with(
        source: &Source<'_>,
        container: &ContainerSettings,
    ) -> Result<Self, StartError> {
        let mut config = Self::read(source, container)?;

        let findings = config.check_start();
        let errors = check::rules(&config).into_iter().chain(findings.problems);
        let problems = config.problems(errors);
        if !problems.is_empty() {
            return Err(StartError { problems });
        }

        let jmx_warnings = jmx::warnings(source.environment);
        config
            .startup_warnings
            .add_security(findings.security_warnings);
        config.startup_warnings.all.extend(jmx_warnings);

        Ok(config)
    }

    /// Reads the configuration for a tool that does not start the node. The call fails only on the
    /// checks that `kafka-storage.sh` also makes.
    ///
    /// On success, the second value lists the problems that would prevent a start, and can be
    /// empty: invalid logins or key stores, and refusals. They do not affect the tool, and may
    /// depend on variables such as `KAFKA_OPTS` that only the service has.
    pub fn load_for_tool(source: &Source<'_>) -> Result<(Self, StartError), StartError> {
        let mut config = Self::read(source, &ContainerSettings::default())?;

        let problems = config.problems(check::rules(&config));
        if !problems.is_empty() {
            return Err(StartError { problems });
        }

        let findings = config.check_start();
        config
            .startup_warnings
            .add_security(findings.security_warnings);
        let start_problems = StartError {
            problems: config.problems(findings.problems),
        };

        Ok((config, start_problems))
    }

    /// Reads all values and validates each one on its own.
    fn read(source: &Source<'_>, container: &ContainerSettings) -> Result<Self, StartError> {
        let mut originals = read_sources(source, container)?;
        resolve_references(&mut originals, source.environment)?;

        // Check for the deprecated `broker.id` first, because `copy_node_id` also sets that key.
        let deprecation = startup_warnings::of_broker_id(&originals);
        copy_node_id(&mut originals);
        jmx::add_defaults(&mut originals, source.environment);
        add_tiered_storage_default(&mut originals);

        let problems = check_values(&originals, source.file);
        if !problems.is_empty() {
            return Err(StartError { problems });
        }

        let mut config = Self::assemble(originals, JavaOptions::of(source.environment))?;
        config.startup_warnings.all.extend(deprecation);
        Ok(config)
    }

    /// Runs the startup checks that Kafka's configuration class does not contain.
    fn check_start(&self) -> StartFindings {
        let sasl = sasl::check(self);
        let tls = tls::check(self);
        let console = console::check(self);

        let mut problems = check::refusals(self);
        problems.extend(sasl.problems);
        problems.extend(tls.problems);
        problems.extend(peer_connections::problems(self));
        problems.extend(console.problems);

        let security_warnings = sasl
            .notices
            .into_iter()
            .chain(tls.notices)
            .map(|notice| self.locate(notice).to_string())
            .collect();

        StartFindings {
            problems,
            security_warnings,
        }
    }

    /// Returns one sentence for each problem, without duplicates. A problem can be found twice,
    /// because a listener and the connections to other nodes share many keys.
    fn problems(&self, errors: impl IntoIterator<Item = SettingError>) -> Vec<String> {
        let mut problems = Vec::new();
        for error in errors {
            let problem = self.locate(error).to_string();
            if !problems.contains(&problem) {
                problems.push(problem);
            }
        }

        problems
    }

    /// Startup warnings for settings that have no effect, one line each.
    pub fn notices(&self) -> &[String] {
        &self.startup_warnings.all
    }

    /// The [`Self::notices`] about authentication and encryption.
    pub fn security_warnings(&self) -> &[String] {
        &self.startup_warnings.security
    }

    /// The unknown settings, each with its location and a similar key if there is one.
    pub fn unknown_settings(&self) -> &[String] {
        &self.startup_warnings.unknown
    }

    /// Returns the errors for the settings of other distributions that hold data or enforce a rule.
    pub fn vendor_refusals(&self) -> impl Iterator<Item = SettingError> {
        self.raw_values()
            .filter(|(key, _)| !startup_warnings::is_undefined_but_read(key, &self.originals))
            .filter_map(|(key, value)| {
                let reason = super::vendors::refusal(key, value)?;
                Some(SettingError::new(key, reason))
            })
    }

    /// Returns a line that lists the settings of components that only Apache Kafka has.
    pub fn ignored_settings_note(&self) -> Option<&str> {
        self.startup_warnings.ignored_settings_note.as_deref()
    }

    /// Returns whether the Java options in the environment disable IPv6.
    pub fn prefers_ipv4_stack(&self) -> bool {
        self.java.property("java.net.preferIPv4Stack") == Some("true")
    }

    /// Returns the unparsed value if the key is set.
    pub fn raw_value(&self, key: &str) -> Option<&str> {
        self.originals
            .get(key)
            .map(|original| original.value.as_str())
    }

    /// Returns whether the key is set in the file, on the command line or by a variable, and not
    /// only by Ottla's own defaults.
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

    /// Returns a copy with the given values replaced. Settings that were already parsed when the
    /// file was loaded, such as the listeners, do not change.
    pub(super) fn with(&self, values: &[(&str, &str)]) -> Self {
        let mut config = self.clone();
        for (key, value) in values {
            insert(&mut config.originals, key, value, ValueLocation::Changed);
        }
        config
    }

    /// Parses the settings that are needed at startup. The values must have passed
    /// [`check_values`].
    pub(super) fn assemble(originals: Originals, java: JavaOptions) -> Result<Self, StartError> {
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
        let metadata_log_dir = match values.get(keys::METADATA_LOG_DIR) {
            Some(dir) => PathBuf::from(dir),
            None => log_dirs.first().cloned().unwrap_or_default(),
        };

        let voters = values
            .get(keys::CONTROLLER_QUORUM_VOTERS)
            .iter()
            .filter_map(|entry| parse_voter(entry))
            .collect();
        let bootstrap_controllers = values
            .get(keys::CONTROLLER_QUORUM_BOOTSTRAP_SERVERS)
            .iter()
            .filter_map(|entry| split_host_port(entry))
            .map(|(host, port)| (host.to_owned(), port))
            .collect();

        Ok(Self {
            node_id: values.get(keys::NODE_ID),
            is_broker,
            is_controller,
            rack: values.get(keys::BROKER_RACK),
            listeners,
            metadata_log_dir,
            log_dirs,
            voters,
            bootstrap_controllers,
            java,
            is_client: false,
            file_config: None,
            startup_warnings: startup_warnings::of(&originals),
            originals,
        })
    }

    /// Adds the source of the value to an error.
    pub fn locate(&self, error: SettingError) -> SettingError {
        locate(&self.originals, error)
    }

    /// Returns the configuration file, if any setting comes from one.
    pub fn file(&self) -> Option<&Path> {
        self.originals
            .values()
            .find_map(|value| match &value.location {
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

/// Typed access to the values before a [`BrokerConfig`] exists.
struct Values<'a>(&'a Originals);

impl Settings for Values<'_> {
    fn value(&self, def: &ConfigDef) -> Option<Value> {
        let Self(originals) = self;
        let text = originals
            .get(def.name)
            .map(|original| original.value.as_str());
        value_or_default(def, text)
    }
}

/// Merges all sources, from the lowest precedence to the highest.
fn read_sources(
    source: &Source<'_>,
    container: &ContainerSettings,
) -> Result<Originals, StartError> {
    let file = match source.file {
        Some(path) => read_file(path)?,
        None => Originals::new(),
    };

    let file_defines_node = file.keys().any(|key| defines_node(key));
    let variables_define_node = container
        .variables
        .iter()
        .any(|(_, key, _)| defines_node(key));
    let uses_single_node_defaults = !file_defines_node && !variables_define_node;

    let mut originals = if uses_single_node_defaults {
        single_node_defaults(container)
    } else {
        Originals::new()
    };
    for (key, value) in &container.defaults {
        insert(&mut originals, key, value, ValueLocation::BuiltIn);
    }

    originals.extend(file);
    for (variable, key, value) in &container.variables {
        let location = ValueLocation::Variable(variable.clone());
        insert(&mut originals, key, &unescaped(key, value), location);
    }
    for (key, value) in source.overrides {
        insert(&mut originals, key, value, ValueLocation::Override);
    }

    remove_default_log_dirs(&mut originals);
    // The user may have overridden some of the single-node defaults. Adapt the remaining ones.
    if uses_single_node_defaults {
        add_controller_listener(&mut originals);
        remove_default_bootstrap_server(&mut originals);
        console::restrict_default_listener(&mut originals);
    }

    Ok(originals)
}

/// Returns [`NO_FILE`] with the changes of the container image.
fn single_node_defaults(container: &ContainerSettings) -> Originals {
    let mut defaults = Originals::new();
    for (key, value) in NO_FILE {
        insert(&mut defaults, key, value, ValueLocation::BuiltIn);
    }
    for (key, value) in &container.single_node_defaults {
        insert(&mut defaults, key, value, ValueLocation::BuiltIn);
    }
    defaults
}

/// Removes the built-in `log.dirs` if `log.dir` is set. `log.dirs` takes precedence, and would hide
/// the user's directory.
fn remove_default_log_dirs(originals: &mut Originals) {
    if originals.contains_key("log.dir") && is_built_in(originals, "log.dirs") {
        originals.remove("log.dirs");
    }
}

/// Returns whether the key defines the node's role, id or quorum. Without such a key, a file or the
/// variables of a container only override individual values of [`NO_FILE`].
fn defines_node(key: &str) -> bool {
    const KEYS: &[&str] = &["process.roles", "node.id", "broker.id", "zookeeper.connect"];
    KEYS.contains(&key) || key.starts_with("controller.quorum.")
}

/// Returns whether the value of the key is one of Ottla's own defaults.
pub(super) fn is_built_in(originals: &Originals, key: &str) -> bool {
    originals
        .get(key)
        .is_some_and(|original| original.location == ValueLocation::BuiltIn)
}

pub(super) fn insert(originals: &mut Originals, key: &str, value: &str, location: ValueLocation) {
    let value = value.to_owned();
    originals.insert(key.to_owned(), OriginalValue { value, location });
}

/// Resolves backslash escapes in the value of an environment variable. Apache Kafka's images write
/// these variables into a `server.properties`, whose parser does the same.
fn unescaped(key: &str, value: &str) -> String {
    let entries = properties::parse(&format!("{key}={value}")).unwrap_or_default();
    match entries.as_slice() {
        [entry] => entry.value.clone(),
        // The value has an invalid escape, or a line break that splits it into several entries.
        _ => value.to_owned(),
    }
}

/// Reads a properties file. If a key is repeated, the last value applies.
pub(super) fn read_file(path: &Path) -> Result<Originals, StartError> {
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

/// Adds a controller listener on a free port if the user overrides `listeners` without one. Without
/// a file, `--override listeners=PLAINTEXT://:9092` is a common way to start a node, and the
/// controller in the same process still needs a listener.
fn add_controller_listener(originals: &mut Originals) {
    // If the user names the controller listeners, the built-in name `CONTROLLER` does not apply.
    if !is_built_in(originals, "controller.listener.names") {
        return;
    }
    let Some(listeners) = originals.get_mut("listeners") else {
        return;
    };

    let has_controller = listeners
        .value
        .split(',')
        .any(|entry| entry.trim_start().starts_with("CONTROLLER://"));
    if !has_controller {
        listeners.value.push_str(",CONTROLLER://localhost:0");
    }
}

/// Removes the built-in `controller.quorum.bootstrap.servers` if the user names the voters. The
/// node would otherwise also contact that address, which may belong to another cluster.
fn remove_default_bootstrap_server(originals: &mut Originals) {
    let key = keys::CONTROLLER_QUORUM_BOOTSTRAP_SERVERS.name();
    let has_voters = originals
        .get(keys::CONTROLLER_QUORUM_VOTERS.name())
        .is_some_and(|voters| !voters.value.trim().is_empty());
    if has_voters && is_built_in(originals, key) {
        originals.remove(key);
    }
}

/// Enables tiered storage if it has a URL, unless it is enabled or disabled explicitly.
fn add_tiered_storage_default(originals: &mut Originals) {
    let enable_key = keys::REMOTE_LOG_STORAGE_SYSTEM_ENABLE.name();
    let has_url = originals.contains_key(keys::OTTLA_TIERED_URL.name());
    if has_url && !originals.contains_key(enable_key) {
        insert(originals, enable_key, "true", ValueLocation::BuiltIn);
    }
}

/// Replaces references such as `${env:NAME}` with their values (KIP-421). The settings of the
/// config providers themselves are not resolved.
pub(super) fn resolve_references(
    originals: &mut Originals,
    environment: Environment<'_>,
) -> Result<(), StartError> {
    let texts = originals
        .iter()
        .map(|(key, original)| (key.clone(), original.value.clone()))
        .collect();
    let providers = Providers::from_settings(&texts, environment)
        .map_err(|error| StartError::new(locate(originals, error)))?;

    for (key, text) in &texts {
        if key.starts_with(keys::CONFIG_PROVIDERS.name()) {
            continue;
        }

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
fn copy_node_id(originals: &mut Originals) {
    let node_id = keys::NODE_ID.name();
    let broker_id = keys::BROKER_ID.name();

    for (from, to) in [(node_id, broker_id), (broker_id, node_id)] {
        if !originals.contains_key(to)
            && let Some(value) = originals.get(from).cloned()
        {
            originals.insert(to.to_owned(), value);
        }
    }
}

/// Validates each value on its own, and checks that the required keys are set. Returns one sentence
/// for each problem.
pub(super) fn check_values(originals: &Originals, file: Option<&Path>) -> Vec<String> {
    // The file of a ZooKeeper-based broker lacks the required KRaft keys. Report the cause
    // instead of each missing key.
    if originals.contains_key("zookeeper.connect") && !originals.contains_key("process.roles") {
        let why = "this is the configuration of a broker that uses ZooKeeper, which neither Apache \
                   Kafka 4 nor Ottla supports. Migrate the cluster to KRaft with \
                   `ottla zookeeper`, and use the file that its check creates";
        return vec![locate(originals, SettingError::new("zookeeper.connect", why)).to_string()];
    }

    let mut problems = Vec::new();
    for (key, original) in originals {
        // An unknown key only causes a startup warning.
        let Some(def) = definition(key) else { continue };
        if let Err(error) = parse_value(def, &original.value) {
            let why = format!("{error} (allowed: {})", allowed_values(def));
            problems.push(locate(originals, SettingError::new(key, why)).to_string());
        }
    }

    problems.extend(missing_settings_problem(originals, file));
    problems
}

/// Describes the type, the range and the unit of a key, for example `INT [1,...]`.
fn allowed_values(def: &ConfigDef) -> String {
    let kind_and_range = format!("{} {}", def.kind.name(), def.valid);
    let allowed = kind_and_range.trim();

    match value::unit(def) {
        Some(unit) => format!("{allowed}, a plain number of {unit}"),
        None => allowed.to_owned(),
    }
}

/// Returns a sentence that lists the required keys that are not set, if there are any.
fn missing_settings_problem(originals: &Originals, file: Option<&Path>) -> Option<String> {
    let missing: Vec<&str> = defs::broker()
        .filter(|def| def.default == Default::Required)
        .map(|def| def.name)
        .filter(|name| !originals.contains_key(*name))
        .collect();
    if missing.is_empty() {
        return None;
    }

    let (location, advice) = match file {
        Some(file) => (
            file.display().to_string(),
            "To run a single node with Ottla's defaults, leave out process.roles, node.id and \
             controller.quorum.* altogether",
        ),
        None => (
            "the variables of the container".to_owned(),
            "Set their variables as well, for example KAFKA_PROCESS_ROLES=broker,controller",
        ),
    };
    Some(format!(
        "{location}: required settings are missing: {}. {advice}",
        missing.join(", ")
    ))
}

/// Returns the definition of a key. The key can have a listener prefix, optionally followed by a
/// SASL mechanism. It can also belong to a service that the web console connects to, as
/// `ottla.console.connect.east.url` does.
pub(super) fn definition(key: &str) -> Option<&'static ConfigDef> {
    static_definition(key)
        .or_else(|| listener_definition(key))
        .or_else(|| static_definition(&console::defined_name(key)?))
}

/// Returns the definition of a key that starts with `listener.name.<listener>.`.
fn listener_definition(key: &str) -> Option<&'static ConfigDef> {
    let base = listener_base(key)?;

    static_definition(base)
        .or_else(|| static_definition(mechanism_key(base)?))
        // For OAUTHBEARER, every key can have the mechanism prefix, because Kafka's token validator
        // reads all of its keys with that prefix.
        .or_else(|| static_definition(base.strip_prefix("oauthbearer.")?))
}

/// Returns the definition of a key without a prefix, if the key can be set in the file.
fn static_definition(name: &str) -> Option<&'static ConfigDef> {
    defs::find(Scope::Broker, name).filter(|def| !is_dynamic_only(def))
}

fn is_dynamic_only(def: &ConfigDef) -> bool {
    defs::DYNAMIC_ONLY
        .iter()
        .any(|dynamic| dynamic.name == def.name)
}

fn listener_settings(
    originals: &Originals,
    is_broker: bool,
    is_controller: bool,
) -> ListenerSettings {
    let values = Values(originals);
    let advertised = originals
        .contains_key("advertised.listeners")
        .then(|| values.get(keys::ADVERTISED_LISTENERS));

    ListenerSettings {
        listeners: values.get(keys::LISTENERS),
        advertised,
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

/// Adds the source of the value to an error, unless the value is built in.
pub(super) fn locate(originals: &Originals, error: SettingError) -> SettingError {
    let location = originals
        .get(&error.key)
        .map(|original| original.location.clone())
        .filter(|location| *location != ValueLocation::BuiltIn);
    SettingError { location, ..error }
}

#[cfg(test)]
mod tests {
    //! Tests of the startup configuration: precedence, synonyms, sources in error messages,
    //! rejected values and warnings.

    use super::super::AuthorizerSettings;
    use super::super::settings::{Settings, log_retention_ms, log_roll_ms};
    use super::*;
    use crate::keys;

    fn no_environment(_: &str) -> Option<String> {
        None
    }

    fn load(file: Option<&str>, overrides: &[(&str, &str)]) -> Result<BrokerConfig, StartError> {
        static NEXT: std::sync::atomic::AtomicUsize = std::sync::atomic::AtomicUsize::new(0);
        let number = NEXT.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        let dir =
            std::env::temp_dir().join(format!("ottla-config-{}-{number}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("a directory");
        let path = dir.join("server.properties");
        if let Some(text) = file {
            std::fs::write(&path, text).expect("a file");
        }

        let overrides: Vec<_> = overrides
            .iter()
            .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
            .collect();
        let source = Source {
            file: file.map(|_| path.as_path()),
            overrides: &overrides,
            environment: &no_environment,
        };
        let loaded = BrokerConfig::load(&source);

        std::fs::remove_dir_all(&dir).expect("removed");
        loaded
    }

    const COMBINED: &str = "process.roles=broker,controller\n\
                            node.id=7\n\
                            controller.listener.names=CONTROLLER\n\
                            listeners=PLAINTEXT://:9092,CONTROLLER://:9093\n\
                            controller.quorum.voters=7@localhost:9093\n";

    fn refusal(extra: &str) -> String {
        load(Some(&format!("{COMBINED}{extra}")), &[])
            .expect_err("a refusal")
            .to_string()
    }

    #[test]
    fn without_a_file_a_node_serves_this_machine() {
        let config = load(None, &[]).expect("the defaults start");

        assert_eq!(
            (config.node_id, config.is_broker, config.is_controller),
            (1, true, true)
        );
        assert_eq!(config.log_dirs, [PathBuf::from("./ottla-data")]);
        assert_eq!(config.metadata_log_dir, PathBuf::from("./ottla-data"));
        let client = config.listeners.broker().next().expect("a client listener");
        assert_eq!((client.host.as_str(), client.port), ("localhost", 9092));
        assert_eq!(config.get(keys::OFFSETS_TOPIC_REPLICATION_FACTOR), 1);
        assert_eq!(config.get(keys::GROUP_INITIAL_REBALANCE_DELAY_MS), 0);
        assert!(config.notices().is_empty(), "{:?}", config.notices());
    }

    #[test]
    fn overridden_voters_replace_the_built_in_bootstrap_server() {
        let voters = ("controller.quorum.voters", "1@localhost:9093");
        let config = load(None, &[voters]).expect("a valid configuration");
        assert_eq!(config.bootstrap_controllers, []);

        let servers = ("controller.quorum.bootstrap.servers", "a:9093");
        let config = load(None, &[voters, servers]).expect("a valid configuration");
        assert_eq!(config.bootstrap_controllers, [("a".to_owned(), 9093)]);

        let config = load(None, &[("controller.quorum.voters", "")]).expect("the defaults start");
        assert_eq!(config.bootstrap_controllers.len(), 1);
    }

    #[test]
    fn every_built_in_value_is_a_key() {
        for (key, value) in NO_FILE {
            let def = definition(key).expect("a key");
            parse_value(def, value).expect("a value");
        }
    }

    #[test]
    fn overriding_only_the_client_listener_keeps_a_controller() {
        let config = load(None, &[("listeners", "PLAINTEXT://:19092")]).expect("starts");
        let controller = config
            .listeners
            .controller()
            .next()
            .expect("a controller listener");
        assert_eq!(
            (controller.host.as_str(), controller.port),
            ("localhost", 0)
        );
    }

    #[test]
    fn overrides_win_over_the_file_and_the_file_over_defaults() {
        let file = format!("{COMBINED}num.partitions=3\nlog.retention.hours=2\n");
        let config = load(Some(&file), &[("num.partitions", "5")]).expect("starts");

        assert_eq!(config.get(keys::NUM_PARTITIONS), 5);
        assert_eq!(log_retention_ms(&config), 2 * 3_600_000);
        assert_eq!(log_roll_ms(&config), 168 * 3_600_000);
        assert_eq!(config.raw_value("num.io.threads"), None);
        assert_eq!(config.get(keys::NUM_IO_THREADS), 8);
        assert_eq!(config.voters.first().map(|voter| voter.id), Some(7));
    }

    #[test]
    fn broker_id_is_a_synonym_of_node_id() {
        let file = COMBINED.replace("node.id=7", "broker.id=7");
        assert_eq!(load(Some(&file), &[]).expect("starts").node_id, 7);
        assert!(refusal("broker.id=8\n").contains("node.id"));
    }

    #[test]
    fn milliseconds_take_precedence_over_minutes_and_hours() {
        let file = format!("{COMBINED}log.retention.minutes=5\nlog.retention.hours=2\n");
        assert_eq!(
            log_retention_ms(&load(Some(&file), &[]).expect("starts")),
            300_000
        );

        let file = format!("{file}log.retention.ms=-7\n");
        assert_eq!(
            log_retention_ms(&load(Some(&file), &[]).expect("starts")),
            -1
        );
    }

    #[test]
    fn errors_contain_file_line_key_and_valid_values() {
        let message = refusal("# a comment\nnum.partitions = 0\nmin.insync.replicas=x\n");
        assert!(
            message.contains("server.properties:7: num.partitions: Invalid value 0"),
            "{message}"
        );
        assert!(message.contains("(allowed: INT [1,...])"), "{message}");
        assert!(
            message.contains("server.properties:8: min.insync.replicas"),
            "all problems at once: {message}"
        );
    }

    #[test]
    fn missing_keys_are_named() {
        let message = load(Some("process.roles=broker\nlog.dirs=/tmp/x\n"), &[])
            .expect_err("a refusal")
            .to_string();

        let (missing, _) = message.split_once(". ").expect("two sentences");
        assert!(
            missing.contains("server.properties: required settings are missing: "),
            "{message}"
        );
        assert!(
            missing.contains("node.id") && !missing.contains("process.roles"),
            "{message}"
        );
        assert_eq!(message.lines().count(), 1, "{message}");
    }

    #[test]
    fn a_file_that_names_no_node_changes_the_defaults() {
        let config = load(Some("log.retention.hours=48\n"), &[]).expect("starts");

        assert_eq!(log_retention_ms(&config), 48 * 3_600_000);
        assert_eq!(
            (config.node_id, config.is_broker, config.is_controller),
            (1, true, true)
        );
        assert_eq!(
            config.get(keys::OTTLA_CONSOLE_LISTENERS),
            ["localhost:9644"]
        );

        for node in ["node.id=2\n", "controller.quorum.voters=1@a:9093\n"] {
            let message = load(Some(node), &[]).expect_err("a refusal").to_string();
            assert!(
                message.contains("required settings are missing"),
                "{message}"
            );
        }

        let zookeeper =
            load(Some("broker.id=0\nzookeeper.connect=a:2181\n"), &[]).expect_err("a refusal");
        assert!(zookeeper.to_string().contains("KRaft"), "{zookeeper}");
        assert_eq!(zookeeper.problems.len(), 1, "{zookeeper}");
    }

    #[test]
    fn a_byte_order_mark_is_skipped() {
        let config = load(Some("\u{feff}log.retention.hours=48\n"), &[]).expect("starts");
        assert_eq!(log_retention_ms(&config), 48 * 3_600_000);
        assert!(config.notices().is_empty(), "{:?}", config.notices());
    }

    #[test]
    fn errors_contain_the_expected_format() {
        let config = load(Some("log.retention.hour=48\n"), &[]).expect("starts");
        let notices = config.notices().join("\n");
        assert!(
            notices.contains("did you mean log.retention.hours?"),
            "{notices}"
        );

        let message = load(Some("log.retention.hours=2d\n"), &[]).expect_err("a refusal");
        let message = message.to_string();
        assert!(message.contains("a plain number of hours"), "{message}");
    }

    /// `kafka-storage.sh format` runs without the environment variables of the service, so missing
    /// logins must not prevent it.
    #[test]
    fn tools_leave_logins_to_the_start() {
        let overrides = [
            (
                "listeners",
                "SASL_PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093",
            ),
            (
                "listener.security.protocol.map",
                "SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
            ),
            ("sasl.enabled.mechanisms", "PLAIN"),
            ("security.inter.broker.protocol", "SASL_PLAINTEXT"),
            ("sasl.mechanism.inter.broker.protocol", "PLAIN"),
        ];

        let own = |(key, value): (&str, &str)| (key.to_owned(), value.to_owned());
        let source = Source {
            file: None,
            overrides: &overrides.map(own),
            environment: &no_environment,
        };

        let start = BrokerConfig::load(&source).expect_err("no users");
        let (_, problems) = BrokerConfig::load_for_tool(&source).expect("a tool does not log in");
        assert_eq!(problems, start);
    }

    #[test]
    fn settings_that_are_unsafe_to_ignore_are_rejected() {
        for extra in [
            "authorizer.class.name=com.example.Authorizer",
            "remote.log.storage.system.enable=true\n\
             remote.log.storage.manager.class.name=com.example.Manager",
            "create.topic.policy.class.name=com.example.Policy",
            "principal.builder.class=com.example.Builder",
            "listener.security.protocol.map=PLAINTEXT:SASL_SSL,CONTROLLER:PLAINTEXT\n\
             inter.broker.listener.name=PLAINTEXT\n\
             sasl.enabled.mechanisms=DIGEST-MD5",
            "group.consumer.assignors=uniform,com.example.Assignor",
            "group.streams.assignors=com.example.Assignor",
        ] {
            let message = refusal(extra);
            let key = extra.split('=').next().unwrap_or_default();
            assert!(message.contains("Ottla"), "{key}: {message}");
        }
    }

    #[test]
    fn kafkas_authorizer_is_obeyed() {
        const CLASS: &str =
            "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";
        let load = |extra: &str| load(Some(&format!("{COMBINED}{extra}")), &[]).expect("starts");
        assert_eq!(AuthorizerSettings::of(&load("super.users=User:a")), None);

        let config = load(&format!(
            "{CLASS}\nsuper.users= User:a; User:ANONYMOUS ;;\nallow.everyone.if.no.acl.found=TRUE"
        ));
        let settings = AuthorizerSettings::of(&config).expect("an authorizer");
        assert!(settings.super_users.iter().eq(["User:ANONYMOUS", "User:a"]));
        assert!(settings.allows_without_acls);

        let message = refusal(&format!("{CLASS}\nsuper.users=User:a;b"));
        assert!(message.contains("super.users: "), "{message}");
    }

    #[test]
    fn rules_between_keys() {
        for (extra, key) in [
            ("log.roll.ms=0", "log.roll.ms"),
            ("log.retention.ms=0", "log.retention.ms"),
            (
                "log.cleaner.dedupe.buffer.size=1048576",
                "log.cleaner.dedupe.buffer.size",
            ),
            (
                "replica.fetch.wait.max.ms=40000",
                "replica.socket.timeout.ms",
            ),
            ("cordoned.log.dirs=/nowhere", "cordoned.log.dirs"),
            ("max.connections.per.ip=0", "max.connections.per.ip"),
            ("queued.max.request.bytes=5", "queued.max.request.bytes"),
            ("controller.quorum.voters=8@a:1", "controller.quorum.voters"),
            (
                "group.coordinator.rebalance.protocols=consumer",
                "group.coordinator.rebalance.protocols",
            ),
        ] {
            let message = refusal(extra);
            assert!(message.contains(&format!("{key}: ")), "{extra}: {message}");
        }
    }

    #[test]
    fn ignored_settings_are_reported_once() {
        const SECRET: &str = "sasl.oauthbearer.assertion.private.key.passphrase";
        let file = format!(
            "{COMBINED}foo.bar=1\n\
             num.io.threads=16\n\
             sasl.login.retry.backoff.ms=7\n\
             num.network.threads=3\n\
             super.users=User:a\n\
             {SECRET}=hush\n"
        );
        let config = load(Some(&file), &[("zookeeper.connect", "z:2181")]).expect("starts");

        let notices = config.notices().join("\n");
        assert!(
            notices.contains("sasl.login.retry.backoff.ms=7"),
            "{notices}"
        );
        assert!(!notices.contains("num.io.threads"), "{notices}");

        let remark = config
            .ignored_settings_note()
            .expect("a line on what only Kafka has");
        assert!(remark.contains("num.io.threads (") && remark.contains("server.properties:7"));
        assert!(
            !remark.contains("num.network.threads"),
            "the default needs no notice: {remark}"
        );

        assert!(
            notices.contains(&format!("{SECRET}=[hidden]")) && !notices.contains("hush"),
            "{notices}"
        );

        let unknown = config.notices().last().expect("a line on unknown keys");
        assert!(
            unknown.contains("foo.bar")
                && unknown.contains("zookeeper.connect")
                && !unknown.contains("super.users")
        );
    }

    #[test]
    fn containers_are_configured_by_variables() {
        let load = |variables: &[(&str, &str, &str)], file: Option<&Path>| {
            let own = |text: &&str| (*text).to_owned();
            let container = ContainerSettings {
                defaults: vec![("log.dirs".to_owned(), "/data".to_owned())],
                single_node_defaults: vec![("broker.rack".to_owned(), "single".to_owned())],
                variables: variables
                    .iter()
                    .map(|(a, b, c)| (own(a), own(b), own(c)))
                    .collect(),
            };
            let source = Source {
                file,
                overrides: &[],
                environment: &no_environment,
            };
            BrokerConfig::load_with(&source, &container)
        };

        let lone = load(&[], None).expect("starts");
        assert_eq!(
            (lone.log_dirs, lone.node_id),
            (vec![PathBuf::from("/data")], 1)
        );

        let message = load(&[("KAFKA_NUM_PARTITIONS", "num.partitions", "none")], None)
            .expect_err("a refusal");
        let message = message.to_string();
        assert!(
            message.contains("KAFKA_NUM_PARTITIONS: num.partitions: Invalid value none"),
            "{message}"
        );

        let changed =
            load(&[("KAFKA_NUM_PARTITIONS", "num.partitions", "3")], None).expect("starts");
        assert_eq!((changed.get(keys::NUM_PARTITIONS), changed.node_id), (3, 1));
        assert_eq!(changed.rack.as_deref(), Some("single"));

        let message = load(&[("KAFKA_NODE_ID", "node.id", "2")], None).expect_err("a refusal");
        assert!(
            message
                .to_string()
                .contains("required settings are missing: "),
            "as with a file: {message}"
        );

        let file =
            std::env::temp_dir().join(format!("ottla-container-{}.properties", std::process::id()));
        std::fs::write(
            &file,
            format!("{COMBINED}num.partitions=2\nlog.dirs=/there\n"),
        )
        .expect("a file");
        let config = load(
            &[("KAFKA_NUM_PARTITIONS", "num.partitions", "3")],
            Some(&file),
        );
        std::fs::remove_file(&file).expect("removed");
        let config = config.expect("starts");

        assert_eq!((config.get(keys::NUM_PARTITIONS), config.node_id), (3, 7));
        assert_eq!(config.log_dirs, [PathBuf::from("/there")]);
        assert_eq!(config.rack, None);
    }

    #[test]
    fn variables_of_a_container_are_read_as_from_a_file() {
        let own = |text: &str| text.to_owned();
        let variables = [
            ("process.roles", "broker,controller"),
            ("node.id", "7"),
            ("listeners", "PLAINTEXT://:9092,CONTROLLER://:9093"),
            ("controller.listener.names", "CONTROLLER"),
            ("controller.quorum.voters", "7@localhost:9093"),
            ("log.dir", "/mounted"),
            ("broker.rack", r"r\\1"),
        ];
        let container = ContainerSettings {
            defaults: vec![(own("log.dirs"), own("/data"))],
            single_node_defaults: Vec::new(),
            variables: variables
                .map(|(key, value)| (own("KAFKA"), own(key), own(value)))
                .to_vec(),
        };
        let source = Source {
            file: None,
            overrides: &[],
            environment: &no_environment,
        };

        let config = BrokerConfig::load_with(&source, &container).expect("starts");
        assert_eq!(config.log_dirs, [PathBuf::from("/mounted")]);
        assert_eq!(config.rack.as_deref(), Some(r"r\1"));
    }

    #[test]
    fn a_file_of_the_days_of_zookeeper_is_recognized() {
        let message =
            load(Some("broker.id=1\nzookeeper.connect=z:2181\n"), &[]).expect_err("a refusal");
        let message = message.to_string();

        let expected = "server.properties:2: zookeeper.connect: this is the configuration of a \
                        broker that uses ZooKeeper";
        assert!(message.contains(expected), "{message}");
    }

    #[test]
    fn references_are_resolved_before_values_are_checked() {
        let environment = |name: &str| (name == "PARTITIONS").then(|| "12".to_owned());
        let overrides: Vec<(String, String)> = [
            ("config.providers", "env"),
            (
                "config.providers.env.class",
                "org.apache.kafka.common.config.provider.EnvVarConfigProvider",
            ),
            ("num.partitions", "${env:PARTITIONS}"),
        ]
        .map(|(k, v)| (k.to_owned(), v.to_owned()))
        .to_vec();
        let source = Source {
            file: None,
            overrides: &overrides,
            environment: &environment,
        };

        assert_eq!(
            BrokerConfig::load(&source)
                .expect("starts")
                .get(keys::NUM_PARTITIONS),
            12
        );
    }

    const SASL: &str = "\
        listeners=SASL_PLAINTEXT://:9092,CONTROLLER://:9093\n\
        security.inter.broker.protocol=SASL_PLAINTEXT\n\
        listener.security.protocol.map=SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT\n\
        sasl.mechanism.inter.broker.protocol=PLAIN\n";
    const USERS: &str = "\
        listener.name.sasl_plaintext.plain.sasl.jaas.config=\
        org.apache.kafka.common.security.plain.PlainLoginModule required user_alice=\"secret\";\n";

    #[test]
    fn listeners_have_their_own_mechanisms() {
        let file = format!(
            "{COMBINED}{SASL}{USERS}sasl.enabled.mechanisms=SCRAM-SHA-512,PLAIN,DIGEST-MD5\n\
             connections.max.reauth.ms=1000\n\
             listener.name.sasl_plaintext.plain.connections.max.reauth.ms=2000\n\
             sasl.server.max.receive.size=77\n"
        );
        let config = load(Some(&file), &[]).expect("starts");
        let listener = config
            .listeners
            .by_name("SASL_PLAINTEXT")
            .expect("a listener");
        let sasl = config.sasl(listener);

        let offers: Vec<_> = sasl
            .mechanisms
            .iter()
            .map(|offer| (offer.mechanism.name(), offer.session_ms_max))
            .collect();
        assert_eq!(offers, [("SCRAM-SHA-512", 1000), ("PLAIN", 2000)]);
        assert_eq!(
            sasl.plain_users,
            [("alice".to_owned(), "secret".to_owned())]
        );
        assert_eq!(sasl.message_bytes_max, 77);

        let notices = config.notices().join("\n");
        assert!(
            notices.contains("does not offer DIGEST-MD5")
                && notices.contains("accepts unencrypted passwords")
                && !notices.contains("jaas"),
            "{notices}"
        );
    }

    #[test]
    fn sasl_that_cannot_work_is_refused_with_its_location() {
        let own = "listener.name.sasl_plaintext.sasl.enabled.mechanisms";
        let jaas = "listener.name.sasl_plaintext.plain.sasl.jaas.config";
        for (extra, parts) in [
            (
                String::new(),
                ["gssapi.sasl.jaas.config: ", "specify a keytab here"],
            ),
            (
                format!("{own}=DIGEST-MD5"),
                ["properties:10: listener.name", "OAUTHBEARER"],
            ),
            (
                format!("{own}=SCRAM-SHA-256"),
                ["sasl.mechanism.inter.broker.protocol: ", "must be included"],
            ),
            (
                format!("{own}=PLAIN"),
                [jaas, "java.security.auth.login.config"],
            ),
            (
                format!("{own}=PLAIN\n{jaas}=x required;"),
                ["properties:11: ", "unsupported login module x;"],
            ),
            (
                format!(
                    "{own}=PLAIN\n{USERS}{}=com.example.Ldap",
                    jaas.replace("jaas.config", "server.callback.handler.class")
                ),
                ["properties:12: ", "com.example.Ldap"],
            ),
        ] {
            let message = refusal(&format!("{SASL}{extra}"));
            assert!(
                parts.iter().all(|part| message.contains(part)),
                "{extra}: {message}"
            );
        }
    }

    #[test]
    fn settings_of_groups_that_contradict_each_other_stop_the_start() {
        for (extra, why) in [
            (
                "group.share.heartbeat.interval.ms=50000\n\
                 group.share.max.heartbeat.interval.ms=50000",
                "group.share.heartbeat.interval.ms must be less than \
                 group.share.session.timeout.ms",
            ),
            (
                "group.consumer.session.timeout.ms=10000",
                "group.consumer.session.timeout.ms must be greater than or equal to \
                 group.consumer.min.session.timeout.ms",
            ),
            (
                "group.streams.assignment.interval.ms=20000",
                "group.streams.max.assignment.interval.ms must be greater than or equal to \
                 group.streams.assignment.interval.ms",
            ),
            (
                "group.share.min.delivery.count.limit=3\ngroup.share.delivery.count.limit=2",
                "group.share.delivery.count.limit must be greater than or equal to",
            ),
            (
                "group.share.partition.max.record.locks=5000",
                "group.share.max.partition.max.record.locks must be greater than or equal to",
            ),
            (
                "group.share.record.lock.duration.ms=1000",
                "group.share.record.lock.duration.ms must be greater than or equal to",
            ),
            (
                "group.share.max.share.sessions=100",
                "group.share.max.share.sessions must be greater than or equal to",
            ),
            (
                "group.streams.num.standby.replicas=3",
                "group.streams.max.standby.replicas must be greater than or equal to \
                 group.streams.num.standby.replicas",
            ),
            (
                "group.streams.num.warmup.replicas=21",
                "group.streams.max.warmup.replicas must be greater than or equal to",
            ),
            (
                "group.streams.task.offset.interval.ms=14999",
                "group.streams.task.offset.interval.ms must be greater than or equal to",
            ),
            (
                "group.streams.rack.aware.assignment.tags=zone,zone",
                "must not contain duplicate tag keys",
            ),
            (
                "group.consumer.assignors=range,\
                 org.apache.kafka.coordinator.group.assignor.RangeAssignor",
                "the assignor range is listed twice",
            ),
        ] {
            let refused = refusal(extra);
            assert!(refused.contains(why), "{extra}: {refused}");
        }
    }
}
