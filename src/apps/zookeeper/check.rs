//! `ottla zookeeper check`: the first step of converting a cluster from ZooKeeper to KRaft. It runs
//! on each node while the old cluster is still up, and creates the node's new configuration.
//!
//! Three steps follow it: the *export* saves the metadata of ZooKeeper in a file, the *import*
//! writes that file into the log directories, and the node starts. The check rehearses all three
//! without changing the cluster. For the start, it uses the *preflight*, the checks that a node
//! runs before it serves. The results are `Findings`: *problems* fail the command, and *notes* only
//! inform.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Write as _;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use ottla_broker::{Preflight, PreflightProblem, ProblemCause};
use ottla_config::compound_values::{Voter, parse_voter};
use ottla_config::tls::ClientAuth;
use ottla_config::{ANONYMOUS, Address, AuthorizerSettings, BrokerConfig, SaslMechanism};
use ottla_metadata::Image;
use serde::Deserialize;

use crate::findings::{Findings, abbreviated};
use crate::import::{Import, Stage};
use crate::new_config::{MARKER, NewConfig, endpoint, voter_list};
use crate::old_broker::{self, OldBroker};
use crate::records::{ConfigZnode, Conversion, OriginalEpochs, brokers_with_replicas};
use crate::znodes::{BROKERS, Znodes, parse};

const FIRST_CONTROLLER_PORT: u16 = 9093;
/// Number of controllers that the check chooses, if there are that many brokers.
const VOTERS: usize = 3;
const MUST_AUTHENTICATE: &str =
    "with an authorizer, the nodes must authenticate on the controller listener";
const GUIDE: &str =
    "On each node, follow \"Secure the controller listener\" in docs/operating/zookeeper.md";

#[derive(clap::Args)]
pub struct Check {
    #[command(flatten)]
    old: OldBroker,
    /// Write the new configuration to this file. By default, only the names of the changed settings
    /// are printed.
    #[arg(long, value_name = "NEW_CONFIG")]
    output: Option<PathBuf>,
    /// The controllers, separated by commas; the same on all nodes. By default, three of the
    /// brokers.
    #[arg(
        long,
        value_name = "ID@HOST:PORT",
        value_delimiter = ',',
        value_parser = |text: &str| parse_voter(text).ok_or("expected ID@HOST:PORT")
    )]
    controllers: Vec<Voter>,
    /// Create the configuration of a dedicated controller from that of a broker. Run this on the
    /// machine of the controller.
    #[arg(long, value_name = "ID", requires = "controllers")]
    dedicated_controller: Option<i32>,
}

/// The znode of a running broker.
#[derive(Deserialize)]
struct Registration {
    endpoints: Vec<String>,
    rack: Option<String>,
}

impl Registration {
    /// Returns the name and the advertised address of each listener.
    fn listeners(&self) -> impl Iterator<Item = (String, Address)> {
        self.endpoints.iter().filter_map(|text| endpoint(text))
    }

    /// Returns the advertised host of a listener.
    fn host_of(&self, listener: &str) -> Option<String> {
        let (_, address) = self.listeners().find(|(name, _)| name == listener)?;
        Some(address.host)
    }
}

impl Check {
    /// Converts the metadata and the configuration, and reports everything that would prevent the
    /// export, the import or the start.
    pub async fn run(&self) -> Result<()> {
        let old = self.old.load()?;
        let znodes = Znodes::read(&old).await?;
        let secrets = old_broker::secrets(&old);
        let node_id = match self.dedicated_controller {
            Some(id) => id,
            None => old_broker::id(&old)?,
        };

        // Convert the metadata, as the export will.
        let mut findings = Findings::default();
        let Conversion {
            cluster_id,
            image,
            original_epochs,
            undecoded,
            ..
        } = Conversion::run(&znodes, &secrets, self.old.min_leader_epoch, &mut findings)?;
        let brokers = registrations(&znodes)?;
        let with_replicas = brokers_with_replicas(&image);
        note_other_secrets(&undecoded, &with_replicas, &mut findings);
        self.check_controller_id_unused(&brokers, &with_replicas)?;
        self.check_absent_brokers(&brokers, &with_replicas, &image, &mut findings)?;

        // Convert the configuration of this node.
        let old_file = fs::read(&self.old.path)?;
        let mut config = NewConfig::new(&old_file, &self.old.overrides, old)?;
        add_dynamic_settings(&mut config, &znodes, node_id, &secrets, &mut findings);
        config.replace_old_settings(&mut findings);

        let voters = if self.controllers.is_empty() {
            choose_voters(&brokers, &config.inter_broker_listener())?
        } else {
            self.controllers.clone()
        };
        let is_broker = self.dedicated_controller.is_none();
        config.add_kraft(node_id, is_broker, &voters)?;

        let scratch = tempfile::tempdir()?;
        let path = self.write_config(&config, scratch.path())?;
        print_summary(&cluster_id, &image, node_id, &voters);

        // Rehearse the remaining steps with the converted metadata and configuration.
        check_import_and_start(&path, &cluster_id, image, &original_epochs, &mut findings).await;
        findings.report()?;
        eprintln!("no problems found");
        Ok(())
    }

