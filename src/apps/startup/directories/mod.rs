//! Log directories at startup: checks whether they are formatted, and formats the directories of a
//! new node if that is safe.
//!
//! The danger is a disk that is not mounted. Its empty mount point looks like the directory of a
//! new node, and formatting it would start the node without its data. So the node formats only if
//! all directories are unused, and if it either cannot belong to an existing cluster or is a
//! container that the images of Apache Kafka would format too. Otherwise it fails with the command
//! to run.
//!
//! A directory is *formatted* if it has a `meta.properties`. Nodes keep a copy of that file next to
//! it, from which an operator can restore it.
//!
//! [`plan_format`] distinguishes three cases:
//!
//! - All readable directories are formatted. The node starts with them, and treats an unreadable
//!   directory as a failed disk.
//! - No directory is formatted. The node formats all of them under the conditions above.
//! - Only some are formatted. If an earlier start was interrupted while it formatted them, the node
//!   completes that format. Otherwise it fails, because a disk may not be mounted.

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow, ensure};
use ottla_base::ids::uuid_to_string;
use ottla_config::{BrokerConfig, SettingError, Settings as _, keys};
use ottla_kraft::format::is_from_formatting;
use ottla_offline::format::FormatArguments;
use ottla_offline::{config, format};
use ottla_storage::dirs::{MetaProperties, Owner};
use ottla_storage::names::{FileKind, file_name};
use tracing::{info, warn};

use super::container::{Container, claim};

/// Advice for a controller in a container whose variables do not define its quorum.
const QUORUM_ADVICE: &str = "Name all controllers in KAFKA_CONTROLLER_QUORUM_VOTERS. For a dynamic \
                             quorum, set STORAGE_FORMAT_ARGS to --standalone on the first \
                             controller of a new cluster, and to --no-initial-controllers on the \
                             others";

/// Source of the node's configuration.
#[derive(Clone, Copy)]
pub(super) enum ConfigSource<'a> {
    /// The node has no settings that describe a cluster, and uses its defaults.
    Nothing,
    File(&'a Path),
    /// Environment variables of a container.
    Variables(&'a Container),
}

impl<'a> ConfigSource<'a> {
    fn is_configured(self) -> bool {
        !matches!(self, Self::Nothing)
    }

    pub fn container(self) -> Option<&'a Container> {
        match self {
            Self::Variables(container) => Some(container),
            Self::Nothing | Self::File(_) => None,
        }
    }
}

/// What startup has to do with the log directories.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum FormatPlan {
    AlreadyFormatted,
    Format { cluster_id: String },
}

/// Formats the log directories of a new node, as [`plan_format`] decides.
pub(super) fn prepare_directories(config: &BrokerConfig, source: ConfigSource<'_>) -> Result<()> {
    let FormatPlan::Format { cluster_id } = plan_format(config, source)? else {
        return Ok(());
    };

    // Formatting creates the missing directories, so find the existing ones first.
    let mut existing = config::directories(config);
    existing.retain(|dir| dir.exists());

    let arguments = match source.container() {
        Some(container) => &container.format,
        None => &FormatArguments::default(),
    };
    let formatted = format::format_new(config, cluster_id, arguments)?;

    for (directory, _) in &formatted.directories {
        // An existing empty directory may be the mount point of a disk that is not mounted.
        let may_lack_its_disk = source.is_configured() && existing.contains(directory);
        let directory = directory.display();
        if may_lack_its_disk {
            warn!(
                %directory,
                "formatted an empty log directory. If it should contain data, stop the node and \
                 mount its disk"
            )
        } else {
            info!(%directory, "created the log directory")
        }
    }

    Ok(())
}

/// Decides whether startup formats the log directories. Fails if the node can neither use them nor
/// format them safely (decision 1). Writes nothing.
pub(super) fn plan_format(config: &BrokerConfig, source: ConfigSource<'_>) -> Result<FormatPlan> {
    let directories = config::directories(config);

    // A container that is configured for ZooKeeper may start only as a single new broker. It
    // *claims* the ZooKeeper to exclude other brokers, and records the result in a marker file.
    if let Some(container) = source.container()
        && container.zookeeper.is_some()
    {
        claim::check_node(config)?;
    }

    // A log directory that is a regular file is a mistake in the configuration of a new node. A
    // formatted node treats it as a failed disk instead, as in Apache Kafka.
    if !is_formatted(&config.metadata_log_dir)
        && let Some(file) = directories.iter().find(|dir| dir.exists() && !dir.is_dir())
    {
        return Err(not_a_directory_error(config, file).into());
    }
    check_meta_properties_not_lost(&config.metadata_log_dir)?;

    match directories.iter().find(|dir| is_formatted(dir)) {
        Some(formatted_dir) => plan_for_formatted_node(config, source, &directories, formatted_dir),
        None => plan_for_new_node(config, source, &directories),
    }
}

