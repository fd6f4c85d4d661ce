//! `ottla zookeeper check`: runs the steps of the export, the import and the start that change
//! nothing.

use std::collections::BTreeMap;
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
use crate::import::Import;
use crate::new_config::{MARKER, NewConfig, endpoint, voter_list};
use crate::old_broker::{self, OldBroker};
use crate::records::{Conversion, brokers_with_replicas};
use crate::znodes::{BROKERS, Znodes, parse};

const FIRST_CONTROLLER_PORT: u16 = 9093;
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
    #[arg(long, value_name = "ID@HOST:PORT", value_delimiter = ',', value_parser = |text: &str| parse_voter(text).ok_or("expected ID@HOST:PORT"))]
    controllers: Vec<Voter>,
    /// Create the configuration of a dedicated controller from that of a broker. Run this on the
    /// machine of the controller.
    #[arg(long, value_name = "ID", requires = "controllers")]
    dedicated_controller: Option<i32>,
}

#[derive(Deserialize)]
struct Registration {
    endpoints: Vec<String>,
    rack: Option<String>,
}

impl Check {
    pub async fn run(&self) -> Result<()> {
        let (old, mut findings) = (self.old.load()?, Findings::default());
        let (znodes, secrets) = (Znodes::read(&old).await?, old_broker::secrets(&old));
        let node_id = self
            .dedicated_controller
            .map_or_else(|| old_broker::id(&old), Ok)?;
        let Conversion {
            cluster_id,
            image,
            original_epochs,
            undecoded,
            ..
        } = Conversion::run(&znodes, &secrets, self.old.min_leader_epoch, &mut findings)?;
        let (brokers, used) = (registrations(&znodes)?, brokers_with_replicas(&image));
        for id in undecoded.intersection(&used) {
            findings.note(format!(
                "broker {id} has another password.encoder.secret. The export needs its file: \
                 --secret-from FILE"
            ));
        }
        let is_broker = self.dedicated_controller.is_none();
        ensure!(
            is_broker || !(used.contains(&node_id) || brokers.contains_key(&node_id)),
            "a broker has the id {node_id}"
        );
        let absent: Vec<_> = used
            .into_iter()
            .filter(|id| !brokers.contains_key(id))
            .collect();
        if !absent.is_empty() {
            ensure!(
                !self.controllers.is_empty(),
                "the brokers {absent:?} are not running. Start them, or choose the controllers \
                 with --controllers"
            );
            note_absent_brokers(&absent, &image, &mut findings);
        }

        let mut config = NewConfig::new(&fs::read(&self.old.path)?, &self.old.overrides, old)?;
        for name in ["<default>", &node_id.to_string()] {
            let dynamic = znodes.json(&format!("/config/brokers/{name}"));
            findings.passed(
                dynamic
                    .and_then(|dynamic| config.add_dynamic(dynamic.unwrap_or_default(), &secrets)),
            );
        }
        config.replace_old_settings(&mut findings);
        let voters = if self.controllers.is_empty() {
            choose_voters(&brokers, &config.inter_broker_listener())?
        } else {
            self.controllers.clone()
        };
        config.add_kraft(node_id, is_broker, &voters)?;
        let scratch = tempfile::tempdir()?;
        let path = self.write(&config, scratch.path())?;

        print_summary(&cluster_id, &image, node_id, &voters);
        match ottla_offline::config::load_for_tool(Some(&path)) {
            Ok((config, refused)) => {
                Import::plan(
                    &config,
                    &cluster_id,
                    &image,
                    &original_epochs,
                    None,
                    &mut findings,
                );
                if refused.problems.is_empty() {
                    check_start(&Arc::new(config), image, &mut findings).await;
                }
                findings.problems.extend(refused.problems);
            }
            Err(error) => findings.problems.extend(error.problems),
        }
        findings
            .report()
            .inspect(|()| eprintln!("no problems found"))
    }

