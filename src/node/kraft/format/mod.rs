//! Formatting: writes the files that the log directories must contain before a node can start.
//!
//! Each directory gets `meta.properties` (its cluster and node ids) and `bootstrap.checkpoint` (the
//! feature levels and SCRAM users that the first active controller writes to an empty log). If the
//! voters are stored in the log, the metadata log directory also gets the first snapshot, with
//! `kraft.version` 1 and the voters. The metadata log directory is formatted last, so that an
//! interrupted format can be detected.

mod levels;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use ottla_base::ids::METADATA_TOPIC;
use ottla_base::{Clock as _, SystemClock, Uuid};
use ottla_metadata::records::{FeatureLevelRecord, UserScramCredentialRecord};
use ottla_metadata::{MetadataVersion, Record};
use ottla_security::scram::{Credential, ScramError};
use ottla_storage::StorageError;
use ottla_storage::batch::control::{Voter, VoterEndpoint};
use ottla_storage::dirs::{ClusterIdentity, MetaProperties, new_directory_id};
use ottla_storage::disk::Disk;
use thiserror::Error;

use self::levels::Levels;
pub use super::metadata_log::snapshot_file::BOOTSTRAP_FILE;
use super::metadata_log::snapshot_file::{self, Head, Quorum, SnapshotError, SnapshotId};

/// The snapshot with the initial voters, which precedes all records.
const FIRST_SNAPSHOT: SnapshotId = SnapshotId {
    end_offset: 0,
    epoch: 0,
};

/// Options for formatting a node.
#[derive(Clone, Debug, Default)]
pub struct FormatOptions {
    /// Usually 22 characters, as printed by `random-uuid`, but any text is allowed.
    pub cluster_id: String,
    pub node_id: i32,
    pub log_dirs: Vec<PathBuf>,
    pub metadata_log_dir: PathBuf,

    /// Name of the first controller listener, which is used for the endpoints of the voters.
    pub controller_listener: String,
    /// Store the voters in the log, without `controller.quorum.voters`.
    pub is_dynamic_quorum: bool,
    /// Empty for a node that joins a quorum later.
    pub initial_voters: Vec<InitialVoter>,

    /// A release (`4.3`) or a metadata version (`4.3-IV0`); `None` selects the newest.
    pub release_version: Option<String>,
    /// Levels that override the defaults of the release.
    pub features: Vec<(String, i16)>,
    /// Initial SCRAM users, each as `SCRAM-SHA-256=[name=alice,password=secret]`.
    pub scram: Vec<String>,

    /// Skip directories that are already formatted, and format the others.
    pub ignore_formatted: bool,
}

/// A voter of the initial quorum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialVoter {
    pub id: i32,
    pub host: String,
    pub port: u16,
    /// The nil UUID stands for the id that the metadata log directory of this node gets.
    pub directory_id: Uuid,
}

/// Result of formatting.
#[derive(Clone, Debug)]
pub struct Formatted {
    /// `metadata.version` comes first.
    pub features: Vec<(String, i16)>,
    /// For example `4.3-IV0`.
    pub release_version: String,
    /// In the order in which they were formatted; empty if all were already formatted.
    pub directories: Vec<(PathBuf, DirectoryKind)>,
}

/// Role of a directory, which determines the files that it gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DirectoryKind {
    /// A log directory without the metadata log.
    Data,
    /// Contains the metadata log, and gets no initial voters.
    StaticMetadata,
    /// Contains the metadata log and the initial voters. This node is not one of them.
    DynamicMetadata,
    /// Contains the metadata log and the initial voters, including this node.
    DynamicMetadataVoter,
}

