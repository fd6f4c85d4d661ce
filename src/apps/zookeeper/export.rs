//! `ottla zookeeper export`, and its file.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context as _, Result, ensure};
use base64::prelude::*;
use ottla_config::{BrokerConfig, ClientConfig, Settings as _, keys};
use ottla_metadata::{Delta, Image, Record};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::findings::Findings;
use crate::new_config::{protocol_of, voter_list};
use crate::old_broker::{self, OldBroker};
use crate::records::{Conversion, OriginalEpochs, VERSION, brokers_with_replicas};
use crate::znodes::{BROKERS, Znodes};

/// More metadata records than an idle quorum writes in a month.
const OFFSETS_PER_REGISTRATION: i64 = 10_000_000;

#[derive(clap::Args)]
pub struct ExportOptions {
    #[command(flatten)]
    old: OldBroker,
    /// The configuration that the check has created.
    new_config: PathBuf,
    /// The file for the import. It contains passwords.
    #[arg(long, value_name = "FILE")]
    output: PathBuf,
    /// The server.properties of a broker with another password.encoder.secret. Can be repeated.
    #[arg(long, value_name = "FILE")]
    secret_from: Vec<PathBuf>,
}

impl ExportOptions {
    fn secrets(&self, own: &ClientConfig) -> Result<Vec<String>> {
        let mut secrets = old_broker::secrets(own);
        for path in self.secret_from.clone() {
            let other = OldBroker {
                path,
                overrides: Vec::new(),
                min_leader_epoch: 0,
            };
            secrets.extend(old_broker::secrets(&other.load()?));
        }
        Ok(secrets)
    }

    pub async fn run(&self) -> Result<()> {
        let output = &self.output;
        ensure!(
            !output.exists() || Export::read(output).is_ok(),
            "{} exists, and is not an export. Choose another --output",
            output.display()
        );
        let (old, (new, _)) = (
            self.old.load()?,
            ottla_offline::config::load_for_tool(Some(&self.new_config))?,
        );
        ensure!(
            !new.voters.is_empty(),
            "{} has no controller.quorum.voters",
            self.new_config.display()
        );
        let secrets = self.secrets(&old)?;
        let (znodes, mut findings) = (Znodes::read(&old).await?, Findings::default());
        let Conversion {
            cluster_id,
            image,
            original_epochs,
            undecoded,
            ..
        } = Conversion::run(&znodes, &secrets, self.old.min_leader_epoch, &mut findings)?;
        findings.add_vendor_refusals(&new);
        for (id, _) in znodes.below(BROKERS) {
            findings.problem(format!(
                "broker {id} is running. Stop it; after a crash, wait for \
                 zookeeper.session.timeout.ms"
            ));
        }
        if znodes.have_brokers_changed {
            findings.problem("a broker has started or stopped during the export");
        }
        let used = brokers_with_replicas(&image);
        for id in undecoded {
            if used.contains(&id) {
                findings.problem(format!(
                    "broker {id} has another password.encoder.secret. Add its file with \
                     --secret-from"
                ));
            } else {
                findings.note(format!(
                    "the dynamic passwords of broker {id} are not exported: it has another \
                     secret, and no replicas"
                ));
            }
        }
        findings.report()?;
        let registrations = znodes
            .all
            .get(BROKERS)
            .map_or(0, |brokers| i64::from(brokers.children_version.max(0)));
        let export = Export::new(
            cluster_id,
            1 + registrations * OFFSETS_PER_REGISTRATION,
            Quorum::of(&new),
            &image,
            original_epochs,
        )?;
        crate::write_private(output, &serde_json::to_vec_pretty(&export)?)?;
        println!(
            "exported cluster {} to {}: {}",
            export.cluster_id,
            output.display(),
            summary(&image)
        );
        Ok(())
    }
}

/// The settings for the connections to the controllers, which must be the same on all nodes.
#[derive(Serialize, Deserialize)]
pub struct Quorum {
    /// The value of `controller.quorum.voters`.
    pub voters: String,
    /// Name, security protocol and SASL mechanism.
    pub controller_listener: String,
}

