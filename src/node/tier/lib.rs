//! Tiered storage (KIP-405): copies sealed segments to an object store, serves reads from it, and
//! applies retention to it.
//!
//! The objects have the format of Aiven's `RemoteStorageManager` 1.1.1, and their metadata that of
//! Kafka's topic `__remote_log_metadata`. The partitions use this crate only through
//! [`RemoteTier`](ottla_replica::remote::RemoteTier).
//!
//! Reading order:
//!
//! 1. The data: `format` (objects and records), `segments` (the remote segments of a partition, and
//!    which of them belong to a log) and `metadata` (the topic).
//! 2. The object store: `store`, `backend`, `http`, `signing` and `transfers`.
//! 3. The write path: `tasks` (which partitions need work), `maintenance` (retention and deletion),
//!    `completeness`, `copy` and `upload`.
//! 4. The read path: `read`, `layout`, `extent`, `download`, `schedule`, `read_ahead`, `cache`,
//!    `aborts`, `timestamp_search` and `follower`.
//! 5. Status and tools: `waits`, `inventory` and `restore`.

#![deny(clippy::indexing_slicing)]

mod aborts;
mod backend;
mod cache;
mod completeness;
mod copy;
mod download;
mod error;
mod extent;
mod follower;
pub mod format;
mod http;
mod inventory;
mod layout;
mod limits;
mod maintenance;
mod metadata;
mod ranges;
mod read;
mod read_ahead;
mod restore;
mod schedule;
mod segments;
mod signing;
mod store;
mod tasks;
mod timestamp_search;
mod transfers;
mod upload;
mod waits;

use std::sync::{Arc, Weak};
use std::time::Duration;

use ottla_base::Clock;
use ottla_config::{Settings, keys};
use ottla_kraft::ControllerLink;
use ottla_peers::PeerSettings;
use ottla_replica::ReplicaManager;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

pub use error::TierError;
pub use inventory::{Catalog, Comparison, Finding, Listing, StoredTopic};
pub use metadata::check_metadata_topic;
pub use restore::{RestorePlan, SourceSegment};
pub use store::RemoteStore;
pub use tasks::TierTasks;

use download::Downloads;
use limits::Pacer;
use metadata::RemoteMetadata;
use waits::Waits;

/// Tiered storage of a broker.
///
/// This is the shared state of the write path and the read path. Each of their modules adds the
/// methods for its own step.
pub struct Tier {
    replicas: Arc<ReplicaManager>,
    clock: Arc<dyn Clock>,
    store: RemoteStore,
    metadata: RemoteMetadata,

    downloads: Downloads,
    /// One permit for each upload in progress.
    uploads: Semaphore,
    upload_pacer: Pacer,
    waits: Waits,

    /// `remote.log.manager.task.interval.ms`
    interval: Duration,
    /// Reads also run on threads that are not part of the runtime.
    runtime: Handle,
}

impl Tier {
    /// Connects the partitions of `replicas` to the store. Without `peers`, this must be the only
    /// broker. Must be called on the runtime.
    pub fn new(
        store: RemoteStore,
        replicas: Arc<ReplicaManager>,
        controller: ControllerLink,
        peers: Option<PeerSettings>,
        clock: Arc<dyn Clock>,
    ) -> Arc<Self> {
        let config = replicas.config();
        // The cap, about 25 days, keeps deadlines that are computed from the interval in range.
        let interval_ms = config.get(keys::REMOTE_LOG_MANAGER_TASK_INTERVAL_MS);
        let interval = Duration::from_millis(interval_ms.min(i32::MAX.into()).unsigned_abs());

        // Uploads and reads each get half of the memory. One upload is allowed even if it needs
        // more, or nothing would ever be copied.
        let memory_bytes = config.get(keys::OTTLA_TIERED_MEMORY_BYTES).unsigned_abs() / 2;
        let uploads_max = (memory_bytes / copy::memory_bytes(&store.settings)).max(1);

        let waits = Waits::default();
        let metadata = RemoteMetadata::new(
            store.settings.metadata_topic,
            replicas.clone(),
            controller,
            peers,
            clock.clone(),
        );
        let tier = Arc::new(Self {
            replicas,
            clock,
            store,
            metadata,
            downloads: Downloads::new(memory_bytes, &waits),
            uploads: Semaphore::new(uploads_max as usize),
            upload_pacer: Pacer::default(),
            waits,
            interval,
            runtime: Handle::current(),
        });

        // The tier owns the replica manager, so a strong reference would form a cycle.
        let weak: Weak<Self> = Arc::downgrade(&tier);
        tier.replicas.set_remote_tier(weak);

        tier
    }
}
