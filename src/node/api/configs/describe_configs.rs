//! DescribeConfigs (32), versions 1-4: every key of a resource with its value, source, type,
//! documentation and synonyms.
//!
//! - Topics must exist. Groups and client metrics subscriptions need not: without a configuration,
//!   the defaults are returned.
//! - A broker returns its own configuration and, for the empty name, the dynamic defaults of all
//!   brokers.
//! - Broker loggers (KIP-412) are the log levels of this process.
//! - Values of passwords and of unknown keys are null. Internal keys are not returned.
//! - Keys with the prefix `ottla.balancer.` store the state of Ottla's replica balancer. They are
//!   returned, with their values, only if the request names them or has the tagged field that
//!   Ottla's own clients send. Tools that reconcile configs would otherwise delete them, or write
//!   stale copies back (decision 42).
//! - The size of the response is limited, because a request can repeat the same broker or name any
//!   number of unknown groups. Resources beyond the limit get POLICY_VIOLATION.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashSet};

use kafka_protocol::messages::DescribeConfigsRequest;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult, DescribeConfigsSynonym,
};
use kafka_protocol::protocol::StrBytes;
use ottla_base::{ErrorCode, quote, topic_name};
use ottla_config::describe::{self, Entry};
use ottla_config::{ConfigError, EffectiveConfig, Kind};
use ottla_metadata::Image;
use ottla_metadata::image::{ConfigKind, ConfigResource};
use ottla_wire::private_fields::TAG;
use ottla_wire::{EncodedResponse, encode_results};

use super::{BROKER_LOGGER, authorize, dynamic_configs, effective, loggers};
use crate::authorizer::Operation;
use crate::conversions::{shortened, text};
use crate::{Ctx, MaybeReady};

/// Maximum number of keys in a response, in addition to the keys of all existing topics. Each key
/// takes some hundred bytes.
const KEYS_MAX: usize = 100_000;
/// Number of keys that each existing topic adds to that limit.
const KEYS_OF_TOPIC: usize = 40;
/// Maximum size of the settings of resources that a request repeats. A single value can have 32
/// KiB.
const REPEATED_BYTES_MAX: usize = 1 << 20;
/// Size of a setting in a response without its texts, rounded up.
const SETTING_BYTES: usize = 32;

/// Config source of log levels.
const DYNAMIC_BROKER_LOGGER_CONFIG: i8 = 6;

pub fn handle(ctx: &Ctx, request: DescribeConfigsRequest) -> MaybeReady<EncodedResponse> {
    let request_error = check_resource_types(&request).err();

    let image = ctx.image();
    let context = DescribeContext {
        ctx,
        image: &image,
        effective: effective(ctx, &image),
        request: &request,
        keys_left: Cell::new(KEYS_MAX + KEYS_OF_TOPIC * image.topics.len()),
        described: RefCell::default(),
        repeated_bytes: Cell::new(0),
    };

    let results = request
        .resources
        .iter()
        .map(|resource| match &request_error {
            Some(error) => refused(resource, error),
            None => context.describe(resource),
        });
    let encoded = encode_results(ctx.api_key, ctx.api_version, results.len(), results);
    MaybeReady::Now(EncodedResponse(encoded))
}

/// As in Kafka, an unknown resource type fails the whole request.
fn check_resource_types(request: &DescribeConfigsRequest) -> Result<(), ConfigError> {
    for resource in &request.resources {
        let is_known = ConfigKind::from_code(resource.resource_type).is_some()
            || resource.resource_type == BROKER_LOGGER;
        if !is_known {
            let name = quote::name(&resource.resource_name);
            return Err(ConfigError::bad_request(format!(
                "Unexpected resource type UNKNOWN for resource {name}"
            )));
        }
    }

    Ok(())
}

/// Context for handling one request.
struct DescribeContext<'a> {
    ctx: &'a Ctx,
    image: &'a Image,
    effective: EffectiveConfig,
    request: &'a DescribeConfigsRequest,

    /// Number of keys that may still be added to the response.
    keys_left: Cell<usize>,
    /// Type and name of the resources that the request has named so far.
    described: RefCell<HashSet<(i8, StrBytes)>>,
    /// Size of the settings that were read again for resources in `described`.
    repeated_bytes: Cell<usize>,
}

