//! Keeps a drained broker decommissioned if it starts again after its unregistration (decision 42).
//!
//! To decommission a broker, Ottla's balancer *drains* it: it moves all replicas off the broker,
//! and unregisters it once it has stopped. The request is stored as a *directive*, a cluster-wide
//! config such as `ottla.balancer.drain.3` (`Directive::Drain`).
//!
//! A service manager may restart the broker before the operator removes it. The unregistration
//! therefore stores the ids of its log directories in another directive
//! (`Directive::Decommissioned`). They distinguish it from a new broker with the same id.

use ottla_base::ids::uuid_to_string;
use ottla_base::{ErrorCode, Uuid};
use ottla_config::balancer::Directive;
use ottla_config::{Settings as _, keys};

use super::configs::directive_record;
use super::{Controller, Problem, RegisterBroker};
use crate::image::{Broker, ConfigResource, Image};
use crate::records::Record;

impl Controller {
    /// Returns the records that accompany the unregistration of a broker with a
    /// [`Directive::Drain`].
    ///
    /// Fails with POLICY_VIOLATION if that broker is running. It is fenced while it starts, so the
    /// balancer cannot distinguish it from one that has stopped.
    pub(super) fn finish_decommission(
        &self,
        image: &Image,
        broker: &Broker,
        now_ms: i64,
    ) -> Result<Vec<Record>, Problem> {
        let id = broker.id;
        if !image.configs.has_directive(&Directive::Drain(id)) {
            return Ok(Vec::new());
        }

        let timeout_ms = self.config.get(keys::BROKER_SESSION_TIMEOUT_MS).into();
        let session = self.sessions.get(&id);
        let is_running = session.is_some_and(|session| session.is_valid(now_ms, timeout_ms));
        if is_running {
            let message = format!(
                "Broker {id} is being decommissioned, and is still running. Stop it first."
            );
            return Err(Problem::new(ErrorCode::PolicyViolation, message));
        }

        // Store the ids of the log directories, by which the broker is recognized if it returns.
        // Registrations have none before `metadata.version` 3.7-IV2.
        let mut records = Vec::new();
        if !broker.directories.is_empty() {
            let directory_ids: Vec<String> = broker
                .directories
                .iter()
                .copied()
                .map(uuid_to_string)
                .collect();
            let value = Some(directory_ids.join(","));
            records.push(directive_record(&Directive::Decommissioned(id), value));
        }

        // The drain continues while the broker has replicas, which the balancer still has to
        // replace.
        if image.topics.replica_count(id) == 0 {
            records.push(directive_record(&Directive::Drain(id), None));
        }
        Ok(records)
    }
}

/// Returns the records that accompany a registration: they resume the decommission of a returning
/// broker, or free its id for a new one.
pub(super) fn resume_decommission(image: &Image, request: &RegisterBroker) -> Vec<Record> {
    let id = request.broker_id;
    let defaults = ConfigResource::cluster_default();
    let directive = Directive::Decommissioned(id);
    let Some(old_directories) = image.configs.value(&defaults, &directive.to_string()) else {
        return Vec::new();
    };

    let is_old = |directory: &Uuid| {
        old_directories
            .split(',')
            .any(|old| old == uuid_to_string(*directory))
    };
    let has_returned = !image.brokers.contains_key(&id) && request.log_dirs.iter().any(is_old);

    // The stored ids are deleted in either case. A returning broker is drained again, and its next
    // unregistration stores them again.
    let mut records = vec![directive_record(&directive, None)];
    if has_returned {
        let value = Some(Directive::VALUE.to_owned());
        records.push(directive_record(&Directive::Drain(id), value));
    }
    records
}