/// Formatting error. The text is shown to the operator.
#[derive(Debug, Error)]
pub enum FormatError {
    #[error(
        "Log directory {0} is already formatted. Use --ignore-formatted to ignore this directory \
         and format the others."
    )]
    AlreadyFormatted(PathBuf),
    #[error("Log directory {path} belongs to cluster {found}, not to {expected}.")]
    OtherCluster {
        path: PathBuf,
        found: String,
        expected: String,
    },
    #[error("{0}")]
    Levels(String),
    #[error("{0}")]
    Scram(#[from] ScramError),
    #[error("SCRAM is only supported in metadata.version 3.5-IV2 or later.")]
    ScramTooEarly,
    #[error("Unable to format {path}: {source}")]
    Io { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
}

impl FormatOptions {
    /// Returns the entry of this node in the initial voters.
    fn own_voter(&self) -> Option<&InitialVoter> {
        self.initial_voters
            .iter()
            .find(|voter| voter.id == self.node_id)
    }
}

impl DirectoryKind {
    /// Returns the name of this kind of directory in the output of `kafka-storage.sh`.
    pub fn description(self) -> &'static str {
        match self {
            Self::Data => "data directory",
            Self::StaticMetadata => "metadata directory",
            Self::DynamicMetadata => "dynamic metadata directory",
            Self::DynamicMetadataVoter => "dynamic metadata voter directory",
        }
    }
}

/// Formats the log directories that are not formatted yet.
pub fn format(options: &FormatOptions) -> Result<Formatted, FormatError> {
    let levels = Levels::choose(options)?;
    let records = bootstrap_records(options, &levels)?;

    let mut formatted = Formatted {
        features: levels.all().collect(),
        release_version: levels.metadata_version.to_string(),
        directories: Vec::new(),
    };
    for path in directories_in_order(options) {
        if let Some(meta) = MetaProperties::read(&path)? {
            check_formatted(options, &path, &meta)?;
            continue;
        }

        let kind = kind_of(options, &path);
        format_dir(options, &path, kind, levels.metadata_version, &records)?;
        formatted.directories.push((path, kind));
    }

    Ok(formatted)
}

/// Returns whether this entry of a log directory is a result of formatting, which may have been
/// interrupted. Blocks.
pub fn is_from_formatting(entry: &Path) -> bool {
    let is_snapshot = |path: &Path, name: &str| {
        let complete = path.with_file_name(name);
        path == complete || path == snapshot_file::part_path(&complete)
    };

    // Formatting creates two files in the log directory, each first under a temporary name.
    if !entry.ends_with(format!("{METADATA_TOPIC}-0")) {
        return is_snapshot(entry, BOOTSTRAP_FILE)
            || entry.ends_with("meta.properties")
            || entry.ends_with("meta.properties.tmp");
    }

    // The directory of the metadata log counts only if it has nothing but the first snapshot. Any
    // other file shows that a node has run on it.
    let first = FIRST_SNAPSHOT.file_name();
    let Ok(mut files) = fs::read_dir(entry) else {
        return false;
    };
    files.all(|file| file.is_ok_and(|file| is_snapshot(&file.path(), &first)))
}

/// Returns the data directories first and the metadata log directory last.
fn directories_in_order(options: &FormatOptions) -> Vec<PathBuf> {
    let mut paths: Vec<PathBuf> = options
        .log_dirs
        .iter()
        .filter(|path| **path != options.metadata_log_dir)
        .cloned()
        .collect();
    paths.push(options.metadata_log_dir.clone());
    paths.dedup();
    paths
}

/// Checks whether a directory that is already formatted may be skipped.
fn check_formatted(
    options: &FormatOptions,
    path: &Path,
    meta: &MetaProperties,
) -> Result<(), FormatError> {
    if !options.ignore_formatted {
        return Err(FormatError::AlreadyFormatted(path.to_owned()));
    }

    if meta.identity.cluster_id != options.cluster_id {
        return Err(FormatError::OtherCluster {
            path: path.to_owned(),
            found: meta.identity.cluster_id.clone(),
            expected: options.cluster_id.clone(),
        });
    }
    Ok(())
}

fn kind_of(options: &FormatOptions, path: &Path) -> DirectoryKind {
    if path != options.metadata_log_dir {
        DirectoryKind::Data
    } else if !options.is_dynamic_quorum || options.initial_voters.is_empty() {
        DirectoryKind::StaticMetadata
    } else if options.own_voter().is_some() {
        DirectoryKind::DynamicMetadataVoter
    } else {
        DirectoryKind::DynamicMetadata
    }
}

