//! Registers and unregisters brokers.
//!
//! Each process of a broker has its own incarnation id. A registration with a new id gets a new
//! broker epoch, and removes the previous process from the ISRs. One with the same id only updates
//! the registration.
//!
//! Ottla's *balancer* moves replicas between brokers, for example to *decommission* one. It stores
//! its state in *directives*, which are dynamic configs with the prefix `ottla.balancer.`.
//! Registration and unregistration keep the directives of the broker up to date.

use std::sync::Arc;

use ottla_base::{ErrorCode, Uuid};
use ottla_config::balancer::{Directive, PREFIX};
use ottla_config::{Settings as _, keys};

use super::brokers::{Session, SessionEvent};
use super::configs::config_record;
use super::decommissioned::resume_decommission;
use super::{Controller, Outcome, Problem};
use crate::features::{KRAFT_VERSION, METADATA_VERSION};
use crate::image::{Broker, ConfigResource, Endpoint, FeatureRange, Image};
use crate::records::{Record, RegisterBrokerRecord, UnregisterBrokerRecord};

/// Kafka reserves ids below this value; log directories cannot use them.
const RESERVED_IDS: u128 = 100;

/// Registration data that a broker sends when it starts.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RegisterBroker {
    pub broker_id: i32,
    pub incarnation_id: Uuid,
    pub endpoints: Vec<Endpoint>,
    pub features: Vec<FeatureRange>,
    pub rack: Option<String>,
    pub log_dirs: Vec<Uuid>,
    /// Broker epoch at its last clean shutdown, or -1.
    pub previous_broker_epoch: i64,
    pub is_migrating_zk_broker: bool,
}

impl Controller {
    /// Registers the broker as fenced. The response is its broker epoch, which is the offset of the
    /// record. The records must therefore be appended directly after the last offset of the image.
    pub fn register_broker(
        &mut self,
        image: &Image,
        request: &RegisterBroker,
        now_ms: i64,
    ) -> Result<Outcome<i64>, Problem> {
        let existing = image.brokers.get(&request.broker_id).map(Arc::as_ref);
        self.refuse_second_incarnation(existing, request, now_ms)?;
        check_features(image, request)?;
        check_directories(image, request)?;

        let same_incarnation =
            existing.filter(|broker| broker.incarnation_id == request.incarnation_id);
        let mut outcome = match same_incarnation {
            Some(broker) => self.update_registration(image, request, broker),
            None => self.register_incarnation(image, request, existing),
        };
        outcome.records.extend(resume_decommission(image, request));

        // A broker that only updates its registration keeps its session, if it has one.
        if same_incarnation.is_none() || !self.sessions.contains_key(&request.broker_id) {
            let session = Session::new(SessionEvent::Registration, now_ms);
            self.sessions.insert(request.broker_id, session);
        }
        Ok(outcome)
    }

    /// Registers a new process, which replaces the `previous` one of the broker if there is one.
    fn register_incarnation(
        &self,
        image: &Image,
        request: &RegisterBroker,
        previous: Option<&Broker>,
    ) -> Outcome<i64> {
        // The previous process shut down cleanly if the broker knows its epoch. Otherwise its
        // unflushed records may be lost, so it cannot remain an eligible leader (ELR) either.
        let mut records = match previous {
            None => Vec::new(),
            Some(broker) if request.previous_broker_epoch == broker.epoch => {
                self.leave_isrs(image, broker.id)
            }
            Some(broker) => self.leave_isrs_and_elrs(image, broker.id),
        };

        // The epoch is the offset of the registration record, which follows the partition changes.
        let broker_epoch = image.offset + 1 + records.len() as i64;
        records.push(registration_record(image, request, broker_epoch).into());
        Outcome::new(records, broker_epoch)
    }

    /// Registers the same process again. It keeps its broker epoch and its state.
    fn update_registration(
        &self,
        image: &Image,
        request: &RegisterBroker,
        broker: &Broker,
    ) -> Outcome<i64> {
        let record = RegisterBrokerRecord {
            fenced: broker.fenced,
            in_controlled_shutdown: broker.in_controlled_shutdown,
            cordoned_log_dirs: broker.cordoned_directories.clone(),
            ..registration_record(image, request, broker.epoch)
        };

        // A broker registers again after an upgrade of `metadata.version` that adds log directories
        // to registrations. It omits the directories that have already failed, but replicas may
        // still be assigned to them. These replicas are offline, and must leave their ISRs. A
        // reserved id, such as UNASSIGNED, names no real directory, and so is never missing.
        let mut records = Vec::new();
        if !record.log_dirs.is_empty() {
            let is_missing =
                |id: &Uuid| id.as_u128() >= RESERVED_IDS && !record.log_dirs.contains(id);
            records = self.leave_isrs_in_directories(image, broker.id, is_missing);
        }

        records.push(record.into());
        Outcome::new(records, broker.epoch)
    }

