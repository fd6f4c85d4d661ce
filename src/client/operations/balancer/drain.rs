//! The decommission of a broker or a log directory, and the steps that it leaves to the operator.
//!
//! The balancer *drains* the broker or the directory: it moves all replicas away, and *cordons* the
//! log directories (`cordoned.log.dirs`) against new ones. It cannot stop a process, edit
//! `log.dirs` or change the quorum, so this module words those steps as instructions.

use std::fmt;

use ottla_base::ids::uuid_to_string;
use ottla_client::quorum::Quorum;

use super::{Goal, Observation};

/// A broker, or one of its log directories, that is to lose all its replicas.
#[derive(Clone, Copy, Debug)]
pub struct Drain<'a> {
    pub broker: i32,
    pub log_dir: Option<&'a str>,
}

impl<'a> Drain<'a> {
    /// Removes a trailing slash from the path, because brokers report their directories without
    /// one.
    pub fn new(broker: i32, log_dir: Option<&'a str>) -> Self {
        let log_dir = log_dir.map(|path| match path.strip_suffix('/') {
            Some(trimmed) if !trimmed.is_empty() => trimmed,
            _ => path,
        });
        Self { broker, log_dir }
    }

    pub fn goal(self) -> Goal {
        match self.log_dir {
            Some(path) => Goal::DrainDir(self.broker, path.to_owned()),
            None => Goal::Drain(self.broker),
        }
    }

    /// Returns a warning for the preview if the broker is also a controller.
    pub fn warning(self, quorum: &Quorum) -> Option<String> {
        if let Some(path) = self.log_dir {
            return metadata_step(self.broker, path, quorum);
        }
        let step = voter_step(self.broker, quorum)?;
        Some(format!("Before you stop broker {}: {step}", self.broker))
    }

    /// Returns the tasks of the operator after the last replica has moved, in their order.
    pub fn remaining_steps(self, observation: &Observation, quorum: &Quorum) -> Vec<String> {
        let registered = observation.cluster.brokers.get(&self.broker);
        if let Some(path) = self.log_dir {
            let is_ottla = registered.is_some_and(|broker| broker.is_ottla);
            return log_dir_steps(self.broker, path, is_ottla, quorum);
        }

        let mut steps = Vec::new();
        steps.extend(voter_step(self.broker, quorum));
        if registered.is_some_and(|broker| !broker.is_fenced) {
            steps.push(stop_step(self.broker, observation));
        }
        steps
    }
}

impl fmt::Display for Drain<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.log_dir {
            Some(path) => write!(f, "log directory {path} of broker {}", self.broker),
            None => write!(f, "broker {}", self.broker),
        }
    }
}

/// Returns the steps that remove an empty log directory from a broker.
fn log_dir_steps(broker: i32, path: &str, is_ottla: bool, quorum: &Quorum) -> Vec<String> {
    let mut steps = vec![format!("Stop broker {broker}.")];
    // Apache Kafka does not start with a cordon for a directory that is not in log.dirs.
    if !is_ottla {
        steps.push(uncordon_step(broker, quorum));
    }
    steps.extend(metadata_step(broker, path, quorum));
    steps.push(format!(
        "Remove {path} from log.dirs, and start the broker."
    ));
    steps
}

/// Returns the step that stops a drained broker. The cluster unregisters the broker by itself only
/// if the balancer runs in a broker (`Observation::driver`), and another Ottla broker remains to
/// run it.
fn stop_step(broker: i32, observation: &Observation) -> String {
    let has_other_ottla_broker = observation
        .cluster
        .brokers
        .iter()
        .any(|(id, other)| *id != broker && other.is_ottla && !other.is_fenced);

    if has_other_ottla_broker && observation.driver().is_some() {
        "Stop the broker. The cluster then unregisters it.".to_owned()
    } else {
        format!("Stop the broker. Then unregister it: ottla broker decommission {broker}")
    }
}

fn uncordon_step(broker: i32, quorum: &Quorum) -> String {
    // The broker may be a controller itself, which is stopped by then.
    let others = quorum.endpoints.iter().filter(|(id, _)| **id != broker);
    let address = match others.flat_map(|(_, endpoints)| endpoints).next() {
        Some(endpoint) => endpoint.address.to_string(),
        None => "HOST:PORT".to_owned(),
    };

    format!(
        "Uncordon the directory: kafka-configs --bootstrap-controller {address} --alter --broker \
         {broker} --delete-config cordoned.log.dirs"
    )
}

/// Returns the step that preserves the metadata log if the node is a voter.
///
/// The Admin API neither lists nor moves the metadata log. A broker can fetch it again, but a voter
/// must keep it.
fn metadata_step(node: i32, path: &str, quorum: &Quorum) -> Option<String> {
    let is_voter = quorum.voters.iter().any(|voter| voter.id == node);
    if !is_voter {
        return None;
    }

    Some(format!(
        "Node {node} is a controller. If {path} contains __cluster_metadata-0, copy that and \
         meta.properties to a new directory while the node is stopped, and set \
         metadata.log.dir to it."
    ))
}

/// Returns the step that protects the quorum if the node is a voter.
fn voter_step(node: i32, quorum: &Quorum) -> Option<String> {
    let voter = quorum.voters.iter().find(|voter| voter.id == node)?;

    let step = if quorum.voters.len() == 1 {
        "The node is the only controller. Add another one before you stop it, or keep it with \
         process.roles=controller."
            .to_owned()
    } else if voter.directory.is_nil() {
        // The voters of a static quorum have no directory ids, and cannot be removed at run time.
        "The node is a voter of a static quorum (controller.quorum.voters). Keep it with \
         process.roles=controller."
            .to_owned()
    } else {
        format!(
            "The node is a voter. Remove it from the quorum: kafka-metadata-quorum \
             --bootstrap-server HOST:PORT remove-controller --controller-id {node} \
             --controller-directory-id {}",
            uuid_to_string(voter.directory)
        )
    };
    Some(step)
}
