//! `ottla zookeeper import`: converts the log directories of one node from ZooKeeper to KRaft.
//!
//! Its input is an *export*: the file in which `ottla zookeeper export` has saved the metadata of
//! the stopped cluster. The *check* (`ottla zookeeper check`) runs earlier, while the cluster is
//! still up. It has no export, and uses only `Import::plan`.
//!
//! Each step is complete and synced in all directories before the next one starts:
//!
//! 1. Each directory gets a *journal*: a file with the original `meta.properties` and the list of
//!    the partitions that step 2 changes. Ottla refuses to start between this step and step 3.
//! 2. The partitions get their topic ids, and a controller gets the metadata snapshot.
//! 3. `meta.properties` gets version 1, the format of KRaft. From now on Ottla accepts the
//!    directory, and a broker that uses ZooKeeper refuses it.
//!
//! `--undo` reverts the steps in reverse order. The journal is written first and removed last, so
//! both the import and the undo can be repeated after a crash.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{ErrorKind, IoSlice};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context as _, Result, bail, ensure};
use ottla_base::{Clock as _, SystemClock, Uuid};
use ottla_config::BrokerConfig;
use ottla_kraft::metadata_log::snapshot_file::{self, Head, SnapshotId};
use ottla_metadata::Image;
use ottla_offline::config::{directories, load_for_tool};
use ottla_storage::dirs::{
    ClusterIdentity, DirLock, IMPORT_JOURNAL, MetaProperties, Owner, REHEARSAL_MARKER, lock_holder,
    new_directory_id, was_closed_cleanly,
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
/// Leader epoch of the imported snapshot. It is the same in all imports, so an election compares
/// the logs of two imported voters by their end offsets alone.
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

        if self.undo {
            undo(&config, &|dir| Disk::new(dir))?;
            println!(
                "node {} is as before the import. Start Apache Kafka only if this has succeeded \
                 on all nodes",
                config.node_id
            );
            return Ok(());
        }

        // Without `--undo`, the argument parser requires the export.
        let path = self.export.as_ref().context("the export is missing")?;
        let export = Export::read(path)?;
        import(&config, &export, &|dir| Disk::new(dir))?;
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

/// Converts the log directories of this node. Changes nothing if the checks find a problem.
pub fn import(config: &BrokerConfig, export: &Export, open: OpenDisk<'_>) -> Result<()> {
    check_same_quorum(&Quorum::of(config), &export.quorum)?;
    with_locks(config, || import_locked(config, export, open))
}

fn check_same_quorum(local: &Quorum, exported: &Quorum) -> Result<()> {
    ensure!(
        local.voters == exported.voters,
        "controller.quorum.voters must be the same on all nodes. The export has {}",
        exported.voters
    );
    ensure!(
        local.controller_listener == exported.controller_listener,
        "the controller listener must be the same on all nodes. This node has {}, and the export \
         has {}",
        local.controller_listener,
        exported.controller_listener
    );
    Ok(())
}

fn import_locked(config: &BrokerConfig, export: &Export, open: OpenDisk<'_>) -> Result<()> {
    let image = export.image()?;
    let mut findings = Findings::default();
    let imports = Import::plan(
        config,
        &export.cluster_id,
        &image,
        &export.original_epochs,
        Stage::Import(export),
        &mut findings,
    );

    findings.add_vendor_refusals(config);
    // The copies of a rehearsal are from a running broker.
    let has_crashed =
        |dir: &PathBuf| !was_closed_cleanly(dir) && !dir.join(REHEARSAL_MARKER).exists();
    if config.is_broker && config.log_dirs.iter().any(has_crashed) {
        findings.note(
            "this broker was not stopped cleanly. If its machine has lost power, start it after \
             the others, because it may lack records",
        );
    }
    findings.report()?;

    let imports: Vec<_> = imports
        .iter()
        .map(|import| (import, open(&import.dir)))
        .collect();

    // Step 1: the journals.
    for (import, disk) in &imports {
        import.write_journal(disk)?;
    }

    // Step 2: the topic ids and the metadata snapshot.
    for (import, disk) in &imports {
        import.write_topic_ids(disk)?;
        if config.is_controller && import.dir == config.metadata_log_dir {
            write_snapshot(disk, &image, export.metadata_offset)?;
        }
        disk.sync_all()?;
    }

    // Step 3: `meta.properties` in the format of KRaft.
    for (import, disk) in &imports {
        import.meta.write(disk)?;
    }
    Ok(())
}

/// Writes the image as the first snapshot of the metadata log.
///
/// A new cluster starts with bootstrap records instead, but these leave the log empty until the
/// first election. A voter without the import could then win it. The snapshot puts this voter's log
/// ahead, so it denies its vote to a voter with an empty log or an older export.
fn write_snapshot(disk: &Disk, image: &Image, end_offset: i64) -> Result<()> {
    let now_ms = SystemClock.now_ms();
    let id = SnapshotId {
        end_offset,
        epoch: SNAPSHOT_EPOCH,
    };
    let dir = disk.root().join(METADATA_LOG);
    let path = dir.join(id.file_name());

    disk.create_dir(&dir)?;
    // An interrupted import may have left a partial file.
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

/// Restores the log directories of this node for Apache Kafka with ZooKeeper.
pub fn undo(config: &BrokerConfig, open: OpenDisk<'_>) -> Result<()> {
    with_locks(config, || undo_locked(config, open))
}

fn undo_locked(config: &BrokerConfig, open: OpenDisk<'_>) -> Result<()> {
    let mut journals = Vec::new();
    for dir in directories(config) {
        if let Some(journal) = journal_to_undo(config, &dir)? {
            journals.push((open(&dir), journal));
        }
    }

    // Revert step 3: restore the original `meta.properties`.
    for (disk, journal) in &journals {
        let path = disk.root().join(META_PROPERTIES);
        match &journal.meta_properties {
            Some(text) => disk.replace(&path, text.as_bytes())?,
            None => disk.remove(&path)?,
        }
        disk.sync_dir(disk.root())?;
    }

    // Revert step 2: remove the topic ids and the metadata log.
    for (disk, journal) in &journals {
        for name in &journal.partitions {
            disk.remove(&disk.root().join(name).join(partition_metadata::FILE_NAME))?;
        }
        disk.remove_dir_all(&disk.root().join(METADATA_LOG))?;
        disk.sync_all()?;
    }

    // Revert step 1: remove the journals.
    for (disk, _) in &journals {
        disk.remove(&disk.root().join(IMPORT_JOURNAL))?;
        disk.sync_dir(disk.root())?;
    }
    Ok(())
}

/// Returns the journal of `dir`, or `None` if there is nothing to undo. Fails if the node has run
/// with KRaft.
fn journal_to_undo(config: &BrokerConfig, dir: &Path) -> Result<Option<Journal>> {
    let owner = Owner::read(dir)?;
    if owner.is_none() && is_broker_log_dir(config, dir) {
        bail!("{} has no {META_PROPERTIES}", dir.display());
    }

    if let Some(journal) = Journal::read(dir)? {
        check_not_started(dir, &journal)?;
        return Ok(Some(journal));
    }

    // A node deletes the journal once it has loaded the imported metadata.
    let is_kraft = owner.is_some_and(|owner| !owner.is_of_zookeeper);
    ensure!(
        !is_kraft,
        "{} has already run with KRaft, so the metadata in ZooKeeper is outdated",
        dir.display()
    );
    Ok(None)
}

/// The command for which an import is planned.
#[derive(Clone, Copy)]
pub enum Stage<'a> {
    /// `ottla zookeeper check`: there is no export yet, and the old broker may be running.
    Check,
    /// `ottla zookeeper import` of this export, after the old broker has stopped.
    Import(&'a Export),
}

/// The record of an import in one directory, with everything that is needed to repeat or undo it.
#[derive(Serialize, Deserialize)]
struct Journal {
    export_checksum: String,
    /// End offset of the imported snapshot. The node deletes the journal once its metadata has
    /// reached this offset.
    metadata_offset: i64,
    /// Text of the original `meta.properties`; `None` in a new directory.
    meta_properties: Option<String>,
    /// Names of the partition directories that had no `partition.metadata` before the import. The
    /// undo removes that file from them.
    partitions: BTreeSet<String>,
}

impl Journal {
    fn read(dir: &Path) -> Result<Option<Self>> {
        let path = dir.join(IMPORT_JOURNAL);
        let Some(text) = read_if_exists(&path)? else {
            return Ok(None);
        };

        let journal = serde_json::from_str(&text)
            .with_context(|| format!("{} is damaged", path.display()))?;
        Ok(Some(journal))
    }

    /// Returns the journal of an earlier attempt with the same export, or else a new one. Fails if
    /// the directory has been used with KRaft.
    ///
    /// `is_kraft` tells whether `meta.properties` has the format of KRaft. With a journal, that is
    /// no error: the earlier attempt has completed its last step.
    fn resume_or_start(dir: &Path, is_kraft: bool, stage: Stage<'_>) -> Result<Self> {
        if let Some(journal) = Self::read(dir)? {
            check_not_started(dir, &journal)?;
            if let Stage::Import(export) = stage {
                ensure!(
                    export.checksum == journal.export_checksum,
                    "it has the import of another export. Use --undo on all nodes first"
                );
            }
            return Ok(journal);
        }

        ensure!(!is_kraft, "it already belongs to a KRaft node");
        ensure!(
            !dir.join(METADATA_LOG).exists(),
            "{METADATA_LOG} is left from a live migration. If that was rolled back, move it away"
        );

        let (export_checksum, metadata_offset) = match stage {
            Stage::Import(export) => (export.checksum.clone(), export.metadata_offset),
            // The check never writes the journal.
            Stage::Check => (String::new(), 0),
        };
        Ok(Self {
            export_checksum,
            metadata_offset,
            meta_properties: read_if_exists(&dir.join(META_PROPERTIES))?,
            partitions: BTreeSet::new(),
        })
    }
}

/// The changes of one directory.
pub struct Import {
    dir: PathBuf,
    journal: Journal,
    meta: MetaProperties,
    /// The ids to write, by the name of the partition directory.
    topic_ids: BTreeMap<String, Uuid>,
}

impl Import {
    /// Checks the directories without changing them, and returns the changes for each. The result
    /// is incomplete if a problem was added to `findings`.
    pub fn plan(
        config: &BrokerConfig,
        cluster_id: &str,
        image: &Image,
        original_epochs: &OriginalEpochs,
        stage: Stage<'_>,
        findings: &mut Findings,
    ) -> Vec<Self> {
        let identity = ClusterIdentity {
            cluster_id: cluster_id.to_owned(),
            node_id: config.node_id,
        };

        let dirs = directories(config);
        let mut imports = Vec::new();
        for dir in &dirs {
            let import = Self::plan_dir(config, dir, &identity, stage)
                .with_context(|| dir.display().to_string());
            imports.extend(findings.ok_or_problem(import));
        }
        let has_failed_dir = imports.len() < dirs.len();
        if has_failed_dir {
            // The partitions of a directory with a problem would all be reported as missing.
            return imports;
        }

        let mut partitions = PartitionDirs {
            node_id: config.node_id,
            image,
            original_epochs,
            is_stopped: matches!(stage, Stage::Import(_)),
            found: BTreeSet::new(),
        };
        for import in &mut imports {
            let is_new_dir = import.journal.meta_properties.is_none();
            if !is_new_dir {
                import.plan_topic_ids(&mut partitions, findings);
            }
        }
        partitions.check_complete(findings);

        imports
    }

    /// Checks that `dir` belongs to this node and can be imported. The result has no topic ids yet.
    fn plan_dir(
        config: &BrokerConfig,
        dir: &Path,
        identity: &ClusterIdentity,
        stage: Stage<'_>,
    ) -> Result<Self> {
        check_user(dir)?;

        let meta = match MetaProperties::read(dir)? {
            Some(meta) => meta,
            None if is_broker_log_dir(config, dir) => {
                bail!("{META_PROPERTIES} is missing. Mount the disk, or correct log.dirs")
            }
            // A directory that is only for the metadata log may be new.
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
        let journal = Journal::resume_or_start(dir, is_kraft, stage)?;

        // If the old broker has run after the export, the exported metadata may be outdated. A
        // directory in the KRaft format needs no such test: the old broker refuses it.
        if !is_kraft && let Stage::Import(export) = stage {
            ensure!(
                !has_run_since(dir, export.time),
                "the broker has run after the export, or the clocks of the machines differ. \
                 Export again"
            );
        }

        Ok(Self {
            dir: dir.to_owned(),
            journal,
            meta,
            topic_ids: BTreeMap::new(),
        })
    }

    /// Finds the partitions that lack a topic id, and adds them to the journal.
    fn plan_topic_ids(&mut self, partitions: &mut PartitionDirs<'_>, findings: &mut Findings) {
        let topic_ids = partitions
            .missing_ids(&self.dir, &self.journal.partitions, findings)
            .with_context(|| self.dir.display().to_string());

        self.topic_ids = findings.ok_or_problem(topic_ids).unwrap_or_default();
        self.journal
            .partitions
            .extend(self.topic_ids.keys().cloned());
    }

    fn write_journal(&self, disk: &Disk) -> Result<()> {
        disk.create_dir(&self.dir)?;

        let json = serde_json::to_vec_pretty(&self.journal)?;
        disk.replace(&self.dir.join(IMPORT_JOURNAL), &json)?;
        Ok(())
    }

    /// Writes the `partition.metadata` files. The caller syncs them all at once.
    fn write_topic_ids(&self, disk: &Disk) -> Result<()> {
        for (name, id) in &self.topic_ids {
            let path = self.dir.join(name).join(partition_metadata::FILE_NAME);
            let text = partition_metadata::text_of(*id);

            let file = disk.create(&path)?;
            disk.write_at(
                &file,
                &|| path.clone(),
                0,
                &mut [IoSlice::new(text.as_bytes())],
            )?;
        }
        Ok(())
    }
}

/// Returns whether the old broker has used `dir`, which therefore must have a `meta.properties`.
fn is_broker_log_dir(config: &BrokerConfig, dir: &Path) -> bool {
    config.is_broker && config.log_dirs.iter().any(|log_dir| log_dir == dir)
}

/// Returns whether a broker has used the log directory `dir` after `time`.
fn has_run_since(dir: &Path, time: SystemTime) -> bool {
    // A running broker writes this file every few seconds.
    let checkpoint = dir.join("replication-offset-checkpoint");
    let modified = fs::metadata(checkpoint).and_then(|file| file.modified());
    modified.is_ok_and(|modified| modified > time)
}

/// Runs `work` while all existing directories of the node are locked. Fails if a broker uses one.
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

/// Fails if the node has run with KRaft since the import. A start that has not reached a quorum
/// leader does not count: it leaves no records, and has not opened any partition.
fn check_not_started(dir: &Path, journal: &Journal) -> Result<()> {
    let log = dir.join(METADATA_LOG);
    if !fs::exists(&log)? {
        return Ok(());
    }

    for entry in fs::read_dir(&log)? {
        let path = entry?.path();
        let name = file_name(&path);
        // The import itself writes one snapshot, which ends at `metadata_offset`. A later snapshot
        // or a segment with data can only come from a running quorum.
        let has_records = match SnapshotId::parse(name) {
            Some(snapshot) => snapshot.end_offset > journal.metadata_offset,
            None => name.ends_with(".log") && fs::metadata(&path)?.len() > 0,
        };
        ensure!(
            !has_records,
            "this node has already run with KRaft, so the metadata in ZooKeeper is outdated"
        );
    }

    Ok(())
}

fn read_if_exists(path: &Path) -> Result<Option<String>> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("failed to read {}", path.display())),
    }
}
