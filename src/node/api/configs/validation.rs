//! Shared implementation of AlterConfigs and IncrementalAlterConfigs.
//!
//! A request is handled in three steps:
//!
//! 1. [`split_request`] validates each resource on the receiving node. Invalid resources and
//!    changes of log levels get their result there.
//! 2. [`check_stores`] tests the TLS key stores that a change refers to. The remaining resources
//!    then go to the controller, which is in this process or on another node.
//! 3. [`merge`] combines both kinds of results, in the order of the request.
//!
//! Broker configs with the prefix `ottla.balancer.` control Ottla's *balancer*, which moves
//! replicas between brokers. They have rules of their own, in `balancer`.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::protocol::StrBytes;
use ottla_base::ErrorCode;
use ottla_config::alter::{
    Change, Op, apply, validate_broker, validate_broker_op, validate_broker_values,
};
use ottla_config::balancer::is_key;
use ottla_config::{ConfigError, EffectiveConfig, Scope};
use ottla_metadata::Image;
use ottla_metadata::controller::Problem;
use ottla_metadata::image::{ConfigKind, ConfigResource};
use ottla_tasks::spawn_blocking;

use super::{
    BROKER_LOGGER, authorize, balancer, default_error, dynamic_configs, effective,
    forwarded_changes, loggers,
};
use crate::authorizer::Operation;
use crate::conversions::{shortened, text};
use crate::{Ctx, MaybeReady};

/// A resource of an AlterConfigs or IncrementalAlterConfigs request.
pub(super) struct RequestedResource {
    pub kind: i8,
    pub name: String,
    pub keys: Vec<RequestedKey>,
}

pub(super) struct RequestedKey {
    pub name: String,
    /// Operation code of the request. AlterConfigs always uses SET.
    pub op: i8,
    pub value: Option<String>,
}

/// Result for one resource.
pub(super) type ResourceResult = Result<(), ConfigError>;

/// An AlterConfigs or IncrementalAlterConfigs request.
pub(super) struct Alteration {
    pub resources: Vec<RequestedResource>,
    pub validate_only: bool,
    /// True for AlterConfigs: the keys replace the whole configuration of the resource, and broker
    /// loggers are rejected.
    pub replaces_all: bool,
}

/// Applies the valid changes and responds with one result for each resource, in request order.
pub(super) fn alter<R: Send + 'static>(
    ctx: &Ctx,
    alteration: Alteration,
    response: impl FnOnce(Vec<ResourceResult>) -> R + Send + 'static,
) -> MaybeReady<R> {
    let validate_only = alteration.validate_only;
    let replaces_all = alteration.replaces_all;
    let has_unknown_op = alteration.resources.iter().any(has_unknown_controller_op);

    let mut split = split_request(ctx, alteration);
    if split.for_controller.is_empty() {
        let outcomes = merge(split, Ok(Vec::new()));
        return MaybeReady::Now(response(outcomes));
    }
    if has_unknown_op {
        let outcomes = merge(split, Err(ErrorCode::InvalidRequest));
        return MaybeReady::Now(response(outcomes));
    }

    let ctx = ctx.clone();
    MaybeReady::later(async move {
        check_stores(&ctx, &mut split).await;

        // `check_stores` may have rejected the last remaining resource.
        let results = if split.for_controller.is_empty() {
            Ok(Vec::new())
        } else if replaces_all {
            alter_configs(&ctx, &split, validate_only).await
        } else {
            incremental_alter_configs(&ctx, &split, validate_only).await
        };

        response(merge(split, results))
    })
}

/// Returns whether a resource other than a broker or its loggers has an unknown operation. In
/// Apache Kafka, only the controller notices that, and it then fails all forwarded resources.
fn has_unknown_controller_op(resource: &RequestedResource) -> bool {
    let is_for_broker = [ConfigKind::Broker as i8, BROKER_LOGGER].contains(&resource.kind);
    let is_unknown = |key: &RequestedKey| Op::from_code(key.op).is_none();
    !is_for_broker && resource.keys.iter().any(is_unknown)
}

/// Converts a result to the error code and message of both responses.
pub(super) fn error_fields(outcome: ResourceResult) -> (i16, Option<StrBytes>) {
    match outcome {
        Ok(()) => (0, None),
        Err(error) => (error.code.code(), Some(text(shortened(error.message)))),
    }
}