/// Returns the plan for a node of which at least `formatted_dir` is formatted. The others must be
/// formatted too, unless their disks have failed or formatting was interrupted.
fn plan_for_formatted_node(
    config: &BrokerConfig,
    source: ConfigSource<'_>,
    directories: &[PathBuf],
    formatted_dir: &Path,
) -> Result<FormatPlan> {
    for dir in directories {
        check_cluster_id(dir, source)?;
    }

    // Complete an interrupted format, if this node is allowed to format itself.
    if check_may_format(config, source).is_ok()
        && let Some(cluster_id) = cluster_id_of_interrupted_format(config, formatted_dir)
    {
        return Ok(FormatPlan::Format { cluster_id });
    }

    // An unreadable directory is a failed disk. It does not prevent startup, because the other
    // directories are still served.
    for dir in directories {
        if !is_formatted(dir) && is_readable_or_missing(dir) {
            return Err(partly_formatted_error(config, formatted_dir, dir, source));
        }
    }
    Ok(FormatPlan::AlreadyFormatted)
}

/// Returns the plan for a node without a formatted directory.
fn plan_for_new_node(
    config: &BrokerConfig,
    source: ConfigSource<'_>,
    directories: &[PathBuf],
) -> Result<FormatPlan> {
    check_may_format(config, source)?;

    if may_include_failed_disk(directories) {
        return Err(not_empty_error(directories, source));
    }
    for dir in directories {
        // The directories of a node without a configuration may contain unrelated files.
        let is_unused = if source.is_configured() {
            has_only_format_files(dir)
        } else {
            !has_logs(dir)
        };
        if !is_unused {
            return Err(not_empty_error(directories, source));
        }
    }

    let cluster_id = match configured_cluster_id(source) {
        Some(id) => id.to_owned(),
        None => uuid_to_string(ottla_base::ids::random_id()),
    };
    Ok(FormatPlan::Format { cluster_id })
}

/// Fails if the node must not format its directories itself, because it may belong to an existing
/// cluster.
///
/// Quorum settings that list only this node do not prove that it is the only node: other brokers
/// and controllers may have joined later.
fn check_may_format(config: &BrokerConfig, source: ConfigSource<'_>) -> Result<()> {
    // A controller without quorum settings that listens only on loopback addresses is a cluster of
    // its own.
    let has_quorum_settings =
        !config.voters.is_empty() || config.is_set("controller.quorum.bootstrap.servers");
    let is_local = config
        .listeners
        .controller()
        .all(|listener| is_loopback(&listener.host));
    if config.is_controller && !has_quorum_settings && is_local {
        return Ok(());
    }

    let Some(container) = source.container() else {
        return Err(existing_cluster_error(&format_advice(config, source)));
    };

    // The images of Apache Kafka, Confluent and Bitnami format a container automatically, and
    // Compose files rely on that. But the settings must say whether a controller starts a quorum or
    // joins one.
    if config.is_controller && config.voters.is_empty() && !container.format.has_quorum_option() {
        return Err(existing_cluster_error(QUORUM_ADVICE));
    }

    // All nodes need the same cluster id, so only a sole voter may generate it.
    let is_only_voter =
        config.is_controller && (config.voters.len() == 1 || container.format.standalone);
    if !is_only_voter && container.cluster_id.is_none() {
        return Err(existing_cluster_error(
            "Set the variable CLUSTER_ID, the same on each node",
        ));
    }

    Ok(())
}

fn is_loopback(host: &str) -> bool {
    host == "localhost"
        || host
            .parse::<IpAddr>()
            .is_ok_and(|address| address.is_loopback())
}

