//! `--container`: configuration from the same variables and paths as Apache Kafka's images, so that
//! Ottla's image can replace them.
//!
//! Settings come from environment variables: `KAFKA_LOG_RETENTION_HOURS` is `log.retention.hours`.
//! Two underscores stand for an underscore, and three for a dash. The variables override a
//! `server.properties` that is mounted at the path that those images use. Unless the settings
//! define the role, id or quorum of the node, they are applied on top of a single-node default
//! configuration, which serves clients on the host that publishes the container's port.
//!
//! The variables of the images of Bitnami, Confluent and wurstmeister are supported too. A
//! [`Container`] is built in these steps:
//!
//! 1. The mounted file is located, and the defaults of every container are added.
//! 2. The variables that are not settings, such as `CLUSTER_ID`, are read.
//! 3. Each other `KAFKA_*` variable becomes a setting, or is recorded as having no effect.
//! 4. The module `zookeeper` turns a broker that expects ZooKeeper into a single KRaft node. At
//!    startup, the module `claim` ensures that such a broker is the only one.
//! 5. The module `bitnami` adds the settings that Bitnami's image generates.

mod bitnami;
pub(crate) mod claim;
mod zookeeper;

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow};
use clap::Parser as _;
use ottla_broker::CreateTopic;
use ottla_config::broker::NO_FILE;
use ottla_config::{ClientConfig, ContainerSettings, JVM_VARIABLES, java_trim, properties};
use ottla_offline::format::FormatArguments;
use tracing::info;

/// Paths at which the images of Kafka expect a `server.properties`, in search order.
const MOUNTED_FILES: [&str; 3] = [
    "/mnt/shared/config/server.properties",
    bitnami::MOUNTED_FILE,
    "/opt/kafka/config/server.properties",
];

const KAFKA_PREFIX: &str = "KAFKA_";
const BITNAMI_PREFIX: &str = "KAFKA_CFG_";
/// In the order of precedence.
const CLUSTER_ID_VARIABLES: [&str; 3] =
    ["CLUSTER_ID", "KAFKA_KRAFT_CLUSTER_ID", "KAFKA_CLUSTER_ID"];
/// Several settings, one on each line. The Helm chart uses it.
const PROPERTIES_VARIABLE: &str = "OTTLA_PROPERTIES";
const FORMAT_ARGUMENTS_VARIABLE: &str = "STORAGE_FORMAT_ARGS";

/// Variables that are not settings, and that other code reads or reports.
const VARIABLES_READ_ELSEWHERE: &[&str] = &[
    "KAFKA_HOME",
    "KAFKA_JMX_HOSTNAME",
    "KAFKA_JMX_OPTS",
    "KAFKA_JMX_PORT",
    "KAFKA_OPTS",
];

/// Prefixes of the variables without effect, by reason.
const IGNORED_PREFIXES: [(&str, &[&str]); 4] = [
    (
        "Ottla has no JVM",
        &[
            "JAVA_TOOL_OPTIONS",
            "KAFKA_CLASSPATH",
            "KAFKA_DEBUG",
            "KAFKA_GC_LOG_OPTS",
            "KAFKA_HEAP_OPTS",
            "KAFKA_JVM_PERFORMANCE_OPTS",
        ],
    ),
    (
        "OTTLA_LOG sets the log levels",
        &[
            "BITNAMI_DEBUG",
            "KAFKA_LOG4J_",
            "KAFKA_TOOLS_LOG4J_",
            "LOG4J_",
        ],
    ),
    (
        "only the scripts of other images read them",
        &[
            "ALLOW_PLAINTEXT_LISTENER",
            "BROKER_ID_COMMAND",
            "CONFLUENT_",
            "CUSTOM_INIT_SCRIPT",
            "KAFKA_ENABLE_KRAFT",
            "KAFKA_VERSION",
            "RACK_COMMAND",
        ],
    ),
    (
        "KAFKA_OPTS and zookeeper.ssl.* secure the connection to ZooKeeper",
        &[
            "KAFKA_ZOOKEEPER_PASSWORD",
            "KAFKA_ZOOKEEPER_PROTOCOL",
            "KAFKA_ZOOKEEPER_TLS_",
            "KAFKA_ZOOKEEPER_USER",
        ],
    ),
];

