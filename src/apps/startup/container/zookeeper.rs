//! Translates the variables of a broker that expects ZooKeeper into those of a single KRaft node
//! (decision 48).

use anyhow::Result;
use ottla_broker::CreateTopic;
use ottla_config::{ClientConfig, keys};
use ottla_zookeeper::{DEFAULT_PROTOCOL_MAP, OLD_AUTHORIZERS};

use super::Container;

const ORIGIN: &str = "KAFKA_ZOOKEEPER_CONNECT";
/// The first id that Apache Kafka generates for a broker without `broker.id`.
pub(super) const GENERATED_ID: i32 = 1001;

/// Translates the settings of a container without `process.roles`.
pub(super) fn translate(container: &mut Container) -> Result<()> {
    container.topics = take_topics(container);
    replace_host_and_port(container);
    if container.get("zookeeper.connect").is_none() {
        return Ok(());
    }
    let variables = container
        .settings
        .variables
        .extract_if(.., |(_, key, _)| key.starts_with("zookeeper."));
    let settings: Vec<_> = variables.map(|(_, key, value)| (key, value)).collect();
    let environment = |name: &str| std::env::var(name).ok();
    container.zookeeper = Some(ClientConfig::load(
        container.file.as_deref(),
        &settings,
        &environment,
    )?);
    add_controller(container);
    container.default_to_one_replica();
    container.set_default(keys::OTTLA_AUTO_CREATE_TOPICS_WAIT_ENABLE.name(), "true");
    const AUTHORIZER: &str = "authorizer.class.name";
    if container
        .get(AUTHORIZER)
        .is_some_and(|class| OLD_AUTHORIZERS.contains(&class))
    {
        container.set(
            AUTHORIZER,
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            ORIGIN,
        );
    }
    Ok(())
}

/// Makes the node its own controller, on a free port that no other container can reach.
fn add_controller(container: &mut Container) {
    const NAME: &str = "LOCAL_CONTROLLER";
    const PROTOCOL_MAP: &str = "listener.security.protocol.map";
    let id = container.take("broker.id").or(container.take("node.id"));
    let id = id
        .filter(|id| id != "-1")
        .unwrap_or(GENERATED_ID.to_string());
    if container.file_values.contains_key("broker.id") {
        container.set("broker.id", &id, "KAFKA_BROKER_ID");
    }
    container.set("node.id", &id, "KAFKA_BROKER_ID");
    let default_listeners =
        listeners_for_advertised(container).unwrap_or("PLAINTEXT://:9092".to_owned());
    let list = |key, default| container.get(key).unwrap_or(default).trim_end_matches(',');
    let listeners = format!(
        "{},{NAME}://localhost:0",
        list("listeners", default_listeners.as_str())
    );
    let protocols = format!(
        "{},{NAME}:PLAINTEXT",
        list(PROTOCOL_MAP, DEFAULT_PROTOCOL_MAP)
    );
    container.set("listeners", &listeners, ORIGIN);
    container.set(PROTOCOL_MAP, &protocols, ORIGIN);
    container.set("process.roles", "broker,controller", ORIGIN);
    container.set("controller.listener.names", NAME, ORIGIN);
    container.set(
        "controller.quorum.voters",
        &format!("{id}@localhost:0"),
        ORIGIN,
    );
}

/// Returns listeners on the advertised ports, which are the default of Confluent's image but not of
/// the others.
fn listeners_for_advertised(container: &Container) -> Option<String> {
    let mut variables = container.settings.variables.iter();
    let (.., advertised) = variables.find(|(name, ..)| name == "KAFKA_ADVERTISED_LISTENERS")?;
    let listener = |entry: &str| {
        Some(format!(
            "{}://:{}",
            entry.split_once(':')?.0,
            entry.rsplit_once(':')?.1
        ))
    };
    Some(Vec::from_iter(advertised.split(',').filter_map(listener)).join(","))
}

/// Translates the host and port settings that Apache Kafka 3.0 removed. They apply only if the
/// listeners are not set.
fn replace_host_and_port(container: &mut Container) {
    let listener = |host: Option<String>, port: Option<String>| {
        format!(
            "PLAINTEXT://{}:{}",
            host.unwrap_or_default(),
            port.as_deref().unwrap_or("9092")
        )
    };
    let [host, port] = ["host.name", "port"].map(|key| container.get(key).map(str::to_owned));
    // A link to a container named `kafka` sets KAFKA_PORT to a URL.
    let port = port.filter(|port| !port.contains("://"));
    if container.get("advertised.listeners").is_none() {
        let [own_host, own_port] =
            ["advertised.host.name", "advertised.port"].map(|key| container.take(key));
        if own_host.is_some() || own_port.is_some() {
            let advertised = listener(own_host.or(host.clone()), own_port.or(port.clone()));
            container.set(
                "advertised.listeners",
                &advertised,
                "KAFKA_ADVERTISED_HOST_NAME",
            );
        }
    }
    if container.get("listeners").is_none() && (host.is_some() || port.is_some()) {
        container.take("host.name");
        container.take("port");
        container.set("listeners", &listener(host, port), "KAFKA_PORT");
    }
}

/// Parses `KAFKA_CREATE_TOPICS` of wurstmeister's image. As in that image, an invalid entry does
/// not prevent the start.
fn take_topics(container: &mut Container) -> Vec<CreateTopic> {
    let separators = container
        .take("create.topics.separator")
        .unwrap_or(",".to_owned());
    let list = container.take("create.topics").unwrap_or_default();
    let mut topics = Vec::<CreateTopic>::new();
    for entry in list
        .split(|c: char| c.is_whitespace() || separators.contains(c))
        .filter(|entry| !entry.is_empty())
    {
        match parse_topic(entry) {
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

fn parse_topic(entry: &str) -> Option<CreateTopic> {
    let mut fields = entry.trim_matches(['"', '\'']).split(':');
    let policy = |policy: &str| ("cleanup.policy".to_owned(), Some(policy.to_owned()));
    Some(CreateTopic {
        name: fields.next()?.to_owned(),
        partitions: fields.next()?.parse().ok()?,
        replication_factor: fields.next()?.parse().ok()?,
        configs: Vec::from_iter(fields.next().filter(|field| !field.is_empty()).map(policy)),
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
