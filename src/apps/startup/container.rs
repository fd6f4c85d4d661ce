//! `--container`: configuration from the same variables and paths as Apache Kafka's images, so that Ottla's image can
//! replace them.
//!
//! Settings come from environment variables: `KAFKA_LOG_RETENTION_HOURS` is `log.retention.hours`. Two underscores
//! stand for an underscore, and three for a dash. The variables override a `server.properties` that is mounted at the
//! path that those images use. Unless the settings define the role, id or quorum of the node, they are applied on top
//! of a single-node default configuration, which serves clients on the host that publishes the container's port.

use std::path::{Path, PathBuf};

use ottla_config::ContainerSettings;

const MOUNTED_FILE: &str = "/mnt/shared/config/server.properties";
const PREFIX: &str = "KAFKA_";
const BITNAMI_PREFIX: &str = "KAFKA_CFG_";
const CLUSTER_IDS: [&str; 2] = ["CLUSTER_ID", "KAFKA_KRAFT_CLUSTER_ID"];
/// Variables for the JVM and Kafka's scripts, not for the broker.
const NO_SETTINGS: &[&str] = &[
    "KAFKA_CLASSPATH",
    "KAFKA_DEBUG",
    "KAFKA_ENABLE_KRAFT",
    "KAFKA_GC_LOG_OPTS",
    "KAFKA_HEAP_OPTS",
    "KAFKA_HOME",
    "KAFKA_JMX_HOSTNAME",
    "KAFKA_JMX_OPTS",
    "KAFKA_JMX_PORT",
    "KAFKA_JVM_PERFORMANCE_OPTS",
    "KAFKA_LOG4J_LOGGERS",
    "KAFKA_LOG4J_OPTS",
    "KAFKA_LOG4J_ROOT_LOGLEVEL",
    "KAFKA_OPTS",
    "KAFKA_TOOLS_LOG4J_LOGLEVEL",
    "KAFKA_VERSION",
];
/// Data directories of other Kafka images, in search order.
const DATA: &[&str] = &[
    "/var/lib/kafka/data",
    "/tmp/kraft-combined-logs",
    "/tmp/kafka-logs",
    "/bitnami/kafka/data",
];
const BITNAMI: &str = "/bitnami";
const OWN_DATA: &str = "/data";
const SINGLE_NODE: [(&str, &str); 3] = [
    ("listeners", "PLAINTEXT://:9092"),
    ("advertised.listeners", "PLAINTEXT://localhost:9092"),
    ("ottla.console.listeners", ":9644"),
];

#[derive(Debug, Default)]
pub struct Container {
    pub file: Option<PathBuf>,
    pub settings: ContainerSettings,
    pub cluster_id: Option<String>,
}

impl Container {
    /// Returns whether the process runs in Ottla's image. The image sets a variable instead of passing `--container`, because arguments of
    /// `docker run` replace the default arguments. Clap does not read it, because it would report a conflict with a configuration file.
    pub fn is_image() -> bool {
        std::env::var_os("OTTLA_CONTAINER").is_some_and(|value| value == "true")
    }

    /// Reads the settings of the container in which this process runs.
    pub fn of_process() -> Self {
        let variables = std::env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
        Self::of(variables, &|path| path.exists())
    }

    pub fn of(variables: impl Iterator<Item = (String, String)>, exists: &dyn Fn(&Path) -> bool) -> Self {
        let mut container = Self {
            file: Some(PathBuf::from(MOUNTED_FILE)).filter(|file| exists(file)),
            ..Self::default()
        };
        let variables: Vec<_> = variables.collect();
        let services: Vec<_> = variables
            .iter()
            .filter_map(|(name, _)| name.strip_suffix("_SERVICE_HOST"))
            .map(str::to_owned)
            .collect();
        for (name, value) in variables
            .into_iter()
            .filter(|(name, _)| !is_service_link(name, &services))
        {
            if CLUSTER_IDS.contains(&name.as_str()) {
                container.cluster_id = Some(value).filter(|id| !id.is_empty());
            } else if let Some(key) = setting(&name) {
                container.settings.variables.push((name, key, value));
            }
        }
        // In a new volume, the data directory of Bitnami's image does not exist yet, so its parent directory is
        // sufficient.
        let is_there =
            |dir: &&&str| exists(Path::new(dir)) || dir.starts_with(BITNAMI) && exists(Path::new(BITNAMI));
        let data = DATA.iter().find(is_there);
        let own = |(key, value): (&str, &str)| (key.to_owned(), value.to_owned());
        container.settings.defaults = vec![
            own(("log.dirs", data.unwrap_or(&OWN_DATA))),
            // A container formats any empty volume, even one that replaces a voter's lost volume. This setting prevents
            // such voters from electing a leader with an empty metadata log.
            own(("ottla.first.election.requires.all.voters", "true")),
        ];
        container.settings.single_node_defaults = SINGLE_NODE.map(own).to_vec();
        container
    }

    /// Returns whether there is any configuration, by file or variables.
    pub fn is_configured(&self) -> bool {
        self.file.is_some() || !self.settings.variables.is_empty()
    }
}

/// Returns whether Kubernetes has set the variable for one of these services, such as `KAFKA_PORT` for a service named `kafka`.
fn is_service_link(variable: &str, services: &[String]) -> bool {
    let mut rests = services
        .iter()
        .filter_map(|service| variable.strip_prefix(service));
    rests.any(|rest| rest == "_PORT" || rest.starts_with("_PORT_") || rest.starts_with("_SERVICE_"))
}

/// Returns the configuration key for a variable.
fn setting(variable: &str) -> Option<String> {
    let name = variable
        .strip_prefix(BITNAMI_PREFIX)
        .or_else(|| variable.strip_prefix(PREFIX))
        .filter(|_| !NO_SETTINGS.contains(&variable))?;
    let dotted = name.to_lowercase().replace('_', ".");
    Some(dotted.replace("...", "-").replace("..", "_"))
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
            names.into_iter().map(|name| (name.to_owned(), "1".to_owned())),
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

    fn container(variables: &[(&str, &str)], there: &[&str]) -> Container {
        let own = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        Container::of(variables.iter().map(own), &|path| {
            there.iter().any(|there| Path::new(there) == path)
        })
    }

    fn load(container: &Container) -> ottla_config::BrokerConfig {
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
            ("KAFKA_HEAP_OPTS", None),
            ("PATH", None),
        ] {
            assert_eq!(setting(variable).as_deref(), key, "{variable}");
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
    fn variables_change_single_settings_of_the_default_node() {
        let advertised = "PLAINTEXT://localhost:24092";
        let config = load(&container(&[("KAFKA_ADVERTISED_LISTENERS", advertised)], &[]));
        assert_eq!(config.raw_value("advertised.listeners"), Some(advertised));
        let listener = &config.listeners.all[0];
        assert_eq!((listener.host.as_str(), listener.port), ("", 9092));
        assert_eq!(config.log_dirs, [PathBuf::from("/data")]);
    }

    #[test]
    fn the_console_is_no_more_exposed_than_the_listeners() {
        let console = |variables: &[(&str, &str)]| {
            let config = load(&container(variables, &[]));
            config.raw_value("ottla.console.listeners").map(str::to_owned)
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
        assert_eq!(default(&configured, "log.dirs"), Some("/var/lib/kafka/data"));
        assert!(container(&[], &[MOUNTED_FILE]).is_configured());
        let new_volume = container(&[("KAFKA_CFG_NODE_ID", "3")], &["/bitnami"]);
        assert_eq!(default(&new_volume, "log.dirs"), Some("/bitnami/kafka/data"));
    }
}
