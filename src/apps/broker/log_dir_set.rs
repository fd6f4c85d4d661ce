//! Opens and closes the directories of a node: those of `log.dirs`, and `metadata.log.dir`.

use std::path::PathBuf;
use std::sync::Arc;

use ottla_base::Clock;
use ottla_config::BrokerConfig;
use ottla_replica::log_manager::LogManager;
use ottla_storage::LogDirs;
use ottla_storage::dirs::ClusterIdentity;

use super::{BrokerError, Environment, preflight};

/// The log directories of a node.
pub(super) struct LogDirSet {
    /// The directories of `log.dirs`.
    pub data: Arc<LogDirs>,
    /// The directory of `metadata.log.dir`, unless it is one of `log.dirs`.
    metadata: Option<Arc<LogDirs>>,
}

impl LogDirSet {
    /// Checks, locks and opens the directories, without loading their logs. Blocks.
    pub fn open(config: &BrokerConfig, environment: &Environment) -> Result<Self, BrokerError> {
        preflight::check_before_writing(config)?;

        let disk = |path: &PathBuf| environment.disk(path);
        let metadata_dir = &config.metadata_log_dir;
        let is_metadata_separate = !config.log_dirs.contains(metadata_dir);

        // The metadata log is opened in the first directory of a `LogDirs`, so its directory moves
        // to the front. The sort is stable, and `false` comes first.
        let mut paths: Vec<PathBuf> = config.log_dirs.to_vec();
        paths.sort_by_key(|dir| dir != metadata_dir);

        // A node can run with failed data directories, but not without its metadata log.
        let required_dir = (!is_metadata_separate).then_some(metadata_dir.as_path());
        let data = LogDirs::open_available(&paths, required_dir, disk)?;
        data.check_metadata_location(metadata_dir)?;
        let identity = cluster_identity(&data, config)?;

        let metadata = if is_metadata_separate {
            let paths = std::slice::from_ref(metadata_dir);
            let shared_disk = |path: &PathBuf| data.share_descriptors_with(disk(path));
            let dirs = LogDirs::open_on(paths, Some(&identity), shared_disk)?;
            Some(Arc::new(dirs))
        } else {
            None
        };

        Ok(Self {
            data: Arc::new(data),
            metadata,
        })
    }

    /// Returns the directories whose first one contains the metadata log.
    pub fn metadata(&self) -> &Arc<LogDirs> {
        self.metadata.as_ref().unwrap_or(&self.data)
    }

    /// Starts a log manager for the metadata log. Returns `None` if that log is in one of the data
    /// directories of a broker, because the broker role starts a log manager for those.
    pub fn manage_metadata(
        &self,
        config: &BrokerConfig,
        clock: Arc<dyn Clock>,
    ) -> Option<LogManager> {
        let needs_own_manager = self.metadata.is_some() || !config.is_broker;
        needs_own_manager.then(|| LogManager::spawn_deferred_io(self.metadata().clone(), clock))
    }

    /// Closes the log directories cleanly. If `broker_epoch` is `None`, the logs were never loaded,
    /// so the directories are left unchanged.
    pub fn close(&self, broker_epoch: Option<i64>) -> Result<(), BrokerError> {
        for dirs in std::iter::once(&self.data).chain(&self.metadata) {
            match broker_epoch {
                Some(epoch) => dirs.close_cleanly(epoch)?,
                None => dirs.leave(),
            }
        }
        Ok(())
    }
}

/// Returns the cluster and node identity of the log directories, which must match this node.
fn cluster_identity(dirs: &LogDirs, config: &BrokerConfig) -> Result<ClusterIdentity, BrokerError> {
    let Some(first) = dirs.dirs().first() else {
        return Err(BrokerError::Unsupported(
            "log.dirs must contain a directory".to_owned(),
        ));
    };

    let identity = first.identity().clone();
    if identity.node_id != config.node_id {
        return Err(BrokerError::Unsupported(format!(
            "node.id is {}, but {} belongs to node {} (meta.properties)",
            config.node_id,
            first.path().display(),
            identity.node_id
        )));
    }

    Ok(identity)
}
