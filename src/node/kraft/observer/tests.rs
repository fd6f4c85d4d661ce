//! Tests of an observer that receives invalid responses.

use std::path::Path;

use bytes::Bytes;
use ottla_base::ErrorCode;
use ottla_base::ids::TopicIdPartition;
use ottla_config::Source;
use ottla_metadata::MetadataVersion;
use ottla_metadata::records::NoOpRecord;
use ottla_peers::Security;
use ottla_peers::fetch::{Fetched, FetchedPartition};
use ottla_replica::test_dirs;
use ottla_storage::batch::BatchOptions;

use super::*;
use crate::metadata_log::batches::data_batch;

fn follower(dir: &Path) -> Follower {
    let dirs = test_dirs::open(dir);
    let log_dirs = dir.display().to_string();
    let overrides = [
        ("process.roles", "broker"),
        ("node.id", "1"),
        ("log.dirs", log_dirs.as_str()),
        ("listeners", "PLAINTEXT://localhost:9092"),
        ("controller.listener.names", "CONTROLLER"),
        ("controller.quorum.bootstrap.servers", "localhost:9093"),
    ];
    let overrides = overrides.map(|(key, value)| (key.to_owned(), value.to_owned()));
    let source = Source {
        file: None,
        overrides: &overrides,
        environment: &|_| None,
    };

    let options = Options {
        config: Arc::new(BrokerConfig::load(&source).unwrap()),
        cluster_id: "c".to_owned(),
        log: dirs.open_metadata_log(Arc::default(), 0).unwrap(),
        directory_id: Uuid::from_u128(1000),
        clock: Arc::new(ottla_base::ManualClock::at(1_000)),
        controllers: PeerSettings {
            client_id: "test".to_owned(),
            security: Arc::new(Security::none("CONTROLLER")),
            response_bytes_max: 1 << 20,
        },
    };
    Follower::open(options).unwrap()
}

/// Passes records from the leader of the first epoch to the follower.
async fn take(follower: &mut Follower, records: Bytes) -> Result<Option<Delta>, ObserverError> {
    let sender = Address {
        host: "localhost".to_owned(),
        port: 9093,
    };
    let partition = FetchedPartition {
        partition: TopicIdPartition {
            topic_id: Uuid::nil(),
            partition: 0,
        },
        error: ErrorCode::None,
        high_watermark: 1,
        log_start_offset: 0,
        diverging_epoch: None,
        leader: Some((2, 1)),
        snapshot: None,
        records,
    };
    let fetched = Fetched {
        error: ErrorCode::None,
        partitions: vec![partition],
        endpoints: Vec::new(),
    };

    follower.handle_fetched(&sender, fetched).await
}

#[tokio::test(start_paused = true)]
async fn damaged_metadata_is_refetched_a_limited_number_of_times() {
    let dir = tempfile::tempdir().unwrap();
    let mut follower = follower(dir.path());

    let options = BatchOptions {
        leader_epoch: 1,
        ..BatchOptions::default()
    };
    let intact = data_batch(&[NoOpRecord {}.into()], MetadataVersion::LATEST, options, 0).unwrap();
    let mut damaged = intact.to_vec();
    *damaged.last_mut().unwrap() ^= 1;
    let damaged = Bytes::from(damaged);

    for _ in 0..3 {
        let delta = take(&mut follower, damaged.clone()).await.unwrap();
        assert!(delta.is_none());
    }
    assert_eq!(follower.metadata.log.log().log_end_offset(), 0);

    take(&mut follower, intact).await.unwrap();
    assert_eq!(follower.metadata.offset(), 0);

    // Damage that persists becomes an error.
    let started = tokio::time::Instant::now();
    while take(&mut follower, damaged.clone()).await.is_ok() {}
    let tried = started.elapsed().as_secs();
    assert!((20..60).contains(&tried), "{tried} s");
}
