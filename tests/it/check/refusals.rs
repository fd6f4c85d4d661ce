//! Tests of the settings of other distributions, of secrets in the output of the checks, and of
//! damaged data directories.

use super::{FILE, Folder};
use crate::node::Node;
use crate::records::{batch, create_topic, produce_request};

#[test]
fn settings_of_other_distributions_that_hold_data_or_enforce_rules_are_refused() {
    for (key, value) in [
        ("confluent.tier.feature", "true"),
        ("confluent.log.placement.constraints", r#"{"version":1}"#),
        ("elasticstream.enable", " TRUE"),
    ] {
        Folder::new(&format!("{key}={value}")).assert_refused(&format!("{FILE}:7: {key}"));
    }

    let folder = Folder::formatted();
    folder.set("confluent.tier.enable=false\nconfluent.tier.metadata.replication.factor=1");
    let (passed, report) = folder.run(&["check", FILE]);
    assert!(passed, "{report}");
}

#[test]
fn a_malformed_file_reveals_no_secret() {
    for settings in [
        "ssl.keystore.key=-----BEGIN PRIVATE KEY-----\nMIIEs3cret+/a\ns3cret==\n-----END PRIVATE \
         KEY-----",
        "s3cret",
        "num.io.threads=8\\\nssl.key.password=s3cret",
        "advertised.listeners=PLAINTEXT://a:1\\\nssl.key.password=s3cret",
        "log.message.timestamp.difference.max.ms=1\\\nssl.key.password=s3cret",
        "listener.security.protocol.map=PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT\nsasl.\
         enabled.mechanisms=PLAIN\nlistener.name.plaintext.plain.sasl.jaas.config=org.apache.\
         kafka.common.security.plain.PlainLoginModule required user_a=my s3cret;",
    ] {
        let folder = Folder::new(settings);
        let (_, report) = folder.run(&["check", FILE]);
        assert!(
            report.contains(FILE) && !report.contains("s3cret"),
            "{report}"
        );
    }

    let (_, error) = Folder::new("").run(&["check", FILE, "--override", "ssl.key.password:s3cret"]);
    assert!(
        error.contains("key=value") && !error.contains("s3cret"),
        "{error}"
    );
}

#[test]
fn queries_are_checked_with_the_file_of_a_broker_that_uses_zookeeper() {
    let folder = Folder::new("");
    folder.write(
        FILE,
        "broker.id=1\nzookeeper.connect=a\nottla.metrics.names=confluent\n",
    );
    folder.write(
        "rules.yml",
        "groups:\n- rules:\n  - {alert: Down, expr: up == 0}\n",
    );

    let (passed, report) = folder.run(&["check", FILE, "--queries", "rules.yml"]);
    assert!(passed && report.contains("names=confluent"), "{report}");
}

#[test]
fn a_data_directory_with_an_invalid_meta_properties_is_offline() {
    let folder = Folder::new("");
    let dirs = format!(
        "{},{}",
        folder.path("a").display(),
        folder.path("b").display()
    );
    let mut node = Node::start_with(&[("log.dirs", &dirs)]);
    let mut client = node.client();
    for name in ["t", "u"] {
        let topic = create_topic(&mut client, name);
        client.call(13, &produce_request(&topic, 13, -1, batch(&["a"])));
    }
    node.close();

    let in_b = ["t-0", "u-0"]
        .into_iter()
        .find(|name| folder.path("b").join(name).exists())
        .unwrap();
    folder.replace("b/meta.properties", "version=1", "version=3");

    let format =
        format!("format -c {FILE} -t it-cluster-0000000000w --standalone --ignore-formatted");
    for command in [vec!["check", FILE], format.split(' ').collect()] {
        let (passed, output) = folder.run(&command);
        assert!(!passed && output.contains("b/meta.properties"), "{output}");
    }

    node.try_start().unwrap();
    create_topic(&mut node.client(), "v");
    node.close();
    assert!(!folder.path("a").join(in_b).exists());

    folder.replace("b/meta.properties", "version=3", "version=1");
    node.try_start().unwrap();
    assert!(folder.path("b").join(in_b).exists());
}