impl DescribeContext<'_> {
    fn describe(&self, resource: &DescribeConfigsResource) -> DescribeConfigsResult {
        let kind = ConfigKind::from_code(resource.resource_type);
        let name = &resource.resource_name;
        if let Err(error) = authorize(self.ctx, Operation::DescribeConfigs, kind, name) {
            return refused(resource, &error);
        }

        // Two limits apply: the number of keys of all resources, and the bytes of repeated
        // resources, whose values can be large. Both are checked before a resource is counted, so
        // the resource that crosses a limit is still returned completely.
        let is_repeated = self.is_repeated(resource);
        let exceeds_repetition_limit =
            is_repeated && self.repeated_bytes.get() > REPEATED_BYTES_MAX;
        if self.keys_left.get() == 0 || exceeds_repetition_limit {
            return refused(resource, &too_many_settings());
        }

        let configs = match kind {
            Some(kind) => self.entries(kind, resource).map(|entries| {
                if is_repeated {
                    self.reserve_repeated(&entries);
                }
                self.requested_entries(resource, entries)
            }),
            // Unknown types have failed the request, so only broker loggers have no `ConfigKind`.
            None => self.loggers(resource),
        };

        match configs {
            Ok(configs) => result(resource).with_configs(configs),
            Err(error) => refused(resource, &error),
        }
    }

    /// Returns all settings of a resource.
    fn entries(
        &self,
        kind: ConfigKind,
        resource: &DescribeConfigsResource,
    ) -> Result<Vec<Entry>, ConfigError> {
        let name = resource.resource_name.as_str();
        let dynamic = || dynamic_configs(self.image, &ConfigResource::new(kind, name));

        match kind {
            ConfigKind::Topic => self.topic(name, &dynamic()),
            ConfigKind::Broker => self.broker(resource),
            ConfigKind::ClientMetrics if name.is_empty() => Err(ConfigError::bad_request(
                "Client metrics subscription name must not be empty",
            )),
            ConfigKind::ClientMetrics => Ok(describe::client_metrics(&dynamic())),
            ConfigKind::Group if name.is_empty() => {
                Err(ConfigError::bad_request("Group name must not be empty"))
            }
            ConfigKind::Group => Ok(describe::group(&self.effective, &dynamic())),
        }
    }

    /// Returns the settings of this broker or, for the empty name, the defaults of all brokers.
    fn broker(&self, resource: &DescribeConfigsResource) -> Result<Vec<Entry>, ConfigError> {
        let name = resource.resource_name.as_str();
        let (mut entries, per_broker) = if name.is_empty() {
            (describe::cluster_default(&self.effective), BTreeMap::new())
        } else if broker_id(name)? == self.node_id() {
            let broker = ConfigResource::new(ConfigKind::Broker, name);
            (
                describe::broker(&self.effective),
                dynamic_configs(self.image, &broker),
            )
        } else {
            return Err(ConfigError::bad_request(format!(
                "Unexpected broker id, expected {} or empty string, but received {name}",
                self.node_id()
            )));
        };

        let names_keys = resource
            .configuration_keys
            .as_ref()
            .is_some_and(|keys| !keys.is_empty());
        if names_keys || self.request.unknown_tagged_fields.contains_key(&TAG) {
            let defaults = dynamic_configs(self.image, &ConfigResource::cluster_default());
            entries.extend(describe::balancer_keys(&per_broker, &defaults));
        }

        Ok(entries)
    }

    fn topic(&self, name: &str, dynamic: &BTreeMap<&str, &str>) -> Result<Vec<Entry>, ConfigError> {
        if let Some(problem) = topic_name::problem(name) {
            return Err(ConfigError {
                code: ErrorCode::InvalidTopicException,
                message: problem,
            });
        }

        match self.image.topics.by_name(name) {
            Some(_) => Ok(describe::topic(&self.effective, dynamic)),
            // As in Kafka, the error message is empty.
            None => Err(ConfigError {
                code: ErrorCode::UnknownTopicOrPartition,
                message: String::new(),
            }),
        }
    }

    fn loggers(
        &self,
        resource: &DescribeConfigsResource,
    ) -> Result<Vec<DescribeConfigsResourceResult>, ConfigError> {
        let name = resource.resource_name.as_str();
        if name.is_empty() {
            return Err(ConfigError::bad_request("Broker id must not be empty"));
        }
        if broker_id(name)? != self.node_id() {
            return Err(ConfigError::bad_request(format!(
                "Unexpected broker id, expected {} but received {name}",
                self.node_id()
            )));
        }

        let levels = loggers::all();
        self.reserve_settings(levels.len());

        let is_requested = key_filter(resource);
        let levels = levels
            .into_iter()
            .filter(|(logger, _)| is_requested(logger));
        let logger = |(logger, level): (String, &'static str)| {
            DescribeConfigsResourceResult::default()
                .with_name(StrBytes::from_string(logger))
                .with_value(Some(StrBytes::from_static_str(level)))
                .with_config_source(DYNAMIC_BROKER_LOGGER_CONFIG)
                .with_documentation(None)
        };
        Ok(levels.map(logger).collect())
    }

    /// Converts the entries whose keys the request asks for. All entries count towards the limit,
    /// because all of them have been computed.
    fn requested_entries(
        &self,
        resource: &DescribeConfigsResource,
        entries: Vec<Entry>,
    ) -> Vec<DescribeConfigsResourceResult> {
        self.reserve_settings(entries.len());

        let is_requested = key_filter(resource);
        entries
            .into_iter()
            .filter(|entry| is_requested(&entry.name))
            .map(|entry| self.entry(entry))
            .collect()
    }

    fn entry(&self, entry: Entry) -> DescribeConfigsResourceResult {
        let documentation = self.documentation(&entry);
        let synonyms = if self.request.include_synonyms {
            entry.synonyms.into_iter().map(synonym).collect()
        } else {
            Vec::new()
        };

        DescribeConfigsResourceResult::default()
            .with_name(StrBytes::from_string(entry.name))
            .with_value(entry.value.map(StrBytes::from_string))
            .with_read_only(entry.is_read_only)
            .with_config_source(entry.origin as i8)
            .with_is_sensitive(entry.is_sensitive)
            .with_synonyms(synonyms)
            .with_config_type(type_code(entry.kind))
            .with_documentation(documentation.map(StrBytes::from_static_str))
    }

    /// Returns the documentation of a key if the request asks for it.
    fn documentation(&self, entry: &Entry) -> Option<&'static str> {
        if self.request.include_documentation {
            entry.doc
        } else {
            None
        }
    }

    /// Returns whether an earlier entry of the request has named the same resource.
    fn is_repeated(&self, resource: &DescribeConfigsResource) -> bool {
        // Many names stand for this broker, because its id may have leading zeros.
        let name = match ConfigKind::from_code(resource.resource_type) {
            Some(ConfigKind::Broker) => StrBytes::default(),
            _ => resource.resource_name.clone(),
        };

        let mut described = self.described.borrow_mut();
        !described.insert((resource.resource_type, name))
    }

    /// Counts the settings of a repeated resource towards [`REPEATED_BYTES_MAX`].
    fn reserve_repeated(&self, entries: &[Entry]) {
        let size_bytes = |entry: &Entry| {
            let pair_bytes = entry.name.len() + entry.value.as_ref().map_or(0, String::len);
            // An estimate: each synonym counts as much as the setting itself.
            let synonym_bytes = pair_bytes * entry.synonyms.len();
            let documentation_bytes = self.documentation(entry).map_or(0, str::len);
            SETTING_BYTES + pair_bytes + synonym_bytes + documentation_bytes
        };

        let added: usize = entries.iter().map(size_bytes).sum();
        self.repeated_bytes.set(self.repeated_bytes.get() + added);
    }

    fn reserve_settings(&self, keys: usize) {
        let keys_left = self.keys_left.get().saturating_sub(keys);
        self.keys_left.set(keys_left);
    }

    fn node_id(&self) -> i32 {
        self.ctx.node.config.node_id
    }
}