/// Returns the cluster id of `formatted_dir`, if formatting has stopped before the last directory
/// and no node has run since.
fn cluster_id_of_interrupted_format(config: &BrokerConfig, formatted_dir: &Path) -> Option<String> {
    // The metadata log directory is formatted last, so the format was complete if it is formatted.
    if is_formatted(&config.metadata_log_dir) {
        return None;
    }

    // An unmounted disk of the metadata log looks the same as an interrupted format. Only the data
    // directories tell the two cases apart, because a broker that has run has left files there. A
    // dedicated controller may never write to them, so for it the case cannot be decided.
    if !config.is_broker {
        return None;
    }
    let directories = config::directories(config);
    if may_include_failed_disk(&directories) {
        return None;
    }
    if !directories.iter().all(|dir| has_only_format_files(dir)) {
        return None;
    }

    let Ok(Some(owner)) = Owner::read(formatted_dir) else {
        return None;
    };
    let Ok(Some(meta)) = MetaProperties::read(formatted_dir) else {
        return None;
    };
    let belongs_to_node = owner.node_id == config.node_id && !owner.is_of_zookeeper;
    belongs_to_node.then_some(meta.identity.cluster_id)
}

/// Fails if a node has used the metadata log in `dir`, but `meta.properties` is missing. Formatting
/// would give a controller a new directory id, with which it cannot vote.
fn check_meta_properties_not_lost(dir: &Path) -> Result<()> {
    ensure!(
        is_formatted(dir) || !dir.join("__cluster_metadata-0/quorum-state").exists(),
        "No `meta.properties` found in {}, but the directory contains logs. Write the file again: \
         {}",
        dir.display(),
        MetaProperties::REQUIRED_KEYS
    );
    Ok(())
}

/// Fails if a formatted directory has a different cluster id than the one that the container's
/// environment specifies.
fn check_cluster_id(dir: &Path, source: ConfigSource<'_>) -> Result<()> {
    let Some(expected) = configured_cluster_id(source) else {
        return Ok(());
    };
    // The broker reports an invalid file later.
    let Ok(Some(meta)) = MetaProperties::read(dir) else {
        return Ok(());
    };

    let found = meta.identity.cluster_id;
    ensure!(
        found == expected,
        "CLUSTER_ID is {expected}, but {} belongs to cluster {found} (meta.properties). Set \
         CLUSTER_ID to {found}, or mount the volume of cluster {expected}",
        dir.display()
    );
    Ok(())
}

/// Returns the cluster id that the variables of the container specify.
fn configured_cluster_id(source: ConfigSource<'_>) -> Option<&str> {
    source.container()?.cluster_id.as_deref()
}

fn is_formatted(dir: &Path) -> bool {
    dir.join("meta.properties").exists()
}

fn is_readable_or_missing(dir: &Path) -> bool {
    match std::fs::read_dir(dir) {
        Ok(_) => true,
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}

/// Returns whether one of several directories is unreadable, and so may be a failed disk that holds
/// data. A single unreadable directory does not count, because formatting it reports the error.
fn may_include_failed_disk(directories: &[PathBuf]) -> bool {
    directories.len() > 1 && directories.iter().any(|dir| !is_readable_or_missing(dir))
}

/// Returns whether a subdirectory contains a log segment.
fn has_logs(dir: &Path) -> bool {
    let entries = |dir: &Path| {
        dir.read_dir()
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path())
    };

    let mut files = entries(dir).flat_map(|partition| entries(&partition));
    files.any(|file| matches!(FileKind::parse(file_name(&file)), Some((FileKind::Log, _))))
}

/// Returns whether the directory is empty, apart from the files of a new file system and the
/// markers of a ZooKeeper claim.
pub(super) fn is_empty(dir: &Path) -> bool {
    is_empty_except(dir, |_| false)
}

/// Like [`is_empty`], but also allows the files that an interrupted format leaves behind.
fn has_only_format_files(dir: &Path) -> bool {
    is_empty_except(dir, is_from_formatting)
}

