//! Configs of topics, brokers, loggers, groups and client metrics subscriptions.
//!
//! A client is connected either to brokers or directly to controllers (KIP-919), which determines
//! the node that receives a request.
//!
//! The *balancer* is the part of Ottla that moves replicas and leaders between brokers. It has
//! config keys that Apache Kafka lacks.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult,
};
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{
    DescribeConfigsRequest, IncrementalAlterConfigsRequest, ListConfigResourcesRequest,
    ListConfigResourcesResponse,
};
use kafka_protocol::protocol::StrBytes;
use ottla_base::ErrorCode;
use ottla_wire::private_fields::TAG;
use ottla_wire::{PeerRequest, WireError};

use crate::settings::Endpoints;
use crate::{ApiError, Client, ClientError, check, text};

/// Type of a config resource. The discriminants are the protocol's resource type codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResourceKind {
    Topic = 2,
    Broker = 4,
    BrokerLogger = 8,
    ClientMetrics = 16,
    Group = 32,
}

/// A resource with configs. The name of a broker is its id, or empty for the default of all
/// brokers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigResource {
    pub kind: ResourceKind,
    pub name: String,
}

/// One config of a resource, with the value that currently applies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigEntry {
    pub name: String,
    /// `None` if the value is sensitive, or if there is none.
    pub value: Option<String>,
    pub source: ConfigSource,
    pub is_sensitive: bool,
    /// Values that apply to this config, in order of precedence.
    pub synonyms: Vec<ConfigSynonym>,
}

/// The value that one source sets for a config, possibly under another name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigSynonym {
    pub name: String,
    pub value: Option<String>,
    pub source: ConfigSource,
}

/// Origin of the value of a config.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfigSource {
    Unknown,
    Topic,
    Broker,
    /// The dynamic default of all brokers.
    BrokerDefault,
    /// The configuration file of the broker.
    Static,
    Default,
    BrokerLogger,
    ClientMetrics,
    Group,
}

/// Operation of IncrementalAlterConfigs. The discriminants are the protocol's codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AlterOperation {
    Set = 0,
    Delete = 1,
    Append = 2,
    Subtract = 3,
}

/// A change of one config: its name, the operation and the value.
pub type Alteration<'a> = (&'a str, AlterOperation, &'a str);

impl ConfigSource {
    fn from_code(code: i8) -> Self {
        match code {
            1 => Self::Topic,
            2 => Self::Broker,
            3 => Self::BrokerDefault,
            4 => Self::Static,
            5 => Self::Default,
            6 => Self::BrokerLogger,
            7 => Self::ClientMetrics,
            8 => Self::Group,
            _ => Self::Unknown,
        }
    }

    /// Kafka's name for the source.
    pub fn name(self) -> &'static str {
        match self {
            Self::Unknown => "UNKNOWN",
            Self::Topic => "DYNAMIC_TOPIC_CONFIG",
            Self::Broker => "DYNAMIC_BROKER_CONFIG",
            Self::BrokerDefault => "DYNAMIC_DEFAULT_BROKER_CONFIG",
            Self::Static => "STATIC_BROKER_CONFIG",
            Self::Default => "DEFAULT_CONFIG",
            Self::BrokerLogger => "DYNAMIC_BROKER_LOGGER_CONFIG",
            Self::ClientMetrics => "DYNAMIC_CLIENT_METRICS_CONFIG",
            Self::Group => "DYNAMIC_GROUP_CONFIG",
        }
    }
}

impl ConfigResource {
    pub fn new(kind: ResourceKind, name: impl Into<String>) -> Self {
        let name = name.into();
        Self { kind, name }
    }

    /// Returns the id of the broker that serves requests for the resource, or `None` if every
    /// broker can serve them.
    fn broker(&self) -> Option<i32> {
        match self.kind {
            // The empty name of the cluster-wide default does not parse, which yields `None`.
            ResourceKind::Broker | ResourceKind::BrokerLogger => self.name.parse().ok(),
            _ => None,
        }
    }

    /// Returns the node that must receive a change of the resource, or `None` if there is no
    /// particular one.
    fn node_to_alter(&self, endpoints: Endpoints) -> Option<i32> {
        match endpoints {
            Endpoints::Brokers => self.broker(),
            // No other node can change the loggers of a node.
            Endpoints::Controllers if self.kind == ResourceKind::BrokerLogger => self.broker(),
            // All other changes go to the active controller.
            Endpoints::Controllers => None,
        }
    }

    /// Replaces the generic INVALID_REQUEST error of a broker that does not support this resource
    /// type by an error that names the required Kafka release.
    fn explain(&self, error: ApiError) -> ApiError {
        let (resource_type, release) = match self.kind {
            ResourceKind::Group => ("groups", "4.0"),
            ResourceKind::ClientMetrics => ("client metrics", "3.7"),
            _ => return error,
        };
        // A message other than the default one describes a real problem of the request, and is
        // kept.
        let is_generic =
            error.code == ErrorCode::InvalidRequest && error.message == error.code.message();
        if !is_generic {
            return error;
        }

        let why = format!(
            "The broker does not support configs of {resource_type}, which require Apache Kafka \
             {release}."
        );
        ApiError::new(ErrorCode::UnsupportedVersion, Some(&why))
    }
}