/// A request after its validation on this node.
pub(super) struct SplitRequest {
    /// The result of each resource in the request; `None` while it depends on the controller.
    outcomes: Vec<Option<ResourceResult>>,
    pub for_controller: Vec<ResourceChanges>,
    /// Configurations that this node would have after the changes, by the index of the resource in
    /// the request. `check_stores` tests whether their TLS key stores can be opened.
    tls_configs: Vec<(usize, EffectiveConfig)>,
}

impl SplitRequest {
    /// Adds the next resource of the request, with the result that this node has given it.
    fn push_outcome(&mut self, outcome: ResourceResult) {
        self.outcomes.push(Some(outcome));
    }

    /// Adds the next resource of the request, whose result depends on the controller.
    fn push_for_controller(&mut self, checked: CheckedResource) {
        let index = self.outcomes.len();
        self.outcomes.push(None);

        self.for_controller.push(ResourceChanges {
            index,
            resource: checked.resource,
            changes: checked.changes,
        });
        if let Some(config) = checked.tls_config {
            self.tls_configs.push((index, config));
        }
    }
}

/// The changes of one resource that go to the controller.
pub(super) struct ResourceChanges {
    /// Index of the resource in the request.
    index: usize,
    pub resource: ConfigResource,
    pub changes: Vec<Change>,
}

/// Validates all resources on this node, and changes its log levels.
fn split_request(ctx: &Ctx, alteration: Alteration) -> SplitRequest {
    let Alteration {
        resources,
        validate_only,
        replaces_all,
    } = alteration;
    let image = ctx.image();
    let duplicates = duplicate_resources(&resources);

    let mut split = SplitRequest {
        outcomes: Vec::with_capacity(resources.len()),
        for_controller: Vec::new(),
        tls_configs: Vec::new(),
    };
    for resource in resources {
        if duplicates.contains(&(resource.kind, resource.name.clone())) {
            let error = ConfigError::bad_request("Each resource must appear at most once.");
            split.push_outcome(Err(error));
        } else if resource.kind == BROKER_LOGGER && !replaces_all {
            let outcome = change_levels(ctx, &resource, validate_only);
            split.push_outcome(outcome);
        } else {
            match check_resource(ctx, &image, &resource, replaces_all) {
                Ok(checked) => split.push_for_controller(checked),
                Err(error) => split.push_outcome(Err(error)),
            }
        }
    }

    split
}

/// Returns the type and name of the resources that occur more than once.
fn duplicate_resources(resources: &[RequestedResource]) -> BTreeSet<(i8, String)> {
    let mut seen = BTreeSet::new();
    let mut duplicates = BTreeSet::new();
    for resource in resources {
        if !seen.insert((resource.kind, resource.name.as_str())) {
            duplicates.insert((resource.kind, resource.name.clone()));
        }
    }
    duplicates
}

/// A resource whose changes have passed the checks of this node.
struct CheckedResource {
    resource: ConfigResource,
    changes: Vec<Change>,
    /// Effective configuration of this node after the change, if the change may affect its TLS keys
    /// and certificates.
    tls_config: Option<EffectiveConfig>,
}

/// Authorizes and validates the changes of a resource that the controller stores.
fn check_resource(
    ctx: &Ctx,
    image: &Image,
    requested: &RequestedResource,
    replaces_all: bool,
) -> Result<CheckedResource, ConfigError> {
    check_keys(requested)?;

    let Some(kind) = ConfigKind::from_code(requested.kind) else {
        return Err(ConfigError::bad_request(format!(
            "Unknown resource type {}",
            requested.kind
        )));
    };

    // Authorize first, because the errors of the validation reveal parts of the broker's
    // configuration.
    authorize(ctx, Operation::AlterConfigs, Some(kind), &requested.name)?;

    let changes = requested
        .keys
        .iter()
        .map(parse_change)
        .collect::<Result<Vec<_>, _>>()?;
    let resource = ConfigResource::new(kind, requested.name.as_str());
    let tls_config = match kind {
        ConfigKind::Broker => check_broker(ctx, image, &resource, &changes, replaces_all)?,
        _ => None,
    };

    Ok(CheckedResource {
        resource,
        changes,
        tls_config,
    })
}