/// Returns the records for `bootstrap.checkpoint`: the feature levels, then the SCRAM users.
fn bootstrap_records(options: &FormatOptions, levels: &Levels) -> Result<Vec<Record>, FormatError> {
    if !options.scram.is_empty() && !levels.metadata_version.has_scram() {
        return Err(FormatError::ScramTooEarly);
    }

    let mut records = Vec::new();
    for (name, feature_level) in levels.finalized() {
        let record = FeatureLevelRecord {
            name,
            feature_level,
        };
        records.push(record.into());
    }

    for text in &options.scram {
        // The 122 random bits of a UUID are sufficient: a salt must be unique for each user, but
        // not secret.
        let credential = Credential::parse(text, Uuid::new_v4().as_bytes())?;
        let record = UserScramCredentialRecord {
            name: credential.user,
            mechanism: credential.mechanism.code(),
            salt: credential.salt.into(),
            stored_key: credential.stored_key.into(),
            server_key: credential.server_key.into(),
            iterations: credential.iterations.try_into().unwrap_or(i32::MAX),
        };
        records.push(record.into());
    }

    Ok(records)
}

/// Writes the files of one directory. It can be repeated after an interruption.
fn format_dir(
    options: &FormatOptions,
    path: &Path,
    kind: DirectoryKind,
    metadata_version: MetadataVersion,
    records: &[Record],
) -> Result<(), FormatError> {
    let io_error = |source| FormatError::Io {
        path: path.to_owned(),
        source,
    };
    fs::create_dir_all(path).map_err(io_error)?;

    let disk = Disk::new(path);
    let now_ms = SystemClock.now_ms();
    let directory_id = directory_id_for(options, kind);

    let bootstrap = Head {
        epoch: 0,
        quorum: None,
        last_contained_log_timestamp: 0,
        metadata_version,
        now_ms,
    };
    write_snapshot(&disk, &path.join(BOOTSTRAP_FILE), &bootstrap, records)?;

    let has_initial_voters = matches!(
        kind,
        DirectoryKind::DynamicMetadata | DirectoryKind::DynamicMetadataVoter
    );
    if has_initial_voters {
        let dir = path.join(format!("{METADATA_TOPIC}-0"));
        fs::create_dir_all(&dir).map_err(io_error)?;
        let quorum = Some(first_quorum(options, directory_id));
        let first = Head {
            quorum,
            last_contained_log_timestamp: now_ms,
            ..bootstrap
        };
        write_snapshot(&disk, &dir.join(FIRST_SNAPSHOT.file_name()), &first, &[])?;
    }

    // Write `meta.properties` last, because a directory that contains it counts as formatted.
    let identity = ClusterIdentity {
        cluster_id: options.cluster_id.clone(),
        node_id: options.node_id,
    };
    let meta = MetaProperties {
        identity,
        directory_id,
    };
    meta.write(&disk)?;
    Ok(())
}

/// Returns a new `directory.id`, unless the initial voters specify the id of this directory.
fn directory_id_for(options: &FormatOptions, kind: DirectoryKind) -> Uuid {
    if kind == DirectoryKind::DynamicMetadataVoter
        && let Some(voter) = options.own_voter()
        && !voter.directory_id.is_nil()
    {
        return voter.directory_id;
    }
    new_directory_id()
}

fn write_snapshot(
    disk: &Disk,
    path: &Path,
    head: &Head,
    records: &[Record],
) -> Result<(), FormatError> {
    // An interrupted write can leave a temporary file that is already read-only.
    disk.remove(&snapshot_file::part_path(path))?;
    Ok(snapshot_file::write(path, head, records.iter().cloned())?)
}

