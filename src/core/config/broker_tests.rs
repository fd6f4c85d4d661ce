//! Tests of the startup configuration: precedence, synonyms, sources in error messages, rejected values and warnings.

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
    let dir = std::env::temp_dir().join(format!("ottla-config-{}-{number}", std::process::id()));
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

const COMBINED: &str = "process.roles=broker,controller\nnode.id=7\ncontroller.listener.names=CONTROLLER\n\
    listeners=PLAINTEXT://:9092,CONTROLLER://:9093\ncontroller.quorum.voters=7@localhost:9093\n";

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
    assert_eq!((controller.host.as_str(), controller.port), ("localhost", 0));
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
    assert_eq!(log_retention_ms(&load(Some(&file), &[]).expect("starts")), -1);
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
    assert_eq!(config.get(keys::OTTLA_CONSOLE_LISTENERS), ["localhost:9644"]);
    for node in ["node.id=2\n", "controller.quorum.voters=1@a:9093\n"] {
        let message = load(Some(node), &[]).expect_err("a refusal").to_string();
        assert!(message.contains("required settings are missing"), "{message}");
    }
    let zookeeper = load(Some("broker.id=0\nzookeeper.connect=a:2181\n"), &[]).expect_err("a refusal");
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
    assert!(notices.contains("did you mean log.retention.hours?"), "{notices}");
    let message = load(Some("log.retention.hours=2d\n"), &[]).expect_err("a refusal");
    let message = message.to_string();
    assert!(message.contains("a plain number of hours"), "{message}");
}

/// `kafka-storage.sh format` runs without the environment variables of the service, so missing logins must not prevent
/// it.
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
        "remote.log.storage.system.enable=true\nremote.log.storage.manager.class.name=com.example.Manager",
        "create.topic.policy.class.name=com.example.Policy",
        "principal.builder.class=com.example.Builder",
        "listener.security.protocol.map=PLAINTEXT:SASL_SSL,CONTROLLER:PLAINTEXT\ninter.broker.listener.name=PLAINTEXT\n\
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
    const CLASS: &str = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";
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
        ("replica.fetch.wait.max.ms=40000", "replica.socket.timeout.ms"),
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
        "{COMBINED}foo.bar=1\nnum.io.threads=16\nsasl.login.retry.backoff.ms=7\nnum.network.threads=3\nsuper.users=User:a\n{SECRET}=hush\n"
    );
    let config = load(Some(&file), &[("zookeeper.connect", "z:2181")]).expect("starts");
    let notices = config.notices().join("\n");
    assert!(notices.contains("sasl.login.retry.backoff.ms=7"), "{notices}");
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
    assert_eq!((lone.log_dirs, lone.node_id), (vec![PathBuf::from("/data")], 1));
    let message = load(&[("KAFKA_NUM_PARTITIONS", "num.partitions", "none")], None).expect_err("a refusal");
    let message = message.to_string();
    assert!(
        message.contains("KAFKA_NUM_PARTITIONS: num.partitions: Invalid value none"),
        "{message}"
    );
    let changed = load(&[("KAFKA_NUM_PARTITIONS", "num.partitions", "3")], None).expect("starts");
    assert_eq!((changed.get(keys::NUM_PARTITIONS), changed.node_id), (3, 1));
    assert_eq!(changed.rack.as_deref(), Some("single"));
    let message = load(&[("KAFKA_NODE_ID", "node.id", "2")], None).expect_err("a refusal");
    assert!(
        message.to_string().contains("required settings are missing: "),
        "as with a file: {message}"
    );
    let file = std::env::temp_dir().join(format!("ottla-container-{}.properties", std::process::id()));
    std::fs::write(&file, format!("{COMBINED}num.partitions=2\nlog.dirs=/there\n")).expect("a file");
    let config = load(&[("KAFKA_NUM_PARTITIONS", "num.partitions", "3")], Some(&file));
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
    let message = load(Some("broker.id=1\nzookeeper.connect=z:2181\n"), &[]).expect_err("a refusal");
    let message = message.to_string();
    assert!(
        message.contains(
            "server.properties:2: zookeeper.connect: this is the configuration of a broker that uses ZooKeeper"
        ),
        "{message}"
    );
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

const SASL: &str = "listeners=SASL_PLAINTEXT://:9092,CONTROLLER://:9093\nsecurity.inter.broker.protocol=SASL_PLAINTEXT\n\
    listener.security.protocol.map=SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT\n\
    sasl.mechanism.inter.broker.protocol=PLAIN\n";
const USERS: &str = "listener.name.sasl_plaintext.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.\
    PlainLoginModule required user_alice=\"secret\";\n";

#[test]
fn listeners_have_their_own_mechanisms() {
    let file = format!(
        "{COMBINED}{SASL}{USERS}sasl.enabled.mechanisms=SCRAM-SHA-512,PLAIN,DIGEST-MD5\nconnections.max.reauth.ms=1000\n\
         listener.name.sasl_plaintext.plain.connections.max.reauth.ms=2000\nsasl.server.max.receive.size=77\n"
    );
    let config = load(Some(&file), &[]).expect("starts");
    let sasl = config.sasl(config.listeners.by_name("SASL_PLAINTEXT").expect("a listener"));
    let offers: Vec<_> = sasl
        .mechanisms
        .iter()
        .map(|offer| (offer.mechanism.name(), offer.session_ms_max))
        .collect();
    assert_eq!(offers, [("SCRAM-SHA-512", 1000), ("PLAIN", 2000)]);
    assert_eq!(sasl.plain_users, [("alice".to_owned(), "secret".to_owned())]);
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
        (format!("{own}=PLAIN"), [jaas, "java.security.auth.login.config"]),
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
            "group.share.heartbeat.interval.ms=50000\ngroup.share.max.heartbeat.interval.ms=50000",
            "group.share.heartbeat.interval.ms must be less than group.share.session.timeout.ms",
        ),
        (
            "group.consumer.session.timeout.ms=10000",
            "group.consumer.session.timeout.ms must be greater than or equal to group.consumer.min.session.timeout.ms",
        ),
        (
            "group.streams.assignment.interval.ms=20000",
            "group.streams.max.assignment.interval.ms must be greater than or equal to group.streams.assignment.interval.ms",
        ),
        (
            "group.streams.num.standby.replicas=3",
            "group.streams.max.standby.replicas must be greater than or equal to group.streams.num.standby.replicas",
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
            "group.consumer.assignors=range,org.apache.kafka.coordinator.group.assignor.RangeAssignor",
            "the assignor range is listed twice",
        ),
    ] {
        let refused = refusal(extra);
        assert!(refused.contains(why), "{extra}: {refused}");
    }
}
