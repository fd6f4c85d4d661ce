//! `ottla zookeeper import`: converts the log directories of one node.
//!
//! Each step is complete and synced in all directories before the next one starts:
//!
//! 1. The journal lists the following changes. Ottla does not start from here on.
//! 2. The partitions get their topic ids, and a controller gets the metadata snapshot.
//! 3. `meta.properties` gets version 1. Ottla starts again, and a broker that uses ZooKeeper no
//!    longer does.
//!
//! The undo runs them backwards, so both can be repeated after a crash.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{ErrorKind, IoSlice};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use ottla_base::{Clock as _, SystemClock, Uuid};
use ottla_config::BrokerConfig;
use ottla_kraft::format::meta_copy;
use ottla_kraft::metadata_log::snapshot_file::{self, Head, SnapshotId};
use ottla_metadata::Image;
use ottla_offline::config::{directories, load_for_tool};
use ottla_storage::dirs::{
    ClusterIdentity, DirLock, IMPORT_JOURNAL, MetaProperties, Owner, lock_holder, new_directory_id,
    was_closed_cleanly,
};
use ottla_storage::disk::Disk;
use ottla_storage::names::file_name;
use ottla_storage::partition_metadata;
use serde::{Deserialize, Serialize};

use crate::export::{Export, Quorum};
use crate::findings::Findings;
use crate::partition_dirs::PartitionDirs;
use crate::records::{OriginalEpochs, VERSION};

const META_PROPERTIES: &str = "meta.properties";
const METADATA_LOG: &str = "__cluster_metadata-0";
const SNAPSHOT_EPOCH: i32 = 1;

#[derive(clap::Args)]
#[command(allow_missing_positional = true)]
pub struct ImportOptions {
    /// The file of the export.
    #[arg(required_unless_present = "undo")]
    export: Option<PathBuf>,
    /// The configuration that the check has created for this node.
    new_config: PathBuf,
    /// Restore the directories for Apache Kafka with ZooKeeper. Safe only if no node has served the
    /// imported cluster.
    #[arg(long)]
    undo: bool,
}

impl ImportOptions {
    pub fn run(&self) -> Result<()> {
        let (config, _) = load_for_tool(Some(&self.new_config))?;
        let Some(path) = self.export.as_ref().filter(|_| !self.undo) else {
            undo(&config, &|dir| Disk::new(dir))?;
            println!(
                "node {} is as before the import. Start Apache Kafka only if this has succeeded \
                 on all nodes",
                config.node_id
            );
            return Ok(());
        };
        import(&config, &Export::read(path)?, &|dir| Disk::new(dir))?;
        println!(
            "imported node {}. When all nodes are imported, start it: ottla {}",
            config.node_id,
            self.new_config.display()
        );
        Ok(())
    }
}

/// Opens a directory. Tests inject faults with it.
pub type OpenDisk<'a> = &'a dyn Fn(&Path) -> Disk;

#[derive(Serialize, Deserialize)]
struct Journal {
    export_checksum: String,
    /// The broker compares this with its metadata, and then deletes the journal.
    metadata_offset: i64,
    /// The original file; `None` in a new directory.
    meta_properties: Option<String>,
    /// The directories that had no `partition.metadata`.
    partitions: BTreeSet<String>,
}

impl Journal {
    fn read(dir: &Path) -> Result<Option<Self>> {
        let path = dir.join(IMPORT_JOURNAL);
        read_if_exists(&path)?
            .map(|text| serde_json::from_str(&text))
            .transpose()
            .with_context(|| format!("{} is damaged", path.display()))
    }
}

/// The changes of one directory.
pub struct Import {
    dir: PathBuf,
    journal: Journal,
    meta: MetaProperties,
    topic_ids: BTreeMap<String, Uuid>,
}

impl Import {
    /// Checks the directories without changing them. Without an export, the broker may be running.
    pub fn plan(
        config: &BrokerConfig,
        cluster_id: &str,
        image: &Image,
        original_epochs: &OriginalEpochs,
        export: Option<&Export>,
        findings: &mut Findings,
    ) -> Vec<Self> {
        let identity = ClusterIdentity {
            cluster_id: cluster_id.to_owned(),
            node_id: config.node_id,
        };
        let dirs = directories(config);
        let plan = |dir: &PathBuf| {
            Self::of(config, dir, &identity, export).with_context(|| dir.display().to_string())
        };
        let mut imports: Vec<_> = dirs
            .iter()
            .filter_map(|dir| findings.passed(plan(dir)))
            .collect();
        if imports.len() == dirs.len() {
            let mut partitions = PartitionDirs {
                node_id: config.node_id,
                image,
                original_epochs,
                is_stopped: export.is_some(),
                found: BTreeSet::new(),
            };
            for import in imports
                .iter_mut()
                .filter(|import| import.journal.meta_properties.is_some())
            {
                let ids = partitions.missing_ids(&import.dir, &import.journal.partitions, findings);
                import.topic_ids = findings
                    .passed(ids.with_context(|| import.dir.display().to_string()))
                    .unwrap_or_default();
                import
                    .journal
                    .partitions
                    .extend(import.topic_ids.keys().cloned());
            }
            partitions.check_complete(findings);
        }
        imports
    }