/// Validates the changes of a broker resource as far as this node can.
///
/// The key stores cannot be validated here, because opening them may block. If the changes can
/// affect them, this returns the resulting configuration for [`check_stores`].
fn check_broker(
    ctx: &Ctx,
    image: &Image,
    resource: &ConfigResource,
    changes: &[Change],
    replaces_all: bool,
) -> Result<Option<EffectiveConfig>, ConfigError> {
    balancer::check(ctx, image, resource, changes, replaces_all)?;

    if ctx.connection.listener.is_controller && !ctx.connection.is_forwarded {
        check_on_controller(image, resource, changes)?;
    }

    // The keys of the balancer do not affect the configuration of a node. A request with only such
    // keys skips the validation below, so that it does not fail because of an invalid value that
    // another key already has.
    let is_only_balancer =
        !replaces_all && !changes.is_empty() && changes.iter().all(|change| is_key(&change.key));
    if is_only_balancer {
        return Ok(None);
    }

    // The broker that has forwarded a change has validated it already.
    if ctx.connection.is_forwarded {
        return Ok(None);
    }

    // The result depends on the configuration file of the target, and a controller has only its
    // own.
    if ctx.connection.listener.is_controller && is_for_other_nodes(ctx, resource) {
        return Ok(None);
    }

    let config = config_after_changes(ctx, image, resource, changes, replaces_all)?;
    let is_per_broker = !resource.name.is_empty();
    let has_tls_listeners = !ctx.node.tls.is_empty();
    let may_affect_tls = is_per_broker && has_tls_listeners;
    Ok(may_affect_tls.then_some(config))
}

/// Validates changes that a client has sent directly to a controller, so that no broker has checked
/// them.
fn check_on_controller(
    image: &Image,
    resource: &ConfigResource,
    changes: &[Change],
) -> Result<(), ConfigError> {
    check_only_uncordons(image, resource, changes)?;

    // A broker would ignore an invalid value and fall back to its configuration file, losing
    // the previous dynamic value.
    let sets = changes.iter().filter(|change| change.op == Op::Set);
    for change in sets.clone() {
        validate_broker_op(change)?;
    }

    let values = sets.filter_map(|change| Some((change.key.as_str(), change.value.as_deref()?)));
    let is_per_broker = !resource.name.is_empty();
    validate_broker_values(&values.collect(), is_per_broker)?;
    Ok(())
}

/// Rejects duplicate keys, and null values for all operations except DELETE.
fn check_keys(resource: &RequestedResource) -> Result<(), ConfigError> {
    let mut seen = BTreeSet::new();
    for key in &resource.keys {
        if !seen.insert(key.name.as_str()) {
            return Err(ConfigError::bad_request(
                "Error due to duplicate config keys",
            ));
        }
    }

    let is_null =
        |key: &&RequestedKey| key.value.is_none() && Op::from_code(key.op) != Some(Op::Delete);
    let nulls: Vec<&str> = resource
        .keys
        .iter()
        .filter(is_null)
        .map(|key| key.name.as_str())
        .collect();
    if !nulls.is_empty() {
        return Err(ConfigError::bad_request(format!(
            "Null value not supported for : {}",
            nulls.join(", ")
        )));
    }

    Ok(())
}

fn parse_change(key: &RequestedKey) -> Result<Change, ConfigError> {
    let Some(op) = Op::from_code(key.op) else {
        return Err(ConfigError::bad_request(format!(
            "Unknown operations type {}",
            key.op
        )));
    };

    Ok(Change {
        key: key.name.clone(),
        op,
        value: key.value.clone(),
    })
}

/// Returns whether a broker resource applies only to other nodes than this one.
fn is_for_other_nodes(ctx: &Ctx, resource: &ConfigResource) -> bool {
    let config = &ctx.node.config;

    // The empty name stands for the defaults of all brokers.
    if resource.name.is_empty() {
        return !config.is_broker;
    }

    match resource.name.parse::<i32>() {
        Ok(id) => id != config.node_id,
        // `check_is_this_node` rejects this name later.
        Err(_) => false,
    }
}

/// Rejects additions to `cordoned.log.dirs`, because a controller does not know the paths of a
/// broker (KIP-1066).
fn check_only_uncordons(
    image: &Image,
    resource: &ConfigResource,
    changes: &[Change],
) -> Result<(), ConfigError> {
    const KEY: &str = "cordoned.log.dirs";
    let Some(change) = changes.iter().find(|change| change.key == KEY) else {
        return Ok(());
    };

    let before = dynamic_configs(image, resource).get(KEY).copied();
    let after = apply(Scope::Broker, before, change)?.unwrap_or_default();
    let cordoned: Vec<&str> = before
        .unwrap_or_default()
        .split(',')
        .map(str::trim)
        .collect();
    let adds_nothing = after
        .split(',')
        .map(str::trim)
        .all(|dir| dir.is_empty() || cordoned.contains(&dir));
    if adds_nothing {
        return Ok(());
    }

    Err(ConfigError {
        code: ErrorCode::InvalidConfig,
        message: format!(
            "A controller can only remove directories from {KEY}. To add one, send the request to \
             the broker."
        ),
    })
}

