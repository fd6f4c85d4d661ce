//! Keeps a drained broker decommissioned if it starts again after its unregistration (decision 42).
//!
//! A service manager may restart the broker before the operator removes it. The ids of its log
//! directories distinguish it from a new broker with the same id.

use ottla_base::ids::uuid_to_string;
use ottla_base::{ErrorCode, Uuid};
use ottla_config::balancer::Directive;
use ottla_config::{Settings as _, keys};

use super::configs::config_record;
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
        if session.is_some_and(|session| session.is_valid(now_ms, timeout_ms)) {
            let message = format!(
                "Broker {id} is being decommissioned, and is still running. Stop it first."
            );
            return Err(Problem::new(ErrorCode::PolicyViolation, message));
        }
        let mut records = Vec::new();
        // Registrations have no log directories before `metadata.version` 3.7-IV2.
        if !broker.directories.is_empty() {
            let ids: Vec<String> = broker
                .directories
                .iter()
                .copied()
                .map(uuid_to_string)
                .collect();
            records.push(directive_record(
                &Directive::Decommissioned(id),
                Some(ids.join(",")),
            ));
        }
        // Otherwise the balancer still has to replace its replicas.
        if image.topics.replica_count(id) == 0 {
            records.push(directive_record(&Directive::Drain(id), None));
        }
        Ok(records)
    }
}

/// Returns the records that accompany a registration: they resume the decommission of a returning
/// broker, or free its id for a new one.
pub(super) fn resume_decommission(image: &Image, request: &RegisterBroker) -> Vec<Record> {
    let (id, defaults) = (request.broker_id, ConfigResource::cluster_default());
    let directive = Directive::Decommissioned(id);
    let Some(listed) = image.configs.value(&defaults, &directive.to_string()) else {
        return Vec::new();
    };
    let mut records = vec![directive_record(&directive, None)];
    let is_listed = |dir: &Uuid| listed.split(',').any(|one| one == uuid_to_string(*dir));
    if !image.brokers.contains_key(&id) && request.log_dirs.iter().any(is_listed) {
        records.push(directive_record(
            &Directive::Drain(id),
            Some(Directive::VALUE.to_owned()),
        ));
    }
    records
}

fn directive_record(directive: &Directive, value: Option<String>) -> Record {
    config_record(
        &ConfigResource::cluster_default(),
        directive.to_string(),
        value,
    )
}