    fn of(
        config: &BrokerConfig,
        dir: &Path,
        identity: &ClusterIdentity,
        export: Option<&Export>,
    ) -> Result<Self> {
        check_user(dir)?;
        let meta = match MetaProperties::read(dir)? {
            Some(meta) => meta,
            None if config.is_broker && config.log_dirs.iter().any(|log_dir| log_dir == dir) => {
                bail!("{META_PROPERTIES} is missing. Mount the disk, or correct log.dirs")
            }
            None => MetaProperties {
                identity: identity.clone(),
                directory_id: new_directory_id(),
            },
        };
        let ClusterIdentity {
            cluster_id,
            node_id,
        } = &meta.identity;
        ensure!(
            meta.identity == *identity,
            "it belongs to node {node_id} of cluster {cluster_id}, not to node {} of cluster {}",
            identity.node_id,
            identity.cluster_id
        );
        let is_kraft = Owner::read(dir)?.is_some_and(|owner| !owner.is_of_zookeeper);
        let export_checksum = export
            .map(|export| export.checksum.clone())
            .unwrap_or_default();
        let journal = match Journal::read(dir)? {
            Some(journal) => {
                check_not_started(dir, &journal)?;
                ensure!(
                    export.is_none() || journal.export_checksum == export_checksum,
                    "it has the import of another export. Use --undo on all nodes first"
                );
                journal
            }
            None if is_kraft => bail!("it already belongs to a KRaft node"),
            None if dir.join(METADATA_LOG).exists() => {
                bail!(
                    "{METADATA_LOG} is left from a live migration. If that was rolled back, move \
                     it away"
                )
            }
            None => Journal {
                export_checksum,
                metadata_offset: export.map_or(0, |export| export.metadata_offset),
                meta_properties: read_if_exists(&dir.join(META_PROPERTIES))?,
                partitions: BTreeSet::new(),
            },
        };
        // A running broker writes this file every few seconds.
        let written = fs::metadata(dir.join("replication-offset-checkpoint"))
            .and_then(|file| file.modified())
            .ok();
        let is_outdated = !is_kraft && export.is_some_and(|export| written > Some(export.time));
        ensure!(
            !is_outdated,
            "the broker has run after the export, or the clocks of the machines differ. Export \
             again"
        );
        Ok(Self {
            dir: dir.to_owned(),
            journal,
            meta,
            topic_ids: BTreeMap::new(),
        })
    }

    fn write_topic_ids(&self, disk: &Disk) -> Result<()> {
        for (name, id) in &self.topic_ids {
            let (path, text) = (
                self.dir.join(name).join(partition_metadata::FILE_NAME),
                partition_metadata::text_of(*id),
            );
            disk.write_at(
                &disk.create(&path)?,
                &|| path.clone(),
                0,
                &mut [IoSlice::new(text.as_bytes())],
            )?;
        }
        Ok(())
    }
}

pub fn import(config: &BrokerConfig, export: &Export, open: OpenDisk<'_>) -> Result<()> {
    let own = Quorum::of(config);
    ensure!(
        own.voters == export.quorum.voters,
        "controller.quorum.voters must be the same on all nodes. The export has {}",
        export.quorum.voters
    );
    ensure!(
        own.controller_listener == export.quorum.controller_listener,
        "the controller listener must be the same on all nodes. This node has {}, and the export \
         has {}",
        own.controller_listener,
        export.quorum.controller_listener
    );

    with_locks(config, || {
        let (image, mut findings) = (export.image()?, Findings::default());
        let imports = Import::plan(
            config,
            &export.cluster_id,
            &image,
            &export.original_epochs,
            Some(export),
            &mut findings,
        );
        findings.add_vendor_refusals(config);
        if config.is_broker && !config.log_dirs.iter().all(|dir| was_closed_cleanly(dir)) {
            findings.note(
                "this broker was not stopped cleanly. If its machine has lost power, start it \
                 after the others, because it may lack records",
            );
        }
        findings.report()?;
        let imports: Vec<_> = imports
            .iter()
            .map(|import| (import, open(&import.dir)))
            .collect();
        for (import, disk) in &imports {
            disk.create_dir(&import.dir)?;
            disk.replace(
                &import.dir.join(IMPORT_JOURNAL),
                &serde_json::to_vec_pretty(&import.journal)?,
            )?;
        }
        for (import, disk) in &imports {
            import.write_topic_ids(disk)?;
            if config.is_controller && import.dir == config.metadata_log_dir {
                write_snapshot(disk, &image, export.metadata_offset)?;
            }
            disk.sync_all()?;
        }
        imports
            .iter()
            .try_for_each(|(import, disk)| Ok(import.meta.write(disk)?))
    })
}