fn is_empty_except(dir: &Path, is_allowed: fn(&Path) -> bool) -> bool {
    const IGNORED: [&str; 3] = ["lost+found", claim::GRANTED_FILE, claim::REFUSED_FILE];
    let is_ignored =
        |path: &Path| IGNORED.iter().any(|name| path.ends_with(name)) || is_allowed(path);

    match std::fs::read_dir(dir) {
        Ok(mut entries) => entries.all(|entry| entry.is_ok_and(|entry| is_ignored(&entry.path()))),
        // A missing directory counts as empty. So does an unreadable one: formatting it fails and
        // reports the reason.
        Err(error) => matches!(
            error.kind(),
            io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied
        ),
    }
}

/// Returns the error for a log directory that is a file, with the setting that names it.
fn not_a_directory_error(config: &BrokerConfig, path: &Path) -> SettingError {
    let is_path = |dir: &String| Path::new(dir) == path;
    let key = if config.get(keys::LOG_DIRS).iter().any(is_path) {
        keys::LOG_DIRS.name()
    } else if config.get(keys::LOG_DIR).iter().any(is_path) {
        keys::LOG_DIR.name()
    } else if config.get(keys::METADATA_LOG_DIR).iter().any(is_path) {
        keys::METADATA_LOG_DIR.name()
    } else {
        // No setting has the path literally, so name the usual one.
        keys::LOG_DIRS.name()
    };

    let why = format!("{} is a file, not a directory", path.display());
    config.locate(SettingError::new(key, why))
}

/// Returns the error for a new node that must not format itself.
fn existing_cluster_error(advice: &str) -> anyhow::Error {
    anyhow!(
        "No `meta.properties` found in the log dirs, and this node may belong to an existing \
         cluster: is a disk not mounted? {advice}"
    )
}

/// Explains how to format the directories of a node that may belong to an existing cluster.
fn format_advice(config: &BrokerConfig, source: ConfigSource<'_>) -> String {
    let command = format_command(source, "--cluster-id ID");
    let voters = if config.is_controller && config.voters.is_empty() {
        ". Add --no-initial-controllers to join a cluster, or --standalone to create one"
    } else {
        ""
    };

    format!(
        "To format a new disk: {command}, with the id that kafka-cluster.sh cluster-id prints or, \
         for a new cluster, the same id from ottla random-uuid on each node{voters}"
    )
}

/// Returns the error for directories that are not formatted, but contain files.
fn not_empty_error(directories: &[PathBuf], source: ConfigSource<'_>) -> anyhow::Error {
    let dirs: Vec<String> = directories
        .iter()
        .map(|dir| dir.display().to_string())
        .collect();

    anyhow!(
        "No `meta.properties` found in {}, and the directories are not empty. If these are the \
         directories of a new node, format them first: {}",
        dirs.join(", "),
        format_command(source, "--cluster-id $(ottla random-uuid) --standalone")
    )
}

/// Returns the error for a node with both formatted and unformatted directories. If a disk is not
/// mounted, formatting its mount point would replicate the data again from other nodes, or lose it.
fn partly_formatted_error(
    config: &BrokerConfig,
    formatted: &Path,
    missing: &Path,
    source: ConfigSource<'_>,
) -> anyhow::Error {
    let meta = MetaProperties::read(formatted).ok().flatten();
    let cluster_id = meta.map_or("ID".to_owned(), |meta| meta.identity.cluster_id);
    let quorum_option = if config.is_controller && config.voters.is_empty() {
        " --no-initial-controllers"
    } else {
        ""
    };
    let arguments = format!("--cluster-id {cluster_id} --ignore-formatted{quorum_option}");

    anyhow!(
        "No `meta.properties` found in {}, but in {}: is a disk not mounted? If it is a new disk, \
         format it: {}",
        missing.display(),
        formatted.display(),
        format_command(source, &arguments)
    )
}

/// Returns the `ottla format` command line for this node. The command needs a configuration file,
/// so a placeholder name is used if the node has none.
fn format_command(source: ConfigSource<'_>, arguments: &str) -> String {
    let file = match source {
        ConfigSource::File(file) => file,
        ConfigSource::Nothing | ConfigSource::Variables(_) => Path::new("server.properties"),
    };
    let command = format!("ottla format --config {} {arguments}", file.display());

    match source {
        ConfigSource::File(_) => command,
        ConfigSource::Nothing => {
            format!("{command} (with the settings of this node in server.properties)")
        }
        ConfigSource::Variables(_) => format!(
            "{command} (in a container with the same volumes and a mounted server.properties that \
             has the settings of this node)"
        ),
    }
}

