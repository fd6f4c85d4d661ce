//! Tests of `ottla check`: it reports every refusal of a start, and what keeps a secured cluster
//! from forming.

mod refusals;

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use tempfile::TempDir;

use crate::cluster::until;
use crate::history::extract;
use crate::program;

const FILE: &str = "server.properties";
const NODE: &str = "process.roles=broker,controller\nnode.id=1\n\
                    controller.listener.names=CONTROLLER\nlog.dirs=a,b\n\
                    listeners=PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0\n\
                    controller.quorum.bootstrap.servers=127.0.0.1:1";
const THREE_VOTERS: &str = "controller.quorum.voters=1@127.0.0.1:1,2@127.0.0.1:2,3@127.0.0.1:3";
const METADATA_LOG: &str = "a/__cluster_metadata-0";
const MODULES: &str = "org.apache.kafka.common.security";

/// The working directory of a node, with its configuration file and log directories.
struct Folder(TempDir);

impl Folder {
    fn new(settings: &str) -> Self {
        let folder = Self(tempfile::tempdir().unwrap());
        folder.write(FILE, format!("{NODE}\n{settings}\n"));
        folder
    }

    fn formatted() -> Self {
        let folder = Self::new("");
        folder.format(&["--standalone"]);
        folder
    }

    /// Returns a node that has run with the topic "t", in the log directory `a`.
    fn used() -> Self {
        let folder = Self::new("log.dirs=a");
        let data = folder.path("a").display().to_string();
        let mut node = crate::node::Node::start_with(&[("log.dirs", &data)]);

        let mut client = node.client();
        let topic = crate::records::create_topic(&mut client, "t");
        let batch = crate::records::batch(&["a"]);
        client.call(13, &crate::records::produce_request(&topic, 13, -1, batch));
        node.close();
        folder
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        // Snapshots are read-only, so an existing file may not be writable.
        if fs::metadata(self.path(name)).is_ok_and(|file| file.permissions().readonly()) {
            fs::remove_file(self.path(name)).unwrap();
        }
        fs::write(self.path(name), content).unwrap();
    }

    fn set(&self, settings: &str) {
        let before = fs::read_to_string(self.path(FILE)).unwrap();
        self.write(FILE, format!("{before}{settings}\n"));
    }

    fn replace(&self, name: &str, from: &str, to: &str) {
        let text = fs::read_to_string(self.path(name)).unwrap();
        self.write(name, text.replace(from, to));
    }

    fn format(&self, options: &[&str]) {
        let command = ["format", "-c", FILE, "-t", "it-cluster-0000000000w"];
        let (passed, output) = self.run(&[&command, options].concat());
        assert!(passed, "{output}");
    }

    /// Returns whether the program succeeded, and its output.
    fn run(&self, arguments: &[&str]) -> (bool, String) {
        let mut command = program::ottla();
        command
            .current_dir(self.0.path())
            .args(arguments)
            .stdin(Stdio::null())
            .env("OTTLA_LOG", "off");
        let child = command
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn();
        let mut child = Process(Some(child.unwrap()));

        until("the program ends", || {
            child.0.as_mut().unwrap().try_wait().unwrap().is_some()
        });

        let output = child.0.take().unwrap().wait_with_output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        (output.status.success(), text)
    }

    /// Asserts that a start fails for this reason, and that `check` reports the same error without
    /// changing a file.
    fn assert_refused(&self, reason: &str) {
        let before = files(self.0.path());
        let (passed, report) = self.run(&["check", FILE]);
        assert!(
            files(self.0.path()) == before,
            "{reason}: check has changed a file"
        );

        let (started, error) = self.run(&[FILE]);
        assert!(!started && error.contains(reason), "{reason}: {error}");
        assert!(
            !passed && report.contains(&format!("problem  {}", error.trim())),
            "{error}\n{report}"
        );
    }
}

/// A process that is killed if the test fails while it runs.
struct Process(Option<std::process::Child>);

