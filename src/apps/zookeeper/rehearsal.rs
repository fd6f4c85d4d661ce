//! `ottla zookeeper rehearse`: imports copies of the log directories into an isolated cluster on
//! this machine, while the real cluster runs.
//!
//! The rehearsal uses the conversion and the import of the real migration. These rules keep it away
//! from the real cluster:
//!
//! - It changes only directories in which the operator has created the file [`REHEARSAL_MARKER`],
//!   and which share no file with another directory.
//! - Its nodes get a new configuration with loopback addresses. Only the settings in
//!   [`KEPT_PREFIXES`] are taken over, so an unknown one cannot name another system.
//! - Its cluster has another id, so its nodes and the real ones reject each other.
//! - A node refuses a marked directory unless its configuration is isolated too.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use ottla_base::ids::{random_id, uuid_to_string};
use ottla_config::{BrokerConfig, ClientConfig, properties};
use ottla_metadata::image::ConfigKind;
use ottla_metadata::records::ConfigRecord;
use ottla_metadata::{Delta, Image, Record};
use ottla_offline::config::{directories, load_for_tool};
use ottla_storage::dirs::{Owner, REHEARSAL_MARKER, lock_holder};
use ottla_storage::disk::Disk;

use crate::export::{Export, Quorum, summary};
use crate::findings::{Findings, abbreviated};
use crate::import::{Import, Stage, import};
use crate::new_config::escape;
use crate::old_broker::{self, OldBroker};
use crate::records::{Conversion, brokers_with_replicas};
use crate::znodes::Znodes;

/// The broker settings that a rehearsal keeps. They decide how logs, groups and transactions are
/// loaded and served.
const KEPT_PREFIXES: [&str; 14] = [
    "auto.create.topics.enable",
    "compression.",
    "default.replication.factor",
    "delete.topic.enable",
    "group.",
    "log.",
    "message.max.bytes",
    "min.insync.replicas",
    "num.partitions",
    "offsets.",
    "producer.id.",
    "transaction.",
    "transactional.",
    "unclean.leader.election.enable",
];
const REMOTE_STORAGE: &str = "remote.storage.enable";
const AUTHORIZER: &str = "authorizer.class.name";
const HOST: &str = "127.0.0.1";
/// First line of a configuration that a rehearsal has created, and may overwrite.
const HEADER: &str = "# A node of a rehearsal. Created by `ottla zookeeper rehearse`.\n";

type Settings = BTreeMap<String, String>;

#[derive(clap::Args)]
pub struct Rehearsal {
    #[command(flatten)]
    old: OldBroker,
    /// The configuration that the check has created for that broker.
    new_config: PathBuf,
    /// Copies of the log directories, of any number of brokers. The command changes them. Each must
    /// contain a file named ottla-rehearsal, which you create.
    #[arg(long, value_name = "DIR", required = true, num_args = 1..)]
    copies: Vec<PathBuf>,
    /// Directory for the configurations of the nodes.
    #[arg(long, value_name = "DIR")]
    output: PathBuf,
    /// Port of the first broker. The other brokers and the controller get the next ones.
    #[arg(long, default_value_t = 19092, value_parser = clap::value_parser!(u16).range(1..60_000))]
    port: u16,
}

impl Rehearsal {
    pub async fn run(&self) -> Result<()> {
        let old = self.old.load()?;
        let znodes = Znodes::read(&old).await?;
        self.prepare(&znodes, &old_broker::secrets(&old))
    }

    /// Converts the znodes, creates the configurations, and imports the copies.
    pub(crate) fn prepare(&self, znodes: &Znodes, secrets: &[String]) -> Result<()> {
        let (real, _) = load_for_tool(Some(&self.new_config))?;
        let mut findings = Findings::default();
        let Conversion {
            cluster_id: real_id,
            image,
            original_epochs,
            ..
        } = Conversion::run(znodes, secrets, self.old.min_leader_epoch, &mut findings)?;

        let copies = self.copies_by_broker(&real, &mut findings);
        let image = isolated(&image, &mut findings)?;
        if findings.problems.is_empty() {
            note_absent_brokers(&image, &copies, &mut findings);
        }
        findings.add_vendor_refusals(&real);
        findings.report()?;

        let nodes = self.write_configs(&copies)?;
        let (_, first) = nodes.first().context("there is no copy")?;
        let metadata_offset = 1;
        let export = Export::new(
            uuid_to_string(random_id()),
            metadata_offset,
            Quorum::of(first),
            &image,
            original_epochs,
        )?;

        // A problem of one broker must not use up the copies of the others.
        let mut findings = Findings::default();
        for (_, config) in &nodes {
            let (epochs, stage) = (&export.original_epochs, Stage::Import(&export));
            let mut own = Findings::default();
            Import::plan(config, &real_id, &image, epochs, stage, &mut own);
            for problem in own.problems {
                findings.problem(format!("broker {}: {problem}", config.node_id));
            }
        }
        if !findings.problems.is_empty() {
            findings.note("a missing partition may be newer than the copy. If so, copy again");
        }
        findings.report()?;

        for (_, config) in &nodes {
            for dir in &config.log_dirs {
                replace_cluster_id(dir, config.node_id, &export.cluster_id)?;
            }
            import(config, &export, &|dir| Disk::new(dir))
                .with_context(|| format!("failed to import broker {}", config.node_id))?;
        }

        println!("imported the copies: {}", summary(&image));
        println!("Start these nodes, and connect to {HOST}:{}:", self.port);
        for (path, _) in &nodes {
            println!("  ottla {}", path.display());
        }
        Ok(())
    }

