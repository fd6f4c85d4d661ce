//! Changes dynamic configs, by key or as a whole.
//!
//! IncrementalAlterConfigs and AlterConfigs are both converted to a list of `Update`s for each
//! resource, which are then authorized, validated and turned into records in the same way.
//!
//! Ottla's *balancer*, which moves replicas between brokers, stores its state in broker configs
//! with the prefix `ottla.balancer.`. Such a key is a *directive*. A *maintenance* directive
//! announces that a node will be stopped. The controller accepts it only if the cluster stays
//! available without that node, and then moves the leaders off it.

use std::collections::BTreeMap;

use ottla_base::{ErrorCode, quote, topic_name};
use ottla_config::alter::{
    Change, Op, apply, validate_client_metrics, validate_group, validate_topic,
};
use ottla_config::balancer::{self, Directive};
use ottla_config::{BrokerConfig, ConfigError, EffectiveConfig};

use super::{Controller, Outcome, Problem, Voters, config_pairs, limit_records};
use crate::image::{ConfigKind, ConfigResource, Image};
use crate::records::{ClearElrRecord, ConfigRecord, Record};

pub(super) const MIN_ISR: &str = "min.insync.replicas";
const BROKER_NAME_BYTES_MAX: usize = 32;

pub type AlterConfigsResult = Vec<(ConfigResource, Result<(), Problem>)>;

/// A key and its new value. `None` deletes the key.
type Update = (String, Option<String>);

/// Circumstances of a request that changes configs.
#[derive(Clone, Debug, Default)]
pub struct AlterOptions {
    pub validate_only: bool,
    /// Whether the client has Alter on the cluster, which the keys of the balancer require.
    pub may_change_balancer: bool,
    pub now_ms: i64,
    /// The voters of the quorum, to check that it keeps a majority. Needed only if the request
    /// begins the maintenance of a node.
    pub voters: Voters,
}

impl Controller {
    /// Changes single keys. Each resource succeeds or fails independently.
    pub fn incremental_alter_configs(
        &mut self,
        image: &Image,
        resources: &[(ConfigResource, Vec<Change>)],
        options: &AlterOptions,
    ) -> Outcome<AlterConfigsResult> {
        self.alter(image, resources, options, |resource, changes| {
            let current = image.configs.get(resource);
            let mut updates = Vec::with_capacity(changes.len());
            for change in changes {
                let old_value = current.get(&change.key).map(String::as_str);
                let new_value = apply(resource.kind.scope(), old_value, change)?;
                updates.push((change.key.clone(), new_value));
            }
            Ok(updates)
        })
    }

    /// Replaces all configs of each resource. Keys that the request does not contain are removed.
    ///
    /// The keys of the balancer stay as they are, because the request may be based on a partial or
    /// stale copy (decision 42).
    pub fn alter_configs(
        &mut self,
        image: &Image,
        resources: &[(ConfigResource, BTreeMap<String, String>)],
        options: &AlterOptions,
    ) -> Outcome<AlterConfigsResult> {
        self.alter(image, resources, options, |resource, values| {
            let is_replaced =
                |key: &String| resource.kind != ConfigKind::Broker || !balancer::is_key(key);

            let mut updates = Vec::new();
            for (key, value) in values.iter().filter(|(key, _)| is_replaced(key)) {
                let change = Change {
                    key: key.clone(),
                    op: Op::Set,
                    value: Some(value.clone()),
                };
                let new_value = apply(resource.kind.scope(), None, &change)?;
                updates.push((key.clone(), new_value));
            }

            for key in image.configs.get(resource).keys() {
                if is_replaced(key) && !values.contains_key(key) {
                    updates.push((key.clone(), None));
                }
            }
            Ok(updates)
        })
    }

