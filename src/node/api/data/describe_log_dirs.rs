//! DescribeLogDirs, versions 1-5: the replicas in each log directory with their sizes, and the disk
//! usage.
//!
//! Version 3 adds a top-level error, version 4 the total and usable bytes of the volume (KIP-827),
//! version 5 whether the directory is cordoned.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use kafka_protocol::messages::DescribeLogDirsRequest;
use kafka_protocol::messages::describe_log_dirs_request::DescribableLogDirTopic;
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

/// Responds from a blocking thread, because the query of the file system may wait for the disk.
pub fn handle(ctx: &Ctx, request: DescribeLogDirsRequest) -> MaybeReady<DescribeLogDirsResponse> {
    if !ctx.authorize_cluster(Operation::Describe) {
        return MaybeReady::Now(response(ErrorCode::ClusterAuthorizationFailed, Vec::new()));
    }

    let ctx = ctx.clone();
    MaybeReady::later(async move {
        match spawn_blocking(move || describe(&ctx, request)).await {
            Ok(response) => response,
            Err(_) => response(ErrorCode::UnknownServerError, Vec::new()),
        }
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
    let requested = request.topics.as_deref().map(requested_partitions);
    let is_requested = |log: &Log| match &requested {
        Some(partitions) => partitions.contains(log.topic_partition()),
        None => true,
    };

    let log_dirs = ctx.node.replicas.log_dirs();
    let current_logs = log_dirs.logs();
    let future_logs = log_dirs.future_logs();

    let mut results = Vec::new();
    for dir in log_dirs.dirs() {
        let is_listed = |log: &Log| log.dir_id() == dir.id() && is_requested(log);
        let mut topics = Topics::default();

        for log in current_logs.iter().filter(|log| is_listed(log)) {
            // The protocol defines the lag of a current log as its distance behind the high
            // watermark. A log that is ahead of it has no lag.
            let lag = log.high_watermark().saturating_sub(log.log_end_offset());
            topics.add(log, lag.max(0), false);
        }

        // A future log is the copy of a replica that is moving to this directory. Its lag is its
        // distance behind that replica, or -1 (unknown) if the replica no longer exists.
        for log in future_logs.iter().filter(|log| is_listed(log)) {
            let lag = match log_dirs.get(log.topic_partition()) {
                Some(source) => source.log_end_offset() - log.log_end_offset(),
                None => -1,
            };
            topics.add(log, lag, true);
        }

        results.push(dir_result(ctx, dir, topics));
    }

    response(ErrorCode::None, results)
}

fn requested_partitions(topics: &[DescribableLogDirTopic]) -> HashSet<TopicPartition> {
    let mut partitions = HashSet::new();
    for topic in topics {
        // Each partition is hashed with its topic name, so overlong names would be expensive. No
        // topic has such a name.
        if topic.topic.len() > TOPIC_NAME_LENGTH_MAX {
            continue;
        }

        let name: Arc<str> = Arc::from(topic.topic.as_str());
        for &index in &topic.partitions {
            partitions.insert(TopicPartition::new(name.clone(), index));
        }
    }
    partitions
}

/// The replicas in one log directory.
#[derive(Default)]
struct Topics {
    by_name: BTreeMap<Arc<str>, Vec<DescribeLogDirsPartition>>,
}

impl Topics {
    fn add(&mut self, log: &Log, offset_lag: i64, is_future_key: bool) {
        let name = log.topic_partition();
        let partitions = self.by_name.entry(name.topic.clone()).or_default();
        partitions.push(DescribeLogDirsPartition {
            partition_index: name.partition,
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

fn dir_result(ctx: &Ctx, dir: &LogDir, topics: Topics) -> DescribeLogDirsResult {
    let volume = match ottla_base::platform::disk_space(dir.path()) {
        Ok(volume) if !dir.is_offline() => volume,
        _ => return offline_result(dir),
    };

    // A cordoned directory takes no new replicas (KIP-1066). It is reported as such only if the
    // `metadata.version` of the cluster supports that.
    let is_cordoned =
        dir.is_cordoned() && ctx.image().features.metadata_version().has_cordoned_dirs();
    let topics = topics
        .by_name
        .into_iter()
        .map(|(name, partitions)| topic_result(&name, partitions))
        .collect();
    let bytes = |count: u64| i64::try_from(count).unwrap_or(i64::MAX);

    DescribeLogDirsResult {
        error_code: ErrorCode::None.code(),
        log_dir: described_path(dir),
        topics,
        total_bytes: bytes(volume.total_bytes),
        usable_bytes: bytes(volume.usable_bytes),
        is_cordoned,
    }
}

/// Returns the entry of a directory that is offline or whose volume cannot be queried. A size of -1
/// means unknown.
fn offline_result(dir: &LogDir) -> DescribeLogDirsResult {
    DescribeLogDirsResult {
        error_code: ErrorCode::KafkaStorageError.code(),
        log_dir: described_path(dir),
        topics: Vec::new(),
        total_bytes: -1,
        usable_bytes: -1,
        is_cordoned: false,
    }
}

fn topic_result(name: &str, mut partitions: Vec<DescribeLogDirsPartition>) -> DescribeLogDirsTopic {
    partitions.sort_unstable_by_key(|partition| partition.partition_index);
    DescribeLogDirsTopic {
        name: name.to_owned(),
        partitions,
    }
}