    /// Returns the valid copies with absolute paths, and adds a problem for each other one.
    fn copies_by_broker(
        &self,
        real: &BrokerConfig,
        findings: &mut Findings,
    ) -> BTreeMap<i32, Vec<PathBuf>> {
        let mut copies: BTreeMap<i32, Vec<PathBuf>> = BTreeMap::new();
        for dir in &self.copies {
            let checked = check_copy(dir, real).with_context(|| dir.display().to_string());
            if let Some((broker, dir)) = findings.ok_or_problem(checked) {
                copies.entry(broker).or_default().push(dir);
            }
        }
        copies
    }

    /// Writes the configuration of each broker, and returns it with its path. The broker with the
    /// lowest id is also the only controller.
    fn write_configs(
        &self,
        copies: &BTreeMap<i32, Vec<PathBuf>>,
    ) -> Result<Vec<(PathBuf, BrokerConfig)>> {
        let common = kept_settings(&self.new_config)?;
        let controller_id = *copies.keys().next().context("there is no copy")?;
        let controller = format!("{HOST}:{}", usize::from(self.port) + copies.len());
        fs::create_dir_all(&self.output)
            .with_context(|| format!("failed to create {}", self.output.display()))?;

        // The nodes of an earlier rehearsal must not be started with the new ones.
        for entry in fs::read_dir(&self.output)? {
            let path = entry?.path();
            if is_from_rehearsal(&path) {
                fs::remove_file(path)?;
            }
        }

        let mut nodes = Vec::new();
        for ((id, dirs), port) in copies.iter().zip(usize::from(self.port)..) {
            let mut roles = "broker".to_owned();
            let mut listeners = format!("PLAINTEXT://{HOST}:{port}");
            if *id == controller_id {
                roles += ",controller";
                listeners += &format!(",CONTROLLER://{controller}");
            }

            let dirs: Vec<_> = dirs.iter().map(|dir| dir.to_string_lossy()).collect();
            let voters = format!("{controller_id}@{controller}");
            let own = [
                ("node.id", id.to_string()),
                ("process.roles", roles),
                ("listeners", listeners),
                ("controller.listener.names", "CONTROLLER".to_owned()),
                ("controller.quorum.voters", voters),
                ("log.dirs", dirs.join(",")),
            ];

            let mut settings = common.clone();
            settings.extend(own.map(|(key, value)| (key.to_owned(), value)));
            let path = self.output.join(format!("{id}.properties"));
            write_config(&path, &settings)?;

            let (config, _) = load_for_tool(Some(&path))?;
            nodes.push((path, config));
        }
        Ok(nodes)
    }
}

/// Checks that `dir` is an unused copy of a log directory. Returns the id of its
/// broker and its absolute path.
fn check_copy(dir: &Path, real: &BrokerConfig) -> Result<(i32, PathBuf)> {
    let dir = dir.canonicalize()?;
    let is_same = |other: &PathBuf| other.canonicalize().is_ok_and(|other| other == dir);
    ensure!(
        !directories(real).iter().any(is_same),
        "this is a log directory of the broker, not a copy"
    );
    let owner = Owner::read(&dir)?.context("not a log directory: it has no meta.properties")?;
    if let Some(process) = lock_holder(&dir) {
        bail!("it is in use by {process}");
    }
    ensure!(
        dir.join(REHEARSAL_MARKER).is_file(),
        "the rehearsal makes this directory useless for the real cluster. If it is a copy, create \
         the file {REHEARSAL_MARKER} in it"
    );
    ensure!(
        !dir.to_string_lossy().contains(','),
        "log.dirs cannot contain a path with a comma"
    );
    check_shares_no_file(&dir)?;

    ensure!(
        owner.is_of_zookeeper,
        "it has already been imported. Make a new copy"
    );

    Ok((owner.node_id, dir))
}