/// Computes and validates the configuration of this node after a change. Only the broker itself
/// can, because the result depends on its configuration file.
fn config_after_changes(
    ctx: &Ctx,
    image: &Image,
    resource: &ConfigResource,
    changes: &[Change],
    replaces_all: bool,
) -> Result<EffectiveConfig, ConfigError> {
    let is_per_broker = !resource.name.is_empty();
    if is_per_broker {
        check_is_this_node(ctx, &resource.name, "broker")?;
    }

    // AlterConfigs starts from an empty configuration.
    let mut dynamic = if replaces_all {
        BTreeMap::new()
    } else {
        dynamic_configs(image, resource)
    };

    // `dynamic` only borrows its values, so this list owns the new ones.
    let mut new_values = Vec::new();
    for change in changes {
        validate_broker_op(change)?;

        let key = change.key.as_str();
        let current = dynamic.remove(key);
        if let Some(value) = apply(Scope::Broker, current, change)? {
            new_values.push((key, value));
        }
    }
    dynamic.extend(new_values.iter().map(|(key, value)| (*key, value.as_str())));

    validate_broker(&dynamic, is_per_broker, &effective(ctx, image))
}

/// Checks that a resource name is the id of this node. `noun` is the word for it in the error.
fn check_is_this_node(ctx: &Ctx, name: &str, noun: &str) -> Result<(), ConfigError> {
    let expected = ctx.node.config.node_id;
    match name.parse::<i32>() {
        Ok(id) if id == expected => Ok(()),
        Ok(_) => Err(ConfigError::bad_request(format!(
            "Unexpected {noun} id, expected {expected}, but received {name}"
        ))),
        Err(_) => Err(ConfigError::bad_request(format!(
            "Node id must be an integer, but it is: {name}"
        ))),
    }
}

/// Changes log levels. The change applies immediately, only to this process, and is not persisted.
fn change_levels(
    ctx: &Ctx,
    resource: &RequestedResource,
    validate_only: bool,
) -> Result<(), ConfigError> {
    check_keys(resource)?;

    // On controller listeners, only brokers send requests to change log levels.
    let operation = if ctx.connection.listener.is_controller {
        Operation::ClusterAction
    } else {
        Operation::AlterConfigs
    };
    authorize(ctx, operation, None, &resource.name)?;
    check_is_this_node(ctx, &resource.name, "node")?;

    let changes = resource
        .keys
        .iter()
        .map(level_change)
        .collect::<Result<Vec<_>, _>>()?;
    if validate_only {
        return Ok(());
    }

    for (name, level) in changes {
        if loggers::set(name, level) {
            tracing::warn!(logger = name, level, "log level changed")
        } else {
            tracing::error!(logger = name, level, "failed to change log level")
        }
    }

    Ok(())
}

/// Returns the logger and its new level; `None` removes the level.
fn level_change(key: &RequestedKey) -> Result<(&str, Option<&'static str>), ConfigError> {
    let name = key.name.as_str();
    let op = Op::from_code(key.op);
    if matches!(op, Some(Op::Set | Op::Delete)) && !loggers::exists(name) {
        return Err(ConfigError::invalid(format!(
            "Logger {name} does not exist!"
        )));
    }

    match op {
        Some(Op::Set) => {
            let value = key.value.as_deref().unwrap_or_default();
            match loggers::LEVELS
                .iter()
                .copied()
                .find(|level| *level == value)
            {
                Some(level) => Ok((name, Some(level))),
                None => Err(ConfigError::invalid(format!(
                    "Cannot set the log level of {name} to {value} as it is not a supported log \
                     level. Valid log levels are {}",
                    loggers::LEVELS.join(", ")
                ))),
            }
        }
        Some(Op::Delete) if name == loggers::ROOT => Err(ConfigError::bad_request(
            "Removing the log level of the root logger is not allowed",
        )),
        Some(Op::Delete) => Ok((name, None)),
        Some(op @ (Op::Append | Op::Subtract)) => Err(ConfigError::bad_request(format!(
            "{} operation is not allowed for the BROKER_LOGGER resource",
            op.name()
        ))),
        None => Err(ConfigError::bad_request(format!(
            "Unknown operation type {} is not allowed for the BROKER_LOGGER resource",
            key.op
        ))),
    }
}