    fn write(&self, config: &NewConfig, scratch: &Path) -> Result<PathBuf> {
        let path = self
            .output
            .clone()
            .unwrap_or_else(|| scratch.join("kraft.properties"));
        let is_own = !path.exists() || String::from_utf8_lossy(&fs::read(&path)?).contains(MARKER);
        ensure!(
            is_own,
            "{} exists, and is not from this command. Choose another --output",
            path.display()
        );
        crate::write_private(&path, &config.to_bytes())?;
        if self.output.is_none() {
            writeln!(std::io::stdout(), "{}", config.changes().join("\n"))?;
        }
        Ok(path)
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

pub fn note_absent_brokers(absent: &[i32], image: &Image, findings: &mut Findings) {
    findings.note(format!(
        "the brokers {absent:?} have replicas, but are not running. Import those that will \
         return. If one is gone, move its replicas after the start: ottla broker decommission ID"
    ));

    let mut offline = Vec::new();
    for topic in image.topics.iter() {
        let partitions = topic.partitions.iter();
        let without_leader =
            partitions.filter(|(_, state)| state.isr.iter().all(|id| absent.contains(id)));
        offline.extend(without_leader.map(|(index, _)| format!("{}-{index}", topic.name)));
    }
    if !offline.is_empty() {
        findings.note(format!(
            "only these brokers are in sync for {}. These partitions stay offline until one \
             returns, or until an unclean election",
            abbreviated(&offline)
        ));
    }
}

fn registrations(znodes: &Znodes) -> Result<BTreeMap<i32, Registration>> {
    znodes
        .below(BROKERS)
        .map(|(id, znode)| Ok((id.parse()?, parse(znode)?)))
        .collect::<Result<_>>()
        .context(BROKERS)
}

/// Chooses the brokers with the lowest ids, in different racks if possible. Two voters would
/// tolerate no more failures than one.
fn choose_voters(brokers: &BTreeMap<i32, Registration>, inter_broker: &str) -> Result<Vec<Voter>> {
    ensure!(
        !brokers.is_empty(),
        "no broker is running. Choose the controllers with --controllers"
    );
    let mut candidates = Vec::from_iter(brokers);
    candidates.sort_by_key(|(id, broker)| {
        brokers
            .range(..**id)
            .filter(|(_, other)| other.rack == broker.rack)
            .count()
    });
    candidates.truncate(if brokers.len() < 3 { 1 } else { 3 });
    let endpoints = |broker: &Registration| {
        Vec::from_iter(broker.endpoints.iter().filter_map(|text| endpoint(text)))
    };
    let used_ports: Vec<u16> = brokers
        .values()
        .flat_map(endpoints)
        .map(|(_, address)| address.port)
        .collect();
    let mut voters: Vec<Voter> = Vec::new();
    for (&id, broker) in candidates {
        let found = endpoints(broker)
            .into_iter()
            .find(|(name, _)| name == inter_broker);
        let (_, Address { host, .. }) =
            found.with_context(|| format!("broker {id} has no listener {inter_broker}"))?;
        let mut ports = (FIRST_CONTROLLER_PORT..u16::MAX).filter(|port| !used_ports.contains(port));
        let port = ports
            .nth(voters.iter().filter(|voter| voter.host == host).count())
            .context("no port is free")?;
        voters.push(Voter { id, host, port });
    }
    Ok(voters)
}

/// Returns the problem that the check also reports on the controllers, because the remedy changes
/// the file of each node. `ottla check` cannot do that, because it does not know the settings of
/// the controllers.
pub fn check_controller_login(config: &BrokerConfig) -> Option<String> {
    let link = config
        .controller_link()
        .ok()
        .filter(|_| !config.is_controller)?;
    if let Some(login) = &link.login {
        let is_scram = matches!(
            login.mechanism,
            SaslMechanism::ScramSha256 | SaslMechanism::ScramSha512
        );
        return (is_scram && config.voters.len() > 1)
            .then(|| format!("the controllers cannot log in to each other with SCRAM. {GUIDE}"));
    }

    let authorizer = AuthorizerSettings::of(config)?;
    let client_auth = config.tls_client_auth(&link.listener);
    let has_certificate = link.tls.is_some() && client_auth != ClientAuth::None;
    (!has_certificate && !authorizer.super_users.iter().any(|user| user == ANONYMOUS))
        .then(|| format!("{MUST_AUTHENTICATE}. {GUIDE}"))
}

/// Rewrites the advice of `ottla check` for a generated file, in which manual changes would be
/// overwritten.
fn with_advice(problem: PreflightProblem) -> String {
    let message = problem.message;
    match problem.cause {
        // That super user would also apply to all clients without authentication.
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

async fn check_start(config: &Arc<BrokerConfig>, image: Image, findings: &mut Findings) {
    let preflight = Preflight::run_for_import(config, image).await;
    findings
        .notes
        .extend([config.notices(), &preflight.warnings, &preflight.notes].concat());
    preflight
        .refusals
        .iter()
        .for_each(|refusal| findings.problem(refusal));
    findings
        .problems
        .extend(preflight.problems.into_iter().map(with_advice));
    findings.problems.extend(check_controller_login(config));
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
