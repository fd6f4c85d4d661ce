//! Translates the variables of a broker that expects ZooKeeper into those of a single KRaft node
//! (decision 48).
//!
//! Many Compose files define one broker and a ZooKeeper service. Such a broker starts as its own
//! controller, and stores no metadata in ZooKeeper. The functions edit a `Container`, the
//! configuration that is collected from the environment. Each entry of its `settings.variables` is
//! a tuple of the variable's name, the configuration key and the value.

use anyhow::Result;
use ottla_broker::CreateTopic;
use ottla_config::{ClientConfig, keys};
use ottla_zookeeper::{DEFAULT_PROTOCOL_MAP, OLD_AUTHORIZERS};

use super::Container;

/// The variable that error messages name for a setting that this module has added.
const ORIGIN: &str = "KAFKA_ZOOKEEPER_CONNECT";
/// The first id that Apache Kafka generates for a broker without `broker.id`.
pub(super) const GENERATED_ID: i32 = 1001;

/// Translates the settings of a container without `process.roles`.
pub(super) fn translate(container: &mut Container) -> Result<()> {
    // These variables of older images also apply to a container without ZooKeeper.
    container.topics = take_topics(container);
    replace_advertised_host_and_port(container);
    replace_host_and_port(container);
    if container.get("zookeeper.connect").is_none() {
        return Ok(());
    }

    container.zookeeper = Some(take_zookeeper_settings(container)?);
    add_controller(container);
    container.default_to_one_replica();

    // Make a Metadata response wait for the topics that its request creates. Otherwise it has
    // UNKNOWN_TOPIC_OR_PARTITION, which KafkaJS consumers do not retry.
    container.set_default(keys::OTTLA_AUTO_CREATE_TOPICS_WAIT_ENABLE.name(), "true");
    replace_old_authorizer(container);
    Ok(())
}

/// Removes the variables of the `zookeeper.*` settings. Returns the settings for the connection to
/// ZooKeeper: the entries of the file, overridden by these variables.
fn take_zookeeper_settings(container: &mut Container) -> Result<ClientConfig> {
    let settings: Vec<_> = container
        .settings
        .variables
        .extract_if(.., |(_, key, _)| key.starts_with("zookeeper."))
        .map(|(_, key, value)| (key, value))
        .collect();

    let file = container.file.as_deref();
    let environment = |name: &str| std::env::var(name).ok();
    Ok(ClientConfig::load(file, &settings, &environment)?)
}

/// Replaces an authorizer that stores its ACLs in ZooKeeper by that of KRaft.
fn replace_old_authorizer(container: &mut Container) {
    const KEY: &str = "authorizer.class.name";
    const STANDARD_AUTHORIZER: &str = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";

    if let Some(class) = container.get(KEY)
        && OLD_AUTHORIZERS.contains(&class)
    {
        container.set(KEY, STANDARD_AUTHORIZER, ORIGIN);
    }
}

/// Makes the node its own controller, on a free port that no other container can reach.
fn add_controller(container: &mut Container) {
    const NAME: &str = "LOCAL_CONTROLLER";
    const PROTOCOL_MAP: &str = "listener.security.protocol.map";

    let id = replace_broker_id(container);

    // The controller needs a listener, and an entry for it in the protocol map. Port 0 lets the
    // system choose a free port.
    let default_listeners =
        listeners_for_advertised(container).unwrap_or("PLAINTEXT://:9092".to_owned());
    let listeners = append_to_list(
        container.get("listeners").unwrap_or(&default_listeners),
        &format!("{NAME}://localhost:0"),
    );
    let protocols = append_to_list(
        container.get(PROTOCOL_MAP).unwrap_or(DEFAULT_PROTOCOL_MAP),
        &format!("{NAME}:PLAINTEXT"),
    );

    container.set("listeners", &listeners, ORIGIN);
    container.set(PROTOCOL_MAP, &protocols, ORIGIN);
    container.set("process.roles", "broker,controller", ORIGIN);
    container.set("controller.listener.names", NAME, ORIGIN);
    let voters = format!("{id}@localhost:0");
    container.set("controller.quorum.voters", &voters, ORIGIN);
}

