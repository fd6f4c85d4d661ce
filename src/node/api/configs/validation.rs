//! Shared implementation of AlterConfigs and IncrementalAlterConfigs: validation on the receiving
//! broker, the request to the controller for the remaining resources, and the merged result for
//! each resource.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::protocol::StrBytes;
use ottla_base::ErrorCode;
use ottla_config::alter::{
    Change, Op, apply, validate_broker, validate_broker_op, validate_broker_values,
};
use ottla_config::balancer::is_key;
use ottla_config::{ConfigError, EffectiveConfig, Scope};
use ottla_metadata::Image;
use ottla_metadata::controller::{AlterOptions, Problem};
use ottla_metadata::image::{ConfigKind, ConfigResource};
use ottla_tasks::spawn_blocking;

use super::{
    BROKER_LOGGER, authorize, balancer, dynamic_configs, effective, forwarded_changes, loggers,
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
    let (validate_only, replaces_all) = (alteration.validate_only, alteration.replaces_all);
    let mut sorted = split_request(ctx, alteration);
    if sorted.for_controller.is_empty() {
        return MaybeReady::Now(response(merge(&mut sorted, Ok(Vec::new()))));
    }
    let ctx = ctx.clone();
    MaybeReady::later(async move {
        check_stores(&ctx, &mut sorted).await;
        let responses = if sorted.for_controller.is_empty() {
            Ok(Vec::new())
        } else if replaces_all {
            replace(&ctx, &sorted, validate_only).await
        } else {
            change_some(&ctx, &sorted, validate_only).await
        };
        response(merge(&mut sorted, responses))
    })
}

/// Converts a result to the error code and message of both responses.
pub(super) fn error_fields(outcome: ResourceResult) -> (i16, Option<StrBytes>) {
    match outcome {
        Ok(()) => (0, None),
        Err(error) => (error.code.code(), Some(text(shortened(error.message)))),
    }
}

/// Resources to send to the controller, by their index in the request, and the results of the
/// others.
pub(super) struct SplitRequest {
    outcomes: Vec<Option<ResourceResult>>,
    pub for_controller: Vec<(usize, ConfigResource, Vec<Change>)>,
    /// Index of a resource in the request, and the effective configuration of this node after its
    /// change.
    to_come: Vec<(usize, EffectiveConfig)>,
}

/// Validates all resources on the broker.
fn split_request(ctx: &Ctx, alteration: Alteration) -> SplitRequest {
    let Alteration {
        resources: requested,
        validate_only,
        replaces_all,
    } = alteration;
    let image = ctx.image();
    let twice = named_twice(&requested);
    let mut sorted = SplitRequest {
        outcomes: Vec::with_capacity(requested.len()),
        for_controller: Vec::new(),
        to_come: Vec::new(),
    };
    for (index, resource) in requested.into_iter().enumerate() {
        let outcome = if twice.contains(&(resource.kind, resource.name.clone())) {
            Err(ConfigError::bad_request(
                "Each resource must appear at most once.",
            ))
        } else {
            check(ctx, &image, &resource, validate_only, replaces_all)
        };
        sorted.outcomes.push(match outcome {
            Ok(Some(change)) => {
                sorted
                    .for_controller
                    .push((index, change.name, change.changes));
                sorted
                    .to_come
                    .extend(change.to_come.map(|config| (index, config)));
                None
            }
            Ok(None) => Some(Ok(())),
            Err(error) => Some(Err(error)),
        });
    }
    sorted
}