/// Data directories of other Kafka images, in search order.
const OTHER_DATA_DIRS: &[&str] = &[
    "/var/lib/kafka/data",
    "/tmp/kraft-combined-logs",
    "/tmp/kafka-logs",
    "/bitnami/kafka/data",
];
/// Mount point of the volume of Bitnami's image.
const BITNAMI_ROOT: &str = "/bitnami";
/// Data directory of Ottla's image.
const OWN_DATA_DIR: &str = "/data";

/// Defaults for a container whose settings do not define its role, id or quorum.
const SINGLE_NODE_DEFAULTS: [(&str, &str); 3] = [
    ("listeners", "PLAINTEXT://:9092"),
    ("advertised.listeners", "PLAINTEXT://localhost:9092"),
    ("ottla.console.listeners", ":9644"),
];

/// The configuration that the variables and the mounted files of a container specify.
///
/// The modules `bitnami` and `zookeeper` translate their variables by changing these fields.
#[derive(Default)]
pub struct Container {
    /// The mounted `server.properties`.
    pub file: Option<PathBuf>,
    /// Each entry of `settings.variables` consists of the name of a variable, its configuration key
    /// and its value. If several entries have the same key, the last one applies.
    pub settings: ContainerSettings,
    pub cluster_id: Option<String>,

    /// Arguments for formatting new log directories.
    pub(crate) format: FormatArguments,
    /// Whether `format.standalone` is only the default of Bitnami's image.
    pub(crate) is_standalone_by_default: bool,

    /// Topics that each start creates if they are missing.
    pub(crate) topics: Vec<CreateTopic>,
    /// The `zookeeper.*` settings, if the node replaces a broker that uses ZooKeeper.
    pub(crate) zookeeper: Option<ClientConfig>,
    /// An invalid variable, which prevents the start.
    pub(crate) problem: Option<String>,

    /// The entries of `file`.
    file_values: BTreeMap<String, String>,
    /// Names of the variables without effect, by reason.
    ignored: BTreeMap<&'static str, Vec<String>>,
}

impl Container {
    /// Returns whether the process runs in Ottla's image.
    ///
    /// The image sets a variable instead of passing `--container`, because the arguments of
    /// `docker run` replace the default arguments. The variable is not bound to `--container`,
    /// because clap would then reject a configuration file as a conflicting argument.
    pub fn is_image() -> bool {
        std::env::var_os("OTTLA_CONTAINER").is_some_and(|value| value == "true")
    }