    /// Handles either request. `to_updates` converts the part of the request for one resource.
    fn alter<C>(
        &mut self,
        image: &Image,
        resources: &[(ConfigResource, C)],
        options: &AlterOptions,
        to_updates: impl Fn(&ConfigResource, &C) -> Result<Vec<Update>, ConfigError>,
    ) -> Outcome<AlterConfigsResult> {
        let defaults = self.effective(image);
        let resource_records = |resource: &ConfigResource, requested: &C| -> Result<_, Problem> {
            let updates = to_updates(resource, requested)?;
            let updates = authorize_balancer_keys(image, resource, updates, options)?;
            check_updates(image, &defaults, resource, &updates)?;

            let new_records = update_records(image, resource, updates);
            self.check_maintenance(image, &new_records, options)?;
            Ok(new_records)
        };

        let mut records = Vec::new();
        let mut response = Vec::with_capacity(resources.len());
        for (resource, requested) in resources {
            match resource_records(resource, requested) {
                Ok(new_records) => {
                    records.extend(new_records);
                    response.push((resource.clone(), Ok(())));
                }
                Err(problem) => response.push((resource.clone(), Err(problem))),
            }
        }

        let mut outcome = limit_records(Outcome { records, response });
        if options.validate_only {
            outcome.records.clear();
        }

        // Some configs also change partitions: offline partitions get back the ELRs that a new
        // `min.insync.replicas` has cleared, and the leaders move off a node whose maintenance
        // begins. Those records do not count towards the limit.
        self.keep_eligible_leaders(image, &mut outcome.records);
        self.begin_maintenance(image, &mut outcome.records);
        outcome
    }
}

/// Rejects changes of the balancer's keys if the client lacks the permission. Drops those that
/// change nothing, because Apache Kafka's brokers log their whole configuration for each record.
fn authorize_balancer_keys(
    image: &Image,
    resource: &ConfigResource,
    mut updates: Vec<Update>,
    options: &AlterOptions,
) -> Result<Vec<Update>, Problem> {
    if resource.kind != ConfigKind::Broker {
        return Ok(updates);
    }

    updates.retain(|(key, value)| {
        !balancer::is_key(key) || image.configs.value(resource, key) != value.as_deref()
    });
    if !options.may_change_balancer && updates.iter().any(|(key, _)| balancer::is_key(key)) {
        let code = ErrorCode::ClusterAuthorizationFailed;
        return Err(Problem::new(code, code.message()));
    }
    Ok(updates)
}

/// Validates the updates of one resource.
///
/// Kafka validates the resource name first, then the values, and checks last whether the resource
/// exists.
fn check_updates(
    image: &Image,
    defaults: &EffectiveConfig,
    resource: &ConfigResource,
    updates: &[Update],
) -> Result<(), Problem> {
    check_name(resource)?;
    check_cordon(image, resource, updates)?;

    let before: BTreeMap<&str, &str> = config_pairs(image, resource).collect();
    let mut after = before.clone();
    for (key, value) in updates {
        match value {
            Some(value) => after.insert(key, value),
            None => after.remove(key.as_str()),
        };
    }

    check_values(defaults, resource, &after, &before)?;
    check_resource_type(image, resource, updates)?;
    super::remote_log_metadata::check_configs(resource, &before, &after)?;
    check_exists(image, defaults.node(), resource)?;

    let touches_min_isr = updates.iter().any(|(key, _)| key == MIN_ISR);
    if touches_min_isr && image.features.is_elr_enabled() {
        check_min_isr(resource, &after)?;
    }
    Ok(())
}

/// Returns the records for the validated updates of one resource.
fn update_records(image: &Image, resource: &ConfigResource, updates: Vec<Update>) -> Vec<Record> {
    let current = image.configs.get(resource);

    let mut records = Vec::new();
    for (key, value) in updates {
        // An unchanged value of a broker is written again: this makes the node reload the files
        // that the value refers to.
        let is_unchanged = current.get(&key) == value.as_ref();
        if is_unchanged && resource.kind != ConfigKind::Broker {
            continue;
        }

        if key == MIN_ISR && image.features.is_elr_enabled() {
            records.push(clear_elr(resource));
        }
        records.push(config_record(resource, key, value));
    }
    records
}