/// Before a change is written, opens the key stores that it refers to, so that the response
/// contains the error if they are unusable. May wait for the disk.
async fn check_stores(ctx: &Ctx, sorted: &mut SplitRequest) {
    for (position, config) in std::mem::take(&mut sorted.to_come) {
        let tls = ctx.node.tls.clone();
        let checked =
            spawn_blocking(move || tls.check(&config).map_err(|error| error.to_string())).await;
        if let Err(why) = checked.unwrap_or_else(|error| Err(error.to_string())) {
            let refusal = ConfigError::bad_request(format!("Invalid dynamic configuration: {why}"));
            sorted
                .for_controller
                .retain(|(index, ..)| *index != position);
            if let Some(outcome) = sorted.outcomes.get_mut(position) {
                *outcome = Some(Err(refusal));
            }
        }
    }
}

pub(super) type ChangeResults = Result<Vec<Result<(), Problem>>, ErrorCode>;

async fn replace(ctx: &Ctx, sorted: &SplitRequest, validate_only: bool) -> ChangeResults {
    if let Some(controllers) = ctx.controllers() {
        return forwarded_changes::replace(ctx, controllers, sorted, validate_only).await;
    }
    let value = |change: &Change| Some((change.key.clone(), change.value.clone()?));
    let all = |changes: &[Change]| changes.iter().filter_map(value).collect::<BTreeMap<_, _>>();
    let resources: Vec<_> = sorted
        .for_controller
        .iter()
        .map(|(_, name, changes)| (name.clone(), all(changes)))
        .collect();
    let options = balancer::options(ctx, sorted, validate_only).await;
    let written = ctx.node.controller.write(move |controller, image, now_ms| {
        controller.alter_configs(image, &resources, &AlterOptions { now_ms, ..options })
    });
    Ok(written
        .await?
        .into_iter()
        .map(|(_, response)| response)
        .collect())
}

async fn change_some(ctx: &Ctx, sorted: &SplitRequest, validate_only: bool) -> ChangeResults {
    if let Some(controllers) = ctx.controllers() {
        return forwarded_changes::change_some(ctx, controllers, sorted, validate_only).await;
    }
    let resources: Vec<_> = sorted
        .for_controller
        .iter()
        .map(|(_, name, changes)| (name.clone(), changes.clone()))
        .collect();
    let options = balancer::options(ctx, sorted, validate_only).await;
    let written = ctx.node.controller.write(move |controller, image, now_ms| {
        controller.incremental_alter_configs(image, &resources, &AlterOptions { now_ms, ..options })
    });
    Ok(written
        .await?
        .into_iter()
        .map(|(_, response)| response)
        .collect())
}

/// Merges in the controller's results, which are in the order of the resources sent to it.
fn merge(sorted: &mut SplitRequest, change_results: ChangeResults) -> Vec<ResourceResult> {
    let positions = sorted.for_controller.iter().map(|(index, ..)| *index);
    match change_results {
        Ok(responses) => {
            for (position, response) in positions.zip(responses) {
                let outcome = response.map_err(|problem| ConfigError {
                    code: problem.code,
                    message: problem.message,
                });
                if let Some(slot) = sorted.outcomes.get_mut(position) {
                    *slot = Some(outcome);
                }
            }
        }
        Err(code) => {
            let outcome = || {
                Err(ConfigError {
                    code,
                    message: code.message().to_owned(),
                })
            };
            sorted
                .outcomes
                .iter_mut()
                .filter(|outcome| outcome.is_none())
                .for_each(|slot| *slot = Some(outcome()));
        }
    }
    let missing = || {
        let code = ErrorCode::UnknownServerError;
        Err(ConfigError {
            code,
            message: "the response of the controller does not contain this resource".to_owned(),
        })
    };
    std::mem::take(&mut sorted.outcomes)
        .into_iter()
        .map(|outcome| outcome.unwrap_or_else(missing))
        .collect()
}

fn named_twice(requested: &[RequestedResource]) -> BTreeSet<(i8, String)> {
    let mut seen = BTreeSet::new();
    let again = requested
        .iter()
        .filter(|resource| !seen.insert((resource.kind, resource.name.as_str())));
    again
        .map(|resource| (resource.kind, resource.name.clone()))
        .collect()
}

