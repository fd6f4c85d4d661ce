//! Read-only startup checks, shared by node startup and `ottla check`. They contact no other node.
//! Only `ottla check` contacts remote storage, where it writes and deletes a small object.
//!
//! There are two entry points. Startup calls [`check_before_writing`], which stops at the first
//! error. `ottla check` calls [`Preflight::run`], a dry run that collects all findings, first about
//! the disk and then about the metadata that is stored there. A *refusal* is an error that would
//! abort startup.
//!
//! The dry run calls the same functions as startup, such as [`check_directories`] and
//! `open_listener_security`, so a new check belongs in one of those. Only a real startup detects
//! write failures, corrupt partition segments, and errors from other nodes.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ottla_base::{Clock, SystemClock};
use ottla_config::tiered::{Backend, TieredSettings};
use ottla_config::{BrokerConfig, EffectiveConfig, without_secrets};
use ottla_kraft::controller_loop::{OpenError, check_stored_voters};
use ottla_kraft::metadata_log::inspection::StoredMetadata;
use ottla_kraft::metadata_log::repair::RepairPlan;
use ottla_metadata::Image;
use ottla_replica::log_config::effective;
use ottla_replica::{startup, tiered};
use ottla_storage::dirs::{Inspection, MetaProperties};
use ottla_tasks::spawn_blocking;
use ottla_tier::{RemoteStore, check_metadata_topic};
use tracing::error;

use super::peer_settings::to_controllers;
use super::{
    BrokerError, dir_identity, endpoints, inter_node_access, open_listener_security, releases,
};

/// Result of a dry run of startup.
#[derive(Debug, Default)]
pub struct Preflight {
    /// Errors that would abort startup.
    pub refusals: Vec<BrokerError>,
    /// Reasons why the node would start, but could not use a log directory or work with other nodes
    /// that are configured like it.
    pub problems: Vec<PreflightProblem>,
    pub warnings: Vec<String>,
    /// Checks that were skipped because the files of this node lack the necessary information. Also
    /// the differences that a cluster of an older Kafka release will notice under Ottla.
    pub notes: Vec<String>,
    /// Results of the successful checks of other systems.
    pub confirmations: Vec<String>,
}

/// One of [`Preflight::problems`].
#[derive(Debug)]
pub struct PreflightProblem {
    pub message: String,
    pub cause: ProblemCause,
}

/// The causes for which a caller may have its own advice.
#[derive(Debug)]
pub enum ProblemCause {
    /// The nodes connect to each other as a principal that `super.users` must list.
    NotSuperUser {
        principal: String,
    },
    /// The nodes cannot log in to each other with SCRAM.
    ScramLogin,
    Other,
}

impl PreflightProblem {
    fn other(message: String) -> Self {
        Self {
            message,
            cause: ProblemCause::Other,
        }
    }
}

/// Runs the checks that must pass before startup writes to disk. Blocks.
pub(super) fn check_before_writing(config: &BrokerConfig) -> Result<(), BrokerError> {
    for error in data_dir_errors(config) {
        error!(
            %error,
            "log directory stays offline until meta.properties is repaired and the node restarts"
        );
    }
    check_directories(config)?;

    // The remaining checks are for controllers. A broker-only node first fetches the current
    // metadata from the quorum.
    if !config.is_controller {
        return Ok(());
    }
    // Recovery handles an unreadable metadata log.
    let Ok(stored) = StoredMetadata::read(config) else {
        return Ok(());
    };
    let image = &stored.image;
    image.check_for_controller().map_err(OpenError::from)?;

    // Check for tiered topics early only if this node is the only voter; otherwise the stored
    // metadata may be stale. The replicas are checked again before they are loaded.
    if config.is_broker && voters(config, image).all(|id| id == config.node_id) {
        tiered::check_directories(config, image)?;
    }

    Ok(())
}

/// Returns the errors of invalid `meta.properties` files in the directories without the metadata
/// log. These stay offline, and the node starts. Blocks.
fn data_dir_errors(config: &BrokerConfig) -> impl Iterator<Item = ottla_storage::StorageError> {
    config
        .log_dirs
        .iter()
        .filter(|dir| **dir != config.metadata_log_dir)
        .filter_map(|dir| MetaProperties::validate(dir).err())
}

/// Checks the `meta.properties` files, and opens the directories for read-only inspection. Blocks.
fn check_directories(config: &BrokerConfig) -> Result<Inspection, BrokerError> {
    MetaProperties::validate(&config.metadata_log_dir)?;
    dir_identity::check(config)?;

    let inspection = Inspection::open(&config.log_dirs, &config.metadata_log_dir)?;
    Ok(inspection)
}

