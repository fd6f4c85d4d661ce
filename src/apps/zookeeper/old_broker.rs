//! The configuration of a broker that uses ZooKeeper.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use ottla_config::ClientConfig;
use ottla_offline::config::parse_override;
use ottla_storage::dirs::Owner;

#[derive(clap::Args)]
pub struct OldBroker {
    /// The server.properties of this broker, with zookeeper.connect.
    #[arg(id = "OLD_CONFIG")]
    pub path: PathBuf,
    /// Override a setting from that file.
    #[arg(long = "override", value_name = "KEY=VALUE", value_parser = parse_override)]
    pub overrides: Vec<(String, String)>,
    /// Start all partitions at least in this leader epoch. The check says if that is necessary.
    #[arg(
        long,
        value_name = "EPOCH",
        default_value_t = 0,
        value_parser = clap::value_parser!(i32).range(0..=1_000_000_000)
    )]
    pub min_leader_epoch: i32,
}

impl OldBroker {
    /// Returns the settings with resolved references, and without any validation.
    pub fn load(&self) -> Result<ClientConfig> {
        let environment = |name: &str| std::env::var(name).ok();
        let config = ClientConfig::load(Some(&self.path), &self.overrides, &environment)?;
        Ok(config)
    }
}

/// Returns the secrets with which the broker may have encoded its dynamic passwords.
pub fn secrets(broker: &ClientConfig) -> Vec<String> {
    ["password.encoder.secret", "password.encoder.old.secret"]
        .into_iter()
        .filter_map(|key| broker.get(key))
        .map(|secret| secret.trim().to_owned())
        .collect()
}

/// Returns the id in the first log directory, because a generated id is not in the configuration.
pub fn id(broker: &ClientConfig) -> Result<i32> {
    let dirs = broker
        .get("log.dirs")
        .or(broker.get("log.dir"))
        .unwrap_or("/tmp/kafka-logs");
    let dir = dirs.split(',').next().unwrap_or(dirs).trim();

    let owner = Owner::read(Path::new(dir))
        .context("the import needs the log directories of Apache Kafka 2.4 or later")?;
    let Some(owner) = owner else {
        bail!("{dir} has no meta.properties. Run this command on the machine of the broker");
    };
    Ok(owner.node_id)
}