/// Unlike bootstrap records, a snapshot makes a voter with an empty log or an older export lose
/// each election against this one.
fn write_snapshot(disk: &Disk, image: &Image, end_offset: i64) -> Result<()> {
    let (dir, now_ms) = (disk.root().join(METADATA_LOG), SystemClock.now_ms());
    let path = dir.join(
        SnapshotId {
            end_offset,
            epoch: SNAPSHOT_EPOCH,
        }
        .file_name(),
    );
    disk.create_dir(&dir)?;
    disk.remove(&snapshot_file::part_path(&path))?;
    let head = Head {
        epoch: SNAPSHOT_EPOCH,
        quorum: None,
        last_contained_log_timestamp: now_ms,
        metadata_version: VERSION,
        now_ms,
    };
    Ok(snapshot_file::write(&path, &head, image.records())?)
}

pub fn undo(config: &BrokerConfig, open: OpenDisk<'_>) -> Result<()> {
    with_locks(config, || {
        let mut journals = Vec::new();
        for dir in directories(config) {
            let is_kraft = Owner::read(&dir)?.map(|owner| !owner.is_of_zookeeper);
            ensure!(
                is_kraft.is_some() || !(config.is_broker && config.log_dirs.contains(&dir)),
                "{} has no {META_PROPERTIES}",
                dir.display()
            );
            if let Some(journal) = Journal::read(&dir)? {
                check_not_started(&dir, &journal)?;
                journals.push((open(&dir), journal));
            } else {
                ensure!(
                    is_kraft != Some(true),
                    "{} has already run with KRaft, so the metadata in ZooKeeper is outdated",
                    dir.display()
                );
            }
        }
        for (disk, journal) in &journals {
            disk.remove(&disk.root().join(meta_copy::COPY_NAME))?;
            match &journal.meta_properties {
                Some(text) => disk.replace(&disk.root().join(META_PROPERTIES), text.as_bytes())?,
                None => disk.remove(&disk.root().join(META_PROPERTIES))?,
            }
            disk.sync_dir(disk.root())?;
        }
        for (disk, journal) in &journals {
            for name in &journal.partitions {
                disk.remove(&disk.root().join(name).join(partition_metadata::FILE_NAME))?;
            }
            disk.remove_dir_all(&disk.root().join(METADATA_LOG))?;
            disk.sync_all()?;
        }
        for (disk, _) in &journals {
            disk.remove(&disk.root().join(IMPORT_JOURNAL))?;
            disk.sync_dir(disk.root())?;
        }
        Ok(())
    })
}

fn with_locks(config: &BrokerConfig, work: impl FnOnce() -> Result<()>) -> Result<()> {
    let mut locks = Vec::new();
    for dir in directories(config).iter().filter(|dir| dir.exists()) {
        check_user(dir).with_context(|| dir.display().to_string())?;
        if let Some(process) = lock_holder(dir) {
            bail!("{} is in use by {process}. Stop it first", dir.display());
        }
        locks.push(DirLock::acquire(&Disk::new(dir))?);
    }
    let result = work();
    locks.into_iter().for_each(DirLock::release);
    result
}

/// Fails if root runs the command on another user's directory, because the node could not modify
/// the new files.
fn check_user(dir: &Path) -> Result<()> {
    let is_root = ottla_base::platform::user_id() == 0;
    if let Ok(file) = fs::metadata(dir.join(META_PROPERTIES)).or_else(|_| fs::metadata(dir)) {
        ensure!(
            file.uid() == 0 || !is_root,
            "run this command as user {}, which owns the directory",
            file.uid()
        );
    }
    Ok(())
}

/// A start that has not reached a quorum leader leaves no records, and has not opened any
/// partition.
fn check_not_started(dir: &Path, journal: &Journal) -> Result<()> {
    let log = dir.join(METADATA_LOG);
    for entry in fs::exists(&log)?
        .then(|| fs::read_dir(&log))
        .transpose()?
        .into_iter()
        .flatten()
    {
        let path = entry?.path();
        let name = file_name(&path);
        let has_records = SnapshotId::parse(name)
            .is_some_and(|id| id.end_offset > journal.metadata_offset)
            || (name.ends_with(".log") && fs::metadata(&path)?.len() > 0);
        ensure!(
            !has_records,
            "this node has already run with KRaft, so the metadata in ZooKeeper is outdated"
        );
    }
    Ok(())
}

fn read_if_exists(path: &Path) -> Result<Option<String>> {
    match fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result
            .map(Some)
            .with_context(|| format!("failed to read {}", path.display())),
    }
}
