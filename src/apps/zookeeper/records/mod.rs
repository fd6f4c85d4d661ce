//! Converts znodes to metadata records. The same znodes always give the same records, including the
//! generated ids.
//!
//! This is the core of converting a cluster from ZooKeeper to KRaft. The *export* saves the
//! resulting `Image` in a file, and the *import* writes that file into the log directories of each
//! node. Obstacles are collected in `Findings`, so that one run reports all of them: a *problem*
//! fails the command, and a *note* only informs.

mod configs;
mod security;
mod topics;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result};
use ottla_base::Uuid;
use ottla_base::ids::id_without_dash;
use ottla_metadata::features::METADATA_VERSION;
use ottla_metadata::records::{FeatureLevelRecord, ProducerIdsRecord};
use ottla_metadata::{Delta, Image, MetadataVersion, Record};
use ottla_peers::zookeeper::Znode;
use serde::Deserialize;
use sha2::{Digest as _, Sha256};

pub use self::configs::{ConfigZnode, LISTENER_KEYS, UNCLEAN_ELECTION, UNCLEAN_ELECTION_RISK};
use crate::findings::{Findings, abbreviated};
use crate::znodes::{CONSUMERS, Znodes};

/// Metadata version of the imported cluster: 3.9-IV0, so that Apache Kafka 3.9 and 4 can take over.
pub const VERSION: MetadataVersion = MetadataVersion(21);

/// The leader epochs that partitions would have without `--min-leader-epoch`, by `topic-partition`.
/// Contains only the partitions whose epoch that option has raised.
///
/// The import compares each log with the original epoch, because the raised epoch would hide that
/// the old cluster has run after the export.
pub type OriginalEpochs = BTreeMap<String, i32>;

/// The state of a conversion. The public fields are its result.
pub struct Conversion<'a> {
    pub cluster_id: String,
    pub image: Image,
    pub original_epochs: OriginalEpochs,
    /// The brokers with a password that none of the secrets decodes. It is missing from the image.
    pub undecoded: BTreeSet<i32>,

    znodes: &'a Znodes,
    secrets: &'a [String],
    min_leader_epoch: i32,
    findings: &'a mut Findings,
}

impl<'a> Conversion<'a> {
    /// Converts all znodes. The image is incomplete if a problem was added to `findings`. `secrets`
    /// are values of `password.encoder.secret`.
    pub fn run(
        znodes: &'a Znodes,
        secrets: &'a [String],
        min_leader_epoch: i32,
        findings: &'a mut Findings,
    ) -> Result<Self> {
        let mut conversion = Self {
            cluster_id: znodes.cluster_id()?,
            image: Image::empty(),
            original_epochs: OriginalEpochs::new(),
            undecoded: BTreeSet::new(),
            znodes,
            secrets,
            min_leader_epoch,
            findings,
        };

        conversion.check_migration();
        conversion.check_reassignment();
        conversion.note_zookeeper_consumers();

        conversion.add(FeatureLevelRecord {
            name: METADATA_VERSION.to_owned(),
            feature_level: VERSION.0,
        })?;
        // Topics come first, because only the configs of imported topics are converted.
        conversion.convert_each("/brokers/topics", Self::add_topic);
        conversion.convert_each("/config", Self::add_config);
        conversion.convert_each("/kafka-acl", Self::add_literal_acls);
        conversion.convert_each("/kafka-acl-extended", Self::add_acls);
        conversion.convert_each("/delegation_token/tokens", Self::add_token);
        if let Err(error) = conversion.add_producer_ids() {
            conversion.findings.problem(error);
        }

        Ok(conversion)
    }

    /// Reports a started migration of Apache Kafka (KIP-866), during which a KRaft quorum owns the
    /// metadata.
    fn check_migration(&mut self) {
        if self.znodes.get("/migration").is_some() {
            self.findings.problem(
                "/migration: a live migration to KRaft has started. Finalize it, or roll it back \
                 and delete this znode",
            );
        }
    }

    fn note_zookeeper_consumers(&mut self) {
        let groups: Vec<_> = self
            .znodes
            .below(CONSUMERS)
            .map(|(group, _)| group)
            .collect();
        if !groups.is_empty() {
            self.findings.note(format!(
                "these groups use ZooKeeper directly and stop working; their offsets are not \
                 imported: {}",
                groups.join(", ")
            ));
        }
    }