/// Rejects a cordon that the metadata version of the cluster does not support.
fn check_cordon(
    image: &Image,
    resource: &ConfigResource,
    updates: &[Update],
) -> Result<(), Problem> {
    const KEY: &str = "cordoned.log.dirs";
    let version = image.features.metadata_version();

    let is_cordon =
        resource.kind == ConfigKind::Broker && updates.iter().any(|(key, _)| key == KEY);
    if is_cordon && !version.has_cordoned_dirs() {
        let message = format!(
            "The {KEY} configuration value cannot be set because it requires metadata.version >= \
             4.3-IV0"
        );
        return Err(Problem::new(ErrorCode::InvalidConfig, message));
    }
    Ok(())
}

/// Nodes of older releases would damage the configs of a resource type that they do not know.
/// Deleting such a config is always allowed.
fn check_resource_type(
    image: &Image,
    resource: &ConfigResource,
    updates: &[Update],
) -> Result<(), Problem> {
    let version = image.features.metadata_version();

    let sets_value = updates.iter().any(|(_, value)| value.is_some());
    if sets_value && !image.features.has_configs_of(resource.kind) {
        let message = format!(
            "Configs of this resource type require a later metadata.version than {version}."
        );
        return Err(Problem::new(ErrorCode::UnsupportedVersion, message));
    }
    Ok(())
}

fn check_values(
    defaults: &EffectiveConfig,
    resource: &ConfigResource,
    after: &BTreeMap<&str, &str>,
    before: &BTreeMap<&str, &str>,
) -> Result<(), Problem> {
    match resource.kind {
        ConfigKind::Topic => validate_topic(after, before, defaults)?,
        ConfigKind::Group => validate_group(after, defaults)?,
        ConfigKind::ClientMetrics => validate_client_metrics(&resource.name, after)?,
        // Only the broker itself can validate its configs. It ignores invalid values that were sent
        // to the controller directly.
        ConfigKind::Broker => {}
    }
    Ok(())
}

impl From<ConfigError> for Problem {
    fn from(error: ConfigError) -> Self {
        Self::new(error.code, error.message)
    }
}

fn check_name(resource: &ConfigResource) -> Result<(), Problem> {
    let name = &resource.name;
    let invalid = |message: &str| Err(Problem::new(ErrorCode::InvalidRequest, message));

    match resource.kind {
        ConfigKind::Topic if name.is_empty() => invalid("Default topic resources are not allowed."),
        ConfigKind::Group if name.is_empty() => invalid("Default group resources are not allowed."),
        ConfigKind::Topic => match topic_name::problem(name) {
            Some(problem) => Err(Problem::new(ErrorCode::InvalidTopicException, problem)),
            None => Ok(()),
        },
        // Leading zeros can make a valid broker id arbitrarily long. The name is copied into the
        // record of each key, so its length is limited.
        ConfigKind::Broker if name.len() > BROKER_NAME_BYTES_MAX => {
            invalid(&format!("Invalid broker name '{}'", quote::name(name)))
        }
        _ => Ok(()),
    }
}

/// Returns whether a broker or a controller has this id. A voter may not be registered yet.
pub(super) fn is_node(image: &Image, config: &BrokerConfig, id: i32) -> bool {
    image.brokers.contains_key(&id)
        || image.controllers.contains_key(&id)
        || image.voters.iter().any(|voter| voter.id == id)
        || config.voters.iter().any(|voter| voter.id == id)
}

/// Rejects the configs of a topic or a node that the cluster does not have.
fn check_exists(
    image: &Image,
    config: &BrokerConfig,
    resource: &ConfigResource,
) -> Result<(), Problem> {
    let name = &resource.name;
    match resource.kind {
        ConfigKind::Topic if image.topics.by_name(name).is_none() => Err(Problem::new(
            ErrorCode::UnknownTopicOrPartition,
            format!("The topic '{name}' does not exist."),
        )),
        // The empty name stands for the defaults of all brokers, which always exist.
        ConfigKind::Broker if !name.is_empty() => match name.parse::<i32>() {
            Ok(id) if is_node(image, config, id) => Ok(()),
            Ok(id) => Err(Problem::new(
                ErrorCode::BrokerIdNotRegistered,
                format!("No broker with id {id} found."),
            )),
            Err(_) => Err(Problem::new(
                ErrorCode::InvalidRequest,
                format!("Invalid broker name '{name}'"),
            )),
        },
        _ => Ok(()),
    }
}