/// Fails for a symbolic or hard link below `dir`, through which a node would change the original.
fn check_shares_no_file(dir: &Path) -> Result<()> {
    for entry in fs::read_dir(dir).with_context(|| dir.display().to_string())? {
        let path = entry?.path();
        let metadata = fs::symlink_metadata(&path)?;
        if metadata.is_dir() {
            check_shares_no_file(&path)?;
            continue;
        }

        ensure!(
            !metadata.is_symlink() && metadata.nlink() == 1,
            "{} is a link, so the rehearsal could change the original. Copy its contents",
            path.display()
        );
    }
    Ok(())
}

/// Writes a `meta.properties` in the format of a broker with ZooKeeper.
fn replace_cluster_id(dir: &Path, broker: i32, cluster_id: &str) -> Result<()> {
    let text = format!("version=0\nbroker.id={broker}\ncluster.id={cluster_id}\n");
    Disk::new(dir).replace(&dir.join("meta.properties"), text.as_bytes())?;
    Ok(())
}

fn is_kept(key: &str) -> bool {
    let names_directories = matches!(key, "log.dir" | "log.dirs");
    !names_directories && KEPT_PREFIXES.iter().any(|prefix| key.starts_with(prefix))
}

/// Returns the metadata without the configs that could refer to other systems.
fn isolated(image: &Image, findings: &mut Findings) -> Result<Image> {
    let is_omitted = |config: &ConfigRecord| {
        if config.resource_type == ConfigKind::Topic.code() {
            let is_disabled = config.value.as_deref() == Some("false");
            config.name == REMOTE_STORAGE && !is_disabled
        } else {
            !is_kept(&config.name)
        }
    };

    let mut isolated = Image::empty();
    let mut omitted = Vec::new();
    for record in image.records() {
        match &record {
            Record::Config(config) if is_omitted(config) => omitted.push(config.name.clone()),
            // The records are not part of a log yet, so they have no real offsets.
            _ => isolated.apply(&record, 0, &mut Delta::default())?,
        }
    }

    omitted.sort();
    omitted.dedup();
    if omitted.iter().any(|key| key == REMOTE_STORAGE) {
        findings.note("the rehearsal has no tiered storage, and serves only the local records");
    }
    if !omitted.is_empty() {
        let keys = abbreviated(&omitted);
        findings.note(format!("the rehearsal omits these dynamic configs: {keys}"));
    }
    Ok(isolated)
}

fn note_absent_brokers(
    image: &Image,
    copies: &BTreeMap<i32, Vec<PathBuf>>,
    findings: &mut Findings,
) {
    let absent: Vec<String> = brokers_with_replicas(image)
        .into_iter()
        .filter(|id| !copies.contains_key(id))
        .map(|id| id.to_string())
        .collect();

    if !absent.is_empty() {
        findings.note(format!(
            "there is no copy of the brokers {}. Their partitions will be under-replicated or \
             offline",
            abbreviated(&absent)
        ));
    }
}

/// Returns the settings that all nodes of the rehearsal take over from the configuration at `path`.
fn kept_settings(path: &Path) -> Result<Settings> {
    let environment = |name: &str| std::env::var(name).ok();
    let resolved = ClientConfig::load(Some(path), &[], &environment)?;
    let text = properties::latin1(&fs::read(path)?);

    let mut settings = Settings::new();
    for entry in properties::parse(&text)? {
        if is_kept(&entry.key)
            && let Some(value) = resolved.get(&entry.key)
        {
            settings.insert(entry.key, value.to_owned());
        }
    }

    // The ACLs can only be listed with an authorizer, but the listeners have no authentication.
    if let Some(class) = resolved.get(AUTHORIZER).filter(|class| !class.is_empty()) {
        settings.insert(AUTHORIZER.to_owned(), class.to_owned());
        settings.insert("super.users".to_owned(), "User:ANONYMOUS".to_owned());
    }
    Ok(settings)
}

fn is_from_rehearsal(path: &Path) -> bool {
    let is_config = path
        .extension()
        .is_some_and(|suffix| suffix == "properties");
    is_config && fs::read(path).is_ok_and(|text| text.starts_with(HEADER.as_bytes()))
}

fn write_config(path: &Path, settings: &Settings) -> Result<()> {
    // A mistaken `--output` must not destroy the configuration of a real node.
    ensure!(
        !path.exists(),
        "{} exists, and is not from a rehearsal. Choose another --output",
        path.display()
    );

    let mut text = HEADER.to_owned();
    for (key, value) in settings {
        let _ = writeln!(text, "{key}={}", escape(value));
    }
    crate::write_private(path, text.as_bytes())
}
