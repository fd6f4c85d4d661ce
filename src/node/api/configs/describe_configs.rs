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
//!
//! An *entry* is one key of a resource with its value and the other properties.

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

/// Maximum number of entries in a response, in addition to those of all existing topics. Each takes
/// some hundred bytes.
const ENTRIES_MAX: usize = 100_000;
/// Number of entries that each existing topic adds to that limit.
const ENTRIES_PER_TOPIC: usize = 40;
/// Maximum size of the entries of resources that a request repeats. A single value can have 32 KiB.
const REPEATED_BYTES_MAX: usize = 1 << 20;
/// Size of an entry in a response without its texts, rounded up.
const ENTRY_BYTES: usize = 32;

/// Config source of log levels.
const DYNAMIC_BROKER_LOGGER_CONFIG: i8 = 6;

/// An entry in the format of the response.
type ResponseEntry = DescribeConfigsResourceResult;

pub fn handle(ctx: &Ctx, request: DescribeConfigsRequest) -> MaybeReady<EncodedResponse> {
    let resources = request.resources.iter();
    if let Err(error) = check_resource_types(&request) {
        return respond(ctx, resources.map(|resource| refused(resource, &error)));
    }

    let image = ctx.image();
    let context = DescribeContext {
        ctx,
        image: &image,
        effective: effective(ctx, &image),
        request: &request,
    };
    let mut budget = ResponseBudget::new(image.topics.len());

    let results = resources.map(|resource| match context.describe(resource, &mut budget) {
        Ok(entries) => empty_result(resource).with_configs(entries),
        Err(error) => refused(resource, &error),
    });
    respond(ctx, results)
}

/// Encodes the results one by one, so that only one of them is in memory at a time.
fn respond(
    ctx: &Ctx,
    results: impl ExactSizeIterator<Item = DescribeConfigsResult>,
) -> MaybeReady<EncodedResponse> {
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

/// Whether an earlier element of the request has named the same resource.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Occurrence {
    First,
    Repeated,
}

/// The two limits of a response: the number of entries of all resources, and the bytes of repeated
/// resources, whose values can be large.
///
/// A resource is admitted before it is charged, so the one that crosses a limit is still returned
/// completely.
struct ResponseBudget {
    entries_left: usize,
    repeated_bytes: usize,
    /// Type and name of the resources that the request has named so far.
    seen: HashSet<(i8, StrBytes)>,
}

impl ResponseBudget {
    fn new(topic_count: usize) -> Self {
        Self {
            entries_left: ENTRIES_MAX + ENTRIES_PER_TOPIC * topic_count,
            repeated_bytes: 0,
            seen: HashSet::new(),
        }
    }

    /// Records that the request names this resource.
    fn record_occurrence(&mut self, resource: &DescribeConfigsResource) -> Occurrence {
        // Many names stand for this broker, because its id may have leading zeros.
        let name = match ConfigKind::from_code(resource.resource_type) {
            Some(ConfigKind::Broker) => StrBytes::default(),
            _ => resource.resource_name.clone(),
        };

        let is_first = self.seen.insert((resource.resource_type, name));
        if is_first {
            Occurrence::First
        } else {
            Occurrence::Repeated
        }
    }

    fn check_room(&self, occurrence: Occurrence) -> Result<(), ConfigError> {
        let exceeds_repetition_limit =
            occurrence == Occurrence::Repeated && self.repeated_bytes > REPEATED_BYTES_MAX;
        if self.entries_left == 0 || exceeds_repetition_limit {
            return Err(ConfigError {
                code: ErrorCode::PolicyViolation,
                message: "The request asks for too many settings at once.".to_owned(),
            });
        }

        Ok(())
    }

    /// Charges all entries of a resource. Those that the request does not ask for count too,
    /// because they have been computed.
    fn charge_entries(&mut self, count: usize) {
        self.entries_left = self.entries_left.saturating_sub(count);
    }

    fn charge_repeated_bytes(&mut self, bytes: usize) {
        self.repeated_bytes += bytes;
    }
}

/// The inputs for describing the resources of one request.
struct DescribeContext<'a> {
    ctx: &'a Ctx,
    image: &'a Image,
    effective: EffectiveConfig,
    request: &'a DescribeConfigsRequest,
}