#[cfg(test)]
mod interruption_tests;

#[cfg(test)]
mod tests {
    use super::*;

    fn load(settings: &[(&str, &str)]) -> BrokerConfig {
        let own = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
        config::load(None, &settings.iter().map(own).collect::<Vec<_>>()).expect("a configuration")
    }

    fn variables(cluster_id: Option<&str>) -> ConfigSource<'static> {
        let mut container = Box::<Container>::default();
        container.cluster_id = cluster_id.map(str::to_owned);
        ConfigSource::Variables(Box::leak(container))
    }

    /// Returns the error message for directories that must not be formatted.
    fn error(config: &BrokerConfig, source: ConfigSource<'_>) -> String {
        let error = prepare_directories(config, source).expect_err("a refusal");
        error.to_string()
    }

    #[test]
    fn only_empty_directories_are_formatted_automatically() {
        let root = tempfile::tempdir().expect("a directory");
        let config = load(&[("log.dirs", &root.path().display().to_string())]);
        let file = ConfigSource::File(Path::new("server.properties"));

        std::fs::write(root.path().join("a file"), "").expect("a file");
        let refusal = error(&config, file);
        assert!(
            refusal.contains("ottla format --config server.properties"),
            "{refusal}"
        );
        assert!(!root.path().join("meta.properties").exists());

        std::fs::remove_file(root.path().join("a file")).expect("it was there");
        std::fs::create_dir(root.path().join("lost+found")).expect("a directory");
        prepare_directories(&config, file).expect("formatted");
        assert!(root.path().join("meta.properties").exists());

        prepare_directories(&config, file).expect("formatted before");
        prepare_directories(&config, ConfigSource::Nothing).expect("formatted before");
    }

    #[test]
    fn single_nodes_can_have_other_ports() {
        let root = tempfile::tempdir().expect("a directory");
        let config = load(&[
            ("log.dirs", &root.path().display().to_string()),
            (
                "listeners",
                "PLAINTEXT://localhost:19092,CONTROLLER://localhost:19093",
            ),
        ]);

        let file = ConfigSource::File(Path::new("server.properties"));
        prepare_directories(&config, file).expect("formatted");
    }

    #[test]
    fn nodes_that_others_may_have_joined_are_not_formatted() {
        let root = tempfile::tempdir().expect("a directory");
        let dirs = root.path().display().to_string();
        let file = ConfigSource::File(Path::new("server.properties"));
        let all = [
            ConfigSource::Nothing,
            file,
            variables(None),
            variables(Some("id")),
        ];

        for (setting, sources) in [
            (
                ("controller.quorum.bootstrap.servers", "localhost:9093"),
                &all[..],
            ),
            (
                ("listeners", "PLAINTEXT://:9092,CONTROLLER://:9093"),
                &all[..],
            ),
            (
                ("controller.quorum.voters", "1@localhost:9093,2@b:9093"),
                &all[..3],
            ),
            (("controller.quorum.voters", "1@localhost:9093"), &all[..2]),
        ] {
            let config = load(&[("log.dirs", &dirs), setting]);
            for source in sources {
                let refusal = error(&config, *source);
                assert!(
                    refusal.contains("may belong to an existing cluster"),
                    "{refusal}"
                );
            }
        }

        assert!(is_empty(root.path()));

        // A compose file for Bitnami's image has no cluster id.
        let only_voter = load(&[
            ("log.dirs", &dirs),
            ("controller.quorum.voters", "1@localhost:9093"),
        ]);
        prepare_directories(&only_voter, variables(None)).expect("formatted");
    }

    #[test]
    fn a_directory_with_logs_is_never_formatted() {
        let root = tempfile::tempdir().expect("a directory");
        let config = load(&[("log.dirs", &root.path().display().to_string())]);
        std::fs::create_dir(root.path().join("t-0")).expect("a directory");
        std::fs::write(root.path().join("t-0/00000000000000000000.log"), "").expect("a file");

        let refusal = error(&config, ConfigSource::Nothing);
        assert!(
            refusal.contains("the directories are not empty"),
            "{refusal}"
        );
    }

    #[test]
    fn unmounted_disks_are_not_formatted() {
        let root = tempfile::tempdir().expect("a directory");
        let old = root.path().join("old");
        let new = root.path().join("new");
        let file = ConfigSource::File(Path::new("server.properties"));
        prepare_directories(&load(&[("log.dirs", &old.display().to_string())]), file)
            .expect("formatted");
        let id = MetaProperties::read(&old)
            .expect("read")
            .expect("there")
            .identity
            .cluster_id;

        std::fs::create_dir(&new).expect("created");
        let both = load(&[("log.dirs", &format!("{},{}", old.display(), new.display()))]);

        let refusal = error(&both, file);
        assert!(refusal.contains("is a disk not mounted?"), "{refusal}");
        assert!(
            refusal.contains(&format!("--cluster-id {id} ")),
            "{refusal}"
        );
        assert!(!new.join("meta.properties").exists());
    }

    #[test]
    fn errors_contain_the_cluster_id() {
        let root = tempfile::tempdir().expect("a directory");
        let dirs = root.path().join("data").display().to_string();
        let voters = "1@a:9093,2@b:9093";

        let static_voters = load(&[("log.dirs", &dirs), ("controller.quorum.voters", voters)]);
        let refusal = error(&static_voters, variables(None));
        assert!(refusal.contains("CLUSTER_ID"), "{refusal}");

        let others = load(&[
            ("log.dirs", &dirs),
            ("controller.quorum.bootstrap.servers", "a:9093,b:9093"),
        ]);
        // A single bootstrap controller on another host is also rejected, because three nodes with
        // this setting would otherwise form three clusters.
        let other = load(&[
            ("log.dirs", &dirs),
            ("controller.quorum.bootstrap.servers", "a:9093"),
        ]);

        let source = variables(Some("id-from-a-variable"));
        for others in [others, other] {
            let refusal = error(&others, source);
            assert!(
                refusal.contains("KAFKA_CONTROLLER_QUORUM_VOTERS"),
                "{refusal}"
            );
        }

        prepare_directories(&static_voters, source).expect("formatted");
        let meta = MetaProperties::read(Path::new(&dirs))
            .expect("read")
            .expect("there");
        assert_eq!(meta.identity.cluster_id, "id-from-a-variable");
    }

    #[test]
    fn a_file_is_no_log_directory() {
        let root = tempfile::tempdir().expect("a directory");
        let path = root.path().join("data");
        std::fs::write(&path, "").expect("a file");
        let config = load(&[("log.dirs", &path.display().to_string())]);

        let refusal = error(&config, ConfigSource::Nothing);
        assert!(refusal.contains("log.dirs: "), "{refusal}");
        assert!(
            refusal.contains("data is a file, not a directory"),
            "{refusal}"
        );
    }

    #[test]
    fn a_volume_of_another_cluster_is_refused() {
        let root = tempfile::tempdir().expect("a directory");
        let config = load(&[("log.dirs", &root.path().display().to_string())]);

        prepare_directories(&config, variables(Some("first"))).expect("formatted");
        prepare_directories(&config, variables(Some("first"))).expect("the same cluster");

        let refusal = error(&config, variables(Some("second")));
        assert!(
            refusal.contains("CLUSTER_ID is second")
                && refusal.contains("belongs to cluster first"),
            "{refusal}"
        );
    }

    #[test]
    fn an_invalid_file_is_not_taken_for_that_of_another_cluster() {
        let root = tempfile::tempdir().expect("a directory");
        let config = load(&[("log.dirs", &root.path().display().to_string())]);
        let source = variables(Some("first"));
        let path = root.path().join("meta.properties");

        prepare_directories(&config, source).expect("formatted");

        let text = std::fs::read_to_string(&path).expect("a file");
        std::fs::write(&path, text.replace("cluster.id", "cluster.ie")).expect("a file");

        assert_eq!(
            plan_format(&config, source).expect("the same cluster"),
            FormatPlan::AlreadyFormatted
        );
    }

    #[test]
    fn a_container_has_to_mount_the_file_that_formats_it() {
        let root = tempfile::tempdir().expect("a directory");
        std::fs::write(root.path().join("a file"), "").expect("a file");
        let config = load(&[("log.dirs", &root.path().display().to_string())]);

        let refusal = error(&config, variables(None));
        assert!(refusal.contains("a mounted server.properties"), "{refusal}");
    }
}