impl Drop for Process {
    fn drop(&mut self) {
        if let Some(child) = &mut self.0 {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Returns the content of each file below `dir`. Directories are included, with empty content.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for path in fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path())
    {
        found.insert(path.clone(), fs::read(&path).unwrap_or_default());
        if path.is_dir() {
            found.extend(files(&path));
        }
    }
    found
}

fn golden(name: &str) -> String {
    format!("{}/tests/golden/{name}", env!("CARGO_MANIFEST_DIR"))
}

/// Returns the settings of a listener with TLS or SASL.
fn listener(protocol: &str) -> String {
    format!(
        "listeners=PLAINTEXT://127.0.0.1:0,SAFE://127.0.0.1:0,CONTROLLER://127.0.0.1:0\n\
         listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SAFE:{protocol},CONTROLLER:PLAINTEXT\n\
         ssl.keystore.location={}\nssl.keystore.password=secret",
        golden("tls/kafka.p12")
    )
}

fn oauth(options: &str) -> String {
    format!(
        "{}\nsasl.enabled.mechanisms=OAUTHBEARER\n\
         listener.name.safe.oauthbearer.sasl.jaas.config=\
         {MODULES}.oauthbearer.OAuthBearerLoginModule required {options};",
        listener("SASL_PLAINTEXT")
    )
}

#[test]
fn refused_settings_are_reported() {
    let tls = listener("SSL");
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let kerberos = "com.sun.security.auth.module.Krb5LoginModule required \
                    useKeyTab=true storeKey=true \
                    keyTab=\"missing.keytab\" principal=\"kafka/localhost@EXAMPLE.ORG\";";

    for (settings, reason) in [
        ("num.partitions=many".to_owned(), "Invalid value many"),
        (
            "authorizer.class.name=my.Authorizer".to_owned(),
            "my.Authorizer",
        ),
        (
            format!(
                "listeners=PLAINTEXT://{},CONTROLLER://127.0.0.1:0",
                taken.local_addr().unwrap()
            ),
            "listens on this port",
        ),
        (
            "listeners=PLAINTEXT://192.0.2.1:9092,CONTROLLER://127.0.0.1:0".to_owned(),
            "192.0.2.1",
        ),
        (
            format!("{tls}\nssl.keystore.password=wrong"),
            "wrong password",
        ),
        (
            format!("{tls}\nssl.truststore.location=missing.jks"),
            "missing.jks",
        ),
        (
            format!("{tls}\nssl.principal.mapping.rules=RULE:(/$1/"),
            "ssl.principal.mapping.rules",
        ),
        (
            oauth("oauth.valid.issuer.uri=\"https://example.org\""),
            "oauth.valid.issuer.uri",
        ),
        (
            format!(
                "{}\nsasl.kerberos.service.name=kafka\n\
                 listener.name.safe.gssapi.sasl.jaas.config={kerberos}",
                listener("SASL_PLAINTEXT")
            ),
            "missing.keytab",
        ),
        ("node.id=2".to_owned(), "belongs to node 1"),
        ("log.dirs=b,a".to_owned(), "__cluster_metadata-0 lies in a"),
        ("log.dirs=a,b,c".to_owned(), "is a disk not mounted"),
        (format!("log.dirs={FILE}"), "is a file"),
    ] {
        let folder = Folder::formatted();
        folder.set(&settings);
        folder.assert_refused(reason);
    }
}

#[test]
fn directories_that_a_start_does_not_format_are_reported() {
    let broker = "process.roles=broker\nlisteners=PLAINTEXT://127.0.0.1:0";
    for settings in [broker, THREE_VOTERS] {
        Folder::new(settings).assert_refused("ottla format");
    }

    let folder = Folder::new("");
    folder.write("a/notes.txt", "");
    folder.assert_refused("No `meta.properties` found");
}

#[test]
fn refused_directories_are_reported() {
    type Change = fn(&Folder);
    let cases: [(Change, &str); 7] = [
        (
            |folder| folder.write("a/meta.properties", "version=7"),
            "neither 0 nor 1",
        ),
        (
            |folder| folder.replace("b/meta.properties", "it-cluster", "another"),
            "of cluster another",
        ),
        (
            |folder| {
                folder.write(
                    "b/meta.properties",
                    fs::read(folder.path("a/meta.properties")).unwrap(),
                )
            },
            "same directory.id",
        ),
        (
            |folder| folder.write("b/photographs/a.png", ""),
            "topic-partition",
        ),
        (
            |folder| {
                folder.set(THREE_VOTERS);
                folder.write(&format!("{METADATA_LOG}/quorum-state"), "{");
            },
            "quorum-state",
        ),
        (
            |folder| {
                folder.write(
                    &format!("{METADATA_LOG}/00000000000000000000-0000000000.checkpoint"),
                    "damaged",
                )
            },
            "0000000000.checkpoint",
        ),
        (
            |folder| {
                folder.replace(
                    "a/meta.properties",
                    "directory.id=",
                    "directory.id=AAAAAAAAAAEAAAAAAAAAAQ\n#",
                )
            },
            "directory.id of this node",
        ),
    ];

    for (change, reason) in cases {
        let folder = Folder::formatted();
        change(&folder);
        folder.assert_refused(reason);
    }
}

#[test]
fn controllers_that_cannot_log_in_to_each_other_are_reported() {
    let folder = Folder::new(&format!(
        "{THREE_VOTERS}\n\
         listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:SASL_PLAINTEXT\n\
         sasl.enabled.mechanisms=SCRAM-SHA-512\nsasl.mechanism.controller.protocol=PLAIN"
    ));
    folder.format(&[]);
    folder.assert_refused("cannot connect to the other controllers");
}

#[test]
fn refused_logs_are_reported() {
    let folder = Folder::used();
    let (passed, report) = folder.run(&["check", FILE]);
    assert!(passed && report.contains("no problems found"), "{report}");

    let topic_id = fs::read(folder.path("a/t-0/partition.metadata")).unwrap();
    folder.write(
        "a/t-0/partition.metadata",
        "version: 0\ntopic_id: is damaged but complete",
    );
    folder.assert_refused("partition.metadata");

    folder.write("a/t-0/partition.metadata", &topic_id);
    folder.set("log.dirs=a,b");
    folder.format(&["--ignore-formatted", "--no-initial-controllers"]);
    folder.write("b/t-0/partition.metadata", &topic_id);

    let (passed, report) = folder.run(&["check", FILE]);
    assert!(
        !passed && report.contains("t-0 exists in two log directories"),
        "{report}"
    );
    let (_, error) = folder.run(&[FILE]);
    assert!(error.contains("t-0 exists in two log directories"));
}

#[test]
fn partitions_without_their_metadata_are_reported() {
    let folder = Folder::formatted();
    let used = Folder::used();
    folder.write(
        "a/t-0/partition.metadata",
        fs::read(used.path("a/t-0/partition.metadata")).unwrap(),
    );
    folder.assert_refused("contains neither broker 1 nor any of its partitions");
}

#[test]
fn refusals_for_damaged_metadata_print_the_command_that_solves_them() {
    type Change = fn(&Folder);
    let cases: [(Change, &str, &str); 3] = [
        (truncate_metadata_log, "--accept-loss", "--yes"),
        (
            |folder| {
                truncate_metadata_log(folder);
                folder.set("controller.quorum.bootstrap.servers=127.0.0.1:1,127.0.0.1:2");
            },
            "--fetch-from-quorum",
            "",
        ),
        (
            |folder| {
                folder.set(THREE_VOTERS);
                folder.write(&format!("{METADATA_LOG}/quorum-state"), "{");
                folder.write(&format!("{METADATA_LOG}/quorum-state.copy"), "{");
            },
            "--leader-epoch",
            "7",
        ),
    ];

    for (change, option, value) in cases {
        let folder = Folder::used();
        change(&folder);

        let command = format!("repair-metadata --config {FILE} {option}");
        folder.assert_refused(&format!("ottla {command}"));

        let repair = format!("{command} {value}");
        let (passed, output) = folder.run(&repair.split_whitespace().collect::<Vec<_>>());
        assert!(passed, "{option}: {output}");

        let (passed, report) = folder.run(&["check", FILE]);
        assert!(passed, "{option}: {report}");
    }
}

#[test]
fn a_loss_of_metadata_needs_a_confirmation() {
    let folder = Folder::used();
    truncate_metadata_log(&folder);
    let before = files(&folder.path(METADATA_LOG));

    let (passed, output) = folder.run(&["repair-metadata", "-c", FILE, "--accept-loss"]);
    assert!(
        !passed && output.contains("-stray") && output.contains("--yes"),
        "{output}"
    );
    assert!(files(&folder.path(METADATA_LOG)) == before);
}

#[test]
fn a_format_before_each_start_refuses_a_damaged_file() {
    let folder = Folder::used();
    folder.replace("a/meta.properties", "version=1", "version=3");

    let before = files(folder.0.path());
    let command =
        format!("format -c {FILE} -t it-cluster-0000000000w --standalone --ignore-formatted");
    let (passed, output) = folder.run(&command.split(' ').collect::<Vec<_>>());
    assert!(!passed && output.contains("a/meta.properties"), "{output}");
    assert!(files(folder.0.path()) == before);
}

#[test]
fn a_directory_with_logs_and_without_meta_properties_is_refused() {
    let folder = Folder::used();
    fs::remove_file(folder.path("a/meta.properties")).unwrap();
    folder.assert_refused("Write the file again");
}

fn truncate_metadata_log(folder: &Folder) {
    let segment = format!("{METADATA_LOG}/00000000000000000000.log");
    let bytes = fs::read(folder.path(&segment)).unwrap();
    folder.write(&segment, &bytes[..bytes.len() - 1]);

    // Otherwise, the last batch would not count if it is a NoOpRecord.
    fs::remove_file(folder.path(&format!("{METADATA_LOG}/committed-offset"))).unwrap();
}

#[test]
fn a_damaged_meta_properties_is_refused_until_it_is_corrected() {
    let folder = Folder::used();
    for (from, to) in [("version=1", "version=3"), ("cluster.id", "cluster.ie")] {
        folder.replace("a/meta.properties", from, to);
        let before = files(&folder.path(METADATA_LOG));
        folder.assert_refused("Correct the file");
        assert!(files(&folder.path(METADATA_LOG)) == before, "{to}");

        folder.replace("a/meta.properties", to, from);
        let (passed, report) = folder.run(&["check", FILE]);
        assert!(passed, "{to}: {report}");
    }

    // As in Apache Kafka, a valid file may be changed.
    folder.replace("a/meta.properties", "cluster.id=", "cluster.id=another-");
    let (passed, report) = folder.run(&["check", FILE]);
    assert!(passed, "{report}");
}

#[test]
fn replicas_of_tiered_topics_are_refused_before_anything_is_written() {
    let folder = Folder::new("log.dirs=tiered/data");
    extract(&golden("tiered.tar.gz"), folder.0.path());
    let before = files(folder.0.path());

    folder.assert_refused("tiered storage is not configured: t.");

    // The offsets 0 to 5 are only in remote storage. A start would move the log start offset and
    // the first leader epoch to 6. The followers would adopt that offset, and the next leader with
    // tiered storage would delete the remote segments.
    let read =
        |name: &str| fs::read_to_string(folder.path(&format!("tiered/data/{name}"))).unwrap();
    assert_eq!(read("t-0/00000000000000000006.log"), "");
    assert_eq!(read("log-start-offset-checkpoint"), "0\n1\nt 0 0\n");
    assert_eq!(read("t-0/leader-epoch-checkpoint"), "0\n1\n0 0\n");

    let (_, info) = folder.run(&["info", "-c", FILE]);
    assert!(info.contains("tiered storage is not configured: t."));
    assert!(files(folder.0.path()) == before);
}

#[test]
fn unsigned_tokens_are_a_warning() {
    let folder = Folder::formatted();
    folder.set(&oauth(""));
    let (passed, report) = folder.run(&["check", FILE]);

    let warning = report
        .lines()
        .find(|line| line.contains("accepts unsigned"));
    assert!(
        warning.is_some_and(|line| line.starts_with("warning")),
        "{report}"
    );
    assert!(passed && !report.contains("no problems found"), "{report}");
}

/// Returns the settings of a node in a cluster with TLS, SASL and ACLs.
fn secured() -> String {
    format!(
        "{THREE_VOTERS}\nlisteners=SAFE://localhost:0,CONTROLLER://localhost:0\n\
         inter.broker.listener.name=SAFE\n\
         listener.security.protocol.map=SAFE:SASL_SSL,CONTROLLER:SASL_SSL\n\
         ssl.keystore.location={}\nssl.keystore.password=secret\n\
         ssl.truststore.type=PEM\nssl.truststore.location={}\n\
         sasl.enabled.mechanisms=SCRAM-SHA-512\n\
         sasl.mechanism.inter.broker.protocol=SCRAM-SHA-512\n\
         sasl.mechanism.controller.protocol=PLAIN\n\
         listener.name.controller.sasl.enabled.mechanisms=PLAIN\n\
         listener.name.safe.scram-sha-512.sasl.jaas.config=\
         {MODULES}.scram.ScramLoginModule required username=broker password=hush;\n\
         listener.name.controller.plain.sasl.jaas.config=\
         {MODULES}.plain.PlainLoginModule required \
         username=broker password=hush user_broker=hush;\n\
         authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
         super.users=User:broker",
        golden("tls/kafka.p12"),
        golden("tls/ca.pem")
    )
}

#[test]
fn settings_that_keep_a_secured_cluster_from_forming_are_reported() {
    let complete = secured();
    let folder = Folder::new(&complete);
    folder.format(&["--add-scram", "SCRAM-SHA-512=[name=broker,password=hush]"]);
    let (passed, report) = folder.run(&["check", FILE]);
    assert!(passed && report.contains("no problems found"), "{report}");

    for (from, to, expected) in [
        (
            "mechanisms=PLAIN",
            "mechanisms=SCRAM-SHA-512",
            "controller.sasl.enabled.mechanisms: ",
        ),
        ("user_broker=hush", "user_broker=other", "add user_broker="),
        (
            "password=hush;",
            "password=other;",
            "the password does not match",
        ),
        ("ssl.truststore", "#", "there is no trust store"),
        (
            "User:broker",
            "User:admin",
            "super.users: the nodes connect to listener CONTROLLER as User:broker",
        ),
        (
            "broker password=hush;",
            "other password=hush;",
            "--add-scram 'SCRAM-SHA-512=[name=other,",
        ),
        (
            "tls/ca.pem",
            "tls/chains/v3.pem",
            "do not trust this server certificate",
        ),
        (
            "inter.broker.listener.name",
            "advertised.listeners=SAFE://example.org:1\ninter.broker.listener.name",
            "not valid for name",
        ),
    ] {
        folder.write(FILE, format!("{NODE}\n{}\n", complete.replace(from, to)));
        let (passed, report) = folder.run(&["check", FILE]);
        assert!(
            !passed && report.contains(expected) && !report.contains("hush"),
            "{report}"
        );
    }
}

#[test]
fn a_new_broker_reports_what_its_file_shows() {
    let complete = format!(
        "{}\nprocess.roles=broker\nnode.id=4\nlisteners=SAFE://localhost:0",
        secured()
    );
    let folder = Folder::new(&complete);

    let scram = "SCRAM-SHA-512=[name=broker,password=hush]";
    let (passed, output) = folder.run(&[
        "format",
        "-c",
        FILE,
        "-t",
        "it-cluster-0000000000w",
        "-S",
        scram,
    ]);
    assert!(
        passed && output.contains("--add-scram has no effect"),
        "{output}"
    );

    for (from, to, problems, expected) in [
        (
            "password=hush;",
            "password=other;",
            0,
            "password of broker is not verified",
        ),
        ("User:broker", "User:admin", 0, "warning  super.users: "),
        (
            "password=hush user",
            "password=other user",
            1,
            "differs from user_broker",
        ),
        (" user_broker=hush", "", 0, "no problems found"),
        ("ssl.truststore", "#", 1, "there is no trust store"),
        ("tls/ca.pem", "tls/missing.pem", 1, "1 of these prevent"),
    ] {
        folder.write(FILE, format!("{NODE}\n{}\n", complete.replace(from, to)));
        let (passed, report) = folder.run(&["check", FILE]);
        assert!(
            passed == (problems == 0)
                && report.matches("problem  ").count() == problems
                && report.contains(expected),
            "{report}"
        );
    }
}

#[test]
fn a_controller_that_joins_a_quorum_needs_no_initial_credentials() {
    let folder = Folder::new(
        &secured().replace(THREE_VOTERS, "controller.quorum.bootstrap.servers=a:1,b:1"),
    );
    folder.format(&["--no-initial-controllers"]);
    let (passed, report) = folder.run(&["check", FILE]);
    assert!(passed && report.contains("is not verified"), "{report}");
}