    /// Reads the settings of the container in which this process runs.
    pub fn of_process() -> Self {
        let variables = std::env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        });

        Self::of(variables, &is_present)
    }

    /// Translates a `server.properties` that a start script has passed as an argument, and reads no
    /// variables. Returns `None` unless the file is for a broker that expects ZooKeeper.
    pub(crate) fn of_zookeeper_file(file: &Path) -> Option<Self> {
        // Read only a regular file here. A pipe would be empty when the configuration is loaded
        // from it.
        let mut container = Self {
            file: file.is_file().then(|| file.to_owned()),
            ..Self::default()
        };

        container.read(BTreeMap::new()).ok()?;
        container.zookeeper.is_some().then_some(container)
    }

    /// Translates these environment variables. `exists` returns whether a file or volume is present
    /// at a path. An invalid variable is stored as a problem, which is reported when the
    /// configuration is loaded.
    pub fn of(
        variables: impl Iterator<Item = (String, String)>,
        exists: &dyn Fn(&Path) -> bool,
    ) -> Self {
        let file = MOUNTED_FILES
            .into_iter()
            .map(PathBuf::from)
            .find(|file| exists(file));
        let mut container = Self {
            file,
            ..Self::default()
        };

        let mut variables: BTreeMap<_, _> = variables.collect();
        remove_service_links(&mut variables);

        container.set_default("log.dirs", default_data_dir(exists));
        // A container formats any empty volume, even one that replaces a voter's lost volume.
        // This setting prevents such voters from electing a leader with an empty metadata log.
        container.set_default("ottla.first.election.requires.all.voters", "true");
        container.settings.single_node_defaults = SINGLE_NODE_DEFAULTS
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .to_vec();

        if let Err(error) = container.read(variables) {
            container.problem = Some(format!("{error:#}"));
        }
        container
    }

    /// Returns whether there is any configuration, by file or variables.
    pub fn is_configured(&self) -> bool {
        self.file.is_some() || !self.settings.variables.is_empty()
    }

    /// Returns whether the variables specify the id or the initial content of the cluster.
    pub(crate) fn describes_cluster(&self) -> bool {
        self.cluster_id.is_some() || !self.topics.is_empty() || !self.format.add_scram.is_empty()
    }

    pub(crate) fn log_ignored_variables(&self) {
        for (reason, names) in &self.ignored {
            info!(
                "variables without effect, because {reason}: {}",
                names.join(", ")
            );
        }
    }

    /// Reads the file, and translates the variables to settings and to arguments for formatting.
    fn read(&mut self, mut variables: BTreeMap<String, String>) -> Result<()> {
        if let Some(file) = &self.file {
            self.file_values = read_properties(file);
        }

        // Variables with a special meaning are removed, so that they are not taken for settings.
        let ids = CLUSTER_ID_VARIABLES.map(|name| variables.remove(name));
        self.cluster_id = ids.into_iter().flatten().find(|id| !id.is_empty());

        if let Some(arguments) = variables.get(FORMAT_ARGUMENTS_VARIABLE) {
            self.format = parse_format_arguments(arguments)?;
        }

        let lines = variables.remove(PROPERTIES_VARIABLE).unwrap_or_default();
        self.add_properties(&lines)?;

        let bitnami = bitnami::Variables::take(&mut variables)?;
        for (name, value) in variables {
            self.add_variable(name, value);
        }

        // If several variables set one key, the last one in the list applies.
        self.settings
            .variables
            .sort_by_key(|(name, ..)| Precedence::of(name));

        // Only KRaft has `process.roles`, so a container without it may be configured for
        // ZooKeeper.
        if self.get("process.roles").is_none() {
            zookeeper::translate(self)?;
        }
        if let Some(bitnami) = bitnami {
            bitnami.translate(self)?;
        }
        Ok(())
    }

    /// Adds the settings in the value of [`PROPERTIES_VARIABLE`].
    fn add_properties(&mut self, lines: &str) -> Result<()> {
        for line in lines.lines().filter(|line| !line.trim().is_empty()) {
            let (key, value) =
                ottla_offline::config::parse_override(line).context(PROPERTIES_VARIABLE)?;
            self.set(&key, &value, PROPERTIES_VARIABLE);
        }
        Ok(())
    }

    /// Adds the setting that a variable stands for, or records why the variable has no effect.
    fn add_variable(&mut self, name: String, value: String) {
        // A JVM variable with system properties or agents does have an effect: the code that loads
        // the configuration reads it. It must not be reported as ignored.
        let has_property_or_agent = value.contains("-D") || value.contains("-javaagent");
        if JVM_VARIABLES.contains(&name.as_str()) && has_property_or_agent {
            return;
        }
        if let Some(reason) = reason_to_ignore(&name) {
            return self.ignore(reason, name);
        }
        let Some(key) = config_key(&name) else {
            return;
        };

        // Bitnami's image ignores the variables if a `server.properties` is mounted at its path. A
        // leftover variable must not replace a setting of that file here, such as one for security.
        let has_bitnami_file = self.file.as_deref() == Some(Path::new(bitnami::MOUNTED_FILE));
        if has_bitnami_file && self.file_values.contains_key(&key) {
            self.ignore("the mounted server.properties takes precedence", name);
        } else {
            self.settings.variables.push((name, key, value));
        }
    }

    fn ignore(&mut self, reason: &'static str, variable: String) {
        self.ignored.entry(reason).or_default().push(variable);
    }

    /// Returns the value of a setting from the variables or the file, unless it is empty.
    fn get(&self, key: &str) -> Option<&str> {
        let value = match self.effective_variable(key) {
            Some(index) => {
                let (_name, _key, value) = &self.settings.variables[index];
                value
            }
            None => self.file_values.get(key)?,
        };

        let value = java_trim(value);
        (!value.is_empty()).then_some(value)
    }

    /// Returns the index in `settings.variables` of the entry that determines the value of `key`.
    fn effective_variable(&self, key: &str) -> Option<usize> {
        self.settings
            .variables
            .iter()
            .rposition(|(_name, variable_key, _value)| variable_key == key)
    }

    /// Like [`Self::get`], and removes the variables of the setting.
    fn take(&mut self, key: &str) -> Option<String> {
        let value = self.get(key).map(str::to_owned);
        self.settings
            .variables
            .retain(|(_name, variable_key, _value)| variable_key != key);
        value
    }

    /// Sets `key` as if a variable had this value. Error messages about the setting name the
    /// variable that already set the key, or `origin` if there is none.
    fn set(&mut self, key: &str, value: &str, origin: &str) {
        if let Some(index) = self.effective_variable(key) {
            let (_name, _key, variable_value) = &mut self.settings.variables[index];
            *variable_value = value.to_owned();
        } else {
            let variable = (origin.to_owned(), key.to_owned(), value.to_owned());
            self.settings.variables.push(variable);
        }
    }

    fn set_default(&mut self, key: &str, value: &str) {
        self.settings
            .defaults
            .push((key.to_owned(), value.to_owned()));
    }

    /// Gives the internal topics one replica by default, as the images of Bitnami and wurstmeister
    /// do.
    fn default_to_one_replica(&mut self) {
        // `NO_FILE` holds the defaults of a single node without a configuration file, in which
        // these keys are 1.
        for (key, value) in NO_FILE {
            if key.ends_with(".replication.factor") || key.ends_with(".min.isr") {
                self.set_default(key, value);
            }
        }
    }
}