impl Client {
    /// Returns the configs of a resource, including those with default values.
    ///
    /// Ottla's brokers omit the keys of their balancer from such a listing, so that tools that
    /// reconcile configs do not delete them. This method sets a private tagged field to get these
    /// keys too. Apache Kafka ignores the field.
    pub async fn describe_configs(
        &self,
        resource: &ConfigResource,
    ) -> Result<Vec<ConfigEntry>, ClientError> {
        let request =
            DescribeConfigsRequest::default().with_unknown_tagged_field(TAG, Bytes::new());
        self.describe_with(request, resource).await
    }

    /// Returns the configs of a resource that other clients see. Ottla's brokers omit the keys of
    /// the balancer.
    pub async fn describe_public_configs(
        &self,
        resource: &ConfigResource,
    ) -> Result<Vec<ConfigEntry>, ClientError> {
        self.describe_with(DescribeConfigsRequest::default(), resource)
            .await
    }

    /// Adds the resource to `request`, and sends it to a node that can describe the resource.
    async fn describe_with(
        &self,
        request: DescribeConfigsRequest,
        resource: &ConfigResource,
    ) -> Result<Vec<ConfigEntry>, ClientError> {
        let request = request
            .with_resources(vec![resource_to_describe(resource)])
            .with_include_synonyms(true);
        let mut response = self
            .retry(|| self.broker_or_any(resource.broker(), &request))
            .await?;

        let result = response.results.pop().ok_or_else(no_result)?;
        entries(result).map_err(|error| resource.explain(error).into())
    }

    /// Returns the configs of each topic, or an error for that topic. If `name` is given, only that
    /// config is returned.
    pub async fn topic_configs(
        &self,
        topics: &[&str],
        name: Option<&str>,
    ) -> Result<BTreeMap<String, Result<Vec<ConfigEntry>, ApiError>>, ClientError> {
        self.selected_topic_configs(topics, name.as_slice()).await
    }

    /// Like [`Self::topic_configs`], for the configs with these names. An empty list selects all.
    pub async fn selected_topic_configs(
        &self,
        topics: &[&str],
        names: &[&str],
    ) -> Result<BTreeMap<String, Result<Vec<ConfigEntry>, ApiError>>, ClientError> {
        let keys: Option<Vec<StrBytes>> = if names.is_empty() {
            None
        } else {
            Some(names.iter().copied().map(text).collect())
        };
        let resources = topics.iter().map(|topic| {
            let resource = ConfigResource::new(ResourceKind::Topic, *topic);
            resource_to_describe(&resource).with_configuration_keys(keys.clone())
        });
        let request = DescribeConfigsRequest::default().with_resources(resources.collect());

        let response = self.retry(|| self.any_or_controller(&request)).await?;
        Ok(response
            .results
            .into_iter()
            .map(|result| (result.resource_name.to_string(), entries(result)))
            .collect())
    }

    /// Like [`Self::topic_configs`] for all configs, with the defaults of this broker.
    pub async fn topic_configs_at(
        &self,
        broker: i32,
        topics: &[&str],
    ) -> Result<BTreeMap<String, Result<Vec<ConfigEntry>, ApiError>>, ClientError> {
        let resources = topics
            .iter()
            .map(|topic| resource_to_describe(&ConfigResource::new(ResourceKind::Topic, *topic)));
        let request = DescribeConfigsRequest::default().with_resources(resources.collect());

        let response = self.retry(|| self.broker(broker, &request)).await?;
        let results = response.results.into_iter();
        Ok(results
            .map(|result| (result.resource_name.to_string(), entries(result)))
            .collect())
    }

    /// Sets configs, or resets them to their defaults if the value is `None`. Other configs keep
    /// their values.
    pub async fn alter_configs(
        &self,
        resource: &ConfigResource,
        changes: &[(String, Option<String>)],
        validate_only: bool,
    ) -> Result<(), ClientError> {
        let alterations = changes.iter().map(|(name, value)| match value {
            Some(value) => (name.as_str(), AlterOperation::Set, value.as_str()),
            None => (name.as_str(), AlterOperation::Delete, ""),
        });
        let resources = [(resource.clone(), alterations.collect())];

        let mut results = self.alter_resources(&resources, validate_only).await?;
        let (_, outcome) = results.pop().ok_or_else(no_result)?;
        Ok(outcome.map_err(|error| resource.explain(error))?)
    }