    /// Unregisters a stopped broker, after removing it from all ISRs and ELRs, and deleting the
    /// configs that the balancer has set for it. Refuses a broker that is being decommissioned and
    /// still runs.
    pub fn unregister_broker(
        &mut self,
        image: &Image,
        broker_id: i32,
        now_ms: i64,
    ) -> Result<Outcome<()>, Problem> {
        let Some(broker) = image.brokers.get(&broker_id) else {
            let message = format!("Broker ID {broker_id} is not currently registered");
            return Err(Problem::new(ErrorCode::BrokerIdNotRegistered, message));
        };

        let mut records = self.leave_isrs_and_elrs(image, broker_id);
        records.extend(self.finish_decommission(image, broker, now_ms)?);
        records.extend(delete_balancer_configs(image, broker_id));
        records.push(Record::from(UnregisterBrokerRecord {
            broker_id,
            broker_epoch: broker.epoch,
        }));

        self.sessions.remove(&broker_id);
        Ok(Outcome::new(records, ()))
    }

    /// Rejects a new process while the registered one with the same broker id appears to be
    /// running.
    fn refuse_second_incarnation(
        &self,
        existing: Option<&Broker>,
        request: &RegisterBroker,
        now_ms: i64,
    ) -> Result<(), Problem> {
        let Some(broker) = existing else {
            return Ok(());
        };

        // The same process may always register again. A new one need not wait for the session to
        // expire if the old one has announced its shutdown, or has refused a connection since its
        // last heartbeat (it is suspected).
        let may_register = broker.incarnation_id == request.incarnation_id
            || !self.has_live_session(broker.id, now_ms)
            || broker.in_controlled_shutdown
            || self.is_suspected(broker.id);
        if may_register {
            return Ok(());
        }

        let message = format!(
            "Another broker is registered with that broker id: {}.",
            broker.id
        );
        Err(Problem::new(
            ErrorCode::DuplicateBrokerRegistration,
            message,
        ))
    }

    /// Returns whether the session of the broker indicates that its registered process is running.
    fn has_live_session(&self, broker_id: i32, now_ms: i64) -> bool {
        let Some(session) = self.sessions.get(&broker_id) else {
            return false;
        };
        let timeout_ms = self.config.get(keys::BROKER_SESSION_TIMEOUT_MS).into();
        if !session.is_valid(now_ms, timeout_ms) {
            return false;
        }

        match session.last_event {
            SessionEvent::Heartbeat => true,
            // As in Kafka, a registration can be replaced until its first heartbeat.
            SessionEvent::Registration => false,
            // This controller started the session when it was elected, and has had no heartbeat
            // since. Assume that the broker runs, with one exception. If the broker runs in this
            // process, its previous process has ended, because this one holds the lock of the log
            // directories.
            SessionEvent::Election => Some(broker_id) != self.local_broker(),
        }
    }
}

/// Deletes the replication throttles and cordons that the balancer has set for a broker, and the
/// directives that mark them as the balancer's (`OwnsRate`, `OwnsCordon`). After the
/// unregistration, no request can change these configs, and a new broker with the same id would
/// inherit them.
fn delete_balancer_configs(image: &Image, broker_id: i32) -> Vec<Record> {
    let resource = ConfigResource::broker(broker_id);
    let value = |key: &str| image.configs.value(&resource, key);

    let mut records = Vec::new();
    let mut owned_dirs = Vec::new();
    for (name, _) in image.configs.with_prefix(&resource, PREFIX) {
        match Directive::parse(name) {
            // A rate that an operator has changed since is no longer the balancer's.
            Some(Directive::OwnsRate(key, rate)) if value(&key) == Some(&rate.to_string()) => {
                records.push(config_record(&resource, key, None));
            }
            Some(Directive::OwnsCordon(path)) => owned_dirs.push(path),
            _ => {}
        }
        records.push(config_record(&resource, name.to_owned(), None));
    }

    records.extend(uncordon_record(image, &resource, &owned_dirs));
    records
}

/// Returns the record that removes `dirs` from the cordoned log directories of a broker, or `None`
/// if none of them is cordoned. The config is deleted if no other directory remains.
fn uncordon_record(image: &Image, broker: &ConfigResource, dirs: &[String]) -> Option<Record> {
    let key = keys::CORDONED_LOG_DIRS.name();
    let cordoned = image.configs.value(broker, key).unwrap_or_default();
    let (removed, remaining): (Vec<&str>, Vec<&str>) = cordoned
        .split(',')
        .map(str::trim)
        .partition(|cordoned_dir| dirs.iter().any(|dir| dir.as_str() == *cordoned_dir));
    if removed.is_empty() {
        return None;
    }

    let value = (!remaining.is_empty()).then(|| remaining.join(","));
    Some(config_record(broker, key.to_owned(), value))
}