/// The kinds of variables that can set the same key, from the lowest precedence to the highest.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Precedence {
    /// `KAFKA_CFG_*`.
    Bitnami,
    /// `KAFKA_*`, as in all other images.
    Kafka,
    /// `OTTLA_PROPERTIES`, which holds the `config` of the Helm chart.
    Properties,
}

impl Precedence {
    fn of(variable: &str) -> Self {
        if variable == PROPERTIES_VARIABLE {
            Self::Properties
        } else if variable.starts_with(BITNAMI_PREFIX) {
            Self::Bitnami
        } else {
            Self::Kafka
        }
    }
}

/// Returns the default of `log.dirs`, so that a volume for another image is used where it is
/// mounted.
fn default_data_dir(exists: &dyn Fn(&Path) -> bool) -> &'static str {
    // A formatted directory has the data of an earlier run.
    for dir in OTHER_DATA_DIRS.iter().chain([&OWN_DATA_DIR]) {
        if exists(&Path::new(dir).join("meta.properties")) {
            return dir;
        }
    }

    // Otherwise the node is new, and uses the first volume that is present.
    for dir in OTHER_DATA_DIRS {
        if exists(Path::new(dir)) {
            return dir;
        }
        // A new volume of Bitnami's image does not contain the data directory yet.
        if dir.starts_with(BITNAMI_ROOT) && exists(Path::new(BITNAMI_ROOT)) {
            return dir;
        }
    }

    OWN_DATA_DIR
}

/// Returns whether a configuration file or a data volume is present at `path` in this container.
fn is_present(path: &Path) -> bool {
    // Mounting only certificates below `/bitnami` also creates that directory, but in the file
    // system of the container. It must not be selected for data, which would not persist there.
    if path == Path::new(BITNAMI_ROOT) {
        return path.exists() && has_bitnami_volume();
    }
    path.exists()
}

/// Returns whether one of the mount points of Bitnami's image is on another device than `/`.
fn has_bitnami_volume() -> bool {
    let device_of = |path: &str| std::fs::metadata(path).ok().map(|metadata| metadata.dev());
    let root_device = device_of("/");

    [BITNAMI_ROOT, "/bitnami/kafka"]
        .into_iter()
        .filter_map(device_of)
        .any(|device| Some(device) != root_device)
}

/// Returns no entries for an unreadable or invalid file, which is reported when the configuration
/// is loaded.
fn read_properties(file: &Path) -> BTreeMap<String, String> {
    let bytes = std::fs::read(file).unwrap_or_default();
    let entries = properties::parse(&properties::latin1(&bytes)).unwrap_or_default();
    entries
        .into_iter()
        .map(|entry| (entry.key, entry.value))
        .collect()
}

fn parse_format_arguments(arguments: &str) -> Result<FormatArguments> {
    // Clap takes the first word for the name of the program.
    let words = [FORMAT_ARGUMENTS_VARIABLE]
        .into_iter()
        .chain(arguments.split_whitespace());

    // Clap's full message quotes the argument, which may contain a password.
    FormatArguments::try_parse_from(words).map_err(|error| {
        anyhow!(
            "{FORMAT_ARGUMENTS_VARIABLE}: {}; see `ottla format --help`",
            error.kind()
        )
    })
}

