//! Tests of the start after an interrupted format.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use super::*;

/// The paths that formatting creates, in order. The directory `a` has the metadata log.
const STEPS: [&str; 13] = [
    "b/",
    "b/bootstrap.checkpoint.part",
    "b/bootstrap.checkpoint",
    "b/meta.properties.tmp",
    "b/meta.properties",
    "a/",
    "a/bootstrap.checkpoint.part",
    "a/bootstrap.checkpoint",
    "a/__cluster_metadata-0/",
    "a/__cluster_metadata-0/00000000000000000000-0000000000.checkpoint.part",
    "a/__cluster_metadata-0/00000000000000000000-0000000000.checkpoint",
    "a/meta.properties.tmp",
    "a/meta.properties",
];
const META: &str = "version=1\nnode.id=1\ncluster.id=first\n";

fn file() -> ConfigSource<'static> {
    ConfigSource::File(Path::new("server.properties"))
}

fn load(root: &Path, dirs: &[&str], settings: &[(&str, &str)]) -> BrokerConfig {
    let dirs = Vec::from_iter(dirs.iter().map(|dir| root.join(dir).display().to_string()));
    let mut all = vec![("log.dirs".to_owned(), dirs.join(","))];
    all.extend(
        settings
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned())),
    );
    config::load(None, &all).expect("a configuration")
}

/// Returns a directory in the state that formatting leaves if it is interrupted after `steps`.
fn after(steps: &[&str]) -> tempfile::TempDir {
    let root = tempfile::tempdir().expect("a directory");
    let mut previous = PathBuf::new();
    for step in steps {
        let path = root.path().join(step);
        if step.ends_with('/') {
            fs::create_dir(&path).expect("created");
        } else if previous.with_extension("") == path {
            fs::rename(&previous, &path).expect("renamed");
        } else if step.contains("meta.properties") {
            fs::write(&path, META).expect("written");
        } else {
            fs::write(&path, "torn").expect("written");
            fs::set_permissions(&path, fs::Permissions::from_mode(0o400)).expect("read-only");
        }
        previous = path;
    }
    root
}

#[test]
fn formatting_resumes_after_each_step() {
    for (dirs, steps) in [(&["a"][..], &STEPS[5..]), (&["a", "b"][..], &STEPS[..])] {
        for count in 0..steps.len() {
            let done = &steps[..count];
            let root = after(done);
            let config = load(root.path(), dirs, &[]);

            let result = prepare_directories(&config, file());
            assert!(result.is_ok(), "{done:?}: {result:?}");

            let read = |dir: &str| {
                MetaProperties::read(&root.path().join(dir))
                    .expect("valid")
                    .expect("formatted")
                    .identity
            };
            assert!(dirs.iter().all(|dir| read(dir) == read("a")), "{done:?}");
            assert_eq!(
                read("a").cluster_id == "first",
                done.contains(&"b/meta.properties")
            );
            assert!(fs::read(root.path().join(STEPS[10])).expect("a snapshot") != b"torn");
            assert_eq!(
                plan_format(&config, file()).expect("formatted"),
                FormatPlan::AlreadyFormatted
            );
        }
    }
}

#[test]
fn formatting_does_not_resume_beside_other_files() {
    for (name, text) in [
        ("b/.lock", ""),
        (
            "b/meta.properties",
            "version=1\nnode.id=2\ncluster.id=first\n",
        ),
        (
            "b/meta.properties",
            "version=0\nbroker.id=1\ncluster.id=first\n",
        ),
    ] {
        let root = after(&STEPS[..9]);
        fs::write(root.path().join(name), text).expect("written");

        let refusal = plan_format(&load(root.path(), &["a", "b"], &[]), file()).expect_err(name);
        assert!(
            refusal.to_string().contains("is a disk not mounted?"),
            "{refusal}"
        );
    }
}

#[test]
fn formatting_does_not_resume_beside_a_used_metadata_log() {
    let root = after(&STEPS[..9]);
    fs::write(root.path().join("a/__cluster_metadata-0/quorum-state"), "").expect("written");

    let refusal = plan_format(&load(root.path(), &["a", "b"], &[]), file()).expect_err("a refusal");
    assert!(
        refusal.to_string().contains("the directory contains logs"),
        "{refusal}"
    );
}

#[test]
fn formatting_does_not_resume_on_a_node_that_may_have_a_cluster() {
    let root = after(&STEPS[..6]);
    let config = load(
        root.path(),
        &["a", "b"],
        &[("controller.quorum.voters", "1@localhost:9093")],
    );
    plan_format(&config, file()).expect_err("a refusal");
}

#[test]
fn formatting_resumes_only_with_a_granted_claim() {
    let root = after(&STEPS[..8]);
    let config = load(
        root.path(),
        &["a", "b"],
        &[("offsets.topic.replication.factor", "1")],
    );
    let refusal = claim::check_node(&config).expect_err("a refusal");
    assert!(refusal.to_string().contains("is not empty"), "{refusal}");

    fs::write(root.path().join("a").join(claim::GRANTED_FILE), "").expect("written");
    claim::check_node(&config).expect("granted");
    prepare_directories(&config, file()).expect("formatted");
}