/// Before a change is written, opens the key stores that it refers to, so that the response
/// contains the error if they are unusable. May wait for the disk.
async fn check_stores(ctx: &Ctx, split: &mut SplitRequest) {
    for (index, config) in std::mem::take(&mut split.tls_configs) {
        let tls = ctx.node.tls.clone();
        let check = move || tls.check(&config).map_err(|error| error.to_string());
        let why = match spawn_blocking(check).await {
            Ok(Ok(_)) => continue,
            Ok(Err(why)) => why,
            Err(error) => error.to_string(),
        };

        let refusal = ConfigError::bad_request(format!("Invalid dynamic configuration: {why}"));
        split.for_controller.retain(|entry| entry.index != index);
        if let Some(outcome) = split.outcomes.get_mut(index) {
            *outcome = Some(Err(refusal));
        }
    }
}

/// The controller's result for each entry of [`SplitRequest::for_controller`], or an error for all
/// of them.
pub(super) type ChangeResults = Result<Vec<Result<(), Problem>>, ErrorCode>;

/// Submits the changes of an AlterConfigs request to the controller.
async fn alter_configs(ctx: &Ctx, split: &SplitRequest, validate_only: bool) -> ChangeResults {
    if let Some(controllers) = ctx.controllers() {
        return forwarded_changes::alter_configs(ctx, controllers, split, validate_only).await;
    }

    let key_and_value = |change: &Change| Some((change.key.clone(), change.value.clone()?));
    let mut resources = Vec::new();
    for entry in &split.for_controller {
        let values: BTreeMap<_, _> = entry.changes.iter().filter_map(key_and_value).collect();
        resources.push((entry.resource.clone(), values));
    }
    let conditions = balancer::conditions(ctx, split).await;

    let written = ctx.node.controller.write(move |controller, image, now_ms| {
        let options = conditions.into_options(validate_only, now_ms);
        controller.alter_configs(image, &resources, &options)
    });
    let results = written.await?;
    Ok(results.into_iter().map(|(_, result)| result).collect())
}

/// Submits the changes of an IncrementalAlterConfigs request to the controller.
async fn incremental_alter_configs(
    ctx: &Ctx,
    split: &SplitRequest,
    validate_only: bool,
) -> ChangeResults {
    if let Some(controllers) = ctx.controllers() {
        return forwarded_changes::incremental_alter_configs(
            ctx,
            controllers,
            split,
            validate_only,
        )
        .await;
    }

    let resources: Vec<_> = split
        .for_controller
        .iter()
        .map(|entry| (entry.resource.clone(), entry.changes.clone()))
        .collect();
    let conditions = balancer::conditions(ctx, split).await;

    let written = ctx.node.controller.write(move |controller, image, now_ms| {
        let options = conditions.into_options(validate_only, now_ms);
        controller.incremental_alter_configs(image, &resources, &options)
    });
    let results = written.await?;
    Ok(results.into_iter().map(|(_, result)| result).collect())
}

/// Merges in the controller's results, which are in the order of the resources sent to it.
fn merge(split: SplitRequest, change_results: ChangeResults) -> Vec<ResourceResult> {
    let mut outcomes = split.outcomes;
    match change_results {
        Ok(results) => {
            for (entry, result) in split.for_controller.iter().zip(results) {
                let outcome = result.map_err(|problem| ConfigError {
                    code: problem.code,
                    message: problem.message,
                });
                if let Some(slot) = outcomes.get_mut(entry.index) {
                    *slot = Some(outcome);
                }
            }
        }
        Err(code) => {
            for slot in outcomes.iter_mut().filter(|slot| slot.is_none()) {
                *slot = Some(Err(default_error(code)));
            }
        }
    }

    let missing = || {
        Err(ConfigError {
            code: ErrorCode::UnknownServerError,
            message: "the response of the controller does not contain this resource".to_owned(),
        })
    };
    outcomes
        .into_iter()
        .map(|outcome| outcome.unwrap_or_else(missing))
        .collect()
}
