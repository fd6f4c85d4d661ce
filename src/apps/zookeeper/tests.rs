//! Tests without a server. `compat/comparisons/migration` uses real brokers and ZooKeeper.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicIsize, Ordering};

use ottla_broker::Preflight;
use ottla_config::compound_values::parse_voter;
use ottla_config::{BrokerConfig, ClientConfig, properties};
use ottla_metadata::Image;
use ottla_metadata::image::ConfigResource;
use ottla_peers::zookeeper::Znode;
use ottla_storage::batch::{BatchBuilder, BatchOptions};
use ottla_storage::disk::{Disk, DiskOp, Faults};
use tempfile::TempDir;

use crate::check::{check_controller_login, note_absent_brokers};
use crate::export::{Export, Quorum};
use crate::findings::Findings;
use crate::import::{Import, Stage, import, undo};
use crate::new_config::NewConfig;
use crate::records::{Conversion, OriginalEpochs};
use crate::rehearsal::Rehearsal;
use crate::znodes::Znodes;

const VOTERS: &str = "1@localhost:9093";
const CLUSTER: [(&str, &str); 5] = [
    ("/cluster/id", r#"{"id":"c"}"#),
    (
        "/brokers/topics/t",
        r#"{"partitions":{"0":[1,2],"1":[2,1]}}"#,
    ),
    (
        "/brokers/topics/t/partitions/0/state",
        r#"{"leader":1,"leader_epoch":4,"isr":[1]}"#,
    ),
    (
        "/config/topics/t",
        r#"{"config":{"message.timestamp.difference.max.ms":5,"message.format.version":"2.7"}}"#,
    ),
    ("/latest_producer_id_block", ""),
];

/// Converts the znodes of [`CLUSTER`], with additions and replacements from `more`.
fn convert(more: &[(&str, &str)]) -> (Image, Findings) {
    let (image, _, findings) = convert_from_epoch(0, more);
    (image, findings)
}

fn znodes(more: &[(&str, &str)]) -> Znodes {
    let znode = |&(path, text): &(&str, &str)| {
        (
            path.to_owned(),
            Znode {
                data: text.into(),
                ..Znode::default()
            },
        )
    };
    Znodes {
        all: CLUSTER.iter().chain(more).map(znode).collect(),
        ..Znodes::default()
    }
}

fn convert_from_epoch(
    min_leader_epoch: i32,
    more: &[(&str, &str)],
) -> (Image, OriginalEpochs, Findings) {
    let znodes = znodes(more);
    let mut findings = Findings::default();
    let Conversion {
        image,
        original_epochs,
        ..
    } = Conversion::run(&znodes, &[], min_leader_epoch, &mut findings).unwrap();
    (image, original_epochs, findings)
}

#[test]
fn partitions_continue_with_their_isr_in_the_next_epoch() {
    let (image, findings) = convert(&[]);
    assert!(findings.problems.is_empty(), "{findings:?}");

    let states = [0, 1]
        .map(|index| image.partition("t", index).unwrap())
        .map(|state| (state.leader, state.leader_epoch, state.isr.clone()));
    assert_eq!(states, [(-1, 5, vec![1]), (-1, 0, vec![2, 1])]);
    assert_eq!(
        Vec::from_iter(image.configs.get(&ConfigResource::topic("t")).values()),
        ["5", "5"]
    );
    assert_eq!(image, convert(&[]).0);
}

#[test]
fn all_obstacles_are_listed_at_once() {
    let obstacles = [
        ("/migration", "{}"),
        (
            "/admin/reassign_partitions",
            r#"{"partitions":[{"topic":"t","partition":0,"replicas":[9]}]}"#,
        ),
        ("/brokers/topics/gap", r#"{"partitions":{"1":[1]}}"#),
        (
            "/config/brokers/<default>",
            r#"{"config":{"unclean.leader.election.enable":"true"}}"#,
        ),
        ("/config/topics/t", r#"{"config":{"segment.bytes":"2000"}}"#),
        (
            "/config/users/u",
            r#"{"config":{"SCRAM-SHA-256":"salt=AA=="}}"#,
        ),
        (
            "/kafka-acl/Group/a/b",
            concat!(
                r#"{"acls":[{"principal":"User:u","permissionType":"Deny","#,
                r#""operation":"Fly","host":"*"}]}"#,
            ),
        ),
        ("/kafka-acl/Topic/t", "{"),
        ("/latest_producer_id_block", r#"{"block_end":"x"}"#),
    ];

    let problems = convert(&obstacles).1.problems;
    let paths: Vec<_> = problems
        .iter()
        .map(|problem| problem.split(':').next().unwrap())
        .collect();
    assert_eq!(paths, obstacles.map(|(path, _)| path));
    assert!(problems[1].contains("t-0 to [9]"), "{problems:?}");
}

#[test]
fn znodes_are_parsed_as_leniently_as_by_apache_kafka() {
    let (image, findings) = convert(&[
        ("/brokers/topics/empty", r#"{"version":1}"#),
        (
            "/brokers/topics/u",
            "\u{feff}{\"partitions\":{},\"partitions\":{\"00\":[1]}}}\n",
        ),
        (
            "/config/clients/%FF",
            r#"{"config":{"request_percentage":"50d"}}"#,
        ),
        ("/config/topics/t", r#"{"config":null}"#),
        ("/config/topics/u", "[]"),
        (
            "/config/users/u",
            r#"{"config":{"SCRAM-SHA-256":"salt=AA,stored_key=AA,server_key=AA,iterations=4096"}}"#,
        ),
    ]);

    assert!(findings.problems.is_empty(), "{findings:?}");
    assert!(image.partition("u", 0).is_some() && image.topics.by_name("empty").is_none());
}

#[test]
fn an_acl_with_an_invalid_escape_is_an_obstacle_with_its_correction() {
    let acls = concat!(
        r#"{"acls":[{"principal":"User:O=A\, B","permissionType":"Allow","#,
        r#""operation":"Read","host":"*"}]}"#,
    );
    let problems = convert(&[("/kafka-acl/Topic/t", acls)]).1.problems;
    let (_, corrected) = problems[0].split_once("setting it to ").unwrap();

    let (image, _) = convert(&[("/kafka-acl/Topic/t", corrected)]);
    assert_eq!(
        image.acls.values().next().unwrap().principal,
        r"User:O=A\, B"
    );
}

#[test]
fn features_of_other_distributions_are_obstacles() {
    for obstacle in [
        (
            "/config/topics/t",
            r#"{"config":{"confluent.tier.enable":"true"}}"#,
        ),
        (
            "/config/topics/t",
            r#"{"config":{"confluent.value.schema.validation":"true"}}"#,
        ),
        (
            "/config/brokers/1",
            r#"{"config":{"confluent.tier.enable":"true"}}"#,
        ),
        (
            "/brokers/topics/u",
            r#"{"partitions":{"0":[1,2]},"observers":{"0":[2]}}"#,
        ),
        (
            "/brokers/topics/u",
            r#"{"partitions":{"0":[1]},"confluent_cluster_link":{}}"#,
        ),
    ] {
        assert_eq!(convert(&[obstacle]).1.problems.len(), 1, "{obstacle:?}");
    }
}

fn new_config(old: &str) -> NewConfig {
    let mut resolved = ClientConfig::default();
    properties::parse(old)
        .unwrap()
        .iter()
        .for_each(|entry| resolved.set(&entry.key, &entry.value));

    let mut config = NewConfig::new(old.as_bytes(), &[], resolved).unwrap();
    config.replace_old_settings(&mut Findings::default());
    config
        .add_kraft(1, true, &[parse_voter(VOTERS).unwrap()])
        .unwrap();
    config
}

#[test]
fn the_list_of_changes_has_no_values_and_no_comments() {
    let old = "# password: \
               hush\nbroker.id=1\nlisteners=PLAINTEXT://:1\ndelegation.token.master.key=hush\nrsm.\
               config.storage.azure.sas.token=hush\n";
    let changes = new_config(old).changes().join("\n");

    assert!(
        !changes.contains("hush") && !changes.contains("azure"),
        "{changes}"
    );
    for line in [
        "removed  broker.id",
        "changed  listeners",
        "added    node.id",
    ] {
        assert!(changes.contains(line), "{changes}");
    }
}

#[test]
fn the_new_configuration_keeps_comments_and_replaces_old_settings() {
    let old = "# Mine\nbroker.id=1\nzookeeper.connect=a,\\\n  \
               b\nport=1234\nadvertised.host.name=h\ndelegation.token.master.key=\\u20ac\\\\\n";
    let config = new_config(old);
    let new = String::from_utf8(config.to_bytes()).unwrap();

    assert!(new.starts_with("# Mine\n\n# Added"), "{new}");
    for line in [
        "advertised.listeners=PLAINTEXT://h:1234",
        "ottla.auto.create.topics.wait.enable=true",
        "listeners=PLAINTEXT://:1234,CONTROLLER://:9093",
        "delegation.token.secret.key=\\u20ac\\\\",
    ] {
        assert!(new.lines().any(|found| found == line), "{new}");
    }
}

/// A stopped broker with two log directories.
struct Broker {
    root: TempDir,
    config: Arc<BrokerConfig>,
    export: Export,
}

impl Broker {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let settings = [
            ("log.dirs", format!("{0}/a,{0}/b", root.path().display())),
            ("controller.quorum.voters", VOTERS.to_owned()),
        ];
        let config = ottla_offline::config::load(
            None,
            &settings.map(|(key, value)| (key.to_owned(), value)),
        )
        .unwrap();

        let export = Export::new(
            "c".to_owned(),
            1,
            Quorum::of(&config),
            &convert(&[]).0,
            OriginalEpochs::new(),
        )
        .unwrap();

        let this = Self {
            root,
            config: Arc::new(config),
            export,
        };

        for (dir, partition) in [("a", 0), ("b", 1)] {
            this.write(
                &format!("{dir}/meta.properties"),
                "version=0\nbroker.id=1\ncluster.id=c\n",
            );
            this.write(&format!("{dir}/t-{partition}/00000000000000000000.log"), "");
        }
        this
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.root.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    /// Runs an import that crashes after this number of disk operations.
    fn import(&self, operations: isize) -> anyhow::Result<()> {
        import(&self.config, &self.export, &crash_after(operations))
    }

    /// Returns whether Ottla would start, and checks that it then has the whole import.
    async fn can_start(&self) -> bool {
        let can_start = Preflight::run(&self.config).await.refusals.is_empty();
        let is_new = |path: &&PathBuf| {
            path.extension()
                .is_some_and(|suffix| suffix == "metadata" || suffix == "checkpoint")
        };
        assert!(!can_start || files(self.root.path()).keys().filter(is_new).count() == 3);
        can_start
    }
}

/// Returns the contents of all files under `path`, except temporary files.
fn files(path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    match fs::read_dir(path) {
        Ok(entries) => entries
            .flat_map(|entry| files(&entry.unwrap().path()))
            .collect(),
        Err(_) if path.extension().is_some_and(|suffix| suffix == "tmp") => BTreeMap::new(),
        Err(_) => [(path.to_owned(), fs::read(path).unwrap())].into(),
    }
}

const NEVER: isize = isize::MAX;

/// Returns a constructor of disks that all fail after a total of `operations` operations.
fn crash_after(operations: isize) -> impl Fn(&Path) -> Disk {
    struct Crash(AtomicIsize);

    impl Faults for Crash {
        fn before(&self, _: DiskOp, _: &Path) -> std::io::Result<()> {
            let remaining = self.0.fetch_sub(1, Ordering::Relaxed);
            if remaining > 0 {
                Ok(())
            } else {
                Err(std::io::Error::other("crash"))
            }
        }
    }

    let crash = Arc::new(Crash(operations.into()));
    move |dir| Disk::with_faults(dir, crash.clone())
}

#[tokio::test]
async fn an_import_and_an_undo_survive_a_crash_at_each_operation() {
    for operations in 0.. {
        let broker = Broker::new();
        let original = files(broker.root.path());

        // An interrupted import can be undone.
        let has_completed = broker.import(operations).is_ok();
        broker.can_start().await;
        undo(&broker.config, &crash_after(NEVER)).unwrap();
        assert_eq!(files(broker.root.path()), original);

        // An interrupted import can be repeated.
        let _ = broker.import(operations);
        broker.import(NEVER).unwrap();
        assert!(broker.can_start().await);

        // An interrupted undo can be repeated.
        let _ = undo(&broker.config, &crash_after(operations));
        broker.can_start().await;
        undo(&broker.config, &crash_after(NEVER)).unwrap();
        assert_eq!(files(broker.root.path()), original);

        if has_completed {
            return assert!(operations > 20);
        }
    }
}

#[test]
fn a_refused_import_changes_nothing() {
    for (name, text) in [
        (
            "b/meta.properties",
            "version=0\nbroker.id=1\ncluster.id=other\n",
        ),
        (
            "b/meta.properties",
            "version=0\nbroker.id=2\ncluster.id=c\n",
        ),
        ("b/meta.properties", "version=1\nnode.id=1\ncluster.id=c\n"),
        ("b/replication-offset-checkpoint", ""),
        ("b/t-0/00000000000000000000.log", ""),
        (
            "b/t-1/partition.metadata",
            "version: 0\ntopic_id: S1BQxNHvTMWcdL06_YZG6w",
        ),
        ("a/t-0/leader-epoch-checkpoint", "0\n1\n5 0\n"),
        ("a/__cluster_metadata-0/quorum-state", ""),
    ] {
        let mut broker = Broker::new();
        broker.export.time = std::time::UNIX_EPOCH;
        broker.write(name, text);
        let before = files(broker.root.path());

        assert!(broker.import(NEVER).is_err(), "{name}");
        assert_eq!(files(broker.root.path()), before);
    }

    let broker = Broker::new();
    fs::remove_dir_all(broker.root.path().join("a/t-0")).unwrap();
    assert!(broker.import(NEVER).is_err());
}

#[test]
fn the_first_metadata_record_ends_the_way_back() {
    let broker = Broker::new();
    broker.import(NEVER).unwrap();

    broker.write("a/__cluster_metadata-0/00000000000000000001.log", "record");
    assert!(broker.import(NEVER).is_err() && undo(&broker.config, &crash_after(NEVER)).is_err());
}

fn broker_only(settings: &[(&str, &str)]) -> BrokerConfig {
    let own = [
        ("process.roles", "broker"),
        ("node.id", "2"),
        ("listeners", "PLAINTEXT://:9092"),
        ("controller.listener.names", "CONTROLLER"),
        ("controller.quorum.voters", VOTERS),
        (
            "authorizer.class.name",
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        ),
    ];
    let all = own.iter().chain(settings);
    let all: Vec<_> = all
        .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
        .collect();
    ottla_offline::config::load(None, &all).unwrap()
}

#[test]
fn all_nodes_must_agree_on_the_controller_listener() {
    let secured = broker_only(&[
        (
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,CONTROLLER:SASL_PLAINTEXT",
        ),
        ("sasl.mechanism.controller.protocol", "PLAIN"),
        (
            "listener.name.controller.plain.sasl.jaas.config",
            "org.apache.kafka.common.security.plain.PlainLoginModule required username=a \
             password=b;",
        ),
    ]);
    assert_eq!(check_controller_login(&secured), None);
    assert!(check_controller_login(&broker_only(&[])).is_some());

    let mut broker = Broker::new();
    broker.export.quorum = Quorum::of(&secured);
    let error = broker.import(NEVER).unwrap_err().to_string();
    assert!(
        error.contains("CONTROLLER with SASL_PLAINTEXT and PLAIN"),
        "{error}"
    );
}

#[test]
fn the_partitions_that_depend_on_an_absent_broker_are_named() {
    let (image, mut findings) = convert(&[]);
    note_absent_brokers(&[1], &image, &mut findings);

    let notes = findings.notes.concat();
    assert!(
        notes.contains("decommission") && notes.contains("for t-0."),
        "{notes}"
    );
}

#[test]
fn the_directories_of_a_topic_with_a_problem_are_no_strays() {
    let (image, mut findings) = convert(&[(
        "/brokers/topics/t",
        r#"{"partitions":{"0":[1,1,2],"1":[1]}}"#,
    )]);

    let broker = Broker::new();
    Import::plan(
        &broker.config,
        "c",
        &image,
        &OriginalEpochs::new(),
        Stage::Check,
        &mut findings,
    );

    assert_eq!(findings.problems.len(), 1);
    assert!(!findings.notes.concat().contains("stray"), "{findings:?}");
}

#[test]
fn an_epoch_from_before_a_reset_is_noted_until_the_epochs_are_raised() {
    let mut batch = BatchBuilder::new(BatchOptions {
        leader_epoch: 51,
        ..BatchOptions::default()
    });
    batch.append(0, None, None, &[]);

    let broker = Broker::new();
    fs::write(
        broker.root.path().join("a/t-0/00000000000000000000.log"),
        batch.build(),
    )
    .unwrap();
    broker.write("a/t-0/leader-epoch-checkpoint", "0\n1\n0 1\n");

    for (min_leader_epoch, is_noted) in [(0, true), (52, false)] {
        let (image, original_epochs, mut findings) = convert_from_epoch(min_leader_epoch, &[]);
        Import::plan(
            &broker.config,
            "c",
            &image,
            &original_epochs,
            Stage::Check,
            &mut findings,
        );
        assert_eq!(
            findings.notes.concat().contains("--min-leader-epoch 52"),
            is_noted
        );
        assert!(findings.problems.is_empty(), "{findings:?}");
    }
}

#[test]
fn raised_epochs_do_not_hide_an_outdated_export() {
    for (epoch, is_current) in [(4, true), (9, false)] {
        let mut broker = Broker::new();
        let (image, original_epochs, _) = convert_from_epoch(52, &[]);
        let quorum = Quorum::of(&broker.config);
        broker.export = Export::new("c".to_owned(), 1, quorum, &image, original_epochs).unwrap();
        broker.write(
            "a/t-0/leader-epoch-checkpoint",
            &format!("0\n1\n{epoch} 0\n"),
        );

        assert_eq!(broker.import(NEVER).is_ok(), is_current, "{epoch}");
    }
}

#[test]
fn deletion_is_advised_only_for_invalid_acls_and_settings() {
    for (path, is_deletable) in [
        ("/kafka-acl/Topic/t", true),
        ("/config/topics/t", true),
        ("/brokers/topics/t", false),
        ("/brokers/topics/t/partitions/0/state", false),
        ("/latest_producer_id_block", false),
    ] {
        let problems = convert(&[(path, "{")]).1.problems;
        assert_eq!(problems[0].contains("delete"), is_deletable, "{problems:?}");
    }
}

#[test]
fn the_epoch_of_a_partition_without_a_state_is_raised() {
    let (image, original_epochs, mut findings) = convert_from_epoch(52, &[]);
    assert_eq!(image.partition("t", 1).unwrap().leader_epoch, 52);

    // It has never had a leader, so it needs no directory.
    let broker = Broker::new();
    fs::remove_dir_all(broker.root.path().join("b/t-1")).unwrap();
    Import::plan(
        &broker.config,
        "c",
        &image,
        &original_epochs,
        Stage::Check,
        &mut findings,
    );
    assert!(findings.problems.is_empty(), "{findings:?}");
}

/// Runs a rehearsal on the directories `a` and `b` of `copy`, for a cluster with tiered storage.
fn rehearse(copy: &Broker) -> anyhow::Result<()> {
    #[derive(clap::Parser)]
    struct Arguments {
        #[command(flatten)]
        rehearsal: Rehearsal,
    }

    copy.write(
        "kraft.properties",
        "process.roles=broker\nnode.id=1\nlisteners=PLAINTEXT://real:9092\nlog.dirs=/real\n\
         controller.listener.names=CONTROLLER\ncontroller.quorum.voters=5@real:9093\n\
         ottla.tiered.url=s3://real\nlog.retention.ms=-1\n",
    );
    let root = copy.root.path().display();
    let words = format!(
        "rehearse old {root}/kraft.properties --copies {root}/a {root}/b --output {root}/out"
    );
    let arguments = <Arguments as clap::Parser>::try_parse_from(words.split(' '))?;

    let znodes = znodes(&[
        (
            "/config/topics/t",
            r#"{"config":{"remote.storage.enable":"true"}}"#,
        ),
        (
            "/config/brokers/<default>",
            r#"{"config":{"plugin.url":"https://real"}}"#,
        ),
    ]);
    arguments.rehearsal.prepare(&znodes, &[])
}

fn marked_copy() -> Broker {
    let copy = Broker::new();
    copy.write("a/ottla-rehearsal", "");
    copy.write("b/ottla-rehearsal", "");
    copy
}

#[tokio::test]
async fn a_rehearsal_knows_nothing_of_the_real_cluster() {
    let copy = marked_copy();
    rehearse(&copy).unwrap();

    let path = copy.root.path().join("out/1.properties");
    let config = ottla_offline::config::load(Some(&path), &[]).unwrap();
    assert!(Preflight::run(&Arc::new(config)).await.refusals.is_empty());
    assert!(
        fs::read_to_string(&path)
            .unwrap()
            .contains("log.retention.ms=-1")
    );

    fs::remove_file(copy.root.path().join("kraft.properties")).unwrap();
    for (path, bytes) in files(copy.root.path()) {
        let text = String::from_utf8_lossy(&bytes);
        for part in ["real:", "/real", "remote.storage.enable", "cluster.id=c\n"] {
            assert!(!text.contains(part), "{part} in {}", path.display());
        }
    }
}

#[test]
fn a_rehearsal_changes_no_directory_that_may_be_real() {
    let changes: [fn(&Path) -> std::io::Result<()>; 4] = [
        |root| fs::remove_file(root.join("b/ottla-rehearsal")),
        |root| fs::hard_link(root.join("b/t-1/00000000000000000000.log"), root.join("x")),
        |root| std::os::unix::fs::symlink(root.join("a/t-0"), root.join("b/u-0")),
        |root| {
            fs::write(
                root.join("b/meta.properties"),
                "version=0\nbroker.id=1\ncluster.id=x\n",
            )
        },
    ];

    for change in changes {
        let copy = marked_copy();
        let root = copy.root.path();
        change(root).unwrap();
        let before = [files(&root.join("a")), files(&root.join("b"))];

        assert!(rehearse(&copy).is_err());
        assert_eq!([files(&root.join("a")), files(&root.join("b"))], before);
    }
}
