//! Configurations of topics, brokers, groups and client metrics. One file per API.
//!
//! `ottla_config` defines the keys and validates changes. This module maps requests to it.

pub mod alter_configs;
mod balancer;
pub mod describe_configs;
mod forwarded_changes;
pub mod incremental_alter_configs;
pub mod list_config_resources;
pub mod loggers;
mod validation;

use std::collections::BTreeMap;

use ottla_base::ErrorCode;
use ottla_config::{ConfigError, EffectiveConfig};
use ottla_metadata::Image;
use ottla_metadata::image::{ConfigKind, ConfigResource};

use super::Ctx;
use super::authorizer::{Operation, Resource};

/// Resource type of broker loggers, whose levels are not stored in the metadata log.
const BROKER_LOGGER: i8 = 8;

/// Returns whether the client has this permission on the configurations of a resource. Brokers,
/// broker loggers and client metrics need the permission on the cluster.
fn authorize(
    ctx: &Ctx,
    operation: Operation,
    kind: Option<ConfigKind>,
    name: &str,
) -> Result<(), ConfigError> {
    let (is_allowed, code) = match kind {
        Some(ConfigKind::Topic) => (
            ctx.authorize(operation, Resource::Topic, name),
            ErrorCode::TopicAuthorizationFailed,
        ),
        Some(ConfigKind::Group) => (
            ctx.authorize(operation, Resource::Group, name),
            ErrorCode::GroupAuthorizationFailed,
        ),
        _ => (
            ctx.authorize_cluster(operation),
            ErrorCode::ClusterAuthorizationFailed,
        ),
    };

    if is_allowed {
        Ok(())
    } else {
        Err(default_error(code))
    }
}

/// Returns an error with the default message of its code.
fn default_error(code: ErrorCode) -> ConfigError {
    ConfigError {
        code,
        message: code.message().to_owned(),
    }
}

/// Returns the effective configuration of this node as of the image.
pub fn effective(ctx: &Ctx, image: &Image) -> EffectiveConfig {
    let file = ctx.node.config.clone();
    let cluster_defaults = dynamic_configs(image, &ConfigResource::cluster_default());
    let per_broker = dynamic_configs(image, &ConfigResource::broker(file.node_id));
    EffectiveConfig::new(file, cluster_defaults, per_broker)
}

/// Returns the dynamic configuration of a resource, without defaults.
pub fn dynamic_configs<'a>(
    image: &'a Image,
    resource: &ConfigResource,
) -> BTreeMap<&'a str, &'a str> {
    image
        .configs
        .get(resource)
        .iter()
        .map(|(key, value)| (key.as_str(), value.as_str()))
        .collect()
}