/// Returns the ids of the voters in the metadata log and in the settings.
fn voters<'a>(config: &'a BrokerConfig, image: &'a Image) -> impl Iterator<Item = i32> + 'a {
    let stored = image.voters.iter().map(|voter| voter.id);
    stored.chain(config.voters.iter().map(|voter| voter.id))
}

/// Returns a warning for each dynamic config that never takes effect.
fn dynamic_keys_without_effect(config: &Arc<BrokerConfig>, image: &Image) -> Vec<String> {
    let config = effective(&EffectiveConfig::of_file(config.clone()), image);
    let describe = |key| {
        format!(
            "{key}: the dynamic value has no effect. Set it in the configuration file, or delete \
             it with kafka-configs.sh"
        )
    };

    config
        .keys_without_effect()
        .into_iter()
        .map(describe)
        .collect()
}

/// Returns the root directory of remote storage, if it does not exist and a broker would create it.
fn missing_remote_root(config: &BrokerConfig) -> Option<PathBuf> {
    // Invalid settings are reported when the store is opened.
    let Ok(Some(settings)) = TieredSettings::of(config) else {
        return None;
    };
    match settings.backend {
        Backend::FileSystem { root, creates_root } if creates_root && !root.exists() => Some(root),
        _ => None,
    }
}

/// Opens the remote storage. Returns `None` if tiered storage is disabled.
async fn open_remote_store(config: &Arc<BrokerConfig>) -> Result<Option<RemoteStore>, BrokerError> {
    let config = config.clone();
    let store = spawn_blocking(move || RemoteStore::open_for_tool(&config)).await??;
    Ok(store)
}

/// Result of the first part of a dry run, which reads the disk.
struct DiskCheck {
    preflight: Preflight,
    /// The metadata on disk, or `None` if it is not available.
    stored: Option<StoredMetadata>,
}

impl DiskCheck {
    /// Checks the directories and the metadata log. Blocks.
    fn run(config: &Arc<BrokerConfig>) -> Self {
        let mut preflight = Preflight::default();
        let stored = match preflight.check_disk(config) {
            Ok(stored) => stored,
            Err(refusal) => {
                preflight.refusals.push(refusal);
                None
            }
        };
        Self { preflight, stored }
    }
}

impl Preflight {
    /// Checks the directories, key stores and credentials of a node, which may be running.
    /// Directories that are not formatted are skipped.
    pub async fn run(config: &Arc<BrokerConfig>) -> Self {
        let disk_check = spawn_blocking({
            let config = config.clone();
            move || DiskCheck::run(&config)
        });
        let DiskCheck {
            mut preflight,
            stored,
        } = match disk_check.await {
            Ok(result) => result,
            Err(task_error) => {
                return Self {
                    refusals: vec![task_error.into()],
                    ..Self::default()
                };
            }
        };

        if let Some(stored) = &stored {
            // The confirmation says which releases can start on the directories. That would be
            // wrong after a refusal, and a newly formatted node has no earlier release.
            if !stored.is_new && preflight.refusals.is_empty() {
                let confirmation = releases::compatible_releases(&stored.image);
                preflight.confirmations.push(confirmation);
            }
            let warnings = dynamic_keys_without_effect(config, &stored.image);
            preflight.warnings.extend(warnings);
        }

        preflight.check_with_metadata(config, stored).await
    }

    /// Like [`Self::run`], for a ZooKeeper-based node that will get this metadata from
    /// `ottla zookeeper import`. Its directories are not checked.
    pub async fn run_for_import(config: &Arc<BrokerConfig>, image: Image) -> Self {
        let mut preflight = Self::default();
        preflight.record_refusal(to_controllers(config));

        let stored = StoredMetadata {
            image,
            is_new: false,
        };
        preflight.check_with_metadata(config, Some(stored)).await
    }

    /// Runs the checks that need only the configuration and the metadata: changes between releases,
    /// remote storage, and security.
    async fn check_with_metadata(
        mut self,
        config: &Arc<BrokerConfig>,
        stored: Option<StoredMetadata>,
    ) -> Self {
        if let Some(stored) = &stored
            && !stored.is_new
            && config.is_broker
        {
            self.notes.extend(releases::changes(config, &stored.image));
        }

        let image = match &stored {
            Some(stored) => Arc::new(stored.image.clone()),
            None => Arc::new(Image::empty()),
        };
        self.check_remote_storage(config, &image).await;

        let clock: Arc<dyn Clock> = Arc::new(SystemClock);
        let opened = open_listener_security(config, image, &clock).await;
        if let Some((security, _)) = self.record_refusal(opened) {
            inter_node_access::check(config, stored.as_ref(), &security.tls, &mut self);
        }

        self
    }