    /// Changes the configs of several resources in one request, and returns the name and the result
    /// of each. A request for a particular broker must have no other resource.
    pub async fn alter_resources(
        &self,
        resources: &[(ConfigResource, Vec<Alteration<'_>>)],
        validate_only: bool,
    ) -> Result<Vec<(String, Result<(), ApiError>)>, ClientError> {
        let mut request =
            IncrementalAlterConfigsRequest::default().with_validate_only(validate_only);
        for (resource, alterations) in resources {
            let configs = alterations.iter().map(|(name, operation, value)| {
                AlterableConfig::default()
                    .with_name(text(*name))
                    .with_config_operation(*operation as i8)
                    .with_value(Some(text(*value)))
            });
            let altered = AlterConfigsResource::default()
                .with_resource_type(resource.kind as i8)
                .with_resource_name(text(&resource.name))
                .with_configs(configs.collect());
            request.resources.push(altered);
        }

        // The first resource decides, because a request for a particular node has no other
        // resource.
        let endpoints = self.settings().endpoints;
        let broker = resources
            .first()
            .and_then(|(resource, _)| resource.node_to_alter(endpoints));
        let response = self.retry(|| self.broker_or_any(broker, &request)).await?;

        let results = response.responses.into_iter().map(|result| {
            let outcome = check(result.error_code, result.error_message.as_ref());
            (result.resource_name.to_string(), outcome)
        });
        Ok(results.collect())
    }

    /// Returns the names of all resources of a kind that have configs, or `None` if the cluster
    /// cannot list them. Kafka lists client metrics since 3.7, and other resources since 4.1.
    pub async fn config_resources(
        &self,
        kind: ResourceKind,
    ) -> Result<Option<Vec<String>>, ClientError> {
        let request = ListConfigResources { kind };
        let response = match self.retry(|| self.any(&request)).await {
            Err(error) if error.code() == Some(ErrorCode::UnsupportedVersion) => return Ok(None),
            response => response?,
        };
        check(response.error_code, None)?;

        let names = response
            .config_resources
            .into_iter()
            .map(|resource| resource.resource_name.to_string());
        Ok(Some(names.collect()))
    }

    /// Sends a request to `broker`, or like [`Self::any_or_controller`] if it is `None`.
    async fn broker_or_any<R: PeerRequest>(
        &self,
        broker: Option<i32>,
        request: &R,
    ) -> Result<R::Response, ClientError> {
        match broker {
            Some(id) => self.broker(id, request).await,
            None => self.any_or_controller(request).await,
        }
    }

    /// Sends a request to any broker, or to the active controller if the client is connected to
    /// controllers.
    pub(super) async fn any_or_controller<R: PeerRequest>(
        &self,
        request: &R,
    ) -> Result<R::Response, ClientError> {
        match self.settings().endpoints {
            Endpoints::Brokers => self.any(request).await,
            Endpoints::Controllers => self.controller(request).await,
        }
    }
}

/// Returns the error for a response that omits the only resource of its request.
fn no_result() -> ApiError {
    let message = "The response contains no result for the resource.";
    ApiError::new(ErrorCode::UnknownServerError, Some(message))
}

/// Returns the entry of a DescribeConfigs request that selects all configs of the resource.
fn resource_to_describe(resource: &ConfigResource) -> DescribeConfigsResource {
    DescribeConfigsResource::default()
        .with_resource_type(resource.kind as i8)
        .with_resource_name(text(&resource.name))
        .with_configuration_keys(None)
}

fn entries(result: DescribeConfigsResult) -> Result<Vec<ConfigEntry>, ApiError> {
    check(result.error_code, result.error_message.as_ref())?;
    Ok(result.configs.into_iter().map(entry).collect())
}

fn entry(config: DescribeConfigsResourceResult) -> ConfigEntry {
    let value = |value: Option<StrBytes>| value.map(|value| value.to_string());
    let synonyms = config.synonyms.into_iter().map(|synonym| ConfigSynonym {
        name: synonym.name.to_string(),
        value: value(synonym.value),
        source: ConfigSource::from_code(synonym.source),
    });

    ConfigEntry {
        synonyms: synonyms.collect(),
        name: config.name.to_string(),
        value: value(config.value),
        source: ConfigSource::from_code(config.config_source),
        is_sensitive: config.is_sensitive,
    }
}

/// ListConfigResources request for one resource type. Version 0 has no fields and only lists client
/// metrics.
struct ListConfigResources {
    kind: ResourceKind,
}

impl PeerRequest for ListConfigResources {
    const KEY: i16 = <ListConfigResourcesRequest as PeerRequest>::KEY;
    const VERSION_MAX: i16 = <ListConfigResourcesRequest as PeerRequest>::VERSION_MAX;
    type Response = ListConfigResourcesResponse;

    fn write_body(&self, version: i16, frame: &mut BytesMut) -> Result<(), WireError> {
        let request = ListConfigResourcesRequest::default();
        if version >= 1 {
            request
                .with_resource_types(vec![self.kind as i8])
                .write_body(version, frame)
        } else if self.kind == ResourceKind::ClientMetrics {
            request.write_body(version, frame)
        } else {
            Err(WireError::UnsupportedVersion {
                key: Self::KEY,
                version,
            })
        }
    }
}