    /// Reports a pending reassignment that was requested through ZooKeeper. No KRaft controller
    /// reads that request.
    fn check_reassignment(&mut self) {
        const PATH: &str = "/admin/reassign_partitions";
        #[derive(Deserialize)]
        struct Reassignment {
            partitions: Vec<Move>,
        }
        #[derive(Deserialize)]
        struct Move {
            topic: String,
            partition: i32,
            replicas: Vec<i32>,
        }

        // Apache Kafka ignores a znode that it cannot parse.
        let Ok(Some(reassignment)) = self.znodes.json::<Reassignment>(PATH) else {
            return;
        };

        let moves: Vec<_> = reassignment
            .partitions
            .iter()
            .map(
                |Move {
                     topic,
                     partition,
                     replicas,
                 }| format!("{topic}-{partition} to {replicas:?}"),
            )
            .collect();
        if !moves.is_empty() {
            self.findings.problem(format!(
                "{PATH}: a reassignment with --zookeeper is moving {}. It completes only if all \
                 these brokers run. Otherwise, delete this znode with zookeeper-shell.sh, and \
                 cancel the started moves with kafka-reassign-partitions.sh --cancel, also after \
                 the import",
                abbreviated(&moves)
            ));
        }
    }

    /// Calls `convert` for each znode with data below `root`, with its path relative to `root`. An
    /// error becomes a problem, and the conversion continues.
    fn convert_each(&mut self, root: &str, convert: fn(&mut Self, &str, &Znode) -> Result<()>) {
        for (path, znode) in self.znodes.below(root) {
            if znode.data.is_empty() {
                continue;
            }

            if let Err(error) = convert(self, path, znode) {
                self.findings.problem_at(format!("{root}/{path}"), &error);
            }
        }
    }

    /// Applies a record to the image.
    fn add(&mut self, record: impl Into<Record>) -> Result<()> {
        let record = record.into();

        // Report a record that cannot be encoded now, while its znode is known.
        record.encode(VERSION)?;

        // The record is not part of a log yet, so it has no real offset.
        let offset = 0;
        self.image.apply(&record, offset, &mut Delta::default())?;
        Ok(())
    }

    /// Returns an id for a topic or an ACL that has none in ZooKeeper.
    ///
    /// The id is a hash, because nodes that import different exports of one cluster must agree on
    /// it. The hash covers the creation of the znode, so a topic that is created again gets another
    /// id.
    fn derive_id(&self, name: &str, znode: &Znode) -> Uuid {
        let seed = format!("{} {} {name}", self.cluster_id, znode.creation_zxid);
        let mut hash = Sha256::digest(seed);

        // An id is rejected if its text contains a dash, because tools would parse a leading one as
        // an option. Hashing again yields the next candidate, which is also the same on all nodes.
        id_without_dash(|| {
            hash = Sha256::digest(hash);
            Uuid::from_bytes(std::array::from_fn(|index| hash[index]))
        })
    }

    /// Makes the new cluster allocate producer ids after the last block of the old one.
    fn add_producer_ids(&mut self) -> Result<()> {
        const PATH: &str = "/latest_producer_id_block";
        #[derive(Deserialize)]
        struct Block {
            block_end: String,
        }

        let Some(Block { block_end }) = self.znodes.json(PATH)? else {
            return Ok(());
        };

        let next_producer_id = block_end.parse::<i64>().context(PATH)?.saturating_add(1);

        // No broker owns a block yet, so the record names none.
        self.add(ProducerIdsRecord {
            broker_id: -1,
            broker_epoch: -1,
            next_producer_id,
        })
    }
}

/// Returns the ids of the brokers that have a replica.
pub fn brokers_with_replicas(image: &Image) -> BTreeSet<i32> {
    image
        .topics
        .iter()
        .flat_map(|topic| topic.partitions.values())
        .flat_map(|partition| partition.replicas.iter().copied())
        .collect()
}

/// Decodes the name of a user or a client, which is encoded as in the query of a URL.
fn url_decode(text: &str) -> String {
    percent_encoding::percent_decode_str(&text.replace('+', " "))
        .decode_utf8_lossy()
        .into_owned()
}