/// Change to send to the controller; `None` if this node handles the whole change itself.
type ForController = Option<Checked>;

struct Checked {
    name: ConfigResource,
    changes: Vec<Change>,
    /// Effective configuration of this node after the change, if the change may affect its TLS keys
    /// and certificates.
    to_come: Option<EffectiveConfig>,
}

fn check(
    ctx: &Ctx,
    image: &Image,
    resource: &RequestedResource,
    validate_only: bool,
    replaces_all: bool,
) -> Result<ForController, ConfigError> {
    check_keys(resource)?;
    let kind = match ConfigKind::from_code(resource.kind) {
        Some(kind) => kind,
        None if resource.kind == BROKER_LOGGER && !replaces_all => {
            // On controller listeners, only brokers send requests to change log levels.
            let needed = if ctx.connection.listener.is_controller {
                Operation::ClusterAction
            } else {
                Operation::AlterConfigs
            };
            authorize(ctx, needed, None, &resource.name)?;
            change_levels(ctx, resource, validate_only)?;
            return Ok(None);
        }
        None => {
            return Err(ConfigError::bad_request(format!(
                "Unknown resource type {}",
                resource.kind
            )));
        }
    };
    // Authorize first, because the errors of the validation reveal parts of the broker's
    // configuration.
    authorize(ctx, Operation::AlterConfigs, Some(kind), &resource.name)?;
    let changes = resource
        .keys
        .iter()
        .map(change)
        .collect::<Result<Vec<_>, _>>()?;
    let name = ConfigResource::new(kind, resource.name.as_str());
    if kind == ConfigKind::Broker {
        balancer::check(ctx, image, &name, &changes, replaces_all)?;
    }
    // The keys of the balancer do not affect the configuration of a node, so its invalid values
    // must not block them.
    let is_only_balancer =
        !replaces_all && !changes.is_empty() && changes.iter().all(|change| is_key(&change.key));
    if kind == ConfigKind::Broker
        && ctx.connection.listener.is_controller
        && !ctx.connection.is_forwarded
    {
        check_only_uncordons(image, &name, &changes)?;
        // A broker would ignore an invalid value and fall back to its configuration file, losing
        // the previous dynamic value.
        let set = changes.iter().filter(|change| change.op == Op::Set);
        set.clone().try_for_each(validate_broker_op)?;
        let values = set.filter_map(|change| Some((change.key.as_str(), change.value.as_deref()?)));
        validate_broker_values(&values.collect(), !name.name.is_empty())?;
    }
    let to_come = match kind {
        ConfigKind::Broker if is_only_balancer || is_for_other_broker(ctx, &name) => None,
        ConfigKind::Broker => Some(check_broker(ctx, image, &name, &changes, replaces_all)?),
        _ => None,
    };
    Ok(Some(Checked {
        to_come: to_come.filter(|_| !name.name.is_empty() && !ctx.node.tls.is_empty()),
        name,
        changes,
    }))
}

fn check_keys(resource: &RequestedResource) -> Result<(), ConfigError> {
    let mut seen = BTreeSet::new();
    if !resource
        .keys
        .iter()
        .all(|key| seen.insert(key.name.as_str()))
    {
        return Err(ConfigError::bad_request(
            "Error due to duplicate config keys",
        ));
    }
    let is_null =
        |key: &&RequestedKey| key.value.is_none() && Op::from_code(key.op) != Some(Op::Delete);
    let nulls: Vec<&str> = resource
        .keys
        .iter()
        .filter(is_null)
        .map(|key| key.name.as_str())
        .collect();
    if nulls.is_empty() {
        Ok(())
    } else {
        Err(ConfigError::bad_request(format!(
            "Null value not supported for : {}",
            nulls.join(", ")
        )))
    }
}

