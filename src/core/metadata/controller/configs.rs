//! Changes dynamic configs, by key or as a whole.

use std::collections::BTreeMap;

use ottla_base::{ErrorCode, quote, topic_name};
use ottla_config::alter::{
    Change, Op, apply, validate_client_metrics, validate_group, validate_topic,
};
use ottla_config::{BrokerConfig, ConfigError, EffectiveConfig, balancer};

use super::{Controller, Outcome, Problem, Voters, limited, pairs};
use crate::image::{ConfigKind, ConfigResource, Image};
use crate::records::{ClearElrRecord, ConfigRecord, Record};

pub(super) const MIN_ISR: &str = "min.insync.replicas";
const BROKER_NAME_BYTES_MAX: usize = 32;

pub type AlterConfigsResult = Vec<(ConfigResource, Result<(), Problem>)>;

/// Circumstances of a request that changes configs.
#[derive(Clone, Debug, Default)]
pub struct AlterOptions {
    pub validate_only: bool,
    /// Whether the client has Alter on the cluster, which the keys of the balancer require.
    pub may_change_balancer: bool,
    pub now_ms: i64,
    /// Needed only if the request begins the maintenance of a node.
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
            let mut after = Vec::with_capacity(changes.len());
            for change in changes {
                let value = apply(
                    resource.kind.scope(),
                    current.get(&change.key).map(String::as_str),
                    change,
                )?;
                after.push((change.key.clone(), value));
            }
            Ok(after)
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
            let mut after = Vec::new();
            for (key, value) in values.iter().filter(|(key, _)| is_replaced(key)) {
                let change = Change {
                    key: key.clone(),
                    op: Op::Set,
                    value: Some(value.clone()),
                };
                after.push((key.clone(), apply(resource.kind.scope(), None, &change)?));
            }
            let unnamed = image
                .configs
                .get(resource)
                .keys()
                .filter(|key| is_replaced(key) && !values.contains_key(*key));
            after.extend(unnamed.map(|key| (key.clone(), None)));
            Ok(after)
        })
    }

    fn alter<C>(
        &mut self,
        image: &Image,
        resources: &[(ConfigResource, C)],
        options: &AlterOptions,
        after: impl Fn(&ConfigResource, &C) -> Result<Vec<(String, Option<String>)>, ConfigError>,
    ) -> Outcome<AlterConfigsResult> {
        let defaults = self.effective(image);
        let mut records = Vec::new();
        let mut response = Vec::with_capacity(resources.len());
        for (resource, change) in resources {
            let result = after(resource, change)
                .map_err(Problem::from)
                .and_then(|after| authorized(image, resource, after, options))
                .and_then(|after| alter_resource(image, &defaults, resource, after))
                .and_then(|made| self.check_maintenance(image, &made, options).map(|()| made));
            let result = result.map(|mut made| records.append(&mut made));
            response.push((resource.clone(), result));
        }
        let mut outcome = limited(Outcome { records, response });
        if options.validate_only {
            outcome.records.clear();
        }
        self.keep_eligible_leaders(image, &mut outcome.records);
        self.begin_maintenance(image, &mut outcome.records);
        outcome
    }
}

/// Rejects changes of the balancer's keys if the client lacks the permission. Drops those that
/// change nothing, because Apache Kafka's brokers log their whole configuration for each record.
fn authorized(
    image: &Image,
    resource: &ConfigResource,
    mut changes: Vec<(String, Option<String>)>,
    options: &AlterOptions,
) -> Result<Vec<(String, Option<String>)>, Problem> {
    if resource.kind != ConfigKind::Broker {
        return Ok(changes);
    }
    changes.retain(|(key, value)| {
        !balancer::is_key(key) || image.configs.value(resource, key) != value.as_deref()
    });
    if !options.may_change_balancer && changes.iter().any(|(key, _)| balancer::is_key(key)) {
        let code = ErrorCode::ClusterAuthorizationFailed;
        return Err(Problem::new(code, code.message()));
    }
    Ok(changes)
}

