//! `ottla zookeeper export`: converts the znodes of a stopped cluster, and saves the result in a
//! file that each node imports.
//!
//! This is the second step of converting a cluster from ZooKeeper to KRaft. The *check* before it
//! has created the new configuration, and the *import* after it writes the file into the log
//! directories.
//!
//! ZooKeeper stores the dynamic passwords of a broker encrypted. A *secret* is a value of
//! `password.encoder.secret` that decrypts them, and each broker can have its own.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context as _, Result, bail, ensure};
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

/// Distance by which each change of the registered brokers raises the first metadata offset (see
/// `metadata_offset`). It exceeds the number of records that an idle quorum writes in a month.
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
    /// Returns the secrets of this broker and of the files of `--secret-from`.
    fn secrets(&self, broker: &ClientConfig) -> Result<Vec<String>> {
        let mut secrets = old_broker::secrets(broker);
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
        // Overwrite only an earlier export, so that a mistaken `--output` destroys nothing.
        ensure!(
            !output.exists() || Export::read(output).is_ok(),
            "{} exists, and is not an export. Choose another --output",
            output.display()
        );

        let old = self.old.load()?;
        let (new, _) = ottla_offline::config::load_for_tool(Some(&self.new_config))?;
        ensure!(
            !new.voters.is_empty(),
            "{} has no controller.quorum.voters",
            self.new_config.display()
        );

        let secrets = self.secrets(&old)?;
        let znodes = Znodes::read(&old).await?;
        let mut findings = Findings::default();
        let Conversion {
            cluster_id,
            image,
            original_epochs,
            undecoded,
            ..
        } = Conversion::run(&znodes, &secrets, self.old.min_leader_epoch, &mut findings)?;

        findings.add_vendor_refusals(&new);
        check_brokers_stopped(&znodes, &mut findings);
        report_undecoded_passwords(&undecoded, &image, &mut findings);
        findings.report()?;

        let export = Export::new(
            cluster_id,
            metadata_offset(&znodes),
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

fn check_brokers_stopped(znodes: &Znodes, findings: &mut Findings) {
    for (id, _) in znodes.below(BROKERS) {
        findings.problem(format!(
            "broker {id} is running. Stop it; after a crash, wait for \
             zookeeper.session.timeout.ms"
        ));
    }
    if znodes.have_brokers_changed {
        findings.problem("a broker has started or stopped during the export");
    }
}

/// Reports the brokers whose passwords none of the secrets decodes. That is a problem only if the
/// broker has replicas. Otherwise, the settings may be left from a broker that no longer exists.
fn report_undecoded_passwords(undecoded: &BTreeSet<i32>, image: &Image, findings: &mut Findings) {
    let with_replicas = brokers_with_replicas(image);
    for id in undecoded {
        if with_replicas.contains(id) {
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
}

/// Returns the offset at which the metadata log starts.
///
/// The offset protects against an outdated export:
///
/// 1. The operator exports the cluster, and imports the file on one controller.
/// 2. The old cluster runs again, and its metadata changes.
/// 3. The operator exports again, and imports the new file on the other controllers.
///
/// ZooKeeper counts the changes to the children of `/brokers/ids`, so the registrations in step 2
/// give the second export a higher offset. Raft does not elect a voter whose log is behind, so the
/// controller of step 1 cannot become the leader.
fn metadata_offset(znodes: &Znodes) -> i64 {
    // The counter is a signed 32-bit number, which is negative after an overflow.
    let registrations = match znodes.all.get(BROKERS) {
        Some(brokers) => i64::from(brokers.children_version.max(0)),
        None => 0,
    };
    // Even without registrations, the log must be ahead of an empty one, which ends at 0.
    1 + registrations * OFFSETS_PER_REGISTRATION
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
        let protocols = config
            .get(keys::LISTENER_SECURITY_PROTOCOL_MAP)
            .to_uppercase();
        let protocol = protocol_of(&protocols, &name).unwrap_or("PLAINTEXT");

        let mut controller_listener = format!("{name} with {protocol}");
        if protocol.starts_with("SASL") {
            let mechanism = config.get(keys::SASL_MECHANISM_CONTROLLER_PROTOCOL);
            controller_listener += &format!(" and {mechanism}");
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
    /// When the export was made. A broker that has written to its log directory since then shows
    /// that the export is outdated.
    pub time: SystemTime,
    /// The leader epochs before `--min-leader-epoch` raised them. The old cluster had not reached
    /// these epochs at the export, so a log that contains one shows that the export is outdated.
    pub original_epochs: OriginalEpochs,
    /// Hash of all other fields except `time`, so that two exports of an unchanged cluster have the
    /// same checksum.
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

        let mut export = Self {
            cluster_id,
            quorum,
            metadata_offset,
            time: SystemTime::now(),
            original_epochs,
            checksum: String::new(),
            records,
        };
        export.checksum = export.compute_checksum();
        Ok(export)
    }

    /// Reads an export, and verifies its checksum.
    pub fn read(path: &Path) -> Result<Self> {
        let bytes =
            std::fs::read(path).with_context(|| format!("failed to read {}", path.display()))?;

        match serde_json::from_slice::<Self>(&bytes) {
            Ok(export) if export.checksum == export.compute_checksum() => Ok(export),
            _ => bail!(
                "{} is damaged, or is not from `ottla zookeeper export`",
                path.display()
            ),
        }
    }

    /// Replays the records into an image.
    pub fn image(&self) -> Result<Image> {
        let mut image = Image::empty();
        for text in &self.records {
            let bytes = BASE64_STANDARD.decode(text)?;
            let record = Record::decode(&bytes)?;
            // The records are not part of a log yet, so they have no real offsets.
            let offset = 0;
            image.apply(&record, offset, &mut Delta::default())?;
        }

        Ok(image)
    }

    fn compute_checksum(&self) -> String {
        let mut hash = Sha256::new();
        let mut add_line = |line: &str| {
            hash.update(line);
            hash.update("\n");
        };

        add_line(&self.cluster_id);
        add_line(&self.metadata_offset.to_string());
        add_line(&self.quorum.voters);
        add_line(&self.quorum.controller_listener);
        for (partition, epoch) in &self.original_epochs {
            add_line(&format!("{partition} {epoch}"));
        }
        for record in &self.records {
            add_line(record);
        }

        BASE64_STANDARD.encode(hash.finalize())
    }
}

/// Returns one line with the number of topics, partitions and other entities in the image.
pub fn summary(image: &Image) -> String {
    let mut topics = 0;
    let mut partitions = 0;
    let mut settings = 0;
    let mut quotas = 0;
    let mut acls = 0;
    let mut credentials = 0;
    let mut tokens = 0;

    for record in image.records() {
        match record {
            Record::Topic(_) => topics += 1,
            Record::Partition(_) => partitions += 1,
            Record::Config(_) => settings += 1,
            Record::ClientQuota(_) => quotas += 1,
            Record::AccessControlEntry(_) => acls += 1,
            Record::UserScramCredential(_) => credentials += 1,
            Record::DelegationToken(_) => tokens += 1,
            _ => {}
        }
    }

    format!(
        "topics {topics}, partitions {partitions}, settings {settings}, quotas {quotas}, \
         ACLs {acls}, SCRAM credentials {credentials}, delegation tokens {tokens}"
    )
}
