//! Tests of the settings of other distributions, and of secrets in the output of the checks.

use super::{FILE, Folder};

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
        "ssl.keystore.key=-----BEGIN PRIVATE KEY-----\nMIIEs3cret+/a\ns3cret==\n-----END PRIVATE KEY-----",
        "s3cret",
        "num.io.threads=8\\\nssl.key.password=s3cret",
        "advertised.listeners=PLAINTEXT://a:1\\\nssl.key.password=s3cret",
        "log.message.timestamp.difference.max.ms=1\\\nssl.key.password=s3cret",
        "listener.security.protocol.map=PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT\nsasl.enabled.mechanisms=PLAIN\n\
         listener.name.plaintext.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required user_a=my s3cret;",
    ] {
        let folder = Folder::new(settings);
        let (_, report) = folder.run(&["check", FILE]);
        assert!(report.contains(FILE) && !report.contains("s3cret"), "{report}");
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