fn alter_resource(
    image: &Image,
    defaults: &EffectiveConfig,
    resource: &ConfigResource,
    changes: Vec<(String, Option<String>)>,
) -> Result<Vec<Record>, Problem> {
    refuse_name(resource)?;
    refuse_unsupported_cordon(image, resource, &changes)?;
    if !image.features.has_configs_of(resource.kind)
        && changes.iter().any(|(_, value)| value.is_some())
    {
        let version = image.features.metadata_version();
        return Err(Problem::new(
            ErrorCode::UnsupportedVersion,
            format!(
                "Configs of this resource type require a later metadata.version than {version}."
            ),
        ));
    }
    let before: BTreeMap<&str, &str> = pairs(image, resource).collect();
    let mut own = before.clone();
    for (key, value) in &changes {
        match value {
            Some(value) => own.insert(key, value),
            None => own.remove(key.as_str()),
        };
    }
    validate(defaults, resource, &own, &before)?;
    super::remote_log_metadata::check_configs(resource, &before, &own)?;
    refuse_unknown(image, defaults.node(), resource)?;
    let elr = image.features.is_elr_enabled();
    let touches_min_isr = changes.iter().any(|(key, _)| key == MIN_ISR);
    if elr && touches_min_isr {
        refuse_min_isr(resource, &own)?;
    }
    let mut records = Vec::new();
    for (key, value) in changes {
        // An unchanged value of a broker is written again: this makes the node reload the files
        // that the value refers to.
        let is_same = before.get(key.as_str()).copied() == value.as_deref();
        if is_same && resource.kind != ConfigKind::Broker {
            continue;
        }
        if elr && key == MIN_ISR {
            records.push(clear_elr(resource));
        }
        records.push(config_record(resource, key, value));
    }
    Ok(records)
}

fn refuse_unsupported_cordon(
    image: &Image,
    resource: &ConfigResource,
    changes: &[(String, Option<String>)],
) -> Result<(), Problem> {
    const KEY: &str = "cordoned.log.dirs";
    let is_cordon =
        resource.kind == ConfigKind::Broker && changes.iter().any(|(key, _)| key == KEY);
    if is_cordon && !image.features.metadata_version().has_cordoned_dirs() {
        let message = format!(
            "The {KEY} configuration value cannot be set because it requires metadata.version >= \
             4.3-IV0"
        );
        return Err(Problem::new(ErrorCode::InvalidConfig, message));
    }
    Ok(())
}

fn validate(
    defaults: &EffectiveConfig,
    resource: &ConfigResource,
    own: &BTreeMap<&str, &str>,
    before: &BTreeMap<&str, &str>,
) -> Result<(), Problem> {
    match resource.kind {
        ConfigKind::Topic => validate_topic(own, before, defaults)?,
        ConfigKind::Group => validate_group(own, defaults)?,
        ConfigKind::ClientMetrics => validate_client_metrics(&resource.name, own)?,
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

/// Kafka validates the resource name first, then the values, and checks last whether the resource
/// exists.
fn refuse_name(resource: &ConfigResource) -> Result<(), Problem> {
    let problem = match resource.kind {
        ConfigKind::Topic if resource.name.is_empty() => {
            "Default topic resources are not allowed.".to_owned()
        }
        ConfigKind::Group if resource.name.is_empty() => {
            "Default group resources are not allowed.".to_owned()
        }
        ConfigKind::Topic => match topic_name::problem(&resource.name) {
            Some(problem) => return Err(Problem::new(ErrorCode::InvalidTopicException, problem)),
            None => return Ok(()),
        },
        // An id may have leading zeros, and the record of each key repeats them.
        ConfigKind::Broker if resource.name.len() > BROKER_NAME_BYTES_MAX => {
            format!("Invalid broker name '{}'", quote::name(&resource.name))
        }
        _ => return Ok(()),
    };
    Err(Problem::new(ErrorCode::InvalidRequest, problem))
}

/// Returns whether a broker or a controller has this id. A voter may not be registered yet.
pub(super) fn is_node(image: &Image, config: &BrokerConfig, id: i32) -> bool {
    image.brokers.contains_key(&id)
        || image.controllers.contains_key(&id)
        || image.voters.iter().any(|voter| voter.id == id)
        || config.voters.iter().any(|voter| voter.id == id)
}

fn refuse_unknown(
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
fn refuse_min_isr(resource: &ConfigResource, own: &BTreeMap<&str, &str>) -> Result<(), Problem> {
    let refuse = |message: &str| Err(Problem::new(ErrorCode::InvalidConfig, message));
    match (resource.kind, resource.name.is_empty()) {
        (ConfigKind::Broker, false) => {
            refuse("Broker-level min.insync.replicas cannot be altered while ELR is enabled.")
        }
        (ConfigKind::Broker, true) if !own.contains_key(MIN_ISR) => {
            refuse("Cluster-level min.insync.replicas cannot be removed while ELR is enabled.")
        }
        _ => Ok(()),
    }
}

/// A new `min.insync.replicas` invalidates the ELRs. The cluster's value affects all topics.
fn clear_elr(resource: &ConfigResource) -> Record {
    let topic_name = match resource.kind {
        ConfigKind::Topic => resource.name.clone(),
        _ => String::new(),
    };
    ClearElrRecord { topic_name }.into()
}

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
        let (t, all) = (
            ConfigResource::topic("t"),
            ConfigResource::cluster_default(),
        );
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
                .filter_map(|(_, result)| result.as_ref().err());
            let refused = refused.filter(|problem| problem.code == ErrorCode::PolicyViolation);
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
            let own: Vec<_> = pairs(&image, &t).collect();
            assert_eq!(own, vec![(key, value)]);
        }
    }
}