/// Returns the initial voters in the form of a snapshot header.
fn first_quorum(options: &FormatOptions, own_directory_id: Uuid) -> Quorum {
    let voters = options.initial_voters.iter().map(|voter| {
        let is_placeholder = voter.id == options.node_id && voter.directory_id.is_nil();
        let directory_id = if is_placeholder {
            own_directory_id
        } else {
            voter.directory_id
        };
        let endpoint = VoterEndpoint {
            name: options.controller_listener.clone(),
            host: voter.host.clone(),
            port: voter.port,
        };
        Voter {
            id: voter.id,
            directory_id,
            endpoints: vec![endpoint],
            kraft_version_min: 0,
            kraft_version_max: levels::KRAFT_VERSION_MAX,
        }
    });

    Quorum {
        kraft_version: levels::KRAFT_VERSION_MAX,
        voters: voters.collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(root: &Path) -> FormatOptions {
        FormatOptions {
            cluster_id: "O5F6YLiGSuiOGvI8fz-45w".into(),
            node_id: 1,
            log_dirs: vec![root.join("a"), root.join("b")],
            metadata_log_dir: root.join("a"),
            controller_listener: "CONTROLLER".into(),
            is_dynamic_quorum: true,
            initial_voters: vec![InitialVoter {
                id: 1,
                host: "localhost".into(),
                port: 9093,
                directory_id: Uuid::nil(),
            }],
            ..FormatOptions::default()
        }
    }

    #[test]
    fn a_standalone_node_is_the_voter_of_its_own_quorum() {
        let root = tempfile::tempdir().unwrap();
        let formatted = format(&options(root.path())).unwrap();

        let kinds: Vec<DirectoryKind> = formatted
            .directories
            .iter()
            .map(|(_, kind)| *kind)
            .collect();
        assert_eq!(
            kinds,
            [DirectoryKind::Data, DirectoryKind::DynamicMetadataVoter]
        );
        assert_eq!(formatted.release_version, "4.4-IV2");

        let meta = MetaProperties::read(&root.path().join("a"))
            .unwrap()
            .unwrap();
        let first = root
            .path()
            .join("a/__cluster_metadata-0/00000000000000000000-0000000000.checkpoint");
        let quorum = snapshot_file::read(&first).unwrap().quorum.unwrap();
        assert_eq!(quorum.kraft_version, 1);
        assert_eq!(quorum.voters[0].directory_id, meta.directory_id);

        let bootstrap = snapshot_file::read(&root.path().join("b").join(BOOTSTRAP_FILE)).unwrap();
        assert_eq!(bootstrap.records.len(), 6);
    }

    #[test]
    fn formatted_directories_are_unchanged() {
        let root = tempfile::tempdir().unwrap();
        format(&options(root.path())).unwrap();
        let error = format(&options(root.path())).unwrap_err();
        assert!(matches!(error, FormatError::AlreadyFormatted(_)));

        let again = FormatOptions {
            ignore_formatted: true,
            ..options(root.path())
        };
        assert!(format(&again).unwrap().directories.is_empty());

        let other = FormatOptions {
            cluster_id: "other".into(),
            ..again
        };
        assert!(matches!(
            format(&other).unwrap_err(),
            FormatError::OtherCluster { .. }
        ));
    }

    #[test]
    fn invalid_options_write_nothing() {
        let root = tempfile::tempdir().unwrap();
        let base = options(root.path());
        let with = |release: Option<&str>, feature: Option<(&str, i16)>, scram: Option<&str>| {
            FormatOptions {
                release_version: release.map(str::to_owned),
                features: feature
                    .map(|(name, level)| (name.to_owned(), level))
                    .into_iter()
                    .collect(),
                scram: scram.map(str::to_owned).into_iter().collect(),
                ..base.clone()
            }
        };

        let cases = [
            (
                with(Some("3.0"), None, None),
                "Unknown metadata.version '3.0'",
            ),
            (
                with(None, Some(("foo", 1)), None),
                "Unsupported feature: foo",
            ),
            (
                with(None, Some(("group.version", 9)), None),
                "group.version",
            ),
            (
                with(None, Some(("kraft.version", 0)), None),
                "kraft.version",
            ),
            (
                with(Some("3.4"), None, Some("SCRAM-SHA-256=[name=a,password=b]")),
                "3.5-IV2",
            ),
            (with(None, None, Some("SCRAM-SHA-256=[name=a]")), "password"),
        ];

        for (options, text) in cases {
            let error = format(&options).unwrap_err().to_string();
            assert!(error.contains(text), "{error}");
            assert!(!root.path().join("a").exists());
        }
    }
}