/// With ELR, all controllers must use the same `min.insync.replicas`. It can therefore be set only
/// for the cluster or for a topic, and the cluster's value cannot be removed.
fn check_min_isr(resource: &ConfigResource, after: &BTreeMap<&str, &str>) -> Result<(), Problem> {
    let refuse = |message: &str| Err(Problem::new(ErrorCode::InvalidConfig, message));
    if resource.kind != ConfigKind::Broker {
        return Ok(());
    }

    if !resource.name.is_empty() {
        return refuse("Broker-level min.insync.replicas cannot be altered while ELR is enabled.");
    }
    if !after.contains_key(MIN_ISR) {
        return refuse("Cluster-level min.insync.replicas cannot be removed while ELR is enabled.");
    }
    Ok(())
}

/// Returns the record that clears the ELRs of a topic, or of all topics (the empty name) if the
/// cluster's value changes. With a lower `min.insync.replicas`, a leader could commit records that
/// the members of the ELR lack.
fn clear_elr(resource: &ConfigResource) -> Record {
    let topic_name = match resource.kind {
        ConfigKind::Topic => resource.name.clone(),
        _ => String::new(),
    };
    ClearElrRecord { topic_name }.into()
}

/// Returns the record that sets a config, or deletes it if `value` is `None`.
pub(super) fn config_record(
    resource: &ConfigResource,
    name: String,
    value: Option<String>,
) -> Record {
    let record = ConfigRecord {
        resource_type: resource.kind.code(),
        resource_name: resource.name.clone(),
        name,
        value,
    };
    record.into()
}

