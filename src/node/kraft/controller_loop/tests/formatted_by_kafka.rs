//! Directories that `kafka-storage.sh format` of Apache Kafka 4.4.0 wrote: `dynamic` with
//! `--standalone` and `static` with `controller.quorum.voters`, both with `--release-version 4.3`
//! and the SCRAM users alice and bob, and `release-4.4` with the defaults.

use ottla_metadata::image::ScramMechanism;
use ottla_metadata::records::{
    FeatureLevelRecord, RemoveUserScramCredentialRecord, UserScramCredentialRecord,
};

use super::*;
use crate::metadata_log::snapshot_file;
use crate::metadata_log::store::MetadataLog;

const DYNAMIC_VOTERS: &[(&str, &str)] = &[];
const STATIC_VOTERS: &[(&str, &str)] = &[("controller.quorum.voters", "1@localhost:9093")];
const FIRST_SNAPSHOT: &str = "__cluster_metadata-0/00000000000000000000-0000000000.checkpoint";

fn formatted_by_kafka(kind: &str) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let golden =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../tests/golden/kafka-4.4.0-format");
    copy_tree(&golden.join(kind), dir.path());
    dir
}

/// Returns the metadata that a broker loads from the log alone, without the first snapshot.
fn replayed(dir: &Path) -> Image {
    std::fs::remove_file(dir.join(FIRST_SNAPSHOT)).unwrap();
    let dirs = LogDirs::open(&[dir.to_owned()], None).unwrap();
    let (_, loaded) =
        MetadataLog::open(dirs.open_metadata_log(Arc::default(), 0).unwrap()).unwrap();
    loaded.replay.image().clone()
}

fn levels(image: &Image) -> Vec<i16> {
    ["metadata.version", "group.version", "share.version"]
        .iter()
        .map(|name| image.features.level(name))
        .collect()
}

fn has_user(image: &Image, user: &str) -> bool {
    image.scram.get(ScramMechanism::Sha256, user).is_some()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_starts_with_the_bootstrap_snapshot() {
    for (kind, extra, expected) in [
        ("dynamic", DYNAMIC_VOTERS, [30, 1, 1]),
        ("static", STATIC_VOTERS, [30, 1, 1]),
        ("release-4.4", DYNAMIC_VOTERS, [33, 1, 2]),
    ] {
        let dir = formatted_by_kafka(kind);
        let node = Node::start(dir.path(), extra).await;
        node.create("t", 1).await;
        assert_eq!(levels(&node.image()), expected, "{kind}");
        node.stop().await;

        let image = replayed(dir.path());
        assert_eq!(levels(&image), expected, "{kind}");
        let has_users = has_user(&image, "alice") && has_user(&image, "bob");
        assert_eq!(has_users, kind != "release-4.4", "{kind}");
    }
}

/// Early builds of Ottla did not write the records of the first snapshot to the log. The next
/// leader must append them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_without_levels_gets_them_and_keeps_later_changes() {
    let dir = formatted_by_kafka("dynamic");
    let changed = UserScramCredentialRecord {
        name: "alice".into(),
        mechanism: ScramMechanism::Sha256.code(),
        salt: vec![1].into(),
        stored_key: vec![2].into(),
        server_key: vec![3].into(),
        iterations: 8192,
    };
    let removed = RemoveUserScramCredentialRecord {
        name: "bob".into(),
        mechanism: ScramMechanism::Sha256.code(),
    };

    // The log has later changes to the users, but none of the bootstrap records.
    {
        let dirs = LogDirs::open(&[dir.path().to_owned()], None).unwrap();
        let (log, _) =
            MetadataLog::open(dirs.open_metadata_log(Arc::default(), 0).unwrap()).unwrap();
        let records = [changed.into(), removed.into()];
        log.append(&records, ottla_metadata::MetadataVersion::LATEST, 1, 0)
            .unwrap();
        log.commit().unwrap();
        assert_eq!(
            log.missing_bootstrap_records().unwrap().len(),
            6,
            "the feature levels, and no user"
        );
        log.close().unwrap();
    }

    for _ in 0..2 {
        let node = Node::start(dir.path(), &[]).await;
        let image = node.image();
        assert_eq!(levels(&image), [30, 1, 1]);
        let alice = image.scram.get(ScramMechanism::Sha256, "alice").unwrap();
        assert_eq!(alice.iterations, 8192);
        assert!(!has_user(&image, "bob"));
        node.stop().await;

        let dirs = LogDirs::open(&[dir.path().to_owned()], None).unwrap();
        let (log, _) =
            MetadataLog::open(dirs.open_metadata_log(Arc::default(), 0).unwrap()).unwrap();
        assert!(log.missing_bootstrap_records().unwrap().is_empty());
    }

    let image = replayed(dir.path());
    assert_eq!(levels(&image), [30, 1, 1]);
    assert!(has_user(&image, "alice") && !has_user(&image, "bob"));
}

#[tokio::test]
async fn a_directory_of_a_newer_release_is_refused_before_anything_is_written() {
    let dir = formatted_by_kafka("release-4.4");
    let newer = FeatureLevelRecord {
        name: "metadata.version".into(),
        feature_level: 99,
    };
    let path = dir.path().join(FIRST_SNAPSHOT);
    let head = snapshot_file::Head {
        epoch: 0,
        quorum: snapshot_file::read(&path).unwrap().quorum,
        last_contained_log_timestamp: 0,
        metadata_version: ottla_metadata::MetadataVersion::LATEST,
        now_ms: 0,
    };
    snapshot_file::write(&path, &head, [newer.into()].into_iter()).unwrap();

    let dirs = LogDirs::open(&[dir.path().to_owned()], None).unwrap();
    let options = options(dir.path(), &dirs, &[], Arc::new(SystemClock));
    let log = options.log.clone();
    let refused = ControllerLoop::open(options).err().unwrap().to_string();

    assert!(refused.contains("metadata.version=99"), "{refused}");
    assert!(refused.contains("--release-version 4.4"), "{refused}");
    assert_eq!(log.log_end_offset(), 0);
}