/// Replaces the variables of `broker.id` and `node.id` by one `node.id`, and returns it.
fn replace_broker_id(container: &mut Container) -> String {
    let broker_id = container.take("broker.id");
    let node_id = container.take("node.id");
    let id = match broker_id.or(node_id) {
        // An id of -1 asks Apache Kafka to generate one.
        Some(id) if id != "-1" => id,
        _ => GENERATED_ID.to_string(),
    };

    // The entry in the file cannot be removed, so override it to agree with `node.id`.
    if container.file_values.contains_key("broker.id") {
        container.set("broker.id", &id, "KAFKA_BROKER_ID");
    }
    container.set("node.id", &id, "KAFKA_BROKER_ID");
    id
}

fn append_to_list(list: &str, item: &str) -> String {
    format!("{},{item}", list.trim_end_matches(','))
}

/// Derives the default of `listeners` from `KAFKA_ADVERTISED_LISTENERS`, as Confluent's image does:
/// the same names and ports, on all interfaces. Returns `None` if that variable is not set.
fn listeners_for_advertised(container: &Container) -> Option<String> {
    let mut variables = container.settings.variables.iter();
    let (.., advertised) = variables.find(|(name, ..)| name == "KAFKA_ADVERTISED_LISTENERS")?;

    // `NAME://HOST:PORT` becomes `NAME://:PORT`, which listens on all interfaces.
    let without_host = |entry: &str| {
        let (name, _) = entry.split_once(':')?;
        let (_, port) = entry.rsplit_once(':')?;
        Some(format!("{name}://:{port}"))
    };
    let listeners: Vec<String> = advertised.split(',').filter_map(without_host).collect();
    Some(listeners.join(","))
}

/// Translates `advertised.host.name` and `advertised.port`, which Apache Kafka 3.0 removed, unless
/// `advertised.listeners` is set. If only one of them is set, the other defaults to `host.name` or
/// `port`, so this must run before [`replace_host_and_port`] removes those.
fn replace_advertised_host_and_port(container: &mut Container) {
    if container.get("advertised.listeners").is_some() {
        return;
    }

    let host = container.take("advertised.host.name");
    let port = container.take("advertised.port");
    if host.is_none() && port.is_none() {
        return;
    }

    let listener = plaintext_listener(
        host.as_deref().or(container.get("host.name")),
        port.as_deref().or(configured_port(container)),
    );
    container.set(
        "advertised.listeners",
        &listener,
        "KAFKA_ADVERTISED_HOST_NAME",
    );
}

/// Translates `host.name` and `port`, which Apache Kafka 3.0 removed, unless `listeners` is set.
fn replace_host_and_port(container: &mut Container) {
    if container.get("listeners").is_some() {
        return;
    }

    let host = container.get("host.name");
    let port = configured_port(container);
    if host.is_none() && port.is_none() {
        return;
    }
    let listener = plaintext_listener(host, port);

    // The listener replaces the variables of both settings.
    container.take("host.name");
    container.take("port");
    container.set("listeners", &listener, "KAFKA_PORT");
}

/// Returns the setting `port`, unless it is a URL. A link to a container named `kafka` sets
/// `KAFKA_PORT` to a URL.
fn configured_port(container: &Container) -> Option<&str> {
    container.get("port").filter(|port| !port.contains("://"))
}

fn plaintext_listener(host: Option<&str>, port: Option<&str>) -> String {
    let host = host.unwrap_or_default();
    let port = port.unwrap_or("9092");
    format!("PLAINTEXT://{host}:{port}")
}

/// Parses `KAFKA_CREATE_TOPICS` of wurstmeister's image. As in that image, an invalid entry does
/// not prevent the start.
fn take_topics(container: &mut Container) -> Vec<CreateTopic> {
    let separators = container
        .take("create.topics.separator")
        .unwrap_or(",".to_owned());
    let list = container.take("create.topics").unwrap_or_default();

    let entries = list
        .split(|c: char| c.is_whitespace() || separators.contains(c))
        .filter(|entry| !entry.is_empty());

    let mut topics = Vec::<CreateTopic>::new();
    for entry in entries {
        match parse_topic(entry) {
            // The first entry of a topic applies.
            Some(topic) if topics.iter().any(|other| other.name == topic.name) => {}
            Some(topic) => topics.push(topic),
            None => {
                let reason = "topics must have the form NAME:PARTITIONS:REPLICAS[:CLEANUP_POLICY]";
                container.ignore(reason, format!("{entry} in KAFKA_CREATE_TOPICS"));
            }
        }
    }

    topics
}

