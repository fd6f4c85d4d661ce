//! Log directories of the brokers, the replicas in them, and moves of replicas between them.
//!
//! During a move, the broker builds a copy of the replica in the target directory. This *future
//! replica* replaces the current one once it has caught up (KIP-113).

use std::collections::{BTreeMap, BTreeSet};

use bytes::BytesMut;
use futures::future::try_join_all;
use kafka_protocol::messages::alter_replica_log_dirs_request::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic,
};
use kafka_protocol::messages::{AlterReplicaLogDirsRequest, DescribeLogDirsRequest};
use ottla_base::TopicPartition;
use ottla_wire::messages::describe_log_dirs::DescribeLogDirsResponse;
pub use ottla_wire::messages::describe_log_dirs::DescribeLogDirsResult;
use ottla_wire::{PeerRequest, WireError};

use super::indexes_by_topic;
use super::reassignment_plan::Replica;
use crate::{ApiError, Client, ClientError, check, text};

/// Current log directory of a replica, and the directory of its future replica during a move.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaDirs {
    pub current: Option<String>,
    pub future: Option<String>,
}

impl Client {
    /// Returns the log directories of a broker with all replicas. A directory that failed has an
    /// error code.
    pub async fn log_dirs(&self, broker: i32) -> Result<Vec<DescribeLogDirsResult>, ClientError> {
        self.retry(|| async {
            let response = self.broker(broker, &AllLogDirs).await?;
            check(response.error_code, None)?;
            Ok(response.results)
        })
        .await
    }

    /// Returns the log directory of each replica on the given brokers. Failed directories are
    /// skipped.
    pub async fn replica_dirs(
        &self,
        brokers: &BTreeSet<i32>,
    ) -> Result<BTreeMap<Replica, ReplicaDirs>, ClientError> {
        let described = try_join_all(brokers.iter().map(|broker| self.log_dirs(*broker))).await?;

        let mut replicas = BTreeMap::new();
        for (&broker, dirs) in brokers.iter().zip(described) {
            for dir in dirs.iter().filter(|dir| dir.error_code == 0) {
                add_replicas(&mut replicas, broker, dir);
            }
        }
        Ok(replicas)
    }

    /// Starts to move replicas to other log directories of their brokers.
    pub async fn move_replicas(
        &self,
        targets: &BTreeMap<Replica, String>,
    ) -> Result<BTreeMap<Replica, Result<(), ApiError>>, ClientError> {
        let mut by_broker: BTreeMap<i32, BTreeMap<&str, Vec<&TopicPartition>>> = BTreeMap::new();
        for (replica, dir) in targets {
            let by_dir = by_broker.entry(replica.broker).or_default();
            by_dir.entry(dir).or_default().push(&replica.partition);
        }

        let mut results = BTreeMap::new();
        for (broker, by_dir) in by_broker {
            let request = move_request(by_dir);
            let response = self.retry(|| self.broker(broker, &request)).await?;

            for topic in response.results {
                for result in topic.partitions {
                    let partition =
                        TopicPartition::new(&**topic.topic_name, result.partition_index);
                    let replica = Replica { broker, partition };
                    results.insert(replica, check(result.error_code, None));
                }
            }
        }
        Ok(results)
    }
}

/// Records `dir` as the current or the future directory of each replica in it.
fn add_replicas(
    replicas: &mut BTreeMap<Replica, ReplicaDirs>,
    broker: i32,
    dir: &DescribeLogDirsResult,
) {
    for topic in &dir.topics {
        for log in &topic.partitions {
            let partition = TopicPartition::new(&*topic.name, log.partition_index);
            let dirs = replicas.entry(Replica { broker, partition }).or_default();
            if log.is_future_key {
                dirs.future = Some(dir.log_dir.clone());
            } else {
                dirs.current = Some(dir.log_dir.clone());
            }
        }
    }
}

/// Builds the request for one broker from the partitions that move to each of its directories.
fn move_request(by_dir: BTreeMap<&str, Vec<&TopicPartition>>) -> AlterReplicaLogDirsRequest {
    let dirs = by_dir.into_iter().map(|(path, partitions)| {
        let topics = indexes_by_topic(partitions).map(|(name, partitions)| {
            AlterReplicaLogDirTopic::default()
                .with_name(name)
                .with_partitions(partitions)
        });
        AlterReplicaLogDir::default()
            .with_path(text(path))
            .with_topics(topics.collect())
    });
    AlterReplicaLogDirsRequest::default().with_dirs(dirs.collect())
}

/// DescribeLogDirs for all topics, up to version 5. That version also reports whether a directory
/// is cordoned, that is, closed to new replicas.
struct AllLogDirs;

impl PeerRequest for AllLogDirs {
    const KEY: i16 = <DescribeLogDirsRequest as PeerRequest>::KEY;
    const VERSION_MAX: i16 = 5;
    type Response = DescribeLogDirsResponse;

    fn write_body(&self, version: i16, frame: &mut BytesMut) -> Result<(), WireError> {
        DescribeLogDirsRequest::default()
            .with_topics(None)
            .write_body(version, frame)
    }
}