    /// Fails if a broker has the id of `--dedicated-controller`.
    fn check_controller_id_unused(
        &self,
        running: &BTreeMap<i32, Registration>,
        with_replicas: &BTreeSet<i32>,
    ) -> Result<()> {
        if let Some(node_id) = self.dedicated_controller {
            let is_taken = with_replicas.contains(&node_id) || running.contains_key(&node_id);
            ensure!(!is_taken, "a broker has the id {node_id}");
        }
        Ok(())
    }

    /// Notes the brokers that have replicas but are not running. Such brokers are an error without
    /// `--controllers`: each node chooses the voters among the running brokers, so the nodes could
    /// choose different ones.
    fn check_absent_brokers(
        &self,
        running: &BTreeMap<i32, Registration>,
        with_replicas: &BTreeSet<i32>,
        image: &Image,
        findings: &mut Findings,
    ) -> Result<()> {
        let absent: Vec<i32> = with_replicas
            .iter()
            .copied()
            .filter(|id| !running.contains_key(id))
            .collect();
        if absent.is_empty() {
            return Ok(());
        }

        ensure!(
            !self.controllers.is_empty(),
            "the brokers {absent:?} are not running. Start them, or choose the controllers with \
             --controllers"
        );
        note_absent_brokers(&absent, image, findings);
        Ok(())
    }

    /// Writes the new configuration, and returns its path. Without `--output`, writes it into
    /// `scratch_dir` and prints the changes.
    fn write_config(&self, config: &NewConfig, scratch_dir: &Path) -> Result<PathBuf> {
        let path = match &self.output {
            Some(output) => output.clone(),
            None => scratch_dir.join("kraft.properties"),
        };
        // Overwrite only the output of an earlier check, which contains `MARKER`. A mistaken
        // `--output` must not destroy `server.properties`.
        if path.exists() {
            let existing = fs::read(&path)?;
            ensure!(
                String::from_utf8_lossy(&existing).contains(MARKER),
                "{} exists, and is not from this command. Choose another --output",
                path.display()
            );
        }

        crate::write_private(&path, &config.to_bytes())?;
        if self.output.is_none() {
            writeln!(std::io::stdout(), "{}", config.changes().join("\n"))?;
        }
        Ok(path)
    }
}

/// Notes the brokers with replicas whose passwords the secrets of this broker do not decode.
fn note_other_secrets(
    undecoded: &BTreeSet<i32>,
    with_replicas: &BTreeSet<i32>,
    findings: &mut Findings,
) {
    for id in undecoded.intersection(with_replicas) {
        findings.note(format!(
            "broker {id} has another password.encoder.secret. The export needs its file: \
             --secret-from FILE"
        ));
    }
}

/// Adds the dynamic defaults of the cluster to `config`, and then the dynamic settings of the node,
/// which override them.
fn add_dynamic_settings(
    config: &mut NewConfig,
    znodes: &Znodes,
    node_id: i32,
    secrets: &[String],
    findings: &mut Findings,
) {
    for name in ["<default>", &node_id.to_string()] {
        let path = format!("/config/brokers/{name}");
        let Some(dynamic) = findings.ok_or_problem(znodes.json::<ConfigZnode>(&path)) else {
            continue;
        };
        if let Err(error) = config.add_dynamic(dynamic.unwrap_or_default(), secrets) {
            findings.problem(error);
        }
    }
}