/// Parses `NAME:PARTITIONS:REPLICAS[:CLEANUP_POLICY]`.
fn parse_topic(entry: &str) -> Option<CreateTopic> {
    let mut fields = entry.trim_matches(['"', '\'']).split(':');
    let name = fields.next()?.to_owned();
    let partitions = fields.next()?.parse().ok()?;
    let replication_factor = fields.next()?.parse().ok()?;

    let mut configs = Vec::new();
    if let Some(policy) = fields.next()
        && !policy.is_empty()
    {
        configs.push(("cleanup.policy".to_owned(), Some(policy.to_owned())));
    }

    Some(CreateTopic {
        name,
        partitions,
        replication_factor,
        configs,
        assignments: Vec::new(),
    })
}

#[cfg(test)]
mod tests {
    use ottla_config::{Settings as _, keys};

    use super::super::tests::{container, load};

    const CONNECT: (&str, &str) = ("KAFKA_ZOOKEEPER_CONNECT", "zookeeper:2181");

    #[test]
    fn host_and_port_apply_without_listeners() {
        let host = ("KAFKA_ADVERTISED_HOST_NAME", "a");
        for (other, port, advertised) in [
            (("KAFKA_PORT", "1"), 1, "PLAINTEXT://a:1"),
            (
                ("KAFKA_ADVERTISED_LISTENERS", "PLAINTEXT://b:4"),
                4,
                "PLAINTEXT://b:4",
            ),
            (("KAFKA_ADVERTISED_PORT", "2"), 9092, "PLAINTEXT://a:2"),
            (
                ("KAFKA_CFG_ADVERTISED_LISTENERS", "PLAINTEXT://b:3"),
                9092,
                "PLAINTEXT://b:3",
            ),
        ] {
            let config = load(&container(&[CONNECT, host, other], &[]));
            assert_eq!(config.raw_value("advertised.listeners"), Some(advertised));
            assert_eq!((config.node_id, config.listeners.all[0].port), (1001, port));
        }
    }

    #[test]
    fn metadata_waits_for_new_topics_unless_a_kraft_node_is_configured() {
        let waits = |variables: &[_]| {
            load(&container(variables, &[])).get(keys::OTTLA_AUTO_CREATE_TOPICS_WAIT_ENABLE)
        };
        let kraft = [
            ("KAFKA_PROCESS_ROLES", "broker"),
            ("KAFKA_NODE_ID", "1"),
            ("KAFKA_CONTROLLER_LISTENER_NAMES", "CONTROLLER"),
            ("KAFKA_CONTROLLER_QUORUM_VOTERS", "2@a:9093"),
        ];

        assert_eq!(
            [waits(&[]), waits(&[CONNECT]), waits(&kraft)],
            [true, true, false]
        );
    }

    #[test]
    fn a_node_with_roles_ignores_zookeeper() {
        assert!(container(&[CONNECT], &[]).zookeeper.is_some());
        assert!(
            container(&[CONNECT, ("KAFKA_PROCESS_ROLES", "broker")], &[])
                .zookeeper
                .is_none()
        );
    }

    #[test]
    fn invalid_and_repeated_topics_are_skipped() {
        let container = container(
            &[("KAFKA_CREATE_TOPICS", "a:2:1, b,a:3:1,\nc:1:1:compact")],
            &[],
        );

        let topics = container
            .topics
            .iter()
            .map(|topic| (topic.name.as_str(), topic.partitions, topic.configs.len()));
        assert_eq!(Vec::from_iter(topics), [("a", 2, 0), ("c", 1, 1)]);
        assert_eq!(container.ignored.len(), 1);
    }
}