fn change(key: &RequestedKey) -> Result<Change, ConfigError> {
    let fail = || ConfigError::bad_request(format!("Unknown operations type {}", key.op));
    let op = Op::from_code(key.op).ok_or_else(fail)?;
    Ok(Change {
        key: key.name.clone(),
        op,
        value: key.value.clone(),
    })
}

/// Returns whether this node is the controller and cannot validate the change, because it depends
/// on the configuration file of another node. A broker that forwards a change has already validated
/// it.
fn is_for_other_broker(ctx: &Ctx, resource: &ConfigResource) -> bool {
    let config = &ctx.node.config;
    let is_for_other = match resource.name.parse::<i32>() {
        Ok(id) => id != config.node_id,
        Err(_) => resource.name.is_empty() && !config.is_broker,
    };
    ctx.connection.is_forwarded || ctx.connection.listener.is_controller && is_for_other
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
    if after
        .split(',')
        .map(str::trim)
        .all(|dir| dir.is_empty() || cordoned.contains(&dir))
    {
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

/// Validates a change of broker configurations. Only the broker itself knows its configuration
/// file, so it computes the resulting configuration.
fn check_broker(
    ctx: &Ctx,
    image: &Image,
    resource: &ConfigResource,
    changes: &[Change],
    replaces_all: bool,
) -> Result<EffectiveConfig, ConfigError> {
    let is_per_broker = !resource.name.is_empty();
    if is_per_broker {
        check_is_self("Node", "broker", ctx, &resource.name)?;
    }
    let before = dynamic_configs(image, resource);
    let mut after: Vec<(String, String)> = Vec::new();
    for change in changes {
        validate_broker_op(change)?;
        let current = before
            .get(change.key.as_str())
            .copied()
            .filter(|_| !replaces_all);
        after.extend(
            apply(Scope::Broker, current, change)?.map(|value| (change.key.clone(), value)),
        );
    }
    let changed: BTreeSet<&str> = changes.iter().map(|change| change.key.as_str()).collect();
    let is_unchanged = |key: &str| !replaces_all && !changed.contains(key);
    let unchanged = before.into_iter().filter(|(key, _)| is_unchanged(key));
    let pairs = after
        .iter()
        .map(|(key, value)| (key.as_str(), value.as_str()));
    validate_broker(
        &unchanged.chain(pairs).collect(),
        is_per_broker,
        &effective(ctx, image),
    )
}

fn check_is_self(id_of: &str, what: &str, ctx: &Ctx, name: &str) -> Result<i32, ConfigError> {
    let expected = ctx.node.config.node_id;
    match name.parse::<i32>() {
        Err(_) => Err(ConfigError::bad_request(format!(
            "{id_of} id must be an integer, but it is: {name}"
        ))),
        Ok(id) if id == expected => Ok(id),
        Ok(_) => Err(ConfigError::bad_request(format!(
            "Unexpected {what} id, expected {expected}, but received {name}"
        ))),
    }
}

/// Changes log levels. The change applies immediately, only to this process, and is not persisted.
fn change_levels(
    ctx: &Ctx,
    resource: &RequestedResource,
    validate_only: bool,
) -> Result<(), ConfigError> {
    check_is_self("Node", "node", ctx, &resource.name)?;
    let changes = resource
        .keys
        .iter()
        .map(level_change)
        .collect::<Result<Vec<_>, _>>()?;
    if !validate_only {
        for (name, level) in changes {
            if loggers::set(name, level) {
                tracing::warn!(logger = name, level, "log level changed")
            } else {
                tracing::error!(logger = name, level, "failed to change log level")
            }
        }
    }
    Ok(())
}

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
            let level = loggers::LEVELS
                .iter()
                .copied()
                .find(|level| *level == value);
            let fail = || {
                ConfigError::invalid(format!(
                    "Cannot set the log level of {name} to {value} as it is not a supported log \
                     level. Valid log levels are {}",
                    loggers::LEVELS.join(", ")
                ))
            };
            Ok((name, Some(level.ok_or_else(fail)?)))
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