fn too_many_settings() -> ConfigError {
    ConfigError {
        code: ErrorCode::PolicyViolation,
        message: "The request asks for too many settings at once.".to_owned(),
    }
}

/// Returns whether the request includes a key. Null and an empty list mean all keys.
fn key_filter(resource: &DescribeConfigsResource) -> impl Fn(&str) -> bool {
    let keys: HashSet<&str> = resource
        .configuration_keys
        .iter()
        .flatten()
        .map(|key| key.as_str())
        .collect();
    move |key| keys.is_empty() || keys.contains(key)
}

fn synonym(synonym: describe::Synonym) -> DescribeConfigsSynonym {
    DescribeConfigsSynonym::default()
        .with_name(StrBytes::from_string(synonym.name))
        .with_value(synonym.value.map(StrBytes::from_string))
        .with_source(synonym.origin as i8)
}

fn broker_id(name: &str) -> Result<i32, ConfigError> {
    let fail =
        |_| ConfigError::bad_request(format!("Broker id must be an integer, but it is: {name}"));
    name.parse().map_err(fail)
}

fn result(resource: &DescribeConfigsResource) -> DescribeConfigsResult {
    DescribeConfigsResult::default()
        .with_resource_type(resource.resource_type)
        .with_resource_name(resource.resource_name.clone())
}

fn refused(resource: &DescribeConfigsResource, error: &ConfigError) -> DescribeConfigsResult {
    result(resource)
        .with_error_code(error.code.code())
        .with_error_message(Some(text(shortened(&error.message))))
}

/// Returns the type code of the protocol; 0 is "unknown".
fn type_code(kind: Option<Kind>) -> i8 {
    match kind {
        None => 0,
        Some(Kind::Boolean) => 1,
        Some(Kind::String) => 2,
        Some(Kind::Int) => 3,
        Some(Kind::Short) => 4,
        Some(Kind::Long) => 5,
        Some(Kind::Double) => 6,
        Some(Kind::List) => 7,
        Some(Kind::Class) => 8,
        Some(Kind::Password) => 9,
    }
}
