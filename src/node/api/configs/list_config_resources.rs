//! ListConfigResources (74), versions 0-1: lists resources that have configurations (KIP-1142).
//!
//! Version 0 was named ListClientMetricsResources and lists only client metrics subscriptions. An
//! empty list of types selects all types. Types that the version does not support return
//! UNSUPPORTED_VERSION. Groups and client metrics subscriptions are listed if they have a dynamic
//! configuration, topics and brokers always.

use kafka_protocol::messages::list_config_resources_response::ConfigResource;
use kafka_protocol::messages::{ListConfigResourcesRequest, ListConfigResourcesResponse};
use kafka_protocol::protocol::StrBytes;
use ottla_base::ErrorCode;
use ottla_metadata::Image;
use ottla_metadata::image::ConfigKind;

use super::BROKER_LOGGER;
use crate::authorizer::Operation;
use crate::{Ctx, MaybeReady, endpoints};

const TOPIC: i8 = ConfigKind::Topic as i8;
const BROKER: i8 = ConfigKind::Broker as i8;
const CLIENT_METRICS: i8 = ConfigKind::ClientMetrics as i8;
const GROUP: i8 = ConfigKind::Group as i8;

/// All resource types, in the order in which Kafka lists them.
const ALL_TYPES: &[i8] = &[GROUP, CLIENT_METRICS, BROKER_LOGGER, BROKER, TOPIC];

pub fn handle(
    ctx: &Ctx,
    request: ListConfigResourcesRequest,
) -> MaybeReady<ListConfigResourcesResponse> {
    let response = ListConfigResourcesResponse::default();
    if !ctx.authorize_cluster(Operation::DescribeConfigs) {
        let error = ErrorCode::ClusterAuthorizationFailed;
        return MaybeReady::Now(response.with_error_code(error.code()));
    }

    let requested = &request.resource_types;
    let supported: &[i8] = if ctx.api_version == 0 {
        &[CLIENT_METRICS]
    } else {
        ALL_TYPES
    };
    if requested.iter().any(|kind| !supported.contains(kind)) {
        return MaybeReady::Now(response.with_error_code(ErrorCode::UnsupportedVersion.code()));
    }

    let image = ctx.image();
    let resources = supported
        .iter()
        .filter(|kind| requested.is_empty() || requested.contains(kind))
        .flat_map(|kind| resources(ctx, &image, *kind));
    MaybeReady::Now(response.with_config_resources(resources.collect()))
}

fn resources(ctx: &Ctx, image: &Image, kind: i8) -> Vec<ConfigResource> {
    let names: Vec<String> = match kind {
        TOPIC => image
            .topics
            .iter()
            .map(|topic| topic.name.to_string())
            .collect(),
        BROKER | BROKER_LOGGER => endpoints::alive(ctx, image)
            .iter()
            .map(|broker| broker.id.to_string())
            .collect(),
        _ => image
            .configs
            .iter()
            .filter(|(resource, _)| resource.kind.code() == kind)
            .map(|(resource, _)| resource.name.clone())
            .collect(),
    };

    let resource = |name| {
        ConfigResource::default()
            .with_resource_name(StrBytes::from_string(name))
            .with_resource_type(kind)
    };
    names.into_iter().map(resource).collect()
}
