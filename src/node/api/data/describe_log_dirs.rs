//! DescribeLogDirs, versions 1-5: the replicas in each log directory with their sizes, and the disk
//! usage.
//!
//! Version 3 adds a top-level error, version 4 the total and usable bytes of the volume (KIP-827),
//! version 5 whether the directory is cordoned.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use kafka_protocol::messages::DescribeLogDirsRequest;
use ottla_base::limits::TOPIC_NAME_LENGTH_MAX;
use ottla_base::{ErrorCode, TopicPartition};
use ottla_storage::Log;
use ottla_storage::dirs::LogDir;
use ottla_tasks::spawn_blocking;
use ottla_wire::messages::describe_log_dirs::{
    DescribeLogDirsPartition, DescribeLogDirsResponse, DescribeLogDirsResult, DescribeLogDirsTopic,
};

use crate::authorizer::Operation;
use crate::{Ctx, MaybeReady};

/// Queries the file system, so this does not run on a reactor thread.
pub fn handle(ctx: &Ctx, request: DescribeLogDirsRequest) -> MaybeReady<DescribeLogDirsResponse> {
    if !ctx.authorize_cluster(Operation::Describe) {
        return MaybeReady::Now(response(ErrorCode::ClusterAuthorizationFailed, Vec::new()));
    }
    let ctx = ctx.clone();
    MaybeReady::later(async move {
        let described = spawn_blocking(move || describe(&ctx, request)).await.ok();
        described.unwrap_or_else(|| response(ErrorCode::UnknownServerError, Vec::new()))
    })
}

fn response(error: ErrorCode, results: Vec<DescribeLogDirsResult>) -> DescribeLogDirsResponse {
    DescribeLogDirsResponse {
        throttle_time_ms: 0,
        error_code: error.code(),
        results,
    }
}

fn describe(ctx: &Ctx, request: DescribeLogDirsRequest) -> DescribeLogDirsResponse {
    // A null list selects all topics.
    let wanted: Option<HashSet<TopicPartition>> = request.topics.map(|topics| {
        // Each partition is hashed with its topic name, which is short if it is valid.
        let valid = topics
            .iter()
            .filter(|topic| topic.topic.len() <= TOPIC_NAME_LENGTH_MAX);
        let named = valid.flat_map(|topic| {
            let name: Arc<str> = Arc::from(topic.topic.as_str());
            let of_topic = move |partition: &i32| TopicPartition::new(name.clone(), *partition);
            topic.partitions.iter().map(of_topic)
        });
        named.collect()
    });
    let is_wanted = |log: &Log| {
        wanted
            .as_ref()
            .is_none_or(|wanted| wanted.contains(log.topic_partition()))
    };
    let replicas = &ctx.node.replicas;
    let current = replicas.log_dirs().logs();
    let futures = replicas.log_dirs().future_logs();
    let results = replicas.log_dirs().dirs().iter().map(|dir| {
        let mut topics = Topics::default();
        for log in current
            .iter()
            .filter(|log| log.dir_id() == dir.id() && is_wanted(log))
        {
            let lag = log
                .high_watermark()
                .saturating_sub(log.log_end_offset())
                .max(0);
            topics.add(log, lag, false);
        }
        for log in futures
            .iter()
            .filter(|log| log.dir_id() == dir.id() && is_wanted(log))
        {
            let source = replicas.log_dirs().get(log.topic_partition());
            let lag = source.map_or(-1, |source| source.log_end_offset() - log.log_end_offset());
            topics.add(log, lag, true);
        }
        result_of(ctx, dir, topics)
    });
    response(ErrorCode::None, results.collect())
}

#[derive(Default)]
struct Topics(BTreeMap<Arc<str>, Vec<DescribeLogDirsPartition>>);

impl Topics {
    fn add(&mut self, log: &Log, offset_lag: i64, is_future_key: bool) {
        let partition = log.topic_partition();
        self.0
            .entry(partition.topic.clone())
            .or_default()
            .push(DescribeLogDirsPartition {
                partition_index: partition.partition,
                partition_size: i64::try_from(log.size_bytes()).unwrap_or(i64::MAX),
                offset_lag,
                is_future_key,
            });
    }
}

/// Returns the absolute path of a log directory. Like Apache Kafka, it omits a trailing slash.
pub(crate) fn described_path(dir: &LogDir) -> String {
    let path = std::path::absolute(dir.path()).unwrap_or_else(|_| dir.path().to_path_buf());
    path.components().as_path().to_string_lossy().into_owned()
}

fn result_of(ctx: &Ctx, dir: &LogDir, topics: Topics) -> DescribeLogDirsResult {
    let volume = ottla_base::platform::disk_space(dir.path())
        .ok()
        .filter(|_| !dir.is_offline());
    let log_dir = described_path(dir);
    let Some(volume) = volume else {
        return DescribeLogDirsResult {
            error_code: ErrorCode::KafkaStorageError.code(),
            log_dir,
            topics: Vec::new(),
            total_bytes: -1,
            usable_bytes: -1,
            is_cordoned: false,
        };
    };
    let bytes = |count: u64| i64::try_from(count).unwrap_or(i64::MAX);
    DescribeLogDirsResult {
        error_code: ErrorCode::None.code(),
        is_cordoned: dir.is_cordoned()
            && ctx.image().features.metadata_version().has_cordoned_dirs(),
        log_dir,
        topics: topics
            .0
            .into_iter()
            .map(|(name, partitions)| topic_of(&name, partitions))
            .collect(),
        total_bytes: bytes(volume.total_bytes),
        usable_bytes: bytes(volume.usable_bytes),
    }
}

fn topic_of(name: &str, mut partitions: Vec<DescribeLogDirsPartition>) -> DescribeLogDirsTopic {
    partitions.sort_unstable_by_key(|partition| partition.partition_index);
    DescribeLogDirsTopic {
        name: name.to_owned(),
        partitions,
    }
}