fn print_summary(cluster_id: &str, image: &Image, node_id: i32, voters: &[Voter]) {
    eprintln!(
        "ok       cluster {cluster_id}: {}",
        crate::export::summary(image)
    );
    eprintln!(
        "ok       node {node_id}; the controllers are {}",
        voter_list(voters)
    );
}

/// Notes the brokers that have replicas but are not running, and the partitions whose ISR contains
/// no other broker.
pub fn note_absent_brokers(absent: &[i32], image: &Image, findings: &mut Findings) {
    findings.note(format!(
        "the brokers {absent:?} have replicas, but are not running. Import those that will \
         return. If one is gone, move its replicas after the start: ottla broker decommission ID"
    ));

    let mut offline = Vec::new();
    for topic in image.topics.iter() {
        for (index, state) in &topic.partitions {
            if state.isr.iter().all(|id| absent.contains(id)) {
                offline.push(format!("{}-{index}", topic.name));
            }
        }
    }

    if !offline.is_empty() {
        findings.note(format!(
            "only these brokers are in sync for {}. These partitions stay offline until one \
             returns, or until an unclean election",
            abbreviated(&offline)
        ));
    }
}

/// Returns the running brokers by id.
fn registrations(znodes: &Znodes) -> Result<BTreeMap<i32, Registration>> {
    znodes
        .below(BROKERS)
        .map(|(id, znode)| Ok((id.parse()?, parse(znode)?)))
        .collect::<Result<_>>()
        .context(BROKERS)
}

/// Chooses the voters among the running brokers. Each gets the host of its listener `inter_broker`,
/// and a port that no broker uses.
fn choose_voters(brokers: &BTreeMap<i32, Registration>, inter_broker: &str) -> Result<Vec<Voter>> {
    ensure!(
        !brokers.is_empty(),
        "no broker is running. Choose the controllers with --controllers"
    );

    let used_ports: Vec<u16> = brokers
        .values()
        .flat_map(Registration::listeners)
        .map(|(_, address)| address.port)
        .collect();

    let mut voters: Vec<Voter> = Vec::new();
    for (&id, broker) in voter_candidates(brokers) {
        let host = broker
            .host_of(inter_broker)
            .with_context(|| format!("broker {id} has no listener {inter_broker}"))?;

        // Voters on the same host need different ports.
        let voters_on_host = voters.iter().filter(|voter| voter.host == host).count();
        let port = (FIRST_CONTROLLER_PORT..u16::MAX)
            .filter(|port| !used_ports.contains(port))
            .nth(voters_on_host)
            .context("no port is free")?;
        voters.push(Voter { id, host, port });
    }

    Ok(voters)
}

/// Returns the brokers with the lowest ids, in different racks if possible. A cluster with fewer
/// than three brokers gets one voter, because two would tolerate no more failures than one.
fn voter_candidates(brokers: &BTreeMap<i32, Registration>) -> Vec<(&i32, &Registration)> {
    // Each broker is ranked by the number of brokers with a lower id in its rack. The first broker
    // of each rack thus comes before the second broker of any rack. The sort is stable, so brokers
    // of equal rank stay in the order of their ids.
    let mut candidates: Vec<_> = brokers.iter().collect();
    candidates.sort_by_key(|&(&id, broker)| {
        let lower_ids = brokers.range(..id);
        lower_ids
            .filter(|(_, other)| other.rack == broker.rack)
            .count()
    });

    let voter_count = if brokers.len() < VOTERS { 1 } else { VOTERS };
    candidates.truncate(voter_count);
    candidates
}