impl DescribeContext<'_> {
    /// Returns the requested entries of a resource, and charges the budget for it.
    fn describe(
        &self,
        resource: &DescribeConfigsResource,
        budget: &mut ResponseBudget,
    ) -> Result<Vec<ResponseEntry>, ConfigError> {
        let kind = ConfigKind::from_code(resource.resource_type);
        authorize(
            self.ctx,
            Operation::DescribeConfigs,
            kind,
            &resource.resource_name,
        )?;

        let occurrence = budget.record_occurrence(resource);
        budget.check_room(occurrence)?;

        // Unknown types have failed the request, so only broker loggers have no `ConfigKind`.
        let Some(kind) = kind else {
            return self.describe_loggers(resource, budget);
        };
        let entries = self.all_entries(kind, resource)?;

        budget.charge_entries(entries.len());
        if occurrence == Occurrence::Repeated {
            let bytes = entries.iter().map(|entry| self.size_bytes(entry)).sum();
            budget.charge_repeated_bytes(bytes);
        }

        let is_requested = key_filter(resource);
        let requested = entries
            .into_iter()
            .filter(|entry| is_requested(&entry.name));
        Ok(requested.map(|entry| self.response_entry(entry)).collect())
    }

    /// Like [`Self::describe`], for the log levels of this process.
    fn describe_loggers(
        &self,
        resource: &DescribeConfigsResource,
        budget: &mut ResponseBudget,
    ) -> Result<Vec<ResponseEntry>, ConfigError> {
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
        budget.charge_entries(levels.len());

        let is_requested = key_filter(resource);
        let requested = levels
            .into_iter()
            .filter(|(logger, _)| is_requested(logger));
        Ok(requested
            .map(|(logger, level)| logger_entry(logger, level))
            .collect())
    }

    fn all_entries(
        &self,
        kind: ConfigKind,
        resource: &DescribeConfigsResource,
    ) -> Result<Vec<Entry>, ConfigError> {
        let name = resource.resource_name.as_str();
        let dynamic = || dynamic_configs(self.image, &ConfigResource::new(kind, name));

        match kind {
            ConfigKind::Topic => self.topic_entries(name, &dynamic()),
            ConfigKind::Broker => self.broker_entries(resource),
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

    /// Returns the entries of this broker or, for the empty name, the defaults of all brokers.
    fn broker_entries(
        &self,
        resource: &DescribeConfigsResource,
    ) -> Result<Vec<Entry>, ConfigError> {
        let name = resource.resource_name.as_str();
        if name.is_empty() {
            let mut entries = describe::cluster_default(&self.effective);
            entries.extend(self.balancer_entries(resource, &BTreeMap::new()));
            return Ok(entries);
        }

        if broker_id(name)? != self.node_id() {
            return Err(ConfigError::bad_request(format!(
                "Unexpected broker id, expected {} or empty string, but received {name}",
                self.node_id()
            )));
        }

        let broker = ConfigResource::new(ConfigKind::Broker, name);
        let per_broker = dynamic_configs(self.image, &broker);
        let mut entries = describe::broker(&self.effective);
        entries.extend(self.balancer_entries(resource, &per_broker));
        Ok(entries)
    }

    /// Returns no entries unless the request names its keys or is from one of Ottla's own clients.
    fn balancer_entries(
        &self,
        resource: &DescribeConfigsResource,
        per_broker: &BTreeMap<&str, &str>,
    ) -> Vec<Entry> {
        let names_keys = resource
            .configuration_keys
            .as_ref()
            .is_some_and(|keys| !keys.is_empty());
        let is_ottla_client = self.request.unknown_tagged_fields.contains_key(&TAG);
        if !names_keys && !is_ottla_client {
            return Vec::new();
        }

        let defaults = dynamic_configs(self.image, &ConfigResource::cluster_default());
        describe::balancer_keys(per_broker, &defaults)
    }

    fn topic_entries(
        &self,
        name: &str,
        dynamic: &BTreeMap<&str, &str>,
    ) -> Result<Vec<Entry>, ConfigError> {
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

    fn response_entry(&self, entry: Entry) -> ResponseEntry {
        let documentation = self.documentation(&entry);
        let synonyms = if self.request.include_synonyms {
            entry.synonyms.into_iter().map(synonym).collect()
        } else {
            Vec::new()
        };

        ResponseEntry::default()
            .with_name(StrBytes::from_string(entry.name))
            .with_value(entry.value.map(StrBytes::from_string))
            .with_read_only(entry.is_read_only)
            .with_config_source(entry.origin as i8)
            .with_is_sensitive(entry.is_sensitive)
            .with_synonyms(synonyms)
            .with_config_type(type_code(entry.kind))
            .with_documentation(documentation.map(StrBytes::from_static_str))
    }

    /// Returns the documentation of an entry if the request asks for it.
    fn documentation(&self, entry: &Entry) -> Option<&'static str> {
        if self.request.include_documentation {
            entry.doc
        } else {
            None
        }
    }

    /// Estimates the size of an entry in the response. Each synonym counts as much as the key and
    /// the value of the entry itself.
    fn size_bytes(&self, entry: &Entry) -> usize {
        let pair_bytes = entry.name.len() + entry.value.as_ref().map_or(0, String::len);
        let synonym_bytes = pair_bytes * entry.synonyms.len();
        let documentation_bytes = self.documentation(entry).map_or(0, str::len);
        ENTRY_BYTES + pair_bytes + synonym_bytes + documentation_bytes
    }

    fn node_id(&self) -> i32 {
        self.ctx.node.config.node_id
    }
}

fn logger_entry(logger: String, level: &'static str) -> ResponseEntry {
    ResponseEntry::default()
        .with_name(StrBytes::from_string(logger))
        .with_value(Some(StrBytes::from_static_str(level)))
        .with_config_source(DYNAMIC_BROKER_LOGGER_CONFIG)
        .with_documentation(None)
}

/// Returns a predicate for the keys that the request asks for. Null and an empty list mean all
/// keys.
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

fn empty_result(resource: &DescribeConfigsResource) -> DescribeConfigsResult {
    DescribeConfigsResult::default()
        .with_resource_type(resource.resource_type)
        .with_resource_name(resource.resource_name.clone())
}

fn refused(resource: &DescribeConfigsResource, error: &ConfigError) -> DescribeConfigsResult {
    empty_result(resource)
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