/// Returns the reason from [`IGNORED_PREFIXES`] why a variable has no effect.
fn reason_to_ignore(variable: &str) -> Option<&'static str> {
    for (reason, prefixes) in IGNORED_PREFIXES {
        if prefixes.iter().any(|prefix| variable.starts_with(prefix)) {
            return Some(reason);
        }
    }
    None
}

/// Removes the variables that Kubernetes sets for each service, because they can look like
/// settings.
fn remove_service_links(variables: &mut BTreeMap<String, String>) {
    let services: Vec<_> = variables
        .keys()
        .filter_map(|name| name.strip_suffix("_SERVICE_HOST"))
        .map(str::to_owned)
        .collect();
    variables.retain(|name, _| !is_service_link(name, &services));
}

/// Returns whether Kubernetes has set the variable for one of these services, such as `KAFKA_PORT`
/// for a service named `kafka`.
fn is_service_link(variable: &str, services: &[String]) -> bool {
    services
        .iter()
        .filter_map(|service| variable.strip_prefix(service))
        .any(|rest| rest == "_PORT" || rest.starts_with("_PORT_") || rest.starts_with("_SERVICE_"))
}

/// Returns the configuration key for a variable, or `None` if the variable is not a setting.
fn config_key(variable: &str) -> Option<String> {
    if VARIABLES_READ_ELSEWHERE.contains(&variable) {
        return None;
    }
    let name = variable
        .strip_prefix(BITNAMI_PREFIX)
        .or_else(|| variable.strip_prefix(KAFKA_PREFIX))?;

    // One underscore stands for a dot, two for an underscore, and three for a dash.
    let dotted = name.to_lowercase().replace('_', ".");
    let key = dotted.replace("...", "-").replace("..", "_");
    if !variable.starts_with(BITNAMI_PREFIX) {
        return Some(key);
    }

    // Bitnami's image accepts the listener names `SASL_SSL` and `SASL_PLAINTEXT` with a single
    // underscore, which has become a dot above.
    let key = key
        .replace(".sasl.ssl.", ".sasl_ssl.")
        .replace(".sasl.plaintext.", ".sasl_plaintext.");
    Some(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_links_are_not_settings() {
        let names = [
            "KAFKA_SERVICE_HOST",
            "KAFKA_SERVICE_PORT",
            "KAFKA_PORT",
            "KAFKA_PORT_9092_TCP",
            "KAFKA_0_SERVICE_HOST",
            "KAFKA_0_PORT",
            "KAFKA_NODE_ID",
        ];

        let container = Container::of(
            names
                .into_iter()
                .map(|name| (name.to_owned(), "1".to_owned())),
            &|_| false,
        );

        let keys: Vec<_> = container
            .settings
            .variables
            .iter()
            .map(|(_, key, _)| key)
            .collect();
        assert_eq!(keys, ["node.id"]);
    }

    pub(super) fn container(variables: &[(&str, &str)], existing_paths: &[&str]) -> Container {
        let own = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        Container::of(variables.iter().map(own), &|path| {
            existing_paths
                .iter()
                .any(|existing| Path::new(existing) == path)
        })
    }

    pub(super) fn load(container: &Container) -> ottla_config::BrokerConfig {
        ottla_offline::config::load_with(None, &[], &container.settings).expect("starts")
    }

    fn default<'a>(container: &'a Container, key: &str) -> Option<&'a str> {
        let mut defaults = container.settings.defaults.iter();
        defaults
            .find(|(name, _)| name == key)
            .map(|(_, value)| value.as_str())
    }

    #[test]
    fn variables_are_read_as_by_the_images_of_apache_kafka() {
        for (variable, key) in [
            ("KAFKA_LOG_RETENTION_HOURS", Some("log.retention.hours")),
            (
                "KAFKA_LISTENER_NAME_MY__SSL_SSL_KEYSTORE_TYPE",
                Some("listener.name.my_ssl.ssl.keystore.type"),
            ),
            (
                "KAFKA_LISTENER_NAME_SASL__PLAINTEXT_SCRAM___SHA___512_SASL_JAAS_CONFIG",
                Some("listener.name.sasl_plaintext.scram-sha-512.sasl.jaas.config"),
            ),
            ("KAFKA_CFG_NODE_ID", Some("node.id")),
            (
                "KAFKA_CFG_LISTENER_NAME_SASL_SSL_SSL_CLIENT_AUTH",
                Some("listener.name.sasl_ssl.ssl.client.auth"),
            ),
            ("KAFKA_OPTS", None),
            ("PATH", None),
        ] {
            assert_eq!(config_key(variable).as_deref(), key, "{variable}");
        }
    }

    #[test]
    fn containers_without_variables_accept_connections_of_the_host() {
        let lone = container(&[("PATH", "/"), ("KAFKA_OPTS", "-Xmx1g")], &[]);
        assert!(!lone.is_configured());
        assert_eq!(default(&lone, "log.dirs"), Some("/data"));
        assert_eq!(
            load(&lone).raw_value("advertised.listeners"),
            Some("PLAINTEXT://localhost:9092")
        );
    }

    #[test]
    fn one_variable_can_have_several_settings() {
        let several = (PROPERTIES_VARIABLE, "num.partitions=2\n\nbroker.rack=a=b\n");
        let config = load(&container(&[several, ("KAFKA_NUM_PARTITIONS", "3")], &[]));
        assert_eq!(config.raw_value("num.partitions"), Some("2"));
        assert_eq!(config.raw_value("broker.rack"), Some("a=b"));

        assert!(
            container(&[(PROPERTIES_VARIABLE, "no value")], &[])
                .problem
                .is_some()
        );
    }

    #[test]
    fn variables_change_single_settings_of_the_default_node() {
        let advertised = "PLAINTEXT://localhost:24092";
        let config = load(&container(
            &[("KAFKA_ADVERTISED_LISTENERS", advertised)],
            &[],
        ));

        assert_eq!(config.raw_value("advertised.listeners"), Some(advertised));
        let listener = &config.listeners.all[0];
        assert_eq!((listener.host.as_str(), listener.port), ("", 9092));
        assert_eq!(config.log_dirs, [PathBuf::from("/data")]);
    }

    #[test]
    fn the_console_is_no_more_exposed_than_the_listeners() {
        let console = |variables: &[(&str, &str)]| {
            let config = load(&container(variables, &[]));
            config
                .raw_value("ottla.console.listeners")
                .map(str::to_owned)
        };

        let local = ("KAFKA_LISTENERS", "PLAINTEXT://localhost:9092");
        assert_eq!(console(&[]).as_deref(), Some(":9644"));
        assert_eq!(console(&[local]).as_deref(), Some("localhost:9644"));

        let chosen = ("KAFKA_OTTLA_CONSOLE_LISTENERS", ":1");
        assert_eq!(console(&[local, chosen]).as_deref(), Some(":1"));
    }

    #[test]
    fn configured_containers_keep_their_volume() {
        let configured = container(
            &[("KAFKA_NODE_ID", "3"), ("CLUSTER_ID", "c")],
            &["/var/lib/kafka/data"],
        );

        assert!(configured.is_configured());
        assert_eq!(
            default(&configured, "ottla.first.election.requires.all.voters"),
            Some("true")
        );
        assert_eq!(configured.cluster_id.as_deref(), Some("c"));
        assert_eq!(
            default(&configured, "log.dirs"),
            Some("/var/lib/kafka/data")
        );

        assert!(container(&[], &MOUNTED_FILES).is_configured());
        let new_volume = container(&[("KAFKA_CFG_NODE_ID", "3")], &["/bitnami"]);
        assert_eq!(
            default(&new_volume, "log.dirs"),
            Some("/bitnami/kafka/data")
        );
    }

    #[test]
    fn mounted_certificates_do_not_hide_a_formatted_volume() {
        let container = container(&[], &["/bitnami", "/data/meta.properties"]);
        assert_eq!(default(&container, "log.dirs"), Some("/data"));
    }

    #[test]
    fn errors_do_not_quote_format_arguments() {
        let arguments = (
            FORMAT_ARGUMENTS_VARIABLE,
            "-S SCRAM-SHA-256=[name=a, password=secret]",
        );
        assert!(
            !container(&[arguments], &[])
                .problem
                .unwrap()
                .contains("secret")
        );
    }
}
