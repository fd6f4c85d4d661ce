//! Requests for the metadata log: the Fetch requests of a follower, and FetchSnapshot requests for
//! the parts of a snapshot.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::ids::METADATA_TOPIC_ID;
use ottla_base::retry::is_transient;
use ottla_base::{ErrorCode, TopicIdPartition, Uuid};
use ottla_config::{BrokerConfig, Settings as _, keys};
use ottla_peers::fetch::{Fetch, PartitionToFetch};
use ottla_peers::fetch_snapshot::{FetchSnapshot, SnapshotPiece};
use ottla_peers::{Peer, PeerError};
use thiserror::Error;

use super::committed::CommittedMetadata;
use super::history::LeaderCheck;
use super::snapshot_file::SnapshotId;

/// Maximum time that the leader waits for new records before it responds.
const WAIT_MS: i32 = 500;
/// Log message for a failed request.
pub(crate) const FETCH_FAILED: &str = "failed to fetch the metadata log from a controller";

/// The node that sends the requests.
#[derive(Clone)]
pub(crate) struct MetadataFetcher {
    pub config: Arc<BrokerConfig>,
    pub cluster_id: String,
    /// `directory.id` of the directory that contains the log.
    pub directory_id: Uuid,
}

/// Reason why a snapshot could not be fetched.
#[derive(Debug, Error)]
pub(crate) enum SnapshotFetchError {
    /// Disk error on this node.
    #[error(transparent)]
    Io(io::Error),
    /// This node has run out of disk space, file descriptors or memory. The snapshot can be fetched
    /// again.
    #[error("failed to store the metadata snapshot: {0}")]
    Transient(io::Error),
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error("{0}")]
    Rejected(ErrorCode),
    #[error("unexpected snapshot position")]
    UnexpectedPosition,
}

impl From<io::Error> for SnapshotFetchError {
    fn from(error: io::Error) -> Self {
        if is_transient(&error) {
            Self::Transient(error)
        } else {
            Self::Io(error)
        }
    }
}

impl MetadataFetcher {
    /// Returns the Fetch request for the records after the end of this node's log.
    ///
    /// While `check` has a batch to fetch, the request is for that batch instead: this node's last
    /// committed one. Comparing it with the local one detects a leader with an unrelated log. That
    /// batch exists already, so the leader need not wait.
    pub fn next_request(
        &self,
        metadata: &CommittedMetadata,
        epoch: i32,
        check: &LeaderCheck,
    ) -> Fetch {
        let log = metadata.log.log();
        let checked_batch = check.batch_to_fetch();
        let (offset, last_fetched_epoch) = match checked_batch {
            Some(batch) => (batch.base_offset, batch.leader_epoch),
            None => (log.log_end_offset(), metadata.last_epoch()),
        };
        let (replica_id, max_wait_ms) = match checked_batch {
            // Without a replica id, the request does not acknowledge the records before its offset.
            Some(_) => (-1, 0),
            None => (self.config.node_id, WAIT_MS),
        };

        let partition = PartitionToFetch {
            partition: TopicIdPartition {
                topic_id: METADATA_TOPIC_ID,
                partition: 0,
            },
            current_leader_epoch: epoch,
            offset,
            last_fetched_epoch,
            // -1 is the protocol's value for "not set", here and in `replica_epoch`.
            log_start_offset: -1,
            // No separate limit for this partition: the limit of the whole request applies.
            max_bytes: 0,
            directory_id: self.directory_id,
            high_watermark: Some(log.high_watermark()),
        };
        Fetch {
            // Use the highest version that both sides support.
            version_max: i16::MAX,
            cluster_id: Some(self.cluster_id.clone()),
            replica_id,
            replica_epoch: -1,
            max_wait_ms,
            min_bytes: 0,
            max_bytes: self.config.get(keys::CONTROLLER_QUORUM_FETCH_MAX_BYTES),
            partitions: vec![partition],
        }
    }

    /// Returns the timeout of one request. It includes the time that the leader may wait for new
    /// records.
    pub fn limit(&self) -> Duration {
        let request_timeout_ms = self.config.get(keys::CONTROLLER_QUORUM_REQUEST_TIMEOUT_MS);
        let limit_ms = u64::try_from(request_timeout_ms.saturating_add(WAIT_MS)).unwrap_or(0);
        Duration::from_millis(limit_ms)
    }

    /// Fetches a snapshot into the file `path`. Calls `on_piece` for each part, and while a part
    /// arrives slowly. Writes to the disk.
    pub async fn fetch_snapshot(
        &self,
        peer: &Peer,
        epoch: i32,
        id: SnapshotId,
        path: &Path,
        on_piece: impl Fn(),
    ) -> Result<(), SnapshotFetchError> {
        let mut file = create(path)?;
        let mut position = 0;
        loop {
            let request = self.fetch_piece(peer, epoch, id, position);
            let piece = peer.reporting_progress(request, &on_piece).await?;

            if let Err(error) = file.write_all(&piece.bytes) {
                // Free the space, because the next attempt may fetch a snapshot with another name.
                let _ = file.set_len(0);
                return Err(error.into());
            }
            on_piece();

            position += i64::try_from(piece.bytes.len()).unwrap_or(i64::MAX);
            if position >= piece.size_bytes {
                return Ok(());
            }
        }
    }

    /// Sends one FetchSnapshot request. The returned part is not empty and begins at `position`.
    async fn fetch_piece(
        &self,
        peer: &Peer,
        epoch: i32,
        id: SnapshotId,
        position: i64,
    ) -> Result<SnapshotPiece, SnapshotFetchError> {
        let request = FetchSnapshot {
            cluster_id: self.cluster_id.clone(),
            replica_id: self.config.node_id,
            directory_id: self.directory_id,
            current_leader_epoch: epoch,
            end_offset: id.end_offset,
            epoch: id.epoch,
            position,
            max_bytes: self
                .config
                .get(keys::CONTROLLER_QUORUM_FETCH_SNAPSHOT_MAX_BYTES),
        };

        match peer.fetch_snapshot(&request, self.limit()).await? {
            Ok(piece) if piece.position == position && !piece.bytes.is_empty() => Ok(piece),
            Ok(_) => Err(SnapshotFetchError::UnexpectedPosition),
            Err(code) => Err(SnapshotFetchError::Rejected(code)),
        }
    }
}

/// Creates a new file. A file left by a crash may be read-only, and one from a cancelled fetch may
/// still be written to.
fn create(path: &Path) -> io::Result<File> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }

    OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .open(path)
}