/// Returns the record that sets a directive of the balancer, or deletes it if `value` is `None`.
pub(super) fn directive_record(directive: &Directive, value: Option<String>) -> Record {
    config_record(
        &ConfigResource::cluster_default(),
        directive.to_string(),
        value,
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::tests::{TestController, topic};

    /// Changes one config in a running cluster with topic `t`, and compares the new value (`-` for
    /// none) or the error.
    #[track_caller]
    fn check(
        harness: &mut TestController,
        resource: ConfigResource,
        key: &str,
        op: Op,
        value: Option<&str>,
        after: &str,
    ) {
        let change = Change {
            key: key.into(),
            op,
            value: value.map(Into::into),
        };
        let changes = [(resource.clone(), vec![change])];
        let image = harness.image();
        let outcome = harness.controller.incremental_alter_configs(
            &image,
            &changes,
            &AlterOptions::default(),
        );
        let (_, result) = harness.done(outcome).pop().unwrap();

        let image = harness.image();
        let shown = match &result {
            Ok(()) => image.configs.value(&resource, key).unwrap_or("-"),
            Err(problem) => problem.code.name(),
        };
        assert_eq!(shown, after, "{key} {op:?} {value:?}");
    }

    #[test]
    fn removed_keys_in_the_log_are_dropped_except_for_brokers() {
        let mut harness = TestController::started();
        harness.create(topic("t", 1)).unwrap();
        let t = ConfigResource::topic("t");
        let all = ConfigResource::cluster_default();
        let group = ConfigResource::new(ConfigKind::Group, "g");

        let old = "message.format.version";
        let records = [&t, &group, &all]
            .map(|resource| config_record(resource, old.into(), Some("1.0".into())));
        harness.done(Outcome {
            records: records.into(),
            response: (),
        });
        let image = harness.image();
        let values = [&t, &group, &all].map(|resource| image.configs.value(resource, old));
        assert_eq!(values, [None, None, Some("1.0")]);

        check(
            &mut harness,
            t.clone(),
            "retention.ms",
            Op::Set,
            Some("5"),
            "5",
        );
        check(&mut harness, t.clone(), old, Op::Delete, None, "-");
        check(&mut harness, t, old, Op::Set, Some("2.8"), "INVALID_CONFIG");
    }

    #[test]
    fn configs_change_key_by_key() {
        use Op::*;
        let mut harness = TestController::started();
        harness.create(topic("t", 1)).unwrap();
        let h = &mut harness;
        let t = || ConfigResource::topic("t");
        let all = ConfigResource::cluster_default;

        check(h, t(), "retention.ms", Set, Some("7"), "7");
        check(h, t(), "retention.ms", Append, Some("7"), "INVALID_CONFIG");
        check(h, t(), "retention.ms", Set, Some("soon"), "INVALID_CONFIG");
        check(h, t(), "retention.ms", Delete, None, "-");

        check(
            h,
            t(),
            "cleanup.policy",
            Append,
            Some("compact"),
            "delete,compact",
        );
        check(
            h,
            t(),
            "cleanup.policy",
            Subtract,
            Some("delete"),
            "compact",
        );

        check(h, t(), "nonsense", Set, Some("7"), "INVALID_CONFIG");
        check(
            h,
            ConfigResource::topic("u"),
            "retention.ms",
            Set,
            Some("7"),
            "UNKNOWN_TOPIC_OR_PARTITION",
        );
        check(
            h,
            ConfigResource::broker(1),
            "log.cleaner.threads",
            Set,
            Some("2"),
            "2",
        );
        check(
            h,
            ConfigResource::broker(9),
            "log.cleaner.threads",
            Set,
            Some("2"),
            "BROKER_ID_NOT_REGISTERED",
        );

        // With ELR, `min.insync.replicas` of the cluster is always in the log, and brokers cannot
        // override it.
        check(h, all(), "min.insync.replicas", Set, Some("2"), "2");
        check(
            h,
            all(),
            "min.insync.replicas",
            Delete,
            None,
            "INVALID_CONFIG",
        );
        check(
            h,
            ConfigResource::broker(1),
            "min.insync.replicas",
            Set,
            Some("2"),
            "INVALID_CONFIG",
        );
    }

    #[test]
    fn one_request_makes_a_limited_number_of_changes() {
        let mut harness = TestController::started();
        let image = harness.image();
        // Broker configs are written even if they do not change, so that the broker reloads the
        // files that they refer to.
        let change = Change {
            key: "log.cleaner.threads".into(),
            op: Op::Set,
            value: Some("2".into()),
        };
        let mut alter = |count: usize| {
            let resources = vec![(ConfigResource::broker(1), vec![change.clone()]); count];
            let outcome = harness.controller.incremental_alter_configs(
                &image,
                &resources,
                &AlterOptions::default(),
            );
            let refused = outcome
                .response
                .iter()
                .filter_map(|(_, result)| result.as_ref().err())
                .filter(|problem| problem.code == ErrorCode::PolicyViolation);
            (outcome.records.len(), refused.count())
        };

        assert_eq!(alter(10_000), (10_000, 0));
        assert_eq!(alter(10_001), (0, 10_001));
    }

    #[test]
    fn configs_are_replaced_as_a_whole() {
        let mut harness = TestController::started();
        harness.create(topic("t", 1)).unwrap();
        let t = ConfigResource::topic("t");

        for (key, value) in [("retention.ms", "7"), ("segment.ms", "9")] {
            let replacement = BTreeMap::from([(key.to_owned(), value.to_owned())]);
            let image = harness.image();
            let outcome = harness.controller.alter_configs(
                &image,
                &[(t.clone(), replacement)],
                &AlterOptions::default(),
            );
            harness.done(outcome).pop().unwrap().1.unwrap();

            let image = harness.image();
            let stored: Vec<_> = config_pairs(&image, &t).collect();
            assert_eq!(stored, vec![(key, value)]);
        }
    }
}