/// Returns the problem with the login of a broker on the controller listener, if there is one.
///
/// Controllers are skipped, because their preflight finds these problems. The preflight of a node
/// that is only a broker does not, but the remedy changes its file too.
pub fn check_controller_login(config: &BrokerConfig) -> Option<String> {
    let Ok(link) = config.controller_link() else {
        // Without valid settings for the connection, there is no login to check.
        return None;
    };
    if config.is_controller {
        return None;
    }

    if let Some(login) = &link.login {
        let is_scram = matches!(
            login.mechanism,
            SaslMechanism::ScramSha256 | SaslMechanism::ScramSha512
        );
        // SCRAM credentials are stored in the metadata log. Several voters must authenticate to
        // each other before they have a quorum that serves this log.
        if is_scram && config.voters.len() > 1 {
            return Some(format!(
                "the controllers cannot log in to each other with SCRAM. {GUIDE}"
            ));
        }
        return None;
    }

    // Without a SASL login or a client certificate, the broker is `User:ANONYMOUS`. That works only
    // if there is no authorizer, or if this principal is a super user.
    let client_auth = config.tls_client_auth(&link.listener);
    let has_certificate = link.tls.is_some() && client_auth != ClientAuth::None;
    let is_anonymous_allowed = match AuthorizerSettings::of(config) {
        Some(authorizer) => authorizer.super_users.iter().any(|user| user == ANONYMOUS),
        None => true,
    };
    if has_certificate || is_anonymous_allowed {
        return None;
    }

    Some(format!("{MUST_AUTHENTICATE}. {GUIDE}"))
}

/// Rewrites the advice of `ottla check` for a generated file, in which manual changes would be
/// overwritten.
fn with_advice(problem: PreflightProblem) -> String {
    let message = problem.message;
    match problem.cause {
        // The usual advice is to add the principal to `super.users`. For the anonymous principal,
        // that would make every unauthenticated client a super user.
        ProblemCause::NotSuperUser { principal } if principal == ANONYMOUS => {
            format!("{MUST_AUTHENTICATE}. {GUIDE}")
        }
        ProblemCause::NotSuperUser { .. } => {
            format!("{message}, with --override 'super.users=FIRST;SECOND'")
        }
        ProblemCause::ScramLogin => format!("{message}. {GUIDE}"),
        ProblemCause::Other => message,
    }
}

/// Checks the import and the start of this node with the new configuration in the file `path`.
async fn check_import_and_start(
    path: &Path,
    cluster_id: &str,
    image: Image,
    original_epochs: &OriginalEpochs,
    findings: &mut Findings,
) {
    let (config, start_error) = match ottla_offline::config::load_for_tool(Some(path)) {
        Ok(loaded) => loaded,
        Err(error) => {
            findings.problems.extend(error.problems);
            return;
        }
    };

    // Only the findings of the plan are needed.
    Import::plan(
        &config,
        cluster_id,
        &image,
        original_epochs,
        Stage::Check,
        findings,
    );

    if start_error.problems.is_empty() {
        check_start(&Arc::new(config), image, findings).await;
    } else {
        findings.problems.extend(start_error.problems);
    }
}

/// Runs the checks of a start as if `image` were imported.
async fn check_start(config: &Arc<BrokerConfig>, image: Image, findings: &mut Findings) {
    let preflight = Preflight::run_for_import(config, image).await;
    findings.notes.extend_from_slice(config.notices());
    findings.notes.extend(preflight.warnings);
    findings.notes.extend(preflight.notes);

    for refusal in &preflight.refusals {
        findings.problem(refusal);
    }
    for problem in preflight.problems {
        findings.problem(with_advice(problem));
    }

    findings.problems.extend(check_controller_login(config));
    check_controller_ports(config, findings);
    note_controller_mechanism(config, findings);
}

/// Checks that the controller listeners can be bound. The running broker still has the other ports.
fn check_controller_ports(config: &BrokerConfig, findings: &mut Findings) {
    for listener in config.listeners.controller() {
        let host = if listener.host.is_empty() {
            "0.0.0.0"
        } else {
            &listener.host
        };

        if let Err(error) = TcpListener::bind((host, listener.port)) {
            findings.problem(format!(
                "the controller cannot listen on {host}:{}: {error}. Choose another address with \
                 --controllers",
                listener.port
            ));
        }
    }
}

/// Notes the limitations of the SASL mechanism of the controller listener.
fn note_controller_mechanism(config: &BrokerConfig, findings: &mut Findings) {
    match config.raw_value("sasl.mechanism.controller.protocol") {
        Some("GSSAPI" | "OAUTHBEARER") if AuthorizerSettings::of(config).is_some() => {
            findings.note(
                "super.users must contain the principals of all nodes. This is not checked for \
                 Kerberos and OAuth",
            );
        }
        Some("SCRAM-SHA-256" | "SCRAM-SHA-512") if config.voters.len() == 1 => {
            findings.note(
                "the controller listener uses SCRAM. Further controllers would need another \
                 mechanism",
            );
        }
        _ => {}
    }
}