impl Quorum {
    pub fn of(config: &BrokerConfig) -> Self {
        let names = config.get(keys::CONTROLLER_LISTENER_NAMES);
        let name = names
            .first()
            .map(|name| name.to_uppercase())
            .unwrap_or_default();
        let protocols = config.get(keys::LISTENER_SECURITY_PROTOCOL_MAP);
        let protocols = protocols.to_uppercase();
        let protocol = protocol_of(&protocols, &name).unwrap_or("PLAINTEXT");

        let mut controller_listener = format!("{name} with {protocol}");
        if protocol.starts_with("SASL") {
            controller_listener += &format!(
                " and {}",
                config.get(keys::SASL_MECHANISM_CONTROLLER_PROTOCOL)
            );
        }
        Self {
            voters: voter_list(&config.voters),
            controller_listener,
        }
    }
}

/// The file of an export, in JSON.
#[derive(Serialize, Deserialize)]
pub struct Export {
    pub cluster_id: String,
    #[serde(flatten)]
    pub quorum: Quorum,
    /// The offset at which the metadata log starts. It is higher in each export after the old
    /// cluster has run again.
    pub metadata_offset: i64,
    pub time: SystemTime,
    /// A log that has reached such an epoch shows that the export is outdated.
    pub original_epochs: OriginalEpochs,
    /// Covers all but the time, so a repeated export has the same one.
    pub checksum: String,
    /// Values as in the metadata log, in Base64.
    records: Vec<String>,
}

impl Export {
    pub fn new(
        cluster_id: String,
        metadata_offset: i64,
        quorum: Quorum,
        image: &Image,
        original_epochs: OriginalEpochs,
    ) -> Result<Self> {
        let records = image
            .records()
            .map(|record| Ok(BASE64_STANDARD.encode(record.encode(VERSION)?)))
            .collect::<Result<_>>()?;
        let export = Self {
            cluster_id,
            quorum,
            metadata_offset,
            time: SystemTime::now(),
            original_epochs,
            checksum: String::new(),
            records,
        };
        Ok(Self {
            checksum: export.compute_checksum(),
            ..export
        })
    }

    pub fn read(path: &Path) -> Result<Self> {
        let bytes =
            std::fs::read(path).with_context(|| format!("failed to read {}", path.display()))?;
        let export = serde_json::from_slice::<Self>(&bytes)
            .ok()
            .filter(|export| export.checksum == export.compute_checksum());
        export.with_context(|| {
            format!(
                "{} is damaged, or is not from `ottla zookeeper export`",
                path.display()
            )
        })
    }

    pub fn image(&self) -> Result<Image> {
        let mut image = Image::empty();
        for text in &self.records {
            image.apply(
                &Record::decode(&BASE64_STANDARD.decode(text)?)?,
                0,
                &mut Delta::default(),
            )?;
        }
        Ok(image)
    }

    fn compute_checksum(&self) -> String {
        let offset = self.metadata_offset.to_string();
        let epochs = self.original_epochs.iter();
        let epochs =
            Vec::from_iter(epochs.map(|(partition, epoch)| format!("{partition} {epoch}")));
        let parts = [
            &self.cluster_id,
            &offset,
            &self.quorum.voters,
            &self.quorum.controller_listener,
        ]
        .into_iter()
        .chain(&epochs)
        .chain(&self.records);
        BASE64_STANDARD.encode(
            parts
                .fold(Sha256::new(), |hash, part| {
                    hash.chain_update(part).chain_update("\n")
                })
                .finalize(),
        )
    }
}

pub fn summary(image: &Image) -> String {
    let mut counts = [
        "topics",
        "partitions",
        "settings",
        "quotas",
        "ACLs",
        "SCRAM credentials",
        "delegation tokens",
    ]
    .map(|name| (name, 0));
    for record in image.records() {
        let index = match record {
            Record::Topic(_) => 0,
            Record::Partition(_) => 1,
            Record::Config(_) => 2,
            Record::ClientQuota(_) => 3,
            Record::AccessControlEntry(_) => 4,
            Record::UserScramCredential(_) => 5,
            Record::DelegationToken(_) => 6,
            _ => continue,
        };
        counts[index].1 += 1;
    }
    counts
        .map(|(name, count)| format!("{name} {count}"))
        .join(", ")
}
