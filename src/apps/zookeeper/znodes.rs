//! A copy of the znodes of a Kafka cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use ottla_config::ClientConfig;
use ottla_config::zookeeper::ZooKeeperSettings;
use ottla_peers::Security;
use ottla_peers::zookeeper::{Znode, ZooKeeper};
use serde::Deserialize;
use serde::de::DeserializeOwned;

pub const BROKERS: &str = "/brokers/ids";
pub const CONSUMERS: &str = "/consumers";
const SESSION_TIMEOUT: Duration = Duration::from_secs(30);
const ROOTS: [&str; 16] = [
    BROKERS,
    CONSUMERS,
    "/admin/delete_topics",
    "/admin/reassign_partitions",
    "/brokers/topics",
    "/cluster/id",
    "/config/brokers",
    "/config/clients",
    "/config/ips",
    "/config/topics",
    "/config/users",
    "/delegation_token/tokens",
    "/kafka-acl",
    "/kafka-acl-extended",
    "/latest_producer_id_block",
    "/migration",
];

#[derive(Default)]
pub struct Znodes {
    /// By their paths below the chroot.
    pub all: BTreeMap<String, Znode>,
    /// Whether a broker has started or stopped while they were read.
    pub have_brokers_changed: bool,
}

impl Znodes {
    /// Reads from the first server that accepts a session.
    pub async fn read(broker: &ClientConfig) -> Result<Self> {
        const INVALID: &str = "invalid settings for ZooKeeper";
        let settings = ZooKeeperSettings::of(broker).context(INVALID)?;
        let (security, mut failures) = (
            Security::open(settings.connection).context(INVALID)?,
            Vec::new(),
        );
        for server in &settings.servers {
            match ZooKeeper::connect(server, &settings.chroot, &security, SESSION_TIMEOUT).await {
                Ok(session) => {
                    let mut znodes = Self::read_from(session)
                        .await
                        .with_context(|| format!("failed to read from ZooKeeper at {server}"))?;
                    // With this setting, Apache Kafka ignores the deletion markers and keeps the
                    // topics.
                    if !broker.flag("delete.topic.enable", true)? {
                        znodes
                            .all
                            .retain(|path, _| !path.starts_with("/admin/delete_topics/"));
                    }
                    return Ok(znodes);
                }
                Err(error) => failures.push(format!("{server}: {error}")),
            }
        }
        bail!("failed to connect to ZooKeeper: {}", failures.join("; "))
    }

    async fn read_from(mut session: ZooKeeper) -> Result<Self> {
        session.sync().await?;
        let (mut all, mut level) = (BTreeMap::new(), Vec::from(ROOTS.map(str::to_owned)));
        while !level.is_empty() {
            let mut parents = Vec::new();
            for (znode, path) in session.data(&level).await?.into_iter().zip(level.drain(..)) {
                let Some(znode) = znode else { continue };
                if znode.has_children {
                    parents.push(path.clone());
                }
                all.insert(path, znode);
            }
            for (names, parent) in session.children(&parents).await?.into_iter().zip(&parents) {
                let paths = names
                    .into_iter()
                    .flatten()
                    .map(|name| format!("{parent}/{name}"));
                // Only the names of these groups are needed.
                if parent == CONSUMERS {
                    all.extend(paths.map(|path| (path, Znode::default())));
                } else {
                    level.extend(paths);
                }
            }
        }
        session.sync().await?;
        let have_brokers_changed =
            session.data(&[BROKERS.to_owned()]).await? != [all.get(BROKERS).cloned()];
        Ok(Self {
            all,
            have_brokers_changed,
        })
    }

    /// Returns the descendants of a znode, with their paths relative to it.
    pub fn below(&self, parent: &str) -> impl Iterator<Item = (&str, &Znode)> + use<'_> {
        let prefix = format!("{parent}/");
        self.all
            .range(prefix.clone()..)
            .map_while(move |(path, znode)| Some((path.strip_prefix(&prefix)?, znode)))
    }

    /// Returns `None` if the znode is missing or empty.
    pub fn get(&self, path: &str) -> Option<&Znode> {
        self.all.get(path).filter(|znode| !znode.data.is_empty())
    }

    pub fn json<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>> {
        self.get(path)
            .map(parse)
            .transpose()
            .with_context(|| path.to_owned())
    }

    pub fn cluster_id(&self) -> Result<String> {
        #[derive(Deserialize)]
        struct Cluster {
            id: String,
        }
        let cluster: Option<Cluster> = self.json("/cluster/id")?;
        Ok(cluster
            .context(
                "ZooKeeper has no Kafka cluster at this path; check the chroot in \
                 zookeeper.connect",
            )?
            .id)
    }
}

/// Parses JSON like Apache Kafka: a byte order mark and the text after the first value are ignored,
/// and the last of equal keys counts.
pub fn parse<T: DeserializeOwned>(znode: &Znode) -> Result<T> {
    parse_with_advice(znode, "Correct this znode with zookeeper-shell.sh")
}

/// Like [`parse`], for ACLs and settings. Only these znodes can be deleted safely if they are
/// invalid.
pub fn parse_deletable<T: DeserializeOwned>(znode: &Znode) -> Result<T> {
    let advice = "Apache Kafka 2.4 and later ignore this znode. Correct or delete it with \
                  zookeeper-shell.sh";
    parse_with_advice(znode, advice)
}

fn parse_with_advice<T: DeserializeOwned>(znode: &Znode, advice: &str) -> Result<T> {
    let data = znode
        .data
        .strip_prefix("\u{feff}".as_bytes())
        .unwrap_or(&znode.data);
    let value = serde_json::Value::deserialize(&mut serde_json::Deserializer::from_slice(data))
        .with_context(|| format!("{advice}; it is not valid JSON"))?;
    serde_json::from_value(value).context("invalid content")
}