fn registration_record(
    image: &Image,
    request: &RegisterBroker,
    broker_epoch: i64,
) -> RegisterBrokerRecord {
    let log_dirs = if image.features.metadata_version().has_directories() {
        request.log_dirs.clone()
    } else {
        Vec::new()
    };

    RegisterBrokerRecord {
        broker_id: request.broker_id,
        is_migrating_zk_broker: request.is_migrating_zk_broker,
        incarnation_id: request.incarnation_id,
        broker_epoch,
        end_points: request.endpoints.clone(),
        features: request.features.clone(),
        rack: request.rack.clone(),
        fenced: true,
        in_controlled_shutdown: false,
        log_dirs,
        cordoned_log_dirs: None,
    }
}

/// Every finalized feature level must be within the range that the broker supports.
fn check_features(image: &Image, request: &RegisterBroker) -> Result<(), Problem> {
    let find_range = |name: &str| request.features.iter().find(|range| range.name == name);
    if find_range(METADATA_VERSION).is_none() {
        let message = format!("Request features do not contain '{METADATA_VERSION}'");
        return Err(Problem::new(ErrorCode::InvalidRegistration, message));
    }

    let kraft_version = (KRAFT_VERSION, image.features.kraft_version);
    for (name, level) in image.features.iter().chain([kraft_version]) {
        // A broker that does not list a feature supports only level 0.
        let (min, max) = match find_range(name) {
            Some(range) => (range.min_supported_version, range.max_supported_version),
            None => (0, 0),
        };
        if !(min..=max).contains(&level) {
            let message = format!(
                "Unable to register because the broker does not support finalized version \
                 {level} of {name}. The broker wants a version between {min} and {max}, inclusive."
            );
            return Err(Problem::new(ErrorCode::UnsupportedVersion, message));
        }
    }
    Ok(())
}

/// The broker must have a log directory, and the id of each must be unique in the cluster.
fn check_directories(image: &Image, request: &RegisterBroker) -> Result<(), Problem> {
    if !image.features.metadata_version().has_directories() {
        return Ok(());
    }

    let refuse = |message: &str| Err(Problem::new(ErrorCode::InvalidRegistration, message));
    if request.log_dirs.is_empty() {
        return refuse("No directories specified in request");
    }

    let mut unique = request.log_dirs.clone();
    unique.sort();
    unique.dedup();
    if unique.len() != request.log_dirs.len() {
        return refuse("Duplicate directory id in request");
    }
    if unique.iter().any(|id| id.as_u128() < RESERVED_IDS) {
        return refuse("Reserved directory id in request");
    }

    for broker in image
        .brokers
        .values()
        .filter(|broker| broker.id != request.broker_id)
    {
        if broker.directories.iter().any(|id| unique.contains(id)) {
            return refuse("A directory id in the request belongs to another broker");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::tests::TestController;

    #[test]
    fn a_fenced_broker_that_is_alive_keeps_its_place() {
        let mut harness = TestController::started();
        assert!(harness.heartbeat(true, false).is_fenced);
        let refused = harness.register(Uuid::from_u128(1001), -1).unwrap_err();
        assert_eq!(refused.code, ErrorCode::DuplicateBrokerRegistration);

        harness.now_ms += 9_000;
        harness.register(Uuid::from_u128(1001), -1).unwrap();
    }

    #[test]
    fn a_registration_without_a_heartbeat_is_replaced_immediately() {
        let mut harness = TestController::started();
        harness.now_ms += 9_000;
        harness.register(Uuid::from_u128(1001), -1).unwrap();
        harness.join(Uuid::from_u128(1002), -1);
    }

    /// Without a session, the balancer could unregister a drained broker that is starting.
    #[test]
    fn a_registration_that_is_retried_after_a_failover_starts_a_session() {
        let mut harness = TestController::started();
        harness.now_ms += 9_000;
        harness.register(Uuid::from_u128(1001), -1).unwrap();

        let image = harness.image();
        harness.controller.activate(&image, harness.now_ms);
        assert!(harness.controller.sessions.is_empty());

        harness.register(Uuid::from_u128(1001), -1).unwrap();
        assert!(harness.controller.sessions.contains_key(&1));
    }

    #[test]
    fn a_running_broker_keeps_its_session_when_it_registers_again() {
        let mut harness = TestController::started();
        let incarnation_id = harness.image().brokers[&1].incarnation_id;
        harness.register(incarnation_id, -1).unwrap();
        let refused = harness.register(Uuid::from_u128(1001), -1).unwrap_err();
        assert_eq!(refused.code, ErrorCode::DuplicateBrokerRegistration);
    }
}
