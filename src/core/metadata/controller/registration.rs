//! Registers and unregisters brokers.

use ottla_base::{ErrorCode, Uuid};
use ottla_config::balancer::{Directive, PREFIX};
use ottla_config::{Settings as _, keys};

use super::brokers::{Session, SessionEvent};
use super::configs::config_record;
use super::decommissioned::resume_decommission;
use super::{Controller, Outcome, Problem};
use crate::features::METADATA_VERSION;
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
        let existing = image.brokers.get(&request.broker_id);
        self.refuse_second_incarnation(existing.map(|b| &**b), request, now_ms)?;
        check_features(image, request)?;
        check_directories(image, request)?;
        let is_same_incarnation =
            existing.is_some_and(|broker| broker.incarnation_id == request.incarnation_id);
        let mut records = Vec::new();
        let mut broker_epoch = None;
        if let Some(broker) = existing {
            if is_same_incarnation {
                broker_epoch = Some(broker.epoch);
            } else {
                // A new process has replaced the old one. Unless the old process shut down cleanly,
                // its unflushed records are lost.
                let is_unclean = request.previous_broker_epoch != broker.epoch;
                records = if is_unclean {
                    self.partitions_after_unclean_shutdown(image, broker.id)
                } else {
                    self.partitions_without(image, broker.id)
                };
            }
        }
        let broker_epoch = broker_epoch.unwrap_or(image.offset + 1 + records.len() as i64);
        let mut record = registration_record(image, request, broker_epoch);
        if let Some(broker) = existing.filter(|_| is_same_incarnation) {
            record.fenced = broker.fenced;
            record.in_controlled_shutdown = broker.in_controlled_shutdown;
            record
                .cordoned_log_dirs
                .clone_from(&broker.cordoned_directories);
            // The broker registers again after an upgrade that adds log directories to
            // registrations. A directory that failed before this is missing, but its replicas may
            // have been assigned to it.
            if !record.log_dirs.is_empty() {
                let is_missing =
                    |id: &Uuid| id.as_u128() >= RESERVED_IDS && !record.log_dirs.contains(id);
                records = self.partitions_in_directories(image, broker.id, is_missing);
            }
        }
        records.push(record.into());
        records.extend(resume_decommission(image, request));
        if !is_same_incarnation || !self.sessions.contains_key(&request.broker_id) {
            let session = Session::new(SessionEvent::Registration, now_ms);
            self.sessions.insert(request.broker_id, session);
        }
        Ok(Outcome {
            records,
            response: broker_epoch,
        })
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
        let broker = image.brokers.get(&broker_id).ok_or_else(|| {
            Problem::new(
                ErrorCode::BrokerIdNotRegistered,
                format!("Broker ID {broker_id} is not currently registered"),
            )
        })?;
        let mut records = self.partitions_after_unclean_shutdown(image, broker_id);
        records.extend(self.finish_decommission(image, broker, now_ms)?);
        records.extend(delete_balancer_configs(image, broker_id));
        records.push(
            UnregisterBrokerRecord {
                broker_id,
                broker_epoch: broker.epoch,
            }
            .into(),
        );
        self.sessions.remove(&broker_id);
        Ok(Outcome {
            records,
            response: (),
        })
    }

    fn refuse_second_incarnation(
        &self,
        existing: Option<&Broker>,
        request: &RegisterBroker,
        now_ms: i64,
    ) -> Result<(), Problem> {
        let Some(broker) = existing.filter(|b| b.incarnation_id != request.incarnation_id) else {
            return Ok(());
        };
        let timeout_ms = self.config.get(keys::BROKER_SESSION_TIMEOUT_MS).into();
        let session = self
            .sessions
            .get(&broker.id)
            .filter(|session| session.is_valid(now_ms, timeout_ms));
        let is_alive = session.is_some_and(|session| match session.last_event {
            SessionEvent::Heartbeat => true,
            // As in Kafka, a registration can be replaced until its first heartbeat.
            SessionEvent::Registration => false,
            // If the broker runs in this process, its previous process has ended, because this one
            // holds the lock of the log directories.
            SessionEvent::Election => Some(broker.id) != self.local_broker(),
        });
        if !is_alive || broker.in_controlled_shutdown || self.is_suspected(broker.id) {
            return Ok(());
        }
        Err(Problem::new(
            ErrorCode::DuplicateBrokerRegistration,
            format!(
                "Another broker is registered with that broker id: {}.",
                broker.id
            ),
        ))
    }
}

/// Deletes the `Owns…` directives of a broker, and the throttles and cordons that they own. After
/// the unregistration, no request can change them, and a new broker with the same id would inherit
/// them.
fn delete_balancer_configs(image: &Image, broker_id: i32) -> Vec<Record> {
    let resource = ConfigResource::broker(broker_id);
    let value = |key: &str| image.configs.value(&resource, key);
    let cordoned = value(keys::CORDONED_LOG_DIRS.name()).unwrap_or_default();
    let mut cordoned: Vec<&str> = cordoned.split(',').map(str::trim).collect();
    let cordoned_before = cordoned.len();
    let mut records = Vec::new();
    for (name, _) in image.configs.with_prefix(&resource, PREFIX) {
        match Directive::parse(name) {
            Some(Directive::OwnsRate(key, rate)) if value(&key) == Some(&rate.to_string()) => {
                records.push(config_record(&resource, key, None));
            }
            Some(Directive::OwnsCordon(path)) => cordoned.retain(|dir| *dir != path),
            _ => {}
        }
        records.push(config_record(&resource, name.to_owned(), None));
    }
    if cordoned.len() < cordoned_before {
        let remaining = (!cordoned.is_empty()).then(|| cordoned.join(","));
        records.push(config_record(
            &resource,
            keys::CORDONED_LOG_DIRS.into(),
            remaining,
        ));
    }
    records
}

fn registration_record(
    image: &Image,
    request: &RegisterBroker,
    broker_epoch: i64,
) -> RegisterBrokerRecord {
    let has_directories = image.features.metadata_version().has_directories();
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
        log_dirs: if has_directories {
            request.log_dirs.clone()
        } else {
            Vec::new()
        },
        cordoned_log_dirs: None,
    }
}

/// Every finalized feature level must be within the range that the broker supports.
fn check_features(image: &Image, request: &RegisterBroker) -> Result<(), Problem> {
    if !request.features.iter().any(|f| f.name == METADATA_VERSION) {
        return Err(Problem::new(
            ErrorCode::InvalidRegistration,
            format!("Request features do not contain '{METADATA_VERSION}'"),
        ));
    }
    let finalized = image
        .features
        .iter()
        .chain([(crate::features::KRAFT_VERSION, image.features.kraft_version)]);
    for (name, level) in finalized {
        let range = request.features.iter().find(|f| f.name == name);
        let is_supported = range.map_or(level == 0, |f| {
            (f.min_supported_version..=f.max_supported_version).contains(&level)
        });
        if !is_supported {
            return Err(Problem::new(
                ErrorCode::UnsupportedVersion,
                format!(
                    "Unable to register because the broker does not support finalized version \
                     {level} of {name}. The broker wants a version between {} and {}, inclusive.",
                    range.map_or(0, |f| f.min_supported_version),
                    range.map_or(0, |f| f.max_supported_version)
                ),
            ));
        }
    }
    Ok(())
}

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
    let of_another = image.brokers.values().filter(|b| b.id != request.broker_id);
    for broker in of_another {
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
