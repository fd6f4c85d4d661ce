//! `ottla zookeeper`: converts a stopped cluster of Apache Kafka 2.4 to 3.9 from ZooKeeper to KRaft
//! (decision 46).
//!
//! The conversion has three commands. `check` and `export` read ZooKeeper (module `znodes`) and
//! convert its contents to metadata records (`records`). `check` also creates the configuration of
//! a node for KRaft (`new_config`). `import` writes the topic ids, `meta.properties` and the
//! exported metadata into the log directories of the node. `rehearse` runs the export and the
//! import on copies of the directories.

mod check;
mod export;
mod findings;
mod import;
mod new_config;
mod old_broker;
mod partition_dirs;
mod passwords;
mod records;
mod rehearsal;
#[cfg(test)]
mod tests;
mod znodes;

use std::io::Write as _;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context as _, Result};

pub use self::new_config::{DEFAULT_PROTOCOL_MAP, OLD_AUTHORIZERS};

pub const EXAMPLES: &str = concat!(
    "Run each command as the user of the broker, and with its KAFKA_OPTS. ",
    "docs/operating/zookeeper.md has the details.\n",
    "\n",
    "  1. On each broker, while it runs:  ",
    "ottla zookeeper check server.properties --output kraft.properties\n",
    "  2. Stop all brokers. On one:       ",
    "ottla zookeeper export server.properties kraft.properties --output cluster.export\n",
    "  3. On each node:                   ",
    "ottla zookeeper import cluster.export kraft.properties\n",
    "  4. On each node:                   ",
    "ottla kraft.properties\n",
    "\n",
    "There is no way back to ZooKeeper after step 4, so try the import on copies after step 1:\n",
    "  ottla zookeeper rehearse server.properties kraft.properties --copies DIR... --output DIR",
);

#[derive(clap::Subcommand)]
pub enum Command {
    /// List the obstacles while the cluster runs, and create the configuration of this node for
    /// KRaft.
    Check(check::Check),
    /// Import copies of the log directories into an isolated cluster on this machine, while the
    /// real one runs.
    Rehearse(rehearsal::Rehearsal),
    /// Save the metadata of the stopped cluster in a file. ZooKeeper is only read.
    Export(export::ExportOptions),
    /// Convert the log directories of this node. It can be repeated, and undone until the first
    /// start.
    Import(import::ImportOptions),
}

impl Command {
    pub fn run(&self) -> ExitCode {
        match self.try_run() {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                eprintln!("{}", describe_error(&error));
                ExitCode::FAILURE
            }
        }
    }

    fn try_run(&self) -> Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;

        match self {
            Self::Check(check) => runtime.block_on(check.run()),
            Self::Rehearse(rehearsal) => runtime.block_on(rehearsal.run()),
            Self::Export(export) => runtime.block_on(export.run()),
            Self::Import(import) => import.run(),
        }
    }
}

/// Joins the messages of an error and its causes. Skips a cause that the previous message already
/// ends with.
fn describe_error(error: &anyhow::Error) -> String {
    let mut text = "error".to_owned();
    for cause in error.chain().map(ToString::to_string) {
        if !text.ends_with(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}

/// Replaces a file atomically. Only its owner can read it, because it may contain passwords.
fn write_private(path: &Path, bytes: &[u8]) -> Result<()> {
    let write = || {
        let mut file = tempfile::NamedTempFile::new_in(path.parent().unwrap_or(path))?;
        file.write_all(bytes)?;
        file.as_file().sync_all()?;
        file.persist(path)?;
        anyhow::Ok(())
    };

    write().with_context(|| format!("failed to write {}", path.display()))
}