    /// Checks that objects can be written, read and deleted, if tiered storage is enabled.
    async fn check_remote_storage(&mut self, config: &Arc<BrokerConfig>, image: &Image) {
        self.record_refusal(check_metadata_topic(config, image));

        // The access check would fail without the root directory, which only a broker creates. So
        // warn instead.
        if let Some(root) = missing_remote_root(config) {
            self.warnings.push(format!(
                "{} does not exist, and the broker creates it empty. If the cluster has remote \
                 segments, mount their file system first",
                root.display()
            ));
            return;
        }

        let store = match open_remote_store(config).await {
            Ok(Some(store)) => store,
            Ok(None) => return,
            Err(refusal) => {
                self.refusals.push(refusal);
                return;
            }
        };

        match store.check_access().await {
            Ok(()) => {
                let confirmation = format!("objects in {store} can be written, read and deleted");
                self.confirmations.push(confirmation);
            }
            Err(error) => {
                let message = without_secrets(&format!("remote storage cannot be used: {error}"));
                self.problems.push(PreflightProblem::other(message));
            }
        }
    }

    /// Checks the directories and the metadata log. Returns the metadata on disk, or `None` if the
    /// node is not formatted or has lost records. Blocks.
    ///
    /// Fails if the directories or the metadata log cannot be opened, because the remaining checks
    /// need them. The findings of all other checks are added to `self`.
    fn check_disk(
        &mut self,
        config: &Arc<BrokerConfig>,
    ) -> Result<Option<StoredMetadata>, BrokerError> {
        let controllers = self.record_refusal(to_controllers(config));

        for error in data_dir_errors(config) {
            self.problems
                .push(PreflightProblem::other(error.to_string()));
        }
        let dirs = check_directories(config)?;
        let Some(meta) = MetaProperties::read(&config.metadata_log_dir)? else {
            // The node is not formatted.
            return Ok(None);
        };

        let Some(stored) = self.read_metadata(config)? else {
            return Ok(None);
        };
        let image = &stored.image;

        if config.is_controller
            && let Some(controllers) = controllers
        {
            self.record_refusal(image.check_for_controller().map_err(OpenError::from));
            // No sockets are bound in a dry run, so the endpoints have the configured ports.
            let endpoints = endpoints::registered(config, &[]).controller;
            let voters_check =
                check_stored_voters(config, meta.directory_id, image, &endpoints, &controllers);
            self.record_refusal(voters_check);
        }
        if config.is_broker {
            self.check_partitions(config, image, &dirs);
        }

        Ok(Some(stored))
    }

    /// Reads the metadata on disk. Warns and returns `None` if it is too damaged to be checked.
    /// Blocks.
    fn read_metadata(
        &mut self,
        config: &Arc<BrokerConfig>,
    ) -> Result<Option<StoredMetadata>, BrokerError> {
        // There is a plan only if the metadata log is damaged. If the repair loses records, the
        // node must fetch them from the quorum leader.
        if let Some(plan) = RepairPlan::make(config).map_err(OpenError::from)? {
            plan.check(config).map_err(OpenError::from)?;
            if let Some(path) = plan.lost_records() {
                self.warn_about_damage(path);
                return Ok(None);
            }
        }

        let stored = StoredMetadata::read(config).map_err(OpenError::from)?;
        Ok(Some(stored))
    }

    /// Checks the partitions of a broker against the metadata on disk. Blocks.
    fn check_partitions(&mut self, config: &Arc<BrokerConfig>, image: &Image, dirs: &Inspection) {
        // With other voters, the stored metadata may be stale, and startup checks the quorum
        // leader's metadata instead.
        let voters: BTreeSet<i32> = voters(config, image).collect();
        if voters == BTreeSet::from([config.node_id]) {
            // Startup searches the open metadata log for deletions of the topics on disk. This
            // check has only the image, which contains no deletions.
            let has_deleted_any = |_: &BTreeSet<_>| false;
            let checked = dir_identity::check_known_to_cluster(config, image, has_deleted_any);
            self.record_refusal(checked);
        }

        let config = effective(&EffectiveConfig::of_file(config.clone()), image);
        // The time is irrelevant, because only names and topic ids are checked and no log is
        // loaded.
        let now_ms = 0;
        let checked = startup::with_load_options(&config, image, now_ms, |options| {
            dirs.check_partitions(options)
        });
        self.record_refusal(checked);
    }

    fn warn_about_damage(&mut self, damaged: &Path) {
        let path = damaged.display();
        self.warnings.push(format!(
            "{path} is damaged, and the next start repairs it. The checks that need the metadata \
             were skipped"
        ));
    }

    /// Adds the error of a failed check to the refusals. Returns the value of one that has passed.
    fn record_refusal<T>(&mut self, result: Result<T, impl Into<BrokerError>>) -> Option<T> {
        match result {
            Ok(value) => Some(value),
            Err(error) => {
                self.refusals.push(error.into());
                None
            }
        }
    }
}
