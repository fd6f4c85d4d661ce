//! Reads the znodes of a Kafka cluster into memory, and parses their JSON.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use ottla_config::ClientConfig;
use ottla_config::zookeeper::ZooKeeperSettings;
use ottla_peers::Security;
use ottla_peers::zookeeper::{Znode, ZooKeeper};
use serde::Deserialize;
use serde::de::DeserializeOwned;

/// Parent of the ephemeral znodes of the running brokers.
pub const BROKERS: &str = "/brokers/ids";
/// Parent of the groups of the consumers that use ZooKeeper directly.
pub const CONSUMERS: &str = "/consumers";
const SESSION_TIMEOUT: Duration = Duration::from_secs(30);
/// The znodes that are read, with their descendants.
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

/// A copy of the znodes of a Kafka cluster.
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
        let security = Security::open(settings.connection).context(INVALID)?;

        let mut failures = Vec::new();
        for server in &settings.servers {
            let connected =
                ZooKeeper::connect(server, &settings.chroot, &security, SESSION_TIMEOUT).await;
            let session = match connected {
                Ok(session) => session,
                Err(error) => {
                    failures.push(format!("{server}: {error}"));
                    continue;
                }
            };

            let mut znodes = Self::read_from(session)
                .await
                .with_context(|| format!("failed to read from ZooKeeper at {server}"))?;
            // If deletion is disabled, Apache Kafka ignores the deletion markers and keeps the
            // topics.
            if !broker.flag("delete.topic.enable", true)? {
                znodes
                    .all
                    .retain(|path, _| !path.starts_with("/admin/delete_topics/"));
            }
            return Ok(znodes);
        }

        bail!("failed to connect to ZooKeeper: {}", failures.join("; "))
    }

    /// Reads the trees below [`ROOTS`].
    async fn read_from(mut session: ZooKeeper) -> Result<Self> {
        // The server may be a follower that lags behind the leader of the ensemble.
        session.sync().await?;

        let mut all = BTreeMap::new();
        let mut level = Vec::from(ROOTS.map(str::to_owned));
        while !level.is_empty() {
            level = read_level(&mut session, level, &mut all).await?;
        }

        // ZooKeeper has no consistent read of a tree. If a broker has started and stopped during
        // the read, it may have changed znodes that were already copied. Each registration changes
        // the version of the children of `/brokers/ids`, so reading that znode again reveals such a
        // broker.
        session.sync().await?;
        let brokers_now = session.data(&[BROKERS.to_owned()]).await?;
        let have_brokers_changed = brokers_now != [all.get(BROKERS).cloned()];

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

    /// Parses the znode at `path`. Returns `None` if it is missing or empty.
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
        let cluster = cluster.context(
            "ZooKeeper has no Kafka cluster at this path; check the chroot in \
     zookeeper.connect",
        )?;
        Ok(cluster.id)
    }
}

/// Adds the znodes at `paths` to `all`, and returns the paths of the children that remain to be
/// read.
async fn read_level(
    session: &mut ZooKeeper,
    paths: Vec<String>,
    all: &mut BTreeMap<String, Znode>,
) -> Result<Vec<String>> {
    let znodes = session.data(&paths).await?;
    let mut parents = Vec::new();
    for (znode, path) in znodes.into_iter().zip(paths) {
        // A root may never have been created, and a child may have been deleted since it was
        // listed.
        let Some(znode) = znode else { continue };
        if znode.has_children {
            parents.push(path.clone());
        }
        all.insert(path, znode);
    }

    let children = session.children(&parents).await?;
    let mut next_level = Vec::new();
    for (names, parent) in children.into_iter().zip(&parents) {
        let child_paths = names
            .into_iter()
            .flatten()
            .map(|name| format!("{parent}/{name}"));
        if parent == CONSUMERS {
            // Only the names of these groups are needed.
            all.extend(child_paths.map(|path| (path, Znode::default())));
        } else {
            next_level.extend(child_paths);
        }
    }
    Ok(next_level)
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

    // Unlike `serde_json::from_slice`, this accepts trailing text. The detour through a `Value`
    // removes duplicate keys.
    let mut deserializer = serde_json::Deserializer::from_slice(data);
    let value = serde_json::Value::deserialize(&mut deserializer)
        .with_context(|| format!("{advice}; it is not valid JSON"))?;
    serde_json::from_value(value).context("invalid content")
}
